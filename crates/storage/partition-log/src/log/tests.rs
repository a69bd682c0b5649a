use super::{Log, LogOptions, RecoveryStats};
use crate::log_config::LogConfig;
use crate::{
    AppendError, Disk, FaultyMemDisk, LogError, OpenMode, PendingLogSync, ReadError,
    commit_pending_syncs,
};
use proptest::prelude::*;
use record::{BatchBuilder, BatchOptions, Batches, NewRecord, ValidBatch};
use std::path::Path;
use std::sync::Arc;
use types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

mod compaction_lag;
mod corruption;
mod disk_calls;
mod faults;
mod follower_append;
mod gaps;
mod model;
mod producers;
mod recovery;
mod rolling;
mod segment_list;
mod start;
mod swap;
mod synced_offset;
mod tiered;
mod timestamps;
mod unlisting;
mod verify;
mod write_back;

const PARTITION_DIR: &str = "/d/t-0";

fn log_options(had_clean_shutdown: bool) -> LogOptions {
    let config = LogConfig {
        segment_bytes: 2_000,
        index_interval_bytes: 200,
        ..LogConfig::default()
    };
    LogOptions {
        partition_dir: Path::new(PARTITION_DIR).into(),
        config: config.into(),
        recovery_point: Offset::ZERO,
        synced_offset: Offset::ZERO,
        log_start: Offset::ZERO,
        first_dirty_offset: Offset::ZERO,
        had_clean_shutdown,
    }
}

fn new_log(disk: &FaultyMemDisk) -> Log {
    disk.create_dir(Path::new("/d")).unwrap();
    let log = Log::create(Arc::new(disk.clone()), log_options(false)).unwrap();
    disk.sync_dir(Path::new("/d")).unwrap();
    log
}

fn reopen_log(
    disk: &FaultyMemDisk,
    clean: bool,
    recovery_point: Offset,
) -> Result<(Log, RecoveryStats), LogError> {
    Log::open(
        Arc::new(disk.clone()),
        LogOptions {
            recovery_point,
            ..log_options(clean)
        },
    )
}

fn build_batch(first: i64, count: i64, size: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for i in first..first + count {
        let value = format!("{i:0>size$}");
        builder.append(&NewRecord {
            timestamp: Timestamp(1_000 + i),
            value: Some(value.as_bytes()),
            ..NewRecord::default()
        });
    }
    builder.build()
}

fn append_batch(log: &mut Log, count: i64, size: usize) -> Offset {
    let bytes = build_batch(log.log_end().0, count, size);
    let valid = ValidBatch::from_internal_batch(&bytes).unwrap();
    log.append(Timestamp(5_000), &valid, LeaderEpoch(0))
        .unwrap()
        .last_offset
}

fn sync_log(disk: &FaultyMemDisk, log: &mut Log) {
    if let Some(ticket) = log.prepare_sync().unwrap() {
        commit_pending_syncs(disk, Path::new("/d"), None, std::slice::from_ref(&ticket)).unwrap();
    }
    log.flush().unwrap();
}

/// Returns the record values from `from` to the log end offset.
fn read_values_from(log: &mut Log, from: Offset) -> Vec<i64> {
    let (mut at, mut values) = (from, Vec::new());
    while at < log.log_end() {
        let slice = log.read(at, log.log_end(), 1 << 20, true).unwrap();
        let bytes = log.read_slice(&slice).unwrap();
        for batch in Batches::new(&bytes).map_while(Result::ok) {
            let mut scratch = Vec::new();
            for record in batch.records(&mut scratch, 1 << 20).unwrap() {
                let record = record.unwrap();
                if record.offset >= at {
                    values.push(
                        std::str::from_utf8(record.value.unwrap())
                            .unwrap()
                            .parse()
                            .unwrap(),
                    );
                }
            }
            at = batch.header.next_offset();
        }
    }
    values
}

fn assert_values_match_offsets(log: &mut Log) {
    let end = log.log_end().0;
    assert_eq!(
        read_values_from(log, log.log_start()),
        (log.log_start().0..end).collect::<Vec<_>>()
    );
}

#[test]
fn appended_records_are_read_across_segments() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..60 {
        append_batch(&mut log, 3, 20);
    }
    assert!(log.segment_count() > 3);
    for from in [0, 1, 50, 100, 179] {
        assert_eq!(
            read_values_from(&mut log, Offset(from)),
            (from..180).collect::<Vec<_>>()
        );
    }
    assert!(matches!(
        log.read(Offset(181), Offset(181), 1, true),
        Err(ReadError::OutOfRange { .. })
    ));
    assert_eq!(log.read(Offset(180), Offset(180), 1, true).unwrap().len, 0);
}

#[test]
fn read_returns_whole_first_batch_and_stops_at_upper_bound() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..6 {
        append_batch(&mut log, 2, 10);
    }
    let slice = log.read(Offset(3), Offset(6), 1 << 20, true).unwrap();
    let bytes = log.read_slice(&slice).unwrap();
    let offsets: Vec<_> = Batches::new(&bytes)
        .map(|b| b.unwrap().header.base_offset.0)
        .collect();
    assert_eq!(offsets, [2, 4]);
    let slice = log.read(Offset(3), Offset(6), 1, true).unwrap();
    assert_eq!(Batches::new(&log.read_slice(&slice).unwrap()).count(), 1);
    assert_eq!(
        log.read(Offset(3), Offset(6), 1, false).unwrap().len,
        0,
        "a partial first batch should not be returned"
    );
    assert_eq!(log.read(Offset(6), Offset(6), 100, true).unwrap().len, 0);
}

#[test]
fn last_whole_batch_is_found_wherever_a_slice_ends() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for size in (10..400).step_by(13) {
        append_batch(&mut log, 3, size);
    }

    for bytes_max in (1..3_000).step_by(97) {
        let mut next = Offset::ZERO;
        while next < log.log_end() {
            let slice = log.read(next, log.log_end(), bytes_max, true).unwrap();
            let bytes = log.read_slice(&slice).unwrap();
            let whole = Vec::from_iter(Batches::new(&bytes).map_while(Result::ok));

            let (preceding, last) = log.last_whole_batch(&slice, slice.len).unwrap().unwrap();

            let whole_bytes: usize = whole.iter().map(|batch| batch.header.size).sum();
            assert_eq!(preceding + last.size, whole_bytes);
            assert_eq!(Some(last), whole.last().map(|batch| batch.header));
            next = last.next_offset();
        }
    }
}

#[test]
fn cleanly_closed_log_opens_without_scan() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..60 {
        append_batch(&mut log, 3, 20);
    }
    log.close().unwrap();
    drop(log);
    let (mut log, recovery) = reopen_log(&disk, true, Offset::ZERO).unwrap();
    assert_eq!(recovery, RecoveryStats::default());
    assert_eq!(
        (log.log_end(), log.recovery_point()),
        (Offset(180), Offset(180))
    );
    assert_values_match_offsets(&mut log);
    append_batch(&mut log, 3, 20);
    assert_values_match_offsets(&mut log);
}

#[test]
fn timestamp_lookup_finds_records_in_any_segment() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..60 {
        append_batch(&mut log, 3, 20);
    }
    for time in [0, 1_000, 1_001, 1_077, 1_179] {
        let found = log.offset_for_timestamp(Timestamp(time)).unwrap().unwrap();
        assert_eq!(found.offset.0, (time - 1_000).max(0));
    }
    assert_eq!(log.offset_for_timestamp(Timestamp(1_180)).unwrap(), None);
    assert_eq!(log.max_timestamp().unwrap().unwrap().offset, Offset(179));
    log.close().unwrap();
    let (mut log, _) = reopen_log(&disk, true, Offset::ZERO).unwrap();
    assert_eq!(
        log.offset_for_timestamp(Timestamp(1_077))
            .unwrap()
            .unwrap()
            .offset,
        Offset(77)
    );
    assert_eq!(log.max_timestamp().unwrap().unwrap().offset, Offset(179));
}

#[test]
fn retention_deletes_segments_by_size_age_and_log_start_offset() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..60 {
        append_batch(&mut log, 3, 20);
    }
    let before = log.segment_count();
    log.reconfigure(LogConfig {
        retention_bytes: 4_000,
        retention_ms: -1,
        ..log.config().clone()
    });
    assert!(
        log.apply_retention(Timestamp(0), Offset::ZERO)
            .unwrap()
            .is_none(),
        "R27: retention should delete nothing above the high watermark"
    );
    let deletion = log
        .apply_retention(Timestamp(0), log.log_end())
        .unwrap()
        .unwrap();
    assert!(
        deletion
            .paths
            .iter()
            .all(|path| path.to_str().unwrap().ends_with(".deleted"))
    );
    assert!(log.segment_count() < before && log.size_bytes() >= 4_000);
    assert_values_match_offsets(&mut log);
    let middle = Offset(log.log_start().0 + 20);
    assert_eq!(log.delete_records(middle, log.log_end()).unwrap(), middle);
    assert!(log.delete_records(Offset(999), log.log_end()).is_err());
    log.reconfigure(LogConfig {
        retention_bytes: -1,
        retention_ms: 10,
        ..log.config().clone()
    });
    log.apply_retention(Timestamp(1_000_000), log.log_end())
        .unwrap()
        .unwrap();
    assert_eq!((log.log_start(), log.log_end()), (Offset(180), Offset(180)));
    append_batch(&mut log, 1, 5);
    assert_values_match_offsets(&mut log);
}

#[test]
fn truncating_inside_a_batch_removes_the_whole_batch() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..60 {
        append_batch(&mut log, 3, 20);
    }
    log.truncate_to(Offset(100)).unwrap();
    assert_eq!(log.log_end(), Offset(99));
    assert_values_match_offsets(&mut log);
    append_batch(&mut log, 3, 20);
    assert_values_match_offsets(&mut log);
    log.truncate_fully(Offset(500)).unwrap();
    assert_eq!((log.log_start(), log.log_end()), (Offset(500), Offset(500)));
}

#[test]
fn recovery_of_partially_written_batch_is_idempotent() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..8 {
        append_batch(&mut log, 2, 10);
    }
    drop(log);
    let file = Path::new(PARTITION_DIR).join("00000000000000000000.log");
    let original = disk.read(&file).unwrap().unwrap();
    for truncated_len in 0..original.len() {
        disk.overwrite(&file, &original[..truncated_len]);
        let (mut log, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
        assert_values_match_offsets(&mut log);
        let recovered = disk.read(&file).unwrap().unwrap();
        let (again, recovery) = reopen_log(&disk, false, Offset::ZERO).unwrap();
        assert_eq!(
            (again.log_end(), recovery.truncated_bytes),
            (log.log_end(), 0)
        );
        assert_eq!(disk.read(&file).unwrap().unwrap(), recovered);
    }
}

#[test]
fn every_bit_flip_in_last_batch_is_detected() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_batch(&mut log, 2, 10);
    let recovered_end = log.log_end();
    append_batch(&mut log, 2, 10);
    drop(log);
    let file = Path::new(PARTITION_DIR).join("00000000000000000000.log");
    let original = disk.read(&file).unwrap().unwrap();
    let last_batch = original.len() / 2;
    for at in last_batch..original.len() {
        // Skip the leader epoch, which the CRC does not cover.
        if (last_batch + 12..last_batch + 16).contains(&at) {
            continue;
        }
        for bit in 0..8 {
            let mut bad = original.clone();
            bad[at] ^= 1 << bit;
            disk.overwrite(&file, &bad);
            let (log, recovery) = reopen_log(&disk, false, Offset::ZERO).unwrap();
            assert_eq!(log.log_end(), recovered_end, "byte {at} bit {bit}");
            assert!(recovery.truncated_bytes > 0);
        }
    }
}

#[test]
fn corruption_below_recovery_point_is_reported_not_truncated() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..4 {
        append_batch(&mut log, 2, 10);
    }
    let end = log.log_end();
    drop(log);
    let file = Path::new(PARTITION_DIR).join("00000000000000000000.log");
    let mut bytes = disk.read(&file).unwrap().unwrap();
    bytes[70] ^= 1;
    disk.overwrite(&file, &bytes);
    assert!(matches!(
        reopen_log(&disk, false, end),
        Err(LogError::Corrupt { .. })
    ));
    assert_eq!(
        disk.read(&file).unwrap().unwrap(),
        bytes,
        "the corrupt file should be unchanged"
    );
}

#[test]
fn append_error_takes_log_offline_permanently() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_batch(&mut log, 2, 10);
    disk.fail_after_operations(Some(0));
    let bytes = build_batch(2, 2, 10);
    let valid = ValidBatch::from_internal_batch(&bytes).unwrap();
    assert!(matches!(
        log.append(Timestamp(0), &valid, LeaderEpoch(0)),
        Err(AppendError::Offline(_))
    ));
    disk.fail_after_operations(None);
    assert!(matches!(
        log.append(Timestamp(0), &valid, LeaderEpoch(0)),
        Err(AppendError::Offline(_))
    ));
    assert_eq!(log.log_end(), Offset(2));
}

#[test]
fn producer_state_survives_crash() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    let make_batch = |sequence: i32| {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: ProducerId(9),
            producer_epoch: ProducerEpoch(0),
            base_sequence: sequence,
            ..BatchOptions::default()
        });
        builder.append(&NewRecord {
            value: Some(b"0"),
            ..NewRecord::default()
        });
        builder.build()
    };
    for sequence in 0..3 {
        let bytes = make_batch(sequence);
        log.append(
            Timestamp(0),
            &ValidBatch::from_internal_batch(&bytes).unwrap(),
            LeaderEpoch(0),
        )
        .unwrap();
    }
    drop(log);
    let (mut log, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
    let bytes = make_batch(1);
    let again = log
        .append(
            Timestamp(0),
            &ValidBatch::from_internal_batch(&bytes).unwrap(),
            LeaderEpoch(0),
        )
        .unwrap();
    assert_eq!(
        (again.is_duplicate, again.first_offset, log.log_end()),
        (true, Offset(1), Offset(3))
    );
    let gap = make_batch(5);
    let rejected = log.append(
        Timestamp(0),
        &ValidBatch::from_internal_batch(&gap).unwrap(),
        LeaderEpoch(0),
    );
    assert!(matches!(rejected, Err(AppendError::Producer(_))));
    log.close().unwrap();
    let (log, _) = reopen_log(&disk, true, Offset::ZERO).unwrap();
    assert_eq!(log.producers().iter().count(), 1);
}

#[test]
fn follower_append_rejects_batch_that_leaves_an_offset_gap() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    let at = |offset: i64| {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: Offset(offset),
            leader_epoch: LeaderEpoch(4),
            ..BatchOptions::default()
        });
        builder.append(&NewRecord {
            value: Some(b"0"),
            ..NewRecord::default()
        });
        builder.build()
    };
    log.append_as_follower(Timestamp(0), &[at(0), at(1)].concat())
        .unwrap();
    assert_eq!(
        (log.log_end(), log.last_epoch()),
        (Offset(2), LeaderEpoch(4))
    );
    assert!(matches!(
        log.append_as_follower(Timestamp(0), &at(5)),
        Err(AppendError::NotContiguous { .. })
    ));
}

#[test]
fn leftover_temporary_files_are_removed() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_batch(&mut log, 2, 10);
    log.close().unwrap();
    for name in [
        "00000000000000000000.log.deleted",
        "00000000000000000000.log.cleaned",
        "leader-epoch-checkpoint.tmp",
    ] {
        disk.open(&Path::new(PARTITION_DIR).join(name), OpenMode::Write)
            .unwrap();
    }
    let (mut log, _) = reopen_log(&disk, true, Offset::ZERO).unwrap();
    assert_values_match_offsets(&mut log);
    assert!(
        disk.list_entries(Path::new(PARTITION_DIR))
            .unwrap()
            .iter()
            .all(|entry| !entry.name.ends_with("deleted"))
    );
}

/// Runs appends, syncs and segment rolls, and then simulates a power loss. Returns the offset up to which records were
/// acknowledged, the log end offset and the record values found after recovery.
fn run_until_power_loss(
    seed: u64,
    steps: &[(u8, u8)],
    sync_names: bool,
) -> (Offset, Offset, Result<Vec<i64>, LogError>) {
    let disk = FaultyMemDisk::new(seed);
    let mut log = new_log(&disk);
    let mut confirmed = Offset::ZERO;
    for &(op, size) in steps {
        match op % 4 {
            0 => {
                if let Some(ticket) = log.prepare_sync().unwrap() {
                    let dirs = if sync_names {
                        ticket.dirs.clone()
                    } else {
                        Vec::new()
                    };
                    commit_pending_syncs(
                        &disk,
                        Path::new("/d"),
                        None,
                        &[PendingLogSync {
                            dirs,
                            ..ticket.clone()
                        }],
                    )
                    .unwrap();
                    confirmed = ticket.end_offset;
                }
            }
            1 => log.roll().unwrap(),
            _ => {
                append_batch(&mut log, i64::from(size % 3) + 1, usize::from(size));
            }
        }
    }
    let recovery_point = log.recovery_point();
    let after = disk.crash();
    let found = reopen_log(&after, false, recovery_point)
        .map(|(mut log, _)| read_values_from(&mut log, Offset::ZERO));
    (confirmed, log.log_end(), found)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// After a power loss, the log contains all acknowledged records in order, and contains no record that was never
    /// appended.
    #[test]
    fn acknowledged_records_survive_power_loss(seed in any::<u64>(), steps in proptest::collection::vec((any::<u8>(), any::<u8>()), 1..60)) {
        let (confirmed, end, found) = run_until_power_loss(seed, &steps, true);
        let found = found.expect("recovery should succeed");
        prop_assert!(found.len() as i64 >= confirmed.0);
        prop_assert!(found.len() as i64 <= end.0);
        prop_assert_eq!(&found, &(0..found.len() as i64).collect::<Vec<_>>());
    }
}

#[test]
fn power_loss_test_detects_missing_directory_sync() {
    let lost = (0..50_u64).any(|seed| {
        let steps: Vec<_> = (0..40_u8)
            .map(|i| (i.wrapping_mul(7).wrapping_add(seed as u8), 50))
            .collect();
        let (confirmed, _, found) = run_until_power_loss(seed, &steps, false);
        found.map_or(true, |found| (found.len() as i64) < confirmed.0)
    });
    assert!(
        lost,
        "the power loss test should detect a missing directory sync"
    );
}

#[test]
fn commit_returns_error_when_sync_fails() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    sync_log(&disk, &mut log);
    append_batch(&mut log, 1, 10);
    let ticket = log.prepare_sync().unwrap().unwrap();
    disk.fail_after_operations(Some(0));
    assert!(commit_pending_syncs(&disk, Path::new("/d"), None, &[ticket]).is_err());
}

#[test]
fn recovery_never_truncates_messages_in_a_legacy_format() {
    let old = test_util::legacy_message(2);
    let new = build_batch(0, 2, 10);

    for contents in [old.clone(), [new, old].concat()] {
        let disk = FaultyMemDisk::new(1);
        drop(new_log(&disk));
        let file = Path::new(PARTITION_DIR).join("00000000000000000000.log");
        disk.overwrite(&file, &contents);

        let error = reopen_log(&disk, false, Offset::ZERO)
            .map(drop)
            .unwrap_err();

        assert!(
            matches!(error, LogError::LegacyFormat { version: 1, .. }),
            "{error}"
        );
        assert_eq!(disk.read(&file).unwrap().unwrap(), contents);
    }
}
