//! Converts between the messages and entries of etcd, on the wire and in the WAL, and those of raft-rs, in memory.
//!
//! There are two differences. Raft-rs has other numbers for the types of membership changes and refuses unknown ones,
//! so an entry in memory has etcd's encoding in `context`, and a translation for raft-rs in `data`. And some fields
//! of raft-rs's messages do not exist in etcd; they stay zero.

use bytes::Bytes;
use prost::Message as _;
use proto::raftpb;
use raft::eraftpb::{self, ConfChangeType, EntryType};

/// Why a message or entry cannot be given to raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidMessage {
    /// Members do not send messages of this type to each other.
    #[error("message type {0} is not sent between members")]
    MessageType(i32),
    /// Etcd does not write entries of this type.
    #[error("entry type {0} is unknown")]
    EntryType(i32),
    /// The entry's membership change cannot be decoded.
    #[error("a conf change does not decode")]
    ConfChange,
    /// A number is out of range.
    #[error("{0} is out of range")]
    OutOfRange(&'static str),
    /// Its sender has another entry in the place of a committed one.
    #[error("it contradicts a committed entry")]
    Contradiction,
    /// The message is not for this member.
    #[error("it is for another member")]
    Receiver,
    /// The sender cannot have sent it.
    #[error("it cannot come from its sender")]
    Sender,
    /// It answers a message that was not sent yet.
    #[error("it answers a message that was not sent yet")]
    Early,
    /// Snapshots are received with their database.
    #[error("a snapshot comes with its database, not as a message")]
    Snapshot,
    /// The snapshot's configuration is invalid.
    #[error("the snapshot's configuration is invalid")]
    Configuration,
}

/// Converts an entry from the wire or the WAL.
pub(super) fn entry_in(entry: raftpb::Entry) -> Result<eraftpb::Entry, InvalidMessage> {
    let raftpb::Entry { r#type, term, index, data } = entry;
    let kind = raftpb::EntryType::try_from(r#type)
        .map_err(|_unknown| InvalidMessage::EntryType(r#type))?;
    Ok(match kind {
        raftpb::EntryType::EntryNormal => eraftpb::Entry {
            entry_type: EntryType::EntryNormal.into(),
            term,
            index,
            data,
            ..Default::default()
        },
        raftpb::EntryType::EntryConfChange => eraftpb::Entry {
            entry_type: EntryType::EntryConfChange.into(),
            term,
            index,
            data: translate(&data)?,
            context: data,
        },
        raftpb::EntryType::EntryConfChangeV2 => return Err(InvalidMessage::EntryType(r#type)),
    })
}

/// Converts an entry for the wire or the WAL.
pub(super) fn entry_out(entry: eraftpb::Entry) -> raftpb::Entry {
    let is_conf_change = entry.entry_type() == EntryType::EntryConfChange;
    let kind = if is_conf_change {
        raftpb::EntryType::EntryConfChange
    } else {
        raftpb::EntryType::EntryNormal
    };
    let data = if is_conf_change { entry.context } else { entry.data };
    raftpb::Entry { r#type: kind.into(), term: entry.term, index: entry.index, data }
}

/// Translates an encoded membership change for raft-rs.
fn translate(bytes: &Bytes) -> Result<Bytes, InvalidMessage> {
    let change =
        raftpb::ConfChange::decode(bytes.clone()).map_err(|_invalid| InvalidMessage::ConfChange)?;
    let change = conf_change_in(&change)?.unwrap_or_default();
    Ok(change.encode_to_vec().into())
}

/// Converts a membership change. Returns `None` for one that has no meaning for raft.
pub(super) fn conf_change_in(
    change: &raftpb::ConfChange,
) -> Result<Option<eraftpb::ConfChange>, InvalidMessage> {
    let kind = raftpb::ConfChangeType::try_from(change.r#type)
        .map_err(|_unknown| InvalidMessage::ConfChange)?;
    let kind = match kind {
        raftpb::ConfChangeType::ConfChangeAddNode => ConfChangeType::AddNode,
        raftpb::ConfChangeType::ConfChangeRemoveNode => ConfChangeType::RemoveNode,
        raftpb::ConfChangeType::ConfChangeAddLearnerNode => ConfChangeType::AddLearnerNode,
        raftpb::ConfChangeType::ConfChangeUpdateNode => return Ok(None),
    };
    Ok((change.node_id != 0).then(|| eraftpb::ConfChange {
        change_type: kind.into(),
        node_id: change.node_id,
        ..Default::default()
    }))
}

/// Converts a configuration from the disk.
pub(super) fn conf_state_in(state: &raftpb::ConfState) -> eraftpb::ConfState {
    eraftpb::ConfState {
        voters: state.voters.clone(),
        learners: state.learners.clone(),
        ..Default::default()
    }
}

/// Converts a configuration for the disk.
pub(super) fn conf_state_out(state: &eraftpb::ConfState) -> raftpb::ConfState {
    raftpb::ConfState {
        voters: state.voters.clone(),
        learners: state.learners.clone(),
        ..Default::default()
    }
}

/// Converts a hard state from the disk.
pub(super) fn hard_state_in(state: raftpb::HardState) -> eraftpb::HardState {
    eraftpb::HardState { term: state.term, vote: state.vote, commit: state.commit }
}

/// Converts a hard state for the disk.
pub(super) fn hard_state_out(state: &eraftpb::HardState) -> raftpb::HardState {
    raftpb::HardState { term: state.term, vote: state.vote, commit: state.commit }
}

/// Converts a message from the wire, which [`super::validate`] has checked.
pub(super) fn message_in(message: raftpb::Message) -> Result<eraftpb::Message, InvalidMessage> {
    let snapshot = match message.snapshot {
        Some(snapshot) if message.r#type == i32::from(raftpb::MessageType::MsgSnap) => {
            Some(snapshot_in(snapshot))
        }
        Some(_) | None => None,
    };
    Ok(eraftpb::Message {
        snapshot,
        // The types have equal numbers in etcd and raft-rs.
        msg_type: message.r#type,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: message.entries.into_iter().map(entry_in).collect::<Result<_, _>>()?,
        commit: message.commit,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        ..Default::default()
    })
}

/// Converts a message for the wire.
pub(super) fn message_out(message: eraftpb::Message) -> raftpb::Message {
    let is_snapshot = message.msg_type() == eraftpb::MessageType::MsgSnapshot;
    raftpb::Message {
        r#type: message.msg_type,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: message.entries.into_iter().map(entry_out).collect(),
        commit: message.commit,
        snapshot: message.snapshot.filter(|_| is_snapshot).map(snapshot_out),
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        vote: 0,
        responses: Vec::new(),
        history: 0,
        marks: Bytes::new(),
    }
}

/// Converts a snapshot's metadata, which is all that raft needs.
fn snapshot_in(snapshot: raftpb::Snapshot) -> eraftpb::Snapshot {
    let raftpb::SnapshotMetadata { conf_state, index, term } = snapshot.metadata;
    let conf_state = Some(conf_state_in(&conf_state));
    let metadata = eraftpb::SnapshotMetadata { conf_state, index, term };
    eraftpb::Snapshot { data: Bytes::new(), metadata: Some(metadata) }
}

/// Converts an offered snapshot, to which the shell adds the database.
fn snapshot_out(snapshot: eraftpb::Snapshot) -> raftpb::Snapshot {
    let metadata = snapshot.metadata.unwrap_or_default();
    let conf_state = conf_state_out(&metadata.conf_state.unwrap_or_default());
    raftpb::Snapshot {
        data: Bytes::new(),
        metadata: raftpb::SnapshotMetadata {
            conf_state,
            index: metadata.index,
            term: metadata.term,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(kind: raftpb::ConfChangeType) -> raftpb::ConfChange {
        raftpb::ConfChange { id: 9, r#type: kind.into(), node_id: 5, context: "{}".into() }
    }

    #[test]
    fn a_conf_change_keeps_its_encoding_and_is_translated() {
        for (theirs, ours) in [
            (raftpb::ConfChangeType::ConfChangeAddNode, Some(ConfChangeType::AddNode)),
            (raftpb::ConfChangeType::ConfChangeRemoveNode, Some(ConfChangeType::RemoveNode)),
            (
                raftpb::ConfChangeType::ConfChangeAddLearnerNode,
                Some(ConfChangeType::AddLearnerNode),
            ),
            (raftpb::ConfChangeType::ConfChangeUpdateNode, None),
        ] {
            let change = change(theirs);
            let entry = raftpb::Entry {
                r#type: raftpb::EntryType::EntryConfChange.into(),
                term: 2,
                index: 3,
                data: change.encode_to_vec().into(),
            };
            let inside = entry_in(entry.clone()).expect("a conf change");
            let shown = eraftpb::ConfChange::decode(inside.data.clone()).expect("a translation");
            assert_eq!(shown.node_id, if ours.is_some() { 5 } else { 0 });
            assert_eq!(shown.change_type(), ours.unwrap_or(ConfChangeType::AddNode));
            assert_eq!(entry_out(inside), entry);
        }
    }

    #[test]
    fn unknown_entries_are_refused() {
        for (r#type, data) in
            [(2, Bytes::new()), (7, Bytes::new()), (1, Bytes::from_static(b"\xff"))]
        {
            let entry = raftpb::Entry { r#type, term: 1, index: 1, data };
            assert!(entry_in(entry).is_err());
        }
    }

    #[test]
    fn message_types_have_equal_numbers_in_etcd_and_raft() {
        for number in 0..=18 {
            let theirs = raftpb::MessageType::try_from(number).expect("known to etcd");
            let ours = eraftpb::MessageType::try_from(number).expect("known to raft-rs");
            let (theirs, ours) = (format!("{theirs:?}"), format!("{ours:?}"));
            let ours = ours
                .replace("Propose", "Prop")
                .replace("Append", "App")
                .replace("RequestPreVote", "PreVote")
                .replace("RequestVote", "Vote")
                .replace("Response", "Resp")
                .replace("Snapshot", "Snap");
            assert_eq!(theirs, ours);
        }
        assert!(eraftpb::MessageType::try_from(19).is_err());
    }
}
