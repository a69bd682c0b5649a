//! The disk implementation backed by the operating system's file system.

mod capacity;
mod emergency_space;
mod folios;
mod removal;

pub use capacity::is_same_file_system;

use super::{DirEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode, io_slices};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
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

/// Maximum number of open segment files, however high the file descriptor limit is. Each open file costs the kernel a
/// few hundred bytes.
const SEGMENTS_OPEN_MAX: u64 = 16_384;
/// Lower bound on the number of segment files that may be open at once, so that a node keeps working even with a very
/// low file descriptor limit.
const SEGMENTS_OPEN_MIN: u64 = 16;

/// Raises the process's file descriptor limit, and returns how many descriptors segments may use.
/// This is a quarter of the limit. Connections need the larger share, because a segment can be closed and reopened.
#[must_use]
pub fn segments_open_max() -> usize {
    let current = platform::raise_open_file_limit();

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
        platform::drop_cache(&self.file)
    }

    fn is_in_page_cache(&self, position: u64, len: usize) -> bool {
        platform::is_in_page_cache(&self.file, position, len)
    }

    fn read_ahead(&self, position: u64, len: usize) -> io::Result<()> {
        platform::read_ahead(&self.file, position, len)
    }

    fn write_back(&self, position: u64, len: u64) -> io::Result<()> {
        platform::write_back(&self.file, position, len)
    }

    fn start_write_back(&self, position: u64, len: u64) -> io::Result<()> {
        platform::start_write_back(&self.file, position, len)
    }

    fn evict_from_cache(&self, position: u64, len: usize) {
        platform::evict_from_cache(&self.file, position, len);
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

    fn detach_sent_pages(&self, path: &Path, position: u64) -> io::Result<()> {
        folios::detach(path, position)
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
            platform::sync_file_system(&*self.fd_for_sync(path)?)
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

        if !platform::try_lock(&file)? {
            return Ok(None);
        }
        Ok(Some(Box::new(RealLock { _file: file })))
    }
}

#[cfg(test)]
mod tests;
