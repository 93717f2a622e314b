//! Responses on a watch stream, and their encoding as `etcdserverpb.WatchResponse`.
//!
//! Records are shared by all watchers and copied at most once, into the output buffer.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::BufMut;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

use super::LongEvents;
use crate::Record;
use crate::mvcc::record::KeyValue;

const HEADER: u32 = 1;
const WATCH_ID: u32 = 2;
const CREATED: u32 = 3;
const CANCELED: u32 = 4;
const COMPACT_REVISION: u32 = 5;
const CANCEL_REASON: u32 = 6;
const FRAGMENT: u32 = 7;
const EVENTS: u32 = 11;

const EVENT_TYPE: u32 = 1;
const EVENT_KV: u32 = 2;
const EVENT_PREV_KV: u32 = 3;

/// The watch id in refusals, and in progress responses for all watchers.
pub const NO_WATCH: i64 = -1;

/// Why a watcher is not created. The text is the response's `cancel_reason`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The start revision is negative.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The range ends before it begins.
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    /// The id is in use on the stream.
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
    /// The caller lacks the permission. The service checks that before it calls the hub.
    #[error("{0}")]
    Denied(Cow<'static, str>),
}

/// The content of an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// The watcher was created; its events follow.
    Created,
    /// The watcher was not created.
    Refused(Refused),
    /// The client has canceled the watcher. No more events follow.
    Canceled,
    /// The watcher was canceled because the events that it needs are compacted.
    Compacted {
        /// The compacted revision.
        revision: i64,
    },
    /// All events up to the header's revision have been delivered.
    Progress,
    /// Events. Not empty.
    Events(Events),
    /// The events of one revision, which have to be read while they are sent.
    Long(Arc<LongEvents>),
}

/// The events of an answer: in most cases one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Events {
    /// One event.
    One(Delivered),
    /// Several events, in revision order.
    Many(Vec<Delivered>),
}

/// An event for one watcher.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivered {
    /// Whether the key was deleted.
    pub is_delete: bool,
    /// The encoded `mvccpb.KeyValue`.
    pub record: Record,
    /// The encoded previous one, if requested.
    pub previous: Option<Record>,
}

/// A message on a watch stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// The watcher, or [`NO_WATCH`].
    pub watch_id: i64,
    /// `header.revision`.
    pub revision: i64,
    /// Whether the watcher accepts a split message.
    pub may_fragment: bool,
    /// The content.
    pub body: Body,
}

/// The fields of a response header that the hub does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// The cluster.
    pub cluster_id: u64,
    /// The answering member.
    pub member_id: u64,
    /// Its term.
    pub raft_term: u64,
}

/// One `WatchResponse`: an answer, or a part of a large one.
#[derive(Debug, Clone, Copy)]
pub struct Part<'a> {
    answer: &'a Answer,
    header: &'a Header,
    events: &'a [Delivered],
    /// Whether more parts follow.
    fragment: bool,
}

impl Events {
    /// Returns the events in order.
    pub fn as_slice(&self) -> &[Delivered] {
        match self {
            Self::One(event) => std::slice::from_ref(event),
            Self::Many(events) => events,
        }
    }

    /// Keeps the first `count` events; `None` if that leaves nothing.
    pub(super) fn first(mut self, count: usize) -> Option<Self> {
        if let Self::Many(events) = &mut self {
            events.truncate(count);
        }
        (count > 0).then_some(self)
    }

    /// Adds an event to those that a watcher already gets, if there are any.
    pub(super) fn with(events: Option<Self>, event: Delivered) -> Self {
        match events {
            None => Self::One(event),
            Some(Self::One(first)) => Self::Many(vec![first, event]),
            Some(Self::Many(mut events)) => {
                events.push(event);
                Self::Many(events)
            }
        }
    }
}

impl Delivered {
    /// Returns the key, which is empty in a damaged record.
    pub fn key(&self) -> &[u8] {
        KeyValue::decode(&self.record).map_or(&[], |record| record.key)
    }

    /// Returns the size in memory.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.record.len() + self.previous.as_ref().map_or(0, Record::len)
    }

    /// Returns the length of the encoded `mvccpb.Event`.
    fn event_len(&self) -> usize {
        self.event_len_with(self.previous.as_ref().map(Record::len))
    }

    fn event_len_with(&self, previous_len: Option<usize>) -> usize {
        let kind = if self.is_delete { 1 + key_len(EVENT_TYPE) } else { 0 };
        let previous = previous_len.map_or(0, |len| field_len(EVENT_PREV_KV, len));
        kind + field_len(EVENT_KV, self.record.len()) + previous
    }

    /// Returns what [`Self::encode`] writes.
    pub fn encoded_len(&self) -> usize {
        field_len(EVENTS, self.event_len())
    }

    /// Returns what [`Self::encode`] would write with a previous record of that length.
    pub(super) fn encoded_len_with(&self, previous_len: Option<usize>) -> usize {
        field_len(EVENTS, self.event_len_with(previous_len))
    }

    /// Encodes the event as a field of a `WatchResponse`; `put_record` adds its records.
    pub fn encode<B: BufMut>(&self, out: &mut B, mut put_record: impl FnMut(&Record, &mut B)) {
        put_field(EVENTS, self.event_len(), out);
        if self.is_delete {
            put_number(EVENT_TYPE, 1, out);
        }
        put_field(EVENT_KV, self.record.len(), out);
        put_record(&self.record, out);
        if let Some(previous) = &self.previous {
            put_field(EVENT_PREV_KV, previous.len(), out);
            put_record(previous, out);
        }
    }
}

impl Answer {
    /// Leaves out some events; `None` if that leaves nothing.
    pub fn without(self, is_left_out: impl Fn(&Delivered) -> bool) -> Option<Self> {
        let kept: Vec<_> =
            self.events().iter().filter(|event| !is_left_out(event)).cloned().collect();
        (!kept.is_empty()).then(|| Self { body: Body::Events(Events::Many(kept)), ..self })
    }

    /// Returns the events, if it has any.
    pub fn events(&self) -> &[Delivered] {
        if let Body::Events(events) = &self.body { events.as_slice() } else { &[] }
    }

    /// Returns the size in the queue.
    pub(super) fn bytes(&self) -> usize {
        let content = match &self.body {
            Body::Long(_) => size_of::<LongEvents>(),
            _ => self.events().iter().map(Delivered::bytes).sum(),
        };
        size_of::<Self>() + content
    }

    /// Returns the whole answer as one message.
    pub fn whole<'a>(&'a self, header: &'a Header) -> Part<'a> {
        Part { answer: self, header, events: self.events(), fragment: false }
    }

    /// Returns a message with some `events` of a [`Body::Long`]; `fragment` says that more follow.
    pub fn part<'a>(
        &'a self,
        header: &'a Header,
        events: &'a [Delivered],
        fragment: bool,
    ) -> Part<'a> {
        Part { answer: self, header, events, fragment }
    }

    /// Splits an answer that is not below `bytes_max`, if the watcher accepts that, into messages
    /// below it. A single event is never split.
    pub fn parts<'a>(
        &'a self,
        header: &'a Header,
        bytes_max: usize,
    ) -> impl Iterator<Item = Part<'a>> {
        let whole = self.whole(header);
        let splits =
            self.may_fragment && whole.events.len() >= 2 && whole.encoded_len() >= bytes_max;
        let mut rest = Some(whole);
        std::iter::from_fn(move || {
            let whole = rest.take()?;
            if !splits {
                return Some(whole);
            }
            let (part, others) = whole.split(bytes_max);
            rest = others;
            Some(part)
        })
    }
}

impl Part<'_> {
    /// Splits off as many events as fit, at least one.
    fn split(self, bytes_max: usize) -> (Self, Option<Self>) {
        let mut len = Self { events: &[], fragment: true, ..self }.encoded_len();
        let fitting = self.events.iter().take_while(|event| {
            len += event.encoded_len();
            len < bytes_max
        });
        let (events, others) = self.events.split_at(fitting.count().max(1));
        let rest = Self { events: others, ..self };
        let fragment = !others.is_empty();
        (Self { events, fragment, ..self }, fragment.then_some(rest))
    }

    /// Returns the length of the encoded `WatchResponse`.
    pub fn encoded_len(&self) -> usize {
        let (created, canceled, compacted) = self.flags();
        field_len(HEADER, self.header_len())
            + number_len(WATCH_ID, self.answer.watch_id.cast_unsigned())
            + number_len(CREATED, created.into())
            + number_len(CANCELED, canceled.into())
            + number_len(COMPACT_REVISION, compacted)
            + self.reason().map_or(0, |reason| field_len(CANCEL_REASON, reason.len()))
            + number_len(FRAGMENT, self.fragment.into())
            + self.events.iter().map(Delivered::encoded_len).sum::<usize>()
    }

    /// Encodes the `WatchResponse`.
    pub fn encode(&self, out: &mut impl BufMut) {
        for event in self.encode_head(out) {
            event.encode(out, |record, out| out.put_slice(record));
        }
    }

    /// Encodes what precedes the events, and returns them.
    pub fn encode_head(&self, out: &mut impl BufMut) -> &[Delivered] {
        put_field(HEADER, self.header_len(), out);
        put_number(1, self.header.cluster_id, out);
        put_number(2, self.header.member_id, out);
        put_number(3, self.answer.revision.cast_unsigned(), out);
        put_number(4, self.header.raft_term, out);
        let (created, canceled, compacted) = self.flags();
        put_number(WATCH_ID, self.answer.watch_id.cast_unsigned(), out);
        put_number(CREATED, created.into(), out);
        put_number(CANCELED, canceled.into(), out);
        put_number(COMPACT_REVISION, compacted, out);
        if let Some(reason) = self.reason() {
            put_field(CANCEL_REASON, reason.len(), out);
            out.put_slice(reason.as_bytes());
        }
        put_number(FRAGMENT, self.fragment.into(), out);
        self.events
    }

    fn header_len(&self) -> usize {
        number_len(1, self.header.cluster_id)
            + number_len(2, self.header.member_id)
            + number_len(3, self.answer.revision.cast_unsigned())
            + number_len(4, self.header.raft_term)
    }

    /// Returns whether created, whether canceled, and the compacted revision.
    fn flags(&self) -> (bool, bool, u64) {
        match &self.answer.body {
            Body::Created => (true, false, 0),
            Body::Refused(_) => (true, true, 0),
            Body::Canceled => (false, true, 0),
            Body::Compacted { revision } => (false, true, revision.cast_unsigned()),
            Body::Progress | Body::Events(_) | Body::Long(_) => (false, false, 0),
        }
    }

    fn reason(&self) -> Option<String> {
        match &self.answer.body {
            Body::Refused(refused) => Some(refused.to_string()),
            _ => None,
        }
    }
}

fn field_len(tag: u32, len: usize) -> usize {
    key_len(tag) + encoded_len_varint(len as u64) + len
}

fn put_field(tag: u32, len: usize, out: &mut impl BufMut) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(len as u64, out);
}

fn number_len(tag: u32, value: u64) -> usize {
    if value == 0 { 0 } else { key_len(tag) + encoded_len_varint(value) }
}

fn put_number(tag: u32, value: u64, out: &mut impl BufMut) {
    if value != 0 {
        encode_key(tag, WireType::Varint, out);
        encode_varint(value, out);
    }
}
