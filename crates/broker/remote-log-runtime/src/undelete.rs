//! Restores deleted topics from tiered storage.
//! A deleted topic's remote segments are retained for `thalweg.remote.log.deleted.topic.retention.ms`, and the remote
//! log metadata keeps the topic's definition. A restored topic is a new topic whose configs name the deleted one.
//! Each partition of the restored topic stays offline until its leader has adopted the old segments. The leader first
//! records each segment under the new topic, reusing the same objects, and then removes the segment from the old topic.
//! If the leader crashes between the two steps, the segment belongs to both topics until the next leader completes the
//! transfer.

use super::PartitionKey;
use super::leader_tasks::TieringWorker;
use crate::error::TieringError;
use config::RestoreSource;
use partition::partition::Partition;
use remote_log::layout::custom_metadata_referencing;
use remote_log::{
    DeletionState, RemoteLogMetadataEvent, RemoteSegment, SegmentState, TopicDefinition,
    TopicIdPartition,
};
use types::Uuid;

const TOPIC_RESOURCE_TYPE: i8 = 2;

impl TieringWorker {
    /// If this partition's topic was created to restore a deleted topic, transfers the deleted topic's remote segments
    /// to this partition. Returns false for any other topic.
    pub(super) async fn adopt_deleted_topic_segments(
        &self,
        key: PartitionKey,
        partition: &Partition,
    ) -> Result<bool, TieringError> {
        let Some(origin) = partition.restore_source() else {
            return Ok(false);
        };

        // A segment that is not adopted now is deleted with the old topic.
        let from = (origin, key.1);
        self.topic
            .await_committed_events(&self.remote_logs, from)
            .await?;

        let found = self
            .remote_logs
            .metadata_cache
            .lock()
            .logs
            .get(&from)
            .map(|(tp, log)| {
                let copies: Vec<RemoteSegment> = log.segments().cloned().collect();
                (tp.clone(), copies)
            });
        let Some((old, copies)) = found else {
            return Ok(true);
        };
        if *old.topic != *partition.tp.topic {
            tracing::error!(partition = %partition.tp, was = %old.topic, "a deleted topic can only be restored under its original name");
            return Ok(false);
        }
        let new = self.topic_partition(key, partition);
        let (mut adopted, mut left) = (Vec::new(), Vec::new());
        for copy in copies {
            let change = |state| {
                let (broker, event_time) = (
                    self.replica_manager.context.node_id,
                    self.replica_manager.context.clock.wall_time(),
                );
                RemoteLogMetadataEvent::SegmentUpdated {
                    id: copy.id,
                    broker,
                    event_time,
                    custom_metadata: None,
                    state,
                }
            };
            if !self.remote_logs.is_uploaded(&new, copy.id) {
                if copy.state != SegmentState::CopyFinished {
                    // Skip a segment whose upload has not finished or whose deletion has started. It is deleted later
                    // along with the rest of the old topic.
                    continue;
                }
                let context = &self.replica_manager.context;
                let custom_metadata = Some(custom_metadata_referencing(&old, &copy));
                let segment = RemoteSegment {
                    broker: context.node_id,
                    custom_metadata,
                    ..copy.clone()
                };
                adopted.extend(RemoteLogMetadataEvent::adoption(
                    segment,
                    context.clock.wall_time(),
                ));
            }
            left.extend([SegmentState::DeleteStarted, SegmentState::DeleteFinished].map(change));
        }
        self.write_events(&new, &adopted, None).await?;
        self.write_events(&old, &left, None).await?;
        Ok(true)
    }

    pub(super) fn deletion_event(&self, state: DeletionState) -> RemoteLogMetadataEvent {
        RemoteLogMetadataEvent::Deleted {
            broker: self.replica_manager.context.node_id,
            event_time: self.replica_manager.context.clock.wall_time(),
            state,
        }
    }

    /// Returns the topic's current definition (partition count, replication factor and configs) as JSON. Returns `None`
    /// if the remote log metadata already contains that definition.
    pub(super) fn topic_definition_if_changed(&self, tp: &TopicIdPartition) -> Option<String> {
        let image = self.replica_manager.context.quorum.borrow_image();
        let topic = image.topics().by_id(tp.topic_id)?;
        let first = topic.partition(0)?;
        let configs = image
            .configs(TOPIC_RESOURCE_TYPE, topic.name())
            .filter(|(name, _)| *name != RestoreSource::CONFIG_NAME);
        let now = TopicDefinition {
            partitions: i32::try_from(topic.partition_count()).unwrap_or(i32::MAX),
            // Exclude replicas that a reassignment is adding, so that the reassignment does not inflate the replication
            // factor.
            replicas: i16::try_from(first.replicas.len() - first.adding.len()).unwrap_or(i16::MAX),
            configs: configs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        };
        let (now, known) = (now.to_json(), self.remote_logs.metadata_cache.lock());
        let recorded = known.topic_definitions.get(&(tp.topic_id, tp.partition));
        recorded
            .is_none_or(|recorded| **recorded != *now)
            .then_some(now)
    }

    /// Saves the topic's definition (partition count, replication factor and configs) in the remote log metadata. This
    /// happens when the topic first has a remote segment, and again whenever the definition changes. Does nothing
    /// if the newest segment is among `deletions`, because the deletion task may be changing its state.
    pub(super) async fn record_topic_definition(
        &self,
        tp: &TopicIdPartition,
        deletions: &[Uuid],
    ) -> Result<(), TieringError> {
        let newest = {
            let known = self.remote_logs.metadata_cache.lock();
            known
                .logs
                .get(&(tp.topic_id, tp.partition))
                .and_then(|(_, log)| log.latest_segment().cloned())
        };
        let newest = newest.filter(|segment| !deletions.contains(&segment.id));
        let Some((newest, definition)) = newest.zip(self.topic_definition_if_changed(tp)) else {
            return Ok(());
        };
        // Store the topic definition by attaching it to a metadata update for the newest segment. The update does not
        // change the segment's state, so Kafka treats it as a harmless retry.
        let RemoteSegment {
            id,
            broker,
            updated_at: event_time,
            custom_metadata,
            state,
            ..
        } = newest;
        self.write_events(
            tp,
            &[RemoteLogMetadataEvent::SegmentUpdated {
                id,
                broker,
                event_time,
                custom_metadata,
                state,
            }],
            Some(&definition),
        )
        .await
    }
}
