//! Times of any number in a few kilobytes: each is counted in a bucket that is at most 1.6% wide.

use tokio::time::Duration;

/// Buckets of one doubling.
const PARTS: usize = 64;
/// Times below it have a bucket for each microsecond.
const EXACT: usize = 2 * PARTS;
const DOUBLINGS: usize = 57;

/// Times in microseconds.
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

    /// The time that this share of all is not longer than; 0 without any.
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
    // The highest seven bits say where it is; below `EXACT` these are all.
    (micros >> doublings) as usize + doublings * PARTS
}

/// The middle of a bucket.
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
    fn a_time_is_found_again_within_its_bucket() {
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
    fn quantiles_are_those_of_the_times() {
        let mut latencies = Latencies::new();
        assert_eq!(latencies.quantile_us(0.5), 0);
        (1..=100).for_each(|micros| latencies.add(Duration::from_micros(micros)));
        latencies.add(Duration::from_secs(1));
        assert_eq!((latencies.quantile_us(0.5), latencies.quantile_us(0.99)), (51, 100));
        assert_eq!((latencies.quantile_us(1.0), latencies.longest_us()), (1_000_000, 1_000_000));
        assert!((latencies.mean_us() - 1_005_050.0 / 101.0).abs() < 1e-6);
    }
}
