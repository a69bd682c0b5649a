//! Reopens suspended logs from disk. `partition::suspension` explains when a log is suspended.

use crate::partition::Partition;
use crate::{PartitionRegistry, ReplicaManager};
use partition_log::LogError;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use types::{MonotonicTime, Uuid};

impl ReplicaManager {
    /// Reopens the suspended logs whose backoff has passed. Blocks on the disk. Call this several times per second; it
    /// returns immediately if no log is suspended.
    pub fn reopen_suspended_logs(&self, now: MonotonicTime) {
        let registry = &self.partitions;

        let mut has_suspended_logs = false;
        for dir in &registry.dir_contexts {
            has_suspended_logs |= dir.has_suspended_logs.swap(false, Ordering::AcqRel);
        }
        if !has_suspended_logs {
            return;
        }

        let mut changed_topics = Vec::new();
        for (key, partition) in registry.all_with_keys() {
            if partition.is_due_for_reopen(now) {
                registry.reopen(key, &partition);
                changed_topics.push(key.0);
            }
            if partition.is_suspended() {
                partition.request_reopen();
            }
        }

        // The replica fetchers and the coordinators must look at these partitions again.
        if !changed_topics.is_empty() {
            self.context.quorum.republish_topics(changed_topics);
        }
    }
}

impl PartitionRegistry {
    /// Returns the partitions whose logs wait to be reopened.
    pub(crate) fn suspended_partitions(&self) -> Vec<Arc<Partition>> {
        let mut partitions = self.all();
        partitions.retain(|partition| partition.is_suspended());
        partitions
    }

    fn reopen(&self, key: (Uuid, i32), partition: &Arc<Partition>) {
        // A topic that is deleted and created again meanwhile would have its directory at the same path.
        let _not_applying = self.strays.metadata_lock.lock();
        let handle = &self.dirs[partition.log_dir_index()];
        if !partition.is_suspended() || handle.is_offline() {
            return;
        }

        match partition.reopen_log() {
            Ok(()) => {
                tracing::warn!(partition = %partition.tp, "reopened the log from disk");
                self.report_missing_segments(key, partition);
            }
            // The cleaner or a delayed deletion may have removed a temporary file during recovery.
            Err(LogError::Disk(error)) if error.is_not_found() => {
                tracing::error!(partition = %partition.tp, %error, "failed to reopen the log; retrying");
            }
            Err(LogError::Disk(error)) => handle.report_failure(&error),
            Err(error) => {
                tracing::error!(partition = %partition.tp, %error, "failed to open the log");
                self.close_damaged_log(key, partition, error);
            }
        }
    }
}
