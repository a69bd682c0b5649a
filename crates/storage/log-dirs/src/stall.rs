//! Detects a disk that has stopped completing operations.
//!
//! A thread that is blocked on a disk cannot report anything. It therefore marks its operations in an
//! [`OperationTracker`], and another thread samples the trackers with a [`StallDetector`]. Transitions of the detector:
//!
//! - Healthy to slow: an operation has run for a quarter of the timeout.
//! - Slow to healthy: the operation completes.
//! - Slow to stalled: the operation has run for the whole timeout.
//! - Stalled to healthy: the operation completes. If the disk has stalled shortly before, no operation may be slow for
//!   half the timeout, so that a disk that stalls repeatedly does not win back its leaderships in between.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A stall counts as a repetition if it begins within this many timeouts after the previous one has ended.
const REPEAT_WINDOW_TIMEOUTS: u32 = 10;

/// Shows which disk operation is in progress, for operations that run one at a time. Reads no clock and takes no lock.
#[derive(Debug, Default)]
pub struct OperationTracker {
    /// Twice the number of completed operations, plus one while an operation is in progress.
    state: AtomicU64,
}

impl OperationTracker {
    /// Marks an operation as in progress, unless one already is.
    pub fn start(&self) {
        self.state.fetch_or(1, Ordering::Relaxed);
    }

    /// Marks the operation in progress as completed.
    fn finish(&self) {
        self.state.fetch_add(1, Ordering::Relaxed);
    }

    /// Runs `operation` and marks it as in progress in the meantime.
    pub fn track<T>(&self, operation: impl FnOnce() -> T) -> T {
        self.start();
        let result = operation();
        self.finish();
        result
    }

    /// Returns a number that identifies the operation in progress, if there is one.
    pub(crate) fn current(&self) -> Option<u64> {
        let state = self.state.load(Ordering::Relaxed);
        let is_in_progress = state % 2 == 1;

        is_in_progress.then_some(state)
    }
}

/// The operations in progress in a log directory: its oldest commit and its periodic maintenance.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskOperations(pub(crate) [Option<u64>; 2]);

/// A change in a disk's responsiveness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StallEvent {
    /// An operation has run for a quarter of the timeout.
    Slow,
    /// An operation has run for the whole timeout.
    Stalled,
    /// A stalled disk completes operations again.
    Recovered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskState {
    Healthy,
    Slow,
    Stalled,
}

/// Decides from samples of its operations whether one log directory's disk has stalled.
#[derive(Debug)]
pub struct StallDetector {
    timeout: Duration,
    state: DiskState,
    operations: DiskOperations,
    /// How long each of `operations` has been in progress.
    durations: [Duration; 2],
    /// The time since an operation was last slow.
    since_slow: Duration,
    /// The time between the end of the previous stall and now, or the start of the current stall.
    since_previous_stall: Duration,
}

impl StallDetector {
    /// Creates a detector for which a disk has stalled once one operation has run for `timeout`, which must not be
    /// zero.
    #[must_use]
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            state: DiskState::Healthy,
            operations: DiskOperations::default(),
            durations: [Duration::ZERO; 2],
            since_slow: Duration::ZERO,
            since_previous_stall: Duration::MAX,
        }
    }

    /// Returns whether the disk has stalled and not yet recovered.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.state == DiskState::Stalled
    }

    /// Processes a sample that was taken `elapsed` after the previous one. The disk is slow while an operation has
    /// lasted a quarter of the timeout, and stalls once one has lasted all of it.
    pub fn observe(&mut self, elapsed: Duration, operations: DiskOperations) -> Option<StallEvent> {
        let slow_threshold = self.timeout / 4;

        // A long gap between samples means that the whole process was paused, which is not the disk's fault.
        let elapsed = elapsed.min(slow_threshold);
        let longest = self.update_durations(elapsed, operations);

        let is_slow = longest >= slow_threshold;
        if is_slow {
            self.since_slow = Duration::ZERO;
        } else {
            self.since_slow += elapsed;
        }
        if !self.is_stalled() {
            self.since_previous_stall = self.since_previous_stall.saturating_add(elapsed);
        }

        self.advance_state(is_slow, longest)
    }

    /// Makes at most one state transition, and returns its event. `longest` is the duration of the oldest operation.
    fn advance_state(&mut self, is_slow: bool, longest: Duration) -> Option<StallEvent> {
        match self.state {
            DiskState::Healthy if is_slow => {
                self.state = DiskState::Slow;
                Some(StallEvent::Slow)
            }
            DiskState::Slow if !is_slow => {
                self.state = DiskState::Healthy;
                None
            }
            DiskState::Slow if longest >= self.timeout => {
                self.state = DiskState::Stalled;
                Some(StallEvent::Stalled)
            }
            DiskState::Stalled if !is_slow && self.may_recover() => {
                self.state = DiskState::Healthy;
                self.since_previous_stall = Duration::ZERO;
                Some(StallEvent::Recovered)
            }
            DiskState::Healthy | DiskState::Slow | DiskState::Stalled => None,
        }
    }

    /// Adds `elapsed` to the operations that are still in progress since the previous sample. Returns the duration of
    /// the longest one.
    fn update_durations(&mut self, elapsed: Duration, operations: DiskOperations) -> Duration {
        for (index, operation) in operations.0.into_iter().enumerate() {
            let is_still_running = operation.is_some() && operation == self.operations.0[index];
            if is_still_running {
                self.durations[index] += elapsed;
            } else {
                self.durations[index] = Duration::ZERO;
            }
        }

        self.operations = operations;
        self.durations[0].max(self.durations[1])
    }

    /// Returns whether a stall may end. One that follows another soon may end only after a time without slow
    /// operations.
    fn may_recover(&self) -> bool {
        let is_repeated =
            self.since_previous_stall < self.timeout.saturating_mul(REPEAT_WINDOW_TIMEOUTS);
        !is_repeated || self.since_slow >= self.timeout / 2
    }
}

#[cfg(test)]
mod tests {
    use super::StallEvent::{Recovered, Slow, Stalled};
    use super::{DiskOperations, OperationTracker, StallDetector, StallEvent};
    use std::time::Duration;

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// Runs consecutive operations of the given lengths in seconds, and returns each event with the second in which it
    /// occurred.
    fn events(operation_secs: &[u64]) -> Vec<(u64, StallEvent)> {
        let (mut detector, tracker) = (StallDetector::new(TIMEOUT), OperationTracker::default());
        let (mut now, mut events) = (0, Vec::new());
        for secs in operation_secs {
            tracker.track(|| {
                for _ in 0..*secs {
                    let event = detector.observe(
                        Duration::from_secs(1),
                        DiskOperations([None, tracker.current()]),
                    );
                    events.extend(event.map(|event| (now, event)));
                    now += 1;
                }
            });
        }
        events
    }

    #[test]
    fn busy_disk_that_completes_operations_does_not_stall() {
        assert_eq!(events(&[4; 20]), []);
        assert_eq!(events(&[19, 19]), [(5, Slow), (24, Slow)]);
    }

    #[test]
    fn disk_recovers_from_its_first_stall_when_the_operation_completes() {
        assert_eq!(
            events(&[60, 1]),
            [(5, Slow), (20, Stalled), (60, Recovered)]
        );
    }

    #[test]
    fn disk_that_stalls_repeatedly_recovers_only_after_a_period_without_slow_operations() {
        let expected = [
            (5, Slow),
            (20, Stalled),
            (25, Recovered),
            (30, Slow),
            (45, Stalled),
            (109, Recovered),
        ];
        assert_eq!(events(&[25, 25, 25, 25, 4, 4, 4]), expected);
    }

    #[test]
    fn paused_process_is_not_mistaken_for_a_stalled_disk() {
        let mut detector = StallDetector::new(TIMEOUT);
        for elapsed in [Duration::ZERO, TIMEOUT * 10, Duration::from_millis(100)] {
            detector.observe(elapsed, DiskOperations([Some(1), None]));
            assert!(!detector.is_stalled());
        }
    }
}
