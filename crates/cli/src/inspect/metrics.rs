//! The few of a member's metrics that reports need. etcd has the same names.

use std::collections::BTreeMap;

/// Fewer observations say nothing about a percentile.
const OBSERVATIONS_MIN: f64 = 100.0;

pub(super) const FSYNC: &str = "etcd_disk_wal_fsync_duration_seconds_bucket";
pub(super) const COMMIT: &str = "etcd_disk_backend_commit_duration_seconds_bucket";
pub(super) const ROUND_TRIP: &str = "etcd_network_peer_round_trip_time_seconds_bucket";
pub(super) const MESSAGES: &str = "grpc_server_msg_received_total";
pub(super) const LEADER_CHANGES: &str = "etcd_server_leader_changes_seen_total";
pub(super) const SLOW_WATCHERS: &str = "etcd_debugging_mvcc_slow_watcher_total";
pub(super) const KEYS: &str = "etcd_debugging_mvcc_keys_total";
pub(super) const COMPACTED: &str = "etcd_debugging_mvcc_compact_revision";
pub(super) const QUOTA: &str = "etcd_server_quota_backend_bytes";
pub(super) const STARTED: &str = "process_start_time_seconds";
pub(super) const MEMORY: &str = "process_resident_memory_bytes";
pub(super) const LIVE_BYTES: &str = "quorate_store_live_bytes";
pub(super) const BACKUP: &str = "quorate_backup_confirmed_timestamp_seconds";

const NAMES: [&str; 13] = [
    FSYNC,
    COMMIT,
    ROUND_TRIP,
    MESSAGES,
    LEADER_CHANGES,
    SLOW_WATCHERS,
    KEYS,
    COMPACTED,
    QUOTA,
    STARTED,
    MEMORY,
    LIVE_BYTES,
    BACKUP,
];

/// Sums over all labels, by name and by the bits of a bucket's bound, which ascend with it.
#[derive(Debug, Default, Clone)]
pub(crate) struct Metrics(BTreeMap<(&'static str, u64), f64>);

impl Metrics {
    pub(super) fn parse(page: &str) -> Self {
        let sample = |line: &str| {
            let name =
                NAMES.into_iter().find(|name| Some(*name) == line.split(['{', ' ']).next())?;
            let bound: f64 = line
                .split_once("le=\"")
                .map_or(Some(0.0), |(_, rest)| rest.split('"').next()?.parse().ok())?;
            let value: f64 = line.rsplit(' ').next()?.parse().ok()?;
            (!line.contains("quoratepb.Inspect")).then_some(((name, bound.to_bits()), value))
        };
        let mut sums = BTreeMap::new();
        page.lines()
            .filter_map(sample)
            .for_each(|(key, value)| *sums.entry(key).or_default() += value);
        Self(sums)
    }

    pub(super) fn get(&self, name: &'static str) -> Option<f64> {
        self.0.get(&(name, 0)).copied()
    }

    /// Returns by how much a counter has grown; `None` after a restart.
    pub(super) fn growth(&self, earlier: &Self, name: &'static str) -> Option<f64> {
        Some(self.get(name)? - earlier.get(name)?).filter(|growth| *growth >= 0.0)
    }

    /// Returns the 99th percentile since `earlier` in milliseconds, or since the start if little has happened.
    pub(super) fn p99(&self, earlier: &Self, name: &'static str) -> Option<f64> {
        [earlier, &Self::default()]
            .into_iter()
            .find_map(|since| self.quantile(since, name, 0.99, OBSERVATIONS_MIN))
    }

    /// Interpolates within a bucket, as Prometheus does.
    pub(super) fn quantile(
        &self,
        earlier: &Self,
        name: &'static str,
        quantile: f64,
        observations_min: f64,
    ) -> Option<f64> {
        let buckets = self.0.range((name, 0)..=(name, u64::MAX));
        let buckets = buckets.map(|(key, count)| {
            (f64::from_bits(key.1), count - earlier.0.get(key).unwrap_or(&0.0))
        });
        let (_, total) =
            buckets.clone().next_back().filter(|(_, total)| *total >= observations_min)?;
        let (rank, mut low, mut below) = (quantile * total, 0.0, 0.0);
        for (high, count) in buckets.filter(|(high, _)| high.is_finite()) {
            if count >= rank {
                return Some(1000.0 * (low + (high - low) * (rank - below) / (count - below)));
            }
            (low, below) = (high, count);
        }
        Some(1000.0 * low)
    }
}
