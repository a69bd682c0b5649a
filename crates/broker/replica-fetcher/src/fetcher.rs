//! Replica fetcher: replicates partitions from one leader over one connection, using an incremental fetch session.
//!
//! With fsync durability, a follower fetches from the end of what is on its disk, so the leader can treat the fetch
//! offset as an acknowledgement. Each iteration therefore ends by syncing the fetched records to disk.
//!
//! If the leader is a Thalweg node, a partition moves to the fetcher's [stream](crate::stream) after its first
//! successful fetch, and returns whenever it needs anything other than appends.
//!
//! A follower that is catching up syncs in the background instead, and waits for the disk only when
//! [`disk_sync::exceeds_unsynced_limit`] requires it. Without that limit, each sync of the log directory would be
//! larger than the last whenever the network is faster than the disk.
//!
//! A fetch may wait at the leader for up to `replica.fetch.wait.max.ms`. If another partition needs fetching in the
//! meantime, the fetcher sends an empty Fetch, called a nudge, which makes the leader respond immediately. See
//! `crates/broker/apis/src/request/follower_fetches.rs`.
//!
//! A partition whose records do not fit on the disk is paused, while the others continue. A paused partition is fetched
//! once per [`DISK_FULL_BACKOFF`] with a limit of zero bytes. The follower thereby still learns the leader's log start
//! offset, which lets it free space, and a Thalweg leader removes it from the ISR without waiting for it to lag.

mod handover;
mod log_starts;
mod pending_restart;
mod problems;
mod remote_restart;
mod requests;
mod session_updates;
mod truncate;

use super::disk_sync::{FetcherCommitState, FollowerSyncMode};
use super::{ReplicationRole, disk_sync};
use crate::context::ReplicationContext;
use crate::mailbox::{FetcherMailbox, PartitionChanges};
use crate::stream::{Stream, StreamSettings};
use config::{Key, keys};
use handover::StreamCandidate;
use network::{PeerAddress, PeerError, PeerRequest, PeerTransport, PendingResponse};
use partition::keys::partition_key;
use partition::partition::{AwaitedRounds, FetchPosition, Partition};
use partition::truncation::{Truncation, TruncationTarget};
use pending_restart::PendingRestart;
use protocol::custom_tagged_fields::REPLICATION_STREAM_TAG;
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::fetch_response::{FetchResponse, PartitionData};
use protocol::replica_status::ReplicaCondition;
use protocol::wire::Records;
use record::BatchHeader;
use replication::{FetchRotation, FetchTurn, ResponseLimit};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::{ApiError, ErrorCode, LeaderEpoch, NodeId, Offset, TopicIdPartition};

/// The Fetch version used between nodes of the same release.
const FETCH_VERSION: i16 = 18;
/// The backoff after a partition's first fetch error. It doubles with each error, up to `replica.fetch.backoff.ms`. It
/// starts short because a new leader learns of its election within a few milliseconds of its followers.
const INITIAL_BACKOFF: Duration = Duration::from_millis(4);
/// The maximum backoff while the leader's copy of the next batch is corrupt.
const MAX_CORRUPTION_BACKOFF: Duration = Duration::from_secs(1);
/// The time between two fetches of a partition that is paused for lack of disk space.
const DISK_FULL_BACKOFF: Duration = Duration::from_secs(1);

/// The fetcher's view of its fetch session.
#[derive(Default)]
struct SessionState {
    id: i32,
    /// The epoch of the next request; 0 for a full fetch.
    epoch: i32,
    /// Whether the leader had no room for a session, so that each request must list all partitions.
    is_denied: bool,
    /// Whether the leader accepted the offer of a stream in the last full fetch.
    may_stream: bool,
}

/// The fetch state of one partition.
struct PartitionFetchState {
    partition: Arc<Partition>,
    /// The fetch position stored in the session; `None` if the partition is not in the session.
    session_position: Option<FetchPosition>,
    /// The partition is not fetched before this time.
    paused_until: Option<Instant>,
    /// The backoff after the partition's next error.
    backoff: Duration,
    /// The offset of the last corrupt batch that was logged.
    corrupt_offset: Option<Offset>,
    /// Set while the state that precedes the leader's local log is being downloaded. The partition is not fetched then.
    pending_restart: Option<PendingRestart>,
    joined_stream_at: Option<Instant>,
}

/// A partition's result in a fetch response that requires follow-up.
enum FetchOutcome {
    /// Records were appended. `contains_log_start` is set if the log start offset is in the middle of the first batch.
    /// That offset must then be checkpointed, because it cannot be recovered from the log after a crash.
    Appended {
        bytes: usize,
        contains_log_start: bool,
    },
    /// Nothing was appended, but this replica must adopt a higher log start offset, or report its own to the leader.
    LogStartAdvanced,
    /// The local log diverges from the leader's. The values are the latest leader epoch that the two logs may share,
    /// and that epoch's end offset on the leader.
    Diverged(LeaderEpoch, Offset),
    /// The local log has records below the leader's log start offset that may never have been committed. The leader
    /// cannot verify them, because it has deleted that part of its log. The value is the leader's log start offset.
    RecordsBelowLeaderStart(Offset),
    /// The leader has removed tombstones or transaction markers beyond the end of the local log. The value is the
    /// leader's log start offset.
    MissedTombstones(Offset),
    /// The fetch offset is out of the leader's range.
    OutOfRange,
    /// The leader has the records at this offset in tiered storage only.
    Tiered,
    /// The records were discarded, because the disk is nearly full.
    DiskFull,
    /// The leader's copy of the next batch is corrupt.
    Corrupt(ApiError),
    Failed,
}

/// Why a fetch has failed as a whole, which ends the session.
enum FetchError {
    /// The leader has no inter-broker listener.
    NoListener,
    Unencodable(PeerError),
    NoResponse(PeerError),
    Rejected(ErrorCode),
}

/// The outcome of a fetch for one partition.
struct PartitionOutcome {
    key: TopicIdPartition,
    /// The leader epoch in which the partition was fetched.
    leader_epoch: LeaderEpoch,
    outcome: FetchOutcome,
}

/// What is left to do after a response has been applied.
#[derive(Default)]
struct FollowUp {
    outcomes: Vec<PartitionOutcome>,
    stream_candidates: Vec<StreamCandidate>,
}

pub(super) struct Fetcher {
    deps: Arc<ReplicationContext>,
    leader: NodeId,
    peers: Arc<dyn PeerTransport>,
    /// `None` if the leader must hold back small responses, or the transport has no second connection.
    stream: Option<Rc<Stream>>,
    mailbox: Arc<FetcherMailbox>,
    commit_state: Rc<FetcherCommitState>,
    partitions: BTreeMap<TopicIdPartition, PartitionFetchState>,
    /// The partitions whose fetch position may differ from the one stored in the fetch session.
    changed_partitions: BTreeSet<TopicIdPartition>,
    /// The partitions that are still in the session but are no longer fetched.
    forgotten_partitions: BTreeSet<TopicIdPartition>,
    /// The partitions that wait for a log start offset checkpoint, and whether each may need another one after it.
    awaited_checkpoints: BTreeMap<TopicIdPartition, bool>,
    session: SessionState,
    /// The order of the partitions while the leader denies a session. Within a session, the leader rotates them.
    rotation: FetchRotation<TopicIdPartition>,
    /// Whether the last request left out partitions, because one request may add only so many to the session.
    has_more_to_add: bool,
    /// `replica.fetch.max.bytes`.
    partition_bytes_max: usize,
    /// `replica.fetch.min.bytes`.
    bytes_min: i32,
    /// `replica.fetch.wait.max.ms`.
    max_wait: Duration,
    /// The bytes appended since the fetcher last waited for its records to be synced to disk.
    unsynced_bytes: usize,
    /// `replica.socket.timeout.ms`: how long a request waits without progress, in addition to the time that the leader
    /// may wait for records.
    request_timeout: Duration,
    /// `replica.fetch.backoff.ms`. Most errors clear with the next metadata change.
    max_backoff: Duration,
    response_limit: ResponseLimit,
}

impl Fetcher {
    pub(super) fn new(
        deps: Arc<ReplicationContext>,
        leader: NodeId,
        (peers, stream_peers): (Arc<dyn PeerTransport>, Option<Arc<dyn PeerTransport>>),
        mailbox: Arc<FetcherMailbox>,
        commit_state: Rc<FetcherCommitState>,
    ) -> Self {
        let number = |key: Key<i64>| deps.context.config.get(key);
        let duration = |key: Key<i64>| Duration::from_millis(number(key).max(1).unsigned_abs());
        let bytes = |key: Key<i64>| usize::try_from(number(key)).unwrap_or(0);

        let request_timeout = duration(keys::REPLICA_SOCKET_TIMEOUT_MS);
        let partition_bytes_max = bytes(keys::REPLICA_FETCH_MAX_BYTES).max(1);
        let bytes_min = i32::try_from(number(keys::REPLICA_FETCH_MIN_BYTES)).unwrap_or(i32::MAX);
        let max_wait = Duration::from_millis(
            number(keys::REPLICA_FETCH_WAIT_MAX_MS)
                .max(0)
                .unsigned_abs(),
        );
        let new_response_limit = || {
            ResponseLimit::new(
                bytes(keys::REPLICA_FETCH_MIN_BYTES),
                bytes(keys::REPLICA_FETCH_MAX_BYTES),
                bytes(keys::REPLICA_FETCH_RESPONSE_MAX_BYTES),
            )
        };

        // A stream sends each batch at once, whereas `replica.fetch.min.bytes` asks the leader to collect them.
        let stream = stream_peers.filter(|_| bytes_min <= 1).map(|peers| {
            let settings = StreamSettings {
                partition_bytes_max,
                max_wait,
                request_timeout,
            };
            let fetcher = (&mailbox, &commit_state);
            Rc::new(Stream::new(
                (&deps, leader),
                peers,
                fetcher,
                settings,
                new_response_limit(),
            ))
        });

        Self {
            request_timeout,
            max_backoff: duration(keys::REPLICA_FETCH_BACKOFF_MS),
            response_limit: new_response_limit(),
            partition_bytes_max,
            bytes_min,
            max_wait,
            deps,
            leader,
            peers,
            stream,
            mailbox,
            commit_state,
            partitions: BTreeMap::new(),
            changed_partitions: BTreeSet::new(),
            forgotten_partitions: BTreeSet::new(),
            awaited_checkpoints: BTreeMap::new(),
            session: SessionState::default(),
            rotation: FetchRotation::default(),
            has_more_to_add: false,
            unsynced_bytes: 0,
        }
    }

    /// Fetches until the mailbox asks the fetcher to stop, and returns the fetcher's partitions.
    pub(super) async fn run(mut self) -> PartitionChanges {
        let deps = Arc::clone(&self.deps);
        let _panic_guard = deps.context.halt.panic_guard("a replica fetcher");

        match self.stream.clone() {
            Some(stream) => tokio::select! {
                biased;
                () = stream.run() => {}
                () = self.fetch_until_stopped() => {}
            },
            None => self.fetch_until_stopped().await,
        }

        self.partitions
            .into_iter()
            .map(|(key, followed)| (key, Some(followed.partition)))
            .collect()
    }

    async fn fetch_until_stopped(&mut self) {
        while !self.mailbox.is_stopping() {
            self.apply_changes();
            self.apply_checkpoints();
            self.finish_remote_restarts();

            // The leader takes the offsets of a fetch as acknowledgements, so the records must be on disk.
            self.wait_for_commits().await;

            let to_fetch = self.session_updates();
            if to_fetch.is_empty() && !self.has_partitions_in_session() {
                self.close_session();
                self.mailbox.wait(self.next_resume_time()).await;
            } else {
                self.fetch_or_back_off(&to_fetch).await;
            }
        }
    }

    fn has_partitions_in_session(&self) -> bool {
        self.partitions
            .values()
            .any(|followed| followed.session_position.is_some())
    }

    /// Runs one fetch. If it fails as a whole, resets the session and backs off. The partitions that lacked disk space
    /// before the fetch are paused again afterward.
    async fn fetch_or_back_off(&mut self, to_fetch: &[(TopicIdPartition, FetchPosition)]) {
        let out_of_space: Vec<_> = to_fetch
            .iter()
            .map(|(key, _)| *key)
            .filter(|key| self.is_out_of_space(*key))
            .collect();

        if let Err(error) = self.fetch_once(to_fetch).await {
            self.on_fetch_error(error);
            self.reset_session();
            tokio::time::sleep(self.max_backoff).await;
        }

        for key in out_of_space {
            self.changed_partitions.insert(key);
            self.pause(key, DISK_FULL_BACKOFF);
        }
    }

    fn is_out_of_space(&self, key: TopicIdPartition) -> bool {
        self.partitions
            .get(&key)
            .is_some_and(|followed| followed.partition.pause_reason().is_some())
    }

    /// Adds, resets or removes the partitions that the mailbox lists.
    fn apply_changes(&mut self) {
        for key in self.mailbox.take_returned() {
            self.changed_partitions.insert(key);
            if let Some(stream) = &self.stream {
                self.unsynced_bytes += stream.take_catch_up_bytes();
            }
        }

        for (key, partition) in self.mailbox.take_changes() {
            if let Some(stream) = &self.stream {
                stream.leave_unless_unchanged(key, partition.as_ref());
            }

            let previous = self.partitions.remove(&key);
            let session_position = previous.and_then(|followed| followed.session_position);

            let Some(partition) = partition else {
                if session_position.is_some() {
                    self.forgotten_partitions.insert(key);
                }
                continue;
            };

            let followed = PartitionFetchState {
                partition,
                session_position,
                paused_until: None,
                backoff: INITIAL_BACKOFF,
                corrupt_offset: None,
                pending_restart: None,
                joined_stream_at: None,
            };
            self.partitions.insert(key, followed);
            self.changed_partitions.insert(key);
        }
    }

    /// Waits until each partition can be fetched from its log end offset, which usually requires its whole log to be on
    /// disk. Unsynced records may come from the last fetch, from another fetcher, or from a time when this node was the
    /// leader.
    async fn wait_for_commits(&self) {
        let mut unsynced = Vec::new();
        for key in &self.changed_partitions {
            if !self.is_streamed(*key)
                && let Some(followed) = self.partitions.get(key)
                && let Some(position) = followed.partition.fetch_position()
                && position.next < position.log_end
            {
                unsynced.push((Arc::clone(&followed.partition), position.log_end));
            }
        }

        if !unsynced.is_empty() {
            let mode = self
                .commit_state
                .start_wait(self.leader, self.deps.context.clock.monotonic());
            disk_sync::wait_until_synced(&self.deps, &unsynced, &AwaitedRounds::default(), mode)
                .await;
        }
    }

    /// Waits until the partitions among `keys` that are catching up have their records on disk, if the next response
    /// could put them too far ahead of it. The next fetch is already in flight.
    async fn limit_unsynced_bytes<'k>(&mut self, keys: impl Iterator<Item = &'k TopicIdPartition>) {
        let requested_bytes = self
            .partition_bytes_max
            .saturating_mul(self.partitions.len());
        let response_bytes = requested_bytes.min(self.response_limit.bytes());

        let log_dirs = self.deps.replica_manager.log_dirs.iter();
        let committers = log_dirs.map(|dir| &*dir.committer);
        if !disk_sync::exceeds_unsynced_limit(self.unsynced_bytes, response_bytes, committers) {
            return;
        }

        self.wait_for_disk(keys).await;
        self.unsynced_bytes = 0;
    }

    /// Waits until the partitions among `keys` have their records on disk, even if they are catching up.
    async fn wait_for_disk<'k>(&self, keys: impl Iterator<Item = &'k TopicIdPartition>) {
        let unsynced: Vec<(Arc<Partition>, Offset)> = keys
            .filter_map(|key| Some(&self.partitions.get(key)?.partition))
            .filter_map(|partition| {
                Some((Arc::clone(partition), partition.unsynced_end_offset()?.end))
            })
            .collect();
        let mode = FollowerSyncMode::CommittersOnly;
        disk_sync::wait_until_synced(&self.deps, &unsynced, &AwaitedRounds::default(), mode).await;
    }

    /// Returns the earliest time at which a paused partition may be fetched again. Only `changed_partitions` is
    /// searched, because a paused partition stays in that set.
    fn next_resume_time(&self) -> Option<Instant> {
        self.changed_partitions
            .iter()
            .filter_map(|key| self.partitions.get(key)?.paused_until)
            .min()
    }

    /// Makes the next fetch a full fetch. That request still carries the old session ID, so that the leader closes the
    /// old session.
    fn reset_session(&mut self) {
        self.session.epoch = 0;
        self.forgotten_partitions.clear();
        for (key, followed) in &mut self.partitions {
            followed.session_position = None;
            self.changed_partitions.insert(*key);
        }
    }

    /// Closes the session once it has no partitions, so that the leader frees it.
    fn close_session(&mut self) {
        if self.session.id != 0
            && let Some(address) = self.deps.context.broker_address(self.leader)
        {
            let request = FetchRequest {
                session_id: self.session.id,
                ..self.sessionless_request()
            };
            send_and_forget(&*self.peers, &address, &request, self.request_timeout);
        }

        self.session = SessionState::default();
        self.forgotten_partitions.clear();
    }

    /// Sends one fetch and processes its response.
    async fn fetch_once(
        &mut self,
        to_fetch: &[(TopicIdPartition, FetchPosition)],
    ) -> Result<(), FetchError> {
        let address = self.deps.context.broker_address(self.leader);
        let address = address.ok_or(FetchError::NoListener)?;

        let request = self.build_request(to_fetch);
        let max_wait = Duration::from_millis(u64::from(request.max_wait_ms.unsigned_abs()));
        let timeout = max_wait + self.request_timeout;

        let pending = self
            .peers
            .start_request(&address, &request, FETCH_VERSION, timeout);
        let pending = pending.map_err(FetchError::Unencodable)?;

        // The request is already in flight, so the link stays busy while this waits for the disk.
        self.limit_unsynced_bytes(to_fetch.iter().map(|(key, _)| key))
            .await;

        let follow_up = self.receive_or_nudge(&address, pending).await?;
        self.handle_outcomes(follow_up.outcomes).await;
        self.hand_over(follow_up.stream_candidates).await;
        Ok(())
    }

    /// Waits for a response and processes it. Nudges the leader if another partition needs fetching meanwhile.
    async fn receive_or_nudge(
        &mut self,
        leader: &PeerAddress,
        pending: PendingResponse<FetchRequest<'static>>,
    ) -> Result<FollowUp, FetchError> {
        let peers = Arc::clone(&self.peers);
        let nudge = self.sessionless_request();
        let timeout = self.max_wait + self.request_timeout;

        let mailbox = Arc::clone(&self.mailbox);
        let has_more = mailbox.wait(self.next_resume_time());

        let mut response = std::pin::pin!(self.receive(pending));

        tokio::select! {
            biased;
            result = &mut response => result,
            () = has_more => {
                send_and_forget(&*peers, leader, &nudge, timeout);
                response.await
            }
        }
    }

    /// Waits for a response and processes it.
    async fn receive(
        &mut self,
        pending: PendingResponse<FetchRequest<'static>>,
    ) -> Result<FollowUp, FetchError> {
        // The time since the request was sent can include a sync, which says nothing about the link.
        let started_at = Instant::now();

        let processed = pending.response(|response| {
            self.response_limit.on_response(
                record_bytes(&response),
                started_at.elapsed(),
                self.max_wait,
            );
            self.process_response(&response)
        });

        processed
            .await
            .map_err(FetchError::NoResponse)?
            .map_err(FetchError::Rejected)
    }

    /// Appends the fetched records directly from the response buffer.
    fn process_response(&mut self, response: &FetchResponse<'_>) -> Result<FollowUp, ErrorCode> {
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => {}
            code => return Err(code.unwrap_or(ErrorCode::UnknownServerError)),
        }

        self.advance_session(response);

        let mut follow_up = FollowUp::default();
        for topic in &response.responses {
            for data in &topic.partitions {
                let key = partition_key(topic.topic_id, data.partition_index);
                self.process_listed_partition(key, data, &mut follow_up);
            }
        }

        // Without a session, the next request must list all partitions again. The leader fills its response in
        // request order, so rotate them, or the later ones could starve.
        if self.session.id == 0 {
            self.rotate_partitions(response);
            self.reset_session();
        }

        Ok(follow_up)
    }

    /// Moves the fetch session past a successful response.
    fn advance_session(&mut self, response: &FetchResponse<'_>) {
        // Epoch 0 is a full fetch, whose response shows whether the leader has created a session.
        if self.session.epoch == 0 {
            self.session.is_denied = response.session_id == 0;
            self.session.may_stream = response.unknown_tags.get(REPLICATION_STREAM_TAG).is_some();
        }

        self.session.id = response.session_id;
        self.session.epoch = next_session_epoch(self.session.epoch);
    }

    /// Processes a partition of a response, unless it has left the session since.
    fn process_listed_partition(
        &self,
        key: TopicIdPartition,
        data: &PartitionData<'_>,
        follow_up: &mut FollowUp,
    ) {
        let Some(followed) = self.partitions.get(&key) else {
            return;
        };
        let Some(position) = followed.session_position else {
            return;
        };

        let outcome = self.process_partition(key, &followed.partition, position, data);
        let leader_epoch = position.leader_epoch;
        if self.session.may_stream && matches!(outcome, None | Some(FetchOutcome::Appended { .. }))
        {
            follow_up
                .stream_candidates
                .push(StreamCandidate::new(key, leader_epoch, data));
        }

        follow_up
            .outcomes
            .extend(outcome.map(|outcome| PartitionOutcome {
                key,
                leader_epoch,
                outcome,
            }));
    }

    /// Chooses the first partition of the fetch that follows a response without a session.
    fn rotate_partitions(&mut self, response: &FetchResponse<'_>) {
        self.rotation.begin_response();

        for topic in &response.responses {
            for data in &topic.partitions {
                // A response does not contain the leader's log end offset, so any partition may have more records.
                let turn = match &data.records {
                    Records::Bytes(bytes) if !bytes.is_empty() => FetchTurn::Served,
                    _ => FetchTurn::Omitted,
                };

                let key = partition_key(topic.topic_id, data.partition_index);
                self.rotation.record(&key, turn);
            }
        }
    }

    /// Processes a partition's response to a fetch from `position`. Returns `None` if it needs no follow-up.
    fn process_partition(
        &self,
        key: TopicIdPartition,
        partition: &Arc<Partition>,
        position: FetchPosition,
        data: &PartitionData<'_>,
    ) -> Option<FetchOutcome> {
        match ErrorCode::from_code(data.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::OffsetOutOfRange) => return Some(FetchOutcome::OutOfRange),
            Some(ErrorCode::OffsetMovedToTieredStorage) => return Some(FetchOutcome::Tiered),
            Some(code @ ErrorCode::CorruptMessage) => {
                let error = ApiError::new(code, "the leader failed to read its log");
                return Some(FetchOutcome::Corrupt(error));
            }
            code => {
                self.report_leader_error(partition, code);
                return Some(FetchOutcome::Failed);
            }
        }

        if let Some(outcome) = self.check_divergence(key, partition, position, data) {
            return Some(outcome);
        }
        if let Some(outcome) = self.check_leader_compaction(partition, position, data) {
            return Some(outcome);
        }

        self.append_records(partition, position, data)
    }

    /// Returns an outcome if the local log may differ from the leader's, and must be truncated.
    fn check_divergence(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
        position: FetchPosition,
        data: &PartitionData<'_>,
    ) -> Option<FetchOutcome> {
        let leader_start = Offset(data.log_start_offset);
        let has_diverged = data.diverging_epoch.end_offset >= 0;
        let common_end = if has_diverged {
            Offset(data.diverging_epoch.end_offset)
        } else {
            position.log_end
        };

        // A leader reports that all epochs of its deleted segments end at its log start offset, so a match at
        // that offset says nothing about the records below it.
        if common_end == leader_start {
            // The leader of a mirrored partition can replace its whole log, so even an in-sync replica may differ below
            // it.
            let is_replaced = has_diverged
                && position
                    .leader_epoch
                    .is_past_cluster_gap(position.last_epoch);
            if is_replaced
                || self.may_diverge_below_leader_start(key, partition, position, leader_start)
            {
                return Some(FetchOutcome::RecordsBelowLeaderStart(leader_start));
            }
        }

        if !has_diverged {
            return None;
        }
        let shared_epoch = LeaderEpoch(data.diverging_epoch.epoch);
        Some(FetchOutcome::Diverged(shared_epoch, common_end))
    }

    /// Appends a partition's fetched records, and applies the leader's offsets. Returns `None` if there are no new
    /// records and the log start offset needs no attention.
    fn append_records(
        &self,
        partition: &Arc<Partition>,
        position: FetchPosition,
        data: &PartitionData<'_>,
    ) -> Option<FetchOutcome> {
        let clock = &self.deps.context.clock;
        let high_watermark = Offset(data.high_watermark);
        let log_start = Offset(data.log_start_offset);

        // Even without space for the records, apply the leader's high watermark and log start offset.
        let fetched = fetched_bytes(data);
        let fits = fetched.is_empty() || partition.claim_replication_space(fetched.len());
        let bytes = if fits { fetched } else { &[] };

        let epoch = position.leader_epoch;
        let appended = partition.append_as_follower(
            epoch,
            bytes,
            high_watermark,
            log_start,
            clock.wall_time(),
        );
        let has_records = match appended {
            Ok(has_records) => has_records,
            Err(error) if error.code == ErrorCode::CorruptMessage => {
                return Some(FetchOutcome::Corrupt(error));
            }
            Err(error) => {
                self.report_local_error(partition, &error);
                return Some(FetchOutcome::Failed);
            }
        };

        let appended_bytes = if has_records { bytes.len() } else { 0 };
        partition.on_fetch_success(clock.monotonic(), appended_bytes, high_watermark);

        if !fits {
            return Some(FetchOutcome::DiskFull);
        }
        if has_records {
            // A log start offset inside a batch cannot be recovered from the log, so it needs a checkpoint.
            let contains_log_start =
                BatchHeader::parse(bytes).is_ok_and(|first| first.base_offset < position.log_start);
            return Some(FetchOutcome::Appended {
                bytes: appended_bytes,
                contains_log_start,
            });
        }

        // Retention may have moved this replica's log start already. The leader still has to learn of that.
        let is_reported_start_behind = position.log_start < log_start;
        let must_report = is_reported_start_behind || partition.has_pending_log_start();
        must_report.then_some(FetchOutcome::LogStartAdvanced)
    }

    /// Acts on the outcomes of a fetch: truncates logs, pauses partitions and checkpoints new log start offsets.
    async fn handle_outcomes(&mut self, outcomes: Vec<PartitionOutcome>) {
        let mut truncations = Vec::new();
        let mut new_log_starts = Vec::new();
        let mut urgent_dirs = BTreeSet::new();

        for PartitionOutcome {
            key,
            leader_epoch,
            outcome,
        } in outcomes
        {
            let Some(followed) = self.partitions.get(&key) else {
                continue;
            };
            let partition = Arc::clone(&followed.partition);

            self.changed_partitions.insert(key);
            if partition.has_pending_log_start() {
                new_log_starts.push(key);
            }
            if matches!(
                outcome,
                FetchOutcome::Appended {
                    contains_log_start: true,
                    ..
                }
            ) {
                urgent_dirs.insert(partition.log_dir_index());
            }

            let target = self
                .handle_outcome(key, &partition, leader_epoch, outcome)
                .await;
            if let Some(target) = target {
                let truncation = Truncation {
                    partition,
                    leader_epoch,
                    target,
                };
                truncations.push((key, truncation));
            }
        }

        self.truncate_logs(truncations);
        self.persist_log_starts(new_log_starts, urgent_dirs).await;
    }

    /// Acts on one partition's outcome. Returns the point to which its log must be truncated, if any.
    async fn handle_outcome(
        &mut self,
        key: TopicIdPartition,
        partition: &Partition,
        leader_epoch: LeaderEpoch,
        outcome: FetchOutcome,
    ) -> Option<TruncationTarget> {
        match outcome {
            FetchOutcome::Diverged(shared_epoch, end) => {
                return Some(TruncationTarget::Divergence(shared_epoch, end));
            }
            FetchOutcome::RecordsBelowLeaderStart(start)
            | FetchOutcome::MissedTombstones(start) => {
                return Some(TruncationTarget::Restart(start));
            }
            FetchOutcome::OutOfRange => return self.handle_out_of_range(key, partition).await,

            FetchOutcome::LogStartAdvanced => {}
            FetchOutcome::Appended { bytes, .. } => {
                self.unsynced_bytes += bytes;
                self.throttle(key, partition, bytes);
            }
            // Leave the session, so that the next fetch adds the partition again with a limit of zero bytes.
            FetchOutcome::DiskFull => self.pause(key, Duration::ZERO),
            FetchOutcome::Tiered => {
                self.begin_remote_restart(key, partition, leader_epoch)
                    .await
            }
            FetchOutcome::Corrupt(error) => self.back_off_after_corruption(key, &error),
            FetchOutcome::Failed => self.back_off(key),
        }

        None
    }

    /// Checkpoints the new log start offsets of the partitions in `keys` in the background. First waits for a
    /// checkpoint of each log directory in `urgent_dirs`.
    async fn persist_log_starts(
        &mut self,
        keys: Vec<TopicIdPartition>,
        urgent_dirs: BTreeSet<usize>,
    ) {
        if !keys.is_empty() || !urgent_dirs.is_empty() {
            self.wait_for_commits().await;
        }

        // These log start offsets cannot be recovered from the logs, so the next fetch must not acknowledge the records
        // before they are checkpointed. A failed write takes the log directory offline.
        for dir in urgent_dirs {
            let _is_written = self.deps.replica_manager.log_dirs[dir]
                .flusher
                .request_log_start_checkpoint()
                .await;
        }

        self.checkpoint_log_starts(keys);
    }

    /// Pauses a partition for as long as the follower replication throttle requires.
    fn throttle(&mut self, key: TopicIdPartition, partition: &Partition, bytes: usize) {
        if self.deps.throttle_delay(partition).is_none() {
            return;
        }

        self.deps.replicas.throttle.record_bytes(
            ReplicationRole::Follower,
            self.deps.context.clock.monotonic(),
            bytes,
        );

        if let Some(wait) = self.deps.throttle_delay(partition)
            && !wait.is_zero()
        {
            self.pause(key, wait);
        }
    }

    /// Pauses a partition after an error. The backoff grows until the partition's metadata changes.
    fn back_off(&mut self, key: TopicIdPartition) {
        let Some(followed) = self.partitions.get_mut(&key) else {
            return;
        };
        let time = followed.backoff.min(self.max_backoff);
        followed.backoff = self.max_backoff.min(time * 2);
        self.pause(key, time);
    }

    /// Pauses a partition whose next batch is corrupt. The repeated fetches make a Thalweg leader verify and repair the
    /// batch, and a new leader ends the pause. Each corrupt batch is logged once.
    fn back_off_after_corruption(&mut self, key: TopicIdPartition, error: &ApiError) {
        let Some(followed) = self.partitions.get_mut(&key) else {
            return;
        };

        let offset = followed.partition.log_end();
        if followed.corrupt_offset != Some(offset) {
            followed.corrupt_offset = Some(offset);
            followed.backoff = INITIAL_BACKOFF;
            tracing::error!(partition = %followed.partition.tp, leader = %self.leader, %offset, %error, "cannot replicate a corrupt batch; retrying until the leader repairs it or another replica leads");
        }

        let now = self.deps.context.clock.monotonic();
        let detail = Arc::from(&*error.message);
        followed.partition.on_fetch_problem(
            now,
            self.leader,
            ReplicaCondition::CorruptBatch,
            detail,
        );

        let time = followed.backoff;
        followed.backoff = MAX_CORRUPTION_BACKOFF.min(time * 2);
        self.pause(key, time);
    }

    /// Removes a partition from the session for `time`.
    fn pause(&mut self, key: TopicIdPartition, time: Duration) {
        if let Some(followed) = self.partitions.get_mut(&key) {
            followed.paused_until = Some(Instant::now() + time);
            if followed.session_position.take().is_some() {
                self.forgotten_partitions.insert(key);
            }
        }
    }
}

/// Returns the session epoch that follows `epoch`. Epochs wrap around to 1 (KIP-227).
fn next_session_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

/// Returns the total size of the records in a response.
fn record_bytes(response: &FetchResponse<'_>) -> usize {
    let partitions = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    partitions.map(|data| fetched_bytes(data).len()).sum()
}

/// Returns the record batches in a partition's response.
fn fetched_bytes<'d>(data: &'d PartitionData<'_>) -> &'d [u8] {
    match &data.records {
        Records::Bytes(bytes) => bytes,
        Records::Null | Records::FileRegionLen(_) => &[],
    }
}

/// Sends a nudge, or closes a session. If it is lost, the fetch in flight waits out its timeout, or the session
/// expires.
fn send_and_forget(
    peers: &dyn PeerTransport,
    leader: &PeerAddress,
    request: &FetchRequest<'_>,
    timeout: Duration,
) {
    let request = PeerRequest::new(request, FETCH_VERSION, timeout)
        .expect("the request uses only this version's fields");
    peers.send(leader, request, Box::new(drop));
}
