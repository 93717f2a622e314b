//! Whether a running member still belongs where its start has put it (`docs/decisions/0023-one-decision-per-start.md`).
//!
//! The services compare its view with those of other members. The node stops at the tick after a verdict.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use machine::History;
use machine::membership::{Member, cluster_id};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use storage::datadir::DataDir;
use storage::{Disk, Fault};

#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::standby::Stage;
use crate::{Identity, Lineage, Promotion, SharedStatus, View};

/// Why a member must not serve any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Split {
    /// It has founded a cluster on an empty disk, beside its own.
    SecondCluster,
    /// It runs on a copy of its files from before its cluster has grown.
    OldCopy,
    /// A promotion has left it out.
    Promotion,
}

/// The cluster that goes on without this member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftBehind {
    /// How the two have parted.
    pub split: Split,
    /// That cluster.
    pub by: Lineage,
    /// The peer URLs of its members.
    pub peers: Vec<String>,
}

/// What an operator's `--force-new-cluster` has done to a member's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Forced {
    /// It has removed other voters, by which the member recognizes the old cluster.
    FromOthers,
    /// The member was the only voter already, so any other cluster may be the old one.
    Alone,
}

/// What the start knows of a member's past, and what the member has learned since. Any thread may use it.
#[derive(Debug)]
pub struct SplitWatch {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) data_dir: DataDir,
    pub(crate) segment_bytes: u64,
    pub(crate) forced: Option<Forced>,
    pub(crate) promotion: Option<Promotion>,
    /// Keeps a replica from serving until it has asked the others for a promotion.
    pub(crate) awaits_comparison: AtomicBool,
    /// Whether an unknown leader has sent this member's history. Release 0.9.0 has that only in its messages.
    pub(crate) shares_history: AtomicBool,
    /// The URLs at which an operator is about to add this member's successor. Its settings may have older ones.
    pub(crate) successor_urls: Mutex<Option<Vec<String>>>,
    pub(crate) left_behind: OnceLock<LeftBehind>,
}

impl SplitWatch {
    /// Returns the promotion that has made this member's cluster.
    pub fn promotion(&self) -> Option<Promotion> {
        self.promotion
    }

    /// Checks that this member could take a copy of `database_bytes`, and lets it return after its removal in any mode of
    /// `--auto-repair`. Waits for the disk.
    pub fn expect_replacement(&self, urls: Vec<String>, database_bytes: u64) -> Result<(), Fault> {
        self.data_dir.check_room(&*self.disk, database_bytes, self.segment_bytes)?;
        *self.successor_urls.lock() = Some(urls);
        Ok(())
    }

    /// Stops the member if one of `others` has left it behind. `own` must be newer than they are.
    pub fn compare(&self, status: &SharedStatus, own: &View, others: &[View]) {
        for other in others {
            if let Some(split) = self.split(status, own, other) {
                let peers = other.urls().cloned().collect();
                self.left_behind.get_or_init(|| LeftBehind { split, by: other.lineage(), peers });
                return;
            }
        }
        self.awaits_comparison.store(self.left_behind.get().is_some(), Ordering::Relaxed);
    }

    fn split(&self, status: &SharedStatus, own: &View, other: &View) -> Option<Split> {
        if self.is_left_out(status, own, other) {
            return Some(Split::Promotion);
        }
        #[cfg(feature = "planted-faults")]
        if is_planted(Planted::LateCallersIgnored) {
            return None;
        }
        // A member that has never served does no harm, and its peers may be about to get their files back, too.
        if self.forced == Some(Forced::Alone) || !status.is_announced() || !other.is_confirmed {
            return None;
        }
        let member = own.members.member(status.member())?;
        let moved =
            || other.moved(Identity { member: member.id, cluster: own.cluster }, &member.name);
        let listed = other.members.member_at(&member.peer_urls).or_else(moved)?;
        let is_same_name = other.began_with_data() && listed.name == member.name;
        let is_stale = other.members.members().any(|it| own.members.is_removed(it.id));
        if is_stale || !(other.cluster == own.cluster || is_same_name) {
            return None;
        }
        // In one cluster, the newer list knows every id of the older one. This also shows a split from etcd members.
        let has_unknown_ids =
            own.is_confirmed && other.members.members().any(|it| !own.members.knows(it.id));
        let contradicts = own.lineage().contradicts(other.lineage());
        if own.lineage() == other.lineage()
            || (!contradicts && self.shares_history.load(Ordering::Relaxed))
        {
            return has_unknown_ids.then_some(Split::OldCopy);
        }
        let is_apart = has_unknown_ids || contradicts;
        #[cfg(feature = "planted-faults")]
        if is_apart && is_planted(Planted::OldMembersStopRestore) {
            return Some(Split::SecondCluster);
        }
        if is_apart && self.forced.is_none() && is_as_founded(own) {
            return Some(Split::SecondCluster);
        }
        let began_empty = own.profile.history.origin == History::EMPTY_ORIGIN;
        let is_alone = own.members.is_last_voter(member.id);
        (has_unknown_ids && !contradicts && began_empty && is_alone).then_some(Split::OldCopy)
    }

    fn is_left_out(&self, status: &SharedStatus, own: &View, other: &View) -> bool {
        #[cfg(feature = "planted-faults")]
        if is_planted(Planted::LeftOutReplicaServes) {
            return false;
        }
        // A detached replica serves nothing, and has to stay up for the command.
        let follows = status.standby().is_some_and(|it| it.stage() == Stage::Following);
        let is_later_plan =
            self.promotion.zip(other.profile.promotion).is_some_and(|(own, other)| {
                own.old_cluster == other.old_cluster && own.revision_bump < other.revision_bump
            });
        (follows && status.is_replica() && other.supersedes(own.cluster))
            || (is_later_plan && own.members.is_last_voter(status.member()))
    }
}

/// Returns whether the cluster is what its settings make of empty disks: no operator has restored it, or changed its voters.
fn is_as_founded(view: &View) -> bool {
    let voters = view.members.members().filter(|it| !it.is_learner);
    let voters: Vec<u64> = voters.map(|Member { id, .. }| *id).collect();
    view.profile.history.origin == History::EMPTY_ORIGIN && cluster_id(&voters) == view.cluster
}
