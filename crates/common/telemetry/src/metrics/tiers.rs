//! Metrics of tiered storage.

use super::{Counter, Gauge};

/// A node's tiered storage upload, deletion and read metrics.
#[derive(Debug, Default)]
pub struct TieredStorageMetrics {
    /// Segments uploaded.
    pub copied_segments: Counter,
    /// Bytes uploaded.
    pub copied_bytes: Counter,
    /// Remote segments deleted.
    pub deleted_segments: Counter,
    /// Uploads and deletions that failed and will be retried.
    pub failures: Counter,
    /// Bytes of batches read for consumers.
    pub read_bytes: Counter,
    /// Reads that failed.
    pub read_failures: Counter,
    /// Bytes in remote storage for the partitions that this node leads.
    pub bytes: Gauge,
    /// Bytes of closed segments not yet uploaded, for the partitions that this node leads.
    pub waiting_bytes: Gauge,
}

impl TieredStorageMetrics {
    /// Returns the value of the metric `name`, if it is one of these.
    pub(crate) fn value(&self, name: &str) -> Option<i64> {
        let counter = |counter: &Counter| i64::try_from(counter.get()).unwrap_or(i64::MAX);
        Some(match name {
            "thalweg_tier_copied_segments_total" => counter(&self.copied_segments),
            "thalweg_tier_copied_bytes_total" => counter(&self.copied_bytes),
            "thalweg_tier_deleted_segments_total" => counter(&self.deleted_segments),
            "thalweg_tier_failures_total" => counter(&self.failures),
            "thalweg_tier_read_bytes_total" => counter(&self.read_bytes),
            "thalweg_tier_read_failures_total" => counter(&self.read_failures),
            "thalweg_tier_size_bytes" => self.bytes.get(),
            "thalweg_tier_waiting_bytes" => self.waiting_bytes.get(),
            _ => return None,
        })
    }

    /// Sets every metric to a nonzero value, so that a test can check that it is rendered.
    #[cfg(test)]
    pub(crate) fn move_all(&self) {
        let Self { copied_segments, copied_bytes, deleted_segments, failures, read_bytes, read_failures, .. } = self;
        for counter in [copied_segments, copied_bytes, deleted_segments, failures, read_bytes, read_failures] {
            counter.add(7);
        }
        self.bytes.set(7);
        self.waiting_bytes.set(7);
    }
}
