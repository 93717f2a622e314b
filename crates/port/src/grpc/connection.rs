//! One HTTP/2 connection that carries gRPC calls.
//!
//! The connection's task reads frames, starts calls and flushes their responses. A call is polled once by that task:
//! reads that are answered from memory finish there and never become tasks.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::TryFutureExt as _;
use h2::Reason;
use h2::server::Builder;
use rpc::Remote;
use rpc::api::method::Kind;
use tokio::io::{AsyncRead, AsyncWrite};

use super::body::FIRST_WINDOW_BYTES;
use super::flood_guard::FloodGuard;
use super::output::{AcceptedRequest, Output, Piece, RequestAcceptor};
use super::write_buffer::{BufferedWrites, Flusher, buffer_writes};
use super::{Work, call, http_fallback, pings};
use crate::http::HttpOptions;
use crate::http::connection::Connection;
use crate::http::handler::Handler;
use crate::system::connections::{Activity, Slot};
use crate::system::drain::Draining;
use crate::system::gate::Access;

/// Bytes that a client may send on a connection before calls consume them. Bounds memory per connection.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Largest decoded header list.
const HEADER_LIST_BYTES_MAX: u32 = 64 << 10;
/// Bytes of one stream's responses that may wait in the connection before the call has to wait.
const SEND_BUFFER_BYTES_MAX: usize = 256 << 10;
/// Streams that a client may have open, regardless of the configuration, because each takes memory. Clients queue
/// further calls.
const CONCURRENT_STREAMS_MAX: u32 = 100_000;
/// Streams that were reset by the server and are remembered for a while. Frames that the client had already sent on
/// them are ignored and not treated as errors.
const RESET_STREAMS_MAX: usize = 1000;
/// Resets of the server that may wait to be sent. Those of the client may wait for as many streams that are not accepted
/// yet, or for all that it may open. More than one turn reads, so they add up only while the client reads nothing.
const WAITING_RESETS_MAX: usize = 4000;
/// Time in which a client has to read the last frames.
const LAST_FRAMES_TIMEOUT: Duration = Duration::from_secs(1);
/// The same after a graceful shutdown, when megabytes of responses may be on their way.
const LAST_RESPONSES_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the client's preface and first SETTINGS.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The protocols of a connection, and its client.
#[derive(Debug, Clone)]
pub struct Options {
    /// Whether gRPC is served.
    pub grpc: bool,
    /// For requests that are not gRPC, and for all requests if gRPC is not served.
    pub http: Option<Arc<HttpOptions>>,
    /// The client's address.
    pub remote: Remote,
}

/// Serves `io` until the client closes it or violates the protocol, the member drains, or `slot` has to close.
pub async fn serve<T>(
    io: T,
    handler: Rc<impl Handler>,
    options: Options,
    draining: Draining,
    slot: &mut Slot,
) where
    T: AsyncRead + AsyncWrite + Unpin + 'static,
{
    let answered = Rc::new(Cell::new(false));
    let guard = FloodGuard::new(handler.limits().ping_interval_min, Rc::clone(&answered));
    let (io, flusher) = buffer_writes(io, Some(guard));
    let connected = {
        // Boxed at once, because the future would reserve space for each variable that has held it.
        let mut handshake = Box::pin(tokio::time::timeout(
            HANDSHAKE_TIMEOUT,
            builder(&*handler).handshake::<_, Piece>(io).map_ok(Box::new),
        ));
        slot.unless_closed(handshake.as_mut()).await
    };
    let Ok(Ok(Ok(mut connection))) = connected else {
        tracing::debug!("a client did not complete the HTTP/2 handshake");
        return;
    };
    let limits = handler.limits();
    let Some(pings) = connection.ping_pong() else { return };
    let is_stopping = Cell::new(false);
    let mut pings = pin!(pings::run(pings, limits, &flusher, &draining, &is_stopping));
    let (mut is_draining, mut must_close) = (false, false);
    let client = limits.connection(options.remote.clone());
    let output = Output::new(answered, client.client().responses().clone());
    let mut acceptor = RequestAcceptor::new(output.clone());
    let activity = Arc::clone(slot.activity());
    let requests =
        Requests { client, output: output.clone(), activity, draining: draining.clone() };
    let turns = poll_fn(|context| {
        if pings.as_mut().poll(context).is_ready() {
            return Poll::Ready(());
        }
        must_close = slot.poll_close(context).is_ready();
        let mut ended = must_close;
        let mut has_requests = false;
        while !ended {
            if !is_draining && (is_stopping.get() || (output.wants_goaway() && !slot.is_new())) {
                is_draining = true;
                connection.graceful_shutdown();
            }
            let Poll::Ready(accepted) = acceptor.poll_accept(&mut connection, context) else {
                break;
            };
            match accepted {
                Some(Ok(request)) => {
                    has_requests = true;
                    dispatch(&handler, &options, &requests, request);
                }
                Some(Err(error)) => {
                    log_break(&options.remote, &error);
                    ended = true;
                }
                None => ended = true,
            }
        }
        if has_requests {
            slot.activity().note_request();
        }
        ended |= matches!(flusher.poll_flush(context), Poll::Ready(Err(_)));
        if ended { Poll::Ready(()) } else { Poll::Pending }
    });
    turns.await;
    let timeout = match (must_close, is_draining) {
        // Another client waits for this slot, so data that cannot be sent immediately is lost.
        (true, _) => Duration::ZERO,
        (false, true) => LAST_RESPONSES_TIMEOUT,
        (false, false) => LAST_FRAMES_TIMEOUT,
    };
    // The connection is dropped in any case.
    drop(
        Box::pin(tokio::time::timeout(timeout, close(&mut connection, &flusher, is_draining)))
            .await,
    );
}

async fn close<T: AsyncRead + AsyncWrite + Unpin>(
    connection: &mut h2::server::Connection<BufferedWrites<T>, Piece>,
    flusher: &Flusher<T>,
    is_draining: bool,
) {
    if !flusher.push_last_frame() {
        connection.abrupt_shutdown(Reason::NO_ERROR);
    }
    let closed = poll_fn(|context| {
        let closed = connection.poll_closed(context).map(drop);
        flusher.poll_flush(context).is_ready();
        closed
    });
    closed.await;
    if is_draining {
        // A frame that reaches a closed socket resets the connection, which discards the responses in the kernel.
        poll_fn(|context| flusher.poll_end_of_input(context)).await;
    }
}

fn log_break(remote: &Remote, error: &h2::Error) {
    if error.is_library() {
        tracing::warn!(%remote, %error, "closed a connection that violates HTTP/2");
    } else {
        tracing::debug!(%remote, %error, "a client broke the HTTP/2 connection");
    }
}

/// What the requests of one connection share.
#[derive(Clone)]
struct Requests {
    client: Connection,
    output: Output,
    activity: Arc<Activity>,
    draining: Draining,
}

fn dispatch(
    handler: &Rc<impl Handler>,
    options: &Options,
    requests: &Requests,
    (mut request, mut respond): AcceptedRequest,
) {
    let Requests { client, output, activity, draining } = requests;
    let handler = Rc::clone(handler);
    let access = handler.gate().access_to(request.uri().path());
    if access == Access::Starting {
        let (options, requests) = (options.clone(), requests.clone());
        return start(Box::pin(async move {
            tokio::select! {
                () = handler.gate().leaves(Access::Starting) => {}
                _gone = poll_fn(|context| respond.poll_reset(context)) => return,
            }
            dispatch(&handler, &options, &requests, (request, respond));
        }));
    }
    let is_http = |_: &&Arc<HttpOptions>| !options.grpc || !call::is_grpc(request.headers());
    match options.http.as_ref().filter(is_http) {
        Some(_) if access.is_down() || options.remote.is_dismissed() => {
            respond.send_reset(Reason::CANCEL)
        }
        Some(served) => {
            output.answered();
            let is_endless = handler.may_wait(request.uri());
            request.extensions_mut().insert(client.clone());
            let (served, output) = (Arc::clone(served), output.clone());
            let remote = options.remote.clone();
            let answer = async move {
                http_fallback::serve(handler, &served, &remote, request, respond, output).await
            };
            start_request(Box::pin(answer), activity, (!is_endless).then_some(draining));
        }
        None => {
            if let Some((method, call)) =
                call::begin(handler, client.clone(), request, respond, output.clone())
            {
                let is_endless = method.kind() == Kind::BidiStream || method.waits_for_clients();
                start_request(call, activity, (!is_endless).then_some(draining));
            }
        }
    }
}

fn builder(handler: &impl Handler) -> Builder {
    let streams_max = handler.limits().concurrent_streams_max.min(CONCURRENT_STREAMS_MAX);
    let mut builder = Builder::new();
    builder
        .initial_window_size(FIRST_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_send_buffer_size(SEND_BUFFER_BYTES_MAX)
        .max_concurrent_reset_streams(RESET_STREAMS_MAX)
        .max_pending_accept_reset_streams(WAITING_RESETS_MAX.max(streams_max as usize))
        .max_local_error_reset_streams(Some(WAITING_RESETS_MAX))
        .max_concurrent_streams(streams_max);
    builder
}

/// Polls `call` once and spawns a task only if it has to wait. Counts it as an open request of the connection while it
/// runs, and as one that a stop waits for if `draining` is given.
fn start_request(mut call: Work, activity: &Arc<Activity>, draining: Option<&Draining>) {
    if !is_done_at_once(&mut call) {
        let request = (activity.open_request(), draining.map(Draining::await_request));
        tokio::task::spawn_local(async move {
            call.await;
            drop(request);
        });
    }
}

/// Polls `work` once and spawns a task only if it has to wait.
pub(super) fn start(mut work: Work) {
    if !is_done_at_once(&mut work) {
        tokio::task::spawn_local(work);
    }
}

/// Polls `work` without a waker: if it has to wait, the task polls again and registers its own.
fn is_done_at_once(work: &mut Work) -> bool {
    work.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
}
