//! The state of four hosts. A host's number is both its name and its URL.

use std::fmt;
use std::ops::{BitAnd, BitOr, Sub};

use machine::{History, Marks};

use super::evidence::{Blind, Ignored};
use crate::AutoRepair;

pub(super) const HOSTS: usize = 4;
pub(super) const ALL: Hosts = Hosts(0b1111);
pub(super) const FIRST_THREE: Hosts = Hosts(0b111);
pub(super) const RESTORED_ORIGIN: u32 = 2;
pub(super) const PROMOTED_ORIGIN: u32 = 3;
/// The writes in the one backup: the first write of the setup's cluster.
pub(super) const BACKUP: u64 = 1;

/// A set of hosts.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Hosts(pub(super) u8);

impl Hosts {
    pub(super) fn only(host: usize) -> Self {
        Self(1 << host)
    }

    pub(super) fn has(self, host: usize) -> bool {
        self.0 >> host & 1 != 0
    }

    pub(super) fn len(self) -> u32 {
        self.0.count_ones()
    }

    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(super) fn first(self) -> usize {
        self.0.trailing_zeros() as usize
    }

    pub(super) fn with(self, host: usize) -> Self {
        self | Self::only(host)
    }

    pub(super) fn without(self, host: usize) -> Self {
        self - Self::only(host)
    }

    pub(super) fn has_most_of(self, other: Self) -> bool {
        (self & other).len() > other.len() / 2
    }

    pub(super) fn iter(self) -> impl Iterator<Item = usize> {
        (0..HOSTS).filter(move |host| self.has(*host))
    }

    pub(super) fn filter(self, test: impl Fn(usize) -> bool) -> Self {
        self.iter().filter(|host| test(*host)).fold(Self(0), Self::with)
    }
}

impl BitOr for Hosts {
    type Output = Self;
    fn bitor(self, rhs: Self) -> Self {
        Self(self.0 | rhs.0)
    }
}

impl BitAnd for Hosts {
    type Output = Self;
    fn bitand(self, rhs: Self) -> Self {
        Self(self.0 & rhs.0)
    }
}

impl Sub for Hosts {
    type Output = Self;
    fn sub(self, rhs: Self) -> Self {
        Self(self.0 & !rhs.0)
    }
}

impl fmt::Display for Hosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.iter().try_for_each(|host| write!(f, "{}", host + 1))
    }
}

/// The program on a host.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Build {
    #[default]
    Etcd,
    Current,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Token {
    #[default]
    Default,
    Own,
    New,
    /// Only a way out uses it.
    Spare,
}

impl Token {
    pub(super) const ALL: [Self; 4] = [Self::Default, Self::Own, Self::New, Self::Spare];

    pub(super) fn text(self) -> &'static str {
        ["etcd-cluster", "own", "new", "spare"][self as usize]
    }
}

/// A member's flags.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Flags {
    pub(super) initial: Hosts,
    pub(super) token: Token,
    pub(super) is_existing: bool,
    pub(super) is_replica: bool,
    pub(super) forces: bool,
}

impl Flags {
    /// Added members get higher IDs: odd ones by a rejoin, and even ones by `member add`.
    pub(super) const DERIVED_ID_MAX: u8 = 16;

    pub(super) fn new(initial: Hosts, token: Token) -> Self {
        Self { initial, token, ..Self::default() }
    }

    pub(super) fn derived_cluster(self) -> u8 {
        (self.token as u8) << HOSTS | self.initial.0
    }

    pub(super) fn derived_id(self, host: usize) -> u8 {
        u8::try_from(self.token as usize * HOSTS + host + 1).expect("few tokens and hosts")
    }

    pub(super) fn bootstrap(self, host: usize, origin: u32) -> Disk {
        let mut list = List { cluster: self.derived_cluster(), ..List::default() };
        self.initial.iter().for_each(|peer| list.add(peer, self.derived_id(peer), false));
        let history = History { origin, first_request: 0 };
        Disk { id: self.derived_id(host), list, history, ..Disk::default() }
    }
}

/// A membership.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct List {
    pub(super) cluster: u8,
    /// By host; 0 for none.
    pub(super) ids: [u8; HOSTS],
    /// A bit for each present or removed ID.
    pub(super) known: u128,
    pub(super) voters: Hosts,
    pub(super) members: Hosts,
    pub(super) started: Hosts,
}

impl List {
    pub(super) fn add(&mut self, host: usize, id: u8, is_learner: bool) {
        self.ids[host] = id;
        self.known |= 1 << id;
        self.members = self.members.with(host);
        if !is_learner {
            self.voters = self.voters.with(host);
        }
    }

    pub(super) fn remove(&mut self, host: usize) {
        self.ids[host] = 0;
        for hosts in [&mut self.voters, &mut self.members, &mut self.started] {
            *hosts = hosts.without(host);
        }
    }

    pub(super) fn knows(&self, id: u8) -> bool {
        self.known >> id & 1 != 0
    }

    pub(super) fn has_removed(&self, id: u8) -> bool {
        self.knows(id) && !self.ids.contains(&id)
    }

    pub(super) fn has_id(&self, test: impl Fn(u8) -> bool) -> bool {
        self.members.iter().any(|host| test(self.ids[host]))
    }
}

/// What raft replicates besides the membership.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Log {
    /// A bit for each acknowledged write.
    pub(super) writes: u64,
    pub(super) index: u8,
    /// For the checks only: the cluster began without an order of its own.
    pub(super) is_accident: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Verdict {
    Removed,
    LostEntries,
    LeftBehind { cluster: u8, history: History },
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(super) struct Disk {
    /// 0 if there is no data.
    pub(super) id: u8,
    pub(super) list: List,
    pub(super) log: Log,
    /// Whether the member has joined, and has received nothing yet.
    pub(super) is_blank: bool,
    pub(super) history: History,
    pub(super) marks: Marks,
    pub(super) verdict: Option<Verdict>,
    /// Set if a note says that a cluster has claimed this member.
    pub(super) noted_token: Option<Token>,
    pub(super) noted_peers: Hosts,
    pub(super) noted_claimants: Hosts,
    pub(super) had_force_flag: bool,
    pub(super) was_forced: bool,
    pub(super) promoted_from: Option<u8>,
    /// For the checks only: a start on this disk has met a cluster.
    pub(super) was_contradicted: bool,
    /// For the checks only: the members of such clusters, if they have listed this host.
    pub(super) met: Hosts,
    /// For the checks only: it was founded beside a majority that had never run either.
    pub(super) has_met_majority: bool,
}

impl Disk {
    /// Returns whether the disk is empty, or is as a bootstrap, a join or a restore has left it.
    pub(super) fn has_never_run(&self) -> bool {
        self.is_blank || self.list.started.is_empty()
    }

    pub(super) fn is_just_restored(&self) -> bool {
        self.history.origin == RESTORED_ORIGIN && self.has_never_run() && !self.is_blank
    }
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Phase {
    /// It was never used, or has exited with status 0.
    #[default]
    Retired,
    /// The operator has stopped it.
    Stopped,
    /// It waits, or it refuses and a supervisor starts it again.
    Starting,
    Paused,
    Running,
}

/// What a process remembers of files that have vanished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct EarlierRun {
    pub(super) id: u8,
    pub(super) cluster: u8,
    pub(super) history: History,
    pub(super) peers: Hosts,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Process {
    pub(super) phase: Phase,
    pub(super) has_served: bool,
    pub(super) vanished: Option<EarlierRun>,
    /// It votes for no shorter log.
    pub(super) index_min: u8,
    /// Those of a leader, including itself.
    pub(super) followers: Hosts,
    /// What a leader remembers of their logs.
    pub(super) acknowledged: [u8; HOSTS],
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Host {
    pub(super) disk: Disk,
    pub(super) flags: Flags,
    /// The flags of the last restore on this host.
    pub(super) restored_with: Option<Flags>,
    pub(super) process: Process,
    pub(super) build: Build,
    /// Whether those whom it calls cannot ask it.
    pub(super) has_wrong_url: bool,
    /// For the checks only: the operator's order that this host is under.
    pub(super) order: u8,
}

impl Host {
    /// Returns the history that it sends.
    pub(super) fn history(&self) -> History {
        if self.build == Build::Etcd { History::default() } else { self.disk.history }
    }

    /// Returns whether this member by itself makes a member exit as removed: one of another
    /// history, or one that was forced too.
    pub(super) fn ousts(&self, other: &Self) -> bool {
        let (own, theirs) = (self.disk.list, other.disk.list);
        own.cluster == theirs.cluster
            && theirs.has_id(|id| own.has_removed(id))
            && (self.is_foreign_to(other)
                || (self.disk.was_forced && other.disk.list.knows(self.disk.id)))
            && (own.voters.len() == 1 || !crate::claim::is_restored(other.history()))
    }

    pub(super) fn is_foreign_to(&self, other: &Self) -> bool {
        self.disk.list.cluster != other.disk.list.cluster
            || self.history().contradicts(other.history())
    }

    pub(super) fn leads(&self) -> bool {
        !self.process.followers.is_empty()
    }
}

/// What `member add` has printed for a host that the operator has yet to prepare.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Announced {
    pub(super) host: usize,
    pub(super) id: u8,
    pub(super) members: Hosts,
    pub(super) order: u8,
}

/// What only the checks know.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent observations")]
pub(super) struct Past {
    /// The writes that an operator has chosen to lose.
    pub(super) given_up: u64,
    /// A bit for each order under which a cluster has served.
    pub(super) fulfilled: u32,
    pub(super) has_lost_write: bool,
    pub(super) has_stray_stopped: bool,
    pub(super) is_order_undone: bool,
    pub(super) is_restless: bool,
    /// A member has kept its ID with an older log, or with none.
    pub(super) has_forgotten: bool,
    /// A cluster has served without a write that a disk still had.
    pub(super) has_served_stale: bool,
    pub(super) ignored: Option<Ignored>,
    /// The first start without evidence.
    pub(super) blind: Option<Blind>,
}

impl Past {
    pub(super) fn ignore(&mut self, evidence: Ignored) {
        self.ignored.get_or_insert(evidence);
    }

    pub(super) fn excuse(&mut self, start: Blind) {
        self.blind.get_or_insert(start);
    }
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) hosts: [Host; HOSTS],
    /// Snapshots of the machines.
    pub(super) copies: [Host; HOSTS],
    /// The hosts that reach only each other.
    pub(super) cut: Hosts,
    pub(super) announced: Option<Announced>,
    pub(super) mode: AutoRepair,
    /// Whether no client writes.
    pub(super) is_idle: bool,
    pub(super) is_new_token_used: bool,
    pub(super) last_id: u8,
    pub(super) last_write: u8,
    pub(super) last_request: u32,
    pub(super) last_order: u8,
    pub(super) past: Past,
}

impl World {
    pub(super) fn is_connected(&self, one: usize, other: usize) -> bool {
        self.cut.has(one) == self.cut.has(other)
    }

    pub(super) fn answers(&self, peer: usize, host: usize) -> bool {
        let runs = self.hosts[peer].process.phase == Phase::Running;
        peer != host && runs && self.is_connected(peer, host)
    }

    pub(super) fn calls(&self, peer: usize, host: usize) -> bool {
        self.answers(peer, host) && self.hosts[peer].disk.list.members.has(host)
    }

    /// Returns whether `peer` refuses `host` as removed.
    pub(super) fn refuses(&self, peer: usize, host: usize) -> bool {
        let (own, other) = (&self.hosts[host].disk, &self.hosts[peer].disk);
        self.answers(peer, host)
            && !other.is_blank
            && own.list.members.has(peer)
            && other.list.cluster == own.list.cluster
            && other.list.has_removed(own.id)
    }

    pub(super) fn leader_of(&self, host: usize) -> Option<usize> {
        self.hosts.iter().position(|leader| leader.process.followers.has(host))
    }

    pub(super) fn serves(&self, host: usize) -> bool {
        self.leader_of(host).is_some()
    }

    pub(super) fn stored_writes(&self) -> u64 {
        self.hosts.iter().fold(0, |writes, host| writes | host.disk.log.writes)
    }
}
