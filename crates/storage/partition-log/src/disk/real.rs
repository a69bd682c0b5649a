//! The disk implementation backed by the operating system's file system.

mod cachestat;
mod capacity;
mod emergency_space;
mod removal;
mod write_back;

pub use capacity::is_same_file_system;

use super::{DirEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode, io_slices};
use rustix::fs::Advice;
use rustix::io::ReadWriteFlags;
use rustix::process::{Resource, Rlimit};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;
use types::Timestamp;

/// Target size in bytes of one write system call. Larger writes are barely faster, and they make the page cache
/// allocate large folios (contiguous groups of pages). A virtual machine must often request the memory for a large
/// folio from its host first, which makes the write cost ten times as much CPU.
const WRITE_SLICE_BYTES: usize = 256 * 1024;
/// Size of the largest page cache folio on Linux with 4 KiB pages.
const MAX_FOLIO_BYTES: u64 = 2 << 20;

/// When `cachestat` is unavailable, a range is checked for being in the page cache by probing one byte at intervals of
/// this many bytes. That is close enough, because the kernel reads ahead and evicts in larger units. One probe takes
/// 0.2 to 0.5 µs.
const CACHE_PROBE_STRIDE_BYTES: usize = 32 * 1024;

/// Maximum number of open segment files, however high the file descriptor limit is. Each open file costs the kernel a
/// few hundred bytes.
const SEGMENTS_OPEN_MAX: u64 = 16_384;
/// Lower bound on the number of segment files that may be open at once, so that a node keeps working even with a very
/// low file descriptor limit.
const SEGMENTS_OPEN_MIN: u64 = 16;

/// Raises the process's file descriptor limit to the hard limit, and returns how many descriptors segments may use.
/// This is a quarter of the limit. Connections need the larger share, because a segment can be closed and reopened.
#[must_use]
pub fn segments_open_max() -> usize {
    let limit = rustix::process::getrlimit(Resource::Nofile);
    let granted = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };

    // If raising the limit fails, keep the current one.
    let current = match rustix::process::setrlimit(Resource::Nofile, granted) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    };

    let share = current.map_or(SEGMENTS_OPEN_MAX, |limit| limit / 4);
    usize::try_from(share.clamp(SEGMENTS_OPEN_MIN, SEGMENTS_OPEN_MAX)).unwrap_or(usize::MAX)
}

/// The operating system's file system.
#[derive(Debug, Default)]
pub struct RealDisk {
    /// An open descriptor for each directory passed to [`Disk::track_write_errors`]. The descriptor is opened before
    /// the first write and is used to sync the directory's file system, so that no write error is missed.
    sync_fd_by_dir: Mutex<BTreeMap<PathBuf, Arc<File>>>,
    skips_syncs: bool,
}

impl RealDisk {
    /// Creates a disk that tracks no directories for write errors yet.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            sync_fd_by_dir: Mutex::new(BTreeMap::new()),
            skips_syncs: false,
        }
    }

    /// Creates a disk whose syncs do nothing, for data that is deleted when the process that owns it exits. Such data
    /// survives a killed process, but not a power loss.
    #[must_use]
    pub const fn without_syncs() -> Self {
        Self {
            sync_fd_by_dir: Mutex::new(BTreeMap::new()),
            skips_syncs: true,
        }
    }

    fn fd_for_sync(&self, path: &Path) -> io::Result<Arc<File>> {
        // Ignore poisoning: the map is always consistent.
        let watched = self
            .sync_fd_by_dir
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        match watched.get(path) {
            Some(file) => Ok(Arc::clone(file)),
            None => Ok(Arc::new(File::open(path)?)),
        }
    }
}

#[derive(Debug)]
struct RealFile {
    file: File,
    skips_syncs: bool,
}

#[derive(Debug)]
struct RealLock {
    /// The lock is held while this file is open.
    _file: File,
}

impl DiskLock for RealLock {}

impl DiskFile for RealFile {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        let mut read_len = 0;

        while read_len < buf.len() {
            match self
                .file
                .read_at(&mut buf[read_len..], position + read_len as u64)
            {
                Ok(0) => break,
                Ok(len) => read_len += len,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }

        Ok(read_len)
    }

    fn write_all_at(&self, bufs: &[&[u8]], position: u64) -> io::Result<()> {
        let total_len: usize = bufs.iter().map(|buf| buf.len()).sum();
        let mut written = 0;

        while written < total_len {
            let write_position = position + written as u64;
            let write_len = next_write_len(write_position, total_len - written);
            let (slices, count) = io_slices(bufs, written, write_len);

            match rustix::io::pwritev(&self.file, &slices[..count], write_position) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(len) => written += len,
                Err(rustix::io::Errno::INTR) => {}
                Err(error @ (rustix::io::Errno::NOSPC | rustix::io::Errno::DQUOT)) => {
                    let has_released_space = emergency_space::release_for_file(&self.file);
                    if !has_released_space {
                        return Err(error.into());
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }

        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.skips_syncs {
            Ok(())
        } else {
            self.file.sync_data()
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn drop_cache(&self) -> io::Result<()> {
        rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed)
            .map_err(io::Error::from)
    }

    /// Checks whether the range is in the page cache, using `cachestat` if available. `cachestat` also counts pages
    /// that are still being read from disk, so this method also checks that the last byte can be read without blocking.
    /// Pages are read in order, so the earlier bytes need no such check.
    fn is_in_page_cache(&self, position: u64, len: usize) -> bool {
        let end = position + len as u64;
        if let Some(is_cached) = cachestat::is_cached(&self.file, position, len) {
            return is_cached && self.is_cached_at(end - 1);
        }

        let mut probes = (position..end).step_by(CACHE_PROBE_STRIDE_BYTES);
        probes.all(|probe| self.is_cached_at(probe)) && self.is_cached_at(end.saturating_sub(1))
    }

    /// Loads the range by sending it to `/dev/null`, which waits for its pages without copying them. The kernel treats
    /// this as a sequential read and reads ahead in large folios. `POSIX_FADV_WILLNEED` would instead read single
    /// pages, at several times the CPU cost.
    fn read_ahead(&self, position: u64, len: usize) -> io::Result<()> {
        let dev_null = OpenOptions::new().write(true).open("/dev/null")?;
        let mut next_position = position;
        let mut remaining = len;

        while remaining > 0 {
            let sent = rustix::io::retry_on_intr(|| {
                rustix::fs::sendfile(&dev_null, &self.file, Some(&mut next_position), remaining)
            })?;
            if sent == 0 {
                break;
            }
            remaining -= sent;
        }

        Ok(())
    }

    fn write_back(&self, position: u64, len: u64) -> io::Result<()> {
        write_back::write_back(&self.file, position, len, write_back::WRITE_AND_WAIT_FLAGS)
    }

    fn start_write_back(&self, position: u64, len: u64) -> io::Result<()> {
        write_back::write_back(&self.file, position, len, write_back::START_WRITE_FLAGS)
    }

    fn evict_from_cache(&self, position: u64, len: usize) {
        // Extend the range back to the previous folio boundary (a folio is a contiguous group of pages). The kernel
        // evicts a folio only if the range covers all of it, so a folio that straddles two consecutive ranges would
        // otherwise never be evicted.
        let extension = position % MAX_FOLIO_BYTES;
        let Some(len) = NonZeroU64::new(extension + len as u64) else {
            return;
        };

        // Ignore errors, because `fadvise` is only a hint. The kernel eventually evicts any pages that stay cached.
        let _advice = rustix::fs::fadvise(
            &self.file,
            position - extension,
            Some(len),
            Advice::DontNeed,
        );
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        Some(self.file.as_fd())
    }
}

/// Returns how many of the `left` remaining bytes to write at `position` in one system call. Each write ends at a file
/// position that is a multiple of [`WRITE_SLICE_BYTES`], so that the page cache can store it in one folio. If the first
/// or last piece would be short, it is merged with its neighbor.
fn next_write_len(position: u64, left: usize) -> usize {
    let position_in_slice = usize::try_from(position % WRITE_SLICE_BYTES as u64)
        .expect("the remainder should be less than WRITE_SLICE_BYTES");
    let min_piece_len = WRITE_SLICE_BYTES / 2;

    let slice_end = (position_in_slice + min_piece_len).next_multiple_of(WRITE_SLICE_BYTES);
    let len = slice_end - position_in_slice;

    let is_rest_short = left < len.max(WRITE_SLICE_BYTES) + min_piece_len;
    if is_rest_short { left } else { len }
}

impl RealFile {
    /// Returns whether the byte at `position` can be read without blocking.
    fn is_cached_at(&self, position: u64) -> bool {
        let mut byte = [0];
        let mut iovecs = [IoSliceMut::new(&mut byte)];
        // If the probe is unsupported by the file system, is interrupted or fails, report the byte as cached. The
        // actual read will surface any real error.
        !matches!(
            rustix::io::preadv2(&self.file, &mut iovecs, position, ReadWriteFlags::NOWAIT),
            Err(rustix::io::Errno::AGAIN)
        )
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => {}
            OpenMode::Existing => {
                options.write(true);
            }
            OpenMode::Write => {
                options.write(true).create(true);
            }
            OpenMode::Truncate => {
                options.write(true).create(true).truncate(true);
            }
        }

        let file = emergency_space::retry_if_full(path, || options.open(path))?;
        Ok(Arc::new(RealFile {
            file,
            skips_syncs: self.skips_syncs,
        }))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        emergency_space::retry_if_full(path, || std::fs::create_dir_all(path))
    }

    fn list_entries(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();

        for entry in std::fs::read_dir(path)? {
            let entry = entry?;
            // Kafka's file names are ASCII, so skip names that are not valid UTF-8.
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };

            match entry.metadata() {
                Ok(meta) => entries.push(DirEntry {
                    name,
                    is_dir: meta.is_dir(),
                    len: meta.len(),
                }),
                // The entry was removed after the directory was read.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }

        entries.sort();
        Ok(entries)
    }

    fn list_names(&self, path: &Path) -> io::Result<Vec<(String, bool)>> {
        let mut names = Vec::new();

        for entry in std::fs::read_dir(path)? {
            let entry = entry?;
            let is_dir = match entry.file_type() {
                Ok(kind) => kind.is_dir(),
                // The entry was removed after the directory was read.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };

            // Kafka's file names are ASCII, so skip names that are not valid UTF-8.
            if let Ok(name) = entry.file_name().into_string() {
                names.push((name, is_dir));
            }
        }

        names.sort();
        Ok(names)
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        Ok(std::fs::metadata(path)?.len())
    }

    fn modified_time(&self, path: &Path) -> io::Result<Timestamp> {
        let modified = std::fs::metadata(path)?.modified()?;
        let since = modified
            .duration_since(SystemTime::UNIX_EPOCH)
            .map_err(io::Error::other)?;
        Ok(Timestamp(
            i64::try_from(since.as_millis()).unwrap_or(i64::MAX),
        ))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        emergency_space::retry_if_full(to, || std::fs::rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        removal::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        removal::remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if self.skips_syncs {
            Ok(())
        } else {
            File::open(path)?.sync_all()
        }
    }

    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        if self.skips_syncs {
            Ok(())
        } else {
            Ok(rustix::fs::syncfs(self.fd_for_sync(path)?)?)
        }
    }

    fn track_write_errors(&self, path: &Path) -> io::Result<()> {
        let file = Arc::new(File::open(path)?);
        self.sync_fd_by_dir
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(path.to_owned(), file);
        Ok(())
    }

    fn disk_space(&self, path: &Path) -> io::Result<DiskSpace> {
        capacity::measure(path)
    }

    fn set_aside_space(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        emergency_space::set_aside(dir, bytes)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DiskLock>>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;

        // The two kinds of lock do not see each other. Apache Kafka takes a POSIX lock, but that kind cannot exclude
        // another node in the same process.
        let exclusive = rustix::fs::FlockOperation::NonBlockingLockExclusive;
        let locked = rustix::fs::flock(&file, exclusive)
            .and_then(|()| rustix::fs::fcntl_lock(&file, exclusive));

        match locked {
            Ok(()) => Ok(Some(Box::new(RealLock { _file: file }))),
            Err(rustix::io::Errno::WOULDBLOCK | rustix::io::Errno::ACCESS) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests;
