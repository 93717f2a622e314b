//! Checks that an entry is applied only after a majority has it on disk.
//!
//! Tracked separately from the members, by what their WAL threads wrote and synced. A starting
//! process may find more than was synced, and makes that durable before it relies on it; so
//! everything that was written and not overwritten counts as durable then. So do synced entries
//! whose overwriting was not synced, since a power cut may have undone it.

use std::collections::{BTreeMap, BTreeSet};

use proto::raftpb;

use super::{Violation, check};
use crate::model::Group;

/// The disk of one member.
#[derive(Debug, Default)]
struct Log {
    /// Index to term of synced entries that are not overwritten.
    synced: BTreeSet<(u64, u64)>,
    /// Written entries that are not synced.
    unsynced: Vec<(u64, u64)>,
    /// Synced entries that `unsynced` ones overwrite.
    overwritten: Vec<(u64, u64)>,
    /// A durable snapshot covers all entries up to this index.
    snapshot: u64,
    /// The same for one that is not synced.
    unsynced_snapshot: u64,
}

impl Log {
    fn sync(&mut self) {
        self.overwritten.clear();
        self.synced.extend(self.unsynced.drain(..));
        self.snapshot = self.snapshot.max(self.unsynced_snapshot);
    }

    fn has(&self, index: u64, term: u64) -> bool {
        index <= self.snapshot || self.synced.contains(&(index, term))
    }
}

/// The disks of all members; see the module's documentation.
#[derive(Debug, Default)]
pub struct Durability {
    logs: BTreeMap<u64, Log>,
    /// The current voters, and those before the last change, by whom later entries may have been
    /// committed.
    voters: BTreeSet<u64>,
    voters_before: BTreeSet<u64>,
}

impl Durability {
    pub(super) fn new(group: &Group) -> Self {
        let voters: BTreeSet<u64> = group.voters().collect();
        Self { logs: BTreeMap::new(), voters_before: voters.clone(), voters }
    }

    pub(super) fn start(&mut self, member: u64) {
        let log = self.logs.entry(member).or_default();
        log.synced.extend(log.overwritten.drain(..));
        log.sync();
    }

    pub(super) fn reconfigure(&mut self, group: &Group) {
        let voters: BTreeSet<u64> = group.voters().collect();
        self.voters_before = std::mem::replace(&mut self.voters, voters);
    }

    /// Notes that the WAL thread of `member` has written entries, and the record of a leader's
    /// snapshot if there is one.
    pub fn write(&mut self, member: u64, entries: &[raftpb::Entry], snapshot: Option<u64>) {
        let log = self.logs.entry(member).or_default();
        if let Some(first) = entries.first() {
            // Overwritten entries may be lost from now on.
            log.overwritten.extend(log.synced.split_off(&(first.index, 0)));
            log.unsynced.retain(|&(index, _)| index < first.index);
        }
        log.unsynced.extend(entries.iter().map(|entry| (entry.index, entry.term)));
        log.unsynced_snapshot = log.unsynced_snapshot.max(snapshot.unwrap_or_default());
    }

    /// Notes that the WAL thread of `member` has synced.
    pub fn sync(&mut self, member: u64) {
        self.logs.entry(member).or_default().sync();
    }

    /// Checks that a majority has an entry.
    pub(super) fn check(&self, index: u64, term: u64) -> Result<(), Violation> {
        let has = |member: &u64| self.logs.get(member).is_some_and(|log| log.has(index, term));
        let is_majority = |voters: &BTreeSet<u64>| {
            voters.iter().filter(|member| has(member)).count() > voters.len() / 2
        };
        check(is_majority(&self.voters) || is_majority(&self.voters_before), || {
            let holders: Vec<&u64> = self.voters.iter().filter(|member| has(member)).collect();
            format!("entry {index} of term {term} is applied, but durable at {holders:x?} only")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a single voter whose synced entry 5 of term 2 is being overwritten.
    fn overwriting() -> Durability {
        let entry = |term| [raftpb::Entry { index: 5, term, ..raftpb::Entry::default() }];
        let mut durability = Durability { voters: [1].into(), ..Durability::default() };
        durability.write(1, &entry(2), None);
        durability.sync(1);
        durability.write(1, &entry(3), None);
        durability
    }

    #[test]
    fn an_overwritten_entry_may_be_back_after_a_crash() {
        let mut durability = overwriting();
        assert!(durability.check(5, 2).is_err());
        durability.start(1);
        assert!(durability.check(5, 2).is_ok());
    }

    #[test]
    fn an_entry_is_gone_once_its_overwriting_is_synced() {
        let mut durability = overwriting();
        durability.sync(1);
        durability.start(1);
        assert!(durability.check(5, 2).is_err());
    }
}
