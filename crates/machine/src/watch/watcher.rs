//! One watcher.

use std::collections::BTreeSet;

use proto::etcdserverpb::WatchCreateRequest;
use proto::etcdserverpb::watch_create_request::FilterType;

use super::span::Span;
use super::{Event, EventKind};

/// Boolean properties of a watcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Flags(u8);

impl Flags {
    pub(super) const NO_PUT: Self = Self(1);
    pub(super) const NO_DELETE: Self = Self(2);
    pub(super) const PREVIOUS: Self = Self(4);
    pub(super) const FRAGMENT: Self = Self(8);
    pub(super) const PROGRESS: Self = Self(16);
    /// No event was sent since the last periodic progress report.
    pub(super) const QUIET: Self = Self(32);
    /// It does not need all deletions of a long revision: see [`Truncation`].
    pub(super) const TRUNCATED: Self = Self(64);
    /// The watcher is unsynced only to read a long revision. In etcd it would be synced, so a
    /// progress request waits for it instead of being dropped.
    pub(super) const READS_LONG_REVISION: Self = Self(128);

    /// Reads the flags of a request. Unknown filters have no effect.
    pub(super) fn of(request: &WatchCreateRequest) -> Self {
        let mut flags = Self::QUIET;
        let filters = |filter: FilterType| request.filters.contains(&(filter as i32));
        flags.set(Self::NO_PUT, filters(FilterType::Noput));
        flags.set(Self::NO_DELETE, filters(FilterType::Nodelete));
        flags.set(Self::PREVIOUS, request.prev_kv);
        flags.set(Self::FRAGMENT, request.fragment);
        flags.set(Self::PROGRESS, request.progress_notify);
        flags
    }

    pub(super) fn has(self, flag: Self) -> bool {
        self.0 & flag.0 != 0
    }

    pub(super) fn set(&mut self, flag: Self, on: bool) {
        if on {
            self.0 |= flag.0;
        } else {
            self.0 &= !flag.0;
        }
    }

    /// Returns whether the watcher wants events of this kind.
    pub(super) fn pass(self, is_delete: bool) -> bool {
        !self.has(if is_delete { Self::NO_DELETE } else { Self::NO_PUT })
    }
}

/// Shortens one revision for [`Flags::TRUNCATED`] watchers: after its first events, each gets only
/// one more deletion. Holds the watchers that have got it.
#[derive(Debug, Default)]
pub(super) struct Truncation(BTreeSet<u32>);

impl Truncation {
    const WHOLE_EVENTS: u32 = 256;

    /// Returns whether a watcher gets the event at `place` in the revision.
    pub(super) fn keeps(&mut self, watcher: u32, flags: Flags, place: u32, event: &Event) -> bool {
        place < Self::WHOLE_EVENTS
            || !flags.has(Flags::TRUNCATED)
            || event.kind != EventKind::Delete
            || self.0.insert(watcher)
    }
}

/// The source of a watcher's next events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// Batches; it is in the index. Everything from `next` to the hub's revision was delivered, or
    /// concerns other watchers.
    Synced,
    /// History; it waits for its turn, in the order of serial numbers.
    Unsynced,
    /// History, as soon as its stream's queue has room.
    Stalled,
    /// From history, which is being read.
    Reading,
    /// History, after [`super::Hub::resume`].
    Paused,
    /// None: what it needs is compacted. Only its id is still in use.
    Compacted,
}

/// Kept small, because there may be very many.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) stream: u32,
    pub(super) id: i64,
    /// Unique in the hub, so that events read for one watcher never reach another one in the same
    /// slot. Renewed each time the watcher has to wait for history.
    pub(super) serial: u64,
    pub(super) span: Span,
    /// Progress below this revision is not reported: the requested revision, or the current one at
    /// creation, and later that of the last event from a batch. No client resumes below it.
    pub(super) start: i64,
    /// The first revision whose events may be missing; that of a synced watcher may be below the
    /// hub's revision.
    pub(super) next: i64,
    pub(super) flags: Flags,
    pub(super) state: State,
}

const _: () = assert!(size_of::<Watcher>() <= 56);

impl Watcher {
    /// Returns whether it was sent everything up to `revision`, the hub's, and nothing beyond. A
    /// watcher may have read later events from history, which are not published here yet.
    pub(super) fn has_progressed_to(&self, revision: i64) -> bool {
        self.state == State::Synced && self.start <= revision && self.next <= revision + 1
    }
}
