//! Keeps the newest batches of a segment in memory. Followers, consumers and the write-ahead file then need no system
//! call to read a batch, and many batches reach the segment in one write.
//!
//! Invariants:
//!
//! - A tail consists of whole batches. Unless it is empty, it ends where its segment ends.
//! - The file lacks at most a suffix of the tail, the *unwritten* batches. Only written batches are dropped.
//! - A tail belongs to an [`OpenFile`], which writes it before it hands out or closes its descriptor.
//! - The tails of a log directory stay within the memory limit of their [`TailCache`].

use super::OpenFile;
use crate::disk::DiskFile;
use crate::error::DiskError;
use crate::partition_dir::PartitionDirPath;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use types::Offset;

/// The most bytes that one tail holds. A reader that is further behind gets many batches for each system call.
const MAX_TAIL_BYTES: usize = 64 << 10;
/// The largest write that is copied to a tail.
const MAX_WRITE_BYTES: usize = MAX_TAIL_BYTES / 2;
/// The initial capacity of a tail in bytes. The capacity doubles from there.
const MIN_TAIL_BYTES: usize = 2 << 10;
/// The memory in bytes that is counted for each listed file: its [`Tail`], and the [`OpenFile`] that the list keeps
/// allocated.
const LISTED_FILE_BYTES: usize = 512;
/// The number of writes whose positions a tail remembers. A reader that keeps up is rarely further behind.
const RECENT_WRITES: usize = 8;
/// The size of a batch's base offset and length, which that length does not include.
const BATCH_PREFIX_BYTES: usize = 12;

/// Limits the memory of a log directory's tails, and writes and expires their batches.
#[derive(Debug)]
pub struct TailCache {
    max_bytes: usize,
    used_bytes: AtomicUsize,
    unwritten_bytes: AtomicUsize,
    /// The log directory's first error. Once it is set, no tail is written, and the write-ahead file is neither reused
    /// nor removed.
    failure: Arc<OnceLock<DiskError>>,
    /// The files that have a tail, or had one when they were closed.
    files: Mutex<Vec<Weak<OpenFile>>>,
}

impl TailCache {
    /// Creates a cache that uses at most `max_bytes` of memory. With 0, all reads and writes go to the files. A failed
    /// write is recorded in `failure`.
    pub(crate) fn new(max_bytes: usize, failure: &Arc<OnceLock<DiskError>>) -> Self {
        Self {
            max_bytes,
            used_bytes: AtomicUsize::new(0),
            unwritten_bytes: AtomicUsize::new(0),
            failure: Arc::clone(failure),
            files: Mutex::default(),
        }
    }

    /// Returns the memory that is in use, in bytes.
    #[cfg(test)]
    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Returns the total size of the batches that their segment files still lack, in bytes.
    #[must_use]
    pub fn unwritten_bytes(&self) -> usize {
        self.unwritten_bytes.load(Ordering::Relaxed)
    }

    /// Writes the unwritten batches to their segments, with one call per segment. Durability does not depend on this.
    /// It lets the batches expire.
    ///
    /// # Errors
    ///
    /// Returns the first disk error, which must not be retried.
    pub fn write_all(&self) -> Result<(), DiskError> {
        let files = self.lock_files().clone();

        for file in files.iter().filter_map(Weak::upgrade) {
            file.write_tail()?;
        }
        Ok(())
    }

    /// Drops the written batches that were already present at the previous call, and frees the tails that this leaves
    /// empty. Does no I/O.
    pub fn expire(&self) {
        let mut files = std::mem::take(&mut *self.lock_files());
        let listed_count = files.len();

        files.retain(|file| file.upgrade().is_some_and(|file| file.expire_tail()));
        self.release((listed_count - files.len()) * LISTED_FILE_BYTES);

        self.lock_files().append(&mut files);
    }

    fn try_claim(&self, bytes: usize) -> bool {
        let claim = |used: usize| (used + bytes <= self.max_bytes).then_some(used + bytes);

        self.used_bytes
            .try_update(Ordering::Relaxed, Ordering::Relaxed, claim)
            .is_ok()
    }

    fn release(&self, bytes: usize) {
        let used = self.used_bytes.fetch_sub(bytes, Ordering::Relaxed);
        assert!(used >= bytes, "released {bytes} of {used} claimed bytes");
    }

    /// Locks the list. Mutex poisoning is ignored, because the list is always consistent.
    fn lock_files(&self) -> MutexGuard<'_, Vec<Weak<OpenFile>>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The place of a batch in a tail.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TailBatch {
    pub(crate) position: u64,
    pub(crate) base_offset: Offset,
}

impl TailBatch {
    /// Stands for no batch, because no search goes that far.
    const NONE: Self = Self {
        position: u64::MAX,
        base_offset: Offset(i64::MAX),
    };
}

/// The unwritten batches of a tail, which can be written without holding the tail's lock.
pub(super) struct TailWrite {
    file: Arc<dyn DiskFile>,
    tail_bytes: Arc<Vec<u8>>,
    /// The length of the prefix of `tail_bytes` that the file already has.
    written_len: usize,
    /// The file position of the first unwritten byte.
    position: u64,
}

impl TailWrite {
    /// Writes the batches, and returns their size in bytes.
    pub(super) fn run(self) -> io::Result<usize> {
        let bytes = &self.tail_bytes[self.written_len..];

        self.file.write_all_at(&[bytes], self.position)?;
        Ok(bytes.len())
    }
}

/// The last batches of a segment.
#[derive(Debug)]
pub(super) struct Tail {
    cache: Arc<TailCache>,
    /// The directory and base offset of the segment, for error messages.
    segment: (PartitionDirPath, Offset),
    /// The file position of the first byte.
    start: u64,
    /// Shared with a write in progress. A change during that write makes a copy, so that it need not wait.
    bytes: Arc<Vec<u8>>,
    /// The length of the suffix of `bytes` that the file lacks.
    unwritten_len: usize,
    /// The capacity of `bytes`, as claimed from `cache`.
    claimed_bytes: usize,
    /// The length of the prefix that the next expiration may drop.
    expiring_bytes: usize,
    /// The first batch of each of the latest writes, and then the start and end of the latest read. Searches start at
    /// these. Some may have been dropped from `bytes`.
    landmarks: [TailBatch; RECENT_WRITES + 2],
    /// The landmark that the next write replaces.
    next_write: usize,
}

impl Tail {
    /// Creates an empty tail for `file`, the segment of `dir` at `base`. Returns `None` if it could not hold a first
    /// write of `len` bytes.
    pub(super) fn new(
        cache: &Arc<TailCache>,
        file: &Arc<OpenFile>,
        (dir, base): (&PartitionDirPath, Offset),
        len: usize,
    ) -> Option<Self> {
        if len > MAX_WRITE_BYTES {
            return None;
        }

        let capacity = capacity_for(len);
        let is_claimed = cache.try_claim(LISTED_FILE_BYTES + capacity);
        if !is_claimed {
            return None;
        }

        cache.lock_files().push(Arc::downgrade(file));

        Some(Self {
            cache: Arc::clone(cache),
            segment: (dir.clone(), base),
            start: 0,
            bytes: Arc::new(Vec::with_capacity(capacity)),
            unwritten_len: 0,
            claimed_bytes: capacity,
            expiring_bytes: 0,
            landmarks: [TailBatch::NONE; _],
            next_write: 0,
        })
    }

    /// Adds whole, unwritten batches at `position`, the end of the segment. Returns false if they do not fit.
    pub(super) fn try_push(&mut self, position: u64, parts: &[&[u8]]) -> bool {
        let len = parts.iter().map(|part| part.len()).sum();

        // The tail holds one contiguous range of the file, so it starts over after a write that has bypassed it.
        let is_contiguous = position == self.start + self.bytes.len() as u64;
        if !is_contiguous {
            assert_eq!(self.unwritten_len, 0, "a write has bypassed the tail");
            self.clear();
            self.start = position;
        }

        if !self.try_reserve(len) {
            return false;
        }

        self.push_unwritten(parts, len);
        true
    }

    /// Appends `parts`, which have `len` bytes in total and for which space is reserved.
    fn push_unwritten(&mut self, parts: &[&[u8]], len: usize) {
        // A reader may still hold the buffer, in which case this copies it.
        let bytes = Arc::make_mut(&mut self.bytes);
        bytes.reserve_exact(self.claimed_bytes - bytes.len());
        for part in parts {
            bytes.extend_from_slice(part);
        }

        self.landmarks[self.next_write] = self
            .batch_at(self.bytes.len() - len)
            .unwrap_or(TailBatch::NONE);
        self.next_write = (self.next_write + 1) % RECENT_WRITES;

        self.unwritten_len += len;
        self.cache.unwritten_bytes.fetch_add(len, Ordering::Relaxed);

        let held = self.bytes.len();
        let claimed = self.claimed_bytes;
        assert!(
            held <= claimed,
            "a tail holds {held} bytes, but has claimed {claimed}"
        );
    }

    /// Returns the size of the batches that the file lacks, in bytes.
    pub(super) fn unwritten_len(&self) -> usize {
        self.unwritten_len
    }

    fn written_len(&self) -> usize {
        self.bytes.len() - self.unwritten_len
    }

    /// Returns the unwritten batches, if there are any. They count as unwritten until [`Tail::on_written`] is called.
    /// Fails if the log directory has failed or was released, because its files must then stay as they are.
    pub(super) fn start_write(
        &self,
        file: &Arc<dyn DiskFile>,
    ) -> Result<Option<TailWrite>, DiskError> {
        if self.unwritten_len == 0 {
            return Ok(None);
        }
        if let Some(failure) = self.cache.failure.get() {
            return Err(failure.clone());
        }

        Ok(Some(TailWrite {
            file: Arc::clone(file),
            tail_bytes: Arc::clone(&self.bytes),
            written_len: self.written_len(),
            position: self.start + self.written_len() as u64,
        }))
    }

    /// Records that the first `len` unwritten bytes are now in the file.
    pub(super) fn on_written(&mut self, len: usize) {
        let unwritten = self.unwritten_len;
        assert!(
            len <= unwritten,
            "wrote {len} of {unwritten} unwritten bytes"
        );

        self.unwritten_len -= len;
        self.cache.unwritten_bytes.fetch_sub(len, Ordering::Relaxed);
    }

    /// Fails the log directory after a failed write, so that the write-ahead file keeps its copy of the batches.
    pub(super) fn on_write_failed(&self, error: io::Error) -> DiskError {
        let (dir, base) = &self.segment;
        let error = DiskError::context("append to", &dir.segment_file_path(*base, "log"))(error);

        self.cache.failure.get_or_init(|| error.clone());
        error
    }

    /// Grows the tail or drops its oldest written batches, so that `len` more bytes fit. Returns false if they cannot.
    fn try_reserve(&mut self, len: usize) -> bool {
        if len > MAX_WRITE_BYTES {
            return false;
        }

        let needed_bytes = self.bytes.len() + len;
        if needed_bytes > self.claimed_bytes {
            self.try_grow(capacity_for(needed_bytes));
        }
        if needed_bytes <= self.claimed_bytes {
            return true;
        }

        let excess_bytes = needed_bytes - self.claimed_bytes;
        if excess_bytes > self.written_len() {
            return false;
        }

        // Drop at least half if possible, so that the rest is not moved again for every batch.
        let boundary = self.batch_boundary_from(excess_bytes.max(self.bytes.len() / 2));
        self.drop_prefix(boundary.min(self.written_len()));
        true
    }

    fn try_grow(&mut self, capacity: usize) {
        if capacity > self.claimed_bytes && self.cache.try_claim(capacity - self.claimed_bytes) {
            self.claimed_bytes = capacity;
        }
    }

    /// Returns the length of a prefix of whole batches that has at least `len` bytes, and no more than a reader that
    /// keeps up has passed.
    fn batch_boundary_from(&self, len: usize) -> usize {
        let landmarks = self
            .landmarks
            .iter()
            .filter_map(|batch| self.index_of(batch.position));
        if let Some(boundary) = landmarks.filter(|index| *index >= len).min() {
            return boundary;
        }

        let mut boundary = 0;
        while boundary < len {
            boundary += self.batch_len_at(boundary);
        }

        let held = self.bytes.len();
        assert!(
            boundary <= held,
            "a batch ends at {boundary} in a tail of {held} bytes"
        );
        boundary
    }

    fn batch_len_at(&self, index: usize) -> usize {
        let prefix = &self.bytes[index..index + BATCH_PREFIX_BYTES];
        let len = prefix
            .last_chunk()
            .expect("a prefix should end with the length");

        BATCH_PREFIX_BYTES + u32::from_be_bytes(*len) as usize
    }

    /// Returns the index of the file position `position`, if the tail has it or ends there.
    fn index_of(&self, position: u64) -> Option<usize> {
        let index = usize::try_from(position.checked_sub(self.start)?).ok()?;

        (index <= self.bytes.len()).then_some(index)
    }

    fn drop_prefix(&mut self, len: usize) {
        if len == 0 {
            return;
        }

        let written = self.written_len();
        assert!(
            len <= written,
            "a tail drops {len} bytes, but has written only {written}"
        );

        Arc::make_mut(&mut self.bytes).drain(..len);
        self.start += len as u64;
        self.expiring_bytes = self.expiring_bytes.saturating_sub(len);
    }

    /// Drops all batches, which must have been written.
    pub(super) fn clear(&mut self) {
        self.drop_prefix(self.bytes.len());

        // After a truncation, other batches get the same positions.
        self.landmarks = [TailBatch::NONE; _];
    }

    /// Drops the written batches that were already present at the previous call. Returns whether any are left.
    pub(super) fn expire(&mut self) -> bool {
        self.drop_prefix(self.expiring_bytes.min(self.written_len()));
        self.expiring_bytes = self.bytes.len();

        // Return the memory of an earlier burst. At the same rate, the tail doubles until the next call.
        let capacity = capacity_for(2 * self.bytes.len());
        if capacity < self.claimed_bytes {
            Arc::make_mut(&mut self.bytes).shrink_to(capacity);
            self.cache.release(self.claimed_bytes - capacity);
            self.claimed_bytes = capacity;
        }

        !self.bytes.is_empty()
    }

    /// Returns the first batch, or `None` if the tail is empty.
    pub(super) fn first_batch(&self) -> Option<TailBatch> {
        self.batch_at(0)
    }

    /// Returns the last landmark that is at or before `offset`, if the tail still has its batch.
    pub(super) fn landmark_before(&self, offset: Offset) -> Option<TailBatch> {
        let landmarks = self
            .landmarks
            .iter()
            .filter(|batch| batch.base_offset <= offset);
        let last = landmarks.max_by_key(|batch| batch.position)?;

        (self.index_of(last.position)? < self.bytes.len()).then_some(*last)
    }

    /// Returns the position of the batch whose base offset is `offset`, if the tail has it.
    pub(super) fn position_of(&self, offset: Offset) -> Option<u64> {
        let mut batch = self
            .landmark_before(offset)
            .or_else(|| self.first_batch())?;

        while batch.base_offset < offset {
            let index = self.index_of(batch.position)?;
            batch = self.batch_at(index + self.batch_len_at(index))?;
        }
        (batch.base_offset == offset).then_some(batch.position)
    }

    /// Returns the positions of the batches from base offset `from` up to base offset `end`, or up to position `size`.
    /// Returns `None` unless the tail has all of them.
    pub(super) fn locate_read(
        &mut self,
        from: Offset,
        end: Option<Offset>,
        size: u64,
    ) -> Option<Range<u64>> {
        let start = self.position_of(from)?;
        self.landmarks[RECENT_WRITES] = TailBatch {
            position: start,
            base_offset: from,
        };

        let Some(base_offset) = end else {
            self.index_of(size)?;
            return Some(start..size);
        };

        let position = self.position_of(base_offset)?;
        self.landmarks[RECENT_WRITES + 1] = TailBatch {
            position,
            base_offset,
        };
        Some(start..position)
    }

    /// Returns the bytes from the file position `position` on, if there are any and the tail has all of them.
    pub(super) fn suffix_from(&self, position: u64) -> Option<&[u8]> {
        Some(&self.bytes[self.index_of(position)?..]).filter(|bytes| !bytes.is_empty())
    }

    /// Returns the batch that starts at `index`, or `None` at the end of the tail.
    fn batch_at(&self, index: usize) -> Option<TailBatch> {
        let base_offset = self.bytes[index..].first_chunk()?;

        Some(TailBatch {
            position: self.start + index as u64,
            base_offset: Offset(i64::from_be_bytes(*base_offset)),
        })
    }

    /// Returns `len` bytes from the file position `position`, if the tail has all of them.
    pub(super) fn get(&self, position: u64, len: usize) -> Option<&[u8]> {
        self.bytes[self.index_of(position)?..].get(..len)
    }
}

impl Drop for Tail {
    fn drop(&mut self) {
        self.cache.release(self.claimed_bytes);
        self.cache
            .unwritten_bytes
            .fetch_sub(self.unwritten_len, Ordering::Relaxed);
    }
}

/// Returns the capacity of a tail that should hold `len` bytes.
fn capacity_for(len: usize) -> usize {
    len.next_power_of_two()
        .clamp(MIN_TAIL_BYTES, MAX_TAIL_BYTES)
}
