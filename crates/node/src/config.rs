//! The settings of a node. The shell derives them from its flags.

use std::path::PathBuf;
use std::time::Duration;

use identity::{AutoRepair, CatchUp, FirstStart, Identity};
use machine::MarkSet;
use storage::datadir::DataDir;

use crate::{AutoCompaction, HealthConfig, Limits, Site};

/// All settings of a node.
#[derive(Debug, Clone)]
pub struct Config {
    /// This member's name; at the first start, one of [`Bootstrap::members`].
    pub name: String,
    /// The URLs at which clients reach this member; published through the log.
    pub client_urls: Vec<String>,
    /// Its zone and role.
    pub site: Site,
    /// The data directory, which holds `member/`.
    pub data_dir: PathBuf,
    /// The directory of the WAL, if not `member/wal`.
    pub wal_dir: Option<PathBuf>,
    /// Settings of the WAL.
    pub wal: storage::wal::Options,
    /// The cluster to create if there is no WAL yet; ignored otherwise.
    pub bootstrap: Bootstrap,
    /// Whether to remove all other members at this start, for a cluster whose majority is permanently lost.
    pub forces_new_cluster: bool,
    /// What the member repairs by itself.
    pub repair: RepairConfig,
    /// Settings of raft.
    pub raft: RaftConfig,
    /// Reactions to a bad disk, and the priority as a leader.
    pub health: HealthConfig,
    /// Settings of raft snapshots and the log.
    pub snapshots: SnapshotConfig,
    /// Whether a known lease is renewed immediately, even if entries committed before are not applied yet.
    pub renews_at_once: bool,
    /// Bounds on pending proposals.
    pub proposals: Limits,
    /// Automatic compaction.
    pub auto_compaction: AutoCompaction,
    /// Settings of the machine.
    pub machine: machine::Options,
    /// Settings of the backend.
    pub backend: BackendConfig,
    /// The start of the process, in milliseconds since 1970.
    pub unix_ms: u64,
}

impl Config {
    /// Returns the paths of the member's files, without touching the disk.
    pub(crate) fn directories(&self) -> DataDir {
        DataDir::locate(&self.data_dir, self.wal_dir.as_deref())
    }

    /// Returns the advertised peer URLs, and those under which the member may be known because its cluster was formed with them.
    pub(crate) fn own_urls(&self) -> Vec<String> {
        let initial = self.bootstrap.members.iter().filter(|member| member.name == self.name);
        let mut urls = self.repair.peer_urls.clone();
        urls.extend(initial.flat_map(|member| member.peer_urls.clone()));
        urls.sort_unstable();
        urls.dedup();
        urls
    }

    /// Returns the settings of the machine, whose leases follow the ticks of raft.
    pub fn machine_options(&self) -> machine::Options {
        let mut options = self.machine.clone();
        options.lease.clock_step = self.raft.lease_step();
        options
    }
}

/// Settings of repairs.
#[derive(Debug, Default, Clone)]
pub struct RepairConfig {
    /// What the member repairs.
    pub mode: AutoRepair,
    /// The URLs at which other members reach this one.
    pub peer_urls: Vec<String>,
    /// How a member with an empty directory may begin.
    pub first_start: FirstStart,
    /// For how long it listens for callers before it founds a cluster.
    pub listen_time: Duration,
    /// What [`crate::startup`] has decided.
    pub decided: Decided,
}

/// The results of a start's decision that no setting expresses.
#[derive(Debug, Default, Clone, Copy)]
pub struct Decided {
    /// The force marks in the journal, and the member that they belong to.
    pub inherited: Option<(Identity, MarkSet)>,
    /// The origin of the cluster that the member joins, or 0. An old cluster may have the same IDs,
    /// and must not get the vote of a member that has joined its restore.
    pub origin: u32,
    /// Lets the member start although its log has lost entries.
    pub catch_up: Option<CatchUp>,
}

/// The cluster that a new member is part of.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Bootstrap {
    /// All members, in any order. Without any, the member founds no cluster.
    pub members: Vec<InitialMember>,
    /// Distinguishes clusters with equal URLs.
    pub cluster_token: String,
    /// The identity of a member that joins an existing cluster, and receives its log from there.
    pub joins: Option<Identity>,
}

/// One member of [`Bootstrap`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialMember {
    /// Its name.
    pub name: String,
    /// The URLs at which other members reach it.
    pub peer_urls: Vec<String>,
}

/// Settings of raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftConfig {
    /// Time between [`crate::Event::Tick`]s, which is the heartbeat interval.
    pub tick: Duration,
    /// The number of ticks without a leader before an election.
    pub election_ticks: u32,
    /// Whether to ask for pre-votes before raising the term.
    pub pre_vote: bool,
    /// Whether the first election of the process may start before the end of the election timeout.
    pub hasten_first_election: bool,
    /// What election timeouts and request ids are derived from; random for each process.
    pub seed: u64,
}

impl RaftConfig {
    /// Returns the time without a leader before an election.
    pub fn election_timeout(&self) -> Duration {
        self.tick * self.election_ticks
    }

    /// Returns the maximum by which one tick advances the time of leases: the one that is due, and a late one.
    pub fn lease_step(&self) -> Duration {
        2 * self.tick
    }

    /// Returns the time between two ticks after which a leader has to confirm its leadership, as in etcd.
    pub fn pause_max(&self) -> Duration {
        3 * self.tick
    }

    /// Returns the time after which a request without an outcome fails.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout()
    }
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(100),
            election_ticks: 10,
            pre_vote: true,
            hasten_first_election: true,
            seed: 0,
        }
    }
}

/// Settings of the backend.
#[derive(Debug, Clone)]
pub struct BackendConfig {
    /// Settings of the storage engine.
    pub options: storage::backend::Options,
    /// The maximum time until applied entries are committed to the engine, except for a trickle.
    pub commit_interval: Duration,
    /// The time between the commits of a trickle of Kubernetes' heartbeats; `None` for no exception.
    pub trickle_interval: Option<Duration>,
    /// The size of the write-behind tail from which on a commit does not wait for the interval.
    pub commit_bytes: usize,
    /// The time between checkpoints of the key index, if it has changed enough.
    pub checkpoint_interval: Duration,
    /// The time between the beginnings of two scrubs; `None` for no scrubs.
    pub scrub_interval: Option<Duration>,
    /// The pause between two steps of a scrub.
    pub scrub_pause: Duration,
    /// The average pause between two steps of a compaction.
    pub compaction_pause: Duration,
    /// The average pause between two steps of a defragmentation. The default allows 1 GB/s,
    /// because one step copies a record and another verifies it.
    pub defragment_pause: Duration,
    /// The size of free space in the file from which on a start defragments it, if it ever does.
    pub defragment_at_start: Option<u64>,
}

impl Default for BackendConfig {
    fn default() -> Self {
        Self {
            options: storage::backend::Options::default(),
            commit_interval: Duration::from_millis(500),
            trickle_interval: Some(Duration::from_secs(10)),
            commit_bytes: 4 << 20,
            checkpoint_interval: Duration::from_mins(1),
            scrub_interval: None,
            scrub_pause: Duration::from_millis(400),
            compaction_pause: Duration::from_millis(25),
            defragment_pause: Duration::from_millis(2),
            defragment_at_start: None,
        }
    }
}

/// Settings of raft snapshots and the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotConfig {
    /// The number of entries between snapshot records in the WAL.
    pub count: u64,
    /// The number of applied entries that stay in the log for slow followers.
    pub catch_up_entries: u64,
    /// The size of the log in memory above which applied entries are dropped from it, even if followers may need them.
    pub log_bytes_max: usize,
}

impl Default for SnapshotConfig {
    fn default() -> Self {
        Self { count: 10_000, catch_up_entries: 5_000, log_bytes_max: 32 << 20 }
    }
}

/// The settings that a node needs after its start.
#[derive(Debug)]
pub(crate) struct MemberConfig {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) client_urls: Vec<String>,
    pub(crate) raft: RaftConfig,
    pub(crate) snapshots: SnapshotConfig,
    pub(crate) auto_repair: AutoRepair,
}

impl MemberConfig {
    pub(crate) fn new(id: u64, config: Config) -> Self {
        let Config { name, client_urls, raft, snapshots, repair, .. } = config;
        Self { id, name, client_urls, raft, snapshots, auto_repair: repair.mode }
    }
}
