//! Partition metrics common to all coordinators.

use super::{Gauge, Histogram, LabeledGauge, write_sample};
use crate::catalog::MetricDefinition;

/// Metrics of a coordinator's partitions.
#[derive(Debug, Default)]
pub struct CoordinatorMetrics {
    /// Partitions by state.
    pub partitions: LabeledGauge,
    /// Requests that are waiting for a response.
    pub waiting_requests: Gauge,
    /// Time to load a partition.
    pub load_seconds: Histogram,
    /// Time to append a batch.
    pub append_seconds: Histogram,
    /// Time from appending a batch until the responses that are waiting for that batch can be sent.
    pub commit_seconds: Histogram,
}

impl CoordinatorMetrics {
    /// Writes the metric defined by `row` to `out`, if its name is `prefix` followed by the name of one of this
    /// struct's metrics. Returns whether the metric was written.
    pub(super) fn render_metric(
        &self,
        out: &mut String,
        row: &MetricDefinition,
        prefix: &str,
    ) -> bool {
        match row.name.strip_prefix(prefix) {
            Some("partitions") => {
                self.partitions
                    .render(out, row.name, row.label.unwrap_or_default())
            }
            Some("waiting_requests") => {
                write_sample(out, row.name, "", self.waiting_requests.get())
            }
            Some("load_seconds") => self.load_seconds.render(out, row.name, ""),
            Some("append_seconds") => self.append_seconds.render(out, row.name, ""),
            Some("commit_seconds") => self.commit_seconds.render(out, row.name, ""),
            _ => return false,
        }
        true
    }

    /// Sets every metric to a nonzero value, so that a test can check that it is rendered.
    #[cfg(test)]
    pub(super) fn set_all_nonzero(&self) {
        self.partitions.set("active", 7);
        self.waiting_requests.set(7);
        for histogram in [
            &self.load_seconds,
            &self.append_seconds,
            &self.commit_seconds,
        ] {
            histogram.observe(std::time::Duration::from_millis(7));
        }
    }
}
