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
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::Home;
use super::batch::{Op, TableId, WriteBatch};
use super::engine::Engine;
use super::reader::View;
use super::walk::{Visited, Walk};
use crate::datadir::{remove_if_exists, rename};
use crate::fault::{Fault, OrFault as _};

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
    Copy(Walk),
    /// All records are copied; those before the position are verified.
    Verify(Walk),
    /// The new file is complete and has to be renamed.
    Swap,
}

/// The result of a step.
#[derive(Debug)]
pub(super) enum Progress {
    Continues(Box<Rewrite>),
    /// The new file has replaced the old one.
    Done(Box<View>),
}

impl Rewrite {
    /// Creates the new, empty file.
    pub(super) fn begin(home: &Home) -> Result<Self, Fault> {
        let temporary = temporary_path(&home.path);
        remove_if_exists(&*home.disk, &temporary)?;
        gofail::check("defragOpenFileError").or_fault("create", &temporary)?;
        let engine = Engine::create(home, &temporary)?;
        // A crash discards the file anyway.
        engine.file().set_durable(false);
        gofail::reach("defragBeforeCopy");
        let stage = Stage::Copy(Walk::default());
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
                Stage::Copy(walk) => walk.has_passed(table.0.into(), op.key()),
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
            Stage::Copy(walk) => {
                gofail::check("defragdbFail").or_fault("write", &self.temporary)?;
                let (batch, has_ended) = read(before, home, walk, bytes_max)?;
                self.engine.carry_out(&batch, &home.options, &self.temporary)?;
                if has_ended {
                    self.engine.make_durable(&self.temporary)?;
                    self.stage = Stage::Verify(Walk::default());
                }
            }
            Stage::Verify(walk) => {
                if self.engine.verify(walk, bytes_max, &self.temporary)? {
                    self.stage = Stage::Swap;
                }
            }
            Stage::Swap => return self.swap(home).map(Box::new).map(Progress::Done),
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
        self.engine.carry_out(&WriteBatch::new(ops), &home.options, &self.temporary)
    }

    fn swap(self, home: &Home) -> Result<View, DefragmentFault> {
        let Self { temporary, engine, .. } = self;
        let engine = engine.reopen(home, &temporary)?;
        let view = View::open(Arc::new(engine), home)?;
        gofail::reach("defragBeforeRename");
        // After a fault from here on it is unknown which file has the name. Even a failed rename
        // may have reached the disk in part.
        rename(&*home.disk, &temporary, &home.path).map_err(DefragmentFault::Unknown)?;
        view.engine().keep_sums(home);
        Ok(view)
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
    engine.keep_sums(home);
    Ok(engine)
}

/// Reads the next records of `walk`, and returns whether it has ended. Values are compressed again, so that the new file
/// has no dictionary with parts of deleted ones.
fn read(
    before: &View,
    home: &Home,
    walk: &mut Walk,
    bytes_max: u64,
) -> Result<(WriteBatch, bool), Fault> {
    let mut ops = Vec::new();
    let has_ended = walk.step(before.source(), home.tables, bytes_max, |record| {
        let Visited { table, key, value, .. } = record;
        let table = TableId(table.try_into().expect("each table has an id"));
        ops.push((
            table,
            Op::Put(Bytes::copy_from_slice(key), before.original(table, key, value)?),
        ));
        Ok(key.len() + value.len())
    })?;
    Ok((WriteBatch::new(ops), has_ended))
}
