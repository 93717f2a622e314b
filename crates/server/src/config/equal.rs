//! The settings that must be equal on all members, which `doctor` compares.

use proto::quoratepb::Setting;
use text::go_duration::GoDuration;

use super::{AutoCompaction, Config, TokenKind};

/// Returns their effective values, so that a default equals the same value in a flag. Of a setting
/// that names a file or has a secret, only its presence counts.
pub(crate) fn settings(config: &Config) -> Vec<Setting> {
    let Config { raft, store, limits, auth, .. } = config;
    let presence = |is_set: bool| if is_set { "set" } else { "unset" }.to_owned();
    let retention = match store.auto_compaction {
        AutoCompaction::Off => presence(false),
        AutoCompaction::Periodic(period) => GoDuration::from(period).to_string(),
        AutoCompaction::Revisions(count) => format!("{count} revisions"),
    };
    let token = if matches!(auth.token, TokenKind::Simple) { "simple" } else { "jwt" };
    let mut all = vec![
        ("heartbeat-interval", raft.heartbeat_interval.as_millis().to_string()),
        ("election-timeout", raft.election_timeout.as_millis().to_string()),
        ("auto-compaction-retention", retention),
        ("max-request-bytes", limits.request_bytes_max.to_string()),
        ("max-txn-ops", limits.txn_ops_max.to_string()),
        ("max-learners", config.cluster.learners_max.to_string()),
        ("enable-v2", config.http.v2.to_string()),
        ("auth-token", token.to_owned()),
        ("client-cert-auth", config.tls.client.client_cert_auth.to_string()),
        ("audit-log", presence(config.monitoring.audit.is_some())),
    ];
    // Not every member needs a backup, but one without the key uploads plain text, or nothing.
    all.extend(config.backup.iter().map(|it| ("backup-key-file", presence(it.key_file.is_some()))));
    all.into_iter().map(|(name, value)| Setting { name: name.to_owned(), value }).collect()
}
