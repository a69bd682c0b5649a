//! The path of a partition directory, stored as a shared log directory path plus the directory's own name.
//!
//! A node can have a hundred thousand partitions and the log directory path can be long, so logs do not store their own
//! copies of it. A file's path is built only when the file is opened or named in an error.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::Offset;

/// The directory that contains one log's files.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionDirPath {
    log_dir: Arc<Path>,
    name: Arc<str>,
}

impl PartitionDirPath {
    /// Creates the path of directory `name` in `log_dir`, sharing the log directory's path.
    #[must_use]
    pub fn new(log_dir: &Arc<Path>, name: &str) -> PartitionDirPath {
        PartitionDirPath {
            log_dir: Arc::clone(log_dir),
            name: Arc::from(name),
        }
    }

    /// Returns the log directory's path.
    #[must_use]
    pub fn log_dir(&self) -> &Arc<Path> {
        &self.log_dir
    }

    /// Returns the directory's name, such as `rides-7`.
    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns the directory's full path.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.log_dir.join(&*self.name)
    }

    /// Returns the path of a file in the directory.
    #[must_use]
    pub fn join(&self, file: &str) -> PathBuf {
        let mut path = PathBuf::with_capacity(
            self.log_dir.as_os_str().len() + self.name.len() + file.len() + 2,
        );
        path.extend([&*self.log_dir, Path::new(&*self.name), Path::new(file)]);
        path
    }

    /// Returns the path of a file of the segment with base offset `base`.
    pub(crate) fn segment_file_path(&self, base: Offset, suffix: &str) -> PathBuf {
        self.join(&crate::file_names::segment_file_name(base, suffix))
    }
}

/// Creates a partition directory path with its own copy of the log directory path. Use this where sharing the log
/// directory path would save no memory: for a log of which a node has only one, and in tools and tests.
impl From<&Path> for PartitionDirPath {
    fn from(path: &Path) -> PartitionDirPath {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        PartitionDirPath::new(&Arc::from(path.parent().unwrap_or(Path::new(""))), &name)
    }
}

impl From<PathBuf> for PartitionDirPath {
    fn from(path: PathBuf) -> PartitionDirPath {
        path.as_path().into()
    }
}

#[cfg(test)]
mod tests {
    use super::PartitionDirPath;
    use std::path::Path;
    use types::Offset;

    #[test]
    fn partition_dir_path_reproduces_the_path_it_was_created_from() {
        for path in ["/d/t-0", "t-0", "a/b/t-0", "/t-0"] {
            let dir = PartitionDirPath::from(Path::new(path));
            assert_eq!(
                (dir.path().as_path(), &**dir.name()),
                (Path::new(path), "t-0")
            );
            assert_eq!(
                dir.segment_file_path(Offset(7), "log"),
                Path::new(path).join("00000000000000000007.log")
            );
        }
    }
}
