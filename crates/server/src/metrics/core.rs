//! Metrics of the node and the machine under etcd's names. They are read when a scrape asks for them.

#![expect(
    clippy::cast_precision_loss,
    reason = "Prometheus knows only floats; above 2^53 they are near enough"
)]

use std::collections::BTreeMap;

use machine::membership::Version;
use port::metrics::family::{Family, families, labels};
use service::Services;

use super::Metrics;
use crate::ETCD_VERSION;
use crate::config::{Config, Feature};

/// Reads all metrics.
pub(super) fn families(services: &Services, metrics: &Metrics) -> Vec<Family> {
    let mut families = node(services);
    families.extend(super::health::families(services));
    families.extend(store(services));
    families.extend(port::metrics::process_families());
    families.extend(membership(services, metrics));
    families.extend(identity(services));
    families
}

fn node(services: &Services) -> Vec<Family> {
    let status = services.status();
    families! {
        gauge "etcd_server_has_leader" = f64::from(status.leader() != 0),
            "Whether or not a leader exists. 1 is existence, 0 is not.";
        gauge "etcd_server_is_leader" = f64::from(status.is_leader()),
            "Whether or not this member is a leader. 1 if is, 0 otherwise.";
        gauge "etcd_server_is_learner" = f64::from(status.is_learner()),
            "Whether or not this member is a learner. 1 if is, 0 otherwise.";
        counter "etcd_server_leader_changes_seen_total" = status.leader_changes() as f64,
            "The number of leader changes seen.";
        gauge "etcd_server_proposals_committed_total" = status.commit_index() as f64,
            "The total number of consensus proposals committed.";
        gauge "etcd_server_proposals_applied_total" = status.applied_index() as f64,
            "The total number of consensus proposals applied.";
        gauge "etcd_server_proposals_pending" = status.pending_proposals() as f64,
            "The current number of pending proposals to commit.";
        gauge "etcd_server_quota_backend_bytes" = services.options().quota_bytes as f64,
            "Current backend storage quota size in bytes.";
    }
}

fn store(services: &Services) -> Vec<Family> {
    let reader = services.reader();
    let (stats, sizes) = (reader.stats(), reader.sizes());
    families! {
        counter "etcd_mvcc_put_total" = stats.puts as f64,
            "Total number of puts seen by this member.";
        counter "etcd_mvcc_delete_total" = stats.deletes as f64,
            "Total number of deletes seen by this member.";
        counter "etcd_mvcc_range_total" = stats.ranges as f64,
            "Total number of ranges seen by this member.";
        counter "etcd_mvcc_txn_total" = stats.txns as f64,
            "Total number of txns seen by this member.";
        gauge "etcd_mvcc_db_total_size_in_bytes" = sizes.total as f64,
            "Total size of the underlying database physically allocated in bytes.";
        gauge "etcd_mvcc_db_total_size_in_use_in_bytes" = sizes.in_use as f64,
            "Total size of the underlying database logically in use in bytes.";
        gauge "etcd_debugging_mvcc_keys_total" = stats.keys as f64, "Total number of keys.";
        counter "etcd_debugging_mvcc_db_compaction_keys_total" = stats.compacted_records as f64,
            "Total number of db keys compacted.";
        gauge "etcd_debugging_auth_revision" = reader.auth().revision() as f64,
            "The current revision of auth store.";
        gauge "etcd_debugging_mvcc_current_revision" = stats.current_revision as f64,
            "The current revision of store.";
        gauge "etcd_debugging_mvcc_compact_revision" = stats.compact_revision as f64,
            "The revision of the last compaction in store.";
        gauge "etcd_debugging_mvcc_total_put_size_in_bytes" = stats.put_bytes as f64,
            "The total size of put kv pairs seen by this member.";
        gauge "quorate_key_index_keys" = stats.index_keys as f64,
            "Keys in memory, including deleted ones until they are compacted.";
        gauge "quorate_write_behind_bytes" = stats.tail_bytes as f64,
            "Writes that are applied, but not yet in the database. If it stays near \
             --write-behind-bytes, the disk limits writes.";
        gauge "quorate_value_cache_bytes" = stats.cache_bytes as f64,
            "Bytes in the value cache, which --value-cache-bytes limits.";
        gauge "quorate_store_file_bytes" = sizes.physical as f64,
            "Length of the database file, in which values are compressed.";
        counter "quorate_scrubs_total" = stats.scrubs as f64,
            "Scrubs that found all pages of the database intact.";
        counter "quorate_scrub_failures_total" = stats.failed_scrubs as f64,
            "Scrubs that ended at a damaged or unreadable page.";
        gauge "quorate_store_live_bytes" = sizes.live as f64,
            "Bytes of live data, which the quota counts.";
        gauge "etcd_mvcc_db_open_read_transactions" = stats.open_views as f64,
            "The number of currently open read transactions";
    }
}

/// Metrics about the member and its cluster.
fn membership(services: &Services, metrics: &Metrics) -> Vec<Family> {
    let own = format!("{:x}", services.status().member());
    let cluster = services.cluster();
    let version = cluster.cluster_version.map(Version::series);
    let mut versions = metrics.cluster_versions.lock();
    versions.extend(version);
    let versions = versions.iter().map(|series @ (major, minor)| {
        let labels = labels(&[("cluster_version", &format!("{major}.{minor}"))]);
        (labels, f64::from(Some(*series) == version))
    });
    // Former members stay, with the value zero.
    let mut peers: BTreeMap<u64, f64> =
        metrics.network.ids().into_iter().map(|id| (id, 0.0)).collect();
    peers.extend(cluster.members().map(|member| (member.id, 1.0)));
    let peers = peers
        .into_iter()
        .map(|(id, is_here)| (labels(&[("Local", &own), ("Remote", &format!("{id:x}"))]), is_here));
    let alarms = services.reader().alarms();
    let alarms = alarms.iter().map(|alarm| {
        let (kind, member) = (alarm.alarm().as_str_name(), format!("{:x}", alarm.member_id));
        (labels(&[("alarm_type", kind), ("server_id", &member)]), 1.0)
    });
    families! {
        gauges "etcd_server_id" = [(labels(&[("server_id", &own)]), 1.0)],
            "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.";
        gauges "etcd_cluster_version" = versions,
            "Which version is running. 1 for 'cluster_version' label with current cluster version";
        gauges "etcd_network_known_peers" = peers, "The current number of known peers.";
        gauges "etcd_debugging_server_alarms" = alarms,
            "Alarms for every member in cluster. 1 for 'server_id' label with current ID. 2 for 'alarm_type' label with type of this alarm";
    }
}

/// Has a series for each part, because a member may not know all of its history yet.
fn identity(services: &Services) -> Vec<Family> {
    let side = services.status().side();
    let parts = [
        ("id", side.cluster),
        ("origin", side.origin),
        ("first_request", side.first_request),
        ("force", side.force),
    ];
    let known = parts.into_iter().filter(|(_, value)| *value != 0);
    let series = known
        .map(|(part, value)| (labels(&[("part", part), ("value", &format!("{value:x}"))]), 1.0));
    families! {
        gauges "quorate_cluster_info" = series,
            "The cluster's ID and timeline. All members have the same value for a part.";
    }
}

/// Metrics that do not change while the process runs.
pub(super) fn fixed(config: &Config) -> Vec<Family> {
    let features = Feature::ALL.map(|feature| {
        let labels = labels(&[("name", feature.name()), ("stage", feature.stage().name())]);
        (labels, f64::from(config.features.is_enabled(feature)))
    });
    families! {
        gauges "etcd_server_version" = [(labels(&[("server_version", ETCD_VERSION)]), 1.0)],
            "Which version is running. 1 for 'server_version' label with current version.";
        gauges "quorate_build_info" = [(labels(&[("version", env!("CARGO_PKG_VERSION"))]), 1.0)],
            "Quorate's release, in the label version.";
        gauges "etcd_server_feature_enabled" = features,
            "Whether or not a feature is enabled. 1 is enabled, 0 is not.";
    }
}
