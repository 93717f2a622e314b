//! The scenario of a seed: the configuration of the members, the load, and the faults.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use machine::watch;
use node::{
    AutoCompaction, BackendConfig, Bootstrap, Config, HealthConfig, Identity, InitialMember,
    Limits, RaftConfig, SnapshotConfig,
};
use rpc::budget::Budget;
use rpc::fair_queue::{Bounds, THREAD_UNITS};
use service::corruption;
use service::queues::{Queues, Sizes};

use crate::disk::Loss;
use crate::rng::Rng;
use crate::serving_thread::Settings;

/// The time between ticks.
pub const TICK: Duration = Duration::from_millis(100);

/// The minimum TTL in seconds.
pub const TTL_MIN: i64 = 1;

/// A fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A process dies.
    Kill,
    /// One machine loses power.
    Crash,
    /// All machines lose power.
    CrashAll,
    /// A machine loses power after this many more syncs.
    CutAtSync(u32),
    /// The sync after this many more fails.
    FailSync(u32),
    /// The write after this many more fails.
    FailWrite(u32),
    /// The disk is full after this many more bytes.
    Full(u64),
    /// A member is stopped in order.
    Stop,
    /// A process is paused.
    Pause(Duration),
    /// A disk is slow.
    SlowDisk(Duration),
    /// Calls to a disk do not return for this long.
    HungDisk(Hang, Duration),
    /// A member cannot receive, or cannot send, or both.
    Isolate(Isolation, Duration),
    /// The leader's peer port refuses connections, as if its process had ended, while a client renews a lease there.
    Refuse(Duration),
    /// The leader's network drops packets, and its connections deliver them afterwards.
    Hold(Duration),
    /// The members are split into two groups.
    Split(Duration),
    /// All members of a zone are lost for some time.
    LoseZone {
        /// Whether they keep running.
        is_cut_off: bool,
        /// For how long.
        time: Duration,
    },
    /// The leader is asked to transfer leadership.
    MoveLeader,
    /// A member receives a forged message with this term.
    ForgedTerm(u64),
}

/// The threads whose calls to the disk do not return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hang {
    /// The WAL thread.
    Wal,
    /// The backend thread.
    Backend,
    /// Both, and those that read.
    Everything,
}

/// The direction in which an isolated member is cut off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// Both directions.
    Whole,
    /// It does not receive messages.
    Deaf,
    /// Its messages are lost.
    Mute,
}

/// Behavior of the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network {
    /// The longest usual delay, in microseconds.
    pub delay_max: u64,
    /// Lost messages, per thousand.
    pub lost_permille: u64,
    /// Duplicated messages, per thousand.
    pub doubled_permille: u64,
    /// Messages with a hundredfold delay, per thousand.
    pub late_permille: u64,
}

/// Numbers of clients of the v2 API; zeros if the members do not serve it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct V2Clients {
    /// Those that send requests.
    pub clients: usize,
    /// Those that wait for changes.
    pub waits: usize,
}

/// The scenario of one seed.
#[derive(Debug)]
pub struct Scenario {
    /// The configurations of the initial members.
    pub configs: Vec<Config>,
    /// How much faster each member's clock is, per thousand; members that join later begin with the
    /// first value again.
    pub drifts: Vec<i32>,
    /// The network.
    pub network: Network,
    /// How members serve clients.
    pub serving: Settings,
    /// Number of clients.
    pub clients: usize,
    /// Number of watch streams.
    pub streams: usize,
    /// Number of clients that wait for locks and elections.
    pub sessions: usize,
    /// Clients of the v2 API.
    pub v2: V2Clients,
    /// Number of requests.
    pub requests: u64,
    /// The longest pause between two requests of a client, in microseconds.
    pub pause_max: u64,
    /// The longest usual duration of a disk job, in microseconds.
    pub disk_pause_max: u64,
    /// The faults, in reverse order.
    pub faults: Vec<Fault>,
    /// Number of membership changes.
    pub changes: u32,
    /// Number of clients that request them concurrently.
    pub admins: usize,
    /// Starts with another fault, in percent.
    pub bad_starts: u64,
    /// Whether bits are flipped on a disk at the end.
    pub is_damaged: bool,
}

impl Scenario {
    /// Draws the scenario of `seed`: a single member for every fourth seed, otherwise up to seven
    /// members.
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed).fork(1);
        let v2 = v2_clients(seed);
        let members =
            if seed.is_multiple_of(4) { 1 } else { rng.pick(&[1, 2, 3, 3, 3, 3, 4, 5, 5, 7]) };
        let is_cluster = members > 1;
        let may_change = is_cluster || rng.chance(40);
        let faults = (0..rng.within(2..7)).map(|_| draw_fault(&mut rng, is_cluster)).collect();
        let base = config(seed, &mut rng);
        let requests = if is_cluster { rng.within(100..260) } else { rng.within(120..360) };
        Self {
            configs: with_health(
                seed,
                (1..=members).map(|number| for_member(&base, number, members)).collect(),
            ),
            drifts: (0..7).map(|_| drift(&mut rng)).collect(),
            network: Network {
                delay_max: rng.pick(&[300, 2_000, 20_000, 120_000]),
                lost_permille: rng.pick(&[0, 0, 5, 50, 200]),
                doubled_permille: rng.pick(&[0, 0, 50]),
                late_permille: rng.pick(&[0, 0, 10]),
            },
            serving: serving(&mut rng, v2.clients > 0, queues(seed)),
            clients: rng.index(6) + 2,
            streams: rng.index(3) + 1,
            sessions: rng.pick(&[0, 0, 2, 3, 4, 5]),
            v2,
            requests,
            pause_max: rng.pick(&[2_000, 20_000, 100_000]),
            disk_pause_max: rng.pick(&[500, 5_000, 60_000]),
            faults: if members > 2 { with_leader_faults(seed, faults) } else { faults },
            changes: if may_change && rng.chance(40) { count(&mut rng, 9) } else { 0 },
            admins: rng.index(3) + 1,
            bad_starts: rng.pick(&[0, 20, 40]),
            is_damaged: rng.chance(25),
        }
    }
}

impl Scenario {
    /// Describes the scenario; the text depends only on the seed.
    pub fn description(&self) -> String {
        let Self { configs, drifts, network, clients, streams, requests, faults, changes, .. } =
            self;
        let settings = configs.first().map(|config| (&config.wal, config.snapshots));
        format!(
            "{} members, {settings:?}, clocks {drifts:?}, {network:?}, {clients} clients, {streams} streams, {requests} requests, \
             {changes} changes, {faults:?}",
            configs.len()
        )
    }
}

/// Adds refused connections to a third of the seeds, and held ones to half of them.
fn with_leader_faults(seed: u64, mut faults: Vec<Fault>) -> Vec<Fault> {
    let mut rng = Rng::new(seed).fork(41);
    if rng.chance(33) {
        let time = rng.micros(500_000..6_000_000);
        faults.insert(rng.index(faults.len() + 1), Fault::Refuse(time));
    }
    if rng.chance(50) {
        let time = rng.micros(1_000_000..6_000_000);
        faults.insert(rng.index(faults.len() + 1), Fault::Hold(time));
    }
    faults
}

/// Draws the priorities of the members, and when a stalled one exits.
fn with_health(seed: u64, mut configs: Vec<Config>) -> Vec<Config> {
    let mut rng = Rng::new(seed).fork(13);
    // The first configuration is the base of other scenarios, too.
    for config in &mut configs[1..] {
        config.health.priority = rng.pick(&[0, 1, 1, 1, 2]);
        config.health.stall_exit = rng.chance(50).then_some(Duration::from_secs(5));
    }
    configs
}

/// Draws the clients of the v2 API, which a fifth of the seeds have.
fn v2_clients(seed: u64) -> V2Clients {
    let mut rng = Rng::new(seed).fork(4);
    if !rng.chance(20) {
        return V2Clients::default();
    }
    V2Clients { clients: 1 + rng.index(4), waits: 1 + rng.index(5) }
}

fn drift(rng: &mut Rng) -> i32 {
    rng.pick(&[-25, -3, 0, 0, 3, 25])
}

/// Returns the configuration of member `number` of `members`.
pub fn for_member(base: &Config, number: u64, members: u64) -> Config {
    let members = (1..=members).map(|each| {
        let (name, peer_urls) = (name_of(each), vec![url_of(each)]);
        InitialMember { name, peer_urls }
    });
    let bootstrap = Bootstrap { members: members.collect(), ..base.bootstrap.clone() };
    Config { bootstrap, ..named(base, number) }
}

/// Returns the configuration of a member that joins a cluster as `identity`.
pub fn for_joining(base: &Config, number: u64, identity: Identity) -> Config {
    let bootstrap = Bootstrap { joins: Some(identity), ..base.bootstrap.clone() };
    Config { bootstrap, ..named(base, number) }
}

/// Returns the peer URL of member `number`.
pub fn url_of(number: u64) -> String {
    format!("http://m{number}:2380")
}

fn name_of(number: u64) -> String {
    format!("m{number}")
}

fn named(base: &Config, number: u64) -> Config {
    Config {
        name: name_of(number),
        client_urls: vec![format!("http://m{number}:2379")],
        data_dir: PathBuf::from(format!("/m{number}.etcd")),
        raft: RaftConfig { seed: base.raft.seed.wrapping_add(number), ..base.raft },
        ..base.clone()
    }
}

fn draw_fault(rng: &mut Rng, is_cluster: bool) -> Fault {
    if is_cluster && rng.chance(60) {
        let time = rng.micros(50_000..6_000_000);
        return match rng.below(15) {
            0..3 => Fault::Pause(time),
            3 => Fault::SlowDisk(time),
            4 | 5 => Fault::Isolate(Isolation::Whole, time),
            6 => Fault::Isolate(Isolation::Deaf, time),
            7 => Fault::Isolate(Isolation::Mute, time),
            8 | 9 => Fault::Split(time),
            10 => Fault::MoveLeader,
            // Some outlast the request timeout.
            11..14 => {
                Fault::HungDisk(rng.pick(&[Hang::Wal, Hang::Backend, Hang::Everything]), 2 * time)
            }
            _ => Fault::CrashAll,
        };
    }
    match rng.below(14) {
        0 => Fault::Kill,
        1 | 2 => Fault::Crash,
        3..7 => Fault::CutAtSync(count(rng, 12)),
        7 => Fault::FailSync(count(rng, 12)),
        8 => Fault::FailWrite(count(rng, 30)),
        9 => Fault::Full(rng.within(0..64 << 10)),
        10 => Fault::Full(rng.within(0..1 << 20)),
        11 | 12 => Fault::ForgedTerm(forged_term(rng)),
        _ => Fault::Stop,
    }
}

/// A term that no election reaches, near the limits at which such terms are treated differently.
fn forged_term(rng: &mut Rng) -> u64 {
    let base = rng.pick(&[1 << 20, 1 << 62, 1 << 63, (1 << 63) + (1 << 28), u64::MAX - 5]);
    base + rng.below(5)
}

/// Returns a small number below `end`.
pub fn count(rng: &mut Rng, end: u64) -> u32 {
    u32::try_from(rng.below(end)).unwrap_or(0)
}

/// Draws how much a crash loses.
pub fn loss(rng: &mut Rng) -> Loss {
    Loss {
        lost_percent: rng.pick(&[0, 20, 50, 80, 100]),
        torn_percent: rng.pick(&[0, 30, 80]),
        seed: rng.word(),
    }
}

/// Returns the configuration that all members share.
fn config(seed: u64, rng: &mut Rng) -> Config {
    Config {
        name: String::new(),
        client_urls: Vec::new(),
        data_dir: PathBuf::new(),
        wal_dir: None,
        wal: storage::wal::Options {
            segment_bytes: rng.pick(&[1 << 10, 2 << 10, 16 << 10, 64_000_000]),
            segments_max: rng.pick(&[1, 1, 2, 5]),
        },
        bootstrap: Bootstrap {
            members: Vec::new(),
            cluster_token: "etcd-cluster".to_owned(),
            joins: None,
        },
        forces_new_cluster: false,
        site: node::Site::default(),
        repair: node::RepairConfig::default(),
        raft: RaftConfig { tick: TICK, seed, ..RaftConfig::default() },
        health: HealthConfig::default(),
        snapshots: SnapshotConfig {
            count: rng.pick(&[5, 20, 60, 10_000]),
            catch_up_entries: rng.pick(&[0, 10, 40, 5_000]),
            log_bytes_max: rng.pick(&[0, 4 << 10, 32 << 20]),
        },
        renews_at_once: true,
        proposals: Limits { count_max: rng.pick(&[4, 1 << 16]), ..Limits::default() },
        auto_compaction: AutoCompaction::Off,
        machine: machine::Options {
            cache_bytes: rng.pick(&[4 << 10, 32 << 20]),
            tail_bytes_max: rng.pick(&[2 << 10, 64 << 10, 64 << 20]),
            // A part of the seeds applies entries a few keys at a time.
            slice_keys: if seed.is_multiple_of(4) { 1 + (seed / 4 % 8) as usize } else { 4096 },
            // Likewise, revisions are long from their second to their fifth deletion on.
            revision_bytes_max: if seed.is_multiple_of(2) {
                (seed / 2 % 4) as usize * 300
            } else {
                4 << 20
            },
            quota_bytes: rng.pick(&[0, 0, 0, 0, 30 << 10]),
            journal_changes_min: rng.pick(&[10, 100, 100_000]),
            compaction_batch: rng.pick(&[2, 20, 1000]),
            full_compaction_bytes_max: if seed.is_multiple_of(3) { u64::MAX } else { 0 },
            lease: machine::lease::Options {
                ttl_min: TTL_MIN,
                clock_step: TICK,
                ..machine::lease::Options::default()
            },
            ..machine::Options::default()
        },
        backend: BackendConfig {
            options: storage::backend::Options {
                cache_bytes: 1 << 20,
                verified_bytes_max: rng.pick(&[0, 0, 0, u64::MAX]),
                training_bytes: rng.pick(&[0, 8 << 10, 8 << 10, 2 << 20]),
                step_bytes: rng.pick(&[500, 8 << 10, 4 << 20]),
            },
            commit_interval: Duration::from_millis(rng.pick(&[20, 200, 2_000])),
            trickle_interval: BackendConfig::default().trickle_interval,
            commit_bytes: rng.pick(&[1 << 10, 4 << 20]),
            checkpoint_interval: Duration::from_millis(rng.pick(&[50, 500, 60_000])),
            scrub_interval: rng.pick(&[None, Some(Duration::from_secs(3))]),
            scrub_pause: TICK,
            // Short, so that crashes happen during steps rather than between them.
            compaction_pause: Duration::from_millis(10),
            defragment_pause: Duration::from_millis(10),
            defragment_at_start: None,
        },
        unix_ms: 0,
    }
}

/// Draws the sizes of queues: in most seeds so small that a few clients have to wait.
fn queues(seed: u64) -> Sizes {
    let mut rng = Rng::new(seed).fork(9);
    let calls_max = rng.pick(&[4, 1 << 16, 1 << 16]);
    Sizes {
        log: Bounds { calls_max, ..Bounds::of(rng.pick(&[2, 4, 512, 512])) },
        thread: Bounds::of(rng.pick(&[1, 4, THREAD_UNITS])),
        forwarded: Bounds { calls_max, ..Bounds::of(rng.pick(&[1, 16])) },
    }
}

fn serving(rng: &mut Rng, v2: bool, queues: Sizes) -> Settings {
    let raft = RaftConfig { tick: TICK, ..RaftConfig::default() };
    let corruption = corruption::Settings {
        all: Some(Duration::from_millis(rng.pick(&[200, 2_000]))),
        compactions: Some(Duration::from_millis(rng.pick(&[200, 2_000]))),
        timeout: Duration::from_secs(1),
    };
    Settings {
        options: service::Options {
            request_bytes_max: 1_536 << 10,
            txn_ops_max: 128,
            watch: hub(rng),
            watch_progress_interval: Duration::from_millis(rng.pick(&[300, 1_000, 600_000])),
            election_timeout: raft.election_timeout(),
            request_timeout: raft.request_timeout(),
            // Each process gets its own of these two.
            responses: Budget::new(0),
            queues: Arc::new(Queues::new(0, queues)),
            blocking_threads_max: rng.pick(&[1, 4]),
            slow_apply: Duration::MAX,
            slow_call: Duration::MAX,
            reports_defragmenting: false,
            strict_reconfig_check: rng.chance(50),
            learners_max: 1,
            v2,
            v2_history: None,
            quota_bytes: 0,
            auth: service::AuthOptions::default(),
        },
        queues,
        batches_max: rng.pick(&[2, 8, 4096]),
        rejected_permille: rng.pick(&[0, 0, 0, 20]),
        // The comparison after a start needs no setting.
        corruption: Some(if rng.chance(20) {
            corruption
        } else {
            corruption::Settings { all: None, compactions: None, ..corruption }
        }),
    }
}

fn hub(rng: &mut Rng) -> watch::Options {
    watch::Options {
        queue_bytes_max: rng.pick(&[300, 4 << 10, 4 << 20]),
        queue_answers_max: rng.pick(&[2, 8, 1 << 15]),
        recent_bytes_max: rng.pick(&[0, 2 << 10, 1 << 20]),
        catch_up_watchers_max: rng.pick(&[1, 512]),
        catch_up_bytes_max: rng.pick(&[200, 2 << 20]),
        revision_bytes_max: rng.pick(&[20, 4 << 20]),
    }
}
