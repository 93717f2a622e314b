//! `/v2/keys`: files, directories and long polls.

use std::rc::Rc;

use bytes::Bytes;
use futures_util::stream;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{Method, Response, StatusCode};
use service::api::errors;
use service::api::status::Status;
use service::budget::{Budget, FREE_BYTES, Reservation};
use service::v2::{Access, Error, ErrorCode, Event, List, Node, Path, Watcher};
use tokio::sync::mpsc;

use super::auth::access;
use super::cluster_id;
use super::form::{Form, is_form, unescape};
use super::json::{self, NestedNodes};
use super::request::{Request, flag};
use crate::http::body::{Aborted, RequestBody, ResponseBody};
use crate::http::connection::Connection;
use crate::http::partial_request::PartialRequest;
use crate::http::serving::Serving;
use crate::http::{JSON, method_not_allowed};

const METHODS: &str = "HEAD,GET,PUT,POST,DELETE";
const INDEX: HeaderName = HeaderName::from_static("x-etcd-index");
const RAFT_INDEX: HeaderName = HeaderName::from_static("x-raft-index");
const RAFT_TERM: HeaderName = HeaderName::from_static("x-raft-term");
/// How many headers a response has once the cluster's ID and CORS are added.
const HEADER_COUNT: usize = 8;
/// Memory that a list takes while it is sent: nodes that were read, and their text.
const LIST_ROOM_BYTES: usize = 8 << 20;
/// What one byte can take in JSON.
const ESCAPED_BYTES_MAX: usize = 6;

/// Answers a request; `path` is the rest after `/v2/keys`.
pub(super) async fn respond(
    serving: &Rc<Serving>,
    path: &str,
    head: &http::request::Parts,
    body: RequestBody,
) -> Response<ResponseBody> {
    let connection = head.extensions.get::<Connection>().cloned().unwrap_or_default();
    let is_known = METHODS.split(',').any(|method| method == head.method.as_str());
    let mut response = if is_known {
        match answer(serving, &connection, path, head, body).await {
            Ok(response) => response,
            Err(error) => refuse(error, connection.client().responses()),
        }
    } else {
        method_not_allowed(METHODS)
    };
    cluster_id(serving, &mut response);
    response
}

async fn answer(
    serving: &Rc<Serving>,
    connection: &Connection,
    path: &str,
    head: &http::request::Parts,
    body: RequestBody,
) -> Result<Response<ResponseBody>, Error> {
    let invalid = |text: String| Error::of_request(ErrorCode::InvalidForm, text);
    let text = unescape(path).map_err(|error| invalid(error.to_string()))?;
    let path = Path::new(&text)?;
    let mut partial = PartialRequest::new(connection.clone());
    let has_form = matches!(head.method, Method::PUT | Method::POST) && is_form(&head.headers);
    let body = if has_form {
        // Each byte may take three in a form.
        body.collect(3 * serving.limits.message_bytes_max, &mut partial).await?
    } else {
        Bytes::new()
    };
    let (request, is_recursive) = {
        let body = String::from_utf8_lossy(&body);
        let form = Form::parse(&body, head.uri.query().unwrap_or_default());
        let form = form.map_err(|error| invalid(error.to_string()))?;
        (Request::new(&head.method, path, &form)?, flag(&form, "recursive")?)
    };
    let access = Access { has_slash: text.ends_with('/'), is_recursive, ..access(head) };
    drop(body);
    let _reservation = partial.finish();
    let nodes = serving.services.v2(access);
    match request {
        Request::Get { path, is_recursive, is_linearizable } => {
            let (node, list, index) = nodes.get(&path, is_recursive, is_linearizable).await?;
            let body = node_text(serving, node, list, connection).await?;
            Ok(success(serving, index, StatusCode::OK, body))
        }
        Request::Watch { path, is_recursive, is_stream, from } => {
            let watcher = nodes.watch(path, is_recursive, from).await?;
            let index = watcher.index;
            let budget = connection.client().responses().clone();
            let body = events(Rc::clone(serving), watcher, is_stream, budget);
            Ok(success(serving, index, StatusCode::OK, body))
        }
        Request::Change { change, has_nodes } => {
            let event = nodes.change(&change).await?;
            let budget = connection.client().responses();
            let held =
                if has_nodes { reserve(serving, budget, room(&event)).await } else { Ok(None) };
            let held = held.map_err(|_no_room| errors::APPLIED_WITHOUT_ANSWER)?;
            let text = json::event(&event, serving.services.unix_time(), has_nodes);
            let status = if event.is_creation() { StatusCode::CREATED } else { StatusCode::OK };
            let index = event.node.modified_index;
            Ok(success(serving, index, status, counted(text, held).into()))
        }
    }
}

/// Encodes a node, with what a directory contains. A long list is sent while it is read.
async fn node_text(
    serving: &Rc<Serving>,
    node: Node,
    list: Option<List>,
    connection: &Connection,
) -> Result<ResponseBody, Error> {
    let budget = connection.client().responses();
    let held = reserve(serving, budget, room_of(&node)).await?;
    let mut text = r#"{"action":"get","node":"#.to_owned();
    let mut nested = NestedNodes::new(node, serving.services.unix_time(), &mut text);
    let Some(mut list) = list else {
        nested.finish(&mut text);
        return Ok(counted(text + "}\n", held).into());
    };
    let mut held = None;
    for piece in 0..2 {
        let nodes = list.next().await?;
        if nodes.is_empty() {
            nested.finish(&mut text);
            return Ok(counted(text + "}\n", held).into());
        }
        let is_long = piece > 0 || nodes.iter().map(room_of).sum::<usize>() > FREE_BYTES;
        if is_long && held.is_none() {
            held = reserve(serving, budget, LIST_ROOM_BYTES).await?;
        }
        nested.extend(nodes, &mut text);
    }
    let (sender, receiver) = mpsc::channel(1);
    tokio::task::spawn_local(async move {
        let _held = held;
        loop {
            // Fails if the client is gone.
            if sender.send(Ok(Bytes::from(std::mem::take(&mut text)))).await.is_err() {
                return;
            }
            match list.next().await {
                Ok(nodes) if nodes.is_empty() => break,
                Ok(nodes) => nested.extend(nodes, &mut text),
                Err(error) => {
                    tracing::warn!(?error, "a list of the v2 API broke off");
                    let _gone = sender.send(Err(Aborted)).await;
                    return;
                }
            }
        }
        nested.finish(&mut text);
        let _gone = sender.send(Ok(Bytes::from(text + "}\n"))).await;
    });
    Ok(receiver.into())
}

/// Reserves memory for a response that is about to be made. Short ones are not counted.
async fn reserve(
    serving: &Serving,
    budget: &Budget,
    bytes: usize,
) -> Result<Option<Reservation>, Status> {
    if bytes <= FREE_BYTES {
        return Ok(None);
    }
    serving.services.reserve_response(budget, bytes).await.map(Some)
}

/// Returns the most that a node's path and value take.
fn room_of(node: &Node) -> usize {
    ESCAPED_BYTES_MAX * (node.path.as_str().len() + node.value.as_ref().map_or(0, Bytes::len))
}

fn room(event: &Event) -> usize {
    room_of(&event.node) + event.previous.as_ref().map_or(0, room_of)
}

/// Makes a body that keeps what it takes of a reservation until it is sent.
fn counted(text: String, held: Option<Reservation>) -> Bytes {
    let text = Bytes::from(text);
    let Some(mut held) = held.filter(|_| text.len() > FREE_BYTES) else { return text };
    held.shrink_to(text.len());
    held.tie(text)
}

/// Makes a body of the next event, or with `is_stream` of all.
fn events(serving: Rc<Serving>, watcher: Watcher, is_stream: bool, budget: Budget) -> ResponseBody {
    // The state is `None` after the only event of a long poll.
    let events = stream::unfold(Some((serving, watcher, budget)), move |state| async move {
        let (serving, mut watcher, budget) = state?;
        // Without the history that it needs, the response ends, as in etcd: clients ask again.
        let event = watcher.next().await.ok()??;
        let held = reserve(&serving, &budget, room(&event)).await.ok()?;
        let text = json::event(&event, serving.services.unix_time(), true);
        Some((Ok(counted(text, held)), is_stream.then_some((serving, watcher, budget))))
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

/// The cause of a failed comparison quotes the node's value. Without memory for it, it is cut off.
fn refuse(mut error: Error, budget: &Budget) -> Response<ResponseBody> {
    let room = ESCAPED_BYTES_MAX * error.cause.len();
    let held = (room > FREE_BYTES).then(|| budget.try_reserve(room + FREE_BYTES)).flatten();
    if held.is_none() {
        error.cause.truncate(error.cause.floor_char_boundary(FREE_BYTES / ESCAPED_BYTES_MAX));
    }
    let status = StatusCode::from_u16(error.code.http_status());
    let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = crate::http::answer(status, JSON, counted(json::error(&error), held));
    response.headers_mut().insert(INDEX, HeaderValue::from(error.index));
    response
}
