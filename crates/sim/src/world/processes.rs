//! The threads of a process.

use std::time::Duration;

use machine::Refusal;
use node::{
    Answer, COMMIT_DELAY_MAX, Completion, Effects, Event, Failure, LeaseRequestKind, LogRead, Now,
    Stop, WalJob,
};

use super::{Due, Step, World};
use crate::check::{Violation, check};
use crate::cluster::{Member, Written};
use crate::history::NodeRequest;
use crate::model::Reply;
use crate::rng::Rng;
use crate::scenario::TICK;

/// A request that is not answered after this time, although its member runs, will never be.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// With small steps on a slow disk, beside clients that write, a defragmentation takes a minute.
const DEFRAGMENT_TIMEOUT: Duration = Duration::from_mins(3);

impl World {
    pub(super) fn step(&mut self, member: usize, step: Step) -> Result<(), Violation> {
        match step {
            Step::Tick => self.tick(member),
            Step::Turn => self.turn(member),
            Step::WalWrite | Step::WalSync => {
                self.wal(member, matches!(step, Step::WalWrite));
                Ok(())
            }
            Step::LogRead(read) => {
                self.read_log(member, read);
                Ok(())
            }
            Step::Backend => {
                self.trace.line(self.queue.now(), || "backend job".to_owned());
                let pause = self.disk_pause_of(member);
                let done = self.process(member).and_then(|process| process.backend.run());
                if let Some(done) = done {
                    self.soon(member, pause, Step::BackendDone(done));
                }
                Ok(())
            }
            Step::BackendDone(done) => {
                if let Some(process) = self.process(member) {
                    process.backend.end();
                }
                self.arrive(member, Event::BackendDone(done));
                self.begin_backend(member);
                Ok(())
            }
            Step::Arrive(event) => {
                self.arrive(member, event);
                Ok(())
            }
            Step::SendCommit => {
                if let Some(process) = self.process(member) {
                    process.is_commit_due = false;
                }
                self.arrive(member, Event::SendCommit);
                Ok(())
            }
            Step::Renew(until) => {
                self.renew_at(member, until);
                Ok(())
            }
            Step::Serve => self.serve(member),
            Step::Timer => self.timer(member),
            Step::Work(job) => {
                self.run_job(member, job);
                Ok(())
            }
            Step::Read(place) => self.read(member, place),
            Step::Request(place) => {
                self.request(member, place);
                Ok(())
            }
            Step::MakeSnapshot { to, message } => self.make_snapshot(member, to, message),
            Step::StoreSnapshot(transfer) => {
                self.store_snapshot(member, transfer);
                Ok(())
            }
            Step::PrepareSnapshot(transfer, incoming) => {
                self.prepare_snapshot(member, transfer, *incoming)
            }
        }
    }

    // The node thread.

    pub(super) fn arrive(&mut self, member: usize, event: Event) {
        let pause = self.rng.micros(1..300);
        let Some(process) = self.process(member) else { return };
        process.inbox.push_back(event);
        if !std::mem::replace(&mut process.is_turn_due, true) {
            self.soon(member, pause, Step::Turn);
        }
    }

    fn tick(&mut self, member: usize) -> Result<(), Violation> {
        let now = self.queue.now();
        let overdue = self.history.open_at(member).find(|open| {
            let is_long = matches!(open.request, NodeRequest::Defragment);
            now.saturating_sub(open.since)
                > if is_long { DEFRAGMENT_TIMEOUT } else { ANSWER_TIMEOUT }
        });
        if let Some(open) = overdue {
            let request = &open.request;
            return Err(Violation(format!("no answer since {:?} to {request:?}", open.since)));
        }
        let Some(process) = self.process(member) else { return Ok(()) };
        process.is_tick_due = true;
        if !std::mem::replace(&mut process.is_turn_due, true) {
            self.soon(member, Duration::from_micros(10), Step::Turn);
        }
        self.ask_versions(member);
        self.dial(member);
        // Answers of members that are gone wake the services, too.
        self.wake_serving(member);
        let late = if self.rng.chance(5) { self.rng.micros(0..400_000) } else { Duration::ZERO };
        let drift = TICK / 1000 * self.members[member].drift.unsigned_abs();
        let tick =
            if self.members[member].drift < 0 { TICK + drift } else { TICK.saturating_sub(drift) };
        self.soon(member, tick + late, Step::Tick);
        Ok(())
    }

    fn turn(&mut self, member: usize) -> Result<(), Violation> {
        let draw = self.rng.word();
        let since = self.members[member].clock(self.queue.now());
        let Some(process) = self.process(member) else { return Ok(()) };
        process.is_turn_due = false;
        let burst = Rng::new(draw).index(process.inbox.len()) + 1;
        let mut effects = Effects::default();
        let status = process.node.status();
        let closes = || status.is_cut_off_replica() && status.pending_proposals() == 0;
        let had_closed = closes();
        // As in the real driver, the tick comes before the events received since.
        if std::mem::take(&mut process.is_tick_due) || since >= process.ticked + TICK {
            process.ticked = since;
            effects.append(process.node.handle(Event::Tick { now: Now(since) }));
        }
        for event in process.inbox.drain(..burst.min(process.inbox.len())) {
            effects.append(process.node.handle(event));
        }
        effects.append(process.node.advance());
        let is_primary = process.node.machine().lessor().is_primary() && effects.stop.is_none();
        check(!is_primary || process.node.status().is_leader(), || {
            format!("m{} answers for leases, but does not lead", member + 1)
        })?;
        let goes_down = !had_closed && closes();
        if effects.has_more || !process.inbox.is_empty() {
            process.is_turn_due = true;
            self.soon(member, Duration::from_micros(20), Step::Turn);
        }
        if goes_down {
            self.close_connections(member);
        }
        self.carry_out(member, effects)?;
        self.maybe_crash_within_entry(member);
        Ok(())
    }

    pub(super) fn carry_out(&mut self, member: usize, effects: Effects) -> Result<(), Violation> {
        let Effects {
            wal,
            backend,
            log_reads,
            messages,
            report,
            has_unsent_commit,
            completions,
            events,
            events_lost,
            stop,
            ..
        } = effects;
        let now = self.queue.now();
        let id = self.members[member].id;
        self.write_log(member, wal)?;
        let before = self.checker.model().applied();
        let Some(process) = self.members[member].process.as_mut() else { return Ok(()) };
        let status = process.node.status();
        let applied = status.applied_index();
        let reader = process.node.reader();
        let entries = process.observer.take(process.node.machine().has_unfinished());
        // After a fault, what was applied in memory is lost.
        if !matches!(stop, Some(Stop::Fault(_))) {
            self.checker.apply(id, &entries, applied, events_lost, now)?;
            self.checker.stand(&reader, applied)?;
            if status.is_leader() && status.applied_term() == status.term() {
                self.checker.promote(status.term(), now);
                let is_renewed = |lease| self.history.is_renewed(lease);
                let lessor = process.node.machine().lessor();
                self.checker.expiries(id, status.term(), lessor, &entries, is_renewed)?;
            }
        }
        self.summary.term = self.summary.term.max(status.term());
        // The model is ahead during a replay of the log, and whenever another member applies an entry first.
        let is_exact = entries.is_empty() && applied == before;
        self.trace.line(now, || {
            format!(
                "m{} turn: term {}, leader {:x}, committed {}, applied {applied} of {}, revision {}",
                member + 1,
                status.term(),
                status.leader(),
                status.commit_index(),
                self.checker.last_index(),
                reader.revision(),
            )
        });
        for batch in events {
            self.checker.events(&batch)?;
            process.serving.publish(batch);
        }
        if events_lost {
            process.serving.lose_events();
        }
        self.send_all(member, messages, report);
        if has_unsent_commit {
            self.send_commit_soon(member);
        }
        self.complete(member, completions, is_exact)?;
        self.wake_serving(member);
        if let Some(process) = self.process(member) {
            for job in backend {
                process.backend.push(job);
            }
        }
        self.begin_backend(member);
        for read in log_reads {
            let pause = self.disk_pause_of(member);
            self.soon(member, pause, Step::LogRead(read));
        }
        stop.map_or(Ok(()), |stop| self.stopped(member, &stop))
    }

    fn write_log(&mut self, member: usize, jobs: Vec<WalJob>) -> Result<(), Violation> {
        let now = self.queue.now();
        let id = self.members[member].id;
        let mut is_due = false;
        for job in jobs {
            self.trace.line(now, || {
                format!("m{} wal job {} of {}", member + 1, job.job, job.entries.len())
            });
            self.checker.write(id, &job.entries, now)?;
            if let Some(process) = self.process(member) {
                is_due |= process.wal.push(job);
            }
        }
        if is_due {
            let pause = self.disk_pause_of(member);
            self.soon(member, pause, Step::WalWrite);
        }
        Ok(())
    }

    fn send_commit_soon(&mut self, member: usize) {
        if let Some(process) = self.process(member)
            && !std::mem::replace(&mut process.is_commit_due, true)
        {
            self.soon(member, COMMIT_DELAY_MAX, Step::SendCommit);
        }
    }

    fn complete(
        &mut self,
        member: usize,
        completions: Vec<Completion>,
        is_exact: bool,
    ) -> Result<(), Violation> {
        for completion in completions {
            if self.installed(&completion) {
                continue;
            }
            self.check_answer(member, &completion, is_exact)?;
            if let Some(process) = &mut self.members[member].process {
                // A request that exceeds the quota may have an effect, too.
                let is_unknown = match &completion.answer {
                    Answer::Applied(outcome) => {
                        outcome.result.as_ref().err() == Some(&Refusal::NoSpace)
                    }
                    answer => matches!(answer, Answer::Failed(_)),
                };
                if is_unknown {
                    self.checker.excuse(process.queue_keys.iter().cloned());
                }
                process.serving.complete(completion);
            }
        }
        Ok(())
    }

    /// Checks an answer when it leaves the node, because nothing can be acknowledged earlier.
    fn check_answer(
        &mut self,
        member: usize,
        Completion { token, answer }: &Completion,
        is_exact: bool,
    ) -> Result<(), Violation> {
        self.trace.line(self.queue.now(), || format!("m{} {token:?}: {answer:?}", member + 1));
        let Some(open) = self.history.answer(member, *token) else {
            return Err(Violation(format!("{token:?} is answered, but does not wait")));
        };
        match (open.request, answer) {
            (NodeRequest::Propose(id), Answer::Applied(outcome)) => {
                let expected = self.checker.outcome(id, open.floor_index, outcome)?;
                if let Ok(Reply::Grant(lease, _)) = &expected.result {
                    self.checker.renew(*lease, open.since);
                }
                self.history.revision_seen = self.history.revision_seen.max(expected.revision);
                if let Some(call) = open.call {
                    self.history.expect(call, expected);
                }
                Ok(())
            }
            (
                NodeRequest::Propose(id),
                Answer::Failed(
                    Failure::TooManyRequests | Failure::LearnerNotReady | Failure::Withdrawn,
                ),
            ) => self.checker.refuse(id),
            (NodeRequest::Lease(kind), answer) => {
                let id = match kind {
                    LeaseRequestKind::KeepAlive { id }
                    | LeaseRequestKind::TimeToLive { id, .. }
                    | LeaseRequestKind::Keys { id }
                    | LeaseRequestKind::KeysForRenewal { id } => id,
                    LeaseRequestKind::Leases => 0,
                };
                if let (Answer::KeptAlive { ttl: 1.., .. }, Some(process)) =
                    (answer, &self.members[member].process)
                {
                    let timeout = self.members[member].config.raft.election_timeout();
                    self.checker.renewal_is_covered(
                        process.node.status().term(),
                        open.since,
                        timeout,
                    )?;
                }
                self.checker.lease_answer(id, open.since, is_exact, answer)
            }
            (NodeRequest::Read, Answer::ReadReady) => {
                let process = self.members[member].process.as_ref();
                let revision = process.map_or(0, |process| process.serving.reader().revision());
                check(revision >= open.floor, || {
                    format!("a read may go ahead at {revision}, but {} was seen", open.floor)
                })
            }
            (NodeRequest::MoveLeader, Answer::LeaderMoved)
            | (NodeRequest::Defragment, Answer::Defragmented | Answer::DefragmentAbandoned(_))
            | (_, Answer::Failed(_)) => Ok(()),
            (request, answer) => Err(Violation(format!("{answer:?} is no answer to {request:?}"))),
        }
    }

    fn stopped(&mut self, member: usize, stop: &Stop) -> Result<(), Violation> {
        self.trace.line(self.queue.now(), || format!("stop: {stop:?}"));
        match stop {
            Stop::Requested => {
                self.notice_end(member);
                self.exit(member);
            }
            Stop::Fault(_) if self.is_damaged(member) => {
                self.summary.damage_found = Some(true);
                self.lose_process(member, true);
            }
            Stop::Fault(fault) => {
                if self.members[member].disk.faults_struck() == 0 {
                    return Err(Violation(format!("the member stops without a fault: {fault}")));
                }
                self.lose_process(member, true);
            }
            Stop::Stalled(_) => {
                let Some((_, until)) = self.members[member].hung else {
                    return Err(Violation::new("the member exits, but its disk has not hung"));
                };
                self.lose_process(member, false);
                self.queue.after(until.saturating_sub(self.queue.now()), Due::Start { member });
                return Ok(());
            }
            Stop::LostEntries(lost) => {
                return Err(Violation(format!("no disk was put back: {lost}")));
            }
            Stop::Differs(difference) => {
                return Err(Violation(format!("a false alarm: {difference}")));
            }
            Stop::LeftBehind(_) | Stop::Paused => {
                return Err(Violation::new("there is only one cluster"));
            }
            Stop::Promotion => return Err(Violation::new("no promotion was ordered")),
            Stop::Removed => {
                let id = self.members[member].id;
                let is_due = self.checker.model().group().is_removed(id);
                check(is_due, || format!("{id:x} ends as removed, but is a member"))?;
                self.exit(member);
                self.members[member].is_removed = true;
                return Ok(());
            }
        }
        self.plan_start(member);
        Ok(())
    }

    fn run_job(&mut self, member: usize, job: crate::runtime::Job) {
        job.run();
        if let Some(process) = self.process(member) {
            process.serving.queued_jobs -= 1;
        }
        self.wake_serving(member);
    }

    // The threads of the disk.

    fn wal(&mut self, member: usize, is_write: bool) {
        let pause = self.disk_pause_of(member);
        let rng = &mut self.rng;
        let Member { id, process, .. } = &mut self.members[member];
        let Some(process) = process.as_mut() else { return };
        let report = if is_write { process.wal.write(rng) } else { process.wal.sync() };
        let durability = self.checker.durability();
        for Written { entries, mark } in process.wal.take_written() {
            durability.write(*id, &entries, mark);
        }
        if matches!(&report, Some(Event::WalDone { result: Ok(_), .. })) {
            durability.sync(*id);
        }
        self.trace.line(self.queue.now(), || format!("m{} wal thread: {report:?}", member + 1));
        match report {
            None => {
                process.wal.sync_time = pause;
                self.soon(member, pause, Step::WalSync);
            }
            Some(report) => {
                if process.wal.is_due() {
                    let pause = self.disk_pause_of(member);
                    self.soon(member, pause, Step::WalWrite);
                }
                self.soon(member, pause / 2, Step::Arrive(report));
            }
        }
    }

    fn read_log(&mut self, member: usize, read: LogRead) {
        let pause = self.disk_pause_of(member);
        let event = self.process(member).map(|process| process.read_log(read));
        if let Some(event) = event {
            if let Event::LogRead { result: Ok(entries), .. } = &event {
                self.summary.read_back += entries.len() as u64;
            }
            self.trace.line(self.queue.now(), || format!("m{} {event:?}", member + 1));
            self.soon(member, pause, Step::Arrive(event));
        }
    }

    fn begin_backend(&mut self, member: usize) {
        let pause = self.disk_pause_of(member);
        if self.process(member).is_some_and(|process| process.backend.begin()) {
            self.soon(member, pause, Step::Backend);
        }
    }
}
