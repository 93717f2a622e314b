//! All flags: names, types and defaults are etcd's, the order is that of `--help`.

use std::sync::LazyLock;

use super::flag::{Flag, Kind, Place};

/// A section of `--help`.
#[derive(Debug)]
pub(super) struct Section {
    /// Its heading.
    pub(super) title: &'static str,
    /// Its flags.
    pub(super) flags: &'static [Flag],
}

/// Builds rows: `"name": Type = "default", Place, "help";`.
macro_rules! flags {
    ($($name:literal: $kind:ident $(($words:expr))? = $default:literal,
        $place:ident $(($path:literal))?, $help:literal;)+) => {
        &[$(Flag {
            name: $name,
            kind: Kind::$kind $(($words))?,
            default: $default,
            place: Place::$place $(($path))?,
            help: $help,
        }),+]
    };
}

/// All flags but the ignored ones.
pub(super) const SECTIONS: &[Section] = &[
    Section { title: "Member", flags: MEMBER },
    Section { title: "Clustering", flags: CLUSTERING },
    Section { title: "Security", flags: SECURITY },
    Section { title: "Auth", flags: AUTH },
    Section { title: "Profiling and Monitoring", flags: MONITORING },
    Section { title: "Logging", flags: LOGGING },
    Section { title: "Distributed tracing", flags: TRACING },
    Section { title: "Features", flags: FEATURES },
    Section { title: "Memory and threads (Quorate only)", flags: MEMORY },
    Section { title: "Failures and repair (Quorate only)", flags: REPAIR },
    Section { title: "Backup (Quorate only)", flags: BACKUP },
    Section { title: "Sites (Quorate only)", flags: SITES },
    Section { title: "Audit (Quorate only)", flags: AUDIT },
    Section { title: "Initial root (Quorate only)", flags: ROOT },
    Section { title: "Unsafe feature", flags: UNSAFE },
];

/// Removed flags, which are accepted without effect.
pub(super) const IGNORED: &[Flag] = flags! {
    "cluster-active-size": Ignored = "", Nowhere, "";
    "cluster-remove-delay": Ignored = "", Nowhere, "";
    "cluster-sync-interval": Ignored = "", Nowhere, "";
    "config": Ignored = "", Nowhere, "";
    "force": Ignored = "", Nowhere, "";
    "max-result-buffer": Ignored = "", Nowhere, "";
    "max-retry-attempts": Ignored = "", Nowhere, "";
    "peer-heartbeat-interval": Ignored = "", Nowhere, "";
    "peer-election-timeout": Ignored = "", Nowhere, "";
    "retry-interval": Ignored = "", Nowhere, "";
    "snapshot": Ignored = "", Nowhere, "";
    "v": Ignored = "", Nowhere, "";
    "vv": Ignored = "", Nowhere, "";
    "debug": Ignored = "", Top, "";
    // Passed by test harnesses that measure coverage.
    "test.coverprofile": Ignored = "", Nowhere, "";
    "test.outputdir": Ignored = "", Nowhere, "";
};

/// Flags of etcd 3.4 to 3.6, beside those of [`experimental`]. See [`super::old_names`].
pub(super) const REMOVED: &[Flag] = flags! {
    "discovery": Text = "", Top,
        "No effect: v2 discovery is gone, and cannot bootstrap a cluster. Use \
         --discovery-endpoints.";
    "discovery-proxy": Text = "", Top, "No effect: v2 discovery is gone.";
    "proxy": Text = "", Top, "No effect: the v2 proxy is gone.";
    "proxy-dial-timeout": Uint = "0", Top, "No effect: the v2 proxy is gone.";
    "proxy-failure-wait": Uint = "0", Top, "No effect: the v2 proxy is gone.";
    "proxy-read-timeout": Uint = "0", Top, "No effect: the v2 proxy is gone.";
    "proxy-refresh-interval": Uint = "0", Top, "No effect: the v2 proxy is gone.";
    "proxy-write-timeout": Uint = "0", Top, "No effect: the v2 proxy is gone.";
    "log-output": UniqueWords = "", Top, "";
    "log-package-levels": Text = "", Top, "No effect: there is one level, --log-level.";
    "experimental-enable-v2v3": Text = "", Top, "No effect: --enable-v2 serves the v2 API.";
    "experimental-snapshot-catch-up-entries": Uint64 = "0", Top, "";
    "experimental-compact-hash-check-enabled": Bool = "false", Top, "";
    "experimental-enable-lease-checkpoint": Bool = "false", Top, "";
    "experimental-enable-lease-checkpoint-persist": Bool = "false", Top, "";
    "experimental-initial-corrupt-check": Bool = "false", Top, "";
    "experimental-set-member-localaddr": Bool = "false", Top, "";
    "experimental-stop-grpc-service-on-defrag": Bool = "false", Top, "";
    "experimental-txn-mode-write-with-shared-buffer": Bool = "false", Top, "";
};

/// Flags that control the parsing itself.
pub(super) const CONTROL: &[Flag] = flags! {
    "check-settings": Bool = "false", Nowhere,
        "Try a start without changing anything, print the effective settings, and exit: with 1 if \
         the start would fail, 2 for an unknown flag, and 3 for an unknown variable or key. See \
         docs/guides/configure.md.";
    "config-file": Text = "", Nowhere,
        "Read the settings from this YAML or JSON file. etcd's flags and variables are then \
         ignored. See docs/guides/configure.md.";
    "version": Bool = "false", Nowhere, "Print the version and exit.";
};

/// Settings that exist only in a configuration file.
pub(super) const FILE_ONLY: &[Flag] = flags! {
    "client-cert-allowed-cn": Words = "", Under("client-transport-security.allowed-cn"), "";
};

/// All flags.
pub(super) fn all() -> impl Iterator<Item = &'static Flag> {
    let current = SECTIONS.iter().flat_map(|section| section.flags).chain(CONTROL);
    current.chain(IGNORED).chain(REMOVED).chain(experimental())
}

/// The flags of the sections that etcd lacks.
pub(super) fn own() -> impl Iterator<Item = &'static Flag> {
    beside_file().chain(ROOT)
}

/// The flags that a configuration file does not replace unless it has them.
pub(super) fn beside_file() -> impl Iterator<Item = &'static Flag> {
    MEMORY.iter().chain(REPAIR).chain(BACKUP).chain(SITES).chain(AUDIT)
}

/// Returns each flag with the prefix `experimental-`, which many had up to etcd 3.6.
pub(super) fn experimental() -> impl Iterator<Item = &'static Flag> {
    static FLAGS: LazyLock<Vec<Flag>> = LazyLock::new(|| {
        let old = |flag: &Flag| Flag {
            name: format!("experimental-{}", flag.name).leak(),
            place: if flag.place == Place::Translated { Place::Translated } else { Place::Top },
            help: "",
            ..*flag
        };
        SECTIONS.iter().flat_map(|section| section.flags).map(old).collect()
    });
    FLAGS.iter()
}

/// Returns whether only earlier releases of etcd have a flag.
pub(super) fn is_removed(flag: &Flag) -> bool {
    REMOVED.iter().chain(experimental()).any(|removed| removed.name == flag.name)
}

/// Returns the names of all flags that have an effect.
pub fn names() -> impl Iterator<Item = &'static str> {
    SECTIONS.iter().flat_map(|section| section.flags).chain(CONTROL).map(|flag| flag.name)
}

/// The flag called `name`.
pub(super) fn find(name: &str) -> Option<&'static Flag> {
    all().find(|flag| flag.name == name)
}

const MEMBER: &[Flag] = flags! {
    "name": Text = "default", Top, "Name of this member, unique in its cluster.";
    "data-dir": Text = "", Top,
        "Directory of the member's data. Always set it: the default is relative to the working \
         directory.";
    "wal-dir": Text = "", Top,
        "Directory of the write-ahead log, if the log has a disk of its own. By default, the log \
         is in the data directory.";
    "snapshot-count": Uint64 = "10000", Top, "Applied entries after which a snapshot is taken.";
    "heartbeat-interval": Uint = "100", Top,
        "Milliseconds between heartbeats. Raise it if a round trip between members takes longer.";
    "election-timeout": Uint = "1000", Top,
        "Milliseconds without a heartbeat before an election starts. Use ten heartbeat intervals, \
         on all members.";
    "initial-election-tick-advance": Bool = "true", Top,
        "Start with the election clock advanced, so that the first election comes sooner.";
    "listen-peer-urls": Urls = "http://localhost:2380", Translated, "URLs to serve peers on.";
    "listen-client-urls": Urls = "http://localhost:2379", Translated,
        "URLs to serve clients on: gRPC, and HTTP unless --listen-client-http-urls is given.";
    "listen-client-http-urls": Urls = "", Translated,
        "URLs to serve clients' HTTP on; --listen-client-urls then serve gRPC only.";
    "max-snapshots": Uint = "5", Top, "Snapshot files to keep, 0 for all. Deprecated.";
    "max-wals": Uint = "5", Top, "WAL files to keep, 0 for all.";
    "memory-mlock": Bool = "false", Top,
        "Lock the process's memory into RAM; needs CAP_IPC_LOCK or 'ulimit -l unlimited'.";
    "quota-backend-bytes": Int64 = "0", Top,
        "Bytes of live data at which writes are refused; 0 for 2 GiB, negative for no limit. See \
         docs/concepts/storage.md.";
    "backend-bbolt-freelist-type": Text = "", Top,
        "No effect: Quorate's engine has no freelist to choose.";
    "backend-batch-interval": Duration = "0s", Top,
        "Longest time until a write is in the database, too. 0 means 500ms, and 10s for \
         renewals of Kubernetes' Lease objects at a member without a backup. \
         See docs/concepts/storage.md.";
    "backend-batch-limit": Int = "0", Top, "No effect: commits are bounded by time and size.";
    "max-txn-ops": Uint = "128", Top, "Most operations in one transaction.";
    "max-request-bytes": Uint = "1572864", Top,
        "Largest request, in bytes. The default is 1.5 MiB.";
    "max-concurrent-streams": Uint32 = "4294967295", Top,
        "Streams one client connection may have open at a time.";
    "grpc-keepalive-min-time": Duration = "5s", Top,
        "Shortest interval of a client's pings; a client that pings more often is disconnected.";
    "grpc-keepalive-interval": Duration = "2h", Top, "Interval of pings to clients, 0 for none.";
    "grpc-keepalive-timeout": Duration = "20s", Top,
        "How long a client may leave a ping unanswered, 0 for no pings.";
    "socket-reuse-port": Bool = "false", Under("socket-options.reuse-port"),
        "Set SO_REUSEPORT on listeners.";
    "socket-reuse-address": Bool = "false", Under("socket-options.reuse-address"),
        "No effect: listeners always have SO_REUSEADDR.";
    "enable-grpc-gateway": Bool = "true", Top, "Serve the JSON gateway.";
    "enable-v2": Bool = "false", Top,
        "Serve the v2 API of etcd 2. Set it on all members. etcd 3.7 lacks this flag. See \
         docs/guides/v2.md.";
    "raft-read-timeout": Duration = "5s", Nowhere, "No effect: peer connections time out after 5s.";
    "raft-write-timeout": Duration = "5s", Nowhere,
        "No effect: peer connections time out after 5s.";
    "feature-gates": Gates = "", Translated,
        "Feature gates to set, such as 'InitialCorruptCheck=true,CompactHashCheck=true'.";
};

const CLUSTERING: &[Flag] = flags! {
    "initial-advertise-peer-urls": Urls = "http://localhost:2380", Translated,
        "URLs by which the other members reach this member.";
    "initial-cluster": Text = "default=http://localhost:2380", Top,
        "Names and peer URLs of all members of the cluster to bootstrap or join, as \
         'name=url,name=url'.";
    "initial-cluster-state": Choice(&["new", "existing"]) = "new", Top,
        "'new' to bootstrap a cluster, 'existing' to join a running one. Ignored once the member \
         has data.";
    "initial-cluster-token": Text = "etcd-cluster", Top,
        "Token that keeps clusters with otherwise equal settings apart. Use a new token for each \
         cluster, so that members of an earlier one stay out.";
    "advertise-client-urls": Urls = "http://localhost:2379", Translated,
        "URLs by which clients reach this member.";
    "discovery-token": Text = "", Under("discovery-config.token"),
        "Discovery: token of the cluster to form.";
    "discovery-endpoints": UniqueWords = "", Under("discovery-config.client.endpoints"),
        "Discovery: endpoints of the cluster that knows the members.";
    "discovery-dial-timeout": Duration = "2s", Under("discovery-config.client.dial-timeout"),
        "Discovery: time to connect.";
    "discovery-request-timeout": Duration = "5s", Under("discovery-config.client.request-timeout"),
        "Discovery: time for one request.";
    "discovery-keepalive-time": Duration = "2s", Under("discovery-config.client.keepalive-time"),
        "Discovery: interval of keepalive pings.";
    "discovery-keepalive-timeout": Duration = "6s",
        Under("discovery-config.client.keepalive-timeout"),
        "Discovery: time for the answer to a ping.";
    "discovery-insecure-transport": Bool = "true",
        Under("discovery-config.client.secure.insecure-transport"),
        "Discovery: connect without TLS.";
    "discovery-insecure-skip-tls-verify": Bool = "false",
        Under("discovery-config.client.secure.insecure-skip-tls-verify"),
        "Discovery: do not verify the server's certificate. For tests only.";
    "discovery-cert": Text = "", Under("discovery-config.client.secure.cert"),
        "Discovery: client certificate file.";
    "discovery-key": Text = "", Under("discovery-config.client.secure.key"),
        "Discovery: key file of the client certificate.";
    "discovery-cacert": Text = "", Under("discovery-config.client.secure.cacert"),
        "Discovery: CA file to verify the server with.";
    "discovery-user": Text = "", Under("discovery-config.client.auth.username"),
        "Discovery: user, or user:password.";
    "discovery-password": Text = "", Under("discovery-config.client.auth.password"),
        "Discovery: password.";
    "discovery-fallback": Choice(&["exit", "proxy"]) = "exit", Nowhere,
        "No effect: the process exits when discovery fails.";
    "discovery-srv": Text = "", Top, "DNS domain whose SRV records name the members.";
    "discovery-srv-name": Text = "", Top, "Suffix of the SRV service name.";
    "discovery-srv-servers": Words = "", Top,
        "DNS servers (address:port) to ask for SRV records instead of the system's. etcd 3.7 lacks \
         this flag.";
    "strict-reconfig-check": Bool = "true", Top,
        "Refuse changes of membership that would lose the quorum.";
    "pre-vote": Bool = "true", Top,
        "Start an election only after a majority has said that it would vote.";
    "auto-compaction-retention": Text = "0", Top,
        "How much history to keep: hours or a duration, or revisions; 0 keeps all. Set it if no \
         client compacts. With --enable-v2, the default is 1000000 revisions. See \
         docs/guides/compaction.md.";
    "auto-compaction-mode": Text = "periodic", Top,
        "What --auto-compaction-retention counts: 'periodic' for time, 'revision' for revisions.";
    "v2-deprecation":
        Choices(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"])
        = "write-only", Nowhere, "No effect: --enable-v2 decides on the v2 API.";
};

const SECURITY: &[Flag] = flags! {
    "cert-file": Text = "", Under("client-transport-security.cert-file"),
        "Certificate of the client listeners. See docs/guides/tls.md.";
    "key-file": Text = "", Under("client-transport-security.key-file"),
        "Private key of --cert-file.";
    "client-cert-auth": Bool = "false", Under("client-transport-security.client-cert-auth"),
        "Require and verify client certificates.";
    "client-cert-file": Text = "", Under("client-transport-security.client-cert-file"),
        "No effect: the JSON gateway does not connect to the member's own listener.";
    "client-key-file": Text = "", Under("client-transport-security.client-key-file"),
        "No effect: the JSON gateway does not connect to the member's own listener.";
    "client-crl-file": Text = "", Nowhere, "Revocation list (PEM or DER) of client certificates.";
    "client-cert-allowed-hostname": Words = "", Under("client-transport-security.allowed-hostname"),
        "Host names, one of which a client certificate must be valid for.";
    "trusted-ca-file": Text = "", Under("client-transport-security.trusted-ca-file"),
        "CA file that client certificates are verified with.";
    "auto-tls": Bool = "false", Under("client-transport-security.auto-tls"),
        "Generate a certificate for the client listeners.";
    "peer-cert-file": Text = "", Under("peer-transport-security.cert-file"),
        "Certificate of the peer listeners.";
    "peer-key-file": Text = "", Under("peer-transport-security.key-file"),
        "Private key of --peer-cert-file.";
    "peer-client-cert-auth": Bool = "false", Under("peer-transport-security.client-cert-auth"),
        "Require and verify peers' certificates.";
    "peer-client-cert-file": Text = "", Under("peer-transport-security.client-cert-file"),
        "Certificate for connections to peers, where it differs from --peer-cert-file.";
    "peer-client-key-file": Text = "", Under("peer-transport-security.client-key-file"),
        "Private key of --peer-client-cert-file.";
    "peer-trusted-ca-file": Text = "", Under("peer-transport-security.trusted-ca-file"),
        "CA file that peers' certificates are verified with.";
    "peer-cert-allowed-cn": Words = "", Under("peer-transport-security.allowed-cn"),
        "Common names, one of which a peer's certificate must have.";
    "peer-cert-allowed-hostname": Words = "", Under("peer-transport-security.allowed-hostname"),
        "Host names, one of which a peer's certificate must be valid for.";
    "peer-auto-tls": Bool = "false", Under("peer-transport-security.auto-tls"),
        "Generate a certificate for the peer listeners.";
    "self-signed-cert-validity": Uint = "1", Top, "Years that generated certificates are valid.";
    "peer-crl-file": Text = "", Nowhere, "Revocation list (PEM or DER) of peers' certificates.";
    "cipher-suites": Words = "", Top,
        "TLS 1.2 cipher suites by their Go names; empty for a good choice.";
    "cors": Origins = "", Translated,
        "Origins of web pages that may call the APIs; * for all. See docs/concepts/security.md.";
    "host-whitelist": Hosts = "*", Translated,
        "Host headers accepted on listeners without TLS; * for all.";
    "tls-min-version": Text = "TLS1.2", Top, "Lowest TLS version: TLS1.2 or TLS1.3.";
    "tls-max-version": Text = "", Top, "Highest TLS version: TLS1.2 or TLS1.3; empty for TLS1.3.";
    "peer-skip-client-san-verification": Bool = "false",
        Under("peer-transport-security.skip-client-san-verification"),
        "Do not compare the names in a peer's certificate with its address.";
};

const AUTH: &[Flag] = flags! {
    "auth-token": Text = "simple", Top,
        "Kind of auth token and its options: 'simple' or 'jwt,...'. See docs/guides/users.md.";
    "bcrypt-cost": Uint = "10", Top, "Cost of password hashes, 4 to 31.";
    "auth-token-ttl": Uint = "300", Top, "Seconds a simple token lives.";
};

const MONITORING: &[Flag] = flags! {
    "enable-pprof": Bool = "false", Top,
        "No effect: there is no Go runtime, and /debug/pprof is not served.";
    "metrics": Text = "basic", Top, "'extensive' adds histograms of gRPC calls to 'basic' metrics.";
    "listen-metrics-urls": Urls = "", Top,
        "URLs to serve /metrics and /health on, so that monitoring does not need the client port. \
         https uses the client listeners' certificate. See docs/guides/monitoring.md.";
};

const LOGGING: &[Flag] = flags! {
    "logger": Text = "zap", Top, "The only value is 'zap', etcd's log format.";
    "log-outputs": UniqueWords = "default", Top,
        "Where to log: 'default' (stderr), 'stdout', 'stderr', 'systemd/journal', or files.";
    "log-level": Text = "info", Top, "Lowest level logged: debug, info, warn, error, panic, fatal.";
    "log-format": Text = "json", Top, "Format of log lines: 'json' or 'console'.";
    "enable-log-rotation": Bool = "false", Top, "Rotate the one log file of --log-outputs.";
    "log-rotation-config-json": Text =
        r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
        Top,
        "How the log file is rotated: MB per file, days and number of old files to keep (0 for \
         all), local time in their names, gzip.";
    "warning-unary-request-duration": Duration = "300ms", Top,
        "A unary request that takes longer is logged.";
};

const TRACING: &[Flag] = flags! {
    "enable-distributed-tracing": Bool = "false", Top,
        "Export spans over OTLP. See docs/guides/monitoring.md.";
    "distributed-tracing-address": Text = "localhost:4317", Top, "Address of the collector.";
    "distributed-tracing-service-name": Text = "etcd", Top,
        "Service name; the same on all members.";
    "distributed-tracing-instance-id": Text = "", Top, "Instance ID; different on all members.";
    "distributed-tracing-sampling-rate": Int = "0", Top, "Spans per million that are sampled.";
};

const FEATURES: &[Flag] = flags! {
    "corrupt-check-time": Duration = "0s", Top, "Interval of checks for corruption, 0 for none.";
    "compact-hash-check-time": Duration = "1m", Top,
        "Interval of checks of compaction hashes, with the gate CompactHashCheck.";
    "compaction-batch-limit": Int = "0", Top, "Revisions in one batch of a compaction; 0 for 8192.";
    "compaction-sleep-interval": Duration = "0s", Top,
        "Pause between two batches of a compaction; 0 for 3us per revision of a batch.";
    "watch-progress-notify-interval": Duration = "0s", Top,
        "Interval of progress notifications, at least 100ms; 0 for 10m.";
    "warning-apply-duration": Duration = "100ms", Top, "An apply that takes longer is logged.";
    "bootstrap-defrag-threshold-megabytes": Uint = "0", Top,
        "Defragment at start if that frees as many megabytes; 0 for never.";
    "max-learners": Int = "1", Top, "Learners that may be members at a time.";
    "downgrade-check-time": Duration = "5s", Top,
        "Interval of checks whether a downgrade has finished.";
    "snapshot-catchup-entries": Uint64 = "5000", Top,
        "Entries kept for slow followers behind a snapshot.";
};

const SITES: &[Flag] = flags! {
    "zone": Text = "", Top,
        "Name of the site, room or availability zone whose members may fail together. See \
         docs/guides/sites.md.";
    "arbiter": Bool = "false", Top,
        "Lead only if no other member can, and shrink the default caches. See \
         docs/guides/sites.md.";
    "replica": Bool = "false", Top,
        "Serve all calls as a learner, without a vote. See docs/guides/replicas.md.";
};

const MEMORY: &[Flag] = flags! {
    "memory-limit-bytes": Size = "0", Top,
        "Memory to stay within, at least 64 MiB; 0 for that of the container or machine. Set it if \
         the member shares a machine and has no cgroup limit. Below 2 GiB, the defaults of caches \
         and buffers shrink in proportion; a value that you set does not. See \
         docs/start/sizing.md.";
    "value-cache-bytes": Size = "25165824", Top,
        "Cache of values that were read or just written. Other values come from the page cache or \
         the disk. Raise it if clients often list more than fits. The default shrinks with less \
         than 2 GiB of memory.";
    "engine-cache-bytes": Size = "4194304", Top,
        "Cache of database pages for writes; reads use the kernel's cache. It rarely needs a \
         change. The default shrinks with less than 2 GiB of memory.";
    "value-compression": Bool = "true", Top,
        "Compress new values in the database. Members may differ. See docs/concepts/storage.md.";
    "write-behind-bytes": Size = "16777216", Top,
        "Writes that are in the log and applied, but not yet in the database. Raise it to absorb \
         longer bursts. The default shrinks with less than 2 GiB of memory. For a large database, \
         the default grows to 1/512 of the file's size, but at most fourfold.";
    "catchup-memory-bytes": Size = "33554432", Top,
        "Recent entries that a leader keeps while a follower lags. Older entries are read from the \
         log, so a lower value costs only disk reads. The default shrinks with less than 2 GiB of \
         memory.";
    "watch-buffer-bytes": Size = "1048576", Top,
        "Unread events of one watch stream. Beyond that, its watchers read history. Lower it if \
         there are many slow streams. The default shrinks with less than 2 GiB of memory.";
    "answer-memory-bytes": Size = "268435456", Top,
        "Total memory for large responses that clients have not read yet. Raise it if concurrent \
         lists wait for each other. The default shrinks with less than 2 GiB of memory.";
    "serving-threads": Uint = "0", Top,
        "Threads that serve clients; 0 for one per CPU, as far as memory and descriptors allow. \
         Lower it to leave CPUs to other programs.";
    "proposals-in-flight-max": Uint = "65536", Top,
        "Writes that may wait for the log. Beyond it, the busiest client gets 'too many requests'. \
         Raise it for more writes per commit: above the default, 1/128 of it may be in the log at \
         a time. The default shrinks with less than 2 GiB of memory. See docs/reference/limits.md.";
    "proposals-in-flight-bytes-max": Size = "67108864", Top,
        "Bytes of writes that may wait for the log. As many bytes of the log may wait for the \
         disk, for a majority, or to be applied. Raise it for many concurrent large writes. The \
         default shrinks with less than 2 GiB of memory.";
};

const REPAIR: &[Flag] = flags! {
    "leader-priority": Uint = "1", Top,
        "From 0 to 100: the healthy voter with the highest priority leads. With 0, the member \
         leads only if no other can. See docs/guides/leader.md.";
    "disk-stall-timeout": Period = "1s", Top,
        "Time after which a sync counts as stalled, and the member transfers leadership. With 0, \
         the member only reports a stalled or slow disk, and never exits for it. The default grows \
         to the election timeout if that is longer. See docs/concepts/failures.md.";
    "disk-stall-exit": Period = "1m", Top,
        "Time after which a member with a stalled disk exits; 0 for never.";
    "auto-repair": Mode(&["off", "data", "full"]) = "data", Top,
        "What the member copies from its peers by itself. 'off': nothing. 'data': a new database \
         in place of a damaged one. 'full': also everything after the loss of its log or disk, \
         under a new member ID. The packages and the chart set 'full'. See \
         docs/concepts/self-repair.md.";
    "repair-client-port": Mode(&["auto", "closed", "open"]) = "auto", Top,
        "The client port during a repair. 'closed': load balancers choose another member. 'open': \
         for a liveness probe on that port. 'auto': open only in a pod without \
         --listen-metrics-urls.";
    "scrub-interval": Period = "24h", Top,
        "Time between two checks of all database pages; 0 for none. See docs/concepts/storage.md.";
};

const BACKUP: &[Flag] = flags! {
    "backup-url": Text = "", Top,
        "Continuous backup: copy every change to s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, \
         az://CONTAINER/PREFIX or file:///DIRECTORY. See docs/guides/backup.md.";
    "backup-interval": Period = "10s", Top,
        "Time between two uploads. If all members are lost, the writes since the last upload are \
         lost. Each upload is a request and a file.";
    "backup-snapshot-interval": Period = "24h", Top,
        "Time between two full copies. Lower it for restores from fewer files.";
    "backup-retention": Period = "168h", Top,
        "How far back a restore stays possible; 0 never deletes. Set it equally on all members.";
    "backup-buffer-bytes": Size = "268435456", Top,
        "Compressed changes that may wait for the backup storage. Raise it to bridge longer \
         outages without a gap. The default shrinks with less than 2 GiB of memory.";
    "backup-key-file": Text = "", Top,
        "File with keys of 32 bytes in base64, one per line. The first key encrypts the backup. \
         See docs/guides/backup.md.";
    "restore-from-backup": Text = "", Top,
        "What a member without data restores at its start: CHAIN@REVISION, or 'latest' in a \
         cluster of one. See docs/runbooks/restore.md.";
    "restore-from-url": Text = "", Top,
        "The backup to restore, instead of --backup-url. It is only read.";
};

const AUDIT: &[Flag] = flags! {
    "audit-log": Text = "", Top,
        "Record who changes what: in a file, 'stdout', 'stderr' or 'systemd/journal'. See \
         docs/guides/audit.md.";
    "audit-read-prefixes": RepeatedWords = "", Top,
        "Also record reads and watches below these prefixes; * for all. May be repeated.";
    "audit-log-rotation-config-json": Text = r#"{"maxsize": 100, "maxbackups": 10}"#, Top,
        "How the audit log's file is rotated, with the keys of --log-rotation-config-json. Without \
         maxbackups, all files stay.";
};

const ROOT: &[Flag] = flags! {
    "initial-root-password": Text = "", Top,
        "Add the user root with this password, and enable authentication, before the first client \
         is served. Each start enables it again, and keeps an existing password. Prefer the \
         variable or a file, because `ps` shows flags. See docs/guides/users.md.";
    "initial-root-password-file": Text = "", Top,
        "Like --initial-root-password, with the password in this file.";
    "initial-root-cert-auth": Bool = "false", Top,
        "Like --initial-root-password, for the client certificate with the common name root. \
         Needs --client-cert-auth.";
};

const UNSAFE: &[Flag] = flags! {
    "force-new-cluster": Bool = "false", Top,
        "Remove all other members, and continue alone after a majority is lost. Remove this flag \
         as soon as the member has started. Read docs/runbooks/lost-quorum.md first.";
    "unsafe-no-fsync": Bool = "false", Top, "Do not sync files: a crash loses data.";
};
