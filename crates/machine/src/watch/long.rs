//! The events of a revision that is too long for a queue, read page by page while they are sent.
//!
//! For example, Kubernetes watches with `prev_kv`, and an operator deletes a gigabyte of values.
//! That watcher must get them in one response, whose length gRPC announces first. So the events are
//! read twice, once to measure them and once to send them, and no more than a page is in memory.

use std::collections::VecDeque;
use std::sync::Arc;

use super::span::Span;
use super::watcher::Flags;
use super::{Delivered, Event, EventKind, History as _, HistoryBounds};
use crate::mvcc::range::Item;
use crate::mvcc::view::View;
use crate::{Pin, ReadError, Reader, Refusal, Revision};

/// Size of the events at which a page ends.
const PAGE_BYTES: usize = 256 << 10;
/// One read of history, whose events may belong to several pages.
const READ: HistoryBounds = HistoryBounds { events_max: 2048, bytes_max: PAGE_BYTES };

/// Where the events of one watcher are, within one main revision.
#[derive(Debug, PartialEq, Eq)]
pub struct LongEvents {
    pub(super) span: Span,
    pub(super) flags: Flags,
    pub(super) first: Revision,
    pub(super) last: Revision,
    pub(super) count: u64,
    pub(super) pin: Option<Pin>,
}

/// Reads [`LongEvents`]. A page is refused if the pin has expired after a compaction.
#[derive(Debug)]
pub struct EventPager {
    long: Arc<LongEvents>,
    /// Not the store itself: a stuck watcher would keep a store that a snapshot has replaced.
    reader: Reader,
    /// Events that were read, and for which their page had no room.
    pending: VecDeque<Event>,
    next: Revision,
}

impl EventPager {
    /// Opens the events, without those that `reader` hides.
    pub fn new(long: Arc<LongEvents>, reader: Reader) -> Self {
        Self { next: long.first, long, reader, pending: VecDeque::new() }
    }

    /// Returns to the first page.
    pub fn rewind(&mut self) {
        self.pending.clear();
        self.next = self.long.first;
    }

    /// Returns whether all pages were read.
    pub fn is_done(&self) -> bool {
        self.pending.is_empty() && self.next > self.long.last
    }

    /// Reads the next page, which may be empty. May read the disk.
    pub fn read(&mut self) -> Result<Vec<Delivered>, ReadError> {
        let mut events = Vec::new();
        self.page(|view, mut event, previous| {
            event.previous = previous.map(|item| view.record_of(item)).transpose()?;
            let bytes = event.bytes();
            events.push(event);
            Ok(bytes)
        })?;
        Ok(events)
    }

    /// Like [`Self::read`], but returns the encoded length, which reads no previous record.
    pub fn measure(&mut self) -> Result<usize, ReadError> {
        self.page(|_view, event, previous| {
            Ok(event.encoded_len_with(previous.map(|item| item.found.len)))
        })
    }

    /// Passes events to `take`, with their previous records, until its results add up to a page.
    fn page(
        &mut self,
        mut take: impl FnMut(&mut View<'_>, Delivered, Option<Item>) -> Result<usize, ReadError>,
    ) -> Result<usize, ReadError> {
        let main = self.long.first.main;
        if self.pending.is_empty() {
            self.read_events()?;
        }
        let shared = self.reader.shared();
        let (mut before, mut bytes) = (View::new(&shared, Revision::end_of(main - 1)), 0);
        while bytes < PAGE_BYTES
            && let Some(Event { kind, key, record, .. }) = self.pending.pop_front()
        {
            let has_previous = self.long.flags.has(Flags::PREVIOUS) && kind != EventKind::Create;
            let previous = if has_previous { before.lookup(&key)? } else { None };
            let event = Delivered { is_delete: kind == EventKind::Delete, record, previous: None };
            bytes += take(&mut before, event, previous)?;
        }
        Ok(bytes)
    }

    fn read_events(&mut self) -> Result<(), ReadError> {
        let LongEvents { span, flags, last, .. } = &*self.long;
        let piece = self.reader.read(self.next, last.main, READ)?;
        if last.main < self.reader.retained() {
            return Err(Refusal::Compacted.into());
        }
        let is_wanted = |event: &Event| {
            span.contains(&event.key)
                && flags.pass(event.kind == EventKind::Delete)
                && !self.reader.hidden.iter().any(|hidden| hidden.contains(&&event.key[..]))
        };
        self.pending.extend(piece.events.into_iter().filter(is_wanted));
        self.next = piece.next;
        Ok(())
    }
}
