//! Reads the gRPC messages and the status of one HTTP/2 response. Shared with the proxy; not a stable interface.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use h2::client::ResponseFuture;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use percent_encoding::percent_decode;
use tonic::{Code, Status};

/// The flag and the length that precede a message.
pub(crate) const PREFIX_LEN: usize = 5;

/// Why a call has failed.
#[derive(Debug, Clone)]
pub enum Failure {
    /// The server has sent this status.
    Status(Status),
    /// The stream has broken, for this reason.
    Lost(String),
    /// The server speaks another protocol.
    NotGrpc,
}

/// The server sends only as fast as this is read.
#[derive(Debug)]
pub struct Reader {
    head: ResponseFuture,
    body: Option<RecvStream>,
    buffer: BytesMut,
    /// The status, once the call has ended.
    end: Option<Result<(), Failure>>,
    is_refused: bool,
}

impl Reader {
    /// Begins to read a response.
    pub fn new(head: ResponseFuture) -> Self {
        Self { head, body: None, buffer: BytesMut::new(), end: None, is_refused: false }
    }

    /// Returns whether the server has ended the call, or the stream has broken.
    pub fn has_ended(&self) -> bool {
        self.end.is_some()
    }

    /// Returns whether the server has ended the call with a promise that it has not processed it.
    pub fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Returns the length of the next message with its frame, or `None` if the call has succeeded.
    pub fn poll_len(&mut self, task: &mut Context<'_>) -> Poll<Result<Option<usize>, Failure>> {
        ready!(self.poll_fill(task, PREFIX_LEN))?;
        Poll::Ready(match self.buffer[..] {
            [] => Ok(None),
            [0, a, b, c, d, ..] => Ok(Some(PREFIX_LEN + u32::from_be_bytes([a, b, c, d]) as usize)),
            _ => Err(Failure::NotGrpc),
        })
    }

    /// Takes the next `len` bytes.
    pub fn poll_take(
        &mut self,
        task: &mut Context<'_>,
        len: usize,
    ) -> Poll<Result<Bytes, Failure>> {
        self.buffer.reserve(len.saturating_sub(self.buffer.len()));
        ready!(self.poll_fill(task, len))?;
        Poll::Ready(match self.buffer.len().checked_sub(len) {
            None => Err(incomplete()),
            // An idle stream keeps no memory.
            Some(0) => Ok(std::mem::take(&mut self.buffer).freeze()),
            Some(_) => Ok(self.buffer.split_to(len).freeze()),
        })
    }

    /// Ready when the buffer has `len` bytes, or the call has ended.
    fn poll_fill(&mut self, task: &mut Context<'_>, len: usize) -> Poll<Result<(), Failure>> {
        while self.buffer.len() < len {
            if let Some(end) = &self.end {
                return Poll::Ready(end.clone());
            }
            let received = ready!(self.poll_frame(task));
            self.is_refused = self.body.is_none() && received.as_ref().is_err_and(is_refusal);
            self.end = received.unwrap_or_else(|error| Some(Err(Failure::Lost(error.to_string()))));
        }
        Poll::Ready(Ok(()))
    }

    /// Receives headers, data or trailers. Returns the status if they end the call.
    fn poll_frame(
        &mut self,
        task: &mut Context<'_>,
    ) -> Poll<Result<Option<Result<(), Failure>>, h2::Error>> {
        let Some(body) = &mut self.body else {
            let (head, body) = ready!(Pin::new(&mut self.head).poll(task))?.into_parts();
            self.body = Some(body);
            let other = || (!is_grpc(&head.headers)).then_some(Err(Failure::NotGrpc));
            return Poll::Ready(Ok(status(&head.headers).or_else(other)));
        };
        let Some(data) = ready!(body.poll_data(task)).transpose()? else {
            let trailers = ready!(body.poll_trailers(task))?;
            return Poll::Ready(Ok(trailers
                .as_ref()
                .and_then(status)
                .or_else(|| Some(Err(incomplete())))));
        };
        body.flow_control().release_capacity(data.len())?;
        self.buffer.extend_from_slice(&data);
        Poll::Ready(Ok(None))
    }
}

/// Returns whether a content type is that of gRPC.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get_all(CONTENT_TYPE).iter().any(|content_type| {
        let subtype = content_type.as_bytes().strip_prefix(b"application/grpc");
        matches!(subtype, Some([] | [b'+' | b';', ..]))
    })
}

/// tonic's own parser panics on malformed details.
fn status(headers: &HeaderMap) -> Option<Result<(), Failure>> {
    let code = Code::from_bytes(headers.get("grpc-status")?.as_bytes());
    if code == Code::Ok {
        return Some(Ok(()));
    }
    let text = headers.get("grpc-message").map_or(&[][..], |text| text.as_bytes());
    Some(Err(Failure::Status(Status::new(code, percent_decode(text).decode_utf8_lossy()))))
}

/// `h2` gives the error of a GOAWAY frame only to the streams above the last one that the frame
/// accepts. The others get an I/O error when the connection closes.
///
/// `REFUSED_STREAM` promises nothing. HAProxy sends it for calls that were open when their member died.
fn is_refusal(error: &h2::Error) -> bool {
    error.is_remote() && error.is_go_away()
}

fn incomplete() -> Failure {
    Failure::Lost("the response is incomplete".to_owned())
}
