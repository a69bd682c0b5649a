//! A folder for one test, which is removed with it.
//!
//! A folder that is named after the test and its process does not do. Process ids come again, after a restart or in
//! another container that shares the folder for temporary files, and a killed run leaves its files. So a name that is
//! taken is passed over.

use std::io::ErrorKind;
use std::ops::Deref;
use std::path::{Path, PathBuf};

/// Names that are tried: a folder that holds so many leftovers should be looked at.
const NAMES_MAX: u32 = 10_000;

/// A folder that is removed, with all that is in it, when this is dropped.
#[derive(Debug)]
pub struct Scratch(PathBuf);

impl Scratch {
    /// Makes a folder in the system's folder for temporary files.
    ///
    /// # Panics
    /// When that is not possible.
    #[must_use]
    pub fn new(name: &str) -> Scratch {
        Scratch::within(&std::env::temp_dir(), name)
    }

    /// Makes a folder in `parent`, which exists.
    ///
    /// # Panics
    /// When that is not possible.
    #[must_use]
    pub fn within(parent: &Path, name: &str) -> Scratch {
        for number in 0..NAMES_MAX {
            let path = parent.join(format!("thalweg-{name}-{number}"));
            match std::fs::create_dir(&path) {
                Ok(()) => return Scratch(path),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => panic!("no folder for a test: {}: {error}", path.display()),
            }
        }
        panic!("{} has {NAMES_MAX} folders thalweg-{name}-N of earlier runs: remove them", parent.display())
    }
}

impl Deref for Scratch {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // A test may have removed or renamed it. A folder that is left otherwise harms nothing: its name is passed
        // over.
        drop(std::fs::remove_dir_all(&self.0));
    }
}

#[cfg(test)]
mod tests {
    use super::Scratch;

    #[test]
    fn two_folders_of_one_name_are_two_and_each_goes_with_its_owner() {
        let (first, second) = (Scratch::new("twins"), Scratch::new("twins"));
        std::fs::write(first.join("file"), "of the first").expect("writes");
        assert!(!second.join("file").exists());
        let path = first.to_path_buf();
        drop(first);
        assert!(!path.exists() && second.is_dir());
    }

    #[test]
    fn what_an_earlier_run_left_is_not_taken_over() {
        let parent = Scratch::new("parent");
        std::fs::create_dir(parent.join("thalweg-x-0")).expect("a folder");
        std::fs::write(parent.join("thalweg-x-0/file"), "old").expect("writes");
        let new = Scratch::within(&parent, "x");
        assert!(!new.join("file").exists());
        drop(new);
        assert!(parent.join("thalweg-x-0/file").exists(), "it is not this test's to remove");
    }
}
