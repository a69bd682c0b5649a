//! Token bucket for the controller mutation quota (KIP-599). A client with any tokens left may make a change of any
//! size, and is throttled afterward.

use crate::budget::duration_from_seconds;
use std::time::Duration;
use types::MonotonicTime;

/// A client's token bucket.
#[derive(Clone, Copy, Debug)]
pub struct TokenBucket {
    tokens: f64,
    last_refill: MonotonicTime,
    /// The estimated time at which the bucket is full again.
    full_at: MonotonicTime,
}

impl TokenBucket {
    /// Creates a full bucket. `quota` is the refill rate in tokens per second, and the bucket holds `span`'s worth of
    /// tokens.
    #[must_use]
    pub fn new_full(now: MonotonicTime, span: Duration, quota: f64) -> Self {
        Self {
            tokens: quota * span.as_secs_f64(),
            last_refill: now,
            full_at: now,
        }
    }

    /// Refills the bucket and returns how long until its balance is no longer negative.
    pub fn throttle_time(&mut self, now: MonotonicTime, span: Duration, quota: f64) -> Duration {
        let earned = quota * now.since(self.last_refill).as_secs_f64();
        let capacity = quota * span.as_secs_f64();
        self.tokens = (self.tokens + earned).min(capacity);
        self.last_refill = now;
        self.full_at = now.plus(duration_from_seconds((capacity - self.tokens) / quota));

        if self.tokens >= 0.0 {
            Duration::ZERO
        } else {
            duration_from_seconds(-self.tokens / quota)
        }
    }

    /// Removes tokens. The balance may become negative.
    pub fn consume(&mut self, amount: f64) {
        self.tokens -= amount;
    }

    /// Returns whether the bucket is full, and so equivalent to a new one.
    #[must_use]
    pub fn is_full(&self, now: MonotonicTime) -> bool {
        now >= self.full_at
    }
}

#[cfg(test)]
mod tests {
    use super::TokenBucket;
    use std::time::Duration;
    use types::MonotonicTime;

    const WINDOW_DURATION: Duration = Duration::from_secs(11);

    fn at_ms(ms: i64) -> MonotonicTime {
        MonotonicTime(0).plus_millis(ms)
    }

    /// Observed in Kafka 4.4.0: with `controller_mutation_rate=1`, a request creates 100 partitions, and the next
    /// creation is throttled.
    #[test]
    fn bucket_with_any_tokens_left_allows_a_mutation_of_any_size() {
        let mut bucket = TokenBucket::new_full(at_ms(0), WINDOW_DURATION, 1.0);
        assert!(
            bucket
                .throttle_time(at_ms(0), WINDOW_DURATION, 1.0)
                .is_zero()
        );
        bucket.consume(100.0);
        assert_eq!(
            bucket
                .throttle_time(at_ms(0), WINDOW_DURATION, 1.0)
                .as_secs(),
            89
        );
        assert_eq!(
            bucket
                .throttle_time(at_ms(60_000), WINDOW_DURATION, 1.0)
                .as_secs(),
            29
        );
        assert!(
            bucket
                .throttle_time(at_ms(89_000), WINDOW_DURATION, 1.0)
                .is_zero()
        );
        assert!(!bucket.is_full(at_ms(89_000)) && bucket.is_full(at_ms(100_000)));
    }

    #[test]
    fn zero_quota_throttles_until_the_quota_changes() {
        let mut bucket = TokenBucket::new_full(at_ms(0), WINDOW_DURATION, 0.0);
        assert_eq!(
            bucket.throttle_time(at_ms(0), WINDOW_DURATION, 0.0),
            Duration::ZERO
        );
        bucket.consume(10.0);
        assert_eq!(
            bucket.throttle_time(at_ms(5_000), WINDOW_DURATION, 0.0),
            Duration::MAX
        );
        assert_eq!(
            bucket
                .throttle_time(at_ms(5_000), WINDOW_DURATION, 10.0)
                .as_secs(),
            1
        );
    }
}
