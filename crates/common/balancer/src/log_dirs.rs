//! Relieves a nearly full disk by moving a replica to another disk of the same broker.
//!
//! This is the last resort, for a disk that reassignments have not kept below [`crate::DISK_CEILING_PERCENT`]. They
//! cannot if, for example, every broker has a replica of every partition.

use crate::OnlineLogDir;

/// A move fills its target to at most this share. It is far below the ceiling, so that no replica moves back, and so
/// that two log directories on one file system never qualify.
const MAX_TARGET_PERCENT: i128 = 75;

/// A replica that may move between the log directories of its broker.
#[derive(Clone, Copy, Debug)]
pub struct MovableReplica {
    /// The index of its log directory.
    pub dir: usize,
    /// Its size in bytes.
    pub size_bytes: u64,
}

/// The result of [`plan_log_dir_move`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedLogDirMove {
    /// The index of the replica.
    pub replica: usize,
    /// The index of the log directory to move it to.
    pub target_dir: usize,
}

/// Chooses the next replica to move off a disk that is above the ceiling. Returns `None` if there is no such disk, or
/// no other has room. Each replica's `dir` must be an index into `dirs`.
///
/// The smallest replica that is enough is preferred, because it is copied first. Otherwise the largest that fits moves.
#[must_use]
pub fn plan_log_dir_move(
    dirs: &[OnlineLogDir],
    replicas: &[MovableReplica],
) -> Option<PlannedLogDirMove> {
    let (room_bytes, target_dir) = roomiest_dir(dirs)?;

    let mut candidates = Vec::new();
    for (index, replica) in replicas.iter().enumerate() {
        let size_bytes = i128::from(replica.size_bytes);
        let excess_bytes = dirs[replica.dir]
            .disk
            .map_or(0, |disk| -disk.bytes_below_ceiling());

        // Moving an empty replica would free no space.
        if excess_bytes > 0 && (1..=room_bytes).contains(&size_bytes) {
            let remaining_excess = (excess_bytes - size_bytes).max(0);
            candidates.push((remaining_excess, size_bytes, index));
        }
    }

    // The least remaining excess wins, and then the smallest replica.
    let (_, _, replica) = candidates.into_iter().min()?;
    Some(PlannedLogDirMove {
        replica,
        target_dir,
    })
}

/// Returns the most bytes that a directory which is not cordoned can take, and the index of that directory.
fn roomiest_dir(dirs: &[OnlineLogDir]) -> Option<(i128, usize)> {
    let mut targets = Vec::new();
    for (index, dir) in dirs.iter().enumerate() {
        if !dir.is_cordoned
            && let Some(disk) = dir.disk
        {
            targets.push((disk.bytes_below(MAX_TARGET_PERCENT), index));
        }
    }
    targets.into_iter().max()
}

#[cfg(test)]
mod tests {
    use super::{MovableReplica, OnlineLogDir, plan_log_dir_move};
    use crate::DiskUsage;

    /// Returns the size of the replica that moves off the first disk, and its target. All sizes are in percent.
    fn planned(used: &[u64], cordoned: Option<usize>, sizes: &[u64]) -> Option<(u64, usize)> {
        let dir = |(index, used): (usize, &u64)| OnlineLogDir {
            disk: Some(DiskUsage::from_free_space(100, 100 - used)),
            is_cordoned: cordoned == Some(index),
        };
        let dirs = Vec::from_iter(used.iter().enumerate().map(dir));

        let replica = |size: &u64| MovableReplica {
            dir: 0,
            size_bytes: *size,
        };
        let replicas = Vec::from_iter(sizes.iter().map(replica));

        let planned = plan_log_dir_move(&dirs, &replicas)?;
        Some((sizes[planned.replica], planned.target_dir))
    }

    #[test]
    fn smallest_sufficient_replica_moves_to_the_emptiest_open_disk() {
        assert_eq!(planned(&[100, 40, 10], None, &[1, 30, 6]), Some((6, 2)));
        assert_eq!(planned(&[100, 40, 10], Some(2), &[1, 30, 6]), Some((6, 1)));
        assert_eq!(planned(&[100, 70], None, &[1, 3, 30]), Some((3, 1)));
    }

    #[test]
    fn nothing_moves_without_need_or_without_room() {
        assert_eq!(planned(&[95, 0], None, &[10]), None);
        assert_eq!(planned(&[100, 70], None, &[0, 10]), None);
        assert_eq!(planned(&[100], None, &[10]), None);
    }
}
