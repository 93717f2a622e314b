//! HTTP/1.1, and what it shares with gRPC: the [`handler`], and the limits of connections and requests.

use ::http::header::{ALLOW, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use ::http::{Response, StatusCode};
use bytes::Bytes;

use crate::config::AllowList;
use body::ResponseBody;

pub mod access;
pub mod body;
pub mod connection;
pub mod handler;
pub mod health;
mod http1;
pub mod large_writes;
pub mod limits;
pub mod metrics;
pub mod partial_request;
pub mod timeout;
mod transport;
pub mod unread;

pub use http1::{asks_for_websocket, serve};

/// The content type of JSON documents.
pub const JSON: &str = "application/json";

/// Time in which a client has to read some of a response whose memory is needed ([`unread`]).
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
    /// The hosts in `--advertise-client-urls`.
    pub advertised: Vec<String>,
}

impl HttpOptions {
    /// Returns those of a listener for metrics, without TLS.
    pub fn metrics_only() -> Self {
        Self {
            metrics_only: true,
            gateway: false,
            tls: false,
            origins: AllowList::Any,
            hosts: AllowList::Any,
            advertised: Vec::new(),
        }
    }
}

/// Converts text to a header value. Text that is not allowed in a header becomes an empty value.
pub fn header_value(text: &str) -> HeaderValue {
    // `from_str` takes only ASCII, but members send their names and zones in JSON.
    HeaderValue::from_bytes(text.as_bytes()).unwrap_or_else(|_invalid| HeaderValue::from_static(""))
}

/// Refuses a method; `allowed` is a list.
pub fn method_not_allowed(allowed: &'static str) -> Response<ResponseBody> {
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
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

#[cfg(test)]
mod tests {
    #[test]
    fn a_header_value_keeps_text_that_is_not_ascii() {
        assert_eq!(super::header_value("z\u{fc}rich").as_bytes(), "z\u{fc}rich".as_bytes());
    }
}
