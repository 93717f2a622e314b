//! Sets of revisions that a compaction keeps or removes. They take about two bytes per revision, so that one
//! can be held for millions of keys.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use super::varint;
use crate::revision::Revision;

/// Revisions to sort and pack at once. That takes about 0.2 ms, under the caller's lock.
const RUN_MAX: usize = 8 * 1024;
const HAS_SUB: u8 = 1;

/// A set of revisions; immutable and cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RevisionSet {
    /// Ascending; main as difference to the one before with flag `HAS_SUB`, then sub if flagged.
    packed: Arc<Vec<u8>>,
    len: usize,
}

impl RevisionSet {
    /// Returns how many revisions there are, including those above the recorded maximum (see
    /// [`super::Sweep::recording_up_to`]).
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are none.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns a cursor for ascending look-ups.
    pub(crate) fn cursor(&self) -> RevisionCursor {
        let mut cursor = RevisionCursor { set: self.clone(), at: 0, current: None };
        cursor.current = cursor.read(Revision::default());
        cursor
    }

    /// Bytes on the heap.
    #[cfg(test)]
    pub(crate) fn memory_bytes(&self) -> usize {
        self.packed.capacity()
    }
}

/// Looks up ascending revisions in O(1) each. Owns its reference to the set, so it can move between
/// threads.
#[derive(Debug, Clone)]
pub(crate) struct RevisionCursor {
    set: RevisionSet,
    at: usize,
    current: Option<Revision>,
}

impl RevisionCursor {
    /// Returns whether `revision` is in the set. Revisions must ascend; the same one may be repeated.
    pub(crate) fn contains(&mut self, revision: Revision) -> bool {
        while let Some(current) = self.current {
            if current >= revision {
                return current == revision;
            }
            self.current = self.read(current);
        }
        false
    }

    /// Like [`Self::contains`], and moves beyond `revision`.
    pub(crate) fn pass(&mut self, revision: Revision) -> bool {
        self.contains(revision) && self.next().is_some()
    }

    /// Returns the next revision without passing it.
    pub(crate) fn peek(&self) -> Option<Revision> {
        self.current
    }

    fn read(&mut self, before: Revision) -> Option<Revision> {
        read(&self.set.packed, &mut self.at, before)
    }
}

impl Iterator for RevisionCursor {
    type Item = Revision;

    fn next(&mut self) -> Option<Revision> {
        let current = self.current?;
        self.current = self.read(current);
        Some(current)
    }
}

/// Collects revisions in any order.
#[derive(Debug, Default)]
pub(super) struct Collector {
    run: Vec<Revision>,
    packed: Vec<Vec<u8>>,
}

impl Collector {
    pub(super) fn push(&mut self, revision: Revision) {
        self.run.push(revision);
        if self.run.len() == RUN_MAX {
            self.pack();
        }
    }

    /// Makes the set. `len` includes revisions that were not collected.
    pub(super) fn finish(mut self, len: usize) -> RevisionSet {
        self.pack();
        let mut packed = match self.packed.len() {
            0 | 1 => self.packed.pop().unwrap_or_default(),
            _ => merge(&self.packed),
        };
        packed.shrink_to_fit();
        RevisionSet { packed: Arc::new(packed), len }
    }

    fn pack(&mut self) {
        if self.run.is_empty() {
            return;
        }
        self.run.sort_unstable();
        let mut out = Vec::with_capacity(self.run.len() * 2);
        let mut before = Revision::default();
        for revision in self.run.drain(..) {
            write(&mut out, before, revision);
            before = revision;
        }
        out.shrink_to_fit();
        self.packed.push(out);
    }
}

fn merge(runs: &[Vec<u8>]) -> Vec<u8> {
    let mut positions = vec![0; runs.len()];
    let mut heads = BinaryHeap::with_capacity(runs.len());
    for (run, packed) in runs.iter().enumerate() {
        heads.extend(
            read(packed, &mut positions[run], Revision::default()).map(|r| Reverse((r, run))),
        );
    }
    let mut out = Vec::with_capacity(runs.iter().map(Vec::len).sum());
    let mut before = Revision::default();
    while let Some(Reverse((revision, run))) = heads.pop() {
        write(&mut out, before, revision);
        before = revision;
        heads.extend(read(&runs[run], &mut positions[run], revision).map(|r| Reverse((r, run))));
    }
    out
}

fn write(out: &mut Vec<u8>, before: Revision, revision: Revision) {
    let flags = if revision.sub == 0 { 0 } else { HAS_SUB };
    varint::write_flagged(out, flags, revision.main.wrapping_sub(before.main).cast_unsigned());
    if revision.sub != 0 {
        varint::write(out, revision.sub.cast_unsigned());
    }
}

fn read(packed: &[u8], at: &mut usize, before: Revision) -> Option<Revision> {
    if *at == packed.len() {
        return None;
    }
    let (flags, main) = varint::read_flagged(packed, at);
    let sub = if flags & HAS_SUB == 0 { 0 } else { varint::read(packed, at).cast_signed() };
    Some(Revision::new(before.main.wrapping_add(main.cast_signed()), sub))
}
