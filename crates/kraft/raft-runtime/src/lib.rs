//! The I/O layer of the metadata quorum. It holds the `__cluster_metadata-0` log and files, the Raft state machine and
//! the controller behind one lock, and handles messages between quorum nodes.
//!
//! For each metadata change, the controller generates records. They are appended to the log, applied to the
//! controller's state, synced to disk and committed by the quorum. The publisher then applies them to the published
//! image, after which the response is sent. Work that grows with the cluster is done in batches, between which the lock
//! is released. A failed write is fatal, because a controller must not run without its metadata log.
//!
//! Generating the records does no disk I/O. They are written to disk later, by the quorum thread or by the log
//! directory's disk sync thread, whichever runs first.
//!
//! Every node has the log, but only the active controller generates records. The other nodes apply committed records. A
//! newly elected controller starts from the committed records plus the uncommitted tail of its log.

mod activity;
mod batch_encoding;
mod batches;
mod bootstrap;
mod bootstrap_records;
mod config_check;
mod controller_client;
mod damage;
mod event_loop;
mod event_queue;
mod executed_requests;
mod handlers;
mod known_damage;
mod leader_clock;
mod load;
mod local_state;
mod names;
mod nodes;
mod peer_failures;
mod position;
mod position_file;
mod publisher;
mod recovery;
mod replay;
mod salvage;
mod session_events;
mod sessions;
mod settings;
mod snapshot;
mod snapshot_download;
mod snapshot_file;
mod state_lock;
mod status;
mod voters;
mod wire;

use crate::batch_encoding::encode_records;
use crate::event_queue::{EventQueue, ResponseCallback};
use crate::executed_requests::ExecutedRequests;
use crate::known_damage::LogDamage;
use crate::peer_failures::PeerFailures;
use crate::publisher::{CommittedEntries, MetadataLogEntry, MetadataPublisher};
use crate::session_events::SessionEvents;
use crate::snapshot_download::SnapshotDownload;
use crate::state_lock::{StateGuard, StateLock};
use arc_swap::ArcSwap;
use controller::{Controller, ControllerResult, VersionedRecord};
use log_dirs::{Committer, GroupCommitMember, SharedLogDir};
use metadata::MetadataImage;
use network::PeerTransport;
use parking_lot::Mutex;
use partition_log::{Disk, DiskError, Log, PendingLogSync};
use raft::{EpochEnd, Quorum, RaftInput, RaftOutput, RequestId};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use telemetry::Metrics;
use tokio::sync::Notify;
use types::{ApiError, AwaitedOffset, Clock, ErrorCode, NodeId, Offset, Timestamp, Uuid};

pub use activity::QuorumActivity;
pub use bootstrap::{
    BootstrapSnapshot, feature_level, format_log_dirs, initial_feature_records, initial_voter,
};
pub use controller::scram_record;
pub use controller_client::{
    ControllerClient, ControllerConnections, LogDirAssigner, PendingResponse, RequestCaller,
};
pub use executed_requests::{RequestAttempt, unknown_outcome_error};
pub use handlers::ResponseFuture;
pub use leader_clock::LeaderClock;
pub use load::{LoadedMetadata, MetadataDirState, load};
pub use names::{METADATA_DIR, METADATA_TOPIC};
pub use nodes::NodeAddressBook;
pub use publisher::MetadataListener;
pub use raft::QuorumRole;
pub use recovery::{MetadataCopy, recoveries_before};
pub use snapshot::SnapshotConfig;
pub use status::{QuorumStatus, ReplicaStatus};

struct LockedQuorumState {
    quorum: Quorum,
    log: Log,
    /// The controller. While this node is the leader, its state reflects the entire log, including uncommitted records.
    /// On other nodes its metadata is empty.
    controller: Controller,
    /// Records that are appended but not yet committed.
    pending: VecDeque<MetadataLogEntry>,
    /// Actions that the Raft state machine requested during [`MetadataQuorum::append`] and that have not been executed
    /// yet.
    deferred_outputs: Vec<RaftOutput>,
    /// Whether the metadata log is already queued for the log directory's next group commit (one shared fsync).
    is_commit_queued: bool,
    /// Whether records were appended since the last sync was started.
    has_unsynced_records: bool,
    /// Bytes appended since the last snapshot.
    bytes_since_snapshot: u64,
    last_snapshot_at: Timestamp,
    /// Requests from other nodes that are awaiting a response.
    pending_responses: BTreeMap<RequestId, ResponseCallback>,
    next_request: u64,
    /// Addresses of the other nodes, and the identifiers sent in quorum messages.
    nodes: NodeAddressBook,
    executed_requests: ExecutedRequests,
    /// Bootstrap records, which the leader of a new cluster writes first.
    bootstrap: Vec<VersionedRecord>,
}

/// External dependencies of the quorum.
pub struct QuorumDependencies {
    /// The log directory that holds the metadata log. Metadata records are not written to its write-ahead log, but that
    /// must still be checked for errors: if one of its syncs has failed, a successful sync of the metadata log cannot
    /// be trusted.
    pub log_dir: SharedLogDir,
    /// The node's clock.
    pub clock: Arc<dyn Clock>,
    /// Connections to the other nodes.
    pub peer_transport: Arc<dyn PeerTransport>,
    /// Separate connections for voter changes, whose responses can be slow and must not block replication.
    pub voter_change_transport: Arc<dyn PeerTransport>,
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
}

/// This node's handle to the metadata quorum.
pub struct MetadataQuorum {
    /// A weak reference to this quorum, to hand to the disk sync thread and to callbacks that send responses later.
    weak_self: Weak<MetadataQuorum>,
    inner: StateLock<LockedQuorumState>,
    sessions: SessionEvents,
    event_queue: EventQueue,
    /// The snapshot that is being fetched from the leader. Only the quorum thread uses it.
    snapshot_download: Mutex<Option<SnapshotDownload>>,
    publisher: MetadataPublisher,
    /// A copy of the Raft state, as of the last event that the Raft state machine processed.
    status: ArcSwap<QuorumStatus>,
    /// Whether `status` has listed this node as a voter since the process started.
    has_been_voter: AtomicBool,
    /// Notified when the leader in `status` changes or becomes unknown.
    leader_changed: Notify,
    /// See [`MetadataQuorum::take_leader_clock`].
    leader_clock: Mutex<Option<LeaderClock>>,
    peer_failures: PeerFailures,
    activity: QuorumActivity,
    failed: OnceLock<DiskError>,
    damage: LogDamage,
    /// A copy of [`Quorum::committed_position`] that can be read without the quorum lock.
    committed_position: Mutex<EpochEnd>,
    /// The committed position that this process last wrote to each log directory.
    stored_positions: Mutex<BTreeMap<PathBuf, EpochEnd>>,
    /// See [`MetadataQuorum::recovery_point`]. It changes only under the quorum lock.
    recovery_point: Mutex<Offset>,
    deps: QuorumDependencies,
    node: NodeId,
    cluster_id: String,
    /// The ID of the metadata directory.
    directory_id: Uuid,
    /// The name of the controller listener.
    listener: String,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

fn storage_error(error: &DiskError) -> ApiError {
    ApiError::new(
        ErrorCode::KafkaStorageError,
        format!("the metadata log is offline: {error}"),
    )
}

impl MetadataQuorum {
    /// Creates the quorum from the loaded state. `subscriber` is notified of metadata changes.
    pub fn new(
        loaded: LoadedMetadata,
        deps: QuorumDependencies,
        subscriber: Box<dyn MetadataListener>,
    ) -> Arc<Self> {
        let status = QuorumStatus::from_quorum(&loaded.quorum, loaded.node, &loaded.nodes);
        let cluster_id = loaded.nodes.cluster_id.clone();
        let directory_id = loaded.nodes.directory_id;
        let listener = loaded.nodes.listener.clone();

        let entries = loaded
            .uncommitted_records
            .into_iter()
            .map(|(provenance, record)| MetadataLogEntry { provenance, record });
        let snapshot_end = loaded.image.provenance().offset.plus(1);
        let inner = LockedQuorumState {
            quorum: loaded.quorum,
            log: loaded.log,
            controller: loaded.controller,
            pending: entries.collect(),
            deferred_outputs: Vec::new(),
            is_commit_queued: false,
            has_unsynced_records: false,
            bytes_since_snapshot: loaded.bytes_since_snapshot,
            last_snapshot_at: deps.clock.wall_time(),
            pending_responses: BTreeMap::new(),
            next_request: 0,
            nodes: loaded.nodes,
            executed_requests: ExecutedRequests::starting_at(snapshot_end),
            bootstrap: loaded.bootstrap,
        };

        Arc::new_cyclic(|weak_self| Self {
            weak_self: Weak::clone(weak_self),
            inner: StateLock::new(inner),
            sessions: SessionEvents::default(),
            event_queue: EventQueue::new(Arc::clone(&deps.metrics)),
            snapshot_download: Mutex::new(None),
            publisher: MetadataPublisher::new(loaded.image, subscriber),
            status: ArcSwap::from_pointee(status),
            has_been_voter: AtomicBool::new(false),
            leader_changed: Notify::new(),
            leader_clock: Mutex::new(None),
            peer_failures: PeerFailures::default(),
            activity: QuorumActivity::new(deps.clock.monotonic()),
            failed: OnceLock::new(),
            damage: LogDamage::default(),
            committed_position: Mutex::new(EpochEnd::EMPTY),
            stored_positions: Mutex::default(),
            recovery_point: Mutex::new(Offset::ZERO),
            deps,
            node: loaded.node,
            cluster_id,
            directory_id,
            listener,
            disk: loaded.disk,
            dir: loaded.dir,
        })
    }

    /// Syncs the existing log to disk, then starts participating in the quorum.
    ///
    /// # Errors
    /// Returns an error if a disk operation fails.
    pub fn start(&self) -> Result<(), DiskError> {
        let mut inner = self.inner.lock();
        self.sync(&mut inner)?;

        let end = inner.quorum.log_end();
        self.step_raft(&mut inner, RaftInput::LogDurableUpTo(end))?;
        self.step_raft(&mut inner, RaftInput::Tick)?;

        self.request_commit(inner);
        Ok(())
    }

    /// Like [`MetadataQuorum::start`], for a sole voter, which becomes leader immediately. Everything is synced and
    /// published when this returns.
    ///
    /// # Errors
    /// Returns an error if a disk operation fails.
    pub fn start_as_sole_voter(&self) -> Result<(), DiskError> {
        self.start()?;

        let mut inner = self.inner.lock();
        self.finish_sweep(&mut inner);

        // The metadata loaded from the snapshot is already committed, but it is not published until the quorum commits
        // its first record after startup. Sync the log now, so that this happens immediately.
        self.sync(&mut inner)?;
        drop(inner);

        self.publisher.publish();
        Ok(())
    }

    /// Returns an error that explains why no quorum leader is known, based on the last response from each controller.
    /// The error code is INCONSISTENT_CLUSTER_ID or NOT_CONTROLLER. Returns `None` if a leader is known.
    pub fn no_leader_error(&self) -> Option<ApiError> {
        if self.status.load().leader != NodeId::NONE {
            return None;
        }
        Some(self.peer_failures.summary())
    }

    /// Returns whether this node is the only voter, and so becomes leader as soon as it starts.
    pub fn is_sole_voter(&self) -> bool {
        self.inner.lock().quorum.is_sole_voter()
    }

    /// Returns whether another thread holds the quorum lock, for example during slow disk I/O. While the lock is held,
    /// this node cannot learn of a new leader.
    pub fn is_lock_held(&self) -> bool {
        self.inner.is_locked()
    }

    /// Acquires the quorum lock so that the controller can handle an operation. Fails if this node is not the active
    /// controller or the metadata log has failed.
    async fn lock_active_controller(&self) -> Result<StateGuard<'_, LockedQuorumState>, ApiError> {
        self.check_active_controller(self.is_active())?;
        Ok(self.inner.lock_async().await)
    }

    /// Runs `decide` on the controller and appends the resulting records. Returns the response and the log position
    /// that must be committed before it is sent.
    fn submit<R>(
        &self,
        mut inner: StateGuard<'_, LockedQuorumState>,
        decide: impl FnOnce(&mut Controller, Offset) -> Result<ControllerResult<R>, ApiError>,
    ) -> Result<(R, AwaitedOffset), ApiError> {
        let reply = self.run_controller_operation(&mut inner, decide)?;

        // Wait for the log end offset to be committed even if this request generated no records, because the response
        // can depend on earlier records that are still uncommitted.
        let awaited = AwaitedOffset {
            end: inner.quorum.log_end(),
            epoch: inner.quorum.epoch(),
        };
        self.request_commit(inner);
        Ok((reply, awaited))
    }

    /// Releases the lock, wakes the quorum thread to write the appended records or to continue a partition sweep, and
    /// queues the log to be synced to disk in a commit of its own.
    fn request_commit(&self, mut inner: StateGuard<'_, LockedQuorumState>) {
        let needs_commit = inner.has_unsynced_records && !inner.is_commit_queued;
        if needs_commit {
            inner.is_commit_queued = true;
        }
        let has_work = !inner.deferred_outputs.is_empty() || inner.is_sweep_due();
        drop(inner);

        if has_work {
            self.event_queue.wake();
        }
        if needs_commit && let Some(quorum) = self.weak_self.upgrade() {
            self.deps
                .log_dir
                .committer
                .enqueue_priority(quorum as Arc<dyn GroupCommitMember>);
        }
    }

    /// If this node is the active controller, appends the records that `decide` returns. Used by periodic controller
    /// tasks.
    ///
    /// Never waits for the disk. Returns false if the quorum is busy, in which case the caller should try again.
    ///
    /// # Errors
    /// Returns KAFKA_STORAGE_ERROR if the metadata log has failed.
    pub fn try_append(
        &self,
        decide: impl FnOnce(&mut Controller) -> Vec<VersionedRecord>,
    ) -> Result<bool, ApiError> {
        if !self.is_active() {
            return Ok(true);
        }
        let Some(inner) = self.inner.try_lock() else {
            return Ok(false);
        };

        let submitted = self.submit(inner, |controller, _| {
            Ok(ControllerResult {
                records: decide(controller),
                response: (),
            })
        });

        match submitted {
            Ok(_) => Ok(true),
            // This node has lost leadership since the check above, so there is nothing to do.
            Err(error) if error.code == ErrorCode::NotController => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Returns the latest controller epoch that this node knows. Never waits for the quorum's lock.
    pub fn epoch(&self) -> types::LeaderEpoch {
        self.status.load().epoch
    }

    /// Returns whether this node is the active controller.
    pub fn is_active(&self) -> bool {
        self.status.load().leader == self.node
    }

    /// Completes any partition sweep, syncs the log and publishes the changes. Used when the quorum's only voter starts
    /// or shuts down.
    fn sync_and_publish(&self) -> Result<(), ApiError> {
        let mut inner = self.inner.lock();
        self.finish_sweep(&mut inner);
        self.sync(&mut inner)
            .map_err(|error| self.mark_failed(&error))?;
        drop(inner);

        self.publisher.publish();
        Ok(())
    }

    fn run_controller_operation<R>(
        &self,
        inner: &mut LockedQuorumState,
        decide: impl FnOnce(&mut Controller, Offset) -> Result<ControllerResult<R>, ApiError>,
    ) -> Result<R, ApiError> {
        self.check_active_controller(inner.quorum.is_leader())?;

        self.sessions.apply_heartbeats(&mut inner.controller);
        let decision = decide(&mut inner.controller, inner.quorum.log_end())?;

        let frames = encode_records(&decision.records)?;
        self.append(inner, decision.records, frames);
        Ok(decision.response)
    }

    /// Fails if the metadata log has failed or this node is not the leader.
    fn check_active_controller(&self, is_leader: bool) -> Result<(), ApiError> {
        if let Some(error) = self.failed.get() {
            return Err(storage_error(error));
        }
        if !is_leader {
            let reason = format!("node {} is not the active controller", self.node);
            return Err(ApiError::new(ErrorCode::NotController, reason));
        }
        Ok(())
    }

    /// Marks the metadata log as failed and fails every request that is waiting for it.
    fn mark_failed(&self, error: &DiskError) -> ApiError {
        let first = self.failed.get_or_init(|| error.clone());
        self.publisher.fail_waiters();
        storage_error(first)
    }

    /// Waits until `awaited` is committed and published.
    ///
    /// # Errors
    /// Returns an error if the log fails first or another controller takes over.
    pub async fn wait_for_commit(&self, awaited: AwaitedOffset) -> Result<(), ApiError> {
        self.publisher.wait_for_commit(awaited).await
    }

    /// Returns the latest published metadata image.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.publisher.image()
    }

    /// Like [`MetadataQuorum::image`], but avoids reference counting. Hold the result only briefly, and do not block or
    /// await while holding it.
    pub fn borrow_image(&self) -> impl Deref<Target = Arc<MetadataImage>> {
        self.publisher.borrow_image()
    }

    /// Returns all metadata known to be committed, including changes that are still being published. May be slow.
    ///
    /// Partitions and coordinators are notified of a change before [`MetadataQuorum::image`] reflects it. Their threads
    /// must check this image before they treat a topic as deleted.
    pub fn committed_image(&self) -> MetadataImage {
        self.publisher.latest_image()
    }

    /// Publishes everything committed so far and completes the listener's deferred work. Returns false if there was
    /// nothing to do.
    pub fn publish(&self) -> bool {
        self.publisher.publish()
    }

    /// Works like [`MetadataQuorum::publish`], but runs only one step of the deferred work.
    pub fn step_publisher(&self) -> bool {
        self.publisher.step()
    }

    /// Waits until the listener has no deferred work, so that this node has created the logs of all published topics.
    pub async fn wait_for_deferred_work(&self) {
        self.publisher.wait_for_deferred_work().await;
    }

    /// Reports the given topics to the metadata listener as changed, so that it retries work that it had to postpone.
    pub fn republish_topics(&self, topics: impl IntoIterator<Item = types::Uuid>) {
        self.publisher.republish_topics(topics);
    }

    /// Runs the publisher thread's loop until [`MetadataQuorum::close_publisher`] is called.
    pub fn run_publisher(&self) {
        self.publisher.run();
    }

    /// Lets [`MetadataQuorum::run_publisher`] return once everything committed is published.
    pub fn close_publisher(&self) {
        self.publisher.close();
    }

    /// Executes the Raft actions that [`MetadataQuorum::append`] deferred.
    ///
    /// Must be called before anything that can end this node's leadership. Otherwise the former leader would treat its
    /// own records as fetched from another leader and apply them twice.
    fn execute_deferred_outputs(&self, inner: &mut LockedQuorumState) -> Result<(), DiskError> {
        let deferred = std::mem::take(&mut inner.deferred_outputs);
        if deferred.is_empty() {
            Ok(())
        } else {
            self.execute_outputs(inner, deferred)
        }
    }

    /// Synchronously makes all appended records durable.
    fn sync(&self, inner: &mut LockedQuorumState) -> Result<(), DiskError> {
        self.execute_deferred_outputs(inner)?;
        let Some(pending_sync) = inner.log.prepare_sync()? else {
            return Ok(());
        };

        let wal = Some(self.deps.log_dir.wal.as_ref());
        partition_log::commit_pending_syncs(
            self.disk.as_ref(),
            &self.dir,
            wal,
            std::slice::from_ref(&pending_sync),
        )?;

        inner.has_unsynced_records = false;
        self.on_synced(inner, &pending_sync)
    }

    fn on_synced(
        &self,
        inner: &mut LockedQuorumState,
        pending_sync: &PendingLogSync,
    ) -> Result<(), DiskError> {
        match inner.log.durable_end_offset(pending_sync) {
            Some(up_to) => self.step_raft(inner, RaftInput::LogDurableUpTo(up_to)),
            None => Ok(()),
        }
    }

    /// Passes all records below `high_watermark` to the publisher.
    fn enqueue_committed(&self, inner: &mut LockedQuorumState, high_watermark: Offset) {
        let committed_count = inner
            .pending
            .partition_point(|entry| entry.provenance.offset < high_watermark);
        let is_all_committed = committed_count == inner.pending.len();

        // If every pending entry is committed, move the whole buffer. At startup the buffer can hold megabytes of
        // records, and moving it avoids both copying them and keeping the allocation.
        let entries: Vec<MetadataLogEntry> = if is_all_committed {
            std::mem::take(&mut inner.pending).into()
        } else {
            inner.pending.drain(..committed_count).collect()
        };
        inner.executed_requests.on_committed(&entries);
        if inner.quorum.is_leader() {
            let now = self.deps.clock.wall_time();
            self.activity
                .on_committed(&entries, inner.quorum.epoch(), now);
        }

        // The active controller's image includes the uncommitted records, so it can be published only if none remain.
        let image = if is_all_committed && inner.quorum.is_leader() {
            Some(inner.controller.image().clone())
        } else {
            None
        };
        let commit_position = AwaitedOffset {
            end: high_watermark,
            epoch: inner.quorum.epoch(),
        };
        self.publisher.enqueue(CommittedEntries {
            entries,
            commit_position,
            image,
            is_snapshot: false,
        });
    }

    /// Returns the quorum state, as reported by DescribeQuorum.
    pub fn status(&self) -> QuorumStatus {
        self.status
            .load()
            .with_leader_caught_up_at(self.node, self.deps.clock.wall_time())
    }

    /// Returns the active controller's clock, if a batch has arrived from it since the last call.
    pub fn take_leader_clock(&self) -> Option<LeaderClock> {
        self.leader_clock.lock().take()
    }

    /// Returns the counts of this node's work in the quorum.
    pub fn activity(&self) -> &QuorumActivity {
        &self.activity
    }

    /// Returns whether this node is a voter. After a disk replacement, it is not until the quorum lists its new
    /// metadata directory.
    pub fn is_voter(&self) -> bool {
        let status = self.status.load();
        let Some(voter) = status.voters.iter().find(|voter| voter.node == self.node) else {
            return false;
        };

        let is_static = status.kraft_version == 0;
        is_static || voter.directory_id == self.directory_id
    }

    /// Returns whether this node has been a voter at any time since it started.
    pub fn has_been_voter(&self) -> bool {
        self.has_been_voter.load(Ordering::Relaxed) || self.is_voter()
    }

    /// Returns the kraft.version level, which is 1 for a dynamic quorum.
    pub fn kraft_version(&self) -> i16 {
        self.status.load().kraft_version
    }

    /// Advances [`MetadataQuorum::recovery_point`] to the offset up to which the metadata log is on disk. Takes the
    /// quorum lock, so the caller must not hold the log directory's checkpoint lock.
    ///
    /// The recovery point checkpoint must never exceed the log end offset. A new leader could make this node truncate
    /// its log before the checkpoint is written. Therefore, unless this node is the only voter, the offset is capped at
    /// one that truncation cannot remove.
    pub fn refresh_recovery_point(&self) {
        let inner = self.inner.lock();

        *self.recovery_point.lock() = if inner.quorum.is_sole_voter() {
            inner.log.recovery_point()
        } else {
            let committed = inner.quorum.high_watermark();
            inner.log.recovery_point_for_truncation(committed)
        };
    }

    /// Returns the offset to write to the recovery point checkpoint. Call this while holding the log directory's
    /// checkpoint lock, because installing a snapshot resets the offset.
    pub fn recovery_point(&self) -> Offset {
        *self.recovery_point.lock()
    }

    /// Returns the error that made the metadata log fail, if any.
    pub fn log_failure(&self) -> Option<DiskError> {
        self.failed.get().cloned()
    }

    /// Syncs the log and advances the recovery point to the log end offset. The quorum lock is released while syncing,
    /// because the event loops and the disk sync thread need it too.
    ///
    /// # Errors
    /// Returns the first disk error. A failed sync must never be retried.
    pub fn flush(&self) -> Result<(), DiskError> {
        let Some(flush) = self.inner.lock().log.start_flush()? else {
            return Ok(());
        };

        let disk = self.disk.as_ref();
        let flushes = std::slice::from_ref(&flush);
        partition_log::flush_files(disk, partition_log::BulkSync::Sequential, flushes)?;
        self.inner.lock().log.rename_flushed_files(&flush)?;
        partition_log::flush_names(disk, partition_log::BulkSync::Sequential, flushes)?;

        // The OS may report an I/O error to only one of several concurrent syncs. The log directory's group commit (one
        // shared fsync) could have received the error instead of the syncs above, so wait for it and check its result.
        self.deps.log_dir.wal.await_commit_and_check_failure()?;

        self.inner.lock().log.on_flushed(&flush)
    }

    /// Closes the log.
    pub fn close(&self) -> Result<(), DiskError> {
        let mut inner = self.inner.lock();
        self.sync(&mut inner)?;
        self.deps.log_dir.wal.run_commit(|| inner.log.close())
    }
}

impl GroupCommitMember for MetadataQuorum {
    fn take_pending_sync(&self, _: &Committer) -> Result<Option<PendingLogSync>, DiskError> {
        let mut inner = self.inner.lock();
        self.execute_deferred_outputs(&mut inner)?;

        inner.is_commit_queued = false;
        inner.has_unsynced_records = false;
        inner.log.prepare_sync()
    }

    fn on_sync_complete(self: Arc<Self>, pending_sync: &PendingLogSync) {
        let mut inner = self.inner.lock();
        if let Err(error) = self.on_synced(&mut inner, pending_sync) {
            self.mark_failed(&error);
        }
        self.request_commit(inner);
    }

    fn on_disk_failure(&self, _: &Committer, error: &DiskError) {
        self.mark_failed(error);
    }
}
