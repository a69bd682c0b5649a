//! Limits the number of open segments, so that ten thousand partitions do not need ten thousand file descriptors.
//!
//! A log keeps an [`OpenFile`] for each segment and reopens the file by name if it has been closed. Files are evicted
//! in approximately least recently used order by the CLOCK algorithm, so an access takes no shared lock. A file that is
//! being read or synced stays open beyond the limit, so readers must heed [`Disk::reader_descriptors_left`].
//!
//! The limiter holds only weak references. A file is closed when its log is dropped or the file is removed, regardless
//! of recent use.
//!
//! A file with unsynced data can be closed too, because a commit or flush reopens it. Closing a file writes its tail,
//! possibly to a slow disk that the caller does not otherwise use, so such a file is evicted only as a last resort.

mod shortage;

use crate::disk::{
    DirEntry, Disk, DiskFile, DiskLock, DiskWrapper, OpenFile, OpenMode, SegmentReader,
};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// The maximum number of slots that are checked for closed files per opened file, on average. With 16, a file is
/// evicted only if at least 15/16 of the slots held open files at the last check.
const PURGE_CHECKS_PER_OPEN: usize = 16;

/// Locks a mutex. Poisoning is ignored, because the guarded state is always consistent.
fn lock_unpoisoned<T>(lock: &Mutex<T>) -> MutexGuard<'_, T> {
    lock.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug, Default)]
struct ClockEvictionRing {
    files: Vec<Weak<OpenFile>>,
    clock_hand: usize,
    /// The number of files opened since the last call to [`ClockEvictionRing::purge_closed_files`].
    opens_since_purge: usize,
}

impl ClockEvictionRing {
    /// Frees the slots of the files that their logs have closed. Otherwise, files that are open only briefly, as when
    /// logs are loaded or scanned, would fill the ring and evict the files of active logs.
    fn purge_closed_files(&mut self) {
        self.files.rotate_left(self.clock_hand);
        self.files
            .retain(|file| file.upgrade().is_some_and(|file| !file.is_closed()));
        self.clock_hand = 0;
        self.opens_since_purge = 0;
    }

    /// Adds `file` to a ring of at most `files_max` files. Returns the file that it displaces, if the ring is full.
    fn insert(&mut self, file: Weak<OpenFile>, files_max: usize) -> Option<Weak<OpenFile>> {
        self.opens_since_purge += 1;
        let is_purge_due = self.opens_since_purge > files_max / PURGE_CHECKS_PER_OPEN;
        if self.files.len() >= files_max && is_purge_due {
            self.purge_closed_files();
        }

        if self.files.len() < files_max {
            self.files.push(file);
            return None;
        }

        // After one pass, no file has been accessed recently. The next one is then evicted, whatever its state.
        for _ in 0..self.files.len() {
            if self.is_evictable() {
                break;
            }
            self.advance_hand();
        }

        let evicted = std::mem::replace(&mut self.files[self.clock_hand], file);
        self.advance_hand();
        Some(evicted)
    }

    fn advance_hand(&mut self) {
        self.clock_hand = (self.clock_hand + 1) % self.files.len();
    }

    /// Returns whether the file that the CLOCK algorithm is currently examining is already closed, or has not been used
    /// recently and needs no write. Clears the file's "accessed" flag.
    fn is_evictable(&self) -> bool {
        let Some(file) = self.files[self.clock_hand].upgrade() else {
            return true;
        };
        if file.is_closed() {
            return true;
        }

        let was_accessed = file.take_accessed_flag();
        !was_accessed && !file.has_unwritten_batches()
    }
}

/// Descriptors that are held open only to be closed when the process has no others.
#[derive(Debug)]
struct SpareDescriptors {
    path: PathBuf,
    files: Mutex<Vec<Arc<dyn DiskFile>>>,
    report: fn(&io::Error),
}

/// A disk that limits the number of open segments. Segments that are being read or synced may exceed the limit.
/// An operation never fails for lack of file descriptors; it frees one or waits.
#[derive(Debug)]
pub struct FileLimitedDisk {
    disk: Arc<dyn Disk>,
    files_max: usize,
    clock: Mutex<ClockEvictionRing>,
    spares: Option<SpareDescriptors>,
    /// The number of open segments that were closed to stay within `files_max`, since the count was last taken.
    evictions: AtomicU64,
    /// Each evicted segment that readers keep open holds a clone.
    overdraft: Arc<()>,
}

impl FileLimitedDisk {
    /// Returns how many descriptors segments need with a limit of `files_max`, including those that readers keep open.
    #[must_use]
    pub const fn descriptors_for(files_max: usize) -> usize {
        files_max + Self::overdraft_max(files_max)
    }

    const fn overdraft_max(files_max: usize) -> usize {
        files_max.div_ceil(4)
    }

    /// Wraps `disk` with a limit of `files_max` open segments (at least one).
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, files_max: usize) -> Self {
        Self {
            disk,
            files_max: files_max.max(1),
            clock: Mutex::default(),
            spares: None,
            evictions: AtomicU64::new(0),
            overdraft: Arc::default(),
        }
    }

    /// Counts a newly opened segment toward the limit, and closes another one if that is exceeded.
    fn track_file(&self, file: &Arc<OpenFile>) {
        let file = Arc::downgrade(file);
        let evicted = lock_unpoisoned(&self.clock).insert(file, self.files_max);

        // Closing a file can write its tail, so the ring must be unlocked by now.
        let Some(evicted) = evicted.and_then(|evicted| evicted.upgrade()) else {
            return;
        };
        if !evicted.is_closed() {
            self.evictions.fetch_add(1, Ordering::Relaxed);
        }
        evicted.close();
        evicted.hold_until_closed(&self.overdraft);
    }
}

impl DiskWrapper for FileLimitedDisk {
    fn inner_disk(&self) -> &dyn Disk {
        self.disk.as_ref()
    }
    fn open_segment(&self, path: &Path, mode: OpenMode) -> io::Result<SegmentReader> {
        let reader = self.with_descriptor(|| self.disk.open_segment(path, mode))?;
        self.track_file(reader.shared_file());
        Ok(reader)
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.with_descriptor(|| self.disk.open(path, mode))
    }
    fn list_entries(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.with_descriptor(|| self.disk.list_entries(path))
    }
    fn list_names(&self, path: &Path) -> io::Result<Vec<(String, bool)>> {
        self.with_descriptor(|| self.disk.list_names(path))
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.with_descriptor(|| self.disk.remove_dir_all(path))
    }
    fn detach_sent_pages(&self, path: &Path, position: u64) -> io::Result<()> {
        self.with_descriptor(|| self.disk.detach_sent_pages(path, position))
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.with_descriptor(|| self.disk.sync_dir(path))
    }
    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        self.with_descriptor(|| self.disk.sync_filesystem(path))
    }
    fn track_write_errors(&self, path: &Path) -> io::Result<()> {
        self.with_descriptor(|| self.disk.track_write_errors(path))
    }
    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DiskLock>>> {
        self.with_descriptor(|| self.disk.lock(path))
    }
    fn take_segment_evictions(&self) -> u64 {
        self.evictions.swap(0, Ordering::Relaxed)
    }
    fn reader_descriptors_left(&self) -> usize {
        let kept_open = Arc::strong_count(&self.overdraft) - 1;
        Self::overdraft_max(self.files_max).saturating_sub(kept_open)
    }
}

#[cfg(test)]
mod tests;
