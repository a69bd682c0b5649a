//! The targets for creating and deleting topics. They are judged by the worst round.

use super::Bound::AtMost;
use super::{Target, ours, target};
use crate::figures::{
    BenchMetric, DELETED_OPEN, FETCHES_GO, FETCHES_JAVA, FREEING, GROUP_COMMIT, P99, SLOWEST_COMMIT, SLOWEST_DESCRIBE,
    SLOWEST_HEARTBEAT, SLOWEST_PRODUCE, Series,
};
use crate::lab::KAFKA;
use crate::report::Report;

const QUIET: &str = "bystander";
const SLOW: &str = "bystander-slow-disk";
const SPACE: &str = "deletion-space";
const FETCHES: &str = "deletion-fetches";

pub(super) const TARGETS: &[Target] = &[
    target(
        QUIET,
        "10,000 partitions come and go: the slowest answer, in ms above the usual p99",
        AtMost(50.0),
        |run| Some((slowest(run, QUIET)? - ours(run, QUIET, P99)?.median()) / 1e3),
    ),
    target(SLOW, "the same with 5 ms added to every sync: the slowest answer, in syncs", AtMost(10.0), |run| {
        Some(slowest(run, SLOW)? / ours(run, SLOW, GROUP_COMMIT)?.median())
    }),
    target(SPACE, "a topic is deleted: ms until its space is free, the worst", AtMost(1_000.0), |run| {
        ours(run, SPACE, FREEING).map(Series::worst)
    }),
    target(SPACE, "the same: deleted files that stay open", AtMost(0.0), |run| {
        ours(run, SPACE, DELETED_OPEN).map(Series::worst)
    }),
    target(
        FETCHES,
        "a consumer of a deleted topic, Java: factor between its fetches and those at Kafka",
        AtMost(2.0),
        |run| factor(run, FETCHES_JAVA),
    ),
    target(FETCHES, "the same with franz-go", AtMost(2.0), |run| factor(run, FETCHES_GO)),
];

/// Returns the maximum latency of any bystander, in microseconds.
fn slowest(run: &Report, case: &str) -> Option<f64> {
    let figures = [SLOWEST_PRODUCE, SLOWEST_COMMIT, SLOWEST_DESCRIBE, SLOWEST_HEARTBEAT];
    figures.into_iter().try_fold(0.0, |slowest, figure| Some(ours(run, case, figure)?.worst().max(slowest)))
}

/// Returns the larger of Thalweg's and Kafka's medians divided by the smaller. A count of 0 is treated as 1.
fn factor(run: &Report, figure: BenchMetric) -> Option<f64> {
    let kafkas = run.row(FETCHES)?.contest(KAFKA)?.figure(figure.name)?.median().max(1.0);
    let ratio = ours(run, FETCHES, figure)?.median().max(1.0) / kafkas;
    Some(ratio.max(1.0 / ratio))
}
