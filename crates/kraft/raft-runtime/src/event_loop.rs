//! The event loop that drives the Raft state machine. It passes events to the state machine one at a time and executes
//! the resulting actions.
//!
//! Requests and responses from other nodes are queued for a dedicated quorum thread. A vote must be synced to disk
//! before it is sent, and network event loops must not block on that sync.

use super::{LockedQuorumState, MetadataLogEntry, MetadataQuorum};
use crate::batch_encoding::encode_records;
use crate::event_queue::{QuorumEvent, ResponseCallback, SharedRecords};
use crate::executed_requests::ExecutedRequests;
use crate::leader_clock::LeaderClock;
use crate::local_state::{QUORUM_STATE_FILE, mark_caught_up};
use crate::names::{AUTO_JOINED_MARKER_FILE, METADATA_TOPIC};
use crate::publisher::CommittedEntries;
use crate::recovery::recoveries_before;
use crate::snapshot_download::SnapshotDownload;
use crate::snapshot_file::{InvalidSnapshot, LoadedSnapshot, PartialSnapshotFile, SnapshotLoader};
use crate::wire::{self, ChunkError, DecodedResponse, LeaderAddress, ResponseKind};
use log_dirs::DiskWriter;
use metadata::{MetadataImage, MetadataProvenance};
use network::{PeerAddress, PeerError, PeerRequest, PeerTransport, ProgressCallback, ResponseBody};
use partition_log::checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE;
use partition_log::{DiskError, LogError};
use protocol::metadata_record::MetadataRecord;
use raft::{
    ElectionState, EpochEnd, QuorumStateVersion, RaftInput, RaftOutput, Request, RequestId,
    Response, SnapshotId,
};
use record::{BatchView, Batches};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use telemetry::HardLimit;
use types::{AwaitedOffset, MonotonicTime, NodeId, Offset, TopicPartition};

/// Maximum decompressed size of a metadata log batch, in bytes.
const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;
/// Maximum snapshot size in bytes. Larger metadata would not fit in memory.
const SNAPSHOT_BYTES_MAX: usize = 4 << 30;

/// The batches that were last read from the log for a fetch response.
struct LastRead {
    start_offset: Offset,
    records: SharedRecords,
}

impl MetadataQuorum {
    /// Runs the quorum thread's loop until [`MetadataQuorum::stop_event_loop`] is called.
    pub fn run_event_loop(&self) {
        loop {
            let next_deadline = self.process_events();

            let is_open = self
                .event_queue
                .wait(next_deadline, self.deps.clock.as_ref());
            if !is_open {
                return;
            }
        }
    }

    /// Makes [`MetadataQuorum::run_event_loop`] return.
    pub fn stop_event_loop(&self) {
        self.event_queue.close();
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

    /// Handles the queued events and any expired Raft timer, and starts a commit. Returns the time of the next timer.
    fn try_process_events(&self) -> Result<Option<MonotonicTime>, DiskError> {
        self.handle_queued_events()?;

        let mut inner = self.inner.lock();
        if self.is_raft_timer_expired(&inner) {
            // The message that restarts the timer may have arrived while this thread was busy or waited for the lock.
            drop(inner);
            self.handle_queued_events()?;
            inner = self.inner.lock();
        }
        if self.is_raft_timer_expired(&inner) {
            self.step_raft(&mut inner, RaftInput::Tick)?;
        }

        // Appending no records continues a partition sweep, if one is due.
        self.append(&mut inner, Vec::new(), Vec::new());
        self.execute_deferred_outputs(&mut inner)?;

        let next_deadline = inner.quorum.next_deadline();
        self.request_commit(inner);
        Ok(next_deadline)
    }

    fn handle_queued_events(&self) -> Result<(), DiskError> {
        for event in self.event_queue.take_all() {
            self.handle_event(event)?;
        }
        Ok(())
    }

    fn is_raft_timer_expired(&self, inner: &LockedQuorumState) -> bool {
        let next_deadline = inner.quorum.next_deadline();
        next_deadline.is_some_and(|deadline| deadline <= self.deps.clock.monotonic())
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
        let can_resign = self.is_active() && self.has_other_voters();
        if can_resign {
            self.event_queue.push(QuorumEvent::Resign);
        }
        can_resign
    }

    /// Returns whether the quorum has a voter other than this node.
    pub fn has_other_voters(&self) -> bool {
        let status = self.status.load();
        status.voters.iter().any(|voter| voter.node != self.node)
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
            } => self.handle_peer_request(from, request, respond),
            QuorumEvent::SnapshotChunk {
                from,
                snapshot,
                chunk,
            } => self.on_snapshot_chunk(from, snapshot, chunk),
            QuorumEvent::Resign => self.resign_locked(&mut self.inner.lock()),
            QuorumEvent::ReadSnapshot { request, respond } => {
                // Sending fails only if the connection has closed.
                drop(respond.send(self.read_snapshot(&request)));
                Ok(())
            }
        }
    }

    /// Passes a request to the Raft state machine, and keeps `respond` until the state machine has a response.
    fn handle_peer_request(
        &self,
        from: NodeId,
        request: Request,
        respond: ResponseCallback,
    ) -> Result<(), DiskError> {
        let mut inner = self.inner.lock();
        inner.next_request += 1;
        let id = RequestId(inner.next_request);
        inner.pending_responses.insert(id, respond);

        self.step_raft(&mut inner, RaftInput::Request { from, id, request })
    }

    /// Passes `input` to the Raft state machine and executes the resulting actions. Activates the controller if this
    /// node has won an election.
    pub(crate) fn step_raft(
        &self,
        inner: &mut LockedQuorumState,
        input: RaftInput,
    ) -> Result<(), DiskError> {
        // This step may end the leadership. A former leader would treat its deferred records as fetched ones, and
        // apply them twice.
        self.execute_deferred_outputs(inner)?;

        let was_leader = inner.quorum.is_leader();
        let previous_epoch = inner.quorum.epoch();

        let now = self.deps.clock.monotonic();
        let wall_time = self.deps.clock.wall_time();
        let mut out = Vec::new();
        inner.quorum.step(now, wall_time, input, &mut out);
        self.execute_outputs(inner, out)?;

        let is_leader = inner.quorum.is_leader();
        let epoch = inner.quorum.epoch();
        if was_leader && !is_leader {
            tracing::info!(%epoch, "this node is no longer the active controller");
        }
        if epoch > previous_epoch {
            self.publisher.fail_waiters_before_epoch(epoch);
        }

        let has_won_election = is_leader && (!was_leader || epoch != previous_epoch);
        if has_won_election {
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
            let epoch = inner.quorum.epoch();
            tracing::info!(%epoch, "this node is now the active controller");
        }

        let records = inner.controller.activation_records(&inner.bootstrap);
        let frames = encode_records(&records).map_err(|reason| self.read_error(reason))?;
        self.append(inner, records, frames);
        self.execute_deferred_outputs(inner)
    }

    /// Executes the Raft state machine's actions in order, and then publishes its new state.
    pub(crate) fn execute_outputs(
        &self,
        inner: &mut LockedQuorumState,
        out: Vec<RaftOutput>,
    ) -> Result<(), DiskError> {
        // The addresses go first, because an action may send a request to a new voter.
        inner
            .nodes
            .update_voters(inner.quorum.voter_history().latest());
        assert!(
            inner.deferred_outputs.is_empty(),
            "deferred outputs must be executed before the Raft state changes"
        );

        let mut outputs = out.into_iter().peekable();
        let mut last_read = None;
        while let Some(output) = outputs.next() {
            // If the next action also writes the election state, skip this write, because no message that depends on it
            // is sent in between. This happens when the quorum's only voter goes directly from candidate to leader.
            let is_superseded = matches!(output, RaftOutput::PersistElectionState(_))
                && matches!(outputs.peek(), Some(RaftOutput::PersistElectionState(_)));
            if !is_superseded {
                self.execute_output(inner, output, &mut last_read)?;
            }
        }

        let has_joined = inner.quorum.disable_auto_join();
        if has_joined {
            // The marker keeps a voter that is removed later from joining again after a restart.
            self.replace_file(AUTO_JOINED_MARKER_FILE, &[])?;
        }

        self.update_status(inner);
        Ok(())
    }

    /// Executes one action of the Raft state machine. `last_read` caches the log read of the previous fetch response.
    fn execute_output(
        &self,
        inner: &mut LockedQuorumState,
        output: RaftOutput,
        last_read: &mut Option<LastRead>,
    ) -> Result<(), DiskError> {
        match output {
            RaftOutput::PersistElectionState(state) => self.write_election_state(inner, &state)?,
            RaftOutput::Append(bytes) => self.append_batches(inner, &bytes)?,
            RaftOutput::Truncate(end) => self.truncate_log(inner, end)?,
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
                let Some(records) = self.read_shared_records(inner, start_offset, last_read)?
                else {
                    // The replica gets an error, and retries after a backoff.
                    inner.pending_responses.remove(&request);
                    return Ok(());
                };

                inner.quorum.on_records_sent(to, records.len());
                respond_to_request(inner, request, Response::Fetch(response), Some(records));
            }
            RaftOutput::Load { from, snapshot } => {
                tracing::info!(
                    snapshot = snapshot.file_name(),
                    leader = %from,
                    "loading metadata from the leader's snapshot"
                );
                self.fetch_snapshot_chunk(inner, from, snapshot, 0);
            }
        }
        Ok(())
    }

    fn write_election_state(
        &self,
        inner: &LockedQuorumState,
        state: &ElectionState,
    ) -> Result<(), DiskError> {
        let is_dynamic = inner.quorum.voter_history().latest().kraft_version > 0;
        let version = if is_dynamic {
            QuorumStateVersion::Dynamic
        } else {
            QuorumStateVersion::Static
        };

        self.replace_file(QUORUM_STATE_FILE, state.to_json(version).as_bytes())
    }

    /// Atomically and durably writes a file in the metadata log's directory.
    fn replace_file(&self, name: &str, contents: &[u8]) -> Result<(), DiskError> {
        let path = self.dir.join(name);
        self.disk
            .replace_atomically(&path, contents)
            .map_err(DiskError::context("write", &path))
    }

    /// Truncates the log to `end` and syncs it.
    fn truncate_log(&self, inner: &mut LockedQuorumState, end: Offset) -> Result<(), DiskError> {
        tracing::info!(%end, "truncating uncommitted records from the metadata log");

        inner.pending.retain(|entry| entry.provenance.offset < end);
        inner
            .log
            .truncate_to(end)
            .map_err(|error| self.to_disk_error(error))?;
        inner.log.sync_after_truncation()?;

        self.event_queue
            .push_input(RaftInput::LogDurableUpTo(inner.log.log_end()));
        Ok(())
    }

    /// Returns the batches from `start_offset` on, or `None` if the first is damaged. Consecutive fetches at the same
    /// offset share one read.
    fn read_shared_records(
        &self,
        inner: &mut LockedQuorumState,
        start_offset: Offset,
        last_read: &mut Option<LastRead>,
    ) -> Result<Option<SharedRecords>, DiskError> {
        if let Some(read) = last_read
            && read.start_offset == start_offset
        {
            return Ok(Some(Arc::clone(&read.records)));
        }
        *last_read = None;

        let Some(bytes) = self.read_batches(inner, start_offset)? else {
            return Ok(None);
        };

        let records = Arc::new(bytes);
        *last_read = Some(LastRead {
            start_offset,
            records: Arc::clone(&records),
        });
        Ok(Some(records))
    }

    /// Publishes the quorum's status. If the leader has changed, also wakes up those who wait for one.
    fn update_status(&self, inner: &mut LockedQuorumState) {
        *self.committed_position.lock() = inner.quorum.committed_position();
        self.has_been_voter
            .fetch_or(self.is_voter(), Ordering::Relaxed);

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
        inner.bytes_since_snapshot += bytes.len() as u64;
        inner.has_unsynced_records = true;

        let now = self.deps.clock.wall_time();
        let previous_end = inner.log.log_end();
        match inner.log.append_as_follower(now, bytes) {
            Ok(_) => {}
            Err(partition_log::AppendError::Offline(error)) => return Err(error),
            Err(other) => panic!(
                "{}: failed to append a Raft batch: {other}",
                self.dir.display()
            ),
        }

        let record_count = inner.log.log_end().0.abs_diff(previous_end.0);
        if inner.quorum.is_leader() {
            self.activity.appended_records.add(record_count);
        } else {
            self.activity.fetched_records.add(record_count);

            let leader_clock =
                LeaderClock::from_batches(&inner.quorum, bytes, self.deps.clock.monotonic());
            *self.leader_clock.lock() = leader_clock.filter(|clock| clock.node != self.node);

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

    /// Sends a request to another node. The outcome arrives as an event.
    fn send_request(&self, inner: &LockedQuorumState, to: NodeId, request: Request) {
        let Some(address) = inner.nodes.address(to) else {
            return self.event_queue.push_input(RaftInput::RequestFailed(to));
        };

        let (mut outbound, kind) = wire::encode_request(&inner.nodes, to, &request);
        if matches!(request, Request::Fetch(_)) {
            // A large response on a slow link must not make this follower time out on its leader.
            outbound.on_progress = Some(self.progress_callback(to));
        }

        // The response to a voter change can be slow, and must not block replication on the same connection.
        let transport = if kind.is_voter_change() {
            &self.deps.voter_change_transport
        } else {
            &self.deps.peer_transport
        };

        let peer_address = address.clone();
        self.send_to_peer(
            transport.as_ref(),
            &address,
            outbound,
            move |quorum, outcome| match outcome {
                Ok(body) => quorum.on_peer_response(to, &peer_address, kind, &body),
                Err(error) => quorum.on_peer_error(to, &peer_address, kind, &error),
            },
        );
    }

    /// Sends a Raft request, and counts it and its response. Calls `on_outcome` unless the quorum has been dropped.
    fn send_to_peer(
        &self,
        transport: &dyn PeerTransport,
        address: &PeerAddress,
        request: PeerRequest,
        on_outcome: impl FnOnce(&Self, Result<ResponseBody, PeerError>) + Send + 'static,
    ) {
        self.activity.requests.add(1);
        self.activity.request_bytes.add(request.body.len() as u64);

        let weak_self = self.weak_self.clone();
        let on_response = move |outcome: Result<ResponseBody, PeerError>| {
            let Some(quorum) = weak_self.upgrade() else {
                return;
            };

            if let Ok(body) = &outcome {
                quorum.activity.responses.add(1);
                quorum.activity.response_bytes.add(body.len() as u64);
            }
            on_outcome(&quorum, outcome);
        };
        transport.send(address, request, Box::new(on_response));
    }

    /// Decodes another node's response and queues it for the Raft state machine.
    fn on_peer_response(
        &self,
        from: NodeId,
        address: &PeerAddress,
        kind: ResponseKind,
        body: &[u8],
    ) {
        match kind.top_level_error(body) {
            None => self.peer_failures.record_success(from),
            Some(code) => {
                self.peer_failures
                    .record_rejection(from, address, code, &self.cluster_id)
            }
        }

        let Some(DecodedResponse { response, leader }) = kind.decode_response(body) else {
            return self.report_failed_request(from, kind);
        };
        log_corrupt_records(from, &response);

        // The address goes first, because the response may make this node fetch from that leader.
        if let Some(LeaderAddress { node, address }) = leader {
            self.event_queue
                .push(QuorumEvent::LeaderDiscovered { node, address });
        }
        self.event_queue
            .push_input(RaftInput::Response { from, response });
    }

    fn on_peer_error(
        &self,
        peer: NodeId,
        address: &PeerAddress,
        kind: ResponseKind,
        error: &PeerError,
    ) {
        self.peer_failures.record_unreachable(peer, address, error);

        match error {
            PeerError::PeerExited => self.event_queue.push_input(RaftInput::PeerExited(peer)),
            PeerError::Disconnected(_) | PeerError::TimedOut => {
                self.report_failed_request(peer, kind)
            }
        }
    }

    fn report_failed_request(&self, peer: NodeId, kind: ResponseKind) {
        // Do not report a failed voter change request to the Raft state machine. The node retries the change in any
        // case, and reporting the failure would affect the node's fetches.
        if !kind.is_voter_change() {
            self.event_queue.push_input(RaftInput::RequestFailed(peer));
        }
    }

    /// Returns a callback that notifies the Raft state machine that a response from `from` is still arriving.
    fn progress_callback(&self, from: NodeId) -> ProgressCallback {
        let weak_self = self.weak_self.clone();
        ProgressCallback::new(move || {
            if let Some(quorum) = weak_self.upgrade() {
                quorum
                    .event_queue
                    .push_input(RaftInput::ResponseProgress(from));
            }
        })
    }

    /// Requests the bytes of `snapshot` that start at `position` from the leader. The outcome arrives as an event.
    fn fetch_snapshot_chunk(
        &self,
        inner: &LockedQuorumState,
        from: NodeId,
        snapshot: SnapshotId,
        position: usize,
    ) {
        let Some(address) = inner.nodes.address(from) else {
            return self.queue_snapshot_chunk(from, snapshot, Err(ChunkError::UnknownAddress));
        };

        let mut outbound =
            wire::fetch_snapshot_request(&inner.nodes, inner.quorum.epoch(), snapshot, position);
        outbound.on_progress = Some(self.progress_callback(from));

        let transport = self.deps.peer_transport.as_ref();
        self.send_to_peer(transport, &address, outbound, move |quorum, outcome| {
            let chunk = match outcome {
                Ok(body) => wire::SnapshotChunk::from_response_body(&body),
                Err(error) => Err(ChunkError::Transport(error)),
            };
            quorum.queue_snapshot_chunk(from, snapshot, chunk);
        });
    }

    /// Queues the outcome of a FetchSnapshot request for the quorum thread, and logs a failure.
    fn queue_snapshot_chunk(
        &self,
        from: NodeId,
        snapshot: SnapshotId,
        chunk: Result<wire::SnapshotChunk, ChunkError>,
    ) {
        if let Err(error) = &chunk {
            tracing::warn!(
                leader = %from,
                snapshot = snapshot.file_name(),
                %error,
                "failed to fetch the metadata snapshot; retrying"
            );
        }

        self.event_queue.push(QuorumEvent::SnapshotChunk {
            from,
            snapshot,
            chunk: chunk.ok(),
        });
    }

    /// Stores a chunk of the leader's snapshot and fetches the next one. After the last chunk, installs the snapshot.
    /// Chunks are written and applied without the quorum lock.
    fn on_snapshot_chunk(
        &self,
        from: NodeId,
        snapshot: SnapshotId,
        chunk: Option<wire::SnapshotChunk>,
    ) -> Result<(), DiskError> {
        // The leader may have changed while the chunk was in flight.
        let is_needed = self.inner.lock().quorum.is_fetching_snapshot(snapshot);
        if !is_needed {
            self.discard_snapshot_download(snapshot);
            return Ok(());
        }

        let earlier = self.snapshot_download.lock().take();
        let Some(chunk) = chunk else {
            return self.fail_snapshot_download();
        };
        let Some(mut download) = self.store_snapshot_chunk(earlier, snapshot, &chunk)? else {
            return self.fail_snapshot_download();
        };
        if let Err(reason) = download.loader.apply_chunk(&chunk.bytes) {
            return self.reject_snapshot(snapshot, &reason);
        }

        let next_position = chunk.position + chunk.bytes.len();
        if next_position >= chunk.size {
            return self.finish_snapshot_download(download);
        }

        *self.snapshot_download.lock() = Some(download);
        let mut inner = self.inner.lock();
        self.fetch_snapshot_chunk(&inner, from, snapshot, next_position);
        self.step_raft(&mut inner, RaftInput::SnapshotChunkReceived)
    }

    /// Syncs and installs a snapshot whose last chunk has arrived.
    fn finish_snapshot_download(&self, download: SnapshotDownload) -> Result<(), DiskError> {
        let SnapshotDownload { mut file, loader } = download;
        let loaded = match loader.finish(file.id()) {
            Ok(loaded) => loaded,
            Err(reason) => return self.reject_snapshot(file.id(), &reason),
        };

        file.sync()?;
        self.install_snapshot(&mut self.inner.lock(), file, loaded)
    }

    /// Drops the download of `snapshot`, if there is one, which removes its file.
    fn discard_snapshot_download(&self, snapshot: SnapshotId) {
        let mut current = self.snapshot_download.lock();
        if let Some(download) = &*current
            && download.file.id() == snapshot
        {
            *current = None;
        }
    }

    fn reject_snapshot(
        &self,
        snapshot: SnapshotId,
        error: &InvalidSnapshot,
    ) -> Result<(), DiskError> {
        tracing::error!(snapshot = snapshot.file_name(), %error, "failed to read the leader's snapshot");
        self.fail_snapshot_download()
    }

    /// Reports a failed download to the Raft state machine, which starts it over after a backoff.
    fn fail_snapshot_download(&self) -> Result<(), DiskError> {
        self.step_raft(&mut self.inner.lock(), RaftInput::SnapshotFailed)
    }

    /// Writes a chunk to the snapshot's file. Returns `None` if the download cannot continue.
    fn store_snapshot_chunk(
        &self,
        earlier: Option<SnapshotDownload>,
        snapshot: SnapshotId,
        chunk: &wire::SnapshotChunk,
    ) -> Result<Option<SnapshotDownload>, DiskError> {
        if !self.admits_chunk(chunk) {
            return Ok(None);
        }

        // Dropping a download removes its file, so that must happen before a new one of the same name is created.
        let continued = earlier.filter(|download| download.is_continued_by(snapshot, chunk));
        let mut download = match continued {
            Some(download) => download,
            None if chunk.position > 0 => return Ok(None),
            None => SnapshotDownload {
                file: PartialSnapshotFile::create(&self.disk, &self.dir, snapshot)?,
                loader: SnapshotLoader::default(),
            },
        };

        download.file.append(&chunk.bytes)?;
        self.deps
            .log_dir
            .space_budget
            .record_write(chunk.bytes.len() as u64);
        Ok(Some(download))
    }

    /// Returns whether a chunk advances the download of a snapshot that fits in memory and on the disk.
    fn admits_chunk(&self, chunk: &wire::SnapshotChunk) -> bool {
        let is_too_large = chunk.size > SNAPSHOT_BYTES_MAX;
        self.deps
            .metrics
            .limits
            .record(HardLimit::MetadataSnapshot, u64::from(is_too_large));
        // After an empty chunk, the download would request the same position forever.
        if is_too_large || chunk.bytes.is_empty() {
            return false;
        }

        let space_budget = &self.deps.log_dir.space_budget;
        let missing_bytes = chunk.size.saturating_sub(chunk.position) as u64;
        space_budget.has_space(DiskWriter::MetadataSnapshot, missing_bytes)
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
        // The snapshot must be on disk before the log is truncated. After a crash in between, startup truncates it.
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

/// The reason why batches from the leader cannot be decoded.
#[derive(Debug, thiserror::Error)]
enum EntryError {
    #[error(transparent)]
    Batch(#[from] record::BatchError),
    #[error("failed to decode the record at offset {offset}: {error}")]
    Record {
        offset: Offset,
        error: protocol::wire::DecodeError,
    },
}

/// Decodes the metadata records in batches fetched from the leader.
fn decode_entries(bytes: &[u8]) -> Result<Vec<MetadataLogEntry>, EntryError> {
    let mut entries = Vec::new();
    let mut scratch = Vec::new();

    for batch in Batches::new(bytes) {
        let batch = batch?;
        if !batch.header.is_control() {
            decode_batch_entries(&batch, &mut scratch, &mut entries)?;
        }
    }
    Ok(entries)
}

/// Decodes the metadata records in `batch` and appends them to `entries`.
fn decode_batch_entries(
    batch: &BatchView<'_>,
    scratch: &mut Vec<u8>,
    entries: &mut Vec<MetadataLogEntry>,
) -> Result<(), EntryError> {
    for record in batch.records(scratch, MAX_DECOMPRESSED_BYTES)? {
        let record = record?;
        let offset = record.offset;
        let (decoded, _) = MetadataRecord::decode_frame(record.value.unwrap_or_default())
            .map_err(|error| EntryError::Record { offset, error })?;

        let provenance = MetadataProvenance {
            offset,
            epoch: batch.header.leader_epoch,
            timestamp: record.timestamp,
        };
        entries.push(MetadataLogEntry {
            provenance,
            record: decoded.into_owned(),
        });
    }
    Ok(())
}

/// Logs a fetch response that the Raft state machine will discard because a batch in it is corrupt.
fn log_corrupt_records(from: NodeId, response: &raft::Response) {
    let raft::Response::Fetch(fetched) = response else {
        return;
    };

    for batch in Batches::new(&fetched.records) {
        if let Err(error) = batch.and_then(|batch| batch.verify_crc()) {
            tracing::error!(leader = %from, %error, "received a corrupt batch of the metadata log; fetching it again");
            return;
        }
    }
}
