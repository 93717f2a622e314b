//! Copies the whole state, a part at a time, while changes go on.
//!
//! The database cannot reuse space while the view is open. So the copy is given up if it stalls, and the view
//! expires before the disk is full.

use std::rc::Rc;
use std::time::Duration;

use machine::{Reader, Snapshot, schema};
use storage::backend::Op;

use super::clock::Era;
use super::feed::Operation;
use super::upload::{Stored, put};
use super::{Context, notes, parts};
use crate::Error;
use crate::format;
use crate::format::names::{BatchName, FileName, Position};
use crate::format::operation::Stamp;

const PART_TIMEOUT: Duration = Duration::from_mins(5);
const POLL: Duration = Duration::from_secs(1);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_mins(10);

/// The durable state at one moment.
#[derive(Debug)]
pub(super) struct View {
    pub(super) snapshot: Snapshot,
    pub(super) position: Position,
}

impl View {
    pub(super) fn open(reader: &Reader) -> Result<Self, Error> {
        let snapshot = reader.snapshot()?;
        Ok(Self {
            position: Position { revision: snapshot.revision()?, index: snapshot.index() },
            snapshot,
        })
    }
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("the backup storage does not accept the parts of the snapshot")]
    Stalled,
    #[error("the snapshot's chain has lost a file")]
    Broken,
    #[error(transparent)]
    Read(#[from] Error),
}

/// Returns the size of the snapshot's content, or the pause before the next attempt.
pub(super) async fn upload(
    context: Rc<Context>,
    stored: Rc<Stored>,
    batch: BatchName,
    era: Era,
    snapshot: Snapshot,
) -> Result<u64, Duration> {
    let mut next = FileName { batch, part: 0, is_last: false };
    let is_first = stored.snapshot.get().is_none();
    let failure = match copy(&context, &stored, &mut next, era, snapshot).await {
        Ok(bytes) => {
            tracing::info!(chain = %stored.chain, revision = batch.revision, bytes, "stored a snapshot in the backup");
            if is_first {
                notes::promise(&context, &stored, batch).await;
                stored.first_snapshot.notify_one();
            }
            return Ok(bytes);
        }
        Err(failure) => failure,
    };
    context.failed(Operation::Snapshot, &failure);
    // A last part may still arrive, and then needs the others. Retention deletes whatever stays.
    let parts = (0..next.part).filter(|_| !next.is_last);
    let paths = parts.map(|part| stored.chain.path(&FileName { part, ..next }));
    if let Err(error) = context.settings.store.delete(paths, &mut |_| ()).await {
        context.failed(Operation::Delete, &error);
    }
    // The next attempt waits anyway until the store takes files.
    Err(if matches!(failure, Failure::Stalled) { Duration::ZERO } else { PAUSE_AFTER_FAILURE })
}

async fn copy(
    context: &Context,
    stored: &Stored,
    next: &mut FileName,
    era: Era,
    snapshot: Snapshot,
) -> Result<u64, Failure> {
    let pairs = schema::tables().flat_map(move |(table, name)| {
        snapshot
            .pairs(name)
            .map(move |pair| pair.map(|(key, value)| (table, Op::Put(key, value), 0)))
    });
    let read = |pairs| parts::read(pairs, Stamp::default(), context.part_bytes());
    let (mut reading, mut bytes, mut file_bytes) = (Some(read(Box::new(pairs))), 0, 0);
    while let Some(part) = reading {
        let part = part.await.expect("it is not aborted")?;
        reading = part.rest.map(read);
        next.is_last = reading.is_none();
        let file = format::seal(&stored.chain.path(next), &context.settings.keys, part.compressed);
        tokio::select! {
            () = put(context, stored, next, era, &file) => file_bytes += file.len() as u64,
            () = tokio::time::sleep(PART_TIMEOUT) => return Err(Failure::Stalled),
            // No work is lost yet, so the view is not held for a store that is down.
            () = until(|| context.is_failing()), if next.part == 0 && !next.is_last => return Err(Failure::Stalled),
        }
        if stored.has_lost_a_file.get() {
            return Err(Failure::Broken);
        }
        next.part += 1;
        bytes += part.content_bytes as u64;
    }
    stored.snapshot_bytes.set(file_bytes);
    Ok(bytes)
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(POLL).await;
    }
}
