//! The leader's tiering tasks: uploading closed segments and advancing log start offsets. Remote segments are deleted
//! by a separate task (see the `deletions` module), so that slow or failing deletions do not delay uploads (KIP-950).

use super::metadata_topic::{MetadataTopic, consume_metadata};
use super::{PartitionKey, RemoteLogManager};
use crate::backoffs::Backoffs;
use crate::error::TieringError;
use crate::forgotten_topics::ForgottenTopics;
use crate::pending_uploads::{PendingUpload, PendingUploads};
use crate::store_check::run_store_checks;
use client::{Client, ClientOptions};
use log_dirs::{DiskWriter, SpaceReservation};
use network::{ChannelOptions, ClientSecurity, PeerTransport};
use node_context::{DynamicConfig, NodeContext, broker_config};
use partition::ReplicaManager;
use partition::partition::Partition;
use partition_log::{DiskError, SegmentIndexes, SegmentReader, is_same_file_system};
use remote_log::layout::Indexes;
use remote_log::{
    LocalLog, LocalSegment, RemoteLogMetadataEvent, RemoteSegment, SegmentState, TieringPlan,
    TopicIdPartition,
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
use types::Uuid;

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
    pub(super) partitions_with_deletions: RefCell<BTreeSet<PartitionKey>>,
    pub(super) forgotten_topics: RefCell<ForgottenTopics>,
}

/// Runs the tiering tasks until the future is dropped. Must be called in a runtime context that can spawn local
/// (non-`Send`) tasks.
pub async fn run(
    replica_manager: Arc<ReplicaManager>,
    remote_logs: Arc<RemoteLogManager>,
    cluster: LocalClusterAccess,
) {
    let interval = replica_manager
        .context
        .config
        .get_i64("remote.log.manager.task.interval.ms");
    let interval = Duration::from_millis(u64::try_from(interval).unwrap_or(1));
    tokio::task::spawn_local(run_store_checks(
        Arc::clone(&replica_manager),
        Arc::clone(&remote_logs),
    ));
    // Wait until tiering is actually used. Most nodes that have tiered storage enabled start without any tiered topic.
    while replica_manager.partitions.tiered_with_keys().is_empty()
        && replica_manager
            .context
            .image()
            .topics()
            .by_name(remote_log::METADATA_TOPIC)
            .is_none()
    {
        tokio::time::sleep(CONNECT_RETRY_BACKOFF).await;
    }
    let (client, topic) = connect_to_metadata_topic(&replica_manager, &cluster).await;
    tokio::task::spawn_local(consume_metadata(
        Arc::clone(&replica_manager),
        Arc::clone(&remote_logs),
        client.clone(),
        topic.partition_count(),
    ));
    let work = Rc::new(TieringWorker {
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
    tokio::task::spawn_local(Rc::clone(&work).run_deletions(interval));
    tokio::task::spawn_local(Rc::clone(&work).run_orphan_scans());
    work.run_partition_tasks(interval).await;
}

pub(super) fn client_options(context: &NodeContext, cluster: &LocalClusterAccess) -> ClientOptions {
    let client_id = format!("thalweg-tiers-{}", context.node_id);
    let (security, peer_transport) = (cluster.security.clone(), cluster.transport.clone());
    let request_timeout = Duration::from_millis(
        context
            .config
            .get_i64("request.timeout.ms")
            .max(1)
            .unsigned_abs(),
    );
    let channel = ChannelOptions {
        client_id,
        request_timeout,
        security,
        peer_transport,
        ..ChannelOptions::default()
    };
    ClientOptions {
        channel,
        api_timeout: API_TIMEOUT,
    }
}

async fn connect_to_metadata_topic(
    manager: &ReplicaManager,
    cluster: &LocalClusterAccess,
) -> (Client, MetadataTopic) {
    let options = client_options(&manager.context, cluster);
    loop {
        let opened = async {
            let client = Client::connect(&cluster.bootstrap, options.clone()).await?;
            let topic = MetadataTopic::open(manager, &client).await?;
            Ok::<_, client::Error>((client, topic))
        };
        match opened.await {
            Ok(opened) => return opened,
            Err(error) => {
                if manager.context.is_ready() {
                    tracing::warn!(reason = %error, "tiered storage is waiting for topic {} to become available", remote_log::METADATA_TOPIC);
                }
                tokio::time::sleep(CONNECT_RETRY_BACKOFF).await;
            }
        }
    }
}

fn has_leader_tasks(partition: &Partition) -> bool {
    (partition.is_tiered() || partition.should_delete_remote())
        && partition.is_leader()
        && !partition.is_restoring()
}

impl TieringWorker {
    /// Queues the partitions that are due once per `interval`, and processes up to
    /// `remote.log.manager.copier.thread.pool.size` of them concurrently. A partition with more work returns to the end
    /// of the queue, so a slow upload delays no other partition.
    ///
    /// A leader that has yet to find the end of its remote log does not serve. It goes first, and may use
    /// [`RESUME_SLOTS`] more slots.
    async fn run_partition_tasks(self: Rc<Self>, interval: Duration) {
        let (mut queue, mut running) = (
            VecDeque::<PartitionKey>::new(),
            BTreeMap::<PartitionKey, task::Id>::new(),
        );
        let (mut tasks, mut next_scan_at) = (JoinSet::new(), Instant::now());
        loop {
            if Instant::now() >= next_scan_at {
                self.queue_due_partitions(&mut queue, &running);
                if !running.is_empty() {
                    self.report_status();
                }
                next_scan_at = Instant::now() + interval;
            }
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
                let work = Rc::clone(&self);
                let task = tasks.spawn_local(async move {
                    (key, work.step_with_backoff(key, &partition).await)
                });
                running.insert(key, task.id());
            }
            if tasks.is_empty() {
                self.report_status();
            }
            let next_scan =
                tokio::time::timeout_at(next_scan_at, self.remote_logs.upload_requested.notified());
            let finished = tokio::select! {
                biased;
                Some(finished) = tasks.join_next() => finished,
                _requested_or_due = next_scan => {
                    next_scan_at = Instant::now();
                    continue;
                }
            };
            match finished {
                Ok((key, has_more)) => {
                    running.remove(&key);
                    queue.extend(has_more.then_some(key));
                }
                // The panic hook has already logged the panic.
                Err(panicked) => {
                    running.retain(|_, id| *id != panicked.id());
                    self.count_failure();
                }
            }
        }
    }

    /// Adds the partitions that are due to `queue`, unless they are already queued or running.
    fn queue_due_partitions(
        &self,
        queue: &mut VecDeque<PartitionKey>,
        running: &BTreeMap<PartitionKey, task::Id>,
    ) {
        let known: BTreeSet<PartitionKey> = queue.iter().chain(running.keys()).copied().collect();
        let (now, backoffs) = (Instant::now(), self.upload_backoffs.borrow());
        for (key, partition) in self.replica_manager.partitions.tiered_with_keys() {
            let is_due = has_leader_tasks(&partition) && backoffs.is_due(key, now);
            if !is_due || known.contains(&key) {
                continue;
            }

            if partition.is_awaiting_remote_state() {
                queue.push_front(key);
            } else {
                queue.push_back(key);
            }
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
    pub(super) fn led_partition(&self, key: PartitionKey) -> Option<Arc<Partition>> {
        self.replica_manager
            .partitions
            .get(key.0, key.1)
            .filter(|partition| has_leader_tasks(partition))
    }

    /// Counts a failed upload or deletion, and requests a store check to find its cause.
    pub(super) fn count_failure(&self) {
        self.replica_manager
            .context
            .metrics
            .tiered_storage
            .upload_or_delete_failures
            .add(1);
        self.remote_logs.check_requested.notify_one();
    }

    /// Runs a partition's tiering work once, and returns whether more work remains. After a failure, the partition is
    /// not processed again until a backoff has passed.
    async fn step_with_backoff(&self, key: PartitionKey, partition: &Arc<Partition>) -> bool {
        match self.process_partition(key, partition).await {
            Ok(has_more) => {
                self.upload_backoffs.borrow_mut().on_success(key);
                has_more
            }
            Err(reason) => {
                self.count_failure();
                self.upload_backoffs.borrow_mut().on_failure(
                    key,
                    partition.tp.to_string(),
                    reason,
                    Instant::now(),
                );
                false
            }
        }
    }

    async fn process_partition(
        &self,
        key: PartitionKey,
        partition: &Arc<Partition>,
    ) -> Result<bool, TieringError> {
        if !self.remote_logs.metadata_cache.lock().is_complete(key) {
            return Ok(false);
        }
        if partition.is_awaiting_remote_state() {
            return self
                .restore_from_remote(key, partition)
                .await
                .map(|()| true);
        }
        self.remote_logs.update_partition(key, partition);
        if partition.should_delete_remote() {
            if self
                .remote_logs
                .metadata_cache
                .lock()
                .logs
                .contains_key(&key)
            {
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
        self.execute_plan(
            &self.topic_partition(key, partition),
            partition,
            &local,
            plan,
        )
        .await
    }

    /// Plans a partition's next actions. Returns `None` if it is not tiered or this node no longer leads it.
    pub(super) fn plan(
        &self,
        key: PartitionKey,
        partition: &Partition,
    ) -> Result<Option<(LocalLog, TieringPlan)>, TieringError> {
        let Some((local, policy)) = partition
            .tiering_snapshot()
            .map_err(|error| error.to_string())?
        else {
            return Ok(None);
        };
        let (context, known) = (
            &self.replica_manager.context,
            self.remote_logs.metadata_cache.lock(),
        );
        let none = remote_log::RemoteLog::default();
        let remote = known.logs.get(&key).map_or(&none, |(_, log)| log);
        let plan = remote_log::plan_tiering(
            context.clock.wall_time(),
            context.node_id,
            &policy,
            &local,
            remote,
        );
        Ok(Some((local, plan)))
    }

    pub(super) fn topic_partition(
        &self,
        key: PartitionKey,
        partition: &Partition,
    ) -> Arc<TopicIdPartition> {
        let known = self
            .remote_logs
            .metadata_cache
            .lock()
            .logs
            .get(&key)
            .map(|(tp, _)| Arc::clone(tp));
        known.unwrap_or_else(|| {
            Arc::new(TopicIdPartition {
                topic: partition.tp.topic.to_string(),
                topic_id: key.0,
                partition: key.1,
            })
        })
    }

    async fn execute_plan(
        &self,
        tp: &Arc<TopicIdPartition>,
        partition: &Arc<Partition>,
        local: &LocalLog,
        plan: TieringPlan,
    ) -> Result<bool, TieringError> {
        if plan.log_start > local.log_start {
            partition.request_log_start(plan.log_start);
            // Checkpoint the new log start offset first. Otherwise, after a crash, the log start offset could point to
            // records that have been deleted.
            let checkpointed = self.replica_manager.log_dirs[partition.log_dir_index()]
                .flusher
                .request_log_start_checkpoint()
                .await;
            if checkpointed != Ok(true) || partition.log_start_offset() < plan.log_start {
                return Err(format!(
                    "failed to advance the log start offset to {}",
                    plan.log_start
                )
                .into());
            }
            tracing::info!(partition = %partition.tp, log_start = %plan.log_start, "deleted old records from local and remote storage");
            return Ok(true);
        }
        let Some(segment) = plan.segment_to_upload else {
            return self
                .record_topic_definition(tp, &plan.deletions)
                .await
                .map(|()| false);
        };
        self.upload_segment(tp, partition, local, segment).await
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
        tp: &Arc<TopicIdPartition>,
        partition: &Arc<Partition>,
        local: &LocalLog,
        segment: LocalSegment,
    ) -> Result<bool, TieringError> {
        let space = self.reserve_upload_space(segment.bytes)?;

        // Once the upload is recorded, the other replicas delete their copies, and nothing could repair it.
        let verified = Arc::clone(partition);
        let verification = self
            .remote_logs
            .store
            .compute(move || verified.verify_segment(segment.first_offset));
        let verified_crc = verification
            .await
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())?;
        let Some(verified_crc) = verified_crc else {
            return Ok(false);
        };

        let failed = |error: DiskError| error.to_string();
        let Some(files) = partition
            .segment_files(segment.first_offset)
            .map_err(failed)?
        else {
            return Ok(false);
        };
        let SegmentIndexes {
            offsets,
            time_index: timestamp_index,
            producers,
            aborted,
        } = files.read_indexes().map_err(failed)?;
        let indexes = Indexes {
            offsets,
            timestamp_index,
            producers,
            epochs: files.epochs.into_bytes(),
            aborted,
        };
        let now = self.replica_manager.context.clock.wall_time();
        let copy = RemoteSegment {
            id: Uuid::random(&mut self.replica_manager.context.secret_rng.lock()),
            first_offset: segment.first_offset,
            last_offset: segment.last_offset,
            broker: self.replica_manager.context.node_id,
            max_timestamp: segment.max_timestamp,
            updated_at: now,
            epochs: local
                .epoch_history
                .epochs_between(segment.first_offset, segment.last_offset),
            bytes: u32::try_from(segment.bytes)
                .map_err(|_| "cannot upload a segment larger than 4 GiB")?,
            custom_metadata: None,
            state: SegmentState::CopyStarted,
            has_aborted: indexes.aborted.is_some(),
        };
        let upload = self.start_or_resume_upload(tp, copy, &indexes).await?;
        let (store, copy) = (&self.remote_logs.store, &upload.segment);
        let context = &self.replica_manager.context;
        let rate_limit =
            DynamicConfig::new(&context.config, &context.image()).remote_copy_bytes_per_second();
        let rate_limit = rate_limit.min(store.settings().upload_bytes_per_second);
        let file = LogFile {
            reader: Arc::new(files.log),
            verified_crc,
        };
        let put = store
            .upload_segment((tp, copy), &file, &indexes, &upload.data_key, rate_limit)
            .await;
        drop(file);
        if let Some(mut space) = space {
            space.record_written(segment.bytes);
        }
        put.map_err(|error| error.to_string())?;
        // The next record may be written even if writing it fails, so the segment must not be deleted as abandoned.
        self.pending_uploads
            .borrow_mut()
            .remove((tp.topic_id, tp.partition));
        let (id, state) = (copy.id, SegmentState::CopyFinished);
        let finished = RemoteLogMetadataEvent::SegmentUpdated {
            id,
            broker: copy.broker,
            event_time: self.replica_manager.context.clock.wall_time(),
            custom_metadata: None,
            state,
        };
        self.write_events(
            tp,
            &[finished],
            self.topic_definition_if_changed(tp).as_deref(),
        )
        .await?;
        if !self.remote_logs.is_uploaded(tp, id) {
            // Another node has already recorded this segment as deleted, so nothing else will remove the objects that
            // were just uploaded. Delete them now.
            store
                .delete_segment(tp, copy)
                .await
                .map_err(|e| e.to_string())?;
            return Err(
                "another node marked this segment as deleted while it was being uploaded".into(),
            );
        }
        let metrics = &self.replica_manager.context.metrics.tiered_storage;
        metrics.uploaded_segments.add(1);
        metrics.uploaded_bytes.add(segment.bytes);
        tracing::debug!(partition = %partition.tp, first_offset = %segment.first_offset, last_offset = %segment.last_offset, bytes = segment.bytes, "uploaded a segment to tiered storage");
        Ok(true)
    }

    /// Returns the partition's failed upload if it was of the same data. Otherwise records the start of a new upload.
    async fn start_or_resume_upload(
        &self,
        tp: &Arc<TopicIdPartition>,
        segment: RemoteSegment,
        indexes: &Indexes,
    ) -> Result<Rc<PendingUpload>, TieringError> {
        let key = (tp.topic_id, tp.partition);
        let resumable = self.pending_uploads.borrow().get(key).filter(|failed| {
            failed.matches(&segment, indexes)
                && self.remote_logs.segment_state(tp, failed.segment.id)
                    == Some(SegmentState::CopyStarted)
        });
        if let Some(upload) = resumable {
            return Ok(upload);
        }
        let data_key = self
            .remote_logs
            .store
            .generate_data_key()
            .map_err(|error| error.to_string())?;
        let upload = Rc::new(PendingUpload::new(
            Arc::clone(tp),
            segment.clone(),
            indexes,
            data_key,
        ));
        self.pending_uploads
            .borrow_mut()
            .insert(key, Rc::clone(&upload));
        self.write_events(tp, &[RemoteLogMetadataEvent::SegmentAdded(segment)], None)
            .await?;
        Ok(upload)
    }

    /// Writes a partition's events to the metadata topic.
    pub(super) async fn write_events(
        &self,
        tp: &TopicIdPartition,
        events: &[RemoteLogMetadataEvent],
        definition: Option<&str>,
    ) -> Result<(), TieringError> {
        self.topic
            .write_events(
                &self.remote_logs,
                tp,
                events,
                definition,
                self.replica_manager.context.clock.wall_time().0,
            )
            .await
    }

    pub(super) fn config_u64(&self, name: &str) -> u64 {
        let value = broker_config(
            &self.replica_manager.context.config,
            &self.replica_manager.context.quorum.borrow_image(),
            name,
        );
        value
            .and_then(|value| value.parse().ok())
            .unwrap_or(u64::MAX)
    }

    fn update_metrics(&self) {
        let (mut bytes, mut waiting) = (0, 0);
        for (key, partition) in self.replica_manager.partitions.tiered_with_keys() {
            if let Ok(Some((local, _))) = partition.tiering_snapshot() {
                bytes += self.remote_logs.size_bytes(key);
                let to = partition.remote_end_offset();
                waiting += local
                    .segments
                    .iter()
                    .filter(|one| one.last_offset >= to)
                    .map(|one| one.bytes)
                    .sum::<u64>();
            }
        }
        self.replica_manager
            .context
            .metrics
            .tiered_storage
            .bytes
            .set(i64::try_from(bytes).unwrap_or(i64::MAX));
        self.replica_manager
            .context
            .metrics
            .tiered_storage
            .upload_lag_bytes
            .set(i64::try_from(waiting).unwrap_or(i64::MAX));
    }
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
