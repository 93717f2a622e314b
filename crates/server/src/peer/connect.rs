//! HTTP requests to other members, with timeouts.

use std::future::pending;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use client::x509::Refusal;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use service::budget::{Budget, FREE_BYTES, Reservation};
use socket2::TcpKeepalive;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};

use crate::config::Url;
use crate::http::body::ResponseBody;
use crate::http::header_value;
use crate::tls::ClientTls;

/// When the kernel checks whether the other side of a silent connection still exists: a machine that lost power does
/// not close it.
const KEEP_ALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(5));

/// A connection to a member.
pub type Connection = SendRequest<ResponseBody>;

/// Opens connections to other members.
#[derive(Debug, Clone)]
pub struct Connector {
    tls: Arc<ClientTls>,
    timeout: Duration,
}

impl Connector {
    /// Creates a connector that uses `tls` for HTTPS, and gives up after `timeout`.
    pub fn new(tls: Arc<ClientTls>, timeout: Duration) -> Self {
        Self { tls, timeout }
    }

    /// Connects to a member's peer URL. The connection runs as a task of this thread until it is dropped.
    pub async fn open(&self, url: &Url) -> io::Result<Connection> {
        tokio::time::timeout(self.timeout, self.connected(url)).await?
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
        let mut connection = self.open(url).await?;
        let request = request(Method::GET, url, path, HeaderMap::new(), Bytes::new());
        let (head, body) = send(&mut connection, request, timeout).await?.into_parts();
        if head.status != StatusCode::OK {
            return Err(io::Error::other(format!("it answered {}", head.status)));
        }
        Ok((head.headers, collect(body, bytes_max, timeout).await?))
    }

    async fn connected(&self, url: &Url) -> io::Result<Connection> {
        if url.is_unix() {
            return self.secured(url, UnixStream::connect(url.address()).await?).await;
        }
        let stream = TcpStream::connect(url.address()).await?;
        stream.set_nodelay(true)?;
        socket2::SockRef::from(&stream).set_tcp_keepalive(&KEEP_ALIVE)?;
        self.secured(url, stream).await
    }

    async fn secured<T>(&self, url: &Url, stream: T) -> io::Result<Connection>
    where
        T: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        if !url.is_secure() {
            return connect_http(stream, pending()).await;
        }
        let (stream, refusal) = self.tls.connect(url.host(), stream).await?;
        connect_http(stream, refusal).await
    }

    /// Returns a number that grows when new connections to `url` would use other certificates than open ones.
    pub fn certificates_version(&self, url: &Url) -> u64 {
        if url.is_secure() { self.tls.version() } else { 0 }
    }
}

/// Starts HTTP on an open connection, which ends when `refusal` does.
pub async fn connect_http<T>(
    stream: T,
    refusal: impl Future<Output = Refusal> + 'static,
) -> io::Result<Connection>
where
    T: AsyncRead + AsyncWrite + Unpin + 'static,
{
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
    Ok(sender)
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
    let answer = async {
        connection.ready().await?;
        connection.send_request(request).await
    };
    tokio::time::timeout(timeout, answer).await?.map_err(io::Error::other)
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
    let mut all = BytesMut::new();
    while let Some(frame) = tokio::time::timeout(piece_timeout, body.frame()).await? {
        let piece = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
        if all.len() + piece.len() > bytes_max {
            return Err(io::Error::other("the answer is too long"));
        }
        all.extend_from_slice(&piece);
        if all.capacity() > FREE_BYTES && !reservation.resize(all.capacity()) {
            return Err(io::Error::other("too many long answers at a time"));
        }
    }
    Ok(all.freeze())
}
