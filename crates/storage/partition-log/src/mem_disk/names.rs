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
pub(super) enum Node {
    /// A file, by index.
    File(usize),
    /// A directory, by index.
    Dir(usize),
}

#[derive(Clone, Debug)]
enum Change {
    Put(String, Node),
    Remove(String),
    Rename(String, String),
}

#[derive(Clone, Debug, Default)]
struct Dir {
    visible: BTreeMap<String, Node>,
    durable: BTreeMap<String, Node>,
    unsynced: Vec<Change>,
}

fn apply_change(names: &mut BTreeMap<String, Node>, change: &Change) {
    match change {
        Change::Put(name, node) => drop(names.insert(name.clone(), *node)),
        Change::Remove(name) => drop(names.remove(name)),
        Change::Rename(from, to) => {
            if let Some(node) = names.remove(from) {
                names.insert(to.clone(), node);
            }
        }
    }
}

impl Dir {
    fn apply_unsynced_change(&mut self, change: Change) {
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
    io::Error::new(io::ErrorKind::NotFound, format!("{} does not exist", path.display()))
}

/// Splits a path into its parent directory and file name.
fn split_path(path: &Path) -> io::Result<(&Path, String)> {
    let name = path.file_name().ok_or_else(|| not_found_error(path))?;
    Ok((path.parent().unwrap_or(Path::new("/")), name.to_string_lossy().into_owned()))
}

impl DirectoryTree {
    pub(super) fn new() -> DirectoryTree {
        DirectoryTree { dirs: vec![Dir::default()] }
    }

    pub(super) fn get(&self, path: &Path) -> Option<Node> {
        let mut node = Node::Dir(0);
        for part in path.components() {
            let Component::Normal(name) = part else { continue };
            let Node::Dir(at) = node else { return None };
            node = *self.dirs[at].visible.get(&*name.to_string_lossy())?;
        }
        Some(node)
    }

    fn dir_index(&self, path: &Path) -> io::Result<usize> {
        match self.get(path) {
            Some(Node::Dir(at)) => Ok(at),
            _ => Err(not_found_error(path)),
        }
    }

    pub(super) fn list(&self, path: &Path) -> io::Result<&BTreeMap<String, Node>> {
        Ok(&self.dirs[self.dir_index(path)?].visible)
    }

    /// Returns the indexes of all files under a directory, recursively.
    pub(super) fn files_below(&self, path: &Path) -> io::Result<BTreeSet<usize>> {
        let (mut files, mut dirs) = (BTreeSet::new(), vec![self.dir_index(path)?]);
        while let Some(at) = dirs.pop() {
            for node in self.dirs[at].visible.values() {
                match node {
                    Node::File(number) => drop(files.insert(*number)),
                    Node::Dir(at) => dirs.push(*at),
                }
            }
        }
        Ok(files)
    }

    /// Checks that the parent directory of `path` exists.
    pub(super) fn check_parent_exists(&self, path: &Path) -> io::Result<()> {
        self.dir_index(split_path(path)?.0).map(drop)
    }

    pub(super) fn put(&mut self, path: &Path, node: Node) -> io::Result<()> {
        let (dir, name) = split_path(path)?;
        let at = self.dir_index(dir)?;
        self.dirs[at].apply_unsynced_change(Change::Put(name, node));
        Ok(())
    }

    /// Creates a directory and any missing parents.
    pub(super) fn create_dir(&mut self, path: &Path) -> io::Result<()> {
        let mut above: Vec<&Path> = path.ancestors().collect();
        above.reverse();
        for dir in above {
            match self.get(dir) {
                Some(Node::Dir(_)) => {}
                Some(Node::File(_)) => return Err(io::Error::other(format!("{} is a file", dir.display()))),
                None => {
                    let at = self.dirs.len();
                    self.dirs.push(Dir::default());
                    self.put(dir, Node::Dir(at))?;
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
            self.dirs[old].apply_unsynced_change(Change::Rename(from_name, to_name));
        } else {
            self.dirs[new].apply_unsynced_change(Change::Put(to_name, node));
            self.dirs[old].apply_unsynced_change(Change::Remove(from_name));
        }
        Ok(())
    }

    pub(super) fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        match self.get(path) {
            Some(Node::File(_)) => self.remove(path),
            _ => Err(not_found_error(path)),
        }
    }

    fn remove(&mut self, path: &Path) -> io::Result<()> {
        let (dir, name) = split_path(path)?;
        let at = self.dir_index(dir)?;
        self.dirs[at].apply_unsynced_change(Change::Remove(name));
        Ok(())
    }

    /// Removes a directory's entries one by one, and then the directory itself.
    pub(super) fn remove_dir_all(&mut self, path: &Path) -> io::Result<()> {
        let names: Vec<(String, Node)> = self.list(path)?.iter().map(|(name, node)| (name.clone(), *node)).collect();
        for (name, node) in names {
            match node {
                Node::File(_) => self.remove(&path.join(name))?,
                Node::Dir(_) => self.remove_dir_all(&path.join(name))?,
            }
        }
        self.remove(path)
    }

    pub(super) fn sync(&mut self, path: &Path) -> io::Result<()> {
        let at = self.dir_index(path)?;
        self.sync_dir_at(at);
        Ok(())
    }

    fn sync_dir_at(&mut self, at: usize) {
        let dir = &mut self.dirs[at];
        dir.durable.clone_from(&dir.visible);
        dir.unsynced.clear();
    }

    pub(super) fn sync_all(&mut self) {
        (0..self.dirs.len()).for_each(|at| self.sync_dir_at(at));
    }

    /// Returns the directory tree that survives a power loss. `file` creates the surviving copy of the file with a
    /// given index and returns the copy's index.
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
        dir.unsynced[..surviving].iter().for_each(|change| apply_change(&mut names, change));
        let number = after.dirs.len();
        after.dirs.push(Dir::default());
        for node in names.values_mut() {
            *node = match *node {
                Node::File(at) => Node::File(file(rng, at)),
                Node::Dir(at) => Node::Dir(self.copy_surviving_entries(at, rng, file, after)),
            };
        }
        after.dirs[number] = Dir { visible: names.clone(), durable: names, unsynced: Vec::new() };
        number
    }
}
