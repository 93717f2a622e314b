//! Writes all frames of one turn of a connection at once.
//!
//! The HTTP/2 library flushes after nearly every DATA frame, which costs a system call and a TCP segment each. Here its
//! writes are buffered, and the connection's task sends them when the library has nothing more to write. A turn that
//! answers eight requests makes one write.
//!
//! A turn ends when it has buffered `TURN_WRITE_BYTES_MAX`, so that a connection with much to send does not delay the
//! others of its thread.
//!
//! Reading is limited per turn too: the library parses everything it can read before any call sees it, into
//! its queue of frames, which for a burst of small calls takes many times their length.
//!
//! The buffer holds `TURN_WRITE_BYTES_MAX` and at most one further write. A connection has it only until the socket has taken
//! its content; then the next connection of the thread uses it.

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::flood_guard::FloodGuard;

/// Buffered bytes after which the library has to wait for the next turn. A socket accepts them in about 50 µs.
const TURN_WRITE_BYTES_MAX: usize = 64 << 10;
/// Bytes after which reading waits for the next turn, so that calls consume them first. The library reads about 8 KiB
/// at once, so this allows one read per turn.
const TURN_READ_BYTES_MAX: usize = 4 << 10;
/// Bytes after which the thread looks at its other sockets. By itself, the runtime does that only after dozens of turns.
const BURST_BYTES_MAX: usize = 32 << 10;

thread_local! {
    /// The buffer that was emptied last.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The library's end, which buffers writes.
#[derive(Debug)]
pub struct BufferedWrites<T> {
    shared: Rc<RefCell<Shared<T>>>,
}

/// The connection task's end, which sends the buffer.
#[derive(Debug)]
pub struct Flusher<T> {
    shared: Rc<RefCell<Shared<T>>>,
}

#[derive(Debug)]
struct Shared<T> {
    io: T,
    guard: Option<FloodGuard>,
    out: Vec<u8>,
    /// Whether the library waits for room in `out`.
    is_waiting: bool,
    /// Whether it has waited since [`Flusher::take_was_full`].
    was_full: bool,
    /// Whether anything was read since [`Flusher::take_has_read`].
    has_read: bool,
    /// Bytes read in this turn.
    read: usize,
    /// Bytes read since the socket was empty, or since the thread has looked at its other sockets.
    burst_bytes: usize,
}

/// Splits `io` into both ends. `guard` sees what is read.
pub fn buffer_writes<T>(io: T, guard: Option<FloodGuard>) -> (BufferedWrites<T>, Flusher<T>) {
    let shared = Rc::new(RefCell::new(Shared {
        io,
        guard,
        out: Vec::new(),
        is_waiting: false,
        was_full: false,
        has_read: false,
        read: 0,
        burst_bytes: 0,
    }));
    (BufferedWrites { shared: Rc::clone(&shared) }, Flusher { shared })
}

/// Wakes the task after the runtime has polled all sockets.
fn wake_after_other_sockets(cx: &mut Context<'_>) {
    let _pending = std::pin::pin!(tokio::task::yield_now()).poll(cx);
}

impl<T> Flusher<T> {
    /// Adds the last frame for a client whose connection is closed by the guard. Returns false if there is none.
    pub fn push_last_frame(&self) -> bool {
        let shared = &mut *self.shared.borrow_mut();
        let last_frame = shared.guard.as_ref().and_then(FloodGuard::last_frame);
        shared.out.extend_from_slice(last_frame.unwrap_or_default());
        last_frame.is_some()
    }

    /// Returns whether anything was read since the last call.
    pub fn take_has_read(&self) -> bool {
        std::mem::take(&mut self.shared.borrow_mut().has_read)
    }

    /// Returns whether the library has waited for room since the last call.
    pub fn take_was_full(&self) -> bool {
        std::mem::take(&mut self.shared.borrow_mut().was_full)
    }
}

impl<T: AsyncRead + Unpin> Flusher<T> {
    /// Discards what the client sends until it closes the connection.
    pub fn poll_end_of_input(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut bytes = [0; TURN_READ_BYTES_MAX];
        loop {
            let mut buf = ReadBuf::new(&mut bytes);
            let read = ready!(Pin::new(&mut self.shared.borrow_mut().io).poll_read(cx, &mut buf));
            if read.is_err() || buf.filled().is_empty() {
                return Poll::Ready(());
            }
        }
    }
}

impl<T: AsyncWrite + Unpin> Flusher<T> {
    /// Ends the turn by writing the buffer. Pending while the socket is full.
    pub fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.shared.borrow_mut();
        shared.read = 0;
        shared.poll_send(cx)
    }
}

impl<T: AsyncWrite + Unpin> Shared<T> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.out.is_empty() {
            let written = ready!(Pin::new(&mut self.io).poll_write(cx, &self.out))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.out.drain(..written);
        }
        if self.out.capacity() > 0 {
            SPARE.set(std::mem::take(&mut self.out));
        }
        if std::mem::take(&mut self.is_waiting) {
            wake_after_other_sockets(cx);
        }
        // TLS accepts more than a full socket does.
        Pin::new(&mut self.io).poll_flush(cx)
    }

    /// Ready if there is room in the buffer. Otherwise [`Self::poll_send`] wakes the task when there is.
    fn poll_room(&mut self) -> Poll<()> {
        if self.out.capacity() == 0 {
            self.out = SPARE.take();
        }
        self.is_waiting = self.out.len() >= TURN_WRITE_BYTES_MAX;
        self.was_full |= self.is_waiting;
        if self.is_waiting { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for BufferedWrites<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut shared = self.shared.borrow_mut();
        if shared.read >= TURN_READ_BYTES_MAX {
            if shared.burst_bytes < BURST_BYTES_MAX {
                cx.waker().wake_by_ref();
            } else {
                wake_after_other_sockets(cx);
            }
            return Poll::Pending;
        }
        if let Some(guard) = &mut shared.guard {
            ready!(guard.poll_ready(cx));
        }
        let burst_bytes = std::mem::take(&mut shared.burst_bytes) % BURST_BYTES_MAX;
        let before = buf.filled().len();
        ready!(Pin::new(&mut shared.io).poll_read(cx, buf))?;
        let read = &buf.filled()[before..];
        shared.has_read |= !read.is_empty();
        shared.read += read.len();
        shared.burst_bytes = burst_bytes + read.len();
        Poll::Ready(shared.guard.as_mut().map_or(Ok(()), |guard| guard.inspect(read)))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for BufferedWrites<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        _cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut shared = self.shared.borrow_mut();
        ready!(shared.poll_room());
        shared.out.extend_from_slice(buf);
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        _cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut shared = self.shared.borrow_mut();
        ready!(shared.poll_room());
        for slice in bufs {
            shared.out.extend_from_slice(slice);
        }
        Poll::Ready(Ok(bufs.iter().map(|slice| slice.len()).sum()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does nothing: the connection's task flushes at the end of its turn.
    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.shared.borrow_mut();
        ready!(shared.poll_send(cx))?;
        Pin::new(&mut shared.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Wake, Waker};

    use super::*;

    #[derive(Debug, Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// Accepts writes up to a limit and counts them. Always readable.
    #[derive(Debug, Default)]
    struct Socket {
        written: Vec<u8>,
        calls: usize,
        room: usize,
    }

    impl AsyncWrite for Socket {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _cx: &mut Context<'_>,
            buf: &[u8],
        ) -> Poll<io::Result<usize>> {
            let taken = buf.len().min(self.room);
            if taken == 0 {
                return Poll::Pending;
            }
            self.calls += 1;
            self.room -= taken;
            self.written.extend_from_slice(&buf[..taken]);
            Poll::Ready(Ok(taken))
        }

        fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncRead for Socket {
        fn poll_read(
            self: Pin<&mut Self>,
            _cx: &mut Context<'_>,
            buf: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            buf.put_slice(&vec![7; buf.remaining()]);
            Poll::Ready(Ok(()))
        }
    }

    fn buffered(socket: Socket) -> (BufferedWrites<Socket>, Flusher<Socket>) {
        buffer_writes(socket, None)
    }

    #[test]
    fn reading_is_limited_per_turn() {
        let (mut ours, flusher) = buffered(Socket::default());
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut cx = Context::from_waker(&waker);
        let mut room = [0; TURN_READ_BYTES_MAX / 2];
        for _turn in 0..3 {
            let mut reads = 0;
            let mut buf = ReadBuf::new(&mut room);
            while Pin::new(&mut ours).poll_read(&mut cx, &mut buf).is_ready() {
                buf.clear();
                reads += 1;
            }
            assert_eq!(reads, 2);
            assert!(woken.0.swap(false, Ordering::Relaxed), "no other task wakes it");
            assert!(flusher.poll_flush(&mut cx).is_ready());
        }
    }

    #[test]
    fn a_turn_is_one_write() {
        let (mut ours, flusher) = buffered(Socket { room: usize::MAX, ..Socket::default() });
        let mut cx = Context::from_waker(Waker::noop());
        for _ in 0..8 {
            assert!(Pin::new(&mut ours).poll_write(&mut cx, b"frame").is_ready());
            assert!(Pin::new(&mut ours).poll_flush(&mut cx).is_ready());
        }
        assert!(flusher.poll_flush(&mut cx).is_ready());
        let shared = flusher.shared.borrow();
        assert_eq!((shared.io.calls, shared.io.written.len()), (1, 40));
        assert_eq!(shared.out.capacity(), 0, "an idle connection has no buffer");
    }

    #[test]
    fn a_turn_leaves_nothing_in_a_transport_that_buffers() {
        let socket = tokio::io::BufWriter::new(Socket { room: usize::MAX, ..Socket::default() });
        let (mut ours, flusher) = buffer_writes(socket, None);
        let mut cx = Context::from_waker(Waker::noop());
        assert!(Pin::new(&mut ours).poll_write(&mut cx, b"frame").is_ready());
        assert!(flusher.poll_flush(&mut cx).is_ready());
        assert_eq!(flusher.shared.borrow().io.get_ref().written, b"frame");
    }

    #[test]
    fn writing_is_limited_per_turn() {
        let (mut ours, flusher) = buffered(Socket { room: usize::MAX, ..Socket::default() });
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut cx = Context::from_waker(&waker);
        for turn in 1..4 {
            while Pin::new(&mut ours).poll_write(&mut cx, &[0; 4096]).is_ready() {}
            assert!(flusher.poll_flush(&mut cx).is_ready());
            assert!(woken.0.swap(false, Ordering::Relaxed), "no other task wakes it");
            let shared = flusher.shared.borrow();
            assert_eq!(shared.io.calls, turn);
            assert_eq!(shared.io.written.len(), turn * TURN_WRITE_BYTES_MAX);
        }
    }

    #[test]
    fn a_full_socket_blocks_the_library() {
        let (mut ours, flusher) = buffered(Socket::default());
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut cx = Context::from_waker(&waker);
        let data = [0; 4096];
        let mut accepted = 0;
        while Pin::new(&mut ours).poll_write(&mut cx, &data).is_ready() {
            accepted += data.len();
        }
        assert_eq!(accepted, TURN_WRITE_BYTES_MAX);
        assert!(flusher.poll_flush(&mut cx).is_pending());
        assert!(!woken.0.load(Ordering::Relaxed), "the task sleeps until the socket has room");
        flusher.shared.borrow_mut().io.room = usize::MAX;
        assert!(flusher.poll_flush(&mut cx).is_ready());
        assert_eq!(flusher.shared.borrow().io.written.len(), accepted);
    }
}
