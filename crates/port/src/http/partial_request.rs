//! Requests of which only a part has arrived. They hold memory for clients that may never finish them.
//!
//! All of them together hold no more than a budget, of which each connection has a share. A client has to send 64 KiB in
//! ten seconds, or the rest of its request. When the budget is used up, requests that have stalled are canceled, the one
//! with the oldest progress first; only if there is none, the request that needs memory is refused.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use parking_lot::Mutex;
use rpc::api::errors;
use rpc::api::status::Status;
use rpc::budget::{Budget, Reservation};

use super::connection::Connection;
use super::large_writes::LargeWrites;
use crate::system::stall_timer::StallTimer;

/// Bytes of partial requests that a port holds at most.
pub const PARTIAL_REQUEST_BYTES_MAX: usize = 256 << 20;
/// Bytes that count as progress.
const PROGRESS_BYTES: usize = 64 << 10;
/// Time that a client has for them.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// Time without progress after which a request may be canceled if another one needs its memory.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// The partial requests of all clients, as one connection has access to them.
#[derive(Debug, Clone)]
pub struct PartialRequests {
    budget: Budget,
    waiting: Arc<Mutex<WaitingRequests>>,
    large_writes: Arc<LargeWrites>,
}

/// All partial requests, by the time of their last progress.
#[derive(Debug, Default)]
struct WaitingRequests {
    requests: BTreeMap<Position, Arc<Memory>>,
    next_number: u64,
}

/// The time of the last progress, and a number that makes it unique.
type Position = (Instant, u64);

/// What one request holds.
#[derive(Debug)]
struct Memory(Mutex<MemoryState>);

#[derive(Debug)]
struct MemoryState {
    /// `None` once the request is canceled.
    reservation: Option<Reservation>,
    waker: Option<Waker>,
}

impl WaitingRequests {
    fn insert(&mut self, memory: Arc<Memory>) -> Position {
        self.next_number += 1;
        let position = (Instant::now(), self.next_number);
        self.requests.insert(position, memory);
        position
    }
}

impl Memory {
    /// Returns whether `bytes` could be reserved, or `None` if the request is canceled.
    fn resize(&self, bytes: usize) -> Option<bool> {
        Some(self.0.lock().reservation.as_mut()?.resize(bytes))
    }

    fn held_by_share(&self) -> usize {
        self.0.lock().reservation.as_ref().map_or(0, Reservation::held_by_share)
    }

    fn cancel(&self) {
        let MemoryState { reservation, waker } = &mut *self.0.lock();
        *reservation = None;
        waker.take().into_iter().for_each(Waker::wake);
    }

    /// Ready when the request is canceled.
    fn poll_canceled(&self, context: &mut Context<'_>) -> Poll<()> {
        let MemoryState { reservation, waker } = &mut *self.0.lock();
        if reservation.is_none() {
            return Poll::Ready(());
        }
        match waker {
            Some(waker) => waker.clone_from(context.waker()),
            None => *waker = Some(context.waker().clone()),
        }
        Poll::Pending
    }
}

impl PartialRequests {
    /// Creates the bound on requests that hold at most `bytes` together.
    pub fn new(bytes: usize) -> Self {
        let large_writes = Arc::new(LargeWrites::new(bytes));
        Self { budget: Budget::fair(bytes), waiting: Arc::default(), large_writes }
    }

    /// Gives another connection access, with a share of its own.
    pub fn share(&self) -> Self {
        Self { budget: self.budget.share(), ..self.clone() }
    }

    /// Returns the bounds of the port on large writes.
    pub fn large_writes(&self) -> &LargeWrites {
        &self.large_writes
    }

    /// Returns the memory that they share.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Cancels the request with the oldest progress, if it has stalled. Spares connections that hold less than the one that
    /// needs memory: a client cannot have others' requests canceled by beginning more and more of its own.
    fn cancel_stalled(&self) -> bool {
        let held = self.budget.empty().held_by_share();
        let mut waiting = self.waiting.lock();
        let stalled = waiting
            .requests
            .iter()
            .take_while(|((progress, _), _)| progress.elapsed() >= STALLED_AFTER)
            .find(|(_, memory)| memory.held_by_share() >= held)
            .map(|(position, _)| *position);
        let canceled = stalled.and_then(|position| waiting.requests.remove(&position));
        drop(waiting);
        let Some(memory) = canceled else { return false };
        memory.cancel();
        true
    }
}

/// One request that arrives. As long as it comes in one piece it costs nothing.
#[derive(Debug)]
pub struct PartialRequest {
    connection: Connection,
    begun: Option<Box<Begun>>,
}

#[derive(Debug)]
struct Begun {
    waiting: Arc<Mutex<WaitingRequests>>,
    position: Position,
    memory: Arc<Memory>,
    /// Bytes that had arrived at that position.
    received: usize,
    timer: StallTimer,
}

impl Begun {
    fn new(requests: &PartialRequests) -> Self {
        let state = MemoryState { reservation: Some(requests.budget.empty()), waker: None };
        let memory = Arc::new(Memory(Mutex::new(state)));
        let waiting = Arc::clone(&requests.waiting);
        let position = waiting.lock().insert(Arc::clone(&memory));
        Self { waiting, position, memory, received: 0, timer: StallTimer::new(PROGRESS_TIMEOUT) }
    }

    fn note_progress(&mut self, received: usize) {
        if received < self.received + PROGRESS_BYTES {
            return;
        }
        self.received = received;
        self.timer.progressed();
        let mut waiting = self.waiting.lock();
        if let Some(memory) = waiting.requests.remove(&self.position) {
            self.position = waiting.insert(memory);
        }
    }
}

impl Drop for Begun {
    fn drop(&mut self) {
        self.waiting.lock().requests.remove(&self.position);
    }
}

impl PartialRequest {
    /// Expects a request on `connection`.
    pub fn new(connection: Connection) -> Self {
        Self { connection, begun: None }
    }

    /// The connection on which it arrives.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Reserves memory for `buffer`, which holds the part that has arrived.
    pub fn hold(&mut self, buffer: &BytesMut) -> Result<(), Status> {
        self.hold_bytes(buffer.len(), buffer.capacity())
    }

    /// Reserves `bytes` for a request of which `received` bytes have arrived. From then on the client has to continue.
    pub fn hold_bytes(&mut self, received: usize, bytes: usize) -> Result<(), Status> {
        let requests = self.connection.requests();
        let begun = self.begun.get_or_insert_with(|| Box::new(Begun::new(requests)));
        begun.note_progress(received);
        loop {
            match begun.memory.resize(bytes) {
                Some(true) => return Ok(()),
                Some(false) if requests.cancel_stalled() => {}
                Some(false) | None => return Err(errors::TOO_MANY_INCOMPLETE),
            }
        }
    }

    /// Waits for more of the request, unless it is canceled or takes too long. Cancel-safe if `more` is.
    pub async fn more<T>(&mut self, more: impl Future<Output = T>) -> Result<T, Status> {
        let mut more = pin!(more);
        poll_fn(|context| {
            if let Poll::Ready(more) = more.as_mut().poll(context) {
                return Poll::Ready(Ok(more));
            }
            self.poll_ended(context).map(Err)
        })
        .await
    }

    /// Ready when the request is canceled or takes too long. To be polled while more of it is waited for.
    pub fn poll_ended(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        if let Poll::Ready(status) = self.poll_canceled(context) {
            return Poll::Ready(status);
        }
        let Some(begun) = &mut self.begun else { return Poll::Pending };
        begun.timer.poll(context).map(|()| errors::REQUEST_STALLED)
    }

    /// Ready when the request is canceled because another one needs its memory.
    pub fn poll_canceled(&self, context: &mut Context<'_>) -> Poll<Status> {
        let Some(begun) = &self.begun else { return Poll::Pending };
        begun.memory.poll_canceled(context).map(|()| errors::TOO_MANY_INCOMPLETE)
    }

    /// Notes that the request is complete. Returns what it holds, for requests that have to wait for something else.
    pub fn finish(&mut self) -> Option<Reservation> {
        let begun = self.begun.take()?;
        begun.memory.0.lock().reservation.take()
    }
}

#[cfg(test)]
mod tests {
    use rpc::Remote;

    use super::*;

    const MIB: usize = 1 << 20;

    fn request(requests: &PartialRequests) -> PartialRequest {
        let responses = Budget::fair(0);
        PartialRequest::new(Connection::new(Remote::default(), requests.share(), responses))
    }

    /// Makes a request look as if its last progress were long ago.
    fn stall(request: &mut PartialRequest) {
        let begun = request.begun.as_mut().expect("begun");
        let mut waiting = begun.waiting.lock();
        let memory = waiting.requests.remove(&begun.position).expect("it waits");
        begun.position.0 -= STALLED_AFTER * 2;
        waiting.requests.insert(begun.position, memory);
    }

    #[test]
    fn stalled_requests_make_room_for_others() {
        let requests = PartialRequests::new(4 * MIB);
        let (mut stalled, mut slow) = (request(&requests), request(&requests));
        assert_eq!(stalled.hold_bytes(1, 2 * MIB), Ok(()));
        assert_eq!(slow.hold_bytes(1, MIB), Ok(()));
        let mut new = request(&requests);
        assert_eq!(new.hold_bytes(1, MIB), Err(errors::TOO_MANY_INCOMPLETE), "nothing has stalled");
        stall(&mut slow);
        stall(&mut stalled);
        assert_eq!(new.hold_bytes(1, MIB), Ok(()));
        // Canceling the older one was enough.
        assert_eq!(stalled.hold_bytes(2, 2 * MIB), Err(errors::TOO_MANY_INCOMPLETE));
        assert_eq!(slow.hold_bytes(2, MIB), Ok(()));
    }

    #[test]
    fn a_connection_that_holds_much_cancels_its_own_requests_only() {
        let requests = PartialRequests::new(4 * MIB);
        let mut other = request(&requests);
        assert_eq!(other.hold_bytes(1, MIB / 2), Ok(()));
        stall(&mut other);
        let mut first = request(&requests);
        let mut second = PartialRequest::new(first.connection.clone());
        assert_eq!(first.hold_bytes(1, MIB), Ok(()));
        assert_eq!(second.hold_bytes(1, MIB), Err(errors::TOO_MANY_INCOMPLETE));
        stall(&mut first);
        assert_eq!(second.hold_bytes(1, MIB), Ok(()));
        assert_eq!(first.hold_bytes(1, MIB), Err(errors::TOO_MANY_INCOMPLETE));
        assert_eq!(other.hold_bytes(2, MIB / 2), Ok(()));
    }

    #[test]
    fn a_request_that_does_not_arrive_ends() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("a runtime").block_on(async {
            let mut request = request(&PartialRequests::new(4 * MIB));
            let timeout = Duration::from_millis(20);
            assert_eq!(request.more(tokio::time::sleep(timeout)).await, Ok(()), "it has not begun");
            assert_eq!(request.hold_bytes(1, MIB), Ok(()));
            request.begun.as_mut().expect("begun").timer = StallTimer::new(timeout);
            for part in 1..5 {
                assert_eq!(request.more(tokio::time::sleep(timeout / 2)).await, Ok(()));
                assert_eq!(request.hold_bytes(1 + part * PROGRESS_BYTES, MIB), Ok(()));
            }
            let more = std::future::pending::<()>();
            assert_eq!(request.more(more).await, Err(errors::REQUEST_STALLED));
        });
    }
}
