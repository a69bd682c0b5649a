//! Getting past a record whose processing fails, for applications that do not want to stop then.
//!
//! Such a record may have changed stores and written results before it failed. So the thread goes back to its last
//! commit and works on the same records again, without that one. Where the failure shows only at the commit, such as a
//! result that is too large, it commits after half as many records each time, until one record is left.

use super::Tasks;
use crate::active_task::{GivenUp, Position};
use crate::dead_letters::Fate;
use crate::error::Error;
use crate::task_id::TaskId;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// After so many failed records in a row the application stops. The cause is then hardly in the records: one row that
/// a closing window cannot write fails every record that moves the clock.
const IN_A_ROW_MAX: usize = 100;

/// The search for a record that fails.
pub(super) struct Failures {
    stops: bool,
    pub(super) given_up: GivenUp,
    /// The records since the last commit that may be to blame, and the last of them.
    suspects: usize,
    last: Option<Position>,
    /// The most records that may be worked on between two commits.
    suspects_max: usize,
    /// Whether the wall clock has caused results since the last commit. No record can be blamed then.
    pub(super) has_clock_results: bool,
    /// For each partition: the offset that was given up last, and how many were in a row up to it.
    rows: BTreeMap<(usize, i32), (i64, usize)>,
}

impl Failures {
    pub(super) fn new(fate: &Fate) -> Failures {
        Failures {
            stops: *fate == Fate::Stop,
            given_up: GivenUp::new(),
            suspects: 0,
            last: None,
            suspects_max: usize::MAX,
            has_clock_results: false,
            rows: BTreeMap::new(),
        }
    }

    /// Runs operators of a task. Their panic becomes an error, unless the application is to stop anyway.
    pub(super) fn guard<T>(&self, task: TaskId, run: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        if self.stops {
            return run();
        }
        // Everything that the operators may have left half changed is dropped with the task.
        catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
            Err(Error::Panic { task, message: text.unwrap_or("no panic message").to_owned() })
        })
    }

    /// Records that may still be worked on before the next commit.
    pub(super) fn room(&self) -> usize {
        self.suspects_max.saturating_sub(self.suspects)
    }

    /// Notes the outcome of a task's work, and the record that it has taken last.
    pub(super) fn worked(&mut self, outcome: &Result<usize, Error>, last: Option<Position>) {
        match outcome {
            Ok(0) => {}
            Ok(count) => (self.suspects, self.last) = (self.suspects + count, last),
            Err(_) => (self.suspects, self.last) = (1, last),
        }
    }

    /// A commit has succeeded: only records that are still ahead are remembered.
    pub(super) fn committed(&mut self, tasks: &Tasks) {
        (self.suspects, self.suspects_max) = (0, self.suspects_max.saturating_mul(2));
        self.has_clock_results = false;
        self.given_up.retain(|position, _| tasks.values().any(|task| task.has_ahead(*position)));
    }

    /// Whether the thread can go on from its last commit after this error.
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

    /// False when too many were given up before it, or this one was: then its dead letter is what fails.
    fn give_up(&mut self, position: Position, error: &Error) -> bool {
        let (topic, partition, offset) = position;
        let (before, count) = self.rows.entry((topic, partition)).or_insert((offset, 0));
        // The marker of a transaction may stand between two records.
        (*before, *count) = (offset, if offset - *before <= 2 { *count + 1 } else { 1 });
        *count <= IN_A_ROW_MAX && self.given_up.insert(position, error.to_string()).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::{Error, Failures, Fate, IN_A_ROW_MAX, TaskId};

    fn panic() -> Error {
        Error::Panic { task: TaskId { subtopology: 0, partition: 0 }, message: "as planned".to_owned() }
    }

    fn survives(failures: &mut Failures, offset: i64) -> bool {
        failures.worked(&Err(panic()), Some((0, 0, offset)));
        failures.recovers_from(&panic())
    }

    #[test]
    fn an_application_in_which_every_record_fails_stops() {
        let (mut every, mut some) = (Failures::new(&Fate::Skip), Failures::new(&Fate::Skip));
        assert_eq!((0..1_000).take_while(|offset| survives(&mut every, *offset)).count(), IN_A_ROW_MAX);
        assert!((0..1_000).all(|number| survives(&mut some, number * 10)));
        assert!(!survives(&mut Failures::new(&Fate::Stop), 0));
    }

    #[test]
    fn no_record_is_blamed_for_a_result_of_the_wall_clock() {
        let mut failures = Failures::new(&Fate::Skip);
        failures.worked(&Ok(1), Some((0, 0, 7)));
        failures.has_clock_results = true;
        assert!(!failures.recovers_from(&panic()) && failures.given_up.is_empty());
    }
}
