//! Compaction: removes history below a revision.
//!
//! Applying a compaction makes old revisions unreadable at once. Their records are removed in steps
//! on the backend thread: first history is removed from the key index in chunks, which yields the
//! revisions to keep; then the engine's records up to the compacted revision are visited in
//! batches, and those not to be kept are deleted, each batch in a commit of its own. The last
//! commit also records that the compaction is finished; until then a restart repeats it.
//!
//! The removal begins only when the entry of the compaction is durable. Otherwise, after a crash,
//! the log would be replayed on a store that has already lost records which the replayed entries
//! need.

use std::collections::VecDeque;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use storage::backend::{self, Backend, Op, WriteBatch};

use super::hash::{Hasher, KeyValueHash};
use super::history::decode_key;
use super::key_index::{KeepCursor, Sweep};
use super::shared::{CHUNK_KEYS, SharedStore};
use super::store::stored_bytes;
use crate::fault::Fault;
use crate::{Revision, schema};

/// How often a step locks the key index.
const HOLDS_PER_STEP: usize = 64;

/// Size of visited records after which a step ends, so that steps with large records do not take
/// longer than others.
const STEP_BYTES_MAX: usize = 16 << 20;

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
        let waiting = unfinished.then(|| Compaction::new(revision, previous, 0, false));
        Self { waiting: waiting.into_iter().collect(), scheduled, finished, is_running: false }
    }

    /// Adds the compaction to `revision` that the entry at `index` asks for; `previous` is the compacted revision before.
    pub(crate) fn schedule(&mut self, revision: i64, previous: i64, index: u64) {
        // The hash covers everything since the previous compaction only if that one is finished.
        let stores_hash = self.scheduled == self.finished;
        self.scheduled = Some(revision);
        self.waiting.push_back(Compaction::new(revision, previous, index, stores_hash));
    }

    /// Takes the next compaction for one step; `None` if its entry is not durable, or while another step is being done.
    pub(crate) fn take(&mut self, durable_index: u64) -> Option<Compaction> {
        if self.is_running || self.waiting.front()?.index > durable_index {
            return None;
        }
        self.is_running = true;
        self.waiting.pop_front()
    }

    /// Takes a compaction back after a step.
    pub(crate) fn step_done(&mut self, compaction: Compaction, is_finished: bool) {
        self.is_running = false;
        if is_finished {
            self.finished = Some(compaction.revision);
        } else {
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
    Records { keep: KeepCursor, hasher: Hasher, from: Revision },
}

/// The result of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) removed: u64,
    pub(crate) removed_bytes: u64,
    /// Set by the last step.
    pub(crate) finished: Option<KeyValueHash>,
}

impl Step {
    const NOTHING: Self = Self { removed: 0, removed_bytes: 0, finished: None };
}

impl Compaction {
    pub(crate) fn new(revision: i64, previous: i64, index: u64, stores_hash: bool) -> Self {
        let stage = Stage::Index(Sweep::for_compaction(revision));
        Self { revision, previous, index, stores_hash, stage }
    }

    /// Returns whether the next step works on the key index.
    pub(crate) fn is_in_index(&self) -> bool {
        matches!(self.stage, Stage::Index(_))
    }

    /// Does the next step, which visits at most `batch_max` records.
    pub(crate) fn step(
        &mut self,
        shared: &SharedStore,
        backend: &Backend,
        batch_max: usize,
    ) -> Result<Step, Fault> {
        match &mut self.stage {
            Stage::Index(sweep) => {
                if thin_out(shared, sweep) {
                    let done = Sweep::for_compaction(self.revision);
                    let kept = std::mem::replace(sweep, done).finish();
                    let keep = kept.cursor();
                    // If this compaction keeps nothing, all records that the previous one kept
                    // count, as in etcd.
                    let counted = (!kept.is_empty()).then(|| keep.clone());
                    let hasher = Hasher::new(self.previous, self.revision, counted);
                    self.stage = Stage::Records { keep, hasher, from: Revision::default() };
                }
                Ok(Step::NOTHING)
            }
            Stage::Records { keep, hasher, from } => {
                let batch = read_batch(backend, keep, hasher, *from, self.revision, batch_max)?;
                *from = batch.next;
                let step = commit(backend, batch, self.revision, hasher)?;
                if let (true, Some(hash)) = (self.stores_hash, step.finished) {
                    shared.hashes.lock().store(hash);
                }
                Ok(step)
            }
        }
    }
}

/// Continues in the key index; returns whether that part is done.
fn thin_out(shared: &SharedStore, sweep: &mut Sweep) -> bool {
    for _ in 0..HOLDS_PER_STEP {
        if shared.state.write().index.compact(sweep, CHUNK_KEYS) {
            return true;
        }
    }
    false
}

/// Records visited in one step.
#[derive(Debug)]
struct Batch {
    deletes: Vec<Bytes>,
    deleted_bytes: u64,
    next: Revision,
    is_last: bool,
}

fn read_batch(
    backend: &Backend,
    keep: &mut KeepCursor,
    hasher: &mut Hasher,
    from: Revision,
    revision: i64,
    batch_max: usize,
) -> Result<Batch, Fault> {
    let start = schema::revision_bytes(from);
    let end = schema::revision_bytes(Revision::new(revision.saturating_add(1), 0));
    let mut batch = Batch { deletes: vec![], deleted_bytes: 0, next: from, is_last: true };
    let (mut visited, mut visited_bytes) = (0, 0);
    let mut result = Ok(());
    let range = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
    backend.reader()?.scan(schema::KEY, range, |key, record| {
        let (revision, is_tombstone) = match decode_key(key) {
            Ok(decoded) => decoded,
            Err(fault) => {
                result = Err(fault);
                return ControlFlow::Break(());
            }
        };
        hasher.write(revision, is_tombstone, key, record);
        let is_kept = keep.contains(revision);
        #[cfg(feature = "planted-faults")]
        let is_kept = is_kept
            && !(is_tombstone
                && crate::fault_hooks::is_planted(crate::fault_hooks::Planted::LostTombstone));
        if !is_kept {
            batch.deleted_bytes += stored_bytes(record, is_tombstone);
            batch.deletes.push(Bytes::copy_from_slice(key));
        }
        batch.next = Revision::new(revision.main, revision.sub + 1);
        visited += 1;
        visited_bytes += record.len();
        batch.is_last = visited < batch_max && visited_bytes < STEP_BYTES_MAX;
        if batch.is_last { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    result.map(|()| batch)
}

fn commit(backend: &Backend, batch: Batch, revision: i64, hasher: &Hasher) -> Result<Step, Fault> {
    let removed = batch.deletes.len() as u64;
    let mut ops: Vec<_> =
        batch.deletes.into_iter().map(|key| (schema::KEY, Op::Delete(key))).collect();
    if batch.is_last {
        let key = Bytes::from_static(schema::FINISHED_COMPACT);
        ops.push((schema::META, Op::Put(key, encode_revision(revision))));
    }
    if !ops.is_empty() {
        backend.commit(&WriteBatch::thinning(ops))?;
    }
    let finished = batch.is_last.then(|| hasher.finish());
    Ok(Step { removed, removed_bytes: batch.deleted_bytes, finished })
}

/// Encodes the revision of a compaction for the meta bucket.
pub(crate) fn encode_revision(revision: i64) -> Bytes {
    Bytes::copy_from_slice(&schema::revision_bytes(Revision::new(revision, 0)))
}
