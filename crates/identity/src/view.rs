//! What a member says of its cluster, in the response to `/members` (`docs/formats/repair.md`).

use std::collections::BTreeMap;

use machine::membership::{Member, Membership};
use machine::{History, Marks};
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

/// The answers to a survey by peer URL; `None` for silence.
pub type Answers = BTreeMap<String, Option<Surveyed>>;

/// What the process at a URL says.
#[derive(Debug, Clone)]
pub enum Surveyed {
    /// It has never run on its directory.
    Unstarted(Unstarted),
    /// It waits for the other voters, because its log has lost entries.
    ShortLog(ShortLog),
    /// It has these IDs, and is about to start with `--force-new-cluster`.
    Forcing(Identity),
    /// It is a running member.
    Member(Box<View>),
}

impl Surveyed {
    /// Returns the view of a running member.
    pub fn view(&self) -> Option<&View> {
        if let Self::Member(view) = self { Some(view) } else { None }
    }
}

/// A member that has never run. By default, it is empty and has met no cluster.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Unstarted {
    /// Whether it has restored data.
    pub is_restored: bool,
    /// Whether it has noted a claim.
    pub was_claimed: bool,
}

/// What is left of a log that has lost entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShortLog {
    /// Its cluster.
    pub lineage: Lineage,
    /// Its end.
    pub log: LogStatus,
}

/// How far a member has come in raft.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogStatus {
    /// Its current term.
    pub term: u64,
    /// Its last entry.
    pub end: LogEnd,
    /// At a leader, the last index that each member has acknowledged.
    pub acknowledged: BTreeMap<u64, u64>,
}

/// The last entry of a log. The greater of two is more up to date, as raft defines that.
#[derive(
    Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct LogEnd {
    /// Its term.
    pub term: u64,
    /// Its index.
    pub index: u64,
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
    /// The default for etcd.
    pub profile: Profile,
}

/// What Quorate adds to etcd's response.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Profile {
    /// The history of the member's data.
    pub history: History,
    /// The orders that it has seen; `None` for etcd.
    pub marks: Option<Marks>,
    /// Its log at the last tick; `None` for etcd.
    pub log: Option<LogStatus>,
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

    /// Returns whether this view lists an ID that `members` has never had.
    pub fn has_members_unknown_to(&self, members: &Membership) -> bool {
        self.members.members().any(|it| !members.knows(it.id))
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.members().filter(|it| !it.is_learner)
    }

    /// Returns the peer URLs of all members.
    pub fn urls(&self) -> impl Iterator<Item = &String> {
        self.members.members().flat_map(|member| &member.peer_urls)
    }
}
