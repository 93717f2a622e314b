//! Decides when this member writes a snapshot record to its WAL.
//!
//! A start reads the WAL from the newest record on, and segments before it can be removed. A record at index *i* is
//! written only when a durable backend commit covers *i*, so that a start from it finds a backend that is at least as
//! far. The `.snap` file next to it contains only the membership, in the format that etcd 3.5 and 3.6 read.

use bytes::Bytes;
use proto::{raftpb, walpb};
use storage::LogPosition;

/// The content of a raft snapshot, fixed when its index is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SnapshotRecord {
    pub(crate) position: LogPosition,
    pub(crate) conf_state: raftpb::ConfState,
    pub(crate) data: Bytes,
}

impl SnapshotRecord {
    /// Returns the content of the `.snap` file and the record for the WAL.
    pub(crate) fn into_files(self) -> (raftpb::Snapshot, walpb::Snapshot) {
        let Self { position: LogPosition { index, term }, conf_state, data } = self;
        let record = walpb::Snapshot { index, term, conf_state: Some(conf_state.clone()) };
        let metadata = raftpb::SnapshotMetadata { conf_state, index, term };
        (raftpb::Snapshot { data, metadata }, record)
    }
}

/// The size of entries after which a record is due regardless of their number: a start reads all entries after the
/// newest record into memory.
const BYTES_MAX: usize = 256 << 20;

/// Decides when a record is due.
#[derive(Debug)]
pub(crate) struct SnapshotTrigger {
    /// The number of entries between records.
    count: u64,
    /// The index of the newest record.
    last: u64,
    /// The size of entries applied since then.
    bytes: usize,
    /// Whether a record is due regardless of the number of entries.
    is_forced: bool,
    /// A record that waits for the backend.
    waiting: Option<SnapshotRecord>,
    /// The index of the newest record that the WAL thread has not confirmed, and the job that writes it.
    saving: Option<(u64, u64)>,
}

impl SnapshotTrigger {
    /// Starts with the newest durable record at `last`.
    pub(crate) fn new(count: u64, last: u64) -> Self {
        Self { count, last, bytes: 0, is_forced: false, waiting: None, saving: None }
    }

    /// Counts an applied entry of this size.
    pub(crate) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Returns the size of the entries since the last record.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Makes a record due regardless of the number of entries.
    pub(crate) fn force(&mut self) {
        self.is_forced = true;
    }

    /// Returns whether a snapshot has to be captured at `applied`, the applied index.
    pub(crate) fn is_due(&self, applied: u64) -> bool {
        self.waiting.is_none()
            && applied > self.last
            && (self.is_forced || self.bytes > BYTES_MAX || applied - self.last > self.count)
    }

    /// Keeps a captured snapshot until the backend has reached its index.
    pub(crate) fn capture(&mut self, record: SnapshotRecord) {
        self.is_forced = false;
        self.bytes = 0;
        self.last = record.position.index;
        self.waiting = Some(record);
    }

    /// Removes and returns the captured snapshot if the backend is durable up to its index.
    pub(crate) fn ready(&mut self, durable: u64) -> Option<SnapshotRecord> {
        self.waiting.take_if(|record| record.position.index <= durable)
    }

    /// Records that WAL job `job` writes the record at `index`.
    pub(crate) fn saving(&mut self, job: u64, index: u64) {
        self.saving = Some((index, job));
    }

    /// Returns the index of the record that became durable with `job`, if one did.
    pub(crate) fn saved(&mut self, job: u64) -> Option<u64> {
        self.saving.take_if(|(_, saving)| *saving <= job).map(|(index, _)| index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(index: u64) -> SnapshotRecord {
        SnapshotRecord {
            position: LogPosition { index, term: 1 },
            conf_state: raftpb::ConfState::default(),
            data: Bytes::new(),
        }
    }

    #[test]
    fn a_record_is_due_after_enough_entries_and_waits_for_the_backend() {
        let mut trigger = SnapshotTrigger::new(10, 5);
        assert!(!trigger.is_due(15));
        assert!(trigger.is_due(16));
        trigger.capture(record(16));
        assert!(!trigger.is_due(100), "one at a time");
        assert_eq!(trigger.ready(15), None);
        assert_eq!(trigger.ready(16), Some(record(16)));
        assert_eq!(trigger.ready(16), None);
        assert!(!trigger.is_due(26));
        trigger.force();
        assert!(trigger.is_due(17));
        assert!(!trigger.is_due(16), "nothing new is applied");
        trigger.capture(record(17));
        assert_eq!(trigger.ready(17), Some(record(17)));
        trigger.add(BYTES_MAX + 1);
        assert!(trigger.is_due(18));
    }
}
