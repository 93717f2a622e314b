//! Keeps compacted history readable for the reads that began before the compaction.
//!
//! Such a read holds a [`Pin`]. A compaction never waits for a pin: it deletes its records and
//! frees the quota as usual. But it first opens a view of the engine, which still has the records,
//! and it leaves their revisions in the key index.
//!
//! For example, a list pins revision 5, and a client compacts to 9. New reads below 9 are refused,
//! but the oldest *retained* revision does not change. When the list ends or a bound is reached,
//! that revision becomes 9, and the backend thread closes the view and trims the index.
//!
//! Nothing of this is stored or replicated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use storage::backend::{self, Backend};

use crate::{ReadError, Refusal, Revision};

/// How long the history of a compaction is retained.
pub(crate) const RETAINED_MAX: Duration = Duration::from_mins(1);

/// Keeps the state at a main revision, and all later changes, readable within the bounds.
#[derive(Debug)]
pub struct Pin {
    /// Not the store: a stuck watcher would keep a store that a snapshot has replaced.
    pins: Arc<Pins>,
    revision: i64,
}

#[derive(Debug)]
struct Pins {
    /// The number of pins at each revision. Those below `oldest` have expired.
    counts: Mutex<BTreeMap<i64, usize>>,
    /// Invariant: raised under the lock of `counts`, before anything below it becomes unreadable.
    oldest: AtomicI64,
}

/// The pins of a store, and what is kept for them.
#[derive(Debug)]
pub(crate) struct Retention {
    pins: Arc<Pins>,
    /// By ascending revision.
    views: Mutex<Vec<RetainedView>>,
    /// The key index has lost all that a compaction to this revision removes.
    trimmed: AtomicI64,
}

/// The engine as it was before the compaction to `revision` deleted its first record.
#[derive(Debug, Clone)]
pub(crate) struct RetainedView {
    pub(crate) revision: i64,
    pub(crate) engine: backend::Reader,
    /// When [`Retention::release`] first saw the view.
    since: Option<Duration>,
}

impl Pin {
    fn new(pins: &Arc<Pins>, revision: i64) -> Self {
        let mut counts = pins.counts.lock();
        let revision = revision.max(pins.oldest.load(Ordering::Acquire));
        *counts.entry(revision).or_default() += 1;
        Self { pins: Arc::clone(pins), revision }
    }

    /// Pins another revision of the same store.
    pub(crate) fn at(&self, revision: i64) -> Self {
        Self::new(&self.pins, revision)
    }

    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }
}

impl PartialEq for Pin {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.pins, &other.pins) && self.revision == other.revision
    }
}

impl Eq for Pin {}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut counts = self.pins.counts.lock();
        let count = counts.get_mut(&self.revision).expect("each pin is counted");
        *count -= 1;
        if *count == 0 {
            counts.remove(&self.revision);
        }
    }
}

impl Retention {
    pub(crate) fn new() -> Self {
        let pins = Arc::new(Pins { counts: Mutex::default(), oldest: AtomicI64::new(-1) });
        Self { pins, views: Mutex::default(), trimmed: AtomicI64::new(-1) }
    }

    /// Pins `revision`, or the oldest retained revision if that is later.
    pub(crate) fn pin(&self, revision: i64) -> Pin {
        Pin::new(&self.pins, revision)
    }

    /// Returns the lowest revision that a read which has begun can still see, or −1.
    pub(crate) fn oldest(&self) -> i64 {
        self.pins.oldest.load(Ordering::Acquire)
    }

    /// Prepares for the removal of the history below `revision`. Returns whether a pin needs that
    /// history, so that the key index has to keep it.
    pub(crate) fn retain(&self, revision: i64, backend: &Backend) -> Result<bool, storage::Fault> {
        if self.release_unpinned(revision) {
            return Ok(false);
        }
        let engine = backend.reader()?;
        self.views.lock().push(RetainedView { revision, engine, since: None });
        Ok(true)
    }

    /// Returns the view of the first compaction after `at`. A compaction opens its view before it
    /// deletes, so ask *after* opening the view that is to be used otherwise.
    pub(crate) fn view_after(&self, at: Revision) -> Option<RetainedView> {
        self.views.lock().iter().find(|view| at < Revision::end_of(view.revision)).cloned()
    }

    /// Converts the result of a read of `view`, which the backend ends if the disk fills up.
    pub(crate) fn checked<T>(
        &self,
        view: &RetainedView,
        read: Result<T, impl Into<ReadError>>,
    ) -> Result<T, ReadError> {
        if read.is_err() && view.engine.has_expired() {
            self.expire(view.revision);
            return Err(Refusal::Compacted.into());
        }
        read.map_err(Into::into)
    }

    /// Gives up the history that no pin needs, or that exceeds a bound.
    pub(crate) fn release(&self, now: Duration) {
        let mut is_oldest = true;
        for view in &mut *self.views.lock() {
            let age = now.saturating_sub(*view.since.get_or_insert(now));
            if age >= RETAINED_MAX || view.engine.has_expired() {
                self.expire(view.revision);
            } else if is_oldest {
                is_oldest = self.release_unpinned(view.revision);
            }
        }
    }

    /// Gives up the history below `revision`, whatever is pinned.
    pub(crate) fn expire(&self, revision: i64) {
        let _counts = self.pins.counts.lock();
        self.pins.oldest.fetch_max(revision, Ordering::Release);
    }

    /// Gives up the history below `revision` unless a pin needs it; returns whether it did.
    fn release_unpinned(&self, revision: i64) -> bool {
        let counts = self.pins.counts.lock();
        let first = counts.range(self.oldest()..).next();
        let is_unpinned = first.is_none_or(|(pinned, _)| *pinned >= revision);
        if is_unpinned {
            self.pins.oldest.fetch_max(revision, Ordering::Release);
        }
        is_unpinned
    }

    /// Closes the views of released history. That may close a file which a defragmentation has
    /// replaced, so the backend thread does it, and without the lock.
    pub(crate) fn close_released(&self) {
        let oldest = self.oldest();
        let released: Vec<RetainedView> =
            self.views.lock().extract_if(.., |view| view.revision <= oldest).collect();
        drop(released);
    }

    /// Returns the newest compaction that is complete in the key index, or −1.
    pub(crate) fn trimmed(&self) -> i64 {
        self.trimmed.load(Ordering::Acquire)
    }

    pub(crate) fn set_trimmed(&self, revision: i64) {
        self.trimmed.store(revision, Ordering::Release);
    }
}
