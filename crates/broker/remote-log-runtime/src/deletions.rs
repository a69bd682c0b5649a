//! Deletion from tiered storage: single remote segments, deleted topics and orphaned objects.
//!
//! Deletions run in a task of their own, concurrently with uploads (KIP-950).

use super::leader_tasks::TieringWorker;
use super::metadata_entries::decode_entries;
use super::metadata_topic::leads_metadata_partition;
use super::{PartitionKey, RemoteMetadataCache};
use crate::error::TieringError;
use crate::orphan_schedule::{self, OrphanScanSchedule, ScanOutcome};
use client::{Isolation, read_to_end};
use config::RestoreSource;
use partition_log::{RemovalReason, log_remote_removal};
use raft_runtime::recoveries_before;
use remote_log::{
    DeletionState, METADATA_TOPIC, OrphanDetector, RemoteLogMetadataEvent, RemoteSegment,
    SegmentState, TopicIdPartition,
};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::{Offset, Timestamp, TopicPartition, Uuid};

const TOPIC_RESOURCE_TYPE: i8 = 2;
/// The number of a partition's segments that may fail to be deleted before the rest waits for the next attempt.
const MAX_FAILED_DELETIONS_PER_ATTEMPT: usize = 8;

impl TieringWorker {
    /// Runs the deletion task, which pauses for `interval` between passes.
    pub(super) async fn run_deletions(self: Rc<Self>, interval: Duration) {
        loop {
            // Run each pass as a separate task, so that a panic, which the panic hook logs, does not end all deletions.
            if tokio::task::spawn_local(Rc::clone(&self).run_deletion_pass())
                .await
                .is_err()
            {
                self.count_failure();
            }
            tokio::time::sleep(interval).await;
        }
    }

    async fn run_deletion_pass(self: Rc<Self>) {
        self.delete_abandoned_uploads().await;
        let keys: Vec<PartitionKey> = self
            .partitions_with_deletions
            .borrow()
            .iter()
            .copied()
            .collect();
        for key in keys {
            if self.is_deletion_due(key) {
                let done = self.delete_unneeded_segments(key).await;
                if done.is_ok() {
                    self.partitions_with_deletions.borrow_mut().remove(&key);
                }
                self.record_deletion_result(key, done);
            }
        }
        self.purge_deleted_topics().await;
        let (mut backoffs, image) = (
            self.deletion_backoffs.borrow_mut(),
            self.replica_manager.context.image(),
        );
        backoffs.retain(|key| match image.topics().by_id(key.0) {
            Some(_) => self.partitions_with_deletions.borrow().contains(&key),
            None => self.is_purged_here(&self.remote_logs.metadata_cache.lock(), key),
        });
        self.remote_logs.store_problems.lock().deletions = backoffs.persistent_failure();
    }

    fn is_deletion_due(&self, key: PartitionKey) -> bool {
        self.deletion_backoffs.borrow().is_due(key, Instant::now())
    }

    fn record_deletion_result(&self, key: PartitionKey, done: Result<(), TieringError>) {
        let Err(reason) = done else {
            return self.deletion_backoffs.borrow_mut().on_success(key);
        };
        self.count_failure();
        let topic = self
            .remote_logs
            .metadata_cache
            .lock()
            .logs
            .get(&key)
            .map(|(tp, _)| tp.topic.clone());
        let partition = format!("{}-{}", topic.unwrap_or_else(|| key.0.to_string()), key.1);
        self.deletion_backoffs
            .borrow_mut()
            .on_failure(key, partition, reason, Instant::now());
    }

    /// Deletes this node's failed uploads for partitions that it no longer leads. The new leader would have to wait
    /// until other segments hold their records, because it cannot know that they will never finish. It does take over a
    /// deletion that fails here.
    async fn delete_abandoned_uploads(&self) {
        let abandoned = self
            .pending_uploads
            .borrow_mut()
            .take_abandoned(|key| self.led_partition(key).is_some());
        for upload in abandoned {
            let deleted =
                self.delete_segment(&upload.tp, upload.segment.id, RemovalReason::UnneededUpload);
            if let Err(reason) = deleted.await {
                self.record_deletion_result((upload.tp.topic_id, upload.tp.partition), Err(reason));
            }
        }
    }

    /// Deletes the remote segments that a partition no longer needs, if this node still leads it.
    async fn delete_unneeded_segments(&self, key: PartitionKey) -> Result<(), TieringError> {
        let Some(partition) = self.led_partition(key) else {
            return Ok(());
        };
        if partition.is_awaiting_remote_state() {
            return Ok(());
        }
        if partition.should_delete_remote() {
            return self
                .delete_all_segments(key, RemovalReason::TieringDisabled, &|| {
                    partition.should_delete_remote()
                })
                .await;
        }
        let Some((_, plan)) = self.plan(key, &partition)? else {
            return Ok(());
        };
        self.delete_segments(
            &self.topic_partition(key, &partition),
            plan.deletions,
            RemovalReason::UnneededUpload,
            &|| partition.is_leader(),
        )
        .await
    }

    /// Deletes segments, and returns the first error. Segments that cannot be deleted do not block the others: an
    /// attempt continues after a failure, and each attempt starts further into the list. Stops early if
    /// `should_continue` returns false.
    async fn delete_segments(
        &self,
        tp: &TopicIdPartition,
        mut ids: Vec<Uuid>,
        reason: RemovalReason,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<(), TieringError> {
        let key = (tp.topic_id, tp.partition);
        let attempt = self.deletion_backoffs.borrow().failures(key) as usize;
        let start = attempt
            .saturating_mul(MAX_FAILED_DELETIONS_PER_ATTEMPT)
            .checked_rem(ids.len())
            .unwrap_or(0);
        ids.rotate_left(start);
        let mut errors = Vec::new();
        for id in ids.into_iter().take_while(|_| should_continue()) {
            // An upload in progress would re-create the objects. A later pass deletes its segment.
            if !self.pending_uploads.borrow().is_in_progress(key, id) {
                errors.extend(self.delete_segment(tp, id, reason).await.err());
            }
            if errors.len() == MAX_FAILED_DELETIONS_PER_ATTEMPT {
                break;
            }
        }
        errors.into_iter().next().map_or(Ok(()), Err)
    }

    /// Deletes a remote segment, whether or not its upload completed. The deletion is recorded in the remote log
    /// metadata both before and after the segment's objects are removed.
    async fn delete_segment(
        &self,
        tp: &TopicIdPartition,
        id: Uuid,
        reason: RemovalReason,
    ) -> Result<(), TieringError> {
        let segment = {
            let known = self.remote_logs.metadata_cache.lock();
            known
                .logs
                .get(&(tp.topic_id, tp.partition))
                .and_then(|(_, log)| log.get(id))
                .cloned()
        };
        let Some(segment) = segment else {
            return Ok(());
        };
        self.remote_logs
            .check_may_delete(&self.replica_manager.context)
            .await?;
        if segment.state < SegmentState::DeleteStarted {
            let partition = TopicPartition::new(tp.topic.as_str(), tp.partition);
            log_remote_removal(
                &partition,
                id,
                segment.first_offset..segment.end_offset(),
                reason,
            );

            self.write_segment_state(tp, &segment, SegmentState::DeleteStarted)
                .await?;
        }
        self.remote_logs
            .store
            .delete_segment(tp, &segment)
            .await
            .map_err(|error| error.to_string())?;
        self.write_segment_state(tp, &segment, SegmentState::DeleteFinished)
            .await?;
        self.replica_manager
            .context
            .metrics
            .tiered_storage
            .deleted_segments
            .add(1);
        Ok(())
    }

    async fn write_segment_state(
        &self,
        tp: &TopicIdPartition,
        segment: &RemoteSegment,
        state: SegmentState,
    ) -> Result<(), TieringError> {
        let (id, broker, event_time) = (
            segment.id,
            self.replica_manager.context.node_id,
            self.replica_manager.context.clock.wall_time(),
        );
        // Include the custom metadata, which holds the location of the segment's objects, in every update. Kafka
        // discards the stored custom metadata if an update omits it.
        let custom_metadata = segment.custom_metadata.clone();
        self.write_events(
            tp,
            &[RemoteLogMetadataEvent::SegmentUpdated {
                id,
                broker,
                event_time,
                custom_metadata,
                state,
            }],
            None,
        )
        .await
    }

    /// Deletes all remote segments of a partition, while `should_continue` returns true.
    async fn delete_all_segments(
        &self,
        key: PartitionKey,
        reason: RemovalReason,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<(), TieringError> {
        let all = self
            .remote_logs
            .metadata_cache
            .lock()
            .logs
            .get(&key)
            .map(|(tp, log)| {
                let ids: Vec<Uuid> = log.segments().map(|segment| segment.id).collect();
                (Arc::clone(tp), ids, log.topic_deleted_at().is_some())
            });
        let Some((tp, ids, is_marked)) = all else {
            return Ok(());
        };
        self.delete_segments(&tp, ids, reason, should_continue)
            .await?;
        if is_marked {
            self.write_events(&tp, &[self.deletion_event(DeletionState::Finished)], None)
                .await?;
        }
        Ok(())
    }

    /// Deletes the remote segments of deleted topics once the topics can no longer be restored.
    /// Each topic partition is purged by the leader of its `__remote_log_metadata` partition. Purging resumes after a
    /// failure or restart, because the metadata records list the segments that remain.
    async fn purge_deleted_topics(&self) {
        let context = &self.replica_manager.context;
        let retention_ms = node_context::DynamicConfig::new(&context.config, &context.image())
            .deleted_topic_remote_retention_ms();
        for (key, deleted) in self.deleted_partitions() {
            let is_over = deleted.is_some_and(|at| {
                self.replica_manager
                    .context
                    .clock
                    .wall_time()
                    .millis_since(at)
                    > retention_ms
            });
            let done = match deleted {
                None if retention_ms > 0 => self.mark_topic_deleted(key).await,
                Some(_) if !is_over => continue,
                _ => {
                    self.delete_all_segments(key, RemovalReason::TopicDeleted, &|| true)
                        .await
                }
            };
            match done {
                Ok(()) if deleted.is_none() && retention_ms > 0 => {
                    tracing::info!(topic_id = %key.0, partition = key.1, retention_ms, "retaining the remote segments of a deleted topic");
                }
                Ok(()) => {
                    tracing::info!(topic_id = %key.0, partition = key.1, "deleted the remote segments of a deleted topic");
                }
                Err(_) => {}
            }
            self.record_deletion_result(key, done);
        }
    }

    /// Returns whether a partition has remote segments that this node must purge if the topic is deleted.
    fn is_purged_here(&self, known: &RemoteMetadataCache, key: PartitionKey) -> bool {
        known.logs.contains_key(&key)
            && known.is_complete(key)
            && leads_metadata_partition(
                &self.replica_manager,
                remote_log::metadata_partition(key.0, key.1, known.partitions),
            )
    }

    /// Records the time at which a topic's deletion was noticed. The retention period for the topic's remote segments
    /// starts at that time.
    async fn mark_topic_deleted(&self, key: PartitionKey) -> Result<(), TieringError> {
        let tp = self
            .remote_logs
            .metadata_cache
            .lock()
            .logs
            .get(&key)
            .map(|(tp, _)| Arc::clone(tp));
        let Some(tp) = tp else { return Ok(()) };
        self.write_events(&tp, &[self.deletion_event(DeletionState::Marked)], None)
            .await
    }

    /// Returns the partitions of deleted topics that still have remote segments, and when each deletion was recorded.
    fn deleted_partitions(&self) -> Vec<(PartitionKey, Option<Timestamp>)> {
        // Allow time for the cluster metadata to catch up. This node can see a new topic's first remote segments before
        // it sees the topic, and must not mistake the topic for a deleted one.
        let settled_ms = 2 * i64::try_from(self.config_u64("remote.log.manager.task.interval.ms"))
            .unwrap_or(i64::MAX / 2);
        let (now, image) = (
            self.replica_manager.context.clock.wall_time(),
            self.replica_manager.context.image(),
        );
        let origins = image
            .config_resources(TOPIC_RESOURCE_TYPE)
            .filter_map(|topic| {
                let (_, origin) = image
                    .configs(TOPIC_RESOURCE_TYPE, topic)
                    .find(|(name, _)| *name == RestoreSource::CONFIG_NAME)?;
                RestoreSource::deleted_topic_id(origin)
            });
        let coming_back: BTreeSet<Uuid> = origins.collect();
        let known = self.remote_logs.metadata_cache.lock();

        let recoveries = recoveries_before(image.provenance().offset.plus(1));
        let unmarked = known
            .logs
            .iter()
            .filter(|(_, (_, log))| log.topic_deleted_at().is_none());
        let stored = unmarked.map(|(key, _)| key.0).collect();
        let mut forgotten = self.forgotten_topics.borrow_mut();
        for topic_id in
            forgotten.observe(recoveries, &stored, |id| image.topics().by_id(id).is_some())
        {
            tracing::warn!(%topic_id, "keeping the remote segments of a topic that the recovered metadata may have forgotten");
        }

        let is_deleted = |key: &PartitionKey, log: &remote_log::RemoteLog| {
            image.topics().by_id(key.0).is_none()
                && (log.topic_deleted_at().is_some() || !forgotten.may_be_forgotten(key.0))
                && !coming_back.contains(&key.0)
                && log
                    .segments()
                    .all(|segment| now.millis_since(segment.updated_at) > settled_ms)
                && self.is_purged_here(&known, *key)
                && self.is_deletion_due(*key)
        };
        let deleted = known
            .logs
            .iter()
            .filter(|(key, (_, log))| is_deleted(key, log));
        deleted
            .map(|(key, (_, log))| (*key, log.topic_deleted_at()))
            .collect()
    }

    /// Periodically scans the store for objects left by deleted segments. Only one node in the cluster runs the scans:
    /// the leader of partition 0 of `__remote_log_metadata`.
    pub(super) async fn run_orphan_scans(self: Rc<Self>) {
        let mut schedule = OrphanScanSchedule::new();
        let mut pause = orphan_schedule::PAUSE_MIN;

        loop {
            tokio::time::sleep(pause).await;

            let outcome = self.scan_for_orphans().await;
            pause = schedule.pause_after(outcome);
        }
    }

    async fn scan_for_orphans(&self) -> ScanOutcome {
        if !leads_metadata_partition(&self.replica_manager, 0) {
            return ScanOutcome::NotLeader;
        }

        match self.remove_orphans().await {
            Ok(0) => ScanOutcome::Completed,
            Ok(objects) => {
                tracing::warn!(
                    objects,
                    "removed orphaned objects of deleted segments from tiered storage"
                );
                ScanOutcome::Completed
            }
            Err(reason) => {
                tracing::warn!(%reason, "failed to scan tiered storage for orphaned objects of deleted segments");
                ScanOutcome::Failed
            }
        }
    }

    async fn remove_orphans(&self) -> Result<usize, TieringError> {
        let mut names: Vec<String> = {
            let listed = self
                .remote_logs
                .store
                .list_objects()
                .await
                .map_err(|e| e.to_string())?;
            listed.into_iter().map(|(name, _)| name).collect()
        };
        // Read the metadata twice. A segment that is transferred to a restored topic during the first pass could be
        // missed and look orphaned, but the second pass finds it under the new topic.
        for _ in 0..2 {
            if !names.is_empty() {
                let inventory = self
                    .read_segment_inventory()
                    .await
                    .map_err(|error| error.to_string())?;
                names.retain(|name| inventory.is_orphan(name));
            }
        }
        self.remote_logs
            .check_may_delete(&self.replica_manager.context)
            .await?;
        let count = names.len();
        self.remote_logs
            .store
            .delete_objects(names)
            .await
            .map_err(|e| e.to_string())?;
        Ok(count)
    }

    /// Reads all remote log metadata from the start to the current end.
    async fn read_segment_inventory(&self) -> Result<OrphanDetector, client::Error> {
        let mut inventory = OrphanDetector::default();
        let count = self
            .client
            .refresh_topic(METADATA_TOPIC, false)
            .await?
            .partitions
            .len();
        for partition in 0..i32::try_from(count).unwrap_or(i32::MAX) {
            let tp = (METADATA_TOPIC, partition);
            let (mut position, _) = self
                .client
                .offset_range(METADATA_TOPIC, partition, Isolation::ReadUncommitted)
                .await?;
            read_to_end(
                &self.client,
                tp,
                Isolation::ReadUncommitted,
                &mut |records| {
                    // The objects of a segment whose records were skipped would look orphaned.
                    for entry in decode_entries(records.bytes(), Offset(position))? {
                        inventory.apply(&entry.partition, &entry.event);
                    }

                    position = records.next_offset();
                    Ok(())
                },
            )
            .await?;
        }
        Ok(inventory)
    }
}
