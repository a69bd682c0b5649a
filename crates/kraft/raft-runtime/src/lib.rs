//! I/O layer of the metadata quorum. Holds the `__cluster_metadata-0` log and files, the Raft core and the controller
//! behind one lock, and handles messages between quorum nodes.
//!
//! A change goes through these steps: decide, append, apply to the controller, sync, commit. The publisher then applies
//! it to the published image and releases the response. The append is the only work under the lock that grows with the
//! size of the change. A disk error is fatal: a controller must not run without its metadata log.
//!
//! Deciding does no disk I/O. The quorum thread or the committer writes the records, whichever runs first.
//!
//! Every node has the log, but only the active controller makes decisions. The other nodes apply committed records. A
//! newly elected controller starts from those plus the uncommitted tail of its log.

mod bootstrap;
mod config_check;
mod controller_client;
mod event_loop;
mod handlers;
mod load;
mod nodes;
mod peer_failures;
mod publisher;
mod sessions;
mod snapshot;
mod state_lock;
mod status;
mod voters;
mod wire;

use crate::event_loop::{EventQueue, ResponseCallback};
use crate::peer_failures::PeerFailures;
use crate::publisher::{CommittedEntries, Entry, MetadataPublisher};
use crate::sessions::SessionEvents;
use crate::state_lock::{StateGuard, StateLock};
use arc_swap::ArcSwap;
use controller::{Controller, ControllerResult, VersionedRecord};
use log_dirs::{Commit, Committer};
use metadata::{MetadataImage, MetadataProvenance};
use network::PeerTransport;
use partition_log::{Disk, DiskError, Log, PendingLogSync, WriteAheadLog};
use protocol::metadata_record::MetadataRecord;
use raft::{Output, Quorum, RaftInput, RequestId};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::Notify;
use types::{ApiError, AwaitedOffset, Clock, ErrorCode, NodeId, Offset, Timestamp, Uuid};

pub use bootstrap::{feature_level, initial_feature_records, write_bootstrap};
pub use controller::scram_record;
pub use controller_client::{ControllerClient, ControllerConnections, LogDirAssigner, PendingResponse, RequestCaller};
pub use handlers::ResponseFuture;
pub use load::{LoadedMetadata, MetadataDirState, load};
pub use nodes::Nodes;
pub use publisher::MetadataListener;
pub use snapshot::SnapshotPolicy;
pub use status::{ReplicaStatus, Status};

/// The topic of the metadata log.
pub const METADATA_TOPIC: &str = "__cluster_metadata";
/// The directory name of the metadata log.
pub const METADATA_DIR: &str = "__cluster_metadata-0";
/// Empty marker file in the metadata log directory. It records that this disk has been a voter, so
/// `controller.quorum.auto.join.enable` does not add it again.
const AUTO_JOINED_FILE: &str = "auto-joined";
/// The limit on one metadata record that a request causes, in bytes.
const RECORD_BYTES_MAX: usize = 1 << 20;
/// The limit on all metadata records of one request, in bytes: the largest batch that Kafka's controller writes.
/// Partition changes do not count, because the size of the cluster bounds them and not the request.
const REQUEST_BYTES_MAX: usize = 8 << 20;

struct Inner {
    quorum: Quorum,
    log: Log,
    /// Reflects the entire log while this node is the leader. Not meaningful otherwise.
    controller: Controller,
    /// Records that are appended but not yet committed.
    pending: VecDeque<Entry>,
    /// Raft core outputs from [`MetadataQuorum::append`] that have not been executed yet.
    deferred_outputs: Vec<Output>,
    /// Whether the log is in the committer's queue.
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
    nodes: Nodes,
    /// The snapshot bytes fetched from the leader so far.
    snapshot_buffer: Vec<u8>,
    /// Bootstrap records, which the leader of a new cluster writes first.
    bootstrap: Vec<VersionedRecord>,
}

/// External dependencies of the quorum.
pub struct QuorumDependencies {
    /// The committer of the metadata directory.
    pub committer: Arc<Committer>,
    /// The write-ahead log of the metadata directory. The metadata log does not write to it, but its own syncs are
    /// valid only while no sync has failed there.
    pub wal: Arc<WriteAheadLog>,
    /// The node's clock.
    pub clock: Arc<dyn Clock>,
    /// Connections to the other nodes.
    pub peers: Arc<dyn PeerTransport>,
    /// Separate connections for voter changes, whose responses can be slow and must not block replication.
    pub voter_change_peers: Arc<dyn PeerTransport>,
}

/// This node's handle to the metadata quorum.
pub struct MetadataQuorum {
    /// Self-reference for the committer and for deferred responses.
    weak_self: Weak<MetadataQuorum>,
    inner: StateLock<Inner>,
    sessions: SessionEvents,
    event_queue: EventQueue,
    publisher: MetadataPublisher,
    /// The state of the Raft core after its last step.
    status: ArcSwap<Status>,
    /// Notified when the leader in `status` changes or becomes unknown.
    leader_changed: Notify,
    peer_failures: PeerFailures,
    failed: OnceLock<DiskError>,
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
    ApiError::new(ErrorCode::KafkaStorageError, format!("the metadata log is offline: {error}"))
}

/// Encodes the records of one decision.
///
/// # Errors
/// Returns INVALID_REQUEST if a value does not fit its record, and POLICY_VIOLATION if the records are too large.
fn encode(records: &[VersionedRecord]) -> Result<Vec<Vec<u8>>, ApiError> {
    let (mut frames, mut total) = (Vec::with_capacity(records.len()), 0);
    for (record, version) in records {
        let frame = record.encode_frame(*version).map_err(|error| {
            ApiError::new(
                ErrorCode::InvalidRequest,
                format!("the change cannot be stored in the metadata log: {error}"),
            )
        })?;
        total += if matches!(record, MetadataRecord::PartitionChange(_)) { 0 } else { frame.len() };
        if frame.len() > RECORD_BYTES_MAX || total > REQUEST_BYTES_MAX {
            let reason = format!(
                "the change is too large for the metadata log (at most {RECORD_BYTES_MAX} bytes per record and \
                 {REQUEST_BYTES_MAX} per request); split it into smaller requests"
            );
            return Err(ApiError::new(ErrorCode::PolicyViolation, reason));
        }
        frames.push(frame);
    }
    Ok(frames)
}

impl MetadataQuorum {
    /// Creates the quorum from the loaded state. `subscriber` is notified of metadata changes.
    pub fn new(loaded: LoadedMetadata, deps: QuorumDependencies, subscriber: MetadataListener) -> Arc<Self> {
        let entries = loaded.uncommitted.into_iter().map(|(provenance, record)| Entry { provenance, record });
        let status = Status::from_quorum(&loaded.quorum, loaded.node, &loaded.nodes);
        let (cluster_id, directory_id) = (loaded.nodes.cluster_id.clone(), loaded.nodes.directory_id);
        let listener = loaded.nodes.listener.clone();
        let inner = Inner {
            quorum: loaded.quorum,
            log: loaded.log,
            controller: loaded.controller,
            pending: entries.collect(),
            deferred_outputs: Vec::new(),
            is_commit_queued: false,
            has_unsynced_records: false,
            bytes_since_snapshot: loaded.bytes_since_snapshot,
            last_snapshot_at: deps.clock.wall(),
            pending_responses: BTreeMap::new(),
            next_request: 0,
            nodes: loaded.nodes,
            snapshot_buffer: Vec::new(),
            bootstrap: loaded.bootstrap,
        };
        Arc::new_cyclic(|me| Self {
            weak_self: Weak::clone(me),
            inner: StateLock::new(inner),
            sessions: SessionEvents::default(),
            event_queue: EventQueue::default(),
            publisher: MetadataPublisher::new(loaded.image, subscriber),
            status: ArcSwap::from_pointee(status),
            leader_changed: Notify::new(),
            peer_failures: PeerFailures::default(),
            failed: OnceLock::new(),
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
        self.step(&mut inner, RaftInput::Durable(end))?;
        self.step(&mut inner, RaftInput::Tick)?;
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
        // The snapshot's state is already committed, but is only published with the first commit.
        self.sync(&mut inner)?;
        drop(inner);
        self.publisher.publish();
        Ok(())
    }

    /// Returns why this node knows no leader, based on each controller's last response, or `None` if it knows one. The
    /// error code is INCONSISTENT_CLUSTER_ID or NOT_CONTROLLER.
    pub fn no_leader_error(&self) -> Option<ApiError> {
        (self.status.load().leader == NodeId::NONE).then(|| self.peer_failures.summary())
    }

    /// Returns whether this node is the only voter, and so becomes leader as soon as it starts.
    pub fn is_sole_voter(&self) -> bool {
        self.inner.lock().quorum.is_sole_voter()
    }

    /// Returns whether another thread holds the quorum's state, for example during a slow disk call. While it does,
    /// this node cannot learn of a new leader.
    pub fn is_busy(&self) -> bool {
        self.inner.is_locked()
    }

    /// Acquires the quorum lock for a controller decision. Fails if this node is not the active controller or the log
    /// has failed.
    async fn lock_active_controller(&self) -> Result<StateGuard<'_, Inner>, ApiError> {
        self.check_active_controller(self.is_active())?;
        Ok(self.inner.lock_async().await)
    }

    /// Runs `decide` on the controller and appends the resulting records. Returns the response and the log position
    /// that must be committed before it is sent.
    fn submit<R>(
        &self,
        mut inner: StateGuard<'_, Inner>,
        decide: impl FnOnce(&mut Controller, Offset) -> Result<ControllerResult<R>, ApiError>,
    ) -> Result<(R, AwaitedOffset), ApiError> {
        let reply = self.run_controller(&mut inner, decide)?;
        // Even a response without records can depend on uncommitted records.
        let awaited = AwaitedOffset { end: inner.quorum.log_end(), epoch: inner.quorum.epoch() };
        self.request_commit(inner);
        Ok((reply, awaited))
    }

    /// Releases the lock, and requests the write and the commit of what was appended.
    fn request_commit(&self, mut inner: StateGuard<'_, Inner>) {
        let enqueue = inner.has_unsynced_records && !std::mem::replace(&mut inner.is_commit_queued, true);
        let has_deferred = !inner.deferred_outputs.is_empty();
        drop(inner);
        if has_deferred {
            self.event_queue.wake();
        }
        if enqueue && let Some(me) = self.weak_self.upgrade() {
            self.deps.committer.enqueue(me as Arc<dyn Commit>);
        }
    }

    /// Appends the records that `decide` returns, if this node is the active controller. For periodic controller tasks.
    ///
    /// Never waits for the disk. Returns false if the quorum is busy, and the caller should try again.
    ///
    /// # Errors
    /// Returns KAFKA_STORAGE_ERROR if the metadata log has failed.
    pub fn try_append(&self, decide: impl FnOnce(&Controller) -> Vec<VersionedRecord>) -> Result<bool, ApiError> {
        if !self.is_active() {
            return Ok(true);
        }
        let Some(inner) = self.inner.try_lock() else { return Ok(false) };
        match self.submit(inner, |controller, _| Ok(ControllerResult { records: decide(controller), response: () })) {
            Err(error) if error.code != ErrorCode::NotController => Err(error),
            _ => Ok(true),
        }
    }

    /// Returns whether this node is the active controller.
    pub fn is_active(&self) -> bool {
        self.status.load().leader == self.node
    }

    /// Like [`MetadataQuorum::submit`], but syncs and publishes before returning. Used at startup and shutdown of a
    /// sole voter.
    fn submit_and_sync<R>(
        &self,
        decide: impl FnOnce(&mut Controller, Offset) -> Result<ControllerResult<R>, ApiError>,
    ) -> Result<R, ApiError> {
        let mut inner = self.inner.lock();
        let reply = self.run_controller(&mut inner, decide)?;
        self.sync(&mut inner).map_err(|error| self.mark_failed(&error))?;
        drop(inner);
        self.publisher.publish();
        Ok(reply)
    }

    fn run_controller<R>(
        &self,
        inner: &mut Inner,
        decide: impl FnOnce(&mut Controller, Offset) -> Result<ControllerResult<R>, ApiError>,
    ) -> Result<R, ApiError> {
        self.check_active_controller(inner.quorum.is_leader())?;
        let end = inner.quorum.log_end();
        self.sessions.apply_heartbeats(&mut inner.controller);
        let decision = decide(&mut inner.controller, end)?;
        self.append(inner, &decision.records, &encode(&decision.records)?);
        Ok(decision.response)
    }

    /// Fails if the metadata log has failed or this node is not the leader.
    fn check_active_controller(&self, leads: bool) -> Result<(), ApiError> {
        if let Some(error) = self.failed.get() {
            return Err(storage_error(error));
        }
        if !leads {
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
    pub async fn committed(&self, awaited: AwaitedOffset) -> Result<(), ApiError> {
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

    /// Publishes everything committed so far. Returns false if there was nothing to publish.
    pub fn publish(&self) -> bool {
        self.publisher.publish()
    }

    /// Runs the publisher thread's loop until [`MetadataQuorum::close_publisher`] is called.
    pub fn run_publisher(&self) {
        self.publisher.run();
    }

    /// Lets [`MetadataQuorum::run_publisher`] return once everything committed is published.
    pub fn close_publisher(&self) {
        self.publisher.close();
    }

    /// Applies `records` to the controller and adds their encoded `frames` to the Raft log. The write is deferred.
    fn append(&self, inner: &mut Inner, records: &[VersionedRecord], frames: &[Vec<u8>]) {
        if records.is_empty() {
            return;
        }
        let (now, epoch) = (self.deps.clock.wall(), inner.quorum.epoch());
        let last = inner.quorum.append(now, frames, &mut inner.deferred_outputs);
        inner.has_unsynced_records = true;
        let first = last.0 + 1 - records.len() as i64;
        for ((record, _), offset) in records.iter().zip(first..) {
            inner.controller.apply(record);
            let provenance = MetadataProvenance { offset: Offset(offset), epoch, timestamp: now };
            inner.pending.push_back(Entry { provenance, record: record.clone() });
        }
    }

    /// Executes the outputs that [`MetadataQuorum::append`] deferred.
    ///
    /// Must be called before anything that can end leadership. Otherwise the former leader would treat its own records
    /// as fetched records and apply them twice.
    fn write_deferred(&self, inner: &mut Inner) -> Result<(), DiskError> {
        let deferred = std::mem::take(&mut inner.deferred_outputs);
        if deferred.is_empty() { Ok(()) } else { self.execute_outputs(inner, deferred) }
    }

    /// Synchronously makes all appended records durable.
    fn sync(&self, inner: &mut Inner) -> Result<(), DiskError> {
        self.write_deferred(inner)?;
        if let Some(ticket) = inner.log.prepare_sync()? {
            let wal = Some(self.deps.wal.as_ref());
            partition_log::commit(self.disk.as_ref(), &self.dir, wal, std::slice::from_ref(&ticket))?;
            inner.has_unsynced_records = false;
            self.on_synced(inner, &ticket)?;
        }
        Ok(())
    }

    fn on_synced(&self, inner: &mut Inner, ticket: &PendingLogSync) -> Result<(), DiskError> {
        match inner.log.durable_end(ticket) {
            Some(up_to) => self.step(inner, RaftInput::Durable(up_to)),
            None => Ok(()),
        }
    }

    /// Passes all records below `high_watermark` to the publisher.
    fn enqueue_committed(&self, inner: &mut Inner, high_watermark: Offset) {
        let committed = inner.pending.partition_point(|entry| entry.provenance.offset < high_watermark);
        let is_all = committed == inner.pending.len();
        // If all are committed, move the whole buffer: startup reads megabytes, which should be neither copied nor
        // retained.
        let entries: Vec<Entry> =
            if is_all { std::mem::take(&mut inner.pending).into() } else { inner.pending.drain(..committed).collect() };
        let image = (is_all && inner.quorum.is_leader()).then(|| inner.controller.image().clone());
        let commit_position = AwaitedOffset { end: high_watermark, epoch: inner.quorum.epoch() };
        self.publisher.enqueue(CommittedEntries { entries, commit_position, image, is_snapshot: false });
    }

    /// Returns the quorum state, as reported by DescribeQuorum.
    pub fn status(&self) -> Status {
        self.status.load().as_of(self.node, self.deps.clock.wall())
    }

    /// Returns the kraft.version level, which is 1 for a dynamic quorum.
    pub fn kraft_version(&self) -> i16 {
        self.status.load().kraft_version
    }

    /// Returns the offset up to which the metadata log is on disk. If another leader could truncate the log, the result
    /// is capped at what truncation cannot remove, because the checkpoint is written later and must not exceed the log.
    pub fn recovery_point(&self) -> Offset {
        let inner = self.inner.lock();
        match inner.quorum.is_sole_voter() {
            true => inner.log.recovery_point(),
            false => inner.log.recovery_point_for_truncation(inner.quorum.high_watermark()),
        }
    }

    /// Returns the error that made the metadata log fail, if any.
    pub fn failed(&self) -> Option<DiskError> {
        self.failed.get().cloned()
    }

    /// Advances the recovery point to the log end offset. Syncs outside the lock, which the event loops and the
    /// committer also take.
    ///
    /// # Errors
    /// Returns the first disk error. A failed sync must never be retried.
    pub fn flush(&self) -> Result<(), DiskError> {
        let Some(ticket) = self.inner.lock().log.start_flush()? else { return Ok(()) };
        let (disk, tickets) = (self.disk.as_ref(), std::slice::from_ref(&ticket));
        partition_log::flush_files(disk, &self.dir, tickets)?;
        self.inner.lock().log.rename_flushed_files(&ticket)?;
        partition_log::flush_names(disk, &self.dir, tickets)?;
        // A concurrent group commit may have consumed an I/O error, in which case these syncs did not see it.
        self.deps.wal.wait_for_commit_and_check()?;
        self.inner.lock().log.on_flushed(&ticket)
    }

    /// Closes the log.
    pub fn close(&self) -> Result<(), DiskError> {
        let mut inner = self.inner.lock();
        self.sync(&mut inner)?;
        self.deps.wal.run_commit(|| inner.log.close())
    }
}

impl Commit for MetadataQuorum {
    fn take_pending_sync(&self, _: &Committer) -> Result<Option<PendingLogSync>, DiskError> {
        let mut inner = self.inner.lock();
        self.write_deferred(&mut inner)?;
        (inner.is_commit_queued, inner.has_unsynced_records) = (false, false);
        inner.log.prepare_sync()
    }

    fn on_sync_complete(self: Arc<Self>, ticket: &PendingLogSync) {
        let mut inner = self.inner.lock();
        if let Err(error) = self.on_synced(&mut inner, ticket) {
            self.mark_failed(&error);
        }
        self.request_commit(inner);
    }

    fn failed(&self, _: &Committer, error: &DiskError) {
        self.mark_failed(error);
    }
}
