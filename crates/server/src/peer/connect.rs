//! HTTP requests to other members, with timeouts.

use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::net::{Route, Traffic};
use client::x509::Refusal;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use port::http::body::ResponseBody;
use port::http::header_value;
use port::tls::ClientTls;
use rpc::budget::{Budget, FREE_BYTES, Reservation};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};

use super::interim::{InterimCount, Limited};
use crate::config::Url;

/// Bytes that one system call may read. The TLS library asks for 4 KiB at a time, which is a fraction of a batch.
const TLS_READ_BYTES: usize = 64 << 10;

/// A connection to a member.
#[derive(Debug)]
pub struct Connection {
    sender: SendRequest<ResponseBody>,
    route: Option<Route>,
    interim: InterimCount,
}

impl Connection {
    /// Returns whether it has ended.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Like [`Connector::get`], on this connection to `url`.
    pub async fn get(
        &mut self,
        url: &Url,
        path: &str,
        bytes_max: usize,
        timeout: Duration,
    ) -> io::Result<(HeaderMap, Bytes)> {
        let request = request(Method::GET, url, path, HeaderMap::new(), Bytes::new());
        let (head, body) = send(self, request, timeout).await?.into_parts();
        if head.status != StatusCode::OK {
            let is_busy = head.status == StatusCode::SERVICE_UNAVAILABLE;
            let kind = if is_busy { io::ErrorKind::ResourceBusy } else { io::ErrorKind::Other };
            return Err(io::Error::new(kind, format!("it answered {}", head.status)));
        }
        Ok((head.headers, collect(body, bytes_max, timeout).await?))
    }

    /// Sends a request once the previous one is done, and waits for the head of the response.
    pub async fn send(
        &mut self,
        mut request: Request<ResponseBody>,
    ) -> io::Result<Response<Incoming>> {
        if let Some(route) = &self.route {
            route.address(&mut request);
        }
        self.sender.ready().await.map_err(io::Error::other)?;
        self.interim.restart(&mut request);
        let response = self.sender.send_request(request).await;
        // The text of hyper's error does not name this cause.
        self.interim.check()?;
        response.map_err(io::Error::other)
    }
}

/// A connection for periodic requests. Each new one would cost both members a TLS handshake.
#[derive(Debug)]
pub struct Kept {
    url: Url,
    /// Of the certificates.
    version: u64,
    /// The connection itself.
    pub connection: Connection,
}

/// Opens connections to other members.
#[derive(Debug, Clone)]
pub struct Connector {
    tls: Arc<ClientTls>,
    timeout: Duration,
    local: Option<IpAddr>,
}

impl Connector {
    /// Creates a connector that uses `tls` for HTTPS, and gives up `timeout` after it has the addresses of a name.
    pub fn new(tls: Arc<ClientTls>, timeout: Duration) -> Self {
        Self { tls, timeout, local: None }
    }

    /// Connects from the address `local`, instead of the one that the kernel chooses.
    pub fn with_local_address(self, local: Option<IpAddr>) -> Self {
        Self { local, ..self }
    }

    /// Connects to a member's peer URL. The connection runs as a task of this thread until it is dropped.
    pub async fn open(&self, url: &Url) -> io::Result<Connection> {
        let route = Box::pin(route(url)).await?;
        let connected = async {
            let stream = route.connect(self.local).await?;
            if !url.is_secure() {
                return connect_http(stream, pending()).await;
            }
            // Certificates do not have the zone of an address.
            let host = url.host().split('%').next().unwrap_or_default();
            let (stream, refusal) =
                self.tls.connect(host, BufReader::with_capacity(TLS_READ_BYTES, stream)).await?;
            connect_http(stream, refusal).await
        };
        let connection = tokio::time::timeout(self.timeout, Box::pin(connected)).await??;
        Ok(Connection { route: Some(route), ..connection })
    }

    /// Returns the first open connection of those that `idle` returns, or a new one.
    pub async fn reuse(
        &self,
        idle: impl FnMut() -> Option<Connection>,
        url: &Url,
    ) -> io::Result<Connection> {
        match std::iter::from_fn(idle).find(|connection| !connection.is_closed()) {
            Some(connection) => Ok(connection),
            None => self.open(url).await,
        }
    }

    /// Sends a GET request on a new connection. Returns headers and body of a successful response, which has at most
    /// `bytes_max`.
    pub async fn get(
        &self,
        url: &Url,
        path: &str,
        bytes_max: usize,
        timeout: Duration,
    ) -> io::Result<(HeaderMap, Bytes)> {
        self.open(url).await?.get(url, path, bytes_max, timeout).await
    }

    /// Returns `former` if it is open, leads to `url` and has the current certificates, or else a new connection.
    pub async fn keep(&self, former: Option<Kept>, url: &Url) -> io::Result<Kept> {
        let version = self.certificates_version(url);
        match former {
            Some(kept)
                if kept.url == *url && kept.version == version && !kept.connection.is_closed() =>
            {
                Ok(kept)
            }
            _ => Ok(Kept { url: url.clone(), version, connection: self.open(url).await? }),
        }
    }

    /// Returns a number that grows when new connections to `url` would use other certificates than open ones.
    pub fn certificates_version(&self, url: &Url) -> u64 {
        if url.is_secure() { self.tls.version() } else { 0 }
    }
}

/// Resolves the host of a URL.
pub async fn route(url: &Url) -> io::Result<Route> {
    if url.is_unix() {
        return Ok(Route::unix(url.address()));
    }
    let traffic = if url.is_secure() { Traffic::Opaque } else { Traffic::PlainHttp };
    Route::find(url.host(), url.port(), traffic).await
}

/// Starts HTTP on an open connection, which ends when `refusal` does.
pub async fn connect_http<T>(
    stream: T,
    refusal: impl Future<Output = Refusal> + 'static,
) -> io::Result<Connection>
where
    T: AsyncRead + AsyncWrite + Unpin + 'static,
{
    let interim = InterimCount::default();
    let stream = Limited { stream, count: interim.clone() };
    let (sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    tokio::task::spawn_local(async move {
        let refusal = pin!(refusal);
        tokio::select! {
            ended = connection => if let Err(error) = ended {
                tracing::debug!(%error, "a connection to a member ended early");
            },
            error = refusal => {
                tracing::warn!(%error, "closed a connection to a member whose certificate is no longer accepted");
            }
        }
    });
    Ok(Connection { sender, route: None, interim })
}

/// Creates a request to `url`; `headers` identify this member.
pub fn request(
    method: Method,
    url: &Url,
    path: &str,
    headers: HeaderMap,
    body: Bytes,
) -> Request<ResponseBody> {
    streamed(method, url, path, headers, ResponseBody::from(body))
}

/// Like [`request`], with a body that may be produced piece by piece.
pub fn streamed(
    method: Method,
    url: &Url,
    path: &str,
    headers: HeaderMap,
    body: ResponseBody,
) -> Request<ResponseBody> {
    let mut request = Request::new(body);
    *request.method_mut() = method;
    // Paths consist of constants and ids, so they are valid.
    *request.uri_mut() = path.parse().unwrap_or_default();
    *request.headers_mut() = headers;
    let host = if url.is_unix() { "localhost".to_owned() } else { url.address() };
    request.headers_mut().insert(http::header::HOST, header_value(&host));
    request
}

/// Sends a request and waits for the head of the response.
pub async fn send(
    connection: &mut Connection,
    request: Request<ResponseBody>,
    timeout: Duration,
) -> io::Result<Response<Incoming>> {
    tokio::time::timeout(timeout, connection.send(request)).await?
}

/// Reads a body of at most `bytes_max`.
pub async fn collect(body: Incoming, bytes_max: usize, timeout: Duration) -> io::Result<Bytes> {
    let mut unlimited = Budget::new(usize::MAX).empty();
    let collected = collect_shared(body, bytes_max, timeout, &mut unlimited);
    tokio::time::timeout(timeout, collected).await?
}

/// Reads a body of at most `bytes_max`, whose bytes count against a shared budget. Short bodies, such as those about
/// leases, are not counted, so long ones cannot make them fail.
pub async fn collect_shared(
    mut body: Incoming,
    bytes_max: usize,
    piece_timeout: Duration,
    reservation: &mut Reservation,
) -> io::Result<Bytes> {
    let announced = hyper::body::Body::size_hint(&body).exact().and_then(|it| it.try_into().ok());
    let mut all = Vec::new();
    while let Some(frame) = tokio::time::timeout(piece_timeout, body.frame()).await? {
        let piece = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
        if all.len() + piece.len() > bytes_max {
            return Err(io::Error::other("the answer is too long"));
        }
        let needed = all.len() + piece.len();
        if needed > all.capacity() {
            let capacity = capacity_for(needed, announced).min(bytes_max);
            if capacity > FREE_BYTES && !reservation.resize(capacity) {
                return Err(io::Error::other("too many long answers at a time"));
            }
            all.reserve_exact(capacity - all.len());
        }
        all.extend_from_slice(&piece);
    }
    Ok(all.into())
}

/// Each growth leaves a copy behind, which stays resident for a second outside the budget. So the announced length is
/// believed once a sixteenth of it has arrived. A sender cannot take the budget by its headers alone.
fn capacity_for(needed: usize, announced: Option<usize>) -> usize {
    match announced {
        Some(announced) if (announced / 16..=announced).contains(&needed) => announced,
        _ => needed.next_power_of_two(),
    }
}
