//! The bytes or time that a client may spend: its quota, each second.
//!
//! Kafka counts in samples of a second, and forgives all of one when it is eleven seconds old. A client that sends as
//! fast as it may then has ten seconds' worth at once and nothing for the next ten, again and again. Here every second
//! has its part. Only a request that is larger than a second's worth may have ten at once, as in Kafka, when the client
//! has rested before. That is a loan: a sixth of what the client earns goes back until it is paid.

use std::time::Duration;
use types::Monotonic;

/// The most that a client saves up while it is at work: a second's worth.
const AT_HAND: Duration = Duration::from_secs(1);
/// The part of its earnings that pays for a loan: ten seconds' worth are back within a minute.
const REPAID: f64 = 1.0 / 6.0;

/// A client's account, in the unit of its quota.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// Below zero it has to wait.
    at_hand: f64,
    /// The amount that one large request may borrow. Only a client that rests earns it back.
    credit: f64,
    /// The amount that was borrowed and is not paid back.
    loan: f64,
    filled: Monotonic,
    /// When nothing is missing any more, as far as is known.
    full_at: Monotonic,
}

impl Budget {
    /// That of a client that has done nothing yet, with what is earned in `span` in all.
    #[must_use]
    pub fn full(now: Monotonic, span: Duration, quota: f64) -> Self {
        let (most, credit) = limits(span, quota);
        Self { at_hand: most, credit, loan: 0.0, filled: now, full_at: now }
    }

    /// Spends an amount, however large it is, and says how long the client has to wait for that.
    pub fn spend(&mut self, now: Monotonic, span: Duration, quota: f64, amount: f64) -> Duration {
        let (most, credit_max) = limits(span, quota);
        self.earn(quota * now.since(self.filled).as_secs_f64(), most, credit_max);
        self.filled = now;
        self.at_hand -= amount;
        if self.at_hand < 0.0 && amount > most {
            let borrowed = std::mem::take(&mut self.credit).min(-self.at_hand);
            self.loan += borrowed;
            self.at_hand += borrowed;
        }
        let missing = (most - self.at_hand) + (credit_max - self.credit) + self.loan;
        self.full_at = now.plus(seconds(missing / quota));
        if self.at_hand >= 0.0 { Duration::ZERO } else { seconds(-self.at_hand / quota) }
    }

    fn earn(&mut self, earned: f64, most: f64, credit_max: f64) {
        let repaid = self.loan.min(earned * REPAID);
        self.loan -= repaid;
        self.at_hand += earned - repaid;
        // More than fits is earned by resting. It pays the loan, and is then there to be borrowed again.
        let spare = (self.at_hand - most).max(0.0);
        self.at_hand -= spare;
        let repaid = self.loan.min(spare);
        self.loan -= repaid;
        self.credit = (self.credit + spare - repaid).min(credit_max);
    }

    /// Whether it is as good as a new one.
    #[must_use]
    pub fn is_full(&self, now: Monotonic) -> bool {
        now >= self.full_at
    }
}

/// The most that a client has at hand, and the most that it can borrow.
fn limits(span: Duration, quota: f64) -> (f64, f64) {
    let at_hand = AT_HAND.min(span);
    (quota * at_hand.as_secs_f64(), quota * (span - at_hand).as_secs_f64())
}

/// A time that may be endless.
pub(crate) fn seconds(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
}

#[cfg(test)]
mod tests {
    use super::Budget;
    use std::time::Duration;
    use types::Monotonic;

    const SPAN: Duration = Duration::from_secs(10);
    const QUOTA: f64 = 1_000.0;

    fn at(ms: i64) -> Monotonic {
        Monotonic(0).plus_millis(ms)
    }

    /// Bytes of each second for a client that sends `amount` as soon as it may. It rests from `rests_at` on for
    /// `rests_ms`.
    fn sent(amount: f64, rests_at: i64, rests_ms: i64) -> Vec<f64> {
        let (mut budget, mut now_ms, mut sums) = (Budget::full(at(0), SPAN, QUOTA), 0, vec![0.0; 400]);
        while let Some(sum) = sums.get_mut(usize::try_from(now_ms / 1_000).expect("a second")) {
            *sum += amount;
            let wait = budget.spend(at(now_ms), SPAN, QUOTA, amount);
            let before = now_ms;
            now_ms += 1 + i64::try_from(wait.as_millis()).expect("a short wait");
            if before < rests_at && now_ms >= rests_at {
                now_ms += rests_ms;
            }
        }
        sums
    }

    /// Every minute, whenever it begins, has a minute's quota in it, within 5 %.
    #[test]
    fn every_minute_has_a_minutes_quota() {
        for amount in [10.0, 300.0, 1_000.0] {
            let sums = sent(amount, i64::MAX, 0);
            for (from, minute) in sums.windows(60).enumerate() {
                let sum: f64 = minute.iter().sum();
                assert!((57_000.0..=63_000.0).contains(&sum), "{sum} in the minute from {from}, by {amount}");
            }
            assert!(sums[2..].iter().all(|sum| *sum > 0.0 || amount >= 1_000.0), "something in each second");
        }
    }

    /// Requests of many seconds' worth: the first two come at once, and the first minute has no more than its quota and
    /// a part of a request.
    #[test]
    fn a_loan_is_paid_back_within_a_minute() {
        for amount in [3_000.0, 5_000.0, 10_000.0] {
            let sum: f64 = sent(amount, i64::MAX, 0)[..60].iter().sum();
            assert!((60_000.0 - amount..=60_000.0 + amount).contains(&sum), "{sum} by {amount}");
        }
    }

    #[test]
    fn a_rest_brings_no_more_than_a_minutes_quota() {
        for rest_ms in [3_000, 12_000, 90_000] {
            let sums = sent(100.0, 100_000, rest_ms);
            let most = sums.windows(60).map(|minute| minute.iter().sum::<f64>()).fold(0.0, f64::max);
            assert!(most <= 63_000.0, "{most} in a minute after a rest of {rest_ms} ms");
        }
    }

    /// Seen in Kafka 4.4.0: with 1,000 bytes a second, one request of 100,122 bytes is told to wait 90,122 ms.
    #[test]
    fn kafka_4_4_0_a_large_request_has_ten_seconds_free() {
        let mut budget = Budget::full(at(0), SPAN, QUOTA);
        assert_eq!(budget.spend(at(0), SPAN, QUOTA, 100_122.0).as_millis(), 90_122);
        // The credit is there once, and is earned back by resting.
        assert_eq!(budget.spend(at(91_000), SPAN, QUOTA, 2_000.0).as_secs(), 10);
        assert!(budget.spend(at(200_000), SPAN, QUOTA, 10_000.0).is_zero());
    }

    #[test]
    fn a_budget_of_nothing_is_an_endless_wait() {
        let mut budget = Budget::full(at(0), SPAN, 0.0);
        assert_eq!(budget.spend(at(0), SPAN, 0.0, 1.0), Duration::MAX);
        assert_eq!(budget.spend(at(1_000), SPAN, 10.0, 0.0), Duration::ZERO);
    }

    #[test]
    fn it_is_full_again_when_all_is_earned() {
        let mut budget = Budget::full(at(0), SPAN, QUOTA);
        assert!(budget.spend(at(0), SPAN, QUOTA, 10_000.0).is_zero());
        assert_eq!(budget.spend(at(0), SPAN, QUOTA, 500.0).as_millis(), 500);
        assert!(!budget.is_full(at(19_000)) && budget.is_full(at(20_000)));
    }
}
