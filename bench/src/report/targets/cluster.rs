//! Performance targets for three-node clusters. Targets for unavailability are compared with the median or worst round,
//! never with the best round.

use super::TargetBound::{AtLeast, AtMost};
use super::{PerformanceTarget, new_target, thalweg_ratio_to, thalweg_series};
use crate::context::{KAFKA, REFERENCE_BROKER, THALWEG, THALWEG_PAGECACHE};
use crate::metrics::{
    ACK_GAP_ON_FOLLOWER_FAILURE, ACK_GAP_ON_LEADER_FAILURE, BYTE_RATE, BenchMetric, CATCH_UP_RATE, CPU_BYTES,
    FAILED_RECORDS, FDATASYNC_P50, IDLE_CPU_USAGE, LATENCY_P50, LATENCY_P99, LEADER_FAILOVER_TIME, MetricSeries,
    P99_UNDER_LOAD, TOPIC_CREATION_TIME,
};
use crate::report::Report;

const KILL_CASE: &str = "cluster-failover-kill";
const RESTART_CASE: &str = "cluster-failover-restart";
const NETWORK_PARTITION_CASE: &str = "cluster-failover-cut";
const CONTROLLER_CASE: &str = "cluster-controller";
const LARGE_BATCH_CASE: &str = "cluster-ingest-64k";
const IN_FLIGHT_64_CASE: &str = "cluster-ingest-1k-depth-64";
const IN_FLIGHT_5_CASE: &str = "cluster-ingest-1k-depth-5";
const CATCH_UP_CASE: &str = "cluster-catch-up";
const MANY_PARTITIONS_CASE: &str = "cluster-partitions";

pub(super) const TARGETS: &[PerformanceTarget] = &[
    new_target(KILL_CASE, "a node is killed: median acknowledgement gap in ms", AtMost(300.0), |run| {
        max_ack_gap(run, KILL_CASE, MetricSeries::median)
    }),
    new_target(KILL_CASE, "same case: worst acknowledgement gap in ms", AtMost(1_000.0), |run| {
        max_ack_gap(run, KILL_CASE, MetricSeries::worst)
    }),
    new_target(RESTART_CASE, "a node is restarted: worst acknowledgement gap in ms", AtMost(150.0), |run| {
        max_ack_gap(run, RESTART_CASE, MetricSeries::worst)
    }),
    new_target(RESTART_CASE, "same case: errors that reach the application", AtMost(0.0), |run| {
        thalweg_series(run, RESTART_CASE, FAILED_RECORDS).map(MetricSeries::worst)
    }),
    new_target(
        NETWORK_PARTITION_CASE,
        "a host is unreachable: worst acknowledgement gap in ms",
        AtMost(5_000.0),
        |run| max_ack_gap(run, NETWORK_PARTITION_CASE, MetricSeries::worst),
    ),
    new_target(
        CONTROLLER_CASE,
        "the active controller is killed: worst time until a topic is created, in ms",
        AtMost(1_000.0),
        |run| thalweg_series(run, CONTROLLER_CASE, TOPIC_CREATION_TIME).map(MetricSeries::worst),
    ),
    new_target(
        LARGE_BATCH_CASE,
        "64 KiB batches, three replicas, pagecache: MB/s relative to Kafka",
        AtLeast(10.0),
        |run| page_cache_ratio_to_kafka(run, BYTE_RATE),
    ),
    new_target(LARGE_BATCH_CASE, "same case: CPU per GB relative to Kafka", AtMost(0.1), |run| {
        page_cache_ratio_to_kafka(run, CPU_BYTES)
    }),
    new_target(
        LARGE_BATCH_CASE,
        "same case with fsync: MB/s relative to writing three synced copies",
        AtLeast(0.6),
        |run| thalweg_ratio_to(run, LARGE_BATCH_CASE, BYTE_RATE, REFERENCE_BROKER),
    ),
    new_target(
        IN_FLIGHT_64_CASE,
        "1 KiB batches, 64 in flight: MB/s with fsync relative to Kafka without fsync",
        AtLeast(10.0),
        |run| thalweg_ratio_to(run, IN_FLIGHT_64_CASE, BYTE_RATE, KAFKA),
    ),
    new_target(IN_FLIGHT_64_CASE, "same case: CPU per GB relative to Kafka", AtMost(0.1), |run| {
        thalweg_ratio_to(run, IN_FLIGHT_64_CASE, CPU_BYTES, KAFKA)
    }),
    new_target(
        IN_FLIGHT_5_CASE,
        "1 KiB batches, 5 in flight: p50 relative to 2 fdatasyncs + 0.5 ms",
        AtMost(1.0),
        |run| {
            Some(
                run.best_value(IN_FLIGHT_5_CASE, THALWEG, LATENCY_P50.name)?
                    / (2.0 * run.best_value(IN_FLIGHT_5_CASE, REFERENCE_BROKER, FDATASYNC_P50.name)? + 500.0),
            )
        },
    ),
    new_target(CATCH_UP_CASE, "a follower catches up: MB/s relative to one node's ingest rate", AtLeast(0.6), |run| {
        Some(
            thalweg_series(run, CATCH_UP_CASE, CATCH_UP_RATE)?.median()
                / thalweg_series(run, CATCH_UP_CASE, BYTE_RATE)?.median(),
        )
    }),
    new_target(
        CATCH_UP_CASE,
        "same case: p99 of a concurrent producer relative to its p99 without the catch-up",
        AtMost(2.0),
        |run| {
            Some(
                thalweg_series(run, CATCH_UP_CASE, P99_UNDER_LOAD)?.median()
                    / thalweg_series(run, CATCH_UP_CASE, LATENCY_P99)?.median(),
            )
        },
    ),
    new_target(
        MANY_PARTITIONS_CASE,
        "10,000 partitions with three replicas: creation time relative to Kafka",
        AtMost(0.333),
        |run| thalweg_ratio_to(run, MANY_PARTITIONS_CASE, TOPIC_CREATION_TIME, KAFKA),
    ),
    new_target(
        MANY_PARTITIONS_CASE,
        "same case: median acks=all p99 on another topic, in us",
        AtMost(50_000.0),
        |run| thalweg_series(run, MANY_PARTITIONS_CASE, P99_UNDER_LOAD).map(MetricSeries::median),
    ),
    new_target(
        MANY_PARTITIONS_CASE,
        "same case: median ms from a node failure until all partitions have leaders",
        AtMost(1_000.0),
        |run| thalweg_series(run, MANY_PARTITIONS_CASE, LEADER_FAILOVER_TIME).map(MetricSeries::median),
    ),
    new_target(
        MANY_PARTITIONS_CASE,
        "same case: median CPU use of three idle nodes, in % of a core",
        AtMost(5.0),
        |run| thalweg_series(run, MANY_PARTITIONS_CASE, IDLE_CPU_USAGE).map(MetricSeries::median),
    ),
];

/// Returns the longest time without an acknowledgement after a node failure, whether the failed node was the
/// partition's leader or a follower. `pick` selects one value from the rounds, such as the median.
fn max_ack_gap(run: &Report, case: &str, pick: fn(&MetricSeries) -> f64) -> Option<f64> {
    Some(pick(thalweg_series(run, case, ACK_GAP_ON_LEADER_FAILURE)?).max(pick(thalweg_series(
        run,
        case,
        ACK_GAP_ON_FOLLOWER_FAILURE,
    )?)))
}

fn page_cache_ratio_to_kafka(run: &Report, metric: BenchMetric) -> Option<f64> {
    Some(
        run.best_value(LARGE_BATCH_CASE, THALWEG_PAGECACHE, metric.name)?
            / run.best_value(LARGE_BATCH_CASE, KAFKA, metric.name)?,
    )
}
