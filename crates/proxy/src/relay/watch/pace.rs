//! Sends the requests of a relayed stream only as fast as the member reads them.
//!
//! Unread requests count against the limits of the connection, which other clients share, and
//! HTTP/2 would allow a few streams to use them up. A member reads none while it waits for the
//! leader, or for the proxy to take its responses.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tokio::time::timeout;

/// Requests that have arrived are sent in one frame, up to so many bytes.
pub(super) const BATCH_BYTES: usize = 2 << 10;
/// Time for the responses to a batch of watch requests. Some have none.
const RESPONSE_WAIT_MAX: Duration = Duration::from_millis(10);
/// A client that always lags behind its events may send one request for so many bytes, to cancel
/// its watchers.
const BYTES_PER_REQUEST: usize = 2 << 20;

/// What the half of a stream that forwards responses has seen. It needs no wakers, because one task
/// polls that half first.
#[derive(Debug, Default)]
pub(super) struct Pace {
    is_behind: Cell<bool>,
    /// Of the last batch.
    unanswered: Cell<usize>,
    /// Forwarded since the last batch.
    bytes: Cell<usize>,
}

impl Pace {
    /// Notes responses that the client has yet to take.
    pub(super) fn received(&self, responses: usize, bytes: usize) {
        self.is_behind.set(true);
        self.unanswered.update(|requests| requests.saturating_sub(responses));
        self.bytes.update(|sum| sum.saturating_add(bytes));
    }

    pub(super) fn forwarded(&self) {
        self.is_behind.set(false);
    }

    pub(super) fn sent(&self, requests: usize) {
        self.unanswered.set(requests);
        self.bytes.set(0);
    }

    /// Waits until the next request may be sent. Returns whether more may go with it.
    pub(super) async fn ready(&self) -> bool {
        let answered = until(|| self.unanswered.get() == 0);
        let _late = timeout(RESPONSE_WAIT_MAX, answered).await;
        until(|| !self.is_behind.get() || self.bytes.get() >= BYTES_PER_REQUEST).await;
        !self.is_behind.get()
    }
}

fn until(is_so: impl Fn() -> bool) -> impl Future<Output = ()> {
    poll_fn(move |_task| if is_so() { Poll::Ready(()) } else { Poll::Pending })
}
