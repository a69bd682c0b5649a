//! Usage meters that are compared with quotas. Clients that share a quota share one meter.

use crate::budget::QuotaBudget;
use crate::rate::RateWindow;
use crate::table::{EffectiveQuota, QuotaScope, QuotaType};
use crate::token_bucket::TokenBucket;
use std::collections::HashMap;
use std::time::Duration;
use types::MonotonicTime;

/// Maximum number of usage meters. Once it is reached, all further clients share a single meter, so an attacker cannot
/// evade quotas by using many client IDs (attack S47 in `docs/internals/attacks.md`).
const MAX_METERS: usize = 50_000;

/// The key of the overflow meter, shared by all clients beyond the limit.
const OVERFLOW_SCOPE: QuotaScope = QuotaScope {
    user: None,
    client_id: None,
};

/// The quota meters of a node. The caller looks up each client's quota in a [`QuotaTable`](crate::QuotaTable).
#[derive(Debug)]
pub struct QuotaMeters {
    window: RateWindow,
    /// The window for the controller mutation quota.
    mutation_window: RateWindow,
    budgets: HashMap<(QuotaType, QuotaScope), QuotaBudget>,
    mutation_buckets: HashMap<QuotaScope, TokenBucket>,
}

impl QuotaMeters {
    /// Creates empty meters.
    #[must_use]
    pub fn new(window: RateWindow, mutation_window: RateWindow) -> Self {
        Self {
            window,
            mutation_window,
            budgets: HashMap::new(),
            mutation_buckets: HashMap::new(),
        }
    }

    /// Records usage against `limit`, the client's quota of type `quota`, and returns the throttle time. A change of
    /// the quota does not reset the recorded usage.
    pub fn record(
        &mut self,
        now: MonotonicTime,
        quota: QuotaType,
        limit: EffectiveQuota,
        amount: f64,
    ) -> Duration {
        let key = self.budget_key(now, quota, limit.scope);

        // As in Kafka, a client may use at most one quota window's worth of quota in a burst, not counting the sample
        // that is still in progress.
        let span = self
            .window
            .duration()
            .saturating_sub(self.window.sample_duration());
        let budget = self
            .budgets
            .entry(key)
            .or_insert_with(|| QuotaBudget::new_full(now, span, limit.quota));
        let wait = budget.spend(now, span, limit.quota, amount);

        // For request time quotas, cap the throttle time at the window length, because on a busy machine the measured
        // request time is only an estimate. Kafka's cap is one sample, which is too short: it cannot enforce the quota
        // on a client whose requests take half a second each.
        if quota == QuotaType::RequestPercentage {
            wait.min(self.window.duration())
        } else {
            wait
        }
    }

    /// Returns the key of a client's budget. If there is no room for a new budget even after the full ones are evicted,
    /// returns the key of the overflow meter.
    fn budget_key(
        &mut self,
        now: MonotonicTime,
        quota: QuotaType,
        scope: QuotaScope,
    ) -> (QuotaType, QuotaScope) {
        let key = (quota, scope);
        if self.budgets.len() < MAX_METERS || self.budgets.contains_key(&key) {
            return key;
        }

        self.budgets.retain(|_, budget| !budget.is_full(now));
        if self.budgets.len() < MAX_METERS {
            key
        } else {
            (quota, OVERFLOW_SCOPE)
        }
    }

    /// Returns how long a client must wait before its next controller mutation. Call [`QuotaMeters::record_mutations`]
    /// only when this is zero.
    pub fn mutation_throttle_time(
        &mut self,
        now: MonotonicTime,
        limit: EffectiveQuota,
    ) -> Duration {
        let span = self.mutation_window.duration();
        let bucket = self.mutation_bucket(now, limit.scope, limit.quota);
        bucket.throttle_time(now, span, limit.quota)
    }

    /// Charges a number of created or deleted partitions to the client's controller mutation quota, and returns the
    /// throttle time.
    pub fn record_mutations(
        &mut self,
        now: MonotonicTime,
        limit: EffectiveQuota,
        partitions: f64,
    ) -> Duration {
        let span = self.mutation_window.duration();
        let bucket = self.mutation_bucket(now, limit.scope, limit.quota);

        // Refill the bucket before it is charged.
        bucket.throttle_time(now, span, limit.quota);
        bucket.consume(partitions);
        bucket.throttle_time(now, span, limit.quota)
    }

    /// Returns a client's token bucket. If there is no room for a new bucket even after the full ones are evicted,
    /// returns the overflow bucket.
    fn mutation_bucket(
        &mut self,
        now: MonotonicTime,
        mut scope: QuotaScope,
        quota: f64,
    ) -> &mut TokenBucket {
        let buckets = &mut self.mutation_buckets;
        if buckets.len() >= MAX_METERS && !buckets.contains_key(&scope) {
            buckets.retain(|_, bucket| !bucket.is_full(now));
            if buckets.len() >= MAX_METERS {
                scope = OVERFLOW_SCOPE;
            }
        }

        let span = self.mutation_window.duration();
        buckets
            .entry(scope)
            .or_insert_with(|| TokenBucket::new_full(now, span, quota))
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_METERS, QuotaMeters};
    use crate::{
        EffectiveQuota, Entity, EntityKind, QuotaScope, QuotaTable, QuotaType, RateWindow,
    };
    use types::MonotonicTime;

    const WINDOW: RateWindow = RateWindow {
        num_samples: 11,
        sample_ms: 1_000,
    };

    /// Returns a quota that applies to one client ID.
    fn client_quota(client_id: &str, quota: f64) -> EffectiveQuota {
        EffectiveQuota {
            quota,
            scope: QuotaScope {
                user: None,
                client_id: Some(client_id.into()),
            },
        }
    }

    /// A user cannot evade its quota by using many client IDs. Covers attack S47 of `docs/internals/attacks.md`.
    #[test]
    fn all_client_ids_of_a_user_share_the_user_quota() {
        let (mut meters, mut table) = (QuotaMeters::new(WINDOW, WINDOW), QuotaTable::default());
        table.set(
            &Entity::from([(EntityKind::User, Some("ann".to_owned()))]),
            "producer_byte_rate",
            100.0,
        );
        let mut produce = |client: &str| {
            let limit = table
                .client_quota(QuotaType::ProducerByteRate, "ann", client)
                .unwrap();
            meters.record(MonotonicTime(0), QuotaType::ProducerByteRate, limit, 600.0)
        };
        assert!(produce("one").is_zero());
        assert!(!produce("two").is_zero());
        assert_eq!(
            table.client_quota(QuotaType::ProducerByteRate, "bob", "one"),
            None
        );
    }

    /// Observed in Kafka 4.4.0: with `producer_byte_rate=1000`, one request of 100,122 bytes is throttled for 90,122
    /// ms.
    #[test]
    fn throttle_time_for_one_large_request_matches_kafka() {
        let mut meters = QuotaMeters::new(WINDOW, WINDOW);
        let wait = meters.record(
            MonotonicTime(0),
            QuotaType::ProducerByteRate,
            client_quota("one", 100.0),
            10_012.2,
        );
        assert_eq!(wait.as_millis(), 90_122);
    }

    /// The number of usage meters is bounded, and the clients beyond the limit are still throttled. Covers attack S47
    /// of `docs/internals/attacks.md`.
    #[test]
    fn clients_beyond_meter_limit_are_throttled_through_one_shared_meter() {
        let mut meters = QuotaMeters::new(WINDOW, WINDOW);
        let mut waits = 0;
        for client in 0..MAX_METERS + 10 {
            let limit = client_quota(&client.to_string(), 100.0);
            let wait = meters.record(MonotonicTime(0), QuotaType::ProducerByteRate, limit, 600.0);
            waits += usize::from(!wait.is_zero());
        }
        assert_eq!(
            (meters.budgets.len(), waits),
            (MAX_METERS + 1, 9),
            "clients beyond the limit should share one meter"
        );
        meters.record(
            MonotonicTime(0).plus_millis(120_000),
            QuotaType::ProducerByteRate,
            client_quota("later", 100.0),
            1.0,
        );
        assert_eq!(meters.budgets.len(), 1, "idle meters should be evicted");
    }

    #[test]
    fn idle_mutation_quota_buckets_are_evicted_when_the_limit_is_reached() {
        let mut meters = QuotaMeters::new(WINDOW, WINDOW);
        for client in 0..MAX_METERS {
            meters.record_mutations(
                MonotonicTime(0),
                client_quota(&client.to_string(), 1.0),
                1.0,
            );
        }
        let later = MonotonicTime(0).plus_millis(120_000);
        assert!(
            !meters
                .record_mutations(later, client_quota("busy", 1.0), 100.0)
                .is_zero()
        );
        assert!(
            meters
                .mutation_throttle_time(later, client_quota("quiet", 1.0))
                .is_zero(),
            "throttled for another client's mutations"
        );
    }
}
