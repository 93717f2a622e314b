//! The transport of an HTTP/1.1 connection. It closes the connection if a response has to end unread, because unlike in HTTP/2
//! there are no streams that could be reset. And it lets a client that has only stopped sending (`nc -N`) get its response.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::unread::UnreadTimer;

/// A transport whose writes fail when the client accepts no data in time.
#[derive(Debug)]
pub(super) struct Transport<T> {
    io: T,
    timer: UnreadTimer,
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
    pub(super) fn new(io: T, owed: Owed, timer: UnreadTimer) -> Self {
        Self { io, timer, owed, has_unflushed: false, hides_end: false }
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
        let written = ready!(self.timer.poll(context, written));
        Poll::Ready(written.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())))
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
