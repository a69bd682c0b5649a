//! Deletion from tiered storage: single remote segments, deleted topics and orphaned objects.
//!
//! Deletions run in a task of their own, concurrently with uploads (KIP-950).

use super::leader_tasks::TieringWorker;
use super::metadata_entries::decode_entries;
use super::metadata_topic::leads_metadata_partition;
use crate::error::TieringError;
use crate::metadata_cache::RemoteMetadataCache;
use crate::orphan_schedule::{self, OrphanScanSchedule, ScanOutcome};
use client::{Isolation, PartitionRecords, read_to_end};
use config::RestoreSource;
use partition_log::{RemovalReason, log_remote_removal};
use raft_runtime::recoveries_before;
use remote_log::{
    DeletionState, METADATA_TOPIC, OrphanDetector, RemoteLog, RemoteLogMetadataEvent,
    RemoteSegment, RemoteTopicPartition, SegmentState,
};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::{Offset, Timestamp, TopicIdPartition, TopicPartition, Uuid};

const TOPIC_RESOURCE_TYPE: i8 = 2;
/// The number of a partition's segments that may fail to be deleted before the rest waits for the next attempt.
const MAX_FAILED_DELETIONS_PER_ATTEMPT: usize = 8;

impl TieringWorker {
    /// Runs the deletion task, which pauses for `interval` between passes.
    pub(super) async fn run_deletions(self: Rc<Self>, interval: Duration) {
        loop {
            // Run each pass as a separate task, so that a panic, which the panic hook logs, does not end all deletions.
            let pass = tokio::task::spawn_local(Rc::clone(&self).run_deletion_pass());
            let has_panicked = pass.await.is_err();
            if has_panicked {
                self.count_failure();
            }

            tokio::time::sleep(interval).await;
        }
    }

    async fn run_deletion_pass(self: Rc<Self>) {
        self.delete_abandoned_uploads().await;

        let keys = self.partitions_with_deletions.borrow().clone();
        for key in keys {
            if !self.is_deletion_due(key) {
                continue;
            }

            let result = self.delete_unneeded_segments(key).await;
            if result.is_ok() {
                self.partitions_with_deletions.borrow_mut().remove(&key);
            }
            self.record_deletion_result(key, result);
        }

        self.purge_deleted_topics().await;
        self.report_deletion_status();
    }

    /// Forgets the failures of partitions for which this node has nothing left to delete, and updates the failure that
    /// `thalweg doctor` reports.
    fn report_deletion_status(&self) {
        let mut backoffs = self.deletion_backoffs.borrow_mut();
        let image = self.replica_manager.context.image();

        backoffs.retain(|key| match image.topics().by_id(key.topic_id) {
            Some(_) => self.partitions_with_deletions.borrow().contains(&key),
            None => self.is_purged_here(&self.remote_logs.metadata_cache.lock(), key),
        });
        self.remote_logs.store_problems.lock().deletions = backoffs.persistent_failure();
    }

    fn is_deletion_due(&self, key: TopicIdPartition) -> bool {
        self.deletion_backoffs.borrow().is_due(key, Instant::now())
    }

    fn record_deletion_result(&self, key: TopicIdPartition, result: Result<(), TieringError>) {
        let Err(reason) = result else {
            self.deletion_backoffs.borrow_mut().on_success(key);
            return;
        };
        self.count_failure();

        let tp = self.remote_logs.metadata_cache.lock().topic_partition(key);
        let partition = match tp {
            Some(tp) => format!("{}-{}", tp.topic, key.partition),
            None => format!("{}-{}", key.topic_id, key.partition),
        };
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
                self.record_deletion_result(upload.tp.key(), Err(reason));
            }
        }
    }

    /// Deletes the remote segments that a partition no longer needs, if this node still leads it.
    async fn delete_unneeded_segments(&self, key: TopicIdPartition) -> Result<(), TieringError> {
        let Some(partition) = self.led_partition(key) else {
            return Ok(());
        };
        // The local log is still empty, so it cannot show which remote segments are needed.
        if partition.is_awaiting_remote_state() {
            return Ok(());
        }

        if partition.should_delete_remote() {
            let is_still_disabled = || partition.should_delete_remote();
            return self
                .delete_all_segments(key, RemovalReason::TieringDisabled, &is_still_disabled)
                .await;
        }

        let Some((_, plan)) = self.plan(key, &partition)? else {
            return Ok(());
        };
        let tp = self.topic_partition(key, &partition);
        let is_still_leader = || partition.is_leader();
        self.delete_segments(
            &tp,
            plan.deletions,
            RemovalReason::UnneededUpload,
            &is_still_leader,
        )
        .await
    }

    /// Deletes segments, and returns the first error. Segments that cannot be deleted do not block the others: an
    /// attempt continues after a failure, and each attempt starts further into the list. Stops early if
    /// `should_continue` returns false.
    async fn delete_segments(
        &self,
        tp: &RemoteTopicPartition,
        mut ids: Vec<Uuid>,
        reason: RemovalReason,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<(), TieringError> {
        let key = tp.key();
        if !ids.is_empty() {
            let failed_attempts = self.deletion_backoffs.borrow().failures(key) as usize;
            let already_tried = failed_attempts.saturating_mul(MAX_FAILED_DELETIONS_PER_ATTEMPT);
            let start = already_tried % ids.len();
            ids.rotate_left(start);
        }

        let mut errors = Vec::new();
        for id in ids {
            if errors.len() == MAX_FAILED_DELETIONS_PER_ATTEMPT || !should_continue() {
                break;
            }

            // An upload in progress would re-create the objects. A later pass deletes its segment.
            if self.pending_uploads.borrow().is_in_progress(key, id) {
                continue;
            }

            if let Err(error) = self.delete_segment(tp, id, reason).await {
                errors.push(error);
            }
        }

        match errors.into_iter().next() {
            Some(first_error) => Err(first_error),
            None => Ok(()),
        }
    }

    /// Deletes a remote segment, whether or not its upload completed. The deletion is recorded in the remote log
    /// metadata both before and after the segment's objects are removed.
    async fn delete_segment(
        &self,
        tp: &RemoteTopicPartition,
        id: Uuid,
        reason: RemovalReason,
    ) -> Result<(), TieringError> {
        let segment = self
            .remote_logs
            .metadata_cache
            .lock()
            .segment(tp.key(), id)
            .cloned();
        let Some(segment) = segment else {
            return Ok(());
        };

        let context = &self.replica_manager.context;
        self.remote_logs.check_may_delete(context).await?;

        if segment.state < SegmentState::DeleteStarted {
            let partition = TopicPartition::new(tp.topic.as_str(), tp.partition);
            let offsets = segment.first_offset..segment.end_offset();
            log_remote_removal(&partition, id, offsets, reason);

            self.write_segment_state(tp, &segment, SegmentState::DeleteStarted)
                .await?;
        }

        self.remote_logs.store.delete_segment(tp, &segment).await?;
        self.write_segment_state(tp, &segment, SegmentState::DeleteFinished)
            .await?;

        context.metrics.tiered_storage.deleted_segments.add(1);
        Ok(())
    }

    async fn write_segment_state(
        &self,
        tp: &RemoteTopicPartition,
        segment: &RemoteSegment,
        state: SegmentState,
    ) -> Result<(), TieringError> {
        let context = &self.replica_manager.context;
        let event = RemoteLogMetadataEvent::SegmentUpdated {
            id: segment.id,
            broker: context.node_id,
            event_time: context.cluster_time().stamp,
            // Include the custom metadata, which holds the location of the segment's objects, in every update. Kafka
            // discards the stored custom metadata if an update omits it.
            custom_metadata: segment.custom_metadata.clone(),
            state,
        };

        self.write_events(tp, &[event], None).await
    }

    /// Deletes all remote segments of a partition, while `should_continue` returns true.
    async fn delete_all_segments(
        &self,
        key: TopicIdPartition,
        reason: RemovalReason,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<(), TieringError> {
        let (tp, ids, is_marked_deleted) = {
            let cache = self.remote_logs.metadata_cache.lock();
            let Some((tp, log)) = cache.logs.get(&key) else {
                return Ok(());
            };
            let ids: Vec<Uuid> = log.segments().map(|segment| segment.id).collect();
            (Arc::clone(tp), ids, log.topic_deleted_at().is_some())
        };

        self.delete_segments(&tp, ids, reason, should_continue)
            .await?;

        if is_marked_deleted {
            let finished = self.deletion_event(DeletionState::Finished);
            self.write_events(&tp, &[finished], None).await?;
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

        for (key, deleted_at) in self.deleted_partitions() {
            let result = match deleted_at {
                None if retention_ms > 0 => self.mark_topic_deleted(key, retention_ms).await,
                Some(time) if context.cluster_time().expiry.millis_since(time) <= retention_ms => {
                    continue;
                }
                None | Some(_) => self.purge_partition(key).await,
            };
            self.record_deletion_result(key, result);
        }
    }

    async fn purge_partition(&self, key: TopicIdPartition) -> Result<(), TieringError> {
        self.delete_all_segments(key, RemovalReason::TopicDeleted, &|| true)
            .await?;

        tracing::info!(topic_id = %key.topic_id, partition = key.partition.0, "deleted the remote segments of a deleted topic");
        Ok(())
    }

    /// Returns whether a partition has remote segments that this node must purge if the topic is deleted.
    fn is_purged_here(&self, cache: &RemoteMetadataCache, key: TopicIdPartition) -> bool {
        cache.logs.contains_key(&key)
            && cache.is_complete(key)
            && leads_metadata_partition(&self.replica_manager, cache.metadata_partition(key))
    }

    /// Records the time at which a topic's deletion was noticed. The retention period for the topic's remote segments
    /// starts at that time.
    async fn mark_topic_deleted(
        &self,
        key: TopicIdPartition,
        retention_ms: i64,
    ) -> Result<(), TieringError> {
        let tp = self.remote_logs.metadata_cache.lock().topic_partition(key);
        if let Some(tp) = tp {
            let marked = self.deletion_event(DeletionState::Marked);
            self.write_events(&tp, &[marked], None).await?;
        }

        tracing::info!(topic_id = %key.topic_id, partition = key.partition.0, retention_ms, "retaining the remote segments of a deleted topic");
        Ok(())
    }

    /// Returns the partitions of deleted topics that still have remote segments, and when each deletion was recorded.
    fn deleted_partitions(&self) -> Vec<(TopicIdPartition, Option<Timestamp>)> {
        let catch_up_ms = self.metadata_catch_up_ms();

        let now = self.replica_manager.context.cluster_time().expiry;
        let image = self.replica_manager.context.image();
        let topic_exists = |id| image.topics().by_id(id).is_some();

        let topic_configs = image
            .config_resources(TOPIC_RESOURCE_TYPE)
            .flat_map(|topic| image.configs(TOPIC_RESOURCE_TYPE, topic));
        let being_restored = topics_being_restored(topic_configs);

        let cache = self.remote_logs.metadata_cache.lock();
        let recoveries = recoveries_before(image.provenance().offset.plus(1));
        self.observe_topics(&cache, recoveries, topic_exists);

        let mut deleted = Vec::new();
        for (&key, (_, log)) in &cache.logs {
            // A restored topic may still have to adopt the deleted topic's segments.
            if topic_exists(key.topic_id) || being_restored.contains(&key.topic_id) {
                continue;
            }

            let deleted_at = log.topic_deleted_at();
            // A topic can also be absent because recovered metadata has forgotten it (RFC 0007). Its segments stay.
            let may_be_forgotten = deleted_at.is_none()
                && self
                    .forgotten_topics
                    .borrow()
                    .may_be_forgotten(key.topic_id);
            if may_be_forgotten {
                continue;
            }

            let has_settled = is_unchanged_for(log, catch_up_ms, now);
            if has_settled && self.is_purged_here(&cache, key) && self.is_deletion_due(key) {
                deleted.push((key, deleted_at));
            }
        }
        deleted
    }

    /// Returns the time allowed for the cluster metadata to catch up. This node can see a new topic's first remote
    /// segments before it sees the topic, and must not mistake the topic for a deleted one.
    fn metadata_catch_up_ms(&self) -> i64 {
        let interval_ms = self.config_u64("remote.log.manager.task.interval.ms");
        2 * i64::try_from(interval_ms).unwrap_or(i64::MAX / 2)
    }

    /// Notes which topics exist, among those with remote segments and no recorded deletion. Warns about each that the
    /// cluster metadata may have forgotten in one of its `recoveries`.
    fn observe_topics(
        &self,
        cache: &RemoteMetadataCache,
        recoveries: i64,
        topic_exists: impl Fn(Uuid) -> bool,
    ) {
        let mut stored = BTreeSet::new();
        for (key, (_, log)) in &cache.logs {
            if log.topic_deleted_at().is_none() {
                stored.insert(key.topic_id);
            }
        }

        let newly_absent =
            self.forgotten_topics
                .borrow_mut()
                .observe(recoveries, &stored, topic_exists);
        for topic_id in newly_absent {
            tracing::warn!(%topic_id, "keeping the remote segments of a topic that the recovered metadata may have forgotten");
        }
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

    /// Removes the orphaned objects and logs the result, if this node leads the first metadata partition.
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

    /// Deletes the objects of deleted segments, and returns their number.
    async fn remove_orphans(&self) -> Result<usize, TieringError> {
        let objects = self.remote_logs.store.list_objects().await?;
        let mut names: Vec<String> = objects.into_iter().map(|(name, _)| name).collect();

        // Read the metadata twice. A segment that is transferred to a restored topic during the first pass could be
        // missed and look orphaned, but the second pass finds it under the new topic.
        for _ in 0..2 {
            if names.is_empty() {
                break;
            }

            let inventory = self
                .read_segment_inventory()
                .await
                .map_err(|error| error.to_string())?;
            names.retain(|name| inventory.is_orphan(name));
        }

        self.remote_logs
            .check_may_delete(&self.replica_manager.context)
            .await?;

        let count = names.len();
        self.remote_logs.store.delete_objects(names).await?;
        Ok(count)
    }

    /// Reads all remote log metadata from the start to the current end.
    async fn read_segment_inventory(&self) -> Result<OrphanDetector, client::Error> {
        let topic = self.client.refresh_topic(METADATA_TOPIC, false).await?;
        let partition_count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);

        let mut inventory = OrphanDetector::default();
        for partition in 0..partition_count {
            self.read_metadata_partition(partition, &mut inventory)
                .await?;
        }
        Ok(inventory)
    }

    /// Applies all events in one partition of the metadata topic to `inventory`.
    async fn read_metadata_partition(
        &self,
        partition: i32,
        inventory: &mut OrphanDetector,
    ) -> Result<(), client::Error> {
        let (mut position, _) = self
            .client
            .offset_range(METADATA_TOPIC, partition, Isolation::ReadUncommitted)
            .await?;

        let mut apply_records = |records: &PartitionRecords| {
            // The objects of a segment whose records were skipped would look orphaned.
            for entry in decode_entries(records.bytes(), Offset(position))? {
                inventory.apply(&entry.partition, &entry.event);
            }

            position = records.next_offset();
            Ok(())
        };

        let tp = (METADATA_TOPIC, partition);
        read_to_end(
            &self.client,
            tp,
            Isolation::ReadUncommitted,
            &mut apply_records,
        )
        .await?;
        Ok(())
    }
}

/// Returns the IDs of the deleted topics that are being restored, given the names and values of all topics' configs.
fn topics_being_restored<'a>(
    topic_configs: impl Iterator<Item = (&'a str, &'a str)>,
) -> BTreeSet<Uuid> {
    topic_configs
        .filter(|(name, _)| *name == RestoreSource::CONFIG_NAME)
        .filter_map(|(_, source)| RestoreSource::deleted_topic_id(source))
        .collect()
}

/// Returns whether every segment of `log` last changed its state more than `duration_ms` ago.
fn is_unchanged_for(log: &RemoteLog, duration_ms: i64, now: Timestamp) -> bool {
    log.segments()
        .all(|segment| now.millis_since(segment.updated_at) > duration_ms)
}
