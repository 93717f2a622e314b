//! Committed entries that are not applied yet. They accumulate only while the write-behind tail is full or a snapshot
//! is being installed.

use std::collections::VecDeque;

use crate::ApplyObserver;
use crate::consensus::Committed;

/// Committed entries in log order, their size, and the observer of their application.
#[derive(Debug, Default)]
pub(crate) struct ApplyQueue {
    entries: VecDeque<Committed>,
    bytes: usize,
    pub(crate) observer: Option<Box<dyn ApplyObserver>>,
}

impl ApplyQueue {
    pub(crate) fn extend(&mut self, committed: Vec<Committed>) {
        if let (Some(last), Some(next)) = (self.entries.back(), committed.first()) {
            assert!(last.index < next.index, "raft commits each entry once, in order");
        }
        self.bytes += committed.iter().map(cost).sum::<usize>();
        self.entries.extend(committed);
    }

    pub(crate) fn pop_front(&mut self) -> Option<Committed> {
        let entry = self.entries.pop_front()?;
        self.bytes -= cost(&entry);
        Some(entry)
    }

    /// Puts back an entry that is not finished.
    pub(crate) fn push_front(&mut self, entry: Committed) {
        assert!(
            self.entries.front().is_none_or(|next| entry.index < next.index),
            "only the first entry is put back"
        );
        self.bytes += cost(&entry);
        self.entries.push_front(entry);
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the memory that the entries take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

fn cost(entry: &Committed) -> usize {
    size_of::<Committed>() + entry.payload.data().len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::Payload;

    #[test]
    fn bytes_follow_the_entries() {
        let entry = |index, bytes| Committed {
            index,
            term: 1,
            payload: Payload::Request(vec![0; bytes].into()),
        };
        let mut queue = ApplyQueue::default();
        queue.extend(vec![entry(1, 100), entry(2, 50)]);
        let all = queue.bytes();
        assert_eq!(queue.pop_front().map(|entry| entry.index), Some(1));
        assert_eq!(all - queue.bytes(), 100 + size_of::<Committed>());
        assert!(queue.pop_front().is_some() && queue.pop_front().is_none());
        assert_eq!(queue.bytes(), 0);
        queue.extend(vec![entry(3, 1)]);
        queue.clear();
        assert_eq!((queue.bytes(), queue.pop_front()), (0, None));
    }
}
