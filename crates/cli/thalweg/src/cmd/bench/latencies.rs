//! A latency histogram with a fixed size of a few kilobytes. Buckets get wider as latencies grow: a bucket's width is
//! at most 1.6% of the values in it.

use tokio::time::Duration;

/// Number of buckets per power of two.
const BUCKETS_PER_POWER_OF_TWO: usize = 64;
/// Latencies below this value have one bucket per microsecond.
const EXACT_BUCKET_LIMIT_US: usize = 2 * BUCKETS_PER_POWER_OF_TWO;
const POWER_OF_TWO_RANGE_COUNT: usize = 57;

/// Histogram of latencies in microseconds.
pub(super) struct LatencyHistogram {
    counts: Vec<u64>,
    count: u64,
    sum_us: u64,
    max_us: u64,
}

impl LatencyHistogram {
    pub(super) fn new() -> LatencyHistogram {
        LatencyHistogram {
            counts: vec![
                0;
                EXACT_BUCKET_LIMIT_US + POWER_OF_TWO_RANGE_COUNT * BUCKETS_PER_POWER_OF_TWO
            ],
            count: 0,
            sum_us: 0,
            max_us: 0,
        }
    }

    pub(super) fn add(&mut self, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        self.counts[bucket_index(micros)] += 1;
        self.count += 1;
        self.sum_us = self.sum_us.saturating_add(micros);
        self.max_us = self.max_us.max(micros);
    }

    /// Returns the latency at `quantile`, or 0 if there are no samples.
    pub(super) fn quantile_us(&self, quantile: f64) -> u64 {
        let rank = ((self.count as f64 * quantile).ceil() as u64).max(1);
        let mut seen = 0;
        for (index, count) in self.counts.iter().enumerate() {
            seen += count;
            if seen >= rank {
                return bucket_midpoint(index).min(self.max_us);
            }
        }
        0
    }

    pub(super) fn mean_us(&self) -> f64 {
        self.sum_us as f64 / self.count.max(1) as f64
    }

    pub(super) fn max_us(&self) -> u64 {
        self.max_us
    }
}

fn bucket_index(micros: u64) -> usize {
    if micros < EXACT_BUCKET_LIMIT_US as u64 {
        return micros as usize;
    }

    let doublings = (micros.ilog2() - BUCKETS_PER_POWER_OF_TWO.ilog2()) as usize;
    // The seven most significant bits of the latency select its bucket. Values below `EXACT_BUCKET_LIMIT_US` fit in
    // seven bits, so each of them has its own bucket.
    (micros >> doublings) as usize + doublings * BUCKETS_PER_POWER_OF_TWO
}

/// Returns the midpoint of a bucket.
fn bucket_midpoint(index: usize) -> u64 {
    if index < EXACT_BUCKET_LIMIT_US {
        return index as u64;
    }

    let doublings = index / BUCKETS_PER_POWER_OF_TWO - 1;
    let first = ((index - doublings * BUCKETS_PER_POWER_OF_TWO) as u64) << doublings;
    first + (1 << doublings) / 2
}

#[cfg(test)]
mod tests {
    use super::{Duration, LatencyHistogram, bucket_index, bucket_midpoint};

    #[test]
    fn bucket_midpoint_is_within_error_bound() {
        let mut last = 0;
        for shift in 0..63 {
            for micros in [
                1_u64 << shift,
                (1 << shift) + (1 << shift) / 3,
                (2 << shift) - 1,
            ] {
                let (index, found) = (bucket_index(micros), bucket_midpoint(bucket_index(micros)));
                assert!(
                    index >= last,
                    "bucket indexes should be monotonic: {micros}"
                );
                last = index;
                let off = found.abs_diff(micros) as f64 / micros as f64;
                assert!(off <= 0.016, "{micros} is reported as {found}");
            }
        }
    }

    #[test]
    fn quantiles_match_samples() {
        let mut latencies = LatencyHistogram::new();
        assert_eq!(latencies.quantile_us(0.5), 0);
        (1..=100).for_each(|micros| latencies.add(Duration::from_micros(micros)));
        latencies.add(Duration::from_secs(1));
        assert_eq!(
            (latencies.quantile_us(0.5), latencies.quantile_us(0.99)),
            (51, 100)
        );
        assert_eq!(
            (latencies.quantile_us(1.0), latencies.max_us()),
            (1_000_000, 1_000_000)
        );
        assert!((latencies.mean_us() - 1_005_050.0 / 101.0).abs() < 1e-6);
    }
}
