//! The way of a process from its settings to a running node (`docs/decisions/0023-one-decision-per-start.md`).
//!
//! [`Startup::next`] gathers the [`Facts`], calls [`decide()`], and returns one step. Its caller has the network and the clock:
//! it carries the step out, reports the result, and asks again. The server and the simulator both run that loop.

mod decide;
mod directory;
mod notes;
#[cfg(feature = "planted-faults")]
mod planted;
mod refusal;
mod survey;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use machine::membership::is_self_promoting;
use storage::{Disk, wal};

pub use self::decide::{Decision, Facts, Files, Force, Peers, decide};
pub use self::directory::Directory;
pub use self::notes::{after_stop, finish};
pub use self::refusal::{Reason, Refused, Remedy};
pub use self::survey::Surveyed;
use self::survey::{Outcome, Survey};
use crate::repair::journal::Finding;
use crate::repair::{self, Cause, CopyRequest, Joining, PlaceRequest, Progress, Repair};
use crate::{
    AutoRepair, Bootstrap, Config, FirstStart, Identity, StartError, check_command, promote,
};

/// Time between two rounds through all peers.
const PAUSE: Duration = Duration::from_millis(500);
/// The election timeouts for which a removed member looks for a successor. That is added after the removal, and after an
/// election if the member was the leader.
const REMOVED_TIMEOUTS: u32 = 3;
const REPLACED_TIMEOUTS: u32 = 30;
/// URLs that are asked although neither settings nor files name them. A new one replaces the oldest.
const HEARD_MAX: usize = 64;

/// A process that has no node yet.
#[derive(Debug)]
pub struct Startup {
    disk: Arc<dyn Disk>,
    config: Config,
    directory: Directory,
    /// The error of the last attempt to start the node.
    failure: Option<String>,
    /// The URLs of callers, and of members that peers have listed.
    heard: Vec<String>,
    outcome: Outcome,
    /// The callers that were added to the very cluster which this member would found.
    witnesses: BTreeSet<String>,
    /// What has to precede the next decision.
    pause: Option<Request>,
    repair: Option<Repair>,
    place: Option<Joining>,
    is_refilled: bool,
    /// Whether the attempt to start the node has found no file of a log.
    has_no_log: bool,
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
}

impl Startup {
    /// Begins a start. `config.bootstrap.joins` is ignored.
    pub fn new(disk: &Arc<dyn Disk>, config: Config) -> Result<Self, Refused> {
        Ok(Self {
            directory: Directory::read(&**disk, config.directories(), config.wal.segment_bytes)?,
            disk: Arc::clone(disk),
            config,
            failure: None,
            heard: Vec::new(),
            outcome: Outcome::of(Peers::Unasked),
            witnesses: BTreeSet::new(),
            pause: None,
            repair: None,
            place: None,
            is_refilled: false,
            has_no_log: false,
            decision: Decision::Resume,
        })
    }

    /// Returns the next step. A new id is made of `random`.
    pub fn next(&mut self, random: u64) -> Result<Step, Refused> {
        loop {
            if let Some(pause) = self.pause.take() {
                self.outcome.peers = Peers::Unasked;
                return Ok(Step::Ask(pause));
            }
            // The operator may have mounted the volume while the member was waiting.
            if self.has_no_log && wal::exists(&*self.disk, self.config.directories().wal())? {
                self.repair = None;
                *self = Self::new(&self.disk, self.config.clone())?;
            }
            self.decision = decide(self.facts());
            match self.decision {
                Decision::Resume | Decision::Bootstrap => return Ok(self.launch()),
                Decision::Force => {
                    // The start reports a fault itself.
                    drop(self.directory.read_evidence(&*self.disk));
                    return Ok(self.launch());
                }
                Decision::LookUp => return Ok(Step::LookUp),
                Decision::Restore => {
                    self.repair()?.remove_unused()?;
                    self.repair = None;
                    let members = self.outcome.cluster.values().flat_map(|it| it.members.members());
                    return Ok(Step::Restore(
                        members.filter(|it| it.has_started()).map(|it| it.id).collect(),
                    ));
                }
                Decision::Join => {
                    self.join(Joining::of(&self.outcome.view, self.outcome.listed_id))?
                }
                Decision::Promote => {
                    promote(&self.disk, &self.config)?;
                    self.directory.files = Files::Unchecked;
                }
                Decision::Ask => {
                    if self.directory.files == Files::Unchecked {
                        self.directory.read_evidence(&*self.disk)?;
                    }
                    if !self.contacts().is_empty() || !self.config.repair.listen_time.is_zero() {
                        return Ok(Step::Ask(Request::Survey(self.contacts())));
                    }
                    self.surveyed(&BTreeMap::new(), Duration::MAX)?;
                }
                Decision::Refill => {
                    let peers = self.contacts();
                    let (peer, request) = self.repair()?.next_copy(peers);
                    return Ok(Step::Ask(Request::Copy(peer, request)));
                }
                Decision::Rejoin => {
                    let (cluster, old) = (self.outcome.cluster.clone(), self.outcome.listed_id);
                    let (peer, request) = self.repair()?.next_place(cluster, random);
                    let allowed = self.repair()?.check_replacements(old);
                    self.advance(allowed)?;
                    return Ok(Step::Ask(Request::Place(peer, request)));
                }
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

    fn facts(&self) -> Facts {
        Facts {
            mode: self.config.repair.mode,
            first_start: self.config.repair.first_start,
            is_alone: self.config.bootstrap.members.len() <= 1,
            force: match (self.config.forces_new_cluster, self.directory.journal.had_force_flag) {
                (false, _) => Force::No,
                (true, false) => Force::Ordered,
                (true, true) => Force::Repeated,
            },
            files: self.directory.files,
            peers: self.outcome.peers,
        }
    }

    fn launch(&mut self) -> Step {
        // The node takes the lock of the directory itself.
        self.repair = None;
        let mut config = self.config.clone();
        config.forces_new_cluster = self.decision == Decision::Force;
        if self.decision != Decision::Bootstrap {
            config.bootstrap.members.clear();
        }
        config.bootstrap.joins = self.place.as_ref().map(|it| it.identity);
        if self.directory.journal.suspects_database() && !self.is_refilled {
            config.backend.options.verified_bytes_max = u64::MAX;
        }
        Step::Start(Box::new(Launch {
            config,
            place: self.place.take(),
            is_refilled: self.is_refilled,
        }))
    }

    /// Reports that the node has not started.
    pub fn failed(&mut self, error: &StartError) -> Result<(), Refused> {
        let (disk, is_first_attempt) = (&*self.disk, self.failure.is_none() && !self.is_refilled);
        (self.failure, self.outcome.peers) = (Some(error.to_string()), Peers::Unasked);
        self.has_no_log = is_first_attempt
            && wal::exists(disk, self.config.directories().wal()).is_ok_and(|it| !it);
        match error {
            StartError::NoData { owner } if is_first_attempt => {
                self.directory.record_no_data(disk)?;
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
                if self.contacts().is_empty() && !is_called {
                    self.directory.files = Files::Unusable;
                }
            }
            _ => self.directory.files = Files::Unusable,
        }
        Ok(())
    }

    /// Returns whether the member has no log, so that its settings for a first start count.
    pub fn needs_bootstrap(&self) -> bool {
        self.has_no_log && matches!(self.directory.files, Files::Empty | Files::Emptied)
    }

    /// Replaces the initial members by those that a discovery has found.
    pub fn set_bootstrap(&mut self, bootstrap: Bootstrap) {
        self.config.bootstrap = bootstrap;
    }

    /// Reports the end of [`Step::Restore`]. Without a backup, the member founds its cluster empty.
    pub fn restored(&mut self, has_data: bool) {
        if has_data {
            (self.directory.files, self.has_no_log) = (Files::Unchecked, false);
        } else {
            self.config.repair.first_start = FirstStart::Forms;
        }
    }

    /// Returns whether the member has never run, as far as it knows.
    pub fn is_new(&self) -> bool {
        self.directory.files == Files::Empty
    }

    /// Returns what is wrong with the member, unless this is an ordinary start.
    pub fn problem(&self) -> Option<&str> {
        (!self.is_new() && self.directory.files != Files::Unchecked)
            .then_some(&self.directory.problem)
    }

    /// Adds the members that have tried to reach this one, by URL.
    pub fn add_callers(&mut self, callers: BTreeMap<String, Identity>) {
        let bootstrap = &self.config.bootstrap;
        let initial: Vec<Identity> =
            bootstrap.members.iter().filter_map(|it| bootstrap.identity(&it.name).ok()).collect();
        for (url, caller) in &callers {
            let is_added =
                initial.iter().any(|it| it.cluster == caller.cluster) && !initial.contains(caller);
            if is_added && self.witnesses.len() < HEARD_MAX {
                self.witnesses.insert(url.clone());
            }
        }
        self.hear_of(callers.into_keys().collect());
    }

    fn hear_of(&mut self, urls: Vec<String>) {
        let own = self.config.own_urls();
        for url in urls {
            if !own.contains(&url) && !self.heard.contains(&url) {
                self.heard.push(url);
            }
        }
        self.heard.drain(..self.heard.len().saturating_sub(HEARD_MAX));
    }

    /// Returns the URLs of the other members in files and settings.
    fn named(&self) -> Vec<String> {
        let initial = self.config.bootstrap.members.iter().flat_map(|it| &it.peer_urls);
        let (own, mut urls) = (self.config.own_urls(), Vec::new());
        for url in self.directory.peers().chain(initial) {
            if !own.contains(url) && !urls.contains(url) {
                urls.push(url.clone());
            }
        }
        urls
    }

    fn contacts(&self) -> Vec<String> {
        let named = self.named();
        named.iter().chain(self.heard.iter().filter(|it| !named.contains(it))).cloned().collect()
    }

    /// Takes the answers to [`Request::Survey`], `None` for silence. The member has been listening for callers for `elapsed`.
    pub fn surveyed(
        &mut self,
        answers: &BTreeMap<String, Option<Surveyed>>,
        elapsed: Duration,
    ) -> Result<(), Refused> {
        self.learn_own_urls(answers);
        let (own_urls, named) = (&self.config.own_urls(), &self.named());
        let Self { config, directory, witnesses, .. } = &*self;
        self.outcome = Survey { config, directory, own_urls, named, witnesses, answers }.evaluate();
        self.hear_of(self.outcome.view.urls().cloned().collect());
        let timeout = self.config.raft.election_timeout();
        let time_min = match (self.directory.files, self.outcome.peers) {
            (_, Peers::Added | Peers::KnownToQuorum) => Duration::ZERO,
            (Files::Removed, _) => REMOVED_TIMEOUTS * timeout,
            (Files::Replaced, _) => REPLACED_TIMEOUTS * timeout,
            (Files::Empty | Files::Emptied, Peers::New | Peers::Silent)
                if self.outcome.cluster.is_empty() =>
            {
                self.config.repair.listen_time
            }
            _ => Duration::ZERO,
        };
        let is_known = matches!(
            self.outcome.peers,
            Peers::KnownToQuorum | Peers::KnownWithoutQuorum | Peers::OtherCluster
        );
        if is_known
            && self.directory.files == Files::Empty
            && decide(self.facts()) != Decision::Restore
        {
            self.note_cluster()?;
        }
        let has_unasked = self.contacts().iter().any(|url| !answers.contains_key(url));
        if elapsed < time_min || (has_unasked && self.heard.len() < HEARD_MAX) {
            self.pause = Some(Request::Wait(time_min.saturating_sub(elapsed).min(PAUSE), None));
        }
        Ok(())
    }

    /// `member update` changes a member's URLs, and not its settings. A peer checks that the member is there before it helps.
    fn learn_own_urls(&mut self, answers: &BTreeMap<String, Option<Surveyed>>) {
        let mut urls: BTreeSet<String> = self.directory.own_urls().cloned().collect();
        let (known, derived) =
            (self.config.own_urls(), self.config.bootstrap.identity(&self.config.name).ok());
        for answer in answers.values().flatten() {
            if let Surveyed::Member(view) = answer
                && view.members.member_at(&known).is_none()
                && let Some(own) = derived.and_then(|it| view.moved(it, &self.config.name))
            {
                urls.extend(own.peer_urls.iter().cloned());
            }
        }
        urls.extend(known);
        self.config.repair.peer_urls = urls.into_iter().collect();
    }

    /// Takes an id that has never started, and sets any files aside.
    pub fn join(&mut self, joining: Joining) -> Result<(), Refused> {
        let cluster = self.outcome.cluster.clone();
        let progress = self.repair()?.join(cluster, joining);
        self.advance(progress)
    }

    /// Returns the repair that takes the answers to [`Request::Copy`] and [`Request::Place`]. Its results go to
    /// [`Self::advance`].
    pub fn repair(&mut self) -> Result<&mut Repair, Refused> {
        let Directory { files, problem, evidence, .. } = &self.directory;
        let cause = match files {
            Files::DatabaseLost => Cause::Database,
            Files::LogLost => Cause::Log,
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
        let progress = progress.map_err(|error| {
            let (problem, Config { data_dir, wal_dir, .. }) = (&self.directory.problem, &self.config);
            let check = check_command(data_dir, wal_dir.as_deref());
            let remedy = match error {
                repair::Error::Fault(_) => Remedy::MendDisk,
                repair::Error::GivenUp(_) => Remedy::AddAgain,
                repair::Error::TooOften(_) => Remedy::Replace,
            };
            let text = format!(
                "{problem}. The member does not repair itself: {error}. For details and the commands to run: {check}"
            );
            Refused { text, remedy }
        })?;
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
                (self.directory.files, self.is_refilled) = (Files::Unchecked, true);
                // The peer has just shown that it is there.
                self.outcome.peers = Peers::KnownToQuorum;
            }
            Progress::Placed(joining) => {
                (self.directory.files, self.place) = (Files::IdAssigned, Some(joining))
            }
        }
        Ok(())
    }
}
