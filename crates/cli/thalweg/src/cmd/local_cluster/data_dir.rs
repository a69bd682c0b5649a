//! The directory of a local cluster.

use crate::cmd::storage::new_cluster_id;
use cli_common::output::{Failure, format_count};
use config::Properties;
use std::fs::{DirBuilder, File, TryLockError};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use types::Uuid;

/// The file that records the cluster ID and the number of nodes.
const CLUSTER_FILE: &str = "cluster.properties";
/// Maximum number of attempts to delete a temporary directory. The services of a killed node can create files for a
/// moment longer.
const REMOVE_ATTEMPTS: usize = 10;

/// A data directory. A temporary one is deleted on drop.
pub(crate) struct DataDir {
    pub(crate) path: PathBuf,
    is_temporary: bool,
}

impl DataDir {
    /// Uses the `explicit` directory if one is given, and otherwise creates a new directory in the system's temporary
    /// directory, named after `command`.
    pub(crate) fn new(explicit: Option<&Path>, command: &str) -> Result<DataDir, Failure> {
        if let Some(path) = explicit {
            return Ok(DataDir {
                path: path.to_owned(),
                is_temporary: false,
            });
        }

        let suffix: String = network::random_hex().chars().take(12).collect();
        let path = std::env::temp_dir().join(format!("thalweg-{command}-{suffix}"));
        match DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => Ok(DataDir {
                path,
                is_temporary: true,
            }),
            Err(error) => Err(Failure::msg(format!(
                "cannot create {}: {error}; set TMPDIR, or specify a directory with --data",
                path.display()
            ))),
        }
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        if !self.is_temporary {
            return;
        }

        for attempt in 1..=REMOVE_ATTEMPTS {
            let Err(error) = std::fs::remove_dir_all(&self.path) else {
                return;
            };

            let should_retry =
                error.kind() == ErrorKind::DirectoryNotEmpty && attempt < REMOVE_ATTEMPTS;
            if !should_retry {
                eprintln!("thalweg: failed to remove {}: {error}", self.path.display());
                return;
            }
        }
    }
}

/// The exclusive use of a cluster's directory.
pub(super) struct ClusterLock {
    pub(super) cluster_id: Uuid,
    _file: File,
}

impl ClusterLock {
    /// Locks `dir` for a cluster of `count` nodes. Creates the directory and a cluster ID if they do not exist yet.
    pub(super) fn acquire(dir: &Path, count: usize) -> Result<ClusterLock, Failure> {
        let shown = dir.display();
        if dir.join("meta.properties").exists() {
            return Err(Failure::msg(format!(
                "{shown} is the log directory of a node: start it with `thalweg server`, or specify another directory \
                 with --data"
            )));
        }

        let path = dir.join(CLUSTER_FILE);
        let mut file = open_locked(dir, &path)?;

        let mut text = String::new();
        file.read_to_string(&mut text).map_err(path_error(&path))?;
        if text.is_empty() {
            text = format!("cluster.id={}\nnodes={count}\n", new_cluster_id()?);
            file.write_all(text.as_bytes()).map_err(path_error(&path))?;
        }

        let stored = Properties::parse(&text);
        let cluster_id = stored.get("cluster.id").and_then(|id| id.parse().ok());
        let nodes = stored
            .get("nodes")
            .and_then(|nodes| nodes.parse::<usize>().ok());
        let (Some(cluster_id), Some(nodes)) = (cluster_id, nodes) else {
            return Err(Failure::msg(format!(
                "{} has no valid cluster.id and nodes: specify another directory with --data",
                path.display()
            )));
        };
        if nodes != count {
            return Err(Failure::msg(format!(
                "{shown} contains a cluster of {}, not {count}: pass --nodes {nodes}, or specify another directory \
                 with --data",
                format_count(nodes, "node")
            )));
        }

        Ok(ClusterLock {
            cluster_id,
            _file: file,
        })
    }
}

/// Opens and locks the file `path` in `dir`. Creates both if they do not exist.
fn open_locked(dir: &Path, path: &Path) -> Result<File, Failure> {
    std::fs::create_dir_all(dir).map_err(path_error(dir))?;
    let file = File::options()
        .read(true)
        .append(true)
        .create(true)
        .open(path)
        .map_err(path_error(path))?;

    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Failure::msg(format!(
            "{} is in use by a running cluster: stop it, or specify another directory with --data",
            dir.display()
        ))),
        Err(TryLockError::Error(error)) => Err(path_error(path)(error)),
    }
}

/// Returns a function that adds `path` to an I/O error.
pub(super) fn path_error(path: &Path) -> impl Fn(std::io::Error) -> Failure {
    move |error| Failure::msg(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::DataDir;

    #[test]
    fn temporary_directory_is_never_reused() {
        let first = DataDir::new(None, "test").expect("the directory should be created");
        let second = DataDir::new(None, "test").expect("a second directory should be created");
        assert_ne!(first.path, second.path);
        let (second_path, path) = (second.path.clone(), first.path.clone());
        drop(first);
        assert!(!path.exists() && second_path.exists());
    }
}
