//! What the client port needs of whatever answers its requests: a member, or a proxy.

use std::io;
use std::rc::Rc;

use bytes::Bytes;
use http::request::Parts;
use http::{Response, Uri};
use process::spans::Spans;
use rpc::Caller;
use rpc::api::method::Method;
use rpc::api::payload::Payload;
use rpc::api::status::Status;
use rpc::api::streams::{RequestStream, ResponseStream};
use tokio::io::{AsyncRead, AsyncWrite};

use super::HttpOptions;
use super::body::{RequestBody, ResponseBody};
use super::limits::Limits;
use crate::metrics::GrpcMetrics;
use crate::system::gate::{Access, Gate};

/// Answers the requests of one serving thread. A future is dropped when its client cancels the request.
pub trait Handler: 'static {
    /// Returns the limits of connections.
    fn limits(&self) -> &Limits;

    /// Returns the counters of calls.
    fn grpc_metrics(&self) -> &GrpcMetrics;

    /// Returns the exporter of spans, if calls are traced.
    fn spans(&self) -> Option<&Spans> {
        None
    }

    /// Returns whether clients are served.
    fn gate(&self) -> &Gate {
        static OPEN: Gate = Gate::new(Access::Open);
        &OPEN
    }

    /// Returns the cluster and timeline, if calls are served by a member.
    fn side(&self) -> Option<proto::side::Side> {
        None
    }

    /// Serves a unary method.
    fn unary(
        &self,
        method: Method,
        caller: &Caller,
        message: Bytes,
    ) -> impl Future<Output = Result<Payload, Status>>;

    /// Serves a method that answers one request with many messages.
    fn server_stream(
        &self,
        method: Method,
        caller: &Caller,
        message: Bytes,
        out: &mut impl ResponseStream,
    ) -> impl Future<Output = Result<(), Status>>;

    /// Serves a method with messages both ways.
    fn bidi_stream(
        &self,
        method: Method,
        caller: &Caller,
        requests: impl RequestStream,
        out: &mut impl ResponseStream,
    ) -> impl Future<Output = Result<(), Status>>;

    /// Returns whether a request that is not gRPC may wait for other clients without end.
    fn may_wait(&self, _uri: &Uri) -> bool {
        false
    }

    /// Returns whether a request of HTTP/1.1 is a write that the end of the input cancels.
    fn cancels_write(&self, _head: &Parts) -> bool {
        false
    }

    /// Answers a request that is not gRPC.
    fn respond(
        self: Rc<Self>,
        options: &HttpOptions,
        head: Parts,
        body: RequestBody,
    ) -> impl Future<Output = Response<ResponseBody>>;

    /// Serves a WebSocket whose handshake [`Self::respond`] has accepted. `received` has arrived behind the handshake.
    fn websocket(
        self: Rc<Self>,
        io: impl AsyncRead + AsyncWrite + Unpin,
        received: Bytes,
        head: Parts,
    ) -> impl Future<Output = io::Result<()>> {
        drop((io, received, head));
        std::future::ready(Err(io::ErrorKind::Unsupported.into()))
    }
}
