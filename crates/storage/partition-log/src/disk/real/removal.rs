//! Removes large files incrementally.
//!
//! Some file systems report freed blocks to the device immediately (`discard`). A device can take half a millisecond
//! per MiB and completes no sync in the meantime, so removing a 1 GiB segment would stall every producer for half a
//! second. The file is therefore unlinked first and then truncated in small steps. While removing 100 MiB on a virtual
//! disk, steps of 1 MiB reduced the longest sync from 45 ms to 4 ms.
//!
//! Each step ends at a multiple of the largest folio, because any other cut can zero bytes that wait in a socket.

use super::folios::max_folio_bytes;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The unit in which `stat(2)` counts the blocks of a file.
const STAT_BLOCK_BYTES: u64 = 512;

/// Removes a file.
pub(super) fn remove_file(path: &Path) -> io::Result<()> {
    let large = open_if_large(path);
    std::fs::remove_file(path)?;

    match large {
        Some(file) => free_blocks(&file),
        None => Ok(()),
    }
}

/// Removes a directory and its contents.
pub(super) fn remove_dir_all(path: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            remove_file(&entry.path())?;
        }
    }
    std::fs::remove_dir_all(path)
}

/// Opens the file for incremental truncation if it is larger than one step. Returns `None` if the file is
/// smaller or not writable, in which case it is removed all at once.
fn open_if_large(path: &Path) -> Option<File> {
    let metadata = std::fs::symlink_metadata(path).ok()?;
    if !metadata.is_file() || metadata.blocks() * STAT_BLOCK_BYTES <= max_folio_bytes() {
        return None;
    }

    OpenOptions::new().write(true).open(path).ok()
}

/// Frees the blocks of an unlinked file by truncating it in small steps. Does nothing if the file still has another
/// hard link, for example from a backup.
fn free_blocks(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.nlink() > 0 {
        return Ok(());
    }

    let step_bytes = max_folio_bytes();
    let step_count = metadata.len().div_ceil(step_bytes);
    for step in (0..step_count).rev() {
        file.set_len(step * step_bytes)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{max_folio_bytes, open_if_large, remove_dir_all, remove_file};
    use std::os::unix::fs::MetadataExt;
    use test_util::TempDir;

    fn step_bytes() -> usize {
        usize::try_from(max_folio_bytes()).unwrap()
    }

    #[test]
    fn large_file_blocks_are_freed_even_if_still_open() {
        let dir = TempDir::new("removal");
        let path = dir.join("large");
        std::fs::write(&path, vec![7; step_bytes() + 1]).unwrap();
        let file = open_if_large(&path).expect("the file should count as large");
        remove_file(&path).unwrap();
        assert!(!path.exists());
        assert_eq!(
            (
                file.metadata().unwrap().len(),
                file.metadata().unwrap().blocks()
            ),
            (0, 0)
        );
    }

    #[test]
    fn removal_does_not_truncate_file_with_another_hard_link() {
        let dir = TempDir::new("links");
        let (segments, backup) = (dir.join("topic-0"), dir.join("backup"));
        let bytes = vec![7; step_bytes() + 1];
        std::fs::create_dir(&segments).unwrap();
        std::fs::write(segments.join("large"), &bytes).unwrap();
        std::fs::hard_link(segments.join("large"), &backup).unwrap();
        remove_dir_all(&segments).unwrap();
        assert!(!segments.exists());
        assert!(
            std::fs::read(&backup).unwrap() == bytes,
            "the backup was modified"
        );
    }

    #[test]
    fn removing_missing_path_returns_not_found() {
        let dir = TempDir::new("missing");
        for removed in [
            remove_file(&dir.join("no")),
            remove_dir_all(&dir.join("no")),
        ] {
            assert_eq!(removed.unwrap_err().kind(), std::io::ErrorKind::NotFound);
        }
    }
}
