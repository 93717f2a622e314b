//! Reads a log from a snapshot record to its end, without changing it.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::Metadata;
use proto::{raftpb, walpb};

use super::reader::{Next, Reader};
use super::record::Record;
use super::recover::clearing_path;
use super::segment::{self, Segment, TRAILER};
use super::{AppliedEntries, LogPosition};
use crate::disk::{Disk, OpenMode};
use crate::fault::{Fault, OrFault};
use crate::{length, remedy};

/// The content of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The member that owns the log.
    pub node_id: u64,
    /// The cluster it belongs to.
    pub cluster_id: u64,
    /// The last hard state.
    pub hard_state: Option<raftpb::HardState>,
    /// The entries after the start, without gaps. Those above the commit index may still be
    /// overwritten.
    pub entries: Vec<raftpb::Entry>,
    /// The number of entries at the beginning that have lost their data: see [`AppliedEntries`].
    pub emptied: usize,
    /// The torn tail that [`super::Wal::resume`] cuts, if any.
    pub repaired: Option<Repair>,
}

/// A torn tail, and where its segment is copied before it is cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repair {
    /// The path of the segment.
    pub path: PathBuf,
    /// Its new end.
    pub offset: u64,
    /// The path of the copy.
    pub broken: PathBuf,
}

/// The open segments of a log that was read, with which [`super::Wal::resume`] continues.
#[derive(Debug)]
pub struct Inspected {
    pub(super) dir: PathBuf,
    pub(super) older: Vec<Segment>,
    pub(super) tail: Segment,
    pub(super) end: End,
    pub(super) repair: Option<Repair>,
    pub(super) metadata: Bytes,
    pub(super) last_index: u64,
    pub(super) hard_state: Option<raftpb::HardState>,
}

/// Reads the entries after `start` in the log in `dir`, in bounded memory as far as they are
/// `applied`. The log must contain the snapshot record of `start`.
///
/// With [`OpenMode::Read`] no lock is taken, and the log cannot be resumed.
pub fn inspect(
    disk: &dyn Disk,
    dir: &Path,
    start: LogPosition,
    applied: AppliedEntries,
    mode: OpenMode,
) -> Result<(Inspected, Recovered), Fault> {
    let open = if mode == OpenMode::Read { Segment::open } else { Segment::open_locked };
    let names = segment::from_index(&segment::list(disk, dir)?, dir, start.index)?;
    let segments = names.into_iter().map(|name| open(disk, dir, name));
    let mut older = segments.collect::<Result<Vec<_>, _>>()?;
    let mut log = Log { start, applied, ..Log::default() };
    let end = read(&older, |record| log.add(record))?;
    let tail = older.pop().expect("at least one segment was chosen");
    let at_end = |what: String| Fault::damaged(&tail.path, end.offset, what, remedy::LOG);
    let (metadata, Metadata { node_id, cluster_id }) = log.identity().map_err(at_end)?;
    log.check_whole().map_err(at_end)?;
    let repair = end.is_torn.then(|| Repair {
        path: tail.path.clone(),
        offset: end.offset,
        broken: tail.path.with_added_extension("broken"),
    });
    let Log { hard_state, entries, emptied, last_index, .. } = log;
    let recovered =
        Recovered { node_id, cluster_id, hard_state, entries, emptied, repaired: repair.clone() };
    let dir = dir.to_owned();
    Ok((Inspected { dir, older, tail, end, repair, metadata, last_index, hard_state }, recovered))
}

impl Inspected {
    /// Fails if the last segment was cut, or the one after it removed. No crash does either to a
    /// log that [`super::Wal`] has written or resumed with segments of `segment_bytes`; etcd leaves
    /// a short segment after a repair.
    pub fn check_end(&self, disk: &dyn Disk, segment_bytes: u64) -> Result<(), Fault> {
        check_end(disk, &self.dir, &self.tail, self.end, segment_bytes)
    }
}

/// See [`Inspected::check_end`].
pub(super) fn check_end(
    disk: &dyn Disk,
    dir: &Path,
    tail: &Segment,
    end: End,
    segment_bytes: u64,
) -> Result<(), Fault> {
    let Segment { path, file, .. } = tail;
    let (len, clearing) = (tail.len()?, clearing_path(dir));
    if len < segment_bytes && !disk.exists(&clearing).or_fault("look for", &clearing)? {
        let what = format!("the file was cut: it had {segment_bytes} bytes or more");
        return Err(Fault::damaged(path, len, what, remedy::LOG_END));
    }
    let mut trailer = [0; TRAILER.len()];
    if len == end.offset + TRAILER.len() as u64 {
        file.read_exact_at(end.offset, &mut trailer).or_damage(path, remedy::LOG)?;
    }
    if trailer == TRAILER {
        let what = format!("the segments after {} are missing", tail.name);
        return Err(Fault::unusable(dir, what, remedy::LOG_END));
    }
    Ok(())
}

/// The end of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct End {
    pub(super) offset: u64,
    pub(super) chain: u32,
    is_torn: bool,
    pub(super) is_torn_inside_sector: bool,
}

/// Passes all records to `add`, which says why one is invalid.
pub(super) fn read(
    segments: &[Segment],
    mut add: impl FnMut(Record) -> Result<(), String>,
) -> Result<End, Fault> {
    let mut reader = Reader::new(segments)?;
    let is_torn = loop {
        match reader.next()? {
            Next::Record(record) => add(record).map_err(|what| reader.damaged(what))?,
            Next::End => break false,
            Next::Torn => break true,
        }
    };
    let is_torn_inside_sector = reader.is_torn_inside_sector();
    Ok(End {
        offset: reader.record_offset(),
        chain: reader.chain(),
        is_torn,
        is_torn_inside_sector,
    })
}

/// What was read so far.
#[derive(Default)]
struct Log {
    start: LogPosition,
    applied: AppliedEntries,
    start_seen: bool,
    /// The term of the entry at the start's index, if the log contains one.
    at_start: Option<u64>,
    metadata: Option<Bytes>,
    hard_state: Option<raftpb::HardState>,
    /// Invariant: the first has index `start.index + 1`, each next one more.
    entries: Vec<raftpb::Entry>,
    /// How many of the first ones have no data any more.
    emptied: usize,
    /// Of data in `entries`.
    bytes: usize,
    last_index: u64,
}

impl Log {
    /// Adds a record; the error says why it is invalid.
    fn add(&mut self, record: Record) -> Result<(), String> {
        match record {
            Record::Entry(entry) => self.add_entry(entry),
            Record::State(state) => {
                self.hard_state = Some(state);
                Ok(())
            }
            Record::Metadata(metadata) => match &self.metadata {
                Some(known) if *known != metadata => Err("the log changes its owner".to_owned()),
                _ => {
                    self.metadata = Some(metadata);
                    Ok(())
                }
            },
            Record::Snapshot(snapshot) => self.add_snapshot(&snapshot),
            Record::Checksum(_) => Ok(()),
        }
    }

    fn add_entry(&mut self, entry: raftpb::Entry) -> Result<(), String> {
        self.last_index = entry.index;
        if entry.index <= self.start.index {
            self.at_start = (entry.index == self.start.index).then_some(entry.term);
            // The entry replaces all entries from its index on, those after the start included.
            // etcd keeps them here; its log then ends with entries of an older term, and it may
            // vote for a candidate that lacks committed entries.
            self.truncate(0);
        } else {
            let position = entry.index - self.start.index - 1;
            if position > self.entries.len() as u64 {
                return Err(format!("entry {} follows entry {}", entry.index, self.last()));
            }
            // The position is at most the number of entries, so it fits.
            self.truncate(length(position));
            self.bytes += entry.data.len();
            self.entries.push(entry);
            self.empty_applied();
        }
        Ok(())
    }

    fn truncate(&mut self, len: usize) {
        let dropped: usize = self.entries.drain(len..).map(|entry| entry.data.len()).sum();
        self.bytes -= dropped;
        self.emptied = self.emptied.min(len);
    }

    /// Drops data that nothing of the start needs.
    fn empty_applied(&mut self) {
        while self.bytes > self.applied.bytes_max {
            let oldest = self.entries.get_mut(self.emptied);
            let Some(entry) = oldest.filter(|entry| entry.index <= self.applied.index) else {
                return;
            };
            self.bytes -= std::mem::take(&mut entry.data).len();
            self.emptied += 1;
        }
    }

    fn add_snapshot(&mut self, snapshot: &walpb::Snapshot) -> Result<(), String> {
        if snapshot.index == self.start.index {
            if snapshot.term != self.start.term {
                return Err(format!(
                    "the snapshot at index {} has term {} here, but {} in its file",
                    snapshot.index, snapshot.term, self.start.term
                ));
            }
            // A leader's snapshot replaced a conflicting log; the entries after it are not part of
            // the new one.
            if self.at_start.is_some_and(|term| term != snapshot.term) {
                self.truncate(0);
            }
            self.start_seen = true;
        }
        self.last_index = self.last_index.max(snapshot.index);
        Ok(())
    }

    fn identity(&self) -> Result<(Bytes, Metadata), String> {
        let Some(encoded) = self.metadata.clone() else {
            return Err("the log does not say whose it is".to_owned());
        };
        match Metadata::decode(encoded.clone()) {
            Ok(identity) => Ok((encoded, identity)),
            Err(error) => Err(format!("the log's owner does not decode: {error}")),
        }
    }

    /// Checks that the log contains the start, and all entries up to the commit index.
    fn check_whole(&self) -> Result<(), String> {
        let LogPosition { index, term } = self.start;
        if !self.start_seen {
            return Err(format!("the log has no mark of a snapshot at index {index}, term {term}"));
        }
        match self.hard_state {
            Some(state) if state.commit > self.last() => Err(format!(
                "the log ends with entry {}, but {} is committed",
                self.last(),
                state.commit
            )),
            _ => Ok(()),
        }
    }

    fn last(&self) -> u64 {
        self.entries.last().map_or(self.start.index, |entry| entry.index)
    }
}
