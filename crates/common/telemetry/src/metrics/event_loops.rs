//! The saturation of event loops.
//!
//! A loop is busy whenever it does not wait for events. Unlike CPU time, this includes blocking system calls and the
//! wait for a free core, which delay the loop's other connections just as much.

use crate::format::Series;
use crate::metrics::recent_ratio::RecentRatio;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use types::{Clock, MonotonicTime};

/// The event loops of one node, by the names of their threads.
#[derive(Debug, Default)]
pub struct EventLoopMetrics(Mutex<BTreeMap<String, Arc<EventLoopUsage>>>);

impl EventLoopMetrics {
    /// Adds an idle event loop. It replaces an earlier loop with the same name.
    pub fn register(&self, name: &str, clock: Arc<dyn Clock>) -> Arc<EventLoopUsage> {
        let usage = Arc::new(EventLoopUsage {
            started_at: clock.monotonic(),
            clock,
            busy_time: Mutex::default(),
            busy_fraction: RecentRatio::default(),
        });

        lock(&self.0).insert(name.to_owned(), Arc::clone(&usage));
        usage
    }

    /// Returns the fraction of the recent past, from 0 to 1, that the loops whose names start with `name_prefix` have
    /// been idle on average. Returns `None` if no such loop has run yet.
    #[must_use]
    pub fn recent_idle_fraction(&self, name_prefix: &str) -> Option<f64> {
        let busy_fractions: Vec<f64> = lock(&self.0)
            .iter()
            .filter(|(name, _)| name.starts_with(name_prefix))
            .filter_map(|(_, usage)| usage.recent_busy_fraction())
            .collect();
        if busy_fractions.is_empty() {
            return None;
        }

        let average_busy = busy_fractions.iter().sum::<f64>() / busy_fractions.len() as f64;
        // The busy time and the uptime are not read at the same instant.
        Some((1.0 - average_busy).clamp(0.0, 1.0))
    }

    pub(super) fn series(&self) -> Vec<Series> {
        lock(&self.0)
            .iter()
            .map(|(name, usage)| Series::new(&[("thread", name)], usage.busy_time().as_secs_f64()))
            .collect()
    }
}

/// Measures how long one event loop has been busy.
#[derive(Debug)]
pub struct EventLoopUsage {
    clock: Arc<dyn Clock>,
    started_at: MonotonicTime,
    busy_time: Mutex<BusyTime>,
    busy_fraction: RecentRatio,
}

#[derive(Debug, Default)]
struct BusyTime {
    /// The sum of the busy periods that have ended.
    completed: Duration,
    /// The start of the current busy period, or `None` while the loop is idle.
    busy_since: Option<MonotonicTime>,
}

impl EventLoopUsage {
    /// Records that the loop has stopped waiting for events.
    pub fn on_busy(&self) {
        lock(&self.busy_time).busy_since = Some(self.clock.monotonic());
    }

    /// Records that the loop is about to wait for events.
    pub fn on_idle(&self) {
        let mut time = lock(&self.busy_time);
        if let Some(since) = time.busy_since.take() {
            time.completed += self.clock.monotonic().since(since);
        }
    }

    fn recent_busy_fraction(&self) -> Option<f64> {
        let now = self.clock.monotonic();
        let busy_seconds = self.busy_time().as_secs_f64();
        let uptime_seconds = now.since(self.started_at).as_secs_f64();

        self.busy_fraction.update(now, busy_seconds, uptime_seconds)
    }

    /// Returns the total, including the current period: a saturated or blocked loop never ends it.
    fn busy_time(&self) -> Duration {
        let time = lock(&self.busy_time);
        let current = time
            .busy_since
            .map(|since| self.clock.monotonic().since(since));

        time.completed + current.unwrap_or_default()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::EventLoopMetrics;
    use std::sync::Arc;
    use test_util::ManualClock;

    #[test]
    fn busy_time_excludes_idle_periods_and_includes_the_current_one() {
        let clock = Arc::new(ManualClock::default());
        let loops = EventLoopMetrics::default();
        let usage = loops.register("loop-0", Arc::clone(&clock) as _);

        usage.on_busy();
        clock.advance(1_000);
        usage.on_idle();
        clock.advance(60_000);
        usage.on_busy();
        clock.advance(500);

        assert_eq!(
            loops.series(),
            [crate::format::Series::new(&[("thread", &"loop-0")], 1.5)]
        );
    }

    #[test]
    fn idle_fraction_is_the_recent_average_of_the_selected_loops() {
        let clock = Arc::new(ManualClock::default());
        let loops = EventLoopMetrics::default();
        let register = |name| loops.register(name, Arc::clone(&clock) as _);
        let busy_loop = register("loop-0");
        register("loop-1");
        register("replicas");

        busy_loop.on_busy();
        clock.advance(60_000);
        assert_eq!(loops.recent_idle_fraction("loop"), Some(0.5));

        busy_loop.on_idle();
        clock.advance(60_000);
        assert_eq!(loops.recent_idle_fraction("loop"), Some(1.0));
        assert_eq!(loops.recent_idle_fraction("absent"), None);
    }
}
