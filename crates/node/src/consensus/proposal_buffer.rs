//! Proposals of peers that arrive while there is no leader to take them.
//!
//! Raft drops what is proposed to a leader during a transfer, and to a follower that does not know the new leader
//! yet. The peer that forwarded the proposal cannot know that, so its caller would wait for a timeout of seconds, as
//! in etcd. Therefore such proposals are buffered for the few round trips that a transfer takes, and then forwarded
//! to the new leader, each of them once. A membership change also waits here until the leader accepts changes.

use std::collections::VecDeque;

use prost::Message as _;
use proto::raftpb::{self, ConfChangeType, EntryType};

/// The size of all buffered proposals; further ones are dropped, as raft would.
const BYTES_MAX: usize = 16 << 20;

/// Proposals that wait for a leader, in the order of arrival.
#[derive(Debug, Default)]
pub(super) struct ProposalBuffer {
    messages: VecDeque<raftpb::Message>,
    bytes: usize,
    /// The number of ticks since the buffer was last empty.
    ticks: usize,
    /// Whether this process has been a leader. Only then does it take proposals of peers.
    pub(super) has_led: bool,
}

impl ProposalBuffer {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns the first message.
    pub(super) fn first(&self) -> Option<&raftpb::Message> {
        self.messages.front()
    }

    /// Removes and returns the first message.
    pub(super) fn pop(&mut self) -> Option<raftpb::Message> {
        let message = self.messages.pop_front()?;
        self.bytes -= cost(&message);
        if self.messages.is_empty() {
            self.ticks = 0;
        }
        Some(message)
    }

    /// Adds a message; returns whether there was room for it.
    pub(super) fn push(&mut self, message: raftpb::Message) -> bool {
        let bytes = cost(&message);
        if self.bytes + bytes > BYTES_MAX {
            return false;
        }
        self.bytes += bytes;
        self.messages.push_back(message);
        true
    }

    /// Drops all messages after `ticks_max` ticks; returns how many were dropped.
    pub(super) fn tick(&mut self, ticks_max: usize) -> usize {
        if self.messages.is_empty() {
            return 0;
        }
        self.ticks += 1;
        if self.ticks <= ticks_max {
            return 0;
        }
        (self.bytes, self.ticks) = (0, 0);
        std::mem::take(&mut self.messages).len()
    }
}

fn cost(message: &raftpb::Message) -> usize {
    let entries = message.entries.iter();
    size_of::<raftpb::Message>()
        + entries.map(|entry| size_of::<raftpb::Entry>() + entry.data.len()).sum::<usize>()
}

/// Returns whether one of `entries` changes the membership.
pub(super) fn has_conf_change(entries: &[raftpb::Entry]) -> bool {
    entries.iter().any(|entry| entry.r#type() == EntryType::EntryConfChange)
}

/// Returns whether one of `entries` removes `member`.
pub(super) fn removes(entries: &[raftpb::Entry], member: u64) -> bool {
    entries.iter().filter(|entry| entry.r#type() == EntryType::EntryConfChange).any(|entry| {
        raftpb::ConfChange::decode(entry.data.clone()).is_ok_and(|change| {
            change.r#type() == ConfChangeType::ConfChangeRemoveNode && change.node_id == member
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(bytes: usize) -> raftpb::Message {
        let entry = raftpb::Entry { data: vec![0; bytes].into(), ..Default::default() };
        raftpb::Message { entries: vec![entry], ..Default::default() }
    }

    #[test]
    fn size_and_time_are_bounded() {
        let mut buffer = ProposalBuffer::default();
        assert!(buffer.push(message(BYTES_MAX / 2)));
        assert!(!buffer.push(message(BYTES_MAX / 2)), "beyond the bound");
        assert!(buffer.push(message(1)));
        assert_eq!((buffer.tick(2), buffer.tick(2)), (0, 0));
        assert_eq!(buffer.tick(2), 2);
        assert!(buffer.is_empty() && buffer.bytes == 0);
        assert!(buffer.push(message(BYTES_MAX / 2)));
        assert_eq!(buffer.tick(1), 0, "the time starts again");
        assert!(buffer.first().is_some() && buffer.pop().is_some() && buffer.pop().is_none());
        assert_eq!((buffer.bytes, buffer.ticks), (0, 0));
    }

    #[test]
    fn removals_of_the_member_are_recognized() {
        let change = |kind: ConfChangeType, node_id| {
            let change = raftpb::ConfChange { r#type: kind.into(), node_id, ..Default::default() };
            let kind = EntryType::EntryConfChange.into();
            vec![raftpb::Entry {
                r#type: kind,
                data: change.encode_to_vec().into(),
                ..Default::default()
            }]
        };
        assert!(removes(&change(ConfChangeType::ConfChangeRemoveNode, 7), 7));
        assert!(!removes(&change(ConfChangeType::ConfChangeRemoveNode, 8), 7));
        assert!(!removes(&change(ConfChangeType::ConfChangeUpdateNode, 7), 7));
        assert!(!removes(&message(9).entries, 7));
    }
}
