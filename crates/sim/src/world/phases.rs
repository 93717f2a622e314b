//! Faults, restarts, and the phases of a run.

use std::time::Duration;

use node::{Event, StartError};

use super::{Due, Phase, Step, World};
use crate::check::{Violation, check, check_equal};
use crate::cluster::Written;
use crate::disk::DiskFault;
use crate::rng::Rng;
use crate::scenario::{self, Fault, Isolation};

/// Duration of the quiet phase: longer than the TTL of any lease that has to expire within a run.
const QUIET_TIME: Duration = Duration::from_secs(16);

/// Time after the last restart before the final check.
const LAST: Duration = Duration::from_secs(3);

/// The same if the members have to elect a leader.
const LAST_OF_MANY: Duration = Duration::from_secs(12);

/// How often the final check tests whether all members have applied everything.
const LEVEL_POLL: Duration = Duration::from_millis(100);

/// How long that may take: heartbeats carry the commit index.
const LEVEL_MAX: Duration = Duration::from_secs(2);

/// How often the end of all work is checked.
const POLL: Duration = Duration::from_secs(3);

/// How long the members may take to finish all work.
const REST_MAX: Duration = Duration::from_mins(4);

/// Maximum number of failed starts. Each needs a fault, and faults end.
const FAILED_STARTS_MAX: u32 = 30;

impl World {
    /// Returns whether bits were flipped on a member's disk.
    pub(super) fn is_damaged(&self, member: usize) -> bool {
        self.disks.damaged == Some(member)
    }

    /// Returns whether a member's reads may fail.
    pub(super) fn has_bad_disk(&self, member: usize) -> bool {
        self.members[member].disk.faults_struck() > 0 || self.is_damaged(member)
    }

    pub(super) fn plan_start(&mut self, member: usize) {
        let pause = self.rng.micros(1_000..400_000);
        self.queue.after(pause, Due::Start { member });
    }

    pub(super) fn start(&mut self, member: usize) -> Result<(), Violation> {
        if self.members[member].process.is_some() || self.members[member].is_removed {
            return Ok(());
        }
        let now = self.queue.now();
        let is_full = self.disks.full == Some(member);
        if !is_full || !self.is_working() || self.rng.chance(50) {
            self.disks.full = self.disks.full.filter(|full| *full != member);
            self.members[member].disk.disarm();
            if self.is_working() && self.rng.chance(self.scenario.bad_starts) {
                let fault = self.start_fault();
                self.members[member].disk.arm(fault);
            }
        }
        self.members[member].set_back_ms =
            if self.rng.chance(15) { self.rng.below(1 << 38) } else { 0 };
        let seed = self.rng.word();
        let started = self.members[member].start(now, &self.scenario.serving, Rng::new(seed));
        self.trace.line(now, || format!("m{} start: {:?}", member + 1, started.as_ref().err()));
        match started {
            Err(error) => self.start_failed(member, &error),
            Ok(effects) => {
                self.checker.start(self.members[member].id);
                self.soon(member, Duration::ZERO, Step::Tick);
                self.carry_out(member, effects)?;
                self.see_to_power(member);
                Ok(())
            }
        }
    }

    fn start_fault(&mut self) -> DiskFault {
        match self.rng.below(4) {
            0 => DiskFault::FailRead(scenario::count(&mut self.rng, 60)),
            1 => DiskFault::FailSync(scenario::count(&mut self.rng, 12)),
            _ => DiskFault::CutAtSync(scenario::count(&mut self.rng, 16)),
        }
    }

    fn start_failed(&mut self, member: usize, error: &StartError) -> Result<(), Violation> {
        if self.is_damaged(member) {
            self.summary.damage_found = Some(true);
            return Ok(());
        }
        let has_reason = self.members[member].disk.faults_struck() > 0;
        check(has_reason, || format!("a start fails on a good disk: {error}"))?;
        self.summary.failed_starts += 1;
        check(self.summary.failed_starts < FAILED_STARTS_MAX, || {
            format!("no start succeeds: {error}")
        })?;
        let crashes = self.disks.full != Some(member);
        self.lose_process(member, crashes);
        self.plan_start(member);
        Ok(())
    }

    /// Gives up all requests to a member's process, and its watch streams.
    pub(super) fn forget_process(&mut self, member: usize) {
        for call in self.history.leave_open(member) {
            self.repeat_or_continue(call);
        }
        if let Some(process) = &mut self.members[member].process {
            self.checker.excuse(std::mem::take(&mut process.queue_keys));
        }
        self.forget_v2(member);
        self.lose_homes(member);
        self.cut_transfer(member);
    }

    /// Does what the port does when its member is a replica that is cut off.
    pub(super) fn close_connections(&mut self, member: usize) {
        for call in [self.history.calls_at(member), self.v2_calls_at(member)].concat() {
            if let Some(call) = self.cancel(call) {
                self.repeat_or_continue(call);
            }
        }
        self.lose_homes(member);
    }

    /// Stops a process in order.
    pub(super) fn exit(&mut self, member: usize) {
        self.forget_process(member);
        let id = self.members[member].id;
        let durability = self.checker.durability();
        for Written { entries, mark } in self.members[member].exit() {
            durability.write(id, &entries, mark);
        }
        durability.sync(id);
    }

    /// Ends a process at once; with `crashes` the machine loses power.
    pub(super) fn lose_process(&mut self, member: usize, crashes: bool) {
        let loses_power = crashes || self.members[member].disk.is_cut();
        if !loses_power {
            self.notice_end(member);
        }
        self.forget_process(member);
        self.members[member].kill();
        if loses_power || self.members[member].disk.is_cut() {
            let loss = scenario::loss(&mut self.rng);
            self.trace.line(self.queue.now(), || format!("power goes: {loss:?}"));
            self.members[member].disk.crash(loss);
        } else {
            self.trace.line(self.queue.now(), || "the process is gone".to_owned());
        }
        self.summary.faults += 1;
    }

    /// Ends the process of a member whose machine has lost power.
    pub(super) fn see_to_power(&mut self, member: usize) {
        if self.members[member].disk.is_cut() {
            self.lose_process(member, true);
            self.plan_start(member);
        }
    }

    pub(super) fn inject_fault(&mut self) {
        if !self.is_working() {
            return;
        }
        let leader = self.leader().filter(|_| self.rng.chance(50));
        let Some(member) = leader.or_else(|| self.running()) else {
            self.queue.after(Duration::from_millis(100), Due::Fault);
            return;
        };
        let Some(fault) = self.scenario.faults.pop() else { return };
        self.trace.line(self.queue.now(), || format!("fault: m{} {fault:?}", member + 1));
        self.apply_fault(member, fault);
    }

    /// May bring a crash of the scenario forward to now, if the member is between two slices of an
    /// entry. That lasts microseconds, which a crash at a random time would never hit.
    pub(super) fn maybe_crash_within_entry(&mut self, member: usize) {
        let process = self.members[member].process.as_ref();
        if !process.is_some_and(|it| it.node.machine().has_unfinished()) || !self.is_working() {
            return;
        }
        let is_crash = |fault: &Fault| matches!(fault, Fault::Kill | Fault::Crash);
        let Some(place) = self.scenario.faults.iter().position(is_crash) else { return };
        if self.rng.chance(10) {
            let fault = self.scenario.faults.remove(place);
            self.trace.line(self.queue.now(), || {
                format!("fault within an entry: m{} {fault:?}", member + 1)
            });
            self.summary.crashes_within_entries += 1;
            self.apply_fault(member, fault);
        }
    }

    fn apply_fault(&mut self, member: usize, fault: Fault) {
        let now = self.queue.now();
        let disk = &self.members[member].disk;
        match fault {
            Fault::Kill | Fault::Crash => {
                self.lose_process(member, fault == Fault::Crash);
                self.plan_start(member);
            }
            Fault::CrashAll => {
                for each in 0..self.members.len() {
                    if self.members[each].process.is_some() {
                        self.lose_process(each, true);
                        self.plan_start(each);
                    }
                }
            }
            Fault::CutAtSync(after) => disk.arm(DiskFault::CutAtSync(after)),
            Fault::FailSync(after) => disk.arm(DiskFault::FailSync(after)),
            Fault::FailWrite(after) => disk.arm(DiskFault::FailWrite(after)),
            Fault::Full(after) => {
                disk.arm(DiskFault::Full(after));
                self.disks.full = Some(member);
            }
            Fault::Stop => self.arrive(member, Event::Stop),
            Fault::Pause(time) => self.members[member].paused_until = now + time,
            Fault::SlowDisk(time) => self.members[member].slow_until = now + time,
            Fault::HungDisk(hang, time) => self.members[member].hung = Some((hang, now + time)),
            Fault::Isolate(isolation, time) => self.isolate(member, isolation, time),
            Fault::Refuse(time) => {
                let member = self.leader().unwrap_or(member);
                self.notice_end(member);
                self.isolate(member, Isolation::Whole, time);
                self.renew_at(member, now + time);
            }
            Fault::Hold(time) => self.hold(self.leader().unwrap_or(member), time),
            Fault::Split(time) => self.split(time),
            Fault::LoseZone { is_cut_off, time } => self.lose_zone(member, is_cut_off, time),
            Fault::MoveLeader => self.move_leader(),
            Fault::ForgedTerm(term) => self.forge(member, term),
        }
    }

    /// Ends all faults.
    pub(super) fn quiesce(&mut self) {
        let now = self.queue.now();
        self.trace.line(now, || "quiesce".to_owned());
        self.disks.full = None;
        self.links.open_all();
        for member in &mut self.members {
            member.slow_until = now;
            member.paused_until = member.paused_until.min(now + Duration::from_secs(1));
            // A process that has met a fault may be about to stop because of it.
            member.disk.ease();
        }
        self.schedule.quiet_since = now;
        self.queue.after(QUIET_TIME, Due::LastStart);
    }

    /// Returns the positions of all current members.
    fn present(&self) -> Vec<usize> {
        let group = self.checker.model().group();
        group.members().keys().filter_map(|id| self.place_of(*id)).collect()
    }

    /// Returns whether all members had time to finish all work.
    fn is_at_rest(&self) -> bool {
        let are_all_there = self.present().len() == self.checker.model().group().members().len();
        are_all_there
            && self.history.calls().next().is_none()
            && self.are_sessions_idle()
            && self.watches.homes.iter().all(Option::is_some)
            && self.present().into_iter().all(|member| {
                self.members[member].process.as_ref().is_some_and(|process| {
                    let reader = process.node.reader();
                    reader.finished_compaction() == reader.compact_revision()
                        && self.queue.now().saturating_sub(process.started) >= QUIET_TIME / 2
                })
            })
    }

    /// Checks everything, ends all processes, and restarts them for the last time.
    pub(super) fn last_start(&mut self) -> Result<(), Violation> {
        let now = self.queue.now();
        for process in self.members.iter().filter_map(|member| member.process.as_ref()) {
            let quiet_since = self.schedule.quiet_since.max(process.started);
            self.checker.no_lease_is_immortal(now.saturating_sub(quiet_since))?;
        }
        self.clear_queues(now.saturating_sub(self.schedule.quiet_since))?;
        let revision = self.checker.model().stand().revision;
        // Clients may take some time to read the last events.
        let last_revision = std::mem::replace(&mut self.schedule.last_revision, revision);
        let is_settled = last_revision == revision && self.is_at_rest() && self.is_level();
        let unrest = self.unrest_v2();
        if !is_settled || !self.checker.has_ended_leases() || unrest.is_some() {
            check(now.saturating_sub(self.schedule.quiet_since) < REST_MAX, || {
                unrest.unwrap_or_else(|| "members do not come to rest".to_owned())
            })?;
            self.queue.after(POLL, Due::LastStart);
            return Ok(());
        }
        for member in self.present() {
            self.look(member)?;
        }
        for client in &mut self.watches.clients {
            client.has_all(revision, self.checker.model())?;
        }
        self.schedule.phase = Phase::LastStart;
        // With one of two members damaged, the checkers could not know what is correct.
        let present = self.present();
        if self.scenario.is_damaged && present.len() != 2 {
            self.disks.damaged = Some(self.rng.pick(&present));
        }
        for member in 0..self.members.len() {
            self.end_process(member);
            if self.is_damaged(member) {
                self.damage(member);
            }
            if present.contains(&member) {
                self.queue.after(Duration::from_millis(1), Due::Start { member });
            }
        }
        let last = if present.len() == 1 { LAST } else { LAST_OF_MANY };
        self.schedule.quiet_since = now + last;
        self.queue.after(last, Due::End);
        Ok(())
    }

    fn end_process(&mut self, member: usize) {
        if self.members[member].process.is_none() {
            return;
        }
        match self.rng.below(3) {
            0 => self.lose_process(member, true),
            1 => self.lose_process(member, false),
            _ => self.exit(member),
        }
    }

    /// Flips bits of durable data.
    fn damage(&mut self, member: usize) {
        self.summary.damage_found = Some(false);
        // The alarm would hide what reads return. `recovery/rot.rs` checks the scrub.
        self.members[member].config.backend.scrub_interval = None;
        for _ in 0..=self.rng.below(2) {
            let seed = self.rng.word();
            let place = self.members[member].disk.flip_bit(seed);
            self.trace.line(self.queue.now(), || format!("damage: {place:?}"));
        }
    }

    /// Returns whether every member has applied all entries.
    fn is_level(&self) -> bool {
        let last = self.checker.model().applied();
        self.present().into_iter().all(|member| {
            let process = self.members[member].process.as_ref();
            process.is_none_or(|process| {
                let status = process.node.status();
                // A replica that stores its confirmation may hold the only thread for the reads of the final check.
                status.applied_index() == last
                    && !(status.is_replica() && process.serving.queued_jobs > 0)
            })
        })
    }

    /// Checks everything for the last time. An entry that a leader has just proposed itself may
    /// still be in transit.
    pub(super) fn end(&mut self) -> Result<(), Violation> {
        let waited = self.queue.now().saturating_sub(self.schedule.quiet_since);
        if !self.is_level() && waited < LEVEL_MAX {
            self.queue.after(LEVEL_POLL, Due::End);
            return Ok(());
        }
        for member in self.present() {
            self.look(member)?;
        }
        self.schedule.phase = Phase::Over;
        Ok(())
    }

    /// Checks everything observable of a member, which had time to finish all work.
    fn look(&mut self, member: usize) -> Result<(), Violation> {
        let is_damaged = self.is_damaged(member);
        let Some(process) = self.members[member].process.as_mut() else {
            return check(is_damaged, || format!("m{} does not run", member + 1));
        };
        let status = process.node.status();
        let applied = status.applied_index();
        check_equal("the applied index", &applied, &status.commit_index())?;
        check_equal("the applied index", &applied, &self.checker.model().applied())?;
        self.checker.group(&process.node.reader())?;
        self.checker.stand(&process.node.reader(), applied)?;
        if self.checker.everything(&mut process.serving, is_damaged)? {
            self.summary.damage_found = Some(true);
        }
        self.checker.leases(process.node.machine().lessor())?;
        self.check_read_faults(member)
    }
}
