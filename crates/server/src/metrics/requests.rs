//! Metrics of the services: requests, watch streams, and what reads the whole store.

#![expect(clippy::cast_precision_loss, reason = "counters stay below 2^53")]

use std::sync::atomic::AtomicU64;

use machine::{RequestKind, watch};
use port::metrics::family::{Family, Labels, families, labels, load};
use rpc::histogram::{Histogram, Snapshot};
use service::stats::{Stats, ThreadStats, WatchStats};

use super::apply::ApplyStats;

/// Values of a `success` label, by [`usize::from`] of the fact.
pub(super) const SUCCESS: [&str; 2] = ["false", "true"];

/// Returns the metric families of all services, and of the requests that the node itself proposes.
pub(super) fn families(stats: &Stats, node: &ApplyStats) -> Vec<Family> {
    let mut families = requests(stats, node);
    families.extend(watches(&stats.threads));
    families.extend(whole_store(stats));
    families
}

fn requests(stats: &Stats, node: &ApplyStats) -> Vec<Family> {
    let threads = &stats.threads;
    let total = |counter: fn(&ThreadStats) -> &AtomicU64| -> f64 {
        threads.iter().map(|thread| load(counter(thread))).sum()
    };
    let ranges = [0, 1].map(|success| {
        (labels(&[("success", SUCCESS[success])]), sum(threads, |thread| &thread.ranges[success]))
    });
    let clients = stats.clients.counts();
    let clients = clients.iter().flat_map(|(version, counts)| {
        let by_kind = ["unary", "stream"].into_iter().zip(counts).filter(|(_, count)| **count > 0);
        by_kind.map(move |(kind, count)| {
            (labels(&[("client_api_version", version), ("type", kind)]), *count as f64)
        })
    });
    let broken = [
        ("lease-keepalive", total(|thread| &thread.broken_keep_alives)),
        ("watch", total(|thread| &thread.broken_watches)),
    ];
    let broken = broken.into_iter().filter(|(_, count)| *count > 0.0);
    let reasons = stats.promotions.failed.lock();
    let failed =
        reasons.iter().map(|(reason, count)| (labels(&[("Reason", reason)]), *count as f64));
    families! {
        histograms "etcd_server_request_duration_seconds" = durations(threads, node),
            "Response latency distribution in seconds for each type.";
        histograms "etcd_server_range_duration_seconds" = ranges,
            "The latency distributions of txn.Range";
        counter "etcd_server_proposals_failed_total" = total(|thread| &thread.proposals_failed),
            "The total number of failed proposals seen.";
        counter "etcd_server_read_indexes_failed_total" =
            total(|thread| &thread.read_indexes_failed),
            "The total number of failed read indexes seen.";
        counter "etcd_server_slow_read_indexes_total" = total(|thread| &thread.read_indexes_slow),
            "The total number of pending read indexes not in sync with leader's or timed out read index requests.";
        counter "etcd_server_slow_apply_total" =
            node.slow_applies() + total(|thread| &thread.slow_applies),
            "The total number of slow apply requests (likely overloaded from slow disk).";
        counters "etcd_network_server_stream_failures_total" =
            broken.map(|(api, count)| (labels(&[("API", api), ("Type", "receive")]), count)),
            "The total number of stream failures from the local server.";
        counters "etcd_server_client_requests_total" = clients,
            "The total number of client requests per client version.";
        counter "etcd_server_learner_promote_successes" = load(&stats.promotions.succeeded),
            "The total number of successful learner promotions while this member is leader.";
        counters "etcd_server_learner_promote_failures" = failed,
            "The total number of failed learner promotions (likely learner not ready) while this member is leader.";
    }
}

/// Durations of requests, by kind and success.
fn durations(
    threads: &[ThreadStats],
    node: &ApplyStats,
) -> impl Iterator<Item = (Labels, Snapshot)> {
    let kinds = RequestKind::ALL.into_iter().flat_map(|kind| [0, 1].map(|success| (kind, success)));
    let logged = kinds.map(|(kind, success)| {
        let mut all = sum(threads, |thread| &thread.requests[kind as usize][success]);
        if success == 1 {
            all.add(node.own_requests(kind));
        }
        (kind.name(), success, all)
    });
    let read_only = [0, 1].map(|success| {
        ("ReadonlyTxn", success, sum(threads, |thread| &thread.read_only_txns[success]))
    });
    logged.chain(read_only).map(|(name, success, snapshot)| {
        (labels(&[("success", SUCCESS[success]), ("type", name)]), snapshot)
    })
}

fn watches(threads: &[ThreadStats]) -> Vec<Family> {
    let total = threads.iter().fold(watch::Stats::default(), |total, thread| {
        let hub = *thread.watch.hub.lock();
        watch::Stats {
            streams: total.streams + hub.streams,
            watchers: total.watchers + hub.watchers,
            slow_watchers: total.slow_watchers + hub.slow_watchers,
            pending_events: total.pending_events + hub.pending_events,
            events_total: total.events_total + hub.events_total,
        }
    });
    let sum =
        |histogram: fn(&WatchStats) -> &Histogram| sum(threads, |thread| histogram(&thread.watch));
    families! {
        gauge "etcd_debugging_mvcc_watch_stream_total" = total.streams as f64,
            "Total number of watch streams.";
        gauge "etcd_debugging_mvcc_watcher_total" = total.watchers as f64,
            "Total number of watchers.";
        gauge "etcd_debugging_mvcc_slow_watcher_total" = total.slow_watchers as f64,
            "Total number of unsynced slow watchers.";
        counter "etcd_debugging_mvcc_events_total" = total.events_total as f64,
            "Total number of events sent by this member.";
        gauge "etcd_debugging_mvcc_pending_events_total" = total.pending_events as f64,
            "Total number of pending events to be sent.";
        histogram "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds" =
            sum(|watch| &watch.events),
            "The total duration in seconds of running through the send loop watch stream response all events.";
        histogram "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds" =
            sum(|watch| &watch.per_event),
            "The average duration in seconds of running through the send loop watch stream response, per event.";
        histogram "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds" =
            sum(|watch| &watch.control),
            "The total duration in seconds of running through the send loop control stream response.";
        histogram "etcd_debugging_server_watch_send_loop_progress_duration_seconds" =
            sum(|watch| &watch.progress),
            "The total duration in seconds of running through the progress loop control stream response.";
    }
}

/// Metrics of what reads the whole store.
fn whole_store(stats: &Stats) -> Vec<Family> {
    families! {
        counter "quorate_read_faults_total" = load(&stats.read_faults),
            "Reads of the database that failed because of the disk or damaged data.";
        gauge "etcd_disk_defrag_inflight" = load(&stats.defragmenting),
            "Whether or not defrag is active on the member. 1 means active, 0 means not.";
        histogram "etcd_disk_backend_defrag_duration_seconds" = stats.defragment.snapshot(),
            "The latency distribution of backend defragmentation.";
        histogram "etcd_disk_backend_snapshot_duration_seconds" = stats.snapshot.snapshot(),
            "The latency distribution of backend snapshots.";
        histogram "etcd_mvcc_hash_duration_seconds" = stats.hash.snapshot(),
            "The latency distribution of storage hash operation.";
        histogram "etcd_mvcc_hash_rev_duration_seconds" = stats.hash_kv.snapshot(),
            "The latency distribution of storage hash by revision operation.";
    }
}

fn sum(threads: &[ThreadStats], histogram: impl Fn(&ThreadStats) -> &Histogram) -> Snapshot {
    let (first, rest) = threads.split_first().expect("there is a serving thread");
    let mut sum = histogram(first).snapshot();
    for thread in rest {
        sum.add(histogram(thread));
    }
    sum
}
