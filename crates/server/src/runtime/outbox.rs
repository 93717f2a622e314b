//! Messages from the node to other members.
//!
//! Unless its load is high, the thread that runs the node writes short messages itself. All others go to the peer thread,
//! which takes them at once and gives them to streams and connections with bounds of their own, so the queue here stays
//! short. When it is full, further messages are dropped, as on a network, and raft is notified.

use std::collections::BTreeSet;
use std::fmt;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use proto::raftpb::{self, MessageType};

use super::message_bytes::message_bytes;

/// Bytes of queued messages above which further ones are dropped.
const BYTES_MAX: usize = 64 << 20;

/// What was queued since the peer thread last looked.
#[derive(Debug, Default)]
pub struct Outgoing {
    /// Messages, in raft's order.
    pub messages: Vec<raftpb::Message>,
    /// The newest report, for all members.
    pub report: Option<Box<raftpb::HealthReport>>,
    /// Members whose messages were dropped.
    pub lost: BTreeSet<u64>,
    /// Members whose dropped messages included a snapshot.
    pub lost_snapshots: BTreeSet<u64>,
    /// Whether followers still have to be sent the commit index.
    pub has_unsent_commit: bool,
    /// Whether the node has ended, so nothing more will come.
    pub closed: bool,
}

impl Outgoing {
    fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.report.is_none()
            && self.lost.is_empty()
            && !self.has_unsent_commit
            && !self.closed
    }
}

/// Writes messages to their receivers at once, and leaves those that the peer thread has to send.
type WriteNow = Box<dyn Fn(&mut Vec<raftpb::Message>) + Send + Sync>;

/// The queue between the node and the peer thread.
pub struct Outbox {
    state: Mutex<State>,
    write_now: WriteNow,
}

impl fmt::Debug for Outbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox").field("state", &self.state).finish_non_exhaustive()
    }
}

impl Default for Outbox {
    /// Creates an outbox that leaves all messages to the peer thread.
    fn default() -> Self {
        Self::new(|_messages| ())
    }
}

#[derive(Debug, Default)]
struct State {
    outgoing: Outgoing,
    /// Bytes of the queued messages.
    bytes: usize,
    /// Whether the peer thread is about to ask the node to send the commit index.
    is_commit_due: bool,
    waker: Option<Waker>,
}

impl State {
    fn put(&mut self, message: raftpb::Message) {
        if self.bytes <= process::memory::fitted(BYTES_MAX) {
            self.bytes += message_bytes(&message);
            self.outgoing.messages.push(message);
            return;
        }
        self.outgoing.lost.insert(message.to);
        if message.r#type() == MessageType::MsgSnap {
            self.outgoing.lost_snapshots.insert(message.to);
        }
    }
}

impl Outbox {
    /// Creates an outbox whose short messages `write_now` may write at once.
    pub fn new(write_now: impl Fn(&mut Vec<raftpb::Message>) + Send + Sync + 'static) -> Self {
        Self { state: Mutex::default(), write_now: Box::new(write_now) }
    }

    /// Sends `messages` and leaves the vector empty. With `writes`, the calling thread may write them itself, unless others
    /// are queued already.
    pub fn put(&self, messages: &mut Vec<raftpb::Message>, writes: bool) {
        if writes && !messages.is_empty() && self.state.lock().outgoing.messages.is_empty() {
            (self.write_now)(messages);
        }
        if messages.is_empty() {
            return;
        }
        self.change(|state| {
            messages.drain(..).for_each(|message| state.put(message));
            true
        });
    }

    /// Sends a report to all members.
    pub fn put_report(&self, report: Box<raftpb::HealthReport>) {
        self.change(|state| {
            state.outgoing.report = Some(report);
            true
        });
    }

    /// Makes the peer thread ask the node, within a millisecond, to send the commit index.
    pub fn schedule_commit(&self) {
        self.change(|state| {
            let is_new = !std::mem::replace(&mut state.is_commit_due, true);
            state.outgoing.has_unsent_commit |= is_new;
            is_new
        });
    }

    /// Records that the node is asked now, so that the next call of [`Outbox::schedule_commit`] counts again.
    pub fn commit_requested(&self) {
        self.state.lock().is_commit_due = false;
    }

    /// Notifies the peer thread that the node has ended.
    pub fn close(&self) {
        self.change(|state| {
            state.outgoing.closed = true;
            true
        });
    }

    /// Changes the state, and wakes the peer thread if `change` returns true.
    fn change(&self, change: impl FnOnce(&mut State) -> bool) {
        let waker = {
            let mut state = self.state.lock();
            let has_post = change(&mut state);
            state.waker.take_if(|_| has_post)
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Takes everything, or registers `context` to be woken by the next message.
    pub fn poll_take(&self, context: &mut Context<'_>) -> Poll<Outgoing> {
        let mut state = self.state.lock();
        if state.outgoing.is_empty() {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        state.bytes = 0;
        Poll::Ready(std::mem::take(&mut state.outgoing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(to: u64, bytes: usize) -> raftpb::Message {
        raftpb::Message { to, context: vec![0; bytes].into(), ..raftpb::Message::default() }
    }

    #[test]
    fn messages_keep_their_order_and_dropped_ones_are_reported() {
        let outbox = Outbox::default();
        let mut context = Context::from_waker(Waker::noop());
        assert!(outbox.poll_take(&mut context).is_pending());
        let mut messages = vec![message(1, 1), message(2, BYTES_MAX), message(3, 1), message(3, 1)];
        outbox.put(&mut messages, true);
        outbox.close();
        let Poll::Ready(outgoing) = outbox.poll_take(&mut context) else {
            panic!("messages are there")
        };
        let receivers: Vec<u64> = outgoing.messages.iter().map(|message| message.to).collect();
        assert_eq!(
            (receivers, outgoing.lost, outgoing.closed),
            (vec![1, 2], BTreeSet::from([3]), true)
        );
        outbox.put(&mut vec![message(3, 1)], true);
        let Poll::Ready(outgoing) = outbox.poll_take(&mut context) else { panic!("there is room") };
        assert_eq!(outgoing.messages.len(), 1);
    }

    #[test]
    fn the_commit_index_is_requested_once_at_a_time() {
        let outbox = Outbox::default();
        let mut context = Context::from_waker(Waker::noop());
        let mut is_scheduled = || {
            outbox.schedule_commit();
            matches!(outbox.poll_take(&mut context), Poll::Ready(outgoing) if outgoing.has_unsent_commit)
        };
        assert!(is_scheduled());
        assert!(!is_scheduled());
        outbox.commit_requested();
        assert!(is_scheduled());
    }
}
