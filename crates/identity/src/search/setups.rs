//! The clusters that the sequences begin with. Each has a past.

use machine::History;

use super::steps::{OF_LEARNERS, OF_VOTERS, Step};
use super::world::{BACKUP, Build, FIRST_THREE, Flags, Hosts, Token, World};
use crate::AutoRepair;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Family {
    Voters,
    Learners,
    /// Hosts 2 and 3 run an older program.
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
    /// The newest builds that hosts 2 and 3 run.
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

pub(super) const SETUPS: [Setup; 15] = [
    STATIC,
    GROWN,
    Setup { name: "migrated", special: Trait::Aged, ..STATIC },
    Setup { name: "kubeadm", past: "Copy, Add 2, Add 3, KubeadmUpgrade", ..PLAIN },
    Setup { name: "four", token: Token::Default, past: "Copy, Add 4", ..STATIC },
    Setup { name: "shrunk", token: Token::Default, past: "Copy, Remove 2, Remove 3", ..STATIC },
    Setup { name: "restored", past: "RestoreAlone 1, Copy, Add 2, Add 3", ..GROWN },
    Setup { name: "idle-pair", past: "Copy, Add 2", special: Trait::Idle, ..PLAIN },
    Setup { name: "once-forced", past: "Force 1, Copy, Add 2, Add 3", ..PLAIN },
    Setup { name: "learner", past: "Add 3, Copy, Add 4, AddLearner 2", ..LEARNERS },
    Setup { name: "standby", past: "AddReplica 2, AddReplica 3, AddReplica 4, Copy", ..LEARNERS },
    Setup {
        name: "promoted",
        past: "AddReplica 2, AddReplica 3, AddReplica 4, Copy, Stop 1, PromoteStandby 234",
        ..LEARNERS
    },
    Setup { name: "beside-0.10", peers: [Build::Former; 2], ..MIXED },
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

/// One sequence on each of the three builds.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Trio {
    /// By [`Build`].
    pub(super) worlds: [World; 3],
    /// Whether a step was possible on that build and not on the current one, or the reverse.
    pub(super) has_diverged: [bool; 3],
}

impl Trio {
    /// Returns whether the step was possible on any build.
    pub(super) fn take(&mut self, step: Step) -> bool {
        let possible = self.worlds.each_mut().map(|world| world.take(step));
        for (has_diverged, is_possible) in self.has_diverged.iter_mut().zip(possible) {
            *has_diverged |= is_possible != possible[Build::Current as usize];
        }
        possible.contains(&true)
    }
}

impl Setup {
    pub(super) fn steps(&self) -> Vec<Step> {
        let further = Step::all(OF_LEARNERS).filter(|_| self.family == Family::Learners);
        Step::all(OF_VOTERS).chain(further).collect()
    }

    pub(super) fn begin(&self, mode: AutoRepair) -> Trio {
        let worlds = [Build::Etcd, Build::Former, Build::Current].map(|it| self.form(it, mode));
        let mut trio = Trio { worlds, has_diverged: [false; 3] };
        for step in Step::parse(self.past) {
            assert!(trio.take(step), "{}: {step} is not possible", self.name);
        }
        trio.worlds.iter_mut().for_each(|world| world.past.given_up = 0);
        trio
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
