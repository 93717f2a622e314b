//! Lets a bounded amount of work in, and queues the rest by client (`docs/decisions/0014-fair-queues.md`).
//!
//! A call takes *units*. While any unit is free it passes at once, even if it needs more, so large calls do not starve.
//! Otherwise it waits. Waiting clients get equal numbers of units, and so do the connections of one client. The calls of
//! one connection pass in order.
//!
//! Callers first use [`FairQueue::try_take`], and only then find out who the client is and box [`FairQueue::take`].

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use futures_channel::oneshot;
use parking_lot::Mutex;

use crate::api::call::{Caller, Client};
use crate::api::errors;
use crate::api::status::Status;
use crate::future::unless;
use turns::Turns;

#[cfg(test)]
mod tests;
mod turns;

/// Units of a serving thread's queues: a few milliseconds of work. With fewer, ordinary pipelining pays for waiting.
pub const THREAD_UNITS: usize = 512;
/// Units that a connection gets in a row, so that its responses leave in one write.
const CONNECTION_TURN_UNITS: usize = 32;
/// Clients in a [`Report`].
pub const REPORTED_CLIENTS_MAX: usize = 5;

/// Why a call has not got its turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Error {
    /// The queue is full.
    TooManyRequests,
    /// The call has waited for too long.
    TimedOut,
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        match error {
            Error::TooManyRequests => errors::TOO_MANY_REQUESTS,
            Error::TimedOut => errors::TIMEOUT,
        }
    }
}

/// A queue for one resource, usable from any thread. Clones are the same queue.
#[derive(Debug, Clone)]
pub struct FairQueue(Arc<Shared>);

/// The size of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// Units that it hands out.
    pub units: usize,
    /// Calls that may wait. Each counts as at least its part of `bytes_max`.
    pub calls_max: usize,
    /// Bytes of requests that may wait. A single call may have more.
    pub bytes_max: usize,
}

/// What a call asks of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cost {
    /// Units that it takes.
    pub units: usize,
    /// Bytes of the request that it holds while it waits.
    pub bytes: usize,
}

/// Who gets one share of a queue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientName {
    /// An authenticated user, or the common name of a certificate, which counts as one.
    User(Bytes),
    /// All other callers from one address; `None` for Unix domain sockets.
    Address(Option<IpAddr>),
}

/// Units in use. Dropping them gives them back, unless their queue is [`FairQueue::per_turn`].
#[derive(Debug)]
pub struct Units(Option<(FairQueue, usize)>);

/// What waits in a queue, and what it has counted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Calls that wait now.
    pub waiting: usize,
    /// Calls that had to wait.
    pub waits: u64,
    /// Those of them that were refused because the queue was full.
    pub refused: u64,
    /// Those of them that timed out.
    pub timed_out: u64,
    /// For the clients that fill most of the queue, the address of the busiest connection, and all waiting calls.
    pub clients: Vec<(Option<IpAddr>, usize)>,
}

// Aligned, so that the queues of two threads share no cache line.
#[derive(Debug)]
#[repr(align(128))]
struct Shared {
    bounds: Bounds,
    is_per_turn: bool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Invariant: at least [`Bounds::units`] while calls wait.
    used: usize,
    clients: Turns<ClientName, WaitingClient, 1>,
    bytes: usize,
    /// Without clients.
    counts: Report,
    refill: Option<Waker>,
}

#[derive(Debug, Default)]
struct WaitingClient {
    connections: Turns<usize, Connection, CONNECTION_TURN_UNITS>,
    calls: usize,
    is_logged: bool,
}

#[derive(Debug)]
struct Connection {
    /// Also keeps its ID from being used again.
    client: Client,
    /// By their numbers.
    calls: BTreeMap<u64, Call>,
}

/// A waiting call. Dropping it refuses it.
#[derive(Debug)]
struct Call {
    cost: Cost,
    caller: oneshot::Sender<Units>,
}

/// Where a call waits. Slots are used again, numbers are not.
#[derive(Debug, Clone, Copy)]
struct Place {
    client: usize,
    connection: usize,
    number: u64,
}

/// Takes a call out of the queue when its caller stops waiting.
struct Leave<'a>(&'a FairQueue, Place);

impl FairQueue {
    /// Creates a queue for work in flight: units come back when their [`Units`] are dropped.
    pub fn in_flight(bounds: Bounds) -> Self {
        Self(Arc::new(Shared { bounds, is_per_turn: false, state: Mutex::default() }))
    }

    /// Creates a queue for the time of one thread, which has to run [`Self::refill`].
    pub fn per_turn(bounds: Bounds) -> Self {
        Self(Arc::new(Shared { bounds, is_per_turn: true, state: Mutex::default() }))
    }

    /// Gives back the units of a [`Self::per_turn`] queue, each time after the thread has run its other tasks. Never returns.
    pub async fn refill<F: Future<Output = ()>>(&self, yield_now: impl Fn() -> F) {
        loop {
            poll_fn(|task| {
                let mut state = self.0.state.lock();
                if self.needs_refill(&state) {
                    return Poll::Ready(());
                }
                state.refill = Some(task.waker().clone());
                Poll::Pending
            })
            .await;
            yield_now().await;
            self.give_back(usize::MAX);
        }
    }

    /// Takes `units` unless the call has to wait.
    pub fn try_take(&self, units: usize) -> Option<Units> {
        self.take_free(&mut self.0.state.lock(), units)
    }

    /// Waits for the turn of a call on the connection `client`. Dropping the future leaves the queue.
    ///
    /// Fails with [`Error::TimedOut`] once `timeout` is ready. If the queue is full, the newest call of the largest
    /// connection of the largest client fails with [`Error::TooManyRequests`]. Both convert to a status.
    pub async fn take(
        &self,
        name: ClientName,
        client: &Client,
        cost: Cost,
        timeout: impl Future<Output = ()>,
    ) -> Result<Units, Error> {
        let Bounds { calls_max, bytes_max, .. } = self.0.bounds;
        let cost = Cost { bytes: cost.bytes.max(bytes_max / calls_max).max(1), ..cost };
        let (caller, granted) = oneshot::channel();
        let leave = {
            let mut state = self.0.state.lock();
            if let Some(units) = self.take_free(&mut state, cost.units) {
                return Ok(units);
            }
            let place = state.push(name, client, Call { cost, caller });
            while state.bytes > bytes_max && state.counts.waiting > 1 {
                state.refuse_one();
            }
            Leave(self, place)
        };
        let Ok(answer) = unless(granted, timeout).await else {
            self.0.state.lock().counts.timed_out += 1;
            return Err(Error::TimedOut);
        };
        #[expect(clippy::mem_forget, reason = "the call has left already, and this saves a lock")]
        std::mem::forget(leave);
        answer.map_err(|_refused| Error::TooManyRequests)
    }

    /// Returns what the metrics show.
    pub fn report(&self) -> Report {
        let state = self.0.state.lock();
        let largest = state.clients.largest().take(REPORTED_CLIENTS_MAX);
        let clients = largest.filter_map(|(_, _, client)| {
            let (_, _, busiest) = client.connections.largest().next()?;
            Some((busiest.client.remote().ip(), client.calls))
        });
        Report { clients: clients.collect(), ..state.counts }
    }

    fn take_free(&self, state: &mut State, units: usize) -> Option<Units> {
        if state.used >= self.0.bounds.units {
            return None;
        }
        state.used += units;
        if self.needs_refill(state)
            && let Some(refill) = state.refill.take()
        {
            refill.wake();
        }
        Some(self.units(units))
    }

    /// Half is left by then, so that the calls of a thread that keeps up never wait.
    fn needs_refill(&self, state: &State) -> bool {
        2 * state.used >= self.0.bounds.units
    }

    fn units(&self, units: usize) -> Units {
        Units((!self.0.is_per_turn).then(|| (self.clone(), units)))
    }

    fn give_back(&self, units: usize) {
        let mut passed = Vec::new();
        let mut state = self.0.state.lock();
        state.used = state.used.saturating_sub(units);
        while state.used < self.0.bounds.units
            && let Some(call) = state.pop()
        {
            state.used += call.cost.units;
            passed.push(call);
        }
        drop(state);
        for Call { cost, caller } in passed {
            // A caller that has gone away just now gives its units back, which needs the lock.
            drop(caller.send(self.units(cost.units)));
        }
    }
}

impl State {
    fn push(&mut self, name: ClientName, from: &Client, call: Call) -> Place {
        let bytes = call.cost.bytes;
        self.bytes += bytes;
        self.counts.waiting += 1;
        self.counts.waits += 1;
        let number = self.counts.waits;
        let (client, waiting) = self.clients.add(name, bytes, WaitingClient::default);
        waiting.calls += 1;
        let new = || Connection { client: from.clone(), calls: BTreeMap::new() };
        let (connection, Connection { calls, .. }) = waiting.connections.add(from.id(), bytes, new);
        calls.insert(number, call);
        Place { client, connection, number }
    }

    /// Removes the call whose turn it is.
    fn pop(&mut self) -> Option<Call> {
        let (client, WaitingClient { connections, .. }) = self.clients.first()?;
        let (connection, Connection { calls, .. }) = connections.first()?;
        let (&number, &Call { cost, .. }) = calls.first_key_value()?;
        connections.charge_first(cost.units);
        self.clients.charge_first(cost.units);
        self.remove(Place { client, connection, number })
    }

    fn refuse_one(&mut self) {
        let (client, name, waiting) = self.clients.largest().next().expect("calls wait");
        let (connection, _, busiest) = waiting.connections.largest().next().expect("it has calls");
        let (&number, _) = busiest.calls.last_key_value().expect("it has calls");
        if !waiting.is_logged {
            let remote = busiest.client.remote();
            tracing::warn!(client = %name, %remote, "a queue is full; refusing calls of its busiest client");
            self.clients.get_mut(client).expect("it was just found").is_logged = true;
        }
        self.counts.refused += 1;
        self.remove(Place { client, connection, number });
    }

    fn remove(&mut self, place: Place) -> Option<Call> {
        let client = self.clients.get_mut(place.client)?;
        let call = client.connections.get_mut(place.connection)?.calls.remove(&place.number)?;
        client.calls -= 1;
        client.connections.subtract(place.connection, call.cost.bytes);
        self.clients.subtract(place.client, call.cost.bytes);
        self.bytes -= call.cost.bytes;
        self.counts.waiting -= 1;
        Some(call)
    }
}

impl Bounds {
    /// Returns the usual bounds of a queue with so many units.
    pub const fn of(units: usize) -> Self {
        Self { units, calls_max: 1 << 16, bytes_max: 64 << 20 }
    }
}

impl Cost {
    /// Returns the cost of an ordinary call with a request of so many bytes.
    pub const fn call(bytes: usize) -> Self {
        Self { units: 1, bytes }
    }
}

impl ClientName {
    /// Names a caller by its certificate, else by its address. A token does not count: only a member can verify it.
    pub fn of(caller: &Caller) -> Self {
        match caller.common_name() {
            Some(name) => Self::User(Bytes::copy_from_slice(name.as_bytes())),
            None => Self::Address(caller.remote().ip()),
        }
    }
}

impl fmt::Display for ClientName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => String::from_utf8_lossy(name).fmt(f),
            Self::Address(Some(address)) => address.fmt(f),
            Self::Address(None) => f.write_str("@"),
        }
    }
}

impl Drop for Units {
    fn drop(&mut self) {
        if let Some((queue, units)) = &self.0 {
            queue.give_back(*units);
        }
    }
}

impl Drop for Leave<'_> {
    fn drop(&mut self) {
        self.0.0.state.lock().remove(self.1);
    }
}
