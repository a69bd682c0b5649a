//! The transaction coordinator's metrics.

use super::coordinator::CoordinatorMetrics;
use crate::format::Series;
use crate::metrics::instruments::{Counter, Gauge, LabeledGauge};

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
    /// Reads the metric `name`, if it is a transaction coordinator metric.
    pub(super) fn series(&self, name: &str) -> Option<Vec<Series>> {
        let series = match name {
            "thalweg_transactional_ids" => self.ids.series("state"),
            "thalweg_transactions_total" => vec![
                Series::new(&[("outcome", &"commit")], self.commits.get()),
                Series::new(&[("outcome", &"abort")], self.aborts.get()),
            ],
            "thalweg_transaction_timeouts_total" => Series::single(self.timeouts.get()),
            "thalweg_oldest_transaction_age_seconds" => {
                Series::single(self.oldest_age_ms.get() as f64 / 1e3)
            }
            _ => {
                return self
                    .coordinator
                    .series(name, "thalweg_transaction_coordinator_");
            }
        };
        Some(series)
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
