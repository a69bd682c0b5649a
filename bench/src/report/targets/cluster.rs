//! The targets for three-node clusters. Unavailability is judged by the median or worst round, never by the best.

use super::Bound::{AtLeast, AtMost};
use super::{Target, ours, ratio, target};
use crate::figures::{
    BenchMetric, CATCH_UP, CPU_BYTES, ERRORS, FDATASYNC, GAP_LED, GAP_OTHERS, IDLE, MAKING, P50, P99, P99_BESIDE, RATE,
    RELED, Series,
};
use crate::lab::{CEILING, KAFKA, THALWEG, THALWEG_PAGECACHE};
use crate::report::Report;

const KILL: &str = "cluster-failover-kill";
const RESTART: &str = "cluster-failover-restart";
const CUT: &str = "cluster-failover-cut";
const CONTROLLER: &str = "cluster-controller";
const LARGE: &str = "cluster-ingest-64k";
const DEEP: &str = "cluster-ingest-1k-depth-64";
const SHALLOW: &str = "cluster-ingest-1k-depth-5";
const AWAY: &str = "cluster-catch-up";
const CROWD: &str = "cluster-partitions";

pub(super) const TARGETS: &[Target] = &[
    target(KILL, "a node is killed: the median gap in ms", AtMost(300.0), |run| gap(run, KILL, Series::median)),
    target(KILL, "the same: the worst gap", AtMost(1_000.0), |run| gap(run, KILL, Series::worst)),
    target(RESTART, "a node is restarted: the worst gap in ms", AtMost(150.0), |run| gap(run, RESTART, Series::worst)),
    target(RESTART, "the same: errors that reach the application", AtMost(0.0), |run| {
        ours(run, RESTART, ERRORS).map(Series::worst)
    }),
    target(CUT, "a host is silent: the worst gap in ms", AtMost(5_000.0), |run| gap(run, CUT, Series::worst)),
    target(CONTROLLER, "the active controller dies: ms until a topic is made, the worst", AtMost(1_000.0), |run| {
        ours(run, CONTROLLER, MAKING).map(Series::worst)
    }),
    target(LARGE, "64 KiB batches, three replicas, pagecache: MB/s, of Kafka's", AtLeast(10.0), |run| {
        from_the_page_cache(run, RATE)
    }),
    target(LARGE, "the same: CPU per GB, of Kafka's", AtMost(0.1), |run| from_the_page_cache(run, CPU_BYTES)),
    target(LARGE, "the same under fsync: MB/s on disk, of three synced copies", AtLeast(0.6), |run| {
        ratio(run, LARGE, RATE, CEILING)
    }),
    target(DEEP, "1 KiB batches, 64 in flight: MB/s on disk, of Kafka's in memory", AtLeast(10.0), |run| {
        ratio(run, DEEP, RATE, KAFKA)
    }),
    target(DEEP, "the same: CPU per GB, of Kafka's", AtMost(0.1), |run| ratio(run, DEEP, CPU_BYTES, KAFKA)),
    target(SHALLOW, "1 KiB batches, 5 in flight: p50, of 2 fdatasync + 0.5 ms", AtMost(1.0), |run| {
        Some(run.best(SHALLOW, THALWEG, P50.name)? / (2.0 * run.best(SHALLOW, CEILING, FDATASYNC.name)? + 500.0))
    }),
    target(AWAY, "a follower catches up: MB/s, of one node's ingest", AtLeast(0.6), |run| {
        Some(ours(run, AWAY, CATCH_UP)?.median() / ours(run, AWAY, RATE)?.median())
    }),
    target(AWAY, "the same: p99 of a producer beside it, of its p99 without", AtMost(2.0), |run| {
        Some(ours(run, AWAY, P99_BESIDE)?.median() / ours(run, AWAY, P99)?.median())
    }),
    target(CROWD, "10,000 partitions with three replicas: the time to make them, of Kafka's", AtMost(0.333), |run| {
        ratio(run, CROWD, MAKING, KAFKA)
    }),
    target(CROWD, "the same: p99 of another topic's acks=all in us, the median", AtMost(50_000.0), |run| {
        ours(run, CROWD, P99_BESIDE).map(Series::median)
    }),
    target(CROWD, "the same: ms from a node's death until all are led, the median", AtMost(1_000.0), |run| {
        ours(run, CROWD, RELED).map(Series::median)
    }),
    target(CROWD, "the same: % of a core that three idle nodes take, the median", AtMost(5.0), |run| {
        ours(run, CROWD, IDLE).map(Series::median)
    }),
];

/// Returns the longer of the gaps on partitions that the failed node led and on those that it followed.
fn gap(run: &Report, case: &str, pick: fn(&Series) -> f64) -> Option<f64> {
    Some(pick(ours(run, case, GAP_LED)?).max(pick(ours(run, case, GAP_OTHERS)?)))
}

fn from_the_page_cache(run: &Report, figure: BenchMetric) -> Option<f64> {
    Some(run.best(LARGE, THALWEG_PAGECACHE, figure.name)? / run.best(LARGE, KAFKA, figure.name)?)
}
