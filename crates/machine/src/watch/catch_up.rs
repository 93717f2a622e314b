//! Reads history for watchers that lag behind, in bounded pieces, away from the serving thread.
//!
//! A piece begins at the lowest revision that a waiting watcher needs, and the others join as it
//! reaches theirs. So one pass serves all, such as the watchers of quiet keys that resume after a
//! restart, each at another revision. Two more [`Turn`]s keep anyone from waiting for that pass.
//! The watcher of one key first skips to its next change, which the key index knows. If most events
//! of the first read concern nobody, the piece takes the others from that index too ([`Listed`]).
//!
//! A piece ends when a watcher has as many revisions as one answer may contain, before a revision
//! that would exceed its bytes, or when enough history was read; always at the end of a revision.
//! It also ends before the watchers that share a stream have filled the free half of its queue.
//! Otherwise the first of them would, and the events of the others would be dropped and read again.
//! A revision that exceeds the bytes by itself is read to its end, but only to find each watcher's
//! first and last event ([`LongEvents`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::answer::{Answer, Body, Delivered, Events};
use super::hub::{Hub, Options, StreamId, slot};
use super::index::{Index, Spans};
use super::narrow::Listed;
use super::span::Span;
use super::watcher::{Flags, State, Truncation};
use super::{Event, EventKind, History, HistoryBounds, LongEvents};
use crate::{Fault, Pin, ReadError, Record, Refusal, Revision};

/// Maximum number of revisions in one answer.
const ANSWER_REVISIONS_MAX: i64 = 1000;
/// One read of the store.
const READ: HistoryBounds = HistoryBounds { events_max: 1000, bytes_max: 1 << 20 };
/// The least that a read may have, however little the piece still takes: most may concern nobody.
const READ_BYTES_MIN: usize = 128 << 10;
/// The first read has one event for so many bytes of a piece, which makes 256 by default.
const PROBE_BYTES_PER_EVENT: usize = 8 << 10;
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
    options: Options,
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
    stream: u32,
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
    /// The events of the last one of them.
    last: Stretch,
    /// The number of events in `found` before these.
    before_last: usize,
    /// Whether these are too many, and not in `found`.
    is_long: bool,
}

/// Where a watcher's events of one main revision are.
#[derive(Debug, Default, Clone, Copy)]
struct Stretch {
    first: Revision,
    last: Revision,
    count: u64,
}

impl Want {
    /// Returns whether the events of `main` come with previous records. A new watcher does not see
    /// what is retained for others.
    fn gets_previous(&self, main: i64) -> bool {
        self.flags.has(Flags::PREVIOUS) && self.pinned.is_none_or(|pinned| pinned < main)
    }

    fn long_events(&self, history: &impl History) -> LongEvents {
        let Stretch { first, last, count } = self.last;
        // After a compaction at this revision, the events are left, but not the state before them.
        let before = self.gets_previous(first.main).then(|| history.pin(first.main - 1)).flatten();
        let mut flags = self.flags;
        flags.set(Flags::PREVIOUS, before.is_some());
        let pin = before.or_else(|| history.pin(first.main));
        LongEvents { span: self.span.clone(), flags, first, last, count, pin }
    }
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
            if self.streams[watcher.stream as usize].is_low(&self.options) {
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
        self.is_reading.then(|| CatchUp { wants, options: self.options.clone() })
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
        self.answer_waiting_progress();
        done.fault.map_or(Ok(()), Err)
    }

    fn start_reading(&mut self, ticket: u64, slot: u32) -> Want {
        self.unsynced.remove(&ticket);
        let watcher = &mut self.watchers[slot as usize];
        watcher.state = State::Reading;
        Want {
            slot,
            serial: watcher.serial,
            stream: watcher.stream,
            span: watcher.span.clone(),
            flags: watcher.flags,
            next: watcher.next,
            pinned: self.pins.lagging.get(&slot).map(Pin::revision),
            found: None,
            revisions: 0,
            last: Stretch::default(),
            before_last: 0,
            is_long: false,
        }
    }

    fn finish_one(&mut self, want: Want, current: i64, oldest: Oldest, history: &impl History) {
        let slot = want.slot;
        let watcher = &self.watchers[slot as usize];
        let is_compacted = watcher.next < oldest.of(&want);
        let stream = StreamId(watcher.stream);
        if (is_compacted || want.found.is_some() || want.is_long) && !self.has_room(stream) {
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
        if want.is_long {
            self.push_events(slot, current, Body::Long(Arc::new(want.long_events(history))));
        } else if let Some(found) = want.found {
            self.push_events(slot, current, Body::Events(found));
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
    pub(super) fn cancel_compacted(&mut self, slot: u32, compacted: i64) {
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
        let Self { mut wants, options } = self;
        let current = history.current();
        let oldest = Oldest::read(history);
        let mut reading = Reading::new(options, &wants);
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
        let (mut from, mut fault) = (Revision::new(from.min(current + 1), 0), None);
        // Only an error ends the piece within a revision, and then its events are not delivered.
        while from.main <= current && (from.sub > 0 || !reading.is_over()) {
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
        for want in &mut wants {
            want.next = want.next.max(from.main);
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
#[derive(Default)]
struct Reading {
    options: Options,
    index: Index,
    reads: usize,
    /// The size of the events found, counted for each of their watchers.
    bytes: usize,
    /// That size for each stream with several watchers, and the largest one.
    stream_bytes: BTreeMap<u32, usize>,
    stream_bytes_max: usize,
    is_full: bool,
    open: OpenRevision,
    /// The number of events that were read.
    seen: usize,
    /// The number of events that a watcher has taken.
    taken: usize,
    listed: Option<Listed>,
}

/// The main revision whose events are being assigned.
#[derive(Default)]
struct OpenRevision {
    main: i64,
    /// Whether no earlier one had events for a watcher.
    is_first: bool,
    events: u32,
    truncation: Truncation,
    /// The size of the records that watchers get, each counted once.
    record_bytes: usize,
    deliveries: usize,
    is_long: bool,
}

impl Reading {
    fn new(options: Options, wants: &[Want]) -> Self {
        let mut streams: Vec<u32> = wants.iter().map(|want| want.stream).collect();
        streams.sort_unstable();
        let shared = streams.chunk_by(u32::eq).filter(|same| same.len() > 1);
        Self { options, stream_bytes: shared.map(|same| (same[0], 0)).collect(), ..Self::default() }
    }

    /// Returns the size of the events that the piece still takes.
    fn room(&self) -> usize {
        let room = self.options.catch_up_bytes_max.saturating_sub(self.bytes);
        if self.stream_bytes.is_empty() {
            return room;
        }
        // The last revision may exceed this.
        room.min(
            (self.options.queue_bytes_max * 3 / 8).max(1).saturating_sub(self.stream_bytes_max),
        )
    }

    /// Returns whether no further revision is begun.
    fn is_over(&self) -> bool {
        self.is_full || self.reads >= READS_MAX || self.room() == 0
    }

    /// Reads once, assigns the events to watchers, and returns the first change not processed.
    fn read(
        &mut self,
        wants: &mut [Want],
        from: Revision,
        to: i64,
        history: &impl History,
    ) -> Result<Revision, ReadError> {
        let probed =
            (self.options.catch_up_bytes_max / PROBE_BYTES_PER_EVENT).clamp(2, READ.events_max);
        if self.reads == 1 && 2 * self.taken < self.seen {
            let start = |want: &Want| from.max(Revision::new(want.next, 0));
            self.listed =
                Listed::new(wants.iter().map(|want| (&want.span, start(want))), to, history);
        }
        let bounds = HistoryBounds {
            events_max: if self.reads == 0 { probed } else { READ.events_max },
            bytes_max: self.room().clamp(READ_BYTES_MIN, READ.bytes_max),
        };
        let piece = match &mut self.listed {
            Some(listed) => listed.read(to, history)?,
            None => history.read(from, to, bounds)?,
        };
        self.seen += piece.events.len();
        for event in &piece.events {
            let main = event.revision.main;
            if main != self.open.main {
                if self.is_over() {
                    return Ok(Revision::new(main, 0));
                }
                self.open = OpenRevision { main, is_first: self.bytes == 0, ..Default::default() };
            }
            self.share_out(wants, event, history)?;
            // Clients accept 4 MiB by default, which two revisions may exceed although neither does.
            if !self.open.is_first && self.bytes > self.options.catch_up_bytes_max {
                for want in wants.iter_mut().filter(|want| want.last.first.main == main) {
                    want.found = want.found.take().and_then(|found| found.first(want.before_last));
                }
                return Ok(Revision::new(main, 0));
            }
        }
        self.reads += 1;
        Ok(piece.next)
    }

    /// Assigns an event to the watchers of its key.
    fn share_out(
        &mut self,
        wants: &mut [Want],
        event: &Event,
        history: &impl History,
    ) -> Result<(), ReadError> {
        let main = event.revision.main;
        #[cfg(feature = "planted-faults")]
        if main % 16 == 7
            && crate::fault_hooks::is_planted(crate::fault_hooks::Planted::SkippedEvent)
        {
            return Ok(());
        }
        let takers = self.takers(wants, event);
        if takers.is_empty() {
            return Ok(());
        }
        self.taken += 1;
        self.check_length(wants);
        let is_long = self.open.is_long;
        let asked = !is_long && takers.iter().any(|&place| wants[place].gets_previous(main));
        let previous = if asked { previous(event, history)? } else { None };
        self.open.record_bytes += event.record.len() + previous.as_ref().map_or(0, Record::len);
        self.open.deliveries += takers.len();
        for place in takers {
            let want = &mut wants[place];
            if want.last.first.main != main {
                want.revisions += 1;
                want.last = Stretch { first: event.revision, ..Stretch::default() };
                want.before_last = want.found.as_ref().map_or(0, |it| it.as_slice().len());
            }
            want.last.last = event.revision;
            want.last.count += 1;
            self.is_full |= want.revisions >= ANSWER_REVISIONS_MAX;
            want.is_long = is_long && !want.flags.has(Flags::TRUNCATED);
            if !want.is_long {
                let previous = previous.as_ref().filter(|_| want.gets_previous(main)).cloned();
                let is_delete = event.kind == EventKind::Delete;
                let delivered = Delivered { is_delete, record: event.record.clone(), previous };
                self.bytes += delivered.bytes();
                if let Some(bytes) = self.stream_bytes.get_mut(&want.stream) {
                    *bytes += delivered.bytes();
                    self.stream_bytes_max = self.stream_bytes_max.max(*bytes);
                }
                want.found = Some(Events::with(want.found.take(), delivered));
            }
        }
        Ok(())
    }

    /// Returns the places of the watchers that get an event.
    fn takers(&mut self, wants: &[Want], event: &Event) -> Vec<usize> {
        let (open, mut takers) = (&mut self.open, Vec::new());
        self.index.find(wants, &event.key, |place| {
            let want = &wants[place as usize];
            if want.next <= open.main
                && want.flags.pass(event.kind == EventKind::Delete)
                && open.truncation.keeps(place, want.flags, open.events, event)
            {
                takers.push(place as usize);
            }
        });
        open.events = open.events.saturating_add(1);
        takers
    }

    /// Drops the events of the open revision if it has turned out to be long.
    fn check_length(&mut self, wants: &mut [Want]) {
        let (open, options) = (&mut self.open, &self.options);
        let is_long = open.record_bytes > options.revision_bytes_max
            || open.deliveries > options.deliveries_max();
        if is_long && open.is_first && !open.is_long {
            (open.is_long, self.is_full) = (true, true);
            for want in wants.iter_mut().filter(|want| !want.flags.has(Flags::TRUNCATED)) {
                want.is_long = want.found.take().is_some();
            }
        }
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
