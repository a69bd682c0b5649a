//! Token bucket for the controller mutation quota (KIP-599). A client with any tokens left may make a change of any
//! size, and is throttled afterward.

use crate::budget::seconds;
use std::time::Duration;
use types::Monotonic;

/// A client's token bucket.
#[derive(Clone, Copy, Debug)]
pub struct Bucket {
    tokens: f64,
    filled: Monotonic,
    /// The estimated time at which the bucket is full again.
    full_at: Monotonic,
}

impl Bucket {
    /// Creates a full bucket with the tokens earned in `span`.
    #[must_use]
    pub fn full(now: Monotonic, span: Duration, quota: f64) -> Self {
        Self { tokens: quota * span.as_secs_f64(), filled: now, full_at: now }
    }

    /// Refills the bucket and returns how long until its balance is no longer negative.
    pub fn debt(&mut self, now: Monotonic, span: Duration, quota: f64) -> Duration {
        let earned = quota * now.since(self.filled).as_secs_f64();
        let most = quota * span.as_secs_f64();
        self.tokens = (self.tokens + earned).min(most);
        self.filled = now;
        self.full_at = now.plus(seconds((most - self.tokens) / quota));
        if self.tokens >= 0.0 { Duration::ZERO } else { seconds(-self.tokens / quota) }
    }

    /// Removes tokens. The balance may become negative.
    pub fn take(&mut self, amount: f64) {
        self.tokens -= amount;
    }

    /// Returns whether the bucket is full, and so equivalent to a new one.
    #[must_use]
    pub fn is_full(&self, now: Monotonic) -> bool {
        now >= self.full_at
    }
}

#[cfg(test)]
mod tests {
    use super::Bucket;
    use std::time::Duration;
    use types::Monotonic;

    const SPAN: Duration = Duration::from_secs(11);

    fn at(ms: i64) -> Monotonic {
        Monotonic(0).plus_millis(ms)
    }

    /// Seen in Kafka 4.4.0: with `controller_mutation_rate=1`, 100 partitions are made, and then not one more.
    #[test]
    fn kafka_4_4_0_the_last_tokens_buy_any_change() {
        let mut bucket = Bucket::full(at(0), SPAN, 1.0);
        assert!(bucket.debt(at(0), SPAN, 1.0).is_zero());
        bucket.take(100.0);
        assert_eq!(bucket.debt(at(0), SPAN, 1.0).as_secs(), 89);
        assert_eq!(bucket.debt(at(60_000), SPAN, 1.0).as_secs(), 29);
        assert!(bucket.debt(at(89_000), SPAN, 1.0).is_zero());
        assert!(!bucket.is_full(at(89_000)) && bucket.is_full(at(100_000)));
    }

    #[test]
    fn zero_quota_throttles_until_the_quota_changes() {
        let mut bucket = Bucket::full(at(0), SPAN, 0.0);
        assert_eq!(bucket.debt(at(0), SPAN, 0.0), Duration::ZERO);
        bucket.take(10.0);
        assert_eq!(bucket.debt(at(5_000), SPAN, 0.0), Duration::MAX);
        assert_eq!(bucket.debt(at(5_000), SPAN, 10.0).as_secs(), 1);
    }
}
