//! Compaction: removes history below a revision.
//!
//! Applying a compaction refuses new reads of old revisions. Their records are removed in steps
//! on the backend thread: first history is removed from the key index in chunks, which yields the
//! revisions to delete; then they are deleted in batches, each in a commit of its own. The last
//! commit also records that the compaction is finished; until then a restart repeats it.
//!
//! A compaction reads the records since the previous one for its hash, and leaves the older part of
//! the hash to the first caller who asks for it. Only a *full* compaction reads all keys and records.
//!
//! If reads that have begun need the history ([`super::retention`]), the pass over the key index
//! changes nothing. A second pass trims the index when those reads have ended.
//!
//! The removal begins only when the entry of the compaction is durable. Otherwise, after a crash,
//! the log would be replayed on a store that has already lost records which the replayed entries
//! need.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;
use storage::backend::{self, Backend, Op, WriteBatch};

use super::hash::Hasher;
use super::history::decode_key;
use super::key_index::{RevisionCursor, Sweep};
use super::ledger::Stored;
use super::shared::{CHUNK_KEYS, SharedStore};
use crate::fault::Fault;
use crate::{Revision, schema};

/// How often a step locks the key index.
const HOLDS_PER_STEP: usize = 64;

/// Size of visited records after which a step ends, so that steps with large records do not take
/// longer than others.
const STEP_BYTES_MAX: usize = 16 << 20;

/// Deleting an old record may read and write a page of its own, so it counts as so many visited records.
const OLD_RECORD_COST: usize = 8;

/// The most steps' worth of work that one step does while further compactions wait.
const EFFORT_MAX: usize = 8;

/// A compaction in progress.
#[derive(Debug)]
pub(crate) struct Compaction {
    pub(crate) revision: i64,
    /// The revision of the previous compaction.
    previous: i64,
    /// The index of its entry; 0 for one that a restart found unfinished.
    pub(crate) index: u64,
    /// Whether the hash covers everything since the previous compaction.
    stores_hash: bool,
    stage: Stage,
    /// Whether the key index keeps the history for pins; `None` before the first step.
    is_retained: Option<bool>,
    /// By how much its next step is larger than usual.
    effort: usize,
}

/// The compactions that were applied, and how far they are carried out.
#[derive(Debug)]
pub(crate) struct Compactions {
    /// Those that are not finished, oldest first, without the one of which a step is being done.
    waiting: VecDeque<Compaction>,
    /// The revision of the newest one, if there ever was any.
    scheduled: Option<i64>,
    /// The revision of the newest one that is finished.
    finished: Option<i64>,
    is_running: bool,
}

/// What a database says of its compactions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    scheduled: Option<i64>,
    pub(crate) finished: Option<i64>,
}

impl Progress {
    pub(crate) fn read(engine: &backend::Reader) -> Result<Self, Fault> {
        let read = |key| -> Result<Option<i64>, Fault> {
            engine.get(schema::META, key)?.map(|value| Ok(decode_key(&value)?.0.main)).transpose()
        };
        Ok(Self {
            scheduled: read(schema::SCHEDULED_COMPACT)?,
            finished: read(schema::FINISHED_COMPACT)?,
        })
    }

    /// Returns the revision up to which records may have been removed, or −1.
    pub(crate) fn begun(self) -> i64 {
        self.scheduled.max(self.finished).unwrap_or(-1)
    }
}

impl Compactions {
    /// Makes the state after a restart from the stored revisions. An unfinished compaction begins again.
    pub(crate) fn recover(Progress { scheduled, finished }: Progress) -> Self {
        let (revision, previous) = (scheduled.unwrap_or(-1), finished.unwrap_or(-1));
        let unfinished = revision > previous;
        // It is a full one, because a saved index may have lost history whose records are still there.
        let stage = Stage::Index(Sweep::for_compaction(revision));
        let waiting = unfinished.then_some(Compaction {
            revision,
            previous,
            index: 0,
            stores_hash: false,
            stage,
            is_retained: None,
            effort: 1,
        });
        Self { waiting: waiting.into_iter().collect(), scheduled, finished, is_running: false }
    }

    /// Adds the compaction to `revision` that the entry at `index` asks for; `previous` is the compacted revision before.
    pub(crate) fn schedule(&mut self, revision: i64, previous: i64, index: u64, is_full: bool) {
        // The hash covers everything since the previous compaction only if that one is finished.
        let stores_hash = self.scheduled == self.finished;
        self.scheduled = Some(revision);
        let sweep =
            if is_full { Sweep::for_compaction(revision) } else { Sweep::for_removal(revision) };
        let stage = Stage::Index(sweep);
        self.waiting.push_back(Compaction {
            revision,
            previous,
            index,
            stores_hash,
            stage,
            is_retained: None,
            effort: 1,
        });
    }

    /// Takes the next compaction for one step; `None` if its entry is not durable, or while another step is being done.
    pub(crate) fn take(&mut self, shared: &SharedStore) -> Option<Compaction> {
        if self.is_running {
            return None;
        }
        // Trims take turns with whole compactions, so that neither kind starves the other.
        let released = shared.retention.oldest().min(self.finished());
        let is_between = self.waiting.front().is_none_or(|next| next.is_retained.is_none());
        if is_between && shared.retention.trimmed() < released {
            self.waiting.push_front(Compaction::trim(released));
        }
        if self.waiting.front()?.index > shared.durable_index() {
            return None;
        }
        self.is_running = true;
        // Steps take turns with commits. If writes outpace them, larger steps make the writes wait instead.
        let effort = self.waiting.len().min(EFFORT_MAX);
        self.waiting.pop_front().map(|next| Compaction { effort, ..next })
    }

    /// Takes a compaction back after a step.
    pub(crate) fn step_done(&mut self, compaction: Compaction, is_finished: bool) {
        self.is_running = false;
        if is_finished {
            self.finished = Some(compaction.revision);
        } else if !matches!(&compaction.stage, Stage::Trim(sweep) if sweep.is_done()) {
            self.waiting.push_front(compaction);
        }
    }

    /// Returns the revision of the newest finished compaction, or −1.
    pub(crate) fn finished(&self) -> i64 {
        self.finished.unwrap_or(-1)
    }

    /// Returns whether all compactions are finished.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_running && self.waiting.is_empty()
    }
}

#[derive(Debug)]
enum Stage {
    /// History is being removed from the key index.
    Index(Sweep),
    /// Records are being deleted.
    Records(Scan),
    /// The compaction is finished, and the history that it retained is leaving the key index.
    Trim(Sweep),
}

/// The position of a compaction among the records.
#[derive(Debug)]
struct Scan {
    selection: Selection,
    hasher: Hasher,
    /// The next record to read. Earlier ones are deleted without being read.
    from: Revision,
    revision: i64,
}

/// What the key index has said of the records.
#[derive(Debug)]
enum Selection {
    Kept(RevisionCursor),
    Removed(RevisionCursor),
}

/// The result of a step.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) removed: u64,
    pub(crate) removed_bytes: u64,
    pub(crate) is_last: bool,
}

impl Compaction {
    fn trim(revision: i64) -> Self {
        Self {
            revision,
            previous: revision,
            index: 0,
            stores_hash: false,
            stage: Stage::Trim(Sweep::for_removal(revision).recording_up_to(-1)),
            is_retained: Some(false),
            effort: 1,
        }
    }

    /// Returns whether the next step belongs to the first pass over the key index.
    pub(crate) fn is_in_index(&self) -> bool {
        matches!(self.stage, Stage::Index(_))
    }

    /// Does the next step, which visits at most `batch_max` records unless further compactions wait.
    pub(crate) fn step(&mut self, shared: &SharedStore, batch_max: usize) -> Result<Step, Fault> {
        let retention = &shared.retention;
        if self.is_retained.is_none() {
            self.is_retained = Some(retention.retain(self.revision, &shared.backend)?);
        }
        retention.close_released();
        let holds = self.effort * HOLDS_PER_STEP;
        let scan = match &mut self.stage {
            Stage::Records(scan) => scan,
            Stage::Trim(sweep) => {
                thin_out(shared, sweep, holds);
                return Ok(Step::default());
            }
            Stage::Index(sweep) => {
                sweep.untrimmed = (retention.trimmed() < self.previous).then_some(self.previous);
                let is_done = if self.is_retained == Some(true) {
                    (0..holds).any(|_| shared.state.read().index.survey(sweep, CHUNK_KEYS))
                } else {
                    thin_out(shared, sweep, holds)
                };
                if is_done {
                    let sweep = std::mem::replace(sweep, Sweep::for_compaction(self.revision));
                    self.stage = Stage::Records(Scan::new(sweep, self.previous, self.revision));
                }
                return Ok(Step::default());
            }
        };
        let backend = &shared.backend;
        let (batch_max, bytes_max) =
            (batch_max.saturating_mul(self.effort), STEP_BYTES_MAX * self.effort);
        let old = scan.take_old(batch_max.div_ceil(OLD_RECORD_COST));
        // A rule that comes during this step has counted none of the step's records.
        let mut removed = shared.state.read().ledger.has_patterns().then(Vec::new);
        let (batch, is_last) = if old.ops.is_empty() {
            scan.read(backend, batch_max, bytes_max, &mut removed)?
        } else {
            removed = removed.map(|_| deleted_by(&old, backend)).transpose()?;
            (old, false)
        };
        let before = backend.usage(schema::KEY);
        gofail::reach("compactBeforeCommitBatch");
        gofail::reach_if("compactBeforeSetFinishedCompact", || is_last);
        backend.commit(&batch)?;
        gofail::reach_if("compactAfterSetFinishedCompact", || is_last);
        gofail::reach("compactAfterCommitBatch");
        let after = backend.usage(schema::KEY);
        for chunk in removed.unwrap_or_default().chunks(CHUNK_KEYS) {
            let ledger = &mut shared.state.write().ledger;
            for record in chunk {
                ledger.subtract(record);
            }
        }
        if is_last && self.stores_hash {
            scan.store_hash(shared)?;
        }
        Ok(Step {
            removed: before.records - after.records,
            removed_bytes: before.bytes - after.bytes,
            is_last,
        })
    }
}

/// Reads the records that `batch` deletes.
fn deleted_by(batch: &WriteBatch, backend: &Backend) -> Result<Vec<Stored>, Fault> {
    let (mut engine, mut records) = (backend.reader()?.finder(schema::KEY)?, Vec::new());
    for (_, op) in &batch.ops {
        if let Op::Delete(key) = op
            && let Some(record) = engine.get(key)?
        {
            records.push(Stored::of(key, &record)?);
        }
    }
    Ok(records)
}

/// Continues in the key index; returns whether that part is done.
fn thin_out(shared: &SharedStore, sweep: &mut Sweep, holds: usize) -> bool {
    for _ in 0..holds {
        if shared.state.write().index.compact(sweep, CHUNK_KEYS) {
            shared.retention.set_trimmed(sweep.at());
            return true;
        }
    }
    false
}

impl Scan {
    fn new(sweep: Sweep, previous: i64, revision: i64) -> Self {
        if sweep.is_for_removal() {
            // The key of a tombstone cannot be made from its revision alone, so all of them are read.
            let from = Revision::new(previous.min(sweep.oldest_tombstone()).max(0), 0);
            let selection = Selection::Removed(sweep.finish().cursor());
            return Self {
                selection,
                hasher: Hasher::of_recent(previous, revision),
                from,
                revision,
            };
        }
        let kept = sweep.finish();
        // If this compaction keeps nothing, all records that the previous one kept count, as in etcd.
        let hasher = Hasher::new(previous, revision, (!kept.is_empty()).then(|| kept.cursor()));
        Self {
            selection: Selection::Kept(kept.cursor()),
            hasher,
            from: Revision::default(),
            revision,
        }
    }

    /// Returns the next deletions of records that need not be read.
    fn take_old(&mut self, count_max: usize) -> WriteBatch {
        let mut ops = Vec::new();
        while ops.len() < count_max
            && let Selection::Removed(removed) = &mut self.selection
            && let Some(revision) = removed.peek().filter(|next| *next < self.from)
        {
            removed.next();
            ops.push((schema::KEY, Op::Delete(schema::record_key(revision, false))));
        }
        WriteBatch::new(ops)
    }

    /// Reads the next records. Returns the changes to commit, and whether they finish the compaction.
    /// Adds the deleted records to `removed`, if that is there.
    fn read(
        &mut self,
        backend: &Backend,
        count_max: usize,
        bytes_max: usize,
        removed: &mut Option<Vec<Stored>>,
    ) -> Result<(WriteBatch, bool), Fault> {
        let start = schema::revision_bytes(self.from);
        let end = schema::revision_bytes(Revision::new(self.revision.saturating_add(1), 0));
        let (mut visited, mut visited_bytes) = (0, 0);
        let (mut ops, mut is_last, mut result) = (Vec::new(), true, Ok(()));
        backend.reader()?.scan(schema::KEY, &start[..]..&end[..], |key, record| {
            let (revision, is_tombstone) = match decode_key(key) {
                Ok(decoded) => decoded,
                Err(fault) => {
                    result = Err(fault);
                    return ControlFlow::Break(());
                }
            };
            self.hasher.write(revision, is_tombstone, record);
            if self.removes(revision, is_tombstone) {
                ops.push((schema::KEY, Op::Delete(Bytes::copy_from_slice(key))));
                if let Some(removed) = removed {
                    result = Stored::of(key, record).map(|record| removed.push(record));
                }
            }
            self.from = Revision::new(revision.main, revision.sub + 1);
            visited += 1;
            visited_bytes += record.len();
            is_last = result.is_ok() && visited < count_max && visited_bytes < bytes_max;
            if is_last { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result?;
        if is_last {
            let key = Bytes::from_static(schema::FINISHED_COMPACT);
            ops.push((schema::META, Op::Put(key, encode_revision(self.revision))));
        }
        Ok((WriteBatch::thinning(ops), is_last))
    }

    fn removes(&mut self, revision: Revision, is_tombstone: bool) -> bool {
        #[cfg(feature = "planted-faults")]
        if is_tombstone
            && crate::fault_hooks::is_planted(crate::fault_hooks::Planted::LostTombstone)
        {
            return true;
        }
        match &mut self.selection {
            Selection::Kept(kept) => !kept.contains(revision),
            // The index lacks a tombstone that follows another one, as after a salvage.
            Selection::Removed(removed) => {
                removed.pass(revision) || is_tombstone && revision.main < self.revision
            }
        }
    }

    fn store_hash(&self, shared: &SharedStore) -> Result<(), Fault> {
        if matches!(self.selection, Selection::Kept(_)) {
            shared.hashes.lock().store(self.hasher.finish());
        } else if let Some((first, _)) = shared.backend.reader()?.first(schema::KEY)?
            // If nothing is kept, etcd's hash covers the old records that were deleted unread.
            && decode_key(&first)?.0.main <= self.revision
        {
            shared.hashes.lock().recent = Some(self.hasher.finish_recent());
        }
        Ok(())
    }
}

/// Encodes the revision of a compaction for the meta bucket.
pub(crate) fn encode_revision(revision: i64) -> Bytes {
    Bytes::copy_from_slice(&schema::revision_bytes(Revision::new(revision, 0)))
}
