//! Takes segments off the segment list ahead of their removal, so that the syncs need no lock.
//!
//! Appends, reads and commits all wait for the lock of a log. Retention and compaction therefore work in three steps:
//!
//! 1. With the lock, write the list without the segments, and stage any other file that the removal must replace.
//! 2. Without the lock, sync these files.
//! 3. With the lock, rename the staged file and remove the segments. This needs no sync, because the changes of one
//!    directory become durable in order.
//!
//! If the log has changed too much in between, the removal is left to a later attempt. The list then lacks the
//! segments until it is next written. A removal without the first two steps syncs for itself.

use super::Log;
use super::files::{REMOVAL_OFFSET_FILE, SEGMENT_LIST_FILE};
use super::list_change::{ListChange, StagedFile, Unlisting};
use super::tombstone_removal::removal_offset_text;
use crate::disk::OpenMode;
use crate::epochs::CHECKPOINT_FILE_NAME;
use crate::error::DiskError;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

/// The name of a staged file until it is renamed. A log has only one unlisting at a time.
const STAGED_FILE: &str = "thalweg.removal.tmp";

impl Log {
    /// Returns whether another thread is between the steps of a removal. No other may be prepared meanwhile.
    #[must_use]
    pub fn is_removing_segments(&self) -> bool {
        self.unlisting.strong_count() > 0
    }

    /// Returns whether `unlisting` still prepares its removal. A truncation or a new leader epoch can end that.
    #[must_use]
    pub fn is_prepared_by(&self, unlisting: &Unlisting) -> bool {
        let has_current_epochs = match &unlisting.staged {
            Some(StagedFile::LeaderEpochs(epochs)) => *epochs == self.epochs,
            Some(StagedFile::TombstoneRemovalOffset(_)) | None => true,
        };

        has_current_epochs && std::ptr::eq(self.unlisting.as_ptr(), unlisting)
    }

    /// Writes the list as it will be after `change`, and the `staged` file. The result also syncs `files`. Returns
    /// `None` if the disk is full, or no file can be opened.
    pub(super) fn start_unlisting(
        &mut self,
        change: ListChange,
        staged: Option<StagedFile>,
        mut files: Vec<PathBuf>,
    ) -> Result<Option<Arc<Unlisting>>, DiskError> {
        // The new list may have the segments of an earlier change again.
        self.unlisting = Weak::new();

        let written = match &staged {
            Some(staged) => self.write_staged_file(staged).map(|path| files.push(path)),
            None => Ok(()),
        };
        let list = match written.and_then(|()| self.shorten_segment_list(&change)) {
            Err(error) if error.is_resource_shortage() => return Ok(None),
            result => result?,
        };

        let unlisting = Arc::new(Unlisting {
            change,
            staged,
            disk: Arc::clone(&self.disk),
            dir: self.partition_dir.path(),
            list,
            list_path: self.partition_dir.join(SEGMENT_LIST_FILE),
            files,
            is_synced: AtomicBool::new(false),
        });
        self.unlisting = Arc::downgrade(&unlisting);

        Ok(Some(unlisting))
    }

    fn write_staged_file(&self, staged: &StagedFile) -> Result<PathBuf, DiskError> {
        let text = match staged {
            StagedFile::LeaderEpochs(epochs) => epochs.to_text(),
            StagedFile::TombstoneRemovalOffset(offset) => removal_offset_text(*offset),
        };

        let path = self.partition_dir.join(STAGED_FILE);
        self.disk
            .open(&path, OpenMode::Truncate)
            .and_then(|file| file.write_all_at(&[text.as_bytes()], 0))
            .map_err(DiskError::context("write", &path))?;
        Ok(path)
    }

    /// Renames the staged file of `unlisting`, which is synced, into place.
    pub(super) fn install_staged_file(&mut self, unlisting: &Unlisting) -> Result<(), DiskError> {
        match unlisting.staged {
            Some(StagedFile::LeaderEpochs(_)) => self.rename_staged_file(CHECKPOINT_FILE_NAME)?,
            // A follower may have raised the offset further meanwhile.
            Some(StagedFile::TombstoneRemovalOffset(offset))
                if offset > self.tombstone_removal_offset =>
            {
                self.rename_staged_file(REMOVAL_OFFSET_FILE)?;
                self.tombstone_removal_offset = offset;
            }
            Some(StagedFile::TombstoneRemovalOffset(_)) | None => {}
        }
        Ok(())
    }

    fn rename_staged_file(&self, name: &str) -> Result<(), DiskError> {
        let path = self.partition_dir.join(STAGED_FILE);

        self.disk
            .rename(&path, &self.partition_dir.join(name))
            .map_err(DiskError::context("rename", &path))
    }

    /// Returns the change that every write of the list must preserve, if there is one.
    pub(super) fn pending_list_change(&self) -> Option<ListChange> {
        Some(self.unlisting.upgrade()?.change.clone())
    }

    /// Returns the unlisting in progress, if it is durable and still applies.
    pub(super) fn durable_unlisting(&self) -> Option<Arc<Unlisting>> {
        let unlisting = self.unlisting.upgrade()?;
        let is_synced = unlisting.is_synced.load(Ordering::Acquire);

        (is_synced && self.is_prepared_by(&unlisting)).then_some(unlisting)
    }

    /// Ends the unlisting in progress, and returns its change if that is durable.
    pub(super) fn take_durable_list_change(&mut self) -> Option<ListChange> {
        let unlisting = std::mem::take(&mut self.unlisting).upgrade()?;
        let is_synced = unlisting.is_synced.load(Ordering::Acquire);

        is_synced.then(|| unlisting.change.clone())
    }
}
