//! Simulated time. The wall clock follows the monotonic clock, but the simulator occasionally skews it to check that no
//! safety decision depends on wall clock time.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use types::{Clock, MonotonicTime, Timestamp};

/// The wall clock time at which every simulation starts: 2026-01-01T00:00:00Z.
pub(crate) const START_TIME_MS: i64 = 1_767_225_600_000;

/// The clock of a simulated machine, or of all clients.
#[derive(Debug, Default)]
pub(crate) struct SimClock {
    /// The simulated time without any skew, in nanoseconds. All clocks of a simulation run share it.
    nanos: Arc<AtomicU64>,
    /// The wall clock's offset from the shared simulated time, in milliseconds.
    skew_ms: AtomicI64,
    /// The error of a wrong clock, which adds to the skew, in milliseconds.
    error_ms: AtomicI64,
}

impl SimClock {
    /// Returns a clock that advances together with this one, but whose wall clock can be skewed independently.
    pub(crate) fn clone_with_independent_skew(&self) -> SimClock {
        SimClock {
            nanos: Arc::clone(&self.nanos),
            skew_ms: AtomicI64::new(0),
            error_ms: AtomicI64::new(0),
        }
    }

    /// Advances time. The caller must advance tokio's clock by the same amount.
    pub(crate) fn advance(&self, millis: u64) {
        self.nanos.fetch_add(millis * 1_000_000, Ordering::Relaxed);
    }

    /// Sets the wall clock's offset from the shared simulated time, in milliseconds.
    pub(crate) fn set_skew(&self, millis: i64) {
        self.skew_ms.store(millis, Ordering::Relaxed);
    }

    /// Makes the wall clock wrong by `millis`, however it is skewed.
    pub(crate) fn set_error(&self, millis: i64) {
        self.error_ms.store(millis, Ordering::Relaxed);
    }

    /// Returns the wall clock's offset from the shared simulated time, including its error.
    pub(crate) fn skew_ms(&self) -> i64 {
        self.skew_ms.load(Ordering::Relaxed) + self.error_ms.load(Ordering::Relaxed)
    }
}

impl Clock for SimClock {
    fn wall_time(&self) -> Timestamp {
        let since =
            i64::try_from(self.nanos.load(Ordering::Relaxed) / 1_000_000).unwrap_or(i64::MAX);
        Timestamp(START_TIME_MS + since + self.skew_ms())
    }

    fn monotonic(&self) -> MonotonicTime {
        MonotonicTime(self.nanos.load(Ordering::Relaxed))
    }
}
