//! The way from the member to the shipper. It never blocks, and drops what does not fit.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use machine::Committed;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::Instant;

/// Hands commits and confirmations to a shipper.
#[derive(Debug, Clone)]
pub struct Feed {
    /// Bounded by `bytes_max`.
    pub(super) messages: UnboundedSender<Message>,
    pub(super) stats: Arc<Stats>,
    pub(super) bytes_max: u64,
}

#[derive(Debug)]
pub(super) enum Message {
    Commit(Committed, Instant, Buffered),
    Confirm(Confirmation),
    Tick(Option<Confirmation>),
    Stop,
}

/// Says that the commits up to `index` have every write that the cluster acknowledged before `asked`.
#[derive(Debug, Clone, Copy)]
pub struct Confirmation {
    /// An applied index.
    pub index: u64,
    /// When the member asked for it.
    pub asked: Instant,
}

impl Feed {
    /// Passes a commit that began `at`. Must be called before its index counts as durable.
    pub fn commit(&self, committed: Committed, at: Instant) {
        // One commit may exceed the bound, or a small buffer would take none.
        if self.stats.buffered_bytes.load(Relaxed) >= self.bytes_max {
            return self.stats.has_dropped.store(true, Relaxed);
        }
        let buffered = Buffered::new(&self.stats, committed.bytes());
        self.send(Message::Commit(committed, at, buffered));
    }

    /// Passes a confirmation, whose commits may still be to come. A time can be restored only if one precedes it closely.
    pub fn confirm(&self, confirmation: Confirmation) {
        self.send(Message::Confirm(confirmation));
    }

    /// Ends an interval, after the commits of `confirmation`. Without a quorum there is no confirmation.
    pub fn tick(&self, confirmation: Option<Confirmation>) {
        self.send(Message::Tick(confirmation));
    }

    /// Makes the shipper upload what it has, and end.
    pub fn stop(&self) {
        self.send(Message::Stop);
    }

    fn send(&self, message: Message) {
        // Fails only after the stop.
        drop(self.messages.send(message));
    }
}

/// What a shipper counts.
#[derive(Debug, Default)]
pub struct Stats {
    /// The newest confirmed time that can be restored, in milliseconds; 0 if there is none.
    pub confirmed_ms: AtomicU64,
    /// The time of the newest complete snapshot, likewise.
    pub snapshot_ms: AtomicU64,
    /// The time from which every revision of the history can be restored, likewise.
    pub oldest_ms: AtomicU64,
    /// How far the member's clock is ahead of the store's; 0 if they agree.
    pub skew_ms: AtomicI64,
    /// What the last listing has shown, in the order of [`Self::PROBLEMS`].
    pub problems: [AtomicU64; 5],
    /// Changes that wait for their upload.
    pub buffered_bytes: AtomicU64,
    /// The size of all files that were stored.
    pub uploaded_bytes: AtomicU64,
    /// Failures, in the order of [`Self::OPERATIONS`].
    pub failures: [AtomicU64; 4],
    /// Chains that were begun, in the order of [`Self::REASONS`].
    pub chains: [AtomicU64; 4],
    /// Whether the last attempt to store a file has failed.
    pub is_failing: AtomicBool,
    /// Whether a commit was dropped since the chain began.
    pub(super) has_dropped: AtomicBool,
}

impl Stats {
    /// What can fail.
    pub const OPERATIONS: [&str; 4] = ["upload", "snapshot", "list", "delete"];
    /// What a listing can show.
    pub const PROBLEMS: [&str; 5] = ["gap", "lost", "damage", "fork", "retention"];
    /// Why a chain begins.
    pub const REASONS: [&str; 4] = ["start", "buffer_full", "leader_snapshot", "missing_file"];
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Operation {
    Upload,
    Snapshot,
    List,
    Delete,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Reason {
    Start,
    BufferFull,
    LeaderSnapshot,
    MissingFile,
}

/// Counts as part of the buffer until it is dropped.
#[derive(Debug)]
pub(super) struct Buffered(Arc<Stats>, u64);

impl Buffered {
    pub(super) fn new(stats: &Arc<Stats>, bytes: u64) -> Self {
        stats.buffered_bytes.fetch_add(bytes, Relaxed);
        Self(Arc::clone(stats), bytes)
    }
}

impl Drop for Buffered {
    fn drop(&mut self) {
        self.0.buffered_bytes.fetch_sub(self.1, Relaxed);
    }
}
