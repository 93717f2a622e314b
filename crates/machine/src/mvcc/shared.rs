//! The part of the store that the write side and all readers share.
//!
//! One read-write lock protects key index and tail. It is held for about [`CHUNK_KEYS`] keys at a
//! time, and never during I/O. The current revision is raised after all changes of that revision
//! are in place, so a reader at it needs no further coordination. The oldest retained revision is
//! raised before the index loses anything below it, so a reader that checks it *under the lock*
//! sees a complete index.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use parking_lot::{Mutex, RwLock};
use storage::backend::{Backend, Finder};

use super::cache::ValueCache;
use super::hash::StoredHashes;
use super::key_index::KeyIndex;
use super::ledger::{KeyEffect, Ledger, RuleChange};
use super::retention::{Pin, Retention};
use super::tail::Tail;
use crate::alarm::Alarms;
use crate::fault::{Fault, ReadError};
use crate::membership::Membership;
use crate::stats::Counters;
use crate::{Record, Refusal, Revision, schema};

/// Number of keys to visit while holding the lock, rounded up to whole leaves.
pub(crate) const CHUNK_KEYS: usize = 256;

/// Key index, tail and ledger.
#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) index: KeyIndex,
    pub(crate) tail: Tail,
    pub(crate) ledger: Ledger,
}

impl State {
    /// Counts a record of so many `bytes`, which the index has just got.
    pub(crate) fn count(&mut self, key: &[u8], bytes: u64, effect: KeyEffect) {
        self.ledger.add(key, bytes, effect, &self.index);
    }
}

/// The current state, which a leader's snapshot replaces.
///
/// A short read stays with the state with which it began. One that waits for its client must not
/// keep a replaced state, with its file and key index, so it takes the current one for each page.
#[derive(Debug)]
pub(crate) struct CurrentStore(ArcSwap<SharedStore>);

impl CurrentStore {
    pub(crate) fn new(shared: &Arc<SharedStore>) -> Self {
        Self(ArcSwap::from(Arc::clone(shared)))
    }

    pub(crate) fn load(&self) -> Guard<Arc<SharedStore>> {
        self.0.load()
    }

    /// Makes new reads see `shared`.
    pub(crate) fn replace(&self, shared: &Arc<SharedStore>) {
        self.0.store(Arc::clone(shared));
    }
}

/// The store without its write side.
#[derive(Debug)]
pub(crate) struct SharedStore {
    pub(crate) backend: Backend,
    pub(crate) state: RwLock<State>,
    pub(crate) cache: ValueCache,
    pub(crate) hashes: Mutex<StoredHashes>,
    pub(crate) counters: Counters,
    pub(crate) retention: Retention,
    current: AtomicI64,
    compacted: AtomicI64,
    /// Size of all records that no compaction has removed.
    live_bytes: AtomicU64,
    /// The part of them that is not in the key bucket.
    bytes_beside_keys: AtomicU64,
    durable_index: AtomicU64,
    /// Whether a reader has waited for a commit since the last one was taken.
    pub(crate) is_commit_awaited: AtomicBool,
    /// The newest finished and durable compaction, or −1.
    finished_compaction: AtomicI64,
    /// Changed by the write side only.
    pub(crate) alarms: RwLock<Alarms>,
    membership: RwLock<Arc<Membership>>,
    /// The revision as of which the ledger has its rules, or 0 if there are none.
    rules_version: AtomicI64,
}

impl SharedStore {
    pub(crate) fn new(backend: Backend, state: State, cache_bytes: u64) -> Self {
        Self {
            backend,
            state: RwLock::new(state),
            cache: ValueCache::new(cache_bytes),
            hashes: Mutex::default(),
            counters: Counters::default(),
            retention: Retention::new(),
            current: AtomicI64::new(1),
            compacted: AtomicI64::new(-1),
            live_bytes: AtomicU64::new(0),
            bytes_beside_keys: AtomicU64::new(0),
            durable_index: AtomicU64::new(0),
            is_commit_awaited: AtomicBool::new(false),
            finished_compaction: AtomicI64::new(-1),
            alarms: RwLock::default(),
            membership: RwLock::default(),
            rules_version: AtomicI64::new(0),
        }
    }

    /// Returns the membership that readers see.
    pub(crate) fn membership(&self) -> Arc<Membership> {
        Arc::clone(&self.membership.read())
    }

    /// Makes a changed membership visible to readers.
    pub(crate) fn set_membership(&self, membership: Arc<Membership>) {
        *self.membership.write() = membership;
    }

    /// Returns a number that changes with the rules, and is 0 if there are none.
    pub(crate) fn rules_version(&self) -> i64 {
        self.rules_version.load(Ordering::Acquire)
    }

    /// Gives the ledger the changes of rules up to main revision `revision`.
    pub(crate) fn install_rules(&self, changes: Vec<RuleChange>, revision: i64) {
        let State { ledger, index, .. } = &mut *self.state.write();
        ledger.install(changes, revision, index);
        let has_rules = ledger.has_patterns() || !ledger.suspended.is_empty();
        self.rules_version.store(if has_rules { revision } else { 0 }, Ordering::Release);
    }

    /// Returns the size of all records that no compaction has removed.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn add_live_bytes(&self, bytes: u64) {
        self.live_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Makes the live bytes include the leases, users and roles of the last commit.
    pub(crate) fn count_beside_keys(&self) {
        let bytes = crate::quota::bytes_beside_keys(&self.backend);
        // In one step, so that no reader sees both the old and the new bytes.
        self.add_live_bytes(
            bytes.wrapping_sub(self.bytes_beside_keys.swap(bytes, Ordering::Relaxed)),
        );
    }

    pub(crate) fn sub_live_bytes(&self, bytes: u64) {
        self.live_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Returns the index of the last entry whose changes are durable.
    pub(crate) fn durable_index(&self) -> u64 {
        self.durable_index.load(Ordering::Acquire)
    }

    pub(crate) fn set_durable_index(&self, index: u64) {
        self.durable_index.store(index, Ordering::Release);
    }

    /// Returns the newest finished and durable compaction, or −1.
    pub(crate) fn finished_compaction(&self) -> i64 {
        self.finished_compaction.load(Ordering::Acquire)
    }

    pub(crate) fn set_finished_compaction(&self, revision: i64) {
        self.finished_compaction.store(revision, Ordering::Release);
    }

    /// Returns the current revision.
    pub(crate) fn current(&self) -> i64 {
        self.current.load(Ordering::Acquire)
    }

    /// Makes all changes up to `revision` visible.
    pub(crate) fn set_current(&self, revision: i64) {
        gofail::reach("beforeWritebackBuf");
        self.current.store(revision, Ordering::Release);
        gofail::reach("afterWritebackBuf");
    }

    /// Returns the lowest revision at which a read may begin, or −1.
    pub(crate) fn compacted(&self) -> i64 {
        self.compacted.load(Ordering::Acquire)
    }

    /// Refuses new reads below `revision` from now on.
    pub(crate) fn set_compacted(&self, revision: i64) {
        self.compacted.store(revision, Ordering::Release);
    }

    /// Returns the record of a revision if it is in memory.
    pub(crate) fn resident(&self, revision: Revision) -> Option<Record> {
        let in_tail = self.state.read().tail.get(revision).cloned();
        in_tail.or_else(|| self.cache.get(revision))
    }

    /// Returns a record that has left the tail, if the kernel's page cache has it. That takes some microseconds.
    pub(crate) fn in_page_cache(&self, revision: Revision) -> Option<Record> {
        self.backend.reader().ok()?.get_resident(schema::KEY, &schema::revision_bytes(revision))
    }

    /// Pins main revision `revision`. 0 or less pins any [`Self::current`] that is read afterwards.
    pub(crate) fn pin(&self, revision: i64) -> Pin {
        self.retention.pin(if revision > 0 { revision } else { self.current() })
    }

    /// Returns the position of a new read at main revision `revision`; 0 or less means `current`.
    /// The result does not depend on what this member retains.
    pub(crate) fn position_of(
        &self,
        current: Revision,
        revision: i64,
    ) -> Result<Revision, Refusal> {
        let at = position(current, revision)?;
        if at < Revision::end_of(self.compacted()) { Err(Refusal::Compacted) } else { Ok(at) }
    }

    /// Refuses to continue a read at a position that is not retained: of the oldest retained
    /// revision, only the state after all of its changes is left. The result is valid while the
    /// caller holds the lock of `state`.
    pub(crate) fn check_retained(&self, at: Revision) -> Result<(), Refusal> {
        let oldest = Revision::end_of(self.retention.oldest());
        if at < oldest { Err(Refusal::Compacted) } else { Ok(()) }
    }
}

/// Like [`SharedStore::position_of`], regardless of compactions.
pub(crate) fn position(current: Revision, revision: i64) -> Result<Revision, Refusal> {
    match revision {
        _ if revision > current.main => Err(Refusal::FutureRevision),
        _ if revision <= 0 || revision == current.main => Ok(current),
        _ => Ok(Revision::end_of(revision)),
    }
}

/// Reads records that were not in the tail: from the cache, else from the engine.
///
/// A record leaves the tail only after it is durable, so an engine view opened after looking at the
/// tail has it. A view opened earlier may not; then a new one is opened.
#[derive(Debug)]
pub(crate) struct Values<'a> {
    shared: &'a SharedStore,
    engine: Option<Finder>,
}

impl<'a> Values<'a> {
    pub(crate) fn new(shared: &'a SharedStore) -> Self {
        Self { shared, engine: None }
    }

    /// Returns the record of a live `revision` that the index has returned for a read at `at`, and
    /// caches it.
    pub(crate) fn fetch(&mut self, revision: Revision, at: Revision) -> Result<Record, ReadError> {
        if let Some(record) = self.shared.cache.get(revision) {
            return Ok(record);
        }
        let record = self.fetch_once(revision, at)?;
        self.shared.cache.insert(revision, record.clone());
        Ok(record)
    }

    /// Returns the record of a live `revision` that the index has returned for a read at `at`,
    /// without caching it.
    pub(crate) fn fetch_once(
        &mut self,
        revision: Revision,
        at: Revision,
    ) -> Result<Record, ReadError> {
        let key = schema::revision_bytes(revision);
        let newest = |shared: &SharedStore| shared.backend.reader()?.finder(schema::KEY);
        let engine = self.engine.take().map_or_else(|| newest(self.shared), Ok)?;
        let mut found = self.engine.insert(engine).get(&key)?;
        if found.is_none() {
            match self.outlined(revision) {
                Ok(Some(record)) => return Ok(record),
                // The outline may have been committed, and its source compacted, meanwhile.
                Ok(None) | Err(ReadError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
            found = self.engine.insert(newest(self.shared)?).get(&key)?;
        }
        if found.is_none()
            && let Some(retained) = self.shared.retention.view_after(at)
        {
            let record = retained.engine.get(schema::KEY, &key);
            found = self.shared.retention.checked(&retained, record)?;
        }
        let Some(record) = found else {
            // Either a compaction has removed the record during this read, or it is lost.
            self.shared.check_retained(at)?;
            let what = format!("revision {}.{} is missing", revision.main, revision.sub);
            return Err(Fault::backend(schema::KEY, what).into());
        };
        Ok(record)
    }

    /// Makes the record of a put of which the tail has an outline.
    fn outlined(&mut self, revision: Revision) -> Result<Option<Record>, ReadError> {
        let state = self.shared.state.read();
        let Some(kept) = state.tail.kept_value(revision).cloned() else { return Ok(None) };
        let in_tail = state.tail.get(kept.previous).cloned();
        drop(state);
        let before = Revision::end_of(revision.main - 1);
        let previous = in_tail.map_or_else(|| self.fetch_once(kept.previous, before), Ok)?;
        Ok(Some(kept.record(&previous)?))
    }
}
