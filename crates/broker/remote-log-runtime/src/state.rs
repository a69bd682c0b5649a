//! Reads the leader epochs and producer state stored with a remote segment. A replica needs this state to start its log
//! at the end of that segment without replicating the earlier records.

use super::{PartitionKey, RemoteLogManager};
use bytes::Bytes;
use partition_log::ProducerStates;
use remote_log::layout::{INDEXES_SUFFIX, IndexKind, ObjectDecodeError, object_key};
use remote_log::{LeaderEpochHistory, RemoteLog, SegmentState, TopicIdPartition};
use remote_storage::{RemoteSegmentRef, RemoteStorageError};
use std::sync::Arc;
use types::{ApiError, ErrorCode, LeaderEpoch, Offset, Uuid};

/// The leader epoch history and producer state of a log as of the end of a remote segment.
pub struct RemoteLogAuxState {
    /// The contents of `leader-epoch-checkpoint`.
    pub epochs: Bytes,
    /// The producer state snapshot.
    pub producers: Bytes,
}

impl RemoteLogManager {
    /// Reads the state at the end of a remote segment.
    pub(super) async fn read_state_at_segment_end(
        &self,
        copied: &RemoteSegmentRef,
    ) -> Result<RemoteLogAuxState, RemoteStorageError> {
        let epochs = self.reader.read_index(copied, IndexKind::Epochs).await?;
        let producers = self.reader.read_index(copied, IndexKind::Producers).await?;
        // A log that is reset with malformed state would take its log directory offline.
        if LeaderEpochHistory::from_checkpoint(&epochs).is_none()
            || ProducerStates::from_snapshot(&producers).is_none()
        {
            let key = object_key(
                &self.store.settings().prefix,
                &copied.topic_partition,
                &copied.segment,
                INDEXES_SUFFIX,
            );
            let source = ObjectDecodeError::Chunk(
                "the leader epochs or the producer snapshot are malformed".to_owned(),
            );
            return Err(RemoteStorageError::Corrupt { key, source });
        }
        Ok(RemoteLogAuxState { epochs, producers })
    }

    /// Returns whether the metadata lists the segment as fully uploaded.
    pub(super) fn is_uploaded(&self, tp: &TopicIdPartition, id: Uuid) -> bool {
        self.segment_state(tp, id) == Some(SegmentState::CopyFinished)
    }

    /// Returns the state of a segment, or `None` if the metadata does not list it.
    pub(super) fn segment_state(&self, tp: &TopicIdPartition, id: Uuid) -> Option<SegmentState> {
        let known = self.metadata_cache.lock();
        known
            .logs
            .get(&(tp.topic_id, tp.partition))
            .and_then(|(_, log)| log.get(id))
            .map(|segment| segment.state)
    }

    /// Returns the fully uploaded segments that contain `offset`, from any leader, each with the epoch of its last
    /// record. The latest epoch comes first.
    pub fn segments_containing(
        &self,
        key: PartitionKey,
        offset: Offset,
    ) -> Vec<(RemoteSegmentRef, LeaderEpoch)> {
        let known = self.metadata_cache.lock();
        let Some((tp, log)) = known.logs.get(&key) else {
            return Vec::new();
        };
        let holding = log.segments_containing(offset).filter_map(|segment| {
            let epochs = LeaderEpochHistory::new(segment.epochs.clone());
            let epoch = epochs.epoch_for_offset(segment.last_offset)?;
            Some((
                RemoteSegmentRef {
                    topic_partition: Arc::clone(tp),
                    segment: Arc::new(segment.clone()),
                },
                epoch,
            ))
        });
        let mut found: Vec<_> = holding.collect();
        found
            .sort_by_key(|(copied, epoch)| std::cmp::Reverse((*epoch, copied.segment.last_offset)));
        found
    }

    /// Reads the leader epochs and producer state as of the end of a remote segment. The read runs on the tiered
    /// storage read thread, and waits while too many others are in progress.
    pub async fn fetch_state(
        self: &Arc<Self>,
        copied: RemoteSegmentRef,
    ) -> Result<RemoteLogAuxState, ApiError> {
        let permit = Arc::clone(&self.state_download_permits)
            .acquire_owned()
            .await;
        let permit = permit.expect("the semaphore is never closed");

        let remote_logs = Arc::clone(self);
        self.run_on_read_thread(async move {
            let state = remote_logs.read_state_at_segment_end(&copied).await;
            // The read holds the permit, because it continues if the caller stops waiting.
            drop(permit);
            state.map_err(|error| ApiError::new(ErrorCode::KafkaStorageError, error.to_string()))
        })
        .await
    }

    pub(super) async fn run_on_read_thread<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, ApiError>> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.spawn_read_task(work)?.await.map_err(|_| {
            ApiError::new(
                ErrorCode::UnknownServerError,
                "internal error: the tiered storage read task panicked or was canceled",
            )
        })?
    }

    /// Returns the log start offset for a replica whose records before `end` exist only in tiered storage. `epochs` is
    /// the replica's leader epoch checkpoint, which determines the remote segments that belong to its log.
    pub(super) fn remote_log_start(&self, key: PartitionKey, end: Offset, epochs: &[u8]) -> Offset {
        let history = LeaderEpochHistory::from_checkpoint(epochs)
            .expect("the epochs should be validated when read");
        let known = self.metadata_cache.lock();
        let none = RemoteLog::default();
        let log = known.logs.get(&key).map_or(&none, |(_, log)| log);
        log.readable_start_offset(Offset::ZERO, end, &history)
    }
}
