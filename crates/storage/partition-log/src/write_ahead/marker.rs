//! The marker that keeps Apache Kafka from starting on a log directory whose write-ahead file has not been replayed.
//!
//! Kafka ignores the file, so it would recover the segments without their newest acknowledged records. However, it
//! refuses a log directory with a subdirectory that is not named like a partition, and prints that name.
//!
//! Invariant: the marker is durable before the file's first block is written, and is removed only after the file is
//! durably gone. A marker without the file therefore means nothing. The first release ignores the marker, and so
//! leaves one.

use crate::disk::Disk;
use crate::error::DiskError;
use std::path::Path;

/// Name of the empty subdirectory that a log directory has while it has a write-ahead file.
pub const WAL_MARKER_DIR: &str = "run-thalweg-storage-replay-wal-before-kafka";

/// Durably creates the marker in the log directory `root`.
pub(super) fn create_marker(disk: &dyn Disk, root: &Path) -> Result<(), DiskError> {
    let marker = root.join(WAL_MARKER_DIR);
    disk.create_dir(&marker)
        .map_err(DiskError::context("create", &marker))?;

    for dir in [marker.as_path(), root] {
        disk.sync_dir(dir)
            .map_err(DiskError::context("sync", dir))?;
    }
    Ok(())
}

/// Durably removes the marker, if there is one, from the log directory `root`, which must have no write-ahead file.
pub(crate) fn remove_marker(disk: &dyn Disk, root: &Path) -> Result<(), DiskError> {
    let marker = root.join(WAL_MARKER_DIR);

    match disk.remove_dir_all(&marker) {
        Ok(()) => disk
            .sync_dir(root)
            .map_err(DiskError::context("sync", root)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(DiskError::context("remove", &marker)(error)),
    }
}
