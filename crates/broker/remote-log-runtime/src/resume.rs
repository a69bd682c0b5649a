//! Restarts a leader's empty log after its records in tiered storage. Apache Kafka 4.4 instead deletes all remote
//! segments after a disk replacement.
//!
//! If `__remote_log_metadata` has lost records too, it may list segments that have since been deleted. The log then
//! resumes after the newest listed segment that still exists. But an object is also missing if the node is configured
//! with the wrong store, or while an operator copies the objects back. So a segment is given up only if the store
//! proves that the metadata is outdated, or if the operator has asked for the remote log's deletion.

use super::RemoteLogAuxState;
use crate::error::TieringError;
use crate::leader_tasks::TieringWorker;
use partition::partition::Partition;
use partition_log::ProducerStates;
use remote_log::layout::{SegmentDirectory, object_key};
use remote_storage::{RemoteSegmentRef, RemoteStorageError};
use std::sync::Arc;
use types::{Offset, TopicIdPartition, Uuid};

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
        key: TopicIdPartition,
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

    /// Returns the end of the newest remote segment that is not lost, with the log's state there. Returns `None` if the
    /// partition has no remote segments.
    async fn find_resume_point(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
    ) -> Result<Option<ResumePoint>, TieringError> {
        let segments = self.segments_newest_first(key);
        let Some(newest) = segments.first() else {
            return Ok(None);
        };

        for (position, source) in segments.iter().enumerate() {
            if let Some(state) = self.read_state_unless_lost(source, partition).await? {
                let end = source.segment.end_offset();
                let log_start = self.remote_logs.remote_log_start(key, end, &state.epochs);
                return Ok(Some(ResumePoint {
                    log_start,
                    end,
                    state,
                }));
            }

            let is_newest = position == 0;
            self.give_up_segment(source, partition, is_newest).await?;
        }

        // All segments are lost. The log still starts after them, so that their offsets are not reused.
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

    /// Accepts and logs the loss of a segment, or fails if the loss of the newest one is in doubt.
    async fn give_up_segment(
        &self,
        source: &RemoteSegmentRef,
        partition: &Partition,
        is_newest: bool,
    ) -> Result<(), TieringError> {
        // A segment is also missing if this node uses the wrong store. Give it up only if the store proves that the
        // metadata is outdated, or if the operator has asked for the deletion.
        if is_newest && !partition.should_delete_remote() {
            self.check_metadata_is_outdated(source).await?;
        }

        tracing::warn!(
            partition = %partition.tp, from = %source.segment.first_offset, end = %source.segment.end_offset(),
            "a remote segment no longer exists in the object store; its records are lost"
        );
        Ok(())
    }

    fn segments_newest_first(&self, key: TopicIdPartition) -> Vec<RemoteSegmentRef> {
        let cache = self.remote_logs.metadata_cache.lock();
        let Some((tp, log)) = cache.logs.get(&key) else {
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

    /// Reads the state at the end of a segment. Returns `None` if the store has none of the segment's objects, or if
    /// the segment is incomplete or corrupt and the operator has asked for the remote log's deletion.
    async fn read_state_unless_lost(
        &self,
        source: &RemoteSegmentRef,
        partition: &Partition,
    ) -> Result<Option<RemoteLogAuxState>, TieringError> {
        let error = match self.remote_logs.read_state_at_segment_end(source).await {
            Ok(state) => return Ok(Some(state)),
            Err(error) => error,
        };

        let is_given_up = partition.should_delete_remote();
        let is_lost = match error {
            RemoteStorageError::NotFound(_) | RemoteStorageError::Corrupt { .. } if is_given_up => {
                true
            }
            RemoteStorageError::NotFound(_) => {
                let remaining_keys = self.list_keys(&self.segment_prefix(source)).await?;
                remaining_keys.is_empty()
            }
            _ => false,
        };

        if is_lost { Ok(None) } else { Err(error.into()) }
    }

    async fn list_keys(&self, prefix: &str) -> Result<Vec<String>, TieringError> {
        let objects = self.remote_logs.store.list_prefix(prefix).await?;
        Ok(objects.into_iter().map(|(key, _)| key).collect())
    }

    /// Returns the part of the key that a segment's objects share.
    fn segment_prefix(&self, source: &RemoteSegmentRef) -> String {
        let prefix = &self.remote_logs.store.settings().prefix;
        object_key(prefix, &source.topic_partition, &source.segment, "")
    }

    /// Fails unless the store has a segment after `newest` that the metadata does not list.
    async fn check_metadata_is_outdated(
        &self,
        newest: &RemoteSegmentRef,
    ) -> Result<(), TieringError> {
        let tp = &newest.topic_partition;
        let prefix = &self.remote_logs.store.settings().prefix;
        let directory = format!("{prefix}{}", SegmentDirectory::for_uploads(tp).path);

        for key in self.list_keys(&directory).await? {
            let Some((first_offset, id)) = parse_segment_key(&key) else {
                continue;
            };

            let is_later = first_offset >= newest.segment.end_offset();
            if is_later && self.remote_logs.segment_state(tp, id).is_none() {
                return Ok(());
            }
        }

        let missing = self.segment_prefix(newest);
        Err(format!(
            "the object store lacks the last segment, {missing}*; check the rsm.config.* settings"
        )
        .into())
    }
}

/// Returns the first offset and the ID of the segment that an object belongs to. Its name is `OFFSET-ID.SUFFIX`.
fn parse_segment_key(key: &str) -> Option<(Offset, Uuid)> {
    let (_, name) = key.rsplit_once('/')?;
    let (stem, _) = name.split_once('.')?;
    let (first_offset, id) = stem.split_once('-')?;

    Some((Offset(first_offset.parse().ok()?), id.parse().ok()?))
}
