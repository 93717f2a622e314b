//! The quota, and the alarms that stop all writers.

use proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request};

use super::{log_request, propose};
use crate::admission::Permit;
use crate::admission::identity::author;
use crate::api::errors;
use crate::api::status::Status;
use crate::context::Context;

/// Refuses a request that would exceed the quota, and raises the alarm that says so to the whole cluster.
pub(crate) async fn check_space(
    context: &Context,
    permit: Option<&Permit<'_>>,
    cost: u64,
) -> Result<(), Status> {
    if context.reader().has_room(cost) {
        return Ok(());
    }
    // The alarm stops all writers, so a caller without a user must not cause it.
    author(context, permit)?;
    Box::pin(raise_alarm(context, AlarmType::Nospace, context.status().member())).await;
    Err(errors::NO_SPACE)
}

/// Raises an alarm about a member in the whole cluster.
pub(crate) async fn raise_alarm(context: &Context, alarm: AlarmType, member_id: u64) {
    let activate = AlarmRequest {
        action: alarm_request::AlarmAction::Activate.into(),
        member_id,
        alarm: alarm.into(),
    };
    let request = log_request!(alarm, activate);
    if let Err(status) = propose(context, None, request).await {
        tracing::warn!(%status, "failed to activate alarm");
    }
}
