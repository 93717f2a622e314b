//! Connections of clients that misbehave: with HTTP/2 in order but calls that never end, and with any bytes at all.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use http::Request;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::task::AbortHandle;

/// Between two connections, or two calls beyond those that an attack begins with.
pub(super) const PAUSE: Duration = Duration::from_millis(20);

/// A call that the attacker has begun.
pub(super) struct Call {
    pub(super) path: &'static str,
    /// With the frames of its messages.
    pub(super) body: Bytes,
    pub(super) is_gzip: bool,
    /// Whether nothing follows.
    pub(super) is_whole: bool,
}

/// A connection whose calls need not end.
pub(super) struct Connection {
    sender: SendRequest<Bytes>,
    address: SocketAddr,
}

impl Connection {
    /// Connects; the server may send `window` bytes of each answer.
    pub(super) async fn open(address: SocketAddr, window: u32) -> Result<Self> {
        let socket = TcpStream::connect(address).await?;
        let (sender, connection) =
            h2::client::Builder::new().initial_window_size(window).handshake(socket).await?;
        tokio::task::spawn_local(connection);
        Ok(Self { sender, address })
    }

    /// Begins a call, which is reset when what this returns is dropped.
    pub(super) async fn begin(
        &mut self,
        call: Call,
    ) -> Result<(ResponseFuture, SendStream<Bytes>)> {
        let request = Request::post(format!("http://{}{}", self.address, call.path))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let request = if call.is_gzip { request.header("grpc-encoding", "gzip") } else { request };
        let mut sender = self.sender.clone().ready().await?;
        let (response, mut stream) = sender.send_request(request.body(())?, false)?;
        stream.send_data(call.body, call.is_whole)?;
        Ok((response, stream))
    }
}

/// Begins `count` calls on one connection and never ends them; then one more after each pause. Begins again when the server
/// closes the connection.
pub(super) async fn hold_calls(
    address: SocketAddr,
    window: u32,
    count: usize,
    call: impl Fn(usize) -> Call,
) -> Result<()> {
    loop {
        let mut connection = Connection::open(address, window).await?;
        let mut held = Vec::new();
        while let Ok(begun) = connection.begin(call(held.len())).await {
            held.push(begun);
            if held.len() > count {
                tokio::time::sleep(PAUSE).await;
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// A connection for any bytes. What the server says is read and forgotten.
pub(super) struct Raw {
    socket: tokio::net::tcp::OwnedWriteHalf,
    reader: AbortHandle,
}

impl Raw {
    pub(super) async fn open(address: SocketAddr, first: &[u8]) -> Result<Self> {
        let (mut from, mut socket) = TcpStream::connect(address).await?.into_split();
        let reader = tokio::task::spawn_local(async move {
            let end = tokio::io::copy(&mut from, &mut tokio::io::sink()).await;
            // An end is an end, in order or not.
            drop(end);
        });
        socket.write_all(first).await?;
        Ok(Self { socket, reader: reader.abort_handle() })
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.socket.write_all(bytes).await?)
    }

    /// Whether the server has ended the connection.
    pub(super) fn has_ended(&self) -> bool {
        self.reader.is_finished()
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

/// Sends `first`, then block after block as fast as the server takes them; again whenever it closes the connection.
pub(super) async fn flood(
    address: SocketAddr,
    first: &[u8],
    block: impl Fn(u32) -> Vec<u8>,
) -> Result<()> {
    loop {
        let mut raw = Raw::open(address, first).await?;
        let mut number = 0;
        while !raw.has_ended() && raw.send(&block(number)).await.is_ok() {
            number += 1;
            // Writing to a socket with room never waits.
            tokio::task::yield_now().await;
        }
        drop(raw);
        tokio::time::sleep(PAUSE).await;
    }
}
