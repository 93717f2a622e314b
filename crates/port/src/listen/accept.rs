//! The acceptor: accepts connections on a listener and distributes them among threads.

use std::borrow::Borrow;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, UnixListener};
use tokio::sync::mpsc;

use super::negotiate::Socket;
use crate::http::HttpOptions;
use crate::system::connections::{Connections, Slot};
use crate::system::drain::Draining;
use crate::tls::ServerTls;

/// Accepted sockets that may wait for one thread. When it is full the acceptor waits, and the kernel's backlog holds the rest.
const SOCKETS_WAITING_MAX: usize = 1024;

/// Connections to listeners of metrics that are accepted when clients have taken all others. A failed liveness probe would
/// restart the process, and its clients would fill the next one.
const PROBES_MAX: usize = 8;

/// Pause after an error of `accept`.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// What a listener speaks.
#[derive(Debug, Clone)]
pub struct Protocols {
    /// TLS, or `None` for plain text.
    pub tls: Option<Arc<ServerTls>>,
    /// Whether gRPC is served.
    pub grpc: bool,
    /// How the JSON gateway, health, metrics and the rest of HTTP are served, if they are.
    pub http: Option<Arc<HttpOptions>>,
    /// On a TLS listener, the protocols for clients that speak plain text on the same address.
    pub plain: Option<Arc<Self>>,
}

/// A listening socket.
#[derive(Debug)]
pub enum Listener {
    /// TCP.
    Tcp(TcpListener),
    /// A Unix domain socket and its file.
    Unix(UnixListener, PathBuf),
}

impl Drop for Listener {
    /// Removes the file of a socket, because scripts take it for a running member. The socket is still open, so the file
    /// is not yet that of a successor.
    fn drop(&mut self) {
        if let Self::Unix(_, path) = self {
            // The next start replaces a file that stays.
            drop(std::fs::remove_file(path));
        }
    }
}

/// An accepted socket.
#[derive(Debug)]
pub struct AcceptedSocket {
    /// The socket.
    pub socket: Socket,
    /// The protocols of its listener.
    pub protocols: Protocols,
    /// Counts the connection until it is closed.
    pub slot: Slot,
}

/// Distributes accepted sockets round-robin.
#[derive(Debug, Clone)]
pub struct Acceptor {
    threads: Arc<[mpsc::Sender<AcceptedSocket>]>,
    connections: Arc<Connections>,
    probes: Arc<Connections>,
}

impl Acceptor {
    /// Creates an acceptor for `count` threads, which together serve at most what `connections` admits, and the receivers of
    /// these threads.
    pub fn new(
        count: usize,
        connections: Arc<Connections>,
    ) -> (Self, Vec<mpsc::Receiver<AcceptedSocket>>) {
        let channels = (0..count).map(|_| mpsc::channel(SOCKETS_WAITING_MAX));
        let (threads, receivers): (Vec<_>, Vec<_>) = channels.unzip();
        (
            Self { threads: threads.into(), connections, probes: Connections::new(PROBES_MAX) },
            receivers,
        )
    }

    /// Accepts connections until draining begins.
    pub async fn accept(
        self,
        listener: impl Borrow<Listener>,
        protocols: Protocols,
        draining: Draining,
    ) {
        let mut next = 0;
        let mut drained = std::pin::pin!(draining.wait());
        loop {
            let accepted = tokio::select! {
                accepted = listener.borrow().accept() => accepted,
                () = &mut drained => return,
            };
            match accepted {
                Ok(socket) => self.distribute(&mut next, socket, &protocols).await,
                Err(error) => {
                    // Concerns one connection, or a lack of descriptors. Both are temporary.
                    tracing::warn!(%error, "could not accept a connection");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    async fn distribute(&self, next: &mut usize, socket: Socket, protocols: &Protocols) {
        let is_probe =
            !protocols.grpc && protocols.http.as_ref().is_some_and(|http| http.metrics_only);
        let slot = match self.connections.admit().await {
            None if is_probe => self.probes.admit().await,
            slot => slot,
        };
        // Without a slot the socket is closed, which refuses the connection.
        let Some(slot) = slot else { return };
        *next = (*next + 1) % self.threads.len();
        let accepted = AcceptedSocket { socket, protocols: protocols.clone(), slot };
        // Fails only when the thread has ended because the member drains; the socket is closed then.
        drop(self.threads[*next].send(accepted).await);
    }
}

impl Listener {
    async fn accept(&self) -> io::Result<Socket> {
        match self {
            Self::Tcp(listener) => {
                let (stream, address) = listener.accept().await?;
                client::net::configure(&stream)?;
                // A listener of both families reports IPv4 clients as `::ffff:a.b.c.d`.
                let address = (address.ip().to_canonical(), address.port()).into();
                Ok(Socket::Tcp(stream.into_std()?, address))
            }
            Self::Unix(listener, _) => Ok(Socket::Unix(listener.accept().await?.0.into_std()?)),
        }
    }
}
