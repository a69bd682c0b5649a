//! Metrics of replicas, leaders and controllers.

use super::{Counter, Gauge};

/// The state of a node's replicas, and of the cluster where the active controller is.
#[derive(Debug, Default)]
pub struct ReplicaMetrics {
    /// Partitions that this node leads.
    pub led: Gauge,
    /// Those of them that lack a replica in sync.
    pub under_replicated: Gauge,
    /// Those of them that take no acks=all.
    pub under_min_isr: Gauge,
    /// Records that the slowest follower lacks.
    pub lag_records: Gauge,
    /// Replicas that came into sync.
    pub expansions: Counter,
    /// Replicas that fell out of sync.
    pub shrinks: Counter,
    /// How often this node was made a leader.
    pub elections: Counter,
    /// 1 where the active controller is.
    pub active_controller: Gauge,
    /// Brokers that do not serve.
    pub fenced_brokers: Gauge,
    /// Partitions without a leader.
    pub offline_partitions: Gauge,
}

impl ReplicaMetrics {
    /// The value of one of these metrics, by its name.
    pub(super) fn value(&self, name: &str) -> Option<i64> {
        let counter = |counter: &Counter| i64::try_from(counter.get()).unwrap_or(i64::MAX);
        Some(match name {
            "thalweg_led_partitions" => self.led.get(),
            "thalweg_under_replicated_partitions" => self.under_replicated.get(),
            "thalweg_under_min_isr_partitions" => self.under_min_isr.get(),
            "thalweg_replica_lag_records" => self.lag_records.get(),
            "thalweg_isr_expansions_total" => counter(&self.expansions),
            "thalweg_isr_shrinks_total" => counter(&self.shrinks),
            "thalweg_elections_total" => counter(&self.elections),
            "thalweg_active_controller" => self.active_controller.get(),
            "thalweg_fenced_brokers" => self.fenced_brokers.get(),
            "thalweg_offline_partitions" => self.offline_partitions.get(),
            _ => return None,
        })
    }

    #[cfg(test)]
    pub(super) fn move_all(&self) {
        [&self.expansions, &self.shrinks, &self.elections].iter().for_each(|counter| counter.add(7));
        for gauge in [
            &self.led,
            &self.under_replicated,
            &self.under_min_isr,
            &self.lag_records,
            &self.active_controller,
            &self.fenced_brokers,
            &self.offline_partitions,
        ] {
            gauge.set(7);
        }
    }
}
