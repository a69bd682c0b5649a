//! Rates and averages over the recent past, for the metrics that Kafka reports as gauges.
//!
//! The measured code only adds to totals. A scrape compares them with the totals that an earlier scrape has seen, so no
//! timer is needed, and several scrapers do not shorten each other's window.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use types::MonotonicTime;

/// The shortest window. This is the default of Kafka's `metrics.sample.window.ms`.
const WINDOW_MIN: Duration = Duration::from_secs(30);

/// The recent growth of one total, divided by that of another. Both totals start at zero and never decrease.
///
/// With regular scrapes, the window is 30 to 60 seconds long, or one scrape interval if that is longer. The first
/// window starts when the totals were zero.
#[derive(Debug, Default)]
pub struct RecentRatio(Mutex<Windows>);

#[derive(Debug, Default)]
struct Windows {
    current_start: Totals,
    next_start: Totals,
    /// When `next_start` was read, or `None` before the first scrape.
    next_started_at: Option<MonotonicTime>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    numerator: f64,
    denominator: f64,
}

impl RecentRatio {
    /// Takes the current totals, and returns the ratio of their growth in the window that ends at `now`. Returns `None`
    /// if the denominator has not grown.
    pub fn update(&self, now: MonotonicTime, numerator: f64, denominator: f64) -> Option<f64> {
        let mut windows = self.0.lock().unwrap_or_else(PoisonError::into_inner);

        let is_next_window_due = windows
            .next_started_at
            .is_none_or(|started_at| now.since(started_at) >= WINDOW_MIN);
        if is_next_window_due {
            windows.current_start = windows.next_start;
            windows.next_start = Totals {
                numerator,
                denominator,
            };
            windows.next_started_at = Some(now);
        }

        let start = windows.current_start;
        if denominator <= start.denominator {
            return None;
        }
        Some((numerator - start.numerator) / (denominator - start.denominator))
    }
}

#[cfg(test)]
mod tests {
    use super::RecentRatio;
    use types::MonotonicTime;

    #[test]
    fn ratio_forgets_old_growth_but_not_because_of_frequent_scrapes() {
        let ratio = RecentRatio::default();
        let at = |seconds: i64| MonotonicTime(0).plus_millis(seconds * 1_000);

        assert_eq!(ratio.update(at(0), 0.0, 0.0), None);
        assert_eq!(ratio.update(at(10), 90.0, 10.0), Some(9.0));
        assert_eq!(ratio.update(at(10), 90.0, 10.0), Some(9.0));
        assert_eq!(ratio.update(at(30), 90.0, 30.0), Some(3.0));
        assert_eq!(ratio.update(at(45), 90.0, 45.0), Some(2.0));
        assert_eq!(ratio.update(at(60), 120.0, 60.0), Some(1.0));
        assert_eq!(ratio.update(at(600), 120.0, 60.0), None);
    }
}
