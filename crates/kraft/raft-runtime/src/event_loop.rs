//! The event loop that drives the Raft state machine. It passes events to the state machine one at a time and executes
//! the resulting actions.
//!
//! Requests and responses from other nodes are queued for a dedicated quorum thread. A vote must be synced to disk
//! before it is sent, and network event loops must not block on that sync.

use super::{LockedQuorumState, METADATA_TOPIC, MetadataLogEntry, MetadataQuorum};
use crate::batches::encode_records;
use crate::executed_requests::ExecutedRequests;
use crate::local_state::{QUORUM_STATE_FILE, mark_caught_up};
use crate::publisher::CommittedEntries;
use crate::recovery::recoveries_before;
use crate::snapshot_file::{LoadedSnapshot, PartialSnapshotFile, SnapshotLoader};
use crate::wire;
use log_dirs::DiskWriter;
use metadata::{MetadataImage, MetadataProvenance};
use network::{PeerAddress, PeerError, ProgressCallback};
use parking_lot::{Condvar, Mutex};
use partition_log::checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE;
use partition_log::{DiskError, LogError};
use protocol::metadata_record::MetadataRecord;
use raft::{
    EpochEnd, QuorumStateVersion, RaftInput, RaftOutput, Request, RequestId, Response, SnapshotId,
};
use record::Batches;
use std::collections::VecDeque;
use std::sync::Arc;
use telemetry::{HardLimit, Metrics};
use types::{AwaitedOffset, LeaderEpoch, MonotonicTime, NodeId, Offset, TopicPartition};

/// Maximum number of queued events. Further events are dropped, and their senders retry.
const MAX_QUEUED_EVENTS: usize = 10_000;
/// Maximum decompressed size of a metadata log batch, in bytes.
const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;
/// Maximum snapshot size in bytes. Larger metadata would not fit in memory.
const SNAPSHOT_BYTES_MAX: usize = 4 << 30;

/// Batches of the metadata log, shared by all fetches that one append has completed.
pub(crate) type SharedRecords = Arc<Vec<u8>>;

/// Callback that sends the response to another node's request. The records of a fetch response are passed separately.
pub(crate) type ResponseCallback = Box<dyn FnOnce(Response, Option<SharedRecords>) + Send>;

/// The part of the leader's snapshot that has been fetched so far.
pub(crate) struct SnapshotDownload {
    file: PartialSnapshotFile,
    loader: SnapshotLoader,
}

/// An event for the quorum thread.
pub(crate) enum QuorumEvent {
    /// An input that is passed unchanged to the Raft core.
    Input(RaftInput),
    /// Another node has reported the address of the quorum leader.
    LeaderDiscovered { node: NodeId, address: PeerAddress },
    /// A request from another node.
    Request {
        from: NodeId,
        request: Request,
        respond: ResponseCallback,
    },
    /// A snapshot chunk from the leader; `chunk` is `None` if the fetch failed.
    SnapshotChunk {
        from: NodeId,
        snapshot: SnapshotId,
        chunk: Option<wire::SnapshotChunk>,
    },
    /// This node must resign if it is the leader.
    Resign,
    /// A disk read that the quorum thread performs so that a network event loop does not block on it.
    Read(Box<dyn FnOnce(&MetadataQuorum) + Send>),
}

/// The event queue of the quorum thread.
pub(crate) struct EventQueue {
    state: Mutex<EventQueueState>,
    wakeup: Condvar,
    metrics: Arc<Metrics>,
}

#[derive(Default)]
struct EventQueueState {
    events: VecDeque<QuorumEvent>,
    /// Whether the controller has records that still have to be written to the log file.
    has_deferred_writes: bool,
    is_closing: bool,
}

impl EventQueue {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Self {
        Self {
            state: Mutex::default(),
            wakeup: Condvar::new(),
            metrics,
        }
    }

    pub(crate) fn push(&self, event: QuorumEvent) {
        let mut state = self.state.lock();
        let is_full = state.events.len() >= MAX_QUEUED_EVENTS;
        if !is_full {
            state.events.push_back(event);
        }
        drop(state);
        self.metrics
            .limits
            .record(HardLimit::QuorumEvents, u64::from(is_full));
        self.wakeup.notify_one();
    }

    fn take_all(&self) -> VecDeque<QuorumEvent> {
        std::mem::take(&mut self.state.lock().events)
    }

    /// Wakes the quorum thread, so that it writes the records that the controller has appended in memory to the log
    /// file, and continues a partition sweep.
    pub(crate) fn wake(&self) {
        self.state.lock().has_deferred_writes = true;
        self.wakeup.notify_one();
    }
}

impl MetadataQuorum {
    /// Runs the quorum thread's loop until [`MetadataQuorum::stop_event_loop`] is called.
    pub fn run_event_loop(&self) {
        loop {
            let next = self.process_events();
            let mut state = self.event_queue.state.lock();
            if state.is_closing {
                return;
            }
            if !std::mem::take(&mut state.has_deferred_writes) && state.events.is_empty() {
                match next {
                    Some(next) => {
                        let left = next.since(self.deps.clock.monotonic());
                        let _timed_out = self.event_queue.wakeup.wait_for(&mut state, left);
                    }
                    None => self.event_queue.wakeup.wait(&mut state),
                }
            }
        }
    }

    /// Makes [`MetadataQuorum::run_event_loop`] return.
    pub fn stop_event_loop(&self) {
        self.event_queue.state.lock().is_closing = true;
        self.event_queue.wakeup.notify_one();
    }

    /// Processes all queued events and expired timers, and one batch of a partition sweep. Returns the next deadline.
    pub fn process_events(&self) -> Option<MonotonicTime> {
        if self.failed.get().is_some() {
            drop(self.event_queue.take_all());
            return None;
        }
        self.try_process_events().unwrap_or_else(|error| {
            tracing::error!(%error, "the metadata log failed");
            self.mark_failed(&error);
            None
        })
    }

    fn try_process_events(&self) -> Result<Option<MonotonicTime>, DiskError> {
        let handle_all = || {
            self.event_queue
                .take_all()
                .into_iter()
                .try_for_each(|event| self.handle_event(event))
        };
        let has_expired = |inner: &LockedQuorumState| {
            inner
                .quorum
                .next_deadline()
                .is_some_and(|at| at <= self.deps.clock.monotonic())
        };
        handle_all()?;
        let mut inner = self.inner.lock();
        if has_expired(&inner) {
            // The message that restarts the timer may have arrived while this thread was busy or waited for the lock.
            drop(inner);
            handle_all()?;
            inner = self.inner.lock();
        }
        if has_expired(&inner) {
            self.step_raft(&mut inner, RaftInput::Tick)?;
        }
        self.append(&mut inner, Vec::new(), Vec::new());
        self.execute_deferred_outputs(&mut inner)?;
        let next = inner.quorum.next_deadline();
        self.request_commit(inner);
        Ok(next)
    }

    /// Resigns leadership if this node is the leader. This is the first step of shutdown.
    pub fn resign(&self) {
        let mut inner = self.inner.lock();
        if let Err(error) = self.resign_locked(&mut inner) {
            self.mark_failed(&error);
        }
    }

    /// Makes the quorum thread resign leadership, without blocking. Returns false, and does nothing, if this node is
    /// not the leader or there is no other voter.
    pub fn request_resignation(&self) -> bool {
        let can_resign = self.is_active()
            && self
                .status
                .load()
                .voters
                .iter()
                .any(|voter| voter.node != self.node);
        if can_resign {
            self.event_queue.push(QuorumEvent::Resign);
        }
        can_resign
    }

    fn resign_locked(&self, inner: &mut LockedQuorumState) -> Result<(), DiskError> {
        self.execute_deferred_outputs(inner)?;
        let mut out = Vec::new();
        inner.quorum.resign(&mut out);
        self.execute_outputs(inner, out)
    }

    fn handle_event(&self, event: QuorumEvent) -> Result<(), DiskError> {
        match event {
            QuorumEvent::Input(input) => self.step_raft(&mut self.inner.lock(), input),
            QuorumEvent::LeaderDiscovered { node, address } => {
                self.inner.lock().nodes.cache_leader_address(node, address);
                Ok(())
            }
            QuorumEvent::Request {
                from,
                request,
                respond,
            } => {
                let mut inner = self.inner.lock();
                inner.next_request += 1;
                let id = RequestId(inner.next_request);
                inner.pending_responses.insert(id, respond);
                self.step_raft(&mut inner, RaftInput::Request { from, id, request })
            }
            QuorumEvent::SnapshotChunk {
                from,
                snapshot,
                chunk,
            } => self.on_snapshot_chunk(from, snapshot, chunk),
            QuorumEvent::Resign => self.resign_locked(&mut self.inner.lock()),
            QuorumEvent::Read(read) => {
                read(self);
                Ok(())
            }
        }
    }

    /// Passes `input` to the Raft state machine and executes the resulting actions. Activates the controller if this
    /// node has won an election.
    pub(crate) fn step_raft(
        &self,
        inner: &mut LockedQuorumState,
        input: RaftInput,
    ) -> Result<(), DiskError> {
        self.execute_deferred_outputs(inner)?;
        let (now, wall) = (self.deps.clock.monotonic(), self.deps.clock.wall_time());
        let (led, epoch) = (inner.quorum.is_leader(), inner.quorum.epoch());
        let mut out = Vec::new();
        inner.quorum.step(now, wall, input, &mut out);
        self.execute_outputs(inner, out)?;
        let leads = inner.quorum.is_leader();
        if led && !leads {
            tracing::info!(epoch = %inner.quorum.epoch(), "this node is no longer the active controller");
        }
        if inner.quorum.epoch() > epoch {
            self.publisher
                .fail_waiters_before_epoch(inner.quorum.epoch());
        }
        if leads && !(led && inner.quorum.epoch() == epoch) {
            self.activate_controller(inner)?;
        }
        if inner.quorum.is_caught_up() {
            self.publisher.enable_publishing();
        }
        Ok(())
    }

    /// Activates this node's controller. The controller starts from the entire log, including uncommitted records, and
    /// completes any work that the previous controller left unfinished.
    fn activate_controller(&self, inner: &mut LockedQuorumState) -> Result<(), DiskError> {
        let epoch = inner.quorum.epoch();
        inner.controller.load(self.publisher.latest_image());
        for entry in &inner.pending {
            inner.controller.apply(&entry.record);
        }
        inner.controller.start_sessions(
            self.deps.clock.monotonic(),
            self.node,
            inner.quorum.last_leader(),
        );
        if !inner.quorum.is_sole_voter() {
            tracing::info!(%epoch, "this node is now the active controller");
        }
        let records = inner.controller.activation_records(&inner.bootstrap);
        let frames = encode_records(&records).map_err(|reason| self.read_error(reason))?;
        self.append(inner, records, frames);
        self.execute_deferred_outputs(inner)
    }

    pub(crate) fn execute_outputs(
        &self,
        inner: &mut LockedQuorumState,
        out: Vec<RaftOutput>,
    ) -> Result<(), DiskError> {
        inner
            .nodes
            .update_voters(inner.quorum.voter_history().latest());
        assert!(
            inner.deferred_outputs.is_empty(),
            "deferred outputs must be executed before the Raft state changes"
        );
        let mut out = out.into_iter().peekable();
        let mut last_read: Option<(Offset, SharedRecords)> = None;
        while let Some(output) = out.next() {
            match output {
                // If the next action also writes the election state, skip this write, because no message that depends
                // on it is sent in between. This happens when the quorum's only voter goes directly from candidate to
                // leader.
                RaftOutput::PersistElectionState(_)
                    if matches!(out.peek(), Some(RaftOutput::PersistElectionState(_))) => {}
                RaftOutput::PersistElectionState(state) => {
                    let path = self.dir.join(QUORUM_STATE_FILE);
                    let is_dynamic = inner.quorum.voter_history().latest().kraft_version > 0;
                    let layout = if is_dynamic {
                        QuorumStateVersion::Dynamic
                    } else {
                        QuorumStateVersion::Static
                    };
                    let text = state.to_json(layout);
                    self.disk
                        .replace_atomically(&path, text.as_bytes())
                        .map_err(DiskError::context("write", &path))?;
                }
                RaftOutput::Append(bytes) => self.append_batches(inner, &bytes)?,
                RaftOutput::Truncate(end) => {
                    tracing::info!(%end, "truncating uncommitted records from the metadata log");
                    inner.pending.retain(|entry| entry.provenance.offset < end);
                    inner
                        .log
                        .truncate_to(end)
                        .map_err(|error| self.to_disk_error(error))?;
                    inner.log.sync_after_truncation()?;
                    self.event_queue
                        .push(QuorumEvent::Input(RaftInput::LogDurableUpTo(
                            inner.log.log_end(),
                        )));
                }
                RaftOutput::HighWatermark(offset) => self.enqueue_committed(inner, offset),
                RaftOutput::CaughtUp => mark_caught_up(self.disk.as_ref(), &self.dir)?,
                RaftOutput::MetadataLost(position) => {
                    return Err(self.metadata_loss_error(position));
                }
                RaftOutput::SendRequest { to, request } => self.send_request(inner, to, request),
                RaftOutput::Respond { request, response } => {
                    respond_to_request(inner, request, response, None)
                }
                RaftOutput::RespondWithRecords {
                    to,
                    request,
                    start_offset,
                    response,
                } => {
                    let records = match last_read
                        .take()
                        .filter(|(offset, _)| *offset == start_offset)
                    {
                        Some((_, records)) => records,
                        None => match self.read_batches(inner, start_offset)? {
                            Some(bytes) => Arc::new(bytes),
                            None => {
                                // The replica gets an error, and retries after a backoff.
                                inner.pending_responses.remove(&request);
                                continue;
                            }
                        },
                    };
                    last_read = Some((start_offset, Arc::clone(&records)));
                    inner.quorum.on_records_sent(to, records.len());
                    respond_to_request(inner, request, Response::Fetch(response), Some(records));
                }
                RaftOutput::Load {
                    from: start_offset,
                    snapshot,
                } => {
                    tracing::info!(snapshot = snapshot.file_name(), %start_offset, "loading metadata from the leader's snapshot");
                    self.fetch_snapshot_chunk(inner, start_offset, snapshot, 0);
                }
            }
        }
        if inner.quorum.disable_auto_join() {
            let path = self.dir.join(super::AUTO_JOINED_MARKER_FILE);
            self.disk
                .replace_atomically(&path, &[])
                .map_err(DiskError::context("write", &path))?;
        }
        self.update_status(inner);
        Ok(())
    }

    fn update_status(&self, inner: &mut LockedQuorumState) {
        *self.committed_position.lock() = inner.quorum.committed_position();

        let status = super::QuorumStatus::from_quorum(&inner.quorum, self.node, &inner.nodes);
        let leader = status.leader;
        let previous_leader = self.status.swap(status.into()).leader;
        if previous_leader == leader {
            return;
        }
        self.leader_changed.notify_waiters();
        if leader != NodeId::NONE {
            self.peer_failures.clear();
        }
        // Release the controller's image while it still shares its memory with the published one. By the next election
        // it could be a full copy, and freeing that would delay the failover.
        if previous_leader == self.node {
            inner.controller.load(MetadataImage::default());
        }
    }

    /// Appends batches to the log. A follower also decodes their metadata records. The leader does not need to, because
    /// it generated them.
    fn append_batches(&self, inner: &mut LockedQuorumState, bytes: &[u8]) -> Result<(), DiskError> {
        let now = self.deps.clock.wall_time();
        inner.bytes_since_snapshot += bytes.len() as u64;
        inner.has_unsynced_records = true;
        inner
            .log
            .append_as_follower(now, bytes)
            .map_err(|error| match error {
                partition_log::AppendError::Offline(error) => error,
                other => panic!(
                    "{}: failed to append a Raft batch: {other}",
                    self.dir.display()
                ),
            })?;
        if !inner.quorum.is_leader() {
            let entries = decode_entries(bytes).map_err(|reason| self.read_error(reason))?;
            inner.pending.extend(entries);
        }
        Ok(())
    }

    /// Returns the error that stops this node because the quorum lacks the committed record at `position`. Stores the
    /// position first, so that a restart does not make the node forget.
    fn metadata_loss_error(&self, position: EpochEnd) -> DiskError {
        if let Err(error) = self.store_position(self.deps.log_dir.dir.path(), position) {
            tracing::error!(%error, "failed to store the metadata position");
        }

        self.stop_error(format!(
            "this node has seen committed metadata up to epoch {}, offset {}, which the quorum lacks. The controllers \
             have lost metadata, so this node keeps its data and does not serve. If a controller's disk is only \
             unmounted or outdated, put the right one back. Otherwise stop all nodes, and compare their copies with \
             `thalweg storage recover-metadata --dry-run`",
            position.epoch, position.end
        ))
    }

    fn stop_error(&self, reason: String) -> DiskError {
        DiskError::context("cannot use", &self.dir)(std::io::Error::other(reason))
    }

    fn send_request(&self, inner: &LockedQuorumState, to: NodeId, request: Request) {
        let is_voter_change = matches!(request, Request::ChangeVoters(_));
        let Some(address) = inner.nodes.address(to) else {
            return self
                .event_queue
                .push(QuorumEvent::Input(RaftInput::RequestFailed(to)));
        };
        let (mut outbound, kind) = wire::encode_request(&inner.nodes, to, &request);
        outbound.on_progress =
            matches!(request, Request::Fetch(_)).then(|| self.progress_callback(to));
        let (me, target) = (self.weak_self.clone(), address.clone());
        let on_response = move |outcome: Result<network::ResponseBody, PeerError>| {
            let Some(me) = me.upgrade() else { return };
            match outcome.as_ref().map(|body| kind.top_level_error(body)) {
                Ok(None) => me.peer_failures.record_success(to),
                Ok(Some(code)) => {
                    me.peer_failures
                        .record_rejection(to, &target, code, &me.cluster_id)
                }
                Err(error) => me.peer_failures.record_unreachable(to, &target, error),
            }
            let input = match outcome.map(|body| kind.decode_response(&body)) {
                Ok(Some((response, leader))) => {
                    log_corrupt_records(to, &response);
                    if let Some((node, address)) = leader {
                        me.event_queue
                            .push(QuorumEvent::LeaderDiscovered { node, address });
                    }
                    RaftInput::Response { from: to, response }
                }
                Err(PeerError::PeerExited) => RaftInput::PeerExited(to),
                // Do not report a failed voter change request to the Raft state machine. The node retries the change in
                // any case, and reporting the failure would affect the node's fetches.
                Ok(None) | Err(_) if is_voter_change => return,
                Ok(None) | Err(PeerError::Disconnected(_) | PeerError::TimedOut) => {
                    RaftInput::RequestFailed(to)
                }
            };
            me.event_queue.push(QuorumEvent::Input(input));
        };
        let transport = if is_voter_change {
            &self.deps.voter_change_transport
        } else {
            &self.deps.peer_transport
        };
        transport.send(&address, outbound, Box::new(on_response));
    }

    /// Returns a callback that notifies the Raft state machine that a response from `from` is still arriving.
    fn progress_callback(&self, from: NodeId) -> ProgressCallback {
        let me = self.weak_self.clone();
        ProgressCallback::new(move || {
            if let Some(me) = me.upgrade() {
                me.event_queue
                    .push(QuorumEvent::Input(RaftInput::ResponseProgress(from)));
            }
        })
    }

    fn fetch_snapshot_chunk(
        &self,
        inner: &LockedQuorumState,
        from: NodeId,
        snapshot: SnapshotId,
        position: usize,
    ) {
        let event = move |chunk: Result<wire::SnapshotChunk, String>| {
            if let Err(error) = &chunk {
                tracing::warn!(leader = %from, snapshot = snapshot.file_name(), %error, "failed to fetch the metadata snapshot; retrying");
            }
            QuorumEvent::SnapshotChunk {
                from,
                snapshot,
                chunk: chunk.ok(),
            }
        };
        let Some(address) = inner.nodes.address(from) else {
            return self
                .event_queue
                .push(event(Err("the leader's address is unknown".to_owned())));
        };
        let mut outbound =
            wire::fetch_snapshot_request(&inner.nodes, inner.quorum.epoch(), snapshot, position);
        outbound.on_progress = Some(self.progress_callback(from));
        let me = self.weak_self.clone();
        let on_response = move |outcome: Result<network::ResponseBody, PeerError>| {
            let Some(me) = me.upgrade() else { return };
            let body = outcome.map_err(|error| error.to_string());
            me.event_queue.push(event(
                body.and_then(|body| wire::SnapshotChunk::from_response_body(&body)),
            ));
        };
        self.deps
            .peer_transport
            .send(&address, outbound, Box::new(on_response));
    }

    /// Stores a chunk of the leader's snapshot and fetches the next one. After the last chunk, installs the snapshot.
    /// Chunks are written and applied without the quorum lock.
    fn on_snapshot_chunk(
        &self,
        from: NodeId,
        snapshot: SnapshotId,
        chunk: Option<wire::SnapshotChunk>,
    ) -> Result<(), DiskError> {
        if !self.inner.lock().quorum.is_fetching_snapshot(snapshot) {
            drop(
                self.snapshot_download
                    .lock()
                    .take_if(|download| download.file.id() == snapshot),
            );
            return Ok(());
        }
        // The Raft state machine starts a failed download over after a backoff.
        let fail = || self.step_raft(&mut self.inner.lock(), RaftInput::SnapshotFailed);
        let earlier = self.snapshot_download.lock().take();
        let Some(chunk) = chunk else { return fail() };
        let Some(mut download) = self.store_snapshot_chunk(earlier, snapshot, &chunk)? else {
            return fail();
        };
        let (applied, position) = (
            download.loader.apply_chunk(&chunk.bytes),
            chunk.position + chunk.bytes.len(),
        );
        if applied.is_ok() && position < chunk.size {
            *self.snapshot_download.lock() = Some(download);
            let mut inner = self.inner.lock();
            self.fetch_snapshot_chunk(&inner, from, snapshot, position);
            return self.step_raft(&mut inner, RaftInput::SnapshotChunkReceived);
        }
        let SnapshotDownload { mut file, loader } = download;
        match applied.and_then(|()| loader.finish(snapshot)) {
            Ok(loaded) => {
                file.sync()?;
                self.install_snapshot(&mut self.inner.lock(), file, loaded)
            }
            Err(error) => {
                tracing::error!(snapshot = snapshot.file_name(), %error, "failed to read the leader's snapshot");
                fail()
            }
        }
    }

    /// Writes a chunk to the snapshot's file. Returns `None` if the download cannot continue.
    fn store_snapshot_chunk(
        &self,
        earlier: Option<SnapshotDownload>,
        snapshot: SnapshotId,
        chunk: &wire::SnapshotChunk,
    ) -> Result<Option<SnapshotDownload>, DiskError> {
        let is_too_large = chunk.size > SNAPSHOT_BYTES_MAX;
        self.deps
            .metrics
            .limits
            .record(HardLimit::MetadataSnapshot, u64::from(is_too_large));
        let missing_bytes = chunk.size.saturating_sub(chunk.position) as u64;
        if is_too_large
            || chunk.bytes.is_empty()
            || !self
                .deps
                .log_dir
                .space_budget
                .has_space(DiskWriter::MetadataSnapshot, missing_bytes)
        {
            return Ok(None);
        }
        let continued = earlier.filter(|earlier| {
            earlier.file.id() == snapshot && earlier.file.written_bytes() == chunk.position as u64
        });
        let mut download = match continued {
            Some(download) => download,
            None if chunk.position > 0 => return Ok(None),
            None => {
                let file = PartialSnapshotFile::create(&self.disk, &self.dir, snapshot)?;
                SnapshotDownload {
                    file,
                    loader: SnapshotLoader::default(),
                }
            }
        };
        download.file.append(&chunk.bytes)?;
        self.deps
            .log_dir
            .space_budget
            .record_write(chunk.bytes.len() as u64);
        Ok(Some(download))
    }

    /// Replaces the log with a snapshot from the leader. The file gets its name under the quorum lock, because
    /// retention must not find a snapshot that lies beyond the log.
    fn install_snapshot(
        &self,
        inner: &mut LockedQuorumState,
        file: PartialSnapshotFile,
        LoadedSnapshot { image, voters }: LoadedSnapshot,
    ) -> Result<(), DiskError> {
        let snapshot = file.id();
        file.commit()?;
        self.reset_recovery_point()?;
        inner
            .log
            .truncate_fully(snapshot.end_offset)
            .map_err(|error| self.to_disk_error(error))?;

        // A running broker would treat the partitions that a recovery has forgotten as deleted. Startup keeps them.
        let follows_recovery =
            recoveries_before(snapshot.end_offset) > recoveries_before(inner.quorum.log_end());
        if follows_recovery && self.publisher.has_started_publishing() {
            let reason = "the cluster's metadata was recovered while this node was running; start the node again";
            return Err(self.stop_error(reason.to_owned()));
        }

        inner.pending.clear();
        inner.executed_requests = ExecutedRequests::starting_at(snapshot.end_offset);
        let commit_position = AwaitedOffset {
            end: snapshot.end_offset,
            epoch: inner.quorum.epoch(),
        };
        self.publisher.enqueue(CommittedEntries {
            entries: Vec::new(),
            commit_position,
            image: Some(image),
            is_snapshot: true,
        });
        self.step_raft(inner, RaftInput::SnapshotLoaded { snapshot, voters })
    }

    /// Lowers the metadata log's entry in the recovery point checkpoint to zero. Must be called before the log is fully
    /// truncated. The flusher writes the same file, so the change goes through the log directory's checkpoint lock.
    fn reset_recovery_point(&self) -> Result<(), DiskError> {
        // A checkpoint that is waiting for that lock must not write the old value back.
        *self.recovery_point.lock() = Offset::ZERO;

        let partition = TopicPartition::new(METADATA_TOPIC, 0);
        self.deps
            .log_dir
            .lower_checkpoint(RECOVERY_POINT_CHECKPOINT_FILE, &partition, Offset::ZERO)
            .map_err(|error| self.to_disk_error(error))
    }

    fn to_disk_error(&self, error: LogError) -> DiskError {
        match error {
            LogError::Disk(error) => error,
            other => self.read_error(other),
        }
    }

    fn read_error(&self, reason: impl std::fmt::Display) -> DiskError {
        DiskError::context("read", &self.dir)(std::io::Error::other(reason.to_string()))
    }
}

fn respond_to_request(
    inner: &mut LockedQuorumState,
    request: RequestId,
    response: Response,
    records: Option<SharedRecords>,
) {
    if let Some(respond) = inner.pending_responses.remove(&request) {
        respond(response, records);
    }
}

/// Decodes the metadata records in batches fetched from the leader.
fn decode_entries(bytes: &[u8]) -> Result<Vec<MetadataLogEntry>, String> {
    let mut entries = Vec::new();
    let mut scratch = Vec::new();
    for batch in Batches::new(bytes) {
        let batch = batch.map_err(|error| error.to_string())?;
        if batch.header.is_control() {
            continue;
        }
        for record in batch
            .records(&mut scratch, MAX_DECOMPRESSED_BYTES)
            .map_err(|error| error.to_string())?
        {
            let record = record.map_err(|error| error.to_string())?;
            let (decoded, _) = MetadataRecord::decode_frame(record.value.unwrap_or_default())
                .map_err(|error| {
                    format!(
                        "failed to decode the record at offset {}: {error}",
                        record.offset
                    )
                })?;
            let epoch: LeaderEpoch = batch.header.leader_epoch;
            let provenance = MetadataProvenance {
                offset: record.offset,
                epoch,
                timestamp: record.timestamp,
            };
            entries.push(MetadataLogEntry {
                provenance,
                record: decoded.into_owned(),
            });
        }
    }
    Ok(entries)
}

/// Logs a fetch response that the Raft state machine will discard because a batch in it is corrupt.
fn log_corrupt_records(from: NodeId, response: &raft::Response) {
    let raft::Response::Fetch(fetched) = response else {
        return;
    };
    if let Some(error) = Batches::new(&fetched.records)
        .find_map(|batch| batch.and_then(|one| one.verify_crc()).err())
    {
        tracing::error!(leader = %from, %error, "received a corrupt batch of the metadata log; fetching it again");
    }
}

#[cfg(test)]
mod tests {
    use super::{EventQueue, MAX_QUEUED_EVENTS, QuorumEvent};
    use std::sync::Arc;

    #[test]
    fn dropped_events_are_counted() {
        let queue = EventQueue::new(Arc::default());
        (0..MAX_QUEUED_EVENTS + 2).for_each(|_| queue.push(QuorumEvent::Resign));
        assert_eq!(queue.state.lock().events.len(), MAX_QUEUED_EVENTS);
        assert!(
            queue
                .metrics
                .render(&|_| None)
                .contains("{limit=\"quorum_events\"} 2\n")
        );
    }
}
