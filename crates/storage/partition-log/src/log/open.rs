//! Creates and opens logs.
//!
//! After a clean shutdown, a log is opened from its file names, file sizes and last index entries, and only the last
//! index interval is scanned. After a crash, everything above the recovery point is scanned; see `recover`.

use super::files::{Files, list};
use super::recover::{Recovery, RecoveryTracker, RecoveryWatch};
use super::{Log, LogOptions, corrupt};
use crate::disk::Disk;
use crate::epochs::LeaderEpochs;
use crate::error::{DiskError, LogError, ReadError};
use crate::index::{Index, OffsetEntry};
use crate::producers::ProducerStates;
use crate::segment::{Segment, is_in_reach};
use std::path::Path;
use std::sync::Arc;
use types::{LeaderEpoch, Offset};

impl Log {
    /// Creates the empty log of a new partition, starting at `options.log_start`.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn create(disk: Arc<dyn Disk>, options: LogOptions) -> Result<Log, LogError> {
        let folder = options.folder.path();
        disk.create_dir(&folder).map_err(DiskError::on("create", &folder))?;
        let segment = Segment::create(disk.as_ref(), &options.folder, options.log_start)?;
        Ok(Log {
            disk,
            config: options.config,
            segments: vec![segment],
            log_start: options.log_start,
            tiered_start: None,
            tiered_to: Offset::ZERO,
            log_end: options.log_start,
            recovery_point: options.log_start,
            compacted_to: Offset::ZERO,
            producers: ProducerStates::default(),
            epochs: LeaderEpochs::default(),
            names_dirty: true,
            flushed_snapshot: None,
            cuts: 0,
            write_ahead: None,
            folder_is_new: true,
            epochs_dirty: false,
            epoch_pending: false,
            // An empty log has only directory entries, which its first commit syncs, so a flush has nothing to write.
            touched: false,
            unclosed: false,
            unsynced: Vec::new(),
            walked: None,
            offline: None,
            folder: options.folder,
        })
    }

    /// Opens the log in a partition directory, recovering it if it was not closed cleanly.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corruption below the recovery point.
    pub fn open(disk: Arc<dyn Disk>, options: LogOptions) -> Result<(Log, Recovery), LogError> {
        Log::open_watched(disk, options, &())
    }

    /// Opens a log like [`Log::open`] and reports recovery progress to `watch`.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Log::open`].
    pub fn open_watched(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        watch: &dyn RecoveryWatch,
    ) -> Result<(Log, Recovery), LogError> {
        let folder = options.folder.path();
        let files = list(disk.as_ref(), &folder)?;
        let epochs =
            if files.has_epochs { LeaderEpochs::load(disk.as_ref(), &folder)? } else { LeaderEpochs::default() };
        let Some(first) = files.logs.keys().next().copied() else {
            let has_epochs = epochs != LeaderEpochs::default();
            return Ok((Log::begin_anew(disk, options, &files, has_epochs)?, Recovery::default()));
        };
        let mut log = Log {
            disk,
            segments: files.segments(),
            log_start: options.log_start.max(first),
            tiered_start: Some(options.log_start).filter(|start| options.config.tiered && *start < first),
            tiered_to: Offset::ZERO,
            config: options.config,
            log_end: first,
            recovery_point: options.recovery_point,
            compacted_to: options.compacted_to,
            producers: ProducerStates::default(),
            epochs,
            names_dirty: false,
            flushed_snapshot: None,
            cuts: 0,
            write_ahead: None,
            folder_is_new: false,
            epochs_dirty: false,
            epoch_pending: false,
            touched: !options.clean,
            unclosed: false,
            unsynced: Vec::new(),
            walked: None,
            offline: None,
            folder: options.folder,
        };
        let known_epochs = log.epochs.clone();
        let mut tally = RecoveryTracker::new(watch);
        log.load_segments(&files, options.clean, &mut tally)?;
        let untrusted_from = if options.clean { None } else { Some(log.recover(&files, &mut tally)?) };
        log.find_end()?;
        if options.clean && log.log_end < options.recovery_point {
            let last = log.segments.last().expect("a log has a segment");
            let what = format!("the log ends at offset {}, and was closed at {}", log.log_end, options.recovery_point);
            return Err(corrupt(log.folder.file(last.base, "log"), last.size, what));
        }
        if log.log_end < options.log_start {
            // The log start offset was moved past records that never reached the disk. The recovery point is not above
            // the log end offset.
            tally.recovery.truncated_bytes += log.size_bytes();
            log.begin_above(options.log_start)?;
            log.segments.shrink_to_fit();
            return Ok((log, tally.recovery));
        }
        log.recovery_point = if options.clean { log.log_end } else { log.recovery_point.min(log.log_end) };
        log.epochs.truncate_end(log.log_end.max(Offset(1)));
        log.epochs_dirty = log.epochs != known_epochs;
        log.load_producers(&files, untrusted_from)?;
        log.segments.shrink_to_fit();
        Ok((log, tally.recovery))
    }

    /// Opens a log whose directory has no segments. This is an error if the recovery point shows that records were
    /// synced.
    fn begin_anew(disk: Arc<dyn Disk>, options: LogOptions, files: &Files, has_epochs: bool) -> Result<Log, LogError> {
        if options.recovery_point > options.log_start {
            let what = format!(
                "no segment is there, and the log was synced up to {}: put the files back from a copy, or remove the partition's line \
                 from recovery-point-offset-checkpoint to go on without them",
                options.recovery_point
            );
            return Err(corrupt(options.folder.file(options.log_start, "log"), 0, what));
        }
        // Leader epochs and producer state of the previous log must not reappear on the next start.
        for (offset, _) in files.others.keys().filter(|(_, suffix)| suffix == "snapshot") {
            let file = options.folder.file(*offset, "snapshot");
            disk.remove_file(&file).map_err(DiskError::on("remove", &file))?;
        }
        Ok(Log { epochs_dirty: has_epochs, touched: has_epochs, ..Log::create(disk, options)? })
    }

    fn load_segments(&mut self, files: &Files, clean: bool, tally: &mut RecoveryTracker<'_>) -> Result<(), LogError> {
        let last = self.segments.len() - 1;
        for at in 0..self.segments.len() {
            let next = self.segments.get(at + 1).map(|next| next.base);
            // Includes a segment that ends exactly at the recovery point: its data is synced, but its indexes were
            // written only when it rolled.
            let unflushed = !clean && next.is_none_or(|next| next >= self.recovery_point);
            if unflushed {
                continue;
            }
            // Only compaction can leave a non-active segment empty.
            if let Some(next) = next
                && self.segments[at].size == 0
                && !self.may_lack_records_before(next)
            {
                let what = format!(
                    "it is empty, but the next segment starts at offset {next}: restore the file from a backup or \
                         replica"
                );
                return Err(corrupt(self.folder.file(self.segments[at].base, "log"), 0, what));
            }
            if !self.load_indexes(at, files)? {
                self.rebuild(at, tally)?;
            }
            if at == last {
                self.segments[at].resume();
            }
        }
        Ok(())
    }

    /// Loads a segment's indexes. Returns false if they are missing or cannot be trusted.
    fn load_indexes(&mut self, at: usize, files: &Files) -> Result<bool, LogError> {
        let base = self.segments[at].base;
        let len = |suffix: &str| files.others.get(&(base, suffix.to_owned())).copied();
        let (Some(offsets), Some(times)) = (len("index"), len("timeindex")) else { return Ok(false) };
        let disk = self.disk.as_ref();
        let offsets: Option<Index<OffsetEntry>> = Index::load(disk, &self.folder.file(base, "index"), offsets)?;
        let times = Index::load(disk, &self.folder.file(base, "timeindex"), times)?;
        let (Some(offsets), Some(times)) = (offsets, times) else { return Ok(false) };
        let segment = &mut self.segments[at];
        let within = offsets.last().is_none_or(|last| u64::try_from(last.position).is_ok_and(|p| p < segment.size));
        segment.offsets = offsets;
        segment.times = times;
        Ok(within)
    }

    /// Sets the log end offset from the last batch of the active segment.
    pub(super) fn find_end(&mut self) -> Result<(), LogError> {
        let disk = Arc::clone(&self.disk);
        let folder = self.folder.clone();
        let segment = self.segments.last_mut().expect("a log has a segment");
        let mut end = segment.base;
        let mut position = segment.offsets.last().map_or(0, |entry| u64::try_from(entry.position).unwrap_or(0));
        let log_path = folder.file(segment.base, "log");
        let base = segment.base;
        let misfit = segment.scan(disk.as_ref(), &folder, position, |header| {
            let fits = is_in_reach(base, header.last_offset());
            if fits {
                (end, position) = (header.next_offset(), position + header.size as u64);
            }
            !fits
        });
        match misfit {
            Ok(None) => {}
            Ok(Some(found)) => {
                let what = format!("offset {} follows offset {end}", found.header.base_offset);
                return Err(corrupt(log_path, found.position, what));
            }
            Err(ReadError::Disk(error)) => return Err(error.into()),
            Err(error) => return Err(corrupt(log_path, position, error)),
        }
        if position > segment.size {
            return Err(corrupt(log_path, position, "the last batch is cut off though the log was closed"));
        }
        segment.release();
        self.log_end = end;
        Ok(())
    }

    /// Returns the latest leader epoch, or `NONE` for an empty log.
    #[must_use]
    pub fn last_epoch(&self) -> LeaderEpoch {
        self.epochs.latest().unwrap_or(LeaderEpoch::NONE)
    }
}

pub(super) fn as_log_error(error: ReadError, log: &Path) -> LogError {
    match error {
        ReadError::Disk(error) => error.into(),
        other => corrupt(log.to_owned(), 0, other),
    }
}
