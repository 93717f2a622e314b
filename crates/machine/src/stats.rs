//! Statistics of the machine. The shell reads them and reports them under etcd's metric names.

use std::sync::atomic::{AtomicU64, Ordering};

/// Defines [`Counters`], and what concerns each of them.
macro_rules! counters {
    ($($name:ident),+) => {
        /// Counters since the start, used by the write side and all readers. Nothing depends on the
        /// order in which they change.
        #[derive(Debug, Default)]
        pub(crate) struct Counters {
            $($name: AtomicU64,)+
        }

        impl Counters {
            /// Adds the counters of the state that this one replaces.
            pub(crate) fn continue_from(&self, before: &Self) {
                $(add(&self.$name, before.$name.load(Ordering::Relaxed));)+
            }

            /// Reads the counters; the other fields are 0.
            pub(crate) fn snapshot(&self) -> Stats {
                Stats { $($name: self.$name.load(Ordering::Relaxed),)+ ..Stats::default() }
            }
        }
    };
}

counters! {
    puts, put_bytes, deletes, leased_deletes, ranges, txns, events, compactions, compacted_records,
    compaction_steps, commits, committed_records, scrubs, failed_scrubs
}

impl Counters {
    /// Adds the operations of a store transaction. As in etcd, every command is one; it counts as a
    /// transaction if it has several operations.
    pub(crate) fn transaction(&self, done: Operations) {
        let Operations { ranges, puts, put_bytes, deletes, leased_deletes, events } = done;
        add(&self.ranges, ranges);
        add(&self.puts, puts);
        add(&self.put_bytes, put_bytes);
        add(&self.deletes, deletes);
        add(&self.leased_deletes, leased_deletes);
        add(&self.events, events);
        add(&self.txns, u64::from(ranges + puts + deletes > 1));
    }

    pub(crate) fn range(&self) {
        add(&self.ranges, 1);
    }

    pub(crate) fn compaction_step(&self, removed: u64, is_last: bool) {
        add(&self.compaction_steps, 1);
        add(&self.compacted_records, removed);
        add(&self.compactions, u64::from(is_last));
    }

    pub(crate) fn scrub(&self, is_intact: bool) {
        add(if is_intact { &self.scrubs } else { &self.failed_scrubs }, 1);
    }

    pub(crate) fn commit(&self, records: u64) {
        add(&self.commits, 1);
        add(&self.committed_records, records);
    }
}

fn add(counter: &AtomicU64, amount: u64) {
    if amount > 0 {
        counter.fetch_add(amount, Ordering::Relaxed);
    }
}

/// The operations of a store transaction.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Operations {
    pub(crate) ranges: u64,
    pub(crate) puts: u64,
    pub(crate) put_bytes: u64,
    pub(crate) deletes: u64,
    pub(crate) leased_deletes: u64,
    pub(crate) events: u64,
}

/// Statistics of the machine.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    /// Puts applied.
    pub puts: u64,
    /// Bytes of their keys and values.
    pub put_bytes: u64,
    /// Range deletions applied, also those without effect; a revoked lease deletes key by key.
    pub deletes: u64,
    /// Keys deleted with their leases.
    pub leased_deletes: u64,
    /// Ranges, those of compares and former records included.
    pub ranges: u64,
    /// Commands with more than one operation.
    pub txns: u64,
    /// Changes of keys, which are the events that watchers see.
    pub events: u64,
    /// Finished compactions.
    pub compactions: u64,
    /// Records that they removed.
    pub compacted_records: u64,
    /// Steps that they took.
    pub compaction_steps: u64,
    /// Commits to the backend.
    pub commits: u64,
    /// Records in these commits.
    pub committed_records: u64,
    /// Scrubs that found all pages intact.
    pub scrubs: u64,
    /// Scrubs that ended at a damaged or unreadable page.
    pub failed_scrubs: u64,
    /// Existing keys.
    pub keys: u64,
    /// Keys in the index, including deleted ones that are not compacted.
    pub index_keys: u64,
    /// Records in the write-behind tail.
    pub tail_records: u64,
    /// Size of the write-behind tail.
    pub tail_bytes: u64,
    /// Size of the records in the value cache.
    pub cache_bytes: u64,
    /// States of the backend that are open for reading.
    pub open_views: u64,
    /// The current revision.
    pub current_revision: i64,
    /// The lowest readable revision, or −1.
    pub compact_revision: i64,
}
