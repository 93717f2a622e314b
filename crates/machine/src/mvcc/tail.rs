//! The write-behind tail: applied records that may not be durable yet.
//!
//! A record stays in the tail until the commit that contains it is reported as done; afterwards
//! readers find it in the engine. The size of the tail is bounded: while it is full, the node
//! applies nothing.

use std::collections::VecDeque;

use crate::{Record, Revision};

/// The cost of an entry beside its record: its slot and the record's shared header.
const ENTRY_BYTES: usize = size_of::<Entry>() + 32;

/// Entries in one allocation. A single one for millions of deleted keys would be copied under the lock whenever it grows, and
/// would never be freed.
const BLOCK_ENTRIES: usize = 4096;

/// An applied change.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) revision: Revision,
    pub(crate) is_tombstone: bool,
    /// The key's record before this one.
    pub(crate) previous: Option<Revision>,
    pub(crate) record: Record,
}

/// Applied changes in revision order.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    /// Invariant: no block is empty.
    blocks: VecDeque<VecDeque<Entry>>,
    bytes: usize,
}

impl Tail {
    /// Appends a change, whose revision must be the highest.
    pub(crate) fn push(&mut self, entry: Entry) {
        debug_assert!(
            self.blocks.back().is_none_or(|block| ends_before(block, entry.revision)),
            "changes are pushed in revision order"
        );
        self.bytes += ENTRY_BYTES + entry.record.len();
        match self.blocks.back_mut() {
            Some(block) if block.len() < BLOCK_ENTRIES => block.push_back(entry),
            _ => self.blocks.push_back(VecDeque::from([entry])),
        }
    }

    /// Returns the record of a revision.
    pub(crate) fn get(&self, revision: Revision) -> Option<&Record> {
        self.entry(revision).map(|entry| &entry.record)
    }

    /// Returns the change of a revision.
    pub(crate) fn entry(&self, revision: Revision) -> Option<&Entry> {
        if revision < self.first()? {
            return None;
        }
        let block =
            self.blocks.get(self.blocks.partition_point(|block| ends_before(block, revision)))?;
        block.get(position(block, revision, |entry| entry.revision)?)
    }

    /// Returns the lowest revision. All changes below it are in the engine.
    pub(crate) fn first(&self) -> Option<Revision> {
        Some(self.blocks.front()?.front()?.revision)
    }

    /// Returns the changes at and after `from`.
    pub(crate) fn iter_from(&self, from: Revision) -> impl Iterator<Item = &Entry> {
        let first = self.blocks.partition_point(|block| ends_before(block, from));
        self.blocks.range(first..).flat_map(move |block| {
            block.range(block.partition_point(|entry| entry.revision < from)..)
        })
    }

    /// Drops up to `max` changes that are not above main revision `last`, because a commit has stored them; returns whether some
    /// may be left.
    pub(crate) fn drop_stored(&mut self, last: i64, max: usize) -> bool {
        for _ in 0..max {
            let Some(block) = self.blocks.front_mut() else { return false };
            let Some(entry) = block.pop_front_if(|entry| entry.revision.main <= last) else {
                return false;
            };
            self.bytes -= ENTRY_BYTES + entry.record.len();
            self.blocks.pop_front_if(|block| block.is_empty());
        }
        true
    }

    /// Returns the size, bookkeeping included.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of changes.
    pub(crate) fn len(&self) -> usize {
        self.blocks.iter().map(VecDeque::len).sum()
    }
}

/// Finds `wanted` among items with ascending revisions.
pub(super) fn position<T>(
    items: &VecDeque<T>,
    wanted: Revision,
    revision: impl Fn(&T) -> Revision,
) -> Option<usize> {
    // Most revisions have one change. A search would miss the CPU's cache a dozen times.
    let from_front = usize::try_from(wanted.main - revision(items.front()?).main).ok()?;
    let from_back = usize::try_from(revision(items.back()?).main - wanted.main).ok()?;
    for guess in [from_front, (items.len() - 1).saturating_sub(from_back)] {
        if items.get(guess).is_some_and(|item| revision(item) == wanted) {
            return Some(guess);
        }
    }
    items.binary_search_by_key(&wanted, revision).ok()
}

fn ends_before(block: &VecDeque<Entry>, revision: Revision) -> bool {
    block.back().is_some_and(|last| last.revision < revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(main: i64) -> Entry {
        Entry {
            revision: Revision::new(main, 0),
            is_tombstone: false,
            previous: None,
            record: "r".into(),
        }
    }

    #[test]
    fn changes_are_found_across_blocks_and_their_blocks_are_freed() {
        let mut tail = Tail::default();
        let all: Vec<i64> = (2..).step_by(2).take(2 * BLOCK_ENTRIES + 10).collect();
        for &main in &all {
            tail.push(entry(main));
        }
        tail.drop_stored(all[6], usize::MAX);
        for left in all[7..].windows(3) {
            let missing = Revision::new(left[0] - 1, 0);
            assert!(tail.get(Revision::new(left[0], 0)).is_some() && tail.get(missing).is_none());
            assert!(tail.iter_from(missing).take(3).map(|entry| &entry.revision.main).eq(left));
        }
        assert_eq!((tail.len(), tail.blocks.len()), (all.len() - 7, 3));
        tail.drop_stored(i64::MAX, usize::MAX);
        assert!(tail.blocks.is_empty());
    }

    #[test]
    fn changes_leave_only_after_their_commit() {
        let mut tail = Tail::default();
        for main in 2..5 {
            tail.push(entry(main));
        }
        assert!(tail.get(Revision::new(2, 0)).is_some());
        assert!(tail.drop_stored(4, 2));
        assert!(!tail.drop_stored(3, 2), "the next one is not stored");
        assert_eq!(tail.first(), Some(Revision::new(4, 0)));
        tail.push(entry(5));
        assert_eq!((tail.len(), tail.get(Revision::new(3, 0))), (2, None));
        assert!(!tail.drop_stored(5, 9));
        assert_eq!(tail.bytes(), 0);
    }
}
