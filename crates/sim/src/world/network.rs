//! The network between members: messages may be late, lost, duplicated or reordered, and links may
//! be closed, or hold their bytes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use machine::membership::Version;
use node::{Event, Now};
use prost::Message as _;
use proto::raftpb::{self, MessageType};

use super::{Due, Step, World};
use crate::check::Violation;
use crate::scenario::{Isolation, Network};

/// The release of all members.
const RELEASE: Version = Version::new(3, 7, 0);

/// How often a leader asks the other members for their release.
const VERSIONS_INTERVAL: Duration = Duration::from_secs(4);

/// Links that are closed.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// For each sender and receiver, until when the link is closed.
    closed: BTreeMap<(usize, usize), Duration>,
    /// The same for closed links whose messages wait in a TCP queue.
    held: BTreeMap<(usize, usize), Duration>,
    /// For each member, how often the others have seen their connections to it end.
    resets: BTreeMap<usize, u32>,
}

impl Links {
    fn close(&mut self, from: usize, to: usize, until: Duration) {
        let closed = self.closed.entry((from, to)).or_default();
        *closed = until.max(*closed);
    }

    /// Returns whether a message sent at `now` can get from `from` to `to`.
    pub(super) fn is_open(&self, from: usize, to: usize, now: Duration) -> bool {
        self.closed.get(&(from, to)).is_none_or(|until| *until <= now)
    }

    /// Opens all links.
    pub(super) fn open_all(&mut self) {
        self.closed.clear();
        self.held.clear();
    }

    /// Returns for how much longer a link holds its messages.
    fn rest_of_hold(&self, from: usize, to: usize, now: Duration) -> Option<Duration> {
        self.held.get(&(from, to))?.checked_sub(now).filter(|rest| !rest.is_zero())
    }

    fn connection_to(&self, member: usize) -> u32 {
        self.resets.get(&member).copied().unwrap_or_default()
    }
}

impl World {
    /// Returns the position of a member.
    pub(super) fn place_of(&self, id: u64) -> Option<usize> {
        self.members.iter().position(|member| member.id == id)
    }

    pub(super) fn network(&self) -> Network {
        if self.is_working() {
            self.scenario.network
        } else {
            Network { lost_permille: 0, late_permille: 0, ..self.scenario.network }
        }
    }

    /// Draws the delay of a message.
    pub(super) fn delay(&mut self) -> Duration {
        let network = self.network();
        let factor = if self.rng.below(1000) < network.late_permille { 100 } else { 1 };
        self.rng.micros(50..network.delay_max) * factor
    }

    /// Sends the messages and the report of a member.
    pub(super) fn send_all(
        &mut self,
        from: usize,
        messages: Vec<raftpb::Message>,
        report: Option<Box<raftpb::HealthReport>>,
    ) {
        for message in messages {
            self.send(from, message);
        }
        let Some(report) = report.filter(|_| self.has_reports()) else { return };
        for to in (0..self.members.len()).filter(|to| *to != from) {
            let is_lost = self.rng.below(1000) < self.network().lost_permille;
            if !is_lost && self.links.is_open(from, to, self.queue.now()) {
                let peer = self.members[from].id;
                if let Some(process) = self.process(to) {
                    process.serving.peers.reported(peer);
                }
                let event = Event::PeerReport { peer, report: report.clone() };
                let delay = self.delay();
                self.soon(to, delay, Step::Arrive(event));
            }
        }
    }

    fn send(&mut self, from: usize, message: raftpb::Message) {
        let Some(to) = self.place_of(message.to) else { return };
        if message.r#type() == MessageType::MsgSnap {
            self.send_snapshot(from, to, message);
            return;
        }
        let network = self.network();
        let now = self.queue.now();
        let is_open =
            self.links.is_open(from, to, now) || self.links.rest_of_hold(from, to, now).is_some();
        let is_lost = self.rng.below(1000) < network.lost_permille;
        if !is_open || is_lost || self.members[to].process.is_none() {
            if self.rng.chance(20) {
                self.report(from, Event::PeerUnreachable { peer: message.to });
            }
            return;
        }
        let is_proposal = message.r#type() == MessageType::MsgProp;
        if is_proposal {
            self.note_sender(from, &message);
        }
        let connection = is_proposal.then(|| self.links.connection_to(to));
        // A duplicated proposal would be proposed twice; connections do not duplicate messages.
        let is_doubled = !is_proposal && self.rng.below(1000) < network.doubled_permille;
        let copies = if is_doubled { 2 } else { 1 };
        let bytes: Bytes = message.encode_to_vec().into();
        for _ in 0..copies {
            let delay = self.delay()
                + crate::sites::distance(
                    &self.members[from].config.site,
                    &self.members[to].config.site,
                );
            self.queue.after(delay, Due::Message { from, to, connection, bytes: bytes.clone() });
        }
    }

    /// Sends a forged message of `term` to a member, from another member or an unknown one. It
    /// contains neither entries nor a vote.
    pub(super) fn forge(&mut self, member: usize, term: u64) {
        let other = self.rng.index(self.members.len());
        let from = if other == member { u64::MAX } else { self.members[other].id };
        let kind = self.rng.pick(&[
            MessageType::MsgHeartbeat,
            MessageType::MsgHeartbeatResp,
            MessageType::MsgApp,
            MessageType::MsgAppResp,
            MessageType::MsgVote,
            MessageType::MsgVoteResp,
            MessageType::MsgPreVote,
            MessageType::MsgPreVoteResp,
            MessageType::MsgTimeoutNow,
        ]);
        let forged = raftpb::Message {
            r#type: kind.into(),
            to: self.members[member].id,
            from,
            term,
            reject: true,
            ..raftpb::Message::default()
        };
        self.arrive(member, Event::Step(vec![forged]));
    }

    /// Sends an event about another member to a node, a little later.
    pub(super) fn report(&mut self, member: usize, event: Event) {
        let pause = self.rng.micros(100..5_000);
        self.soon(member, pause, Step::Arrive(event));
    }

    /// Delivers a message if the link is open and the receiver runs. Raft bears any other message
    /// at any time, but a proposal ends with its connection, as it does in TCP.
    pub(super) fn message(
        &mut self,
        from: usize,
        to: usize,
        connection: Option<u32>,
        bytes: Bytes,
    ) -> Result<(), Violation> {
        let now = self.queue.now();
        if let Some(rest) = self.links.rest_of_hold(from, to, now) {
            self.queue.after(rest, Due::Message { from, to, connection, bytes });
            return Ok(());
        }
        let is_reset = connection.is_some_and(|it| it != self.links.connection_to(to));
        if is_reset || !self.links.is_open(from, to, now) || !self.admits(from, to) {
            return Ok(());
        }
        let message = raftpb::Message::decode(bytes)
            .map_err(|error| Violation(format!("a message does not decode: {error}")))?;
        if message.to == self.members[to].id {
            self.arrive(to, Event::Step(vec![message]));
        }
        Ok(())
    }

    /// Lets a member request the streams of the others, as it does all the time. The answer
    /// notifies a removed member that has nothing to send, such as a learner without a leader.
    pub(super) fn dial(&mut self, member: usize) {
        let now = self.queue.now();
        let clock = Now(self.members[member].clock(now));
        for other in (0..self.members.len()).filter(|other| *other != member) {
            let is_open = self.links.is_open(member, other, now);
            let is_connected = is_open && self.admits(member, other);
            let id = self.members[other].id;
            if let Some(process) = self.process(member) {
                let peers = &process.serving.peers;
                if is_connected {
                    peers.up(id, clock)
                } else {
                    peers.down(id, clock)
                };
            }
        }
    }

    /// Returns whether `to` runs and accepts messages of `from`. A removed member is notified.
    pub(super) fn admits(&mut self, from: usize, to: usize) -> bool {
        let by = self.members[to].id;
        let Some(process) = &self.members[to].process else { return false };
        if !process.node.reader().membership().is_removed(self.members[from].id) {
            return true;
        }
        if self.links.is_open(to, from, self.queue.now()) {
            let status = process.node.status();
            let (history, has_leader) = (status.history(), status.leader() != 0);
            self.report(from, Event::RemovedFromCluster { by, history, has_leader });
        }
        false
    }

    /// Notifies the others that a process has ended, because its machine closes the connections.
    pub(super) fn notice_end(&mut self, member: usize) {
        let now = self.queue.now();
        let peer = self.members[member].id;
        *self.links.resets.entry(member).or_default() += 1;
        for other in 0..self.members.len() {
            let is_open =
                self.links.is_open(member, other, now) && self.links.is_open(other, member, now);
            if other != member && is_open && self.members[other].process.is_some() {
                let delay = self.delay();
                self.soon(other, delay, Step::Arrive(Event::PeerDisconnected { peer }));
            }
        }
    }

    /// Closes the links of a member.
    pub(super) fn isolate(&mut self, member: usize, isolation: Isolation, time: Duration) {
        for other in (0..self.members.len()).filter(|other| *other != member) {
            self.cut(member, other, isolation, time);
        }
    }

    /// Closes the link between a member and one other.
    pub(super) fn cut(
        &mut self,
        member: usize,
        other: usize,
        isolation: Isolation,
        time: Duration,
    ) {
        let until = self.queue.now() + time;
        if isolation != Isolation::Mute {
            self.links.close(other, member, until);
        }
        if isolation != Isolation::Deaf {
            self.links.close(member, other, until);
        }
    }

    /// Drops the packets of a member for `time`. Each connection delivers its bytes afterwards,
    /// when TCP next sends them again.
    pub(super) fn hold(&mut self, member: usize, time: Duration) {
        for other in (0..self.members.len()).filter(|other| *other != member) {
            for (from, to) in [(member, other), (other, member)] {
                let until = self.queue.now() + time + self.rng.micros(0..1_500_000);
                self.links.close(from, to, until);
                self.links.held.insert((from, to), until);
            }
        }
    }

    /// Closes all links between two groups.
    pub(super) fn split(&mut self, time: Duration) {
        let until = self.queue.now() + time;
        let sides: Vec<bool> = self.members.iter().map(|_| self.rng.chance(50)).collect();
        for (from, side) in sides.iter().enumerate() {
            for to in (0..sides.len()).filter(|to| sides[*to] != *side) {
                self.links.close(from, to, until);
            }
        }
    }

    /// Lets a leader ask the other members for their release periodically.
    pub(super) fn ask_versions(&mut self, member: usize) {
        let now = self.queue.now();
        let Some(process) = self.members[member].process.as_mut() else { return };
        let status = process.node.status();
        let is_due = now.saturating_sub(process.versions_asked) >= VERSIONS_INTERVAL;
        if !is_due || !status.is_leader() || status.applied_term() != status.term() {
            return;
        }
        process.versions_asked = now;
        let membership = process.node.reader().membership();
        let is_reachable = |id: u64| {
            self.place_of(id).is_some_and(|other| {
                let is_open = self.links.is_open(member, other, now)
                    && self.links.is_open(other, member, now);
                is_open && self.members[other].process.is_some()
            })
        };
        let own = self.members[member].id;
        let are_all = membership.members().all(|each| each.id == own || is_reachable(each.id));
        let lowest = are_all.then_some(RELEASE);
        self.report(member, Event::PeerVersions { lowest });
    }
}
