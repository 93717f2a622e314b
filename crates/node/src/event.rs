//! What goes into a node. The shell and the simulator create events; [`crate::Node::handle`] is the only consumer.

use std::ops::Add;
use std::time::Duration;

use bytes::Bytes;
use proto::raftpb;

/// Identifies a waiting caller. Opaque to the node: the shell encodes its serving thread and slot in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Token(pub u64);

/// Time since the process started, from a monotonic clock.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Now(pub Duration);

impl Now {
    /// Returns the time that has passed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for Now {
    type Output = Self;

    fn add(self, rhs: Duration) -> Self {
        Self(self.0 + rhs)
    }
}

/// One input of the member.
#[derive(Debug)]
pub enum Event {
    /// Time has passed. Due every [`crate::RaftConfig::tick`]; late or missing ticks only cause delays.
    Tick {
        /// The current time.
        now: Now,
    },
    /// Requests for the log, one batch per event-loop turn of a serving thread.
    Propose(Vec<Proposal>),
    /// A membership change.
    ProposeConfChange {
        /// `data` is an encoded `raftpb.ConfChange` whose id equals the proposal's.
        proposal: Proposal,
        /// The learner that the change promotes to a voter: only the leader knows whether it has caught up.
        promotes: Option<u64>,
    },
    /// The request ids of proposals whose callers have gone away. Those that wait for a leader fail with
    /// [`crate::Failure::Withdrawn`]; others are not affected.
    Withdraw(Vec<u64>),
    /// Transfers leadership from this member to another one; answered by [`crate::Answer::LeaderMoved`].
    MoveLeader {
        /// The waiting caller.
        token: Token,
        /// The member that is to become leader.
        to: u64,
    },
    /// Linearizable reads that wait for a read index, one batch per event-loop turn of a serving thread.
    Read(Vec<Token>),
    /// Lease requests that the leader answers from memory.
    Lease(Vec<LeaseRequest>),
    /// Messages from other members.
    Step(Vec<raftpb::Message>),
    /// Another member's [`crate::Effects::report`].
    PeerReport {
        /// The id of that member.
        peer: u64,
        /// The report.
        report: Box<raftpb::HealthReport>,
    },
    /// Messages to another member are being lost.
    PeerUnreachable {
        /// The id of that member.
        peer: u64,
    },
    /// A snapshot from the leader, whose database has been converted to a backend next to the current one; answered by
    /// [`crate::Answer::SnapshotInstalled`]. The next one may follow only after this one is answered.
    InstallSnapshot {
        /// The waiting caller.
        token: Token,
        /// The leader's message.
        message: Box<raftpb::Message>,
        /// The state in the snapshot.
        prepared: Box<PreparedState>,
    },
    /// The result of sending a snapshot; follows each message that has one.
    SnapshotSent {
        /// The receiver.
        peer: u64,
        /// Whether the receiver has accepted it.
        is_done: bool,
    },
    /// Another member's process has ended: its streams were closed, and its port refuses connections.
    PeerDisconnected {
        /// The id of that member.
        peer: u64,
    },
    /// All other members were asked for their release, which happens on the leader only.
    PeerVersions {
        /// The lowest release, or `None` if at least one member did not answer.
        lowest: Option<machine::membership::Version>,
    },
    /// Another member reports that this one has been removed from the cluster, which is permanent.
    RemovedFromCluster {
        /// The id of the member that reports it.
        by: u64,
        /// The history of that member.
        history: machine::History,
        /// Whether that member has a leader.
        has_leader: bool,
    },
    /// The process at the address of a member says that it belongs to another cluster.
    PeerOfOtherCluster {
        /// The member's id.
        peer: u64,
    },
    /// A thread has worked since the last tick, so its job may be long, but does not hang.
    DiskProgress(DiskThread),
    /// The WAL thread has finished all jobs up to and including `job`.
    WalDone {
        /// The last finished job.
        job: u64,
        /// The duration of the sync, if there was one. A fault means that nothing since the previous report may be durable.
        result: Result<Option<Duration>, storage::Fault>,
    },
    /// Entries were read from the WAL ([`crate::Effects::log_reads`]).
    LogRead {
        /// The first requested index.
        index: u64,
        /// The entries found; empty if the WAL no longer has them.
        result: Result<Vec<raftpb::Entry>, storage::Fault>,
    },
    /// The backend thread has finished a job.
    BackendDone(machine::BackendDone),
    /// Rewrites the backend's file without its free space; answered by [`crate::Answer::Defragmented`].
    Defragment(Token),
    /// Some followers have not been sent the commit index for [`crate::COMMIT_DELAY_MAX`].
    SendCommit,
    /// Stops the member in order: it transfers leadership if possible, then sets [`crate::Effects::stop`].
    Stop,
}

impl Event {
    /// Returns the callers that wait for an answer.
    pub(crate) fn into_callers(self) -> Vec<Token> {
        match self {
            Self::Propose(proposals) => proposals.iter().map(|proposal| proposal.token).collect(),
            Self::Read(tokens) => tokens,
            Self::Lease(requests) => requests.iter().map(|request| request.token).collect(),
            Self::ProposeConfChange { proposal: Proposal { token, .. }, .. }
            | Self::MoveLeader { token, .. }
            | Self::Defragment(token)
            | Self::InstallSnapshot { token, .. } => vec![token],
            Self::Tick { .. }
            | Self::Withdraw(_)
            | Self::Step(_)
            | Self::PeerReport { .. }
            | Self::DiskProgress(_)
            | Self::PeerUnreachable { .. }
            | Self::SnapshotSent { .. }
            | Self::PeerDisconnected { .. }
            | Self::PeerVersions { .. }
            | Self::RemovedFromCluster { .. }
            | Self::PeerOfOtherCluster { .. }
            | Self::WalDone { .. }
            | Self::LogRead { .. }
            | Self::BackendDone(_)
            | Self::SendCommit
            | Self::Stop => Vec::new(),
        }
    }
}

/// The threads that use the disk for the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskThread {
    /// For [`crate::Effects::wal`].
    Wal,
    /// For [`crate::Effects::backend`].
    Backend,
    /// For [`crate::Effects::log_reads`].
    LogRead,
}

/// One request for the log.
#[derive(Debug)]
pub struct Proposal {
    /// The caller that waits for the outcome.
    pub token: Token,
    /// The request id, unique in the cluster ([`crate::RequestIds`]), equal to `header.ID` inside `data`.
    pub id: u64,
    /// An encoded `InternalRaftRequest`.
    pub data: Bytes,
}

/// One lease request that is answered from the lessor's memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseRequest {
    /// The waiting caller.
    pub token: Token,
    /// What is requested.
    pub kind: LeaseRequestKind,
}

/// The kinds of [`LeaseRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseRequestKind {
    /// Renews the lease.
    KeepAlive {
        /// The lease.
        id: i64,
    },
    /// Returns the remaining time and optionally the attached keys.
    TimeToLive {
        /// The lease.
        id: i64,
        /// Whether to list its keys.
        keys: bool,
    },
    /// Lists all leases.
    Leases,
    /// Lists the keys that are attached to the lease as of the last entry applied here.
    Keys {
        /// The lease.
        id: i64,
    },
    /// The same for the check of a renewal. It does not wait for the end of a long entry, because
    /// the lease would expire meanwhile.
    KeysForRenewal {
        /// The lease.
        id: i64,
    },
}

/// The state in a snapshot from the leader.
#[derive(Debug)]
pub struct PreparedState {
    /// The machine recovered from it.
    pub machine: machine::Machine,
    /// Its backend, in a file next to the current one.
    pub backend: storage::backend::Backend,
}
