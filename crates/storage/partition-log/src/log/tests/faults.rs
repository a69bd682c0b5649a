//! Tests disk failures at each operation in turn, and readers whose files are concurrently rolled, expired or removed.

use super::{
    Arc, Log, LogConfig, LogError, LogOptions, PARTITION_DIR, append_batch,
    assert_values_match_offsets, log_options, new_log, read_values_from, reopen_log, sync_log,
};
use crate::{AppendError, Disk, FaultyMemDisk, LeaderEpochs, ReadError};
use record::{Batches, ValidBatch};
use std::path::Path;
use types::{LeaderEpoch, Offset, Timestamp};

#[test]
fn index_write_failure_never_duplicates_offsets() {
    let mut failed_in_index = false;
    for operations in 0..30 {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        for _ in 0..12 {
            append_batch(&mut log, 2, 20);
        }
        sync_log(&disk, &mut log);
        let durable = log.log_end();
        disk.fail_after_operations(Some(operations));
        // These appends roll the log, so the old segment's indexes are written between two batches.
        let mut end = durable;
        for _ in 0..10 {
            let bytes = super::build_batch(end.0, 2, 150);
            match log.append(
                Timestamp(0),
                &ValidBatch::from_internal_batch(&bytes).unwrap(),
                LeaderEpoch(0),
            ) {
                Ok(appended) => end = appended.last_offset.plus(1),
                Err(AppendError::Offline(error)) => {
                    failed_in_index |= error.path.to_string_lossy().ends_with("index");
                    break;
                }
                Err(error) => panic!("{error}"),
            }
        }
        assert_eq!(
            log.log_end(),
            end,
            "a failed append should not move the log end offset"
        );
        let after = disk.crash();
        let (mut log, _) = reopen_log(&after, false, durable).unwrap();
        assert!(log.log_end() >= durable);
        assert_values_match_offsets(&mut log);
    }
    assert!(failed_in_index, "no run failed during an index write");
}

#[test]
fn recovery_interrupted_at_any_operation_completes_on_next_start() {
    for operations in 0..60 {
        let disk = FaultyMemDisk::new(operations);
        let mut log = new_log(&disk);
        for _ in 0..10 {
            append_batch(&mut log, 2, 60);
        }
        sync_log(&disk, &mut log);
        let durable = log.log_end();
        for _ in 0..30 {
            append_batch(&mut log, 3, 90);
        }
        assert!(log.segment_count() > 3);
        // Sync only the directory, so that the segment files survive the crash but their contents may not.
        disk.sync_dir(Path::new(PARTITION_DIR)).unwrap();
        let first = disk.crash();
        first.fail_after_operations(Some(operations));
        drop(reopen_log(&first, false, durable));
        let second = first.crash();
        let (mut log, _) = reopen_log(&second, false, durable).unwrap();
        assert!(log.log_end() >= durable, "after {operations} operations");
        assert_values_match_offsets(&mut log);
        append_batch(&mut log, 2, 10);
        sync_log(&second, &mut log);
        assert_values_match_offsets(&mut log);
    }
}

#[test]
fn disk_error_during_recovery_is_not_taken_for_corruption() {
    for fault in [crate::DiskFault::Write, crate::DiskFault::Read] {
        let mut triggered = 0;
        for operations in 0..20 {
            let disk = FaultyMemDisk::new(1);
            let mut log = new_log(&disk);
            for _ in 0..30 {
                append_batch(&mut log, 3, 90);
            }
            sync_log(&disk, &mut log);

            let disk = disk.crash();
            disk.inject_fault(fault, operations);
            drop(reopen_log(&disk, false, Offset::ZERO));
            triggered += disk.faults_triggered();
            disk.clear_faults();

            let (recovered, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
            assert_eq!(recovered.log_end(), log.log_end(), "{fault:?} {operations}");
        }
        assert!(triggered > 0, "{fault:?} never occurred");
    }
}

#[test]
fn returned_file_range_stays_readable_after_roll_and_retention() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..10 {
        append_batch(&mut log, 2, 20);
    }
    let slice = log.read(Offset(0), log.log_end(), 1 << 20, true).unwrap();
    let before = log.read_slice(&slice).unwrap();
    for _ in 0..40 {
        append_batch(&mut log, 2, 60);
    }
    assert!(log.segment_count() > 2);
    assert_eq!(log.read_slice(&slice).unwrap(), before);
    log.reconfigure(LogConfig {
        retention_bytes: 0,
        ..LogConfig::clone(&log_options(false).config)
    });
    let deletion = log
        .apply_retention(Timestamp(0), log.log_end())
        .unwrap()
        .unwrap();
    for file in deletion.paths {
        disk.remove_file(&file).unwrap();
    }
    assert_eq!(log.read_slice(&slice).unwrap(), before);
    let values: usize = Batches::new(&before)
        .map(|batch| batch.unwrap().header.record_count as usize)
        .sum();
    let start = log.log_start();
    assert!(values > 0 && read_values_from(&mut log, start).is_empty());
}

#[test]
fn returned_file_range_excludes_records_appended_after_the_read() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..5 {
        append_batch(&mut log, 2, 20);
    }
    let bound = log.log_end();
    let slice = log.read(Offset(0), bound, 1 << 20, true).unwrap();
    for _ in 0..5 {
        append_batch(&mut log, 2, 20);
    }
    let bytes = log.read_slice(&slice).unwrap();
    assert!(Batches::new(&bytes).all(|batch| batch.unwrap().header.last_offset() < bound));
}

#[test]
fn truncated_or_missing_leader_epoch_checkpoint_is_rebuilt() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_batch(&mut log, 2, 20);
    log.close().unwrap();
    let file = Path::new(PARTITION_DIR).join("leader-epoch-checkpoint");
    let intact = disk.read(&file).unwrap().unwrap();
    disk.overwrite(&file, &intact[..intact.len() / 2]);
    for is_clean in [true, false] {
        let (reopened, stats) = reopen_log(&disk, is_clean, Offset(2)).unwrap();
        assert_eq!(
            (reopened.epochs(), stats.has_rebuilt_epochs),
            (log.epochs(), true)
        );
        assert_eq!(disk.read(&file).unwrap().unwrap(), intact);
        disk.remove_file(&file).unwrap();
    }
}

#[test]
fn indexes_rebuilt_by_recovery_survive_power_loss() {
    for seed in 0..40 {
        let disk = FaultyMemDisk::new(seed);
        let mut log = new_log(&disk);
        for _ in 0..30 {
            append_batch(&mut log, 3, 90);
        }
        sync_log(&disk, &mut log);
        drop(log);
        let (mut log, recovery) = reopen_log(&disk, false, Offset::ZERO).unwrap();
        assert!(recovery.rebuilt_segments > 3);
        sync_log(&disk, &mut log);
        let bases: Vec<Offset> = log.segments.iter().map(|segment| segment.base).collect();
        let after = disk.crash();
        for base in &bases[..bases.len() - 1] {
            for suffix in ["index", "timeindex"] {
                let file =
                    crate::file_names::segment_file_path(Path::new(PARTITION_DIR), *base, suffix);
                assert_eq!(
                    after.read(&file).unwrap(),
                    disk.read(&file).unwrap(),
                    "{}",
                    file.display()
                );
            }
        }
    }
}

#[test]
fn new_partition_directory_is_synced_with_first_records() {
    for seed in 0..20 {
        let disk = FaultyMemDisk::new(seed);
        disk.create_dir(Path::new("/d")).unwrap();
        let mut log =
            crate::Log::create(std::sync::Arc::new(disk.clone()), log_options(false)).unwrap();
        append_batch(&mut log, 2, 20);
        sync_log(&disk, &mut log);
        let (mut log, _) = reopen_log(&disk.crash(), false, Offset::ZERO)
            .expect("the partition directory should survive the crash");
        assert_eq!(log.log_end(), Offset(2));
        assert_values_match_offsets(&mut log);
    }
}

#[test]
fn log_without_segments_opens_only_if_no_records_were_synced() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_batch(&mut log, 3, 20);
    sync_log(&disk, &mut log);
    drop(log);
    disk.remove_file(&Path::new(PARTITION_DIR).join("00000000000000000000.log"))
        .unwrap();
    let snapshot = Path::new(PARTITION_DIR).join("00000000000000000000.snapshot");
    disk.open(&snapshot, crate::OpenMode::Truncate).unwrap();
    // With a recovery point above zero, opening must fail, because synced records are missing and a new empty log would
    // reuse their offsets.
    for clean in [false, true] {
        let failure = reopen_log(&disk, clean, Offset(3));
        assert!(
            matches!(failure, Err(LogError::Corrupt { .. })),
            "clean {clean}: {failure:?}"
        );
    }
    let (mut log, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
    assert_eq!(
        disk.read(&snapshot).unwrap(),
        None,
        "the previous log's producer snapshot should be removed"
    );
    log.start_epoch(LeaderEpoch(5));
    sync_log(&disk, &mut log);
    // The segment was lost, so the log's leader epochs must have been discarded too.
    let (log, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
    assert_eq!(
        (log.log_end(), log.epochs().entries()),
        (Offset::ZERO, &[][..])
    );
    // A malformed leader epoch checkpoint must be replaced, even though the log has no segments.
    disk.remove_file(&Path::new(PARTITION_DIR).join("00000000000000000000.log"))
        .unwrap();
    disk.overwrite(
        &Path::new(PARTITION_DIR).join("leader-epoch-checkpoint"),
        b"0\n3\n",
    );
    let (mut log, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
    sync_log(&disk, &mut log);
    assert_eq!(
        crate::LeaderEpochs::load(&disk, Path::new(PARTITION_DIR))
            .unwrap()
            .entries(),
        []
    );
}

#[test]
fn batch_base_offset_outside_segment_range_is_treated_as_corruption() {
    for base_offset in [1_i64 << 40, i64::MAX, -1] {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        for _ in 0..3 {
            append_batch(&mut log, 1, 20);
        }
        sync_log(&disk, &mut log);
        log.close().unwrap();
        drop(log);
        let path = Path::new(PARTITION_DIR).join("00000000000000000000.log");
        let mut bytes = disk.read(&path).unwrap().unwrap();
        let last = bytes.len() / 3 * 2;
        bytes[last..last + 8].copy_from_slice(&base_offset.to_be_bytes());
        disk.overwrite(&path, &bytes);
        assert!(
            matches!(
                reopen_log(&disk, true, Offset(3)),
                Err(LogError::Corrupt { .. })
            ),
            "{base_offset}"
        );
        // Above the recovery point, the corrupt batch is treated as an interrupted write and is truncated.
        let (mut log, recovery) = reopen_log(&disk, false, Offset::ZERO).unwrap();
        assert_eq!(
            (log.log_end(), recovery.truncated_bytes),
            (Offset(2), last as u64 / 2)
        );
        append_batch(&mut log, 1, 20);
        log.roll().unwrap();
        assert_values_match_offsets(&mut log);
    }
}

#[test]
fn large_batches_are_located_correctly_even_with_corrupt_index() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let config = Arc::new(LogConfig::default());
    let mut log = Log::create(
        Arc::new(disk.clone()),
        LogOptions {
            config,
            ..log_options(false)
        },
    )
    .unwrap();
    for _ in 0..12 {
        append_batch(&mut log, 2, 10_000);
    }
    let find = |log: &mut Log, offset: i64| {
        let slice = log.read(Offset(offset), log.log_end(), 1, true).unwrap();
        let bytes = log.read_slice(&slice).unwrap();
        let first = Batches::new(&bytes)
            .next()
            .unwrap()
            .unwrap()
            .header
            .base_offset
            .0;
        assert_eq!(first, offset / 2 * 2);
    };
    find(&mut log, 5);
    let reads = disk.read_count();
    (6..22).for_each(|offset| find(&mut log, offset));
    assert_eq!(
        disk.read_count() - reads,
        2 * 16,
        "the preceding batch should not be read"
    );
    sync_log(&disk, &mut log);
    log.close().unwrap();
    drop(log);
    // Corrupt an index entry so that it points first to the wrong batch, and then to a position where no batch starts.
    let path = Path::new(PARTITION_DIR).join("00000000000000000000.index");
    let intact = disk.read(&path).unwrap().unwrap();
    let (next, shifted) = (intact[4 * 8 + 4..5 * 8].to_vec(), 5_u32.to_be_bytes());
    for damage in [&next[..], &shifted] {
        let mut bytes = intact.clone();
        bytes[3 * 8 + 4..4 * 8].copy_from_slice(damage);
        disk.overwrite(&path, &bytes);
        let options = LogOptions {
            config: LogConfig::default().into(),
            recovery_point: Offset(24),
            ..log_options(true)
        };
        let (mut log, _) = Log::open(Arc::new(disk.clone()), options).unwrap();
        (0..24)
            .chain((0..24).rev())
            .for_each(|offset| find(&mut log, offset));
    }
}

#[test]
fn truncation_reaches_requested_offset_despite_corrupt_offset_index() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..20 {
        append_batch(&mut log, 1, 20);
    }
    sync_log(&disk, &mut log);
    log.close().unwrap();
    drop(log);
    // Point every index entry at the last batch.
    let path = Path::new(PARTITION_DIR).join("00000000000000000000.index");
    let mut bytes = disk.read(&path).unwrap().unwrap();
    let last: [u8; 4] = bytes[bytes.len() - 4..].try_into().unwrap();
    for entry in bytes.as_chunks_mut::<8>().0 {
        entry[4..].copy_from_slice(&last);
    }
    disk.overwrite(&path, &bytes);
    let (mut log, _) = reopen_log(&disk, true, Offset(20)).unwrap();
    log.truncate_to(Offset(4)).unwrap();
    assert_eq!(log.log_end(), Offset(4));
    assert_values_match_offsets(&mut log);
}

#[test]
fn topic_id_file_is_written_atomically() {
    let (mut intact_count, mut none) = (0, 0);
    for seed in 0..60 {
        let disk = FaultyMemDisk::new(seed);
        let mut log = new_log(&disk);
        disk.sync_dir(Path::new(PARTITION_DIR)).unwrap();
        disk.schedule_power_loss(seed % 6);
        log.write_topic_id(types::Uuid(7)).unwrap();
        append_batch(&mut log, 1, 20);
        sync_log(&disk, &mut log);
        let Some(after) = disk.take_crashed_disk() else {
            continue;
        };
        let (log, _) = reopen_log(&after, false, Offset::ZERO).unwrap();
        match log
            .read_topic_id()
            .expect("the topic ID file should not be torn")
        {
            Some(id) => intact_count += u32::from(id == types::Uuid(7)),
            None => none += 1,
        }
    }
    assert!(intact_count > 0 && none > 0, "{intact_count} {none}");
}

#[test]
fn commit_succeeds_if_partition_directory_is_renamed_before_sync() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_batch(&mut log, 2, 20);
    let ticket = log.prepare_sync().unwrap().unwrap();
    assert!(!ticket.dirs.is_empty());
    // Simulate the topic being deleted after `prepare_sync` but before the data is synced to disk.
    disk.rename(
        Path::new(PARTITION_DIR),
        Path::new("/d/t-0.00000000000000000000000000000007-delete"),
    )
    .unwrap();
    crate::commit_pending_syncs(&disk, Path::new("/d"), None, std::slice::from_ref(&ticket))
        .unwrap();
}

#[test]
fn recovery_after_failed_sync_reads_device_not_page_cache() {
    let mut lost = 0;
    for seed in 0..20 {
        let disk = FaultyMemDisk::new(seed);
        let mut log = new_log(&disk);
        append_batch(&mut log, 2, 20);
        sync_log(&disk, &mut log);
        append_batch(&mut log, 3, 900);
        let ticket = log.prepare_sync().unwrap().unwrap();
        disk.inject_fault(crate::DiskFault::Sync, 0);
        crate::commit_pending_syncs(&disk, Path::new("/d"), None, std::slice::from_ref(&ticket))
            .unwrap_err();
        drop(log);
        // Simulate a process restart. After the failed sync, the page cache still holds all the data and has marked it
        // as clean.
        let (mut log, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
        sync_log(&disk, &mut log);
        let visible_end = log.log_end();
        let (mut after, _) = reopen_log(&disk.crash(), false, Offset::ZERO).unwrap();
        assert_eq!(
            after.log_end(),
            visible_end,
            "records visible after a restart should survive a power loss"
        );
        assert_values_match_offsets(&mut after);
        lost += u32::from(visible_end == Offset(2));
    }
    assert!(lost > 0, "no failed sync lost data in any run");
}

#[test]
fn truncation_with_failed_sync_leaves_no_stale_bytes() {
    let mut undone = 0;
    for seed in 0..20 {
        let disk = FaultyMemDisk::new(seed);
        let mut log = new_log(&disk);
        append_batch(&mut log, 2, 20);
        append_batch(&mut log, 3, 200);
        sync_log(&disk, &mut log);
        disk.inject_fault(crate::DiskFault::Sync, 0);
        log.truncate_to(Offset(2)).unwrap_err();
        drop(log);
        let (mut log, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
        undone += u32::from(log.log_end() == Offset(5));
        append_batch(&mut log, 1, 20);
        log.close().unwrap();
        let (mut after, _) = reopen_log(&disk, true, log.log_end()).unwrap();
        assert_eq!(after.log_end(), log.log_end());
        assert_values_match_offsets(&mut after);
    }
    assert!(undone > 0, "no truncation was undone in any run");
}

#[test]
fn batch_length_beyond_end_of_segment_is_reported_as_corruption() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..3 {
        append_batch(&mut log, 1, 20);
    }
    sync_log(&disk, &mut log);
    log.close().unwrap();
    drop(log);
    let path = Path::new(PARTITION_DIR).join("00000000000000000000.log");
    let mut bytes = disk.read(&path).unwrap().unwrap();
    let second = bytes.len() / 3;
    bytes[second + 8..second + 12].copy_from_slice(&i32::MAX.to_be_bytes());
    disk.overwrite(&path, &bytes);
    // Regression test: a timestamp lookup in a batch with a corrupt length field tried to allocate two gigabytes.
    let opened = reopen_log(&disk, true, Offset(3))
        .map(|(mut log, _)| log.offset_for_timestamp(Timestamp(1_001)).map(|_| ()));
    assert!(
        matches!(
            opened,
            Err(LogError::Corrupt { .. }) | Ok(Err(ReadError::Corrupt(_)))
        ),
        "{opened:?}"
    );
}

#[test]
fn batch_offset_beyond_next_segment_base_is_treated_as_corruption() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..2 {
        append_batch(&mut log, 1, 20);
    }
    log.roll().unwrap();
    append_batch(&mut log, 1, 20);
    sync_log(&disk, &mut log);
    drop(log);
    let path = Path::new(PARTITION_DIR).join("00000000000000000000.log");
    let mut bytes = disk.read(&path).unwrap().unwrap();
    let second = bytes.len() / 2;
    bytes[second..second + 8].copy_from_slice(&900_i64.to_be_bytes());
    disk.overwrite(&path, &bytes);
    // Nothing is known to be synced, so the log is truncated before the corrupt batch.
    let (mut log, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
    assert_eq!(log.log_end(), Offset(1));
    assert_values_match_offsets(&mut log);
}

#[test]
fn idle_log_holds_no_open_files_after_recovery_or_during_flush() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..30 {
        append_batch(&mut log, 3, 90);
    }
    sync_log(&disk, &mut log);
    drop(log);
    let before = disk.ref_count();
    let (mut log, recovery) = reopen_log(&disk, false, Offset::ZERO).unwrap();
    assert!(recovery.rebuilt_segments > 3);
    log.release_files();
    // Each open file holds a reference to the disk, so one extra reference (the log's own) means that no files are
    // open. Regression test: a node with 10,000 logs ran out of file descriptors because recovery kept their indexes
    // open.
    assert_eq!(disk.ref_count(), before + 1);
    append_batch(&mut log, 3, 90);
    log.roll().unwrap();
    drop(log.prepare_sync().unwrap());
    log.release_files();
    let ticket = log.start_flush().unwrap().unwrap();
    assert_eq!(disk.ref_count(), before + 1, "{ticket:?}");
}

/// Regression test: the interrupted flush discarded its leader epoch checkpoint, and no later flush wrote one.
#[test]
fn leader_epochs_are_written_by_the_next_flush_after_a_truncation_during_a_flush() {
    for is_refused in [false, true] {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        append_batch(&mut log, 2, 20);
        append_batch(&mut log, 2, 20);
        let ticket = log.start_flush().unwrap().unwrap();
        log.prepare_truncation(Offset(2));
        if !is_refused {
            // This removes no leader epoch, so it does not write the checkpoint itself.
            log.truncate_to(Offset(2)).unwrap();
        }
        log.rename_flushed_files(&ticket).unwrap();
        log.on_flushed(&ticket).unwrap();
        log.flush().unwrap();
        let stored = LeaderEpochs::load(&disk.crash(), Path::new(PARTITION_DIR)).unwrap();
        assert_eq!(
            stored.latest(),
            Some(LeaderEpoch(0)),
            "refused: {is_refused}"
        );
    }
}

/// Creates and closes a log with offsets 0 to 6, then empties the files of its second segment (offsets 2 and 3).
/// Returns the log end offset.
fn create_log_with_emptied_segment(disk: &FaultyMemDisk) -> Offset {
    let mut log = new_log(disk);
    for _ in 0..3 {
        append_batch(&mut log, 2, 20);
        log.roll().unwrap();
    }
    append_batch(&mut log, 1, 20);
    log.close().unwrap();
    for suffix in ["log", "index", "timeindex"] {
        disk.overwrite(
            &Path::new(PARTITION_DIR).join(format!("{:020}.{suffix}", 2)),
            &[],
        );
    }

    // Kafka removes the segment list before it compacts the log.
    disk.remove_file(&Path::new(PARTITION_DIR).join(crate::SEGMENT_LIST_FILE))
        .unwrap();
    log.log_end()
}

#[test]
fn empty_non_active_segment_is_corruption_unless_topic_is_compacted() {
    let disk = FaultyMemDisk::new(1);
    let end = create_log_with_emptied_segment(&disk);
    let open = |is_compacted: bool| {
        let closed = LogOptions {
            recovery_point: end,
            ..log_options(true)
        };
        let config = Arc::new(LogConfig {
            is_compacted,
            ..LogConfig::clone(&closed.config)
        });
        Log::open(Arc::new(disk.clone()), LogOptions { config, ..closed })
    };
    let Err(LogError::Corrupt { reason, .. }) = open(false) else {
        panic!("an emptied segment was accepted as intact")
    };
    assert!(reason.starts_with("the segment is empty"), "{reason}");
    let (mut log, _) = open(true).unwrap();
    assert_eq!(
        (log.log_end(), read_values_from(&mut log, Offset(4)).len()),
        (end, 3)
    );
}

/// Kafka's cleaner leaves an empty segment when it removes all of a segment's records. The log must still open after
/// the topic's cleanup policy changes from `compact` to `delete`.
#[test]
fn segment_emptied_by_compaction_stays_valid_after_policy_change() {
    let read = |first_dirty_offset: i64, clean: bool, recovery_point: i64| {
        let disk = FaultyMemDisk::new(1);
        create_log_with_emptied_segment(&disk);
        let (recovery_point, first_dirty_offset) =
            (Offset(recovery_point), Offset(first_dirty_offset));
        let found = LogOptions {
            recovery_point,
            first_dirty_offset,
            ..log_options(clean)
        };
        let (mut log, _) = Log::open(Arc::new(disk), found)?;
        // Read from offset 0 and from the first offset after the gap.
        let values = [Offset(0), Offset(4)].map(|from| read_values_from(&mut log, from).len());
        Ok::<_, LogError>((values, log.log_end()))
    };
    assert!(
        read(3, true, 7).is_err() && read(3, false, 5).is_err(),
        "a gap beyond the cleaner offset should be an error"
    );
    assert_eq!(
        read(3, false, 0).unwrap().1,
        Offset(2),
        "a gap above the recovery point should be truncated as power loss damage"
    );
    assert_eq!(read(4, true, 7).unwrap(), ([5, 3], Offset(7)));
    for recovery_point in 0..=7 {
        assert_eq!(
            read(4, false, recovery_point).unwrap(),
            ([5, 3], Offset(7)),
            "{recovery_point}"
        );
    }
}

#[test]
fn missing_segment_file_is_not_recreated() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_batch(&mut log, 2, 60);
    sync_log(&disk, &mut log);
    log.release_files();
    // Simulate deleting and recreating a topic with the same name.
    disk.rename(Path::new(PARTITION_DIR), Path::new("/d/t-0.x-delete"))
        .unwrap();
    disk.create_dir(Path::new(PARTITION_DIR)).unwrap();
    let end = log.log_end();
    assert!(log.read(Offset(0), end, 1 << 20, true).is_err());
    assert!(
        disk.list_entries(Path::new(PARTITION_DIR))
            .unwrap()
            .is_empty()
    );
}
