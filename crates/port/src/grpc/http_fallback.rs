//! Plain HTTP requests on an HTTP/2 connection: JSON gateway, health, metrics.

use std::future::poll_fn;
use std::rc::Rc;

use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream};
use http::{Method, Request};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use rpc::api::call::Remote;

use super::body::Body;
use super::output::{Output, Piece, Respond};
use crate::http::body::{RequestBody, ResponseBody};
use crate::http::handler::Handler;
use crate::http::{HttpOptions, UNREAD_TIMEOUT};
use crate::system::stall_timer::StallTimer;

/// Answers one request on its stream. It is canceled when the client resets the stream or closes the connection.
pub async fn serve(
    handler: Rc<impl Handler>,
    options: &HttpOptions,
    remote: &Remote,
    request: Request<RecvStream>,
    mut stream: Respond,
    output: Output,
) {
    let (head, body) = request.into_parts();
    let is_head = head.method == Method::HEAD;
    let may_wait = handler.may_wait(&head.uri);
    let response = tokio::select! {
        biased;
        // An open write may keep the connection of a refused certificate.
        () = remote.dismissed(), if may_wait => return,
        response = handler.respond(options, head, RequestBody::new(Body::new(body))) => response,
        _gone = poll_fn(|context| stream.poll_reset(context)) => return,
    };
    let (head, mut answer) = response.into_parts();
    let is_empty = is_head || answer.is_end_stream();
    // Fails if the client is gone, here and below.
    let Ok(stream) = stream.send_response(http::Response::from_parts(head, ()), is_empty) else {
        return;
    };
    let is_stream = matches!(answer, ResponseBody::Stream(_));
    // As over gRPC, the reader of a watch may take its time.
    let unread = (!may_wait).then(|| StallTimer::new(UNREAD_TIMEOUT));
    if !is_empty {
        tokio::select! {
            biased;
            () = remote.dismissed(), if is_stream => {}
            () = send(&mut answer, stream, &output, unread) => {}
        }
    }
}

async fn send(
    answer: &mut ResponseBody,
    mut stream: SendStream<Piece>,
    output: &Output,
    mut unread: Option<StallTimer>,
) {
    loop {
        let frame = tokio::select! {
            biased;
            frame = answer.frame() => frame,
            _gone = poll_fn(|context| stream.poll_reset(context)) => return,
        };
        let Some(frame) = frame else { break };
        let Ok(frame) = frame else { return stream.send_reset(Reason::INTERNAL_ERROR) };
        let Ok(mut data) = frame.into_data() else { continue };
        while !data.is_empty() {
            stream.reserve_capacity(data.len());
            let capacity = poll_fn(|context| stream.poll_capacity(context));
            let capacity = match &mut unread {
                Some(unread) => unread.wait(capacity).await,
                None => Some(capacity.await),
            };
            let capacity = match capacity {
                Some(Some(Ok(capacity))) => capacity,
                Some(_gone) => return,
                None => return stream.send_reset(Reason::CANCEL),
            };
            let piece = data.split_to(capacity.min(data.len()));
            if stream.send_data(output.piece(piece), false).is_err() {
                return;
            }
        }
    }
    drop(stream.send_data(output.piece(Bytes::new()), true));
}
