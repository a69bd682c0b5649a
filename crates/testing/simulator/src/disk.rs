//! A disk that fakes syncs, for negative controls. The simulator must detect a node that runs on it.

use partition_log::{Disk, DiskFile, DiskFileWrapper, DiskWrapper, OpenMode};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The way in which the disk fakes syncs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lie {
    /// Files are not synced.
    Sync,
    /// Directories are not synced.
    SyncDir,
    /// A failed file sync is retried.
    Retry,
}

/// A disk that fakes syncs.
#[derive(Debug)]
pub(crate) struct LyingDisk {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) lie: Lie,
}

#[derive(Debug)]
struct LyingFile(Arc<dyn DiskFile>, Lie);

impl DiskFileWrapper for LyingFile {
    fn target(&self) -> &dyn DiskFile {
        self.0.as_ref()
    }
    fn sync_data(&self) -> io::Result<()> {
        match self.1 {
            Lie::Sync => Ok(()),
            Lie::SyncDir => self.0.sync_data(),
            Lie::Retry => self.0.sync_data().or_else(|_| self.0.sync_data()),
        }
    }
}

impl DiskWrapper for LyingDisk {
    fn target(&self) -> &dyn Disk {
        self.disk.as_ref()
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(LyingFile(self.disk.open(path, mode)?, self.lie)))
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if self.lie == Lie::SyncDir { Ok(()) } else { self.disk.sync_dir(path) }
    }
    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        if self.lie == Lie::Sync { Ok(()) } else { self.disk.sync_filesystem(path) }
    }
}
