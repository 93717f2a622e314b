//! The orders for a new cluster that a member has seen: cluster tokens and forced starts.
//!
//! Members exchange their marks in raft messages, and store them in the label. Marks are not
//! replicated state, because etcd members would drop them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::membership::initial_member_id;

/// The default of `--initial-cluster-token`, which orders nothing.
const DEFAULT_TOKEN: &str = "etcd-cluster";
const MARKS_MAX: usize = 8;
/// The lower bits of a force mark are random. The upper bits count the forced starts, so that a
/// full set drops the oldest mark.
const RANDOM_BITS: u32 = 20;

/// All marks of one member.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Marks {
    /// The hash of each token, except the default, that a member of the cluster has run with.
    pub tokens: MarkSet,
    /// A number for each `--force-new-cluster` that the cluster descends from.
    pub forces: MarkSet,
}

/// The highest marks that were inserted, so the order of merges does not matter.
///
/// Invariant: the marks descend, and unused slots are 0.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "Vec<u32>", into = "Vec<u32>")]
pub struct MarkSet([u32; MARKS_MAX]);

impl Marks {
    /// Returns the marks of a member that has only seen `token`.
    pub fn of_token(token: &str) -> Self {
        let mut marks = Self::default();
        if !token.is_empty() && token != DEFAULT_TOKEN {
            marks.tokens.insert((initial_member_id(&[], token) >> 32) as u32 | 1);
        }
        marks
    }

    /// Adds the mark of a forced start.
    pub fn with_force(mut self, random: u64) -> Self {
        let newest = self.forces.0[0] >> RANDOM_BITS << RANDOM_BITS;
        let Some(count) = newest.checked_add(1 << RANDOM_BITS) else {
            return Self { forces: MarkSet::default(), ..self }.with_force(random);
        };
        self.forces.insert(count | (random >> (u64::BITS - RANDOM_BITS)) as u32);
        self
    }

    /// Returns the mark of the last forced start.
    pub fn last_force(&self) -> Option<u32> {
        self.forces.marks().next()
    }

    /// Adds the marks of `other`.
    pub fn merged(mut self, other: Self) -> Self {
        other.tokens.marks().for_each(|mark| self.tokens.insert(mark));
        other.forces.marks().for_each(|mark| self.forces.insert(mark));
        self
    }

    /// Returns whether the member has seen no order.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Encodes the number of token marks in one byte, then all marks in little-endian order.
    pub fn to_wire(self) -> Bytes {
        let count = u8::try_from(self.tokens.marks().count()).expect("sets are small");
        let marks = self.tokens.marks().chain(self.forces.marks());
        std::iter::once(count).chain(marks.flat_map(u32::to_le_bytes)).collect()
    }

    /// Decodes the field `marks` of a raft message. etcd sends none.
    pub fn from_wire(wire: &[u8]) -> Option<Self> {
        let (count, rest) = wire.split_first()?;
        let mut marks = Self::default();
        for (position, bytes) in rest.as_chunks().0.iter().take(2 * MARKS_MAX).enumerate() {
            let is_token = position < usize::from(*count);
            let set = if is_token { &mut marks.tokens } else { &mut marks.forces };
            set.insert(u32::from_le_bytes(*bytes));
        }
        Some(marks)
    }
}

impl MarkSet {
    /// Returns whether this set has certainly never had one of the marks of `other`.
    pub fn lacks_any_of(&self, other: &Self) -> bool {
        other.marks().any(|mark| self.lacks(mark))
    }

    /// A full set may have dropped any mark below its lowest one.
    fn lacks(&self, mark: u32) -> bool {
        mark > self.0[MARKS_MAX - 1] && !self.0.contains(&mark)
    }

    fn insert(&mut self, mark: u32) {
        if self.lacks(mark) {
            self.0[MARKS_MAX - 1] = mark;
            self.0.sort_unstable_by(|one, other| other.cmp(one));
        }
    }

    fn marks(&self) -> impl Iterator<Item = u32> {
        self.0.iter().copied().take_while(|mark| *mark != 0)
    }
}

impl From<Vec<u32>> for MarkSet {
    fn from(marks: Vec<u32>) -> Self {
        let mut set = Self::default();
        for mark in marks {
            set.insert(mark);
        }
        set
    }
}

impl From<MarkSet> for Vec<u32> {
    fn from(set: MarkSet) -> Self {
        set.marks().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_have_the_documented_bytes() {
        // The SHA-1 of "abc" begins with a9993e36.
        let marks = Marks::of_token("abc").with_force(5 << 44);
        let wire = b"\x01\x37\x3e\x99\xa9\x05\x00\x10\x00";
        assert_eq!((&*marks.to_wire(), Marks::from_wire(wire)), (&wire[..], Some(marks)));
        let json = r#"{"tokens":[2845392439],"forces":[1048581]}"#;
        assert_eq!(serde_json::to_string(&marks).unwrap(), json);
        assert_eq!(serde_json::from_str::<Marks>(json).unwrap(), marks);
        assert_eq!(Marks::of_token("etcd-cluster").to_wire(), "\0");
        assert_eq!(Marks::from_wire(b""), None);
    }

    #[test]
    fn a_token_that_was_dropped_does_not_count_as_new() {
        let all: Vec<Marks> = (0..30).map(|number| Marks::of_token(&format!("{number}"))).collect();
        let seen = all.iter().copied().fold(Marks::default(), Marks::merged);
        assert_eq!(seen, all.iter().copied().rfold(Marks::default(), Marks::merged));
        assert!(all.iter().all(|one| !seen.tokens.lacks_any_of(&one.tokens)));
    }

    #[test]
    fn each_forced_start_is_new_to_the_cluster_before_it() {
        let mut before = Marks::default();
        for _ in 0..4000 {
            let after = before.with_force(0);
            assert!(before.forces.lacks_any_of(&after.forces));
            assert!(!after.forces.lacks_any_of(&before.forces));
            before = after;
        }
    }
}
