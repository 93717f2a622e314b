//! Delivers new events to the queues of synced watchers.

use std::sync::Arc;

use super::answer::{Answer, Body, Delivered, Events};
use super::hub::{Hub, StreamId, slot};
use super::watcher::{Flags, State, Truncation, Watcher};
use super::{Event, EventBatch, EventKind, History};
use crate::Record;

/// Maximum number of events to look through for a watcher that is almost synced.
const REPLAYED_EVENTS_MAX: usize = 256;

/// Events of a revision up to which the serving thread reads previous records from the page cache.
const READ_EVENTS_MAX: usize = 4;

/// Buffers that are reused for each batch.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    /// Watchers and the position of an event of the revision that they get.
    hits: Vec<(u32, u32)>,
    /// The previous records of the revision's events, if requested.
    previous: Vec<Previous>,
}

#[derive(Debug, Clone)]
enum Previous {
    Unasked,
    None,
    Known(Record),
    /// It would have to be read from the disk.
    Away,
}

/// The events of one revision.
struct Occasion<'a, H> {
    revision: i64,
    events: &'a [Event],
    history: &'a H,
}

impl Hub {
    /// Queues the events of a batch for the synced watchers of their keys. Batches come in order.
    /// After a gap, which the installation of a snapshot leaves, all watchers read history.
    /// Revisions published before are ignored.
    pub fn publish(&mut self, batch: &Arc<EventBatch>, history: &impl History) {
        if batch.last() <= self.current {
            return;
        }
        if batch.first() > self.current + 1 {
            self.restored(batch.first() - 1);
        }
        for (revision, events) in batch.revisions() {
            if revision > self.current {
                if let Some(it) = batch.omitted().iter().find(|it| it.from.main == revision) {
                    self.send_to_history(revision, &it.first_key, &it.last_key);
                }
                self.deliver(&Occasion { revision, events, history });
                self.current = revision;
            }
        }
        self.current = batch.last();
        if self.pins.synced.is_some() {
            self.pins.synced = history.pin(self.current);
        }
        self.remember(batch);
        self.answer_waiting_progress();
    }

    /// Called after a snapshot with `revision` has replaced the store: because its events were not
    /// published, all watchers read history.
    pub fn restored(&mut self, revision: i64) {
        let behind = self.current + 1;
        self.current = self.current.max(revision);
        self.recent.clear();
        self.recent_bytes = 0;
        let synced: Vec<u32> = self
            .watchers
            .iter()
            .filter(|(_, watcher)| watcher.state == State::Synced)
            .map(|(key, _)| slot(key))
            .collect();
        for slot in synced {
            self.unsync(slot, behind);
            #[cfg(feature = "planted-faults")]
            if crate::fault_hooks::is_planted(crate::fault_hooks::Planted::EventsOfThePast) {
                self.watchers[slot as usize].next = 1;
            }
            self.settle(slot);
        }
        self.pins.synced = self.pins.synced.as_ref().map(|pin| pin.at(self.current));
        self.answer_waiting_progress();
    }

    /// Makes the synced watchers of the keys from `first` to `last` read `revision` from history.
    fn send_to_history(&mut self, revision: i64, first: &[u8], last: &[u8]) {
        let is_concerned = |watcher: &Watcher| {
            watcher.state == State::Synced
                && watcher.next <= revision
                && watcher.span.overlaps(first, last)
        };
        let concerned = self.watchers.iter().filter(|(_, watcher)| is_concerned(watcher));
        let slots: Vec<_> = concerned.map(|(key, _)| slot(key)).collect();
        for slot in slots {
            self.unsync(slot, revision);
            self.queue_unsynced(slot);
            self.watchers[slot as usize].flags.set(Flags::READS_LONG_REVISION, true);
        }
    }

    fn deliver(&mut self, occasion: &Occasion<'_, impl History>) {
        let mut scratch = std::mem::take(&mut self.scratch);
        let Scratch { hits, previous } = &mut scratch;
        let mut truncation = Truncation::default();
        for (place, event) in (0..).zip(occasion.events) {
            self.index.find(&self.watchers, &event.key, |watcher| {
                if truncation.keeps(watcher, self.watchers[watcher as usize].flags, place, event) {
                    hits.push((watcher, place));
                }
            });
            if place > 0 && hits.len() > self.options.deliveries_max() {
                let keys = || occasion.events.iter().map(|event| &event.key[..]);
                let (first, last) = keys().min().zip(keys().max()).expect("there are events");
                return self.send_to_history(occasion.revision, first, last);
            }
        }
        if occasion.events.len() > 1 {
            hits.sort_unstable();
        }
        previous.resize(occasion.events.len(), Previous::Unasked);
        for hits in hits.chunk_by(|one, other| one.0 == other.0) {
            self.deliver_to(hits[0].0, hits, occasion, previous);
        }
        hits.clear();
        previous.clear();
        self.scratch = scratch;
    }

    /// Queues the events of a revision for one watcher, all or none. What cannot be delivered now
    /// is read from history later.
    fn deliver_to(
        &mut self,
        slot: u32,
        hits: &[(u32, u32)],
        occasion: &Occasion<'_, impl History>,
        previous: &mut [Previous],
    ) {
        let watcher = &self.watchers[slot as usize];
        let is_known = watcher.next > occasion.revision;
        #[cfg(feature = "planted-faults")]
        let is_known = is_known
            && !crate::fault_hooks::is_planted(crate::fault_hooks::Planted::DuplicateEvent);
        if is_known {
            return;
        }
        let flags = watcher.flags;
        let stream = StreamId(watcher.stream);
        let mut events: Option<Events> = None;
        for &(_, place) in hits {
            let place = place as usize;
            if !flags.pass(occasion.events[place].kind == EventKind::Delete) {
                continue;
            }
            if events.is_none() && !self.has_room(stream) {
                self.unsync(slot, occasion.revision);
                return self.stall(slot);
            }
            let Some(event) = occasion.event(place, flags, &mut previous[place]) else {
                self.unsync(slot, occasion.revision);
                return self.queue_unsynced(slot);
            };
            events = Some(Events::with(events, event));
        }
        if let Some(events) = events {
            self.watchers[slot as usize].start = occasion.revision;
            self.push_events(slot, occasion.revision, Body::Events(events));
        }
    }

    /// Queues events for a watcher whose stream has room.
    pub(super) fn push_events(&mut self, slot: u32, revision: i64, body: Body) {
        let watcher = &mut self.watchers[slot as usize];
        watcher.flags.set(Flags::QUIET, false);
        let answer = Answer {
            watch_id: watcher.id,
            revision,
            may_fragment: watcher.flags.has(Flags::FRAGMENT),
            body,
        };
        let stream = StreamId(watcher.stream);
        self.push_answer(stream, answer);
    }

    /// Delivers events of recent batches to a watcher in no list, if it lags behind by a few events
    /// only. Otherwise, under constant load, it would be behind again each time it has read a piece
    /// of history.
    pub(super) fn replay_recent(&mut self, slot: u32, history: &impl History) {
        let next = self.watchers[slot as usize].next;
        let is_covered = self.recent.front().is_some_and(|oldest| oldest.first() <= next);
        let batches = self.recent.range(self.recent.partition_point(|batch| batch.last() < next)..);
        let mut events = batches.clone().flat_map(|batch| batch.events());
        if !is_covered
            || events.nth(REPLAYED_EVENTS_MAX).is_some()
            || batches.clone().any(|batch| !batch.omitted().is_empty())
        {
            return self.queue_unsynced(slot);
        }
        let span = &self.watchers[slot as usize].span;
        let batches: Vec<Arc<EventBatch>> = batches
            .filter(|batch| batch.events().iter().any(|event| span.contains(&event.key)))
            .cloned()
            .collect();
        // The watcher may fall behind again at any of these revisions.
        let _pin = self.pins.lagging.remove(&slot);
        self.sync(slot);
        let mut previous = Vec::new();
        for (revision, events) in batches.iter().flat_map(|batch| batch.revisions()) {
            let span = &self.watchers[slot as usize].span;
            let hits: Vec<(u32, u32)> = (0..)
                .zip(events)
                .filter(|(_, event)| span.contains(&event.key))
                .map(|(place, _)| (slot, place))
                .collect();
            previous.clear();
            previous.resize(events.len(), Previous::Unasked);
            self.deliver_to(slot, &hits, &Occasion { revision, events, history }, &mut previous);
            if self.watchers[slot as usize].state != State::Synced {
                return;
            }
        }
    }

    fn remember(&mut self, batch: &Arc<EventBatch>) {
        self.recent.push_back(Arc::clone(batch));
        self.recent_bytes += batch.bytes();
        while self.recent_bytes > self.options.recent_bytes_max {
            let Some(oldest) = self.recent.pop_front() else { break };
            self.recent_bytes -= oldest.bytes();
        }
    }
}

impl<H: History> Occasion<'_, H> {
    /// Makes an event for a watcher; `None` if that needs the disk.
    fn event(&self, place: usize, flags: Flags, previous: &mut Previous) -> Option<Delivered> {
        let event = &self.events[place];
        let mut delivered = Delivered {
            is_delete: event.kind == EventKind::Delete,
            record: event.record.clone(),
            previous: None,
        };
        if flags.has(Flags::PREVIOUS) {
            if matches!(previous, Previous::Unasked) {
                *previous = self.previous(event);
            }
            match previous {
                Previous::Unasked | Previous::None => {}
                Previous::Known(record) => delivered.previous = Some(record.clone()),
                Previous::Away => return None,
            }
        }
        Some(delivered)
    }

    fn previous(&self, event: &Event) -> Previous {
        let Some(at) = event.previous else { return Previous::None };
        if event.kind == EventKind::Create || self.revision - 1 < self.history.retained() {
            return Previous::None;
        }
        let read =
            || (self.events.len() <= READ_EVENTS_MAX).then(|| self.history.in_page_cache(at))?;
        self.history.resident(at).or_else(read).map_or(Previous::Away, Previous::Known)
    }
}
