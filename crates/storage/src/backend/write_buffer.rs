//! Collects the engine's writes, and writes adjacent blocks with one call.
//!
//! The engine writes page by page, in the order of a hash table. That costs the kernel several times as much.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};

use crate::disk::File;

/// The engine's smallest page. All others are multiples of it.
pub(super) const BLOCK_BYTES: usize = 4096;
const BLOCKS_MAX: usize = 1024;
/// Each commit changes a few scattered pages, so a writeback after each small commit would take ten
/// times as many writes of the disk.
const WRITEBACK_BLOCKS: usize = 4096;
/// Linux caches a file in units as large as its writes, and a later write of one block costs more in a larger unit.
const WRITE_BYTES_MAX: usize = 128 << 10;

/// The blocks that have not reached the file. The caller lets one thread at a time write. Any thread may flush meanwhile.
#[derive(Debug, Default)]
pub(super) struct WriteBuffer {
    /// A block stays until the file has it.
    blocks: RwLock<BTreeMap<usize, Arc<[u8]>>>,
    /// Keeps an older version of a block from overtaking a newer one.
    flushing: Mutex<()>,
    /// Blocks since the last flush, also those that went past the buffer.
    written: AtomicUsize,
    /// Blocks since the last writeback of [`Self::flush_pages`].
    cached: AtomicUsize,
}

impl WriteBuffer {
    /// Reads the page that begins with block `first`. A page is in the buffer completely or not at all.
    pub(super) fn read(&self, file: &dyn File, first: usize, out: &mut [u8]) -> io::Result<()> {
        let is_buffered = (first..).zip(out.chunks_mut(BLOCK_BYTES)).all(|(number, out)| {
            self.blocks.read().get(&number).inspect(|block| out.copy_from_slice(block)).is_some()
        });
        if is_buffered { Ok(()) } else { file.read_exact_at((first * BLOCK_BYTES) as u64, out) }
    }

    /// Returns whether the blocks from `first` on are `data` already.
    pub(super) fn has(&self, file: &dyn File, first: usize, data: &[u8]) -> io::Result<bool> {
        // A smaller page may have replaced a part of this one, so buffered blocks are compared one by one.
        let piece_bytes =
            if self.overlaps(first, data.len()) { BLOCK_BYTES } else { 8 * BLOCK_BYTES };
        let mut present = vec![0; piece_bytes.min(data.len())];
        for (number, piece) in
            (first..).step_by(piece_bytes / BLOCK_BYTES).zip(data.chunks(piece_bytes))
        {
            let present = &mut present[..piece.len()];
            self.read(file, number, present)?;
            // In words, because musl compares slices byte by byte.
            if present.as_chunks::<16>().0.iter().ne(piece.as_chunks::<16>().0) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether the buffer has a part of the `bytes` from block `first` on.
    pub(super) fn overlaps(&self, first: usize, bytes: usize) -> bool {
        self.blocks.read().range(first..first + bytes / BLOCK_BYTES).next().is_some()
    }

    /// Writes the page that begins with block `first`.
    pub(super) fn write(&self, file: &dyn File, first: usize, data: &[u8]) -> io::Result<()> {
        if data.len() >= WRITE_BYTES_MAX && !self.overlaps(first, data.len()) {
            // Such a page has nothing to gain from two more copies.
            let offsets = (first * BLOCK_BYTES..).step_by(WRITE_BYTES_MAX);
            for (offset, piece) in offsets.zip(data.chunks(WRITE_BYTES_MAX)) {
                file.write_all_at(offset as u64, piece)?;
            }
        } else {
            // Under one lock, so that no flush takes a part of the page.
            self.blocks.write().extend((first..).zip(data.chunks(BLOCK_BYTES).map(Arc::from)));
        }
        let blocks = data.len() / BLOCK_BYTES;
        self.cached.fetch_add(blocks, Ordering::Relaxed);
        if self.written.fetch_add(blocks, Ordering::Relaxed) + blocks >= BLOCKS_MAX {
            self.flush(file)?;
            file.start_writeback();
        }
        Ok(())
    }

    /// Flushes, and from time to time lets the disk begin.
    pub(super) fn flush_pages(&self, file: &dyn File) -> io::Result<()> {
        self.flush(file)?;
        if self.cached.load(Ordering::Relaxed) >= WRITEBACK_BLOCKS {
            self.cached.store(0, Ordering::Relaxed);
            file.start_writeback();
        }
        Ok(())
    }

    pub(super) fn flush(&self, file: &dyn File) -> io::Result<()> {
        let _flushing = self.flushing.lock();
        self.written.store(0, Ordering::Relaxed);
        let taken = self.blocks.read().clone();
        let mut run = Vec::with_capacity(WRITE_BYTES_MAX.min(taken.len() * BLOCK_BYTES));
        let mut blocks = taken.iter().peekable();
        while let Some((number, block)) = blocks.next() {
            run.extend_from_slice(block);
            let end = (number + 1) * BLOCK_BYTES;
            let is_last = blocks.peek().is_none_or(|(next, _)| **next != number + 1);
            if is_last || end.is_multiple_of(WRITE_BYTES_MAX) {
                file.write_all_at((end - run.len()) as u64, &run)?;
                run.clear();
            }
        }
        self.blocks.write().retain(|number, block| {
            taken.get(number).is_none_or(|written| !Arc::ptr_eq(written, block))
        });
        Ok(())
    }
}
