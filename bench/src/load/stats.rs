//! The statistics that a load generator collects, and the condition that stops it.

use conformance::error::TestError;
use conformance::process::now;
use std::time::{Duration, Instant};

/// A load's stop condition: a deadline or a byte limit, whichever comes first.
#[derive(Clone, Copy)]
pub struct StopCondition {
    deadline: Instant,
    bytes: u64,
}

impl StopCondition {
    /// Creates a condition that ends `time` from now, or after `bytes` bytes.
    pub fn new(time: Duration, bytes: u64) -> StopCondition {
        StopCondition { deadline: now() + time, bytes }
    }

    /// Returns whether the load should stop, given the current `time` and the number of `bytes` transferred so far.
    pub fn is_reached(&self, time: Instant, bytes: u64) -> bool {
        time >= self.deadline || bytes >= self.bytes
    }
}

/// The bytes, request counts and latencies measured on one or more connections.
#[derive(Default)]
pub struct LoadStats {
    /// The total size of the batches in bytes.
    pub bytes: u64,
    /// The number of completed requests.
    pub requests: u64,
    /// The latency of each request, in nanoseconds.
    pub latencies_ns: Vec<u64>,
    /// The request count of each connection, if there were several.
    pub requests_per_connection: Vec<u64>,
}

impl LoadStats {
    /// Records one request.
    pub fn record_request(&mut self, bytes: usize, latency: Duration) {
        self.bytes += bytes as u64;
        self.requests += 1;
        self.latencies_ns.push(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Adds another connection's counts.
    pub fn merge(&mut self, other: LoadStats) {
        self.requests_per_connection.push(other.requests);
        self.bytes += other.bytes;
        self.requests += other.requests;
        self.latencies_ns.extend(other.latencies_ns);
    }

    /// Returns the given latency quantiles, in microseconds.
    pub fn quantiles_us<const N: usize>(&mut self, quantiles: [f64; N]) -> [f64; N] {
        self.latencies_ns.sort_unstable();
        let last = self.latencies_ns.len().saturating_sub(1);
        quantiles.map(|quantile| {
            let at = (self.latencies_ns.len() as f64 * quantile) as usize;
            self.latencies_ns.get(at.min(last)).map_or(f64::NAN, |nanos| *nanos as f64 / 1e3)
        })
    }
}

/// Calls `work` with each index in `0..connections`, each on its own thread, and merges the resulting statistics.
pub fn run_parallel(
    connections: i32,
    work: impl Fn(i32) -> Result<LoadStats, TestError> + Sync,
) -> Result<LoadStats, TestError> {
    if connections == 1 {
        return work(0);
    }
    let mut total = LoadStats::default();
    std::thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = (0..connections).map(|which| scope.spawn(move || work(which))).collect();
        for thread in threads {
            let counts = thread.join().map_err(|_| TestError::Failed("a connection's thread panicked".to_owned()))?;
            total.merge(counts?);
        }
        Ok(total)
    })
}

#[cfg(test)]
mod tests {
    use super::LoadStats;
    use std::time::Duration;

    #[test]
    fn quantiles_use_sorted_latencies() {
        let mut counts = LoadStats::default();
        for micros in [30, 10, 20, 40] {
            counts.record_request(1, Duration::from_micros(micros));
        }
        assert_eq!(counts.quantiles_us([0.0, 0.5, 0.99]), [10.0, 30.0, 40.0]);
        assert_eq!((counts.bytes, counts.requests), (4, 4));
        assert!(LoadStats::default().quantiles_us([0.5])[0].is_nan());
    }
}
