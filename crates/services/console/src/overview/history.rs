//! Merges the brokers' samples into the cluster's time series.

use client::protocol::broker_history::{
    BrokerHistory, BrokerSample, LATENCY_BUCKETS, LatencyCounts,
};
use serde_json::{Value, json};

/// The percentile of request latency that the overview shows.
const LATENCY_PERCENTILE: f64 = 0.99;
/// The maximum length of a series, whatever step the brokers report.
const MAX_POINTS: i64 = 1_000;

/// The sum of all brokers' values for one step.
#[derive(Clone, Default)]
struct Point {
    /// Bytes in, bytes out, records in and records out, per second.
    rates: [f64; 4],
    produce_latency: [u64; LATENCY_BUCKETS],
    fetch_latency: [u64; LATENCY_BUCKETS],
    lag_records: u64,
    disk_used_ppm: u64,
    brokers_online: u64,
}

impl Point {
    /// Adds what one broker did between two samples.
    fn add(&mut self, before: &BrokerSample, after: &BrokerSample) {
        let counters = |sample: &BrokerSample| {
            [
                sample.bytes_in,
                sample.bytes_out,
                sample.records_in,
                sample.records_out,
            ]
        };
        let seconds = (after.at_ms - before.at_ms).max(1) as f64 / 1e3;
        for (rate, (before, after)) in self
            .rates
            .iter_mut()
            .zip(counters(before).into_iter().zip(counters(after)))
        {
            *rate += after.saturating_sub(before) as f64 / seconds;
        }
        add_difference(
            &mut self.produce_latency,
            &before.produce_latency,
            &after.produce_latency,
        );
        add_difference(
            &mut self.fetch_latency,
            &before.fetch_latency,
            &after.fetch_latency,
        );
        self.lag_records = self.lag_records.saturating_add(after.lag_records);
        self.disk_used_ppm = self.disk_used_ppm.max(after.disk_used_ppm);
        self.brokers_online = self.brokers_online.max(after.brokers_online);
    }
}

fn add_difference(
    sums: &mut [u64; LATENCY_BUCKETS],
    before: &LatencyCounts,
    after: &LatencyCounts,
) {
    for (sum, (before, after)) in sums.iter_mut().zip(before.iter().zip(after)) {
        *sum += u64::from(after.wrapping_sub(*before));
    }
}

/// Returns [`LATENCY_PERCENTILE`] in ms, interpolated within its bucket, or `None` if there were no requests.
fn latency_ms(counts: &[u64; LATENCY_BUCKETS], bounds_us: &[u64]) -> Option<f64> {
    let total = counts.iter().sum::<u64>();
    let mut rank = (total > 0).then_some(total as f64 * LATENCY_PERCENTILE)?;
    let mut lower = 0.0;
    for (count, upper) in counts
        .iter()
        .zip(bounds_us)
        .map(|(count, upper)| (*count as f64, *upper as f64))
    {
        if rank <= count {
            return Some((lower + (upper - lower) * rank / count) / 1e3);
        }
        (rank, lower) = (rank - count, upper);
    }
    Some(lower / 1e3)
}

/// Returns the cluster's series for the last `period_ms`, or `None` if no broker has a history. The series start with
/// the oldest sample. A value is null if no broker has a sample for it.
pub(super) fn merge(histories: &[&BrokerHistory], period_ms: i64) -> Option<Value> {
    let BrokerHistory {
        step_ms,
        latency_bounds_us,
        ..
    } = histories.first()?;
    let step = |sample: &BrokerSample| sample.at_ms / step_ms;
    let last_steps = || {
        histories
            .iter()
            .filter_map(|history| history.samples.last())
            .map(step)
    };
    let newest = last_steps().max().unwrap_or(0);
    // Leave out the newest step if a broker is about to sample it, because the sums would be too low.
    let last = newest - i64::from(last_steps().any(|last| last == newest - 1));
    let oldest = histories
        .iter()
        .filter_map(|history| history.samples.first())
        .map(step)
        .min()
        .unwrap_or(0);
    let first = oldest.max(last - (period_ms / step_ms).min(MAX_POINTS)) + 1;
    let mut points: Vec<Option<Point>> = (first..=last).map(|_| None).collect();
    for [before, after] in histories
        .iter()
        .flat_map(|history| history.samples.array_windows())
    {
        // A late sample covers all steps since the previous one.
        for covered in (step(before) + 1).max(first)..=step(after).min(last) {
            points[(covered - first) as usize]
                .get_or_insert_default()
                .add(before, after);
        }
    }
    let series = |value: &dyn Fn(&Point) -> Option<f64>| {
        points
            .iter()
            .map(|point| Some((value(point.as_ref()?)? * 1e4).round() / 1e4))
            .collect::<Value>()
    };
    Some(json!({
        "times": (first..=last).map(|step| step * step_ms).collect::<Value>(),
        "bytes_in": series(&|point| Some(point.rates[0])),
        "bytes_out": series(&|point| Some(point.rates[1])),
        "records_in": series(&|point| Some(point.rates[2])),
        "records_out": series(&|point| Some(point.rates[3])),
        "produce_p99_ms": series(&|point| latency_ms(&point.produce_latency, latency_bounds_us)),
        "fetch_p99_ms": series(&|point| latency_ms(&point.fetch_latency, latency_bounds_us)),
        "lag": series(&|point| Some(point.lag_records as f64)),
        "disk_used": series(&|point| Some(point.disk_used_ppm as f64 / 1e6)),
        "brokers": series(&|point| Some(point.brokers_online as f64)),
    }))
}

#[cfg(test)]
mod tests {
    use super::{BrokerHistory, BrokerSample, merge};
    use serde_json::json;

    /// Returns the history of a broker that receives 10 bytes and one request of 1 to 2 ms per second.
    fn history(seconds: &[u32]) -> BrokerHistory {
        let sample = |second: &u32| {
            let mut produce_latency = [0; _];
            produce_latency[1] = (u32::MAX - 7).wrapping_add(*second);
            let (at_ms, bytes_in) = (i64::from(*second) * 1_000, u64::from(*second) * 10);
            BrokerSample {
                at_ms,
                bytes_in,
                produce_latency,
                ..BrokerSample::default()
            }
        };
        let latency_bounds_us = std::array::from_fn(|index| (index as u64 + 1) * 1_000);
        BrokerHistory {
            step_ms: 5_000,
            latency_bounds_us,
            samples: seconds.iter().map(sample).collect(),
        }
    }

    #[test]
    fn rates_are_summed_without_dips_from_late_samples() {
        let merged = merge(&[&history(&[0, 5, 10, 15, 20]), &history(&[6, 16])], 60_000).unwrap();
        assert_eq!(merged["times"], json!([5_000, 10_000, 15_000]));
        assert_eq!(merged["bytes_in"], json!([10.0, 20.0, 20.0]));
        assert_eq!(merged["produce_p99_ms"], json!([1.99, 1.99, 1.99]));
        assert_eq!(merged["fetch_p99_ms"], json!([null, null, null]));
    }

    #[test]
    fn series_are_limited_to_the_period() {
        assert_eq!(
            merge(&[&history(&[0, 5, 10, 15])], 10_000).unwrap()["times"],
            json!([10_000, 15_000])
        );
        assert_eq!(merge(&[&history(&[])], 10_000).unwrap()["times"], json!([]));
        assert_eq!(merge(&[], 10_000), None);
    }
}
