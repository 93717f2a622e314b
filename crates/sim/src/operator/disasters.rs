//! The episodes in which an operator orders a new cluster. The old machines come back, and must not stop it.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use machine::Database;
use node::standby::plan::{self, Replica, Step};
use node::{FirstStart, MemberRole, Restore};
use proto::quoratepb::{StandbyRequest, StandbyStatus};
use rpc::api::method::Method;
use storage::mem::MemDisk;
use storage::{Disk, OpenMode, backend};

use super::checks::TICKS_MAX;
use super::writes::has;
use super::{Excuse, LEARNERS_MAX, MACHINES, Operator};
use crate::check::{Violation, check};
use crate::repair::harm::Files;

impl Operator<'_> {
    /// Switches off all machines but `survivors`, and gives up the writes that one of those lacks.
    fn lose_all_but(&mut self, survivors: &BTreeSet<usize>) -> Result<(), Violation> {
        self.calm();
        self.copies.clear();
        for survivor in survivors {
            let kept = self.supervisor.cluster.clients.kept.clone();
            let process = self.supervisor.cluster.process(*survivor)?;
            let count = kept.iter().take_while(|key| has(process, key)).count();
            self.supervisor.cluster.clients.keep_only(count);
        }
        (0..MACHINES).filter(|it| !survivors.contains(it)).for_each(|machine| self.retire(machine));
        Ok(())
    }

    /// Restores a snapshot of `source` on some or all voters. The others start empty, or with their old files.
    pub(super) fn restore(&mut self, source: usize) -> Result<(), Violation> {
        let (old, mut voters) = (self.members(), self.voters.clone());
        let count = self.supervisor.cluster.clients.kept.len();
        self.calm();
        self.await_commit(source)?;
        let snapshot =
            self.save(source).map_err(|error| Violation(format!("no snapshot: {error}")))?;
        self.lose_all_but(&BTreeSet::new())?;
        self.supervisor.cluster.clients.keep_only(count);
        if self.rng.chance(30) {
            voters = [source].into();
        }
        self.voters.clone_from(&voters);
        let are_others_empty = self.rng.chance(50);
        let least = if are_others_empty { (voters.len() / 2).max(1) } else { voters.len() / 2 + 1 };
        let restored = self.rng.pick(&[least, voters.len()]);
        for (number, voter) in voters.iter().copied().enumerate() {
            self.config(voter).site.role = MemberRole::Ordinary;
            self.name_members(voter, &voters, FirstStart::Forms);
            if number < restored || are_others_empty {
                self.mount(voter, &Files::new())?;
            }
            if number < restored {
                let member = &self.supervisor.cluster.members[voter];
                let node::Config { data_dir, name, bootstrap: cluster, .. } = &member.config;
                let request = Restore {
                    snapshot: &snapshot,
                    data_dir,
                    wal_dir: None,
                    name,
                    cluster,
                    revision_bump: 0,
                };
                node::restore(&member.disk.mount(), &request, &mut |_, _| {})
                    .map_err(|error| Violation(format!("no restore: {error}")))?;
            }
            self.start(voter);
            self.wait(6)?;
        }
        self.mend()?;
        self.serves()?;
        self.bring_back(&(&old - &voters))
    }

    fn save(&mut self, source: usize) -> Result<Database, Box<dyn std::error::Error>> {
        let (disk, path): (Arc<dyn Disk>, _) = (Arc::new(MemDisk::new()), Path::new("./saved"));
        let snapshot = self.supervisor.cluster.process(source)?.node.reader().snapshot()?;
        snapshot.image()?.write_to(&*disk, path, &mut |_, _| {})?;
        Ok(Database::open(&disk, (path, path), OpenMode::Read, backend::Options::default())?)
    }

    /// Lets machines of the old cluster run for a while, without clients.
    fn bring_back(&mut self, old: &BTreeSet<usize>) -> Result<(), Violation> {
        for machine in old {
            self.start(*machine);
        }
        self.wait(60)?;
        self.heals()?;
        for machine in old {
            self.stop(*machine);
        }
        Ok(())
    }

    /// Goes on with one voter, adds the others again, and restarts the first with the flag left in.
    pub(super) fn force(&mut self, survivor: usize) -> Result<(), Violation> {
        let (old, lost) = (&self.members() - &[survivor].into(), &self.voters - &[survivor].into());
        self.lose_all_but(&[survivor].into())?;
        self.start_forced(survivor)?;
        self.heals()?;
        self.bring_back(&old)?;
        self.copies.push((survivor, self.files(survivor)?));
        // A template gives the flag to all members.
        let is_flag_everywhere = self.rng.chance(50);
        for voter in lost.into_iter().take(2) {
            self.voters.insert(voter);
            if is_flag_everywhere {
                self.mount(voter, &Files::new())?;
                self.config(voter).forces_new_cluster = true;
                self.name_members(voter, &self.voters.clone(), FirstStart::Forms);
                self.start(voter);
            } else {
                self.add(voter)?;
            }
            self.mend()?;
        }
        self.supervisor.end(survivor);
        self.heals()?;
        self.config(survivor).forces_new_cluster = false;
        Ok(())
    }

    /// Promotes the replicas, perhaps without one. Then the old region returns, and a new voter loses its disk.
    pub(super) fn promote(&mut self) -> Result<(), Violation> {
        let (old, mut replicas) = (self.voters.clone(), self.replicas.clone());
        let left_out =
            if replicas.len() > 1 && self.rng.chance(60) { replicas.pop_last() } else { None };
        self.lose_all_but(&replicas)?;
        for replica in &replicas {
            let machine = &mut self.config(*replica).machine;
            (machine.learners_max, machine.quota_bytes) = (LEARNERS_MAX, 0);
        }
        self.supervisor.cut_percent = self.rng.pick(&[0, 30]);
        self.run_promotion(left_out)?;
        self.voters = std::mem::take(&mut self.replicas);
        self.heals()?;
        if self.rng.chance(70) {
            for voter in &replicas {
                self.config(*voter).site.role = MemberRole::Ordinary;
                self.name_members(*voter, &replicas, FirstStart::Joins);
            }
        }
        for voter in &old {
            self.start(*voter);
        }
        if let Some(left_out) = left_out {
            self.voters.insert(left_out);
            self.start(left_out);
            if self.rng.chance(50) {
                self.excuse = Some(Excuse::ReplicaApart);
                self.cut_off(replicas.clone());
                self.wait(60)?;
                self.cut_off(BTreeSet::new());
            }
            self.wait(80)?;
            self.mend()?;
        }
        self.wait(40)?;
        if self.voters.len() > 2 {
            let voter = self.any_of(&replicas);
            self.empty_volume(voter)?;
        }
        self.bring_back(&old)
    }

    /// Does what `standby promote --apply` does, until that succeeds.
    fn run_promotion(&mut self, left_out: Option<usize>) -> Result<(), Violation> {
        let machines: Vec<usize> = self.replicas.iter().copied().collect();
        let without = left_out.map(|machine| self.blank[machine].name.clone());
        let mut last = String::new();
        for _ in 0..TICKS_MAX {
            let mut replicas = Vec::new();
            for machine in &machines {
                let status = self.call::<StandbyStatus>(
                    *machine,
                    Method::StandbyStatus,
                    &StandbyRequest::default(),
                )?;
                replicas.extend(status.map(Replica::from));
            }
            if replicas.len() < machines.len() {
                continue;
            }
            let chosen = plan::choose(&replicas, without.as_deref().as_slice(), || self.rng.word());
            let (place, method, plan) =
                match chosen.and_then(|plan| Ok((plan::next_step(&replicas, &plan)?, plan))) {
                    Ok((Step::Done, _)) => return Ok(()),
                    Ok((Step::Detach(place), plan)) => (place, Method::StandbyDetach, plan),
                    Ok((Step::Promote(place), plan)) => (place, Method::StandbyPromote, plan),
                    other => {
                        last = format!("{other:?}");
                        continue;
                    }
                };
            self.call::<()>(
                machines[place],
                method,
                &StandbyRequest { plan: Some(plan), ..Default::default() },
            )?;
        }
        check(false, || {
            format!("no way out: the promotion does not finish: {last}{}", self.describe())
        })
    }
}
