//! etcd's database file, the format of every snapshot and backup: a bbolt image, version 2.
//!
//! [`reader`] reads any such file and trusts nothing in it; [`writer`] makes an image of known length in one sequential
//! pass. Buckets hold pairs; what they mean is not known here. Layout: `docs/formats/bbolt.md`.

mod check;
mod emit;
mod entries;
mod grow;
mod page;
pub mod reader;
#[cfg(test)]
mod tests;
pub mod writer;

use std::path::Path;

use crate::disk::{Disk, OpenMode};
use crate::fault::{Fault, OrFault};

pub use check::{Summary, check_image};
pub use reader::{Bolt, Bucket};
pub use writer::{Layout, Planner, UnfinishedImage, Writer};

/// Returns whether the file at `path` says that it is such a database.
pub fn is_database(disk: &dyn Disk, path: &Path) -> Result<bool, Fault> {
    let file = disk.open(path, OpenMode::Read).or_fault("open", path)?;
    let mut head = [0; page::HEADER_BYTES + size_of::<u32>()];
    if file.len().or_fault("measure", path)? < head.len() as u64 {
        return Ok(false);
    }
    file.read_exact_at(0, &mut head).or_damage(path, crate::remedy::FILE)?;
    Ok(is_head(&head))
}

/// Returns whether a file that begins with `head` says that it is such a database.
pub fn is_head(head: &[u8]) -> bool {
    let meta = head.get(page::HEADER_BYTES..).unwrap_or_default();
    meta.starts_with(&page::MAGIC.to_le_bytes())
}
