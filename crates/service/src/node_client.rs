//! Access of one thread's services to the node.
//!
//! Requests of one turn of the thread's event loop are sent together: `NodeClient::has_events` is ready with the first one, and
//! the thread sends them after all tasks that are ready then have run. So everything that one socket read has brought is one
//! batch. Calls wait in a slab; `NodeClient::complete` gives them their answers and wakes them.
//!
//! A client belongs to its thread and is never shared, which is why it needs no lock.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use machine::{Outcome, Reader};
use node::{
    Answer, Completion, Event, Failure, LeaseRequest, LeaseRequestKind, PreparedState, Proposal,
    RequestIds, SharedStatus, Token,
};
use proto::raftpb;
use rpc::fair_queue::Units;
use slab::Slab;

/// One serving thread's access to the node; clones share it.
#[derive(Debug, Clone)]
pub struct NodeClient {
    inner: Rc<Shared>,
}

#[derive(Debug)]
struct Shared {
    thread: u8,
    reader: Reader,
    status: Arc<SharedStatus>,
    ids: Arc<RequestIds>,
    waiting: RefCell<Slab<Waiting>>,
    /// Distinguishes the calls that use a slot one after the other, so that a late answer does not reach another call.
    generation: Cell<u32>,
    outgoing: RefCell<Outgoing>,
    /// Woken when there is something to send.
    sender: RefCell<Option<Waker>>,
    has_ended: Cell<bool>,
}

#[derive(Debug)]
struct Waiting {
    generation: u32,
    answer: Option<Answer>,
    waker: Option<Waker>,
    /// A proposal's units of the log. They keep the slot until the node answers: else short deadlines would evade the bound.
    units: Option<Units>,
    /// The request ID of a proposal that the node has not answered yet.
    proposal: Option<u64>,
    /// Whether the caller has gone away.
    is_abandoned: bool,
}

#[derive(Debug, Default)]
struct Outgoing {
    proposals: Vec<Proposal>,
    reads: Vec<Token>,
    leases: Vec<LeaseRequest>,
    /// Rare requests.
    others: Vec<Event>,
    /// The request IDs of proposals whose callers have gone away.
    withdrawn: Vec<u64>,
}

impl NodeClient {
    /// Creates the client of serving thread number `thread`.
    pub(crate) fn new(
        thread: u8,
        reader: Reader,
        status: Arc<SharedStatus>,
        ids: Arc<RequestIds>,
    ) -> Self {
        Self {
            inner: Rc::new(Shared {
                thread,
                reader,
                status,
                ids,
                waiting: RefCell::default(),
                generation: Cell::default(),
                outgoing: RefCell::default(),
                sender: RefCell::default(),
                has_ended: Cell::default(),
            }),
        }
    }

    /// Returns the number of the serving thread.
    pub(crate) fn thread(&self) -> u8 {
        self.inner.thread
    }

    pub(crate) fn status(&self) -> &Arc<SharedStatus> {
        &self.inner.status
    }

    pub(crate) fn reader(&self) -> &Reader {
        &self.inner.reader
    }

    /// Notes that the node has ended, and fails all waiting calls.
    pub(crate) fn end(&self) {
        self.inner.has_ended.set(true);
        let mut wakers = Vec::new();
        for (_, entry) in self.inner.waiting.borrow_mut().iter_mut() {
            entry.answer.get_or_insert(Answer::Failed(Failure::Stopped));
            entry.units = None;
            entry.proposal = None;
            wakers.extend(entry.waker.take());
        }
        wakers.into_iter().for_each(Waker::wake);
        self.status().wake_waiters();
    }

    /// Returns whether the node has ended: it will do nothing that is waited for.
    pub(crate) fn has_ended(&self) -> bool {
        self.inner.has_ended.get()
    }

    /// Creates a request ID, for `header.ID` of a proposal.
    pub(crate) fn request_id(&self) -> u64 {
        self.inner.ids.next()
    }

    /// Puts an encoded `InternalRaftRequest` with request ID `id` into the log and waits for it to be applied here. The
    /// reply may lack records: see [`machine::UnreadReply`].
    pub(crate) async fn propose(
        &self,
        id: u64,
        data: Bytes,
        units: Option<Units>,
    ) -> Result<Outcome, Failure> {
        let wait = self.wait(|outgoing, token| {
            outgoing.proposals.push(Proposal { token, id, data });
        });
        wait.note_proposal(id, units);
        match wait.await? {
            Answer::Applied(outcome) => Ok(outcome),
            other => unreachable!("a proposal is answered by an outcome, not {other:?}"),
        }
    }

    /// Withdraws proposal `id` unless raft has it. Dropping the future of a proposal has this effect, too.
    pub(crate) fn withdraw(&self, id: u64) {
        self.inner.withdraw(id);
    }

    /// Waits until a local read is linearizable. Needs no round while this member is the only voter and leads.
    pub(crate) async fn read_index(&self) -> Result<(), Failure> {
        if self.status().reads_are_local() {
            return Ok(());
        }
        match self.wait(|outgoing, token| outgoing.reads.push(token)).await? {
            Answer::ReadReady => Ok(()),
            other => unreachable!("a read is answered by its readiness, not {other:?}"),
        }
    }

    /// Sends a request to the lessor.
    pub(crate) async fn lease(&self, kind: LeaseRequestKind) -> Result<Answer, Failure> {
        self.wait(|outgoing, token| outgoing.leases.push(LeaseRequest { token, kind })).await
    }

    /// Rewrites the backend's file without its free space. The inner error is the disk's.
    pub(crate) async fn defragment(&self) -> Result<Result<(), String>, Failure> {
        match self.wait(|outgoing, token| outgoing.others.push(Event::Defragment(token))).await? {
            Answer::Defragmented => Ok(Ok(())),
            Answer::DefragmentAbandoned(cause) => Ok(Err(cause)),
            other => unreachable!("a defragmentation is answered by its end, not {other:?}"),
        }
    }

    /// Puts an encoded `ConfChange` with ID `id` into the log and waits for it to be applied here. `promotes` is the learner
    /// that gets a vote by it, if one does.
    pub(crate) async fn propose_conf_change(
        &self,
        id: u64,
        data: Bytes,
        promotes: Option<u64>,
    ) -> Result<Outcome, Failure> {
        let wait = self.wait(|outgoing, token| {
            let proposal = Proposal { token, id, data };
            outgoing.others.push(Event::ProposeConfChange { proposal, promotes });
        });
        wait.note_proposal(id, None);
        match wait.await? {
            Answer::Applied(outcome) => Ok(outcome),
            other => unreachable!("a proposal is answered by an outcome, not {other:?}"),
        }
    }

    /// Transfers leadership to another member, and waits until it leads.
    pub(crate) async fn move_leader(&self, to: u64) -> Result<(), Failure> {
        let wait = self.wait(|outgoing, token| {
            outgoing.others.push(Event::MoveLeader { token, to });
        });
        match wait.await? {
            Answer::LeaderMoved => Ok(()),
            other => unreachable!("a move of leadership is answered by its end, not {other:?}"),
        }
    }

    /// Replaces the state by a snapshot of the leader, and waits until that is done. Returns false if the node does not need it.
    ///
    /// `send` gives the event to the node and waits until there is space for it: whatever the node does with the snapshot, it
    /// takes care of its files.
    pub async fn install(
        &self,
        message: raftpb::Message,
        prepared: PreparedState,
        send: impl AsyncFnOnce(Event) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        let (message, prepared) = (Box::new(message), Box::new(prepared));
        let mut event = None;
        let wait = self.wait(|_outgoing, token| {
            event = Some(Event::InstallSnapshot { token, message, prepared });
        });
        if let Some(event) = event {
            send(event).await?;
        }
        match wait.await {
            Ok(Answer::SnapshotInstalled) => Ok(true),
            Err(Failure::SnapshotRejected) => Ok(false),
            Err(failure) => Err(failure),
            other => unreachable!("a snapshot is answered by its end, not {other:?}"),
        }
    }

    fn wait(&self, push: impl FnOnce(&mut Outgoing, Token)) -> Wait {
        let shared = &self.inner;
        let generation = shared.generation.get().wrapping_add(1);
        shared.generation.set(generation);
        // A node that has ended answers nothing.
        let answer = shared.has_ended.get().then_some(Answer::Failed(Failure::Stopped));
        let is_answered = answer.is_some();
        let waiting = Waiting {
            generation,
            answer,
            waker: None,
            units: None,
            proposal: None,
            is_abandoned: false,
        };
        let slot = shared.waiting.borrow_mut().insert(waiting);
        if is_answered {
            return Wait { shared: Rc::clone(shared), slot };
        }
        push(&mut shared.outgoing.borrow_mut(), token(shared.thread, generation, slot));
        shared.wake_sender();
        Wait { shared: Rc::clone(shared), slot }
    }

    /// Waits until there are requests to send.
    pub(crate) async fn has_events(&self) {
        poll_fn(|task| {
            if !self.inner.outgoing.borrow().is_empty() {
                return Poll::Ready(());
            }
            *self.inner.sender.borrow_mut() = Some(task.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Gives `send` all requests, in batches. Those of a batch that it does not take fail.
    ///
    /// A proposal that is already withdrawn is not sent, because a node with a leader would give it to raft at once. After a
    /// pause of the process or the network, one read brings a write and its cancellation, and the write may be minutes old.
    pub(crate) fn send_events(&self, mut send: impl FnMut(Event) -> Result<(), (Event, Failure)>) {
        let Outgoing { mut proposals, reads, leases, others, mut withdrawn } =
            std::mem::take(&mut *self.inner.outgoing.borrow_mut());
        let mut send = |event| {
            if let Err((event, failure)) = send(event) {
                self.reject(event, failure);
            }
        };
        withdrawn.sort_unstable();
        let is_withdrawn = |proposal: &Proposal| withdrawn.binary_search(&proposal.id).is_ok();
        let unsent = proposals.extract_if(.., |proposal| is_withdrawn(proposal)).collect();
        self.reject(Event::Propose(unsent), Failure::Withdrawn);
        if !proposals.is_empty() {
            send(Event::Propose(proposals));
        }
        if !reads.is_empty() {
            send(Event::Read(reads));
        }
        if !leases.is_empty() {
            send(Event::Lease(leases));
        }
        for event in others {
            match &event {
                Event::ProposeConfChange { proposal, .. } if is_withdrawn(proposal) => {
                    self.reject(event, Failure::Withdrawn);
                }
                _ => send(event),
            }
        }
        if !withdrawn.is_empty() {
            send(Event::Withdraw(withdrawn));
        }
    }

    /// Fails the calls of a batch that the node has not taken.
    fn reject(&self, event: Event, failure: Failure) {
        let tokens: Vec<Token> = match event {
            Event::Propose(proposals) => proposals.iter().map(|proposal| proposal.token).collect(),
            Event::Read(tokens) => tokens,
            Event::Lease(requests) => requests.iter().map(|request| request.token).collect(),
            Event::Defragment(token) | Event::MoveLeader { token, .. } => vec![token],
            Event::ProposeConfChange { proposal, .. } => vec![proposal.token],
            Event::Withdraw(_) => Vec::new(),
            other => unreachable!("services send requests only, not {other:?}"),
        };
        for token in tokens {
            self.complete(Completion { token, answer: Answer::Failed(failure) });
        }
    }

    /// Gives an answer to its call, unless that has ended.
    pub(crate) fn complete(&self, completion: Completion) {
        let (generation, slot) = slot_of(completion.token);
        let mut waiting = self.inner.waiting.borrow_mut();
        let Some(entry) = waiting.get_mut(slot).filter(|entry| entry.generation == generation)
        else {
            return;
        };
        entry.answer = Some(completion.answer);
        entry.proposal = None;
        let (waker, _units) = (entry.waker.take(), entry.units.take());
        if entry.is_abandoned {
            waiting.remove(slot);
        }
        drop(waiting);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Shared {
    fn withdraw(&self, id: u64) {
        self.outgoing.borrow_mut().withdrawn.push(id);
        self.wake_sender();
    }

    fn wake_sender(&self) {
        if let Some(waker) = self.sender.borrow_mut().take() {
            waker.wake();
        }
    }
}

impl Outgoing {
    fn is_empty(&self) -> bool {
        self.proposals.is_empty()
            && self.reads.is_empty()
            && self.leases.is_empty()
            && self.others.is_empty()
            && self.withdrawn.is_empty()
    }
}

/// Token layout: 8 bits thread, 32 bits generation, 24 bits slot.
fn token(thread: u8, generation: u32, slot: usize) -> Token {
    assert!(slot < 1 << 24, "connections and their streams are bounded far below 2^24");
    Token(u64::from(thread) << 56 | u64::from(generation) << 24 | slot as u64)
}

/// Returns the serving thread whose call `token` belongs to.
pub fn thread_of(token: Token) -> usize {
    usize::from(token.0.to_be_bytes()[0])
}

fn slot_of(token: Token) -> (u32, usize) {
    let [_, generation @ .., a, b, c] = token.0.to_be_bytes();
    (u32::from_be_bytes(generation), u32::from_be_bytes([0, a, b, c]) as usize)
}

/// Waits for one answer; dropping it gives the slot back, unless that holds units.
#[derive(Debug)]
struct Wait {
    shared: Rc<Shared>,
    slot: usize,
}

impl Wait {
    fn note_proposal(&self, id: u64, units: Option<Units>) {
        if !self.shared.has_ended.get() {
            let entry = &mut self.shared.waiting.borrow_mut()[self.slot];
            entry.proposal = Some(id);
            entry.units = units;
        }
    }
}

impl Future for Wait {
    type Output = Result<Answer, Failure>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut waiting = self.shared.waiting.borrow_mut();
        let entry = &mut waiting[self.slot];
        if let Some(answer) = entry.answer.take() {
            return Poll::Ready(match answer {
                Answer::Failed(failure) => Err(failure),
                answer => Ok(answer),
            });
        }
        if !entry.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            entry.waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        let mut waiting = self.shared.waiting.borrow_mut();
        let entry = &mut waiting[self.slot];
        if let Some(id) = entry.proposal {
            self.shared.withdraw(id);
        }
        if entry.units.is_some() {
            (entry.is_abandoned, entry.waker) = (true, None);
        } else {
            waiting.remove(self.slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_carry_thread_generation_and_slot() {
        let token = token(3, 0xffff_fffe, 0x12_3456);
        assert_eq!(thread_of(token), 3);
        assert_eq!(slot_of(token), (0xffff_fffe, 0x12_3456));
    }
}
