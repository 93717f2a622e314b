//! An open file of the engine, and the conversion of its errors.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use redb::{Database, ReadableTable, TableDefinition, WriteTransaction};

use super::batch::{self, Change, WriteBatch};
use super::checked::{Blocks, ChangedBlock, CheckedFile};
use super::deferred::DeferredFile;
use super::{Home, REMEDY, record, saved_sums};
use crate::bolt;
use crate::datadir::open_locked;
use crate::disk::{Disk, File, Lock, OpenMode};
use crate::fault::{Fault, OrFault};

/// Keys and values as bytes.
pub(super) type Raw = &'static [u8];

/// The table with the backend's own data.
const OWN_TABLE: TableDefinition<'static, Raw, Raw> = TableDefinition::new("_backend");
/// Its key for the version of the layout, 4 bytes little-endian.
const FORMAT_KEY: &[u8] = b"format";
/// Its key for the total size of all records, 8 bytes little-endian.
const RECORD_BYTES_KEY: &[u8] = b"record_bytes";
/// The layout of `docs/formats/backend.md`.
const FORMAT: u32 = 1;

/// The first bytes of the engine's files.
pub(super) const MAGIC: [u8; 9] = *b"redb\x1a\x0a\xa9\x0d\x0a";
/// Offset of the page layout in the engine's header: three numbers of four bytes, little-endian.
const GEOMETRY_OFFSET: usize = 12;
/// Bytes per page, header pages per region, other pages per region: set when a file is created,
/// equal in all of ours.
const GEOMETRY: [u32; 3] = [4096, 0, 1 << 20];

/// Returns the engine's definition of a table.
pub(super) fn definition(name: &str) -> TableDefinition<'_, Raw, Raw> {
    TableDefinition::new(name)
}

/// An open database file.
#[derive(Debug)]
pub(super) struct Engine {
    pub(super) database: Database,
    /// Locked.
    file: Arc<DeferredFile>,
    file_bytes: Arc<AtomicU64>,
    record_bytes: AtomicU64,
    blocks: Arc<Blocks>,
}

impl Engine {
    /// Creates a database in the new file `path`, with the tables and settings of `home`.
    pub(super) fn create(home: &Home, path: &Path) -> Result<Self, Fault> {
        let file = open_locked(&*home.disk, path, OpenMode::CreateNew, Lock::Flock)?;
        let file = DeferredFile::new(file.into(), true).or_fault("open", path)?;
        Self::open_known(home, path, Arc::new(file), false, Arc::default())
    }

    /// Opens and locks the database at `path` by `mode`. Nothing is written to it before
    /// [`Self::release`].
    pub(super) fn open(home: &Home, path: &Path, mode: OpenMode) -> Result<Self, Fault> {
        let file = open_locked(&*home.disk, path, mode, Lock::Flock)?;
        check_geometry(&*file, path)?;
        let verifies = home.options.verify_on_open;
        let known = if verifies { known_blocks(&*home.disk, &*file, path)? } else { None };
        let file = Arc::new(DeferredFile::new(file.into(), false).or_fault("open", path)?);
        Self::open_known(home, path, file, verifies && known.is_none(), known.unwrap_or_default())
    }

    /// Writes what opening has changed, and all later changes.
    pub(super) fn release(&self, path: &Path) -> Result<(), Fault> {
        self.file.release().or_fault("write", path)
    }

    /// Closes the database, which truncates unused space at its end, and reopens it without checking
    /// it as a whole: each block that is read must be the one that was written.
    pub(super) fn reopen(self, home: &Home, path: &Path) -> Result<Self, Fault> {
        let Self { database, file, blocks, .. } = self;
        database.close().map_err(fault("close", path))?;
        Self::open_known(home, path, file, false, blocks)
    }

    fn open_known(
        home: &Home,
        path: &Path,
        file: Arc<DeferredFile>,
        verifies: bool,
        blocks: Arc<Blocks>,
    ) -> Result<Self, Fault> {
        let (checked, file_bytes) =
            CheckedFile::new(Arc::clone(&file), Arc::clone(&blocks)).or_fault("open", path)?;
        let database = Database::builder()
            .set_cache_size(usize::try_from(home.options.cache_bytes).unwrap_or(usize::MAX))
            .set_check_integrity_on_open(verifies)
            .create_with_backend(checked)
            .map_err(fault("open", path))?;
        let engine = Self { database, file, file_bytes, record_bytes: AtomicU64::new(0), blocks };
        engine.prepare(path, home.tables)?;
        Ok(engine)
    }

    /// Stops all writes to the file, and saves its checksums for the next start.
    pub(super) fn seal(&self, disk: &dyn Disk, path: &Path) -> Result<(), Fault> {
        self.blocks.seal();
        saved_sums::save(disk, path, &self.blocks)
    }

    /// Returns the reason for `fault`: a block that was found changed before, if there is one.
    pub(super) fn cause_of(&self, fault: Fault, path: &Path) -> Fault {
        self.blocks.changed.get().map_or(fault, |&offset| changed(&ChangedBlock { offset }, path))
    }

    /// Creates missing tables and reads the backend's own data.
    fn prepare(&self, path: &Path, tables: &[&str]) -> Result<(), Fault> {
        let transaction = self.begin(path)?;
        for name in tables {
            transaction.open_table(definition(name)).map_err(fault("open", path))?;
        }
        let format = remembered(&transaction, FORMAT_KEY, path)?;
        let record_bytes = remembered(&transaction, RECORD_BYTES_KEY, path)?.unwrap_or(0);
        if format.is_some_and(|format| format > u64::from(FORMAT)) {
            return Err(Fault::unusable(
                path,
                "it was written by a newer release",
                "use that release, or restore the member from a snapshot",
            ));
        }
        self.record_bytes.store(record_bytes, Ordering::Relaxed);
        self.commit(transaction, Change::default(), path)
    }

    /// Begins a write transaction. Dropping it changes nothing.
    pub(super) fn begin(&self, path: &Path) -> Result<WriteTransaction, Fault> {
        let mut transaction = self.database.begin_write().map_err(fault("write", path))?;
        // Costs two syncs instead of one, and writes the allocator's state with each commit. In
        // return, opening after a crash need not read the whole file to find the free pages.
        transaction.set_quick_repair(true);
        Ok(transaction)
    }

    /// Applies `batch` with one durable commit.
    pub(super) fn carry_out(
        &self,
        tables: &[&str],
        batch: &WriteBatch,
        path: &Path,
    ) -> Result<(), Fault> {
        let transaction = self.begin(path)?;
        let mut total = Change::default();
        for (name, ops) in tables.iter().zip(batch.by_table(tables.len())) {
            if ops.is_empty() {
                continue;
            }
            let mut table =
                transaction.open_table(definition(name)).map_err(fault("write", path))?;
            let change =
                batch::apply(&mut table, &ops, batch.is_thinning).map_err(fault("write", path))?;
            total.added += change.added;
            total.removed += change.removed;
        }
        self.commit(transaction, total, path)
    }

    /// Makes `transaction` durable.
    pub(super) fn commit(
        &self,
        transaction: WriteTransaction,
        change: Change,
        path: &Path,
    ) -> Result<(), Fault> {
        let before = self.record_bytes.load(Ordering::Relaxed);
        let record_bytes = before.saturating_add(change.added).saturating_sub(change.removed);
        remember(&transaction, record_bytes).map_err(fault("write", path))?;
        transaction.commit().map_err(fault("commit", path))?;
        self.record_bytes.store(record_bytes, Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.file_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn record_bytes(&self) -> u64 {
        self.record_bytes.load(Ordering::Relaxed)
    }
}

/// Returns the saved checksums of `file` if it has not changed since. Otherwise either of the two
/// may be damaged, and checking the whole file decides.
fn known_blocks(
    disk: &dyn Disk,
    file: &dyn File,
    path: &Path,
) -> Result<Option<Arc<Blocks>>, Fault> {
    let saved = saved_sums::load(disk, path).unwrap_or_else(|fault| {
        tracing::warn!(%fault, "the saved sums cannot be read; checking the whole database");
        None
    });
    let Some(blocks) = saved else { return Ok(None) };
    Ok(blocks.match_file(file).or_fault("read", path)?.then_some(blocks))
}

fn remember(transaction: &WriteTransaction, record_bytes: u64) -> Result<(), redb::Error> {
    let mut table = transaction.open_table(OWN_TABLE)?;
    let mut stored = Vec::new();
    record::encode(FORMAT_KEY, &FORMAT.to_le_bytes(), &mut stored);
    table.insert(FORMAT_KEY, &stored[..])?;
    record::encode(RECORD_BYTES_KEY, &record_bytes.to_le_bytes(), &mut stored);
    table.insert(RECORD_BYTES_KEY, &stored[..])?;
    Ok(())
}

const BOLT_REMEDY: &str = "start the server on its data directory, which converts it";

/// Refuses a bbolt file of etcd with a clear message, and a file with an unexpected page layout:
/// the engine has no checksum of these numbers and may panic if one is wrong. The engine would also
/// make a new database of an empty file.
fn check_geometry(file: &dyn File, path: &Path) -> Result<(), Fault> {
    let mut head = [0; GEOMETRY_OFFSET + 12];
    if file.len().or_fault("measure", path)? < head.len() as u64 {
        return Err(Fault::damaged(path, 0, "it is too short for a database", REMEDY));
    }
    file.read_exact_at(0, &mut head).or_fault("read", path)?;
    if bolt::is_head(&head) {
        return Err(Fault::unusable(path, "it is a database of etcd (bbolt)", BOLT_REMEDY));
    }
    let geometry = GEOMETRY.map(u32::to_le_bytes);
    if head.starts_with(&MAGIC) && head[GEOMETRY_OFFSET..] != *geometry.as_flattened() {
        let what = "the engine's header says that pages lie where none were written";
        return Err(Fault::damaged(path, GEOMETRY_OFFSET as u64, what, REMEDY));
    }
    Ok(())
}

/// Reads a number from the backend's own table.
fn remembered(
    transaction: &WriteTransaction,
    key: &[u8],
    path: &Path,
) -> Result<Option<u64>, Fault> {
    let table = transaction.open_table(OWN_TABLE).map_err(fault("open", path))?;
    let found = table.get(key).map_err(fault("open", path))?;
    let Some(stored) = found else { return Ok(None) };
    let value = record::decode(key, stored.value());
    let number = value.and_then(|value| {
        let mut bytes = [0; 8];
        bytes.get_mut(..value.len())?.copy_from_slice(value);
        Some(u64::from_le_bytes(bytes))
    });
    number.map(Some).ok_or_else(|| record::mismatch(path, "_backend", key))
}

/// Returns a function that converts an error of the engine during `operation`.
pub(super) fn fault<E: Into<redb::Error>>(
    operation: &'static str,
    path: &Path,
) -> impl Fn(E) -> Fault {
    move |error| match error.into() {
        redb::Error::Io(source) => {
            let inner = source.get_ref().and_then(|inner| inner.downcast_ref::<ChangedBlock>());
            match inner {
                Some(block) => changed(block, path),
                None if source.kind() == io::ErrorKind::UnexpectedEof => {
                    Fault::damaged(path, 0, "it is shorter than its header says", REMEDY)
                }
                None if source.kind() == io::ErrorKind::InvalidData => {
                    Fault::damaged(path, 0, source.to_string(), REMEDY)
                }
                None => Fault::io(operation, path, source),
            }
        }
        redb::Error::Corrupted(what) => Fault::damaged(path, 0, what, REMEDY),
        error @ (redb::Error::UpgradeRequired(_)
        | redb::Error::TableTypeMismatch { .. }
        | redb::Error::TypeDefinitionChanged { .. }
        | redb::Error::TableIsMultimap(_)
        | redb::Error::TableDoesNotExist(_)) => Fault::unusable(path, error.to_string(), REMEDY),
        other => Fault::io(operation, path, io::Error::other(other)),
    }
}

fn changed(block: &ChangedBlock, path: &Path) -> Fault {
    Fault::damaged(path, block.offset, block.to_string(), REMEDY)
}
