//! Hosts one shard on its partition: the lock, the pending requests, and appending batches to the log.

use super::{Answer, HostedStateMachine, Outbox, load};
use coordinator_core::{BatchKind, Effects, Machine, Now, PendingRequestId, Shard, StagedBatch};
use metadata::MetadataImage;
use parking_lot::Mutex;
use partition::partition::{Observer, Partition, Signal, end_batch};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use telemetry::Metrics;
use tokio::sync::oneshot;
use types::{Clock, ErrorCode, LeaderEpoch, Monotonic, Offset, Refusal, Uuid};

/// A request that waits for its reply.
struct ReplyWaiter<M: Machine> {
    sender: oneshot::Sender<Result<M::Reply, Refusal>>,
    told: Option<Arc<Signal>>,
}

type ReadyReplies<M> = Vec<(ReplyWaiter<M>, Result<<M as Machine>::Reply, Refusal>)>;

/// The maximum number of batches whose commit latency is measured concurrently. Further batches are not measured.
const TIMED_BATCHES_MAX: usize = 64;

/// The delay before the second reload after consecutive failed appends, ms. It doubles up to the maximum.
const RELOAD_BACKOFF_MS: i64 = 100;
const RELOAD_BACKOFF_MAX_MS: i64 = 2_000;
/// How often a shard with an expired timer checks whether its ISR is large enough again, ms.
const MIN_ISR_CHECK_MS: i64 = 250;

/// The shard states reported in metrics.
pub(super) const STATES: [&str; 3] = ["loading", "active", "closed"];

enum Phase<M: HostedStateMachine> {
    /// Waiting to be loaded by the coordinator thread, no earlier than this time.
    Loading(Monotonic),
    Open(Box<Shard<M>>),
    /// Leadership was lost or the log directory failed. This state is final.
    Closed,
}

struct Inner<M: HostedStateMachine> {
    phase: Phase<M>,
    waiting: BTreeMap<PendingRequestId, ReplyWaiter<M>>,
    next_ticket: u64,
    /// The end offset and append time of each uncommitted batch.
    uncommitted: VecDeque<(Offset, Monotonic)>,
    /// The delay before the next reload, ms. It is 0 unless the last append failed.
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

/// A shard on its partition.
pub(super) struct ShardRuntime<M: HostedStateMachine> {
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
    inner: Mutex<Inner<M>>,
    /// Pending metadata. It has its own lock, taken after `inner`, so that publishing metadata never waits for the
    /// state machine.
    untold: Mutex<PendingMetadataUpdate>,
    outbox: Arc<Outbox<M>>,
    /// The shard's next deadline, readable without the lock; `u64::MAX` if there is none.
    deadline: AtomicU64,
}

fn answer<M: HostedStateMachine>(released: ReadyReplies<M>) {
    for (asker, reply) in released {
        // A client that has disconnected needs no reply.
        drop(asker.sender.send(reply));
        asker.told.iter().for_each(|signal| signal.tell());
    }
}

impl<M: HostedStateMachine> Inner<M> {
    /// Fails all pending requests with the same error.
    fn refuse_all(&mut self, refusal: &Refusal) -> ReadyReplies<M> {
        std::mem::take(&mut self.waiting).into_values().map(|asker| (asker, Err(refusal.clone()))).collect()
    }

    /// Flushes the state machine's counters to the metrics, drops it and enters `phase`.
    fn end(&mut self, phase: Phase<M>, metrics: &Metrics) {
        if let Phase::Open(shard) = &mut self.phase {
            shard.decide(|machine, _| machine.tell(metrics));
        }
        self.uncommitted.clear();
        self.phase = phase;
    }
}

impl<M: HostedStateMachine> ShardRuntime<M> {
    pub(super) fn new(
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
        outbox: Arc<Outbox<M>>,
        image: MetadataImage,
    ) -> Arc<Self> {
        let (waiting, uncommitted) = Default::default();
        let inner =
            Inner { phase: Phase::Loading(Monotonic(0)), waiting, next_ticket: 0, uncommitted, reload_backoff_ms: 0 };
        let deadline = AtomicU64::new(u64::MAX);
        let untold = Mutex::new(PendingMetadataUpdate { image, topics: Vec::new(), is_new: false });
        Arc::new(Self { partition, epoch, clock, metrics, inner: Mutex::new(inner), untold, outbox, deadline })
    }

    pub(super) fn is_of(&self, partition: &Arc<Partition>, epoch: LeaderEpoch) -> bool {
        Arc::ptr_eq(&self.partition, partition) && self.epoch == epoch
    }

    pub(super) fn next_deadline(&self) -> Option<Monotonic> {
        Some(Monotonic(self.deadline.load(Ordering::Acquire))).filter(|at| at.0 != u64::MAX)
    }

    pub(super) fn wants_loading(&self) -> bool {
        matches!(self.inner.lock().phase, Phase::Loading(at) if at <= self.clock.monotonic())
    }

    /// Queues a metadata change for [`ShardRuntime::follow_metadata`]. `topics` were created, changed or deleted.
    pub(super) fn note_metadata(&self, image: &MetadataImage, topics: impl Iterator<Item = Uuid>) {
        let mut untold = self.untold.lock();
        (untold.image, untold.is_new) = (image.clone(), true);
        untold.topics.extend(topics);
    }

    /// Applies the queued metadata changes to the state machine. Called by the coordinator thread, or by a request that
    /// arrives first: its client may already have had a change acknowledged and must not be served from older metadata.
    pub(super) fn follow_metadata(&self, now: Now) {
        if !self.untold.lock().is_new {
            return;
        }
        self.step(now, |machine, now, effects| {
            // The changes are taken under the shard's lock, so a request that finds none pending is processed after
            // them.
            let (image, topics) = self.untold.lock().take();
            machine.on_metadata(now, &image, &topics, effects);
        });
    }

    /// Creates a state machine from the latest metadata, replays the log into it and opens the shard. The lock is not
    /// held during replay.
    pub(super) fn load(&self, make: impl FnOnce(&MetadataImage) -> M, now: Now) {
        let (image, _) = self.untold.lock().take();
        let mut shard = Box::new(Shard::new(make(&image)));
        match load::fold(&self.partition, &mut shard) {
            Ok(log_end) => {
                shard.open(now, log_end, self.committed());
                let took = self.clock.monotonic().since(now.mono);
                M::coordinator_metrics(&self.metrics).load_seconds.observe(took);
                let mut inner = self.inner.lock();
                if matches!(inner.phase, Phase::Loading(_)) {
                    // Read the high watermark again: updates were not delivered while the shard was loading.
                    shard.on_high_watermark(self.committed());
                    inner.phase = Phase::Open(shard);
                }
                let released = self.pump(&mut inner, now);
                drop(inner);
                answer::<M>(released);
            }
            Err(why) => {
                tracing::error!(partition = %self.partition.tp, %why, "failed to load coordinator state");
                self.close(&Refusal::new(ErrorCode::NotCoordinator, why));
            }
        }
    }

    /// Runs a request on the state machine, provided that `check` passes on the partition.
    pub(super) fn ask<T>(
        &self,
        now: Now,
        check: impl FnOnce(&Partition) -> Result<T, Refusal>,
        decide: impl FnOnce(&mut M, Now, PendingRequestId, &mut Effects<M>, T),
        told: Option<Arc<Signal>>,
    ) -> Result<Answer<M>, Refusal> {
        self.follow_metadata(now);
        let (sender, receiver) = oneshot::channel();
        let mut inner = self.inner.lock();
        let ticket = PendingRequestId(inner.next_ticket);
        match &mut inner.phase {
            Phase::Open(shard) => {
                let found = check(&self.partition)?;
                shard.decide(|machine, effects| decide(machine, now, ticket, effects, found));
            }
            Phase::Loading(_) => {
                let why = format!("{} is still loading", self.partition.tp);
                return Err(Refusal::new(ErrorCode::CoordinatorLoadInProgress, why));
            }
            Phase::Closed => return Err(Refusal::new(ErrorCode::NotCoordinator, "the coordinator has shut down")),
        }
        inner.next_ticket += 1;
        inner.waiting.insert(ticket, ReplyWaiter { sender, told });
        let released = self.pump(&mut inner, now);
        drop(inner);
        answer::<M>(released);
        Ok(receiver)
    }

    /// Runs an operation that has no reply on the state machine.
    pub(super) fn step(&self, now: Now, decide: impl FnOnce(&mut M, Now, &mut Effects<M>)) {
        let mut inner = self.inner.lock();
        if let Phase::Open(shard) = &mut inner.phase {
            shard.decide(|machine, effects| decide(machine, now, effects));
            let released = self.pump(&mut inner, now);
            drop(inner);
            answer::<M>(released);
        }
    }

    /// Fires expired timers. They are deferred while the partition is under min ISR, because most of them write and
    /// each failed write forces a reload.
    pub(super) fn tick(&self, now: Now) {
        if self.next_deadline().is_none_or(|at| at > now.mono) {
            return;
        }
        let mut inner = self.inner.lock();
        if let Phase::Open(shard) = &mut inner.phase {
            if self.partition.check_min_isr().is_err() {
                return self.deadline.store(now.mono.plus_millis(MIN_ISR_CHECK_MS).0, Ordering::Release);
            }
            shard.tick(now);
            let released = self.pump(&mut inner, now);
            drop(inner);
            answer::<M>(released);
        }
    }

    /// Appends the staged batches and collects the replies that can be sent.
    fn pump(&self, inner: &mut Inner<M>, now: Now) -> ReadyReplies<M> {
        let Phase::Open(shard) = &mut inner.phase else { return Vec::new() };
        while let Some(batch) = shard.take_batch() {
            let began = self.clock.monotonic();
            let appended = self.partition.append_internal(&encode::<M>(&batch, now), now.wall);
            let ended = self.clock.monotonic();
            M::coordinator_metrics(&self.metrics).append_seconds.observe(ended.since(began));
            match appended {
                Ok(log_end) => {
                    shard.on_appended(log_end);
                    inner.reload_backoff_ms = 0;
                    if inner.uncommitted.len() < TIMED_BATCHES_MAX {
                        inner.uncommitted.push_back((log_end, ended));
                    }
                }
                Err(refusal) => return self.fail(inner, now, &refusal),
            }
            let high_watermark = self.committed();
            shard.on_high_watermark(high_watermark);
            self.time_commits(&mut inner.uncommitted, high_watermark);
        }
        self.deadline.store(shard.next_deadline().map_or(u64::MAX, |at| at.0), Ordering::Release);
        self.outbox.put(self.partition.tp.partition.0, self.epoch, shard.take_errands());
        let releases = shard.take_releases();
        let waiting = &mut inner.waiting;
        releases
            .into_iter()
            .filter_map(|release| waiting.remove(&release.ticket).map(|asker| (asker, release.reply)))
            .collect()
    }

    /// Returns the offset up to which this shard's records are committed. A leader change reaches the partition first,
    /// and from then on nothing more is known to be committed. Pending requests fail when the shard closes.
    fn committed(&self) -> Offset {
        self.partition.high_watermark_in(self.epoch).unwrap_or(Offset::ZERO)
    }

    fn time_commits(&self, uncommitted: &mut VecDeque<(Offset, Monotonic)>, high_watermark: Offset) {
        while let Some((_, since)) = uncommitted.pop_front_if(|(end, _)| *end <= high_watermark) {
            M::coordinator_metrics(&self.metrics).commit_seconds.observe(self.clock.monotonic().since(since));
        }
    }

    /// Handles a failed append. The state machine is now ahead of its log, so it is discarded and reloaded, with
    /// back-off while appends keep failing. Waiting requests get a retriable error.
    fn fail(&self, inner: &mut Inner<M>, now: Now, refusal: &Refusal) -> ReadyReplies<M> {
        // A leader change reaches the partition before its coordinator.
        if refusal.code == ErrorCode::NotLeaderOrFollower || inner.reload_backoff_ms > 0 {
            tracing::debug!(partition = %self.partition.tp, %refusal, "coordinator append failed");
        } else {
            tracing::error!(partition = %self.partition.tp, %refusal, "coordinator append failed; reloading its state");
        }
        let reload_at = now.mono.plus_millis(inner.reload_backoff_ms);
        inner.reload_backoff_ms = (2 * inner.reload_backoff_ms).clamp(RELOAD_BACKOFF_MS, RELOAD_BACKOFF_MAX_MS);
        let is_over = refusal.code == ErrorCode::KafkaStorageError;
        inner.end(if is_over { Phase::Closed } else { Phase::Loading(reload_at) }, &self.metrics);
        self.deadline.store(if is_over { u64::MAX } else { reload_at.0 }, Ordering::Release);
        let code = match refusal.code {
            ErrorCode::KafkaStorageError | ErrorCode::NotLeaderOrFollower => ErrorCode::NotCoordinator,
            _ => ErrorCode::CoordinatorNotAvailable,
        };
        inner.refuse_all(&Refusal::new(code, refusal.message.clone()))
    }

    /// Calls `see` with the state machine, if it is loaded.
    pub(super) fn see(&self, see: impl FnOnce(&M)) {
        if let Phase::Open(shard) = &self.inner.lock().phase {
            see(shard.machine());
        }
    }

    /// Calls `see` with the state machine and flushes its counters to the metrics. Returns the shard's state (one of
    /// [`STATES`]) and the number of pending requests.
    pub(super) fn look(&self, see: impl FnOnce(&M)) -> (&'static str, usize) {
        let mut inner = self.inner.lock();
        let state = match &mut inner.phase {
            Phase::Loading(_) => STATES[0],
            Phase::Open(shard) => {
                shard.decide(|machine, _| machine.tell(&self.metrics));
                see(shard.machine());
                STATES[1]
            }
            Phase::Closed => STATES[2],
        };
        (state, inner.waiting.len())
    }

    /// Closes the shard to new requests and fails the pending ones.
    pub(super) fn close(&self, refusal: &Refusal) {
        let mut inner = self.inner.lock();
        inner.end(Phase::Closed, &self.metrics);
        self.deadline.store(u64::MAX, Ordering::Release);
        let released = inner.refuse_all(refusal);
        drop(inner);
        answer::<M>(released);
    }
}

impl<M: HostedStateMachine> Observer for ShardRuntime<M> {
    fn high_watermark(&self, offset: Offset) {
        let now = Now { mono: self.clock.monotonic(), wall: self.clock.wall() };
        let mut inner = self.inner.lock();
        if let Phase::Open(shard) = &mut inner.phase {
            shard.on_high_watermark(offset);
            self.time_commits(&mut inner.uncommitted, offset);
            let released = self.pump(&mut inner, now);
            drop(inner);
            answer::<M>(released);
        }
    }

    fn failed(&self) {
        self.close(&Refusal::new(ErrorCode::NotCoordinator, "the coordinator's log dir has failed"));
    }
}

fn encode<M: HostedStateMachine>(batch: &StagedBatch<M::Record>, now: Now) -> Vec<u8> {
    let options = match batch.kind {
        BatchKind::Plain => BatchOptions::default(),
        BatchKind::InTransaction((producer_id, producer_epoch)) => {
            BatchOptions { producer_id, producer_epoch, transactional: true, ..BatchOptions::default() }
        }
        BatchKind::End(end) => return end_batch(end, now.wall),
    };
    let mut builder = BatchBuilder::new(options);
    for record in &batch.records {
        let (key, value) = M::encode(record);
        builder.append(&NewRecord {
            timestamp: now.wall,
            key: Some(&key),
            value: value.as_deref(),
            ..NewRecord::default()
        });
    }
    builder.build()
}

#[cfg(test)]
mod tests;
