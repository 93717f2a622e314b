//! Clients of the v2 API: some send requests, others wait for changes, also after the last fault.

use std::collections::BTreeMap;
use std::time::Duration;

use rpc::api::errors;
use rpc::api::status::Status;
use service::IntoStatus as _;
use service::v2::{Error, ErrorCode};

use super::{Due, Phase, World};
use crate::check::{FAILURES, Violation, Wait, check};
use crate::client::v2::{Answer, Request, Workload};
use crate::runtime::TaskId;

/// Pause of a client that finds no running member.
const RETRY: Duration = Duration::from_millis(50);

/// Calls for which a client does not wait as long as it takes, in percent; the second number is for those that wait for changes.
const DEADLINES_PERCENT: [u64; 2] = [4, 40];

/// Waits that are followed by one for something else, in percent.
const NEW_WAITS_PERCENT: u64 = 15;

/// All clients of the v2 API.
#[derive(Debug)]
pub(super) struct Clients {
    workload: Workload,
    /// What the last clients wait for.
    waits: Vec<Wait>,
    calls: BTreeMap<u64, Call>,
}

/// A call that has not ended.
#[derive(Debug)]
struct Call {
    member: usize,
    client: usize,
    request: Request,
    task: TaskId,
    /// The highest revision that any client had seen when it began.
    floor: i64,
    /// Whether the member has confirmed that the client waits.
    is_waiting: bool,
}

impl Clients {
    pub(super) fn new(mut workload: Workload, waits: usize) -> Self {
        let waits = (0..waits).map(|_| workload.wait(0)).collect();
        Self { workload, waits, calls: BTreeMap::new() }
    }
}

impl World {
    /// Returns which wait a client has, if it is one that waits.
    fn wait_of(&self, client: usize) -> Option<usize> {
        client.checked_sub(self.scenario.v2.clients)
    }

    /// Sends the next request of a client.
    pub(super) fn client_v2(&mut self, client: usize) {
        let wait = self.wait_of(client);
        let is_over = match self.schedule.phase {
            Phase::Work => false,
            Phase::Quiesce => wait.is_none(),
            Phase::LastStart | Phase::Over => true,
        };
        if is_over {
            return;
        }
        let Some(member) = self.serving_member() else {
            self.queue.after(RETRY, Due::V2 { client });
            return;
        };
        let (is_new, index) =
            (self.rng.chance(NEW_WAITS_PERCENT), self.checker.model().stand().revision);
        let Clients { workload, waits, .. } = &mut self.clients.v2;
        let request = if let Some(place) = wait {
            waits[place].resume();
            if is_new && self.schedule.phase == Phase::Work {
                waits[place] = workload.wait(index);
            }
            let Wait { path, is_recursive, from, .. } = waits[place].clone();
            Request::Wait { path, is_recursive, from, stream: workload.stream() }
        } else {
            workload.next(&self.checker.v2().tree(index))
        };
        self.call_v2(member, client, request);
    }

    fn call_v2(&mut self, member: usize, client: usize, request: Request) {
        let now = self.queue.now();
        let number = self.history.next_call();
        self.trace.line(now, || format!("v2 call {number} to m{}: {request:?}", member + 1));
        if let Request::Change(change) = &request {
            self.checker.ask_v2(number, change.clone(), now, self.members[member].set_back_ms > 0);
        }
        let Some(process) = &self.members[member].process else { return };
        let task = process.serving.call_v2(number, request.clone());
        let floor = self.history.revision_seen;
        let call = Call { member, client, request, task, floor, is_waiting: false };
        self.clients.v2.calls.insert(number, call);
        let waits = self.wait_of(client).is_some();
        self.time_call(number, member, waits);
        if self.is_working() && self.rng.chance(DEADLINES_PERCENT[usize::from(waits)]) {
            let longest = self.rng.pick(&[1_000, 20_000, 2_000_000]);
            let timeout = self.rng.micros(0..longest);
            self.queue.after(timeout, Due::Deadline { call: number });
        }
        self.wake_serving(member);
    }

    /// Lets the client of a call go away. Returns false if this is no open call of the v2 API.
    pub(super) fn give_up_v2(&mut self, number: u64) -> bool {
        let Some(call) = self.clients.v2.calls.remove(&number) else { return false };
        self.trace.line(self.queue.now(), || format!("v2 call {number} is canceled"));
        self.history.counts.unknown += 1;
        if let Some(process) = self.process(call.member) {
            process.serving.cancel(call.task);
        }
        self.wake_serving(call.member);
        self.continue_v2(call.client);
        true
    }

    /// Returns the numbers of the open calls to `member`.
    pub(super) fn v2_calls_at(&self, member: usize) -> Vec<u64> {
        let calls = self.clients.v2.calls.iter().filter(|(_, call)| call.member == member);
        calls.map(|(number, _)| *number).collect()
    }

    /// Gives up all calls to a member's process.
    pub(super) fn forget_v2(&mut self, member: usize) {
        let lost = self.clients.v2.calls.extract_if(.., |_, call| call.member == member);
        for (_, call) in lost.collect::<Vec<_>>() {
            self.history.counts.unknown += 1;
            self.continue_v2(call.client);
        }
    }

    fn continue_v2(&mut self, client: usize) {
        let pause = self.pause();
        self.queue.after(pause, Due::V2 { client });
    }

    /// Checks an answer, and lets the client continue after the last one of a call.
    pub(super) fn answered_v2(&mut self, number: u64, answer: Answer) -> Result<(), Violation> {
        let Some(mut call) = self.clients.v2.calls.remove(&number) else { return Ok(()) };
        self.trace.line(self.queue.now(), || format!("v2 call {number}: {answer:?}"));
        let is_last = call.request.ends_with(&answer);
        let counts = &mut self.history.counts;
        match &answer {
            answer if is_lost(&call, answer) => {
                counts.refused += 1;
                self.check_lost(&call, answer)?;
            }
            Answer::Refused(error) if error.code == ErrorCode::RaftInternal => {
                counts.failed += 1;
                self.check_failure(&call, error)?;
                self.check_failed_call(number)?;
            }
            _ => {
                let is_refused = matches!(answer, Answer::Refused(_));
                *(if is_refused { &mut counts.refused } else { &mut counts.answered }) += 1;
                call.is_waiting |= matches!(answer, Answer::Waiting(_));
                let seen = self.check_v2(number, &call, answer)?;
                self.history.revision_seen = self.history.revision_seen.max(seen);
            }
        }
        if is_last {
            self.end_timed_call(number);
            self.continue_v2(call.client);
        } else {
            self.clients.v2.calls.insert(number, call);
        }
        Ok(())
    }

    fn check_v2(&mut self, number: u64, call: &Call, answer: Answer) -> Result<i64, Violation> {
        let Some(place) = self.wait_of(call.client) else {
            return self.checker.answer_v2(number, &call.request, answer, call.floor);
        };
        let wait = &mut self.clients.v2.waits[place];
        match answer {
            Answer::Waiting(index) => {
                wait.begin(index);
                Ok(index)
            }
            Answer::Event(event) => {
                let compacted = self.checker.model().stand().compacted;
                wait.receive(event, self.checker.v2(), compacted)
            }
            answer => Err(Violation(format!("{wait:?} is answered by {answer:?}"))),
        }
    }

    /// Checks that a member had a reason not to answer.
    fn check_failure(&self, call: &Call, error: &Error) -> Result<(), Violation> {
        let has_fault = self.has_failed_read(call.member);
        let is_it = |status: &Status| status.message == *error.cause;
        let has_ttl = matches!(&call.request, Request::Change(change) if change.ttl.is_some());
        let is_known = FAILURES.iter().any(|failure| is_it(&failure.into_status()))
            || [errors::NO_SPACE, errors::TIMEOUT, errors::APPLIED_THEN_COMPACTED].iter().any(is_it)
            // The TTL may end before the node is written, and the history before a list is.
            || (has_ttl && is_it(&errors::LEASE_NOT_FOUND))
            || (matches!(call.request, Request::Get { .. }) && is_it(&errors::COMPACTED));
        check(has_fault || is_known, || format!("{:?} fails: {error:?}", call.request))
    }

    /// Checks that the history was compacted from which a client would get its next event, and lets it begin again.
    fn check_lost(&mut self, call: &Call, answer: &Answer) -> Result<(), Violation> {
        let compacted = self.checker.model().stand().compacted;
        let place = self.wait_of(call.client);
        let wait = place.and_then(|place| self.clients.v2.waits.get_mut(place));
        let Some(wait) = wait else {
            return Err(Violation(format!("{:?} is answered by {answer:?}", call.request)));
        };
        wait.resume();
        check(wait.from <= compacted, || format!("{wait:?} is answered by {answer:?}"))?;
        *wait = Wait::new(wait.path.clone(), wait.is_recursive, 0);
        Ok(())
    }

    /// Returns why the clients are not at rest: each that waits has to have received all events.
    pub(super) fn unrest_v2(&self) -> Option<String> {
        let Clients { waits, calls, .. } = &self.clients.v2;
        if !self.checker.v2().have_expired() {
            return Some("a node with a TTL has not expired".to_owned());
        }
        if calls.len() != waits.len() || calls.values().any(|call| !call.is_waiting) {
            return Some(format!("calls of the v2 API do not end: {calls:?}"));
        }
        let missed = waits.iter().find_map(|wait| Some((wait, wait.missed(self.checker.v2())?)));
        missed.map(|(wait, event)| format!("{wait:?} has not received {event:?}"))
    }
}

/// Returns whether the history is gone that a client needs that waits.
fn is_lost(call: &Call, answer: &Answer) -> bool {
    match answer {
        Answer::Lost => true,
        Answer::Refused(error) => {
            error.code == ErrorCode::EventIndexCleared
                || (matches!(call.request, Request::Wait { .. })
                    && *error == errors::COMPACTED.into())
        }
        _ => false,
    }
}
