//! Throttles the log cleaner. The cleaner sleeps for as long as it has worked, so it uses at most half a core. The
//! compactions in progress share `log.cleaner.io.max.bytes.per.second` equally, and changes of it apply immediately.
//! CPU-bound work runs at idle priority. At normal priority, each thread that handles a produce request could have to
//! wait for one of the cleaner's time slices, which nearly triples the p99 produce latency.
//! Disk I/O runs at normal priority, because other threads may be waiting for file system locks that the cleaner holds.
//! The cleaner also runs at normal priority for a while after it has been starved of CPU.

use super::thread_control::CleanerThreadControl;
use crate::ReplicaManager;
use node_context::DynamicConfig;
use partition_log::CompactionThrottle;
use std::cell::Cell;
use std::time::Duration;
use types::{Clock, MonotonicTime};

/// The maximum time that the cleaner sleeps to limit its CPU usage. The cleaner normally sleeps for as long as it has
/// worked. If it worked for longer than this, most of that time was spent waiting for the disk, so a longer sleep is
/// unnecessary.
const MAX_CPU_THROTTLE_SLEEP: Duration = Duration::from_millis(20);
/// The maximum single sleep of a rate-limited cleaner.
const MAX_THROTTLE_SLEEP: Duration = Duration::from_secs(1);
/// If one CPU-bound phase of the cleaner takes longer than this, the cleaner is assumed to have been starved of CPU.
const STARVATION_THRESHOLD: Duration = Duration::from_millis(50);
/// How many CPU-bound phases the cleaner runs at normal priority after it has been starved of CPU, before it returns to
/// idle priority.
const NORMAL_PRIORITY_PHASES: u32 = 16;

/// The throttle for one compaction run.
pub(super) struct CleanerThrottle<'a> {
    clock: &'a dyn Clock,
    thread: CleanerThreadControl<'a>,
    /// Returns the configured rate limit in bytes per second.
    configured_limit: Box<dyn Fn() -> f64 + 'a>,
    /// Returns the number of compactions that share the rate limit.
    running_compactions: Box<dyn Fn() -> usize + 'a>,
    bytes_per_second: Cell<f64>,
    /// When `bytes_per_second` took effect.
    started_at: Cell<MonotonicTime>,
    /// The bytes read or written since `started_at`, each counted once for every compaction that was running.
    bytes: Cell<u64>,
    /// When the last sleep ended.
    last_sleep_end: Cell<MonotonicTime>,
    /// When the thread last switched to idle priority; `None` at normal priority.
    idle_priority_since: Cell<Option<MonotonicTime>>,
    /// The number of compute phases left before returning to idle priority.
    normal_priority_phases_left: Cell<u32>,
}

impl<'a> CleanerThrottle<'a> {
    pub(super) fn new(manager: &'a ReplicaManager, thread: CleanerThreadControl<'a>) -> Self {
        let context = &manager.context;
        let limit = || {
            DynamicConfig::new(&context.config, &context.quorum.borrow_image())
                .cleaner_bytes_per_second()
        };
        let mut throttle = Self::with_rate_limit(context.clock.as_ref(), thread, limit);
        throttle.running_compactions =
            Box::new(move || manager.partitions.cleaner_queues.running_count());
        throttle
    }

    fn with_rate_limit(
        clock: &'a dyn Clock,
        thread: CleanerThreadControl<'a>,
        limit: impl Fn() -> f64 + 'a,
    ) -> Self {
        let now = clock.monotonic();
        Self {
            clock,
            thread,
            bytes_per_second: Cell::new(limit()),
            configured_limit: Box::new(limit),
            running_compactions: Box::new(|| 1),
            started_at: Cell::new(now),
            bytes: Cell::new(0),
            last_sleep_end: Cell::new(now),
            idle_priority_since: Cell::new(None),
            normal_priority_phases_left: Cell::new(0),
        }
    }

    /// Records that `bytes` more bytes were read or written, and sleeps as needed to stay within the cleaner's CPU and
    /// I/O limits.
    fn throttle_io(&self, bytes: u64) {
        let running_compactions = (self.running_compactions)() as u64;
        self.bytes
            .set(self.bytes.get() + bytes * running_compactions);

        let worked = self.clock.monotonic().since(self.last_sleep_end.get());
        let mut is_running = (self.thread.sleep)(worked.min(MAX_CPU_THROTTLE_SLEEP));

        while is_running {
            let delay = self.rate_limit_delay();
            is_running = (self.thread.sleep)(delay.min(MAX_THROTTLE_SLEEP));
            if delay <= MAX_THROTTLE_SLEEP {
                break;
            }
        }

        self.last_sleep_end.set(self.clock.monotonic());
    }

    /// Returns how long the cleaner must sleep to stay within the rate limit. A new limit applies only to later I/O.
    fn rate_limit_delay(&self) -> Duration {
        let now = self.clock.monotonic();
        let limit = (self.configured_limit)();

        let previous_limit = self.bytes_per_second.replace(limit);
        if previous_limit.to_bits() != limit.to_bits() {
            self.started_at.set(now);
            self.bytes.set(0);
        }

        let min_elapsed =
            Duration::try_from_secs_f64(self.bytes.get() as f64 / limit).unwrap_or(Duration::MAX);
        min_elapsed.saturating_sub(now.since(self.started_at.get()))
    }
}

impl CompactionThrottle for CleanerThrottle<'_> {
    fn before_disk_io(&self) {
        let Some(since) = self.idle_priority_since.take() else {
            return;
        };
        (self.thread.set_idle_priority)(false);
        if self.clock.monotonic().since(since) > STARVATION_THRESHOLD {
            self.normal_priority_phases_left.set(NORMAL_PRIORITY_PHASES);
        }
    }

    fn maybe_throttle(&self, bytes: u64) {
        self.throttle_io(bytes);
        match self.normal_priority_phases_left.get() {
            0 => {
                self.idle_priority_since
                    .set(Some(self.last_sleep_end.get()));
                (self.thread.set_idle_priority)(true);
            }
            left => self.normal_priority_phases_left.set(left - 1),
        }
    }
}

impl Drop for CleanerThrottle<'_> {
    fn drop(&mut self) {
        self.before_disk_io();
    }
}

#[cfg(test)]
mod tests {
    use super::CleanerThreadControl;
    use super::CleanerThrottle;
    use super::MAX_CPU_THROTTLE_SLEEP;
    use super::NORMAL_PRIORITY_PHASES;
    use super::STARVATION_THRESHOLD;
    use partition_log::CompactionThrottle;
    use std::cell::{Cell, RefCell};
    use std::time::Duration;
    use test_util::ManualClock;
    use types::Clock;

    /// Simulates a cleaner that processes 1,000 bytes in each work phase, and returns its total sleep time in
    /// milliseconds. `work_ms` lists the duration of each phase.
    fn total_pause_ms(bytes_per_second: f64, work_ms: &[u64]) -> u128 {
        let (clock, waited) = (ManualClock::default(), Cell::new(Duration::ZERO));
        let pause = |time: Duration| {
            clock.advance(time.as_millis() as u64);
            waited.set(waited.get() + time);
            true
        };
        let throttle = CleanerThrottle::with_rate_limit(
            &clock,
            CleanerThreadControl {
                sleep: &pause,
                set_idle_priority: &|_| (),
            },
            || bytes_per_second,
        );
        for ms in work_ms {
            clock.advance(*ms);
            throttle.maybe_throttle(1_000);
        }
        waited.get().as_millis()
    }

    #[test]
    fn cleaner_sleeps_as_long_as_it_works() {
        assert_eq!(total_pause_ms(f64::MAX, &[3, 7, 0]), 10);
        assert_eq!(
            total_pause_ms(f64::MAX, &[500]),
            MAX_CPU_THROTTLE_SLEEP.as_millis(),
            "a long disk wait should not lengthen the sleep"
        );
    }

    #[test]
    fn cleaner_respects_io_rate_limit() {
        // Processing 3,000 bytes at 250 bytes per second takes 12 s. The cleaner works for 0.3 s and sleeps for the
        // rest.
        assert_eq!(total_pause_ms(250.0, &[100, 100, 100]), 11_700);
    }

    #[test]
    fn concurrent_compactions_share_the_rate_limit() {
        let clock = ManualClock::default();
        let pause = |time: Duration| {
            clock.advance(time.as_millis() as u64);
            true
        };
        let thread = CleanerThreadControl {
            sleep: &pause,
            set_idle_priority: &|_| (),
        };
        let (mut throttle, started) = (
            CleanerThrottle::with_rate_limit(&clock, thread, || 1_000.0),
            clock.monotonic(),
        );
        throttle.running_compactions = Box::new(|| 4);
        throttle.maybe_throttle(1_000);
        assert_eq!(clock.monotonic().since(started), Duration::from_secs(4));
    }

    #[test]
    fn changed_rate_limit_applies_to_a_sleeping_cleaner() {
        let (clock, limit) = (ManualClock::default(), Cell::new(1.0));
        let pause = |time: Duration| {
            clock.advance(time.as_millis() as u64);
            if !time.is_zero() {
                limit.set(500.0);
            }
            true
        };
        let thread = CleanerThreadControl {
            sleep: &pause,
            set_idle_priority: &|_| (),
        };
        let (throttle, started) = (
            CleanerThrottle::with_rate_limit(&clock, thread, || limit.get()),
            clock.monotonic(),
        );
        throttle.maybe_throttle(1_000);
        assert_eq!(clock.monotonic().since(started), Duration::from_secs(1));
        throttle.maybe_throttle(1_000);
        assert_eq!(clock.monotonic().since(started), Duration::from_secs(3));
    }

    #[test]
    fn cleaner_does_not_sleep_after_shutdown() {
        let (clock, sleeps) = (ManualClock::default(), Cell::new(0));
        let pause = |_| {
            sleeps.set(sleeps.get() + 1);
            false
        };
        let throttle = CleanerThrottle::with_rate_limit(
            &clock,
            CleanerThreadControl {
                sleep: &pause,
                set_idle_priority: &|_| (),
            },
            || 0.001,
        );
        throttle.maybe_throttle(1_000);
        assert_eq!((sleeps.get(), clock.monotonic().0), (1, 0));
    }

    #[test]
    fn cleaner_runs_at_idle_priority_unless_starved() {
        let (clock, priorities) = (ManualClock::default(), RefCell::new(Vec::new()));
        let in_spare_time = |only| priorities.borrow_mut().push(only);
        let throttle = CleanerThrottle::with_rate_limit(
            &clock,
            CleanerThreadControl {
                sleep: &|_| true,
                set_idle_priority: &in_spare_time,
            },
            || f64::MAX,
        );
        let stretch = |ms: u64| {
            throttle.maybe_throttle(1_000);
            clock.advance(ms);
            throttle.before_disk_io();
            std::mem::take(&mut *priorities.borrow_mut())
        };
        assert_eq!(stretch(1), [true, false]);
        assert_eq!(
            stretch(STARVATION_THRESHOLD.as_millis() as u64 + 1),
            [true, false]
        );
        for _ in 0..NORMAL_PRIORITY_PHASES {
            assert!(
                stretch(1).is_empty(),
                "a starved cleaner should stay at normal priority"
            );
        }
        assert_eq!(stretch(1), [true, false]);
        throttle.maybe_throttle(1_000);
        drop(throttle);
        assert_eq!(
            priorities.take(),
            [true, false],
            "normal priority should be restored after compaction"
        );
    }
}
