//! Reads the leader epochs and producer state stored with a remote segment. A replica needs this state to start its log
//! at the end of that segment without replicating the earlier records.

use crate::manager::RemoteLogManager;
use bytes::Bytes;
use partition_log::ProducerStates;
use remote_log::layout::{INDEXES_SUFFIX, IndexKind, ObjectDecodeError, object_key};
use remote_log::{LeaderEpochHistory, RemoteLog, RemoteTopicPartition, SegmentState};
use remote_storage::{RemoteSegmentRef, RemoteStorageError};
use std::cmp::Reverse;
use std::sync::Arc;
use types::{ApiError, ErrorCode, LeaderEpoch, Offset, TopicIdPartition, Uuid};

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
        source: &RemoteSegmentRef,
    ) -> Result<RemoteLogAuxState, RemoteStorageError> {
        let epochs = self.reader.read_index(source, IndexKind::Epochs).await?;
        let producers = self.reader.read_index(source, IndexKind::Producers).await?;

        // A log that is reset with malformed state would take its log directory offline.
        let is_well_formed = LeaderEpochHistory::from_checkpoint(&epochs).is_some()
            && ProducerStates::from_snapshot(&producers).is_some();
        if !is_well_formed {
            let prefix = &self.store.settings().prefix;
            let key = object_key(
                prefix,
                &source.topic_partition,
                &source.segment,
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
    pub(super) fn is_uploaded(&self, tp: &RemoteTopicPartition, id: Uuid) -> bool {
        self.segment_state(tp, id) == Some(SegmentState::CopyFinished)
    }

    /// Returns the state of a segment, or `None` if the metadata does not list it.
    pub(super) fn segment_state(
        &self,
        tp: &RemoteTopicPartition,
        id: Uuid,
    ) -> Option<SegmentState> {
        let cache = self.metadata_cache.lock();
        cache.segment(tp.key(), id).map(|segment| segment.state)
    }

    /// Returns the fully uploaded segments that contain `offset`, from any leader, each with the epoch of its last
    /// record. The latest epoch comes first.
    pub fn segments_containing(
        &self,
        key: TopicIdPartition,
        offset: Offset,
    ) -> Vec<(RemoteSegmentRef, LeaderEpoch)> {
        let cache = self.metadata_cache.lock();
        let Some((tp, log)) = cache.logs.get(&key) else {
            return Vec::new();
        };

        let mut segments = Vec::new();
        for segment in log.segments_containing(offset) {
            let epochs = LeaderEpochHistory::new(segment.epochs.clone());
            let Some(last_epoch) = epochs.epoch_for_offset(segment.last_offset) else {
                continue;
            };

            let source = RemoteSegmentRef {
                topic_partition: Arc::clone(tp),
                segment: Arc::new(segment.clone()),
            };
            segments.push((source, last_epoch));
        }

        segments
            .sort_by_key(|(source, last_epoch)| Reverse((*last_epoch, source.segment.last_offset)));
        segments
    }

    /// Reads the leader epochs and producer state as of the end of a remote segment. The read runs on the tiered
    /// storage read thread, and waits while too many others are in progress.
    pub async fn fetch_state(
        self: &Arc<Self>,
        source: RemoteSegmentRef,
    ) -> Result<RemoteLogAuxState, ApiError> {
        let permit = Arc::clone(&self.state_download_permits)
            .acquire_owned()
            .await;
        let permit = permit.expect("the semaphore is never closed");

        let remote_logs = Arc::clone(self);
        self.run_on_read_thread(async move {
            let state = remote_logs.read_state_at_segment_end(&source).await;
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
    pub(super) fn remote_log_start(
        &self,
        key: TopicIdPartition,
        end: Offset,
        epochs: &[u8],
    ) -> Offset {
        let history = LeaderEpochHistory::from_checkpoint(epochs)
            .expect("the epochs should be validated when read");

        let cache = self.metadata_cache.lock();
        let empty_log = RemoteLog::default();
        let log = cache.log(key).unwrap_or(&empty_log);
        log.readable_start_offset(Offset::ZERO, end, &history)
    }
}
