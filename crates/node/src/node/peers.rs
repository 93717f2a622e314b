//! Which messages of other members reach raft.

use std::time::Duration;

use identity::Reaction;
use machine::{History, Label};
use proto::raftpb;

use super::Node;
use crate::consensus::InvalidMessage;
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::identity_exchange::Peer;
use crate::standby::Stage;
use crate::{Effects, SplitWatch, Stop};

impl Node {
    pub(super) fn step(&mut self, messages: Vec<raftpb::Message>) {
        for mut message in messages {
            let (from, history) = (message.from, History::from_wire(message.history));
            if !self.admits(&message) || self.has_no_room_for(&message) {
                continue;
            }
            if let Err(reason) = self.check_proposed(&message) {
                tracing::warn!(from, %reason, "dropped a proposal of a peer that cannot be applied");
                continue;
            }
            let (term, marks) = (message.term, std::mem::take(&mut message.marks));
            match self.consensus.step(message, self.internal.ids.next()) {
                Ok(()) => {
                    if self.machine.membership().member(from).is_some() {
                        self.leadership.record_contact(from, self.clock.now());
                        self.health.peers.record_message(from);
                        self.requests.lost.record_contact(from);
                    }
                    let sender = Peer { id: from, history, marks: &marks };
                    self.exchange.learn(&sender, &mut self.machine, &self.consensus);
                }
                Err(reason) => {
                    tracing::warn!(from, %reason, "dropped a message of a peer");
                    if reason == InvalidMessage::Contradiction {
                        let own = self.consensus.status();
                        self.filter.record_contradiction(from, term, own, self.clock.now());
                    }
                }
            }
        }
    }

    /// Handles the end of another member's process.
    pub(super) fn peer_disconnected(&mut self, peer: u64) {
        self.requests.lost.peer_disconnected(peer);
        self.leadership.peer_disconnected(peer, &mut self.consensus);
        self.health.peers.forget(peer);
    }

    /// Returns whether this is a replica that has left its cluster for a promotion.
    pub(super) fn is_detached(&self) -> bool {
        self.status
            .standby()
            .is_some_and(|it| matches!(it.stage(), Stage::Detached | Stage::Ordered))
    }

    pub(super) fn admits(&mut self, message: &raftpb::Message) -> bool {
        !self.is_detached()
            && self.filter.admits(message, &self.machine, &mut self.consensus, self.clock.now())
    }

    /// Acts on what the peers have shown about this member's cluster and log.
    pub(super) fn check_identity(&mut self) {
        let has_caught_up = self.internal.is_announced();
        self.filter.tick(&mut self.machine, &mut self.consensus, has_caught_up);
        self.exchange.adopt_history(&mut self.machine, &self.consensus);
        self.status.publish_identity(&self.machine, self.consensus.log_status());
        let timeout = self.config.raft.election_timeout();
        let reaction = self.status.split_watch().and_then(SplitWatch::reaction);
        let lost = self.filter.lost_entries(&self.consensus, timeout);
        let of_keys = self.status.difference().cloned();
        let difference = self.filter.difference(self.clock.now(), timeout).or(of_keys);
        let stop = if let Some(Reaction::Stop(other)) = reaction {
            Stop::LeftBehind(other.clone())
        } else if reaction.is_some() || self.filter.has_rival(self.clock.now(), timeout) {
            Stop::Paused
        } else if let Some(difference) = difference {
            // After a restart, the member might serve before it has found that again, or be elected.
            if let Some(&label) = self.machine.label() {
                self.machine.set_label(Label { differs: true, ..label });
            }
            Stop::Differs(difference)
        } else if let Some((lost, &label)) = lost.zip(self.machine.label()) {
            // After a restart, another leader would not know of the loss.
            self.machine.set_label(Label { has_lost_entries: true, ..label });
            Stop::LostEntries(lost)
        } else {
            return;
        };
        self.stop_by(stop, Duration::ZERO);
    }

    /// Returns whether a message has to be dropped because a bound is reached. The leader sends its entries again, as
    /// if they had been lost on the network; a proposal times out at its proposer.
    fn has_no_room_for(&self, message: &raftpb::Message) -> bool {
        let bytes_max = self.requests.proposals.bytes_max();
        let is_log_full = self.wal.pending_bytes() > bytes_max;
        match message.r#type() {
            raftpb::MessageType::MsgProp => is_log_full || self.is_apply_queue_full(),
            raftpb::MessageType::MsgApp => {
                // Durable entries do not count: it may take another entry to commit them.
                let is_disk_behind = is_log_full && self.wal.unwritten_bytes() > bytes_max;
                !message.entries.is_empty() && (is_disk_behind || self.is_apply_queue_full())
            }
            _ => false,
        }
    }

    /// Checks the proposals of a peer: an entry that cannot be applied would stop every member.
    fn check_proposed(&self, message: &raftpb::Message) -> Result<(), machine::EntryFault> {
        if message.r#type() != raftpb::MessageType::MsgProp {
            return Ok(());
        }
        message.entries.iter().try_for_each(|entry| self.machine.check_proposed(entry))
    }

    /// Lets each message name this member's history and marks.
    pub(super) fn with_identity(&self, mut effects: Effects) -> Effects {
        #[cfg(feature = "planted-faults")]
        if is_planted(Planted::UncheckedHistory) {
            return effects;
        }
        for message in &mut effects.messages {
            message.history = self.machine.history().to_wire();
            message.marks = self.exchange.marks();
        }
        if let Some(report) = &mut effects.report {
            report.history = self.machine.history().to_wire();
        }
        effects
    }
}
