//! Replaces a log with its complete copy, which is how a replica moves to another log directory (KIP-113).

use super::Log;
use crate::disk::Disk;
use crate::error::{DiskError, LogError};
use crate::folder::Folder;
use crate::producers::ProducerStates;
use crate::write_ahead::WriteAhead;
use std::path::Path;
use std::sync::Arc;
use types::{Offset, Uuid};

/// Marker file kept in the destination directory until the source directory has been renamed. A crash in between leaves
/// two directories with the same name, and the marker shows that both have all records.
const MOVED: &str = "thalweg.moved";

/// Returns whether the directory is the destination of an unfinished move; see [`Log::mark_moved`].
///
/// # Errors
///
/// Fails on a disk error.
pub fn is_moved(disk: &dyn Disk, folder: &Path) -> Result<bool, DiskError> {
    let file = folder.join(MOVED);
    disk.read(&file).map(|found| found.is_some()).map_err(DiskError::on("read", &file))
}

/// Removes the move marker, once this is the only directory with the partition's name.
///
/// # Errors
///
/// Fails on a disk error.
pub fn unmark_moved(disk: &dyn Disk, folder: &Path) -> Result<(), DiskError> {
    let file = folder.join(MOVED);
    match disk.remove_file(&file) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(DiskError::on("remove", &file)(error)),
        _ => Ok(()),
    }
}

impl Log {
    /// Initializes a future replica with the state of producers whose batches it will not receive; see
    /// [`ProducerStates::before`]. That state is included in all its snapshots, so it survives recovery.
    pub fn inherit(&mut self, producers: ProducerStates) {
        self.touched |= !producers.is_empty();
        self.producers = producers;
    }

    /// Marks the copy as complete, before it is renamed to the source log's name.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn mark_moved(&self) -> Result<(), DiskError> {
        let file = self.folder.join(MOVED);
        self.disk.replace(&file, b"").map_err(DiskError::on("write", &file))
    }

    /// Takes over from `old`. `folder` is the new name of this log's directory.
    ///
    /// Copies the state that the batches alone do not capture: a log start offset inside a batch, later producer
    /// activity, and a leader epoch without records. Syncs and compactions started on `old` do not apply to this log.
    ///
    /// # Panics
    ///
    /// Panics if the logs have different end offsets.
    pub fn succeed(&mut self, old: &mut Log, folder: Folder, write_ahead: Arc<WriteAhead>, topic_id: Uuid) {
        assert_eq!(self.log_end, old.log_end, "the new log must be fully caught up with the old one");
        self.folder = folder;
        self.write_ahead = Some((write_ahead, topic_id));
        self.config = Arc::clone(&old.config);
        self.log_start = self.log_start.max(old.log_start);
        self.cuts = old.cuts + 1;
        self.producers = std::mem::take(&mut old.producers);
        self.epochs_dirty |= !old.epoch_pending && self.epochs != old.epochs;
        self.epochs.clone_from(&old.epochs);
        self.epoch_pending = old.epoch_pending;
        // Records copied before they were compacted must be compacted again. If compaction is no longer enabled, this
        // offset only indicates that the log may have gaps.
        self.compacted_to = if self.config.compact { Offset::ZERO } else { old.compacted_to };
        self.touched = true;
    }

    /// Returns the configuration shared with the topic's other logs.
    #[must_use]
    pub fn shared_config(&self) -> &Arc<super::LogConfig> {
        &self.config
    }

    /// Removes the directory of an abandoned copy.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn discard(self) -> Result<(), LogError> {
        let folder = self.folder.path();
        match self.disk.remove_dir_all(&folder) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(DiskError::on("remove", &folder)(error).into())
            }
            _ => Ok(()),
        }
    }
}
