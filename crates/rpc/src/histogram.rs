//! Histograms whose bucket bounds double, cheap enough for every request.
//!
//! An observation is two relaxed additions without a search: the bucket follows from the bit length of the value.
//! Values are integers (nanoseconds, or seconds of a lease) and are converted when they are scraped.

#![expect(
    clippy::cast_precision_loss,
    reason = "Prometheus knows only floats; above 2^53 they are near enough"
)]

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The maximum number of buckets, without the unbounded one.
const BUCKETS_MAX: usize = 24;

/// The buckets of a histogram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    /// The upper bound of the first bucket, in units. Each further bound is twice the one before.
    first: u64,
    /// The number of bounded buckets.
    count: usize,
    /// Units in one of the reported unit.
    scale: u64,
}

impl Shape {
    /// Durations that are reported in seconds.
    pub const fn seconds(first: Duration, count: usize) -> Self {
        Self::new(nanos(first), count, 1_000_000_000)
    }

    /// Durations that are reported in milliseconds.
    pub const fn millis(first: Duration, count: usize) -> Self {
        Self::new(nanos(first), count, 1_000_000)
    }

    /// Integers from 1.
    pub const fn numbers(count: usize) -> Self {
        Self::new(1, count, 1)
    }

    const fn new(first: u64, count: usize, scale: u64) -> Self {
        assert!(first > 0 && count <= BUCKETS_MAX);
        Self { first, count, scale }
    }

    /// Returns the index of the first bucket whose bound is at least `value`, or `count` for the unbounded one.
    fn bucket(self, value: u64) -> usize {
        // value <= first * 2^k exactly if (value - 1) / first < 2^k, that is if its bits are at most k.
        let bits = (value.saturating_sub(1) / self.first).bit_width();
        (bits as usize).min(self.count)
    }
}

/// Converts a short constant to nanoseconds.
const fn nanos(duration: Duration) -> u64 {
    duration.as_secs() * 1_000_000_000 + duration.subsec_nanos() as u64
}

/// Counts observations by size.
#[derive(Debug)]
pub struct Histogram {
    shape: Shape,
    /// The last one used has no bound. Not cumulative.
    buckets: [AtomicU64; BUCKETS_MAX + 1],
    sum: AtomicU64,
}

impl Histogram {
    /// Makes an empty one.
    pub fn new(shape: Shape) -> Self {
        Self { shape, buckets: Default::default(), sum: AtomicU64::new(0) }
    }

    /// Adds a duration, to one that counts durations.
    pub fn observe(&self, duration: Duration) {
        self.observe_number(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Adds a number of units.
    pub fn observe_number(&self, value: u64) {
        self.buckets[self.shape.bucket(value)].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    /// Reads it.
    pub fn snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot::empty(self.shape);
        snapshot.add(self);
        snapshot
    }
}

/// A histogram, or the sum of several, as it was.
#[derive(Debug, Clone)]
pub struct Snapshot {
    shape: Shape,
    buckets: [u64; BUCKETS_MAX + 1],
    sum: u64,
}

impl Snapshot {
    /// Nothing yet.
    pub fn empty(shape: Shape) -> Self {
        Self { shape, buckets: [0; BUCKETS_MAX + 1], sum: 0 }
    }

    /// Adds what `other`, which has the same shape, holds now.
    pub fn add(&mut self, other: &Histogram) {
        debug_assert_eq!(self.shape, other.shape, "only equal histograms add up");
        for (count, more) in self.buckets.iter_mut().zip(&other.buckets) {
            *count += more.load(Ordering::Relaxed);
        }
        self.sum = self.sum.wrapping_add(other.sum.load(Ordering::Relaxed));
    }

    /// Counts the observations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns the upper bound of each bucket in the reported unit, and how many observations do not exceed it.
    pub fn buckets(&self) -> impl Iterator<Item = (f64, u64)> {
        let Shape { first, count, scale } = self.shape;
        // Doubled from the first, which gives exactly the bounds that etcd has.
        let mut next = first as f64 / scale as f64;
        let mut cumulative = 0;
        self.buckets[..count].iter().map(move |observed| {
            let bound = next;
            next *= 2.0;
            cumulative += observed;
            (bound, cumulative)
        })
    }

    /// Returns the sum of all observations in the reported unit.
    pub fn sum(&self) -> f64 {
        self.sum as f64 / self.shape.scale as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_falls_into_the_first_bucket_that_holds_it() {
        let shape = Shape::seconds(Duration::from_millis(1), 3);
        let micros = |n: u64| shape.bucket(n * 1000);
        assert_eq!((micros(0), micros(1), micros(1000)), (0, 0, 0));
        assert_eq!((shape.bucket(1_000_001), micros(2000)), (1, 1));
        assert_eq!((shape.bucket(2_000_001), micros(4000)), (2, 2));
        assert_eq!((shape.bucket(4_000_001), shape.bucket(u64::MAX)), (3, 3));
        for value in 1..200_u64 {
            let shape = Shape::new(3, 5, 1);
            let by_search = (0..5).find(|k| value <= 3 << k).unwrap_or(5);
            assert_eq!(shape.bucket(value), by_search, "{value}");
        }
    }

    #[test]
    fn buckets_are_cumulative_and_converted() {
        let histogram = Histogram::new(Shape::seconds(Duration::from_millis(1), 14));
        for ms in [1, 3, 20_000] {
            histogram.observe(Duration::from_millis(ms));
        }
        let snapshot = histogram.snapshot();
        let (bounds, counts): (Vec<_>, Vec<_>) =
            snapshot.buckets().map(|(bound, count)| (bound.to_string(), count)).unzip();
        assert_eq!(bounds[..3], ["0.001", "0.002", "0.004"]);
        assert_eq!(bounds[13], "8.192");
        assert_eq!(counts[..3], [1, 1, 2]);
        assert_eq!((counts[13], snapshot.count()), (2, 3));
        assert!((snapshot.sum() - 20.004).abs() < 1e-9);
    }

    #[test]
    fn equal_histograms_add_up() {
        let (one, other) = (Histogram::new(Shape::numbers(4)), Histogram::new(Shape::numbers(4)));
        one.observe_number(1);
        other.observe_number(16);
        let mut both = one.snapshot();
        both.add(&other);
        assert_eq!((both.count(), both.sum, both.buckets[0], both.buckets[4]), (2, 17, 1, 1));
    }
}
