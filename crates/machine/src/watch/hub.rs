//! The hub of a serving thread: its watch streams, their watchers and their queued answers.
//!
//! Guarantees for each watcher: events arrive in revision order, without duplicates, all events of
//! a revision in one answer, after the answer to the creation. None is lost unless the watcher is
//! canceled because of a compaction. Queues are bounded: events and progress are queued only while
//! the stream is below its bounds, so at most one answer exceeds them. Answers to requests are
//! always queued; the owner accepts no requests while [`Hub::has_room`] returns false.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use proto::etcdserverpb::WatchCreateRequest;
use slab::Slab;

use super::answer::{Answer, Body, NO_WATCH, Refused};
use super::catch_up::Turn;
use super::deliver::Scratch;
use super::index::Index;
use super::span::Span;
use super::watcher::{Flags, State, Watcher};
use super::{EventBatch, FutureStart, History};
use crate::Pin;

/// The bounds of a hub.
#[derive(Debug, Clone)]
pub struct Options {
    /// Size of a stream's queue; shared records count fully for each stream.
    pub queue_bytes_max: usize,
    /// Number of answers in a stream's queue.
    pub queue_answers_max: usize,
    /// Size of recent batches that are kept for watchers that are almost synced.
    pub recent_bytes_max: usize,
    /// Number of watchers in one piece of history.
    pub catch_up_watchers_max: usize,
    /// Size of the events that one piece of history delivers.
    pub catch_up_bytes_max: usize,
    /// Memory for the events of one revision, with their previous records. Beyond it, watchers get
    /// [`Body::Long`], which only the member's own store can expand.
    pub revision_bytes_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            queue_bytes_max: 4 << 20,
            queue_answers_max: 1 << 15,
            recent_bytes_max: 1 << 20,
            catch_up_watchers_max: 4096,
            catch_up_bytes_max: 2 << 20,
            revision_bytes_max: 4 << 20,
        }
    }
}

impl Options {
    /// Returns how many events of one revision may be queued, counted once for each watcher. Their
    /// records are shared, so they take some 70 bytes each.
    pub(super) fn deliveries_max(&self) -> usize {
        self.revision_bytes_max / 16
    }
}

/// Identifies a stream of a hub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub(super) u32);

/// Statistics of a hub.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    /// Streams that are open.
    pub streams: usize,
    /// Active watchers.
    pub watchers: usize,
    /// Active watchers that are not synced.
    pub slow_watchers: usize,
    /// Events queued.
    pub pending_events: usize,
    /// Events queued since the start.
    pub events_total: u64,
}

/// Statistics of one stream.
#[derive(Debug, Clone, Copy)]
pub struct StreamStats {
    /// Its watchers.
    pub watchers: usize,
    /// Those that wait for room in its queue.
    pub stalled: usize,
    /// The size of its queue.
    pub queued_bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Stream {
    /// Watch id to watcher.
    watchers: BTreeMap<i64, u32>,
    next_id: i64,
    queue: VecDeque<Answer>,
    queued_bytes: usize,
    /// Watchers that wait for room in the queue.
    pub(super) stalled: BTreeSet<u32>,
    /// Whether the stream is in the hub's list of ready streams.
    announced: bool,
    /// The current revision when progress was requested. The request is answered when the hub has
    /// reached it and the queue has room.
    progress_at: Option<i64>,
}

impl Stream {
    /// Returns whether half of the queue is free.
    pub(super) fn is_low(&self, options: &Options) -> bool {
        self.queued_bytes <= options.queue_bytes_max / 2
            && self.queue.len() <= options.queue_answers_max / 2
    }
}

/// The history that the watchers of a hub still need.
#[derive(Debug, Default)]
pub(super) struct Pins {
    /// The hub's revision, while it has watchers: a batch may arrive after its compaction.
    pub(super) synced: Option<Pin>,
    /// For each watcher that is not synced, the revision before its next one, which has the
    /// previous records. A watcher that was created below the compacted revision has no pin.
    pub(super) lagging: BTreeMap<u32, Pin>,
}

/// The watch streams of a serving thread; see the module's documentation.
#[derive(Debug, Default)]
pub struct Hub {
    pub(super) options: Options,
    /// All events up to this revision were published here.
    pub(super) current: i64,
    pub(super) streams: Slab<Stream>,
    pub(super) watchers: Slab<Watcher>,
    /// Synced watchers.
    pub(super) index: Index,
    /// Unsynced watchers by serial number, so that the first one is served first.
    pub(super) unsynced: BTreeMap<u64, u32>,
    /// The last batches up to `current`, without gaps.
    pub(super) recent: VecDeque<Arc<EventBatch>>,
    pub(super) recent_bytes: usize,
    /// Whether a [`super::CatchUp`] is in progress.
    pub(super) is_reading: bool,
    pub(super) turn: Turn,
    pub(super) pins: Pins,
    ready: Vec<StreamId>,
    waiting_for_progress: BTreeSet<u32>,
    serial: u64,
    pub(super) scratch: Scratch,
    pub(super) stats: Stats,
}

impl Hub {
    /// Makes a hub without streams. The first batch to publish begins with revision `current` + 1.
    pub fn new(options: Options, current: i64) -> Self {
        Self { options, current, ..Self::default() }
    }

    /// Returns the revision up to which events were published here.
    pub fn revision(&self) -> i64 {
        self.current
    }

    /// Returns the statistics.
    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// Returns the statistics of an open stream.
    pub fn stream_stats(&self, stream: StreamId) -> StreamStats {
        let Stream { watchers, stalled, queued_bytes, .. } = &self.streams[stream.0 as usize];
        StreamStats {
            watchers: watchers.len(),
            stalled: stalled.len(),
            queued_bytes: *queued_bytes,
        }
    }

    /// Opens a stream, which must be closed with [`Hub::close_stream`].
    pub fn open_stream(&mut self) -> StreamId {
        self.stats.streams += 1;
        StreamId(slot(self.streams.insert(Stream::default())))
    }

    /// Closes a stream and drops its watchers and its queue. Its id may be reused.
    pub fn close_stream(&mut self, stream: StreamId) {
        let Some(closed) = self.streams.get_mut(stream.0 as usize) else { return };
        for watcher in std::mem::take(&mut closed.watchers).into_values() {
            self.remove_watcher(watcher);
        }
        let closed = self.streams.remove(stream.0 as usize);
        self.waiting_for_progress.remove(&stream.0);
        self.stats.streams -= 1;
        self.stats.pending_events -=
            closed.queue.iter().map(|answer| answer.events().len()).sum::<usize>();
    }

    /// Creates a watcher, or refuses to; both are answered. The caller has checked the permission
    /// to read the range, except for a negative start revision, which is refused first. Returns the
    /// watcher's id.
    pub fn create(
        &mut self,
        stream: StreamId,
        request: &WatchCreateRequest,
        history: &impl History,
    ) -> Option<i64> {
        self.create_with(stream, request, FutureStart::Expected, history)
    }

    /// Like [`Hub::create`]. `future` decides whether a watcher of a future revision is canceled.
    pub fn create_with(
        &mut self,
        stream: StreamId,
        request: &WatchCreateRequest,
        future: FutureStart,
        history: &impl History,
    ) -> Option<i64> {
        // Read before the watcher exists, so that it misses no later change.
        let current = history.current();
        match self.try_create(stream, request, current) {
            Ok(watch_id) => {
                let slot = self.streams[stream.0 as usize].watchers[&watch_id];
                if future.has_lost(request.start_revision, current) {
                    self.push(stream, watch_id, current, Body::Created);
                    self.cancel_compacted(slot, current);
                } else {
                    self.settle(slot);
                    self.pin_created(slot, history);
                    self.push(stream, watch_id, current, Body::Created);
                }
                Some(watch_id)
            }
            Err(refused) => {
                self.refuse(stream, refused, history);
                None
            }
        }
    }

    /// Creates a watcher for the member itself. Of a revision that deletes very many keys, it gets
    /// only the first deletions in its range, at least one.
    pub fn subscribe(
        &mut self,
        stream: StreamId,
        request: &WatchCreateRequest,
        history: &impl History,
    ) {
        let Some(watch_id) = self.create(stream, request, history) else { return };
        let slot = self.streams[stream.0 as usize].watchers[&watch_id];
        let watcher = &mut self.watchers[slot as usize];
        watcher.flags.set(Flags::TRUNCATED, true);
        // Nearly all of them continue after a revision that was read a moment ago.
        if watcher.state == State::Unsynced && watcher.next > history.compacted() {
            self.unsynced.remove(&watcher.serial);
            self.replay_recent(slot, history);
        }
    }

    /// Answers that a watcher was refused.
    pub fn refuse(&mut self, stream: StreamId, refused: Refused, history: &impl History) {
        self.push(stream, NO_WATCH, history.current(), Body::Refused(refused));
    }

    /// Cancels a watcher and answers the request. An unknown id is not answered.
    pub fn cancel(&mut self, stream: StreamId, watch_id: i64, history: &impl History) {
        let Some(found) = self.streams.get_mut(stream.0 as usize) else { return };
        let Some(watcher) = found.watchers.remove(&watch_id) else { return };
        self.remove_watcher(watcher);
        self.push(stream, watch_id, history.current(), Body::Canceled);
    }

    /// Withholds events and progress from one of the [`Hub::active`] watchers, without an answer.
    pub fn pause(&mut self, stream: StreamId, watch_id: i64) {
        let owner = &mut self.streams[stream.0 as usize];
        let slot = owner.watchers[&watch_id];
        owner.stalled.remove(&slot);
        if self.watchers[slot as usize].state == State::Synced {
            self.unsync(slot, self.current + 1);
        }
        let watcher = &mut self.watchers[slot as usize];
        assert_ne!(watcher.state, State::Compacted, "only active watchers are paused");
        self.unsynced.remove(&watcher.serial);
        // The new serial number discards the history that is being read for the watcher.
        self.serial += 1;
        watcher.serial = self.serial;
        watcher.state = State::Paused;
    }

    /// Pauses all watchers of a stream that is about to end, so that its client can resume them.
    ///
    /// A client resumes after its last response. The watcher of a quiet key may have had none since
    /// revision 5, and would be canceled after a compaction to 9, although it has missed nothing.
    /// Only such a watcher gets a progress response, because its program may expect none.
    pub fn prepare_end(&mut self, stream: StreamId, history: &impl History) {
        for watch_id in self.active(stream) {
            self.pause(stream, watch_id);
            let slot = self.streams[stream.0 as usize].watchers[&watch_id];
            let Watcher { start, next, .. } = self.watchers[slot as usize];
            if start < history.compacted() && history.compacted() <= next {
                self.push(stream, watch_id, next - 1, Body::Progress);
            }
        }
    }

    /// Lets an active watcher continue with the first event that it has missed, if it is paused.
    pub fn resume(&mut self, stream: StreamId, watch_id: i64) {
        let slot = self.streams[stream.0 as usize].watchers[&watch_id];
        if self.watchers[slot as usize].state == State::Paused {
            self.settle(slot);
        }
    }

    /// Returns the ids of a stream's watchers that may get events.
    pub fn active(&self, stream: StreamId) -> Vec<i64> {
        let watchers = self.streams.get(stream.0 as usize).map(|stream| &stream.watchers);
        let is_active = |slot: u32| self.watchers[slot as usize].state != State::Compacted;
        let watchers = watchers.into_iter().flatten();
        watchers.filter_map(|(id, slot)| is_active(*slot).then_some(*id)).collect()
    }

    /// Returns the streams and ids of the watchers that have to read `revision` from history.
    pub fn lagging_at(&self, revision: i64) -> Vec<(StreamId, i64)> {
        let watchers = self.watchers.iter().map(|(_, watcher)| watcher);
        watchers
            .filter(|watcher| {
                watcher.next <= revision
                    && !matches!(watcher.state, State::Synced | State::Compacted)
            })
            .map(|watcher| (StreamId(watcher.stream), watcher.id))
            .collect()
    }

    /// Answers a progress request, once for all watchers, if all are synced and none waits for a
    /// future revision. The answer's revision is at least the current one at the time of the
    /// request: until that is published here, while a watcher reads a long revision, and while the
    /// stream's queue is full, the answer is delayed.
    pub fn progress(&mut self, stream: StreamId, history: &impl History) {
        let asked_at = history.current();
        if self.current >= asked_at {
            return self.progress_for_all(stream);
        }
        if let Some(asking) = self.streams.get_mut(stream.0 as usize) {
            asking.progress_at = Some(asked_at);
            self.waiting_for_progress.insert(stream.0);
        }
    }

    /// Reports progress to each watcher of the stream that has requested notifications, is synced,
    /// and had no events since the last call. To be called every progress interval.
    pub fn progress_tick(&mut self, stream: StreamId) {
        let Some(ticking) = self.streams.get(stream.0 as usize) else { return };
        let watchers: Vec<u32> = ticking.watchers.values().copied().collect();
        for watcher in watchers {
            let watcher = &mut self.watchers[watcher as usize];
            let was_quiet = watcher.flags.has(Flags::QUIET);
            watcher.flags.set(Flags::QUIET, true);
            let is_due = watcher.flags.has(Flags::PROGRESS)
                && was_quiet
                && watcher.has_progressed_to(self.current);
            let watch_id = watcher.id;
            if is_due && self.has_room(stream) {
                self.push(stream, watch_id, self.current, Body::Progress);
            }
        }
    }

    /// Returns whether the stream's queue is below its bounds. If not, accept no requests from its
    /// client.
    pub fn has_room(&self, stream: StreamId) -> bool {
        self.streams.get(stream.0 as usize).is_some_and(|stream| {
            stream.queued_bytes < self.options.queue_bytes_max
                && stream.queue.len() < self.options.queue_answers_max
        })
    }

    /// Returns whether something is queued for the stream.
    pub fn has_answers(&self, stream: StreamId) -> bool {
        self.streams.get(stream.0 as usize).is_some_and(|stream| !stream.queue.is_empty())
    }

    /// Moves the streams that have answers to `out`. Drain each with [`Hub::next_answer`] until
    /// that returns `None`, as fast as the client reads.
    pub fn take_ready(&mut self, out: &mut Vec<StreamId>) {
        for stream in self.ready.drain(..) {
            // The stream may have been closed, and its slot reused by a stream without answers.
            let Some(ready) = self.streams.get_mut(stream.0 as usize) else { continue };
            if std::mem::take(&mut ready.announced) {
                out.push(stream);
            }
        }
    }

    /// Takes the next answer to send. This may make room for stalled watchers, so call
    /// [`Hub::next_catch_up`] afterwards.
    pub fn next_answer(&mut self, stream: StreamId) -> Option<Answer> {
        let taking = self.streams.get_mut(stream.0 as usize)?;
        let answer = taking.queue.pop_front();
        if let Some(answer) = &answer {
            taking.queued_bytes -= answer.bytes();
            self.stats.pending_events -= answer.events().len();
        } else {
            // Most streams are idle most of the time, so they keep no memory.
            taking.queue = VecDeque::new();
        }
        let is_low = taking.is_low(&self.options);
        if is_low && !taking.stalled.is_empty() {
            for watcher in std::mem::take(&mut taking.stalled) {
                self.queue_unsynced(watcher);
            }
        }
        if is_low && self.streams[stream.0 as usize].progress_at.is_some() {
            self.answer_waiting_progress();
        }
        answer
    }

    fn try_create(
        &mut self,
        stream: StreamId,
        request: &WatchCreateRequest,
        current: i64,
    ) -> Result<i64, Refused> {
        if request.start_revision < 0 {
            return Err(Refused::Compacted);
        }
        let span = Span::parse(&request.key, &request.range_end)?;
        let Some(owner) = self.streams.get_mut(stream.0 as usize) else {
            return Err(Refused::EmptyRange);
        };
        let id = owner.choose_id(request.watch_id)?;
        // Progress may be reported at once, but not below the revision of the answer to the
        // creation.
        let (start, next) = match request.start_revision {
            0 => (current, current + 1),
            start => (start, start),
        };
        let watcher = slot(self.watchers.vacant_key());
        owner.watchers.insert(id, watcher);
        self.serial += 1;
        self.watchers.insert(Watcher {
            stream: stream.0,
            id,
            serial: self.serial,
            span,
            start,
            next,
            flags: Flags::of(request),
            state: State::Stalled,
        });
        self.stats.watchers += 1;
        self.stats.slow_watchers += 1;
        Ok(id)
    }

    fn pin_created(&mut self, slot: u32, history: &impl History) {
        if self.pins.synced.is_none() {
            self.pins.synced = history.pin(self.current);
        }
        let watcher = &self.watchers[slot as usize];
        let compacted = history.compacted();
        if watcher.state != State::Synced
            && watcher.next >= compacted
            && let Some(pin) = history.pin(compacted.max(watcher.next - 1))
        {
            self.pins.lagging.insert(slot, pin);
        }
    }

    /// Adds a watcher that is in no list to the one where its next revision belongs.
    pub(super) fn settle(&mut self, slot: u32) {
        let watcher = &self.watchers[slot as usize];
        if watcher.next > self.current {
            self.sync(slot);
        } else {
            self.queue_unsynced(slot);
        }
    }

    /// Makes a watcher that is in no list wait for new events.
    pub(super) fn sync(&mut self, slot: u32) {
        let watcher = &mut self.watchers[slot as usize];
        watcher.state = State::Synced;
        watcher.flags.set(Flags::READS_LONG_REVISION, false);
        self.pins.lagging.remove(&slot);
        self.index.insert(&self.watchers, slot);
        self.stats.slow_watchers -= 1;
    }

    /// Makes a watcher that is in no list wait for a piece of history.
    pub(super) fn queue_unsynced(&mut self, slot: u32) {
        self.serial += 1;
        let watcher = &mut self.watchers[slot as usize];
        watcher.serial = self.serial;
        watcher.state = State::Unsynced;
        self.unsynced.insert(self.serial, slot);
    }

    /// Makes a watcher that is in no list wait for room.
    pub(super) fn stall(&mut self, slot: u32) {
        let watcher = &mut self.watchers[slot as usize];
        watcher.state = State::Stalled;
        self.streams[watcher.stream as usize].stalled.insert(slot);
    }

    /// Removes a synced watcher from the index; `next` is the first revision that it still needs.
    pub(super) fn unsync(&mut self, slot: u32, next: i64) {
        self.index.remove(&self.watchers, slot);
        let watcher = &mut self.watchers[slot as usize];
        watcher.next = watcher.next.max(next);
        if let Some(pin) = &self.pins.synced {
            self.pins.lagging.insert(slot, pin.at(watcher.next - 1));
        }
        self.stats.slow_watchers += 1;
    }

    /// Removes a watcher that its stream has already removed.
    fn remove_watcher(&mut self, slot: u32) {
        let watcher = &self.watchers[slot as usize];
        let state = watcher.state;
        match state {
            State::Synced => self.index.remove(&self.watchers, slot),
            State::Unsynced => {
                self.unsynced.remove(&watcher.serial);
            }
            State::Stalled => {
                self.streams[watcher.stream as usize].stalled.remove(&slot);
            }
            State::Reading | State::Paused | State::Compacted => {}
        }
        self.watchers.remove(slot as usize);
        self.pins.lagging.remove(&slot);
        if self.watchers.is_empty() {
            self.pins.synced = None;
        }
        match state {
            State::Compacted => return,
            State::Synced => {}
            State::Unsynced | State::Stalled | State::Reading | State::Paused => {
                self.stats.slow_watchers -= 1;
            }
        }
        self.stats.watchers -= 1;
    }

    /// Answers delayed progress requests whose revision is published and whose stream has room.
    pub(super) fn answer_waiting_progress(&mut self) {
        if self.waiting_for_progress.is_empty() {
            return;
        }
        for stream in std::mem::take(&mut self.waiting_for_progress) {
            let Some(asking) = self.streams.get_mut(stream as usize) else { continue };
            if asking.progress_at.is_some_and(|at| at > self.current) {
                self.waiting_for_progress.insert(stream);
            } else if asking.progress_at.take().is_some() {
                self.progress_for_all(StreamId(stream));
            }
        }
    }

    fn progress_for_all(&mut self, stream: StreamId) {
        let Some(asking) = self.streams.get(stream.0 as usize) else { return };
        let mut is_delayed = false;
        for &slot in asking.watchers.values() {
            let watcher = &self.watchers[slot as usize];
            if watcher.flags.has(Flags::READS_LONG_REVISION) && watcher.state != State::Compacted {
                is_delayed = true;
            } else if !watcher.has_progressed_to(self.current) {
                return;
            }
        }
        if asking.watchers.is_empty() {
            return;
        }
        if !is_delayed && self.has_room(stream) {
            self.push(stream, NO_WATCH, self.current, Body::Progress);
        } else {
            self.streams[stream.0 as usize].progress_at = Some(self.current);
            self.waiting_for_progress.insert(stream.0);
        }
    }

    fn push(&mut self, stream: StreamId, watch_id: i64, revision: i64, body: Body) {
        self.push_answer(stream, Answer { watch_id, revision, may_fragment: false, body });
    }

    /// Queues an answer, and adds the stream to the ready ones if it had none.
    pub(super) fn push_answer(&mut self, stream: StreamId, answer: Answer) {
        let Some(to) = self.streams.get_mut(stream.0 as usize) else { return };
        to.queued_bytes += answer.bytes();
        self.stats.pending_events += answer.events().len();
        self.stats.events_total += match &answer.body {
            Body::Long(long) => long.count,
            _ => answer.events().len() as u64,
        };
        if to.queue.is_empty() && !to.announced {
            to.announced = true;
            self.ready.push(stream);
        }
        to.queue.push_back(answer);
    }
}

impl Stream {
    /// Returns the requested id, or for 0 the lowest free one from the counter on.
    fn choose_id(&mut self, asked: i64) -> Result<i64, Refused> {
        if asked != 0 {
            let is_free = !self.watchers.contains_key(&asked);
            return is_free.then_some(asked).ok_or(Refused::DuplicateId);
        }
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        Ok(id)
    }
}

/// Converts a slab key to four bytes.
pub(super) fn slot(key: usize) -> u32 {
    u32::try_from(key).expect("memory ends before 2^32 streams or watchers")
}

#[cfg(test)]
impl Hub {
    /// Checks that every watcher is where its state says, that counters are right, and that queues
    /// are within their bounds.
    pub(super) fn check(&self) {
        let mut slow = 0;
        let mut live = 0;
        for (key, watcher) in &self.watchers {
            let slot = slot(key);
            let stream = &self.streams[watcher.stream as usize];
            assert_eq!(stream.watchers.get(&watcher.id), Some(&slot));
            let is_stalled = stream.stalled.contains(&slot);
            assert_eq!(is_stalled, watcher.state == State::Stalled);
            let mut is_synced = false;
            let probe = watcher.span.start();
            self.index.find(&self.watchers, probe, |found| is_synced |= found == slot);
            assert_eq!(is_synced, watcher.state == State::Synced);
            if watcher.state == State::Unsynced {
                assert_eq!(self.unsynced.get(&watcher.serial), Some(&slot));
            }
            live += usize::from(watcher.state != State::Compacted);
            slow += usize::from(!matches!(watcher.state, State::Compacted | State::Synced));
        }
        assert_eq!((self.stats.watchers, self.stats.slow_watchers), (live, slow));
        let states = self.watchers.iter().map(|(_, watcher)| watcher.state);
        let unsynced = states.filter(|state| *state == State::Unsynced).count();
        assert_eq!(self.unsynced.len(), unsynced, "nobody else waits");
        for (_, stream) in &self.streams {
            let bytes = stream.queue.iter().map(Answer::bytes);
            assert_eq!(stream.queued_bytes, bytes.sum::<usize>());
            let with_events = stream.queue.iter().filter(|answer| !answer.events().is_empty());
            let before_last: Vec<usize> = with_events.map(Answer::bytes).rev().skip(1).collect();
            assert!(before_last.len() < self.options.queue_answers_max);
            assert!(before_last.iter().sum::<usize>() < self.options.queue_bytes_max);
        }
    }
}
