//! Builds metric families from values that are stored elsewhere.

use std::sync::atomic::{AtomicU64, Ordering};

use prometheus::proto;
use rpc::histogram::Snapshot;

/// All series of one name.
pub type Family = proto::MetricFamily;

/// The labels of one series.
pub type Labels = Vec<proto::LabelPair>;

/// Lists families, each with the function of this module that builds it: `function "name" = value, "help";`.
#[macro_export]
macro_rules! families {
    ($($build:ident $name:literal = $value:expr, $help:literal;)+) => {
        vec![$($crate::metrics::family::$build($name, $help, $value)),+]
    };
}
pub use families;

/// One counter without labels.
pub fn counter(name: &str, help: &str, value: f64) -> Family {
    counters(name, help, [(Vec::new(), value)])
}

/// A family of counters.
pub fn counters(name: &str, help: &str, series: impl IntoIterator<Item = (Labels, f64)>) -> Family {
    family(name, help, proto::MetricType::COUNTER, series, |metric, value| {
        let mut counter = proto::Counter::default();
        counter.set_value(*value);
        metric.set_counter(counter);
    })
}

/// One gauge without labels.
pub fn gauge(name: &str, help: &str, value: f64) -> Family {
    gauges(name, help, [(Vec::new(), value)])
}

/// A family of gauges.
pub fn gauges(name: &str, help: &str, series: impl IntoIterator<Item = (Labels, f64)>) -> Family {
    family(name, help, proto::MetricType::GAUGE, series, |metric, value| {
        let mut gauge = proto::Gauge::default();
        gauge.set_value(*value);
        metric.set_gauge(gauge);
    })
}

/// One histogram without labels.
pub fn histogram(name: &str, help: &str, snapshot: Snapshot) -> Family {
    family(name, help, proto::MetricType::HISTOGRAM, [(Vec::new(), snapshot)], set_histogram)
}

/// A family of histograms, without those that are empty.
pub fn histograms(
    name: &str,
    help: &str,
    series: impl IntoIterator<Item = (Labels, Snapshot)>,
) -> Family {
    let used = series.into_iter().filter(|(_, snapshot)| snapshot.count() > 0);
    family(name, help, proto::MetricType::HISTOGRAM, used, set_histogram)
}

fn set_histogram(metric: &mut proto::Metric, snapshot: &Snapshot) {
    let buckets = snapshot.buckets().map(|(upper_bound, cumulative_count)| {
        let mut bucket = proto::Bucket::default();
        bucket.set_upper_bound(upper_bound);
        bucket.set_cumulative_count(cumulative_count);
        bucket
    });
    let mut histogram = proto::Histogram::default();
    histogram.set_bucket(buckets.collect());
    histogram.set_sample_count(snapshot.count());
    histogram.set_sample_sum(snapshot.sum());
    metric.set_histogram(histogram);
}

/// Creates labels of names and values.
pub fn labels(pairs: &[(&str, &str)]) -> Labels {
    let pairs = pairs.iter().map(|(name, value)| {
        let mut pair = proto::LabelPair::default();
        pair.set_name((*name).to_owned());
        pair.set_value((*value).to_owned());
        pair
    });
    pairs.collect()
}

/// Reads a counter.
#[expect(clippy::cast_precision_loss, reason = "counters stay below 2^53")]
pub fn load(counter: &AtomicU64) -> f64 {
    counter.load(Ordering::Relaxed) as f64
}

fn family<T>(
    name: &str,
    help: &str,
    kind: proto::MetricType,
    series: impl IntoIterator<Item = (Labels, T)>,
    set: fn(&mut proto::Metric, &T),
) -> Family {
    let series = series.into_iter().map(|(labels, value)| {
        let mut metric = proto::Metric::from_label(labels);
        set(&mut metric, &value);
        metric
    });
    let mut family = Family::default();
    family.set_name(name.to_owned());
    family.set_help(help.to_owned());
    family.set_field_type(kind);
    family.set_metric(series.collect());
    family
}
