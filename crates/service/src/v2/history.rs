//! Bounds the history in bytes. Clients of the v2 API can neither compact nor clear an alarm, so rewriting one node must never
//! fill the store.
//!
//! What counts is the space that the last compaction has left, so a large store is not compacted all the time. When half of it
//! is used, the leader compacts. When three quarters are, writers wait for that. The rest is for writes in flight at other
//! members: one that exceeds the quota when it is applied takes effect, and is answered with an error.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use proto::etcdserverpb::{AlarmType, CompactionRequest};
use rpc::api::errors;
use rpc::api::status::Status;

use crate::context::Context;
use crate::options::HistoryBound;
use crate::requests::log_request;
use crate::write::{clear_alarm, propose};

/// Time between two looks at the size of the store.
const INTERVAL: Duration = Duration::from_millis(250);
/// The same while a compaction or other writes are awaited.
const POLL: Duration = Duration::from_millis(10);
/// Revisions that stay unless the store is nearly full. etcd 2 kept as many events.
const REVISIONS_MIN: i64 = 1000;

/// Space for a write, until it is applied.
#[derive(Debug)]
pub(super) struct Room<'a> {
    in_flight: &'a AtomicU64,
    cost: u64,
}

impl Drop for Room<'_> {
    fn drop(&mut self) {
        self.in_flight.fetch_sub(self.cost, Relaxed);
    }
}

/// Runs for as long as the member serves the v2 API.
pub(crate) async fn run(context: &Context) {
    let Some(bound) = &context.options.v2_history else { return };
    let (quota, live) = (bound.quota, || context.reader().live_bytes());
    loop {
        context.sleep(INTERVAL).await;
        let floor = bound.floor.fetch_min(live(), Relaxed);
        // The leader may be an etcd, or have a larger quota.
        let is_responsible = context.status().is_leader() || is_nearly_full(live(), quota);
        let is_due = is_responsible && live() > floor.midpoint(quota);
        // The quota of a learner does not count.
        if context.status().is_learner() || (!is_due && !has_own_alarm(context)) {
            continue;
        }
        let mut done = shrink(context, bound, live, quota / 2).await;
        // With less space, the alarm would be back at once.
        if done.is_ok() && live() < quota - quota / 32 {
            done = clear_own_alarm(context).await;
        }
        if let Err(status) = done {
            tracing::debug!(%status, "cannot compact the history now");
        }
    }
}

/// Waits until a write of `cost` fits beside those in flight, or no compaction can make room for it.
pub(super) async fn make_room(context: &Context, cost: u64) -> Result<Option<Room<'_>>, Status> {
    let Some(bound @ HistoryBound { quota, floor, in_flight }) =
        context.options.v2_history.as_deref().filter(|_| !context.status().is_learner())
    else {
        return Ok(None);
    };
    let reader = context.reader();
    let needed = || reader.live_bytes() + in_flight.load(Relaxed) + cost;
    let early_limit = quota - quota.saturating_sub(floor.load(Relaxed)) / 4;
    if needed() >= early_limit || has_own_alarm(context) {
        let waiting = context.within(context.options.request_timeout, async {
            shrink(context, bound, needed, early_limit).await?;
            loop {
                if needed() < *quota && has_own_alarm(context) {
                    clear_own_alarm(context).await?;
                } else if needed() < *quota
                    || !(has_history(context) || in_flight.load(Relaxed) > 0)
                {
                    return Ok(());
                } else {
                    context.sleep(POLL).await;
                    shrink(context, bound, needed, *quota).await?;
                }
            }
        });
        Box::pin(waiting).await.unwrap_or(Err(errors::TIMEOUT))?;
    }
    in_flight.fetch_add(cost, Relaxed);
    Ok(Some(Room { in_flight, cost }))
}

/// Compacts in steps until the bytes that are `needed` are below `limit`, or no history is left to remove.
async fn shrink(
    context: &Context,
    bound: &HistoryBound,
    needed: impl Fn() -> u64,
    limit: u64,
) -> Result<(), Status> {
    let reader = context.reader();
    let mut kept = reader.revision() - reader.compact_revision().max(1);
    loop {
        let compacted = reader.compact_revision();
        while reader.finished_compaction() < compacted && needed() >= limit {
            context.sleep(POLL).await;
        }
        if needed() < limit {
            return Ok(());
        }
        // Each step may take a second. If writers are about to fail, there is time for few.
        let next = match is_nearly_full(needed(), bound.quota) {
            true if kept <= REVISIONS_MIN => kept / 16,
            true => (kept / 16).max(REVISIONS_MIN),
            false => (kept / 2).max(REVISIONS_MIN),
        };
        if next >= kept {
            bound.floor.store(reader.live_bytes(), Relaxed);
            return Ok(());
        }
        kept = next;
        compact(context, reader.revision() - kept).await?;
    }
}

async fn compact(context: &Context, revision: i64) -> Result<(), Status> {
    let request = log_request!(compaction, CompactionRequest { revision, physical: false });
    match propose(context, None, request).await {
        // Another member or writer was faster.
        Err(status) if status == errors::COMPACTED => Ok(()),
        Err(status) => Err(status),
        Ok(_compacted) => {
            tracing::info!(revision, "compacted the history to stay below --quota-backend-bytes");
            Ok(())
        }
    }
}

fn has_history(context: &Context) -> bool {
    context.reader().finished_compaction().max(1) < context.reader().revision()
}

fn is_nearly_full(bytes: u64, quota: u64) -> bool {
    bytes > quota - quota / 8
}

fn has_own_alarm(context: &Context) -> bool {
    let (reader, member) = (context.reader(), context.status().member());
    reader.has_alarm(AlarmType::Nospace)
        && (reader.alarms().iter())
            .any(|alarm| alarm.member_id == member && alarm.alarm() == AlarmType::Nospace)
}

async fn clear_own_alarm(context: &Context) -> Result<(), Status> {
    if has_own_alarm(context) {
        clear_alarm(context, AlarmType::Nospace, context.status().member()).await?;
        tracing::info!("cleared the NOSPACE alarm: the store has room again");
    }
    Ok(())
}
