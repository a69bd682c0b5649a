//! A disk that reports syncs as successful without making the data durable. It is a deliberately injected bug that
//! tests the simulator itself: a run on this disk must report an invariant violation.

use partition_log::{Disk, DiskFile, DiskFileWrapper, DiskWrapper, OpenMode};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The way in which the disk fakes syncs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FakeSyncMode {
    /// Files are not synced.
    Sync,
    /// Directories are not synced.
    SyncDir,
    /// A failed file sync is retried, so it appears to succeed although data was lost.
    Retry,
}

/// A disk that fakes syncs.
#[derive(Debug)]
pub(crate) struct FakeSyncDisk {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) mode: FakeSyncMode,
}

#[derive(Debug)]
struct FakeSyncFile(Arc<dyn DiskFile>, FakeSyncMode);

impl DiskFileWrapper for FakeSyncFile {
    fn inner_file(&self) -> &dyn DiskFile {
        self.0.as_ref()
    }
    fn sync_data(&self) -> io::Result<()> {
        match self.1 {
            FakeSyncMode::Sync => Ok(()),
            FakeSyncMode::SyncDir => self.0.sync_data(),
            FakeSyncMode::Retry => self.0.sync_data().or_else(|_| self.0.sync_data()),
        }
    }
}

impl DiskWrapper for FakeSyncDisk {
    fn inner_disk(&self) -> &dyn Disk {
        self.disk.as_ref()
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(FakeSyncFile(
            self.disk.open(path, mode)?,
            self.mode,
        )))
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if self.mode == FakeSyncMode::SyncDir {
            Ok(())
        } else {
            self.disk.sync_dir(path)
        }
    }
    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        if self.mode == FakeSyncMode::Sync {
            Ok(())
        } else {
            self.disk.sync_filesystem(path)
        }
    }
}
