//! Reads a log that may be open for writing: old entries for slow followers, and the snapshot
//! records from which a start chooses.

use std::ops::{ControlFlow, Range};
use std::path::Path;

use prost::Message;
use proto::{raftpb, walpb};

use super::reader::{Next, Reader};
use super::record::Record;
use super::segment::{self, Segment};
use crate::disk::Disk;
use crate::fault::Fault;
use crate::length;

const NO_LOG_REMEDY: &str =
    "check the configured log directory, or start with an empty data directory";

/// Reads the records of all committed snapshots, oldest first. A record above the commit index
/// belongs to a snapshot that was not installed completely.
pub fn snapshot_records(disk: &dyn Disk, dir: &Path) -> Result<Vec<walpb::Snapshot>, Fault> {
    let segments = newest_segments(disk, dir)?;
    Ok(SnapshotRecords::read(&segments)?.committed())
}

/// Reads the newest of [`snapshot_records`], segment by segment from the end.
///
/// A start needs nothing before that record, so older segments are neither read nor checked.
pub fn newest_snapshot_record(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Option<walpb::Snapshot>, Fault> {
    let segments = newest_segments(disk, dir)?;
    for first in (0..segments.len()).rev() {
        let found = SnapshotRecords::read(&segments[first..])?;
        // Indexes of snapshot records ascend. Each segment begins with the hard state; without one
        // the commit index is unknown.
        let knows_commit = found.commit.is_some() || first == 0;
        if let (true, Some(newest)) = (knows_commit, found.committed().pop()) {
            return Ok(Some(newest));
        }
    }
    Ok(None)
}

/// Passes the records of the log's very first segment to `visit`. Returns false if that breaks, or
/// if the segment was removed.
pub fn visit_first_segment(
    disk: &dyn Disk,
    dir: &Path,
    mut visit: impl FnMut(Record) -> ControlFlow<()>,
) -> Result<bool, Fault> {
    let Some(name) = segment::list(disk, dir)?.into_iter().find(|name| name.sequence == 0) else {
        return Ok(false);
    };
    let segments = [Segment::open(disk, dir, name)?];
    let mut reader = Reader::new(&segments)?;
    while let Next::Record(record) = reader.next()? {
        if visit(record).is_break() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Reads the commit index of a log that is not being written, and checks all of its records.
pub fn commit_index(disk: &dyn Disk, dir: &Path) -> Result<u64, Fault> {
    Ok(SnapshotRecords::read(&newest_segments(disk, dir)?)?.commit.unwrap_or(0))
}

/// The snapshot records and the commit index in a part of a log.
#[derive(Default)]
struct SnapshotRecords {
    snapshots: Vec<walpb::Snapshot>,
    commit: Option<u64>,
}

impl SnapshotRecords {
    fn read(segments: &[Segment]) -> Result<Self, Fault> {
        let mut reader = Reader::new(segments)?;
        let mut found = Self::default();
        while let Next::Record(record) = reader.next()? {
            match record {
                Record::Snapshot(snapshot) => found.snapshots.push(snapshot),
                Record::State(state) => found.commit = Some(state.commit),
                Record::Metadata(_) | Record::Entry(_) | Record::Checksum(_) => {}
            }
        }
        Ok(found)
    }

    fn committed(self) -> Vec<walpb::Snapshot> {
        let Self { mut snapshots, commit } = self;
        snapshots.retain(|snapshot| snapshot.index <= commit.unwrap_or(0));
        snapshots
    }
}

fn newest_segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<Segment>, Fault> {
    let names = segment::list(disk, dir)?;
    let run = segment::newest_run(&names).iter();
    let segments =
        run.map(|name| Segment::open(disk, dir, *name)).collect::<Result<Vec<_>, _>>()?;
    if segments.is_empty() {
        return Err(Fault::unusable(dir, "it holds no log", NO_LOG_REMEDY));
    }
    Ok(segments)
}

/// Reads committed entries with indexes in `range`, up to about `bytes_max` encoded bytes, but at
/// least one.
///
/// The result begins with `range.start` and has no gaps; it is empty if that entry is not in the
/// log any more. Only flushed entries are seen. Entries that are not committed may be missing or an
/// overwritten version.
pub fn read_entries(
    disk: &dyn Disk,
    dir: &Path,
    range: Range<u64>,
    bytes_max: usize,
) -> Result<Vec<raftpb::Entry>, Fault> {
    let names = segment::list(disk, dir)?;
    if range.is_empty() || names.first().is_none_or(|name| name.index > range.start) {
        return Ok(Vec::new());
    }
    let chosen = segment::from_index(&names, dir, range.start)?;
    let mut wanted = Wanted { range, bytes_max, bytes: 0, entries: Vec::new() };
    for (position, name) in chosen.iter().enumerate() {
        let segments = [Segment::open(disk, dir, *name)?];
        let mut reader = Reader::new(&segments)?;
        let is_last = position + 1 == chosen.len();
        loop {
            let record = match reader.next() {
                Ok(Next::Record(record)) => record,
                Ok(Next::End | Next::Torn) => break,
                // The writer is appending to this segment: what looks damaged is half written.
                Err(_) if is_last => break,
                Err(fault) => return Err(fault),
            };
            if wanted.add(record) {
                return Ok(wanted.entries);
            }
        }
    }
    Ok(wanted.entries)
}

struct Wanted {
    range: Range<u64>,
    bytes_max: usize,
    bytes: usize,
    /// Invariant: the first has index `range.start`, each next one more.
    entries: Vec<raftpb::Entry>,
}

impl Wanted {
    /// Adds a record; returns whether no later record can change the result.
    fn add(&mut self, record: Record) -> bool {
        match record {
            Record::Entry(entry) => {
                self.add_entry(entry);
                false
            }
            // Committed entries are never overwritten.
            Record::State(state) => self.is_full() && state.commit >= self.range.end - 1,
            Record::Metadata(_) | Record::Snapshot(_) | Record::Checksum(_) => false,
        }
    }

    fn is_full(&self) -> bool {
        self.range.start + self.entries.len() as u64 == self.range.end
    }

    fn add_entry(&mut self, entry: raftpb::Entry) {
        let end = self.range.start + self.entries.len() as u64;
        if entry.index < self.range.start {
            // The entry overwrites all that was read.
            self.entries.clear();
            self.bytes = 0;
        } else if entry.index <= end && entry.index < self.range.end {
            for old in self.entries.drain(length(entry.index - self.range.start)..) {
                self.bytes -= old.encoded_len();
            }
            let bytes = entry.encoded_len();
            if self.bytes + bytes > self.bytes_max && !self.entries.is_empty() {
                // The result ends before this entry.
                self.range.end = entry.index;
            } else {
                self.bytes += bytes;
                self.entries.push(entry);
            }
        }
    }
}
