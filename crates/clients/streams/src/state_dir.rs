//! A process's state directory, which also stores its process ID so that the ID survives restarts.
//!
//! Several processes of one application may run on one machine with the same `state.dir`. Each locks the first unlocked
//! subdirectory, so a restarted process gets either its previous subdirectory or one that another process left behind.

use crate::error::Error;
use std::fs::{File, TryLockError};
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use types::{SeededRng, Uuid};

/// The maximum number of processes of one application on one machine. Exceeding it is assumed to be a mistake.
const MAX_PROCESSES: usize = 1000;

/// The file with the version of the format of all files and stores in a state directory. A directory without it has
/// version 1, so this release does not write it.
const FORMAT_FILE: &str = "format-version";
const FORMAT_VERSION: &str = "1";

pub(crate) struct StateDir {
    path: PathBuf,
    process: Uuid,
    /// The directory lock, held until the process exits for any reason.
    _lock: File,
}

impl StateDir {
    /// Locks the first free state directory under `root`.
    pub(crate) fn lock_first_free(root: &Path, application: &str) -> Result<StateDir, Error> {
        for number in 0..MAX_PROCESSES {
            let path = root.join(application).join(number.to_string());
            let locked = StateDir::try_lock(&path).map_err(|error| {
                Error::State(format!(
                    "cannot store state in {}: {error}; set state.dir to another directory",
                    path.display()
                ))
            })?;
            if let Some(state_dir) = locked {
                return Ok(state_dir);
            }
        }

        let root = root.join(application);
        Err(Error::State(format!(
            "{MAX_PROCESSES} processes already store state in {}, which is the limit",
            root.display()
        )))
    }

    /// Creates and locks the directory. Returns `None` if another process holds its lock.
    fn try_lock(path: &Path) -> std::io::Result<Option<StateDir>> {
        std::fs::create_dir_all(path)?;
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path.join("lock"))?;

        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(error),
        }

        check_format_version(path)?;

        Ok(Some(StateDir {
            path: path.to_owned(),
            process: process_id(&path.join("process"))?,
            _lock: lock,
        }))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the process ID used with the group and the transaction coordinator. It is stable across restarts.
    pub(crate) fn process_id(&self) -> Uuid {
        self.process
    }
}

/// Fails if a later release has changed the format of the state directory `dir`. This release would take its stores for
/// damaged ones and delete them.
fn check_format_version(dir: &Path) -> std::io::Result<()> {
    let text = match std::fs::read_to_string(dir.join(FORMAT_FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        text => text?,
    };

    match text.trim() {
        FORMAT_VERSION => Ok(()),
        version => Err(std::io::Error::other(format!(
            "it has format version {version}, which needs a later release of Thalweg"
        ))),
    }
}

/// Reads the process ID from a file, generating one if there is none.
fn process_id(path: &Path) -> std::io::Result<Uuid> {
    match std::fs::read_to_string(path) {
        Ok(text) => match text.trim().parse() {
            Ok(id) => return Ok(id),
            // The file does not contain a valid ID, for example because a power loss left it empty.
            Err(error) => {
                tracing::warn!("{}: {error}; generating a new process ID", path.display())
            }
        },
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }

    let mut seed = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut seed)?;
    let id = Uuid::random(&mut SeededRng::new(u64::from_ne_bytes(seed)));
    std::fs::write(path, id.to_string())?;
    Ok(id)
}

#[cfg(test)]
mod tests {
    use super::StateDir;
    use test_util::TempDir;

    #[test]
    fn released_state_directory_is_reused_with_same_process_id() {
        let scratch = TempDir::new("state-dir");
        let first =
            StateDir::lock_first_free(&scratch, "app").expect("a state directory should be locked");
        let second = StateDir::lock_first_free(&scratch, "app")
            .expect("a second state directory should be locked");
        assert_ne!(
            (first.path(), first.process_id()),
            (second.path(), second.process_id())
        );
        let (path, process) = (first.path().to_owned(), first.process_id());
        drop(first);
        let again = StateDir::lock_first_free(&scratch, "app")
            .expect("the first state directory should be locked again");
        assert_eq!((again.path(), again.process_id()), (&*path, process));
    }

    #[test]
    fn state_directory_of_a_later_release_is_refused() {
        let scratch = TempDir::new("state-dir");
        let dir = scratch.join("app/0");
        std::fs::create_dir_all(&dir).expect("the directory should be created");
        std::fs::write(dir.join("format-version"), "2\n").expect("the version should be written");

        let locked = StateDir::lock_first_free(&scratch, "app").map(drop);

        let error = locked.expect_err("the directory should be refused");
        assert!(error.to_string().contains("format version 2"), "{error}");
        assert!(!dir.join("process").exists());
    }
}
