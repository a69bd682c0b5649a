//! The single file descriptor of a segment, shared by the log, its readers and the threads that sync it.
//!
//! A removed file keeps its disk space while any process has it open, so this module controls when descriptors are
//! closed:
//!
//! - [`OpenFile::close`] is for a file that stays on disk. It is closed once it has no readers, and reopened on demand.
//! - [`OpenFile::force_close`] is for a file that is being removed. It is closed immediately, and reads in progress
//!   fail.
//!
//! An open file may also have a copy of its newest batches in memory; see [`TailCache`].

mod tail;

use super::DiskFile;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tail::{Tail, TailStart};

pub use tail::TailCache;

/// A shared segment file, which may have been closed.
#[derive(Debug)]
pub struct OpenFile {
    state: Mutex<FileState>,
    /// Whether the file was accessed since the last call to [`OpenFile::take_accessed_flag`].
    was_accessed: AtomicBool,
    /// The position of the latest read that failed outside the partition's lock, or [`NO_FAILED_READ`].
    failed_read_position: AtomicU64,
}

const NO_FAILED_READ: u64 = u64::MAX;

#[derive(Debug)]
struct FileState {
    file: Option<Arc<dyn DiskFile>>,
    /// Always `None` once the file is closed. Boxed because few files have one.
    tail: Option<Box<Tail>>,
    /// Number of live [`SegmentReader`]s.
    reader_count: usize,
    /// Whether [`OpenFile::close`] was called while readers remained. If so, the file is closed when the last reader is
    /// dropped.
    is_closing: bool,
}

impl FileState {
    /// Detaches the descriptor, which the caller closes after it has released the lock.
    fn take_file(&mut self) -> Option<Arc<dyn DiskFile>> {
        self.tail = None;
        self.file.take()
    }
}

impl OpenFile {
    /// Wraps an open file for sharing.
    #[must_use]
    pub fn new(file: Arc<dyn DiskFile>) -> Arc<OpenFile> {
        let slot = FileState {
            file: Some(file),
            tail: None,
            reader_count: 0,
            is_closing: false,
        };
        Arc::new(OpenFile {
            state: Mutex::new(slot),
            was_accessed: AtomicBool::new(true),
            failed_read_position: AtomicU64::new(NO_FAILED_READ),
        })
    }

    /// Returns the file if it is open. Hold the returned handle for only one system call, because it keeps the
    /// descriptor open even after [`OpenFile::close`] or [`OpenFile::force_close`].
    #[must_use]
    pub fn file_if_open(&self) -> Option<Arc<dyn DiskFile>> {
        if !self.was_accessed.load(Ordering::Relaxed) {
            self.was_accessed.store(true, Ordering::Relaxed);
        }
        self.lock_state().file.clone()
    }

    /// Returns a new reader, or `None` if the file is closed.
    #[must_use]
    pub fn new_reader(self: &Arc<Self>) -> Option<SegmentReader> {
        let mut slot = self.lock_state();
        slot.file.as_ref()?;
        slot.reader_count += 1;
        drop(slot);
        self.was_accessed.store(true, Ordering::Relaxed);
        Some(SegmentReader {
            file: Arc::clone(self),
        })
    }

    /// Closes the file now, or when its last reader is dropped.
    pub fn close(&self) {
        let mut slot = self.lock_state();
        slot.is_closing = true;
        let closed = if slot.reader_count == 0 {
            slot.take_file()
        } else {
            None
        };
        drop(slot);
        drop(closed);
    }

    /// Closes the file immediately, because it is about to be removed from disk. Existing readers get errors from now
    /// on.
    pub fn force_close(&self) {
        let closed = self.lock_state().take_file();
        drop(closed);
    }

    /// Returns whether the file is open and has readers.
    #[must_use]
    pub fn is_read(&self) -> bool {
        let slot = self.lock_state();
        slot.reader_count > 0 && slot.file.is_some()
    }

    /// Gives an open file a tail, if it has none and `cache` can hold a batch of `batch_bytes`.
    pub(crate) fn create_tail(self: &Arc<Self>, cache: &Arc<TailCache>, batch_bytes: usize) {
        let mut state = self.lock_state();

        if state.tail.is_none() && state.file.is_some() {
            state.tail = Tail::new(cache, self, batch_bytes).map(Box::new);
        }
    }

    /// Copies whole batches to the tail, if there is one. They have just been written to the file at `position`.
    pub(crate) fn push_to_tail(&self, position: u64, parts: &[&[u8]]) {
        if let Some(tail) = &mut self.lock_state().tail {
            tail.push(position, parts);
        }
    }

    /// Fills `buf` with the bytes at `position`, without a system call. Returns false if the tail lacks any of them.
    pub(crate) fn read_from_tail(&self, buf: &mut [u8], position: u64) -> bool {
        let state = self.lock_state();
        let tail = state.tail.as_ref();
        let Some(bytes) = tail.and_then(|tail| tail.get(position, buf.len())) else {
            return false;
        };

        buf.copy_from_slice(bytes);
        true
    }

    /// Returns the first batch of the tail, if it has any.
    pub(crate) fn tail_start(&self) -> Option<TailStart> {
        self.lock_state().tail.as_ref()?.first_batch()
    }

    /// Empties the tail.
    pub(crate) fn clear_tail(&self) {
        if let Some(tail) = &mut self.lock_state().tail {
            tail.clear();
        }
    }

    /// Drops the tail's old batches, and frees the tail if none are left. Returns whether the file still has a tail.
    fn expire_tail(&self) -> bool {
        let mut state = self.lock_state();
        let has_batches = state.tail.as_mut().is_some_and(|tail| tail.expire());

        if !has_batches {
            state.tail = None;
        }
        has_batches
    }

    /// Returns whether the file is closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.lock_state().file.is_none()
    }

    /// Returns whether the file was accessed since the previous call.
    pub(crate) fn take_accessed_flag(&self) -> bool {
        self.was_accessed.swap(false, Ordering::Relaxed)
    }

    /// Locks the file's state. Mutex poisoning is ignored, because the state is always consistent.
    fn lock_state(&self) -> MutexGuard<'_, FileState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A handle for reading a segment, held for example by a connection that has sent part of a response. The handle keeps
/// the file open unless the segment is removed.
#[derive(Debug)]
pub struct SegmentReader {
    file: Arc<OpenFile>,
}

impl SegmentReader {
    /// Returns the shared file.
    #[must_use]
    pub fn shared_file(&self) -> &Arc<OpenFile> {
        &self.file
    }

    /// Returns the file, or `None` if the segment was removed. Hold the returned handle for only one system call.
    #[must_use]
    pub fn file_if_open(&self) -> Option<Arc<dyn DiskFile>> {
        self.file.file_if_open()
    }

    /// Reads into `buf` at `position`. Returns fewer bytes than requested only at the end of the file.
    ///
    /// # Errors
    ///
    /// Returns any I/O error, or `NotFound` if the segment was removed.
    pub fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        if self.file.read_from_tail(buf, position) {
            return Ok(buf.len());
        }

        let removed = || {
            io::Error::new(
                io::ErrorKind::NotFound,
                "the segment was deleted while it was being read",
            )
        };
        self.file_if_open()
            .ok_or_else(removed)?
            .read_at(buf, position)
            .inspect_err(|_| self.record_failed_read(position))
    }

    /// Remembers that a read from `position` has failed. A connection that sends the file does not know the partition,
    /// so the partition finds out when the client fetches the same records again.
    pub fn record_failed_read(&self, position: u64) {
        self.file
            .failed_read_position
            .store(position, Ordering::Relaxed);
    }

    /// Returns whether a read that started within `positions` has failed, and forgets that failure.
    #[must_use]
    pub fn take_failed_read(&self, positions: Range<u64>) -> bool {
        let failed = &self.file.failed_read_position;
        let has_failed = positions.contains(&failed.load(Ordering::Relaxed));
        if has_failed {
            failed.store(NO_FAILED_READ, Ordering::Relaxed);
        }
        has_failed
    }
}

impl Clone for SegmentReader {
    fn clone(&self) -> Self {
        self.file.lock_state().reader_count += 1;
        SegmentReader {
            file: Arc::clone(&self.file),
        }
    }
}

impl Drop for SegmentReader {
    fn drop(&mut self) {
        let mut slot = self.file.lock_state();
        slot.reader_count -= 1;
        let closed = if slot.reader_count == 0 && slot.is_closing {
            slot.take_file()
        } else {
            None
        };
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

    /// Returns a four-byte file and a weak reference that shows whether it is still open.
    fn create_open_file() -> (Arc<OpenFile>, Weak<dyn DiskFile>) {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let file = disk.open(Path::new("/d/f"), OpenMode::Write).unwrap();
        file.write_all_at(&[b"0123"], 0).unwrap();
        let descriptor = Arc::downgrade(&file);
        (OpenFile::new(file), descriptor)
    }

    #[test]
    fn close_is_deferred_until_last_reader_is_dropped() {
        let (file, descriptor) = create_open_file();
        let reader = file.new_reader().unwrap();
        let another = reader.clone();
        file.close();
        drop(reader);
        let mut bytes = [0; 4];
        assert_eq!(
            (another.read_at(&mut bytes, 0).unwrap(), &bytes),
            (4, b"0123")
        );
        assert!(file.is_read() && descriptor.upgrade().is_some());
        drop(another);
        assert!(file.is_closed() && descriptor.upgrade().is_none());
        assert!(file.new_reader().is_none());
    }

    #[test]
    fn force_closed_file_is_closed_despite_readers() {
        let (file, descriptor) = create_open_file();
        let reader = file.new_reader().unwrap();
        file.force_close();
        assert!(descriptor.upgrade().is_none());
        assert_eq!(
            reader.read_at(&mut [0; 4], 0).unwrap_err().kind(),
            std::io::ErrorKind::NotFound
        );
        assert!(!file.is_read());
    }
}
