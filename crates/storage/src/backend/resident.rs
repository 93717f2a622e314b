//! Finds a record without waiting for the disk, if the kernel's page cache has its pages.
//!
//! Handing a read to another thread costs more than the read itself. Each page must match the
//! checksum in its parent. If anything is missing or wrong, the caller uses a cursor, which waits
//! for the disk and reports damage.

use std::sync::Arc;

use parking_lot::Mutex;

use super::checked::CheckedFile;
use super::pages::{Link, Page};
use super::write_buffer::BLOCK_BYTES;

/// Reading or decompressing more would delay the other work of the caller's thread.
pub(super) const BYTES_MAX: usize = 64 << 10;
/// Branches that stay in memory, 1 MiB in all. Nearly every search needs those near the root.
const BRANCHES: usize = 256;

/// The branches that were read last, in slots by their checksums. A checksum names the same content in every commit.
#[derive(Debug)]
pub(super) struct Branches(Vec<Mutex<Option<Branch>>>);

#[derive(Debug)]
struct Branch {
    checksum: u128,
    bytes: Arc<Vec<u8>>,
}

impl Default for Branches {
    fn default() -> Self {
        Self((0..BRANCHES).map(|_| Mutex::default()).collect())
    }
}

impl Branches {
    /// Passes the stored value of `key` in the tree below `link` to `decode`.
    pub(super) fn find<T>(
        &self,
        file: &CheckedFile,
        mut link: Link,
        key: &[u8],
        decode: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Option<T> {
        loop {
            let bytes = self.read(file, link)?;
            let page = Page::parse(&bytes)?;
            let position = page.search(key)?;
            if page.is_leaf {
                return if page.key(position)? == key {
                    decode(page.value(position)?)
                } else {
                    None
                };
            }
            link = page.child(position)?;
        }
    }

    fn read(&self, file: &CheckedFile, link: Link) -> Option<Arc<Vec<u8>>> {
        if let Some(branch) = self.get(link) {
            return Some(branch);
        }
        let mut bytes = vec![0; usize::try_from(link.bytes).ok().filter(|it| *it <= BYTES_MAX)?];
        if !file.read_resident(link.offset, &mut bytes) {
            return None;
        }
        let bytes = Arc::new(bytes);
        let page = Page::parse(&bytes).filter(|page| page.checksum() == Some(link.checksum))?;
        if !page.is_leaf {
            self.insert(link, &bytes);
        }
        Some(bytes)
    }

    /// Returns the branch at `link` if it is in memory.
    pub(super) fn get(&self, link: Link) -> Option<Arc<Vec<u8>>> {
        let slot = self.slot(link).lock();
        slot.as_ref().filter(|it| it.checksum == link.checksum).map(|it| Arc::clone(&it.bytes))
    }

    /// Offers the verified branch at `link`.
    pub(super) fn insert(&self, link: Link, bytes: &Arc<Vec<u8>>) {
        if bytes.len() == BLOCK_BYTES {
            let branch = Branch { checksum: link.checksum, bytes: Arc::clone(bytes) };
            *self.slot(link).lock() = Some(branch);
        }
    }

    fn slot(&self, link: Link) -> &Mutex<Option<Branch>> {
        &self.0[(link.checksum % BRANCHES as u128) as usize]
    }
}
