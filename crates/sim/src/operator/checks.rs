//! The four checks of the operator's seeds.

use std::collections::BTreeMap;
use std::time::Duration;

use identity::Remedy;
use node::FirstStart;

use super::writes::{Write, has};
use super::{Excuse, MACHINES, Operator};
use crate::check::{Violation, check};
use crate::supervisor::Trouble;

/// Three election timeouts.
const SPLIT_MAX: Duration = Duration::from_secs(3);
/// Ticks in which members have to get on by themselves.
pub(super) const TICKS_MAX: u64 = 900;
/// Ticks for which the operator watches a member exit, and for which they watch it wait.
const REFUSAL_TICKS: u64 = 30;
const WAIT_TICKS: u64 = 300;
const REMEDIES_MAX: usize = 24;

/// When two sides have acknowledged writes, since the last change of the network.
#[derive(Debug, Default)]
pub(super) struct Split {
    /// The first and the last time, by member and by whether it was astray.
    times: BTreeMap<(usize, bool), (Duration, Duration)>,
}

impl Split {
    pub(super) fn forget(&mut self, machine: usize) {
        self.times.retain(|(member, _), _| *member != machine);
    }
}

impl Operator<'_> {
    pub(super) fn check_one_cluster(&mut self) -> Result<(), Violation> {
        let cluster = &mut self.supervisor.cluster;
        for Write { key, member, is_stray } in std::mem::take(&mut cluster.clients.new) {
            check(!is_stray || self.excuse.is_some(), || {
                format!("one cluster: {member} acknowledges {key:?} without an earlier write")
            })?;
            self.strays.extend(is_stray.then_some(key));
            let own =
                self.split.times.entry((member, is_stray)).or_insert((cluster.now, cluster.now));
            own.1 = cluster.now;
            let began = own.0;
            for ((other, is_other_stray), (first, last)) in &self.split.times {
                let is_rival = *is_other_stray != is_stray && cluster.is_connected(member, *other);
                check(
                    !is_rival || *other == member || *last <= began.max(*first) + SPLIT_MAX,
                    || format!("one cluster: {member} and {other} go on with different histories"),
                )?;
            }
        }
        Ok(())
    }

    /// Checks that the members' own files still have the writes that the cluster lacks. The next repair would delete those
    /// that were set aside. After this, the operator gives these writes up.
    pub(super) fn check_strays(&mut self) -> Result<(), Violation> {
        let mut strays = std::mem::take(&mut self.strays);
        for machine in 0..MACHINES {
            if strays.is_empty() {
                break;
            }
            for (_, bytes) in self.files(machine)?.iter().filter(|(path, _)| {
                path.starts_with("member/snap") || path.starts_with("member/wal")
            }) {
                let text = String::from_utf8_lossy(bytes);
                strays.retain(|key| !text.contains(&*String::from_utf8_lossy(key)));
            }
        }
        check(strays.is_empty(), || format!("nothing destroyed: no member has {strays:?}"))
    }

    /// Checks that the cluster takes writes.
    pub(super) fn serves(&mut self) -> Result<(), Violation> {
        let clients = &mut self.supervisor.cluster.clients;
        let before = clients.kept.len();
        clients.keep_only(before);
        let serves =
            self.until(TICKS_MAX, |it| it.supervisor.cluster.clients.kept.len() > before)?;
        check(serves, || format!("no harm: the cluster is down: {}", self.describe()))
    }

    /// Checks that the cluster becomes full without any remedy, except for a member that has used up its repairs of the day.
    pub(super) fn heals(&mut self) -> Result<(), Violation> {
        self.calm();
        self.serves()?;
        let at_limit = |it: &Self| {
            it.members()
                .into_iter()
                .find(|machine| matches!(it.advice(*machine), Some((Remedy::Replace, _))))
        };
        self.until(TICKS_MAX, |it| it.is_full() || at_limit(it).is_some())?;
        if let Some(machine) = at_limit(self) {
            self.follow(machine, Remedy::Replace)?;
            self.until(TICKS_MAX, Self::is_full)?;
        }
        check(self.is_full(), || format!("no harm: a member stays out: {}", self.describe()))?;
        self.check_kept()
    }

    /// Follows the remedies until the cluster is full.
    pub(super) fn mend(&mut self) -> Result<(), Violation> {
        self.calm();
        let mut stuck_for = [0; MACHINES];
        let (mut remedies, mut idle) = (0, 0);
        while !self.is_full() {
            check(idle < TICKS_MAX && remedies < REMEDIES_MAX, || {
                format!("no way out: {}", self.describe())
            })?;
            self.tick()?;
            idle += 1;
            for machine in self.members() {
                let advice = self.advice(machine);
                stuck_for[machine] = if advice.is_some() { stuck_for[machine] + 1 } else { 0 };
                if let Some((remedy, _)) = advice.filter(|(_, ticks)| stuck_for[machine] > *ticks) {
                    self.follow(machine, remedy)?;
                    (stuck_for, remedies, idle) = ([0; MACHINES], remedies + 1, 0);
                }
            }
        }
        self.check_kept()
    }

    /// Returns what a member advises, and after how many ticks the operator believes it.
    fn advice(&self, machine: usize) -> Option<(Remedy, u64)> {
        match self.supervisor.troubles.get(&machine) {
            Some(Trouble::Refused(refused)) => Some((refused.remedy, REFUSAL_TICKS)),
            Some(Trouble::Waits(refused)) => Some((refused.remedy, WAIT_TICKS)),
            Some(Trouble::Removed) => Some((Remedy::AddAgain, REFUSAL_TICKS)),
            // A member of another history says so in its log.
            None => {
                let own = self.process(machine)?.node.status();
                let theirs = self.process(self.endpoint()?)?.node.status().lineage();
                (own.leader() == 0 && own.lineage().contradicts(theirs))
                    .then_some((Remedy::AddAgain, WAIT_TICKS))
            }
        }
    }

    fn follow(&mut self, machine: usize, remedy: Remedy) -> Result<(), Violation> {
        self.note(&remedy);
        if remedy == Remedy::AddAgain && self.voters.len() > 2 && self.rng.chance(50) {
            // The supervisor keeps starting the member meanwhile.
            self.remove(machine)?;
            self.wait(40)?;
        }
        self.stop(machine);
        match remedy {
            Remedy::Replace => self.order_replacement(machine)?,
            Remedy::AddAgain => {
                self.regain_majority(machine)?;
                self.remove(machine)?;
                return self.add(machine);
            }
            Remedy::NameMembers => {
                let members = self.endpoint().map_or_else(|| self.members(), |_| self.listed());
                self.name_members(machine, &members, FirstStart::Joins);
            }
            Remedy::RemoveForce => self.config(machine).forces_new_cluster = false,
            Remedy::MendDisk => self.supervisor.cluster.members[machine].disk.disarm(),
            // The episodes that lose a majority recover it themselves.
            Remedy::RecoverMajority => {}
        }
        self.start(machine);
        Ok(())
    }

    /// Of two voters, one may have kept its id on an empty disk, so that its own volume is an old copy now. As with etcd, the
    /// other has to go on alone.
    fn regain_majority(&mut self, lost: usize) -> Result<(), Violation> {
        let others = &self.voters - &[lost].into();
        if self.excuse == Some(Excuse::FoundersApart) && self.voters.len() == 2 && others.len() == 1
        {
            let survivor = self.any_of(&others);
            self.start_forced(survivor)?;
            self.serves()?;
            self.config(survivor).forces_new_cluster = false;
            self.copies.clear();
        }
        Ok(())
    }

    /// Ends the faults in the background.
    pub(super) fn calm(&mut self) {
        (self.kill_permille, self.supervisor.cut_percent) = (0, 0);
    }

    /// Returns whether all members are ready, have the last write, and list each other in their roles.
    fn is_full(&self) -> bool {
        let (members, last) = (self.members(), self.supervisor.cluster.clients.kept.last());
        members.iter().all(|machine| self.is_ready(*machine))
            && members.iter().filter_map(|machine| self.process(*machine)).all(|process| {
                let list = process.node.machine().membership();
                let is_listed = |machine: &usize| {
                    let listed = list.member(self.supervisor.cluster.members[*machine].id);
                    listed.is_some_and(|it| {
                        it.has_started() && it.is_learner == self.replicas.contains(machine)
                    })
                };
                list.members().len() == members.len()
                    && members.iter().all(is_listed)
                    && last.is_some_and(|key| has(process, key))
            })
    }

    fn check_kept(&mut self) -> Result<(), Violation> {
        self.check_strays()?;
        (self.excuse, self.split) = (None, Split::default());
        // Acknowledgments at different members need not come in the order of the log.
        let kept = self.supervisor.cluster.clients.kept.clone();
        let has_all = |it: &Self, machine| {
            it.process(machine).is_some_and(|it| kept.iter().rev().all(|key| has(it, key)))
        };
        for machine in self.members() {
            let is_whole = self.until(100, |it| has_all(it, machine))?;
            check(is_whole, || {
                format!("nothing destroyed: {machine} lacks an acknowledged write")
            })?;
        }
        Ok(())
    }

    pub(super) fn describe(&self) -> String {
        let describe = |machine: &usize| {
            let state = crate::repair::describe(&self.supervisor.cluster.members[*machine]);
            format!("\n  {machine}: {state}; {:?}", self.supervisor.troubles.get(machine))
        };
        self.members().iter().map(describe).collect()
    }
}
