//! The transaction coordinator's metrics.

use super::coordinator::CoordinatorMetrics;
use super::{Counter, Gauge, LabeledGauge, write_sample};
use crate::catalog::MetricDefinition;

/// The transaction coordinator's metrics.
#[derive(Debug, Default)]
pub struct TransactionMetrics {
    /// Metrics of the coordinator's partitions.
    pub coordinator: CoordinatorMetrics,
    /// Transactional ids by state.
    pub ids: LabeledGauge,
    /// Transactions committed.
    pub commits: Counter,
    /// Transactions aborted.
    pub aborts: Counter,
    /// Transactions aborted because they timed out.
    pub timeouts: Counter,
    /// The age of the oldest transaction that has not completed, in milliseconds.
    pub oldest_age_ms: Gauge,
}

impl TransactionMetrics {
    /// Writes the metric defined by `row` to `out` if it is a transaction coordinator metric. Returns whether the
    /// metric was written.
    pub(super) fn render_metric(&self, out: &mut String, row: &MetricDefinition) -> bool {
        let label = row.label.unwrap_or_default();
        match row.name {
            "thalweg_transactional_ids" => self.ids.render(out, row.name, label),
            "thalweg_transactions_total" => {
                for (name, count) in [("commit", &self.commits), ("abort", &self.aborts)] {
                    write_sample(out, row.name, &format!("{label}=\"{name}\""), count.get());
                }
            }
            "thalweg_transaction_timeouts_total" => {
                write_sample(out, row.name, "", self.timeouts.get())
            }
            "thalweg_oldest_transaction_age_seconds" => {
                write_sample(out, row.name, "", self.oldest_age_ms.get() as f64 / 1e3)
            }
            _ => {
                return self.coordinator.render_metric(
                    out,
                    row,
                    "thalweg_transaction_coordinator_",
                );
            }
        }
        true
    }

    /// Sets every metric to a nonzero value, so that a test can check that it is rendered.
    #[cfg(test)]
    pub(super) fn set_all_nonzero(&self) {
        self.coordinator.set_all_nonzero();
        self.ids.set("Ongoing", 7);
        self.oldest_age_ms.set(7);
        [&self.commits, &self.aborts, &self.timeouts]
            .iter()
            .for_each(|counter| counter.add(7));
    }
}
