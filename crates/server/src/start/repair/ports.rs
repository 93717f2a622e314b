//! The ports of a member that repairs itself. It is alive, is not ready, and takes no part in raft.

use std::convert::Infallible;
use std::future::{pending, ready};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use http::request::Parts;
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use identity::{Surveyed, Unstarted};
use port::http::body::{RequestBody, ResponseBody};
use port::http::handler::Handler;
use port::http::limits::Limits;
use port::http::{HttpOptions, JSON, answer, header_value, text};
use port::listen::accept::{AcceptedSocket, Acceptor};
use port::listen::negotiate::Socket;
use port::listen::serving_thread;
use port::metrics::GrpcMetrics;
use port::system::connections::Connections;
use port::system::drain::{self, Drain, Draining};
use port::system::gate::{Access, Gate};
use prometheus::{Registry, TextEncoder};
use rpc::Caller;
use rpc::api::errors;
use rpc::api::method::Method;
use rpc::api::payload::Payload;
use rpc::api::status::{Code, Status};
use rpc::api::streams::{RequestStream, ResponseStream};
use tokio::sync::mpsc;

use super::Shared;
use crate::availability::QUIET_START;
use crate::client_port::ClientPort;
use crate::config::Config;
use crate::http::health;
use crate::listeners::{Bound, Listeners};
use crate::metrics::repair_families;
use crate::node_options;
use crate::peer::repair::{CONFIRM_PATH, FIRST_START, SECRET, json};
use crate::peer::shared_socket::Io;
use crate::peer::survey::{FORCING, SHORT_LOG, UNSTARTED};

/// Connections of each kind. The repair itself needs descriptors, too.
const CONNECTIONS_MAX: usize = 256;
/// Time for the only request on a connection of a peer.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(5);

/// Serves the listeners until it is dropped, which closes its connections.
#[derive(Debug)]
pub(super) struct Ports {
    shared: Arc<Shared>,
    clients: Acceptor,
    draining: Draining,
    _drain: Drain,
}

impl Drop for Ports {
    fn drop(&mut self) {
        self.shared.gate.close_connections();
    }
}

impl Ports {
    pub(super) fn start(
        config: &Config,
        shared: Arc<Shared>,
    ) -> Result<Self, Box<dyn std::error::Error>> {
        let (drain, draining) = drain::channel();
        let handler = Unavailable {
            shared: Arc::clone(&shared),
            limits: Arc::new(node_options::connections(config)),
            metrics: Arc::new(GrpcMetrics::new(&Registry::new(), false)?),
        };
        let (clients, _detached) =
            serving_thread::spawn(1, Connections::new(CONNECTIONS_MAX), &draining, |_| handler)?;
        Ok(Self { shared, clients, draining, _drain: drain })
    }

    pub(super) async fn serve(&self, listeners: &Listeners) -> Infallible {
        let (peers, mut sockets) = Acceptor::new(1, Connections::new(CONNECTIONS_MAX));
        tokio::join!(
            self.serve_clients(&listeners.clients),
            self.accept(&self.clients, &listeners.metrics),
            self.accept(&peers, &listeners.peers),
            self.serve_peers(sockets.remove(0)),
        );
        pending().await
    }

    async fn serve_clients(&self, port: &ClientPort) {
        // Clients of an ordinary start wait in the kernel's backlog, where the member finds them.
        // A connection that is accepted here ends with this phase of the start.
        let began = Instant::now();
        let are_probes_due = || port.serves_probes && began.elapsed() >= QUIET_START;
        while self.shared.gate.access() == Access::Starting && !are_probes_due() {
            tokio::time::sleep(POLL).await;
        }
        if port.serves_probes {
            let listeners = port.open().expect("such a port is never closed");
            self.accept(&self.clients, &listeners).await;
        } else {
            port.close();
        }
    }

    async fn accept(&self, acceptor: &Acceptor, listeners: &[Bound]) {
        let accepting = listeners.iter().map(|Bound { listener, protocols, .. }| {
            acceptor.clone().accept(Arc::clone(listener), protocols.clone(), self.draining.clone())
        });
        join_all(accepting).await;
    }

    async fn serve_peers(&self, mut sockets: mpsc::Receiver<AcceptedSocket>) {
        while let Some(accepted) = sockets.recv().await {
            tokio::task::spawn_local(tokio::time::timeout(
                PEER_TIMEOUT,
                serve_peer(accepted, Arc::clone(&self.shared)),
            ));
        }
    }
}

async fn serve_peer(accepted: AcceptedSocket, shared: Arc<Shared>) -> std::io::Result<()> {
    let AcceptedSocket { socket, protocols, slot: _slot } = accepted;
    let (io, address): (Box<dyn Io>, _) = match socket {
        Socket::Tcp(stream, address) => {
            (Box::new(tokio::net::TcpStream::from_std(stream)?), Some(address.ip()))
        }
        Socket::Unix(stream) => (Box::new(tokio::net::UnixStream::from_std(stream)?), None),
    };
    let io: Box<dyn Io> = match protocols.tls {
        None => io,
        Some(tls) => {
            let remote = address.map_or_default(|address| address.to_string());
            let Some(stream) = tls.accept(io, &remote).await else { return Ok(()) };
            if let Some(address) = address
                && !tls.is_at_its_address(&stream, address).await
            {
                return Ok(());
            }
            Box::new(stream)
        }
    };
    let service = service_fn(|request| ready(Ok::<_, Infallible>(answer_peer(&request, &shared))));
    let serving =
        http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(io), service);
    serving.await.map_err(std::io::Error::other)
}

fn answer_peer(request: &Request<Incoming>, shared: &Shared) -> Response<ResponseBody> {
    if request.uri().path() == CONFIRM_PATH {
        let secret = request.headers().get(SECRET).map_or(&[][..], HeaderValue::as_bytes);
        let is_own = machine::is_same_secret(secret, shared.secret.as_bytes());
        return text(if is_own { StatusCode::NO_CONTENT } else { StatusCode::FORBIDDEN }, "");
    }
    shared.callers.add(request.headers());
    // `doctor` finds the client port closed, and learns this text from the other members.
    let mut response = text(StatusCode::SERVICE_UNAVAILABLE, explanation(shared) + "\n");
    let headers = response.headers_mut();
    match &shared.state.lock().answer {
        Some(Surveyed::Unstarted(own)) if *own == Unstarted::default() => {
            headers.insert(FIRST_START, HeaderValue::from_static("true"))
        }
        Some(Surveyed::Unstarted(own)) => headers.insert(UNSTARTED, header_value(&json(own))),
        Some(Surveyed::ShortLog(log)) => headers.insert(SHORT_LOG, header_value(&json(log))),
        Some(Surveyed::Forcing(own)) => headers.insert(FORCING, header_value(&json(own))),
        Some(Surveyed::Member(_)) | None => None,
    };
    response
}

fn explanation(shared: &Shared) -> String {
    let is_repairing = shared.gate.access() == Access::Down;
    let state = if is_repairing { errors::REPAIRING_PREFIX } else { "the member waits to start: " };
    format!("{state}{}", shared.describe())
}

/// Answers the requests that pass the gate.
#[derive(Debug, Clone)]
struct Unavailable {
    shared: Arc<Shared>,
    limits: Arc<Limits>,
    metrics: Arc<GrpcMetrics>,
}

impl Unavailable {
    fn status(&self) -> Status {
        Status::new(Code::Unavailable, format!("quorate: {}", explanation(&self.shared)))
    }

    /// Calls about this member learn why. All others get the text after which etcd's Go client tries another member.
    fn refusal(&self, method: Method) -> Status {
        if method.is_diagnosis() || method.is_inspection() {
            self.status()
        } else if method == Method::Snapshot {
            // A backup job would repeat its call without end.
            Status::new(Code::FailedPrecondition, self.status().message)
        } else {
            errors::NO_CONNECTION
        }
    }
}

impl Handler for Unavailable {
    fn limits(&self) -> &Limits {
        &self.limits
    }

    fn grpc_metrics(&self) -> &GrpcMetrics {
        &self.metrics
    }

    fn gate(&self) -> &Gate {
        &self.shared.gate
    }

    fn unary(
        &self,
        method: Method,
        _: &Caller,
        _: Bytes,
    ) -> impl Future<Output = Result<Payload, Status>> {
        ready(Err(self.refusal(method)))
    }

    fn server_stream(
        &self,
        method: Method,
        _: &Caller,
        _: Bytes,
        _: &mut impl ResponseStream,
    ) -> impl Future<Output = Result<(), Status>> {
        ready(Err(self.refusal(method)))
    }

    fn bidi_stream(
        &self,
        method: Method,
        _: &Caller,
        _: impl RequestStream,
        _: &mut impl ResponseStream,
    ) -> impl Future<Output = Result<(), Status>> {
        ready(Err(self.refusal(method)))
    }

    async fn respond(
        self: Rc<Self>,
        _: &HttpOptions,
        head: Parts,
        _: RequestBody,
    ) -> Response<ResponseBody> {
        if head.uri.path() == "/metrics" {
            let families = repair_families(&[], self.shared.gate.access() == Access::Down);
            let page = TextEncoder::new().encode_to_string(&families);
            return port::http::metrics::metrics(page, &head.headers).await;
        }
        let Status { code, message, .. } = self.status();
        health::without_data(&head.uri, &message).unwrap_or_else(|| {
            let document = serde_json::json!({ "code": code as i32, "message": message });
            answer(StatusCode::SERVICE_UNAVAILABLE, JSON, document.to_string())
        })
    }
}
