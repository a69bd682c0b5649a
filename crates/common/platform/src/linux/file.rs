//! Files: the page cache, syncs, allocation and locks.

use super::cachestat;
use crate::descriptors::is_lock_granted;
use rustix::fs::{Advice, FallocateFlags, FlockOperation, OFlags};
use rustix::io::{Errno, ReadWriteFlags, retry_on_intr};
use std::fs::{File, OpenOptions};
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;

/// Size of the largest page cache folio (a contiguous group of pages) with 4 KiB pages.
const MAX_FOLIO_BYTES: u64 = 2 << 20;

/// When `cachestat` is unavailable, a range is checked for being in the page cache by probing one byte at intervals of
/// this many bytes. That is close enough, because the kernel reads ahead and evicts in larger units. One probe takes
/// 0.2 to 0.5 µs.
const CACHE_PROBE_STRIDE_BYTES: usize = 32 * 1024;

/// Makes `dir` and everything below it durable, by syncing its whole file system.
///
/// # Errors
/// Returns any write error of the file system that occurred since `dir` was opened.
pub fn sync_file_system(dir: &File) -> io::Result<()> {
    Ok(rustix::fs::syncfs(dir)?)
}

/// Allocates disk space for the first `bytes` of a file, and extends the file if it is shorter.
///
/// # Errors
/// Fails if the disk is full, or if the file system cannot allocate space in advance.
pub fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    retry_on_intr(|| rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes))?;
    Ok(())
}

/// Locks a file against Apache Kafka and against other nodes, until it is closed. Returns false if it is locked.
///
/// # Errors
/// Fails if the file system does not support locks.
pub fn try_lock(file: &File) -> io::Result<bool> {
    // The two kinds of lock do not see each other. Apache Kafka takes a POSIX lock, but that kind cannot exclude
    // another node in the same process.
    let exclusive = FlockOperation::NonBlockingLockExclusive;
    let locked =
        rustix::fs::flock(file, exclusive).and_then(|()| rustix::fs::fcntl_lock(file, exclusive));

    is_lock_granted(locked)
}

/// Makes reads bypass the page cache (`O_DIRECT`). Returns false if the file system does not support that.
#[must_use]
pub fn try_enable_direct_io(file: &File) -> bool {
    rustix::fs::fcntl_setfl(file, OFlags::DIRECT).is_ok()
}

/// Returns whether a range can be read without blocking on the device, or true if that cannot be determined.
#[inline]
#[must_use]
pub fn is_in_page_cache(file: &File, position: u64, len: usize) -> bool {
    let end = position + len as u64;

    // `cachestat` also counts pages that are still being read from disk, so the last byte is probed too. Pages are read
    // in order, so the earlier bytes need no such check.
    if let Some(is_cached) = cachestat::is_cached(file, position, len) {
        return is_cached && is_cached_at(file, end - 1);
    }

    let mut probes = (position..end).step_by(CACHE_PROBE_STRIDE_BYTES);
    probes.all(|probe| is_cached_at(file, probe)) && is_cached_at(file, end.saturating_sub(1))
}

/// Loads a range into the page cache, and waits until it is there. The range may pass the end of the file.
///
/// The range is sent to `/dev/null`, which waits for its pages without copying them. The kernel treats this as a
/// sequential read and reads ahead in large folios. `POSIX_FADV_WILLNEED` would instead read single pages, at several
/// times the CPU cost.
///
/// # Errors
/// Returns any I/O error.
pub fn read_ahead(file: &File, position: u64, len: usize) -> io::Result<()> {
    let dev_null = OpenOptions::new().write(true).open("/dev/null")?;
    let mut next_position = position;
    let mut remaining = len;

    while remaining > 0 {
        let sent = retry_on_intr(|| {
            rustix::fs::sendfile(&dev_null, file, Some(&mut next_position), remaining)
        })?;
        if sent == 0 {
            break;
        }
        remaining -= sent;
    }

    Ok(())
}

/// Asks the kernel to drop a range from the page cache. Up to 2 MiB before the range may be dropped too.
pub fn evict_from_cache(file: &File, position: u64, len: usize) {
    // Extend the range back to the previous folio boundary. The kernel evicts a folio only if the range covers all of
    // it, so a folio that straddles two consecutive ranges would otherwise never be evicted.
    let extension = position % MAX_FOLIO_BYTES;
    let Some(len) = NonZeroU64::new(extension + len as u64) else {
        return;
    };

    // Ignore errors, because `fadvise` is only a hint. The kernel eventually evicts any pages that stay cached.
    let _advice = rustix::fs::fadvise(file, position - extension, Some(len), Advice::DontNeed);
}

/// Drops a file's clean pages from the page cache. After a failed sync, they can differ from what is on the device.
///
/// # Errors
/// Returns any I/O error.
pub fn drop_cache(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, Advice::DontNeed)?)
}

/// Returns whether the byte at `position` can be read without blocking.
fn is_cached_at(file: &File, position: u64) -> bool {
    let mut byte = [0];
    let mut iovecs = [IoSliceMut::new(&mut byte)];

    // If the probe is unsupported by the file system, is interrupted or fails, report the byte as cached. The actual
    // read will surface any real error.
    !matches!(
        rustix::io::preadv2(file, &mut iovecs, position, ReadWriteFlags::NOWAIT),
        Err(Errno::AGAIN)
    )
}
