//! The private directory that holds an engine's spill files.
//!
//! An engine locks its directory while it runs. A directory that is not locked was left by a process that was killed,
//! and the next engine removes it.

use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const PREFIX: &str = "thalweg-spill-";

pub(super) struct SpillDirectory {
    pub(super) path: PathBuf,
    _lock: File,
}

impl SpillDirectory {
    /// Removes the abandoned spill directories in `parent`, and creates and locks a new one.
    pub(super) fn create(parent: &Path) -> io::Result<SpillDirectory> {
        fs::create_dir_all(parent)?;
        remove_abandoned(parent)?;

        // The directory gets its prefix only after it is locked, so that no other engine removes it in between.
        let id = RandomState::new().hash_one(std::process::id());
        let hidden = parent.join(format!(".{PREFIX}{id:016x}"));
        DirBuilder::new().mode(0o700).create(&hidden)?;
        let lock = File::open(&hidden)?;
        lock.lock()?;

        let path = parent.join(format!("{PREFIX}{id:016x}"));
        fs::rename(&hidden, &path)?;
        Ok(SpillDirectory { path, _lock: lock })
    }
}

impl Drop for SpillDirectory {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

/// Removes the spill directories in `parent` that no engine has locked.
fn remove_abandoned(parent: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent)? {
        let entry = entry?;
        let is_candidate = is_spill_directory(&entry.file_name().to_string_lossy())
            && entry.file_type().is_ok_and(|kind| kind.is_dir());

        // Another user's directory cannot be opened, and a running engine's directory cannot be locked.
        if is_candidate
            && File::open(entry.path()).is_ok_and(|directory| directory.try_lock().is_ok())
        {
            remove(&entry.path());
        }
    }
    Ok(())
}

fn is_spill_directory(name: &str) -> bool {
    name.strip_prefix(PREFIX)
        .is_some_and(|id| id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

fn remove(path: &Path) {
    if let Err(error) = fs::remove_dir_all(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "failed to remove a spill directory");
    }
}
