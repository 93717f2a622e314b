//! Which calls a learner serves.

use proto::etcdserverpb::RangeRequest;
use rpc::api::errors;
use rpc::api::method::Method;
use rpc::api::status::Status;

use super::Route;
use crate::context::Context;

/// Refuses what this member leaves to others. [`check_range`] has to follow for ranges.
pub(super) fn check_call(context: &Context, route: Route) -> Result<(), Status> {
    match route {
        Route::Rpc(method)
            if context.status().is_plain_learner() && !is_served_by_learners(method) =>
        {
            Err(errors::NOT_SUPPORTED_FOR_LEARNER)
        }
        Route::Rpc(_) | Route::V2 => Ok(()),
    }
}

/// Refuses a range that this member leaves to others.
pub(crate) fn check_range(context: &Context, request: &RangeRequest) -> Result<(), Status> {
    // The request of `endpoint health`. A client that only counts this key looks for a member to use.
    let is_health_check =
        || request.key == "health" && request.range_end.is_empty() && !request.count_only;
    if !request.serializable && context.status().is_plain_learner() {
        Err(errors::NOT_SUPPORTED_FOR_LEARNER)
    } else if !request.serializable && is_health_check() && context.status().awaits_vote() {
        // It serves before it votes, but is not ready.
        Err(errors::CATCHING_UP)
    } else {
        Ok(())
    }
}

/// Returns whether a learner serves a method. Of ranges it serves only those that are serializable, which their requests say.
///
/// etcd stops at status, ranges and snapshots, so its learners cannot be maintained or checked like other members.
fn is_served_by_learners(method: Method) -> bool {
    method.is_inspection()
        || method.is_diagnosis()
        || matches!(
            method,
            Method::Range
                | Method::Snapshot
                | Method::Defragment
                | Method::Hash
                | Method::HashKv
                | Method::Authenticate
        )
}
