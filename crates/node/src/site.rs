//! Where a member runs, and what it is for (`docs/decisions/0022-sites.md`). Neither is in the log or matters to raft.

use proto::raftpb::HealthReport;

/// The longest name of a zone: that of a label's value in Kubernetes.
pub const ZONE_BYTES_MAX: usize = 63;

/// What a member does for clients.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum MemberRole {
    /// What an etcd does.
    #[default]
    Ordinary,
    /// It votes and serves, but has small caches, and leads only if no other member can.
    Arbiter,
    /// It is a learner that serves everything.
    Replica,
}

impl MemberRole {
    /// Returns the name in metrics.
    pub fn name(self) -> &'static str {
        ["ordinary", "arbiter", "replica"][self as usize]
    }
}

/// The zone and the role of a member.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Site {
    /// Members of one zone may fail together. Empty if it is not known.
    pub zone: String,
    /// The role.
    pub role: MemberRole,
}

impl Site {
    /// Returns whether `zone` can be shown as it is in labels, logs and tables.
    pub fn is_zone(zone: &str) -> bool {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        zone.len() <= ZONE_BYTES_MAX && zone.bytes().all(is_plain)
    }

    pub(crate) fn of_report(report: &HealthReport) -> Self {
        let role = match report.role {
            1 => MemberRole::Arbiter,
            2 => MemberRole::Replica,
            _ => MemberRole::Ordinary,
        };
        let zone = if Self::is_zone(&report.zone) { report.zone.clone() } else { String::new() };
        Self { zone, role }
    }
}
