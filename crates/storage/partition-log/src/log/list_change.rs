//! A change of the segment list that is written ahead of the removal of its segments. See `unlisting`.

use crate::disk::DiskFile;
use crate::error::DiskError;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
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
    pub(super) change: ListChange,
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) path: PathBuf,
    pub(super) is_synced: AtomicBool,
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
