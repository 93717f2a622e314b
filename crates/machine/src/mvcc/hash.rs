//! Hashes that show whether members have diverged.
//!
//! [`KeyValueHashing`] covers the records that a compaction at a revision would leave, in revision
//! order. So it is equal on members that have compacted at different times, or are still
//! compacting. [`BackendHashing`] covers the whole database of this member. Both have to read the
//! store and are therefore computed in steps, so that other work can run between them.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use storage::{backend, checksum};

use super::history::{self, Bounds};
use super::key_index::{RevisionCursor, RevisionSet, Sweep};
use super::retention::Pin;
use super::shared::{CHUNK_KEYS, SharedStore};
use crate::fault::ReadError;
use crate::{Refusal, Revision, schema};

/// Number of hashes of past compactions to keep.
pub(crate) const STORED_MAX: usize = 10;
/// Attempts of a hash that outlasts its pin.
const ATTEMPTS_MAX: usize = 3;
const PIECE: Bounds = Bounds { records_max: 1000, bytes_max: 1 << 20 };

/// A hash, and what it covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyValueHash {
    /// CRC-32C over records and their keys.
    pub hash: u32,
    /// The compacted revision at which it was computed.
    pub compact_revision: i64,
    /// The last revision that it covers.
    pub revision: i64,
}

/// The end of a compaction's hash: the records after the previous compaction, most of which are deleted now.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RecentHash {
    hash: KeyValueHash,
    bytes: usize,
}

impl RecentHash {
    /// Returns the whole hash, given that of the older records.
    fn after(self, older: KeyValueHash) -> KeyValueHash {
        let hash = crc32c::crc32c_combine(older.hash, self.hash.hash, self.bytes);
        KeyValueHash { hash, ..self.hash }
    }
}

/// The hashes of the newest compactions.
#[derive(Debug, Default)]
pub(crate) struct StoredHashes {
    /// By ascending revision.
    whole: Vec<KeyValueHash>,
    /// It can be completed until the next compaction.
    pub(crate) recent: Option<RecentHash>,
}

impl StoredHashes {
    pub(crate) fn store(&mut self, hash: KeyValueHash) {
        self.whole.retain(|stored| stored.revision != hash.revision);
        self.whole.push(hash);
        self.whole.sort_by_key(|hash| hash.revision);
        if self.whole.len() > STORED_MAX {
            self.whole.remove(0);
        }
    }

    pub(crate) fn get(&self, revision: i64) -> Option<KeyValueHash> {
        self.whole.iter().find(|hash| hash.revision == revision).copied()
    }

    pub(crate) fn all(&self) -> &[KeyValueHash] {
        &self.whole
    }
}

/// Hashes records given in revision order.
#[derive(Debug)]
pub(crate) struct Hasher {
    hash: u32,
    bytes: usize,
    compact_revision: i64,
    revision: i64,
    /// The revisions that count at or below `compact_revision`; `None` if all existing ones do.
    keep: Option<RevisionCursor>,
}

impl Hasher {
    /// Begins a hash up to `revision`. If `keep` is given, only its records count at or below
    /// `compact_revision`.
    pub(crate) fn new(compact_revision: i64, revision: i64, keep: Option<RevisionCursor>) -> Self {
        let hash = crc32c::crc32c(schema::name(schema::KEY).as_bytes());
        Self { hash, bytes: 0, compact_revision, revision, keep }
    }

    /// Begins a [`RecentHash`].
    pub(crate) fn of_recent(compact_revision: i64, revision: i64) -> Self {
        let keep = Some(RevisionSet::default().cursor());
        Self { hash: 0, bytes: 0, compact_revision, revision, keep }
    }

    pub(crate) fn finish_recent(&self) -> RecentHash {
        RecentHash { hash: self.finish(), bytes: self.bytes }
    }

    pub(crate) fn write(&mut self, revision: Revision, is_tombstone: bool, record: &[u8]) {
        if revision.main > self.revision {
            return;
        }
        if revision.main <= self.compact_revision
            && self.keep.as_mut().is_some_and(|keep| !keep.contains(revision))
        {
            return;
        }
        // Releases before 3.5.16 delete the tombstone at the compacted revision, later ones keep
        // it.
        if is_tombstone && revision.main == self.compact_revision {
            return;
        }
        #[cfg(feature = "planted-faults")]
        if is_tombstone
            && crate::fault_hooks::is_planted(crate::fault_hooks::Planted::HashWithoutTombstone)
        {
            return;
        }
        let mark: &[u8] = if is_tombstone { &[schema::TOMBSTONE_MARK] } else { &[] };
        for part in [&schema::revision_bytes(revision), mark, record] {
            self.hash = checksum::append(self.hash, part);
            self.bytes += part.len();
        }
    }

    pub(crate) fn finish(&self) -> KeyValueHash {
        KeyValueHash {
            hash: self.hash,
            compact_revision: self.compact_revision,
            revision: self.revision,
        }
    }
}

/// The computation of a hash at a revision. Each step reads a small part of the store.
#[derive(Debug)]
pub struct KeyValueHashing {
    shared: Arc<SharedStore>,
    /// The requested revision; 0 is the current one.
    revision: i64,
    attempts: usize,
    /// The current attempt.
    attempt: Option<Attempt>,
}

/// One attempt. It is invalid if its pin expires.
#[derive(Debug)]
struct Attempt {
    current: i64,
    /// At the compacted revision.
    pin: Pin,
    /// The revision that is hashed.
    at: i64,
    /// What a compaction at that revision has hashed already.
    recent: Option<RecentHash>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Finds the old records that exist at the revision.
    Alive(Sweep),
    /// There are none. etcd then hashes all old records that still exist, which depends on the
    /// progress of the compaction. So this finds those that will be left when it is finished.
    Compacted(Sweep),
    /// Hashes the records, beginning with a revision.
    Records(Hasher, Revision),
}

impl Stage {
    fn records(compacted: i64, at: i64, keep: &RevisionSet) -> Self {
        Self::Records(Hasher::new(compacted, at, Some(keep.cursor())), Revision::default())
    }
}

impl KeyValueHashing {
    pub(crate) fn new(shared: Arc<SharedStore>, revision: i64) -> Self {
        Self { shared, revision, attempts: 0, attempt: None }
    }

    /// Does the next step; the last one returns the hash and the current revision. The stored hash
    /// of a compaction has the compacted revision of its time.
    pub fn step(&mut self) -> Result<Option<(KeyValueHash, i64)>, ReadError> {
        let Some(attempt) = self.attempt.take() else {
            let stored = self.shared.hashes.lock().get(self.revision);
            if let Some(stored) = stored {
                return Ok(Some((stored, self.shared.current())));
            }
            self.attempt = Some(self.begin()?);
            return Ok(None);
        };
        let Attempt { current, pin, at, recent, stage } = attempt;
        let compacted = pin.revision();
        let stage = match stage {
            Stage::Alive(mut sweep) => match self.survey(&mut sweep, compacted) {
                None => return Ok(None),
                Some(false) => Stage::Alive(sweep),
                Some(true) => match sweep.finish() {
                    alive if alive.is_empty() => Stage::Compacted(Sweep::for_compaction(compacted)),
                    alive => Stage::records(compacted, at, &alive),
                },
            },
            Stage::Compacted(mut sweep) => match self.survey(&mut sweep, compacted) {
                None => return Ok(None),
                Some(false) => Stage::Compacted(sweep),
                Some(true) => Stage::records(compacted, at, &sweep.finish()),
            },
            Stage::Records(mut hasher, from) => {
                let last = recent.map_or(at, |recent| recent.hash.compact_revision.max(0));
                let mut write = |revision, is_tombstone, record: &[u8]| {
                    hasher.write(revision, is_tombstone, record);
                };
                let piece = history::lend_piece(&self.shared, from, last, PIECE, &mut write)?;
                if self.shared.retention.oldest() > compacted {
                    return Ok(None);
                }
                for entry in piece.entries {
                    hasher.write(entry.revision, entry.is_tombstone, &entry.record);
                }
                match piece.next {
                    Some(next) => Stage::Records(hasher, next),
                    None => return Ok(Some((self.finish(&hasher, recent), current))),
                }
            }
        };
        self.attempt = Some(Attempt { current, pin, at, recent, stage });
        Ok(None)
    }

    fn finish(&self, hasher: &Hasher, recent: Option<RecentHash>) -> KeyValueHash {
        let Some(recent) = recent else { return hasher.finish() };
        let hash = recent.after(hasher.finish());
        self.shared.hashes.lock().store(hash);
        hash
    }

    /// Visits some keys; returns whether these were the last ones, or `None` if the pin has
    /// expired.
    fn survey(&self, sweep: &mut Sweep, compacted: i64) -> Option<bool> {
        let state = self.shared.state.read();
        (self.shared.retention.oldest() <= compacted).then(|| state.index.survey(sweep, CHUNK_KEYS))
    }

    fn begin(&mut self) -> Result<Attempt, ReadError> {
        let (shared, revision) = (&self.shared, self.revision);
        let pin = shared.retention.pin(shared.compacted());
        let compacted = pin.revision();
        let current = shared.current();
        if revision > 0 && revision < compacted || self.attempts == ATTEMPTS_MAX {
            return Err(Refusal::Compacted.into());
        }
        if revision > current {
            return Err(Refusal::FutureRevision.into());
        }
        self.attempts += 1;
        let at = if revision == 0 { current } else { revision };
        let sweep = Sweep::for_hash(at).recording_up_to(compacted);
        let recent = shared
            .hashes
            .lock()
            .recent
            .filter(|recent| recent.hash.revision == revision && revision > 0);
        Ok(Attempt { current, pin, at, recent, stage: Stage::Alive(sweep) })
    }
}

/// The computation of a hash of everything durable on this member, except what differs between
/// equal members. Each step reads a small part of one backend state.
#[derive(Debug)]
pub struct BackendHashing {
    engine: backend::Reader,
    current: i64,
    hash: u32,
    /// The number of finished tables.
    tables: usize,
    /// The last hashed key of the current table; `None` before the table's name is hashed.
    last_key: Option<Vec<u8>>,
}

impl BackendHashing {
    pub(crate) fn new(shared: &SharedStore) -> Result<Self, ReadError> {
        let engine = shared.backend.reader()?;
        let hash = crc32c::crc32c(b"");
        Ok(Self { engine, current: shared.current(), hash, tables: 0, last_key: None })
    }

    /// Does the next step; the last one returns the hash and the current revision.
    pub fn step(&mut self) -> Result<Option<(u32, i64)>, ReadError> {
        let Some((table, name)) = schema::tables().nth(self.tables) else {
            return Ok(Some((self.hash, self.current)));
        };
        let mut hash = self.hash;
        let from = if let Some(last) = &self.last_key {
            Bound::Excluded(&last[..])
        } else {
            hash = crc32c::crc32c_append(hash, name.as_bytes());
            Bound::Unbounded
        };
        let (mut records, mut bytes) = (0, 0);
        let mut last_key = None;
        self.engine.scan(table, (from, Bound::Unbounded), |key, value| {
            if table != schema::META || !schema::is_volatile(key) {
                hash = crc32c::crc32c_append(hash, key);
                hash = checksum::append(hash, value);
            }
            records += 1;
            bytes += key.len() + value.len();
            if records < PIECE.records_max && bytes < PIECE.bytes_max {
                return ControlFlow::Continue(());
            }
            last_key = Some(key.to_vec());
            ControlFlow::Break(())
        })?;
        self.hash = hash;
        self.tables += usize::from(last_key.is_none());
        self.last_key = last_key;
        Ok(None)
    }
}
