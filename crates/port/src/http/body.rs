//! Response and request bodies that do not depend on the HTTP version.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::{fmt, io};

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, Stream};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use rpc::api::errors;
use rpc::api::status::{Code, Status};
use tokio::sync::mpsc;

use crate::http::partial_request::PartialRequest;

/// The body of a response.
pub enum ResponseBody {
    /// Complete; `None` after it was read.
    Whole(Option<Bytes>),
    /// Produced piece by piece, as fast as the client reads. Dropped when the client is gone.
    Stream(Pin<Box<dyn Stream<Item = Result<Bytes, Aborted>>>>),
}

impl fmt::Debug for ResponseBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResponseBody").field("size", &self.size_hint()).finish()
    }
}

/// The rest of a response cannot be produced. Breaks the connection or stream, so that the client does not take a part for the
/// whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the response was aborted")]
pub struct Aborted;

impl From<Bytes> for ResponseBody {
    fn from(bytes: Bytes) -> Self {
        Self::Whole((!bytes.is_empty()).then_some(bytes))
    }
}

/// Pieces from another task or thread. The body ends when the sender is dropped.
impl From<mpsc::Receiver<Result<Bytes, Aborted>>> for ResponseBody {
    fn from(mut pieces: mpsc::Receiver<Result<Bytes, Aborted>>) -> Self {
        Self::Stream(Box::pin(stream::poll_fn(move |context| pieces.poll_recv(context))))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Aborted;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Aborted>>> {
        let next = match &mut *self {
            Self::Whole(bytes) => Poll::Ready(bytes.take().map(Ok)),
            Self::Stream(pieces) => pieces.as_mut().poll_next(cx),
        };
        next.map(|bytes| bytes.map(|bytes| bytes.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Whole(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, Bytes::len) as u64),
            Self::Stream(_) => SizeHint::default(),
        }
    }
}

/// A request body: chunks as they arrive.
#[derive(Debug)]
pub struct RequestBody {
    chunks: UnsyncBoxBody<Bytes, io::Error>,
    /// Whether the body is read to its end when it is dropped.
    is_skipped: bool,
}

/// The longest body that is skipped, as in Go.
const SKIPPED_BYTES_MAX: u64 = 256 << 10;
/// A body that never comes must not hold up a stop.
const SKIP_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(1);

impl Drop for RequestBody {
    fn drop(&mut self) {
        if self.is_skipped
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let mut chunks = std::mem::take(&mut self.chunks);
            let skip = async move { while let Some(Ok(_)) = chunks.frame().await {} };
            runtime.spawn(async { tokio::time::timeout(SKIP_TIME_MAX, skip).await });
        }
    }
}

impl RequestBody {
    /// Wraps the body of a request of any HTTP version.
    pub fn new<B>(body: B) -> Self
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        Self { chunks: body.map_err(io::Error::other).boxed_unsync(), is_skipped: false }
    }

    /// Wraps the body of a request of HTTP/1.1, and skips a short one that nobody begins to read.
    ///
    /// Otherwise the connection would end without notice after a response such as 404, and fail
    /// the next request of a client that tries `/v3alpha` and then `/v3`.
    pub(super) fn of_http1(head: &http::request::Parts, body: hyper::body::Incoming) -> Self {
        let is_short = matches!(body.size_hint().exact(), Some(1..=SKIPPED_BYTES_MAX));
        let mut body = Self::new(body);
        // Such a client sends no body after a refusal.
        body.is_skipped = is_short && !head.headers.contains_key(http::header::EXPECT);
        body
    }

    /// Waits for the next chunk; `None` at the end. Cancel-safe.
    pub async fn next(&mut self) -> Option<io::Result<Bytes>> {
        self.is_skipped = false;
        loop {
            match self.chunks.frame().await? {
                // Trailers are ignored.
                Ok(frame) => {
                    if let Ok(data) = frame.into_data() {
                        return Some(Ok(data));
                    }
                }
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Collects the whole body. Fails if it is longer than `bytes_max`, does not arrive in time, or finds no memory.
    pub async fn collect(
        mut self,
        bytes_max: usize,
        partial: &mut PartialRequest,
    ) -> Result<Bytes, Status> {
        let mut all = BytesMut::new();
        while all.len() <= bytes_max {
            partial.hold(&all)?;
            match partial.more(self.next()).await? {
                Some(Ok(chunk)) if all.is_empty() => all = chunk.into(),
                Some(Ok(chunk)) => all.extend_from_slice(&chunk),
                Some(Err(_broken)) => return Err(errors::CANCELED),
                None => return Ok(all.freeze()),
            }
        }
        Err(too_long(bytes_max))
    }
}

/// Returns the error of a body that is longer than `bytes_max`.
pub fn too_long(bytes_max: usize) -> Status {
    let text = format!("grpc: received message larger than max ({bytes_max} bytes of JSON)");
    Status::new(Code::ResourceExhausted, text)
}
