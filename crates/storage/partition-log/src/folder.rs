//! A partition's folder: the path of its log dir, which all logs of the dir share, and the folder's own name.
//!
//! A node may have a hundred thousand partitions, and a log dir's path may be long, so no log keeps a copy of the path.
//! A file's path is composed when the file is opened, or when an error names it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::Offset;

/// Where the files of one log are.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Folder {
    log_dir: Arc<Path>,
    name: Arc<str>,
}

impl Folder {
    /// The folder `name` in `log_dir`, whose path is shared.
    #[must_use]
    pub fn new(log_dir: &Arc<Path>, name: &str) -> Folder {
        Folder { log_dir: Arc::clone(log_dir), name: Arc::from(name) }
    }

    /// The log dir's path.
    #[must_use]
    pub fn log_dir(&self) -> &Arc<Path> {
        &self.log_dir
    }

    /// The folder's own name, such as `rides-7`.
    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// The folder's whole path.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.log_dir.join(&*self.name)
    }

    /// The path of a file in the folder.
    #[must_use]
    pub fn join(&self, file: &str) -> PathBuf {
        let mut path = PathBuf::with_capacity(self.log_dir.as_os_str().len() + self.name.len() + file.len() + 2);
        path.extend([&*self.log_dir, Path::new(&*self.name), Path::new(file)]);
        path
    }

    /// The path of a file of the segment that begins at `base`.
    pub(crate) fn file(&self, base: Offset, suffix: &str) -> PathBuf {
        self.join(&crate::file_names::name(base, suffix))
    }
}

/// A folder whose log dir's path nobody else shares: for a node's only log of its kind, and for tools and tests.
impl From<&Path> for Folder {
    fn from(path: &Path) -> Folder {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        Folder::new(&Arc::from(path.parent().unwrap_or(Path::new(""))), &name)
    }
}

impl From<PathBuf> for Folder {
    fn from(path: PathBuf) -> Folder {
        path.as_path().into()
    }
}

#[cfg(test)]
mod tests {
    use super::Folder;
    use std::path::Path;
    use types::Offset;

    #[test]
    fn paths_are_composed_as_the_file_system_has_them() {
        for path in ["/d/t-0", "t-0", "a/b/t-0", "/t-0"] {
            let folder = Folder::from(Path::new(path));
            assert_eq!((folder.path().as_path(), &**folder.name()), (Path::new(path), "t-0"));
            assert_eq!(folder.file(Offset(7), "log"), Path::new(path).join("00000000000000000007.log"));
        }
    }
}
