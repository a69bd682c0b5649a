//! Moves replicas between the log directories of this node (AlterReplicaLogDirs, KIP-113).
//! 1. The log is copied up to the high watermark into a future log in the destination log directory. As in Kafka, the
//!    future log's directory is named `TOPIC-N.ID-future`.
//! 2. The metadata assigns the replica to the destination log directory.
//! 3. Under the partition's lock, the remaining records are copied and synced. The future log's directory is then
//!    renamed to the partition's name, and the old directory is renamed for deletion.
//!
//! Records are acknowledged from only one directory at a time. A crash during step 3 may leave two complete directories
//! with the partition's name. A marker written during the move identifies this situation, and the directory that the
//! metadata names is then used.
//!
//! If a partition has a `-future` directory but no regular one, its current log must be in a missing log directory.
//! Such a partition is re-created only if it can replicate its data from another node.

use super::PartitionRegistry;
use super::partition::{
    CheckpointOffsets, LogDirMoveError, MAX_BYTES_COPIED_UNDER_LOCK, MoveDestination, Partition,
    append_chunk,
};
use crate::ReplicaManager;
use crate::flush::write_offset_checkpoint;
use crate::keys::{BEFORE_FIRST, partition_key};
use config::keys;
use log_dirs::{DiskWriter, LogDirHandle};
use node_context::{DynamicConfig, quota_window};
use parking_lot::Mutex;
use partition_log::{
    DelayedDeletion, DiskError, Log, LogError, LogOptions, PartitionDirOwner, PartitionDirPath,
    checkpoint_name, read_dir_owner,
};
use quota::Rate;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use types::{ApiError, ErrorCode, MonotonicTime, Offset, TopicIdPartition, TopicPartition, Uuid};

/// The number of bytes copied to a future log at a time.
const CHUNK_BYTES: usize = 1 << 20;
/// How often (ms) a move checks for new records once its future log has caught up.
const POLL_INTERVAL_MS: i64 = 20;
/// How long (ms) to wait for a new log directory assignment to appear in the metadata before resending it to the
/// controller.
const ASSIGNMENT_RETRY_MS: i64 = 5_000;
/// How often (ms) a move that waits for disk space checks for it.
const DISK_FULL_BACKOFF_MS: i64 = 1_000;
/// How long a move waits for the repair of a corrupt batch before it tries again.
const REPAIR_BACKOFF_MS: i64 = 1_000;
/// The maximum number of preferred log directories remembered for partitions that this node does not host yet.
const PREFERRED_MAX: usize = 10_000;
/// The maximum directory name length that file systems support.
const NAME_BYTES_MAX: usize = 255;

/// The directory of a future log that was left on disk by a previous run of this node, or by Kafka.
#[derive(Clone, Debug)]
pub struct LeftoverFutureLog {
    /// The topic and partition.
    pub tp: TopicPartition,
    /// The index of the log directory.
    pub dir: usize,
    /// The directory of the replica.
    pub path: PathBuf,
}

/// A requested move of a replica to another log directory.
struct LogDirMove {
    tp: TopicPartition,
    target_dir: usize,
    future_log: Option<Log>,
    /// The end offset of the future log.
    end: Offset,
    bytes: u64,
    /// When the new assignment was last sent to the controller.
    assignment_sent_at: Option<MonotonicTime>,
    paused_until: MonotonicTime,
}

/// A move that is due for its next step. Its future log is taken out of the [`LogDirMove`] during that step.
struct DueMove {
    key: TopicIdPartition,
    target_dir: usize,
    future_log: Option<Log>,
    assignment_sent_at: Option<MonotonicTime>,
}

/// A future log as reported by DescribeLogDirs.
pub struct FutureLogInfo {
    pub tp: TopicPartition,
    pub bytes: u64,
    /// How many offsets the future log is behind the partition's current log.
    pub lag: i64,
}

/// All replica moves between log directories that are in progress on this node.
#[derive(Default)]
pub(super) struct LogDirMoves {
    pending: Mutex<BTreeMap<TopicIdPartition, LogDirMove>>,
    /// The partition whose move was advanced most recently. Used to advance the moves in round-robin order.
    last_stepped_partition: Mutex<Option<TopicIdPartition>>,
    /// The recent combined copy rate of all moves.
    copy_rate: Mutex<Rate>,
    pub(super) leftover_future_logs: Mutex<Vec<LeftoverFutureLog>>,
    /// The partitions that are being moved, each with its destination log directory and checkpoint offsets. The
    /// destination's checkpoint files must list a partition before its move completes.
    pub(super) incoming_partitions: Mutex<BTreeMap<TopicPartition, (usize, CheckpointOffsets)>>,
    preferred: Mutex<BTreeMap<TopicPartition, usize>>,
}

impl LogDirMoves {
    pub(super) fn new(leftovers: Vec<LeftoverFutureLog>) -> LogDirMoves {
        LogDirMoves {
            leftover_future_logs: Mutex::new(leftovers),
            ..LogDirMoves::default()
        }
    }

    /// Takes the log directory that was requested for a partition before this node hosted it.
    pub(super) fn take_preferred_dir(&self, tp: &TopicPartition) -> Option<usize> {
        self.preferred.lock().remove(tp)
    }

    /// Returns whether the moves together exceed the current `replica.alter.log.dirs.io.max.bytes.per.second`.
    fn is_throttled(&self, manager: &ReplicaManager, now: MonotonicTime) -> bool {
        if self.pending.lock().is_empty() {
            return false;
        }

        let limit = DynamicConfig::new(&manager.context.config, &manager.context.image())
            .log_dir_move_bytes_per_second();
        let window = throttle_window(&manager.context.config);
        let delay = self
            .copy_rate
            .lock()
            .throttle_time(now, window, limit as f64);
        !delay.is_zero()
    }

    /// Returns the next replica move that is due, in round-robin order, and transfers ownership of its future log to
    /// the caller.
    fn take_next_due_move(&self, now: MonotonicTime) -> Option<DueMove> {
        let mut pending = self.pending.lock();
        let mut last_stepped = self.last_stepped_partition.lock();

        let last_key = last_stepped.unwrap_or(BEFORE_FIRST);
        let later = pending.range((Bound::Excluded(last_key), Bound::Unbounded));
        let earlier = pending.range(..=last_key);
        let (&key, _) = later
            .chain(earlier)
            .find(|(_, pending_move)| pending_move.paused_until <= now)?;
        *last_stepped = Some(key);

        let pending_move = pending.get_mut(&key)?;
        Some(DueMove {
            key,
            target_dir: pending_move.target_dir,
            future_log: pending_move.future_log.take(),
            assignment_sent_at: pending_move.assignment_sent_at,
        })
    }

    /// Gives a move its future log back without a step, and pauses it. Discards that log if the move has been canceled
    /// or replaced.
    fn postpone(&self, due: DueMove, until: MonotonicTime) {
        let mut pending = self.pending.lock();

        if let Some(pending_move) = pending.get_mut(&due.key)
            && pending_move.target_dir == due.target_dir
        {
            pending_move.future_log = due.future_log;
            pending_move.paused_until = until;
        } else if let Some(copy) = due.future_log {
            discard_future_log(copy);
        }
    }

    /// Stores the result of a step that started at `now`. Discards its future log if the move has been canceled or
    /// replaced.
    fn save_progress(
        &self,
        key: TopicIdPartition,
        target_dir: usize,
        progress: UnfinishedMove,
        now: MonotonicTime,
    ) {
        let mut pending = self.pending.lock();

        if let Some(pending_move) = pending.get_mut(&key)
            && pending_move.target_dir == target_dir
        {
            pending_move.end = progress.future_log.log_end();
            pending_move.bytes = progress.future_log.size_bytes();
            pending_move.assignment_sent_at = progress.assignment_sent_at;
            pending_move.paused_until = now.plus_millis(progress.pause_ms);
            pending_move.future_log = Some(progress.future_log);
        } else {
            discard_future_log(progress.future_log);
        }
    }

    /// Ends a move and deletes its future log.
    fn abandon(&self, due: DueMove) {
        self.remove_move(due.key, due.target_dir);
        if let Some(copy) = due.future_log {
            discard_future_log(copy);
        }
    }

    /// Removes the partition's pending move if its destination is log directory `to`. A newer move to another directory
    /// is kept. Returns false if the partition has no pending move, which means that the move was canceled.
    fn remove_move(&self, key: TopicIdPartition, to: usize) -> bool {
        let mut pending = self.pending.lock();
        let Some(pending_move) = pending.get(&key) else {
            return false;
        };

        if pending_move.target_dir == to {
            pending.remove(&key);
        }
        true
    }
}

impl PartitionRegistry {
    /// Starts moving a partition to another log directory, replacing any previous move.
    /// Cancels the previous move instead if the partition is already in `target_dir`.
    pub fn request_move(&self, key: TopicIdPartition, partition: &Partition, target_dir: usize) {
        let mut pending = self.log_dir_moves.pending.lock();
        if let Some(pending_move) = pending.get(&key)
            && pending_move.target_dir == target_dir
        {
            return;
        }

        let abandoned = if partition.log_dir_index() == target_dir {
            pending.remove(&key)
        } else {
            let new_move = LogDirMove {
                tp: partition.tp.clone(),
                target_dir,
                future_log: None,
                end: Offset::ZERO,
                bytes: 0,
                assignment_sent_at: None,
                paused_until: MonotonicTime(0),
            };
            pending.insert(key, new_move)
        };
        drop(pending);

        let Some(abandoned) = abandoned else {
            return;
        };

        // The metadata may already name the destination of the abandoned move, and the replica would then be treated as
        // lost if the destination failed.
        if abandoned.assignment_sent_at.is_some() {
            self.report_current_dir(key, partition);
        }
        if let Some(copy) = abandoned.future_log {
            discard_future_log(copy);
        }
    }

    /// Records the log directory in which to create a partition once it is assigned to this node.
    pub fn set_preferred_dir(&self, tp: TopicPartition, dir: usize) {
        let mut preferred = self.log_dir_moves.preferred.lock();
        if preferred.len() < PREFERRED_MAX {
            preferred.insert(tp, dir);
        }
    }

    /// Returns whether the partition has a future log, which implies that its current log exists in some other log
    /// directory.
    /// A future log without a topic ID is ignored. Its creation was interrupted before the move was recorded in the
    /// metadata, and it may belong to an earlier topic with the same name.
    pub(super) fn has_future(&self, tp: &TopicPartition, id: Uuid) -> bool {
        let leftovers = self.log_dir_moves.leftover_future_logs.lock();

        for leftover in leftovers.iter().filter(|leftover| leftover.tp == *tp) {
            let disk = self.dirs[leftover.dir].dir.disk();
            match read_dir_owner(disk.as_ref(), &leftover.path, id) {
                Ok(PartitionDirOwner::Expected) | Err(_) => return true,
                Ok(PartitionDirOwner::OtherTopic(_) | PartitionDirOwner::Unassigned) => {}
            }
        }

        false
    }

    /// Returns whether the partition is being moved to another log directory.
    pub(crate) fn is_moving(&self, tp: &TopicPartition) -> bool {
        self.log_dir_moves
            .pending
            .lock()
            .values()
            .any(|pending_move| pending_move.tp == *tp)
    }

    /// Returns whether any partition is being moved to another log directory.
    pub fn has_pending_moves(&self) -> bool {
        !self.log_dir_moves.pending.lock().is_empty()
    }

    /// Returns the future logs in a log directory.
    pub fn future_logs_in(&self, dir: usize) -> Vec<FutureLogInfo> {
        let mut future_logs = Vec::new();
        for (key, pending_move) in self.log_dir_moves.pending.lock().iter() {
            if pending_move.target_dir != dir {
                continue;
            }

            let log_end = match self.get_by_key(*key) {
                Some(partition) => partition.log_end(),
                None => pending_move.end,
            };
            future_logs.push(FutureLogInfo {
                tp: pending_move.tp.clone(),
                bytes: pending_move.bytes,
                lag: (log_end.0 - pending_move.end.0).max(0),
            });
        }

        future_logs
    }

    /// Advances one of the pending replica moves, by copying one chunk of its log or by completing the move. Returns
    /// false if there is currently nothing to do.
    pub fn run_move_step(&self, manager: &ReplicaManager) -> bool {
        self.restart_interrupted_moves(manager);

        let now = manager.context.clock.monotonic();
        if self.log_dir_moves.is_throttled(manager, now) {
            return false;
        }
        let Some(due) = self.log_dir_moves.take_next_due_move(now) else {
            return false;
        };

        self.advance_move(manager, due, now);
        true
    }

    /// Runs the next step of a move. Abandons the move if its partition or one of its log directories is gone, and
    /// postpones it while the destination lacks space.
    fn advance_move(&self, manager: &ReplicaManager, due: DueMove, now: MonotonicTime) {
        let key = due.key;
        let Some(partition) = self.get_by_key(key) else {
            self.log_dir_moves.abandon(due);
            return;
        };

        let destination = &self.dirs[due.target_dir];
        if destination.is_offline() {
            self.log_dir_moves.abandon(due);
            self.report_current_dir(key, &partition);
            return;
        }

        let source_dir = partition.log_dir_index();
        if self.dirs[source_dir].is_offline() {
            // The source log directory has failed, so abandon the move but keep the future log's directory. If the node
            // restarts without the failed log directory, the future log shows that the partition had data, and prevents
            // it from being re-created empty.
            self.log_dir_moves.remove_move(key, due.target_dir);
            self.report_current_dir(key, &partition);
            return;
        }

        // Continue only while all of the remaining log fits. A move that cannot finish would otherwise take the space
        // of the destination's producers.
        let copied_bytes = due.future_log.as_ref().map_or(0, Log::size_bytes);
        let needed_bytes = partition.size_bytes().saturating_sub(copied_bytes);
        if !destination
            .space_budget
            .has_space(DiskWriter::LogDirMove, needed_bytes)
        {
            self.log_dir_moves
                .postpone(due, now.plus_millis(DISK_FULL_BACKOFF_MS));
            return;
        }

        let step = LogDirMoveStep {
            manager,
            partitions: self,
            partition,
            key,
            target_dir: due.target_dir,
            assignment_sent_at: due.assignment_sent_at,
        };
        self.run_and_record_step(&step, due.future_log, source_dir, now);
    }

    /// Runs `step`, and updates or removes its pending move according to the result.
    fn run_and_record_step(
        &self,
        step: &LogDirMoveStep<'_>,
        future_log: Option<Log>,
        source_dir: usize,
        now: MonotonicTime,
    ) {
        let moves = &self.log_dir_moves;

        match step.run(future_log) {
            Ok(Some(progress)) => moves.save_progress(step.key, step.target_dir, progress, now),
            Ok(None) => {
                let was_pending = moves.remove_move(step.key, step.target_dir);
                if !was_pending {
                    // The move completed after it had been canceled. Move the partition back to its original log
                    // directory.
                    self.request_move(step.key, &step.partition, source_dir);
                }
            }
            Err(error) => {
                let partition = &step.partition.tp;
                tracing::error!(%partition, %error, "failed to copy the replica; it stays in its current log dir");

                moves.remove_move(step.key, step.target_dir);
                if let LogError::Disk(error) = &error {
                    self.dirs[step.target_dir].report_failure(error);
                }
            }
        }
    }

    /// Restarts the moves that a shutdown or crash interrupted. Each move copies the log again from the beginning,
    /// because its old future log may have missed a truncation.
    fn restart_interrupted_moves(&self, manager: &ReplicaManager) {
        if self.log_dir_moves.leftover_future_logs.lock().is_empty() {
            return;
        }

        let image = manager.context.image();
        let interrupted: Vec<LeftoverFutureLog> = self
            .log_dir_moves
            .leftover_future_logs
            .lock()
            .extract_if(.., |leftover| {
                self.find_by_name(&image, &leftover.tp).is_some()
            })
            .collect();

        for leftover in interrupted {
            let Some((key, partition)) = self.find_by_name(&image, &leftover.tp) else {
                continue;
            };

            let disk = self.dirs[leftover.dir].dir.disk();
            let owner = read_dir_owner(disk.as_ref(), &leftover.path, key.topic_id);
            if let Err(error) = disk.remove_dir_all(&leftover.path) {
                tracing::warn!(path = %leftover.path.display(), %error, "failed to delete a future replica's log");
            }

            // A future log of an earlier topic with the same name says nothing about where this replica belongs.
            if matches!(owner, Ok(PartitionDirOwner::Expected)) {
                self.request_move(key, &partition, leftover.dir);
            }
        }
    }

    /// Returns the open partition that has the name `tp` in `image`, and its key.
    fn find_by_name(
        &self,
        image: &metadata::MetadataImage,
        tp: &TopicPartition,
    ) -> Option<(TopicIdPartition, Arc<Partition>)> {
        let topic = image.topics().by_name(&tp.topic)?;
        let key = partition_key(topic.id(), tp.partition.0);
        Some((key, self.get_by_key(key)?))
    }
}

fn discard_future_log(copy: Log) {
    let dir = copy.partition_dir().path();
    if let Err(error) = copy.discard() {
        tracing::warn!(dir = %dir.display(), %error, "failed to delete a future replica's log");
    }
}

/// A single step of moving a replica to another log directory.
struct LogDirMoveStep<'a> {
    manager: &'a ReplicaManager,
    partitions: &'a PartitionRegistry,
    partition: Arc<Partition>,
    key: TopicIdPartition,
    target_dir: usize,
    assignment_sent_at: Option<MonotonicTime>,
}

/// The state with which a replica move continues.
struct UnfinishedMove {
    future_log: Log,
    /// The delay before the next step.
    pause_ms: i64,
    /// When the new assignment was last sent to the controller.
    assignment_sent_at: Option<MonotonicTime>,
}

/// The reason why the logs were not swapped, and the future log.
type SwapFailure = (LogDirMoveError, Box<Log>);

impl LogDirMoveStep<'_> {
    /// Copies the next chunk to the future log `copy`, which is created if necessary. Completes the move once that log
    /// has caught up and the metadata names its log directory. Returns `None` if the move is complete.
    fn run(&self, copy: Option<Log>) -> Result<Option<UnfinishedMove>, LogError> {
        let wall = self.manager.context.clock.wall_time();
        let now = self.manager.context.clock.monotonic();

        let from = copy.as_ref().map(Log::log_end);
        let chunk = match self.partition.read_for_future_log(from, CHUNK_BYTES) {
            Ok(chunk) => chunk,
            Err(error) if error.code == ErrorCode::CorruptMessage => {
                return self.await_repair(copy).map(Some);
            }
            // The source log was truncated or deleted. The next iteration restarts the move or ends it.
            Err(_) => return self.restart(copy).map(Some),
        };

        let mut copy = match copy {
            Some(copy) => copy,
            None => self.create_future_log(chunk.base_offset)?,
        };

        if !chunk.bytes.is_empty() {
            if let Err(error) = append_chunk(&mut copy, wall, &chunk) {
                return self.on_append_failed(copy, &error).map(Some);
            }
            self.record_copied_bytes(now, chunk.bytes.len());

            // The future log can never fully catch up with a log that is being written. Continue to the final step only
            // when the remaining data is small enough to copy while writes are blocked.
            if !chunk.is_last || chunk.bytes.len() >= MAX_BYTES_COPIED_UNDER_LOCK {
                return Ok(Some(self.continue_after(0, copy)));
            }
        }

        if self.is_assigned() {
            return self.finish(copy);
        }
        Ok(Some(self.await_assignment(copy, now)))
    }

    /// Handles a chunk that the future log `copy` has rejected. Fails if its disk has failed. Otherwise the chunk is
    /// corrupt, and the move waits for its repair.
    fn on_append_failed(&self, copy: Log, error: &ApiError) -> Result<UnfinishedMove, LogError> {
        if let Some(failure) = copy.offline_error() {
            return Err(failure.clone().into());
        }

        tracing::warn!(partition = %self.partition.tp, %error, "cannot move the replica until a corrupt batch is repaired");
        self.partition.on_corrupt_chunk(copy.log_end());
        Ok(self.continue_after(REPAIR_BACKOFF_MS, copy))
    }

    fn continue_after(&self, pause_ms: i64, future_log: Log) -> UnfinishedMove {
        UnfinishedMove {
            future_log,
            pause_ms,
            assignment_sent_at: self.assignment_sent_at,
        }
    }

    /// Pauses the move because the next batch of the source log is damaged.
    fn await_repair(&self, copy: Option<Log>) -> Result<UnfinishedMove, LogError> {
        tracing::warn!(partition = %self.partition.tp, "cannot move the replica until its damage is repaired");

        let copy = match copy {
            Some(copy) => copy,
            None => self.create_future_log(self.partition.restart_future_log())?,
        };
        Ok(self.continue_after(REPAIR_BACKOFF_MS, copy))
    }

    /// Starts the move over with an empty future log, and deletes the previous one.
    fn restart(&self, stale_copy: Option<Log>) -> Result<UnfinishedMove, LogError> {
        let future_log = self.create_future_log(self.partition.restart_future_log())?;
        if let Some(stale_copy) = stale_copy {
            discard_future_log(stale_copy);
        }

        Ok(UnfinishedMove {
            future_log,
            pause_ms: POLL_INTERVAL_MS,
            assignment_sent_at: None,
        })
    }

    /// Pauses the move until the metadata names the destination. Sends the assignment unless it was sent recently.
    fn await_assignment(&self, copy: Log, now: MonotonicTime) -> UnfinishedMove {
        let mut progress = self.continue_after(POLL_INTERVAL_MS, copy);

        let is_due = self
            .assignment_sent_at
            .is_none_or(|sent_at| sent_at.plus_millis(ASSIGNMENT_RETRY_MS) <= now);
        if is_due {
            self.queue_dir_assignment(self.target_dir);
            progress.assignment_sent_at = Some(now);
        }

        progress
    }

    /// Counts copied bytes against the destination's free space and the throttle.
    fn record_copied_bytes(&self, now: MonotonicTime, bytes: usize) {
        self.target_dir_handle()
            .space_budget
            .record_write(bytes as u64);

        let window = throttle_window(&self.manager.context.config);
        self.partitions
            .log_dir_moves
            .copy_rate
            .lock()
            .record(now, window, bytes as f64);
    }

    fn target_dir_handle(&self) -> &LogDirHandle {
        &self.partitions.dirs[self.target_dir]
    }

    /// Creates the future log, starting at `from`.
    fn create_future_log(&self, from: Offset) -> Result<Log, LogError> {
        let handle = self.target_dir_handle();
        let tp = &self.partition.tp;
        let name = future_name(tp, Uuid::random(&mut self.partitions.rng.lock()));
        let (config, _) = self.partition.future_log_params();

        let options = LogOptions {
            partition_dir: handle.dir.subdir(&name),
            config,
            recovery_point: from,
            synced_offset: Offset::ZERO,
            log_start: from,
            first_dirty_offset: Offset::ZERO,
            had_clean_shutdown: false,
        };
        let mut copy = Log::create(Arc::clone(handle.dir.disk()), options)?;
        copy.write_topic_id(self.key.topic_id)?;
        copy.inherit_producers(self.partition.producer_states_before(from));

        // The directory and its topic ID must be on disk before the metadata says that the replica is here. Otherwise a
        // restart without the old log directory would find nothing and create an empty log.
        copy.flush()?;
        handle.dir.sync_names()?;

        tracing::info!(partition = %tp, target_dir = %handle.dir.path().display(), "moving the replica to another log dir");
        Ok(copy)
    }

    fn directory_id(&self, dir: usize) -> Option<Uuid> {
        self.partitions.dirs[dir].dir.meta().directory_id
    }

    /// Returns whether the metadata assigns the replica to the destination log directory.
    fn is_assigned(&self) -> bool {
        let image = self.manager.context.quorum.borrow_image();
        let topic = image.topics().by_id(self.key.topic_id);
        let Some(registration) = topic.and_then(|topic| topic.partition(self.key.partition.0))
        else {
            return false;
        };

        let assigned = registration.directory_of(self.partitions.node);
        self.directory_id(self.target_dir) == Some(assigned)
    }

    fn queue_dir_assignment(&self, dir: usize) {
        let Some(directory) = self.directory_id(dir) else {
            return;
        };
        self.partitions.assignments.add(self.key, directory);
    }

    /// Replaces the partition's current log with the future log `copy`. If the swap cannot be done yet, returns the
    /// state with which the move continues.
    fn finish(&self, mut copy: Log) -> Result<Option<UnfinishedMove>, LogError> {
        let tp = &self.partition.tp;
        let handle = self.target_dir_handle();

        // Sync most of the copy now, so that little is left to sync under the partition's lock.
        copy.flush()?;
        let (config, log_start) = self.partition.future_log_params();

        // Clear any state that an earlier partition with the same name left in the destination log directory, so that
        // it is not applied to this partition.
        handle.purge_stale_checkpoints(tp)?;
        handle.invalidate_wal(tp, self.key.topic_id)?;

        let checkpoints = self.checkpoints_after_swap(&copy, &config, log_start);

        // The destination's checkpoint files must list the partition before the swap.
        let incoming = &self.partitions.log_dir_moves.incoming_partitions;
        incoming
            .lock()
            .insert(tp.clone(), (self.target_dir, checkpoints));
        let swapped = self.checkpoint_and_swap(copy, log_start);
        incoming.lock().remove(tp);

        match swapped? {
            Ok(()) => {
                // DeleteRecords may have changed the log start offset in the meantime.
                drop(handle.flusher.request_log_start_checkpoint());
                Ok(None)
            }
            Err((reason, copy)) => self.on_swap_failed(reason, *copy).map(Some),
        }
    }

    /// Returns the offsets that the destination's checkpoint files must have once `copy` is the partition's log.
    fn checkpoints_after_swap(
        &self,
        copy: &Log,
        config: &partition_log::LogConfig,
        log_start: Offset,
    ) -> CheckpointOffsets {
        let mut checkpoints = CheckpointOffsets {
            recovery_point: copy.recovery_point(),
            synced_offset: copy.synced_offset(),
            log_start,
            ..self.partition.checkpoints()
        };

        if config.is_compacted {
            // The copy may hold records that compaction has since removed from the current log.
            checkpoints.cleaner_offset = Offset::ZERO;
        }
        checkpoints
    }

    /// Writes the destination's checkpoints and the move marker, and then tries to swap the logs.
    fn checkpoint_and_swap(
        &self,
        copy: Log,
        log_start: Offset,
    ) -> Result<Result<(), SwapFailure>, DiskError> {
        for name in [
            checkpoint_name::LOG_START,
            checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE,
        ] {
            write_offset_checkpoint(self.manager, self.target_dir, name)?;
        }
        copy.write_move_marker()?;

        Ok(self.swap_logs(copy, log_start))
    }

    /// Decides how the move continues after the logs could not be swapped.
    fn on_swap_failed(
        &self,
        reason: LogDirMoveError,
        copy: Log,
    ) -> Result<UnfinishedMove, LogError> {
        self.target_dir_handle()
            .mark_partition_removed(&self.partition.tp);

        match reason {
            LogDirMoveError::NotCaughtUp => Ok(self.continue_after(0, copy)),
            LogDirMoveError::StaleFutureLog => self.restart(Some(copy)),
            LogDirMoveError::Failed(error) => {
                self.queue_dir_assignment(self.partition.log_dir_index());
                Err(error.into())
            }
        }
    }

    /// Makes the future log `copy` the partition's log, and schedules the deletion of the old one.
    fn swap_logs(&self, copy: Log, log_start: Offset) -> Result<(), SwapFailure> {
        let tp = &self.partition.tp;
        let handle = self.target_dir_handle();
        let source_dir = self.partition.log_dir_index();
        let source = &self.partitions.dirs[source_dir];
        let unique = Uuid::random(&mut self.partitions.rng.lock());

        // The partition calls this under its lock, once the copy is complete and synced.
        let mut retired_path = None;
        let exchange = |copy: &Log| {
            let directory = self.rename_future_dir(copy)?;
            // From this point on, the copy in the destination is the partition's log, even if renaming the old
            // directory fails.
            match retire_dir(source, tp, unique) {
                Ok(path) => retired_path = Some(path),
                Err(error) => source.report_failure(&error),
            }
            Ok(directory)
        };

        let destination = MoveDestination {
            context: Arc::clone(&self.partitions.dir_contexts[self.target_dir]),
            handle,
            topic_id: self.key.topic_id,
            log_start,
        };
        let wall = self.manager.context.clock.wall_time();
        let (files, delay_ms) =
            self.partition
                .swap_in_future_log(destination, copy, wall, exchange)?;

        self.partitions.add_to_dir_count(source_dir, -1);
        self.partitions.add_to_dir_count(self.target_dir, 1);
        source.mark_partition_removed(tp);

        if let Some(path) = retired_path {
            let reason = partition_log::RemovalReason::MovedToOtherLogDir;
            source
                .deletions
                .add(DelayedDeletion::for_dir(path, files, delay_ms, reason));
            self.remove_move_marker();
        }

        tracing::info!(partition = %tp, dir = %handle.dir.path().display(), "moved the replica to a new log dir");
        Ok(())
    }

    /// Durably gives the future log's directory the partition's name, and returns its new path.
    fn rename_future_dir(&self, copy: &Log) -> Result<PartitionDirPath, DiskError> {
        let log_dir = &self.target_dir_handle().dir;
        let future_path = copy.partition_dir().path();
        let directory = log_dir.partition_dir(&self.partition.tp);

        log_dir
            .disk()
            .rename(&future_path, &directory.path())
            .map_err(DiskError::context("rename", &future_path))?;
        log_dir.sync_names()?;

        Ok(directory)
    }

    fn remove_move_marker(&self) {
        let tp = &self.partition.tp;
        let log_dir = &self.target_dir_handle().dir;
        let path = log_dir.partition_dir(tp).path();

        if let Err(error) = partition_log::remove_move_marker(log_dir.disk().as_ref(), &path) {
            tracing::warn!(partition = %tp, %error, "failed to delete the replica move marker");
        }
    }
}

/// Durably renames a partition's directory for deletion, and returns its new path.
fn retire_dir(
    handle: &LogDirHandle,
    tp: &TopicPartition,
    unique: Uuid,
) -> Result<PathBuf, DiskError> {
    let path = handle.dir.rename_with_suffix(tp, unique, "delete")?;
    handle.dir.sync_names()?;
    Ok(path)
}

/// Returns the name of a future log's directory, in Kafka's format.
fn future_name(tp: &TopicPartition, unique: Uuid) -> String {
    format!("{tp}.{:032x}-future", unique.0)
}

/// Returns whether the name of the future log's directory fits the file system's limit.
pub fn future_dir_name_fits(tp: &TopicPartition) -> bool {
    future_name(tp, Uuid::ZERO).len() <= NAME_BYTES_MAX
}

/// How long the replica mover thread sleeps when idle.
pub const IDLE_SLEEP: Duration = Duration::from_millis(100);

/// Returns the window in which the combined rate of all moves is measured.
fn throttle_window(config: &config::NodeConfig) -> quota::RateWindow {
    quota_window(
        config,
        keys::ALTER_LOG_DIRS_REPLICATION_QUOTA_WINDOW_NUM,
        keys::ALTER_LOG_DIRS_REPLICATION_QUOTA_WINDOW_SIZE_SECONDS,
    )
}

#[cfg(test)]
mod tests {
    use super::LogDirMove;
    use super::{LogDirMoves, partition_key};
    use types::{MonotonicTime, Offset, TopicPartition, Uuid};

    #[test]
    fn finishing_old_log_dir_move_does_not_cancel_newer_move() {
        let (moves, key) = (LogDirMoves::default(), partition_key(Uuid(1), 0));
        let target_dir = |target_dir: usize| {
            let (tp, paused_until) = (TopicPartition::new("t", 0), MonotonicTime(0));
            LogDirMove {
                tp,
                target_dir,
                future_log: None,
                end: Offset::ZERO,
                bytes: 0,
                assignment_sent_at: None,
                paused_until,
            }
        };
        moves.pending.lock().insert(key, target_dir(1));
        assert!(moves.remove_move(key, 1) && moves.take_next_due_move(MonotonicTime(0)).is_none());
        moves.pending.lock().insert(key, target_dir(2));
        assert!(moves.remove_move(key, 1));
        assert_eq!(
            moves
                .take_next_due_move(MonotonicTime(0))
                .map(|due| due.target_dir),
            Some(2)
        );
        moves.pending.lock().clear();
        assert!(
            !moves.remove_move(key, 1),
            "ending a canceled move should return false"
        );
    }
}
