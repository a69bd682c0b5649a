//! Keeps the newest batches of a segment in memory, so that followers, consumers and the write-ahead file do not read
//! them back with a system call each.
//!
//! Invariants:
//!
//! - A tail consists of whole batches. Unless it is empty, it ends where its file ends.
//! - Every byte of a tail has been written to the file. A tail can therefore be dropped at any time.
//! - A tail belongs to an [`OpenFile`], and is dropped when that is closed.
//! - The tails of a log directory stay within the memory limit of their [`TailCache`].

use super::OpenFile;
use record::BatchHeader;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use types::Offset;

/// The most bytes that one tail holds. A reader that is further behind gets many batches for each system call.
const MAX_TAIL_BYTES: usize = 64 << 10;
/// The largest write that is copied to a tail.
const MAX_WRITE_BYTES: usize = MAX_TAIL_BYTES / 2;
/// The initial capacity of a tail in bytes. The capacity doubles from there.
const MIN_TAIL_BYTES: usize = 2 << 10;
/// The memory in bytes that is counted for each listed file. Its entry keeps the [`OpenFile`] allocated.
const LISTED_FILE_BYTES: usize = 256;

/// Limits the memory of a log directory's tails, and expires their batches.
#[derive(Debug)]
pub struct TailCache {
    max_bytes: usize,
    used_bytes: AtomicUsize,
    /// The files that have a tail, or had one when they were closed.
    files: Mutex<Vec<Weak<OpenFile>>>,
}

impl TailCache {
    /// Creates a cache that uses at most `max_bytes` of memory. With 0, all reads go to the files.
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            used_bytes: AtomicUsize::new(0),
            files: Mutex::default(),
        }
    }

    /// Returns the memory that is in use, in bytes.
    #[cfg(test)]
    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Drops the batches that were already present at the previous call, and frees the tails that this leaves empty.
    /// Does no I/O.
    pub fn expire(&self) {
        let mut files = std::mem::take(&mut *self.lock_files());
        let listed_count = files.len();

        files.retain(|file| file.upgrade().is_some_and(|file| file.expire_tail()));
        self.release((listed_count - files.len()) * LISTED_FILE_BYTES);

        self.lock_files().append(&mut files);
    }

    fn try_claim(&self, bytes: usize) -> bool {
        let claim = |used: usize| Some(used + bytes).filter(|total| *total <= self.max_bytes);

        self.used_bytes
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, claim)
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

/// The first batch of a tail.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TailStart {
    pub(crate) position: u64,
    pub(crate) base_offset: Offset,
}

/// A copy of the last batches of a segment file.
#[derive(Debug)]
pub(super) struct Tail {
    cache: Arc<TailCache>,
    /// The file position of the first byte.
    start: u64,
    bytes: Vec<u8>,
    /// The capacity of `bytes`, as claimed from `cache`.
    claimed_bytes: usize,
    /// The length of the prefix that the next expiration drops.
    expiring_bytes: usize,
}

impl Tail {
    /// Creates an empty tail for `file`. Returns `None` if it could not hold a first write of `len` bytes.
    pub(super) fn new(cache: &Arc<TailCache>, file: &Arc<OpenFile>, len: usize) -> Option<Self> {
        let capacity = capacity_for(len);
        if len > MAX_WRITE_BYTES || !cache.try_claim(LISTED_FILE_BYTES + capacity) {
            return None;
        }

        cache.lock_files().push(Arc::downgrade(file));

        Some(Self {
            cache: Arc::clone(cache),
            start: 0,
            bytes: Vec::with_capacity(capacity),
            claimed_bytes: capacity,
            expiring_bytes: 0,
        })
    }

    /// Adds whole batches that have been written to the end of the file, at `position`. If they do not fit, the tail
    /// becomes empty.
    pub(super) fn push(&mut self, position: u64, parts: &[&[u8]]) {
        let len = parts.iter().map(|part| part.len()).sum();

        let is_contiguous = position == self.start + self.bytes.len() as u64;
        if !is_contiguous {
            self.clear();
            self.start = position;
        }

        if !self.try_reserve(len) {
            self.clear();
            return;
        }

        for part in parts {
            self.bytes.extend_from_slice(part);
        }

        let held = self.bytes.len();
        let claimed = self.claimed_bytes;
        assert!(
            held <= claimed,
            "a tail holds {held} bytes, but has claimed {claimed}"
        );
    }

    /// Grows the tail or drops its oldest batches, so that `len` more bytes fit. Returns false if they cannot.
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
        if len > self.claimed_bytes {
            return false;
        }

        // Drop at least half, so that the rest is not moved again for every batch.
        let excess_bytes = needed_bytes - self.claimed_bytes;
        let boundary = self.batch_boundary_from(excess_bytes.max(self.bytes.len() / 2));
        self.drop_prefix(boundary);
        true
    }

    fn try_grow(&mut self, capacity: usize) {
        if capacity > self.claimed_bytes && self.cache.try_claim(capacity - self.claimed_bytes) {
            self.bytes.reserve_exact(capacity - self.bytes.len());
            self.claimed_bytes = capacity;
        }
    }

    /// Returns the length of the shortest prefix of whole batches that has at least `len` bytes.
    fn batch_boundary_from(&self, len: usize) -> usize {
        let mut boundary = 0;
        while boundary < len {
            boundary += self.header_at(boundary).size;
        }

        let held = self.bytes.len();
        assert!(
            boundary <= held,
            "a batch ends at {boundary} in a tail of {held} bytes"
        );
        boundary
    }

    fn header_at(&self, index: usize) -> BatchHeader {
        BatchHeader::parse(&self.bytes[index..]).expect("a tail should hold only valid batches")
    }

    fn drop_prefix(&mut self, len: usize) {
        self.bytes.drain(..len);
        self.start += len as u64;
        self.expiring_bytes = self.expiring_bytes.saturating_sub(len);
    }

    /// Drops all batches.
    pub(super) fn clear(&mut self) {
        self.drop_prefix(self.bytes.len());
    }

    /// Drops the batches that were already present at the previous call. Returns whether any are left.
    pub(super) fn expire(&mut self) -> bool {
        self.drop_prefix(self.expiring_bytes);
        self.expiring_bytes = self.bytes.len();

        // Return the memory of an earlier burst. At the same rate, the tail doubles until the next call.
        let capacity = capacity_for(2 * self.bytes.len());
        if capacity < self.claimed_bytes {
            self.bytes.shrink_to(capacity);
            self.cache.release(self.claimed_bytes - capacity);
            self.claimed_bytes = capacity;
        }

        !self.bytes.is_empty()
    }

    /// Returns the first batch, or `None` if the tail is empty.
    pub(super) fn first_batch(&self) -> Option<TailStart> {
        if self.bytes.is_empty() {
            return None;
        }

        Some(TailStart {
            position: self.start,
            base_offset: self.header_at(0).base_offset,
        })
    }

    /// Returns `len` bytes from the file position `position`, if the tail has all of them.
    pub(super) fn get(&self, position: u64, len: usize) -> Option<&[u8]> {
        let index = usize::try_from(position.checked_sub(self.start)?).ok()?;
        self.bytes.get(index..)?.get(..len)
    }
}

impl Drop for Tail {
    fn drop(&mut self) {
        self.cache.release(self.claimed_bytes);
    }
}

/// Returns the capacity of a tail that should hold `len` bytes.
fn capacity_for(len: usize) -> usize {
    len.next_power_of_two()
        .clamp(MIN_TAIL_BYTES, MAX_TAIL_BYTES)
}
