//! The write-ahead log, in etcd's format: `docs/formats/wal.md`.
//!
//! A log is a directory of segments of 64 MB. [`Wal::append`] encodes into a buffer, [`Wal::flush`]
//! writes the buffer with one call, [`Wal::sync`] makes it durable. An append that exceeds the
//! segment's size begins the next segment, for which space is reserved in advance. [`inspect()`]
//! reads everything back, and refuses a log that is damaged before its tail; [`Wal::resume`] cuts a
//! torn tail and continues the log.
//!
//! Guarantees: what was appended before a successful `sync` is read back, in order, after any
//! crash; nothing is written after a failed write or sync (later calls return the same fault). Left
//! to the caller: what has to be durable before which message is sent, and that indexes and terms
//! are consistent.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::Metadata;
use proto::{raftpb, walpb};

use crate::datadir::{create_dir_all, sync_directory_name};
use crate::disk::{Disk, File, OpenMode};
use crate::fault::{Fault, OrFault};
use crate::remedy;

mod hole;
mod inspect;
mod read_back;
mod reader;
mod record;
mod recover;
mod salvage;
mod segment;

#[cfg(test)]
mod tests;

pub use inspect::{Inspected, Recovered, Repair, inspect};
pub use read_back::{
    commit_index, newest_snapshot_record, read_entries, snapshot_records, visit_first_segment,
};
pub use record::Record;
pub use salvage::{Salvaged, salvage};

use record::{Encoder, Kind};
use segment::{Name, Segment, Space, Spare};

/// Size of a segment, equal to etcd's; the last append may exceed it.
pub const SEGMENT_BYTES: u64 = 64_000_000;

/// The first segment is reserved in such steps, one or two ahead of its use. Many logs never need
/// more, such as those of tests and of small clusters. The file has the usual length, with a hole.
const FIRST_SEGMENT_STEP_BYTES: u64 = 8_000_000;

/// Default number of segments to keep, that of etcd's `--max-wals`.
pub const SEGMENTS_MAX: usize = 5;

/// When the buffer has this size, it is written without waiting for a flush.
const BUFFER_BYTES_MAX: usize = 16 << 20;

/// Capacity that the buffer keeps after a write.
const BUFFER_BYTES_KEPT: usize = 4 << 20;

/// An entry of the log, or the beginning of the log if both are zero.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct LogPosition {
    /// The entry's index.
    pub index: u64,
    /// Its term.
    pub term: u64,
}

impl From<&walpb::Snapshot> for LogPosition {
    fn from(snapshot: &walpb::Snapshot) -> Self {
        Self { index: snapshot.index, term: snapshot.term }
    }
}

/// Entries whose effect is durable elsewhere. The default keeps all data.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct AppliedEntries {
    /// Index of the last of them.
    pub index: u64,
    /// Data beyond this many bytes is left out of what is recovered, the oldest first, as far as it is applied.
    pub bytes_max: usize,
}

/// Sizes of a log. The defaults are etcd's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// See [`SEGMENT_BYTES`]; smaller in simulations and tests.
    pub segment_bytes: u64,
    /// Released segments are removed, oldest first, while there are more than this; 0 keeps all.
    pub segments_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self { segment_bytes: SEGMENT_BYTES, segments_max: SEGMENTS_MAX }
    }
}

impl Options {
    /// Returns the space of the segment `name` while it is used up to `end`.
    fn space(self, name: Name, end: u64) -> Space {
        let len = self.segment_bytes;
        let ahead = (end / FIRST_SEGMENT_STEP_BYTES + 2) * FIRST_SEGMENT_STEP_BYTES;
        Space { len, reserved: if name.sequence == 0 { len.min(ahead) } else { len } }
    }
}

/// Counters since the log was opened, and its current position.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    /// Bytes written.
    pub written_bytes: u64,
    /// Write calls.
    pub writes: u64,
    /// Syncs.
    pub syncs: u64,
    /// Segments begun.
    pub cuts: u64,
    /// Segments removed.
    pub removed: u64,
    /// Sequence number of the current segment.
    pub sequence: u64,
    /// Used bytes of the current segment.
    pub segment_used_bytes: u64,
    /// Index of the last entry or, if that is higher, of the last snapshot record.
    pub last_index: u64,
}

/// A log open for appending, locked against other writers.
#[derive(Debug)]
pub struct Wal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: Options,
    /// The encoded identity, repeated in every segment.
    metadata: Bytes,
    /// Earlier segments that are not released yet, oldest first. They stay locked.
    older: Vec<Segment>,
    /// The current segment.
    tail: Segment,
    /// Offset at which the pending bytes of `encoder` will be written.
    tail_offset: u64,
    spare: Spare,
    /// Segments removed since the last call of [`Wal::take_removed`], kept open.
    removed: Vec<Box<dyn File>>,
    encoder: Encoder,
    last_index: u64,
    hard_state: Option<raftpb::HardState>,
    /// Whether something was written since the last sync.
    unsynced: bool,
    /// The fault after which nothing may be written any more.
    failed: Option<Fault>,
    stats: Stats,
}

/// Returns whether `dir` holds a log.
pub fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, Fault> {
    Ok(!segment::list(disk, dir)?.is_empty())
}

/// Returns the path of the last segment of the log in `dir`, if there is a log.
pub fn last_segment(disk: &dyn Disk, dir: &Path) -> Result<Option<PathBuf>, Fault> {
    Ok(segment::list(disk, dir)?.pop().map(|name| dir.join(name.to_string())))
}

impl Wal {
    /// Creates a log in `dir`, which must hold none. Durable when this returns.
    pub fn create(
        disk: Arc<dyn Disk>,
        dir: &Path,
        identity: Metadata,
        options: Options,
    ) -> Result<Self, Fault> {
        if exists(&*disk, dir)? {
            let remedy = "start without bootstrapping, or choose another directory";
            return Err(Fault::unusable(dir, "it holds a log already", remedy));
        }
        create_dir_all(&*disk, dir)?;
        // The directory may exist from an earlier start that crashed before its name was durable.
        sync_directory_name(&*disk, dir)?;
        let metadata = Bytes::from(identity.encode_to_vec());
        let mut encoder = Encoder::new(0);
        encoder.checksum();
        encoder.metadata(&metadata);
        encoder.message(Kind::Snapshot, &walpb::Snapshot::default());

        let mut spare = Spare::without_leftovers(&*disk, dir)?;
        let name = Name { sequence: 0, index: 0 };
        let tail = spare.publish(&*disk, dir, options.space(name, 0), name, encoder.pending())?;
        let tail_offset = encoder.pending().len() as u64;
        encoder.clear(BUFFER_BYTES_KEPT);
        let mut wal = Self {
            disk,
            dir: dir.to_owned(),
            options,
            metadata,
            older: Vec::new(),
            tail,
            tail_offset,
            spare,
            removed: Vec::new(),
            encoder,
            last_index: 0,
            hard_state: None,
            unsynced: false,
            failed: None,
            stats: Stats::default(),
        };
        wal.prepare_spare();
        Ok(wal)
    }

    /// [`inspect()`] and [`Self::resume`], with all entries after `start` in memory.
    pub fn recover(
        disk: Arc<dyn Disk>,
        dir: &Path,
        start: LogPosition,
        options: Options,
    ) -> Result<(Self, Recovered), Fault> {
        let (log, recovered) =
            inspect(&*disk, dir, start, AppliedEntries::default(), OpenMode::ReadWrite)?;
        let mut wal = Self::resume(disk, log, options)?;
        wal.prepare_spare();
        Ok((wal, recovered))
    }

    /// Appends entries, in order, and then the hard state unless it is empty. An entry replaces
    /// earlier ones with the same or a higher index. Nothing is durable before [`Self::sync`].
    pub fn append(
        &mut self,
        entries: &[raftpb::Entry],
        hard_state: Option<&raftpb::HardState>,
    ) -> Result<(), Fault> {
        self.unless_failed(|wal| {
            for entry in entries {
                wal.encoder.message(Kind::Entry, entry);
                wal.last_index = entry.index;
                if wal.encoder.pending().len() >= BUFFER_BYTES_MAX {
                    wal.write_pending()?;
                }
            }
            if let Some(state) = hard_state.filter(|s| **s != raftpb::HardState::default()) {
                wal.encoder.message(Kind::State, state);
                wal.hard_state = Some(*state);
            }
            wal.cut_if_full()
        })
    }

    /// Appends the record of a snapshot whose `.snap` file is durable. Nothing may rely on the
    /// record before the next sync.
    pub fn append_snapshot_record(&mut self, snapshot: &walpb::Snapshot) -> Result<(), Fault> {
        assert!(
            snapshot.index == 0 || snapshot.conf_state.is_some(),
            "the record of a snapshot above index 0 names the voters"
        );
        self.unless_failed(|wal| {
            wal.encoder.message(Kind::Snapshot, snapshot);
            wal.last_index = wal.last_index.max(snapshot.index);
            wal.cut_if_full()
        })
    }

    /// Writes everything appended, with one call.
    pub fn flush(&mut self) -> Result<(), Fault> {
        self.unless_failed(Self::write_pending)
    }

    /// Makes everything appended durable.
    pub fn sync(&mut self) -> Result<(), Fault> {
        self.unless_failed(|wal| {
            wal.write_pending()?;
            wal.sync_tail()
        })
    }

    /// Returns how many bytes can still be written to the log's file system.
    pub fn available_bytes(&self) -> Result<u64, Fault> {
        self.disk.available_bytes(&self.dir).or_fault("measure", &self.dir)
    }

    /// Releases segments that are not needed to read from `index` on, and removes the oldest
    /// released ones while there are more than [`Options::segments_max`]. Everything appended is
    /// made durable first.
    pub fn release_to(&mut self, index: u64) -> Result<(), Fault> {
        // One segment more than needed stays, as in etcd.
        let reaches = |segment: &Segment| segment.name.index >= index;
        let first_above = match self.older.iter().position(reaches) {
            None if !reaches(&self.tail) => self.older.len() + 1,
            None => self.older.len(),
            Some(position) => position,
        };
        self.older.drain(..first_above.saturating_sub(1));
        self.unless_failed(Self::remove_released)
    }

    /// Returns the segments that were removed since the last call, still open where that was
    /// possible. Their space is freed when they are closed, which takes long for large files.
    pub fn take_removed(&mut self) -> Vec<Box<dyn File>> {
        std::mem::take(&mut self.removed)
    }

    /// Fails if the current segment was removed or replaced: a start would not find what is
    /// appended to it.
    pub fn check_present(&self) -> Result<(), Fault> {
        let Segment { path, file, .. } = &self.tail;
        if file.is_at(path).or_fault("look for", path)? {
            return Ok(());
        }
        Err(Fault::moved(path, remedy::MOVED))
    }

    /// Returns counters and the current position.
    pub fn stats(&self) -> Stats {
        Stats {
            sequence: self.tail.name.sequence,
            segment_used_bytes: self.end(),
            last_index: self.last_index,
            ..self.stats
        }
    }

    fn unless_failed(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        if let Some(fault) = &self.failed {
            return Err(fault.clone());
        }
        let result = work(self);
        if let Err(fault) = &result {
            self.failed = Some(fault.clone());
        }
        result
    }

    /// Returns the offset of the next record.
    fn end(&self) -> u64 {
        self.tail_offset + self.encoder.pending().len() as u64
    }

    fn space(&self) -> Space {
        self.options.space(self.tail.name, self.tail_offset)
    }

    fn write_pending(&mut self) -> Result<(), Fault> {
        let pending = self.encoder.pending();
        if pending.is_empty() {
            return Ok(());
        }
        self.tail
            .file
            .write_all_at(self.tail_offset, pending)
            .or_fault("write", &self.tail.path)?;
        let written = pending.len() as u64;
        self.tail_offset += written;
        self.stats.written_bytes += written;
        self.stats.writes += 1;
        self.unsynced = true;
        self.encoder.clear(BUFFER_BYTES_KEPT);
        if self.options.space(self.tail.name, self.tail_offset - written) != self.space() {
            self.prepare_spare();
        }
        Ok(())
    }

    fn sync_tail(&mut self) -> Result<(), Fault> {
        #[cfg(feature = "planted-faults")]
        if crate::fault_hooks::is_planted(crate::fault_hooks::Planted::SkippedSync) {
            self.unsynced = false;
        }
        assert!(self.encoder.pending().is_empty(), "a sync covers all that was appended");
        if self.unsynced {
            self.tail.file.sync_data().or_fault("sync", &self.tail.path)?;
            self.stats.syncs += 1;
            self.unsynced = false;
        }
        Ok(())
    }

    fn cut_if_full(&mut self) -> Result<(), Fault> {
        if self.end() >= self.options.segment_bytes { self.cut() } else { Ok(()) }
    }

    /// Ends the current segment and begins the next one. The old segment is durable before the new
    /// one gets its name.
    fn cut(&mut self) -> Result<(), Fault> {
        self.write_pending()?;
        let used = self.tail_offset;
        self.tail.file.set_len(used).or_fault("shorten", &self.tail.path)?;
        self.unsynced = true;
        self.sync_tail()?;

        self.encoder.checksum();
        self.encoder.metadata(&self.metadata);
        if let Some(state) = &self.hard_state {
            self.encoder.message(Kind::State, state);
        }
        let head = self.encoder.pending();
        let Some(name) = self.tail.name.next(self.last_index) else {
            let remedy = "remove this member and add it again with an empty data directory";
            return Err(Fault::unusable(&self.tail.path, "its number has no successor", remedy));
        };
        // A segment in a directory that has taken this one's place would pass all later checks.
        self.check_present()?;
        let next =
            self.spare.publish(&*self.disk, &self.dir, self.options.space(name, 0), name, head)?;
        // Neither synced nor checked: a log without the trailer is as valid.
        let _ = self.tail.file.write_all_at(used, &segment::TRAILER);
        self.older.push(std::mem::replace(&mut self.tail, next));
        self.tail_offset = head.len() as u64;
        self.stats.written_bytes += self.tail_offset;
        self.stats.writes += 1;
        self.stats.syncs += 1;
        self.stats.cuts += 1;
        self.encoder.clear(BUFFER_BYTES_KEPT);
        self.prepare_spare();
        Ok(())
    }

    /// Reserves the next step of the first segment, or else the next segment. A failure only costs the
    /// reservation: the next step or cut tries again, and a failure of a write or a cut is a fault.
    pub fn prepare_spare(&mut self) {
        let (space, Segment { file, path, .. }) = (self.space(), &self.tail);
        let mut prepared = space.give(&**file).or_fault("reserve space for", path);
        if prepared.is_ok() && space.reserved == space.len {
            prepared = self.spare.prepare(&*self.disk, &self.dir, space);
        }
        if let Err(fault) = prepared {
            tracing::warn!(%fault, "no space is reserved for the next log segment");
        }
    }

    fn remove_released(&mut self) -> Result<(), Fault> {
        let max = self.options.segments_max;
        if max == 0 {
            return Ok(());
        }
        let names = segment::list(&*self.disk, &self.dir)?;
        let held = self.older.first().unwrap_or(&self.tail).name.sequence;
        let surplus = names.len().saturating_sub(max);
        let released: Vec<_> =
            names.iter().take(surplus).filter(|name| name.sequence < held).collect();
        if !released.is_empty() {
            // The snapshot record that makes these segments obsolete may not be durable yet.
            self.write_pending()?;
            self.sync_tail()?;
        }
        // Closes the files of the last removal if the caller has not taken them.
        self.removed.clear();
        for name in released {
            assert!(!self.unsynced, "what replaces a segment is durable before its removal");
            let path = self.dir.join(name.to_string());
            self.removed.extend(self.disk.open(&path, OpenMode::ReadWrite));
            self.disk.remove_file(&path).or_fault("remove", &path)?;
            self.stats.removed += 1;
        }
        // The directory is not synced: after a power failure some segments may be back, and reading
        // begins after the last gap.
        Ok(())
    }
}
