//! Keeps a confirmed renewal valid across a change of the leader (`docs/decisions/0024-lease-timing.md`).
//!
//! The heartbeats of each tick are a read-index round whose context is a *stamp*: the time of the tick. Once a majority
//! has answered them, any successor is elected after that time. Stamps also tell the followers that their leader stops
//! renewing soon after it has lost its majority.

use std::time::Duration;

use proto::raftpb;
use raft::eraftpb::MessageType;

use super::Consensus;
use crate::Now;

/// Precedes the microseconds of a stamp. The contexts of reads have eight bytes.
const STAMP_PREFIX: &[u8] = b"t";

/// What stamps have shown.
#[derive(Debug, Default)]
pub(super) struct Stamps {
    /// The last time that this member has sent.
    sent_micros: u64,
    /// No successor of this member was elected before this time, once it has committed an entry as the leader.
    confirmed: Now,
    /// The last term in which heartbeats had stamps.
    term: u64,
    /// Ticks since the first of these.
    ticks: usize,
}

impl Stamps {
    /// Notes a message of a peer.
    pub(super) fn observe(&mut self, message: &raftpb::Message) {
        if message.r#type() == raftpb::MessageType::MsgHeartbeat
            && decode(&message.context).is_some()
        {
            self.observe_term(message.term);
        }
    }

    fn observe_term(&mut self, term: u64) {
        if term > self.term {
            (self.term, self.ticks) = (term, 0);
        }
    }

    /// Notes that a majority has answered the heartbeats with `context`.
    pub(super) fn confirm(&mut self, context: &[u8]) {
        if let Some(micros) = decode(context).filter(|micros| *micros <= self.sent_micros) {
            self.confirmed = self.confirmed.max(Now(Duration::from_micros(micros)));
        }
    }
}

fn decode(context: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(context.strip_prefix(STAMP_PREFIX)?.try_into().ok()?))
}

impl Consensus {
    /// Replaces the heartbeats of the tick at `now` by stamped ones. Follows each [`Consensus::tick`].
    pub(crate) fn stamp_heartbeats(&mut self, now: Now) {
        let (status, stamps) = (self.status(), &mut self.stamps);
        let micros = u64::try_from(now.0.as_micros()).unwrap_or(u64::MAX);
        stamps.ticks += 1;
        if !status.is_leader() || status.is_lone {
            // A majority acknowledges this member's next first entry later than now, and a lone voter is its own majority.
            stamps.confirmed = now;
        } else if self.raw.raft.apply_to_current_term() && micros > stamps.sent_micros {
            stamps.sent_micros = micros;
            stamps.observe_term(status.term);
            // The answers to this round also confirm all earlier ones.
            self.raw.raft.msgs.retain(|message| message.msg_type() != MessageType::MsgHeartbeat);
            self.raw.read_index([STAMP_PREFIX, &micros.to_be_bytes()].concat());
        }
    }

    /// Returns whether every successor's extension covers a renewal that this leader confirms `now`.
    pub(crate) fn may_renew(&self, now: Now, election_timeout: Duration) -> bool {
        #[cfg(feature = "planted-faults")]
        if super::is_planted(super::Planted::UnconfirmedRenewals) {
            return true;
        }
        // The other half is for the time since the last tick, and for clocks that drift.
        now.since(self.stamps.confirmed) <= election_timeout / 2
    }

    /// Returns for how long earlier leaders may go on renewing, now that this one has committed its first entry. The
    /// entry before that is of `former_term`.
    pub(crate) fn lease_overlap(&self, former_term: u64, election_timeout: Duration) -> Duration {
        let Stamps { term, ticks, .. } = self.stamps;
        if self.status().is_lone {
            Duration::ZERO
        } else if term == former_term && ticks > self.options.election_ticks {
            election_timeout
        } else {
            // An etcd renews until its second check of the quorum.
            2 * election_timeout
        }
    }
}
