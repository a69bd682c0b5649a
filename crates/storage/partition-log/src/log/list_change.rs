//! What a removal of segments must first make durable. See `unlisting`.

use crate::bulk_sync::sync_dir_if_exists;
use crate::commit::sync_file_if_exists;
use crate::disk::{Disk, DiskFile};
use crate::epochs::LeaderEpochs;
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

/// New contents for a file, which the removal renames into place before it touches a segment.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StagedFile {
    LeaderEpochs(LeaderEpochs),
    TombstoneRemovalOffset(Offset),
}

/// A change that has been written to the segment list. It lasts until the removal, or until this value is dropped.
#[derive(Debug)]
pub struct Unlisting {
    pub(super) change: ListChange,
    pub(super) staged: Option<StagedFile>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) list: Arc<dyn DiskFile>,
    pub(super) list_path: PathBuf,
    /// The other files that must be durable before the removal.
    pub(super) files: Vec<PathBuf>,
    pub(super) is_synced: AtomicBool,
}

impl Unlisting {
    /// Makes the change durable. Call this without holding the lock of the log.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, other than a lack of space. The removal handles that.
    pub fn sync(&self) -> Result<(), DiskError> {
        for path in &self.files {
            sync_file_if_exists(self.disk.as_ref(), path)?;
        }
        let synced = self.list.sync_data();

        match synced.map_err(DiskError::context("sync", &self.list_path)) {
            Ok(()) => self.is_synced.store(true, Ordering::Release),
            Err(error) if error.is_resource_shortage() => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Makes the renames of [`crate::Log::swap_in_cleaned`] durable. Call this without holding the lock of the log.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn sync_names(&self) -> Result<(), DiskError> {
        sync_dir_if_exists(self.disk.as_ref(), &self.dir).map(drop)
    }
}
