//! Reads the entries of a log up to its first damage.

use std::path::Path;

use prost::Message as _;
use proto::etcdserverpb::Metadata;
use proto::raftpb;

use super::SEGMENT_BYTES;
use super::inspect::{check_end, read};
use super::record::Record;
use super::segment::{self, Segment};
use crate::disk::Disk;
use crate::fault::Fault;
use crate::{length, remedy};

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
        let segments = segments.collect::<Result<Vec<_>, _>>()?;
        let end = read(&segments, |record| found.add(record, applied))?;
        let tail = segments.last().expect("at least one segment was chosen");
        check_end(disk, dir, tail, end, SEGMENT_BYTES)?;
        check_unused(tail, end.offset)
    };
    let damage = read_all().err();
    Salvaged { damage, ..found }
}

/// Fails unless `segment` has only zeros from `end` on. A start takes other bytes for a write that a crash has torn, but on
/// a damaged disk they may have been acknowledged.
fn check_unused(segment: &Segment, end: u64) -> Result<(), Fault> {
    if segment.is_unused_from(end)? {
        return Ok(());
    }
    let what = "data follows the last record that can be read";
    Err(Fault::damaged(&segment.path, end, what, remedy::LOG_END))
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
