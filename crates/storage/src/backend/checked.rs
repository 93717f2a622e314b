//! The engine's file, with a checksum in memory for every block read or written.
//!
//! The engine verifies its own page checksums only when it checks the whole file, and may panic on
//! a damaged page. So with [`super::Options::verify_on_open`] it checks the whole file once,
//! through this module; from then on each block read from the disk must equal the one that was read
//! or written before. A block that does not is reported as an error with its offset before the
//! engine uses it. This costs four bytes of memory per 4 KiB of file. After a clean shutdown the
//! checksums are known from the start (`saved_sums.rs`), and comparing them replaces the check.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use redb::StorageBackend;

use super::deferred::DeferredFile;
use crate::disk::File;

/// The unit of checksums: the engine's page size, because it reads and writes whole pages (except
/// its header).
pub(super) const BLOCK_BYTES: usize = 4096;
/// A block that was not read or written yet.
const UNKNOWN: u32 = 0;
/// Blocks that are read at a time to verify a whole file.
const PIECE_BLOCKS: usize = 64;

/// A block has changed on the disk; travels inside an [`io::Error`].
#[derive(Debug, thiserror::Error)]
#[error("the block at {offset} is not what was written there")]
pub(super) struct ChangedBlock {
    pub(super) offset: u64,
}

/// The checksums of a file's blocks.
#[derive(Debug, Default)]
pub(super) struct Blocks {
    /// One checksum per block. Grows under the write lock; the engine never reads and writes the
    /// same block at the same time.
    sums: RwLock<Vec<AtomicU32>>,
    /// Whether writes are ignored, those of the engine on closing included.
    is_sealed: AtomicBool,
    /// The offset of the first block that was found changed. After it the engine refuses all work,
    /// without saying why.
    pub(super) changed: OnceLock<u64>,
}

impl Blocks {
    /// Makes the blocks of a file with known checksums.
    pub(super) fn of_sums(sums: Vec<u32>) -> Self {
        let sums = sums.into_iter().map(AtomicU32::new).collect();
        Self { sums: RwLock::new(sums), ..Self::default() }
    }

    /// Reads `file`, and returns whether all blocks with a known checksum have it.
    pub(super) fn match_file(&self, file: &dyn File) -> io::Result<bool> {
        let mut piece = vec![0; PIECE_BLOCKS * BLOCK_BYTES];
        for (number, sums) in self.sums().chunks(PIECE_BLOCKS).enumerate() {
            let Some(last) = sums.iter().rposition(|sum| *sum != UNKNOWN) else { continue };
            let offset = (number * piece.len()) as u64;
            let piece = &mut piece[..(last + 1) * BLOCK_BYTES];
            file.read_exact_at(offset, piece)?;
            let mut blocks = sums.iter().zip(piece.chunks(BLOCK_BYTES));
            if blocks.any(|(sum, block)| *sum != UNKNOWN && *sum != sum_of(block)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the checksums of all blocks.
    pub(super) fn sums(&self) -> Vec<u32> {
        self.sums.read().iter().map(|sum| sum.load(Ordering::Relaxed)).collect()
    }

    /// Ignores all further writes.
    pub(super) fn seal(&self) {
        self.is_sealed.store(true, Ordering::Relaxed);
    }

    fn is_sealed(&self) -> bool {
        self.is_sealed.load(Ordering::Relaxed)
    }
}

/// A [`File`] with the interface that the engine needs.
#[derive(Debug)]
pub(super) struct CheckedFile {
    file: Arc<DeferredFile>,
    /// The file's length, shared with the code that reports sizes.
    len: Arc<AtomicU64>,
    blocks: Arc<Blocks>,
}

impl CheckedFile {
    /// Wraps `file`. `blocks` are empty, or known from an earlier time that the file was open.
    pub(super) fn new(
        file: Arc<DeferredFile>,
        blocks: Arc<Blocks>,
    ) -> io::Result<(Self, Arc<AtomicU64>)> {
        let bytes = file.len()?;
        let len = Arc::new(AtomicU64::new(bytes));
        let checked = Self { file, len: Arc::clone(&len), blocks };
        checked.resize(bytes)?;
        Ok((checked, len))
    }

    fn resize(&self, len: u64) -> io::Result<()> {
        let blocks = usize::try_from(len.div_ceil(BLOCK_BYTES as u64)).map_err(io::Error::other)?;
        let mut sums = self.blocks.sums.write();
        // If the last block was cut, its checksum has changed.
        let is_cut = !len.is_multiple_of(BLOCK_BYTES as u64);
        if let Some(last) = sums.get(blocks.wrapping_sub(1)).filter(|_| is_cut) {
            last.store(UNKNOWN, Ordering::Relaxed);
        }
        sums.resize_with(blocks, AtomicU32::default);
        self.len.store(len, Ordering::Relaxed);
        Ok(())
    }

    /// Calls `visit` with checksum, offset and bytes of each block that `data` at `offset` covers
    /// completely. The checksums of other blocks become unknown if `is_write`.
    fn for_each_block(
        &self,
        offset: u64,
        data: &[u8],
        is_write: bool,
        mut visit: impl FnMut(&AtomicU32, u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let sums = self.blocks.sums.read();
        let mut at = usize::try_from(offset).map_err(io::Error::other)?;
        let mut rest = data;
        while !rest.is_empty() {
            let block_left = BLOCK_BYTES - at % BLOCK_BYTES;
            let (part, after) = rest.split_at(block_left.min(rest.len()));
            if let Some(sum) = sums.get(at / BLOCK_BYTES) {
                if part.len() == BLOCK_BYTES {
                    visit(sum, at as u64, part)?;
                } else if is_write {
                    sum.store(UNKNOWN, Ordering::Relaxed);
                }
            }
            at += part.len();
            rest = after;
        }
        Ok(())
    }
}

fn sum_of(block: &[u8]) -> u32 {
    crc32c::crc32c(block).max(UNKNOWN + 1)
}

impl StorageBackend for CheckedFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(offset, out)?;
        self.for_each_block(offset, out, false, |known, offset, block| {
            let sum = sum_of(block);
            match known.compare_exchange(UNKNOWN, sum, Ordering::Relaxed, Ordering::Relaxed) {
                Err(known) if known != sum => {
                    self.blocks.changed.get_or_init(|| offset);
                    Err(io::Error::new(io::ErrorKind::InvalidData, ChangedBlock { offset }))
                }
                Ok(_) | Err(_) => Ok(()),
            }
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        if self.blocks.is_sealed() {
            return Ok(());
        }
        self.file.set_len(len)?;
        self.resize(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if self.blocks.is_sealed() {
            return Ok(());
        }
        self.for_each_block(offset, data, true, |known, _, block| {
            known.store(sum_of(block), Ordering::Relaxed);
            Ok(())
        })?;
        self.file.write_all_at(offset, data)
    }
}
