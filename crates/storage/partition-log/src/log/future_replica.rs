//! Replaces a log with its complete copy, which is how a replica moves to another log directory (KIP-113).

use super::Log;
use crate::disk::Disk;
use crate::error::{DiskError, LogError};
use crate::partition_dir::PartitionDirPath;
use crate::producers::ProducerStates;
use crate::write_ahead::WriteAheadLog;
use std::path::Path;
use std::sync::Arc;
use types::{Offset, Uuid};

/// Name of the file that marks the destination directory of a replica move as a complete copy. The file stays there
/// until the source directory has been renamed. A crash before that rename leaves two directories for the same
/// partition, and the marker then shows that the destination can be used.
const MOVE_MARKER_FILE: &str = "thalweg.moved";

/// Returns whether the directory is the destination of an unfinished move; see [`Log::write_move_marker`].
///
/// # Errors
///
/// Fails on a disk error.
pub fn has_move_marker(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    let file = dir.join(MOVE_MARKER_FILE);
    disk.read(&file)
        .map(|contents| contents.is_some())
        .map_err(DiskError::context("read", &file))
}

/// Removes the move marker from `dir`. Call this only when no other log directory has a directory with the partition's
/// name.
///
/// # Errors
///
/// Fails on a disk error.
pub fn remove_move_marker(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    let file = dir.join(MOVE_MARKER_FILE);
    disk.remove_file_if_exists(&file)
        .map_err(DiskError::context("remove", &file))
}

impl Log {
    /// Initializes a future replica with the state of producers whose batches will not be copied to it; see
    /// [`ProducerStates::producers_before`]. The inherited state is written to every producer snapshot of this log, so
    /// it survives recovery.
    pub fn inherit_producers(&mut self, producers: ProducerStates) {
        self.has_unflushed_writes |= !producers.is_empty();
        self.producers = producers;
    }

    /// Writes the marker file that shows that this future replica is a complete copy. Call this before its directory is
    /// renamed to the name of the source log's directory.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn write_move_marker(&self) -> Result<(), DiskError> {
        let file = self.partition_dir.join(MOVE_MARKER_FILE);
        self.disk
            .replace_atomically(&file, b"")
            .map_err(DiskError::context("write", &file))
    }

    /// Makes this future replica's log replace `old` as the partition's log. `dir` is this log's directory after it has
    /// been renamed.
    ///
    /// Copies the state that cannot be derived from the copied batches: a log start offset that lies inside a batch,
    /// the producers' latest activity, and a leader epoch that has no records. Syncs and compactions started on `old`
    /// do not apply to this log.
    ///
    /// # Panics
    ///
    /// Panics if the logs have different end offsets.
    pub fn promote_future_replica(
        &mut self,
        old: &mut Log,
        dir: PartitionDirPath,
        write_ahead: Arc<WriteAheadLog>,
        topic_id: Uuid,
    ) {
        assert_eq!(
            self.log_end, old.log_end,
            "the new log must be fully caught up with the old one"
        );

        self.partition_dir = dir;
        write_ahead.changes().invalidate_high_watermarks();
        self.wal = Some((write_ahead, topic_id.0.to_ne_bytes()));
        self.config = Arc::clone(&old.config);

        self.log_start = self.log_start.max(old.log_start);
        // A count that `old` never had makes its syncs and compactions in progress count as stale.
        self.truncation_count = old.truncation_count + 1;
        self.producers = std::mem::take(&mut old.producers);

        // An epoch without records needs no checkpoint yet. Its first append sets the flag.
        if !old.epoch_pending && self.epochs != old.epochs {
            self.epochs_dirty = true;
        }
        self.epochs.clone_from(&old.epochs);
        self.epoch_pending = old.epoch_pending;

        // Compact the new log from the beginning, because some records may have been copied before compaction removed
        // them from the old log. If compaction is no longer enabled, keep the old log's `first_dirty_offset`, whose
        // only purpose is then to indicate that the log may have offset gaps.
        self.first_dirty_offset = if self.config.is_compacted {
            Offset::ZERO
        } else {
            old.first_dirty_offset
        };

        self.require_flush();
        self.report_flush_state();
    }

    /// Returns the configuration shared with the topic's other logs.
    #[must_use]
    pub fn shared_config(&self) -> &Arc<super::LogConfig> {
        &self.config
    }

    /// Removes the directory of a future replica whose move was abandoned.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn discard(self) -> Result<(), LogError> {
        let dir = self.partition_dir.path();
        match self.disk.remove_dir_all(&dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(DiskError::context("remove", &dir)(error).into())
            }
            _ => Ok(()),
        }
    }
}
