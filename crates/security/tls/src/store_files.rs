//! The contents of keystore and truststore files, as they were at one moment.
//!
//! A file on disk may be one that the node has refused. Whatever must agree with the node's listeners therefore uses
//! the contents that they have accepted.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

static PROVIDER: OnceLock<Box<dyn Fn() -> StoreFiles + Send + Sync>> = OnceLock::new();

/// The contents of keystore and truststore files, by path. `Debug` prints only the paths.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct StoreFiles(BTreeMap<PathBuf, Arc<[u8]>>);

impl StoreFiles {
    /// Makes all TLS clients and servers of this process take their files from `provider`, which is called before each
    /// handshake. They still read the files that it does not return from disk.
    ///
    /// # Panics
    ///
    /// Panics if the process already has a provider.
    pub fn set_provider(provider: impl Fn() -> StoreFiles + Send + Sync + 'static) {
        let is_first = PROVIDER.set(Box::new(provider)).is_ok();

        assert!(is_first, "the process already has a provider of TLS files");
    }

    /// Returns the files of this process's provider, or none if it has no provider.
    pub(super) fn provided() -> StoreFiles {
        PROVIDER
            .get()
            .map(|provider| provider())
            .unwrap_or_default()
    }

    /// Returns the path and contents of each file.
    pub fn iter(&self) -> impl Iterator<Item = (&Path, &Arc<[u8]>)> {
        self.0
            .iter()
            .map(|(path, contents)| (path.as_path(), contents))
    }

    /// Adds a file, or replaces its contents.
    pub fn insert(&mut self, path: &Path, contents: Arc<[u8]>) {
        self.0.insert(path.to_owned(), contents);
    }

    pub(super) fn get(&self, path: &Path) -> Option<&Arc<[u8]>> {
        self.0.get(path)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the contents of `path`, from disk if they are not among these files.
    pub(super) fn get_or_read(&self, path: &Path) -> std::io::Result<Arc<[u8]>> {
        match self.get(path) {
            Some(contents) => Ok(Arc::clone(contents)),
            None => std::fs::read(path).map(Arc::from),
        }
    }
}

impl fmt::Debug for StoreFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}
