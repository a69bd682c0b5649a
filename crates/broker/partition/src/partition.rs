//! One partition on this node: its log, its replication state machine and its waiting requests, behind one lock.
//!
//! Invariants: every change of the log end offset happens under that lock; the high watermark never exceeds
//! what the topic's durability setting guarantees; waiters are woken after the lock is released. This module knows
//! nothing about requests or responses.

mod append;
mod backup;
mod commit_batching;
mod commit_gate;
mod commit_group;
mod compaction;
mod damage;
mod disk_space;
mod durability;
mod fetch_progress;
mod first_batches;
mod flush_policy;
mod follower;
mod future_log;
mod isr_check_requests;
mod isr_eligibility;
mod journal_commits;
mod mirror;
mod read;
mod retention;
mod rounds;
mod stream_reads;
mod stream_source;
mod streamed_append;
mod suspension;
mod tiered;
mod waiters;

use arc_swap::ArcSwap;
use config::{Durability, TopicConfig};
use isr_eligibility::IsrEligibility;
use journal_commits::JournalCommits;
use log_dirs::{Committer, DiskSpaceBudget, Flusher, LogDirHandle};
use metadata::MetadataImage;
use parking_lot::Mutex;
use partition_log::{DiskError, Log, LogConfig, ReleasedFiles};
use protocol::messages::describe_producers_response::ProducerState;
use replication::{CommitBatchingPolicy, IsrProposal, LeaderAndIsr, Replica};
use smallvec::SmallVec;
use std::sync::atomic::{self, AtomicBool};
use std::sync::{Arc, Weak};
use telemetry::{ReplicaMetrics, TopicTraffic};
use types::{
    ApiError, AwaitedOffset, ErrorCode, LeaderEpoch, MonotonicTime, NodeId, Offset, TopicPartition,
};

pub use append::{Acknowledgement, AppendOutcome, end_batch};
pub use backup::RemoteLogEnd;
pub use commit_group::{AwaitedRounds, CommitGroup};
pub(crate) use damage::VerificationExtent;
pub use damage::{ReplicaDamage, VerificationRequests};
pub use disk_space::ReplicaPauseReason;
pub(crate) use disk_space::may_use_reserve;
pub(crate) use durability::FlushReason;
pub use follower::FetchPosition;
pub(crate) use future_log::MoveDestination;
pub use future_log::{LogDirMoveError, MAX_BYTES_COPIED_UNDER_LOCK, append_chunk};
pub use mirror::MirroredLog;
pub use read::PartitionView;
pub use read::{FollowerFetch, FoundOffset, ReadOutcome, ReadRequest, ReadWatch};
pub use replication::Isolation;
pub use rounds::KnownOffsets;
pub use stream_reads::{StreamJoin, StreamRange};
pub use stream_source::{Frame, FrameLimits, StreamSource};
pub use streamed_append::{StreamedAppend, StreamedDurability};
use suspension::PartitionGuard;
use waiters::EventWaiter;
pub use waiters::{CommitSignal, WakeupSignal};

/// The signals to notify once a partition's lock is released.
type Wakeups = SmallVec<Arc<WakeupSignal>, 4>;

/// A partition that this node has a replica of.
pub struct Partition {
    /// The topic and partition.
    pub tp: TopicPartition,
    /// The partition's log directory. Changes together with the log, under the state lock.
    dir_context: ArcSwap<LogDirContext>,
    /// The topic's produce and fetch counters on this node.
    pub topic_traffic_stats: Arc<TopicTraffic>,
    /// The topic's config, readable without the lock.
    config: ArcSwap<TopicConfig>,
    /// Whether the cleaner has found corruption in the log.
    is_uncleanable: AtomicBool,
    /// Whether fetched records were discarded for lack of disk space, and replication has not resumed yet.
    is_replication_paused: AtomicBool,
    /// Whether the topic may use part of the disk reserve.
    may_use_reserve: bool,
    state: Mutex<LockedPartitionState>,
}

/// The resources of a log directory that are shared by all partitions in it.
pub struct LogDirContext {
    /// The index of the log directory on this node.
    pub dir: usize,
    /// The log directory's queue of partitions that are waiting to be synced to disk together (group commit).
    pub committer: Arc<Committer>,
    /// The commits of the log directory's journal.
    journal: Arc<JournalCommits>,
    /// The log directory's pending flush requests, which a background thread executes.
    pub flusher: Arc<Flusher>,
    /// The parts of logs that the scrubber should verify soon.
    pub verification_requests: VerificationRequests,
    /// The disk space that writers may still claim.
    pub disk_space: Arc<DiskSpaceBudget>,
    /// The partitions that the next ISR check must include. Each is listed at most once.
    pub(crate) isr_check_requests: Mutex<Vec<Weak<Partition>>>,
    /// Whether a log may be waiting to be reopened from disk.
    pub(crate) has_suspended_logs: AtomicBool,
}

impl LogDirContext {
    pub(crate) fn new(dir: usize, handle: &LogDirHandle) -> LogDirContext {
        let LogDirHandle {
            committer,
            flusher,
            space_budget,
            ..
        } = handle;
        LogDirContext {
            dir,
            committer: Arc::clone(committer),
            journal: JournalCommits::new(handle.wal.journal(), committer),
            flusher: Arc::clone(flusher),
            verification_requests: VerificationRequests::default(),
            disk_space: Arc::clone(space_budget),
            isr_check_requests: Mutex::default(),
            has_suspended_logs: AtomicBool::new(false),
        }
    }
}

/// A partition's entry in each checkpoint file of its log directory.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointOffsets {
    /// The offset below which the log is known to be on disk.
    pub recovery_point: Offset,
    /// See [`Log::synced_offset`]. It is stored with the recovery point.
    pub synced_offset: Offset,
    /// The offset below which records are committed.
    pub high_watermark: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The offset up to which the log has been compacted.
    pub cleaner_offset: Offset,
}

/// Receives a partition's high watermark updates. Called with no lock held.
pub trait HighWatermarkListener: Send + Sync {
    /// Reports that the high watermark is now at least `offset`.
    fn high_watermark(&self, offset: Offset);
    /// Reports that the partition's log accepts no more writes.
    fn on_log_failed(&self);
}

/// A partition's status in its log directory's queue of partitions that are waiting to be synced to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CommitQueueStatus {
    NotQueued,
    /// No request is waiting for the records, so syncing them can be deferred for a bounded time.
    Deferred,
    /// The partition must be synced to disk in the next group commit (one sync shared by all queued partitions).
    Immediate,
}

/// The commit that a partition must ask for once its lock is released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
enum CommitRequest {
    None,
    /// A commit that asks the partition for its unsynced data.
    Ticket(CommitQueueStatus),
    /// The commit of the journal's open round, which has that data.
    Journal(CommitQueueStatus),
}

/// An event that a request or a replica fetcher waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionEvent {
    /// More records are visible to consumers, or their offsets have otherwise changed.
    RecordsVisible,
    /// There is something to send to this follower, such as new records. Followers replicate records before they are
    /// visible.
    FollowerUpdate(NodeId),
    /// More of the log is on disk.
    DurableOffsetAdvanced,
    /// A follower's log start offset advanced.
    Deleted,
}

/// Whether a partition's log may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogStatus {
    Open,
    /// The log waits to be reopened from disk. See the `suspension` module.
    Suspended,
    /// The replica was deleted, reassigned or found to be damaged. This status is final.
    Closed,
}

struct LockedPartitionState {
    log: Log,
    replica: Replica,
    /// `None` unless this is a leader that uses the journal or has a follower on a stream.
    rounds: Option<Box<rounds::LeaderRounds>>,
    /// Allocated on first use. See [`RareState`].
    rare: Option<Box<RareState>>,
    /// The log start offset requested by DeleteRecords.
    requested_log_start: Offset,
    /// Whether the log's remote segments in tiered storage are known.
    are_remote_segments_known: bool,
    /// Whether this leader has found offsets for which the remote log metadata has no segment. Used to log that error
    /// only once.
    has_remote_gap: bool,
    /// Whether this log is empty and writes are blocked until its remote segments are known. If there are any, the log
    /// must start after the last remote offset.
    awaits_remote_state: bool,
    /// Whether the partition is listed in [`LogDirContext::isr_check_requests`].
    is_isr_check_requested: bool,
    /// Whether a mirror keeps the partition read-only.
    is_mirrored: bool,
    /// Whether records above the high watermark may have been acknowledged already, as with acks=1.
    has_early_acknowledgement: bool,
    commit_queue_status: CommitQueueStatus,
    status: LogStatus,
    /// Whether the log was recovered after a crash, and could be elected without a leader having compared it.
    is_unconfirmed: bool,
    /// Requests that wait for records to be committed.
    commit_waiters: Vec<(AwaitedOffset, Arc<WakeupSignal>)>,
    /// Decides whether to delay a disk sync so that it covers more requests. Created once several requests have waited
    /// concurrently.
    commit_batching: Option<Box<CommitBatchingPolicy>>,
    /// The waiters for each kind of event.
    event_waiters: Vec<EventWaiter>,
}

/// The state that most partitions do not have. One shared allocation keeps an ordinary partition small.
#[derive(Default)]
struct RareState {
    /// The follower's progress while it is out of sync or has a problem.
    fetch_progress: Option<Box<fetch_progress::FetchProgress>>,
    /// The damage that has been found in the log.
    damage: Option<Box<damage::DamageState>>,
    /// The progress toward `flush.messages` and `flush.ms`.
    flush_progress: Option<flush_policy::FlushProgress>,
    /// The coordinator that stores its state in this partition and must be notified of high watermark changes, if any.
    listener: Option<Weak<dyn HighWatermarkListener>>,
    /// The last arguments of [`Partition::set_rollback_offset`].
    rollback_offset: Option<(Offset, bool)>,
    /// The end offsets of the remote segments that overlap or just precede the local log, in order.
    remote_segment_ends: Vec<Offset>,
    /// The offset up to which this log has been copied to its future log. `None` if there is no future log, or if this
    /// log was truncated below that offset.
    future_log_end: Option<Offset>,
    /// A follower's log end offset when its topic was switched to `fsync`, until the records below it are on disk.
    page_cache_end: Option<Offset>,
    /// The batches of unknown producers that this leader has refused once.
    first_batches: Option<Box<first_batches::FirstBatches>>,
}

impl RareState {
    fn is_empty(&self) -> bool {
        let Self {
            fetch_progress,
            damage,
            flush_progress,
            listener,
            rollback_offset,
            remote_segment_ends,
            future_log_end,
            page_cache_end,
            first_batches,
        } = self;
        fetch_progress.is_none()
            && damage.is_none()
            && flush_progress.is_none()
            && listener.is_none()
            && rollback_offset.is_none()
            && remote_segment_ends.is_empty()
            && future_log_end.is_none()
            && page_cache_end.is_none()
            && first_batches.is_none()
    }
}

impl LockedPartitionState {
    fn rare_mut(&mut self) -> &mut RareState {
        self.rare.get_or_insert_default()
    }

    fn future_log_end(&self) -> Option<Offset> {
        self.rare.as_ref()?.future_log_end
    }

    fn set_future_log_end(&mut self, end: Option<Offset>) {
        if end != self.future_log_end() {
            self.rare_mut().future_log_end = end;
        }
    }

    fn listener(&self) -> Option<Weak<dyn HighWatermarkListener>> {
        self.rare.as_ref()?.listener.clone()
    }

    fn is_open(&self) -> bool {
        self.status == LogStatus::Open
    }

    /// Fails if the log is suspended or closed. A request may still hold a reference to a deleted partition. The
    /// partition's directory has then been renamed, and a re-created topic may be using the old path.
    fn check_exists(&self) -> Result<(), ApiError> {
        match self.status {
            LogStatus::Open => Ok(()),
            LogStatus::Suspended => Err(ApiError::new(
                ErrorCode::NotLeaderOrFollower,
                "the partition's log is being reopened from disk",
            )),
            LogStatus::Closed => Err(ApiError::new(
                ErrorCode::UnknownTopicOrPartition,
                "the topic was deleted",
            )),
        }
    }

    /// Returns whether the log is open and no disk error has taken it offline.
    fn is_online(&self) -> bool {
        self.is_open() && self.log.offline_error().is_none()
    }

    /// Fails if the log is suspended or closed, or if a disk error has taken it offline.
    fn check_online(&self) -> Result<(), ApiError> {
        self.check_exists()?;

        match self.log.offline_error() {
            Some(error) => Err(offline_error(error)),
            None => Ok(()),
        }
    }

    /// Fails if a flush has raised the recovery point since [`Partition::prepare_truncation`] lowered it for a
    /// truncation to `offset`. The higher value may be in the checkpoint, so a crash would look like corruption.
    fn check_prepared_for_truncation(&self, offset: Offset) -> Result<(), ApiError> {
        if !self.log.is_prepared_for_truncation(offset) {
            let reason = "the log was flushed while its truncation was being prepared; the next fetch tries again";
            return Err(ApiError::new(ErrorCode::OperationNotAttempted, reason));
        }
        Ok(())
    }

    /// Raises the urgency with which the partition must be synced to disk to `status`. Returns the commit that the
    /// caller must ask for, unless all records are synced or the sync is being delayed for batching.
    fn raise_commit_urgency(&mut self, status: CommitQueueStatus) -> CommitRequest {
        if !self.has_unsynced_records() || self.is_delaying_commit() {
            return CommitRequest::None;
        }
        if self.awaits_journal() {
            return CommitRequest::Journal(status);
        }

        // The partition may be queued already, with the same or a higher priority.
        if self.commit_queue_status >= status {
            return CommitRequest::None;
        }
        self.commit_queue_status = status;
        CommitRequest::Ticket(status)
    }

    /// Records that the log now ends at `log_end`. Returns the waiters to wake if that advances the high watermark.
    fn record_append(&mut self, log_end: Offset) -> Wakeups {
        let has_advanced = self.replica.on_appended(log_end);
        if has_advanced {
            self.take_ready_waiters()
        } else {
            Wakeups::new()
        }
    }

    /// Passes the new high watermark to the log and returns the waiters to wake.
    fn take_ready_waiters(&mut self) -> Wakeups {
        let reached = self.replica.high_watermark();
        assert!(
            reached <= self.log.log_end(),
            "high watermark {reached} passes the log end offset {}",
            self.log.log_end()
        );
        self.log.on_high_watermark(reached);
        self.has_early_acknowledgement &= reached < self.log.log_end();

        let mut woken = self.take_waiters(PartitionEvent::RecordsVisible);
        if let Some(rounds) = &self.rounds {
            rounds.on_high_watermark(reached, &mut woken);
        }
        let reader_count = woken.len();
        let committed = self
            .commit_waiters
            .extract_if(.., |(awaited, _)| awaited.end <= reached);
        woken.extend(committed.map(|(_, signal)| signal));

        // Wake the requests that wait for the high watermark, newest first. A connection waits only for its oldest
        // request, so waking that request last lets the connection send all of its responses together.
        woken[reader_count..].reverse();
        woken
    }

    /// Returns the waiters that a new ISR concerns, given the high watermark before that change.
    fn take_isr_change_wakeups(&mut self, old_high_watermark: Offset) -> HighWatermarkWakeups {
        let mut wakeups = self.high_watermark_wakeups(old_high_watermark);

        // DeleteRecords waits for the log start offsets of the ISR, which may have changed.
        wakeups
            .waiters
            .extend(self.take_waiters(PartitionEvent::Deleted));
        wakeups.waiters.extend(self.take_follower_waiters());
        wakeups
    }

    /// Records whether the partition is a mirror. A change clears the rollback offset, and updates the log's epoch.
    fn set_mirrored(&mut self, is_mirrored: bool) {
        if self.is_mirrored == is_mirrored {
            return;
        }

        self.is_mirrored = is_mirrored;
        self.rare_mut().rollback_offset = None;
        self.update_log_epoch();
    }

    /// Settles the partition, and returns the waiters and listener to notify if the high watermark is then past
    /// `before`.
    fn high_watermark_wakeups(&mut self, before: Offset) -> HighWatermarkWakeups {
        self.settle();

        let high_watermark = self.replica.high_watermark();
        if high_watermark <= before {
            return HighWatermarkWakeups::default();
        }

        HighWatermarkWakeups {
            waiters: self.take_ready_waiters(),
            listener: self.listener().map(|listener| (listener, high_watermark)),
        }
    }

    /// Removes and returns all waiters, which must recheck whether their wait can still succeed. Ends all streams.
    fn take_all_waiters(&mut self) -> Wakeups {
        let mut woken = self.take_matching_waiters(|_| true);
        woken.extend(self.commit_waiters.drain(..).map(|(_, signal)| signal));

        for signal in &woken {
            signal.mark_needs_recheck();
        }
        self.release_streams(&mut woken);
        woken
    }

    /// Returns whether the records are committed.
    ///
    /// # Errors
    /// Fails if they never will be: another leader has overwritten them, or the partition accepts no more writes.
    fn is_committed(&self, awaited: AwaitedOffset) -> Result<bool, ApiError> {
        let AwaitedOffset { end, epoch } = awaited;

        // If retention has deleted the records, the log no longer knows their epoch. Assume that it is the epoch in
        // which they were appended.
        let last_epoch = self
            .log
            .epochs()
            .epoch_for_offset(Offset(end.0 - 1))
            .unwrap_or(epoch);
        let has_leader_changed = self.replica.leader_epoch() != epoch;
        let are_records_gone = last_epoch != epoch || end > self.log.log_end();
        if has_leader_changed && are_records_gone {
            let reason = format!(
                "the leader changed after epoch {epoch}, and the records written up to offset {end} are not in the new leader's log"
            );
            return Err(ApiError::new(ErrorCode::NotLeaderOrFollower, reason));
        }

        // Committed records are acknowledged even if this node has since lost its leadership or its disk.
        if self.replica.high_watermark() >= end {
            return Ok(true);
        }

        if let Some(error) = self.log.offline_error() {
            return Err(offline_error(error));
        }
        self.check_exists()?;
        // Any leader epoch will do, because a re-elected leader can still commit the records.
        self.replica.check_leader_epoch(LeaderEpoch::NONE)?;
        Ok(false)
    }
}

/// The waiters and listener to notify of a new high watermark, once no lock is held.
#[derive(Default)]
struct HighWatermarkWakeups {
    waiters: Wakeups,
    listener: Option<(Weak<dyn HighWatermarkListener>, Offset)>,
}

impl HighWatermarkWakeups {
    fn notify(self) {
        wake_all(self.waiters);
        if let Some((listener, high_watermark)) = self.listener
            && let Some(listener) = listener.upgrade()
        {
            listener.high_watermark(high_watermark);
        }
    }
}

fn wake_all(signals: Wakeups) {
    for signal in &signals {
        signal.notify_one();
    }
}

fn offline_error(error: &DiskError) -> ApiError {
    ApiError::new(
        ErrorCode::KafkaStorageError,
        format!("the log dir is offline: {error}"),
    )
}

impl Partition {
    pub(crate) fn new(
        tp: TopicPartition,
        dir_context: Arc<LogDirContext>,
        log: Log,
        mut replica: Replica,
        config: Arc<TopicConfig>,
        topic_traffic_stats: Arc<TopicTraffic>,
    ) -> Self {
        replica.reconfigure(
            config.durability == Durability::Fsync,
            config.min_insync_replicas,
        );

        let state = LockedPartitionState {
            log,
            replica,
            rounds: None,
            rare: None,
            requested_log_start: Offset::ZERO,
            are_remote_segments_known: false,
            has_remote_gap: false,
            awaits_remote_state: false,
            is_isr_check_requested: false,
            is_mirrored: config.mirror.is_some(),
            has_early_acknowledgement: false,
            commit_queue_status: CommitQueueStatus::NotQueued,
            status: LogStatus::Open,
            is_unconfirmed: false,
            commit_waiters: Vec::new(),
            commit_batching: None,
            event_waiters: Vec::new(),
        };

        Self {
            is_replication_paused: AtomicBool::new(false),
            may_use_reserve: may_use_reserve(&tp.topic),
            tp,
            dir_context: ArcSwap::new(dir_context),
            topic_traffic_stats,
            config: ArcSwap::new(config),
            is_uncleanable: AtomicBool::new(false),
            state: Mutex::new(state),
        }
    }

    /// Returns the index of the partition's log directory.
    pub fn log_dir_index(&self) -> usize {
        self.dir_context.load().dir
    }

    fn lock(&self) -> PartitionGuard<'_> {
        #[cfg(any(test, feature = "test-support"))]
        testing::count_lock();
        PartitionGuard::lock(self)
    }

    /// Reports a disk error, which takes the log directory offline.
    fn report_disk_failure(&self, error: &DiskError) {
        self.dir_context.load().committer.report_failure(error);
    }

    /// Claims disk space in the partition's log directory. Fails if the disk is too full for `writer`.
    fn claim_space(&self, writer: log_dirs::DiskWriter, bytes: usize) -> Result<(), ApiError> {
        self.dir_context.load().disk_space.claim(writer, bytes)
    }

    /// Requests a checkpoint of the log start offsets, without waiting for it.
    fn request_log_start_checkpoint(&self) {
        let dir_context = self.dir_context.load();
        drop(dir_context.flusher.request_log_start_checkpoint());
    }

    fn enqueue_commit(self: &Arc<Self>, request: CommitRequest) {
        if request != CommitRequest::None {
            CommitGroup::default().add(self, request);
        }
    }

    /// Sets the high watermark listener, replacing any previous one.
    pub fn set_listener(&self, listener: Weak<dyn HighWatermarkListener>) {
        self.lock().rare_mut().listener = Some(listener);
    }

    /// Returns the offset below which records are committed.
    pub fn high_watermark(&self) -> Offset {
        self.lock().replica.high_watermark()
    }

    /// Returns the log end offset, which the next record gets.
    pub fn log_end(&self) -> Offset {
        self.lock().log.log_end()
    }

    /// Returns whether the log contains no records.
    pub fn is_empty(&self) -> bool {
        let state = self.lock();
        state.log.log_start() >= state.log.log_end()
    }

    /// Returns whether the records are committed.
    ///
    /// # Errors
    /// Fails if they never will be.
    pub fn is_committed(&self, awaited: AwaitedOffset) -> Result<bool, ApiError> {
        self.lock().is_committed(awaited)
    }

    /// Applies the controller's leader and ISR state, unless it is outdated, and wakes the requests that it affects.
    pub fn apply_leader_and_isr(
        self: &Arc<Self>,
        now: MonotonicTime,
        decision: &LeaderAndIsr,
        metrics: &ReplicaMetrics,
    ) {
        let mut state = self.lock();
        let (old_leader, old_epoch) = state.replica.leader_and_epoch();
        let old_high_watermark = state.replica.high_watermark();
        let old_isr_size = state.replica.isr_size();

        let is_newer = state.replica.apply_leader_and_isr(now, decision);
        if !is_newer {
            return;
        }

        let has_new_leader = state.replica.leader() != old_leader;
        let has_leadership_changed = has_new_leader || state.replica.leader_epoch() != old_epoch;
        let is_elected = state.replica.is_leader() && has_leadership_changed;
        state.update_fetch_progress(now, has_new_leader);
        self.request_isr_check_if_uncommitted(&mut state);

        if is_elected {
            metrics.leader_elections.add(1);
        } else if state.replica.is_leader() {
            record_isr_change(metrics, old_isr_size, state.replica.isr_size());
        }

        let mut released = Wakeups::new();
        if has_leadership_changed {
            state.end_rounds(&mut released);
            self.dir_context.load().journal.on_epoch_changed();
        }

        let mut wakeups = state.take_isr_change_wakeups(old_high_watermark);
        wakeups.waiters.extend(released);
        if has_leadership_changed {
            state.update_log_epoch();
            wakeups.waiters.extend(state.take_all_waiters());
        }

        // A newly elected leader must request a disk sync for the last records that it replicated as a follower,
        // because its replica fetcher no longer does so.
        let enqueue = if is_elected {
            state.raise_commit_urgency(CommitQueueStatus::Immediate)
        } else {
            CommitRequest::None
        };
        drop(state);

        self.enqueue_commit(enqueue);
        wakeups.notify();
    }

    /// Returns two values: whether the partition has too few in-sync replicas to accept acks=all, and how many records
    /// its slowest follower is behind.
    pub fn under_min_isr_and_max_lag(&self) -> (bool, i64) {
        let state = self.lock();
        (
            state.replica.check_min_isr().is_err(),
            state.replica.max_follower_lag(),
        )
    }

    /// Checks that the ISR is large enough for a write with acks=all.
    ///
    /// # Errors
    /// NOT_ENOUGH_REPLICAS.
    pub fn check_min_isr(&self) -> Result<(), ApiError> {
        self.lock().replica.check_min_isr()
    }

    /// Returns the effective `min.insync.replicas`.
    pub fn effective_min_isr(&self) -> usize {
        usize::try_from(self.config.load().min_insync_replicas).unwrap_or(1)
    }

    /// Returns the topic config and the log config that the partition currently uses.
    pub fn configs(&self) -> (Arc<TopicConfig>, LogConfig) {
        (self.config.load_full(), self.lock().log.config().clone())
    }

    /// Returns whether this node leads the partition.
    pub fn is_leader(&self) -> bool {
        self.lock().replica.is_leader()
    }

    /// Starts to load the partition into the CPU's cache. Call this while handling the one before it.
    pub fn prefetch(&self) {
        partition_log::prefetch(self);
    }

    /// Returns whether this replica is in the ISR.
    pub fn is_in_isr(&self) -> bool {
        self.lock().replica.is_in_isr()
    }

    /// Returns the ISR change to propose, if this node is the leader and one is due.
    pub fn isr_proposal(
        &self,
        now: MonotonicTime,
        lag_max_ms: i64,
        image: &MetadataImage,
    ) -> Option<IsrProposal> {
        let eligibility = IsrEligibility::new(image, &self.tp);

        let mut state = self.lock();
        // Followers cannot fetch from a suspended log, so their lag says nothing about them.
        if state.status == LogStatus::Suspended {
            return None;
        }

        // A follower may join the ISR only once it has reached this log start offset.
        let log_start = state.log.log_start();
        state.replica.on_log_start(log_start);
        // Fetch sessions skip idle partitions. Without this update, their followers would seem to lag.
        state.record_waiting_followers();

        let before = state.replica.high_watermark();
        state.record_streamed_progress();
        let is_slow = |follower| eligibility.is_slow_and_needed(follower);
        state.replica.await_slow_followers(now, lag_max_ms, is_slow);
        let wakeups = state.high_watermark_wakeups(before);

        // The controller rejects the whole proposal if one follower is ineligible, which would keep the others out too.
        let may_join = |follower| eligibility.may_join(follower);
        let proposal = state.replica.propose_isr(now, lag_max_ms, may_join);

        drop(state);
        wakeups.notify();
        proposal
    }

    /// Handles the controller's rejection of an ISR change.
    pub fn on_isr_rejected(&self, proposal: &IsrProposal) {
        let mut state = self.lock();
        let before = state.replica.high_watermark();
        state.replica.on_proposal_rejected(proposal.partition_epoch);
        let wakeups = state.high_watermark_wakeups(before);
        drop(state);
        wakeups.notify();
    }

    /// Applies new topic and log configs.
    pub(crate) fn reconfigure(self: &Arc<Self>, config: Arc<TopicConfig>, log: Arc<LogConfig>) {
        let mut state = self.lock();
        let requires_fsync = config.durability == Durability::Fsync;

        // Write out any buffered records when switching to `pagecache` durability, because that mode treats appended
        // records as committed without waiting for a sync.
        if !requires_fsync
            && state.is_open()
            && let Err(error) = state.log.write_buffered()
        {
            drop(state);
            self.report_disk_failure(&error);
            return self.mark_offline(&error);
        }

        let before = state.replica.high_watermark();
        let mut released = Wakeups::new();
        if requires_fsync != state.replica.requires_fsync() {
            state.record_streamed_progress();
            state.end_rounds(&mut released);
        }
        let was_page_cache = !state.replica.requires_fsync();
        state
            .replica
            .reconfigure(requires_fsync, config.min_insync_replicas);
        if was_page_cache && state.replica.has_unsynced_records() && !state.replica.is_leader() {
            state.rare_mut().page_cache_end = Some(state.log.log_end());
        }

        if config.remote_log.is_some() && !self.is_tiered() {
            // Checkpoint the log start offset when tiering is enabled. After a crash, a tiered log trusts the
            // checkpointed offset even if it is below the first local segment, so the checkpoint must be current.
            self.request_log_start_checkpoint();
        }

        state.set_mirrored(config.mirror.is_some());
        self.config.store(config);
        state.log.reconfigure(log);

        let mut wakeups = state.high_watermark_wakeups(before);
        wakeups.waiters.extend(released);
        // Followers learn from a fetch response that a topic is compacted.
        wakeups.waiters.extend(state.take_follower_waiters());
        let enqueue = state.raise_commit_urgency(CommitQueueStatus::Immediate);
        drop(state);

        self.enqueue_commit(enqueue);
        wakeups.notify();
    }

    /// Marks the partition as deleted and wakes its waiting requests. Returns the log's open files, and the number of
    /// milliseconds to keep those files before releasing them.
    pub fn mark_deleted(&self) -> (ReleasedFiles, i64) {
        let mut state = self.lock();
        state.status = LogStatus::Closed;
        let files = state.log.release_for_deletion();
        let delay_ms = state.log.config().file_delete_delay_ms;
        let woken = state.take_all_waiters();
        drop(state);

        wake_all(woken);
        (files, delay_ms)
    }

    /// Takes the partition offline because its log directory failed.
    pub fn mark_offline(&self, error: &DiskError) {
        let mut state = self.lock();
        state.log.mark_offline(error.clone());
        let woken = state.take_all_waiters();
        let listener = state.listener();
        drop(state);

        wake_all(woken);
        if let Some(listener) = listener.and_then(|listener| listener.upgrade()) {
            listener.on_log_failed();
        }
    }

    /// Returns the leader and its epoch, for clients that contacted the wrong node (KIP-951).
    pub fn leader_and_epoch(&self) -> (NodeId, LeaderEpoch) {
        self.lock().replica.leader_and_epoch()
    }

    /// Returns the first offset that can be read.
    pub fn log_start_offset(&self) -> Offset {
        self.lock().log.log_start()
    }

    /// Returns the size of the log in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.lock().log.size_bytes()
    }

    /// Returns the offsets to write to the checkpoint files for this partition. For the log start offset, returns the
    /// requested value, because a new log start offset takes effect only once it is checkpointed.
    pub fn checkpoints(&self) -> CheckpointOffsets {
        let state = self.lock();
        CheckpointOffsets {
            recovery_point: state.log.recovery_point(),
            synced_offset: state.log.synced_offset(),
            high_watermark: state.replica.high_watermark(),
            log_start: state.log.log_start().max(state.requested_log_start),
            cleaner_offset: state.log.cleaner_offset(),
        }
    }

    /// Returns the high watermark for a checkpoint of log directory `dir`, and makes the log report its next advance.
    /// Returns `None` if the partition is no longer in that directory.
    pub(crate) fn take_high_watermark(&self, dir: usize) -> Option<Offset> {
        let mut state = self.lock();
        if !state.is_open() || self.log_dir_index() != dir {
            return None;
        }
        state.log.on_high_watermark_checkpoint();
        Some(state.replica.high_watermark())
    }

    /// Closes the file descriptors of segments with no unsynced data.
    pub fn release_files(&self) {
        self.lock().log.release_files();
    }

    /// Returns the state of the producers that the log tracks.
    pub fn active_producers(&self) -> Vec<ProducerState> {
        let state = self.lock();
        let producers = state
            .log
            .producers()
            .iter()
            .map(|(id, entry)| ProducerState {
                producer_id: id.0,
                producer_epoch: i32::from(entry.epoch.0),
                last_sequence: entry.last_sequence(),
                last_timestamp: entry.last_timestamp.0,
                coordinator_epoch: entry.coordinator_epoch,
                current_txn_start_offset: entry.txn_first_offset.map_or(-1, |offset| offset.0),
                ..ProducerState::default()
            });
        producers.collect()
    }
}

/// Counts the replicas that have joined or left the ISR of a leader.
fn record_isr_change(metrics: &ReplicaMetrics, old_size: usize, new_size: usize) {
    metrics
        .isr_expansions
        .add(new_size.saturating_sub(old_size) as u64);
    metrics
        .isr_shrinks
        .add(old_size.saturating_sub(new_size) as u64);
}

/// Derives the log config from a topic config.
pub(crate) fn log_config(config: &TopicConfig, producer_id_expiration_ms: i64) -> LogConfig {
    // For a compacted topic, roll segments early enough that no record stays uncompacted for longer than
    // `max.compaction.lag.ms`.
    let segment_ms = if config.is_compacted {
        config.segment_ms.min(config.max_compaction_lag_ms)
    } else {
        config.segment_ms
    };

    // Use the local retention for a tiered topic. Its remote retention is enforced separately, by the leader's tiering
    // tasks.
    let (retention_ms, retention_bytes) = match config.remote_log {
        Some(tiering) => (tiering.local_retention_ms, tiering.local_retention_bytes),
        None => (config.retention_ms, config.retention_bytes),
    };

    LogConfig {
        segment_bytes: config.segment_bytes,
        segment_ms,
        segment_jitter_ms: config.segment_jitter_ms,
        segment_index_bytes: config.segment_index_bytes,
        index_interval_bytes: config.index_interval_bytes,
        retention_ms,
        retention_bytes,
        tiered: config.remote_log.is_some(),
        // Local retention removes only segments that are in tiered storage, so it needs no `delete` policy.
        delete: config.delete || config.remote_log.is_some(),
        is_compacted: config.is_compacted,
        min_cleanable_ratio_ppm: config.min_cleanable_ratio_ppm,
        min_compaction_lag_ms: config.min_compaction_lag_ms,
        max_compaction_lag_ms: config.max_compaction_lag_ms,
        delete_retention_ms: config.delete_retention_ms,
        file_delete_delay_ms: config.file_delete_delay_ms,
        producer_id_expiration_ms,
        max_decompressed_bytes: config.max_decompressed_bytes,
        disabled_checks: partition_log::DisabledSafetyChecks::default(),
    }
}

#[cfg(any(test, feature = "test-support"))]
pub mod testing;
#[cfg(test)]
mod tests;
