//! Moving a partition to another log directory on its node (KIP-113): reading batches for the future log, and swapping
//! it in.

use super::append::map_append_error;
use super::follower::{
    append_batches, complete_batches_len, split_at_implausible_batch, truncate_to_plausible_batches,
};
use super::{LockedPartitionState, LogDirContext, Partition, offline_error};
use log_dirs::{Committer, LogDirHandle};
use partition_log::{
    AppendError, DiskError, Log, LogConfig, PartitionDirPath, ProducerStates, ReleasedFiles,
    WriteMode,
};
use record::Batches;
use std::sync::Arc;
use types::{ApiError, ErrorCode, LeaderEpoch, Offset, Timestamp, Uuid};

/// The maximum number of bytes copied to a future log while the partition is locked. The move copies without the lock
/// until less than this remains.
pub const MAX_BYTES_COPIED_UNDER_LOCK: usize = 256 << 10;

/// Zero or more complete batches for a future log.
pub struct BatchChunk {
    pub bytes: Vec<u8>,
    /// The base offset of the first batch.
    pub base_offset: Offset,
    pub end_offset: Offset,
    /// Whether this chunk reaches the end of the committed records. The chunk's size does not show this, because a
    /// chunk also ends at a segment boundary.
    pub is_last: bool,
}

/// The reason a partition was not moved.
#[derive(Debug)]
pub enum LogDirMoveError {
    /// The future log is too far behind, or the log start offset has changed. Retry later.
    NotCaughtUp,
    /// The future log contains records that are no longer in the partition's current log, or the partition no longer
    /// exists.
    StaleFutureLog,
    /// The destination log directory failed.
    Failed(DiskError),
}

/// The log directory to which a partition moves.
pub(crate) struct MoveDestination<'a> {
    pub(crate) context: Arc<LogDirContext>,
    pub(crate) handle: &'a LogDirHandle,
    /// The ID of the partition's topic.
    pub(crate) topic_id: Uuid,
    /// The log start offset that the directory's checkpoint stores for the partition.
    pub(crate) log_start: Offset,
}

impl Partition {
    pub(super) fn uses_committer(&self, committer: &Committer) -> bool {
        std::ptr::eq(Arc::as_ptr(&self.dir_context.load().committer), committer)
    }

    /// Returns the log config and log start offset for the future log.
    pub(crate) fn future_log_params(&self) -> (Arc<LogConfig>, Offset) {
        let state = self.lock();
        (Arc::clone(state.log.shared_config()), state.log.log_start())
    }

    /// Returns the producer state from the records before offset `from`. A future log that starts at `from` needs it,
    /// because that log cannot rebuild this state from its own batches.
    pub(crate) fn producer_states_before(&self, from: Offset) -> ProducerStates {
        self.lock().log.producers().producers_before(from)
    }

    /// Starts the copy to a future log over. Returns the offset at which the new future log must start.
    pub(crate) fn restart_future_log(&self) -> Offset {
        let mut state = self.lock();
        let start = state.log.local_start();
        state.set_future_log_end(Some(start));
        start
    }

    /// Forgets the future log of an abandoned move, so that compaction no longer retains tombstones for it.
    pub(crate) fn forget_future_log(&self) {
        self.lock().set_future_log_end(None);
    }

    /// Reads the next batches to copy to a future log. `from` is the future log's end offset, or `None` for a new
    /// future log.
    /// Only committed batches are returned, because uncommitted ones may still be truncated. The result is empty if the
    /// future log already has all committed batches.
    ///
    /// # Errors
    /// Fails if the future log is unusable, because this log was truncated or no longer has records that the future log
    /// still needs. Fails with `CORRUPT_MESSAGE` while the next batch is damaged.
    pub(crate) fn read_for_future_log(
        self: &Arc<Self>,
        from: Option<Offset>,
        bytes_max: usize,
    ) -> Result<BatchChunk, ApiError> {
        let mut state = self.lock();
        state.check_online()?;

        if from.is_some() && state.future_log_end() != from {
            return Err(ApiError::new(
                ErrorCode::OffsetOutOfRange,
                "the log was truncated below the end of its future log",
            ));
        }

        let start = from.unwrap_or(state.log.local_start());
        let high_watermark = state.replica.high_watermark();
        let slice = state
            .log
            .read(start, high_watermark.max(start), bytes_max, true)
            .map_err(|error| super::read::log_and_map_read_error(self, error))?;
        let mut bytes = state
            .log
            .read_slice(&slice)
            .map_err(|error| offline_error(&error))?;

        if let Err(error) = truncate_to_plausible_batches(&mut bytes, start) {
            drop(state);
            self.report_invalid_batch(start);
            return Err(error);
        }

        let chunk = complete_batches(bytes, start, high_watermark);
        state.set_future_log_end(Some(chunk.end_offset));
        Ok(chunk)
    }

    /// Records that the future log has rejected the batch at `offset`, and asks the scrubber to verify that batch.
    pub(crate) fn on_corrupt_chunk(self: &Arc<Self>, offset: Offset) {
        let mut state = self.lock();
        let end = state.future_log_end().map(|_| offset);
        state.set_future_log_end(end);
        drop(state);

        self.report_invalid_batch(offset);
    }

    /// Replaces the partition's log with `copy`, the future log in `destination`. The remaining records are copied
    /// while the partition is locked.
    ///
    /// The `exchange` callback must durably swap the directories on disk: the future log's directory gets the
    /// partition's name, and the old directory is renamed to something else.
    ///
    /// Returns the old log's open files, and the number of milliseconds to keep those files before releasing them.
    pub(crate) fn swap_in_future_log(
        self: &Arc<Self>,
        destination: MoveDestination<'_>,
        mut copy: Log,
        now: Timestamp,
        exchange: impl FnOnce(&Log) -> Result<PartitionDirPath, DiskError>,
    ) -> Result<(ReleasedFiles, i64), (LogDirMoveError, Box<Log>)> {
        let mut state = self.lock();
        if let Err(error) = state.catch_up_future_log(&mut copy, destination.log_start, now) {
            return Err((error, Box::new(copy)));
        }

        let synced = sync_future_log(&mut copy, &state.log, destination.handle);
        let dir = match synced.and_then(|()| exchange(&copy)) {
            Ok(dir) => dir,
            Err(error) => return Err((LogDirMoveError::Failed(error), Box::new(copy))),
        };

        let mut old = self.promote_future_log(&mut state, copy, dir, destination);

        let before = state.replica.high_watermark();
        // The whole copy was synced above.
        let log_end = state.log.log_end();
        state.replica.on_durable(log_end);
        let mut wakeups = state.high_watermark_wakeups(before);
        wakeups
            .waiters
            .extend(state.take_waiters(super::PartitionEvent::DurableOffsetAdvanced));

        let files = old.release_for_deletion();
        let delay_ms = old.config().file_delete_delay_ms;
        drop(state);

        wakeups.notify();
        Ok((files, delay_ms))
    }

    /// Makes `copy`, which has caught up and now has the directory `dir`, the partition's log. Returns the old log.
    fn promote_future_log(
        &self,
        state: &mut LockedPartitionState,
        mut copy: Log,
        dir: PartitionDirPath,
        destination: MoveDestination<'_>,
    ) -> Log {
        let wal = Arc::clone(&destination.handle.wal);
        copy.promote_future_replica(&mut state.log, dir, wal, destination.topic_id);
        let old = std::mem::replace(&mut state.log, copy);
        state.set_future_log_end(None);

        // The partition may be queued for a sync in the old log directory, but not in the new one.
        state.commit_queue_status = super::CommitQueueStatus::NotQueued;
        self.dir_context.store(destination.context);
        old
    }
}

impl LockedPartitionState {
    /// Appends the remaining records to the future log `copy`. Succeeds only if it then ends where this log does, and
    /// this log still starts at `log_start`.
    fn catch_up_future_log(
        &mut self,
        copy: &mut Log,
        log_start: Offset,
        now: Timestamp,
    ) -> Result<(), LogDirMoveError> {
        let copied_end = copy.log_end();
        if !self.is_online() || self.future_log_end() != Some(copied_end) {
            return Err(LogDirMoveError::StaleFutureLog);
        }
        if self.log.log_start() != log_start {
            return Err(LogDirMoveError::NotCaughtUp);
        }

        // A failed read leaves the future log behind, so the move continues with another chunk.
        let log_end = self.log.log_end();
        let rest = match self
            .log
            .read(copied_end, log_end, MAX_BYTES_COPIED_UNDER_LOCK, false)
        {
            Ok(slice) => self.log.read_slice(&slice).unwrap_or_default(),
            Err(_) => Vec::new(),
        };

        // The next chunk starts at a batch that is left out here, and reports it if it is corrupt.
        let (plausible, _) = split_at_implausible_batch(&rest, copied_end, LeaderEpoch(i32::MAX));
        let appended = append_batches(copy, now, plausible, WriteMode::Immediate);
        if let Err(AppendError::Offline(error)) = appended {
            return Err(LogDirMoveError::Failed(error));
        }

        if copy.log_end() != log_end {
            self.set_future_log_end(Some(copy.log_end()));
            return Err(LogDirMoveError::NotCaughtUp);
        }
        Ok(())
    }
}

/// Gives the future log `copy` the tombstone removal offset of the `current` log, and makes all of it durable.
fn sync_future_log(copy: &mut Log, current: &Log, handle: &LogDirHandle) -> Result<(), DiskError> {
    copy.raise_tombstone_removal_offset(current.tombstone_removal_offset())?;

    let ticket = copy.prepare_sync()?;
    let disk = handle.dir.disk().as_ref();
    partition_log::commit_pending_syncs(disk, handle.dir.path(), None, ticket.as_slice())?;
    handle.wal.await_commit_and_check_failure()
}

/// Appends a chunk to a future log.
///
/// # Errors
/// Fails at a corrupt batch, or with a storage error, after which the future log is offline.
pub fn append_chunk(copy: &mut Log, now: Timestamp, chunk: &BatchChunk) -> Result<(), ApiError> {
    append_batches(copy, now, &chunk.bytes, WriteMode::Immediate).map_err(map_append_error)
}

/// Returns the complete batches in `bytes`, which were read from offset `start`.
fn complete_batches(mut bytes: Vec<u8>, start: Offset, high_watermark: Offset) -> BatchChunk {
    bytes.truncate(complete_batches_len(&bytes));

    let mut batches = Batches::new(&bytes).map_while(Result::ok);
    let Some(first) = batches.next().map(|batch| batch.header) else {
        return BatchChunk {
            bytes,
            base_offset: start,
            end_offset: start,
            is_last: true,
        };
    };

    let last = batches.last().map_or(first, |batch| batch.header);
    BatchChunk {
        base_offset: first.base_offset,
        end_offset: last.next_offset(),
        is_last: last.next_offset() >= high_watermark,
        bytes,
    }
}
