//! Shares, bounds, cancellation and wake-ups of a queue.

use std::cell::Cell;
use std::future::{pending, ready};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Wake};
use std::thread::{self, Thread};

use super::*;
use crate::future::LocalFuture;

type Waiter = LocalFuture<Result<Units, Error>>;

fn poll<F: Future + ?Sized>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

/// A queue whose only unit is in use, and its calls. A letter is a connection; `a` and `A` belong to one client.
struct Busy {
    queue: FairQueue,
    held: Option<Units>,
    connections: BTreeMap<char, Client>,
    calls: Vec<(char, Waiter)>,
}

impl Busy {
    fn new() -> Self {
        let queue = FairQueue::in_flight(Bounds::of(1));
        Self { held: queue.try_take(1), queue, connections: BTreeMap::new(), calls: Vec::new() }
    }

    /// Returns how many of the calls were refused at once.
    fn send(&mut self, letter: char, count: usize, units: usize, bytes: usize) -> usize {
        let before = self.calls.len();
        for _ in 0..count {
            let name = ClientName::User(letter.to_ascii_lowercase().to_string().into());
            let (queue, client) =
                (self.queue.clone(), self.connections.entry(letter).or_default().clone());
            let mut call: Waiter = Box::pin(async move {
                queue.take(name, &client, Cost { units, bytes }, pending()).await
            });
            match poll(call.as_mut()) {
                Poll::Ready(answer) => assert_eq!(answer.err(), Some(Error::TooManyRequests)),
                Poll::Pending => self.calls.push((letter, call)),
            }
        }
        before + count - self.calls.len()
    }

    /// Removes the first call that has an answer; returns its position, too.
    fn answered(&mut self) -> Option<(usize, char, Result<Units, Error>)> {
        for place in 0..self.calls.len() {
            if let Poll::Ready(answer) = poll(self.calls[place].1.as_mut()) {
                return Some((place, self.calls.remove(place).0, answer));
            }
        }
        None
    }

    /// Returns the connections of the next calls that pass.
    fn pass(&mut self, count: usize) -> String {
        let next = |_| {
            self.held = None;
            let (_, letter, units) = self.answered().unwrap();
            self.held = Some(units.unwrap());
            letter
        };
        (0..count).map(next).collect()
    }
}

#[test]
fn a_call_of_any_size_passes_while_a_unit_is_free() {
    let queue = FairQueue::in_flight(Bounds::of(2));
    let (small, large) = (queue.try_take(1).unwrap(), queue.try_take(1000).unwrap());
    drop(small);
    assert!(queue.try_take(1).is_none());
    drop(large);
    assert!(queue.try_take(1).is_some());
}

#[test]
fn clients_get_equal_units_whatever_their_calls_and_connections() {
    let mut busy = Busy::new();
    busy.send('a', 100, 1, 0);
    busy.send('A', 100, 1, 0);
    busy.send('b', 100, 4, 0);
    assert_eq!(busy.pass(150).matches('b').count(), 30);
}

#[test]
fn a_newcomer_has_neither_a_backlog_to_wait_for_nor_credit() {
    let mut busy = Busy::new();
    busy.send('a', 100, 1, 0);
    busy.pass(50);
    busy.send('b', 100, 1, 0);
    assert_eq!(busy.pass(6), "ababab");
}

#[test]
fn large_calls_count_although_they_come_one_at_a_time() {
    let mut busy = Busy::new();
    busy.send('a', 100, 1, 0);
    busy.send('b', 1, 5, 0);
    assert_eq!(busy.pass(3), "aba");
    busy.send('b', 1, 5, 0);
    assert_eq!(busy.pass(5), "aaaab");
}

#[test]
fn a_stream_of_newcomers_does_not_starve_others() {
    let mut busy = Busy::new();
    busy.send('a', 100, 1, 0);
    let passed = ('b'..='z').map(|newcomer| {
        busy.send(newcomer, 1, 1, 0);
        busy.pass(1)
    });
    assert!(passed.filter(|letter| letter == "a").count() >= 4);
}

#[test]
fn connections_of_one_client_take_turns() {
    let mut busy = Busy::new();
    busy.send('a', 100, 1, 0);
    busy.send('A', 100, 1, 0);
    assert_eq!(busy.pass(96), ["a", "A", "a"].map(|letter| letter.repeat(32)).concat());
}

#[test]
fn callers_that_go_away_keep_neither_places_nor_units() {
    let mut busy = Busy::new();
    for letter in ['a', 'b', 'c'] {
        busy.send(letter, 1, 1, 0);
    }
    drop(busy.calls.remove(0));
    assert_eq!(busy.queue.report().waiting, 2);
    // The second one has its units, and does not know it yet.
    busy.held = None;
    drop(busy.calls.remove(0));
    assert_eq!(busy.pass(1), "c");
}

#[test]
fn a_full_queue_refuses_the_newest_call_of_the_largest_connection_of_the_largest_client() {
    for (count, bytes) in [(65_536, 0), (64, 1 << 20)] {
        for quiet in ['b', 'A'] {
            let mut busy = Busy::new();
            assert_eq!(busy.send('a', count + 1, 1, bytes), 1);
            assert_eq!(busy.send(quiet, 1, 1, bytes), 0);
            let (place, _, answer) = busy.answered().unwrap();
            assert_eq!((place, answer.err()), (count - 1, Some(Error::TooManyRequests)));
            assert_eq!((busy.queue.report().waiting, busy.queue.report().refused), (count, 2));
        }
    }
}

#[test]
fn a_single_call_may_be_larger_than_the_queue() {
    assert_eq!(Busy::new().send('a', 2, 1, 1 << 30), 1);
}

#[test]
fn a_call_that_times_out_leaves_the_queue() {
    let (busy, client) = (Busy::new(), Client::default());
    let call = pin!(busy.queue.take(ClientName::Address(None), &client, Cost::call(0), ready(())));
    assert!(matches!(poll(call), Poll::Ready(Err(Error::TimedOut))));
    assert_eq!(busy.queue.report(), Report { waits: 1, timed_out: 1, ..Report::default() });
}

#[test]
fn units_of_a_thread_come_back_when_it_has_yielded() {
    let (queue, has_yielded) = (FairQueue::per_turn(Bounds::of(4)), Cell::new(false));
    let yield_now =
        || poll_fn(|_| if has_yielded.take() { Poll::Ready(()) } else { Poll::Pending });
    let mut refill = pin!(queue.refill(yield_now));
    for (yields, passed) in [(false, 4), (false, 0), (true, 4)] {
        has_yielded.set(yields);
        assert!(poll(refill.as_mut()).is_pending());
        assert_eq!((0..10).filter_map(|_| queue.try_take(1)).count(), passed);
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

#[test]
fn threads_that_race_lose_no_wake_up_and_no_unit() {
    let (queue, holders) = (FairQueue::in_flight(Bounds::of(1)), AtomicUsize::new(0));
    let call = |gives_up: bool| {
        let (client, waker) = (Client::default(), Arc::new(Unpark(thread::current())).into());
        let mut call =
            pin!(queue.take(ClientName::Address(None), &client, Cost::call(0), pending()));
        let _units = loop {
            match call.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(units) => break units.unwrap(),
                Poll::Pending if gives_up => return thread::yield_now(),
                Poll::Pending => thread::park(),
            }
        };
        assert_eq!(holders.fetch_add(1, Ordering::Relaxed), 0);
        thread::yield_now();
        holders.fetch_sub(1, Ordering::Relaxed);
    };
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..300).for_each(|number| call(number % 3 == 0)));
        }
    });
    assert!(queue.try_take(1).is_some());
}
