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
        UnsyncedDirChange::Put(name, node) => drop(names.insert(name.clone(), *node)),
        UnsyncedDirChange::Remove(name) => drop(names.remove(name)),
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
            let DirEntryTarget::Dir(at) = node else {
                return None;
            };
            node = *self.dirs[at].visible.get(&*name.to_string_lossy())?;
        }
        Some(node)
    }

    fn dir_index(&self, path: &Path) -> io::Result<usize> {
        match self.get(path) {
            Some(DirEntryTarget::Dir(at)) => Ok(at),
            _ => Err(not_found_error(path)),
        }
    }

    pub(super) fn list(&self, path: &Path) -> io::Result<&BTreeMap<String, DirEntryTarget>> {
        Ok(&self.dirs[self.dir_index(path)?].visible)
    }

    /// Returns the indexes of all files under a directory, recursively.
    pub(super) fn files_below(&self, path: &Path) -> io::Result<BTreeSet<usize>> {
        let (mut files, mut dirs) = (BTreeSet::new(), vec![self.dir_index(path)?]);
        while let Some(at) = dirs.pop() {
            for node in self.dirs[at].visible.values() {
                match node {
                    DirEntryTarget::File(number) => drop(files.insert(*number)),
                    DirEntryTarget::Dir(at) => dirs.push(*at),
                }
            }
        }
        Ok(files)
    }

    /// Checks that the parent directory of `path` exists.
    pub(super) fn check_parent_exists(&self, path: &Path) -> io::Result<()> {
        self.dir_index(split_path(path)?.0).map(drop)
    }

    pub(super) fn put(&mut self, path: &Path, node: DirEntryTarget) -> io::Result<()> {
        let (dir, name) = split_path(path)?;
        let at = self.dir_index(dir)?;
        self.dirs[at].apply_unsynced_change(UnsyncedDirChange::Put(name, node));
        Ok(())
    }

    /// Creates a directory and any missing parents.
    pub(super) fn create_dir(&mut self, path: &Path) -> io::Result<()> {
        let mut above: Vec<&Path> = path.ancestors().collect();
        above.reverse();
        for dir in above {
            match self.get(dir) {
                Some(DirEntryTarget::Dir(_)) => {}
                Some(DirEntryTarget::File(_)) => {
                    return Err(io::Error::other(format!("{} is a file", dir.display())));
                }
                None => {
                    let at = self.dirs.len();
                    self.dirs.push(Dir::default());
                    self.put(dir, DirEntryTarget::Dir(at))?;
                    if dir.parent() == Some(Path::new("/")) {
                        self.sync(Path::new("/"))?;
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let node = self.get(from).ok_or_else(|| not_found_error(from))?;
        let ((from_dir, from_name), (to_dir, to_name)) = (split_path(from)?, split_path(to)?);
        let (old, new) = (self.dir_index(from_dir)?, self.dir_index(to_dir)?);
        if old == new {
            self.dirs[old].apply_unsynced_change(UnsyncedDirChange::Rename(from_name, to_name));
        } else {
            self.dirs[new].apply_unsynced_change(UnsyncedDirChange::Put(to_name, node));
            self.dirs[old].apply_unsynced_change(UnsyncedDirChange::Remove(from_name));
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
        let at = self.dir_index(dir)?;
        self.dirs[at].apply_unsynced_change(UnsyncedDirChange::Remove(name));
        Ok(())
    }

    /// Removes a directory's entries one by one, and then the directory itself.
    pub(super) fn remove_dir_all(&mut self, path: &Path) -> io::Result<()> {
        let names: Vec<(String, DirEntryTarget)> = self
            .list(path)?
            .iter()
            .map(|(name, node)| (name.clone(), *node))
            .collect();
        for (name, node) in names {
            match node {
                DirEntryTarget::File(_) => self.remove(&path.join(name))?,
                DirEntryTarget::Dir(_) => self.remove_dir_all(&path.join(name))?,
            }
        }
        self.remove(path)
    }

    pub(super) fn sync(&mut self, path: &Path) -> io::Result<()> {
        let at = self.dir_index(path)?;
        self.sync_dir_by_index(at);
        Ok(())
    }

    fn sync_dir_by_index(&mut self, at: usize) {
        let dir = &mut self.dirs[at];
        dir.durable.clone_from(&dir.visible);
        dir.unsynced.clear();
    }

    pub(super) fn sync_all(&mut self) {
        (0..self.dirs.len()).for_each(|at| self.sync_dir_by_index(at));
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

    fn copy_surviving_entries(
        &self,
        at: usize,
        rng: &mut SeededRng,
        file: &mut dyn FnMut(&mut SeededRng, usize) -> usize,
        after: &mut DirectoryTree,
    ) -> usize {
        let dir = &self.dirs[at];
        let all = dir.unsynced.len();
        let surviving = match rng.below(4) {
            0 => 0,
            1 => all,
            _ => rng.below(all as u64 + 1) as usize,
        };
        let mut names = dir.durable.clone();
        dir.unsynced[..surviving]
            .iter()
            .for_each(|change| apply_change(&mut names, change));
        let number = after.dirs.len();
        after.dirs.push(Dir::default());
        for node in names.values_mut() {
            *node = match *node {
                DirEntryTarget::File(at) => DirEntryTarget::File(file(rng, at)),
                DirEntryTarget::Dir(at) => {
                    DirEntryTarget::Dir(self.copy_surviving_entries(at, rng, file, after))
                }
            };
        }
        after.dirs[number] = Dir {
            visible: names.clone(),
            durable: names,
            unsynced: Vec::new(),
        };
        number
    }
}
