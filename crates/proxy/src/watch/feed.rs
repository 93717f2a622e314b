//! The feed: the one watch from which all shared streams get their events. It runs on the main thread while they exist.
//!
//! An *epoch* is an unbroken sequence of revisions of one cluster. It outlasts the loss of a member; when it ends, so do all
//! shared streams.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use process::memory;
use prometheus::IntGauge;
use proto::etcdserverpb::ResponseHeader;
use rpc::api::status::{Code, Status};
use rpc::future::unless;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::changes::{Changes, Update};
use super::history::{Chunk, History};
use crate::upstream::{Checked, Consistency, MEMBER_LOST, Member, RETRY_PAUSE, Upstream};

const HISTORY_BYTES_MAX: usize = 64 << 20;
/// Bytes of history that are fetched at once. Other watchers of the thread that lag have to wait for that.
const FETCH_BYTES_MAX: usize = 8 << 20;
/// Time that the feed outlasts its last stream, and that new streams are relayed after a revision that was too large.
const LINGER: Duration = Duration::from_mins(1);
/// Time without the feed after which new streams are relayed or wait.
pub(super) const BROKEN_MAX: Duration = Duration::from_secs(3);
/// Time after which a silent member is asked whether a revision has any event.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How often the feed checks whether the member hides keys.
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The first revision that was asked of [`Feed::read`] does not fit into memory.
pub(super) const TOO_LARGE: Status = Status::fixed(
    Code::Unavailable,
    "a revision is too large for the proxy to share; open the stream again",
);

#[derive(Debug)]
pub(crate) struct Feed {
    namespace: Bytes,
    /// `None` between epochs.
    pub(super) position: watch::Sender<Option<Position>>,
    /// Open shared streams.
    streams: IntGauge,
    wanted: Notify,
    /// Set by a revision that does not fit into memory. Clients get it through relayed streams.
    relayed_until: Mutex<Instant>,
}

/// How far the feed has come.
#[derive(Debug, Clone)]
pub(super) struct Position {
    pub(super) epoch: u64,
    /// With the last revision that has arrived.
    pub(super) header: ResponseHeader,
    /// Counts the member's progress intervals.
    pub(super) ticks: u64,
    pub(super) source: Arc<Source>,
    broken_since: Option<Instant>,
}

/// A member, and the history that was read from it since the feed last broke. The cluster may have been restored before that.
#[derive(Debug)]
pub(super) struct Source {
    member: Arc<Member>,
    pub(super) history: Mutex<History>,
    /// The queue of the threads that need more history. They often need the same.
    fetching: tokio::sync::Mutex<()>,
}

impl Feed {
    pub(crate) fn new(namespace: &str, streams: IntGauge) -> Self {
        let namespace = Bytes::copy_from_slice(namespace.as_bytes());
        Self {
            namespace,
            position: watch::Sender::new(None),
            streams,
            wanted: Notify::new(),
            relayed_until: Mutex::new(Instant::now()),
        }
    }

    /// Returns whether new streams must not count on the feed.
    pub(super) fn is_down(&self) -> bool {
        let broken_since =
            self.position.borrow().as_ref().and_then(|position| position.broken_since);
        broken_since.is_some_and(|since| since.elapsed() > BROKEN_MAX)
    }

    /// Starts the feed if it does not run, and waits for it. Returns false if new streams have to be relayed.
    pub(super) async fn start(&self) -> bool {
        if Instant::now() < *self.relayed_until.lock() {
            return false;
        }
        let is_running = |position: &Option<Position>| {
            if position.is_none() {
                self.wanted.notify_one();
            }
            position.is_some()
        };
        self.position.subscribe().wait_for(is_running).await.is_ok()
    }

    /// Makes shared watches refuse what a client has just compacted.
    pub(crate) fn note_compaction(&self, revision: i64) {
        if let Some(position) = &*self.position.borrow() {
            position.source.history.lock().note_compaction(revision);
        }
    }

    /// Runs as long as the process.
    pub(crate) async fn run(self: Arc<Self>, upstream: Upstream) {
        for epoch in 0..u64::MAX {
            self.wanted.notified().await;
            let reason = tokio::select! {
                reason = self.follow_members(&upstream, epoch) => reason,
                reason = self.unwanted(&upstream) => reason,
                reason = until_keys_are_hidden(&upstream) => reason,
            };
            if self.position.send_replace(None).is_some() {
                tracing::info!(reason, "stopped sharing watches");
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits until the epoch has to end although the feed could go on.
    async fn unwanted(&self, upstream: &Upstream) -> &'static str {
        let mut used = Instant::now();
        loop {
            sleep(RETRY_PAUSE).await;
            if self.streams.get() > 0 {
                used = Instant::now();
            }
            if upstream.cluster().needs_user() {
                return "authentication is enabled";
            } else if used.elapsed() > LINGER {
                return "no stream is left";
            }
        }
    }

    async fn follow_members(&self, upstream: &Upstream, epoch: u64) -> &'static str {
        loop {
            let member = upstream.cluster().member().await;
            let followed = tokio::select! {
                // First, so that nothing of the next member is taken for this one's.
                biased;
                () = member.left() => Err(MEMBER_LOST),
                followed = self.follow(upstream, &member, epoch) => followed,
            };
            match followed {
                Ok(reason) => return reason,
                Err(status) => self.update(|position| {
                    position.broken_since.get_or_insert_with(|| {
                        tracing::warn!(error = %status.message, "the feed of shared watches broke; resuming it");
                        Instant::now()
                    });
                }),
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Reads from one member until that fails. Returns a reason if the epoch has to end.
    async fn follow(
        &self,
        upstream: &Upstream,
        member: &Arc<Member>,
        epoch: u64,
    ) -> Result<&'static str, Status> {
        // The feed needs no quorum, or new streams would wait for one, and miss the first writes.
        let mut checked = upstream.check(Consistency::Serializable).await?;
        let reached = self.position.borrow().as_ref().map_or(0, |it| it.header.revision);
        if matches!(checked, Checked::Open(now) if now.revision < reached) {
            // Only a quorum tells a member that lags from a restored cluster.
            checked = upstream.check(Consistency::Linearizable).await?;
        }
        let Checked::Open(now) = checked else {
            return Ok("authentication is enabled");
        };
        let (before, ticks) = self
            .position
            .borrow()
            .as_ref()
            .map_or((now, 0), |position| (position.header, position.ticks));
        if now.cluster_id != before.cluster_id || now.revision < before.revision {
            return Ok("the cluster was replaced or restored");
        }
        let open = async |from| {
            let mut changes = Changes::open(upstream, &self.namespace, from, i64::MAX).await?;
            changes.request_ticks();
            Ok::<_, Status>(changes)
        };
        let mut changes = open(before.revision + 1).await?;
        let history = Mutex::new(History::new(memory::fitted(HISTORY_BYTES_MAX)));
        let source = Arc::new(Source {
            member: Arc::clone(member),
            history,
            fetching: tokio::sync::Mutex::default(),
        });
        let header = ResponseHeader { revision: before.revision, ..now };
        self.position.send_replace(Some(Position {
            epoch,
            header,
            ticks,
            source: Arc::clone(&source),
            broken_since: None,
        }));
        tracing::info!(revision = before.revision, "sharing watches");
        loop {
            match changes.next().await? {
                // Authentication was enabled between two checks, and the history lacks what was hidden meanwhile.
                (_, Update::Chunk(chunk)) if chunk.switches_v2_auth() => {
                    return Ok("authentication of v2 was enabled for a moment");
                }
                (header, Update::Chunk(chunk)) => {
                    let revision = chunk.batch.last();
                    source.history.lock().add(Arc::new(chunk));
                    self.update(|position| position.header = ResponseHeader { revision, ..header });
                }
                (_, Update::Tick) => self.update(|position| position.ticks += 1),
                // The hubs find a gap, and cancel the watchers that need it.
                (_, Update::Compacted(compacted)) => {
                    let revision = compacted.max(now.revision);
                    source.history.lock().note_compaction(compacted);
                    self.update(|position| position.header.revision = revision);
                    changes = open(revision + 1).await?;
                }
                (_, Update::TooLarge) => {
                    self.relay_new_streams();
                    return Ok("a revision is too large");
                }
            }
        }
    }

    fn update(&self, change: impl FnOnce(&mut Position)) {
        self.position.send_if_modified(|position| position.as_mut().map(change).is_some());
    }

    fn relay_new_streams(&self) {
        tracing::warn!(
            "a revision is too large for the proxy's memory; relaying the watch streams of the next minute"
        );
        *self.relayed_until.lock() = Instant::now() + LINGER;
    }

    /// Returns consecutive chunks from revision `from` on, and fetches them if necessary. The feed has passed `to`. There may
    /// be none after a compaction.
    pub(super) async fn read(
        &self,
        upstream: &Upstream,
        source: &Source,
        from: i64,
        to: i64,
    ) -> Result<Vec<Arc<Chunk>>, Status> {
        let find = || source.history.lock().find(from, to);
        if let Ok(chunks) = find() {
            return Ok(chunks);
        }
        let _first = source.fetching.lock().await;
        match find() {
            Ok(chunks) => Ok(chunks),
            Err(gap_end) => {
                let fetched = self.fetch(upstream, source, from, gap_end);
                unless(fetched, source.member.left()).await.unwrap_or(Err(MEMBER_LOST))
            }
        }
    }

    async fn fetch(
        &self,
        upstream: &Upstream,
        source: &Source,
        mut from: i64,
        to: i64,
    ) -> Result<Vec<Arc<Chunk>>, Status> {
        // The revision of an empty store has no event.
        if to == 1 {
            return Ok(vec![Arc::new(Chunk::new(1, 1, Vec::new()))]);
        }
        let mut changes = Changes::open(upstream, &self.namespace, from, to).await?;
        // The feed has not compared the next member's cluster and revision yet.
        if source.member.is_left() {
            return Err(MEMBER_LOST);
        }
        let (mut chunks, mut bytes) = (Vec::new(), 0);
        while from <= to && bytes < memory::fitted(FETCH_BYTES_MAX) {
            let Ok(update) = timeout(SILENCE_MAX, changes.next()).await else {
                // Nor has the revision that a restore has jumped to. Asking only for that one is safer: in older releases of
                // etcd, the answer can overtake events.
                if from == to {
                    changes.request_progress();
                }
                continue;
            };
            match update?.1 {
                Update::Chunk(chunk) => {
                    (from, bytes) = (chunk.batch.last() + 1, bytes + chunk.bytes);
                    let chunk = Arc::new(chunk);
                    source.history.lock().add(Arc::clone(&chunk));
                    chunks.push(chunk);
                }
                Update::Compacted(revision) => {
                    source.history.lock().note_compaction(revision);
                    break;
                }
                Update::TooLarge if chunks.is_empty() => {
                    self.relay_new_streams();
                    return Err(TOO_LARGE);
                }
                Update::TooLarge => break,
                Update::Tick => {}
            }
        }
        Ok(chunks)
    }
}

/// Waits until the member hides keys. Their revisions have no event then, and the history has keys that are now secret.
async fn until_keys_are_hidden(upstream: &Upstream) -> &'static str {
    while upstream.shows_every_key().await != Ok(false) {
        sleep(KEY_CHECK_INTERVAL).await;
    }
    "authentication is enabled"
}
