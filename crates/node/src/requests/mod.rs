//! Requests that wait for an answer.

pub(crate) mod leadership_transfer;
pub(crate) mod leases;
pub(crate) mod lost;
pub(crate) mod proposals;
pub(crate) mod read_index;

use self::leadership_transfer::LeadershipTransfers;
use self::leases::LeaseRequests;
use self::lost::LostProposals;
use self::proposals::{Proposals, Purpose, Waiter};
use self::read_index::ReadIndexQueue;
use crate::{Config, Effects, Failure, Now, RaftConfig};

/// All waiting requests.
#[derive(Debug)]
pub(crate) struct Requests {
    pub(crate) proposals: Proposals,
    pub(crate) lost: LostProposals,
    pub(crate) reads: ReadIndexQueue,
    pub(crate) leases: LeaseRequests,
    pub(crate) transfers: LeadershipTransfers,
}

impl Requests {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            proposals: Proposals::new(config.proposals),
            lost: LostProposals::default(),
            reads: ReadIndexQueue::default(),
            leases: LeaseRequests::new(config.renews_at_once),
            transfers: LeadershipTransfers::default(),
        }
    }

    /// Fails requests that have waited for the request timeout; `failure_since` returns the reason for a proposal, given the
    /// time of its admission. Returns the internal requests among them.
    pub(crate) fn expire(
        &mut self,
        now: Now,
        raft: &RaftConfig,
        failure_since: impl Fn(Now) -> Failure,
        effects: &mut Effects,
    ) -> Vec<Purpose> {
        let (timeout, mut internal) = (raft.request_timeout(), Vec::new());
        // A proposal has the time of the tick before it, and must not fail sooner than on etcd.
        for (waiter, since) in self.proposals.expire(now, timeout + raft.tick) {
            match waiter {
                Waiter::Caller(token) => effects.fail([token], failure_since(since)),
                Waiter::Internal(purpose) => internal.push(purpose),
            }
        }
        effects.fail(self.reads.expire(now, timeout), Failure::TimedOut);
        self.leases.expire(now, timeout, &mut effects.completions);
        effects.fail(self.transfers.expire(now, timeout), Failure::TransferTimedOut);
        internal
    }

    /// Aborts proposals that are lost. Returns the internal requests among them.
    pub(crate) fn abort(&mut self, ids: Vec<u64>, effects: &mut Effects) -> Vec<Purpose> {
        let mut internal = Vec::new();
        for id in ids {
            match self.proposals.finish(id) {
                Some(Waiter::Caller(token)) => effects.fail([token], Failure::TimedOutLeaderFail),
                Some(Waiter::Internal(purpose)) => internal.push(purpose),
                None => {}
            }
        }
        internal
    }

    /// Handles callers that have given up. Without a `leader`, fails what raft has not been given yet.
    ///
    /// etcd drops them, too, and clients rely on that. Suppose that an unlock times out at a member without a leader. Its
    /// client unlocks at another member, and locks again. The first unlock must not delete the new key when a leader returns.
    pub(crate) fn withdraw(&mut self, ids: Vec<u64>, leader: u64, effects: &mut Effects) {
        for id in ids {
            self.proposals.abandon(id);
            // With a leader, a client that does not wait for its response still gets its write.
            if leader == 0 {
                effects.fail(self.proposals.withdraw(id), Failure::Withdrawn);
            }
        }
    }

    /// Fails all requests because the member stops.
    pub(crate) fn stop(&mut self, effects: &mut Effects) {
        effects.fail(self.proposals.drain(), Failure::Stopped);
        effects.fail(self.reads.drain(), Failure::Stopped);
        self.leases.fail_all(Failure::Stopped, &mut effects.completions);
        effects.fail(self.transfers.drain(), Failure::Stopped);
    }
}
