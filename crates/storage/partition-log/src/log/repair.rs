//! Operations that give a log a fresh start from its files: reopening it while the node runs, and setting its damaged
//! segments aside.

use super::corruption::corruption_error;
use super::files::is_temporary_file;
use super::{Log, LogOptions};
use crate::disk::Disk;
use crate::error::{DiskError, LogError};
use crate::file_names::parse_file_name;
use crate::producers::SNAPSHOT;
use std::path::Path;
use std::sync::Arc;
use types::Offset;

/// What is needed to open a log again from its files. It holds no reference to the log, so that recovery can run
/// without the partition's lock.
#[derive(Debug)]
pub struct PendingReopen {
    disk: Arc<dyn Disk>,
    options: LogOptions,
    log_end: Offset,
}

impl PendingReopen {
    /// Recovers the log as after a crash, and syncs it. Nothing else may change the log's segments meanwhile.
    ///
    /// # Errors
    ///
    /// Fails like [`Log::open`]. Also fails if the log now ends earlier, because followers and producers may know of
    /// the offsets that would then be assigned again.
    pub fn open(self) -> Result<Log, LogError> {
        let (mut log, _) = Log::open(self.disk, self.options)?;

        if log.log_end < self.log_end {
            let path = log
                .partition_dir
                .segment_file_path(log.active_segment_base(), "log");
            let reason = format!(
                "the log ends at offset {}, but had records up to offset {}",
                log.log_end, self.log_end
            );
            return Err(corruption_error(path, 0, reason));
        }

        log.sync_after_truncation()?;
        Ok(log)
    }
}

impl Log {
    /// Starts to reopen this log, whose state in memory can no longer be trusted. Do not write to the log until
    /// [`Log::finish_reopen`] has been called.
    ///
    /// # Errors
    ///
    /// Fails if buffered batches cannot be written.
    pub fn start_reopen(&mut self) -> Result<PendingReopen, DiskError> {
        // An interrupted truncation can leave no segment.
        if !self.segments.is_empty() {
            self.write_buffered()?;
            // Only this log may know that a transaction index has lost entries since the last flush.
            self.refresh_txn_index_list()?;
        }

        let options = LogOptions {
            partition_dir: self.partition_dir.clone(),
            config: Arc::clone(&self.config),
            recovery_point: self.recovery_point,
            synced_offset: self.synced_offset,
            log_start: self.log_start(),
            first_dirty_offset: self.first_dirty_offset,
            had_clean_shutdown: false,
        };
        Ok(PendingReopen {
            disk: Arc::clone(&self.disk),
            options,
            log_end: self.log_end,
        })
    }

    /// Replaces this log with the result of [`PendingReopen::open`]. The syncs, flushes and compactions that are in
    /// progress become stale, as after a truncation.
    pub fn finish_reopen(&mut self, reopened: Log) {
        self.set_high_watermark_advanced(false);
        let old = std::mem::replace(self, reopened);

        self.truncation_count = old.truncation_count + 1;
        self.remote_end_offset = old.remote_end_offset;
        self.keeps_uploaded_segments = old.keeps_uploaded_segments;
        self.on_slow_clock(old.rare.file_clock_lag_ms());
        self.offline = old.offline;
        self.reconfigure(old.config);

        if let Some((wal, topic_id)) = old.wal {
            self.attach_wal(wal, types::Uuid(u128::from_ne_bytes(topic_id)));
        }
    }
}

/// The division of a damaged log, which is not open, into the segments that can stay and those to fetch again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedSuffix {
    /// The base offset of the first damaged segment.
    pub from: Offset,
    /// The total size of that segment and all later ones, in bytes.
    pub bytes: u64,
    /// The base offset of the last segment before the damage, if there is one.
    pub last_intact_segment: Option<Offset>,
}

impl DamagedSuffix {
    /// Divides the log in the partition directory `dir` at the segment with base offset `from`.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be listed.
    pub fn find(disk: &dyn Disk, dir: &Path, from: Offset) -> Result<DamagedSuffix, DiskError> {
        let entries = disk
            .list_entries(dir)
            .map_err(DiskError::context("list", dir))?;

        let mut bytes = 0;
        let mut last_intact_segment = None;
        for entry in &entries {
            match parse_file_name(&entry.name) {
                Some((base, "log")) if base >= from => bytes += entry.len,
                Some((base, "log")) => last_intact_segment = last_intact_segment.max(Some(base)),
                Some(_) | None => {}
            }
        }

        Ok(DamagedSuffix {
            from,
            bytes,
            last_intact_segment,
        })
    }

    /// Durably moves the files of the suffix from the partition directory `dir` to the new directory `target`, which
    /// must have the same parent. The last segment moves first, so that a crash leaves a log without a gap.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn move_to(&self, disk: &dyn Disk, dir: &Path, target: &Path) -> Result<(), DiskError> {
        let log_dir = target
            .parent()
            .expect("a partition directory should be in a log directory");

        disk.create_dir(target)
            .map_err(DiskError::context("create", target))?;
        sync_dir(disk, log_dir)?;

        let mut names = disk
            .list_names(dir)
            .map_err(DiskError::context("list", dir))?;
        names.sort_unstable();
        for (name, _) in names.iter().rev() {
            if self.contains_file(name) && !is_temporary_file(name) {
                let path = dir.join(name);
                disk.rename(&path, &target.join(name))
                    .map_err(DiskError::context("move", &path))?;
            }
        }

        sync_dir(disk, target)?;
        sync_dir(disk, dir)
    }

    fn contains_file(&self, name: &str) -> bool {
        match parse_file_name(name) {
            // A producer snapshot describes the records before its offset.
            Some((offset, SNAPSHOT)) => offset > self.from,
            Some((base, _)) => base >= self.from,
            None => false,
        }
    }
}

fn sync_dir(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    disk.sync_dir(dir).map_err(DiskError::context("sync", dir))
}
