//! Clients that put a new key at any address, and what they conclude from the answers.
//!
//! They never go by the members' ids or histories. Two members are of one cluster if each has what the other has acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use node::{Answer, Completion, Event, Proposal, Stop, Token};
use prost::Message as _;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RangeRequest, RequestHeader};

use crate::check::{Violation, check};
use crate::cluster::{Member, Process};
use crate::rng::Rng;
use crate::rounds::Clients;
use crate::runtime::AskedMember;

/// The tokens of the services are below, and that of a snapshot is above.
const FIRST_TOKEN: u64 = 1 << 63;

/// An acknowledged put.
#[derive(Debug, Clone)]
pub(super) struct Write {
    pub(super) key: Bytes,
    pub(super) member: usize,
    /// Whether the member lacked a write that the operator's cluster had acknowledged before the call.
    pub(super) is_stray: bool,
}

/// What the clients know.
#[derive(Debug)]
pub(super) struct Writes {
    /// Open calls by token, with the last of `kept` at their beginning.
    calls: BTreeMap<u64, Option<Bytes>>,
    tokens: u64,
    /// What the operator's cluster has acknowledged, and must have.
    pub(super) kept: Vec<Bytes>,
    /// The writes since the last tick.
    pub(super) new: Vec<Write>,
    /// Requests between members, with their senders.
    pub(super) requests: Vec<(usize, AskedMember)>,
    /// Members that have exited with status 0.
    pub(super) exited: BTreeSet<usize>,
    rng: Rng,
}

impl Writes {
    pub(super) fn new(rng: Rng) -> Self {
        let (calls, kept, new, requests, exited) = Default::default();
        Self { calls, tokens: 0, kept, new, requests, exited, rng }
    }

    pub(super) fn put(&mut self, process: &Process) -> Event {
        self.tokens += 1;
        let (token, id) = (Token(FIRST_TOKEN + self.tokens), process.node.request_ids().next());
        self.calls.insert(token.0, self.kept.last().cloned());
        let request = InternalRaftRequest {
            header: Some(RequestHeader { id, ..Default::default() }),
            put: Some(PutRequest { key: key_of(token), ..Default::default() }),
            ..Default::default()
        };
        Event::Propose(vec![Proposal { token, id, data: request.encode_to_vec().into() }])
    }

    /// Gives up open calls, and all writes but the first `count`, as an operator does after a disaster.
    pub(super) fn keep_only(&mut self, count: usize) {
        self.kept.truncate(count);
        self.calls.clear();
    }
}

fn key_of(token: Token) -> Bytes {
    format!("key {};", token.0 - FIRST_TOKEN).into()
}

pub(super) fn has(process: &Process, key: &Bytes) -> bool {
    let request = RangeRequest { key: key.clone(), count_only: true, ..Default::default() };
    process.node.reader().range(&request).is_ok_and(|(_, reply)| reply.count > 0)
}

impl Clients for Writes {
    fn observe(
        &mut self,
        member: usize,
        process: &mut Process,
        completions: Vec<Completion>,
    ) -> Result<(), Violation> {
        for completion in completions {
            match (self.calls.remove(&completion.token.0), &completion.answer) {
                (Some(before), Answer::Applied(outcome)) if outcome.result.is_ok() => {
                    let (key, is_stray) =
                        (key_of(completion.token), before.is_some_and(|it| !has(process, &it)));
                    if !is_stray {
                        self.kept.push(key.clone());
                    }
                    self.new.push(Write { key, member, is_stray });
                }
                _ if completion.token.0 < FIRST_TOKEN => process.serving.complete(completion),
                _ => {}
            }
        }
        let status = process.node.status();
        check(!status.has_no_space() && !status.is_corrupt(), || {
            format!("no harm: {member} knows of an alarm")
        })
    }

    fn allows_stop(
        &mut self,
        place: usize,
        member: &mut Member,
        stop: &Stop,
    ) -> Result<bool, Violation> {
        if !member.note_stop(stop)? && matches!(stop, Stop::Removed) {
            self.exited.insert(place);
        }
        Ok(true)
    }

    fn serve(
        &mut self,
        member: usize,
        process: &mut Process,
        clock: Duration,
    ) -> Result<Vec<Event>, Violation> {
        let work = process.serving.run(clock, &mut self.rng);
        for job in work.jobs {
            job.run();
        }
        for (asker, answer) in work.member_answers {
            // The other process may have ended.
            drop(asker.reply.send(answer));
        }
        self.requests.extend(work.member_requests.into_iter().map(|request| (member, request)));
        Ok(work.events.into_iter().map(|(_, event)| event).collect())
    }
}
