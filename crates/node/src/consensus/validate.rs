//! Checks messages of peers before raft sees them.
//!
//! Raft-rs trusts its peers: a number out of range makes it panic. Each check here prevents one such panic. An
//! invalid message is dropped, as if it had been lost on the network.

use proto::raftpb::{self, MessageType};

use super::convert::InvalidMessage;

/// No cluster reaches higher indexes, and raft adds to them.
const INDEX_MAX: u64 = 1 << 62;

/// A message may raise the term up to this value immediately, as in etcd: a forged one causes one election, and half
/// of all terms are left. Elections alone do not reach it: at a thousand per second that takes 292 million years.
const TERM_FREE_MAX: u64 = 1 << 63;

/// By how much messages may raise the term per tick beyond [`TERM_FREE_MAX`]. At ten ticks per second, it takes a
/// thousand years of forged messages to reach the last term. Elections in that time need far fewer terms.
const TERM_STEP_MAX: u64 = 1 << 28;

/// A member does not start from a log with a higher term, since too few terms are left for elections.
pub(super) const TERM_START_MAX: u64 = u64::MAX - (1 << 60);

/// Returns the highest term that messages may raise `term` to before the next tick.
pub(super) fn term_max(term: u64) -> u64 {
    term.max(TERM_FREE_MAX).saturating_add(TERM_STEP_MAX)
}

/// Replaces a message whose term is above `term_max` by one of the same sender that raises the term to `term_max`.
///
/// Dropping it would be simpler, but then the others would permanently ignore a member whose term is slightly above
/// the bound. With each tick they get closer to its term, until they reach it.
///
/// A vote request raises the term of a member without a leader, even of one that has just joined and knows no other
/// member. Raft ignores it while there is a leader. In that case, all other messages become the response that a
/// member gives to the leader of an earlier term, which then steps down.
pub(super) fn catch_up(
    message: &raftpb::Message,
    term_max: u64,
    is_leaderless: bool,
) -> raftpb::Message {
    let is_vote = matches!(message.r#type(), MessageType::MsgVote | MessageType::MsgPreVote);
    let kind =
        if is_leaderless || is_vote { MessageType::MsgVote } else { MessageType::MsgAppResp };
    raftpb::Message {
        r#type: kind.into(),
        to: message.to,
        from: message.from,
        term: term_max,
        ..raftpb::Message::default()
    }
}

/// Returns whether `message` is a late rejection of entries that its sender is known to have, up to `matched`.
/// Raft-rs 0.7.0 accepts it while it probes the sender, and then sends entries from an index that may not be in the
/// log any more (`docs/decisions/0001-raft-rs-behind-one-module.md`).
pub(super) fn is_stale_rejection(message: &raftpb::Message, matched: u64) -> bool {
    message.reject && message.index <= matched
}

/// The state of this member that the checks depend on.
#[derive(Debug, Clone, Copy)]
pub(super) struct LocalState {
    pub(super) id: u64,
    pub(super) term: u64,
    /// The highest term that a message may raise `term` to.
    pub(super) term_max: u64,
    pub(super) last: u64,
    pub(super) is_leader: bool,
    /// Whether the log contains entries that are not durable.
    pub(super) is_persisting: bool,
    /// Whether raft would panic in an election.
    pub(super) must_not_campaign: bool,
}

/// Checks a message without a snapshot.
pub(super) fn check(
    message: &raftpb::Message,
    local: LocalState,
) -> Result<MessageType, InvalidMessage> {
    let kind = MessageType::try_from(message.r#type)
        .map_err(|_unknown| InvalidMessage::MessageType(message.r#type))?;
    if message.to != local.id {
        return Err(InvalidMessage::Receiver);
    }
    if message.from == 0 || (message.from == local.id && kind != MessageType::MsgTransferLeader) {
        return Err(InvalidMessage::Sender);
    }
    check_numbers(message)?;
    check_term(kind, message.term)?;
    check_kind(kind, message, local)?;
    Ok(kind)
}

fn check_numbers(message: &raftpb::Message) -> Result<(), InvalidMessage> {
    // Both are 0 in forwarded messages.
    if message.log_term > message.term {
        return Err(InvalidMessage::OutOfRange("log term"));
    }
    for (number, name) in [
        (message.index, "index"),
        (message.commit, "commit index"),
        (message.reject_hint, "reject hint"),
    ] {
        if number > INDEX_MAX {
            return Err(InvalidMessage::OutOfRange(name));
        }
    }
    Ok(())
}

/// Forwarded messages have no term, and all others have one. Raft panics when it forwards a message with a term.
fn check_term(kind: MessageType, term: u64) -> Result<(), InvalidMessage> {
    let is_forwarded = matches!(kind, MessageType::MsgProp | MessageType::MsgReadIndex);
    let is_transfer = kind == MessageType::MsgTransferLeader;
    if is_transfer || is_forwarded == (term == 0) {
        return Ok(());
    }
    Err(InvalidMessage::OutOfRange("term"))
}

fn check_kind(
    kind: MessageType,
    message: &raftpb::Message,
    local: LocalState,
) -> Result<(), InvalidMessage> {
    let has_local_term = message.term == local.term;
    Err(match kind {
        MessageType::MsgApp => return check_append(message),
        // The leader believes that this member has entries which it does not have.
        MessageType::MsgHeartbeat if message.term >= local.term && message.commit > local.last => {
            InvalidMessage::OutOfRange("commit index")
        }
        MessageType::MsgAppResp
            if local.is_leader && has_local_term && message.index > local.last =>
        {
            InvalidMessage::OutOfRange("index")
        }
        // Vote requests are sent when everything is durable, so a valid vote cannot arrive before that. A leader,
        // which writes the first entry of its term, ignores further votes.
        MessageType::MsgVoteResp | MessageType::MsgPreVoteResp
            if local.is_persisting && !local.is_leader =>
        {
            InvalidMessage::Early
        }
        MessageType::MsgTimeoutNow if local.must_not_campaign => InvalidMessage::Early,
        MessageType::MsgProp if message.entries.is_empty() => {
            InvalidMessage::OutOfRange("number of entries")
        }
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp if message.entries.len() != 1 => {
            InvalidMessage::OutOfRange("number of entries")
        }
        // A follower would forward it with its term, for which raft panics.
        MessageType::MsgTransferLeader if !local.is_leader => InvalidMessage::Sender,
        MessageType::MsgSnap => InvalidMessage::Snapshot,
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgStorageAppend
        | MessageType::MsgStorageAppendResp
        | MessageType::MsgStorageApply
        | MessageType::MsgStorageApplyResp
        | MessageType::MsgForgetLeader => InvalidMessage::MessageType(message.r#type),
        MessageType::MsgHeartbeat
        | MessageType::MsgAppResp
        | MessageType::MsgVoteResp
        | MessageType::MsgPreVoteResp
        | MessageType::MsgTimeoutNow
        | MessageType::MsgProp
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp
        | MessageType::MsgTransferLeader
        | MessageType::MsgVote
        | MessageType::MsgPreVote
        | MessageType::MsgHeartbeatResp => return Ok(()),
    })
}

/// Checks a snapshot whose database is available.
pub(super) fn check_snapshot(
    message: &raftpb::Message,
    local: LocalState,
) -> Result<(), InvalidMessage> {
    if message.to != local.id {
        return Err(InvalidMessage::Receiver);
    }
    if message.from == 0 || message.from == local.id {
        return Err(InvalidMessage::Sender);
    }
    check_numbers(message)?;
    // The leader sends it again, and its heartbeats raise the term in the meantime.
    if message.term > local.term_max {
        return Err(InvalidMessage::OutOfRange("term"));
    }
    let Some(raftpb::Snapshot { metadata, .. }) = &message.snapshot else {
        return Err(InvalidMessage::Snapshot);
    };
    let raftpb::SnapshotMetadata { conf_state, index, term } = metadata;
    let is_position = (1..=INDEX_MAX).contains(index) && (1..=message.term).contains(term);
    if message.r#type() != MessageType::MsgSnap || !is_position {
        return Err(InvalidMessage::OutOfRange("index or term of a snapshot"));
    }
    let raftpb::ConfState { voters, learners, voters_outgoing, learners_next, .. } = conf_state;
    let mut all: Vec<u64> = voters.iter().chain(learners).copied().collect();
    all.sort_unstable();
    let has_duplicates = all.windows(2).any(|pair| pair[0] == pair[1]);
    // Etcd does not use joint configurations.
    let is_joint = !voters_outgoing.is_empty() || !learners_next.is_empty();
    if voters.is_empty() || all[0] == 0 || has_duplicates || is_joint {
        return Err(InvalidMessage::Configuration);
    }
    Ok(())
}

/// Checks that entries are consecutive, with terms that do not decrease.
fn check_append(message: &raftpb::Message) -> Result<(), InvalidMessage> {
    let mut index = message.index;
    let mut term = message.log_term;
    // Raft uses term 0 for an entry that it does not have.
    if (index == 0) != (term == 0) {
        return Err(InvalidMessage::OutOfRange("log term"));
    }
    for entry in &message.entries {
        index += 1;
        if entry.index != index {
            return Err(InvalidMessage::OutOfRange("index of an entry"));
        }
        if entry.term < term || entry.term > message.term || entry.term == 0 {
            return Err(InvalidMessage::OutOfRange("term of an entry"));
        }
        term = entry.term;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: LocalState = LocalState {
        id: 1,
        term: 5,
        term_max: 1 << 40,
        last: 10,
        is_leader: false,
        is_persisting: false,
        must_not_campaign: false,
    };

    fn message(kind: MessageType) -> raftpb::Message {
        raftpb::Message { r#type: kind.into(), to: 1, from: 2, term: 5, ..Default::default() }
    }

    fn entry(index: u64, term: u64) -> raftpb::Entry {
        raftpb::Entry { index, term, ..Default::default() }
    }

    #[test]
    fn valid_messages_pass() {
        for kind in [
            MessageType::MsgApp,
            MessageType::MsgAppResp,
            MessageType::MsgVote,
            MessageType::MsgVoteResp,
            MessageType::MsgPreVote,
            MessageType::MsgPreVoteResp,
            MessageType::MsgHeartbeat,
            MessageType::MsgHeartbeatResp,
            MessageType::MsgTimeoutNow,
        ] {
            assert_eq!(check(&message(kind), LOCAL), Ok(kind));
        }
        let append = raftpb::Message {
            index: 10,
            log_term: 4,
            entries: vec![entry(11, 4), entry(12, 5)],
            ..message(MessageType::MsgApp)
        };
        assert_eq!(check(&append, LOCAL), Ok(MessageType::MsgApp));
    }

    #[test]
    fn local_messages_and_those_for_other_members_are_refused() {
        for number in [0, 1, 10, 11, 12, 19, 20, 21, 22, 23, 99, -1] {
            let message = raftpb::Message { r#type: number, ..message(MessageType::MsgApp) };
            assert_eq!(check(&message, LOCAL), Err(InvalidMessage::MessageType(number)));
        }
        let to_other = raftpb::Message { to: 3, ..message(MessageType::MsgApp) };
        assert_eq!(check(&to_other, LOCAL), Err(InvalidMessage::Receiver));
        let from_self = raftpb::Message { from: 1, ..message(MessageType::MsgApp) };
        assert_eq!(check(&from_self, LOCAL), Err(InvalidMessage::Sender));
    }

    #[test]
    fn messages_that_make_raft_panic_are_refused() {
        let app = || message(MessageType::MsgApp);
        let heartbeat = || message(MessageType::MsgHeartbeat);
        let cases = [
            raftpb::Message { log_term: 6, index: 1, ..app() },
            raftpb::Message { term: 0, ..app() },
            raftpb::Message { index: u64::MAX, ..app() },
            raftpb::Message { index: 11, entries: vec![entry(12, 5)], ..app() },
            raftpb::Message { index: 10, log_term: 5, entries: vec![entry(12, 5)], ..app() },
            raftpb::Message { index: 10, log_term: 5, entries: vec![entry(11, 6)], ..app() },
            raftpb::Message { index: 10, log_term: 5, entries: vec![entry(11, 4)], ..app() },
            raftpb::Message { commit: 11, ..heartbeat() },
            raftpb::Message { term: 5, ..message(MessageType::MsgProp) },
            raftpb::Message { term: 0, ..message(MessageType::MsgProp) },
            raftpb::Message { term: 0, ..message(MessageType::MsgReadIndex) },
            message(MessageType::MsgReadIndexResp),
            message(MessageType::MsgSnap),
            message(MessageType::MsgTransferLeader),
        ];
        for case in cases {
            assert!(check(&case, LOCAL).is_err(), "{case:?}");
        }
        let vote = message(MessageType::MsgVoteResp);
        assert_eq!(
            check(&vote, LocalState { is_persisting: true, ..LOCAL }),
            Err(InvalidMessage::Early)
        );
        let ahead = raftpb::Message { index: 11, ..message(MessageType::MsgAppResp) };
        assert!(check(&ahead, LocalState { is_leader: true, ..LOCAL }).is_err());
    }

    #[test]
    fn the_highest_terms_are_reached_only_gradually() {
        assert_eq!(term_max(5), TERM_FREE_MAX + TERM_STEP_MAX);
        let term = TERM_FREE_MAX + TERM_STEP_MAX;
        assert_eq!(term_max(term), term + TERM_STEP_MAX);
        assert_eq!(term_max(u64::MAX), u64::MAX);
        for (kind, is_leaderless, raises_by) in [
            (MessageType::MsgPreVote, false, MessageType::MsgVote),
            (MessageType::MsgHeartbeat, true, MessageType::MsgVote),
            (MessageType::MsgHeartbeat, false, MessageType::MsgAppResp),
            (MessageType::MsgAppResp, false, MessageType::MsgAppResp),
        ] {
            let forged = raftpb::Message { term: u64::MAX, ..message(kind) };
            let raises = raftpb::Message { term: 7, ..message(raises_by) };
            assert_eq!(catch_up(&forged, 7, is_leaderless), raises);
        }
    }

    #[test]
    fn a_snapshot_of_an_excessive_term_is_refused() {
        let conf_state = raftpb::ConfState { voters: vec![1, 2], ..Default::default() };
        let metadata = raftpb::SnapshotMetadata { conf_state, index: 20, term: 5 };
        let snapshot = Some(raftpb::Snapshot { metadata, ..Default::default() });
        let valid = raftpb::Message { snapshot, ..message(MessageType::MsgSnap) };
        assert_eq!(check_snapshot(&valid, LOCAL), Ok(()));
        let forged = raftpb::Message { term: LOCAL.term_max + 1, ..valid };
        assert_eq!(check_snapshot(&forged, LOCAL), Err(InvalidMessage::OutOfRange("term")));
    }
}
