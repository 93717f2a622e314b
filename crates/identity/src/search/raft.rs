//! An abstract raft: a majority elects the longest log, and replication is atomic. There are no
//! terms and no timers.

use super::current;
use super::world::{Build, Disk, HOSTS, Host, Hosts, Phase, Process, Token, Verdict, World};

/// Members that still act after so many rounds never stop.
const ROUNDS_MAX: usize = 40;

impl Process {
    fn step_down(&mut self) {
        (self.followers, self.acknowledged) = Default::default();
    }
}

impl World {
    /// Lets the members act until nothing changes. Then clients write.
    pub(super) fn settle(&mut self) {
        let (before, stored) = (self.hosts, self.stored_writes());
        self.past.is_restless |= (0..ROUNDS_MAX).all(|_| self.act());
        self.past.has_lost_write |= stored & !self.stored_writes() & !self.past.given_up != 0;
        for host in 0..HOSTS {
            let own = self.hosts[host];
            if own.leads() && !self.is_idle {
                let related = before.iter().filter(|it| it.order == own.order);
                let due = related.fold(0, |writes, it| writes | it.disk.log.writes);
                self.past.has_served_stale |= due & !own.disk.log.writes & !self.past.given_up != 0;
                self.write(host);
            }
        }
    }

    /// Returns whether anything has changed. Starts wait until the running members are at rest.
    fn act(&mut self) -> bool {
        let before = self.hosts;
        (0..HOSTS).for_each(|host| self.campaign(host));
        for host in 0..HOSTS {
            (0..HOSTS).for_each(|peer| self.watch(host, peer));
        }
        if before != self.hosts {
            return true;
        }
        (0..HOSTS).for_each(|host| self.start(host));
        before != self.hosts
    }

    /// Ends the process on `host`.
    pub(super) fn halt(&mut self, host: usize, phase: Phase) {
        self.hosts[host].process = Process { phase, ..Process::default() };
        for leader in &mut self.hosts {
            leader.process.followers = leader.process.followers.without(host);
            if !leader.process.followers.has_most_of(leader.disk.list.voters) {
                leader.process.step_down();
            }
        }
    }

    pub(super) fn remove_member(&mut self, leader: usize, host: usize) {
        let Host { disk, process, .. } = self.hosts[leader];
        self.hosts[leader].disk.list.remove(host);
        self.commit_change(leader, host);
        // Without a majority of the others, the member itself has stored its removal.
        if !process.followers.without(host).has_most_of(disk.list.voters) {
            let Disk { list, log, .. } = self.hosts[leader].disk;
            (self.hosts[host].disk.list, self.hosts[host].disk.log) = (list, log);
        }
    }

    /// Returns an even ID. The odd one before it is unused too.
    pub(super) fn new_id(&mut self) -> u8 {
        self.last_id += 2;
        self.last_id
    }

    /// A member that is listed at `host` is removed first.
    pub(super) fn add_member(&mut self, leader: usize, host: usize, id: u8, is_learner: bool) {
        self.hosts[leader].disk.list.remove(host);
        self.hosts[leader].disk.list.add(host, id, is_learner);
        self.commit_change(leader, host);
    }

    pub(super) fn commit_change(&mut self, leader: usize, host: usize) {
        let own = &mut self.hosts[leader];
        own.process.acknowledged[host] = 0;
        own.disk.log.index += 1;
        let (list, log) = (own.disk.list, own.disk.log);
        for follower in own.process.followers.without(host).iter() {
            let disk = &mut self.hosts[follower].disk;
            (disk.list, disk.log) = (list, log);
        }
    }

    /// Returns whether the messages of `leader` reach raft on `host`.
    fn hears(&self, host: usize, leader: usize) -> bool {
        let (own, other) = (&self.hosts[host], &self.hosts[leader]);
        self.is_addressed(host, leader)
            && (own.build == Build::Etcd || current::admits(host, own, other))
    }

    /// Returns whether the messages of `sender` pass the peer port of `host`.
    pub(super) fn is_addressed(&self, host: usize, sender: usize) -> bool {
        let (own, other) = (&self.hosts[host].disk, &self.hosts[sender].disk);
        self.answers(host, sender)
            && (other.list.cluster, other.list.ids[host]) == (own.list.cluster, own.id)
            && !own.list.has_removed(other.id)
    }

    /// Lets `leader` win, keep or lose the leadership.
    fn campaign(&mut self, leader: usize) {
        let own = &self.hosts[leader];
        let (list, index, leads) = (own.disk.list, own.disk.log.index, own.leads());
        let is_voter = list.ids[leader] == own.disk.id && list.voters.has(leader);
        let is_eligible = is_voter && !own.disk.is_blank && index >= own.process.index_min;
        if own.process.phase != Phase::Running || !is_eligible || (!leads && self.serves(leader)) {
            return;
        }
        let (mut group, mut votes) = (Hosts::only(leader), Hosts::only(leader));
        let mut is_outdone = false;
        for host in list.members.iter() {
            if !self.hears(host, leader) {
                continue;
            }
            let other = &self.hosts[host];
            if other.disk.log.index > index {
                is_outdone |= list.voters.has(host) && self.hears(leader, host);
            } else if other.disk.log.index < self.hosts[leader].process.acknowledged[host] {
                self.hosts[host].disk.verdict = Some(Verdict::LostEntries);
                self.halt(host, Phase::Starting);
            } else if index >= other.process.index_min {
                group = group.with(host);
                if leads || !self.serves(host) {
                    votes = votes.with(host);
                }
            }
        }
        if is_outdone || !votes.has_most_of(list.voters) {
            self.hosts[leader].process.step_down();
        } else {
            self.lead(leader, group);
        }
    }

    fn lead(&mut self, leader: usize, group: Hosts) {
        self.check_election(leader, group);
        for (host, other) in self.hosts.iter_mut().enumerate() {
            other.process.followers = other.process.followers - group;
            if host != leader && group.has(host) {
                other.process.step_down();
            }
        }
        let own = &mut self.hosts[leader];
        if own.disk.list.started.is_empty() {
            self.last_request += 1;
            own.disk.history.first_request = self.last_request;
            own.disk.log.is_accident =
                self.past.fulfilled >> own.order & 1 != 0 && own.disk.log.writes == 0;
        }
        self.past.fulfilled |= 1 << own.order;
        own.disk.log.index += u8::from(!(group - own.disk.list.started).is_empty());
        own.disk.list.started = own.disk.list.started | group;
        own.process.followers = group;
        self.replicate(leader);
        current::exchange(self, leader);
    }

    fn replicate(&mut self, leader: usize) {
        let source = self.hosts[leader];
        for host in source.process.followers.iter() {
            self.hosts[leader].process.acknowledged[host] = source.disk.log.index;
            let own = &mut self.hosts[host];
            self.past.is_order_undone |= own.order > source.order
                && (own.disk.log.writes != 0 || own.flags.token == Token::New);
            (own.disk.list, own.disk.log) = (source.disk.list, source.disk.log);
            (own.disk.is_blank, own.disk.verdict, own.disk.noted_token) = (false, None, None);
            (own.process.has_served, own.process.index_min) = (true, 0);
            own.order = source.order;
            if own.disk.history.first_request == 0 && source.disk.history.first_request != 0 {
                own.disk.history = source.disk.history;
            }
        }
    }

    /// Adds a write only if it sets the cluster apart from some other disk or copy.
    fn write(&mut self, leader: usize) {
        let own = &self.hosts[leader];
        let writes = own.disk.log.writes;
        let has_twin = |host: usize| {
            writes & !self.copies[host].disk.log.writes == 0
                || (!own.process.followers.has(host)
                    && writes & !self.hosts[host].disk.log.writes == 0)
        };
        if writes & !self.past.given_up <= 1 || (0..HOSTS).any(has_twin) {
            self.last_write += 1;
            let log = &mut self.hosts[leader].disk.log;
            log.writes |= 1 << self.last_write;
            log.index += 1;
            self.replicate(leader);
        }
    }
}
