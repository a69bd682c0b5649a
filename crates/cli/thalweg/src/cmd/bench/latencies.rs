//! Latency histogram of fixed size (a few kilobytes). Each bucket is at most 1.6% wide.

use tokio::time::Duration;

/// Number of buckets per power of two.
const PARTS: usize = 64;
/// Latencies below this value have one bucket per microsecond.
const EXACT: usize = 2 * PARTS;
const DOUBLINGS: usize = 57;

/// Histogram of latencies in microseconds.
pub(super) struct Latencies {
    counts: Vec<u64>,
    count: u64,
    sum_us: u64,
    longest_us: u64,
}

impl Latencies {
    pub(super) fn new() -> Latencies {
        Latencies { counts: vec![0; EXACT + DOUBLINGS * PARTS], count: 0, sum_us: 0, longest_us: 0 }
    }

    pub(super) fn add(&mut self, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        self.counts[bucket(micros)] += 1;
        self.count += 1;
        self.sum_us = self.sum_us.saturating_add(micros);
        self.longest_us = self.longest_us.max(micros);
    }

    /// Returns the latency at `quantile`, or 0 if there are no samples.
    pub(super) fn quantile_us(&self, quantile: f64) -> u64 {
        let wanted = ((self.count as f64 * quantile).ceil() as u64).max(1);
        let mut seen = 0;
        for (index, count) in self.counts.iter().enumerate() {
            seen += count;
            if seen >= wanted {
                return middle(index).min(self.longest_us);
            }
        }
        0
    }

    pub(super) fn mean_us(&self) -> f64 {
        self.sum_us as f64 / self.count.max(1) as f64
    }

    pub(super) fn longest_us(&self) -> u64 {
        self.longest_us
    }
}

fn bucket(micros: u64) -> usize {
    let Some(doublings) = (63 - micros.max(1).leading_zeros() as usize).checked_sub(PARTS.ilog2() as usize) else {
        return micros as usize;
    };
    // The seven most significant bits select the bucket. Values below `EXACT` have no other bits.
    (micros >> doublings) as usize + doublings * PARTS
}

/// Returns the midpoint of a bucket.
fn middle(index: usize) -> u64 {
    if index < EXACT {
        return index as u64;
    }
    let doublings = index / PARTS - 1;
    let first = ((index - doublings * PARTS) as u64) << doublings;
    first + (1 << doublings) / 2
}

#[cfg(test)]
mod tests {
    use super::{Duration, Latencies, bucket, middle};

    #[test]
    fn bucket_midpoint_is_within_error_bound() {
        let mut last = 0;
        for shift in 0..63 {
            for micros in [1_u64 << shift, (1 << shift) + (1 << shift) / 3, (2 << shift) - 1] {
                let (index, found) = (bucket(micros), middle(bucket(micros)));
                assert!(index >= last, "buckets are in order: {micros}");
                last = index;
                let off = found.abs_diff(micros) as f64 / micros as f64;
                assert!(off <= 0.016, "{micros} is found as {found}");
            }
        }
    }

    #[test]
    fn quantiles_match_samples() {
        let mut latencies = Latencies::new();
        assert_eq!(latencies.quantile_us(0.5), 0);
        (1..=100).for_each(|micros| latencies.add(Duration::from_micros(micros)));
        latencies.add(Duration::from_secs(1));
        assert_eq!((latencies.quantile_us(0.5), latencies.quantile_us(0.99)), (51, 100));
        assert_eq!((latencies.quantile_us(1.0), latencies.longest_us()), (1_000_000, 1_000_000));
        assert!((latencies.mean_us() - 1_005_050.0 / 101.0).abs() < 1e-6);
    }
}
