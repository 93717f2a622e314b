//! The sending end of a stream: the body of an endless response (`peer/protocol.md` §3).
//!
//! Once the head of the response has been sent, the stream owns the socket, and any thread with a message encodes and
//! writes it. What the socket does not accept immediately is written by the connection's task. When more than
//! `BUFFER_BYTES_MAX` wait, further messages are lost and raft is notified. A connection that accepts nothing for
//! [`STALL_MAX`] is closed.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use http_body::Frame;
use parking_lot::Mutex;
use proto::raftpb;
use tokio::sync::Notify;

use super::codec::{Encoder, Kind};
use super::shared_socket::SharedSocket;
use crate::metrics::PeerStats;

/// Bytes waiting for a connection above which further messages are lost.
const BUFFER_BYTES_MAX: usize = 32 << 20;

/// A larger buffer is freed when it is empty.
const BUFFER_BYTES_KEPT: usize = 256 << 10;

/// Time in which a connection has to accept some data, as in etcd.
pub const STALL_MAX: Duration = Duration::from_secs(5);

/// Time between heartbeats on an idle stream.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(5000 / 3);

/// The head of a chunk: its length, filled in when the chunk is complete.
const CHUNK_HEAD: &[u8] = b"00000000\r\n";
const CHUNK_LENGTH_DIGITS: usize = 8;
const CHUNK_TAIL: &[u8] = b"\r\n";

/// One stream, usable from any thread.
#[derive(Debug)]
pub struct Stream {
    state: Mutex<State>,
}

/// The peer thread's end of a stream. Dropping it ends the stream.
#[derive(Debug)]
pub struct StreamWriter {
    stream: Arc<Stream>,
    /// Closes the connection.
    cut: Rc<Notify>,
}

/// The response body as hyper sees it. It writes to the socket itself.
#[derive(Debug)]
pub struct Body {
    stream: Arc<Stream>,
}

#[derive(Debug)]
struct State {
    stats: Arc<PeerStats>,
    encoder: Encoder,
    /// Encoded chunks for the socket.
    buffer: BytesMut,
    /// Where the incomplete chunk starts in the buffer.
    open_chunk: Option<usize>,
    /// `None` once the connection is closed.
    socket: Option<SharedSocket>,
    /// Whether the head of the response has been sent.
    owns_socket: bool,
    /// Since when data is waiting.
    waits_since: Option<Instant>,
    /// Wakes the connection's task.
    waker: Option<Waker>,
    /// No further messages will be added.
    ended: bool,
}

/// Starts a stream on the connection with `socket`; `cut` closes the connection.
pub fn channel(
    kind: Kind,
    (socket, cut): (SharedSocket, Rc<Notify>),
    stats: Arc<PeerStats>,
) -> (StreamWriter, Body) {
    socket.expect_head();
    let state = State {
        stats,
        encoder: Encoder::new(kind),
        buffer: BytesMut::new(),
        open_chunk: None,
        socket: Some(socket),
        owns_socket: false,
        waits_since: None,
        waker: None,
        ended: false,
    };
    let stream = Arc::new(Stream { state: Mutex::new(state) });
    (StreamWriter { stream: Arc::clone(&stream), cut }, Body { stream })
}

impl Stream {
    /// Adds a message, which is sent by the next [`Stream::flush`]. Returns false if it is lost.
    pub fn add(&self, message: &raftpb::Message) -> bool {
        let mut state = self.state.lock();
        if !state.has_room() {
            return false;
        }
        state.put(|encoder, buffer| encoder.encode(message, buffer));
        state.stats.sent_message(message);
        true
    }

    /// Adds an encoded frame likewise, if there is room.
    pub fn add_frame(&self, frame: &[u8]) {
        let mut state = self.state.lock();
        if state.has_room() {
            state.put(|_encoder, buffer| buffer.put_slice(frame));
        }
    }

    /// Writes as much as the socket accepts. The connection's task writes the rest.
    pub fn flush(&self) {
        self.state.lock().flush();
    }

    /// Returns whether the connection is open.
    pub fn is_attached(&self) -> bool {
        self.state.lock().socket.is_some()
    }
}

impl StreamWriter {
    /// The stream, for other threads.
    pub fn stream(&self) -> &Arc<Stream> {
        &self.stream
    }

    /// Sends a heartbeat if the stream is idle. Returns false if the stream has to be removed.
    pub fn send_heartbeat(&self, now: Instant) -> bool {
        let mut state = self.stream.state.lock();
        if state.is_late(now) {
            self.cut.notify_one();
            return false;
        }
        if state.buffer.is_empty() && state.socket.is_some() {
            state.put(|encoder, buffer| encoder.encode_heartbeat(buffer));
            state.flush();
        }
        state.socket.is_some()
    }

    /// Ends the stream. Waiting data is still sent if that takes less than [`STALL_MAX`].
    pub fn end(&self, now: Instant) {
        let mut state = self.stream.state.lock();
        state.ended = true;
        state.waits_since = Some(now);
        state.wake();
    }

    /// Closes the connection of an ended stream if it takes too long. Returns false once it is closed.
    pub fn wind_down(&self, now: Instant) -> bool {
        let state = self.stream.state.lock();
        if state.is_late(now) && state.socket.is_some() {
            self.cut.notify_one();
        }
        state.socket.is_some() && !state.is_late(now)
    }
}

impl Drop for StreamWriter {
    fn drop(&mut self) {
        let mut state = self.stream.state.lock();
        state.ended = true;
        state.wake();
    }
}

impl State {
    fn has_room(&self) -> bool {
        self.socket.is_some() && self.buffer.len() <= process::memory::fitted(BUFFER_BYTES_MAX)
    }

    fn is_late(&self, now: Instant) -> bool {
        self.waits_since.is_some_and(|since| now.duration_since(since) > STALL_MAX)
    }

    fn put(&mut self, encode: impl FnOnce(&mut Encoder, &mut BytesMut)) {
        if self.open_chunk.is_none() {
            self.open_chunk = Some(self.buffer.len());
            self.buffer.put_slice(CHUNK_HEAD);
        }
        let before = self.buffer.len();
        encode(&mut self.encoder, &mut self.buffer);
        self.stats.sent(self.buffer.len() - before);
        self.waits_since.get_or_insert_with(Instant::now);
    }

    fn close_chunk(&mut self) {
        let Some(begin) = self.open_chunk.take() else { return };
        let length = self.buffer.len() - begin - CHUNK_HEAD.len();
        let digits = format!("{length:0CHUNK_LENGTH_DIGITS$x}");
        self.buffer[begin..begin + CHUNK_LENGTH_DIGITS].copy_from_slice(digits.as_bytes());
        self.buffer.put_slice(CHUNK_TAIL);
    }

    fn flush(&mut self) {
        self.close_chunk();
        // When the socket is full, the task waits until it is writable.
        let mut no_waker = Context::from_waker(Waker::noop());
        if !self.owns_socket || !matches!(self.poll_write(&mut no_waker), Poll::Ready(Ok(()))) {
            self.wake();
        }
    }

    /// Writes all complete chunks.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(socket) = &self.socket else { return Poll::Ready(Ok(())) };
        while !self.buffer.is_empty() {
            let written = ready!(socket.poll_write(cx, &self.buffer))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.buffer.advance(written);
            // After the end, the deadline covers all remaining data.
            if !self.ended {
                self.waits_since = Some(Instant::now());
            }
        }
        // With TLS, encrypted data may still wait for the socket.
        ready!(socket.poll_flush(cx))?;
        if !self.ended {
            self.waits_since = None;
        }
        if self.buffer.capacity() > BUFFER_BYTES_KEPT {
            self.buffer = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = io::Error;

    /// Returns `None` when the stream has ended. Until then hyper has nothing to write.
    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let mut state = self.stream.state.lock();
        if let Some(socket) = state.socket.as_ref().filter(|_| !state.owns_socket) {
            ready!(socket.poll_head_sent(cx));
            state.owns_socket = true;
        }
        state.waker = Some(cx.waker().clone());
        state.close_chunk();
        if let Err(error) = ready!(state.poll_write(cx)) {
            return Poll::Ready(Some(Err(error)));
        }
        if state.ended { Poll::Ready(None) } else { Poll::Pending }
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        let mut state = self.stream.state.lock();
        state.socket = None;
        state.buffer = BytesMut::new();
        state.open_chunk = None;
    }
}

#[cfg(test)]
mod tests {
    use http_body::Body as _;
    use proto::raftpb::MessageType;
    use tokio::io::{AsyncRead as _, AsyncWrite as _, DuplexStream, ReadBuf, duplex};

    use super::*;
    use crate::peer::codec::Decoder;

    const ROOM: usize = 64 << 10;

    /// A stream whose head was sent, and the other end of its connection.
    fn stream(kind: Kind) -> (StreamWriter, Body, DuplexStream) {
        let (near, far) = duplex(ROOM);
        let mut socket = SharedSocket::new(near);
        let connection = (socket.clone(), Rc::default());
        let (sender, mut body) = channel(kind, connection, Arc::default());
        assert!(sender.stream().add(&message(1)));
        sender.stream().flush();
        assert!(matches!(poll(&mut body), Poll::Pending));
        let mut cx = Context::from_waker(Waker::noop());
        assert!(Pin::new(&mut socket).poll_flush(&mut cx).is_ready());
        assert!(matches!(poll(&mut body), Poll::Pending));
        (sender, body, far)
    }

    fn message(bytes: usize) -> raftpb::Message {
        let context = vec![0; bytes].into();
        let r#type = MessageType::MsgProp.into();
        raftpb::Message { r#type, from: 1, to: 2, term: 1, context, ..raftpb::Message::default() }
    }

    fn send(sender: &StreamWriter, message: &raftpb::Message) -> bool {
        let is_added = sender.stream().add(message);
        sender.stream().flush();
        is_added
    }

    fn poll(body: &mut Body) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        Pin::new(body).poll_frame(&mut Context::from_waker(Waker::noop()))
    }

    /// Reads the chunks that have arrived.
    fn chunks(far: &mut DuplexStream) -> Vec<Vec<u8>> {
        let mut bytes = vec![0; 2 * ROOM];
        let mut buffer = ReadBuf::new(&mut bytes);
        let _is_ready =
            Pin::new(far).poll_read(&mut Context::from_waker(Waker::noop()), &mut buffer);
        let mut rest = buffer.filled();
        let mut chunks = Vec::new();
        while !rest.is_empty() {
            let digits = std::str::from_utf8(&rest[..CHUNK_LENGTH_DIGITS]).expect("digits");
            let end = CHUNK_HEAD.len() + usize::from_str_radix(digits, 16).expect("a length");
            chunks.push(rest[CHUNK_HEAD.len()..end].to_vec());
            assert_eq!(&rest[end..end + 2], CHUNK_TAIL);
            rest = &rest[end + 2..];
        }
        chunks
    }

    #[test]
    fn messages_before_a_flush_are_one_chunk() {
        let (sender, mut body, mut far) = stream(Kind::Message);
        assert_eq!(chunks(&mut far).len(), 1, "what waited for the head of the answer");
        assert!(sender.stream().add(&message(10)) && sender.stream().add(&message(20)));
        assert_eq!(chunks(&mut far), [] as [Vec<u8>; 0]);
        sender.stream().flush();
        let sent = chunks(&mut far);
        assert_eq!(sent.len(), 1);
        let mut messages = Vec::new();
        let mut decoder = Decoder::new(Kind::Message, 1, 2);
        decoder.decode(sent[0].clone().into(), &mut messages).expect("two messages");
        assert_eq!(messages, [message(10), message(20)]);
        assert!(matches!(poll(&mut body), Poll::Pending));
        drop(sender);
        assert!(matches!(poll(&mut body), Poll::Ready(None)));
    }

    #[test]
    fn a_full_or_closed_stream_refuses_messages() {
        let (sender, body, _far) = stream(Kind::Message);
        assert!(send(&sender, &message(BUFFER_BYTES_MAX + ROOM)));
        assert!(!send(&sender, &message(1)));
        drop(body);
        assert!(!send(&sender, &message(1)) && !sender.send_heartbeat(Instant::now()));
        assert!(!sender.stream().is_attached());
    }

    #[test]
    fn an_idle_stream_has_heartbeats_and_an_unread_one_is_closed() {
        let (sender, _body, mut far) = stream(Kind::MsgApp);
        chunks(&mut far);
        let now = Instant::now();
        assert!(sender.send_heartbeat(now));
        assert_eq!(chunks(&mut far), [[0]]);
        assert!(sender.send_heartbeat(now + 2 * STALL_MAX), "nothing waits");
        assert!(send(&sender, &message(2 * ROOM)));
        assert!(sender.send_heartbeat(Instant::now()));
        assert!(!sender.send_heartbeat(Instant::now() + 2 * STALL_MAX));
    }

    #[test]
    fn a_stream_that_was_ended_leaves_in_time_or_is_cut() {
        let now = Instant::now();
        let (sender, mut body, mut far) = stream(Kind::Message);
        assert!(send(&sender, &message(2 * ROOM)));
        sender.end(now);
        assert!(matches!(poll(&mut body), Poll::Pending), "the socket is full");
        assert!(sender.wind_down(now + STALL_MAX), "the rest has time");
        assert!(!sender.wind_down(now + 2 * STALL_MAX), "it was cut");
        let mut read = vec![0; ROOM];
        let mut cx = Context::from_waker(Waker::noop());
        while matches!(poll(&mut body), Poll::Pending) {
            assert!(Pin::new(&mut far).poll_read(&mut cx, &mut ReadBuf::new(&mut read)).is_ready());
        }
        drop(body);
        assert!(!sender.wind_down(now), "it is gone");
    }
}
