//! Getting past a record whose processing fails, for applications that do not want to stop then.
//!
//! Such a record may have changed stores and written results before it failed. So the thread goes back to its last
//! commit and works on the same records again, without that one. Where the failure shows only at the commit, such as a
//! result that is too large, it commits after half as many records each time, until one record is left.

use super::Tasks;
use crate::active_task::{GivenUp, Position};
use crate::dead_letters::Fate;
use crate::error::Error;
use crate::layout::TaskId;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The search for a record that fails.
pub(super) struct Failures {
    stops: bool,
    pub(super) given_up: GivenUp,
    /// The records since the last commit that may be to blame, and the last of them.
    suspects: usize,
    last: Option<Position>,
    /// Records between two commits.
    suspects_max: usize,
}

impl Failures {
    pub(super) fn new(fate: &Fate) -> Failures {
        let stops = *fate == Fate::Stop;
        Failures { stops, given_up: GivenUp::new(), suspects: 0, last: None, suspects_max: usize::MAX }
    }

    /// Runs operators of a task. Their panic becomes an error, unless the application is to stop anyway.
    pub(super) fn guard<T>(&self, task: TaskId, run: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        if self.stops {
            return run();
        }
        // Everything that the operators may have left half changed is dropped with the task.
        catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
            Err(Error::Panic { task, message: text.unwrap_or("without a text").to_owned() })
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
        self.given_up.retain(|position, _| tasks.values().any(|task| task.has_ahead(*position)));
    }

    /// Whether the thread can go on from its last commit after this error.
    pub(super) fn recovers_from(&mut self, error: &Error) -> bool {
        match (std::mem::take(&mut self.suspects), self.last) {
            _ if error.is_passing() => true,
            _ if self.stops || !error.is_caused_by_a_record() => false,
            // If it was given up already, its dead letter is what fails.
            (1, Some(last)) => self.given_up.insert(last, error.to_string()).is_none(),
            (suspects, _) => {
                self.suspects_max = (suspects / 2).max(1);
                suspects > 1
            }
        }
    }
}
