//! Copies a member's commits to a store.
//!
//! Four activities share one thread: `chain` cuts commits into files, `upload` stores them in order, `snapshot` copies the
//! whole state beside them, and `audit` checks the store and deletes old files. The member never waits for any of them. If a commit is
//! lost on the way, the chain ends, and a new one begins with a snapshot.

mod audit;
mod chain;
mod clock;
mod encryption;
mod feed;
mod lineage;
mod notes;
mod parts;
mod snapshot;
mod upload;

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use machine::{Committed, Reader};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::task::LocalSet;
use tokio::time::Instant;

use crate::format::PART_BYTES;
use crate::{Catalog, Error, Keys, Store, Time};
use chain::OpenChain;
pub use clock::WallClock;
use clock::{Clock, Era};
use feed::{Buffered, Message, Operation, Reason};
pub use feed::{Confirmation, Feed, Stats};
use lineage::{Lineage, Place};
use snapshot::View;
use upload::Upload;

/// How often an idle member says that nothing has changed.
pub(crate) const IDLE_INTERVAL: Duration = Duration::from_mins(1);
/// Each chain costs a snapshot.
const CHAIN_INTERVAL_MIN: Duration = Duration::from_mins(1);
const SKEWED_ERA_MAX: Duration = Duration::from_hours(1);
const WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// Enough for a week of five members.
const LISTING_BYTES_MIN: usize = 32 << 20;

/// How a member is backed up.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Where to.
    pub store: Store,
    /// What encrypts the files.
    pub keys: Keys,
    /// The time between two uploads.
    pub interval: Duration,
    /// The time between two snapshots.
    pub snapshot_interval: Duration,
    /// How far back restores stay possible; `None` if nothing is ever deleted.
    pub retention: Option<Duration>,
    /// Memory for changes that wait for the store.
    pub buffer_bytes: usize,
    /// The member's `--initial-cluster-token`.
    pub token: String,
    /// A local file that names the store, once the member has used that.
    pub record: Option<PathBuf>,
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
    pub clock: WallClock,
}

/// The receiving end of a [`Feed`].
#[derive(Debug)]
pub struct Shipper {
    context: Context,
    messages: UnboundedReceiver<Message>,
    startup: Option<Startup>,
}

/// The state that the member has started with, and the commits since. A first chain that begins there leaves no gap after
/// the chain before the restart.
#[derive(Debug)]
struct Startup {
    view: View,
    commits: Vec<(Committed, Buffered)>,
}

/// What the activities share.
#[derive(Debug)]
struct Context {
    settings: Settings,
    source: Source,
    stats: Arc<Stats>,
    clock: Clock,
    /// Whether this process or an earlier one has marked the store.
    has_marked: Cell<bool>,
    /// The history of all chains of this process, once the store has answered.
    place: Cell<Option<Place>>,
    /// The time from which that history has to be restorable, and its first revision.
    since: Cell<Option<(Time, i64)>>,
    /// The last one that has arrived.
    confirmation: watch::Sender<Option<Confirmation>>,
    /// The newest confirmation that can be restored, and the newest snapshot.
    confirmed: Cell<Option<(Time, Era)>>,
    snapshot: Cell<Option<(Time, Era)>>,
    /// Files of changes that are not stored yet.
    waiting: Cell<usize>,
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
    startup: Option<Startup>,
}

impl Shipper {
    /// Creates a shipper with its feed, before the member commits anything.
    pub fn new(settings: Settings, source: Source, stats: Arc<Stats>) -> (Self, Feed) {
        let (sender, messages) = unbounded_channel();
        let feed = Feed {
            messages: sender,
            stats: Arc::clone(&stats),
            bytes_max: settings.buffer_bytes as u64,
        };
        // An error shows again when the chain begins.
        let view = View::open(&source.reader).ok();
        let startup = view.map(|view| Startup { view, commits: Vec::new() });
        let clock = Clock::new(source.clock.clone());
        let (place, since, confirmation, confirmed, snapshot, waiting, warned) = Default::default();
        let recorded = settings.record.as_ref().and_then(|path| std::fs::read(path).ok());
        let context = Context {
            has_marked: Cell::new(recorded.as_deref() == Some(settings.store.name().as_bytes())),
            settings,
            source,
            stats,
            clock,
            place,
            since,
            confirmation,
            confirmed,
            snapshot,
            waiting,
            warned,
        };
        (Self { context, messages, startup }, feed)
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
            startup: self.startup,
        };
        let all =
            async { tokio::join!(chains.run(self.messages), upload::in_order(&context, queue)) };
        let tasks = LocalSet::new();
        tasks.spawn_local(encryption::mark(Rc::clone(&context)));
        tasks.run_until(all).await;
    }
}

impl Chains {
    async fn run(mut self, mut messages: UnboundedReceiver<Message>) {
        while let Some(message) = messages.recv().await {
            self.check_clock();
            match message {
                Message::Commit(committed, at, buffered) => {
                    self.commit(committed, at, buffered).await
                }
                Message::Confirm(it) => self.confirm(it),
                Message::Tick(confirmation) => self.tick(confirmation).await,
                Message::Stop => break,
            }
            // Uploads go on while commits are waiting.
            tokio::task::yield_now().await;
        }
        self.finish().await;
    }

    async fn finish(mut self) {
        // The first chain begins at a tick, and the member may have acknowledged writes before that.
        if matches!(self.current, Err(Reason::Start)) {
            let confirmation = *self.context.confirmation.borrow();
            self.tick(confirmation).await;
        }
        if let Ok(chain) = self.current {
            chain.finish().await;
        }
    }

    fn confirm(&mut self, confirmation: Confirmation) {
        self.context.confirmation.send_replace(Some(confirmation));
        if let Ok(chain) = &mut self.current {
            chain.confirm(confirmation);
        }
    }

    fn check_clock(&mut self) {
        let Context { clock, stats, .. } = &*self.context;
        // Each era is compared with the store's clock, which may have been the wrong one.
        if clock.check() || stats.skew_ms.load(Relaxed) != 0 && clock.renew_after(SKEWED_ERA_MAX) {
            self.context.publish_times();
            self.current.iter_mut().for_each(|chain| chain.begin_era(self.context.clock.era()));
        }
    }

    async fn commit(&mut self, committed: Committed, at: Instant, buffered: Buffered) {
        self.startup.take_if(|startup| startup.index() != committed.previous_index);
        if let Some(startup) = &mut self.startup {
            return startup.commits.push((committed, buffered));
        }
        let Ok(chain) = &mut self.current else { return };
        if committed.index <= chain.index() {
            // The first snapshot contains it.
            return;
        }
        if committed.previous_index != chain.index() {
            return self.end(self.cause_of_gap());
        }
        if let Err(error) = chain.add(committed, at).await {
            self.context.failed(Operation::Upload, &error);
            self.end(Reason::BufferFull);
        }
    }

    async fn tick(&mut self, confirmation: Option<Confirmation>) {
        let has_dropped = self.context.stats.has_dropped.load(Relaxed);
        self.startup.take_if(|startup| {
            has_dropped || confirmation.is_some_and(|it| it.index > startup.index())
        });
        match (&mut self.current, confirmation) {
            (Ok(chain), _) if chain.has_lost_a_file() => self.end(Reason::MissingFile),
            (Ok(chain), Some(it)) if it.index > chain.index() => self.end(self.cause_of_gap()),
            (Ok(chain), _) => chain.tick(confirmation),
            // Only a confirmed member has a state that is worth a snapshot.
            (&mut Err(reason), Some(it)) => self.begin(reason, it).await,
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

    async fn begin(&mut self, reason: Reason, confirmation: Confirmation) {
        let context = Rc::clone(&self.context);
        if context.waiting.get() > 0 || Instant::now() < self.next_allowed {
            return;
        }
        self.next_allowed = Instant::now() + CHAIN_INTERVAL_MIN;
        context.stats.has_dropped.store(false, Relaxed);
        match self.open_chain(confirmation).await {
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

    async fn open_chain(&mut self, confirmation: Confirmation) -> Result<OpenChain, Error> {
        let (source, startup) = (&self.context.source, self.startup.take());
        let view = View::open(&source.reader)?;
        let start = startup.as_ref().map_or(view.position, |startup| startup.view.position);
        let lineage = Lineage::read(source, start, &view)?;
        let Startup { view, commits } = startup.unwrap_or(Startup { view, commits: Vec::new() });
        let mut chain = OpenChain::begin(&self.context, self.uploads.clone(), view, lineage);
        for (committed, _buffered) in commits {
            chain.add(committed, confirmation.asked).await?;
        }
        chain.confirm(confirmation);
        chain.end_batch();
        Ok(chain)
    }

    fn end(&mut self, reason: Reason) {
        if let Ok(mut chain) = std::mem::replace(&mut self.current, Err(reason)) {
            chain.tick(None);
            let reason = Stats::REASONS[reason as usize];
            tracing::warn!(chain = %chain.name(), reason, "the backup chain has ended; the next \
                begins when the backup storage has caught up");
        }
    }
}

impl Startup {
    fn index(&self) -> u64 {
        self.commits.last().map_or(self.view.position.index, |(committed, _)| committed.index)
    }
}

impl Context {
    /// Returns the size of content at which a file ends. A few files are in memory beside the buffer.
    fn part_bytes(&self) -> usize {
        PART_BYTES.min(self.settings.buffer_bytes / 16)
    }

    fn is_failing(&self) -> bool {
        self.stats.is_failing.load(Relaxed)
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

    /// Marks the store at its first use. From then on, fails while the mark is not there: files in
    /// a bare mount point would be hidden when the file system returns.
    async fn check_store(&self) -> Result<(), Error> {
        let Settings { store, record, .. } = &self.settings;
        if self.has_marked.get() {
            return store.check_marked().await;
        }
        store.mark().await?;
        self.has_marked.set(true);
        // A full data disk must not stop the backup. The next start tries again.
        if let Some(Err(error)) = record.as_ref().map(|path| std::fs::write(path, store.name())) {
            tracing::warn!(%error, "cannot note the backup's URL in the data directory");
        }
        Ok(())
    }

    async fn list(&self) -> Result<Catalog, Error> {
        self.check_store().await?;
        self.settings.store.list(self.settings.buffer_bytes.max(LISTING_BYTES_MIN)).await
    }

    /// Sets the metrics by the present clock. A step forward may be a pause of the machine, so it confirms nothing.
    fn publish_times(&self) {
        let now = self.clock.era();
        let confirmed = self.confirmed.get().map(|(time, era)| era.convert(time, now).min(time));
        let snapshot = self.snapshot.get().map(|(time, era)| era.convert(time, now));
        for (time, metric) in
            [(confirmed, &self.stats.confirmed_ms), (snapshot, &self.stats.snapshot_ms)]
        {
            metric.store(time.map_or(0, |time| time.0.max(0).cast_unsigned()), Relaxed);
        }
    }
}
