//! Moves replicas between the log directories of this node (AlterReplicaLogDirs, KIP-113).
//!
//! ```text
//! 1. A copy grows in a folder `TOPIC-N.ID-future` of the other log dir, as in Kafka, up to the high watermark.
//! 2. The metadata say that the replica is in that log dir.
//! 3. Under the partition's lock: the rest is copied and synced, the copy's folder gets the partition's name, and
//!    the old folder is renamed for removal.
//! ```
//!
//! Records are acknowledged from only one directory at a time. A crash during step 3 may leave two complete directories
//! with the partition's name. A marker identifies this case, and the metadata decides which one is used. While a
//! `-future` directory exists, a partition without a directory of its own is in a missing log directory. It is
//! re-created only to replicate from another node.

use super::Partitions;
use super::partition::{Checkpoints, LogDirMoveError, Partition, REST_BYTES_MAX, append_piece};
use crate::ReplicaManager;
use crate::flush::checkpoint;
use log_dirs::LogDirHandle;
use node_context::{broker_config, quota_window};
use parking_lot::Mutex;
use partition_log::{Deletion, DiskError, Log, LogError, LogOptions, Owner, checkpoint_name, owner};
use quota::Rate;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use types::{Monotonic, Offset, TopicPartition, Uuid};

/// The number of bytes copied per step.
const PIECE_BYTES: usize = 1 << 20;
/// The poll interval of a future log that has caught up.
const PAUSE_MS: i64 = 20;
/// The assignment is resent to the controller if the metadata does not reflect it within this time.
const ASSIGN_AGAIN_MS: i64 = 5_000;
/// The prefix of the quota window configs used to measure the combined rate of all moves.
const WINDOW_PREFIX: &str = "alter.log.dirs.replication.";
/// The maximum number of preferred log directories remembered for partitions that this node does not host yet.
const PREFERRED_MAX: usize = 10_000;
/// The maximum directory name length that file systems support.
const NAME_BYTES_MAX: usize = 255;

type Key = (Uuid, i32);

/// A future log directory left by a previous run of the node, or by Kafka.
#[derive(Clone, Debug)]
pub struct Left {
    /// The topic and partition.
    pub tp: TopicPartition,
    /// The index of the log directory.
    pub dir: usize,
    /// The directory of the replica.
    pub path: PathBuf,
}

/// A requested move.
struct LogDirMove {
    tp: TopicPartition,
    to: usize,
    copy: Option<Log>,
    /// The end offset of the future log. The next field is its size.
    end: Offset,
    bytes: u64,
    /// When the new assignment was last sent to the controller.
    asked: Option<Monotonic>,
    paused_until: Monotonic,
}

/// A future log as reported by DescribeLogDirs.
pub struct Future {
    pub tp: TopicPartition,
    pub bytes: u64,
    /// The number of offsets by which it trails the current log.
    pub lag: i64,
}

/// All moves of the node.
#[derive(Default)]
pub(super) struct LogDirMoves {
    wanted: Mutex<BTreeMap<Key, LogDirMove>>,
    /// The move that ran last. Moves are served round-robin.
    last: Mutex<Key>,
    /// The recent combined copy rate of all moves.
    copied: Mutex<Rate>,
    left: Mutex<Vec<Left>>,
    /// Partitions being moved into a log directory. Its checkpoint files must list them before the move completes.
    pub(super) arriving: Mutex<BTreeMap<TopicPartition, (usize, Checkpoints)>>,
    preferred: Mutex<BTreeMap<TopicPartition, usize>>,
}

impl LogDirMoves {
    pub(super) fn new(left: Vec<Left>) -> LogDirMoves {
        LogDirMoves { left: Mutex::new(left), ..LogDirMoves::default() }
    }

    /// Takes the log directory that was requested for a partition before this node hosted it.
    pub(super) fn take_preferred(&self, tp: &TopicPartition) -> Option<usize> {
        self.preferred.lock().remove(tp)
    }

    /// Returns whether the moves together exceed the current `replica.alter.log.dirs.io.max.bytes.per.second`.
    fn is_throttled(&self, manager: &ReplicaManager, now: Monotonic) -> bool {
        if self.wanted.lock().is_empty() {
            return false;
        }
        let limit = broker_config(
            &manager.context.config,
            &manager.context.image(),
            "replica.alter.log.dirs.io.max.bytes.per.second",
        );
        let limit = limit.and_then(|limit| limit.parse::<u64>().ok()).unwrap_or(u64::MAX).max(1);
        !self.copied.lock().excess(now, quota_window(&manager.context.config, WINDOW_PREFIX), limit as f64).is_zero()
    }

    /// Returns the next move that is due, and takes its future log.
    fn next(&self, now: Monotonic) -> Option<(Key, usize, Option<Log>, Option<Monotonic>)> {
        let (mut wanted, mut last) = (self.wanted.lock(), self.last.lock());
        let is_due = |(_, one): &(&Key, &LogDirMove)| one.paused_until <= now;
        let after = wanted.range((Bound::Excluded(*last), Bound::Unbounded)).find(is_due);
        let key = after.or_else(|| wanted.iter().find(is_due)).map(|(key, _)| *key)?;
        *last = key;
        let one = wanted.get_mut(&key)?;
        Some((key, one.to, one.copy.take(), one.asked))
    }

    /// Removes the move to `to`, but not a different one requested in the meantime. Returns false if the move was
    /// canceled in the meantime.
    fn end(&self, key: Key, to: usize) -> bool {
        let mut wanted = self.wanted.lock();
        let is_known = wanted.contains_key(&key);
        if wanted.get(&key).is_some_and(|one| one.to == to) {
            wanted.remove(&key);
        }
        is_known
    }
}

impl Partitions {
    /// Starts moving a partition to another log directory, replacing any previous move.
    pub fn want_move(&self, key: Key, partition: &Partition, to: usize) {
        let mut wanted = self.moves.wanted.lock();
        if wanted.get(&key).is_some_and(|known| known.to == to) {
            return;
        }
        let before = if partition.dir() == to {
            wanted.remove(&key)
        } else {
            let (tp, end, paused_until) = (partition.tp.clone(), Offset::ZERO, Monotonic(0));
            wanted.insert(key, LogDirMove { tp, to, copy: None, end, bytes: 0, asked: None, paused_until })
        };
        drop(wanted);
        if before.as_ref().is_some_and(|before| before.asked.is_some()) {
            self.stays(key, partition);
        }
        if let Some(copy) = before.and_then(|before| before.copy) {
            discard(copy);
        }
    }

    /// Reassigns the current directory after an abandoned move. The metadata may name the destination, and would treat
    /// the replica as lost if that directory failed.
    fn stays(&self, key: Key, partition: &Partition) {
        let Some(directory) = self.dirs[partition.dir()].dir.meta().directory_id else { return };
        self.assignments.add(key, directory);
    }

    /// Records the log directory in which to create a partition once it is assigned to this node.
    pub fn prefer(&self, tp: TopicPartition, dir: usize) {
        let mut preferred = self.moves.preferred.lock();
        if preferred.len() < PREFERRED_MAX {
            preferred.insert(tp, dir);
        }
    }

    /// Returns whether the partition has a future log, which implies that its current log exists somewhere. A future
    /// log without a topic ID is ignored: it was interrupted before the metadata learned of it, and may belong to an
    /// earlier topic with the same name.
    pub(super) fn has_future(&self, tp: &TopicPartition, id: Uuid) -> bool {
        let is_its = |left: &Left| {
            let disk = self.dirs[left.dir].dir.disk();
            left.tp == *tp && !matches!(owner(disk.as_ref(), &left.path, id), Ok(Owner::Other(_) | Owner::None))
        };
        self.moves.left.lock().iter().any(is_its)
    }

    /// Returns the future logs in a log directory.
    pub fn futures_in(&self, dir: usize) -> Vec<Future> {
        let wanted = self.moves.wanted.lock();
        let here = wanted.iter().filter(|(_, one)| one.to == dir);
        let told = here.map(|((id, index), one)| {
            let log_end = self.get(*id, *index).map_or(one.end, |partition| partition.log_end());
            Future { tp: one.tp.clone(), bytes: one.bytes, lag: (log_end.0 - one.end.0).max(0) }
        });
        told.collect()
    }

    /// Copies one chunk for one of the moves, or completes that move. Returns false if there is currently nothing to
    /// do.
    pub fn go_on_moving(&self, manager: &ReplicaManager) -> bool {
        self.take_up_left(manager);
        let now = manager.context.clock.monotonic();
        if self.moves.is_throttled(manager, now) {
            return false;
        }
        let Some((key, to, copy, asked)) = self.moves.next(now) else { return false };
        let partition = self.get(key.0, key.1);
        let Some(partition) = partition.as_ref().filter(|_| !self.dirs[to].is_offline()).map(Arc::clone) else {
            self.moves.end(key, to);
            copy.into_iter().for_each(discard);
            partition.iter().for_each(|partition| self.stays(key, partition));
            return true;
        };
        let from = partition.dir();
        if self.dirs[from].is_offline() {
            // Keep the future log's directory. It prevents a restart without the failed log directory from creating an
            // empty log.
            self.moves.end(key, to);
            self.stays(key, &partition);
            return true;
        }
        let turn = LogDirMoveStep { manager, partitions: self, partition, key, to, asked };
        match turn.take(copy) {
            Ok(Some((copy, pause, asked))) => {
                let mut wanted = self.moves.wanted.lock();
                match wanted.get_mut(&key).filter(|one| one.to == to) {
                    Some(one) => {
                        (one.end, one.bytes, one.asked) = (copy.log_end(), copy.size_bytes(), asked);
                        one.paused_until = now.plus_millis(pause);
                        one.copy = Some(copy);
                    }
                    None => discard(copy),
                }
            }
            Ok(None) if self.moves.end(key, to) => {}
            // The move was canceled too late, so move the partition back.
            Ok(None) => self.want_move(key, &turn.partition, from),
            Err(error) => {
                let partition = &turn.partition.tp;
                tracing::error!(%partition, %error, "failed to copy the replica; it stays in its current log dir");
                self.moves.end(key, to);
                if let LogError::Disk(error) = &error {
                    self.dirs[to].fail(error);
                }
            }
        }
        true
    }

    /// Restarts from scratch the moves interrupted by a shutdown or crash. Their future logs may have missed a
    /// truncation.
    fn take_up_left(&self, manager: &ReplicaManager) {
        if self.moves.left.lock().is_empty() {
            return;
        }
        let image = manager.context.image();
        let hosted = |left: &Left| {
            let id = image.topics().by_name(&left.tp.topic)?.id();
            Some((id, self.get(id, left.tp.partition.0)?))
        };
        let taken: Vec<Left> = self.moves.left.lock().extract_if(.., |left| hosted(left).is_some()).collect();
        for left in taken {
            let Some((id, partition)) = hosted(&left) else { continue };
            let handle = &self.dirs[left.dir];
            let is_its = matches!(owner(handle.dir.disk().as_ref(), &left.path, id), Ok(Owner::Asked));
            if let Err(error) = handle.dir.disk().remove_dir_all(&left.path) {
                tracing::warn!(path = %left.path.display(), %error, "failed to delete a future replica's log");
            }
            if is_its {
                self.want_move((id, left.tp.partition.0), &partition, left.dir);
            }
        }
    }
}

fn discard(copy: Log) {
    let folder = copy.folder().path();
    if let Err(error) = copy.discard() {
        tracing::warn!(folder = %folder.display(), %error, "failed to delete a future replica's log");
    }
}

/// One step of one move.
struct LogDirMoveStep<'a> {
    manager: &'a ReplicaManager,
    partitions: &'a Partitions,
    partition: Arc<Partition>,
    key: Key,
    to: usize,
    asked: Option<Monotonic>,
}

/// The state of an unfinished move: the future log, the pause in milliseconds, and when the assignment was sent to the
/// controller.
type UnfinishedMove = (Log, i64, Option<Monotonic>);

impl LogDirMoveStep<'_> {
    fn take(&self, copy: Option<Log>) -> Result<Option<UnfinishedMove>, LogError> {
        let (wall, now) = (self.manager.context.clock.wall(), self.manager.context.clock.monotonic());
        let from = copy.as_ref().map(Log::log_end);
        let Ok(piece) = self.partition.read_for_copy(from, PIECE_BYTES) else {
            // The log was truncated or deleted. The next step restarts or ends the move.
            let anew = self.begin(self.partition.log_start_offset())?;
            copy.into_iter().for_each(discard);
            return Ok(Some((anew, PAUSE_MS, None)));
        };
        let mut copy = match copy {
            Some(copy) => copy,
            None => self.begin(piece.from)?,
        };
        if !piece.bytes.is_empty() {
            if let Err(refusal) = append_piece(&mut copy, wall, &piece) {
                let folder = copy.folder().path();
                return Err(DiskError::on("copy to", &folder)(std::io::Error::other(refusal.message)).into());
            }
            let window = quota_window(&self.manager.context.config, WINDOW_PREFIX);
            self.partitions.moves.copied.lock().record(now, window, piece.bytes.len() as f64);
            // A log that is being written is never fully copied. Proceed once the remainder is small enough to copy
            // while writes are blocked.
            if !piece.is_last || piece.bytes.len() >= REST_BYTES_MAX {
                return Ok(Some((copy, 0, self.asked)));
            }
        }
        if self.is_assigned() {
            return self.finish(copy);
        }
        let is_due = self.asked.is_none_or(|asked| asked.plus_millis(ASSIGN_AGAIN_MS) <= now);
        if is_due {
            self.assign(self.to);
        }
        Ok(Some((copy, PAUSE_MS, if is_due { Some(now) } else { self.asked })))
    }

    fn handle(&self) -> &LogDirHandle {
        &self.partitions.dirs[self.to]
    }

    /// Creates the future log, starting at `from`.
    fn begin(&self, from: Offset) -> Result<Log, LogError> {
        let (handle, tp) = (self.handle(), &self.partition.tp);
        let name = future_name(tp, Uuid::random(&mut self.partitions.rng.lock()));
        let (config, _) = self.partition.for_copy();
        let folder = handle.dir.folder_named(&name);
        let (recovery_point, log_start, compacted_to) = (from, from, Offset::ZERO);
        let options = LogOptions { folder, config, recovery_point, log_start, compacted_to, clean: false };
        let mut copy = Log::create(Arc::clone(handle.dir.disk()), options)?;
        copy.write_topic_id(self.key.0)?;
        copy.inherit(self.partition.producers_before(from));
        // The directory and its topic ID must be on disk before the metadata says that the replica is here. Otherwise a
        // restart without the old log directory would find nothing and create an empty log.
        copy.flush()?;
        handle.dir.sync_names()?;
        tracing::info!(partition = %tp, to = %handle.dir.path().display(), "the replica moves to another log dir");
        Ok(copy)
    }

    fn directory(&self, at: usize) -> Option<Uuid> {
        self.partitions.dirs[at].dir.meta().directory_id
    }

    fn is_assigned(&self) -> bool {
        let image = self.manager.context.quorum.borrowed_image();
        let registration = image.topics().by_id(self.key.0).and_then(|topic| topic.partition(self.key.1));
        registration.is_some_and(|known| Some(known.directory_of(self.partitions.node)) == self.directory(self.to))
    }

    fn assign(&self, at: usize) {
        let Some(directory) = self.directory(at) else { return };
        self.partitions.assignments.add(self.key, directory);
    }

    /// Replaces the current log with the future log, if that is still possible.
    fn finish(&self, mut copy: Log) -> Result<Option<UnfinishedMove>, LogError> {
        let (tp, to, handle) = (&self.partition.tp, self.to, self.handle());
        copy.flush()?;
        let (_, log_start) = self.partition.for_copy();
        // No state from a previous partition with this name in this directory may apply to this one.
        handle.forget_gone(tp)?;
        handle.forget_written_ahead(tp, self.key.0)?;
        let checkpoints =
            Checkpoints { recovery_point: copy.recovery_point(), log_start, ..self.partition.checkpoints() };
        self.partitions.moves.arriving.lock().insert(tp.clone(), (to, checkpoints));
        let moved = [checkpoint_name::LOG_START, checkpoint_name::RECOVERY_POINT]
            .into_iter()
            .try_for_each(|name| checkpoint(self.manager, to, name))
            .and_then(|()| copy.mark_moved())
            .map_err(LogError::from)
            .map(|()| self.exchange(copy, log_start));
        self.partitions.moves.arriving.lock().remove(tp);
        let (why, copy) = match moved? {
            Ok(()) => {
                // DeleteRecords may have changed the log start offset in the meantime.
                drop(handle.flusher.want_log_starts());
                return Ok(None);
            }
            Err(failed) => failed,
        };
        handle.note_gone(tp);
        match why {
            LogDirMoveError::NotYet => Ok(Some((*copy, 0, self.asked))),
            LogDirMoveError::Useless => {
                let anew = self.begin(self.partition.log_start_offset())?;
                discard(*copy);
                Ok(Some((anew, PAUSE_MS, None)))
            }
            LogDirMoveError::Failed(error) => {
                self.assign(self.partition.dir());
                Err(error.into())
            }
        }
    }

    fn exchange(&self, copy: Log, log_start: Offset) -> Result<(), (LogDirMoveError, Box<Log>)> {
        let (tp, to, handle) = (&self.partition.tp, self.to, self.handle());
        let old = &self.partitions.dirs[self.partition.dir()];
        let unique = Uuid::random(&mut self.partitions.rng.lock());
        let mut put_away = None;
        let home = Arc::clone(&self.partitions.homes[to]);
        let exchange = |copy: &Log| {
            let (from, folder) = (copy.folder().path(), handle.dir.folder(tp));
            handle.dir.disk().rename(&from, &folder.path()).map_err(DiskError::on("rename", &from))?;
            handle.dir.sync_names()?;
            // From here on the future log is authoritative, whatever happens to the old directory.
            let renamed = old.dir.rename_aside(tp, unique, "delete");
            match renamed.and_then(|path| old.dir.sync_names().map(|()| path)) {
                Ok(path) => put_away = Some(path),
                Err(error) => old.fail(&error),
            }
            Ok(folder)
        };
        let of_log = (self.key.0, log_start);
        let (files, delay_ms) =
            self.partition.move_to((home, handle), copy, of_log, self.manager.context.clock.wall(), exchange)?;
        old.note_gone(tp);
        if let Some(path) = put_away {
            old.deletions.add(Deletion::of_folder(path, files, delay_ms));
            if let Err(error) = partition_log::unmark_moved(handle.dir.disk().as_ref(), &handle.dir.folder(tp).path()) {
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
pub fn has_short_name(tp: &TopicPartition) -> bool {
    future_name(tp, Uuid::ZERO).len() <= NAME_BYTES_MAX
}

/// How long the replica mover thread sleeps when idle.
pub const REST: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::LogDirMove;
    use super::LogDirMoves;
    use types::{Monotonic, Offset, TopicPartition, Uuid};

    #[test]
    fn ending_a_move_keeps_a_newer_move_of_the_partition() {
        let (moves, key) = (LogDirMoves::default(), (Uuid(1), 0));
        let to = |to: usize| {
            let (tp, paused_until) = (TopicPartition::new("t", 0), Monotonic(0));
            LogDirMove { tp, to, copy: None, end: Offset::ZERO, bytes: 0, asked: None, paused_until }
        };
        moves.wanted.lock().insert(key, to(1));
        assert!(moves.end(key, 1) && moves.next(Monotonic(0)).is_none());
        moves.wanted.lock().insert(key, to(2));
        assert!(moves.end(key, 1));
        assert_eq!(moves.next(Monotonic(0)).map(|(_, to, ..)| to), Some(2));
        moves.wanted.lock().clear();
        assert!(!moves.end(key, 1), "somebody has taken it back");
    }
}
