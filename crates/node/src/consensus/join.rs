//! Joins appends to one member, so that it handles and answers one message for a batch. Raft makes one for each proposal of a
//! peer, and one for a new commit index.

use proto::raftpb::{Message, MessageType};

use super::APPEND_BYTES_MAX;

/// Returns `messages`, with each append added to the last message for its member if it continues that one.
pub(super) fn appends(messages: Vec<Message>) -> Vec<Message> {
    if messages.len() < 2 {
        return messages;
    }
    let mut joined: Vec<Message> = Vec::with_capacity(messages.len());
    for mut message in messages {
        match joined.iter_mut().rfind(|before| before.to == message.to) {
            Some(before) if continues(before, &message) => {
                before.entries.append(&mut message.entries);
                before.commit = before.commit.max(message.commit);
            }
            _ => joined.push(message),
        }
    }
    joined
}

fn continues(before: &Message, next: &Message) -> bool {
    let entries = before.entries.iter().chain(&next.entries);
    // Within its term, a leader's entry at an index never changes.
    (before.r#type(), next.r#type()) == (MessageType::MsgApp, MessageType::MsgApp)
        && before.term == next.term
        && before.index + before.entries.len() as u64 == next.index
        && entries.map(|entry| entry.data.len() as u64).sum::<u64>() <= APPEND_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use proto::raftpb::Entry;

    use super::*;

    fn append(to: u64, indexes: std::ops::Range<u64>, commit: u64) -> Message {
        let index = indexes.start - 1;
        let entries = indexes.map(|index| Entry { index, ..Entry::default() }).collect();
        Message {
            r#type: MessageType::MsgApp.into(),
            to,
            index,
            entries,
            commit,
            ..Message::default()
        }
    }

    #[test]
    fn appends_that_continue_each_other_become_one() {
        let sent =
            vec![append(2, 5..7, 1), append(3, 5..7, 1), append(2, 7..8, 1), append(2, 8..8, 4)];
        assert_eq!(appends(sent), [append(2, 5..8, 4), append(3, 5..7, 1)]);
    }

    #[test]
    fn repeated_large_and_later_appends_stay_apart() {
        let mut large = append(2, 7..8, 1);
        large.entries[0].data = vec![0; 2 << 20].into();
        let heartbeat = Message { r#type: MessageType::MsgHeartbeat.into(), ..append(2, 7..7, 1) };
        for next in
            [append(2, 5..8, 1), Message { term: 1, ..append(2, 7..8, 1) }, large, heartbeat]
        {
            let sent = vec![append(2, 5..7, 1), next];
            assert_eq!(appends(sent.clone()), sent);
        }
    }
}
