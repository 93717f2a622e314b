//! Turns the answers of other members into the fact [`Peers`].
//!
//! Any answer may be out of date, or come from another cluster. So the survey first chooses the one view to go by.

use std::collections::{BTreeMap, BTreeSet};

use machine::membership::Member;

use super::decide::{Files, Peers};
use super::directory::Directory;
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::{Config, FirstStart, Identity, MemberRole, View};

/// What the process at a URL says.
#[derive(Debug, Clone)]
pub enum Surveyed {
    /// It has never run either, and knows no cluster.
    Empty,
    /// It is a member.
    Member(Box<View>),
}

impl Surveyed {
    /// Returns the view of a member.
    pub fn into_view(self) -> Option<View> {
        if let Self::Member(view) = self { Some(*view) } else { None }
    }
}

/// The result of a survey.
#[derive(Debug, Clone)]
pub(super) struct Outcome {
    pub(super) peers: Peers,
    /// The view that it goes by.
    pub(super) view: View,
    /// The id that this lists at the member's URLs, or 0.
    pub(super) listed_id: u64,
    /// All answers of that cluster, by URL.
    pub(super) cluster: BTreeMap<String, View>,
    /// All answers, for people.
    pub(super) summary: String,
}

impl Outcome {
    pub(super) fn of(peers: Peers) -> Self {
        let (view, cluster, summary) = Default::default();
        Self { peers, view, listed_id: 0, cluster, summary }
    }
}

/// One round of answers.
#[derive(Debug)]
pub(super) struct Survey<'a> {
    pub(super) config: &'a Config,
    pub(super) directory: &'a Directory,
    pub(super) own_urls: &'a [String],
    /// The URLs in settings and files.
    pub(super) named: &'a [String],
    /// Callers whose ids show that this member's cluster exists, even if they cannot be asked.
    pub(super) witnesses: &'a BTreeSet<String>,
    /// By URL; `None` for silence.
    pub(super) answers: &'a BTreeMap<String, Option<Surveyed>>,
}

type Views<'a> = Vec<(&'a String, &'a View)>;

impl Survey<'_> {
    pub(super) fn evaluate(&self) -> Outcome {
        #[cfg(feature = "planted-faults")]
        if let Some(last) = self.views().last().filter(|_| is_planted(Planted::AnyPeerTrusted)) {
            return self.go_by(last.1, &vec![last]);
        }
        let (mut trusted, mut others) = (Views::new(), Views::new());
        for (url, view) in self.views().filter(|(_, view)| !self.is_superseded(view)) {
            if self.is_trusted(url, view) {
                trusted.push((url, view));
            } else if self.claims_member(view) {
                others.push((url, view));
            }
        }
        let mut outcome = match self.choose(&trusted) {
            Some(view) => self.go_by(view, &trusted),
            None => Outcome::of(self.formation()),
        };
        let has_silent_witness = self.directory.evidence.member.is_none()
            && self.witnesses.iter().any(|url| matches!(self.answers.get(url), Some(None)));
        let has_no_cluster = matches!(outcome.peers, Peers::New | Peers::Silent);
        if has_no_cluster && !outcome.view.is_confirmed && !others.is_empty() {
            outcome.peers = Peers::OtherCluster;
        } else if has_no_cluster && outcome.cluster.is_empty() && has_silent_witness {
            outcome.peers = Peers::KnownWithoutQuorum;
            outcome.listed_id = self.derived().map_or(0, |it| it.member);
        }
        Outcome { summary: self.summary(), ..outcome }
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
        view.members.member_at(self.own_urls)
    }

    /// Returns the ids that the member would get as a founder.
    fn derived(&self) -> Option<Identity> {
        self.config.bootstrap.identity(&self.config.name).ok()
    }

    /// The old voters list their replicas for ever, also after a promotion.
    fn is_superseded(&self, view: &View) -> bool {
        self.listed(view).is_some_and(|own| own.is_learner)
            && self.views().any(|(_, other)| other.supersedes(view.cluster))
    }

    /// Returns whether files or settings show that `view` is of this member's cluster.
    fn is_trusted(&self, url: &String, view: &View) -> bool {
        let lineage = self.directory.evidence.lineage;
        if lineage.contradicts(view.lineage()) {
            return false;
        }
        if lineage.cluster != 0 {
            return true;
        }
        // The first member of a cluster that has grown can only go by its callers.
        if self.named.is_empty() {
            return self.claims_member(view);
        }
        let is_vouched_for = self.views().any(|(other_url, other)| {
            let is_related =
                !other.lineage().contradicts(view.lineage()) || view.supersedes(other.cluster);
            self.named.contains(other_url) && is_related && other.urls().any(|it| it == url)
        });
        // A peer with a mistake in its settings must not keep the others from forming their cluster.
        let has_run = view.members.members().any(Member::has_started);
        let matters = self.config.repair.first_start == FirstStart::Joins
            || self.derived().is_some_and(|it| it.cluster == view.cluster)
            || view.began_with_data()
            || (has_run && self.listed(view).is_some());
        matters && (self.named.contains(url) || is_vouched_for)
    }

    /// Returns whether `view` lists this member, and not just an earlier one at the same address.
    fn claims_member(&self, view: &View) -> bool {
        let Some(own) = self.listed(view) else { return false };
        let has_name = own.name.is_empty() || own.name == self.config.name;
        self.derived().is_some_and(|it| it.cluster == view.cluster)
            || (has_name && (view.is_confirmed || view.began_with_data()))
    }

    fn choose<'v>(&self, views: &Views<'v>) -> Option<&'v View> {
        let views = || views.iter().map(|(_, view)| *view);
        let is_outranked = |view: &View| {
            !view.is_confirmed
                && views().any(|it| it.is_confirmed && !it.lineage().contradicts(view.lineage()))
        };
        views().filter(|view| !is_outranked(view)).max_by_key(|view| {
            let own = self.listed(view);
            let is_other_id = own.map(|it| it.id) != self.directory.evidence.member;
            let is_added = own.is_some_and(|it| !it.has_started());
            (own.is_some(), view.is_confirmed, !self.awaits_founder(view), is_other_id, is_added)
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
        Outcome { view: view.clone(), listed_id, cluster, ..Outcome::of(peers) }
    }

    fn classify(&self, view: &View, cluster: &BTreeMap<String, View>) -> Peers {
        let Directory { files, evidence, journal, .. } = self.directory;
        let counted = |works| if works { Peers::KnownToQuorum } else { Peers::KnownWithoutQuorum };
        let looks_up = self.config.repair.first_start == FirstStart::Joins
            && matches!(files, Files::Empty | Files::Emptied);
        let own = match self.listed(view) {
            Some(own) => own,
            // The removal may be the first half of this member's own rejoin.
            None if journal.approved().is_some() => return counted(view.is_confirmed),
            None if view.is_confirmed || looks_up => return Peers::Unlisted,
            None => return Peers::Unsure,
        };
        let voters = || view.members.members().filter(|it| !it.is_learner);
        let is_here = |it: &&Member| {
            it.id == own.id || it.peer_urls.iter().any(|url| cluster.contains_key(url))
        };
        let makes_majority =
            !own.is_learner && voters().filter(is_here).count() > voters().count() / 2;
        #[cfg(feature = "planted-faults")]
        let makes_majority =
            makes_majority && !(is_planted(Planted::AddedVoterNeedsQuorum) && voters().count() > 2);
        let was_met = self.config.repair.mode == crate::AutoRepair::Full
            && cluster.values().any(|it| it.profile.met_learners.contains(&own.id));
        let has_run = was_met
            || cluster
                .values()
                .any(|it| it.members.member(own.id).is_some_and(Member::has_started))
            || (*files == Files::LogLost && evidence.member.is_none_or(|id| id == own.id));
        match files {
            Files::Unchecked => counted(view.is_confirmed || makes_majority),
            Files::Removed | Files::Replaced if evidence.member == Some(own.id) => Peers::Unsure,
            _ if has_run => counted(view.is_confirmed),
            _ if self.awaits_founder(view) && view.is_confirmed => Peers::New,
            _ if self.awaits_founder(view) => self.formation(),
            _ if !own.is_learner && self.config.site.role == MemberRole::Replica => {
                Peers::AddedAsVoter
            }
            _ if view.is_confirmed || makes_majority => Peers::Added,
            _ => Peers::Unsure,
        }
    }

    /// Returns whether `view` is of the cluster that this member would found, and still waits for it.
    fn awaits_founder(&self, view: &View) -> bool {
        let Some(own) = self.listed(view).filter(|it| !it.has_started()) else { return false };
        match self.config.repair.first_start {
            FirstStart::Forms => {
                let identity = Identity { member: own.id, cluster: view.cluster };
                self.derived() == Some(identity) && !view.began_with_data()
            }
            // The ids depend on the backup. Only initial members have a name before they have started.
            FirstStart::Restores => {
                !own.name.is_empty()
                    && view.members.members().len() == self.config.bootstrap.members.len()
            }
            FirstStart::Joins => false,
        }
    }

    /// A silent member may be the last one that has the data.
    fn formation(&self) -> Peers {
        let is_new = |url: &String| match self.answers.get(url) {
            Some(Some(Surveyed::Empty)) => true,
            Some(Some(Surveyed::Member(view))) => self.awaits_founder(view),
            Some(None) | None => self.own_urls.contains(url),
        };
        let members = &self.config.bootstrap.members;
        let is_initial = |url: &String| members.iter().any(|it| it.peer_urls.contains(url));
        if members.iter().all(|it| it.peer_urls.iter().any(is_new))
            && self.named.iter().all(is_initial)
        {
            Peers::New
        } else {
            Peers::Silent
        }
    }

    fn summary(&self) -> String {
        let lines = self.answers.iter().map(|(url, answer)| match answer {
            None => format!("{url}: it is down, or lacks its data"),
            Some(Surveyed::Empty) => format!("{url}: it is empty"),
            Some(Surveyed::Member(view)) if view.is_confirmed => {
                format!("{url}: it serves cluster {:x}", view.cluster)
            }
            Some(Surveyed::Member(view)) => {
                format!("{url}: it has no quorum in cluster {:x}", view.cluster)
            }
        });
        lines.collect::<Vec<_>>().join("; ")
    }
}
