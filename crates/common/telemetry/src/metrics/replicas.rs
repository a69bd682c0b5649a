//! Metrics of replicas, leaders and controllers.

use crate::metrics::instruments::{Counter, Gauge};

/// Metrics of this node's replicas and, on the active controller, of the cluster.
#[derive(Debug, Default)]
pub struct ReplicaMetrics {
    /// Partitions that this node leads.
    pub leader_count: Gauge,
    /// Under-replicated partitions that this node leads.
    pub under_replicated_partitions: Gauge,
    /// Partitions that this node leads and that are below min ISR, so they reject `acks=all`.
    pub under_min_isr_partitions: Gauge,
    /// Lag of the slowest follower, in records.
    pub lag_records: Gauge,
    /// Replicas that are corrupt, failed to open or are being rebuilt.
    pub damaged_replicas: Gauge,
    /// Corrupt batches found.
    pub corruptions: Counter,
    /// Batches patched and replicas rebuilt.
    pub repairs: Counter,
    /// Bytes verified by the scrub.
    pub scrubbed_bytes: Counter,
    /// Completed scrubs of all logs.
    pub scrub_passes: Counter,
    /// I/O errors of the scrub.
    pub scrub_errors: Counter,
    /// Leaders elected automatically by comparing logs.
    pub unclean_recoveries: Counter,
    /// Replicas added to an ISR.
    pub isr_expansions: Counter,
    /// Replicas removed from an ISR.
    pub isr_shrinks: Counter,
    /// Number of times this node became a partition leader.
    pub leader_elections: Counter,
    /// 1 if this node is the active controller.
    pub active_controller: Gauge,
    /// Fenced brokers.
    pub fenced_brokers: Gauge,
    /// Partitions without a leader.
    pub offline_partitions: Gauge,
    /// Plans that automatic balancing has computed.
    pub balancer_plans: Counter,
    /// Reassignments that automatic balancing has started.
    pub balancer_moves_started: Counter,
    /// Reassignments of automatic balancing that have completed.
    pub balancer_moves_completed: Counter,
    /// Reassignments of automatic balancing that are planned or in progress.
    pub balancer_pending_moves: Gauge,
    /// 1 if automatic balancing is paused.
    pub balancer_paused: Gauge,
}

impl ReplicaMetrics {
    /// Returns the value of the metric `name`, or `None` if it is not one of the metrics in this struct.
    pub(super) fn metric_value(&self, name: &str) -> Option<i64> {
        let counter = |counter: &Counter| i64::try_from(counter.get()).unwrap_or(i64::MAX);
        Some(match name {
            "thalweg_leader_partitions" => self.leader_count.get(),
            "thalweg_under_replicated_partitions" => self.under_replicated_partitions.get(),
            "thalweg_under_min_isr_partitions" => self.under_min_isr_partitions.get(),
            "thalweg_replica_lag_records" => self.lag_records.get(),
            "thalweg_damaged_replicas" => self.damaged_replicas.get(),
            "thalweg_log_corruptions_total" => counter(&self.corruptions),
            "thalweg_replica_repairs_total" => counter(&self.repairs),
            "thalweg_scrub_bytes_total" => counter(&self.scrubbed_bytes),
            "thalweg_scrub_passes_total" => counter(&self.scrub_passes),
            "thalweg_scrub_errors_total" => counter(&self.scrub_errors),
            "thalweg_unclean_recoveries_total" => counter(&self.unclean_recoveries),
            "thalweg_isr_expansions_total" => counter(&self.isr_expansions),
            "thalweg_isr_shrinks_total" => counter(&self.isr_shrinks),
            "thalweg_elections_total" => counter(&self.leader_elections),
            "thalweg_active_controller" => self.active_controller.get(),
            "thalweg_fenced_brokers" => self.fenced_brokers.get(),
            "thalweg_offline_partitions" => self.offline_partitions.get(),
            "thalweg_balancer_plans_total" => counter(&self.balancer_plans),
            "thalweg_balancer_moves_started_total" => counter(&self.balancer_moves_started),
            "thalweg_balancer_moves_completed_total" => counter(&self.balancer_moves_completed),
            "thalweg_balancer_pending_moves" => self.balancer_pending_moves.get(),
            "thalweg_balancer_paused" => self.balancer_paused.get(),
            _ => return None,
        })
    }

    #[cfg(test)]
    pub(super) fn set_all_nonzero(&self) {
        [&self.corruptions, &self.repairs, &self.unclean_recoveries]
            .iter()
            .for_each(|counter| counter.add(7));
        [&self.scrubbed_bytes, &self.scrub_passes, &self.scrub_errors]
            .iter()
            .for_each(|counter| counter.add(7));
        self.damaged_replicas.set(7);
        [
            &self.isr_expansions,
            &self.isr_shrinks,
            &self.leader_elections,
        ]
        .iter()
        .for_each(|counter| counter.add(7));
        for counter in [
            &self.balancer_plans,
            &self.balancer_moves_started,
            &self.balancer_moves_completed,
        ] {
            counter.add(7);
        }
        for gauge in [
            &self.balancer_pending_moves,
            &self.balancer_paused,
            &self.leader_count,
            &self.under_replicated_partitions,
            &self.under_min_isr_partitions,
            &self.lag_records,
            &self.active_controller,
            &self.fenced_brokers,
            &self.offline_partitions,
        ] {
            gauge.set(7);
        }
    }
}
