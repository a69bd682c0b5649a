//! The file system abstraction. It is deliberately low-level, so that tests can substitute a disk that injects faults.

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::Timestamp;

mod file;
mod open_file;
mod real;
mod wrapper;
pub use file::DiskFile;
pub(crate) use open_file::{ExpectedEpochs, OffsetCheck, OwnedFile, has_wrong_epoch};
pub use open_file::{OpenFile, SegmentReader, TailCache};
pub use real::{RealDisk, is_same_file_system, segments_open_max};
pub use wrapper::{DiskFileWrapper, DiskWrapper};

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file read-only.
    Read,
    /// Opens an existing file for reading and writing.
    Existing,
    /// Opens the file for reading and writing, creating it if missing.
    Write,
    /// Creates the file, or truncates it if it exists.
    Truncate,
}

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The file name, without its directory.
    pub name: String,
    /// Whether the entry is a directory.
    pub is_dir: bool,
    /// The file size in bytes.
    pub len: u64,
}

/// The capacity of a file system, within the quotas of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Total capacity in bytes.
    pub total_bytes: u64,
    /// Free space available to this process, in bytes.
    pub usable_bytes: u64,
    /// The inodes, or `None` if their number is not limited.
    pub inodes: Option<Inodes>,
}

/// The number of files and directories that a file system can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inodes {
    /// The number of used and free inodes.
    pub total: u64,
    /// The number of free inodes available to this process.
    pub usable: u64,
}

/// Returns whether an operation failed for lack of blocks or inodes (`ENOSPC`), or because of a quota (`EDQUOT`).
#[must_use]
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// A file lock, held while a log directory is in use.
pub trait DiskLock: Send + Sync + Debug {}

/// A file system.
pub trait Disk: Send + Sync + Debug {
    /// Opens a file.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens a segment file. A `Disk` implementation that limits the number of open segment files may close the file
    /// once the returned reader is dropped.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn open_segment(&self, path: &Path, mode: OpenMode) -> io::Result<SegmentReader> {
        self.open(path, mode).map(new_segment_reader)
    }
    /// Creates a directory and any missing parents. Succeeds if it already exists.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns the entries of a directory, sorted by name.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn list_entries(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
    /// Returns the sorted names in a directory, each with whether it is a directory. Omits file sizes, which cost one
    /// system call each.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn list_names(&self, path: &Path) -> io::Result<Vec<(String, bool)>> {
        Ok(self
            .list_entries(path)?
            .into_iter()
            .map(|entry| (entry.name, entry.is_dir))
            .collect())
    }
    /// Returns the size of a file in bytes.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.open(path, OpenMode::Read)?.len()
    }
    /// Returns and resets the number of segments that were closed to stay within a limit on open files.
    fn take_segment_evictions(&self) -> u64 {
        0
    }
    /// Returns how many more segments readers may keep open beyond the limit on open files.
    fn reader_descriptors_left(&self) -> usize {
        usize::MAX
    }
    /// Returns a file's modification time, by the system's wall clock.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn modified_time(&self, path: &Path) -> io::Result<Timestamp>;
    /// Renames a file or directory, replacing any file with the new name.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and its contents.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Prepares a file for a truncation at `position`, so that the bytes which `sendfile` has queued in a socket keep
    /// their values. May append zeros to the file.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn detach_sent_pages(&self, path: &Path, position: u64) -> io::Result<()> {
        let _ = (path, position);
        Ok(())
    }
    /// Syncs a directory, making its entries durable.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Makes the directory `path` and everything below it durable. On Linux, this syncs its entire file system.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn sync_filesystem(&self, path: &Path) -> io::Result<()>;
    /// Ensures that [`Disk::sync_filesystem`] on `path` reports every write error that occurs from now on.
    ///
    /// On Linux, a descriptor opened after a write error does not see that error if another caller has already received
    /// it (the kernel's `errseq` mechanism). Call this if the directory shares its file system with another log
    /// directory, whose sync could otherwise consume the error.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn track_write_errors(&self, path: &Path) -> io::Result<()> {
        let _ = path;
        Ok(())
    }
    /// Returns the total and usable space of the file system that contains `path`.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn disk_space(&self, path: &Path) -> io::Result<DiskSpace>;
    /// Allocates `bytes` of emergency space in the directory `dir`, which other programs cannot take. From now on, a
    /// write to that file system that finds no free space uses the emergency space instead of failing.
    ///
    /// Space that is already set aside, even by an earlier process, counts toward `bytes`. Pass 0 to use only that
    /// space.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn set_aside_space(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        let _ = (dir, bytes);
        Ok(())
    }
    /// Locks a file for this process. Returns `None` if it is already locked.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DiskLock>>>;

    /// Reads a whole file. Returns `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let file = match self.open(path, OpenMode::Read) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        read_whole_file(file.as_ref()).map(Some)
    }

    /// Removes a file that may be missing.
    ///
    /// # Errors
    ///
    /// Returns any other I/O error.
    fn remove_file_if_exists(&self, path: &Path) -> io::Result<()> {
        match self.remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Atomically replaces a small file, so that a crash leaves either the old or the new version intact. Writes and
    /// syncs a temporary file, renames it, and syncs the directory.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn replace_atomically(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let dir = path
            .parent()
            .ok_or_else(|| io::Error::other("the path has no parent directory"))?;

        let mut temporary = path.as_os_str().to_owned();
        temporary.push(".tmp");
        let temporary = PathBuf::from(temporary);

        let file = self.open(&temporary, OpenMode::Truncate)?;
        if let Err(error) = file.write_all_at(&[bytes], 0) {
            if is_out_of_space(&error) {
                // Return the space of the partial file. If that fails too, the write error is the one to report.
                let _ = self.remove_file(&temporary);
            }
            return Err(error);
        }

        file.sync_data()?;
        self.rename(&temporary, path)?;
        self.sync_dir(dir)
    }
}

/// Reads all bytes of an open file.
pub(crate) fn read_whole_file(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let len = usize::try_from(file.len()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; len];

    let read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(read);
    Ok(bytes)
}

/// Returns a reader for a newly opened file.
fn new_segment_reader(file: Arc<dyn DiskFile>) -> SegmentReader {
    OpenFile::new(file)
        .new_reader()
        .expect("a newly opened file should be readable")
}

/// Maximum number of buffers passed to one vectored write. This is enough for a header, a payload and two more buffers;
/// any further buffers go into the next write.
const MAX_IO_SLICES: usize = 4;

/// Returns I/O slices for at most `take` bytes of `bufs`, skipping the first `skip` bytes. Does not allocate, because
/// every append calls it.
fn io_slices<'a>(
    bufs: &[&'a [u8]],
    mut skip: usize,
    mut take: usize,
) -> ([IoSlice<'a>; MAX_IO_SLICES], usize) {
    let mut slices = [IoSlice::new(&[]); MAX_IO_SLICES];
    let mut count = 0;

    for buf in bufs {
        let start = skip.min(buf.len());
        skip -= start;

        let len = (buf.len() - start).min(take);
        if len == 0 {
            continue;
        }

        slices[count] = IoSlice::new(&buf[start..start + len]);
        take -= len;
        count += 1;
        if count == MAX_IO_SLICES {
            break;
        }
    }

    (slices, count)
}
