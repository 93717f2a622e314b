//! Jobs for the backend thread, and their results.
//!
//! Jobs are done one by one, in the order in which the machine returned them. Each holds the
//! backend that it is for: after a leader's snapshot has replaced the state, some are still for the
//! former one.

use std::sync::Arc;

use storage::LogPosition;
use storage::backend::{Backend, DefragmentFault};

use crate::checkpoint::Checkpoint;
use crate::commit::Commit;
use crate::committed::Committed;
use crate::fault::Fault;
use crate::mvcc::compact::{Compaction, Step};
use crate::mvcc::recount;
use crate::mvcc::shared::SharedStore;

/// A job of the backend thread.
#[derive(Debug)]
pub enum BackendJob {
    /// Makes applied changes durable.
    Commit(Commit),
    /// Does a step of a compaction.
    CompactStep(CompactStep),
    /// Counts some records that are older than a rule.
    CountStep(CountStep),
    /// Does a step of a defragmentation, the first one included.
    DefragmentStep(Backend),
    /// Saves the key index for the next start.
    Checkpoint(NewBase),
    /// Verifies some pages.
    ScrubStep(Backend),
    /// Refuses further commits.
    Finish(Backend),
    /// Moves the database of a leader's snapshot to its final path.
    InstallFile(Backend),
    /// Removes the database of a snapshot that is not installed.
    RemoveFile(Backend),
}

/// The state of a defragmentation after a step.
#[derive(Debug, Clone)]
pub enum Defragmentation {
    /// There are more steps.
    Continues,
    /// The new file has replaced the old one.
    Done,
    /// The old file is still in use, because of this fault.
    Abandoned(storage::Fault),
}

/// The state of a scrub after a step.
#[derive(Debug, Clone)]
pub enum Scrub {
    /// There are more steps.
    Continues,
    /// It has ended, and has found no damage.
    Ended,
    /// It has ended at a damaged page.
    Damaged(storage::Fault),
}

/// The state of the work that a job was a step of.
#[derive(Debug, Clone)]
pub enum Stepped {
    /// A defragmentation.
    Defragmentation(Defragmentation),
    /// A scrub.
    Scrub(Scrub),
}

/// A new base for the checkpoint of a store.
#[derive(Debug)]
pub struct NewBase {
    pub(crate) shared: Arc<SharedStore>,
    pub(crate) checkpoint: Arc<Checkpoint>,
}

/// One step of a compaction.
#[derive(Debug)]
pub struct CompactStep {
    pub(crate) shared: Arc<SharedStore>,
    pub(crate) checkpoint: Arc<Checkpoint>,
    pub(crate) compaction: Box<Compaction>,
    pub(crate) batch_max: usize,
}

/// One step of the scan for the usage of prefixes.
#[derive(Debug)]
pub struct CountStep {
    pub(crate) shared: Arc<SharedStore>,
    /// The newest main revision of the commits before this job.
    pub(crate) committed: i64,
    pub(crate) batch: usize,
}

/// The result of a job.
#[derive(Debug)]
pub struct BackendDone(pub(crate) Done);

#[derive(Debug)]
pub(crate) enum Done {
    Commit {
        shared: Arc<SharedStore>,
        applied: LogPosition,
        /// With the number of records.
        result: Result<usize, Fault>,
    },
    CompactStep {
        shared: Arc<SharedStore>,
        compaction: Box<Compaction>,
        result: Result<Step, Fault>,
    },
    CountStep {
        shared: Arc<SharedStore>,
        result: Result<(), Fault>,
    },
    DefragmentStep(Backend, Result<bool, DefragmentFault>),
    ScrubStep(Backend, Result<bool, storage::Fault>),
    Saved,
    InstallFile(Result<(), storage::Fault>),
    RemoveFile(Result<(), storage::Fault>),
}

/// The kind of a job, for statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobKind {
    /// Makes applied changes durable.
    Commit,
    /// Removes history from the key index.
    CompactIndex,
    /// Removes records from the engine.
    CompactRecords,
    /// Counts the records of limited prefixes.
    Count,
    /// Rewrites the backend's file.
    Defragment,
    /// Verifies pages.
    Scrub,
    /// Saves data for the next start.
    Checkpoint,
    /// Installs or removes the database of a snapshot.
    Install,
}

impl BackendDone {
    /// Returns whether the job was a step of a compaction.
    pub fn is_compact_step(&self) -> bool {
        matches!(self.0, Done::CompactStep { .. })
    }

    /// Returns whether the job was the last step of a compaction.
    pub fn finishes_compaction(&self) -> bool {
        matches!(&self.0, Done::CompactStep { result: Ok(step), .. } if step.is_last)
    }

    /// Returns whether the job was to install or remove the database of a snapshot.
    pub fn settles_install(&self) -> bool {
        matches!(self.0, Done::InstallFile(_) | Done::RemoveFile(_))
    }

    /// Returns whether the backend is unusable from now on.
    pub fn is_fault(&self) -> bool {
        match &self.0 {
            Done::Commit { result, .. } => result.is_err(),
            Done::CompactStep { result, .. } => result.is_err(),
            Done::CountStep { result, .. } => result.is_err(),
            Done::DefragmentStep(_, result) => matches!(result, Err(DefragmentFault::Unknown(_))),
            Done::InstallFile(result) => result.is_err(),
            Done::ScrubStep(..) | Done::Saved | Done::RemoveFile(_) => false,
        }
    }
}

impl BackendJob {
    /// Returns the kind of the job.
    pub fn kind(&self) -> JobKind {
        match self {
            Self::Commit(_) => JobKind::Commit,
            Self::CompactStep(step) if step.compaction.is_in_index() => JobKind::CompactIndex,
            Self::CompactStep(_) => JobKind::CompactRecords,
            Self::CountStep(_) => JobKind::Count,
            Self::DefragmentStep(_) => JobKind::Defragment,
            Self::ScrubStep(_) => JobKind::Scrub,
            Self::Checkpoint(_) | Self::Finish(_) => JobKind::Checkpoint,
            Self::InstallFile(_) | Self::RemoveFile(_) => JobKind::Install,
        }
    }

    /// Does the job. [`BackendDone`] contains the fault, if there was one.
    pub fn run(self) -> BackendDone {
        self.run_and_pass(&mut drop)
    }

    /// Like [`Self::run`], and passes what a commit has made durable to `committed`.
    pub fn run_and_pass(self, committed: &mut dyn FnMut(Committed)) -> BackendDone {
        BackendDone(match self {
            Self::Commit(commit) => {
                let (shared, applied) = (Arc::clone(&commit.shared), commit.applied);
                Done::Commit { shared, applied, result: commit.run(committed) }
            }
            Self::CompactStep(step) => step.run(),
            Self::CountStep(CountStep { shared, committed, batch }) => {
                let result = recount::step(&shared, committed, batch);
                Done::CountStep { shared, result }
            }
            Self::DefragmentStep(backend) => {
                let stepped = backend.defragment_step();
                Done::DefragmentStep(backend, stepped)
            }
            Self::ScrubStep(backend) => {
                let stepped = backend.scrub_step();
                if matches!(stepped, Ok(true))
                    && let Err(fault) = backend.remove_original()
                {
                    tracing::warn!(%fault, "could not remove etcd's database");
                }
                Done::ScrubStep(backend, stepped)
            }
            Self::Checkpoint(NewBase { shared, checkpoint }) => {
                checkpoint.write_base(&shared);
                Done::Saved
            }
            Self::Finish(backend) => {
                backend.finish();
                Done::Saved
            }
            Self::InstallFile(backend) => {
                gofail::reach("applyBeforeOpenSnapshot");
                let installed = backend.install_file();
                if installed.is_ok() {
                    tracing::info!("applySnapshot: opened snapshot backend");
                }
                gofail::reach("applyAfterOpenSnapshot");
                Done::InstallFile(installed)
            }
            Self::RemoveFile(backend) => Done::RemoveFile(backend.remove_file()),
        })
    }
}

impl CompactStep {
    fn run(self) -> Done {
        let Self { shared, checkpoint, mut compaction, batch_max } = self;
        checkpoint.sync_to(&shared.backend, compaction.revision);
        let result = compaction.step(&shared, batch_max);
        Done::CompactStep { shared, compaction, result }
    }
}
