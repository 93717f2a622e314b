//! Bounds the history in bytes. Clients of the v2 API can neither compact nor clear an alarm, so rewriting one node must never
//! fill the store.
//!
//! The leader compacts when the store exceeds half of the quota. If current data alone takes more, it compacts again when half
//! of the remaining space is used: a large store is not compacted all the time.

use std::time::Duration;

use proto::etcdserverpb::{AlarmType, CompactionRequest};

use crate::api::errors;
use crate::api::status::Status;
use crate::context::Context;
use crate::maintenance::wait_for_compaction;
use crate::write::{clear_alarm, is_full, log_request, propose};

/// Time between two looks at the size of the store.
const INTERVAL: Duration = Duration::from_millis(250);
/// Revisions that stay unless the store is nearly full. etcd 2 kept as many events.
const REVISIONS_MIN: i64 = 1000;

/// Runs for as long as the member serves the v2 API.
pub(crate) async fn run(context: &Context, quota: u64) {
    // The size of the store after the last compaction.
    let mut floor = 0;
    loop {
        context.sleep(INTERVAL).await;
        let live = context.reader().live_bytes();
        floor = live.min(floor);
        // The leader may be an etcd, or have a larger quota.
        let is_responsible = context.status().is_leader() || is_nearly_full(live, quota);
        if (is_responsible && live > floor.midpoint(quota)) || has_own_alarm(context) {
            match shrink(context, quota, 0).await {
                Ok(()) => floor = context.reader().live_bytes(),
                Err(status) => tracing::debug!(%status, "cannot compact the history now"),
            }
        }
    }
}

/// Compacts for a write of `cost` that has come faster than [`run`] made room.
pub(super) async fn make_room(context: &Context, cost: u64) -> Result<(), Status> {
    let Some(quota) = context.options.v2_history_quota.filter(|_| is_full(context, cost)) else {
        return Ok(());
    };
    let shrunk = context.within(context.options.request_timeout, shrink(context, quota, cost));
    Box::pin(shrunk).await.unwrap_or(Err(errors::TIMEOUT))
}

/// Compacts in steps until half of the quota is free or no history is left to remove. Clears this member's alarm if that has
/// made room.
async fn shrink(context: &Context, quota: u64, cost: u64) -> Result<(), Status> {
    let reader = context.reader();
    let needed = || reader.live_bytes() + cost;
    let mut kept = reader.revision() - reader.compact_revision().max(1);
    loop {
        wait_for_compaction(context, reader.compact_revision()).await?;
        let kept_min = if is_nearly_full(needed(), quota) { 0 } else { REVISIONS_MIN };
        if needed() <= quota / 2 || kept <= kept_min {
            break;
        }
        kept = (kept / 2).max(kept_min);
        compact(context, reader.revision() - kept).await?;
    }
    if has_own_alarm(context) && !is_nearly_full(needed(), quota) {
        clear_alarm(context, AlarmType::Nospace, context.status().member()).await?;
        tracing::info!("cleared the NOSPACE alarm: the store has room again");
    }
    Ok(())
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

fn is_nearly_full(bytes: u64, quota: u64) -> bool {
    bytes > quota - quota / 8
}

fn has_own_alarm(context: &Context) -> bool {
    let (reader, member) = (context.reader(), context.status().member());
    reader.has_alarm(AlarmType::Nospace)
        && (reader.alarms().iter())
            .any(|alarm| alarm.member_id == member && alarm.alarm() == AlarmType::Nospace)
}
