//! Tests that Apache Kafka never finds a write-ahead file without the marker, and that the marker does not stay.

use super::{append_to_each_log, commit_logs, create_logs_with_wal};
use crate::write_ahead::{FIRST_WAL_REGION_POSITION, remove_wal_file};
use crate::{
    CleanShutdownMarker, Disk, FaultyMemDisk, LogDir, LogError, MetaProperties, WAL_MARKER_DIR,
    WRITE_AHEAD_FILE, WalReplayStats, parse_partition_dir,
};
use std::path::Path;
use std::sync::Arc;

const ROOT: &str = "/d";

/// Returns whether the log directory has the write-ahead file, and whether it has the marker.
fn file_and_marker(disk: &FaultyMemDisk) -> (bool, bool) {
    let names = disk.list_names(Path::new(ROOT)).unwrap();

    (
        names.contains(&(WRITE_AHEAD_FILE.to_owned(), false)),
        names.contains(&(WAL_MARKER_DIR.to_owned(), true)),
    )
}

/// Returns a formatted log directory after a power loss, with two blocks in its write-ahead file.
fn crashed_disk() -> FaultyMemDisk {
    let disk = FaultyMemDisk::new(1);
    let (wal, mut logs) = create_logs_with_wal(&disk, 3);
    let meta = MetaProperties {
        cluster_id: "cluster".to_owned(),
        node_id: 1,
        directory_id: None,
    };
    meta.store(&disk, Path::new(ROOT)).unwrap();

    for _ in 0..2 {
        append_to_each_log(&mut logs, 10);
        commit_logs(&disk, &wal, &mut logs).unwrap();
    }
    disk.crash()
}

/// Does what both a starting node and `thalweg storage replay-wal` do.
fn recover(disk: &FaultyMemDisk) -> Result<WalReplayStats, LogError> {
    let (dir, state) = LogDir::open(Arc::new(disk.clone()), Path::new(ROOT)).unwrap();
    assert_eq!(state.unknown, [""; 0]);

    dir.recover_wal(&state)
}

#[test]
fn marker_is_not_named_like_a_partition() {
    assert_eq!(parse_partition_dir(WAL_MARKER_DIR), None);
}

#[test]
fn no_power_loss_between_the_first_commit_and_the_shutdown_leaves_the_file_without_the_marker() {
    for operations in 0.. {
        let disk = FaultyMemDisk::new(operations);
        let (wal, mut logs) = create_logs_with_wal(&disk, 3);
        append_to_each_log(&mut logs, 10);

        disk.schedule_power_loss(operations);
        commit_logs(&disk, &wal, &mut logs).unwrap();
        assert_eq!(file_and_marker(&disk.crash()), (true, true));
        wal.remove().unwrap();
        assert_eq!(file_and_marker(&disk.crash()), (false, false));

        let Some(interrupted) = disk.take_crashed_disk() else {
            break;
        };
        assert_ne!(file_and_marker(&interrupted), (true, false), "{operations}");
    }
}

#[test]
fn replay_removes_the_marker_after_the_file() {
    for operations in 0.. {
        let disk = crashed_disk();

        disk.schedule_power_loss(operations);
        assert_eq!(recover(&disk).unwrap().block_count, 2);
        assert_eq!(file_and_marker(&disk.crash()), (false, false));

        let Some(interrupted) = disk.take_crashed_disk() else {
            break;
        };
        assert_ne!(file_and_marker(&interrupted), (true, false), "{operations}");
    }
}

#[test]
fn marker_stays_if_the_file_cannot_be_replayed() {
    let disk = crashed_disk();
    let file = Path::new(ROOT).join(WRITE_AHEAD_FILE);
    disk.flip_bit(&file, FIRST_WAL_REGION_POSITION as usize + 100, 0);

    assert!(matches!(recover(&disk), Err(LogError::Corrupt { .. })));

    assert_eq!(file_and_marker(&disk), (true, true));
}

/// The first release replays and removes the file, and ignores the marker.
#[test]
fn marker_that_an_older_release_has_left_is_removed_without_a_complaint() {
    for has_stopped_cleanly in [false, true] {
        let disk = crashed_disk();
        remove_wal_file(&disk, Path::new(ROOT)).unwrap();
        if has_stopped_cleanly {
            let (dir, _) = LogDir::open(Arc::new(disk.clone()), Path::new(ROOT)).unwrap();
            dir.mark_clean_shutdown(CleanShutdownMarker { broker_epoch: 1 })
                .unwrap();
        }

        assert_eq!(recover(&disk).unwrap(), WalReplayStats::default());

        assert_eq!(file_and_marker(&disk.crash()), (false, false));
    }
}
