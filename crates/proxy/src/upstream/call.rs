//! One call to a member, as bytes. Nothing is ever sent twice. Dropping both halves cancels the call.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use h2::client::ResponseFuture;
use h2::{RecvStream, SendStream};
use http::HeaderMap;
use percent_encoding::percent_decode;
use prost::Message;
use rpc::api::decode;
use rpc::api::payload::{FRAME_LEN, framed};
use rpc::api::status::{Code, Status};

use super::MEMBER_LOST;
use super::connection::Load;

const NOT_GRPC: Status = Status::fixed(
    Code::Unavailable,
    "the proxy's endpoint does not answer in gRPC; check --endpoints",
);

#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) requests: Requests,
    pub(crate) responses: Responses,
}

/// The sending half. It ignores errors, because the receiving half reports why a call has ended.
#[derive(Debug)]
pub(crate) struct Requests(SendStream<Bytes>);

/// The receiving half. The member sends only as fast as it is read. All its futures are cancel-safe.
#[derive(Debug)]
pub(crate) struct Responses {
    head: ResponseFuture,
    body: Option<RecvStream>,
    buffer: BytesMut,
    /// The status, once the call has ended.
    end: Option<Result<(), Status>>,
    /// If not, even a call that the member has ended is reset.
    has_sent_all: bool,
    load: Load,
}

impl Call {
    pub(super) fn new(requests: SendStream<Bytes>, head: ResponseFuture, load: Load) -> Self {
        Self {
            requests: Requests(requests),
            responses: Responses {
                head,
                body: None,
                buffer: BytesMut::new(),
                end: None,
                has_sent_all: false,
                load,
            },
        }
    }

    /// Sends the only request, with its frame.
    pub(crate) fn send_only(self, request: Bytes) -> Responses {
        self.requests.finish(request);
        Responses { has_sent_all: true, ..self.responses }
    }

    /// Sends the only request, and reads the only response.
    pub(crate) async fn exchange<R: Message + Default>(
        self,
        request: &impl Message,
    ) -> Result<R, Status> {
        let mut responses = self.send_only(framed(request));
        let response = responses.next().await?;
        responses.end().await?;
        Ok(response)
    }
}

impl Requests {
    /// Queues framed messages, without a bound.
    pub(crate) fn queue(&mut self, messages: Bytes) {
        drop(self.0.send_data(messages, false));
    }

    /// Queues a framed message when the member has read enough of those before.
    pub(crate) async fn send(&mut self, message: Bytes) {
        self.0.reserve_capacity(1);
        while self.0.capacity() == 0
            && matches!(poll_fn(|task| self.0.poll_capacity(task)).await, Some(Ok(_)))
        {}
        self.queue(message);
    }

    /// Queues the last bytes.
    pub(crate) fn finish(mut self, last: Bytes) {
        drop(self.0.send_data(last, true));
    }
}

impl Responses {
    /// Reads and decodes the next message, which has to come.
    pub(crate) async fn next<R: Message + Default>(&mut self) -> Result<R, Status> {
        let len = self.next_len().await?;
        decode(self.take(len).await?.slice(FRAME_LEN..))
    }

    /// Returns the length of the next message, which has to come, with its frame.
    pub(crate) async fn next_len(&mut self) -> Result<usize, Status> {
        poll_fn(|task| self.poll_len(task)).await?.ok_or(MEMBER_LOST)
    }

    /// Returns the length of the next message with its frame, or `None` if the call has succeeded.
    pub(crate) fn poll_len(
        &mut self,
        task: &mut Context<'_>,
    ) -> Poll<Result<Option<usize>, Status>> {
        ready!(self.poll_fill(task, FRAME_LEN))?;
        Poll::Ready(match self.buffer[..] {
            [] => Ok(None),
            [0, a, b, c, d, ..] => Ok(Some(FRAME_LEN + u32::from_be_bytes([a, b, c, d]) as usize)),
            _ => Err(NOT_GRPC),
        })
    }

    /// Reads the next `len` bytes.
    pub(crate) async fn take(&mut self, len: usize) -> Result<Bytes, Status> {
        poll_fn(|task| self.poll_take(task, len)).await
    }

    pub(crate) fn poll_take(
        &mut self,
        task: &mut Context<'_>,
        len: usize,
    ) -> Poll<Result<Bytes, Status>> {
        self.buffer.reserve(len.saturating_sub(self.buffer.len()));
        ready!(self.poll_fill(task, len))?;
        Poll::Ready(match self.buffer.len().checked_sub(len) {
            None => Err(MEMBER_LOST),
            // An idle stream keeps no memory.
            Some(0) => Ok(std::mem::take(&mut self.buffer).freeze()),
            Some(_) => Ok(self.buffer.split_to(len).freeze()),
        })
    }

    /// Waits for the status after the last message.
    pub(crate) async fn end(&mut self) -> Result<(), Status> {
        poll_fn(|task| self.poll_len(task)).await?.map_or(Ok(()), |_more| Err(NOT_GRPC))
    }

    /// Counts the call as `weight` calls, so that its connection gets fewer others.
    pub(crate) fn set_weight(&mut self, weight: usize) {
        self.load.set(weight);
    }

    /// Ready when the buffer has `len` bytes, or the call has ended.
    fn poll_fill(&mut self, task: &mut Context<'_>, len: usize) -> Poll<Result<(), Status>> {
        while self.buffer.len() < len {
            if let Some(end) = &self.end {
                return Poll::Ready(end.clone());
            }
            let received = ready!(self.poll_frame(task));
            self.end = received.unwrap_or(Some(Err(MEMBER_LOST)));
            self.load.has_ended = self.end.is_some() && self.has_sent_all;
        }
        Poll::Ready(Ok(()))
    }

    /// Receives headers, data or trailers. Returns the status if they end the call.
    fn poll_frame(
        &mut self,
        task: &mut Context<'_>,
    ) -> Poll<Result<Option<Result<(), Status>>, h2::Error>> {
        let Some(body) = &mut self.body else {
            let (head, body) = ready!(Pin::new(&mut self.head).poll(task))?.into_parts();
            self.body = Some(body);
            let other = || (!port::grpc::call::is_grpc(&head.headers)).then_some(Err(NOT_GRPC));
            return Poll::Ready(Ok(status(&head.headers).or_else(other)));
        };
        let Some(data) = ready!(body.poll_data(task)).transpose()? else {
            let trailers = ready!(body.poll_trailers(task))?;
            return Poll::Ready(Ok(trailers.as_ref().and_then(status).or(Some(Err(MEMBER_LOST)))));
        };
        body.flow_control().release_capacity(data.len())?;
        self.buffer.extend_from_slice(&data);
        Poll::Ready(Ok(None))
    }
}

fn status(headers: &HeaderMap) -> Option<Result<(), Status>> {
    let digits = headers.get("grpc-status")?;
    let code = Code::ALL.into_iter().find(|code| digits == code.digits()).unwrap_or(Code::Unknown);
    if code == Code::Ok {
        return Some(Ok(()));
    }
    let text = headers.get("grpc-message").map_or(&[][..], |text| text.as_bytes());
    Some(Err(Status::new(code, percent_decode(text).decode_utf8_lossy().into_owned())))
}
