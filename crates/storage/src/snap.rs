//! Raft's snapshot files, in etcd's format: `docs/formats/snap.md`.
//!
//! A snapshot file says up to which index, and with which voters, the backend's content replaces
//! the log. It is durable before its record is written to the WAL. Only etcd starts from it: here,
//! the backend has that state. The same directory holds databases that were received from a leader
//! and are not installed yet (`.snap.db`).

use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use proto::{raftpb, snappb};

use crate::datadir::replace_file;
use crate::disk::{Disk, OpenMode};
use crate::fault::{Fault, OrFault};
use crate::length;

const SUFFIX: &str = ".snap";
const DATABASE_SUFFIX: &str = ".snap.db";
const IMPORT_SUFFIX: &str = ".import";
/// No writer makes a larger file: it holds the membership, not the data.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// Returns the path of the snapshot file of `term` and `index`.
pub fn path(dir: &Path, term: u64, index: u64) -> PathBuf {
    dir.join(format!("{term:016x}-{index:016x}{SUFFIX}"))
}

/// Returns the path of the received database at `index`.
pub fn database_path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("{index:016x}{DATABASE_SUFFIX}"))
}

/// Returns the path of a backend that was converted from the received database at `index` and is
/// not installed yet.
pub fn import_path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("{index:016x}{IMPORT_SUFFIX}"))
}

/// Removes all converted backends that were not installed.
pub fn remove_imports(disk: &dyn Disk, dir: &Path) -> Result<(), Fault> {
    let names = names(disk, dir, IMPORT_SUFFIX)?;
    remove_all(disk, dir, &names.into_iter().map(|name| dir.join(name)).collect::<Vec<_>>())
}

/// Writes the file of `snapshot`. It is durable on return; after a crash it is complete or missing.
pub fn save(disk: &dyn Disk, dir: &Path, snapshot: &raftpb::Snapshot) -> Result<(), Fault> {
    write(disk, &path(dir, snapshot.metadata.term, snapshot.metadata.index), &encode(snapshot))
}

/// Encodes the file of `snapshot`. [`save`] is this and [`write()`]; callers that time both parts
/// call them separately.
pub fn encode(snapshot: &raftpb::Snapshot) -> Vec<u8> {
    let data = Bytes::from(snapshot.encode_to_vec());
    snappb::Snapshot { crc: crc32c::crc32c(&data), data }.encode_to_vec()
}

/// Writes an encoded snapshot to the file `path`, as [`save`] does.
pub fn write(disk: &dyn Disk, path: &Path, encoded: &[u8]) -> Result<(), Fault> {
    replace_file(disk, path, |file| file.write_all_at(0, encoded))
}

/// Reads one file.
pub fn load(disk: &dyn Disk, path: &Path) -> Result<raftpb::Snapshot, Fault> {
    let damaged = |what: String| Fault::damaged(path, 0, what, crate::remedy::FILE);
    let file = disk.open(path, OpenMode::Read).or_fault("open", path)?;
    let len = file.len().or_fault("measure", path)?;
    if len > FILE_BYTES_MAX {
        return Err(damaged(format!("{len} bytes are too many for a snapshot file")));
    }
    let mut encoded = vec![0; length(len)];
    file.read_exact_at(0, &mut encoded).or_damage(path, crate::remedy::FILE)?;
    let envelope = snappb::Snapshot::decode(Bytes::from(encoded))
        .map_err(|error| damaged(format!("it does not decode: {error}")))?;
    // etcd, too, treats a checksum of zero as a missing one.
    if envelope.data.is_empty() || envelope.crc == 0 {
        return Err(damaged("it is empty".to_owned()));
    }
    let computed = crc32c::crc32c(&envelope.data);
    if computed != envelope.crc {
        let what = format!("checksum {:08x} does not match {computed:08x}", envelope.crc);
        return Err(damaged(what));
    }
    raftpb::Snapshot::decode(envelope.data)
        .map_err(|error| damaged(format!("its content does not decode: {error}")))
}

/// Reads one file that a caller can do without; `None` if it is missing or damaged.
pub fn load_if_intact(disk: &dyn Disk, path: &Path) -> Result<Option<raftpb::Snapshot>, Fault> {
    if !disk.exists(path).or_fault("look for", path)? {
        return Ok(None);
    }
    match load(disk, path) {
        Err(Fault::Damaged { what, .. }) => {
            tracing::warn!(path = %path.display(), what, "ignoring a damaged snapshot file");
            Ok(None)
        }
        loaded => loaded.map(Some),
    }
}

/// Removes the oldest snapshot files, and separately the oldest received databases, while there are
/// more than `max` of them; 0 keeps all. Returns what was removed.
pub fn purge(disk: &dyn Disk, dir: &Path, max: usize) -> Result<Vec<PathBuf>, Fault> {
    let mut removed = Vec::new();
    if max == 0 {
        return Ok(removed);
    }
    for suffix in [SUFFIX, DATABASE_SUFFIX] {
        let names = names(disk, dir, suffix)?;
        let surplus = names.len().saturating_sub(max);
        removed.extend(names[..surplus].iter().map(|name| dir.join(name)));
    }
    remove_all(disk, dir, &removed)?;
    Ok(removed)
}

/// Removes received databases older than `index`: they are installed or obsolete.
pub fn release_databases(disk: &dyn Disk, dir: &Path, index: u64) -> Result<(), Fault> {
    let mut released = Vec::new();
    for name in names(disk, dir, DATABASE_SUFFIX)? {
        let digits = name.strip_suffix(DATABASE_SUFFIX).unwrap_or_default();
        if u64::from_str_radix(digits, 16).is_ok_and(|of| of < index) {
            released.push(dir.join(name));
        }
    }
    remove_all(disk, dir, &released)
}

/// Returns whether `dir` has snapshot files, which only a member that had a log leaves.
pub fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, Fault> {
    Ok(disk.exists(dir).or_fault("look for", dir)? && !names(disk, dir, SUFFIX)?.is_empty())
}

/// Lists names by `suffix`, oldest first.
fn names(disk: &dyn Disk, dir: &Path, suffix: &str) -> Result<Vec<String>, Fault> {
    let mut names = disk.list(dir).or_fault("list", dir)?;
    names.retain(|name| name.ends_with(suffix) && !name.starts_with("tmp"));
    Ok(names)
}

fn remove_all(disk: &dyn Disk, dir: &Path, paths: &[PathBuf]) -> Result<(), Fault> {
    for path in paths {
        disk.remove_file(path).or_fault("remove", path)?;
    }
    if paths.is_empty() { Ok(()) } else { disk.sync_dir(dir).or_fault("sync", dir) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::os::OsDisk;

    fn snapshot(term: u64, index: u64) -> raftpb::Snapshot {
        let conf_state = raftpb::ConfState { voters: vec![7], ..raftpb::ConfState::default() };
        raftpb::Snapshot {
            data: Bytes::from_static(b"{}"),
            metadata: raftpb::SnapshotMetadata { conf_state, index, term },
        }
    }

    #[test]
    fn a_saved_file_is_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        save(&OsDisk, dir, &snapshot(2, 0x20)).unwrap();
        let saved = path(dir, 2, 0x20);
        assert!(saved.ends_with("0000000000000002-0000000000000020.snap"));
        assert_eq!(load(&OsDisk, &saved).unwrap(), snapshot(2, 0x20));
        assert!(!dir.join("tmp.snap").exists());
    }

    #[test]
    fn a_damaged_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        save(&OsDisk, dir, &snapshot(1, 20)).unwrap();
        let newest = path(dir, 1, 20);
        let good = std::fs::read(&newest).unwrap();
        let is_damaged = || matches!(load(&OsDisk, &newest), Err(Fault::Damaged { .. }));
        for position in 0..good.len() {
            let mut bad = good.clone();
            bad[position] ^= 0x01;
            std::fs::write(&newest, &bad).unwrap();
            assert!(is_damaged(), "{position}");
        }
        std::fs::write(&newest, b"").unwrap();
        assert!(is_damaged());
    }

    #[test]
    fn purging_keeps_the_newest_files_and_databases() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        for index in 1..=4 {
            save(&OsDisk, dir, &snapshot(1, index)).unwrap();
            std::fs::write(database_path(dir, index), b"db").unwrap();
        }
        std::fs::write(dir.join("db"), b"db").unwrap();
        assert_eq!(purge(&OsDisk, dir, 0).unwrap(), Vec::<PathBuf>::new());
        let removed = purge(&OsDisk, dir, 3).unwrap();
        assert_eq!(removed, [path(dir, 1, 1), database_path(dir, 1)]);
        release_databases(&OsDisk, dir, 4).unwrap();
        let left = OsDisk.list(dir).unwrap();
        assert_eq!(
            left,
            [
                "0000000000000001-0000000000000002.snap",
                "0000000000000001-0000000000000003.snap",
                "0000000000000001-0000000000000004.snap",
                "0000000000000004.snap.db",
                "db"
            ]
        );
    }
}
