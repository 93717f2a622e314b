//! The way of a process from its settings to a running node (`docs/decisions/0023-one-decision-per-start.md`).
//!
//! [`Startup::next`] gathers the [`Facts`], calls [`decide`], and returns one step. Its caller has the network and the clock:
//! it carries the step out, reports the result, and asks again. The server and the simulator both run that loop.

mod directory;
mod notes;
mod refusal;
mod restart;
mod survey;

use std::sync::Arc;
use std::time::Duration;

use identity::{Decision, Facts, Files, Force, Peers, Reason, Remedy, Surveyed, Unstarted, decide};
use machine::History;
use machine::membership::is_self_promoting;
use storage::{Disk, wal};

pub use self::directory::Directory;
pub use self::notes::finish;
pub use self::refusal::Refused;
use self::restart::Ending;
pub use self::restart::{EarlierRun, after_stop};
use self::survey::Heard;
use crate::repair::journal::{Finding, Journal};
use crate::repair::{self, Cause, CopyRequest, Joining, PlaceRequest, Progress, Repair};
use crate::{AutoRepair, Bootstrap, Config, Decided, FirstStart, StartError, promote};

/// Time between two rounds through all peers.
const PAUSE: Duration = Duration::from_millis(500);

/// Time for which files that appear must stay unchanged. An operator may still be copying them.
const COPY_PAUSE: Duration = Duration::from_secs(2);

/// A process that has no node yet.
#[derive(Debug)]
pub struct Startup {
    disk: Arc<dyn Disk>,
    config: Config,
    /// The name and the peer URLs in the settings.
    started_as: String,
    force: Force,
    earlier: Option<EarlierRun>,
    directory: Directory,
    /// The error of the last attempt to start the node.
    failure: Option<String>,
    heard: Heard,
    /// What has to precede the next decision.
    pause: Option<Request>,
    repair: Option<Repair>,
    place: Option<Joining>,
    /// Whether the directory had no file of a log at the last look.
    has_no_log: bool,
    /// Whether the settings for a first start count.
    is_first_start: bool,
    is_backup_empty: bool,
    decision: Decision,
}

/// What the caller of [`Startup::next`] is to do.
#[derive(Debug, Clone)]
pub enum Step {
    /// Start the node, and call [`Startup::started`] or [`Startup::failed`].
    Start(Box<Launch>),
    /// Find the member's ids as etcd does, for [`Startup::join`].
    LookUp,
    /// Restore the backup, unless that gives one of these ids, which have run. Then call [`Startup::restored`].
    Restore(Vec<u64>),
    /// Talk to other members.
    Ask(Request),
    /// Exit without an error: an operator has removed the member.
    Exit,
}

/// A step during which the member has to answer at its own ports.
#[derive(Debug, Clone)]
pub enum Request {
    /// Ask the processes at these URLs for their members, for [`Startup::surveyed`].
    Survey(Vec<String>),
    /// Ask the peer at this URL for a copy, for [`Startup::repair`].
    Copy(String, CopyRequest),
    /// Ask the peer at this URL for a place, for [`Startup::repair`].
    Place(String, PlaceRequest),
    /// Let this time pass. If there is a reason, the wait may need an operator.
    Wait(Duration, Option<Refused>),
}

/// How a node starts.
#[derive(Debug, Clone)]
pub struct Launch {
    /// Its settings, which allow only what was decided.
    pub config: Config,
    /// Its place, if it joins a cluster.
    pub place: Option<Joining>,
    /// Whether its database was just copied from a peer.
    pub is_refilled: bool,
    /// Whether it has no data from an earlier run.
    pub is_new: bool,
    /// Whether the version of the cluster at `place` has yet to be checked.
    pub needs_version_check: bool,
}

impl Startup {
    /// Begins a start, after an `earlier` run if the process has restarted itself.
    /// `config.bootstrap.joins` is ignored.
    pub fn new(
        disk: &Arc<dyn Disk>,
        config: Config,
        earlier: Option<EarlierRun>,
    ) -> Result<Self, Refused> {
        let started_as = format!("{}={}", config.name, config.repair.peer_urls.join(","));
        Self::read(disk, config, earlier, started_as)
    }

    fn read(
        disk: &Arc<dyn Disk>,
        config: Config,
        earlier: Option<EarlierRun>,
        started_as: String,
    ) -> Result<Self, Refused> {
        let mut directory =
            Directory::read(&**disk, config.directories(), config.wal.segment_bytes)?;
        if let Some(earlier) = &earlier {
            directory.record_earlier_run(&**disk, earlier)?;
        }
        // The flag was an order for the first start of this process. By now, the directory may have
        // other data, such as a restore, and no note of that start.
        let force = match earlier {
            Some(_) => Force::No,
            None => directory.force(&**disk, &config, &started_as),
        };
        if force == Force::Ordered && matches!(directory.files, Files::Unchecked | Files::Removed) {
            directory.prepare_force(&**disk, &config.own_urls());
        }
        Ok(Self {
            disk: Arc::clone(disk),
            force,
            started_as,
            config,
            earlier,
            has_no_log: directory.files == Files::Vanished,
            directory,
            failure: None,
            heard: Heard::default(),
            pause: None,
            repair: None,
            place: None,
            is_first_start: false,
            is_backup_empty: false,
            decision: Decision::Ask,
        })
    }

    /// Begins again, because the directory has changed. A pause was about the former files.
    fn read_again(&mut self) -> Result<(), Refused> {
        let had_vanished = self.directory.files == Files::Vanished && self.repair.is_none();
        self.repair = None;
        let mut earlier = self.earlier.take();
        if let Some(run) = earlier.as_mut().filter(|it| it.ending != Ending::Removed) {
            run.ending = Ending::Other;
        }
        let started_as = std::mem::take(&mut self.started_as);
        *self = Self::read(&self.disk, self.config.clone(), earlier, started_as)?;
        if let Some(earlier) = self.earlier.as_ref().filter(|_| had_vanished && !self.has_no_log) {
            self.directory.check_returned(&*self.disk, earlier)?;
        }
        Ok(())
    }

    /// Returns whether an operator has mounted the volume, or deleted the files of an earlier run.
    fn has_directory_changed(&self) -> bool {
        use Files::{IdAssigned, Unusable, Vanished, VanishedAfterRemoval};
        if wal::exists(&*self.disk, self.config.directories().wal()).is_ok_and(|it| it) {
            return self.has_no_log;
        }
        let is_expected = self.repair.is_some()
            || matches!(
                self.directory.files,
                Vanished | VanishedAfterRemoval | IdAssigned | Unusable
            );
        self.earlier.is_some() && !is_expected
    }

    /// Returns the next step. A new id is made of `random`.
    pub fn next(&mut self, random: u64) -> Result<Step, Refused> {
        loop {
            if let Some(pause) = self.pause.take() {
                self.heard.outcome.peers = Peers::Unasked;
                return Ok(Step::Ask(pause));
            }
            if self.has_directory_changed() {
                if self.has_no_log && self.directory.is_being_filled(&*self.disk) {
                    return Ok(Step::Ask(Request::Wait(COPY_PAUSE, None)));
                }
                self.read_again()?;
            }
            let previous = self.decision;
            self.decision = decide(self.facts());
            match self.decision {
                Decision::Resume | Decision::CatchUp(_) | Decision::Force | Decision::Bootstrap => {
                    return Ok(self.launch(previous));
                }
                Decision::LookUp => return Ok(Step::LookUp),
                Decision::Restore => {
                    self.repair()?.remove_unused()?;
                    self.repair = None;
                    let members =
                        self.heard.outcome.cluster.values().flat_map(|it| it.members.members());
                    return Ok(Step::Restore(
                        members.filter(|it| it.has_started()).map(|it| it.id).collect(),
                    ));
                }
                Decision::Join => {
                    self.join(Joining::of(&self.heard.outcome.view, self.heard.outcome.listed_id))?
                }
                Decision::Promote => {
                    promote(&self.disk, &self.config)?;
                    self.directory.files = Files::Unchecked;
                }
                Decision::Ask => {
                    if self.knows_peers() || !self.config.repair.listen_time.is_zero() {
                        return Ok(Step::Ask(Request::Survey(self.contacts())));
                    }
                    self.surveyed(&identity::Answers::new(), Duration::MAX)?;
                }
                Decision::Refill => {
                    let peers = self.contacts();
                    let (peer, request) = self.repair()?.next_copy(peers);
                    return Ok(Step::Ask(Request::Copy(peer, request)));
                }
                Decision::Rejoin => return self.rejoin(random),
                Decision::Wait(reason) => {
                    self.pause = Some(Request::Wait(PAUSE, Some(self.explain(reason))))
                }
                Decision::Refuse(reason) => {
                    if reason == Reason::RemovalUnexplained {
                        self.forget_verdict()?;
                    }
                    return Err(self.explain(reason));
                }
                Decision::Exit => {
                    self.forget_verdict()?;
                    return Ok(Step::Exit);
                }
            }
        }
    }

    fn rejoin(&mut self, random: u64) -> Result<Step, Refused> {
        let (cluster, old) = (self.heard.outcome.cluster.clone(), self.heard.outcome.listed_id);
        let (peer, request) = self.repair()?.next_place(cluster, random);
        let allowed = self.repair()?.check_replacements(old);
        self.advance(allowed)?;
        if self.pause.is_some() {
            return self.next(random);
        }
        Ok(Step::Ask(Request::Place(peer, request)))
    }

    fn facts(&self) -> Facts {
        Facts {
            mode: self.config.repair.mode,
            first_start: self.config.repair.first_start,
            is_alone: self.initial_members().len() <= 1,
            force: self.force,
            files: self.directory.files,
            peers: self.heard.outcome.peers,
            recheck: self.heard.recheck,
            was_claimed: self.directory.journal.has_claim(),
            is_backup_empty: self.is_backup_empty,
        }
    }

    fn launch(&mut self, previous: Decision) -> Step {
        // The node takes the lock of the directory itself.
        self.repair = None;
        let (mut config, place) = (self.config.clone(), self.place.take());
        let is_refilled = self.directory.files == Files::Refilled;
        assert_eq!(place.is_some(), self.directory.files == Files::IdAssigned);
        config.forces_new_cluster = self.decision == Decision::Force;
        if self.decision != Decision::Bootstrap {
            config.bootstrap.members.clear();
        }
        config.bootstrap.joins = place.as_ref().map(|it| it.identity);
        config.repair.decided = Decided {
            inherited: self.directory.journal.forces(),
            origin: place.as_ref().map_or(0, |it| it.history.origin),
            catch_up: if let Decision::CatchUp(limits) = self.decision {
                Some(limits)
            } else {
                None
            },
        };
        if self.directory.journal.suspects_database() && !is_refilled {
            config.backend.options.verified_bytes_max = u64::MAX;
        }
        // A peer that names no history may be an etcd. A lookup has checked its version already.
        let may_be_etcd = place.as_ref().is_some_and(|it| it.history == History::default());
        Step::Start(Box::new(Launch {
            needs_version_check: self.is_first_start && may_be_etcd && previous != Decision::LookUp,
            is_new: self.is_first_start || place.is_some(),
            is_refilled,
            config,
            place,
        }))
    }

    /// Reports that the node has not started.
    pub fn failed(&mut self, error: &StartError) -> Result<(), Refused> {
        assert!(self.decision.starts_node(), "{:?} starts no node", self.decision);
        let disk = &*self.disk;
        let is_first_attempt = self.failure.is_none() && self.directory.files != Files::Refilled;
        (self.failure, self.heard.outcome.peers) = (Some(error.to_string()), Peers::Unasked);
        self.has_no_log = is_first_attempt
            && wal::exists(disk, self.config.directories().wal()).is_ok_and(|it| !it);
        match error {
            StartError::NoData { owner } if is_first_attempt => {
                if self.directory.journal.is_void_for(&self.config.bootstrap.cluster_token) {
                    self.directory.record_new_token();
                } else {
                    self.directory.record_no_data(disk)?;
                }
                // etcd goes on with the id in its empty log, too. With `full`, the peers say whether that still holds.
                let repair = &self.config.repair;
                let keeps_id =
                    repair.first_start == FirstStart::Joins && repair.mode != AutoRepair::Full;
                let kept = owner.filter(|_| keeps_id).map(Joining::without_others);
                let promoted =
                    promote(&self.disk, &self.config)?.filter(|it| Some(it.identity) == *owner);
                self.place = promoted.or(kept);
                if self.place.is_some() {
                    self.directory.files = Files::IdAssigned;
                }
            }
            StartError::Refused { fault, .. } | StartError::Fault(fault) if is_first_attempt => {
                self.directory.record_fault(disk, fault)?;
                // A learner that has applied nothing knows nobody, but its leader calls it.
                let Directory { files, evidence, .. } = &self.directory;
                let is_called =
                    *files == Files::LogLost && evidence.member.is_some_and(is_self_promoting);
                if !self.knows_peers() && !is_called {
                    self.directory.files = Files::Unusable;
                }
            }
            // The files have a further fault, so they cannot catch up.
            StartError::Refused { .. } if self.directory.files == Files::EntriesLost => {
                self.directory.files = Files::LogLost
            }
            _ => self.directory.files = Files::Unusable,
        }
        self.is_first_start =
            self.has_no_log && matches!(self.directory.files, Files::Empty | Files::Emptied);
        Ok(())
    }

    /// Returns whether the member has no log, so that its settings for a first start count.
    pub fn needs_bootstrap(&self) -> bool {
        self.is_first_start
    }

    /// Replaces the initial members by those that a discovery has found.
    pub fn set_bootstrap(&mut self, bootstrap: Bootstrap) {
        self.config.bootstrap = bootstrap;
    }

    /// Reports the end of [`Step::Restore`]. Without a backup, the member founds its cluster empty.
    pub fn restored(&mut self, has_data: bool) -> Result<(), Refused> {
        assert_eq!(self.decision, Decision::Restore);
        self.is_backup_empty = !has_data;
        if has_data {
            (self.directory.files, self.has_no_log) = (Files::Unchecked, false);
            self.directory.journal = Journal::load(&*self.disk, &self.config.directories())?;
            // A lone member has just listened for callers. Several only now know their IDs.
            if !self.facts().is_alone {
                self.directory.look_for_restore(&*self.disk)?;
                self.heard.outcome.peers = Peers::Unasked;
            }
        }
        Ok(())
    }

    /// Returns what the member is, if it has never run on its directory.
    fn unstarted(&self) -> Option<Unstarted> {
        let Directory { files, journal, .. } = &self.directory;
        let (is_restored, was_claimed) = (*files == Files::Restored, journal.has_claim());
        (is_restored || *files == Files::Empty).then_some(Unstarted { is_restored, was_claimed })
    }

    /// Returns what this process answers to the surveys of other members.
    pub fn answer(&self) -> Option<Surveyed> {
        let short_log = || self.directory.short_log().map(Surveyed::ShortLog);
        let forcing = || self.directory.forcing().map(|it| Surveyed::Forcing(it.identity));
        self.unstarted().map(Surveyed::Unstarted).or_else(short_log).or_else(forcing)
    }

    /// Returns what is wrong with the member, unless this is an ordinary start.
    pub fn problem(&self) -> Option<&str> {
        let is_founder = self.unstarted().is_some_and(|it| !it.was_claimed);
        (!is_founder && self.directory.files != Files::Unchecked).then_some(&self.directory.problem)
    }

    /// Takes an id that has never started, and sets any files aside.
    pub fn join(&mut self, joining: Joining) -> Result<(), Refused> {
        assert!(matches!(self.decision, Decision::Join | Decision::LookUp), "{:?}", self.decision);
        let cluster = self.heard.outcome.cluster.clone();
        let progress = self.repair()?.join(cluster, joining);
        self.advance(progress)
    }

    /// Returns the repair that takes the answers to [`Request::Copy`] and [`Request::Place`]. Its results go to
    /// [`Self::advance`].
    pub fn repair(&mut self) -> Result<&mut Repair, Refused> {
        let Directory { files, problem, evidence, .. } = &self.directory;
        let cause = match files {
            Files::DatabaseLost => Cause::Database,
            Files::LogLost | Files::EntriesLost => Cause::Log,
            Files::Removed | Files::Replaced => Cause::Removal,
            _ => Cause::Disk,
        };
        let repair = match self.repair.take() {
            Some(repair) => repair,
            None => Repair::begin(&self.disk, &self.config, evidence.clone(), cause, problem)?,
        };
        Ok(self.repair.insert(repair))
    }

    /// Takes the result of a step of the repair.
    pub fn advance(&mut self, progress: Result<Progress, repair::Error>) -> Result<(), Refused> {
        let progress = match progress.map_err(|error| self.explain_failed_repair(&error)) {
            // After an exit, a supervisor would start a process that may bootstrap.
            Err(refused) if self.directory.files == Files::Vanished => {
                self.pause = Some(Request::Wait(PAUSE, Some(refused)));
                return Ok(());
            }
            progress => progress?,
        };
        match progress {
            Progress::Continue => {}
            Progress::Approved => self.directory.journal = self.repair()?.journal(),
            Progress::Wait(reasons) => {
                // A rejoin has just seen a working majority.
                let is_refill = self.decision == Decision::Refill;
                let text = if is_refill {
                    format!("{reasons}. {}", self.without_majority())
                } else {
                    reasons
                };
                self.pause = Some(Request::Wait(
                    PAUSE,
                    Some(Refused { text, remedy: Remedy::RecoverMajority }),
                ));
            }
            Progress::Removed => {
                self.repair = None;
                self.directory.take_finding(Finding::Removed);
            }
            Progress::Refilled => {
                tracing::info!(
                    "replaced the database by a copy; the damaged one is in member.damaged"
                );
                self.directory.files = Files::Refilled;
            }
            Progress::Placed(joining) => {
                (self.directory.files, self.place) = (Files::IdAssigned, Some(joining))
            }
        }
        Ok(())
    }
}
