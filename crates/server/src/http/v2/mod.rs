//! The v2 API.

mod auth;
mod form;
mod json;
mod keys;
mod members;
mod request;
mod stats;

use std::rc::Rc;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderName};
use http::{Response, StatusCode};
use machine::schema::go_json;
use port::http::body::{RequestBody, ResponseBody, too_long};
use port::http::connection::Connection;
use port::http::partial_request::PartialRequest;
use port::http::{JSON, access, header_value};
use rpc::Caller;
use rpc::api::call::FORWARDED_FOR;
use rpc::budget::{FREE_BYTES, Reservation};
use service::Trail;

use super::serving::Serving;

const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// A request outside of `/v2/keys` holds a few URLs, or a role.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// Returns whether a request with this query waits for a change.
pub(super) fn waits(query: &str) -> bool {
    form::Form::parse("", query).is_ok_and(|form| request::flag(&form, "wait").unwrap_or(false))
}

/// Answers a request below `/v2`; `path` is the rest. Returns the body if there is no such path.
pub(super) async fn respond(
    serving: &Rc<Serving>,
    path: &str,
    head: &http::request::Parts,
    body: RequestBody,
) -> Result<Response<ResponseBody>, RequestBody> {
    let caller = caller(head);
    let trail = serving.services.audit_http(&caller, head.method.as_str(), head.uri.path());
    let response = route(serving, &caller, &trail, path, head, body).await;
    let status = response.as_ref().map_or(StatusCode::NOT_FOUND, Response::status);
    trail.end_http(status.as_u16(), status.canonical_reason().unwrap_or_default());
    response
}

async fn route(
    serving: &Rc<Serving>,
    caller: &Caller,
    trail: &Trail,
    path: &str,
    head: &http::request::Parts,
    body: RequestBody,
) -> Result<Response<ResponseBody>, RequestBody> {
    let below = |name: &str| {
        path.strip_prefix(name).filter(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let is_known =
        ["/keys", "/members", "/auth", "/stats"].into_iter().any(|name| below(name).is_some());
    if !is_known && path != "/machines" {
        return Err(body);
    }
    let api = match serving.services.v2(caller, trail).await {
        Ok(api) => api,
        Err(status) if below("/keys").is_some() => {
            return Ok(keys::refuse(serving, head, status.into()));
        }
        Err(status) => return Ok(answer(serving, Err(service::v2::Refusal::from(status).into()))),
    };
    if let Some(path) = below("/keys") {
        return Ok(keys::respond(serving, api, path, head, body).await);
    }
    if let Some(path) = below("/members") {
        return Ok(members::respond(serving, &api.auth(), path, head, body).await);
    }
    if let Some(path) = below("/auth") {
        return auth::respond(serving, &api.auth(), path, head, body).await;
    }
    if let Some(name) = below("/stats") {
        return stats::respond(serving, name, &head.method).ok_or(body);
    }
    Ok(members::machines(serving, &head.method))
}

fn connection(head: &http::request::Parts) -> Connection {
    head.extensions.get::<Connection>().cloned().unwrap_or_default()
}

/// Returns who sends a request.
pub(super) fn caller(head: &http::request::Parts) -> Caller {
    let token = head.headers.get(AUTHORIZATION).filter(|value| !value.is_empty());
    let token = token.map(|value| String::from_utf8_lossy(value.as_bytes()).into());
    let claim =
        head.headers.get_all(FORWARDED_FOR).iter().next_back().map(|value| value.as_bytes());
    let caller = Caller::new(connection(head).client().clone(), false, None)
        .with_token(token)
        .claiming(claim);
    if access::is_from_page(&head.headers) { caller.forwarded() } else { caller }
}

/// Makes a body that keeps what it takes of a reservation until it is sent.
fn counted(mut text: String, held: Option<Reservation>) -> Bytes {
    let Some(mut held) = held.filter(|_| text.len() > FREE_BYTES) else { return text.into() };
    text.shrink_to_fit();
    held.shrink_to(text.len());
    held.tie(text.into())
}

/// An error outside of `/v2/keys`: its HTTP status and text.
struct Refusal(StatusCode, String);

impl From<service::v2::Refusal> for Refusal {
    fn from(refusal: service::v2::Refusal) -> Self {
        let status = StatusCode::from_u16(refusal.http_status);
        Self(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), refusal.message)
    }
}

/// Collects the body of a request outside of `/v2/keys`, which is short.
async fn collect(head: &http::request::Parts, body: RequestBody) -> Result<Bytes, Refusal> {
    let body = body.collect(REQUEST_BYTES_MAX, &mut PartialRequest::new(connection(head))).await;
    body.map_err(|status| {
        let is_long = status == too_long(REQUEST_BYTES_MAX);
        let text = if is_long { "the body is longer than 64 KiB".into() } else { status.message };
        Refusal(StatusCode::BAD_REQUEST, text.into())
    })
}

/// Makes the response from a JSON document, or from an error.
fn answer(
    serving: &Serving,
    answered: Result<(StatusCode, String), Refusal>,
) -> Response<ResponseBody> {
    answer_holding(serving, answered, None)
}

/// Like [`answer`], with the memory that is reserved for the document.
fn answer_holding(
    serving: &Serving,
    answered: Result<(StatusCode, String), Refusal>,
    held: Option<Reservation>,
) -> Response<ResponseBody> {
    let (status, text) = answered.unwrap_or_else(|Refusal(status, message)| {
        (status, format!("{{\"message\":{}}}", go_json(&message)))
    });
    let body = if text.is_empty() { text } else { text + "\n" };
    let mut response = port::http::answer(status, JSON, counted(body, held));
    if status == StatusCode::NO_CONTENT {
        response.headers_mut().remove(CONTENT_TYPE);
    }
    cluster_id(serving, &mut response);
    response
}

/// Adds the cluster's ID to a response.
fn cluster_id(serving: &Serving, response: &mut Response<ResponseBody>) {
    let id = format!("{:x}", serving.services.status().cluster());
    response.headers_mut().insert(CLUSTER_ID, header_value(&id));
}
