//! Starts members as the server does, and again whenever they have stopped. [`peers`] stands in for the peer port.

mod peers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use identity::Remedy;
use node::repair::Joining;
use node::startup::{self, Launch, Refused, Startup, Step};

use self::peers::{Asked, Survey};
use crate::check::Violation;
use crate::disk::DiskFault;
use crate::repair::Counts;
use crate::rounds::{Clients, Rounds};
use crate::scenario;

/// Time from a refused start to the next one.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// A process that has no node yet.
#[derive(Debug)]
struct Starting {
    startup: Startup,
    began: Duration,
    asked: Option<Asked>,
}

/// Why a member's last start has not led to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Trouble {
    Waits(Refused),
    Refused(Refused),
    /// It has exited with status 0, and is not started again.
    Removed,
}

/// A cluster with a supervisor on each machine.
pub(crate) struct Supervisor<'a, C> {
    pub(crate) cluster: Rounds<'a, C>,
    starting: BTreeMap<usize, Starting>,
    /// When each member may start again, or ask its callers again.
    next_turn: BTreeMap<usize, Duration>,
    /// The URLs whose connections each member has refused.
    callers: BTreeMap<usize, BTreeMap<String, node::Identity>>,
    /// The open surveys of running members.
    watching: BTreeMap<usize, Survey>,
    /// The members that have not served since their start.
    unfinished: BTreeSet<usize>,
    pub(crate) troubles: BTreeMap<usize, Trouble>,
    /// The chance that the power fails during a step of a start, in percent.
    pub(crate) cut_percent: u64,
    /// Members that are not started.
    pub(crate) held: BTreeSet<usize>,
    /// Members whose replacement is approved and not finished.
    pub(crate) approved: BTreeSet<usize>,
    pub(crate) counts: Counts,
}

impl<'a, C: Clients> Supervisor<'a, C> {
    pub(crate) fn new(cluster: Rounds<'a, C>) -> Self {
        Self {
            cluster,
            starting: BTreeMap::new(),
            next_turn: BTreeMap::new(),
            callers: BTreeMap::new(),
            watching: BTreeMap::new(),
            unfinished: BTreeSet::new(),
            troubles: BTreeMap::new(),
            cut_percent: 0,
            held: BTreeSet::new(),
            approved: BTreeSet::new(),
            counts: Counts::default(),
        }
    }

    pub(crate) fn is_repairing(&self, member: usize) -> bool {
        self.starting.contains_key(&member)
    }

    /// Ends a member's process, by a power cut or by killing it.
    pub(crate) fn end(&mut self, member: usize) {
        if self.starting.contains_key(&member) {
            self.lose_power(member);
        }
        self.cluster.end(member);
        self.cluster.members[member].earlier_run = None;
    }

    fn lose_power(&mut self, member: usize) {
        self.counts.interrupted += 1;
        self.cluster.note(|| format!("{member} loses power"));
        self.cluster.members[member].kill();
        self.starting.remove(&member);
        let disk = &self.cluster.members[member].disk;
        disk.crash(scenario::loss(&mut self.cluster.rng));
        disk.disarm();
    }

    /// Lets the time of a tick pass.
    pub(crate) fn tick(&mut self) -> Result<(), Violation> {
        for member in 0..self.cluster.members.len() {
            let is_due = self.next_turn.get(&member).is_none_or(|at| *at <= self.cluster.now);
            let is_off = self.held.contains(&member)
                || self.troubles.get(&member) == Some(&Trouble::Removed);
            if self.cluster.members[member].process.is_some() {
                self.finish_repair(member)?;
                self.connect(member)?;
                if is_due {
                    self.watch(member);
                }
            } else if is_due && !is_off {
                self.step_with_faults(member)?;
            }
        }
        self.cluster.tick()
    }

    fn finish_repair(&mut self, member: usize) -> Result<(), Violation> {
        let own = &self.cluster.members[member];
        let serves = own.process.as_ref().is_some_and(|it| it.node.status().is_announced());
        if serves && self.unfinished.remove(&member) {
            self.troubles.remove(&member);
            startup::finish(&*own.disk.mount(), &own.config)
                .map_err(|fault| Violation(fault.to_string()))?;
        }
        Ok(())
    }

    fn step_with_faults(&mut self, member: usize) -> Result<(), Violation> {
        let may_cut = self.cluster.rng.chance(self.cut_percent);
        if may_cut {
            let after = scenario::count(&mut self.cluster.rng, 30);
            self.cluster.members[member].disk.arm(DiskFault::CutAtSync(after));
        }
        let stepped = self.step(member);
        if self.cluster.members[member].disk.is_cut() {
            self.lose_power(member);
            return Ok(());
        }
        if may_cut {
            self.cluster.members[member].disk.disarm();
        }
        match stepped {
            Ok(None) => Ok(()),
            Ok(Some(effects)) => {
                self.cluster.members[member].id =
                    self.cluster.process(member)?.node.status().member();
                self.watching.remove(&member);
                self.unfinished.insert(member);
                self.cluster.clients.started(&self.cluster.members[member])?;
                self.cluster.carry_out(member, effects)
            }
            Err(refused) => {
                self.cluster.members[member].kill();
                self.next_turn.insert(member, self.cluster.now + RESTART_PAUSE);
                self.report(member, Trouble::Refused(refused));
                Ok(())
            }
        }
    }

    fn report(&mut self, member: usize, trouble: Trouble) {
        if self.troubles.get(&member) != Some(&trouble) {
            self.cluster.note(|| format!("{member}: {trouble:?}"));
            self.troubles.insert(member, trouble);
        }
    }

    /// Takes one step of a start. Returns the first effects of the node after the last one.
    fn step(&mut self, member: usize) -> Result<Option<node::Effects>, Refused> {
        let callers = self.callers.remove(&member).unwrap_or_default();
        let mut starting = if let Some(mut starting) = self.starting.remove(&member) {
            starting.startup.add_callers(callers);
            starting
        } else {
            let (own, began) = (&mut self.cluster.members[member], self.cluster.now);
            Starting {
                startup: Startup::new(
                    &own.disk.mount(),
                    own.config_at(began),
                    own.earlier_run.take(),
                )?,
                began,
                asked: None,
            }
        };
        self.take_answer(member, &mut starting)?;
        if starting.asked.is_none() {
            match starting.startup.next(self.cluster.rng.word())? {
                Step::Start(launch) => return self.launch(member, starting, *launch),
                Step::LookUp => starting.startup.join(self.look_up(member)?)?,
                Step::Restore(_) => unreachable!("no simulated member has a backup"),
                Step::Ask(request) => starting.asked = self.send(member, request),
                Step::Exit => {
                    self.report(member, Trouble::Removed);
                    return Ok(None);
                }
            }
        }
        self.starting.insert(member, starting);
        Ok(None)
    }

    fn launch(
        &mut self,
        member: usize,
        mut starting: Starting,
        launch: Launch,
    ) -> Result<Option<node::Effects>, Refused> {
        self.counts.refills += u64::from(launch.is_refilled);
        if launch.place.is_some() {
            self.counts.rejoins += 1;
            self.approved.remove(&member);
        }
        let settings = std::mem::replace(&mut self.cluster.members[member].config, launch.config);
        let started = self.cluster.try_start(member);
        self.cluster.members[member].config = settings;
        match (started, &self.cluster.members[member].process) {
            (Ok(effects), Some(process)) => {
                starting.startup.started(&process.node)?;
                self.troubles.remove(&member);
                Ok(Some(effects))
            }
            (Ok(_), None) => unreachable!("a start leaves a process"),
            (Err(error), _) => {
                self.cluster.note(|| format!("{member} has no node: {error}"));
                starting.startup.failed(&error)?;
                self.starting.insert(member, starting);
                Ok(None)
            }
        }
    }

    /// Does what etcd does to join: it takes the first list that matches `--initial-cluster`.
    fn look_up(&self, member: usize) -> Result<Joining, Refused> {
        let config = &self.cluster.members[member].config;
        let named: BTreeSet<&String> =
            config.bootstrap.members.iter().flat_map(|it| &it.peer_urls).collect();
        let mut refused = Refused {
            text: "no member has the list of --initial-cluster".to_owned(),
            remedy: Remedy::NameMembers,
        };
        for process in named.iter().filter_map(|url| self.reach(member, url)) {
            let view = process.serving.services().view();
            match view.members.member_at(&config.repair.peer_urls).filter(|it| !it.has_started()) {
                Some(own) if view.urls().collect::<BTreeSet<_>>() == named => {
                    return Ok(Joining::of(&view, own.id));
                }
                Some(_) => {}
                None => {
                    refused = Refused {
                        text: "the member is not listed as new".to_owned(),
                        remedy: Remedy::AddAgain,
                    }
                }
            }
        }
        Err(refused)
    }
}
