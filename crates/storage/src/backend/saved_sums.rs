//! The checksums of all blocks, in a file beside the database, so that a start need not read the database. Layout:
//! `docs/formats/checkpoint.md`.
//!
//! The file is synced before the engine switches to a new commit. The engine never overwrites a block of its current
//! commit, so the checksums of those blocks are right after a crash at any time. Those of free blocks may be wrong; the
//! engine writes such a block before it reads it.
//!
//! A sector that was valid once must not pass for the current one, or a disk that loses the writes of a block and of its
//! checksum would go unnoticed. So the head has a digest of all sectors beside the commits that they describe. Each sector
//! has two places, and an update takes the other one: a crash in the middle leaves the previous generation whole.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::{Buf as _, BufMut as _};

use super::header::{Header, Slot};
use crate::datadir::replace_file;
use crate::disk::{Disk, File, OpenMode};
use crate::fault::{Fault, OrFault};

/// The magic number and the version.
const SIGNATURE: &[u8] = b"qrt sums\x03\0\0\0";
/// The unit that a disk writes completely or not at all. Each ends with a checksum of its own.
const SECTOR_BYTES: usize = 512;
const CONTENT_BYTES: usize = SECTOR_BYTES - size_of::<u32>();
const SUMS_PER_SECTOR: usize = (CONTENT_BYTES - size_of::<u64>()) / size_of::<u32>();
/// The first places of so many sectors are adjacent, and then their second places, so that one call writes several.
const GROUP_SECTORS: usize = 8;
const GROUP_BYTES: usize = 2 * GROUP_SECTORS * SECTOR_BYTES;
/// Groups that are read at a time.
const PIECE_GROUPS: usize = 32;

/// The open file.
#[derive(Debug)]
pub(super) struct SavedSums {
    file: Box<dyn File>,
    durable: Generation,
    /// Where the durable generation has its sectors.
    sectors: Vec<Sector>,
    /// The sectors that are out of date.
    changed: BTreeSet<usize>,
    /// The engine's slots at the last sync: the current one, and the one of a commit that is over. The engine may have
    /// reused the pages of that one.
    current: CommitId,
    retired: CommitId,
}

/// Identifies a slot of the engine's header; 0 for none.
type CommitId = u128;

/// The content of the file after one sync.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Generation {
    number: u64,
    sectors: u64,
    /// The sum of the checksums of its sectors.
    digest: u64,
    /// The commits whose blocks it describes: the current one, and the one that the engine is about to switch to.
    commits: [CommitId; 2],
}

/// The version of a sector that belongs to a generation.
#[derive(Debug, Default, Clone, Copy)]
struct Sector {
    is_in_second_place: bool,
    sum: u32,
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
        let (path, count) = (path_for(path), sums.len().div_ceil(SUMS_PER_SECTOR));
        let ([current, retired], mut sectors) = (commits(header), vec![Sector::default(); count]);
        let mut durable = Generation { number: 1, commits: [current, 0], ..Generation::default() };
        replace_file(disk, &path, |file| {
            file.set_len(file_bytes(count))?;
            write_sectors(file, sums, durable.number, &mut sectors, 0..count)?;
            durable = durable.with(&sectors);
            file.write_all_at(0, &head([durable, Generation::default()]))
        })?;
        let file = disk.open(&path, OpenMode::ReadWrite).or_fault("open", &path)?;
        Ok(Self { file, durable, sectors, changed: BTreeSet::new(), current, retired })
    }

    /// Reads the checksums of the database at `path`, which begins with `header`. The error says why there are none.
    pub(super) fn load(
        disk: &dyn Disk,
        path: &Path,
        mode: OpenMode,
        header: &Header,
    ) -> io::Result<(Self, Vec<AtomicU32>)> {
        let file = disk.open(&path_for(path), mode)?;
        let [current, retired] = commits(header);
        let mut reason = io::Error::other("it belongs to another state of the database");
        for durable in read_head(&*file)? {
            if current == 0 || !durable.commits.contains(&current) {
                continue;
            }
            match read_sectors(&*file, durable) {
                Ok(Read { sectors, sums, abandoned: changed }) => {
                    return Ok((Self { file, durable, sectors, changed, current, retired }, sums));
                }
                Err(error) => reason = error,
            }
        }
        Err(reason)
    }

    /// Notes that the checksum of a block has changed.
    pub(super) fn note(&mut self, block: usize) {
        self.changed.insert(block / SUMS_PER_SECTOR);
    }

    /// Makes the file durable, and valid for the current and the next commit of `header`.
    pub(super) fn sync(&mut self, header: &Header, sums: &[AtomicU32]) -> io::Result<()> {
        let [current, other] = commits(header);
        if current != self.current {
            self.retired = std::mem::replace(&mut self.current, current);
        }
        let commits = [current, if other == self.retired { 0 } else { other }];
        let (count, before) = (sums.len().div_ceil(SUMS_PER_SECTOR), self.sectors.len());
        let is_covered = commits.iter().all(|id| *id == 0 || self.durable.commits.contains(id));
        if self.changed.is_empty() && count == before && is_covered {
            return Ok(());
        }
        if count > before {
            self.grow(before..count)?;
        }
        self.sectors.resize(count, Sector::default());
        let (number, changed) = (self.durable.number + 1, self.changed.range(..count).copied());
        for sector in changed.clone() {
            self.sectors[sector].is_in_second_place ^= true;
        }
        write_sectors(&*self.file, sums, number, &mut self.sectors, changed)?;
        let next = Generation { number, commits, ..self.durable }.with(&self.sectors);
        self.file.write_all_at(0, &head([next, self.durable]))?;
        self.file.sync_data()?;
        self.changed.clear();
        self.durable = next;
        Ok(())
    }

    /// Makes room for the sectors `added`, whose next version goes to their second place.
    fn grow(&mut self, added: std::ops::Range<usize>) -> io::Result<()> {
        let (present, needed) = (self.file.len()?, file_bytes(added.end));
        if present < needed {
            self.file.set_len(needed)?;
        }
        // The file may have had these sectors before, in a generation that was abandoned.
        for first in added.clone().map(|sector| offset(sector, false)).filter(|it| *it < present) {
            self.file.write_all_at(first, &[0; SECTOR_BYTES])?;
        }
        self.changed.extend(added);
        Ok(())
    }

    /// Makes the next start check the whole database.
    pub(super) fn invalidate(self) -> io::Result<()> {
        self.file.write_all_at(0, &[0; SECTOR_BYTES])?;
        self.file.sync_data()
    }
}

impl Generation {
    fn with(self, sectors: &[Sector]) -> Self {
        let digest = sectors.iter().map(|sector| u64::from(sector.sum)).sum();
        Self { sectors: sectors.len() as u64, digest, ..self }
    }
}

/// Returns the current commit, and the one in the other slot.
fn commits(header: &Header) -> [CommitId; 2] {
    let slots = header.has_two_phases().then(|| header.slots());
    slots.map_or([0; 2], |slots| slots.map(Slot::checksum))
}

/// Encodes the first sector: the newest generation, and the one before.
fn head(generations: [Generation; 2]) -> Vec<u8> {
    let mut head = SIGNATURE.to_vec();
    for Generation { number, sectors, digest, commits } in generations {
        for field in [number, sectors, digest] {
            head.put_u64_le(field);
        }
        for commit in commits {
            head.put_u128_le(commit);
        }
    }
    end_sector(0, &mut head);
    head
}

fn read_head(file: &dyn File) -> io::Result<[Generation; 2]> {
    if file.len()? < SECTOR_BYTES as u64 {
        return Err(incomplete());
    }
    let mut head = [0; SECTOR_BYTES];
    file.read_exact_at(0, &mut head)?;
    if !head.starts_with(SIGNATURE) {
        let why = if head[0] == 0 {
            "it was discarded after a fault"
        } else {
            "another release wrote it"
        };
        return Err(io::Error::other(why));
    }
    let (content, _) = content(0, &head).ok_or_else(damaged)?;
    let mut fields = &content[SIGNATURE.len()..];
    Ok([(); 2].map(|()| Generation {
        number: fields.get_u64_le(),
        sectors: fields.get_u64_le(),
        digest: fields.get_u64_le(),
        commits: [fields.get_u128_le(), fields.get_u128_le()],
    }))
}

/// The sectors of one generation.
#[derive(Default)]
struct Read {
    sectors: Vec<Sector>,
    sums: Vec<AtomicU32>,
    /// Sectors with a later version, of a sync that did not end. It must not pass for one of the next generation.
    abandoned: BTreeSet<usize>,
}

fn read_sectors(file: &dyn File, generation: Generation) -> io::Result<Read> {
    let count = crate::length(generation.sectors);
    if file.len()? < file_bytes(count) {
        return Err(incomplete());
    }
    let (mut read, mut piece) = (Read::default(), Vec::new());
    for first in (0..count).step_by(PIECE_GROUPS * GROUP_SECTORS) {
        let (start, end) = (offset(first, false), count.min(first + PIECE_GROUPS * GROUP_SECTORS));
        piece.resize(crate::length(file_bytes(end) - start), 0);
        file.read_exact_at(start, &mut piece)?;
        for sector in first..end {
            let versions = [false, true].map(|is_in_second_place| {
                let at = offset(sector, is_in_second_place);
                let (mut words, sum) = content(at, &piece[crate::length(at - start)..])?;
                Some((words.get_u64_le(), Sector { is_in_second_place, sum }, words))
            });
            let versions = versions.into_iter().flatten();
            if versions.clone().any(|(number, ..)| number > generation.number) {
                read.abandoned.insert(sector);
            }
            let versions = versions.filter(|(number, ..)| *number <= generation.number);
            let (_, sector, words) =
                versions.max_by_key(|(number, ..)| *number).ok_or_else(damaged)?;
            read.sectors.push(sector);
            let words = words.as_chunks().0.iter();
            read.sums.extend(words.map(|word| AtomicU32::new(u32::from_le_bytes(*word))));
        }
    }
    if generation.with(&read.sectors) == generation { Ok(read) } else { Err(damaged()) }
}

/// Writes the sectors with the ascending `numbers` to the places that `sectors` names, adjacent ones with one call.
fn write_sectors(
    file: &dyn File,
    sums: &[AtomicU32],
    generation: u64,
    sectors: &mut [Sector],
    numbers: impl Iterator<Item = usize>,
) -> io::Result<()> {
    let places: Vec<(usize, u64)> =
        numbers.map(|it| (it, offset(it, sectors[it].is_in_second_place))).collect();
    for run in places.chunk_by(|left, right| left.1 + SECTOR_BYTES as u64 == right.1) {
        let mut piece = Vec::with_capacity(run.len() * SECTOR_BYTES);
        for &(number, at) in run {
            piece.put_u64_le(generation);
            for sum in sums[number * SUMS_PER_SECTOR..].iter().take(SUMS_PER_SECTOR) {
                piece.put_u32_le(sum.load(Ordering::Relaxed));
            }
            sectors[number].sum = end_sector(at, &mut piece);
        }
        file.write_all_at(run[0].1, &piece)?;
    }
    Ok(())
}

fn offset(sector: usize, is_second_place: bool) -> u64 {
    let within = sector % GROUP_SECTORS + usize::from(is_second_place) * GROUP_SECTORS;
    (SECTOR_BYTES + sector / GROUP_SECTORS * GROUP_BYTES + within * SECTOR_BYTES) as u64
}

fn file_bytes(sectors: usize) -> u64 {
    (SECTOR_BYTES + sectors.div_ceil(GROUP_SECTORS) * GROUP_BYTES) as u64
}

/// Pads the last sector of `bytes`, and appends its checksum, which it returns.
fn end_sector(offset: u64, bytes: &mut Vec<u8>) -> u32 {
    let start = bytes.len() / SECTOR_BYTES * SECTOR_BYTES;
    bytes.resize(start + CONTENT_BYTES, 0);
    let sum = sector_sum(offset, &bytes[start..]);
    bytes.put_u32_le(sum);
    sum
}

/// Returns the content and the checksum of the sector at the beginning of `bytes`, if it is intact.
fn content(offset: u64, bytes: &[u8]) -> Option<(&[u8], u32)> {
    let (content, mut rest) = bytes.split_at(CONTENT_BYTES);
    let sum = rest.get_u32_le();
    (sum == sector_sum(offset, content)).then_some((content, sum))
}

/// The offset is included so that a sector at the wrong place is noticed.
fn sector_sum(offset: u64, content: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&offset.to_le_bytes()), content)
}

fn incomplete() -> io::Error {
    io::Error::other("it is incomplete")
}

fn damaged() -> io::Error {
    io::Error::other("it is damaged, or parts of it are older than others")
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
