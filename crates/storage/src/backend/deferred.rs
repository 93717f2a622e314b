//! The engine's file, whose changes can be kept in memory.
//!
//! The engine writes whenever it opens a file: it marks the file as in use, and repairs it after a
//! crash. Until [`DeferredFile::release`] these changes are visible to the engine only, so a file
//! can be read on a full or read-only disk, and a start that is refused leaves it as it was. The
//! changes are a few pages and the map of free pages.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use redb::{BackendError, StorageBackend};

use super::checked::{ChangedBlock, CheckedFile};
use crate::length;

/// A file, and the changes that have not reached it. Clones share both.
#[derive(Debug, Clone)]
pub(super) struct DeferredFile {
    pub(super) file: Arc<CheckedFile>,
    /// In the engine's order, on which its recovery after a crash depends.
    changes: Arc<RwLock<Vec<Change>>>,
    is_released: Arc<AtomicBool>,
    /// The first damaged block that a read has met. The backend refuses all work after it.
    pub(super) damage: Arc<OnceLock<ChangedBlock>>,
}

#[derive(Debug)]
enum Change {
    Write { offset: u64, data: Vec<u8> },
    SetLen(u64),
    Sync,
}

impl DeferredFile {
    /// Wraps `file`. If it `is_released`, changes go to it from the beginning.
    pub(super) fn new(file: Arc<CheckedFile>, is_released: bool) -> Self {
        Self {
            file,
            changes: Arc::default(),
            damage: Arc::default(),
            is_released: Arc::new(is_released.into()),
        }
    }

    /// Makes the changes so far, and lets later ones through. No other thread may use the file
    /// during the call, nor any after an error.
    pub(super) fn release(&self) -> io::Result<()> {
        let changes = self.changes.read();
        for change in changes.iter() {
            match change {
                Change::Write { offset, data } => self.file.write(*offset, data)?,
                Change::SetLen(len) => self.file.set_len(*len)?,
                Change::Sync => self.file.sync_data()?,
            }
        }
        drop(changes);
        self.is_released.store(true, Ordering::Release);
        *self.changes.write() = Vec::new();
        Ok(())
    }

    /// Keeps all further changes in memory again, such as those of the engine on closing.
    pub(super) fn seal(&self) {
        self.is_released.store(false, Ordering::Release);
    }

    /// Returns the same file, except that damage in it does not stop the engine.
    pub(super) fn for_scrub(&self) -> Self {
        Self { damage: Arc::default(), ..self.clone() }
    }

    /// Returns whether the file itself has all pages at `place`, so that one call can read them.
    pub(super) fn is_stored(&self, place: Range<u64>) -> bool {
        let is_deferred = self.changes.read().iter().any(|change| match change {
            Change::Write { offset, data } => {
                *offset < place.end && place.start < offset + data.len() as u64
            }
            Change::SetLen(len) => *len < place.end,
            Change::Sync => false,
        });
        !is_deferred && !self.file.is_buffered(place)
    }

    fn read_stored(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out).inspect_err(|error| {
            if let Some(block) = ChangedBlock::within(error) {
                self.damage.get_or_init(|| block);
            }
        })
    }

    fn is_released(&self) -> bool {
        self.is_released.load(Ordering::Acquire)
    }

    pub(super) fn len(&self) -> u64 {
        self.changes.read().iter().fold(self.file.len(), |len, change| match change {
            Change::Write { offset, data } => len.max(offset + data.len() as u64),
            Change::SetLen(len) => *len,
            Change::Sync => len,
        })
    }

    pub(super) fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if self.is_released() {
            return self.read_stored(offset, out);
        }
        let (start, end) = (offset, offset.saturating_add(out.len() as u64));
        if end > self.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // The position in `out` that is nearest to an offset of the file.
        let within = |offset: u64| length(offset.clamp(start, end) - start);
        let (stored, beyond) = out.split_at_mut(within(self.file.len()));
        // A page that was written may replace a free one, whose checksum can be wrong.
        let is_replaced = self.changes.read().iter().any(|change| {
            matches!(change, Change::Write { offset, data } if *offset <= start && end <= offset + data.len() as u64)
        });
        if !stored.is_empty() && !is_replaced {
            self.read_stored(start, stored)?;
        }
        beyond.fill(0);
        for change in self.changes.read().iter() {
            match change {
                Change::Write { offset, data } => {
                    let part = &mut out[within(*offset)..within(offset + data.len() as u64)];
                    if !part.is_empty() {
                        let skipped = length(start.saturating_sub(*offset));
                        part.copy_from_slice(&data[skipped..skipped + part.len()]);
                    }
                }
                Change::SetLen(len) => out[within(*len)..].fill(0),
                Change::Sync => {}
            }
        }
        Ok(())
    }
}

impl StorageBackend for DeferredFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(Self::len(self))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(Self::read(self, offset, out)?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if self.is_released() {
            return Ok(self.file.write(offset, data)?);
        }
        self.changes.write().push(Change::Write { offset, data: data.to_vec() });
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        if self.is_released() {
            return Ok(self.file.set_len(len)?);
        }
        self.changes.write().push(Change::SetLen(len));
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        if self.is_released() {
            return Ok(self.file.sync_data()?);
        }
        self.changes.write().push(Change::Sync);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;

    use super::*;
    use crate::disk::{Disk as _, OpenMode};
    use crate::mem::MemDisk;

    proptest! {
        #[test]
        fn changes_are_read_back_and_reach_the_file_only_when_released(
            stored in prop::collection::vec(1_u8.., 0..40),
            changes in prop::collection::vec((0_usize..60, prop::collection::vec(1_u8.., 0..20)), 0..8),
        ) {
            let (disk, path) = (MemDisk::new(), Path::new("db"));
            disk.insert(path, stored.clone());
            let file = disk.open(path, OpenMode::ReadWrite).unwrap();
            let file = DeferredFile::new(Arc::new(CheckedFile::new(file, Vec::new()).unwrap()), false);
            let mut expected = stored.clone();
            for (offset, data) in changes {
                if data.len() < 4 {
                    file.set_len(offset as u64).unwrap();
                    expected.resize(offset, 0);
                } else {
                    file.write(offset as u64, &data).unwrap();
                    expected.resize(expected.len().max(offset + data.len()), 0);
                    expected[offset..offset + data.len()].copy_from_slice(&data);
                }
            }
            for start in 0..expected.len() {
                let expected = &expected[start..expected.len().min(start + 9)];
                let mut found = vec![0xff; expected.len()];
                file.read(start as u64, &mut found).unwrap();
                prop_assert_eq!(found, expected);
            }
            prop_assert!(file.read(expected.len() as u64, &mut [0]).is_err());
            prop_assert_eq!(disk.contents(path), Some(stored));
            file.release().unwrap();
            prop_assert_eq!(disk.contents(path), Some(expected));
        }
    }
}
