//! etcd's metrics: counters of this crate, and values that are read from the node and the
//! machine.
//!
//! Counters on the path of a request are looked up once per method, so that counting is a single relaxed addition.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use port::metrics::family::{Family, families, labels, load};
use port::metrics::{GrpcMetrics, queue_families, registered};
use process::logging::AuditOutput;
use prometheus::{GaugeVec, IntCounter, IntCounterVec, Opts, Registry, TextEncoder};
use service::Services;
use service::stats::Stats;

use crate::config::Config;

mod apply;
mod backup;
mod core;
mod disk;
mod health;
mod latency;
mod network;
mod prefixes;
mod repair;
mod requests;
mod resources;
mod sites;

pub use apply::ApplyStats;
pub use disk::DiskStats;
pub use network::{NetworkStats, PeerStats};
pub use repair::repair_families;
pub use resources::Resources;

/// All metrics of the process.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    /// Calls and messages by method.
    pub grpc: GrpcMetrics,
    /// Disk operations.
    pub disk: Arc<DiskStats>,
    /// Requests applied by the node thread.
    pub apply: Arc<ApplyStats>,
    /// Traffic with other members.
    pub network: Arc<NetworkStats>,
    /// Counters of the services of all threads.
    pub services: Arc<Stats>,
    /// Counters of the backup, if there is one.
    pub backup: Option<Arc<::backup::ship::Stats>>,
    /// The output of the audit log, if there is one.
    pub audit: Option<Arc<AuditOutput>>,
    /// Memory, disk space and connections.
    pub resources: Resources,
    /// The last repairs, once the member serves.
    pub repairs: OnceLock<Vec<node::repair::Record>>,
    fixed: Vec<Family>,
    health: HealthMetrics,
    scrapes: [AtomicU64; 2],
    /// Cluster versions that were reported, by major and minor number.
    cluster_versions: Mutex<BTreeSet<(u64, u64)>>,
}

/// Results of the health endpoints.
#[derive(Debug)]
struct HealthMetrics {
    success: IntCounter,
    failures: IntCounter,
    last: GaugeVec,
    runs: IntCounterVec,
}

impl Metrics {
    /// Creates and registers all metrics.
    pub fn new(config: &Config) -> Result<Self, prometheus::Error> {
        let registry = Registry::new();
        // One more for the peer thread.
        let threads = config.memory.serving_threads.max(1) + 1;
        Ok(Self {
            grpc: GrpcMetrics::new(&registry, config.monitoring.extensive_metrics)?,
            disk: Arc::default(),
            apply: Arc::default(),
            network: Arc::default(),
            services: Arc::new(Stats::new(threads)),
            backup: config.backup.is_some().then(Arc::default),
            audit: None,
            resources: Resources::new(config)?,
            repairs: OnceLock::new(),
            fixed: core::fixed(config),
            health: HealthMetrics::new(&registry)?,
            registry,
            scrapes: Default::default(),
            cluster_versions: Mutex::default(),
        })
    }

    /// Returns the current values in the text format 0.0.4.
    pub fn encode(&self, services: &Services) -> Result<String, prometheus::Error> {
        let mut families = self.registry.gather();
        families.extend(core::families(services, self));
        families.extend(sites::families(services));
        families.extend(prefixes::families(services));
        families.extend(self.disk.families());
        families.extend(self.apply.families());
        let own = format!("{:x}", services.status().member());
        families.extend(self.network.families(&own));
        families.extend(requests::families(&self.services, &self.apply));
        families.extend(queue_families(services.options().queues.named()));
        families.extend(self.backup.iter().flat_map(|stats| backup::families(stats)));
        families.extend(self.audit.iter().flat_map(|output| audit_families(output)));
        families.extend(self.resources.families());
        families.extend(repair_families(self.repairs.get().map_or(&[], Vec::as_slice), false));
        families.extend(self.fixed.iter().cloned());
        families.extend(self.scrapes());
        // Names without series are omitted.
        families.retain(|family| !family.get_metric().is_empty());
        families.sort_unstable_by(|a, b| a.name().cmp(b.name()));
        let encoded = TextEncoder::new().encode_to_string(&families);
        self.scrapes[usize::from(encoded.is_ok())].fetch_add(1, Ordering::Relaxed);
        encoded
    }

    /// Counts scrapes before this one, and this one as being in progress.
    fn scrapes(&self) -> Vec<Family> {
        let [failed, succeeded] = self.scrapes.each_ref().map(load);
        let by_code = [("200", succeeded), ("500", failed), ("503", 0.0)];
        families! {
            counters "promhttp_metric_handler_requests_total" =
                by_code.map(|(code, count)| (labels(&[("code", code)]), count)),
                "Total number of scrapes by HTTP status code.";
            gauge "promhttp_metric_handler_requests_in_flight" = 1.0,
                "Current number of scrapes being served.";
        }
    }

    /// Counts a request to `/health`.
    pub fn health_checked(&self, is_healthy: bool) {
        if is_healthy { self.health.success.inc() } else { self.health.failures.inc() }
    }

    /// Counts one check of `/livez` or `/readyz`.
    pub fn check_ran(&self, endpoint: &str, check: &str, is_ok: bool) {
        let status = if is_ok { "success" } else { "error" };
        self.health.runs.with_label_values(&[endpoint, check, status]).inc();
        self.health.last.with_label_values(&[endpoint, check]).set(f64::from(u8::from(is_ok)));
    }
}

#[expect(clippy::cast_precision_loss, reason = "Prometheus knows only floats")]
fn audit_families(output: &AuditOutput) -> Vec<Family> {
    families! {
        counter "quorate_audit_lost_lines_total" = output.lost() as f64,
            "Lines that the audit log lacks, because they were dropped or their write failed.";
        gauge "quorate_audit_delay_seconds" = output.delay().as_secs_f64(),
            "For how long the output of the audit log has hung or failed.";
    }
}

impl HealthMetrics {
    fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let last = Opts::new("etcd_server_healthcheck", "The result of each kind of healthcheck.");
        let runs = Opts::new(
            "etcd_server_healthchecks_total",
            "The total number of each kind of healthcheck.",
        );
        let success = IntCounter::new(
            "etcd_server_health_success",
            "The total number of successful health checks",
        );
        let failures = IntCounter::new(
            "etcd_server_health_failures",
            "The total number of failed health checks",
        );
        Ok(Self {
            success: registered(registry, success)?,
            failures: registered(registry, failures)?,
            last: registered(registry, GaugeVec::new(last, &["type", "name"]))?,
            runs: registered(registry, IntCounterVec::new(runs, &["type", "name", "status"]))?,
        })
    }
}
