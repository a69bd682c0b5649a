//! Skips a record whose processing fails, for applications configured not to stop.
//!
//! Such a record may have changed stores and written results before it failed. The thread therefore rolls back to its
//! last commit and reprocesses the same records without that one. If the failure appears only at commit time, such as
//! an oversized result, the thread halves the number of records per commit until it has isolated one.

use super::Tasks;
use crate::active_task::{FailedRecords, RecordPosition};
use crate::dead_letters::Fate;
use crate::error::Error;
use crate::task_id::TaskId;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Maximum number of consecutive failed records before the application stops. At that point the records are unlikely to
/// be the cause: one row that a closing window cannot write fails every record that advances stream time.
const IN_A_ROW_MAX: usize = 100;

/// State of the search for a failing record.
pub(super) struct FailureTracker {
    stops: bool,
    pub(super) given_up: FailedRecords,
    /// The number of records since the last commit that may have caused a failure, and the last of them.
    suspects: usize,
    last: Option<RecordPosition>,
    /// The maximum number of records to process between two commits.
    suspects_max: usize,
    /// Whether a wall-clock punctuation has produced results since the last commit. A failure then cannot be attributed
    /// to a record.
    pub(super) has_clock_results: bool,
    /// For each partition, the last skipped offset and the number of consecutive skips up to it.
    rows: BTreeMap<(usize, i32), (i64, usize)>,
}

impl FailureTracker {
    pub(super) fn new(fate: &Fate) -> FailureTracker {
        FailureTracker {
            stops: *fate == Fate::Stop,
            given_up: FailedRecords::new(),
            suspects: 0,
            last: None,
            suspects_max: usize::MAX,
            has_clock_results: false,
            rows: BTreeMap::new(),
        }
    }

    /// Runs a task's operators, converting a panic into an error unless the policy is to stop.
    pub(super) fn guard<T>(&self, task: TaskId, run: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        if self.stops {
            return run();
        }
        // Any state that the operators left inconsistent is dropped with the task.
        catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
            Err(Error::Panic { task, message: text.unwrap_or("no panic message").to_owned() })
        })
    }

    /// Returns how many more records may be processed before the next commit.
    pub(super) fn room(&self) -> usize {
        self.suspects_max.saturating_sub(self.suspects)
    }

    /// Records the outcome of a task's processing and the last record that it took.
    pub(super) fn worked(&mut self, outcome: &Result<usize, Error>, last: Option<RecordPosition>) {
        match outcome {
            Ok(0) => {}
            Ok(count) => (self.suspects, self.last) = (self.suspects + count, last),
            Err(_) => (self.suspects, self.last) = (1, last),
        }
    }

    /// Handles a successful commit. Only skipped records that still lie ahead are remembered.
    pub(super) fn committed(&mut self, tasks: &Tasks) {
        (self.suspects, self.suspects_max) = (0, self.suspects_max.saturating_mul(2));
        self.has_clock_results = false;
        self.given_up.retain(|position, _| tasks.values().any(|task| task.has_ahead(*position)));
    }

    /// Returns whether the thread can resume from its last commit after this error.
    pub(super) fn recovers_from(&mut self, error: &Error) -> bool {
        let last = self.last.filter(|_| !self.has_clock_results);
        self.has_clock_results = false;
        match (std::mem::take(&mut self.suspects), last) {
            _ if error.is_passing() => true,
            _ if self.stops || !error.is_caused_by_a_record() => false,
            (1, Some(last)) => self.give_up(last, error),
            (suspects, _) => {
                self.suspects_max = (suspects / 2).max(1);
                suspects > 1
            }
        }
    }

    /// Marks a record to be skipped. Returns `false` after too many consecutive skips, or if the record was already
    /// marked, which means that writing its dead-letter record fails.
    fn give_up(&mut self, position: RecordPosition, error: &Error) -> bool {
        let (topic, partition, offset) = position;
        let (before, count) = self.rows.entry((topic, partition)).or_insert((offset, 0));
        // A transaction marker may separate two consecutive records.
        (*before, *count) = (offset, if offset - *before <= 2 { *count + 1 } else { 1 });
        *count <= IN_A_ROW_MAX && self.given_up.insert(position, error.to_string()).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::{Error, FailureTracker, Fate, IN_A_ROW_MAX, TaskId};

    fn panic() -> Error {
        Error::Panic { task: TaskId { subtopology: 0, partition: 0 }, message: "as planned".to_owned() }
    }

    fn survives(failures: &mut FailureTracker, offset: i64) -> bool {
        failures.worked(&Err(panic()), Some((0, 0, offset)));
        failures.recovers_from(&panic())
    }

    #[test]
    fn application_stops_if_every_record_fails() {
        let (mut every, mut some) = (FailureTracker::new(&Fate::Skip), FailureTracker::new(&Fate::Skip));
        assert_eq!((0..1_000).take_while(|offset| survives(&mut every, *offset)).count(), IN_A_ROW_MAX);
        assert!((0..1_000).all(|number| survives(&mut some, number * 10)));
        assert!(!survives(&mut FailureTracker::new(&Fate::Stop), 0));
    }

    #[test]
    fn wall_clock_punctuation_failure_skips_no_record() {
        let mut failures = FailureTracker::new(&Fate::Skip);
        failures.worked(&Ok(1), Some((0, 0, 7)));
        failures.has_clock_results = true;
        assert!(!failures.recovers_from(&panic()) && failures.given_up.is_empty());
    }
}
