//! The machine's files for a dry run: each change fails with [`first_change`], and no lock is
//! taken. A file that the start opens for writing has to be writable, but is opened for reading.

use std::io;
use std::path::Path;

use storage::{Disk, File, Lock, OpenMode, OsDisk};

use crate::dry_run::first_change;

/// Bytes that the search for the end of a log reads at a time.
const CHUNK_BYTES: usize = 64 << 10;

#[derive(Debug, Clone, Copy)]
pub(super) struct ReadOnlyDisk {
    /// Whether another process appends to the log.
    pub(super) has_writer: bool,
}

impl Disk for ReadOnlyDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        match mode {
            OpenMode::Read => {}
            OpenMode::ReadWrite => OsDisk.check_writable(path)?,
            OpenMode::Create | OpenMode::CreateNew => return first_change(),
        }
        let file = OsDisk.open(path, OpenMode::Read)?;
        let is_growing = self.has_writer && path.extension().is_some_and(|it| it == "wal");
        let visible_bytes = if is_growing { written_bytes(&*file)? } else { u64::MAX };
        Ok(Box::new(ReadOnlyFile { file, visible_bytes }))
    }

    fn create_dir_all(&self, _path: &Path) -> io::Result<()> {
        first_change()
    }

    fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        first_change()
    }

    fn remove_file(&self, _path: &Path) -> io::Result<()> {
        first_change()
    }

    fn remove_dir(&self, _path: &Path) -> io::Result<()> {
        first_change()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        OsDisk.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        OsDisk.exists(path)
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn available_bytes(&self, path: &Path) -> io::Result<u64> {
        OsDisk.available_bytes(path)
    }

    fn check_writable(&self, path: &Path) -> io::Result<()> {
        OsDisk.check_writable(path)
    }

    fn mode(&self, path: &Path) -> io::Result<u32> {
        OsDisk.mode(path)
    }
}

/// Returns the length of a segment without the zeros of its unused part.
///
/// A reader must not see what is appended later. For example, it finds zeros at 1 MB, and takes
/// them for the end. It then checks that only zeros follow, but etcd has reached 2 MB by now. That
/// would look like a hole in the log.
fn written_bytes(file: &dyn File) -> io::Result<u64> {
    let zeros = vec![0; CHUNK_BYTES];
    let mut buffer = zeros.clone();
    let mut end = file.len()?;
    while end > 0 {
        let chunk = &mut buffer[..at_most(end, CHUNK_BYTES)];
        end -= chunk.len() as u64;
        file.read_exact_at(end, chunk)?;
        if !zeros.starts_with(chunk) {
            let last = chunk.iter().rposition(|byte| *byte != 0).expect("not all are zeros");
            return Ok(end + last as u64 + 1);
        }
    }
    Ok(0)
}

fn at_most(bytes: u64, bytes_max: usize) -> usize {
    usize::try_from(bytes).map_or(bytes_max, |bytes| bytes.min(bytes_max))
}

#[derive(Debug)]
struct ReadOnlyFile {
    file: Box<dyn File>,
    /// The rest reads as zeros.
    visible_bytes: u64,
}

impl File for ReadOnlyFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, _len: u64) -> io::Result<()> {
        first_change()
    }

    fn read_exact_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(offset, out)?;
        let visible = at_most(self.visible_bytes.saturating_sub(offset), out.len());
        out[visible..].fill(0);
        Ok(())
    }

    fn write_all_at(&self, _offset: u64, _data: &[u8]) -> io::Result<()> {
        first_change()
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, _len: u64) -> io::Result<()> {
        first_change()
    }

    fn try_lock(&self, _kind: Lock) -> io::Result<bool> {
        Ok(true)
    }
}
