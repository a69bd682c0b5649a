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
use super::files::SEGMENT_LIST_FILE;
use super::list_change::{ListChange, Unlisting};
use crate::error::DiskError;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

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
