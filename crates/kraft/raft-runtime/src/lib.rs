//! The metadata quorum's shell: the log and files of `__cluster_metadata-0`, the raft core and the controller behind
//! one lock, and the messages between the nodes of the quorum.
//!
//! decide -> append -> apply to the controller -> sync -> commit; then the publisher applies it to the published image
//! and releases the reply. Nothing that grows with a change happens under the lock but its append. A disk error here
//! ends the node: without its metadata log a controller may not go on.
//!
//! Deciding does no disk I/O. The quorum's thread or the committer writes the records, whichever comes first.
//!
//! Every node has the log, and only the active controller's node lets its controller decide. The others apply what is
//! committed; the one that takes over begins with that and with what its log has beyond.

mod bootstrap;
mod fit;
mod link;
mod load;
mod nodes;
mod publisher;
mod serve;
mod sessions;
mod snapshot;
mod state_lock;
mod status;
mod turns;
mod unanswered;
mod voters;
mod wire;

use crate::publisher::{Committed, Entry, Publisher};
use crate::sessions::SessionEvents;
use crate::state_lock::{StateGuard, StateLock};
use crate::turns::{Inbox, Respond};
use crate::unanswered::Unanswered;
use arc_swap::ArcSwap;
use controller::{Controller, Decision, VersionedRecord};
use log_dirs::{Commit, Committer};
use metadata::{MetadataImage, Provenance};
use network::Peers;
use partition_log::{Disk, DiskError, Log, SyncTicket, WriteAhead};
use protocol::metadata_record::MetadataRecord;
use raft::{Input, Output, Quorum, RequestId};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::Notify;
use types::{Awaited, Clock, ErrorCode, NodeId, Offset, Refusal, Timestamp, Uuid};

pub use bootstrap::{feature_level, first_levels, write_bootstrap};
pub use controller::scram_record;
pub use link::{Asker, ControllerLink, Decided, Placement, Ways};
pub use load::{Found, Loaded, load};
pub use nodes::Nodes;
pub use publisher::Subscriber;
pub use serve::Later;
pub use snapshot::SnapshotPolicy;
pub use status::{ReplicaStatus, Status};

/// The topic of the metadata log.
pub const METADATA_TOPIC: &str = "__cluster_metadata";
/// The folder of the metadata log.
pub const METADATA_DIR: &str = "__cluster_metadata-0";
/// An empty file there: this disk has been a voter's, so `controller.quorum.auto.join.enable` does not add it again.
const JOINED: &str = "auto-joined";
/// The limit on one metadata record that a request causes, in bytes.
const RECORD_BYTES_MAX: usize = 1 << 20;
/// The limit on all metadata records of one request, in bytes: the largest batch that Kafka's controller writes.
/// Partition changes do not count, because the size of the cluster bounds them and not the request.
const REQUEST_BYTES_MAX: usize = 8 << 20;

struct Inner {
    quorum: Quorum,
    log: Log,
    /// Knows the whole log while this node leads; else nothing that counts.
    controller: Controller,
    /// Appended and not committed.
    pending: VecDeque<Entry>,
    /// Outputs of the Raft core from [`MetadataQuorum::append`] that are not carried out yet.
    deferred: Vec<Output>,
    /// In the committer's queue.
    queued: bool,
    /// Something was appended since the last ticket.
    unsynced: bool,
    /// Bytes appended since the last snapshot, and when that was.
    unsnapshotted_bytes: u64,
    last_snapshot: Timestamp,
    /// Requests of other nodes that have no response yet.
    asked: BTreeMap<RequestId, Respond>,
    next_request: u64,
    /// Where the others are, and how the quorum names itself to them.
    nodes: Nodes,
    /// The part of a snapshot that has come from the leader.
    loading: Vec<u8>,
    /// To be written first by the leader of a new cluster.
    bootstrap: Vec<VersionedRecord>,
}

/// The things outside that a quorum works with.
pub struct Surroundings {
    /// The committer of the metadata dir.
    pub committer: Arc<Committer>,
    /// Of the metadata dir; the metadata log writes nothing into it, but its syncs count only while none has failed
    /// there.
    pub write_ahead: Arc<WriteAhead>,
    /// The node's clock.
    pub clock: Arc<dyn Clock>,
    /// The way to the other nodes.
    pub peers: Arc<dyn Peers>,
    /// The same for changes of the voters, which a node may answer late: they must not hold up the records.
    pub errands: Arc<dyn Peers>,
}

/// The quorum as the node sees it.
pub struct MetadataQuorum {
    /// For the committer and for those who answer later.
    me: Weak<MetadataQuorum>,
    inner: StateLock<Inner>,
    sessions: SessionEvents,
    inbox: Inbox,
    publisher: Publisher,
    /// The state of the raft core after its last step.
    status: ArcSwap<Status>,
    /// Told when `status` names another leader, or none.
    leader_changed: Notify,
    unanswered: Unanswered,
    failed: OnceLock<DiskError>,
    around: Surroundings,
    node: NodeId,
    cluster_id: String,
    /// Of the metadata dir.
    directory_id: Uuid,
    /// The name of the listener on which controllers are reached.
    listener: String,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

fn storage_refusal(error: &DiskError) -> Refusal {
    Refusal::new(ErrorCode::KafkaStorageError, format!("the metadata log is offline: {error}"))
}

/// Encodes the records of one decision.
///
/// # Errors
/// Returns INVALID_REQUEST if a value does not fit its record, and POLICY_VIOLATION if the records are too large.
fn encode(records: &[VersionedRecord]) -> Result<Vec<Vec<u8>>, Refusal> {
    let (mut frames, mut total) = (Vec::with_capacity(records.len()), 0);
    for (record, version) in records {
        let frame = record.encode_frame(*version).map_err(|error| {
            Refusal::new(ErrorCode::InvalidRequest, format!("the change cannot be stored in the metadata log: {error}"))
        })?;
        total += if matches!(record, MetadataRecord::PartitionChange(_)) { 0 } else { frame.len() };
        if frame.len() > RECORD_BYTES_MAX || total > REQUEST_BYTES_MAX {
            let why = format!(
                "the change is too large for the metadata log (at most {RECORD_BYTES_MAX} bytes per record and \
                 {REQUEST_BYTES_MAX} per request); split it into smaller requests"
            );
            return Err(Refusal::new(ErrorCode::PolicyViolation, why));
        }
        frames.push(frame);
    }
    Ok(frames)
}

impl MetadataQuorum {
    /// Takes over what was loaded. The node is told of changes through `subscriber`.
    pub fn new(loaded: Loaded, around: Surroundings, subscriber: Subscriber) -> Arc<Self> {
        let entries = loaded.uncommitted.into_iter().map(|(provenance, record)| Entry { provenance, record });
        let status = Status::of(&loaded.quorum, loaded.node, &loaded.nodes);
        let (cluster_id, directory_id) = (loaded.nodes.cluster_id.clone(), loaded.nodes.directory_id);
        let listener = loaded.nodes.listener.clone();
        let inner = Inner {
            quorum: loaded.quorum,
            log: loaded.log,
            controller: loaded.controller,
            pending: entries.collect(),
            deferred: Vec::new(),
            queued: false,
            unsynced: false,
            unsnapshotted_bytes: loaded.unsnapshotted_bytes,
            last_snapshot: around.clock.wall(),
            asked: BTreeMap::new(),
            next_request: 0,
            nodes: loaded.nodes,
            loading: Vec::new(),
            bootstrap: loaded.bootstrap,
        };
        Arc::new_cyclic(|me| Self {
            me: Weak::clone(me),
            inner: StateLock::new(inner),
            sessions: SessionEvents::default(),
            inbox: Inbox::default(),
            publisher: Publisher::new(loaded.image, subscriber),
            status: ArcSwap::from_pointee(status),
            leader_changed: Notify::new(),
            unanswered: Unanswered::default(),
            failed: OnceLock::new(),
            around,
            node: loaded.node,
            cluster_id,
            directory_id,
            listener,
            disk: loaded.disk,
            dir: loaded.dir,
        })
    }

    /// Begins to take part in the quorum: with what is in the log, once that is on disk.
    ///
    /// # Errors
    /// Errors of the disk.
    pub fn begin(&self) -> Result<(), DiskError> {
        let mut inner = self.inner.lock();
        self.sync(&mut inner)?;
        let end = inner.quorum.log_end();
        self.step(&mut inner, Input::Durable(end))?;
        self.step(&mut inner, Input::Tick)?;
        self.enqueue(inner);
        Ok(())
    }

    /// As [`MetadataQuorum::begin`] of the only voter, which leads at once: everything is on disk and published when
    /// this returns.
    ///
    /// # Errors
    /// Errors of the disk.
    pub fn activate(&self) -> Result<(), DiskError> {
        self.begin()?;
        let mut inner = self.inner.lock();
        // A snapshot's state was committed long ago; it is published with the first commit.
        self.sync(&mut inner)?;
        drop(inner);
        self.publisher.publish();
        Ok(())
    }

    /// Why this node knows no leader, by the last answer of each controller; `None` while it knows one. The code is
    /// INCONSISTENT_CLUSTER_ID or NOT_CONTROLLER.
    pub fn why_leaderless(&self) -> Option<Refusal> {
        (self.status.load().leader == NodeId::NONE).then(|| self.unanswered.summary())
    }

    /// Whether this node is the only voter: then it leads as soon as it runs.
    pub fn is_alone(&self) -> bool {
        self.inner.lock().quorum.is_alone()
    }

    /// Returns whether another thread holds the quorum's state, for example during a slow disk call. While it does,
    /// this node cannot learn of a new leader.
    pub fn is_busy(&self) -> bool {
        self.inner.is_locked()
    }

    /// Waits until the controller is free to decide.
    async fn lock_to_decide(&self) -> Result<StateGuard<'_, Inner>, Refusal> {
        self.check_decides(self.is_active())?;
        Ok(self.inner.lock_async().await)
    }

    /// Lets the controller decide and appends what it decided. Returns the reply, and what must be committed before the
    /// reply may be given.
    fn submit<R>(
        &self,
        mut inner: StateGuard<'_, Inner>,
        decide: impl FnOnce(&mut Controller, Offset) -> Result<Decision<R>, Refusal>,
    ) -> Result<(R, Awaited), Refusal> {
        let reply = self.decide(&mut inner, decide)?;
        // Also a reply without records may rest on records that are not committed yet.
        let awaited = Awaited { end: inner.quorum.log_end(), epoch: inner.quorum.epoch() };
        self.enqueue(inner);
        Ok((reply, awaited))
    }

    /// Releases the lock, and requests the write and the commit of what was appended.
    fn enqueue(&self, mut inner: StateGuard<'_, Inner>) {
        let enqueue = inner.unsynced && !std::mem::replace(&mut inner.queued, true);
        let has_deferred = !inner.deferred.is_empty();
        drop(inner);
        if has_deferred {
            self.inbox.wake();
        }
        if enqueue && let Some(me) = self.me.upgrade() {
            self.around.committer.enqueue(me as Arc<dyn Commit>);
        }
    }

    /// Appends the records that `decide` returns, if this node is the active controller. For periodic controller tasks.
    ///
    /// Never waits for the disk. Returns false if the quorum is busy, and the caller should try again.
    ///
    /// # Errors
    /// Returns KAFKA_STORAGE_ERROR if the metadata log has failed.
    pub fn try_append(&self, decide: impl FnOnce(&Controller) -> Vec<VersionedRecord>) -> Result<bool, Refusal> {
        if !self.is_active() {
            return Ok(true);
        }
        let Some(inner) = self.inner.try_lock() else { return Ok(false) };
        match self.submit(inner, |controller, _| Ok(Decision { records: decide(controller), reply: () })) {
            Err(refusal) if refusal.code != ErrorCode::NotController => Err(refusal),
            _ => Ok(true),
        }
    }

    /// Whether the controller of this node is the active one.
    pub fn is_active(&self) -> bool {
        self.status.load().leader == self.node
    }

    /// As [`MetadataQuorum::submit`], but everything is on disk and published when it returns. For start and stop of
    /// the only voter.
    fn submit_and_sync<R>(
        &self,
        decide: impl FnOnce(&mut Controller, Offset) -> Result<Decision<R>, Refusal>,
    ) -> Result<R, Refusal> {
        let mut inner = self.inner.lock();
        let reply = self.decide(&mut inner, decide)?;
        self.sync(&mut inner).map_err(|error| self.fail(&error))?;
        drop(inner);
        self.publisher.publish();
        Ok(reply)
    }

    fn decide<R>(
        &self,
        inner: &mut Inner,
        decide: impl FnOnce(&mut Controller, Offset) -> Result<Decision<R>, Refusal>,
    ) -> Result<R, Refusal> {
        self.check_decides(inner.quorum.is_leader())?;
        let end = inner.quorum.log_end();
        self.sessions.apply_heartbeats(&mut inner.controller);
        let decision = decide(&mut inner.controller, end)?;
        self.append(inner, &decision.records, &encode(&decision.records)?);
        Ok(decision.reply)
    }

    /// Refuses if the metadata log has failed, or this node does not lead.
    fn check_decides(&self, leads: bool) -> Result<(), Refusal> {
        if let Some(error) = self.failed.get() {
            return Err(storage_refusal(error));
        }
        if !leads {
            let why = format!("node {} is not the active controller", self.node);
            return Err(Refusal::new(ErrorCode::NotController, why));
        }
        Ok(())
    }

    /// The metadata log takes nothing more, and every request that waits for it is told.
    fn fail(&self, error: &DiskError) -> Refusal {
        let first = self.failed.get_or_init(|| error.clone());
        self.publisher.fail();
        storage_refusal(first)
    }

    /// Waits until `awaited` is committed and published.
    ///
    /// # Errors
    /// When the log fails before, or another controller takes over.
    pub async fn committed(&self, awaited: Awaited) -> Result<(), Refusal> {
        self.publisher.reached(awaited).await
    }

    /// The newest published metadata.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.publisher.image()
    }

    /// As [`MetadataQuorum::image`], for a short look: nothing is counted, and nothing may be waited for meanwhile.
    pub fn borrowed_image(&self) -> impl Deref<Target = Arc<MetadataImage>> {
        self.publisher.borrowed()
    }

    /// All metadata that are known to be committed, also those that are still being published. It may take long.
    ///
    /// Partitions and coordinators hear of a change before [`MetadataQuorum::image`] shows it. Their threads have to
    /// look here before they take a topic for deleted.
    pub fn committed_image(&self) -> MetadataImage {
        self.publisher.latest()
    }

    /// Publishes what is committed by now; false when nothing was left to publish.
    pub fn publish(&self) -> bool {
        self.publisher.publish()
    }

    /// Publishes until [`MetadataQuorum::close_publisher`]: the body of the publisher's thread.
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
        let (now, epoch) = (self.around.clock.wall(), inner.quorum.epoch());
        let last = inner.quorum.append(now, frames, &mut inner.deferred);
        inner.unsynced = true;
        let first = last.0 + 1 - records.len() as i64;
        for ((record, _), offset) in records.iter().zip(first..) {
            inner.controller.apply(record);
            let provenance = Provenance { offset: Offset(offset), epoch, timestamp: now };
            inner.pending.push_back(Entry { provenance, record: record.clone() });
        }
    }

    /// Carries out the outputs that [`MetadataQuorum::append`] has deferred.
    ///
    /// Must be called before anything that can end the leadership: a former leader would take its own records for
    /// fetched ones, and apply them twice.
    fn write_deferred(&self, inner: &mut Inner) -> Result<(), DiskError> {
        let deferred = std::mem::take(&mut inner.deferred);
        if deferred.is_empty() { Ok(()) } else { self.carry_out(inner, deferred) }
    }

    /// Makes everything appended durable, here and now.
    fn sync(&self, inner: &mut Inner) -> Result<(), DiskError> {
        self.write_deferred(inner)?;
        if let Some(ticket) = inner.log.ticket()? {
            let write_ahead = Some(self.around.write_ahead.as_ref());
            partition_log::commit(self.disk.as_ref(), &self.dir, write_ahead, std::slice::from_ref(&ticket))?;
            inner.unsynced = false;
            self.durable(inner, &ticket)?;
        }
        Ok(())
    }

    fn durable(&self, inner: &mut Inner, ticket: &SyncTicket) -> Result<(), DiskError> {
        match inner.log.durable_end(ticket) {
            Some(up_to) => self.step(inner, Input::Durable(up_to)),
            None => Ok(()),
        }
    }

    /// Gives everything below `high_watermark` to the publisher.
    fn hand_over(&self, inner: &mut Inner, high_watermark: Offset) {
        let committed = inner.pending.partition_point(|entry| entry.provenance.offset < high_watermark);
        let is_all = committed == inner.pending.len();
        // All of them are handed over with their memory: a start reads megabytes, which are neither copied nor kept.
        let entries: Vec<Entry> =
            if is_all { std::mem::take(&mut inner.pending).into() } else { inner.pending.drain(..committed).collect() };
        let image = (is_all && inner.quorum.is_leader()).then(|| inner.controller.image().clone());
        let up_to = Awaited { end: high_watermark, epoch: inner.quorum.epoch() };
        self.publisher.hand_over(Committed { entries, up_to, image, is_snapshot: false });
    }

    /// The state of the quorum, as DescribeQuorum tells it.
    pub fn status(&self) -> Status {
        self.status.load().at(self.node, self.around.clock.wall())
    }

    /// The level of kraft.version: 1 for a dynamic quorum.
    pub fn kraft_version(&self) -> i16 {
        self.status.load().kraft_version
    }

    /// Up to where the metadata log is on disk. Of a log that another node may have cut it is no more than what no cut
    /// can touch: the checkpoint is written later, and may not say more than there is.
    pub fn recovery_point(&self) -> Offset {
        let inner = self.inner.lock();
        match inner.quorum.is_alone() {
            true => inner.log.recovery_point(),
            false => inner.log.recovery_point_for_cut(inner.quorum.high_watermark()),
        }
    }

    /// Why the metadata log takes nothing more, if so.
    pub fn failed(&self) -> Option<DiskError> {
        self.failed.get().cloned()
    }

    /// Moves the recovery point up to the log's end. The syncs are made outside the lock, which event loops and the
    /// committer take too.
    ///
    /// # Errors
    /// The first disk error, which must not be retried (R25).
    pub fn flush(&self) -> Result<(), DiskError> {
        let Some(ticket) = self.inner.lock().log.flush_ticket()? else { return Ok(()) };
        let (disk, tickets) = (self.disk.as_ref(), std::slice::from_ref(&ticket));
        partition_log::flush_files(disk, &self.dir, tickets)?;
        self.inner.lock().log.name_flushed(&ticket)?;
        partition_log::flush_names(disk, &self.dir, tickets)?;
        // A round beside this may have met an error first, which these syncs were then not told of.
        self.around.write_ahead.settle()?;
        self.inner.lock().log.on_flushed(&ticket)
    }

    /// Closes the log.
    pub fn close(&self) -> Result<(), DiskError> {
        let mut inner = self.inner.lock();
        self.sync(&mut inner)?;
        self.around.write_ahead.in_round(|| inner.log.close())
    }
}

impl Commit for MetadataQuorum {
    fn ticket(&self, _: &Committer) -> Result<Option<SyncTicket>, DiskError> {
        let mut inner = self.inner.lock();
        self.write_deferred(&mut inner)?;
        (inner.queued, inner.unsynced) = (false, false);
        inner.log.ticket()
    }

    fn synced(self: Arc<Self>, ticket: &SyncTicket) {
        let mut inner = self.inner.lock();
        if let Err(error) = self.durable(&mut inner, ticket) {
            self.fail(&error);
        }
        self.enqueue(inner);
    }

    fn failed(&self, _: &Committer, error: &DiskError) {
        self.fail(error);
    }
}
