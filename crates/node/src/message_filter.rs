//! Keeps this member out of a history that is not its own, which raft alone does not.
//!
//! * A peer with the same ids may belong to another [`History`]. Its messages are dropped.
//! * A leader may know that this member has acknowledged entries which its log does not have: its disk was wiped, or
//!   put back to an older copy. Its vote could then elect a leader that lacks committed entries, so it votes only
//!   for that leader, and stops if that lasts. A single such message may be forged.

use std::collections::BTreeMap;
use std::time::Duration;

use machine::{History, Machine};
use proto::raftpb::{self, MessageType};

use crate::consensus::Consensus;
use crate::{LostEntries, Now};

/// What other members have shown about the history of this one.
#[derive(Debug, Default)]
pub(crate) struct MessageFilter {
    /// Members of another history, and whether each has acted as a leader while this member had none.
    foreign: BTreeMap<u64, bool>,
    /// Whether the error about them was logged since this member had a leader.
    has_reported: bool,
    missing: Option<Missing>,
}

/// Heartbeats of one leader that commit entries beyond the end of the log.
#[derive(Debug, Clone, Copy)]
struct Missing {
    leader: u64,
    acknowledged: u64,
    since: Now,
    last_seen: Now,
}

impl MessageFilter {
    /// Returns whether raft may see `message`.
    pub(crate) fn admits(
        &mut self,
        message: &raftpb::Message,
        machine: &Machine,
        consensus: &mut Consensus,
        now: Now,
    ) -> bool {
        let (from, kind) = (message.from, message.r#type());
        if machine.history().contradicts(History::from_wire(message.history)) {
            let leads = matches!(
                kind,
                MessageType::MsgHeartbeat | MessageType::MsgApp | MessageType::MsgSnap
            );
            self.record_foreign(from, leads, machine);
            return false;
        }
        self.foreign.remove(&from);
        if kind != MessageType::MsgHeartbeat {
            return true;
        }
        let status = consensus.status();
        if message.term < status.term || status.is_leader() || status.is_lone {
            return true;
        }
        let before = self.missing.take().filter(|missing| missing.leader == from);
        if message.commit > consensus.last() {
            let since = before.map_or(now, |missing| missing.since);
            self.missing =
                Some(Missing { leader: from, acknowledged: message.commit, since, last_seen: now });
        }
        // That leader has the entries. If it needs this member for its majority, it steps down before this one has stopped.
        consensus.set_only_candidate(self.missing.map(|it| it.leader));
        self.missing.is_none()
    }

    /// Records that the member `peer` has the data of another history; `leads` if it acts as a leader.
    pub(crate) fn record_foreign(&mut self, peer: u64, leads: bool, machine: &Machine) {
        if machine.membership().member(peer).is_none() {
            return;
        }
        if !self.foreign.contains_key(&peer) {
            tracing::warn!(
                peer = format!("{peer:x}"),
                "ignoring a member whose data belongs to another cluster, or to this one before or after a restore"
            );
        }
        *self.foreign.entry(peer).or_default() |= leads;
    }

    /// Logs an error, once, if this member has no leader because the others have another history. It keeps running:
    /// they may be about to be restored, too.
    pub(crate) fn report(&mut self, consensus: &Consensus) {
        if consensus.status().leader != 0 {
            self.has_reported = false;
            self.foreign.values_mut().for_each(|leads| *leads = false);
        } else if !self.has_reported && self.is_excluded(consensus) {
            self.has_reported = true;
            tracing::error!(
                peers =
                    self.foreign.keys().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(","),
                "this member cannot serve: its data belongs to another history than that of its peers, because only \
                 some members were restored or formed again; restore all members from the same snapshot with a new \
                 --initial-cluster-token, or remove this member from the cluster and add it again with an empty data \
                 directory"
            );
        }
    }

    fn is_excluded(&self, consensus: &Consensus) -> bool {
        if self.foreign.is_empty() {
            return false;
        }
        let voters = consensus.conf_state().voters;
        let left = voters.iter().filter(|id| !self.foreign.contains_key(id)).count();
        left <= voters.len() / 2 || self.foreign.values().any(|leads| *leads)
    }

    /// Returns what the log has lost, once the leader has said so for `timeout`.
    pub(crate) fn lost_entries(
        &self,
        consensus: &Consensus,
        timeout: Duration,
    ) -> Option<LostEntries> {
        let missing = self.missing.filter(|it| it.last_seen.since(it.since) >= timeout)?;
        Some(LostEntries { last: consensus.last(), acknowledged: missing.acknowledged })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use storage::Disk;
    use storage::mem::MemDisk;

    use super::*;
    use crate::tests::world::{config, member};
    use crate::{Event, Node};

    #[test]
    fn a_member_votes_only_for_the_leader_that_knows_of_entries_that_it_lacks() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let mut config = config("m1");
        config.bootstrap.members = (1..=3).map(member).collect();
        let mut node = Node::start(&disk, config, Now::default()).expect("an empty disk").node;
        let to = node.status().member();
        let peers: Vec<u64> =
            node.machine().membership().members().map(|it| it.id).filter(|id| *id != to).collect();
        let mut answers = |kind: MessageType, from, commit| {
            let (term, log_term, index) = (2, 1, 3);
            let message = raftpb::Message {
                r#type: kind.into(),
                to,
                from,
                term,
                log_term,
                index,
                commit,
                ..Default::default()
            };
            node.handle(Event::Step(vec![message]));
            node.advance().messages.iter().any(|answer| !answer.reject)
        };
        assert!(answers(MessageType::MsgPreVote, peers[1], 0));
        assert!(!answers(MessageType::MsgHeartbeat, peers[0], 4));
        assert!(!answers(MessageType::MsgPreVote, peers[1], 0));
        assert!(answers(MessageType::MsgPreVote, peers[0], 0));
    }
}
