//! Encodes a large watch response in pieces. It is sent from the records that all watchers share, because a copy for each of a thousand
//! streams would take a gigabyte.

use std::collections::VecDeque;
use std::fmt::Debug;

use bytes::{Bytes, BytesMut};

use super::{Delivered, Part};

/// A record of this size is sent without a copy. Smaller ones are copied into pieces of this size: one frame of HTTP/2.
const SHARED_BYTES_MIN: usize = 16 << 10;

impl Part<'_> {
    /// Returns the encoded response in pieces, the first of which begins with `buffer`.
    pub fn pieces(&self, mut buffer: BytesMut) -> impl Iterator<Item = Bytes> + Debug + use<> {
        let events = self.encode_head(&mut buffer).iter().cloned().collect();
        EventPieces { ready: VecDeque::new(), buffer, events }
    }
}

/// The rest of a response, in the order of the fields.
#[derive(Debug)]
struct EventPieces {
    ready: VecDeque<Bytes>,
    buffer: BytesMut,
    events: VecDeque<Delivered>,
}

impl Iterator for EventPieces {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let Self { ready, buffer, events } = self;
        if ready.is_empty() && !events.is_empty() {
            buffer.reserve(SHARED_BYTES_MIN + SHARED_BYTES_MIN / 2);
        }
        while ready.is_empty()
            && buffer.len() < SHARED_BYTES_MIN
            && let Some(event) = events.pop_front()
        {
            event.encode(buffer, |record, buffer| {
                if record.len() < SHARED_BYTES_MIN {
                    buffer.extend_from_slice(record);
                } else {
                    ready.extend([buffer.split().freeze(), record.clone()]);
                }
            });
        }
        let piece = ready.pop_front().unwrap_or_else(|| buffer.split().freeze());
        (!piece.is_empty()).then_some(piece)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::{Answer, Body, Events, Header};

    #[test]
    fn pieces_are_the_whole_response() {
        let record = |len| Bytes::from(vec![7; len]);
        let event = |(len, previous): (usize, Option<usize>)| Delivered {
            is_delete: len < 100,
            record: record(len),
            previous: previous.map(record),
        };
        let lengths = [(10, Some(70_000)), (9000, None), (9000, Some(9000)), (20_000, Some(5))];
        let body = Body::Events(Events::Many(lengths.map(event).into()));
        let answer = Answer { watch_id: 1, revision: 2, may_fragment: false, body };
        let header = Header { cluster_id: 3, member_id: 4, raft_term: 5 };
        let mut whole = Vec::new();
        answer.whole(&header).encode(&mut whole);
        let pieces: Vec<Bytes> = answer.whole(&header).pieces(BytesMut::new()).collect();
        assert_eq!(pieces.concat(), whole);
    }
}
