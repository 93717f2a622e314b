//! The HTTP server of `ctl console`: the page's files, and a fixed list of calls (`docs/guides/console.md`, "Security").
//!
//! Other users of the machine and other pages in the browser can reach its port. So every request needs a loopback `Host`
//! and no foreign `Origin`, and every call the token. The files contain no data; the page needs them to read its token.

mod assets;
mod calls;
mod writes;

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, ORIGIN};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use crate::inspect::Problem;
use crate::inspect::cluster::Cluster;
use crate::inspect::value::Secrets;

const JSON: &str = "application/json";
const BODY_BYTES_MAX: usize = 4 << 20;
const HEAD_BYTES_MAX: usize = 64 << 10;
const CONNECTIONS_MAX: usize = 512;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const HEADERS: [(&str, &str); 6] = [
    ("cache-control", "no-store"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
        base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
];

#[derive(Debug)]
pub struct Console {
    cluster: Cluster,
    secrets: Secrets,
    allows_writes: bool,
    token: String,
    /// How far the last measurement of space is.
    keys_read: Cell<u64>,
}

struct Refusal(StatusCode, String);

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Self {
        Self(StatusCode::BAD_GATEWAY, problem.0)
    }
}

fn refusal(status: StatusCode, text: &str) -> Refusal {
    Refusal(status, text.to_owned())
}

impl Console {
    pub fn new(cluster: Cluster, secrets: Secrets, allows_writes: bool) -> io::Result<Self> {
        let mut token = [0; 32];
        getrandom::fill(&mut token).map_err(io::Error::other)?;
        Ok(Self {
            cluster,
            secrets,
            allows_writes,
            token: BASE64_URL_SAFE_NO_PAD.encode(token),
            keys_read: Cell::new(0),
        })
    }

    pub fn token(&self) -> &str {
        &self.token
    }

    /// Serves until it is dropped. Needs a `LocalSet`.
    pub async fn serve(self, listener: TcpListener) {
        let (console, places) = (Rc::new(self), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
        while let Ok(place) = Arc::clone(&places).acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let console = Rc::clone(&console);
            tokio::task::spawn_local(async move {
                let mut builder = http1::Builder::new();
                builder
                    .timer(TokioTimer::new())
                    .header_read_timeout(IDLE_TIMEOUT)
                    .max_buf_size(HEAD_BYTES_MAX);
                let served = builder.serve_connection(
                    TokioIo::new(stream),
                    service_fn(|request| console.respond(request)),
                );
                // A browser closes connections whenever it likes.
                drop((served.await, place));
            });
        }
    }

    async fn respond(
        &self,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Infallible> {
        let (status, (kind, body)) = match self.route(request).await {
            Ok(content) => (StatusCode::OK, content),
            Err(Refusal(status, error)) => {
                (status, (JSON, json!({ "error": error }).to_string().into()))
            }
        };
        let mut response = Response::new(Full::new(body));
        *response.status_mut() = status;
        for (name, value) in HEADERS.into_iter().chain([("content-type", kind)]) {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        Ok(response)
    }

    async fn route(&self, request: Request<Incoming>) -> Result<(&'static str, Bytes), Refusal> {
        let (head, body) = request.into_parts();
        let call = head.uri.path().strip_prefix("/api/");
        check_origin(&head, call.is_some())?;
        let Some(call) = call else {
            let file = assets::find(head.uri.path()).filter(|_| head.method == Method::GET);
            return file.ok_or_else(|| refusal(StatusCode::NOT_FOUND, "there is no such page"));
        };
        let token = header(&head, &AUTHORIZATION).strip_prefix("Bearer ").unwrap_or_default();
        if !machine::is_same_secret(token.as_bytes(), self.token.as_bytes()) {
            return Err(refusal(
                StatusCode::UNAUTHORIZED,
                "the token is missing, or is that of an earlier run",
            ));
        }
        if head.method != Method::POST || header(&head, &CONTENT_TYPE) != JSON {
            return Err(refusal(StatusCode::BAD_REQUEST, "a call is a POST of application/json"));
        }
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await;
        let body = body.map_err(|_long| {
            refusal(StatusCode::PAYLOAD_TOO_LARGE, "the request is longer than 4 MiB")
        })?;
        Ok((JSON, Box::pin(self.call(call, &body.to_bytes())).await?.to_string().into()))
    }
}

/// Any port is allowed, for tunnels. A name other than these could be another site's, pointed at this machine.
fn check_origin(head: &Parts, needs_origin: bool) -> Result<(), Refusal> {
    let host = header(head, &HOST);
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(host, |(name, _)| name);
    if !["127.0.0.1", "localhost", "[::1]"].contains(&name) {
        return Err(refusal(
            StatusCode::FORBIDDEN,
            "open the console as 127.0.0.1 or localhost, through a tunnel if need be",
        ));
    }
    if (needs_origin || head.headers.contains_key(ORIGIN))
        && header(head, &ORIGIN) != format!("http://{host}")
    {
        return Err(refusal(StatusCode::FORBIDDEN, "only the console's own page may call it"));
    }
    Ok(())
}

fn header<'a>(head: &'a Parts, name: &HeaderName) -> &'a str {
    head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
