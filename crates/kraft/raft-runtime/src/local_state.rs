//! The files that say what a node may do in the quorum, and what happens to them after a loss (RFC 0007).

use crate::names::{METADATA_DIR, METADATA_TOPIC};
use crate::replay;
use crate::replay::LoadError;
use partition_log::{
    Disk, DiskError, LogError, OffsetCheckpoint, checkpoint_name, parse_file_name,
};
use raft::{ElectionState, SnapshotId};
use std::path::{Path, PathBuf};
use types::{LeaderEpoch, TopicPartition};

pub(crate) const QUORUM_STATE_FILE: &str = "quorum-state";
/// An empty file that exists while the node's log may lack records that the node has acknowledged.
const CATCHING_UP_FILE: &str = "thalweg.catching-up";
/// The start of the names of the directories to which damaged logs are moved.
pub(crate) const DAMAGED_PREFIX: &str = "damaged";
/// The number of quorum epochs to skip in order to pass every epoch that a node can have forgotten.
const QUORUM_EPOCH_GAP: i32 = 100_000;
/// The maximum number of old logs that are kept for the same reason.
const MAX_SET_ASIDE_LOGS: usize = 8;

/// The contents of `quorum-state`.
pub(crate) enum StoredElectionState {
    Intact(ElectionState),
    Missing,
    Damaged(LogError),
}

pub(crate) fn read_election_state(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<StoredElectionState, LogError> {
    let path = dir.join(QUORUM_STATE_FILE);
    let error = match disk.read(&path) {
        Ok(None) => return Ok(StoredElectionState::Missing),
        Ok(Some(bytes)) => match ElectionState::from_json(&String::from_utf8_lossy(&bytes)) {
            Ok(state) => return Ok(StoredElectionState::Intact(state)),
            Err(error) => replay::damaged(&path, error),
        },
        Err(error) => DiskError::context("read", &path)(error).into(),
    };

    match error {
        LoadError::Damaged(error) => Ok(StoredElectionState::Damaged(error)),
        LoadError::Other(error) => Err(error),
    }
}

/// Returns an epoch in which a node that last knew `epoch` cannot have voted or led.
pub(crate) fn unused_epoch_after(epoch: LeaderEpoch) -> LeaderEpoch {
    LeaderEpoch(epoch.0.max(0).saturating_add(QUORUM_EPOCH_GAP))
}

/// Removes the metadata log's entry from the recovery point checkpoint. Must be called before the log is fully
/// truncated, and only while the node is not running, because it takes no lock.
pub(crate) fn remove_recovery_point(disk: &dyn Disk, root: &Path) -> Result<(), LogError> {
    let path = root.join(checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE);
    let mut checkpoint = OffsetCheckpoint::load(disk, &path)?;

    let removed = checkpoint.0.remove(&TopicPartition::new(METADATA_TOPIC, 0));
    if removed.is_some() {
        checkpoint.store(disk, &path)?;
    }
    Ok(())
}

pub(crate) fn is_catching_up(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    let path = dir.join(CATCHING_UP_FILE);
    let contents = disk
        .read(&path)
        .map_err(DiskError::context("read", &path))?;
    Ok(contents.is_some())
}

pub(crate) fn mark_catching_up(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    let path = dir.join(CATCHING_UP_FILE);
    disk.replace_atomically(&path, &[])
        .map_err(DiskError::context("write", &path))
}

pub(crate) fn mark_caught_up(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    let path = dir.join(CATCHING_UP_FILE);
    match disk.remove_file(&path) {
        Ok(()) => disk.sync_dir(dir).map_err(DiskError::context("sync", dir)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(DiskError::context("remove", &path)(error)),
    }
}

/// Moves the segments and snapshots of the metadata log in the log directory `root` to a new subdirectory whose name
/// starts with `prefix`, and returns its path. Only the snapshot `keep` stays. The files are never deleted.
pub(crate) fn set_log_aside(
    disk: &dyn Disk,
    root: &Path,
    prefix: &str,
    keep: Option<SnapshotId>,
) -> Result<PathBuf, LogError> {
    let dir = root.join(METADATA_DIR);
    let entries = disk
        .list_names(&dir)
        .map_err(DiskError::context("list", &dir))?;
    let mut names: Vec<String> = entries.into_iter().map(|(name, _)| name).collect();

    let mut candidates = (1..=MAX_SET_ASIDE_LOGS).map(|number| format!("{prefix}-{number}"));
    let Some(unused) = candidates.find(|candidate| !names.contains(candidate)) else {
        let reason = format!(
            "it already has {MAX_SET_ASIDE_LOGS} directories named {prefix}-N; check the disk, and move them elsewhere"
        );
        return Err(LogError::malformed(&dir, reason));
    };

    let target = dir.join(unused);
    remove_recovery_point(disk, root)?;
    disk.create_dir(&target)
        .map_err(DiskError::context("create", &target))?;
    disk.sync_dir(&dir)
        .map_err(DiskError::context("sync", &dir))?;

    // In descending order, the epoch checkpoint is moved first, and an interruption leaves a prefix of the log.
    names.sort_unstable_by(|a, b| b.cmp(a));
    for name in names {
        if is_set_aside(&name, keep) {
            let path = dir.join(&name);
            disk.rename(&path, &target.join(&name))
                .map_err(DiskError::context("rename", &path))?;
        }
    }

    for changed in [&target, &dir] {
        disk.sync_dir(changed)
            .map_err(DiskError::context("sync", changed))?;
    }
    Ok(target)
}

/// Returns whether the file `name` belongs to the log, and is not the snapshot `keep`.
fn is_set_aside(name: &str, keep: Option<SnapshotId>) -> bool {
    if let Some(snapshot) = SnapshotId::parse(name) {
        return Some(snapshot) != keep;
    }

    let is_segment_file = parse_file_name(name).is_some();
    is_segment_file || name == "leader-epoch-checkpoint" || name == "partition.metadata"
}
