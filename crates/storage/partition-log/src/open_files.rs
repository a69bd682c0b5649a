//! A bound on how many segments are open at once, so that ten thousand partitions need no ten thousand descriptors.
//!
//! A log keeps an [`OpenFile`] of a segment, which may be closed when the log asks for it again: the file is then
//! opened once more by its name. The bound closes about the file that was not asked for the longest, by a clock over
//! marks of use, so that asking takes no lock that others need. Files that somebody reads or syncs at the moment come
//! on top.
//!
//! The bound only knows the files and owns none: a file is closed with its log, and with its removal, whether it was
//! used lately or not.
//!
//! A file with unsynced bytes may be closed, too. The bytes are the kernel's by then, and the commit opens the file
//! again, as a flush does.

use crate::disk::{Disk, DiskWrapper, OpenFile, OpenMode, SegmentReader};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// A poisoned lock only says that a thread has panicked: what it guards is whole at every moment.
fn hold<T>(lock: &Mutex<T>) -> MutexGuard<'_, T> {
    lock.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug, Default)]
struct Clock {
    files: Vec<Weak<OpenFile>>,
    hand: usize,
}

impl Clock {
    /// Whether the file at the hand may be closed, or is closed already.
    fn is_spare(&self) -> bool {
        self.files[self.hand].upgrade().is_none_or(|file| file.is_closed() || !file.take_use())
    }
}

/// A disk that has at most so many segments open, and those that somebody reads or syncs at the moment.
#[derive(Debug)]
pub struct BoundedDisk {
    disk: Arc<dyn Disk>,
    files_max: usize,
    clock: Mutex<Clock>,
}

impl BoundedDisk {
    /// `disk`, with at most `files_max` segments open, at least one.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, files_max: usize) -> Self {
        Self { disk, files_max: files_max.max(1), clock: Mutex::default() }
    }

    fn admit(&self, file: &Arc<OpenFile>) {
        let file = Arc::downgrade(file);
        let mut clock = hold(&self.clock);
        if clock.files.len() < self.files_max {
            clock.files.push(file);
            return;
        }
        // Once around at most: a mark that the hand has taken is only set again by a log that asks meanwhile.
        for _ in 0..clock.files.len() {
            if clock.is_spare() {
                break;
            }
            clock.hand = (clock.hand + 1) % clock.files.len();
        }
        let at = clock.hand;
        let closed = std::mem::replace(&mut clock.files[at], file);
        clock.hand = (at + 1) % clock.files.len();
        drop(clock);
        if let Some(closed) = closed.upgrade() {
            closed.close();
        }
    }
}

impl DiskWrapper for BoundedDisk {
    fn target(&self) -> &dyn Disk {
        self.disk.as_ref()
    }
    fn open_segment(&self, path: &Path, mode: OpenMode) -> io::Result<SegmentReader> {
        let reader = self.disk.open_segment(path, mode)?;
        self.admit(reader.shared());
        Ok(reader)
    }
}

#[cfg(test)]
mod tests;
