//! The serving threads of the members, and what their services ask of each other.

use bytes::Bytes;
use node::{Event, Token};
use prost::Message as _;
use proto::raftpb::{ConfChange, ConfChangeType};
use service::runtime::MemberRequest;

use super::{Due, Step, World};
use crate::check::Violation;
use crate::history::{NodeRequest, Open};
use crate::runtime::{AskedMember, MemberResult};
use crate::serving_thread::{Asker, Work};

/// Requests to other members that are lost silently, if they are lost, in percent.
const SILENT_PERCENT: u64 = 50;

impl World {
    /// Lets the serving thread run soon, if it has something to do.
    pub(super) fn wake_serving(&mut self, member: usize) {
        let pause = self.rng.micros(1..3_000);
        let now = self.members[member].clock(self.queue.now());
        let Some(process) = self.process(member) else { return };
        let serving = &mut process.serving;
        if serving.has_work() {
            if !std::mem::replace(&mut serving.is_due, true) {
                self.soon(member, pause, Step::Serve);
            }
        } else if let Some(next) = serving.next_timer()
            && serving.timer != Some(next)
        {
            serving.timer = Some(next);
            // The clock of the process may be slow.
            let pause = next.saturating_sub(now) * 103 / 100;
            self.soon(member, pause, Step::Timer);
        }
    }

    /// Runs the serving thread because one of its timers has expired.
    pub(super) fn timer(&mut self, member: usize) -> Result<(), Violation> {
        if let Some(process) = self.process(member) {
            process.serving.timer = None;
        }
        self.serve(member)
    }

    pub(super) fn serve(&mut self, member: usize) -> Result<(), Violation> {
        let now = self.members[member].clock(self.queue.now());
        let Some(process) = self.members[member].process.as_mut() else { return Ok(()) };
        process.serving.is_due = false;
        // Beside etcd, a member leaves a key in its queue rather than take it from a holder.
        let membership = process.serving.reader().membership();
        if process.serving.peers.may_include_etcd(process.node.status().member(), &membership) {
            self.checker.excuse(process.queue_keys.iter().cloned());
        }
        let work = process.serving.run(now, &mut self.rng);
        let Work { events, jobs, member_requests, answers, answers_v2, member_answers } = work;
        self.send_to_node(member, events);
        if let Some(process) = self.process(member) {
            process.serving.queued_jobs += jobs.len();
        }
        for job in jobs {
            let pause = self.disk_pause_of(member);
            self.soon(member, pause, Step::Work(job));
        }
        for asked in member_requests {
            self.ask_member(member, asked);
        }
        for (asker, answer) in member_answers {
            self.send_answer(member, asker, answer);
        }
        self.check_read_faults(member)?;
        for (call, answer) in answers {
            self.answered(call, &answer)?;
        }
        for (call, answer) in answers_v2 {
            self.answered_v2(call, answer)?;
        }
        self.wake_serving(member);
        Ok(())
    }

    /// Sends what services have for the node: one batch of each kind.
    fn send_to_node(&mut self, member: usize, events: Vec<(Option<u64>, Event)>) {
        let (mut proposals, mut reads, mut leases) = (Vec::new(), Vec::new(), Vec::new());
        let mut batches = Vec::new();
        for (call, event) in events {
            match event {
                Event::Propose(more) => {
                    for proposal in more {
                        self.checker.propose(proposal.id, proposal.data.clone());
                        self.checker.propose_v2(proposal.id, call);
                        self.history.propose(call, proposal.data.clone());
                        self.open(member, call, proposal.token, NodeRequest::Propose(proposal.id));
                        proposals.push(proposal);
                    }
                }
                Event::Read(more) => {
                    for token in more {
                        self.open(member, call, token, NodeRequest::Read);
                        reads.push(token);
                    }
                }
                Event::Lease(more) => {
                    for request in more {
                        self.open(member, call, request.token, NodeRequest::Lease(request.kind));
                        leases.push(request);
                    }
                }
                Event::ProposeConfChange { proposal, promotes } => {
                    self.checker.propose(proposal.id, proposal.data.clone());
                    self.open(member, call, proposal.token, NodeRequest::Propose(proposal.id));
                    self.note_change(call, &proposal.data);
                    batches.push(Event::ProposeConfChange { proposal, promotes });
                }
                Event::Defragment(token) => {
                    self.open(member, call, token, NodeRequest::Defragment);
                    batches.push(event);
                }
                Event::MoveLeader { token, .. } => {
                    self.open(member, call, token, NodeRequest::MoveLeader);
                    batches.push(event);
                }
                Event::Withdraw(_) => batches.push(event),
                other => unreachable!("services send requests only, not {other:?}"),
            }
        }
        if !proposals.is_empty() {
            batches.push(Event::Propose(proposals));
        }
        if !reads.is_empty() {
            batches.push(Event::Read(reads));
        }
        if !leases.is_empty() {
            batches.push(Event::Lease(leases));
        }
        for batch in batches {
            let pause = self.rng.micros(1..500);
            self.soon(member, pause, Step::Arrive(batch));
        }
    }

    fn open(&mut self, member: usize, call: Option<u64>, token: Token, request: NodeRequest) {
        let open = Open {
            call,
            request,
            since: self.queue.now(),
            floor: self.history.revision_seen,
            floor_index: self.checker.acknowledged(),
        };
        self.history.open(member, token, open);
    }

    /// Notes which member a change adds, now that its id is known.
    fn note_change(&mut self, call: Option<u64>, data: &Bytes) {
        let change = ConfChange::decode(data.clone()).unwrap_or_default();
        if let (Some(call), ConfChangeType::ConfChangeAddNode) = (call, change.r#type()) {
            self.changes.promotions.insert(call, change.node_id);
        }
    }

    /// Sends a request of a member's services to another member.
    fn ask_member(&mut self, from: usize, asked: AskedMember) {
        let AskedMember { member, request, deadline, reply } = asked;
        let asker = Asker { member: from, reply };
        let (now, delay) = (self.queue.now(), self.delay());
        let to = self.place_of(member).filter(|to| self.members[*to].process.is_some());
        let is_lost = self.rng.below(1000) < self.network().lost_permille;
        match to.filter(|to| !is_lost && self.links.is_open(from, *to, now)) {
            Some(to) => self.queue.after(delay, Due::MemberRequest { to, request, asker }),
            None if self.rng.chance(SILENT_PERCENT) => {
                let rest = deadline.0.saturating_sub(self.members[from].clock(now));
                self.queue.after(rest, Due::MemberAnswer { asker, answer: lost() });
            }
            None => self.queue.after(delay, Due::MemberAnswer { asker, answer: lost() }),
        }
    }

    /// Lets the services of a member handle a request of another one.
    pub(super) fn serve_member(&mut self, to: usize, request: MemberRequest, asker: Asker) {
        let Some(process) = self.process(to) else {
            self.answer_member(asker, lost());
            return;
        };
        process.serving.serve_member(request, asker);
        self.wake_serving(to);
    }

    /// Sends the answer back.
    fn send_answer(&mut self, from: usize, asker: Asker, answer: MemberResult) {
        let delay = self.delay();
        let is_lost = self.rng.below(1000) < self.network().lost_permille;
        let is_open = self.links.is_open(from, asker.member, self.queue.now());
        let answer = if is_open && !is_lost { answer } else { lost() };
        self.queue.after(delay, Due::MemberAnswer { asker, answer });
    }

    /// Delivers an answer to the member that has asked, unless its process is gone.
    pub(super) fn answer_member(&mut self, asker: Asker, answer: MemberResult) {
        drop(asker.reply.send(answer));
        self.wake_serving(asker.member);
    }
}

/// The result of a request whose connection is lost.
fn lost() -> MemberResult {
    Err(std::io::Error::from(std::io::ErrorKind::ConnectionReset).into())
}
