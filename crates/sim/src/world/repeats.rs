//! Clients repeat writes that have failed, as libraries and balancers do without being asked.
//!
//! No write may then be applied twice, unless its first attempt has reached the request timeout, or
//! a member that had it has died. So a live member may give up on a write earlier only if that
//! attempt is never applied, whether or not the client has repeated it in this run.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proto::raftpb;
use rpc::api::errors;
use rpc::api::status::Status;

use super::{Due, World};
use crate::check::Violation;
use crate::client::Request;
use crate::history::Call;

/// Failed writes that are repeated, in percent.
const REPEATS_PERCENT: u64 = 75;

/// For each proposal, the members that have sent it to a leader, and their lives.
#[derive(Debug, Default)]
pub(super) struct Senders(BTreeMap<Bytes, Vec<Sender>>);

#[derive(Debug)]
struct Sender {
    member: usize,
    life: u32,
}

impl World {
    /// Notes that a member sends proposals, its own or those of others.
    pub(super) fn note_sender(&mut self, member: usize, proposals: &raftpb::Message) {
        let life = self.members[member].life;
        for entry in &proposals.entries {
            self.clients
                .senders
                .0
                .entry(entry.data.clone())
                .or_default()
                .push(Sender { member, life });
        }
    }

    /// Checks a call that a live member has failed with `status`.
    pub(super) fn check_give_up(&mut self, call: &Call, status: &Status) -> Result<(), Violation> {
        let Some(proposal) = &call.proposal else { return Ok(()) };
        let waited = self.members[call.member].clock(self.queue.now()).saturating_sub(call.began);
        let has_died = |sender: &Sender| {
            let member = &self.members[sender.member];
            member.life != sender.life || member.process.is_none()
        };
        if status.message == errors::STOPPED.message
            || waited >= self.scenario.serving.options.request_timeout
            || self
                .clients
                .senders
                .0
                .get(proposal)
                .is_some_and(|senders| senders.iter().any(has_died))
        {
            return Ok(());
        }
        self.checker.give_up(proposal.clone())
    }

    /// Lets the client of a call repeat it, or go on, after a failure or a closed connection.
    pub(super) fn repeat_or_continue(&mut self, call: Call) {
        let is_write = call.request.has_reply() || call.request.is_recipe();
        match call.client {
            Some(client) if is_write && self.is_working() && self.rng.chance(REPEATS_PERCENT) => {
                let pause = self.rng.micros(1_000..100_000);
                self.queue.after(pause, Due::Repeat { client, request: Box::new(call.request) });
            }
            _ => self.continue_client(&call, false, None),
        }
    }

    /// Sends a request once more, to any member.
    pub(super) fn repeat(&mut self, client: usize, request: Box<Request>) {
        match self.serving_member() {
            Some(member) => {
                self.history.counts.repeated += 1;
                self.call(member, Some(client), *request);
            }
            None => self.queue.after(Duration::from_millis(50), Due::Repeat { client, request }),
        }
    }
}
