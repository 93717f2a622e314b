//! HTTP for clients: JSON gateway, health, version, metrics (`docs/reference/http-api.md`).

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use ::http::header::{ALLOW, CONTENT_TYPE, HeaderValue, LOCATION, X_CONTENT_TYPE_OPTIONS};
use ::http::{Method, Request, Response, StatusCode};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use port::config::AllowList;
use port::system::connections::Activity;
use port::system::drain::Draining;
use rpc::Remote;
use service::storage_version;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::ETCD_VERSION;
use body::{RequestBody, ResponseBody};
use handler::Handler;
use serving::Serving;
use transport::{Owed, Transport};

pub mod access;
pub mod body;
mod boundary;
pub mod connection;
mod debug_vars;
mod gateway;
pub mod handler;
pub mod health;
pub mod json;
pub mod large_writes;
mod list;
pub mod metrics;
pub mod partial_request;
pub mod serving;
pub mod timeout;
mod transport;
mod txn_ops;
mod v2;
mod websocket;

/// The content type of JSON documents.
pub const JSON: &str = "application/json";
/// Time for the client to send the head of a request.
const HEAD_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);
/// Bytes of a request's head, and of data that is read ahead.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Time in which a client has to read some of a response. After it the response is reset, or the connection closed.
pub const UNREAD_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// What a listener serves by HTTP, and for which hosts and origins.
#[derive(Debug, Clone)]
pub struct HttpOptions {
    /// Only `/metrics` and health, for all hosts and origins (`--listen-metrics-urls`).
    pub metrics_only: bool,
    /// Whether the JSON gateway is served (`--enable-grpc-gateway`).
    pub gateway: bool,
    /// Whether the listener has TLS. The host whitelist applies only without.
    pub tls: bool,
    /// `--cors`.
    pub origins: AllowList,
    /// `--host-whitelist`.
    pub hosts: AllowList,
}

/// Serves HTTP/1.1 on `io` until the client closes it or the member drains.
pub async fn serve<T>(
    io: T,
    remote: Remote,
    handler: Rc<impl Handler>,
    options: Arc<HttpOptions>,
    draining: Draining,
    activity: Arc<Activity>,
) -> io::Result<()>
where
    T: AsyncRead + AsyncWrite + Unpin + 'static,
{
    let client = handler.limits().connection(remote);
    let owed = Owed::default();
    let own_activity = Arc::clone(&activity);
    let owing = Rc::downgrade(&owed);
    let upgrade = Rc::new(Cell::new(None));
    let upgraded = Rc::clone(&upgrade);
    let service = service_fn(move |request: Request<hyper::body::Incoming>| {
        let upgrade = Rc::clone(&upgrade);
        let client = client.clone();
        let handler = Rc::clone(&handler);
        let options = Arc::clone(&options);
        let open_request =
            (activity.open_request(), owing.upgrade().filter(|_| !may_wait(request.uri())));
        async move {
            let (mut head, body) = request.into_parts();
            head.extensions.insert(client);
            let handshake = websocket::is_asked_for(&head)
                .then(|| Box::new((head.clone(), Rc::clone(&handler))));
            let is_shedding = handler.is_shedding();
            let mut response = handler.respond(&options, head, RequestBody::new(body)).await;
            if is_shedding && response.status().is_server_error() {
                // A load balancer may give the next connection to another member.
                response.headers_mut().insert(::http::header::CONNECTION, header_value("close"));
            }
            upgrade.set(handshake.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS));
            // The body holds the request, which counts as open until the response is complete.
            let hold = move |aborted| {
                let _open = &open_request;
                aborted
            };
            Ok::<_, Infallible>(response.map(|body| body.map_err(hold)))
        }
    });
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        // Go's spelling, which scripts search for.
        .title_case_headers(true)
        .serve_connection(TokioIo::new(Transport::new(io, owed)), service);
    let served = tokio::select! {
        served = &mut connection => Some(served),
        () = draining.wait() => None,
    };
    let Some(served) = served else {
        Pin::new(&mut connection).graceful_shutdown();
        return connection.await.map_err(io::Error::other);
    };
    served.map_err(io::Error::other)?;
    let Some((head, handler)) = upgraded.take().map(|handshake| *handshake) else { return Ok(()) };
    let (parts, _open) = (connection.into_parts(), own_activity.open_request());
    Box::pin(handler.websocket(parts.io.into_inner(), parts.read_buf, head)).await
}

/// Returns whether a request may wait for other clients without end.
fn may_wait(uri: &::http::Uri) -> bool {
    match uri.path().split('/').collect::<Vec<_>>()[..] {
        ["", "v3" | "v3beta", .., call] => {
            matches!(call, "watch" | "lock" | "campaign" | "observe")
        }
        _ => v2::waits(uri.query().unwrap_or_default()),
    }
}

/// Answers one request.
pub async fn respond(
    serving: Rc<Serving>,
    options: &HttpOptions,
    head: ::http::request::Parts,
    body: RequestBody,
) -> Response<ResponseBody> {
    if options.metrics_only {
        return page(&serving, &head, true).await;
    }
    if !options.tls
        && let Err(reason) = access::check_host(&head.headers, &options.hosts)
    {
        tracing::warn!("rejected HTTP request from client to prevent DNS rebinding attacks");
        return text(StatusCode::MISDIRECTED_REQUEST, reason + "\n");
    }
    let mut response = if head.method == Method::OPTIONS {
        Response::new(ResponseBody::from(Bytes::new()))
    } else if is_api(head.uri.path())
        && !access::has_allowed_origin(&head.headers, &options.origins)
    {
        text(StatusCode::FORBIDDEN, "the Origin of the request is not listed in --cors\n")
    } else {
        routed(serving, options, &head, body).await
    };
    access::add_cors(&head.headers, &options.origins, response.headers_mut());
    response
}

/// Returns whether requests for a path may change something.
fn is_api(path: &str) -> bool {
    path.starts_with("/v2") || path.starts_with("/v3")
}

async fn routed(
    serving: Rc<Serving>,
    options: &HttpOptions,
    head: &::http::request::Parts,
    body: RequestBody,
) -> Response<ResponseBody> {
    let path = head.uri.path();
    let mut body = body;
    if serving.services.options().v2
        && let Some(path) = path.strip_prefix("/v2")
    {
        body = match v2::respond(&serving, path, head, body).await {
            Ok(response) => return response,
            Err(body) => body,
        };
    }
    match gateway::below(path) {
        Some(below)
            if options.gateway && below.starts_with('/') && websocket::is_asked_for(head) =>
        {
            websocket::accept(head)
        }
        Some(below) if options.gateway && below.starts_with('/') => {
            gateway::respond(serving, below, head, body).await
        }
        Some("") if options.gateway && path == "/v3" => redirect_to_gateway(head.uri.query()),
        _ => page(&serving, head, false).await,
    }
}

/// Redirects `/v3` to `/v3/`, as Go's router does.
fn redirect_to_gateway(query: Option<&str>) -> Response<ResponseBody> {
    let location = query.map_or_else(|| "/v3/".to_owned(), |query| format!("/v3/?{query}"));
    let mut response = Response::new(ResponseBody::from(Bytes::new()));
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    response.headers_mut().insert(LOCATION, header_value(&location));
    response
}

async fn page(
    serving: &Serving,
    head: &::http::request::Parts,
    metrics_only: bool,
) -> Response<ResponseBody> {
    let path = head.uri.path();
    let query = head.uri.query().unwrap_or_default();
    if path == "/metrics" {
        return metrics::metrics(serving.metrics.encode(&serving.services), &head.headers).await;
    }
    let known = matches!(path, "/health" | "/version" | "/debug/vars")
        || path.starts_with("/livez")
        || path.starts_with("/readyz");
    if known && head.method != Method::GET {
        return method_not_allowed("GET");
    }
    match path {
        "/health" => health::health(serving, query).await,
        "/version" if !metrics_only => json(version_text(&serving.services.cluster())),
        "/debug/vars" if !metrics_only => {
            answer(StatusCode::OK, "application/json; charset=utf-8", debug_vars::text(serving))
        }
        _ => match health::checks(serving, path, query).await {
            Some(response) => response,
            None => text(StatusCode::NOT_FOUND, "404 page not found\n"),
        },
    }
}

/// Converts text to a header value. Text that is not allowed in a header becomes an empty value.
pub fn header_value(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).unwrap_or_else(|_invalid| HeaderValue::from_static(""))
}

/// Refuses a method; `allowed` is a list.
pub fn method_not_allowed(allowed: &'static str) -> Response<ResponseBody> {
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

/// Returns the versions that `/version` reports on client and peer ports.
pub fn version_text(cluster: &machine::membership::Membership) -> String {
    let text = |version: Option<machine::membership::Version>, missing: &str| {
        version.map_or_else(|| missing.to_owned(), |version| version.to_string())
    };
    format!(
        "{{\"etcdserver\":\"{ETCD_VERSION}\",\"etcdcluster\":\"{}\",\"storage\":\"{}\"}}",
        text(cluster.cluster_version, "not_decided"),
        text(storage_version(cluster), "unknown"),
    )
}

/// Creates a response with a JSON document.
pub fn json(document: String) -> Response<ResponseBody> {
    answer(StatusCode::OK, JSON, document)
}

/// Creates a plain text response that browsers do not interpret as another type.
pub fn text(status: StatusCode, body: impl Into<Bytes>) -> Response<ResponseBody> {
    let mut response = answer(status, "text/plain; charset=utf-8", body);
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Creates a response of any type.
pub fn answer(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::from(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
