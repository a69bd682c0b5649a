//! Performance targets for creating and deleting topics. Each target is compared with the worst benchmark round.

use super::TargetBound::AtMost;
use super::{PerformanceTarget, new_target, thalweg_series};
use crate::context::KAFKA;
use crate::metrics::{
    BenchMetric, DELETED_OPEN, FRANZ_GO_FETCH_COUNT, GROUP_COMMIT, JAVA_FETCH_COUNT, LATENCY_P99, MetricSeries,
    SLOWEST_COMMIT, SLOWEST_DESCRIBE, SLOWEST_HEARTBEAT, SLOWEST_PRODUCE, SPACE_RECLAIM_TIME,
};
use crate::report::Report;

const NORMAL_DISK_CASE: &str = "bystander";
const SLOW_DISK_CASE: &str = "bystander-slow-disk";
const SPACE_RECLAIM_CASE: &str = "deletion-space";
const FETCHES_AFTER_DELETION_CASE: &str = "deletion-fetches";

pub(super) const TARGETS: &[PerformanceTarget] = &[
    new_target(
        NORMAL_DISK_CASE,
        "creating and deleting 10,000 partitions: slowest response, in ms above the usual p99",
        AtMost(50.0),
        |run| {
            Some(
                (max_latency_us(run, NORMAL_DISK_CASE)? - thalweg_series(run, NORMAL_DISK_CASE, LATENCY_P99)?.median())
                    / 1e3,
            )
        },
    ),
    new_target(
        SLOW_DISK_CASE,
        "same case with 5 ms added to every sync: slowest response, in multiples of one sync",
        AtMost(10.0),
        |run| Some(max_latency_us(run, SLOW_DISK_CASE)? / thalweg_series(run, SLOW_DISK_CASE, GROUP_COMMIT)?.median()),
    ),
    new_target(
        SPACE_RECLAIM_CASE,
        "a topic is deleted: worst time until its space is free, in ms",
        AtMost(1_000.0),
        |run| thalweg_series(run, SPACE_RECLAIM_CASE, SPACE_RECLAIM_TIME).map(MetricSeries::worst),
    ),
    new_target(SPACE_RECLAIM_CASE, "same case: deleted files that stay open", AtMost(0.0), |run| {
        thalweg_series(run, SPACE_RECLAIM_CASE, DELETED_OPEN).map(MetricSeries::worst)
    }),
    new_target(
        FETCHES_AFTER_DELETION_CASE,
        "Java consumer of a deleted topic: factor between its fetch counts on Thalweg and on Kafka",
        AtMost(2.0),
        |run| median_factor_vs_kafka(run, JAVA_FETCH_COUNT),
    ),
    new_target(
        FETCHES_AFTER_DELETION_CASE,
        "franz-go consumer of a deleted topic: factor between its fetch counts on Thalweg and on Kafka",
        AtMost(2.0),
        |run| median_factor_vs_kafka(run, FRANZ_GO_FETCH_COUNT),
    ),
];

/// Returns the highest latency that any background client measured, in microseconds.
fn max_latency_us(run: &Report, case: &str) -> Option<f64> {
    let metrics = [SLOWEST_PRODUCE, SLOWEST_COMMIT, SLOWEST_DESCRIBE, SLOWEST_HEARTBEAT];
    metrics.into_iter().try_fold(0.0, |slowest, metric| Some(thalweg_series(run, case, metric)?.worst().max(slowest)))
}

/// Returns the factor by which Thalweg's and Kafka's median values of `metric` differ: the larger median divided by the
/// smaller. A median below 1 is treated as 1.
fn median_factor_vs_kafka(run: &Report, metric: BenchMetric) -> Option<f64> {
    let kafkas =
        run.case_results(FETCHES_AFTER_DELETION_CASE)?.results_for(KAFKA)?.metric(metric.name)?.median().max(1.0);
    let ratio = thalweg_series(run, FETCHES_AFTER_DELETION_CASE, metric)?.median().max(1.0) / kafkas;
    Some(ratio.max(1.0 / ratio))
}
