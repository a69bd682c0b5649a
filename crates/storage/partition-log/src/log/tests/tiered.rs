//! Logs whose oldest records are in tiered storage only.

use super::{PARTITION_DIR, append_batch, log_options, read_values_from, sync_log};
use crate::{
    Disk, FaultyMemDisk, Log, LogConfig, LogError, LogOptions, ReadError, commit_pending_syncs,
};
use std::path::Path;
use std::sync::Arc;
use types::{LeaderEpoch, Offset, Timestamp};

/// Returns options for a tiered log with zero local retention.
fn tiered_log_options(log_start: Offset, clean: bool) -> LogOptions {
    let before = log_options(clean);
    let config = LogConfig {
        tiered: true,
        retention_ms: 0,
        ..LogConfig::clone(&before.config)
    };
    LogOptions {
        config: config.into(),
        log_start,
        ..before
    }
}

fn populated_tiered_log(disk: &FaultyMemDisk) -> Log {
    disk.create_dir(Path::new("/d")).unwrap();
    let mut log = Log::create(
        Arc::new(disk.clone()),
        tiered_log_options(Offset::ZERO, false),
    )
    .unwrap();
    for _ in 0..60 {
        append_batch(&mut log, 3, 20);
    }
    sync_log(disk, &mut log);
    log
}

fn apply_retention(log: &mut Log) {
    let end = log.log_end();
    log.apply_retention(Timestamp(i64::MAX), end).unwrap();
}

#[test]
fn only_segments_in_tiered_storage_are_deleted_locally() {
    let disk = FaultyMemDisk::new(1);
    let mut log = populated_tiered_log(&disk);
    apply_retention(&mut log);
    assert_eq!(
        log.local_start(),
        Offset::ZERO,
        "nothing should be deleted before it is known to be in tiered storage"
    );
    let closed = log.closed_segments(log.log_end()).unwrap();
    assert_eq!(closed[0].base_offset, Offset::ZERO);
    assert!(
        closed
            .windows(2)
            .all(|two| two[0].last_offset.0 + 1 == two[1].base_offset.0)
    );
    // Tiered storage lacks the last record of the second segment.
    log.set_tiered(Offset::ZERO, closed[1].last_offset);
    apply_retention(&mut log);
    assert_eq!(
        (log.log_start(), log.local_start()),
        (Offset::ZERO, closed[1].base_offset)
    );
    assert!(matches!(
        log.read(Offset(0), log.log_end(), 100, true),
        Err(ReadError::OutOfRange { .. })
    ));
    assert_eq!(
        read_values_from(&mut log, closed[1].base_offset).len() as i64,
        180 - closed[1].base_offset.0
    );
    assert_eq!(
        log.epochs().entries()[0].start,
        Offset::ZERO,
        "epochs should be kept to identify the log's remote segments"
    );
}

#[test]
fn records_that_replace_uploaded_ones_are_not_deleted() {
    let disk = FaultyMemDisk::new(1);
    let mut log = populated_tiered_log(&disk);
    let uploaded_end = log.log_end();
    log.set_tiered(Offset::ZERO, uploaded_end);

    log.truncate_to(Offset(3)).unwrap();
    while log.log_end() < uploaded_end {
        append_batch(&mut log, 3, 20);
    }

    apply_retention(&mut log);
    assert_eq!(log.local_start(), Offset::ZERO);
}

/// Regression test: the log opened without epochs, and so hid all of its remote segments.
#[test]
fn log_with_remote_records_does_not_open_without_its_leader_epochs() {
    let disk = FaultyMemDisk::new(1);
    let mut log = populated_tiered_log(&disk);
    let closed = log.closed_segments(log.log_end()).unwrap();
    log.set_tiered(Offset::ZERO, closed[1].base_offset);
    apply_retention(&mut log);
    log.close().unwrap();

    let epochs = Path::new(PARTITION_DIR).join("leader-epoch-checkpoint");
    disk.remove_file(&epochs).unwrap();

    let options = LogOptions {
        recovery_point: log.log_end(),
        ..tiered_log_options(Offset::ZERO, true)
    };
    let opened = Log::open(Arc::new(disk), options);
    assert!(matches!(opened, Err(LogError::Malformed { path, .. }) if path == epochs));
}

/// Regression test: the segments were uploaded with empty snapshots, from which no replica could start.
#[test]
fn removed_producer_snapshots_are_written_again() {
    let disk = FaultyMemDisk::new(1);
    populated_tiered_log(&disk).close().unwrap();

    let dir = Path::new(PARTITION_DIR);
    for (name, _) in disk.list_names(dir).unwrap() {
        if name.ends_with(".snapshot") {
            disk.remove_file(&dir.join(name)).unwrap();
        }
    }

    let options = tiered_log_options(Offset::ZERO, true);
    let (mut log, _) = Log::open(Arc::new(disk), options).unwrap();
    let files = log.segment_files(Offset::ZERO).unwrap().unwrap();
    assert!(!files.read_indexes().unwrap().producers.is_empty());
}

/// Regression test: the uploaded records no longer matched the log's leader epochs, so they could not be read.
#[test]
fn epochs_of_uploaded_records_survive_an_interrupted_local_deletion() {
    check_epochs_after_interrupted_deletion(|_| {});
}

/// Regression test: a flush counted as having stored the epochs as soon as it started.
#[test]
fn epochs_of_uploaded_records_survive_a_local_deletion_during_a_flush() {
    check_epochs_after_interrupted_deletion(|log| drop(log.start_flush().unwrap()));
}

fn check_epochs_after_interrupted_deletion(before_deletion: impl Fn(&mut Log)) {
    for operations in 0.. {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let options = || tiered_log_options(Offset::ZERO, false);
        let mut log = Log::create(Arc::new(disk.clone()), options()).unwrap();
        for _ in 0..60 {
            append_batch(&mut log, 3, 20);
        }
        let pending = log.prepare_sync().unwrap().unwrap();
        commit_pending_syncs(&disk, Path::new("/d"), None, &[pending]).unwrap();

        let end = log.log_end();
        let closed = log.closed_segments(end).unwrap();
        log.set_tiered(Offset::ZERO, closed[1].base_offset);
        before_deletion(&mut log);
        disk.fail_after_operations(Some(operations));
        let is_complete = log.apply_retention(Timestamp(i64::MAX), end).is_ok();
        disk.fail_after_operations(None);

        let (log, _) = Log::open(Arc::new(disk), options()).unwrap();
        assert_eq!(
            log.epochs().entries()[0].start,
            Offset::ZERO,
            "{operations}"
        );
        if is_complete {
            return;
        }
    }
}

#[test]
fn uploaded_segments_are_kept_while_tiered_storage_is_unreadable() {
    let disk = FaultyMemDisk::new(1);
    let mut log = populated_tiered_log(&disk);
    let closed = log.closed_segments(log.log_end()).unwrap();
    log.set_tiered(Offset::ZERO, closed[2].base_offset);
    log.keep_uploaded_segments(true);
    apply_retention(&mut log);
    assert_eq!(log.local_start(), Offset::ZERO);
    log.keep_uploaded_segments(false);
    apply_retention(&mut log);
    assert_eq!(log.local_start(), closed[2].base_offset);
}

/// Regression test: an active segment below 1 MiB was never rolled, so its records never expired.
#[test]
fn small_active_segment_is_rolled_once_it_exceeds_local_retention() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let mut log = Log::create(
        Arc::new(disk.clone()),
        tiered_log_options(Offset::ZERO, false),
    )
    .unwrap();
    append_batch(&mut log, 3, 20);
    sync_log(&disk, &mut log);
    log.apply_retention(Timestamp(0), Offset(3)).unwrap();
    assert_eq!(log.closed_segments(Offset(3)).unwrap(), []);
    // The second pass must neither delete the segment before its upload nor roll the new, empty one.
    apply_retention(&mut log);
    apply_retention(&mut log);
    let closed = log.closed_segments(Offset(3)).unwrap();
    assert!(
        matches!(closed[..], [only] if only.last_offset == Offset(2)),
        "{closed:?}"
    );
}

#[test]
fn log_start_offset_in_tiered_storage_survives_restart() {
    let disk = FaultyMemDisk::new(1);
    let mut log = populated_tiered_log(&disk);
    let closed = log.closed_segments(log.log_end()).unwrap();
    log.set_tiered(Offset::ZERO, closed[2].base_offset);
    apply_retention(&mut log);
    let end = log.log_end();
    assert_eq!(log.delete_records(Offset(5), end), Ok(Offset(5)));
    log.close().unwrap();
    drop(log);
    let (mut log, _) =
        Log::open(Arc::new(disk.clone()), tiered_log_options(Offset(5), true)).unwrap();
    assert_eq!(
        (log.log_start(), log.local_start(), log.remote_end_offset()),
        (Offset(5), closed[2].base_offset, Offset::ZERO)
    );
    // Report that tiered storage has lost the records below offset 9.
    log.set_tiered(Offset(9), closed[2].base_offset);
    assert_eq!(log.log_start(), Offset(9));
    // Delete records from both tiered and local storage.
    assert_eq!(
        log.delete_records(Offset(closed[2].base_offset.0 + 1), end),
        Ok(Offset(closed[2].base_offset.0 + 1))
    );
    assert_eq!(log.log_start(), log.local_start());
    log.reconfigure(LogConfig {
        tiered: false,
        ..log.config().clone()
    });
    assert_eq!(log.remote_end_offset(), Offset::ZERO);
}

#[test]
fn segment_upload_includes_indexes_snapshot_and_epochs() {
    let disk = FaultyMemDisk::new(1);
    let mut log = populated_tiered_log(&disk);
    let closed = log.closed_segments(log.log_end()).unwrap();
    let files = log.segment_files(closed[1].base_offset).unwrap().unwrap();

    // The log moves to another directory before the files are read.
    let dir = log.partition_dir.path();
    let moved = dir.with_file_name("moved");
    disk.rename(&dir, &moved).unwrap();
    let crate::SegmentIndexes {
        offsets,
        time_index,
        producers,
        aborted,
    } = files.read_indexes().unwrap();
    disk.rename(&moved, &dir).unwrap();

    assert!(
        offsets.len() >= 8
            && offsets.len() % 8 == 0
            && time_index.len() >= 12
            && time_index.len() % 12 == 0
    );
    assert!(crate::ProducerStates::from_snapshot(&producers).is_some());
    assert_eq!((aborted, files.epochs.as_str()), (None, "0\n1\n0 0\n"));
    assert!(
        log.segment_files(Offset(closed[1].base_offset.0 + 1))
            .unwrap()
            .is_none()
    );
    assert!(
        log.segment_files(closed.last().unwrap().last_offset)
            .unwrap()
            .is_none(),
        "the active segment should not be returned"
    );
}

#[test]
fn log_restored_from_tiered_storage_starts_locally_where_remote_data_ends() {
    let disk = FaultyMemDisk::new(1);
    let mut log = populated_tiered_log(&disk);
    let producers = crate::ProducerStates::default().to_snapshot();
    log.reset_from_remote(
        Offset(500),
        Offset(7),
        b"0\n3\n0 0\n2 100\n4 600\n",
        &producers,
    )
    .unwrap();
    assert_eq!(
        (log.log_start(), log.local_start(), log.log_end()),
        (Offset(7), Offset(500), Offset(500))
    );
    assert_eq!(log.epochs().latest(), Some(LeaderEpoch(2)));
    log.close().unwrap();
    drop(log);
    let (log, _) = Log::open(Arc::new(disk.clone()), tiered_log_options(Offset(7), true)).unwrap();
    assert_eq!(
        (log.log_start(), log.local_start()),
        (Offset(7), Offset(500))
    );
    assert_eq!(
        log.epochs().epoch_for_offset(Offset(100)),
        Some(LeaderEpoch(2))
    );
    assert!(
        disk.list_entries(Path::new(PARTITION_DIR))
            .unwrap()
            .iter()
            .any(|entry| entry.name.ends_with("500.snapshot"))
    );
}

/// Regression test, found by the simulator: after a restart, the follower's records had the epoch of its leadership.
#[test]
fn epoch_without_records_leaves_the_checkpoint_that_retention_has_written() {
    let disk = FaultyMemDisk::new(1);
    let mut log = populated_tiered_log(&disk);
    let end = log.log_end();

    log.start_epoch(LeaderEpoch(1));
    log.delete_records(Offset(100), end).unwrap();
    assert!(log.drop_deleted().unwrap().is_some());

    log.remove_empty_epoch();
    append_batch(&mut log, 3, 20);
    log.close().unwrap();
    drop(log);

    let (log, _) = Log::open(Arc::new(disk), tiered_log_options(Offset(100), true)).unwrap();
    assert_eq!(log.epochs().epoch_for_offset(end), Some(LeaderEpoch(0)));
}

/// Regression test, found by the simulator: the log continued after the remote segments without their epochs.
#[test]
fn restart_after_remote_segments_is_atomic_in_a_power_loss() {
    let producers = crate::ProducerStates::default().to_snapshot();

    for operations in 0.. {
        let disk = FaultyMemDisk::new(operations);
        let mut log = populated_tiered_log(&disk);

        disk.schedule_power_loss(operations);
        log.reset_from_remote(Offset(500), Offset(7), b"0\n2\n0 0\n2 100\n", &producers)
            .unwrap();
        let Some(crashed) = disk.take_crashed_disk() else {
            assert!(operations > 10);
            break;
        };

        let options = tiered_log_options(Offset(7), false);
        let (log, _) = Log::open(Arc::new(crashed), options).unwrap();
        if log.log_end() == Offset(500) {
            let epoch = log.epochs().epoch_for_offset(Offset(100));
            assert_eq!(epoch, Some(LeaderEpoch(2)), "after {operations} operations");
        }
    }
}

/// Regression test: after a crash, recovery rebuilt the epochs from the local segments only, so no remote segment was
/// recognized as belonging to the log.
#[test]
fn leader_epochs_of_tiered_records_survive_crash() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let mut log = Log::create(
        Arc::new(disk.clone()),
        tiered_log_options(Offset::ZERO, false),
    )
    .unwrap();
    for _ in 0..60 {
        append_batch(&mut log, 3, 20);
    }
    // Sync the records to disk without flushing the log.
    let ticket = log.prepare_sync().unwrap().unwrap();
    commit_pending_syncs(&disk, Path::new("/d"), None, &[ticket]).unwrap();
    let closed = log.closed_segments(log.log_end()).unwrap();
    log.set_tiered(Offset::ZERO, closed[2].base_offset);
    apply_retention(&mut log);
    let ticket = log.prepare_sync().unwrap();
    commit_pending_syncs(&disk, Path::new("/d"), None, &Vec::from_iter(ticket)).unwrap();
    drop(log);
    let disk = disk.crash();
    let (log, _) = Log::open(
        Arc::new(disk.clone()),
        tiered_log_options(Offset::ZERO, false),
    )
    .unwrap();
    assert_eq!(
        (log.log_start(), log.local_start()),
        (Offset::ZERO, closed[2].base_offset)
    );
    assert_eq!(
        log.epochs().epoch_for_offset(Offset::ZERO),
        Some(LeaderEpoch(0))
    );
}

#[test]
fn truncation_of_all_local_records_does_not_advance_the_log_start_offset() {
    for (to, start, end, epoch) in [(500, 7, 500, Some(0)), (499, 7, 7, None), (3, 3, 3, None)] {
        let mut log = populated_tiered_log(&FaultyMemDisk::new(1));
        let producers = crate::ProducerStates::default().to_snapshot();
        log.reset_from_remote(Offset(500), Offset(7), b"0\n1\n0 0\n", &producers)
            .unwrap();
        append_batch(&mut log, 3, 20);
        log.truncate_to(Offset(to)).unwrap();
        assert_eq!(
            (log.log_start(), log.log_end(), log.size_bytes()),
            (Offset(start), Offset(end), 0)
        );
        assert_eq!(
            log.epochs().epoch_for_offset(Offset(7)),
            epoch.map(LeaderEpoch)
        );
    }
}
