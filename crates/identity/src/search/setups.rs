//! The clusters that the sequences begin with. Each has a past.

use machine::History;

use super::steps::{OF_LEARNERS, OF_VOTERS, Step};
use super::world::{BACKUP, Build, FIRST_THREE, Flags, Hosts, Token, World};
use crate::AutoRepair;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Family {
    Voters,
    Learners,
    /// Hosts 2 and 3 may run etcd.
    Mixed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trait {
    None,
    /// etcd has removed the beginning of the log.
    Aged,
    Idle,
    /// Hosts 2 and 3 advertise a URL at which they cannot be asked.
    WrongUrls,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    pub(super) name: &'static str,
    pub(super) family: Family,
    initial: Hosts,
    token: Token,
    past: &'static str,
    special: Trait,
    /// The builds that hosts 2 and 3 run.
    peers: [Build; 2],
}

const STATIC: Setup = Setup {
    name: "static",
    family: Family::Voters,
    initial: FIRST_THREE,
    token: Token::Own,
    past: "Copy",
    special: Trait::None,
    peers: [Build::Current; 2],
};
const GROWN: Setup =
    Setup { name: "grown", initial: Hosts(1), past: "Copy, Add 2, Add 3", ..STATIC };
const PLAIN: Setup = Setup { token: Token::Default, ..GROWN };
const LEARNERS: Setup = Setup { family: Family::Learners, ..PLAIN };
const MIXED: Setup = Setup { family: Family::Mixed, ..GROWN };

pub(super) const SETUPS: [Setup; 17] = [
    STATIC,
    GROWN,
    Setup { name: "migrated", special: Trait::Aged, ..STATIC },
    Setup { name: "kubeadm", past: "Copy, Add 2, Add 3, KubeadmUpgrade", ..PLAIN },
    Setup { name: "four", token: Token::Default, past: "Copy, Add 4", ..STATIC },
    Setup { name: "shrunk", token: Token::Default, past: "Copy, Remove 2, Remove 3", ..STATIC },
    Setup { name: "restored", past: "RestoreAlone 1, Copy, Add 2, Add 3", ..GROWN },
    Setup { name: "single", past: "Copy", ..GROWN },
    Setup {
        name: "restored-three",
        past: "Stop 3, Restore 12, Restore 3, Start 3, Copy",
        ..STATIC
    },
    Setup { name: "flag-left-in", past: "ForceLeftIn 1, Add 2, Copy, Add 3", ..PLAIN },
    Setup { name: "idle-pair", past: "Copy, Add 2", special: Trait::Idle, ..PLAIN },
    Setup { name: "once-forced", past: "Force 1, Copy, Add 2, Add 3", ..PLAIN },
    Setup { name: "learner", past: "Add 3, Copy, Add 4, AddLearner 2", ..LEARNERS },
    Setup { name: "standby", past: "AddReplica 2, AddReplica 3, AddReplica 4, Copy", ..LEARNERS },
    Setup {
        name: "promoted",
        past: "AddReplica 2, AddReplica 3, AddReplica 4, Copy, Stop 1, PromoteStandby 234",
        ..LEARNERS
    },
    Setup {
        name: "beside-etcd",
        family: Family::Mixed,
        peers: [Build::Current, Build::Etcd],
        ..STATIC
    },
    Setup {
        name: "wrong-urls",
        token: Token::Default,
        special: Trait::WrongUrls,
        peers: [Build::Etcd; 2],
        ..MIXED
    },
];

/// One sequence on both builds.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Pair {
    /// By [`Build`].
    pub(super) worlds: [World; 2],
    /// Whether a step was possible on only one of them.
    pub(super) has_diverged: bool,
}

impl Pair {
    /// Returns whether the step was possible on any build.
    pub(super) fn take(&mut self, step: Step) -> bool {
        let possible = self.worlds.each_mut().map(|world| world.take(step));
        self.has_diverged |= possible[0] != possible[1];
        possible.contains(&true)
    }
}

impl Setup {
    pub(super) fn steps(&self) -> Vec<Step> {
        let further = Step::all(OF_LEARNERS).filter(|_| self.family == Family::Learners);
        Step::all(OF_VOTERS).chain(further).collect()
    }

    pub(super) fn begin(&self, mode: AutoRepair) -> Pair {
        let worlds = [Build::Etcd, Build::Current].map(|it| self.form(it, mode));
        let mut pair = Pair { worlds, has_diverged: false };
        for step in Step::parse(self.past) {
            assert!(pair.take(step), "{}: {step} is not possible", self.name);
        }
        pair.worlds.iter_mut().for_each(|world| world.past.given_up = 0);
        pair
    }

    fn form(&self, build: Build, mode: AutoRepair) -> World {
        let is_idle = self.special == Trait::Idle;
        let mut world = World { mode, is_idle, last_id: Flags::DERIVED_ID_MAX, ..World::default() };
        world.hosts.iter_mut().for_each(|host| host.build = build);
        for (host, peer) in world.hosts[1..].iter_mut().zip(self.peers) {
            (host.build, host.has_wrong_url) = (peer.min(build), self.special == Trait::WrongUrls);
        }
        for host in FIRST_THREE.iter() {
            world.hosts[host].flags =
                Flags { is_existing: true, ..Flags::new(FIRST_THREE, self.token) };
        }
        world.swap(self.initial, |_, host| host.flags = Flags::new(self.initial, self.token));
        world.settle();
        for host in self.initial.iter() {
            let disk = &mut world.hosts[host].disk;
            disk.log.writes |= BACKUP;
            // Longer than the log of any cluster that a sequence begins.
            disk.log.index = 50;
            if self.special == Trait::Aged {
                disk.history = History::default();
            }
        }
        world.settle();
        world
    }
}
