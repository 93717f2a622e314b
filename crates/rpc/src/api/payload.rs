//! An encoded response message on its way to a transport.
//!
//! A payload begins with the five bytes that frame a gRPC message (flag 0, length in big endian), so that small responses
//! are sent as one buffer; the JSON gateway skips them. Large ones are produced piece by piece, only as fast as the client
//! reads them.

use std::fmt::Debug;
use std::pin::Pin;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

use crate::api::errors;
use crate::api::status::Status;
use crate::budget::{Budget, FREE_BYTES, Reservation};

/// Bytes of the frame that precedes a message.
pub const FRAME_LEN: usize = 5;

/// Longest message that is sent, as in grpc-go. A longer response becomes an error.
pub const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// Approximate size of the pieces of a large response.
pub const PIECE_BYTES: usize = 64 << 10;

/// A framed message, whole or in pieces.
#[derive(Debug)]
pub struct Payload {
    source: Source,
    message_len: usize,
}

#[derive(Debug)]
enum Source {
    Whole(Option<Bytes>),
    Pieces(Box<dyn Pieces>),
}

/// Produces a framed message piece by piece.
pub trait Pieces: Debug {
    /// Returns the next bytes, about [`PIECE_BYTES`] of them, or `None` at the end. After a failure the message is incomplete.
    fn next(&mut self) -> NextPiece<'_>;
}

/// Pieces that wait for nothing.
#[derive(Debug)]
struct ReadyPieces<P>(P);

impl<P: Iterator<Item = Bytes> + Debug> Pieces for ReadyPieces<P> {
    fn next(&mut self) -> NextPiece<'_> {
        Box::pin(std::future::ready(Ok(self.0.next())))
    }
}

/// The future of [`Pieces::next`].
pub type NextPiece<'a> = Pin<Box<dyn Future<Output = Result<Option<Bytes>, Status>> + 'a>>;

impl Payload {
    /// Encodes `message`.
    pub fn of(message: &impl Message) -> Self {
        Self::build(message.encoded_len(), |buffer| {
            message.encode(buffer).expect("a growable buffer takes all")
        })
    }

    /// Takes a message that [`framed`] has encoded.
    pub fn framed(message: Bytes) -> Self {
        let message_len = message.len() - FRAME_LEN;
        Self { source: Source::Whole(Some(message)), message_len }
    }

    /// Frames a message of exactly `len` bytes that `encode` writes.
    pub fn build(len: usize, encode: impl FnOnce(&mut BytesMut)) -> Self {
        if len > MESSAGE_BYTES_MAX {
            return Self { source: Source::Whole(None), message_len: len };
        }
        let mut buffer = BytesMut::with_capacity(FRAME_LEN + len);
        put_frame(&mut buffer, len);
        encode(&mut buffer);
        debug_assert_eq!(buffer.len(), FRAME_LEN + len, "the announced length is kept");
        Self { source: Source::Whole(Some(buffer.freeze())), message_len: len }
    }

    /// Encodes a message of `len` bytes `whole` if it is small, and otherwise as the client reads it. `pieces` gets the frame.
    pub fn whole_or_pieces<P: Iterator<Item = Bytes> + Debug + 'static>(
        len: usize,
        whole: impl FnOnce(&mut BytesMut),
        pieces: impl FnOnce(BytesMut) -> P,
    ) -> Self {
        if len <= PIECE_BYTES {
            return Self::build(len, whole);
        }
        let mut frame = BytesMut::new();
        put_frame(&mut frame, len);
        Self::pieces(len, Box::new(ReadyPieces(pieces(frame))))
    }

    /// Takes a framed message of `message_len` bytes that is produced in pieces.
    pub fn pieces(message_len: usize, pieces: Box<dyn Pieces>) -> Self {
        Self { source: Source::Pieces(pieces), message_len }
    }

    /// Reserves memory for a large message until it is sent, if `budget` allows it. For responses of requests that have been
    /// executed and can no longer be refused.
    pub fn counted_if_free(mut self, budget: &Budget) -> Self {
        let len = match &self.source {
            Source::Whole(Some(bytes)) if bytes.len() > FREE_BYTES => bytes.len(),
            Source::Whole(_) | Source::Pieces(_) => return self,
        };
        if let Some(held) = budget.try_reserve(len) {
            self.tie(held);
        }
        self
    }

    /// Keeps the reservation under which a whole message was built until it is sent, as far as the message needs it.
    pub fn holding(mut self, held: Option<Reservation>) -> Self {
        if let Some(mut held) = held {
            held.shrink_to(self.message_len);
            self.tie(held);
        }
        self
    }

    /// Keeps the reservation for a whole message until it is sent.
    pub fn tie(&mut self, held: Reservation) {
        if let Source::Whole(bytes) = &mut self.source {
            *bytes = bytes.take().map(|bytes| held.tie(bytes));
        }
    }

    /// Length of the message without its frame.
    pub fn message_len(&self) -> usize {
        self.message_len
    }

    /// Returns the next bytes to send, or `None` at the end. After a failure the message is incomplete, and the call
    /// has to end.
    pub async fn next_piece(&mut self) -> Result<Option<Bytes>, Status> {
        if self.message_len > MESSAGE_BYTES_MAX {
            return Err(errors::answer_too_large(self.message_len, MESSAGE_BYTES_MAX));
        }
        match &mut self.source {
            Source::Whole(bytes) => Ok(bytes.take()),
            Source::Pieces(pieces) => pieces.next().await,
        }
    }

    /// Collects the message without its frame, for transports that cannot stream.
    pub async fn into_message(mut self) -> Result<Bytes, Status> {
        if let Source::Whole(Some(bytes)) = &self.source {
            return Ok(bytes.slice(FRAME_LEN..));
        }
        let first = self.next_piece().await?;
        let mut all = BytesMut::with_capacity(FRAME_LEN + self.message_len);
        if let Some(piece) = first {
            all.extend_from_slice(&piece);
        }
        while let Some(piece) = self.next_piece().await? {
            all.extend_from_slice(&piece);
        }
        Ok(all.freeze().slice(FRAME_LEN..))
    }
}

impl Budget {
    /// Reserves memory for a response, however long that takes. Meanwhile the transports end the
    /// responses whose clients have stopped reading. They cannot end one that waits here, so the
    /// caller must hold nothing of the budget.
    pub async fn reserve_response(&self, bytes: usize) -> Result<Reservation, Status> {
        self.reserve(bytes).await.ok_or(errors::NO_ANSWER_ROOM)
    }
}

/// Encodes `message`, which is far below the size limit, with its frame.
pub fn framed(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut buffer = BytesMut::with_capacity(FRAME_LEN + len);
    put_frame(&mut buffer, len);
    message.encode(&mut buffer).expect("a growable buffer takes all");
    buffer.freeze()
}

/// Writes the frame of a message of `len` bytes. Messages above the size limit are never sent.
pub fn put_frame(buffer: &mut BytesMut, len: usize) {
    buffer.put_u8(0);
    buffer.put_u32(u32::try_from(len).unwrap_or(u32::MAX));
}

/// Length of a length-delimited field.
#[inline]
pub fn field_len(tag: u32, len: usize) -> usize {
    key_len(tag) + encoded_len_varint(len as u64) + len
}

/// Writes the key and length of a length-delimited field whose content follows.
#[inline]
pub fn put_field(tag: u32, len: usize, buffer: &mut BytesMut) {
    encode_key(tag, WireType::LengthDelimited, buffer);
    encode_varint(len as u64, buffer);
}

/// Length of a varint field; 0 when it has the default value.
pub fn varint_field_len(tag: u32, value: u64) -> usize {
    if value == 0 { 0 } else { key_len(tag) + encoded_len_varint(value) }
}

/// Writes a varint field unless it has the default value.
pub fn put_varint_field(tag: u32, value: u64, buffer: &mut BytesMut) {
    if value != 0 {
        encode_key(tag, WireType::Varint, buffer);
        encode_varint(value, buffer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_too_long_to_be_sent_is_an_error_and_is_not_built() {
        let mut payload = Payload::build(MESSAGE_BYTES_MAX + 1, |_| unreachable!("not built"));
        let mut next = std::pin::pin!(payload.next_piece());
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let std::task::Poll::Ready(Err(status)) = next.as_mut().poll(&mut context) else {
            panic!("it fails at once");
        };
        assert_eq!(
            status.message,
            "trying to send message larger than max (2147483648 vs. 2147483647)"
        );
        let status = errors::answer_too_large(4_529_949_630, MESSAGE_BYTES_MAX);
        assert_eq!(status.message, "grpc: message too large (4529949630 bytes)");
    }
}
