//! The key index: all keys, and the revisions at which each has changed.
//!
//! An ordered map from keys to histories, optimized for memory: keys are prefix-compressed in
//! blocks of bytes with their histories (`leaf.rs`, `history.rs`), below a counting B+tree
//! (`tree.rs`). A key that was written once takes its own bytes, without the prefix shared with the
//! key before, and about ten more.
//!
//! Guarantees: the semantics of etcd's index, compaction included (see [`Sweep`]); `put`,
//! `tombstone`, `get` and counting a range at the current revision take O(log n), whatever the
//! length of the histories; memory is freed as keys are removed.
//!
//! Left to the caller: locks, the current revision, the records. Revisions must be written in
//! ascending order.

mod history;
mod leaf;
mod revisions;
mod saved;
mod sweep;
mod tree;
mod varint;

#[cfg(test)]
mod scripts;
#[cfg(test)]
mod tests;

use std::ops::{ControlFlow, RangeInclusive};

pub(crate) use revisions::{RevisionCursor, RevisionSet};
pub(crate) use saved::{LeasedKeys, Loader};
pub(crate) use sweep::Sweep;

use super::record::KeyValue;
use crate::revision::Revision;
use history::{Change, Histories, Kind};
use leaf::{Write, Written};
use tree::Child;

/// An ordered map from key to history.
#[derive(Debug, Default)]
pub(crate) struct KeyIndex {
    root: Child,
    histories: Histories,
    /// The newest revision written.
    newest: Revision,
    /// Number of all keys, including deleted ones that are not compacted.
    keys: usize,
}

/// A key as a reader at a revision sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Found {
    /// The last put.
    pub(crate) modified: Revision,
    /// Main revision of the put that created the key.
    pub(crate) created: i64,
    /// Puts since then, that one included.
    pub(crate) version: i64,
    /// The lease that the last put attached the key to, or 0.
    pub(crate) lease: i64,
    /// The length of that put's record. So a list is measured without reading it.
    pub(crate) len: usize,
}

/// The result of a put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Put {
    /// Main revision of the put that created the key: the new one if `previous` is `None`.
    pub(crate) created: i64,
    /// Puts since then, this one included.
    pub(crate) version: i64,
    /// The key's last put before, if the key existed.
    pub(crate) previous: Option<Revision>,
}

/// The end of a range of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End<'a> {
    /// No end.
    Unbounded,
    /// The first key that is not in the range.
    Before(&'a [u8]),
}

/// A change of a key as read back from the backend.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Restored<'a> {
    /// The key.
    pub(crate) key: &'a [u8],
    /// The revision of the change.
    pub(crate) revision: Revision,
    /// The record's create revision; ignored for a tombstone.
    pub(crate) created: i64,
    /// The record's version; ignored for a tombstone.
    pub(crate) version: i64,
    /// Whether this is a tombstone.
    pub(crate) tombstone: bool,
    /// The record's lease, or 0; ignored for a tombstone.
    pub(crate) lease: i64,
    /// The record's length; ignored for a tombstone.
    pub(crate) len: usize,
}

/// Records were not read in ascending order of revision, or one is negative: the backend is
/// damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("revision {}_{} after {}_{}", revision.main, revision.sub, newest.main, newest.sub)]
pub(crate) struct OutOfOrder {
    revision: Revision,
    newest: Revision,
}

/// How far a walk through a range goes at once.
#[derive(Debug)]
struct Walk {
    /// How many keys may still be visited.
    left: usize,
    /// Where to continue, if that was not enough.
    next: Option<Vec<u8>>,
}

impl Walk {
    fn of(keys: usize) -> Self {
        Self { left: keys, next: None }
    }

    fn look_at(&mut self, keys: usize) {
        self.left = self.left.saturating_sub(keys);
    }

    /// Continues with the child at `place` among those that the range touches, unless the walk is
    /// over: then the next one begins at its `low`.
    fn enter(&mut self, place: usize, low: &[u8]) -> ControlFlow<()> {
        if place == 0 || self.left > 0 {
            return ControlFlow::Continue(());
        }
        self.next = Some(low.to_vec());
        ControlFlow::Break(())
    }
}

/// Takes a key, the revision of one of its changes, and whether that is a tombstone.
pub(crate) type ChangeVisitor<'a> = dyn FnMut(&[u8], Revision, bool) -> ControlFlow<()> + 'a;

/// A walk that reads a range.
struct Visit<'a> {
    at: Revision,
    /// If set, only the keys that no longer exist at this revision are visited.
    deleted_by: Option<Revision>,
    histories: &'a Histories,
    walk: Walk,
    visitor: &'a mut dyn FnMut(&[u8], Found) -> ControlFlow<()>,
    key: Vec<u8>,
}

/// A walk that counts a range.
#[derive(Debug)]
struct Count<'a> {
    at: Revision,
    histories: &'a Histories,
    walk: Walk,
    /// The number of keys found.
    keys: usize,
}

impl KeyIndex {
    /// Writes the put of a record that still lacks its create revision and its version. `revision`
    /// must be above all earlier ones.
    pub(crate) fn put(&mut self, record: &KeyValue<'_>, revision: Revision) -> Put {
        self.check(revision);
        self.newest = revision;
        let written = self.write(record.key, revision, Write::Put(record));
        let before = written.before.and_then(|change| change.found());
        let after = written.after.expect("a put is always written");
        Put {
            created: after.created,
            version: after.version,
            previous: before.map(|found| found.modified),
        }
    }

    /// Writes a tombstone and returns the key's last put; returns `None` without writing if the key
    /// does not exist. `revision` must be above all earlier ones.
    pub(crate) fn tombstone(&mut self, key: &[u8], revision: Revision) -> Option<Revision> {
        self.check(revision);
        let written = self.write(key, revision, Write::Tombstone);
        let before = written.before?.found()?;
        self.newest = revision;
        Some(before.modified)
    }

    /// Writes a change read back from the backend. The first change of a key sets create revision
    /// and version, because earlier ones may have been compacted. A tombstone of a deleted key is
    /// ignored, and so are changes that the history already has.
    pub(crate) fn restore(&mut self, record: Restored<'_>) -> Result<(), OutOfOrder> {
        let Restored { key, revision, created, version, tombstone, lease, len } = record;
        if revision <= self.newest && self.newest != Revision::default()
            || revision.main < 0
            || revision.sub < 0
        {
            return Err(OutOfOrder { revision, newest: self.newest });
        }
        self.newest = revision;
        let kind = if tombstone { Kind::Tombstone } else { Kind::Put { lease, len } };
        let first = Change { revision, created, version, kind };
        self.write(key, revision, Write::Restored { first });
        Ok(())
    }

    /// Returns what a reader of `key` at `at` sees.
    pub(crate) fn get(&self, key: &[u8], at: Revision) -> Option<Found> {
        self.root.get(key, at, &self.histories)
    }

    /// Visits the keys of a range that exist at `at`, in order, until `visit` breaks,
    /// or until `keys_max` keys, existing or not, and the rest of a leaf were visited. In the
    /// latter case returns where to continue; after a break, continue at the last key with a zero
    /// byte appended.
    pub(crate) fn range(
        &self,
        start: &[u8],
        end: End<'_>,
        at: Revision,
        keys_max: usize,
        mut visitor: impl FnMut(&[u8], Found) -> ControlFlow<()>,
    ) -> Option<Vec<u8>> {
        let bounds = bounds(start, end)?;
        let (walk, visitor) = (Walk::of(keys_max), &mut visitor);
        let histories = &self.histories;
        let mut visit = Visit { at, deleted_by: None, histories, walk, visitor, key: Vec::new() };
        // The caller knows whether `visit` has ended the walk.
        let _stopped = self.root.visit(bounds, &mut visit);
        visit.walk.next
    }

    /// Visits the changes at `revisions`, which must be deletions of ascending keys from `start`
    /// on, within one main revision. `visitor` gets the key, its tombstone and its last put.
    pub(crate) fn deleted(
        &self,
        start: &[u8],
        revisions: RangeInclusive<Revision>,
        mut visitor: impl FnMut(&[u8], Revision, Revision),
    ) {
        let (mut next, last) = revisions.into_inner();
        let mut visit = Visit {
            at: Revision::new(next.main, next.sub - 1),
            deleted_by: Some(last),
            histories: &self.histories,
            walk: Walk::of(usize::MAX),
            visitor: &mut |key, found| {
                visitor(key, next, found.modified);
                next = next.next();
                if next > last { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            },
            key: Vec::new(),
        };
        let _stopped = self.root.visit((Some(start), None), &mut visit);
    }

    /// Visits all changes after the given one, by key and then by revision, until `visitor` breaks.
    pub(crate) fn changes(&self, after: (&[u8], Revision), visitor: &mut ChangeVisitor<'_>) {
        let _stopped = self
            .root
            .leaves(b"", after.0, &mut |_, _, leaf| leaf.changes(after, &self.histories, visitor));
    }

    /// Counts the keys of a range that exist at `at`, until `keys_max` keys and the
    /// rest of a leaf were visited; the second part of the result is where to continue. Takes O(log
    /// n) for the current revision; for an older one it visits the leaves that have changed since.
    pub(crate) fn count(
        &self,
        start: &[u8],
        end: End<'_>,
        at: Revision,
        keys_max: usize,
    ) -> (usize, Option<Vec<u8>>) {
        let Some(bounds) = bounds(start, end) else { return (0, None) };
        let walk = Walk::of(keys_max);
        let mut count = Count { at, histories: &self.histories, walk, keys: 0 };
        let _over = self.root.count(bounds, &mut count);
        (count.keys, count.walk.next)
    }

    /// Returns the number of keys that exist at the current revision.
    pub(crate) fn live_keys(&self) -> usize {
        self.root.live()
    }

    /// Returns the number of all keys, including deleted ones that are not compacted.
    pub(crate) fn keys(&self) -> usize {
        self.keys
    }

    /// Returns the memory used, without the allocator's overhead. Visits all nodes, but not the
    /// keys.
    #[cfg(test)]
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.root.memory_bytes() + self.histories.memory_bytes()
    }

    /// Continues a pass by at least `keys` keys, without changing anything. Returns whether the
    /// pass is finished.
    pub(crate) fn survey(&self, sweep: &mut Sweep, keys: usize) -> bool {
        let mut seen = 0;
        while seen < keys && !sweep.is_done() {
            seen += self.root.survey(None, sweep, &self.histories).max(1);
        }
        sweep.is_done()
    }

    /// Continues a pass by at least `keys` keys and removes what the compaction removes. Returns
    /// whether the pass is finished.
    ///
    /// Until then, reads below the pass's revision see some keys with, and others without their
    /// history.
    pub(crate) fn compact(&mut self, sweep: &mut Sweep, keys: usize) -> bool {
        let mut seen = 0;
        while seen < keys && !sweep.is_done() {
            let (of_leaf, removed) = self.root.compact(None, sweep, &mut self.histories);
            seen += of_leaf.max(1);
            self.keys -= removed;
        }
        if sweep.is_done() {
            self.root.collapse();
            self.histories.shrink();
        }
        sweep.is_done()
    }

    fn check(&self, revision: Revision) {
        assert!(revision > self.newest, "the store's clock gives ascending revisions");
    }

    fn write(&mut self, key: &[u8], revision: Revision, write: Write<'_>) -> Written {
        let (written, split) = self.root.write(key, revision, write, &mut self.histories);
        self.keys += usize::from(written.inserted.is_some());
        if let Some(sibling) = split {
            self.root.grow(sibling);
        }
        written
    }
}

/// Returns `None` for an empty range.
fn bounds<'a>(start: &'a [u8], end: End<'a>) -> Option<tree::Bounds<'a>> {
    let start = (!start.is_empty()).then_some(start);
    match end {
        End::Unbounded => Some((start, None)),
        End::Before(end) if end > start.unwrap_or_default() => Some((start, Some(end))),
        End::Before(_) => None,
    }
}
