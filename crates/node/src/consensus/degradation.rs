//! How a member with a bad disk, or with priority 0, takes part in raft.
//!
//! It votes and acknowledges as always, whenever its disk lets it. Everything here only delays or drops what a network
//! may, or sends earlier what promises nothing about the disk.

use proto::raftpb::{self, MessageType};
use raft::StateRole;

use super::Consensus;

/// The number of `Ready`s that may wait for the disk before messages without entries are ignored. Each would add one.
const PERSISTING_MAX: usize = 4096;

/// The behavior until the next tick.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Degradation {
    pub(crate) campaigns: Campaigns,
    pub(crate) heartbeats: Heartbeats,
    /// Whether messages that promise nothing leave at once. Otherwise a follower sends them in one batch after its sync.
    pub(crate) bypasses_disk: bool,
    pub(crate) is_replica: bool,
}

/// When a member without a leader campaigns.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Campaigns {
    #[default]
    Normally,
    /// After the others have had their turn.
    Last,
    Never,
}

/// What a follower does with heartbeats.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Heartbeats {
    /// It answers after its sync.
    #[default]
    Answer,
    /// It answers the next one without waiting, so that the leader stays when all disks are slow. Each answer makes the
    /// leader send entries again.
    AnswerOneAtOnce,
    /// It is silent, so that the leader sends it no more entries and snapshots.
    Ignore,
}

impl Degradation {
    /// Returns whether a follower's message may leave before the jobs of the WAL are done.
    pub(super) fn releases(&mut self, message: &raftpb::Message, is_term_durable: bool) -> bool {
        match message.r#type() {
            // Those of a leader that has stepped down.
            MessageType::MsgHeartbeat | MessageType::MsgTimeoutNow => is_term_durable,
            MessageType::MsgHeartbeatResp if self.heartbeats == Heartbeats::AnswerOneAtOnce => {
                self.heartbeats = Heartbeats::Answer;
                is_term_durable
            }
            _ => is_forwarded(message),
        }
    }
}

fn is_forwarded(message: &raftpb::Message) -> bool {
    matches!(message.r#type(), MessageType::MsgProp | MessageType::MsgReadIndex)
}

impl Consensus {
    /// Removes and returns the requests for the leader that wait behind a late disk. Otherwise they would take effect
    /// when it recovers, long after their callers have moved on.
    pub(crate) fn release_forwarded(&mut self) -> Vec<raftpb::Message> {
        let mut released = Vec::new();
        if self.degradation.bypasses_disk {
            for ready in &mut self.persisting {
                released.extend(ready.messages.extract_if(.., |message| is_forwarded(message)));
            }
        }
        released
    }

    /// A follower forgets a silent leader when it campaigns. A replica never campaigns, and would go on forwarding to it.
    pub(super) fn drop_silent_leader(&mut self) {
        if self.degradation.is_replica && !self.raw.raft.promotable() && self.is_leaderless() {
            self.raw.raft.leader_id = raft::INVALID_ID;
        }
    }

    /// Lets an election timeout pass without a campaign, if one ends with this tick and this member is not to campaign yet.
    /// The member then knows no leader, so it does not refuse the others' requests for votes.
    pub(super) fn skip_campaign(&mut self) {
        let raft = &mut self.raw.raft;
        self.term.has_skipped &= raft.leader_id == raft::INVALID_ID;
        let skips = match self.degradation.campaigns {
            Campaigns::Normally => self.persisting.len() > PERSISTING_MAX,
            Campaigns::Last => !self.term.has_skipped || self.persisting.len() > PERSISTING_MAX,
            Campaigns::Never => true,
        };
        let is_due = raft.state != StateRole::Leader
            && raft.promotable()
            && raft.election_elapsed + 1 >= raft.randomized_election_timeout();
        if skips && is_due {
            self.term.has_skipped = true;
            raft.become_follower(raft.term, raft::INVALID_ID);
            self.set_election_timeout();
        }
    }

    /// Returns whether raft is not to see `message`. One of the leader still shows that the leader is alive.
    pub(super) fn ignores(&mut self, message: &raftpb::Message) -> bool {
        let is_silent = self.degradation.heartbeats == Heartbeats::Ignore
            || self.persisting.len() > PERSISTING_MAX;
        let raft = &mut self.raw.raft;
        match message.r#type() {
            MessageType::MsgTimeoutNow => self.degradation.campaigns == Campaigns::Never,
            MessageType::MsgPreVote => self.persisting.len() > PERSISTING_MAX,
            MessageType::MsgHeartbeat | MessageType::MsgApp
                if is_silent
                    && message.entries.is_empty()
                    && (message.from, message.term) == (raft.leader_id, raft.term) =>
            {
                raft.election_elapsed = 0;
                true
            }
            _ => false,
        }
    }
}
