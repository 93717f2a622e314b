//! Sessions: clients that wait for locks and elections.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::DeleteRangeRequest;

use super::{Due, Phase, World};
use crate::check::{Position, Violation, check};
use crate::client::Request;
use crate::history::Call;

/// Pause of a session that finds no running member.
const RETRY: Duration = Duration::from_millis(50);

/// Time after which nothing may be left of a call that has ended.
const REMOVED_AFTER: Duration = Duration::from_secs(30);

impl World {
    /// Returns the place of the session that a client has, if it has one.
    pub(super) fn session_of(&self, client: usize) -> Option<usize> {
        client.checked_sub(self.scenario.clients + self.scenario.admins)
    }

    /// Sends the next request of a session.
    pub(super) fn session(&mut self, client: usize, place: usize) {
        if self.clients.sessions[place].is_idle() && self.schedule.phase != Phase::Work {
            return;
        }
        let Some(member) = self.serving_member() else {
            self.queue.after(RETRY, Due::Client { client });
            return;
        };
        let session = &mut self.clients.sessions[place];
        if let Some(held) = session.given_back() {
            self.checker.release(held);
        }
        let request = session.request(&mut self.rng);
        self.call(member, Some(client), request);
    }

    /// Lets the client of a call continue. `is_done` says whether the call has succeeded, and `held`
    /// what it has got a session.
    pub(super) fn continue_client(&mut self, call: &Call, is_done: bool, held: Option<Position>) {
        let Some(client) = call.client else { return };
        let Some(place) = self.session_of(client) else {
            self.schedule_client(client);
            return;
        };
        let pause = self.clients.sessions[place].answered(is_done, held, &mut self.rng);
        self.queue.after(pause, Due::Client { client });
    }

    /// Returns whether all sessions have given back what they held.
    pub(super) fn are_sessions_idle(&self) -> bool {
        self.clients.sessions.iter().all(|session| session.is_idle())
    }

    /// Checks that only excused keys are left in queues, and removes those. `waited` is the time since
    /// the last faults.
    pub(super) fn clear_queues(&mut self, waited: Duration) -> Result<(), Violation> {
        let waiting = self.history.calls().filter_map(|call| call.request.queue_key());
        let held = self.clients.sessions.iter().filter_map(|session| session.held());
        let used: BTreeSet<Bytes> = waiting.chain(held.map(|held| held.key.clone())).collect();
        let is_over = waited >= REMOVED_AFTER || self.are_sessions_idle();
        for (key, is_excused) in self.checker.left_in_queues(&used) {
            check(is_excused || !is_over, || {
                format!("{key:?} is left in a queue, but no call waits with it")
            })?;
            if let Some(member) = self.serving_member().filter(|_| is_excused) {
                let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
                self.call(member, None, Request::Delete(delete));
            }
        }
        Ok(())
    }
}
