//! A clock that tests advance manually.

use std::sync::atomic::{AtomicU64, Ordering};
use types::{Clock, MonotonicTime, Timestamp};

/// The initial wall-clock time, in September 2026.
const START_TIME_MS: i64 = 1_790_000_000_000;

/// A clock that only moves when advanced. Monotonic time starts at 0.
#[derive(Debug, Default)]
pub struct ManualClock(AtomicU64);

impl ManualClock {
    /// Advances the clock by `ms` milliseconds.
    pub fn advance(&self, ms: u64) {
        self.0.fetch_add(ms, Ordering::Relaxed);
    }
}

impl Clock for ManualClock {
    fn wall_time(&self) -> Timestamp {
        Timestamp(START_TIME_MS.saturating_add_unsigned(self.0.load(Ordering::Relaxed)))
    }

    fn monotonic(&self) -> MonotonicTime {
        MonotonicTime(self.0.load(Ordering::Relaxed) * 1_000_000)
    }
}
