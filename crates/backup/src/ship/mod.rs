//! Copies a member's commits to a store.
//!
//! Four activities share one thread: `chain` cuts commits into files, `upload` stores them in order, `snapshot` copies the
//! whole state beside them, and `retention` deletes old files. The member never waits for any of them. If a commit is
//! lost on the way, the chain ends, and a new one begins with a snapshot.

mod chain;
mod feed;
pub(crate) mod retention;
mod snapshot;
mod upload;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use machine::{Committed, Reader};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::LocalSet;
use tokio::time::Instant;

use crate::format::PART_BYTES;
use crate::{Error, Keys, Store, Time};
use chain::OpenChain;
pub use feed::{Confirmation, Feed, Stats};
use feed::{Message, Operation, Reason};
use upload::Upload;

/// Each chain costs a snapshot.
const CHAIN_INTERVAL_MIN: Duration = Duration::from_mins(1);
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// How a member is backed up.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Where to.
    pub store: Store,
    /// What encrypts the files.
    pub keys: Keys,
    /// The time between two snapshots.
    pub snapshot_interval: Duration,
    /// How far back restores stay possible; `None` if nothing is ever deleted.
    pub retention: Option<Duration>,
    /// Memory for changes that wait for the store.
    pub buffer_bytes: usize,
}

/// What is backed up.
#[derive(Debug, Clone)]
pub struct Source {
    /// The member's state.
    pub reader: Reader,
    /// The id of its cluster.
    pub cluster: u64,
    /// Its id.
    pub member: u64,
    /// Its clock.
    pub clock: fn() -> Time,
}

/// The receiving end of a [`Feed`].
#[derive(Debug)]
pub struct Shipper {
    context: Context,
    messages: UnboundedReceiver<Message>,
}

/// What the activities share.
#[derive(Debug)]
struct Context {
    settings: Settings,
    source: Source,
    stats: Arc<Stats>,
    /// Files of changes that are not stored yet.
    waiting: Cell<usize>,
    /// Whether the last attempt to store a file has failed.
    is_failing: Cell<bool>,
    /// By [`Operation`].
    warned: [Cell<Option<Instant>>; 4],
}

/// Begins and ends chains.
struct Chains {
    context: Rc<Context>,
    uploads: UnboundedSender<Upload>,
    /// The chain, or why the next one is needed.
    current: Result<OpenChain, Reason>,
    next_allowed: Instant,
}

impl Shipper {
    /// Creates a shipper with its feed.
    pub fn new(settings: Settings, source: Source, stats: Arc<Stats>) -> (Self, Feed) {
        let (sender, messages) = unbounded_channel();
        let feed = Feed {
            messages: sender,
            stats: Arc::clone(&stats),
            bytes_max: settings.buffer_bytes as u64,
        };
        let (waiting, is_failing, warned) = Default::default();
        (
            Self {
                context: Context { settings, source, stats, waiting, is_failing, warned },
                messages,
            },
            feed,
        )
    }

    /// Runs until [`Feed::stop`] was called and everything before it is stored.
    pub async fn run(self) {
        let context = Rc::new(self.context);
        // Bounded by the buffer.
        let (uploads, queue) = unbounded_channel();
        let chains = Chains {
            context: Rc::clone(&context),
            uploads,
            current: Err(Reason::Start),
            next_allowed: Instant::now(),
        };
        let all =
            async { tokio::join!(chains.run(self.messages), upload::in_order(&context, queue)) };
        LocalSet::new().run_until(all).await;
    }
}

impl Chains {
    async fn run(mut self, mut messages: UnboundedReceiver<Message>) {
        while let Some(message) = messages.recv().await {
            match message {
                Message::Commit(committed, time, _buffered) => self.commit(committed, time),
                Message::Tick(confirmation) => self.tick(confirmation),
                Message::Stop => break,
            }
            // Uploads go on while commits are waiting.
            tokio::task::yield_now().await;
        }
        if let Ok(chain) = self.current {
            chain.finish().await;
        }
    }

    fn commit(&mut self, committed: Committed, time: Time) {
        let Ok(chain) = &mut self.current else { return };
        if committed.index <= chain.index() {
            // The first snapshot contains it.
            return;
        }
        if committed.previous_index != chain.index() {
            return self.end(self.cause_of_gap());
        }
        if let Err(error) = chain.add(committed, time) {
            self.context.failed(Operation::Upload, &error);
            self.end(Reason::BufferFull);
        }
    }

    fn tick(&mut self, confirmation: Option<Confirmation>) {
        match (&mut self.current, confirmation) {
            (Ok(chain), _) if chain.has_lost_a_file() => self.end(Reason::MissingFile),
            (Ok(chain), Some(it)) if it.index > chain.index() => self.end(self.cause_of_gap()),
            (Ok(chain), _) => chain.tick(confirmation.map(|it| it.time)),
            // Only a confirmed member has a state that is worth a snapshot.
            (&mut Err(reason), Some(it)) => self.begin(reason, it.time),
            (Err(_), None) => {}
        }
    }

    fn cause_of_gap(&self) -> Reason {
        if self.context.stats.has_dropped.load(Relaxed) {
            Reason::BufferFull
        } else {
            Reason::LeaderSnapshot
        }
    }

    fn begin(&mut self, reason: Reason, confirmed: Time) {
        let context = &self.context;
        if context.waiting.get() > 0 || Instant::now() < self.next_allowed {
            return;
        }
        self.next_allowed = Instant::now() + CHAIN_INTERVAL_MIN;
        context.stats.has_dropped.store(false, Relaxed);
        match OpenChain::begin(context, self.uploads.clone(), confirmed) {
            Ok(chain) => {
                context.stats.chains[reason as usize].fetch_add(1, Relaxed);
                let (location, reason) =
                    (context.settings.store.name(), Stats::REASONS[reason as usize]);
                tracing::info!(location, chain = %chain.name(), reason, "began a backup chain");
                self.current = Ok(chain);
            }
            Err(error) => context.failed(Operation::Snapshot, &error),
        }
    }

    fn end(&mut self, reason: Reason) {
        if let Ok(mut chain) = std::mem::replace(&mut self.current, Err(reason)) {
            chain.tick(None);
            let reason = Stats::REASONS[reason as usize];
            tracing::warn!(chain = %chain.name(), reason, "the backup chain has ended; the next begins when the store has caught up");
        }
    }
}

impl Context {
    /// Returns the size of content at which a file ends. A few files are in memory beside the buffer.
    fn part_bytes(&self) -> usize {
        PART_BYTES.min(self.settings.buffer_bytes / 16)
    }

    fn failed(&self, operation: Operation, error: &dyn std::fmt::Display) {
        self.stats.failures[operation as usize].fetch_add(1, Relaxed);
        let warned = &self.warned[operation as usize];
        if warned.get().is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            warned.set(Some(Instant::now()));
            let operation = Stats::OPERATIONS[operation as usize];
            tracing::warn!(operation, %error, "the backup fails; the member keeps serving, and tries again");
        }
    }

    fn open_view(&self) -> Result<snapshot::View, Error> {
        let snapshot = self.source.reader.snapshot()?;
        Ok(snapshot::View { revision: snapshot.revision()?, time: (self.source.clock)(), snapshot })
    }
}
