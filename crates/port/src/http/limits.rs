//! The limits of connections.

use std::time::Duration;

use process::memory;
use rpc::Remote;
use rpc::budget::Budget;

use super::connection::Connection;
use super::partial_request::{PARTIAL_REQUEST_BYTES_MAX, PartialRequests};

/// Bounds on what a connection may do; nearly all are flags.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Largest message that is accepted: `--max-request-bytes` and 512 KiB.
    pub message_bytes_max: usize,
    /// Streams per connection (`--max-concurrent-streams`).
    pub concurrent_streams_max: u32,
    /// Shortest time between a client's pings, zero for any (`--grpc-keepalive-min-time`).
    pub ping_interval_min: Duration,
    /// Idle time after which the server pings, zero for never (`--grpc-keepalive-interval`).
    pub keepalive_interval: Duration,
    /// Time a client has to answer that ping (`--grpc-keepalive-timeout`).
    pub keepalive_timeout: Duration,
    /// Requests of which only a part has arrived, of all connections together.
    pub partial_requests: PartialRequests,
    /// Bytes of responses that are held until clients take them, of all connections together (`--answer-memory-bytes`).
    pub responses: Budget,
}

impl Limits {
    /// Lets the budgets grow when the memory limit is raised, that of responses up to `response_bytes_max`.
    pub fn grow_with_memory(&self, response_bytes_max: usize) {
        let (requests, responses) =
            (self.partial_requests.budget().clone(), self.responses.clone());
        memory::follow_limit(move |limit| {
            requests.grow_to(memory::fit(PARTIAL_REQUEST_BYTES_MAX, limit));
            responses.grow_to(memory::fit(response_bytes_max, limit));
        });
    }

    /// Creates a client's connection with its shares.
    pub fn connection(&self, remote: Remote) -> Connection {
        Connection::new(remote, self.partial_requests.share(), self.responses.share())
    }
}
