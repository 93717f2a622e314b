//! What comes out of a node. The driver carries out the effects; the order within each list is the order of execution.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use machine::{BackendJob, EventBatch, Outcome};
use proto::{raftpb, walpb};
use storage::wal::Wal;
use storage::{Fault, remedy};

use crate::{Shedding, Token};

/// How long followers may lack the leader's commit index while nothing else is sent to them.
pub const COMMIT_DELAY_MAX: Duration = Duration::from_millis(1);

/// Everything that one [`crate::Node::handle`] or [`crate::Node::advance`] asks the driver to do.
#[derive(Debug, Default)]
pub struct Effects {
    /// For the WAL thread, in order.
    pub wal: Vec<WalJob>,
    /// For the backend thread, in order.
    pub backend: Vec<BackendJob>,
    /// For other members. Whatever a message promises is already durable.
    pub messages: Vec<raftpb::Message>,
    /// For all other members. It may be lost, or replaced by the next one.
    pub report: Option<Box<raftpb::HealthReport>>,
    /// Whether followers lack the commit index: [`crate::Event::SendCommit`] is due within [`COMMIT_DELAY_MAX`].
    pub has_unsent_commit: bool,
    /// Entries to be read from the WAL for followers that lag behind; a few at most.
    pub log_reads: Vec<LogRead>,
    /// Answers to waiting callers.
    pub completions: Vec<Completion>,
    /// Events of newly applied revisions, for every serving thread, in revision order.
    pub events: Vec<Arc<EventBatch>>,
    /// Whether the last of `events` is followed by changes without events. Watchers read those, and everything up to
    /// the next effects, from history.
    pub events_lost: bool,
    /// Whether there is more to apply: [`crate::Node::advance`] is due again, after what has arrived since.
    pub has_more: bool,
    /// Set once, when the member has to stop.
    pub stop: Option<Stop>,
}

impl Effects {
    /// Appends the effects of a later call.
    pub fn append(&mut self, mut later: Self) {
        self.wal.append(&mut later.wal);
        self.backend.append(&mut later.backend);
        self.log_reads.append(&mut later.log_reads);
        self.messages.append(&mut later.messages);
        self.report = later.report.or_else(|| self.report.take());
        self.has_unsent_commit |= later.has_unsent_commit;
        self.completions.append(&mut later.completions);
        if !self.events_lost {
            self.events.append(&mut later.events);
        }
        self.events_lost |= later.events_lost;
        self.has_more = later.has_more;
        self.stop = self.stop.take().or(later.stop);
    }

    /// Answers all `tokens` with `failure`.
    pub(crate) fn fail(&mut self, tokens: impl IntoIterator<Item = Token>, failure: Failure) {
        self.complete(tokens, || Answer::Failed(failure));
    }

    /// Answers all `tokens` with what `answer` returns.
    pub(crate) fn complete(
        &mut self,
        tokens: impl IntoIterator<Item = Token>,
        answer: impl Fn() -> Answer,
    ) {
        let completions = tokens.into_iter().map(|token| Completion { token, answer: answer() });
        self.completions.extend(completions);
    }
}

/// One unit of work for the WAL thread. Queued jobs are written together and synced once.
#[derive(Debug, Default)]
pub struct WalJob {
    /// Consecutive numbers from 1 on; reported back by [`crate::Event::WalDone`].
    pub job: u64,
    /// New entries, which replace any with the same or a higher index.
    pub entries: Vec<raftpb::Entry>,
    /// The hard state after them.
    pub hard_state: Option<raftpb::HardState>,
    /// A raft snapshot: its `.snap` file, to be written before everything else, and its WAL record.
    pub snapshot: Option<(raftpb::Snapshot, walpb::Snapshot)>,
    /// Whether a sync must precede [`crate::Event::WalDone`].
    pub must_sync: bool,
    /// Segments that hold only entries at or below this index may be removed.
    pub release_to: Option<u64>,
    /// Entries that stay nevertheless, unless they fill the disk.
    pub held: Option<HeldEntries>,
}

/// The entries that a follower needs after its snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldEntries {
    /// They begin after this index.
    pub after: u64,
    /// Their size.
    pub bytes: u64,
}

impl WalJob {
    /// Appends the job to the log. The caller writes the `.snap` file before and syncs afterwards.
    ///
    /// A crash may leave any prefix of the records, and each prefix has to be a valid log. Therefore the record of a
    /// leader's snapshot comes before the hard state that commits it, and before entries, which would have no
    /// predecessor without it; and the hard state between the two does not commit entries that are still to come.
    pub fn append_to(&self, wal: &mut Wal) -> Result<(), Fault> {
        if let Some((_, record)) = &self.snapshot {
            wal.append_snapshot_record(record)?;
            if let Some(state) = self.hard_state.filter(|_| !self.entries.is_empty()) {
                let commit = state.commit.min(record.index);
                wal.append(&[], Some(&raftpb::HardState { commit, ..state }))?;
            }
        }
        let mut written = 0;
        for place in 0..self.entries.len() {
            if let Some(state) = self.hard_state_before(place) {
                wal.append(&self.entries[written..place], Some(&state))?;
                written = place;
            }
        }
        wal.append(&self.entries[written..], self.hard_state.as_ref())?;
        self.release(wal)
    }

    /// Removes the segments that are not needed. Like a view of the database, a follower may keep as
    /// much space as the disk has left.
    pub fn release(&self, wal: &mut Wal) -> Result<(), Fault> {
        let Some(index) = self.release_to else { return Ok(()) };
        let Some(HeldEntries { after, bytes }) = self.held else { return wal.release_to(index) };
        let available_bytes = wal.available_bytes()?;
        if bytes <= available_bytes {
            return wal.release_to(index.min(after));
        }
        tracing::warn!(
            kept_bytes = bytes,
            available_bytes,
            "removing log entries that a slow follower needs, before they fill the disk; it will \
             get another snapshot"
        );
        wal.release_to(index)
    }

    /// Returns the hard state that has to precede a membership change. A log that kept two changes without the commit of the
    /// first would let the member campaign among voters whose majority need not overlap the current one.
    fn hard_state_before(&self, place: usize) -> Option<raftpb::HardState> {
        let rest = &self.entries[place..];
        // Term 1 adds the first members, which count only together.
        if rest[0].r#type() == raftpb::EntryType::EntryNormal || rest[0].term == 1 {
            return None;
        }
        let state = self.hard_state?;
        // Later entries of the job may replace earlier ones.
        let unwritten = rest.iter().map(|entry| entry.index).min()?;
        Some(raftpb::HardState { commit: state.commit.min(unwritten - 1), ..state })
    }
}

/// Committed entries to be read with [`storage::wal::read_entries`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRead {
    /// The first index, and the one after the last.
    pub range: Range<u64>,
    /// The approximate number of bytes to return; at least one entry in any case.
    pub bytes_max: usize,
}

/// The answer to one waiting caller.
#[derive(Debug)]
pub struct Completion {
    /// The waiting caller.
    pub token: Token,
    /// The answer.
    pub answer: Answer,
}

/// Answers to callers.
#[derive(Debug)]
pub enum Answer {
    /// The proposal was committed and applied here.
    Applied(Outcome),
    /// The read may proceed: everything acknowledged before it was requested is applied here.
    ReadReady,
    /// The answer to a keep-alive.
    KeptAlive {
        /// The granted TTL in seconds, or 0 if the lease is unknown.
        ttl: i64,
        /// The store's revision before the renewal.
        revision: i64,
    },
    /// A lease's times in seconds.
    TimeToLive {
        /// The remaining time, or −1 if the lease is unknown.
        ttl: i64,
        /// The granted TTL, or 0 if the lease is unknown.
        granted_ttl: i64,
        /// Attached keys, unordered.
        keys: Vec<Bytes>,
    },
    /// All leases by remaining time; shared by all callers that requested them at the same time.
    Leases(Arc<[i64]>),
    /// The keys of a lease, unordered; none for an unknown lease.
    LeaseKeys(Vec<Bytes>),
    /// The backend's file was rewritten.
    Defragmented,
    /// Why the backend's file could not be rewritten. The file is unchanged.
    DefragmentAbandoned(String),
    /// The requested member is the leader now.
    LeaderMoved,
    /// The state in the snapshot is now the state of this member.
    SnapshotInstalled,
    /// The request failed.
    Failed(Failure),
}

/// Why a request has failed. The service maps these to status codes and texts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Failure {
    /// A bound is reached: on pending proposals by count or bytes, on bytes of the log that are not durable or not
    /// committed, or on committed entries that are not applied.
    TooManyRequests,
    /// No result within the timeout.
    TimedOut,
    /// No result within the timeout, and the leader changed in that time.
    TimedOutLeaderFail,
    /// No result within the timeout, and the quorum was unreachable.
    TimedOutConnectionLost,
    /// The leader changed during a read.
    LeaderChanged,
    /// There is no leader.
    NoLeader,
    /// This member sends its clients to other members.
    Shedding(Shedding),
    /// Only the leader can do this, and this member is not the leader.
    NotLeader,
    /// The target of a leadership transfer is not a voter, or its disk is stalled.
    NoTransferee,
    /// The target of a leadership transfer did not become leader within the timeout.
    TransferTimedOut,
    /// The snapshot is older than this member's state, or not meant for it.
    SnapshotRejected,
    /// The learner to be promoted is too far behind.
    LearnerNotReady,
    /// The learner to be promoted is not a member.
    MemberNotFound,
    /// This member is not the primary lessor, or no longer.
    NotPrimary,
    /// The caller has gone away before raft was given its proposal, which is never applied.
    Withdrawn,
    /// The member is stopping.
    Stopped,
}

/// Why a member stops.
#[derive(Debug)]
pub enum Stop {
    /// It was requested.
    Requested,
    /// The member was removed from the cluster.
    Removed,
    /// The promotion of this replica was ordered. Its next start carries that out.
    Promotion,
    /// Another cluster goes on without this member.
    LeftBehind(identity::LeftBehind),
    /// This lone voter may be a second cluster.
    Paused,
    /// The member's own disk or data failed: nothing more is acknowledged.
    Fault(machine::Fault),
    /// The member's log has lost entries. The last backend jobs record that for its next start.
    LostEntries(LostEntries),
    /// The member's data is not that of the majority. The last backend jobs record that for its next start.
    Differs(Difference),
    /// A job of the disk has made no progress for this long. The process has to exit without touching the disk.
    Stalled(Duration),
}

/// A log that ends before an entry which its member has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the log of this member ends with entry {last}, but the member has acknowledged entry {acknowledged} to the leader: \
     its data was lost, or put back to an older copy, or a second process has run on a clone of its disk; stop any such \
     process, then remove this member from the cluster and add it again with an empty data directory"
)]
pub struct LostEntries {
    /// The last index of the log.
    pub last: u64,
    /// The index that the leader knows the member to have had.
    pub acknowledged: u64,
}

/// How the data of a member differs from that of the majority.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Difference {
    /// The hashes of their keys differ.
    #[error(
        "this member has other keys than the majority (members {}): it was restored from another snapshot or by another \
         tool, the members were put back to copies of different moments, or they have diverged before; {}",
        .majority.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(", "),
        remedy::DIFFERENT
    )]
    Keys {
        /// The voters that agree with each other.
        majority: Vec<u64>,
    },
    /// A leader insists on entries in the place of committed ones.
    #[error(
        "the leader {leader:x} lacks entries that this member has committed: the majority was put back to older copies, and \
         this member has the newer data; {}",
        remedy::DIFFERENT
    )]
    Log {
        /// The leader.
        leader: u64,
    },
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use storage::mem::MemDisk;
    use storage::{Disk, wal};

    use storage::LogPosition;

    use super::*;

    const DIR: &str = "wal";
    const SEGMENT: &str = "wal/0000000000000000-0000000000000000.wal";
    const OPTIONS: wal::Options = wal::Options { segment_bytes: 1 << 16, segments_max: 5 };

    fn entries(range: Range<u64>, term: u64) -> Vec<raftpb::Entry> {
        let entry = |index| raftpb::Entry { index, term, ..Default::default() };
        range.map(entry).collect()
    }

    /// Returns the offsets at which records end between two offsets of a segment.
    fn ends(bytes: &[u8], from: u64, to: u64) -> Vec<u64> {
        let mut ends = vec![from];
        while let Some(at) = ends.last().copied().filter(|at| *at < to) {
            let head = usize::try_from(at).expect("a short segment");
            let length = bytes[head..head + 8].try_into().expect("eight bytes");
            let length = u64::from_le_bytes(length);
            let padding = if length >> 63 == 1 { length >> 56 & 7 } else { 0 };
            ends.push(at + 8 + (length & ((1 << 56) - 1)) + padding);
        }
        assert_eq!(ends.last(), Some(&to));
        ends
    }

    #[test]
    fn a_follower_keeps_segments_until_they_are_larger_than_the_free_space() {
        let disk = Arc::new(MemDisk::new().with_available_bytes(1 << 20));
        let identity = proto::etcdserverpb::Metadata { node_id: 1, cluster_id: 2 };
        let mut log = Wal::create(disk, Path::new(DIR), identity, OPTIONS).expect("new");
        for index in 1..=10 {
            let data = vec![7; 1 << 16].into();
            let entry = raftpb::Entry { index, term: 1, data, ..Default::default() };
            log.append(&[entry], None).expect("room");
        }
        for (bytes, is_kept) in [(1 << 20, true), (2 << 20, false)] {
            let held = Some(HeldEntries { after: 1, bytes });
            let job = WalJob { release_to: Some(10), held, ..WalJob::default() };
            job.release(&mut log).expect("a disk");
            assert_eq!(log.stats().removed == 0, is_kept, "{bytes} bytes");
        }
    }

    #[test]
    fn each_prefix_of_a_snapshot_record_and_its_entries_is_a_log() {
        // A snapshot ahead of the log, and one in place of an entry of another term.
        for index in [8, 5] {
            let disk = MemDisk::new();
            let identity = proto::etcdserverpb::Metadata { node_id: 1, cluster_id: 2 };
            let shared: Arc<dyn Disk> = Arc::new(disk.clone());
            let mut log = Wal::create(shared, Path::new(DIR), identity, OPTIONS).expect("new");
            let state = raftpb::HardState { term: 1, vote: 1, commit: 3 };
            log.append(&entries(1..6, 1), Some(&state)).expect("room");
            log.sync().expect("a disk");
            let from = log.stats().segment_used_bytes;
            let conf_state = Some(raftpb::ConfState { voters: vec![1], ..Default::default() });
            let record = walpb::Snapshot { index, term: 2, conf_state };
            let job = WalJob {
                entries: entries(index + 1..index + 3, 2),
                hard_state: Some(raftpb::HardState { term: 2, vote: 0, commit: index + 1 }),
                snapshot: Some((raftpb::Snapshot::default(), record)),
                ..WalJob::default()
            };
            job.append_to(&mut log).expect("room");
            log.sync().expect("a disk");
            let whole = disk.contents(Path::new(SEGMENT)).expect("it was written");
            let ends = ends(&whole, from, log.stats().segment_used_bytes);
            assert_eq!(ends.len(), 6, "a snapshot record, a state, two entries, a state");
            for (written, end) in ends.into_iter().enumerate() {
                let mut bytes = whole.clone();
                bytes[usize::try_from(end).expect("short")..].fill(0);
                let disk = MemDisk::new();
                disk.insert(Path::new(SEGMENT), bytes);
                let newest =
                    wal::newest_snapshot_record(&disk, Path::new(DIR)).expect("snapshot records");
                let start = newest.unwrap_or_default();
                let is_committed = written >= 2;
                assert_eq!(start.index, if is_committed { index } else { 0 }, "{written} records");
                let disk = Arc::new(disk);
                let recovered =
                    Wal::recover(disk, Path::new(DIR), LogPosition::from(&start), OPTIONS);
                let (_, recovered) = recovered.unwrap_or_else(|fault| panic!("{written}: {fault}"));
                let last = recovered.entries.last().map_or(start.index, |entry| entry.index);
                let expected = [5, 5, index, index + 1, index + 2, index + 2][written];
                assert_eq!(last, expected, "{written} records of a snapshot at {index}");
            }
        }
    }

    #[test]
    fn a_membership_change_follows_the_commit_of_what_is_written_for_good() {
        use raftpb::EntryType::{EntryConfChange as Change, EntryNormal as Normal};
        let (entries, expected): (Vec<_>, Vec<_>) = [
            (Change, 1, 2, None),
            (Change, 2, 3, Some(2)),
            (Normal, 2, 4, None),
            (Change, 2, 5, Some(3)),
            (Normal, 3, 4, None),
            (Change, 3, 5, Some(4)),
            (Normal, 3, 6, None),
            (Change, 3, 7, Some(5)),
        ]
        .into_iter()
        .map(|(kind, term, index, commit)| {
            (raftpb::Entry { r#type: kind.into(), term, index, ..Default::default() }, commit)
        })
        .unzip();
        let hard_state = Some(raftpb::HardState { term: 3, vote: 0, commit: 5 });
        let job = WalJob { entries, hard_state, ..WalJob::default() };
        for (place, commit) in expected.into_iter().enumerate() {
            assert_eq!(job.hard_state_before(place).map(|it| it.commit), commit, "{place}");
        }
    }
}
