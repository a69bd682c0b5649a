//! Copying from the leader: what a follower appends, and where it cuts its log.

use super::append::append_refusal;
use super::{Partition, Queued, offline, wake};
use log_dirs::Commit;
use partition_log::{AppendError, DiskError, Log, LogError};
use record::{BatchHeader, Batches};
use std::sync::Arc;
use types::{ErrorCode, LeaderEpoch, Offset, Refusal, Timestamp};

/// Where a follower stands in its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copied {
    /// The offset that it asks for next: under fsync the first that is not on disk, unless it is catching up.
    pub next: Offset,
    /// The end of its log.
    pub log_end: Offset,
    /// The epoch of its last record; [`LeaderEpoch::NONE`] when there is none.
    pub last_epoch: LeaderEpoch,
    /// The epoch that it follows in.
    pub leader_epoch: LeaderEpoch,
    /// The first offset that it has.
    pub log_start: Offset,
}

impl Partition {
    /// Where this replica stands, if it follows another.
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

    /// Whether it has records that a commit is still to make durable.
    pub fn awaits_sync(&self) -> bool {
        self.lock().replica.awaits_sync()
    }

    /// Appends what the leader of `epoch` has answered: whole batches, which may be followed by a part of one. Returns
    /// whether there was anything.
    ///
    /// # Errors
    /// NOT_LEADER_OR_FOLLOWER when the answer is of an epoch that is over, and those of the disk.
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
        // Records that the leader has deleted go here too.
        let start = log_start.min(state.replica.high_watermark());
        state.wanted_start = state.wanted_start.max(start);
        // The copier asks for a commit itself, unless it is catching up. Then the commit begins here, at once: small
        // rounds keep the disk free for others.
        let enqueues = state.replica.fetch_from() == end && state.queue(Queued::Now) == Queued::Now;
        drop(state);
        if enqueues {
            self.home.load().committer.enqueue_unawaited(Arc::clone(self) as Arc<dyn Commit>);
        }
        wake(woken);
        Ok(end > before)
    }

    /// The first half of a cut to where this log parts from the leader's: `shared` is the newest epoch that both may
    /// have, and where it ends in the leader's log. Returns where the cut is to be, which after an unclean election
    /// may be below the log start. The checkpoint of the recovery point has to be written before [`Partition::cut`].
    ///
    /// # Errors
    /// NOT_LEADER_OR_FOLLOWER when this was said in an epoch that is over.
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

    /// The second half: cuts the log to end at `to`, and makes what is left durable.
    ///
    /// # Errors
    /// As [`Partition::prepare_cut`], and those of the disk.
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

    /// Empties the log and begins again at `start`, where the leader's log begins by now. The checkpoint of the
    /// recovery point has to say nothing of it.
    ///
    /// # Errors
    /// As [`Partition::cut`].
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

/// Appends batches of another log with their offsets: of a leader's, or of the log that moves to another log dir. A
/// last batch that is cut off is left out.
///
/// DeleteRecords may have put the other log's start within a batch. An empty log then begins before its start.
pub(super) fn append_batches(log: &mut Log, now: Timestamp, bytes: &[u8]) -> Result<(), AppendError> {
    let is_empty = log.log_start() >= log.log_end();
    let first = Batches::new(bytes).next().and_then(Result::ok).map(|batch| batch.header);
    let holds_end = |first: &BatchHeader| first.base_offset < log.log_end() && first.next_offset() > log.log_end();
    if let Some(first) = first.filter(|first| is_empty && holds_end(first)) {
        log.begin_within(first.base_offset).map_err(AppendError::Offline)?;
    }
    log.append_with_gaps(now, &bytes[..whole_len(bytes)])
}

/// Bytes of the whole batches that `bytes` begin with.
pub(super) fn whole_len(bytes: &[u8]) -> usize {
    Batches::new(bytes).map_while(Result::ok).map(|batch| batch.bytes().len()).sum()
}

impl super::State {
    /// An answer of an earlier epoch says nothing of this one (R06).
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
