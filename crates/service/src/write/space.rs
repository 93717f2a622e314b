//! The quota, the memory limit, and the alarms that stop all writers.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use rpc::api::errors;
use rpc::api::status::Status;
use rpc::pressure::Level;

use super::propose;
use crate::admission::Permit;
use crate::admission::identity::author;
use crate::context::Context;
use crate::requests::log_request;

/// Refuses a request that would exceed the quota, and raises the alarm that says so to the whole cluster.
pub(crate) async fn check_space(
    context: &Context,
    permit: Option<&Permit<'_>>,
    cost: u64,
) -> Result<(), Status> {
    if cost > 0 {
        context.check_memory(Level::Low)?;
    }
    check_quota(context, permit, cost).await
}

/// The same without the check of memory.
pub(crate) async fn check_quota(
    context: &Context,
    permit: Option<&Permit<'_>>,
    cost: u64,
) -> Result<(), Status> {
    if has_room(context, cost) {
        return Ok(());
    }
    // The alarm stops all writers, so a caller without a user must not cause it.
    author(context, permit)?;
    if !context.status().has_no_space() {
        tracing::warn!(error = %errors::NO_SPACE.message, "message exceeded backend quota; raising alarm");
    }
    Box::pin(raise_alarm(context, AlarmType::Nospace, context.status().member())).await;
    Err(errors::NO_SPACE)
}

/// Returns whether the store has no space for a request. Call it before proposing: a request that is answered with "no space"
/// may have taken effect.
pub(crate) fn is_full(context: &Context, cost: u64) -> bool {
    context.reader().has_alarm(AlarmType::Nospace)
        || !has_room(context, cost)
        || context.check_memory(Level::Low).is_err()
}

/// Checks the quota. A learner leaves that to the voters, which its own settings must not stop.
fn has_room(context: &Context, cost: u64) -> bool {
    context.reader().has_room(cost) || context.status().is_learner()
}

/// Raises an alarm about a member in the whole cluster.
pub(crate) async fn raise_alarm(context: &Context, alarm: AlarmType, member_id: u64) {
    if let Err(status) = change_alarm(context, AlarmAction::Activate, alarm, member_id).await {
        tracing::warn!(%status, "failed to activate alarm");
    }
}

/// Clears such an alarm.
pub(crate) async fn clear_alarm(
    context: &Context,
    alarm: AlarmType,
    member_id: u64,
) -> Result<(), Status> {
    change_alarm(context, AlarmAction::Deactivate, alarm, member_id).await
}

async fn change_alarm(
    context: &Context,
    action: AlarmAction,
    alarm: AlarmType,
    member_id: u64,
) -> Result<(), Status> {
    let request = AlarmRequest { action: action.into(), member_id, alarm: alarm.into() };
    propose(context, None, log_request!(alarm, request)).await.map(drop)
}
