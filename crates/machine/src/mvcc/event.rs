//! Events: changes of keys for watchers, in revision order.

use bytes::Bytes;
use prost::Message;
use proto::mvccpb;

use crate::{Record, Revision};

/// The kind of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum EventKind {
    /// A put of a key that did not exist: create and mod revision are equal, and there is no
    /// previous record.
    Create,
    /// A put of a key that existed.
    Put,
    /// A deletion.
    Delete,
}

/// A change of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// What happened.
    pub kind: EventKind,
    /// The revision of the change.
    pub revision: Revision,
    /// The key, preferably a slice of `record`.
    pub key: Bytes,
    /// The encoded `mvccpb.KeyValue` to send: the stored record for a put, only key and mod
    /// revision for a deletion.
    pub record: Record,
    /// The revision of the key's record as of the main revision before; `None` if there was none.
    /// Always `None` for events read from the store, where [`crate::watch::History::before`] finds
    /// it.
    pub previous: Option<Revision>,
}

impl Event {
    /// Makes the event of a deletion.
    pub fn deletion(key: &[u8], revision: Revision, previous: Option<Revision>) -> Self {
        let shown = mvccpb::KeyValue {
            key: Bytes::copy_from_slice(key),
            mod_revision: revision.main,
            ..mvccpb::KeyValue::default()
        };
        let record = Bytes::from(shown.encode_to_vec());
        Self { kind: EventKind::Delete, revision, key: shown.key, record, previous }
    }
}

fn size_of_event(event: &Event) -> usize {
    event.record.len() + size_of::<Event>()
}

/// Says that a batch lacks events of a long revision. Their watchers have to read history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Omitted {
    /// The first change without an event. All later ones of its main revision have none either.
    pub from: Revision,
    /// The least of their keys.
    pub first_key: Vec<u8>,
    /// The greatest one.
    pub last_key: Vec<u8>,
}

/// The events of consecutive revisions. Shared by all serving threads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventBatch {
    first: i64,
    last: i64,
    bytes: usize,
    /// Invariant: ascending revisions within `first..=last`.
    events: Vec<Event>,
    /// Invariant: ascending, and each for a main revision that has events, too.
    omitted: Vec<Omitted>,
}

impl EventBatch {
    /// Makes an empty batch that begins with main revision `first`.
    pub fn new(first: i64) -> Self {
        Self { first, last: first - 1, bytes: 0, events: Vec::new(), omitted: Vec::new() }
    }

    /// Adds the next event; the batch then covers all revisions up to it.
    pub fn push(&mut self, event: Event) {
        let before_first = || Revision::new(self.first - 1, i64::MAX);
        let after = self.events.last().map_or_else(before_first, |last| last.revision);
        assert!(event.revision > after, "events come in the order of their revisions");
        self.last = self.last.max(event.revision.main);
        self.bytes += size_of_event(&event);
        self.events.push(event);
    }

    /// Notes that the next changes, from `from` on, have keys from `first_key` to `last_key`.
    pub(crate) fn omit(&mut self, from: Revision, first_key: &[u8], last_key: &[u8]) {
        assert_eq!(from.main, self.last, "a long revision begins with events");
        let Some(known) = self.omitted.last_mut().filter(|it| it.from.main == from.main) else {
            let (first_key, last_key) = (first_key.to_vec(), last_key.to_vec());
            return self.omitted.push(Omitted { from, first_key, last_key });
        };
        if first_key < &known.first_key[..] {
            known.first_key = first_key.to_vec();
        }
        if last_key > &known.last_key[..] {
            known.last_key = last_key.to_vec();
        }
    }

    /// Removes the events after main revision `last`, and returns a batch that continues with them.
    pub fn split_after(&mut self, last: i64) -> Self {
        let position = self.events.partition_point(|event| event.revision.main <= last);
        let mut next = Self::new(last + 1);
        for event in self.events.split_off(position) {
            self.bytes -= size_of_event(&event);
            next.push(event);
        }
        next.omitted = self.omitted.extract_if(.., |omitted| omitted.from.main > last).collect();
        self.last = self.last.min(last);
        next
    }

    /// Extends the batch to all revisions up to `last`. They have no events, or these are
    /// compacted.
    pub fn cover(&mut self, last: i64) {
        self.last = self.last.max(last);
    }

    /// Returns the first main revision covered.
    pub fn first(&self) -> i64 {
        self.first
    }

    /// Returns the last main revision covered; `first - 1` if the batch is empty.
    pub fn last(&self) -> i64 {
        self.last
    }

    /// Returns the approximate size in memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns all events.
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// Returns the revisions whose events are incomplete.
    pub fn omitted(&self) -> &[Omitted] {
        &self.omitted
    }

    /// Iterates over the main revisions that have events, each with its events.
    pub fn revisions(&self) -> impl Iterator<Item = (i64, &[Event])> {
        self.events
            .chunk_by(|one, other| one.revision.main == other.revision.main)
            .map(|events| (events[0].revision.main, events))
    }
}
