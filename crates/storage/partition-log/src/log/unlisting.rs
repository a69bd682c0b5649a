//! Takes segments off the segment list ahead of their removal, so that the sync needs no lock.
//!
//! Appends, reads and commits all wait for the lock of a log. Retention and compaction therefore work in three steps:
//!
//! 1. With the lock, write the list without the segments.
//! 2. Without the lock, sync the list.
//! 3. With the lock, select the segments again and remove them.
//!
//! If the last step selects other segments, or another removal came first, it replaces the list itself. If it selects
//! none, the list lacks them until it is next written.

use super::Log;
use super::segment_list::SEGMENT_LIST_FILE;
use crate::disk::DiskFile;
use crate::error::DiskError;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use types::Offset;

/// The effect of a removal on the segment list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ListChange {
    /// The offsets of the segments that are removed.
    pub(super) removed: Range<Offset>,
    /// The base offset of a segment that takes their place.
    pub(super) replacement: Option<Offset>,
}

/// A change that has been written to the segment list. It lasts until the removal, or until this value is dropped.
#[derive(Debug)]
pub struct Unlisting {
    change: ListChange,
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    is_synced: AtomicBool,
}

impl Unlisting {
    /// Makes the change durable. Call this without holding the lock of the log.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, other than a lack of space. The removal handles that.
    pub fn sync(&self) -> Result<(), DiskError> {
        let synced = self.file.sync_data();

        match synced.map_err(DiskError::context("sync", &self.path)) {
            Ok(()) => self.is_synced.store(true, Ordering::Release),
            Err(error) if error.is_resource_shortage() => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl Log {
    /// Writes the list as it will be after `change`. Returns `None` if the disk is full, or no file can be opened.
    pub(super) fn start_unlisting(
        &mut self,
        change: ListChange,
    ) -> Result<Option<Arc<Unlisting>>, DiskError> {
        // The new list may have the segments of an earlier change again.
        self.unlisting = Weak::new();

        let file = match self.shorten_segment_list(&change) {
            Err(error) if error.is_resource_shortage() => return Ok(None),
            result => result?,
        };

        let unlisting = Arc::new(Unlisting {
            change,
            file,
            path: self.partition_dir.join(SEGMENT_LIST_FILE),
            is_synced: AtomicBool::new(false),
        });
        self.unlisting = Arc::downgrade(&unlisting);

        Ok(Some(unlisting))
    }

    /// Returns the change that every write of the list must preserve, if there is one.
    pub(super) fn pending_list_change(&self) -> Option<ListChange> {
        Some(self.unlisting.upgrade()?.change.clone())
    }

    /// Ends the unlisting in progress, and returns its change if that is durable.
    pub(super) fn take_durable_list_change(&mut self) -> Option<ListChange> {
        let unlisting = std::mem::take(&mut self.unlisting).upgrade()?;
        let is_synced = unlisting.is_synced.load(Ordering::Acquire);

        is_synced.then(|| unlisting.change.clone())
    }
}
