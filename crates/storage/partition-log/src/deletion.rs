//! A deletion that is not carried out yet: files or a folder, renamed, that are removed after a while
//! (`file.delete.delay.ms`).
//!
//! Until then consumers that were reading them read on. The removal takes the files away from them: a file that
//! somebody has open keeps its disk space, and a consumer that is slow or paused may have an answer half read for
//! minutes.

use crate::disk::{Disk, OpenFile};
use crate::error::DiskError;
use std::path::PathBuf;
use std::sync::Arc;

/// Files that a log gives up, because they are to be removed.
#[derive(Debug, Default)]
pub struct GivenUp(pub(crate) Vec<Arc<OpenFile>>);

/// Something that was renamed and is to be removed.
#[derive(Debug)]
pub struct Deletion {
    /// The renamed files, or the renamed folder of a partition.
    pub paths: Vec<PathBuf>,
    /// How long to keep them, in milliseconds.
    pub delay_ms: i64,
    is_folder: bool,
    files: GivenUp,
}

impl Deletion {
    /// Segments' files.
    pub(crate) fn of_files(paths: Vec<PathBuf>, files: GivenUp, delay_ms: i64) -> Deletion {
        Deletion { paths, delay_ms, is_folder: false, files }
    }

    /// A partition's folder with all that is in it. `files` are those that its log had open.
    #[must_use]
    pub fn of_folder(path: PathBuf, files: GivenUp, delay_ms: i64) -> Deletion {
        Deletion { paths: vec![path], delay_ms, is_folder: true, files }
    }

    /// Whether somebody is in the middle of reading it.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.files.0.iter().any(|file| file.is_read())
    }

    /// Removes it, also from under those who read it. A path that is gone already is fine.
    ///
    /// # Errors
    /// The first disk error; the rest is removed nevertheless.
    pub fn remove(&self, disk: &dyn Disk) -> Result<(), DiskError> {
        self.files.0.iter().for_each(|file| file.revoke());
        let mut failed = None;
        for path in &self.paths {
            let removed = if self.is_folder { disk.remove_dir_all(path) } else { disk.remove_file(path) };
            match removed {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    failed.get_or_insert(DiskError::on("remove", path)(error));
                }
                _ => {}
            }
        }
        failed.map_or(Ok(()), Err)
    }
}
