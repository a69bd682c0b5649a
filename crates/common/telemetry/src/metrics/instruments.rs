//! The counters, gauges and histograms of which the metrics consist.

use crate::format::{Sample, Series};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of a histogram's buckets, in microseconds.
pub const BUCKET_BOUNDS_US: [u64; 15] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 5_000_000,
];

pub(super) const MICROS_PER_SECOND: f64 = 1e6;

/// The number of durations in each bucket of a histogram.
pub(super) type BucketCounts = [u64; BUCKET_BOUNDS_US.len() + 1];

/// A monotonically increasing counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds to the count.
    pub fn add(&self, by: u64) {
        self.0.fetch_add(by, Ordering::Relaxed);
    }

    /// Returns the count.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A value that goes up and down.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Adds to the value.
    pub fn add(&self, by: i64) {
        self.0.fetch_add(by, Ordering::Relaxed);
    }

    /// Sets the value.
    pub fn set(&self, value: i64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Returns the value.
    #[must_use]
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A gauge with one label, which holds a separate number for each value of that label. The numbers are set when metrics
/// are scraped.
#[derive(Debug, Default)]
pub struct LabeledGauge(Mutex<BTreeMap<&'static str, i64>>);

impl LabeledGauge {
    /// Sets the gauge to `value` for the series whose label value is `name`.
    pub fn set(&self, name: &'static str, value: u64) {
        let mut values = self
            .0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        values.insert(name, i64::try_from(value).unwrap_or(i64::MAX));
    }

    pub(super) fn series(&self, label: &'static str) -> Vec<Series> {
        let values = self
            .0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);

        values
            .iter()
            .map(|(name, value)| Series::new(&[(label, name)], *value))
            .collect()
    }
}

/// A histogram of durations.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKET_BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl Histogram {
    /// Records a duration.
    pub fn observe(&self, duration: Duration) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let bucket = BUCKET_BOUNDS_US.partition_point(|bound| *bound < us);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    /// Returns the number of recorded durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets
            .iter()
            .map(|bucket| bucket.load(Ordering::Relaxed))
            .sum()
    }

    /// Returns the number of durations in each bucket, summed over `histograms`. The last bucket has no upper bound.
    pub(super) fn bucket_counts<'a>(
        histograms: impl Iterator<Item = &'a Histogram>,
    ) -> BucketCounts {
        let total = Histogram::default();
        histograms.for_each(|histogram| total.merge(histogram));
        total.buckets.map(AtomicU64::into_inner)
    }

    /// Adds the durations that `other` has recorded.
    pub(super) fn merge(&self, other: &Histogram) {
        for (own, more) in self.buckets.iter().zip(&other.buckets) {
            own.fetch_add(more.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        self.sum_us
            .fetch_add(other.sum_us.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    pub(super) fn sample(&self) -> Sample {
        let finite_bounds = BUCKET_BOUNDS_US.map(|bound_us| bound_us as f64 / MICROS_PER_SECOND);
        let bounds = finite_bounds.into_iter().chain([f64::INFINITY]);
        let counts = self
            .buckets
            .iter()
            .map(|bucket| bucket.load(Ordering::Relaxed));

        Sample::Histogram {
            sum: self.sum_us.load(Ordering::Relaxed) as f64 / MICROS_PER_SECOND,
            buckets: bounds.zip(counts).collect(),
        }
    }
}
