//! Proposals from admission to their outcome.
//!
//! Each admitted proposal is answered exactly once: by its outcome, or by a failure after the timeout. A proposal
//! that has failed may still be applied later, since a timeout means that the outcome is unknown. [`Limits`] bounds
//! proposals by number and bytes; excess ones are refused at once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use crate::consensus::Payload;
use crate::{Failure, Now, Token};

/// The number of committed entries that may wait to be applied before proposals are refused, as in etcd.
pub(crate) const APPLY_LAG_MAX: u64 = 5000;

/// The size of requests that are proposed as one message.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Bounds on work in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The number of proposals without an outcome.
    pub count_max: usize,
    /// The size of these proposals. The same bound applies to entries that are not durable or not committed, and to
    /// entries that are committed and not applied.
    pub bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { count_max: 1 << 16, bytes_max: 256 << 20 }
    }
}

/// Who waits for the outcome of a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waiter {
    /// A client's call.
    Caller(Token),
    /// This member itself.
    Internal(Purpose),
}

/// Why a member proposes an internal request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// To publish its name and client URLs.
    Attributes,
    /// To set the cluster version.
    ClusterVersion,
    /// To raise an alarm because the quota is exceeded.
    NoSpaceAlarm,
    /// The alarm that its database is damaged.
    CorruptAlarm,
    /// To revoke an expired lease.
    LeaseRevoke,
    /// To record the remaining TTLs of leases.
    LeaseCheckpoint,
    /// To compact automatically to this revision.
    Compaction(i64),
}

impl Purpose {
    /// Returns whether only a leader may propose it.
    fn is_for_leaders(self) -> bool {
        #[cfg(feature = "planted-faults")]
        if self == Self::LeaseRevoke
            && crate::fault_injection::is_planted(crate::fault_injection::Planted::DeposedPrimary)
        {
            return false;
        }
        match self {
            Self::ClusterVersion
            | Self::LeaseRevoke
            | Self::LeaseCheckpoint
            | Self::Compaction(_) => true,
            Self::Attributes | Self::NoSpaceAlarm | Self::CorruptAlarm => false,
        }
    }
}

/// Proposals that raft has not been given yet, with their request ids.
pub(crate) type Queue = VecDeque<(u64, Payload)>;

/// A proposal without an outcome.
#[derive(Debug)]
struct Pending {
    waiter: Waiter,
    since: Now,
    content: Payload,
    /// Whether its caller has given up.
    is_abandoned: bool,
}

/// The proposals of this member.
#[derive(Debug, Default)]
pub(crate) struct Proposals {
    limits: Limits,
    /// By request id.
    pending: BTreeMap<u64, Pending>,
    /// The size of all `pending` proposals.
    bytes: usize,
    /// Request ids in the order of admission; those without a `pending` proposal are skipped.
    order: VecDeque<(Now, u64)>,
    queue: Queue,
}

impl Proposals {
    pub(crate) fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Returns the number of proposals without an outcome.
    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Queues a proposal, unless a bound is reached. `log_bytes` is the size of entries that are not durable or not
    /// committed.
    pub(crate) fn admit(
        &mut self,
        id: u64,
        waiter: Waiter,
        content: Payload,
        log_bytes: usize,
        now: Now,
    ) -> Result<(), Failure> {
        let bytes = content.data().len();
        let is_full = self.pending.len() >= self.limits.count_max
            || self.is_above(self.bytes, bytes)
            || self.is_above(log_bytes, bytes);
        if is_full || self.pending.contains_key(&id) {
            return Err(Failure::TooManyRequests);
        }
        self.bytes += bytes;
        let pending = Pending { waiter, since: now, content: content.clone(), is_abandoned: false };
        self.pending.insert(id, pending);
        self.order.push_back((now, id));
        self.queue.push_back((id, content));
        Ok(())
    }

    /// Returns [`Limits::bytes_max`].
    pub(crate) fn bytes_max(&self) -> usize {
        self.limits.bytes_max
    }

    /// Returns whether `more` bytes exceed the bound if there are `bytes` already. A single proposal of any size is
    /// admitted.
    fn is_above(&self, bytes: usize, more: usize) -> bool {
        bytes > 0 && bytes + more > self.limits.bytes_max
    }

    /// Removes proposals that only a leader may make from the queue: what they were based on may change before raft takes them.
    pub(crate) fn drop_leader_proposals(&mut self) {
        self.queue = self.take_queue(false);
    }

    /// Takes the queue, without proposals that have timed out. On a follower, proposals that only a leader may make
    /// are left out, since the leader would receive them.
    pub(crate) fn take_queue(&mut self, is_leader: bool) -> Queue {
        let mut queue = std::mem::take(&mut self.queue);
        queue.retain(|(id, _)| {
            self.pending.get(id).is_some_and(|pending| match pending.waiter {
                Waiter::Internal(purpose) => is_leader || !purpose.is_for_leaders(),
                Waiter::Caller(_) => true,
            })
        });
        queue
    }

    /// Puts back proposals that raft did not accept.
    pub(crate) fn put_back(&mut self, mut queue: Queue) {
        queue.append(&mut self.queue);
        self.queue = queue;
    }

    /// Returns whether there are proposals that raft has not been given yet.
    pub(crate) fn has_queue(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns the ids of pending requests that raft has been given, without membership changes.
    pub(crate) fn proposed_requests(&self) -> BTreeSet<u64> {
        let queued: BTreeSet<u64> = self.queue.iter().map(|(id, _)| *id).collect();
        let requests =
            self.pending.iter().filter(|(_, it)| matches!(it.content, Payload::Request(_)));
        requests.map(|(id, _)| *id).filter(|id| !queued.contains(id)).collect()
    }

    /// Returns whether request `id` is pending, and this member's own.
    pub(crate) fn is_internal(&self, id: u64) -> bool {
        self.pending.get(&id).is_some_and(|pending| matches!(pending.waiter, Waiter::Internal(_)))
    }

    /// Removes and returns the waiter for request `id`, or `None` if it does not wait here.
    pub(crate) fn finish(&mut self, id: u64) -> Option<Waiter> {
        let pending = self.remove(id)?;
        while let Some((_, id)) = self.order.front()
            && !self.pending.contains_key(id)
        {
            self.order.pop_front();
        }
        Some(pending.waiter)
    }

    /// Records that the caller of request `id` has given up.
    pub(crate) fn abandon(&mut self, id: u64) {
        if let Some(pending) = self.pending.get_mut(&id) {
            pending.is_abandoned = true;
        }
    }

    /// Queues request `id` again if a caller still waits for it. Returns whether one does.
    pub(crate) fn repeat(&mut self, id: u64) -> bool {
        let Some(Pending { waiter: Waiter::Caller(_), is_abandoned: false, content, .. }) =
            self.pending.get(&id)
        else {
            return false;
        };
        self.queue.push_back((id, content.clone()));
        true
    }

    /// Removes a caller's request `id` if it is in the queue, and returns the caller.
    pub(crate) fn withdraw(&mut self, id: u64) -> Option<Token> {
        let Waiter::Caller(token) = self.pending.get(&id)?.waiter else { return None };
        // Deadlines pass in about the order of the queue, so this search ends early.
        let position = self.queue.iter().position(|(queued, _)| *queued == id)?;
        self.queue.remove(position);
        self.finish(id);
        Some(token)
    }

    /// Removes and returns the waiters that were admitted `timeout` ago or earlier, with the time of their admission.
    pub(crate) fn expire(&mut self, now: Now, timeout: Duration) -> Vec<(Waiter, Now)> {
        let mut expired = Vec::new();
        while let Some(&(since, id)) = self.order.front() {
            if self.pending.contains_key(&id) && now.since(since) < timeout {
                break;
            }
            self.order.pop_front();
            if let Some(pending) = self.remove(id) {
                expired.push((pending.waiter, pending.since));
            }
        }
        expired
    }

    /// Removes and returns all waiting callers, in the order of admission.
    pub(crate) fn drain(&mut self) -> Vec<Token> {
        let order = std::mem::take(&mut self.order);
        self.queue.clear();
        let waiters = order.into_iter().filter_map(|(_, id)| Some(self.remove(id)?.waiter));
        let callers = waiters.filter_map(|waiter| match waiter {
            Waiter::Caller(token) => Some(token),
            Waiter::Internal(_) => None,
        });
        callers.collect()
    }

    fn remove(&mut self, id: u64) -> Option<Pending> {
        let pending = self.pending.remove(&id)?;
        self.bytes -= pending.content.data().len();
        Some(pending)
    }
}

/// Returns the requests at the front of `queue` that fit into one message to the leader, at least one.
pub(crate) fn first_batch(queue: &Queue) -> Vec<Bytes> {
    let mut bytes = 0;
    let requests = queue.iter().map_while(|(_, content)| match content {
        Payload::Request(request) => {
            bytes += request.len();
            (bytes == request.len() || bytes <= BATCH_BYTES_MAX).then(|| request.clone())
        }
        Payload::ConfChange(_) => None,
    });
    requests.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposals(count_max: usize, bytes_max: usize) -> Proposals {
        Proposals::new(Limits { count_max, bytes_max })
    }

    const TIMEOUT: Duration = Duration::from_secs(7);

    fn request(bytes: usize) -> Payload {
        Payload::Request(vec![0; bytes].into())
    }

    fn at(seconds: u64) -> Now {
        Now(Duration::from_secs(seconds))
    }

    fn caller(id: u64) -> Waiter {
        Waiter::Caller(Token(id))
    }

    #[test]
    fn outcomes_free_room_for_further_proposals() {
        let mut proposals = proposals(2, 100);
        assert_eq!(proposals.admit(1, caller(1), request(200), 0, at(0)), Ok(()));
        let full = Err(Failure::TooManyRequests);
        assert_eq!(proposals.admit(2, caller(2), request(1), 0, at(0)), full);
        assert_eq!(proposals.finish(1), Some(caller(1)));
        assert_eq!(proposals.finish(1), None);
        assert_eq!(proposals.admit(2, caller(2), request(50), 0, at(0)), Ok(()));
        assert_eq!(proposals.admit(2, caller(2), request(0), 0, at(0)), full, "a repeated id");
        assert_eq!(proposals.admit(3, caller(3), request(50), 0, at(0)), Ok(()));
        assert_eq!(proposals.admit(4, caller(4), request(0), 0, at(0)), full);
    }

    #[test]
    fn proposals_time_out_in_order_and_leave_the_queue() {
        let mut proposals = proposals(10, 1000);
        for id in 1..=4 {
            assert_eq!(proposals.admit(id, caller(id), request(1), 0, at(id)), Ok(()));
        }
        assert_eq!(proposals.finish(2), Some(caller(2)));
        assert_eq!(proposals.expire(at(7), TIMEOUT), []);
        assert_eq!(proposals.expire(at(10), TIMEOUT), [(caller(1), at(1)), (caller(3), at(3))]);
        let queue = proposals.take_queue(false);
        assert_eq!(queue, [(4, request(1))]);
        proposals.put_back(queue);
        assert!(proposals.has_queue());
        assert_eq!(proposals.drain(), [Token(4)]);
        assert_eq!((proposals.len(), proposals.bytes, proposals.order.len()), (0, 0, 0));
    }

    #[test]
    fn only_queued_proposals_can_be_withdrawn() {
        let mut proposals = proposals(10, 1000);
        assert_eq!(proposals.admit(1, caller(1), request(1), 0, at(0)), Ok(()));
        proposals.take_queue(false);
        for id in 2..=3 {
            assert_eq!(proposals.admit(id, caller(id), request(1), 0, at(0)), Ok(()));
        }
        assert_eq!(proposals.withdraw(1), None, "raft has it");
        assert_eq!(proposals.withdraw(2), Some(Token(2)));
        assert_eq!(proposals.withdraw(2), None);
        assert_eq!(proposals.take_queue(false), [(3, request(1))]);
        assert_eq!(proposals.drain(), [Token(1), Token(3)]);
    }

    #[test]
    fn a_proposal_is_repeated_only_for_a_caller_that_waits() {
        let mut proposals = proposals(10, 1000);
        let waiters = [caller(1), caller(2), Waiter::Internal(Purpose::Attributes)];
        for (id, waiter) in (1..).zip(waiters) {
            assert_eq!(proposals.admit(id, waiter, request(1), 0, at(0)), Ok(()));
        }
        proposals.take_queue(true);
        proposals.abandon(2);
        assert_eq!([1, 2, 3, 4].map(|id| proposals.repeat(id)), [true, false, false, false]);
        assert_eq!(proposals.take_queue(false), [(1, request(1))]);
    }

    #[test]
    fn proposals_of_leaders_are_not_forwarded() {
        let mut proposals = proposals(10, 1000);
        let revoke = Waiter::Internal(Purpose::LeaseRevoke);
        assert_eq!(proposals.admit(1, revoke, request(1), 0, at(0)), Ok(()));
        assert_eq!(
            proposals.admit(2, Waiter::Internal(Purpose::Attributes), request(1), 0, at(0)),
            Ok(())
        );
        assert_eq!(proposals.take_queue(false), [(2, request(1))]);
    }

    #[test]
    fn proposals_of_leaders_are_dropped_when_their_term_ends() {
        let mut proposals = proposals(10, 1000);
        let revoke = Waiter::Internal(Purpose::LeaseRevoke);
        assert_eq!(proposals.admit(1, revoke, request(1), 0, at(0)), Ok(()));
        assert_eq!(proposals.admit(2, caller(2), request(1), 0, at(0)), Ok(()));
        let queue = proposals.take_queue(true);
        assert_eq!(queue, [(1, request(1)), (2, request(1))]);
        proposals.put_back(queue);
        proposals.drop_leader_proposals();
        assert_eq!(proposals.take_queue(true), [(2, request(1))], "even if it is the leader again");
    }

    #[test]
    fn answered_proposals_leave_no_trace() {
        let mut proposals = proposals(10, 1000);
        for id in 1..=1000 {
            assert_eq!(proposals.admit(id, caller(id), request(1), 0, at(0)), Ok(()));
            proposals.take_queue(false);
            proposals.finish(id);
        }
        assert!(proposals.order.is_empty());
    }
}
