//! Restarts a leader's empty log after its records in tiered storage. Apache Kafka 4.4 instead deletes all remote
//! segments after a disk replacement.
//!
//! If `__remote_log_metadata` has lost records too, it may list segments that have since been deleted. The log then
//! resumes after the newest segment that still exists. A missing object may also mean that the node is configured with
//! the wrong store, so the segments are given up only if the store has other objects of the topic.

use super::{PartitionKey, RemoteLogAuxState};
use crate::error::TieringError;
use crate::leader_tasks::TieringWorker;
use partition::partition::Partition;
use partition_log::ProducerStates;
use remote_log::layout::object_key;
use remote_storage::{RemoteSegmentRef, RemoteStorageError};
use std::sync::Arc;
use types::Offset;

/// A `leader-epoch-checkpoint` without entries.
const NO_EPOCHS: &[u8] = b"0\n0\n";

/// Where and with which state a log resumes.
struct ResumePoint {
    log_start: Offset,
    end: Offset,
    state: RemoteLogAuxState,
}

impl TieringWorker {
    /// Ends the wait of a leader whose log is empty, once it knows which records are in tiered storage.
    pub(super) async fn restore_from_remote(
        &self,
        key: PartitionKey,
        partition: &Arc<Partition>,
    ) -> Result<(), TieringError> {
        // A log that resumed after an older segment would reuse the offsets of the later ones.
        self.topic
            .await_committed_events(&self.remote_logs, key)
            .await?;

        let is_undeleted = self.adopt_deleted_topic_segments(key, partition).await?;

        let Some(ResumePoint {
            log_start,
            end,
            state,
        }) = self.find_resume_point(key, partition).await?
        else {
            partition.on_remote_log_empty();
            return Ok(());
        };

        let now = self.replica_manager.context.clock.wall_time();
        partition
            .restore_from_remote(end, log_start, &state.epochs, &state.producers, now)
            .map_err(|error| error.to_string())?;
        partition::truncation::checkpoint_log_start(&self.replica_manager, partition)
            .map_err(|error| error.to_string())?;

        if is_undeleted {
            tracing::info!(partition = %partition.tp, %log_start, %end, "restored the deleted topic's records");
        } else {
            tracing::warn!(
                partition = %partition.tp, %log_start, %end,
                "the local log is empty; resuming it after the last offset in tiered storage. Records that were not \
                 uploaded are lost"
            );
        }
        Ok(())
    }

    /// Returns `None` if the partition has no remote segments.
    async fn find_resume_point(
        &self,
        key: PartitionKey,
        partition: &Partition,
    ) -> Result<Option<ResumePoint>, TieringError> {
        let segments = self.segments_newest_first(key);
        let Some(newest) = segments.first() else {
            return Ok(None);
        };

        for (position, source) in segments.iter().enumerate() {
            if let Some(state) = self.read_state_unless_deleted(source).await? {
                let end = source.segment.end_offset();
                let log_start = self.remote_logs.remote_log_start(key, end, &state.epochs);
                return Ok(Some(ResumePoint {
                    log_start,
                    end,
                    state,
                }));
            }

            let is_newest = position == 0;
            if is_newest && !partition.should_delete_remote() {
                self.check_store_has_topic(source).await?;
            }

            tracing::warn!(
                partition = %partition.tp, from = %source.segment.first_offset, end = %source.segment.end_offset(),
                "a remote segment no longer exists in the object store; its records are lost"
            );
        }

        let end = newest.segment.end_offset();
        let state = RemoteLogAuxState {
            epochs: NO_EPOCHS.into(),
            producers: ProducerStates::default().to_snapshot().into(),
        };
        Ok(Some(ResumePoint {
            log_start: end,
            end,
            state,
        }))
    }

    fn segments_newest_first(&self, key: PartitionKey) -> Vec<RemoteSegmentRef> {
        let known = self.remote_logs.metadata_cache.lock();
        let Some((tp, log)) = known.logs.get(&key) else {
            return Vec::new();
        };

        let segments = log.finished_newest_first().into_iter();
        segments
            .map(|segment| RemoteSegmentRef {
                topic_partition: Arc::clone(tp),
                segment: Arc::new(segment.clone()),
            })
            .collect()
    }

    /// Reads the state at the end of a segment. Returns `None` if the store has none of the segment's objects.
    async fn read_state_unless_deleted(
        &self,
        source: &RemoteSegmentRef,
    ) -> Result<Option<RemoteLogAuxState>, TieringError> {
        let error = match self.remote_logs.read_state_at_segment_end(source).await {
            Ok(state) => return Ok(Some(state)),
            Err(error) => error,
        };

        let is_deleted = matches!(error, RemoteStorageError::NotFound(_))
            && !self.has_objects(&self.segment_prefix(source)).await?;
        if is_deleted {
            Ok(None)
        } else {
            Err(error.to_string().into())
        }
    }

    async fn has_objects(&self, prefix: &str) -> Result<bool, TieringError> {
        let listed = self.remote_logs.store.list_prefix(prefix).await;
        let objects = listed.map_err(|error| error.to_string())?;
        Ok(!objects.is_empty())
    }

    /// Returns the part of the key that a segment's objects share.
    fn segment_prefix(&self, source: &RemoteSegmentRef) -> String {
        let prefix = &self.remote_logs.store.settings().prefix;
        object_key(prefix, &source.topic_partition, &source.segment, "")
    }

    /// Fails if the store has no object of a segment's topic.
    async fn check_store_has_topic(&self, source: &RemoteSegmentRef) -> Result<(), TieringError> {
        // Keys end in `TOPIC/PARTITION/SEGMENT`.
        let mut prefix = self.segment_prefix(source);
        if let Some((slash, _)) = prefix.rmatch_indices('/').nth(1) {
            prefix.truncate(slash + 1);
        }

        if self.has_objects(&prefix).await? {
            Ok(())
        } else {
            Err(format!(
                "the object store has nothing under {prefix}; check the rsm.config.* settings"
            )
            .into())
        }
    }
}
