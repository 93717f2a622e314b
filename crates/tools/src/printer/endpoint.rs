//! The health, status and hashes of endpoints.

use std::io;

use proto::etcdserverpb::{HashKvResponse, StatusResponse};
use serde_json::{Value, json};

use super::json::{Object, headed, list};
use super::{Answer, Output, Table, si_bytes};

/// The health of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// The endpoint.
    pub endpoint: String,
    /// The response time; empty if there was no connection.
    pub took: String,
    /// Why it is not healthy: it did not respond, or has alarms. Empty if it is.
    pub error: String,
}

impl Answer for [Health] {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        for Health { endpoint, took, error } in self {
            if error.is_empty() {
                writeln!(
                    to.out,
                    "{endpoint} is healthy: successfully committed proposal: took = {took}"
                )?;
            } else {
                writeln!(to.err, "{endpoint} is unhealthy: failed to commit proposal: {error}")?;
            }
        }
        Ok(())
    }

    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        for Health { endpoint, took, error } in self {
            to.text("Endpoint", endpoint)?;
            to.line("Health", error.is_empty())?;
            to.line("Took", took)?;
            to.line("Error", error)?;
            writeln!(to.out)?;
        }
        Ok(())
    }

    fn json(&self, _is_hex: bool) -> Value {
        list(self.iter().map(|Health { endpoint, took, error }| {
            Object::default()
                .always("endpoint", endpoint.as_str())
                .always("health", error.is_empty())
                .always("took", took.as_str())
                .with("error", error.as_str())
                .value()
        }))
    }

    fn table(&self) -> io::Result<Table> {
        let rows = self.iter().cloned().map(|Health { endpoint, took, error }| {
            vec![endpoint, error.is_empty().to_string(), took, error]
        });
        Ok((&["ENDPOINT", "HEALTH", "TOOK", "ERROR"], rows.collect()))
    }
}

impl Answer for [(String, StatusResponse)] {
    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        for (endpoint, status) in self {
            let downgrade = status.downgrade_info.clone().unwrap_or_default();
            to.header(status.header)?;
            to.text("Version", &status.version)?;
            to.text("StorageVersion", &status.storage_version)?;
            to.line("DBSize", status.db_size)?;
            to.line("DBSizeInUse", status.db_size_in_use)?;
            to.line("DBSizeQuota", status.db_size_quota)?;
            to.line("Leader", status.leader)?;
            to.line("IsLearner", status.is_learner)?;
            to.line("RaftIndex", status.raft_index)?;
            to.line("RaftAppliedIndex", status.raft_applied_index)?;
            to.line("Errors", format_args!("[{}]", status.errors.join(" ")))?;
            to.text("Endpoint", endpoint)?;
            to.text("DowngradeTargetVersion", &downgrade.target_version)?;
            to.line("DowngradeEnabled", downgrade.enabled)?;
            writeln!(to.out)?;
        }
        Ok(())
    }

    fn json(&self, _is_hex: bool) -> Value {
        list(
            self.iter().map(|(endpoint, one)| json!({"Endpoint": endpoint, "Status": status(one)})),
        )
    }

    fn table(&self) -> io::Result<Table> {
        let rows = self.iter().map(|(endpoint, status)| {
            let member = status.header.unwrap_or_default().member_id;
            let downgrade = status.downgrade_info.clone().unwrap_or_default();
            let size = |size: i64| si_bytes(size.unsigned_abs());
            // A member that does not report this size uses all of it.
            let in_use = status.db_size_in_use.saturating_mul(100).checked_div(status.db_size);
            vec![
                endpoint.clone(),
                format!("{member:x}"),
                status.version.clone(),
                status.storage_version.clone(),
                size(status.db_size),
                size(status.db_size_in_use),
                format!("{}%", 100 - in_use.unwrap_or(100)),
                size(status.db_size_quota),
                (status.leader == member).to_string(),
                status.is_learner.to_string(),
                status.raft_term.to_string(),
                status.raft_index.to_string(),
                status.raft_applied_index.to_string(),
                status.errors.join(", "),
                downgrade.target_version,
                downgrade.enabled.to_string(),
            ]
        });
        Ok((STATUS_HEADINGS, rows.collect()))
    }
}

const STATUS_HEADINGS: &[&str] = &[
    "ENDPOINT",
    "ID",
    "VERSION",
    "STORAGE VERSION",
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
];

fn status(status: &StatusResponse) -> Value {
    let downgrade = status.downgrade_info.as_ref().map(|info| {
        Object::default()
            .with("enabled", info.enabled)
            .with("targetVersion", info.target_version.as_str())
            .value()
    });
    headed(status.header)
        .with("version", status.version.as_str())
        .with("dbSize", status.db_size)
        .with("leader", status.leader)
        .with("raftIndex", status.raft_index)
        .with("raftTerm", status.raft_term)
        .with("raftAppliedIndex", status.raft_applied_index)
        .with("errors", status.errors.clone())
        .with("dbSizeInUse", status.db_size_in_use)
        .with("isLearner", status.is_learner)
        .with("storageVersion", status.storage_version.as_str())
        .with("dbSizeQuota", status.db_size_quota)
        .with("downgradeInfo", downgrade)
        .value()
}

impl Answer for [(String, HashKvResponse)] {
    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        for (endpoint, answer) in self {
            to.header(answer.header)?;
            to.text("Endpoint", endpoint)?;
            to.line("Hash", answer.hash)?;
            to.line("HashRevision", answer.hash_revision)?;
            writeln!(to.out)?;
        }
        Ok(())
    }

    fn json(&self, _is_hex: bool) -> Value {
        list(self.iter().map(|(endpoint, one)| {
            let hash = headed(one.header)
                .with("hash", one.hash)
                .with("compact_revision", one.compact_revision)
                .with("hash_revision", one.hash_revision)
                .value();
            json!({"Endpoint": endpoint, "HashKV": hash})
        }))
    }

    fn table(&self) -> io::Result<Table> {
        let rows = self.iter().map(|(endpoint, answer)| {
            vec![endpoint.clone(), answer.hash.to_string(), answer.hash_revision.to_string()]
        });
        Ok((&["ENDPOINT", "HASH", "HASH REVISION"], rows.collect()))
    }
}
