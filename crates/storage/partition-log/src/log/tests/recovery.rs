//! Tests recovery from the recovery point: how much it reads, and that its result equals that of a full recovery.

use super::{
    PARTITION_DIR, append_batch, assert_values_match_offsets, log_options, new_log,
    read_values_from, reopen_log, sync_log,
};
use crate::{
    Disk, FaultyMemDisk, Log, LogConfig, LogError, LogOptions, ProducerEntry, RecoveryListener,
    TxnEntry,
};
use record::control::{ControlRecord, EndTxnMarker, end_txn_batch};
use record::{BatchBuilder, BatchOptions, NewRecord, ValidBatch};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, SeededRng, Timestamp};

/// Creates a log with one large segment.
fn log_with_large_segment(disk: &FaultyMemDisk) -> Log {
    let mut log = new_log(disk);
    log.reconfigure(LogConfig {
        segment_bytes: 1 << 30,
        ..LogConfig::clone(&log_options(false).config)
    });
    log
}

fn file_path(name: &str) -> std::path::PathBuf {
    Path::new(PARTITION_DIR).join(name)
}

/// Returns a copy of the disk as a killed process would leave it.
fn copy_disk(disk: &FaultyMemDisk) -> FaultyMemDisk {
    disk.sync_filesystem(Path::new("/d")).unwrap();
    disk.crash()
}

#[test]
fn only_data_above_recovery_point_is_scanned() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_large_segment(&disk);
    for _ in 0..500 {
        append_batch(&mut log, 2, 20);
    }
    sync_log(&disk, &mut log);
    let (point, flushed) = (log.log_end(), log.size_bytes());
    for _ in 0..20 {
        append_batch(&mut log, 2, 20);
    }
    let written = log.size_bytes();
    drop(log);
    let (mut log, recovery) = reopen_log(&disk, false, point).unwrap();
    assert_eq!(
        (
            log.log_end(),
            recovery.truncated_bytes,
            recovery.rebuilt_segments
        ),
        (Offset(1_040), 0, 1)
    );
    let most = written - flushed + 2 * 200;
    assert!(
        recovery.scanned_bytes <= most,
        "scanned {} of {written} bytes; expected at most {most}",
        recovery.scanned_bytes
    );
    assert_values_match_offsets(&mut log);
}

#[test]
fn only_torn_tail_above_recovery_point_is_truncated() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_large_segment(&disk);
    for _ in 0..50 {
        append_batch(&mut log, 2, 20);
    }
    sync_log(&disk, &mut log);
    let (point, flushed) = (log.log_end(), log.size_bytes() as usize);
    for _ in 0..4 {
        append_batch(&mut log, 2, 20);
    }
    drop(log);
    let path = file_path("00000000000000000000.log");
    let full = disk.read(&path).unwrap().unwrap();
    let size = (full.len() - flushed) / 4;
    // Corrupt the third batch above the recovery point, as if it had been only partially written.
    let mut torn = full.clone();
    torn[flushed + 2 * size + 70] ^= 1;
    disk.overwrite(&path, &torn);
    let (mut log, recovery) = reopen_log(&disk, false, point).unwrap();
    assert_eq!(
        (log.log_end(), recovery.truncated_bytes),
        (Offset(104), 2 * size as u64)
    );
    assert_values_match_offsets(&mut log);
    append_batch(&mut log, 2, 20);
    assert_values_match_offsets(&mut log);
    drop(log);
    // Corrupt the last batch below the recovery point. It was synced, so it is not truncated.
    let mut damaged = full;
    damaged[flushed - 5] ^= 1;
    disk.overwrite(&path, &damaged);
    assert!(matches!(
        reopen_log(&disk, false, point),
        Err(LogError::Corrupt { .. })
    ));
}

#[test]
fn log_ending_below_recovery_point_is_reported() {
    for remaining_len in [0, 30] {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        for _ in 0..40 {
            append_batch(&mut log, 2, 20);
        }
        sync_log(&disk, &mut log);
        let (point, segments) = (log.log_end(), log.segment_count());
        assert!(segments > 1);
        let last = log.segments.last().unwrap().base;
        let size = log.segments.last().unwrap().size;
        drop(log);
        let path = file_path(&format!("{:020}.log", last.0));
        let full = disk.read(&path).unwrap().unwrap();
        let batch = 12 + u32::from_be_bytes(full[8..12].try_into().unwrap()) as usize;
        // Truncate the file at a batch boundary, so that no batch looks partially written.
        disk.overwrite(
            &path,
            &full[..(size as usize / batch - 1) * batch * remaining_len.min(1)],
        );
        let Err(LogError::Corrupt { reason, .. }) = reopen_log(&disk, false, point) else {
            panic!("missing synced records should be reported as corruption")
        };
        assert!(reason.contains("thalweg storage salvage"), "{reason}");
        // Without the recovery point, nothing shows that the records were synced, so the log opens.
        let (mut log, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
        assert_values_match_offsets(&mut log);
    }
}

/// Records recovery progress.
#[derive(Default)]
struct ProgressRecorder {
    remaining_segments: AtomicI64,
    peak_remaining: AtomicI64,
    bytes: AtomicU64,
}

impl RecoveryListener for ProgressRecorder {
    fn add_remaining_segments(&self, change: i64) {
        let left = self.remaining_segments.fetch_add(change, Ordering::Relaxed) + change;
        self.peak_remaining.fetch_max(left, Ordering::Relaxed);
    }
    fn on_bytes_scanned(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

#[test]
fn remaining_segment_count_reaches_zero_even_if_recovery_truncates_log() {
    for torn in [false, true] {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        for _ in 0..40 {
            append_batch(&mut log, 2, 60);
        }
        sync_log(&disk, &mut log);
        let segments = log.segment_count() as i64;
        let second = log.segments[1].base;
        drop(log);
        if torn {
            let path = file_path(&format!("{:020}.log", second.0));
            let mut bytes = disk.read(&path).unwrap().unwrap();
            bytes[40] ^= 1;
            disk.overwrite(&path, &bytes);
        }
        let progress = ProgressRecorder::default();
        let (log, recovery) =
            Log::open_with_progress(Arc::new(disk), log_options(false), &progress).unwrap();
        assert_eq!(log.segment_count() as i64 == segments, !torn);
        assert_eq!(
            (
                progress.remaining_segments.into_inner(),
                progress.peak_remaining.into_inner()
            ),
            (0, segments)
        );
        assert_eq!(progress.bytes.into_inner(), recovery.scanned_bytes);
    }
}

/// Appends a batch of two records, optionally transactional.
pub(super) fn append_producer_batch(
    log: &mut Log,
    id: i64,
    sequence: i32,
    time: i64,
    transactional: bool,
) {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: ProducerId(id),
        producer_epoch: ProducerEpoch(0),
        base_sequence: sequence,
        transactional,
        ..BatchOptions::default()
    });
    for i in 0..2 {
        let record = NewRecord {
            timestamp: Timestamp(time - i),
            value: Some(&[1; 40]),
            ..NewRecord::default()
        };
        builder.append(&record);
    }
    let epoch = log.epochs().latest().unwrap_or(LeaderEpoch(0));
    log.append(
        Timestamp(time),
        &ValidBatch::from_internal_batch(&builder.build()).unwrap(),
        epoch,
    )
    .unwrap();
}

/// Appends an abort marker for a producer, as a follower would.
pub(super) fn append_abort_marker(log: &mut Log, id: i64) {
    let marker = ControlRecord::Abort(EndTxnMarker {
        coordinator_epoch: 3,
    });
    let mut marker = end_txn_batch(ProducerId(id), ProducerEpoch(0), Timestamp(9), &marker);
    let epoch = log.epochs().latest().unwrap_or(LeaderEpoch(0));
    // Set the base offset and leader epoch directly in the encoded batch. The CRC covers neither field, so it stays
    // valid.
    marker[..8].copy_from_slice(&log.log_end().0.to_be_bytes());
    marker[12..16].copy_from_slice(&epoch.0.to_be_bytes());
    log.append_as_follower(Timestamp(9), &marker).unwrap();
}

/// The complete state of a log: its segment and index files by name, its aborted transactions, and a text dump of
/// everything else.
type FullLogState = (Vec<(String, Vec<u8>)>, Vec<TxnEntry>, String);

/// Returns the complete state of a recovered log.
fn full_log_state(disk: &FaultyMemDisk, log: &mut Log) -> FullLogState {
    let is_compared = |name: &str| !name.ends_with("snapshot") && !name.ends_with("checkpoint");
    let names = disk
        .list_entries(Path::new(PARTITION_DIR))
        .unwrap()
        .into_iter()
        .map(|entry| entry.name)
        .filter(|name| is_compared(name));
    let files = names
        .map(|name| (name.clone(), disk.read(&file_path(&name)).unwrap().unwrap()))
        .collect();
    let end = log.log_end();
    let aborted = log.aborted_transactions(Offset::ZERO, end).unwrap();
    // Compare only each producer's last batch, without its timestamp, because that is all a producer snapshot stores.
    let last = |p: &ProducerEntry| {
        p.batches
            .back()
            .map(|batch| (batch.first_sequence, batch.last_offset))
    };
    let producers: Vec<_> = log
        .producers()
        .iter()
        .map(|(id, p)| (id, p.epoch, last(p), p.last_timestamp, p.txn_first_offset))
        .collect();
    (
        files,
        aborted,
        format!("{end} {producers:?} {:?}", log.epochs().entries()),
    )
}

#[test]
fn recovery_from_recovery_point_equals_full_recovery() {
    let (mut resumed, mut spared) = (0, 0);
    for seed in 0..300 {
        let mut rng = SeededRng::new(seed);
        let disk = FaultyMemDisk::new(seed);
        let mut log = new_log(&disk);
        let segment_bytes = 2_000 + rng.below(20_000);
        log.reconfigure(LogConfig {
            segment_bytes,
            ..LogConfig::clone(&log_options(false).config)
        });
        let (mut point, mut sequences, mut is_open) = (Offset::ZERO, [0; 4], [false; 4]);
        for step in 0..10 + rng.below(150) {
            let id = rng.below(4) as usize;
            match rng.below(20) {
                0 => {
                    log.flush().unwrap();
                    point = log.recovery_point();
                }
                1 => log.start_epoch(LeaderEpoch(step as i32 + 1)),
                2 | 3 if is_open[id] => {
                    append_abort_marker(&mut log, id as i64);
                    is_open[id] = false;
                }
                _ => {
                    let time = 1_000 + rng.below(500) as i64 + step as i64;
                    append_producer_batch(&mut log, id as i64, sequences[id], time, id > 1);
                    sequences[id] += 2;
                    is_open[id] |= id > 1;
                }
            }
        }
        drop(log);
        let (full_disk, part) = (copy_disk(&disk), copy_disk(&disk));
        let (mut from_start, all) = reopen_log(&full_disk, false, Offset::ZERO).unwrap();
        let (mut from_point, some) = reopen_log(&part, false, point).unwrap();
        assert!(
            full_log_state(&part, &mut from_point) == full_log_state(&full_disk, &mut from_start),
            "seed {seed}"
        );
        resumed += u32::from(some.scanned_bytes < all.scanned_bytes);
        spared += all.scanned_bytes - some.scanned_bytes;
        // Check that the fully recovered log and the partially recovered log also stay identical after further use.
        for (disk, log) in [(&full_disk, &mut from_start), (&part, &mut from_point)] {
            (0..20).for_each(|i| append_producer_batch(log, 9, i * 2, 1_200, false));
            log.flush().unwrap();
            assert!(disk.operation_count() > 0);
        }
        assert!(
            full_log_state(&part, &mut from_point) == full_log_state(&full_disk, &mut from_start),
            "seed {seed}, later"
        );
    }
    assert!(
        resumed > 150 && spared > 100_000,
        "{resumed} runs resumed the scan and skipped {spared} bytes"
    );
}

#[test]
fn zeros_in_transaction_index_after_crash_are_ignored() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_large_segment(&disk);
    append_producer_batch(&mut log, 7, 0, 1_000, true);
    append_abort_marker(&mut log, 7);
    (0..20).for_each(|i| append_producer_batch(&mut log, 8, i * 2, 1_000, false));
    sync_log(&disk, &mut log);
    let point = log.log_end();
    append_producer_batch(&mut log, 7, 2, 1_000, true);
    append_abort_marker(&mut log, 7);
    let known = log
        .aborted_transactions(Offset::ZERO, log.log_end())
        .unwrap();
    assert_eq!(known.len(), 2);
    drop(log);
    let path = file_path("00000000000000000000.txnindex");
    let mut bytes = disk.read(&path).unwrap().unwrap();
    bytes[TxnEntry::SIZE..].fill(0);
    disk.overwrite(&path, &bytes);
    let (mut log, recovery) = reopen_log(&disk, false, point).unwrap();
    assert!(recovery.scanned_bytes < log.size_bytes() / 2);
    let end = log.log_end();
    assert_eq!(log.aborted_transactions(Offset::ZERO, end).unwrap(), known);
}

/// Regression test: after `rm *index`, `read_committed` consumers received aborted records.
#[test]
fn transaction_index_that_was_removed_with_the_other_indexes_is_rebuilt() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for round in 0..3 {
        append_producer_batch(&mut log, 7, round * 2, 1_000, true);
        for _ in 0..4 {
            append_batch(&mut log, 2, 300);
        }
        append_abort_marker(&mut log, 7);
    }

    let end = log.log_end();
    let expected = log.aborted_transactions(Offset::ZERO, end).unwrap();
    let second_base = log.segments[1].base;
    assert_eq!(expected.len(), 3);
    assert!((expected[0].first_offset..=expected[0].last_offset).contains(&second_base));
    log.close().unwrap();

    for removed_suffixes in [&["index"][..], &["index", "snapshot"]] {
        for operations in 0.. {
            let disk = copy_disk(&disk);
            let dir = Path::new(PARTITION_DIR);
            for (name, _) in disk.list_names(dir).unwrap() {
                if removed_suffixes.iter().any(|suffix| name.ends_with(suffix)) {
                    disk.remove_file(&dir.join(name)).unwrap();
                }
            }

            disk.fail_after_operations(Some(operations));
            let was_interrupted = reopen_log(&disk, true, end).is_err();
            disk.fail_after_operations(None);

            let (mut log, _) = reopen_log(&disk, false, end).unwrap();
            let aborted = log.aborted_transactions(Offset::ZERO, end).unwrap();
            assert_eq!(aborted, expected, "after {operations} operations");
            if !was_interrupted {
                break;
            }
        }
    }
}

/// Regression test: recovery removed the synced entries to rebuild them, and the recovery after the next crash trusted
/// the index below the recovery point.
#[test]
fn second_crash_loses_no_aborted_transaction_below_the_recovery_point() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_large_segment(&disk);
    append_producer_batch(&mut log, 7, 0, 1_000, true);
    append_abort_marker(&mut log, 7);
    (0..20).for_each(|i| append_producer_batch(&mut log, 8, i * 2, 1_000, false));
    sync_log(&disk, &mut log);

    let end = log.log_end();
    let expected = log.aborted_transactions(Offset::ZERO, end).unwrap();
    assert_eq!(expected.len(), 1);
    drop(log);

    // Either loss makes recovery scan the segment from its beginning.
    for removed_suffix in ["leader-epoch-checkpoint", "index"] {
        for operations in 0.. {
            let disk = copy_disk(&disk);
            let dir = Path::new(PARTITION_DIR);
            for (name, _) in disk.list_names(dir).unwrap() {
                if name.ends_with(removed_suffix) {
                    disk.remove_file(&dir.join(name)).unwrap();
                }
            }

            disk.fail_after_operations(Some(operations));
            let was_interrupted = reopen_log(&disk, false, end).is_err();
            disk.fail_after_operations(None);

            let (mut log, _) = reopen_log(&disk, false, end).unwrap();
            let aborted = log.aborted_transactions(Offset::ZERO, end).unwrap();
            assert_eq!(
                aborted, expected,
                "without {removed_suffix}, after {operations} operations"
            );
            if !was_interrupted {
                break;
            }
        }
    }
}

/// Regression test: the new first segment inherited the index, which then aborted committed records.
#[test]
fn transaction_index_without_a_segment_is_removed() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_producer_batch(&mut log, 7, 0, 1_000, true);
    append_abort_marker(&mut log, 7);
    sync_log(&disk, &mut log);
    drop(log);

    // A crash has interrupted a full truncation.
    disk.remove_file(&file_path("00000000000000000000.log"))
        .unwrap();
    reopen_log(&disk, false, Offset::ZERO).unwrap();

    let index = disk
        .read(&file_path("00000000000000000000.txnindex"))
        .unwrap();
    assert_eq!(index, None);
}

/// Regression test: a flush rewrote the snapshot in place, although no batch was left to rebuild it from.
#[test]
fn interrupted_flush_keeps_the_producers_of_a_log_emptied_by_retention() {
    for operations in 0.. {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        append_producer_batch(&mut log, 7, 0, 1_000, false);
        sync_log(&disk, &mut log);

        let end = log.log_end();
        let deletion = log
            .apply_retention(Timestamp(1 << 50), end)
            .unwrap()
            .unwrap();
        deletion.remove(&disk).unwrap();
        assert_eq!(log.log_start(), end);

        disk.fail_after_operations(Some(operations));
        let was_interrupted = log.close().is_err();
        disk.fail_after_operations(None);

        let (log, _) = reopen_log(&disk, false, end).unwrap();
        assert_eq!(
            log.producers().iter().count(),
            1,
            "after {operations} operations"
        );
        if !was_interrupted {
            break;
        }
    }
}

/// Regression test: retention saw only the old timestamps at the end of the segment.
#[test]
fn emptied_time_index_is_rebuilt() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_large_segment(&disk);
    for batch in 0..10 {
        append_producer_batch(&mut log, 7, batch * 2, i64::from(9_000 - batch), false);
    }
    log.close().unwrap();

    let path = file_path("00000000000000000000.timeindex");
    let intact = disk.read(&path).unwrap().unwrap();
    assert!(!intact.is_empty());
    disk.overwrite(&path, &[]);

    reopen_log(&disk, true, log.log_end()).unwrap();
    assert_eq!(disk.read(&path).unwrap(), Some(intact));
}

#[test]
fn index_that_points_to_wrong_batch_is_rebuilt() {
    for (name, at) in [
        ("index", 7),
        ("index", 3),
        ("timeindex", 6),
        ("timeindex", 11),
    ] {
        let disk = FaultyMemDisk::new(1);
        let mut log = log_with_large_segment(&disk);
        for _ in 0..100 {
            append_batch(&mut log, 2, 20);
        }
        sync_log(&disk, &mut log);
        let point = log.log_end();
        drop(log);
        let path = file_path(&format!("00000000000000000000.{name}"));
        let full = disk.read(&path).unwrap().unwrap();
        let size = if name == "index" { 8 } else { 12 };
        let mut damaged = full.clone();
        let last = damaged.len() - size;
        damaged[last + at] ^= 2;
        disk.overwrite(&path, &damaged);
        let (mut log, _) = reopen_log(&disk, false, point).unwrap();
        assert_eq!(
            disk.read(&path).unwrap().unwrap(),
            full,
            "{name}, byte {at} of the last entry"
        );
        assert_values_match_offsets(&mut log);
        assert_eq!(
            log.offset_for_timestamp(Timestamp(1_150))
                .unwrap()
                .unwrap()
                .offset,
            Offset(150)
        );
    }
}

#[test]
fn zeros_preallocated_by_kafka_in_index_are_ignored() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_large_segment(&disk);
    for _ in 0..500 {
        append_batch(&mut log, 2, 20);
    }
    sync_log(&disk, &mut log);
    let point = log.log_end();
    append_batch(&mut log, 2, 20);
    drop(log);
    let expected: Vec<Vec<u8>> = ["index", "timeindex"]
        .into_iter()
        .map(|suffix| {
            let path = file_path(&format!("00000000000000000000.{suffix}"));
            let bytes = disk.read(&path).unwrap().unwrap();
            let mut preallocated = bytes.clone();
            preallocated.resize(bytes.len() + 12 * 8 * 100, 0);
            disk.overwrite(&path, &preallocated);
            bytes
        })
        .collect();
    let (mut log, recovery) = reopen_log(&disk, false, point).unwrap();
    assert!(recovery.scanned_bytes < 1_000, "{recovery:?}");
    for (suffix, expected) in ["index", "timeindex"].into_iter().zip(expected) {
        let found = disk
            .read(&file_path(&format!("00000000000000000000.{suffix}")))
            .unwrap()
            .unwrap();
        assert!(
            found.starts_with(&expected) && found.len() <= expected.len() + 12,
            "{suffix}"
        );
    }
    assert_values_match_offsets(&mut log);
}

#[test]
fn max_timestamp_survives_restart_and_append_of_older_record() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_large_segment(&disk);
    append_producer_batch(&mut log, 7, 0, 5_000, false);
    log.close().unwrap();
    drop(log);
    let (mut log, _) = Log::open(
        Arc::new(disk.clone()),
        LogOptions {
            ..log_options(true)
        },
    )
    .unwrap();
    append_producer_batch(&mut log, 7, 2, 1_000, false);
    assert_eq!(
        log.max_timestamp().unwrap().unwrap().timestamp,
        Timestamp(5_000)
    );
    assert_eq!(
        log.offset_for_timestamp(Timestamp(3_000))
            .unwrap()
            .map(|found| found.offset),
        Some(Offset(0))
    );
    assert_eq!(read_values_from(&mut log, Offset(4)).len(), 0);
}

#[test]
fn reads_needed_to_open_cleanly_closed_log_do_not_depend_on_batch_count() {
    let reads_with = |batches: i64| {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        log.reconfigure(LogConfig::default());
        for _ in 0..batches {
            append_batch(&mut log, 1, 10);
        }
        sync_log(&disk, &mut log);
        log.close().unwrap();
        let before = disk.read_count();
        assert_eq!(
            reopen_log(&disk, true, Offset(batches))
                .unwrap()
                .0
                .log_end(),
            Offset(batches)
        );
        disk.read_count() - before
    };
    assert_eq!(reads_with(30), reads_with(1));
}
