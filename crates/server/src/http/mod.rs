//! HTTP for clients: JSON gateway, health, version, metrics.

use std::rc::Rc;

use ::http::header::LOCATION;
use ::http::request::Parts;
use ::http::{Method, Response, StatusCode};
use bytes::Bytes;
use port::http::body::{RequestBody, ResponseBody};
use port::http::{
    HttpOptions, JSON, access, answer, asks_for_websocket, header_value, method_not_allowed,
    metrics, text,
};
use service::storage_version;

use crate::ETCD_VERSION;
use serving::Serving;

mod boundary;
mod debug_vars;
mod gateway;
pub(crate) mod health;
pub mod json;
pub mod serving;
mod transcode;
mod txn_ops;
mod v2;
mod websocket;

/// Returns whether a request may wait for other clients without end.
fn may_wait(uri: &::http::Uri) -> bool {
    match uri.path().split('/').collect::<Vec<_>>()[..] {
        ["", "v3" | "v3beta", .., call] => {
            matches!(call, "watch" | "lock" | "campaign" | "observe")
        }
        _ => v2::waits(uri.query().unwrap_or_default()),
    }
}

/// Returns whether a request is a write that the end of the input cancels.
///
/// A client that has given up may have written a newer value at another member since, so its write
/// must not be applied. A script that has only stopped sending (`nc -N`) looks the same. As in
/// etcd, it is served for reads, and in the v2 API, unless its write would wait for a leader.
fn cancels_write(head: &Parts, has_leader: bool) -> bool {
    !head.method.is_safe()
        && gateway::below(head.uri.path()).map_or(!has_leader, gateway::may_write)
}

/// Answers one request.
pub async fn respond(
    serving: Rc<Serving>,
    options: &HttpOptions,
    head: Parts,
    body: RequestBody,
) -> Response<ResponseBody> {
    if options.metrics_only {
        return page(&serving, &head, true).await;
    }
    if !options.tls
        && let Err(reason) = access::check_host(&head.headers, &options.hosts)
    {
        tracing::warn!("rejected HTTP request from client to prevent DNS rebinding attacks");
        audit_denial(&serving, &head, "the Host is not listed in --host-whitelist");
        return text(StatusCode::MISDIRECTED_REQUEST, reason + "\n");
    }
    let mut response = if head.method == Method::OPTIONS {
        Response::new(ResponseBody::from(Bytes::new()))
    } else if is_api(head.uri.path())
        && let Err(reason) = access::check_page(&head, options)
    {
        audit_denial(&serving, &head, reason);
        text(StatusCode::FORBIDDEN, format!("{reason}\n"))
    } else {
        routed(serving, options, &head, body).await
    };
    access::add_cors(&head.headers, &options.origins, response.headers_mut());
    response
}

/// Records a request that is denied before it reaches the services.
fn audit_denial(serving: &Serving, head: &Parts, reason: &'static str) {
    serving
        .services
        .audit_http(&v2::caller(head), head.method.as_str(), head.uri.path())
        .deny(reason);
}

/// Returns whether requests for a path may change something.
fn is_api(path: &str) -> bool {
    path.starts_with("/v2") || path.starts_with("/v3")
}

async fn routed(
    serving: Rc<Serving>,
    options: &HttpOptions,
    head: &Parts,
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
        Some(below) if options.gateway && below.starts_with('/') && asks_for_websocket(head) => {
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

async fn page(serving: &Serving, head: &Parts, metrics_only: bool) -> Response<ResponseBody> {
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
