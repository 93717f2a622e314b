//! One gRPC call: from its request headers to its trailers.
//!
//! Requests are checked in the order of grpc-go and etcd: method and content type, deadline, metadata, then the
//! message, then the service. A client that resets its stream cancels the call: the service's future is dropped.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::{RecvStream, SendStream};
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::{Request, Response, StatusCode};
use process::spans::CallSpan;
use proto::side::{self, Side};
use rpc::Caller;
use rpc::api::errors;
use rpc::api::method::{Kind, Method};
use rpc::api::payload::Payload;
use rpc::api::status::{Code, Status};
use rpc::api::streams::{Disconnected, ResponseStream};

use super::Work;
use super::body::Body;
use super::encoding::Encoding;
use super::message::{Ended, MessageReader, MessageWriter};
use super::output::{Output, Piece, Respond};
use crate::http::connection::{self, Connection};
use crate::http::handler::Handler;
use crate::http::{header_value, timeout};
use crate::metrics::GrpcMetrics;
use crate::system::pauses;

pub(super) use client::frames::is_grpc;

static GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const CONTENT_TYPE_GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

/// Starts a call. Returns its method and its future, or `None` if the request is refused immediately.
///
/// Keeps only the parts of the request that the call needs. Each kind of call has its own future type, so that
/// long-lived calls do not use the memory of more complex ones.
pub fn begin(
    handler: Rc<impl Handler>,
    connection: Connection,
    request: Request<RecvStream>,
    mut respond: Respond,
    output: Output,
) -> Option<(Method, Work)> {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    let body = Body::new(body);
    output.answered();
    if let Err((http, text)) = check_http(&head) {
        let status = Status::new(Code::Internal, text);
        log_refusal(&connection, head.uri.path(), &status);
        send_status_only(&mut respond, http, &status);
        return None;
    }
    let method = match Method::from_path(head.uri.path()) {
        Ok(method) => method,
        Err(unknown) => {
            let status = Status::new(Code::Unimplemented, unknown.to_string());
            log_refusal(&connection, head.uri.path(), &status);
            send_status_only(&mut respond, StatusCode::OK, &status);
            return None;
        }
    };
    handler.grpc_metrics().started(method);
    let open = Open::read(&head.headers, &connection);
    let side = head.headers.get(side::HEADER).and_then(|it| Some((it, handler.side()?)));
    let span = handler.spans().and_then(|spans| spans.begin(method, &head.headers));
    let mut call = Call { handler, method, respond, output, started, span, side: None };
    let Open { encoding, timeout, caller } = match open {
        Ok(open) => open,
        Err(status) => {
            log_refusal(&connection, head.uri.path(), &status);
            call.end(Err(status));
            return None;
        }
    };
    if let Some((wanted, own)) = side {
        if wanted.to_str().ok().and_then(Side::parse).is_some_and(|it| it.contradicts(own)) {
            call.end(Err(Status::fixed(Code::FailedPrecondition, side::OTHER_SIDE)));
            return None;
        }
        call.side = Some(Box::new(own));
    }
    if caller.remote().is_dismissed() {
        call.end(Err(errors::NO_CONNECTION.with_goaway()));
        return None;
    }
    let deadline = timeout.map(|timeout| started + timeout);
    let bytes_max = call.handler.limits().message_bytes_max;
    let reader = MessageReader::new(body, encoding, bytes_max, connection);
    let work: Work = match method.kind() {
        Kind::Unary => Box::pin(call.unary(deadline, caller, reader)),
        Kind::ServerStream => Box::pin(call.server_stream(deadline, caller, reader)),
        Kind::BidiStream => Box::pin(call.bidi_stream(deadline, caller, reader)),
    };
    Some((method, work))
}

/// Logs a call that its headers keep from every service. No other line or metric names its client.
#[cold]
fn log_refusal(connection: &Connection, path: &str, status: &Status) {
    let [path, reason] = [path, &status.message].map(|text| format!("{text:.200}"));
    tracing::warn!(remote = %connection.client().remote(), path, reason, "refused a gRPC request");
}

/// Runs `call` until the client's deadline.
async fn within(
    deadline: Option<Instant>,
    call: Pin<&mut impl Future<Output = Result<Code, Status>>>,
) -> Result<Code, Status> {
    match deadline {
        None => call.await,
        Some(deadline) => tokio::time::timeout_at(deadline.into(), call)
            .await
            .unwrap_or(Err(errors::DEADLINE_EXCEEDED)),
    }
}

struct Call<H> {
    handler: Rc<H>,
    method: Method,
    respond: Respond,
    output: Output,
    started: Instant,
    span: Option<Box<CallSpan>>,
    /// Set if the client has asked for it.
    side: Option<Box<Side>>,
}

// Futures are pinned where they are created and passed by reference: each move into an `async fn` would double their
// size.
impl<H: Handler> Call<H> {
    async fn unary(mut self, deadline: Option<Instant>, caller: Caller, reader: MessageReader) {
        let result = within(deadline, pin!(self.answer(&caller, reader))).await;
        self.end(result);
    }

    async fn server_stream(
        mut self,
        deadline: Option<Instant>,
        caller: Caller,
        reader: MessageReader,
    ) {
        let result = within(deadline, pin!(self.answer_with_many(&caller, reader))).await;
        self.end(result);
    }

    async fn bidi_stream(
        mut self,
        deadline: Option<Instant>,
        caller: Caller,
        mut reader: MessageReader,
    ) {
        let result = within(deadline, pin!(self.converse(&caller, &mut reader))).await;
        self.end(result);
    }

    /// Ends a call with the code that was sent in trailers, or with a status for a response without content.
    fn end(&mut self, result: Result<Code, Status>) {
        self.output.answered();
        let code = match result {
            Ok(code) => code,
            Err(status) => {
                self.output.follow(&status);
                send_status_only(&mut self.respond, StatusCode::OK, &status);
                status.code
            }
        };
        self.handler.grpc_metrics().handled(self.method, code, self.started.elapsed());
        if let Some(span) = &mut self.span {
            span.end(code);
        }
    }

    fn received(&mut self, message: &Bytes) {
        self.handler.grpc_metrics().received(self.method, message.len());
        if let Some(span) = &mut self.span {
            span.received(self.method, message);
        }
    }

    async fn answer(&mut self, caller: &Caller, mut reader: MessageReader) -> Result<Code, Status> {
        let is_write = matches!(self.method, Method::Put | Method::Txn);
        let (message, mut large) = reader.only_message(is_write).await?;
        self.received(&message);
        if let Some(large) = &mut large {
            unless_reset(&mut self.respond, Box::pin(large.wait_for_turn(caller)).as_mut()).await?;
        }
        if self.method.may_write() {
            pauses::catch_up().await;
            // A write that has begun cannot be taken back.
            if self.respond.poll_reset(&mut Context::from_waker(Waker::noop())).is_ready() {
                return Err(errors::CANCELED);
            }
            if caller.remote().is_dismissed() {
                return Err(errors::NO_CONNECTION.with_goaway());
            }
        }
        let answer = pin!(self.handler.unary(self.method, caller, message));
        let is_endless = self.method.waits_for_clients();
        let is_bounded_write = self.method.may_write() && !is_endless;
        let open_write = is_bounded_write.then(|| caller.remote().open_write());
        let payload = if is_endless {
            unless_reset(&mut self.respond, Box::pin(unless_dismissed(caller, answer)).as_mut())
                .await?
        } else {
            unless_reset(&mut self.respond, answer).await?
        };
        drop((large, open_write));
        self.handler.grpc_metrics().sent(self.method, payload.message_len());
        let stream = send_headers(&mut self.respond, self.side.as_deref())?;
        let mut writer = MessageWriter::new(stream, self.output.clone());
        match writer.send_only(payload).await {
            Ok(()) => {
                writer.finish(trailers(None));
                Ok(Code::Ok)
            }
            Err(Ended::Disconnected) => Ok(Code::Canceled),
            Err(Ended::Unfinished(status)) => {
                finish_cut(writer, self.method, &status);
                Ok(status.code)
            }
        }
    }

    async fn answer_with_many(
        &mut self,
        caller: &Caller,
        mut reader: MessageReader,
    ) -> Result<Code, Status> {
        let (message, _) = reader.only_message(false).await?;
        self.received(&message);
        let Self { handler, method, respond, output, side, .. } = self;
        let mut writer = LazyWriter::new(
            respond,
            handler.grpc_metrics(),
            *method,
            output.clone(),
            side.as_deref(),
        );
        let result = {
            let served = pin!(handler.server_stream(*method, caller, message, &mut writer));
            unless_dismissed(caller, served).await
        };
        writer.end(result)
    }

    async fn converse(
        &mut self,
        caller: &Caller,
        reader: &mut MessageReader,
    ) -> Result<Code, Status> {
        let Self { handler, method, respond, output, side, .. } = self;
        let mut writer = LazyWriter::new(
            respond,
            handler.grpc_metrics(),
            *method,
            output.clone(),
            side.as_deref(),
        );
        let result = {
            let served = pin!(handler.bidi_stream(*method, caller, reader, &mut writer));
            // A watch ends by itself, after it has told its watchers where to resume.
            if *method == Method::Watch {
                served.await
            } else {
                unless_dismissed(caller, served).await
            }
        };
        writer.end(result)
    }
}

/// Ends a call in the middle of a message.
///
/// After trailers, grpc-go reports the cut message as `Internal`, and etcd's client gives up. A refused stream is
/// `Unavailable` in every library, but they may repeat the call unasked, so that is only for reads.
fn finish_cut(writer: MessageWriter, method: Method, status: &Status) {
    if status.code == Code::Unavailable && matches!(method, Method::Range | Method::RangeStream) {
        writer.refuse();
    } else {
        writer.finish(trailers(Some(status)));
    }
}

/// Runs `work` until the client's certificate is refused. An open write may keep the connection.
async fn unless_dismissed<T>(
    caller: &Caller,
    work: Pin<&mut impl Future<Output = Result<T, Status>>>,
) -> Result<T, Status> {
    tokio::select! {
        biased;
        () = caller.remote().dismissed() => Err(errors::OPEN_NEW_STREAM),
        result = work => result,
    }
}

/// Runs `work` until the client resets the stream.
async fn unless_reset<T>(
    respond: &mut Respond,
    mut work: Pin<&mut impl Future<Output = Result<T, Status>>>,
) -> Result<T, Status> {
    poll_fn(|context| {
        if let std::task::Poll::Ready(result) = work.as_mut().poll(context) {
            return std::task::Poll::Ready(result);
        }
        respond.poll_reset(context).map(|_reason| Err(errors::CANCELED))
    })
    .await
}

/// Creates a writer that sends the response headers with the first message, as grpc-go does. A stream that fails before
/// that has a response without content.
#[derive(Debug)]
pub struct LazyWriter<'a> {
    respond: &'a mut Respond,
    writer: Option<MessageWriter>,
    metrics: &'a GrpcMetrics,
    method: Method,
    output: Output,
    side: Option<&'a Side>,
}

impl<'a> LazyWriter<'a> {
    fn new(
        respond: &'a mut Respond,
        metrics: &'a GrpcMetrics,
        method: Method,
        output: Output,
        side: Option<&'a Side>,
    ) -> Self {
        Self { respond, writer: None, metrics, method, output, side }
    }

    fn begun(&mut self) -> Result<&mut MessageWriter, Disconnected> {
        match &mut self.writer {
            Some(writer) => Ok(writer),
            empty => {
                let stream =
                    send_headers(self.respond, self.side).map_err(|_status| Disconnected)?;
                let mut writer = MessageWriter::new(stream, self.output.clone());
                // Other streams hold none of the memory for responses.
                if matches!(self.method, Method::RangeStream | Method::Snapshot) {
                    writer.end_when_unread();
                }
                Ok(empty.insert(writer))
            }
        }
    }

    fn end(self, result: Result<(), Status>) -> Result<Code, Status> {
        let Some(writer) = self.writer else {
            result?;
            let writer = MessageWriter::new(send_headers(self.respond, self.side)?, self.output);
            writer.finish(trailers(None));
            return Ok(Code::Ok);
        };
        let code = result.as_ref().inspect_err(|status| self.output.follow(status));
        let code = code.err().map_or(Code::Ok, |status| status.code);
        match &result {
            Err(status) if writer.is_cut() => finish_cut(writer, self.method, status),
            _ => writer.finish(trailers(result.as_ref().err())),
        }
        Ok(code)
    }
}

impl ResponseStream for LazyWriter<'_> {
    async fn send(&mut self, payload: Payload) -> Result<(), Disconnected> {
        self.metrics.sent(self.method, payload.message_len());
        self.begun()?.send(payload).await
    }

    async fn send_all(&mut self, payloads: &mut Vec<Payload>) -> Result<(), Disconnected> {
        for payload in &*payloads {
            self.metrics.sent(self.method, payload.message_len());
        }
        self.begun()?.send_all(payloads).await
    }

    async fn gone(&mut self) {
        match &mut self.writer {
            Some(writer) => writer.gone().await,
            None => {
                // Any end of the stream means that the client is gone.
                drop(poll_fn(|context| self.respond.poll_reset(context)).await);
            }
        }
    }
}

/// The relevant request headers of a call.
struct Open {
    encoding: Encoding,
    timeout: Option<Duration>,
    caller: Caller,
}

impl Open {
    fn read(headers: &HeaderMap, connection: &Connection) -> Result<Self, Status> {
        let encoding = Encoding::of(headers)?;
        let timeout = headers.get(&GRPC_TIMEOUT).map(timeout::parse).transpose()?;
        Ok(Self { encoding, timeout, caller: connection::caller(headers, connection.client())? })
    }
}

/// Checks that a request is gRPC. Returns the HTTP status and the reason if it is not.
fn check_http(head: &http::request::Parts) -> Result<(), (StatusCode, String)> {
    if head.method != http::Method::POST {
        let text = format!(
            "Received a HEADERS frame with :method {:?} which should be POST",
            head.method.as_str()
        );
        return Err((StatusCode::METHOD_NOT_ALLOWED, text));
    }
    if !is_grpc(&head.headers) {
        let content_type = head.headers.get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
        let text = format!(
            "invalid gRPC request content-type {:?}",
            String::from_utf8_lossy(content_type)
        );
        return Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
    }
    Ok(())
}

fn send_headers(respond: &mut Respond, side: Option<&Side>) -> Result<SendStream<Piece>, Status> {
    let mut response = Response::new(());
    response.headers_mut().insert(CONTENT_TYPE, CONTENT_TYPE_GRPC);
    if let Some(side) = side {
        response.headers_mut().insert(side::HEADER, header_value(&side.to_string()));
    }
    respond.send_response(response, false).map_err(|_closed| errors::CANCELED)
}

fn send_status_only(respond: &mut Respond, http: StatusCode, status: &Status) {
    let mut response = Response::new(());
    *response.status_mut() = http;
    *response.headers_mut() = trailers(Some(status));
    response.headers_mut().insert(CONTENT_TYPE, CONTENT_TYPE_GRPC);
    // Fails if the client is gone.
    drop(respond.send_response(response, true));
}

fn trailers(failure: Option<&Status>) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    let code = failure.map_or(Code::Ok, |status| status.code);
    trailers.insert(GRPC_STATUS, HeaderValue::from_static(code.digits()));
    let message = failure.map_or(HeaderValue::from_static(""), |status| {
        HeaderValue::from_str(&status.encoded_message())
            .expect("an encoded message is printable ASCII")
    });
    trailers.insert(GRPC_MESSAGE, message);
    trailers
}

/// Returns the bytes that an open call of `H` takes: a unary one, a server stream, and a stream both ways.
pub fn future_sizes<H: Handler>() -> [usize; 3] {
    fn size<H: Handler, F>(
        _call: impl FnOnce(Call<H>, Option<Instant>, Caller, MessageReader) -> F,
    ) -> usize {
        size_of::<F>()
    }
    [size(Call::<H>::unary), size(Call::<H>::server_stream), size(Call::<H>::bidi_stream)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_grpc_posts_pass() {
        let check = |method: &str, content_type: &str| {
            let request = Request::builder()
                .method(method)
                .header(CONTENT_TYPE, content_type)
                .body(())
                .expect("valid");
            check_http(&request.into_parts().0).map_err(|(http, _text)| http.as_u16())
        };
        assert_eq!(check("POST", "application/grpc"), Ok(()));
        assert_eq!(check("POST", "application/grpc+proto"), Ok(()));
        assert_eq!(check("POST", "application/grpc-web"), Err(415));
        assert_eq!(check("POST", "text/plain"), Err(415));
        assert_eq!(check("GET", "application/grpc"), Err(405));
    }
}
