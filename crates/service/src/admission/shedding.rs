//! Sends clients to other members while this one cannot keep up with the cluster (`docs/decisions/0019-sick-members.md`).
//!
//! What needs the log is refused before it has any effect. Calls that wait for changes end, because they would stay silent
//! while the cluster moves on. What the member can answer by itself is still served.

use node::Failure;
use rpc::api::call::Caller;
use rpc::api::errors;
use rpc::api::method::Method;
use rpc::api::status::{Code, Status};
use rpc::future::unless;

use super::require_leader::LEADERLESS_CHECKS_MAX;
use crate::context::Context;
use crate::into_status::IntoStatus as _;

/// Fails with the reason if the member sheds its clients.
pub(crate) fn check(context: &Context) -> Result<(), Status> {
    context
        .status()
        .shedding()
        .map_or(Ok(()), |reason| Err(Failure::Shedding(reason).into_status()))
}

/// Like [`check`], for a write of which nothing has been proposed.
///
/// etcd's Go client, which states its API version, takes turns among all members that accept connections. It repeats a write
/// at the next one only after [`errors::NO_CONNECTION`].
pub(crate) fn check_write(context: &Context, caller: &Caller) -> Result<(), Status> {
    check(context).map_err(|status| {
        if caller.api_version().is_some() { errors::NO_CONNECTION } else { status }
    })
}

/// Checks a new call. Ranges and transactions are checked later, because they may be serializable.
pub(super) fn check_call(context: &Context, method: Method, caller: &Caller) -> Result<(), Status> {
    match method {
        Method::Watch | Method::Observe => check_stream(context, caller),
        // A backup job would not notice that the data is old. It has only this endpoint, and after `Unavailable` etcd's Go
        // client would try it again without end.
        Method::Snapshot => {
            check(context).map_err(|status| Status::new(Code::FailedPrecondition, status.message))
        }
        Method::Put
        | Method::DeleteRange
        | Method::LeaseGrant
        | Method::LeaseRevoke
        | Method::Authenticate
        | Method::Lock
        | Method::Unlock
        | Method::Campaign
        | Method::Proclaim
        | Method::Leader
        | Method::Resign => check_write(context, caller),
        _ if method.changes_cluster() => check_write(context, caller),
        _ => Ok(()),
    }
}

/// Refuses a stream. The Go client resumes it at the next member, unless it is told that there is no leader: then its user
/// has to list all keys again. So it is told that only as late as without a leader, when open streams have moved.
fn check_stream(context: &Context, caller: &Caller) -> Result<(), Status> {
    let is_long = context.streams.shedding_checks.get() > LEADERLESS_CHECKS_MAX;
    check(context).map_err(|status| {
        if is_long && caller.requires_leader() { errors::NO_LEADER } else { status }
    })
}

/// Waits until calls that wait for changes have to end, and returns why.
pub(crate) async fn shed(context: &Context) -> Status {
    loop {
        context.streams.shedding.next().await;
        if let Err(status) = check(context) {
            return status;
        }
    }
}

/// Serves a call that waits for changes until it ends, or the member sheds it.
pub(crate) async fn unless_shed<T>(
    context: &Context,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    unless(call, shed(context)).await.unwrap_or_else(Err)
}
