//! Inspects the HTTP/2 frames of a client, slows down its resets, and closes connections that abuse the protocol.
//!
//! The HTTP/2 library answers PING and SETTINGS itself and limits header lists. It cannot limit how often a client
//! pings (`--grpc-keepalive-min-time`) or resets a stream. So the nine-byte frame headers are read here, and counted.
//!
//! As in grpc-go, any data that the server sends on a stream resets the count of pings, because clients measure
//! bandwidth with them.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::time::{Sleep, sleep};

/// Length of the client connection preface (RFC 9113 §3.4).
const PREFACE_LEN: usize = 24;
const FRAME_HEADER_LEN: usize = 9;
/// Frame types (RFC 9113 §6).
const PING: u8 = 6;
const SETTINGS: u8 = 4;
const RST_STREAM: u8 = 3;
const ACK: u8 = 1;

/// Pings that may come too early before the connection is closed, as in grpc-go.
const PING_STRIKES_MAX: u32 = 2;
/// The GOAWAY frame for too many pings, with the code and text on which grpc-go's clients reduce their rate. Its last
/// stream ID is the highest possible one, so it cancels no stream.
const TOO_MANY_PINGS: &[u8; 31] = b"\0\0\x16\x07\0\0\0\0\0\x7f\xff\xff\xff\0\0\0\x0btoo_many_pings";
/// SETTINGS frames that a client may send per second. The server has to acknowledge each.
const SETTINGS_PER_SECOND_MAX: u32 = 100;

/// Resets in one read after which reading pauses for as long as they took, which leaves half of the thread to others.
/// They cost the server more than the client, but ordinary clients cancel any number of calls too.
const RESETS_PER_PAUSE: u32 = 16;
/// The measured time also includes other connections, and stops of the process.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Counts the frames of one client.
#[derive(Debug)]
pub struct FloodGuard {
    position: Position,
    rules: Rules,
    pause: Option<Pin<Box<Sleep>>>,
}

#[derive(Debug)]
enum Position {
    /// Bytes of the preface or of a payload that are still to be skipped.
    Skip(usize),
    /// The bytes of a frame header that have arrived, and their number.
    Header([u8; FRAME_HEADER_LEN], usize),
}

#[derive(Debug)]
struct Rules {
    /// Minimum time between pings, `None` for no limit.
    ping_interval_min: Option<Duration>,
    last_ping: Option<Instant>,
    strikes: u32,
    /// Set by the connection when it sends on a stream.
    answered: Rc<Cell<bool>>,
    settings: Rate,
    /// Resets in the last read.
    resets: u32,
    /// When that read was made, if a pause has to follow.
    many_resets_at: Option<Instant>,
    /// The last frame to the client, if it violated a rule that clients know.
    goaway: Option<&'static [u8]>,
}

/// Limits events per second.
#[derive(Debug)]
struct Rate {
    max: u32,
    count: u32,
    since: Instant,
}

impl Rate {
    fn new(max: u32, now: Instant) -> Self {
        Self { max, count: 0, since: now }
    }

    /// Counts one event at `now`. Returns false if there are too many.
    fn admits(&mut self, now: Instant) -> bool {
        if now.duration_since(self.since) >= Duration::from_secs(1) {
            self.count = 0;
            self.since = now;
        }
        self.count += 1;
        self.count <= self.max
    }
}

impl FloodGuard {
    /// Expects a new connection. Its client may ping once per `ping_interval_min`, or without limit if that is zero. The connection
    /// sets `answered` when it sends headers or data.
    pub fn new(ping_interval_min: Duration, answered: Rc<Cell<bool>>) -> Self {
        let now = Instant::now();
        let rules = Rules {
            ping_interval_min: (!ping_interval_min.is_zero()).then_some(ping_interval_min),
            last_ping: None,
            strikes: 0,
            answered,
            settings: Rate::new(SETTINGS_PER_SECOND_MAX, now),
            resets: 0,
            many_resets_at: None,
            goaway: None,
        };
        Self { position: Position::Skip(PREFACE_LEN), rules, pause: None }
    }

    /// Returns the last frame for a client whose connection is closed because of its pings.
    pub fn last_frame(&self) -> Option<&'static [u8]> {
        self.rules.goaway
    }

    /// Ready when more may be read from the client.
    pub fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(read) = self.rules.many_resets_at.take() {
            self.pause = Some(Box::pin(sleep(read.elapsed().min(PAUSE_MAX))));
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        Poll::Ready(())
    }

    /// Counts the frames in `bytes`, which have arrived. Fails if the connection has to be closed.
    pub fn inspect(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        self.rules.resets = 0;
        while !bytes.is_empty() {
            match &mut self.position {
                Position::Skip(rest) => {
                    let skipped = bytes.len().min(*rest);
                    bytes = &bytes[skipped..];
                    *rest -= skipped;
                    if *rest == 0 {
                        self.position = Position::Header([0; FRAME_HEADER_LEN], 0);
                    }
                }
                Position::Header(header, filled) => {
                    let taken = bytes.len().min(FRAME_HEADER_LEN - *filled);
                    header[*filled..*filled + taken].copy_from_slice(&bytes[..taken]);
                    *filled += taken;
                    bytes = &bytes[taken..];
                    if *filled == FRAME_HEADER_LEN {
                        let [a, b, c, kind, flags, ..] = *header;
                        let len = u32::from_be_bytes([0, a, b, c]) as usize;
                        self.rules.count(kind, flags)?;
                        self.position = match len {
                            0 => Position::Header([0; FRAME_HEADER_LEN], 0),
                            _ => Position::Skip(len),
                        };
                    }
                }
            }
        }
        Ok(())
    }
}

impl Rules {
    fn count(&mut self, kind: u8, flags: u8) -> io::Result<()> {
        match kind {
            PING if flags & ACK == 0 => self.count_ping(Instant::now()),
            SETTINGS if flags & ACK == 0 && !self.settings.admits(Instant::now()) => {
                Err(io::Error::other("too many SETTINGS frames"))
            }
            RST_STREAM => {
                self.resets += 1;
                if self.resets == RESETS_PER_PAUSE {
                    self.many_resets_at = Some(Instant::now());
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn count_ping(&mut self, now: Instant) -> io::Result<()> {
        let Some(interval) = self.ping_interval_min else { return Ok(()) };
        let early = self.last_ping.is_some_and(|last| now.duration_since(last) < interval);
        self.last_ping = Some(now);
        if self.answered.take() || !early {
            self.strikes = 0;
            return Ok(());
        }
        self.strikes += 1;
        if self.strikes > PING_STRIKES_MAX {
            self.goaway = Some(TOO_MANY_PINGS);
            return Err(io::Error::other("too many pings"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(len: usize, kind: u8, flags: u8) -> Vec<u8> {
        let len = u32::try_from(len).expect("small").to_be_bytes();
        let mut bytes = vec![len[1], len[2], len[3], kind, flags, 0, 0, 0, 0];
        bytes.extend(vec![0xff; usize::from(len[3])]);
        bytes
    }

    #[test]
    fn early_pings_strike_out_whatever_way_the_bytes_are_cut() {
        for cut in [1, 2, 7, 1000] {
            let mut guarded = FloodGuard::new(Duration::from_secs(5), Rc::default());
            let mut bytes = vec![b'P'; PREFACE_LEN];
            for _ in 0..3 {
                bytes.extend(frame(11, 0, 0));
                bytes.extend(frame(8, PING, 0));
                bytes.extend(frame(8, PING, ACK));
            }
            assert!(bytes.chunks(cut).all(|piece| guarded.inspect(piece).is_ok()));
            assert_eq!(guarded.last_frame(), None);
            assert!(guarded.inspect(&frame(8, PING, 0)).is_err());
            assert!(guarded.last_frame().is_some_and(|frame| frame.ends_with(b"too_many_pings")));
        }
    }

    #[test]
    fn answers_forgive_pings() {
        let answered = Rc::new(Cell::new(false));
        let mut guarded = FloodGuard::new(Duration::from_secs(5), Rc::clone(&answered));
        guarded.inspect(&[0; PREFACE_LEN]).expect("preface");
        for _ in 0..100 {
            answered.set(true);
            guarded.inspect(&frame(8, PING, 0)).expect("forgiven");
        }
    }

    #[test]
    fn without_enforcement_pings_are_free_but_settings_floods_are_not() {
        let mut guarded = FloodGuard::new(Duration::ZERO, Rc::default());
        guarded.inspect(&[0; PREFACE_LEN]).expect("preface");
        for _ in 0..1000 {
            guarded.inspect(&frame(8, PING, 0)).expect("pings are free");
        }
        let flood =
            (0..=SETTINGS_PER_SECOND_MAX).any(|_| guarded.inspect(&frame(0, SETTINGS, 0)).is_err());
        assert!(flood);
    }

    #[tokio::test]
    async fn many_resets_at_once_pause_reading_for_as_long_as_they_took() {
        let mut guarded = FloodGuard::new(Duration::ZERO, Rc::default());
        guarded.inspect(&[0; PREFACE_LEN]).expect("preface");
        let reset = frame(4, RST_STREAM, 0);
        for _ in 0..100 {
            guarded.inspect(&reset).expect("allowed");
        }
        assert_eq!(guarded.rules.many_resets_at, None);
        guarded.inspect(&reset.repeat(12_000)).expect("allowed");
        sleep(PAUSE_MAX).await;
        let processed = Instant::now();
        std::future::poll_fn(|context| guarded.poll_ready(context)).await;
        assert!(processed.elapsed() >= PAUSE_MAX);
    }
}
