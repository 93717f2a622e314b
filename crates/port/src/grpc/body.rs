//! The body of a request on an HTTP/2 stream. It is read to its end even when the call was answered earlier.
//!
//! A stream whose body is no longer needed has to be reset. What the client has sent by then still arrives, and counts
//! as an error once the HTTP/2 library has forgotten the stream. So the rest of a body is discarded for a while, in
//! which most clients end it themselves.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use http_body::Frame;

use super::connection::start;

/// Bytes of a body that are discarded after its call was answered: twice the largest message by default. After more
/// bytes, or more time than [`LEFTOVER_TIME_MAX`], the stream is reset.
const LEFTOVER_BYTES_MAX: usize = 4 << 20;
/// Time for discarding them.
const LEFTOVER_TIME_MAX: Duration = Duration::from_secs(3);

/// Bytes that a client may send on a new stream, as at etcd. That is what a large write holds while it waits.
pub const FIRST_WINDOW_BYTES: u32 = 65_535;
/// Bytes that a client may send on a stream before the call consumes them, once the body has turned out to be large.
const OPEN_WINDOW_BYTES: usize = 1 << 20;
/// A DATA frame of this size shows that.
const LARGE_FRAME_BYTES: usize = 8 << 10;
/// Keeps a window far below the protocol's limit of 2 GiB, whatever `--max-request-bytes` is.
const WINDOW_BYTES_MAX: usize = 64 << 20;

/// A request's body. Dropping it discards what is left.
#[derive(Debug)]
pub struct Body {
    /// `None` only while it is dropped.
    stream: Option<RecvStream>,
    window: Window,
}

/// How much more the client may send on the stream when a frame was read. The connection always gets its length back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Window {
    /// As much again, until a large frame opens the window.
    First,
    /// Nothing.
    Withheld,
    /// As much again.
    Open,
}

impl Body {
    /// Wraps the receiving half of a stream.
    pub fn new(stream: RecvStream) -> Self {
        Self { stream: Some(stream), window: Window::First }
    }

    /// Lets the client send no more than its first window, until [`Self::open_window`].
    pub fn withhold_window(&mut self) {
        self.window = Window::Withheld;
    }

    /// Lets the client send so many more bytes at once.
    pub fn open_window(&mut self, bytes: usize) {
        self.window = Window::Open;
        self.release(0, bytes.min(WINDOW_BYTES_MAX));
    }

    /// Waits for the next DATA frame; `None` at the end. Cancel-safe.
    pub async fn data(&mut self) -> Option<Result<Bytes, h2::Error>> {
        poll_fn(|context| self.poll_data(context)).await
    }

    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let Some(stream) = &mut self.stream else { return Poll::Ready(None) };
        let data = ready!(stream.poll_data(context));
        if let Some(Ok(data)) = &data {
            self.release(data.len(), if self.window == Window::Withheld { 0 } else { data.len() });
            if self.window == Window::First && data.len() >= LARGE_FRAME_BYTES {
                self.open_window(OPEN_WINDOW_BYTES - FIRST_WINDOW_BYTES as usize);
            }
        }
        Poll::Ready(data)
    }

    fn release(&mut self, read: usize, window: usize) {
        if let Some(stream) = &mut self.stream {
            // Fails only on a closed stream, which the next call reports.
            drop(stream.flow_control().release_capacity_with_window(read, window));
        }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        self.poll_data(cx).map(|data| data.map(|data| data.map(Frame::data)))
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        if let Some(stream) = self.stream.take().filter(|stream| !stream.is_end_stream()) {
            let window = if self.window == Window::Withheld { FIRST_WINDOW_BYTES } else { 0 };
            start(Box::pin(async move {
                // The result does not matter, because the body is not needed.
                drop(tokio::time::timeout(LEFTOVER_TIME_MAX, throw_away(stream, window)).await);
            }));
        }
    }
}

/// `withheld` is what the stream's window may lack.
async fn throw_away(mut stream: RecvStream, withheld: u32) {
    let mut released = stream.flow_control().release_capacity_with_window(0, withheld as usize);
    let mut bytes = 0;
    while released.is_ok()
        && bytes < LEFTOVER_BYTES_MAX
        && let Some(Ok(piece)) = stream.data().await
    {
        bytes += piece.len();
        released = stream.flow_control().release_capacity(piece.len());
    }
}
