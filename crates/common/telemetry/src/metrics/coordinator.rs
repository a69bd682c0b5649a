//! Partition metrics common to all coordinators.

use crate::format::Series;
use crate::metrics::instruments::{Gauge, Histogram, LabeledGauge};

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
    /// Reads the metric `name`, if that is `prefix` followed by the name of one of this struct's metrics.
    pub(super) fn series(&self, name: &str, prefix: &str) -> Option<Vec<Series>> {
        let series = match name.strip_prefix(prefix)? {
            "partitions" => self.partitions.series("state"),
            "waiting_requests" => Series::single(self.waiting_requests.get()),
            "load_seconds" => Series::single(self.load_seconds.sample()),
            "append_seconds" => Series::single(self.append_seconds.sample()),
            "commit_seconds" => Series::single(self.commit_seconds.sample()),
            _ => return None,
        };
        Some(series)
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
