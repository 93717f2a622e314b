//! Shared watches: the member's watch hub on each serving thread, with the [`Feed`] in the place of the store.

mod changes;
mod feed;
mod history;
mod stream;

#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

use machine::watch::{CatchUp, Hub, Options, StreamId};
use process::memory;
use proto::etcdserverpb::ResponseHeader;
use rpc::Caller;
use rpc::api::errors;
use rpc::api::status::Code;
use rpc::pressure::Level;
use tokio::sync::Notify;
use tokio::task::{spawn_local, yield_now};
use tokio::time::{sleep, timeout};

use crate::handler::{LEADER_POLL, Proxy, Shared};
use crate::metrics::Counted;
use crate::upstream::{Checked, Consistency, RETRY_PAUSE, Upstream};
use feed::{BROKEN_MAX, Position, TOO_LARGE};
use history::View;

pub(crate) use feed::Feed;
pub(crate) use stream::serve;

/// Unread events of a stream, as at a member. Beyond that, its watchers read history.
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// Relayed streams from which new ones wait for a feed that is down. They would stay relayed after the outage, and all
/// clients that arrive during it would burden the member.
const RELAYED_IN_OUTAGE_MAX: i64 = 256;

/// Streams that are woken at a time. A stream's task encodes its events, and the connection's task
/// writes them later. If one change woke all streams, each would hold its copy until the last one
/// had run: a gigabyte for half a million clients.
const WOKEN_STREAMS_MAX: usize = 256;

/// The shared streams of one thread in one epoch of the feed.
#[derive(Debug)]
pub(crate) struct Watches {
    shared: Arc<Shared>,
    epoch: u64,
    hub: RefCell<Hub>,
    /// Open streams, with a waker if the stream waits for the hub.
    streams: RefCell<BTreeMap<StreamId, Option<Waker>>>,
    /// The tasks of streams that have answers, until it is their turn.
    unwoken: RefCell<VecDeque<Waker>>,
    /// Notified when there are such tasks.
    has_unwoken: Notify,
    /// Streams that have to end, because they need a revision that is too large.
    evicted: RefCell<BTreeSet<StreamId>>,
    /// The member's IDs and term.
    header: Cell<ResponseHeader>,
    /// Notified when a watcher may need history.
    lagging: Notify,
    /// The watchers that are counted in the metrics.
    watchers: Cell<i64>,
    lacks_leader: Cell<bool>,
    has_ended: Cell<bool>,
}

/// Where a new stream gets its events.
pub(crate) enum Route<'a> {
    Shared(Rc<Watches>),
    /// With the stream's count among the relayed streams.
    Relayed(Counted<'a>),
}

/// Decides whether a new stream is shared or relayed.
pub(crate) async fn route<'a>(proxy: &'a Proxy, caller: &Caller) -> Route<'a> {
    let Shared { config, metrics, feed, .. } = &*proxy.shared;
    let streams_min = i64::try_from(config.shared_watch_streams_min).unwrap_or(i64::MAX);
    let relayed_max = streams_min - metrics.shared_streams.get();
    if let Some(counted) = Counted::up_to(&metrics.relayed_streams, relayed_max) {
        return Route::Relayed(counted);
    }
    let relay = || Route::Relayed(Counted::new(&metrics.relayed_streams));
    let relay_in_outage = || Counted::up_to(&metrics.relayed_streams, RELAYED_IN_OUTAGE_MAX);
    loop {
        if feed.is_down()
            && let Some(counted) = relay_in_outage()
        {
            return Route::Relayed(counted);
        }
        let mut position = feed.position.subscribe();
        match sharing(proxy, caller).await {
            Sharing::Ready => break,
            Sharing::Down => match relay_in_outage() {
                Some(counted) => return Route::Relayed(counted),
                None => drop(timeout(BROKEN_MAX, position.changed()).await),
            },
            Sharing::Impossible => return relay(),
        }
    }
    let Some(position) = feed.position.borrow().clone() else { return relay() };
    let current =
        proxy.watches.borrow().upgrade().filter(|watches| watches.epoch == position.epoch);
    Route::Shared(current.unwrap_or_else(|| Watches::start(proxy, &position)))
}

/// Whether a new stream can get its events from the feed.
enum Sharing {
    Ready,
    /// The member does not answer in time, or is short of memory.
    Down,
    Impossible,
}

async fn sharing(proxy: &Proxy, caller: &Caller) -> Sharing {
    let (feed, upstream) = (&proxy.shared.feed, &proxy.upstream);
    if !proxy.may_share(caller) {
        return Sharing::Impossible;
    }
    // Authentication of either API may have been enabled since the last check.
    let checked = async {
        match tokio::join!(upstream.check(Consistency::Serializable), upstream.shows_every_key()) {
            (Ok(Checked::Open(_)), Ok(true)) if feed.start().await => Sharing::Ready,
            (Err(status), _) | (_, Err(status))
                if matches!(status.code, Code::Unavailable | Code::ResourceExhausted) =>
            {
                Sharing::Down
            }
            _ => Sharing::Impossible,
        }
    };
    timeout(BROKEN_MAX, checked).await.unwrap_or(Sharing::Down)
}

fn hub_options() -> Options {
    Options {
        queue_bytes_max: memory::fitted(QUEUE_BYTES_MAX),
        // History is read on the hub's own thread, so a watcher does not fall behind again while it catches up.
        recent_bytes_max: 0,
        // The feed bounds a revision, which is then in memory anyway.
        revision_bytes_max: usize::MAX,
        ..Options::default()
    }
}

impl Watches {
    fn start(proxy: &Proxy, position: &Position) -> Rc<Self> {
        let watches = Rc::new(Self {
            shared: Arc::clone(&proxy.shared),
            epoch: position.epoch,
            hub: RefCell::new(Hub::new(hub_options(), position.header.revision)),
            streams: RefCell::default(),
            unwoken: RefCell::default(),
            has_unwoken: Notify::new(),
            evicted: RefCell::default(),
            header: Cell::new(position.header),
            lagging: Notify::new(),
            watchers: Cell::new(0),
            lacks_leader: Cell::new(false),
            has_ended: Cell::new(false),
        });
        proxy.watches.replace(Rc::downgrade(&watches));
        let (own, upstream, ticks) = (Rc::clone(&watches), proxy.upstream.clone(), position.ticks);
        spawn_local(async move {
            tokio::select! {
                () = own.follow_feed(ticks) => {}
                () = own.read_history(&upstream) => {}
                () = own.wake_in_turns() => {}
            }
            own.has_ended.set(true);
            own.wake_all();
        });
        watches
    }

    /// Returns the feed's position until the epoch ends.
    fn position(&self) -> Option<Position> {
        self.shared.feed.position.borrow().clone().filter(|position| position.epoch == self.epoch)
    }

    async fn follow_feed(&self, mut ticks: u64) {
        let mut positions = self.shared.feed.position.subscribe();
        while let Some(position) = self.position() {
            let next = self.hub.borrow().revision() + 1;
            if next <= position.header.revision {
                self.header.set(position.header);
                let found = position.source.history.lock().find(next, position.header.revision);
                self.change(|hub| View::publish(found, hub));
            }
            if std::mem::replace(&mut ticks, position.ticks) != ticks {
                self.change(|hub| {
                    self.streams.borrow().keys().for_each(|stream| hub.progress_tick(*stream))
                });
            }
            let lacks_leader = self.shared.cluster.lacks_leader();
            if !self.lacks_leader.replace(lacks_leader) && lacks_leader {
                self.wake_all();
            }
            if self.hub.borrow().revision() < position.header.revision {
                yield_now().await;
            } else {
                let _due = timeout(LEADER_POLL, positions.changed()).await;
            }
        }
    }

    async fn read_history(&self, upstream: &Upstream) {
        while let Some(position) = self.position() {
            let Some(catch_up) = self.change(Hub::next_catch_up) else {
                drop(position);
                self.lagging.notified().await;
                continue;
            };
            let view = self.view_for(&catch_up, upstream, &position).await;
            self.change(|hub| hub.finish_catch_up(catch_up.run(&view), &view))
                .expect("a view is in memory");
            yield_now().await;
        }
    }

    async fn view_for(&self, catch_up: &CatchUp, upstream: &Upstream, position: &Position) -> View {
        let compacted = || position.source.history.lock().compacted();
        let mut chunks = Vec::new();
        if let Some(from) =
            catch_up.first_needed(compacted()).filter(|from| *from <= position.header.revision)
        {
            // What is read stays in memory until the slowest client has taken it.
            let read = async {
                self.shared.admission.check_memory(Level::Critical)?;
                let (source, to) = (&position.source, position.header.revision);
                let chunks = self.shared.feed.read(upstream, source, from, to).await?;
                // The member may hide these keys by now. The feed notices that within a second, and ends the epoch.
                if chunks.iter().any(|chunk| chunk.has_v2_keys)
                    && !upstream.shows_every_key().await?
                {
                    return Err(errors::PERMISSION_DENIED);
                }
                Ok(chunks)
            };
            match read.await {
                Ok(read) => chunks = read,
                Err(status) if status == TOO_LARGE => self.change(|hub| self.evict(hub, from)),
                Err(status) => {
                    tracing::debug!(error = %status.message, "could not read history; trying again");
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
        View { current: self.hub.borrow().revision(), compacted: compacted(), chunks }
    }

    fn evict(&self, hub: &mut Hub, revision: i64) {
        for (stream, watcher) in hub.lagging_at(revision) {
            // This wakes the stream, which ends before it sends the cancellation.
            hub.cancel(stream, watcher, &View::at(revision));
            self.evicted.borrow_mut().insert(stream);
        }
    }

    /// Changes the hub, and wakes the tasks that have work then.
    fn change<T>(&self, change: impl FnOnce(&mut Hub) -> T) -> T {
        let (hub, mut ready) = (&mut *self.hub.borrow_mut(), Vec::new());
        let result = change(hub);
        hub.take_ready(&mut ready);
        let mut streams = self.streams.borrow_mut();
        let mut wakers = ready.iter().filter_map(|stream| streams.get_mut(stream)?.take());
        let mut unwoken = self.unwoken.borrow_mut();
        if unwoken.is_empty() {
            wakers.by_ref().take(WOKEN_STREAMS_MAX).for_each(Waker::wake);
        }
        unwoken.extend(wakers);
        if !unwoken.is_empty() {
            self.has_unwoken.notify_one();
        }
        let stats = hub.stats();
        if stats.slow_watchers > 0 {
            self.lagging.notify_waiters();
        }
        let watchers = i64::try_from(stats.watchers).unwrap_or(i64::MAX);
        if watchers != self.watchers.get() {
            self.shared.metrics.shared_watchers.add(watchers - self.watchers.replace(watchers));
        }
        result
    }

    /// Wakes the tasks for which [`Self::change`] had no room, after those that it has woken have run.
    async fn wake_in_turns(&self) {
        loop {
            if self.unwoken.borrow().is_empty() {
                self.has_unwoken.notified().await;
            }
            yield_now().await;
            let mut unwoken = self.unwoken.borrow_mut();
            let count = unwoken.len().min(WOKEN_STREAMS_MAX);
            unwoken.drain(..count).for_each(Waker::wake);
        }
    }

    fn wake_all(&self) {
        self.unwoken.take().into_iter().for_each(Waker::wake);
        self.streams.borrow_mut().values_mut().filter_map(Option::take).for_each(Waker::wake);
    }
}
