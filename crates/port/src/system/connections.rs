//! Limits client connections, so that file descriptors are left for the member's own files and its peers.
//!
//! Each accepted socket holds a [`Slot`] until it is closed, including its TLS handshake. When all slots are taken, the
//! connection that has been idle for longest is closed for a new one. Connections that never sent a request go first,
//! so a flood of silent connections does not affect clients that pause between requests. If every connection has an
//! open request or stream, the new one is refused.
//!
//! Each connection records its activity in atomics that only its own thread writes. The acceptor reads them when it
//! needs a slot, so requests take no lock, and accepting costs nothing while there are free slots.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use process::{descriptors, memory};
use slab::Slab;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::gate::REQUEST_WAIT;

/// Time in which a connection has to close for another one. Its thread may be busy.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// One connection in this many is closed at once, so that with many connections the search is not repeated for each new
/// one.
const CONNECTIONS_PER_CLOSED: usize = 1024;
/// Minimum time between two log lines about closed or refused connections.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The open client connections of all serving threads.
#[derive(Debug)]
pub struct Connections {
    max: AtomicUsize,
    free: Arc<Semaphore>,
    state: Mutex<State>,
    /// Times of requests are relative to this.
    started: Instant,
}

#[derive(Debug, Default)]
struct State {
    open: Slab<Entry>,
    /// Connections accepted so far. Orders those that never sent a request.
    accepted: u64,
    logged: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    number: u64,
    activity: Arc<Activity>,
    /// Closes the connection; `None` after that.
    close: Option<oneshot::Sender<()>>,
}

/// The activity of a connection. Written by its serving thread only.
#[derive(Debug)]
pub struct Activity {
    /// Open requests and streams.
    requests: AtomicU32,
    /// Milliseconds from `started` to the start or end of the last request; 0 if there was none.
    last_request_ms: AtomicU64,
    started: Instant,
}

/// The slot of one connection; dropping it frees the slot.
#[derive(Debug)]
pub struct Slot {
    connections: Arc<Connections>,
    key: usize,
    admitted: Instant,
    activity: Arc<Activity>,
    close: oneshot::Receiver<()>,
    _permit: OwnedSemaphorePermit,
}

/// An open request or stream. Its connection is not closed for another one.
#[derive(Debug)]
pub struct OpenRequest(Arc<Activity>);

impl Connections {
    /// Creates a set of at most `max` connections.
    pub fn new(max: usize) -> Arc<Self> {
        let max = max.min(Semaphore::MAX_PERMITS);
        let free = Arc::new(Semaphore::new(max));
        Arc::new(Self { max: max.into(), free, state: Mutex::default(), started: Instant::now() })
    }

    /// Creates a set of as many connections as the limits on descriptors and on memory allow beside `threads` serving threads.
    pub fn of_clients(threads: usize, memory_bytes: usize) -> Arc<Self> {
        let max = descriptors::client_connections_max(descriptors::limit(), threads);
        let max_with = move |bytes| max.min(memory::connections_max(bytes));
        let connections = Self::new(max_with(memory_bytes));
        let resized = Arc::clone(&connections);
        memory::follow_limit(move |bytes| resized.resize(max_with(bytes)));
        connections
    }

    /// Moves the limit towards `max`. Open connections keep their slots.
    fn resize(&self, max: usize) {
        let before = self.max.load(Relaxed);
        if max > before {
            self.max.store(max, Relaxed);
            self.free.add_permits(max - before);
        } else {
            self.max.store(before - self.free.forget_permits(before - max), Relaxed);
        }
    }

    /// For listeners whose connections are limited elsewhere.
    pub fn unbounded() -> Arc<Self> {
        Self::new(usize::MAX)
    }

    /// Returns a slot for a new connection, after closing an idle one if necessary, or `None` if all connections are in
    /// use.
    pub async fn admit(self: &Arc<Self>) -> Option<Slot> {
        let permit = match Arc::clone(&self.free).try_acquire_owned() {
            Ok(permit) => permit,
            Err(_none_is_free) if self.close_idle() => {
                let freed = Arc::clone(&self.free).acquire_owned();
                tokio::time::timeout(CLOSE_TIMEOUT, freed).await.ok()?.ok()?
            }
            Err(_none_is_free) => return None,
        };
        let activity = Arc::new(Activity {
            requests: AtomicU32::new(0),
            last_request_ms: AtomicU64::new(0),
            started: self.started,
        });
        let (sender, close) = oneshot::channel();
        let mut state = self.state.lock();
        state.accepted += 1;
        let number = state.accepted;
        let entry = Entry { number, activity: Arc::clone(&activity), close: Some(sender) };
        let key = state.open.insert(entry);
        drop(state);
        let (connections, admitted) = (Arc::clone(self), Instant::now());
        Some(Slot { connections, key, admitted, activity, close, _permit: permit })
    }

    /// Returns how many connections are open, and how many may be.
    pub fn usage(&self) -> (usize, usize) {
        let max = self.max.load(Relaxed);
        (max.saturating_sub(self.free.available_permits()), max)
    }

    /// Returns whether a new connection would be refused.
    pub fn is_full(&self) -> bool {
        self.free.available_permits() == 0
            && self.state.lock().open.iter().find_map(Entry::idle).is_none()
    }

    /// Closes the connections that have been idle for longest. Returns false if none is idle.
    fn close_idle(&self) -> bool {
        let mut state = self.state.lock();
        let mut idle: Vec<_> = state.open.iter().filter_map(Entry::idle).collect();
        let count = idle.len().min(state.open.len().div_ceil(CONNECTIONS_PER_CLOSED));
        let now = Instant::now();
        if state.logged.is_none_or(|logged| now.duration_since(logged) >= LOG_INTERVAL) {
            state.logged = Some(now);
            let (connections_max, idle) = (self.max.load(Relaxed), idle.len());
            tracing::warn!(
                connections_max,
                idle,
                "too many client connections for the limits on file descriptors and memory; closing idle ones, or refusing new ones if none is idle"
            );
        }
        if count == 0 {
            return false;
        }
        idle.select_nth_unstable(count - 1);
        for (_last_request, _number, key) in &idle[..count] {
            state.open[*key].close();
        }
        true
    }
}

impl Entry {
    fn close(&mut self) {
        if let Some(close) = self.close.take() {
            // Fails if the connection has closed in the meantime.
            let _gone = close.send(());
        }
    }

    /// Returns the sort key of an idle connection, the first to be closed being the lowest, or `None` if the connection
    /// is in use.
    fn idle((key, entry): (usize, &Self)) -> Option<(u64, u64, usize)> {
        let is_idle = entry.close.is_some() && entry.activity.requests.load(Relaxed) == 0;
        is_idle.then(|| (entry.activity.last_request_ms.load(Relaxed), entry.number, key))
    }
}

impl Activity {
    /// Counts a request as open until the returned value is dropped.
    pub fn open_request(self: &Arc<Self>) -> OpenRequest {
        // Cheaper than an atomic addition, and sufficient because no other thread writes.
        self.requests.store(self.requests.load(Relaxed) + 1, Relaxed);
        OpenRequest(Arc::clone(self))
    }

    /// Records that a request started or ended now.
    pub fn note_request(&self) {
        let now = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_request_ms.store(now.max(1), Relaxed);
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let Self(activity) = self;
        activity.requests.store(activity.requests.load(Relaxed) - 1, Relaxed);
        activity.note_request();
    }
}

impl Slot {
    /// The activity of the connection, which its requests update.
    pub fn activity(&self) -> &Arc<Activity> {
        &self.activity
    }

    /// Returns whether a GOAWAY has to wait, so that a client that connects again at once cannot spin.
    pub(crate) fn is_new(&self) -> bool {
        self.admitted.elapsed() < REQUEST_WAIT
    }

    /// Ready when the connection has to close. Must not be polled again after that.
    pub fn poll_close(&mut self, context: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.close).poll(context).map(drop)
    }

    /// Waits for `work`. Fails if the connection has to close first.
    pub async fn unless_closed<T>(
        &mut self,
        work: Pin<&mut impl Future<Output = T>>,
    ) -> io::Result<T> {
        tokio::select! {
            done = work => Ok(done),
            () = poll_fn(|context| self.poll_close(context)) => {
                Err(io::Error::new(io::ErrorKind::ConnectionAborted, "closed by the server"))
            }
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.connections.state.lock().open.remove(self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(connections: &Arc<Connections>) -> Option<Slot> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("a runtime").block_on(connections.admit())
    }

    #[test]
    fn the_connection_that_is_idle_for_longest_closes_and_silent_ones_before_it() {
        let connections = Connections::new(4);
        let mut slots: Vec<_> =
            (0..4).map(|_| admit(&connections).expect("there is room")).collect();
        let request = slots[0].activity.open_request();
        slots[1].activity.last_request_ms.store(20, Relaxed);
        slots[2].activity.last_request_ms.store(10, Relaxed);
        let mut closed = Vec::new();
        while connections.close_idle() {
            closed.extend((0..4).filter(|number| slots[*number].close.try_recv().is_ok()));
        }
        assert_eq!(closed, [3, 2, 1], "the one with an open request stays");
        drop(request);
        assert!(connections.close_idle() && slots[0].close.try_recv().is_ok());
    }

    #[test]
    fn a_connection_is_refused_only_while_all_others_are_in_use() {
        let connections = Connections::new(1);
        let slot = admit(&connections).expect("there is room");
        let request = slot.activity.open_request();
        assert!(admit(&connections).is_none(), "all are in use");
        drop((request, slot));
        assert!(admit(&connections).is_some(), "the slot is free again");
        assert!(connections.state.lock().open.is_empty());
    }

    #[test]
    fn any_bound_is_allowed() {
        assert!(admit(&Connections::new(usize::MAX)).is_some());
    }
}
