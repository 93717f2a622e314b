//! Corruption checks: members that have applied the same entries have equal hashes, and those with other hashes are reported
//! (`raft-log.md` §8.5).
//!
//! `after_start` always runs. Three more checks are etcd's, and need its settings. [`check_at_start`] keeps a member with
//! other data from serving. While a member leads, it compares its hash with those of all others from time to time
//! (`--corrupt-check-time`), and the hashes that were stored with compactions (`CompactHashCheck`). What these two find
//! becomes a CORRUPT alarm in the log. `compare` decides which member is wrong.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use machine::membership::Membership;
use machine::{ReadError, Reader};
use node::Now;
use proto::etcdserverpb::{AlarmType, RangeRequest};
use proto::url::Url;
use rpc::api::status::Status;
use rpc::future::LocalFuture;
use text::go_duration::GoDuration;

use crate::context::Context;
use crate::hashes::Hashes;
use crate::runtime::{HashReported, MemberError, MemberRequest, MemberResponse};
use crate::write::raise_alarm;

mod after_start;
mod compare;
mod keys;

/// How often the time of the next check is looked at.
const POLL: Duration = Duration::from_millis(100);

/// When the leader checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// Time between two comparisons of all data; `None` for never.
    pub all: Option<Duration>,
    /// Time between two comparisons of the hashes of compactions; `None` for never.
    pub compactions: Option<Duration>,
    /// Time for one answer.
    pub timeout: Duration,
}

/// The hash of another member.
#[derive(Debug)]
struct Peer {
    id: u64,
    urls: String,
    hash: Result<HashReported, MemberError>,
}

/// Why a member does not begin to serve.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Other members at the same revision have other data.
    #[error("{0} found data inconsistency with peers")]
    Inconsistent(String),
    /// This member's data cannot be read.
    #[error("{member} failed to fetch hash ({source})")]
    Unreadable {
        /// This member.
        member: String,
        /// The reason.
        source: ReadError,
    },
}

/// Compares the data of member `own`, which is about to start, with that of the others, as far as they answer within `timeout`.
pub async fn check_at_start(
    own: u64,
    reader: &Reader,
    timeout: Duration,
    ask: impl Fn(u64, MemberRequest) -> LocalFuture<Result<MemberResponse, MemberError>>,
) -> Result<(), StartError> {
    let member = hex(own);
    tracing::info!(
        local_member_id = member,
        timeout = %GoDuration::from(timeout),
        "starting initial corruption check"
    );
    let (hash, _) = reader
        .hash_kv(0)
        .map_err(|source| StartError::Unreadable { member: member.clone(), source })?;
    let peers = ask_all(own, &reader.membership(), hash.revision, ask).await;
    if compare::count_different(own, hash, &peers) > 0 {
        return Err(StartError::Inconsistent(member));
    }
    tracing::info!(local_member_id = member, "initial corruption checking passed; no corruption");
    Ok(())
}

/// Asks all other members for their hash at `revision`, one after the other: each has to read all its data for it.
async fn ask_all(
    own: u64,
    membership: &Membership,
    revision: i64,
    ask: impl Fn(u64, MemberRequest) -> LocalFuture<Result<MemberResponse, MemberError>>,
) -> Vec<Peer> {
    let mut peers = Vec::new();
    for member in membership.members().filter(|member| member.id != own) {
        if member.peer_urls.iter().all(|url| Url::parse(url).is_err()) {
            continue;
        }
        let response = ask(member.id, MemberRequest::HashKv { revision }).await;
        let hash = response.map(|response| match response {
            MemberResponse::HashKv(hash) => hash,
            other => unreachable!("a hash is answered by one, not {other:?}"),
        });
        peers.push(Peer { id: member.id, urls: member.peer_urls.join(","), hash });
    }
    peers
}

async fn ask_others(context: &Context, revision: i64, timeout: Duration) -> Vec<Peer> {
    let ask = |member, request| {
        let deadline = Now(context.now().0 + timeout);
        context.runtime.ask_member(member, request, deadline)
    };
    ask_all(context.status().member(), &context.cluster(), revision, ask).await
}

/// Checks when it is time, while this member leads. Runs for as long as the member does.
pub(crate) async fn run(context: &Rc<Context>, hashes: &Arc<Hashes>, settings: Settings) {
    context.runtime.spawn(Box::pin(after_start::run(Rc::clone(context), Arc::clone(hashes))));
    if let Some(interval) = settings.all {
        tracing::info!(
            local_member_id = hex(context.status().member()),
            interval = %GoDuration::from(interval),
            "enabled corruption checking"
        );
    }
    let timer = |interval| Timer { interval, last: context.now() };
    let (mut all, mut compactions) = (settings.all.map(timer), settings.compactions.map(timer));
    // The newest revision at which all members were found equal.
    let mut checked = 0;
    while all.is_some() || compactions.is_some() {
        context.sleep(POLL).await;
        let now = context.now();
        let is_leader = context.status().is_leader();
        if all.as_mut().is_some_and(|timer| timer.is_due(now))
            && is_leader
            && let Err(status) = check_all(context, hashes, settings.timeout).await
        {
            tracing::warn!(error = %status.message, "failed to check hash KV");
        }
        if compactions.as_mut().is_some_and(|timer| timer.is_due(now)) && is_leader {
            check_compactions(context, settings.timeout, &mut checked).await;
        }
    }
}

/// Hashes the current revision. As in etcd, 0 means the empty store after a compaction to 0.
async fn current_hash(context: &Context, hashes: &Hashes) -> Result<HashReported, Status> {
    let reported = hashes.for_members(context, 0).await?;
    if reported.hash.revision == 0 {
        return hashes.for_members(context, reported.current).await;
    }
    Ok(reported)
}

/// Compares all data at the current revision.
async fn check_all(
    context: &Rc<Context>,
    hashes: &Hashes,
    timeout: Duration,
) -> Result<(), Status> {
    let own = context.status().member();
    let HashReported { hash: first, .. } = current_hash(context, hashes).await?;
    let peers = ask_others(context, first.revision, timeout).await;
    // From then on, all that the others had applied is applied here, too.
    context.read_index().await?;
    let HashReported { hash: second, current } = current_hash(context, hashes).await?;
    let leader = compare::Leader { id: own, first, second, current };
    if let Some(member) = compare::ahead_or_different(&leader, &peers)
        && has_keys(context, first.revision).await
    {
        raise(context, member);
    }
    let number_of_peers_checked = peers.iter().filter(|peer| peer.hash.is_ok()).count();
    tracing::info!(number_of_peers_checked, "finished peer corruption check");
    Ok(())
}

/// Compares the hashes of compactions, the newest first, until all members have reported one.
async fn check_compactions(context: &Rc<Context>, timeout: Duration, checked: &mut i64) {
    let own = context.status().member();
    tracing::info!(
        local_member_id = hex(own),
        timeout = %GoDuration::from(timeout),
        "starting compact hash check"
    );
    let mut hashes = context.reader().stored_hashes();
    hashes.retain(|hash| hash.revision > *checked);
    let mut number_of_hashes_checked = 0;
    for hash in hashes.into_iter().rev() {
        number_of_hashes_checked += 1;
        let peers = ask_others(context, hash.revision, timeout).await;
        if peers.is_empty() {
            continue;
        }
        match compare::with_quorum(own, hash, &peers) {
            compare::Compared::Equal => {
                *checked = hash.revision.max(*checked);
                break;
            }
            compare::Compared::Different(members) => {
                let has_keys = has_keys(context, hash.revision).await;
                for member in members.into_iter().filter(|_| has_keys) {
                    raise(context, member);
                }
                break;
            }
            compare::Compared::Partly => {}
        }
    }
    tracing::info!(number_of_hashes_checked, "finished compaction hash check");
}

/// Returns whether any key exists at `revision`. If none does, the hash that a compaction has stored differs from a computed
/// one, as in etcd: members that have not come equally far would seem to have different data.
async fn has_keys(context: &Context, revision: i64) -> bool {
    let all = Bytes::from_static(b"\0");
    let range_end = all.clone();
    let count =
        RangeRequest { key: all, range_end, revision, count_only: true, ..RangeRequest::default() };
    let reader = context.reader().clone();
    let counted = context.read_blocking(move || reader.range(&count)).await;
    counted.is_ok_and(|(_, reply)| reply.count > 0)
}

/// Raises an alarm about a member whose data differs; 0 if it is not known which one's does.
fn raise(context: &Rc<Context>, member: u64) {
    let raising = Rc::clone(context);
    context.runtime.spawn(Box::pin(async move {
        raise_alarm(&raising, AlarmType::Corrupt, member).await;
    }));
}

/// Writes a member's ID as etcd's log lines do.
fn hex(id: u64) -> String {
    format!("{id:x}")
}

/// Says when something is due that is repeated.
#[derive(Debug)]
struct Timer {
    interval: Duration,
    last: Now,
}

impl Timer {
    /// Returns whether the interval has passed since the last time that it had.
    fn is_due(&mut self, now: Now) -> bool {
        let is_due = now.0 >= self.last.0 + self.interval;
        if is_due {
            self.last = now;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_is_due_once_in_each_interval() {
        let mut timer = Timer { interval: Duration::from_secs(2), last: Now::default() };
        let due = [1, 2, 3, 4, 5].map(|seconds| timer.is_due(Now(Duration::from_secs(seconds))));
        assert_eq!(due, [false, true, false, true, false]);
    }
}
