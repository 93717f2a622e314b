//! gRPC messages on an HTTP/2 stream: a five-byte prefix, then the message (gRPC over HTTP/2 specification).

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use bytes::{Buf, Bytes, BytesMut};
use h2::{Reason, SendStream};
use rpc::api::errors;
use rpc::api::payload::{FRAME_LEN, PIECE_BYTES, Payload};
use rpc::api::status::{Code, Status};
use rpc::api::streams::{Disconnected, RequestStream, ResponseStream};
use rpc::budget::Reservation;

use super::body::{Body, FIRST_WINDOW_BYTES};
use super::encoding::{Decompression, Encoding};
use super::output::{Output, Piece};
use crate::http::connection::Connection;
use crate::http::large_writes::LargeWrite;
use crate::http::partial_request::PartialRequest;
use crate::http::unread::UnreadTimer;

/// Reads messages from a request body.
#[derive(Debug)]
pub struct MessageReader {
    body: Body,
    /// Data that has arrived and was not consumed: at most one message and one DATA frame.
    buffer: BytesMut,
    encoding: Encoding,
    /// The message that is being decompressed, and its place in the queue for that.
    decompression: Option<Box<(Decompression, Option<Reservation>)>>,
    message_bytes_max: usize,
    /// The reservation for an incomplete message.
    partial: PartialRequest,
    ended: bool,
}

impl MessageReader {
    /// Creates a reader of `body`, whose messages may be compressed with `encoding`. Longer messages than
    /// `message_bytes_max` are refused.
    pub fn new(
        body: Body,
        encoding: Encoding,
        message_bytes_max: usize,
        connection: Connection,
    ) -> Self {
        Self {
            body,
            buffer: BytesMut::new(),
            encoding,
            decompression: None,
            message_bytes_max,
            partial: PartialRequest::new(connection),
            ended: false,
        }
    }

    /// Reads the only message of a unary or server-streaming request. The client of a large write may have to wait.
    pub async fn only_message(
        &mut self,
        is_write: bool,
    ) -> Result<(Bytes, Option<Box<LargeWrite>>), Status> {
        if is_write {
            self.body.withhold_window();
        }
        if let Some(message) = self.whole_frame_message().await? {
            return Ok((message, None));
        }
        let mut large = if is_write { Box::pin(self.let_write_in()).await? } else { None };
        let message = (&mut *self).message().await?;
        // It shares its memory with the message, and would keep it until the end of the call.
        self.buffer = BytesMut::new();
        // As in grpc-go, for a body without a message.
        let message = message.ok_or(Status::fixed(Code::Unknown, "EOF"))?;
        // A compressed message may turn out to be small.
        large.take_if(|_| message.len() <= FIRST_WINDOW_BYTES as usize - FRAME_LEN);
        if let Some(large) = &mut large {
            large.arrived(message.len())?;
        }
        Ok((message, large))
    }

    /// If the message may exceed the stream's first window, waits until the connection has room for it, and then opens
    /// the window.
    async fn let_write_in(&mut self) -> Result<Option<Box<LargeWrite>>, Status> {
        let (flag, len) = loop {
            if let Some(frame) = frame_of(&self.buffer) {
                break frame;
            }
            self.hold_partial()?;
            let Some(data) = self.data().await? else { return Ok(None) };
            self.buffer.extend_from_slice(&data);
        };
        let is_compressed = check_frame(flag, len, self.message_bytes_max)?;
        // The original size of a compressed message is known only after decompression.
        let bytes_max = if is_compressed { self.message_bytes_max } else { len };
        if FRAME_LEN + bytes_max <= FIRST_WINDOW_BYTES as usize {
            return Ok(None);
        }
        let mut room = pin!(LargeWrite::begin(self.partial.connection().clone(), bytes_max));
        let large = loop {
            self.hold_partial()?;
            // The first window is read meanwhile, or it would use up the window of the connection.
            tokio::select! {
                biased;
                large = &mut room => break large,
                status = poll_fn(|context| self.partial.poll_canceled(context)) => return Err(status),
                data = self.body.data(), if !self.ended => match data {
                    Some(Ok(data)) => self.buffer.extend_from_slice(&data),
                    Some(Err(_reset)) => return Err(errors::CANCELED),
                    None => self.ended = true,
                },
            }
        };
        // The time that the client has waited does not count against it.
        self.partial.finish();
        self.body.open_window(len);
        Ok(Some(Box::new(large)))
    }

    /// The common case, without a copy: one DATA frame with exactly one message.
    async fn whole_frame_message(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(mut data) = self.data().await? else { return Ok(None) };
        if let Some((0, len)) = frame_of(&data)
            && data.len() == FRAME_LEN + len
            && len <= self.message_bytes_max
        {
            data.advance(FRAME_LEN);
            return Ok(Some(data));
        }
        self.buffer.extend_from_slice(&data);
        Ok(None)
    }

    /// Waits for the next DATA frame.
    async fn data(&mut self) -> Result<Option<Bytes>, Status> {
        if self.ended {
            return Ok(None);
        }
        let mut data = pin!(self.body.data());
        let data = poll_fn(|context| match data.as_mut().poll(context) {
            Poll::Ready(data) => Poll::Ready(Ok(data)),
            Poll::Pending => self.partial.poll_ended(context).map(Err),
        });
        match data.await? {
            Some(Ok(data)) => Ok(Some(data)),
            Some(Err(_reset)) => Err(errors::CANCELED),
            None => {
                self.ended = true;
                Ok(None)
            }
        }
    }

    fn take_buffered(&mut self) -> Result<Option<Bytes>, Status> {
        let Some((flag, len)) = frame_of(&self.buffer) else { return Ok(None) };
        let is_compressed = check_frame(flag, len, self.message_bytes_max)?;
        if self.buffer.len() < FRAME_LEN + len {
            return Ok(None);
        }
        self.buffer.advance(FRAME_LEN);
        let message = self.buffer.split_to(len).freeze();
        if is_compressed {
            let decompression = self.encoding.decompress(message, self.message_bytes_max)?;
            self.decompression = Some(Box::new((decompression, None)));
            return Ok(None);
        }
        Ok(Some(message))
    }

    /// Decompresses a message in steps, so that other requests are served in between.
    async fn decompressed(&mut self) -> Result<Option<Bytes>, Status> {
        while let Some((decompression, turn)) = self.decompression.as_deref_mut() {
            let bytes = self.buffer.len() + decompression.memory_bytes();
            self.partial.hold_bytes(bytes, bytes)?;
            if turn.is_none() {
                *turn = self.partial.connection().decompressions().reserve(1).await;
            }
            if let Some(message) = decompression.step()? {
                self.decompression = None;
                return Ok(Some(message));
            }
            tokio::task::yield_now().await;
        }
        Ok(None)
    }

    /// Reserves memory for an incomplete message.
    fn hold_partial(&mut self) -> Result<(), Status> {
        if !self.buffer.is_empty() {
            return self.partial.hold(&self.buffer);
        }
        self.partial.finish();
        // Even without capacity it would keep the memory of the last message.
        self.buffer = BytesMut::new();
        Ok(())
    }
}

// For a reference, because each future that takes the reader itself keeps space for it.
impl RequestStream for &mut MessageReader {
    async fn message(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            let message = match &self.decompression {
                // Boxed because it is rare, so that it does not enlarge the future of every call.
                Some(_) => Box::pin(self.decompressed()).await?,
                None => self.take_buffered()?,
            };
            if message.is_some() {
                self.partial.finish();
                return Ok(message);
            }
            if self.decompression.is_some() {
                continue;
            }
            self.hold_partial()?;
            match self.data().await? {
                Some(data) => self.buffer.extend_from_slice(&data),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(Status::fixed(Code::Internal, "unexpected EOF")),
            }
        }
    }
}

/// Returns the flag and length of the first message in `data`, if its prefix is complete.
fn frame_of(data: &[u8]) -> Option<(u8, usize)> {
    let (frame, _) = data.split_first_chunk::<FRAME_LEN>()?;
    let [flag, a, b, c, d] = *frame;
    Some((flag, u32::from_be_bytes([a, b, c, d]) as usize))
}

/// Returns whether the message is compressed.
fn check_frame(flag: u8, len: usize, max: usize) -> Result<bool, Status> {
    if flag > 1 {
        let text = format!("grpc: received unexpected payload format {flag}");
        return Err(Status::new(Code::Internal, text));
    }
    if len > max {
        return Err(errors::message_too_large(len, max));
    }
    Ok(flag == 1)
}

/// Why a message was not sent completely.
#[derive(Debug)]
pub enum Ended {
    /// The client is gone.
    Disconnected,
    /// The rest could not be produced.
    Unfinished(Status),
}

/// Writes messages to a response body.
#[derive(Debug)]
pub struct MessageWriter {
    stream: SendStream<Piece>,
    output: Output,
    /// `None` if the stream holds none of the memory for responses.
    unread: Option<Box<UnreadTimer>>,
    is_cut: bool,
}

/// Messages up to this size are passed to the library without waiting for the client's window. They fit the initial
/// window of clients, and each stream can have at most one such message in the connection's send buffer.
const UNPACED_BYTES_MAX: usize = 16 << 10;

impl MessageWriter {
    /// Creates a writer to `stream`, whose headers were sent.
    pub fn new(stream: SendStream<Piece>, output: Output) -> Self {
        Self { stream, output, unread: None, is_cut: false }
    }

    /// From now on, ends the stream if the client stops reading while its memory is needed.
    pub fn end_when_unread(&mut self) {
        self.unread.get_or_insert_with(|| Box::new(self.output.unread_timer()));
    }

    fn send_data(&mut self, data: Bytes) -> Result<(), Disconnected> {
        self.stream.send_data(self.output.piece(data), false).map_err(|_closed| Disconnected)
    }

    /// Sends the only message of a unary response.
    pub async fn send_only(&mut self, mut payload: Payload) -> Result<(), Ended> {
        while let Some(piece) = payload.next_piece().await.map_err(Ended::Unfinished)? {
            if piece.len() <= UNPACED_BYTES_MAX {
                self.send_data(piece).map_err(|Disconnected| Ended::Disconnected)?;
            } else {
                self.end_when_unread();
                self.send_paced(piece).await.map_err(|Disconnected| Ended::Disconnected)?;
            }
        }
        Ok(())
    }

    /// Sends `piece` as the client opens its window.
    fn send_paced(&mut self, mut piece: Bytes) -> impl Future<Output = Result<(), Disconnected>> {
        poll_fn(move |context| {
            let Self { output, stream, unread, .. } = &mut *self;
            output.poll_send(context, stream, &mut piece, unread.as_deref_mut())
        })
    }

    /// Returns whether the rest of a message of a stream could not be produced.
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Resets the stream with `REFUSED_STREAM`, after which clients may repeat the call.
    pub fn refuse(mut self) {
        self.stream.send_reset(Reason::REFUSED_STREAM);
    }

    /// Ends the call with trailers.
    pub fn finish(mut self, trailers: http::HeaderMap) {
        // Fails if the client is gone.
        drop(self.stream.send_trailers(trailers));
    }
}

impl ResponseStream for MessageWriter {
    async fn send(&mut self, mut payload: Payload) -> Result<(), Disconnected> {
        // Messages of streams are complete. One that cannot be sent ends the stream, so that the client notices the
        // loss.
        loop {
            match payload.next_piece().await {
                Ok(Some(piece)) => self.send_paced(piece).await?,
                Ok(None) => return Ok(()),
                Err(_status) => {
                    self.is_cut = true;
                    return Err(Disconnected);
                }
            }
        }
    }

    async fn send_all(&mut self, payloads: &mut Vec<Payload>) -> Result<(), Disconnected> {
        if let [_only] = &payloads[..]
            && let Some(payload) = payloads.pop()
        {
            return self.send(payload).await;
        }
        let short = payloads.iter().map(Payload::message_len).filter(|len| *len <= PIECE_BYTES);
        let mut joined = BytesMut::with_capacity(short.map(|len| FRAME_LEN + len).sum());
        for mut payload in payloads.drain(..) {
            if payload.message_len() > PIECE_BYTES {
                self.send_paced(joined.split().freeze()).await?;
                self.send(payload).await?;
                continue;
            }
            while let Some(piece) = payload.next_piece().await.map_err(|_status| Disconnected)? {
                joined.extend_from_slice(&piece);
            }
        }
        self.send_paced(joined.freeze()).await
    }

    async fn gone(&mut self) {
        poll_fn(|context| match self.stream.poll_reset(context) {
            Poll::Ready(_) => Poll::Ready(()),
            Poll::Pending => Poll::Pending,
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_refused_as_grpc_go_does() {
        assert_eq!(check_frame(0, 10, 10), Ok(false));
        let status = check_frame(0, 11, 10).expect_err("too large");
        assert_eq!(status.code, Code::ResourceExhausted);
        assert_eq!(status.message, "grpc: received message larger than max (11 vs. 10)");
        assert_eq!(check_frame(1, 10, 10), Ok(true));
        assert_eq!(check_frame(7, 1, 10).expect_err("unknown flag").code, Code::Internal);
    }
}
