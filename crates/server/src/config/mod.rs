//! Configuration: command line, environment and file → one immutable, validated [`Config`].
//!
//! The rules are etcd's (`docs/reference/compatibility.md`): a configuration file replaces all other sources; without one,
//! setting a flag and its variable is an error. Unsupported settings are refused at the start and never ignored
//! silently, with etcd's texts and exit codes. Features that are not built yet are listed in `unsupported`.
//!
//! [`load`] is the only entry point. It receives arguments and environment, and reads only the
//! configuration file, the file of root's password, the number of processors and, for a default
//! URL, this machine's address. It does not log, because the logger is configured here: log lines
//! are returned as [`Notice`]s.

mod audit;
mod backup;
mod bootstrap;
mod command_line;
mod data_dir;
mod document;
mod environment;
pub(crate) mod equal;
mod exit;
mod features;
mod file;
mod flag;
mod help;
mod ignored;
mod load;
mod notices;
mod old_names;
mod report;
mod resolve;
mod restrictions;
mod root;
mod secrets;
mod table;
mod validate;
mod values;

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use port::config::{AllowList, Tls};
use process::logging;
use process::spans::Tracing;

pub use process::logging::Notice;
pub use proto::url::{Scheme, Url, UrlError, texts};
pub use service::ETCD_VERSION;

pub use self::backup::{Backup, Restore};
pub use audit::Audit;
pub use bootstrap::{
    BootstrapError, NAMES_PAUSE, NAMES_TIMEOUT, Resolve, equal as equal_urls, members_in,
    patient_resolver, print_members,
};
pub use exit::Exit;
pub use features::{Feature, FeatureGates, Stage};
pub use help::{on as help_on, overview, own_version};
pub use load::{Environment, Loaded, is_called_etcd, load};
pub use resolve::default_serving_threads;
pub use root::Root;
pub(crate) use secrets::loggable_arguments;
pub use table::names as flag_names;
pub use validate::tls_versions;

/// The maximum number of serving threads. Callers are identified by one byte for their thread, and one value is for the
/// peer thread.
pub const SERVING_THREADS_MAX: usize = 255;

/// The `Git SHA` in versions and log lines.
pub const BUILD: &str = concat!("quorate-", env!("CARGO_PKG_VERSION"));

/// What the user of `cargo dev` has to know before measuring or deploying that binary.
pub const BUILD_WARNING: Option<&str> = if cfg!(debug_assertions) {
    Some("this build is unoptimized; for real load, use `cargo build --release`")
} else {
    None
};

/// The complete, validated configuration of a member.
#[derive(Debug, Clone)]
pub struct Config {
    /// This member's name.
    pub name: String,
    /// The data directory; never empty.
    pub data_dir: PathBuf,
    /// A separate directory for the WAL.
    pub wal_dir: Option<PathBuf>,
    /// Listen and advertise URLs.
    pub urls: Urls,
    /// How the cluster is found and formed.
    pub cluster: Cluster,
    /// Raft's clock and log.
    pub raft: Raft,
    /// The store and its maintenance.
    pub store: Store,
    /// Limits of client requests and connections.
    pub limits: Limits,
    /// Sockets and HTTP.
    pub http: Http,
    /// TLS of clients and peers.
    pub tls: Tls,
    /// Users' tokens and passwords.
    pub auth: Auth,
    /// Metrics, profiling, tracing, warnings.
    pub monitoring: Monitoring,
    /// The log of the process.
    pub logging: logging::Options,
    /// Feature gates.
    pub features: FeatureGates,
    /// Bounds of memory and parallelism; Quorate's own flags.
    pub memory: Memory,
    /// The continuous backup, if there is one.
    pub backup: Option<Backup>,
    /// What a member without data restores.
    pub restore: Option<Restore>,
}

/// Listen and advertise URLs; each list sorted by text.
#[derive(Debug, Clone)]
pub struct Urls {
    /// Peer traffic.
    pub listen_peer: Vec<Url>,
    /// Client gRPC, and HTTP unless `listen_client_http` is given.
    pub listen_client: Vec<Url>,
    /// Client HTTP only.
    pub listen_client_http: Vec<Url>,
    /// Metrics and health only.
    pub listen_metrics: Vec<Url>,
    /// Peer URLs that are published to the cluster.
    pub advertise_peer: Vec<Url>,
    /// Client URLs that are published to the cluster.
    pub advertise_client: Vec<Url>,
}

/// How the cluster is found and formed.
#[derive(Debug, Clone)]
pub struct Cluster {
    /// `name=url,…` as configured; empty if the members are discovered. See [`Config::bootstrap_members`].
    pub initial: String,
    /// Whether a new cluster is formed or an existing one joined.
    pub state: ClusterState,
    /// Part of the hash for member and cluster ids.
    pub token: String,
    /// Discovery through another etcd cluster.
    pub discovery: Option<Discovery>,
    /// Whether the members are to be found by v2 discovery, which is gone.
    pub asks_for_v2_discovery: bool,
    /// Discovery through DNS.
    pub discovery_srv: Option<DiscoverySrv>,
    /// Refuse reconfigurations that would lose the quorum.
    pub strict_reconfig_check: bool,
    /// What the member repairs by itself.
    pub auto_repair: node::AutoRepair,
    pub repair_client_port: RepairClientPort,
    /// The maximum number of learners.
    pub learners_max: usize,
    /// Remove all other members at the start.
    pub force_new: bool,
    /// This member's zone and role.
    pub site: node::Site,
    /// Time between two checks whether a downgrade is complete.
    pub downgrade_check_interval: Duration,
}

/// Whether a new cluster is formed or an existing one joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterState {
    /// Form a new cluster.
    New,
    /// Join a running cluster.
    Existing,
}

/// Discovery through another etcd cluster.
#[derive(Debug, Clone)]
pub struct Discovery {
    /// The token all members share.
    pub token: String,
    /// Time for one request.
    pub request_timeout: Duration,
    /// How to connect to the cluster.
    pub client: client::Config,
}

/// Discovery through DNS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoverySrv {
    /// The domain.
    pub domain: String,
    /// Suffix of the service name.
    pub service_name: String,
    /// The name servers; empty for those of the system.
    pub servers: Vec<SocketAddr>,
}

/// Raft's clock and log.
#[derive(Debug, Clone)]
pub struct Raft {
    /// One tick, and one heartbeat.
    pub heartbeat_interval: Duration,
    /// Time without a leader after which an election starts; at least five heartbeats.
    pub election_timeout: Duration,
    /// Fast-forward the election clock at start.
    pub initial_election_tick_advance: bool,
    /// Ask for votes before an election.
    pub pre_vote: bool,
    /// Reactions to a bad disk, and the priority as a leader.
    pub health: node::HealthConfig,
    /// Applied entries between snapshots.
    pub snapshot_count: u64,
    /// Entries that are kept after a snapshot for slow followers.
    pub snapshot_catchup_entries: u64,
    /// Snapshot files kept; `None` keeps all.
    pub snapshots_max: Option<usize>,
    /// WAL files kept; `None` keeps all.
    pub wals_max: Option<usize>,
}

impl Raft {
    /// Ticks without a leader after which an election starts.
    pub fn election_ticks(&self) -> usize {
        let ticks = self.election_timeout.as_millis() / self.heartbeat_interval.as_millis().max(1);
        usize::try_from(ticks).unwrap_or(usize::MAX)
    }

    /// The timeout of a request: time for queues and disk, and two elections.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }
}

/// The store and its maintenance.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent flags")]
pub struct Store {
    /// Size limit in bytes; `None` is without limit.
    pub quota_bytes: Option<u64>,
    /// Maximum time before the write-behind tail is committed.
    pub batch_interval: Option<Duration>,
    /// Do not sync files: unsafe.
    pub unsafe_no_fsync: bool,
    /// Keep memory from being swapped.
    pub memory_mlock: bool,
    /// Defragment at the start if that frees at least as many bytes.
    pub bootstrap_defrag_threshold_bytes: Option<u64>,
    /// Automatic compaction.
    pub auto_compaction: AutoCompaction,
    /// Whether that is the default of the v2 API, which also compacts by size.
    pub has_v2_retention: bool,
    /// Maximum number of revisions that one step of a compaction deletes.
    pub compaction_batch_limit: usize,
    /// Pause between two steps.
    pub compaction_sleep_interval: Duration,
    /// Whether values are compressed in the database.
    pub compresses_values: bool,
    /// Interval at which all pages of the database are verified; `None` is off.
    pub scrub_interval: Option<Duration>,
    /// Interval at which data is compared with peers; `None` is off.
    pub corrupt_check_interval: Option<Duration>,
    /// Interval at which compaction hashes are compared, with the gate `CompactHashCheck`.
    pub compact_hash_check_interval: Duration,
}

/// Automatic compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Never.
    Off,
    /// Keep revisions that are younger than this.
    Periodic(Duration),
    /// Keep this many revisions.
    Revisions(i64),
}

/// Limits of client requests and connections.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Operations in one transaction.
    pub txn_ops_max: usize,
    /// Bytes of one request.
    pub request_bytes_max: usize,
    /// Streams of one HTTP/2 connection.
    pub concurrent_streams_max: u32,
    /// Minimum interval of a client's pings, which is disconnected if it sends more; `None` allows all.
    pub keepalive_interval_min: Option<Duration>,
    /// Interval of pings to clients; `None` sends none.
    pub keepalive_interval: Option<Duration>,
    /// Timeout of a ping to a client; `None` sends none.
    pub keepalive_timeout: Option<Duration>,
    /// Interval of progress notifications to idle watchers.
    pub watch_progress_interval: Duration,
}

/// Sockets and HTTP.
#[derive(Debug, Clone)]
pub struct Http {
    /// Serve the JSON gateway.
    pub grpc_gateway: bool,
    /// Serve the v2 API.
    pub v2: bool,
    /// Origins that browsers may call from.
    pub cors: AllowList,
    /// `Host` headers accepted without TLS.
    pub host_whitelist: AllowList,
    /// Set `SO_REUSEPORT` on listeners.
    pub reuse_port: bool,
}

/// Whether the client port takes connections while the member repairs itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairClientPort {
    /// Open only where a liveness probe may depend on the port.
    Auto,
    Closed,
    Open,
}

/// Users' tokens and passwords.
#[derive(Debug, Clone)]
pub struct Auth {
    /// Kind of token.
    pub token: TokenKind,
    /// Cost of password hashes, from 4 to 31.
    pub bcrypt_cost: u32,
    /// Validity of a simple token.
    pub token_ttl: Duration,
    /// Set if the member enables authentication before it serves.
    pub root: Option<Root>,
    /// Why the member must not serve a cluster without authentication.
    refusal_if_open: Option<String>,
}

impl Auth {
    /// Fails if the environment has a password, but authentication is not enabled.
    pub(crate) fn check(&self, is_enabled: bool) -> Result<(), Exit> {
        match &self.refusal_if_open {
            Some(refusal) if !is_enabled => Err(Exit::start_failed(refusal.clone())),
            Some(_) | None => Ok(()),
        }
    }
}

/// Kind of auth token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenKind {
    /// Random, and known only to the member that created it.
    Simple,
    /// Signed. Contains the options after `jwt,`, which `jwt` reads.
    Jwt(String),
}

/// Metrics, profiling, tracing, warnings.
#[derive(Debug, Clone)]
pub struct Monitoring {
    /// The audit log, if there is one.
    pub audit: Option<Audit>,
    /// Export histograms of gRPC calls, too.
    pub extensive_metrics: bool,
    /// Where spans go, if they are exported.
    pub tracing: Option<Tracing>,
    /// Slower applies are logged.
    pub warning_apply_duration: Duration,
    /// Slower unary requests are logged.
    pub warning_unary_request_duration: Duration,
}

/// Limits of memory and parallelism. These flags are Quorate's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// What the process may use in all, at its start.
    pub limit_bytes: usize,
    /// Where that limit comes from.
    pub limit_source: process::memory::Source,
    /// Cache of decoded values.
    pub value_cache_bytes: usize,
    /// Cache of the storage engine.
    pub engine_cache_bytes: usize,
    /// Applied records that wait for their commit. When it is full, applying waits.
    pub write_behind_bytes: usize,
    /// The factor by which that may grow with the database.
    pub write_behind_growth_max: usize,
    /// Applied log entries in memory for slow followers.
    pub catchup_memory_bytes: usize,
    /// Events that are buffered for one watch stream before it reads them from history.
    pub watch_buffer_bytes: usize,
    /// Large responses that wait for their clients.
    pub answer_memory_bytes: usize,
    /// What that may grow to when the limit is raised.
    pub answer_memory_bytes_max: usize,
    /// Serving threads, at least one.
    pub serving_threads: usize,
    /// Proposals that may be in flight.
    pub proposals_in_flight_max: usize,
    /// Bytes of proposals that may be in flight.
    pub proposals_in_flight_bytes_max: usize,
}
