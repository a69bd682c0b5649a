//! Installs each third-party tool once, and reuses it until its manifests change.
//!
//! Downloads go to the user's cache, which all clones share. An entry there is named after its manifests and never
//! changes, so clones at different commits do not disturb each other. Each clone reaches its entries through links in
//! `target/peers`. Anything that is built from this repository's sources stays in the clone.
//!
//! An entry is complete if it has a receipt, which is written last and lists the entry's files. An entry that has lost
//! a file is installed again.

use crate::error::{ErrorContext, TestError};
use crate::harness::target_dir;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

/// Overrides the location of the user's cache.
const CACHE_DIR_VARIABLE: &str = "THALWEG_CACHE_DIR";
/// The directory of the entries in the user's cache. The suffix is the version of the layout.
const ENTRIES_DIR: &str = "peers-v1";
/// The first line is the entry's key, and each other line is the relative path of a file.
const RECEIPT_FILE: &str = "thalweg-receipt";
/// An entry that no clone has used for this long is deleted when another version of the tool is installed.
const MAX_IDLE_TIME: Duration = Duration::from_secs(30 * 24 * 3600);

/// Returns the directory that all of the user's clones share: `$THALWEG_CACHE_DIR`, or `thalweg` in
/// `$XDG_CACHE_HOME` or `~/.cache`. If that directory is not writable, warns and returns `target/cache`.
pub fn user_cache_dir() -> PathBuf {
    let variable = |name| {
        std::env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let configured = variable(CACHE_DIR_VARIABLE)
        .or_else(|| Some(variable("XDG_CACHE_HOME")?.join("thalweg")))
        .or_else(|| Some(variable("HOME")?.join(".cache/thalweg")))
        .and_then(|dir| std::path::absolute(dir).ok());

    let fallback = target_dir().join("cache");
    match configured {
        Some(dir) if is_writable(&dir) => dir,
        Some(dir) => {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                eprintln!(
                    "warning: the cache {} is not writable; using {}",
                    dir.display(),
                    fallback.display()
                );
            });
            fallback
        }
        None => fallback,
    }
}

fn is_writable(dir: &Path) -> bool {
    fs::create_dir_all(dir).is_ok() && rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_ok()
}

/// Returns the directory through which this clone reaches its tools.
pub(super) fn peers_dir() -> PathBuf {
    target_dir().join("peers")
}

/// Identifies the inputs of an installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheKey(u64);

impl CacheKey {
    /// Returns the key for the contents of `manifests`.
    ///
    /// # Errors
    ///
    /// Fails if a manifest cannot be read.
    pub fn of_files(manifests: &[impl AsRef<Path>]) -> Result<CacheKey, TestError> {
        let mut key = CacheKey::of(std::env::consts::ARCH);
        for manifest in manifests.iter().map(AsRef::as_ref) {
            key = key.and(fs::read(manifest).context(manifest.display())?);
        }

        Ok(key)
    }

    /// Returns the key for a value, such as a version.
    pub fn of(input: impl Hash) -> CacheKey {
        let mut hasher = DefaultHasher::new();
        input.hash(&mut hasher);
        CacheKey(hasher.finish())
    }

    /// Returns a key that also depends on `input`.
    #[must_use]
    pub fn and(self, input: impl Hash) -> CacheKey {
        CacheKey::of((self.0, input))
    }
}

impl std::fmt::Display for CacheKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{:016x}", self.0)
    }
}

/// Returns `target/peers/NAME`, a link to the tool in the user's cache. Calls `install` with an empty directory if the
/// cache lacks the tool.
///
/// # Errors
///
/// Returns the error of `install`, or of a file operation.
pub fn download(
    name: &str,
    key: CacheKey,
    install: impl FnOnce(&Path) -> Result<(), TestError>,
) -> Result<PathBuf, TestError> {
    let versions_dir = user_cache_dir().join(ENTRIES_DIR).join(name);
    let entry = versions_dir.join(key.to_string());
    let _lock = lock(&versions_dir.with_file_name(format!("{name}.lock")))?;

    if !is_complete(&entry, key) {
        remove_idle_entries(&versions_dir)?;
        fill(&entry, key, install)?;
    }
    mark_as_used(&entry)?;

    let link = peers_dir().join(name);
    replace_link(&link, &entry)?;
    Ok(link)
}

/// Like [`download`], but `target/peers/NAME` is a directory of this clone.
pub(super) fn build_in_clone(
    name: &str,
    key: CacheKey,
    install: impl FnOnce(&Path) -> Result<(), TestError>,
) -> Result<PathBuf, TestError> {
    let dir = peers_dir().join(name);
    let _lock = lock_in_clone(name)?;

    if !is_complete(&dir, key) {
        fill(&dir, key, install)?;
    }

    Ok(dir)
}

fn lock_in_clone(name: &str) -> Result<File, TestError> {
    lock(&peers_dir().join(format!("{name}.lock")))
}

/// Waits for an exclusive lock, which lasts until the returned file is closed.
fn lock(path: &Path) -> Result<File, TestError> {
    fs::create_dir_all(path.with_file_name("")).context(path.display())?;

    let file = File::create(path).context(path.display())?;
    file.lock().context(path.display())?;
    Ok(file)
}

fn is_complete(entry: &Path, key: CacheKey) -> bool {
    let Ok(receipt) = fs::read_to_string(entry.join(RECEIPT_FILE)) else {
        return false;
    };

    let mut lines = receipt.lines();
    let has_key = lines.next() == Some(&key.to_string());
    has_key && lines.all(|file| entry.join(file).symlink_metadata().is_ok())
}

fn fill(
    entry: &Path,
    key: CacheKey,
    install: impl FnOnce(&Path) -> Result<(), TestError>,
) -> Result<(), TestError> {
    if entry.symlink_metadata().is_ok() {
        fs::remove_dir_all(entry).context(entry.display())?;
    }
    fs::create_dir_all(entry).context(entry.display())?;

    println!("installing {}", entry.display());
    install(entry)?;

    let mut receipt = key.to_string();
    for file in list_files(entry)? {
        let relative = file.strip_prefix(entry).unwrap_or(&file);
        receipt += &format!("\n{}", relative.display());
    }

    // After a power loss, a receipt must not describe files that never reached the disk.
    rustix::fs::syncfs(File::open(entry)?).context(entry.display())?;
    let unfinished = entry.join(format!("{RECEIPT_FILE}.tmp"));
    fs::write(&unfinished, receipt).context(unfinished.display())?;
    fs::rename(&unfinished, entry.join(RECEIPT_FILE)).context(entry.display())
}

/// Returns everything below `dir` that is not a directory, in order. Links are not followed.
pub(super) fn list_files(dir: &Path) -> Result<Vec<PathBuf>, TestError> {
    let mut files = Vec::new();
    for child in fs::read_dir(dir).context(dir.display())? {
        let child = child?;
        if child.file_type()?.is_dir() {
            files.extend(list_files(&child.path())?);
        } else {
            files.push(child.path());
        }
    }

    files.sort_unstable();
    Ok(files)
}

#[expect(clippy::disallowed_methods, reason = "file times are wall-clock times")]
fn mark_as_used(entry: &Path) -> Result<(), TestError> {
    let dir = File::open(entry).context(entry.display())?;
    dir.set_modified(std::time::SystemTime::now())
        .context(entry.display())
}

fn remove_idle_entries(versions_dir: &Path) -> Result<(), TestError> {
    fs::create_dir_all(versions_dir).context(versions_dir.display())?;

    for entry in fs::read_dir(versions_dir)? {
        let entry = entry?;
        let idle_time = entry.metadata()?.modified()?.elapsed().unwrap_or_default();
        if idle_time > MAX_IDLE_TIME {
            fs::remove_dir_all(entry.path()).context(entry.path().display())?;
        }
    }

    Ok(())
}

/// Makes `link` point to `target`. A link that already does is left alone, because other processes may be using it.
pub(super) fn replace_link(link: &Path, target: &Path) -> Result<(), TestError> {
    let _lock = lock_in_clone("links")?;
    if fs::read_link(link).is_ok_and(|current| current == target) {
        return Ok(());
    }

    if link.symlink_metadata().is_ok() {
        fs::remove_dir_all(link).context(link.display())?;
    }
    std::os::unix::fs::symlink(target, link).context(link.display())
}

#[cfg(test)]
mod tests {
    use super::{CacheKey, fill, is_complete, remove_idle_entries};
    use crate::error::fail;
    use std::fs::{self, File};
    use std::path::Path;
    use std::time::UNIX_EPOCH;
    use test_util::TempDir;

    fn install_tool(entry: &Path, key: CacheKey) {
        let install = |dir: &Path| {
            fs::create_dir(dir.join("bin"))?;
            Ok(fs::write(dir.join("bin/tool"), "")?)
        };
        fill(entry, key, install).unwrap();
    }

    #[test]
    fn entry_is_reused_only_with_its_key_and_all_its_files() {
        let cache = TempDir::new("cache-entry");
        let entry = cache.join("tool");
        install_tool(&entry, CacheKey::of(1));

        assert!(is_complete(&entry, CacheKey::of(1)));
        assert!(!is_complete(&entry, CacheKey::of(2)));

        fs::remove_file(entry.join("bin/tool")).unwrap();
        assert!(!is_complete(&entry, CacheKey::of(1)));
    }

    #[test]
    fn failed_installation_is_not_reused() {
        let cache = TempDir::new("cache-failure");
        let entry = cache.join("tool");
        install_tool(&entry, CacheKey::of(1));

        assert!(fill(&entry, CacheKey::of(1), |_| fail("no network")).is_err());
        assert!(!is_complete(&entry, CacheKey::of(1)));
    }

    #[test]
    fn only_idle_entries_are_removed() {
        let cache = TempDir::new("cache-idle");
        install_tool(&cache.join("old"), CacheKey::of(1));
        install_tool(&cache.join("new"), CacheKey::of(2));
        File::open(cache.join("old"))
            .unwrap()
            .set_modified(UNIX_EPOCH)
            .unwrap();

        remove_idle_entries(&cache).unwrap();

        assert!(!cache.join("old").exists());
        assert!(cache.join("new").exists());
    }
}
