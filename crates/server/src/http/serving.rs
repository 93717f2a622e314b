//! What a serving thread of a member has for its connections.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http::request::Parts;
use rpc::api::method::Method;
use rpc::api::payload::Payload;
use rpc::api::status::Status;
use rpc::api::streams::{RequestStream, ResponseStream};
use rpc::budget::Budget;
use rpc::{Caller, Remote};
use service::Services;
use tokio::io::{AsyncRead, AsyncWrite};

use super::HttpOptions;
use super::body::{RequestBody, ResponseBody};
use super::connection::Connection;
use super::handler::Handler;
use super::partial_request::PartialRequests;
use crate::metrics::{GrpcMetrics, Metrics};
use crate::spans::Spans;

/// What a serving thread of a member has for its connections.
#[derive(Debug)]
pub struct Serving {
    /// The calls.
    pub services: Services,
    /// The process's metrics.
    pub metrics: Arc<Metrics>,
    /// Bounds.
    pub limits: Arc<Limits>,
    /// Distributed tracing, if it is enabled.
    pub spans: Option<Spans>,
}

impl Handler for Serving {
    fn limits(&self) -> &Limits {
        &self.limits
    }

    fn grpc_metrics(&self) -> &GrpcMetrics {
        &self.metrics.grpc
    }

    fn spans(&self) -> Option<&Spans> {
        self.spans.as_ref()
    }

    fn is_shedding(&self) -> bool {
        self.services.status().shedding().is_some()
    }

    fn unary(
        &self,
        method: Method,
        caller: &Caller,
        message: Bytes,
    ) -> impl Future<Output = Result<Payload, Status>> {
        self.services.unary(method, caller, message)
    }

    fn server_stream(
        &self,
        method: Method,
        caller: &Caller,
        message: Bytes,
        out: &mut impl ResponseStream,
    ) -> impl Future<Output = Result<(), Status>> {
        self.services.server_stream(method, caller, message, out)
    }

    fn bidi_stream(
        &self,
        method: Method,
        caller: &Caller,
        requests: impl RequestStream,
        out: &mut impl ResponseStream,
    ) -> impl Future<Output = Result<(), Status>> {
        self.services.bidi_stream(method, caller, requests, out)
    }

    fn respond(
        self: Rc<Self>,
        options: &HttpOptions,
        head: Parts,
        body: RequestBody,
    ) -> impl Future<Output = Response<ResponseBody>> {
        super::respond(self, options, head, body)
    }

    fn websocket(
        self: Rc<Self>,
        io: impl AsyncRead + AsyncWrite + Unpin,
        received: Bytes,
        head: Parts,
    ) -> impl Future<Output = io::Result<()>> {
        super::websocket::serve(io, received, head, self)
    }
}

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
    /// Creates a client's connection with its shares.
    pub fn connection(&self, remote: Remote) -> Connection {
        Connection::new(remote, self.partial_requests.share(), self.responses.share())
    }
}
