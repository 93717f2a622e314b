//! What a database says of its member, so that it is never used with another log or in another
//! history. Layout: `docs/formats/backend.md`.
//!
//! The label is not replicated: it is in no snapshot and no hash, and etcd's databases have none.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use storage::LogPosition;

use crate::Marks;

/// The label of a member's database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// The member's id.
    pub member: u64,
    /// The cluster's id.
    pub cluster: u64,
    /// The history that the data belongs to.
    pub history: History,
    /// Whether the next request in the log is the first one of the history.
    pub awaits_first_request: bool,
    /// The last request that was applied, if one was applied to this file.
    pub last_request: Option<EntrySum>,
    /// Whether a leader has shown that the log lacks entries which the member had acknowledged.
    pub has_lost_entries: bool,
    /// Whether the member has found that its data is not that of the majority.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub differs: bool,
    /// The orders for a new cluster that the member has seen.
    #[serde(default, skip_serializing_if = "Marks::is_empty")]
    pub marks: Marks,
}

/// Distinguishes clusters with equal ids, which the same settings give to a cluster that is
/// restored or formed again. Raft cannot: their logs have the same indexes and terms.
///
/// A part that is 0 is not known, and contradicts nothing.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct History {
    /// The checksum of the data that the cluster began with; [`History::EMPTY_ORIGIN`] unless it was restored.
    pub origin: u32,
    /// The checksum of its first request, whose id differs with each start.
    pub first_request: u32,
}

/// Identifies a log entry with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntrySum {
    /// The entry's index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// The checksum of its data.
    pub sum: u32,
}

impl Label {
    /// Makes the label of a database that no request was applied to.
    pub fn new(member: u64, cluster: u64, history: History) -> Self {
        Self {
            member,
            cluster,
            history,
            awaits_first_request: false,
            last_request: None,
            has_lost_entries: false,
            differs: false,
            marks: Marks::default(),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("numbers and booleans").into()
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }
}

impl History {
    /// The origin of a cluster that began without data.
    pub const EMPTY_ORIGIN: u32 = 1;

    /// Returns whether the two are known to be different histories.
    pub fn contradicts(self, other: Self) -> bool {
        let differ = |ours, theirs| ours != 0 && theirs != 0 && ours != theirs;
        differ(self.origin, other.origin) || differ(self.first_request, other.first_request)
    }

    /// Takes the parts that are not known from `other`.
    pub fn or(self, other: Self) -> Self {
        let or = |ours, theirs| if ours != 0 { ours } else { theirs };
        Self {
            origin: or(self.origin, other.origin),
            first_request: or(self.first_request, other.first_request),
        }
    }

    /// Encodes it for a raft message.
    pub fn to_wire(self) -> u64 {
        u64::from(self.origin) << 32 | u64::from(self.first_request)
    }

    /// Decodes the field `history` of a raft message.
    #[expect(clippy::cast_possible_truncation, reason = "takes the two halves")]
    pub fn from_wire(wire: u64) -> Self {
        Self { origin: (wire >> 32) as u32, first_request: wire as u32 }
    }
}

impl EntrySum {
    /// Computes the checksum of the entry at `at`.
    pub fn of(at: LogPosition, data: &[u8]) -> Self {
        Self { index: at.index, term: at.term, sum: crc32c::crc32c(data).max(1) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_has_the_bytes_that_are_documented() {
        let last_request = Some(EntrySum::of(LogPosition { index: 9, term: 2 }, b"123456789"));
        let history = History { origin: 1, first_request: 5 };
        let label = Label { last_request, ..Label::new(7, 8, history) };
        let stored = r#"{"member":7,"cluster":8,"history":{"origin":1,"first_request":5},"awaits_first_request":false,"last_request":{"index":9,"term":2,"sum":3808858755},"has_lost_entries":false}"#;
        assert_eq!(label.encode(), stored);
        assert_eq!(Label::decode(stored.as_bytes()), Some(label));
        assert_eq!(history.to_wire(), 0x1_0000_0005);
        assert_eq!(History::from_wire(history.to_wire()), history);
    }

    #[test]
    fn only_known_parts_contradict() {
        let history = |origin, first_request| History { origin, first_request };
        assert!(history(1, 5).contradicts(history(2, 0)));
        assert!(history(1, 5).contradicts(history(0, 6)));
        assert!(!history(1, 0).contradicts(history(0, 6)));
        assert_eq!(history(1, 0).or(history(2, 6)), history(1, 6));
    }
}
