//! Reads the entries of a log up to its first damage.

use std::path::Path;

use prost::Message as _;
use proto::etcdserverpb::Metadata;
use proto::raftpb;

use super::inspect::read;
use super::record::Record;
use super::segment::{self, Segment};
use crate::disk::Disk;
use crate::fault::Fault;
use crate::length;

/// What could be read of a log.
#[derive(Debug, Default)]
pub struct Salvaged {
    /// Whose log it is.
    pub owner: Option<Metadata>,
    /// The entries after the given index, without gaps.
    pub entries: Vec<raftpb::Entry>,
    /// The index at which the log ends, which may be before the given one.
    pub end: u64,
    /// The last index that is known to be committed.
    pub commit: u64,
    /// Why further entries could not be read.
    pub damage: Option<Fault>,
}

/// Reads the entries after index `applied` of the log in `dir`.
pub fn salvage(disk: &dyn Disk, dir: &Path, applied: u64) -> Salvaged {
    let mut found = Salvaged::default();
    let mut read_all = || {
        let names = segment::from_index(&segment::list(disk, dir)?, dir, applied)?;
        let segments = names.into_iter().map(|name| Segment::open(disk, dir, name));
        read(&segments.collect::<Result<Vec<_>, _>>()?, |record| found.add(record, applied))
    };
    let damage = read_all().err();
    Salvaged { damage, ..found }
}

impl Salvaged {
    fn add(&mut self, record: Record, applied: u64) -> Result<(), String> {
        let last = applied + self.entries.len() as u64;
        match record {
            Record::Entry(entry) if entry.index > last + 1 => {
                return Err(format!("entry {} follows entry {last}", entry.index));
            }
            Record::Entry(entry) => {
                // An entry replaces all from its index on.
                self.end = entry.index;
                self.entries.truncate(length(entry.index.saturating_sub(applied + 1)));
                self.entries.extend((entry.index > applied).then_some(entry));
            }
            Record::Snapshot(record) if record.index > applied => {
                let entry = self.entries.get(length(record.index - applied - 1));
                if entry.is_none_or(|entry| entry.term != record.term) {
                    self.entries.retain(|entry| entry.index <= self.commit);
                    return Err(format!(
                        "a snapshot has replaced the entries up to {}",
                        record.index
                    ));
                }
            }
            Record::State(state) => self.commit = state.commit,
            Record::Metadata(metadata) => self.owner = Metadata::decode(metadata).ok(),
            Record::Snapshot(record) => self.end = self.end.max(record.index),
            Record::Checksum(_) => {}
        }
        Ok(())
    }
}
