//! The single file descriptor of a segment, shared by the log, its readers and the threads that sync it.
//!
//! A removed file keeps its disk space while any process has it open, so this module controls when descriptors are
//! closed:
//!
//! - [`OpenFile::close`] is for a file that stays on disk. It is closed once it has no readers, and reopened on demand.
//! - [`OpenFile::force_close`] is for a file that is being removed. It is closed immediately, and reads in progress
//!   fail.
//!
//! An open file may also hold its newest batches in memory, in a *tail*; see [`TailCache`]. The file on disk can lack
//! the end of the tail. [`OpenFile::file_if_open`] is the only way to the descriptor, and writes those batches first,
//! so no read, write, sync or truncation sees an incomplete file.

mod offset_check;
mod tail;

use super::file::DiskFile;
use crate::error::DiskError;
use crate::partition_dir::PartitionDirPath;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tail::{Tail, TailBatch, TailWrite};
use types::Offset;

pub(crate) use offset_check::{ExpectedEpochs, OffsetCheck, has_wrong_epoch};
pub use tail::TailCache;

/// A shared segment file, which may have been closed.
#[derive(Debug)]
pub struct OpenFile {
    /// Never held during I/O.
    state: Mutex<FileState>,
    /// Held while the tail is written to the file. Taken before `state`.
    tail_writer: Mutex<()>,
    /// Whether the file was accessed since the last call to [`OpenFile::take_accessed_flag`].
    was_accessed: AtomicBool,
    /// The position of the latest read that failed outside the partition's lock, or [`NO_FAILED_READ`].
    failed_read_position: AtomicU64,
    /// The number of truncations since the file was opened. Each one invalidates the readers.
    truncation_count: AtomicU32,
    /// Whether a reader has found a wrong base offset or leader epoch.
    has_misplaced_batch: AtomicBool,
}

const NO_FAILED_READ: u64 = u64::MAX;

#[derive(Debug)]
struct FileState {
    file: Option<Arc<dyn DiskFile>>,
    /// Always `None` once the file is closed. Boxed because few files have one.
    tail: Option<Box<Tail>>,
    /// The error from writing the tail. The write is never retried, so every later use of the file fails.
    write_failure: Option<Box<DiskError>>,
    /// Number of live [`SegmentReader`]s.
    reader_count: usize,
    /// Whether [`OpenFile::close`] was called while readers remained. If so, the file is closed when the last reader is
    /// dropped.
    is_closing: bool,
    /// See [`OpenFile::hold_until_closed`].
    token: Option<Arc<()>>,
}

impl FileState {
    /// Detaches the descriptor, which the caller closes after it has released the lock.
    fn take_file(&mut self) -> Option<Arc<dyn DiskFile>> {
        self.tail = None;
        self.token = None;
        self.file.take()
    }

    /// Returns the unwritten batches, if there are any.
    fn start_tail_write(&mut self) -> Result<Option<TailWrite>, DiskError> {
        if let Some(failure) = &self.write_failure {
            return Err(failure.as_ref().clone());
        }

        let Some(tail) = &self.tail else {
            return Ok(None);
        };
        let file = self.file.as_ref().expect("a tail's file should be open");
        tail.start_write(file).map_err(|error| self.fail(error))
    }

    /// Records the result of [`TailWrite::run`].
    fn finish_tail_write(&mut self, result: io::Result<usize>) -> Result<(), DiskError> {
        // The file has been removed meanwhile, so its contents no longer matter.
        let Some(tail) = &mut self.tail else {
            return Ok(());
        };

        match result {
            Ok(len) => {
                tail.on_written(len);
                Ok(())
            }
            Err(error) => {
                let error = tail.on_write_failed(error);
                Err(self.fail(error))
            }
        }
    }

    /// Gives up the tail's batches. The write-ahead file has those that were acknowledged.
    fn fail(&mut self, error: DiskError) -> DiskError {
        self.tail = None;
        self.write_failure = Some(Box::new(error.clone()));
        error
    }

    /// Returns whether the tail may take new batches. A closing file has written its tail for the last time.
    fn accepts_batches(&self) -> bool {
        self.file.is_some() && !self.is_closing && self.write_failure.is_none()
    }
}

impl OpenFile {
    /// Wraps an open file for sharing.
    #[must_use]
    pub fn new(file: Arc<dyn DiskFile>) -> Arc<OpenFile> {
        let state = FileState {
            file: Some(file),
            tail: None,
            write_failure: None,
            reader_count: 0,
            is_closing: false,
            token: None,
        };
        Arc::new(OpenFile {
            state: Mutex::new(state),
            tail_writer: Mutex::new(()),
            was_accessed: AtomicBool::new(true),
            failed_read_position: AtomicU64::new(NO_FAILED_READ),
            truncation_count: AtomicU32::new(0),
            has_misplaced_batch: AtomicBool::new(false),
        })
    }

    /// Returns the file if it is open, with all of the segment's batches written to it. Hold the returned handle for
    /// only one system call, because it keeps the descriptor open even after [`OpenFile::close`] or
    /// [`OpenFile::force_close`].
    ///
    /// # Errors
    ///
    /// Fails if the tail cannot be written, now or in an earlier attempt.
    pub fn file_if_open(&self) -> Result<Option<Arc<dyn DiskFile>>, DiskError> {
        self.mark_accessed();
        self.write_tail()?;

        Ok(self.lock_state().file.clone())
    }

    fn mark_accessed(&self) {
        if !self.was_accessed.load(Ordering::Relaxed) {
            self.was_accessed.store(true, Ordering::Relaxed);
        }
    }

    /// Returns a new reader, or `None` if the file is closed.
    #[must_use]
    pub fn new_reader(self: &Arc<Self>) -> Option<SegmentReader> {
        let state = self.lock_state();
        state.file.as_ref()?;

        Some(self.add_reader(state))
    }

    /// Returns a new reader and the positions of the batches from base offset `from` up to base offset `end`, or up to
    /// position `size`. Returns `None` unless the tail has all of them.
    pub(crate) fn new_tail_reader(
        self: &Arc<Self>,
        from: Offset,
        end: Option<Offset>,
        size: u64,
    ) -> Option<(SegmentReader, Range<u64>)> {
        let mut state = self.lock_state();
        let positions = state.tail.as_mut()?.locate_read(from, end, size)?;

        Some((self.add_reader(state), positions))
    }

    fn add_reader(self: &Arc<Self>, mut state: MutexGuard<'_, FileState>) -> SegmentReader {
        state.reader_count += 1;
        drop(state);

        self.mark_accessed();
        SegmentReader {
            file: Arc::clone(self),
            truncation_count: self.truncation_count.load(Ordering::Acquire),
            pending_check: None,
        }
    }

    /// Makes the existing readers fail. Call this before a truncation, or a response that is partly sent could continue
    /// with the batches that are appended afterward.
    pub(crate) fn invalidate_readers(&self) {
        self.truncation_count.fetch_add(1, Ordering::AcqRel);
    }

    /// Writes the tail, and closes the file now or when its last reader is dropped. If the tail cannot be written,
    /// every later use of the file fails.
    pub fn close(&self) {
        let mut state = self.lock_state();
        state.is_closing = true;
        // Count as a reader, so that no other reader closes the file before the tail is written.
        state.reader_count += 1;
        drop(state);

        self.write_tail_or_fail_log_dir();
        self.release_reader();
    }

    /// Keeps a clone of `token` for as long as the file is open, so that the token's owner can count such files.
    pub(crate) fn hold_until_closed(&self, token: &Arc<()>) {
        let mut state = self.lock_state();
        if state.file.is_some() {
            state.token = Some(Arc::clone(token));
        }
    }

    fn release_reader(&self) {
        let mut state = self.lock_state();
        state.reader_count -= 1;

        let closed = if state.reader_count == 0 && state.is_closing {
            state.take_file()
        } else {
            None
        };
        drop(state);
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
        let state = self.lock_state();
        state.reader_count > 0 && state.file.is_some()
    }

    /// Gives an open file a tail, if it has none and `cache` can hold a batch of `batch_bytes`. `segment` is the file's
    /// directory and base offset.
    pub(crate) fn create_tail(
        self: &Arc<Self>,
        cache: &Arc<TailCache>,
        segment: (&PartitionDirPath, Offset),
        batch_bytes: usize,
    ) {
        let mut state = self.lock_state();

        if state.tail.is_none() && state.accepts_batches() {
            state.tail = Tail::new(cache, self, segment, batch_bytes).map(Box::new);
        }
    }

    /// Adds whole batches to the tail, at `position`, the end of the segment. Returns false if it cannot hold them. The
    /// tail is then empty, and the caller must write the batches to the file.
    pub(crate) fn push_to_tail(&self, position: u64, parts: &[&[u8]]) -> Result<bool, DiskError> {
        self.mark_accessed();
        if self.try_push(position, parts) {
            return Ok(true);
        }

        // Once its batches are written, the tail can drop them to make room.
        self.write_tail()?;
        if self.try_push(position, parts) {
            return Ok(true);
        }

        self.clear_tail()?;
        Ok(false)
    }

    fn try_push(&self, position: u64, parts: &[&[u8]]) -> bool {
        let mut state = self.lock_state();
        if !state.accepts_batches() {
            return false;
        }

        let tail = state.tail.as_mut();
        tail.is_some_and(|tail| tail.try_push(position, parts))
    }

    /// Writes the batches that only the tail has. Appends to the tail and reads from it do not wait for this.
    pub(crate) fn write_tail(&self) -> Result<(), DiskError> {
        let _writer = self
            .tail_writer
            .lock()
            .unwrap_or_else(PoisonError::into_inner);

        let Some(write) = self.lock_state().start_tail_write()? else {
            return Ok(());
        };

        let result = write.run();
        self.lock_state().finish_tail_write(result)
    }

    /// Works like [`OpenFile::write_tail`], for callers that cannot return an error. After an error, the log directory
    /// has failed: it keeps its write-ahead file, and its next commit or flush reports the error.
    pub(crate) fn write_tail_or_fail_log_dir(&self) {
        let _recorded = self.write_tail();
    }

    /// Returns whether the file lacks batches, because only the tail has them or because writing them has failed.
    pub(crate) fn has_unwritten_batches(&self) -> bool {
        let state = self.lock_state();
        let tail = state.tail.as_ref();

        state.write_failure.is_some() || tail.is_some_and(|tail| tail.unwritten_len() > 0)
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

    /// Passes the segment's bytes from `position` on to `read`. Returns `None` if the tail lacks any of them, or if
    /// there are none.
    pub(crate) fn with_tail_from<T>(
        &self,
        position: u64,
        read: impl FnOnce(&[u8]) -> T,
    ) -> Option<T> {
        let state = self.lock_state();
        let bytes = state.tail.as_ref()?.suffix_from(position)?;

        Some(read(bytes))
    }

    /// Returns the position of the batch whose base offset is `offset`, if the tail has it.
    pub(crate) fn tail_position_of(&self, offset: Offset) -> Option<u64> {
        self.lock_state().tail.as_ref()?.position_of(offset)
    }

    /// Returns the first batch of the tail, if it has any.
    pub(crate) fn tail_start(&self) -> Option<TailBatch> {
        self.lock_state().tail.as_ref()?.first_batch()
    }

    /// Returns a batch of the tail that starts at or shortly before `offset`, if `offset` was written or read
    /// recently.
    pub(crate) fn landmark_before(&self, offset: Offset) -> Option<TailBatch> {
        self.lock_state().tail.as_ref()?.landmark_before(offset)
    }

    /// Writes and empties the tail.
    pub(crate) fn clear_tail(&self) -> Result<(), DiskError> {
        self.write_tail()?;

        if let Some(tail) = &mut self.lock_state().tail {
            tail.clear();
        }
        Ok(())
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
    /// The file's truncation count when the reader was created.
    truncation_count: u32,
    /// The check of the base offsets in the range that this reader was created for, if the log has left it undone.
    /// Boxed because readers that keep up have none.
    pending_check: Option<Box<Mutex<PendingCheck>>>,
}

/// A check that advances as its range is read.
#[derive(Clone, Debug)]
enum PendingCheck {
    Running(OffsetCheck),
    /// A batch is misplaced, or the headers could not be read.
    Failed,
}

impl SegmentReader {
    /// Returns the shared file.
    #[must_use]
    pub fn shared_file(&self) -> &Arc<OpenFile> {
        &self.file
    }

    /// Returns the file, or `None` if the segment was removed or truncated. Hold the returned handle for only one
    /// system call. Call [`SegmentReader::check_offsets`] before sending bytes from it.
    ///
    /// # Errors
    ///
    /// Fails like [`OpenFile::file_if_open`], or if [`SegmentReader::check_offsets`] has failed.
    pub fn file_if_open(&self) -> io::Result<Option<Arc<dyn DiskFile>>> {
        // No batch starts before position 0, so this only repeats an earlier failure.
        self.check_offsets(0)?;
        self.unchecked_file()
    }

    fn unchecked_file(&self) -> io::Result<Option<Arc<dyn DiskFile>>> {
        if self.is_invalidated() {
            return Ok(None);
        }
        self.file.file_if_open().map_err(io::Error::other)
    }

    fn is_invalidated(&self) -> bool {
        self.file.truncation_count.load(Ordering::Acquire) != self.truncation_count
    }

    /// Reads into `buf` at `position`. Returns fewer bytes than requested only at the end of the file.
    ///
    /// # Errors
    ///
    /// Returns any I/O error, or `NotFound` if the segment was removed or truncated. Also fails like
    /// [`SegmentReader::check_offsets`].
    pub fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.check_offsets(position + buf.len() as u64)?;
        self.read_unchecked(buf, position)
    }

    /// Works like [`SegmentReader::read_at`], but does not check base offsets.
    pub(crate) fn read_unchecked(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        if self.file.read_from_tail(buf, position) && !self.is_invalidated() {
            return Ok(buf.len());
        }

        let Some(file) = self.unchecked_file()? else {
            let reason = "the segment was deleted or truncated while it was being read";
            return Err(io::Error::new(io::ErrorKind::NotFound, reason));
        };

        file.read_at(buf, position)
            .inspect_err(|_| self.record_failed_read(position))
    }

    /// Leaves `check` to whoever reads the range, who holds no lock and can wait for the disk.
    pub(crate) fn defer(&mut self, check: OffsetCheck) {
        self.pending_check = Some(Box::new(Mutex::new(PendingCheck::Running(check))));
    }

    /// Returns whether a deferred check has found a wrong base offset or leader epoch in this file.
    pub(crate) fn has_misplaced_batch(&self) -> bool {
        self.file.has_misplaced_batch.load(Ordering::Relaxed)
    }

    /// Checks the base offsets of the batches that start before position `until`, unless the log has done so. Reads
    /// their headers, so load the range into the page cache first.
    ///
    /// # Errors
    ///
    /// Fails if a base offset or leader epoch is wrong, or a header cannot be read. Every later use of this reader then
    /// fails too.
    pub fn check_offsets(&self, until: u64) -> io::Result<()> {
        let Some(pending) = &self.pending_check else {
            return Ok(());
        };
        let mut pending = pending.lock().unwrap_or_else(PoisonError::into_inner);

        if let PendingCheck::Running(mut check) =
            std::mem::replace(&mut *pending, PendingCheck::Failed)
        {
            check.advance(until, |buf, position| self.read_unchecked(buf, position))?;

            if check.misplaced().is_none() {
                *pending = PendingCheck::Running(check);
                return Ok(());
            }
            self.file.has_misplaced_batch.store(true, Ordering::Relaxed);
        }

        let reason =
            "a batch has a wrong base offset or leader epoch, or its header cannot be read";
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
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

        let copy = |pending: &Mutex<PendingCheck>| {
            Mutex::new(
                pending
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .clone(),
            )
        };
        SegmentReader {
            file: Arc::clone(&self.file),
            truncation_count: self.truncation_count,
            pending_check: self.pending_check.as_deref().map(copy).map(Box::new),
        }
    }
}

impl Drop for SegmentReader {
    fn drop(&mut self) {
        self.file.release_reader();
    }
}

/// The handle through which a log uses a segment's file. Dropping it writes the tail, because the file may then be
/// opened again by name, for example by the log's successor.
#[derive(Debug)]
pub(crate) struct OwnedFile(pub(crate) Arc<OpenFile>);

impl Drop for OwnedFile {
    fn drop(&mut self) {
        self.0.write_tail_or_fail_log_dir();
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
