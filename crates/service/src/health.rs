//! The standard gRPC health service: the server as a whole is `""`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use proto::health::health_check_response::ServingStatus;
use proto::health::{HealthCheckRequest, HealthCheckResponse, HealthListResponse};
use rpc::api::errors;
use rpc::api::payload::Payload;
use rpc::api::status::Status;
use rpc::api::streams::ResponseStream;
use rpc::future::unless;

use crate::context::Context;

/// Time between two looks at a status that may change.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// Answers `Check`.
pub(crate) fn check(context: &Context, request: &HealthCheckRequest) -> Result<Payload, Status> {
    if !request.service.is_empty() {
        return Err(errors::UNKNOWN_HEALTH_SERVICE);
    }
    Ok(Payload::of(&response(overall(context))))
}

/// Answers `List`.
pub(crate) fn list(context: &Context) -> Payload {
    Payload::of(&HealthListResponse {
        statuses: [(String::new(), response(overall(context)))].into(),
    })
}

/// Sends the status once, and again when it changes.
pub(crate) async fn watch(
    context: &Context,
    request: &HealthCheckRequest,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    let current = || {
        if request.service.is_empty() { overall(context) } else { ServingStatus::ServiceUnknown }
    };
    loop {
        let sent = current();
        out.send(Payload::of(&response(sent))).await.map_err(|_gone| errors::CANCELED)?;
        let changed = async {
            while current() == sent {
                context.sleep(WATCH_INTERVAL).await;
            }
        };
        if unless(changed, out.gone()).await.is_err() {
            return Err(errors::CANCELED);
        }
    }
}

/// A member serves while it defragments, but an operator may want clients to prefer the others.
fn overall(context: &Context) -> ServingStatus {
    let is_defragmenting = context.stats.defragmenting.load(Ordering::Relaxed) > 0;
    let is_down = context.status().shedding().is_some()
        || !context.status().is_announced()
        || context.options.auth.awaits_root(context.reader().auth());
    if is_down || (context.options.reports_defragmenting && is_defragmenting) {
        return ServingStatus::NotServing;
    }
    ServingStatus::Serving
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}
