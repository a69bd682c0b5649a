//! Files, without control over the page cache.

use crate::descriptors::is_lock_granted;
use crate::usage::DiskQuota;
use rustix::fs::{AtFlags, Dir, FileType, FlockOperation, Mode, OFlags};
use rustix::io::{Errno, retry_on_intr};
use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;

/// The size of one read or write.
const CHUNK_BYTES: usize = 64 << 10;
/// The number of directory levels that a sync descends. Each level holds two descriptors.
const MAX_DIRECTORY_DEPTH: usize = 32;

/// Makes `dir` and everything below it durable, by syncing each file and directory. Symbolic links are not followed.
///
/// # Errors
/// Returns the first I/O error, and fails if the directories are nested too deeply.
pub fn sync_file_system(dir: &File) -> io::Result<()> {
    // On macOS, `fsync` only hands the data to the drive.
    for_each_below(dir.as_fd(), MAX_DIRECTORY_DEPTH, &mut |entry| {
        Ok(retry_on_intr(|| rustix::fs::fsync(entry))?)
    })?;

    // This is `F_FULLFSYNC` on macOS. It flushes the drive's whole cache, so one call covers all the entries.
    dir.sync_all()
}

/// Extends a file to `bytes` by writing zeros, if it is shorter.
///
/// # Errors
/// Returns any I/O error.
pub fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    let zeros = vec![0; CHUNK_BYTES];
    let old_len = file.metadata()?.len();

    for position in (old_len..bytes).step_by(CHUNK_BYTES) {
        let len = (bytes - position).min(CHUNK_BYTES as u64) as usize;
        file.write_all_at(&zeros[..len], position)?;
    }
    Ok(())
}

/// Locks a file with `flock` alone. On macOS that also excludes Apache Kafka's POSIX lock, and so a process that asked
/// for both kinds would conflict with itself.
///
/// # Errors
/// Fails if the file system does not support locks.
pub fn try_lock(file: &File) -> io::Result<bool> {
    is_lock_granted(rustix::fs::flock(
        file,
        FlockOperation::NonBlockingLockExclusive,
    ))
}

/// Returns false: all reads go through the page cache.
#[must_use]
pub fn try_enable_direct_io(_file: &File) -> bool {
    false
}

/// Returns true, so the caller reads the range itself and may block on the device.
#[must_use]
pub fn is_in_page_cache(_file: &File, _position: u64, _len: usize) -> bool {
    true
}

/// Loads a range into the page cache by reading it.
///
/// # Errors
/// Returns any I/O error.
pub fn read_ahead(file: &File, position: u64, len: usize) -> io::Result<()> {
    let mut buffer = vec![0; len.min(CHUNK_BYTES)];
    let end = position + len as u64;

    for chunk_position in (position..end).step_by(CHUNK_BYTES) {
        let read = retry_on_intr(|| rustix::io::pread(file, &mut buffer[..], chunk_position))?;
        if read == 0 {
            break;
        }
    }
    Ok(())
}

/// Does nothing. The kernel evicts the range when it needs the memory.
pub fn evict_from_cache(_file: &File, _position: u64, _len: usize) {}

/// Does nothing. After a failed sync, a read may therefore return data that is not on the device.
///
/// # Errors
/// Never fails.
pub fn drop_cache(_file: &File) -> io::Result<()> {
    Ok(())
}

/// Does nothing. The next sync writes the range.
///
/// # Errors
/// Never fails.
pub fn write_back(_file: &File, _position: u64, _len: u64) -> io::Result<()> {
    Ok(())
}

/// Does nothing. The next sync writes the range.
///
/// # Errors
/// Never fails.
pub fn start_write_back(_file: &File, _position: u64, _len: u64) -> io::Result<()> {
    Ok(())
}

/// Returns no quotas.
#[must_use]
pub fn disk_quotas(_dir: &File) -> Vec<DiskQuota> {
    Vec::new()
}

/// Calls `visit` for each file and directory below `dir`, and for a directory after its contents.
fn for_each_below(
    dir: BorrowedFd<'_>,
    levels_left: usize,
    visit: &mut dyn FnMut(BorrowedFd<'_>) -> io::Result<()>,
) -> io::Result<()> {
    if levels_left == 0 {
        return Err(io::Error::other(format!(
            "directories are nested more than {MAX_DIRECTORY_DEPTH} levels deep"
        )));
    }

    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }

        let (opened, file_type) = match open_file_or_directory(dir, name) {
            Ok(Some(found)) => found,
            Ok(None) => continue,
            // The entry was removed or renamed meanwhile, which its owner syncs.
            Err(Errno::NOENT) => continue,
            // This process cannot have written the entry. The root of a volume has such directories.
            Err(Errno::ACCESS | Errno::PERM) => continue,
            Err(error) => return Err(error.into()),
        };

        if file_type == FileType::Directory {
            for_each_below(opened.as_fd(), levels_left - 1, visit)?;
        }
        visit(opened.as_fd())?;
    }
    Ok(())
}

/// Opens an entry of `dir`. Returns `None` for a symbolic link, a socket or another entry without data.
fn open_file_or_directory(
    dir: BorrowedFd<'_>,
    name: &CStr,
) -> Result<Option<(OwnedFd, FileType)>, Errno> {
    let status = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let file_type = FileType::from_raw_mode(status.st_mode);
    if !matches!(file_type, FileType::RegularFile | FileType::Directory) {
        return Ok(None);
    }

    let opened = rustix::fs::openat(dir, name, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    Ok(Some((opened, file_type)))
}

#[cfg(test)]
mod tests {
    use super::{AsFd, BorrowedFd, File, for_each_below, io};
    use std::os::unix::fs::{MetadataExt, symlink};
    use test_util::TempDir;

    #[test]
    fn sync_reaches_every_file_and_directory_and_reports_errors() {
        let root = TempDir::new("sync-tree");
        std::fs::create_dir_all(root.join("topic-0/nested")).unwrap();
        for name in [".lock", "topic-0/0.log", "topic-0/nested/1.log"] {
            std::fs::write(root.join(name), name).unwrap();
        }
        symlink(&*root, root.join("cycle")).unwrap();
        let dir = File::open(&*root).unwrap();

        let mut visited = Vec::new();
        let mut record = |entry: BorrowedFd<'_>| {
            visited.push(File::from(entry.try_clone_to_owned()?).metadata()?.ino());
            Ok(())
        };
        for_each_below(dir.as_fd(), 3, &mut record).unwrap();

        let names = [
            ".lock",
            "topic-0",
            "topic-0/0.log",
            "topic-0/nested",
            "topic-0/nested/1.log",
        ];
        let mut expected = names.map(|name| root.join(name).metadata().unwrap().ino());
        expected.sort_unstable();
        visited.sort_unstable();
        assert_eq!(visited, expected);

        for_each_below(dir.as_fd(), 2, &mut |_| Ok(())).unwrap_err();
        for_each_below(dir.as_fd(), 3, &mut |_| {
            Err(io::Error::other("failed sync"))
        })
        .unwrap_err();
    }
}
