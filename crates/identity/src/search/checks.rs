//! How a sequence has ended, once the network is whole and all stopped members have started.

use machine::History;

use super::current;
use super::evidence::{Blind, Ignored};
use super::world::{ALL, Build, HOSTS, Host, Hosts, Phase, World};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// Two clusters serve, and no order of an operator has set them apart.
    Split,
    /// Members have discarded the last copy of a write that no order has given up.
    Loss,
    /// The return of one member has stopped a cluster of all other running members.
    Stray,
    /// The members never come to rest.
    Restless,
    /// A member has started against evidence.
    Ignored(Ignored),
    /// A split that the running members cannot decide: neither side both lists a member of the
    /// other and has most of its voters, or the listed side was forced or restored.
    SplitWithoutProof,
    /// A cluster has served without a write that a disk still had.
    Stale,
    LossAfterForgottenLog,
    StrayAfterForgottenLog,
}

#[derive(Debug, Default)]
pub(super) struct Ending {
    pub(super) faults: Vec<Fault>,
    /// There is no fault, every order holds, and every stored write is served.
    pub(super) is_well: bool,
    pub(super) clusters: Vec<Hosts>,
    pub(super) serving: Hosts,
}

impl World {
    /// Returns the start without evidence that explains `fault`.
    pub(super) fn excuse_for(&self, fault: Fault) -> Option<Blind> {
        self.past.blind.filter(|_| fault >= Fault::SplitWithoutProof)
    }

    pub(super) fn finish(&mut self) -> Ending {
        self.heal();
        for host in 0..HOSTS {
            self.switch_on(host);
        }
        self.ending()
    }

    pub(super) fn ending(&self) -> Ending {
        let (mut ending, past, stored) = (Ending::default(), self.past, self.stored_writes());
        let (mut served, mut is_empty_beside_data) = (past.given_up, false);
        for (host, leader) in self.hosts.iter().enumerate().filter(|(_, it)| it.leads()) {
            let log = leader.disk.log;
            ending.clusters.push(leader.process.followers);
            ending.serving = ending.serving | leader.process.followers;
            served |= log.writes;
            is_empty_beside_data |= log.is_accident && stored & !log.writes != 0;
            let rivals =
                self.hosts[..host].iter().filter(|it| it.leads() && it.order == leader.order);
            ending.faults.extend(rivals.map(|rival| split(leader, rival)));
        }
        let (loss, stray) = if past.has_forgotten {
            (Fault::LossAfterForgottenLog, Fault::StrayAfterForgottenLog)
        } else {
            (Fault::Loss, Fault::Stray)
        };
        ending.faults.extend(past.has_lost_write.then_some(loss));
        ending.faults.extend(past.has_stray_stopped.then_some(stray));
        ending.faults.extend(past.is_restless.then_some(Fault::Restless));
        ending.faults.extend(past.ignored.map(Fault::Ignored));
        ending.faults.extend(past.has_served_stale.then_some(Fault::Stale));
        ending.faults.sort_unstable();
        ending.faults.dedup();
        ending.clusters.sort_by_key(|cluster| cluster.first());
        let serves_all = !ending.serving.is_empty() && stored & !served == 0;
        ending.is_well = ending.faults.is_empty()
            && serves_all
            && !past.is_order_undone
            && !is_empty_beside_data;
        ending
    }

    /// Returns why this world's `ending` is worse than `other`, if it is.
    pub(super) fn shortfall(&self, ending: &Ending, other: &Ending) -> Option<String> {
        let missing = other.serving - ending.serving;
        if let Some(fault) = ending.faults.first().filter(|_| other.faults.is_empty()) {
            return Some(format!("{fault:?}"));
        }
        if !other.is_well || (ending.is_well && missing.is_empty()) {
            return None;
        }
        // A member without a leader mostly waits for another one that does not start.
        let stuck = missing.iter().min_by_key(|it| self.hosts[*it].process.phase == Phase::Running);
        Some(match stuck {
            Some(host) => self.condition(host),
            None if self.past.is_order_undone => "an order is undone".to_owned(),
            None => "writes are kept, but not served".to_owned(),
        })
    }

    fn condition(&self, host: usize) -> String {
        match self.hosts[host].process.phase {
            _ if self.serves(host) => "serves".to_owned(),
            Phase::Running => "has no leader".to_owned(),
            Phase::Starting | Phase::Paused if self.hosts[host].build == Build::Current => {
                format!("{:?}", current::decide(self, host).decision)
            }
            phase => format!("{phase:?}"),
        }
    }

    pub(super) fn describe(&self) -> String {
        let hosts = ALL.iter().map(|host| format!("{} {}", host + 1, self.condition(host)));
        hosts.collect::<Vec<_>>().join(", ")
    }
}

fn split(one: &Host, other: &Host) -> Fault {
    let either = |test: &dyn Fn(&Host, &Host) -> bool| test(one, other) || test(other, one);
    let lists = |a: &Host, b: &Host| !(a.disk.list.started & b.process.followers).is_empty();
    let covers = |a: &Host, b: &Host| {
        let (list, voters) = (a.disk.list, b.disk.list.voters);
        let is_its_learner =
            voters.len() == 1 && list.voters.len() > 1 && list.members.has_most_of(voters);
        list.voters.has_most_of(voters) || is_its_learner
    };
    let is_ordered = |a: &Host| a.disk.was_forced || a.disk.history.origin > History::EMPTY_ORIGIN;
    let is_ordered_copy =
        one.disk.history != other.disk.history && either(&|a, b| is_ordered(a) && lists(b, a));
    if either(&|a, b| lists(a, b) && covers(a, b)) && !is_ordered_copy {
        Fault::Split
    } else {
        Fault::SplitWithoutProof
    }
}
