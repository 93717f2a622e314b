//! Continues a log that was read: cuts a torn tail, and zeros what follows the end.
//!
//! Nothing is trusted before it is durable. After a failed sync, Linux marks the pages as written:
//! the log can be read from memory, but the disk holds something else, and a later sync does not
//! write the difference. So the last segment is written again as it was read, and synced, before
//! its records are used. Earlier segments do not need that: a segment is synced before the next one
//! gets its name, and a log never begins a segment after a failed sync.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::inspect::{self, Inspected, Repair};
use super::record::Encoder;
use super::segment::{Segment, Space, Spare};
use super::{Options, Stats, Wal};
use crate::datadir::remove_if_exists;
use crate::disk::{Disk, OpenMode};
use crate::fault::{Fault, OrFault};
use crate::{length, remedy};

/// Bytes written back at a time.
const WRITE_BACK_BYTES: u64 = 4 << 20;

/// The unit in which unused space is skipped.
const PAGE_BYTES: usize = 4 << 10;

/// Bytes copied at a time.
const PIECE_BYTES: u64 = 256 << 10;

impl Wal {
    /// Opens a log for appending, and removes the segments before the inspected ones as far as
    /// [`Options::segments_max`] asks for it. The caller then calls [`Self::prepare_spare`].
    ///
    /// A torn tail is cut after copying the segment to a file with the suffix `.broken`. Everything
    /// behind the end of the log is replaced by zeros, durably, so that old bytes are never read as
    /// new records.
    pub fn resume(disk: Arc<dyn Disk>, log: Inspected, options: Options) -> Result<Self, Fault> {
        let Inspected { dir, older, tail, end, repair, metadata, last_index, hard_state } = log;
        let used = write_back(&tail)?;
        // Pages that were in memory only may have been dropped since they were read.
        if inspect::read(std::slice::from_ref(&tail), |_record| Ok(()))? != end {
            let what = "it has changed since it was read";
            return Err(Fault::unusable(&tail.path, what, "check the disk, then start again"));
        }
        // The names of the segments may not be durable yet.
        disk.sync_dir(&dir).or_fault("sync", &dir)?;
        let mut wal = Self {
            spare: Spare::without_leftovers(&*disk, &dir)?,
            disk,
            dir,
            options,
            metadata,
            older,
            tail,
            tail_offset: end.offset,
            removed: Vec::new(),
            encoder: Encoder::new(end.chain),
            last_index,
            hard_state,
            unsynced: false,
            failed: None,
            stats: Stats::default(),
        };
        // Before anything that needs space: the disk may be full.
        wal.remove_released()?;
        wal.removed.clear();
        if let Some(repair) = repair {
            copy_torn(&*wal.disk, &wal.dir, &wal.tail, &repair)?;
        }
        wal.clear_end(used)?;
        Ok(wal)
    }

    /// Leaves only zeros behind the end of the log, up to the size of a segment; those from `used`
    /// on are there already. A write that was torn before a record's length word leaves bytes there,
    /// which could be read as the continuation of a later record.
    fn clear_end(&self, used: u64) -> Result<(), Fault> {
        let (disk, Segment { path, file, .. }) = (&*self.disk, &self.tail);
        // Later steps of the first segment may have failed, and must not keep the log from opening.
        let least = self.options.space(self.tail.name, 0);
        let space = Space { len: self.tail.len()?.max(least.len), ..least };
        let clearing = clearing_path(&self.dir);
        let is_cleared =
            used <= self.tail_offset && !disk.exists(&clearing).or_fault("look for", &clearing)?;
        if !is_cleared {
            disk.open(&clearing, OpenMode::Create).or_fault("create", &clearing)?;
            disk.sync_dir(&self.dir).or_fault("sync", &self.dir)?;
            file.set_len(self.tail_offset).or_fault("shorten", path)?;
        }
        // A copy of the file may have lost its reservation.
        space.give(&**file).or_fault("reserve space for", path)?;
        file.sync_data().or_fault("sync", path)?;
        if is_cleared { Ok(()) } else { disk.remove_file(&clearing).or_fault("remove", &clearing) }
    }
}

/// Returns the path of an empty file that exists while the last segment may be shorter than it was.
pub(super) fn clearing_path(dir: &Path) -> PathBuf {
    dir.join("clearing.tmp")
}

/// Writes the readable content of a segment again and syncs it. Returns the offset after its last
/// byte that is not zero.
fn write_back(segment: &Segment) -> Result<u64, Fault> {
    const UNUSED: [u8; PAGE_BYTES] = [0; PAGE_BYTES];
    let len = segment.len()?;
    let mut piece = vec![0; length(WRITE_BACK_BYTES.min(len))];
    let (mut at, mut end) = (0, 0);
    while at < len {
        let piece = &mut piece[..length(WRITE_BACK_BYTES.min(len - at))];
        segment.file.read_exact_at(at, piece).or_damage(&segment.path, remedy::LOG)?;
        // Most of a segment is reserved zeros.
        if let Some(last) = piece.chunks(PAGE_BYTES).rposition(|page| *page != UNUSED[..page.len()])
        {
            let used = &piece[..piece.len().min((last + 1) * PAGE_BYTES)];
            segment.file.write_all_at(at, used).or_fault("write", &segment.path)?;
            end = at + used.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1);
        }
        at += piece.len() as u64;
    }
    segment.file.sync_data().or_fault("sync", &segment.path)?;
    Ok(end)
}

/// Copies a segment whose tail is torn. On a full disk, which tears tails, there is no copy.
fn copy_torn(disk: &dyn Disk, dir: &Path, tail: &Segment, repair: &Repair) -> Result<(), Fault> {
    let Repair { path, offset, broken } = repair;
    tracing::warn!(path = %path.display(), offset, copy = %broken.display(), "cutting a torn log tail");
    match copy(disk, tail, broken) {
        Ok(()) => disk.sync_dir(dir).or_fault("sync", dir),
        Err(fault @ Fault::Full { .. }) => {
            tracing::warn!(%fault, "no copy of the segment is kept");
            remove_if_exists(disk, broken)
        }
        Err(fault) => Err(fault),
    }
}

fn copy(disk: &dyn Disk, tail: &Segment, broken: &Path) -> Result<(), Fault> {
    let copy = disk.open(broken, OpenMode::Create).or_fault("create", broken)?;
    let len = tail.len()?;
    copy.set_len(0).or_fault("empty", broken)?;
    copy.set_len(len).or_fault("extend", broken)?;
    let mut piece = vec![0; length(PIECE_BYTES)];
    let mut at = 0;
    while at < len {
        let piece = &mut piece[..length(PIECE_BYTES.min(len - at))];
        tail.file.read_exact_at(at, piece).or_damage(&tail.path, remedy::LOG)?;
        // Most of a segment is reserved zeros, which the copy already has.
        if piece.iter().any(|byte| *byte != 0) {
            copy.write_all_at(at, piece).or_fault("write", broken)?;
        }
        at += piece.len() as u64;
    }
    copy.sync_data().or_fault("sync", broken)
}
