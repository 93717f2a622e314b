//! Limits the data that a connection has accepted for sending and has not written to its socket.
//!
//! Small responses are passed to the HTTP/2 library without waiting for the client's window, and their calls end. A
//! client that reads nothing would let them accumulate. So they are counted per connection, and above a limit no
//! further requests are accepted until the client has read some.

use std::cell::Cell;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use h2::server::{Connection, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http::Request;
use rpc::api::status::Status;
use rpc::api::streams::Disconnected;
use rpc::budget::Budget;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::http::UNREAD_TIMEOUT;
use crate::http::unread::UnreadTimer;
use crate::system::stall_timer::StallTimer;

/// Unsent bytes above which no further requests are accepted.
const UNSENT_BYTES_MAX: usize = 8 << 20;

/// The sending half of a request's stream.
pub type Respond = SendResponse<Piece>;
/// A request and its response.
pub type AcceptedRequest = (Request<RecvStream>, Respond);

/// The output of a connection, shared by its calls.
#[derive(Debug, Clone)]
pub struct Output(Rc<Counts>);

#[derive(Debug)]
struct Counts {
    /// Set when anything is sent, which resets the count of pings: clients measure bandwidth with them.
    answered: Rc<Cell<bool>>,
    unsent: Cell<usize>,
    /// Bytes written so far; wraps around.
    written: Cell<usize>,
    wants_goaway: Cell<bool>,
    responses: Budget,
}

impl Output {
    /// Creates the output of a connection. Sets `answered` when something is sent.
    pub fn new(answered: Rc<Cell<bool>>, responses: Budget) -> Self {
        let (unsent, written, wants_goaway) = Default::default();
        Self(Rc::new(Counts { answered, unsent, written, wants_goaway, responses }))
    }

    /// Returns a timer for a response of this connection.
    pub fn unread_timer(&self) -> UnreadTimer {
        UnreadTimer::new(self.0.responses.clone())
    }

    /// Notes what the `status` of a call asks of the connection.
    pub fn follow(&self, status: &Status) {
        self.0.wants_goaway.update(|wants| wants || status.asks_goaway);
    }

    /// Returns whether a status has asked for a GOAWAY.
    pub fn wants_goaway(&self) -> bool {
        self.0.wants_goaway.get()
    }

    /// Records that a call is answered.
    pub fn answered(&self) {
        self.0.answered.set(true);
    }

    /// Counts `bytes` as unsent.
    pub fn piece(&self, bytes: Bytes) -> Piece {
        let len = bytes.len();
        self.0.unsent.set(self.0.unsent.get() + len);
        Piece { bytes, len, output: self.clone() }
    }

    /// Sends `data` as the client opens its window, unless `unread` ends the stream before.
    pub fn poll_send(
        &self,
        context: &mut Context<'_>,
        stream: &mut SendStream<Piece>,
        data: &mut Bytes,
        mut unread: Option<&mut UnreadTimer>,
    ) -> Poll<Result<(), Disconnected>> {
        while !data.is_empty() {
            stream.reserve_capacity(data.len());
            let capacity = stream.poll_capacity(context);
            let capacity = ready!(match &mut unread {
                Some(unread) => unread.poll(context, capacity),
                None => capacity.map(Some),
            });
            let Some(capacity) = capacity else {
                stream.send_reset(Reason::CANCEL);
                return Poll::Ready(Err(Disconnected));
            };
            let capacity = capacity.and_then(Result::ok).ok_or(Disconnected)?.min(data.len());
            if capacity > 0 {
                let piece = self.piece(data.split_to(capacity));
                stream.send_data(piece, false).map_err(|_closed| Disconnected)?;
            }
        }
        Poll::Ready(Ok(()))
    }

    fn is_full(&self) -> bool {
        self.0.unsent.get() >= UNSENT_BYTES_MAX
    }
}

/// A part of a response. Counts as unsent until the HTTP/2 library drops it.
#[derive(Debug)]
pub struct Piece {
    bytes: Bytes,
    len: usize,
    output: Output,
}

impl Drop for Piece {
    fn drop(&mut self) {
        let Counts { unsent, written, .. } = &*self.output.0;
        unsent.set(unsent.get() - self.len);
        written.set(written.get().wrapping_add(self.len));
    }
}

impl Buf for Piece {
    fn remaining(&self) -> usize {
        self.bytes.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunk()
    }

    fn advance(&mut self, cnt: usize) {
        // Only now: the client pings when data arrives, which may be long after the call has queued it.
        self.output.answered();
        self.bytes.advance(cnt);
    }
}

/// Accepts requests on a connection while its client reads the responses.
#[derive(Debug)]
pub struct RequestAcceptor {
    output: Output,
    /// Runs while no requests are accepted.
    timer: StallTimer,
    /// The bytes written when the timer was started.
    written: usize,
}

impl RequestAcceptor {
    /// Creates the acceptor of the connection with this output.
    pub fn new(output: Output) -> Self {
        Self { output, timer: StallTimer::new(UNREAD_TIMEOUT), written: 0 }
    }

    /// Waits for the next request, while the connection reads and writes. Returns `None` when the connection has ended
    /// or has to be closed.
    pub fn poll_accept<T: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        connection: &mut Connection<T, Piece>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<AcceptedRequest, h2::Error>>> {
        while self.output.is_full() {
            if let Poll::Ready(closed) = connection.poll_closed(context) {
                return Poll::Ready(closed.err().map(Err));
            }
            if self.output.is_full() {
                return self.poll_unread(context).map(|()| None);
            }
        }
        connection.poll_accept(context)
    }

    /// Ready when the client has read nothing for too long.
    #[cold]
    fn poll_unread(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let written = self.output.0.written.get();
        if written != self.written {
            self.written = written;
            self.timer.progressed();
        }
        ready!(self.timer.poll(context));
        tracing::debug!("closed a connection whose client reads no responses");
        Poll::Ready(())
    }
}
