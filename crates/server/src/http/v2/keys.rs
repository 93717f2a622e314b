//! `/v2/keys`: files, directories and long polls.

use std::rc::Rc;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{Method, Response, StatusCode};
use port::http::body::{Aborted, RequestBody, ResponseBody, too_long};
use port::http::partial_request::PartialRequest;
use port::http::{JSON, method_not_allowed};
use rpc::api::errors;
use service::v2::{Api, Counted, Error, ErrorCode, Found, List, Path, Scope, Watcher};

use super::form::{Form, is_form, unescape};
use super::json::{self, NestedNodes};
use super::request::{Request, flag};
use super::{cluster_id, connection, counted};
use crate::http::serving::Serving;

const METHODS: &str = "HEAD,GET,PUT,POST,DELETE";
const INDEX: HeaderName = HeaderName::from_static("x-etcd-index");
const RAFT_INDEX: HeaderName = HeaderName::from_static("x-raft-index");
const RAFT_TERM: HeaderName = HeaderName::from_static("x-raft-term");
/// How many headers a response has once the cluster's ID and CORS are added.
const HEADER_COUNT: usize = 8;
/// The length from which a value is encoded by another thread.
const LONG_VALUE_BYTES: usize = 64 << 10;

/// Answers a request; `path` is the rest after `/v2/keys`.
pub(super) async fn respond(
    serving: &Rc<Serving>,
    api: Api,
    path: &str,
    head: &http::request::Parts,
    body: RequestBody,
) -> Response<ResponseBody> {
    let is_known = METHODS.split(',').any(|method| method == head.method.as_str());
    let mut response = if is_known {
        match answer(serving, api, path, head, body).await {
            Ok(response) => response,
            Err(error) => return refuse(serving, head, error),
        }
    } else {
        method_not_allowed(METHODS)
    };
    cluster_id(serving, &mut response);
    response
}

async fn answer(
    serving: &Rc<Serving>,
    api: Api,
    path: &str,
    head: &http::request::Parts,
    body: RequestBody,
) -> Result<Response<ResponseBody>, Error> {
    let (request, scope) = read(serving, path, head, body).await?;
    let nodes = api.nodes(scope);
    match request {
        Request::Get { path, is_linearizable } => {
            let found = nodes.get(&path, is_linearizable).await?;
            let index = found.value.index;
            Ok(success(serving, index, StatusCode::OK, node_text(serving, found).await?))
        }
        Request::Watch { path, is_stream, from } => {
            let watcher = nodes.watch(path, from).await?;
            let index = watcher.index;
            let body = events(Rc::clone(serving), watcher, is_stream);
            Ok(success(serving, index, StatusCode::OK, body))
        }
        Request::Change { change, has_nodes } => {
            let Counted { value: event, held } = nodes.change(change, has_nodes).await?;
            let text = json::event(&event, serving.services.unix_time(), has_nodes);
            let status = if event.is_creation() { StatusCode::CREATED } else { StatusCode::OK };
            let index = event.node.modified_index;
            Ok(success(serving, index, status, counted(text, held).into()))
        }
    }
}

/// Reads the path and the form of a request.
async fn read(
    serving: &Serving,
    path: &str,
    head: &http::request::Parts,
    body: RequestBody,
) -> Result<(Request, Scope), Error> {
    let invalid = |text: String| Error::of_request(ErrorCode::InvalidForm, text);
    let text = unescape(path).map_err(|error| invalid(error.to_string()))?;
    let path = Path::new(&text)?;
    let has_form = matches!(head.method, Method::PUT | Method::POST) && is_form(&head.headers);
    let body = if has_form {
        // Each byte may take three in a form.
        let bytes_max = 3 * serving.limits.message_bytes_max;
        let body = body.collect(bytes_max, &mut PartialRequest::new(connection(head))).await;
        body.map_err(|status| {
            if status == too_long(bytes_max) { errors::REQUEST_TOO_LARGE } else { status }
        })?
    } else {
        Bytes::new()
    };
    let body = String::from_utf8_lossy(&body);
    let form = Form::parse(&body, head.uri.query().unwrap_or_default());
    let form = form.map_err(|error| invalid(error.to_string()))?;
    let request = Request::new(&head.method, path, &form)?;
    Ok((request, Scope { has_slash: text.ends_with('/'), is_recursive: flag(&form, "recursive")? }))
}

/// Encodes a node, with what a directory contains. A long list is read as fast as the client takes it.
async fn node_text(serving: &Serving, found: Counted<Found>) -> Result<ResponseBody, Error> {
    let Counted { value: Found { node, list, .. }, held } = found;
    let now = serving.services.unix_time();
    let (nested, mut text) = encode(value_bytes(&node), move || {
        let mut text = r#"{"action":"get","node":"#.to_owned();
        (NestedNodes::new(&node, now, &mut text), text)
    })
    .await?;
    let Some(list) = list else {
        nested.finish(&mut text);
        return Ok(counted(text + "}\n", held).into());
    };
    drop(held);
    // An immediate error is a normal response.
    let (first, rest) = piece(list, nested, text).await?;
    if rest.is_none() {
        return Ok(first.into());
    }
    let rest = stream::try_unfold(rest, async |rest| {
        let Some((list, nested)) = rest else { return Ok(None) };
        piece(list, nested, String::new()).await.map(Some).map_err(|error| {
            tracing::warn!(?error, "a list of the v2 API broke off");
            Aborted
        })
    });
    Ok(ResponseBody::Stream(Box::pin(stream::iter([Ok(first)]).chain(rest))))
}

/// Adds the next nodes of a list to `text`. Also returns the rest of the list, if there is one.
async fn piece(
    mut list: List,
    mut nested: NestedNodes,
    mut text: String,
) -> Result<(Bytes, Option<(List, NestedNodes)>), Error> {
    let Counted { value: nodes, held } = list.next().await?;
    (nested, text) = encode(nodes.iter().map(value_bytes).max().unwrap_or(0), move || {
        nested.extend(nodes, &mut text);
        (nested, text)
    })
    .await?;
    if !list.is_complete() {
        return Ok((counted(text, held), Some((list, nested))));
    }
    nested.finish(&mut text);
    Ok((counted(text + "}\n", held), None))
}

fn value_bytes(node: &service::v2::Node) -> usize {
    node.value.as_deref().map_or(0, <[u8]>::len)
}

/// Runs `work`, whose longest value has so many `bytes`. The escapes of a long one would hold up all clients of this thread.
async fn encode<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    /// Leaves the other blocking threads to reads of the disk.
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    if bytes < LONG_VALUE_BYTES {
        return Ok(work());
    }
    let turn = TURN.lock().await;
    let encoding = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        work()
    });
    encoding.await.map_err(|_ended| errors::STOPPED.into())
}

/// Makes a body of the next event, or with `is_stream` of all.
fn events(serving: Rc<Serving>, watcher: Watcher, is_stream: bool) -> ResponseBody {
    // The state is `None` after the only event of a long poll.
    let events = stream::unfold(Some((serving, watcher)), move |state| async move {
        let (serving, mut watcher) = state?;
        // Without the history that it needs, the response ends, as in etcd: clients ask again.
        let Counted { value: event, held } = watcher.next().await.ok()??;
        let text = json::event(&event, serving.services.unix_time(), true);
        Some((Ok(counted(text, held)), is_stream.then_some((serving, watcher))))
    });
    ResponseBody::Stream(Box::pin(events))
}

fn success(
    serving: &Serving,
    index: i64,
    status: StatusCode,
    body: ResponseBody,
) -> Response<ResponseBody> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.reserve(HEADER_COUNT);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
    headers.insert(INDEX, HeaderValue::from(index));
    headers.insert(RAFT_INDEX, HeaderValue::from(serving.services.status().commit_index()));
    headers.insert(RAFT_TERM, HeaderValue::from(serving.services.status().term()));
    response
}

/// Makes the response of an error.
pub(super) fn refuse(
    serving: &Serving,
    head: &http::request::Parts,
    mut error: Error,
) -> Response<ResponseBody> {
    let held = error.hold(connection(head).client().responses());
    let status = StatusCode::from_u16(error.code.http_status());
    let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = port::http::answer(status, JSON, counted(json::error(&error), held));
    response.headers_mut().insert(INDEX, HeaderValue::from(error.index));
    cluster_id(serving, &mut response);
    response
}
