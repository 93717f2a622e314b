//! The engine's file, with a checksum in memory for every block.
//!
//! The engine verifies its own page checksums only when it checks the whole file, and may panic on
//! a damaged page. So each block that is read from the disk must equal the one that was read or
//! written before; one that does not is an error before the engine sees it. A start takes the
//! checksums from `saved_sums.rs`, or learns them while the engine checks the whole file.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};

use super::header::Header;
use super::saved_sums::SavedSums;
use super::write_buffer::{BLOCK_BYTES, WriteBuffer};
use crate::disk::{Disk, File};
use crate::fault::{OrFault as _, is_unreadable};
use crate::length;

/// A block that was not read or written yet.
const UNKNOWN: u32 = 0;

/// A block has changed on the disk, or cannot be read; travels inside an [`io::Error`].
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the block at {offset} {what}")]
pub(super) struct ChangedBlock {
    pub(super) offset: u64,
    what: &'static str,
}

impl ChangedBlock {
    pub(super) fn within(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }
}

/// A database file.
#[derive(Debug)]
pub(super) struct CheckedFile {
    /// Locked.
    file: Box<dyn File>,
    buffer: WriteBuffer,
    /// The first block and the length of each page that was written since the last sync.
    ///
    /// Its lock makes a thread the writing one.
    unsynced: Mutex<BTreeSet<(usize, usize)>>,
    len: AtomicU64,
    /// The size of all pages that were written since the file was opened.
    written_bytes: AtomicU64,
    /// One checksum per block. Only the writing thread locks it for writing, so no thread waits while that one saves it.
    sums: RwLock<Vec<AtomicU32>>,
    saved: Mutex<Option<SavedSums>>,
    /// Whether a sync waits for the disk. It need not while a crash discards the file anyway.
    is_durable: AtomicBool,
}

impl CheckedFile {
    /// Wraps `file`, with the checksums that are known.
    pub(super) fn new(file: Box<dyn File>, sums: Vec<AtomicU32>) -> io::Result<Self> {
        let checked = Self {
            file,
            buffer: WriteBuffer::default(),
            unsynced: Mutex::default(),
            len: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            sums: RwLock::new(sums),
            saved: Mutex::default(),
            is_durable: AtomicBool::new(true),
        };
        checked.resize(checked.file.len()?);
        Ok(checked)
    }

    fn header(&self) -> io::Result<Header> {
        Header::read(&*self.file)
    }

    /// [`File::is_at`].
    pub(super) fn is_at(&self, path: &Path) -> io::Result<bool> {
        self.file.is_at(path)
    }

    /// Returns whether a block at `place` has not reached the file.
    pub(super) fn is_buffered(&self, place: Range<u64>) -> bool {
        self.buffer.overlaps(length(place.start) / BLOCK_BYTES, length(place.end - place.start))
    }

    /// [`File::read_resident`], for a caller who verifies the bytes.
    pub(super) fn read_resident(&self, offset: u64, out: &mut [u8]) -> bool {
        self.file.read_resident(offset, out)
    }

    /// Saves the checksums beside `path` with every sync from now on: in the file that they were `loaded` from, or in a
    /// new one.
    pub(super) fn keep_sums(&self, disk: &dyn Disk, path: &Path, loaded: Option<SavedSums>) {
        let create = || {
            SavedSums::create(disk, path, &self.header().or_fault("read", path)?, &self.sums.read())
        };
        match loaded.map_or_else(create, Ok) {
            Ok(saved) => *self.saved.lock() = Some(saved),
            Err(fault) => {
                tracing::warn!(%fault, "could not save checksums; the next start takes longer");
            }
        }
    }

    /// Makes the next start check the whole file, and returns the error for the damage at `offset`.
    fn damaged(&self, offset: u64, what: &'static str) -> io::Error {
        let saved = self.saved.lock().take();
        if let Some(Err(error)) = saved.map(SavedSums::invalidate) {
            tracing::warn!(%error, "could not mark the database as damaged");
        }
        io::Error::new(io::ErrorKind::InvalidData, ChangedBlock { offset, what })
    }

    pub(super) fn is_durable(&self) -> bool {
        self.is_durable.load(Ordering::Relaxed)
    }

    pub(super) fn set_durable(&self, is_durable: bool) {
        self.is_durable.store(is_durable, Ordering::Relaxed);
    }

    fn resize(&self, len: u64) {
        self.sums.write().resize_with(length(len) / BLOCK_BYTES, AtomicU32::default);
        self.len.store(len, Ordering::Relaxed);
    }

    pub(super) fn len(&self) -> u64 {
        self.len.load(Ordering::Relaxed)
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let sort = |error| {
            if is_unreadable(&error) {
                self.damaged(offset, "cannot be read from the disk")
            } else {
                error
            }
        };
        let Some(first) = first_block(offset, out)? else {
            return self.file.read_exact_at(offset, out).map_err(sort);
        };
        self.buffer.read(&*self.file, first, out).map_err(sort)?;
        for (number, block) in (first..).zip(out.chunks(BLOCK_BYTES)) {
            if !self.accept(number, sum_of(block)) {
                let offset = (number * BLOCK_BYTES) as u64;
                return Err(self.damaged(offset, "is not what was written there"));
            }
        }
        Ok(())
    }

    /// Returns whether `sum` is the checksum of a block. It becomes that if none is known.
    fn accept(&self, block: usize, sum: u32) -> bool {
        self.sums.read().get(block).is_some_and(|known| {
            let learned =
                known.compare_exchange(UNKNOWN, sum, Ordering::Relaxed, Ordering::Relaxed);
            learned.is_ok() || learned == Err(sum)
        })
    }

    pub(super) fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let Some(first) = first_block(offset, data)? else {
            return self.file.write_all_at(offset, data);
        };
        let mut unsynced = self.unsynced.lock();
        // The engine writes each page again when it computes its checksum, if the commit has exceeded its cache.
        let is_new = unsynced.insert((first, data.len()));
        if is_new {
            self.written_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        }
        if !is_new && self.buffer.has(&*self.file, first, data)? {
            return Ok(());
        }
        for (number, block) in (first..).zip(data.chunks(BLOCK_BYTES)) {
            let sums = self.sums.read();
            let sum = sums.get(number).ok_or(io::ErrorKind::UnexpectedEof)?;
            sum.store(sum_of(block), Ordering::Relaxed);
            if let Some(saved) = &mut *self.saved.lock() {
                saved.note(number);
            }
        }
        self.buffer.write(&*self.file, first, data)
    }

    pub(super) fn set_len(&self, len: u64) -> io::Result<()> {
        let _writing = self.unsynced.lock();
        self.buffer.flush(&*self.file)?;
        self.file.set_len(len)?;
        self.resize(len);
        Ok(())
    }

    /// Passes what was written so far to the file. Another thread may go on writing.
    pub(super) fn flush_pages(&self) -> io::Result<()> {
        self.buffer.flush_pages(&*self.file)
    }

    pub(super) fn sync_data(&self) -> io::Result<()> {
        self.unsynced.lock().clear();
        if !self.is_durable() {
            return Ok(());
        }
        self.buffer.flush(&*self.file)?;
        self.file.sync_data()?;
        let mut saved = self.saved.lock();
        let synced = saved.as_mut().map(|saved| saved.sync(&self.header()?, &self.sums.read()));
        let Some(Err(error)) = synced else { return Ok(()) };
        tracing::warn!(%error, "could not save checksums; the next start takes longer");
        // The file may name the next commit without having its checksums.
        saved.take().map_or(Ok(()), SavedSums::invalidate)
    }
}

/// Returns the first block of a page; `None` for the header, whose checksums the engine verifies itself.
fn first_block(offset: u64, data: &[u8]) -> io::Result<Option<usize>> {
    let offset = length(offset);
    if offset + data.len() <= BLOCK_BYTES {
        Ok(None)
    } else if offset.is_multiple_of(BLOCK_BYTES) && data.len().is_multiple_of(BLOCK_BYTES) {
        Ok(Some(offset / BLOCK_BYTES))
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidData, "a page does not consist of whole blocks"))
    }
}

fn sum_of(block: &[u8]) -> u32 {
    crate::checksum::append(0, block).max(UNKNOWN + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OpenMode;
    use crate::mem::MemDisk;

    #[test]
    fn no_write_is_lost_while_another_thread_flushes() {
        const BLOCKS: usize = 20_000;
        let file = MemDisk::new().open(Path::new("db"), OpenMode::Create).unwrap();
        let file = &CheckedFile::new(file, Vec::new()).unwrap();
        let offset = |block| (block * BLOCK_BYTES) as u64;
        file.set_len(offset(BLOCKS)).unwrap();
        let write = |first| {
            for block in (first..BLOCKS).step_by(4) {
                file.write(offset(block), &[6; BLOCK_BYTES]).unwrap();
                file.write(offset(block), &[7; BLOCK_BYTES]).unwrap();
                if block % 100 == 1 {
                    file.sync_data().unwrap();
                }
            }
        };
        std::thread::scope(|scope| {
            for first in 1..=4 {
                scope.spawn(move || write(first));
            }
        });
        for block in 1..BLOCKS {
            let mut read = [0; BLOCK_BYTES];
            file.read(offset(block), &mut read).unwrap();
            assert_eq!(read, [7; BLOCK_BYTES]);
        }
    }
}
