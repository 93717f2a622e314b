//! The gateway over a WebSocket (RFC 6455), for browsers, which cannot stream the body of a request. As in etcd, each message
//! of the client is a document of the request, and each document of the response is a text message.
//!
//! Frames are passed on in pieces, so the limits of HTTP requests and responses apply unchanged. Libraries would collect
//! whole messages outside these budgets.

use std::io;
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::stream;
use http::header::{
    AUTHORIZATION, CONNECTION, COOKIE, HeaderName, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, StreamBody};
use port::http::body::{RequestBody, ResponseBody};
use port::http::{access, header_value, text};
use sha1::{Digest as _, Sha1};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::sync::{Mutex, mpsc};

use super::gateway;
use super::serving::Serving;

const ACCEPT_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const FINAL: u8 = 0x80;
const MASKED: u8 = 0x80;
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;
const CONTROL_BYTES_MAX: u64 = 125;
const CLOSE_NORMAL: u16 = 1000;
const CLOSE_PROTOCOL_ERROR: u16 = 1002;
const CLOSE_INTERNAL_ERROR: u16 = 1011;
const PIECE_BYTES: u64 = 16 << 10;

fn header<'a>(head: &'a Parts, name: &HeaderName) -> &'a str {
    head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Answers the handshake.
pub(super) fn accept(head: &Parts) -> Response<ResponseBody> {
    let key = header(head, &SEC_WEBSOCKET_KEY);
    if head.method != Method::GET || key.is_empty() || header(head, &SEC_WEBSOCKET_VERSION) != "13"
    {
        let reason = "a WebSocket needs GET, Sec-WebSocket-Key and Sec-WebSocket-Version: 13\n";
        return text(StatusCode::BAD_REQUEST, reason);
    }
    let mut response = Response::new(ResponseBody::from(Bytes::new()));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(UPGRADE, header_value("websocket"));
    headers.insert(CONNECTION, header_value("Upgrade"));
    let proof = STANDARD.encode(Sha1::digest(format!("{key}{ACCEPT_SUFFIX}")));
    headers.insert(SEC_WEBSOCKET_ACCEPT, header_value(&proof));
    if header(head, &SEC_WEBSOCKET_PROTOCOL).starts_with("Bearer") {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, header_value("Bearer"));
    }
    response
}

/// Returns the token of a browser, which cannot set headers: the protocol after `Bearer`, or the cookie `token`. Browsers send
/// cookies for any page, so only the member's own origin may use them.
fn token(head: &Parts) -> Option<&str> {
    let protocol = header(head, &SEC_WEBSOCKET_PROTOCOL).strip_prefix("Bearer,");
    let mut cookies = header(head, &COOKIE).split(';');
    let cookie = cookies.find_map(|cookie| cookie.trim().strip_prefix("token="));
    protocol.map(str::trim).or_else(|| cookie.filter(|_| access::is_same_origin(&head.headers)))
}

/// Serves the call of an accepted handshake. `received` has arrived behind the handshake.
pub(super) async fn serve<T>(
    io: T,
    received: Bytes,
    mut head: Parts,
    serving: Rc<Serving>,
) -> io::Result<()>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    if let Some(token) = token(&head).map(header_value) {
        head.headers.insert(AUTHORIZATION, token);
    }
    head.method = Method::POST;
    let path = gateway::below(head.uri.path()).unwrap_or_default();
    let (reader, writer) = tokio::io::split(io);
    let (reader, writer) = (BufReader::new(received.as_ref().chain(reader)), Mutex::new(writer));
    let (pieces, mut receiver) = mpsc::channel(1);
    let frames = stream::poll_fn(move |context| {
        receiver
            .poll_recv(context)
            .map(|piece| piece.map(|piece| io::Result::Ok(Frame::data(piece))))
    });
    let respond = async {
        let body = RequestBody::new(StreamBody::new(frames));
        send_documents(gateway::respond(serving, path, &head, body).await.into_body(), &writer)
            .await
    };
    let code = tokio::select! {
        code = respond => code?,
        code = receive(reader, &writer, pieces, gateway::has_many_requests(path)) => code?,
    };
    send(&writer, FINAL | CLOSE, &code.to_be_bytes()).await?;
    writer.into_inner().shutdown().await
}

/// Passes the client's messages to `pieces`: all, or the first. Returns the code with which to close.
async fn receive(
    mut reader: impl AsyncRead + Unpin,
    writer: &Mutex<impl AsyncWrite + Unpin>,
    pieces: mpsc::Sender<Bytes>,
    has_many: bool,
) -> io::Result<u16> {
    let (mut pieces, mut is_in_message) = (Some(pieces), false);
    loop {
        let [first, second] = reader.read_u16().await?.to_be_bytes();
        let mut left = match second & !MASKED {
            126 => reader.read_u16().await?.into(),
            127 => reader.read_u64().await?,
            length => length.into(),
        };
        let (kind, is_final) = (first & !FINAL, first & FINAL != 0);
        let is_data =
            if is_in_message { kind == CONTINUATION } else { matches!(kind, TEXT | BINARY) };
        let is_control =
            matches!(kind, CLOSE | PING | PONG) && is_final && left <= CONTROL_BYTES_MAX;
        if second & MASKED == 0 || !(is_data || is_control) {
            return Ok(CLOSE_PROTOCOL_ERROR);
        }
        let mut mask = reader.read_u32().await?.to_be_bytes().into_iter().cycle();
        loop {
            let mut piece =
                vec![0; usize::try_from(left.min(PIECE_BYTES)).map_err(io::Error::other)?];
            reader.read_exact(&mut piece).await?;
            piece.iter_mut().zip(&mut mask).for_each(|(byte, mask)| *byte ^= mask);
            left -= piece.len() as u64;
            match (kind, &pieces) {
                (CLOSE, _) => return Ok(CLOSE_NORMAL),
                (PING, _) => send(writer, FINAL | PONG, &piece).await?,
                // Fails if the call reads no more requests; its response may go on.
                (_, Some(pieces)) if is_data => drop(pieces.send(piece.into()).await),
                _ => {}
            }
            if left == 0 {
                break;
            }
        }
        if is_data {
            is_in_message = !is_final;
            pieces.take_if(|_| is_final && !has_many);
        }
    }
}

/// Sends each document of a response as a message. A document ends with its line, or with the response.
async fn send_documents(
    mut body: ResponseBody,
    writer: &Mutex<impl AsyncWrite + Unpin>,
) -> io::Result<u16> {
    let mut kind = TEXT;
    while let Some(frame) = body.frame().await {
        let Ok(Ok(piece)) = frame.map(Frame::into_data) else { return Ok(CLOSE_INTERNAL_ERROR) };
        let line = piece.strip_suffix(b"\n");
        let ends = line.is_some() || body.is_end_stream();
        send(writer, if ends { FINAL | kind } else { kind }, line.unwrap_or(&piece)).await?;
        kind = if ends { TEXT } else { CONTINUATION };
    }
    if kind == CONTINUATION {
        send(writer, FINAL | CONTINUATION, &[]).await?;
    }
    Ok(CLOSE_NORMAL)
}

async fn send(
    writer: &Mutex<impl AsyncWrite + Unpin>,
    first: u8,
    payload: &[u8],
) -> io::Result<()> {
    let mut head = BytesMut::from(&[first][..]);
    match (u8::try_from(payload.len()), u16::try_from(payload.len())) {
        (Ok(length @ ..126), _) => head.put_u8(length),
        (_, Ok(length)) => head.extend([126].into_iter().chain(length.to_be_bytes())),
        _ => head.extend([127].into_iter().chain((payload.len() as u64).to_be_bytes())),
    }
    let mut writer = writer.lock().await;
    writer.write_all_buf(&mut bytes::Buf::chain(head, payload)).await?;
    writer.flush().await
}
