//! The transport of an HTTP/1.1 connection. It closes the connection if the client stops reading, because unlike in HTTP/2
//! there are no streams that could be reset. And it lets a client that has only stopped sending (`nc -N`) get its response.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::UNREAD_TIMEOUT;
use crate::system::stall_timer::StallTimer;

/// A transport whose writes fail when the client accepts no data in time.
#[derive(Debug)]
pub(super) struct Transport<T> {
    io: T,
    timer: StallTimer,
    /// Whether the last request is a watch or the like. Its reader may take its time, as over gRPC:
    /// the watch has a bounded queue, and holds no memory that other responses wait for.
    is_endless: Rc<Cell<bool>>,
    /// Has a clone for each response that is owed.
    owed: Owed,
    has_unflushed: bool,
    /// Whether the end of the input has arrived, and was not reported: hyper would drop the response.
    hides_end: bool,
}

/// While a clone exists, the end of the input does not end the connection. Only for responses that end by themselves: for
/// others, the end of the input is how the member learns that the client has left.
pub(super) type Owed = Rc<()>;

impl<T> Transport<T> {
    /// Wraps `io`.
    pub(super) fn new(io: T, owed: Owed, is_endless: Rc<Cell<bool>>) -> Self {
        Self {
            io,
            timer: StallTimer::new(UNREAD_TIMEOUT),
            is_endless,
            owed,
            has_unflushed: false,
            hides_end: false,
        }
    }

    fn owes(&self) -> bool {
        self.has_unflushed || Rc::strong_count(&self.owed) > 1
    }

    /// Returns the result of a write, or an error if it has waited for too long.
    fn timed<R>(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<R>>,
    ) -> Poll<io::Result<R>> {
        if written.is_ready() || self.is_endless.get() {
            self.timer.progressed();
            return written;
        }
        self.timer.poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Transport<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buf.remaining();
        ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
        self.hides_end = buf.remaining() == room && self.owes();
        if self.hides_end { Poll::Pending } else { Poll::Ready(Ok(())) }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Transport<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.has_unflushed = true;
        let written = Pin::new(&mut self.io).poll_write(cx, buf);
        self.timed(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.io).poll_flush(cx);
        self.has_unflushed &= flushed.is_pending();
        if self.hides_end && !self.owes() {
            self.hides_end = false;
            cx.waker().wake_by_ref();
        }
        self.timed(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.io).poll_shutdown(cx);
        self.timed(cx, closed)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.has_unflushed = true;
        let written = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.timed(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn only_the_reader_of_an_endless_response_may_take_its_time() {
        for is_endless in [false, true] {
            let (io, _client) = tokio::io::duplex(1);
            let mut transport = Transport::new(io, Owed::default(), Rc::new(Cell::new(is_endless)));
            transport.timer = StallTimer::new(Duration::ZERO);
            let written = transport.write_all(b"more than fits");
            let timeout = if is_endless { Duration::from_millis(50) } else { Duration::MAX };
            match tokio::time::timeout(timeout, written).await {
                Ok(written) => assert!(!is_endless && written.is_err()),
                Err(_elapsed) => assert!(is_endless),
            }
        }
    }
}
