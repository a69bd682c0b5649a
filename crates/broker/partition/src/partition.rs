//! One partition of this node: its log, its replication core and the requests that wait on it, behind one lock.
//!
//! Invariants: every change of the log end goes through `Partition::append`; the high watermark never passes what the
//! topic's durability promises; waiters are woken after the lock is released. It does not know requests or responses.

mod append;
mod clean;
mod follow;
mod gather;
mod moved;
mod read;
mod retain;
mod tiered;
mod waiters;

use arc_swap::ArcSwap;
use config::{Durability, TopicConfig};
use log_dirs::{Commit, Committer, Flusher, LogDirHandle, Room};
use metadata::MetadataImage;
use parking_lot::{Mutex, MutexGuard};
use partition_log::{DiskError, FlushTicket, GivenUp, Log, LogConfig, SyncTicket};
use protocol::messages::describe_producers_response::ProducerState;
use replication::{Decision, Follower, Gathering, IsrWish, Replica};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use telemetry::{ReplicaMetrics, TopicTraffic};
use types::{Awaited, ErrorCode, LeaderEpoch, Monotonic, NodeId, Offset, Refusal, TopicPartition};

pub use append::{Written, end_batch};
pub use follow::Copied;
pub use moved::{NotMoved, REST_BYTES_MAX, append_piece};
pub use read::PartitionView;
pub use read::{FoundOffset, ReadOutcome, ReadRequest};
pub use replication::Isolation;
pub use waiters::{CommitGroup, Signal};

#[cfg(debug_assertions)]
thread_local! {
    /// How often this thread has taken the lock of a partition: a request is to do so a few times only.
    pub static LOCKED: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// A partition that this node has a replica of.
pub struct Partition {
    /// The topic and partition.
    pub tp: TopicPartition,
    /// The log dir that it is in. Changes with the log, while its lock is held.
    home: ArcSwap<Home>,
    /// Counts of the topic's records that clients write and read here.
    pub traffic: Arc<TopicTraffic>,
    /// The topic's, read without the lock.
    config: ArcSwap<TopicConfig>,
    /// The cleaner has found damage in the log.
    is_uncleanable: AtomicBool,
    state: Mutex<State>,
}

/// The log dir that a partition is in.
pub struct Home {
    /// Which of the node's it is.
    pub dir: usize,
    /// The log directory's group commit.
    pub committer: Arc<Committer>,
    /// The log directory's flusher.
    pub flusher: Arc<Flusher>,
    /// The room for producers on its disk.
    pub room: Arc<Room>,
}

impl Home {
    pub(crate) fn new(dir: usize, handle: &LogDirHandle) -> Home {
        let LogDirHandle { committer, flusher, room, .. } = handle;
        Home { dir, committer: Arc::clone(committer), flusher: Arc::clone(flusher), room: Arc::clone(room) }
    }
}

/// A partition's row in each checkpoint file of its log dir.
#[derive(Clone, Copy, Debug)]
pub struct Checkpoints {
    /// The offset below which the log is known to be on disk.
    pub recovery_point: Offset,
    /// The offset below which records are committed.
    pub high_watermark: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The offset up to which the log has been compacted.
    pub compacted_to: Offset,
}

/// Is told when a partition's high watermark has moved. Called with no lock held.
pub trait Observer: Send + Sync {
    /// The high watermark is `offset` now, or more.
    fn high_watermark(&self, offset: Offset);
    /// The partition's log takes nothing more.
    fn failed(&self);
}

/// How a partition stands in its committer's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Queued {
    No,
    /// Within a bounded time, since no request waits.
    Later,
    /// With the next round.
    Now,
}

/// An event that a request, or a follower's copying, waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// Consumers see more.
    Visible,
    /// There are more records: followers copy them before they are visible.
    Appended,
    /// There is anything to tell this follower, in whose session the partition rests.
    Changed(NodeId),
    /// More of the log is on disk.
    Durable,
    /// A follower's log starts later.
    Deleted,
}

struct State {
    log: Log,
    replica: Replica,
    /// Up to where a copy for another log dir has the log; `None` when there is none, or the log was cut below.
    /// Few partitions have one: the rest keeps room for a pointer only.
    copied_to: Option<Box<Offset>>,
    /// Where DeleteRecords wants the log to start.
    wanted_start: Offset,
    /// Whether it is known what tiered storage holds of the log.
    knows_tiers: bool,
    /// Whether this leader has found records without remote log metadata. Limits the error log to one line.
    has_tier_gap: bool,
    /// The log is empty, and may have to begin after what tiered storage holds.
    awaits_tiers: bool,
    queued: Queued,
    deleted: bool,
    /// Requests that wait for records to be committed.
    commits: Vec<(Awaited, Arc<Signal>)>,
    /// Made once several requests have waited at a time.
    gathering: Option<Box<Gathering>>,
    /// Those that wait for anything new of a kind.
    readers: Vec<(Arc<Signal>, Event)>,
    /// The coordinator's shard that writes here, if any.
    observer: Option<Weak<dyn Observer>>,
}

impl State {
    /// A request may still hold a partition whose topic was deleted. It is refused: the folder is renamed, and a new
    /// topic of the name may stand in its place (R30).
    fn check_exists(&self) -> Result<(), Refusal> {
        if self.deleted {
            return Err(Refusal::new(ErrorCode::UnknownTopicOrPartition, "the topic was deleted"));
        }
        Ok(())
    }

    /// How the partition is to be put into the committer's queue for `how` to hold; `No` when it does, or will
    /// once it has gathered a round.
    fn queue(&mut self, how: Queued) -> Queued {
        if !self.replica.awaits_sync() || self.queued >= how || self.is_gathering() {
            return Queued::No;
        }
        self.queued = how;
        how
    }

    /// Takes those out that wait for an event.
    fn waiting_for(&mut self, event: Event) -> Vec<Arc<Signal>> {
        self.readers.extract_if(.., |(_, of)| *of == event).map(|(signal, _)| signal).collect()
    }

    /// Takes the signals of followers out: of their waiting fetches, and of the sessions in which the partition rests.
    fn followers(&mut self) -> Vec<Arc<Signal>> {
        let is_follower = |(_, of): &mut (Arc<Signal>, Event)| matches!(of, Event::Appended | Event::Changed(_));
        self.readers.extract_if(.., is_follower).map(|(signal, _)| signal).collect()
    }

    /// Tells the log of a moved high watermark. Returns those whom that wakes.
    fn woken(&mut self) -> Vec<Arc<Signal>> {
        let reached = self.replica.high_watermark();
        self.log.on_high_watermark(reached);
        let mut woken = self.waiting_for(Event::Visible);
        let readers = woken.len();
        self.commits.retain(|(awaited, signal)| {
            let waits = awaited.end > reached;
            if !waits {
                woken.push(Arc::clone(signal));
            }
            waits
        });
        // A connection sleeps on its oldest request. Told last, it finds all answers ready and sends them together.
        woken[readers..].reverse();
        woken
    }

    /// Those who are told when the high watermark has moved on from `before`.
    fn moved(&mut self, before: Offset) -> Moved {
        let now = self.replica.high_watermark();
        if now <= before {
            return Moved::default();
        }
        Moved { woken: self.woken(), observer: self.observer.clone().map(|observer| (observer, now)) }
    }

    /// Those who have to look again whether they can still get what they wait for.
    fn all_waiters(&mut self) -> Vec<Arc<Signal>> {
        let mut woken: Vec<Arc<Signal>> = std::mem::take(&mut self.readers).into_iter().map(|(one, _)| one).collect();
        woken.extend(self.commits.drain(..).map(|(_, signal)| signal));
        woken.iter().for_each(|signal| signal.doubt());
        woken
    }

    /// Whether the records are committed.
    ///
    /// # Errors
    /// When they never will be: another leader has written others there, or the partition takes nothing more.
    fn is_committed(&self, awaited: Awaited) -> Result<bool, Refusal> {
        let Awaited { end, epoch } = awaited;
        // A log knows no epoch of records that retention has taken.
        let epoch_there = self.log.epochs().epoch_of(Offset(end.0 - 1)).unwrap_or(epoch);
        if self.replica.leader().1 != epoch && (epoch_there != epoch || end > self.log.log_end()) {
            let why = format!(
                "the leader changed after epoch {epoch}, and the new leader lacks the records before offset {end}"
            );
            return Err(Refusal::new(ErrorCode::NotLeaderOrFollower, why));
        }
        if self.replica.high_watermark() >= end {
            return Ok(true);
        }
        if let Some(error) = self.log.offline() {
            return Err(offline(error));
        }
        self.check_exists()?;
        self.replica.check(LeaderEpoch::NONE)?;
        Ok(false)
    }
}

/// Those who are told of a new high watermark, once no lock is held.
#[derive(Default)]
struct Moved {
    woken: Vec<Arc<Signal>>,
    observer: Option<(Weak<dyn Observer>, Offset)>,
}

impl Moved {
    fn tell(self) {
        wake(self.woken);
        if let Some((observer, high_watermark)) = self.observer
            && let Some(observer) = observer.upgrade()
        {
            observer.high_watermark(high_watermark);
        }
    }
}

fn wake(signals: Vec<Arc<Signal>>) {
    signals.iter().for_each(|signal| signal.tell());
}

fn offline(error: &DiskError) -> Refusal {
    Refusal::new(ErrorCode::KafkaStorageError, format!("the log dir is offline: {error}"))
}

impl Partition {
    pub(crate) fn new(
        tp: TopicPartition,
        home: Arc<Home>,
        log: Log,
        mut replica: Replica,
        config: Arc<TopicConfig>,
        traffic: Arc<TopicTraffic>,
    ) -> Self {
        replica.reconfigure(config.durability == Durability::Fsync, config.min_insync_replicas);
        let state = State {
            log,
            replica,
            copied_to: None,
            wanted_start: Offset::ZERO,
            knows_tiers: false,
            has_tier_gap: false,
            awaits_tiers: false,
            queued: Queued::No,
            deleted: false,
            commits: Vec::new(),
            gathering: None,
            readers: Vec::new(),
            observer: None,
        };
        let is_uncleanable = AtomicBool::new(false);
        Self {
            tp,
            home: ArcSwap::new(home),
            traffic,
            config: ArcSwap::new(config),
            is_uncleanable,
            state: Mutex::new(state),
        }
    }

    /// The log dir that it is in, as an index of the node's.
    pub fn dir(&self) -> usize {
        self.home.load().dir
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        #[cfg(debug_assertions)]
        LOCKED.set(LOCKED.get() + 1);
        self.state.lock()
    }

    fn enqueue(self: &Arc<Self>, how: Queued) {
        match how {
            Queued::No => {}
            Queued::Later => self.home.load().committer.enqueue_later(Arc::clone(self) as Arc<dyn Commit>),
            Queued::Now => self.home.load().committer.enqueue(Arc::clone(self) as Arc<dyn Commit>),
        }
    }

    /// Tells `observer` from now on, instead of whom it told before.
    pub fn observe(&self, observer: Weak<dyn Observer>) {
        self.lock().observer = Some(observer);
    }

    /// Up to where the log is committed.
    pub fn high_watermark(&self) -> Offset {
        self.lock().replica.high_watermark()
    }

    /// The offset that the next record gets.
    pub fn log_end(&self) -> Offset {
        self.lock().log.log_end()
    }

    /// Whether the log holds no record.
    pub fn is_empty(&self) -> bool {
        let state = self.lock();
        state.log.log_start() >= state.log.log_end()
    }

    /// Whether the records are committed.
    ///
    /// # Errors
    /// When they never will be.
    pub fn is_committed(&self, awaited: Awaited) -> Result<bool, Refusal> {
        self.lock().is_committed(awaited)
    }

    /// Takes over what the controller has decided.
    pub fn follow(self: &Arc<Self>, now: Monotonic, decision: &Decision, metrics: &ReplicaMetrics) {
        let mut state = self.lock();
        let (known, before, in_sync) =
            (state.replica.leader(), state.replica.high_watermark(), state.replica.in_sync());
        if !state.replica.follow(now, decision) {
            return;
        }
        let is_elected = state.replica.leads() && state.replica.leader() != known;
        if state.replica.leads() {
            let now_in_sync = state.replica.in_sync();
            metrics.elections.add(u64::from(is_elected));
            if !is_elected {
                metrics.expansions.add(now_in_sync.saturating_sub(in_sync) as u64);
                metrics.shrinks.add(in_sync.saturating_sub(now_in_sync) as u64);
            }
        }
        let mut moved = state.moved(before);
        moved.woken.extend(state.waiting_for(Event::Deleted));
        moved.woken.extend(state.followers());
        if state.replica.leader() != known {
            // Only a leader says where an epoch begins; a follower learns it from the batches.
            if state.replica.leads() {
                state.log.begin_epoch(decision.leader_epoch);
            } else {
                state.log.forget_empty_epoch();
            }
            moved.woken.extend(state.all_waiters());
        }
        // No copier asks for the commit of the last copied records any more.
        let enqueue = if is_elected { state.queue(Queued::Now) } else { Queued::No };
        drop(state);
        self.enqueue(enqueue);
        moved.tell();
    }

    /// Whether it takes no acks=all, because too few replicas are in sync; and the records that its slowest follower
    /// lacks.
    pub fn lag(&self) -> (bool, i64) {
        let state = self.lock();
        (state.replica.check_in_sync().is_err(), state.replica.lag())
    }

    /// Checks that the ISR is large enough for a write with acks=all.
    ///
    /// # Errors
    /// NOT_ENOUGH_REPLICAS.
    pub fn check_min_isr(&self) -> Result<(), Refusal> {
        self.lock().replica.check_in_sync()
    }

    /// How many replicas have to be in sync for acks=all.
    pub fn in_sync_min(&self) -> usize {
        usize::try_from(self.config.load().min_insync_replicas).unwrap_or(1)
    }

    /// Whether this node leads the partition.
    pub fn leads(&self) -> bool {
        self.lock().replica.leads()
    }

    /// The change of the replicas in sync that is due, if this node leads.
    pub fn isr_wish(&self, now: Monotonic, lag_max_ms: i64, image: &MetadataImage) -> Option<IsrWish> {
        let serves = |follower: Follower| image.may_be_in_sync(follower.node, follower.broker_epoch);
        let mut state = self.lock();
        let log_start = state.log.log_start();
        state.replica.on_log_start(log_start);
        state.replica.wish(now, lag_max_ms, serves)
    }

    /// The controller has refused to change the replicas in sync.
    pub fn on_isr_refused(&self, wish: &IsrWish) {
        let mut state = self.lock();
        let before = state.replica.high_watermark();
        state.replica.on_refused(wish.partition_epoch);
        let moved = state.moved(before);
        drop(state);
        moved.tell();
    }

    /// Takes over new settings.
    pub(crate) fn reconfigure(self: &Arc<Self>, config: Arc<TopicConfig>, log: Arc<LogConfig>) {
        let mut state = self.lock();
        // Under `pagecache` a record counts once it is written, so buffered ones have to be.
        if config.durability != Durability::Fsync
            && let Err(error) = state.log.write_out()
        {
            drop(state);
            self.home.load().committer.break_with(&error);
            return self.fail(&error);
        }
        let moved = state.replica.reconfigure(config.durability == Durability::Fsync, config.min_insync_replicas);
        if config.tiers.is_some() && !self.is_tiered() {
            // After a crash, a tiered log trusts its checkpointed start offset, even below its first segment.
            drop(self.home.load().flusher.want_log_starts());
        }
        self.config.store(config);
        state.log.reconfigure(log);
        let woken = if moved { state.woken() } else { Vec::new() };
        let enqueue = state.queue(Queued::Now);
        drop(state);
        self.enqueue(enqueue);
        wake(woken);
    }

    /// Marks the partition as removed, and tells the requests that wait for it. Returns the files that its log had
    /// open, and for how long they are to be kept, in milliseconds.
    pub fn delete(&self) -> (GivenUp, i64) {
        let mut state = self.lock();
        state.deleted = true;
        let (files, delay_ms) = (state.log.give_up(), state.log.config().file_delete_delay_ms);
        let woken = state.all_waiters();
        drop(state);
        wake(woken);
        (files, delay_ms)
    }

    /// Fails the partition with its log dir.
    pub fn fail(&self, error: &DiskError) {
        let mut state = self.lock();
        state.log.fail(error.clone());
        let woken = state.all_waiters();
        let observer = state.observer.clone();
        drop(state);
        wake(woken);
        if let Some(observer) = observer.and_then(|observer| observer.upgrade()) {
            observer.failed();
        }
    }

    /// The leader and its epoch, for clients that asked the wrong node (KIP-951).
    pub fn leader(&self) -> (NodeId, LeaderEpoch) {
        self.lock().replica.leader()
    }

    /// The first offset that can be read.
    pub fn log_start_offset(&self) -> Offset {
        self.lock().log.log_start()
    }

    /// Bytes of the log.
    pub fn size_bytes(&self) -> u64 {
        self.lock().log.size_bytes()
    }

    /// Its row in each checkpoint file. The log start is the one that is wanted, which counts once it is written.
    pub fn checkpoints(&self) -> Checkpoints {
        let state = self.lock();
        Checkpoints {
            recovery_point: state.log.recovery_point(),
            high_watermark: state.replica.high_watermark(),
            log_start: state.log.log_start().max(state.wanted_start),
            compacted_to: state.log.compacted_to(),
        }
    }

    /// Lets descriptors of clean segments go.
    pub fn release_files(&self) {
        self.lock().log.release_files();
    }

    /// The files that must be synced so that recovery need not read what is in the log by now; `closes` readies the log
    /// for a clean start.
    ///
    /// `None` when nothing is to be synced, or the partition is not in the log dir `dir` any more.
    pub(crate) fn flush_ticket(&self, dir: usize, closes: bool) -> Result<Option<FlushTicket>, DiskError> {
        let mut state = self.lock();
        if state.deleted || self.dir() != dir {
            return Ok(None);
        }
        if closes { state.log.close_ticket() } else { state.log.flush_ticket() }
    }

    /// The files of `ticket` are synced.
    pub(crate) fn name_flushed(&self, ticket: &FlushTicket) -> Result<(), DiskError> {
        let mut state = self.lock();
        if state.deleted { Ok(()) } else { state.log.name_flushed(ticket) }
    }

    /// All of `ticket` is on disk.
    pub(crate) fn on_flushed(&self, ticket: &FlushTicket) -> Result<(), DiskError> {
        let mut state = self.lock();
        if state.deleted { Ok(()) } else { state.log.on_flushed(ticket) }
    }

    /// The producers that the log remembers.
    pub fn active_producers(&self) -> Vec<ProducerState> {
        let state = self.lock();
        let producers = state.log.producers().iter().map(|(id, entry)| ProducerState {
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

/// The log's settings out of a topic's.
pub(crate) fn log_config(config: &TopicConfig, producer_id_expiration_ms: i64) -> LogConfig {
    LogConfig {
        segment_bytes: config.segment_bytes,
        // So that no record waits for its cleaning for longer than it may.
        segment_ms: if config.compact {
            config.segment_ms.min(config.max_compaction_lag_ms)
        } else {
            config.segment_ms
        },
        segment_index_bytes: config.segment_index_bytes,
        index_interval_bytes: config.index_interval_bytes,
        // The rest of a tiered topic's retention is up to its leader: see `tiers`.
        retention_ms: config.tiers.map_or(config.retention_ms, |tiers| tiers.local_retention_ms),
        retention_bytes: config.tiers.map_or(config.retention_bytes, |tiers| tiers.local_retention_bytes),
        tiered: config.tiers.is_some(),
        delete: config.delete || config.tiers.is_some(),
        compact: config.compact,
        min_cleanable_millionths: config.min_cleanable_millionths,
        min_compaction_lag_ms: config.min_compaction_lag_ms,
        max_compaction_lag_ms: config.max_compaction_lag_ms,
        delete_retention_ms: config.delete_retention_ms,
        file_delete_delay_ms: config.file_delete_delay_ms,
        producer_id_expiration_ms,
        decompressed_bytes_max: config.decompressed_bytes_max,
        disabled_checks: partition_log::DisabledSafetyChecks::default(),
    }
}

impl Commit for Partition {
    fn ticket(&self, of: &Committer) -> Result<Option<SyncTicket>, DiskError> {
        let mut state = self.lock();
        if !self.is_committed_by(of) {
            return Ok(None);
        }
        state.queued = Queued::No;
        if state.deleted {
            return Ok(None);
        }
        let gives_way = state.replica.is_catching_up();
        Ok(state.log.ticket()?.map(|ticket| SyncTicket { gives_way, ..ticket }))
    }

    fn synced(self: Arc<Self>, ticket: &SyncTicket) {
        let mut state = self.lock();
        let Some(up_to) = state.log.durable_end(ticket) else { return };
        let before = state.replica.high_watermark();
        state.replica.on_durable(up_to);
        let waited = state.commits.len();
        let mut moved = state.moved(before);
        self.gather_next(&mut state, waited);
        moved.woken.extend(state.waiting_for(Event::Durable));
        drop(state);
        moved.tell();
        ticket.drop_behind();
    }

    fn failed(&self, of: &Committer, error: &DiskError) {
        if self.is_committed_by(of) {
            self.fail(error);
        }
    }

    fn reminded(self: Arc<Self>, at: Monotonic) {
        self.end_gathering(at);
    }
}

#[cfg(any(test, feature = "test-support"))]
pub mod testing;
#[cfg(test)]
mod tests;
