//! Watch streams: each is served by one member, and moves to another one when that is gone, or at
//! random.

use std::time::Duration;

use rpc::api::errors;
use rpc::api::status::Code;

use super::{Due, Phase, Step, World};
use crate::check::Violation;
use crate::client::connection::Connection;
use crate::serving_thread::caller;

/// Pause of a client that finds no running member.
const RETRY: Duration = Duration::from_millis(50);

/// Requests at which the client moves to another member instead, in percent.
const MOVES_PERCENT: u64 = 3;

impl World {
    /// Opens the stream of the client at `place` at a random running member.
    pub(super) fn find_home(&mut self, place: usize) {
        let Some(member) = self.serving_member() else {
            self.queue.after(RETRY, Due::Home { place });
            return;
        };
        let connection = Connection::new(self.rng.pick(&[1, 3, 1000]));
        let requires_leader = self.rng.chance(30);
        let caller = caller(place, requires_leader);
        let Some(process) = self.members[member].process.as_ref() else { return };
        process.serving.watch(&connection, caller);
        self.watches.clients[place].resume(connection, &mut self.rng);
        self.watches.homes[place] = Some((member, self.members[member].life));
        self.trace.line(self.queue.now(), || format!("stream {place} is with m{}", member + 1));
        self.wake_serving(member);
        self.soon(member, Duration::ZERO, Step::Read(place));
        self.soon(member, Duration::from_millis(5), Step::Request(place));
    }

    /// Ends all streams of a process.
    pub(super) fn lose_homes(&mut self, member: usize) {
        for place in 0..self.watches.homes.len() {
            if self.watches.homes[place].is_some_and(|(home, _)| home == member) {
                self.leave_home(place);
            }
        }
    }

    fn leave_home(&mut self, place: usize) {
        self.watches.clients[place].connection().close();
        self.watches.homes[place] = None;
        let pause = self.rng.micros(1_000..50_000);
        self.queue.after(pause, Due::Home { place });
    }

    fn is_home(&self, place: usize, member: usize) -> bool {
        self.watches.homes[place] == Some((member, self.members[member].life))
    }

    pub(super) fn read(&mut self, member: usize, place: usize) -> Result<(), Violation> {
        if !self.is_home(place, member) {
            return Ok(());
        }
        let max = self.rng.pick(&[1, 2, 100]);
        let slow = self.rng.chance(5);
        let pause = self.rng.micros(1_000..if slow { 1_500_000 } else { 40_000 });
        let client = &mut self.watches.clients[place];
        let read = client.read(max, &mut self.rng, self.checker.model())?;
        if read > 0 {
            self.trace.line(self.queue.now(), || format!("stream {place} reads {read} answers"));
        }
        match self.watches.clients[place].connection().ended() {
            None => self.soon(member, pause, Step::Read(place)),
            Some(Err(status))
                if [errors::NO_LEADER, errors::NOT_SUPPORTED_FOR_LEARNER].contains(&status)
                    || [
                        errors::DISK_STALLED,
                        errors::DISK_STALLED.with_goaway(),
                        errors::CUT_OFF,
                    ]
                    .contains(&status) =>
            {
                self.leave_home(place);
            }
            Some(Err(status))
                if status == errors::EVENTS_COMPACTED
                    && self.watches.clients[place]
                        .is_behind(self.checker.model().stand().compacted) =>
            {
                self.trace.line(self.queue.now(), || format!("stream {place} ends: {status}"));
                self.leave_home(place);
            }
            // The events of a long revision are read while they are sent. If that read fails,
            // going on would skip events. The client resumes, and is still checked for every event.
            Some(Err(status)) if status.code == Code::Internal && self.has_failed_read(member) => {
                self.check_read_faults(member)?;
                self.trace.line(self.queue.now(), || format!("stream {place} ends: {status}"));
                self.leave_home(place);
            }
            Some(end) => return Err(Violation(format!("watch stream {place} ends: {end:?}"))),
        }
        self.wake_serving(member);
        Ok(())
    }

    pub(super) fn request(&mut self, member: usize, place: usize) {
        if self.schedule.phase != Phase::Work || !self.is_home(place, member) {
            return;
        }
        let pause = self.rng.micros(10_000..300_000);
        if self.rng.chance(MOVES_PERCENT) {
            self.leave_home(place);
        } else {
            let model = self.checker.model();
            self.watches.clients[place].request(&mut self.clients.workload, &mut self.rng, model);
            self.soon(member, pause, Step::Request(place));
        }
        self.wake_serving(member);
    }
}
