//! A member that has lost data gets it from its peers (`docs/decisions/0020-self-repair.md`).
//!
//! The database is a function of the log, so a *refill* replaces it by a peer's copy. The log holds promises, so a member
//! without it *rejoins* under a new id. Both happen before the node starts.
//!
//! This module has the decisions and the steps on disk. Its caller has the network: it sends what [`Repair::next`] returns,
//! and reports the answer. Nothing changes on disk before a peer has agreed to help.

mod evidence;
mod first_start;
mod journal;
mod protocol;
mod refill;
pub(crate) mod set_aside;

use std::collections::BTreeMap;
use std::sync::Arc;

use machine::History;
use machine::membership::{Membership, is_self_promoting};
use storage::datadir::DataDir;
use storage::{Disk, Fault, OpenMode};

pub(crate) use self::evidence::may_have_run;
use self::evidence::{Evidence, cause_of};
pub use self::first_start::Surveyed;
pub use self::journal::{Cause, Record};
use self::journal::{Journal, Pending};
pub use self::protocol::{
    CopyOffer, CopyRequest, Joining, Place, PlaceRequest, Refusal, Replacement,
};
pub use self::refill::IncomingCopy;
use crate::{AutoRepair, Config, Identity, MemberRole, StartError, Stop};

/// So many repairs within [`WINDOW_SECONDS`] show a bad disk, and no further one follows.
pub const REPAIRS_MAX: usize = 3;
/// See [`REPAIRS_MAX`].
pub const WINDOW_SECONDS: u64 = 24 * 3600;

/// Rounds through all peers in which a removed member looks for its place. The learner is added right after the removal.
const REMOVED_ROUNDS_MAX: usize = 6;

/// A repair in progress. It holds the lock of the data directory.
#[derive(Debug)]
pub struct Repair {
    disk: Arc<dyn Disk>,
    config: Config,
    data_dir: DataDir,
    /// Without `pending`, until it is saved.
    journal: Journal,
    pending: Pending,
    stage: Stage,
    own_urls: Vec<String>,
    history: History,
    /// The number of requests that were refused; it selects the next peer.
    refusals: usize,
    /// The last refusal of each peer.
    reasons: BTreeMap<String, Refusal>,
}

#[derive(Debug, Clone, Copy)]
enum Stage {
    /// The directory is empty, and no cluster is known.
    Survey,
    Refill {
        identity: Identity,
        index_min: u64,
    },
    /// `is_added` says that the peers list the member as one that has never started.
    Rejoin {
        has_run: bool,
        is_added: bool,
    },
}

/// What to ask next.
#[derive(Debug, Clone)]
pub enum Next {
    /// The members of all [`Repair::peers`], for [`Repair::surveyed`].
    Survey,
    /// A copy from the peer at this URL, for [`Repair::begin_copy`].
    Copy(String, CopyRequest),
    /// A place from the peer at this URL, for [`Repair::placed`].
    Place(String, PlaceRequest),
}

/// The result of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// The next one can follow at once.
    Continue,
    /// It has to wait a moment, for this reason.
    Wait(String),
    /// The repair is to be dropped, and the member goes on in this way.
    Done(Start),
}

/// How a member starts after a repair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// On its log and the new database.
    Refilled,
    /// With an empty directory, in the place that it was given.
    Joins(Joining),
    /// As an initial member of a new cluster.
    New,
    /// As a member that an operator has added.
    Added,
    /// Not at all: it was removed, and gets no new place for these reasons.
    Removed(String),
}

/// Why a member does not repair itself.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The disk failed.
    #[error(transparent)]
    Fault(#[from] machine::Fault),
    /// It cannot, or must not.
    #[error("{problem}. The member does not repair itself: {reason}")]
    GivenUp {
        /// What is wrong with the member.
        problem: String,
        /// What prevents the repair.
        reason: String,
    },
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault.into())
    }
}

impl Repair {
    /// Returns what has to precede a start: the repair of what the last process has found, or the survey of a member that
    /// has never run.
    pub fn before_start(disk: &Arc<dyn Disk>, config: &Config) -> Result<Option<Self>, Error> {
        if mode(config) == AutoRepair::Off {
            return Ok(None);
        }
        let data_dir = config.directories();
        let pending = Journal::load(&**disk, &data_dir.journal())?.pending;
        match pending {
            Some(Pending { is_forced: true, record, .. }) => {
                Self::begin(disk, config, record.cause, record.problem)
            }
            _ if mode(config) == AutoRepair::Full && !may_have_run(&**disk, &data_dir)? => {
                Self::begin(disk, config, Cause::Disk, "the data directory is empty".to_owned())
            }
            _ => Ok(None),
        }
    }

    /// Returns the repair that helps against a failed start, if there is one.
    pub fn after_failure(
        disk: &Arc<dyn Disk>,
        config: &Config,
        error: &StartError,
    ) -> Result<Option<Self>, Error> {
        let (StartError::Refused { fault, .. } | StartError::Fault(fault)) = error else {
            return Ok(None);
        };
        match cause_of(fault) {
            Some((cause, problem)) if mode(config) != AutoRepair::Off => {
                Self::begin(disk, config, cause, problem)
            }
            _ => Ok(None),
        }
    }

    fn begin(
        disk: &Arc<dyn Disk>,
        config: &Config,
        mut cause: Cause,
        mut problem: String,
    ) -> Result<Option<Self>, Error> {
        let mut data_dir = config.directories();
        data_dir.lock(&**disk, OpenMode::ReadWrite)?;
        let evidence = Evidence::read(&**disk, &data_dir, config)?;
        let mut journal = Journal::load(&**disk, &data_dir.journal())?;
        // The member has run since that repair, so this is another one.
        if evidence.has_run
            && journal
                .pending
                .as_ref()
                .is_some_and(|it| it.record.source.is_some() && !it.is_forced)
        {
            journal.close();
        }
        let earlier = journal.pending.take();
        let has_files = storage::snap::exists(&**disk, data_dir.snap())?;
        let has_run =
            cause != Cause::Removal && (evidence.has_run || has_files || cause == Cause::Log);
        let is_approved = earlier.as_ref().is_some_and(|it| it.approved.is_some());
        let stage = match &evidence.log {
            Ok(log) if cause == Cause::Database && !is_approved => {
                Stage::Refill { identity: log.identity, index_min: log.recovered.start.index }
            }
            _ if cause == Cause::Disk && earlier.is_none() => Stage::Survey,
            _ => Stage::Rejoin { has_run, is_added: false },
        };
        if let (Cause::Database, Err(reason)) = (cause, &evidence.log) {
            (cause, problem) = (Cause::Log, format!("{problem}, and {reason}"));
        }
        let own_urls = own_urls(config);
        let is_allowed = matches!(stage, Stage::Refill { .. }) || mode(config) == AutoRepair::Full;
        if !is_allowed
            || evidence.is_etcds
            || (cause != Cause::Disk && evidence.is_alone(&own_urls))
        {
            return Ok(None);
        }
        let mut peers: Vec<String> = evidence.peers(&own_urls).cloned().collect();
        peers.extend(config.bootstrap.members.iter().flat_map(|member| member.peer_urls.clone()));
        let pending = earlier.unwrap_or_else(|| Pending::new(cause, problem, config.unix_ms));
        let pending = Pending { record: Record { source: None, ..pending.record }, ..pending };
        let (disk, config, history) = (Arc::clone(disk), config.clone(), evidence.history);
        let (refusals, reasons) = Default::default();
        let mut repair = Self {
            disk,
            config,
            data_dir,
            journal,
            pending,
            stage,
            own_urls,
            history,
            refusals,
            reasons,
        };
        repair.add_peers(peers);
        if repair.pending.peers.is_empty() && !matches!(stage, Stage::Survey) {
            return Ok(None);
        }
        Ok(Some(repair))
    }

    /// Comes after a peer's answer, so that a replacement which an operator has ordered is not held up.
    fn check_frequency(&self) -> Result<(), Error> {
        let now = self.config.unix_ms / 1000;
        let is_recent =
            |it: &&Record| it.cause != Cause::Removal && it.began.abs_diff(now) < WINDOW_SECONDS;
        if self.journal.finished.iter().filter(is_recent).count() < REPAIRS_MAX {
            return Ok(());
        }
        Err(self.give_up(format!(
            "it has done so {REPAIRS_MAX} times within a day, so its disk is probably bad; replace the disk, or remove {} to \
             allow further repairs",
            self.data_dir.journal().display()
        )))
    }

    /// Returns the cause and the problem.
    pub fn record(&self) -> &Record {
        &self.pending.record
    }

    /// Returns whether the member has no data, and knows of no cluster.
    pub fn is_first_start(&self) -> bool {
        matches!(self.stage, Stage::Survey)
    }

    /// Returns the URLs of the other members.
    pub fn peers(&self) -> &[String] {
        &self.pending.peers
    }

    /// Adds URLs of other members, such as those that connect to this one.
    pub fn add_peers(&mut self, urls: Vec<String>) {
        for url in urls {
            if !self.own_urls.contains(&url) && !self.pending.peers.contains(&url) {
                self.pending.peers.push(url);
            }
        }
    }

    /// Returns what to ask next. A new id is made of `random`.
    pub fn next(&self, random: u64) -> Next {
        match self.stage {
            Stage::Survey => Next::Survey,
            Stage::Refill { identity, index_min } => {
                let wants_follower = self.refusals < self.pending.peers.len();
                let wants_confirmation = self.history.first_request == 0;
                Next::Copy(
                    self.peer(),
                    CopyRequest { identity, index_min, wants_follower, wants_confirmation },
                )
            }
            Stage::Rejoin { has_run, .. } => {
                let (peer_urls, approved) = (self.own_urls.clone(), self.pending.approved.clone());
                let may_replace = self.pending.record.cause != Cause::Removal || approved.is_some();
                Next::Place(
                    self.peer(),
                    PlaceRequest { peer_urls, has_run, may_replace, random, approved },
                )
            }
        }
    }

    fn peer(&self) -> String {
        self.pending.peers[self.refusals % self.pending.peers.len()].clone()
    }

    /// Reports that the peer has refused, or has not answered.
    pub fn refused(&mut self, refusal: Refusal) -> Result<Progress, Error> {
        let is_removed =
            self.pending.record.cause == Cause::Removal && self.pending.approved.is_none();
        if refusal == Refusal::NoMember && !is_removed {
            if matches!(self.stage, Stage::Refill { .. }) && mode(&self.config) == AutoRepair::Full
            {
                // The log is of a removed id, so the member is like one with an empty disk: it gets the place that has its
                // URLs, if there is one.
                self.stage = Stage::Rejoin { has_run: false, is_added: false };
                (self.pending.record.cause, self.refusals) = (Cause::Log, 0);
                return Ok(Progress::Continue);
            }
            return Err(self.give_up(refusal.to_string()));
        }
        self.reasons.insert(self.peer(), refusal);
        self.refusals += 1;
        let peers = self.pending.peers.len();
        if !self.refusals.is_multiple_of(peers) {
            return Ok(Progress::Continue);
        }
        let reasons: Vec<String> =
            self.reasons.iter().map(|(peer, refusal)| format!("{peer}: {refusal}")).collect();
        let is_never = |refusal: &Refusal| matches!(refusal, Refusal::Never(_));
        let is_final = self.reasons.values().all(is_never);
        if is_removed && (is_final || self.refusals >= REMOVED_ROUNDS_MAX * peers) {
            self.forget()?;
            Ok(Progress::Done(Start::Removed(reasons.join("; "))))
        } else if matches!(self.stage, Stage::Rejoin { is_added: true, .. })
            && self.reasons.values().any(is_never)
        {
            // The cluster has etcds, or has no certificates. An operator has added the member, so it joins as it always has.
            Ok(Progress::Done(Start::Added))
        } else if !is_final {
            Ok(Progress::Wait(reasons.join("; ")))
        } else {
            self.forget()?;
            Err(self.give_up(reasons.join("; ")))
        }
    }

    /// Takes the answer to [`Next::Place`].
    pub fn placed(&mut self, place: Place) -> Result<Progress, Error> {
        match place {
            #[cfg(feature = "planted-faults")]
            Place::Approved(Replacement { old, .. })
                if crate::fault_injection::is_planted(
                    crate::fault_injection::Planted::RejoinWithOldId,
                ) =>
            {
                let ids = self.config.bootstrap.members.iter();
                let ids = ids.map(|it| {
                    machine::membership::initial_member_id(
                        &it.peer_urls,
                        &self.config.bootstrap.cluster_token,
                    )
                });
                let cluster = machine::membership::cluster_id(&ids.collect::<Vec<_>>());
                self.placed(Place::Ready(Joining {
                    identity: Identity { member: old, cluster },
                    others: Vec::new(),
                }))
            }
            // The start would be refused, after the old id was removed.
            Place::Approved(Replacement { new, .. })
                if self.config.site.role == MemberRole::Replica && is_self_promoting(new) =>
            {
                Err(self.give_up(StartError::ReplicaVotes.to_string()))
            }
            Place::Approved(replacement) => {
                self.check_frequency()?;
                self.data_dir.prepare(&*self.disk)?;
                self.pending.approved = Some(replacement);
                self.save()?;
                Ok(Progress::Continue)
            }
            Place::Ready(joining) => {
                self.data_dir.prepare(&*self.disk)?;
                self.begin_set_aside()?;
                // The log first: without it, nothing that is left can start.
                for (from, to) in [self.data_dir.wal(), self.data_dir.snap()]
                    .into_iter()
                    .zip(self.data_dir.damaged())
                {
                    set_aside::move_files(&*self.disk, from, &to, set_aside::is_of_member)?;
                }
                if self.pending.record.cause == Cause::Disk && self.pending.approved.is_none() {
                    // An operator has added the member, which is no repair.
                    return Ok(Progress::Done(Start::Joins(joining)));
                }
                self.done(Start::Joins(joining))
            }
        }
    }

    /// Removes the files of the last repair, if there are others to take their place.
    fn begin_set_aside(&mut self) -> Result<(), Fault> {
        let has_files = |dir| {
            set_aside::list(&*self.disk, dir, set_aside::is_of_member)
                .map(|names| !names.is_empty())
        };
        if self.pending.has_set_aside
            || !(has_files(self.data_dir.wal())? || has_files(self.data_dir.snap())?)
        {
            return Ok(());
        }
        self.data_dir
            .damaged()
            .iter()
            .try_for_each(|dir| set_aside::remove(&*self.disk, dir, set_aside::is_of_member))?;
        self.pending.has_set_aside = true;
        self.save()
    }

    fn done(&mut self, start: Start) -> Result<Progress, Error> {
        (self.pending.record.source, self.pending.is_forced) = (Some(self.peer()), false);
        self.save()?;
        Ok(Progress::Done(start))
    }

    fn save(&self) -> Result<(), Fault> {
        let journal = Journal { pending: Some(self.pending.clone()), ..self.journal.clone() };
        journal.save(&*self.disk, &self.data_dir.journal())
    }

    /// Lets the next start go by the files alone.
    fn forget(&self) -> Result<(), Fault> {
        if self.pending.is_forced {
            self.journal.save(&*self.disk, &self.data_dir.journal())
        } else {
            Ok(())
        }
    }

    fn give_up(&self, reason: String) -> Error {
        Error::GivenUp { problem: self.pending.record.problem.clone(), reason }
    }
}

impl Pending {
    fn new(cause: Cause, problem: String, unix_ms: u64) -> Self {
        let record = Record { cause, problem, began: unix_ms / 1000, source: None };
        Self { record, is_forced: false, peers: Vec::new(), approved: None, has_set_aside: false }
    }
}

/// Notes why the member `own` has stopped, if a repair helps against that. Returns whether the member is to start again.
pub fn after_stop(
    disk: &dyn Disk,
    config: &Config,
    stop: &Stop,
    (own, membership): (u64, &Membership),
) -> Result<bool, Fault> {
    let found = match (stop, mode(config)) {
        (Stop::Fault(fault), AutoRepair::Data | AutoRepair::Full) => {
            cause_of(fault).filter(|(cause, _)| *cause == Cause::Database)
        }
        (Stop::LostEntries(_), AutoRepair::Full) => Some((
            Cause::Log,
            "a leader has found that the log lacks acknowledged entries".to_owned(),
        )),
        (Stop::Removed, AutoRepair::Full) => {
            Some((Cause::Removal, "the member was removed".to_owned()))
        }
        _ => None,
    };
    let Some((cause, problem)) = found.filter(|_| !membership.is_last_voter(own)) else {
        return Ok(false);
    };
    let path = config.directories().journal();
    let mut journal = Journal::load(disk, &path)?;
    // The removal may be the first half of a replacement that the member has asked for before.
    let approved =
        journal.pending.as_ref().and_then(|it| it.approved.clone()).filter(|it| it.old == own);
    journal.close();
    let peers = membership
        .members()
        .filter(|member| member.id != own)
        .flat_map(|member| member.peer_urls.clone());
    let own_urls = own_urls(config);
    let peers = peers.filter(|url| !own_urls.contains(url)).collect();
    journal.pending = Some(Pending {
        is_forced: true,
        peers,
        approved,
        ..Pending::new(cause, problem, config.unix_ms)
    });
    journal.save(disk, &path).map(|()| true)
}

/// Ends the pending repair of a member that serves, and returns its last repairs, the oldest first.
pub fn finish(disk: &dyn Disk, config: &Config) -> Result<Vec<Record>, Fault> {
    let path = config.directories().journal();
    let mut journal = Journal::load(disk, &path)?;
    if journal.pending.is_some() {
        journal.close();
        journal.save(disk, &path)?;
    }
    Ok(journal.finished)
}

/// An operator who forces a new cluster wants this member's data, and no other.
fn mode(config: &Config) -> AutoRepair {
    if config.forces_new_cluster { AutoRepair::Off } else { config.repair.mode }
}

/// Returns the advertised URLs, and those under which the member may be known because its cluster was formed with them.
fn own_urls(config: &Config) -> Vec<String> {
    let initial = config.bootstrap.members.iter().filter(|member| member.name == config.name);
    let mut urls = config.repair.peer_urls.clone();
    urls.extend(initial.flat_map(|member| member.peer_urls.clone()));
    urls.sort_unstable();
    urls.dedup();
    urls
}
