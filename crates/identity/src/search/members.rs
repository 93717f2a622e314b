//! What members of all builds do, and the model of etcd's start.

use machine::History;

use super::current;
use super::world::{ALL, Build, Disk, Host, Hosts, Log, Phase, Process, Verdict, World};
use crate::{AfterStop, StopCause};

impl World {
    pub(super) fn start(&mut self, host: usize) {
        match self.hosts[host].build {
            _ if self.hosts[host].process.phase != Phase::Starting => {}
            Build::Etcd => self.start_etcd(host),
            Build::Current => current::start(self, host),
        }
    }

    fn start_etcd(&mut self, host: usize) {
        let own = &self.hosts[host];
        let peers = ALL.filter(|peer| self.answers(peer, host));
        if own.disk.id != 0 {
            // It crashes for as long as a leader misses entries.
            let misses = |it: usize| self.hosts[it].process.acknowledged[host] > own.disk.log.index;
            if own.disk.verdict.is_none() || !peers.iter().any(misses) {
                if own.flags.forces {
                    self.remove_others(host);
                }
                self.hosts[host].disk.verdict = None;
                self.run(host);
            }
        } else if own.flags.is_existing {
            self.look_up(host);
        } else {
            let mut lists = (peers & own.flags.initial).iter().map(|it| self.hosts[it].disk.list);
            if !lists.any(|it| it.ids[host] == own.flags.derived_id(host) && it.started.has(host)) {
                self.bootstrap(host);
            }
        }
    }

    pub(super) fn run(&mut self, host: usize) {
        if self.hosts[host].disk.is_just_restored() {
            self.check_founding(host);
        }
        let own = &mut self.hosts[host];
        own.process = Process { phase: Phase::Running, ..Process::default() };
        own.disk.had_force_flag = own.flags.forces;
        if own.build == Build::Current {
            own.disk.marks = own.disk.marks.merged(current::marks_of(own.flags.token));
        }
    }

    /// Does what `--force-new-cluster` does to the files.
    pub(super) fn remove_others(&mut self, host: usize) {
        let Host { disk, build, order, .. } = &mut self.hosts[host];
        (disk.was_forced, disk.verdict) = (true, None);
        if *build == Build::Current {
            disk.marks = disk.marks.with_force(u64::from(*order).reverse_bits());
        }
        ALL.iter().for_each(|other| disk.list.remove(other));
        disk.list.add(host, disk.id, false);
        disk.list.started = Hosts::only(host);
        disk.log.index += 1;
    }

    pub(super) fn bootstrap(&mut self, host: usize) {
        self.check_founding(host);
        let own = &mut self.hosts[host];
        let Disk { has_met_majority, .. } = own.disk;
        own.disk = Disk { has_met_majority, ..own.flags.bootstrap(host, History::EMPTY_ORIGIN) };
        self.run(host);
    }

    /// Joins by the first list that matches `--initial-cluster`. Only etcd takes a started ID.
    pub(super) fn look_up(&mut self, host: usize) {
        let own = &self.hosts[host];
        let matches = |peer: &usize| {
            let disk = &self.hosts[*peer].disk;
            self.answers(*peer, host) && !disk.is_blank && disk.list.members == own.flags.initial
        };
        if let Some(peer) = own.flags.initial.iter().find(matches)
            && (own.build == Build::Etcd || !self.hosts[peer].disk.list.started.has(host))
        {
            self.join(host, peer);
        }
    }

    pub(super) fn join(&mut self, host: usize, peer: usize) {
        let Disk { list, log, has_met_majority, .. } = self.hosts[peer].disk;
        let log = Log { is_accident: log.is_accident, ..Log::default() };
        let history = History { first_request: 0, ..self.hosts[peer].history() };
        let blank = Disk { has_met_majority, is_blank: true, ..Disk::default() };
        self.hosts[host].disk = Disk { id: list.ids[host], list, log, history, ..blank };
        self.run(host);
    }

    /// Replaces the member's ID, if a Quorate in the cluster of `peer` helps.
    pub(super) fn rejoin(&mut self, host: usize, peer: usize) {
        let leader = self.leader_of(peer).expect("a rejoin needs a working majority");
        let own = &self.hosts[leader];
        if own.process.followers.iter().any(|it| self.hosts[it].build != Build::Etcd) {
            let is_learner = !own.disk.list.voters.has(host);
            let id = self.new_id() - 1;
            self.add_member(leader, host, id, is_learner);
            self.join(host, leader);
        }
    }

    /// Returns the hosts that settings, files and the memory of the process name.
    pub(super) fn named_by(&self, host: usize) -> Hosts {
        let own = &self.hosts[host];
        let earlier = own.process.vanished.map_or_default(|it| it.peers);
        (own.flags.initial | own.disk.list.members | own.disk.noted_peers | earlier).without(host)
    }

    /// Adds to `hosts` the members that they list.
    pub(super) fn with_listed(&self, host: usize, hosts: Hosts) -> Hosts {
        let answering = hosts.filter(|peer| self.answers(peer, host));
        answering.iter().fold(hosts, |all, it| all | self.hosts[it].disk.list.members).without(host)
    }

    /// Returns whether a caller that cannot be asked has the cluster ID that `host` would derive.
    pub(super) fn has_silent_witness(&self, host: usize) -> bool {
        let flags = self.hosts[host].flags;
        (ALL - flags.initial).iter().any(|peer| {
            let other = &self.hosts[peer];
            other.has_wrong_url
                && self.calls(peer, host)
                && other.disk.list.cluster == flags.derived_cluster()
        })
    }

    /// Lets the member on `host` react to `peer`.
    pub(super) fn watch(&mut self, host: usize, peer: usize) {
        let (own, other) = (&self.hosts[host], &self.hosts[peer]);
        if own.process.phase < Phase::Paused || !self.answers(peer, host) || other.disk.is_blank {
            return;
        }
        let believes = own.build != Build::Current
            || crate::believes_removal(own.history(), other.history(), self.serves(peer));
        let is_alike = own.disk.list.ids == other.disk.list.ids && !own.is_foreign_to(other);
        match own.build {
            _ if self.refuses(peer, host) && believes => self.learn_of_removal(host),
            Build::Current if !is_alike => current::watch(self, host, peer),
            _ => {}
        }
    }

    pub(super) fn leave_behind(&mut self, host: usize, peer: usize) {
        let (list, history) = (self.hosts[peer].disk.list, self.hosts[peer].history());
        let disk = &mut self.hosts[host].disk;
        disk.verdict = Some(Verdict::LeftBehind { cluster: list.cluster, history });
        disk.noted_peers = list.members;
        self.halt(host, Phase::Starting);
    }

    pub(super) fn learn_of_removal(&mut self, host: usize) {
        let restarts = self.hosts[host].build == Build::Current
            && current::after_stop(self, host, StopCause::Removed) != AfterStop::Exit;
        self.halt(host, if restarts { Phase::Starting } else { Phase::Retired });
        if restarts && self.hosts[host].disk.id != 0 {
            self.hosts[host].disk.verdict = Some(Verdict::Removed);
        }
    }
}
