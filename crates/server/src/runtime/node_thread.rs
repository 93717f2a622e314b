//! Runs the node: passes events and time to it, and carries out its effects.

use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use machine::BackendJob;
use node::{COMMIT_DELAY_MAX, Completion, Effects, Event, LogRead, Node, Now, Stop, WalJob};
use process::scheduling;
use service::node_client::thread_of;

use super::inbox::Inbox;
use super::mailbox::Mailbox;
use super::message_bytes::QueuedBytes;
use super::outbox::Outbox;
use super::progress::Progress;
use crate::metrics::ApplyStats;

/// Requests and entries in one event above which only the node thread handles it.
const REQUESTS_MAX: usize = 256;
/// A request counts once more for each of so many bytes.
const REQUEST_BYTES: usize = 1024;

/// The configuration of the node thread.
#[derive(Debug)]
pub struct NodeThread {
    /// The node.
    pub node: Node,
    /// Effects of its start.
    pub effects: Effects,
    /// The WAL thread's queue.
    pub wal: Sender<WalJob>,
    /// The backend thread's queue.
    pub backend: Sender<BackendJob>,
    /// The queue of the log-read thread.
    pub log_reads: Sender<LogRead>,
    /// The progress of these three threads.
    pub progress: Vec<Progress>,
    /// Messages to other members.
    pub outbox: Arc<Outbox>,
    /// Bytes of received messages that wait for the node.
    pub queued_bytes: Arc<QueuedBytes>,
    /// One per serving thread.
    pub mailboxes: Arc<[Mailbox]>,
    /// When the process started: the origin of [`Now`].
    pub started: Instant,
    /// Counters for the metrics.
    pub stats: Arc<ApplyStats>,
    /// Receives the reason when the node has ended; `None` after that.
    pub ended: Option<tokio::sync::oneshot::Sender<Stop>>,
}

impl NodeThread {
    /// Starts the thread. The node then handles events from `inbox` and ticks every `tick`.
    pub fn spawn(self, inbox: Inbox, tick: Duration) -> std::io::Result<JoinHandle<()>> {
        thread::Builder::new().name("node".into()).spawn(move || {
            scheduling::prefer_latency();
            inbox.run(Runner::new(self, tick));
        })
    }
}

/// The node with everything that its effects need. Any thread may run it.
#[derive(Debug)]
pub(super) struct Runner {
    thread: NodeThread,
    /// Completions of the current turn, by mailbox.
    completions: Vec<Vec<Completion>>,
    has_more: bool,
    load: Load,
    tick: Duration,
    next_tick: Instant,
    /// When followers have last lacked the commit index.
    unsent_commit_at: Instant,
}

impl Runner {
    pub(super) fn new(thread: NodeThread, tick: Duration) -> Self {
        let completions = thread.mailboxes.iter().map(|_| Vec::new()).collect();
        Self {
            thread,
            completions,
            has_more: false,
            load: Load::new(),
            tick,
            // The node's clock still has the time at which its start began. After a start of ten
            // seconds, a request that came before the first tick would time out at that tick.
            next_tick: Instant::now(),
            unsent_commit_at: Instant::now(),
        }
    }

    /// Returns when the next tick is due.
    pub(super) fn next_tick(&self) -> Instant {
        self.next_tick
    }

    /// Returns whether the node has ended.
    pub(super) fn has_ended(&self) -> bool {
        self.thread.ended.is_none()
    }

    /// Returns whether another turn is due, with or without events.
    pub(super) fn has_more(&self) -> bool {
        self.has_more
    }

    /// Returns whether the load is high, so that only the node thread runs the node.
    pub(super) fn is_busy(&self) -> bool {
        self.load.is_high
    }

    /// Returns whether the thread that sends `event` may run the node for it.
    pub(super) fn may_run_anywhere(&self, event: &Event) -> bool {
        !self.is_busy()
            && !self.has_more
            && requests(event).is_some_and(|count| count <= REQUESTS_MAX)
    }

    /// Lets the node handle `events`, which have arrived before this call, and carries out the effects.
    ///
    /// A tick that is due comes first, whichever thread this is. Only by a tick does the node notice that the process
    /// was paused, and that it may not be the leader any more.
    pub(super) fn turn(&mut self, events: impl IntoIterator<Item = Event>) {
        let mut effects = std::mem::take(&mut self.thread.effects);
        let now = Instant::now();
        if now >= self.next_tick {
            self.next_tick = now + self.tick;
            for progress in &self.thread.progress {
                if progress.has_advanced() {
                    effects.append(self.thread.node.handle(Event::DiskProgress(progress.thread)));
                }
            }
            let now = Now(now.duration_since(self.thread.started));
            effects.append(self.thread.node.handle(Event::Tick { now }));
        }
        let mut count = 0;
        for event in events {
            count += requests(&event).unwrap_or_default();
            if let Event::Step(messages) = &event {
                self.thread.queued_bytes.handled(messages);
            }
            effects.append(self.thread.node.handle(event));
        }
        effects.append(self.thread.node.advance());
        if effects.has_unsent_commit {
            let pause = now.duration_since(std::mem::replace(&mut self.unsent_commit_at, now));
            // At this rate, no entry will take the index along in time, and a timer costs two wake-ups.
            if pause > 2 * COMMIT_DELAY_MAX && !effects.has_more {
                effects.has_unsent_commit = false;
                effects.append(self.thread.node.handle(Event::SendCommit));
                effects.append(self.thread.node.advance());
            }
        }
        self.has_more = effects.has_more;
        self.load.has_peers |= !effects.messages.is_empty();
        self.load.note(count, now);
        self.thread.stats.set_leases(&self.thread.node.machine().lessor().stats());
        if let Some(stop) = self.carry_out(effects) {
            self.thread.mailboxes.iter().for_each(Mailbox::close);
            self.thread.outbox.close();
            // The receiver is dropped only when the process is ending anyway.
            drop(self.thread.ended.take().map(|ended| ended.send(stop)));
        }
    }

    /// Carries out effects. Returns the reason if the member has to stop.
    fn carry_out(&mut self, mut effects: Effects) -> Option<Stop> {
        let leads = || {
            let status = self.thread.node.status();
            status.leader() == status.member()
        };
        gofail::reach_if("raftBeforeLeaderSend", leads);
        gofail::reach_if("raftBeforeFollowerSend", || !leads());
        // Messages go first because they take longest: the other members write to their disks while this one does.
        self.thread.outbox.put(&mut effects.messages, !self.is_busy());
        if let Some(report) = effects.report.take() {
            self.thread.outbox.put_report(report);
        }
        if effects.has_unsent_commit {
            self.thread.outbox.schedule_commit();
        }
        for job in effects.wal.drain(..) {
            // Fails only after the WAL thread has reported a fault, which stops the member.
            drop(self.thread.wal.send(job));
        }
        publish_events(&mut effects, &self.thread.mailboxes);
        for completion in effects.completions.drain(..) {
            self.completions[thread_of(completion.token)].push(completion);
        }
        for (mailbox, completions) in self.thread.mailboxes.iter().zip(&mut self.completions) {
            mailbox.complete(completions);
        }
        for job in effects.backend.drain(..) {
            drop(self.thread.backend.send(job));
        }
        for read in effects.log_reads.drain(..) {
            drop(self.thread.log_reads.send(read));
        }
        effects.stop
    }
}

/// Counts the requests or entries in an event. Returns `None` for rare events, which may take long.
fn requests(event: &Event) -> Option<usize> {
    let weight = |data: &[u8]| 1 + data.len() / REQUEST_BYTES;
    match event {
        Event::Propose(proposals) => Some(proposals.iter().map(|it| weight(&it.data)).sum()),
        Event::Withdraw(ids) => Some(ids.len()),
        Event::Read(tokens) => Some(tokens.len()),
        Event::Lease(requests) => Some(requests.len()),
        Event::Step(messages) => Some(
            messages.iter().flat_map(|message| &message.entries).map(|it| weight(&it.data)).sum(),
        ),
        Event::WalDone { .. } | Event::SendCommit | Event::PeerReport { .. } => Some(0),
        Event::Tick { .. }
        | Event::ProposeConfChange { .. }
        | Event::MoveLeader { .. }
        | Event::PeerUnreachable { .. }
        | Event::InstallSnapshot { .. }
        | Event::SnapshotSent { .. }
        | Event::PeerDisconnected { .. }
        | Event::PeerVersions { .. }
        | Event::RemovedFromCluster { .. }
        | Event::PeerOfOtherCluster { .. }
        | Event::DiskProgress(_)
        | Event::LogRead { .. }
        | Event::BackendDone(_)
        | Event::Defragment(_)
        | Event::Stop => None,
    }
}

/// Measures the rate of requests. At a high rate the node needs a CPU of its own, so the other threads leave it to the node thread.
#[derive(Debug)]
struct Load {
    is_high: bool,
    since: Instant,
    requests: usize,
    /// Whether the node has sent a message since then.
    has_peers: bool,
}

impl Load {
    /// The time over which requests are counted.
    const INTERVAL: Duration = Duration::from_millis(20);
    /// At this rate the node takes about a quarter of a CPU.
    const HIGH_PER_MILLISECOND: u128 = 50;
    /// A single member saves no wake-ups of its peer thread, and its WAL thread should not apply entries between two syncs.
    const HIGH_PER_MILLISECOND_ALONE: u128 = 8;

    fn new() -> Self {
        Self { is_high: false, since: Instant::now(), requests: 0, has_peers: false }
    }

    fn note(&mut self, requests: usize, now: Instant) {
        self.requests += requests;
        let passed = now.duration_since(self.since);
        if passed >= Self::INTERVAL {
            let high = if self.has_peers {
                Self::HIGH_PER_MILLISECOND
            } else {
                Self::HIGH_PER_MILLISECOND_ALONE
            };
            let is_high = self.requests as u128 >= high * passed.as_millis();
            *self = Self { is_high, since: now, requests: 0, has_peers: false };
        }
    }
}

/// Sends events to the serving threads, and reports events that are missing after them.
fn publish_events(effects: &mut Effects, mailboxes: &[Mailbox]) {
    for batch in effects.events.drain(..) {
        for mailbox in mailboxes {
            mailbox.publish(&batch);
        }
    }
    if std::mem::take(&mut effects.events_lost) {
        mailboxes.iter().for_each(Mailbox::mark_gap);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_is_high_while_the_rate_of_requests_is() {
        let mut load = Load::new();
        let mut now = Instant::now();
        let mut after = |pause: Duration, requests, has_peers| {
            for _ in 0..50 {
                now += pause;
                load.has_peers = has_peers;
                load.note(requests, now);
            }
            load.is_high
        };
        assert!(!after(Duration::from_millis(1), 40, true));
        assert!(after(Duration::from_millis(1), 40, false));
        assert!(after(Duration::from_millis(1), 60, true));
        assert!(!after(Duration::from_millis(100), 1000, true));
    }

    #[test]
    fn events_before_a_gap_reach_the_watchers() {
        let events = |revision| vec![Arc::new(machine::EventBatch::new(revision))];
        let gap = Effects { events: events(2), events_lost: true, ..Effects::default() };
        let mut effects = Effects::default();
        effects.append(gap);
        // Events after the gap are read from history, like those within it.
        effects.append(Effects { events: events(9), ..Effects::default() });
        let mailboxes = [Mailbox::default()];
        mailboxes[0].take_events(true);
        publish_events(&mut effects, &mailboxes);
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let std::task::Poll::Ready(delivery) = mailboxes[0].poll_take(&mut context) else {
            panic!("it has something");
        };
        let firsts: Vec<i64> = delivery.events.iter().map(|batch| batch.first()).collect();
        assert_eq!((firsts, delivery.has_gap), (vec![2], true));
    }
}
