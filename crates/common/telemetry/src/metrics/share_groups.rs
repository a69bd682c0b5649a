//! Share group metrics: the records that this node delivers to share consumers, and the state of the share coordinator.

use super::coordinator::CoordinatorMetrics;
use crate::format::Series;
use crate::metrics::instruments::{Counter, Gauge};

/// Metrics of share groups.
#[derive(Debug, Default)]
pub struct ShareMetrics {
    /// Metrics of the share coordinator's partitions.
    pub coordinator: CoordinatorMetrics,
    /// Share group members that fetch from this node.
    pub sessions: Gauge,
    /// Records delivered to members.
    pub deliveries: Counter,
    /// Records acknowledged by members.
    pub acknowledgements: Counter,
    /// Records whose acquisition lock expired.
    pub expired_locks: Counter,
    /// Share-partitions whose delivery state was rewound after a log truncation.
    pub rewinds: Counter,
    /// Records written to a dead-letter topic.
    pub dead_letters_written: Counter,
    /// Records whose write to a dead-letter topic failed and will be retried, once for each attempt.
    pub dead_letters_failed: Counter,
    /// Records that were deleted, or whose group gave up its dead-letter topic, before they could be written to it.
    pub dead_letters_lost: Counter,
}

impl ShareMetrics {
    /// Reads the metric `name`, if it is a share group metric.
    pub(super) fn series(&self, name: &str) -> Option<Vec<Series>> {
        let series = match name {
            "thalweg_share_sessions" => Series::single(self.sessions.get()),
            "thalweg_share_deliveries_total" => Series::single(self.deliveries.get()),
            "thalweg_share_acknowledgements_total" => Series::single(self.acknowledgements.get()),
            "thalweg_share_expired_locks_total" => Series::single(self.expired_locks.get()),
            "thalweg_share_partition_rewinds_total" => Series::single(self.rewinds.get()),
            "thalweg_share_dead_letters_total" => vec![
                Series::new(&[("outcome", &"written")], self.dead_letters_written.get()),
                Series::new(&[("outcome", &"failed")], self.dead_letters_failed.get()),
                Series::new(&[("outcome", &"lost")], self.dead_letters_lost.get()),
            ],
            _ => return self.coordinator.series(name, "thalweg_share_coordinator_"),
        };
        Some(series)
    }

    /// Sets every metric to a nonzero value, so that a test can check that it is rendered.
    #[cfg(test)]
    pub(super) fn set_all_nonzero(&self) {
        self.coordinator.set_all_nonzero();
        self.sessions.set(7);
        for counter in [
            &self.deliveries,
            &self.acknowledgements,
            &self.expired_locks,
            &self.rewinds,
            &self.dead_letters_written,
            &self.dead_letters_failed,
            &self.dead_letters_lost,
        ] {
            counter.add(7);
        }
    }
}
