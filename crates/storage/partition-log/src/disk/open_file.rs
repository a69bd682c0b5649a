//! The one descriptor of a segment's file, shared by the log, by everyone who reads the segment, and by those who sync
//! it.
//!
//! A file that is removed keeps its disk space as long as a process has it open. So who closes a descriptor, and when,
//! is decided here:
//! - [`OpenFile::close`] is for a file that stays on disk: it is closed once nobody reads it, and opened again when it
//!   is needed.
//! - [`OpenFile::revoke`] is for a file that is removed: it is closed at once, and a read that is under way fails.

use super::DiskFile;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A segment's file, open or closed again.
#[derive(Debug)]
pub struct OpenFile {
    slot: Mutex<Slot>,
    /// Asked for since [`OpenFile::take_use`].
    is_used: AtomicBool,
}

#[derive(Debug)]
struct Slot {
    file: Option<Arc<dyn DiskFile>>,
    /// How many [`SegmentReader`]s there are.
    readers: usize,
    /// The last reader closes the file.
    is_closing: bool,
}

impl OpenFile {
    /// Shares an open file.
    #[must_use]
    pub fn new(file: Arc<dyn DiskFile>) -> Arc<OpenFile> {
        let slot = Slot { file: Some(file), readers: 0, is_closing: false };
        Arc::new(OpenFile { slot: Mutex::new(slot), is_used: AtomicBool::new(true) })
    }

    /// The file, if it is open. It is for one call of the system: as long as the caller has it, it stays open, whatever
    /// happens here.
    #[must_use]
    pub fn get(&self) -> Option<Arc<dyn DiskFile>> {
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
        self.slot().file.clone()
    }

    /// Begins to read the file; `None` when it is closed.
    #[must_use]
    pub fn read(self: &Arc<Self>) -> Option<SegmentReader> {
        let mut slot = self.slot();
        slot.file.as_ref()?;
        slot.readers += 1;
        drop(slot);
        self.is_used.store(true, Ordering::Relaxed);
        Some(SegmentReader { file: Arc::clone(self) })
    }

    /// Closes the file, or lets its last reader close it.
    pub fn close(&self) {
        let mut slot = self.slot();
        slot.is_closing = true;
        let closed = if slot.readers == 0 { slot.file.take() } else { None };
        drop(slot);
        drop(closed);
    }

    /// Closes the file at once: it is about to be removed from the disk. Its readers get an error from now on.
    pub fn revoke(&self) {
        let closed = self.slot().file.take();
        drop(closed);
    }

    /// Whether somebody is reading the file.
    #[must_use]
    pub fn is_read(&self) -> bool {
        let slot = self.slot();
        slot.readers > 0 && slot.file.is_some()
    }

    /// Whether the file is closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.slot().file.is_none()
    }

    /// Whether it was asked for since this was called last.
    pub(crate) fn take_use(&self) -> bool {
        self.is_used.swap(false, Ordering::Relaxed)
    }

    /// A poisoned lock only says that a thread has panicked: what it guards is whole at every moment.
    fn slot(&self) -> MutexGuard<'_, Slot> {
        self.slot.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Somebody who reads a segment, such as a connection that has an answer half sent. The file stays open for it until it
/// is removed.
#[derive(Debug)]
pub struct SegmentReader {
    file: Arc<OpenFile>,
}

impl SegmentReader {
    /// The shared file.
    #[must_use]
    pub fn shared(&self) -> &Arc<OpenFile> {
        &self.file
    }

    /// The file for one call of the system; `None` once it was removed.
    #[must_use]
    pub fn get(&self) -> Option<Arc<dyn DiskFile>> {
        self.file.get()
    }

    /// Reads into `buf` at `position`; fewer bytes only at the end of the file.
    ///
    /// # Errors
    /// Those of the system; an error that says so when the file was removed.
    pub fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        let removed = || io::Error::new(io::ErrorKind::NotFound, "the segment was deleted while it was read");
        self.get().ok_or_else(removed)?.read_at(buf, position)
    }
}

impl Clone for SegmentReader {
    fn clone(&self) -> Self {
        self.file.slot().readers += 1;
        SegmentReader { file: Arc::clone(&self.file) }
    }
}

impl Drop for SegmentReader {
    fn drop(&mut self) {
        let mut slot = self.file.slot();
        slot.readers -= 1;
        let closed = if slot.readers == 0 && slot.is_closing { slot.file.take() } else { None };
        drop(slot);
        drop(closed);
    }
}

#[cfg(test)]
mod tests {
    use super::OpenFile;
    use crate::{Disk, DiskFile, FaultyMemDisk, OpenMode};
    use std::path::Path;
    use std::sync::{Arc, Weak};

    /// A file of four bytes, and what tells whether somebody has it open.
    fn shared() -> (Arc<OpenFile>, Weak<dyn DiskFile>) {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let file = disk.open(Path::new("/d/f"), OpenMode::Write).unwrap();
        file.write_all_at(&[b"0123"], 0).unwrap();
        let descriptor = Arc::downgrade(&file);
        (OpenFile::new(file), descriptor)
    }

    #[test]
    fn a_file_that_is_closed_stays_open_for_its_readers() {
        let (file, descriptor) = shared();
        let reader = file.read().unwrap();
        let another = reader.clone();
        file.close();
        drop(reader);
        let mut bytes = [0; 4];
        assert_eq!((another.read_at(&mut bytes, 0).unwrap(), &bytes), (4, b"0123"));
        assert!(file.is_read() && descriptor.upgrade().is_some());
        drop(another);
        assert!(file.is_closed() && descriptor.upgrade().is_none());
        assert!(file.read().is_none());
    }

    #[test]
    fn a_file_that_is_revoked_is_closed_under_its_readers() {
        let (file, descriptor) = shared();
        let reader = file.read().unwrap();
        file.revoke();
        assert!(descriptor.upgrade().is_none());
        assert_eq!(reader.read_at(&mut [0; 4], 0).unwrap_err().kind(), std::io::ErrorKind::NotFound);
        assert!(!file.is_read());
    }
}
