//! An open file of the engine, and the conversion of its errors.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase, ReadableTable, Table, TableDefinition,
    WriteTransaction,
};

use super::batch::{self, Op, TableId, WriteBatch, WritePart};
use super::checked::{ChangedBlock, CheckedFile};
use super::compression::{Compressor, Dictionaries};
use super::cursor::Source;
use super::deferred::DeferredFile;
use super::header::Header;
use super::pages::Link;
use super::record::{self, Value};
use super::resident::Branches;
use super::saved_sums::{self, SavedSums};
use super::usage::Usage;
use super::walk::Walk;
use super::{Home, Options, REMEDY};
use crate::datadir::open_locked;
use crate::disk::{Lock, OpenMode};
use crate::fault::{Fault, OrFault};

/// Keys and values as bytes.
pub(super) type Raw = &'static [u8];

/// The table with the backend's own data.
const OWN_TABLE: &str = "_backend";
/// Its key for the version of the layout, 4 bytes little-endian.
const FORMAT_KEY: &[u8] = b"format";
/// The layout of `docs/formats/backend.md`.
const FORMAT: u32 = 2;
/// The table of dictionaries by number.
pub(super) const DICTIONARIES: &str = "_dictionaries";

/// A start rebuilds the map of free pages of a file up to this size, if it verifies that file anyway.
const SMALL_FILE_BYTES: u64 = 64 << 20;

/// Returns the engine's definition of a table.
pub(super) fn definition(name: &str) -> TableDefinition<'_, Raw, Raw> {
    TableDefinition::new(name)
}

/// An open database file.
#[derive(Debug)]
pub(super) struct Engine {
    database: Database,
    deferred: DeferredFile,
    /// The caller's tables, and that of dictionaries.
    pub(super) tables: Vec<&'static str>,
    /// Of each of them, at the newest commit.
    pub(super) usage: Mutex<Vec<Usage>>,
    pub(super) dictionaries: Dictionaries,
    pub(super) branches: Branches,
    /// Used by the writing thread only.
    compressor: Mutex<Compressor>,
    /// The numbers in the table of dictionaries.
    stored_dictionaries: Mutex<BTreeSet<u8>>,
    /// The source of the checksums, until it may be written to.
    loaded_sums: Mutex<Option<SavedSums>>,
    /// Commits to a longer file save its map of free pages.
    small_bytes_max: u64,
}

/// A write transaction. Dropping it changes nothing.
pub(super) struct Write<'a> {
    engine: &'a Engine,
    path: &'a Path,
    transaction: WriteTransaction,
    usage: Vec<Usage>,
}

impl Engine {
    /// Creates a database in the new file `path`, with the tables and settings of `home`.
    pub(super) fn create(home: &Home, path: &Path) -> Result<Self, Fault> {
        let file = open_locked(&*home.disk, path, OpenMode::CreateNew, Lock::Flock)?;
        let file = CheckedFile::new(file, Vec::new()).or_fault("open", path)?;
        Self::open_file(home, path, DeferredFile::new(Arc::new(file), true), false)
    }

    /// Opens and locks the database at `path` by `mode`. Nothing is written to it before
    /// [`Self::release`].
    pub(super) fn open(home: &Home, path: &Path, mode: OpenMode) -> Result<Self, Fault> {
        let file = open_locked(&*home.disk, path, mode, Lock::Flock)?;
        let header = Header::read_checked(&*file, path)?;
        let bytes = file.len().or_fault("measure", path)?;
        let load = || {
            SavedSums::load(&*home.disk, path, mode, &header).inspect_err(|reason| {
                let (sums, megabytes) = (saved_sums::path_for(path), bytes / 1_000_000);
                let path = sums.display();
                tracing::info!(%path, %reason, megabytes, "no usable checksums; checking the whole database");
            })
        };
        // Without its check, the engine panics on a file that was cut.
        let is_whole = bytes >= header.file_bytes();
        let loaded = (is_whole && bytes > home.options.verified_bytes_max).then(load);
        let (saved, sums) = loaded.and_then(Result::ok).unzip();
        let file = CheckedFile::new(file, sums.unwrap_or_default()).or_fault("open", path)?;
        let engine =
            Self::open_file(home, path, DeferredFile::new(Arc::new(file), false), saved.is_none())?;
        *engine.loaded_sums.lock() = saved;
        Ok(engine)
    }

    pub(super) fn file(&self) -> &CheckedFile {
        &self.deferred.file
    }

    /// Returns the root of the list of tables at the last commit. No commit may run meanwhile.
    pub(super) fn tables_root(&self, path: &Path) -> Result<Link, Fault> {
        let header = Header::of_engine(&self.deferred).map_err(fault("read", path))?;
        let [current, _] = header.slots();
        let what = "the engine's header does not match its checksum";
        current.root().ok_or_else(|| Fault::damaged(path, 0, what, REMEDY))
    }

    /// Returns the pages of the commit whose list of tables is at `tables`.
    pub(super) fn source(&self, tables: Link) -> Source<'_> {
        Source { file: &self.deferred, branches: Some(&self.branches), tables }
    }

    /// Saves the checksums with each commit from now on. The file must be at its final path.
    pub(super) fn keep_sums(&self, home: &Home) {
        let loaded = self.loaded_sums.lock().take();
        self.file().keep_sums(&*home.disk, &home.path, loaded);
    }

    /// Writes what opening has changed, and all later changes.
    pub(super) fn release(&self, path: &Path) -> Result<(), Fault> {
        self.deferred.release().or_fault("write", path)
    }

    /// Leaves the file as it is from now on.
    pub(super) fn seal(&self) {
        self.deferred.seal();
    }

    /// Closes the database, which truncates unused space at its end, and reopens it without checking
    /// it as a whole: each block that is read must be the one that was written.
    pub(super) fn reopen(self, home: &Home, path: &Path) -> Result<Self, Fault> {
        self.database.close().map_err(fault("close", path))?;
        Self::open_file(home, path, self.deferred, false)
    }

    fn open_file(
        home: &Home,
        path: &Path,
        deferred: DeferredFile,
        verifies: bool,
    ) -> Result<Self, Fault> {
        let database = Database::builder()
            .set_cache_size(usize::try_from(home.options.cache_bytes).unwrap_or(usize::MAX))
            .set_check_integrity_on_open(verifies)
            .create_with_backend(deferred.clone())
            .map_err(fault("open", path))?;
        let engine = Self {
            database,
            deferred,
            tables: [home.tables, &[DICTIONARIES]].concat(),
            usage: Mutex::default(),
            dictionaries: Dictionaries::default(),
            branches: Branches::default(),
            compressor: Mutex::new(Compressor::new(home.options.training_bytes)),
            stored_dictionaries: Mutex::default(),
            loaded_sums: Mutex::default(),
            small_bytes_max: home.options.verified_bytes_max.min(SMALL_FILE_BYTES),
        };
        engine.prepare(path)?;
        engine.load_dictionaries(path)?;
        Ok(engine)
    }

    /// Returns the damage that makes the backend refuse all work, if a read has met any.
    pub(super) fn damage(&self, path: &Path) -> Option<Fault> {
        self.deferred.damage.get().map(|block| changed(*block, path))
    }

    /// Creates missing tables, and reads the backend's own data. Usage that an earlier release has not saved is counted.
    fn prepare(&self, path: &Path) -> Result<(), Fault> {
        let mut write = self.begin(path)?;
        let format =
            write.get(FORMAT_KEY, |bytes| bytes.try_into().ok().map(u32::from_le_bytes))?;
        if format > Some(FORMAT) {
            let remedy = "use that release, or restore the member from a snapshot";
            return Err(Fault::unusable(path, "it was written by a newer release", remedy));
        }
        for name in &self.tables {
            let stored = write.get(&usage_key(name), |bytes| Some(Usage::decode(bytes)))?.flatten();
            write.usage.push(stored.map_or_else(|| write.count(name), Ok)?);
        }
        write.put(OWN_TABLE, FORMAT_KEY, &FORMAT.to_le_bytes())?;
        write.commit()
    }

    fn load_dictionaries(&self, path: &Path) -> Result<(), Fault> {
        let source = (self.source(self.tables_root(path)?), path);
        let loaded = Walk::default().step(source, &[DICTIONARIES], u64::MAX, |record| {
            self.use_dictionary(record.key, record.value, path).map(|()| record.stored_bytes())
        });
        loaded.map(drop)
    }

    /// Takes a record of the table of dictionaries into use.
    pub(super) fn use_dictionary(
        &self,
        key: &[u8],
        value: Value<'_>,
        path: &Path,
    ) -> Result<(), Fault> {
        let mismatch = || record::mismatch(path, DICTIONARIES, key);
        let (&[number], Value::Plain(content)) = (key, value) else { return Err(mismatch()) };
        self.stored_dictionaries.lock().insert(number);
        self.add_dictionary(number, content).ok_or_else(mismatch)
    }

    fn add_dictionary(&self, number: u8, content: &[u8]) -> Option<()> {
        self.dictionaries.add(number, content)?;
        self.compressor.lock().use_dictionary(number, content)
    }

    pub(super) fn read(&self, path: &Path) -> Result<ReadTransaction, Fault> {
        self.database.begin_read().map_err(fault("read", path))
    }

    pub(super) fn begin<'a>(&'a self, path: &'a Path) -> Result<Write<'a>, Fault> {
        self.damage(path).map_or(Ok(()), Err)?;
        gofail::reach("beforeStartDBTxn");
        let transaction = self.database.begin_write().map_err(fault("write", path))?;
        gofail::reach("afterStartDBTxn");
        Ok(Write { engine: self, path, transaction, usage: self.usage.lock().clone() })
    }

    /// Applies `batch` with one commit. After a fault the file stays as it is.
    pub(super) fn carry_out(
        &self,
        batch: &WriteBatch,
        options: &Options,
        path: &Path,
    ) -> Result<(), Fault> {
        self.carry_out_parts(|write| write(batch), options, path)
    }

    /// Like [`Self::carry_out`], for all batches that `parts` writes.
    ///
    /// The engine computes checksums when a transaction ends. By then, it has pushed most pages of a
    /// large transaction out of its cache, and would read and write each of them again. So a large
    /// commit takes several transactions. All but the last exist in memory only: a crash loses them
    /// together, and no reader sees them. After a fault, not even closing may save them.
    pub(super) fn carry_out_parts<E: From<Fault>>(
        &self,
        parts: impl FnOnce(&mut WritePart<'_>) -> Result<(), E>,
        options: &Options,
        path: &Path,
    ) -> Result<(), E> {
        let run = || {
            self.train(path)?;
            let (mut open, mut bytes) = (Some(self.begin(path)?), 0);
            parts(&mut |batch| {
                let write = open.take().expect("nothing is written after a fault");
                open =
                    Some(write.apply_in_parts(batch, &mut bytes, options.transaction_bytes())?);
                Ok(())
            })?;
            Ok(self.commit_with_dictionaries(open.expect("a fault has ended the parts"))?)
        };
        run().inspect_err(|_| self.seal())
    }

    /// Takes a new dictionary into use, if the compressor has enough samples for one.
    fn train(&self, path: &Path) -> Result<(), Fault> {
        let Some((number, content)) = self.compressor.lock().train() else { return Ok(()) };
        let added = self.add_dictionary(number, &content);
        added.ok_or_else(|| record::mismatch(path, DICTIONARIES, &[number]))
    }

    /// Makes all commits durable, later ones too.
    pub(super) fn make_durable(&self, path: &Path) -> Result<(), Fault> {
        if self.file().is_durable() {
            return self.file().sync_data().or_fault("sync", path);
        }
        self.file().set_durable(true);
        // This empty commit saves the allocator's state, which the earlier ones omit.
        self.begin(path)?.commit()
    }

    /// Commits `write` with exactly the dictionaries that its records need.
    fn commit_with_dictionaries(&self, write: Write<'_>) -> Result<(), Fault> {
        let needed: BTreeSet<u8> = write.usage.iter().flat_map(Usage::dictionaries).collect();
        let (stored, mut compressor) =
            (self.stored_dictionaries.lock().clone(), self.compressor.lock());
        if let Some((number, content)) = compressor.dictionary() {
            match (needed.contains(&number), stored.contains(&number)) {
                (true, false) => write.put(DICTIONARIES, &[number], content)?,
                (false, true) => compressor.drop_dictionary(),
                _ => {}
            }
        }
        drop(compressor);
        for number in stored.difference(&needed) {
            write.open(DICTIONARIES)?.remove(&[*number][..]).map_err(fault("write", write.path))?;
        }
        write.commit()?;
        *self.stored_dictionaries.lock() = needed;
        Ok(())
    }

    /// Verifies the next records of `walk` in the file; returns whether all are verified. No commit may run meanwhile.
    ///
    /// No page comes from a cache, and the backend continues to work after damage.
    pub(super) fn verify(&self, walk: &mut Walk, bytes: u64, path: &Path) -> Result<bool, Fault> {
        let file = self.deferred.for_scrub();
        let source = Source { file: &file, branches: None, tables: self.tables_root(path)? };
        walk.step((source, path), &self.tables, bytes, |record| Ok(record.stored_bytes()))
    }
}

impl Write<'_> {
    fn apply(&mut self, ops: &[(TableId, Op)], is_thinning: bool) -> Result<(), Fault> {
        let (engine, path) = (self.engine, self.path);
        for (number, ops) in batch::by_table(ops, engine.tables.len()).iter().enumerate() {
            if !ops.is_empty() {
                let (mut table, usage) = self.table(number)?;
                let compressor = &mut *engine.compressor.lock();
                batch::apply(&mut table, ops, is_thinning, compressor, usage)
                    .map_err(fault("write", path))?;
            }
        }
        Ok(())
    }

    /// Ends the transaction without saving it, and begins the next one, which will save both.
    fn end_in_memory(mut self) -> Result<Self, Fault> {
        let path = self.path;
        self.transaction.set_durability(Durability::None).map_err(fault("write", path))?;
        self.transaction.commit().map_err(fault("write", path))?;
        self.transaction = self.engine.database.begin_write().map_err(fault("write", path))?;
        Ok(self)
    }

    /// Opens one of [`Engine::tables`]. The caller counts its changes.
    pub(super) fn table(
        &mut self,
        number: usize,
    ) -> Result<(Table<'_, Raw, Raw>, &mut Usage), Fault> {
        let table = self.transaction.open_table(definition(self.engine.tables[number]));
        Ok((table.map_err(fault("write", self.path))?, &mut self.usage[number]))
    }

    fn open(&self, name: &str) -> Result<Table<'_, Raw, Raw>, Fault> {
        self.transaction.open_table(definition(name)).map_err(fault("write", self.path))
    }

    /// Reads a value of the backend's own table.
    fn get<T>(&self, key: &[u8], decode: fn(&[u8]) -> Option<T>) -> Result<Option<T>, Fault> {
        let table = self.open(OWN_TABLE)?;
        let Some(stored) = table.get(key).map_err(fault("read", self.path))? else {
            return Ok(None);
        };
        let decoded = match record::decode(key, stored.value()) {
            Some(Value::Plain(value)) => decode(value),
            Some(Value::Compressed(_)) | None => None,
        };
        decoded.map(Some).ok_or_else(|| record::mismatch(self.path, OWN_TABLE, key))
    }

    /// Writes a value that is neither compressed nor counted.
    fn put(&self, table: &str, key: &[u8], value: &[u8]) -> Result<(), Fault> {
        let mut stored = Vec::new();
        record::encode(key, value, &mut stored);
        self.open(table)?.insert(key, &stored[..]).map(drop).map_err(fault("write", self.path))
    }

    /// Reads all of a table, and creates it if it is missing.
    fn count(&self, name: &str) -> Result<Usage, Fault> {
        let mut usage = Usage::default();
        for pair in self.open(name)?.iter().map_err(fault("read", self.path))? {
            let (key, stored) = pair.map_err(fault("read", self.path))?;
            let (key, stored) = (key.value(), stored.value());
            let value = record::decode(key, stored)
                .ok_or_else(|| record::mismatch(self.path, name, key))?;
            usage.add(key, value.len(), stored, value.dictionary());
        }
        if usage.records > 0 {
            usage.forget_footprint_max();
        }
        Ok(usage)
    }

    /// Makes the transaction durable.
    pub(super) fn commit(mut self) -> Result<(), Fault> {
        let before = self.engine.usage.lock().clone();
        for (number, (name, usage)) in self.engine.tables.iter().zip(&self.usage).enumerate() {
            if before.get(number) != Some(usage) {
                self.put(OWN_TABLE, &usage_key(name), &usage.encode())?;
            }
        }
        let file = self.engine.file();
        // With one sync, a start would take a damaged commit for a torn one, and silently drop it.
        self.transaction.set_two_phase_commit(file.is_durable());
        // Writes the allocator's state, at least four pages. In return, opening after a crash need
        // not read the whole file to find the free pages.
        let is_large = file.len() > self.engine.small_bytes_max;
        self.transaction.set_quick_repair(file.is_durable() && is_large);
        gofail::reach("beforeCommit");
        self.transaction.commit().map_err(fault("commit", self.path))?;
        gofail::reach("afterCommit");
        *self.engine.usage.lock() = self.usage;
        Ok(())
    }

    /// Applies a batch, and begins another transaction whenever `bytes` have reached `bytes_max`.
    fn apply_in_parts(
        mut self,
        batch: &WriteBatch,
        bytes: &mut u64,
        bytes_max: u64,
    ) -> Result<Self, Fault> {
        let mut rest = &batch.ops[..];
        while !rest.is_empty() {
            if *bytes >= bytes_max.max(1) {
                (self, *bytes) = (self.end_in_memory()?, 0);
            }
            self.apply(batch::take_part(&mut rest, bytes, bytes_max), batch.is_thinning)?;
        }
        Ok(self)
    }
}

fn usage_key(table: &str) -> Vec<u8> {
    format!("usage/{table}").into_bytes()
}

/// Returns a function that converts an error of the engine during `operation`.
pub(super) fn fault<E: Into<redb::Error>>(
    operation: &'static str,
    path: &Path,
) -> impl Fn(E) -> Fault {
    move |error| match error.into() {
        redb::Error::Io(source) => match ChangedBlock::within(&source) {
            Some(block) => changed(block, path),
            None if source.kind() == io::ErrorKind::UnexpectedEof => {
                Fault::damaged(path, 0, "it is shorter than its header says", REMEDY)
            }
            None if source.kind() == io::ErrorKind::InvalidData => {
                Fault::damaged(path, 0, source.to_string(), REMEDY)
            }
            None => Fault::io(operation, path, source),
        },
        redb::Error::Corrupted(what) => Fault::damaged(path, 0, what, REMEDY),
        error @ (redb::Error::UpgradeRequired(_)
        | redb::Error::TableTypeMismatch(_)
        | redb::Error::TypeDefinitionChanged(_)
        | redb::Error::TableIsMultimap(_)
        | redb::Error::TableDoesNotExist(_)) => Fault::unusable(path, error.to_string(), REMEDY),
        other => Fault::io(operation, path, io::Error::other(other)),
    }
}

fn changed(block: ChangedBlock, path: &Path) -> Fault {
    Fault::damaged(path, block.offset, block.to_string(), REMEDY)
}
