//! The disk as the core sees it: a directory tree of byte files.
//!
//! Everything at or below `node` does its input and output through [`Disk`]. The same code
//! therefore runs on the operating system ([`crate::os::OsDisk`]) and on the simulator's disk,
//! which loses, tears and reorders unsynced writes, flips bits and fills up.
//!
//! Contract of all implementations: a write is durable once [`File::sync_data`] on that file has
//! returned; a created, renamed or removed name is durable once [`Disk::sync_dir`] on its directory
//! has returned. Nothing else is promised after a crash. After a failed `sync_data` the unsynced
//! data must be considered lost: callers stop and never retry.

use std::fmt::Debug;
use std::io;
use std::path::Path;

/// How [`Disk::open`] opens a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// For reading; the file must exist.
    Read,
    /// For reading and writing; the file must exist.
    ReadWrite,
    /// For reading and writing; creates an empty file if it is missing.
    Create,
    /// For reading and writing; fails with `AlreadyExists` if the file exists.
    CreateNew,
}

/// The kind of a lock. A file gets the one that etcd takes on it, so that each excludes the other,
/// and never both for writing: on NFS they conflict even within a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lock {
    /// A `flock`, for databases.
    Flock,
    /// An `fcntl` lock of the open file description, for log segments.
    Fcntl,
}

/// A tree of files.
pub trait Disk: Send + Sync + Debug {
    /// Opens `path` by `mode`. New files get mode 0600.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>>;
    /// Creates `path` and missing parents with mode 0700; succeeds if it exists.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Renames `from` to `to`, replacing a file there.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes one file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes an empty directory.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;
    /// Lists the names (not paths) in `dir`, ascending.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Returns whether `path` exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Makes the names in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Returns how many bytes can still be written to the file system of `path`.
    fn available_bytes(&self, path: &Path) -> io::Result<u64>;
    /// Fails if `path` exists and this process cannot write to it. Changes nothing.
    fn check_writable(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Returns the permission bits of `path`; 0700 on a disk without permissions.
    fn mode(&self, path: &Path) -> io::Result<u32> {
        self.exists(path)?.then_some(0o700).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

/// An open file. Methods take `&self`: callers order their own reads and writes.
pub trait File: Send + Sync + Debug {
    /// Returns the length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Returns whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Cuts or zero-extends the file to `len` bytes.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Fills `out` from `offset`; fails with `UnexpectedEof` if the file is too short.
    fn read_exact_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;
    /// Fills `out` from `offset` if the page cache has all of it, and returns whether it did.
    fn read_resident(&self, _offset: u64, _out: &mut [u8]) -> bool {
        false
    }
    /// Writes all of `data` at `offset`.
    fn write_all_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    /// Makes written data and the length durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Lets the disk begin with what was written, so that a later sync has less to wait for. Promises nothing.
    fn start_writeback(&self) {}
    /// Reserves space for `len` bytes and extends the file to it with zeros.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Returns whether the file still has a name, hard links included. True on a disk that does
    /// not know.
    fn has_name(&self) -> io::Result<bool> {
        Ok(true)
    }
    /// Returns whether `path` names this very file. True on a disk that does not know.
    fn is_at(&self, _path: &Path) -> io::Result<bool> {
        Ok(true)
    }
    /// Returns whether another handle of any process may have the file open.
    fn may_be_open_elsewhere(&self) -> bool {
        true
    }
    /// Takes a lock that is held until the file is dropped: a shared one if the file is open for
    /// reading only, else an exclusive one. False if the lock of another handle prevents it.
    fn try_lock(&self, kind: Lock) -> io::Result<bool>;
}
