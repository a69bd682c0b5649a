//! Skips records whose processing fails, unless the error policy is to stop.
//!
//! A failing record may already have changed stores and written results. The thread therefore rolls back to its last
//! commit and reprocesses the records, leaving out the one that failed. Some failures, such as an oversized result,
//! appear only at commit time. In that case the thread repeatedly halves the number of records per commit until it has
//! found the record responsible.
//!
//! The same limit keeps transactions within their timeout when output is slow, for example under a producer quota.

use crate::active_task::ActiveTasks;
use crate::active_task::{FailedRecords, RecordPosition};
use crate::dead_letters::ErrorPolicy;
use crate::error::Error;
use crate::task_id::TaskId;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The maximum number of consecutive records that may fail before the application stops. A long run of failures
/// suggests that the records are not at fault. For example, if the result of a closing window cannot be written, every
/// record that advances stream time fails.
const MAX_CONSECUTIVE_FAILURES: usize = 100;

/// How many times fewer records follow a slow transaction. Each commit doubles the limit again.
const SLOW_TRANSACTION_DIVISOR: usize = 8;

/// State of the search for a failing record.
pub(super) struct FailureTracker {
    stop_on_failure: bool,
    pub(super) records_to_skip: FailedRecords,
    /// The number of records processed since the last commit. Any of them may be the cause of a failure.
    uncommitted_record_count: usize,
    last_uncommitted_record: Option<RecordPosition>,
    /// The maximum number of records to process between two commits.
    max_records_per_commit: usize,
    /// Whether a wall-clock punctuation has produced output since the last commit. If so, that output may be the cause
    /// of a failure, so the failure is not blamed on an input record.
    pub(super) has_clock_results: bool,
    /// The latest run of skipped records in each partition, by topic index and partition.
    failure_runs: BTreeMap<(usize, i32), FailureRun>,
}

/// Consecutive records of a partition that were all skipped.
struct FailureRun {
    last_offset: i64,
    length: usize,
}

impl FailureRun {
    /// Extends the run by the record at `offset`, or starts a new one if that record does not follow the last.
    fn add(&mut self, offset: i64) {
        // Offsets that differ by 2 also count as consecutive, because a transaction marker may lie between the two
        // records.
        let is_consecutive = offset - self.last_offset <= 2;
        self.length = if is_consecutive { self.length + 1 } else { 1 };
        self.last_offset = offset;
    }
}

impl FailureTracker {
    pub(super) fn new(policy: &ErrorPolicy) -> FailureTracker {
        FailureTracker {
            stop_on_failure: *policy == ErrorPolicy::Stop,
            records_to_skip: FailedRecords::new(),
            uncommitted_record_count: 0,
            last_uncommitted_record: None,
            max_records_per_commit: usize::MAX,
            has_clock_results: false,
            failure_runs: BTreeMap::new(),
        }
    }

    /// Runs a task's operators, converting a panic into an error unless the policy is to stop.
    pub(super) fn catch_panic<T>(
        &self,
        task: TaskId,
        run: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.stop_on_failure {
            return run();
        }

        // Any state that the operators left inconsistent is dropped with the task.
        catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
            let message = if let Some(message) = panic.downcast_ref::<String>() {
                message.as_str()
            } else if let Some(message) = panic.downcast_ref::<&str>() {
                message
            } else {
                "no panic message"
            };
            Err(Error::Panic {
                task,
                message: message.to_owned(),
            })
        })
    }

    /// Returns how many more records may be processed before the next commit.
    pub(super) fn records_left_before_commit(&self) -> usize {
        self.max_records_per_commit
            .saturating_sub(self.uncommitted_record_count)
    }

    /// Updates the tracker after a task has processed records. `outcome` is the number of records processed or the
    /// error, and `last` identifies the last record that the task attempted.
    pub(super) fn record_outcome(
        &mut self,
        outcome: &Result<usize, Error>,
        last: Option<RecordPosition>,
    ) {
        match outcome {
            Ok(0) => {}
            Ok(count) => {
                self.uncommitted_record_count += count;
                self.last_uncommitted_record = last;
            }
            Err(_) => {
                self.uncommitted_record_count = 1;
                self.last_uncommitted_record = last;
            }
        }
    }

    /// Updates the tracker after a successful commit. A record that was marked to be skipped is forgotten once its task
    /// has moved past it.
    pub(super) fn on_commit(&mut self, tasks: &ActiveTasks) {
        self.uncommitted_record_count = 0;
        self.max_records_per_commit = self.max_records_per_commit.saturating_mul(2);
        self.has_clock_results = false;

        self.records_to_skip.retain(|position, _| {
            tasks
                .values()
                .any(|task| task.is_record_unprocessed(*position))
        });
    }

    /// Lowers the records per commit after a transaction that came close to its timeout or exceeded it. Call this
    /// before the commit or the failure is recorded.
    pub(super) fn on_slow_transaction(&mut self) {
        let records = self.uncommitted_record_count / SLOW_TRANSACTION_DIVISOR;

        self.max_records_per_commit = records.max(1);
    }

    /// Returns whether the thread can resume from its last commit after this error.
    pub(super) fn can_recover_from(&mut self, error: &Error) -> bool {
        let suspect_count = std::mem::take(&mut self.uncommitted_record_count);
        let had_clock_results = std::mem::take(&mut self.has_clock_results);

        if error.is_serde_outage() {
            // Each retry meets the same outage. Small commits keep it from repeating the output of the other tasks.
            self.max_records_per_commit = 1;
            return true;
        }
        if error.is_recoverable() {
            return true;
        }
        if self.stop_on_failure || !error.is_record_error() {
            return false;
        }

        // A record is blamed only if nothing else since the last commit can have caused the failure.
        if suspect_count == 1
            && !had_clock_results
            && let Some(position) = self.last_uncommitted_record
        {
            return self.skip_record(position, error);
        }

        // Narrow the search for the failing record.
        self.max_records_per_commit = (suspect_count / 2).max(1);
        suspect_count > 1
    }

    /// Marks a record to be skipped. Returns `false` if too many consecutive records have been skipped. Also returns
    /// `false` if the record was already marked, because a second failure means that its dead-letter record could not
    /// be written.
    fn skip_record(&mut self, position: RecordPosition, error: &Error) -> bool {
        let (topic, partition, offset) = position;
        let run = self
            .failure_runs
            .entry((topic, partition))
            .or_insert(FailureRun {
                last_offset: offset,
                length: 0,
            });
        run.add(offset);
        if run.length > MAX_CONSECUTIVE_FAILURES {
            return false;
        }

        let earlier_failure = self.records_to_skip.insert(position, error.to_string());
        earlier_failure.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::{Error, ErrorPolicy, FailureTracker, MAX_CONSECUTIVE_FAILURES, TaskId};

    fn panic_error() -> Error {
        Error::Panic {
            task: TaskId {
                subtopology: 0,
                partition: 0,
            },
            message: "as planned".to_owned(),
        }
    }

    fn recovers_after_failure(failures: &mut FailureTracker, offset: i64) -> bool {
        failures.record_outcome(&Err(panic_error()), Some((0, 0, offset)));
        failures.can_recover_from(&panic_error())
    }

    #[test]
    fn application_stops_if_every_record_fails() {
        let (mut every, mut some) = (
            FailureTracker::new(&ErrorPolicy::Skip),
            FailureTracker::new(&ErrorPolicy::Skip),
        );
        assert_eq!(
            (0..1_000)
                .take_while(|offset| recovers_after_failure(&mut every, *offset))
                .count(),
            MAX_CONSECUTIVE_FAILURES
        );
        assert!((0..1_000).all(|number| recovers_after_failure(&mut some, number * 10)));
        assert!(!recovers_after_failure(
            &mut FailureTracker::new(&ErrorPolicy::Stop),
            0
        ));
    }

    #[test]
    fn slow_transactions_shrink() {
        let mut failures = FailureTracker::new(&ErrorPolicy::Stop);

        let mut sizes = Vec::new();
        for _ in 0..5 {
            let size = failures.records_left_before_commit().min(1_000);
            sizes.push(size);

            failures.record_outcome(&Ok(size), None);
            failures.on_slow_transaction();
            failures.on_commit(&super::ActiveTasks::new());
        }

        assert_eq!(sizes, [1_000, 250, 62, 14, 2]);
    }

    #[test]
    fn punctuation_failure_is_not_blamed_on_a_record() {
        let mut failures = FailureTracker::new(&ErrorPolicy::Skip);
        failures.record_outcome(&Ok(1), Some((0, 0, 7)));
        failures.has_clock_results = true;
        assert!(!failures.can_recover_from(&panic_error()) && failures.records_to_skip.is_empty());
    }
}
