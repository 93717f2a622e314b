//! The checksums of all blocks, in a file beside the database. Written at a clean shutdown, so that
//! the next start can verify the database with one sequential read. Layout: `docs/formats/checkpoint.md`.
//!
//! They are valid only for exactly the file of which they were taken. The engine's header
//! identifies it: it names the last commit and contains a checksum of its root, which covers all
//! other pages. Opening the database for writing changes the header.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};

use super::checked::{BLOCK_BYTES, Blocks};
use crate::datadir::replace_file;
use crate::disk::{Disk, OpenMode};
use crate::fault::{Fault, OrFault};
use crate::length;

const MAGIC: [u8; 8] = *b"qrt sums";
const VERSION: u32 = 1;
/// Magic number, version, and the checksum of the rest.
const HEAD_BYTES: usize = 16;
/// The part of the engine's header that identifies the last commit.
const ENGINE_HEADER_BYTES: usize = 320;

/// Returns the path of the checksums for the database at `path`.
pub(super) fn path_for(path: &Path) -> PathBuf {
    path.with_added_extension("sums")
}

/// Saves the checksums of the database at `path`, which must not be written to any more.
pub(super) fn save(disk: &dyn Disk, path: &Path, blocks: &Blocks) -> Result<(), Fault> {
    let sums = blocks.sums();
    let mut content = engine_header(disk, path)?.to_vec();
    content.reserve_exact(sums.len() * size_of::<u32>());
    for sum in sums {
        content.put_u32_le(sum);
    }
    let mut head = MAGIC.to_vec();
    head.put_u32_le(VERSION);
    head.put_u32_le(crc32c::crc32c(&content));
    let target = path_for(path);
    replace_file(disk, &target, |file| {
        file.write_all_at(0, &head)?;
        file.write_all_at(HEAD_BYTES as u64, &content)
    })
}

/// Loads the checksums of the database at `path`; `None` if there are none, or if they are of
/// another state.
pub(super) fn load(disk: &dyn Disk, path: &Path) -> Result<Option<Arc<Blocks>>, Fault> {
    let saved = path_for(path);
    if !disk.exists(&saved).or_fault("look for", &saved)? {
        return Ok(None);
    }
    let file = disk.open(&saved, OpenMode::Read).or_fault("open", &saved)?;
    let database = disk.open(path, OpenMode::Read).or_fault("open", path)?;
    let blocks = length(database.len().or_fault("measure", path)?).div_ceil(BLOCK_BYTES);
    let expected = HEAD_BYTES + ENGINE_HEADER_BYTES + blocks * size_of::<u32>();
    if length(file.len().or_fault("measure", &saved)?) != expected {
        return Ok(None);
    }
    let mut bytes = vec![0; expected];
    file.read_exact_at(0, &mut bytes).or_fault("read", &saved)?;
    let (mut head, content) = bytes.split_at(HEAD_BYTES);
    let is_ours = head.copy_to_bytes(MAGIC.len())[..] == MAGIC && head.get_u32_le() == VERSION;
    if !is_ours || head.get_u32_le() != crc32c::crc32c(content) {
        tracing::warn!(path = %saved.display(), "the saved sums are damaged; checking the whole database");
        return Ok(None);
    }
    let (header, mut sums) = content.split_at(ENGINE_HEADER_BYTES);
    if header != engine_header(disk, path)? {
        return Ok(None);
    }
    let sums = (0..blocks).map(|_| sums.get_u32_le()).collect();
    Ok(Some(Arc::new(Blocks::of_sums(sums))))
}

fn engine_header(disk: &dyn Disk, path: &Path) -> Result<[u8; ENGINE_HEADER_BYTES], Fault> {
    let mut header = [0; ENGINE_HEADER_BYTES];
    let file = disk.open(path, OpenMode::Read).or_fault("open", path)?;
    file.read_exact_at(0, &mut header).or_fault("read", path)?;
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mem::MemDisk;

    #[test]
    fn saved_sums_have_the_bytes_that_are_documented() {
        let disk = MemDisk::new();
        let path = Path::new("/db");
        disk.insert(path, vec![7; BLOCK_BYTES + 1]);
        save(&disk, path, &Blocks::of_sums(vec![1, 0x0102_0304])).unwrap();
        let bytes = disk.contents(&path_for(path)).unwrap();
        assert_eq!(bytes, include_bytes!("../../testdata/backend/db.sums"));
        assert_eq!(load(&disk, path).unwrap().unwrap().sums(), [1, 0x0102_0304]);
    }
}
