//! How a leader steps down that was removed from the cluster, or whose disk is stalled and whose transfer has failed.
//!
//! The others may not know yet that its removal is committed, and would wait for the election timeout. So it sends
//! them the commit index, and asks one of them after the other to start an election. Without that, the last one of
//! two members could never know that it is alone.

use raft::eraftpb::{Message, MessageType};

use super::log::Log;

/// The number of ticks for which one member is asked to start an election, before the next one is.
const TICKS_PER_CANDIDATE: usize = 3;

/// The last messages of a leader.
#[derive(Debug)]
pub(super) struct StepDown {
    /// The term that it led.
    term: u64,
    /// The remaining voters with the last index that each is known to have, highest first.
    voters: Vec<(u64, u64)>,
    /// The number of calls of [`StepDown::announce`].
    announced: usize,
}

impl StepDown {
    /// Makes the leader a follower: raft looks up its own progress as long as it is the leader.
    pub(super) fn begin(raft: &mut raft::Raft<Log>) -> Self {
        let progress = raft.prs();
        let ids = progress.conf().voters().ids();
        let matched = |id| progress.get(id).map(|progress| (progress.matched, id));
        let mut voters: Vec<(u64, u64)> =
            ids.iter().filter(|id| *id != raft.id).filter_map(matched).collect();
        voters.sort_unstable_by(|one, other| other.cmp(one));
        let term = raft.term;
        raft.become_follower(term, raft::INVALID_ID);
        Self { term, voters, announced: 0 }
    }

    /// Sends the commit index to all remaining voters, and asks one of them to start an election. Returns false when
    /// there is a new term, or no voter left to ask.
    pub(super) fn announce(&mut self, raft: &mut raft::Raft<Log>) -> bool {
        // A member that stays asks each voter once: its heartbeats keep the others from an ordinary election.
        let has_asked_all =
            raft.promotable() && self.announced >= self.voters.len() * TICKS_PER_CANDIDATE;
        if raft.term != self.term || self.voters.is_empty() || has_asked_all {
            return false;
        }
        let candidate = self.announced / TICKS_PER_CANDIDATE % self.voters.len();
        self.announced += 1;
        for (place, &(matched, to)) in self.voters.iter().enumerate() {
            let message = |kind: MessageType| Message {
                msg_type: kind.into(),
                to,
                from: raft.id,
                term: raft.term,
                commit: matched.min(raft.raft_log.committed),
                ..Default::default()
            };
            let heartbeat = message(MessageType::MsgHeartbeat);
            let campaign = message(MessageType::MsgTimeoutNow);
            raft.msgs.push(heartbeat);
            if place == candidate {
                raft.msgs.push(campaign);
            }
        }
        true
    }
}
