//! An HTTP/2 connection for whatever [frames](crate::frames) a test wants to send.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::task::JoinHandle;

use super::client::in_time;
use crate::frames::{GOAWAY, PING, WINDOW_UPDATE, frame, opening};

/// What a server said on a connection.
#[derive(Debug, Default)]
pub struct Heard {
    /// Error code and debug data of its GOAWAY frame.
    pub goaway: Option<(u32, String)>,
    /// Frames by kind.
    pub frames: [u64; 16],
}

/// A connection whose inbound side is read to its end by a task.
#[derive(Debug)]
pub struct Connection {
    write: OwnedWriteHalf,
    /// Bytes of DATA that the server has room for.
    window: Arc<AtomicI64>,
    /// Frames that were heard so far, by kind.
    frames: Arc<[AtomicU64; 16]>,
    reader: JoinHandle<Heard>,
}

impl Connection {
    /// Connects and sends preface and SETTINGS; answers neither SETTINGS nor PING.
    pub async fn open(address: SocketAddr) -> Self {
        let (read, mut write) = TcpStream::connect(address).await.expect("it listens").into_split();
        write.write_all(&opening()).await.expect("open");
        let window = Arc::new(AtomicI64::new(65_535));
        let frames = Arc::<[AtomicU64; 16]>::default();
        let reader = tokio::spawn(hear(read, Arc::clone(&window), Arc::clone(&frames)));
        Self { write, window, frames, reader }
    }

    /// Sends bytes; false when the server has closed.
    pub async fn send(&mut self, bytes: &[u8]) -> bool {
        in_time("room to send", self.write.write_all(bytes)).await.is_ok()
    }

    /// Waits until the server has room for so many bytes of DATA, and counts them as sent; false when it has closed.
    pub async fn room(&self, bytes: i64) -> bool {
        in_time("room for DATA", async {
            while self.window.load(Ordering::Relaxed) < bytes && !self.is_closed() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        })
        .await;
        self.window.fetch_sub(bytes, Ordering::Relaxed) >= bytes
    }

    /// Waits until so many frames of a kind were heard.
    pub async fn heard(&self, kind: u8, count: u64) {
        in_time("frames", async {
            while self.frames[usize::from(kind)].load(Ordering::Relaxed) < count {
                assert!(!self.is_closed(), "the server has closed");
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        })
        .await;
    }

    /// Sends `bytes` up to `count` times; Returns false when the server has closed the connection.
    pub async fn repeat(&mut self, bytes: &[u8], count: usize) -> bool {
        let batch = bytes.repeat(64);
        for _ in 0..count.div_ceil(64) {
            if !self.send(&batch).await {
                return false;
            }
        }
        true
    }

    pub fn is_closed(&self) -> bool {
        self.reader.is_finished()
    }

    /// Waits until the server closes.
    pub async fn closed(self) -> Heard {
        in_time("the connection's end", self.reader).await.expect("no panic")
    }

    /// Closes and gives what was heard.
    pub async fn close(self) -> Heard {
        let Self { write, reader, .. } = self;
        drop(write);
        in_time("the connection's end", reader).await.expect("no panic")
    }
}

async fn hear(
    mut read: OwnedReadHalf,
    window: Arc<AtomicI64>,
    frames: Arc<[AtomicU64; 16]>,
) -> Heard {
    let mut heard = Heard::default();
    let mut header = [0; 9];
    while read.read_exact(&mut header).await.is_ok() {
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
        let mut payload = vec![0; length];
        if read.read_exact(&mut payload).await.is_err() {
            break;
        }
        let kind = header[3];
        if let (WINDOW_UPDATE, [0, 0, 0, 0], [a, b, c, d]) = (kind, &header[5..], &payload[..]) {
            let more = u32::from_be_bytes([*a, *b, *c, *d]);
            window.fetch_add(i64::from(more), Ordering::Relaxed);
        }
        heard.frames[usize::from(kind.min(15))] += 1;
        frames[usize::from(kind.min(15))].fetch_add(1, Ordering::Relaxed);
        if let (GOAWAY, Some((code, text))) =
            (kind, payload.get(4..).and_then(|rest| rest.split_first_chunk()))
        {
            heard.goaway =
                Some((u32::from_be_bytes(*code), String::from_utf8_lossy(text).into_owned()));
        }
    }
    heard
}

/// Checks that the server reads all that was sent, and still answers.
pub async fn assert_open(mut connection: Connection) {
    connection.send(&frame(PING, 0, 0, &[0; 8])).await;
    connection.heard(PING, 1).await;
}
