//! `/proxy/metrics`.

use port::metrics::family::{gauges, labels};
use port::metrics::{GrpcMetrics, process_families, queue_families};
use prometheus::{IntCounter, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder};

use crate::handler::Shared;

#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    pub(crate) grpc: GrpcMetrics,
    pub(crate) relayed_streams: IntGauge,
    pub(crate) shared_streams: IntGauge,
    pub(crate) shared_watchers: IntGauge,
    pub(crate) shared_events: IntCounter,
}

/// One in a gauge, until it is dropped.
pub(crate) struct Counted<'a>(&'a IntGauge);

impl Metrics {
    pub(crate) fn new() -> prometheus::Result<Self> {
        let streams = IntGaugeVec::new(
            Opts::new("quorate_proxy_watch_streams", "Open watch streams of clients."),
            &["mode"],
        )?;
        let shared_watchers = IntGauge::new(
            "etcd_grpc_proxy_watchers_coalescing_total",
            "Total number of current watchers coalescing",
        )?;
        let shared_events = IntCounter::new(
            "etcd_grpc_proxy_events_coalescing_total",
            "Total number of events coalescing",
        )?;
        let registry = Registry::new();
        registry.register(Box::new(streams.clone()))?;
        registry.register(Box::new(shared_watchers.clone()))?;
        registry.register(Box::new(shared_events.clone()))?;
        Ok(Self {
            grpc: GrpcMetrics::new(&registry, false)?,
            registry,
            relayed_streams: streams.with_label_values(&["relayed"]),
            shared_streams: streams.with_label_values(&["shared"]),
            shared_watchers,
            shared_events,
        })
    }
}

pub(crate) fn encode(shared: &Shared) -> prometheus::Result<String> {
    let mut families = shared.metrics.registry.gather();
    families.extend(process_families());
    families.extend(queue_families(shared.admission.named()));
    families.extend(shared.cluster.current().map(|member| {
        let series = (
            labels(&[("endpoint", &member.endpoint)]),
            f64::from(shared.cluster.has_seen_leader()),
        );
        gauges(
            "quorate_proxy_member_has_leader",
            "Whether the member in use answers and has a leader.",
            [series],
        )
    }));
    families.sort_unstable_by(|a, b| a.name().cmp(b.name()));
    TextEncoder::new().encode_to_string(&families)
}

impl<'a> Counted<'a> {
    pub(crate) fn new(gauge: &'a IntGauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}
