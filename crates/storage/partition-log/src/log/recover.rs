//! Crash recovery: scans the batches above the recovery point, rebuilds the indexes and truncates a partially written
//! end of the log.
//!
//! Everything below the recovery point was synced, including indexes and leader epochs. The scan can therefore start at
//! the last indexed batch below the recovery point. If that batch, the index and the leader epochs are inconsistent, it
//! starts at the beginning of the segment instead. Either way, the result is byte-identical to that of a full scan.
//! This module does not depend on the clock or on how many logs are recovered concurrently.

use super::Log;
use super::corruption::{corruption_error, invalid_base_offset_reason};
use super::files::{INDEX_REBUILD_MARKER, SegmentFileListing};
use crate::batch_scan::{InvalidBatchReason, ScanBuffer};
use crate::commit::sync_file_if_exists;
use crate::disk::{DiskFile, OpenMode};
use crate::epochs::LeaderEpochs;
use crate::error::{DiskError, LogError, ReadError};
use crate::index::{IndexEntry, OffsetEntry, SparseIndex, TimeEntry};
use crate::removal::{RemovalReason, log_removal};
use crate::segment::{MaxTimestamp, Segment};
use record::BatchHeader;
use std::path::Path;
use types::{LeaderEpoch, Offset};

/// Statistics of the recovery done while opening a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryStats {
    /// Bytes scanned.
    pub scanned_bytes: u64,
    /// Number of bytes truncated from the end of the log because they were only partially written.
    pub truncated_bytes: u64,
    /// Number of segments that were scanned to rebuild their index entries above the recovery point.
    pub rebuilt_segments: usize,
    /// Whether the leader epoch checkpoint was missing or malformed, and was rebuilt from the batches.
    pub has_rebuilt_epochs: bool,
}

/// Receives the recovery progress of a log, on the thread that opens it.
pub trait RecoveryListener: Sync {
    /// Reports a change in the number of segments left to scan.
    fn add_remaining_segments(&self, change: i64);
    /// Reports that `bytes` more bytes were scanned.
    fn on_bytes_scanned(&self, bytes: u64);
}

/// A listener that ignores all progress reports.
impl RecoveryListener for () {
    fn add_remaining_segments(&self, _change: i64) {}
    fn on_bytes_scanned(&self, _bytes: u64) {}
}

/// Accumulates recovery statistics and reports progress to a [`RecoveryListener`].
pub(super) struct RecoveryTracker<'w> {
    pub(super) recovery: RecoveryStats,
    listener: &'w dyn RecoveryListener,
    /// Number of segments that were reported to the listener as remaining and have not been scanned yet.
    remaining_segments: i64,
}

impl<'w> RecoveryTracker<'w> {
    pub(super) fn new(listener: &'w dyn RecoveryListener) -> Self {
        Self {
            recovery: RecoveryStats::default(),
            listener,
            remaining_segments: 0,
        }
    }

    fn add_segments(&mut self, segments: usize) {
        let segments = i64::try_from(segments).unwrap_or(i64::MAX);
        self.remaining_segments += segments;
        self.listener.add_remaining_segments(segments);
    }

    fn on_segment_scanned(&mut self) {
        if self.remaining_segments > 0 {
            self.remaining_segments -= 1;
            self.listener.add_remaining_segments(-1);
        }
    }
}

impl Drop for RecoveryTracker<'_> {
    /// Removes any unscanned segments from the listener's count of remaining segments. Segments stay unscanned if they
    /// were removed by truncation or if recovery failed.
    fn drop(&mut self) {
        self.listener
            .add_remaining_segments(-self.remaining_segments);
    }
}

/// The state of a recovery scan that has reached `position` in a segment. The state is the same whether the scan
/// started at the beginning of the segment or partway through it.
struct SegmentScanState {
    segment: Segment,
    position: u64,
    /// The lowest valid base offset of the next batch.
    next_offset: Offset,
}

/// Where the recovery scan of a segment starts.
#[derive(Default)]
enum ScanStart {
    /// At the beginning, because no batch below the recovery point is indexed.
    #[default]
    Beginning,
    /// After the last indexed batch below the recovery point.
    Resumed(Box<SegmentScanState>),
    /// At the beginning, because the indexes below the recovery point are missing or inconsistent.
    InvalidIndexes,
}

/// The reason why a segment is scanned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ScanPurpose {
    /// The segment may have been written since the last flush. Its leader epochs are rebuilt, and it may be truncated.
    CrashRecovery,
    /// The segment has been flushed, so any corruption is an error.
    IndexRebuild,
}

/// What a scan does with a segment's index files before it adds entries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IndexFiles {
    Keep,
    /// Creates or empties them.
    Reset,
}

/// Reads and validates the batches of the segment file that is being scanned.
struct BatchReader<'a> {
    file: &'a dyn DiskFile,
    path: &'a Path,
    size: u64,
    buffer: ScanBuffer,
}

impl BatchReader<'_> {
    fn read_batch(&mut self, position: u64) -> Result<BatchHeader, InvalidBatchReason> {
        self.buffer
            .read_batch(self.file, self.path, position, self.size)
    }
}

type LoadedIndexes = (SparseIndex<OffsetEntry>, SparseIndex<TimeEntry>);

impl Log {
    /// Scans the log above the recovery point and truncates it at the first incomplete or corrupt batch. Returns the
    /// offset from which producer snapshots and aborted transaction entries cannot be trusted.
    pub(super) fn recover(
        &mut self,
        files: &SegmentFileListing,
        tracker: &mut RecoveryTracker<'_>,
    ) -> Result<Offset, LogError> {
        // If a segment ends exactly at the recovery point, start with it. Its indexes were written when it
        // rolled, and may not be synced.
        let first = self.segment_index_below(self.recovery_point);
        tracker.add_segments(self.segments.len() - first);

        let start = self.find_scan_start(first, files)?;
        let base = self.segments[first].base;
        let (start_offset, untrusted_from) = match &start {
            ScanStart::Resumed(scan) => (scan.next_offset, self.recovery_point),
            ScanStart::Beginning | ScanStart::InvalidIndexes => (base, base),
        };

        // Rebuild the leader epochs from the scanned batches, because the checkpoint may list epochs whose records were
        // lost.
        let checkpointed_epochs = self.epochs.clone();
        let rebuilt_from = start_offset.max(self.checkpointed_epochs_end());
        self.epochs.truncate_from_end(rebuilt_from);

        self.recover_segments(first, start, &checkpointed_epochs, files, tracker)?;
        Ok(untrusted_from)
    }

    /// Scans the segments from index `first` onward, until the log ends or is truncated. `start` applies to the first.
    fn recover_segments(
        &mut self,
        first: usize,
        mut start: ScanStart,
        checkpointed_epochs: &LeaderEpochs,
        files: &SegmentFileListing,
        tracker: &mut RecoveryTracker<'_>,
    ) -> Result<(), LogError> {
        let mut segment_index = first;
        while segment_index < self.segments.len() {
            // The segments after a missing one are intact, so the gap is no reason to remove them.
            if self.segments[segment_index].is_missing {
                self.restore_epochs_of_missing_segment(segment_index, checkpointed_epochs)?;
                segment_index += 1;
                continue;
            }

            // Only the scan of the first segment can start anywhere but at the beginning.
            let segment_start = std::mem::take(&mut start);
            let Some(end) = self.recover_segment(segment_index, segment_start, files, tracker)?
            else {
                break;
            };

            segment_index += 1;
            self.check_no_synced_data_lost(segment_index, end)?;
            self.drop_segments_after_gap(segment_index, end, tracker)?;
        }

        Ok(())
    }

    /// Removes the segments from index `next` onward if they follow an offset gap that compaction cannot explain. `end`
    /// is the end offset of the previous segment. After a crash, a segment may exist although that end was lost.
    fn drop_segments_after_gap(
        &mut self,
        next: usize,
        end: Offset,
        tracker: &mut RecoveryTracker<'_>,
    ) -> Result<(), LogError> {
        let Some(next_segment) = self.segments.get(next) else {
            return Ok(());
        };

        let follows_gap = next_segment.base > end;
        if follows_gap && !self.may_have_gap_before_segment(next) {
            tracker.recovery.truncated_bytes +=
                self.drop_segments_from(next, RemovalReason::IncompleteWrite)?;
        }
        Ok(())
    }

    /// Scans one segment after a crash. Returns its end offset, or `None` if the log was truncated in it.
    fn recover_segment(
        &mut self,
        segment_index: usize,
        start: ScanStart,
        files: &SegmentFileListing,
        tracker: &mut RecoveryTracker<'_>,
    ) -> Result<Option<Offset>, LogError> {
        let purpose = ScanPurpose::CrashRecovery;

        match start {
            ScanStart::Resumed(scan) => {
                self.scan_segment(segment_index, *scan, IndexFiles::Keep, purpose, tracker)
            }
            ScanStart::InvalidIndexes => self.reindex_atomically(segment_index, purpose, tracker),
            ScanStart::Beginning => {
                // Empty index files have no stale entries to remove.
                let index_files = if files.has_empty_indexes(self.segments[segment_index].base) {
                    IndexFiles::Keep
                } else {
                    IndexFiles::Reset
                };
                self.scan_segment(
                    segment_index,
                    self.start_scan(segment_index),
                    index_files,
                    purpose,
                    tracker,
                )
            }
        }
    }

    /// Adds the epochs of `checkpointed` that start in a missing segment. No batch is left to show them. An epoch that
    /// was not checkpointed yet seems to start after the segment.
    fn restore_epochs_of_missing_segment(
        &mut self,
        segment_index: usize,
        checkpointed: &LeaderEpochs,
    ) -> Result<(), DiskError> {
        let Some(next) = self.segments.get(segment_index + 1) else {
            return Ok(());
        };
        let missing_offsets = self.segments[segment_index].base..next.base;
        let following_epoch = self.first_epoch_after_segment(segment_index)?;

        for entry in checkpointed.entries() {
            let is_newer = self.epochs.latest() < Some(entry.epoch);
            // The checkpoint may still list an epoch in which this replica led, but appended nothing.
            let is_abandoned = following_epoch.is_some_and(|following| following < entry.epoch);

            if is_newer && !is_abandoned && missing_offsets.contains(&entry.start) {
                self.epochs.assign(entry.epoch, entry.start);
            }
        }
        Ok(())
    }

    /// Returns the epoch of the first batch after a segment, if there is one and it is readable.
    fn first_epoch_after_segment(
        &mut self,
        segment_index: usize,
    ) -> Result<Option<LeaderEpoch>, DiskError> {
        let mut later = self.segments[segment_index + 1..].iter_mut();
        let Some(segment) = later.find(|segment| segment.size > 0) else {
            return Ok(None);
        };

        match segment.scan_for_batch(self.disk.as_ref(), &self.partition_dir, 0, |_| true) {
            Ok(first) => Ok(first.map(|batch| batch.header.leader_epoch)),
            Err(ReadError::Disk(error)) => Err(error),
            // The scan of that segment reports or removes the corrupt batch.
            Err(_) => Ok(None),
        }
    }

    /// Returns whether compaction may have left an offset gap that ends at `next`.
    pub(super) fn may_have_gap_before(&self, next: Offset) -> bool {
        self.config.is_compacted || next <= self.first_dirty_offset
    }

    /// Fails if synced records are missing between `end`, the end offset of the previous segment, and the segment at
    /// index `next`.
    fn check_no_synced_data_lost(&self, next: usize, end: Offset) -> Result<(), LogError> {
        let disabled_checks = self.config.disabled_checks;
        if end >= self.synced_offset() || disabled_checks.skip_torn_tail_truncation.is_active() {
            return Ok(());
        }

        if let Some(next_segment) = self.segments.get(next) {
            let is_contiguous = end >= next_segment.base;
            if is_contiguous || self.may_have_gap_before_segment(next) {
                return Ok(());
            }
        }

        let segment = &self.segments[next - 1];
        let reason = format!(
            "the segment ends at offset {end}, but the log was synced up to offset {}: restore the file from a \
             backup or replica. As a last resort, `thalweg storage salvage` gives up the missing records",
            self.synced_offset()
        );
        Err(corruption_error(
            self.partition_dir.segment_file_path(segment.base, "log"),
            segment.size,
            reason,
        ))
    }

    /// Starts a scan at the beginning of a segment.
    fn start_scan(&self, segment_index: usize) -> SegmentScanState {
        let Segment { base, size, .. } = self.segments[segment_index];

        let mut segment = Segment::from_dir_listing(base, size);
        segment.txn_index = self.segments[segment_index].txn_index;
        SegmentScanState {
            segment,
            position: 0,
            next_offset: base,
        }
    }

    /// Returns where to start scanning the segment that contains the recovery point. If the scan can resume after an
    /// indexed batch, removes the later entries from the index files.
    fn find_scan_start(
        &mut self,
        segment_index: usize,
        files: &SegmentFileListing,
    ) -> Result<ScanStart, LogError> {
        let base = self.segments[segment_index].base;
        let flushed_offsets = self.recovery_point.0.saturating_sub(base.0);
        if flushed_offsets <= 0
            || self.segments[segment_index].is_missing
            || self.config.disabled_checks.skip_index_rebuild.is_active()
        {
            return Ok(ScanStart::Beginning);
        }

        let Some(offsets_len) = files.file_size(base, "index") else {
            return Ok(ScanStart::InvalidIndexes);
        };
        let Some(times_len) = files.file_size(base, "timeindex") else {
            return Ok(ScanStart::InvalidIndexes);
        };

        let disk = self.disk.as_ref();
        let offsets_path = self.segment_path(segment_index, "index");
        let times_path = self.segment_path(segment_index, "timeindex");

        let mut scan = self.start_scan(segment_index);
        // Only the index entries below the recovery point are known to be synced.
        scan.segment.offsets =
            SparseIndex::load_while(disk, &offsets_path, offsets_len, |entry: OffsetEntry| {
                i64::from(entry.relative_offset) < flushed_offsets
            })?;
        let Some(last_entry) = scan.segment.offsets.last() else {
            return Ok(ScanStart::Beginning);
        };
        scan.segment.time_index =
            SparseIndex::load_while(disk, &times_path, times_len, |entry: TimeEntry| {
                entry.relative_offset <= last_entry.relative_offset
            })?;

        let Some(mut scan) = self.resume_after_entry(scan.segment, last_entry)? else {
            return Ok(ScanStart::InvalidIndexes);
        };

        self.cut_index_files(&mut scan.segment, offsets_len, times_len)?;
        Ok(ScanStart::Resumed(Box::new(scan)))
    }

    /// Truncates the index files of `segment`, which have the given lengths, to the entries that it has loaded.
    fn cut_index_files(
        &mut self,
        segment: &mut Segment,
        offsets_len: u64,
        times_len: u64,
    ) -> Result<(), DiskError> {
        let disk = self.disk.as_ref();
        let offsets_path = self.partition_dir.segment_file_path(segment.base, "index");
        let times_path = self
            .partition_dir
            .segment_file_path(segment.base, "timeindex");

        segment
            .offsets
            .truncate_file(disk, &offsets_path, offsets_len)?;
        segment
            .time_index
            .truncate_file(disk, &times_path, times_len)?;

        let has_shrunk = segment.offsets.size_bytes() != offsets_len
            || segment.time_index.size_bytes() != times_len;
        if has_shrunk {
            self.schedule_index_sync(segment.base);
        }
        Ok(())
    }

    /// Returns the state of a scan that has just passed the batch of `entry`, the last entry of the offset index.
    /// Returns `None` if that batch, the indexes and the leader epochs are inconsistent.
    fn resume_after_entry(
        &self,
        mut segment: Segment,
        entry: OffsetEntry,
    ) -> Result<Option<SegmentScanState>, LogError> {
        let Some(header) = self.indexed_batch_header(&mut segment, entry)? else {
            return Ok(None);
        };
        if self.epochs.epoch_for_offset(header.base_offset) != Some(header.leader_epoch) {
            return Ok(None);
        }

        let max_timestamp = match segment.time_index.last() {
            Some(time) => {
                if !self.is_valid_time_entry(&mut segment, time, &header)? {
                    return Ok(None);
                }
                MaxTimestamp {
                    timestamp: time.timestamp,
                    offset: segment.absolute_offset(time.relative_offset),
                }
            }
            // A batch with a timestamp would have added an entry to the time index.
            None if header.max_timestamp.0 >= 0 => return Ok(None),
            None => MaxTimestamp::none(segment.base),
        };

        segment.offsets.drop_cached_page();
        segment.resume_indexing_after(&header, max_timestamp);

        Ok(Some(SegmentScanState {
            segment,
            position: entry.file_position() + header.size as u64,
            next_offset: header.next_offset(),
        }))
    }

    /// Returns the header of the batch that an index entry points to, if it is valid and matches the entry.
    fn indexed_batch_header(
        &self,
        segment: &mut Segment,
        entry: OffsetEntry,
    ) -> Result<Option<BatchHeader>, LogError> {
        let position = match u64::try_from(entry.position) {
            Ok(position) if position < segment.size => position,
            _ => return Ok(None),
        };

        let log_path = self.partition_dir.segment_file_path(segment.base, "log");
        let file = segment.file(self.disk.as_ref(), &self.partition_dir)?;
        let mut buffer = ScanBuffer::default();
        let header = match buffer.read_batch(file.as_ref(), &log_path, position, segment.size) {
            Ok(header) => header,
            Err(InvalidBatchReason::Disk(error)) => return Err(error.into()),
            Err(InvalidBatchReason::Bytes(_) | InvalidBatchReason::LegacyFormat(_)) => {
                return Ok(None);
            }
        };

        let matches_entry = header.base_offset >= segment.base
            && header.last_offset() == segment.absolute_offset(entry.relative_offset);
        Ok(matches_entry.then_some(header))
    }

    /// Returns whether `time`, the last time index entry, matches an existing batch and has a timestamp at least as
    /// large as the max timestamp in `header`.
    fn is_valid_time_entry(
        &self,
        segment: &mut Segment,
        time: TimeEntry,
        header: &BatchHeader,
    ) -> Result<bool, LogError> {
        let offset = segment.absolute_offset(time.relative_offset);
        let batch = match segment.locate_by_offset(self.disk.as_ref(), &self.partition_dir, offset)
        {
            Ok(Some(batch)) => batch,
            Err(ReadError::Disk(error)) => return Err(error.into()),
            Ok(None) | Err(_) => return Ok(false),
        };

        let matches_batch =
            batch.header.max_timestamp == time.timestamp && batch.header.last_offset() == offset;
        Ok(matches_batch && header.max_timestamp <= time.timestamp)
    }

    /// Rebuilds the indexes of an already flushed segment, when its index files are missing or cannot be trusted.
    pub(super) fn rebuild_indexes(
        &mut self,
        segment_index: usize,
        tracker: &mut RecoveryTracker<'_>,
    ) -> Result<(), LogError> {
        self.reindex_atomically(segment_index, ScanPurpose::IndexRebuild, tracker)
            .map(drop)
    }

    /// Rewrites a segment's indexes with [`Log::scan_segment`]. Recovery trusts index entries below the recovery point,
    /// so a marker file invalidates them until they are complete and synced.
    fn reindex_atomically(
        &mut self,
        segment_index: usize,
        purpose: ScanPurpose,
        tracker: &mut RecoveryTracker<'_>,
    ) -> Result<Option<Offset>, LogError> {
        let scan = self.start_scan(segment_index);

        // A segment this small has no offset index entry, so lookups scan all of it.
        if scan.segment.size <= self.config.index_interval_bytes {
            return self.scan_segment(segment_index, scan, IndexFiles::Reset, purpose, tracker);
        }

        let dir = self.partition_dir.path();
        let marker = self.segment_path(segment_index, INDEX_REBUILD_MARKER);
        let time_index = self.segment_path(segment_index, "timeindex");
        let offset_index = self.segment_path(segment_index, "index");

        self.disk
            .open(&marker, OpenMode::Truncate)
            .map_err(DiskError::context("create", &marker))?;
        self.disk
            .sync_dir(&dir)
            .map_err(DiskError::context("sync", &dir))?;

        let end = self.scan_segment(segment_index, scan, IndexFiles::Reset, purpose, tracker)?;
        sync_file_if_exists(self.disk.as_ref(), &time_index)?;
        sync_file_if_exists(self.disk.as_ref(), &offset_index)?;

        self.disk
            .remove_file(&marker)
            .map_err(DiskError::context("remove", &marker))?;
        Ok(end)
    }

    /// Scans a segment, writes its missing index entries and returns its end offset.
    ///
    /// If the scan finds corruption at or above the synced offset, truncates the log there and returns `None`. Returns
    /// an error if the corruption is below the synced offset or if the segment has been flushed.
    fn scan_segment(
        &mut self,
        segment_index: usize,
        mut scan: SegmentScanState,
        index_files: IndexFiles,
        purpose: ScanPurpose,
        tracker: &mut RecoveryTracker<'_>,
    ) -> Result<Option<Offset>, LogError> {
        tracker.recovery.rebuilt_segments += 1;

        let base = scan.segment.base;
        let log_path = self.partition_dir.segment_file_path(base, "log");
        let file = scan.segment.file(self.disk.as_ref(), &self.partition_dir)?;
        let size_on_disk = drop_cache_and_measure(file.as_ref(), &log_path)?;
        scan.segment.size = scan.segment.size.max(size_on_disk);

        let unverified_indexes = self.load_unverified_indexes(base)?;
        if index_files == IndexFiles::Reset {
            self.reset_index_files(base)?;
        }

        let index_bytes_before = scan.segment.offsets.size_bytes();
        let mut reader = BatchReader {
            file: file.as_ref(),
            path: &log_path,
            size: scan.segment.size,
            buffer: ScanBuffer::default(),
        };
        let indexed = self.index_batches(segment_index, &mut scan, &mut reader, purpose, tracker);
        if let Err(invalid) = indexed {
            let reason = invalid.into_corruption(&log_path)?;
            return self.handle_corruption(segment_index, scan, purpose, &reason, tracker);
        }

        self.write_scanned_indexes(segment_index, &mut scan.segment, index_bytes_before)?;
        assert_eq!(scan.position, reader.size, "{}", log_path.display());

        if let Some((offsets, times)) = unverified_indexes {
            scan.segment.offsets = offsets;
            scan.segment.time_index = times;
        }
        self.segments[segment_index] = scan.segment;
        tracker.on_segment_scanned();
        Ok(Some(scan.next_offset))
    }

    /// Indexes the batches up to the end of the segment. If one is invalid, leaves `scan` at that batch.
    fn index_batches(
        &mut self,
        segment_index: usize,
        scan: &mut SegmentScanState,
        reader: &mut BatchReader<'_>,
        purpose: ScanPurpose,
        tracker: &mut RecoveryTracker<'_>,
    ) -> Result<(), InvalidBatchReason> {
        while scan.position < reader.size {
            let header = reader.read_batch(scan.position)?;

            // The CRC does not cover the base offset, so only its neighbors can reveal that it is corrupt.
            if !self.is_valid_next_batch(segment_index, scan, &header)
                || self.is_false_gap(segment_index, scan, &header, reader)?
            {
                let reason = invalid_base_offset_reason(header.base_offset, scan.next_offset);
                return Err(InvalidBatchReason::Bytes(reason));
            }

            scan.segment.update_indexes(
                self.disk.as_ref(),
                &self.partition_dir,
                &header,
                scan.position,
                self.config.index_interval_bytes,
            )?;

            let is_epoch_checkpointed = header.base_offset < self.checkpointed_epochs_end();
            if purpose == ScanPurpose::CrashRecovery && !is_epoch_checkpointed {
                self.epochs
                    .assign_unverified(header.leader_epoch, header.base_offset);
            }

            scan.next_offset = header.next_offset();
            scan.position += header.size as u64;
            tracker.recovery.scanned_bytes += header.size as u64;
            tracker.listener.on_bytes_scanned(header.size as u64);
        }

        Ok(())
    }

    /// Writes the index entries that a scan has added, and schedules their sync. `index_bytes_before` is the size of
    /// the offset index before the scan.
    fn write_scanned_indexes(
        &mut self,
        segment_index: usize,
        segment: &mut Segment,
        index_bytes_before: u64,
    ) -> Result<(), DiskError> {
        let is_closed = segment_index + 1 < self.segments.len();
        if is_closed {
            segment.finish_indexes(self.disk.as_ref(), &self.partition_dir)?;
        } else {
            segment.flush_indexes(self.disk.as_ref(), &self.partition_dir)?;
        }

        // The active segment's time index grows only together with its offset index.
        if is_closed || segment.offsets.size_bytes() != index_bytes_before {
            self.schedule_index_sync(segment.base);
        }
        Ok(())
    }

    /// Creates or empties the offset index and the time index of the segment at `base`.
    fn reset_index_files(&mut self, base: Offset) -> Result<(), DiskError> {
        for suffix in ["index", "timeindex"] {
            let file = self.partition_dir.segment_file_path(base, suffix);
            self.disk
                .open(&file, OpenMode::Truncate)
                .map_err(DiskError::context("create", &file))?;
        }
        self.schedule_index_sync(base);
        Ok(())
    }

    /// Returns whether the batch's offsets follow those that were scanned, and fit in the segment.
    fn is_valid_next_batch(
        &self,
        segment_index: usize,
        scan: &SegmentScanState,
        header: &BatchHeader,
    ) -> bool {
        let next_base = self.next_segment_base(segment_index);

        header.base_offset >= scan.next_offset
            && scan.segment.can_hold_offset(header.last_offset())
            && next_base.is_none_or(|next_base| header.last_offset() < next_base)
    }

    /// Returns whether the batch starts later than expected because its base offset is corrupt, and not because
    /// compaction has removed records.
    fn is_false_gap(
        &self,
        segment_index: usize,
        scan: &SegmentScanState,
        header: &BatchHeader,
        reader: &mut BatchReader<'_>,
    ) -> Result<bool, DiskError> {
        if header.base_offset <= scan.next_offset {
            return Ok(false);
        }

        let next_position = scan.position + header.size as u64;
        let following_base = if next_position < reader.size {
            match reader.read_batch(next_position) {
                Ok(following) => Some(following.base_offset),
                Err(InvalidBatchReason::Disk(error)) => return Err(error),
                Err(InvalidBatchReason::Bytes(_) | InvalidBatchReason::LegacyFormat(_)) => None,
            }
        } else {
            self.next_segment_base(segment_index)
        };

        match following_base {
            Some(following_base) => {
                // If the next batch continues as if there were no gap, only this base offset is wrong.
                let end_without_gap = scan
                    .next_offset
                    .plus(i64::from(header.last_offset_delta) + 1);
                Ok(following_base == end_without_gap)
            }
            None => {
                // No successor can confirm the gap. Accept it if the batch was synced or compaction explains it.
                let ends_above_synced_offset = header.next_offset() > self.synced_offset();
                Ok(ends_above_synced_offset && !self.may_have_gap_before(header.base_offset))
            }
        }
    }

    /// Loads the indexes without validating or rebuilding them. This is a deliberate bug, enabled only to check that
    /// the tests detect it. Returns `None` otherwise.
    fn load_unverified_indexes(&self, base: Offset) -> Result<Option<LoadedIndexes>, DiskError> {
        if !self.config.disabled_checks.skip_index_rebuild.is_active() {
            return Ok(None);
        }

        let offsets = self.load_unverified_index(base, "index")?;
        let times = self.load_unverified_index(base, "timeindex")?;

        Ok(offsets.zip(times))
    }

    fn load_unverified_index<E: IndexEntry>(
        &self,
        base: Offset,
        suffix: &str,
    ) -> Result<Option<SparseIndex<E>>, DiskError> {
        let path = self.partition_dir.segment_file_path(base, suffix);
        let contents = self
            .disk
            .read(&path)
            .map_err(DiskError::context("read", &path))?;

        let len = contents.map_or(0, |bytes| bytes.len() as u64);
        SparseIndex::load(self.disk.as_ref(), &path, len)
    }

    /// Handles corruption found by a recovery scan. Truncates the log if the corruption can be a partially written end
    /// of the log, and fails if the data had been synced.
    fn handle_corruption(
        &mut self,
        segment_index: usize,
        scan: SegmentScanState,
        purpose: ScanPurpose,
        reason: &str,
        tracker: &mut RecoveryTracker<'_>,
    ) -> Result<Option<Offset>, LogError> {
        let SegmentScanState {
            mut segment,
            position,
            next_offset,
        } = scan;
        let base = segment.base;

        let disabled_checks = self.config.disabled_checks;
        if disabled_checks.skip_torn_tail_truncation.is_active() {
            self.segments[segment_index] = segment;
            return Ok(None);
        }

        // Indexes are rebuilt only for synced segments, so corruption there is not an incomplete write.
        let was_synced = purpose == ScanPurpose::IndexRebuild || next_offset < self.synced_offset();
        if was_synced {
            let path = self.partition_dir.segment_file_path(base, "log");
            return Err(corruption_error(path, position, reason));
        }

        // Durably remove the later segments first. If the truncation came first, a crash in between would leave a gap.
        tracker.recovery.truncated_bytes +=
            self.drop_segments_from(segment_index + 1, RemovalReason::IncompleteWrite)?;

        tracker.recovery.truncated_bytes += segment.size - position;
        log_removal(
            &self.partition_dir.path(),
            next_offset,
            None,
            RemovalReason::IncompleteWrite,
        );
        self.truncate_segment(&mut segment, position)?;
        segment.flush_indexes(self.disk.as_ref(), &self.partition_dir)?;

        self.segments[segment_index] = segment;
        self.schedule_index_sync(base);
        Ok(None)
    }
}

/// Drops a file from the page cache, so that recovery reads what is really on disk, and returns its length in bytes.
///
/// After a failed sync, the cache can hold data that never reached the device. If the sync after a truncation failed,
/// dropping the cache may restore the old, longer length.
fn drop_cache_and_measure(file: &dyn DiskFile, path: &Path) -> Result<u64, DiskError> {
    file.drop_cache()
        .map_err(DiskError::context("drop the page cache of", path))?;
    file.len().map_err(DiskError::context("measure", path))
}
