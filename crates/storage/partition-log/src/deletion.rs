//! Pending deletions: renamed files or directories that are removed after `file.delete.delay.ms`.
//!
//! During the delay, consumers that were reading the files can continue. Afterward, the files are closed and removed
//! even if they are still being read. An open file keeps its disk space, and a slow or paused consumer could hold it
//! open for minutes by not reading the rest of a response.

use crate::disk::{Disk, OpenFile};
use crate::error::DiskError;
use crate::removal::{RemovalReason, log_removal};
use std::path::PathBuf;
use std::sync::Arc;
use types::Offset;

/// The open files that a log no longer uses because they are about to be deleted.
#[derive(Debug, Default)]
pub struct ReleasedFiles(pub(crate) Vec<Arc<OpenFile>>);

/// Renamed files or a renamed directory awaiting removal.
#[derive(Debug)]
pub struct DelayedDeletion {
    /// The renamed files, or the renamed partition directory.
    pub paths: Vec<PathBuf>,
    /// Delay before removal, in milliseconds.
    pub delay_ms: i64,
    is_dir: bool,
    files: ReleasedFiles,
}

impl DelayedDeletion {
    /// Creates a delayed deletion for the segment files at `paths`.
    pub(crate) fn for_files(
        paths: Vec<PathBuf>,
        files: ReleasedFiles,
        delay_ms: i64,
    ) -> DelayedDeletion {
        DelayedDeletion {
            paths,
            delay_ms,
            is_dir: false,
            files,
        }
    }

    /// Creates a delayed deletion for a partition directory and its contents. `files` are the files that its log had
    /// open. Logs the removal.
    #[must_use]
    pub fn for_dir(
        path: PathBuf,
        files: ReleasedFiles,
        delay_ms: i64,
        reason: RemovalReason,
    ) -> DelayedDeletion {
        log_removal(&path, Offset::ZERO, None, reason);

        DelayedDeletion {
            paths: vec![path],
            delay_ms,
            is_dir: true,
            files,
        }
    }

    /// Returns whether any of the files is currently being read.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.files.0.iter().any(|file| file.is_read())
    }

    /// Removes the files, even if they are still being read. Paths that no longer exist are ignored.
    ///
    /// # Errors
    ///
    /// Returns the first disk error. The remaining paths are still removed.
    pub fn remove(&self, disk: &dyn Disk) -> Result<(), DiskError> {
        for file in &self.files.0 {
            file.force_close();
        }

        let mut first_error = None;
        for path in &self.paths {
            let removed = if self.is_dir {
                disk.remove_dir_all(path)
            } else {
                disk.remove_file(path)
            };

            if let Err(error) = removed
                && error.kind() != std::io::ErrorKind::NotFound
            {
                first_error.get_or_insert(DiskError::context("remove", path)(error));
            }
        }

        match first_error {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}
