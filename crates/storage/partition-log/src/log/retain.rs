//! Retention: deletes segments that are too old, too many, or below the log start. Files are renamed at once and
//! removed after a delay, so that a reader in the middle of one is not cut off.

use super::Log;
use crate::deletion::{Deletion, GivenUp};
use crate::error::{DiskError, ReadError};
use crate::producers::SNAPSHOT;
use crate::segment::Segment;
use std::path::PathBuf;
use std::sync::Arc;
use types::{ErrorCode, Offset, Refusal, Timestamp};

/// A new segment is begun only to give back at least so many bytes of the active one: it costs a few files of its own.
const WORTH_ROLLING_BYTES: u64 = 1 << 20;

impl Log {
    /// Checks that the log may start at `offset`.
    ///
    /// # Errors
    /// OFFSET_OUT_OF_RANGE above the high watermark.
    pub fn check_start(&self, offset: Offset, high_watermark: Offset) -> Result<(), Refusal> {
        if offset > high_watermark {
            let why = format!("offset {offset} is above the high watermark {high_watermark}");
            return Err(Refusal::new(ErrorCode::OffsetOutOfRange, why));
        }
        Ok(())
    }

    /// Moves the log start up to `offset`, which may not be above `high_watermark`.
    ///
    /// # Errors
    /// OFFSET_OUT_OF_RANGE above the high watermark.
    pub fn delete_records(&mut self, offset: Offset, high_watermark: Offset) -> Result<Offset, Refusal> {
        self.check_start(offset, high_watermark)?;
        self.move_start(offset);
        Ok(self.log_start())
    }

    /// Drops the segments that retention no longer keeps; never one that reaches above `high_watermark` (R27).
    ///
    /// # Errors
    /// Disk errors; damage.
    pub fn retain(&mut self, now: Timestamp, high_watermark: Offset) -> Result<Option<Deletion>, ReadError> {
        let mut surplus = match u64::try_from(self.config.retention_bytes) {
            Ok(kept) if self.config.delete => self.size_bytes().saturating_sub(kept),
            _ => 0,
        };
        let disk = Arc::clone(&self.disk);
        let (mut dropped, mut rolls) = (0, false);
        for at in 0..self.segments.len() {
            let end = self.segments.get(at + 1).map_or(self.log_end, |next| next.base);
            let is_active = at + 1 == self.segments.len();
            let is_below_start = self.is_below_start(at);
            let segment = &mut self.segments[at];
            // Compaction may have left nothing of a segment before the active one: it goes when its time has come, and
            // what follows with it.
            if end > high_watermark || (is_active && segment.size == 0) {
                break;
            }
            // A size limit counts only whole segments beyond it, as Kafka's does.
            let too_many = surplus > 0 && surplus >= segment.size;
            let too_old = self.config.delete && self.config.retention_ms >= 0 && {
                let newest = segment.newest(disk.as_ref(), &self.folder)?;
                now.millis_since(newest) > self.config.retention_ms
            };
            if !is_below_start && !too_many && !too_old {
                break;
            }
            // Records that only this log has stay, however old they are. The active segment is closed, so that it can
            // be copied.
            if self.config.tiered && !is_below_start && end > self.tiered_to {
                rolls = is_active && segment.size >= WORTH_ROLLING_BYTES;
                break;
            }
            surplus = surplus.saturating_sub(segment.size);
            dropped = at + 1;
        }
        if rolls {
            self.roll()?;
        }
        Ok(self.drop_front(dropped)?)
    }

    /// Drops the segments of which every record was deleted. Kafka leaves that to the next retention, and keeps the
    /// active segment.
    ///
    /// # Errors
    /// Disk errors.
    pub fn drop_deleted(&mut self) -> Result<Option<Deletion>, DiskError> {
        let deleted = (0..self.segments.len()).take_while(|at| self.is_below_start(*at)).count();
        self.drop_front(deleted)
    }

    /// Whether all records of a segment were deleted, and dropping it gives space back.
    fn is_below_start(&self, at: usize) -> bool {
        match self.segments.get(at + 1) {
            Some(next) => next.base <= self.log_start,
            None => self.log_end <= self.log_start && self.segments[at].size >= WORTH_ROLLING_BYTES,
        }
    }

    /// Drops the first `count` segments. When these are all, a new one is begun first.
    fn drop_front(&mut self, count: usize) -> Result<Option<Deletion>, DiskError> {
        if count == 0 {
            return Ok(None);
        }
        if count == self.segments.len() {
            self.roll()?;
        }
        self.keep_producers_before(self.segments[count].base)?;
        let mut dropped: Vec<Segment> = self.segments.drain(..count).collect();
        let files = GivenUp(dropped.iter_mut().filter_map(Segment::take_file).collect());
        let mut paths = Vec::new();
        for segment in &dropped {
            for suffix in ["log", "index", "timeindex", "txnindex", SNAPSHOT] {
                paths.extend(self.rename_deleted(self.folder.file(segment.base, suffix))?);
            }
        }
        let first = self.segments[0].base;
        self.leave_to_tiers(first);
        // Not up to the log start: until that is in its checkpoint, a crash takes it back to the first segment's base.
        // The epochs of records in tiered storage tell which of its copies are this log's.
        let is_shorter = self.epochs.truncate_start(first.min(self.log_start()));
        // Recovery reads epochs that are not flushed back from the batches, which are here no more.
        if is_shorter || (self.config.tiered && self.epochs_dirty) {
            self.epochs.store(self.disk.as_ref(), &self.folder.path())?;
        }
        Ok(Some(Deletion::of_files(paths, files, self.config.file_delete_delay_ms)))
    }

    /// Syncs the producers' snapshot at `first`, unless a flush has. Once the segments before it are gone, it is all
    /// that a recovery has of their batches and open transactions.
    fn keep_producers_before(&self, first: Offset) -> Result<(), DiskError> {
        if self.producers.is_empty() || first < self.recovery_point {
            return Ok(());
        }
        crate::sync_files(self.disk.as_ref(), self.folder.log_dir(), &[self.folder.file(first, SNAPSHOT)])
    }

    /// Gives up the files that the log has open, because its topic was deleted. The log must not be used any more: what
    /// has the names of its files from now on may be another topic's.
    pub fn give_up(&mut self) -> GivenUp {
        GivenUp(self.segments.iter_mut().filter_map(Segment::take_file).collect())
    }

    pub(super) fn rename_deleted(&self, file: PathBuf) -> Result<Option<PathBuf>, DiskError> {
        let mut renamed = file.clone().into_os_string();
        renamed.push(".deleted");
        let renamed = PathBuf::from(renamed);
        match self.disk.rename(&file, &renamed) {
            Ok(()) => Ok(Some(renamed)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DiskError::on("rename", &file)(error)),
        }
    }
}
