//! A rate over the last seconds, in samples, as Kafka's `Rate` counts it.

use std::collections::VecDeque;
use std::time::Duration;
use types::Monotonic;

/// The time that a rate looks at: so many samples of so many milliseconds, of which the last is being filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// `quota.window.num`.
    pub samples: u32,
    /// `quota.window.size.seconds`, in ms.
    pub sample_ms: u32,
}

impl Window {
    fn full_ms(self) -> i64 {
        i64::from(self.samples) * i64::from(self.sample_ms)
    }

    /// The length of a sample.
    #[must_use]
    pub fn sample(self) -> Duration {
        Duration::from_millis(u64::from(self.sample_ms))
    }

    /// All of it.
    #[must_use]
    pub fn full(self) -> Duration {
        Duration::from_millis(u64::from(self.samples) * u64::from(self.sample_ms))
    }
}

/// Amounts of the last seconds.
#[derive(Clone, Debug, Default)]
pub struct Rate {
    /// The start of each sample, and its sum.
    samples: VecDeque<(Monotonic, f64)>,
}

impl Rate {
    /// Counts an amount.
    pub fn record(&mut self, now: Monotonic, window: Window, amount: f64) {
        self.forget(now, window);
        match self.samples.back_mut() {
            Some((began, sum)) if age_ms(now, *began) < i64::from(window.sample_ms) => *sum += amount,
            _ => self.samples.push_back((now, amount)),
        }
    }

    /// How long to wait until the rate is `quota` a second again. Not bounded by the window: a single request may be
    /// worth minutes.
    pub fn excess(&mut self, now: Monotonic, window: Window, quota: f64) -> Duration {
        self.forget(now, window);
        let Some((began, _)) = self.samples.front() else { return Duration::ZERO };
        let sum: f64 = self.samples.iter().map(|(_, sum)| sum).sum();
        let seconds = measured_ms(age_ms(now, *began), window) as f64 / 1e3;
        Duration::try_from_secs_f64((sum / quota - seconds).max(0.0)).unwrap_or(Duration::MAX)
    }

    /// Whether nothing was counted lately.
    pub fn is_idle(&mut self, now: Monotonic, window: Window) -> bool {
        self.forget(now, window);
        self.samples.is_empty()
    }

    fn forget(&mut self, now: Monotonic, window: Window) {
        while self.samples.front().is_some_and(|(began, _)| age_ms(now, *began) >= window.full_ms()) {
            self.samples.pop_front();
        }
    }
}

fn age_ms(now: Monotonic, began: Monotonic) -> i64 {
    i64::try_from(now.since(began).as_millis()).unwrap_or(i64::MAX)
}

/// The time that the sum is divided by: at least all samples but the one that is being filled, else the first request
/// of a client would look like a flood.
fn measured_ms(elapsed_ms: i64, window: Window) -> i64 {
    let sample_ms = i64::from(window.sample_ms).max(1);
    let missing = (i64::from(window.samples) - 1 - elapsed_ms / sample_ms).max(0);
    (elapsed_ms + missing * sample_ms).max(sample_ms)
}

#[cfg(test)]
mod tests {
    use super::{Rate, Window};
    use std::time::Duration;
    use types::Monotonic;

    const WINDOW: Window = Window { samples: 11, sample_ms: 1_000 };

    fn at(ms: i64) -> Monotonic {
        Monotonic(0).plus_millis(ms)
    }

    /// Seen in Kafka 4.4.0: `producer_byte_rate=1000`, one request of 100,122 bytes, a throttle time of 90,122 ms.
    #[test]
    fn kafka_4_4_0_one_large_request_is_worth_minutes() {
        let mut rate = Rate::default();
        rate.record(at(0), WINDOW, 100_122.0);
        assert_eq!(rate.excess(at(0), WINDOW, 1_000.0).as_millis(), 90_122);
        assert!(rate.is_idle(at(11_000), WINDOW));
    }

    /// A client that waits as it is told keeps its quota over a minute, however large its requests are.
    #[test]
    fn a_client_that_waits_keeps_its_quota() {
        for request in [10.0, 700.0, 5_000.0] {
            let (mut rate, mut now_ms, mut sum) = (Rate::default(), 0, 0.0);
            while now_ms < 60_000 {
                rate.record(at(now_ms), WINDOW, request);
                sum += request;
                let wait = rate.excess(at(now_ms), WINDOW, 1_000.0);
                now_ms += 1 + i64::try_from(wait.as_millis()).expect("a short wait");
            }
            // The first ten seconds' worth may come at once.
            assert!((57_000.0..=75_000.0).contains(&sum), "{sum} bytes in requests of {request}");
        }
    }

    #[test]
    fn a_quota_of_nothing_is_an_endless_wait() {
        let mut rate = Rate::default();
        assert_eq!(rate.excess(at(0), WINDOW, 0.0), Duration::ZERO);
        rate.record(at(0), WINDOW, 1.0);
        assert_eq!(rate.excess(at(0), WINDOW, 0.0), Duration::MAX);
    }
}
