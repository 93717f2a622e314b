//! The checksums of all blocks, in a file beside the database, so that a start need not read the database. Layout:
//! `docs/formats/checkpoint.md`.
//!
//! The file is updated in place, and synced before the engine switches to a new commit. The engine never overwrites a
//! block of its current commit, so the checksums of those blocks are right after a crash at any time. Those of free
//! blocks may be wrong; the engine writes such a block before it reads it.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::{Buf as _, BufMut as _};

use super::header::{Header, SLOT_BYTES};
use crate::datadir::replace_file;
use crate::disk::{Disk, File, OpenMode};
use crate::fault::{Fault, OrFault};

/// The magic number and the version.
const SIGNATURE: &[u8] = b"qrt sums\x02\0\0\0";
/// The unit that a disk writes completely or not at all. Each ends with a checksum of its own.
const SECTOR_BYTES: usize = 512;
const CONTENT_BYTES: usize = SECTOR_BYTES - size_of::<u32>();
const SUMS_PER_SECTOR: usize = CONTENT_BYTES / size_of::<u32>();
/// Sectors that are read or written at a time.
const PIECE_SECTORS: usize = 512;

/// The open file.
#[derive(Debug)]
pub(super) struct SavedSums {
    file: Box<dyn File>,
    /// The first sector, as it is in the file.
    head: Vec<u8>,
    /// The number of sectors after the first.
    sectors: usize,
    /// Those of them that are out of date.
    changed: BTreeSet<usize>,
}

/// Returns the path of the checksums for the database at `path`.
pub(super) fn path_for(path: &Path) -> PathBuf {
    path.with_added_extension("sums")
}

impl SavedSums {
    /// Replaces the file of the database at `path`.
    pub(super) fn create(
        disk: &dyn Disk,
        path: &Path,
        header: &Header,
        sums: &[AtomicU32],
    ) -> Result<Self, Fault> {
        let (path, sectors) = (path_for(path), sums.len().div_ceil(SUMS_PER_SECTOR));
        let head = head(header, sectors);
        replace_file(disk, &path, |file| {
            file.write_all_at(0, &head)?;
            write_sectors(file, sums, 0..sectors)
        })?;
        let file = disk.open(&path, OpenMode::ReadWrite).or_fault("open", &path)?;
        Ok(Self { file, head, sectors, changed: BTreeSet::new() })
    }

    /// Reads the checksums of the database at `path`, which begins with `header`. The error says why there are none.
    pub(super) fn load(
        disk: &dyn Disk,
        path: &Path,
        mode: OpenMode,
        header: &Header,
    ) -> io::Result<(Self, Vec<AtomicU32>)> {
        let file = disk.open(&path_for(path), mode)?;
        let incomplete = || io::Error::other("it is incomplete");
        let present = (crate::length(file.len()?) / SECTOR_BYTES).checked_sub(1);
        let (present, mut head) = (present.ok_or_else(incomplete)?, vec![0; SECTOR_BYTES]);
        file.read_exact_at(0, &mut head)?;
        if !head.starts_with(SIGNATURE) {
            let why = if head[0] == 0 {
                "it was discarded after a fault"
            } else {
                "another release wrote it"
            };
            return Err(io::Error::other(why));
        }
        let mut fields = &content(0, &head)?[SIGNATURE.len()..];
        let sectors = crate::length(fields.get_u64_le());
        if !fields.chunks(SLOT_BYTES).take(2).any(|slot| Some(slot) == header.current_slot()) {
            return Err(io::Error::other("it belongs to another state of the database"));
        }
        if present < sectors {
            return Err(incomplete());
        }
        let (mut sums, mut piece) = (Vec::with_capacity(sectors * SUMS_PER_SECTOR), Vec::new());
        for first in (0..sectors).step_by(PIECE_SECTORS) {
            piece.resize(PIECE_SECTORS.min(sectors - first) * SECTOR_BYTES, 0);
            file.read_exact_at(offset(first), &mut piece)?;
            for (number, sector) in (first..).zip(piece.chunks(SECTOR_BYTES)) {
                let (words, _) = content(offset(number), sector)?.as_chunks();
                sums.extend(words.iter().map(|word| AtomicU32::new(u32::from_le_bytes(*word))));
            }
        }
        Ok((Self { file, head, sectors, changed: BTreeSet::new() }, sums))
    }

    /// Notes that the checksum of a block has changed.
    pub(super) fn note(&mut self, block: usize) {
        self.changed.insert(block / SUMS_PER_SECTOR);
    }

    /// Makes the file durable and valid for both commits of `header`.
    pub(super) fn sync(&mut self, header: &Header, sums: &[AtomicU32]) -> io::Result<()> {
        let sectors = sums.len().div_ceil(SUMS_PER_SECTOR);
        let head = head(header, sectors);
        if self.changed.is_empty() && head == self.head {
            return Ok(());
        }
        self.changed.extend(self.sectors..sectors);
        write_sectors(&*self.file, sums, self.changed.range(..sectors).copied())?;
        if sectors > self.sectors {
            // A file that lacks some of the sectors that it counts cannot be used.
            self.file.sync_data()?;
        }
        self.file.write_all_at(0, &head)?;
        self.file.sync_data()?;
        self.changed.clear();
        (self.head, self.sectors) = (head, sectors);
        Ok(())
    }

    /// Makes the next start check the whole database.
    pub(super) fn invalidate(self) -> io::Result<()> {
        self.file.write_all_at(0, &[0; SECTOR_BYTES])?;
        self.file.sync_data()
    }
}

fn head(header: &Header, sectors: usize) -> Vec<u8> {
    let mut head = SIGNATURE.to_vec();
    head.put_u64_le(sectors as u64);
    head.put_slice(header.slots());
    end_sector(0, &mut head);
    head
}

/// Writes the sectors with the ascending `numbers`, adjacent ones with one call.
fn write_sectors(
    file: &dyn File,
    sums: &[AtomicU32],
    numbers: impl Iterator<Item = usize>,
) -> io::Result<()> {
    let numbers: Vec<usize> = numbers.collect();
    let runs = numbers.chunk_by(|left, right| left + 1 == *right);
    for run in runs.flat_map(|run| run.chunks(PIECE_SECTORS)) {
        let mut piece = Vec::with_capacity(run.len() * SECTOR_BYTES);
        for &number in run {
            for sum in sums[number * SUMS_PER_SECTOR..].iter().take(SUMS_PER_SECTOR) {
                piece.put_u32_le(sum.load(Ordering::Relaxed));
            }
            end_sector(offset(number), &mut piece);
        }
        file.write_all_at(offset(run[0]), &piece)?;
    }
    Ok(())
}

fn offset(number: usize) -> u64 {
    ((number + 1) * SECTOR_BYTES) as u64
}

/// Pads the last sector of `bytes`, and appends its checksum.
fn end_sector(offset: u64, bytes: &mut Vec<u8>) {
    let start = bytes.len() / SECTOR_BYTES * SECTOR_BYTES;
    bytes.resize(start + CONTENT_BYTES, 0);
    bytes.extend(sector_sum(offset, &bytes[start..]));
}

fn content(offset: u64, sector: &[u8]) -> io::Result<&[u8]> {
    let (content, sum) = sector.split_at(CONTENT_BYTES);
    let is_intact = sum == sector_sum(offset, content);
    is_intact.then_some(content).ok_or_else(|| io::Error::other("it is damaged"))
}

/// The offset is included so that a sector at the wrong place is noticed.
fn sector_sum(offset: u64, content: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(&offset.to_le_bytes()), content).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mem::MemDisk;

    #[test]
    fn saved_sums_have_the_bytes_that_are_documented() {
        let (disk, path) = (MemDisk::new(), Path::new("/db"));
        disk.insert(path, vec![7; 4097]);
        let header = Header::read(&*disk.open(path, OpenMode::Read).unwrap()).unwrap();
        SavedSums::create(&disk, path, &header, &[1.into(), 0x0102_0304.into()]).unwrap();
        let bytes = disk.contents(&path_for(path)).unwrap();
        assert_eq!(bytes, include_bytes!("../../testdata/backend/db.sums"));
        let (_, sums) = SavedSums::load(&disk, path, OpenMode::Read, &header).unwrap();
        assert!(sums.into_iter().take(3).map(AtomicU32::into_inner).eq([1, 0x0102_0304, 0]));
    }
}
