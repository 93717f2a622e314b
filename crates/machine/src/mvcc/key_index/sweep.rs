//! One pass over the keys for a compaction or a hash, in bounded chunks.

use super::history::Change;
use super::revisions::{Collector, RevisionSet};

/// A pass at a revision: its position, and the revisions to keep or to remove.
///
/// The index may be written to between two chunks, because new changes are above the revision. It
/// must not be compacted to a later revision.
#[derive(Debug)]
pub(crate) struct Sweep {
    at: i64,
    record_max: i64,
    /// An earlier compaction that has deleted its records, but left their revisions in the index.
    pub(crate) untrimmed: Option<i64>,
    /// Keys below this one are finished.
    from: Vec<u8>,
    done: bool,
    collects: Collects,
    collected: Collector,
    collected_len: usize,
    /// The main revision of the oldest tombstone that was collected for its removal.
    oldest_tombstone: i64,
}

/// Which revisions a pass returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Collects {
    Kept,
    KeptPuts,
    Removed,
}

impl Sweep {
    /// Makes a pass for a compaction: a tombstone exactly at `at` is kept, as since etcd 3.5.16.
    pub(crate) fn for_compaction(at: i64) -> Self {
        Self {
            at,
            record_max: at,
            untrimmed: None,
            collects: Collects::Kept,
            from: Vec::new(),
            done: false,
            collected: Collector::default(),
            collected_len: 0,
            oldest_tombstone: i64::MAX,
        }
    }

    /// Makes a pass for a compaction that returns what it removes, and skips the nodes that lose nothing.
    pub(crate) fn for_removal(at: i64) -> Self {
        Self { collects: Collects::Removed, ..Self::for_compaction(at) }
    }

    /// Makes a pass for `HashKV` at `at`: tombstones are not kept, so that versions before and
    /// after 3.5.16 agree.
    pub(crate) fn for_hash(at: i64) -> Self {
        Self { collects: Collects::KeptPuts, ..Self::for_compaction(at) }
    }

    /// Counts revisions above main revision `max`, but does not record them: a hash needs only
    /// those up to the compacted revision.
    pub(crate) fn recording_up_to(self, max: i64) -> Self {
        Self { record_max: max, ..self }
    }

    /// Returns whether all keys were visited.
    pub(crate) fn is_done(&self) -> bool {
        self.done
    }

    /// Returns whether [`Self::for_removal`] has made it.
    pub(crate) fn is_for_removal(&self) -> bool {
        self.collects == Collects::Removed
    }

    /// Returns the main revision of the oldest tombstone that such a pass has removed, or the maximum.
    pub(crate) fn oldest_tombstone(&self) -> i64 {
        self.oldest_tombstone
    }

    /// Returns the collected revisions.
    pub(crate) fn finish(self) -> RevisionSet {
        assert!(self.done, "a sweep is finished after it has visited all keys");
        self.collected.finish(self.collected_len)
    }

    pub(crate) fn at(&self) -> i64 {
        self.at
    }

    pub(super) fn from(&self) -> &[u8] {
        &self.from
    }

    pub(super) fn keep(&mut self, selected: Change) {
        if !selected.is_tombstone() || self.collects == Collects::Kept {
            self.collect(selected);
        }
    }

    pub(super) fn remove(&mut self, change: Change) {
        if change.is_tombstone() {
            self.oldest_tombstone = self.oldest_tombstone.min(change.revision.main);
        }
        self.collect(change);
    }

    fn collect(&mut self, change: Change) {
        self.collected_len += 1;
        if change.revision.main <= self.record_max {
            self.collected.push(change.revision);
        }
    }

    /// Adds changes at the same revision after a selected tombstone: a hash has only the last
    /// value.
    pub(super) fn keep_behind(&mut self, also: &[Change]) {
        let from = if self.collects == Collects::Kept { 0 } else { also.len().saturating_sub(1) };
        for change in &also[from..] {
            self.keep(*change);
        }
    }

    /// Notes that all keys below `to`, or all keys, were visited.
    pub(super) fn advance(&mut self, to: Option<Vec<u8>>) {
        match to {
            Some(to) => self.from = to,
            None => self.done = true,
        }
    }
}
