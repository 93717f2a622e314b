//! Keeps many equal calls in flight. It copies prepared bytes and reads only the heads of frames: with a library for HTTP/2, the
//! sender would be slower than the server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use anyhow::{Result, bail, ensure};
use bytes::{Buf as _, BytesMut};
use lab::frames::{
    self, ACK, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, SETTINGS, WINDOW_UPDATE,
};
use lab::grpc::TIMEOUT;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio::task::JoinSet;

/// Its calls are pairs of messages on one stream per connection.
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";
const CONNECTIONS: u32 = 16;
const FRAME_BYTES_MAX: usize = 16 << 10;
const HEAD_BYTES: usize = 9;
const DEFAULT_WINDOW: usize = 65_535;
const OWN_WINDOW: u32 = 1 << 30;
/// Identifies the setting of a stream's window.
const INITIAL_WINDOW: [u8; 2] = [0, 4];
/// The six headers of the first call, from the compression table.
const SAME_HEADERS: [u8; 6] = [0xc3, 0xc2, 0xc1, 0xc0, 0xbf, 0xbe];

#[derive(Clone)]
pub(super) struct Flood {
    in_flight: u32,
    path: &'static str,
    body: Vec<u8>,
}

#[derive(Default)]
pub(super) struct Progress {
    /// Ends the flood.
    pub(super) is_over: AtomicBool,
    /// Calls that were not refused.
    pub(super) served: AtomicU32,
}

/// One connection, which sends on one stream at a time.
#[derive(Default)]
struct Sender {
    is_watch: bool,
    out: Vec<u8>,
    stream: u32,
    /// Bytes of the current call that are still to be sent.
    unsent: usize,
    /// 0 until the server's settings have arrived.
    initial_window: usize,
    stream_window: usize,
    window: usize,
    open: u32,
    served: u32,
    /// What is left of the responses of a watch stream, and how many there were.
    responses: Vec<u8>,
    response_count: u32,
}

impl Flood {
    pub(super) fn new(in_flight: u32, path: &'static str, messages: &[Vec<u8>]) -> Self {
        let body = messages.iter().flat_map(|message| frames::message(message)).collect();
        Self { in_flight, path, body }
    }

    /// Sends from the loopback address that ends in `host`. Blocks the thread.
    pub(super) fn send(&self, host: u8, port: u16, progress: &Arc<Progress>) -> Result<()> {
        lab::workspace::block_on(async {
            let connect = |_| self.clone().connection(host, port, Arc::clone(progress));
            let connections: JoinSet<_> = (0..CONNECTIONS).map(connect).collect();
            connections.join_all().await.into_iter().collect()
        })
    }

    async fn connection(self, host: u8, port: u16, progress: Arc<Progress>) -> Result<()> {
        let socket = TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, host], 0).into())?;
        let mut socket = socket.connect(([127, 0, 0, 1], port).into()).await?;
        socket.set_nodelay(true)?;
        let (is_watch, out) = (self.path == WATCH, frames::PREFACE.to_vec());
        let mut sender = Sender { is_watch, out, window: DEFAULT_WINDOW, ..Sender::default() };
        sender.frame(SETTINGS, 0, 0, &[&INITIAL_WINDOW[..], &OWN_WINDOW.to_be_bytes()].concat());
        sender.frame(WINDOW_UPDATE, 0, 0, &OWN_WINDOW.to_be_bytes());
        // Few large frames: servers limit small ones that they have not read.
        let calls = if is_watch { 64 } else { 1 };
        let (body, mut input) = (self.body.repeat(calls as usize), BytesMut::new());
        loop {
            if progress.is_over.load(Ordering::Relaxed) {
                progress.served.fetch_add(sender.served, Ordering::Relaxed);
                return Ok(());
            }
            while sender.send_rest(&body) && sender.open + calls <= self.in_flight / CONNECTIONS {
                sender.begin(self.path);
                sender.open += calls;
                sender.unsent = body.len();
            }
            socket.write_all(&sender.out).await?;
            sender.out.clear();
            input.reserve(256 << 10);
            let read = tokio::time::timeout(TIMEOUT, socket.read_buf(&mut input)).await??;
            ensure!(read > 0, "the server has closed a connection of the flood");
            input.advance(sender.receive(&input)?);
        }
    }
}

impl Sender {
    fn begin(&mut self, path: &str) {
        if self.stream == 0 {
            (self.stream, self.stream_window) = (1, self.initial_window);
            self.frame(HEADERS, END_HEADERS, 1, &frames::indexed_call(path));
        } else if !self.is_watch {
            (self.stream, self.stream_window) = (self.stream + 2, self.initial_window);
            self.frame(HEADERS, END_HEADERS, self.stream, &SAME_HEADERS);
        }
    }

    /// Sends what the windows allow. Returns whether another call may begin.
    fn send_rest(&mut self, body: &[u8]) -> bool {
        while self.unsent > 0 {
            let len = self.unsent.min(self.window).min(self.stream_window).min(FRAME_BYTES_MAX);
            if len == 0 {
                return false;
            }
            let flags = if len == self.unsent && !self.is_watch { END_STREAM } else { 0 };
            self.frame(DATA, flags, self.stream, &body[body.len() - self.unsent..][..len]);
            self.unsent -= len;
            self.window -= len;
            self.stream_window -= len;
        }
        self.initial_window > 0
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let ([.., high, low], id) = (payload.len().to_be_bytes(), stream.to_be_bytes());
        self.out.extend_from_slice(&[0, high, low, kind, flags, id[0], id[1], id[2], id[3]]);
        self.out.extend_from_slice(payload);
    }

    /// Handles all complete frames, and returns their length.
    fn receive(&mut self, input: &[u8]) -> Result<usize> {
        let (mut rest, mut data) = (input, 0);
        while let [_, high, low, kind, flags, a, b, c, d, ..] = *rest
            && let len = usize::from(high) << 8 | usize::from(low)
            && rest.len() >= HEAD_BYTES + len
        {
            let (mut payload, stream) =
                (&rest[HEAD_BYTES..HEAD_BYTES + len], u32::from_be_bytes([a, b, c, d]));
            rest = &rest[HEAD_BYTES + len..];
            data += if kind == DATA { len } else { 0 };
            match kind {
                DATA if self.is_watch => self.count_responses(payload),
                // A refusal has only the headers that end the stream.
                HEADERS if flags & END_STREAM == 0 => self.served += u32::from(!self.is_watch),
                HEADERS => self.open -= 1,
                WINDOW_UPDATE if stream == 0 => self.window += payload.get_u32() as usize,
                WINDOW_UPDATE if stream == self.stream => {
                    self.stream_window += payload.get_u32() as usize
                }
                SETTINGS if flags & ACK == 0 => self.apply_settings(payload),
                PING if flags & ACK == 0 => self.frame(PING, ACK, 0, payload),
                GOAWAY => bail!("the server ends the flood: {}", payload.escape_ascii()),
                _ => {}
            }
        }
        if data > 0 {
            self.frame(WINDOW_UPDATE, 0, 0, &u32::try_from(data)?.to_be_bytes());
        }
        Ok(input.len() - rest.len())
    }

    fn apply_settings(&mut self, payload: &[u8]) {
        let given = payload.chunks(6).find_map(|setting| setting.strip_prefix(&INITIAL_WINDOW));
        let window = given.map_or(DEFAULT_WINDOW, |mut value| value.get_u32() as usize);
        // Neither server ever lowers it.
        let more = window.saturating_sub(self.initial_window);
        self.initial_window += more;
        self.stream_window += more;
        self.frame(SETTINGS, ACK, 0, &[]);
    }

    fn count_responses(&mut self, payload: &[u8]) {
        self.responses.extend_from_slice(payload);
        let mut start = 0;
        // They are shorter than 256 bytes.
        while let [_, _, _, _, len, ref rest @ ..] = self.responses[start..]
            && rest.len() >= usize::from(len)
        {
            start += 5 + usize::from(len);
            self.response_count += 1;
        }
        self.responses.drain(..start);
        self.open -= self.response_count / 2 - self.served;
        self.served = self.response_count / 2;
    }
}
