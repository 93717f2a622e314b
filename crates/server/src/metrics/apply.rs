//! Counters of the node thread: applied requests and leases.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use machine::{Outcome, Reply, RequestKind, lease};
use port::metrics::family::{self, Family, families, load};
use rpc::histogram::{Histogram, Shape};
use service::stats::REQUEST;

use super::requests::SUCCESS;

/// Counters that only the node thread changes.
#[derive(Debug)]
pub struct ApplyStats {
    /// By kind, then by success.
    applies: [[Histogram; 2]; RequestKind::ALL.len()],
    /// Requests that the member itself proposed, by kind.
    own_requests: [Histogram; RequestKind::ALL.len()],
    lease_ttls: Histogram,
    leases_granted: AtomicU64,
    leases_revoked: AtomicU64,
    leases_renewed: AtomicU64,
    leases_expired: AtomicU64,
    slow: AtomicU64,
}

impl Default for ApplyStats {
    fn default() -> Self {
        let shape = Shape::seconds(Duration::from_micros(100), 20);
        Self {
            applies: std::array::from_fn(|_| std::array::from_fn(|_| Histogram::new(shape))),
            own_requests: std::array::from_fn(|_| Histogram::new(REQUEST)),
            lease_ttls: Histogram::new(Shape::numbers(24)),
            leases_granted: AtomicU64::new(0),
            leases_revoked: AtomicU64::new(0),
            leases_renewed: AtomicU64::new(0),
            leases_expired: AtomicU64::new(0),
            slow: AtomicU64::new(0),
        }
    }
}

impl ApplyStats {
    /// Adds an applied request. Entries without one are ignored.
    pub fn applied(&self, kind: RequestKind, outcome: &Outcome, took: Duration) {
        if kind == RequestKind::NoOp {
            return;
        }
        self.applies[kind as usize][usize::from(outcome.result.is_ok())].observe(took);
        if let Ok(Reply::LeaseGrant { ttl, .. }) = &outcome.result {
            self.lease_ttls.observe_number(ttl.unsigned_abs());
        }
    }

    /// Adds a request of the member itself that was applied.
    pub fn own_answered(&self, kind: RequestKind, took: Duration) {
        self.own_requests[kind as usize].observe(took);
    }

    /// Returns the durations of the member's own requests of one kind.
    pub(super) fn own_requests(&self, kind: RequestKind) -> &Histogram {
        &self.own_requests[kind as usize]
    }

    /// Counts a request that took too long to apply.
    pub fn slow(&self) {
        self.slow.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how many requests took too long to apply.
    pub(super) fn slow_applies(&self) -> f64 {
        load(&self.slow)
    }

    /// Copies the lessor's counters.
    pub fn set_leases(&self, stats: &lease::Stats) {
        self.leases_granted.store(stats.granted, Ordering::Relaxed);
        self.leases_revoked.store(stats.revoked, Ordering::Relaxed);
        self.leases_renewed.store(stats.renewed, Ordering::Relaxed);
        self.leases_expired.store(stats.expired, Ordering::Relaxed);
    }

    /// Returns the metric families.
    pub(super) fn families(&self) -> Vec<Family> {
        let kinds = RequestKind::ALL.into_iter();
        let applies = kinds.flat_map(|kind| {
            [0, 1].map(|success| {
                let labels =
                    [("op", kind.name()), ("success", SUCCESS[success]), ("version", "v3")];
                (family::labels(&labels), self.applies[kind as usize][success].snapshot())
            })
        });
        families! {
            histograms "etcd_server_apply_duration_seconds" = applies,
                "The latency distributions of v2 apply called by backend.";
            histogram "etcd_debugging_lease_ttl_total" = self.lease_ttls.snapshot(),
                "Bucketed histogram of lease TTLs.";
            counter "etcd_debugging_lease_granted_total" = load(&self.leases_granted),
                "The total number of granted leases.";
            counter "etcd_debugging_lease_revoked_total" = load(&self.leases_revoked),
                "The total number of revoked leases.";
            counter "etcd_debugging_lease_renewed_total" = load(&self.leases_renewed),
                "The number of renewed leases seen by the leader.";
            counter "etcd_debugging_server_lease_expired_total" = load(&self.leases_expired),
                "The total number of expired leases.";
        }
    }
}
