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
    CheckpointOffsets, LogDirMoveError, MAX_BYTES_COPIED_UNDER_LOCK, Partition, append_chunk,
};
use crate::ReplicaManager;
use crate::flush::write_offset_checkpoint;
use log_dirs::{DiskWriter, LogDirHandle};
use node_context::{DynamicConfig, quota_window};
use parking_lot::Mutex;
use partition_log::{
    DelayedDeletion, DiskError, Log, LogError, LogOptions, PartitionDirOwner, checkpoint_name,
    read_dir_owner,
};
use quota::Rate;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use types::{MonotonicTime, Offset, TopicPartition, Uuid};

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
/// The prefix of the quota window configs used to measure the combined rate of all moves.
const WINDOW_PREFIX: &str = "alter.log.dirs.replication.";
/// The maximum number of preferred log directories remembered for partitions that this node does not host yet.
const PREFERRED_MAX: usize = 10_000;
/// The maximum directory name length that file systems support.
const NAME_BYTES_MAX: usize = 255;

type PartitionKey = (Uuid, i32);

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
    pending: Mutex<BTreeMap<PartitionKey, LogDirMove>>,
    /// The partition whose move was advanced most recently. Used to advance the moves in round-robin order.
    last_stepped_partition: Mutex<PartitionKey>,
    /// The recent combined copy rate of all moves.
    copy_rate: Mutex<Rate>,
    pub(super) leftover_future_logs: Mutex<Vec<LeftoverFutureLog>>,
    /// The partitions that are being moved, each with its destination log directory and checkpoint offsets. The
    /// destination's checkpoint files must list a partition before its move completes.
    pub(super) incoming_partitions: Mutex<BTreeMap<TopicPartition, (usize, CheckpointOffsets)>>,
    preferred: Mutex<BTreeMap<TopicPartition, usize>>,
}

impl LogDirMoves {
    pub(super) fn new(left: Vec<LeftoverFutureLog>) -> LogDirMoves {
        LogDirMoves {
            leftover_future_logs: Mutex::new(left),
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
        !self
            .copy_rate
            .lock()
            .throttle_time(
                now,
                quota_window(&manager.context.config, WINDOW_PREFIX),
                limit as f64,
            )
            .is_zero()
    }

    /// Returns the next replica move that is due, in round-robin order, and transfers ownership of its future log to
    /// the caller.
    fn take_next_due_move(
        &self,
        now: MonotonicTime,
    ) -> Option<(PartitionKey, usize, Option<Log>, Option<MonotonicTime>)> {
        let (mut pending, mut last) = (self.pending.lock(), self.last_stepped_partition.lock());
        let is_due = |(_, one): &(&PartitionKey, &LogDirMove)| one.paused_until <= now;
        let after = pending
            .range((Bound::Excluded(*last), Bound::Unbounded))
            .find(is_due);
        let key = after
            .or_else(|| pending.iter().find(is_due))
            .map(|(key, _)| *key)?;
        *last = key;
        let one = pending.get_mut(&key)?;
        Some((
            key,
            one.target_dir,
            one.future_log.take(),
            one.assignment_sent_at,
        ))
    }

    /// Removes the partition's pending move if its destination is log directory `to`. A newer move to another directory
    /// is kept. Returns false if the partition has no pending move, which means that the move was canceled.
    fn remove_move(&self, key: PartitionKey, to: usize) -> bool {
        let mut pending = self.pending.lock();
        let is_known = pending.contains_key(&key);
        if pending.get(&key).is_some_and(|one| one.target_dir == to) {
            pending.remove(&key);
        }
        is_known
    }
}

impl PartitionRegistry {
    /// Starts moving a partition to another log directory, replacing any previous move.
    pub fn request_move(&self, key: PartitionKey, partition: &Partition, target_dir: usize) {
        let mut pending = self.log_dir_moves.pending.lock();
        if pending
            .get(&key)
            .is_some_and(|known| known.target_dir == target_dir)
        {
            return;
        }
        let before = if partition.log_dir_index() == target_dir {
            pending.remove(&key)
        } else {
            let (tp, end, paused_until) = (partition.tp.clone(), Offset::ZERO, MonotonicTime(0));
            pending.insert(
                key,
                LogDirMove {
                    tp,
                    target_dir,
                    future_log: None,
                    end,
                    bytes: 0,
                    assignment_sent_at: None,
                    paused_until,
                },
            )
        };
        drop(pending);
        // The metadata may already name the destination of the abandoned move, and the replica would then be treated as
        // lost if the destination failed.
        if before
            .as_ref()
            .is_some_and(|before| before.assignment_sent_at.is_some())
        {
            self.report_current_dir(key, partition);
        }
        if let Some(copy) = before.and_then(|before| before.future_log) {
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
        let is_its = |left: &LeftoverFutureLog| {
            let disk = self.dirs[left.dir].dir.disk();
            left.tp == *tp
                && !matches!(
                    read_dir_owner(disk.as_ref(), &left.path, id),
                    Ok(PartitionDirOwner::OtherTopic(_) | PartitionDirOwner::Unassigned)
                )
        };
        self.log_dir_moves
            .leftover_future_logs
            .lock()
            .iter()
            .any(is_its)
    }

    /// Returns whether the partition is being moved to another log directory.
    pub(crate) fn is_moving(&self, tp: &TopicPartition) -> bool {
        self.log_dir_moves
            .pending
            .lock()
            .values()
            .any(|one| one.tp == *tp)
    }

    /// Returns whether any partition is being moved to another log directory.
    pub fn has_pending_moves(&self) -> bool {
        !self.log_dir_moves.pending.lock().is_empty()
    }

    /// Returns the future logs in a log directory.
    pub fn future_logs_in(&self, dir: usize) -> Vec<FutureLogInfo> {
        let pending = self.log_dir_moves.pending.lock();
        let incoming = pending.iter().filter(|(_, one)| one.target_dir == dir);
        let futures = incoming.map(|((id, index), one)| {
            let log_end = self
                .get(*id, *index)
                .map_or(one.end, |partition| partition.log_end());
            FutureLogInfo {
                tp: one.tp.clone(),
                bytes: one.bytes,
                lag: (log_end.0 - one.end.0).max(0),
            }
        });
        futures.collect()
    }

    /// Advances one of the pending replica moves, by copying one chunk of its log or by completing the move. Returns
    /// false if there is currently nothing to do.
    pub fn run_move_step(&self, manager: &ReplicaManager) -> bool {
        self.restart_interrupted_moves(manager);
        let now = manager.context.clock.monotonic();
        if self.log_dir_moves.is_throttled(manager, now) {
            return false;
        }
        let Some((key, target_dir, copy, assignment_sent_at)) =
            self.log_dir_moves.take_next_due_move(now)
        else {
            return false;
        };
        let partition = self.get(key.0, key.1);
        let Some(partition) = partition
            .as_ref()
            .filter(|_| !self.dirs[target_dir].is_offline())
            .map(Arc::clone)
        else {
            self.log_dir_moves.remove_move(key, target_dir);
            copy.into_iter().for_each(discard_future_log);
            partition
                .iter()
                .for_each(|partition| self.report_current_dir(key, partition));
            return true;
        };
        let from = partition.log_dir_index();
        if self.dirs[from].is_offline() {
            // The source log directory has failed, so abandon the move but keep the future log's directory. If the node
            // restarts without the failed log directory, the future log shows that the partition had data, and prevents
            // it from being re-created empty.
            self.log_dir_moves.remove_move(key, target_dir);
            self.report_current_dir(key, &partition);
            return true;
        }
        // Continue only while all of the remaining log fits. A move that cannot finish would otherwise take the space
        // of the destination's producers.
        let needed_bytes = partition
            .size_bytes()
            .saturating_sub(copy.as_ref().map_or(0, Log::size_bytes));
        if !self.dirs[target_dir]
            .space_budget
            .has_space(DiskWriter::LogDirMove, needed_bytes)
        {
            match self
                .log_dir_moves
                .pending
                .lock()
                .get_mut(&key)
                .filter(|one| one.target_dir == target_dir)
            {
                Some(one) => {
                    (one.future_log, one.paused_until) =
                        (copy, now.plus_millis(DISK_FULL_BACKOFF_MS))
                }
                None => copy.into_iter().for_each(discard_future_log),
            }
            return true;
        }
        let step = LogDirMoveStep {
            manager,
            partitions: self,
            partition,
            key,
            target_dir,
            assignment_sent_at,
        };
        match step.run(copy) {
            Ok(Some((copy, pause, assignment_sent_at))) => {
                let mut pending = self.log_dir_moves.pending.lock();
                match pending
                    .get_mut(&key)
                    .filter(|one| one.target_dir == target_dir)
                {
                    Some(one) => {
                        (one.end, one.bytes, one.assignment_sent_at) =
                            (copy.log_end(), copy.size_bytes(), assignment_sent_at);
                        one.paused_until = now.plus_millis(pause);
                        one.future_log = Some(copy);
                    }
                    None => discard_future_log(copy),
                }
            }
            Ok(None) if self.log_dir_moves.remove_move(key, target_dir) => {}
            // The move completed after it had been canceled. Move the partition back to its original log directory.
            Ok(None) => self.request_move(key, &step.partition, from),
            Err(error) => {
                let partition = &step.partition.tp;
                tracing::error!(%partition, %error, "failed to copy the replica; it stays in its current log dir");
                self.log_dir_moves.remove_move(key, target_dir);
                if let LogError::Disk(error) = &error {
                    self.dirs[target_dir].report_failure(error);
                }
            }
        }
        true
    }

    /// Restarts the moves that a shutdown or crash interrupted. Each move copies the log again from the beginning,
    /// because its old future log may have missed a truncation.
    fn restart_interrupted_moves(&self, manager: &ReplicaManager) {
        if self.log_dir_moves.leftover_future_logs.lock().is_empty() {
            return;
        }
        let image = manager.context.image();
        let hosted = |left: &LeftoverFutureLog| {
            let id = image.topics().by_name(&left.tp.topic)?.id();
            Some((id, self.get(id, left.tp.partition.0)?))
        };
        let restarted: Vec<LeftoverFutureLog> = self
            .log_dir_moves
            .leftover_future_logs
            .lock()
            .extract_if(.., |left| hosted(left).is_some())
            .collect();
        for left in restarted {
            let Some((id, partition)) = hosted(&left) else {
                continue;
            };
            let handle = &self.dirs[left.dir];
            let is_its = matches!(
                read_dir_owner(handle.dir.disk().as_ref(), &left.path, id),
                Ok(PartitionDirOwner::Expected)
            );
            if let Err(error) = handle.dir.disk().remove_dir_all(&left.path) {
                tracing::warn!(path = %left.path.display(), %error, "failed to delete a future replica's log");
            }
            if is_its {
                self.request_move((id, left.tp.partition.0), &partition, left.dir);
            }
        }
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
    key: PartitionKey,
    target_dir: usize,
    assignment_sent_at: Option<MonotonicTime>,
}

/// The state of an unfinished replica move: the future log, the delay in milliseconds before the move continues, and
/// the time at which the new directory assignment was sent to the controller.
type UnfinishedMove = (Log, i64, Option<MonotonicTime>);

impl LogDirMoveStep<'_> {
    fn run(&self, copy: Option<Log>) -> Result<Option<UnfinishedMove>, LogError> {
        let (wall, now) = (
            self.manager.context.clock.wall_time(),
            self.manager.context.clock.monotonic(),
        );
        let from = copy.as_ref().map(Log::log_end);
        let read = self.partition.read_for_future_log(from, CHUNK_BYTES);
        let is_damaged = read
            .as_ref()
            .is_err_and(|error| error.code == types::ErrorCode::CorruptMessage);
        if is_damaged {
            tracing::warn!(partition = %self.partition.tp, "cannot move the replica until its damage is repaired");
            let copy = match copy {
                Some(copy) => copy,
                None => self.create_future_log(self.partition.restart_future_log())?,
            };
            return Ok(Some((copy, REPAIR_BACKOFF_MS, self.assignment_sent_at)));
        }

        let Ok(chunk) = read else {
            // The source log was truncated or deleted. The next iteration restarts the move or ends it.
            let fresh_log = self.create_future_log(self.partition.restart_future_log())?;
            copy.into_iter().for_each(discard_future_log);
            return Ok(Some((fresh_log, POLL_INTERVAL_MS, None)));
        };
        let mut copy = match copy {
            Some(copy) => copy,
            None => self.create_future_log(chunk.base_offset)?,
        };
        if !chunk.bytes.is_empty() {
            if let Err(error) = append_chunk(&mut copy, wall, &chunk) {
                if let Some(failure) = copy.offline_error() {
                    return Err(failure.clone().into());
                }
                tracing::warn!(partition = %self.partition.tp, %error, "cannot move the replica until a corrupt batch is repaired");
                self.partition.on_corrupt_chunk(copy.log_end());
                return Ok(Some((copy, REPAIR_BACKOFF_MS, self.assignment_sent_at)));
            }
            self.target_dir_handle()
                .space_budget
                .record_write(chunk.bytes.len() as u64);
            let window = quota_window(&self.manager.context.config, WINDOW_PREFIX);
            self.partitions.log_dir_moves.copy_rate.lock().record(
                now,
                window,
                chunk.bytes.len() as f64,
            );
            // The future log can never fully catch up with a log that is being written. Continue to the final step only
            // when the remaining data is small enough to copy while writes are blocked.
            if !chunk.is_last || chunk.bytes.len() >= MAX_BYTES_COPIED_UNDER_LOCK {
                return Ok(Some((copy, 0, self.assignment_sent_at)));
            }
        }
        if self.is_assigned() {
            return self.finish(copy);
        }
        let is_due = self
            .assignment_sent_at
            .is_none_or(|sent_at| sent_at.plus_millis(ASSIGNMENT_RETRY_MS) <= now);
        if is_due {
            self.queue_dir_assignment(self.target_dir);
        }
        Ok(Some((
            copy,
            POLL_INTERVAL_MS,
            if is_due {
                Some(now)
            } else {
                self.assignment_sent_at
            },
        )))
    }

    fn target_dir_handle(&self) -> &LogDirHandle {
        &self.partitions.dirs[self.target_dir]
    }

    /// Creates the future log, starting at `from`.
    fn create_future_log(&self, from: Offset) -> Result<Log, LogError> {
        let (handle, tp) = (self.target_dir_handle(), &self.partition.tp);
        let name = future_name(tp, Uuid::random(&mut self.partitions.rng.lock()));
        let (config, _) = self.partition.future_log_params();
        let partition_dir = handle.dir.subdir(&name);
        let (recovery_point, log_start, first_dirty_offset) = (from, from, Offset::ZERO);
        let options = LogOptions {
            partition_dir,
            config,
            recovery_point,
            synced_offset: Offset::ZERO,
            log_start,
            first_dirty_offset,
            had_clean_shutdown: false,
        };
        let mut copy = Log::create(Arc::clone(handle.dir.disk()), options)?;
        copy.write_topic_id(self.key.0)?;
        copy.inherit_producers(self.partition.producer_states_before(from));
        // The directory and its topic ID must be on disk before the metadata says that the replica is here. Otherwise a
        // restart without the old log directory would find nothing and create an empty log.
        copy.flush()?;
        handle.dir.sync_names()?;
        tracing::info!(partition = %tp, target_dir = %handle.dir.path().display(), "moving the replica to another log dir");
        Ok(copy)
    }

    fn directory_id(&self, at: usize) -> Option<Uuid> {
        self.partitions.dirs[at].dir.meta().directory_id
    }

    fn is_assigned(&self) -> bool {
        let image = self.manager.context.quorum.borrow_image();
        let registration = image
            .topics()
            .by_id(self.key.0)
            .and_then(|topic| topic.partition(self.key.1));
        registration.is_some_and(|known| {
            Some(known.directory_of(self.partitions.node)) == self.directory_id(self.target_dir)
        })
    }

    fn queue_dir_assignment(&self, at: usize) {
        let Some(directory) = self.directory_id(at) else {
            return;
        };
        self.partitions.assignments.add(self.key, directory);
    }

    /// Replaces the partition's current log with the future log `copy`. If the swap cannot be done yet, returns the
    /// state with which the move continues.
    fn finish(&self, mut copy: Log) -> Result<Option<UnfinishedMove>, LogError> {
        let (tp, to, handle) = (
            &self.partition.tp,
            self.target_dir,
            self.target_dir_handle(),
        );
        copy.flush()?;
        let (config, log_start) = self.partition.future_log_params();
        // Clear any state that an earlier partition with the same name left in the destination log directory, so that
        // it is not applied to this partition.
        handle.purge_stale_checkpoints(tp)?;
        handle.invalidate_wal(tp, self.key.0)?;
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
        self.partitions
            .log_dir_moves
            .incoming_partitions
            .lock()
            .insert(tp.clone(), (to, checkpoints));
        let moved = [
            checkpoint_name::LOG_START,
            checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE,
        ]
        .into_iter()
        .try_for_each(|name| write_offset_checkpoint(self.manager, to, name))
        .and_then(|()| copy.write_move_marker())
        .map_err(LogError::from)
        .map(|()| self.swap_logs(copy, log_start));
        self.partitions
            .log_dir_moves
            .incoming_partitions
            .lock()
            .remove(tp);
        let (reason, copy) = match moved? {
            Ok(()) => {
                // DeleteRecords may have changed the log start offset in the meantime.
                drop(handle.flusher.request_log_start_checkpoint());
                return Ok(None);
            }
            Err(failed) => failed,
        };
        handle.mark_partition_removed(tp);
        match reason {
            LogDirMoveError::NotCaughtUp => Ok(Some((*copy, 0, self.assignment_sent_at))),
            LogDirMoveError::StaleFutureLog => {
                let fresh_log = self.create_future_log(self.partition.restart_future_log())?;
                discard_future_log(*copy);
                Ok(Some((fresh_log, POLL_INTERVAL_MS, None)))
            }
            LogDirMoveError::Failed(error) => {
                self.queue_dir_assignment(self.partition.log_dir_index());
                Err(error.into())
            }
        }
    }

    fn swap_logs(&self, copy: Log, log_start: Offset) -> Result<(), (LogDirMoveError, Box<Log>)> {
        let (tp, to, handle) = (
            &self.partition.tp,
            self.target_dir,
            self.target_dir_handle(),
        );
        let source_dir = self.partition.log_dir_index();
        let old = &self.partitions.dirs[source_dir];
        let unique = Uuid::random(&mut self.partitions.rng.lock());
        let mut retired = None;
        let dir_context = Arc::clone(&self.partitions.dir_contexts[to]);
        let exchange = |copy: &Log| {
            let (from, directory) = (copy.partition_dir().path(), handle.dir.partition_dir(tp));
            handle
                .dir
                .disk()
                .rename(&from, &directory.path())
                .map_err(DiskError::context("rename", &from))?;
            handle.dir.sync_names()?;
            // From this point on, the copy in the destination is the partition's log, even if renaming the old
            // directory fails.
            let renamed = old.dir.rename_with_suffix(tp, unique, "delete");
            match renamed.and_then(|path| old.dir.sync_names().map(|()| path)) {
                Ok(path) => retired = Some(path),
                Err(error) => old.report_failure(&error),
            }
            Ok(directory)
        };
        let of_log = (self.key.0, log_start);
        let (files, delay_ms) = self.partition.swap_in_future_log(
            (dir_context, handle),
            copy,
            of_log,
            self.manager.context.clock.wall_time(),
            exchange,
        )?;
        self.partitions.add_to_dir_count(source_dir, -1);
        self.partitions.add_to_dir_count(to, 1);
        old.mark_partition_removed(tp);
        if let Some(path) = retired {
            old.deletions.add(DelayedDeletion::for_dir(
                path,
                files,
                delay_ms,
                partition_log::RemovalReason::MovedToOtherLogDir,
            ));
            if let Err(error) = partition_log::remove_move_marker(
                handle.dir.disk().as_ref(),
                &handle.dir.partition_dir(tp).path(),
            ) {
                tracing::warn!(partition = %tp, %error, "failed to delete the replica move marker");
            }
        }
        tracing::info!(partition = %tp, dir = %handle.dir.path().display(), "moved the replica to a new log dir");
        Ok(())
    }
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

#[cfg(test)]
mod tests {
    use super::LogDirMove;
    use super::LogDirMoves;
    use types::{MonotonicTime, Offset, TopicPartition, Uuid};

    #[test]
    fn finishing_old_log_dir_move_does_not_cancel_newer_move() {
        let (moves, key) = (LogDirMoves::default(), (Uuid(1), 0));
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
                .map(|(_, target_dir, ..)| target_dir),
            Some(2)
        );
        moves.pending.lock().clear();
        assert!(
            !moves.remove_move(key, 1),
            "ending a canceled move should return false"
        );
    }
}
