//! Retention: deletes segments by age, by log size, or because they are below the log start offset. Files are renamed
//! immediately and removed after a delay, so that reads in progress can finish.

use super::Log;
use super::list_change::{ListChange, StagedFile, Unlisting};
use crate::commit::sync_file_if_exists;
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

/// The role of the replica that applies retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetentionRole {
    /// Segments expire by this node's clock.
    Leader,
    /// This node's clock never advances the log start offset, so that a follower with a wrong clock loses no records.
    /// A segment expires by age only if it is below the log start offset, which follows the leader's, or if its records
    /// are in tiered storage.
    Follower,
}

/// What retention must do to a log.
#[derive(Default)]
struct ExpiredSegments {
    /// The number of oldest segments to delete.
    count: usize,
    /// Whether the active segment has expired, but must first be closed and uploaded.
    needs_roll: bool,
}

/// What retention does with one segment, provided that no older segment has ended the search.
enum SegmentVerdict {
    Delete,
    /// The segment and all later ones stay.
    Retain,
    /// The active segment stays, but is closed so that it can be uploaded.
    Roll,
    /// The segment's file is missing, so its age is unknown.
    Missing {
        is_uploaded: bool,
    },
}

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

    /// Records that this machine's clock is `lag_ms` behind, so that segments without timestamps are younger than their
    /// files appear.
    pub fn on_slow_clock(&mut self, lag_ms: u64) {
        self.rare.on_slow_clock(lag_ms);
    }

    /// Deletes the segments that exceed the retention limits, as the leader. See [`Log::apply_retention_as`].
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data.
    pub fn apply_retention(
        &mut self,
        now: Timestamp,
        high_watermark: Offset,
    ) -> Result<Option<DelayedDeletion>, ReadError> {
        self.apply_retention_as(RetentionRole::Leader, now, high_watermark)
    }

    /// Deletes the segments that exceed the retention limits. Never deletes a segment that extends above
    /// `high_watermark`.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data.
    pub fn apply_retention_as(
        &mut self,
        role: RetentionRole,
        now: Timestamp,
        high_watermark: Offset,
    ) -> Result<Option<DelayedDeletion>, ReadError> {
        let expired = self.find_expired_segments(role, now, high_watermark)?;

        if expired.needs_roll {
            self.roll()?;
        }
        Ok(self.delete_oldest_segments(expired.count, RemovalReason::Retention)?)
    }

    /// Takes the segments that [`Log::apply_retention_as`] would delete off the segment list. If the caller syncs the
    /// result and keeps it until that call, the call needs no sync, and deletes no other segments.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data.
    pub fn prepare_retention(
        &mut self,
        role: RetentionRole,
        now: Timestamp,
        high_watermark: Offset,
    ) -> Result<Option<Arc<Unlisting>>, ReadError> {
        let expired = self.find_expired_segments(role, now, high_watermark)?;

        Ok(self.unlist_oldest_segments(expired.count)?)
    }

    /// Selects the oldest segments that exceed a retention limit or are below the log start offset.
    fn find_expired_segments(
        &mut self,
        role: RetentionRole,
        now: Timestamp,
        high_watermark: Offset,
    ) -> Result<ExpiredSegments, ReadError> {
        let mut surplus_bytes = self.bytes_above_retention();
        let mut expired = ExpiredSegments::default();

        for segment_index in 0..self.segments.len() {
            let size = self.segments[segment_index].size;
            // Stop at an empty segment only if it is the active one. An older segment that compaction emptied is
            // deleted when it expires, so that it does not block retention of the segments after it.
            let is_empty_active = segment_index + 1 == self.segments.len() && size == 0;
            if self.segment_end(segment_index) > high_watermark || is_empty_active {
                break;
            }

            match self.retention_verdict(segment_index, surplus_bytes, role, now)? {
                SegmentVerdict::Delete => {
                    surplus_bytes = surplus_bytes.saturating_sub(size);
                    expired.count = segment_index + 1;
                }
                // A missing segment expires with the next one, or at once if tiered storage has its records.
                SegmentVerdict::Missing { is_uploaded } => {
                    let are_all_older_expired = expired.count == segment_index;
                    if is_uploaded && are_all_older_expired {
                        expired.count = segment_index + 1;
                    }
                }
                SegmentVerdict::Roll => {
                    expired.needs_roll = true;
                    break;
                }
                SegmentVerdict::Retain => break,
            }
        }

        Ok(expired)
    }

    /// Applies the retention limits to one segment. `surplus_bytes` is the amount by which the log exceeds
    /// `retention.bytes` without the older segments.
    fn retention_verdict(
        &mut self,
        segment_index: usize,
        surplus_bytes: u64,
        role: RetentionRole,
        now: Timestamp,
    ) -> Result<SegmentVerdict, ReadError> {
        let end = self.segment_end(segment_index);
        let size = self.segments[segment_index].size;
        let is_active = segment_index + 1 == self.segments.len();
        let is_below_start = self.is_below_log_start(segment_index);

        if self.segments[segment_index].is_missing && !is_below_start {
            let is_uploaded = self.config.tiered && end <= self.remote_end_offset;
            return Ok(SegmentVerdict::Missing { is_uploaded });
        }

        // As in Kafka, `retention.bytes` deletes a segment only if the log exceeds the limit by at least the
        // segment's size.
        let is_surplus = surplus_bytes > 0 && surplus_bytes >= size;
        let is_too_old = self.is_too_old(segment_index, role, now)?;
        if is_below_start {
            return Ok(SegmentVerdict::Delete);
        }
        if !is_surplus && !is_too_old {
            return Ok(SegmentVerdict::Retain);
        }

        // Never delete records that are not in tiered storage yet, however old.
        let needs_local_copy =
            self.config.tiered && (end > self.remote_end_offset || self.keeps_uploaded_segments);
        if !needs_local_copy {
            return Ok(SegmentVerdict::Delete);
        }

        // An idle partition would keep its last records forever if its active segment were not rolled (KAFKA-15047).
        if is_active && (is_too_old || size >= MIN_BYTES_TO_ROLL_ON_DELETE) {
            Ok(SegmentVerdict::Roll)
        } else {
            Ok(SegmentVerdict::Retain)
        }
    }

    /// Returns the number of bytes by which the log exceeds `retention.bytes`, if that limit applies.
    fn bytes_above_retention(&self) -> u64 {
        match u64::try_from(self.config.retention_bytes) {
            Ok(retention_bytes) if self.config.delete => {
                self.size_bytes().saturating_sub(retention_bytes)
            }
            _ => 0,
        }
    }

    /// Returns whether a segment may be deleted because of its age.
    fn is_too_old(
        &mut self,
        segment_index: usize,
        role: RetentionRole,
        now: Timestamp,
    ) -> Result<bool, ReadError> {
        let has_age_limit = self.config.delete && self.config.retention_ms >= 0;
        let may_use_own_clock = role == RetentionRole::Leader
            || self.config.tiered
            || self.segment_end(segment_index) <= self.log_start;
        if !has_age_limit || !may_use_own_clock {
            return Ok(false);
        }

        let newest = self.segments[segment_index].largest_timestamp(
            self.disk.as_ref(),
            &self.partition_dir,
            self.rare.file_clock_lag_ms(),
        )?;
        Ok(now.millis_since(newest) > self.config.retention_ms)
    }

    /// Deletes the segments that are entirely below the log start offset. Unlike Kafka, which waits for the next
    /// retention check, this happens immediately and can include the active segment.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn drop_deleted(&mut self) -> Result<Option<DelayedDeletion>, DiskError> {
        let count = self.segment_count_below_log_start();

        self.delete_oldest_segments(count, RemovalReason::BelowLogStart)
    }

    /// Works like [`Log::prepare_retention`], for [`Log::drop_deleted`].
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn prepare_drop_deleted(&mut self) -> Result<Option<Arc<Unlisting>>, DiskError> {
        let count = self.segment_count_below_log_start();

        self.unlist_oldest_segments(count)
    }

    fn segment_count_below_log_start(&self) -> usize {
        (0..self.segments.len())
            .take_while(|segment_index| self.is_below_log_start(*segment_index))
            .count()
    }

    fn unlist_oldest_segments(
        &mut self,
        count: usize,
    ) -> Result<Option<Arc<Unlisting>>, DiskError> {
        if count == 0 {
            return Ok(None);
        }
        if count == self.segments.len() {
            self.roll()?;
        }

        let new_first_base = self.segments[count].base;
        let change = ListChange {
            removed: self.segments[0].base..new_first_base,
            replacement: None,
        };
        let staged = self
            .must_store_epochs(new_first_base)
            .then(|| StagedFile::LeaderEpochs(self.epochs.clone()));
        let files = Vec::from_iter(self.unsynced_producer_snapshot(new_first_base));

        self.start_unlisting(change, staged, files)
    }

    /// Returns whether a segment lies entirely below the log start offset and is worth removing. The
    /// active segment is worth removing only if it has at least `MIN_BYTES_TO_ROLL_ON_DELETE` bytes.
    fn is_below_log_start(&self, segment_index: usize) -> bool {
        match self.segments.get(segment_index + 1) {
            Some(next) => next.base <= self.log_start,
            None => {
                self.log_end <= self.log_start
                    && self.segments[segment_index].size >= MIN_BYTES_TO_ROLL_ON_DELETE
            }
        }
    }

    /// Deletes the oldest `count` segments. If that includes the active segment, a new active segment is rolled first.
    /// After an unlisting, deletes either exactly its segments or none.
    fn delete_oldest_segments(
        &mut self,
        mut count: usize,
        reason: RemovalReason,
    ) -> Result<Option<DelayedDeletion>, DiskError> {
        let unlisting = self
            .durable_unlisting()
            .filter(|unlisting| unlisting.change.replacement.is_none());
        if let Some(unlisting) = &unlisting {
            let unlisted_count = self.segment_index_for(unlisting.change.removed.end);
            count = if count < unlisted_count {
                0
            } else {
                unlisted_count
            };
        }

        if count == 0 {
            return Ok(None);
        }
        if count == self.segments.len() {
            self.roll()?;
        }

        // Recovery cannot rebuild producer state or leader epochs from deleted batches, so make both durable first.
        let new_first_base = self.segments[count].base;
        match &unlisting {
            Some(unlisting) => self.install_staged_file(unlisting)?,
            None => self.store_state_of_deleted_records(new_first_base)?,
        }
        self.begin_removal(0..count, None, reason)?;

        let mut dropped: Vec<Segment> = self.segments.drain(..count).collect();
        let files = ReleasedFiles(dropped.iter_mut().filter_map(Segment::take_file).collect());
        let mut paths = Vec::new();
        for segment in &dropped {
            for suffix in ["log", "index", "timeindex", "txnindex", SNAPSHOT] {
                paths.extend(self.rename_with_deleted_suffix(segment.base, suffix)?);
            }
        }
        self.remove_roll_markers(Offset::ZERO..new_first_base)?;
        self.dir_entries_dirty = true;

        self.advance_local_start_offset(new_first_base);
        self.remove_epochs_of_deleted_segments(new_first_base);

        // Until this flush, a crash can leave the epochs of deleted records, or bring back deleted segments. That
        // leaves no gap, because the changes of one directory become durable in order.
        self.require_flush();

        Ok(Some(DelayedDeletion::for_files(
            paths,
            files,
            self.config.file_delete_delay_ms,
        )))
    }

    /// Removes the leader epochs that neither the segments from `first_base` onward nor tiered storage need.
    fn remove_epochs_of_deleted_segments(&mut self, first_base: Offset) {
        // Remove only the leader epochs below the first segment's base offset, even if the log start offset is higher.
        // If the node crashes before checkpointing the log start offset, that offset falls back to the first segment's
        // base offset. Also keep the epochs of records in tiered storage, because they identify which remote segments
        // belong to this log.
        let epochs_start = first_base.min(self.log_start());
        let have_epochs_changed = self.epochs.truncate_from_start(epochs_start);
        self.epochs_dirty |= have_epochs_changed;
    }

    /// Makes the producer state and the leader epochs of the records below `first` durable.
    fn store_state_of_deleted_records(&self, first: Offset) -> Result<(), DiskError> {
        self.sync_producer_snapshot(first)?;

        if !self.must_store_epochs(first) {
            return Ok(());
        }
        self.epochs
            .store(self.disk.as_ref(), &self.partition_dir.path())
    }

    /// Returns whether the file of the leader epochs may lack one that starts below `first`. Recovery rebuilds
    /// unflushed epochs from the batches. Once those are deleted, it would count their offsets toward an earlier epoch.
    fn must_store_epochs(&self, first: Offset) -> bool {
        let unflushed_offsets = self.recovery_point..first;
        let mut starts = self.epochs.entries().iter().map(|entry| entry.start);
        let deletes_unflushed_epoch = starts.any(|start| unflushed_offsets.contains(&start));

        // The leader epochs of a tiered log identify its remote segments.
        let may_await_flush = self.epochs_dirty || !unflushed_offsets.is_empty();
        let is_needed_remotely = self.config.tiered && may_await_flush;

        deletes_unflushed_epoch || is_needed_remotely
    }

    /// Syncs the producer snapshot at offset `first`, unless a flush has already synced it. Once the segments before
    /// `first` are deleted, recovery can restore their producer state and open transactions only from this snapshot.
    pub(super) fn sync_producer_snapshot(&self, first: Offset) -> Result<(), DiskError> {
        match self.unsynced_producer_snapshot(first) {
            Some(path) => sync_file_if_exists(self.disk.as_ref(), &path),
            None => Ok(()),
        }
    }

    /// Returns the path of the producer snapshot at `offset`, if it has producers and may not be synced.
    fn unsynced_producer_snapshot(&self, offset: Offset) -> Option<PathBuf> {
        let is_unsynced = !self.producers.is_empty() && offset >= self.recovery_point;

        is_unsynced.then(|| self.partition_dir.segment_file_path(offset, SNAPSHOT))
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

    /// Adds `.deleted` to the name of a segment's file and returns the new path, or `None` if there is no such file.
    pub(super) fn rename_with_deleted_suffix(
        &self,
        base: Offset,
        suffix: &str,
    ) -> Result<Option<PathBuf>, DiskError> {
        let file = self.partition_dir.segment_file_path(base, suffix);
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
