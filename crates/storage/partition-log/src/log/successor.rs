//! A log that goes on as another one, whose batches it has: how a replica moves to another log dir (KIP-113).

use super::Log;
use crate::disk::Disk;
use crate::error::{DiskError, LogError};
use crate::folder::Folder;
use crate::producers::ProducerStates;
use crate::write_ahead::WriteAhead;
use std::path::Path;
use std::sync::Arc;
use types::{Offset, Uuid};

/// Lies in the folder of a log that was moved until the one that it comes from has lost its name. After a crash in
/// between there are two folders of one name, and this file tells that both have all records.
const MOVED: &str = "thalweg.moved";

/// Whether the folder is of a log that was being moved there: see [`Log::mark_moved`].
///
/// # Errors
/// Disk errors.
pub fn is_moved(disk: &dyn Disk, folder: &Path) -> Result<bool, DiskError> {
    let file = folder.join(MOVED);
    disk.read(&file).map(|found| found.is_some()).map_err(DiskError::on("read", &file))
}

/// Only the log of this folder has the name now.
///
/// # Errors
/// Disk errors.
pub fn unmark_moved(disk: &dyn Disk, folder: &Path) -> Result<(), DiskError> {
    let file = folder.join(MOVED);
    match disk.remove_file(&file) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(DiskError::on("remove", &file)(error)),
        _ => Ok(()),
    }
}

impl Log {
    /// Tells a new copy of the producers whose batches it will not get: see [`ProducerStates::before`]. They are in
    /// all of its snapshots then, so a recovery knows them too.
    pub fn inherit(&mut self, producers: ProducerStates) {
        self.touched |= !producers.is_empty();
        self.producers = producers;
    }

    /// Marks the log as complete, before it gets the name of the one that it was copied from.
    ///
    /// # Errors
    /// Disk errors.
    pub fn mark_moved(&self) -> Result<(), DiskError> {
        let file = self.folder.join(MOVED);
        self.disk.replace(&file, b"").map_err(DiskError::on("write", &file))
    }

    /// Goes on as `old`, in `folder`, which is the new name of this log's own.
    ///
    /// Batches alone do not tell all: the log may start within one, producers may have been heard of later, and an
    /// epoch may have begun without a record. No sync or cleaning that began with `old` counts for this log.
    ///
    /// # Panics
    /// When the logs do not end at the same offset.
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
        // Records that were copied before they were compacted are to be compacted again. Where nothing is compacted any
        // more, this only says that records may be missing.
        self.compacted_to = if self.config.compact { Offset::ZERO } else { old.compacted_to };
        self.touched = true;
    }

    /// The settings, shared with the topic's other logs.
    #[must_use]
    pub fn shared_config(&self) -> &Arc<super::LogConfig> {
        &self.config
    }

    /// Removes a copy that nobody goes on with.
    ///
    /// # Errors
    /// Disk errors.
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
