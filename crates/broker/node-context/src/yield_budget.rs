//! Time slicing for long-running requests. A request may list a thousand partitions, each with a batch that takes 100
//! ms to scan. The handler yields between partitions so that it does not block the other tasks on its event loop
//! (attack S16 in `docs/internals/attacks.md`).

use std::sync::Arc;
use types::{Clock, MonotonicTime};

/// The length of a time slice, in ms. Most requests finish well within it.
const TIME_SLICE_MS: i64 = 1;

/// Tracks the current time slice.
pub struct YieldBudget {
    clock: Arc<dyn Clock>,
    slice_end: MonotonicTime,
}

impl YieldBudget {
    /// Starts a time slice.
    pub fn new(clock: &Arc<dyn Clock>) -> YieldBudget {
        YieldBudget {
            clock: Arc::clone(clock),
            slice_end: clock.monotonic().plus_millis(TIME_SLICE_MS),
        }
    }

    /// Yields to other tasks if the time slice is used up. Call this after each unit of work.
    pub async fn yield_if_needed(&mut self) {
        if self.slice_end.since(self.clock.monotonic()).is_zero() {
            tokio::task::yield_now().await;
            self.slice_end = self.clock.monotonic().plus_millis(TIME_SLICE_MS);
        }
    }
}
