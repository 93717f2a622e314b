//! Counters of the traffic between members.
//!
//! Tasks that send or receive messages look up the counters of their peer once, so that counting is a single relaxed
//! addition. Only members and former members have counters, so other processes cannot create series.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use port::metrics::family::{Family, Labels, families, labels, load};
use proto::raftpb::{self, MessageType};
use rpc::histogram::{Histogram, Shape, Snapshot};

use super::latency::Latency;

/// Buckets of snapshot durations.
const SNAPSHOT: Shape = Shape::seconds(Duration::from_millis(100), 10);

/// Traffic with all other members.
#[derive(Debug)]
pub struct NetworkStats {
    peers: Mutex<BTreeMap<u64, Arc<PeerStats>>>,
    /// Bytes of stream heartbeats, which etcd counts for member 0.
    heartbeat_bytes: AtomicU64,
    /// Raft heartbeats that were sent late.
    late_heartbeats: AtomicU64,
    /// Snapshots that are being installed.
    installing: AtomicU64,
    /// Syncs of a received database.
    pub database_fsync: Histogram,
    /// Time from the start of a received database until it is durable.
    pub database_save: Histogram,
}

/// Traffic with one other member.
#[derive(Debug)]
pub struct PeerStats {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    sent_failures: AtomicU64,
    received_failures: AtomicU64,
    received_messages: AtomicU64,
    /// Messages with entries, or with the index that they would follow.
    sent_appends: AtomicU64,
    received_appends: AtomicU64,
    latency: Mutex<Latency>,
    is_active: AtomicBool,
    disconnected: AtomicU64,
    /// Durations of probes.
    round_trip: Histogram,
    /// Snapshots that were sent to it.
    pub snapshots_sent: SnapshotStats,
    /// Snapshots that were received from it.
    pub snapshots_received: SnapshotStats,
}

/// Snapshots in one direction.
#[derive(Debug)]
pub struct SnapshotStats {
    under_way: AtomicU64,
    done: AtomicU64,
    failed: AtomicU64,
    took: Histogram,
}

impl Default for NetworkStats {
    fn default() -> Self {
        Self {
            peers: Mutex::default(),
            heartbeat_bytes: AtomicU64::new(0),
            late_heartbeats: AtomicU64::new(0),
            installing: AtomicU64::new(0),
            database_fsync: Histogram::new(Shape::seconds(Duration::from_millis(1), 14)),
            database_save: Histogram::new(SNAPSHOT),
        }
    }
}

impl Default for PeerStats {
    fn default() -> Self {
        Self {
            sent_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            sent_failures: AtomicU64::new(0),
            received_failures: AtomicU64::new(0),
            received_messages: AtomicU64::new(0),
            sent_appends: AtomicU64::new(0),
            received_appends: AtomicU64::new(0),
            latency: Mutex::default(),
            is_active: AtomicBool::new(false),
            disconnected: AtomicU64::new(0),
            round_trip: Histogram::new(Shape::seconds(Duration::from_micros(100), 16)),
            snapshots_sent: SnapshotStats::default(),
            snapshots_received: SnapshotStats::default(),
        }
    }
}

impl Default for SnapshotStats {
    fn default() -> Self {
        Self {
            under_way: AtomicU64::new(0),
            done: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            took: Histogram::new(SNAPSHOT),
        }
    }
}

impl NetworkStats {
    /// Returns the counters of a member, which are created if necessary.
    pub fn member(&self, id: u64) -> Arc<PeerStats> {
        Arc::clone(self.peers.lock().entry(id).or_default())
    }

    /// Returns the counters for the id of a sender, if a member ever had that id.
    pub fn known(&self, id: u64) -> Option<Arc<PeerStats>> {
        self.peers.lock().get(&id).cloned()
    }

    /// Returns the ids that have counters.
    pub fn ids(&self) -> Vec<u64> {
        self.peers.lock().keys().copied().collect()
    }

    /// Records that a member is reachable. Returns true if it was not before.
    pub fn connected(&self, id: u64) -> bool {
        self.known(id).is_some_and(|peer| !peer.is_active.swap(true, Ordering::Relaxed))
    }

    /// Records that a member is not reachable. Returns true if it was before.
    pub fn disconnected(&self, id: u64) -> bool {
        let Some(peer) = self.known(id) else { return false };
        let was_active = peer.is_active.swap(false, Ordering::Relaxed);
        if was_active {
            peer.disconnected.fetch_add(1, Ordering::Relaxed);
        }
        was_active
    }

    /// Adds bytes of stream heartbeats.
    pub fn heartbeat_bytes(&self, bytes: u64) {
        self.heartbeat_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts a raft heartbeat that was sent late.
    pub fn late_heartbeat(&self) {
        self.late_heartbeats.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a snapshot as being installed while `work` runs.
    pub async fn installing<T>(&self, work: impl Future<Output = T>) -> T {
        let _under_way = UnderWay::begin(&self.installing);
        work.await
    }

    /// Returns the metric families of member `own`.
    pub(super) fn families(&self, own: &str) -> Vec<Family> {
        let peers = self.peers.lock();
        let peers: Vec<(String, &PeerStats)> =
            peers.iter().map(|(id, stats)| (format!("{id:x}"), &**stats)).collect();
        let peers = Peers { own, peers: &peers };
        let heartbeat_bytes = load(&self.heartbeat_bytes);
        let member_0 = (heartbeat_bytes > 0.0).then(|| (labels(&[("From", "0")]), heartbeat_bytes));
        families! {
            counter "etcd_server_heartbeat_send_failures_total" = load(&self.late_heartbeats),
                "The total number of leader heartbeat send failures (likely overloaded from slow disk).";
            gauge "etcd_server_snapshot_apply_in_progress_total" = load(&self.installing),
                "1 if the server is applying the incoming snapshot. 0 if none.";
            histogram "etcd_snap_db_fsync_duration_seconds" = self.database_fsync.snapshot(),
                "The latency distributions of fsyncing .snap.db file";
            histogram "etcd_snap_db_save_total_duration_seconds" = self.database_save.snapshot(),
                "The total latency distributions of v3 snapshot save";
            gauges "etcd_network_active_peers" = peers.active(),
                "The current number of active peer connections.";
            counters "etcd_network_disconnected_peers_total" = peers.disconnected(),
                "The total number of disconnected peers.";
            counters "etcd_network_peer_sent_bytes_total" =
                peers.counts("To", |peer| &peer.sent_bytes),
                "The total number of bytes sent to peers.";
            counters "etcd_network_peer_received_bytes_total" =
                member_0.into_iter().chain(peers.counts("From", |peer| &peer.received_bytes)),
                "The total number of bytes received from peers.";
            counters "etcd_network_peer_sent_failures_total" =
                peers.counts("To", |peer| &peer.sent_failures),
                "The total number of send failures from peers.";
            counters "etcd_network_peer_received_failures_total" =
                peers.counts("From", |peer| &peer.received_failures),
                "The total number of receive failures from peers.";
            histograms "etcd_network_peer_round_trip_time_seconds" =
                peers.durations("To", |peer| &peer.round_trip),
                "Round-Trip-Time histogram between peers";
            gauges "etcd_network_snapshot_send_inflights_total" =
                peers.under_way("To", |peer| &peer.snapshots_sent),
                "Total number of inflight snapshot sends";
            counters "etcd_network_snapshot_send_success" =
                peers.counts("To", |peer| &peer.snapshots_sent.done),
                "Total number of successful snapshot sends";
            counters "etcd_network_snapshot_send_failures" =
                peers.counts("To", |peer| &peer.snapshots_sent.failed),
                "Total number of snapshot send failures";
            histograms "etcd_network_snapshot_send_total_duration_seconds" =
                peers.durations("To", |peer| &peer.snapshots_sent.took),
                "Total latency distributions of v3 snapshot sends";
            gauges "etcd_network_snapshot_receive_inflights_total" =
                peers.under_way("From", |peer| &peer.snapshots_received),
                "Total number of inflight snapshot receives";
            counters "etcd_network_snapshot_receive_success" =
                peers.counts("From", |peer| &peer.snapshots_received.done),
                "Total number of successful snapshot receives";
            counters "etcd_network_snapshot_receive_failures" =
                peers.counts("From", |peer| &peer.snapshots_received.failed),
                "Total number of snapshot receive failures";
            histograms "etcd_network_snapshot_receive_total_duration_seconds" =
                peers.durations("From", |peer| &peer.snapshots_received.took),
                "Total latency distributions of v3 snapshot receives";
        }
    }
}

impl PeerStats {
    /// Adds sent bytes.
    pub fn sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Adds received bytes.
    pub fn received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts a sent message by its kind.
    pub fn sent_message(&self, message: &raftpb::Message) {
        if message.r#type() == MessageType::MsgApp {
            self.sent_appends.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts received messages.
    pub fn received_messages(&self, messages: &[raftpb::Message]) {
        let is_append = |message: &&raftpb::Message| message.r#type() == MessageType::MsgApp;
        let appends = messages.iter().filter(is_append).count();
        self.received_appends.fetch_add(appends as u64, Ordering::Relaxed);
        self.received_messages.fetch_add(messages.len() as u64, Ordering::Relaxed);
    }

    /// Returns how many appends were sent and received.
    pub fn appends(&self) -> [u64; 2] {
        [&self.sent_appends, &self.received_appends].map(|count| count.load(Ordering::Relaxed))
    }

    /// Returns how many messages could not be sent, and how many were received.
    pub fn contacts(&self) -> [u64; 2] {
        [&self.sent_failures, &self.received_messages].map(|count| count.load(Ordering::Relaxed))
    }

    /// Adds the duration of a probe.
    pub fn probed(&self, round_trip: Duration) {
        self.round_trip.observe(round_trip);
        self.latency.lock().add(round_trip);
    }

    /// Returns the durations of all probes.
    pub fn latency(&self) -> Latency {
        *self.latency.lock()
    }

    /// Counts a message that could not be sent.
    pub fn sent_failed(&self) {
        self.sent_failures.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a message that could not be received.
    pub fn receive_failed(&self) {
        self.received_failures.fetch_add(1, Ordering::Relaxed);
    }
}

impl SnapshotStats {
    /// Waits for a snapshot, and counts it.
    pub async fn counted<T, E>(&self, work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let started = Instant::now();
        let under_way = UnderWay::begin(&self.under_way);
        let done = work.await;
        drop(under_way);
        if done.is_ok() {
            self.done.fetch_add(1, Ordering::Relaxed);
            self.took.observe(started.elapsed());
        } else {
            self.failed();
        }
        done
    }

    /// Counts a snapshot that failed before it started.
    pub fn failed(&self) {
        self.failed.fetch_add(1, Ordering::Relaxed);
    }
}

/// Counts an operation as being in progress until it is dropped.
struct UnderWay<'a>(&'a AtomicU64);

impl<'a> UnderWay<'a> {
    fn begin(count: &'a AtomicU64) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The peers of one scrape, with their ids as used in labels.
#[derive(Clone, Copy)]
struct Peers<'a> {
    own: &'a str,
    peers: &'a [(String, &'a PeerStats)],
}

impl Peers<'_> {
    /// Returns one series for each peer with a count above zero.
    fn counts(
        self,
        label: &str,
        counter: fn(&PeerStats) -> &AtomicU64,
    ) -> impl Iterator<Item = (Labels, f64)> {
        self.peers.iter().filter_map(move |(id, peer)| {
            let count = load(counter(peer));
            (count > 0.0).then(|| (labels(&[(label, id)]), count))
        })
    }

    fn durations(
        self,
        label: &str,
        histogram: fn(&PeerStats) -> &Histogram,
    ) -> impl Iterator<Item = (Labels, Snapshot)> {
        let peers = self.peers.iter();
        peers.map(move |(id, peer)| (labels(&[(label, id)]), histogram(peer).snapshot()))
    }

    /// Returns the snapshots under way of each peer that has had one.
    fn under_way(
        self,
        label: &str,
        stats: fn(&PeerStats) -> &SnapshotStats,
    ) -> impl Iterator<Item = (Labels, f64)> {
        self.peers.iter().filter_map(move |(id, peer)| {
            let stats = stats(peer);
            let under_way = load(&stats.under_way);
            let all = under_way + load(&stats.done) + load(&stats.failed);
            (all > 0.0).then(|| (labels(&[(label, id)]), under_way))
        })
    }

    /// Returns whether each peer is reachable, without those that never were.
    fn active(self) -> impl Iterator<Item = (Labels, f64)> {
        self.peers.iter().filter_map(move |(id, peer)| {
            let is_active = peer.is_active.load(Ordering::Relaxed);
            (is_active || load(&peer.disconnected) > 0.0)
                .then(|| (self.connection(id), f64::from(is_active)))
        })
    }

    fn disconnected(self) -> impl Iterator<Item = (Labels, f64)> {
        self.peers.iter().filter_map(move |(id, peer)| {
            let count = load(&peer.disconnected);
            (count > 0.0).then(|| (self.connection(id), count))
        })
    }

    fn connection(self, id: &str) -> Labels {
        labels(&[("Local", self.own), ("Remote", id)])
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    fn shown(stats: &NetworkStats) -> Vec<String> {
        let families = stats.families("a1");
        let families: Vec<_> =
            families.into_iter().filter(|family| !family.get_metric().is_empty()).collect();
        let text = prometheus::TextEncoder::new().encode_to_string(&families).expect("text");
        let lines = text.lines().filter(|line| line.starts_with("etcd_network"));
        lines.filter(|line| !line.contains("_bucket")).map(str::to_owned).collect()
    }

    #[test]
    fn only_members_have_series_and_only_of_what_was_counted() {
        let stats = NetworkStats::default();
        let peer = stats.member(0xb2);
        assert_eq!(shown(&stats), [] as [String; 0]);
        assert!(stats.known(7).is_none() && !stats.connected(7) && !stats.disconnected(7));
        peer.sent(10);
        peer.sent(5);
        assert!(stats.connected(0xb2) && !stats.connected(0xb2));
        let active = r#"etcd_network_active_peers{Local="a1",Remote="b2"}"#;
        let sent = r#"etcd_network_peer_sent_bytes_total{To="b2"} 15"#;
        assert_eq!(shown(&stats), [format!("{active} 1"), sent.to_owned()]);
        assert!(stats.disconnected(0xb2) && !stats.disconnected(0xb2));
        let lost = r#"etcd_network_disconnected_peers_total{Local="a1",Remote="b2"} 1"#;
        assert_eq!(shown(&stats)[..2], [format!("{active} 0"), lost.to_owned()]);
    }

    #[test]
    fn snapshots_are_counted_by_their_ends() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let stats = NetworkStats::default();
        let peer = stats.member(0xb2);
        let sent = &peer.snapshots_sent;
        let good = runtime.block_on(sent.counted(async { Ok::<_, ()>(3) }));
        let bad = runtime.block_on(sent.counted(async { Err::<(), _>(4) }));
        assert_eq!((good, bad), (Ok(3), Err(4)));
        let inflights = |count| {
            let line = format!(r#"etcd_network_snapshot_send_inflights_total{{To="b2"}} {count}"#);
            assert!(shown(&stats).contains(&line), "{line}");
        };
        {
            let given_up = sent.counted(std::future::pending::<Result<(), ()>>());
            let mut given_up = std::pin::pin!(given_up);
            let mut context = Context::from_waker(Waker::noop());
            assert!(given_up.as_mut().poll(&mut context).is_pending());
            inflights(1);
        }
        inflights(0);
        let shown = shown(&stats);
        for line in [
            r#"etcd_network_snapshot_send_success{To="b2"} 1"#,
            r#"etcd_network_snapshot_send_failures{To="b2"} 1"#,
            r#"etcd_network_snapshot_send_total_duration_seconds_count{To="b2"} 1"#,
        ] {
            assert!(shown.contains(&line.to_owned()), "{line} in {shown:#?}");
        }
    }
}
