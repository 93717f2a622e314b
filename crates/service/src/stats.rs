//! What services count: one set of counters per serving thread, so that counting contends with no other thread.
//!
//! The server shows all of it under etcd's metric names.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use machine::{RequestKind, watch};
use node::Failure;
use parking_lot::Mutex;
use rpc::api::method::Kind;
use rpc::api::status::{Code, Status};
use rpc::histogram::{Histogram, Shape};

/// Buckets of a request, and of a turn of a watch stream.
pub const REQUEST: Shape = Shape::seconds(Duration::from_millis(1), 14);
/// Buckets of a range.
const RANGE: Shape = Shape::seconds(Duration::from_micros(100), 20);
/// Buckets of what reads the whole store.
const HASH: Shape = Shape::seconds(Duration::from_millis(10), 15);

/// What the services of all threads count.
#[derive(Debug)]
pub struct Stats {
    /// By serving thread.
    pub threads: Box<[ThreadStats]>,
    /// Calls by the client's version.
    pub clients: ClientRequests,
    /// Reads that failed for a reason of our own.
    pub read_faults: AtomicU64,
    /// Hashes of the whole file's content.
    pub hash: Histogram,
    /// Hashes of the keys at a revision.
    pub hash_kv: Histogram,
    /// Snapshots streamed to clients.
    pub snapshot: Histogram,
    /// Defragmentations.
    pub defragment: Histogram,
    /// Defragmentations in progress.
    pub defragmenting: AtomicU64,
    /// Learners that this member was to give a vote.
    pub promotions: Promotions,
}

/// What one serving thread counts.
#[derive(Debug)]
#[repr(align(128))]
pub struct ThreadStats {
    /// By kind, then by success.
    pub requests: [[Histogram; 2]; RequestKind::ALL.len()],
    /// Transactions that did not go through the log, by success.
    pub read_only_txns: [Histogram; 2],
    /// By success.
    pub ranges: [Histogram; 2],
    /// Requests whose outcome is not known.
    pub proposals_failed: AtomicU64,
    /// Reads that could not be made linearizable.
    pub read_indexes_failed: AtomicU64,
    /// Those of them that timed out.
    pub read_indexes_slow: AtomicU64,
    /// Reads that took longer than an apply should.
    pub slow_applies: AtomicU64,
    /// Watch streams that ended because of what their clients had sent.
    pub broken_watches: AtomicU64,
    /// Keep-alive streams likewise.
    pub broken_keep_alives: AtomicU64,
    /// Watch streams.
    pub watch: WatchStats,
    /// The v2 API.
    pub v2: V2Stats,
}

/// What watch streams hold, and how long they take to send.
#[derive(Debug)]
pub struct WatchStats {
    /// What the thread's hub holds.
    pub hub: Mutex<watch::Stats>,
    /// Turns with events.
    pub events: Histogram,
    /// The same, divided by their events.
    pub per_event: Histogram,
    /// Turns with control responses only.
    pub control: Histogram,
    /// Rounds of periodic progress notifications.
    pub progress: Histogram,
}

/// Requests and waits of the v2 API.
#[derive(Debug, Default)]
pub struct V2Stats {
    /// By action, then by success.
    pub requests: [[AtomicU64; 2]; 7],
    /// Clients that wait.
    pub watchers: AtomicU64,
}

impl Stats {
    /// Creates stats for `threads` serving threads.
    pub fn new(threads: usize) -> Self {
        Self {
            threads: (0..threads).map(|_| ThreadStats::default()).collect(),
            clients: ClientRequests::default(),
            read_faults: AtomicU64::new(0),
            hash: Histogram::new(HASH),
            hash_kv: Histogram::new(HASH),
            snapshot: Histogram::new(Shape::seconds(Duration::from_millis(10), 17)),
            defragment: Histogram::new(Shape::seconds(Duration::from_millis(100), 13)),
            defragmenting: AtomicU64::new(0),
            promotions: Promotions::default(),
        }
    }

    /// Returns what serving thread number `thread` counts.
    pub fn thread(&self, thread: u8) -> &ThreadStats {
        &self.threads[usize::from(thread)]
    }

    pub(crate) fn read_failed(&self) {
        self.read_faults.fetch_add(1, Ordering::Relaxed);
    }
}

impl Default for WatchStats {
    fn default() -> Self {
        let [events, per_event, control, progress] =
            std::array::from_fn(|_| Histogram::new(REQUEST));
        Self { hub: Mutex::default(), events, per_event, control, progress }
    }
}

impl WatchStats {
    /// Adds a turn in which a stream has sent `events`, or control responses only.
    pub(crate) fn sent(&self, events: usize, took: Duration) {
        match u32::try_from(events) {
            Ok(0) => self.control.observe(took),
            Ok(count) => {
                self.events.observe(took);
                self.per_event.observe(took / count);
            }
            Err(_more) => self.events.observe(took),
        }
    }
}

impl Default for ThreadStats {
    fn default() -> Self {
        let both = |shape| std::array::from_fn(|_| Histogram::new(shape));
        Self {
            requests: std::array::from_fn(|_| both(REQUEST)),
            read_only_txns: both(REQUEST),
            ranges: both(RANGE),
            proposals_failed: AtomicU64::new(0),
            read_indexes_failed: AtomicU64::new(0),
            read_indexes_slow: AtomicU64::new(0),
            slow_applies: AtomicU64::new(0),
            broken_watches: AtomicU64::new(0),
            broken_keep_alives: AtomicU64::new(0),
            watch: WatchStats::default(),
            v2: V2Stats::default(),
        }
    }
}

impl ThreadStats {
    /// Adds a request that went, or should have gone, through the log, and how long its caller waited.
    pub(crate) fn proposed(&self, kind: RequestKind, is_ok: bool, took: Duration) {
        self.requests[kind as usize][usize::from(is_ok)].observe(took);
    }

    /// Adds a request whose outcome is not known.
    pub(crate) fn proposal_failed(&self) {
        self.proposals_failed.fetch_add(1, Ordering::Relaxed);
    }

    /// Adds a range; `reading` is the part of `took` after it was known to be linearizable.
    pub(crate) fn ranged(&self, is_ok: bool, took: Duration, reading: Duration) {
        self.requests[RequestKind::Range as usize][usize::from(is_ok)].observe(took);
        self.ranges[usize::from(is_ok)].observe(reading);
    }

    /// Adds a range that could not be made linearizable.
    pub(crate) fn unread_range(&self, took: Duration) {
        self.requests[RequestKind::Range as usize][0].observe(took);
    }

    /// Adds a transaction that did not go through the log.
    pub(crate) fn read_only_txn(&self, is_ok: bool, took: Duration) {
        self.read_only_txns[usize::from(is_ok)].observe(took);
    }

    /// Adds a read that could not be made linearizable.
    pub(crate) fn read_index_failed(&self, failure: Failure) {
        let has_timed_out = matches!(
            failure,
            Failure::TimedOut | Failure::TimedOutLeaderFail | Failure::TimedOutConnectionLost
        );
        let counter =
            if has_timed_out { &self.read_indexes_slow } else { &self.read_indexes_failed };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Adds a watch stream that ends because of what its client has sent. One whose client went away is not broken.
    pub(crate) fn watch_broken(&self, status: &Status) {
        self.broken_watches.fetch_add(u64::from(status.code != Code::Canceled), Ordering::Relaxed);
    }

    /// Adds a keep-alive stream likewise.
    pub(crate) fn keep_alive_broken(&self, status: &Status) {
        let is_broken = u64::from(status.code != Code::Canceled);
        self.broken_keep_alives.fetch_add(is_broken, Ordering::Relaxed);
    }

    /// Adds a read that took longer than an apply should.
    pub(crate) fn slow_apply(&self) {
        self.slow_applies.fetch_add(1, Ordering::Relaxed);
    }
}

/// Learners that were to get a vote.
#[derive(Debug, Default)]
pub struct Promotions {
    /// Those that did.
    pub succeeded: AtomicU64,
    /// Those that did not, by reason; the reasons are texts of ours.
    pub failed: Mutex<BTreeMap<String, u64>>,
}

impl Promotions {
    pub(crate) fn succeeded(&self) {
        self.succeeded.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn failed(&self, reason: &str) {
        *self.failed.lock().entry(reason.to_owned()).or_default() += 1;
    }
}

/// Calls of clients of one version: unary calls and streams.
type ByKind = [AtomicU64; 2];

/// Versions that clients have named. Each is a series of its own for the life of the process, and a client may name
/// anything: after `COUNT_MAX` of them, and for texts that are too long, all others share one.
#[derive(Debug, Default)]
pub struct ClientRequests(Mutex<BTreeMap<Box<str>, Arc<ByKind>>>);

impl ClientRequests {
    const COUNT_MAX: usize = 64;
    const BYTES_MAX: usize = 32;
    const OTHER: &str = "other";

    fn of(&self, version: &str) -> Arc<ByKind> {
        let mut known = self.0.lock();
        if let Some(by_kind) = known.get(version) {
            return Arc::clone(by_kind);
        }
        // One entry is kept for the others.
        let has_entry = version.len() <= Self::BYTES_MAX && known.len() < Self::COUNT_MAX - 1;
        let label = if has_entry { version } else { Self::OTHER };
        Arc::clone(known.entry(label.into()).or_default())
    }

    /// Returns the unary calls and the streams of each version.
    pub fn counts(&self) -> Vec<(Box<str>, [u64; 2])> {
        let known = self.0.lock();
        let counts = known.iter().map(|(version, by_kind)| {
            (version.clone(), by_kind.each_ref().map(|count| count.load(Ordering::Relaxed)))
        });
        counts.collect()
    }
}

/// One serving thread's access to the counters, without a lock for versions that it has met.
#[derive(Debug, Default)]
pub(crate) struct KnownClients(RefCell<Vec<(Box<str>, Arc<ByKind>)>>);

impl KnownClients {
    /// Counts a call by the client's version.
    pub(crate) fn count(&self, all: &ClientRequests, kind: Kind, version: &str) {
        let kind = usize::from(kind != Kind::Unary);
        let mut known = self.0.borrow_mut();
        if let Some((_, by_kind)) = known.iter().find(|(met, _)| **met == *version) {
            by_kind[kind].fetch_add(1, Ordering::Relaxed);
            return;
        }
        let by_kind = all.of(version);
        by_kind[kind].fetch_add(1, Ordering::Relaxed);
        if known.len() < ClientRequests::COUNT_MAX && version.len() <= ClientRequests::BYTES_MAX {
            known.push((version.into(), by_kind));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_count_by_kind_and_version() {
        let (all, known) = (ClientRequests::default(), KnownClients::default());
        for _ in 0..3 {
            known.count(&all, Kind::Unary, "3.7");
        }
        known.count(&all, Kind::BidiStream, "3.7");
        assert_eq!(all.counts(), [("3.7".into(), [3, 1])]);
    }

    #[test]
    fn clients_cannot_create_series_without_end() {
        let (all, known) = (ClientRequests::default(), KnownClients::default());
        known.count(&all, Kind::Unary, "3.7.1");
        known.count(&all, Kind::Unary, &"9".repeat(33));
        for number in 0..1000 {
            known.count(&all, Kind::Unary, &number.to_string());
        }
        known.count(&all, Kind::Unary, "3.7.1");
        assert!(all.counts().len() <= ClientRequests::COUNT_MAX);
        assert_eq!(all.of("3.7.1")[0].load(Ordering::Relaxed), 2);
        assert!(all.of("other")[0].load(Ordering::Relaxed) > 900);
        assert!(known.0.borrow().len() <= ClientRequests::COUNT_MAX);
    }
}
