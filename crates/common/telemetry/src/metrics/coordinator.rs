//! Metrics that every coordinator has of its partitions.

use super::{Gauge, Gauges, Histogram, line};
use crate::catalog::MetricRow;

/// Metrics of a coordinator's partitions.
#[derive(Debug, Default)]
pub struct CoordinatorMetrics {
    /// Partitions by state.
    pub partitions: Gauges,
    /// Requests that are not answered yet.
    pub waiting_requests: Gauge,
    /// Time to load a partition.
    pub load_seconds: Histogram,
    /// Time to append a batch.
    pub append_seconds: Histogram,
    /// Time from a batch's append until its replies may leave.
    pub commit_seconds: Histogram,
}

impl CoordinatorMetrics {
    /// Writes a row of the catalog, if it is one of these under `prefix`. Whether it is.
    pub(super) fn render_row(&self, out: &mut String, row: &MetricRow, prefix: &str) -> bool {
        match row.name.strip_prefix(prefix) {
            Some("partitions") => self.partitions.render(out, row.name, row.label.unwrap_or_default()),
            Some("waiting_requests") => line(out, row.name, "", self.waiting_requests.get()),
            Some("load_seconds") => self.load_seconds.render(out, row.name, ""),
            Some("append_seconds") => self.append_seconds.render(out, row.name, ""),
            Some("commit_seconds") => self.commit_seconds.render(out, row.name, ""),
            _ => return false,
        }
        true
    }

    /// Moves each of them, so that a test sees it shown.
    #[cfg(test)]
    pub(super) fn move_all(&self) {
        self.partitions.set("active", 7);
        self.waiting_requests.set(7);
        for histogram in [&self.load_seconds, &self.append_seconds, &self.commit_seconds] {
            histogram.observe(std::time::Duration::from_millis(7));
        }
    }
}
