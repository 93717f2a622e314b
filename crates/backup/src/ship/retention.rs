//! Checks that the store still has the member's chain, and deletes what no restore within the retention needs.
//!
//! All times are the store's, and "now" is the member's newest file. Files go only if a complete snapshot replaces them that
//! is itself older than the retention. So an outage, or a cluster that comes back empty, deletes nothing early.

use std::rc::Rc;
use std::time::Duration;

use super::Context;
use super::feed::Operation;
use super::upload::Stored;
use crate::catalog::{Batch, File, total_bytes};
use crate::format::names::Kind;
use crate::{Catalog, Chain, Error, Scope, Time};

const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_hours(1);
/// Early, so that a member that is often restarted deletes, too.
const FIRST_PAUSE: Duration = Duration::from_mins(5);
/// Enough for a week of five members.
const LISTING_BYTES_MIN: usize = 32 << 20;

pub(super) async fn run(context: Rc<Context>, stored: Rc<Stored>) {
    let retention = context.settings.retention;
    let interval =
        retention.map_or(INTERVAL_MAX, |kept| (kept / 4).clamp(INTERVAL_MIN, INTERVAL_MAX));
    tokio::time::sleep(interval.min(FIRST_PAUSE)).await;
    loop {
        if let Err((operation, error)) = round(&context, &stored).await {
            context.failed(operation, &error);
        }
        tokio::time::sleep(interval).await;
    }
}

async fn round(context: &Context, stored: &Stored) -> Result<(), (Operation, Error)> {
    let settings = &context.settings;
    let Some(snapshot) = stored.snapshot.get() else { return Ok(()) };
    let snapshot_bytes = stored.snapshot_bytes.get();
    let next_sequence = stored.changes.get().map_or(0, |changes| changes.sequence + 1);
    let catalog = settings
        .store
        .list(Scope::Cluster(stored.chain.cluster), settings.buffer_bytes.max(LISTING_BYTES_MIN))
        .await;
    let catalog = catalog.map_err(|error| (Operation::List, error))?;
    let is_whole = |chain: &&Chain| {
        let has_snapshot = chain
            .batches(Kind::Snapshot)
            .any(|batch| batch.name == snapshot && total_bytes(batch.files) == snapshot_bytes);
        has_snapshot && chain.restorable().iter().any(|part| part.next_sequence() >= next_sequence)
    };
    let Some(own) = catalog.chains.iter().find(|chain| chain.name == stored.chain).filter(is_whole)
    else {
        tracing::error!(chain = %stored.chain, "files of the backup are missing or cut short; check the store's lifecycle rules, and who else deletes there");
        stored.has_lost_a_file.set(true);
        return Ok(());
    };
    let Some(retention) = settings.retention else { return Ok(()) };
    let mut files = 0;
    for (chain, end) in expired(&catalog, own, retention) {
        let count = &mut |count: usize| files += count;
        let deleted = chain.delete(&settings.store, |file| file.batch.sequence < end, count);
        deleted.await.map_err(|error| (Operation::Delete, error))?;
    }
    if files > 0 {
        tracing::info!(files, "deleted files of the backup that are past their retention");
    }
    Ok(())
}

/// Returns chains, each with the sequence number before which it is deleted.
pub(crate) fn expired<'a>(
    catalog: &'a Catalog,
    own: &'a Chain,
    retention: Duration,
) -> Vec<(&'a Chain, u64)> {
    let cutoff = modified(&own.files).before(retention);
    let old_snapshot = |chain: &'a Chain| -> Option<Batch<'a>> {
        chain.batches(Kind::Snapshot).filter(|batch| modified(batch.files) <= cutoff).last()
    };
    let related = catalog.chains.iter().filter(|chain| chain.name.cluster == own.name.cluster);
    let replaced =
        related.clone().filter_map(old_snapshot).map(|batch| batch.files[0].modified).max();
    let ended = related.filter(|chain| Some(modified(&chain.files)) < replaced);
    let trimmed = old_snapshot(own).map(|batch| (own, batch.name.sequence));
    ended.map(|chain| (chain, u64::MAX)).chain(trimmed).collect()
}

fn modified(files: &[File]) -> Time {
    files.iter().map(|file| file.modified).max().unwrap_or_default()
}
