//! Proposals that are lost for certain, so that their callers need not wait for the timeout.
//!
//! Clients repeat a write that has failed. So a write may fail early only with proof that it will
//! never be applied. A new term is no such proof. For example, a follower forwards a put while the
//! leader's link is down, and the others elect a successor. Two seconds later the put leaves its
//! TCP queue, and the former leader passes it on.
//!
//! There is proof only if nobody can pass a proposal on: this member was the leader itself, or the
//! leader's process ended while it led. Its next process drops what was meant for the former one.
//! Then the proposal is in a log or nowhere, so it is applied before the first entry of a later
//! term, or never.
//!
//! What was lost with this member's own leadership is proposed again, and its caller notices
//! nothing. The end of another process is seen only through the network, so there the caller gets
//! an error.
//!
//! Callers of membership changes always wait: the removal of a leader causes a new term itself, and
//! is committed only in that term.

use std::collections::BTreeSet;

use super::proposals::Proposals;
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};

/// Which leaders were given the pending proposals. Methods return the IDs of requests to abort.
#[derive(Debug, Default)]
pub(crate) struct LostProposals {
    /// The last observed term.
    term: u64,
    /// Its leader, or 0 while that is unknown.
    leader: u64,
    /// A leader whose process has ended, and that was not heard from since.
    ended: Option<u64>,
    /// Requests that raft was given before `term`, or before a snapshot.
    earlier: BTreeSet<u64>,
    /// Those of them that this member has appended as the leader.
    appended: BTreeSet<u64>,
    /// Those of them that went to a leader whose process has ended.
    stranded: BTreeSet<u64>,
}

impl LostProposals {
    /// Takes raft's status, before raft is given anything in a new `term`.
    pub(crate) fn observe(&mut self, term: u64, leader: u64, own: u64, proposals: &Proposals) {
        if self.term != term {
            let has_proof = self.ended == Some(self.leader);
            #[cfg(feature = "planted-faults")]
            let has_proof = has_proof || is_planted(Planted::EarlyFailure);
            let given = proposals.proposed_requests();
            if self.leader == own {
                self.appended.extend(given.difference(&self.earlier));
            } else if has_proof {
                self.stranded.extend(given.difference(&self.earlier));
            }
            (self.term, self.leader, self.earlier) = (term, 0, given);
        }
        if leader != 0 {
            self.leader = leader;
            self.ended.take_if(|ended| *ended == leader);
        }
    }

    /// Handles a new proposal. The removal of a lock's key uses the ID of a request that has timed
    /// out, and the loss of that request proves nothing about the new one.
    pub(crate) fn admitted(&mut self, id: u64) {
        for ids in [&mut self.earlier, &mut self.appended, &mut self.stranded] {
            ids.remove(&id);
        }
    }

    /// Handles the end of a member's process. A leader that had a successor by then may have passed
    /// proposals on just before, as it does in a rolling restart.
    pub(crate) fn peer_disconnected(&mut self, peer: u64) {
        if peer == self.leader {
            self.ended = Some(peer);
        }
    }

    /// Handles a message of `peer`. A firewall can make a process look as if it had ended.
    pub(crate) fn record_contact(&mut self, peer: u64) {
        if self.ended.take_if(|ended| *ended == peer).is_some() {
            self.stranded.clear();
        }
    }

    /// Handles the first applied entry of `term`. The member's own requests need no proof, because
    /// they may be applied twice.
    pub(crate) fn first_entry_applied(&mut self, term: u64, proposals: &mut Proposals) -> Vec<u64> {
        if term < self.term {
            return Vec::new();
        }
        let mut stranded = std::mem::take(&mut self.stranded);
        for id in std::mem::take(&mut self.appended) {
            if proposals.repeat(id) {
                self.earlier.remove(&id);
            } else {
                stranded.insert(id);
            }
        }
        let is_lost = |id: &u64| stranded.contains(id) || proposals.is_internal(*id);
        self.earlier.iter().copied().filter(is_lost).collect()
    }

    /// Handles a snapshot, which may contain any proposal without its outcome.
    pub(crate) fn snapshot_installed(&mut self, proposals: &Proposals) -> Vec<u64> {
        self.appended.clear();
        self.stranded.clear();
        self.earlier = proposals.proposed_requests();
        self.earlier.iter().copied().filter(|id| proposals.is_internal(*id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::consensus::Payload;
    use crate::requests::proposals::Waiter;
    use crate::{Now, Token};

    #[test]
    fn a_later_proposal_under_the_id_of_a_lost_one_is_not_repeated() {
        let (mut lost, mut proposals) = (LostProposals::default(), Proposals::default());
        let propose = |lost: &mut LostProposals, proposals: &mut Proposals, id| {
            let (waiter, content) = (Waiter::Caller(Token(id)), Payload::Request(Bytes::new()));
            assert_eq!(proposals.admit(id, waiter, content, 0, Now::default()), Ok(()));
            lost.admitted(id);
            proposals.take_queue(true);
        };
        lost.observe(1, 1, 1, &proposals);
        propose(&mut lost, &mut proposals, 7);
        propose(&mut lost, &mut proposals, 8);
        lost.observe(2, 2, 1, &proposals);
        proposals.finish(7);
        propose(&mut lost, &mut proposals, 7);
        assert_eq!(lost.first_entry_applied(2, &mut proposals), [0; 0]);
        let repeated: Vec<u64> = proposals.take_queue(false).iter().map(|(id, _)| *id).collect();
        assert_eq!(repeated, [8]);
    }
}
