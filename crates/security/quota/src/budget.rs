//! A client's budget of bytes or request time, refilled at its per-second quota.
//!
//! Kafka measures usage in one-second samples and drops a whole sample once it is eleven seconds old. As a result, a
//! client that sends at full speed repeatedly gets ten seconds of quota at once and then nothing for ten seconds. This
//! module instead spreads the quota evenly over every second.
//!
//! As in Kafka, a single request that is larger than one second of quota may use up to ten seconds of quota without
//! being throttled. Here this is allowed only if the client was idle before, and the extra amount is borrowed: one
//! sixth of each later refill goes toward repaying it.

use std::time::Duration;
use types::MonotonicTime;

/// The maximum unused quota that a client can accumulate, in seconds' worth of its quota.
const MAX_SAVED_QUOTA_DURATION: Duration = Duration::from_secs(1);
/// When a large request has borrowed quota, this fraction of each later refill is used to repay it. At this rate, ten
/// seconds' worth of quota is repaid within a minute.
const BURST_REPAYMENT_FRACTION: f64 = 1.0 / 6.0;

/// A client's budget, in the unit of its quota.
#[derive(Clone, Copy, Debug)]
pub struct QuotaBudget {
    /// The available balance. The client is throttled while it is negative.
    balance: f64,
    /// The extra quota that the client may borrow so that a single request larger than the maximum balance is not
    /// throttled. Once used, the credit is restored only while the client is idle.
    burst_credit: f64,
    /// The quota that large requests have borrowed and that later refills have not yet repaid.
    borrowed_credit: f64,
    last_refill: MonotonicTime,
    /// The estimated time at which the budget is full again.
    full_at: MonotonicTime,
}

impl QuotaBudget {
    /// Creates a full budget for a new client. `quota` is the allowed rate per second. The initial balance plus the
    /// burst credit equals `quota` multiplied by `span`.
    #[must_use]
    pub fn new_full(now: MonotonicTime, span: Duration, quota: f64) -> Self {
        let (balance, burst_credit) = max_balance_and_credit(span, quota);
        Self {
            balance,
            burst_credit,
            borrowed_credit: 0.0,
            last_refill: now,
            full_at: now,
        }
    }

    /// Deducts `amount` quota units, even if that exceeds the balance, and returns the throttle time.
    pub fn spend(
        &mut self,
        now: MonotonicTime,
        span: Duration,
        quota: f64,
        amount: f64,
    ) -> Duration {
        let (balance_max, credit_max) = max_balance_and_credit(span, quota);
        let earned = quota * now.since(self.last_refill).as_secs_f64();
        self.refill(earned, balance_max, credit_max);
        self.last_refill = now;

        self.balance -= amount;
        let is_large_request = amount > balance_max;
        if self.balance < 0.0 && is_large_request {
            self.borrow_burst_credit();
        }

        // The budget is full again once the balance and the credit are at their maximum, and the loan is repaid.
        let missing =
            (balance_max - self.balance) + (credit_max - self.burst_credit) + self.borrowed_credit;
        self.full_at = now.plus(duration_from_seconds(missing / quota));

        if self.balance >= 0.0 {
            Duration::ZERO
        } else {
            duration_from_seconds(-self.balance / quota)
        }
    }

    /// Covers as much of a negative balance as the burst credit allows. This uses up the whole credit.
    fn borrow_burst_credit(&mut self) {
        let borrowed = self.burst_credit.min(-self.balance);
        self.burst_credit = 0.0;
        self.borrowed_credit += borrowed;
        self.balance += borrowed;
    }

    fn refill(&mut self, earned: f64, balance_max: f64, credit_max: f64) {
        let repaid = self.borrowed_credit.min(earned * BURST_REPAYMENT_FRACTION);
        self.borrowed_credit -= repaid;
        self.balance += earned - repaid;

        // A balance above the maximum means that the client has been idle. The excess first repays the borrowed amount
        // and then restores the burst credit.
        let spare = (self.balance - balance_max).max(0.0);
        self.balance -= spare;
        let repaid = self.borrowed_credit.min(spare);
        self.borrowed_credit -= repaid;
        self.burst_credit = (self.burst_credit + spare - repaid).min(credit_max);
    }

    /// Returns whether the budget is full, and so equivalent to a new one.
    #[must_use]
    pub fn is_full(&self, now: MonotonicTime) -> bool {
        now >= self.full_at
    }
}

/// Returns the maximum balance and the maximum burst credit. Their sum is the per-second `quota` multiplied by `span`.
fn max_balance_and_credit(span: Duration, quota: f64) -> (f64, f64) {
    let saved = MAX_SAVED_QUOTA_DURATION.min(span);
    let balance_max = quota * saved.as_secs_f64();
    let credit_max = quota * (span - saved).as_secs_f64();
    (balance_max, credit_max)
}

/// Converts seconds to a duration, saturating on infinity.
pub(crate) fn duration_from_seconds(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
}

#[cfg(test)]
mod tests {
    use super::QuotaBudget;
    use std::time::Duration;
    use types::MonotonicTime;

    const WINDOW_DURATION: Duration = Duration::from_secs(10);
    const QUOTA_PER_SECOND: f64 = 1_000.0;

    fn at_ms(ms: i64) -> MonotonicTime {
        MonotonicTime(0).plus_millis(ms)
    }

    /// Simulates a client that sends a request of `amount` bytes whenever it is not throttled, and returns the bytes
    /// sent in each second. The client pauses for `idle_ms`, starting at time `idle_at`.
    fn bytes_sent_per_second(amount: f64, idle_at: i64, idle_ms: i64) -> Vec<f64> {
        let (mut budget, mut now_ms, mut sums) = (
            QuotaBudget::new_full(at_ms(0), WINDOW_DURATION, QUOTA_PER_SECOND),
            0,
            vec![0.0; 400],
        );
        while let Some(sum) = sums
            .get_mut(usize::try_from(now_ms / 1_000).expect("the second index should fit in usize"))
        {
            *sum += amount;
            let wait = budget.spend(at_ms(now_ms), WINDOW_DURATION, QUOTA_PER_SECOND, amount);
            let before = now_ms;
            now_ms +=
                1 + i64::try_from(wait.as_millis()).expect("the throttle time should fit in i64");
            if before < idle_at && now_ms >= idle_at {
                now_ms += idle_ms;
            }
        }
        sums
    }

    /// Every 60-second window stays within 5% of the quota.
    #[test]
    fn throughput_matches_quota_in_every_minute() {
        for amount in [10.0, 300.0, 1_000.0] {
            let sums = bytes_sent_per_second(amount, i64::MAX, 0);
            for (from, minute) in sums.windows(60).enumerate() {
                let sum: f64 = minute.iter().sum();
                assert!(
                    (57_000.0..=63_000.0).contains(&sum),
                    "{sum} bytes in the minute starting at second {from}, in requests of {amount}"
                );
            }
            assert!(
                sums[2..].iter().all(|sum| *sum > 0.0 || amount >= 1_000.0),
                "the client should send something in every second"
            );
        }
    }

    /// Each request here uses several seconds of quota. The first two requests are not delayed, but the total for the
    /// first minute still exceeds the quota by at most one request.
    #[test]
    fn large_requests_exceed_the_quota_by_at_most_one_request() {
        for amount in [3_000.0, 5_000.0, 10_000.0] {
            let sum: f64 = bytes_sent_per_second(amount, i64::MAX, 0)[..60]
                .iter()
                .sum();
            assert!(
                (60_000.0 - amount..=60_000.0 + amount).contains(&sum),
                "{sum} by {amount}"
            );
        }
    }

    #[test]
    fn idling_does_not_raise_the_per_minute_throughput() {
        for rest_ms in [3_000, 12_000, 90_000] {
            let sums = bytes_sent_per_second(100.0, 100_000, rest_ms);
            let most = sums
                .windows(60)
                .map(|minute| minute.iter().sum::<f64>())
                .fold(0.0, f64::max);
            assert!(
                most <= 63_000.0,
                "{most} bytes in a minute after idling for {rest_ms} ms"
            );
        }
    }

    /// Observed in Kafka 4.4.0: at 1,000 bytes per second, one request of 100,122 bytes is throttled for 90,122 ms.
    #[test]
    fn large_request_may_borrow_ten_seconds_of_quota_as_in_kafka() {
        let mut budget = QuotaBudget::new_full(at_ms(0), WINDOW_DURATION, QUOTA_PER_SECOND);
        assert_eq!(
            budget
                .spend(at_ms(0), WINDOW_DURATION, QUOTA_PER_SECOND, 100_122.0)
                .as_millis(),
            90_122
        );
        // The burst credit is now used up, so the next large request is throttled. The credit returns after the client
        // has been idle.
        assert_eq!(
            budget
                .spend(at_ms(91_000), WINDOW_DURATION, QUOTA_PER_SECOND, 2_000.0)
                .as_secs(),
            10
        );
        assert!(
            budget
                .spend(at_ms(200_000), WINDOW_DURATION, QUOTA_PER_SECOND, 10_000.0)
                .is_zero()
        );
    }

    #[test]
    fn zero_quota_throttles_indefinitely() {
        let mut budget = QuotaBudget::new_full(at_ms(0), WINDOW_DURATION, 0.0);
        assert_eq!(
            budget.spend(at_ms(0), WINDOW_DURATION, 0.0, 1.0),
            Duration::MAX
        );
        assert_eq!(
            budget.spend(at_ms(1_000), WINDOW_DURATION, 10.0, 0.0),
            Duration::ZERO
        );
    }

    #[test]
    fn budget_is_full_again_after_complete_refill() {
        let mut budget = QuotaBudget::new_full(at_ms(0), WINDOW_DURATION, QUOTA_PER_SECOND);
        assert!(
            budget
                .spend(at_ms(0), WINDOW_DURATION, QUOTA_PER_SECOND, 10_000.0)
                .is_zero()
        );
        assert_eq!(
            budget
                .spend(at_ms(0), WINDOW_DURATION, QUOTA_PER_SECOND, 500.0)
                .as_millis(),
            500
        );
        assert!(!budget.is_full(at_ms(19_000)) && budget.is_full(at_ms(20_000)));
    }
}
