//! Runs one coordinator shard on its internal topic partition. This module locks the shard, tracks its pending requests
//! and appends its batches to the log.

mod pending_high_watermark;

use super::load::ReplayError;
use super::state_machine::{CoordinatorStateMachine, ReplyReceiver};
use super::{PostCommitQueue, load};
use crate::deadline::AtomicDeadline;
use coordinator_core::{
    BatchKind, ClockCorrection, CurrentTime, Effects, PendingRequestId, Shard, StagedBatch,
    StateMachine,
};
use metadata::MetadataImage;
use node_context::ClusterClock;
use parking_lot::{Mutex, MutexGuard};
use partition::partition::{HighWatermarkListener, Partition, WakeupSignal, end_batch};
use pending_high_watermark::PendingHighWatermark;
use protocol::replica_status::ReplicaCondition;
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, atomic};
use telemetry::Metrics;
use tokio::sync::oneshot;
use types::{ApiError, ErrorCode, LeaderEpoch, MonotonicTime, Offset, TopicPartition, Uuid};

/// A request that waits for its reply.
struct ReplyWaiter<M: StateMachine> {
    sender: oneshot::Sender<Result<M::Reply, ApiError>>,
    signal: Option<Arc<WakeupSignal>>,
}

type ReadyReplies<M> = Vec<(ReplyWaiter<M>, Result<<M as StateMachine>::Reply, ApiError>)>;

/// The maximum number of batches whose commit latency is measured concurrently. Further batches are not measured.
const MAX_LATENCY_TRACKED_BATCHES: usize = 64;

/// The initial backoff (ms) before reloading a shard whose appends keep failing. The first reload is immediate. The
/// second waits this long, and each further one waits twice as long, up to `MAX_RELOAD_BACKOFF_MS`.
const RELOAD_BACKOFF_MS: i64 = 100;
const MAX_RELOAD_BACKOFF_MS: i64 = 2_000;
/// The maximum backoff (ms) before reloading a shard whose log has a corrupt batch.
const MAX_REPAIR_BACKOFF_MS: i64 = 30_000;
/// How often (ms) a coordinator shard rechecks the ISR size while its partition is under min ISR. The shard does not
/// fire expired timers during that time.
const MIN_ISR_CHECK_MS: i64 = 250;

/// How long (ms) a new shard may load before the health check reports it.
const EXPECTED_LOAD_MS: i64 = 10_000;

/// The shard states reported in metrics.
pub(super) const SHARD_STATE_NAMES: [&str; 3] = ["loading", "active", "closed"];

enum ShardState<M: CoordinatorStateMachine> {
    /// The shard is not loaded. Holds the time at which it is due, or `None` once it is queued for a loader thread.
    Loading(Option<MonotonicTime>),
    Open(Box<Shard<M>>),
    /// Leadership was lost or the log directory failed. This state is final.
    Closed,
}

struct ShardRuntimeInner<M: CoordinatorStateMachine> {
    state: ShardState<M>,
    pending_requests: BTreeMap<PendingRequestId, ReplyWaiter<M>>,
    next_request_id: u64,
    /// The end offset and append time of each uncommitted batch.
    uncommitted_batches: VecDeque<(Offset, MonotonicTime)>,
    /// The delay in milliseconds before the shard is next reloaded from its log. It is 0 unless the last append failed.
    reload_backoff_ms: i64,
}

/// The latest metadata, and the changes not yet applied to the state machine.
struct PendingMetadataUpdate {
    image: MetadataImage,
    topics: Vec<Uuid>,
    is_new: bool,
}

impl PendingMetadataUpdate {
    /// Returns the image and the changed topics, and marks them as applied.
    fn take(&mut self) -> (MetadataImage, Vec<Uuid>) {
        self.is_new = false;
        (self.image.clone(), std::mem::take(&mut self.topics))
    }
}

/// Runs one coordinator shard and stores its records in the shard's partition of the internal topic.
pub(super) struct ShardRuntime<M: CoordinatorStateMachine> {
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    created_at: MonotonicTime,
    clock: Arc<ClusterClock>,
    metrics: Arc<Metrics>,
    inner: Mutex<ShardRuntimeInner<M>>,
    /// The metadata changes not yet applied to the state machine. They have their own lock, so that publishing metadata
    /// never waits for the state machine. When both locks are needed, lock `inner` first.
    pending_metadata: Mutex<PendingMetadataUpdate>,
    action_queue: Arc<PostCommitQueue<M>>,
    /// The shard's next deadline, readable without the lock.
    deadline: AtomicDeadline,
    pending_high_watermark: PendingHighWatermark,
}

/// The lock of a shard.
struct ShardGuard<'a, M: CoordinatorStateMachine> {
    inner: ReloadOnPanic<'a, M>,
    /// Must follow `inner`, because fields are dropped in order.
    _after_unlock: AfterUnlock<'a, M>,
}

/// The lock of a shard's state. If a panic drops it, the state machine may be half changed, so it is discarded and
/// loaded from the log again.
struct ReloadOnPanic<'a, M: CoordinatorStateMachine> {
    inner: MutexGuard<'a, ShardRuntimeInner<M>>,
    runtime: &'a ShardRuntime<M>,
}

impl<M: CoordinatorStateMachine> Drop for ReloadOnPanic<'_, M> {
    fn drop(&mut self) {
        if !std::thread::panicking() || !matches!(self.inner.state, ShardState::Open(_)) {
            return;
        }
        tracing::error!(partition = %self.runtime.partition.tp, "a panic interrupted the coordinator; reloading its state");

        self.inner.uncommitted_batches.clear();
        self.runtime.schedule_reload(&mut self.inner);

        let error = ApiError::new(
            ErrorCode::CoordinatorNotAvailable,
            "the coordinator is reloading its state",
        );
        send_replies::<M>(self.inner.fail_pending(&error));
    }
}

/// Applies a shard's pending high watermark when dropped.
struct AfterUnlock<'a, M: CoordinatorStateMachine>(&'a ShardRuntime<M>);

impl<M: CoordinatorStateMachine> Drop for AfterUnlock<'_, M> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.0.apply_pending_high_watermark();
        }
    }
}

impl<M: CoordinatorStateMachine> Deref for ShardGuard<'_, M> {
    type Target = ShardRuntimeInner<M>;

    fn deref(&self) -> &Self::Target {
        &self.inner.inner
    }
}

impl<M: CoordinatorStateMachine> DerefMut for ShardGuard<'_, M> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.inner.inner
    }
}

fn send_replies<M: CoordinatorStateMachine>(replies: ReadyReplies<M>) {
    for (waiter, reply) in replies {
        // Ignore a send error, which means that the client has disconnected and needs no reply.
        drop(waiter.sender.send(reply));
        if let Some(signal) = &waiter.signal {
            signal.notify_one();
        }
    }
}

impl<M: CoordinatorStateMachine> ShardRuntimeInner<M> {
    /// Fails all pending requests with the same error.
    fn fail_pending(&mut self, error: &ApiError) -> ReadyReplies<M> {
        std::mem::take(&mut self.pending_requests)
            .into_values()
            .map(|waiter| (waiter, Err(error.clone())))
            .collect()
    }

    /// Doubles the reload backoff, within its limits.
    fn increase_reload_backoff(&mut self) {
        self.reload_backoff_ms =
            (2 * self.reload_backoff_ms).clamp(RELOAD_BACKOFF_MS, MAX_RELOAD_BACKOFF_MS);
    }

    /// Flushes the state machine's counters to the metrics, drops the state machine, and changes the shard's state to
    /// `phase`.
    fn unload_state_machine(&mut self, phase: ShardState<M>, metrics: &Metrics) {
        if let ShardState::Open(shard) = &mut self.state {
            shard.run_operation(|machine, _| machine.flush_metrics(metrics));
        }
        self.uncommitted_batches.clear();
        self.state = phase;
    }
}

impl<M: CoordinatorStateMachine> ShardRuntime<M> {
    pub(super) fn new(
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
        clock: Arc<ClusterClock>,
        metrics: Arc<Metrics>,
        action_queue: Arc<PostCommitQueue<M>>,
        image: MetadataImage,
    ) -> Arc<Self> {
        // The shard is due to be loaded immediately.
        let load_at = Some(MonotonicTime(0));
        let inner = ShardRuntimeInner {
            state: ShardState::Loading(load_at),
            pending_requests: BTreeMap::new(),
            next_request_id: 0,
            uncommitted_batches: VecDeque::new(),
            reload_backoff_ms: 0,
        };
        let pending_metadata = Mutex::new(PendingMetadataUpdate {
            image,
            topics: Vec::new(),
            is_new: false,
        });

        Arc::new(Self {
            partition,
            epoch,
            created_at: clock.monotonic(),
            clock,
            metrics,
            inner: Mutex::new(inner),
            pending_metadata,
            action_queue,
            deadline: AtomicDeadline::new(load_at),
            pending_high_watermark: PendingHighWatermark::default(),
        })
    }

    pub(super) fn matches_partition(&self, partition: &Arc<Partition>, epoch: LeaderEpoch) -> bool {
        Arc::ptr_eq(&self.partition, partition) && self.epoch == epoch
    }

    pub(super) fn next_deadline(&self) -> Option<MonotonicTime> {
        self.deadline.get()
    }

    /// Locks the shard. The high watermark updates that arrive meanwhile are applied when the guard is dropped.
    fn lock(&self) -> ShardGuard<'_, M> {
        ShardGuard {
            inner: ReloadOnPanic {
                inner: self.inner.lock(),
                runtime: self,
            },
            _after_unlock: AfterUnlock(self),
        }
    }

    /// Applies the pending high watermark, unless another thread holds the lock. That thread then does so.
    fn apply_pending_high_watermark(&self) {
        while let Some((inner, offset)) = self.pending_high_watermark.try_take(&self.inner) {
            let mut guard = ReloadOnPanic {
                inner,
                runtime: self,
            };
            let inner = &mut *guard.inner;

            if let ShardState::Open(shard) = &mut inner.state {
                let now = current_time(&self.clock);
                shard.on_high_watermark(offset);
                self.record_commit_latency(&mut inner.uncommitted_batches, offset);

                let replies = self.append_and_collect_replies(inner, now);
                drop(guard);
                send_replies::<M>(replies);
            }
        }
    }

    /// Discards the state machine, and loads it again after a backoff.
    fn schedule_reload(&self, inner: &mut ShardRuntimeInner<M>) {
        inner.increase_reload_backoff();
        let reload_at = self.clock.monotonic().plus_millis(inner.reload_backoff_ms);

        inner.state = ShardState::Loading(Some(reload_at));
        self.deadline.set(Some(reload_at));
        self.action_queue
            .waker()
            .wake_no_later_than(Some(reload_at));
    }

    /// Returns true once each time that the shard is due to be loaded. The caller must then have it loaded.
    pub(super) fn take_due_load(&self) -> bool {
        // Check the deadline first, so that the coordinator thread does not wait for the lock of a busy shard.
        if self
            .next_deadline()
            .is_none_or(|deadline| deadline > self.clock.monotonic())
        {
            return false;
        }

        let mut inner = self.lock();
        let ShardState::Loading(Some(load_at)) = inner.state else {
            return false;
        };
        if load_at > self.clock.monotonic() {
            return false;
        }

        inner.state = ShardState::Loading(None);
        self.deadline.set(None);
        true
    }

    /// Queues a metadata change for [`ShardRuntime::apply_metadata`]. The layouts of `topics` have changed.
    pub(super) fn queue_metadata(&self, image: &MetadataImage, topics: impl Iterator<Item = Uuid>) {
        let mut pending = self.pending_metadata.lock();
        pending.image = image.clone();
        pending.is_new = true;
        pending.topics.extend(topics);
    }

    /// Applies the queued metadata changes to the state machine.
    /// The coordinator thread normally calls this. A request also calls it if the request arrives before that thread
    /// has run. The request's client may already have seen the metadata change acknowledged, so it must not be served
    /// from older metadata.
    pub(super) fn apply_metadata(&self, now: CurrentTime) {
        if !self.pending_metadata.lock().is_new {
            return;
        }

        self.run_operation(now, |machine, now, effects| {
            // Take the changes while holding the shard's lock. Otherwise a concurrent request could find no pending
            // changes and run before these have been applied.
            let (image, topics) = self.pending_metadata.lock().take();
            machine.on_metadata_update(now, &image, &topics, effects);
        });
    }

    /// Creates a state machine from the latest metadata, replays the log into it and opens the shard. The lock is not
    /// held during replay.
    pub(super) fn load(&self, factory: impl FnOnce(&MetadataImage) -> M, now: CurrentTime) {
        let (image, _) = self.pending_metadata.lock().take();
        let mut shard = Box::new(Shard::new(factory(&image)));

        match load::replay(&self.partition, &mut shard) {
            Ok(log_end) => self.open(shard, log_end, now),
            Err(ReplayError::CorruptBatch { offset, reason }) => {
                self.reload_after_repair(offset, &reason);
            }
            Err(ReplayError::LogSuspended) => {
                let mut inner = self.lock();
                if matches!(inner.state, ShardState::Loading(_)) {
                    self.schedule_reload(&mut inner);
                }
            }
            Err(ReplayError::Permanent(reason)) => {
                tracing::error!(partition = %self.partition.tp, %reason, "failed to load coordinator state");
                self.close(&ApiError::new(ErrorCode::NotCoordinator, reason));
            }
        }
    }

    /// Starts serving requests from a state machine that has replayed its log, unless the shard was closed meanwhile.
    /// `now` is the time at which the load started.
    fn open(&self, mut shard: Box<Shard<M>>, log_end: Offset, now: CurrentTime) {
        shard.finish_loading(now, log_end, self.committed_offset());

        let elapsed = self.clock.monotonic().since(now.monotonic);
        let metrics = M::coordinator_metrics(&self.metrics);
        metrics.load_seconds.observe(elapsed);

        let mut inner = self.lock();
        if matches!(inner.state, ShardState::Loading(_)) {
            // Read the high watermark again: updates were not delivered while the shard was loading.
            shard.on_high_watermark(self.committed_offset());
            inner.state = ShardState::Open(shard);
        }
        self.append_and_reply(inner, now);
    }

    /// Asks for the corrupt batch at `offset` to be repaired, and schedules another attempt to load the shard.
    fn reload_after_repair(&self, offset: Offset, reason: &dyn std::fmt::Display) {
        self.partition.report_invalid_batch(offset);

        let mut inner = self.lock();
        if inner.reload_backoff_ms < MAX_RELOAD_BACKOFF_MS {
            tracing::error!(partition = %self.partition.tp, %reason, "failed to load coordinator state; retrying until the corrupt batch is repaired");
        }
        inner.reload_backoff_ms =
            (2 * inner.reload_backoff_ms).clamp(MAX_RELOAD_BACKOFF_MS, MAX_REPAIR_BACKOFF_MS);

        if matches!(inner.state, ShardState::Loading(_)) {
            let reload_at = self.clock.monotonic().plus_millis(inner.reload_backoff_ms);
            inner.state = ShardState::Loading(Some(reload_at));
            self.deadline.set(Some(reload_at));
        }
    }

    /// Runs a request on the state machine, provided that `check` passes on the partition.
    pub(super) fn submit<T>(
        &self,
        now: CurrentTime,
        check: impl FnOnce(&Partition) -> Result<T, ApiError>,
        decide: impl FnOnce(&mut M, CurrentTime, PendingRequestId, &mut Effects<M>, T),
        signal: Option<Arc<WakeupSignal>>,
    ) -> Result<ReplyReceiver<M>, ApiError> {
        // The client may already have seen a metadata change that the coordinator thread has yet to apply.
        self.apply_metadata(now);

        let mut inner = self.lock();
        let request_id = PendingRequestId(inner.next_request_id);
        let shard = match &mut inner.state {
            ShardState::Open(shard) => shard,
            ShardState::Loading(_) => {
                let reason = format!("{} is still loading", self.partition.tp);
                return Err(ApiError::new(ErrorCode::CoordinatorLoadInProgress, reason));
            }
            ShardState::Closed => {
                let reason = "the coordinator has shut down";
                return Err(ApiError::new(ErrorCode::NotCoordinator, reason));
            }
        };

        let checked = check(&self.partition)?;
        shard.run_operation(|machine, effects| {
            decide(machine, now, request_id, effects, checked);
            machine.report_limits(&self.metrics);
        });

        let (sender, receiver) = oneshot::channel();
        let waiter = ReplyWaiter { sender, signal };
        inner.next_request_id += 1;
        inner.pending_requests.insert(request_id, waiter);

        self.append_and_reply(inner, now);
        Ok(receiver)
    }

    /// Runs an operation on the state machine without producing a reply.
    pub(super) fn run_operation(
        &self,
        now: CurrentTime,
        decide: impl FnOnce(&mut M, CurrentTime, &mut Effects<M>),
    ) {
        let mut inner = self.lock();
        if let ShardState::Open(shard) = &mut inner.state {
            shard.run_operation(|machine, effects| decide(machine, now, effects));
            self.append_and_reply(inner, now);
        }
    }

    /// Fires expired timers. Timers are deferred while the partition has too few in-sync replicas or no disk space,
    /// because most timers write a record and each failed write forces the shard to reload.
    pub(super) fn tick(&self, now: CurrentTime) {
        if !self.deadline.is_due(now.monotonic) {
            return;
        }

        let mut inner = self.lock();
        let ShardState::Open(shard) = &mut inner.state else {
            return;
        };

        let can_append = self.partition.check_min_isr().is_ok()
            && self.partition.has_space_for_internal_append();
        if !can_append {
            let recheck_at = now.monotonic.plus_millis(MIN_ISR_CHECK_MS);
            self.deadline.set(Some(recheck_at));
            return;
        }

        shard.tick(now);
        shard.run_operation(|machine, _| machine.log_timer_events());
        self.append_and_reply(inner, now);
    }

    /// Appends the state machine's batches, unlocks the shard, and then sends the replies that are ready.
    fn append_and_reply(&self, mut inner: ShardGuard<'_, M>, now: CurrentTime) {
        let replies = self.append_and_collect_replies(&mut inner, now);
        drop(inner);
        send_replies::<M>(replies);
    }

    /// Appends the batches that the state machine has produced to the log, and collects the replies that are ready to
    /// be sent.
    fn append_and_collect_replies(
        &self,
        inner: &mut ShardRuntimeInner<M>,
        now: CurrentTime,
    ) -> ReadyReplies<M> {
        let ShardState::Open(shard) = &mut inner.state else {
            return Vec::new();
        };

        while let Some(batch) = shard.take_batch() {
            let (appended, ended) = self.append_batch(&batch, now);
            let log_end = match appended {
                Ok(log_end) => log_end,
                Err(error) => return self.on_append_failure(inner, now, &error),
            };
            shard.on_appended(log_end);
            inner.reload_backoff_ms = 0;
            if inner.uncommitted_batches.len() < MAX_LATENCY_TRACKED_BATCHES {
                inner.uncommitted_batches.push_back((log_end, ended));
            }

            let high_watermark = self.committed_offset();
            shard.on_high_watermark(high_watermark);
            self.record_commit_latency(&mut inner.uncommitted_batches, high_watermark);
        }

        self.deadline.set(shard.next_deadline());
        let index = self.partition.tp.partition.0;
        self.action_queue
            .push(index, self.epoch, shard.take_actions());

        let mut replies = Vec::new();
        for response in shard.take_ready_responses() {
            if let Some(waiter) = inner.pending_requests.remove(&response.request_id) {
                replies.push((waiter, response.reply));
            }
        }
        replies
    }

    /// Appends a batch and records how long that took. Returns the new log end offset, and the time when it finished.
    fn append_batch(
        &self,
        batch: &StagedBatch<M::Record>,
        now: CurrentTime,
    ) -> (Result<Offset, ApiError>, MonotonicTime) {
        let started = self.clock.monotonic();
        let appended = self
            .partition
            .append_internal(&encode_batch::<M>(batch, now), now.wall);
        let ended = self.clock.monotonic();

        let metrics = M::coordinator_metrics(&self.metrics);
        metrics.append_seconds.observe(ended.since(started));
        (appended, ended)
    }

    /// Returns the offset up to which this shard's records are known to be committed.
    ///
    /// The partition learns of a leader change before the shard does. After such a change, this function returns zero
    /// so that no further request is acknowledged. The pending requests fail when the shard is closed.
    fn committed_offset(&self) -> Offset {
        self.partition
            .high_watermark_in_epoch(self.epoch)
            .unwrap_or(Offset::ZERO)
    }

    fn record_commit_latency(
        &self,
        uncommitted: &mut VecDeque<(Offset, MonotonicTime)>,
        high_watermark: Offset,
    ) {
        while let Some((_, since)) = uncommitted.pop_front_if(|(end, _)| *end <= high_watermark) {
            M::coordinator_metrics(&self.metrics)
                .commit_seconds
                .observe(self.clock.monotonic().since(since));
        }
    }

    /// Handles a failed append. The state machine now contains changes that are not in the log, so it is discarded and
    /// reloaded from the log. Reloads back off while appends keep failing. Waiting requests get a retriable error.
    fn on_append_failure(
        &self,
        inner: &mut ShardRuntimeInner<M>,
        now: CurrentTime,
        error: &ApiError,
    ) -> ReadyReplies<M> {
        // NOT_LEADER_OR_FOLLOWER is expected, because the partition learns of a leader change before the coordinator
        // does.
        if error.code == ErrorCode::NotLeaderOrFollower {
            tracing::debug!(partition = %self.partition.tp, %error, "coordinator append failed");
        } else {
            tracing::error!(partition = %self.partition.tp, %error, "coordinator append failed; reloading its state");
        }

        // Read the backoff before increasing it, so that the first reload is immediate.
        let reload_at = now.monotonic.plus_millis(inner.reload_backoff_ms);
        inner.increase_reload_backoff();

        if error.code == ErrorCode::KafkaStorageError {
            // The log directory has failed, so there is no log to reload from.
            inner.unload_state_machine(ShardState::Closed, &self.metrics);
            self.deadline.set(None);
        } else {
            inner.unload_state_machine(ShardState::Loading(Some(reload_at)), &self.metrics);
            self.deadline.set(Some(reload_at));
        }

        // NOT_COORDINATOR makes the client look up the coordinator again, which is about to move in both cases.
        let code = match error.code {
            ErrorCode::KafkaStorageError | ErrorCode::NotLeaderOrFollower => {
                ErrorCode::NotCoordinator
            }
            _ => ErrorCode::CoordinatorNotAvailable,
        };
        inner.fail_pending(&ApiError::new(code, error.message.clone()))
    }

    /// Calls `see` with the state machine, if it is loaded.
    pub(super) fn with_state_machine(&self, see: impl FnOnce(&M)) {
        if let ShardState::Open(shard) = &self.lock().state {
            see(shard.state_machine());
        }
    }

    /// Calls `see` with the state machine and flushes its counters to the metrics. Returns the shard's state (one of
    /// [`SHARD_STATE_NAMES`]) and the number of pending requests.
    pub(super) fn collect_metrics(&self, see: impl FnOnce(&M)) -> (&'static str, usize) {
        let [loading, active, closed] = SHARD_STATE_NAMES;

        let mut inner = self.lock();
        let state = match &mut inner.state {
            ShardState::Loading(_) => loading,
            ShardState::Open(shard) => {
                shard.run_operation(|machine, _| machine.flush_metrics(&self.metrics));
                see(shard.state_machine());
                active
            }
            ShardState::Closed => closed,
        };
        (state, inner.pending_requests.len())
    }

    /// Returns the shard's partition and condition if the shard does not serve requests, unless it is still new.
    pub(super) fn problem(&self) -> Option<(TopicPartition, ReplicaCondition)> {
        let is_new = self.clock.monotonic() < self.created_at.plus_millis(EXPECTED_LOAD_MS);

        let condition = match self.lock().state {
            ShardState::Open(_) => return None,
            ShardState::Loading(_) if is_new => return None,
            ShardState::Loading(_) => ReplicaCondition::CoordinatorLoading,
            ShardState::Closed => ReplicaCondition::CoordinatorFailed,
        };

        Some((self.partition.tp.clone(), condition))
    }

    /// Closes the shard to new requests and fails the pending ones.
    pub(super) fn close(&self, error: &ApiError) {
        let mut inner = self.lock();
        inner.unload_state_machine(ShardState::Closed, &self.metrics);
        self.deadline.set(None);
        let replies = inner.fail_pending(error);
        drop(inner);

        send_replies::<M>(replies);
    }
}

impl<M: CoordinatorStateMachine> HighWatermarkListener for ShardRuntime<M> {
    /// Never waits for the shard's lock. The caller is a committer or an event loop, and the lock may be held for as
    /// long as an assignor runs.
    fn high_watermark(&self, offset: Offset) {
        self.pending_high_watermark.raise(offset);
        self.apply_pending_high_watermark();
    }

    fn on_log_failed(&self) {
        self.close(&ApiError::new(
            ErrorCode::NotCoordinator,
            "the coordinator's log directory has failed",
        ));
    }
}

/// Reads the clocks for one operation of a state machine.
pub(super) fn current_time(clock: &ClusterClock) -> CurrentTime {
    let monotonic = clock.monotonic();
    let wall = clock.own_wall_time();

    CurrentTime {
        monotonic,
        wall,
        correction: ClockCorrection::between(wall, clock.time_at(monotonic, wall)),
    }
}

/// Encodes a staged batch as a record batch, or as a control batch if it ends a transaction.
fn encode_batch<M: CoordinatorStateMachine>(
    batch: &StagedBatch<M::Record>,
    now: CurrentTime,
) -> Vec<u8> {
    let options = match batch.kind {
        BatchKind::NonTransactional => BatchOptions::default(),
        BatchKind::InTransaction((producer_id, producer_epoch)) => BatchOptions {
            producer_id,
            producer_epoch,
            transactional: true,
            ..BatchOptions::default()
        },
        BatchKind::End(end) => return end_batch(end, now.cluster().stamp),
    };

    let mut builder = BatchBuilder::new(options);
    for record in &batch.records {
        let (key, value) = M::encode(record);
        builder.append(&NewRecord {
            timestamp: now.cluster().stamp,
            key: Some(&key),
            value: value.as_deref(),
            ..NewRecord::default()
        });
    }
    builder.build()
}

#[cfg(test)]
mod tests;
