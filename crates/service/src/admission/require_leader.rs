//! Streams whose clients would rather have none than one to a member that knows no leader.
//!
//! A new call of such a client waits for a leader before it is refused, and a stream is ended only after a while without one. etcd
//! refuses a call at once, but its followers believe in a leader that is gone until their election timeout; ours elect another one
//! sooner, and know none for a moment, in which clients open the watches again that they had with the former leader. One task
//! checks for all open streams of a thread: there may be thousands, and none of them needs a timer.

use std::pin::Pin;
use std::time::Duration;

use rpc::api::call::Caller;
use rpc::api::errors;
use rpc::api::status::Status;
use rpc::future::unless;

use crate::context::Context;

/// Checks without a leader, an election timeout apart, after which streams that require one are ended.
const LEADERLESS_CHECKS_MAX: u32 = 3;

/// The age of a replica's last confirmation above which it counts as one without a leader.
const REPLICA_LAG_MAX: Duration = Duration::from_secs(5);

/// Returns whether a new call of `caller` has to wait for a leader first.
pub(crate) fn lacks_leader(context: &Context, caller: &Caller) -> bool {
    caller.requires_leader() && (context.status().leader() == 0 || is_lagging(context))
}

/// Returns whether this is a replica whose link carries heartbeats, but not all writes.
fn is_lagging(context: &Context) -> bool {
    let status = context.status();
    status.is_replica()
        && status.standby().is_some_and(|it| it.lag(context.now()) > REPLICA_LAG_MAX)
}

/// Waits for a leader, for up to an election timeout.
pub(crate) async fn wait_for_leader(context: &Context) -> Result<(), Status> {
    // By now no election is about to end, and the caller loses time in which it could try another member.
    if context.status().leader() == 0
        && context.status().health().leaderless >= 2 * context.options.election_timeout
    {
        return Err(errors::NO_LEADER);
    }
    let has_leader = || context.status().leader() != 0 && !is_lagging(context);
    let is_over = context.status().until(|| has_leader() || context.node.has_ended());
    context.within(context.options.election_timeout, is_over).await;
    if has_leader() { Ok(()) } else { Err(errors::NO_LEADER) }
}

/// Ends streams that require a leader when there has been none for a while. Runs for as long as
/// the thread serves clients.
pub(crate) async fn watch_leader(context: &Context) {
    let mut missed = 0;
    loop {
        context.sleep(context.options.election_timeout).await;
        let has_leader = context.status().leader() != 0;
        missed = if has_leader { 0 } else { missed + 1 };
        if missed >= LEADERLESS_CHECKS_MAX || is_lagging(context) {
            context.leader_loss.notify();
        }
    }
}

/// Waits until a stream of `caller` has to end because there is no leader.
pub(crate) async fn leader_lost(context: &Context, caller: &Caller) -> Status {
    if !caller.requires_leader() {
        return std::future::pending().await;
    }
    context.leader_loss.next().await;
    errors::NO_LEADER
}

/// Serves a stream until it ends, or, if its caller requires a leader, there has been none for too long. The stream comes in a
/// box, since a future that is passed on takes its space twice.
pub(crate) async fn require_leader(
    context: &Context,
    caller: &Caller,
    stream: Pin<Box<impl Future<Output = Result<(), Status>>>>,
) -> Result<(), Status> {
    unless(stream, leader_lost(context, caller)).await.unwrap_or_else(Err)
}
