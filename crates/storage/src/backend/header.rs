//! What the backend has to know of the engine's header, by redb's file format 3.

use std::io;
use std::path::Path;

use bytes::Buf as _;

use super::REMEDY;
use crate::bolt;
use crate::disk::File;
use crate::fault::{Fault, OrFault};

/// The first bytes of the engine's files.
pub(super) const MAGIC: [u8; 9] = *b"redb\x1a\x0a\xa9\x0d\x0a";
const FLAGS_OFFSET: usize = 9;
const SECOND_SLOT_IS_CURRENT: u8 = 1;
const IS_IN_USE: u8 = 2;
const HAS_TWO_PHASES: u8 = 4;
/// Offset of the page layout: three numbers of four bytes, little-endian.
const GEOMETRY_OFFSET: usize = 12;
/// Bytes per page, header pages per region, other pages per region: set when a file is created,
/// equal in all of ours.
const GEOMETRY: [u32; 3] = [4096, 0, 1 << 20];
/// Offset of the number of full regions, and of the pages after them.
const LENGTH_OFFSET: usize = 24;
const SLOTS_OFFSET: usize = 64;
/// A slot identifies a commit: it has its number, and checksums that cover all its pages.
pub(super) const SLOT_BYTES: usize = 128;
const BYTES: usize = SLOTS_OFFSET + 2 * SLOT_BYTES;

const BOLT_REMEDY: &str = "start the server on its data directory, which converts it";

/// The beginning of a database file.
#[derive(Debug)]
pub(super) struct Header([u8; BYTES]);

impl Header {
    pub(super) fn read(file: &dyn File) -> io::Result<Self> {
        let mut bytes = [0; BYTES];
        file.read_exact_at(0, &mut bytes)?;
        Ok(Self(bytes))
    }

    /// Reads the header. Refuses a bbolt file of etcd with a clear message, and a file with an unexpected page layout:
    /// the engine has no checksum of these numbers and may panic if one is wrong. The engine would also
    /// make a new database of an empty file.
    pub(super) fn read_checked(file: &dyn File, path: &Path) -> Result<Self, Fault> {
        if file.len().or_fault("measure", path)? < BYTES as u64 {
            return Err(Fault::damaged(path, 0, "it is too short for a database", REMEDY));
        }
        let Self(head) = Self::read(file).or_fault("read", path)?;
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

    /// Returns both slots: that of the current commit, and that of the previous or the next one.
    pub(super) fn slots(&self) -> &[u8] {
        &self.0[SLOTS_OFFSET..]
    }

    /// Returns the slot that the engine will open; `None` if it has to read the file to choose one.
    pub(super) fn current_slot(&self) -> Option<&[u8]> {
        let flags = self.0[FLAGS_OFFSET];
        let slot = self.slots().chunks(SLOT_BYTES).nth((flags & SECOND_SLOT_IS_CURRENT).into());
        slot.filter(|_| flags & HAS_TWO_PHASES != 0)
    }

    /// Returns the header that the file would have if it were closed now.
    pub(super) fn into_closed(mut self) -> [u8; BYTES] {
        self.0[FLAGS_OFFSET] &= !IS_IN_USE;
        self.0
    }
}
