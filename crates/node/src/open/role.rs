//! Checks `--replica` against the member's place in its cluster.

use std::sync::Arc;

use machine::membership::is_self_promoting;
use proto::quoratepb::StandbyRecord;
use storage::Disk;

use crate::standby::{Standby, record};
use crate::{Config, Identity, MemberRole, Node, Now, SharedStatus, StartError};

/// Creates the status of a member, with the state of a standby if it is a replica. `forms` says that it founds a cluster.
pub(super) fn status(
    disk: &Arc<dyn Disk>,
    config: &Config,
    identity: Identity,
    forms: bool,
    now: Now,
) -> Result<SharedStatus, StartError> {
    if config.site.role != MemberRole::Replica {
        return Ok(SharedStatus::new(identity, config.site.clone(), None));
    }
    if forms {
        return Err(StartError::ReplicaVotes);
    }
    let path = config.directories().standby(&**disk)?;
    let mut record = record::load(&**disk, &path)?;
    if record.member_id != identity.member {
        record = StandbyRecord { member_id: identity.member, ..Default::default() };
    }
    let standby = Standby::new(Arc::clone(disk), path, record, now);
    Ok(SharedStatus::new(identity, config.site.clone(), Some(standby)))
}

/// A refusal could cost the cluster its quorum, so a voter runs with the flag.
pub(super) fn warn_if_voter(node: &Node) {
    let status = node.status();
    let votes = is_self_promoting(status.member())
        || node.machine().membership().member(status.member()).is_some_and(|own| !own.is_learner);
    if votes && status.standby().is_some() {
        tracing::warn!(
            "this member was promoted: remove --replica, and list the new cluster in --initial-cluster"
        );
    }
}
