//! Which messages of other members reach raft.

use std::sync::atomic::Ordering;
use std::time::Duration;

use machine::{History, Label};
use proto::raftpb;

use super::Node;
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::standby::Stage;
use crate::{Effects, Stop};

impl Node {
    pub(super) fn step(&mut self, messages: Vec<raftpb::Message>) {
        for message in messages {
            let (from, history) = (message.from, History::from_wire(message.history));
            if !self.admits(&message) || self.has_no_room_for(&message) {
                continue;
            }
            if let Err(reason) = self.check_proposed(&message) {
                tracing::warn!(from, %reason, "dropped a proposal of a peer that cannot be applied");
                continue;
            }
            match self.consensus.step(message, self.internal.ids.next()) {
                Ok(()) => {
                    if self.machine.membership().member(from).is_some() {
                        self.leadership.record_contact(from, self.clock.now());
                        self.health.peers.record_message(from);
                    }
                    if history != self.machine.history() && from == self.consensus.status().leader {
                        self.machine.learn_history(history);
                    }
                }
                Err(reason) => tracing::warn!(from, %reason, "dropped a message of a peer"),
            }
        }
    }

    /// Handles the end of another member's process.
    pub(super) fn peer_disconnected(&mut self, peer: u64) {
        self.requests.uncertain.peer_disconnected(peer, self.clock.now());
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
            && !self.is_of_rival(message)
            && self.history.admits(message, &self.machine, &mut self.consensus, self.clock.now())
    }

    /// Returns whether an unknown member claims to lead this lone leader. Their logs may differ at equal indexes and terms, so
    /// this member waits for the verdict of its [`crate::SplitWatch`]. A restored one gets none beside etcds, and follows them
    /// as an etcd does.
    fn is_of_rival(&self, message: &raftpb::Message) -> bool {
        use raftpb::MessageType::{MsgApp, MsgHeartbeat, MsgSnap};
        let (membership, history) = (self.machine.membership(), self.machine.history());
        let is_rival = matches!(message.r#type(), MsgHeartbeat | MsgApp | MsgSnap)
            && self.status.is_leader()
            && membership.is_last_voter(self.config.id)
            && !membership.knows(message.from);
        if is_rival
            && message.history == history.to_wire()
            && let Some(split_watch) = self.status.split_watch()
        {
            split_watch.shares_history.store(true, Ordering::Relaxed);
        }
        is_rival && (message.history != 0 || history.origin == History::EMPTY_ORIGIN)
    }

    /// Stops for good if the member was left behind, or if the log has lost entries: after a restart, another leader would
    /// not know that.
    pub(super) fn check_history(&mut self) {
        self.status.publish_history(self.machine.history());
        if let Some(other) = self.status.split_watch().and_then(|it| it.left_behind.get()) {
            return self.stop_by(Stop::LeftBehind(other.clone()), Duration::ZERO);
        }
        self.history.report(&self.consensus);
        let lost = self.history.lost_entries(&self.consensus, self.config.raft.election_timeout());
        if let Some((lost, &label)) = lost.zip(self.machine.label()) {
            self.machine.set_label(Label { has_lost_entries: true, ..label });
            self.stop_by(Stop::LostEntries(lost), Duration::ZERO);
        }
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

    /// Lets each message say which history this member belongs to.
    pub(super) fn with_history(&self, mut effects: Effects) -> Effects {
        #[cfg(feature = "planted-faults")]
        if is_planted(Planted::UncheckedHistory) {
            return effects;
        }
        for message in &mut effects.messages {
            message.history = self.machine.history().to_wire();
        }
        if let Some(report) = &mut effects.report {
            report.history = self.machine.history().to_wire();
        }
        effects
    }
}
