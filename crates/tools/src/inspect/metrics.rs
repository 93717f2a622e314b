//! The few of a member's metrics that reports need. etcd has those without the prefix `quorate_`.

use std::collections::BTreeMap;

use proto::etcdserverpb::{ResponseHeader, StatusResponse};

/// Defines a constant for each name, and a list of them.
macro_rules! names {
    ($list:ident: $($constant:ident = $name:literal,)+) => {
        $(pub const $constant: &str = $name;)+
        const $list: &[&str] = &[$($constant),+];
    };
}

names! { SUMMED:
    FSYNC = "etcd_disk_wal_fsync_duration_seconds_bucket",
    COMMIT = "etcd_disk_backend_commit_duration_seconds_bucket",
    ROUND_TRIP = "etcd_network_peer_round_trip_time_seconds_bucket",
    MESSAGES = "grpc_server_msg_received_total",
    HAS_LEADER = "etcd_server_has_leader",
    IS_LEADER = "etcd_server_is_leader",
    IS_LEARNER = "etcd_server_is_learner",
    LEADER_CHANGES = "etcd_server_leader_changes_seen_total",
    PENDING = "etcd_server_proposals_pending",
    APPLIED = "etcd_server_proposals_applied_total",
    SLOW_WATCHERS = "etcd_debugging_mvcc_slow_watcher_total",
    KEYS = "etcd_debugging_mvcc_keys_total",
    COMPACTED = "etcd_debugging_mvcc_compact_revision",
    COMPACTED_AT = "etcd_debugging_mvcc_db_compaction_last",
    QUOTA = "etcd_server_quota_backend_bytes",
    STARTED = "process_start_time_seconds",
    MEMORY = "process_resident_memory_bytes",
    DESCRIPTORS = "process_open_fds",
    DESCRIPTORS_MAX = "process_max_fds",
    LIVE_BYTES = "quorate_store_live_bytes",
    BACKUP = "quorate_backup_confirmed_timestamp_seconds",
    BACKUP_OLDEST = "quorate_backup_oldest_timestamp_seconds",
    BACKUP_FAILING = "quorate_backup_uploads_failing",
    BACKUP_SKEW = "quorate_backup_clock_skew_seconds",
    MEMORY_USED = "quorate_memory_used_bytes",
    MEMORY_LIMIT = "quorate_memory_limit_bytes",
    MEMORY_PRESSURE = "quorate_memory_pressure",
    CONNECTIONS = "quorate_client_connections",
    CONNECTIONS_MAX = "quorate_client_connections_max",
    QUEUE_REFUSED = "quorate_queue_refused_total",
    QUEUE_TIMEOUTS = "quorate_queue_timeouts_total",
    READ_FAULTS = "quorate_read_faults_total",
    SCRUB_FAILURES = "quorate_scrub_failures_total",
    OLDEST_JOB = "quorate_disk_oldest_job_seconds",
    SYNC_MEDIAN = "quorate_disk_sync_median_seconds",
    REPLICA_LAG = "quorate_replica_lag_seconds",
    DETACHED = "quorate_replica_detached",
    LEARNERS_MAX = "quorate_learners_max",
    AUDIT_LOST = "quorate_audit_lost_lines_total",
    AUDIT_DELAY = "quorate_audit_delay_seconds",
    PRIORITY = "quorate_leader_priority",
}

names! { LABELED:
    ID = "etcd_server_id",
    ACTIVE_PEERS = "etcd_network_active_peers",
    DISK_AVAILABLE = "quorate_disk_available_bytes",
    HEALTH = "quorate_member_health",
    SHEDDING = "quorate_member_shedding",
    HANDOVER_AGE = "quorate_leader_last_handover_age_seconds",
    BACKUP_PROBLEMS = "quorate_backup_problems",
    CLUSTER = "quorate_cluster_info",
    SITE = "quorate_member_site_info",
    REPAIRS = "quorate_repair_timestamp_seconds",
}

#[derive(Debug, Default, Clone)]
pub struct Metrics {
    /// Sums over all labels, by name and by the bits of a bucket's bound, which ascend with it.
    sums: BTreeMap<(&'static str, u64), f64>,
    /// The name, the labels as text, and the value.
    series: Vec<(&'static str, String, f64)>,
}

/// A quantile of the durations that were observed between two readings.
#[derive(Debug, Clone, Copy)]
pub(super) struct Quantile {
    pub(super) ms: f64,
    /// At most the second longest duration, so that no single outlier raises it.
    pub(super) repeated_ms: f64,
}

impl Metrics {
    pub fn parse(page: &str) -> Self {
        let mut metrics = Self::default();
        let sites = page.lines().filter_map(|line| line.strip_prefix(SITE)?.strip_prefix('{'));
        let replicas: Vec<_> = sites
            .filter(|it| label(it, "member_role") == Some("replica"))
            .map(|it| label(it, "member_id"))
            .collect();
        for line in page.lines().filter(|line| !line.contains("quoratepb.Inspect")) {
            let Some((series, value)) = line.rsplit_once(' ') else { continue };
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            // No write or election waits for a replica.
            if name == ROUND_TRIP && replicas.contains(&label(labels, "To")) {
                continue;
            }
            let bound = label(labels, "le").map_or(Ok(0.0), str::parse::<f64>);
            let (Ok(bound), Ok(value)) = (bound, value.parse::<f64>()) else { continue };
            if let Some(name) = SUMMED.iter().find(|known| **known == name) {
                *metrics.sums.entry((name, bound.to_bits())).or_default() += value;
            } else if let Some(name) = LABELED.iter().find(|known| **known == name) {
                metrics.series.push((name, labels.to_owned(), value));
            }
        }
        metrics
    }

    pub(super) fn is_empty(&self) -> bool {
        self.get(KEYS).is_none()
    }

    /// Says why the member lacks a call or a metric of this release.
    pub(super) fn why_unsupported(&self) -> &'static str {
        if self.get(LIVE_BYTES).is_some() {
            "this needs a newer Quorate"
        } else {
            "etcd does not report this"
        }
    }

    pub fn get(&self, name: &'static str) -> Option<f64> {
        self.sums.get(&(name, 0)).copied()
    }

    /// Returns the series of `name`, each by its label `key`.
    pub(super) fn by(
        &self,
        name: &'static str,
        key: &'static str,
    ) -> impl Iterator<Item = (&str, f64)> {
        let series = self.series.iter().filter(move |(other, ..)| *other == name);
        series.filter_map(move |(_, labels, value)| Some((label(labels, key)?, *value)))
    }

    /// Returns the label `key` of the series of `name` that are not 0.
    pub(super) fn active(
        &self,
        name: &'static str,
        key: &'static str,
    ) -> impl Iterator<Item = &str> {
        self.by(name, key).filter(|(_, value)| *value > 0.0).map(|(label, _)| label)
    }

    /// Returns the label `key` of what `member` has reported about its site.
    pub(super) fn site(&self, member: u64, key: &str) -> Option<&str> {
        let id = format!("{member:x}");
        let (_, labels, _) = self
            .series
            .iter()
            .find(|(name, labels, _)| *name == SITE && label(labels, "member_id") == Some(&id))?;
        label(labels, key)
    }

    /// Returns the member's id, role and applied index. Metrics do not name another leader, so that has the id `u64::MAX`.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "an index")]
    pub(super) fn status(&self) -> Option<StatusResponse> {
        let member_id = u64::from_str_radix(self.active(ID, "server_id").next()?, 16).ok()?;
        let is_set = |name| self.get(name) > Some(0.0);
        let leader = if is_set(IS_LEADER) { member_id } else { u64::MAX };
        Some(StatusResponse {
            header: Some(ResponseHeader { member_id, ..Default::default() }),
            leader: if is_set(HAS_LEADER) { leader } else { 0 },
            is_learner: is_set(IS_LEARNER),
            raft_applied_index: self.get(APPLIED)? as u64,
            ..Default::default()
        })
    }

    /// Returns whether both were read from one run of a member, so that their counters can be compared.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        !earlier.is_empty() && self.get(STARTED) == earlier.get(STARTED)
    }

    /// Returns by how much a counter has grown.
    pub(super) fn growth(&self, earlier: &Self, name: &'static str) -> Option<f64> {
        Some(self.get(name)? - earlier.get(name)?).filter(|growth| *growth >= 0.0)
    }

    /// Returns `None` if nothing was observed since `earlier`. Interpolates within a bucket, as Prometheus does.
    pub(super) fn quantile(
        &self,
        earlier: &Self,
        name: &'static str,
        share: f64,
    ) -> Option<Quantile> {
        let buckets = self.sums.range((name, 0)..=(name, u64::MAX)).map(|(key, count)| {
            (f64::from_bits(key.1), count - earlier.sums.get(key).unwrap_or(&0.0))
        });
        let (_, total) = buckets.clone().next_back().filter(|(_, total)| *total > 0.0)?;
        let ms_at = |rank: f64| {
            let (mut low, mut below) = (0.0, 0.0);
            for (high, count) in buckets.clone().filter(|(high, _)| high.is_finite()) {
                if count >= rank {
                    let part = (rank - below) / f64::max(count - below, 1.0);
                    return 1000.0 * (low + (high - low) * part);
                }
                (low, below) = (high, count);
            }
            1000.0 * low
        };
        let rank = share * total;
        Some(Quantile { ms: ms_at(rank), repeated_ms: ms_at(rank.min(total - 1.0)) })
    }
}

fn label<'a>(labels: &'a str, key: &str) -> Option<&'a str> {
    labels
        .split(',')
        .find_map(|pair| pair.strip_prefix(key)?.strip_prefix("=\"")?.split('"').next())
}
