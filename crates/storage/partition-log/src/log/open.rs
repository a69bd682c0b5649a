//! Creates and opens logs.
//!
//! After a clean shutdown, a log is opened from its file names, file sizes and last index entries, and only the last
//! index interval is scanned. After a crash, everything above the recovery point is scanned; see `recover`.
//! A log that has never been written needs neither: its directory listing is enough, and no file is opened.

use super::corruption::{corruption_error, invalid_base_offset_reason, read_error_to_log_error};
use super::files::{SegmentFileListing, clean_up_and_list_files};
use super::producer_recovery::NO_END;
use super::rare_state::RareState;
use super::recover::{RecoveryListener, RecoveryStats, RecoveryTracker};
use super::segment_list::SegmentList;
use super::tombstone_removal::load_removal_offset;
use super::txn_index_list::TxnIndexList;
use super::{Log, LogOptions};
use crate::disk::{Disk, OpenMode};
use crate::epochs::{CHECKPOINT_FILE_NAME, LeaderEpochs};
use crate::error::{DiskError, LogError, ReadError};
use crate::index::{OffsetEntry, SparseIndex, TimeEntry};
use crate::producers::{ProducerStates, SNAPSHOT};
use crate::segment::{Segment, fits_relative_offset};
use std::sync::{Arc, Weak};
use types::{LeaderEpoch, Offset};

impl Log {
    /// Creates the empty log of a new partition, starting at `options.log_start`. The directory must be missing, or
    /// contain no segments or indexes. Creates only the segment's `.log` file, and leaves it closed.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn create(disk: Arc<dyn Disk>, options: LogOptions) -> Result<Log, LogError> {
        let dir = options.partition_dir.path();
        disk.create_dir(&dir)
            .map_err(DiskError::context("create", &dir))?;

        let file = options
            .partition_dir
            .segment_file_path(options.log_start, "log");
        disk.open(&file, OpenMode::Truncate)
            .map_err(DiskError::context("create", &file))?;

        // A new log has no file contents for a flush to write. Only its directory entries need syncing, and the log's
        // first group commit (shared disk sync) does that.
        Ok(Log {
            dir_entries_dirty: true,
            dir_is_new: true,
            ..Log::never_written(disk, options)
        })
    }

    /// Returns a log whose only segment file is an empty `.log` file at `options.log_start`.
    fn never_written(disk: Arc<dyn Disk>, options: LogOptions) -> Log {
        Log {
            disk,
            config: options.config,
            segments: vec![Segment::never_written(options.log_start)],
            log_start: options.log_start,
            tiered_start: Offset::NONE,
            remote_end_offset: Offset::ZERO,
            keeps_uploaded_segments: false,
            log_end: options.log_start,
            recovery_point: options.log_start,
            synced_offset: Offset::ZERO,
            flushed_segment_bytes: 0,
            remaining_deferrals: 0,
            first_dirty_offset: Offset::ZERO,
            tombstone_removal_offset: Offset::ZERO,
            producers: ProducerStates::default(),
            epochs: LeaderEpochs::default(),
            dir_entries_dirty: false,
            flushed_snapshot_offset: Offset::NONE,
            rare: RareState::default(),
            has_high_watermark_advanced: false,
            truncation_count: 0,
            txns_at_gaps: None,
            wal: None,
            dir_is_new: false,
            epochs_dirty: false,
            epoch_pending: false,
            has_unflushed_writes: false,
            needs_write_on_close: false,
            unsynced_files: Vec::new(),
            journaled: None,
            is_bulk_writer: false,
            unlisting: Weak::new(),
            offline: None,
            partition_dir: options.partition_dir,
        }
    }

    /// Opens the log in a partition directory, recovering it if it was not closed cleanly.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corruption below the synced offset.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: LogOptions,
    ) -> Result<(Log, RecoveryStats), LogError> {
        Log::open_with_progress(disk, options, &())
    }

    /// Opens a log like [`Log::open`] and reports recovery progress to `listener`.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Log::open`].
    pub fn open_with_progress(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        listener: &dyn RecoveryListener,
    ) -> Result<(Log, RecoveryStats), LogError> {
        let mut files = clean_up_and_list_files(disk.as_ref(), &options.partition_dir.path())?;

        // A checkpointed offset shows that the log once had records, so an empty one needs the full checks.
        let has_checkpointed_offsets = options.synced_end() != Offset::ZERO
            || options.log_start != Offset::ZERO
            || options.first_dirty_offset != Offset::ZERO;
        if files.is_never_written() && !has_checkpointed_offsets {
            return Ok((Log::never_written(disk, options), RecoveryStats::default()));
        }

        let dir = options.partition_dir.path();
        let mut list = SegmentList::load(disk.as_ref(), &dir, &files)?;
        list.check_sizes(disk.as_ref(), &options, &mut files)?;

        let txn_indexes = TxnIndexList::load(disk.as_ref(), &dir, &files)?;
        let checksums = txn_indexes.verify_indexes(disk.as_ref(), &options, &mut files)?;

        let mut segments = files.segments(&checksums);
        if !options.config.disabled_checks.skip_segment_list.is_active() {
            list.add_placeholders(&mut segments);
        }

        let (mut log, recovery) = Log::load(disk, options, &files, segments, listener)?;
        log.reconcile_segment_list(&list)?;

        log.rare.on_flushed(txn_indexes);
        log.refresh_txn_index_list()?;
        Ok((log, recovery))
    }

    /// Opens the log whose directory contains `files`: finds its end, and restores its leader epochs and producers.
    fn load(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        files: &SegmentFileListing,
        segments: Vec<Segment>,
        listener: &dyn RecoveryListener,
    ) -> Result<(Log, RecoveryStats), LogError> {
        let (epochs, are_epochs_lost) = load_epochs(disk.as_ref(), &options, files)?;
        if segments.is_empty() {
            let has_epochs = epochs != LeaderEpochs::default() || are_epochs_lost;
            let log = Log::open_empty(disk, options, files, has_epochs)?;
            return Ok((log, RecoveryStats::default()));
        }

        let mut log = Log::with_segments(disk, &options, files, segments, epochs)?;
        let checkpointed_epochs = log.epochs.clone();
        let mut tracker = RecoveryTracker::new(listener);
        let untrusted_from = log.establish_log_end(&options, files, &mut tracker)?;

        if log.log_end < options.log_start {
            // The start offset was advanced past records that were lost before they reached the disk. No synced data
            // is missing, because the recovery point is not above the log end offset.
            tracker.recovery.truncated_bytes += log.size_bytes();
            log.reset_to_log_start(options.log_start)?;
            log.segments.shrink_to_fit();
            return Ok((log, tracker.recovery));
        }

        log.lower_synced_offsets_to(log.log_end);
        if options.had_clean_shutdown {
            // A clean shutdown has synced the whole log.
            log.recovery_point = log.log_end;
        }

        log.align_epochs_with_log_end(&checkpointed_epochs);
        if are_epochs_lost {
            log.rebuild_epochs()?;
            tracker.recovery.has_rebuilt_epochs = true;
        }

        log.restore_producer_state(&options, files, untrusted_from)?;
        log.segments.shrink_to_fit();
        Ok((log, tracker.recovery))
    }

    /// Removes the leader epochs that have no records, and notes whether the rest differ from `checkpointed`.
    fn align_epochs_with_log_end(&mut self, checkpointed: &LeaderEpochs) {
        // An epoch that starts at offset 0 is kept even if the log is empty.
        self.epochs.truncate_from_end(self.log_end.max(Offset(1)));
        self.epochs_dirty = self.epochs != *checkpointed;
    }

    /// Returns a log with the given segments, of which there must be at least one. None of them has been read yet.
    fn with_segments(
        disk: Arc<dyn Disk>,
        options: &LogOptions,
        files: &SegmentFileListing,
        segments: Vec<Segment>,
        epochs: LeaderEpochs,
    ) -> Result<Log, LogError> {
        let dir = options.partition_dir.path();
        let tombstone_removal_offset = load_removal_offset(disk.as_ref(), &dir, files)?;

        let first_base = segments[0].base;
        let starts_in_tiered_storage = options.config.tiered && options.log_start < first_base;

        let mut rare = RareState::default();
        for base in &files.roll_markers {
            rare.on_roll_marker_created(*base);
        }

        Ok(Log {
            segments,
            rare,
            log_start: options.log_start.max(first_base),
            tiered_start: if starts_in_tiered_storage {
                options.log_start
            } else {
                Offset::NONE
            },
            log_end: first_base,
            recovery_point: options.recovery_point,
            synced_offset: options.synced_offset,
            first_dirty_offset: options.first_dirty_offset,
            tombstone_removal_offset,
            epochs,
            has_unflushed_writes: !options.had_clean_shutdown,
            ..Log::never_written(disk, options.clone())
        })
    }

    /// Loads the segments, recovers them after a crash, and sets the log end offset. After a crash, returns the offset
    /// from which producer snapshots and aborted transaction entries cannot be trusted.
    fn establish_log_end(
        &mut self,
        options: &LogOptions,
        files: &SegmentFileListing,
        tracker: &mut RecoveryTracker<'_>,
    ) -> Result<Option<Offset>, LogError> {
        self.load_segments(files, options.had_clean_shutdown, tracker)?;

        if options.had_clean_shutdown {
            self.find_end_or_rebuild_indexes(tracker)?;
            self.check_end_after_clean_shutdown(options.recovery_point, tracker)?;
            return Ok(None);
        }

        let untrusted_from = self.recover(files, tracker)?;
        self.find_end_or_rebuild_indexes(tracker)?;
        Ok(Some(untrusted_from))
    }

    /// Restores the producers and their transactions. `untrusted_from` is set only after a crash.
    fn restore_producer_state(
        &mut self,
        options: &LogOptions,
        files: &SegmentFileListing,
        untrusted_from: Option<Offset>,
    ) -> Result<(), LogError> {
        if let Some(untrusted_from) = untrusted_from {
            self.remove_txn_indexes_from(untrusted_from, files)?;
        }

        let replayed_from = self.load_producers(&files.offsets_of(SNAPSHOT), untrusted_from)?;
        self.find_interrupted_txns()?;

        let was_fully_flushed =
            replayed_from == self.log_end && options.recovery_point == self.log_end;
        if untrusted_from.is_some() && was_fully_flushed {
            self.skip_flush_if_unchanged();
        }
        Ok(())
    }

    /// Puts a recovered log in the state that its last flush left, unless recovery has changed its files or leader
    /// epochs. The log must end at its recovery point, and its producer state must have needed no replay.
    fn skip_flush_if_unchanged(&mut self) {
        if self.unsynced_files.is_empty() && !self.epochs_dirty {
            self.has_unflushed_writes = false;
            self.needs_write_on_close = true;
            self.flushed_snapshot_offset = self.log_end;
        }
    }

    /// Checks the log end offset against `closed_at`, the recovery point that the clean shutdown checkpointed.
    fn check_end_after_clean_shutdown(
        &mut self,
        closed_at: Offset,
        tracker: &mut RecoveryTracker<'_>,
    ) -> Result<(), LogError> {
        let last = self.segments.len() - 1;

        if self.log_end < closed_at {
            let reason = format!(
                "the log ends at offset {}, but was closed at offset {closed_at}",
                self.log_end
            );
            let path = self.segment_path(last, "log");
            return Err(corruption_error(path, self.segments[last].size, reason));
        }

        if closed_at > Offset::ZERO && closed_at < self.log_end {
            // The log seems to have grown since it was closed. A scan fails if the last base offset is corrupt.
            self.rebuild_indexes(last, tracker)?;
        }
        Ok(())
    }

    /// Opens a log whose directory has no segments. Fails if the recovery point shows that records had been synced to
    /// disk, because those records are then missing.
    fn open_empty(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        files: &SegmentFileListing,
        has_epochs: bool,
    ) -> Result<Log, LogError> {
        let synced_offset = options.synced_end();
        if synced_offset > options.log_start {
            let reason = format!(
                "no segments found, but the log was synced up to offset {synced_offset}: restore the files from a \
                 backup or replica. As a last resort, `thalweg storage salvage` gives up all of its records"
            );
            let path = options
                .partition_dir
                .segment_file_path(options.log_start, "log");
            return Err(corruption_error(path, 0, reason));
        }

        Log::remove_leftover_files(disk.as_ref(), &options, files)?;

        // Stale leader epochs are overwritten by the next flush.
        Ok(Log {
            epochs_dirty: has_epochs,
            has_unflushed_writes: has_epochs,
            ..Log::create(disk, options)?
        })
    }

    /// Removes the indexes and producer snapshots left by the log that used to be in this directory, so that the next
    /// startup does not load them.
    fn remove_leftover_files(
        disk: &dyn Disk,
        options: &LogOptions,
        files: &SegmentFileListing,
    ) -> Result<(), DiskError> {
        for (offset, suffix) in files.other_file_sizes.keys() {
            if matches!(
                suffix.as_str(),
                "index" | "timeindex" | "txnindex" | SNAPSHOT
            ) {
                let file = options.partition_dir.segment_file_path(*offset, suffix);
                disk.remove_file(&file)
                    .map_err(DiskError::context("remove", &file))?;
            }
        }
        Ok(())
    }

    /// Loads or rebuilds the indexes of the segments that crash recovery does not scan.
    fn load_segments(
        &mut self,
        files: &SegmentFileListing,
        had_clean_shutdown: bool,
        tracker: &mut RecoveryTracker<'_>,
    ) -> Result<(), LogError> {
        let synced_end = if had_clean_shutdown {
            NO_END
        } else {
            self.recovery_point
        };
        // This must precede the rebuild of the offset indexes, because a missing offset index is the only
        // sign that a transaction index may be missing too.
        self.restore_txn_indexes(synced_end, files)?;

        // A segment that ends exactly at the recovery point also counts as unflushed. Its records are synced, but its
        // indexes were written later, when the segment rolled, and may not be.
        let flushed_count = if had_clean_shutdown {
            self.segments.len()
        } else {
            self.segments[1..].partition_point(|next| next.base < self.recovery_point)
        };
        for segment_index in 0..flushed_count {
            if !self.segments[segment_index].is_missing {
                self.load_flushed_segment(segment_index, files, tracker)?;
            }
        }
        Ok(())
    }

    /// Loads the indexes of a flushed segment, or rebuilds them if they cannot be trusted.
    fn load_flushed_segment(
        &mut self,
        segment_index: usize,
        files: &SegmentFileListing,
        tracker: &mut RecoveryTracker<'_>,
    ) -> Result<(), LogError> {
        self.check_not_emptied(segment_index)?;

        let has_valid_indexes = self.load_indexes(segment_index, files)?;
        if !has_valid_indexes {
            self.rebuild_indexes(segment_index, tracker)?;
        }

        let is_active = segment_index + 1 == self.segments.len();
        if is_active {
            // Only the active segment receives appends, which need this count to place the next index entry.
            self.segments[segment_index].restore_bytes_since_index();
        }
        Ok(())
    }

    /// Fails if a closed segment is empty. That indicates corruption, unless compaction may have removed all its
    /// records.
    fn check_not_emptied(&self, segment_index: usize) -> Result<(), LogError> {
        let Some(next) = self.next_segment_base(segment_index) else {
            return Ok(());
        };
        if self.segments[segment_index].size > 0 || self.may_have_gap_before(next) {
            return Ok(());
        }

        let reason = format!(
            "the segment is empty, but the next one starts at offset {next}: restore the file from a backup or replica"
        );
        Err(corruption_error(
            self.segment_path(segment_index, "log"),
            0,
            reason,
        ))
    }

    /// Loads a segment's indexes. Returns false if they are missing or cannot be trusted.
    fn load_indexes(
        &mut self,
        segment_index: usize,
        files: &SegmentFileListing,
    ) -> Result<bool, LogError> {
        let base = self.segments[segment_index].base;
        let Some(offsets_len) = files.file_size(base, "index") else {
            return Ok(false);
        };
        let Some(times_len) = files.file_size(base, "timeindex") else {
            return Ok(false);
        };

        let disk = self.disk.as_ref();
        let offsets_path = self.segment_path(segment_index, "index");
        let offsets = SparseIndex::<OffsetEntry>::load(disk, &offsets_path, offsets_len)?;
        let times_path = self.segment_path(segment_index, "timeindex");
        let times = SparseIndex::<TimeEntry>::load(disk, &times_path, times_len)?;
        let (Some(offsets), Some(times)) = (offsets, times) else {
            return Ok(false);
        };

        let are_plausible =
            self.are_indexes_plausible(segment_index, offsets.last(), times.last())?;
        self.segments[segment_index].offsets = offsets;
        self.segments[segment_index].time_index = times;
        Ok(are_plausible)
    }

    /// Returns whether indexes that end with these entries can belong to the segment.
    fn are_indexes_plausible(
        &mut self,
        segment_index: usize,
        last_offset_entry: Option<OffsetEntry>,
        last_time_entry: Option<TimeEntry>,
    ) -> Result<bool, LogError> {
        let Some(last) = last_offset_entry else {
            return Ok(true);
        };

        let size = self.segments[segment_index].size;
        let is_within_segment = last.position >= 0 && last.file_position() < size;

        // Retention would judge the segment's age by its last batches alone. Only records without timestamps leave the
        // time index empty while the offset index grows.
        let has_lost_times =
            last_time_entry.is_none() && self.starts_with_timestamp(segment_index)?;

        Ok(is_within_segment && !has_lost_times)
    }

    /// Returns whether the first batch of a segment is readable and has a timestamp. Leaves the file closed.
    fn starts_with_timestamp(&mut self, segment_index: usize) -> Result<bool, DiskError> {
        let segment = &mut self.segments[segment_index];

        let has_timestamp = match segment.first_timestamp(self.disk.as_ref(), &self.partition_dir) {
            Ok(first) => first.is_some_and(|time| time.0 >= 0),
            Err(ReadError::Disk(error)) => return Err(error),
            // The scrubber reports the corrupt batch.
            Err(_) => false,
        };

        segment.release_resources();
        Ok(has_timestamp)
    }

    /// Sets the log end offset. The search starts at the last index entry, so a corrupt index looks like a corrupt
    /// segment. The index is therefore rebuilt before the segment is reported as corrupt.
    fn find_end_or_rebuild_indexes(
        &mut self,
        tracker: &mut RecoveryTracker<'_>,
    ) -> Result<(), LogError> {
        match self.find_end() {
            Err(LogError::Corrupt { .. }) => {
                self.rebuild_indexes(self.segments.len() - 1, tracker)?;
                self.find_end()
            }
            result => result,
        }
    }

    /// Rebuilds the leader epochs from the headers of all batches, and writes the checkpoint file.
    fn rebuild_epochs(&mut self) -> Result<(), LogError> {
        let disk = self.disk.as_ref();
        let mut epochs = LeaderEpochs::default();

        for segment in &mut self.segments {
            let path = self.partition_dir.segment_file_path(segment.base, "log");
            let scanned = segment.scan_for_batch(disk, &self.partition_dir, 0, |header| {
                epochs.assign(header.leader_epoch, header.base_offset);
                false
            });
            scanned.map_err(|error| read_error_to_log_error(error, &path))?;
            segment.release_resources();
        }

        epochs.store(disk, &self.partition_dir.path())?;
        self.epochs = epochs;
        self.epochs_dirty = false;
        Ok(())
    }

    /// Sets the log end offset from the last batch of the active segment, by scanning from its last index entry. Fails
    /// if a batch on the way is corrupt or incomplete.
    pub(super) fn find_end(&mut self) -> Result<(), LogError> {
        let dir = &self.partition_dir;
        let segment = self
            .segments
            .last_mut()
            .expect("a log should have at least one segment");
        let base = segment.base;
        let log_path = dir.segment_file_path(base, "log");

        // The scan passes each valid batch, so `end` and `position` follow the last one. It stops at an invalid batch.
        let mut end = base;
        let mut position = segment.last_indexed_position();
        let invalid_batch = segment.scan_for_batch(self.disk.as_ref(), dir, position, |header| {
            if !fits_relative_offset(base, header.last_offset()) {
                return true;
            }

            end = header.next_offset();
            position += header.size as u64;
            false
        });

        match invalid_batch {
            Ok(None) => {}
            Ok(Some(batch)) => {
                let reason = invalid_base_offset_reason(batch.header.base_offset, end);
                return Err(corruption_error(log_path, batch.position, reason));
            }
            Err(ReadError::Disk(error)) => return Err(error.into()),
            Err(error) => return Err(corruption_error(log_path, position, error)),
        }
        if position > segment.size {
            let reason = "the last batch is incomplete, although the log was closed cleanly";
            return Err(corruption_error(log_path, position, reason));
        }

        segment.release_resources();
        self.log_end = end;
        Ok(())
    }

    /// Returns the latest leader epoch, or `NONE` for an empty log.
    #[must_use]
    pub fn last_epoch(&self) -> LeaderEpoch {
        self.epochs.latest().unwrap_or(LeaderEpoch::NONE)
    }
}

/// Loads the leader epoch checkpoint. Also returns whether it is malformed, or lacks records that were synced, and must
/// be rebuilt from the batches. Fails instead if the oldest records are only in tiered storage.
fn load_epochs(
    disk: &dyn Disk,
    options: &LogOptions,
    files: &SegmentFileListing,
) -> Result<(LeaderEpochs, bool), LogError> {
    let first_base = match files.logs.first_key_value() {
        Some((base, _)) => *base,
        None => options.log_start,
    };
    let can_rebuild = !options.config.tiered || options.log_start >= first_base;
    let has_synced_records = options.synced_end() > first_base.max(options.log_start);

    let loaded = if files.has_epochs {
        LeaderEpochs::load(disk, &options.partition_dir.path())
    } else {
        Ok(LeaderEpochs::default())
    };

    let epochs = match loaded {
        Ok(epochs) => epochs,
        Err(LogError::Malformed { .. }) if can_rebuild => {
            return Ok((LeaderEpochs::default(), true));
        }
        Err(error) => return Err(error),
    };

    let are_lost = has_synced_records && epochs.latest().is_none();
    if are_lost && !can_rebuild {
        // The log would not recognize its remote segments, and would eventually delete them.
        let path = options.partition_dir.join(CHECKPOINT_FILE_NAME);
        let reason = "the leader epochs of the records in tiered storage are missing; restore the file from a backup \
                      or replica";
        return Err(LogError::malformed(path, reason));
    }
    Ok((epochs, are_lost))
}
