//! Finds the position of a watcher in an encoded `WatchResponse`.
//!
//! A response can be as large as the store, and then passes in pieces. So the scanner takes any
//! pieces, keeps none, and skips keys and values.

use std::cell::RefCell;
use std::rc::Rc;

use prost::encoding::WireType;
use rpc::api::payload::{FRAME_LEN, NextPiece, Payload, Pieces};

const HEADER: u64 = 1;
const EVENTS: u64 = 11;
const EVENT_KV: u64 = 2;

/// The numbers and flags of a response.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) cluster_id: u64,
    /// The header's. It is ahead of the events while a watcher reads history.
    pub(super) revision: i64,
    pub(super) watch_id: i64,
    pub(super) is_created: bool,
    pub(super) is_canceled: bool,
    pub(super) compact_revision: i64,
    pub(super) is_fragment: bool,
    /// The revision of the last event.
    pub(super) last_event: Option<i64>,
}

/// Reads one framed response.
#[derive(Debug, Default)]
pub(super) struct Scanner {
    pub(super) summary: Summary,
    /// Bytes that have been scanned.
    offset: usize,
    /// The end of the field that is being skipped.
    skip_to: usize,
    /// The numbers and the ends of the `depth` fields that contain the next byte.
    path: [u64; 2],
    ends: [usize; 2],
    depth: usize,
    /// The key of the field whose value or length comes next.
    key: Option<u64>,
    varint: u64,
    varint_bits: u32,
}

/// A payload that is scanned while it is sent.
#[derive(Debug)]
pub(super) struct Scanned {
    pub(super) payload: Payload,
    pub(super) scanner: Rc<RefCell<Scanner>>,
}

impl Summary {
    pub(super) fn of(framed: &[u8]) -> Self {
        let mut scanner = Scanner::default();
        scanner.scan(framed);
        scanner.summary
    }
}

impl Scanner {
    fn scan(&mut self, mut piece: &[u8]) {
        loop {
            let skipped = self.skip_to.max(FRAME_LEN).saturating_sub(self.offset).min(piece.len());
            self.offset += skipped;
            let Some((byte, rest)) = piece[skipped..].split_first() else { return };
            piece = rest;
            while self.depth > 0 && self.offset >= self.ends[self.depth - 1] {
                self.depth -= 1;
            }
            self.offset += 1;
            self.varint |= u64::from(byte & 0x7f).unbounded_shl(self.varint_bits);
            self.varint_bits = self.varint_bits.saturating_add(7);
            if byte & 0x80 == 0 {
                self.varint_bits = 0;
                let varint = std::mem::take(&mut self.varint);
                self.take_varint(varint);
            }
        }
    }

    fn take_varint(&mut self, varint: u64) {
        match self.key.take() {
            None if varint & 7 == WireType::SixtyFourBit as u64 => self.skip_to = self.offset + 8,
            None if varint & 7 == WireType::ThirtyTwoBit as u64 => self.skip_to = self.offset + 4,
            None => self.key = Some(varint),
            Some(key) if key & 7 == WireType::Varint as u64 => self.take_number(key >> 3, varint),
            Some(key) => self.enter_or_skip(key >> 3, varint),
        }
    }

    fn enter_or_skip(&mut self, field: u64, len: u64) {
        let end = self.offset.saturating_add(usize::try_from(len).unwrap_or(usize::MAX));
        if let ([], HEADER | EVENTS) | ([EVENTS], EVENT_KV) = (&self.path[..self.depth], field) {
            self.path[self.depth] = field;
            self.ends[self.depth] = end;
            self.depth += 1;
        } else {
            self.skip_to = end;
        }
    }

    fn take_number(&mut self, field: u64, value: u64) {
        let summary = &mut self.summary;
        match (&self.path[..self.depth], field) {
            ([HEADER], 1) => summary.cluster_id = value,
            ([HEADER], 3) => summary.revision = value.cast_signed(),
            ([], 2) => summary.watch_id = value.cast_signed(),
            ([], 3) => summary.is_created = value != 0,
            ([], 4) => summary.is_canceled = value != 0,
            ([], 5) => summary.compact_revision = value.cast_signed(),
            ([], 7) => summary.is_fragment = value != 0,
            ([EVENTS, EVENT_KV], 3) => summary.last_event = Some(value.cast_signed()),
            _ => {}
        }
    }
}

impl Pieces for Scanned {
    fn next(&mut self) -> NextPiece<'_> {
        Box::pin(async {
            let piece = self.payload.next_piece().await?;
            Ok(piece.inspect(|piece| self.scanner.borrow_mut().scan(piece)))
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proto::etcdserverpb::{ResponseHeader, WatchResponse};
    use proto::mvccpb::{Event, KeyValue};
    use rpc::api::payload::framed;

    use super::*;

    fn event(revision: i64, value: &[u8]) -> Event {
        let record = |mod_revision| KeyValue {
            mod_revision,
            value: value.to_vec().into(),
            ..Default::default()
        };
        Event { r#type: 1, kv: Some(record(revision)), prev_kv: Some(record(revision - 1)) }
    }

    proptest! {
        #[test]
        fn any_pieces_give_the_fields_of_the_response(
            (cluster_id, revision, watch_id, compact_revision) in any::<(u64, i64, i64, i64)>(),
            (is_created, is_canceled, is_fragment) in any::<(bool, bool, bool)>(),
            events in vec((1..i64::MAX, vec(any::<u8>(), 0..200)), 0..4),
            piece_len in 1..300_usize,
        ) {
            let response = WatchResponse {
                header: Some(ResponseHeader { cluster_id, revision, member_id: 5, raft_term: 6 }),
                watch_id,
                created: is_created,
                canceled: is_canceled,
                compact_revision,
                cancel_reason: "reason".to_owned(),
                fragment: is_fragment,
                events: events.iter().map(|(revision, value)| event(*revision, value)).collect(),
            };
            let mut scanner = Scanner::default();
            for piece in framed(&response).chunks(piece_len) {
                scanner.scan(piece);
            }
            let last_event = events.last().map(|(revision, _)| *revision);
            prop_assert_eq!(scanner.summary, Summary {
                cluster_id, revision, watch_id, is_created, is_canceled, compact_revision,
                is_fragment, last_event,
            });
        }

        #[test]
        fn no_bytes_cause_a_panic(bytes in vec(any::<u8>(), 0..200)) {
            Summary::of(&bytes);
        }
    }
}
