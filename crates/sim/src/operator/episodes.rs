//! The ordinary work of an operator, and the mistakes in it. Each episode begins and ends with a full cluster.

use std::collections::{BTreeMap, BTreeSet};

use node::{AutoRepair, FirstStart, Stop};
use proto::etcdserverpb::MemberRemoveRequest;
use rpc::api::method::Method;
use storage::{Fault, remedy};

use super::checks::TICKS_MAX;
use super::{Excuse, MACHINES, Operator};
use crate::check::{Violation, check};
use crate::disk::DiskFault;
use crate::repair::harm::{Files, Harm};
use crate::rounds::FULL_DISK_BYTES;
use crate::supervisor::Trouble;

#[derive(Debug, Clone, Copy)]
enum Episode {
    Add,
    Remove,
    ExchangeMachine,
    MemberReplace,
    RollOut,
    EmptyVolume,
    EmptyVolumes,
    MoveFilesAway,
    Damage,
    OldCopy,
    Clone,
    ReuseAddress,
    Restore,
    Force,
    Promote,
}

impl Operator<'_> {
    pub(super) fn run_episode(&mut self) -> Result<(), Violation> {
        if self.rewrites_settings {
            // Each voter would now derive another cluster ID on an empty disk.
            for voter in self.voters.clone() {
                self.name_members(voter, &BTreeSet::new(), FirstStart::Forms);
            }
        }
        let episode = self.draw();
        self.note(&episode);
        // The first member is the one with the most dangerous settings.
        let first = self.voters.first().copied().filter(|_| self.rng.chance(40));
        let voter = first.unwrap_or_else(|| self.any_of(&self.voters.clone()));
        self.kill_permille = self.rng.pick(&[0, 0, 10]);
        self.supervisor.cut_percent = self.rng.pick(&[0, 0, 20]);
        match episode {
            Episode::Add => self.grow(None),
            Episode::ExchangeMachine => self.grow(Some(voter)),
            Episode::Remove => self.shrink(voter),
            Episode::MemberReplace => self.replace(voter),
            Episode::RollOut => self.roll_out(),
            Episode::EmptyVolume => self.empty_volume(voter),
            Episode::EmptyVolumes => self.empty_volumes(),
            Episode::MoveFilesAway => self.move_files_away(),
            Episode::Damage => self.damage(),
            Episode::OldCopy => self.put_back_copy(),
            Episode::Clone => self.start_clone(voter),
            Episode::ReuseAddress => self.reuse_address(voter),
            Episode::Restore => self.restore(voter),
            Episode::Force => self.force(voter),
            Episode::Promote => self.promote(),
        }?;
        let machine = self.any_of(&self.members());
        self.copies.push((machine, self.files(machine)?));
        Ok(())
    }

    fn draw(&mut self) -> Episode {
        let (voters, members) = (self.voters.len(), self.members());
        self.copies.retain(|(machine, _)| members.contains(machine));
        let has_spare = self.spare().is_some();
        let choices = [
            (Episode::Add, voters < 5 && has_spare),
            (Episode::Remove, voters > 1),
            (Episode::ExchangeMachine, voters == 3 && has_spare),
            (Episode::MemberReplace, voters > 2),
            (Episode::RollOut, true),
            (Episode::EmptyVolume, true),
            (Episode::EmptyVolume, voters > 2),
            (Episode::EmptyVolume, voters > 2),
            (Episode::EmptyVolumes, voters > 1),
            (Episode::MoveFilesAway, true),
            (Episode::Damage, voters > 2),
            (Episode::OldCopy, voters > 2 && !self.copies.is_empty()),
            (Episode::Clone, true),
            (Episode::ReuseAddress, voters > 2),
            (Episode::Restore, true),
            (Episode::Force, voters > 1),
            (Episode::Promote, !self.replicas.is_empty()),
            (Episode::Promote, self.replicas.len() > 1),
        ];
        let possible: Vec<Episode> = choices
            .into_iter()
            .filter_map(|(episode, is_possible)| is_possible.then_some(episode))
            .collect();
        self.rng.pick(&possible)
    }

    /// Returns a machine that is switched off. It may be a retired one, whose address is used again.
    fn spare(&self) -> Option<usize> {
        (0..MACHINES - 1).find(|machine| self.supervisor.held.contains(machine))
    }

    /// Adds a voter. The machine `old` is switched off before the new one starts.
    fn grow(&mut self, old: Option<usize>) -> Result<(), Violation> {
        let new = self.spare().expect("the draw has checked it");
        self.calm();
        self.voters.insert(new);
        self.announce(new, Method::MemberAdd, false)?;
        self.wait(10)?;
        let Some(old) = old else {
            self.config(new).repair.first_start =
                self.rng.pick(&[FirstStart::Joins, FirstStart::Forms]);
            self.start(new);
            return self.mend();
        };
        self.retire(old);
        self.start(new);
        self.serves()?;
        self.shrink(old)
    }

    /// Removes a voter. Its machine may come back.
    fn shrink(&mut self, voter: usize) -> Result<(), Violation> {
        self.calm();
        self.remove(voter)?;
        self.wait(15)?;
        self.retire(voter);
        self.heals()?;
        if self.rng.chance(50) {
            self.start(voter);
            self.wait(60)?;
            self.heals()?;
            self.stop(voter);
        }
        Ok(())
    }

    /// Runs `member replace`. The member returns, or the command refuses.
    fn replace(&mut self, voter: usize) -> Result<(), Violation> {
        self.kill_permille = 0;
        self.wait(60)?;
        let (id, other) = (
            self.supervisor.cluster.members[voter].id,
            self.any_of(&(&self.voters - &[voter].into())),
        );
        let is_short_of_space = self.rng.chance(30);
        if is_short_of_space {
            self.supervisor.cut_percent = 0;
            self.supervisor.cluster.members[voter].disk.arm(DiskFault::Full(FULL_DISK_BYTES));
        }
        let is_replaced =
            self.call::<()>(other, Method::MemberReplace, &MemberRemoveRequest { id })?.is_some();
        self.finish_replacement(voter, is_replaced, is_short_of_space)
    }

    /// Makes the cluster full again after `member replace` has succeeded or refused.
    pub(super) fn finish_replacement(
        &mut self,
        voter: usize,
        is_replaced: bool,
        is_short_of_space: bool,
    ) -> Result<(), Violation> {
        // The command cannot ask a member that its full disk has stopped already.
        let was_down =
            is_short_of_space && self.supervisor.cluster.members[voter].disk.faults_struck() > 0;
        if !is_replaced || was_down {
            self.supervisor.cluster.members[voter].disk.disarm();
        }
        self.linger(60)?;
        // As the manual says, only `full` brings back a member that was replaced while it was down.
        if is_replaced && was_down && self.mode() != AutoRepair::Full {
            self.mend()
        } else {
            self.heals()
        }
    }

    /// Restarts the voters in turn, each as soon as the one before is ready; perhaps on new machines.
    fn roll_out(&mut self) -> Result<(), Violation> {
        self.kill_permille = 0;
        let empties = self.voters.len() > 2 && self.rng.chance(60);
        for voter in self.voters.clone().into_iter().take(3) {
            self.stop(voter);
            if empties {
                self.mount(voter, &Files::new())?;
            }
            self.start(voter);
            let has_failed =
                |it: &Self| matches!(it.supervisor.troubles.get(&voter), Some(Trouble::Refused(_)));
            self.until(TICKS_MAX, |it| it.is_ready(voter) || has_failed(it))?;
            if !self.is_ready(voter) {
                break;
            }
        }
        self.serves()?;
        if empties { self.mend() } else { self.heals() }
    }

    /// Starts a voter without its volume, perhaps while it is cut off. The volume is lost, or is mounted later.
    pub(super) fn empty_volume(&mut self, voter: usize) -> Result<(), Violation> {
        let has_majority = self.voters.len() > 2;
        let volume = self.mount(voter, &Files::new())?;
        self.start(voter);
        let is_cut_off = self.rng.chance(50);
        if is_cut_off || !has_majority {
            self.kill_permille = 0;
        }
        if is_cut_off || self.members().len() == 1 {
            self.excuse = Some(Excuse::FoundersApart);
            self.cut_off([voter].into());
            self.linger(50)?;
            self.cut_off(BTreeSet::new());
        }
        self.linger(200)?;
        if has_majority {
            self.serves()?;
        }
        if has_majority && self.rng.chance(50) {
            return self.mend();
        }
        self.put_back(&[(voter, volume)].into())
    }

    /// Gives members their own files again, which has to be enough. If only `member` is exchanged, the journal stays.
    fn put_back(&mut self, volumes: &BTreeMap<usize, Files>) -> Result<(), Violation> {
        self.calm();
        // A member that keeps its id on a new log has promised what its old one lacks; one that is in the middle of its rejoin
        // loses the approval.
        let mut is_undecidable = false;
        for (machine, volume) in volumes {
            self.stop(*machine);
            let mut files = volume.clone();
            if self.rng.chance(50) {
                files.extend(
                    self.files(*machine)?
                        .into_iter()
                        .filter(|(path, _)| path.starts_with("repair")),
                );
            }
            let config = &self.supervisor.cluster.members[*machine].config;
            let keeps_id =
                config.repair.mode != AutoRepair::Full && config.bootstrap.members.len() > 1;
            is_undecidable |=
                self.supervisor.approved.remove(machine) || (keeps_id && self.excuse.is_some());
            self.mount(*machine, &files)?;
        }
        for machine in volumes.keys() {
            self.start(*machine);
        }
        if is_undecidable { self.mend() } else { self.heals() }
    }

    /// Starts most or all members on a wrong path. One may get its volume back early, without its log.
    fn empty_volumes(&mut self) -> Result<(), Violation> {
        self.calm();
        // Without its log, a database that has applied nothing would be one more empty disk.
        self.await_commit(*self.members().first().expect("there are members"))?;
        let is_everywhere = self.rng.chance(50);
        let majority = self
            .voters
            .iter()
            .copied()
            .take((self.voters.len() / 2 + 1).min(self.voters.len() - 1));
        let machines = if is_everywhere { self.members() } else { majority.collect() };
        self.excuse = is_everywhere.then_some(Excuse::FoundersApart);
        let mut volumes = BTreeMap::new();
        for machine in machines {
            volumes.insert(machine, self.mount(machine, &Files::new())?);
            self.start(machine);
        }
        self.wait(70)?;
        if !is_everywhere {
            // The empty members must not forget the others while those restart.
            let others = &self.members() - &volumes.keys().copied().collect();
            for machine in &others {
                self.stop(*machine);
            }
            self.wait(30)?;
            for machine in &others {
                self.start(*machine);
            }
        }
        if is_everywhere && self.voters.len() > 2 && self.mode() == AutoRepair::Full {
            let (early, mut files) = volumes.pop_first().expect("there are voters");
            files.retain(|path, _| !path.starts_with("member/wal"));
            self.mount(early, &files)?;
            self.start(early);
            self.wait(80)?;
        }
        self.put_back(&volumes)
    }

    /// Moves `member` away below all running members, and back later.
    fn move_files_away(&mut self) -> Result<(), Violation> {
        // Only the process knows that the member has run.
        self.calm();
        let mut volumes = BTreeMap::new();
        for machine in self.members() {
            let node = &self.supervisor.cluster.process(machine)?.node;
            let (status, reader) = (node.status(), node.reader());
            volumes.insert(machine, self.mount(machine, &[("other".into(), Vec::new())].into())?);
            // A simulated file does not notice that it has lost its name.
            let member = &mut self.supervisor.cluster.members[machine];
            let stop = Stop::Fault(
                Fault::unusable(&member.database(), "it is gone", remedy::DATABASE).into(),
            );
            member.earlier_run = node::startup::after_stop(
                &*member.disk.mount(),
                &member.config,
                &stop,
                &status,
                &reader,
            )
            .map_err(|fault| Violation(fault.to_string()))?;
            self.start(machine);
        }
        self.wait(60)?;
        for machine in self.members() {
            let is_untouched = self.files(machine)?.len() == 1;
            check(is_untouched, || format!("no harm: {machine} writes where its files were"))?;
        }
        self.put_back(&volumes)
    }

    /// Damages a member, whose disk may be too full for a repair.
    fn damage(&mut self) -> Result<(), Violation> {
        let machine = self.any_of(&self.members());
        let mut files = self.mount(machine, &Files::new())?;
        let harm = self.rng.pick(&[Harm::DatabaseCut, Harm::LogDeleted, Harm::LogDeleted]);
        harm.strike(&mut files, [&Files::new(); 2], 0, &mut self.rng);
        self.mount(machine, &files)?;
        self.start(machine);
        let (id, is_short_of_space) =
            (self.supervisor.cluster.members[machine].id, self.rng.chance(40));
        if is_short_of_space {
            self.calm();
            self.supervisor.cluster.members[machine].disk.arm(DiskFault::Full(FULL_DISK_BYTES));
        }
        self.wait(80)?;
        self.serves()?;
        if is_short_of_space {
            let is_listed =
                self.until(TICKS_MAX, |it| it.entry(machine).is_some_and(|it| it.id == id))?;
            check(is_listed, || {
                format!("no harm: {machine} was removed, although it cannot return")
            })?;
        }
        self.mend()
    }

    fn put_back_copy(&mut self) -> Result<(), Violation> {
        // With a kill, the member's vote could elect a leader that lacks a write.
        self.calm();
        let (machine, copy) = self.copies.swap_remove(self.rng.index(self.copies.len()));
        self.mount(machine, &copy)?;
        self.serves()?;
        self.wait(5)?;
        self.excuse = Some(Excuse::OldCopy);
        self.start(machine);
        self.wait(80)?;
        self.serves()?;
        let trouble = self.supervisor.troubles.get(&machine);
        let has_lost_entries =
            matches!(trouble, Some(Trouble::Refused(it)) if it.text.contains("had acknowledged"));
        if let Some(leader) = self.endpoint().filter(|_| has_lost_entries && self.rng.chance(70)) {
            // No later leader misses the entries, so the member has to catch up under its ID.
            self.note(&format_args!("CatchUp"));
            self.supervisor.end(leader);
            self.kill_permille = 50;
            self.wait(100)?;
            return self.heals();
        }
        self.mend()
    }

    /// Starts another machine with the settings of a voter. It must not take that one's place.
    fn start_clone(&mut self, voter: usize) -> Result<(), Violation> {
        self.calm();
        let (clone, id) = (MACHINES - 1, self.supervisor.cluster.members[voter].id);
        *self.config(clone) = self.config(voter).clone();
        self.mount(clone, &Files::new())?;
        self.start(clone);
        self.wait(60)?;
        self.stop(clone);
        self.heals()?;
        check(self.supervisor.cluster.members[voter].id == id, || {
            format!("no harm: a clone has displaced {voter}")
        })
    }

    /// Gives the address of a voter that is still listed to an unrelated cluster. Both have to serve.
    fn reuse_address(&mut self, voter: usize) -> Result<(), Violation> {
        self.retire(voter);
        self.mount(voter, &Files::new())?;
        *self.config(voter) = self.blank[voter].clone();
        self.name_members(voter, &BTreeSet::new(), FirstStart::Forms);
        let config = self.config(voter);
        for text in [
            &mut config.name,
            &mut config.bootstrap.members[0].name,
            &mut config.bootstrap.cluster_token,
        ] {
            *text = "unrelated".into();
        }
        self.start(voter);
        self.wait(60)?;
        self.calm();
        let is_alone = |it: &Self| {
            it.process(voter).is_some_and(|it| it.node.machine().membership().members().len() == 1)
        };
        let serves = self.until(TICKS_MAX, |it| it.is_ready(voter) && is_alone(it))?;
        check(serves, || format!("no harm: the unrelated cluster at {voter} does not serve"))?;
        self.remove(voter)?;
        self.heals()
    }
}
