//! Tokens that a client earns by the second and pays with for changes of the cluster (KIP-599). One that has some left
//! may do a thing of any size, and pays for it later.

use crate::budget::seconds;
use std::time::Duration;
use types::Monotonic;

/// A client's tokens.
#[derive(Clone, Copy, Debug)]
pub struct Bucket {
    tokens: f64,
    filled: Monotonic,
    /// When nothing is missing any more, as far as is known.
    full_at: Monotonic,
}

impl Bucket {
    /// A full one, with what is earned in `span`.
    #[must_use]
    pub fn full(now: Monotonic, span: Duration, quota: f64) -> Self {
        Self { tokens: quota * span.as_secs_f64(), filled: now, full_at: now }
    }

    /// How long to wait until there are tokens again.
    pub fn debt(&mut self, now: Monotonic, span: Duration, quota: f64) -> Duration {
        let earned = quota * now.since(self.filled).as_secs_f64();
        let most = quota * span.as_secs_f64();
        self.tokens = (self.tokens + earned).min(most);
        self.filled = now;
        self.full_at = now.plus(seconds((most - self.tokens) / quota));
        if self.tokens >= 0.0 { Duration::ZERO } else { seconds(-self.tokens / quota) }
    }

    /// Pays.
    pub fn take(&mut self, amount: f64) {
        self.tokens -= amount;
    }

    /// Whether it is as good as a new one.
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
    fn a_quota_of_nothing_is_an_endless_wait_until_it_is_another() {
        let mut bucket = Bucket::full(at(0), SPAN, 0.0);
        assert_eq!(bucket.debt(at(0), SPAN, 0.0), Duration::ZERO);
        bucket.take(10.0);
        assert_eq!(bucket.debt(at(5_000), SPAN, 0.0), Duration::MAX);
        assert_eq!(bucket.debt(at(5_000), SPAN, 10.0).as_secs(), 1);
    }
}
