//! Simulated directories: their visible entries, their durable entries and the unsynced changes between them.
//!
//! Changes to one directory become durable in order, as with a journaling file system. There is no ordering between
//! directories. Directories directly under the root act as mount points and are always durable.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path};
use types::SeededRng;

/// The file or directory that an entry refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DirEntryTarget {
    /// A file, by index.
    File(usize),
    /// A directory, by index.
    Dir(usize),
}

#[derive(Clone, Debug)]
enum UnsyncedDirChange {
    Put(String, DirEntryTarget),
    Remove(String),
    Rename(String, String),
}

#[derive(Clone, Debug, Default)]
struct Dir {
    visible: BTreeMap<String, DirEntryTarget>,
    durable: BTreeMap<String, DirEntryTarget>,
    unsynced: Vec<UnsyncedDirChange>,
}

fn apply_change(names: &mut BTreeMap<String, DirEntryTarget>, change: &UnsyncedDirChange) {
    match change {
        UnsyncedDirChange::Put(name, node) => {
            names.insert(name.clone(), *node);
        }
        UnsyncedDirChange::Remove(name) => {
            names.remove(name);
        }
        UnsyncedDirChange::Rename(from, to) => {
            if let Some(node) = names.remove(from) {
                names.insert(to.clone(), node);
            }
        }
    }
}

impl Dir {
    fn apply_unsynced_change(&mut self, change: UnsyncedDirChange) {
        apply_change(&mut self.visible, &change);
        self.unsynced.push(change);
    }

    fn sync(&mut self) {
        self.durable.clone_from(&self.visible);
        self.unsynced.clear();
    }

    /// Returns the durable entries with a random prefix of the unsynced changes applied.
    fn entries_after_power_loss(&self, rng: &mut SeededRng) -> BTreeMap<String, DirEntryTarget> {
        let change_count = self.unsynced.len();
        let surviving_count = match rng.below(4) {
            0 => 0,
            1 => change_count,
            _ => rng.below(change_count as u64 + 1) as usize,
        };

        let mut entries = self.durable.clone();
        for change in &self.unsynced[..surviving_count] {
            apply_change(&mut entries, change);
        }
        entries
    }
}

/// The directory tree. The root has index 0.
#[derive(Clone, Debug)]
pub(super) struct DirectoryTree {
    dirs: Vec<Dir>,
}

pub(super) fn not_found_error(path: &Path) -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        format!("{} does not exist", path.display()),
    )
}

/// Splits a path into its parent directory and file name.
fn split_path(path: &Path) -> io::Result<(&Path, String)> {
    let name = path.file_name().ok_or_else(|| not_found_error(path))?;
    Ok((
        path.parent().unwrap_or(Path::new("/")),
        name.to_string_lossy().into_owned(),
    ))
}

impl DirectoryTree {
    pub(super) fn new() -> DirectoryTree {
        DirectoryTree {
            dirs: vec![Dir::default()],
        }
    }

    pub(super) fn get(&self, path: &Path) -> Option<DirEntryTarget> {
        let mut node = DirEntryTarget::Dir(0);
        for part in path.components() {
            let Component::Normal(name) = part else {
                continue;
            };
            let DirEntryTarget::Dir(index) = node else {
                return None;
            };
            node = *self.dirs[index].visible.get(&*name.to_string_lossy())?;
        }
        Some(node)
    }

    fn dir_index(&self, path: &Path) -> io::Result<usize> {
        match self.get(path) {
            Some(DirEntryTarget::Dir(index)) => Ok(index),
            _ => Err(not_found_error(path)),
        }
    }

    pub(super) fn list(&self, path: &Path) -> io::Result<&BTreeMap<String, DirEntryTarget>> {
        Ok(&self.dirs[self.dir_index(path)?].visible)
    }

    /// Returns the indexes of all files under a directory, recursively.
    pub(super) fn files_below(&self, path: &Path) -> io::Result<BTreeSet<usize>> {
        let mut files = BTreeSet::new();
        let mut unvisited_dirs = vec![self.dir_index(path)?];

        while let Some(index) = unvisited_dirs.pop() {
            for node in self.dirs[index].visible.values() {
                match *node {
                    DirEntryTarget::File(inode) => {
                        files.insert(inode);
                    }
                    DirEntryTarget::Dir(subdir) => unvisited_dirs.push(subdir),
                }
            }
        }

        Ok(files)
    }

    /// Checks that the parent directory of `path` exists.
    pub(super) fn check_parent_exists(&self, path: &Path) -> io::Result<()> {
        let (parent, _) = split_path(path)?;
        self.dir_index(parent).map(drop)
    }

    pub(super) fn put(&mut self, path: &Path, node: DirEntryTarget) -> io::Result<()> {
        let (dir, name) = split_path(path)?;
        let index = self.dir_index(dir)?;
        self.dirs[index].apply_unsynced_change(UnsyncedDirChange::Put(name, node));
        Ok(())
    }

    /// Creates a directory and any missing parents.
    pub(super) fn create_dir(&mut self, path: &Path) -> io::Result<()> {
        let ancestors: Vec<&Path> = path.ancestors().collect();

        for dir in ancestors.into_iter().rev() {
            match self.get(dir) {
                Some(DirEntryTarget::Dir(_)) => {}
                Some(DirEntryTarget::File(_)) => {
                    return Err(io::Error::other(format!("{} is a file", dir.display())));
                }
                None => self.add_dir(dir)?,
            }
        }
        Ok(())
    }

    /// Adds an empty directory to its parent, which must exist.
    fn add_dir(&mut self, path: &Path) -> io::Result<()> {
        let index = self.dirs.len();
        self.dirs.push(Dir::default());
        self.put(path, DirEntryTarget::Dir(index))?;

        let is_mount_point = path.parent() == Some(Path::new("/"));
        if is_mount_point {
            self.sync(Path::new("/"))?;
        }
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let node = self.get(from).ok_or_else(|| not_found_error(from))?;

        let (from_parent, from_name) = split_path(from)?;
        let (to_parent, to_name) = split_path(to)?;
        let from_dir = self.dir_index(from_parent)?;
        let to_dir = self.dir_index(to_parent)?;

        if from_dir == to_dir {
            self.dirs[from_dir]
                .apply_unsynced_change(UnsyncedDirChange::Rename(from_name, to_name));
        } else {
            self.dirs[to_dir].apply_unsynced_change(UnsyncedDirChange::Put(to_name, node));
            self.dirs[from_dir].apply_unsynced_change(UnsyncedDirChange::Remove(from_name));
        }
        Ok(())
    }

    pub(super) fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        match self.get(path) {
            Some(DirEntryTarget::File(_)) => self.remove(path),
            _ => Err(not_found_error(path)),
        }
    }

    fn remove(&mut self, path: &Path) -> io::Result<()> {
        let (dir, name) = split_path(path)?;
        let index = self.dir_index(dir)?;
        self.dirs[index].apply_unsynced_change(UnsyncedDirChange::Remove(name));
        Ok(())
    }

    /// Removes a directory's entries one by one, and then the directory itself.
    pub(super) fn remove_dir_all(&mut self, path: &Path) -> io::Result<()> {
        for (name, node) in self.list(path)?.clone() {
            match node {
                DirEntryTarget::File(_) => self.remove(&path.join(name))?,
                DirEntryTarget::Dir(_) => self.remove_dir_all(&path.join(name))?,
            }
        }
        self.remove(path)
    }

    pub(super) fn sync(&mut self, path: &Path) -> io::Result<()> {
        let index = self.dir_index(path)?;
        self.dirs[index].sync();
        Ok(())
    }

    pub(super) fn sync_all(&mut self) {
        for dir in &mut self.dirs {
            dir.sync();
        }
    }

    /// Returns the directory tree as it would be after a power loss. The `file` callback is given the index of a file,
    /// creates the copy of it that survives, and returns the index of that copy.
    pub(super) fn after_power_loss(
        &self,
        rng: &mut SeededRng,
        file: &mut dyn FnMut(&mut SeededRng, usize) -> usize,
    ) -> DirectoryTree {
        let mut after = DirectoryTree { dirs: Vec::new() };
        self.copy_surviving_entries(0, rng, file, &mut after);
        after
    }

    /// Adds what survives of the directory at `index` to `after`, recursively. Returns the index of the copy.
    fn copy_surviving_entries(
        &self,
        index: usize,
        rng: &mut SeededRng,
        file: &mut dyn FnMut(&mut SeededRng, usize) -> usize,
        after: &mut DirectoryTree,
    ) -> usize {
        let mut names = self.dirs[index].entries_after_power_loss(rng);

        let copy_index = after.dirs.len();
        after.dirs.push(Dir::default());

        for node in names.values_mut() {
            *node = match *node {
                DirEntryTarget::File(inode) => DirEntryTarget::File(file(rng, inode)),
                DirEntryTarget::Dir(subdir) => {
                    DirEntryTarget::Dir(self.copy_surviving_entries(subdir, rng, file, after))
                }
            };
        }

        after.dirs[copy_index] = Dir {
            visible: names.clone(),
            durable: names,
            unsynced: Vec::new(),
        };
        copy_index
    }
}
