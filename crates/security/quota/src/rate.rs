//! A sampled rate over a sliding window, equivalent to Kafka's `Rate`.

use std::collections::VecDeque;
use std::time::Duration;
use types::MonotonicTime;

/// The sliding window over which a rate is measured. It consists of a number of fixed-length samples, the last of which
/// is still in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateWindow {
    /// `quota.window.num`.
    pub num_samples: u32,
    /// `quota.window.size.seconds`, in ms.
    pub sample_ms: u32,
}

impl RateWindow {
    fn window_ms(self) -> i64 {
        i64::from(self.num_samples) * i64::from(self.sample_ms)
    }

    /// Returns the length of one sample.
    #[must_use]
    pub fn sample_duration(self) -> Duration {
        Duration::from_millis(u64::from(self.sample_ms))
    }

    /// Returns the length of the whole window.
    #[must_use]
    pub fn duration(self) -> Duration {
        Duration::from_millis(u64::from(self.num_samples) * u64::from(self.sample_ms))
    }
}

/// The amounts recorded within the window.
#[derive(Clone, Debug, Default)]
pub struct Rate {
    /// The start time and sum of each sample.
    samples: VecDeque<(MonotonicTime, f64)>,
}

impl Rate {
    /// Records an amount.
    pub fn record(&mut self, now: MonotonicTime, window: RateWindow, amount: f64) {
        self.purge_old_samples(now, window);
        match self.samples.back_mut() {
            Some((started_at, sum)) if age_ms(now, *started_at) < i64::from(window.sample_ms) => {
                *sum += amount
            }
            _ => self.samples.push_back((now, amount)),
        }
    }

    /// Returns how long to wait until the rate drops to `quota` per second. The result is not capped at the window
    /// length, because one large request can use several minutes of quota.
    pub fn throttle_time(
        &mut self,
        now: MonotonicTime,
        window: RateWindow,
        quota: f64,
    ) -> Duration {
        self.purge_old_samples(now, window);
        let Some((started_at, _)) = self.samples.front() else {
            return Duration::ZERO;
        };

        let sum: f64 = self.samples.iter().map(|(_, sum)| sum).sum();
        let seconds = effective_window_ms(age_ms(now, *started_at), window) as f64 / 1e3;
        Duration::try_from_secs_f64((sum / quota - seconds).max(0.0)).unwrap_or(Duration::MAX)
    }

    /// Returns whether nothing was recorded within the window.
    pub fn is_idle(&mut self, now: MonotonicTime, window: RateWindow) -> bool {
        self.purge_old_samples(now, window);
        self.samples.is_empty()
    }

    fn purge_old_samples(&mut self, now: MonotonicTime, window: RateWindow) {
        while let Some((started_at, _)) = self.samples.front()
            && age_ms(now, *started_at) >= window.window_ms()
        {
            self.samples.pop_front();
        }
    }
}

fn age_ms(now: MonotonicTime, started_at: MonotonicTime) -> i64 {
    i64::try_from(now.since(started_at).as_millis()).unwrap_or(i64::MAX)
}

/// Returns the time span, in ms, over which the rate is computed. It is at least the window length minus one sample.
/// Otherwise, a client's first request would be averaged over a very short time and look like a spike.
fn effective_window_ms(elapsed_ms: i64, window: RateWindow) -> i64 {
    let sample_ms = i64::from(window.sample_ms).max(1);
    let missing = (i64::from(window.num_samples) - 1 - elapsed_ms / sample_ms).max(0);
    (elapsed_ms + missing * sample_ms).max(sample_ms)
}

#[cfg(test)]
mod tests {
    use super::{Rate, RateWindow};
    use std::time::Duration;
    use types::MonotonicTime;

    const WINDOW: RateWindow = RateWindow {
        num_samples: 11,
        sample_ms: 1_000,
    };

    fn at_ms(ms: i64) -> MonotonicTime {
        MonotonicTime(0).plus_millis(ms)
    }

    /// Observed in Kafka 4.4.0: with `producer_byte_rate=1000`, one request of 100,122 bytes is throttled for 90,122
    /// ms.
    #[test]
    fn throttle_time_for_one_large_request_matches_kafka() {
        let mut rate = Rate::default();
        rate.record(at_ms(0), WINDOW, 100_122.0);
        assert_eq!(
            rate.throttle_time(at_ms(0), WINDOW, 1_000.0).as_millis(),
            90_122
        );
        assert!(rate.is_idle(at_ms(11_000), WINDOW));
    }

    /// A client that honors its throttle time stays within its quota over a minute, regardless of request size.
    #[test]
    fn throttled_client_stays_within_its_quota() {
        for request in [10.0, 700.0, 5_000.0] {
            let (mut rate, mut now_ms, mut sum) = (Rate::default(), 0, 0.0);
            while now_ms < 60_000 {
                rate.record(at_ms(now_ms), WINDOW, request);
                sum += request;
                let wait = rate.throttle_time(at_ms(now_ms), WINDOW, 1_000.0);
                now_ms += 1 + i64::try_from(wait.as_millis())
                    .expect("the throttle time should fit in i64");
            }
            // The upper bound allows for an initial burst of ten seconds of quota.
            assert!(
                (57_000.0..=75_000.0).contains(&sum),
                "{sum} bytes in requests of {request}"
            );
        }
    }

    #[test]
    fn zero_quota_throttles_indefinitely() {
        let mut rate = Rate::default();
        assert_eq!(rate.throttle_time(at_ms(0), WINDOW, 0.0), Duration::ZERO);
        rate.record(at_ms(0), WINDOW, 1.0);
        assert_eq!(rate.throttle_time(at_ms(0), WINDOW, 0.0), Duration::MAX);
    }
}
