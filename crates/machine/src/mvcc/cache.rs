//! The value cache: records by revision, bounded in bytes. It only saves disk reads; results never
//! depend on it.

use std::collections::VecDeque;
use std::fmt;
use std::hash::{BuildHasherDefault, Hasher};

use parking_lot::Mutex;
use quick_cache::sync::Cache;
use quick_cache::sync::DefaultLifecycle;
use quick_cache::{OptionsBuilder, Weighter};

use super::tail::{Entry, position};
use crate::{Record, Revision};

/// The cost of an entry beside its record.
const ENTRY_BYTES: u64 = 96;
/// The assumed average size of an entry, for estimating the number of slots.
const ENTRY_BYTES_TYPICAL: u64 = 512;

/// Number of locks that readers are distributed over; fixed, so that the cache behaves the same on
/// every machine.
const SHARDS: usize = 16;

#[derive(Debug, Clone)]
struct ByBytes;

impl Weighter<Revision, Record> for ByBytes {
    fn weight(&self, _key: &Revision, val: &Record) -> u64 {
        ENTRY_BYTES + val.len() as u64
    }
}

/// Hashes revisions without a random seed, so that equal inputs have equal effects.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct RevisionHasher(u64);

impl Hasher for RevisionHasher {
    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(u64::from(byte));
        }
    }

    fn write_i64(&mut self, i: i64) {
        self.write_u64(i.cast_unsigned());
    }

    fn write_u64(&mut self, i: u64) {
        // The odd constant spreads successive revisions; the shift uses the upper half, which is
        // mixed well.
        let mixed = (self.0 ^ i).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed ^ (mixed >> 32);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

type RevisionHashes = BuildHasherDefault<RevisionHasher>;

/// The part of the cache that is reserved for records that were written and not read.
const WRITTEN_PART: u64 = 8;

/// More empty slots are removed once they outnumber the others. With a few keys that change often,
/// they would fill the cache.
const EMPTY_SLOTS_MAX: usize = 1024;

/// Caches records that were read recently, newer records of the same keys, and the last ones
/// written.
///
/// Clients often read what they have just written, so written records are also kept, in the space
/// that reads leave free and for a few seconds ([`ValueCache::forget_written`]). The first read
/// makes such a record one of the others.
pub(crate) struct ValueCache {
    records: Cache<Revision, Record, ByBytes, RevisionHashes>,
    written: Mutex<Written>,
    bytes_max: u64,
}

/// Records that were not read since they were written.
#[derive(Default)]
struct Written {
    /// In order. One that was read or replaced leaves an empty slot.
    records: VecDeque<(Revision, Option<Record>)>,
    /// The number of empty slots.
    empty: usize,
    bytes: u64,
}

impl Written {
    fn remove(&mut self, revision: Revision) -> Option<Record> {
        let at = position(&self.records, revision, |(revision, _)| *revision)?;
        let record = self.records[at].1.take()?;
        self.bytes -= record.len() as u64;
        self.empty += 1;
        if self.empty > (self.records.len() / 2).max(EMPTY_SLOTS_MAX) {
            self.records.retain(|(_, record)| record.is_some());
            self.bytes -= ENTRY_BYTES * std::mem::take(&mut self.empty) as u64;
        }
        Some(record)
    }

    fn shrink_to(&mut self, bytes_max: u64) {
        while self.bytes > bytes_max && self.remove_oldest() {}
    }

    fn remove_oldest(&mut self) -> bool {
        let Some((_, record)) = self.records.pop_front() else {
            self.records.shrink_to_fit();
            return false;
        };
        self.empty -= usize::from(record.is_none());
        self.bytes -= ENTRY_BYTES + record.map_or(0, |record| record.len() as u64);
        true
    }
}

impl fmt::Debug for ValueCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ValueCache").field("bytes", &self.records.weight()).finish_non_exhaustive()
    }
}

impl ValueCache {
    /// Makes a cache of at most `bytes_max`.
    pub(crate) fn new(bytes_max: u64) -> Self {
        let read_max = bytes_max - bytes_max / WRITTEN_PART;
        let slots = usize::try_from(read_max / ENTRY_BYTES_TYPICAL).unwrap_or(usize::MAX).max(16);
        let options = OptionsBuilder::new()
            .estimated_items_capacity(slots)
            .weight_capacity(read_max)
            .shards(SHARDS)
            .build()
            .expect("both capacities are given");
        let lifecycle = DefaultLifecycle::default();
        let records = Cache::with_options(options, ByBytes, RevisionHashes::default(), lifecycle);
        Self { records, written: Mutex::default(), bytes_max }
    }

    /// Returns the record of a revision if it is cached.
    pub(crate) fn get(&self, revision: Revision) -> Option<Record> {
        self.records.get(&revision).or_else(|| {
            let record = self.written.lock().remove(revision)?;
            self.records.insert(revision, record.clone());
            Some(record)
        })
    }

    /// Returns the size of all cached records.
    pub(crate) fn bytes(&self) -> u64 {
        self.records.weight() + self.written.lock().bytes
    }

    /// Returns whether `bytes` more of read records fit without removing others that were read.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.records.weight() + bytes as u64 <= self.bytes_max - self.bytes_max / WRITTEN_PART
    }

    /// Returns whether the record of a revision is cached because it was read. Does not count as a
    /// use.
    pub(crate) fn contains(&self, revision: Revision) -> bool {
        self.records.contains_key(&revision)
    }

    /// Offers a record that was read; a large one may not be cached.
    pub(crate) fn insert(&self, revision: Revision, record: Record) {
        self.records.insert(revision, record);
        let mut written = self.written.lock();
        if written.bytes > self.bytes_max / WRITTEN_PART {
            written.shrink_to(self.written_bytes_max());
        }
    }

    /// Offers the records of a commit. Those of keys that are being read replace their predecessors; others stay for a
    /// short time.
    pub(crate) fn insert_committed(&self, entries: Vec<Entry>) {
        let bytes_max = self.written_bytes_max();
        for Entry { revision, is_tombstone, previous, record } in entries {
            let is_read = previous.is_some_and(|previous| self.replace(previous));
            match (is_tombstone, is_read) {
                (true, _) => {}
                (false, true) => self.records.insert(revision, record),
                (false, false) => {
                    let mut written = self.written.lock();
                    written.bytes += ByBytes.weight(&revision, &record);
                    written.records.push_back((revision, Some(record)));
                    written.shrink_to(bytes_max);
                }
            }
        }
        let bytes_max = self.written_bytes_max();
        self.written.lock().shrink_to(bytes_max);
    }

    /// Removes the record of a key that has changed; a watcher that lags reads it from the file. Returns whether it
    /// was cached because it was read.
    fn replace(&self, revision: Revision) -> bool {
        let was_read = self.records.remove(&revision).is_some();
        if !was_read {
            self.written.lock().remove(revision);
        }
        was_read
    }

    /// Returns the room for written records. Takes the locks of all shards.
    fn written_bytes_max(&self) -> u64 {
        self.bytes_max.saturating_sub(self.records.weight()).max(self.bytes_max / WRITTEN_PART)
    }

    /// Removes up to `count` records that were written and not read.
    pub(crate) fn forget_written(&self, count: usize) {
        let mut written = self.written.lock();
        for _ in 0..count {
            if !written.remove_oldest() {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(main: i64, previous: Option<i64>) -> Entry {
        let previous = previous.map(|main| Revision::new(main, 0));
        Entry {
            revision: Revision::new(main, 0),
            is_tombstone: false,
            previous,
            record: vec![0; 1 << 10].into(),
        }
    }

    #[test]
    fn old_versions_of_a_key_that_is_read_do_not_fill_the_cache() {
        let cache = ValueCache::new(1 << 20);
        cache.insert(Revision::new(1, 0), Record::new());
        cache.insert_committed((2..=2000).map(|main| entry(main, Some(main - 1))).collect());
        assert!(cache.contains(Revision::new(2000, 0)));
        assert!(cache.bytes() < 2048, "{}", cache.bytes());
    }

    #[test]
    fn old_versions_of_a_key_that_is_only_written_do_not_fill_the_cache() {
        let cache = ValueCache::new(8 << 20);
        cache.insert_committed(vec![entry(1, None), entry(2, None)]);
        cache.insert_committed((3..=50_000).map(|main| entry(main, Some(main - 1))).collect());
        assert!(cache.bytes() < 128 << 10, "{}", cache.bytes());
        for main in [1, 50_000] {
            assert!(cache.get(Revision::new(main, 0)).is_some());
        }
        cache.forget_written(usize::MAX);
        assert_eq!(cache.written.lock().bytes, 0);
    }

    #[test]
    fn what_is_only_written_has_the_room_that_reads_leave() {
        const BYTES_MAX: u64 = 1 << 20;
        let cache = ValueCache::new(BYTES_MAX);
        let revision = |main| Revision::new(main, 0);
        let record = Record::from(vec![0; 1 << 10]);
        cache.insert_committed((1..2000).map(|main| entry(main, None)).collect());
        assert!((BYTES_MAX - 2048..=BYTES_MAX).contains(&cache.bytes()), "{}", cache.bytes());
        assert!(cache.get(revision(1)).is_none(), "the oldest went first");
        assert!(cache.get(revision(1999)).is_some() && cache.contains(revision(1999)));
        (2000..4000).for_each(|main| cache.insert(revision(main), record.clone()));
        assert!(cache.bytes() <= BYTES_MAX + 2048, "{}", cache.bytes());
        assert!(cache.written.lock().bytes > BYTES_MAX / WRITTEN_PART - 2048);
        cache.forget_written(usize::MAX);
        assert_eq!(cache.written.lock().bytes, 0);
    }

    #[test]
    fn room_ends_with_the_bound() {
        const ROOM: usize = 7 << 10;
        let cache = ValueCache::new(8 << 10);
        assert!(cache.has_room(ROOM) && !cache.has_room(ROOM + 1));
        let revision = Revision::new(2, 0);
        cache.insert(revision, vec![0; 100].into());
        assert!(cache.contains(revision) && !cache.contains(Revision::new(3, 0)));
        assert_eq!(cache.get(revision).map(|record| record.len()), Some(100));
        assert_eq!(cache.bytes(), ENTRY_BYTES + 100);
        assert!(cache.has_room(ROOM - 200) && !cache.has_room(ROOM));
    }
}
