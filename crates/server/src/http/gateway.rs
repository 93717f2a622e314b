//! The JSON gateway: the gRPC methods as `POST /v3/…`. Messages are transcoded by
//! their descriptors and passed to the same services. As in etcd, the metrics of gRPC count them.

use std::pin::Pin;
use std::rc::Rc;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::{StreamExt as _, stream};
use http::header::{
    AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, WWW_AUTHENTICATE,
};
use http::{Method as HttpMethod, Response, StatusCode, Version};
use port::http::body::{Aborted, RequestBody, ResponseBody};
use port::http::connection::{self, Connection};
use port::http::handler::Handler as _;
use port::http::partial_request::PartialRequest;
use port::http::{JSON, access, answer};
use process::memory;
use process::spans::CallSpan;
use rpc::Caller;
use rpc::api::call::FORWARDED_FOR;
use rpc::api::errors;
use rpc::api::method::{Kind, Method};
use rpc::api::payload::{FRAME_LEN, PIECE_BYTES, Payload};
use rpc::api::status::{Code, Status};
use rpc::api::streams::{Disconnected, RequestStream, ResponseStream};
use rpc::budget::{Budget, FREE_BYTES};
use rpc::pressure::Level;
use tokio::sync::{mpsc, oneshot};

use super::boundary::Boundary;
use super::json::Shape;
use super::serving::Serving;
use super::transcode::{MALFORMED, Transcoder};

const GRPC_CONTENT_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");
/// Lines of a streamed response, or pieces of a long one, that may wait for the client.
const LINES_AHEAD_MAX: usize = 4;
/// Longer documents are decoded on another thread, because that takes some milliseconds.
const SHORT_JSON_BYTES_MAX: usize = 64 << 10;
/// Reserved for each byte of events while their line is made: base64, and the names of fields.
const JSON_BYTES_PER_BYTE: usize = 3;
/// A watch line with fewer bytes of events needs no reservation, unless memory is low. The queue of
/// each watch stream may hold as much without one.
const UNRESERVED_BYTES_MAX: usize = 4 << 20;

/// Returns the method for a path without its `/v3` prefix.
fn route(path: &str) -> Option<Method> {
    Some(match path {
        "/kv/range" => Method::Range,
        "/kv/put" => Method::Put,
        "/kv/deleterange" => Method::DeleteRange,
        "/kv/txn" => Method::Txn,
        "/kv/compaction" => Method::Compact,
        "/watch" => Method::Watch,
        "/lease/grant" => Method::LeaseGrant,
        "/lease/revoke" | "/kv/lease/revoke" => Method::LeaseRevoke,
        "/lease/keepalive" => Method::LeaseKeepAlive,
        "/lease/timetolive" | "/kv/lease/timetolive" => Method::LeaseTimeToLive,
        "/lease/leases" | "/kv/lease/leases" => Method::LeaseLeases,
        "/cluster/member/add" => Method::MemberAdd,
        "/cluster/member/remove" => Method::MemberRemove,
        "/cluster/member/update" => Method::MemberUpdate,
        "/cluster/member/list" => Method::MemberList,
        "/cluster/member/promote" => Method::MemberPromote,
        "/maintenance/alarm" => Method::Alarm,
        "/maintenance/status" => Method::StatusOf,
        "/maintenance/defragment" => Method::Defragment,
        "/maintenance/hash" => Method::Hash,
        "/maintenance/hashkv" => Method::HashKv,
        "/maintenance/snapshot" => Method::Snapshot,
        "/maintenance/transfer-leadership" => Method::MoveLeader,
        "/maintenance/downgrade" => Method::Downgrade,
        "/auth/enable" => Method::AuthEnable,
        "/auth/disable" => Method::AuthDisable,
        "/auth/status" => Method::AuthStatus,
        "/auth/authenticate" => Method::Authenticate,
        "/auth/user/add" => Method::UserAdd,
        "/auth/user/get" => Method::UserGet,
        "/auth/user/list" => Method::UserList,
        "/auth/user/delete" => Method::UserDelete,
        "/auth/user/changepw" => Method::UserChangePassword,
        "/auth/user/grant" => Method::UserGrantRole,
        "/auth/user/revoke" => Method::UserRevokeRole,
        "/auth/role/add" => Method::RoleAdd,
        "/auth/role/get" => Method::RoleGet,
        "/auth/role/list" => Method::RoleList,
        "/auth/role/delete" => Method::RoleDelete,
        "/auth/role/grant" => Method::RoleGrantPermission,
        "/auth/role/revoke" => Method::RoleRevokePermission,
        "/lock/lock" => Method::Lock,
        "/lock/unlock" => Method::Unlock,
        "/election/campaign" => Method::Campaign,
        "/election/proclaim" => Method::Proclaim,
        "/election/leader" => Method::Leader,
        "/election/observe" => Method::Observe,
        "/election/resign" => Method::Resign,
        _ => return None,
    })
}

/// Returns the rest of a path below `/v3` or `/v3beta`.
pub(super) fn below(path: &str) -> Option<&str> {
    path.strip_prefix("/v3beta").or_else(|| path.strip_prefix("/v3"))
}

/// Returns whether the method of a path reads more than one document.
pub(super) fn has_many_requests(path: &str) -> bool {
    route(path).is_some_and(|method| method.kind() == Kind::BidiStream)
}

/// Returns whether the method of a path may change something through the log.
pub(super) fn may_write(path: &str) -> bool {
    route(path).is_some_and(Method::may_write)
}

/// Answers a request below `/v3`; `path` is the rest.
pub(super) async fn respond(
    serving: Rc<Serving>,
    path: &str,
    head: &http::request::Parts,
    body: RequestBody,
) -> Response<ResponseBody> {
    let Some(method) = route(path) else {
        return failure(StatusCode::NOT_FOUND, &Status::fixed(Code::NotFound, "Not Found"));
    };
    if head.method != HttpMethod::POST {
        let status = Status::fixed(Code::Unimplemented, "Method Not Allowed");
        return failure(StatusCode::NOT_IMPLEMENTED, &status);
    }
    let mut span = serving.spans.as_ref().and_then(|spans| {
        // Instrumented HTTP clients send `traceparent` without the prefix for metadata.
        let headers = metadata(&head.headers);
        spans.begin(
            method,
            if headers.contains_key("traceparent") { &headers } else { &head.headers },
        )
    });
    let answered = match method.kind() {
        Kind::Unary => {
            let answered = unary(&serving, method, head, body, span.as_deref_mut()).await;
            if let Some(span) = &mut span {
                span.end(answered.as_ref().err().map_or(Code::Ok, |status| status.code));
            }
            answered
        }
        Kind::ServerStream | Kind::BidiStream => streaming(serving, method, head, body, span).await,
    };
    answered.unwrap_or_else(|status| failure(http_status(status.code), &status))
}

async fn unary(
    serving: &Rc<Serving>,
    method: Method,
    head: &http::request::Parts,
    body: RequestBody,
    span: Option<&mut CallSpan>,
) -> Result<Response<ResponseBody>, Status> {
    let shape = Shape::of(method);
    let message = decode(serving, &shape, connection(head), body).await?;
    if let Some(span) = span {
        span.received(method, &message);
    }
    let caller = caller(serving, method, head)?;
    let call = async {
        if method.may_write() {
            port::system::pauses::catch_up().await;
        }
        let metrics = serving.grpc_metrics();
        metrics.received(method, message.len());
        let payload =
            metrics.count(method, || serving.services.unary(method, &caller, message)).await?;
        metrics.sent(method, payload.message_len());
        let mut text = Text::new(&shape, payload);
        // An immediate error is a normal response. A later one aborts the body.
        let first = text.next_piece().await?;
        if text.has_ended() {
            return Ok(Bytes::from(first).into());
        }
        let rest = stream::unfold(text, async |mut text| {
            if text.has_ended() {
                return None;
            }
            let piece = text.next_piece().await.map(Bytes::from).map_err(|status| {
                tracing::warn!(%status, "a response of the gateway broke off");
                Aborted
            });
            Some((piece, text))
        });
        Ok(ResponseBody::Stream(Box::pin(stream::iter([Ok(first.into())]).chain(rest))))
    };
    let answer = match head.headers.get("grpc-timeout") {
        None => call.await?,
        Some(timeout) => tokio::time::timeout(port::http::timeout::parse(timeout)?, call)
            .await
            .unwrap_or(Err(errors::DEADLINE_EXCEEDED))?,
    };
    Ok(success(answer))
}

/// The JSON of a response, made as fast as the client reads it.
struct Text {
    payload: Payload,
    /// The rest of the payload's last piece.
    encoded: Bytes,
    frame_len: usize,
    transcoder: Transcoder,
}

impl Text {
    fn new(shape: &Shape, payload: Payload) -> Self {
        let transcoder = shape.transcoder(payload.message_len());
        Self { payload, encoded: Bytes::new(), frame_len: FRAME_LEN, transcoder }
    }

    fn has_ended(&self) -> bool {
        self.transcoder.has_ended()
    }

    /// Returns more text, at least one byte.
    async fn next_piece(&mut self) -> Result<String, Status> {
        loop {
            if self.encoded.is_empty() {
                self.encoded = self.payload.next_piece().await?.ok_or(MALFORMED)?;
                // The first piece has the whole frame.
                self.encoded.advance(std::mem::take(&mut self.frame_len));
            }
            let piece = self.encoded.split_to(self.encoded.len().min(PIECE_BYTES));
            let text = self.transcoder.push(&piece)?;
            if !text.is_empty() {
                return Ok(text);
            }
        }
    }
}

/// Reads the only message of a request, which has the same limit as in gRPC.
async fn decode(
    serving: &Rc<Serving>,
    shape: &Shape,
    connection: Connection,
    body: RequestBody,
) -> Result<Bytes, Status> {
    let bytes_max = serving.limits.message_bytes_max;
    // Base64 makes a message a third longer; names and quotes add little.
    let mut partial = PartialRequest::new(connection);
    let json = body.collect(bytes_max * 2, &mut partial).await?;
    // Reserved until the message is decoded.
    let _reservation = partial.finish();
    let message = decode_json(Rc::clone(serving), shape.clone(), json).await?;
    if message.len() > bytes_max {
        return Err(errors::message_too_large(message.len(), bytes_max));
    }
    Ok(message)
}

/// Decodes a document. Long ones are decoded on a thread for long work, so that other requests are served.
async fn decode_json(serving: Rc<Serving>, shape: Shape, json: Bytes) -> Result<Bytes, Status> {
    let txn_ops_max = serving.services.options().txn_ops_max;
    if json.len() <= SHORT_JSON_BYTES_MAX {
        return shape.decode(&json, txn_ops_max);
    }
    let decode = move || shape.decode(&json, txn_ops_max);
    serving.services.workers().requests.run(decode).await?
}

/// Runs a streaming call as a task that writes the response body. An error before the first message also sets the
/// HTTP status. As in etcd, it has the form of later errors, unless the request could not be decoded.
async fn streaming(
    serving: Rc<Serving>,
    method: Method,
    head: &http::request::Parts,
    body: RequestBody,
    mut span: Option<Box<CallSpan>>,
) -> Result<Response<ResponseBody>, Status> {
    let caller = match caller(&serving, method, head) {
        Ok(caller) => caller,
        Err(status) => return Ok(stream_failure(&status)),
    };
    let shape = Shape::of(method);
    let requests = if method.kind() == Kind::ServerStream {
        let message = decode(&serving, &shape, connection(head), body).await;
        if let (Err(status), Some(span)) = (&message, &mut span) {
            span.end(status.code);
        }
        Requests::One(message?)
    } else {
        Requests::Many(connection(head), body)
    };
    let (sender, receiver) = mpsc::channel(LINES_AHEAD_MAX);
    let (begun, has_begun) = oneshot::channel();
    let budget = connection(head).client().responses().clone();
    let begun = Some(begun);
    // Python's etcd3gw parses each chunk of a watch as a document, and etcd sends a chunk per line.
    let turn =
        (method == Method::Watch && head.version == Version::HTTP_11).then(|| Budget::new(1));
    let mut out =
        Lines { serving: Rc::clone(&serving), method, shape, budget, turn, sender, begun };
    tokio::task::spawn_local(async move {
        let call = async || match requests {
            Requests::One(message) => {
                serving.grpc_metrics().received(method, message.len());
                serving.services.server_stream(method, &caller, message, &mut out).await
            }
            Requests::Many(connection, body) => {
                let documents = Documents::new(Rc::clone(&serving), method, connection, body);
                serving.services.bidi_stream(method, &caller, documents, &mut out).await
            }
        };
        let result = tokio::select! {
            biased;
            result = serving.grpc_metrics().count(method, call) => result,
            // Without an end, the body of a stopped member looks like that of a crashed one.
            () = serving.draining.all_answered() => Err(errors::STOPPED),
        };
        if let Some(mut span) = span {
            span.end(result.as_ref().err().map_or(Code::Ok, |status| status.code));
        }
        out.end(result).await;
    });
    match has_begun.await {
        // A broken response is what sends a client of HTTP to another member.
        Ok(Err(status)) if status.asks_goaway => {
            let broken = ResponseBody::Stream(Box::pin(stream::iter([Err(Aborted)])));
            Ok(stream_failure(&status).map(|_document| broken))
        }
        Ok(Err(status)) => Ok(stream_failure(&status)),
        Ok(Ok(())) | Err(_) => Ok(success(receiver.into())),
    }
}

/// What the client of a streaming call sends.
enum Requests {
    One(Bytes),
    Many(Connection, RequestBody),
}

fn stream_failure(status: &Status) -> Response<ResponseBody> {
    answer(http_status(status.code), JSON, error_line(status))
}

fn error_line(status: &Status) -> Vec<u8> {
    [&b"{\"error\":"[..], &error_document(status), b"}\n"].concat()
}

/// The response stream of a call: one JSON document per line.
struct Lines {
    serving: Rc<Serving>,
    method: Method,
    shape: Shape,
    budget: Budget,
    /// Set if each line is one chunk. Its one permit is held until a large line is written, so that a
    /// stalled client holds only that line.
    turn: Option<Budget>,
    sender: mpsc::Sender<Result<Bytes, Aborted>>,
    /// Receives the first result of the call: a message or an error.
    begun: Option<oneshot::Sender<Result<(), Status>>>,
}

impl Lines {
    fn begin(&mut self, how: Result<(), Status>) {
        if let Some(begun) = self.begun.take() {
            // If the client is gone, sending the lines fails.
            drop(begun.send(how));
        }
    }

    async fn end(mut self, result: Result<(), Status>) {
        let Err(status) = result else { return self.begin(Ok(())) };
        if self.begun.is_some() {
            return self.begin(Err(status));
        }
        // Fails if the client is gone.
        let _gone = self.sender.send(Ok(error_line(&status).into())).await;
    }
}

impl ResponseStream for Lines {
    async fn send(&mut self, payload: Payload) -> Result<(), Disconnected> {
        self.begin(Ok(()));
        self.serving.grpc_metrics().sent(self.method, payload.message_len());
        let len = payload.message_len();
        let room = len.saturating_mul(JSON_BYTES_PER_BYTE);
        // A line that could never be reserved is sent in pieces.
        let turn = self.turn.as_ref().filter(|_| room <= self.budget.share_max());
        let is_one_chunk = turn.is_some();
        let mut held = None;
        if let Some(turn) = turn.filter(|_| len > FREE_BYTES) {
            let turn = turn.reserve(1).await;
            // If each line were reserved, 200 stalled watchers of large values would hold up all others.
            let is_reserved = len > UNRESERVED_BYTES_MAX || memory::current_level() >= Level::Low;
            held = turn.zip(self.budget.reserve(if is_reserved { room } else { 0 }).await);
        }
        let (mut text, mut piece) = (Text::new(&self.shape, payload), "{\"result\":".to_owned());
        while !text.has_ended() {
            let Ok(next) = text.next_piece().await else {
                // An error document could not be told from the rest of the line.
                let _gone = self.sender.send(Err(Aborted)).await;
                return Err(Disconnected);
            };
            piece = if piece.is_empty() { next } else { piece + &next };
            if text.has_ended() {
                piece.push_str("}\n");
            } else if is_one_chunk {
                continue;
            }
            let mut piece = Bytes::from(std::mem::take(&mut piece));
            if let Some((turn, mut held)) = held.take() {
                held.shrink_to(piece.len());
                piece = turn.tie(held.tie(piece));
            }
            self.sender.send(Ok(piece)).await.map_err(|_closed| Disconnected)?;
        }
        Ok(())
    }

    async fn gone(&mut self) {
        self.sender.closed().await;
    }
}

type Decoding = Pin<Box<dyn Future<Output = Result<Bytes, Status>>>>;

/// The requests of a bidirectional call: a sequence of JSON documents.
struct Documents {
    serving: Rc<Serving>,
    method: Method,
    shape: Shape,
    body: RequestBody,
    buffer: BytesMut,
    boundary: Boundary,
    /// The document that is being decoded.
    decoding: Option<Decoding>,
    partial: PartialRequest,
}

impl Documents {
    fn new(
        serving: Rc<Serving>,
        method: Method,
        connection: Connection,
        body: RequestBody,
    ) -> Self {
        Self {
            serving,
            method,
            shape: Shape::of(method),
            body,
            buffer: BytesMut::new(),
            boundary: Boundary::default(),
            decoding: None,
            partial: PartialRequest::new(connection),
        }
    }

    /// Removes the first document from the buffer, if it is complete.
    fn take(&mut self) -> Option<Bytes> {
        let len = self.boundary.find(&self.buffer)?;
        self.boundary = Boundary::default();
        Some(self.buffer.split_to(len).freeze())
    }

    fn is_between_documents(&self) -> bool {
        // A longer separator is not a line end.
        self.buffer.len() < 16 && self.buffer.chunk().iter().all(u8::is_ascii_whitespace)
    }
}

impl RequestStream for Documents {
    async fn message(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(decoding) = &mut self.decoding {
                let message = decoding.await;
                self.decoding = None;
                let message = message?;
                self.serving.grpc_metrics().received(self.method, message.len());
                return Ok(Some(message));
            }
            if let Some(json) = self.take() {
                let reservation = self.partial.finish();
                let decoding = decode_json(Rc::clone(&self.serving), self.shape.clone(), json);
                self.decoding = Some(Box::pin(async move {
                    let message = decoding.await;
                    drop(reservation);
                    message
                }));
                continue;
            }
            if self.buffer.len() > self.serving.limits.message_bytes_max * 2 {
                return Err(errors::REQUEST_TOO_LARGE);
            }
            if self.is_between_documents() {
                self.partial.finish();
            } else {
                self.partial.hold(&self.buffer)?;
            }
            match self.partial.more(self.body.next()).await? {
                Some(Ok(chunk)) => self.buffer.extend_from_slice(&chunk),
                Some(Err(_broken)) => return Err(errors::CANCELED),
                None if self.buffer.chunk().iter().all(u8::is_ascii_whitespace) => return Ok(None),
                None => {
                    return Err(Status::fixed(Code::InvalidArgument, "proto: unexpected EOF"));
                }
            }
        }
    }
}

/// Returns the caller of a request.
fn caller(
    serving: &Serving,
    method: Method,
    head: &http::request::Parts,
) -> Result<Caller, Status> {
    let caller = connection::caller(&metadata(&head.headers), connection(head).client())?;
    let caller = caller.with_json();
    if !access::is_from_page(&head.headers) {
        return Ok(caller);
    }
    let needs_user = serving.services.reader().auth().is_enabled()
        && !matches!(method, Method::Authenticate | Method::AuthStatus);
    if needs_user && caller.token().is_none() && caller.common_name().is_some() {
        super::audit_denial(serving, head, "the certificate of a browser does not count as a user");
        return Err(errors::CERTIFICATE_OF_BROWSER);
    }
    Ok(caller.forwarded())
}

/// Returns the connection of a request.
fn connection(head: &http::request::Parts) -> Connection {
    head.extensions.get::<Connection>().cloned().unwrap_or_default()
}

/// Returns the gRPC metadata in the headers of a gateway request.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        if let Some(name) = name.as_str().strip_prefix("grpc-metadata-")
            && let Ok(name) = name.parse::<HeaderName>()
        {
            metadata.append(name, value.clone());
        } else if name == AUTHORIZATION {
            metadata.append(name, value.clone());
        }
    }
    // A proxy's own header comes last, and so prevails over metadata of that name.
    for value in headers.get_all(FORWARDED_FOR) {
        metadata.append(FORWARDED_FOR, value.clone());
    }
    metadata
}

fn success(body: ResponseBody) -> Response<ResponseBody> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
    response.headers_mut().insert(GRPC_CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

fn failure(http: StatusCode, status: &Status) -> Response<ResponseBody> {
    let mut response = answer(http, JSON, error_document(status));
    if http == StatusCode::UNAUTHORIZED
        && let Ok(message) = HeaderValue::from_bytes(status.message.as_bytes())
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, message);
    }
    response
}

fn error_document(status: &Status) -> Vec<u8> {
    let message = serde_json::Value::from(&*status.message);
    format!("{{\"code\":{},\"message\":{message}}}", status.code.number()).into()
}

fn http_status(code: Code) -> StatusCode {
    let number = match code {
        Code::Ok => 200,
        Code::Canceled => 499,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::DeadlineExceeded => 504,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::PermissionDenied => 403,
        Code::ResourceExhausted => 429,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::Unauthenticated => 401,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
    };
    StatusCode::from_u16(number).expect("a valid status")
}
