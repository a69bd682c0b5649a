//! Retention: deletes segments by age, by log size, or because they are below the log start offset. Files are renamed
//! immediately and removed after a delay, so that reads in progress can finish.

use super::Log;
use crate::deletion::{DelayedDeletion, ReleasedFiles};
use crate::error::{DiskError, ReadError};
use crate::producers::SNAPSHOT;
use crate::removal::RemovalReason;
use crate::segment::Segment;
use std::path::PathBuf;
use std::sync::Arc;
use types::{ApiError, ErrorCode, Offset, Timestamp};

/// When DeleteRecords covers the whole active segment, the segment is rolled and deleted only if it has at least this
/// many bytes. Freeing less space is not worth creating the files of a new segment.
const MIN_BYTES_TO_ROLL_ON_DELETE: u64 = 1 << 20;

impl Log {
    /// Checks that `offset` is a valid log start offset.
    ///
    /// # Errors
    ///
    /// Returns `OFFSET_OUT_OF_RANGE` if it is above the high watermark.
    pub fn check_start(&self, offset: Offset, high_watermark: Offset) -> Result<(), ApiError> {
        if offset > high_watermark {
            let reason = format!("offset {offset} is above the high watermark {high_watermark}");
            return Err(ApiError::new(ErrorCode::OffsetOutOfRange, reason));
        }
        Ok(())
    }

    /// Advances the log start offset to `offset` and returns the resulting log start offset.
    ///
    /// # Errors
    ///
    /// Returns `OFFSET_OUT_OF_RANGE` if `offset` is above `high_watermark`.
    pub fn delete_records(
        &mut self,
        offset: Offset,
        high_watermark: Offset,
    ) -> Result<Offset, ApiError> {
        self.check_start(offset, high_watermark)?;
        self.advance_start_offset(offset);
        Ok(self.log_start())
    }

    /// Deletes the segments that exceed the retention limits. Never deletes a segment that extends above
    /// `high_watermark`.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data.
    pub fn apply_retention(
        &mut self,
        now: Timestamp,
        high_watermark: Offset,
    ) -> Result<Option<DelayedDeletion>, ReadError> {
        self.delete_segments_past_retention(now, high_watermark, self.log_end)
    }

    /// Works like [`Log::apply_retention`], but never lets `now` advance the log start offset, so that a follower with
    /// a wrong clock loses no records. A segment expires by age only if it is below the log start offset, which follows
    /// the leader's, or if its records are in tiered storage.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data.
    pub fn apply_follower_retention(
        &mut self,
        now: Timestamp,
        high_watermark: Offset,
    ) -> Result<Option<DelayedDeletion>, ReadError> {
        let expirable_end = if self.config.tiered {
            self.log_end
        } else {
            self.log_start
        };
        self.delete_segments_past_retention(now, high_watermark, expirable_end)
    }

    /// Applies the retention limits. The age limit applies only to segments that end at or below `expirable_end`.
    fn delete_segments_past_retention(
        &mut self,
        now: Timestamp,
        high_watermark: Offset,
        expirable_end: Offset,
    ) -> Result<Option<DelayedDeletion>, ReadError> {
        let mut surplus = match u64::try_from(self.config.retention_bytes) {
            Ok(retention_bytes) if self.config.delete => {
                self.size_bytes().saturating_sub(retention_bytes)
            }
            _ => 0,
        };
        let disk = Arc::clone(&self.disk);
        let (mut dropped, mut rolls) = (0, false);
        for at in 0..self.segments.len() {
            let end = self
                .segments
                .get(at + 1)
                .map_or(self.log_end, |next| next.base);
            let is_active = at + 1 == self.segments.len();
            let is_below_start = self.is_below_log_start(at);
            let segment = &mut self.segments[at];
            // Stop at an empty segment only if it is the active one. An older segment that compaction emptied is
            // deleted when it expires, so that it does not block retention of the segments after it.
            if end > high_watermark || (is_active && segment.size == 0) {
                break;
            }
            // The age of a missing segment is unknown, so it expires with the next one. It is no loss if tiered storage
            // has its records.
            if segment.is_missing && !is_below_start {
                if self.config.tiered && end <= self.remote_end_offset && dropped == at {
                    dropped = at + 1;
                }
                continue;
            }
            // As in Kafka, `retention.bytes` deletes a segment only if the log exceeds the limit by at least the
            // segment's size.
            let too_many = surplus > 0 && surplus >= segment.size;
            let too_old =
                self.config.delete && self.config.retention_ms >= 0 && end <= expirable_end && {
                    let newest = segment.largest_timestamp(disk.as_ref(), &self.partition_dir)?;
                    now.millis_since(newest) > self.config.retention_ms
                };
            if !is_below_start && !too_many && !too_old {
                break;
            }
            // Never delete records that are not in tiered storage yet, however old. Roll the active segment so that it
            // can be uploaded, or expire. An idle partition would otherwise keep its last records forever
            // (KAFKA-15047).
            if self.config.tiered
                && !is_below_start
                && (end > self.remote_end_offset || self.keeps_uploaded_segments)
            {
                rolls = is_active && (too_old || segment.size >= MIN_BYTES_TO_ROLL_ON_DELETE);
                break;
            }
            surplus = surplus.saturating_sub(segment.size);
            dropped = at + 1;
        }
        if rolls {
            self.roll()?;
        }
        Ok(self.delete_oldest_segments(dropped, RemovalReason::Retention)?)
    }

    /// Deletes the segments that are entirely below the log start offset. Unlike Kafka, which waits for the next
    /// retention check, this happens immediately and can include the active segment.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn drop_deleted(&mut self) -> Result<Option<DelayedDeletion>, DiskError> {
        let deleted = (0..self.segments.len())
            .take_while(|at| self.is_below_log_start(*at))
            .count();
        self.delete_oldest_segments(deleted, RemovalReason::BelowLogStart)
    }

    /// Returns whether the segment at index `at` lies entirely below the log start offset and is worth removing. The
    /// active segment is worth removing only if it has at least `MIN_BYTES_TO_ROLL_ON_DELETE` bytes.
    fn is_below_log_start(&self, at: usize) -> bool {
        match self.segments.get(at + 1) {
            Some(next) => next.base <= self.log_start,
            None => {
                self.log_end <= self.log_start
                    && self.segments[at].size >= MIN_BYTES_TO_ROLL_ON_DELETE
            }
        }
    }

    /// Deletes the oldest `count` segments. If that includes the active segment, a new active segment is rolled first.
    fn delete_oldest_segments(
        &mut self,
        count: usize,
        reason: RemovalReason,
    ) -> Result<Option<DelayedDeletion>, DiskError> {
        if count == 0 {
            return Ok(None);
        }
        if count == self.segments.len() {
            self.roll()?;
        }
        self.sync_producer_snapshot(self.segments[count].base)?;

        // The leader epochs of a tiered log identify its remote segments. Recovery rebuilds unflushed epochs from the
        // batches, so they must be on disk before any batch is gone.
        let may_await_flush = self.epochs_dirty || self.segments[count].base > self.recovery_point;
        if self.config.tiered && may_await_flush {
            self.epochs
                .store(self.disk.as_ref(), &self.partition_dir.path())?;
        }
        self.begin_removal(0..count, None, reason)?;

        let mut dropped: Vec<Segment> = self.segments.drain(..count).collect();
        let files = ReleasedFiles(dropped.iter_mut().filter_map(Segment::take_file).collect());
        let mut paths = Vec::new();
        for segment in &dropped {
            for suffix in ["log", "index", "timeindex", "txnindex", SNAPSHOT] {
                paths.extend(self.rename_with_deleted_suffix(
                    self.partition_dir.segment_file_path(segment.base, suffix),
                )?);
            }
        }
        let first = self.segments[0].base;
        self.advance_local_start_offset(first);
        // Remove only the leader epochs below the first segment's base offset, even if the log start offset is higher.
        // If the node crashes before checkpointing the log start offset, that offset falls back to the first segment's
        // base offset. Also keep the epochs of records in tiered storage, because they identify which remote segments
        // belong to this log.
        let is_shorter = self.epochs.truncate_from_start(first.min(self.log_start()));
        if is_shorter {
            self.epochs
                .store(self.disk.as_ref(), &self.partition_dir.path())?;
        }
        Ok(Some(DelayedDeletion::for_files(
            paths,
            files,
            self.config.file_delete_delay_ms,
        )))
    }

    /// Syncs the producer snapshot at offset `first`, unless a flush has already synced it. Once the segments before
    /// `first` are deleted, recovery can restore their producer state and open transactions only from this snapshot.
    pub(super) fn sync_producer_snapshot(&self, first: Offset) -> Result<(), DiskError> {
        if self.producers.is_empty() || first < self.recovery_point {
            return Ok(());
        }
        crate::sync_files(
            self.disk.as_ref(),
            self.partition_dir.log_dir(),
            &[self.partition_dir.segment_file_path(first, SNAPSHOT)],
        )
    }

    /// Releases the log's open files because its topic was deleted. The log must not be used afterward, since its file
    /// names may then belong to another topic.
    pub fn release_for_deletion(&mut self) -> ReleasedFiles {
        self.set_unflushed(false);
        self.set_high_watermark_advanced(false);
        // A commit that is still in progress must not report this log again.
        self.wal = None;
        ReleasedFiles(
            self.segments
                .iter_mut()
                .filter_map(Segment::take_file)
                .collect(),
        )
    }

    pub(super) fn rename_with_deleted_suffix(
        &self,
        file: PathBuf,
    ) -> Result<Option<PathBuf>, DiskError> {
        let mut renamed = file.clone().into_os_string();
        renamed.push(".deleted");
        let renamed = PathBuf::from(renamed);
        match self.disk.rename(&file, &renamed) {
            Ok(()) => Ok(Some(renamed)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DiskError::context("rename", &file)(error)),
        }
    }
}
