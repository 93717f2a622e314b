//! Converts the values of flags to a [`Config`]: units, derived defaults, and etcd's substitutions.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use port::config::{AllowList, Tls, TlsInfo, TlsVersion};
use process::logging::{self, Level, Notice};
use process::spans::Tracing;
use process::{descriptors, memory};
use proto::url::Url;
use text::go_duration::GoDuration;

use super::exit::Exit;
use super::values::Values;
use super::{
    Auth, AutoCompaction, Cluster, ClusterState, Config, Discovery, DiscoverySrv, Http, Limits,
    Memory, Monitoring, Raft, RepairClientPort, SERVING_THREADS_MAX, Store, TokenKind, Urls,
};

const DEFAULT_NAME: &str = "default";
const DEFAULT_INITIAL_CLUSTER: &str = "default=http://localhost:2380";
const DEFAULT_PEER_URL: &str = "http://localhost:2380";
const DEFAULT_CLIENT_URL: &str = "http://localhost:2379";

const SNAPSHOT_COUNT_DEFAULT: u64 = 10_000;
const CATCHUP_ENTRIES_DEFAULT: u64 = 5000;
const TOKEN_SECONDS_DEFAULT: u64 = 300;
/// The minimum interval of keepalive pings.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(1);
const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;
const COMPACTION_BATCH_DEFAULT: usize = 8192;
/// Pause per compacted revision: 25 ms for a step of the default size, which allows 330,000 revisions per second.
const COMPACTION_SLEEP_PER_REVISION: Duration = Duration::from_nanos(3_050);
const WATCH_PROGRESS_DEFAULT: Duration = Duration::from_mins(10);
const WATCH_PROGRESS_MIN: Duration = Duration::from_millis(100);
/// Bytes of a response of the discovery cluster.
const DISCOVERY_RESPONSE_BYTES_MAX: usize = 8 << 20;
const WARNING_UNARY_DEFAULT: Duration = Duration::from_millis(300);

/// Builds the configuration. Returns an error if a value is out of range.
pub(super) fn config(
    values: &Values,
    from_command_line: bool,
    default_host: fn() -> Option<IpAddr>,
    notices: &mut Vec<Notice>,
) -> Result<Config, Exit> {
    let name = values.text("name");
    let mut urls = urls(values);
    let initial = initial_cluster(values, from_command_line);
    advertise_listed_urls(values, &initial, &mut urls);
    let initial = substitute_defaults(&name, &mut urls, initial, default_host, notices);
    let data_dir = super::data_dir::resolve(values, notices).map_err(Exit::start_failed)?;
    let memory = memory(values);
    let root = super::root::resolve(values).map_err(Exit::invalid)?;
    Ok(Config {
        cluster: cluster(values, initial),
        data_dir,
        wal_dir: values.path("wal-dir"),
        urls,
        raft: raft(values, notices),
        store: store(values).map_err(Exit::start_failed)?,
        limits: limits(values, notices),
        http: Http {
            grpc_gateway: values.bool("enable-grpc-gateway"),
            v2: values.bool("enable-v2"),
            cors: allow_list(values.words("cors"), AllowList::Only(BTreeSet::new())),
            host_whitelist: allow_list(values.words("host-whitelist"), AllowList::Any),
            reuse_port: values.bool("socket-reuse-port"),
        },
        tls: tls(values).map_err(Exit::invalid)?,
        auth: auth(values, root, notices).map_err(Exit::start_failed)?,
        monitoring: monitoring(values, super::audit::resolve(values).map_err(Exit::invalid)?),
        logging: logging(values).map_err(|error| Exit::invalid(error.to_string()))?,
        features: values.gates("feature-gates"),
        restore: super::backup::restore(values).map_err(Exit::invalid)?,
        backup: super::backup::resolve(values, memory.limit_bytes).map_err(Exit::invalid)?,
        memory,
        name,
    })
}

/// Returns the effective `initial-cluster`. Its default is ignored if the members are discovered.
pub(super) fn initial_cluster(values: &Values, from_command_line: bool) -> String {
    let text = values.text("initial-cluster");
    let discovers = !values.text("discovery-srv").is_empty()
        || !values.words("discovery-endpoints").is_empty()
        || (from_command_line && !values.text("discovery-srv-name").is_empty());
    let untouched = if from_command_line {
        !values.is_given("initial-cluster")
    } else {
        text == DEFAULT_INITIAL_CLUSTER
    };
    if discovers && untouched { String::new() } else { text }
}

/// Returns the options of the log, which are checked first.
pub(super) fn logging(values: &Values) -> Result<logging::Options, logging::OptionsError> {
    logging::Options::parse(&logging::RawOptions {
        logger: &values.text("logger"),
        level: &values.text("log-level"),
        format: &values.text("log-format"),
        is_format_given: values.is_given("log-format"),
        outputs: &values.words("log-outputs"),
        rotation: values
            .bool("enable-log-rotation")
            .then(|| values.text("log-rotation-config-json"))
            .as_deref(),
    })
}

/// Parses a TLS version; an empty text selects none.
pub(super) fn tls_version(text: &str) -> Result<Option<TlsVersion>, String> {
    match text {
        "" => Ok(None),
        "TLS1.2" => Ok(Some(TlsVersion::V12)),
        "TLS1.3" => Ok(Some(TlsVersion::V13)),
        _ => Err(format!("unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)")),
    }
}

fn urls(values: &Values) -> Urls {
    Urls {
        listen_peer: values.urls("listen-peer-urls"),
        listen_client: values.urls("listen-client-urls"),
        listen_client_http: values.urls("listen-client-http-urls"),
        listen_metrics: values.urls("listen-metrics-urls"),
        advertise_peer: values.urls("initial-advertise-peer-urls"),
        advertise_client: values.urls("advertise-client-urls"),
    }
}

/// Inserts this machine's address into default advertise URLs if the listener accepts on all addresses, and this
/// member's name and URLs into the default `initial-cluster`. Returns the latter.
fn substitute_defaults(
    name: &str,
    urls: &mut Urls,
    initial: String,
    default_host: fn() -> Option<IpAddr>,
    notices: &mut Vec<Notice>,
) -> String {
    let is_default = |advertised: &[Url], listen: &[Url], default: &str| {
        matches!(advertised, [one] if one.as_str() == default)
            && listen.first().is_some_and(|url| url.host() == "0.0.0.0")
    };
    let peer = is_default(&urls.advertise_peer, &urls.listen_peer, DEFAULT_PEER_URL);
    let client = is_default(&urls.advertise_client, &urls.listen_client, DEFAULT_CLIENT_URL);
    if (peer || client)
        && let Some(host) = default_host()
    {
        if peer {
            let port = urls.listen_peer[0].port();
            urls.advertise_peer = vec![urls.advertise_peer[0].with_host(host, port)];
        }
        if client {
            let port = urls.listen_client[0].port();
            urls.advertise_client = vec![urls.advertise_client[0].with_host(host, port)];
        }
        notices.push(
            Notice::new(Level::Info, "detected default host for advertise")
                .with("host", host.to_string()),
        );
    }
    if name == DEFAULT_NAME || initial != DEFAULT_INITIAL_CLUSTER {
        return initial;
    }
    let name = if name.is_empty() { DEFAULT_NAME } else { name };
    let members: Vec<_> = urls.advertise_peer.iter().map(|url| format!("{name}={url}")).collect();
    members.join(",")
}

/// Lets a member that joins without `--initial-advertise-peer-urls` advertise its URLs in `initial`.
/// The default URL may be that of another member on this machine.
fn advertise_listed_urls(values: &Values, initial: &str, urls: &mut Urls) {
    let is_default = matches!(&urls.advertise_peer[..], [one] if one.as_str() == DEFAULT_PEER_URL);
    if is_default
        && values.text("initial-cluster-state") == "existing"
        && let Ok(mut members) = super::bootstrap::members_in(initial)
        && let Some(listed) = members.remove(&values.text("name"))
    {
        urls.advertise_peer = listed;
    }
}

fn cluster(values: &Values, initial: String) -> Cluster {
    let endpoints = values.words("discovery-endpoints");
    let domain = values.text("discovery-srv");
    Cluster {
        initial,
        state: match values.text("initial-cluster-state").as_str() {
            "existing" => ClusterState::Existing,
            _ => ClusterState::New,
        },
        token: values.text("initial-cluster-token"),
        discovery: (!endpoints.is_empty()).then(|| discovery(values, endpoints)),
        asks_for_v2_discovery: !values.text("discovery").is_empty(),
        discovery_srv: (!domain.is_empty()).then(|| DiscoverySrv {
            domain,
            service_name: values.text("discovery-srv-name"),
            servers: values
                .words("discovery-srv-servers")
                .iter()
                .filter_map(|server| server.parse().ok())
                .collect(),
        }),
        site: node::Site {
            zone: values.text("zone"),
            role: if values.bool("arbiter") {
                node::MemberRole::Arbiter
            } else if values.bool("replica") {
                node::MemberRole::Replica
            } else {
                node::MemberRole::Ordinary
            },
        },
        strict_reconfig_check: values.bool("strict-reconfig-check"),
        auto_repair: match values.text("auto-repair").as_str() {
            "off" => node::AutoRepair::Off,
            "full" => node::AutoRepair::Full,
            _ => node::AutoRepair::Data,
        },
        repair_client_port: match values.text("repair-client-port").as_str() {
            "closed" => RepairClientPort::Closed,
            "open" => RepairClientPort::Open,
            _ => RepairClientPort::Auto,
        },
        learners_max: usize::try_from(values.signed("max-learners")).unwrap_or(0),
        force_new: values.bool("force-new-cluster"),
        downgrade_check_interval: values.duration("downgrade-check-time").or_zero(),
    }
}

fn discovery(values: &Values, endpoints: Vec<String>) -> Discovery {
    let tls = client::Tls {
        cert: values.path("discovery-cert"),
        key: values.path("discovery-key"),
        cacert: values.path("discovery-cacert"),
        server_name: None,
        skip_verify: values.bool("discovery-insecure-skip-tls-verify"),
    };
    // Like in etcd, `--discovery-insecure-transport` (the default) counts only if no file is given.
    let has_files = tls.cert.is_some() || tls.key.is_some() || tls.cacert.is_some();
    let is_insecure = values.bool("discovery-insecure-transport") && !has_files;
    let (user, password) = (values.text("discovery-user"), values.text("discovery-password"));
    let (user, password) = match user.split_once(':') {
        Some((user, within)) if password.is_empty() => (user.to_owned(), within.to_owned()),
        _ => (user, password),
    };
    Discovery {
        token: values.text("discovery-token"),
        request_timeout: values.duration("discovery-request-timeout").or_zero(),
        client: client::Config {
            dial_timeout: values.duration("discovery-dial-timeout").or_zero(),
            keepalive_time: values.duration("discovery-keepalive-time").or_zero(),
            keepalive_timeout: values.duration("discovery-keepalive-timeout").or_zero(),
            response_bytes_max: DISCOVERY_RESPONSE_BYTES_MAX,
            tls: (!is_insecure).then_some(tls),
            credentials: (!user.is_empty())
                .then_some(client::Credentials::Password { user, password }),
            ..client::Config::new(endpoints)
        },
    }
}

fn raft(values: &Values, notices: &mut Vec<Notice>) -> Raft {
    let mut default_if_zero = |name: &str, message: &'static str, default: u64| {
        let given = values.unsigned(name);
        if given == 0 {
            notices.push(Notice::new(Level::Info, message).with("updated", default));
            return default;
        }
        given
    };
    let snapshot_count = default_if_zero(
        "snapshot-count",
        "updating snapshot-count to default",
        SNAPSHOT_COUNT_DEFAULT,
    );
    let snapshot_catchup_entries = default_if_zero(
        "snapshot-catchup-entries",
        "updating snapshot catch-up entries to default",
        CATCHUP_ENTRIES_DEFAULT,
    );
    let all_if_zero = |name: &str| Some(values.count(name)).filter(|count| *count > 0);
    Raft {
        heartbeat_interval: Duration::from_millis(values.unsigned("heartbeat-interval")),
        election_timeout: Duration::from_millis(values.unsigned("election-timeout")),
        initial_election_tick_advance: values.bool("initial-election-tick-advance"),
        pre_vote: values.bool("pre-vote"),
        health: health(values),
        snapshot_count,
        snapshot_catchup_entries,
        snapshots_max: all_if_zero("max-snapshots"),
        wals_max: all_if_zero("max-wals"),
    }
}

pub(super) fn health(values: &Values) -> node::HealthConfig {
    let stall_timeout = if values.is_given("disk-stall-timeout") {
        values.duration("disk-stall-timeout").positive()
    } else {
        let election_timeout = Duration::from_millis(values.unsigned("election-timeout"));
        Some(node::HealthConfig::stall_timeout_default(election_timeout))
    };
    node::HealthConfig {
        priority: if values.bool("arbiter") {
            0
        } else {
            u32::try_from(values.unsigned("leader-priority")).unwrap_or(u32::MAX)
        },
        stall_timeout,
        stall_exit: values.duration("disk-stall-exit").positive(),
    }
}

/// Returns the default pause after a compaction step of `revisions`.
fn compaction_sleep(revisions: usize) -> Duration {
    u32::try_from(revisions)
        .map_or(Duration::MAX, |revisions| COMPACTION_SLEEP_PER_REVISION.saturating_mul(revisions))
}

/// Revisions that are kept with the v2 API, whose clients cannot compact and know no flag for it. etcd 2 kept 1,000 events. This is
/// enough for clients of v3, too: five minutes with 3,000 writes per second.
const V2_REVISIONS_KEPT: i64 = 1_000_000;

fn store(values: &Values) -> Result<Store, String> {
    let positive =
        |name: &str| usize::try_from(values.signed(name)).ok().filter(|count| *count > 0);
    let megabytes = values.unsigned("bootstrap-defrag-threshold-megabytes");
    let compaction_batch_limit =
        positive("compaction-batch-limit").unwrap_or(COMPACTION_BATCH_DEFAULT);
    let has_v2_retention =
        values.bool("enable-v2") && !values.is_given("auto-compaction-retention");
    Ok(Store {
        quota_bytes: match values.signed("quota-backend-bytes") {
            0 => Some(QUOTA_BYTES_DEFAULT),
            quota => u64::try_from(quota).ok(),
        },
        batch_interval: values.duration("backend-batch-interval").positive(),
        unsafe_no_fsync: values.bool("unsafe-no-fsync"),
        memory_mlock: values.bool("memory-mlock"),
        bootstrap_defrag_threshold_bytes: (megabytes > 0)
            .then(|| megabytes.saturating_mul(1 << 20)),
        auto_compaction: if has_v2_retention {
            AutoCompaction::Revisions(V2_REVISIONS_KEPT)
        } else {
            auto_compaction(
                &values.text("auto-compaction-mode"),
                &values.text("auto-compaction-retention"),
            )?
        },
        has_v2_retention,
        compaction_batch_limit,
        compaction_sleep_interval: values
            .duration("compaction-sleep-interval")
            .positive()
            .unwrap_or_else(|| compaction_sleep(compaction_batch_limit)),
        compresses_values: values.bool("value-compression"),
        scrub_interval: values.duration("scrub-interval").positive(),
        corrupt_check_interval: values.duration("corrupt-check-time").positive(),
        compact_hash_check_interval: values.duration("compact-hash-check-time").or_zero(),
    })
}

/// An integer is a number of hours or revisions. Any other text is a duration, which in revision mode is used as its
/// nanoseconds, as in etcd.
pub(super) fn auto_compaction(mode: &str, retention: &str) -> Result<AutoCompaction, String> {
    let retention = if retention.is_empty() { "0" } else { retention };
    let revisions = mode == "revision";
    let amount = match retention.parse::<i64>() {
        Ok(number) if number >= 0 && revisions => number,
        Ok(hours) if hours >= 0 => hours.saturating_mul(3_600_000_000_000),
        Ok(_) | Err(_) => GoDuration::parse(retention)
            .map_err(|error| format!("error parsing CompactionRetention: {error}"))?
            .as_nanos(),
    };
    Ok(match u64::try_from(amount) {
        Ok(0) | Err(_) => AutoCompaction::Off,
        Ok(_) if revisions => AutoCompaction::Revisions(amount),
        Ok(nanos) => AutoCompaction::Periodic(Duration::from_nanos(nanos)),
    })
}

fn limits(values: &Values, notices: &mut Vec<Notice>) -> Limits {
    let progress = values.duration("watch-progress-notify-interval").positive();
    if progress.is_some_and(|interval| interval < WATCH_PROGRESS_MIN) {
        notices.push(
            Notice::new(Level::Warn, "adjusting watch progress notify interval to minimum period")
                .with(
                    "min-watch-progress-notify-interval",
                    GoDuration::from(WATCH_PROGRESS_MIN).to_string(),
                ),
        );
    }
    let streams = values.unsigned("max-concurrent-streams");
    Limits {
        txn_ops_max: values.count("max-txn-ops"),
        request_bytes_max: values.count("max-request-bytes"),
        concurrent_streams_max: match u32::try_from(streams) {
            Ok(0) | Err(_) => u32::MAX,
            Ok(streams) => streams,
        },
        keepalive_interval_min: values.duration("grpc-keepalive-min-time").positive(),
        keepalive_interval: values
            .duration("grpc-keepalive-interval")
            .positive()
            .map(|interval| interval.max(PING_INTERVAL_MIN)),
        keepalive_timeout: values.duration("grpc-keepalive-timeout").positive(),
        watch_progress_interval: progress.unwrap_or(WATCH_PROGRESS_DEFAULT).max(WATCH_PROGRESS_MIN),
    }
}

fn allow_list(words: Vec<String>, if_empty: AllowList) -> AllowList {
    if words.iter().all(String::is_empty) {
        return if_empty;
    }
    if words.iter().any(|word| word == "*") {
        return AllowList::Any;
    }
    AllowList::Only(words.into_iter().collect::<BTreeSet<_>>())
}

fn tls(values: &Values) -> Result<Tls, String> {
    let client = TlsInfo {
        cert_file: values.path("cert-file"),
        key_file: values.path("key-file"),
        client_cert_file: values.path("client-cert-file"),
        client_key_file: values.path("client-key-file"),
        trusted_ca_file: values.path("trusted-ca-file"),
        crl_file: values.path("client-crl-file"),
        client_cert_auth: values.bool("client-cert-auth"),
        auto: values.bool("auto-tls"),
        skip_client_san_verification: true,
        allowed_cns: values.words("client-cert-allowed-cn"),
        allowed_hostnames: values.words("client-cert-allowed-hostname"),
    };
    let peer = TlsInfo {
        cert_file: values.path("peer-cert-file"),
        key_file: values.path("peer-key-file"),
        client_cert_file: values.path("peer-client-cert-file"),
        client_key_file: values.path("peer-client-key-file"),
        trusted_ca_file: values.path("peer-trusted-ca-file"),
        crl_file: values.path("peer-crl-file"),
        client_cert_auth: values.bool("peer-client-cert-auth"),
        auto: values.bool("peer-auto-tls"),
        skip_client_san_verification: values.bool("peer-skip-client-san-verification"),
        allowed_cns: values.words("peer-cert-allowed-cn"),
        allowed_hostnames: values.words("peer-cert-allowed-hostname"),
    };
    let years = values.unsigned("self-signed-cert-validity");
    Ok(Tls {
        client,
        peer,
        cipher_suites: values.words("cipher-suites"),
        version_min: tls_version(&values.text("tls-min-version"))?.unwrap_or(TlsVersion::V12),
        version_max: tls_version(&values.text("tls-max-version"))?.unwrap_or(TlsVersion::V13),
        self_signed_validity_years: u32::try_from(years).unwrap_or(u32::MAX),
    })
}

fn auth(
    values: &Values,
    root: Option<super::Root>,
    notices: &mut Vec<Notice>,
) -> Result<Auth, String> {
    let token = values.text("auth-token");
    let given = values.unsigned("bcrypt-cost");
    let cost = u32::try_from(given).ok().filter(|cost| (4..=31).contains(cost));
    if cost.is_none() {
        notices.push(
            Notice::new(Level::Warn, "use default bcrypt cost instead of the invalid given cost")
                .with("min-cost", 4)
                .with("max-cost", 31)
                .with("default-cost", 10)
                .with("given-cost", given),
        );
    }
    let (kind, options) = token.split_once(',').unwrap_or((&token, ""));
    Ok(Auth {
        root,
        refusal_if_open: None,
        token: match kind {
            "" | "simple" => TokenKind::Simple,
            "jwt" => TokenKind::Jwt(options.to_owned()),
            _ => return Err("auth: invalid auth options".to_owned()),
        },
        bcrypt_cost: cost.unwrap_or(10),
        token_ttl: Duration::from_secs(match values.unsigned("auth-token-ttl") {
            0 => TOKEN_SECONDS_DEFAULT,
            seconds => seconds,
        }),
    })
}

fn monitoring(values: &Values, audit: Option<super::Audit>) -> Monitoring {
    let warning = values.duration("warning-unary-request-duration");
    Monitoring {
        audit,
        extensive_metrics: values.text("metrics") == "extensive",
        tracing: values.bool("enable-distributed-tracing").then(|| Tracing {
            address: values.text("distributed-tracing-address"),
            service_name: values.text("distributed-tracing-service-name"),
            instance_id: values.text("distributed-tracing-instance-id"),
            samples_per_million: values
                .signed("distributed-tracing-sampling-rate")
                .try_into()
                .unwrap_or(0),
        }),
        warning_apply_duration: values.duration("warning-apply-duration").or_zero(),
        warning_unary_request_duration: match warning.as_nanos() {
            0 => WARNING_UNARY_DEFAULT,
            _ => warning.or_zero(),
        },
    }
}

/// Returns the value of a flag about memory below which the member could not work: a request has to fit into every queue.
pub(super) fn least(name: &str, request_bytes_max: usize) -> usize {
    match name {
        "memory-limit-bytes" => 64 << 20,
        "engine-cache-bytes" => 1 << 20,
        "write-behind-bytes" | "proposals-in-flight-bytes-max" => request_bytes_max.max(1 << 20),
        "watch-buffer-bytes" => 64 << 10,
        "answer-memory-bytes" => 16 << 20,
        "proposals-in-flight-max" => 1,
        _ => 0,
    }
}

/// Returns one thread per CPU, as far as the limits on memory and descriptors allow.
pub fn default_serving_threads(memory_bytes: usize) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let affordable = memory::threads_max(memory_bytes).min(descriptors::threads_max());
    cores.min(affordable).min(SERVING_THREADS_MAX)
}

fn memory(values: &Values) -> Memory {
    let request_bytes_max = values.count("max-request-bytes");
    let limit = Some(values.count("memory-limit-bytes")).filter(|limit| *limit > 0);
    let (limit, limit_source) = memory::resolve(limit);
    let budget = |name: &str| match values.count(name) {
        given if values.is_given(name) => given,
        // An arbiter has few clients, and hardly ever followers.
        default
            if values.bool("arbiter")
                && matches!(name, "value-cache-bytes" | "catchup-memory-bytes") =>
        {
            memory::fit(default / 8, limit).max(least(name, request_bytes_max))
        }
        default => memory::fit(default, limit).max(least(name, request_bytes_max)),
    };
    Memory {
        limit_bytes: limit,
        limit_source,
        value_cache_bytes: budget("value-cache-bytes"),
        engine_cache_bytes: budget("engine-cache-bytes"),
        write_behind_bytes: budget("write-behind-bytes"),
        write_behind_growth_max: if values.is_given("write-behind-bytes") || values.bool("arbiter")
        {
            1
        } else {
            4
        },
        catchup_memory_bytes: budget("catchup-memory-bytes"),
        watch_buffer_bytes: budget("watch-buffer-bytes"),
        answer_memory_bytes: budget("answer-memory-bytes"),
        answer_memory_bytes_max: values.count("answer-memory-bytes"),
        serving_threads: Some(values.count("serving-threads"))
            .filter(|threads| *threads > 0)
            .unwrap_or_else(|| default_serving_threads(limit)),
        proposals_in_flight_max: budget("proposals-in-flight-max"),
        proposals_in_flight_bytes_max: budget("proposals-in-flight-bytes-max"),
    }
}
