//! Messages that raft-rs would send, and that raft does not need.

use proto::raftpb;
use raft::eraftpb::{self, MessageType};

use super::{Consensus, InvalidMessage, convert};

/// Among so many voters, any two are a majority.
const PAIR_VOTERS_MAX: usize = 3;

impl Consensus {
    /// Handles a forwarded read at the leader, without heartbeats if its sender and the leader are a majority.
    ///
    /// Heartbeats would show that a majority has had no later term since the read began. The leader has none now, and the
    /// sender drops the response if it has one by then.
    pub(super) fn step_read(&mut self, message: raftpb::Message) -> Result<(), InvalidMessage> {
        let (status, voters, own) = (self.status(), self.conf_state().voters, self.options.id);
        let is_majority = voters.len() <= PAIR_VOTERS_MAX
            && message.from != own
            && [own, message.from].iter().all(|id| voters.contains(id));
        if !is_majority || !status.has_committed_in_term {
            return self.step_checked(message);
        }
        self.raw.raft.msgs.push(eraftpb::Message {
            msg_type: MessageType::MsgReadIndexResp.into(),
            from: own,
            to: message.from,
            term: status.term,
            index: status.commit,
            entries: convert::message_in(message)?.entries,
            ..Default::default()
        });
        Ok(())
    }

    /// Handles an append without entries, and does not answer one that has only brought a new commit index.
    ///
    /// The entries have got their own response. If that was lost, the leader repeats the append after the next heartbeat, and
    /// then its commit index is not new.
    pub(super) fn step_empty_append(
        &mut self,
        message: raftpb::Message,
    ) -> Result<(), InvalidMessage> {
        let (committed, is_of_term) = (self.status().commit, message.log_term == message.term);
        self.step_checked(message)?;
        if is_of_term && self.status().commit > committed {
            self.raw.raft.msgs.pop_if(|last| last.msg_type() == MessageType::MsgAppendResponse);
        }
        Ok(())
    }
}
