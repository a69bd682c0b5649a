//! The follower side of replication: appending the leader's batches and truncating the log.

use super::append::append_refusal;
use super::{CommitQueueStatus, Partition, offline, wake};
use log_dirs::Commit;
use partition_log::{AppendError, DiskError, Log, LogError};
use record::{BatchHeader, Batches};
use std::sync::Arc;
use types::{ErrorCode, LeaderEpoch, Offset, Refusal, Timestamp};

/// A follower's fetch position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copied {
    /// The next offset to fetch. With fsync durability this is the first offset not on disk, unless the follower is
    /// catching up.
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
    pub fn copied(&self) -> Option<Copied> {
        let state = self.lock();
        if state.replica.leads() || state.deleted || state.log.offline().is_some() {
            return None;
        }
        let log_end = state.log.log_end();
        let has_records = log_end > state.log.log_start();
        let last = if has_records { state.log.epochs().epoch_of(Offset(log_end.0 - 1)) } else { None };
        Some(Copied {
            next: state.replica.fetch_from(),
            log_end,
            last_epoch: last.unwrap_or(LeaderEpoch::NONE),
            leader_epoch: state.replica.leader().1,
            log_start: state.log.log_start(),
        })
    }

    /// Returns whether the log has records that a commit has yet to make durable.
    pub fn awaits_sync(&self) -> bool {
        self.lock().replica.awaits_sync()
    }

    /// Appends the records fetched from the leader of `epoch`: complete batches, possibly followed by a partial one.
    /// Returns whether anything was appended.
    ///
    /// # Errors
    /// Returns NOT_LEADER_OR_FOLLOWER if the response is from a stale epoch, or a storage error.
    pub fn append_copied(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        bytes: &[u8],
        high_watermark: Offset,
        log_start: Offset,
        now: Timestamp,
    ) -> Result<bool, Refusal> {
        let mut state = self.lock();
        state.check_follows(epoch)?;
        let before = state.log.log_end();
        let appended = append_batches(&mut state.log, now, bytes);
        if let Err(error) = appended {
            drop(state);
            if let AppendError::Offline(error) = &error {
                self.home.load().committer.break_with(error);
            }
            return Err(append_refusal(error));
        }
        let end = state.log.log_end();
        state.replica.on_appended(end);
        let woken = if state.replica.on_answered(high_watermark) { state.woken() } else { Vec::new() };
        // Delete the records that the leader has deleted.
        let start = log_start.min(state.replica.high_watermark());
        state.wanted_start = state.wanted_start.max(start);
        // The replica fetcher requests the commit itself, unless it is catching up. In that case the commit starts
        // here, immediately: small commits keep the disk available for others.
        let enqueues =
            state.replica.fetch_from() == end && state.queue(CommitQueueStatus::Now) == CommitQueueStatus::Now;
        drop(state);
        if enqueues {
            self.home.load().committer.enqueue_unawaited(Arc::clone(self) as Arc<dyn Commit>);
        }
        wake(woken);
        Ok(end > before)
    }

    /// Prepares to truncate the log at the point where it diverges from the leader's. `shared` is the latest epoch that
    /// both may have, with its end offset in the leader's log. Returns the truncation offset, which after an unclean
    /// election may be below the log start offset. The recovery point checkpoint must be written before calling
    /// [`Partition::cut`].
    ///
    /// # Errors
    /// Returns NOT_LEADER_OR_FOLLOWER if `epoch` is stale.
    pub fn prepare_cut(&self, epoch: LeaderEpoch, shared: (LeaderEpoch, Offset)) -> Result<Offset, Refusal> {
        let mut state = self.lock();
        state.check_follows(epoch)?;
        let log_end = state.log.log_end();
        let to = match state.log.epochs().end_of(shared.0, log_end) {
            Some((_, end)) => end.min(shared.1),
            None => shared.1.min(log_end),
        };
        state.log.prepare_cut(to);
        Ok(to)
    }

    /// Completes a truncation: truncates the log to `to` and makes the remainder durable.
    ///
    /// # Errors
    /// Returns the errors of [`Partition::prepare_cut`], or a storage error.
    pub fn cut(&self, epoch: LeaderEpoch, to: Offset) -> Result<(), Refusal> {
        let mut state = self.lock();
        state.check_follows(epoch)?;
        let (log_end, high_watermark) = (state.log.log_end(), state.replica.high_watermark());
        if to < high_watermark {
            tracing::warn!(partition = %self.tp, %to, %high_watermark, "truncating committed records: an out-of-sync replica became the leader");
        }
        let done = state.log.truncate_to(to).and_then(|()| Ok(state.log.sync_uncertain()?));
        self.settle_cut(state, done, |replica, end| {
            replica.on_truncated(end);
            replica.on_durable(end);
        })?;
        tracing::info!(partition = %self.tp, from = %log_end, %to, "truncated records that the leader does not have");
        Ok(())
    }

    /// Truncates the log fully and restarts it at `start`, the leader's current log start offset. The recovery point
    /// checkpoint must not cover any of this log.
    ///
    /// # Errors
    /// Same as [`Partition::cut`].
    pub fn begin_at(&self, epoch: LeaderEpoch, start: Offset) -> Result<(), Refusal> {
        let mut state = self.lock();
        state.check_follows(epoch)?;
        let done = state.log.truncate_fully(start);
        self.settle_cut(state, done, replication::Replica::begin_at)?;
        tracing::info!(partition = %self.tp, %start, "fully truncated the replica; restarting at the leader's log start offset");
        Ok(())
    }

    pub(super) fn settle_cut(
        &self,
        mut state: parking_lot::MutexGuard<'_, super::State>,
        done: Result<(), LogError>,
        note: impl FnOnce(&mut replication::Replica, Offset),
    ) -> Result<(), Refusal> {
        if let Err(error) = done {
            drop(state);
            let error = match error {
                LogError::Disk(error) => error,
                other => DiskError::on("cut", self.tp.to_string().as_ref())(std::io::Error::other(other.to_string())),
            };
            self.home.load().committer.break_with(&error);
            return Err(offline(&error));
        }
        let end = state.log.log_end();
        state.copied_to.take_if(|copied| **copied > end);
        state.wanted_start = state.wanted_start.min(end);
        note(&mut state.replica, end);
        Ok(())
    }
}

/// Appends batches from another log, preserving their offsets. The source is the leader's log, or a log that is moving
/// to another log directory. A trailing partial batch is ignored.
///
/// DeleteRecords may have put the source's log start offset inside a batch. An empty log then begins before its start
/// offset.
pub(super) fn append_batches(log: &mut Log, now: Timestamp, bytes: &[u8]) -> Result<(), AppendError> {
    let is_empty = log.log_start() >= log.log_end();
    let first = Batches::new(bytes).next().and_then(Result::ok).map(|batch| batch.header);
    let holds_end = |first: &BatchHeader| first.base_offset < log.log_end() && first.next_offset() > log.log_end();
    if let Some(first) = first.filter(|first| is_empty && holds_end(first)) {
        log.begin_within(first.base_offset).map_err(AppendError::Offline)?;
    }
    log.append_with_gaps(now, &bytes[..whole_len(bytes)])
}

/// Returns the total size of the complete batches at the start of `bytes`.
pub(super) fn whole_len(bytes: &[u8]) -> usize {
    Batches::new(bytes).map_while(Result::ok).map(|batch| batch.bytes().len()).sum()
}

impl super::State {
    /// Checks that this replica is a follower in `epoch`. A response from an earlier epoch does not apply to the
    /// current one.
    pub(super) fn check_follows(&self, epoch: LeaderEpoch) -> Result<(), Refusal> {
        self.check_exists()?;
        if let Some(error) = self.log.offline() {
            return Err(offline(error));
        }
        if self.replica.leads() || self.replica.leader().1 != epoch {
            let why = format!(
                "the response is for leader epoch {epoch}, but the current epoch is {}",
                self.replica.leader().1
            );
            return Err(Refusal::new(ErrorCode::NotLeaderOrFollower, why));
        }
        Ok(())
    }
}
