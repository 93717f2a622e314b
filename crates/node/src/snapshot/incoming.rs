//! Stores the database of a leader's snapshot while it arrives.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use machine::{CopyImport, schema};
use proto::raftpb;
use storage::backend::{self, Backend, CheckedRecords};
use storage::{Disk, Fault, File, OpenMode, OrFault as _, snap};

use super::prepare::{prepare_copy, prepare_snapshot};
use crate::PreparedState;

/// Free disk space that is left to the log, without which the member would stop.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// On a small disk, one part in this many of the free space is left instead, if that is less.
const FREE_PART_MIN: u64 = 8;

/// How much of a copy can have arrived without being on the disk: the pieces that are checked,
/// wait or are stored, and a commit.
const UNSTORED_BYTES_MAX: u64 = 10 << 20;

/// The name of an incomplete file of etcd's format. The next start removes it.
const TEMPORARY: &str = "tmp.snap.db";

/// The format of a snapshot's database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotFormat {
    /// A bbolt file. It is converted when it is complete, because its pages come in any order.
    Etcd,
    /// The stored records of a backend: [`machine::Snapshot::copy`].
    Copy,
}

/// A database that is being received. Dropping it removes its file.
#[derive(Debug)]
pub struct IncomingSnapshot {
    sink: Sink,
    file: UnfinishedFile,
    database: PathBuf,
    options: backend::Options,
    free_min: u64,
}

#[derive(Debug)]
enum Sink {
    Etcd { file: Box<dyn File>, written: u64, complete: PathBuf },
    Copy { import: Box<CopyImport>, received: u64 },
}

/// Removes its file when it is dropped.
#[derive(Debug)]
pub(crate) struct UnfinishedFile {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) path: PathBuf,
    pub(crate) is_kept: bool,
}

impl Drop for UnfinishedFile {
    fn drop(&mut self) {
        if !self.is_kept {
            // If this fails, the next start removes it.
            drop(self.disk.remove_file(&self.path));
        }
    }
}

impl IncomingSnapshot {
    /// Creates the file for the snapshot at `index`, beside `database`.
    pub fn create(
        disk: Arc<dyn Disk>,
        database: &Path,
        format: SnapshotFormat,
        index: u64,
        options: backend::Options,
    ) -> Result<Self, Fault> {
        let dir = database.parent().unwrap_or(database);
        let free_min = reserve(free_bytes(&*disk, dir)?);
        let is_copy = format == SnapshotFormat::Copy;
        let path = if is_copy { snap::import_path(dir, index) } else { dir.join(TEMPORARY) };
        let file = UnfinishedFile { disk: Arc::clone(&disk), path, is_kept: false };
        let path = &file.path;
        let sink = if is_copy {
            let backend = Backend::create_beside(disk, path, database, schema::TABLES, options)?;
            Sink::Copy { import: Box::new(CopyImport::new(backend)), received: 0 }
        } else {
            let file = disk.open(path, OpenMode::Create).or_fault("create", path)?;
            file.set_len(0).or_fault("empty", path)?;
            Sink::Etcd { file, written: 0, complete: snap::database_path(dir, index) }
        };
        Ok(Self { sink, file, database: database.to_owned(), options, free_min })
    }

    /// Takes the next part of the database. The caller stores the returned records in their order, before [`Self::prepare`].
    pub fn receive(&mut self, piece: &[u8]) -> Result<CheckedRecords, machine::Fault> {
        let UnfinishedFile { disk, path, .. } = &self.file;
        let mut needed = self.free_min;
        let records = match &mut self.sink {
            Sink::Copy { import, received } => {
                *received += piece.len() as u64;
                // Pages can be twice as large as their records.
                needed += 2 * UNSTORED_BYTES_MAX.min(*received);
                import.check(piece)?
            }
            Sink::Etcd { file, written, .. } => {
                file.write_all_at(*written, piece).or_fault("write", path)?;
                *written += piece.len() as u64;
                // The backend that is made from it may need as much space again.
                needed += *written;
                CheckedRecords::default()
            }
        };
        if free_bytes(&**disk, path)? < needed {
            let what = "there is not enough free space for the snapshot";
            return Err(Fault::unusable(path, what, "free some space, or enlarge the disk").into());
        }
        Ok(records)
    }

    /// Recovers the machine of the member `own` from all that came with `message`. Its backend is durable on return.
    pub fn prepare(
        self,
        own: machine::Label,
        message: &raftpb::Message,
        options: machine::Options,
    ) -> Result<PreparedState, machine::Fault> {
        let Self { sink, mut file, database, .. } = self;
        gofail::reach("snapDBRenameBeforeDirSync");
        gofail::check("snapDBDirSyncError").or_fault("sync", &file.path)?;
        let prepared = match sink {
            Sink::Copy { import, .. } => {
                prepare_copy(import.finish()?, &file.path, own, message, options)
            }
            // The file needs no sync: no start reads it.
            Sink::Etcd { complete, .. } => {
                file.disk.rename(&file.path, &complete).or_fault("rename", &file.path)?;
                prepare_snapshot(&file.disk, &database, own, message, (self.options, options))
            }
        };
        prepared.inspect(|_prepared| file.is_kept = true)
    }
}

/// Returns how much of `free` bytes a received database leaves to the log.
pub(crate) fn reserve(free: u64) -> u64 {
    FREE_BYTES_MIN.min(free / FREE_PART_MIN)
}

pub(crate) fn free_bytes(disk: &dyn Disk, path: &Path) -> Result<u64, Fault> {
    disk.available_bytes(path).or_fault("measure free space for", path)
}

#[cfg(test)]
mod tests {
    use storage::mem::MemDisk;

    use super::*;

    #[test]
    fn a_copy_needs_space_for_the_records_that_are_not_stored_yet() {
        let disk = Arc::new(MemDisk::new().with_available_bytes(400_000));
        let (database, options) = (Path::new("/db"), backend::Options::default());
        let mut incoming =
            IncomingSnapshot::create(disk, database, SnapshotFormat::Copy, 1, options).unwrap();
        // Together, they are too short for a commit, so nothing reads them.
        let piece = vec![0; 100_000];
        incoming.receive(&piece).unwrap().store().unwrap();
        let refused = incoming.receive(&piece).unwrap_err().to_string();
        assert!(refused.contains("not enough free space for the snapshot"), "{refused}");
    }
}
