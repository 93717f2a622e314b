//! Gets a new id for a member, and empties its directory for that.

use std::collections::BTreeMap;

use storage::Fault;

use super::{
    Cause, Error, Joining, Place, PlaceRequest, Progress, REPAIRS_MAX, Refusal, Repair,
    may_have_run, set_aside,
};
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::{Lineage, View};

impl Repair {
    /// Returns the next request for a place, and the peer to ask. `cluster` has the peers' views by URL.
    pub(crate) fn next_place(
        &mut self,
        cluster: BTreeMap<String, View>,
        random: u64,
    ) -> (String, PlaceRequest) {
        self.set_cluster(cluster);
        let peer_urls = self.config.own_urls();
        // The peer that is asked may not have met the learner itself.
        let was_met = self.views.values().any(|view| {
            view.members.member_at(&peer_urls).is_some_and(|own| {
                view.profile.met_learners.contains(&own.id) || Some(own.id) == self.evidence.member
            })
        });
        let request = PlaceRequest {
            peer_urls,
            has_run: self.cause == Cause::Log || was_met,
            may_replace: true,
            random,
            approved: self.pending.approved.clone(),
            lineage: self.lineage(),
        };
        (self.peer(), request)
    }

    fn set_cluster(&mut self, cluster: BTreeMap<String, View>) {
        self.helpers = cluster.keys().cloned().collect();
        let own = self.config.own_urls();
        for url in cluster.values().flat_map(View::urls) {
            if !own.contains(url) && !self.pending.peers.contains(url) {
                self.pending.peers.push(url.clone());
            }
        }
        self.views = cluster;
    }

    /// Returns the cluster that the asked peer was in during the survey. Another process may have its address by now.
    fn lineage(&self) -> Lineage {
        self.views.get(&self.peer()).map_or_default(View::lineage)
    }

    /// Takes the answer to a [`PlaceRequest`].
    pub fn placed(&mut self, place: Place) -> Result<Progress, Error> {
        match place {
            #[cfg(feature = "planted-faults")]
            Place::Approved(replacement) if is_planted(Planted::RejoinWithOldId) => {
                self.take_place(Joining::of(&self.views[&self.peer()], replacement.old))
            }
            Place::Approved(replacement) => {
                self.check_frequency()?;
                self.data_dir.prepare(&*self.disk)?;
                self.make_room()?;
                tracing::warn!(
                    problem = self.pending.record.problem,
                    "this member rejoins under a new ID"
                );
                self.pending.approved = Some(replacement);
                self.save()?;
                Ok(Progress::Approved)
            }
            Place::Ready(joining) if joining.lineage().contradicts(self.lineage()) => {
                self.refused(Refusal::other_cluster())
            }
            Place::Ready(joining) => self.take_place(joining),
        }
    }

    /// An empty disk does not remember its repairs, and each peer knows only those that it has carried out.
    pub(crate) fn check_replacements(&self, old: u64) -> Result<Progress, Error> {
        let (own, mut asked, mut count) = (self.config.own_urls(), Vec::new(), 0);
        for (url, view) in &self.views {
            let peer = view.members.member_at(std::slice::from_ref(url)).map(|it| it.id);
            if !asked.contains(&peer) {
                asked.push(peer);
                count += view.profile.replaced.iter().filter(|it| own.contains(it)).count();
            }
        }
        // The removal that was approved may be the last one that counts.
        if count < REPAIRS_MAX || self.pending.approved.is_some() {
            Ok(Progress::Continue)
        } else {
            Err(Error::TooOften(Refusal::too_often(old).to_string()))
        }
    }

    fn make_room(&mut self) -> Result<(), Fault> {
        self.begin_set_aside()?;
        #[cfg(feature = "planted-faults")]
        if is_planted(Planted::RemovalBeforeChecks) {
            return Ok(());
        }
        let bytes = self.views.values().map(|it| it.profile.database_bytes).max().unwrap_or(0);
        self.data_dir.check_room(&*self.disk, bytes, self.config.wal.segment_bytes)
    }

    /// Takes a place that `cluster` has for the member already.
    pub(crate) fn join(
        &mut self,
        cluster: BTreeMap<String, View>,
        joining: Joining,
    ) -> Result<Progress, Error> {
        self.set_cluster(cluster);
        self.take_place(joining)
    }

    fn take_place(&mut self, joining: Joining) -> Result<Progress, Error> {
        if may_have_run(&*self.disk, &self.data_dir)? {
            self.data_dir.prepare(&*self.disk)?;
            self.make_room()?;
            // The log first: without it, nothing that is left can start.
            for aside in self.data_dir.damaged() {
                set_aside::move_files(&*self.disk, &aside, set_aside::is_of_member)?;
            }
        }
        self.remove_unused()?;
        if self.cause == Cause::Disk
            && self.pending.approved.is_none()
            && !self.pending.has_set_aside
        {
            // An operator has added the member, which is no repair.
            return Ok(Progress::Placed(joining));
        }
        self.done(Progress::Placed(joining))
    }

    /// Removes what a first start has created without using it. It may be of another id.
    pub(crate) fn remove_unused(&self) -> Result<(), Fault> {
        if may_have_run(&*self.disk, &self.data_dir)? {
            return Ok(());
        }
        // The database first: a start accepts an unused log without it, but not the reverse.
        for dir in [self.data_dir.snap(), self.data_dir.wal()] {
            set_aside::remove(&*self.disk, dir, set_aside::is_of_member)?;
        }
        Ok(())
    }
}
