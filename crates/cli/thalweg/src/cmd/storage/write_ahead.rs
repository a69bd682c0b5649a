//! `thalweg storage replay-wal`, and what the other offline commands do about a write-ahead log.
//!
//! After an unclean shutdown, the segments can lack acknowledged records that only `thalweg.wal` has. A node replays
//! that file when it starts. Apache Kafka cannot, and refuses the directory until the replay has removed its marker.

use crate::cmd::storage::node_files::path_error;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_bytes, format_thousands};
use cli_common::shell_command::shell_quote;
use partition_log::{LogDir, LogDirState, RealDisk, WRITE_AHEAD_FILE, WalReplayStats};
use serde_json::json;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A log directory that no node can use while this value exists. Its write-ahead log has been replayed.
pub(super) struct LockedLogDir {
    pub(super) dir: LogDir,
    pub(super) state: LogDirState,
    replayed: WalReplayStats,
}

/// Replays the write-ahead logs of `dirs`.
pub(super) fn run(dirs: &[PathBuf], format: OutputFormat) -> Result<(), Failure> {
    let mut results = Vec::new();
    let mut lines = Vec::new();
    let mut stale_files = Vec::new();

    for dir in dirs {
        let replayed = lock_log_dir(dir)?.replayed;
        if let Some(file) = &replayed.stale_file {
            stale_files.push(file.display().to_string());
        }

        lines.push(format!(
            "{}: replayed {} into {} segments",
            dir.display(),
            format_bytes(replayed.bytes),
            format_thousands(replayed.segments)
        ));
        results.push(json!({
            "dir": dir.display().to_string(), "bytes": replayed.bytes, "segments": replayed.segments,
            "skipped": replayed.skipped_segments,
        }));
    }

    output::print_result(format, json!({ "dirs": results }), lines.join("\n"))?;

    if stale_files.is_empty() {
        return Ok(());
    }

    Err(Failure::msg(format!(
        "some records were not replayed; they remain in {}",
        stale_files.join(", ")
    )))
}

/// Locks a log directory and replays its write-ahead log, which refers to byte positions that a change may move.
pub(super) fn lock_log_dir(path: &Path) -> Result<LockedLogDir, Failure> {
    let owner = std::fs::metadata(path).map_err(path_error(path))?.uid();
    if owner != 0 && rustix::process::geteuid().is_root() {
        return Err(Failure::msg(format!(
            "run this command as user {owner}, who owns {}: the node could not write to files that root creates",
            path.display()
        )));
    }

    let (dir, state) = LogDir::open(Arc::new(RealDisk::default()), path).map_err(Failure::msg)?;

    let replayed = dir.recover_wal(&state).map_err(Failure::msg)?;
    for reason in &replayed.skipped_segments {
        eprintln!("thalweg: could not recover records from the write-ahead file: {reason}");
    }

    Ok(LockedLogDir {
        dir,
        state,
        replayed,
    })
}

/// Warns about each log directory of `paths` whose segments may be incomplete. For commands that change nothing.
pub(super) fn warn_if_not_replayed(paths: &[impl AsRef<Path>]) {
    let dirs: BTreeSet<PathBuf> = paths
        .iter()
        .filter_map(|path| find_dir_with_wal(path.as_ref()))
        .collect();

    for dir in dirs {
        eprintln!(
            "thalweg: the newest records may be only in {WRITE_AHEAD_FILE}; if the node is not running, first run \
             `thalweg storage replay-wal {}`",
            shell_quote(&dir.to_string_lossy())
        );
    }
}

/// Returns the log directory that `path` belongs to, if it has a write-ahead log. `path` is the log directory itself,
/// a partition directory or a file of a partition.
fn find_dir_with_wal(path: &Path) -> Option<PathBuf> {
    // The command itself reports a path that does not exist.
    let path = path.canonicalize().ok()?;

    let mut candidates = path.ancestors().take(3);
    let dir = candidates.find(|dir| dir.join(WRITE_AHEAD_FILE).exists())?;
    Some(dir.to_owned())
}

#[cfg(test)]
mod tests {
    use super::{WRITE_AHEAD_FILE, find_dir_with_wal};
    use test_util::TempDir;

    #[test]
    fn write_ahead_log_is_found_from_a_log_dir_a_partition_and_a_segment() {
        let temp = TempDir::new("find-wal");
        let log_dir = temp.join("data");
        let partition = log_dir.join("t-0");
        let segment = partition.join("00000000000000000000.log");
        std::fs::create_dir_all(&partition).unwrap();
        std::fs::write(&segment, []).unwrap();
        assert_eq!(find_dir_with_wal(&segment), None);

        std::fs::write(log_dir.join(WRITE_AHEAD_FILE), []).unwrap();

        for path in [&log_dir, &partition, &segment] {
            assert_eq!(find_dir_with_wal(path), log_dir.canonicalize().ok());
        }
    }
}
