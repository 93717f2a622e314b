//! Membership changes: some clients add, promote, update and remove members, concurrently and while
//! others are down, and start new members.

use std::time::Duration;

use node::Identity;
use proto::etcdserverpb::{
    MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
};

use super::{Due, Phase, World};
use crate::client::Request;
use crate::cluster::Member;
use crate::scenario::{self, url_of};

/// Maximum number of members at a time.
const MEMBERS_MAX: usize = 7;

/// Stands for the id of a voter that is being added, until the member that adds it has computed it.
const NO_ID: u64 = 0;

impl World {
    /// Returns whether a client is one of those that change the membership.
    pub(super) fn is_admin(&self, client: usize) -> bool {
        client >= self.scenario.clients
    }

    /// Requests the next change.
    pub(super) fn change(&mut self, client: usize) {
        self.start_added();
        if self.schedule.phase != Phase::Work || self.changes.left == 0 {
            if self.schedule.phase != Phase::Over {
                self.queue.after(Duration::from_millis(200), Due::Client { client });
            }
            return;
        }
        let asked = self.draw_change().and_then(|request| {
            let member = self.running()?;
            self.changes.left -= 1;
            let call = self.call(member, Some(client), request.clone())?;
            match request {
                Request::RemoveMember(request) => {
                    _ = self.changes.removals.insert(call, request.id)
                }
                Request::PromoteMember(request) => {
                    _ = self.changes.promotions.insert(call, request.id)
                }
                Request::AddMember(request) if !request.is_learner => {
                    self.changes.promotions.insert(call, NO_ID);
                }
                _ => {}
            }
            Some(())
        });
        if asked.is_none() {
            self.queue.after(Duration::from_millis(100), Due::Client { client });
        }
    }

    fn draw_change(&mut self) -> Option<Request> {
        let group = self.checker.model().group();
        let members: Vec<u64> = group.members().keys().copied().collect();
        let voters: Vec<u64> = group.voters().collect();
        let learner =
            group.members().iter().find(|(_, is_learner)| **is_learner).map(|(id, _)| *id);
        self.changes.removals.retain(|_, id| members.contains(id));
        let history = &self.history;
        self.changes.promotions.retain(|call, id| match *id {
            NO_ID => history.is_open(*call),
            id => !voters.contains(&id),
        });
        // Of two voters, one that removes itself may be gone before the other one learns that it
        // leads alone.
        let may_remove = match voters.len() {
            1 => self.changes.promotions.is_empty(),
            count => count >= 3 + self.changes.removals.len(),
        };
        let may_promote = voters.len() > 1 || self.changes.removals.is_empty();
        // Unique for each change.
        let peer_urls = vec![url_of(100 + u64::from(self.changes.left))];
        if self.has_sites() {
            return learner
                .is_none()
                .then_some(Request::AddMember(MemberAddRequest { peer_urls, is_learner: true }));
        }
        Some(match self.rng.below(8) {
            0 | 1 if members.len() < MEMBERS_MAX && may_promote => {
                Request::AddMember(MemberAddRequest { peer_urls, is_learner: false })
            }
            2 | 3 if members.len() < MEMBERS_MAX => {
                Request::AddMember(MemberAddRequest { peer_urls, is_learner: true })
            }
            4 | 5 if may_promote => Request::PromoteMember(MemberPromoteRequest { id: learner? }),
            6 if may_remove => {
                Request::RemoveMember(MemberRemoveRequest { id: self.rng.pick(&members) })
            }
            _ => {
                let id = self.rng.pick(&members);
                Request::UpdateMember(MemberUpdateRequest { id, peer_urls })
            }
        })
    }

    /// Starts members that were added and never started.
    fn start_added(&mut self) {
        let ids: Vec<u64> = self.checker.model().group().members().keys().copied().collect();
        for id in ids {
            if self.place_of(id).is_some() {
                continue;
            }
            let Some(process) = self.members.iter().find_map(|member| member.process.as_ref())
            else {
                return;
            };
            let identity = Identity { member: id, cluster: process.node.status().cluster() };
            let place = self.members.len();
            let config =
                scenario::for_joining(&self.scenario.configs[0], place as u64 + 1, identity);
            let config = if self.has_sites() { crate::sites::replica(config) } else { config };
            let drift = self.scenario.drifts[place % self.scenario.drifts.len()];
            self.members.push(Member::new(id, config, drift));
            self.trace.line(self.queue.now(), || format!("m{} joins as {id:x}", place + 1));
            self.plan_start(place);
        }
    }
}
