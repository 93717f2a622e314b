//! A response whose records are encoded only as its client reads them.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use machine::{ReadFor, Record, Reply};
use proto::etcdserverpb::ResponseHeader;
use rpc::api::payload::{
    NextPiece, PIECE_BYTES, Payload, Pieces, field_len, put_field, put_frame, put_varint_field,
};
use rpc::api::status::Status;
use rpc::budget::Reservation;

use super::encode::{
    DELETED_RECORD, Encode as _, RECORD, RangeEnd, op_tag, put_header, put_range_end, put_record,
    sub_header, tag_of,
};
use super::pages::PageReader;

/// The records of one operation.
#[derive(Debug)]
pub(crate) struct List {
    pub(crate) read_for: ReadFor,
    /// Of the records as fields.
    pub(crate) len: usize,
    pub(crate) end: RangeEnd,
    pub(crate) records: Records,
}

/// Records that were read, and the reader of those that follow.
#[derive(Debug)]
pub(crate) struct Records {
    read: VecDeque<Record>,
    rest: Option<Box<PageReader>>,
}

impl Records {
    pub(crate) fn held(records: Vec<Record>) -> Self {
        Self { read: records.into(), rest: None }
    }

    pub(crate) fn paged(reader: PageReader) -> Self {
        Self { read: VecDeque::new(), rest: Some(Box::new(reader)) }
    }
}

/// An encoded message without its frame.
#[derive(Debug, Default)]
pub(crate) struct Message {
    parts: VecDeque<Part>,
    len: usize,
}

#[derive(Debug)]
enum Part {
    Encoded(BytesMut),
    Records { tag: u32, records: Records },
}

impl Message {
    /// Encodes a reply, with the next of `lists` for each [`Reply::Unread`] in it.
    pub(crate) fn of_reply(
        header: &ResponseHeader,
        reply: &Reply,
        lists: &mut dyn Iterator<Item = List>,
    ) -> Self {
        Self::of_operation(header, reply, lists).1
    }

    /// Also returns the reply's field number within a transaction.
    fn of_operation(
        header: &ResponseHeader,
        reply: &Reply,
        lists: &mut dyn Iterator<Item = List>,
    ) -> (u32, Self) {
        let mut message = Self::default();
        match reply {
            Reply::Unread { deleted, .. } => {
                let list = lists.next().expect("each operation with records has a list");
                return (tag_of(list.read_for), Self::of_list(Some(header), *deleted, list));
            }
            Reply::Txn(txn) => {
                message.put(|out| put_header(header, out));
                message.put(|out| put_varint_field(2, u64::from(txn.succeeded), out));
                for (revision, reply) in &txn.responses {
                    let (tag, response) = Self::of_operation(&sub_header(*revision), reply, lists);
                    message.put(|out| put_field(3, field_len(tag, response.len), out));
                    message.put_message(tag, response);
                }
            }
            _ => message.put(|out| reply.put(header, out)),
        }
        (op_tag(reply), message)
    }

    /// Encodes the response of one operation. A chunk of `RangeStream` may have no `header`.
    pub(crate) fn of_list(header: Option<&ResponseHeader>, deleted: i64, list: List) -> Self {
        let List { read_for, len, end, records } = list;
        let mut message = Self::default();
        if let Some(header) = header {
            message.put(|out| put_header(header, out));
        }
        message.put(|out| put_varint_field(2, deleted.cast_unsigned(), out));
        let tag = if read_for == ReadFor::DeleteRange { DELETED_RECORD } else { RECORD };
        message.parts.push_back(Part::Records { tag, records });
        message.len += len;
        if read_for == ReadFor::Range {
            message.put(|out| put_range_end(end, out));
        }
        message
    }

    /// Adds `message` as field `tag`.
    pub(crate) fn put_message(&mut self, tag: u32, mut message: Self) {
        self.put(|out| put_field(tag, message.len, out));
        self.parts.append(&mut message.parts);
        self.len += message.len;
    }

    fn put(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        if !matches!(self.parts.back(), Some(Part::Encoded(_))) {
            self.parts.push_back(Part::Encoded(BytesMut::new()));
        }
        let Some(Part::Encoded(out)) = self.parts.back_mut() else { unreachable!("just added") };
        let before = out.len();
        encode(out);
        self.len += out.len() - before;
    }

    /// Frames the message. `held` is the memory for its records, or for a page of them.
    pub(crate) async fn into_payload(self, held: Option<Reservation>) -> Result<Payload, Status> {
        let len = self.len;
        let mut sending = self.into_sending(held);
        // What fails at once is an error, not an incomplete message.
        let first = sending.encode_next().await?.expect("it has a frame");
        if sending.parts.is_empty() {
            return Ok(Payload::framed(first));
        }
        sending.first = Some(first);
        Ok(Payload::pieces(len, Box::new(sending)))
    }

    /// Like [`Self::into_payload`], for a message whose records are all held.
    pub(crate) fn into_pieces(self, held: Option<Reservation>) -> Payload {
        Payload::pieces(self.len, Box::new(self.into_sending(held)))
    }

    fn into_sending(self, held: Option<Reservation>) -> Sending {
        let Self { mut parts, len } = self;
        let mut frame = BytesMut::new();
        put_frame(&mut frame, len);
        parts.push_front(Part::Encoded(frame));
        let is_paged =
            |part: &&Part| matches!(part, Part::Records { records, .. } if records.rest.is_some());
        let paged = parts.iter().filter(is_paged).count();
        Sending { first: None, parts, paged, left: len, held }
    }
}

/// The rest of a message that is being sent.
#[derive(Debug)]
struct Sending {
    first: Option<Bytes>,
    parts: VecDeque<Part>,
    /// The lists whose last page is not read yet.
    paged: usize,
    /// About the bytes that are not encoded yet.
    left: usize,
    held: Option<Reservation>,
}

impl Pieces for Sending {
    fn next(&mut self) -> NextPiece<'_> {
        Box::pin(self.encode_next())
    }
}

impl Sending {
    async fn encode_next(&mut self) -> Result<Option<Bytes>, Status> {
        if self.first.is_some() || self.parts.is_empty() {
            return Ok(self.first.take());
        }
        let mut piece = BytesMut::with_capacity((self.left + 8).min(PIECE_BYTES + 4096));
        while piece.len() < PIECE_BYTES
            && let Some(part) = self.parts.front_mut()
        {
            match part {
                Part::Encoded(encoded) => piece.extend_from_slice(encoded),
                Part::Records { tag, records } => {
                    if let Some(record) = records.read.pop_front() {
                        put_record(*tag, &record, &mut piece);
                        continue;
                    }
                    if let Some(reader) = &mut records.rest {
                        let page = reader.next().await?;
                        records.read.extend(page.kvs);
                        let ended = records.rest.take_if(|_| page.end.is_some());
                        self.paged -= usize::from(ended.is_some());
                        continue;
                    }
                }
            }
            self.parts.pop_front();
        }
        self.left = self.left.saturating_sub(piece.len());
        // When all is read, each piece takes over its part of the reservation.
        let held = self.held.as_mut().filter(|_| self.paged == 0);
        Ok(Some(match held.and_then(|held| held.split(piece.len())) {
            Some(part) => part.tie(piece.freeze()),
            None => piece.freeze(),
        }))
    }
}
