//! A member that has lost data gets it from its peers (`docs/decisions/0020-self-repair.md`).
//!
//! The database is a function of the log, so a *refill* replaces it by a peer's copy. The log holds promises, so a member
//! without it *rejoins* under a new id. Both happen before the node starts.
//!
//! [`crate::startup`] decides on a repair. This module has its requests and its steps on disk. Nothing changes there before a
//! peer has agreed to help.

pub(crate) mod evidence;
pub(crate) mod journal;
mod protocol;
mod refill;
mod rejoin;
pub(crate) mod set_aside;

use std::collections::BTreeMap;
use std::sync::Arc;

use storage::datadir::DataDir;
use storage::{Disk, Fault, OpenMode};

use self::evidence::Evidence;
pub(crate) use self::evidence::may_have_run;
pub use self::journal::{Cause, Record};
use self::journal::{Journal, Pending};
pub use self::protocol::{
    CopyOffer, CopyRequest, Joining, Place, PlaceRequest, Refusal, Replacement,
};
pub use self::refill::IncomingCopy;
use crate::{AutoRepair, Config, View};

/// So many repairs within [`WINDOW_SECONDS`] show a bad disk, and no further one follows.
pub const REPAIRS_MAX: usize = 3;
/// See [`REPAIRS_MAX`].
pub const WINDOW_SECONDS: u64 = 24 * 3600;

/// A repair in progress. It holds the lock of the data directory.
#[derive(Debug)]
pub struct Repair {
    disk: Arc<dyn Disk>,
    config: Config,
    data_dir: DataDir,
    /// Without `pending`, until it is saved.
    journal: Journal,
    pending: Pending,
    cause: Cause,
    evidence: Evidence,
    /// The URLs that are asked in this round.
    helpers: Vec<String>,
    /// What they have said in the survey before a rejoin.
    views: BTreeMap<String, View>,
    /// Their refusals in this round; the next one is asked.
    refusals: Vec<Refusal>,
    is_first_round: bool,
}

/// The result of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// The next one can follow at once.
    Continue,
    /// The same, and the journal has the approval of a rejoin.
    Approved,
    /// All peers have refused for now, for these reasons.
    Wait(String),
    /// A refill has shown that the member's id was removed.
    Removed,
    /// The member can start on its log and the new database.
    Refilled,
    /// It can start with an empty directory, in this place.
    Placed(Joining),
}

/// Why a member does not repair itself.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The disk has failed, or has no room.
    #[error(transparent)]
    Fault(#[from] machine::Fault),
    /// It cannot, or must not.
    #[error("{0}")]
    GivenUp(String),
    /// It has had [`REPAIRS_MAX`] repairs.
    #[error("{0}")]
    TooOften(String),
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault.into())
    }
}

impl Repair {
    /// Begins a repair, or continues the one in the journal.
    pub(crate) fn begin(
        disk: &Arc<dyn Disk>,
        config: &Config,
        evidence: Evidence,
        cause: Cause,
        problem: &str,
    ) -> Result<Self, Fault> {
        let mut data_dir = config.directories();
        data_dir.lock(&**disk, OpenMode::ReadWrite)?;
        let mut journal = Journal::load(&**disk, &data_dir)?;
        // The member has run since that repair, so this is another one.
        if evidence.has_run && journal.pending.as_ref().is_some_and(|it| it.record.source.is_some())
        {
            journal.close();
        }
        let new = || Pending::new(cause, problem.to_owned(), config);
        let mut pending = journal.pending.take().unwrap_or_else(new);
        pending.record.source = None;
        if cause != Cause::Disk {
            tracing::warn!(cause = cause.name(), problem, "asking the other members for a repair");
        }
        Ok(Self {
            disk: Arc::clone(disk),
            config: config.clone(),
            data_dir,
            journal,
            pending,
            cause,
            evidence,
            helpers: Vec::new(),
            views: BTreeMap::new(),
            refusals: Vec::new(),
            is_first_round: true,
        })
    }

    /// Comes after a peer's answer, so that a replacement which an operator has ordered is not held up.
    fn check_frequency(&self) -> Result<(), Error> {
        let now = self.config.unix_ms / 1000;
        let is_recent =
            |it: &&Record| it.cause != Cause::Removal && it.began.abs_diff(now) < WINDOW_SECONDS;
        if self.journal.finished.iter().filter(is_recent).count() < REPAIRS_MAX {
            return Ok(());
        }
        Err(Error::TooOften(format!(
            "it has done so {REPAIRS_MAX} times within a day, so its disk is probably bad; replace the disk, or remove {} to \
             allow further repairs",
            self.data_dir.journal(&*self.disk)?.display()
        )))
    }

    fn peer(&self) -> String {
        self.helpers.get(self.refusals.len()).cloned().unwrap_or_default()
    }

    /// Reports that the peer has refused, or has not answered.
    pub fn refused(&mut self, refusal: Refusal) -> Result<Progress, Error> {
        if refusal == Refusal::NoMember {
            let may_rejoin =
                self.cause == Cause::Database && self.config.repair.mode == AutoRepair::Full;
            return if may_rejoin {
                Ok(Progress::Removed)
            } else {
                Err(Error::GivenUp(refusal.to_string()))
            };
        }
        self.refusals.push(refusal);
        if self.refusals.len() < self.helpers.len() {
            return Ok(Progress::Continue);
        }
        self.is_first_round = false;
        let refusals = std::mem::take(&mut self.refusals);
        let reasons = self.helpers.iter().zip(&refusals).map(|(peer, it)| format!("{peer}: {it}"));
        let reasons = reasons.collect::<Vec<_>>().join("; ");
        if refusals.iter().all(|it| matches!(it, Refusal::Never(_))) {
            Err(Error::GivenUp(reasons))
        } else {
            Ok(Progress::Wait(reasons))
        }
    }

    /// Removes the files of the last repair, if there are others to take their place.
    fn begin_set_aside(&mut self) -> Result<(), Fault> {
        if self.pending.has_set_aside || !may_have_run(&*self.disk, &self.data_dir)? {
            return Ok(());
        }
        for aside in self.data_dir.damaged() {
            for dir in [&aside.beside, &aside.within, &aside.settled] {
                set_aside::remove(&*self.disk, dir, set_aside::is_of_member)?;
            }
        }
        self.pending.has_set_aside = true;
        self.save()
    }

    fn done(&mut self, progress: Progress) -> Result<Progress, Error> {
        (self.pending.record.source, self.pending.is_forced) = (Some(self.peer()), false);
        self.journal.verdict = None;
        self.save()?;
        Ok(progress)
    }

    pub(crate) fn journal(&self) -> Journal {
        Journal { pending: Some(self.pending.clone()), ..self.journal.clone() }
    }

    fn save(&self) -> Result<(), Fault> {
        self.journal().save(&*self.disk, &self.data_dir)
    }
}
