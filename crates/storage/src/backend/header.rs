//! What the backend has to know of the engine's header, by redb's file format 3. `tests/redb.rs` checks it.

use std::io;
use std::path::Path;

use bytes::Buf as _;

use super::REMEDY;
use super::deferred::DeferredFile;
use super::pages::{self, Link};
use crate::bolt;
use crate::disk::File;
use crate::fault::{Fault, OrFault};

/// The first bytes of the engine's files.
pub(super) const MAGIC: [u8; 9] = *b"redb\x1a\x0a\xa9\x0d\x0a";
const FLAGS_OFFSET: usize = 9;
const SECOND_SLOT_IS_CURRENT: u8 = 1;
const IS_IN_USE: u8 = 2;
const HAS_TWO_PHASES: u8 = 4;
/// Only the engine's modes for several processes set it.
const IS_SWITCH_UNSYNCED: u8 = 8;
/// Offset of the page layout: three numbers of four bytes, little-endian.
const GEOMETRY_OFFSET: usize = 12;
/// Bytes per page, header pages per region, other pages per region: set when a file is created,
/// equal in all of ours.
const GEOMETRY: [u32; 3] = [4096, 0, 1 << 20];
/// Offset of the number of full regions, and of the pages after them.
const LENGTH_OFFSET: usize = 24;
const SLOTS_OFFSET: usize = 64;
const SLOT_BYTES: usize = 128;
const SLOT_ROOT_OFFSET: usize = 8;
const SLOT_CHECKSUM_OFFSET: usize = SLOT_BYTES - size_of::<u128>();
const BYTES: usize = SLOTS_OFFSET + 2 * SLOT_BYTES;

const BOLT_REMEDY: &str = "start the server on its data directory, which converts it";

/// The beginning of a database file.
#[derive(Debug)]
pub(super) struct Header([u8; BYTES]);

/// A slot identifies a commit: it has its number, and checksums that cover all its pages.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slot<'a>(&'a [u8]);

impl Slot<'_> {
    /// Returns the checksum at its end. The engine opens no slot that does not match it.
    pub(super) fn checksum(self) -> u128 {
        (&self.0[SLOT_CHECKSUM_OFFSET..]).get_u128_le()
    }

    /// Returns the root of the list of tables, if the slot is intact.
    pub(super) fn root(self) -> Option<Link> {
        let is_intact = pages::checksum(&self.0[..SLOT_CHECKSUM_OFFSET]) == self.checksum();
        Link::root(&self.0[SLOT_ROOT_OFFSET..]).filter(|_| is_intact)
    }
}

impl Header {
    pub(super) fn read(file: &dyn File) -> io::Result<Self> {
        let mut bytes = [0; BYTES];
        file.read_exact_at(0, &mut bytes)?;
        Ok(Self(bytes))
    }

    /// Reads the header as the engine sees it.
    pub(super) fn of_engine(file: &DeferredFile) -> io::Result<Self> {
        let mut bytes = [0; BYTES];
        file.read(0, &mut bytes)?;
        Ok(Self(bytes))
    }

    /// Reads the header. Refuses a bbolt file of etcd with a clear message, and a file with an unexpected page layout:
    /// the engine has no checksum of these numbers and may panic if one is wrong. The engine would also
    /// make a new database of an empty file.
    pub(super) fn read_checked(file: &dyn File, path: &Path) -> Result<Self, Fault> {
        if file.len().or_fault("measure", path)? < BYTES as u64 {
            return Err(Fault::damaged(path, 0, "it is too short for a database", REMEDY));
        }
        let Self(head) = Self::read(file).or_damage(path, REMEDY)?;
        if bolt::is_head(&head) {
            return Err(Fault::unusable(path, "it is a database of etcd (bbolt)", BOLT_REMEDY));
        }
        let geometry = GEOMETRY.map(u32::to_le_bytes);
        if head.starts_with(&MAGIC) && !head[GEOMETRY_OFFSET..].starts_with(geometry.as_flattened())
        {
            let what = "the engine's header says that pages lie where none were written";
            return Err(Fault::damaged(path, GEOMETRY_OFFSET as u64, what, REMEDY));
        }
        Ok(Self(head))
    }

    /// Returns the least length of the file. The engine extends it before the header says so, and cuts it afterwards.
    pub(super) fn file_bytes(&self) -> u64 {
        let [page_bytes, _, region_pages] = GEOMETRY.map(u64::from);
        let mut fields = &self.0[LENGTH_OFFSET..];
        let pages = u64::from(fields.get_u32_le()) * region_pages + u64::from(fields.get_u32_le());
        (1 + pages).saturating_mul(page_bytes)
    }

    /// Returns the slot of the current commit, and that of the previous or the next one.
    pub(super) fn slots(&self) -> [Slot<'_>; 2] {
        let (first, second) = self.0[SLOTS_OFFSET..].split_at(SLOT_BYTES);
        let is_swapped = self.0[FLAGS_OFFSET] & SECOND_SLOT_IS_CURRENT != 0;
        if is_swapped { [second, first] } else { [first, second] }.map(Slot)
    }

    /// Returns whether the engine will open the current slot. Otherwise it has to read the file to choose one.
    pub(super) fn has_two_phases(&self) -> bool {
        self.0[FLAGS_OFFSET] & (HAS_TWO_PHASES | IS_SWITCH_UNSYNCED) == HAS_TWO_PHASES
    }

    /// Returns the header that the file would have if it were closed now.
    pub(super) fn into_closed(mut self) -> [u8; BYTES] {
        self.0[FLAGS_OFFSET] &= !IS_IN_USE;
        self.0
    }
}
