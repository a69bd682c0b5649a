//! The health problems of mirrors. Lag is not one of them, because the acceptable lag depends on a mirror's purpose.

use super::{HealthProblem, HealthSeverity};
use protocol::messages::describe_mirrors_response::DescribedMirror;
use protocol::mirror::{MirrorPartitionState, MirrorState};

/// Returns at most two problems: one for the mirror's own problems, and one for its failed partitions.
pub(super) fn diagnose(mirror: &DescribedMirror<'_>) -> Vec<HealthProblem> {
    // A finished mirror keeps its last problems only as a record of what may be missing.
    if MirrorState::from_name(&mirror.state).is_some_and(MirrorState::is_finished) {
        return Vec::new();
    }
    let problem = |reason: &str, fix: &str| {
        HealthProblem::new(
            HealthSeverity::Degraded,
            format!("mirror {}", mirror.name),
            reason,
            fix,
        )
    };
    let Some(progress) = &mirror.progress else {
        return vec![problem(
            "cannot copy group offsets or fail over: the mirror coordinator is unavailable",
            "check that the topic __thalweg_mirrors has a leader, and read that broker's log",
        )];
    };
    let fix = format!("run `thalweg mirror describe {}` for details", mirror.name);
    let summarize = |count: usize, noun: &str, first: String| HealthProblem {
        detail: Some(first),
        ..problem(
            &format!("has {count} {noun}{}", if count == 1 { "" } else { "s" }),
            &fix,
        )
    };
    let own = progress
        .problems
        .first()
        .map(|first| summarize(progress.problems.len(), "problem", first.to_string()));
    let mut failed = progress
        .partitions()
        .filter(|(_, one)| one.state == MirrorPartitionState::Failed.name());
    let of_partitions = failed.next().map(|(topic, first)| {
        let detail = format!("{topic}-{}: {}", first.partition_index, first.reason);
        summarize(1 + failed.count(), "failed partition", detail)
    });
    own.into_iter().chain(of_partitions).collect()
}
