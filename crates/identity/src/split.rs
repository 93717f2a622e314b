//! What a running member does when it meets another cluster: rules 4 and 5.

use machine::membership::Member;
use serde::{Deserialize, Serialize};

use crate::planted::{Planted, is_planted};
use crate::{Identity, Lineage, Local, View};

/// A member that has started on its files.
#[derive(Debug, Clone, Copy)]
pub struct Running<'a> {
    /// Its ID.
    pub member: u64,
    /// Its view, which must be newer than those that it is compared with.
    pub view: &'a View,
    /// The name in its settings.
    pub name: &'a str,
    /// The peer URLs in its settings.
    pub urls: &'a [String],
    /// `--initial-cluster-token`.
    pub token: &'a str,
    /// Whether it has been ready since its start.
    pub has_served: bool,
    /// Whether a client has ever written to its store.
    pub has_writes: bool,
    /// Whether it is a replica that is not detached for a promotion.
    pub is_following: bool,
}

/// Why a member stops serving.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reaction {
    /// Rule 5: a lone voter that may be a second cluster serves nothing, and changes nothing.
    ///
    /// For example, one of two voters loses its disk and bootstraps. The other one calls later,
    /// and can never confirm its claim, because it has no quorum. If no client has written yet,
    /// a pause costs nothing. The pause lasts until there is proof, or until a restart.
    Pause,
    /// It stores this verdict, and does not start on these files again.
    Stop(LeftBehind),
}

/// The cluster that goes on without this member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftBehind {
    /// How the member knows.
    pub split: Split,
    /// That cluster.
    pub by: Lineage,
    /// The peer URLs of its members.
    pub peers: Vec<String>,
}

/// The evidence for a [`LeftBehind`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Split {
    /// The cluster claims the member, which has started on an empty disk or on an old copy.
    #[serde(alias = "old_copy")]
    SecondCluster,
    /// A promotion has left the member out.
    Promotion,
}

impl Running<'_> {
    /// Rule 4: a member stops for good only at a confirmed claim of another cluster that has most
    /// of the member's voters.
    ///
    /// Such a cluster has a majority without this member, so the proof takes two machines, and
    /// one stray machine never stops a healthy cluster. For example, m1 bootstraps alone on an
    /// empty disk, while m2 and m3 serve and list all three. They stop m1. But m1 cannot stop
    /// them, and neither can an old cluster that shares only one of their three addresses.
    pub fn check(&self, other: &View) -> Option<Reaction> {
        let stop = |split| {
            let peers = other.urls().cloned().collect();
            Some(Reaction::Stop(LeftBehind { split, by: other.lineage(), peers }))
        };
        if self.is_left_out_by(other) {
            return stop(Split::Promotion);
        }
        // A member that has not served does no harm, and its peers may be restored next.
        if !self.has_served || !self.is_apart_from(other) {
            return None;
        }
        let local = self.local()?;
        if !local.is_claimed_by(other) || is_planted(Planted::LateCallersIgnored) {
            // A lone voter's volume may be mounted in the place of another cluster's member.
            let placed = Local { name: self.name, urls: self.urls, ..local };
            let is_misplaced = local.entry_in(other).is_none() && placed.is_claimed_by(other);
            return (is_misplaced && local.is_alone && other.is_confirmed)
                .then_some(Reaction::Pause);
        }
        let is_confirmed = other.is_confirmed || is_planted(Planted::UnconfirmedProof);
        if is_confirmed && self.has_most_voters_in(other) {
            return stop(Split::SecondCluster);
        }
        let pauses = self.view.members.is_last_voter(self.member) && !self.has_writes;
        (pauses && !is_planted(Planted::NoPauseAtClaim)).then_some(Reaction::Pause)
    }

    /// Checks several views. Proof in one of them outweighs a reason to pause.
    pub fn check_all<'v>(&self, others: impl IntoIterator<Item = &'v View>) -> Option<Reaction> {
        let reactions = others.into_iter().filter_map(|other| self.check(other));
        reactions.min_by_key(|reaction| *reaction == Reaction::Pause)
    }

    fn local(&self) -> Option<Local<'_>> {
        let View { cluster, members, profile, .. } = self.view;
        let own = members.member(self.member)?;
        Some(Local {
            name: &own.name,
            urls: &own.peer_urls,
            ids: Identity { member: own.id, cluster: *cluster },
            history: profile.history,
            marks: profile.marks.unwrap_or_default(),
            token: self.token,
            has_known_others: members.members().len() + members.removed().len() > 1,
            is_alone: members.is_last_voter(own.id),
        })
    }

    /// In one cluster, a confirmed list knows every ID of an older list. A list with an ID that
    /// this member has removed is of the side that a forced start has left, perhaps under etcd.
    fn is_apart_from(&self, other: &View) -> bool {
        let is_stale = other.members.members().any(|it| self.view.members.is_removed(it.id));
        self.view.lineage().contradicts(other.lineage())
            || (self.view.is_confirmed
                && !is_stale
                && other.has_members_unknown_to(&self.view.members))
    }

    /// This member counts even as a learner there: it may have lost its disk during a rejoin.
    fn has_most_voters_in(&self, other: &View) -> bool {
        let is_shared = |own: &&Member| {
            own.id == self.member
                || other.members.member_at(&own.peer_urls).is_some_and(|it| !it.is_learner)
        };
        let shared = self.view.voters().filter(is_shared).count();
        (shared > self.view.voters().count() / 2 && other.voters().count() > 1)
            || is_planted(Planted::ProofOfAnyCluster)
    }

    fn is_left_out_by(&self, other: &View) -> bool {
        let promotions = self.view.profile.promotion.zip(other.profile.promotion);
        let is_later_plan = promotions.is_some_and(|(own, other)| {
            own.old_cluster == other.old_cluster && own.revision_bump < other.revision_bump
        });
        let is_left_out = (self.is_following && other.supersedes(self.view.cluster))
            || (is_later_plan && self.view.members.is_last_voter(self.member));
        is_left_out && !is_planted(Planted::LeftOutReplicaServes)
    }
}

#[cfg(test)]
mod tests {
    use machine::membership::Membership;

    use super::*;

    /// Returns a confirmed view without force marks, as after a forced start under etcd.
    fn view(ids: &[u64], removed: &[u64]) -> View {
        let members = ids.iter().map(|&id| {
            let (name, urls) = (format!("m{id}"), vec![format!("http://m{id}:2380")]);
            Member { id, name, peer_urls: urls.clone(), client_urls: urls, is_learner: false }
        });
        let members = Membership::of(members).with_removed(removed.iter().copied());
        View { cluster: 10, members, is_confirmed: true, ..View::default() }
    }

    #[test]
    fn a_list_with_a_removed_id_stops_no_member() {
        let check = |view: View, other: &View| {
            let running = Running {
                member: 1,
                view: &view,
                name: "m1",
                urls: &[],
                token: "etcd-cluster",
                has_served: true,
                has_writes: true,
                is_following: false,
            };
            running.check(other)
        };
        // m2 and m3 have added m4 without m1.
        let other = view(&[1, 2, 3, 4], &[]);
        let on_old_copy = check(view(&[1], &[]), &other);
        assert!(matches!(on_old_copy, Some(Reaction::Stop(_))), "{on_old_copy:?}");
        let after_force = check(view(&[1], &[2, 3]), &other);
        assert_eq!(after_force, None);
    }
}
