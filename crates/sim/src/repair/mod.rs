//! Seeds with damage, which members have to repair by themselves while other faults go on.
//!
//! A member that rejoins changes its id, and one that refills loses applied entries; the model of [`crate::world`] follows
//! neither. So these seeds run the simpler cluster of `rounds.rs`. Checked all the time: no acknowledged write is lost,
//! no wrong value is served, no id votes twice in a term or forgets what it has promised, and no alarm is raised. While at
//! most a minority is harmed, all voters are back in a bounded time. With a majority harmed, no new cluster forms.

mod clients;
pub(crate) mod harm;
#[cfg(test)]
mod sweep;

use std::collections::BTreeSet;
use std::time::Duration;

use node::AutoRepair;
use node::repair::Refusal;

pub(crate) use self::clients::Ledger;
use self::harm::{Files, Harm};
use crate::check::{Violation, check};
use crate::cluster::Member;
use crate::history::Trace;
use crate::lasting::Plan;
use crate::rng::Rng;
use crate::rounds::Rounds;
use crate::scenario::{Isolation, url_of};
use crate::supervisor::{Supervisor, Trouble};

/// Ticks in which all voters have to be back for each harmed one, after the last fault.
const REPAIR_TICKS_MAX: usize = 600;

/// What has happened in seeds with damage.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    /// Members whose files were damaged.
    pub harmed: u64,
    /// Copies that were installed.
    pub refills: u64,
    /// Starts under a new id.
    pub rejoins: u64,
    /// Power cuts during a repair or the start after it.
    pub interrupted: u64,
}

impl Counts {
    /// Adds those of another seed.
    pub fn add(&mut self, other: Self) {
        self.harmed += other.harmed;
        self.refills += other.refills;
        self.rejoins += other.rejoins;
        self.interrupted += other.interrupted;
    }
}

/// Returns whether `seed` has damage instead of the usual scenario.
pub fn is_in(seed: u64) -> bool {
    Plan::of(seed).is_none() && Rng::new(seed).fork(13).chance(15)
}

/// Runs the cluster of `seed`.
pub fn run(seed: u64, trace: &mut Trace) -> Result<Counts, Violation> {
    let mut rng = Rng::new(seed).fork(14);
    let size = rng.pick(&[3, 3, 3, 5]);
    let mut drill = Drill::new(cluster(seed, size, trace), rng);
    drill.wait_until_whole()?;
    let old = drill.files()?;
    drill.work(40)?;
    for _ in 0..2 {
        drill.harm_minority(&old)?;
        if drill.wait_until_whole()? == Outcome::NeedsOperator {
            return Ok(drill.supervisor.counts);
        }
    }
    if drill.rng.chance(25) {
        drill.wipe_majority()?;
    }
    Ok(drill.supervisor.counts)
}

/// Runs a cluster in which a member loses its disk, and loses it again once its rejoin is approved. Few seeds get there by chance.
pub fn lose_approval(seed: u64, trace: &mut Trace) -> Result<(), Violation> {
    let mut drill = Drill::new(cluster(seed, 3, trace), Rng::new(seed).fork(14));
    drill.wait_until_whole()?;
    let old = drill.files()?;
    drill.strike(0, Harm::DiskWiped, &old[0])?;
    for _ in 0..REPAIR_TICKS_MAX {
        drill.work(1)?;
        if drill.supervisor.approved.remove(&0) {
            let ticks = drill.rng.index(8);
            drill.work(ticks)?;
            drill.forgetful.insert(0);
            drill.strike(0, Harm::DiskWiped, &old[0])?;
            return drill.wait_until_whole().map(drop);
        }
    }
    Err(Violation("the rejoin is never approved".to_owned()))
}

pub(crate) fn cluster(seed: u64, size: usize, trace: &mut Trace) -> Rounds<'_, Ledger> {
    let mut cluster = Rounds::new(seed, size, Ledger::new(Rng::new(seed).fork(15)), trace);
    for (number, Member { config, .. }) in (1..).zip(&mut cluster.members) {
        (config.repair.mode, config.repair.peer_urls) = (AutoRepair::Full, vec![url_of(number)]);
        config.machine.learners_max = cluster.settings.options.learners_max;
        config.proposals = node::Limits::default();
        config.backend.scrub_interval = Some(Duration::from_secs(3));
        config.backend.options.step_bytes = config.backend.options.step_bytes.max(64 << 10);
        // Frequent commits would only take most of the run's time.
        config.backend.commit_interval =
            config.backend.commit_interval.max(Duration::from_millis(500));
        config.backend.checkpoint_interval =
            config.backend.checkpoint_interval.max(Duration::from_secs(3));
        config.backend.commit_bytes = config.backend.commit_bytes.max(8 << 10);
    }
    cluster.settings.corruption = None;
    cluster
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Whole,
    /// See [`Drill::needs_operator`].
    NeedsOperator,
}

struct Drill<'a> {
    supervisor: Supervisor<'a, Ledger>,
    /// Members that have lost the approval of their rejoin with their disk. The others cannot tell them from removed members.
    forgetful: BTreeSet<usize>,
    rng: Rng,
    size: usize,
}

impl<'a> Drill<'a> {
    fn new(cluster: Rounds<'a, Ledger>, rng: Rng) -> Self {
        let size = cluster.members.len();
        Self { supervisor: Supervisor::new(cluster), forgetful: BTreeSet::new(), rng, size }
    }

    /// Returns whether only an operator can bring a member back: it has lost its approval, and the peer that removed it has
    /// stopped before it added the learner.
    fn needs_operator(&self) -> bool {
        let processes =
            self.supervisor.cluster.members.iter().filter_map(|member| member.process.as_ref());
        self.forgetful.iter().any(|member| {
            let urls = [url_of(*member as u64 + 1)];
            processes.clone().all(|it| it.node.machine().membership().member_at(&urls).is_none())
        })
    }

    fn check_starts(&mut self) -> Result<(), Violation> {
        self.forgetful.retain(|member| self.supervisor.cluster.members[*member].process.is_none());
        for (member, trouble) in &self.supervisor.troubles {
            let is_expected = match trouble {
                Trouble::Waits(_) => true,
                // It has asked between its removal and the addition of its learner. It exits, and is started again.
                Trouble::Refused(refused) => {
                    self.forgetful.contains(member)
                        && refused.text.contains(&Refusal::NoMember.to_string())
                }
                Trouble::Removed => false,
            };
            check(is_expected, || format!("{member} does not start: {trouble:?}"))?;
        }
        Ok(())
    }

    /// Lets clients work for some ticks.
    fn work(&mut self, ticks: usize) -> Result<(), Violation> {
        for _ in 0..ticks {
            let (cluster, member) = (&mut self.supervisor.cluster, self.rng.index(self.size));
            if let Some(process) =
                cluster.members[member].process.as_ref().filter(|_| self.rng.chance(50))
            {
                let call = cluster.clients.call(process);
                cluster.give(member, call)?;
            }
            self.supervisor.tick()?;
            self.check_starts()?;
        }
        Ok(())
    }

    fn files(&self) -> Result<Vec<Files>, Violation> {
        let files = self.supervisor.cluster.members.iter().map(harm::read);
        files.collect::<Result<_, _>>().map_err(|error| Violation(error.to_string()))
    }

    fn strike(&mut self, member: usize, harm: Harm, old: &Files) -> Result<(), Violation> {
        let process = self.supervisor.cluster.members[member].process.as_ref();
        let applied = process.map_or(0, |process| process.node.reader().durable_index());
        self.supervisor.end(member);
        self.supervisor.counts.harmed += 1;
        let mut files = self.files()?;
        let cluster = &mut self.supervisor.cluster;
        cluster.note(|| format!("{harm:?} at {member}"));
        let mut own = std::mem::take(&mut files[member]);
        harm.strike(&mut own, [old, &files[(member + 1) % self.size]], applied, &mut self.rng);
        cluster.clients.harmed.insert(member);
        harm::write(&mut cluster.members[member], &own)
            .map_err(|error| Violation(error.to_string()))
    }

    /// Damages a minority, and injects other faults while it repairs itself.
    fn harm_minority(&mut self, old: &[Files]) -> Result<(), Violation> {
        let first = self.rng.index(self.size);
        for place in first..=first + self.rng.index(self.size / 2) {
            let member = place % self.size;
            let harm = self.rng.pick(&Harm::ALL);
            self.strike(member, harm, &old[member])?;
        }
        self.supervisor.cut_percent = self.rng.pick(&[0, 10, 40]);
        let mut may_strike_again = self.rng.chance(20);
        for _ in 0..self.rng.below(7) {
            let ticks = self.rng.pick(&[1, 2, 3, 5, 20, 35, 60]);
            self.work(ticks)?;
            let any = self.rng.index(self.size);
            match self.rng.below(5) {
                _ if may_strike_again && self.supervisor.is_repairing(first) => {
                    may_strike_again = false;
                    self.forgetful.extend(self.supervisor.approved.take(&first));
                    self.strike(first, Harm::DiskWiped, &old[first])?;
                }
                0 => self.supervisor.end(first),
                1 | 2 => self.supervisor.end(any),
                3 => {
                    let isolation =
                        self.rng.pick(&[Isolation::Whole, Isolation::Deaf, Isolation::Mute]);
                    self.supervisor.cluster.isolated = Some((any, isolation));
                }
                _ => self.supervisor.cluster.isolated = None,
            }
        }
        (self.supervisor.cut_percent, self.supervisor.cluster.isolated) = (0, None);
        Ok(())
    }

    /// Waits until all members vote and serve, and have scrubbed their databases.
    fn wait_until_whole(&mut self) -> Result<Outcome, Violation> {
        let size = self.size;
        let is_whole = |member: &Member| {
            member.process.as_ref().is_some_and(|process| {
                let (status, membership) =
                    (process.node.status(), process.node.machine().membership());
                let voters =
                    membership.members().filter(|it| !it.is_learner && it.has_started()).count();
                let is_voter = membership.member(member.id).is_some_and(|own| !own.is_learner);
                status.is_announced()
                    && is_voter
                    && voters == size
                    && process.node.reader().stats().scrubs > 0
            })
        };
        for _ in 0..REPAIR_TICKS_MAX * self.supervisor.cluster.clients.harmed.len().max(1) {
            self.work(1)?;
            let Rounds { members, clients, .. } = &mut self.supervisor.cluster;
            if !members.iter().all(is_whole) {
                clients.served.clear();
            } else if !clients.harmed.is_subset(&clients.served) {
                for member in clients.harmed.clone() {
                    let cluster = &mut self.supervisor.cluster;
                    let call = cluster.members[member]
                        .process
                        .as_ref()
                        .map(|process| cluster.clients.call(process));
                    call.map_or(Ok(()), |call| cluster.give(member, call))?;
                }
            } else {
                // A page that only a commit reads may still be damaged, so a member stays suspect.
                return Ok(Outcome::Whole);
            }
        }
        if self.needs_operator() {
            self.supervisor.cluster.note(|| "a member needs an operator".to_owned());
            return Ok(Outcome::NeedsOperator);
        }
        let states: Vec<String> = self.supervisor.cluster.members.iter().map(describe).collect();
        Err(Violation(format!("not all members are back, and serve: {}", states.join("; "))))
    }

    /// Empties the disks of a majority while the others are down. It has to wait, also after they have returned.
    fn wipe_majority(&mut self) -> Result<(), Violation> {
        let (wiped, kept) = (0..=self.size / 2, self.size / 2 + 1..self.size);
        for member in kept.clone() {
            self.supervisor.end(member);
        }
        self.supervisor.held = kept.collect();
        wiped.clone().try_for_each(|member| self.strike(member, Harm::DiskWiped, &Files::new()))?;
        for _ in 0..3 {
            self.work(30)?;
            let has_node = wiped
                .clone()
                .any(|member| self.supervisor.cluster.members[member].process.is_some());
            check(!has_node, || {
                "a member starts without data beside a minority that has it".to_owned()
            })?;
            self.supervisor.held.clear();
            self.supervisor.end(self.rng.index(self.size));
        }
        Ok(())
    }
}

pub(crate) fn describe(member: &Member) -> String {
    let Some(process) = &member.process else { return format!("{:x} does not run", member.id) };
    let (status, membership) = (process.node.status(), process.node.machine().membership());
    format!(
        "{:x} follows {:x}, has applied {}, is announced: {}, knows {} voters, has {} scrubs",
        member.id,
        status.leader(),
        status.applied_index(),
        status.is_announced(),
        membership.members().filter(|it| !it.is_learner).count(),
        process.node.reader().stats().scrubs
    )
}
