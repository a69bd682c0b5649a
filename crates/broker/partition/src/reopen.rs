//! Reopens suspended logs from disk. `partition::suspension` explains when a log is suspended.

use crate::partition::Partition;
use crate::{PartitionRegistry, ReplicaManager};
use log_dirs::LogDirHandle;
use partition_log::{DiskError, LogError};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use types::{MonotonicTime, TopicIdPartition};

impl ReplicaManager {
    /// Reopens the suspended logs whose backoff has passed. Blocks on the disk. Call this several times per second; it
    /// returns immediately if no log is suspended.
    pub fn reopen_suspended_logs(&self, now: MonotonicTime) {
        let registry = &self.partitions;

        let mut has_suspended_logs = false;
        for dir in &registry.dir_contexts {
            let was_requested = dir.has_suspended_logs.swap(false, Ordering::AcqRel);
            has_suspended_logs |= was_requested;
        }
        if !has_suspended_logs {
            return;
        }

        let mut changed_topics = Vec::new();
        for (key, partition) in registry.all_with_keys() {
            if partition.is_due_for_reopen(now) {
                registry.reopen(key, &partition);
                changed_topics.push(key.topic_id);
            }
            // The flags were cleared above, so a log that is still suspended must ask for the next check.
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

    /// Recovers a suspended log from disk. A disk failure takes its log directory offline, and damage closes the log.
    fn reopen(&self, key: TopicIdPartition, partition: &Arc<Partition>) {
        // A topic that is deleted and created again meanwhile would have its directory at the same path.
        let _not_applying = self.strays.metadata_lock.lock();
        let handle = &self.dirs[partition.log_dir_index()];
        if !partition.is_suspended() || handle.is_offline() {
            return;
        }

        let has_dir = ensure_partition_dir(handle, partition);
        if handle.mark_offline_on_disk_error(has_dir).is_err() {
            return;
        }

        // The cleaner or a delayed deletion may have removed a temporary file during recovery.
        let is_temporary = |error: &DiskError| error.is_not_found() || error.is_resource_shortage();

        match partition.reopen_log() {
            Ok(()) => {
                tracing::warn!(partition = %partition.tp, "reopened the log from disk");
                self.report_missing_segments(key, partition);
            }
            Err(LogError::Disk(error)) if is_temporary(&error) && !partition.is_log_offline() => {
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

/// Creates a partition's directory if it has vanished. It is then opened as an empty one, which reveals the loss of its
/// records. Fails if the log directory itself is gone.
fn ensure_partition_dir(handle: &LogDirHandle, partition: &Partition) -> Result<(), DiskError> {
    handle.dir.check_exists()?;

    let path = handle.dir.partition_dir(&partition.tp).path();
    handle
        .dir
        .disk()
        .create_dir(&path)
        .map_err(DiskError::context("create", &path))
}
