//! The server's pings: they show that a client is still there, and that it has received its last responses.

use std::cell::Cell;
use std::future::pending;
use std::pin::pin;

use h2::{Ping, PingPong};

use super::write_buffer::Flusher;
use crate::http::limits::Limits;
use crate::system::drain::Draining;

/// Returns when the client does not respond in time. Sets `is_stopping` when the process begins to stop.
pub(super) async fn run<T>(
    mut pings: PingPong,
    limits: &Limits,
    flusher: &Flusher<T>,
    draining: &Draining,
    is_stopping: &Cell<bool>,
) {
    tokio::select! {
        biased;
        () = draining.clone().wait() => is_stopping.set(true),
        () = keep_alive(&mut pings, limits, flusher) => return,
    }
    let mut delivery = draining.await_delivery();
    delivery.all_answered().await;
    // A ping overtakes the responses that wait for room in the buffer.
    while pings.ping(Ping::opaque()).await.is_ok() && flusher.take_was_full() {}
    drop(delivery);
    pending().await
}

async fn keep_alive<T>(pings: &mut PingPong, limits: &Limits, flusher: &Flusher<T>) {
    if limits.keepalive_interval.is_zero() {
        return pending().await;
    }
    loop {
        tokio::time::sleep(limits.keepalive_interval).await;
        // Boxed, so that the future of an idle connection has no space for it.
        if !Box::pin(responds(pings, limits, flusher)).await {
            return;
        }
    }
}

/// As in grpc-go, any frame shows that the client is there: its answer may be far back in a queue.
async fn responds<T>(pings: &mut PingPong, limits: &Limits, flusher: &Flusher<T>) -> bool {
    flusher.take_has_read();
    let mut pong = pin!(pings.ping(Ping::opaque()));
    let mut timeout = limits.keepalive_timeout;
    loop {
        match tokio::time::timeout(timeout, &mut pong).await {
            Ok(pong) => return pong.is_ok(),
            Err(_elapsed) if flusher.take_has_read() => {
                timeout = limits.keepalive_interval.saturating_add(limits.keepalive_timeout);
            }
            Err(_elapsed) => return false,
        }
    }
}
