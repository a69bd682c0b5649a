//! The counts that quotas are compared with, one for all clients that share a quota.

use crate::bucket::Bucket;
use crate::budget::Budget;
use crate::rate::Window;
use crate::table::{Limit, Quota, Sharing, Table};
use std::collections::HashMap;
use std::time::Duration;
use types::Monotonic;

/// So many counts there are at most. Further clients share one: many client ids bring nobody more (S47).
const METERS_MAX: usize = 50_000;

/// The client that stands for all who found no room.
const TOO_MANY: Sharing = Sharing { user: None, client_id: None };

/// The counts of a node.
#[derive(Debug)]
pub struct Meters {
    table: Table,
    window: Window,
    /// For changes of the cluster.
    window_of_changes: Window,
    rates: HashMap<(Quota, Sharing), Budget>,
    buckets: HashMap<Sharing, Bucket>,
}

impl Meters {
    /// Nothing was counted yet.
    #[must_use]
    pub fn new(window: Window, window_of_changes: Window) -> Self {
        Self { table: Table::default(), window, window_of_changes, rates: HashMap::new(), buckets: HashMap::new() }
    }

    /// Takes other quotas. The counts stay, so that a change forgives nothing.
    pub fn set_table(&mut self, table: Table) {
        self.table = table;
    }

    /// Counts what a client did, and says how long it has to wait for that.
    pub fn record(&mut self, now: Monotonic, quota: Quota, user: &str, client_id: &str, amount: f64) -> Duration {
        let Some(limit) = self.table.of_client(quota, user, client_id) else { return Duration::ZERO };
        let key = (quota, limit.shared_by);
        if self.rates.len() >= METERS_MAX && !self.rates.contains_key(&key) {
            self.rates.retain(|_, budget| !budget.is_full(now));
        }
        let is_full = self.rates.len() >= METERS_MAX && !self.rates.contains_key(&key);
        // As in Kafka, where the sample that is being filled does not count yet.
        let span = self.window.full().saturating_sub(self.window.sample());
        let budget = self.rates.entry(if is_full { (quota, TOO_MANY) } else { key });
        let budget = budget.or_insert_with(|| Budget::full(now, span, limit.quota));
        let wait = budget.spend(now, span, limit.quota, amount);
        // The time that a request took is a guess on a busy machine. Kafka keeps nobody waiting for more than the time
        // of a sample, so that a client with look-ups of half a second never comes down to its quota.
        if quota == Quota::RequestPercentage { wait.min(self.window.full()) } else { wait }
    }

    /// The amount that a client may have in one second; `None` without a limit.
    #[must_use]
    pub fn each_second(&self, quota: Quota, user: &str, client_id: &str) -> Option<f64> {
        self.table.of_client(quota, user, client_id).map(|limit| limit.quota)
    }

    /// How long a client has to wait before it may change the cluster again. Only then may it
    /// [`Meters::take_mutations`].
    pub fn mutation_debt(&mut self, now: Monotonic, user: &str, client_id: &str) -> Duration {
        self.bucket(now, user, client_id, |bucket, span, quota| bucket.debt(now, span, quota))
    }

    /// Counts partitions that are made or deleted, and says how long the client has to wait for that.
    pub fn take_mutations(&mut self, now: Monotonic, user: &str, client_id: &str, partitions: f64) -> Duration {
        self.bucket(now, user, client_id, |bucket, span, quota| {
            bucket.debt(now, span, quota);
            bucket.take(partitions);
            bucket.debt(now, span, quota)
        })
    }

    fn bucket(
        &mut self,
        now: Monotonic,
        user: &str,
        client_id: &str,
        with: impl FnOnce(&mut Bucket, Duration, f64) -> Duration,
    ) -> Duration {
        let limit = self.table.of_client(Quota::ControllerMutationRate, user, client_id);
        let Some(Limit { quota, shared_by }) = limit else { return Duration::ZERO };
        if self.buckets.len() >= METERS_MAX && !self.buckets.contains_key(&shared_by) {
            self.buckets.retain(|_, bucket| !bucket.is_full(now));
        }
        let is_full = self.buckets.len() >= METERS_MAX && !self.buckets.contains_key(&shared_by);
        let bucket = self.buckets.entry(if is_full { TOO_MANY } else { shared_by });
        let span = self.window_of_changes.full();
        with(bucket.or_insert_with(|| Bucket::full(now, span, quota)), span, quota)
    }
}

#[cfg(test)]
mod tests {
    use super::{METERS_MAX, Meters};
    use crate::{Entity, EntityKind, Quota, Table, Window};
    use types::Monotonic;

    const WINDOW: Window = Window { samples: 11, sample_ms: 1_000 };

    fn meters(entity: &[(EntityKind, Option<&str>)]) -> Meters {
        let entity: Entity = entity.iter().map(|(kind, name)| (*kind, name.map(str::to_owned))).collect();
        let mut table = Table::default();
        table.set(&entity, "producer_byte_rate", 100.0);
        let mut meters = Meters::new(WINDOW, WINDOW);
        meters.set_table(table);
        meters
    }

    #[test]
    fn s47_many_client_ids_share_their_users_quota() {
        let mut meters = meters(&[(EntityKind::User, Some("ann"))]);
        let mut produce = |client: &str| meters.record(Monotonic(0), Quota::ProducerByteRate, "ann", client, 600.0);
        assert!(produce("one").is_zero());
        assert!(!produce("two").is_zero());
        assert!(meters.record(Monotonic(0), Quota::ProducerByteRate, "bob", "one", 6_000.0).is_zero());
    }

    /// Seen in Kafka 4.4.0: `producer_byte_rate=1000`, one request of 100,122 bytes, a throttle time of 90,122 ms.
    #[test]
    fn kafka_4_4_0_one_large_request_is_worth_minutes() {
        let mut meters = meters(&[(EntityKind::User, Some("ann"))]);
        let wait = meters.record(Monotonic(0), Quota::ProducerByteRate, "ann", "one", 10_012.2);
        assert_eq!(wait.as_millis(), 90_122);
    }

    #[test]
    fn s47_counts_have_a_bound_and_nobody_gets_around_it() {
        let mut meters = meters(&[(EntityKind::ClientId, None)]);
        let mut waits = 0;
        for client in 0..METERS_MAX + 10 {
            let wait = meters.record(Monotonic(0), Quota::ProducerByteRate, "ann", &client.to_string(), 600.0);
            waits += usize::from(!wait.is_zero());
        }
        assert_eq!((meters.rates.len(), waits), (METERS_MAX + 1, 9), "those who found no room share one count");
        meters.record(Monotonic(0).plus_millis(120_000), Quota::ProducerByteRate, "ann", "later", 1.0);
        assert_eq!(meters.rates.len(), 1, "what is long past is forgotten");
    }

    #[test]
    fn idle_mutation_buckets_make_room_for_new_clients() {
        let mut table = Table::default();
        table.set(&[(EntityKind::ClientId, None)].into_iter().collect(), "controller_mutation_rate", 1.0);
        let mut meters = Meters::new(WINDOW, WINDOW);
        meters.set_table(table);
        for client in 0..METERS_MAX {
            meters.take_mutations(Monotonic(0), "ann", &client.to_string(), 1.0);
        }
        let later = Monotonic(0).plus_millis(120_000);
        assert!(!meters.take_mutations(later, "ann", "busy", 100.0).is_zero());
        assert!(meters.mutation_debt(later, "ann", "quiet").is_zero(), "throttled for another client's mutations");
    }
}
