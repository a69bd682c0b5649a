//! Share group metrics: the records that this node delivers to share consumers, and the state of the share coordinator.

use super::coordinator::CoordinatorMetrics;
use super::{Counter, Gauge, write_sample};
use crate::catalog::MetricDefinition;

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
    /// Records that could not be written to their dead-letter topic.
    pub dead_letters_lost: Counter,
}

impl ShareMetrics {
    /// Writes the metric defined by `row` to `out` if it is a share group metric. Returns whether the metric was
    /// written.
    pub(super) fn render_metric(&self, out: &mut String, row: &MetricDefinition) -> bool {
        let label = row.label.unwrap_or_default();
        match row.name {
            "thalweg_share_sessions" => write_sample(out, row.name, "", self.sessions.get()),
            "thalweg_share_deliveries_total" => {
                write_sample(out, row.name, "", self.deliveries.get())
            }
            "thalweg_share_acknowledgements_total" => {
                write_sample(out, row.name, "", self.acknowledgements.get())
            }
            "thalweg_share_expired_locks_total" => {
                write_sample(out, row.name, "", self.expired_locks.get())
            }
            "thalweg_share_partition_rewinds_total" => {
                write_sample(out, row.name, "", self.rewinds.get())
            }
            "thalweg_share_dead_letters_total" => {
                for (name, count) in [
                    ("written", &self.dead_letters_written),
                    ("lost", &self.dead_letters_lost),
                ] {
                    write_sample(out, row.name, &format!("{label}=\"{name}\""), count.get());
                }
            }
            _ => {
                return self
                    .coordinator
                    .render_metric(out, row, "thalweg_share_coordinator_");
            }
        }
        true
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
            &self.dead_letters_lost,
        ] {
            counter.add(7);
        }
    }
}
