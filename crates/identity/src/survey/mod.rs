//! Turns the answers of other members into the fact [`Peers`].
//!
//! Any answer may be out of date, or come from another cluster. So the survey first chooses the one
//! view to go by.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use machine::membership::{Member, is_self_promoting};
use machine::{History, Marks};

use crate::planted::{Planted, is_planted};
use crate::{
    Answers, AutoRepair, Files, FirstStart, Identity, Lineage, Local, Peers, Settings, Surveyed,
    Unstarted, View,
};

/// One round of answers, and what the member knows without them.
#[derive(Debug)]
pub struct Survey<'a> {
    /// Its settings.
    pub settings: &'a Settings,
    /// Its files.
    pub stored: Stored,
    /// The URLs of other members in settings and files.
    pub named: &'a [String],
    /// The [`Outcome::claimants`] that this member has noted. They may have data, so a founder
    /// waits for their answers. Unlike `named`, they do not show which cluster is this member's.
    pub claimants: &'a [String],
    /// Callers whose IDs show that this member's cluster exists, even if they cannot be asked.
    pub witnesses: &'a BTreeSet<String>,
    /// The answers.
    pub answers: &'a Answers,
}

/// What a data directory says of its member.
#[derive(Debug, Default, Clone, Copy)]
pub struct Stored {
    /// The state of the files.
    pub files: Files,
    /// The member's ID, if that is known.
    pub member: Option<u64>,
    /// Its cluster, as far as that is known.
    pub lineage: Lineage,
    /// Whether a peer has approved its rejoin.
    pub has_approval: bool,
    /// Set if it is about to be forced. Its IDs are not in the fields above: with a cluster ID
    /// there, the survey would ignore a restored cluster that now serves at the same URLs.
    pub forcing: Option<Forcing>,
}

/// What the files of a member say before `--force-new-cluster` changes them.
#[derive(Debug, Clone, Copy)]
pub struct Forcing {
    /// Its IDs.
    pub identity: Identity,
    /// The orders that it has seen.
    pub marks: Marks,
}

impl Forcing {
    /// Returns whether another member of the cluster was forced, or is about to be.
    ///
    /// For example, an operator runs the same commands on both survivors of five members. Each says
    /// that it is about to be forced before it asks, so at least one learns of the other. A member
    /// that was removed in the ordinary way has all force marks of its cluster. Forcing such a
    /// member is how people split off a copy.
    fn is_rivaled_by(self, answer: &Surveyed) -> bool {
        let Self { identity: own, marks } = self;
        match answer {
            // The member may reach itself under the URL of a former peer.
            Surveyed::Forcing(other) => other.cluster == own.cluster && other.member != own.member,
            Surveyed::Member(view) => {
                view.cluster == own.cluster
                    && view.profile.marks.is_some_and(|it| marks.forces.lacks_any_of(&it.forces))
            }
            Surveyed::Unstarted(_) | Surveyed::ShortLog(_) => false,
        }
    }
}

/// The result of a survey.
#[derive(Debug, Default, Clone)]
pub struct Outcome {
    /// The fact.
    pub peers: Peers,
    /// The view that the member goes by.
    pub view: View,
    /// The ID that this view lists at the member's URLs, or 0.
    pub listed_id: u64,
    /// All answers of that cluster, by URL.
    pub cluster: BTreeMap<String, View>,
    /// The URLs of all members of the clusters that list this member.
    pub claimants: BTreeSet<String>,
}

/// Orders the views that a member could go by. An earlier field outweighs all later ones.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent sort keys")]
struct Rank {
    lists_member: bool,
    is_confirmed: bool,
    /// A cluster that only waits for this member to bootstrap has nothing to lose.
    is_established: bool,
    /// A list with a successor of this member is newer than one with the member itself.
    has_other_id: bool,
    has_unstarted_id: bool,
}

type Views<'a> = Vec<(&'a String, &'a View)>;

impl Survey<'_> {
    /// Reduces the answers to one fact.
    pub fn evaluate(&self) -> Outcome {
        if let Some(last) = self.views().last().filter(|_| is_planted(Planted::AnyPeerTrusted)) {
            return self.go_by(last.1, &vec![last]);
        }
        let (mut trusted, mut others) = (Views::new(), Views::new());
        let local = self.local();
        for (url, view) in self.views() {
            if self.is_superseded(view) || local.overrules(view) {
                continue;
            }
            if self.is_trusted(url, view) {
                trusted.push((url, view));
            } else if self.stored.files != Files::Restored && self.expects_member(view) {
                others.push((url, view));
            }
        }
        let mut outcome = match self.choose(&trusted) {
            Some(view) => self.go_by(view, &trusted),
            None => Outcome { peers: self.formation(), ..Outcome::default() },
        };
        for (_, view) in trusted.iter().chain(&others) {
            if self.listed(view).is_some() && !is_planted(Planted::LaterMembersForgotten) {
                outcome.claimants.extend(view.urls().cloned());
            }
        }
        let has_silent_witness = self.stored.member.is_none()
            && self.settings.first_start != FirstStart::Joins
            && self.witnesses.iter().any(|url| matches!(self.answers.get(url), Some(None)));
        let has_no_cluster = outcome.peers.has_no_cluster();
        let is_rivaled =
            |own: Forcing| self.answers.values().flatten().any(|it| own.is_rivaled_by(it));
        if self.stored.forcing.is_some_and(is_rivaled) {
            outcome.peers = Peers::Forced;
        } else if has_no_cluster && !outcome.view.is_confirmed && !others.is_empty() {
            outcome.peers = Peers::OtherCluster;
        } else if has_no_cluster && outcome.cluster.is_empty() && has_silent_witness {
            outcome.peers = Peers::KnownWithoutQuorum;
            outcome.listed_id = self.settings.derived.member;
        }
        outcome
    }

    /// Leaves out members that wait for their first snapshot, and know nobody.
    fn views(&self) -> impl Iterator<Item = (&String, &View)> {
        self.answers.iter().filter_map(|(url, answer)| match answer {
            Some(Surveyed::Member(view)) if view.members.members().len() > 0 => {
                Some((url, &**view))
            }
            _ => None,
        })
    }

    fn listed<'v>(&self, view: &'v View) -> Option<&'v Member> {
        view.members.member_at(&self.settings.urls)
    }

    fn is_empty(&self) -> bool {
        matches!(self.stored.files, Files::Empty | Files::Emptied)
    }

    /// A token is an order only for a member that is about to bootstrap.
    fn local(&self) -> Local<'_> {
        let Settings { name, urls, token, derived, first_start, .. } = self.settings;
        let bootstraps = self.is_empty() && *first_start != FirstStart::Joins;
        Local {
            name,
            urls,
            ids: *derived,
            history: History::default(),
            marks: if bootstraps { Marks::of_token(token) } else { Marks::default() },
            token,
            has_known_others: self.stored.member.is_some(),
            is_alone: self.settings.initial.len() <= 1,
        }
    }

    /// The old voters list their replicas for ever, also after a promotion. A learner that has not
    /// started was added later, as after a drill.
    fn is_superseded(&self, view: &View) -> bool {
        self.listed(view).is_some_and(|own| own.is_learner && own.has_started())
            && self.views().any(|(_, other)| other.supersedes(view.cluster))
    }

    /// Returns whether files or settings show that `view` is of this member's cluster.
    fn is_trusted(&self, url: &String, view: &View) -> bool {
        let lineage = self.stored.lineage;
        if lineage.contradicts(view.lineage()) {
            // Such a peer may have reported the removal, and only it can confirm that. If it lists
            // the member again, a rejoin would discard writes that this peer has never had.
            return self.stored.files == Files::Removed
                && lineage.cluster == view.cluster
                && view.is_confirmed
                && self.listed(view).is_none();
        }
        if lineage.cluster != 0 {
            return !self.replaces(view);
        }
        // The first member of a cluster that has grown can only go by its callers.
        if self.named.is_empty() {
            return self.expects_member(view);
        }
        let is_vouched_for = self.views().any(|(other_url, other)| {
            let is_related =
                !other.lineage().contradicts(view.lineage()) || view.supersedes(other.cluster);
            self.named.contains(other_url) && is_related && other.urls().any(|it| it == url)
        });
        // A peer with a mistake in its list has no quorum, and must not hold up the others.
        let matters = self.settings.first_start == FirstStart::Joins
            || self.settings.derived.cluster == view.cluster
            || view.began_with_data()
            || (has_run(view) && !is_planted(Planted::NamedPeerIgnored));
        matters && (self.named.contains(url) || is_vouched_for)
    }

    /// A restore by etcd's tool may have the IDs of the cluster that it replaces.
    fn replaces(&self, view: &View) -> bool {
        self.stored.files == Files::Restored && view.profile.history.origin == History::EMPTY_ORIGIN
    }

    /// Returns whether a cluster claims this member, or has added it.
    fn expects_member(&self, view: &View) -> bool {
        let local = self.local();
        local.is_claimed_by(view) || (has_run(view) && local.entry_in(view).is_some())
    }

    fn choose<'v>(&self, views: &Views<'v>) -> Option<&'v View> {
        let views = || views.iter().map(|(_, view)| *view);
        let is_outranked = |view: &View| {
            !view.is_confirmed
                && views().any(|it| it.is_confirmed && !it.lineage().contradicts(view.lineage()))
        };
        views().filter(|view| !is_outranked(view)).max_by_key(|view| {
            let own = self.listed(view);
            Rank {
                lists_member: own.is_some() && (view.is_confirmed || !self.awaits_founder(view)),
                is_confirmed: view.is_confirmed,
                is_established: !self.awaits_founder(view),
                has_other_id: own.map(|it| it.id) != self.stored.member,
                has_unstarted_id: own.is_some_and(|it| !it.has_started()),
            }
        })
    }

    fn go_by(&self, view: &View, trusted: &Views<'_>) -> Outcome {
        let (mut cluster, mut has_rival) = (BTreeMap::new(), false);
        for (url, other) in trusted {
            if other.lineage().contradicts(view.lineage()) {
                has_rival |= other.is_confirmed && self.listed(other).is_some();
            } else {
                cluster.insert((*url).clone(), (*other).clone());
            }
        }
        let peers = if has_rival { Peers::OtherCluster } else { self.classify(view, &cluster) };
        let listed_id = self.listed(view).map_or(0, |it| it.id);
        Outcome { view: view.clone(), listed_id, cluster, peers, claimants: BTreeSet::new() }
    }

    fn classify(&self, view: &View, cluster: &BTreeMap<String, View>) -> Peers {
        let Stored { files, member, has_approval, .. } = self.stored;
        let known = |works| if works { Peers::KnownToQuorum } else { Peers::KnownWithoutQuorum };
        let looks_up = self.settings.first_start == FirstStart::Joins && self.is_empty();
        let own = match self.listed(view) {
            Some(own) => own,
            // The removal may be the first half of this member's own rejoin.
            None if has_approval => return known(view.is_confirmed),
            None if view.is_confirmed || looks_up => return Peers::Unlisted,
            None => return Peers::Unsure,
        };
        let is_here = |it: &&Member| {
            it.id == own.id || it.peer_urls.iter().any(|url| cluster.contains_key(url))
        };
        let makes_majority =
            !own.is_learner && view.voters().filter(is_here).count() > view.voters().count() / 2;
        let makes_majority = makes_majority
            && !(is_planted(Planted::AddedVoterNeedsQuorum) && view.voters().count() > 2);
        let was_met = self.settings.mode == AutoRepair::Full
            && cluster.values().any(|it| it.profile.met_learners.contains(&own.id));
        let has_run = was_met
            || cluster
                .values()
                .any(|it| it.members.member(own.id).is_some_and(Member::has_started))
            || (matches!(files, Files::LogLost | Files::EntriesLost | Files::Vanished)
                && member.is_none_or(|id| id == own.id));
        // Only initial members have a name before their start.
        let is_reserved = is_self_promoting(own.id)
            || !own.name.is_empty()
            || has_approval
            || files == Files::Replaced
            || self.settings.is_replica
            || is_planted(Planted::JoinsUnasked);
        match files {
            Files::Removed | Files::Replaced if member == Some(own.id) => Peers::Unsure,
            _ if has_run => known(view.is_confirmed),
            _ if self.awaits_founder(view) && view.is_confirmed => Peers::New,
            _ if self.awaits_founder(view) => self.formation(),
            _ if !own.is_learner && self.settings.is_replica => Peers::AddedAsVoter,
            _ if !view.is_confirmed && !makes_majority => Peers::Unsure,
            _ if is_reserved => Peers::Reserved,
            _ => Peers::Added,
        }
    }

    /// Returns whether `view` waits for this member under the IDs that it would derive.
    fn awaits_founder(&self, view: &View) -> bool {
        let Some(own) = self.listed(view).filter(|it| !it.has_started()) else { return false };
        let identity = Identity { member: own.id, cluster: view.cluster };
        match self.settings.first_start {
            _ if self.stored.files == Files::Restored => {
                self.settings.derived == identity && !self.replaces(view)
            }
            FirstStart::Forms => self.settings.derived == identity && !view.began_with_data(),
            // The ids depend on the backup. Only initial members have a name before their start.
            FirstStart::Restores => {
                !own.name.is_empty() && view.members.members().len() == self.settings.initial.len()
            }
            FirstStart::Joins => false,
        }
    }

    /// A silent member may be the last one that has the data. Nothing is served without a majority,
    /// so a founder loses nothing if it waits for the answers of one.
    fn formation(&self) -> Peers {
        let answer = |url: &String| match self.answers.get(url) {
            Some(Some(Surveyed::Unstarted(peer))) => Some(*peer),
            Some(Some(Surveyed::Member(view))) if self.awaits_founder(view) => {
                Some(Unstarted::default())
            }
            _ => self.settings.urls.contains(url).then(Unstarted::default),
        };
        let members = &self.settings.initial;
        let new: Vec<Unstarted> =
            members.iter().filter_map(|urls| urls.iter().find_map(answer)).collect();
        let is_accounted_for =
            |url: &String| answer(url).is_some() || members.iter().any(|urls| urls.contains(url));
        let founds_empty = self.is_empty() && self.settings.first_start == FirstStart::Forms;
        let is_used = |(_, view): (_, &View)| self.awaits_founder(view) && has_run(view);
        let is_complete = new.len() == members.len() && !self.views().any(is_used);
        let has_log = |url| matches!(self.answers.get(url), Some(Some(Surveyed::ShortLog(_))));
        if members.iter().flatten().any(has_log) {
            Peers::Silent
        } else if founds_empty && new.iter().any(|it| it.is_restored) {
            // That member starts first, and its view then decides.
            Peers::FewNew
        } else if is_complete && self.named.iter().chain(self.claimants).all(is_accounted_for) {
            Peers::New
        } else if new.iter().filter(|it| !it.was_claimed).count() > members.len() / 2 {
            Peers::MostNew
        } else if self.answers.values().flatten().any(|it| matches!(it, Surveyed::Unstarted(_))) {
            Peers::FewNew
        } else {
            Peers::Silent
        }
    }
}

fn has_run(view: &View) -> bool {
    view.members.members().any(Member::has_started)
}
