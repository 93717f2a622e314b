//! Jobs of the WAL thread: their numbers, and the memory of entries that are not durable or not committed.
//!
//! Such entries stay in raft and in the queue of the WAL thread even after their callers have timed out. While the
//! disk hangs or the quorum is lost, only the size counted here limits them.

use std::collections::VecDeque;

use proto::raftpb;

use crate::{Effects, WalJob};

/// The bytes that an entry takes besides its data, in raft and in the queue of the WAL thread.
const ENTRY_BYTES: usize = 256;

/// Numbers jobs and counts their entries until those are both durable and committed.
#[derive(Debug, Default)]
pub(crate) struct WalJobs {
    /// The last job handed out.
    last: u64,
    /// The last job confirmed by the WAL thread.
    durable: u64,
    /// Jobs with entries that still count, in order.
    pending: VecDeque<Pending>,
    /// The size of all `pending` entries.
    bytes: usize,
}

/// The entries of one job.
#[derive(Debug)]
struct Pending {
    job: u64,
    /// The last of its entries that has not been replaced.
    last: u64,
    bytes: usize,
}

impl WalJobs {
    /// Returns the number that the next job will have.
    pub(crate) fn next(&self) -> u64 {
        self.last + 1
    }

    /// Numbers `job` and adds it to `effects`; returns its number.
    pub(crate) fn push(&mut self, job: WalJob, effects: &mut Effects) -> u64 {
        let follows = |one: &raftpb::Entry, next: &raftpb::Entry| one.index + 1 == next.index;
        assert!(job.entries.is_sorted_by(follows), "the entries of a job have no gap");
        self.last += 1;
        self.count(self.last, &job.entries);
        effects.wal.push(WalJob { job: self.last, ..job });
        self.last
    }

    /// Counts the entries of `job`. They replace those at their indexes and after, which raft drops at once; the
    /// queue of the WAL thread does not.
    fn count(&mut self, job: u64, entries: &[raftpb::Entry]) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        for pending in &mut self.pending {
            pending.last = pending.last.min(first.index.saturating_sub(1));
        }
        let bytes = entries.iter().map(|entry| ENTRY_BYTES + entry.data.len()).sum();
        self.pending.push_back(Pending { job, last: last.index, bytes });
        self.bytes += bytes;
    }

    /// Records that all jobs up to `job` are durable.
    pub(crate) fn persisted(&mut self, job: u64) {
        assert!(job <= self.last, "only a job that was handed out is done");
        self.durable = self.durable.max(job);
    }

    /// Stops counting entries that are durable and, with the commit index at `committed`, committed.
    pub(crate) fn committed(&mut self, committed: u64) {
        let durable = self.durable;
        let is_done = |pending: &mut Pending| pending.job <= durable && pending.last <= committed;
        while let Some(done) = self.pending.pop_front_if(is_done) {
            self.bytes -= done.bytes;
        }
    }

    /// Returns the memory taken by entries that are not durable.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        let written = self.pending.iter().take_while(|pending| pending.job <= self.durable);
        self.bytes - written.map(|pending| pending.bytes).sum::<usize>()
    }

    /// Returns the memory taken by entries that are not durable or not committed.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(indexes: std::ops::RangeInclusive<u64>) -> Vec<raftpb::Entry> {
        let data = bytes::Bytes::from_static(&[0; 44]);
        indexes
            .map(|index| raftpb::Entry { r#type: 0, term: 1, index, data: data.clone() })
            .collect()
    }

    fn push(jobs: &mut WalJobs, entries: Vec<raftpb::Entry>) {
        jobs.push(WalJob { entries, ..WalJob::default() }, &mut Effects::default());
    }

    #[test]
    fn entries_count_until_they_are_durable_and_committed() {
        let mut jobs = WalJobs::default();
        push(&mut jobs, entries(1..=2));
        push(&mut jobs, entries(3..=3));
        push(&mut jobs, vec![]);
        assert_eq!(jobs.pending_bytes(), 900);
        jobs.committed(3);
        assert_eq!(jobs.pending_bytes(), 900, "committed by the others, not durable here");
        jobs.persisted(1);
        jobs.committed(1);
        assert_eq!(jobs.pending_bytes(), 900, "durable, not committed");
        assert_eq!(jobs.unwritten_bytes(), 300);
        jobs.committed(2);
        assert_eq!(jobs.pending_bytes(), 300);
        jobs.persisted(3);
        jobs.committed(3);
        assert_eq!(jobs.pending_bytes(), 0);
    }

    #[test]
    fn replaced_entries_count_until_the_wal_thread_has_written_them() {
        let mut jobs = WalJobs::default();
        push(&mut jobs, entries(1..=5));
        push(&mut jobs, entries(3..=3));
        jobs.committed(3);
        assert_eq!(jobs.pending_bytes(), 1800);
        jobs.persisted(1);
        jobs.committed(2);
        assert_eq!(jobs.pending_bytes(), 300, "entries 4 and 5 will never be committed");
        jobs.persisted(2);
        jobs.committed(3);
        assert_eq!(jobs.pending_bytes(), 0);
    }
}
