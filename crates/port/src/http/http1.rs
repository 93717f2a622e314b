//! A connection of HTTP/1.1.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use http::header::UPGRADE;
use http::request::Parts;
use http::{Request, StatusCode, Version};
use http_body_util::BodyExt as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rpc::Remote;
use tokio::io::{AsyncRead, AsyncWrite};

use super::body::RequestBody;
use super::handler::Handler;
use super::transport::{Owed, Transport};
use super::unread::UnreadTimer;
use super::{HttpOptions, text};
use crate::system::connections::Activity;
use crate::system::drain::Draining;
use crate::system::gate::{self, Access};

/// Bytes of a request's head, and of data that is read ahead.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Time for which a stop waits for the end of an endless response.
const LAST_LINE_TIMEOUT: Duration = Duration::from_millis(100);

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
    let unread = UnreadTimer::new(client.client().responses().clone());
    let owed = Owed::default();
    let own_activity = Arc::clone(&activity);
    let owing = Rc::downgrade(&owed);
    let upgrade = Rc::new(Cell::new(None));
    let upgraded = Rc::clone(&upgrade);
    let is_endless = Rc::new(Cell::new(false));
    let last_is_endless = Rc::clone(&is_endless);
    let service = service_fn(move |request: Request<hyper::body::Incoming>| {
        let (mut head, body) = request.into_parts();
        let may_wait = handler.may_wait(&head.uri);
        is_endless.set(may_wait);
        let upgrade = Rc::clone(&upgrade);
        let client = client.clone();
        let handler = Rc::clone(&handler);
        let options = Arc::clone(&options);
        let activity = Arc::clone(&activity);
        let waits_for_start = handler.gate().access_to(head.uri.path()) == Access::Starting;
        let ends_with_input = may_wait || waits_for_start || handler.cancels_write(&head);
        // Before the future is polled, the end of the input may be read.
        let owed = owing.upgrade().filter(|_| !ends_with_input);
        async move {
            // Meanwhile the connection counts as idle, so that waiting clients leave room for probes.
            if waits_for_start {
                Box::pin(handler.gate().leaves(Access::Starting)).await;
            }
            if handler.gate().access_to(head.uri.path()).is_down()
                || client.client().remote().is_dismissed()
            {
                return Err(gate::down());
            }
            let open_request = (activity.open_request(), owed);
            head.extensions.insert(client);
            let handshake =
                asks_for_websocket(&head).then(|| Box::new((head.clone(), Rc::clone(&handler))));
            let response = if is_too_long(&head) {
                text(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "")
            } else {
                let body = RequestBody::of_http1(&head, body);
                handler.respond(&options, head, body).await
            };
            upgrade.set(handshake.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS));
            // The body holds the request, which counts as open until the response is complete.
            let hold = move |aborted| {
                let _open = &open_request;
                aborted
            };
            Ok(response.map(|body| body.map_err(hold)))
        }
    });
    let transport = Transport::new(io, owed, unread);
    let mut connection = builder().serve_connection(TokioIo::new(transport), service);
    let served = tokio::select! {
        served = &mut connection => Some(served),
        () = draining.clone().wait() => None,
    };
    let Some(served) = served else {
        // All other clients would be without this member for as long as a stop waited for a watch.
        let _awaited = (!last_is_endless.get()).then(|| draining.await_request());
        Pin::new(&mut connection).graceful_shutdown();
        let served = tokio::select! {
            served = connection => served,
            never = Box::pin(delay_exit(&draining)) => match never {},
        };
        return served.map_err(io::Error::other);
    };
    served.map_err(io::Error::other)?;
    let Some((head, handler)) = upgraded.take().map(|handshake| *handshake) else { return Ok(()) };
    let (parts, _open) = (connection.into_parts(), own_activity.open_request());
    Box::pin(handler.websocket(parts.io.into_inner(), parts.read_buf, head)).await
}

fn builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        // It would also run between requests, and fail one that is sent at that moment. A connection without a
        // request is closed when another one needs its slot.
        .header_read_timeout(None)
        .max_buf_size(HEAD_BYTES_MAX)
        // Go's spelling, which scripts search for.
        .title_case_headers(true);
    builder
}

/// Gives a watch the time to send its end, which follows the last response of the process.
async fn delay_exit(draining: &Draining) -> Infallible {
    let mut delivery = draining.await_delivery();
    delivery.all_answered().await;
    tokio::time::sleep(LAST_LINE_TIMEOUT).await;
    drop(delivery);
    std::future::pending().await
}

/// The library refuses a head only if it is still incomplete at the limit, which depends on the sizes of the reads.
fn is_too_long(head: &Parts) -> bool {
    head.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum::<usize>()
        > HEAD_BYTES_MAX
}

/// Returns whether a request asks for a WebSocket.
pub fn asks_for_websocket(head: &Parts) -> bool {
    let upgrade = head.headers.get(UPGRADE);
    head.version == Version::HTTP_11
        && upgrade.is_some_and(|upgrade| upgrade.as_bytes().eq_ignore_ascii_case(b"websocket"))
}
