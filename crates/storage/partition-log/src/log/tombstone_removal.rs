//! The tombstone removal offset of a log: the offset below which tombstones and transaction markers may be missing,
//! because compaction removed them from this log or from the log that it was copied from.
//!
//! A replica that ends below this offset cannot continue from this log. It may hold a record whose tombstone or marker
//! it would never receive. The offset is on disk before anything is removed. It decreases only to the log end offset,
//! when the records that it covered are truncated or will never be copied.
//!
//! Kafka has no equivalent, so the offset is stored in a file of its own, which Kafka ignores.

use super::Log;
use super::files::{REMOVAL_OFFSET_FILE, SegmentFileListing};
use crate::checkpoint::{CheckpointBuilder, read_checkpoint_lines};
use crate::disk::Disk;
use crate::error::{DiskError, LogError};
use std::path::Path;
use types::Offset;

impl Log {
    /// Returns the offset below which tombstones and transaction markers may have been removed.
    #[must_use]
    pub fn tombstone_removal_offset(&self) -> Offset {
        self.tombstone_removal_offset
    }

    /// Durably raises the tombstone removal offset to `offset`. Does nothing if it is already that high.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn raise_tombstone_removal_offset(&mut self, offset: Offset) -> Result<(), DiskError> {
        if offset <= self.tombstone_removal_offset {
            return Ok(());
        }
        self.store_tombstone_removal_offset(offset)
    }

    /// Durably lowers the tombstone removal offset to the log end offset, if it is higher. The offsets in between will
    /// hold new records, and a follower that merely lags behind those must not have to start over.
    pub(super) fn limit_tombstone_removal_offset(&mut self) -> Result<(), DiskError> {
        if self.tombstone_removal_offset <= self.log_end {
            return Ok(());
        }
        self.store_tombstone_removal_offset(self.log_end)
    }

    fn store_tombstone_removal_offset(&mut self, offset: Offset) -> Result<(), DiskError> {
        let path = self.partition_dir.join(REMOVAL_OFFSET_FILE);
        self.disk
            .replace_atomically(&path, removal_offset_text(offset).as_bytes())
            .map_err(DiskError::context("write", &path))?;

        self.tombstone_removal_offset = offset;
        Ok(())
    }
}

/// Returns the contents of the file that stores `offset`.
pub(super) fn removal_offset_text(offset: Offset) -> String {
    let mut lines = CheckpointBuilder::new(0);
    lines.add_line(format_args!("{offset}"));
    lines.finish()
}

/// Reads the tombstone removal offset from the partition directory `dir`, whose contents are `files`.
pub(super) fn load_removal_offset(
    disk: &dyn Disk,
    dir: &Path,
    files: &SegmentFileListing,
) -> Result<Offset, LogError> {
    if !files.has_removal_offset {
        return Ok(Offset::ZERO);
    }

    let path = dir.join(REMOVAL_OFFSET_FILE);
    let Some([offset]) = read_checkpoint_lines::<1>(disk, &path)?.pop() else {
        return Ok(Offset::ZERO);
    };

    match offset.parse() {
        Ok(offset) => Ok(Offset(offset)),
        Err(_) => Err(LogError::malformed(path, "the offset is not a number")),
    }
}
