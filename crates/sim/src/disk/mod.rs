//! A member's disk: it keeps what was synced, and a random part of the rest after a crash.
//!
//! | what happens | what is left |
//! |---|---|
//! | the process dies ([`SimDisk::kill`]) | everything written, but what was not synced is still not durable |
//! | power goes ([`SimDisk::crash`]) | what was synced; each write after that whole, torn at sectors of 512 bytes, or not at all, in any combination; each name that was not synced, or not |
//! | a fault that was armed ([`SimDisk::arm`]) | as the operating system has it: a failed write may have written whole pages before |
//!
//! The fate of a write depends on its position in the file, not on its turn: the engine issues the
//! writes of a commit in no particular order, but runs have to be repeatable.

mod content;
mod state;

use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use storage::{Disk, File, Lock, OpenMode};

use self::state::State;

/// A disk, as the world uses it.
#[derive(Debug, Default)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

/// A fault that is armed for later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// The machine loses power after this many more syncs, before the next one takes effect.
    CutAtSync(u32),
    /// The sync after this many more fails; its data never becomes durable.
    FailSync(u32),
    /// The sync of a file after this many more fails, and the next process does not notice: its
    /// data can be read until the machine loses power, but no later sync makes it durable unless it
    /// is written again.
    ForgetSync(u32),
    /// The write after this many more fails.
    FailWrite(u32),
    /// The read after this many more fails.
    FailRead(u32),
    /// The disk is full after this many more bytes.
    Full(u64),
}

/// What a crash loses of the data that was not synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Loss {
    /// Lost writes and names, in percent.
    pub lost_percent: u64,
    /// Torn writes among the others, in percent.
    pub torn_percent: u64,
    /// Selects them.
    pub seed: u64,
}

impl SimDisk {
    /// Mounts the disk for a new process. After the next [`Self::kill`] or [`Self::crash`],
    /// operations on the mounted disk and its files have no effect.
    pub fn mount(&self) -> Arc<dyn Disk> {
        let generation = self.state.lock().generation();
        Arc::new(Mount { state: Arc::clone(&self.state), generation })
    }

    /// Ends the process that has mounted the disk.
    pub fn kill(&self) {
        self.state.lock().kill();
    }

    /// Simulates a loss of power. The process must have ended.
    pub fn crash(&self, loss: Loss) {
        self.state.lock().crash(loss);
    }

    /// Arms a fault; there can be one of each kind.
    pub fn arm(&self, fault: DiskFault) {
        self.state.lock().arm(fault);
    }

    /// Disarms all faults, and frees space.
    pub fn disarm(&self) {
        self.state.lock().disarm();
    }

    /// Like [`Self::disarm`], but keeps the count of [`Self::faults_struck`].
    pub fn ease(&self) {
        self.state.lock().ease();
    }

    /// Returns whether an armed fault has cut the power: nothing works until [`Self::crash`].
    pub fn is_cut(&self) -> bool {
        self.state.lock().is_cut()
    }

    /// Returns how many faults have occurred since the last [`Self::disarm`].
    pub fn faults_struck(&self) -> u32 {
        self.state.lock().faults_struck()
    }

    /// Returns a checksum of every name, length and byte that was ever written.
    pub fn digest(&self) -> u64 {
        self.state.lock().digest()
    }

    /// Flips one bit of durable data, selected by `seed`; returns its place, or `None` if there is
    /// no data.
    pub fn flip_bit(&self, seed: u64) -> Option<String> {
        self.state.lock().flip_bit(seed)
    }
}

/// Drops `.` and a leading `/`, so that each file has one name.
fn normal(path: &Path) -> PathBuf {
    path.components().filter(|part| matches!(part, Component::Normal(_))).collect()
}

/// The disk as mounted by one process.
#[derive(Debug)]
struct Mount {
    state: Arc<Mutex<State>>,
    generation: u64,
}

impl Mount {
    fn with<T>(&self, work: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.state.lock();
        state.check_power(self.generation)?;
        work(&mut state)
    }
}

impl Disk for Mount {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let (inode, handle) = self.with(|state| state.open(&normal(path), mode))?;
        let is_writable = mode != OpenMode::Read;
        let mount = Self { state: Arc::clone(&self.state), generation: self.generation };
        Ok(Box::new(OpenFile { mount, inode, handle, is_writable }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.with(|state| state.create_dir_all(&normal(path)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.with(|state| state.rename(&normal(from), &normal(to)))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.with(|state| state.remove_file(&normal(path)))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.with(|state| state.remove_dir(&normal(path)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.with(|state| state.list(&normal(dir)))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.with(|state| Ok(state.exists(&normal(path))))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.with(|state| state.sync_dir(&normal(dir)))
    }

    fn available_bytes(&self, _path: &Path) -> io::Result<u64> {
        self.with(|state| Ok(state.available_bytes()))
    }
}

/// An open file.
#[derive(Debug)]
struct OpenFile {
    mount: Mount,
    inode: u64,
    /// Distinguishes this handle from others of the same file.
    handle: u64,
    is_writable: bool,
}

impl OpenFile {
    fn change<T>(&self, work: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        if self.is_writable {
            self.mount.with(work)
        } else {
            Err(io::ErrorKind::PermissionDenied.into())
        }
    }
}

impl File for OpenFile {
    fn len(&self) -> io::Result<u64> {
        self.mount.with(|state| state.len(self.inode))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(|state| state.set_len(self.inode, len))
    }

    fn read_exact_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.mount.with(|state| state.read(self.inode, offset, out))
    }

    fn read_resident(&self, offset: u64, out: &mut [u8]) -> bool {
        self.mount.with(|state| state.read_resident(self.inode, offset, out)).is_ok()
    }

    fn write_all_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.change(|state| state.write(self.inode, offset, data))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.mount.with(|state| state.sync_data(self.inode))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.change(|state| state.allocate(self.inode, len))
    }

    fn try_lock(&self, _kind: Lock) -> io::Result<bool> {
        self.mount.with(|state| state.try_lock(self.inode, self.handle))
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let mut state = self.mount.state.lock();
        if state.generation() == self.mount.generation {
            state.unlock(self.inode, self.handle);
        }
    }
}

#[cfg(test)]
mod tests;
