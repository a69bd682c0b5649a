//! Log cleaner throttling. The cleaner sleeps as long as it has worked, so it uses at most half a core. Its I/O never
//! exceeds `log.cleaner.io.max.bytes.per.second`.
//!
//! It computes at idle priority. Otherwise a produce response would wait for one of the cleaner's time slices on each
//! thread that it passes through, which nearly triples its p99 latency. For disk I/O the cleaner runs at normal
//! priority, because other threads may be waiting for file system locks that it holds. It also runs at normal priority
//! for a while after it has been starved of CPU.

use super::Thread;
use crate::ReplicaManager;
use partition_log::Pace;
use std::cell::Cell;
use std::time::Duration;
use types::{Clock, Monotonic};

/// The maximum sleep. Work that took longer was mostly waiting for the disk, which leaves the cores free anyway.
const REST_MAX: Duration = Duration::from_millis(20);
/// The maximum single sleep of a rate-limited cleaner.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A compute phase that takes longer than this is assumed to have been starved of CPU.
const STRETCH_MAX: Duration = Duration::from_millis(50);
/// The number of compute phases run at normal priority after starvation.
const HURRIED: u32 = 16;

/// The throttle for one compaction run.
pub(super) struct CleanerThrottle<'a> {
    clock: &'a dyn Clock,
    thread: Thread<'a>,
    bytes_per_second: f64,
    began: Monotonic,
    bytes: Cell<u64>,
    /// When the last sleep ended.
    rested: Cell<Monotonic>,
    /// When the thread last switched to idle priority; `None` at normal priority.
    spare_since: Cell<Option<Monotonic>>,
    /// The number of compute phases left before returning to idle priority.
    hurried: Cell<u32>,
}

impl<'a> CleanerThrottle<'a> {
    pub(super) fn new(manager: &'a ReplicaManager, thread: Thread<'a>) -> Self {
        let limit =
            manager.context.config.value("log.cleaner.io.max.bytes.per.second").and_then(|value| value.parse().ok());
        Self::within(manager.context.clock.as_ref(), thread, limit.filter(|limit| *limit > 0.0).unwrap_or(f64::MAX))
    }

    fn within(clock: &'a dyn Clock, thread: Thread<'a>, bytes_per_second: f64) -> Self {
        let now = clock.monotonic();
        Self {
            clock,
            thread,
            bytes_per_second,
            began: now,
            bytes: Cell::new(0),
            rested: Cell::new(now),
            spare_since: Cell::new(None),
            hurried: Cell::new(0),
        }
    }

    /// Throttles after `bytes` more were read or written.
    fn keep(&self, bytes: u64) {
        self.bytes.set(self.bytes.get() + bytes);
        let worked = self.clock.monotonic().since(self.rested.get());
        let seconds = self.bytes.get() as f64 / self.bytes_per_second;
        let wanted = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
        let mut goes_on = (self.thread.pause)(worked.min(REST_MAX));
        while goes_on {
            let left = wanted.saturating_sub(self.clock.monotonic().since(self.began));
            goes_on = (self.thread.pause)(left.min(PAUSE_MAX)) && left > PAUSE_MAX;
        }
        self.rested.set(self.clock.monotonic());
    }
}

impl Pace for CleanerThrottle<'_> {
    fn at_disk(&self) {
        let Some(since) = self.spare_since.take() else { return };
        (self.thread.in_spare_time)(false);
        if self.clock.monotonic().since(since) > STRETCH_MAX {
            self.hurried.set(HURRIED);
        }
    }

    fn rest(&self, bytes: u64) {
        self.keep(bytes);
        match self.hurried.get() {
            0 => {
                self.spare_since.set(Some(self.rested.get()));
                (self.thread.in_spare_time)(true);
            }
            left => self.hurried.set(left - 1),
        }
    }
}

impl Drop for CleanerThrottle<'_> {
    fn drop(&mut self) {
        self.at_disk();
    }
}

#[cfg(test)]
mod tests {
    use super::CleanerThrottle;
    use super::HURRIED;
    use super::REST_MAX;
    use super::STRETCH_MAX;
    use super::Thread;
    use partition_log::Pace;
    use std::cell::{Cell, RefCell};
    use std::time::Duration;
    use test_util::ManualClock;
    use types::Clock;

    /// Returns the total sleep time when each work phase, given in milliseconds, processes 1,000 bytes.
    fn waited_ms(bytes_per_second: f64, work_ms: &[u64]) -> u128 {
        let (clock, waited) = (ManualClock::default(), Cell::new(Duration::ZERO));
        let pause = |time: Duration| {
            clock.advance(time.as_millis() as u64);
            waited.set(waited.get() + time);
            true
        };
        let pace = CleanerThrottle::within(&clock, Thread { pause: &pause, in_spare_time: &|_| () }, bytes_per_second);
        for ms in work_ms {
            clock.advance(*ms);
            pace.rest(1_000);
        }
        waited.get().as_millis()
    }

    #[test]
    fn cleaner_sleeps_as_long_as_it_works() {
        assert_eq!(waited_ms(f64::MAX, &[3, 7, 0]), 10);
        assert_eq!(waited_ms(f64::MAX, &[500]), REST_MAX.as_millis(), "that was the disk");
    }

    #[test]
    fn cleaner_respects_io_rate_limit() {
        // 3,000 bytes at 250 a second take 12 s, of which 0.3 s are work.
        assert_eq!(waited_ms(250.0, &[100, 100, 100]), 11_700);
    }

    #[test]
    fn cleaner_does_not_sleep_after_shutdown() {
        let (clock, asked) = (ManualClock::default(), Cell::new(0));
        let pause = |_| {
            asked.set(asked.get() + 1);
            false
        };
        let pace = CleanerThrottle::within(&clock, Thread { pause: &pause, in_spare_time: &|_| () }, 0.001);
        pace.rest(1_000);
        assert_eq!((asked.get(), clock.monotonic().0), (1, 0));
    }

    #[test]
    fn cleaner_runs_at_idle_priority_unless_starved() {
        let (clock, told) = (ManualClock::default(), RefCell::new(Vec::new()));
        let in_spare_time = |only| told.borrow_mut().push(only);
        let pace =
            CleanerThrottle::within(&clock, Thread { pause: &|_| true, in_spare_time: &in_spare_time }, f64::MAX);
        let stretch = |ms: u64| {
            pace.rest(1_000);
            clock.advance(ms);
            pace.at_disk();
            std::mem::take(&mut *told.borrow_mut())
        };
        assert_eq!(stretch(1), [true, false]);
        assert_eq!(stretch(STRETCH_MAX.as_millis() as u64 + 1), [true, false]);
        for _ in 0..HURRIED {
            assert!(stretch(1).is_empty(), "it had waited for too long");
        }
        assert_eq!(stretch(1), [true, false]);
        pace.rest(1_000);
        drop(pace);
        assert_eq!(told.take(), [true, false], "the thread does other things after a cleaning");
    }
}
