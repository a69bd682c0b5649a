//! Replica fetcher: replicates partitions from one leader over one connection, using an incremental fetch session.
//!
//! With fsync durability, a follower fetches from the end of what is on its disk, so the leader can treat the fetch
//! offset as an acknowledgement. Each iteration therefore ends by syncing the fetched records to disk.
//!
//! After a large response, the fetcher *pipelines*: it requests the next records first, in a fetch that acknowledges
//! nothing, and sends a separate acknowledgement after the sync. The link then stays busy while the disk works. Small
//! responses are not worth the additional request, and a Kafka leader does not support it.
//!
//! A follower that is catching up syncs in the background instead, and waits for the disk only when
//! [`disk_sync::exceeds_unsynced_limit`] requires it. Without that limit, each sync of the log directory would be
//! larger than the last whenever the network is faster than the disk.
//!
//! A fetch may wait at the leader for up to `replica.fetch.wait.max.ms`. If another partition needs fetching in the
//! meantime, the fetcher sends an empty Fetch, called a nudge, which makes the leader respond immediately. See
//! `crates/broker/apis/src/api/records/fetch/followers.rs`.
//!
//! A partition whose records do not fit on the disk is paused, while the others continue. A paused partition is fetched
//! once per [`DISK_FULL_BACKOFF`] with a limit of zero bytes. The follower thereby still learns the leader's log start
//! offset, which lets it free space, and a Thalweg leader removes it from the ISR without waiting for it to lag.

mod log_starts;
mod problems;
mod remote_restart;
mod requests;
mod truncate;

use super::disk_sync::{FetcherCommitState, FollowerSyncMode};
use super::{PartitionKey, ReplicationRole, disk_sync};
use crate::ReplicationContext;
use crate::mailbox::{FetcherMailbox, PartitionChanges};
use network::{PeerError, PeerTransport};
use partition::partition::{FetchPosition, Partition};
use partition::truncation::{Truncation, TruncationTarget};
use protocol::custom_tagged_fields::FETCH_PURPOSE_TAG;
use protocol::messages::fetch_response::{FetchResponse, PartitionData};
use protocol::replica_status::ReplicaCondition;
use protocol::wire::Records;
use record::BatchHeader;
use remote_restart::PendingRestart;
use replication::{FetchPurpose, FetchRotation, FetchTurn, ResponseLimit};
use requests::send_and_forget;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::{ApiError, ErrorCode, LeaderEpoch, NodeId, Offset};

/// The Fetch version used between nodes of the same release.
const FETCH_VERSION: i16 = 18;
/// The backoff after a partition's first fetch error. It doubles with each error, up to `replica.fetch.backoff.ms`. It
/// starts short because a new leader learns of its election within a few milliseconds of its followers.
const INITIAL_BACKOFF: Duration = Duration::from_millis(4);
/// The maximum backoff while the leader's copy of the next batch is corrupt.
const MAX_CORRUPTION_BACKOFF: Duration = Duration::from_secs(1);
/// The maximum time that a throttled partition is paused before the throttle is checked again. The limit lets fetching
/// resume promptly if the throttle is removed.
const MAX_THROTTLE_DELAY: Duration = Duration::from_secs(1);
/// The time between two fetches of a partition that is paused for lack of disk space.
const DISK_FULL_BACKOFF: Duration = Duration::from_secs(1);
/// The size of a response from which the next fetch is pipelined, unless `replica.fetch.max.bytes` is smaller.
const PIPELINING_MIN_BYTES: usize = 256 << 10;
/// The number of partitions that one request may add to a session. The leader reads them all without yielding.
const MAX_ADDED_PARTITIONS: usize = 10_000;
/// The number of partitions that a Thalweg leader accepts in one request.
const MAX_LISTED_PARTITIONS: usize = 200_000;

/// The fetcher's view of its fetch session.
#[derive(Default)]
struct SessionState {
    id: i32,
    /// The epoch of the next request; 0 for a full fetch.
    epoch: i32,
    /// Whether the leader had no room for a session, so that each request must list all partitions.
    is_denied: bool,
    /// Whether the leader that created the session supports pipelining.
    supports_pipelining: bool,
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

pub(super) struct Fetcher {
    deps: Arc<ReplicationContext>,
    leader: NodeId,
    peers: Arc<dyn PeerTransport>,
    /// The connection for acknowledgements. A leader does not read from a connection while it sends a large response.
    acknowledgements: Arc<dyn PeerTransport>,
    mailbox: Arc<FetcherMailbox>,
    commit_state: Rc<FetcherCommitState>,
    partitions: BTreeMap<PartitionKey, PartitionFetchState>,
    /// The partitions whose fetch position may differ from the one stored in the fetch session.
    changed_partitions: BTreeSet<PartitionKey>,
    /// The partitions that are still in the session but are no longer fetched.
    forgotten_partitions: BTreeSet<PartitionKey>,
    /// The partitions whose position in the session acknowledges nothing, because a pipelined fetch listed them last.
    pipelined_partitions: BTreeSet<PartitionKey>,
    /// The partitions that wait for a log start offset checkpoint, and whether each may need another one after it.
    awaited_checkpoints: BTreeMap<PartitionKey, bool>,
    /// When the current series of pipelined fetches started.
    pipelining_since: Option<Instant>,
    session: SessionState,
    /// The order of the partitions while the leader denies a session. Within a session, the leader rotates them.
    rotation: FetchRotation<PartitionKey>,
    /// Whether the last request left out partitions because of [`MAX_ADDED_PARTITIONS`].
    has_more_to_add: bool,
    /// The size of the records in the last response.
    last_response_bytes: usize,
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
        [peers, acknowledgements]: [Arc<dyn PeerTransport>; 2],
        mailbox: Arc<FetcherMailbox>,
        commit_state: Rc<FetcherCommitState>,
    ) -> Self {
        let (partitions, changed_partitions, forgotten_partitions, pipelined_partitions) =
            Default::default();
        let number = |name: &str| deps.context.config.get_i64(name);
        let duration = |name: &str| Duration::from_millis(number(name).max(1).unsigned_abs());
        let bytes = |name: &str| usize::try_from(number(name)).unwrap_or(0);
        Self {
            request_timeout: duration("replica.socket.timeout.ms"),
            max_backoff: duration("replica.fetch.backoff.ms"),
            response_limit: ResponseLimit::new(
                bytes("replica.fetch.min.bytes"),
                bytes("replica.fetch.max.bytes"),
                bytes("replica.fetch.response.max.bytes"),
            ),
            partition_bytes_max: bytes("replica.fetch.max.bytes").max(1),
            bytes_min: i32::try_from(number("replica.fetch.min.bytes")).unwrap_or(i32::MAX),
            max_wait: Duration::from_millis(
                number("replica.fetch.wait.max.ms").max(0).unsigned_abs(),
            ),
            deps,
            leader,
            peers,
            acknowledgements,
            mailbox,
            commit_state,
            partitions,
            changed_partitions,
            forgotten_partitions,
            pipelined_partitions,
            awaited_checkpoints: BTreeMap::new(),
            pipelining_since: None,
            session: SessionState::default(),
            rotation: FetchRotation::default(),
            has_more_to_add: false,
            last_response_bytes: 0,
            unsynced_bytes: 0,
        }
    }

    /// Fetches until the mailbox asks the fetcher to stop, and returns the fetcher's partitions.
    pub(super) async fn run(mut self) -> PartitionChanges {
        let deps = Arc::clone(&self.deps);
        let _panic_guard = deps.context.halt.panic_guard("a replica fetcher");
        while !self.mailbox.is_stopping() {
            self.apply_changes();
            self.apply_checkpoints();
            self.finish_remote_restarts();
            let purpose = self.next_purpose();
            if purpose == FetchPurpose::Standard {
                self.changed_partitions.extend(&self.pipelined_partitions);
                self.wait_for_commits().await;
            }
            let to_fetch = self.session_updates(purpose);
            if to_fetch.is_empty()
                && !self
                    .partitions
                    .values()
                    .any(|followed| followed.session_position.is_some())
            {
                self.mailbox.wait(self.next_resume_time()).await;
                continue;
            }
            let paused: Vec<_> = to_fetch
                .iter()
                .map(|(key, _)| *key)
                .filter(|key| self.is_out_of_space(*key))
                .collect();
            if !self.fetch_once(&to_fetch, purpose).await {
                self.reset_session();
                tokio::time::sleep(self.max_backoff).await;
            }
            for key in paused {
                self.changed_partitions.insert(key);
                self.pause(key, DISK_FULL_BACKOFF);
            }
        }
        self.partitions
            .into_iter()
            .map(|(key, followed)| (key, Some(followed.partition)))
            .collect()
    }

    /// Decides whether to pipeline the next fetch. A standard fetch follows at least once per
    /// `replica.fetch.wait.max.ms`. It repeats the acknowledgements in case one was lost, and lets the leader see that
    /// the follower is keeping up.
    fn next_purpose(&mut self) -> FetchPurpose {
        let is_possible = self.session.supports_pipelining && self.session.epoch != 0;
        let is_useful = std::mem::take(&mut self.last_response_bytes)
            >= PIPELINING_MIN_BYTES.min(self.partition_bytes_max);
        if is_possible
            && is_useful
            && self
                .pipelining_since
                .get_or_insert_with(Instant::now)
                .elapsed()
                < self.max_wait
            && !self
                .unsynced_partitions(self.changed_partitions.iter())
                .is_empty()
        {
            return FetchPurpose::RecordsOnly;
        }
        self.pipelining_since = None;
        FetchPurpose::Standard
    }

    fn is_out_of_space(&self, key: PartitionKey) -> bool {
        self.partitions
            .get(&key)
            .is_some_and(|followed| followed.partition.pause_reason().is_some())
    }

    fn apply_changes(&mut self) {
        for (key, partition) in self.mailbox.take_changes() {
            let before = self.partitions.remove(&key);
            let session_position = before.and_then(|before| before.session_position);
            match partition {
                Some(partition) => {
                    self.partitions.insert(
                        key,
                        PartitionFetchState {
                            partition,
                            session_position,
                            paused_until: None,
                            backoff: INITIAL_BACKOFF,
                            corrupt_offset: None,
                            pending_restart: None,
                        },
                    );
                    self.changed_partitions.insert(key);
                }
                None if session_position.is_some() => drop(self.forgotten_partitions.insert(key)),
                None => {}
            }
        }
    }

    /// Waits until each partition can be fetched from its log end offset, which usually requires its whole log to be on
    /// disk. Unsynced records may come from the last fetch, from another fetcher, or from a time when this node was the
    /// leader.
    async fn wait_for_commits(&self) {
        let unsynced = self.unsynced_partitions(self.changed_partitions.iter());
        if !unsynced.is_empty() {
            self.commit_state
                .wait_until_synced(&self.deps, self.leader, &unsynced)
                .await;
        }
    }

    /// Returns the partitions among `keys` that must be synced before a fetch can acknowledge their whole log.
    fn unsynced_partitions<'k>(
        &self,
        keys: impl Iterator<Item = &'k PartitionKey>,
    ) -> Vec<Arc<Partition>> {
        let partitions = keys
            .filter_map(|key| self.partitions.get(key))
            .map(|followed| &followed.partition);
        let is_unsynced = |partition: &&Arc<Partition>| {
            partition
                .fetch_position()
                .is_some_and(|position| position.next < position.log_end)
        };
        partitions.filter(is_unsynced).cloned().collect()
    }

    /// Waits until the partitions that are catching up have their records on disk. The next fetch is already in flight.
    async fn wait_for_background_commits(&self, to_fetch: &[(PartitionKey, FetchPosition)]) {
        let partitions = to_fetch
            .iter()
            .filter_map(|(key, _)| Some(&self.partitions.get(key)?.partition));
        let unsynced: Vec<Arc<Partition>> = partitions
            .filter(|partition| partition.has_unsynced_records())
            .cloned()
            .collect();
        if !unsynced.is_empty() {
            disk_sync::wait_until_synced(&self.deps, &unsynced, FollowerSyncMode::CommittersOnly)
                .await;
        }
    }

    /// Returns the earliest time at which a paused partition may be fetched again. Only `changed_partitions` is
    /// searched, because a paused partition stays in that set.
    fn next_resume_time(&self) -> Option<Instant> {
        self.changed_partitions
            .iter()
            .filter_map(|key| self.partitions.get(key)?.paused_until)
            .min()
    }

    /// Returns the partitions to add to or update in the session, with their fetch positions.
    fn session_updates(&mut self, purpose: FetchPurpose) -> Vec<(PartitionKey, FetchPosition)> {
        let now = Instant::now();
        let is_pipelined = purpose == FetchPurpose::RecordsOnly;
        let to_repeat = if is_pipelined {
            BTreeSet::new()
        } else {
            std::mem::take(&mut self.pipelined_partitions)
        };
        let mut may_add = if self.session.is_denied {
            MAX_LISTED_PARTITIONS
        } else {
            MAX_ADDED_PARTITIONS
        };
        let (mut to_fetch, mut has_more_to_add) = (Vec::new(), false);
        let (deps, followed, forgotten) = (
            &self.deps,
            &mut self.partitions,
            &mut self.forgotten_partitions,
        );
        self.changed_partitions.retain(|key| {
            let Some(one) = followed.get_mut(key) else {
                return false;
            };
            if one.pending_restart.is_some() {
                return false;
            }
            if one.paused_until.is_some_and(|until| until <= now) {
                one.paused_until = throttle_delay(deps, &one.partition).map(|wait| now + wait);
            }
            if one.paused_until.is_some_and(|until| until > now) {
                return true;
            }
            one.paused_until = None;
            if may_add == 0 && one.session_position.is_none() {
                has_more_to_add = true;
                return true;
            }
            one.partition.resume_if_space_is_available();
            let from_log_end = |position: FetchPosition| FetchPosition {
                next: position.log_end,
                ..position
            };
            match one.partition.fetch_position().map(|position| {
                if is_pipelined {
                    from_log_end(position)
                } else {
                    position
                }
            }) {
                Some(position)
                    if one.session_position == Some(position) && !to_repeat.contains(key) => {}
                Some(position) => {
                    may_add -= usize::from(one.session_position.replace(position).is_none());
                    forgotten.remove(key);
                    to_fetch.push((*key, position));
                }
                // This node is now the leader, or the log directory has failed.
                None if one.session_position.take().is_some() => drop(forgotten.insert(*key)),
                None => {}
            }
            false
        });
        self.has_more_to_add = has_more_to_add;
        if is_pipelined {
            self.pipelined_partitions
                .extend(to_fetch.iter().map(|(key, _)| key));
        }
        if self.session.is_denied {
            self.rotation.apply(&mut to_fetch, |(key, _)| key);
        }
        to_fetch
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

    /// Sends one fetch and processes its response. Returns false if the session has ended.
    async fn fetch_once(
        &mut self,
        to_fetch: &[(PartitionKey, FetchPosition)],
        purpose: FetchPurpose,
    ) -> bool {
        let Some(address) = self.deps.context.broker_address(self.leader) else {
            let reason = format!(
                "the leader has no listener named {}",
                self.deps.context.inter_broker_listener
            );
            self.report_failed_request(ReplicaCondition::LeaderUnreachable, &reason);
            return false;
        };
        let request = self.build_request(to_fetch, purpose);
        let max_wait = Duration::from_millis(u64::from(request.max_wait_ms.unsigned_abs()));
        let waits = max_wait + self.request_timeout;
        let (peers, mailbox, nudge) = (
            Arc::clone(&self.peers),
            Arc::clone(&self.mailbox),
            self.sessionless_request(),
        );
        let started = peers.start_request(&address, &request, FETCH_VERSION, waits);
        let started = started
            .inspect_err(|error| self.report_failed_request(ReplicaCondition::FetchFailed, error));
        let Ok(in_flight) = started else { return false };
        if purpose == FetchPurpose::RecordsOnly {
            self.sync_and_acknowledge(&address, to_fetch).await;
        }
        if disk_sync::exceeds_unsynced_limit(
            self.unsynced_bytes,
            self.response_limit.bytes().min(
                self.partition_bytes_max
                    .saturating_mul(self.partitions.len()),
            ),
            self.deps
                .replica_manager
                .log_dirs
                .iter()
                .map(|dir| &*dir.committer),
        ) {
            self.wait_for_background_commits(to_fetch).await;
            self.unsynced_bytes = 0;
        }
        let has_more = mailbox.wait(self.next_resume_time());
        let mut outcomes = Vec::new();
        let result = {
            let started_at = Instant::now();
            let take = |response: FetchResponse<'_>| {
                self.last_response_bytes = record_bytes(&response);
                self.response_limit.on_response(
                    self.last_response_bytes,
                    started_at.elapsed(),
                    max_wait,
                );
                self.process_response(&response, &mut outcomes)
            };
            let mut response_future = std::pin::pin!(in_flight.response(take));
            tokio::select! {
                biased;
                result = &mut response_future => result,
                () = has_more => {
                    send_and_forget(&*peers, &address, &nudge, waits);
                    response_future.await
                }
            }
        };
        match result {
            Ok(Ok(())) => {}
            Ok(Err(code)) => {
                // If the session was evicted because it grew too large, growing another one would end the same way.
                self.session.is_denied |= code == ErrorCode::FetchSessionIdNotFound;
                tracing::debug!(leader = %self.leader, ?code, "fetch session with the leader ended");
                self.report_failed_request(ReplicaCondition::FetchFailed, &code.name());
                return false;
            }
            Err(
                error @ (PeerError::PeerExited | PeerError::Disconnected(_) | PeerError::TimedOut),
            ) => {
                if matches!(error, PeerError::TimedOut) {
                    self.response_limit.on_timeout();
                }
                self.report_failed_request(ReplicaCondition::LeaderUnreachable, &error);
                return false;
            }
        }
        self.handle_outcomes(outcomes).await;
        true
    }

    /// Appends the fetched records directly from the response buffer.
    fn process_response(
        &mut self,
        response: &FetchResponse<'_>,
        outcomes: &mut Vec<(PartitionKey, LeaderEpoch, FetchOutcome)>,
    ) -> Result<(), ErrorCode> {
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => {}
            code => return Err(code.unwrap_or(ErrorCode::UnknownServerError)),
        }
        if self.session.epoch == 0 {
            self.session.is_denied = response.session_id == 0;
            self.session.supports_pipelining =
                response.unknown_tags.get(FETCH_PURPOSE_TAG).is_some();
        }
        self.session.id = response.session_id;
        self.session.epoch = self.session.epoch.checked_add(1).unwrap_or(1);
        for topic in &response.responses {
            for data in &topic.partitions {
                let key = (topic.topic_id, data.partition_index);
                let Some(followed) = self.partitions.get(&key) else {
                    continue;
                };
                let Some(position) = followed.session_position else {
                    continue;
                };
                let outcome = self.process_partition(key, &followed.partition, position, data);
                outcomes.extend(outcome.map(|outcome| (key, position.leader_epoch, outcome)));
            }
        }
        if self.session.id == 0 {
            self.rotate_partitions(response);
            self.reset_session();
        }
        Ok(())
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

                let key = (topic.topic_id, data.partition_index);
                self.rotation.record(&key, turn);
            }
        }
    }

    fn process_partition(
        &self,
        key: PartitionKey,
        partition: &Arc<Partition>,
        position: FetchPosition,
        data: &PartitionData<'_>,
    ) -> Option<FetchOutcome> {
        match ErrorCode::from_code(data.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::OffsetOutOfRange) => return Some(FetchOutcome::OutOfRange),
            Some(ErrorCode::OffsetMovedToTieredStorage) => return Some(FetchOutcome::Tiered),
            Some(code @ ErrorCode::CorruptMessage) => {
                return Some(FetchOutcome::Corrupt(ApiError::new(
                    code,
                    "the leader failed to read its log",
                )));
            }
            code => {
                self.report_leader_error(partition, code);
                return Some(FetchOutcome::Failed);
            }
        }
        let (high_watermark, log_start) =
            (Offset(data.high_watermark), Offset(data.log_start_offset));
        let diverges_at = Some(Offset(data.diverging_epoch.end_offset)).filter(|end| end.0 >= 0);
        // The leader of a mirrored partition can replace its whole log, so even an in-sync replica may differ below it.
        let is_replaced = diverges_at == Some(log_start)
            && position
                .leader_epoch
                .is_past_cluster_gap(position.last_epoch);
        if is_replaced
            || diverges_at.unwrap_or(position.log_end) == log_start
                && self.may_diverge_below_leader_start(key, partition, position, log_start)
        {
            return Some(FetchOutcome::RecordsBelowLeaderStart(log_start));
        }
        if let Some(end) = diverges_at {
            return Some(FetchOutcome::Diverged(
                LeaderEpoch(data.diverging_epoch.epoch),
                end,
            ));
        }
        if let Some(outcome) = self.check_leader_compaction(partition, position, data) {
            return Some(outcome);
        }
        let bytes: &[u8] = match &data.records {
            Records::Bytes(bytes) => bytes,
            Records::Null | Records::FileRegionLen(_) => &[],
        };
        // Even without space for the records, apply the leader's high watermark and log start offset.
        let fits = bytes.is_empty() || partition.claim_replication_space(bytes.len());
        let bytes = if fits { bytes } else { &[] };
        let contains_log_start =
            BatchHeader::parse(bytes).is_ok_and(|first| first.base_offset < position.log_start);
        let appended = partition.append_as_follower(
            position.leader_epoch,
            bytes,
            high_watermark,
            log_start,
            self.deps.context.clock.wall_time(),
        );
        if let Ok(has_records) = appended {
            let appended_bytes = if has_records { bytes.len() } else { 0 };
            partition.on_fetch_success(
                self.deps.context.clock.monotonic(),
                appended_bytes,
                high_watermark,
            );
        }
        match appended {
            Ok(_) if !fits => Some(FetchOutcome::DiskFull),
            Ok(true) => Some(FetchOutcome::Appended {
                bytes: bytes.len(),
                contains_log_start,
            }),
            Ok(false) => {
                // Retention may have moved this replica's log start already. The leader still has to learn of that.
                let is_reported_start_behind = position.log_start < log_start;
                let must_report = is_reported_start_behind || partition.has_pending_log_start();
                must_report.then_some(FetchOutcome::LogStartAdvanced)
            }
            Err(error) if error.code == ErrorCode::CorruptMessage => {
                Some(FetchOutcome::Corrupt(error))
            }
            Err(error) => {
                self.report_local_error(partition, Some(&error));
                Some(FetchOutcome::Failed)
            }
        }
    }

    /// Acts on the outcomes of a fetch: truncates logs, pauses partitions and checkpoints new log start offsets.
    async fn handle_outcomes(&mut self, outcomes: Vec<(PartitionKey, LeaderEpoch, FetchOutcome)>) {
        let (mut truncations, mut new_log_starts, mut urgent_dirs) =
            (Vec::new(), Vec::new(), BTreeSet::new());
        for (key, leader_epoch, outcome) in outcomes {
            let Some(partition) = self
                .partitions
                .get(&key)
                .map(|followed| Arc::clone(&followed.partition))
            else {
                continue;
            };
            self.changed_partitions.insert(key);
            new_log_starts.extend(partition.has_pending_log_start().then_some(key));
            let target = match outcome {
                FetchOutcome::LogStartAdvanced => continue,
                FetchOutcome::Appended {
                    bytes,
                    contains_log_start,
                } => {
                    self.unsynced_bytes += bytes;
                    self.throttle(key, &partition, bytes);
                    urgent_dirs.extend(contains_log_start.then(|| partition.log_dir_index()));
                    continue;
                }
                FetchOutcome::DiskFull => {
                    // Leave the session, so that the next fetch adds the partition again with a limit of zero bytes.
                    self.pause(key, Duration::ZERO);
                    continue;
                }
                FetchOutcome::Diverged(shared, end) => {
                    Ok(Some(TruncationTarget::Divergence(shared, end)))
                }
                FetchOutcome::RecordsBelowLeaderStart(start)
                | FetchOutcome::MissedTombstones(start) => {
                    Ok(Some(TruncationTarget::Restart(start)))
                }
                FetchOutcome::OutOfRange => self.out_of_range_target(&partition).await,
                // A replica without space for new records does not download the state that precedes them either.
                FetchOutcome::Tiered
                    if partition.is_empty() && !partition.claim_replication_space(0) =>
                {
                    self.report_problem(&partition, "the disk is nearly full");
                    self.back_off(key);
                    continue;
                }
                FetchOutcome::Tiered => {
                    self.begin_remote_restart(key, &partition, leader_epoch)
                        .await;
                    continue;
                }
                FetchOutcome::Corrupt(error) => {
                    self.back_off_after_corruption(key, &error);
                    continue;
                }
                FetchOutcome::Failed => {
                    self.back_off(key);
                    continue;
                }
            };
            match target {
                Ok(target) => truncations.extend(target.map(|target| {
                    (
                        key,
                        Truncation {
                            partition,
                            leader_epoch,
                            target,
                        },
                    )
                })),
                Err(error) => {
                    self.report_local_error(&partition, error.as_ref());
                    self.back_off(key);
                }
            }
        }
        self.truncate_logs(truncations);
        if !new_log_starts.is_empty() || !urgent_dirs.is_empty() {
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
        self.checkpoint_log_starts(new_log_starts);
    }

    /// Pauses a partition for as long as the follower replication throttle requires.
    fn throttle(&mut self, key: PartitionKey, partition: &Partition, bytes: usize) {
        if throttle_delay(&self.deps, partition).is_none() {
            return;
        }
        self.deps.replicas.throttle.record_bytes(
            ReplicationRole::Follower,
            self.deps.context.clock.monotonic(),
            bytes,
        );
        if let Some(wait) = throttle_delay(&self.deps, partition).filter(|wait| !wait.is_zero()) {
            self.pause(key, wait);
        }
    }

    /// Pauses a partition after an error. The backoff grows until the partition's metadata changes.
    fn back_off(&mut self, key: PartitionKey) {
        let Some(followed) = self.partitions.get_mut(&key) else {
            return;
        };
        let time = followed.backoff.min(self.max_backoff);
        followed.backoff = self.max_backoff.min(time * 2);
        self.pause(key, time);
    }

    /// Pauses a partition whose next batch is corrupt. The repeated fetches make a Thalweg leader verify and repair the
    /// batch, and a new leader ends the pause. Each corrupt batch is logged once.
    fn back_off_after_corruption(&mut self, key: PartitionKey, error: &ApiError) {
        let Some(followed) = self.partitions.get_mut(&key) else {
            return;
        };
        let offset = followed.partition.log_end();
        if followed.corrupt_offset.replace(offset) != Some(offset) {
            followed.backoff = INITIAL_BACKOFF;
            tracing::error!(partition = %followed.partition.tp, leader = %self.leader, %offset, %error, "cannot replicate a corrupt batch; retrying until the leader repairs it or another replica leads");
        }
        let time = followed.backoff;
        followed.backoff = MAX_CORRUPTION_BACKOFF.min(time * 2);
        let (now, detail) = (
            self.deps.context.clock.monotonic(),
            Arc::from(&*error.message),
        );
        followed.partition.on_fetch_problem(
            now,
            self.leader,
            ReplicaCondition::CorruptBatch,
            detail,
        );
        self.pause(key, time);
    }

    /// Removes a partition from the session for `time`.
    fn pause(&mut self, key: PartitionKey, time: Duration) {
        if let Some(followed) = self.partitions.get_mut(&key) {
            followed.paused_until = Some(Instant::now() + time);
            if followed.session_position.take().is_some() {
                self.forgotten_partitions.insert(key);
            }
        }
    }
}

/// Returns the total size of the records in a response.
fn record_bytes(response: &FetchResponse<'_>) -> usize {
    let partitions = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    partitions
        .map(|data| {
            if let Records::Bytes(bytes) = &data.records {
                bytes.len()
            } else {
                0
            }
        })
        .sum()
}

/// Returns how long a throttled partition must pause, at most [`MAX_THROTTLE_DELAY`], or `None` if it is not throttled.
fn throttle_delay(deps: &ReplicationContext, partition: &Partition) -> Option<Duration> {
    let (image, now) = (
        deps.context.quorum.borrow_image(),
        deps.context.clock.monotonic(),
    );
    let wait = deps.replicas.throttle.required_delay(
        ReplicationRole::Follower,
        &image,
        &partition.tp,
        deps.context.node_id,
        now,
    )?;
    Some(wait.min(MAX_THROTTLE_DELAY))
}
