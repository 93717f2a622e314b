//! The log as raft reads it for replication, application and votes.
//!
//! Its newer part is in memory: all entries that are not applied yet, and as many applied ones as fit within a bound.
//! Of its older part, which slow followers may need, only the terms are in memory; the entries are read from the WAL
//! when a follower needs them ([`Log::take_wanted`], [`Log::fetched`]). The bound on the number of entries determines
//! where the log begins ([`Log::trim`]). Entries are added as soon as they are handed to the WAL thread, before they
//! are durable.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;

use prost::Message as _;
use proto::raftpb;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, StorageError};
use storage::LogPosition;

use super::{Error, convert};

/// The size of entries that are read from the WAL at a time. Reading starts at the beginning of a segment, so small
/// pieces cost as much as large ones.
pub(crate) const FETCH_BYTES: usize = 8 << 20;

/// The number of pieces that are kept for followers; the oldest one is dropped first.
const PIECES_MAX: usize = 2;

/// The number of followers that may wait for a piece; further ones try again with their next heartbeat response.
const WANTED_MAX: usize = 8;

/// The log after a starting point.
///
/// Invariant: `start.index` ≤ `base.index`, `terms` covers the entries between them, and `entries` have consecutive
/// indexes from `base.index + 1` on.
#[derive(Debug, Default)]
pub(super) struct Log {
    start: LogPosition,
    /// The position before the part in memory.
    base: LogPosition,
    /// The terms of the entries after `start` up to `base`, each with its first index.
    terms: VecDeque<LogPosition>,
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Consecutive entries that were read from the WAL.
    pieces: VecDeque<Vec<Entry>>,
    /// Entries that followers wait for.
    wanted: RefCell<Vec<Wanted>>,
    initial: RaftState,
    /// The snapshot for followers that need entries before `start`.
    offer: Snapshot,
    /// Whether a follower needs a newer one.
    wants_offer: Cell<bool>,
    /// The index after which entries are kept for a follower.
    held_from: Option<u64>,
}

/// An entry that a follower needs and that is not in memory.
#[derive(Debug)]
struct Wanted {
    index: u64,
    context: GetEntriesContext,
    is_requested: bool,
}

impl Log {
    /// Creates an empty log after `start`, with the initial state of raft.
    pub(super) fn new(start: LogPosition, hard_state: HardState, conf_state: ConfState) -> Self {
        let initial = RaftState { hard_state, conf_state };
        Self { start, base: start, initial, ..Self::default() }
    }

    /// Returns whether a follower needs a newer snapshot than the offered one; true once per request.
    pub(super) fn takes_offer(&self) -> bool {
        self.wants_offer.take()
    }

    /// Offers a snapshot at `position`, which is applied, with the configuration at that position.
    pub(super) fn offer(&mut self, position: LogPosition, conf_state: ConfState) {
        let metadata = self.offer.mut_metadata();
        metadata.index = position.index;
        metadata.term = position.term;
        metadata.conf_state = Some(conf_state);
    }

    /// Keeps the entries after `index` for a follower.
    pub(super) fn hold(&mut self, index: Option<u64>) {
        self.held_from = index;
    }

    /// Replaces all entries by a snapshot at `position`.
    pub(super) fn restart_at(&mut self, position: LogPosition) {
        self.start = position;
        self.base = position;
        self.terms.clear();
        self.entries.clear();
        self.bytes = 0;
        self.forget_pieces();
    }

    /// Drops the entries that were read from the WAL and the requests for them, since this member is not the leader.
    pub(super) fn forget_pieces(&mut self) {
        self.pieces.clear();
        self.wanted.get_mut().clear();
    }

    /// Returns the position before the first entry.
    pub(super) fn start(&self) -> LogPosition {
        self.start
    }

    /// Returns the index of the last entry.
    pub(super) fn last(&self) -> u64 {
        self.base.index + self.entries.len() as u64
    }

    /// Returns the number of entries in memory.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the size of the entries in memory, without those read from the WAL.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends consecutive entries, replacing those at their indexes and after.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(
            self.base.index < first.index && first.index <= self.last() + 1,
            "raft returns entries without a gap to the log"
        );
        while self.last() >= first.index {
            let dropped = self.entries.pop_back();
            self.bytes -= dropped.map_or(0, |entry| cost(&entry));
        }
        for entry in entries {
            self.bytes += cost(entry);
            self.entries.push_back(entry.clone());
        }
    }

    /// Drops entries up to `applied` from memory while it holds more than `bytes_max`, and removes them from the log
    /// while there are more than `entries_max` of them. Entries that are kept for a follower can still be read from
    /// the WAL.
    pub(super) fn trim(&mut self, applied: u64, entries_max: u64, bytes_max: usize) {
        while self.base.index < applied && self.bytes > bytes_max {
            self.drop_oldest();
        }
        let held_from = self.held_from.unwrap_or(u64::MAX);
        let first = applied.saturating_sub(entries_max).min(held_from);
        self.begin_at(first);
    }

    /// Drops the oldest entry from memory, except for its term.
    fn drop_oldest(&mut self) {
        let Some(entry) = self.entries.pop_front() else { return };
        self.bytes -= cost(&entry);
        self.pass(LogPosition { index: entry.index, term: entry.term });
    }

    /// Lets the part in memory begin after `entry`, the next one.
    pub(super) fn pass(&mut self, entry: LogPosition) {
        self.base = entry;
        if self.terms.back().is_none_or(|run| run.term != entry.term) {
            self.terms.push_back(entry);
        }
    }

    /// Takes the entries of the WAL. The data of the first `emptied` ones is only there.
    pub(super) fn recover(
        &mut self,
        entries: Vec<raftpb::Entry>,
        emptied: usize,
    ) -> Result<(), Error> {
        for (position, entry) in entries.into_iter().enumerate() {
            let (index, expected) = (entry.index, self.last() + 1);
            if index != expected {
                return Err(Error::Inconsistent(format!(
                    "log entry {index} stands where {expected} belongs"
                )));
            }
            if position < emptied {
                self.pass(LogPosition { index, term: entry.term });
                continue;
            }
            let entry =
                convert::entry_in(entry).map_err(|reason| Error::Entry { index, reason })?;
            self.append(&[entry]);
        }
        Ok(())
    }

    /// Removes the entries up to `index` from the log.
    fn begin_at(&mut self, index: u64) {
        if index <= self.start.index {
            return;
        }
        let Some(term) = self.term_of(index) else { return };
        while self.base.index < index {
            self.drop_oldest();
        }
        self.start = LogPosition { index, term };
        // The term of the next entry stays.
        while self.terms.get(1).is_some_and(|next| next.index <= index + 1) {
            self.terms.pop_front();
        }
        if self.base.index == index {
            self.terms.clear();
        }
        self.pieces.retain(|piece| piece.last().is_some_and(|entry| entry.index > index));
    }

    /// Returns the term of the entry at `index`, if it is in the log.
    pub(super) fn term_of(&self, index: u64) -> Option<u64> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        if index < self.start.index {
            return None;
        }
        if index <= self.base.index {
            let behind = self.terms.partition_point(|run| run.index <= index);
            return Some(self.terms.get(behind.checked_sub(1)?)?.term);
        }
        self.get(index).map(|entry| entry.term)
    }

    fn get(&self, index: u64) -> Option<&Entry> {
        let offset = index.checked_sub(self.base.index + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Returns the ranges to be read from the WAL, each once.
    pub(super) fn take_wanted(&mut self) -> Vec<Range<u64>> {
        let end = self.base.index + 1;
        let mut wanted = Vec::new();
        for each in self.wanted.get_mut().iter_mut().filter(|each| !each.is_requested) {
            each.is_requested = true;
            wanted.push(each.index..end);
        }
        wanted
    }

    /// Handles entries read from `index` on. If there are none, the log is cut to its part in memory. Returns the
    /// requests that waited for them.
    pub(super) fn fetched(&mut self, index: u64, entries: Vec<Entry>) -> Vec<GetEntriesContext> {
        let waiting = self.wanted.get_mut().extract_if(.., |each| each.index == index);
        let waiting: Vec<GetEntriesContext> = waiting.map(|each| each.context).collect();
        let joins = (index..).zip(&entries).all(|(expected, entry)| {
            entry.index == expected && self.term_of(entry.index) == Some(entry.term)
        });
        if entries.is_empty() || !joins {
            if index > self.start.index {
                self.begin_at(self.base.index);
            }
        } else if !waiting.is_empty() {
            if self.pieces.len() >= PIECES_MAX {
                self.pieces.pop_front();
            }
            self.pieces.push_back(entries);
        }
        waiting
    }

    /// Returns the entries from `low` on, if they were read from the WAL.
    fn piece(&self, low: u64) -> Option<&[Entry]> {
        self.pieces.iter().rev().find_map(|piece| {
            let offset = low.checked_sub(piece.first()?.index)?;
            piece.get(usize::try_from(offset).ok()?..).filter(|rest| !rest.is_empty())
        })
    }

    /// Requests the entry at `index` from the WAL.
    fn want(&self, index: u64, context: GetEntriesContext) {
        let mut wanted = self.wanted.borrow_mut();
        if wanted.len() < WANTED_MAX && wanted.iter().all(|each| each.index != index) {
            wanted.push(Wanted { index, context, is_requested: false });
        }
    }
}

/// Returns the memory that an entry takes.
fn cost(entry: &Entry) -> usize {
    size_of::<Entry>() + entry.data.len() + entry.context.len()
}

/// Returns entries up to a total of `max_size` bytes, but at least one.
fn limited<'a>(entries: impl Iterator<Item = &'a Entry>, max_size: u64) -> Vec<Entry> {
    let mut size = 0;
    let mut found = Vec::new();
    for entry in entries {
        size += entry.encoded_len() as u64;
        if size > max_size && !found.is_empty() {
            break;
        }
        found.push(entry.clone());
    }
    found
}

impl raft::Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.start.index {
            return Err(StorageError::Compacted.into());
        }
        if high > self.last() + 1 {
            return Err(StorageError::Unavailable.into());
        }
        let max_size = max_size.into().unwrap_or(u64::MAX);
        if low > self.base.index {
            return Ok(limited((low..high).map_while(|index| self.get(index)), max_size));
        }
        if let Some(piece) = self.piece(low) {
            return Ok(limited(piece.iter().take_while(|entry| entry.index < high), max_size));
        }
        if !context.can_async() {
            // Only entries for followers are read from the WAL.
            return Err(StorageError::Unavailable.into());
        }
        self.want(low, context);
        Err(StorageError::LogTemporarilyUnavailable.into())
    }

    fn term(&self, idx: u64) -> raft::Result<u64> {
        if idx < self.start.index {
            return Err(StorageError::Compacted.into());
        }
        self.term_of(idx).ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.start.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Returns the offered snapshot, if the log continues after it. Its database is created while it is sent, at this
    /// index or a later one.
    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let index = self.offer.get_metadata().index;
        if index == 0 || index < self.start.index || index < request_index {
            self.wants_offer.set(true);
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        Ok(self.offer.clone())
    }
}

#[cfg(test)]
mod tests {
    use raft::Storage as _;

    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, data: "0123456789".into(), ..Entry::default() }
    }

    fn log(last: u64) -> Log {
        let mut log =
            Log::new(LogPosition { index: 0, term: 0 }, HardState::default(), ConfState::default());
        log.append(&(1..=last).map(|index| entry(index, 1)).collect::<Vec<_>>());
        log
    }

    fn read(log: &Log, low: u64, can_async: bool) -> Result<Vec<u64>, raft::Error> {
        let entries = log.entries(low, 9, None, GetEntriesContext::empty(can_async))?;
        Ok(entries.iter().map(|entry| entry.index).collect())
    }

    #[test]
    fn appending_replaces_from_the_first_index_on() {
        let mut log = log(5);
        log.append(&[entry(3, 2)]);
        assert_eq!(log.last(), 3);
        assert_eq!(log.term_of(3), Some(2));
        assert_eq!(log.bytes(), 3 * cost(&entry(1, 1)));
    }

    #[test]
    fn trimming_keeps_entries_that_are_not_applied() {
        let mut log = log(10);
        log.trim(6, 2, usize::MAX);
        assert_eq!(log.start(), LogPosition { index: 4, term: 1 });
        log.trim(6, 2, 0);
        assert_eq!(log.start(), LogPosition { index: 4, term: 1 }, "the rest is in the WAL");
        assert_eq!((log.last(), log.len()), (10, 4));
        assert_eq!(log.bytes(), 4 * cost(&entry(1, 1)));
        log.trim(6, 0, 0);
        assert_eq!(log.start(), LogPosition { index: 6, term: 1 });
        assert_eq!(log.term(6).ok(), Some(1));
        assert!(log.term(5).is_err());
    }

    #[test]
    fn terms_of_dropped_entries_are_known() {
        let mut log = log(2);
        let terms = [1, 1, 3, 3, 3, 4, 7, 7];
        log.append(&(3..).zip(&terms[2..]).map(|(i, term)| entry(i, *term)).collect::<Vec<_>>());
        for first in 0..8 {
            log.trim(7, 7 - first.min(7), 0);
            let known: Vec<_> = (0..=9).map(|index| log.term_of(index)).collect();
            let expected: Vec<_> = (0..=9_u64)
                .map(|index| match index {
                    _ if index < first.min(7) => None,
                    0 => Some(0),
                    _ => {
                        usize::try_from(index - 1).ok().and_then(|place| terms.get(place).copied())
                    }
                })
                .collect();
            assert_eq!(known, expected, "from {first} on");
        }
        assert_eq!(log.len(), 1);
        assert!(log.terms.is_empty());
    }

    #[test]
    fn dropped_entries_are_read_once_for_all_followers() {
        let mut log = log(10);
        log.trim(6, 6, 0);
        assert_eq!(read(&log, 7, true).ok(), Some(vec![7, 8]));
        assert!(read(&log, 2, false).is_err() && log.take_wanted().is_empty());
        for _ in 0..2 {
            let refused = read(&log, 2, true).expect_err("it is not here");
            assert_eq!(refused, StorageError::LogTemporarilyUnavailable.into());
        }
        assert!(log.take_wanted().into_iter().eq([2_u64].map(|low| low..7)));
        assert!(log.take_wanted().is_empty(), "it is being read");
        assert_eq!(log.fetched(2, vec![entry(2, 1), entry(3, 1)]).len(), 1);
        assert_eq!(read(&log, 2, true).ok(), Some(vec![2, 3]));
        assert_eq!(read(&log, 3, false).ok(), Some(vec![3]));
        assert!(read(&log, 4, true).is_err());
        assert!(log.take_wanted().into_iter().eq([4_u64].map(|low| low..7)));
        log.forget_pieces();
        assert_eq!(log.fetched(4, vec![entry(4, 1)]).len(), 0, "no request waits any more");
        assert!(read(&log, 4, true).is_err());
    }

    #[test]
    fn entries_missing_in_the_wal_are_removed_from_the_log() {
        for answer in [vec![], vec![entry(3, 1)], vec![entry(2, 9)]] {
            let mut log = log(10);
            log.trim(6, 6, 0);
            assert!(read(&log, 2, true).is_err());
            assert_eq!(log.fetched(2, answer).len(), 1);
            assert_eq!(log.start(), LogPosition { index: 6, term: 1 });
            let refused = read(&log, 2, true).expect_err("it is before the log");
            assert_eq!(refused, StorageError::Compacted.into());
        }
    }

    #[test]
    fn reads_from_the_wal_are_bounded() {
        let mut log = log(20);
        log.trim(15, 15, 0);
        for index in 1..=15 {
            assert!(read(&log, index, true).is_err());
        }
        let wanted = log.take_wanted();
        assert_eq!(wanted.len(), WANTED_MAX);
        for range in wanted {
            log.fetched(range.start, vec![entry(range.start, 1)]);
        }
        assert_eq!(log.pieces.len(), PIECES_MAX);
    }

    #[test]
    fn an_offered_snapshot_must_join_the_log() {
        let mut log = log(10);
        assert!(!log.takes_offer());
        assert!(log.snapshot(0, 2).is_err());
        assert!(log.takes_offer() && !log.takes_offer());
        log.offer(LogPosition { index: 6, term: 1 }, ConfState::default());
        assert_eq!(log.snapshot(0, 2).map(|offer| offer.get_metadata().index).ok(), Some(6));
        assert!(log.snapshot(7, 2).is_err() && log.takes_offer());
        log.hold(Some(6));
        log.trim(9, 1, usize::MAX);
        assert_eq!(log.start().index, 6, "held");
        log.trim(9, 1, 0);
        assert_eq!((log.start().index, log.len()), (6, 1), "not in memory");
        assert!(log.snapshot(0, 2).is_ok());
        log.hold(None);
        log.trim(9, 1, 0);
        assert!(log.snapshot(0, 2).is_err(), "the log begins later");
    }

    #[test]
    fn reads_are_limited_by_size_but_never_empty() {
        let log = log(10);
        let read = |max| log.entries(2, 9, max, GetEntriesContext::empty(false)).map(|e| e.len());
        assert_eq!(read(None).ok(), Some(7));
        assert_eq!(read(Some(0)).ok(), Some(1));
        assert_eq!(read(Some(2 * entry(2, 1).encoded_len() as u64)).ok(), Some(2));
        assert!(log.entries(2, 12, None, GetEntriesContext::empty(false)).is_err());
    }
}
