//! Checks each start by what the member could have known. This file calls none of the rules.
//!
//! A start against evidence fails the test by itself, however the sequence ends. A split or a lost
//! write is excused only after a start for which no evidence existed.

use machine::History;

use super::current::marks_of;
use super::world::{ALL, Build, Host, Hosts, Phase, RESTORED_ORIGIN, World};

/// Evidence that a member has ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Ignored {
    /// It has begun a cluster beside a reachable member of one that has run.
    Peer,
    /// It has met such a member at an earlier start on this disk.
    EarlierStart,
    /// It has lost its log, has not waited for a majority, and has voted for a member that knew.
    Candidate,
    /// Its files show that the force flag was left in, and it has removed voters.
    OwnFiles,
    /// It has taken an added ID, although its settings or files do not ask for that.
    OwnSettings,
}

/// A start that nothing within reach has contradicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Blind {
    /// An empty member names nobody, and no member that has run calls it.
    LoneFounder,
    /// Most initial members are empty, and reach no member that has run.
    EmptyMajority,
    /// The same for members on which a script has restored a snapshot again.
    RestoredMajority,
    /// A member without its log asks only peers that have missed its first start.
    StalePeer,
    /// A disk was put back to an older copy.
    OldCopy,
}

impl World {
    /// Remembers on an unstarted member's disk that it has met a cluster.
    pub(super) fn notice_evidence(&mut self, host: usize) {
        let own = &self.hosts[host];
        // Rule 7: a process whose files have vanished leaves no file that could contradict a start.
        if !own.disk.has_never_run() || own.process.vanished.is_some() {
            return;
        }
        for peer in self.contradicting(host).iter() {
            let members = self.hosts[peer].disk.list.members;
            let disk = &mut self.hosts[host].disk;
            disk.was_contradicted = true;
            if members.has(host) {
                disk.met = disk.met | members;
            }
        }
    }

    /// Checks a bootstrap, or the first start on restored data.
    pub(super) fn check_founding(&mut self, host: usize) {
        let (disk, initial) = (self.hosts[host].disk, self.initial_members(host));
        let is_new = |it: usize| {
            let other = &self.hosts[it];
            let is_up = other.process.phase >= Phase::Starting && self.is_connected(it, host);
            is_up && other.disk.has_never_run()
        };
        self.hosts[host].disk.has_met_majority |= initial.filter(is_new).has_most_of(initial);
        let is_data_gone = initial.len() > 1
            && (initial | disk.met).iter().all(|it| self.hosts[it].disk.list.started.is_empty());
        let is_awaited = ALL.iter().any(|peer| self.awaits(peer, host) && self.serves(peer));
        if is_awaited || self.hosts[host].build == Build::Etcd {
            return;
        }
        if !self.contradicting(host).is_empty() {
            self.past.ignore(Ignored::Peer);
        } else if disk.was_contradicted && !is_data_gone {
            self.past.ignore(Ignored::EarlierStart);
        }
    }

    /// Checks the members that `leader` is about to lead.
    pub(super) fn check_election(&mut self, leader: usize, group: Hosts) {
        let own = self.hosts[leader];
        let has_more =
            |it: &Host| it.order == own.order && it.disk.log.writes > own.disk.log.writes;
        let has_past = self.past.fulfilled >> own.order & 1 != 0 || self.hosts.iter().any(has_more);
        if own.disk.list.started.is_empty() && has_past {
            self.past.excuse(if own.disk.history.origin == RESTORED_ORIGIN {
                Blind::RestoredMajority
            } else if own.disk.list.voters.len() == 1 {
                Blind::LoneFounder
            } else {
                Blind::EmptyMajority
            });
        }
        for host in group.filter(|it| self.hosts[it].disk.has_never_run()).iter() {
            let id = self.hosts[host].disk.id;
            let disks = self.hosts.iter().map(|it| &it.disk);
            let mut lists = disks.filter(|it| it.history == own.disk.history).map(|it| it.list);
            if !lists.any(|it| it.ids[host] == id && it.started.has(host)) {
                continue;
            }
            self.past.has_forgotten = true;
            if !own.disk.list.started.has(host) {
                self.past.excuse(Blind::StalePeer);
            } else if self.hosts[host].disk.has_met_majority {
                self.past.excuse(Blind::EmptyMajority);
            } else if self.hosts[host].build == Build::Current {
                self.past.ignore(Ignored::Candidate);
            }
        }
    }

    fn initial_members(&self, host: usize) -> Hosts {
        let own = &self.hosts[host];
        if own.disk.id == 0 { own.flags.initial } else { own.disk.list.members }
    }

    /// Returns whether `peer` lists the IDs that `host` is about to take, as never started.
    fn awaits(&self, peer: usize, host: usize) -> bool {
        let (own, other) = (&self.hosts[host], &self.hosts[peer].disk);
        let new = own.flags.bootstrap(host, History::EMPTY_ORIGIN);
        let new = if own.disk.id == 0 { new } else { own.disk };
        self.answers(peer, host)
            && (other.list.cluster, other.list.ids[host]) == (new.list.cluster, new.id)
            && [0, new.history.origin].contains(&self.hosts[peer].history().origin)
            && !other.list.started.has(host)
    }

    /// Returns the members that `host` can ask, of a cluster that has run and that no order has set
    /// it apart from.
    fn contradicting(&self, host: usize) -> Hosts {
        let own = &self.hosts[host];
        ALL.filter(|peer| {
            let other = &self.hosts[peer];
            let is_known = (self.initial_members(host).has(peer) && self.answers(peer, host))
                || (self.calls(peer, host) && !other.has_wrong_url);
            let is_ordered = if own.disk.id == 0 {
                other.disk.marks.tokens.lacks_any_of(&marks_of(own.flags.token).tokens)
            } else {
                // A restore is an order, unless it repeats the one that has made that cluster.
                own.disk.list.cluster != other.disk.list.cluster
                    || other.disk.history.origin != RESTORED_ORIGIN
            };
            let has_run = !other.disk.is_blank && !other.disk.list.started.is_empty();
            let is_superseded = !other.disk.list.voters.has(host)
                && ALL.iter().any(|it| {
                    self.answers(it, host)
                        && self.hosts[it].disk.promoted_from == Some(other.disk.list.cluster)
                });
            is_known && has_run && !is_ordered && !is_superseded && !self.awaits(peer, host)
        })
    }
}
