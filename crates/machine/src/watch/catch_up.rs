//! Reads history for watchers that lag behind, in bounded pieces, away from the serving thread.
//!
//! A piece begins at the lowest revision that a waiting watcher needs, and the others join as it
//! reaches theirs. So one pass serves all, such as the watchers of quiet keys that resume after a
//! restart, each at another revision. Two more [`Turn`]s keep anyone from waiting for that pass.
//! The watcher of one key first skips to its next change, which the key index knows.
//!
//! A piece ends when a watcher has as many revisions as one answer may contain, before a revision
//! that would exceed its bytes, or when enough history was read; always at the end of a revision.

use super::answer::{Answer, Body, Delivered, Events};
use super::hub::{Hub, StreamId, slot};
use super::index::{Index, Spans};
use super::span::Span;
use super::watcher::{Flags, State, Truncation};
use super::{Event, EventKind, History, HistoryBounds};
use crate::{Fault, Pin, ReadError, Record, Refusal};

/// Maximum number of revisions in one answer.
const ANSWER_REVISIONS_MAX: i64 = 1000;
/// Maximum number of revisions in one read of the store.
const READ_REVISIONS_MAX: usize = 1000;
/// Maximum size of one read of the store.
const READ_BYTES_MAX: usize = 1 << 20;
/// Maximum number of reads in one piece. Revisions that concern none of its watchers take up only
/// reads.
const READS_MAX: usize = 16;
/// Number of unsynced watchers that are considered for a piece.
const LOOKED_AT_MAX: usize = 4096;

/// Where a piece begins.
#[derive(Debug, Default, Clone, Copy)]
pub(super) enum Turn {
    /// At the lowest revision.
    #[default]
    Oldest,
    /// Near the highest one: a watcher that is five revisions behind is served at once.
    Newest,
    /// At the watcher that has waited longest, which new ones at old revisions would starve.
    Queued,
}

/// A piece of history to read for some watchers. [`CatchUp::run`] may be called on any thread; its
/// result must be passed to [`Hub::finish_catch_up`], because the hub makes no other piece before.
#[derive(Debug)]
pub struct CatchUp {
    wants: Vec<Want>,
    bytes_max: usize,
}

/// The result of reading.
#[derive(Debug)]
pub struct CatchUpDone {
    wants: Vec<Want>,
    /// The current revision at the time of reading.
    current: i64,
    oldest: Oldest,
    fault: Option<Fault>,
}

/// The oldest revisions that watchers can read.
#[derive(Debug, Clone, Copy)]
struct Oldest {
    retained: i64,
    compacted: i64,
}

impl Oldest {
    fn read(history: &impl History) -> Self {
        // In this order, so that the compacted revision is not the lower one.
        Self { retained: history.retained(), compacted: history.compacted() }
    }

    fn of(self, want: &Want) -> i64 {
        if want.pinned.is_some() { self.retained } else { self.compacted }
    }
}

/// The part of one watcher.
#[derive(Debug)]
struct Want {
    slot: u32,
    serial: u64,
    span: Span,
    flags: Flags,
    /// The first revision needed; after reading, the first one not read.
    next: i64,
    /// The revision of its pin.
    pinned: Option<i64>,
    /// The events found.
    found: Option<Events>,
    /// The number of main revisions in `found`.
    revisions: i64,
    /// The last one of them.
    last: i64,
    /// The number of events in `found` before that one.
    before_last: usize,
}

impl Hub {
    /// Makes the next piece of history to read, if a watcher waits for one and none is being read.
    /// The piece is empty if all considered watchers wait for room in their queues; the next piece
    /// then considers the watchers after them.
    pub fn next_catch_up(&mut self) -> Option<CatchUp> {
        if self.is_reading || self.unsynced.is_empty() {
            return None;
        }
        let mut chosen = Vec::new();
        let mut full = Vec::new();
        for (&ticket, &slot) in self.unsynced.iter().take(LOOKED_AT_MAX) {
            let watcher = &self.watchers[slot as usize];
            if self.has_room(StreamId(watcher.stream)) {
                chosen.push((ticket, slot));
            } else {
                full.push((ticket, slot));
            }
        }
        let next = |&(_, slot): &(u64, u32)| self.watchers[slot as usize].next;
        let (from, turn) = match self.turn {
            Turn::Oldest => (None, Turn::Newest),
            Turn::Newest => {
                let newest = chosen.iter().map(next).max();
                (newest.map(|newest| newest - ANSWER_REVISIONS_MAX), Turn::Queued)
            }
            Turn::Queued => (chosen.first().map(next), Turn::Oldest),
        };
        chosen.retain(|watcher| Some(next(watcher)) >= from);
        self.turn = turn;
        chosen.truncate(self.options.catch_up_watchers_max);
        for (ticket, slot) in full {
            self.unsynced.remove(&ticket);
            self.stall(slot);
        }
        let wants: Vec<Want> =
            chosen.into_iter().map(|(ticket, slot)| self.start_reading(ticket, slot)).collect();
        self.is_reading = !wants.is_empty() || !self.unsynced.is_empty();
        self.is_reading.then_some(CatchUp { wants, bytes_max: self.options.catch_up_bytes_max })
    }

    /// Delivers the events that were read. After a fault the watchers continue to wait; the caller
    /// decides whether the member stops.
    pub fn finish_catch_up(
        &mut self,
        done: CatchUpDone,
        history: &impl History,
    ) -> Result<(), Fault> {
        self.is_reading = false;
        for want in done.wants {
            // The watcher may have been canceled since then.
            let is_same = self
                .watchers
                .get(want.slot as usize)
                .is_some_and(|watcher| watcher.serial == want.serial);
            if is_same && done.fault.is_some() {
                // The events may end within a revision.
                self.queue_unsynced(want.slot);
            } else if is_same {
                self.finish_one(want, done.current, done.oldest, history);
            }
        }
        done.fault.map_or(Ok(()), Err)
    }

    fn start_reading(&mut self, ticket: u64, slot: u32) -> Want {
        self.unsynced.remove(&ticket);
        let watcher = &mut self.watchers[slot as usize];
        watcher.state = State::Reading;
        Want {
            slot,
            serial: watcher.serial,
            span: watcher.span.clone(),
            flags: watcher.flags,
            next: watcher.next,
            pinned: self.pins.lagging.get(&slot).map(Pin::revision),
            found: None,
            revisions: 0,
            last: 0,
            before_last: 0,
        }
    }

    fn finish_one(&mut self, want: Want, current: i64, oldest: Oldest, history: &impl History) {
        let slot = want.slot;
        let watcher = &self.watchers[slot as usize];
        let is_compacted = watcher.next < oldest.of(&want);
        let stream = StreamId(watcher.stream);
        if (is_compacted || want.found.is_some()) && !self.has_room(stream) {
            return self.stall(slot);
        }
        if is_compacted {
            return self.cancel_compacted(slot, oldest.compacted);
        }
        if want.next == watcher.next && want.next <= self.current {
            // The piece has not reached the watcher, which keeps its place in the queue.
            self.watchers[slot as usize].state = State::Unsynced;
            self.unsynced.insert(want.serial, slot);
            return;
        }
        if let Some(found) = want.found {
            self.push_events(slot, current, found);
        }
        self.watchers[slot as usize].next = want.next;
        if let Some(pin) = want.pinned.and_then(|pinned| history.pin(pinned.max(want.next - 1))) {
            self.pins.lagging.insert(slot, pin);
        }
        if want.next <= self.current {
            self.replay_recent(slot, history);
        } else {
            self.settle(slot);
        }
    }

    /// Cancels a watcher whose next revisions are compacted. Its id stays in use until the client
    /// cancels it.
    fn cancel_compacted(&mut self, slot: u32, compacted: i64) {
        let watcher = &mut self.watchers[slot as usize];
        watcher.state = State::Compacted;
        self.pins.lagging.remove(&slot);
        let answer = Answer {
            watch_id: watcher.id,
            revision: 0,
            may_fragment: false,
            body: Body::Compacted { revision: compacted },
        };
        let stream = StreamId(watcher.stream);
        self.stats.watchers -= 1;
        self.stats.slow_watchers -= 1;
        self.push_answer(stream, answer);
    }
}

impl CatchUp {
    /// Returns the first revision that [`Self::run`] will read, for a history that has to fetch it first.
    pub fn first_needed(&self, compacted: i64) -> Option<i64> {
        self.wants.iter().map(|want| want.next).filter(|next| *next >= compacted).min()
    }

    /// Reads the history. Blocks, and may read the disk.
    pub fn run(self, history: &impl History) -> CatchUpDone {
        let Self { mut wants, bytes_max } = self;
        let current = history.current();
        let oldest = Oldest::read(history);
        let mut reading = Reading { index: Index::default(), bytes: 0, bytes_max, is_full: false };
        let mut from = i64::MAX;
        for place in 0..wants.len() {
            let want = &mut wants[place];
            if want.next < oldest.of(want) {
                continue;
            }
            if let Span::Key(key) = &want.span {
                want.next = history.next_change(key, want.next).min(current + 1).max(want.next);
            }
            from = from.min(want.next);
            reading.index.insert(&wants[..], slot(place));
        }
        let mut fault = None;
        let mut reads = 0;
        while from <= current && reads < READS_MAX && !reading.is_full {
            reads += 1;
            match reading.read(&mut wants, from, current, history) {
                Ok(next) => from = next,
                // The oldest revisions below have the same effect.
                Err(ReadError::Refused(Refusal::Compacted)) => break,
                Err(ReadError::Refused(refusal)) => {
                    unreachable!("revisions up to the current one are {refusal}")
                }
                Err(ReadError::NoRoom) => unreachable!("reads of history ask for no room"),
                Err(ReadError::Fault(error)) => {
                    fault = Some(error);
                    break;
                }
            }
        }
        // The events are complete only from the oldest revision on, as of after the last read.
        CatchUpDone { wants, current, oldest: Oldest::read(history), fault }
    }
}

impl Spans for [Want] {
    fn span(&self, member: u32) -> &Span {
        &self[member as usize].span
    }
}

/// The state during reading.
struct Reading {
    index: Index,
    /// The size of the events found.
    bytes: usize,
    bytes_max: usize,
    is_full: bool,
}

impl Reading {
    /// Reads once, assigns the events to watchers, and returns the first revision not processed.
    fn read(
        &mut self,
        wants: &mut [Want],
        from: i64,
        to: i64,
        history: &impl History,
    ) -> Result<i64, ReadError> {
        let bounds = HistoryBounds { revisions_max: READ_REVISIONS_MAX, bytes_max: READ_BYTES_MAX };
        let batch = history.read(from, to, bounds)?;
        let mut next = batch.last() + 1;
        for (revision, events) in batch.revisions() {
            if !self.share_out(wants, events, history)? {
                for want in wants.iter_mut().filter(|want| want.last == revision) {
                    want.found = want.found.take().and_then(|found| found.first(want.before_last));
                }
                (next, self.is_full) = (revision, true);
                break;
            }
            if self.is_full {
                next = revision + 1;
                break;
            }
        }
        for want in wants {
            want.next = want.next.max(next);
        }
        Ok(next)
    }

    /// Assigns the events of a revision to the watchers of their keys. Returns false, with a
    /// part of them assigned, if the revision has to wait for the next piece: clients accept 4 MiB
    /// by default, which two revisions may exceed although neither does.
    fn share_out(
        &mut self,
        wants: &mut [Want],
        events: &[Event],
        history: &impl History,
    ) -> Result<bool, ReadError> {
        let is_first = self.bytes == 0;
        let mut truncation = Truncation::default();
        for (number, event) in (0..).zip(events) {
            let main = event.revision.main;
            #[cfg(feature = "planted-faults")]
            if main % 16 == 7
                && crate::fault_hooks::is_planted(crate::fault_hooks::Planted::SkippedEvent)
            {
                continue;
            }
            let is_delete = event.kind == EventKind::Delete;
            let mut takers = Vec::new();
            self.index.find(&*wants, &event.key, |place| {
                let want = &wants[place as usize];
                if want.next <= main
                    && want.flags.pass(is_delete)
                    && truncation.keeps(place, want.flags, number, event)
                {
                    takers.push(place as usize);
                }
            });
            let asked = takers.iter().any(|&place| wants[place].flags.has(Flags::PREVIOUS));
            let previous = if asked { previous(event, history)? } else { None };
            for place in takers {
                let want = &mut wants[place];
                if want.last != main {
                    want.revisions += 1;
                    want.last = main;
                    want.before_last = want.found.as_ref().map_or(0, |it| it.as_slice().len());
                }
                self.is_full |= want.revisions >= ANSWER_REVISIONS_MAX;
                // A new watcher does not see what is retained for others.
                let gets_previous = want.flags.has(Flags::PREVIOUS)
                    && want.pinned.is_none_or(|pinned| pinned < main);
                let previous = previous.as_ref().filter(|_| gets_previous).cloned();
                let delivered = Delivered { is_delete, record: event.record.clone(), previous };
                self.bytes += delivered.bytes();
                want.found = Some(Events::with(want.found.take(), delivered));
            }
            if !is_first && self.bytes > self.bytes_max {
                return Ok(false);
            }
        }
        self.is_full |= self.bytes >= self.bytes_max;
        Ok(true)
    }
}

fn previous(event: &Event, history: &impl History) -> Result<Option<Record>, ReadError> {
    if event.kind == EventKind::Create {
        return Ok(None);
    }
    if let Some(record) = event.previous.and_then(|revision| history.resident(revision)) {
        return Ok(Some(record));
    }
    match history.before(&event.key, event.revision.main) {
        Err(ReadError::Refused(Refusal::Compacted)) => Ok(None),
        found => found,
    }
}
