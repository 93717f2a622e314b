//! Converts the configuration to the options of each part.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use machine::lease;
use node::{AutoCompaction, Bootstrap, FirstStart, InitialMember, RaftConfig, SnapshotConfig};
use port::http::limits::Limits;
use port::http::partial_request::{PARTIAL_REQUEST_BYTES_MAX, PartialRequests};
use port::listen::serving_thread::BLOCKING_THREADS_MAX;
use process::{descriptors, memory};
use rpc::budget::Budget;
use rpc::fair_queue::{Bounds, THREAD_UNITS};
use service::queues::{Queues, Sizes};
use service::{AuthOptions, HistoryBound, Seed, SignedTokens, corruption};

use crate::config::{self, BootstrapError, Config, Feature, TokenKind, texts};
use crate::jwt::{self, WebTokens};
use crate::runtime::parallel_recovery;

/// A message may be this much longer than `--max-request-bytes`.
const MESSAGE_MARGIN_BYTES: usize = 512 << 10;
/// Longest messages for which incomplete requests have room: a connection gets half of it, and a form of v2 is three times
/// as long, in a buffer that grows by doubling.
const PARTIAL_MESSAGES_MIN: usize = 12;
/// Units of the log's queue, unless `--proposals-in-flight-max` is very low or raised.
const LOG_UNITS: usize = 512;
/// Proposals that `--proposals-in-flight-max` has to allow for each further unit.
const PROPOSALS_PER_LOG_UNIT: usize = 128;
/// A start verifies all of a database of up to this size, which takes a fraction of a second.
const VERIFIED_BYTES_MAX: u64 = 64 << 20;
/// A start replays so many changes in a few milliseconds. Without a minimum, an idle member with a
/// small store would rewrite its checkpoint every few seconds.
const CONVENIENT_CHANGES_MIN: u64 = 4096;
/// Enough for an operator to type the grant that follows a revocation.
const REGRANT_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the options of the services. `responses` bounds the memory for responses.
pub fn services(config: &Config, responses: Budget) -> Result<service::Options, jwt::Error> {
    let signed_tokens = match &config.auth.token {
        TokenKind::Simple => None,
        TokenKind::Jwt(options) => {
            let tokens: Arc<dyn SignedTokens> = Arc::new(WebTokens::new(options)?);
            Some(tokens)
        }
    };
    let given = &config.limits;
    Ok(service::Options {
        request_bytes_max: given.request_bytes_max,
        txn_ops_max: given.txn_ops_max,
        watch: machine::watch::Options {
            queue_bytes_max: config.memory.watch_buffer_bytes,
            ..machine::watch::Options::default()
        },
        watch_progress_interval: given.watch_progress_interval,
        election_timeout: config.raft.election_timeout,
        request_timeout: config.raft.request_timeout(),
        responses,
        queues: Arc::new(queues(config)),
        blocking_threads_max: BLOCKING_THREADS_MAX,
        slow_apply: config.monitoring.warning_apply_duration,
        slow_call: config.monitoring.warning_unary_request_duration,
        strict_reconfig_check: config.cluster.strict_reconfig_check,
        learners_max: config.cluster.learners_max,
        reports_defragmenting: config.features.is_enabled(Feature::StopGRPCServiceOnDefrag),
        v2: config.http.v2,
        v2_history: config
            .store
            .quota_bytes
            .filter(|_| config.store.has_v2_retention)
            .map(HistoryBound::new),
        quota_bytes: quota(config),
        auth: AuthOptions {
            bcrypt_cost: config.auth.bcrypt_cost,
            token_ttl: config.auth.token_ttl,
            regrant_timeout: REGRANT_TIMEOUT,
            seed: seed(),
            signed_tokens,
            initial_root: config.auth.root.as_ref().map(|root| Arc::clone(&root.user)),
        },
    })
}

fn queues(config: &Config) -> Queues {
    let given = &config.memory;
    let calls_max = given.proposals_in_flight_max;
    let bytes_max = given.proposals_in_flight_bytes_max;
    let log = Bounds { units: log_units(calls_max), calls_max, bytes_max };
    let usual = Bounds::of(THREAD_UNITS);
    let [calls_max, bytes_max] =
        [usual.calls_max, usual.bytes_max].map(|bound| memory::fit(bound, given.limit_bytes));
    let thread = Bounds { calls_max, bytes_max, ..usual };
    let units = descriptors::member_connections_max(descriptors::limit(), given.serving_threads);
    let sizes = Sizes { log, thread, forwarded: Bounds { units, ..thread } };
    // One more for the peer thread.
    Queues::new(given.serving_threads.max(1) + 1, sizes)
}

fn log_units(proposals_max: usize) -> usize {
    // Below the node's own bound, which refuses whoever comes next, also the member itself.
    (proposals_max / PROPOSALS_PER_LOG_UNIT).max(LOG_UNITS).min(proposals_max.div_ceil(2))
}

/// Returns random bytes of the operating system.
pub(crate) fn seed() -> Seed {
    let mut seed = Seed::default();
    // Not from the TLS library, which takes 40 ms to prepare its own generator.
    getrandom::fill(&mut seed.0).expect("the system has random bytes");
    seed
}

pub(crate) fn random() -> u64 {
    u64::from_le_bytes(*seed().0.first_chunk().expect("a seed is longer"))
}

/// Returns the limits of client connections.
pub fn connections(config: &Config) -> Limits {
    let given = &config.limits;
    let message_bytes_max = given.request_bytes_max + MESSAGE_MARGIN_BYTES;
    Limits {
        message_bytes_max,
        concurrent_streams_max: given.concurrent_streams_max,
        ping_interval_min: given.keepalive_interval_min.unwrap_or_default(),
        keepalive_interval: given.keepalive_interval.unwrap_or_default(),
        keepalive_timeout: given.keepalive_timeout.unwrap_or(Duration::MAX),
        partial_requests: partial_requests(message_bytes_max, config.memory.limit_bytes),
        responses: Budget::fair(config.memory.answer_memory_bytes),
    }
}

/// Returns the memory for incomplete requests in a process that may use `memory_bytes`.
pub fn partial_requests(message_bytes_max: usize, memory_bytes: usize) -> PartialRequests {
    let least =
        PARTIAL_MESSAGES_MIN.saturating_mul(message_bytes_max).min(PARTIAL_REQUEST_BYTES_MAX);
    PartialRequests::new(memory::fit(PARTIAL_REQUEST_BYTES_MAX, memory_bytes).max(least))
}

fn quota(config: &Config) -> i64 {
    let Some(bytes) = config.store.quota_bytes else { return -1 };
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Returns the options of the node; `unix_ms` is the time of the start. With `joins`, the member joins an existing
/// cluster instead of forming one. If it `is_initialized`, it has a log that describes its cluster, and the flags that
/// do so are ignored.
pub fn node(
    config: &Config,
    is_initialized: bool,
    unix_ms: u64,
) -> Result<node::Config, BootstrapError> {
    let owned = |urls: &[config::Url]| texts(urls).into_iter().map(str::to_owned).collect();
    let members = if is_initialized {
        // Needed only if the first start ended before anything was written. They are not checked again, and no names
        // are resolved.
        config.initial_members().unwrap_or_default()
    } else {
        config.bootstrap_members()?
    };
    let members = members
        .into_iter()
        .map(|(name, urls)| InitialMember { name, peer_urls: owned(&urls) })
        .collect();
    Ok(node::Config {
        name: config.name.clone(),
        client_urls: owned(&config.urls.advertise_client),
        data_dir: config.data_dir.clone(),
        wal_dir: config.wal_dir.clone(),
        wal: storage::wal::Options {
            segments_max: config.raft.wals_max.unwrap_or(0),
            ..Default::default()
        },
        bootstrap: Bootstrap { members, cluster_token: config.cluster.token.clone(), joins: None },
        forces_new_cluster: config.cluster.force_new,
        repair: node::RepairConfig {
            mode: config.cluster.auto_repair,
            peer_urls: owned(&config.urls.advertise_peer),
            first_start: first_start(config),
            listen_time: listen_time(config),
            decided: node::Decided::default(),
        },
        raft: RaftConfig {
            tick: config.raft.heartbeat_interval,
            election_ticks: u32::try_from(config.raft.election_ticks()).unwrap_or(u32::MAX),
            pre_vote: config.raft.pre_vote,
            hasten_first_election: config.raft.initial_election_tick_advance,
            seed: random(),
        },
        site: config.cluster.site.clone(),
        health: config.raft.health,
        snapshots: SnapshotConfig {
            count: config.raft.snapshot_count,
            catch_up_entries: config.raft.snapshot_catchup_entries,
            log_bytes_max: config.memory.catchup_memory_bytes,
        },
        renews_at_once: config.features.is_enabled(Feature::FastLeaseKeepAlive),
        proposals: node::Limits {
            count_max: config.memory.proposals_in_flight_max,
            bytes_max: config.memory.proposals_in_flight_bytes_max,
        },
        auto_compaction: match config.store.auto_compaction {
            config::AutoCompaction::Off => AutoCompaction::Off,
            config::AutoCompaction::Periodic(period) => AutoCompaction::Periodic(period),
            config::AutoCompaction::Revisions(kept) => AutoCompaction::Revision(kept),
        },
        machine: machine(config),
        backend: backend(config),
        unix_ms,
    })
}

/// No other machine calls a loopback address, so a first try or a test starts at once. A caller still stops it later.
fn listen_time(config: &Config) -> Duration {
    let is_local = |url: &config::Url| {
        url.is_local() || url.host().parse().is_ok_and(|address: IpAddr| address.is_unspecified())
    };
    let listens = config.cluster.auto_repair == node::AutoRepair::Full
        || !config.urls.advertise_peer.iter().all(is_local);
    let may_found = config.cluster.state == config::ClusterState::New;
    if listens && may_found { config.raft.election_timeout } else { Duration::ZERO }
}

fn first_start(config: &Config) -> FirstStart {
    let restores = config.restore.is_some();
    match config.cluster.state {
        config::ClusterState::Existing => FirstStart::Joins,
        config::ClusterState::New if restores => FirstStart::Restores,
        config::ClusterState::New => FirstStart::Forms,
    }
}

/// Returns the settings of the backup. Reads its key file, and does not contact its store.
pub fn backup(
    config: &Config,
    given: &config::Backup,
    environment: &config::Environment,
) -> Result<backup::ship::Settings, backup::Error> {
    Ok(backup::ship::Settings {
        store: backup::Store::open(&given.location, environment)?,
        keys: backup::Keys::read(given.key_file.as_deref())?,
        interval: given.interval,
        snapshot_interval: given.snapshot_interval,
        retention: given.retention,
        buffer_bytes: given.buffer_bytes,
        token: config.cluster.token.clone(),
        record: Some(config.data_dir.join("member/backup-url")),
    })
}

/// Returns when data is compared with other members.
pub fn corruption(config: &Config) -> corruption::Settings {
    let compares_compactions = config.features.is_enabled(Feature::CompactHashCheck);
    corruption::Settings {
        all: config.store.corrupt_check_interval,
        compactions: compares_compactions.then_some(config.store.compact_hash_check_interval),
        timeout: config.raft.request_timeout(),
    }
}

/// Returns the options of the machine.
pub fn machine(config: &Config) -> machine::Options {
    let heartbeat = config.raft.heartbeat_interval;
    let ticks = u32::try_from(config.raft.election_ticks()).unwrap_or(u32::MAX);
    let ttl_min = (heartbeat * (3 * ticks / 2)).as_millis().div_ceil(1000);
    let defaults = machine::Options::default();
    let compares_compactions = config.features.is_enabled(Feature::CompactHashCheck);
    machine::Options {
        full_compaction_bytes_max: if compares_compactions {
            u64::MAX
        } else {
            defaults.full_compaction_bytes_max
        },
        cache_bytes: config.memory.value_cache_bytes as u64,
        tail_bytes_max: config.memory.write_behind_bytes,
        tail_growth_max: config.memory.write_behind_growth_max,
        quota_bytes: quota(config),
        compaction_batch: config.store.compaction_batch_limit,
        convenient_changes_min: CONVENIENT_CHANGES_MIN,
        learners_max: config.cluster.learners_max,
        lease: lease::Options {
            ttl_min: i64::try_from(ttl_min).unwrap_or(i64::MAX),
            // One tick is due and one may be late: see `RaftConfig::lease_step`.
            clock_step: 2 * heartbeat,
            revoke_retry: config.raft.request_timeout(),
            checkpoints: config.features.is_enabled(Feature::LeaseCheckpoint),
            revokes_in_flight_max: log_units(config.memory.proposals_in_flight_max).div_ceil(2),
            ..lease::Options::default()
        },
        recovery_pipeline: parallel_recovery::in_parallel,
        import_pipeline: parallel_recovery::in_parallel,
        ..defaults
    }
}

/// Returns the options of the backend.
pub fn backend(config: &Config) -> node::BackendConfig {
    let defaults = node::BackendConfig::default();
    node::BackendConfig {
        options: storage::backend::Options {
            cache_bytes: config.memory.engine_cache_bytes as u64,
            verified_bytes_max: VERIFIED_BYTES_MAX,
            training_bytes: if config.store.compresses_values {
                defaults.options.training_bytes
            } else {
                0
            },
            ..defaults.options
        },
        commit_interval: config.store.batch_interval.unwrap_or(defaults.commit_interval),
        // A backup ships commits, and tells times apart only as finely as they follow each other.
        trickle_interval: defaults
            .trickle_interval
            .filter(|_| config.store.batch_interval.is_none() && config.backup.is_none()),
        commit_bytes: defaults.commit_bytes.min(config.memory.write_behind_bytes / 2),
        checkpoint_interval: defaults.checkpoint_interval,
        scrub_interval: config.store.scrub_interval,
        scrub_pause: defaults.scrub_pause,
        compaction_pause: config.store.compaction_sleep_interval,
        defragment_pause: defaults.defragment_pause,
        defragment_at_start: config.store.bootstrap_defrag_threshold_bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_proposals_raise_the_units_of_the_log_and_only_very_few_lower_them() {
        assert_eq!([1, 100, 4096, 65_536, 1 << 20].map(log_units), [1, 50, 512, 512, 8192]);
    }
}
