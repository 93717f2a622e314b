//! The operating system's disk: at or below `node`, the only file that opens files.

#![expect(clippy::disallowed_types, reason = "the one place that opens files")]

use std::fs::{self, DirBuilder, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use rustix::fs::FlockOperation;
use rustix::io::Errno;

use crate::activity::returned;
use crate::disk::{Disk, File, Lock, OpenMode};
use crate::fault::is_unreadable;

const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

/// The free space of a file system that reports no size, such as ramfs. Sizes of files can be added to it.
const UNLIMITED_BYTES: u64 = 1 << 62;

/// Time between two attempts to open a file while no file descriptor is available.
const DESCRIPTOR_RETRY: Duration = Duration::from_millis(20);
/// Attempts between two warnings about that: ten seconds.
const RETRIES_PER_LINE: u32 = 500;

/// The file systems of this machine.
#[derive(Debug, Default, Clone, Copy)]
pub struct OsDisk;

impl Disk for OsDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let mut options = OpenOptions::new();
        options.read(true).mode(FILE_MODE);
        match mode {
            OpenMode::Read => &mut options,
            OpenMode::ReadWrite => options.write(true),
            OpenMode::Create => options.write(true).create(true),
            OpenMode::CreateNew => options.write(true).create_new(true),
        };
        let file = with_descriptor(|| options.open(path))?;
        // A read that updates the time of access may wait for the file system's journal.
        sys::file::keep_access_time(&file);
        Ok(Box::new(OsFile { file, is_writable: mode != OpenMode::Read, inode: OnceLock::new() }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        returned(fs::rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        returned(fs::remove_file(path))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        returned(fs::remove_dir(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in with_descriptor(|| fs::read_dir(dir))? {
            // Callers look for names of ours, which are all UTF-8.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        fs::exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        returned(with_descriptor(|| fs::File::open(dir))?.sync_all())
    }

    fn available_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(if stat.f_blocks == 0 {
            UNLIMITED_BYTES
        } else {
            stat.f_bavail.saturating_mul(stat.f_frsize)
        })
    }

    fn check_writable(&self, path: &Path) -> io::Result<()> {
        use rustix::fs::{Access, AtFlags, CWD, accessat};
        match accessat(CWD, path, Access::WRITE_OK, AtFlags::EACCESS) {
            Err(errno @ (Errno::ACCESS | Errno::ROFS)) => Err(errno.into()),
            Err(Errno::NOENT) if path.is_symlink() => Err(io::Error::other(
                "it is a link whose target is missing; mount the target, or remove the link",
            )),
            // Some container runtimes forbid the call itself.
            _ => Ok(()),
        }
    }

    fn mode(&self, path: &Path) -> io::Result<u32> {
        Ok(fs::metadata(path)?.permissions().mode() & 0o777)
    }
}

/// Opens a file; while the process or the system has no free file descriptor, waits and tries
/// again.
///
/// This must not stop the member: no data is at risk, and descriptors become free as connections
/// close.
#[expect(
    clippy::disallowed_methods,
    reason = "no descriptor comes by itself, and the caller has nothing else to do"
)]
fn with_descriptor<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut retries = 0;
    loop {
        let opened = open();
        let errno = opened.as_ref().err().and_then(Errno::from_io_error);
        if !matches!(errno, Some(Errno::MFILE | Errno::NFILE)) {
            return returned(opened);
        }
        if retries % RETRIES_PER_LINE == 0 {
            tracing::warn!("no file descriptor is left to open a file with; waiting for one");
        }
        retries += 1;
        thread::sleep(DESCRIPTOR_RETRY);
    }
}

#[derive(Debug)]
struct OsFile {
    file: fs::File,
    is_writable: bool,
    /// Its device and inode number, once they were needed.
    inode: OnceLock<(u64, u64)>,
}

impl OsFile {
    fn flock(&self) -> Result<(), Errno> {
        let operation = if self.is_writable {
            FlockOperation::NonBlockingLockExclusive
        } else {
            FlockOperation::NonBlockingLockShared
        };
        rustix::fs::flock(&self.file, operation)
    }

    fn fcntl_lock(&self) -> Result<(), Errno> {
        match sys::file::lock_handle(&self.file, self.is_writable) {
            // As in etcd, for systems without such locks.
            Err(Errno::INVAL) => self.flock(),
            locked => locked,
        }
    }
}

impl File for OsFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        returned(self.file.set_len(len))
    }

    fn read_exact_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        match returned(self.file.read_exact_at(out, offset)) {
            // Callers take this error for damage, and one that passes must not cause a repair.
            Err(error) if is_unreadable(&error) => self.file.read_exact_at(out, offset),
            read => read,
        }
    }

    fn read_resident(&self, offset: u64, out: &mut [u8]) -> bool {
        sys::file::read_resident(&self.file, offset, out)
    }

    fn write_all_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        returned(self.file.write_all_at(data, offset))
    }

    fn sync_data(&self) -> io::Result<()> {
        returned(self.file.sync_data())
    }

    fn start_writeback(&self) {
        sys::file::start_writeback(&self.file);
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        if len == 0 {
            return Ok(());
        }
        loop {
            match returned(sys::file::allocate(&self.file, len)) {
                Ok(()) => return Ok(()),
                Err(Errno::INTR) => {}
                // Not every file system can reserve space; a sparse file is the next best.
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                    let extended = self.len()?.max(len);
                    return self.set_len(extended);
                }
                Err(errno) => return Err(errno.into()),
            }
        }
    }

    fn has_name(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.nlink() > 0)
    }

    fn is_at(&self, path: &Path) -> io::Result<bool> {
        let inode = |file: fs::Metadata| (file.dev(), file.ino());
        let own = if let Some(own) = self.inode.get() {
            *own
        } else {
            let own = inode(self.file.metadata()?);
            *self.inode.get_or_init(|| own)
        };
        match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            named => Ok(inode(named?) == own),
        }
    }

    fn may_be_open_elsewhere(&self) -> bool {
        !sys::file::is_only_handle(&self.file)
    }

    fn try_lock(&self, kind: Lock) -> io::Result<bool> {
        let locked = match kind {
            Lock::Flock => self.flock(),
            Lock::Fcntl => self.fcntl_lock(),
        };
        match locked {
            Ok(()) => Ok(true),
            Err(Errno::AGAIN | Errno::ACCESS) => Ok(false),
            // No member runs on a file system without locks, but backups may be there.
            Err(Errno::NOLCK | Errno::OPNOTSUPP | Errno::NOSYS) if !self.is_writable => Ok(true),
            Err(errno) => Err(errno.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_files_and_directories_belong_to_the_owner_alone() {
        let dir = tempfile::tempdir().unwrap();
        let nested = dir.path().join("a/b");
        OsDisk.create_dir_all(&nested).unwrap();
        OsDisk.create_dir_all(&nested).unwrap();
        OsDisk.open(&nested.join("f"), OpenMode::CreateNew).unwrap();
        assert_eq!(OsDisk.mode(&dir.path().join("a")).unwrap(), 0o700);
        assert_eq!(OsDisk.mode(&nested.join("f")).unwrap(), 0o600);
        let again = OsDisk.open(&nested.join("f"), OpenMode::CreateNew).unwrap_err();
        assert_eq!(again.kind(), io::ErrorKind::AlreadyExists);
    }

    #[test]
    fn a_file_is_opened_once_there_is_a_descriptor_for_it() {
        let mut errors = vec![Errno::NFILE, Errno::MFILE];
        let opened = with_descriptor(|| errors.pop().map_or(Ok(()), |errno| Err(errno.into())));
        assert!(opened.is_ok() && errors.is_empty());
        let missing = with_descriptor(|| Err::<(), _>(Errno::NOENT.into())).unwrap_err();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn allocated_space_reads_as_zeros_and_never_shrinks_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = OsDisk.open(&dir.path().join("f"), OpenMode::Create).unwrap();
        file.write_all_at(0, b"head").unwrap();
        file.allocate(4096).unwrap();
        let mut read = [1; 8];
        file.read_exact_at(0, &mut read).unwrap();
        assert_eq!(&read, b"head\0\0\0\0");
        file.allocate(10).unwrap();
        assert_eq!(file.len().unwrap(), 4096);
        let end = file.read_exact_at(4092, &mut read).unwrap_err();
        assert_eq!(end.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn a_writers_lock_excludes_all_other_handles_until_it_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let open = |mode| OsDisk.open(&path, mode).unwrap();
        for kind in [Lock::Flock, Lock::Fcntl] {
            let writer = open(OpenMode::Create);
            assert!(writer.try_lock(kind).unwrap());
            // Closing one of these must not end the lock.
            for mode in [OpenMode::Read, OpenMode::ReadWrite, OpenMode::Read] {
                assert!(!open(mode).try_lock(kind).unwrap());
            }
            drop(writer);
            let readers = [open(OpenMode::Read), open(OpenMode::Read)];
            assert!(readers.iter().all(|reader| reader.try_lock(kind).unwrap()));
            assert!(!open(OpenMode::ReadWrite).try_lock(kind).unwrap());
        }
    }

    /// NFS carries out one kind as the other, so a file with both would lock itself out.
    #[test]
    fn a_lock_is_of_one_kind_only() {
        let dir = tempfile::tempdir().unwrap();
        let open = || OsDisk.open(&dir.path().join("f"), OpenMode::Create).unwrap();
        let (first, second) = (open(), open());
        assert!(first.try_lock(Lock::Flock).unwrap() && second.try_lock(Lock::Fcntl).unwrap());
    }

    #[test]
    fn a_file_has_a_name_until_the_last_one_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (path, copy) = (dir.path().join("f"), dir.path().join("copy"));
        let file = OsDisk.open(&path, OpenMode::Create).unwrap();
        fs::hard_link(&path, &copy).unwrap();
        OsDisk.remove_file(&path).unwrap();
        assert!(file.has_name().unwrap());
        OsDisk.remove_file(&copy).unwrap();
        assert!(!file.has_name().unwrap());
    }

    #[test]
    fn a_file_is_not_at_a_path_that_names_another_one() {
        let dir = tempfile::tempdir().unwrap();
        let (path, aside) = (dir.path().join("f"), dir.path().join("aside"));
        let file = OsDisk.open(&path, OpenMode::Create).unwrap();
        assert!(file.is_at(&path).unwrap());
        OsDisk.rename(&path, &aside).unwrap();
        assert!(!file.is_at(&path).unwrap() && file.is_at(&aside).unwrap());
        OsDisk.open(&path, OpenMode::Create).unwrap();
        assert!(!file.is_at(&path).unwrap());
    }

    #[test]
    fn names_are_listed_in_order() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["b", "a", "c"] {
            OsDisk.open(&dir.path().join(name), OpenMode::Create).unwrap();
        }
        OsDisk.rename(&dir.path().join("c"), &dir.path().join("0")).unwrap();
        OsDisk.remove_file(&dir.path().join("b")).unwrap();
        OsDisk.sync_dir(dir.path()).unwrap();
        assert_eq!(OsDisk.list(dir.path()).unwrap(), ["0", "a"]);
        assert!(OsDisk.available_bytes(dir.path()).unwrap() > 0);
    }

    #[test]
    fn a_file_system_without_a_size_is_not_full() {
        assert_eq!(OsDisk.available_bytes(Path::new("/proc")).unwrap(), UNLIMITED_BYTES);
    }
}
