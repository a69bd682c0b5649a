//! Decides how much of a flush a log needs in each checkpoint interval.
//!
//! A flush costs about five syncs, however little the log has grown. Most of them only shorten recovery. A log that
//! has grown a little therefore defers its flush, and advances only its *synced offset*: the offset below which its
//! records are durable, although its indexes and producer snapshot may not be. Recovery scans from the recovery
//! point, but reports damage below the synced offset instead of truncating it. See docs/rfcs/0002-write-ahead.md.

use super::{ActiveSegment, Log};
use crate::error::DiskError;
use crate::pending_sync::{FlushScope, PendingLogFlush};
use types::Offset;

/// The number of checkpoint intervals for which a flush can be deferred. After that, no pass visits an idle log.
pub(super) const MAX_DEFERRED_FLUSHES: u8 = 30;
/// The number of bytes that deferred flushes can add to the recovery of one log.
const MAX_DEFERRED_BYTES_PER_LOG: u64 = 4 << 20;
/// The number of bytes that deferred flushes can add to the recovery of one log directory.
const MAX_DEFERRED_BYTES_PER_LOG_DIR: u64 = 1 << 30;

/// What the group commits of a log have made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitProgress {
    /// The records below this offset are durable, and the others will be soon.
    DurableUpTo(Offset),
    /// The log takes no part in group commits.
    NoCommits,
}

impl Log {
    /// Returns the offset below which the records are known to be durable, in their segments or in the write-ahead
    /// file. It is never below the recovery point, and advances only with a flush or [`Log::start_periodic_flush`].
    #[must_use]
    pub fn synced_offset(&self) -> Offset {
        self.synced_offset.max(self.recovery_point)
    }

    /// Starts the flush of a checkpoint interval. Works like [`Log::start_flush`], unless the log has grown only a
    /// little. It then returns at most the active segment to sync, and the recovery point stays where it is.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn start_periodic_flush(
        &mut self,
        commits: CommitProgress,
    ) -> Result<Option<PendingLogFlush>, DiskError> {
        if !self.can_defer_flush() {
            return self.start_flush();
        }
        self.remaining_deferrals -= 1;
        self.leave_bulk_writers();

        match commits {
            CommitProgress::DurableUpTo(offset) => {
                self.advance_synced_offset(offset);
                Ok(None)
            }
            CommitProgress::NoCommits if self.synced_offset() == self.log_end => Ok(None),
            CommitProgress::NoCommits => self.start_segment_sync().map(Some),
        }
    }

    /// Records a change other than an append. The next periodic flush is then not deferred.
    pub(super) fn require_flush(&mut self) {
        self.remaining_deferrals = 0;
        self.set_unflushed(true);
    }

    /// Returns whether all that a flush would cover is a few batches at the end of the active segment.
    fn can_defer_flush(&self) -> bool {
        if self.offline.is_some() || !self.has_unflushed_writes || self.remaining_deferrals == 0 {
            return false;
        }

        // Opening, rolling and truncating the log each make this false.
        let active = self.segments.last().expect("a log should have a segment");
        let was_flushed_in_active_segment = self.recovery_point > active.base
            && self.flushed_snapshot_offset == self.recovery_point;

        let new_bytes = active
            .size
            .saturating_sub(self.flushed_segment_bytes.into());

        was_flushed_in_active_segment
            && !self.epochs_dirty
            && new_bytes <= self.max_deferred_bytes()
    }

    /// Returns the offset below which recovery takes the leader epochs from their checkpoint file instead of from the
    /// batches, whose CRC does not cover them. A flush is deferred only while that file is complete.
    pub(super) fn checkpointed_epochs_end(&self) -> Offset {
        if self.synced_offset > self.recovery_point {
            self.synced_offset
        } else {
            Offset::ZERO
        }
    }

    /// Returns this log's share of the bytes that its log directory may leave to recovery.
    fn max_deferred_bytes(&self) -> u64 {
        let unflushed_logs = match &self.wal {
            Some((write_ahead, _)) => write_ahead.changes().unflushed.count().max(1),
            None => 1,
        };

        let share = MAX_DEFERRED_BYTES_PER_LOG_DIR / unflushed_logs as u64;
        share.min(MAX_DEFERRED_BYTES_PER_LOG)
    }

    /// Returns the sync that makes the records of the active segment durable.
    fn start_segment_sync(&mut self) -> Result<PendingLogFlush, DiskError> {
        let ActiveSegment {
            segment,
            partition_dir,
        } = self.active_segment();

        segment.write_buffered()?;
        segment.is_unflushed = false;
        let file = partition_dir.segment_file_path(segment.base, "log");

        Ok(PendingLogFlush {
            scope: FlushScope::Records,
            files: vec![file],
            dirs: Vec::new(),
            end_offset: self.log_end,
            truncation_count: self.truncation_count,
            has_pending_rename: false,
            has_staged_snapshot: false,
        })
    }

    pub(super) fn advance_synced_offset(&mut self, offset: Offset) {
        assert!(
            offset <= self.log_end,
            "synced offset {offset} passes the log end {}",
            self.log_end
        );
        self.synced_offset = self.synced_offset.max(offset);
    }

    /// Lowers the recovery point and the synced offset to at most `offset`.
    pub(super) fn lower_synced_offsets_to(&mut self, offset: Offset) {
        self.recovery_point = self.recovery_point.min(offset);
        self.synced_offset = self.synced_offset.min(offset);
    }
}
