//! Deletion from tiered storage: single remote segments, deleted topics and orphaned objects.

use super::PartitionKey;
use super::leader_tasks::{MAX_BACKOFF, TieringBackoff, TieringWorker};
use super::metadata_topic::leads_metadata_partition;
use crate::error::TieringError;
use client::{Isolation, read_to_end};
use config::RestoreSource;
use remote_log::{
    DeletionState, METADATA_TOPIC, OrphanDetector, RemoteLogMetadataEvent, RemoteSegment, SegmentState,
    TopicIdPartition,
};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::{Timestamp, Uuid};

const TOPIC_RESOURCE_TYPE: i8 = 2;
/// The interval between scans of the entire store for objects left by deleted segments. Each scan lists all objects,
/// which takes one request per thousand objects.
const ORPHAN_SCAN_INTERVAL: Duration = Duration::from_hours(6);
/// The delay before the first scan for orphaned objects. It is short because a killed node may have left such objects
/// behind.
const FIRST_ORPHAN_SCAN_DELAY: Duration = Duration::from_mins(10);

impl TieringWorker {
    /// Deletes a remote segment, whether or not its upload completed. The deletion is recorded in the remote log
    /// metadata both before and after the segment's objects are removed.
    pub(super) async fn delete_segment(&self, tp: &TopicIdPartition, id: Uuid) -> Result<(), TieringError> {
        let segment = {
            let known = self.remote_logs.metadata_cache.lock();
            known.logs.get(&(tp.topic_id, tp.partition)).and_then(|(_, log)| log.get(id)).cloned()
        };
        let Some(segment) = segment else { return Ok(()) };
        if segment.state < SegmentState::DeleteStarted {
            self.write_segment_state(tp, &segment, SegmentState::DeleteStarted).await?;
        }
        self.remote_logs.store.delete_segment(tp, &segment).await.map_err(|error| error.to_string())?;
        self.write_segment_state(tp, &segment, SegmentState::DeleteFinished).await?;
        self.replica_manager.context.metrics.tiered_storage.deleted_segments.add(1);
        Ok(())
    }

    async fn write_segment_state(
        &self,
        tp: &TopicIdPartition,
        segment: &RemoteSegment,
        state: SegmentState,
    ) -> Result<(), TieringError> {
        let (id, broker, event_time) =
            (segment.id, self.replica_manager.context.node_id, self.replica_manager.context.clock.wall_time());
        // Include the custom metadata, which holds the location of the segment's objects, in every update. Kafka
        // discards the stored custom metadata if an update omits it.
        let custom_metadata = segment.custom_metadata.clone();
        self.write_events(
            tp,
            &[RemoteLogMetadataEvent::SegmentUpdated { id, broker, event_time, custom_metadata, state }],
            None,
        )
        .await
    }

    /// Deletes all remote segments of a partition.
    pub(super) async fn delete_all_segments(&self, key: PartitionKey) -> Result<(), TieringError> {
        let all = self.remote_logs.metadata_cache.lock().logs.get(&key).map(|(tp, log)| {
            let ids: Vec<Uuid> = log.segments().map(|segment| segment.id).collect();
            (Arc::clone(tp), ids, log.topic_deleted_at().is_some())
        });
        let Some((tp, ids, is_marked)) = all else { return Ok(()) };
        for id in ids {
            self.delete_segment(&tp, id).await?;
        }
        if is_marked {
            self.write_events(&tp, &[self.deletion_event(DeletionState::Finished)], None).await?;
        }
        Ok(())
    }

    /// Deletes the remote segments of deleted topics once the topics can no longer be restored.
    /// Each topic partition is purged by the leader of its `__remote_log_metadata` partition. Purging resumes after a
    /// failure or restart, because the metadata records list the segments that remain.
    pub(super) async fn purge_deleted_topics(&self) {
        let context = &self.replica_manager.context;
        let retention_ms =
            node_context::DynamicConfig::new(&context.config, &context.image()).deleted_topic_remote_retention_ms();
        for (key, deleted) in self.deleted_partitions() {
            let is_over = deleted
                .is_some_and(|at| self.replica_manager.context.clock.wall_time().millis_since(at) > retention_ms);
            let done = match deleted {
                None if retention_ms > 0 => self.mark_topic_deleted(key).await,
                Some(_) if !is_over => continue,
                _ => self.delete_all_segments(key).await,
            };
            match done {
                Ok(()) if deleted.is_none() && retention_ms > 0 => {
                    tracing::info!(topic_id = %key.0, partition = key.1, retention_ms, "retaining the remote segments of a deleted topic");
                }
                Ok(()) => {
                    tracing::info!(topic_id = %key.0, partition = key.1, "deleted the remote segments of a deleted topic");
                }
                Err(reason) => {
                    let retry_at = Instant::now() + MAX_BACKOFF;
                    self.backoffs.borrow_mut().insert(key, TieringBackoff { retry_at, time: MAX_BACKOFF });
                    self.replica_manager.context.metrics.tiered_storage.upload_or_delete_failures.add(1);
                    tracing::warn!(topic_id = %key.0, partition = key.1, %reason, "failed to clean up the remote segments of a deleted topic; retrying later");
                }
            }
        }
    }

    /// Records the time at which a topic's deletion was noticed. The retention period for the topic's remote segments
    /// starts at that time.
    async fn mark_topic_deleted(&self, key: PartitionKey) -> Result<(), TieringError> {
        let tp = self.remote_logs.metadata_cache.lock().logs.get(&key).map(|(tp, _)| Arc::clone(tp));
        let Some(tp) = tp else { return Ok(()) };
        self.write_events(&tp, &[self.deletion_event(DeletionState::Marked)], None).await
    }

    /// Returns the partitions of deleted topics that still have remote segments, and when each deletion was recorded.
    fn deleted_partitions(&self) -> Vec<(PartitionKey, Option<Timestamp>)> {
        // Allow time for the cluster metadata to catch up. This node can see a new topic's first remote segments before
        // it sees the topic, and must not mistake the topic for a deleted one.
        let settled_ms =
            2 * i64::try_from(self.config_u64("remote.log.manager.task.interval.ms")).unwrap_or(i64::MAX / 2);
        let (now, image) = (self.replica_manager.context.clock.wall_time(), self.replica_manager.context.image());
        let origins = image.config_resources(TOPIC_RESOURCE_TYPE).filter_map(|topic| {
            let (_, origin) =
                image.configs(TOPIC_RESOURCE_TYPE, topic).find(|(name, _)| *name == RestoreSource::CONFIG_NAME)?;
            Some(origin.parse::<RestoreSource>().ok()?.topic_id)
        });
        let coming_back: BTreeSet<Uuid> = origins.collect();
        let known = self.remote_logs.metadata_cache.lock();
        let is_deleted = |key: &PartitionKey, log: &remote_log::RemoteLog| {
            image.topics().by_id(key.0).is_none()
                && !coming_back.contains(&key.0)
                && log.segments().all(|segment| now.millis_since(segment.updated_at) > settled_ms)
                && known.is_complete(*key)
                && leads_metadata_partition(
                    &self.replica_manager,
                    remote_log::metadata_partition(key.0, key.1, known.partitions),
                )
                && self.is_due(*key)
        };
        let deleted = known.logs.iter().filter(|(key, (_, log))| is_deleted(key, log));
        deleted.map(|(key, (_, log))| (*key, log.topic_deleted_at())).collect()
    }

    /// Periodically scans the store for objects left by deleted segments. Only one node in the cluster runs the scans:
    /// the leader of partition 0 of `__remote_log_metadata`.
    pub(super) async fn run_orphan_scans(self: Rc<Self>) {
        let mut pause = FIRST_ORPHAN_SCAN_DELAY;
        loop {
            tokio::time::sleep(std::mem::replace(&mut pause, ORPHAN_SCAN_INTERVAL)).await;
            if !leads_metadata_partition(&self.replica_manager, 0) {
                continue;
            }
            match self.remove_orphans().await {
                Ok(0) => {}
                Ok(objects) => {
                    tracing::warn!(objects, "removed orphaned objects of deleted segments from tiered storage")
                }
                Err(reason) => {
                    tracing::warn!(%reason, "failed to scan tiered storage for orphaned objects of deleted segments")
                }
            }
        }
    }

    async fn remove_orphans(&self) -> Result<usize, TieringError> {
        let mut names: Vec<String> = {
            let listed = self.remote_logs.store.list_objects().await.map_err(|e| e.to_string())?;
            listed.into_iter().map(|(name, _)| name).collect()
        };
        // Read the metadata twice. A segment that is transferred to a restored topic during the first pass could be
        // missed and look orphaned, but the second pass finds it under the new topic.
        for _ in 0..2 {
            if !names.is_empty() {
                let inventory = self.read_segment_inventory().await.map_err(|error| error.to_string())?;
                names.retain(|name| inventory.is_orphan(name));
            }
        }
        let count = names.len();
        self.remote_logs.store.delete_objects(names).await.map_err(|e| e.to_string())?;
        Ok(count)
    }

    /// Reads all remote log metadata from the start to the current end.
    async fn read_segment_inventory(&self) -> Result<OrphanDetector, client::Error> {
        let mut inventory = OrphanDetector::default();
        let count = self.client.refresh_topic(METADATA_TOPIC, false).await?.partitions.len();
        for partition in 0..i32::try_from(count).unwrap_or(i32::MAX) {
            let tp = (METADATA_TOPIC, partition);
            read_to_end(&self.client, tp, Isolation::ReadUncommitted, &mut |records| {
                records.for_each(&mut |record| {
                    if let Some(Ok((topic_partition, event))) = record.value.map(remote_log::decode) {
                        inventory.apply(&topic_partition, &event);
                    }
                    ControlFlow::Continue(())
                })
            })
            .await?;
        }
        Ok(inventory)
    }
}
