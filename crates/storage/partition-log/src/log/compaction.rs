//! The log's part in compaction: selects the segments to compact and swaps in their replacements. The rewriting itself
//! is in [`crate::cleaner`].
//!
//! Files are renamed in an order that both the `swap` module and Apache Kafka can recover from. After a crash at any
//! step, the log contains either the old segments or their replacement.

use super::unlisting::{ListChange, Unlisting};
use super::{Log, SWAP_SUFFIX};
use crate::cleaner::{
    CLEANED_SUFFIX, CleanedSegment, CleaningPlan, LastProducerWrite, SEGMENT_FILE_SUFFIXES,
    SourceSegment,
};
use crate::deletion::{DelayedDeletion, ReleasedFiles};
use crate::error::{DiskError, ReadError};
use crate::index::SparseIndex;
use crate::producers::SNAPSHOT;
use crate::removal::RemovalReason;
use crate::segment::Segment;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use types::{Offset, Timestamp};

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
        let all = self.dirty_bytes.saturating_add(self.clean_bytes).max(1);
        u64::try_from(u128::from(self.dirty_bytes) * 1_000_000 / u128::from(all))
            .unwrap_or(u64::MAX)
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

        let (disk, dir) = (Arc::clone(&self.disk), self.partition_dir.clone());
        let (dirty_from, lag_ms) = (
            self.effective_first_dirty_offset(),
            self.config.min_compaction_lag_ms,
        );
        for at in 0..self.segments.len() - 1 {
            let end = self.segments[at + 1].base;
            let is_new = lag_ms > 0 && end > dirty_from && {
                let newest = self.segments[at].largest_timestamp(disk.as_ref(), &dir)?;
                now.millis_since(newest) < lag_ms
            };
            if end > bound || is_new {
                return Ok(at);
            }
        }
        Ok(self.segments.len() - 1)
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
        let (count, dirty_from) = (
            self.cleanable_segment_count(now, bound)?,
            self.effective_first_dirty_offset(),
        );
        let mut stats = CleanableStats {
            dirty_bytes: 0,
            clean_bytes: 0,
            is_overdue: false,
        };
        let (disk, dir) = (Arc::clone(&self.disk), self.partition_dir.clone());
        for at in 0..count {
            if self.segments[at + 1].base <= dirty_from {
                stats.clean_bytes += self.segments[at].size;
                continue;
            }
            stats.dirty_bytes += self.segments[at].size;
            let first = self.segments[at].first_timestamp(disk.as_ref(), &dir)?;
            stats.is_overdue |= first.is_some_and(|first| {
                first.0 >= 0 && now.millis_since(first) > self.config.max_compaction_lag_ms
            });
        }
        let is_due =
            stats.is_overdue || stats.dirty_ratio_ppm() > self.config.min_cleanable_ratio_ppm;
        Ok(Some(stats).filter(|stats| stats.dirty_bytes > 0 && is_due))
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
        let (count, first_dirty_offset) = (
            self.cleanable_segment_count(now, bound)?,
            self.effective_first_dirty_offset(),
        );
        let source = |at: usize| {
            let segment = &self.segments[at];
            let index_bytes = segment
                .offsets
                .size_bytes()
                .max(segment.time_index.size_bytes());
            SourceSegment {
                base: segment.base,
                end: self.segments[at + 1].base,
                bytes: segment.size,
                index_bytes,
            }
        };
        let source_segments: Vec<SourceSegment> = (0..count).map(source).collect();
        let Some(last) = source_segments
            .last()
            .filter(|last| last.end > first_dirty_offset)
        else {
            return Ok(None);
        };
        let end = last.end;
        let trusts_all = self
            .config
            .disabled_checks
            .skip_aborted_record_check
            .is_active();
        let aborted = if trusts_all {
            Vec::new()
        } else {
            self.aborted_transactions(self.segments[0].base, end)?
        };
        let producers = self.producers.iter().map(|(id, entry)| {
            let records_end = entry.batches.back().map(|batch| batch.last_offset);
            (
                id,
                LastProducerWrite {
                    epoch: entry.epoch,
                    records_end,
                },
            )
        });
        let dedup_windows = self.producers.iter().flat_map(|(_, entry)| &entry.batches);
        Ok(Some(CleaningPlan {
            dir: self.partition_dir.clone(),
            config: Arc::clone(&self.config),
            now,
            source_segments,
            first_dirty_offset,
            removal_bound,
            producers: producers.collect(),
            dedup_window_offsets: dedup_windows.map(|batch| batch.last_offset).collect(),
            aborted,
            truncation_count: self.truncation_count,
        }))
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
    /// # Errors
    ///
    /// Fails on a disk error, which takes the log offline.
    pub fn swap_in_cleaned(
        &mut self,
        plan: &CleaningPlan,
        new: CleanedSegment,
        removal_bound: Offset,
    ) -> Result<Option<DelayedDeletion>, DiskError> {
        let swapped = self.try_swap_in_cleaned(plan, new, removal_bound);
        if let Err(error) = &swapped {
            self.mark_offline(error.clone());
        }
        swapped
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

        self.start_unlisting(ListChange {
            removed: new.base..self.segments[replaced.end].base,
            replacement: Some(new.base),
        })
    }

    /// Returns the indexes of the segments that `new` replaces, or `None` if it must be discarded.
    fn replaced_segments(
        &self,
        plan: &CleaningPlan,
        new: &CleanedSegment,
        removal_bound: Offset,
    ) -> Option<Range<usize>> {
        let lacks_needed_tombstone = new.removal_end > removal_bound;
        if self.was_truncated_since(plan) || self.offline.is_some() || lacks_needed_tombstone {
            return None;
        }

        let index_of = |base| self.segments.partition_point(|segment| segment.base < base);
        let replaced = index_of(new.base)..index_of(new.end);

        // Since the plan was made, retention may have deleted the oldest source segments.
        let sources = plan.source_segments.iter().map(|source| source.base);
        let expected = sources.filter(|base| (new.base..new.end).contains(base));
        let found = self.segments[replaced.clone()].iter();

        expected
            .eq(found.map(|segment| segment.base))
            .then_some(replaced)
    }

    fn try_swap_in_cleaned(
        &mut self,
        plan: &CleaningPlan,
        new: CleanedSegment,
        removal_bound: Offset,
    ) -> Result<Option<DelayedDeletion>, DiskError> {
        let Some(replaced) = self.replaced_segments(plan, &new, removal_bound) else {
            return self.discard_cleaned(new).map(|()| None);
        };

        self.raise_tombstone_removal_offset(new.removal_end)?;
        self.begin_removal(replaced.clone(), Some(new.base), RemovalReason::Compaction)?;
        self.change_suffixes(
            new.base,
            &SEGMENT_FILE_SUFFIXES,
            CLEANED_SUFFIX,
            SWAP_SUFFIX,
        )?;
        self.sync_names()?;
        let mut old: Vec<Segment> = self.segments.drain(replaced.clone()).collect();
        let files = ReleasedFiles(old.iter_mut().filter_map(Segment::take_file).collect());
        let mut paths: Vec<PathBuf> = Vec::new();
        for segment in &old {
            for suffix in SEGMENT_FILE_SUFFIXES {
                paths.extend(self.rename_with_deleted_suffix(
                    self.partition_dir.segment_file_path(segment.base, suffix),
                )?);
            }
            // Delete the producer snapshot of every replaced segment except the first. The new segment has the same
            // base offset as the first and reuses its snapshot.
            if segment.base > new.base {
                paths.extend(self.rename_with_deleted_suffix(
                    self.partition_dir.segment_file_path(segment.base, SNAPSHOT),
                )?);
            }
        }
        if old.len() > 1 {
            // Sync the directory before giving the new segment its final name, so that the old segments cannot reappear
            // next to it after a crash.
            self.sync_names()?;
        }
        // Remove the `.swap` suffix from the log file first and from the index files second. In the opposite order,
        // crash recovery would mistake a renamed index for that of an old segment and delete it. The loss of a
        // transaction index alone goes unnoticed, so if the segment has one, sync the directory between the two
        // steps.
        self.change_suffixes(new.base, &SEGMENT_FILE_SUFFIXES[..1], SWAP_SUFFIX, "")?;
        if new.has_aborted {
            self.sync_names()?;
        }
        self.change_suffixes(new.base, &SEGMENT_FILE_SUFFIXES[1..], SWAP_SUFFIX, "")?;
        let exists = |base: Offset, suffix: &str| {
            !(new.base..new.end).contains(&base) || (suffix == SNAPSHOT && base == new.base)
        };
        self.unsynced_files
            .retain(|(base, suffix)| exists(*base, suffix));
        let segment = self.load_cleaned_segment(new)?;
        self.segments.insert(replaced.start, segment);
        self.refresh_segment_list()?;
        self.max_timestamp_scan = None;
        self.dir_entries_dirty = true;
        self.require_flush();
        Ok(Some(DelayedDeletion::for_files(
            paths,
            files,
            self.config.file_delete_delay_ms,
        )))
    }

    fn discard_cleaned(&self, new: CleanedSegment) -> Result<(), DiskError> {
        SEGMENT_FILE_SUFFIXES.iter().try_for_each(|suffix| {
            let suffix = with_temp_suffix(suffix, CLEANED_SUFFIX);
            self.remove_file_if_exists(&self.partition_dir.segment_file_path(new.base, &suffix))
        })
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
            let from = self
                .partition_dir
                .segment_file_path(base, &with_temp_suffix(suffix, from));
            match self.disk.rename(
                &from,
                &self
                    .partition_dir
                    .segment_file_path(base, &with_temp_suffix(suffix, to)),
            ) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(DiskError::context("rename", &from)(error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn sync_names(&self) -> Result<(), DiskError> {
        let dir = self.partition_dir.path();
        self.disk
            .sync_dir(&dir)
            .map_err(DiskError::context("sync the directory", &dir))
    }

    fn load_cleaned_segment(&self, new: CleanedSegment) -> Result<Segment, DiskError> {
        let disk = self.disk.as_ref();
        let mut segment = Segment::from_dir_listing(new.base, new.size);
        segment.has_aborted = new.has_aborted;
        for suffix in ["index", "timeindex"] {
            let path = self.partition_dir.segment_file_path(new.base, suffix);
            let len = disk
                .file_len(&path)
                .map_err(DiskError::context("measure", &path))?;
            match suffix {
                "index" => {
                    segment.offsets =
                        SparseIndex::load(disk, &path, len)?.unwrap_or_else(SparseIndex::empty)
                }
                _ => {
                    segment.time_index =
                        SparseIndex::load(disk, &path, len)?.unwrap_or_else(SparseIndex::empty)
                }
            }
        }
        Ok(segment)
    }
}

fn with_temp_suffix(suffix: &str, mark: &str) -> String {
    format!("{suffix}{mark}")
}
