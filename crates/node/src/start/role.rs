//! Checks `--replica` against the member's place in its cluster.

use std::sync::Arc;

use machine::membership::{Membership, is_self_promoting};
use proto::quoratepb::StandbyRecord;
use storage::Disk;

use crate::standby::{Stage, Standby, record};
use crate::{Config, Identity, MemberRole, Node, Now, SharedStatus, StartError};

/// Creates the status of a member, with the state of a standby if it is a replica. `membership` is `None` if the member
/// forms a new cluster.
pub(super) fn status(
    disk: &Arc<dyn Disk>,
    config: &Config,
    identity: Identity,
    membership: Option<&Membership>,
    now: Now,
) -> Result<SharedStatus, StartError> {
    if config.site.role != MemberRole::Replica {
        return Ok(SharedStatus::new(identity, config.site.clone(), None));
    }
    let path = config.directories().standby();
    let mut record = record::load(&**disk, &path)?;
    let is_promoted = record.stage() == Stage::Promoted
        && record.plan.as_ref().is_some_and(|plan| plan.cluster_id == identity.cluster);
    let votes = is_self_promoting(identity.member)
        || membership
            .is_none_or(|it| it.member(identity.member).is_some_and(|own| !own.is_learner));
    if votes && !is_promoted {
        return Err(StartError::ReplicaVotes);
    } else if votes {
        tracing::warn!(
            "this member was promoted: remove --replica, and list the new cluster in --initial-cluster"
        );
    } else if record.member_id != identity.member {
        record = StandbyRecord { member_id: identity.member, ..Default::default() };
    }
    let standby = Standby::new(Arc::clone(disk), path, record, now);
    Ok(SharedStatus::new(identity, config.site.clone(), Some(standby)))
}

/// Checks again after the log is applied: the database may have been missing, or behind.
pub(super) fn check_replayed(node: &Node) -> Result<(), StartError> {
    let status = node.status();
    let votes =
        node.machine().membership().member(status.member()).is_some_and(|own| !own.is_learner);
    if votes && status.standby().is_some_and(|it| it.stage() != Stage::Promoted) {
        return Err(StartError::ReplicaVotes);
    }
    Ok(())
}
