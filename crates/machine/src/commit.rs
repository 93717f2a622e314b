//! Moves applied changes from the tail to the engine, a part at a time, in one atomic commit.

use std::ops::RangeInclusive;
use std::sync::Arc;

use storage::LogPosition;
use storage::backend::{Op, TableId, WriteBatch};

use crate::checkpoint::{Checkpoint, JournalBlock};
use crate::committed::Committed;
use crate::fault::Fault;
use crate::mvcc::history::{self, Bounds};
use crate::mvcc::shared::{CHUNK_KEYS, SharedStore};
use crate::mvcc::store::checked;
use crate::mvcc::tail::Entry;
use crate::{Revision, schema};

/// What is taken from the tail while the lock is held once.
const PART: Bounds = Bounds { records_max: CHUNK_KEYS, bytes_max: 1 << 20 };

/// All changes up to an applied index.
#[derive(Debug)]
pub struct Commit {
    pub(crate) shared: Arc<SharedStore>,
    pub(crate) checkpoint: Arc<Checkpoint>,
    /// Changes of the small buckets, the applied index included.
    pub(crate) content: Committed,
    /// The main revisions whose changes of the key bucket are in the tail.
    pub(crate) revisions: RangeInclusive<i64>,
    pub(crate) records: Records,
    pub(crate) applied: LogPosition,
}

/// Where a commit finds its changes of the key bucket.
#[derive(Debug)]
pub(crate) enum Records {
    /// The node thread has copied them from the tail.
    Copied(Vec<Entry>),
    /// They are too many for that. The commit reads them, and drops them from the tail.
    Many,
    /// Likewise, and because of a long revision they may not fit into memory.
    Long,
}

impl Commit {
    /// Passes what was made durable to `committed`, and returns the number of records.
    pub(crate) fn run(self, committed: &mut dyn FnMut(Committed)) -> Result<usize, Fault> {
        let Self { shared, checkpoint, mut content, revisions, records, .. } = self;
        let backend = &shared.backend;
        let small = WriteBatch::new(std::mem::take(&mut content.ops));
        #[cfg(feature = "planted-faults")]
        if crate::fault_hooks::is_planted(crate::fault_hooks::Planted::AppliedIndexBeforeData) {
            backend.commit(&small)?;
        }
        let schedules_compaction = || small.ops.iter().any(schedules_compaction);
        gofail::reach_if("compactBeforeCommitScheduledCompact", schedules_compaction);
        let is_long = matches!(records, Records::Long);
        let is_copied = matches!(records, Records::Copied(_));
        let (mut journal, mut written) = (JournalBlock::new(&revisions, is_long), Vec::new());
        backend.commit_in_parts(|write| {
            write(&small)?;
            let mut store = |entries: Vec<Entry>| {
                let mut batch = WriteBatch::new(entries.iter().map(record_op).collect());
                write(&batch)?;
                journal.add(&entries)?;
                shared.cache.insert_committed(entries);
                if !is_long {
                    written.append(&mut batch.ops);
                }
                Ok(())
            };
            match records {
                Records::Copied(entries) => store(entries),
                Records::Many | Records::Long => read_tail(&shared, &revisions, store),
            }
        })?;
        gofail::reach_if("compactAfterCommitScheduledCompact", schedules_compaction);
        let count = journal.changes();
        checkpoint.append(backend, journal);
        content.ops = small.ops;
        content.ops.append(&mut written);
        if is_long {
            content.stored = Some((backend.reader()?, revisions.clone()));
        }
        committed(content);
        if !is_copied {
            drop_changes(&shared, *revisions.end());
        }
        Ok(count)
    }
}

fn schedules_compaction((_, op): &(TableId, Op)) -> bool {
    matches!(op, Op::Put(key, _) if key == schema::SCHEDULED_COMPACT)
}

fn record_op(entry: &Entry) -> (TableId, Op) {
    let key = schema::record_key(entry.revision, entry.is_tombstone);
    (schema::KEY, Op::Put(key, entry.record.clone()))
}

/// Passes the changes of `revisions` to `take`, a few at a time, so that other threads continue.
fn read_tail(
    shared: &SharedStore,
    revisions: &RangeInclusive<i64>,
    mut take: impl FnMut(Vec<Entry>) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let mut next = Some(Revision::new(*revisions.start(), 0));
    while let Some(from) = next {
        let piece = history::piece(shared, from, *revisions.end(), PART).map_err(checked)?;
        take(piece.entries)?;
        next = piece.next;
    }
    Ok(())
}

/// Copies the changes of `revisions`, of which none is long.
pub(crate) fn copy_changes(shared: &SharedStore, revisions: &RangeInclusive<i64>) -> Vec<Entry> {
    let state = shared.state.read();
    let slots = state.tail.iter_from(Revision::new(*revisions.start(), 0));
    let slots = slots.take_while(|slot| slot.last().main <= *revisions.end());
    slots.map(|slot| slot.whole().expect("only a long revision has outlines").clone()).collect()
}

/// Drops the changes up to main revision `last` from the tail, a few at a time.
pub(crate) fn drop_changes(shared: &SharedStore, last: i64) {
    while shared.state.write().tail.drop_stored(last, CHUNK_KEYS) {}
}
