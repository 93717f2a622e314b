//! Requests that wait until a read index is known and applied: linearizable reads, and lease requests at a leader that
//! may have a successor.
//!
//! Requests that arrive during a round wait for the next one; a round serves all that joined before it began. A round is
//! repeated with a new context until it is answered. An answer to any of its contexts counts, since all of them were
//! sent after its requests had arrived.
//!
//! A leader whose process was paused continues as if nothing had happened until it hears from its successor, which may
//! have revoked leases in the meantime. So after a late tick, it answers lease requests only after a round, like etcd
//! (`EtcdServer.ensureLeadership`). Reads always need one.

use std::collections::VecDeque;
use std::time::Duration;

use crate::{LeaseRequest, Now, Token};

/// The time after which an unanswered round is repeated, as in etcd.
const RETRY: Duration = Duration::from_millis(500);

/// The time for which a round waits for the next leader. It covers one repetition.
const SUCCESSOR_WAIT: Duration = Duration::from_millis(700);

/// The number of requests that may wait; further ones are refused.
const READS_MAX: usize = 1 << 16;

/// The requests of this member that wait for a read index.
#[derive(Debug, Default)]
pub(crate) struct ReadIndexQueue {
    /// Requests that wait for the next round.
    next: Vec<Waiting>,
    round: Option<Round>,
    /// Requests that wait for an index to be applied, in the order of their rounds.
    confirmed: VecDeque<(u64, Vec<Waiting>)>,
    len: usize,
    /// The time of the last warning about a timeout.
    warned: Now,
    /// The time of a late tick. A round that began later has to confirm that this member is still the leader.
    unconfirmed_since: Option<Now>,
}

#[derive(Debug, Clone, Copy)]
struct Waiting {
    request: ReadRequest,
    since: Now,
}

/// A request that waits for a read index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadRequest {
    /// A linearizable read.
    Read(Token),
    /// A request for the leader's lessor.
    Lease(LeaseRequest),
}

impl ReadRequest {
    fn token(self) -> Token {
        match self {
            Self::Read(token) | Self::Lease(LeaseRequest { token, .. }) => token,
        }
    }
}

/// A request for a read index.
#[derive(Debug)]
struct Round {
    contexts: Vec<u64>,
    began: Now,
    requested: Now,
    /// When the leader that was asked has stopped leading.
    orphaned: Option<Now>,
    waiting: Vec<Waiting>,
}

impl ReadIndexQueue {
    /// Adds a request. Returns false if there are too many.
    pub(crate) fn admit(&mut self, request: ReadRequest, now: Now) -> bool {
        let has_room = self.len < READS_MAX;
        if has_room {
            self.len += 1;
            self.next.push(Waiting { request, since: now });
        }
        has_room
    }

    /// Makes [`ReadIndexQueue::is_leader_confirmed`] false until the answer to a round that begins from now on.
    pub(crate) fn confirm_leader(&mut self, now: Now) {
        self.unconfirmed_since = Some(now);
    }

    /// Returns whether no other leader can have been elected during a late tick.
    pub(crate) fn is_leader_confirmed(&self) -> bool {
        self.unconfirmed_since.is_none()
    }

    /// Returns the context for a read-index request, if one is due. `new_context` returns contexts that were never used
    /// before.
    pub(crate) fn request(&mut self, now: Now, new_context: impl FnOnce() -> u64) -> Option<u64> {
        if let Some(round) = &mut self.round {
            if now.since(round.requested) < RETRY {
                return None;
            }
            // `retry` resets the time, and a repetition after a leader change is no sign of slowness.
            if round.requested >= round.began {
                let id = round.contexts.last();
                tracing::warn!(sent_request_id = id, retry_timeout = ?RETRY, "waiting for ReadIndex response took too long, retrying");
            }
            let context = new_context();
            round.contexts.push(context);
            round.requested = now;
            return Some(context);
        }
        if self.next.is_empty() && self.is_leader_confirmed() {
            return None;
        }
        let context = new_context();
        let waiting = std::mem::take(&mut self.next);
        self.round = Some(Round {
            contexts: vec![context],
            began: now,
            requested: now,
            orphaned: None,
            waiting,
        });
        Some(context)
    }

    /// Makes the next [`ReadIndexQueue::request`] repeat the round at once, because raft has dropped its requests.
    pub(crate) fn retry(&mut self) {
        if let Some(round) = &mut self.round {
            round.requested = Now::default();
        }
    }

    /// Handles the answer to a request: the requests of its round wait for `index` to be applied.
    pub(crate) fn confirm(&mut self, context: u64, index: u64) {
        if let Some(round) = self.round.take_if(|round| round.contexts.contains(&context)) {
            self.unconfirmed_since.take_if(|since| *since <= round.began);
            self.confirmed.push_back((index, round.waiting));
        }
    }

    /// Confirms all requests without a round, for a leader that is the only voter.
    pub(crate) fn confirm_all(&mut self, index: u64) {
        self.unconfirmed_since = None;
        let mut waiting = self.round.take().map_or_default(|round| round.waiting);
        waiting.append(&mut self.next);
        if !waiting.is_empty() {
            self.confirmed.push_back((index, waiting));
        }
    }

    /// Removes and returns the requests that may be answered now that `applied` is applied.
    pub(crate) fn ready(&mut self, applied: u64) -> Vec<ReadRequest> {
        let mut ready = Vec::new();
        // Rounds are answered in order, with indexes that never decrease.
        while let Some((_, waiting)) = self.confirmed.pop_front_if(|(index, _)| *index <= applied) {
            ready.extend(waiting.into_iter().map(|waiting| waiting.request));
        }
        self.len -= ready.len();
        ready
    }

    /// Records a leader change. The round goes on with the next leader, so that a hand-over fails no read.
    pub(crate) fn leader_lost(&mut self, now: Now) {
        if let Some(round) = &mut self.round {
            round.orphaned.get_or_insert(now);
        }
    }

    /// Removes and returns the requests of a round that no new leader has answered in time. Their clients may try another member.
    pub(crate) fn abort_round(&mut self, now: Now) -> Vec<Token> {
        let round = self
            .round
            .take_if(|round| round.orphaned.is_some_and(|at| now.since(at) >= SUCCESSOR_WAIT));
        let waiting = round.map_or_default(|round| round.waiting);
        self.len -= waiting.len();
        waiting.into_iter().map(|waiting| waiting.request.token()).collect()
    }

    /// Removes and returns all lease requests, since this member is not the leader any more.
    pub(crate) fn step_down(&mut self) -> Vec<Token> {
        self.unconfirmed_since = None;
        self.remove(|waiting| matches!(waiting.request, ReadRequest::Lease(_)))
    }

    /// Removes and returns the requests that have waited for `timeout`.
    pub(crate) fn expire(&mut self, now: Now, timeout: Duration) -> Vec<Token> {
        let is_late = |waiting: &Waiting| now.since(waiting.since) >= timeout;
        if self.round.as_ref().is_some_and(|round| round.waiting.iter().any(is_late))
            && now.since(self.warned) >= timeout
        {
            self.warned = now;
            tracing::warn!(
                ?timeout,
                "timed out waiting for read index response (local node might have slow network)"
            );
        }
        self.remove(is_late)
    }

    /// Removes and returns all requests.
    pub(crate) fn drain(&mut self) -> Vec<Token> {
        self.remove(|_| true)
    }

    fn remove(&mut self, is_removed: impl Fn(&Waiting) -> bool) -> Vec<Token> {
        let confirmed = self.confirmed.iter_mut().map(|(_, waiting)| waiting);
        let round = self.round.iter_mut().map(|round| &mut round.waiting);
        let mut removed = Vec::new();
        for waiting in confirmed.chain(round).chain([&mut self.next]) {
            let matching = waiting.extract_if(.., |waiting| is_removed(waiting));
            removed.extend(matching.map(|waiting| waiting.request.token()));
        }
        self.len -= removed.len();
        if self.is_leader_confirmed() {
            self.round.take_if(|round| round.waiting.is_empty());
        }
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LeaseRequestKind;

    fn at(ms: u64) -> Now {
        Now(Duration::from_millis(ms))
    }

    fn read(token: u64) -> ReadRequest {
        ReadRequest::Read(Token(token))
    }

    #[test]
    fn a_round_serves_all_requests_that_joined_before_it_began() {
        let mut queue = ReadIndexQueue::default();
        assert!(queue.admit(read(1), at(0)) && queue.admit(read(2), at(0)));
        assert_eq!(queue.request(at(0), || 10), Some(10));
        assert!(queue.admit(read(3), at(1)));
        assert_eq!(queue.request(at(1), || 11), None);
        queue.confirm(10, 5);
        assert_eq!(queue.request(at(2), || 12), Some(12));
        assert_eq!(queue.ready(4), []);
        assert_eq!(queue.ready(5), [read(1), read(2)]);
        queue.confirm(12, 5);
        assert_eq!(queue.ready(5), [read(3)]);
        assert_eq!(queue.len, 0);
    }

    #[test]
    fn a_round_is_repeated_with_a_new_context_and_any_answer_counts() {
        let mut queue = ReadIndexQueue::default();
        queue.admit(read(1), at(0));
        assert_eq!(queue.request(at(0), || 10), Some(10));
        assert_eq!(queue.request(at(499), || 11), None);
        assert_eq!(queue.request(at(500), || 12), Some(12));
        queue.retry();
        assert_eq!(queue.request(at(600), || 13), Some(13));
        queue.confirm(99, 1);
        assert_eq!(queue.ready(9), []);
        queue.confirm(12, 1);
        assert_eq!(queue.ready(9), [read(1)]);
    }

    #[test]
    fn a_lost_leader_fails_the_round_after_a_while_but_not_requests_that_wait_for_the_next() {
        let mut queue = ReadIndexQueue::default();
        queue.admit(read(1), at(0));
        queue.request(at(0), || 10);
        queue.admit(read(2), at(0));
        queue.leader_lost(at(100));
        assert_eq!(queue.abort_round(at(700)), []);
        assert_eq!(queue.abort_round(at(800)), [Token(1)]);
        assert_eq!(queue.request(at(801), || 11), Some(11));
        assert_eq!(queue.expire(at(7000), Duration::from_secs(7)), [Token(2)]);
        queue.confirm(11, 1);
        assert_eq!(queue.ready(9), []);
    }

    #[test]
    fn a_leader_is_confirmed_by_a_round_that_began_after_the_late_tick() {
        let mut queue = ReadIndexQueue::default();
        queue.admit(read(1), at(0));
        assert_eq!(queue.request(at(0), || 10), Some(10));
        queue.confirm_leader(at(400));
        queue.confirm(10, 1);
        assert!(!queue.is_leader_confirmed(), "the round began earlier");
        assert_eq!(queue.request(at(400), || 11), Some(11), "even without a request");
        assert_eq!(queue.expire(at(800), Duration::from_secs(7)), []);
        queue.confirm(11, 1);
        assert!(queue.is_leader_confirmed());
        assert_eq!(queue.request(at(900), || 12), None);
    }

    #[test]
    fn a_member_that_steps_down_fails_lease_requests_only() {
        let mut queue = ReadIndexQueue::default();
        let lease = LeaseRequest { token: Token(2), kind: LeaseRequestKind::Leases };
        queue.confirm_leader(at(0));
        queue.admit(read(1), at(0));
        queue.admit(ReadRequest::Lease(lease), at(0));
        assert_eq!(queue.step_down(), [Token(2)]);
        assert!(queue.is_leader_confirmed());
        assert_eq!(queue.drain(), [Token(1)]);
    }

    #[test]
    fn excess_requests_are_refused() {
        let mut queue = ReadIndexQueue::default();
        let admitted = (0..READS_MAX as u64 + 2).filter(|&token| queue.admit(read(token), at(0)));
        assert_eq!(admitted.count(), READS_MAX);
        queue.request(at(0), || 1);
        assert_eq!(queue.drain().len(), READS_MAX);
        assert!(queue.admit(read(1), at(0)));
    }
}
