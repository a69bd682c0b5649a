//! How fast a cleaner works: it rests as long as it has worked, so that it takes half of a core at most. It never
//! reads and writes more than `log.cleaner.io.max.bytes.per.second`.
//!
//! It computes only while no other thread wants the core: else a producer's answer waits for a turn of the cleaner's at
//! each of the threads that it takes, and its p99 is nearly three times as long. At the disk it counts like others, for
//! they may wait for what the file system holds meanwhile. So it does for a while after it
//! has waited for a core too long.

use super::Thread;
use crate::ReplicaManager;
use partition_log::Pace;
use std::cell::Cell;
use std::time::Duration;
use types::{Clock, Monotonic};

/// The longest rest. Longer work was mostly waiting for the disk, which is a rest for the cores.
const REST_MAX: Duration = Duration::from_millis(20);
/// How long a cleaner with a bounded rate waits at a time.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A stretch of computing that took longer had to wait for a core.
const STRETCH_MAX: Duration = Duration::from_millis(50);
/// Stretches after such a one in which the cleaner counts like others.
const HURRIED: u32 = 16;

/// The pace of one cleaning.
pub(super) struct Paced<'a> {
    clock: &'a dyn Clock,
    thread: Thread<'a>,
    bytes_per_second: f64,
    began: Monotonic,
    bytes: Cell<u64>,
    /// When the last rest ended.
    rested: Cell<Monotonic>,
    /// Since when it computes in spare time only.
    spare_since: Cell<Option<Monotonic>>,
    /// Stretches that are left until it does so again.
    hurried: Cell<u32>,
}

impl<'a> Paced<'a> {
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

    /// Waits after `bytes` more were read or written.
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

impl Pace for Paced<'_> {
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

impl Drop for Paced<'_> {
    fn drop(&mut self) {
        self.at_disk();
    }
}

#[cfg(test)]
mod tests {
    use super::HURRIED;
    use super::Paced;
    use super::REST_MAX;
    use super::STRETCH_MAX;
    use super::Thread;
    use partition_log::Pace;
    use std::cell::{Cell, RefCell};
    use std::time::Duration;
    use test_util::ManualClock;
    use types::Clock;

    /// How long a pace waits altogether when each of these stretches of work, in milliseconds, handles 1,000 bytes.
    fn waited_ms(bytes_per_second: f64, work_ms: &[u64]) -> u128 {
        let (clock, waited) = (ManualClock::default(), Cell::new(Duration::ZERO));
        let pause = |time: Duration| {
            clock.advance(time.as_millis() as u64);
            waited.set(waited.get() + time);
            true
        };
        let pace = Paced::within(&clock, Thread { pause: &pause, in_spare_time: &|_| () }, bytes_per_second);
        for ms in work_ms {
            clock.advance(*ms);
            pace.rest(1_000);
        }
        waited.get().as_millis()
    }

    #[test]
    fn a_cleaner_rests_as_long_as_it_works() {
        assert_eq!(waited_ms(f64::MAX, &[3, 7, 0]), 10);
        assert_eq!(waited_ms(f64::MAX, &[500]), REST_MAX.as_millis(), "that was the disk");
    }

    #[test]
    fn a_bounded_rate_is_kept() {
        // 3,000 bytes at 250 a second take 12 s, of which 0.3 s are work.
        assert_eq!(waited_ms(250.0, &[100, 100, 100]), 11_700);
    }

    #[test]
    fn nothing_waits_once_the_node_stops() {
        let (clock, asked) = (ManualClock::default(), Cell::new(0));
        let pause = |_| {
            asked.set(asked.get() + 1);
            false
        };
        let pace = Paced::within(&clock, Thread { pause: &pause, in_spare_time: &|_| () }, 0.001);
        pace.rest(1_000);
        assert_eq!((asked.get(), clock.monotonic().0), (1, 0));
    }

    #[test]
    fn a_cleaner_computes_in_spare_time_unless_it_gets_none() {
        let (clock, told) = (ManualClock::default(), RefCell::new(Vec::new()));
        let in_spare_time = |only| told.borrow_mut().push(only);
        let pace = Paced::within(&clock, Thread { pause: &|_| true, in_spare_time: &in_spare_time }, f64::MAX);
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
