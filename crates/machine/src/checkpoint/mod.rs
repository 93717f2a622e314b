//! The key index in a file beside the database, so that a start reads no records. Layout: `docs/formats/checkpoint.md`.
//!
//! The file has a *base*, which is the index, and a *journal*, to which each commit appends its changes without their
//! values. When the journal is long, a new file replaces both.
//!
//! The base is written while entries are applied, a few leaves at a time, so it contains some concurrent changes and
//! lacks others; the journal has all of them. The new file gets its name when these changes are durable.
//!
//! Nothing depends on the file. A start reads the records that the journal lacks, or all if it cannot use the file.

mod format;
mod load;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use storage::backend::Backend;
use storage::datadir::{remove_if_exists, rename};
use storage::{File, OpenMode, OrFault as _};

use self::format::{Coverage, HEADER_BYTES, Header, begin_block, write_block};
pub(crate) use self::load::{Loaded, load, load_unconfirmed};
use crate::fault::Fault;
use crate::mvcc::compact::Progress;
use crate::mvcc::history::decode_key;
use crate::mvcc::shared::{CHUNK_KEYS, SharedStore};
use crate::mvcc::tail::Entry;
use crate::recovery_pipeline::Changes;
use crate::schema;

/// Size from which on a block of leaves is full.
const BLOCK_BYTES: usize = 256 << 10;
/// A commit with a long revision and more changes ends the journal, because a block is in memory
/// whole, also at a start. The tail bounds the other commits.
const LONG_BLOCK_BYTES_MAX: usize = 2 << 20;
/// The backlog with which a new base is due at once.
const BACKLOG_DUE: u64 = u64::MAX / 2;
/// Reading so many bytes takes a start about as long as adding one change to the index.
const BYTES_PER_CHANGE: u64 = 128;
/// The journal is synced after records of this size, which a start after a power failure may have to read.
const UNSYNCED_BYTES_MAX: u64 = 64 << 20;

/// The checkpoint of a store.
#[derive(Debug)]
pub(crate) struct Checkpoint {
    /// Used by the backend thread only. `None` if the file does not reach up to the last commit.
    journal: Mutex<Option<Journal>>,
    /// The work of a start beyond loading the base, as a number of changes.
    backlog: AtomicU64,
}

/// The end of a file.
#[derive(Debug)]
pub(crate) struct Journal {
    /// `None` until a file that was loaded is first appended to.
    file: Option<Box<dyn File>>,
    end: u64,
    /// The file has all changes up to this main revision.
    revision: i64,
    /// Up to this one, it is durable.
    synced_revision: i64,
    unsynced_bytes: u64,
    /// The file has a temporary name until this revision is committed.
    awaited: Option<i64>,
}

/// Collects the changes of one commit for the journal.
#[derive(Debug)]
pub(crate) struct JournalBlock {
    revisions: RangeInclusive<i64>,
    /// `None` once they have exceeded `bytes_max`.
    encoded: Option<Vec<u8>>,
    bytes_max: usize,
    changes: usize,
    record_bytes: u64,
    last: Option<Entry>,
}

impl JournalBlock {
    /// Begins a block that will get all changes of `revisions`.
    pub(crate) fn new(revisions: &RangeInclusive<i64>, has_long_revision: bool) -> Self {
        Self {
            revisions: revisions.clone(),
            encoded: Some(Vec::new()),
            bytes_max: if has_long_revision { LONG_BLOCK_BYTES_MAX } else { usize::MAX },
            changes: 0,
            record_bytes: 0,
            last: None,
        }
    }

    /// Adds the next changes.
    pub(crate) fn add(&mut self, entries: &[Entry]) -> Result<(), Fault> {
        for Entry { revision, is_tombstone, record, .. } in entries {
            self.record_bytes += record.len() as u64;
            if let Some(encoded) = &mut self.encoded {
                Changes::encode(*revision, *is_tombstone, record, encoded)?;
            }
        }
        self.encoded.take_if(|encoded| encoded.len() > self.bytes_max);
        self.changes += entries.len();
        self.last = entries.last().cloned().or_else(|| self.last.take());
        Ok(())
    }

    pub(crate) fn changes(&self) -> usize {
        self.changes
    }
}

/// Returns the path of the checkpoint for the database at `path`.
fn path_for(path: &Path) -> PathBuf {
    path.with_added_extension("index")
}

/// Opening the data directory removes files with this prefix.
fn temporary_path_for(path: &Path) -> PathBuf {
    path.with_file_name("tmp.db.index")
}

impl Checkpoint {
    /// Continues after a start that has added `changes` to the base. Without a `journal`, a new file is due at once.
    pub(crate) fn resume(journal: Option<Journal>, changes: u64) -> Self {
        let is_due = journal.is_none() && changes > 0;
        let backlog = if is_due { BACKLOG_DUE } else { changes };
        Self { journal: Mutex::new(journal), backlog: backlog.into() }
    }

    /// Returns the work that a new base would save a start, as a number of changes.
    pub(crate) fn backlog(&self) -> u64 {
        self.backlog.load(Relaxed)
    }

    /// Notes that a new base will be written.
    pub(crate) fn clear_backlog(&self) {
        self.backlog.store(0, Relaxed);
    }

    /// Begins a new file with the index of `shared`.
    pub(crate) fn write_base(&self, shared: &SharedStore) {
        // A start uses the former file until the new one has its name.
        self.sync_to(&shared.backend, i64::MAX);
        self.update(&shared.backend, |_former| Journal::create(shared));
    }

    /// Appends the changes of a commit that is durable.
    pub(crate) fn append(&self, backend: &Backend, block: JournalBlock) {
        let JournalBlock { revisions, encoded, changes, record_bytes, last, .. } = block;
        let Some(last) = last else { return };
        let Some(encoded) = encoded else {
            self.update(backend, |_ended| Ok(None));
            return self.backlog.store(BACKLOG_DUE, Relaxed);
        };
        let mut bytes_to_read = record_bytes;
        self.update(backend, |journal| {
            let journal = journal.filter(|journal| journal.revision + 1 == *revisions.start());
            let Some(mut journal) = journal else { return Ok(None) };
            let mut block = begin_block();
            Coverage::new(*revisions.end(), last.revision, &last.record).encode(&mut block);
            block.extend(revisions.start().to_le_bytes());
            block.extend(encoded);
            bytes_to_read = block.len() as u64;
            journal.append(backend, &mut block)?;
            journal.revision = *revisions.end();
            journal.unsynced_bytes += record_bytes;
            if journal.unsynced_bytes >= UNSYNCED_BYTES_MAX {
                journal.sync(backend)?;
            }
            journal.publish(backend).map(Some)
        });
        self.backlog.fetch_add(changes as u64 + bytes_to_read / BYTES_PER_CHANGE, Relaxed);
    }

    /// Makes the changes up to `revision` durable, before a compaction removes their records.
    pub(crate) fn sync_to(&self, backend: &Backend, revision: i64) {
        self.update(backend, |mut journal| {
            let behind = journal.as_mut().filter(|journal| journal.synced_revision < revision);
            behind.map_or(Ok(()), |journal| journal.sync(backend))?;
            Ok(journal)
        });
    }

    /// Replaces the journal by the result of `work`. A fault ends it until the next base.
    fn update(
        &self,
        backend: &Backend,
        work: impl FnOnce(Option<Journal>) -> Result<Option<Journal>, Fault>,
    ) {
        let journal = self.journal.lock().take();
        match work(journal) {
            Ok(journal) => *self.journal.lock() = journal,
            Err(fault) => {
                tracing::warn!(%fault, "could not save a checkpoint; the next start takes longer");
                let (disk, path) = backend.place();
                // The disk may be full; the first fault is the one to report.
                drop(remove_if_exists(&**disk, &temporary_path_for(path)));
            }
        }
    }
}

impl Journal {
    fn new(file: Option<Box<dyn File>>, end: u64, revision: i64) -> Self {
        Self { file, end, revision, synced_revision: 0, unsynced_bytes: 0, awaited: None }
    }

    /// Writes a base; `None` if the store has no records.
    fn create(shared: &SharedStore) -> Result<Option<Self>, Fault> {
        let engine = shared.backend.reader()?;
        let Some((key, record)) = engine.last(schema::KEY)? else { return Ok(None) };
        let (last, compaction) = (decode_key(&key)?.0, Progress::read(&engine)?);
        drop(engine);
        let coverage = Coverage::new(last.main.max(compaction.begun()), last, &record);
        let (disk, database) = shared.backend.place();
        let path = temporary_path_for(database);
        let file = disk.open(&path, OpenMode::Create).or_fault("create", &path)?;
        let end = write_leaves(shared, &*file).or_fault("write", &path)?;
        let newest = shared.state.read().index.newest().main;
        let begun = compaction.begun();
        // A start removes the history that the index still retains for readers.
        let finished = compaction.finished.unwrap_or(-1).min(shared.retention.trimmed());
        let header = Header { coverage, newest, begun, finished, end };
        header.write(&*file).or_fault("write", &path)?;
        let journal =
            Self { awaited: Some(newest), ..Self::new(Some(file), end, coverage.revision) };
        journal.publish(&shared.backend).map(Some)
    }

    fn file(&mut self, backend: &Backend) -> io::Result<&dyn File> {
        let (disk, path) = backend.place();
        let open = || {
            let file = disk.open(&path_for(path), OpenMode::ReadWrite)?;
            // A crash may have left a part of a block.
            file.set_len(self.end).map(|()| file)
        };
        let file = self.file.take().map_or_else(open, Ok)?;
        Ok(&**self.file.insert(file))
    }

    fn append(&mut self, backend: &Backend, block: &mut [u8]) -> Result<(), Fault> {
        let offset = self.end;
        let written = self.file(backend).and_then(|file| write_block(file, offset, block));
        self.end = written.or_fault("write", &path_for(backend.place().1))?;
        Ok(())
    }

    fn sync(&mut self, backend: &Backend) -> Result<(), Fault> {
        let synced = self.file(backend).and_then(File::sync_data);
        (self.synced_revision, self.unsynced_bytes) = (self.revision, 0);
        Ok(synced.or_fault("sync", &path_for(backend.place().1))?)
    }

    /// Replaces the former file, if all changes in the base of this one are durable now.
    fn publish(mut self, backend: &Backend) -> Result<Self, Fault> {
        if self.awaited.take_if(|awaited| *awaited <= self.revision).is_some() {
            self.sync(backend)?;
            let (disk, path) = backend.place();
            rename(&**disk, &temporary_path_for(path), &path_for(path))?;
        }
        Ok(self)
    }
}

/// Replaces the content of `file` by the leaves of the index, after room for the header. Returns their end.
fn write_leaves(shared: &SharedStore, file: &dyn File) -> io::Result<u64> {
    file.set_len(0)?;
    let (mut offset, mut next) = (HEADER_BYTES, Some(Vec::new()));
    while next.is_some() {
        let mut block = begin_block();
        // Growing would copy the block under the lock.
        block.reserve(2 * BLOCK_BYTES);
        while let Some(from) = next.take_if(|_| block.len() < BLOCK_BYTES) {
            next = shared.state.read().index.save(&from, CHUNK_KEYS, &mut block);
        }
        offset = write_block(file, offset, &mut block)?;
        file.start_writeback();
    }
    Ok(offset)
}
