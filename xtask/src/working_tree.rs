//! Lists and copies the files of the working tree that Git does not ignore.

use crate::process;
use std::path::Path;
use std::{fs, io};

/// Lists the tracked and the new files, with a NUL after each path.
const LIST_COMMAND: [&str; 6] = [
    "git",
    "ls-files",
    "-z",
    "--cached",
    "--others",
    "--exclude-standard",
];

/// Returns the paths of the tracked files and of the new files that are not ignored, relative to `root`.
pub(crate) fn list_files(root: &Path) -> Result<Vec<String>, String> {
    let listing = process::run_for_stdout(root, &LIST_COMMAND)?;

    // Git also lists deleted files that are still in the index, and links whose targets exist only in an image.
    let paths = listing.split_terminator('\0');
    let existing = paths.filter(|path| root.join(path).is_file());

    Ok(existing.map(str::to_owned).collect())
}

/// Copies the files of [`list_files`] into the directory `destination`.
pub(crate) fn copy(root: &Path, destination: &Path) -> Result<(), String> {
    for path in list_files(root)? {
        copy_file(&root.join(&path), &destination.join(&path))
            .map_err(|error| format!("failed to copy {path}: {error}"))?;
    }

    Ok(())
}

/// Copies a file, and creates the directories that lead to `destination`.
fn copy_file(source: &Path, destination: &Path) -> io::Result<()> {
    let dir = destination.with_file_name("");
    fs::create_dir_all(dir)?;

    fs::copy(source, destination)?;
    Ok(())
}
