//! Defragmentation: copies the records to a new file, which then replaces the old one by a rename.
//!
//! It works in steps of a few mebibytes, and commits to the old file are possible between them. A
//! step copies from the newest commit. Changes of records that are already copied are collected, in
//! bounded memory, and applied to the new file by the next step, or by the commit that exceeds the
//! bound. So after each step the new file equals the copied part of the old one, and the last step,
//! the only one that blocks commits until the rename is durable, has little left to do.
//!
//! After a crash either file is complete at the final path; the other one may remain as
//! `<name>.tmp`, which the next start or defragmentation removes. Existing readers keep the old
//! file, now without a name, until they are dropped.

use std::ffi::OsString;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redb::ReadableDatabase;

use super::batch::{Change, Op, TableId, WriteBatch, unordered};
use super::engine::{Engine, Raw, definition, fault};
use super::reader::View;
use super::{Home, record};
use crate::datadir::{remove_if_exists, rename};
use crate::fault::Fault;

/// Why a defragmentation failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum DefragmentFault {
    /// The old file is still in use, and the backend continues; the new file was removed.
    #[error(transparent)]
    Abandoned(Fault),
    /// It is unknown which of the two files a restart will find. The backend accepts no more
    /// commits.
    #[error("which file is in place after a defragmentation is not known: {0}")]
    Unknown(#[source] Fault),
}

impl From<Fault> for DefragmentFault {
    fn from(fault: Fault) -> Self {
        Self::Abandoned(fault)
    }
}

/// A defragmentation in progress.
#[derive(Debug)]
pub(super) struct Rewrite {
    temporary: PathBuf,
    /// The new file.
    engine: Engine,
    stage: Stage,
    /// Changes committed since the last step to records that were already copied.
    record: Vec<(TableId, Op)>,
    record_bytes: u64,
    /// The size of all changes since the last step.
    committed_bytes: u64,
    /// The fault of a commit that applied these changes; the next step reports it.
    failed: Option<Fault>,
}

/// The progress.
#[derive(Debug)]
enum Stage {
    /// Records before the position are copied.
    Copy(Place),
    /// All records are copied; those before the position are verified.
    Verify(Place),
    /// The new file is complete and has to be renamed.
    Swap,
}

/// A position in the sequence of all records of all tables.
#[derive(Debug, Default)]
struct Place {
    table: usize,
    /// The last key passed in this table.
    after: Option<Vec<u8>>,
}

/// The result of a step.
#[derive(Debug)]
pub(super) enum Progress {
    Continues(Box<Rewrite>),
    /// The new file has replaced the old one.
    Done(View),
}

impl Rewrite {
    /// Creates the new, empty file.
    pub(super) fn begin(home: &Home) -> Result<Self, Fault> {
        let temporary = temporary_path(&home.path);
        remove_if_exists(&*home.disk, &temporary)?;
        let engine = Engine::create(home, &temporary)?;
        let stage = Stage::Copy(Place::default());
        Ok(Self {
            temporary,
            engine,
            stage,
            record: Vec::new(),
            record_bytes: 0,
            committed_bytes: 0,
            failed: None,
        })
    }

    /// Notes the changes of a commit to the old file.
    pub(super) fn note(&mut self, home: &Home, batch: &WriteBatch) {
        if self.failed.is_some() {
            return;
        }
        for (table, op) in &batch.ops {
            self.committed_bytes += op.bytes();
            let is_copied = match &self.stage {
                Stage::Copy(place) => place.is_behind(*table, op.key()),
                Stage::Verify(_) | Stage::Swap => true,
            };
            if is_copied {
                self.record_bytes += op.bytes();
                self.record.push((*table, op.clone()));
            }
        }
        if self.record_bytes > home.options.step_bytes
            && let Err(fault) = self.catch_up(home)
        {
            self.failed = Some(fault);
        }
    }

    /// Returns the size of the noted changes.
    #[cfg(test)]
    pub(super) fn recorded_bytes(&self) -> u64 {
        self.record_bytes
    }

    /// Does the next step; `before` is the newest commit to the old file.
    pub(super) fn step(
        mut self: Box<Self>,
        home: &Home,
        before: &View,
    ) -> Result<Progress, DefragmentFault> {
        if let Some(fault) = self.failed.take() {
            return Err(fault.into());
        }
        self.catch_up(home)?;
        // Writers that add more than a step between two steps would otherwise never be overtaken.
        let bytes_max = home.options.step_bytes.max(2 * std::mem::take(&mut self.committed_bytes));
        match &mut self.stage {
            Stage::Copy(place) => {
                if copy(&self.engine, &self.temporary, home, (place, bytes_max), before)? {
                    // Reopened, the engine reads from the disk what it verifies.
                    self.engine = self.engine.reopen(home, &self.temporary)?;
                    self.stage = Stage::Verify(Place::default());
                }
            }
            Stage::Verify(place) => {
                if verify(&self.engine, &self.temporary, home, (place, bytes_max))? {
                    self.stage = Stage::Swap;
                }
            }
            Stage::Swap => return self.swap(home).map(Progress::Done),
        }
        Ok(Progress::Continues(self))
    }

    /// Applies the noted changes to the new file.
    fn catch_up(&mut self, home: &Home) -> Result<(), Fault> {
        let ops = std::mem::take(&mut self.record);
        self.record_bytes = 0;
        if ops.is_empty() {
            return Ok(());
        }
        self.engine.carry_out(home.tables, &WriteBatch::new(ops), &self.temporary)
    }

    fn swap(self, home: &Home) -> Result<View, DefragmentFault> {
        let Self { temporary, engine, .. } = self;
        let engine = engine.reopen(home, &temporary)?;
        let view = View::open(Arc::new(engine), home)?;
        // After a fault from here on it is unknown which file has the name. Even a failed rename
        // may have reached the disk in part.
        rename(&*home.disk, &temporary, &home.path).map_err(DefragmentFault::Unknown)?;
        Ok(view)
    }
}

impl Place {
    /// Returns whether the position is after `key`.
    fn is_behind(&self, table: TableId, key: &[u8]) -> bool {
        match usize::from(table.0).cmp(&self.table) {
            std::cmp::Ordering::Less => true,
            std::cmp::Ordering::Equal => self.after.as_deref().is_some_and(|after| key <= after),
            std::cmp::Ordering::Greater => false,
        }
    }

    fn rest(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let start = self.after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        (start, Bound::Unbounded)
    }

    /// Moves to after `last` in the same table, or to the next table if there is none.
    fn advance(&mut self, last: Option<Vec<u8>>) {
        self.table += usize::from(last.is_none());
        self.after = last;
    }
}

/// Returns the path of the new file while it is incomplete.
pub(super) fn temporary_path(path: &Path) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(".tmp");
    PathBuf::from(name)
}

/// Creates an empty database under a temporary name and renames it, because the engine refuses a
/// file that a crash left half created.
pub(super) fn create(home: &Home) -> Result<Engine, Fault> {
    let temporary = temporary_path(&home.path);
    remove_if_exists(&*home.disk, &temporary)?;
    let created = Engine::create(home, &temporary);
    if created.is_err() {
        // The first fault is the one to report; the next start removes the file.
        let _ = home.disk.remove_file(&temporary);
    }
    let engine = created?;
    rename(&*home.disk, &temporary, &home.path)?;
    Ok(engine)
}

/// Copies and verifies some records from `place` on to `engine` at `path`. Returns whether it has
/// reached the end.
///
/// Each step is a commit: a transaction larger than the cache would write its pages early, and then
/// read and write them again.
fn copy(
    engine: &Engine,
    path: &Path,
    home: &Home,
    (place, bytes_max): (&mut Place, u64),
    before: &View,
) -> Result<bool, Fault> {
    let transaction = engine.begin(path)?;
    let mut change = Change::default();
    while let Some(source) = before.tables().get(place.table)
        && change.added < bytes_max
    {
        let name = home.tables[place.table];
        let mut target = transaction.open_table(definition(name)).map_err(fault("write", path))?;
        let pairs = source.range::<&[u8]>(place.rest()).map_err(fault("read", before.path()))?;
        let end = Bound::<&[u8]>::Unbounded;
        let mut cursor = target.upper_bound_mut(end).map_err(fault("write", path))?;
        let from = (name, before.path());
        let last = walk(pairs, from, &mut change.added, bytes_max, |key, stored| {
            cursor.insert_before(key, stored).map_err(unordered).map_err(fault("write", path))
        })?;
        cursor.close().map_err(fault("write", path))?;
        place.advance(last);
    }
    engine.commit(transaction, change, path)?;
    Ok(place.table == home.tables.len())
}

/// Verifies some records of the new file from `place` on. Returns whether it has reached the end.
fn verify(
    engine: &Engine,
    path: &Path,
    home: &Home,
    (place, bytes_max): (&mut Place, u64),
) -> Result<bool, Fault> {
    let transaction = engine.database.begin_read().map_err(fault("read", path))?;
    let mut bytes = 0;
    while let Some(name) = home.tables.get(place.table)
        && bytes < bytes_max
    {
        let table = transaction.open_table(definition(name)).map_err(fault("read", path))?;
        let pairs = table.range::<&[u8]>(place.rest()).map_err(fault("read", path))?;
        let last = walk(pairs, (name, path), &mut bytes, bytes_max, |_, _| Ok(()))?;
        place.advance(last);
    }
    Ok(place.table == home.tables.len())
}

/// Verifies the records of a table in the file at `path` and passes them to `visit`, until `bytes`
/// reaches `bytes_max`. Returns the last key if there may be more.
fn walk(
    pairs: redb::Range<'_, Raw, Raw>,
    (table, path): (&str, &Path),
    bytes: &mut u64,
    bytes_max: u64,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Fault>,
) -> Result<Option<Vec<u8>>, Fault> {
    for pair in pairs {
        let (key, stored) = pair.map_err(fault("read", path))?;
        let (key, stored) = (key.value(), stored.value());
        record::decode(key, stored).ok_or_else(|| record::mismatch(path, table, key))?;
        visit(key, stored)?;
        *bytes += record::footprint(key.len(), stored.len());
        if *bytes >= bytes_max {
            return Ok(Some(key.to_vec()));
        }
    }
    Ok(None)
}
