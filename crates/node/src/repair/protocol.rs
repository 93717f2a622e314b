//! What a member that repairs itself asks of the others, and their answers. They travel as JSON.

use machine::History;
use serde::{Deserialize, Serialize};

use super::REPAIRS_MAX;
use crate::{Identity, Lineage, View};

/// Asks for a copy of the database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRequest {
    /// The ids in the member's log.
    pub identity: Identity,
    /// The index at which that log begins. The copy must not be older.
    pub index_min: u64,
    /// Whether a leader is to refuse, because it has most to do.
    pub wants_follower: bool,
    /// Whether the member does not know its history, so that a majority should confirm that of the copy.
    pub wants_confirmation: bool,
    /// Its history, as far as it knows that.
    pub history: History,
}

/// Precedes a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyOffer {
    /// The id of the sender.
    pub source: u64,
    /// About the length of the copy.
    pub bytes: u64,
    /// Whether a majority has just confirmed the sender's leader.
    pub is_confirmed: bool,
}

/// Asks for a place in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceRequest {
    /// The member's URLs.
    pub peer_urls: Vec<String>,
    /// Whether the member may have run under the id that has these URLs now, even if that has not published itself.
    pub has_run: bool,
    /// Always true. Release 0.11.0 cannot decode a request without it.
    #[serde(default)]
    pub may_replace: bool,
    /// What a new id is made of.
    pub random: u64,
    /// What an earlier answer has approved. Only this is carried out.
    pub approved: Option<Replacement>,
    /// The cluster that it means.
    pub lineage: Lineage,
}

/// The removal of one id, and the addition of a learner in its place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The id to remove.
    pub old: u64,
    /// The id of the learner.
    pub new: u64,
    /// The URLs of both.
    pub peer_urls: Vec<String>,
}

/// The answer to a [`PlaceRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    /// The member is to save this, and to ask again with it.
    Approved(Replacement),
    /// An id that has not started waits for the member.
    Ready(Joining),
}

/// What a member needs to join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joining {
    /// Its ids.
    pub identity: Identity,
    /// The ids and peer URLs of the other members.
    pub others: Vec<(u64, Vec<String>)>,
    /// The cluster's history, if it is known.
    pub history: History,
}

impl Joining {
    /// Returns the place of `member` in the cluster of `view`.
    pub fn of(view: &View, member: u64) -> Self {
        let others = view.members.members().filter(|it| it.id != member);
        Self {
            identity: Identity { member, cluster: view.cluster },
            others: others.map(|it| (it.id, it.peer_urls.clone())).collect(),
            history: view.profile.history,
        }
    }

    /// Returns the place of a member that waits for its leader to call.
    pub fn without_others(identity: Identity) -> Self {
        Self { identity, others: Vec::new(), history: History::default() }
    }

    pub(super) fn lineage(&self) -> Lineage {
        Lineage { cluster: self.identity.cluster, history: self.history }
    }
}

/// Why a member does not help.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// It may later.
    #[error("{0}")]
    Later(String),
    /// It will not; another member may.
    #[error("{0}")]
    Never(String),
    /// The one who asks is no member.
    #[error("this member is not part of the cluster: it was removed, or never added")]
    NoMember,
}

impl Refusal {
    /// Refuses a member of another cluster.
    pub fn other_cluster() -> Self {
        Self::Never("it belongs to another cluster, or to another timeline".to_owned())
    }

    /// Refuses one more rejoin of the member `id`.
    pub fn too_often(id: u64) -> Self {
        Self::Never(format!(
            "the cluster has replaced this member {REPAIRS_MAX} times within a day; check that the data directory is on a \
             lasting volume, then run `quorate ctl member replace {id:x}`"
        ))
    }
}
