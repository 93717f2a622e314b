//! Events from the peer thread to the node. Bounded in bytes: while too many messages wait for the node, nothing is read
//! from streams, which slows the sender down.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use node::{Event, Failure, Now};
use proto::raftpb;
use service::peer_activity::PeerActivity;

use crate::metrics::NetworkStats;
use crate::runtime::inbox::{Inbox, Rejected};
use crate::runtime::message_bytes::{QueuedBytes, message_bytes};

/// Bytes of messages that may wait for the node. A batch is accepted whole, however large it is.
const BYTES_MAX: usize = 64 << 20;

/// Time between two checks whether there is room.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Bytes that are counted as queued but have not reached the inbox; dropping it subtracts them, since the sending task may be
/// aborted.
#[derive(Debug)]
struct Pending<'a> {
    queued: &'a QueuedBytes,
    bytes: usize,
}

impl Pending<'_> {
    /// Leaves it to the node to subtract the bytes.
    fn hand_over(mut self) {
        self.bytes = 0;
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.queued.subtract(self.bytes);
    }
}

/// Sends messages and reports to the node.
#[derive(Debug, Clone)]
pub struct NodeInbox {
    inbox: Inbox,
    queued: Arc<QueuedBytes>,
    activity: Arc<PeerActivity>,
    network: Arc<NetworkStats>,
    /// When the process started: the origin of [`Now`].
    started: Instant,
}

impl NodeInbox {
    /// Creates one that sends to `inbox`.
    pub fn new(
        inbox: Inbox,
        queued: Arc<QueuedBytes>,
        activity: Arc<PeerActivity>,
        network: Arc<NetworkStats>,
        started: Instant,
    ) -> Self {
        Self { inbox, queued, activity, network, started }
    }

    /// Returns the traffic counters of all peers.
    pub fn network(&self) -> &NetworkStats {
        &self.network
    }

    /// Records that a peer is reachable.
    pub fn up(&self, peer: u64) {
        if self.activity.up(peer, Now(self.started.elapsed())) && self.network.connected(peer) {
            tracing::info!(peer_id = format!("{peer:x}"), "peer became active");
        }
    }

    /// Records that a peer is not reachable, and why.
    pub fn down(&self, peer: u64, why: &dyn Display) {
        if self.activity.down(peer, Now(self.started.elapsed())) && self.network.disconnected(peer)
        {
            tracing::warn!(
                peer_id = format!("{peer:x}"),
                error = %why,
                "peer became inactive (message send to peer failed)"
            );
        }
    }

    /// Records what a peer says about its repair.
    pub fn set_repair(&self, peer: u64, activity: Option<&str>) {
        self.activity.set_repair(peer, activity);
    }

    /// Sends a peer's health report to the node. Waits until there is room.
    pub async fn report(&self, peer: u64, report: Box<raftpb::HealthReport>) {
        self.activity.reported(peer);
        self.send(Event::PeerReport { peer, report }).await;
    }

    /// Sends messages to the node. Waits until there is room.
    pub async fn step(&self, messages: Vec<raftpb::Message>) {
        if messages.is_empty() {
            return;
        }
        let bytes: usize = messages.iter().map(message_bytes).sum();
        while self.queued.get() > process::memory::fitted(BYTES_MAX) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.queued.add(bytes);
        let pending = Pending { queued: &self.queued, bytes };
        self.send(Event::Step(messages)).await;
        pending.hand_over();
    }

    /// Sends an event to the node. Waits until there is room; does nothing after the node has ended.
    pub async fn send(&self, mut event: Event) {
        while let Err(Rejected::Full(refused)) = self.inbox.try_send(event) {
            event = refused;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends a received snapshot to the node. Waits until there is room.
    pub async fn send_snapshot(&self, mut event: Event) -> Result<(), Failure> {
        loop {
            match self.inbox.try_send(event) {
                Ok(()) => return Ok(()),
                Err(Rejected::Ended(_)) => return Err(Failure::Stopped),
                Err(Rejected::Full(refused)) => event = refused,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reports that messages to a peer are lost. Skipped when the inbox is full: there will be further reports.
    pub fn unreachable(&self, peer: u64) {
        if self.inbox.try_send(Event::PeerUnreachable { peer }).is_err() {
            tracing::debug!(peer = format!("{peer:x}"), "no room to report an unreachable peer");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::inbox::EVENTS_MAX;

    fn message(bytes: usize) -> raftpb::Message {
        raftpb::Message { context: vec![0; bytes].into(), ..raftpb::Message::default() }
    }

    #[test]
    fn reading_pauses_while_too_much_waits_for_the_node() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("a runtime").block_on(async {
            let inbox = Inbox::default();
            let queued = Arc::<QueuedBytes>::default();
            let node_inbox = NodeInbox::new(
                inbox.clone(),
                Arc::clone(&queued),
                Arc::default(),
                Arc::default(),
                Instant::now(),
            );
            node_inbox.step(vec![message(BYTES_MAX + 1)]).await;
            let timeout = Duration::from_millis(20);
            let second = node_inbox.step(vec![message(1)]);
            let mut second = std::pin::pin!(second);
            assert!(tokio::time::timeout(timeout, &mut second).await.is_err(), "bytes");
            let Some(Event::Step(messages)) = inbox.take().pop() else { panic!("the first") };
            queued.handled(&messages);
            second.await;
            while inbox.try_send(Event::SendCommit).is_ok() {}
            let third = node_inbox.step(vec![message(1)]);
            assert!(tokio::time::timeout(timeout, third).await.is_err(), "events");
            assert_eq!(inbox.take().len(), EVENTS_MAX);
        });
    }
}
