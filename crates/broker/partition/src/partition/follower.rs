//! The follower side of replication: appending the leader's batches and truncating the log.

use super::{
    CommitQueueStatus, CommitRequest, LockedPartitionState, Partition, PartitionGuard,
    VerificationExtent, Wakeups, offline_error, wake_all,
};
use log_dirs::GroupCommitMember;
use partition_log::{AppendError, DiskError, Log, LogError, WriteMode};
use record::{BatchError, Batches};
use std::sync::Arc;
use types::{ApiError, ErrorCode, LeaderEpoch, Offset, Timestamp};

/// A follower's fetch position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchPosition {
    /// The next offset to fetch. With `fsync` durability, this is normally the first offset that is not on disk yet. A
    /// follower that is catching up fetches from its log end offset instead.
    pub next: Offset,
    /// The log end offset.
    pub log_end: Offset,
    /// The leader epoch of the last record; [`LeaderEpoch::NONE`] if there is none.
    pub last_epoch: LeaderEpoch,
    /// The current leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The log start offset.
    pub log_start: Offset,
}

impl Partition {
    /// Returns this replica's fetch position, if it is a follower.
    pub fn fetch_position(&self) -> Option<FetchPosition> {
        let mut state = self.lock();
        if state.replica.is_leader() || !state.is_online() {
            return None;
        }
        state.settle();

        let log_end = state.log.log_end();
        let has_records = log_end > state.log.log_start();
        let last_epoch = if has_records {
            state.log.epochs().epoch_for_offset(Offset(log_end.0 - 1))
        } else {
            None
        };

        Some(FetchPosition {
            next: state.fetch_offset(),
            log_end,
            last_epoch: last_epoch.unwrap_or(LeaderEpoch::NONE),
            leader_epoch: state.replica.leader_epoch(),
            log_start: state.log.log_start(),
        })
    }

    /// Returns whether the log has records that have not been synced to disk yet.
    pub fn has_unsynced_records(&self) -> bool {
        self.lock().has_unsynced_records()
    }

    /// Appends the records fetched from the leader of `epoch`: complete batches, possibly followed by a partial one.
    /// Returns whether anything was appended.
    ///
    /// # Errors
    /// Returns NOT_LEADER_OR_FOLLOWER if the response is from a stale epoch, or a storage error. Returns
    /// CORRUPT_MESSAGE if a batch is invalid; the batches before it are appended.
    pub fn append_as_follower(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        bytes: &[u8],
        high_watermark: Offset,
        log_start: Offset,
        now: Timestamp,
    ) -> Result<bool, ApiError> {
        let state = self.lock();
        state.check_is_follower(epoch)?;

        let before = state.log.log_end();
        self.append_from_leader(state, bytes, (high_watermark, log_start), now, |state| {
            state.log.log_end() > before
        })
    }

    /// Appends the batches in `bytes` to a follower's log, and applies the leader's high watermark and log start
    /// offset. Calls `finish` before it releases the lock, unless a batch is invalid.
    pub(super) fn append_from_leader<T>(
        self: &Arc<Self>,
        mut state: PartitionGuard<'_>,
        bytes: &[u8],
        (high_watermark, log_start): (Offset, Offset),
        now: Timestamp,
        finish: impl FnOnce(&mut LockedPartitionState) -> T,
    ) -> Result<T, ApiError> {
        let before = state.log.log_end();
        let mut invalid = None;
        if !bytes.is_empty() {
            self.request_isr_check(&mut state);

            invalid = match state.append_fetched(bytes, now) {
                Ok(invalid) => invalid,
                Err(error) => {
                    drop(state);
                    self.report_disk_failure(&error);
                    return Err(offline_error(&error));
                }
            };
        }

        let end = state.log.log_end();
        state.replica.on_appended(end);
        state.settle();
        self.apply_flush_policy(&mut state, end.0 - before.0);
        let woken = state.apply_leader_offsets(high_watermark, log_start);

        // Normally the replica fetcher requests the disk sync. While the follower is catching up, request it here after
        // every append instead, because small, frequent syncs keep the disk available to other partitions.
        let request = if state.replica.fetch_offset() == end {
            state.raise_commit_urgency(CommitQueueStatus::Immediate)
        } else {
            CommitRequest::None
        };
        let result = match invalid {
            Some(reason) => {
                let reason = format!("the leader sent an invalid batch at offset {end}: {reason}");
                Err(ApiError::new(ErrorCode::CorruptMessage, reason))
            }
            None => Ok(finish(&mut state)),
        };
        drop(state);

        if request != CommitRequest::None {
            let member = Arc::clone(self) as Arc<dyn GroupCommitMember>;
            self.dir_context.load().committer.enqueue_background(member);
        }
        wake_all(woken);
        result
    }

    /// Prepares to truncate the log at the point where it diverges from the leader's log, and returns the truncation
    /// offset. After an unclean election, that offset may be below the log start offset.
    ///
    /// `shared_epoch` is the latest leader epoch that both logs may contain, and `leader_end` is the end offset of that
    /// epoch in the leader's log. The caller must write the recovery point checkpoint before it calls
    /// [`Partition::truncate_to`].
    ///
    /// # Errors
    /// Returns NOT_LEADER_OR_FOLLOWER if `epoch` is stale.
    pub fn prepare_truncation(
        &self,
        epoch: LeaderEpoch,
        (shared_epoch, leader_end): (LeaderEpoch, Offset),
    ) -> Result<Offset, ApiError> {
        let mut state = self.lock();
        state.check_may_truncate(epoch)?;

        let log_end = state.log.log_end();
        let local_end = match state.log.epochs().end_offset_for(shared_epoch, log_end) {
            Some((_, end)) => end,
            None => log_end,
        };
        // The logs agree only as far as both have records of the shared epoch (KIP-101).
        let to = local_end.min(leader_end);
        state.log.prepare_truncation(to);

        // That has invalidated any commit in flight. If the truncation is refused later, no other commit would cover
        // its records.
        if state.replica.has_unsynced_records() {
            let synced = state.log.sync_after_truncation().map_err(LogError::from);
            self.finish_truncation(state, synced, |replica, end| {
                replica.on_durable(end);
            })?;
        }

        Ok(to)
    }

    /// Completes a truncation: truncates the log to `to` and makes the remainder durable.
    ///
    /// # Errors
    /// Returns the errors of [`Partition::prepare_truncation`], or a storage error. Returns CORRUPT_MESSAGE if a batch
    /// must be repaired first; the log is then unchanged.
    pub fn truncate_to(self: &Arc<Self>, epoch: LeaderEpoch, to: Offset) -> Result<(), ApiError> {
        let mut state = self.lock();
        state.check_may_truncate(epoch)?;
        state.check_prepared_for_truncation(to)?;

        let corruption = state.log.find_corruption_before_truncation(to);
        if let Ok(Some(from)) = corruption {
            drop(state);
            self.request_verification(VerificationExtent::From(from));
            let reason =
                format!("cannot truncate the log to offset {to} until a corrupt batch is repaired");
            return Err(ApiError::new(ErrorCode::CorruptMessage, reason));
        }

        let log_end = state.log.log_end();
        let high_watermark = state.replica.high_watermark();
        if to < high_watermark && !state.is_mirrored {
            tracing::warn!(partition = %self.tp, %to, %high_watermark, "truncating committed records: an out-of-sync replica became the leader");
        }

        let done = corruption
            .and_then(|_| state.log.truncate_to(to))
            .and_then(|()| Ok(state.log.sync_after_truncation()?));
        self.finish_truncation(state, done, |replica, end| {
            replica.on_truncated(end);
            replica.on_durable(end);
        })?;

        tracing::info!(partition = %self.tp, from = %log_end, %to, "truncated records that the leader does not have");
        Ok(())
    }

    /// Deletes all records and restarts the log at `start`, which is the leader's log start offset. Before this call,
    /// the recovery point checkpoint must be lowered so that it covers none of this log's records.
    ///
    /// # Errors
    /// Returns the errors of [`Partition::prepare_truncation`], or a storage error.
    pub fn truncate_fully_and_start_at(
        &self,
        epoch: LeaderEpoch,
        start: Offset,
    ) -> Result<(), ApiError> {
        let mut state = self.lock();
        state.check_may_truncate(epoch)?;
        state.check_prepared_for_truncation(Offset::ZERO)?;
        let done = state.log.truncate_fully(start);
        self.finish_truncation(state, done, replication::Replica::on_truncated_fully)?;
        tracing::info!(partition = %self.tp, %start, "fully truncated the replica; restarting at the leader's log start offset");
        Ok(())
    }

    /// Applies the result of a truncation and releases the lock. On success, `update_replica` is given the new log end
    /// offset. A failure takes the log directory offline.
    pub(super) fn finish_truncation(
        &self,
        mut state: PartitionGuard<'_>,
        done: Result<(), LogError>,
        update_replica: impl FnOnce(&mut replication::Replica, Offset),
    ) -> Result<(), ApiError> {
        if let Err(error) = done {
            let error = match error {
                LogError::Disk(error) => error,
                other => {
                    let cause = std::io::Error::other(other.to_string());
                    DiskError::context("truncate", self.tp.to_string().as_ref())(cause)
                }
            };

            // A partly truncated log is inconsistent and may have no segment, so nothing may use it again.
            state.log.mark_offline(error.clone());
            drop(state);
            self.report_disk_failure(&error);
            return Err(offline_error(&error));
        }

        let end = state.log.log_end();
        // A future log that has copied truncated records is stale. Clearing its end offset restarts the move.
        let future_log_end = state.future_log_end().filter(|copied| *copied <= end);
        state.set_future_log_end(future_log_end);
        state.requested_log_start = state.requested_log_start.min(end);

        // What the streams have sent and acknowledged may be gone.
        let mut woken = Wakeups::new();
        state.release_streams(&mut woken);
        state.forget_page_cache_end();
        update_replica(&mut state.replica, end);

        woken.extend(state.take_fetch_waiters());
        drop(state);
        wake_all(woken);
        Ok(())
    }
}

impl LockedPartitionState {
    /// Returns the next offset to fetch. It does not move back when the topic is switched to `fsync`, or the leader
    /// would send records that this log already has.
    fn fetch_offset(&mut self) -> Offset {
        let offset = self.replica.fetch_offset();
        let Some(page_cache_end) = self.rare.as_ref().and_then(|rare| rare.page_cache_end) else {
            return offset;
        };

        if self.replica.durable_end_offset() >= page_cache_end {
            self.forget_page_cache_end();
        }
        offset.max(page_cache_end.min(self.log.log_end()))
    }

    fn forget_page_cache_end(&mut self) {
        if let Some(rare) = &mut self.rare {
            rare.page_cache_end = None;
        }
        self.rare.take_if(|rare| rare.is_empty());
    }

    /// Appends the batches in `bytes`, which the current leader has sent, up to the first invalid one. Returns what
    /// is wrong with that batch, if there is one.
    fn append_fetched(
        &mut self,
        bytes: &[u8],
        now: Timestamp,
    ) -> Result<Option<String>, DiskError> {
        let epoch = self.replica.leader_epoch();
        let (plausible, implausible) = split_at_implausible_batch(bytes, self.log.log_end(), epoch);

        // With `fsync` durability, the follower acknowledges records only after a commit.
        let mode = if self.replica.requires_fsync() {
            WriteMode::Buffered
        } else {
            WriteMode::Immediate
        };

        match append_batches(&mut self.log, now, plausible, mode) {
            Ok(()) => Ok(implausible),
            Err(AppendError::Offline(error)) => Err(error),
            Err(error) => Ok(Some(error.to_string())),
        }
    }

    /// Adopts the leader's high watermark and log start offset, as far as this log reaches. Returns the waiters to
    /// wake.
    fn apply_leader_offsets(&mut self, high_watermark: Offset, log_start: Offset) -> Wakeups {
        let has_advanced = self.replica.on_fetch_response(high_watermark);
        let woken = if has_advanced {
            self.take_ready_waiters()
        } else {
            Wakeups::new()
        };

        // Request the deletion of the records below the leader's log start offset.
        let start = log_start.min(self.replica.high_watermark());
        self.requested_log_start = self.requested_log_start.max(start);
        woken
    }
}

/// Appends batches copied from another log, preserving their offsets. The source is either the leader's log or a log
/// that is moving to another log directory. A trailing partial batch is ignored.
///
/// If `log` is empty, the first batch may begin before the log start offset. This happens when DeleteRecords has put
/// the source's log start offset in the middle of a batch.
pub(super) fn append_batches(
    log: &mut Log,
    now: Timestamp,
    bytes: &[u8],
    mode: WriteMode,
) -> Result<(), AppendError> {
    let log_end = log.log_end();
    let is_empty = log.log_start() >= log_end;

    if is_empty && let Some(Ok(first)) = Batches::new(bytes).next() {
        let header = first.header;
        let contains_log_end = header.base_offset < log_end && log_end < header.next_offset();
        if contains_log_end {
            log.rewind_below_log_start(header.base_offset)
                .map_err(AppendError::Offline)?;
        }
    }

    log.append_with_gaps(now, &bytes[..complete_batches_len(bytes)], mode)
}

/// Checks the fields of `bytes` that no CRC covers. Returns the batches before the first implausible one, and what is
/// wrong with it. `from` is the offset that was read, and `epoch` is the highest possible leader epoch.
///
/// A last batch that follows a gap is left out too, unless it is the only one. No later batch confirms its base offset,
/// but the next read starts in that gap, and so checks it.
pub(super) fn split_at_implausible_batch(
    bytes: &[u8],
    from: Offset,
    epoch: LeaderEpoch,
) -> (&[u8], Option<String>) {
    let mut len = 0;
    let mut next_offset = from;
    // The position of the previous batch, if a gap precedes it.
    let mut after_gap = None;

    for batch in Batches::new(bytes) {
        let header = match batch {
            Ok(batch) => batch.header,
            Err(BatchError::Truncated { .. }) => break,
            Err(error) => return (&bytes[..len], Some(error.to_string())),
        };

        if header.leader_epoch > epoch {
            let reason = format!(
                "its leader epoch {} is newer than the current epoch {epoch}",
                header.leader_epoch
            );
            return (&bytes[..len], Some(reason));
        }

        // The first batch may start before `from`. Of two that overlap, the first is corrupt if it follows a gap.
        if len > 0 && header.base_offset < next_offset {
            let reason = "its offsets overlap those of another batch".to_owned();
            return (&bytes[..after_gap.unwrap_or(len)], Some(reason));
        }

        after_gap = (header.base_offset > next_offset).then_some(len);
        len += header.size;
        next_offset = header.next_offset();
    }

    // A batch at position 0 is the only one, and is kept even if it follows a gap.
    let confirmed_len = match after_gap {
        Some(position) if position > 0 => position,
        Some(_) | None => len,
    };
    (&bytes[..confirmed_len], None)
}

/// Prepares `bytes`, which were read from a local log at `from`, for a reader that continues after their last batch. A
/// corrupt base offset would make that reader skip records. See [`split_at_implausible_batch`].
///
/// # Errors
/// Fails with `CORRUPT_MESSAGE` if the first batch is implausible.
pub(super) fn truncate_to_plausible_batches(
    bytes: &mut Vec<u8>,
    from: Offset,
) -> Result<(), ApiError> {
    let (plausible, problem) = split_at_implausible_batch(bytes, from, LeaderEpoch(i32::MAX));

    match (plausible.len(), problem) {
        (0, Some(reason)) => {
            let reason = format!("the batch at offset {from} is corrupt: {reason}");
            return Err(ApiError::new(ErrorCode::CorruptMessage, reason));
        }
        // The caller reports a batch that is longer than its segment.
        (0, None) => {}
        (len, _) => bytes.truncate(len),
    }
    Ok(())
}

/// Returns the total size of the complete batches at the start of `bytes`.
pub(super) fn complete_batches_len(bytes: &[u8]) -> usize {
    Batches::new(bytes)
        .map_while(Result::ok)
        .map(|batch| batch.bytes().len())
        .sum()
}

impl super::LockedPartitionState {
    /// Checks that the log follows another one in leader epoch `epoch`: the leader's, or that of a mirror's source.
    fn check_may_truncate(&self, epoch: LeaderEpoch) -> Result<(), ApiError> {
        if self.is_mirrored && self.replica.is_leader() {
            self.check_can_serve(epoch)
        } else {
            self.check_is_follower(epoch)
        }
    }

    /// Checks that this replica is a follower in leader epoch `epoch`. This prevents a fetch response from an earlier
    /// epoch from being applied.
    pub(super) fn check_is_follower(&self, epoch: LeaderEpoch) -> Result<(), ApiError> {
        self.check_online()?;

        if self.replica.is_leader() || self.replica.leader_epoch() != epoch {
            let reason = format!(
                "the response is for leader epoch {epoch}, but the current epoch is {}",
                self.replica.leader_epoch()
            );
            return Err(ApiError::new(ErrorCode::NotLeaderOrFollower, reason));
        }
        Ok(())
    }
}
