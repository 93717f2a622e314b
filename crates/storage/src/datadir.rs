//! The data directory: etcd's layout, with private permissions, locked against a second process.
//!
//! | path | content |
//! |---|---|
//! | `<data-dir>/member/wal` | the log, unless it has its own directory |
//! | `<data-dir>/member/snap` | the backend, snapshot files, databases being received |
//! | `<data-dir>/member/lock` | locked while a process uses the directory |
//! | `<data-dir>/member.damaged` | the files that the last repair has replaced; those of a log with its own directory, and those on another file system, are below their directory |
//! | `<data-dir>/repair` | the journal of repairs |
//! | `<data-dir>/standby`, `member.before-*` | a replica's state; its files from before a promotion |
//!
//! etcd's procedures remove `member`, and then expect an empty directory. So the last three rows
//! move into `member` when their repair or promotion has ended. Until then they stay outside, where
//! they survive an exchange of `member`, and where an earlier release finds them after a rollback.

use std::io;
use std::path::{Path, PathBuf};

use crate::disk::{Disk, File, Lock, OpenMode};
use crate::fault::{Fault, OrFault};

/// Permission bits that no directory of ours should have: those of group and others.
const FOREIGN_BITS: u32 = 0o077;

const JOURNAL: &str = "repair";
const STANDBY: &str = "standby";
const DAMAGED: &str = "member.damaged";
const BEFORE_PROMOTION: &str = "member.before-";

/// A data directory. Its lock is held until the value is dropped.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    wal: PathBuf,
    snap: PathBuf,
    lock: Option<Box<dyn File>>,
}

/// Where the files of one directory are set aside.
#[derive(Debug)]
pub struct Aside {
    /// The directory.
    pub from: PathBuf,
    /// The usual place.
    pub beside: PathBuf,
    /// The place if the usual one is on another file system.
    pub within: PathBuf,
    /// The place after the repair has ended.
    pub settled: PathBuf,
}

impl DataDir {
    /// Names the parts of the data directory `root`, whose log is in `wal` if given.
    pub fn locate(root: &Path, wal: Option<&Path>) -> Self {
        let wal = wal.map_or_else(|| root.join("member/wal"), Path::to_owned);
        Self { root: root.to_owned(), wal, snap: root.join("member/snap"), lock: None }
    }

    /// Takes the lock for a use by `mode`, if there is a file for it. Changes nothing.
    pub fn lock(&mut self, disk: &dyn Disk, mode: OpenMode) -> Result<(), Fault> {
        let path = self.lock_path();
        if disk.exists(&path).or_fault("look for", &path)? {
            self.lock = Some(open_locked(disk, &path, mode, Lock::Flock)?);
        }
        Ok(())
    }

    /// Lists the directories and files that a member writes to. Some may not exist yet.
    pub fn written_paths(&self, disk: &dyn Disk) -> Result<Vec<PathBuf>, Fault> {
        let mut paths = vec![self.member(), self.snap.clone(), self.database(), self.wal.clone()];
        paths.extend(crate::wal::last_segment(disk, &self.wal)?);
        Ok(paths)
    }

    /// Creates what is missing, takes the lock unless it is held, and removes temporary files that
    /// a crash left behind. The log's directory is created together with the log, not here.
    pub fn prepare(&mut self, disk: &dyn Disk) -> Result<(), Fault> {
        create_dir_all(disk, &self.snap)?;
        // They may exist from an earlier start that crashed before their names were durable.
        for dir in [&self.root, &self.member(), &self.snap] {
            sync_directory_name(disk, dir)?;
            warn_if_open_to_others(disk, dir)?;
        }
        if self.lock.is_none() {
            self.lock = Some(open_locked(disk, &self.lock_path(), OpenMode::Create, Lock::Flock)?);
        }
        remove_leftovers(disk, &self.snap)
    }

    /// [`Self::locate`] and [`Self::prepare`], for a directory that is to be filled.
    pub fn open(disk: &dyn Disk, root: &Path, wal: Option<&Path>) -> Result<Self, Fault> {
        let mut data_dir = Self::locate(root, wal);
        data_dir.prepare(disk)?;
        Ok(data_dir)
    }

    fn lock_path(&self) -> PathBuf {
        self.root.join("member/lock")
    }

    /// Returns the path of the journal while a repair is pending.
    pub fn pending_journal(&self) -> PathBuf {
        self.root.join(JOURNAL)
    }

    /// Returns the path of the journal at other times.
    pub fn settled_journal(&self) -> PathBuf {
        self.member().join(JOURNAL)
    }

    /// Returns the path at which the journal is now.
    pub fn journal(&self, disk: &dyn Disk) -> Result<PathBuf, Fault> {
        self.find(disk, JOURNAL)
    }

    /// Returns the directory that etcd's procedures take for all of a member's state.
    pub fn member(&self) -> PathBuf {
        self.root.join("member")
    }

    /// If a file is in both places, an earlier release may have written the outer one since.
    fn find(&self, disk: &dyn Disk, name: &str) -> Result<PathBuf, Fault> {
        let (outer, inner) = (self.root.join(name), self.member().join(name));
        let exists = |path: &Path| disk.exists(path).or_fault("look for", path);
        Ok(if exists(&inner)? && !exists(&outer)? { inner } else { outer })
    }

    /// Moves the files that a repair has set aside into `member`.
    pub fn settle_repair(&self, disk: &dyn Disk) -> Result<(), Fault> {
        self.settle(disk, DAMAGED)
    }

    /// Moves what a promotion has left into `member`.
    pub fn settle_promotion(&self, disk: &dyn Disk) -> Result<(), Fault> {
        for name in disk.list(&self.root).or_fault("list", &self.root)? {
            if name.starts_with(BEFORE_PROMOTION) {
                self.settle(disk, &name)?;
            } else if name == STANDBY {
                rename(disk, &self.root.join(STANDBY), &self.member().join(STANDBY))?;
            }
        }
        Ok(())
    }

    /// Moves single files, because the target may exist. After a crash, the next call goes on.
    fn settle(&self, disk: &dyn Disk, name: &str) -> Result<(), Fault> {
        let outer = self.root.join(name);
        if !disk.exists(&outer).or_fault("look for", &outer)? {
            return Ok(());
        }
        for part in disk.list(&outer).or_fault("list", &outer)? {
            let (from, to) = (outer.join(&part), self.member().join(name).join(&part));
            for file in disk.list(&from).or_fault("list", &from)? {
                create_dir_all(disk, &to)?;
                rename(disk, &from.join(&file), &to.join(&file))?;
            }
            remove_dir(disk, &from)?;
        }
        remove_dir(disk, &outer)
    }

    /// Returns where a repair keeps the files of [`Self::wal`] and of [`Self::snap`].
    pub fn damaged(&self) -> [Aside; 2] {
        self.aside(DAMAGED)
    }

    /// Returns the path of a replica's state.
    pub fn standby(&self, disk: &dyn Disk) -> Result<PathBuf, Fault> {
        self.find(disk, STANDBY)
    }

    /// Like [`Self::damaged`], for the files of a replica that has joined the promoted `cluster`.
    pub fn before_promotion(&self, cluster: u64) -> [Aside; 2] {
        self.aside(&format!("{BEFORE_PROMOTION}{cluster:x}"))
    }

    fn aside(&self, name: &str) -> [Aside; 2] {
        let aside = |from: &Path, part: &str| Aside {
            from: from.to_owned(),
            beside: self.root.join(name).join(part),
            within: from.join(name),
            settled: self.member().join(name).join(part),
        };
        let mut wal = aside(&self.wal, "wal");
        if self.wal != self.root.join("member/wal") {
            wal.beside.clone_from(&wal.within);
        }
        [wal, aside(&self.snap, "snap")]
    }

    /// Returns whether a repair or a promotion has set files aside.
    pub fn has_files_aside(&self, disk: &dyn Disk) -> Result<bool, Fault> {
        if !disk.exists(&self.root).or_fault("look for", &self.root)? {
            return Ok(false);
        }
        let names = disk.list(&self.root).or_fault("list", &self.root)?;
        Ok(names.iter().any(|name| name == DAMAGED || name.starts_with(BEFORE_PROMOTION)))
    }

    /// Checks that a new log and a copy of `database_bytes` can be written beside the present files.
    pub fn check_room(
        &self,
        disk: &dyn Disk,
        database_bytes: u64,
        segment_bytes: u64,
    ) -> Result<(), Fault> {
        let log_bytes = if self.wal.starts_with(&self.root) { segment_bytes } else { 0 };
        // Pages are not full.
        let copy_bytes = database_bytes.saturating_add(database_bytes / 4 + log_bytes);
        for (dir, needed) in [(&self.root, 0), (&self.snap, copy_bytes), (&self.wal, segment_bytes)]
        {
            if !disk.exists(dir).or_fault("look for", dir)? {
                continue;
            }
            disk.check_writable(dir).or_fault("write to", dir)?;
            let free = disk.available_bytes(dir).or_fault("measure free space for", dir)?;
            if free < needed {
                let (needed, free) = (needed.div_ceil(1_000_000), free / 1_000_000);
                let what = format!(
                    "new files need {needed} MB beside the old ones, and {free} MB are free"
                );
                let remedy = "enlarge the disk or free some space, such as that of member.damaged";
                return Err(Fault::unusable(dir, what, remedy));
            }
        }
        Ok(())
    }

    /// Returns the directory of the log.
    pub fn wal(&self) -> &Path {
        &self.wal
    }

    /// Returns the directory of backend and snapshots.
    pub fn snap(&self) -> &Path {
        &self.snap
    }

    /// Returns the path of the backend's file.
    pub fn database(&self) -> PathBuf {
        self.snap.join("db")
    }
}

/// Creates `path` and missing parents, and makes all new names durable.
pub fn create_dir_all(disk: &dyn Disk, path: &Path) -> Result<(), Fault> {
    let mut missing = Vec::new();
    for dir in path.ancestors().filter(|dir| !dir.as_os_str().is_empty()) {
        if disk.exists(dir).or_fault("look up", dir)? {
            break;
        }
        missing.push(dir);
    }
    disk.create_dir_all(path).or_fault("create", path)?;
    // The outermost first: a name inside a directory that is lost is useless.
    missing.into_iter().rev().try_for_each(|dir| sync_directory_name(disk, dir))
}

/// Makes the name of the directory `dir` durable, if this process can. Its parent may be another
/// user's or on a read-only file system, and then the name is not of our making.
pub(crate) fn sync_directory_name(disk: &dyn Disk, dir: &Path) -> Result<(), Fault> {
    use io::ErrorKind::{InvalidInput, ReadOnlyFilesystem};
    match sync_parent(disk, dir) {
        Err(Fault::Denied { .. }) => Ok(()),
        Err(Fault::Io { source, .. })
            if matches!(source.kind(), InvalidInput | ReadOnlyFilesystem) =>
        {
            Ok(())
        }
        synced => synced,
    }
}

/// Makes the name of `path` durable.
pub fn sync_parent(disk: &dyn Disk, path: &Path) -> Result<(), Fault> {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => {
            disk.sync_dir(Path::new(".")).or_fault("sync", path)
        }
        Some(parent) => disk.sync_dir(parent).or_fault("sync", parent),
        None => Ok(()),
    }
}

/// Replaces the file at `path` by one that `write` fills. After a crash either the old or the new
/// file is there, complete.
pub fn replace_file(
    disk: &dyn Disk,
    path: &Path,
    write: impl FnOnce(&dyn File) -> io::Result<()>,
) -> Result<(), Fault> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    // Opening the data directory removes files with this prefix.
    let temporary = path.with_file_name(format!("tmp.{name}"));
    let file = disk.open(&temporary, OpenMode::Create).or_fault("create", &temporary)?;
    file.set_len(0).or_fault("empty", &temporary)?;
    let written = write(&*file).or_fault("write", &temporary);
    let written = written.and_then(|()| file.sync_data().or_fault("sync", &temporary));
    if written.is_err() {
        // The disk may be full; the first fault is the one to report.
        let _ = disk.remove_file(&temporary);
    }
    written?;
    rename(disk, &temporary, path)
}

/// Renames a file, durably.
pub fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), Fault> {
    disk.rename(from, to).or_fault("rename", from)?;
    sync_parent(disk, to)
}

fn remove_dir(disk: &dyn Disk, dir: &Path) -> Result<(), Fault> {
    disk.remove_dir(dir).or_fault("remove", dir)?;
    sync_parent(disk, dir)
}

/// Removes a file that an earlier process may have left.
pub fn remove_if_exists(disk: &dyn Disk, path: &Path) -> Result<(), Fault> {
    if disk.exists(path).or_fault("look for", path)? {
        disk.remove_file(path).or_fault("remove", path)?;
    }
    Ok(())
}

/// Opens a file by `mode` and locks it: for readers if that is [`OpenMode::Read`], else for this handle alone.
pub fn open_locked(
    disk: &dyn Disk,
    path: &Path,
    mode: OpenMode,
    kind: Lock,
) -> Result<Box<dyn File>, Fault> {
    let file = disk.open(path, mode).or_fault("open", path)?;
    let is_locked = file.try_lock(kind).or_fault("lock", path)?;
    if is_locked { Ok(file) } else { Err(Fault::Locked { path: path.to_owned() }) }
}

/// Wide permissions are the operator's decision, as in etcd: they cause a warning, not an error.
fn warn_if_open_to_others(disk: &dyn Disk, dir: &Path) -> Result<(), Fault> {
    let mode = disk.mode(dir).or_fault("look at", dir)?;
    if mode & FOREIGN_BITS != 0 {
        let (path, mode) = (dir.display(), format!("{mode:04o}"));
        tracing::warn!(%path, mode, "other users can get at this directory; change its mode to 0700");
    }
    Ok(())
}

/// Removes partial downloads (`tmp*`) and partial defragmentations (`db.tmp*`).
fn remove_leftovers(disk: &dyn Disk, snap: &Path) -> Result<(), Fault> {
    let mut removed = false;
    for name in disk.list(snap).or_fault("list", snap)? {
        if name.starts_with("tmp") || name.starts_with("db.tmp") {
            let path = snap.join(name);
            disk.remove_file(&path).or_fault("remove", &path)?;
            removed = true;
        }
    }
    if removed { disk.sync_dir(snap).or_fault("sync", snap) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::os::OsDisk;

    #[test]
    fn a_new_directory_is_private_and_a_second_user_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("default.etcd");
        let data = DataDir::open(&OsDisk, &root, None).unwrap();
        assert_eq!(data.wal(), root.join("member/wal"));
        for part in ["", "member", "member/snap"] {
            let mode = fs::metadata(root.join(part)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o700, "{part}");
        }
        let second = DataDir::open(&OsDisk, &root, None).unwrap_err();
        assert!(matches!(second, Fault::Locked { .. }), "{second}");
        drop(data);
        let elsewhere = dir.path().join("log");
        let data = DataDir::open(&OsDisk, &root, Some(&elsewhere)).unwrap();
        assert_eq!(data.wal(), elsewhere);
    }

    #[test]
    fn leftovers_go_and_the_rest_stays() {
        let dir = tempfile::tempdir().unwrap();
        let snap = dir.path().join("member/snap");
        fs::create_dir_all(&snap).unwrap();
        for name in ["tmp123", "db.tmp.4", "db", "0000000000000004.snap.db"] {
            fs::write(snap.join(name), b"").unwrap();
        }
        DataDir::open(&OsDisk, dir.path(), None).unwrap();
        assert_eq!(OsDisk.list(&snap).unwrap(), ["0000000000000004.snap.db", "db"]);
    }

    #[test]
    fn a_file_in_the_way_is_named() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("member"), b"").unwrap();
        let fault = DataDir::open(&OsDisk, dir.path(), None).unwrap_err();
        assert!(fault.to_string().contains("member/snap"), "{fault}");
    }
}
