//! Time slicing for long-running work. A request may name a thousand partitions, each with a batch that takes 100 ms to
//! scan, so it yields to the other tasks on its event loop in between (S16).

use std::sync::Arc;
use types::{Clock, Monotonic};

/// The length of a time slice, in ms. Most requests finish well within it.
const TURN_MS_MAX: i64 = 1;

/// Tracks the current time slice.
pub struct YieldBudget {
    clock: Arc<dyn Clock>,
    until: Monotonic,
}

impl YieldBudget {
    /// Starts a time slice.
    pub fn new(clock: &Arc<dyn Clock>) -> YieldBudget {
        YieldBudget { clock: Arc::clone(clock), until: clock.monotonic().plus_millis(TURN_MS_MAX) }
    }

    /// Yields to other tasks if the time slice is used up. Call this after each unit of work.
    pub async fn give_way(&mut self) {
        if self.until.since(self.clock.monotonic()).is_zero() {
            tokio::task::yield_now().await;
            self.until = self.clock.monotonic().plus_millis(TURN_MS_MAX);
        }
    }
}
