//! A temporary directory for one test, removed on drop.
//!
//! Naming the directory after the test and process ID is not enough: a killed run leaves its files, and process IDs
//! repeat after a reboot or in another container that shares the temporary directory. Names that already exist are
//! therefore skipped.

use std::io::ErrorKind;
use std::ops::Deref;
use std::path::{Path, PathBuf};

/// The maximum number of directory names to try. If this many leftover directories exist, the cause should be
/// investigated.
const NAMES_MAX: u32 = 10_000;

/// A directory that is removed recursively when this is dropped.
#[derive(Debug)]
pub struct TempDir(PathBuf);

impl TempDir {
    /// Creates a directory in the system's temporary directory.
    ///
    /// # Panics
    ///
    /// Panics if the directory cannot be created.
    #[must_use]
    pub fn new(name: &str) -> TempDir {
        TempDir::new_in(&std::env::temp_dir(), name)
    }

    /// Creates a directory in `parent`, which must exist.
    ///
    /// # Panics
    ///
    /// Panics if the directory cannot be created.
    #[must_use]
    pub fn new_in(parent: &Path, name: &str) -> TempDir {
        for number in 0..NAMES_MAX {
            let path = parent.join(format!("thalweg-{name}-{number}"));
            match std::fs::create_dir(&path) {
                Ok(()) => return TempDir(path),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => panic!(
                    "failed to create test directory {}: {error}",
                    path.display()
                ),
            }
        }
        panic!(
            "{} contains {NAMES_MAX} thalweg-{name}-N directories from earlier runs; remove them",
            parent.display()
        )
    }
}

impl Deref for TempDir {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        // Ignore errors: the test may have removed or renamed the directory, and a leftover directory is harmless
        // because later tests pick another name.
        drop(std::fs::remove_dir_all(&self.0));
    }
}

#[cfg(test)]
mod tests {
    use super::TempDir;

    #[test]
    fn same_name_gives_separate_directories_removed_on_drop() {
        let (first, second) = (TempDir::new("twins"), TempDir::new("twins"));
        std::fs::write(first.join("file"), "of the first").expect("writes");
        assert!(!second.join("file").exists());
        let path = first.to_path_buf();
        drop(first);
        assert!(!path.exists() && second.is_dir());
    }

    #[test]
    fn leftover_directory_is_not_reused() {
        let parent = TempDir::new("parent");
        std::fs::create_dir(parent.join("thalweg-x-0")).expect("the directory should be created");
        std::fs::write(parent.join("thalweg-x-0/file"), "old").expect("writes");
        let new = TempDir::new_in(&parent, "x");
        assert!(!new.join("file").exists());
        drop(new);
        assert!(
            parent.join("thalweg-x-0/file").exists(),
            "a directory from another run should not be removed"
        );
    }
}
