//! Decides whether a member with an empty directory may form a cluster. It may be new, or may have lost its disk, and only
//! the others know which. So all of them have to answer: the silent one may be the last that has the data.

use std::collections::BTreeMap;

use machine::membership::{Membership, initial_member_id};

use super::{Progress, Repair, Stage, Start};
use crate::FirstStart;

/// What the member at a URL says of its cluster.
#[derive(Debug, Clone)]
pub enum Surveyed {
    /// It has an empty directory too, and knows no cluster.
    Empty,
    /// Its members.
    Members(Membership),
}

impl Repair {
    /// Takes the answers of all [`Repair::peers`] by URL. Those that are silent have none.
    pub fn surveyed(&mut self, answers: &BTreeMap<String, Surveyed>) -> Progress {
        let lists = answers.values().filter_map(|answer| match answer {
            // A member that waits for its first snapshot knows nobody.
            Surveyed::Members(membership) if membership.members().len() > 0 => Some(membership),
            _ => None,
        });
        let lists: Vec<&Membership> = lists.collect();
        if !lists.iter().all(|membership| self.is_initial_in(membership)) {
            return self.found_cluster(&lists);
        }
        let has_answered = |url: &String| match answers.get(url) {
            Some(Surveyed::Members(membership)) => membership.members().len() > 0,
            answer => answer.is_some(),
        };
        let members = &self.config.bootstrap.members;
        let is_silent = |url: &&String| {
            let member = members.iter().find(|member| member.peer_urls.contains(url));
            !has_answered(url)
                && member.is_none_or(|member| !member.peer_urls.iter().any(has_answered))
        };
        let silent: Vec<&str> =
            self.pending.peers.iter().filter(is_silent).map(String::as_str).collect();
        #[cfg(feature = "planted-faults")]
        if crate::fault_injection::is_planted(crate::fault_injection::Planted::SilentPeerIgnored) {
            return Progress::Done(Start::New);
        }
        if !silent.is_empty() {
            return Progress::Wait(format!(
                "the data directory is empty, and {} may have this cluster's data but did not answer; with --auto-repair=full \
                 a cluster forms only when all its members are up",
                silent.join(", ")
            ));
        }
        if self.config.repair.first_start == FirstStart::Joins {
            return Progress::Wait(
                "no other member has a cluster to join (--initial-cluster-state=existing)"
                    .to_owned(),
            );
        }
        Progress::Done(Start::New)
    }

    /// Returns whether `membership` is that of the cluster which this member would form, and still waits for it.
    fn is_initial_in(&self, membership: &Membership) -> bool {
        let Some(own) = membership.member_at(&self.own_urls).filter(|own| !own.has_started())
        else {
            return false;
        };
        match self.config.repair.first_start {
            FirstStart::Forms => {
                own.id == initial_member_id(&own.peer_urls, &self.config.bootstrap.cluster_token)
            }
            FirstStart::Restores => {
                !own.is_learner && membership.members().len() == self.config.bootstrap.members.len()
            }
            FirstStart::Joins => false,
        }
    }

    /// Goes on to ask a cluster that exists for a place. Each of the `lists` may be out of date.
    fn found_cluster(&mut self, lists: &[&Membership]) -> Progress {
        let places: Vec<_> = lists.iter().filter_map(|it| it.member_at(&self.own_urls)).collect();
        let is_added = !places.is_empty() && places.iter().all(|own| !own.has_started());
        let has_two_voters =
            |it: &&Membership| it.members().filter(|member| !member.is_learner).count() <= 2;
        // The only other voter has no quorum to answer with, and has seen all that this one has ever done.
        if is_added && places.iter().all(|own| !own.is_learner) && lists.iter().all(has_two_voters)
        {
            return Progress::Done(Start::Added);
        }
        let members = lists.iter().flat_map(|membership| membership.members());
        let others = members
            .filter(|member| !member.peer_urls.iter().any(|url| self.own_urls.contains(url)));
        self.add_peers(others.flat_map(|member| member.peer_urls.clone()).collect());
        self.stage = Stage::Rejoin { has_run: false, is_added };
        Progress::Continue
    }
}
