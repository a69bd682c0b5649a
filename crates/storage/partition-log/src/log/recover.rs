//! Crash recovery: scans the batches above the recovery point, rebuilds the indexes and truncates a partially written
//! end of the log.
//!
//! Everything below the recovery point was synced, including indexes and leader epochs. The scan can therefore start at
//! the last indexed batch below the recovery point. If that batch, the index and the leader epochs are inconsistent, it
//! starts at the beginning of the segment instead. Either way, the result is byte-identical to that of a full scan.
//! This module does not depend on the clock or on how many logs are recovered concurrently.

use super::files::{INDEX_REBUILD_MARKER, SegmentFileListing};
use super::{Log, corruption_error};
use crate::batch_scan::{InvalidBatchReason, ScanBuffer};
use crate::commit::sync_file_if_exists;
use crate::disk::{DiskFile, OpenMode};
use crate::epochs::LeaderEpochs;
use crate::error::{DiskError, LogError, ReadError};
use crate::index::{OffsetEntry, SparseIndex, TimeEntry};
use crate::removal::{RemovalReason, log_removal};
use crate::segment::Segment;
use record::BatchHeader;
use std::path::Path;
use std::sync::Arc;
use types::{LeaderEpoch, Offset, Timestamp};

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

type LoadedIndexes = (
    Option<SparseIndex<OffsetEntry>>,
    Option<SparseIndex<TimeEntry>>,
);

impl Log {
    /// Scans the log above the recovery point and truncates it at the first incomplete or corrupt batch. Returns the
    /// offset from which producer snapshots and aborted transaction entries cannot be trusted.
    pub(super) fn recover(
        &mut self,
        files: &SegmentFileListing,
        tally: &mut RecoveryTracker<'_>,
    ) -> Result<Offset, LogError> {
        let from = self
            .segments
            .partition_point(|segment| segment.base < self.recovery_point)
            .saturating_sub(1);
        tally.add_segments(self.segments.len() - from);
        let mut start = self.find_scan_start(from, files)?;
        let base = self.segments[from].base;
        let (start_offset, untrusted) = match &start {
            ScanStart::Resumed(scan) => (scan.next_offset, self.recovery_point),
            ScanStart::Beginning | ScanStart::InvalidIndexes => (base, base),
        };
        // Rebuild the leader epochs from the scanned batches, because the checkpoint may list epochs whose records were
        // lost.
        let checkpointed_epochs = self.epochs.clone();
        let rebuilt_from = start_offset.max(self.checkpointed_epochs_end());
        self.epochs.truncate_from_end(rebuilt_from);

        let mut at = from;
        while at < self.segments.len() {
            // The segments after a missing one are intact, so the gap is no reason to remove them.
            if self.segments[at].is_missing {
                self.restore_epochs_of_missing_segment(at, &checkpointed_epochs)?;
                at += 1;
                continue;
            }

            let end = match std::mem::take(&mut start) {
                ScanStart::Resumed(scan) => self.scan_segment(at, *scan, false, false, tally)?,
                ScanStart::InvalidIndexes => self.reindex_atomically(at, false, tally)?,
                ScanStart::Beginning => {
                    let resets_indexes = !files.has_empty_indexes(self.segments[at].base);
                    self.scan_segment(at, self.start_scan(at), resets_indexes, false, tally)?
                }
            };
            let Some(end) = end else { break };
            at += 1;
            self.check_no_synced_data_lost(at, end)?;
            // After a crash, a segment may exist although the end of the previous segment was lost. If there is an
            // offset gap that compaction cannot explain, remove all segments after the gap.
            if self
                .segments
                .get(at)
                .is_some_and(|next| next.base > end && !self.may_have_gap_before(next.base))
            {
                tally.recovery.truncated_bytes +=
                    self.drop_segments_from(at, RemovalReason::IncompleteWrite)?;
            }
        }
        Ok(untrusted)
    }

    /// Adds the epochs of `checkpointed` that start in the missing segment at index `at`. No batch is left to show
    /// them. An epoch that was not checkpointed yet seems to start after the segment.
    fn restore_epochs_of_missing_segment(
        &mut self,
        at: usize,
        checkpointed: &LeaderEpochs,
    ) -> Result<(), DiskError> {
        let Some(next) = self.segments.get(at + 1) else {
            return Ok(());
        };
        let missing_offsets = self.segments[at].base..next.base;
        let following_epoch = self.first_epoch_after_segment(at)?;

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

    /// Returns the epoch of the first batch after the segment at index `at`, if there is one and it is readable.
    fn first_epoch_after_segment(&mut self, at: usize) -> Result<Option<LeaderEpoch>, DiskError> {
        let mut later = self.segments[at + 1..].iter_mut();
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
        let next_base = self.segments.get(next).map(|segment| segment.base);
        let is_below = end < self.synced_offset()
            && next_base.is_none_or(|base| end < base && !self.may_have_gap_before(base));
        if !is_below
            || self
                .config
                .disabled_checks
                .skip_torn_tail_truncation
                .is_active()
        {
            return Ok(());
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
    fn start_scan(&self, at: usize) -> SegmentScanState {
        let Segment {
            base,
            size,
            has_aborted,
            ..
        } = self.segments[at];
        let mut segment = Segment::from_dir_listing(base, size);
        segment.has_aborted = has_aborted;
        SegmentScanState {
            segment,
            position: 0,
            next_offset: base,
        }
    }

    /// Returns where to start scanning the segment that contains the recovery point.
    fn find_scan_start(
        &mut self,
        at: usize,
        files: &SegmentFileListing,
    ) -> Result<ScanStart, LogError> {
        let Segment {
            base,
            size,
            has_aborted,
            ..
        } = self.segments[at];
        let below = self.recovery_point.0.saturating_sub(base.0);
        if below <= 0
            || self.segments[at].is_missing
            || self.config.disabled_checks.skip_index_rebuild.is_active()
        {
            return Ok(ScanStart::Beginning);
        }
        let len = |suffix: &str| {
            files
                .other_file_sizes
                .get(&(base, suffix.to_owned()))
                .copied()
        };
        let (Some(offsets_len), Some(times_len)) = (len("index"), len("timeindex")) else {
            return Ok(ScanStart::InvalidIndexes);
        };
        let (index, time_index) = (
            self.partition_dir.segment_file_path(base, "index"),
            self.partition_dir.segment_file_path(base, "timeindex"),
        );
        let disk = Arc::clone(&self.disk);
        let disk = disk.as_ref();
        let is_below = |entry: OffsetEntry| i64::from(entry.relative_offset) < below;
        let offsets = SparseIndex::load_while(disk, &index, offsets_len, is_below)?;
        let Some(entry) = offsets.last() else {
            return Ok(ScanStart::Beginning);
        };
        let is_before = |time: TimeEntry| time.relative_offset <= entry.relative_offset;
        let times = SparseIndex::load_while(disk, &time_index, times_len, is_before)?;
        let mut segment = Segment::from_dir_listing(base, size);
        (segment.offsets, segment.time_index, segment.has_aborted) = (offsets, times, has_aborted);
        let Some(header) = self.indexed_batch_header(&mut segment, entry)? else {
            return Ok(ScanStart::InvalidIndexes);
        };
        if self
            .epochs
            .epoch_for_offset(header.base_offset)
            .is_none_or(|epoch| epoch != header.leader_epoch)
        {
            return Ok(ScanStart::InvalidIndexes);
        }
        let newest = match segment.time_index.last() {
            Some(time) if self.is_valid_time_entry(&mut segment, time, &header)? => (
                time.timestamp,
                segment.absolute_offset(time.relative_offset),
            ),
            None if header.max_timestamp.0 < 0 => (Timestamp::NONE, base),
            _ => return Ok(ScanStart::InvalidIndexes),
        };
        segment.offsets.truncate_file(disk, &index, offsets_len)?;
        segment
            .time_index
            .truncate_file(disk, &time_index, times_len)?;
        if (
            segment.offsets.size_bytes(),
            segment.time_index.size_bytes(),
        ) != (offsets_len, times_len)
        {
            self.schedule_index_sync(base);
        }
        segment.offsets.drop_cached_page();
        segment.resume_indexing_after(&header, newest);
        let position = u64::try_from(entry.position).unwrap_or(0) + header.size as u64;
        Ok(ScanStart::Resumed(Box::new(SegmentScanState {
            segment,
            position,
            next_offset: header.next_offset(),
        })))
    }

    /// Returns the header of the batch that an index entry points to, if it is valid and matches the entry.
    fn indexed_batch_header(
        &self,
        segment: &mut Segment,
        entry: OffsetEntry,
    ) -> Result<Option<BatchHeader>, LogError> {
        let Some(position) = u64::try_from(entry.position)
            .ok()
            .filter(|position| *position < segment.size)
        else {
            return Ok(None);
        };
        let log_path = self.partition_dir.segment_file_path(segment.base, "log");
        let (file, size) = (
            segment.file(self.disk.as_ref(), &self.partition_dir)?,
            segment.size,
        );
        match ScanBuffer::default().read_batch(file.as_ref(), &log_path, position, size) {
            Ok(header) => {
                let matches_entry = header.base_offset >= segment.base
                    && header.last_offset() == segment.absolute_offset(entry.relative_offset);
                Ok(matches_entry.then_some(header))
            }
            Err(InvalidBatchReason::Disk(error)) => Err(error.into()),
            Err(InvalidBatchReason::Bytes(_) | InvalidBatchReason::LegacyFormat(_)) => Ok(None),
        }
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
        match segment.locate_by_offset(self.disk.as_ref(), &self.partition_dir, offset) {
            Ok(Some(found)) => Ok(found.header.max_timestamp == time.timestamp
                && found.header.last_offset() == offset
                && header.max_timestamp <= time.timestamp),
            Err(ReadError::Disk(error)) => Err(error.into()),
            Ok(None) | Err(_) => Ok(false),
        }
    }

    /// Rebuilds the indexes of an already flushed segment, when its index files are missing or cannot be trusted.
    pub(super) fn rebuild_indexes(
        &mut self,
        at: usize,
        tally: &mut RecoveryTracker<'_>,
    ) -> Result<(), LogError> {
        self.reindex_atomically(at, true, tally).map(drop)
    }

    /// Rewrites a segment's indexes with [`Log::scan_segment`]. Recovery trusts index entries below the recovery point,
    /// so a marker file invalidates them until they are complete and synced.
    fn reindex_atomically(
        &mut self,
        at: usize,
        flushed: bool,
        tally: &mut RecoveryTracker<'_>,
    ) -> Result<Option<Offset>, LogError> {
        let (Segment { base, size, .. }, scan) = (&self.segments[at], self.start_scan(at));
        // A segment this small has no offset index entry, so lookups scan all of it.
        if *size <= self.config.index_interval_bytes {
            return self.scan_segment(at, scan, true, flushed, tally);
        }
        let dir = self.partition_dir.path();
        let [marker, indexes @ ..] = [INDEX_REBUILD_MARKER, "timeindex", "index"]
            .map(|suffix| self.partition_dir.segment_file_path(*base, suffix));
        self.disk
            .open(&marker, OpenMode::Truncate)
            .map_err(DiskError::context("create", &marker))?;
        self.disk
            .sync_dir(&dir)
            .map_err(DiskError::context("sync", &dir))?;
        let end = self.scan_segment(at, scan, true, flushed, tally)?;
        indexes
            .iter()
            .try_for_each(|index| sync_file_if_exists(self.disk.as_ref(), index))?;
        self.disk
            .remove_file(&marker)
            .map_err(DiskError::context("remove", &marker))?;
        Ok(end)
    }

    /// Scans a segment, writes its missing index entries and returns its end offset. If `resets_indexes` is true, first
    /// creates or empties the index files.
    ///
    /// If the scan finds corruption at or above the synced offset, truncates the log there and returns `None`. Returns
    /// an error if the corruption is below the synced offset or if `flushed` is true.
    fn scan_segment(
        &mut self,
        at: usize,
        scan: SegmentScanState,
        resets_indexes: bool,
        flushed: bool,
        tally: &mut RecoveryTracker<'_>,
    ) -> Result<Option<Offset>, LogError> {
        let SegmentScanState {
            mut segment,
            mut position,
            mut next_offset,
        } = scan;
        tally.recovery.rebuilt_segments += 1;
        let (disk, interval) = (Arc::clone(&self.disk), self.config.index_interval_bytes);
        let disk = disk.as_ref();
        let (base, log_path) = (
            segment.base,
            self.partition_dir.segment_file_path(segment.base, "log"),
        );
        let file = segment.file(disk, &self.partition_dir)?;
        segment.size = segment
            .size
            .max(drop_cache_and_measure(file.as_ref(), &log_path)?);
        let (size, skips_rebuild) = (
            segment.size,
            self.config.disabled_checks.skip_index_rebuild.is_active(),
        );
        let as_found = skips_rebuild
            .then(|| self.load_unverified_indexes(base))
            .transpose()?;
        if resets_indexes {
            self.reset_index_files(base)?;
        }
        let (mut window, index_bytes_before) =
            (ScanBuffer::default(), segment.offsets.size_bytes());
        while position < size {
            let header = match window.read_batch(file.as_ref(), &log_path, position, size) {
                Ok(header) => header,
                Err(InvalidBatchReason::Disk(error)) => return Err(error.into()),
                Err(InvalidBatchReason::LegacyFormat(version)) => {
                    return Err(LogError::LegacyFormat {
                        path: log_path,
                        version,
                    });
                }
                Err(InvalidBatchReason::Bytes(reason)) => {
                    let scan = SegmentScanState {
                        segment,
                        position,
                        next_offset,
                    };
                    return self.handle_corruption(at, scan, flushed, &reason, tally);
                }
            };
            let after = position + header.size as u64;
            let next_base = || match (after < size)
                .then(|| window.read_batch(file.as_ref(), &log_path, after, size))
            {
                Some(Err(InvalidBatchReason::Disk(error))) => Err(error),
                Some(next) => Ok(next.ok().map(|next| next.base_offset)),
                None => Ok(self.segments.get(at + 1).map(|next| next.base)),
            };
            // The CRC does not cover the base offset, so only its neighbors can reveal that it is corrupt.
            if !self.is_valid_next_batch(at, &segment, next_offset, &header)
                || self.is_false_gap(next_offset, &header, next_base)?
            {
                let found = header.base_offset;
                let reason = format!(
                    "batch has invalid base offset {found}; the preceding data ends at offset {next_offset}"
                );
                let scan = SegmentScanState {
                    segment,
                    position,
                    next_offset,
                };
                return self.handle_corruption(at, scan, flushed, &reason, tally);
            }
            segment.update_indexes(disk, &self.partition_dir, &header, position, interval)?;
            if !flushed && header.base_offset >= self.checkpointed_epochs_end() {
                self.epochs
                    .assign_unverified(header.leader_epoch, header.base_offset);
            }
            (next_offset, position) = (header.next_offset(), after);
            tally.recovery.scanned_bytes += header.size as u64;
            tally.listener.on_bytes_scanned(header.size as u64);
        }
        let is_closed = at + 1 < self.segments.len();
        segment.flush_indexes(disk, &self.partition_dir, is_closed)?;
        // The active segment's time index grows only together with its offset index.
        if is_closed || segment.offsets.size_bytes() != index_bytes_before {
            self.schedule_index_sync(base);
        }
        assert_eq!(position, size, "{}", log_path.display());
        if let Some((Some(offsets), Some(times))) = as_found {
            (segment.offsets, segment.time_index) = (offsets, times);
        }
        self.segments[at] = segment;
        tally.on_segment_scanned();
        Ok(Some(next_offset))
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

    fn is_valid_next_batch(
        &self,
        at: usize,
        segment: &Segment,
        expected: Offset,
        header: &BatchHeader,
    ) -> bool {
        header.base_offset >= expected
            && segment.can_hold_offset(header.last_offset())
            && self
                .segments
                .get(at + 1)
                .is_none_or(|next| header.last_offset() < next.base)
    }

    /// Returns whether the batch starts after `expected` because its base offset is corrupt, and not because compaction
    /// has removed records. `next_base` returns the base offset of the following batch or segment, if there is one.
    fn is_false_gap(
        &self,
        expected: Offset,
        header: &BatchHeader,
        next_base: impl FnOnce() -> Result<Option<Offset>, DiskError>,
    ) -> Result<bool, DiskError> {
        if header.base_offset <= expected {
            return Ok(false);
        }
        Ok(match next_base()? {
            Some(next) => next == expected.plus(i64::from(header.last_offset_delta) + 1),
            None => {
                header.next_offset() > self.synced_offset()
                    && !self.may_have_gap_before(header.base_offset)
            }
        })
    }

    /// Loads the indexes without validating or rebuilding them. This is a deliberate bug, enabled only to check that
    /// the tests detect it.
    fn load_unverified_indexes(&self, base: Offset) -> Result<LoadedIndexes, LogError> {
        let len = |suffix: &str| -> Result<u64, LogError> {
            let file = self.partition_dir.segment_file_path(base, suffix);
            let found = self
                .disk
                .read(&file)
                .map_err(DiskError::context("read", &file))?;
            Ok(found.map_or(0, |bytes| bytes.len() as u64))
        };
        let offsets = SparseIndex::load(
            self.disk.as_ref(),
            &self.partition_dir.segment_file_path(base, "index"),
            len("index")?,
        )?;
        let times = SparseIndex::load(
            self.disk.as_ref(),
            &self.partition_dir.segment_file_path(base, "timeindex"),
            len("timeindex")?,
        )?;
        Ok((offsets, times))
    }

    /// Handles corruption found by a recovery scan. Truncates the log if the corruption can be a partially written end
    /// of the log, and fails if the data had been synced.
    fn handle_corruption(
        &mut self,
        at: usize,
        walk: SegmentScanState,
        flushed: bool,
        reason: &str,
        tally: &mut RecoveryTracker<'_>,
    ) -> Result<Option<Offset>, LogError> {
        let SegmentScanState {
            mut segment,
            position,
            next_offset,
        } = walk;
        if self
            .config
            .disabled_checks
            .skip_torn_tail_truncation
            .is_active()
        {
            self.segments[at] = segment;
            return Ok(None);
        }
        if flushed || next_offset < self.synced_offset() {
            return Err(corruption_error(
                self.partition_dir.segment_file_path(segment.base, "log"),
                position,
                reason,
            ));
        }
        tally.recovery.truncated_bytes += segment.size - position;
        // Durably remove the later segments first. If the truncation came first, a crash in between would leave a gap.
        tally.recovery.truncated_bytes +=
            self.drop_segments_from(at + 1, RemovalReason::IncompleteWrite)?;
        log_removal(
            &self.partition_dir.path(),
            next_offset,
            None,
            RemovalReason::IncompleteWrite,
        );
        self.truncate_segment(&mut segment, position)?;
        segment.flush_indexes(self.disk.as_ref(), &self.partition_dir, false)?;
        let base = segment.base;
        self.segments[at] = segment;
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
