//! Handles the requests that partition leaders receive during a cluster backup or restore. They create and sync files,
//! so they run on the tiered storage read thread rather than on an event loop.

use super::RemoteLogAuxState;
use crate::manager::RemoteLogManager;
use crate::partitions::partition_key;
use partition::ReplicaManager;
use partition::partition::{Isolation, Partition, RemoteLogEnd};
use partition::truncation::checkpoint_recovery_point;
use protocol::messages::prepare_backup_request::{BackupPartition, PrepareBackupRequest};
use protocol::messages::prepare_backup_response::{
    EpochStart, PrepareBackupResponse, PreparedPartition, RemoteDirectory,
};
use protocol::messages::restore_partition_request::RestorePartitionRequest;
use protocol::messages::restore_partition_response::RestorePartitionResponse;
use remote_log::layout::SegmentDirectory;
use remote_log::{LeaderEpochHistory, RemoteSegment, SegmentState};
use remote_storage::{RemoteSegmentRef, RemoteStorageError};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{ApiError, ErrorCode, LeaderEpoch, Offset, Timestamp, TopicIdPartition, Uuid};

/// What a backup needs to know about a partition's remote segments.
#[derive(Default)]
struct SegmentSummary {
    all: Vec<RemoteSegment>,
    /// The directories of the segments that came from another topic.
    adopted_directories: BTreeSet<SegmentDirectory>,
}

impl RemoteLogManager {
    /// Handles PrepareBackup: describes partitions, and starts the uploads that the backup needs.
    ///
    /// # Errors
    /// Fails if the request has too many partitions, or if too many tiered storage reads are pending.
    pub async fn prepare_backup(
        self: Arc<Self>,
        manager: Arc<ReplicaManager>,
        request: PrepareBackupRequest,
    ) -> Result<PrepareBackupResponse<'static>, ApiError> {
        if request.partitions.len() > backup_runtime::MAX_PARTITIONS_PER_REQUEST {
            return Err(ApiError::new(
                ErrorCode::InvalidRequest,
                "the request has too many partitions",
            ));
        }

        let remote_logs = Arc::clone(&self);
        let prepare =
            async move { Ok(remote_logs.prepare_partitions(&manager, &request.partitions)) };
        self.run_on_read_thread(prepare).await
    }

    /// Handles RestorePartition.
    ///
    /// # Errors
    /// Fails if this node does not lead a partition that is being restored, or if the disk or the store fails.
    pub async fn restore_partition(
        self: Arc<Self>,
        manager: Arc<ReplicaManager>,
        request: RestorePartitionRequest<'static>,
    ) -> Result<RestorePartitionResponse<'static>, ApiError> {
        let partition = manager.partition_by_id(request.topic_id, request.partition_index)?;
        let epoch = LeaderEpoch(request.current_leader_epoch);
        let marker_epoch = LeaderEpoch(request.marker_epoch);

        let remote_logs = Arc::clone(&self);
        self.run_on_read_thread(async move {
            let starts_log = request.log_start_offset >= 0;
            if starts_log {
                remote_logs
                    .start_restored_log(&manager, &partition, &request)
                    .await?;
            }

            let now = manager.context.clock.wall_time();
            partition.append_restored(epoch, &request.batches, now)?;

            let ends_log = marker_epoch.0 >= 0;
            if ends_log {
                let marker_time = Timestamp(request.marker_time);
                partition.abort_restored_transactions(epoch, marker_epoch, marker_time)?;
            }

            partition.restore_progress(epoch, marker_epoch)
        })
        .await
    }

    /// Prepares each of `partitions` for a backup, with one result for each. Starts the uploads that they wait for.
    fn prepare_partitions(
        &self,
        manager: &ReplicaManager,
        partitions: &[BackupPartition],
    ) -> PrepareBackupResponse<'static> {
        let mut results = Vec::with_capacity(partitions.len());
        for requested in partitions {
            let result = self.prepare_partition(manager, requested);
            results.push(result.unwrap_or_else(|error| PreparedPartition {
                error_code: error.code.code(),
                error_message: Some(error.message),
                ..PreparedPartition::default()
            }));
        }

        let awaits_uploads = partitions
            .iter()
            .any(|requested| requested.upload_offset >= 0);
        if awaits_uploads {
            self.upload_requested.notify_one();
        }

        PrepareBackupResponse {
            results,
            ..PrepareBackupResponse::default()
        }
    }

    /// Describes a partition's log, and rolls its active segment if the backup needs records from it uploaded.
    fn prepare_partition(
        &self,
        manager: &ReplicaManager,
        requested: &BackupPartition,
    ) -> Result<PreparedPartition<'static>, ApiError> {
        let key = partition_key(requested.topic_id, requested.partition_index);
        let partition = manager.partition_by_id(requested.topic_id, requested.partition_index)?;
        if partition.is_awaiting_remote_state() {
            self.upload_requested.notify_one();
        }

        // The segments are read before the log, so that a concurrent upload cannot look like a truncated segment.
        let segments = if partition.is_tiered() {
            self.summarize_segments(key)?
        } else {
            SegmentSummary::default()
        };
        let log_start_offset = partition.log_start_offset().0;
        let high_watermark = partition
            .latest_offset(LeaderEpoch::NONE, Isolation::ReadUncommitted)?
            .offset;

        self.update_partition(key, &partition);
        let uploaded_end_offset = partition.remote_end_offset().0.max(log_start_offset);
        // Only closed segments are uploaded.
        if partition.is_tiered() && uploaded_end_offset < requested.upload_offset {
            partition.roll_below(Offset(requested.upload_offset))?;
        }

        let (history, _) = partition.epoch_history();
        let offsets = Offset(log_start_offset)..partition.log_end();
        let truncated_segments = backup::truncated_segments(&segments.all, &history, offsets);

        Ok(PreparedPartition {
            log_start_offset,
            high_watermark,
            uploaded_end_offset,
            local_bytes: i64::try_from(partition.size_bytes()).unwrap_or(i64::MAX),
            epochs: to_epoch_starts(&history),
            directories: segments
                .adopted_directories
                .into_iter()
                .map(to_remote_directory)
                .collect(),
            truncated_segments,
            ..PreparedPartition::default()
        })
    }

    fn summarize_segments(&self, key: TopicIdPartition) -> Result<SegmentSummary, ApiError> {
        let cache = self.metadata_cache.lock();
        if !cache.is_complete(key) {
            return Err(metadata_not_loaded());
        }
        let Some((tp, log)) = cache.logs.get(&key) else {
            return Ok(SegmentSummary::default());
        };

        let adopted = log
            .segments()
            .filter(|segment| segment.custom_metadata.is_some());
        Ok(SegmentSummary {
            all: log.segments().cloned().collect(),
            adopted_directories: adopted
                .map(|segment| SegmentDirectory::of_segment(tp, segment))
                .collect(),
        })
    }

    /// Starts the log of a partition that is being restored, after its last remote segment if it has one.
    async fn start_restored_log(
        &self,
        manager: &ReplicaManager,
        partition: &Partition,
        request: &RestorePartitionRequest<'_>,
    ) -> Result<(), ApiError> {
        let last_segment = self.read_last_segment(request).await?;
        let remote_end = last_segment.as_ref().map(|(offset, state)| RemoteLogEnd {
            offset: *offset,
            epochs: &state.epochs,
            producers: &state.producers,
        });

        let epoch = LeaderEpoch(request.current_leader_epoch);
        let log_start = Offset(request.log_start_offset);
        partition.start_restored_log(epoch, log_start, remote_end, || {
            checkpoint_recovery_point(manager, partition)
        })?;

        // The local segments do not show the log start offset, so a restart needs the checkpoint.
        if log_start > Offset::ZERO {
            let flusher = &manager.log_dirs[partition.log_dir_index()].flusher;
            let is_checkpointed = flusher.request_log_start_checkpoint().await == Ok(true);
            if !is_checkpointed {
                return Err(ApiError::new(
                    ErrorCode::KafkaStorageError,
                    "failed to checkpoint the log start offset",
                ));
            }
        }
        Ok(())
    }

    /// Returns the end offset of the last remote segment that `request` names, and the log's state at that offset.
    /// Returns `None` if it names no segment.
    async fn read_last_segment(
        &self,
        request: &RestorePartitionRequest<'_>,
    ) -> Result<Option<(Offset, RemoteLogAuxState)>, ApiError> {
        if request.last_segment_id == Uuid::ZERO {
            return Ok(None);
        }

        let key = partition_key(request.topic_id, request.partition_index);
        let Some(source) = self.uploaded_segment(key, request.last_segment_id) else {
            return Err(metadata_not_loaded());
        };

        match self.read_state_at_segment_end(&source).await {
            Ok(state) => Ok(Some((source.segment.end_offset(), state))),
            Err(error) => {
                let is_permanent = matches!(error, RemoteStorageError::Corrupt { .. });
                let code = if is_permanent {
                    ErrorCode::InvalidRecord
                } else {
                    ErrorCode::KafkaStorageError
                };
                Err(ApiError::new(code, error.to_string()))
            }
        }
    }

    fn uploaded_segment(&self, key: TopicIdPartition, id: Uuid) -> Option<RemoteSegmentRef> {
        let cache = self.metadata_cache.lock();
        let (tp, log) = cache.logs.get(&key)?;
        let segment = log.get(id)?;
        if segment.state != SegmentState::CopyFinished {
            return None;
        }
        Some(RemoteSegmentRef {
            topic_partition: Arc::clone(tp),
            segment: Arc::new(segment.clone()),
        })
    }
}

fn metadata_not_loaded() -> ApiError {
    ApiError::new(
        ErrorCode::KafkaStorageError,
        "the partition's remote log metadata has not been loaded yet",
    )
}

fn to_epoch_starts(history: &LeaderEpochHistory) -> Vec<EpochStart> {
    let epochs = history.entries().iter().map(|(epoch, start)| EpochStart {
        leader_epoch: epoch.0,
        start_offset: start.0,
        ..EpochStart::default()
    });
    epochs.collect()
}

fn to_remote_directory(directory: SegmentDirectory) -> RemoteDirectory<'static> {
    RemoteDirectory {
        prefix: directory.prefix.map(Into::into),
        path: directory.path.into(),
        is_read_only: directory.is_read_only,
        ..RemoteDirectory::default()
    }
}
