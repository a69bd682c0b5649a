//! Emergency space: an allocated file, `thalweg.reserve`, that shrinks whenever a write finds its file system full.
//!
//! A node cannot stop other programs from filling its disk. Even then it must write a few small files, to start and to
//! record that a topic is deleted. The file shrinks in small steps, so that the other program cannot take all of the
//! released space.
//!
//! Repeating an operation that failed with `ENOSPC` or `EDQUOT` is safe, because the kernel has not accepted its data.
//! A failed sync is different, and is never repeated.

use super::capacity::device_of;
use crate::disk::is_out_of_space;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// The name of the file in a log directory. Kafka ignores it, because it reads only directories and its own files.
const FILE_NAME: &str = "thalweg.reserve";
/// The number of bytes released at a time.
const RELEASE_STEP_BYTES: u64 = 64 << 10;

/// The emergency space files of this process, each with the device ID of its file system. The map is global because
/// free space belongs to a file system, not to one open file or log directory.
static DEVICE_BY_FILE: Mutex<BTreeMap<PathBuf, u64>> = Mutex::new(BTreeMap::new());

/// Implements [`crate::Disk::set_aside_space`].
pub(super) fn set_aside(dir: &Path, bytes: u64) -> io::Result<()> {
    let path = dir.join(FILE_NAME);
    let device = std::fs::metadata(dir)?.dev();

    // Ignore poisoning: the map is always consistent.
    DEVICE_BY_FILE
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .insert(path.clone(), device);

    if bytes == 0 {
        return Ok(());
    }

    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    platform::allocate(&file, bytes)
}

/// Runs `operation`, which creates `path`. Repeats it for as long as the disk is full and emergency space is left.
pub(super) fn retry_if_full<T>(
    path: &Path,
    operation: impl Fn() -> io::Result<T>,
) -> io::Result<T> {
    loop {
        let error = match operation() {
            Err(error) if is_out_of_space(&error) => error,
            result => return result,
        };

        let has_released_space = device_of(path).is_some_and(release);
        if !has_released_space {
            return Err(error);
        }
    }
}

/// Releases some emergency space on the file system of `file`. Returns false if there is none.
pub(super) fn release_for_file(file: &File) -> bool {
    file.metadata()
        .is_ok_and(|metadata| release(metadata.dev()))
}

fn release(device: u64) -> bool {
    let files = DEVICE_BY_FILE
        .lock()
        .unwrap_or_else(PoisonError::into_inner);

    for (path, file_device) in files.iter() {
        if *file_device != device {
            continue;
        }

        // A file that cannot be shrunk has no space to give. The caller then reports that the disk is full.
        let has_shrunk = shrink(path).unwrap_or(false);
        if has_shrunk {
            return true;
        }
    }
    false
}

/// Shortens an emergency space file by one step. Returns false if it is empty.
fn shrink(path: &Path) -> io::Result<bool> {
    let file = OpenOptions::new().write(true).open(path)?;
    let len = file.metadata()?.len();
    if len == 0 {
        return Ok(false);
    }

    file.set_len(len.saturating_sub(RELEASE_STEP_BYTES))?;
    // A journaling file system reuses the blocks only after the truncation is committed.
    file.sync_all()?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::{FILE_NAME, RELEASE_STEP_BYTES, retry_if_full, set_aside};
    use std::io::ErrorKind;
    use test_util::TempDir;

    #[test]
    fn emergency_space_is_released_in_steps_until_the_operation_succeeds_or_none_is_left() {
        let dir = TempDir::new("emergency-space");
        set_aside(&dir, 3 * RELEASE_STEP_BYTES).unwrap();
        let steps_left =
            || std::fs::metadata(dir.join(FILE_NAME)).unwrap().len() / RELEASE_STEP_BYTES;
        let path = dir.join("t-0/new");
        assert!(retry_if_full(&path, || Err::<(), _>(ErrorKind::Other.into())).is_err());
        assert_eq!(steps_left(), 3, "other errors should release nothing");
        retry_if_full(&path, || {
            if steps_left() > 1 {
                Err(ErrorKind::QuotaExceeded.into())
            } else {
                Ok(())
            }
        })
        .unwrap();
        assert_eq!(steps_left(), 1);
        let error =
            retry_if_full(&path, || Err::<(), _>(ErrorKind::StorageFull.into())).unwrap_err();
        assert_eq!((error.kind(), steps_left()), (ErrorKind::StorageFull, 0));
    }
}
