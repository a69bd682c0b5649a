//! Restores deleted topics from tiered storage.
//! A deleted topic's remote segments are retained for `thalweg.remote.log.deleted.topic.retention.ms`, and the remote
//! log metadata keeps the topic's definition. A restored topic is a new topic whose configs name the deleted one.
//! Each partition of the restored topic stays offline until its leader has adopted the old segments. The leader first
//! records each segment under the new topic, reusing the same objects, and then removes the segment from the old topic.
//! If the leader crashes between the two steps, the segment belongs to both topics until the next leader completes the
//! transfer.

use super::leader_tasks::TieringWorker;
use crate::error::TieringError;
use config::RestoreSource;
use partition::partition::Partition;
use remote_log::layout::{custom_metadata_of_transfer, custom_metadata_referencing};
use remote_log::{
    DeletionState, RemoteLogMetadataEvent, RemoteSegment, RemoteTopicPartition, SegmentState,
    TopicDefinition,
};
use std::sync::Arc;
use types::{TopicIdPartition, Uuid};

const TOPIC_RESOURCE_TYPE: i8 = 2;

impl TieringWorker {
    /// If this partition's topic was created to restore a deleted topic, transfers the deleted topic's remote segments
    /// to this partition. Returns false for any other topic.
    pub(super) async fn adopt_deleted_topic_segments(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
    ) -> Result<bool, TieringError> {
        let Some(origin) = partition.restore_source() else {
            return Ok(false);
        };

        // A segment that is not adopted now is deleted with the old topic.
        let old_key = TopicIdPartition {
            topic_id: origin,
            ..key
        };
        self.topic
            .await_committed_events(&self.remote_logs, old_key)
            .await?;

        let (old_tp, segments) = {
            let cache = self.remote_logs.metadata_cache.lock();
            let Some((tp, log)) = cache.logs.get(&old_key) else {
                return Ok(true);
            };
            (Arc::clone(tp), log.segments().cloned().collect())
        };
        if *old_tp.topic != *partition.tp.topic {
            tracing::error!(partition = %partition.tp, was = %old_tp.topic, "a deleted topic can only be restored under its original name");
            return Ok(false);
        }

        let new_tp = self.topic_partition(key, partition);
        self.transfer_segments(&old_tp, &new_tp, segments).await?;
        Ok(true)
    }

    /// Records the uploaded `segments` of `old_tp` under `new_tp`, and then removes them from `old_tp`.
    async fn transfer_segments(
        &self,
        old_tp: &RemoteTopicPartition,
        new_tp: &RemoteTopicPartition,
        segments: Vec<RemoteSegment>,
    ) -> Result<(), TieringError> {
        let context = &self.replica_manager.context;
        let mut adoptions = Vec::new();
        let mut removals = Vec::new();

        for segment in segments {
            let id = segment.id;
            // An earlier leader may have adopted the segment, and failed before removing it from the old topic.
            let is_adopted = self.remote_logs.is_uploaded(new_tp, id);
            if !is_adopted {
                // Skip a segment whose upload has not finished or whose deletion has started. It is deleted later
                // along with the rest of the old topic.
                if segment.state != SegmentState::CopyFinished {
                    continue;
                }

                let adopted = RemoteSegment {
                    broker: context.node_id,
                    custom_metadata: Some(custom_metadata_referencing(old_tp, &segment)),
                    ..segment
                };
                let now = context.cluster_time().stamp;
                adoptions.extend(RemoteLogMetadataEvent::adoption(adopted, now));
            }

            removals.extend(self.removal_events(id));
        }

        // Adopt first. A crash in between then leaves the segments in both topics, instead of in neither.
        self.write_events(new_tp, &adoptions, None).await?;
        self.write_events(old_tp, &removals, None).await
    }

    /// Returns the events that remove segment `id` from a topic's metadata.
    fn removal_events(&self, id: Uuid) -> [RemoteLogMetadataEvent; 2] {
        let context = &self.replica_manager.context;

        [SegmentState::DeleteStarted, SegmentState::DeleteFinished].map(|state| {
            RemoteLogMetadataEvent::SegmentUpdated {
                id,
                broker: context.node_id,
                event_time: context.cluster_time().stamp,
                custom_metadata: Some(custom_metadata_of_transfer()),
                state,
            }
        })
    }

    pub(super) fn deletion_event(&self, state: DeletionState) -> RemoteLogMetadataEvent {
        RemoteLogMetadataEvent::Deleted {
            broker: self.replica_manager.context.node_id,
            event_time: self.replica_manager.context.cluster_time().stamp,
            state,
        }
    }

    /// Returns the topic's current definition (partition count, replication factor and configs) as JSON. Returns `None`
    /// if the remote log metadata already contains that definition.
    pub(super) fn topic_definition_if_changed(&self, tp: &RemoteTopicPartition) -> Option<String> {
        let image = self.replica_manager.context.quorum.borrow_image();
        let topic = image.topics().by_id(tp.topic_id)?;
        let first_partition = topic.partition(0)?;

        // Exclude replicas that a reassignment is adding, so that the reassignment does not inflate the replication
        // factor.
        let replica_count = first_partition.replicas.len() - first_partition.adding.len();
        let configs = image
            .configs(TOPIC_RESOURCE_TYPE, topic.name())
            .filter(|(name, _)| *name != RestoreSource::CONFIG_NAME)
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let definition = TopicDefinition {
            partitions: i32::try_from(topic.partition_count()).unwrap_or(i32::MAX),
            replicas: i16::try_from(replica_count).unwrap_or(i16::MAX),
            configs: configs.collect(),
        };
        let json = definition.to_json();

        let cache = self.remote_logs.metadata_cache.lock();
        match cache.topic_definitions.get(&tp.key()) {
            Some(recorded) if **recorded == *json => None,
            Some(_) | None => Some(json),
        }
    }

    /// Saves the topic's definition (partition count, replication factor and configs) in the remote log metadata. This
    /// happens when the topic first has a remote segment, and again whenever the definition changes. Does nothing
    /// if the newest segment is among `deletions`, because the deletion task may be changing its state.
    pub(super) async fn record_topic_definition(
        &self,
        tp: &RemoteTopicPartition,
        deletions: &[Uuid],
    ) -> Result<(), TieringError> {
        let newest = {
            let cache = self.remote_logs.metadata_cache.lock();
            cache
                .log(tp.key())
                .and_then(|log| log.latest_segment().cloned())
        };
        let Some(newest) = newest else {
            return Ok(());
        };
        if deletions.contains(&newest.id) {
            return Ok(());
        }

        let Some(definition) = self.topic_definition_if_changed(tp) else {
            return Ok(());
        };

        // Store the topic definition by attaching it to a metadata update for the newest segment. The update does not
        // change the segment's state, so Kafka treats it as a harmless retry.
        let update = RemoteLogMetadataEvent::SegmentUpdated {
            id: newest.id,
            broker: newest.broker,
            event_time: newest.updated_at,
            custom_metadata: newest.custom_metadata,
            state: newest.state,
        };
        self.write_events(tp, &[update], Some(&definition)).await
    }
}
