//! Copies the whole state, a part at a time, while changes go on.
//!
//! The database cannot reuse space while the view is open. So the copy is given up if it stalls, or if the file grows much.

use std::rc::Rc;
use std::time::Duration;

use machine::{Reader, Snapshot, schema};
use storage::backend::{Op, TableId};

use super::clock::Era;
use super::feed::Operation;
use super::upload::{Stored, put};
use super::{Context, notes};
use crate::Error;
use crate::format::names::{BatchName, FileName, Position};
use crate::format::operation::Stamp;
use crate::format::{self, operation};

const PART_TIMEOUT: Duration = Duration::from_mins(5);
/// The database may double, and grow by this much more.
const GROWTH_BYTES_MAX: u64 = 1 << 30;
const POLL: Duration = Duration::from_secs(1);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_mins(10);

type Pairs = Box<dyn Iterator<Item = Result<(TableId, schema::Pair), storage::Fault>> + Send>;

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
    #[error(
        "the database has grown too much during the snapshot; the backup storage is too slow for \
         this rate of writes"
    )]
    Grown,
    #[error("the snapshot's chain has lost a file")]
    Broken,
    #[error(transparent)]
    Read(#[from] Error),
}

/// Returns the size of the snapshot's content, or the pause before the next attempt.
pub(super) async fn upload(
    context: Rc<Context>,
    stored: Rc<Stored>,
    (batch, era): (BatchName, Era),
    snapshot: Snapshot,
) -> Result<u64, Duration> {
    let mut next = FileName { batch, part: 0, is_last: false };
    let is_first = stored.snapshot.get().is_none();
    let copied = tokio::select! {
        copied = copy(&context, &stored, (&mut next, era), snapshot) => copied,
        () = has_grown(&context) => Err(Failure::Grown),
    };
    let failure = match copied {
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
    (next, era): (&mut FileName, Era),
    snapshot: Snapshot,
) -> Result<u64, Failure> {
    let pairs = schema::tables()
        .flat_map(move |(table, name)| snapshot.pairs(name).map(move |pair| Ok((table, pair?))));
    let part_bytes = context.part_bytes();
    let read = |pairs: Pairs| tokio::task::spawn_blocking(move || read_part(pairs, part_bytes));
    let (mut reading, mut bytes, mut file_bytes) = (Some(read(Box::new(pairs))), 0, 0);
    while let Some(part) = reading {
        let part = part.await.expect("it is not aborted")?;
        reading = part.rest.map(read);
        next.is_last = reading.is_none();
        let file = format::seal(&stored.chain.path(next), &context.settings.keys, part.compressed);
        tokio::select! {
            () = put(context, stored, (next, era), &file) => file_bytes += file.len() as u64,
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

struct Part {
    compressed: Vec<u8>,
    content_bytes: usize,
    /// None after the last part, which closes the view.
    rest: Option<Pairs>,
}

fn read_part(mut pairs: Pairs, part_bytes: usize) -> Result<Part, Error> {
    let mut content = Vec::new();
    while content.len() < part_bytes
        && let Some(pair) = pairs.next()
    {
        let (table, (key, value)) = pair?;
        operation::encode((table, Op::Put(key, value), 0), Stamp::default(), &mut content)?;
    }
    let rest = (content.len() >= part_bytes).then_some(pairs);
    Ok(Part { compressed: format::compress(&content), content_bytes: content.len(), rest })
}

async fn has_grown(context: &Context) {
    let size = || context.source.reader.sizes().physical;
    let size_max = 2 * size() + GROWTH_BYTES_MAX;
    until(|| size() > size_max).await;
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(POLL).await;
    }
}
