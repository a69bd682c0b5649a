//! The health problems of mirrors. Lag is not one of them, because the acceptable lag depends on a mirror's purpose.

use super::problem::{HealthProblem, HealthSeverity};
use protocol::messages::describe_mirrors_response::{DescribedMirror, MirroredPartition};
use protocol::mirror::{MirrorPartitionState, MirrorState};

/// A waiting partition is a problem if it is this far behind, in ms. A connection or a leader election takes less.
const STUCK_AFTER_MS: i64 = 30_000;

/// Returns at most one problem each for the mirror's own problems, its failed partitions and its stuck partitions.
pub(super) fn diagnose(mirror: &DescribedMirror<'_>) -> Vec<HealthProblem> {
    // A finished mirror keeps its last problems only as a record of what may be missing.
    if MirrorState::from_name(&mirror.state).is_some_and(MirrorState::is_finished) {
        return Vec::new();
    }

    let Some(progress) = &mirror.progress else {
        return vec![mirror_problem(
            mirror,
            "cannot copy group offsets or fail over: the mirror coordinator is unavailable",
            "check that the topic __thalweg_mirrors has a leader, and read that broker's log",
        )];
    };

    let mut problems = Vec::new();
    if let Some(first) = progress.problems.first() {
        let count = progress.problems.len();
        problems.push(summarize(mirror, count, "problem", first.to_string()));
    }

    let failed: Vec<_> = progress
        .partitions()
        .filter(|(_, partition)| partition.state == MirrorPartitionState::Failed.name())
        .collect();
    if let Some((topic, first)) = failed.first() {
        let detail = format!("{topic}-{}: {}", first.partition_index, first.reason);
        problems.push(summarize(mirror, failed.len(), "failed partition", detail));
    }

    // A problem of the whole mirror, such as an unreachable source, makes every partition wait.
    let is_fetching = MirrorState::from_name(&mirror.state).is_some_and(MirrorState::is_fetching);
    if is_fetching && progress.problems.is_empty() {
        let stuck: Vec<_> = progress
            .partitions()
            .filter(|(_, partition)| is_stuck(partition))
            .collect();
        if let Some((topic, first)) = stuck.first() {
            let detail = format!("{topic}-{}: {}", first.partition_index, first.reason);
            problems.push(summarize(mirror, stuck.len(), "waiting partition", detail));
        }
    }

    problems
}

fn is_stuck(partition: &MirroredPartition<'_>) -> bool {
    partition.state == MirrorPartitionState::Waiting.name()
        && partition.time_lag_ms >= STUCK_AFTER_MS
}

/// Returns a problem such as "has 2 failed partitions", with the first of them as its detail.
fn summarize(
    mirror: &DescribedMirror<'_>,
    count: usize,
    noun: &str,
    first: String,
) -> HealthProblem {
    let plural_suffix = if count == 1 { "" } else { "s" };
    let reason = format!("has {count} {noun}{plural_suffix}");
    let fix = format!("run `thalweg mirror describe {}` for details", mirror.name);

    HealthProblem {
        detail: Some(first),
        ..mirror_problem(mirror, &reason, &fix)
    }
}

fn mirror_problem(mirror: &DescribedMirror<'_>, reason: &str, fix: &str) -> HealthProblem {
    let subject = format!("mirror {}", mirror.name);
    HealthProblem::new(HealthSeverity::Degraded, subject, reason, fix)
}
