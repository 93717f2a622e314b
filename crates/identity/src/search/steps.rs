//! What operators and failures do to the hosts. A step is written like `Wipe 23`.

use std::fmt;

use machine::History;

use super::current;
use super::evidence::Blind;
use super::world::{
    ALL, Announced, BACKUP, Build, Disk, EarlierRun, FIRST_THREE, Flags, HOSTS, Host, Hosts, List,
    Log, PROMOTED_ORIGIN, Phase, Process, RESTORED_ORIGIN, Token, World,
};
use crate::{AfterStop, StopCause};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Stop,
    Start,
    Cut,
    Heal,
    /// The machine restarts with an empty disk.
    Wipe,
    /// `kubeadm reset`, then `kubeadm init`.
    ResetInit,
    /// Takes snapshots of these machines, or of all.
    Copy,
    PutBack,
    Remove,
    /// `member remove`, and at once `rm -r` of the directory.
    RemoveDelete,
    Add,
    /// Only `member add`: the host goes on with its files and settings.
    Announce,
    /// The rest of [`Self::Add`], after a pause.
    Prepare,
    /// Starts empty hosts with an `--initial-cluster` of three, without `member add`.
    Widen,
    /// Restores members of a cluster of the first three hosts, with the old token.
    Restore,
    RestoreAlone,
    /// A restored member loses its disk, and its start script restores the snapshot again.
    RestoreAgain,
    Force,
    /// The same, but the flag stays in the settings.
    ForceLeftIn,
    /// Forces a new cluster on a copy of the first host's disk.
    ForceClone,
    /// Empties the host, and gives it a new token for a cluster of the first three hosts.
    NewToken,
    NewTokenAlone,
    /// Leaves each member with settings that name only itself.
    KubeadmUpgrade,
    /// Empties the directory below the running process.
    Vanish,
    AddLearner,
    AddReplica,
    PromoteLearner,
    PromoteStandby,
}

const EACH: &[u8] = &[0b1, 0b10, 0b100];
const GROUPS: &[u8] = &[0b1, 0b10, 0b100, 0b11, 0b110, 0b111];

/// Each action with the sets of hosts that it is tried on.
pub(super) type Actions = [(Action, &'static [u8])];

pub(super) const OF_VOTERS: &Actions = &[
    (Action::Stop, &[0b1, 0b10, 0b100, 0b110, 0b1000]),
    (Action::Start, EACH),
    (Action::Cut, EACH),
    (Action::Heal, &[0]),
    (Action::Wipe, GROUPS),
    (Action::ResetInit, &[0b1, 0b10]),
    (Action::Copy, &[0, 0b1, 0b100]),
    (Action::PutBack, GROUPS),
    (Action::Remove, EACH),
    (Action::RemoveDelete, &[0b1]),
    (Action::Add, &[0b1, 0b10, 0b100, 0b1000]),
    (Action::Announce, &[0b10]),
    (Action::Prepare, &[0b10]),
    (Action::Widen, &[0b110]),
    (Action::Restore, &[0b1, 0b100, 0b11]),
    (Action::RestoreAlone, &[0b1]),
    (Action::RestoreAgain, &[0b1, 0b10, 0b110]),
    (Action::Force, &[0b1, 0b10]),
    (Action::ForceLeftIn, &[0b1]),
    (Action::ForceClone, &[0b1000]),
    (Action::NewToken, EACH),
    (Action::NewTokenAlone, &[0b1]),
    (Action::KubeadmUpgrade, &[0]),
];

/// Further actions for the setups with learners.
pub(super) const OF_LEARNERS: &Actions = &[
    (Action::Vanish, &[0b1, 0b10]),
    (Action::AddLearner, &[0b10, 0b1000]),
    (Action::AddReplica, &[0b10, 0b100, 0b1000]),
    (Action::PromoteLearner, &[0b10, 0b1000]),
    (Action::PromoteStandby, &[0b110, 0b1110]),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step(pub(super) Action, pub(super) Hosts);

impl Step {
    pub(super) fn all(actions: &Actions) -> impl Iterator<Item = Self> {
        actions.iter().flat_map(|(action, sets)| sets.iter().map(|it| Self(*action, Hosts(*it))))
    }

    /// Parses steps that are separated by commas.
    pub(super) fn parse(text: &str) -> impl Iterator<Item = Self> {
        text.split_terminator(", ").map(|name| {
            let mut all = Self::all(OF_VOTERS).chain(Self::all(OF_LEARNERS));
            all.find(|it| it.to_string() == name).unwrap_or_else(|| panic!("no step {name:?}"))
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{:?} {}", self.0, self.1).trim_end())
    }
}

/// `None` if a step is not possible. The world is then unchanged.
type Done = Option<()>;

fn restored(flags: Flags, host: usize) -> Disk {
    let log = Log { writes: BACKUP, index: 1, is_accident: false };
    Disk { log, ..flags.bootstrap(host, RESTORED_ORIGIN) }
}

fn require(condition: bool) -> Done {
    condition.then_some(())
}

impl World {
    /// Returns whether the step was possible.
    pub(super) fn take(&mut self, step: Step) -> bool {
        self.apply(step).map(|()| self.settle()).is_some()
    }

    fn apply(&mut self, Step(action, hosts): Step) -> Done {
        let host = hosts.first();
        match action {
            Action::Stop => {
                require(self.hosts[host].process.phase > Phase::Stopped)?;
                hosts.iter().for_each(|host| self.halt(host, Phase::Stopped));
            }
            Action::Start => self.switch_on(host)?,
            Action::Cut => self.cut = self.cut.is_empty().then_some(hosts)?,
            Action::Heal => self.heal()?,
            Action::Wipe => self.swap(hosts, |_, own| own.disk = Disk::default()),
            Action::ResetInit => self.reset(host),
            Action::Copy => {
                for host in if hosts.is_empty() { ALL } else { hosts }.iter() {
                    self.copies[host] = Host { process: Process::default(), ..self.hosts[host] };
                }
            }
            Action::PutBack => self.put_back(hosts)?,
            Action::Remove | Action::RemoveDelete => self.remove(host, action)?,
            Action::Add | Action::AddLearner | Action::AddReplica => {
                self.announce(host, action != Action::Add)?;
                self.prepare(host, action == Action::AddReplica)?;
            }
            Action::Announce => self.announce(host, false)?,
            Action::Prepare => self.prepare(host, false)?,
            Action::Widen => {
                let flags = Flags::new(FIRST_THREE, self.hosts[0].flags.token);
                let order = self.hosts[0].order;
                self.swap(hosts, |_, own| {
                    *own = Host { disk: Disk::default(), flags, order, ..*own }
                });
            }
            Action::RestoreAgain => self.restore_again(hosts)?,
            Action::Restore => self.restore(hosts, FIRST_THREE),
            Action::RestoreAlone => self.restore(hosts, hosts),
            Action::Force | Action::ForceLeftIn => {
                self.force(host)?;
                self.hosts[host].flags.forces = action == Action::ForceLeftIn;
            }
            Action::ForceClone => self.force_clone(host)?,
            Action::NewToken => self.use_new_token(host, FIRST_THREE)?,
            Action::NewTokenAlone => self.use_new_token(host, hosts)?,
            Action::KubeadmUpgrade => {
                for host in
                    ALL.filter(|it| self.serves(it) && !self.hosts[it].flags.is_replica).iter()
                {
                    self.hosts[host].flags = Flags::new(Hosts::only(host), Token::Default);
                }
            }
            Action::Vanish => self.vanish(host)?,
            Action::PromoteLearner => {
                let leader = self.leader_of(host)?;
                let voters = &mut self.hosts[leader].disk.list.voters;
                *voters = (!voters.has(host)).then(|| voters.with(host))?;
                self.commit_change(leader, host);
            }
            Action::PromoteStandby => self.promote_standby(hosts)?,
        }
        Some(())
    }

    /// Changes disks or settings, and restarts the hosts that the operator has not stopped.
    pub(super) fn swap(&mut self, hosts: Hosts, change: impl Fn(usize, &mut Host)) {
        for host in hosts.iter() {
            let is_stopped = self.hosts[host].process.phase == Phase::Stopped;
            self.halt(host, if is_stopped { Phase::Stopped } else { Phase::Starting });
            change(host, &mut self.hosts[host]);
        }
    }

    /// Records that the operator wants another cluster on `hosts`.
    fn order(&mut self, hosts: Hosts) {
        self.last_order += 1;
        self.past.given_up |= self.stored_writes();
        hosts.iter().for_each(|host| self.hosts[host].order = self.last_order);
    }

    /// Returns the leader that the operator talks to about `host`.
    pub(super) fn main_leader(&self, host: usize) -> Option<usize> {
        let leads = |it: &usize| !self.hosts[*it].process.followers.without(host).is_empty();
        let rank = |it: &usize| (self.hosts[*it].order, self.hosts[*it].disk.log.index);
        (0..HOSTS).rev().filter(leads).max_by_key(rank)
    }

    /// Lets `host` return, and notes whether it alone stops a cluster of all other members.
    fn admit(&mut self, host: usize, change: impl FnOnce(&mut Self)) {
        let healthy = self.main_leader(host).map(|it| self.hosts[it]).filter(|leader| {
            let mut others = (ALL - leader.process.followers).without(host).iter();
            leader.disk.log.writes != 0
                && self.hosts[host].order <= leader.order
                && others.all(|it| self.hosts[it].process.phase <= Phase::Stopped)
        });
        change(self);
        self.settle();
        // An ousting cannot be decided: the cluster may be an accident beside the data.
        let is_protected = healthy.is_some_and(|leader| !self.hosts[host].ousts(&leader));
        self.past.has_stray_stopped |= is_protected && self.main_leader(host).is_none();
    }

    pub(super) fn heal(&mut self) -> Done {
        require(!self.cut.is_empty())?;
        self.admit(self.cut.first(), |world| world.cut = Hosts::default());
        Some(())
    }

    pub(super) fn switch_on(&mut self, host: usize) -> Done {
        require(self.hosts[host].process.phase == Phase::Stopped)?;
        self.admit(host, |world| world.hosts[host].process.phase = Phase::Starting);
        Some(())
    }

    fn vanish(&mut self, host: usize) -> Done {
        require(self.hosts[host].process.phase >= Phase::Paused)?;
        let Disk { id, list, history, .. } = std::mem::take(&mut self.hosts[host].disk);
        let after = match self.hosts[host].build {
            Build::Etcd => AfterStop::Exit,
            Build::Current => current::after_stop(self, host, StopCause::Fault),
        };
        self.halt(host, Phase::Starting);
        let (own, peers) = (&mut self.hosts[host], list.members);
        if after == AfterStop::NoteAndRestart {
            (own.disk.noted_token, own.disk.noted_peers) = (Some(own.flags.token), peers);
        } else if after == AfterStop::Restart {
            own.process.vanished = Some(EarlierRun { id, cluster: list.cluster, history, peers });
        }
        Some(())
    }

    /// While another member lists the host, this counts as a lost disk, and not as an order.
    fn reset(&mut self, host: usize) {
        let mut others = ALL.without(host).iter().map(|it| &self.hosts[it]);
        if !others.any(|it| it.disk.list.members.has(host) && it.process.phase != Phase::Retired) {
            self.order(Hosts::only(host));
        }
        if self.vanish(host).is_none() {
            self.hosts[host].disk = Disk::default();
        }
        let hosts = Hosts::only(host);
        self.swap(hosts, |_, own| own.flags = Flags::new(hosts, own.flags.token));
    }

    fn put_back(&mut self, hosts: Hosts) -> Done {
        let copies = self.copies;
        require(copies[hosts.first()].disk.id != 0)?;
        self.past.has_forgotten = true;
        self.past.excuse(Blind::OldCopy);
        self.swap(hosts, |host, own| *own = Host { process: own.process, ..copies[host] });
        Some(())
    }

    fn remove(&mut self, host: usize, action: Action) -> Done {
        let leader = self.main_leader(host)?;
        let Host { disk: Disk { list, .. }, process, .. } = self.hosts[leader];
        require(list.members.has(host) && list.voters != Hosts::only(host))?;
        require(process.followers.has(host) || action == Action::Remove)?;
        self.remove_member(leader, host);
        if action == Action::RemoveDelete {
            self.hosts[host].disk = Disk::default();
        }
        if process.followers.has(host) {
            self.learn_of_removal(host);
        }
        Some(())
    }

    fn announce(&mut self, host: usize, is_learner: bool) -> Done {
        let leader = self.main_leader(host)?;
        let Host { disk, process, .. } = self.hosts[leader];
        require(process.followers.has_most_of(disk.list.voters.without(host)))?;
        let id = self.new_id();
        self.add_member(leader, host, id, is_learner);
        self.announced = Some(Announced {
            host,
            id,
            members: disk.list.members.with(host),
            order: self.hosts[leader].order,
        });
        Some(())
    }

    /// The new member has the settings that `member add` prints, and so the default token.
    fn prepare(&mut self, host: usize, is_replica: bool) -> Done {
        let Announced { members, order, .. } = self.announced.take_if(|it| it.host == host)?;
        let flags = Flags { is_existing: true, is_replica, ..Flags::new(members, Token::Default) };
        self.halt(host, Phase::Starting);
        let new =
            Host { disk: Disk::default(), flags, order, restored_with: None, ..self.hosts[host] };
        self.hosts[host] = new;
        Some(())
    }

    /// This is no order: nobody wants the old data back.
    fn restore_again(&mut self, hosts: Hosts) -> Done {
        require(hosts.iter().all(|host| self.hosts[host].restored_with.is_some()))?;
        self.swap(hosts, |host, own| {
            own.disk = restored(own.restored_with.expect("checked above"), host);
        });
        Some(())
    }

    fn restore(&mut self, hosts: Hosts, members: Hosts) {
        let flags = Flags::new(members, self.hosts[0].flags.token);
        // The step may continue an earlier restore.
        let earlier =
            (members - hosts).iter().map(|it| self.hosts[it]).find(|Host { disk, .. }| {
                let is_restored = disk.history.origin == RESTORED_ORIGIN && !disk.was_forced;
                is_restored && disk.list.cluster == flags.derived_cluster()
            });
        if earlier.is_none() {
            self.order(hosts);
        }
        self.swap(hosts, |host, own| {
            own.disk = restored(flags, host);
            own.restored_with = Some(flags);
            own.order = earlier.map_or(own.order, |other| other.order);
        });
    }

    fn force(&mut self, host: usize) -> Done {
        require(self.hosts[host].disk.id != 0 && !self.hosts[host].disk.is_blank)?;
        self.order(Hosts::only(host));
        self.halt(host, Phase::Starting);
        self.remove_others(host);
        self.hosts[host].disk.had_force_flag = true;
        Some(())
    }

    fn force_clone(&mut self, host: usize) -> Done {
        require(self.hosts[host].flags.initial.is_empty() && self.serves(0))?;
        let (disk, hosts) = (self.hosts[0].disk, Hosts::only(host));
        self.swap(hosts, |_, own| {
            (own.disk, own.flags) = (disk, Flags::new(hosts, Token::Default))
        });
        self.force(host)
    }

    fn use_new_token(&mut self, host: usize, members: Hosts) -> Done {
        let flags = Flags::new(members, Token::New);
        // A token that is in use orders nothing new.
        if let Some(user) = self.hosts.iter().position(|it| it.flags.token == Token::New) {
            require(self.hosts[user].flags == flags && user != host)?;
            self.hosts[host].order = self.hosts[user].order;
        } else {
            require(!std::mem::replace(&mut self.is_new_token_used, true))?;
            self.order(Hosts::only(host));
        }
        self.swap(Hosts::only(host), |_, own| (own.disk, own.flags) = (Disk::default(), flags));
        Some(())
    }

    /// Makes a new cluster of replicas that have no leader. Their settings stay as they are.
    fn promote_standby(&mut self, hosts: Hosts) -> Done {
        let founder = hosts.iter().max_by_key(|it| self.hosts[*it].disk.log.index)?;
        let source = self.hosts[founder];
        require(hosts.iter().all(|host| {
            let own = &self.hosts[host];
            let is_replica = own.flags.is_replica && !own.disk.list.voters.has(host);
            let runs = own.process.phase == Phase::Running && own.build == Build::Current;
            let is_standby = is_replica && runs && !own.disk.is_blank && !self.serves(host);
            is_standby && !own.is_foreign_to(&source) && self.is_connected(host, founder)
        }))?;
        self.order(hosts);
        let mut list = List { cluster: u8::MAX - self.last_order, ..List::default() };
        for host in hosts.iter() {
            list.add(host, self.new_id(), false);
        }
        let history = History { origin: PROMOTED_ORIGIN, first_request: 0 };
        let (log, promoted_from) = (source.disk.log, Some(source.disk.list.cluster));
        let disk = Disk { list, log, history, promoted_from, ..Disk::default() };
        self.swap(hosts, |host, own| own.disk = Disk { id: list.ids[host], ..disk });
        Some(())
    }
}
