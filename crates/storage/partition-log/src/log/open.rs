//! Creates and opens logs.
//!
//! After a clean shutdown, a log is opened from its file names, file sizes and last index entries, and only the last
//! index interval is scanned. After a crash, everything above the recovery point is scanned; see `recover`.
//! A log that has never been written needs neither: its directory listing is enough, and no file is opened.

use super::files::{SegmentFileListing, clean_up_and_list_files};
use super::producer_recovery::NO_END;
use super::recover::{RecoveryListener, RecoveryStats, RecoveryTracker};
use super::segment_list::SegmentList;
use super::tombstone_removal::load_removal_offset;
use super::{Log, LogOptions, corruption_error};
use crate::disk::{Disk, OpenMode};
use crate::epochs::{CHECKPOINT_FILE_NAME, LeaderEpochs};
use crate::error::{DiskError, LogError, ReadError};
use crate::index::{OffsetEntry, SparseIndex};
use crate::producers::{ProducerStates, SNAPSHOT};
use crate::segment::{Segment, fits_relative_offset};
use std::path::Path;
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
            tiered_start: None,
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
            max_timestamp_scan: None,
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

    /// Opens a log like [`Log::open`] and reports recovery progress to `watch`.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Log::open`].
    pub fn open_with_progress(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        watch: &dyn RecoveryListener,
    ) -> Result<(Log, RecoveryStats), LogError> {
        let mut files = clean_up_and_list_files(disk.as_ref(), &options.partition_dir.path())?;
        let checkpointed = [
            options.synced_end(),
            options.log_start,
            options.first_dirty_offset,
        ];
        if files.is_never_written() && checkpointed == [Offset::ZERO; 3] {
            return Ok((Log::never_written(disk, options), RecoveryStats::default()));
        }

        let dir = options.partition_dir.path();
        let mut list = SegmentList::load(disk.as_ref(), &dir, &files)?;
        list.check_sizes(disk.as_ref(), &options, &mut files)?;

        let mut segments = files.segments();
        if !options.config.disabled_checks.skip_segment_list.is_active() {
            list.add_placeholders(&mut segments);
        }

        let (log, recovery) = Log::load(disk, options, &files, segments, watch)?;
        log.reconcile_segment_list(&list)?;
        Ok((log, recovery))
    }

    /// Opens the log whose directory contains `files`.
    fn load(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        files: &SegmentFileListing,
        segments: Vec<Segment>,
        watch: &dyn RecoveryListener,
    ) -> Result<(Log, RecoveryStats), LogError> {
        let (epochs, are_epochs_lost) = load_epochs(disk.as_ref(), &options, files)?;
        let Some(first) = segments.first().map(|segment| segment.base) else {
            let has_epochs = epochs != LeaderEpochs::default() || are_epochs_lost;
            return Ok((
                Log::open_empty(disk, options, files, has_epochs)?,
                RecoveryStats::default(),
            ));
        };
        let mut log = Log {
            tombstone_removal_offset: load_removal_offset(
                disk.as_ref(),
                &options.partition_dir.path(),
                files,
            )?,
            disk,
            segments,
            log_start: options.log_start.max(first),
            tiered_start: Some(options.log_start)
                .filter(|start| options.config.tiered && *start < first),
            remote_end_offset: Offset::ZERO,
            keeps_uploaded_segments: false,
            config: options.config,
            log_end: first,
            recovery_point: options.recovery_point,
            synced_offset: options.synced_offset,
            flushed_segment_bytes: 0,
            remaining_deferrals: 0,
            first_dirty_offset: options.first_dirty_offset,
            producers: ProducerStates::default(),
            epochs,
            dir_entries_dirty: false,
            flushed_snapshot_offset: Offset::NONE,
            has_high_watermark_advanced: false,
            truncation_count: 0,
            txns_at_gaps: None,
            wal: None,
            dir_is_new: false,
            epochs_dirty: false,
            epoch_pending: false,
            has_unflushed_writes: !options.had_clean_shutdown,
            needs_write_on_close: false,
            unsynced_files: Vec::new(),
            max_timestamp_scan: None,
            unlisting: Weak::new(),
            offline: None,
            partition_dir: options.partition_dir,
        };
        let known_epochs = log.epochs.clone();
        let mut tally = RecoveryTracker::new(watch);
        log.load_segments(files, options.had_clean_shutdown, &mut tally)?;
        let untrusted_from = if options.had_clean_shutdown {
            None
        } else {
            Some(log.recover(files, &mut tally)?)
        };
        log.find_end_or_rebuild_indexes(&mut tally)?;
        if options.had_clean_shutdown {
            log.check_end_after_clean_shutdown(options.recovery_point, &mut tally)?;
        }
        if log.log_end < options.log_start {
            // The start offset was advanced past records that were lost before they reached the disk. No synced data
            // is missing, because the recovery point is not above the log end offset.
            tally.recovery.truncated_bytes += log.size_bytes();
            log.reset_to_log_start(options.log_start)?;
            log.segments.shrink_to_fit();
            return Ok((log, tally.recovery));
        }
        log.lower_synced_offsets_to(log.log_end);
        if options.had_clean_shutdown {
            log.recovery_point = log.log_end;
        }
        log.epochs.truncate_from_end(log.log_end.max(Offset(1)));
        log.epochs_dirty = log.epochs != known_epochs;
        if are_epochs_lost {
            log.rebuild_epochs()?;
            tally.recovery.has_rebuilt_epochs = true;
        }
        if let Some(untrusted) = untrusted_from {
            log.remove_txn_indexes_from(untrusted, files)?;
        }
        let replayed_from = log.load_producers(&files.offsets_of(SNAPSHOT), untrusted_from)?;
        log.find_interrupted_txns()?;
        if untrusted_from.is_some()
            && replayed_from == log.log_end
            && options.recovery_point == log.log_end
        {
            log.skip_flush_if_unchanged();
        }
        log.segments.shrink_to_fit();
        Ok((log, tally.recovery))
    }

    /// Puts a recovered log in the state that its last flush left, unless recovery has changed its files or leader
    /// epochs. The log must end at its recovery point, and its producer state must have needed no replay.
    fn skip_flush_if_unchanged(&mut self) {
        if self.unsynced_files.is_empty() && !self.epochs_dirty {
            (self.has_unflushed_writes, self.needs_write_on_close) = (false, true);
            self.flushed_snapshot_offset = self.log_end;
        }
    }

    /// Checks the log end offset against `closed_at`, the recovery point that the clean shutdown checkpointed.
    fn check_end_after_clean_shutdown(
        &mut self,
        closed_at: Offset,
        tally: &mut RecoveryTracker<'_>,
    ) -> Result<(), LogError> {
        if self.log_end < closed_at {
            let last = self
                .segments
                .last()
                .expect("a log should have at least one segment");
            let reason = format!(
                "the log ends at offset {}, but was closed at offset {closed_at}",
                self.log_end
            );
            return Err(corruption_error(
                self.partition_dir.segment_file_path(last.base, "log"),
                last.size,
                reason,
            ));
        }
        if (Offset(1)..self.log_end).contains(&closed_at) {
            // The log seems to have grown since it was closed. A scan fails if the last base offset is corrupt.
            self.rebuild_indexes(self.segments.len() - 1, tally)?;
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
            return Err(corruption_error(
                options
                    .partition_dir
                    .segment_file_path(options.log_start, "log"),
                0,
                reason,
            ));
        }
        // Remove the indexes, producer snapshots and leader epochs left by the log that used to be in this directory,
        // so that the next startup does not load them.
        let is_stale =
            |suffix: &str| matches!(suffix, "index" | "timeindex" | "txnindex" | "snapshot");
        for (offset, suffix) in files
            .other_file_sizes
            .keys()
            .filter(|(_, suffix)| is_stale(suffix))
        {
            let file = options.partition_dir.segment_file_path(*offset, suffix);
            disk.remove_file(&file)
                .map_err(DiskError::context("remove", &file))?;
        }
        Ok(Log {
            epochs_dirty: has_epochs,
            has_unflushed_writes: has_epochs,
            ..Log::create(disk, options)?
        })
    }

    fn load_segments(
        &mut self,
        files: &SegmentFileListing,
        clean: bool,
        tally: &mut RecoveryTracker<'_>,
    ) -> Result<(), LogError> {
        let last = self.segments.len() - 1;

        // A segment that ends exactly at the recovery point also counts as unflushed. Its records are synced, but its
        // indexes were written later, when the segment rolled, and may not be.
        let flushed_count = if clean {
            self.segments.len()
        } else {
            self.segments[1..].partition_point(|next| next.base < self.recovery_point)
        };

        let synced_end = if clean { NO_END } else { self.recovery_point };
        self.restore_txn_indexes(synced_end, files)?;

        for at in 0..flushed_count {
            if self.segments[at].is_missing {
                continue;
            }

            let next = self.segments.get(at + 1).map(|next| next.base);
            // An empty segment other than the active one indicates corruption, unless compaction may have removed all
            // its records.
            if let Some(next) = next
                && self.segments[at].size == 0
                && !self.may_have_gap_before(next)
            {
                let reason = format!(
                    "the segment is empty, but the next one starts at offset {next}: restore the file from a backup \
                     or replica"
                );
                return Err(corruption_error(
                    self.partition_dir
                        .segment_file_path(self.segments[at].base, "log"),
                    0,
                    reason,
                ));
            }
            if !self.load_indexes(at, files)? {
                self.rebuild_indexes(at, tally)?;
            }
            if at == last {
                self.segments[at].restore_bytes_since_index();
            }
        }
        Ok(())
    }

    /// Loads a segment's indexes. Returns false if they are missing or cannot be trusted.
    fn load_indexes(&mut self, at: usize, files: &SegmentFileListing) -> Result<bool, LogError> {
        let base = self.segments[at].base;
        let len = |suffix: &str| {
            files
                .other_file_sizes
                .get(&(base, suffix.to_owned()))
                .copied()
        };
        let (Some(offsets), Some(times)) = (len("index"), len("timeindex")) else {
            return Ok(false);
        };
        let disk = self.disk.as_ref();
        let offsets: Option<SparseIndex<OffsetEntry>> = SparseIndex::load(
            disk,
            &self.partition_dir.segment_file_path(base, "index"),
            offsets,
        )?;
        let times = SparseIndex::load(
            disk,
            &self.partition_dir.segment_file_path(base, "timeindex"),
            times,
        )?;
        let (Some(offsets), Some(times)) = (offsets, times) else {
            return Ok(false);
        };

        let segment = &mut self.segments[at];
        let is_within_segment = offsets
            .last()
            .is_none_or(|last| u64::try_from(last.position).is_ok_and(|p| p < segment.size));

        // Retention would judge the segment's age by its last batches alone. Only records without timestamps leave the
        // time index empty while the offset index grows.
        let mut has_lost_times = false;
        if offsets.last().is_some() && times.last().is_none() {
            has_lost_times = match segment.first_timestamp(disk, &self.partition_dir) {
                Ok(first) => first.is_some_and(|time| time.0 >= 0),
                Err(ReadError::Disk(error)) => return Err(error.into()),
                // The scrubber reports the corrupt batch.
                Err(_) => false,
            };
            segment.release_resources();
        }

        segment.offsets = offsets;
        segment.time_index = times;
        Ok(is_within_segment && !has_lost_times)
    }

    /// Sets the log end offset. The search starts at the last index entry, so a corrupt index looks like a corrupt
    /// segment. The index is therefore rebuilt before the segment is reported as corrupt.
    fn find_end_or_rebuild_indexes(
        &mut self,
        tally: &mut RecoveryTracker<'_>,
    ) -> Result<(), LogError> {
        match self.find_end() {
            Err(LogError::Corrupt { .. }) => {
                self.rebuild_indexes(self.segments.len() - 1, tally)?;
                self.find_end()
            }
            found => found,
        }
    }

    /// Rebuilds the leader epochs from the headers of all batches, and writes the checkpoint file.
    fn rebuild_epochs(&mut self) -> Result<(), LogError> {
        let (mut epochs, disk) = (LeaderEpochs::default(), self.disk.as_ref());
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
        (self.epochs, self.epochs_dirty) = (epochs, false);
        Ok(())
    }

    /// Sets the log end offset from the last batch of the active segment.
    pub(super) fn find_end(&mut self) -> Result<(), LogError> {
        let disk = Arc::clone(&self.disk);
        let dir = self.partition_dir.clone();
        let segment = self
            .segments
            .last_mut()
            .expect("a log should have at least one segment");
        let mut end = segment.base;
        let mut position = segment
            .offsets
            .last()
            .map_or(0, |entry| u64::try_from(entry.position).unwrap_or(0));
        let log_path = dir.segment_file_path(segment.base, "log");
        let base = segment.base;
        let misfit = segment.scan_for_batch(disk.as_ref(), &dir, position, |header| {
            let fits = fits_relative_offset(base, header.last_offset());
            if fits {
                (end, position) = (header.next_offset(), position + header.size as u64);
            }
            !fits
        });
        match misfit {
            Ok(None) => {}
            Ok(Some(found)) => {
                let reason = format!(
                    "batch has invalid base offset {}; the preceding data ends at offset {end}",
                    found.header.base_offset
                );
                return Err(corruption_error(log_path, found.position, reason));
            }
            Err(ReadError::Disk(error)) => return Err(error.into()),
            Err(error) => return Err(corruption_error(log_path, position, error)),
        }
        if position > segment.size {
            return Err(corruption_error(
                log_path,
                position,
                "the last batch is incomplete, although the log was closed cleanly",
            ));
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
    let first = files
        .logs
        .keys()
        .next()
        .copied()
        .unwrap_or(options.log_start);
    let can_rebuild = !options.config.tiered || options.log_start >= first;
    let has_synced_records = options.synced_end() > first.max(options.log_start);
    let loaded = match files.has_epochs {
        true => LeaderEpochs::load(disk, &options.partition_dir.path()),
        false => Ok(LeaderEpochs::default()),
    };

    match loaded {
        Ok(epochs) if epochs.latest().is_some() || !has_synced_records => Ok((epochs, false)),
        Ok(epochs) if can_rebuild => Ok((epochs, true)),
        // The log would not recognize its remote segments, and would eventually delete them.
        Ok(_) => Err(LogError::malformed(
            options.partition_dir.join(CHECKPOINT_FILE_NAME),
            "the leader epochs of the records in tiered storage are missing; restore the file from a backup or replica",
        )),
        Err(LogError::Malformed { .. }) if can_rebuild => Ok((LeaderEpochs::default(), true)),
        Err(error) => Err(error),
    }
}

pub(super) fn read_error_to_log_error(error: ReadError, log: &Path) -> LogError {
    match error {
        ReadError::Disk(error) => error.into(),
        other => corruption_error(log.to_owned(), 0, other),
    }
}
