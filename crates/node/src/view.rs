//! What a member says of its cluster, in the response to `/members` (`docs/formats/repair.md`).

use machine::History;
use machine::membership::{Member, Membership};
use serde::{Deserialize, Serialize};

use crate::Identity;

/// Tells clusters apart. A part that is 0 is not known, and contradicts nothing.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The cluster's id.
    pub cluster: u64,
    /// Its history.
    pub history: History,
}

impl Lineage {
    /// Returns whether the two are known to be different clusters.
    pub fn contradicts(self, other: Self) -> bool {
        let is_known = self.cluster != 0 && other.cluster != 0;
        (is_known && self.cluster != other.cluster) || self.history.contradicts(other.history)
    }
}

/// One member's view of its cluster.
#[derive(Debug, Default, Clone)]
pub struct View {
    /// The cluster's id.
    pub cluster: u64,
    /// The members that it has applied.
    pub members: Membership,
    /// Whether a linearizable read has preceded it. The cluster then has a working majority, and the list is current.
    pub is_confirmed: bool,
    /// The default for etcd and for releases up to 0.9.0.
    pub profile: Profile,
}

/// What Quorate adds to etcd's response.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Profile {
    /// The history of the member's data.
    pub history: History,
    /// Whether it has no leader, so that a linearizable read would only wait.
    pub is_leaderless: bool,
    /// About the length of a copy of its database.
    pub database_bytes: u64,
    /// The promotion that has made its cluster, if the member took part in that.
    pub promotion: Option<Promotion>,
    /// A peer URL for each rejoin that it has carried out within a day.
    pub replaced: Vec<String>,
    /// The rejoining learners that it has been connected to. They may have acknowledged entries without publishing their names.
    pub met_learners: Vec<u64>,
}

/// The promotion of a standby.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// The cluster that the replicas have left.
    pub old_cluster: u64,
    /// Higher for a plan that follows a canceled one.
    pub revision_bump: i64,
}

impl View {
    /// Returns the cluster's id and history.
    pub fn lineage(&self) -> Lineage {
        Lineage { cluster: self.cluster, history: self.profile.history }
    }

    /// Returns whether the cluster is known to be restored or promoted. Its ids need not follow from any settings.
    pub fn began_with_data(&self) -> bool {
        self.profile.history.origin > History::EMPTY_ORIGIN
    }

    /// Returns whether the cluster was promoted out of `cluster`.
    pub fn supersedes(&self, cluster: u64) -> bool {
        self.profile.promotion.is_some_and(|it| it.old_cluster == cluster)
    }

    /// Returns the member with these ids or this name, which `member update` may have given other URLs than its settings have.
    pub fn moved(&self, own: Identity, name: &str) -> Option<&Member> {
        let is_own = |it: &&Member| it.has_started() && (it.id == own.member || it.name == name);
        self.members.members().find(is_own).filter(|_| self.cluster == own.cluster)
    }

    /// Returns the peer URLs of all members.
    pub fn urls(&self) -> impl Iterator<Item = &String> {
        self.members.members().flat_map(|member| &member.peer_urls)
    }
}
