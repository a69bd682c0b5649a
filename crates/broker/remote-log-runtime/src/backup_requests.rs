//! Handles the requests that partition leaders receive during a cluster backup or restore. They create and sync files,
//! so they run on the tiered storage read thread rather than on an event loop.

use super::{PartitionKey, RemoteLogManager};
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
use remote_log::{RemoteSegment, SegmentState};
use remote_storage::{RemoteSegmentRef, RemoteStorageError};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{ApiError, ErrorCode, LeaderEpoch, Offset, Timestamp, Uuid};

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
        self.run_on_read_thread(async move {
            let results = request.partitions.iter().map(|requested| {
                remote_logs
                    .prepare_partition(&manager, requested)
                    .unwrap_or_else(|error| PreparedPartition {
                        error_code: error.code.code(),
                        error_message: Some(error.message),
                        ..PreparedPartition::default()
                    })
            });
            let response = PrepareBackupResponse {
                results: results.collect(),
                ..PrepareBackupResponse::default()
            };
            if request
                .partitions
                .iter()
                .any(|requested| requested.upload_offset >= 0)
            {
                remote_logs.upload_requested.notify_one();
            }
            Ok(response)
        })
        .await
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
        let (epoch, marker_epoch) = (
            LeaderEpoch(request.current_leader_epoch),
            LeaderEpoch(request.marker_epoch),
        );
        let remote_logs = Arc::clone(&self);
        self.run_on_read_thread(async move {
            if request.log_start_offset >= 0 {
                remote_logs
                    .start_restored_log(&manager, &partition, &request)
                    .await?;
            }
            partition.append_restored(
                epoch,
                &request.batches,
                manager.context.clock.wall_time(),
            )?;
            if marker_epoch.0 >= 0 {
                partition.abort_restored_transactions(
                    epoch,
                    marker_epoch,
                    Timestamp(request.marker_time),
                )?;
            }
            partition.restore_progress(epoch, marker_epoch)
        })
        .await
    }

    fn prepare_partition(
        &self,
        manager: &ReplicaManager,
        requested: &BackupPartition,
    ) -> Result<PreparedPartition<'static>, ApiError> {
        let key = (requested.topic_id, requested.partition_index);
        let partition = manager.partition_by_id(key.0, key.1)?;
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
        if partition.is_tiered() && uploaded_end_offset < requested.upload_offset {
            partition.roll_below(Offset(requested.upload_offset))?;
        }

        let (history, _) = partition.epoch_history();
        let offsets = Offset(log_start_offset)..partition.log_end();
        let truncated_segments = backup::truncated_segments(&segments.all, &history, offsets);

        let epochs = history.entries().iter().map(|(epoch, start)| EpochStart {
            leader_epoch: epoch.0,
            start_offset: start.0,
            ..EpochStart::default()
        });
        let directories = segments.adopted_directories.into_iter();
        let directories = directories.map(|directory| RemoteDirectory {
            prefix: directory.prefix.map(Into::into),
            path: directory.path.into(),
            is_read_only: directory.is_read_only,
            ..RemoteDirectory::default()
        });

        Ok(PreparedPartition {
            log_start_offset,
            high_watermark,
            uploaded_end_offset,
            local_bytes: i64::try_from(partition.size_bytes()).unwrap_or(i64::MAX),
            epochs: epochs.collect(),
            directories: directories.collect(),
            truncated_segments,
            ..PreparedPartition::default()
        })
    }

    fn summarize_segments(&self, key: PartitionKey) -> Result<SegmentSummary, ApiError> {
        let known = self.metadata_cache.lock();
        if !known.is_complete(key) {
            return Err(metadata_not_loaded());
        }
        let Some((tp, log)) = known.logs.get(&key) else {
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

    async fn start_restored_log(
        &self,
        manager: &ReplicaManager,
        partition: &Partition,
        request: &RestorePartitionRequest<'_>,
    ) -> Result<(), ApiError> {
        let mut state = None;
        if request.last_segment_id != Uuid::ZERO {
            let last = self.uploaded_segment(
                (request.topic_id, request.partition_index),
                request.last_segment_id,
            );
            let last = last.ok_or_else(metadata_not_loaded)?;
            let read = self
                .read_state_at_segment_end(&last)
                .await
                .map_err(|error| {
                    let is_permanent = matches!(error, RemoteStorageError::Corrupt { .. });
                    let code = if is_permanent {
                        ErrorCode::InvalidRecord
                    } else {
                        ErrorCode::KafkaStorageError
                    };
                    ApiError::new(code, error.to_string())
                })?;
            state = Some((last.segment.end_offset(), read));
        }
        let remote = state.as_ref().map(|(offset, read)| RemoteLogEnd {
            offset: *offset,
            epochs: &read.epochs,
            producers: &read.producers,
        });
        let (epoch, log_start) = (
            LeaderEpoch(request.current_leader_epoch),
            Offset(request.log_start_offset),
        );
        partition.start_restored_log(epoch, log_start, remote, || {
            checkpoint_recovery_point(manager, partition)
        })?;
        let flusher = &manager.log_dirs[partition.log_dir_index()].flusher;
        if log_start > Offset::ZERO && flusher.request_log_start_checkpoint().await != Ok(true) {
            return Err(ApiError::new(
                ErrorCode::KafkaStorageError,
                "failed to checkpoint the log start offset",
            ));
        }
        Ok(())
    }

    fn uploaded_segment(&self, key: PartitionKey, id: Uuid) -> Option<RemoteSegmentRef> {
        let known = self.metadata_cache.lock();
        let (tp, log) = known.logs.get(&key)?;
        let segment = log
            .get(id)
            .filter(|segment| segment.state == SegmentState::CopyFinished)?;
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
