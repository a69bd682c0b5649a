//! The log of one partition: an ordered sequence of segments.
//!
//! Invariants:
//!
//! - Offsets increase and are not reused.
//! - The log start offset never passes the high watermark supplied by the caller.
//! - After an I/O error, the log accepts no more appends.
//! - Corruption below the synced offset is reported, never truncated.
//! - A segment whose file has vanished is reported as missing. It never moves the log start offset.

mod aborted;
mod compaction;
mod compaction_lag;
mod corruption;
mod files;
mod flush;
mod follower_append;
mod future_replica;
mod interrupted_txns;
mod journaling;
mod list_change;
mod max_timestamp;
mod max_timestamp_scan;
mod open;
mod producer_recovery;
mod rare_state;
mod read;
mod recover;
mod repair;
mod retention;
mod roll_markers;
mod segment_list;
mod swap;
mod synced_offset;
mod tiered;
mod tombstone_removal;
mod truncate;
mod txn_index_list;
mod txns_at_gaps;
mod unlisting;
mod verify;
mod window;

use crate::disk::Disk;
use crate::epochs::LeaderEpochs;
use crate::error::{AppendError, DiskError};
use crate::log_config::LogConfig;
use crate::partition_dir::PartitionDirPath;
use crate::producers::{ProducerStates, SNAPSHOT};
use crate::segment::{BatchWrite, Segment, WriteMode};
use crate::write_ahead::WriteAheadLog;
use crate::{OffsetEntry, TimeEntry, TxnEntry};
use record::{BATCH_OVERHEAD, BatchHeader, BatchView, TimestampType, ValidBatch};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use types::{LeaderEpoch, MonotonicTime, Offset, Timestamp};

pub use compaction::CleanableStats;
pub use files::SEGMENT_LIST_FILE;
pub use future_replica::{has_move_marker, remove_move_marker};
pub use list_change::Unlisting;
pub use read::{SegmentSlice, TimestampLookupResult};
pub use recover::{RecoveryListener, RecoveryStats};
pub use repair::{DamagedSuffix, PendingReopen};
pub use retention::RetentionRole;
pub use segment_list::{forget_segment_size, listed_segments};
pub(crate) use swap::SWAP_SUFFIX;
pub use synced_offset::CommitProgress;
pub use tiered::{ClosedSegment, SegmentFiles, SegmentIndexes};
pub use txns_at_gaps::InterruptedTxn;
pub use verify::{Corruption, PatchOutcome, SegmentScan, SegmentStart};

/// Options for opening a log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// The partition directory.
    pub partition_dir: PartitionDirPath,
    /// The log configuration, shared with the topic's other logs.
    pub config: Arc<LogConfig>,
    /// The offset up to which the log is known to be on disk, with its indexes, producer state and leader epochs.
    pub recovery_point: Offset,
    /// The checkpointed [`Log::synced_offset`]. Has no effect unless it is above the recovery point.
    pub synced_offset: Offset,
    /// The checkpointed log start offset.
    pub log_start: Offset,
    /// The offset below which the log has been compacted, or 0 if the log has never been compacted. Applies even if the
    /// topic's cleanup policy no longer includes `compact`.
    pub first_dirty_offset: Offset,
    /// Whether the log directory was shut down cleanly, so that no recovery scan is needed.
    pub had_clean_shutdown: bool,
}

impl LogOptions {
    /// Returns the offset below which the records are known to be durable.
    fn synced_end(&self) -> Offset {
        self.recovery_point.max(self.synced_offset)
    }
}

/// The result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendInfo {
    /// Offset of the batch's first record.
    pub first_offset: Offset,
    /// Offset of the batch's last record.
    pub last_offset: Offset,
    /// The append time if the topic uses `LogAppendTime`, otherwise [`Timestamp::NONE`].
    pub log_append_time: Timestamp,
    /// The log start offset.
    pub log_start_offset: Offset,
    /// Whether the batch duplicates one already in the log, in which case nothing was written.
    pub is_duplicate: bool,
}

/// The log of one partition.
#[derive(Debug)]
pub struct Log {
    disk: Arc<dyn Disk>,
    partition_dir: PartitionDirPath,
    config: Arc<LogConfig>,
    /// The segments in offset order. Never empty; the last one is the active segment.
    segments: Vec<Segment>,
    /// The local log start offset.
    log_start: Offset,
    /// The log start offset, if the oldest records exist only in tiered storage. It is then lower than the `log_start`
    /// field, which holds the local log start offset. [`Offset::NONE`] if all records are on local disk.
    tiered_start: Offset,
    /// The offset up to which the log has been uploaded to tiered storage. See the `tiered` module.
    remote_end_offset: Offset,
    /// Whether retention keeps uploaded segments too, because this node cannot read from tiered storage.
    keeps_uploaded_segments: bool,
    log_end: Offset,
    recovery_point: Offset,
    /// Read this with [`Log::synced_offset`], because it can be below the recovery point.
    synced_offset: Offset,
    /// The size in bytes of the active segment when the last flush started.
    flushed_segment_bytes: u32,
    /// The number of times that the next flush can still be deferred. See the `synced_offset` module.
    remaining_deferrals: u8,
    /// The first dirty offset for compaction. See [`LogOptions::first_dirty_offset`].
    first_dirty_offset: Offset,
    /// See the `tombstone_removal` module.
    tombstone_removal_offset: Offset,
    producers: ProducerStates,
    epochs: LeaderEpochs,
    /// Index and producer snapshot files that the next flush must sync, each identified by base offset and suffix. They
    /// must be durable because recovery does not rebuild such files below the recovery point.
    unsynced_files: Vec<(Offset, &'static str)>,
    /// Whether the partition directory must be synced, because segment files or `partition.metadata` have been created
    /// in it.
    dir_entries_dirty: bool,
    /// Whether the partition directory was created but its entry in the log directory is not synced yet.
    dir_is_new: bool,
    /// Whether records were appended in a leader epoch that is not in the leader epoch checkpoint file yet. The next
    /// flush writes the file. After a crash before that flush, recovery rebuilds the epochs from the batches.
    epochs_dirty: bool,
    /// Whether the latest leader epoch has no records yet.
    epoch_pending: bool,
    /// Whether anything was written since the log was opened or last flushed. Once the write-ahead file is attached,
    /// change this only with `set_unflushed`.
    has_unflushed_writes: bool,
    /// Whether the log has been flushed, but not closed, since its last write. Closing writes some data that a flush
    /// skips, such as the final time index entry. If this flag is set, closing must write that data even if nothing was
    /// appended after the flush.
    needs_write_on_close: bool,
    /// Offset of the producer snapshot written by the last flush, or [`Offset::NONE`]. The next flush replaces it.
    flushed_snapshot_offset: Offset,
    rare: rare_state::RareState,
    /// Whether the log is listed in [`crate::LogDirChanges::advanced`].
    has_high_watermark_advanced: bool,
    /// Number of times that the log has been truncated. Used to detect a sync that started before a truncation, since
    /// that sync does not cover records appended after the truncation.
    truncation_count: u64,
    /// `None` unless a segment was missing when the log was opened. Boxed because that is rare.
    txns_at_gaps: Option<Box<txns_at_gaps::TxnsAtGaps>>,
    /// The write-ahead file, which can make appends durable before the segments are synced, and the topic ID that
    /// identifies this log's entries in that file. The alignment of a `Uuid` would add padding to every partition.
    wal: Option<(Arc<WriteAheadLog>, [u8; 16])>,
    /// `None` until the log adds a batch to the journal.
    journaled: Option<Box<journaling::Journaled>>,
    /// Whether the last ticket was too large for the journal, so that the next batches probably are too.
    is_bulk_writer: bool,
    /// The removal that is being prepared. See the `unlisting` module.
    unlisting: Weak<Unlisting>,
    /// The error that took the log offline.
    offline: Option<Box<DiskError>>,
}

impl Log {
    /// Returns the partition directory.
    #[must_use]
    pub fn partition_dir(&self) -> &PartitionDirPath {
        &self.partition_dir
    }

    /// Returns the log start offset: the first offset readable locally or from tiered storage.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        self.tiered_start().unwrap_or(self.log_start)
    }

    /// Returns the log start offset if it is below the local one.
    fn tiered_start(&self) -> Option<Offset> {
        (self.tiered_start != Offset::NONE).then_some(self.tiered_start)
    }

    /// Returns the log end offset, which the next record will get.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        self.log_end
    }

    /// Returns the offset up to which the log is known to be on disk, with its indexes. Recovery starts there.
    #[must_use]
    pub fn recovery_point(&self) -> Offset {
        self.recovery_point
    }

    /// Returns the leader epoch history.
    #[must_use]
    pub fn epochs(&self) -> &LeaderEpochs {
        &self.epochs
    }

    /// Returns the producer state.
    #[must_use]
    pub fn producers(&self) -> &ProducerStates {
        &self.producers
    }

    /// Returns the log configuration.
    #[must_use]
    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    /// Replaces the configuration, effective from the next append or retention check.
    pub fn reconfigure(&mut self, config: impl Into<Arc<LogConfig>>) {
        self.config = config.into();
        if !self.config.tiered {
            // Without tiered storage, the log consists only of its local segments.
            self.tiered_start = Offset::NONE;
            self.remote_end_offset = Offset::ZERO;
        }
    }

    /// Returns the total size of all segments in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.size).sum()
    }

    /// Returns the total size in bytes of the segments whose base offset is at least `base`.
    #[must_use]
    pub fn size_bytes_from(&self, base: Offset) -> u64 {
        let later = self.segments.iter().filter(|segment| segment.base >= base);
        later.map(|segment| segment.size).sum()
    }

    /// Returns the number of segments.
    #[must_use]
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Returns the base offset of the active segment. All earlier records are in closed segments.
    #[must_use]
    pub fn active_segment_base(&self) -> Offset {
        self.segments
            .last()
            .map_or(self.log_end, |segment| segment.base)
    }

    /// Returns the index of the last segment whose base offset is at most `offset`, or 0 if there is none.
    fn segment_index_for(&self, offset: Offset) -> usize {
        let count = self
            .segments
            .partition_point(|segment| segment.base <= offset);
        count.saturating_sub(1)
    }

    /// Returns the index of the last segment whose base offset is below `offset`, or 0 if there is none.
    fn segment_index_below(&self, offset: Offset) -> usize {
        let count = self
            .segments
            .partition_point(|segment| segment.base < offset);
        count.saturating_sub(1)
    }

    /// Returns the base offset of the next segment, or `None` for the active segment.
    fn next_segment_base(&self, segment_index: usize) -> Option<Offset> {
        self.segments.get(segment_index + 1).map(|next| next.base)
    }

    /// Returns the offset at which a segment ends (exclusive).
    fn segment_end(&self, segment_index: usize) -> Offset {
        self.next_segment_base(segment_index)
            .unwrap_or(self.log_end)
    }

    /// Returns the path of a segment's file with the given suffix.
    fn segment_path(&self, segment_index: usize, suffix: &str) -> PathBuf {
        let base = self.segments[segment_index].base;
        self.partition_dir.segment_file_path(base, suffix)
    }

    /// Returns the error that took the log offline, if any.
    #[must_use]
    pub fn offline_error(&self) -> Option<&DiskError> {
        self.offline.as_deref()
    }

    /// Takes the log offline because of a disk failure detected elsewhere.
    pub fn mark_offline(&mut self, error: DiskError) {
        self.offline.get_or_insert_with(|| Box::new(error));
    }

    /// Appends a validated batch as the leader, assigning it the next offsets and `epoch`.
    ///
    /// # Errors
    ///
    /// See [`AppendError`]. A disk error takes the log offline.
    pub fn append(
        &mut self,
        now: Timestamp,
        batch: &ValidBatch<'_>,
        epoch: LeaderEpoch,
    ) -> Result<AppendInfo, AppendError> {
        self.append_as_leader(now, batch, epoch, WriteMode::Immediate)
    }

    /// Appends like [`Log::append`], but may keep the batch in the segment's tail, so that many small batches need only
    /// one write. Until that write, only the write-ahead file can make the batch survive the end of the process.
    ///
    /// Do not acknowledge the batch until it has been committed or [`Log::write_buffered`] has been called.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Log::append`]. A write error is returned by the later call that does the write.
    pub fn append_buffered(
        &mut self,
        now: Timestamp,
        batch: &ValidBatch<'_>,
        epoch: LeaderEpoch,
    ) -> Result<AppendInfo, AppendError> {
        self.append_as_leader(now, batch, epoch, WriteMode::Buffered)
    }

    /// Returns whether batches from [`Log::append_buffered`] are still buffered, or have failed to be written.
    #[must_use]
    pub fn has_buffered_batches(&self) -> bool {
        self.segments
            .last()
            .is_some_and(Segment::has_buffered_batches)
    }

    /// Writes the batches buffered by [`Log::append_buffered`].
    ///
    /// # Errors
    ///
    /// Fails on a disk error, which takes the log offline.
    pub fn write_buffered(&mut self) -> Result<(), DiskError> {
        let segment = self
            .segments
            .last()
            .expect("a log should have at least one segment");
        segment
            .write_buffered()
            .inspect_err(|error| self.mark_offline(error.clone()))
    }

    /// Appends a batch at the log end offset. If it duplicates an earlier batch, returns that batch's offsets instead.
    fn append_as_leader(
        &mut self,
        now: Timestamp,
        batch: &ValidBatch<'_>,
        epoch: LeaderEpoch,
        write: WriteMode,
    ) -> Result<AppendInfo, AppendError> {
        self.check_online()?;

        if let Some(original) = self.check_producer(batch.header())? {
            if write == WriteMode::Immediate {
                // The original batch may still be buffered.
                self.write_buffered().map_err(AppendError::Offline)?;
            }
            self.producers.on_duplicate(batch.header().producer_id, now);

            return Ok(AppendInfo {
                first_offset: original.first_offset,
                last_offset: original.last_offset,
                log_append_time: append_time(batch.header(), original.timestamp),
                log_start_offset: self.log_start(),
                is_duplicate: true,
            });
        }

        let first_offset = self.log_end;
        let stamped = batch.stamped_header(first_offset, epoch);
        let header = BatchHeader {
            base_offset: first_offset,
            leader_epoch: epoch,
            ..*batch.header()
        };
        let parts = [&stamped, batch.payload()];
        self.write_batch(now, &parts, &header, BatchWrite::ByAppend(write))?;

        Ok(AppendInfo {
            first_offset,
            last_offset: header.last_offset(),
            log_append_time: append_time(&header, header.max_timestamp),
            log_start_offset: self.log_start(),
            is_duplicate: false,
        })
    }

    fn check_online(&self) -> Result<(), AppendError> {
        match &self.offline {
            Some(error) => Err(AppendError::Offline(error.as_ref().clone())),
            None => Ok(()),
        }
    }

    fn write_batch(
        &mut self,
        now: Timestamp,
        bytes: &[&[u8]],
        header: &BatchHeader,
        write: BatchWrite,
    ) -> Result<(), AppendError> {
        self.mark_offline_on_error(|log| log.roll_and_write_batch(now, bytes, header, write))
    }

    /// Runs one step of an append, and takes the log offline if it fails.
    fn mark_offline_on_error<T>(
        &mut self,
        step: impl FnOnce(&mut Log) -> Result<T, DiskError>,
    ) -> Result<T, AppendError> {
        step(self).map_err(|error| {
            self.mark_offline(error.clone());
            AppendError::Offline(error)
        })
    }

    /// Writes a batch to the active segment, after rolling it if necessary, and updates the log's state.
    fn roll_and_write_batch(
        &mut self,
        now: Timestamp,
        bytes: &[&[u8]],
        header: &BatchHeader,
        write: BatchWrite,
    ) -> Result<(), DiskError> {
        self.roll_if_needed(now, header)?;
        self.record_batch_epoch(header);
        self.set_unflushed(true);

        let segment = self
            .segments
            .last_mut()
            .expect("a log should have at least one segment");
        segment.init_first_append_time(now);

        if let Some((write_ahead, _)) = &self.wal {
            segment.create_tail(write_ahead.tail_cache(), &self.partition_dir, header.size);
        }

        segment.append(
            self.disk.as_ref(),
            &self.partition_dir,
            bytes,
            write,
            header,
            self.config.index_interval_bytes,
        )?;

        self.log_end = header.next_offset();
        self.update_producer_state(header, bytes, now)
    }

    /// Rolls the active segment if it is too large or too old for the batch, or cannot hold its offsets.
    fn roll_if_needed(&mut self, now: Timestamp, header: &BatchHeader) -> Result<(), DiskError> {
        if self.should_roll(now, header)? {
            self.roll_at(self.log_end)?;
        }

        // If compaction on the leader left an offset gap too large for the active segment's 32-bit relative offsets,
        // start a new segment at this batch.
        let follows_gap = header.base_offset > self.log_end;
        if follows_gap
            && !self
                .active_segment()
                .segment
                .can_hold_offset(header.last_offset())
        {
            self.roll_at(header.base_offset)?;
        }
        Ok(())
    }

    /// Updates the leader epochs with a batch that is being appended, in memory only. After a crash, the epoch's start
    /// offset is recovered either from the checkpoint or from the epoch's first batch.
    fn record_batch_epoch(&mut self, header: &BatchHeader) {
        let starts_epoch = self.epochs.assign(header.leader_epoch, header.base_offset);

        // If `start_epoch` has already added the entry, its checkpoint was put off until this first batch.
        if starts_epoch || self.epoch_pending {
            self.epochs_dirty = true;
        }
        self.epoch_pending = false;
    }

    /// Applies a written batch to the producer state. If the batch is an abort marker, also adds the aborted
    /// transaction to the transaction index.
    fn update_producer_state(
        &mut self,
        header: &BatchHeader,
        bytes: &[&[u8]],
        now: Timestamp,
    ) -> Result<(), DiskError> {
        match self.apply_producer_batch(header, bytes, now) {
            Some(aborted) => self.append_aborted(self.segments.len() - 1, aborted),
            None => Ok(()),
        }
    }

    /// Updates the producer state with a batch appended at time `now`. If the batch is an abort marker, returns the
    /// aborted transaction. `bytes` is read only if the batch is a transaction marker.
    fn apply_producer_batch(
        &mut self,
        header: &BatchHeader,
        bytes: &[&[u8]],
        now: Timestamp,
    ) -> Option<TxnEntry> {
        self.forget_producers_at_cluster_change(header.leader_epoch, header.base_offset);
        if !header.has_producer_id() {
            return None;
        }

        let marker = if header.is_control() {
            read_marker(header, bytes)
        } else {
            None
        };
        let ended_txn_start = self.producers.apply(header, marker, now);

        let is_abort_marker = match marker {
            Some((_coordinator_epoch, is_commit)) => !is_commit,
            None => false,
        };
        if !is_abort_marker {
            return None;
        }
        // A marker of a transaction that wrote nothing to this log aborts no records.
        let first_offset = ended_txn_start?;

        // Passing the marker's end as the high watermark counts every marker so far as replicated, so only
        // open transactions hold the offset back.
        let last_stable_offset = self
            .producers
            .first_unstable_offset(header.next_offset())
            .unwrap_or(header.next_offset());
        Some(TxnEntry {
            producer_id: header.producer_id,
            first_offset,
            last_offset: header.last_offset(),
            last_stable_offset,
        })
    }

    /// Forgets the producers if `epoch` starts at `offset` and belongs to another cluster than the records before it.
    /// Returns whether the producer state changed.
    ///
    /// The batches alone determine this, so all replicas and log recovery agree without a new type of control record,
    /// which Kafka could not read.
    fn forget_producers_at_cluster_change(&mut self, epoch: LeaderEpoch, offset: Offset) -> bool {
        let is_cluster_change = epoch.0 >= LeaderEpoch::CLUSTER_GAP
            && self.epochs.last_cluster_change(offset) == Some(offset);
        if !is_cluster_change {
            return false;
        }

        self.forget_producers_before(epoch)
    }

    /// Forgets the producers of the clusters before `epoch`, except those whose open transaction still has records.
    /// Returns whether there were any.
    fn forget_producers_before(&mut self, epoch: LeaderEpoch) -> bool {
        let forgot_transactions = self.forget_deleted_transactions(epoch);
        let forgot_others = self.producers.remove_without_open_transaction();

        forgot_transactions || forgot_others
    }

    /// Forgets the open transactions of an earlier cluster than `epoch` whose records have all been deleted. Returns
    /// whether there were any.
    ///
    /// A leader that never had those records writes no marker for them in a cutover, and no coordinator ever will.
    fn forget_deleted_transactions(&mut self, epoch: LeaderEpoch) -> bool {
        let log_start = self.log_start();
        let epochs = &self.epochs;
        let Some(oldest) = epochs.entries().first() else {
            return false;
        };

        self.producers.remove_open_transactions(|last_offset| {
            if last_offset >= log_start {
                return false;
            }

            let txn_epoch = epochs.epoch_for_offset(last_offset).unwrap_or(oldest.epoch);
            epoch.is_past_cluster_gap(txn_epoch)
        })
    }

    fn active_segment(&mut self) -> ActiveSegment<'_> {
        let partition_dir = &self.partition_dir;
        let segment = self
            .segments
            .last_mut()
            .expect("a log should have at least one segment");
        ActiveSegment {
            segment,
            partition_dir,
        }
    }

    /// Returns whether the active segment must be closed before the batch is appended, because of its size or age.
    fn should_roll(&mut self, now: Timestamp, header: &BatchHeader) -> Result<bool, DiskError> {
        let segment = self
            .segments
            .last_mut()
            .expect("a log should have at least one segment");
        // A new segment would have the same base offset as this empty one.
        if segment.size == 0 {
            return Ok(false);
        }
        if is_segment_full(segment, header, &self.config) {
            return Ok(true);
        }

        let first_timestamp = match segment.first_timestamp(self.disk.as_ref(), &self.partition_dir)
        {
            Ok(timestamp) => timestamp,
            Err(crate::ReadError::Disk(error)) => return Err(error),
            // The first batch is corrupt, so the segment's age is unknown. The scrubber reports and repairs the batch.
            Err(_) => return Ok(true),
        };

        // Measure the segment's age as the difference between this batch's timestamp and the first batch's. Using the
        // current time instead would roll a new segment for every batch when old records are copied in. Fall back to
        // the clock only if the first batch has no timestamp.
        let age_ms = match first_timestamp {
            Some(first) if first.0 >= 0 => header.max_timestamp.millis_since(first),
            _ => now.millis_since(segment.init_first_append_time(now)),
        };

        let max_age_ms = self
            .config
            .max_segment_age_ms(self.partition_dir.name(), segment.base);
        Ok(age_ms > max_age_ms)
    }

    /// Starts a new segment at the log end offset, unless the active segment is empty.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, which takes the log offline.
    pub fn roll(&mut self) -> Result<(), DiskError> {
        if self.active_segment().segment.size == 0 {
            return Ok(());
        }

        self.roll_at(self.log_end)
            .inspect_err(|error| self.mark_offline(error.clone()))
    }

    /// Closes the active segment and starts a new one with base offset `base`.
    fn roll_at(&mut self, base: Offset) -> Result<(), DiskError> {
        self.require_flush();

        let disk = Arc::clone(&self.disk);
        let may_have_gaps = self.may_have_gap_before(base);
        // Only a follower skips offsets here, which a roll marker would deny.
        let needs_sync = may_have_gaps && base > self.log_end;
        let ActiveSegment {
            segment,
            partition_dir,
        } = self.active_segment();
        let closed_base = segment.base;

        segment.finish_indexes(disk.as_ref(), partition_dir)?;
        if needs_sync {
            // Sync this segment before creating the next one. Otherwise, a power loss could keep the next segment but
            // lose the end of this one, and recovery could not tell that offset gap from one left by compaction.
            let file = segment.file(disk.as_ref(), partition_dir)?;
            file.sync_data()
                .map_err(DiskError::lazy_context("sync", || {
                    partition_dir.segment_file_path(closed_base, "log")
                }))?;
            self.remove_roll_markers(closed_base..base)?;
        } else if may_have_gaps {
            self.create_roll_marker(closed_base)?;
        }

        self.store_producers(base)?;
        self.schedule_index_sync(closed_base);
        self.extend_segment_list(needs_sync)?;

        let segment = Segment::create(disk.as_ref(), &self.partition_dir, base)?;
        self.segments.push(segment);
        self.dir_entries_dirty = true;
        Ok(())
    }

    /// Schedules a segment's indexes to be synced by the next flush. They must be durable before the recovery point
    /// passes the segment, because recovery will no longer rebuild them.
    fn schedule_index_sync(&mut self, base: Offset) {
        for suffix in ["index", "timeindex"] {
            self.schedule_sync(base, suffix);
        }
    }

    /// Schedules a file to be synced by the next flush. Files are tracked by name, because an idle log holds no
    /// descriptors.
    fn schedule_sync(&mut self, base: Offset, suffix: &'static str) {
        if !self.unsynced_files.contains(&(base, suffix)) {
            self.unsynced_files.push((base, suffix));
        }
    }

    /// Writes a producer snapshot that covers the batches before `offset`. As in Kafka, the snapshot is written even if
    /// there are no producers.
    fn store_producers(&mut self, offset: Offset) -> Result<(), DiskError> {
        let file_path = self.partition_dir.segment_file_path(offset, SNAPSHOT);

        if self.is_snapshot_irreplaceable(offset) {
            return self.replace_producer_snapshot(offset);
        }

        let file = self
            .disk
            .open(&file_path, crate::OpenMode::Truncate)
            .map_err(DiskError::context("create", &file_path))?;
        file.write_all_at(&[&self.producers.to_snapshot()], 0)
            .map_err(DiskError::context("write", &file_path))?;

        self.schedule_sync(offset, SNAPSHOT);
        Ok(())
    }

    /// Returns whether no batch is left from which recovery could rebuild the producer snapshot at `offset`, or none
    /// will be after the removal in progress.
    fn is_snapshot_irreplaceable(&self, offset: Offset) -> bool {
        let is_first = offset == self.segments[0].base
            || self
                .pending_list_change()
                .is_some_and(|change| change.removed.end == offset);

        is_first && !self.producers.is_empty()
    }

    /// Writes the producer snapshot at `offset` so that a crash leaves either its old or its new contents.
    fn replace_producer_snapshot(&mut self, offset: Offset) -> Result<(), DiskError> {
        let Some(snapshot) = self.changed_producer_snapshot(offset)? else {
            return Ok(());
        };

        let path = self.partition_dir.segment_file_path(offset, SNAPSHOT);
        self.disk
            .replace_atomically(&path, &snapshot)
            .map_err(DiskError::context("write", &path))
    }

    /// Returns the producer snapshot, unless the file at `offset` has it already. The next flush then syncs that file.
    fn changed_producer_snapshot(&mut self, offset: Offset) -> Result<Option<Vec<u8>>, DiskError> {
        let path = self.partition_dir.segment_file_path(offset, SNAPSHOT);
        let snapshot = self.producers.to_snapshot();
        let stored = self
            .disk
            .read(&path)
            .map_err(DiskError::context("read", &path))?;

        // This is the usual case. It needs no syncs of its own, which would slow down a shutdown with many logs.
        if stored.as_ref() == Some(&snapshot) {
            self.schedule_sync(offset, SNAPSHOT);
            return Ok(None);
        }
        Ok(Some(snapshot))
    }

    /// Stops tracking completed transactions whose marker is below the new high watermark, and records that the log
    /// directory's high watermark checkpoint is behind.
    pub fn on_high_watermark(&mut self, high_watermark: Offset) {
        self.set_high_watermark_advanced(true);
        self.producers.on_high_watermark(high_watermark);
    }

    /// Expires idle producer IDs.
    pub fn expire_producers(&mut self, now: MonotonicTime) {
        self.producers
            .expire_idle_producers(now, self.config.producer_id_expiration_ms);
    }

    /// Closes the file descriptors of segments with no unsynced data.
    pub fn release_files(&mut self) {
        self.skip_journaled_bytes();
        self.segments
            .iter_mut()
            .for_each(Segment::release_resources);
    }

    /// Records that `epoch` starts at the log end offset. The entry causes no write of the leader epoch checkpoint
    /// until a record is appended in that epoch, because an epoch without records carries no information.
    ///
    /// After an unclean election this may also lower the tombstone removal offset. A disk error takes the log offline.
    pub fn start_epoch(&mut self, epoch: LeaderEpoch) {
        let is_new_epoch = self.epochs.assign(epoch, self.log_end);
        self.epoch_pending |= is_new_epoch;

        let forgot_producers = self.forget_producers_at_cluster_change(epoch, self.log_end);
        if forgot_producers {
            self.require_flush();
        }

        if let Err(error) = self.limit_tombstone_removal_offset() {
            self.mark_offline(error);
        }
    }

    /// Forgets the producers if all records are from another cluster than `epoch`, as the leader of that epoch does.
    ///
    /// A follower would also do so with the epoch's first batch, or when it is elected. Apache Kafka does neither, and
    /// may take over the producer snapshot before then.
    pub fn forget_producers_of_previous_cluster(&mut self, epoch: LeaderEpoch) {
        let has_changed_cluster = self
            .epochs
            .latest()
            .is_some_and(|latest| epoch.is_past_cluster_gap(latest));
        if !has_changed_cluster {
            return;
        }

        let forgot_producers = self.forget_producers_before(epoch);
        if forgot_producers {
            self.require_flush();
        }
    }

    /// Removes the latest leader epoch if no records were appended in it. This is needed when a leader becomes a
    /// follower, because the new leader may send it records from an earlier epoch.
    pub fn remove_empty_epoch(&mut self) {
        if !self.epoch_pending {
            return;
        }
        self.epoch_pending = false;

        // A checkpoint that was written for another reason has the entry, and would apply it to the next records.
        let was_removed = self.epochs.truncate_from_end(self.log_end);
        self.epochs_dirty |= was_removed;
    }
}

/// The active segment and its partition directory.
struct ActiveSegment<'l> {
    segment: &'l mut Segment,
    partition_dir: &'l PartitionDirPath,
}

/// Returns whether the batch would exceed a limit on the segment's size, offsets or indexes.
fn is_segment_full(segment: &Segment, header: &BatchHeader, config: &LogConfig) -> bool {
    let offset_index_bytes = segment.offsets.size_bytes() + OffsetEntry::SIZE_BYTES as u64;

    // Roll the segment before its time index is full, because rolling appends one more entry to that index. Kafka
    // memory-maps at most `segment.index.bytes` of an index, and fails to start if the active segment's index is
    // larger.
    let time_index_bytes = segment.time_index.size_bytes() + 2 * TimeEntry::SIZE_BYTES as u64;

    segment.size + header.size as u64 > config.segment_bytes
        || !segment.can_hold_offset(header.last_offset())
        || offset_index_bytes > config.segment_index_bytes
        || time_index_bytes > config.segment_index_bytes
}

/// Returns the log append time to report for a batch: `newest` if the batch uses `LogAppendTime`, and `Timestamp::NONE`
/// otherwise.
fn append_time(header: &BatchHeader, newest: Timestamp) -> Timestamp {
    match header.timestamp_type() {
        TimestampType::LogAppendTime => newest,
        TimestampType::CreateTime => Timestamp::NONE,
    }
}

/// Parses a transaction marker batch. Returns its coordinator epoch and whether it is a commit marker.
fn read_marker(header: &BatchHeader, bytes: &[&[u8]]) -> Option<(i32, bool)> {
    let joined: Vec<u8> = bytes.concat();
    assert!(joined.len() >= BATCH_OVERHEAD);

    let (mut view, _) = BatchView::parse(&joined).ok()?;
    view.header = *header;
    view.transaction_marker()
}

#[cfg(test)]
mod tests;
