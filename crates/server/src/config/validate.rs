//! Checks of the parsed values, in etcd's order and with etcd's texts.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use port::config::TlsVersion;
use port::tls;
use process::logging::{Level, Notice, OptionsError};
use proto::url::Url;

use super::exit::Exit;
use super::features::Feature;
use super::values::Values;
use super::{Config, SERVING_THREADS_MAX, resolve, table};

/// The only error that is logged twice.
pub(super) const ADVERTISE_CLIENT_URLS_UNSET: &str =
    "--advertise-client-urls is required when --listen-client-urls is set explicitly";

/// The maximum election timeout. While there is no leader, the cluster is unavailable.
const ELECTION_MILLISECONDS_MAX: u64 = 50_000;

const LEADER_PRIORITY_MAX: u64 = 100;

/// Checks the values.
pub(super) fn check(
    values: &Values,
    from_command_line: bool,
    notices: &mut Vec<Notice>,
) -> Result<(), Exit> {
    resolve::logging(values).map_err(|error| match error {
        // etcd panics over a bad level, which is another exit code.
        OptionsError::Level { text } => {
            Exit::plain(2, &format!("panic: unrecognized level: {text:?}"))
        }
        other => Exit::invalid(other.to_string()),
    })?;
    urls(values, notices).map_err(Exit::invalid)?;
    cluster(values, from_command_line).map_err(Exit::invalid)?;
    ticks(values).map_err(Exit::invalid)?;
    site(values).map_err(Exit::invalid)?;
    health(values).map_err(Exit::invalid)?;
    if from_command_line
        && values.is_given("listen-client-urls")
        && !values.is_given("advertise-client-urls")
    {
        return Err(Exit::invalid(ADVERTISE_CLIENT_URLS_UNSET));
    }
    features(values, notices).map_err(Exit::invalid)?;
    let (min, max) = (values.text("tls-min-version"), values.text("tls-max-version"));
    tls_versions(&min, &max, &values.words("cipher-suites")).map_err(Exit::invalid)?;
    memory(values).map_err(Exit::invalid)
}

fn urls(values: &Values, notices: &mut Vec<Notice>) -> Result<(), String> {
    let bind = |name: &str| {
        values.urls(name).iter().try_for_each(Url::check_bind).map_err(|e| e.to_string())
    };
    bind("listen-peer-urls")?;
    bind("listen-client-urls")?;
    bind("listen-client-http-urls")?;
    if values.urls("listen-client-http-urls").is_empty() {
        let text =
            "Running http and grpc server on single port. This is not recommended for production.";
        notices.push(Notice::new(Level::Warn, text).detail());
    }
    bind("listen-metrics-urls")?;
    for (name, form) in [
        ("initial-advertise-peer-urls", "must be \"host:port\""),
        (
            "advertise-client-urls",
            "must be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\"",
        ),
    ] {
        let urls = values.urls(name);
        urls.iter().try_for_each(Url::check_host).map_err(|error| {
            format!("--{name} {:?} {form} ({error})", super::texts(&urls).join(","))
        })?;
    }
    Ok(())
}

fn cluster(values: &Values, from_command_line: bool) -> Result<(), String> {
    let endpoints = values.words("discovery-endpoints");
    let state = values.text("initial-cluster-state");
    if !matches!(state.as_str(), "new" | "existing" | "") {
        return Err(format!("unexpected clusterState {state:?}"));
    }
    let ways = [
        !resolve::initial_cluster(values, from_command_line).is_empty(),
        !values.text("discovery-srv").is_empty(),
        !endpoints.is_empty(),
    ];
    if ways.into_iter().filter(|set| *set).count() > 1 {
        return Err("multiple discovery or bootstrap flags are set. Choose one of \
                    \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\""
            .to_owned());
    }
    if values.text("discovery-token").is_empty() != endpoints.is_empty() {
        return Err("both --discovery-token and --discovery-endpoints must be set".to_owned());
    }
    if endpoints.iter().any(|endpoint| endpoint.trim().is_empty()) {
        return Err("--discovery-endpoints must not contain empty endpoints".to_owned());
    }
    for server in values.words("discovery-srv-servers") {
        if server.parse::<SocketAddr>().is_err() {
            return Err(format!(
                "--discovery-srv-servers {server:?} must be in the format \"address:port\""
            ));
        }
    }
    Ok(())
}

fn site(values: &Values) -> Result<(), String> {
    let (zone, is_arbiter, is_replica) =
        (values.text("zone"), values.bool("arbiter"), values.bool("replica"));
    if !node::Site::is_zone(&zone) {
        return Err(format!(
            "--zone takes up to {} letters, digits, '-', '_' and '.' (set to {zone:?})",
            node::ZONE_BYTES_MAX
        ));
    }
    let contradiction = if is_arbiter && is_replica {
        "--arbiter and --replica exclude each other: an arbiter votes, and a replica does not"
    } else if is_arbiter
        && values.is_given("leader-priority")
        && values.unsigned("leader-priority") > 0
    {
        "--arbiter sets the leader priority to 0: remove --leader-priority"
    } else if is_replica && values.bool("force-new-cluster") {
        "--force-new-cluster is not for a member with --replica: start it without --force-new-cluster, and run `quorate ctl standby promote` with all replicas as endpoints. If the member is a voter already, remove --replica"
    } else {
        return Ok(());
    };
    Err(contradiction.to_owned())
}

fn health(values: &Values) -> Result<(), String> {
    let priority = values.unsigned("leader-priority");
    if priority > LEADER_PRIORITY_MAX {
        return Err(format!(
            "--leader-priority must be between 0 and {LEADER_PRIORITY_MAX} (set to {priority})"
        ));
    }
    // The member looks at its disk once per heartbeat.
    let min_ms = 2 * values.unsigned("heartbeat-interval");
    for name in ["disk-stall-timeout", "disk-stall-exit"] {
        let time = values.duration(name);
        if values.is_given(name)
            && time.as_nanos() != 0
            && time.or_zero().as_millis() < min_ms.into()
        {
            return Err(format!(
                "--{name} must be at least twice --heartbeat-interval, {min_ms}ms, or 0 for never (set to {time})"
            ));
        }
    }
    let node::HealthConfig { stall_timeout, stall_exit, .. } = resolve::health(values);
    if values.is_given("disk-stall-exit") && stall_exit.is_some() && stall_exit < stall_timeout {
        return Err(
            "--disk-stall-exit must be at least --disk-stall-timeout, or 0 for never".to_owned()
        );
    }
    Ok(())
}

fn ticks(values: &Values) -> Result<(), String> {
    let heartbeat = values.unsigned("heartbeat-interval");
    let election = values.unsigned("election-timeout");
    if heartbeat == 0 {
        return Err("--heartbeat-interval must be >0 (set to 0ms)".to_owned());
    }
    if election == 0 {
        return Err("--election-timeout must be >0 (set to 0ms)".to_owned());
    }
    if heartbeat.saturating_mul(5) > election {
        return Err(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as \
             --heartbeat-interval[{heartbeat}ms]"
        ));
    }
    if election > ELECTION_MILLISECONDS_MAX {
        return Err(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than \
             {ELECTION_MILLISECONDS_MAX}ms"
        ));
    }
    Ok(())
}

fn features(values: &Values, notices: &mut Vec<Notice>) -> Result<(), String> {
    match values.text("auto-compaction-mode").as_str() {
        "periodic" | "revision" => {}
        mode => return Err(format!("unknown auto-compaction-mode {mode:?}")),
    }
    if values.bool("enable-distributed-tracing") {
        let rate = values.signed("distributed-tracing-sampling-rate");
        let wrong = match rate {
            ..0 => "tracing sampling rate must be positive",
            0..=1_000_000 => "",
            _ => "tracing sampling rate must be less than 1000000",
        };
        if !wrong.is_empty() {
            return Err(format!("distributed tracing configurition is not valid: ({wrong})"));
        }
    }
    let gates = values.gates("feature-gates");
    let checkpoint = gates.is_enabled(Feature::LeaseCheckpoint);
    let persist = gates.is_enabled(Feature::LeaseCheckpointPersist);
    if persist && !checkpoint {
        return Err("enabling feature gate LeaseCheckpointPersist requires enabling feature gate \
                    LeaseCheckpoint"
            .to_owned());
    }
    let interval = values.duration("compact-hash-check-time");
    if interval.positive().is_none() {
        return Err(format!("--compact-hash-check-time must be >0 (set to {interval})"));
    }
    if values.text("name") == "default" {
        notices.push(
            Notice::new(
                Level::Warn,
                "it isn't recommended to use default name, please set a value for --name. Note that etcd \
                 might run into issue when multiple members have the same default name",
            )
            .with("name", "default")
            .detail(),
        );
    }
    Ok(())
}

/// Returns the lowest and the highest version of TLS, if they suit each other and the cipher suites.
pub fn tls_versions(
    min_text: &str,
    max_text: &str,
    suites: &[String],
) -> Result<(TlsVersion, TlsVersion), String> {
    let min = resolve::tls_version(min_text)?.unwrap_or(TlsVersion::V12);
    let max = resolve::tls_version(max_text)?.unwrap_or(TlsVersion::V13);
    if min > max {
        return Err(format!("min version ({min_text}) is greater than max version ({max_text})"));
    }
    if min == TlsVersion::V13 && !suites.is_empty() {
        return Err("cipher suites cannot be configured when only TLS1.3 is enabled".to_owned());
    }
    Ok((min, max))
}

fn memory(values: &Values) -> Result<(), String> {
    let request = values.count("max-request-bytes");
    for name in table::names().filter(|name| values.is_given(name)) {
        let least = resolve::least(name, request);
        // Defaults are raised instead.
        if least > 0
            && values.count(name) < least
            && (name, values.count(name)) != ("memory-limit-bytes", 0)
        {
            let given = values.count(name);
            return Err(format!("--{name} must be at least {least} (set to {given})"));
        }
    }
    let threads = values.unsigned("serving-threads");
    if threads > SERVING_THREADS_MAX as u64 {
        return Err(format!(
            "--serving-threads must be at most {SERVING_THREADS_MAX} (set to {threads})"
        ));
    }
    Ok(())
}

/// Checks that etcd does later in its start, so they end as a failed start.
pub(super) fn check_start(config: &Config, notices: &mut Vec<Notice>) -> Result<(), String> {
    tls::check_cipher_suites(&config.tls.cipher_suites)?;
    let clients = config.urls.listen_client.iter().chain(&config.urls.listen_client_http);
    let given = !config.tls.client.is_empty();
    for url in clients {
        if url.is_secure() && !given && !config.tls.client.auto {
            return Err(format!(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"
            ));
        }
        if !url.is_secure() && given {
            notices.push(ignored(
                "scheme is http or unix while key and cert files are present; ignoring key and cert files",
                url,
            ));
        }
        if !url.is_secure() && config.tls.client.requires_client_certificate() {
            notices.push(ignored(
                "scheme is http or unix while --client-cert-auth is enabled; ignoring client cert auth for \
                 this URL",
                url,
            ));
        }
    }
    one_purpose_per_address(config)?;
    let metrics = &config.urls.listen_metrics;
    if metrics.iter().any(Url::is_secure) && !given && !config.tls.client.auto {
        return Err(
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
                .to_owned(),
        );
    }
    Ok(())
}

fn ignored(message: &'static str, url: &Url) -> Notice {
    Notice::new(Level::Warn, message).with("client-url", url.as_str())
}

/// An address serves either all protocols or HTTP only.
fn one_purpose_per_address(config: &Config) -> Result<(), String> {
    let full: BTreeMap<_, _> =
        config.urls.listen_client.iter().map(|url| (url.address(), url)).collect();
    match config.urls.listen_client_http.iter().find(|url| full.contains_key(&url.address())) {
        Some(url) => Err(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
        )),
        None => Ok(()),
    }
}
