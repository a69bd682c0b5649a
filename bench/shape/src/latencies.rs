//! A histogram of latencies, whose buckets are 1% apart.

use std::time::Duration;

const BUCKETS_PER_FACTOR_OF_E: f64 = 100.0;
/// The first bucket ends at 1 µs, and the last one at eight minutes.
const BUCKETS: usize = 2_000;

pub(crate) struct Latencies {
    counts: Vec<usize>,
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies {
            counts: vec![0; BUCKETS],
        }
    }
}

impl Latencies {
    pub(crate) fn add(&mut self, latency: Duration, count: usize) {
        let micros = (latency.as_secs_f64() * 1e6).max(1.0);
        let bucket = (micros.ln() * BUCKETS_PER_FACTOR_OF_E).ceil() as usize;

        self.counts[bucket.min(BUCKETS - 1)] += count;
    }

    pub(crate) fn merge(&mut self, other: &Latencies) {
        for (count, added) in self.counts.iter_mut().zip(&other.counts) {
            *count += added;
        }
    }

    /// Returns the end of the bucket that holds the percentile, or `None` if the histogram is empty.
    pub(crate) fn percentile_ms(&self, percent: usize) -> Option<f64> {
        let total: usize = self.counts.iter().sum();
        let rank = (total * percent).div_ceil(100).max(1);

        let mut seen = 0;
        let bucket = self.counts.iter().position(|count| {
            seen += count;
            seen >= rank
        })?;

        Some((bucket as f64 / BUCKETS_PER_FACTOR_OF_E).exp() / 1e3)
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Latencies};

    #[test]
    fn percentile_is_never_too_low_and_at_most_one_percent_too_high() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.percentile_ms(50), None);

        for ms in 1..=100 {
            latencies.add(Duration::from_millis(ms), 3);
        }

        for percent in [1, 50, 99] {
            let ratio = latencies.percentile_ms(percent).unwrap() / percent as f64;
            assert!((1.0..1.0101).contains(&ratio), "p{percent}: {ratio}");
        }
    }
}
