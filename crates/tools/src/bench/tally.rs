//! The latencies and errors of each kind of operation.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::Mutex;

/// What has happened to one kind of operation.
#[derive(Debug, Clone)]
pub(super) struct Outcomes {
    /// Microseconds of those that succeeded, with three significant digits.
    pub(super) latencies: Histogram<u64>,
    pub(super) errors: u64,
    pub(super) first_error: Option<String>,
}

impl Default for Outcomes {
    fn default() -> Self {
        let latencies = Histogram::new(3).expect("up to five digits are allowed");
        Self { latencies, errors: 0, first_error: None }
    }
}

/// Outcomes by the name of their operation.
#[derive(Debug, Default)]
pub(super) struct Tally(Mutex<BTreeMap<&'static str, Outcomes>>);

impl Tally {
    pub(super) fn succeeded(&self, operation: &'static str, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(0);
        self.0.lock().entry(operation).or_default().latencies += micros;
    }

    pub(super) fn failed(&self, operation: &'static str, count: u64, error: &str) {
        let mut all = self.0.lock();
        let outcomes = all.entry(operation).or_default();
        outcomes.errors += count;
        outcomes.first_error.get_or_insert_with(|| error.to_owned());
    }

    /// Returns how many operations of one kind have succeeded.
    pub(super) fn count(&self, operation: &str) -> u64 {
        self.0.lock().get(operation).map_or(0, |outcomes| outcomes.latencies.len())
    }

    pub(super) fn outcomes(&self) -> Vec<(&'static str, Outcomes)> {
        self.0.lock().clone().into_iter().collect()
    }
}
