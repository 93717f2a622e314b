//! The flags of `gateway start` and `grpc-proxy start`.

use tools::command::{Flag, Kind};

pub(super) const GATEWAY: &[Flag] = &[
    DISCOVERY_SRV,
    DISCOVERY_NAME,
    ENDPOINTS,
    INSECURE_DISCOVERY,
    LISTEN,
    RETRY_DELAY,
    DISCOVERY_CA,
];
pub(super) const PROXY: &[Flag] = &[
    ADVERTISE,
    ANSWER_MEMORY,
    AUTO_TLS,
    CACERT,
    CERT,
    CERT_FILE,
    CRL,
    DATA_DIR,
    DEBUG,
    PING_INTERVAL,
    SILENCE,
    DISCOVERY_SRV,
    DISCOVERY_NAME,
    PPROF,
    ENDPOINTS,
    SYNC_INTERVAL,
    LOG_CALLS,
    LEASING,
    ORDERING,
    KEEPALIVE_INTERVAL,
    KEEPALIVE_MIN,
    KEEPALIVE_TIMEOUT,
    INSECURE_DISCOVERY,
    SKIP_VERIFY,
    KEY,
    KEY_FILE,
    LISTEN,
    SUITES,
    STREAMS,
    RECEIVE_BYTES,
    SEND_BYTES,
    MEMORY,
    METRICS,
    NAMESPACE,
    PING_IDLE,
    RESOLVER_PREFIX,
    RESOLVER_TTL,
    VALIDITY,
    THREADS,
    SHARED_MIN,
    TLS_MAX,
    TLS_MIN,
    TRUSTED_CA,
];

pub(super) const LISTEN: Flag =
    Flag::with("listen-addr", Kind::String, "127.0.0.1:23790", "where clients connect");
pub(super) const ENDPOINTS: Flag =
    Flag::with("endpoints", Kind::Strings, "127.0.0.1:2379", "the members, separated by commas");
pub(super) const DISCOVERY_SRV: Flag =
    Flag::text("discovery-srv", "domain whose SRV records name the members");
pub(super) const DISCOVERY_NAME: Flag =
    Flag::text("discovery-srv-name", "suffix of the service in these records");
pub(super) const INSECURE_DISCOVERY: Flag =
    Flag::switch("insecure-discovery", "accept discovered members without TLS");
pub(super) const DISCOVERY_CA: Flag = Flag::text(
    "trusted-ca-file",
    "CAs of the certificates that discovered members must have for the domain",
);
pub(super) const RETRY_DELAY: Flag = Flag::with(
    "retry-delay",
    Kind::Duration,
    "1m0s",
    "time for which a failed endpoint is tried only after all others",
);
pub(super) const METRICS: Flag =
    Flag::text("metrics-addr", "URL of another listener for metrics and health");
pub(super) const SYNC_INTERVAL: Flag = Flag::with(
    "endpoints-auto-sync-interval",
    Kind::Duration,
    "0s",
    "time between updates of the endpoints from the member list (0 for never)",
);
pub(super) const PING_INTERVAL: Flag = Flag::with(
    "dial-keepalive-time",
    Kind::Duration,
    "0s",
    "no effect: the member is checked every second",
);
pub(super) const SILENCE: Flag = Flag::with(
    "dial-keepalive-timeout",
    Kind::Duration,
    "20s",
    "time after which the proxy gives up a silent member, and the calls that it has left there",
);
pub(super) const PING_IDLE: Flag = Flag::switch("permit-without-stream", "no effect");
pub(super) const ADVERTISE: Flag = Flag::with(
    "advertise-client-url",
    Kind::String,
    "127.0.0.1:23790",
    "address of this proxy in the member list (empty to list the members themselves)",
);
pub(super) const RESOLVER_PREFIX: Flag = Flag::text(
    "resolver-prefix",
    "key prefix under which proxies register; the member list names them all",
);
pub(super) const RESOLVER_TTL: Flag =
    Flag::int("resolver-ttl", "seconds that a registration outlives its proxy");
pub(super) const NAMESPACE: Flag = Flag::text("namespace", "prefix of all keys");
pub(super) const PPROF: Flag = Flag::switch("enable-pprof", "no effect");
pub(super) const DATA_DIR: Flag = Flag::with(
    "data-dir",
    Kind::String,
    "default.proxy",
    "directory for the certificate of --auto-tls",
);
pub(super) const SEND_BYTES: Flag =
    Flag::int("max-send-bytes", "largest request (0 for 2 MiB, like a member)");
pub(super) const RECEIVE_BYTES: Flag =
    Flag::with("max-recv-bytes", Kind::Int, "2147483647", "largest relayed response");
pub(super) const KEEPALIVE_MIN: Flag = Flag::with(
    "grpc-keepalive-min-time",
    Kind::Duration,
    "5s",
    "shortest time between the pings of a client",
);
pub(super) const KEEPALIVE_INTERVAL: Flag = Flag::with(
    "grpc-keepalive-interval",
    Kind::Duration,
    "2h0m0s",
    "time between pings to a client (0 for none)",
);
pub(super) const KEEPALIVE_TIMEOUT: Flag = Flag::with(
    "grpc-keepalive-timeout",
    Kind::Duration,
    "20s",
    "time for a client to answer a ping (0 for no limit)",
);
pub(super) const CERT: Flag = Flag::text(
    "cert",
    "client certificate for connections to members; it gives the proxy's clients no permissions",
);
pub(super) const KEY: Flag = Flag::text("key", "key of --cert");
pub(super) const CACERT: Flag = Flag::text("cacert", "CAs of the members' certificates");
pub(super) const SKIP_VERIFY: Flag =
    Flag::switch("insecure-skip-tls-verify", "accept any certificate of a member (for tests only)");
pub(super) const CERT_FILE: Flag =
    Flag::text("cert-file", "server certificate for client connections");
pub(super) const KEY_FILE: Flag = Flag::text("key-file", "key of --cert-file");
pub(super) const TRUSTED_CA: Flag =
    Flag::text("trusted-ca-file", "require client certificates of these CAs");
pub(super) const SUITES: Flag = Flag::with(
    "listen-cipher-suites",
    Kind::Strings,
    "",
    "TLS 1.2 cipher suites for client connections, separated by commas",
);
pub(super) const AUTO_TLS: Flag =
    Flag::switch("auto-tls", "generate a server certificate for client connections");
pub(super) const CRL: Flag = Flag::text("client-crl-file", "revoked client certificates");
pub(super) const VALIDITY: Flag = Flag::with(
    "self-signed-cert-validity",
    Kind::Uint,
    "1",
    "years for which a generated certificate is valid",
);
pub(super) const TLS_MIN: Flag = Flag::with(
    "tls-min-version",
    Kind::String,
    "TLS1.2",
    "lowest TLS version for client connections: TLS1.2 or TLS1.3",
);
pub(super) const TLS_MAX: Flag =
    Flag::text("tls-max-version", "highest TLS version for client connections: TLS1.2 or TLS1.3");
pub(super) const ORDERING: Flag = Flag::switch(
    "experimental-serializable-ordering",
    "move only to members with a quorum, so that serializable reads never go back",
);
pub(super) const LEASING: Flag = Flag::text("experimental-leasing-prefix", "not supported");
pub(super) const LOG_CALLS: Flag =
    Flag::switch("experimental-enable-grpc-logging", "log method and client of each call");
pub(super) const DEBUG: Flag = Flag::switch("debug", "log at the level debug");
pub(super) const STREAMS: Flag = Flag::with(
    "max-concurrent-streams",
    Kind::Uint,
    "4294967295",
    "open streams of a connection (at most 100,000 take effect)",
);
pub(super) const SHARED_MIN: Flag = Flag::with(
    "shared-watch-streams-min",
    Kind::Uint,
    "256",
    "number of open watch streams from which new streams share one watch on all keys",
);
pub(super) const THREADS: Flag =
    Flag::int("serving-threads", "threads that serve clients (0 for one per CPU)");
pub(super) const MEMORY: Flag = Flag::int(
    "memory-limit-bytes",
    "memory that the process may use (0 for that of its container or machine)",
);
pub(super) const ANSWER_MEMORY: Flag = Flag::int(
    "answer-memory-bytes",
    "memory for unread responses (0 for 256 MiB, or less in a small container)",
);
