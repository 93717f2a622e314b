//! The write-behind tail: applied records that may not be durable yet.
//!
//! A record stays in the tail until the commit that contains it is reported as done; afterwards
//! readers find it in the engine. The size of the tail is bounded: while it is full, the node
//! applies nothing. Of a long revision, it has mostly [`Outline`]s.

use std::collections::VecDeque;

use super::outline::{KeptValue, Outline};
use super::record::KeyValue;
use crate::{Record, Revision};

/// The cost of an entry beside its record: its slot and the record's shared header.
const ENTRY_BYTES: usize = size_of::<Slot>() + 32;

/// Slots in one allocation. A single one would be copied under the lock whenever it grows, and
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

/// What the tail has of one or more changes.
#[derive(Debug)]
pub(crate) enum Slot {
    Whole(Entry),
    Outlined(Box<Outline>),
}

impl Slot {
    /// Returns the change, unless it is outlined.
    pub(crate) fn whole(&self) -> Option<&Entry> {
        if let Self::Whole(entry) = self { Some(entry) } else { None }
    }

    fn first(&self) -> Revision {
        match self {
            Self::Outlined(outline) if let Outline::Deletions(it) = &**outline => it.first,
            _ => self.last(),
        }
    }

    /// Returns the revision of its last change.
    pub(crate) fn last(&self) -> Revision {
        match self {
            Self::Whole(entry) => entry.revision,
            Self::Outlined(outline) => match &**outline {
                Outline::Deletions(deletions) => deletions.last,
                Outline::KeptValue(kept) => kept.revision,
            },
        }
    }

    fn changes(&self) -> usize {
        usize::try_from(self.last().sub - self.first().sub + 1).expect("sub revisions ascend")
    }

    fn bytes(&self) -> usize {
        let content = match self {
            Self::Whole(entry) => entry.record.len(),
            Self::Outlined(outline) => match &**outline {
                Outline::Deletions(deletions) => deletions.first_key.len(),
                // As if it were in memory, which limits how many outlines can build on each other.
                Outline::KeptValue(kept) => kept.record_len,
            },
        };
        ENTRY_BYTES + content
    }
}

/// Applied changes in revision order.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    /// Invariant: no block is empty.
    blocks: VecDeque<VecDeque<Slot>>,
    bytes: usize,
    changes: usize,
}

impl Tail {
    /// Appends changes, whose revisions must be the highest.
    pub(crate) fn push(&mut self, slot: Slot) {
        debug_assert!(
            self.blocks.back().is_none_or(|block| ends_before(block, slot.first())),
            "changes are pushed in revision order"
        );
        self.bytes += slot.bytes();
        self.changes += slot.changes();
        match self.blocks.back_mut() {
            Some(block) if block.len() < BLOCK_ENTRIES => block.push_back(slot),
            _ => self.blocks.push_back(VecDeque::from([slot])),
        }
    }

    /// Returns the record of a revision, unless that is outlined.
    pub(crate) fn get(&self, revision: Revision) -> Option<&Record> {
        self.slot(revision)?.whole().map(|entry| &entry.record)
    }

    /// Returns the outline of the put at `revision`.
    pub(crate) fn kept_value(&self, revision: Revision) -> Option<&KeptValue> {
        match self.slot(revision)? {
            Slot::Outlined(outline) if let Outline::KeptValue(kept) = &**outline => Some(kept),
            Slot::Outlined(_) | Slot::Whole(_) => None,
        }
    }

    /// Returns the length of the record of a change of `key`, also if that is outlined.
    pub(crate) fn record_len(&self, key: &[u8], revision: Revision) -> Option<usize> {
        if revision < self.first()? {
            return None;
        }
        Some(match self.iter_from(revision).next()? {
            Slot::Whole(entry) => entry.record.len(),
            Slot::Outlined(outline) => match &**outline {
                Outline::Deletions(_) => KeyValue::tombstone(key).encoded_len(),
                Outline::KeptValue(kept) => kept.record_len,
            },
        })
    }

    /// Returns the slot that ends with `revision`.
    fn slot(&self, revision: Revision) -> Option<&Slot> {
        if revision < self.first()? {
            return None;
        }
        let block =
            self.blocks.get(self.blocks.partition_point(|block| ends_before(block, revision)))?;
        block.get(position(block, revision, Slot::last)?)
    }

    /// Returns the lowest revision. All changes below it are in the engine.
    pub(crate) fn first(&self) -> Option<Revision> {
        Some(self.blocks.front()?.front()?.first())
    }

    /// Returns the slots that have changes at or after `from`.
    pub(crate) fn iter_from(&self, from: Revision) -> impl Iterator<Item = &Slot> {
        let first = self.blocks.partition_point(|block| ends_before(block, from));
        self.blocks
            .range(first..)
            .flat_map(move |block| block.range(block.partition_point(|slot| slot.last() < from)..))
    }

    /// Drops up to `max` slots that are not above main revision `last`, because a commit has stored
    /// them; returns whether some may be left.
    pub(crate) fn drop_stored(&mut self, last: i64, max: usize) -> bool {
        for _ in 0..max {
            let Some(block) = self.blocks.front_mut() else { return false };
            let Some(slot) = block.pop_front_if(|slot| slot.last().main <= last) else {
                return false;
            };
            self.bytes -= slot.bytes();
            self.changes -= slot.changes();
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
        self.changes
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

fn ends_before(block: &VecDeque<Slot>, revision: Revision) -> bool {
    block.back().is_some_and(|slot| slot.last() < revision)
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
            tail.push(Slot::Whole(entry(main)));
        }
        tail.drop_stored(all[6], usize::MAX);
        for left in all[7..].windows(3) {
            let missing = Revision::new(left[0] - 1, 0);
            assert!(tail.get(Revision::new(left[0], 0)).is_some() && tail.get(missing).is_none());
            assert!(
                tail.iter_from(missing)
                    .take(3)
                    .map(|slot| slot.last().main)
                    .eq(left.iter().copied())
            );
        }
        assert_eq!((tail.len(), tail.blocks.len()), (all.len() - 7, 3));
        tail.drop_stored(i64::MAX, usize::MAX);
        assert!(tail.blocks.is_empty());
    }

    #[test]
    fn changes_leave_only_after_their_commit() {
        let mut tail = Tail::default();
        for main in 2..5 {
            tail.push(Slot::Whole(entry(main)));
        }
        assert!(tail.get(Revision::new(2, 0)).is_some());
        assert!(tail.drop_stored(4, 2));
        assert!(!tail.drop_stored(3, 2), "the next one is not stored");
        assert_eq!(tail.first(), Some(Revision::new(4, 0)));
        tail.push(Slot::Whole(entry(5)));
        assert_eq!((tail.len(), tail.get(Revision::new(3, 0))), (2, None));
        assert!(!tail.drop_stored(5, 9));
        assert_eq!(tail.bytes(), 0);
    }
}
