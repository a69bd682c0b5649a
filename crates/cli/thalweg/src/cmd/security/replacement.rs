//! Replaces files in the directory of `thalweg security`, and keeps the previous ones in a numbered backup directory.
//!
//! Each file is replaced by a rename, so a running node never reads half of it. Files are replaced in the order in
//! which they were added. Commands add `cluster.json` after the files that it describes, so you can repeat a command
//! that was interrupted.

use super::files::create_private_dir;
use cli_common::output::Failure;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

const BACKUP_DIR: &str = "backup";

/// A list of changes to files. Paths are relative to the directory.
pub(super) struct Replacement<'a> {
    pub(super) dir: &'a Path,
    changes: Vec<FileChange>,
}

struct FileChange {
    path: PathBuf,
    /// `None` removes the file.
    contents: Option<String>,
}

impl<'a> Replacement<'a> {
    pub(super) fn new(dir: &'a Path) -> Replacement<'a> {
        Replacement {
            dir,
            changes: Vec::new(),
        }
    }

    /// Adds a file to write. An existing file keeps its owner and mode, and only its owner can read a new one.
    pub(super) fn write(&mut self, path: impl Into<PathBuf>, contents: &str) {
        self.changes.push(FileChange {
            path: path.into(),
            contents: Some(contents.to_owned()),
        });
    }

    pub(super) fn remove(&mut self, path: impl Into<PathBuf>) {
        self.changes.push(FileChange {
            path: path.into(),
            contents: None,
        });
    }

    /// Returns the affected files, including the directory's own path.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        self.changes
            .iter()
            .map(|change| self.dir.join(&change.path))
            .collect()
    }

    /// Makes the changes. Returns the directory with the previous files.
    pub(super) fn apply(&self) -> Result<PathBuf, Failure> {
        let backup_dir = self.back_up()?;

        for change in &self.changes {
            let path = self.dir.join(&change.path);
            let outcome = match &change.contents {
                Some(contents) => replace_file(&path, contents.as_bytes()),
                None => fs::remove_file(&path),
            };

            outcome.map_err(|error| {
                Failure::msg(format!(
                    "cannot change {}: {error}. Fix that and repeat the command; the previous files are in {}",
                    path.display(),
                    backup_dir.display()
                ))
            })?;
        }

        Ok(backup_dir)
    }

    /// Copies the existing files that will change to a new numbered backup directory, and returns it.
    fn back_up(&self) -> Result<PathBuf, Failure> {
        let backup_dir = (1_u64..)
            .map(|number| self.dir.join(BACKUP_DIR).join(number.to_string()))
            .find(|dir| !dir.exists())
            .expect("a directory has finitely many entries");
        create_private_dir(&backup_dir)?;

        for change in &self.changes {
            let path = self.dir.join(&change.path);
            let failure =
                |error| Failure::msg(format!("cannot back up {}: {error}", path.display()));

            let contents = match fs::read(&path) {
                Ok(contents) => contents,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(failure(error)),
            };

            let copy = backup_dir.join(&change.path);
            create_private_dir(parent(&copy))?;
            replace_file(&copy, &contents).map_err(failure)?;
        }

        Ok(backup_dir)
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().expect("the path was joined to a directory")
}

fn replace_file(path: &Path, contents: &[u8]) -> io::Result<()> {
    let temporary = path.with_added_extension(format!("{}.new", std::process::id()));
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&temporary)?;

    if path.exists() {
        copy_access(&fs::metadata(path)?, &file)?;
    }

    file.write_all(contents)?;
    file.sync_all()?;

    fs::rename(&temporary, path)?;
    File::open(parent(path))?.sync_all()
}

/// Gives `file` the owner and mode of the file that it replaces, so that a node that runs as another user can read it.
fn copy_access(previous: &Metadata, file: &File) -> io::Result<()> {
    fchown(file, Some(previous.uid()), Some(previous.gid()))?;

    file.set_permissions(previous.permissions())
}
