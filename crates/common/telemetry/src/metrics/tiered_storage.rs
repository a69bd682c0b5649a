//! Metrics of tiered storage.

use crate::metrics::instruments::{Counter, Gauge};

/// A node's tiered storage upload, deletion and read metrics.
#[derive(Debug, Default)]
pub struct TieredStorageMetrics {
    /// Segments uploaded.
    pub uploaded_segments: Counter,
    /// Bytes uploaded.
    pub uploaded_bytes: Counter,
    /// Remote segments deleted.
    pub deleted_segments: Counter,
    /// Uploads and deletions that failed and will be retried.
    pub upload_or_delete_failures: Counter,
    /// Bytes of batches read for consumers.
    pub read_bytes: Counter,
    /// Reads that failed.
    pub read_failures: Counter,
    /// Bytes in remote storage for the partitions that this node leads.
    pub bytes: Gauge,
    /// Bytes of closed segments not yet uploaded, for the partitions that this node leads.
    pub upload_lag_bytes: Gauge,
    /// 1 if the latest check of the object store failed, otherwise 0.
    pub store_check_failed: Gauge,
    /// Seconds since the time up to which the cluster is completely backed up.
    pub backup_age_seconds: Gauge,
    /// `thalweg.backup.interval.ms` in seconds.
    pub backup_interval_seconds: Gauge,
    /// Topics whose configs exclude records from the latest backup.
    pub backup_excluded_topics: Gauge,
}

impl TieredStorageMetrics {
    /// Returns the value of the metric `name`, or `None` if it is not a tiered storage metric.
    pub(crate) fn metric_value(&self, name: &str) -> Option<i64> {
        let counter = |counter: &Counter| i64::try_from(counter.get()).unwrap_or(i64::MAX);
        Some(match name {
            "thalweg_remote_copy_segments_total" => counter(&self.uploaded_segments),
            "thalweg_remote_copy_bytes_total" => counter(&self.uploaded_bytes),
            "thalweg_remote_delete_segments_total" => counter(&self.deleted_segments),
            "thalweg_remote_task_errors_total" => counter(&self.upload_or_delete_failures),
            "thalweg_remote_fetch_bytes_total" => counter(&self.read_bytes),
            "thalweg_remote_fetch_errors_total" => counter(&self.read_failures),
            "thalweg_remote_log_size_bytes" => self.bytes.get(),
            "thalweg_remote_copy_lag_bytes" => self.upload_lag_bytes.get(),
            "thalweg_remote_store_check_failed" => self.store_check_failed.get(),
            "thalweg_backup_age_seconds" => self.backup_age_seconds.get(),
            "thalweg_backup_interval_seconds" => self.backup_interval_seconds.get(),
            "thalweg_backup_excluded_topics" => self.backup_excluded_topics.get(),
            _ => return None,
        })
    }

    /// Sets every metric to a nonzero value, so that a test can check that it is rendered.
    #[cfg(test)]
    pub(crate) fn set_all_nonzero(&self) {
        let Self {
            uploaded_segments,
            uploaded_bytes,
            deleted_segments,
            upload_or_delete_failures,
            read_bytes,
            read_failures,
            ..
        } = self;
        for counter in [
            uploaded_segments,
            uploaded_bytes,
            deleted_segments,
            upload_or_delete_failures,
            read_bytes,
            read_failures,
        ] {
            counter.add(7);
        }
        self.bytes.set(7);
        self.upload_lag_bytes.set(7);
        self.store_check_failed.set(7);
        self.backup_age_seconds.set(7);
        self.backup_interval_seconds.set(7);
        self.backup_excluded_topics.set(7);
    }
}
