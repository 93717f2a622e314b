//! Admits proposals of callers and of the member itself, and gives them to raft.

use bytes::Bytes;
use proto::etcdserverpb::InternalRaftRequest;

use super::Node;
use crate::consensus::{self, Payload};
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::requests::proposals::{self, APPLY_LAG_MAX, Purpose, Waiter};
use crate::{Effects, Failure, Proposal};

impl Node {
    pub(super) fn propose(
        &mut self,
        proposals: Vec<Proposal>,
        content: impl Fn(Bytes) -> Payload,
        effects: &mut Effects,
    ) {
        let is_lagging = self.apply_lag() > APPLY_LAG_MAX || self.is_apply_queue_full();
        let (log_bytes, now) = (self.wal.pending_bytes(), self.clock.now());
        for Proposal { token, id, data } in proposals {
            // A refused revocation would keep a lock or a leadership until its lease expires.
            let has_priority =
                || self.apply_lag() <= 2 * APPLY_LAG_MAX && machine::revokes_lease(&data);
            let admitted = if is_lagging && !has_priority() {
                Err(Failure::TooManyRequests)
            } else {
                let waiter = Waiter::Caller(token);
                self.requests.proposals.admit(id, waiter, content(data), log_bytes, now)
            };
            match admitted {
                Ok(()) => self.requests.lost.admitted(id),
                Err(failure) => effects.fail([token], failure),
            }
        }
    }

    pub(super) fn propose_conf_change(
        &mut self,
        proposal: Proposal,
        promotes: Option<u64>,
        effects: &mut Effects,
    ) {
        match promotes.map_or(Ok(()), |learner| self.consensus.check_ready(learner)) {
            Ok(()) => self.propose(vec![proposal], Payload::ConfChange, effects),
            Err(failure) => effects.fail([proposal.token], failure),
        }
    }

    pub(super) fn propose_internal_requests(&mut self) {
        let status = self.consensus.status();
        for (purpose, request) in self.internal.due(&self.config, &status, &self.machine) {
            self.propose_internal(purpose, request);
        }
    }

    /// Queues an internal request; returns whether there was room. A request without room is
    /// dropped, since its reason persists.
    pub(super) fn propose_internal(
        &mut self,
        purpose: Purpose,
        request: InternalRaftRequest,
    ) -> bool {
        let (id, data) = self.internal.encode(request, &self.machine);
        let (waiter, content) = (Waiter::Internal(purpose), Payload::Request(data));
        let (log_bytes, now) = (self.wal.pending_bytes(), self.clock.now());
        let admitted = self.requests.proposals.admit(id, waiter, content, log_bytes, now);
        match admitted {
            Ok(()) => {
                self.internal.proposed(purpose);
                if let Some(observer) = &mut self.apply_queue.observer {
                    observer.internal_proposed(id);
                }
            }
            Err(failure) => tracing::warn!(?purpose, ?failure, "cannot propose"),
        }
        admitted.is_ok()
    }

    /// Gives queued proposals to raft: requests in batches, membership changes one by one. They
    /// stay in the queue while there is no leader.
    pub(super) fn propose_queued(&mut self) {
        let status = self.consensus.status();
        if !self.requests.proposals.has_queue() || status.leader == 0 {
            return;
        }
        let is_leader = status.is_leader();
        let mut queue = self.requests.proposals.take_queue(is_leader);
        self.check_empty_revocations(&mut queue, is_leader);
        while let Some((_, content)) = queue.front() {
            let result = if let Payload::ConfChange(change) = content {
                #[cfg(feature = "planted-faults")]
                if is_planted(Planted::ChangeTwice)
                    && is_leader
                    && let Ok(change) =
                        <proto::raftpb::ConfChange as prost::Message>::decode(change.clone())
                {
                    drop(self.consensus.apply_conf_change(&change));
                }
                self.consensus.propose_conf_change(change.clone()).map(|()| 1)
            } else {
                let requests = proposals::first_batch(&queue);
                let count = requests.len();
                #[cfg(feature = "planted-faults")]
                let requests = if is_planted(Planted::DoubleProposal) && !is_leader {
                    [requests.clone(), requests].concat()
                } else {
                    requests
                };
                self.consensus.propose(requests).map(|()| count)
            };
            match result {
                Ok(count) => drop(queue.drain(..count)),
                Err(consensus::Dropped) => break,
            }
        }
        self.requests.proposals.put_back(queue);
    }

    pub(super) fn apply_lag(&self) -> u64 {
        self.consensus.status().commit.saturating_sub(self.applied())
    }

    pub(super) fn is_apply_queue_full(&self) -> bool {
        self.apply_queue.bytes() > self.requests.proposals.bytes_max()
    }
}
