//! Follows calls and log entries, and checks them against the model.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use machine::{Outcome, Reply};
use node::{Completion, Event};
use prost::Message as _;
use proto::etcdserverpb::{InternalRaftRequest, WatchResponse};
use rpc::api::errors;

use super::Counts;
use super::calls::{self, Answer, Credentials, Op};
use super::model::{Model, Users};
use crate::check::{ObservedEntry, Violation, check};
use crate::client::connection::Connection;
use crate::cluster::Process;
use crate::rng::Rng;
use crate::rounds::Clients;

/// Short, so that runs have both watchers that resume and streams that end.
pub(super) const REGRANT_TIMEOUT: Duration = Duration::from_millis(900);
/// Time in which a member has to end a stream whose user it knows to have lost the right.
const CANCEL_TIME_MAX: Duration = Duration::from_secs(3);

#[derive(Debug)]
struct Call {
    member: usize,
    credentials: Credentials,
    op: Op,
    /// The last entry that its member had applied when it began, and the last one that any member had.
    local_index: u64,
    global_index: u64,
}

#[derive(Debug)]
struct Watch {
    call: usize,
    connection: Connection,
    /// When its member last knew users that allow it, by that member's clock.
    allowed_at: Option<Duration>,
}

/// All calls of a run.
#[derive(Debug)]
pub(super) struct Checker {
    pub(super) model: Model,
    pub(super) counts: Counts,
    /// The tokens of all logins.
    pub(super) tokens: Vec<Credentials>,
    /// The answers that were checked, for the trace.
    pub(super) answered: Vec<(usize, Answer)>,
    calls: Vec<Call>,
    answers: Rc<RefCell<Vec<(usize, Answer)>>>,
    watches: Vec<Watch>,
    /// The call of each request ID.
    proposals: BTreeMap<u64, usize>,
    /// The index of the entry that has made each revision.
    revisions: BTreeMap<i64, u64>,
    /// The last entry that any member has applied.
    applied: u64,
    skipped: BTreeMap<usize, Skipped>,
    rng: Rng,
}

/// The entries that a member has not applied one by one. A snapshot with other users ends all logins.
#[derive(Debug, Default)]
struct Skipped {
    /// The index of its last snapshot.
    until: u64,
    /// The last entry that it has applied, or that snapshot.
    observed: u64,
}

impl Skipped {
    /// Notes that the member had the state at `index` before it applied the entries up to `observed`.
    fn skip_to(&mut self, index: u64, observed: u64) {
        if index > self.observed {
            self.until = index;
        }
        self.observed = observed;
    }
}

impl Checker {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            model: Model::default(),
            counts: Counts::default(),
            tokens: Vec::new(),
            answered: Vec::new(),
            calls: Vec::new(),
            answers: Rc::default(),
            watches: Vec::new(),
            proposals: BTreeMap::new(),
            revisions: BTreeMap::new(),
            applied: 0,
            skipped: BTreeMap::new(),
            rng,
        }
    }

    /// Begins a call, and returns its number.
    pub(super) fn call(
        &mut self,
        member: usize,
        process: &Process,
        credentials: Credentials,
        op: Op,
    ) -> usize {
        let (number, caller) = (self.calls.len(), credentials.caller());
        let (local_index, global_index) = (process.node.status().applied_index(), self.applied);
        self.calls.push(Call { member, credentials, op, local_index, global_index });
        if let Op::Watch(_) = op {
            let (_method, create) = calls::encode(op);
            let connection = Connection::with_requests([create]);
            process.serving.watch(&connection, caller);
            self.watches.push(Watch { call: number, connection, allowed_at: None });
            return number;
        }
        let answers = Rc::clone(&self.answers);
        process.serving.start(number as u64, async move |services| {
            let answer = calls::serve(&services, &caller, op).await;
            answers.borrow_mut().push((number, answer));
        });
        number
    }

    /// Forgets the streams of a process that has ended.
    pub(super) fn forget(&mut self, member: usize) {
        self.watches.retain(|watch| self.calls[watch.call].member != member);
    }

    /// Checks that a call which has succeeded had the right at some time since it began. What a member answers from its own
    /// state, it may check against its own users.
    fn check_success(&self, number: usize) -> Result<(), Violation> {
        let call @ Call { credentials, op, .. } = &self.calls[number];
        let is_local =
            matches!(op, Op::Get { is_serializable: true, .. } | Op::Watch(_) | Op::GrantLease);
        let since =
            || self.model.since(if is_local { call.local_index } else { call.global_index });
        let had_right = since().any(|users| users.knows(credentials, *op))
            && since().any(|users| users.allows(credentials, *op));
        check(had_right, || {
            format!(
                "call {number} succeeds without the right: {call:?}, {:?}",
                self.model.current()
            )
        })
    }

    fn check_answer(&mut self, number: usize, answer: &Answer) -> Result<(), Violation> {
        let call @ Call { credentials, op, .. } = &self.calls[number];
        match answer {
            Answer::Served(token) => {
                self.counts.served += 1;
                if let Op::Login(user, password) = *op {
                    self.tokens.push(Credentials::Token { user, password, token: token.clone() });
                }
                self.check_success(number)
            }
            Answer::Denied => {
                self.counts.denied += 1;
                let mut since = self.model.since(call.local_index);
                let had_reason = since
                    .any(|users| !users.knows(credentials, *op) || !users.allows(credentials, *op));
                check(had_reason, || {
                    format!("call {number} is denied in spite of the right: {call:?}")
                })
            }
            Answer::Other(_) => Ok(()),
        }
    }

    /// Checks an entry that a member is the first to apply, whether or not its caller learns of that.
    fn apply(&mut self, entry: ObservedEntry) -> Result<(), Violation> {
        self.applied = entry.index;
        let Some(Outcome { revision, result: Ok(reply), .. }) = entry.outcome else {
            return Ok(());
        };
        self.revisions.entry(revision).or_insert(entry.index);
        let request = InternalRaftRequest::decode(entry.content).unwrap_or_default();
        let Some(&number) = request.header.and_then(|header| self.proposals.get(&header.id)) else {
            return Ok(());
        };
        let call @ Call { credentials, op, .. } = &self.calls[number];
        let takes_effect = match op {
            Op::V2Put { .. } | Op::V2Change(_) => matches!(reply, Reply::Txn(txn) if txn.succeeded),
            _ => !matches!(op, Op::Login(..)),
        };
        if !takes_effect {
            return Ok(());
        }
        self.check_success(number)?;
        if matches!(op, Op::Put(_) | Op::V2Put { .. } | Op::V2Change(_)) {
            let users = self.model.current();
            let has_right = users.knows(credentials, *op) && users.allows(credentials, *op);
            check(has_right, || {
                format!("entry {} is written without the right: {call:?}, {users:?}", entry.index)
            })?;
        }
        self.model.apply(entry.index, *op);
        Ok(())
    }

    /// Checks what a watch has received. Returns whether it goes on.
    fn read(
        &mut self,
        watch: &mut Watch,
        applied: u64,
        clock: Duration,
    ) -> Result<bool, Violation> {
        let call @ Call { credentials, op, .. } = &self.calls[watch.call];
        let has_right =
            |users: &Users| users.knows(credentials, *op) && users.allows(credentials, *op);
        while let Some(message) = watch.connection.next_response() {
            let response = WatchResponse::decode(message).unwrap_or_default();
            if response.canceled {
                check(response.created, || format!("{call:?} is canceled unasked"))?;
                return Ok(false);
            }
            if response.created {
                self.check_success(watch.call)?;
                watch.allowed_at = Some(clock);
            }
            for kv in response.events.into_iter().filter_map(|event| event.kv) {
                self.counts.events += 1;
                let index = self.revisions.get(&kv.mod_revision).copied().unwrap_or(self.applied);
                let had_right = self.model.since(index).any(has_right);
                check(had_right, || {
                    format!("{call:?} gets the event of entry {index} without the right")
                })?;
            }
        }
        if watch.connection.ended() == Some(Err(errors::OPEN_NEW_STREAM)) {
            self.counts.canceled += 1;
            // A token names no user while authentication is disabled.
            let has_token = matches!(credentials, Credentials::Token { .. });
            let mut since = self.model.since(call.local_index);
            let had_reason = since.any(|users| !has_right(users) || has_token && !users.is_enabled)
                || self.model.has_deletion(call.local_index, credentials)
                || self.model.has_change(call.local_index, self.skipped[&call.member].until);
            check(had_reason, || format!("{call:?} is ended in spite of the right"))?;
        }
        // A member that is behind may meet a token before it applies that token's password.
        let is_known = |users: &Users| {
            users.knows(credentials, *op)
                || self.model.since(applied).any(|later| later.has_password_of(credentials))
        };
        let local = self.model.since(applied).next();
        let is_allowed = local.is_some_and(|it| is_known(it) && it.allows(credentials, *op));
        if let Some(allowed_at) = &mut watch.allowed_at {
            *allowed_at = if is_allowed { clock } else { *allowed_at };
            check(clock < *allowed_at + CANCEL_TIME_MAX, || {
                format!("{call:?} goes on without the right")
            })?;
        }
        Ok(watch.connection.ended().is_none())
    }
}

impl Clients for Checker {
    fn observe(
        &mut self,
        member: usize,
        process: &mut Process,
        completions: Vec<Completion>,
    ) -> Result<(), Violation> {
        for completion in completions {
            process.serving.complete(completion);
        }
        for entry in process.observer.take(process.node.machine().has_unfinished()) {
            self.skipped.entry(member).or_default().skip_to(entry.index - 1, entry.index);
            if entry.index > self.applied {
                self.apply(entry)?;
            }
        }
        let applied = process.node.machine().applied().index;
        self.skipped.entry(member).or_default().skip_to(applied, applied);
        Ok(())
    }

    fn serve(
        &mut self,
        member: usize,
        process: &mut Process,
        clock: Duration,
    ) -> Result<Vec<Event>, Violation> {
        let work = process.serving.run(clock, &mut self.rng);
        work.jobs.into_iter().for_each(crate::runtime::Job::run);
        for (call, event) in &work.events {
            if let (Some(call), Event::Propose(proposals)) = (call, event) {
                let number = usize::try_from(*call).unwrap_or(usize::MAX);
                self.proposals.extend(proposals.iter().map(|proposal| (proposal.id, number)));
            }
        }
        for (number, answer) in self.answers.take() {
            self.check_answer(number, &answer)?;
            self.answered.push((number, answer));
        }
        let applied = process.node.status().applied_index();
        for mut watch in std::mem::take(&mut self.watches) {
            if self.calls[watch.call].member != member || self.read(&mut watch, applied, clock)? {
                self.watches.push(watch);
            } else {
                watch.connection.close();
            }
        }
        Ok(work.events.into_iter().map(|(_, event)| event).collect())
    }
}
