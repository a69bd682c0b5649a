//! Reads what is intact in a damaged metadata directory, without changing any file (RFC 0007).

use crate::bootstrap_records::read_bootstrap_records;
use crate::names::METADATA_DIR;
use crate::replay::{LoadError, LogReplay, damaged, load_checked_snapshot};
use crate::settings::raft_settings;
use crate::snapshot_file::LoadedSnapshot;
use crate::snapshot_file::list_snapshot_ids;
use config::NodeConfig;
use partition_log::{Disk, DiskError, LogError, parse_file_name};
use raft::{EpochEnd, VoterSet};
use record::Batches;
use std::path::{Path, PathBuf};
use types::{Offset, Uuid};

/// Returns the voters as of the first damage in the node's metadata, without changing any file.
pub(crate) fn readable_voters(
    disk: &dyn Disk,
    config: &NodeConfig,
    directory_id: Uuid,
) -> Result<VoterSet, LogError> {
    let root = &config.metadata_log_dir;
    let dir = root.join(METADATA_DIR);
    let formatted = match read_bootstrap_records(disk, root, &dir).map_err(LoadError::from) {
        Ok(bootstrap) => bootstrap.voters,
        Err(LoadError::Damaged(_)) => None,
        Err(LoadError::Other(error)) => return Err(error),
    };
    let settings = raft_settings(config, directory_id, formatted);

    let (mut position, snapshot) = read_newest_intact_snapshot(disk, &dir, &mut Vec::new())?;
    let mut replay = LogReplay::new(position.end, snapshot.voters, &settings.voters);
    match replay_segments(disk, &dir, &mut replay, &mut position) {
        Ok(()) | Err(LoadError::Damaged(_)) => Ok(replay.voters.latest().clone()),
        Err(LoadError::Other(error)) => Err(error),
    }
}

/// Returns the newest snapshot that is not damaged, and its position. Without one, the metadata is empty.
pub(crate) fn read_newest_intact_snapshot(
    disk: &dyn Disk,
    dir: &Path,
    damage: &mut Vec<LogError>,
) -> Result<(EpochEnd, LoadedSnapshot), LogError> {
    for id in list_snapshot_ids(disk, dir)?.into_iter().rev() {
        match load_checked_snapshot(disk, dir, id) {
            Ok(snapshot) => return Ok((id.into(), snapshot)),
            Err(LoadError::Damaged(error)) => damage.push(error),
            Err(LoadError::Other(error)) => return Err(error),
        }
    }

    Ok((EpochEnd::EMPTY, LoadedSnapshot::default()))
}

/// Replays the batches after `position`, and advances it. Reads the files directly, because opening a log changes it.
pub(crate) fn replay_segments(
    disk: &dyn Disk,
    dir: &Path,
    replay: &mut LogReplay,
    position: &mut EpochEnd,
) -> Result<(), LoadError> {
    for path in &segments_from(disk, dir, position.end)? {
        let bytes = disk.read(path).map_err(DiskError::context("read", path))?;
        for batch in Batches::new(&bytes.unwrap_or_default()) {
            let batch = batch.map_err(|error| damaged(path, error))?;
            if batch.header.next_offset() <= position.end {
                continue;
            }
            if batch.header.leader_epoch < position.epoch {
                return Err(damaged(
                    path,
                    "a batch has an older epoch than the record before it",
                ));
            }

            replay.apply_batch(&batch, path)?;
            *position = EpochEnd {
                epoch: batch.header.leader_epoch,
                end: replay.next_offset,
            };
        }
    }

    Ok(())
}

/// Returns the paths of the segment that contains `offset` and of the later ones, in order. Damage in an earlier
/// segment does not matter.
fn segments_from(disk: &dyn Disk, dir: &Path, offset: Offset) -> Result<Vec<PathBuf>, DiskError> {
    let names = disk
        .list_names(dir)
        .map_err(DiskError::context("list", dir))?;
    let mut segments = Vec::new();
    for (name, _) in names {
        if let Some((base_offset, "log")) = parse_file_name(&name) {
            segments.push((base_offset, dir.join(&name)));
        }
    }
    segments.sort_unstable();

    let first_after = segments.partition_point(|(base_offset, _)| *base_offset <= offset);
    let needed = segments.into_iter().skip(first_after.saturating_sub(1));
    Ok(needed.map(|(_, path)| path).collect())
}
