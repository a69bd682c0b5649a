//! The log's part in compaction: selects the segments to compact and swaps in their replacements. The rewriting itself
//! is in [`crate::cleaner`].
//!
//! Files are renamed in an order that both the `swap` module and Apache Kafka can recover from. After a crash at any
//! step, the log contains either the old segments or their replacement. No sync separates the steps, because the
//! changes of one directory become durable in order.

use super::list_change::{ListChange, StagedFile, Unlisting};
use super::{Log, SWAP_SUFFIX};
use crate::cleaner::{
    CLEANED_SUFFIX, CleanedSegment, CleaningPlan, LastProducerWrite, SEGMENT_FILE_SUFFIXES,
    SourceSegment,
};
use crate::deletion::{DelayedDeletion, ReleasedFiles};
use crate::error::{DiskError, ReadError};
use crate::index::{IndexEntry, SparseIndex};
use crate::producers::SNAPSHOT;
use crate::removal::RemovalReason;
use crate::segment::Segment;
use crate::txn_index_checksum::TxnIndexChecksum;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use types::{Offset, ProducerId, Timestamp};

/// The cleanable portion of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanableStats {
    /// Cleanable bytes that have never been compacted.
    pub dirty_bytes: u64,
    /// Already compacted bytes before the dirty range.
    pub clean_bytes: u64,
    /// Whether any record has been dirty for longer than `max.compaction.lag.ms`.
    pub is_overdue: bool,
}

impl CleanableStats {
    /// Returns the dirty ratio in millionths.
    #[must_use]
    pub fn dirty_ratio_ppm(&self) -> u64 {
        let total_bytes = self.dirty_bytes.saturating_add(self.clean_bytes).max(1);
        let ratio_ppm = u128::from(self.dirty_bytes) * 1_000_000 / u128::from(total_bytes);
        u64::try_from(ratio_ppm).unwrap_or(u64::MAX)
    }
}

impl Log {
    /// Returns the offset below which the log is compacted.
    #[must_use]
    pub fn cleaner_offset(&self) -> Offset {
        self.first_dirty_offset
    }

    /// Sets the offset up to which the log is compacted, for the next cleaner checkpoint.
    pub fn set_cleaner_offset(&mut self, offset: Offset) {
        self.first_dirty_offset = offset.min(self.log_end);
    }

    fn effective_first_dirty_offset(&self) -> Offset {
        self.first_dirty_offset.max(self.log_start)
    }

    /// Returns how many segments, counting from the oldest, can be compacted. Counting stops at the active segment, at
    /// a segment that extends past offset `bound`, or at a segment with dirty records newer than
    /// `min.compaction.lag.ms`.
    fn cleanable_segment_count(
        &mut self,
        now: Timestamp,
        bound: Offset,
    ) -> Result<usize, ReadError> {
        // The missing records may be the transaction markers that decide which other records to keep.
        if self.segments.iter().any(|segment| segment.is_missing) {
            return Ok(0);
        }

        let closed_count = self.segments.len() - 1;
        for segment_index in 0..closed_count {
            let is_too_new = self.is_within_min_compaction_lag(segment_index, now)?;
            if is_too_new || self.segment_end(segment_index) > bound {
                return Ok(segment_index);
            }
        }

        Ok(closed_count)
    }

    /// Returns whether a segment is dirty and has records newer than `min.compaction.lag.ms`.
    fn is_within_min_compaction_lag(
        &mut self,
        segment_index: usize,
        now: Timestamp,
    ) -> Result<bool, ReadError> {
        let min_lag_ms = self.config.min_compaction_lag_ms;
        let is_dirty = self.segment_end(segment_index) > self.effective_first_dirty_offset();
        if min_lag_ms <= 0 || !is_dirty {
            return Ok(false);
        }

        let newest = self.segments[segment_index].largest_timestamp(
            self.disk.as_ref(),
            &self.partition_dir,
            self.rare.file_clock_lag_ms(),
        )?;
        Ok(now.millis_since(newest) < min_lag_ms)
    }

    /// Returns whether the first batch of a segment is older than `max.compaction.lag.ms`.
    pub(super) fn exceeds_max_compaction_lag(
        &mut self,
        segment_index: usize,
        now: Timestamp,
    ) -> Result<bool, ReadError> {
        let max_lag_ms = self.config.max_compaction_lag_ms;
        if max_lag_ms == i64::MAX {
            return Ok(false);
        }

        let disk = self.disk.as_ref();
        let segment = &mut self.segments[segment_index];
        let written_at = match segment.first_timestamp(disk, &self.partition_dir)? {
            Some(first) if first.0 >= 0 => first,
            // The batch has no timestamp, but is at least as old as the segment's last write.
            Some(_) => segment.largest_timestamp(
                disk,
                &self.partition_dir,
                self.rare.file_clock_lag_ms(),
            )?,
            None => return Ok(false),
        };

        Ok(now.millis_since(written_at) > max_lag_ms)
    }

    /// Returns the sizes of the compacted and not yet compacted data below offset `bound`. Returns `None` if compaction
    /// is not due yet.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data.
    pub fn cleanable_stats(
        &mut self,
        now: Timestamp,
        bound: Offset,
    ) -> Result<Option<CleanableStats>, ReadError> {
        if !self.config.is_compacted || self.offline.is_some() {
            return Ok(None);
        }

        let cleanable_count = self.cleanable_segment_count(now, bound)?;
        let first_dirty_offset = self.effective_first_dirty_offset();

        let mut stats = CleanableStats {
            dirty_bytes: 0,
            clean_bytes: 0,
            is_overdue: false,
        };
        for segment_index in 0..cleanable_count {
            if self.segment_end(segment_index) <= first_dirty_offset {
                stats.clean_bytes += self.segments[segment_index].size;
                continue;
            }

            stats.dirty_bytes += self.segments[segment_index].size;
            if self.exceeds_max_compaction_lag(segment_index, now)? {
                stats.is_overdue = true;
            }
        }

        let is_due =
            stats.is_overdue || stats.dirty_ratio_ppm() > self.config.min_cleanable_ratio_ppm;
        if is_due && stats.dirty_bytes > 0 {
            Ok(Some(stats))
        } else {
            Ok(None)
        }
    }

    /// Plans a compaction, if there are dirty records below `bound`. Tombstones and transaction markers at or above
    /// `removal_bound` are retained even if they have expired.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data.
    pub fn plan_cleaning(
        &mut self,
        now: Timestamp,
        bound: Offset,
        removal_bound: Offset,
    ) -> Result<Option<CleaningPlan>, ReadError> {
        let cleanable_count = self.cleanable_segment_count(now, bound)?;
        let source_segments: Vec<SourceSegment> = (0..cleanable_count)
            .map(|segment_index| self.source_segment(segment_index))
            .collect();

        let first_dirty_offset = self.effective_first_dirty_offset();
        let end = match source_segments.last() {
            Some(last) if last.end > first_dirty_offset => last.end,
            _ => return Ok(None),
        };

        let disabled_checks = self.config.disabled_checks;
        let aborted = if disabled_checks.skip_aborted_record_check.is_active() {
            Vec::new()
        } else {
            self.aborted_transactions(self.segments[0].base, end)?
        };

        let dedup_windows = self.producers.iter().flat_map(|(_, entry)| &entry.batches);
        Ok(Some(CleaningPlan {
            dir: self.partition_dir.clone(),
            config: Arc::clone(&self.config),
            now,
            horizons_from: now,
            source_segments,
            first_dirty_offset,
            removal_bound,
            producers: self.last_producer_writes(),
            dedup_window_offsets: dedup_windows.map(|batch| batch.last_offset).collect(),
            aborted,
            truncation_count: self.truncation_count,
        }))
    }

    /// Describes a closed segment as an input of a compaction.
    fn source_segment(&self, segment_index: usize) -> SourceSegment {
        let segment = &self.segments[segment_index];
        let offset_index_bytes = segment.offsets.size_bytes();
        let time_index_bytes = segment.time_index.size_bytes();

        SourceSegment {
            base: segment.base,
            end: self.segments[segment_index + 1].base,
            bytes: segment.size,
            index_bytes: offset_index_bytes.max(time_index_bytes),
        }
    }

    fn last_producer_writes(&self) -> BTreeMap<ProducerId, LastProducerWrite> {
        let mut writes = BTreeMap::new();

        for (id, entry) in self.producers.iter() {
            let last_write = LastProducerWrite {
                epoch: entry.epoch,
                records_end: entry.batches.back().map(|batch| batch.last_offset),
            };
            writes.insert(id, last_write);
        }

        writes
    }

    /// Returns whether a compaction plan is out of date, because retention has deleted the first segments or the log
    /// has been truncated since the plan was made.
    #[must_use]
    pub fn is_plan_stale(&self, plan: &CleaningPlan) -> bool {
        let first = self.segments.first().map(|segment| segment.base);
        self.was_truncated_since(plan)
            || first != plan.source_segments.first().map(|source| source.base)
    }

    /// Returns whether the log has been truncated or replaced since a compaction plan was made.
    #[must_use]
    pub fn was_truncated_since(&self, plan: &CleaningPlan) -> bool {
        plan.truncation_count != self.truncation_count
    }

    /// Replaces the source segments with a compacted segment.
    ///
    /// Returns the old files, which readers can keep using until their removal. Returns `None` and discards the new
    /// segment if the log has changed since the plan, or if the segment lacks a tombstone or transaction marker that
    /// the current `removal_bound` protects. The cleaner checkpoint is written after all segments of a compaction are
    /// swapped in.
    ///
    /// After [`Log::prepare_swap`], this needs no sync. The caller must then call [`Unlisting::sync_names`] and
    /// [`Log::finish_swap`].
    ///
    /// # Errors
    ///
    /// Fails on a disk error, which takes the log offline.
    pub fn swap_in_cleaned(
        &mut self,
        plan: &CleaningPlan,
        new: CleanedSegment,
        removal_bound: Offset,
    ) -> Result<Option<DelayedDeletion>, DiskError> {
        self.try_swap_in_cleaned(plan, new, removal_bound)
            .inspect_err(|error| self.mark_offline(error.clone()))
    }

    /// Works like [`Log::prepare_retention`], for [`Log::swap_in_cleaned`].
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn prepare_swap(
        &mut self,
        plan: &CleaningPlan,
        new: &CleanedSegment,
        removal_bound: Offset,
    ) -> Result<Option<Arc<Unlisting>>, DiskError> {
        let Some(replaced) = self.replaced_segments(plan, new, removal_bound) else {
            return Ok(None);
        };

        let change = ListChange {
            removed: new.base..self.segments[replaced.end].base,
            replacement: Some(new.base),
        };
        let staged = (new.removal_end > self.tombstone_removal_offset)
            .then_some(StagedFile::TombstoneRemovalOffset(new.removal_end));

        self.start_unlisting(change, staged, Vec::new())
    }

    /// Lists the size of a segment whose swap is now durable.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn finish_swap(&mut self, unlisting: Arc<Unlisting>) -> Result<(), DiskError> {
        drop(unlisting);

        self.refresh_segment_list()
    }

    /// Returns the indexes of the segments that `new` replaces, or `None` if it must be discarded.
    fn replaced_segments(
        &self,
        plan: &CleaningPlan,
        new: &CleanedSegment,
        removal_bound: Offset,
    ) -> Option<Range<usize>> {
        // The bound may have dropped since the plan was made, so that a replica needs a removed tombstone.
        let lacks_needed_tombstone = new.removal_end > removal_bound;
        if self.was_truncated_since(plan) || self.offline.is_some() || lacks_needed_tombstone {
            return None;
        }

        let index_of = |base| self.segments.partition_point(|segment| segment.base < base);
        let replaced = index_of(new.base)..index_of(new.end);

        // Since the plan was made, retention may have deleted the oldest source segments.
        let source_bases = plan.source_segments.iter().map(|source| source.base);
        let planned_bases = source_bases.filter(|base| (new.base..new.end).contains(base));
        let current_bases = self.segments[replaced.clone()]
            .iter()
            .map(|segment| segment.base);

        if planned_bases.eq(current_bases) {
            Some(replaced)
        } else {
            None
        }
    }

    /// Replaces the source segments of `new` with it, on disk and in memory. Returns the deletion of their files, or
    /// `None` if `new` is outdated and has been discarded.
    fn try_swap_in_cleaned(
        &mut self,
        plan: &CleaningPlan,
        new: CleanedSegment,
        removal_bound: Offset,
    ) -> Result<Option<DelayedDeletion>, DiskError> {
        let Some(replaced) = self.replaced_segments(plan, &new, removal_bound) else {
            self.discard_cleaned(new)?;
            return Ok(None);
        };

        let unlisting = self
            .durable_unlisting()
            .filter(|unlisting| unlisting.change.replacement == Some(new.base));

        // The offset must be durable before any tombstone is removed. It tells which replicas are too far
        // behind to continue from this log.
        if let Some(unlisting) = &unlisting {
            self.install_staged_file(unlisting)?;
        }
        self.raise_tombstone_removal_offset(new.removal_end)?;
        self.begin_removal(replaced.clone(), Some(new.base), RemovalReason::Compaction)?;
        self.remove_roll_markers(new.base..new.end)?;

        // Once this rename is durable, recovery completes the swap.
        self.change_suffixes(
            new.base,
            &SEGMENT_FILE_SUFFIXES,
            CLEANED_SUFFIX,
            SWAP_SUFFIX,
        )?;

        let mut old: Vec<Segment> = self.segments.drain(replaced.clone()).collect();
        let files = ReleasedFiles(old.iter_mut().filter_map(Segment::take_file).collect());
        let paths = self.rename_replaced_segments(&old, new.base)?;

        self.remove_swap_suffixes(new)?;
        self.forget_unsynced_files_replaced_by(new);

        let segment = self.load_cleaned_segment(new)?;
        self.segments.insert(replaced.start, segment);

        // While a crash can bring back the old segment with that base offset, the list must not have the new size.
        match &unlisting {
            Some(unlisting) => self.unlisting = Arc::downgrade(unlisting),
            None => {
                self.sync_dir()?;
                self.refresh_segment_list()?;
            }
        }

        self.refresh_txn_index_list()?;
        self.rare.forget_max_timestamp_scan();
        self.dir_entries_dirty = true;
        self.require_flush();

        let delay_ms = self.config.file_delete_delay_ms;
        Ok(Some(DelayedDeletion::for_files(paths, files, delay_ms)))
    }

    /// Cancels the pending syncs of the files that `new` replaces.
    fn forget_unsynced_files_replaced_by(&mut self, new: CleanedSegment) {
        // The new segment's files are already synced. It inherits the snapshot of the first old segment,
        // which may not be.
        self.unsynced_files.retain(|(base, suffix)| {
            let is_replaced = (new.base..new.end).contains(base);
            let is_reused_snapshot = *suffix == SNAPSHOT && *base == new.base;
            !is_replaced || is_reused_snapshot
        });
    }

    /// Gives the files of the replaced segments the `.deleted` suffix, and returns their new paths.
    fn rename_replaced_segments(
        &self,
        replaced: &[Segment],
        new_base: Offset,
    ) -> Result<Vec<PathBuf>, DiskError> {
        let mut paths = Vec::new();

        for segment in replaced {
            for suffix in SEGMENT_FILE_SUFFIXES {
                paths.extend(self.rename_with_deleted_suffix(segment.base, suffix)?);
            }

            // Delete the producer snapshot of every replaced segment except the first. The new segment has the same
            // base offset as the first and reuses its snapshot.
            if segment.base > new_base {
                paths.extend(self.rename_with_deleted_suffix(segment.base, SNAPSHOT)?);
            }
        }

        Ok(paths)
    }

    /// Gives the files of the new segment their final names.
    fn remove_swap_suffixes(&self, new: CleanedSegment) -> Result<(), DiskError> {
        // The log file comes first. Otherwise crash recovery would mistake a renamed index for that of an old segment,
        // and delete it.
        self.change_suffixes(new.base, &SEGMENT_FILE_SUFFIXES, SWAP_SUFFIX, "")
    }

    /// Removes the files of a compacted segment that is not swapped in.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn discard_cleaned(&self, new: CleanedSegment) -> Result<(), DiskError> {
        for suffix in SEGMENT_FILE_SUFFIXES {
            self.remove_file_if_exists(&self.temp_file_path(new.base, suffix, CLEANED_SUFFIX))?;
        }
        Ok(())
    }

    /// Renames a segment's files from one temporary suffix to another. Ignores missing files, since not every segment
    /// has a transaction index.
    fn change_suffixes(
        &self,
        base: Offset,
        suffixes: &[&str],
        from: &str,
        to: &str,
    ) -> Result<(), DiskError> {
        for suffix in suffixes {
            let old_path = self.temp_file_path(base, suffix, from);
            let new_path = self.temp_file_path(base, suffix, to);

            let renamed = self.disk.rename(&old_path, &new_path);
            if let Err(error) = renamed
                && error.kind() != ErrorKind::NotFound
            {
                return Err(DiskError::context("rename", &old_path)(error));
            }
        }
        Ok(())
    }

    fn temp_file_path(&self, base: Offset, suffix: &str, temp_suffix: &str) -> PathBuf {
        self.partition_dir
            .segment_file_path(base, &format!("{suffix}{temp_suffix}"))
    }

    fn load_cleaned_segment(&self, new: CleanedSegment) -> Result<Segment, DiskError> {
        let mut segment = Segment::from_dir_listing(new.base, new.size);
        if new.has_aborted {
            let path = self.partition_dir.segment_file_path(new.base, "txnindex");
            let contents = self
                .disk
                .read(&path)
                .and_then(|contents| contents.ok_or_else(|| ErrorKind::NotFound.into()))
                .map_err(DiskError::context("read", &path))?;
            segment.txn_index = TxnIndexChecksum::of(&contents);
        }
        segment.offsets = self.load_cleaned_index(new.base, "index")?;
        segment.time_index = self.load_cleaned_index(new.base, "timeindex")?;
        Ok(segment)
    }

    /// Opens an index that the cleaner has written. Returns an empty index if the file cannot be trusted.
    fn load_cleaned_index<E: IndexEntry>(
        &self,
        base: Offset,
        suffix: &str,
    ) -> Result<SparseIndex<E>, DiskError> {
        let disk = self.disk.as_ref();
        let path = self.partition_dir.segment_file_path(base, suffix);
        let len = disk
            .file_len(&path)
            .map_err(DiskError::context("measure", &path))?;

        let index = SparseIndex::load(disk, &path, len)?;
        Ok(index.unwrap_or_else(SparseIndex::empty))
    }
}
