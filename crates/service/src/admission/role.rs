//! Which calls a learner, an arbiter and a replica serve.

use machine::membership::is_self_promoting;
use node::MemberRole;
use proto::etcdserverpb::RangeRequest;
use rpc::Caller;
use rpc::api::errors;
use rpc::api::method::{Kind, Method};
use rpc::api::status::Status;

use super::Route;
use crate::context::Context;

/// Refuses what this member leaves to others. [`check_range`] has to follow for ranges.
pub(super) fn check_call(context: &Context, route: Route, caller: &Caller) -> Result<(), Status> {
    let status = context.status();
    let refusal = match (status.role(), route) {
        (MemberRole::Ordinary, _) if !status.is_learner() => return Ok(()),
        (_, Route::Rpc(method)) if method.is_standby() => return Ok(()),
        // Its port is open from the start, for a promotion. Its data may be older than what it has served before.
        (MemberRole::Replica, _) if !status.is_announced() => errors::CATCHING_UP,
        (MemberRole::Arbiter, _) if !is_served_by_arbiters(route) => errors::ARBITER,
        (_, Route::Rpc(method)) if status.is_plain_learner() && !is_served_by_learners(method) => {
            return Err(refusal_of_learner(context, method));
        }
        _ => return Ok(()),
    };
    // Only after these words does etcd's Go client repeat a write at another member.
    let may_write = matches!(route, Route::Rpc(method) if method.kind() == Kind::Unary && !is_served_by_learners(method));
    Err(if may_write && caller.api_version().is_some() { errors::NO_CONNECTION } else { refusal })
}

/// Refuses a range that this member leaves to others.
pub(crate) fn check_range(context: &Context, request: &RangeRequest) -> Result<(), Status> {
    // The request of `endpoint health`. A client that only counts this key looks for a member to use.
    let is_health_check =
        || request.key == "health" && request.range_end.is_empty() && !request.count_only;
    if context.status().role() == MemberRole::Arbiter && !is_health_check() {
        Err(errors::ARBITER)
    } else if !request.serializable && context.status().is_plain_learner() {
        Err(errors::NOT_SUPPORTED_FOR_LEARNER)
    } else if !request.serializable && is_health_check() && context.status().awaits_vote() {
        // A promoted replica serves before it votes, but is not ready.
        Err(errors::CATCHING_UP)
    } else {
        Ok(())
    }
}

fn is_served_by_arbiters(route: Route) -> bool {
    match route {
        Route::Rpc(
            Method::Alarm | Method::MoveLeader | Method::AuthStatus | Method::HealthWatch,
        ) => true,
        Route::Rpc(method) => is_served_by_learners(method),
        Route::V2 => false,
    }
}

/// A member that rejoins is among the endpoints of clients. etcd's Go client repeats a refused call at another one, but it
/// resumes a stream only after `Unavailable`.
fn refusal_of_learner(context: &Context, method: Method) -> Status {
    let is_resumed = matches!(method, Method::Watch | Method::Observe | Method::LeaseKeepAlive);
    if is_resumed && is_self_promoting(context.status().member()) {
        errors::CATCHING_UP
    } else {
        errors::NOT_SUPPORTED_FOR_LEARNER
    }
}

/// Returns whether a learner serves a method. Of ranges it serves only those that are serializable, which their requests say.
///
/// etcd stops at status, ranges and snapshots, so its learners cannot be maintained or checked like other members.
fn is_served_by_learners(method: Method) -> bool {
    method.is_inspection()
        || matches!(
            method,
            Method::StatusOf
                | Method::Range
                | Method::Snapshot
                | Method::Defragment
                | Method::Hash
                | Method::HashKv
                | Method::HealthCheck
                | Method::HealthList
                | Method::MemberList
                | Method::Authenticate
        )
}
