//! Merges the brokers' samples into the cluster's time series.

use client::protocol::broker_history::{
    BrokerHistory, BrokerSample, LATENCY_BUCKETS, LatencyCounts,
};
use serde::Serialize;
use std::ops::RangeInclusive;

/// The percentile of request latency that the overview shows.
const LATENCY_PERCENTILE: f64 = 0.99;
/// The maximum length of a series, whatever step the brokers report.
const MAX_POINTS: i64 = 1_000;

/// One value per step, or `None` if no broker has a sample for it.
type Series = Vec<Option<f64>>;

#[derive(Debug, PartialEq, Serialize)]
pub(super) struct ClusterHistory {
    /// The start of each step, in ms since the Unix epoch.
    times: Vec<i64>,
    bytes_in: Series,
    bytes_out: Series,
    records_in: Series,
    records_out: Series,
    produce_p99_ms: Series,
    fetch_p99_ms: Series,
    lag: Series,
    disk_used: Series,
    brokers: Series,
}

/// The sum of all brokers' values for one step.
#[derive(Clone, Default)]
struct Point {
    bytes_in_per_second: f64,
    bytes_out_per_second: f64,
    records_in_per_second: f64,
    records_out_per_second: f64,
    produce_latency: [u64; LATENCY_BUCKETS],
    fetch_latency: [u64; LATENCY_BUCKETS],
    lag_records: u64,
    disk_used_ppm: u64,
    brokers_online: u64,
}

impl Point {
    /// Adds what one broker did between two samples.
    fn add(&mut self, before: &BrokerSample, after: &BrokerSample) {
        let seconds = (after.at_ms - before.at_ms).max(1) as f64 / 1e3;
        let rate = |before: u64, after: u64| after.saturating_sub(before) as f64 / seconds;
        self.bytes_in_per_second += rate(before.bytes_in, after.bytes_in);
        self.bytes_out_per_second += rate(before.bytes_out, after.bytes_out);
        self.records_in_per_second += rate(before.records_in, after.records_in);
        self.records_out_per_second += rate(before.records_out, after.records_out);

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
    if total == 0 {
        return None;
    }

    // The rank of the percentile among the requests in this bucket and all later ones.
    let mut remaining_rank = total as f64 * LATENCY_PERCENTILE;
    let mut lower_us = 0.0;
    for (count, upper_us) in counts.iter().zip(bounds_us) {
        let count = *count as f64;
        let upper_us = *upper_us as f64;
        if remaining_rank <= count {
            let latency_us = lower_us + (upper_us - lower_us) * remaining_rank / count;
            return Some(latency_us / 1e3);
        }

        remaining_rank -= count;
        lower_us = upper_us;
    }

    // The percentile is above the highest bound, so that bound is reported.
    Some(lower_us / 1e3)
}

/// Returns the cluster's series for the last `period_ms`, or `None` if no broker has a history. The series start with
/// the oldest sample. A value is null if no broker has a sample for it.
pub(super) fn merge(histories: &[&BrokerHistory], period_ms: i64) -> Option<ClusterHistory> {
    let BrokerHistory {
        step_ms,
        latency_bounds_us,
        ..
    } = histories.first()?;
    let steps = steps_in_period(histories, *step_ms, period_ms);
    let points = sum_samples(histories, *step_ms, &steps);

    Some(ClusterHistory {
        times: steps.map(|step| step * step_ms).collect(),
        bytes_in: series(&points, |point| Some(point.bytes_in_per_second)),
        bytes_out: series(&points, |point| Some(point.bytes_out_per_second)),
        records_in: series(&points, |point| Some(point.records_in_per_second)),
        records_out: series(&points, |point| Some(point.records_out_per_second)),
        produce_p99_ms: series(&points, |point| {
            latency_ms(&point.produce_latency, latency_bounds_us)
        }),
        fetch_p99_ms: series(&points, |point| {
            latency_ms(&point.fetch_latency, latency_bounds_us)
        }),
        lag: series(&points, |point| Some(point.lag_records as f64)),
        disk_used: series(&points, |point| Some(point.disk_used_ppm as f64 / 1e6)),
        brokers: series(&points, |point| Some(point.brokers_online as f64)),
    })
}

/// Returns the steps that the series cover. A sample belongs to the step `at_ms / step_ms`.
fn steps_in_period(
    histories: &[&BrokerHistory],
    step_ms: i64,
    period_ms: i64,
) -> RangeInclusive<i64> {
    let last = last_complete_step(histories, step_ms);

    let first_samples = histories
        .iter()
        .filter_map(|history| history.samples.first());
    let oldest = first_samples
        .map(|sample| sample.at_ms / step_ms)
        .min()
        .unwrap_or(0);
    // A point is computed from a sample and the one before it, so the oldest sample's step has none.
    let first_available = oldest + 1;

    let max_points = (period_ms / step_ms).min(MAX_POINTS);
    let first_in_period = last - max_points + 1;

    first_available.max(first_in_period)..=last
}

/// Returns the newest step that has a sample. Returns the step before it if a broker is about to sample the newest
/// one, because the sums would be too low.
fn last_complete_step(histories: &[&BrokerHistory], step_ms: i64) -> i64 {
    let last_samples = histories
        .iter()
        .filter_map(|history| history.samples.last());
    let last_steps: Vec<i64> = last_samples.map(|sample| sample.at_ms / step_ms).collect();
    let newest = last_steps.iter().copied().max().unwrap_or(0);

    let previous = newest - 1;
    if last_steps.contains(&previous) {
        previous
    } else {
        newest
    }
}

/// Returns the sum over all brokers for each of `steps`, or `None` for a step that no sample covers.
fn sum_samples(
    histories: &[&BrokerHistory],
    step_ms: i64,
    steps: &RangeInclusive<i64>,
) -> Vec<Option<Point>> {
    let mut points: Vec<Option<Point>> = steps.clone().map(|_| None).collect();

    for history in histories {
        for [before, after] in history.samples.array_windows() {
            // A late sample covers all steps since the previous one.
            let first_covered = (before.at_ms / step_ms + 1).max(*steps.start());
            let last_covered = (after.at_ms / step_ms).min(*steps.end());

            for step in first_covered..=last_covered {
                let index = (step - steps.start()) as usize;
                points[index].get_or_insert_default().add(before, after);
            }
        }
    }

    points
}

/// Returns one value of each point, rounded to four decimal places.
fn series(points: &[Option<Point>], value_of: impl Fn(&Point) -> Option<f64>) -> Series {
    let rounded_value = |point: &Option<Point>| {
        let value = value_of(point.as_ref()?)?;
        Some((value * 1e4).round() / 1e4)
    };
    points.iter().map(rounded_value).collect()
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
        let merged = json!(merged);
        assert_eq!(merged["times"], json!([5_000, 10_000, 15_000]));
        assert_eq!(merged["bytes_in"], json!([10.0, 20.0, 20.0]));
        assert_eq!(merged["produce_p99_ms"], json!([1.99, 1.99, 1.99]));
        assert_eq!(merged["fetch_p99_ms"], json!([null, null, null]));
    }

    #[test]
    fn series_are_limited_to_the_period() {
        assert_eq!(
            json!(merge(&[&history(&[0, 5, 10, 15])], 10_000).unwrap())["times"],
            json!([10_000, 15_000])
        );
        assert_eq!(
            json!(merge(&[&history(&[])], 10_000).unwrap())["times"],
            json!([])
        );
        assert_eq!(merge(&[], 10_000), None);
    }
}
