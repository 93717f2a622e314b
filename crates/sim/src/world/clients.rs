//! Clients: each sends a request, waits for the answer, and sends the next one.

use std::time::Duration;

use proto::etcdserverpb::{LeaseKeepAliveRequest, MoveLeaderRequest};

use super::{Due, Phase, Step, World};
use crate::check::{Verdict, Violation, check, invites_repeat};
use crate::client::Request;
use crate::history::Call;
use crate::model::{Expected, Reply};
use crate::scenario::TICK;
use crate::serving_thread::{Answer, caller};

/// Pause of a client that finds no running member.
const RETRY: Duration = Duration::from_millis(50);

/// Calls for which a client does not wait as long as it takes, in percent.
const DEADLINES_PERCENT: u64 = 4;

/// The same for calls that wait in a queue.
const QUEUE_DEADLINES_PERCENT: u64 = 30;

impl World {
    pub(super) fn schedule_client(&mut self, client: usize) {
        let pause =
            if self.is_admin(client) { self.rng.micros(20_000..1_500_000) } else { self.pause() };
        self.queue.after(pause, Due::Client { client });
    }

    pub(super) fn client(&mut self, client: usize) {
        if let Some(place) = self.session_of(client) {
            self.session(client, place);
            return;
        }
        if self.is_admin(client) {
            self.change(client);
            return;
        }
        if self.schedule.phase != Phase::Work {
            return;
        }
        if self.schedule.requests_made >= self.scenario.requests {
            self.schedule.phase = Phase::Quiesce;
            self.queue.after(Duration::ZERO, Due::Quiesce);
            return;
        }
        let Some(member) = self.serving_member() else {
            self.queue.after(RETRY, Due::Client { client });
            return;
        };
        self.schedule.requests_made += 1;
        let until_fault = self.scenario.requests / (self.scenario.faults.len() as u64 + 1);
        if self.schedule.requests_made.is_multiple_of(until_fault.max(1)) {
            let pause = self.rng.micros(0..200_000);
            self.queue.after(pause, Due::Fault);
        }
        let request = self.clients.workload.next(self.checker.model());
        self.call(member, Some(client), request);
    }

    /// Asks the leader to transfer leadership.
    pub(super) fn move_leader(&mut self) {
        let Some(member) = self.leader() else { return };
        let to = self.rng.index(self.members.len());
        let request = MoveLeaderRequest { target_id: self.members[to].id };
        self.call(member, None, Request::MoveLeader(request));
    }

    /// Renews the lease that expires first at `member` with each tick, for as long as that is primary, at most `until`.
    pub(super) fn renew_at(&mut self, member: usize, until: Duration) {
        let Some(process) = &self.members[member].process else { return };
        let lessor = process.node.machine().lessor();
        // The others belong to the v2 API.
        let Some(id) = lessor.list().into_iter().find(|id| *id > 0) else { return };
        if lessor.is_primary() && self.is_working() && self.queue.now() < until {
            self.call(member, None, Request::KeepAlive(LeaseKeepAliveRequest { id }));
            self.soon(member, TICK, Step::Renew(until));
        }
    }

    /// Sends a request to a running member; returns the number of the call.
    pub(super) fn call(
        &mut self,
        member: usize,
        client: Option<usize>,
        request: Request,
    ) -> Option<u64> {
        let now = self.queue.now();
        let began = self.members[member].clock(now);
        let process = self.members[member].process.as_mut()?;
        process.queue_keys.extend(request.queue_key());
        let number = self.history.next_call();
        self.trace.line(now, || format!("call {number} to m{}: {request:?}", member + 1));
        let (method, message) = request.encode();
        let reader = process.serving.reader();
        let caller = caller(client.unwrap_or_default(), false);
        let call = Call {
            member,
            client,
            request,
            task: process.serving.call(number, caller, method, message),
            began,
            floor: self.history.revision_seen,
            revision: reader.revision(),
            compacted: reader.compact_revision(),
            proposal: None,
            expected: None,
        };
        let is_queued = call.request.queue_key().is_some();
        let is_long = match &call.request {
            Request::Lock(_) | Request::Campaign(_) | Request::Defragment(_) => true,
            Request::Compact(compaction) => compaction.physical,
            _ => false,
        };
        self.time_call(number, member, is_long);
        self.history.begin(number, call);
        let percent = if is_queued { QUEUE_DEADLINES_PERCENT } else { DEADLINES_PERCENT };
        if self.rng.chance(percent) {
            let longest = self.rng.pick(&[1_000, 20_000, 2_000_000]);
            let timeout = self.rng.micros(0..longest);
            self.queue.after(timeout, Due::Deadline { call: number });
        }
        self.wake_serving(member);
        Some(number)
    }

    /// Lets the client of a call go away.
    pub(super) fn give_up(&mut self, number: u64) {
        if let Some(call) = self.cancel(number) {
            self.continue_client(&call, false, None);
        }
    }

    /// Ends a call without an answer, and returns it unless it belongs to the v2 API.
    pub(super) fn cancel(&mut self, number: u64) -> Option<Call> {
        self.end_timed_call(number);
        if self.give_up_v2(number) {
            return None;
        }
        let call = self.history.end(number)?;
        self.trace.line(self.queue.now(), || format!("call {number} is canceled"));
        self.history.counts.unknown += 1;
        // A call that has found its session's key in place may just write it once more.
        if let Some(Expected { result: Ok(Reply::Txn(false, _)), .. }) = &call.expected {
            self.checker.excuse(call.request.queue_key());
        }
        if let Some(process) = self.process(call.member) {
            process.serving.cancel(call.task);
        }
        self.wake_serving(call.member);
        Some(call)
    }

    /// Checks the answer to a call, and lets its client continue.
    pub(super) fn answered(&mut self, number: u64, answer: &Answer) -> Result<(), Violation> {
        let Some(call) = self.history.end(number) else { return Ok(()) };
        self.trace.line(self.queue.now(), || format!("call {number}: {answer:?}"));
        let verdict = self.checker.result(&call, answer)?;
        let held = match answer {
            Ok(message) => self.checker.acquired(&call.request, message.clone(), call.floor)?,
            Err(_) => None,
        };
        match verdict {
            Verdict::Answer(revision) => {
                self.history.counts.answered += 1;
                self.history.revision_seen = self.history.revision_seen.max(revision);
            }
            Verdict::Refusal => self.history.counts.refused += 1,
            Verdict::Failure => {
                self.history.counts.failed += 1;
                self.check_failed_call(number)?;
            }
        }
        self.end_timed_call(number);
        if verdict != Verdict::Failure {
            self.changes.removals.remove(&number);
            self.changes.promotions.remove(&number);
        }
        if let Err(status) = answer
            && invites_repeat(status)
        {
            self.check_give_up(&call, status)?;
            self.repeat_or_continue(call);
        } else {
            self.continue_client(&call, matches!(verdict, Verdict::Answer(_)), held);
        }
        Ok(())
    }

    /// Checks that reads have failed only on a bad disk.
    pub(super) fn check_read_faults(&self, member: usize) -> Result<(), Violation> {
        check(self.has_bad_disk(member) || !self.has_failed_read(member), || {
            "a read meets a fault on a good disk".to_owned()
        })
    }

    /// Returns whether the member's process has counted a failed read of its database.
    pub(super) fn has_failed_read(&self, member: usize) -> bool {
        let process = self.members[member].process.as_ref();
        process.is_some_and(|process| process.serving.read_faults() > 0)
    }
}
