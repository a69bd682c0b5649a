//! A timer for periodic work that is driven by ticks.

use std::time::Duration;
use types::MonotonicTime;

/// Tick interval while the node waits for the controller.
pub(super) const SHORT_TICK_INTERVAL: Duration = Duration::from_millis(10);

/// A timer for a task that runs once per interval. An interval of 0 or less disables the task.
pub(super) struct IntervalTimer {
    interval_ms: i64,
    next: MonotonicTime,
}

impl IntervalTimer {
    pub(super) fn new(now: MonotonicTime, interval_ms: i64) -> Self {
        Self {
            interval_ms,
            next: now.plus_millis(interval_ms),
        }
    }

    /// Returns whether the work is due, and if so starts the next interval.
    pub(super) fn is_due(&mut self, now: MonotonicTime) -> bool {
        if self.interval_ms <= 0 || now < self.next {
            return false;
        }
        self.next = now.plus_millis(self.interval_ms);
        true
    }

    /// Makes the work due again at the next tick.
    pub(super) fn retry_on_next_tick(&mut self, now: MonotonicTime) {
        self.next = now;
    }
}
