//! An operator who does what the members' messages say.

use super::current;
use super::steps::{Action, Step};
use super::world::{ALL, Hosts, Phase, Token, World};
use crate::{Decision, Remedy};

const REMEDIES_MAX: usize = 16;

impl World {
    /// Returns whether the remedies make all `wanted` hosts serve, without a new fault.
    pub(super) fn has_way_out(mut self, wanted: Hosts) -> bool {
        for _ in 0..REMEDIES_MAX {
            let out = wanted.iter().filter(|host| !self.serves(*host));
            let Some(host) = out.min_by_key(|it| self.hosts[*it].process.phase == Phase::Running)
            else {
                return self.ending().faults.iter().all(|fault| self.excuse_for(*fault).is_some());
            };
            self.follow(host);
        }
        false
    }

    /// Returns whether a new token lets each refused lone founder serve, as its message says.
    pub(super) fn obeys_new_token(&self) -> bool {
        ALL.iter().all(|host| {
            let own = &self.hosts[host];
            let is_founder = own.flags.initial.len() == 1 && !own.flags.is_existing;
            if !is_founder || own.disk.id != 0 || own.process.phase != Phase::Starting {
                return true;
            }
            let mut world = *self;
            world.swap(Hosts::only(host), |_, own| own.flags.token = Token::Spare);
            world.settle();
            world.hosts[host].process.followers == Hosts::only(host)
        })
    }

    fn advice(&self, host: usize) -> Remedy {
        // The warning of a member without a leader and the errors of a lookup advise the same.
        if matches!(self.hosts[host].process.phase, Phase::Starting | Phase::Paused)
            && let Decision::Wait(reason) | Decision::Refuse(reason) =
                current::decide(self, host).decision
        {
            return reason.remedy();
        }
        Remedy::AddAgain
    }

    fn follow(&mut self, host: usize) {
        let hosts = Hosts::only(host);
        match (self.advice(host), self.main_leader(host)) {
            (Remedy::RecoverMajority, _) | (_, None) => self.recover_majority(host),
            (Remedy::AddAgain, _) => drop(self.take(Step(Action::Add, hosts))),
            (Remedy::NameMembers, Some(leader)) => {
                let members = self.hosts[leader].disk.list.members.with(host);
                let flags = self.hosts[host].flags;
                if flags.is_existing && flags.initial == members {
                    // The rest of the advice: stop the cluster that is obsolete.
                    let others = (ALL - self.hosts[leader].process.followers).without(host);
                    others.iter().for_each(|other| self.halt(other, Phase::Stopped));
                }
                self.swap(hosts, |_, own| {
                    (own.flags.initial, own.flags.is_existing) = (members, true)
                });
                self.settle();
            }
            (Remedy::RemoveForce, _) => {
                self.swap(hosts, |_, own| own.flags.forces = false);
                self.settle();
            }
            (other, _) => unreachable!("no host has a cause for {other:?}"),
        }
    }

    /// Stops all members, and forces the one with the newest data, or else restores the backup.
    fn recover_majority(&mut self, host: usize) {
        ALL.iter().for_each(|host| self.halt(host, Phase::Stopped));
        let newest = ALL.iter().max_by_key(|it| self.hosts[*it].disk.log.writes).unwrap_or(host);
        if !self.take(Step(Action::Force, Hosts::only(newest))) {
            self.take(Step(Action::RestoreAlone, Hosts::only(host)));
            self.switch_on(host);
        }
    }
}
