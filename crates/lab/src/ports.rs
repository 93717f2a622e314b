//! Loopback ports for servers, which stay free while a server restarts.
//!
//! They are below the range that Linux gives to outgoing connections. Each process claims a block, so that test programs
//! can run side by side.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};

use tokio::net::TcpSocket;

const PORTS: Range<u16> = 10_000..32_000;
const BLOCK_LEN: u16 = 2000;

struct Block {
    start: u16,
    /// Listens at `start` until the process exits.
    _claim: TcpListener,
}

static BLOCK: LazyLock<Block> = LazyLock::new(|| {
    for start in PORTS.step_by(BLOCK_LEN.into()) {
        if let Ok(claim) = TcpListener::bind(loopback(start)) {
            return Block { start, _claim: claim };
        }
    }
    panic!("no block of the loopback ports {PORTS:?} is free: run fewer test programs at once")
});

/// Returns a port at which nothing listens.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    for _ in 0..BLOCK_LEN {
        let port = BLOCK.start + NEXT.fetch_add(1, Ordering::Relaxed) % BLOCK_LEN;
        // The socket does not listen: a child that another thread is starting would inherit it for a moment, and block the port.
        let socket = TcpSocket::new_v4().expect("a descriptor is left");
        if socket.set_reuseaddr(true).and_then(|()| socket.bind(loopback(port))).is_ok() {
            return port;
        }
    }
    panic!("all {BLOCK_LEN} ports from {} on are in use", BLOCK.start)
}

/// Returns the address of a [`free_port`].
pub fn free_address() -> SocketAddr {
    loopback(free_port())
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}
