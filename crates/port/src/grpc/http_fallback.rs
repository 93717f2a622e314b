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
use crate::http::HttpOptions;
use crate::http::body::{RequestBody, ResponseBody};
use crate::http::handler::Handler;
use crate::http::unread::UnreadTimer;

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
    // As over gRPC, a watch holds none of the memory for responses.
    let unread = (!may_wait).then(|| output.unread_timer());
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
    mut unread: Option<UnreadTimer>,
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
        let sent =
            poll_fn(|context| output.poll_send(context, &mut stream, &mut data, unread.as_mut()));
        if sent.await.is_err() {
            return;
        }
    }
    drop(stream.send_data(output.piece(Bytes::new()), true));
}
