//! Log compaction (`cleanup.policy=compact`): retains the latest record of each key.
//!
//! The cleaner scans the dirty part of a log to find the latest offset of each key, then rewrites all segments up to
//! that point without the superseded records. It works only on closed segments, and holds the log's lock only to plan
//! and to swap each new segment in ([`Log::plan_cleaning`](crate::Log::plan_cleaning),
//! [`Log::swap_in_cleaned`](crate::Log::swap_in_cleaned)). Its output matches that of Kafka's cleaner batch for batch,
//! except that it retains more under the last three invariants.
//!
//! Invariants:
//!
//! - Nothing above the last stable offset is modified.
//! - An aborted record never supersedes another record.
//! - A transaction marker is retained as long as any batch of its transaction is.
//! - The last batch of the rewritten range is retained, if only as an empty header. Otherwise a truncation to the end
//!   of that range would move the log end offset below the high watermark (KAFKA-17076).
//! - The last batch of a producer that the broker still tracks is retained, if only as an empty header. For a producer
//!   without transactions, so are all five batches that it may retry.
//! - A tombstone or transaction marker expires only below the bound that the caller derives from the other replicas,
//!   and only in the part of the log that an earlier compaction has cleaned.
//! - Aborted records are removed only if their marker is below the new cleaner offset. A mirror's failback can replace
//!   a later abort marker with a commit marker, and must then still find the records.

mod key_map;
mod output_size;
mod segment;
mod throttle;
mod transactions;

pub(crate) use segment::SEGMENT_FILE_SUFFIXES;
pub use throttle::CompactionThrottle;

use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::{DiskError, ReadError};
use crate::partition_dir::PartitionDirPath;
use crate::{LogConfig, TxnEntry, WriteAheadLog};
use key_map::{KeyLookup, KeyMap, LatestOffsetBitmap};
use record::control::ControlType;
use record::{
    BATCH_OVERHEAD, BatchHeader, BatchView, CompressionScratch, DeleteHorizon, FilterResult,
    RecordFilter, RecordView,
};
use segment::NewSegment;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;
use transactions::{CleanerTxnState, EndedTxn};
use types::{Offset, ProducerEpoch, ProducerId, Timestamp};

/// Number of bytes that the cleaner reads from a segment file at a time.
const READ_BUFFER_BYTES: usize = 1 << 20;
/// Maximum decompressed size in bytes of a control batch that the cleaner reads.
const MAX_CONTROL_BATCH_BYTES: usize = 1 << 20;

/// Parameters of the cleaner's key map.
#[derive(Clone, Copy, Debug)]
pub struct KeyMapConfig {
    /// Maximum size of the key map in bytes (`log.cleaner.dedupe.buffer.size`).
    pub map_bytes_max: usize,
    /// Secret hash key, which prevents producers from crafting keys that collide with others.
    pub hash_seed: (u64, u64),
}

/// An input segment of a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SourceSegment {
    pub(crate) base: Offset,
    /// Base offset of the next segment.
    pub(crate) end: Offset,
    pub(crate) bytes: u64,
    /// Size in bytes of the segment's offset index or time index, whichever is larger.
    pub(crate) index_bytes: u64,
}

/// Describes the last batch of a producer that the broker still tracks. `records_end` is `None` if that batch was a
/// transaction marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastProducerWrite {
    pub(crate) epoch: ProducerEpoch,
    pub(crate) records_end: Option<Offset>,
}

/// Snapshot of the part of a log to compact, taken when the compaction was planned.
#[derive(Clone, Debug)]
pub struct CleaningPlan {
    pub(crate) dir: PartitionDirPath,
    pub(crate) config: Arc<LogConfig>,
    pub(crate) now: Timestamp,
    /// The time from which new delete horizons are counted.
    pub(crate) horizons_from: Timestamp,
    pub(crate) source_segments: Vec<SourceSegment>,
    /// The first dirty offset.
    pub(crate) first_dirty_offset: Offset,
    /// Expired tombstones and transaction markers at or above this offset are retained for other replicas.
    pub(crate) removal_bound: Offset,
    pub(crate) producers: BTreeMap<ProducerId, LastProducerWrite>,
    /// The last offsets of the batches in the producers' deduplication windows.
    pub(crate) dedup_window_offsets: BTreeSet<Offset>,
    pub(crate) aborted: Vec<TxnEntry>,
    /// The number of times that the log had been truncated when this plan was made. Used to detect a truncation during
    /// compaction.
    pub(crate) truncation_count: u64,
}

impl CleaningPlan {
    /// Counts new delete horizons from `time` instead of the time of the plan. That time may be held back, and a horizon
    /// that was counted from it would pass as soon as it has caught up.
    #[must_use]
    pub fn with_horizons_from(self, time: Timestamp) -> CleaningPlan {
        CleaningPlan {
            horizons_from: time,
            ..self
        }
    }

    /// Returns the exclusive end offset of the range to compact.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.source_segments
            .last()
            .map_or(self.first_dirty_offset, |last| last.end)
    }

    /// Returns the total size of the input segments in bytes.
    #[must_use]
    pub fn input_bytes(&self) -> u64 {
        self.source_segments.iter().map(|source| source.bytes).sum()
    }

    /// Frees the input segments from `wal`. Call this before compacting. If that takes many syncs, they are spread out
    /// by calls of `pause`. Returns false as soon as that does, in which case the plan must not be executed.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, which must not be retried.
    pub fn release_from_wal(
        &self,
        wal: &WriteAheadLog,
        pause: &dyn Fn(Duration) -> bool,
    ) -> Result<bool, DiskError> {
        wal.release_segments(self.dir.name(), self.end_offset(), pause)
    }
}

/// A compacted segment that still has its temporary `.cleaned` file names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanedSegment {
    /// Base offset, equal to that of the first segment it replaces.
    pub(crate) base: Offset,
    /// Exclusive upper bound on the base offsets of the segments it replaces.
    pub(crate) end: Offset,
    pub(crate) size: u64,
    pub(crate) has_aborted: bool,
    /// The offset after the last batch from which an expired tombstone or transaction marker was removed, or zero.
    pub(crate) removal_end: Offset,
}

/// Statistics of a compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CleaningStats {
    /// Bytes read from input segments.
    pub read_bytes: u64,
    /// Bytes written to new segments.
    pub written_bytes: u64,
    /// Batches whose expired tombstones or transaction marker were retained because of the plan's removal bound.
    pub blocked_batches: u64,
}

/// A compaction in progress.
pub struct CompactionRun<'a> {
    disk: Arc<dyn Disk>,
    throttle: &'a dyn CompactionThrottle,
    plan: CleaningPlan,
    keys: KeyMap,
    /// Bitmap that marks which offsets in the dirty range hold the latest record of their key. `None` if the bitmap
    /// does not fit in the memory limit.
    latest_offsets: Option<LatestOffsetBitmap>,
    /// The key map contains the keys of all dirty records below this offset.
    key_map_end: Offset,
    transactions: CleanerTxnState,
    /// The producers whose current transaction has added keys to the key map.
    producers_with_mapped_keys: BTreeSet<ProducerId>,
    /// Indexes of the input segments that remain to be rewritten.
    remaining_segments: Range<usize>,
    /// The end offset of the last input segment that is rewritten.
    rewritten_end: Offset,
    /// Input segments are merged only up to this combined size in bytes, because disk space is limited.
    merged_bytes_max: u64,
    scratch_buffers: CompressionScratch,
    stats: CleaningStats,
}

impl<'a> CompactionRun<'a> {
    /// Starts a compaction by scanning the dirty range for the latest offset of each key.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, a corrupt batch or an incomplete transaction index.
    pub fn start(
        disk: Arc<dyn Disk>,
        plan: CleaningPlan,
        limits: KeyMapConfig,
        throttle: &'a dyn CompactionThrottle,
    ) -> Result<CompactionRun<'a>, ReadError> {
        // The key map is built from the dirty range only, so that pass never sees an earlier marker.
        let aborted_in_dirty_range = plan
            .aborted
            .iter()
            .filter(|entry| entry.last_offset >= plan.first_dirty_offset)
            .copied()
            .collect();

        let mut cleaning = CompactionRun {
            keys: KeyMap::new(
                plan.first_dirty_offset,
                limits.map_bytes_max,
                limits.hash_seed,
            ),
            latest_offsets: None,
            key_map_end: plan.first_dirty_offset,
            transactions: CleanerTxnState::new(aborted_in_dirty_range),
            producers_with_mapped_keys: BTreeSet::new(),
            remaining_segments: 0..0,
            rewritten_end: plan.first_dirty_offset,
            merged_bytes_max: u64::MAX,
            scratch_buffers: CompressionScratch::default(),
            stats: CleaningStats::default(),
            plan,
            disk,
            throttle,
        };

        cleaning.build_key_map()?;
        cleaning.prepare_rewrite();
        Ok(cleaning)
    }

    /// Selects the segments to rewrite, once the key map is complete.
    fn prepare_rewrite(&mut self) {
        self.latest_offsets = self.keys.latest_offsets_before(self.key_map_end);

        // Rewrite every segment that starts before `key_map_end`. If the key map filled up partway through a segment,
        // that whole segment is still rewritten.
        let sources = &self.plan.source_segments;
        let rewritten_count = sources.partition_point(|source| source.base < self.key_map_end);
        self.remaining_segments = 0..rewritten_count;
        if let Some(last) = sources[..rewritten_count].last() {
            self.rewritten_end = last.end;
        }

        // The rewrite starts at the first segment, so it needs a fresh state with all aborted transactions.
        self.transactions = CleanerTxnState::new(self.plan.aborted.clone());
    }

    /// Adds the keys of the dirty records to the key map, until the map is full.
    fn build_key_map(&mut self) -> Result<(), ReadError> {
        for source in self.plan.source_segments.clone() {
            if source.end <= self.plan.first_dirty_offset {
                continue;
            }

            let has_capacity = self.add_segment_keys(&source)?;
            if !has_capacity {
                break;
            }
            self.key_map_end = source.end;
        }

        Ok(())
    }

    /// Adds the keys of a segment to the map. Returns false if the map is full.
    fn add_segment_keys(&mut self, source: &SourceSegment) -> Result<bool, ReadError> {
        let mut batches = source.open(self.disk.as_ref(), &self.plan.dir, self.throttle)?;

        let mut has_capacity = true;
        while has_capacity && let Some(batch) = batches.next_batch()? {
            has_capacity = self.add_batch_keys(&batch)?;
        }

        self.stats.read_bytes += batches.position;
        Ok(has_capacity)
    }

    /// Adds the keys of a batch to the map. Returns false if the map is full.
    fn add_batch_keys(&mut self, batch: &BatchView<'_>) -> Result<bool, ReadError> {
        let header = &batch.header;

        if header.is_control() {
            if let Some(commits) = is_commit_marker(batch) {
                self.end_mapped_transaction(header, commits)?;
            }
        } else {
            let is_aborted = self.transactions.on_data_batch(header).is_some();
            if !is_aborted {
                let has_capacity = self.add_record_keys(batch)?;
                if !has_capacity {
                    return Ok(false);
                }
            }
        }

        self.key_map_end = self.key_map_end.max(header.next_offset());
        Ok(true)
    }

    /// Adds the keys of the dirty records in a data batch to the map. Returns false if the map is full.
    fn add_record_keys(&mut self, batch: &BatchView<'_>) -> Result<bool, ReadError> {
        let header = &batch.header;
        let first_dirty_offset = self.plan.first_dirty_offset;

        let has_dirty_records =
            header.record_count > 0 && header.last_offset() >= first_dirty_offset;
        if header.is_transactional() && has_dirty_records {
            self.producers_with_mapped_keys.insert(header.producer_id);
        }

        let mut has_capacity = true;
        batch.for_each_record(
            &mut self.scratch_buffers,
            self.plan.config.max_decompressed_bytes,
            |record| {
                if let Some(key) = record.key
                    && record.offset >= first_dirty_offset
                {
                    has_capacity = self.keys.buffer_key(key, record.offset);
                }
                if has_capacity {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            },
        )?;

        let has_inserted_all = self.keys.insert_pending();
        Ok(has_capacity && has_inserted_all)
    }

    /// Processes a transaction marker while the key map is built. Fails if the marker contradicts the transaction
    /// index, which has no checksum. Compaction would then remove committed records, or let aborted ones replace them.
    fn end_mapped_transaction(
        &mut self,
        marker: &BatchHeader,
        commits: bool,
    ) -> Result<(), ReadError> {
        let has_mapped_keys = self.producers_with_mapped_keys.remove(&marker.producer_id);
        let has_aborted_batches = self.transactions.has_aborted_batches(marker.producer_id);
        self.transactions.on_marker(marker, commits);

        // The index decided whether the batches were skipped as aborted or had their keys mapped.
        let contradicts_index = if commits {
            has_aborted_batches
        } else {
            has_mapped_keys
        };
        let is_checked = !self
            .plan
            .config
            .disabled_checks
            .skip_aborted_record_check
            .is_active();
        if is_checked && contradicts_index {
            return Err(ReadError::TxnIndexMismatch(marker.base_offset));
        }
        Ok(())
    }

    /// Writes the next compacted segment, or returns `None` when finished. Swap each segment into the log before
    /// requesting the next.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or a corrupt batch.
    pub fn next_segment(&mut self) -> Result<Option<CleanedSegment>, ReadError> {
        let group = self.next_group();
        let Some(first) = group.first().copied() else {
            return Ok(None);
        };

        let written = self.rewrite_segments(&group, first);
        if written.is_err() {
            segment::remove_cleaned_files(self.disk.as_ref(), &self.plan.dir, first.base);
        }
        written.map(Some)
    }

    /// Compacts the segments in `group`, which starts with `first`, into one new segment.
    fn rewrite_segments(
        &mut self,
        group: &[SourceSegment],
        first: SourceSegment,
    ) -> Result<CleanedSegment, ReadError> {
        let end = group.last().map_or(first.end, |last| last.end);
        let interval = self.plan.config.index_interval_bytes;
        let mut new = NewSegment::create(
            self.disk.as_ref(),
            &self.plan.dir,
            first.base,
            interval,
            self.throttle,
        )?;

        let mut removal_end = Offset::ZERO;
        for source in group {
            let mut batches = source.open(self.disk.as_ref(), &self.plan.dir, self.throttle)?;
            while let Some(batch) = batches.next_batch()? {
                let has_removed_deletion = self.rewrite_batch(&batch, &mut new)?;
                if has_removed_deletion {
                    removal_end = batch.header.next_offset();
                }
            }
            self.stats.read_bytes += source.bytes;
        }

        let (size, has_aborted) = new.finish(self.disk.as_ref())?;
        self.stats.written_bytes += size;

        Ok(CleanedSegment {
            base: first.base,
            end,
            size,
            has_aborted,
            removal_end,
        })
    }

    /// Returns the offset up to which the log is clean once all new segments are swapped in.
    #[must_use]
    pub fn cleaned_end_offset(&self) -> Offset {
        self.key_map_end
    }

    /// Returns the statistics so far.
    #[must_use]
    pub fn stats(&self) -> CleaningStats {
        self.stats
    }

    /// Removes and returns the next group of adjacent input segments to merge into one output segment. Their combined
    /// size before compaction must fit in one segment.
    fn next_group(&mut self) -> Vec<SourceSegment> {
        let sources = &self.plan.source_segments[self.remaining_segments.clone()];
        let Some(first) = sources.first() else {
            return Vec::new();
        };

        let config = &self.plan.config;
        let mut bytes = 0;
        let mut index_bytes = 0;
        let mut count = 0;
        for source in sources {
            bytes += source.bytes;
            index_bytes += source.index_bytes;
            let last_relative_offset = source.end.0 - 1 - first.base.0;

            let fits = bytes <= config.segment_bytes.min(self.merged_bytes_max)
                && index_bytes <= config.segment_index_bytes
                && last_relative_offset <= i64::from(i32::MAX);
            // The first segment is always taken, even if it exceeds a limit by itself.
            if count > 0 && !fits {
                break;
            }
            count += 1;
        }

        let group = sources[..count].to_vec();
        self.remaining_segments.start += count;
        group
    }

    /// Filters a batch and writes what remains of it. Returns whether an expired tombstone or transaction marker was
    /// removed.
    fn rewrite_batch(
        &mut self,
        batch: &BatchView<'_>,
        new: &mut NewSegment<'_>,
    ) -> Result<bool, ReadError> {
        let header = &batch.header;
        let kind = self.classify_batch(batch, new);
        if kind == BatchKind::AbortedAfterKeyMap {
            // A mirror's failback can still replace the abort marker with a commit marker, and needs the records.
            new.add_batch(batch.bytes())?;
            return Ok(false);
        }

        let expiry = self.deletion_expiry(header);
        let is_removable = expiry == DeletionExpiry::Removable;

        let mut filtered = Vec::new();
        let has_tombstone = self.filter_batch(batch, kind, is_removable, &mut filtered)?;

        let is_deletion = has_tombstone || kind == BatchKind::ObsoleteMarker;
        if is_deletion && expiry == DeletionExpiry::Blocked {
            self.stats.blocked_batches += 1;
        }

        new.add_batch(&filtered)?;
        Ok(is_deletion && is_removable)
    }

    /// Decides whether the tombstones or the obsolete marker in a batch may be removed.
    fn deletion_expiry(&self, header: &BatchHeader) -> DeletionExpiry {
        // The base timestamp of such a batch holds its delete horizon.
        let is_past_horizon = header.has_delete_horizon() && header.base_timestamp <= self.plan.now;
        if !is_past_horizon {
            return DeletionExpiry::Pending;
        }

        // A batch copied from another replica can be expired on arrival. It must still pass through one compaction of
        // this log, which removes the records that it deletes or aborts.
        if header.next_offset() > self.plan.first_dirty_offset {
            return DeletionExpiry::Pending;
        }

        if header.next_offset() <= self.plan.removal_bound {
            DeletionExpiry::Removable
        } else {
            DeletionExpiry::Blocked
        }
    }

    /// Writes what compaction retains of a batch to `filtered`. Tombstones and obsolete markers are dropped only if
    /// `is_removable`. Returns whether the filter has found a tombstone.
    fn filter_batch(
        &mut self,
        batch: &BatchView<'_>,
        kind: BatchKind,
        is_removable: bool,
        filtered: &mut Vec<u8>,
    ) -> Result<bool, ReadError> {
        let header = &batch.header;
        let is_obsolete_marker = kind == BatchKind::ObsoleteMarker;

        let horizon = DeleteHorizon {
            timestamp: self
                .plan
                .horizons_from
                .plus_millis(self.plan.config.delete_retention_ms),
            applies_without_tombstones: is_obsolete_marker,
        };
        let mut filter = LatestRecordFilter {
            keys: &self.keys,
            latest_offsets: self.latest_offsets.as_ref(),
            key_map_end: self.key_map_end,
            header,
            discards_batch: kind == BatchKind::Aborted || (is_obsolete_marker && is_removable),
            removes_tombstones: is_removable,
            has_tombstone: false,
            is_retained_by_record: Vec::new(),
            pending_lookups: Vec::new(),
        };

        let bytes_max = self.plan.config.max_decompressed_bytes;
        let result = batch.filter_into(
            &mut self.scratch_buffers,
            bytes_max,
            horizon,
            &mut filter,
            filtered,
        )?;
        let has_tombstone = filter.has_tombstone;

        if result == FilterResult::Empty && self.must_retain_header(header) {
            batch.write_empty_batch(filtered);
        }
        Ok(has_tombstone)
    }

    /// Updates the transaction state with a batch and classifies it. If it is an abort marker whose transaction still
    /// has batches, adds the transaction to the index of `new`.
    fn classify_batch(&mut self, batch: &BatchView<'_>, new: &mut NewSegment<'_>) -> BatchKind {
        if !batch.header.is_control() {
            return match self.transactions.on_data_batch(&batch.header) {
                Some(abort_offset) if abort_offset >= self.key_map_end => {
                    // The marker is not below the new cleaner offset, so the records must be retained for now.
                    BatchKind::AbortedAfterKeyMap
                }
                Some(_) => BatchKind::Aborted,
                None => BatchKind::Live,
            };
        }

        let Some(commits) = is_commit_marker(batch) else {
            return BatchKind::Live;
        };

        match self.transactions.on_marker(&batch.header, commits) {
            EndedTxn::Empty => BatchKind::ObsoleteMarker,
            EndedTxn::Committed => BatchKind::Live,
            EndedTxn::Aborted(entry) => {
                new.add_aborted(entry);
                BatchKind::Live
            }
        }
    }

    /// Returns whether a batch must stay as an empty header if all its records are removed.
    fn must_retain_header(&self, header: &BatchHeader) -> bool {
        let ends_range = header.next_offset() == self.rewritten_end;
        ends_range || is_needed_for_producer_state(&self.plan, header)
    }
}

/// Whether the tombstones or the obsolete transaction marker in a batch may be removed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DeletionExpiry {
    /// The batch has not reached a delete horizon, or has not been compacted in this log yet.
    Pending,
    /// The batch has expired, but a replica may not have fetched it.
    Blocked,
    Removable,
}

/// What the state of its transaction means for a batch that is compacted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BatchKind {
    /// Records that were not aborted, or a control batch that is still needed.
    Live,
    /// Aborted records, which are removed.
    Aborted,
    /// Aborted records whose marker is not below the new cleaner offset. The batch is copied unchanged.
    AbortedAfterKeyMap,
    /// A marker whose transaction has no batches left. It is removed once it expires.
    ObsoleteMarker,
}

/// Record filter that retains the latest record of each key and all records of control batches.
struct LatestRecordFilter<'a> {
    keys: &'a KeyMap,
    latest_offsets: Option<&'a LatestOffsetBitmap>,
    /// The first offset that the key map does not cover. Records at or above this offset are not deduplicated.
    key_map_end: Offset,
    header: &'a BatchHeader,
    /// Whether all records of the batch are discarded, either because its transaction was aborted or because it is a
    /// transaction marker that is no longer needed.
    discards_batch: bool,
    /// Whether the batch's tombstones have expired and may be removed.
    removes_tombstones: bool,
    /// Whether a tombstone was observed.
    has_tombstone: bool,
    is_retained_by_record: Vec<bool>,
    /// Records that still need a key map lookup, each with its index in `is_retained_by_record`.
    pending_lookups: Vec<(usize, KeyLookup)>,
}

impl RecordFilter for LatestRecordFilter<'_> {
    fn observe(&mut self, record: &RecordView<'_>) {
        let is_control = self.header.is_control();
        let is_tombstone = record.value.is_none() && !is_control;
        self.has_tombstone |= is_tombstone;

        let is_retained = if self.discards_batch || (is_tombstone && self.removes_tombstones) {
            false
        } else if is_control || record.offset >= self.key_map_end {
            true
        } else if let Some(key) = record.key {
            self.check_latest(key, record.offset)
        } else {
            // Records without a key, which were written before compaction was enabled for the topic, are discarded if
            // they lie in the offset range that the key map covers.
            false
        };

        self.is_retained_by_record.push(is_retained);
    }

    fn retention_decisions(&mut self) -> Vec<bool> {
        let (indexes, lookups): (Vec<usize>, Vec<KeyLookup>) =
            self.pending_lookups.drain(..).unzip();

        for (index, is_latest) in indexes.into_iter().zip(self.keys.are_latest(&lookups)) {
            self.is_retained_by_record[index] = is_latest;
        }

        std::mem::take(&mut self.is_retained_by_record)
    }
}

impl LatestRecordFilter<'_> {
    /// Returns whether the record that is being observed is the latest of its key. If the bitmap does not cover it,
    /// returns true and queues a key map lookup, which corrects that result.
    fn check_latest(&mut self, key: &[u8], offset: Offset) -> bool {
        if let Some(bitmap) = self.latest_offsets
            && let Some(is_latest) = bitmap.is_latest(offset)
        {
            return is_latest;
        }

        let record_index = self.is_retained_by_record.len();
        let lookup = self.keys.prepare_lookup(key, offset);
        self.pending_lookups.push((record_index, lookup));
        true
    }
}

/// Returns whether a replica needs this batch's header to rebuild the producer state from the log.
///
/// A transactional batch is never retried once its transaction has ended, and only such batches are compacted.
fn is_needed_for_producer_state(plan: &CleaningPlan, header: &BatchHeader) -> bool {
    is_producers_last_batch(&plan.producers, header)
        || (!header.is_transactional() && plan.dedup_window_offsets.contains(&header.last_offset()))
}

/// Returns whether this is the last batch that its producer wrote. That batch must be retained, because the producer's
/// next batch is validated against its sequence number or epoch.
fn is_producers_last_batch(
    producers: &BTreeMap<ProducerId, LastProducerWrite>,
    header: &BatchHeader,
) -> bool {
    if !header.has_producer_id() {
        return false;
    }
    let Some(last) = producers.get(&header.producer_id) else {
        return false;
    };

    match last.records_end {
        Some(end) => header.last_offset() == end,
        None => header.is_control() && header.producer_epoch == last.epoch,
    }
}

/// Returns `Some(true)` for a commit marker and `Some(false)` for an abort marker. Returns `None` for other control
/// batches, and for a marker batch that no longer contains its control record.
fn is_commit_marker(batch: &BatchView<'_>) -> Option<bool> {
    let mut scratch = Vec::new();
    let mut records = batch.records(&mut scratch, MAX_CONTROL_BATCH_BYTES).ok()?;
    let record = records.next()?.ok()?;

    match ControlType::from_key(record.key?)? {
        ControlType::Commit => Some(true),
        ControlType::Abort => Some(false),
        _ => None,
    }
}

/// Sequential reader of the batches in a segment file.
struct SourceBatches<'a> {
    throttle: &'a dyn CompactionThrottle,
    file: Arc<dyn DiskFile>,
    path: std::path::PathBuf,
    bytes: u64,
    position: u64,
    buffer: Vec<u8>,
    /// The offsets that the remaining batches may have.
    offsets: Range<Offset>,
    /// Position of the next batch in the buffer.
    buffer_position: usize,
}

impl SourceSegment {
    fn open<'a>(
        &self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        throttle: &'a dyn CompactionThrottle,
    ) -> Result<SourceBatches<'a>, DiskError> {
        let path = dir.segment_file_path(self.base, "log");
        throttle.before_disk_io();
        let file = disk
            .open(&path, OpenMode::Read)
            .map_err(DiskError::context("open", &path))?;

        Ok(SourceBatches {
            throttle,
            file,
            path,
            bytes: self.bytes,
            position: 0,
            buffer: Vec::new(),
            offsets: self.base..self.end,
            buffer_position: 0,
        })
    }
}

impl SourceBatches<'_> {
    /// Returns the next batch after verifying its checksum, and its base offset, which the checksum does not cover.
    fn next_batch(&mut self) -> Result<Option<BatchView<'_>>, ReadError> {
        if self.buffer_position == self.buffer.len() && self.position >= self.bytes {
            return Ok(None);
        }

        self.fill_buffer(BATCH_OVERHEAD)?;
        let size = BatchHeader::parse(&self.buffer[self.buffer_position..])?.size;
        self.fill_buffer(size)?;

        let from = self.buffer_position;
        self.buffer_position = (from + size).min(self.buffer.len());
        let (batch, _) = BatchView::parse(&self.buffer[from..])?;
        batch.verify_crc()?;

        // The offsets decide which value of a key is the latest.
        let header = &batch.header;
        if header.base_offset < self.offsets.start || header.next_offset() > self.offsets.end {
            return Err(ReadError::misplaced_batch());
        }
        self.offsets.start = header.next_offset();

        Ok(Some(batch))
    }

    /// Buffers at least `len` bytes from the start of the next batch, or up to the end of the file.
    fn fill_buffer(&mut self, len: usize) -> Result<(), DiskError> {
        let buffered_len = self.buffer.len() - self.buffer_position;
        if buffered_len >= len || self.position >= self.bytes {
            return Ok(());
        }

        self.buffer.drain(..self.buffer_position);
        self.buffer_position = 0;

        let unread_bytes = usize::try_from(self.bytes - self.position).unwrap_or(usize::MAX);
        let read_len = READ_BUFFER_BYTES.max(len - buffered_len).min(unread_bytes);
        self.buffer.resize(buffered_len + read_len, 0);

        let read_bytes = self.read_into_buffer(buffered_len)?;
        self.throttle.maybe_throttle(read_bytes as u64);

        if read_bytes == 0 {
            // The file is shorter than expected.
            self.position = self.bytes;
        } else {
            self.position += read_bytes as u64;
        }
        Ok(())
    }

    /// Fills the buffer from index `start` onward from the file, and cuts off the part that the read did not reach.
    /// Returns the number of bytes read.
    fn read_into_buffer(&mut self, start: usize) -> Result<usize, DiskError> {
        self.throttle.before_disk_io();
        let is_cold = !self
            .file
            .is_in_page_cache(self.position, self.buffer.len() - start);

        let read_bytes = self
            .file
            .read_at(&mut self.buffer[start..], self.position)
            .map_err(DiskError::context("read", &self.path))?;
        self.buffer.truncate(start + read_bytes);

        // Leave the page cache as it was before this read. Data that was already cached stays cached, because the
        // cleaner reads it twice and disk reads delay producers' syncs. Data that had to be read from disk is evicted
        // afterward, because nothing else is reading it and it would displace recent records.
        if is_cold {
            self.file.evict_from_cache(self.position, read_bytes);
        }
        Ok(read_bytes)
    }
}

pub(crate) const CLEANED_SUFFIX: &str = ".cleaned";
