//! The way from the node thread to one serving thread: completions and shared event batches.
//!
//! Completions are bounded by the requests in flight, which connections and their streams bound. Events are bounded here: when a
//! serving thread has more than `EVENT_BATCHES_MAX` batches or `EVENT_BYTES_MAX` waiting, further ones are dropped, and its
//! watchers read the missing revisions from history. So no watcher misses anything, and the node thread never waits. A thread
//! without watch streams gets no events and is not woken for them.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use machine::EventBatch;
use node::Completion;
use parking_lot::Mutex;
use service::services::Delivery;

/// Undelivered event batches a serving thread may have; more are dropped and re-read from history.
pub const EVENT_BATCHES_MAX: usize = 4096;

/// Their bytes from which further ones are dropped likewise.
const EVENT_BYTES_MAX: usize = 32 << 20;

/// One serving thread's mailbox, shared with the node thread.
#[derive(Debug, Default)]
pub struct Mailbox {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    delivery: Delivery,
    /// Bytes of its events.
    event_bytes: usize,
    waker: Option<Waker>,
    /// Whether the thread has watch streams.
    takes_events: bool,
}

impl State {
    fn is_empty(&self) -> bool {
        let Delivery { completions, events, has_gap, is_last } = &self.delivery;
        completions.is_empty() && events.is_empty() && !has_gap && !is_last
    }
}

impl Mailbox {
    /// Begins or ends the delivery of events. After it begins, the caller reads the store's revision: events up to there
    /// may have been dropped.
    pub fn take_events(&self, takes_events: bool) {
        self.state.lock().takes_events = takes_events;
    }

    /// Adds completions, and wakes the thread if it has these or events; `completions` is left empty.
    pub fn complete(&self, completions: &mut Vec<Completion>) {
        let mut state = self.state.lock();
        state.delivery.completions.append(completions);
        let is_empty = state.is_empty();
        let waker = state.waker.take_if(|_| !is_empty);
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Adds one batch of events, or notes a gap if too many wait. [`Self::complete`] has to follow: with one wake-up, events and
    /// responses leave in the same write.
    pub fn publish(&self, batch: &Arc<EventBatch>) {
        let State { delivery, event_bytes, takes_events, .. } = &mut *self.state.lock();
        let is_full = delivery.events.len() >= EVENT_BATCHES_MAX || *event_bytes >= EVENT_BYTES_MAX;
        if *takes_events && (delivery.has_gap || is_full) {
            delivery.has_gap = true;
        } else if *takes_events {
            *event_bytes += batch.bytes();
            delivery.events.push(Arc::clone(batch));
        }
    }

    /// Notes that events are missing after the last batch. [`Self::complete`] has to follow.
    pub fn mark_gap(&self) {
        let mut state = self.state.lock();
        state.delivery.has_gap |= state.takes_events;
    }

    /// Notes that the node has ended.
    pub fn close(&self) {
        self.state.lock().delivery.is_last = true;
        self.complete(&mut Vec::new());
    }

    /// Takes all that there is, or registers `context` to be woken by the next.
    pub fn poll_take(&self, context: &mut Context<'_>) -> Poll<Delivery> {
        let mut state = self.state.lock();
        if state.is_empty() {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        state.event_bytes = 0;
        Poll::Ready(std::mem::take(&mut state.delivery))
    }
}

#[cfg(test)]
mod tests {
    use node::{Answer, Token};

    use super::*;

    /// A mailbox whose thread has a watch stream.
    fn watched() -> Mailbox {
        let mailbox = Mailbox::default();
        mailbox.take_events(true);
        mailbox
    }

    #[test]
    fn a_thread_without_watch_streams_gets_no_events() {
        let mailbox = watched();
        let batch = Arc::new(EventBatch::new(2));
        let mut context = Context::from_waker(Waker::noop());
        mailbox.take_events(false);
        mailbox.publish(&batch);
        mailbox.mark_gap();
        assert!(mailbox.poll_take(&mut context).is_pending());
        mailbox.take_events(true);
        mailbox.publish(&batch);
        let Poll::Ready(delivery) = mailbox.poll_take(&mut context) else {
            panic!("it has something")
        };
        assert!(!delivery.has_gap && delivery.events.len() == 1);
    }

    #[test]
    fn a_thread_too_far_behind_loses_batches_and_is_notified() {
        let mailbox = watched();
        let batch = Arc::new(EventBatch::new(2));
        for _ in 0..EVENT_BATCHES_MAX + 2 {
            mailbox.publish(&batch);
        }
        let mut context = Context::from_waker(Waker::noop());
        let Poll::Ready(delivery) = mailbox.poll_take(&mut context) else {
            panic!("it has something")
        };
        assert_eq!(delivery.events.len(), EVENT_BATCHES_MAX);
        assert!(delivery.has_gap);
        assert!(mailbox.poll_take(&mut context).is_pending());
        mailbox.publish(&batch);
        let Poll::Ready(delivery) = mailbox.poll_take(&mut context) else {
            panic!("it has something")
        };
        assert!(!delivery.has_gap && delivery.events.len() == 1);
    }

    #[test]
    fn large_batches_are_dropped_before_they_take_too_much_memory() {
        let mailbox = watched();
        let mut batch = EventBatch::new(2);
        let revision = machine::Revision::new(2, 0);
        batch.push(machine::watch::Event::deletion(&vec![b'k'; 1 << 20], revision, None));
        let batch = Arc::new(batch);
        for _ in 0..100 {
            mailbox.publish(&batch);
        }
        let mut cx = Context::from_waker(Waker::noop());
        let Poll::Ready(delivery) = mailbox.poll_take(&mut cx) else { panic!("it has something") };
        assert!(delivery.has_gap);
        assert!((16..=33).contains(&delivery.events.len()), "{}", delivery.events.len());
    }

    #[test]
    fn completions_are_never_dropped() {
        let mailbox = Mailbox::default();
        let mut completions = vec![Completion { token: Token(1), answer: Answer::ReadReady }];
        mailbox.complete(&mut completions);
        assert!(completions.is_empty());
        let mut context = Context::from_waker(Waker::noop());
        let Poll::Ready(delivery) = mailbox.poll_take(&mut context) else {
            panic!("it has something")
        };
        assert_eq!(delivery.completions.len(), 1);
    }
}
