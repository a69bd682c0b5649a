//! Log truncation, used when a follower diverges from its leader and during recovery.

use super::Log;
use super::corruption::{corruption_error, read_error_to_log_error};
use super::files::list_snapshots;
use crate::disk::Disk;
use crate::epochs::LeaderEpochs;
use crate::error::{DiskError, LogError, ReadError};
use crate::partition_dir::PartitionDirPath;
use crate::producers::{ProducerStates, SNAPSHOT};
use crate::removal::{RemovalReason, log_removal};
use crate::segment::Segment;
use std::ops::Range;
use std::path::Path;
use types::Offset;

impl Log {
    /// Removes the segments from `segment_index` onward, last first, so that a crash midway leaves no gap in the
    /// log. Returns their size in bytes.
    pub(super) fn drop_segments_from(
        &mut self,
        segment_index: usize,
        reason: RemovalReason,
    ) -> Result<u64, LogError> {
        if segment_index >= self.segments.len() {
            return Ok(0);
        }
        self.begin_removal(segment_index..self.segments.len(), None, reason)?;

        // The offsets of a missing segment will be reused, so its aborted transactions must not apply to them.
        if let Some(last) = self.segments[..segment_index].last()
            && last.is_missing
        {
            let index = self.partition_dir.segment_file_path(last.base, "txnindex");
            self.remove_file_if_exists(&index)?;
        }

        let mut dropped_bytes = 0;
        for segment in self.segments.split_off(segment_index).into_iter().rev() {
            dropped_bytes += segment.size;
            self.remove_segment(segment)?;
        }
        self.sync_dir()?;

        self.replace_missing_active_segment()?;
        Ok(dropped_bytes)
    }

    /// Gives the last segment an empty file if it is a placeholder, because it is about to receive appends.
    fn replace_missing_active_segment(&mut self) -> Result<(), DiskError> {
        if let Some(last) = self.segments.last_mut()
            && last.is_missing
        {
            *last = Segment::create(self.disk.as_ref(), &self.partition_dir, last.base)?;
            self.dir_entries_dirty = true;
        }
        Ok(())
    }

    /// Removes a segment's files immediately, even if they are being read, because the truncated offsets will be reused
    /// for other records.
    fn remove_segment(&mut self, mut segment: Segment) -> Result<(), DiskError> {
        if let Some(file) = segment.take_file() {
            file.force_close();
        }

        for suffix in ["log", "index", "timeindex", "txnindex", SNAPSHOT] {
            let path = self.partition_dir.segment_file_path(segment.base, suffix);
            self.remove_file_if_exists(&path)?;
        }
        self.remove_roll_markers(segment.base..segment.base.plus(1))
    }

    /// Empties a log that ends below its checkpointed log start offset, and restarts it at that `offset`, as Kafka
    /// does. Otherwise, newly appended records would be below the log start offset when the log is next opened.
    ///
    /// Segments are removed oldest first. If a crash left the log without its last segment, the log would appear to
    /// have lost synced data.
    pub(super) fn reset_to_log_start(&mut self, offset: Offset) -> Result<(), LogError> {
        self.begin_removal(
            0..self.segments.len() - 1,
            None,
            RemovalReason::BelowLogStart,
        )?;

        let last = self
            .segments
            .pop()
            .expect("a log should have at least one segment");
        for segment in std::mem::take(&mut self.segments) {
            self.remove_segment(segment)?;
        }
        self.sync_dir()?;

        self.segments.push(last);
        self.unsynced_files.clear();
        self.truncate_fully(offset)
    }

    /// Truncates a segment at `position` and syncs it.
    ///
    /// Without the sync, a crash could bring the truncated records back. They could then be mixed with the records that
    /// replaced them, or remain at the end of a segment that recovery no longer scans.
    pub(super) fn truncate_segment(
        &self,
        segment: &mut Segment,
        position: u64,
    ) -> Result<(), DiskError> {
        segment.truncate(self.disk.as_ref(), &self.partition_dir, position)?;

        let log_path = self.partition_dir.segment_file_path(segment.base, "log");
        segment
            .file(self.disk.as_ref(), &self.partition_dir)?
            .sync_data()
            .map_err(DiskError::context("sync", &log_path))
    }

    /// Syncs the partition directory.
    pub(super) fn sync_dir(&self) -> Result<(), DiskError> {
        let dir = self.partition_dir.path();
        self.disk
            .sync_dir(&dir)
            .map_err(DiskError::context("sync the directory", &dir))
    }

    /// Removes a file that may be missing.
    pub(super) fn remove_file_if_exists(&self, file: &Path) -> Result<(), DiskError> {
        self.disk
            .remove_file_if_exists(file)
            .map_err(DiskError::context("remove", file))
    }

    /// Returns the highest value that the recovery point checkpoint may have while the log is being truncated to
    /// `offset`.
    ///
    /// A crash during truncation can lose the end of a file before its shorter length is persisted. Recovery tolerates
    /// such damage only above the recovery point, so the result is at most the base offset of the truncated segment.
    ///
    /// Returns zero if all segments are removed. The log then briefly has no segment, which recovery accepts only if no
    /// records were ever synced.
    #[must_use]
    pub fn recovery_point_for_truncation(&self, offset: Offset) -> Offset {
        self.recovery_point
            .min(self.intact_end_during_truncation(offset))
    }

    /// Returns whether the recovery point and the synced offset are low enough for a truncation to `offset`.
    #[must_use]
    pub fn is_prepared_for_truncation(&self, offset: Offset) -> bool {
        self.synced_offset() <= self.intact_end_during_truncation(offset)
    }

    /// Returns the offset below which a crash during a truncation to `offset` leaves all records.
    fn intact_end_during_truncation(&self, offset: Offset) -> Offset {
        if offset <= self.segments[0].base {
            return Offset::ZERO;
        }
        self.segments[self.segment_index_below(offset)].base
    }

    /// Lowers the recovery point and the synced offset in preparation for a truncation to `offset`. Call this before
    /// writing the recovery point checkpoint. The result of any disk sync that is already in progress is ignored; see
    /// [`Log::sync_after_truncation`].
    pub fn prepare_truncation(&mut self, offset: Offset) {
        self.lower_synced_offsets_to(self.intact_end_during_truncation(offset));
        self.truncation_count += 1;
    }

    /// Syncs the whole log after a truncation. A truncation invalidates any syncs in progress, so it is unknown which
    /// of the remaining records are durable.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn sync_after_truncation(&mut self) -> Result<(), DiskError> {
        for segment_index in 0..self.segments.len() {
            let is_flushed = self.segment_end(segment_index) < self.recovery_point;
            if is_flushed || self.segments[segment_index].is_missing {
                continue;
            }

            let path = self.segment_path(segment_index, "log");
            let file =
                self.segments[segment_index].file(self.disk.as_ref(), &self.partition_dir)?;
            file.sync_data()
                .map_err(DiskError::context("sync", &path))?;
        }

        self.sync_dir()
    }

    /// Reads the batch headers that [`Log::truncate_to`] needs, without changing the log. If one is corrupt, returns an
    /// offset at or before it. A truncation would then fail halfway.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn find_corruption_before_truncation(
        &mut self,
        offset: Offset,
    ) -> Result<Option<Offset>, LogError> {
        // A truncation that removes nothing or all local records reads no batch.
        if offset >= self.log_end || offset <= self.segments[0].base {
            return Ok(None);
        }

        let disk = self.disk.as_ref();
        let dir = &self.partition_dir;

        // Producer state is replayed from the last snapshot that remains.
        let snapshots = list_snapshots(disk, &dir.path())?;
        let last_snapshot = snapshots.into_iter().rfind(|snapshot| *snapshot < offset);
        let from = last_snapshot.unwrap_or(Offset::ZERO);

        let first = self.segment_index_for(from);
        for segment in &mut self.segments[first..] {
            if segment.base >= offset {
                break;
            }

            // After the truncation, these headers will be read from the file.
            segment.clear_tail()?;

            match read_headers(segment, disk, dir, from..offset) {
                Ok(()) => {}
                Err(ReadError::Disk(error)) => return Err(error.into()),
                Err(_) => return Ok(Some(from.max(segment.base))),
            }
        }

        Ok(None)
    }

    /// Removes all records at or after `offset`. If `offset` is inside a batch, the whole batch is removed.
    ///
    /// A tiered log keeps its log start offset, or as a leader it would delete the remote segments below `offset`. If
    /// `offset` is below its local segments, it restarts empty at its log start offset, and must be replicated again.
    ///
    /// The checkpointed recovery point and synced offset must be those that [`Log::prepare_truncation`] has left.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data.
    pub fn truncate_to(&mut self, offset: Offset) -> Result<(), LogError> {
        if offset >= self.log_end {
            return Ok(());
        }

        let first_base = self.segments[0].base;
        // If older records are in tiered storage, an emptied first segment still continues them, so the
        // log need not restart.
        let removes_all_segments =
            offset < first_base || (offset == first_base && self.tiered_start().is_none());
        if removes_all_segments {
            let new_start = self
                .tiered_start()
                .map_or(offset, |start| start.min(offset));
            return self.truncate_fully(new_start);
        }

        let segment_index = self.segment_index_below(offset);
        let position = self.truncation_position(segment_index, offset)?;

        self.truncation_count += 1;
        self.rare.forget_max_timestamp_scan();
        self.require_flush();
        self.truncate_segments(segment_index, position, offset)?;

        self.find_end()?;
        self.check_truncated_to(offset, segment_index)?;
        self.truncate_state_to_log_end(segment_index)
    }

    /// Fails if the log still ends above `offset` after a truncation in the given segment. The index must then have
    /// pointed to the wrong batch. Indexes have no checksum, so this is the only way to notice the corruption.
    fn check_truncated_to(&self, offset: Offset, segment_index: usize) -> Result<(), LogError> {
        if self.log_end <= offset {
            return Ok(());
        }

        let path = self.segment_path(segment_index, "log");
        let reason = format!(
            "cannot truncate the log to offset {offset}: the offset index points to a batch after that offset"
        );
        Err(corruption_error(path, 0, reason))
    }

    /// Returns the position in a segment of the first batch that a truncation to `offset` removes.
    fn truncation_position(
        &mut self,
        segment_index: usize,
        offset: Offset,
    ) -> Result<u64, LogError> {
        let log_path = self.segment_path(segment_index, "log");
        let segment = &mut self.segments[segment_index];
        if offset == segment.base {
            return Ok(0);
        }

        match segment.locate_by_offset(self.disk.as_ref(), &self.partition_dir, offset) {
            Ok(Some(batch)) => Ok(batch.position),
            Ok(None) => Ok(segment.size),
            Err(error) => Err(read_error_to_log_error(error, &log_path)),
        }
    }

    /// Truncates a segment at `position`, where the records from `offset` onward start, and removes the later segments.
    fn truncate_segments(
        &mut self,
        segment_index: usize,
        position: u64,
        offset: Offset,
    ) -> Result<(), LogError> {
        let base = self.segments[segment_index].base;
        // Record the truncation first, because new segments may reuse the names of the removed ones.
        self.record_truncation_in_wal(base, position)?;
        self.drop_segments_from(segment_index + 1, RemovalReason::Truncation)?;

        if position < self.segments[segment_index].size {
            log_removal(
                &self.partition_dir.path(),
                offset,
                None,
                RemovalReason::Truncation,
            );

            let mut segment = self
                .segments
                .pop()
                .expect("the searched segment should exist");
            let truncated = self.truncate_segment(&mut segment, position);
            self.segments.push(segment);
            truncated?;
        }

        // Record it again, because a concurrent group commit may have copied the old bytes to the
        // write-ahead file in the meantime.
        self.record_truncation_in_wal(base, position)?;
        Ok(())
    }

    /// Removes the offsets, leader epochs and producer state that a truncation has left above the log end offset.
    fn truncate_state_to_log_end(&mut self, last_segment_index: usize) -> Result<(), LogError> {
        self.lower_synced_offsets_to(self.log_end);
        self.log_start = self.log_start.min(self.log_end);
        self.first_dirty_offset = self.first_dirty_offset.min(self.log_end);
        self.forget_uploads_past_log_end();
        self.limit_tombstone_removal_offset()?;

        let have_epochs_changed = self.epochs.truncate_from_end(self.log_end);
        if have_epochs_changed {
            self.epochs
                .store(self.disk.as_ref(), &self.partition_dir.path())?;
        }

        self.truncate_txn_index(last_segment_index, self.log_end)?;

        self.producers = ProducerStates::default();
        let snapshots = list_snapshots(self.disk.as_ref(), &self.partition_dir.path())?;
        self.load_producers(&snapshots, None).map(drop)
    }

    /// Lowers the log end offset of an empty log to `first`. The log start offset does not change, so it ends up above
    /// the log end offset. A follower needs this when the leader's log start offset is in the middle of a batch,
    /// because the leader sends that whole batch.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    ///
    /// # Panics
    ///
    /// Panics if the log has records or `first` is not below the log end offset.
    pub fn rewind_below_log_start(&mut self, first: Offset) -> Result<(), DiskError> {
        assert!(
            first < self.log_end && self.log_start >= self.log_end,
            "the log must be empty"
        );
        self.begin_removal(0..self.segments.len(), None, RemovalReason::BelowLogStart)?;

        // Create the new segment before removing the old one; a log without segments would appear to have lost synced
        // data.
        let segment = Segment::create(self.disk.as_ref(), &self.partition_dir, first)?;
        let old = std::mem::replace(&mut self.segments, vec![segment]);
        self.sync_dir()?;

        for segment in old {
            self.remove_segment(segment)?;
        }

        self.log_end = first;
        self.journaled = None;
        self.lower_synced_offsets_to(first);
        self.dir_entries_dirty = true;
        self.require_flush();
        Ok(())
    }

    /// Removes all records and restarts the log at `offset`. The recovery point checkpoint must be zero or absent,
    /// because the log briefly has no segment.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn truncate_fully(&mut self, offset: Offset) -> Result<(), LogError> {
        self.begin_restart(offset)?;
        self.epochs
            .store(self.disk.as_ref(), &self.partition_dir.path())?;
        self.finish_restart()
    }

    /// Removes all records and producer snapshots, and empties the log in memory so that it continues at `offset`.
    ///
    /// The directory has no segment until [`Log::finish_restart`], and a log that is opened in that state discards its
    /// other files. The state for `offset` that is written in between therefore survives a crash as a whole or not at
    /// all.
    pub(super) fn begin_restart(&mut self, offset: Offset) -> Result<(), LogError> {
        self.truncation_count += 1;
        self.rare.forget_max_timestamp_scan();
        self.require_flush();

        self.record_truncation_in_wal(Offset::ZERO, 0)?;
        self.drop_segments_from(0, RemovalReason::LogRestarted)?;
        self.segments.push(Segment::missing(offset));

        self.log_start = offset;
        self.log_end = offset;
        self.recovery_point = offset;
        self.synced_offset = offset;
        self.tiered_start = Offset::NONE;
        self.first_dirty_offset = Offset::ZERO;
        self.forget_uploads_past_log_end();
        self.producers = ProducerStates::default();
        self.epochs = LeaderEpochs::default();

        for snapshot in list_snapshots(self.disk.as_ref(), &self.partition_dir.path())? {
            self.remove_file_if_exists(&self.partition_dir.segment_file_path(snapshot, SNAPSHOT))?;
        }
        Ok(self.limit_tombstone_removal_offset()?)
    }

    /// Durably creates the first segment of a restarted log.
    pub(super) fn finish_restart(&mut self) -> Result<(), LogError> {
        assert!(
            matches!(&self.segments[..], [only] if only.is_missing),
            "the restart should have begun"
        );

        self.replace_missing_active_segment()?;
        self.sync_dir()?;

        Ok(self.record_truncation_in_wal(Offset::ZERO, 0)?)
    }
}

/// Reads the headers of a segment's batches, from the one that reaches the start of `offsets` to the one that reaches
/// the end.
fn read_headers(
    segment: &mut Segment,
    disk: &dyn Disk,
    dir: &PartitionDirPath,
    offsets: Range<Offset>,
) -> Result<(), ReadError> {
    if let Some(first) = segment.locate_by_offset(disk, dir, offsets.start)? {
        segment.scan_for_batch(disk, dir, first.position, |header| {
            header.last_offset() >= offsets.end
        })?;
    }
    Ok(())
}
