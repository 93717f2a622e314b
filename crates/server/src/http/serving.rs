//! What a serving thread of a member has for its connections.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{Response, Uri};
use port::http::HttpOptions;
use port::http::body::{RequestBody, ResponseBody};
use port::http::handler::Handler;
use port::http::limits::Limits;
use port::metrics::GrpcMetrics;
use port::system::drain::Draining;
use port::system::gate::Gate;
use process::spans::Spans;
use proto::side::Side;
use rpc::Caller;
use rpc::api::method::Method;
use rpc::api::payload::Payload;
use rpc::api::status::Status;
use rpc::api::streams::{RequestStream, ResponseStream};
use service::Services;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::metrics::Metrics;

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
    /// Whether clients are served.
    pub gate: Arc<Gate>,
    /// Begins when the member stops.
    pub draining: Draining,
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

    fn side(&self) -> Option<Side> {
        Some(self.services.status().side())
    }

    fn gate(&self) -> &Gate {
        &self.gate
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

    fn may_wait(&self, uri: &Uri) -> bool {
        super::may_wait(uri)
    }

    fn cancels_write(&self, head: &Parts) -> bool {
        super::cancels_write(head, self.services.status().leader() != 0)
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

#[cfg(test)]
mod tests {
    #[test]
    fn open_calls_take_little_room() {
        // Watches and keep-alives stream both ways: thousands are open at the same time.
        let [unary, many, both] = port::grpc::call::future_sizes::<super::Serving>();
        assert!(unary <= 4300 && many <= 3800 && both <= 2048, "{unary}, {many}, {both}");
    }
}
