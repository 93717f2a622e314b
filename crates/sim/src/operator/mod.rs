//! Seeds in which an operator runs a cluster and makes mistakes (`docs/decisions/0023-one-decision-per-start.md`).
//!
//! A seed forms a cluster, and draws some episodes and disasters. After each, the operator follows the remedies that
//! the members name, with the commands of the manual. Processes are killed, power fails and messages are lost meanwhile.
//!
//! | check | |
//! |---|---|
//! | one cluster | A member acknowledges a write apart from the cluster only in a case that cannot be decided, and for at most three election timeouts beside a member that it reaches |
//! | nothing destroyed | The cluster has all its writes, and some file has each of the others |
//! | no harm | The cluster serves where etcd would, and a corrected mistake needs no remedy |
//! | a way out | The remedies lead to a full cluster |

mod checks;
mod commands;
mod disasters;
mod episodes;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use machine::membership::Version;
use node::{AutoRepair, Config, Event, FirstStart};

use self::checks::Split;
use self::writes::Writes;
use crate::check::Violation;
use crate::cluster::Process;
use crate::history::Trace;
use crate::lasting::Plan;
use crate::repair::harm::Files;
use crate::rng::Rng;
use crate::rounds::Rounds;
use crate::scenario::url_of;
use crate::serving_thread::Asker;
use crate::supervisor::{Supervisor, Trouble};

/// The last one is for clones.
const MACHINES: usize = 10;
const LEARNERS_MAX: usize = 4;
const EPISODES: usize = 3;

/// Returns whether `seed` has an operator instead of the usual scenario.
pub fn is_in(seed: u64) -> bool {
    let is_taken =
        Plan::of(seed).is_some() || crate::repair::is_in(seed) || crate::sites::is_in(seed);
    !is_taken && Rng::new(seed).fork(31).chance(12)
}

/// How often each episode and each remedy has come up.
pub type Counts = BTreeMap<String, u64>;

/// Runs the cluster of `seed`.
pub fn run(seed: u64, trace: &mut Trace) -> Result<Counts, Violation> {
    let mut operator = Operator::new(seed, trace);
    operator.form()?;
    for _ in 0..EPISODES {
        operator.run_episode()?;
    }
    Ok(operator.counts)
}

/// A case of the decision record in which a member cannot know better. In its third case, clients lose the old addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Excuse {
    /// Empty founders reach no member with the data.
    FoundersApart,
    /// A member is put back to a copy in which it is the only voter.
    OldCopy,
    /// A replica reaches no promoted member.
    ReplicaApart,
}

struct Operator<'a> {
    supervisor: Supervisor<'a, Writes>,
    rng: Rng,
    /// Whether a tool rewrites the settings, as `kubeadm upgrade` does.
    rewrites_settings: bool,
    /// The settings of each machine as it is delivered.
    blank: Vec<Config>,
    /// The machines that the cluster is meant to have.
    voters: BTreeSet<usize>,
    replicas: BTreeSet<usize>,
    /// Those whose addresses clients have.
    addresses: BTreeSet<usize>,
    /// Those that have had `--force-new-cluster` from the operator.
    forced: BTreeSet<usize>,
    /// Earlier files of members, since the last disaster.
    copies: Vec<(usize, Files)>,
    /// Writes that were acknowledged apart from the cluster, and that the operator has not given up.
    strays: Vec<Bytes>,
    excuse: Option<Excuse>,
    split: Split,
    /// The chance of a kill in each tick, per thousand.
    kill_permille: u64,
    counts: Counts,
}

impl<'a> Operator<'a> {
    fn new(seed: u64, trace: &'a mut Trace) -> Self {
        let mut rng = Rng::new(seed).fork(32);
        let mut cluster = Rounds::new(seed, MACHINES, Writes::new(rng.fork(1)), trace);
        let mode =
            rng.pick(&[AutoRepair::Off, AutoRepair::Data, AutoRepair::Full, AutoRepair::Full]);
        cluster.note(|| format!("--auto-repair={mode:?}"));
        for (number, member) in (1..).zip(&mut cluster.members) {
            let config = &mut member.config;
            (config.repair.mode, config.repair.peer_urls) = (mode, vec![url_of(number)]);
            config.repair.listen_time = config.raft.election_timeout();
            (config.machine.learners_max, config.proposals) =
                (LEARNERS_MAX, node::Limits::default());
            // Other seeds test the backend. Here it would only take most of the time.
            (config.backend.scrub_interval, config.backend.options.training_bytes) = (None, 0);
            (config.backend.commit_interval, config.backend.commit_bytes) =
                (Duration::from_secs(10), 4 << 20);
            config.backend.checkpoint_interval = Duration::from_mins(1);
            (config.machine.tail_bytes_max, config.snapshots.count) =
                (64 << 20, config.snapshots.count.max(60));
            config.wal.segment_bytes = 32 << 10;
        }
        (cluster.settings.corruption, cluster.settings.options.v2) = (None, false);
        cluster.settings.options.learners_max = LEARNERS_MAX;
        let blank = cluster.members.iter().map(|it| it.config.clone()).collect();
        let mut supervisor = Supervisor::new(cluster);
        supervisor.held = (0..MACHINES).collect();
        let (voters, replicas, addresses, copies, strays, split, counts) = Default::default();
        Self {
            supervisor,
            rng,
            rewrites_settings: Rng::new(seed).fork(33).chance(30),
            blank,
            voters,
            replicas,
            addresses,
            forced: BTreeSet::new(),
            copies,
            strays,
            excuse: None,
            split,
            kill_permille: 0,
            counts,
        }
    }

    /// Forms the cluster at once, or grows it.
    fn form(&mut self) -> Result<(), Violation> {
        let size = self.rng.pick(&[1, 2, 3, 3, 3, 3, 4, 5]);
        let at_once = self.rng.pick(&[1, 1, size, size.min(3)]);
        self.voters = (0..at_once).collect();
        for machine in 0..at_once {
            self.name_members(machine, &self.voters.clone(), FirstStart::Forms);
            self.start(machine);
            self.linger(15)?;
        }
        self.heals()?;
        self.copies.push((0, self.files(0)?));
        let replicas = self.rng.pick(&[0, 0, 0, 1, 2, 3]);
        for machine in at_once..size + replicas {
            if machine < size { &mut self.voters } else { &mut self.replicas }.insert(machine);
            self.add(machine)?;
            self.heals()?;
        }
        Ok(())
    }

    fn note(&mut self, what: &impl std::fmt::Debug) {
        *self.counts.entry(format!("{what:?}")).or_default() += 1;
        let (voters, replicas) = (&self.voters, &self.replicas);
        self.supervisor
            .cluster
            .note(|| format!("== {what:?}; voters {voters:?}, replicas {replicas:?}"));
    }

    fn mode(&self) -> AutoRepair {
        self.blank[0].repair.mode
    }

    fn members(&self) -> BTreeSet<usize> {
        &self.voters | &self.replicas
    }

    fn any_of(&mut self, machines: &BTreeSet<usize>) -> usize {
        self.rng.pick(&machines.iter().copied().collect::<Vec<_>>())
    }

    fn config(&mut self, machine: usize) -> &mut Config {
        &mut self.supervisor.cluster.members[machine].config
    }

    fn process(&self, machine: usize) -> Option<&Process> {
        self.supervisor.cluster.members[machine].process.as_ref()
    }

    /// Returns whether a member has sent `READY=1`.
    fn is_ready(&self, machine: usize) -> bool {
        let status = self.process(machine).map(|it| it.node.status());
        status.is_some_and(|it| it.is_announced() && !it.awaits_vote())
    }

    fn wait(&mut self, ticks: u64) -> Result<(), Violation> {
        (0..ticks).try_for_each(|_| self.tick())
    }

    /// Waits for fewer than `ticks`.
    fn linger(&mut self, ticks: u64) -> Result<(), Violation> {
        let ticks = self.rng.below(ticks);
        self.wait(ticks)
    }

    /// Returns whether `is_done` holds within `ticks`.
    fn until(&mut self, ticks: u64, is_done: impl Fn(&Self) -> bool) -> Result<bool, Violation> {
        for _ in 0..ticks {
            if is_done(self) {
                return Ok(true);
            }
            self.tick()?;
        }
        Ok(is_done(self))
    }

    fn tick(&mut self) -> Result<(), Violation> {
        if self.rng.below(1000) < self.kill_permille {
            let machine = self.any_of(&self.members());
            self.supervisor.end(machine);
            self.split = Split::default();
        }
        let cluster = &mut self.supervisor.cluster;
        for machine in self.addresses.iter().copied().filter(|_| self.rng.chance(8)) {
            let Some(process) = &cluster.members[machine].process else { continue };
            let status = process.node.status();
            if status.is_announced() && !status.is_plain_learner() {
                let put = cluster.clients.put(process);
                cluster.give(machine, put)?;
            }
            if status.is_leader() {
                cluster
                    .give(machine, Event::PeerVersions { lowest: Some(Version::new(3, 7, 0)) })?;
            }
        }
        self.pass_member_requests();
        self.supervisor.tick()?;
        for machine in std::mem::take(&mut self.supervisor.cluster.clients.exited) {
            self.supervisor.troubles.insert(machine, Trouble::Removed);
        }
        self.check_one_cluster()
    }

    /// Hands each request of a member to the peer that it asks.
    fn pass_member_requests(&mut self) {
        for (from, asked) in std::mem::take(&mut self.supervisor.cluster.clients.requests) {
            let listed = self
                .process(from)
                .and_then(|it| it.node.machine().membership().member(asked.member));
            if let Some(to) =
                listed.and_then(|it| self.supervisor.reach(from, it.peer_urls.first()?))
            {
                to.serving.serve_member(asked.request, Asker { member: from, reply: asked.reply });
            }
        }
    }
}
