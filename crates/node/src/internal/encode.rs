//! The content of internal requests. Their headers are added when they are proposed.

use proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, InternalRaftRequest, LeaseCheckpoint,
    LeaseCheckpointRequest, LeaseRevokeRequest, alarm_request::AlarmAction,
};
use proto::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};

/// Publishes a member's name and client URLs.
pub(crate) fn attributes(member: u64, name: &str, client_urls: &[String]) -> InternalRaftRequest {
    let attributes = Attributes { name: name.to_owned(), client_urls: client_urls.to_vec() };
    InternalRaftRequest {
        cluster_member_attr_set: Some(ClusterMemberAttrSetRequest {
            member_id: member,
            member_attributes: Some(attributes),
        }),
        ..Default::default()
    }
}

/// Sets the cluster version.
pub(crate) fn cluster_version(version: &str) -> InternalRaftRequest {
    InternalRaftRequest {
        cluster_version_set: Some(ClusterVersionSetRequest { ver: version.to_owned() }),
        ..Default::default()
    }
}

/// Raises an alarm for a member.
pub(crate) fn alarm(member: u64, alarm: AlarmType) -> InternalRaftRequest {
    InternalRaftRequest {
        alarm: Some(AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: member,
            alarm: alarm.into(),
        }),
        ..Default::default()
    }
}

/// Revokes an expired lease.
pub(crate) fn lease_revoke(lease: i64) -> InternalRaftRequest {
    InternalRaftRequest {
        lease_revoke: Some(LeaseRevokeRequest { id: lease }),
        ..Default::default()
    }
}

/// Records the remaining TTLs of leases, in seconds.
pub(crate) fn lease_checkpoint(
    leases: impl IntoIterator<Item = (i64, i64)>,
) -> InternalRaftRequest {
    let checkpoint = |(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl };
    let checkpoints = leases.into_iter().map(checkpoint).collect();
    InternalRaftRequest {
        lease_checkpoint: Some(LeaseCheckpointRequest { checkpoints }),
        ..Default::default()
    }
}

/// Compacts the history up to `revision`.
pub(crate) fn compaction(revision: i64) -> InternalRaftRequest {
    InternalRaftRequest {
        compaction: Some(CompactionRequest { revision, physical: false }),
        ..Default::default()
    }
}
