//! Determines which leaders on this node cannot serve their tiered records, for `thalweg cluster health`.

use crate::manager::{OUTDATED_METADATA, RemoteLogManager};
use crate::partitions::tiered_partitions;
use crate::problems::ReadFailure;
use partition::ReplicaManager;
use partition::partition::Partition;
use protocol::replica_status::{ReplicaCondition, ReplicaStatus};
use remote_storage::{RemoteSegmentRef, RemoteStorageError};
use std::collections::BTreeMap;
use tokio::time::Instant;
use types::{ApiError, ErrorCode, TopicIdPartition, TopicPartition};

impl RemoteLogManager {
    /// Records the result of reading a remote segment for a client, and converts its error for that client.
    pub(super) fn observe_read<T>(
        &self,
        source: &RemoteSegmentRef,
        result: Result<T, RemoteStorageError>,
    ) -> Result<T, ApiError> {
        let key = source.topic_partition.key();
        let segment_id = source.segment.id;
        let mut failures = self.read_failures.lock();

        match result {
            Ok(read) => {
                let has_recovered = failures
                    .get(&key)
                    .is_some_and(|failure| failure.segment_id == segment_id);
                if has_recovered {
                    failures.remove(&key);
                }
                Ok(read)
            }
            Err(error) => {
                let failure = ReadFailure {
                    segment_id,
                    time: Instant::now(),
                    error: error.to_string(),
                };
                failures.retain(|_, failure| failure.is_recent());
                failures.insert(key, failure);
                self.check_requested.notify_one();

                let reason = format!("failed to read from tiered storage: {error}");
                Err(ApiError::new(ErrorCode::KafkaStorageError, reason))
            }
        }
    }

    /// Returns the status of each leader on this node that has a problem with tiered storage. Takes time proportional
    /// to the number of tiered partitions.
    pub fn leader_statuses(
        &self,
        manager: &ReplicaManager,
    ) -> BTreeMap<TopicPartition, ReplicaStatus> {
        let mut statuses = BTreeMap::new();
        for (key, partition) in tiered_partitions(manager) {
            if partition.is_leader()
                && let Some(status) = self.leader_status(key, &partition)
            {
                statuses.insert(partition.tp.clone(), status);
            }
        }
        statuses
    }

    /// Returns a leader's most serious problem with tiered storage, if it has one.
    fn leader_status(&self, key: TopicIdPartition, partition: &Partition) -> Option<ReplicaStatus> {
        let is_outdated = self.is_metadata_outdated();

        if partition.is_awaiting_remote_state() {
            let detail = if is_outdated {
                OUTDATED_METADATA.to_owned()
            } else {
                self.store_error().unwrap_or_default()
            };
            return Some(ReplicaStatus {
                detail,
                ..ReplicaStatus::new(ReplicaCondition::AwaitingRemoteLog)
            });
        }

        if let Some(status) = self.read_problem(key, partition) {
            return Some(status);
        }

        if is_outdated {
            return Some(ReplicaStatus::new(ReplicaCondition::OutdatedRemoteMetadata));
        }
        None
    }

    /// Returns why a leader may be unable to read the records that it has only in tiered storage.
    fn read_problem(&self, key: TopicIdPartition, partition: &Partition) -> Option<ReplicaStatus> {
        if !partition.is_tiered() || !partition.has_remote_only_records() {
            return None;
        }

        if !self.metadata_cache.lock().is_complete(key) {
            return Some(ReplicaStatus::new(ReplicaCondition::LoadingRemoteMetadata));
        }

        if partition.has_remote_gap() {
            return Some(ReplicaStatus::new(ReplicaCondition::MissingRemoteMetadata));
        }

        if let Some(failure) = self.read_failures.lock().get(&key)
            && failure.is_recent()
        {
            return Some(ReplicaStatus {
                detail: failure.error.clone(),
                ..ReplicaStatus::new(ReplicaCondition::RemoteReadFailed)
            });
        }

        let store_error = self.store_access_error()?;
        Some(ReplicaStatus {
            detail: store_error,
            ..ReplicaStatus::new(ReplicaCondition::StoreFailing)
        })
    }
}
