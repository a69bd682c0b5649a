//! Tracks the partitions for which a tiering task is failing: when to retry, and what to report.

use crate::error::TieringError;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use types::TopicIdPartition;

/// A partition's initial backoff after a failure. It doubles with each failure.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// The number of consecutive failures after which `thalweg doctor` reports a partition.
const MIN_FAILURES_TO_REPORT: u32 = 3;

/// The failing partitions of one task. Uploads and deletions have separate backoffs, so that neither delays the other
/// (KIP-950).
pub(super) struct Backoffs {
    /// The name of the task, for messages.
    task: &'static str,
    partitions: BTreeMap<TopicIdPartition, Backoff>,
}

struct Backoff {
    retry_at: Instant,
    failures: u32,
    partition: String,
    reason: TieringError,
}

impl Backoffs {
    pub(super) fn new(task: &'static str) -> Backoffs {
        Backoffs {
            task,
            partitions: BTreeMap::new(),
        }
    }

    pub(super) fn is_due(&self, key: TopicIdPartition, now: Instant) -> bool {
        self.partitions
            .get(&key)
            .is_none_or(|backoff| backoff.retry_at <= now)
    }

    /// Returns the number of consecutive failures of a partition.
    pub(super) fn failures(&self, key: TopicIdPartition) -> u32 {
        self.partitions
            .get(&key)
            .map_or(0, |backoff| backoff.failures)
    }

    pub(super) fn on_success(&mut self, key: TopicIdPartition) {
        self.partitions.remove(&key);
    }

    /// Delays the next attempt for the partition named `partition`, and logs the failure.
    pub(super) fn on_failure(
        &mut self,
        key: TopicIdPartition,
        partition: String,
        reason: TieringError,
        now: Instant,
    ) {
        let earlier_failures = self.failures(key);
        let delay = MIN_BACKOFF
            .saturating_mul(2_u32.saturating_pow(earlier_failures))
            .min(MAX_BACKOFF);

        let mut failing_partitions = self.partitions.len();
        if earlier_failures == 0 {
            failing_partitions += 1;
        }
        tracing::warn!(task = %self.task, %partition, %reason, retry_in_s = delay.as_secs(), failing_partitions, "tiered storage task failed; retrying after a backoff");

        let backoff = Backoff {
            retry_at: now + delay,
            failures: earlier_failures.saturating_add(1),
            partition,
            reason,
        };
        self.partitions.insert(key, backoff);
    }

    /// Forgets the partitions for which this node no longer has the task.
    pub(super) fn retain(&mut self, has_task: impl Fn(TopicIdPartition) -> bool) {
        self.partitions.retain(|key, _| has_task(*key));
    }

    /// Describes the partition with the most consecutive failures, unless they may be transient.
    pub(super) fn persistent_failure(&self) -> Option<String> {
        let Backoff {
            failures,
            partition,
            reason,
            ..
        } = self
            .partitions
            .values()
            .max_by_key(|backoff| backoff.failures)?;
        if *failures < MIN_FAILURES_TO_REPORT {
            return None;
        }

        Some(format!(
            "the {} task of {partition} has failed {failures} times in a row: {reason}",
            self.task
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::Backoffs;
    use std::time::Duration;
    use tokio::time::Instant;
    use types::Uuid;

    #[test]
    fn backoff_doubles_up_to_a_limit_and_only_repeated_failures_are_reported() {
        let key = crate::partitions::partition_key(Uuid(1), 0);
        let (mut backoffs, now) = (Backoffs::new("upload"), Instant::now());
        for (failures, seconds) in (1..=40).zip(
            [1, 2, 4, 8, 16, 32, 64, 128, 256]
                .into_iter()
                .chain([300; 40]),
        ) {
            backoffs.on_failure(key, "t-0".to_owned(), "denied".into(), now);
            let is_due = |seconds| backoffs.is_due(key, now + Duration::from_secs(seconds));
            assert!(is_due(seconds) && !is_due(seconds - 1), "{failures}");
            assert_eq!(backoffs.persistent_failure().is_some(), failures >= 3);
        }
        backoffs.on_success(key);
        assert!(backoffs.is_due(key, now) && backoffs.persistent_failure().is_none());
    }
}
