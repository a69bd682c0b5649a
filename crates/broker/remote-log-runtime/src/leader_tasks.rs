//! The leader's tiering tasks: uploading closed segments and advancing log start offsets. Remote segments are deleted
//! by a separate task (see the `deletions` module), so that slow or failing deletions do not delay uploads (KIP-950).

use super::metadata_topic::{MetadataTopic, consume_metadata};
use crate::backoffs::Backoffs;
use crate::error::TieringError;
use crate::forgotten_topics::ForgottenTopics;
use crate::manager::RemoteLogManager;
use crate::partitions::{local_partition, tiered_partitions};
use crate::pending_uploads::{PendingUpload, PendingUploads};
use crate::store_check::run_store_checks;
use client::{Client, ClientOptions};
use config::keys;
use log_dirs::{DiskWriter, SpaceReservation};
use network::{ChannelOptions, ClientSecurity, PeerTransport};
use node_context::{DynamicConfig, NodeContext, broker_config};
use partition::ReplicaManager;
use partition::partition::Partition;
use partition_log::{DiskError, SegmentFiles, SegmentIndexes, SegmentReader, is_same_file_system};
use remote_log::layout::Indexes;
use remote_log::{
    LocalLog, LocalSegment, RemoteLog, RemoteLogMetadataEvent, RemoteSegment, RemoteTopicPartition,
    SegmentState, TieringPlan,
};
use remote_storage::{Backend, UploadSource};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{self, JoinSet};
use tokio::time::Instant;
use types::{Offset, TopicIdPartition, Uuid};

/// The backoff between attempts to connect to the node's own cluster.
const CONNECT_RETRY_BACKOFF: Duration = Duration::from_millis(250);
/// The number of task slots that uploads cannot take, for leaders that must find the end of their remote logs.
const RESUME_SLOTS: usize = 4;
/// The timeout for the node's requests to its own cluster.
const API_TIMEOUT: Duration = Duration::from_secs(30);

/// The connection settings for the node's own cluster.
#[derive(Clone)]
pub struct LocalClusterAccess {
    /// The address of the node's inter-broker listener.
    pub bootstrap: String,
    /// The TLS and SASL settings for that listener.
    pub security: Option<Arc<ClientSecurity>>,
    /// The in-memory transport used in simulation tests. `None` in production.
    pub transport: Option<Arc<dyn PeerTransport>>,
}

pub(super) struct TieringWorker {
    pub(super) replica_manager: Arc<ReplicaManager>,
    pub(super) remote_logs: Arc<RemoteLogManager>,
    pub(super) client: Client,
    pub(super) topic: MetadataTopic,
    upload_backoffs: RefCell<Backoffs>,
    pub(super) deletion_backoffs: RefCell<Backoffs>,
    pub(super) pending_uploads: RefCell<PendingUploads>,
    /// The partitions that have remote segments to delete. The deletion task visits only these.
    pub(super) partitions_with_deletions: RefCell<BTreeSet<TopicIdPartition>>,
    pub(super) forgotten_topics: RefCell<ForgottenTopics>,
}

/// The partitions that wait for a task slot, and those that have one.
#[derive(Default)]
struct PartitionTasks {
    queue: VecDeque<TopicIdPartition>,
    running: BTreeMap<TopicIdPartition, task::Id>,
    /// Each task returns its partition, and whether that has more work.
    tasks: JoinSet<(TopicIdPartition, bool)>,
}

/// Runs the tiering tasks until the future is dropped. Must be called in a runtime context that can spawn local
/// (non-`Send`) tasks.
pub async fn run(
    replica_manager: Arc<ReplicaManager>,
    remote_logs: Arc<RemoteLogManager>,
    cluster: LocalClusterAccess,
) {
    let config = &replica_manager.context.config;
    let interval_ms = config.get(keys::REMOTE_LOG_MANAGER_TASK_INTERVAL_MS);
    let interval = Duration::from_millis(u64::try_from(interval_ms).unwrap_or(1));

    tokio::task::spawn_local(run_store_checks(
        Arc::clone(&replica_manager),
        Arc::clone(&remote_logs),
    ));

    // Wait until tiering is actually used. Most nodes that have tiered storage enabled start without any tiered topic.
    while !is_tiering_used(&replica_manager) {
        tokio::time::sleep(CONNECT_RETRY_BACKOFF).await;
    }

    let (client, topic) = connect_to_metadata_topic(&replica_manager, &cluster).await;
    tokio::task::spawn_local(consume_metadata(
        Arc::clone(&replica_manager),
        Arc::clone(&remote_logs),
        client.clone(),
        topic.partition_count(),
    ));

    let worker = Rc::new(TieringWorker {
        replica_manager,
        remote_logs,
        client,
        topic,
        upload_backoffs: RefCell::new(Backoffs::new("upload")),
        deletion_backoffs: RefCell::new(Backoffs::new("deletion")),
        pending_uploads: RefCell::default(),
        partitions_with_deletions: RefCell::default(),
        forgotten_topics: RefCell::default(),
    });
    tokio::task::spawn_local(Rc::clone(&worker).run_deletions(interval));
    tokio::task::spawn_local(Rc::clone(&worker).run_orphan_scans());
    worker.run_partition_tasks(interval).await;
}

/// Returns whether this node has a tiered partition, or the cluster has the metadata topic.
fn is_tiering_used(manager: &ReplicaManager) -> bool {
    if !tiered_partitions(manager).is_empty() {
        return true;
    }

    let image = manager.context.image();
    image.topics().by_name(remote_log::METADATA_TOPIC).is_some()
}

pub(super) fn client_options(context: &NodeContext, cluster: &LocalClusterAccess) -> ClientOptions {
    let request_timeout_ms = context.config.get(keys::REQUEST_TIMEOUT_MS).max(1);
    let channel = ChannelOptions {
        client_id: format!("thalweg-tiers-{}", context.node_id),
        request_timeout: Duration::from_millis(request_timeout_ms.unsigned_abs()),
        security: cluster.security.clone(),
        peer_transport: cluster.transport.clone(),
        ..ChannelOptions::default()
    };

    ClientOptions {
        channel,
        api_timeout: API_TIMEOUT,
    }
}

/// Connects to the node's own cluster and opens the metadata topic. Retries until that succeeds.
async fn connect_to_metadata_topic(
    manager: &ReplicaManager,
    cluster: &LocalClusterAccess,
) -> (Client, MetadataTopic) {
    let options = client_options(&manager.context, cluster);

    loop {
        let attempt = async {
            let client = Client::connect(&cluster.bootstrap, options.clone()).await?;
            let topic = MetadataTopic::open(manager, &client).await?;
            Ok::<_, client::Error>((client, topic))
        };
        let error = match attempt.await {
            Ok(opened) => return opened,
            Err(error) => error,
        };

        if manager.context.is_ready() {
            tracing::warn!(reason = %error, "tiered storage is waiting for topic {} to become available", remote_log::METADATA_TOPIC);
        }
        tokio::time::sleep(CONNECT_RETRY_BACKOFF).await;
    }
}

fn has_leader_tasks(partition: &Partition) -> bool {
    let uses_tiering = partition.is_tiered() || partition.should_delete_remote();
    uses_tiering && partition.is_leader() && !partition.is_restoring()
}

impl TieringWorker {
    /// Queues the partitions that are due once per `interval`, and processes up to
    /// `remote.log.manager.copier.thread.pool.size` of them concurrently. A partition with more work returns to the end
    /// of the queue, so a slow upload delays no other partition.
    ///
    /// A leader that has yet to find the end of its remote log does not serve. It goes first, and may use
    /// [`RESUME_SLOTS`] more slots.
    async fn run_partition_tasks(self: Rc<Self>, interval: Duration) {
        let mut partitions = PartitionTasks::default();
        let mut next_scan_at = Instant::now();

        loop {
            if Instant::now() >= next_scan_at {
                self.queue_due_partitions(&mut partitions);
                if !partitions.running.is_empty() {
                    self.report_status();
                }
                next_scan_at = Instant::now() + interval;
            }

            self.start_queued_tasks(&mut partitions);
            if partitions.tasks.is_empty() {
                self.report_status();
            }

            // Wait until a task ends, or until the next scan is due or requested.
            let next_scan =
                tokio::time::timeout_at(next_scan_at, self.remote_logs.upload_requested.notified());
            let finished = tokio::select! {
                biased;
                Some(finished) = partitions.tasks.join_next() => finished,
                _requested_or_due = next_scan => {
                    next_scan_at = Instant::now();
                    continue;
                }
            };

            self.on_task_finished(&mut partitions, finished);
        }
    }

    /// Frees the slot of a task that has ended, and queues its partition again if that has more work.
    fn on_task_finished(
        &self,
        partitions: &mut PartitionTasks,
        finished: Result<(TopicIdPartition, bool), task::JoinError>,
    ) {
        match finished {
            Ok((key, has_more)) => {
                partitions.running.remove(&key);
                if has_more {
                    partitions.queue.push_back(key);
                }
            }
            // The panic hook has already logged the panic.
            Err(panicked) => {
                partitions.running.retain(|_, id| *id != panicked.id());
                self.count_failure();
            }
        }
    }

    /// Adds the partitions that are due to the queue, unless they are already queued or running.
    fn queue_due_partitions(&self, partitions: &mut PartitionTasks) {
        let PartitionTasks { queue, running, .. } = partitions;
        let scheduled: BTreeSet<TopicIdPartition> =
            queue.iter().chain(running.keys()).copied().collect();
        let now = Instant::now();
        let backoffs = self.upload_backoffs.borrow();

        for (key, partition) in tiered_partitions(&self.replica_manager) {
            let is_due = has_leader_tasks(&partition) && backoffs.is_due(key, now);
            if !is_due || scheduled.contains(&key) {
                continue;
            }

            if partition.is_awaiting_remote_state() {
                queue.push_front(key);
            } else {
                queue.push_back(key);
            }
        }
    }

    /// Starts a task for each partition at the front of the queue, for as long as a slot is free.
    fn start_queued_tasks(self: &Rc<Self>, partitions: &mut PartitionTasks) {
        let PartitionTasks {
            queue,
            running,
            tasks,
        } = partitions;
        let context = &self.replica_manager.context;
        let max_running =
            DynamicConfig::new(&context.config, &context.image()).remote_copier_threads();

        while let Some(&key) = queue.front() {
            let Some(partition) = self.led_partition(key) else {
                queue.pop_front();
                continue;
            };

            let slots = if partition.is_awaiting_remote_state() {
                max_running + RESUME_SLOTS
            } else {
                max_running
            };
            if running.len() >= slots {
                break;
            }

            queue.pop_front();
            let worker = Rc::clone(self);
            let task = tasks.spawn_local(async move {
                let has_more = worker.step_with_backoff(key, &partition).await;
                (key, has_more)
            });
            running.insert(key, task.id());
        }
    }

    /// Updates the metrics, and the failures that `thalweg doctor` reports.
    fn report_status(&self) {
        let mut backoffs = self.upload_backoffs.borrow_mut();
        backoffs.retain(|key| self.led_partition(key).is_some());
        self.remote_logs.store_problems.lock().uploads = backoffs.persistent_failure();
        self.update_metrics();
    }

    /// Returns a partition if this node is responsible for its uploads and deletions.
    pub(super) fn led_partition(&self, key: TopicIdPartition) -> Option<Arc<Partition>> {
        local_partition(&self.replica_manager, key).filter(|partition| has_leader_tasks(partition))
    }

    /// Counts a failed upload or deletion, and requests a store check to find its cause.
    pub(super) fn count_failure(&self) {
        let metrics = &self.replica_manager.context.metrics.tiered_storage;
        metrics.upload_or_delete_failures.add(1);
        self.remote_logs.check_requested.notify_one();
    }

    /// Runs a partition's tiering work once, and returns whether more work remains. After a failure, the partition is
    /// not processed again until a backoff has passed.
    async fn step_with_backoff(&self, key: TopicIdPartition, partition: &Arc<Partition>) -> bool {
        match self.process_partition(key, partition).await {
            Ok(has_more) => {
                self.upload_backoffs.borrow_mut().on_success(key);
                has_more
            }
            Err(reason) => {
                self.count_failure();
                let name = partition.tp.to_string();
                self.upload_backoffs
                    .borrow_mut()
                    .on_failure(key, name, reason, Instant::now());
                false
            }
        }
    }

    /// Performs the next tiering action of a partition that this node leads. Returns whether more work remains.
    async fn process_partition(
        &self,
        key: TopicIdPartition,
        partition: &Arc<Partition>,
    ) -> Result<bool, TieringError> {
        // A plan from partly loaded metadata would not know all of the partition's remote segments.
        if !self.remote_logs.metadata_cache.lock().is_complete(key) {
            return Ok(false);
        }

        if partition.is_awaiting_remote_state() {
            self.restore_from_remote(key, partition).await?;
            return Ok(true);
        }

        self.remote_logs.update_partition(key, partition);
        if partition.should_delete_remote() {
            let has_remote_segments = self.remote_logs.metadata_cache.lock().log(key).is_some();
            if has_remote_segments {
                self.partitions_with_deletions.borrow_mut().insert(key);
            }
            return Ok(false);
        }

        let Some((local, plan)) = self.plan(key, partition)? else {
            return Ok(false);
        };
        if !plan.deletions.is_empty() {
            self.partitions_with_deletions.borrow_mut().insert(key);
        }

        let tp = self.topic_partition(key, partition);
        self.execute_plan(&tp, partition, &local, plan).await
    }

    /// Plans a partition's next actions. Returns `None` if it is not tiered or this node no longer leads it.
    pub(super) fn plan(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
    ) -> Result<Option<(LocalLog, TieringPlan)>, TieringError> {
        let snapshot = partition
            .tiering_snapshot()
            .map_err(|error| error.to_string())?;
        let Some((local, policy)) = snapshot else {
            return Ok(None);
        };

        let cache = self.remote_logs.metadata_cache.lock();
        let empty_log = RemoteLog::default();
        let remote = cache.log(key).unwrap_or(&empty_log);

        let context = &self.replica_manager.context;
        let plan = remote_log::plan_tiering(
            context.cluster_time().expiry,
            context.node_id,
            &policy,
            &local,
            remote,
        );
        Ok(Some((local, plan)))
    }

    pub(super) fn topic_partition(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
    ) -> Arc<RemoteTopicPartition> {
        if let Some(tp) = self.remote_logs.metadata_cache.lock().topic_partition(key) {
            return tp;
        }

        Arc::new(RemoteTopicPartition {
            topic: partition.tp.topic.to_string(),
            topic_id: key.topic_id,
            partition: key.partition.0,
        })
    }

    /// Performs the first action of `plan`, other than deletions. Returns whether more work remains.
    async fn execute_plan(
        &self,
        tp: &Arc<RemoteTopicPartition>,
        partition: &Arc<Partition>,
        local: &LocalLog,
        plan: TieringPlan,
    ) -> Result<bool, TieringError> {
        if plan.log_start > local.log_start {
            self.advance_log_start(partition, plan.log_start).await?;
            return Ok(true);
        }

        if let Some(segment) = plan.segment_to_upload {
            return self.upload_segment(tp, partition, local, segment).await;
        }

        self.record_topic_definition(tp, &plan.deletions).await?;
        Ok(false)
    }

    async fn advance_log_start(
        &self,
        partition: &Partition,
        log_start: Offset,
    ) -> Result<(), TieringError> {
        partition.request_log_start(log_start);

        // Checkpoint the new log start offset first. Otherwise, after a crash, the log start offset could point to
        // records that have been deleted.
        let flusher = &self.replica_manager.log_dirs[partition.log_dir_index()].flusher;
        let is_checkpointed = flusher.request_log_start_checkpoint().await == Ok(true);
        if !is_checkpointed || partition.log_start_offset() < log_start {
            return Err(format!("failed to advance the log start offset to {log_start}").into());
        }

        tracing::info!(partition = %partition.tp, %log_start, "deleted old records from local and remote storage");
        Ok(())
    }

    /// Reserves `bytes` for an upload, if tiered storage is a directory on the file system of a log directory.
    fn reserve_upload_space(
        &self,
        bytes: u64,
    ) -> Result<Option<SpaceReservation<'_>>, TieringError> {
        let Backend::FileSystem(root) = &self.remote_logs.store.settings().backend else {
            return Ok(None);
        };

        let mut log_dirs = self.replica_manager.log_dirs.iter();
        let Some(shared) = log_dirs
            .find(|handle| !handle.is_offline() && is_same_file_system(handle.dir.path(), root))
        else {
            return Ok(None);
        };

        match shared
            .space_budget
            .try_reserve(DiskWriter::TieredUpload, bytes)
        {
            Some(reservation) => Ok(Some(reservation)),
            None => Err(
                "tiered storage shares its disk with a log dir, which has no space for the segment"
                    .into(),
            ),
        }
    }

    /// Uploads a segment. Returns false if it was deleted in the meantime.
    async fn upload_segment(
        &self,
        tp: &Arc<RemoteTopicPartition>,
        partition: &Arc<Partition>,
        local: &LocalLog,
        segment: LocalSegment,
    ) -> Result<bool, TieringError> {
        let space = self.reserve_upload_space(segment.bytes)?;

        // Once the upload is recorded, the other replicas delete their copies, and nothing could repair it.
        let Some(verified_crc) = self.verify_segment(partition, segment.first_offset).await? else {
            return Ok(false);
        };
        let Some(files) = partition.segment_files(segment.first_offset)? else {
            return Ok(false);
        };
        let (file, indexes) = read_upload_source(files, verified_crc)?;

        let remote_segment = self.new_remote_segment(local, &segment, &indexes)?;
        let upload = self
            .start_or_resume_upload(tp, remote_segment, &indexes)
            .await?;

        self.copy_to_store(tp, &upload, file, &indexes, space)
            .await?;

        self.finish_upload(tp, &upload.segment).await?;

        let metrics = &self.replica_manager.context.metrics.tiered_storage;
        metrics.uploaded_segments.add(1);
        metrics.uploaded_bytes.add(segment.bytes);
        tracing::debug!(partition = %partition.tp, first_offset = %segment.first_offset, last_offset = %segment.last_offset, bytes = segment.bytes, "uploaded a segment to tiered storage");
        Ok(true)
    }

    /// Writes the objects of `upload` to the store. `space` is their reservation, if they share a log directory's disk.
    async fn copy_to_store(
        &self,
        tp: &RemoteTopicPartition,
        upload: &PendingUpload,
        file: LogFile,
        indexes: &Indexes,
        space: Option<SpaceReservation<'_>>,
    ) -> Result<(), TieringError> {
        let store = &self.remote_logs.store;
        let rate_limit = self.upload_bytes_per_second();
        let result = store
            .upload_segment(
                (tp, &upload.segment),
                &file,
                indexes,
                &upload.data_key,
                rate_limit,
            )
            .await;
        drop(file);

        // A failed upload may have left objects behind, so its space counts as used too.
        if let Some(mut space) = space {
            space.record_written(u64::from(upload.segment.bytes));
        }
        Ok(result?)
    }

    /// Verifies the batches of a local segment, and returns the checksum of its file. Returns `None` if the segment was
    /// deleted in the meantime.
    async fn verify_segment(
        &self,
        partition: &Arc<Partition>,
        first_offset: Offset,
    ) -> Result<Option<u32>, TieringError> {
        let partition = Arc::clone(partition);
        let verify = move || partition.verify_segment(first_offset);

        let verified = self.remote_logs.store.compute(verify).await?;
        verified.map_err(|error| error.to_string().into())
    }

    /// Creates the metadata for an upload of `segment`, with a new remote segment ID.
    fn new_remote_segment(
        &self,
        local: &LocalLog,
        segment: &LocalSegment,
        indexes: &Indexes,
    ) -> Result<RemoteSegment, TieringError> {
        let context = &self.replica_manager.context;
        let now = context.cluster_time().stamp;
        let id = Uuid::random(&mut context.secret_rng.lock());
        let epochs = local
            .epoch_history
            .epochs_between(segment.first_offset, segment.last_offset);
        let bytes = u32::try_from(segment.bytes)
            .map_err(|_| "cannot upload a segment larger than 4 GiB")?;

        Ok(RemoteSegment {
            id,
            first_offset: segment.first_offset,
            last_offset: segment.last_offset,
            broker: context.node_id,
            max_timestamp: segment.max_timestamp,
            updated_at: now,
            epochs,
            bytes,
            custom_metadata: None,
            state: SegmentState::CopyStarted,
            has_aborted: indexes.aborted.is_some(),
        })
    }

    /// Returns the lower of the broker's and the store's limit for uploads.
    fn upload_bytes_per_second(&self) -> u64 {
        let context = &self.replica_manager.context;
        let broker_limit =
            DynamicConfig::new(&context.config, &context.image()).remote_copy_bytes_per_second();
        broker_limit.min(self.remote_logs.store.settings().upload_bytes_per_second)
    }

    /// Records that all objects of `segment` are in the store.
    async fn finish_upload(
        &self,
        tp: &RemoteTopicPartition,
        segment: &RemoteSegment,
    ) -> Result<(), TieringError> {
        // The next record may be written even if writing it fails, so the segment must not be deleted as abandoned.
        self.pending_uploads.borrow_mut().remove(tp.key());

        let finished = RemoteLogMetadataEvent::SegmentUpdated {
            id: segment.id,
            broker: segment.broker,
            event_time: self.replica_manager.context.cluster_time().stamp,
            custom_metadata: None,
            state: SegmentState::CopyFinished,
        };
        let definition = self.topic_definition_if_changed(tp);
        self.write_events(tp, &[finished], definition.as_deref())
            .await?;

        if !self.remote_logs.is_uploaded(tp, segment.id) {
            // Another node has already recorded this segment as deleted, so nothing else will remove the objects that
            // were just uploaded. Delete them now.
            self.remote_logs.store.delete_segment(tp, segment).await?;
            return Err(
                "another node marked this segment as deleted while it was being uploaded".into(),
            );
        }
        Ok(())
    }

    /// Returns the partition's failed upload if it was of the same data. Otherwise records the start of a new upload.
    async fn start_or_resume_upload(
        &self,
        tp: &Arc<RemoteTopicPartition>,
        segment: RemoteSegment,
        indexes: &Indexes,
    ) -> Result<Rc<PendingUpload>, TieringError> {
        let failed_upload = self.pending_uploads.borrow().get(tp.key());
        if let Some(upload) = failed_upload
            && upload.matches(&segment, indexes)
            && self.remote_logs.segment_state(tp, upload.segment.id)
                == Some(SegmentState::CopyStarted)
        {
            return Ok(upload);
        }

        let data_key = self.remote_logs.store.generate_data_key()?;
        let upload = Rc::new(PendingUpload::new(
            Arc::clone(tp),
            segment.clone(),
            indexes,
            data_key,
        ));
        self.pending_uploads
            .borrow_mut()
            .insert(tp.key(), Rc::clone(&upload));

        self.write_events(tp, &[RemoteLogMetadataEvent::SegmentAdded(segment)], None)
            .await?;
        Ok(upload)
    }

    /// Writes a partition's events to the metadata topic.
    pub(super) async fn write_events(
        &self,
        tp: &RemoteTopicPartition,
        events: &[RemoteLogMetadataEvent],
        definition: Option<&str>,
    ) -> Result<(), TieringError> {
        let now_ms = self.replica_manager.context.cluster_time().stamp.0;
        self.topic
            .write_events(&self.remote_logs, tp, events, definition, now_ms)
            .await
    }

    pub(super) fn config_u64(&self, name: &str) -> u64 {
        let context = &self.replica_manager.context;
        let value = broker_config(&context.config, &context.quorum.borrow_image(), name);
        value
            .and_then(|value| value.parse().ok())
            .unwrap_or(u64::MAX)
    }

    /// Publishes the remote bytes of the partitions that this node leads, and the bytes that await an upload.
    fn update_metrics(&self) {
        let mut remote_bytes = 0;
        let mut lag_bytes = 0;

        for (key, partition) in tiered_partitions(&self.replica_manager) {
            let Ok(Some((local, _))) = partition.tiering_snapshot() else {
                continue;
            };
            remote_bytes += self.remote_logs.size_bytes(key);

            let uploaded_end = partition.remote_end_offset();
            for segment in &local.segments {
                if segment.last_offset >= uploaded_end {
                    lag_bytes += segment.bytes;
                }
            }
        }

        let metrics = &self.replica_manager.context.metrics.tiered_storage;
        metrics
            .bytes
            .set(i64::try_from(remote_bytes).unwrap_or(i64::MAX));
        metrics
            .upload_lag_bytes
            .set(i64::try_from(lag_bytes).unwrap_or(i64::MAX));
    }
}

/// Reads the indexes of a segment, and returns them with its log file.
fn read_upload_source(
    files: SegmentFiles,
    verified_crc: u32,
) -> Result<(LogFile, Indexes), DiskError> {
    let SegmentIndexes {
        offsets,
        time_index: timestamp_index,
        producers,
        aborted,
    } = files.read_indexes()?;

    let indexes = Indexes {
        offsets,
        timestamp_index,
        producers,
        epochs: files.epochs.into_bytes(),
        aborted,
    };
    let file = LogFile {
        reader: Arc::new(files.log),
        verified_crc,
    };
    Ok((file, indexes))
}

/// The log file of a segment being uploaded.
#[derive(Clone)]
struct LogFile {
    reader: Arc<SegmentReader>,
    verified_crc: u32,
}

impl UploadSource for LogFile {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read_at(buffer, position)
    }

    fn verified_crc(&self) -> u32 {
        self.verified_crc
    }

    fn share(&self) -> Option<Arc<dyn UploadSource>> {
        Some(Arc::new(self.clone()))
    }
}
