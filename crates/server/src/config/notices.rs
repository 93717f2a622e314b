//! Log lines about a configuration.

use process::logging::{Level, Notice};
use text::go_duration::GoDuration;
use text::go_values::si_bytes;

use super::secrets::HIDDEN;
use super::values::Values;
use super::{AutoCompaction, BUILD, ClusterState, Config, ETCD_VERSION, help, root, texts};

const REQUEST_BYTES_RECOMMENDED: u64 = 10 << 20;
const QUOTA_BYTES_RECOMMENDED: u64 = 8 << 30;

/// Warns about deprecated flags.
pub(super) fn warn_deprecated(values: &Values, notices: &mut Vec<Notice>) {
    if values.is_given("max-snapshots") {
        let text = "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.";
        notices.push(Notice::new(Level::Warn, text));
    }
    if values.is_given("v2-deprecation") {
        let text = "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is \
                    enforced, ignoring user input.";
        notices.push(Notice::new(Level::Warn, text));
    }
}

/// Warns about a retention that etcd takes, but with which the store grows up to its quota.
pub(super) fn warn_retention(values: &Values, notices: &mut Vec<Notice>) {
    let retention = values.text("auto-compaction-retention");
    let nanos = GoDuration::parse(&retention).map_or(0, GoDuration::as_nanos);
    let text = if nanos < 0 {
        "a negative --auto-compaction-retention turns automatic compaction off"
    } else if nanos > 0 && values.text("auto-compaction-mode") == "revision" {
        "--auto-compaction-mode=revision keeps one revision for each nanosecond of a duration; give \
         --auto-compaction-retention a number, or use the mode periodic"
    } else {
        return;
    };
    notices.push(Notice::new(Level::Warn, text).with("auto-compaction-retention", retention));
}

/// Warns about valid settings that are probably mistakes.
pub(super) fn warn_unusual(config: &Config, notices: &mut Vec<Notice>) {
    let bytes = config.limits.request_bytes_max as u64;
    if bytes > REQUEST_BYTES_RECOMMENDED {
        notices.push(
            Notice::new(Level::Warn, "exceeded recommended request limit")
                .with("max-request-bytes", bytes)
                .with("max-request-size", si_bytes(bytes))
                .with("recommended-request-bytes", REQUEST_BYTES_RECOMMENDED)
                .with("recommended-request-size", si_bytes(REQUEST_BYTES_RECOMMENDED)),
        );
    }
    if let Some(quota) = config.store.quota_bytes.filter(|quota| *quota > QUOTA_BYTES_RECOMMENDED) {
        notices.push(
            Notice::new(Level::Warn, "quota exceeds the maximum value")
                .with("quota-name", "v3-applier")
                .with("quota-size-bytes", quota)
                .with("quota-size", si_bytes(quota))
                .with("quota-maximum-size-bytes", QUOTA_BYTES_RECOMMENDED)
                .with("quota-maximum-size", si_bytes(QUOTA_BYTES_RECOMMENDED)),
        );
    }
}

impl Config {
    /// Returns the log line with all effective settings.
    pub fn starting_notice(&self, member_initialized: bool) -> Notice {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let notice = Notice::new(Level::Info, "starting an etcd server")
            .with("etcd-version", ETCD_VERSION)
            .with("git-sha", BUILD)
            .with("go-version", help::compiler())
            .with("go-os", std::env::consts::OS)
            .with("go-arch", help::architecture(std::env::consts::ARCH))
            .with("max-cpu-set", self.memory.serving_threads)
            .with("max-cpu-available", cores)
            .with("member-initialized", member_initialized);
        self.with_backup(
            self.with_own(self.with_limits(self.with_cluster(self.with_member(notice)))),
        )
    }

    fn with_own(&self, mut notice: Notice) -> Notice {
        if let Some(audit) = &self.monitoring.audit {
            notice = notice
                .with("audit-log", audit.name.clone())
                .with("audit-read-prefixes", audit.read_prefixes.clone())
                .with("audit-log-rotation-config-json", audit.rotation.clone());
        }
        if let Some(given) = &self.auth.root {
            let file = given.password_file.clone().unwrap_or_default();
            let has_password = given.user.has_password() && given.password_file.is_none();
            notice = notice
                .with(root::PASSWORD, if has_password { HIDDEN } else { "" })
                .with(root::PASSWORD_FILE, file.display().to_string())
                .with(root::CERT_AUTH, given.cert_auth);
        }
        let (site, health) = (&self.cluster.site, &self.raft.health);
        notice
            .with("zone", site.zone.clone())
            .with("arbiter", site.role == node::MemberRole::Arbiter)
            .with("replica", site.role == node::MemberRole::Replica)
            .with("leader-priority", health.priority)
            .with("disk-stall-timeout", go(health.stall_timeout.unwrap_or_default()))
            .with("disk-stall-exit", go(health.stall_exit.unwrap_or_default()))
            .with("auto-repair", format!("{:?}", self.cluster.auto_repair).to_lowercase())
            .with(
                "repair-client-port",
                format!("{:?}", self.cluster.repair_client_port).to_lowercase(),
            )
            .with("scrub-interval", go(self.store.scrub_interval.unwrap_or_default()))
            .with("value-compression", self.store.compresses_values)
    }

    fn with_backup(&self, mut notice: Notice) -> Notice {
        if let Some(restore) = &self.restore {
            let point = restore.point.map(|(chain, revision)| format!("{chain}@{revision}"));
            notice = notice
                .with("restore-from-backup", point.as_deref().unwrap_or("latest"))
                .with("restore-from-url", restore.location.to_string());
        }
        let Some(backup) = &self.backup else { return notice };
        let key_file = backup.key_file.clone().unwrap_or_default();
        notice
            .with("backup-url", backup.location.to_string())
            .with("backup-interval", go(backup.interval))
            .with("backup-snapshot-interval", go(backup.snapshot_interval))
            .with("backup-retention", go(backup.retention.unwrap_or_default()))
            .with("backup-buffer-bytes", backup.buffer_bytes)
            .with("backup-key-file", key_file.display().to_string())
    }

    fn with_member(&self, notice: Notice) -> Notice {
        let wal_dir = self.wal_dir.as_deref().map(|dir| dir.display().to_string());
        let wal_dir = wal_dir.unwrap_or_default();
        notice
            .with("name", self.name.clone())
            .with("data-dir", self.data_dir.display().to_string())
            .with("wal-dir", wal_dir.clone())
            .with("wal-dir-dedicated", wal_dir)
            .with("member-dir", self.data_dir.join("member").display().to_string())
            .with("force-new-cluster", self.cluster.force_new)
            .with("heartbeat-interval", go(self.raft.heartbeat_interval))
            .with("election-timeout", go(self.raft.election_timeout))
            .with("initial-election-tick-advance", self.raft.initial_election_tick_advance)
            .with("snapshot-count", self.raft.snapshot_count)
            .with("max-wals", self.raft.wals_max.unwrap_or(0))
            .with("max-snapshots", self.raft.snapshots_max.unwrap_or(0))
            .with("snapshot-catchup-entries", self.raft.snapshot_catchup_entries)
            .with("initial-advertise-peer-urls", texts(&self.urls.advertise_peer))
            .with("listen-peer-urls", texts(&self.urls.listen_peer))
            .with("advertise-client-urls", texts(&self.urls.advertise_client))
            .with("listen-client-urls", texts(&self.urls.listen_client))
            .with("listen-metrics-urls", texts(&self.urls.listen_metrics))
    }

    fn with_cluster(&self, notice: Notice) -> Notice {
        let state = match self.cluster.state {
            ClusterState::New => "new",
            ClusterState::Existing => "existing",
        };
        let discovery = self.cluster.discovery.as_ref();
        notice
            .with("cors", self.http.cors.texts())
            .with("host-whitelist", self.http.host_whitelist.texts())
            .with("initial-cluster", self.cluster.initial.clone())
            .with("initial-cluster-state", state)
            .with("initial-cluster-token", self.cluster.token.clone())
            .with("discovery-token", discovery.map_or("", |found| found.token.as_str()))
            .with(
                "discovery-endpoints",
                discovery.map_or_else(String::new, |found| found.client.endpoints.join(",")),
            )
            .with("downgrade-check-interval", go(self.cluster.downgrade_check_interval))
            .with("max-learners", self.cluster.learners_max)
            // The only supported value, regardless of the flag.
            .with("v2-deprecation", "write-only")
    }

    fn with_limits(&self, notice: Notice) -> Notice {
        let (mode, retention) = match self.store.auto_compaction {
            AutoCompaction::Off => ("periodic", "0s".to_owned()),
            AutoCompaction::Periodic(period) => ("periodic", go(period)),
            AutoCompaction::Revisions(count) => ("revision", count.to_string()),
        };
        let quota = self.store.quota_bytes.and_then(|quota| i64::try_from(quota).ok());
        notice
            .with("quota-backend-bytes", quota.unwrap_or(-1))
            .with("max-request-bytes", self.limits.request_bytes_max)
            .with("max-concurrent-streams", self.limits.concurrent_streams_max)
            .with("pre-vote", self.raft.pre_vote)
            .with("feature-gates", self.features.to_string())
            .with(
                "corrupt-check-time-interval",
                go(self.store.corrupt_check_interval.unwrap_or_default()),
            )
            .with("compact-check-time-interval", go(self.store.compact_hash_check_interval))
            .with("auto-compaction-mode", mode)
            .with("auto-compaction-retention", retention.clone())
            .with("auto-compaction-interval", retention)
            .with("memory-limit-bytes", self.memory.limit_bytes)
            .with("value-cache-bytes", self.memory.value_cache_bytes)
            .with("engine-cache-bytes", self.memory.engine_cache_bytes)
            .with("write-behind-bytes", self.memory.write_behind_bytes)
            .with("catchup-memory-bytes", self.memory.catchup_memory_bytes)
            .with("watch-buffer-bytes", self.memory.watch_buffer_bytes)
            .with("answer-memory-bytes", self.memory.answer_memory_bytes)
            .with("serving-threads", self.memory.serving_threads)
            .with("proposals-in-flight-max", self.memory.proposals_in_flight_max)
            .with("proposals-in-flight-bytes-max", self.memory.proposals_in_flight_bytes_max)
    }
}

pub(super) fn go(duration: std::time::Duration) -> String {
    GoDuration::from(duration).to_string()
}
