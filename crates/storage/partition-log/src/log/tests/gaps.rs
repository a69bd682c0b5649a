//! Tests that no read passes lost or misplaced records, and that the gaps of a healthy log are no damage.

use super::recovery::{append_abort_marker, append_producer_batch};
use super::*;
use crate::log::files::TXN_INDEX_LIST_FILE;
use crate::{SEGMENT_LIST_FILE, TxnEntry, WriteMode};
use std::path::PathBuf;

const BATCHES_PER_SEGMENT: usize = 4;
const RECORDS_PER_BATCH: i64 = 4;

fn file(name: &str) -> PathBuf {
    Path::new(PARTITION_DIR).join(name)
}

fn segment_file(base: i64, suffix: &str) -> PathBuf {
    file(&format!("{base:020}.{suffix}"))
}

/// Returns a log with segments at the offsets 0, 16 and 32. Each record has `record_bytes`.
fn three_segments(disk: &FaultyMemDisk, record_bytes: usize) -> Log {
    let mut log = new_log(disk);
    log.reconfigure(LogConfig {
        segment_bytes: 1 << 20,
        ..log.config().clone()
    });

    for _ in 0..3 {
        log.roll().unwrap();
        for _ in 0..BATCHES_PER_SEGMENT {
            append_batch(&mut log, RECORDS_PER_BATCH, record_bytes);
        }
    }
    log
}

/// Removes the second half of the batches from the segment at `base`.
fn cut_in_half(disk: &FaultyMemDisk, base: i64) {
    let path = segment_file(base, "log");
    let bytes = disk.read(&path).unwrap().unwrap();

    disk.overwrite(&path, &bytes[..bytes.len() / 2]);
}

/// Regression test: only a compacted log compared the sizes, so a consumer skipped the lost records.
#[test]
fn lost_end_of_a_closed_segment_is_missing() {
    for is_clean in [true, false] {
        let disk = FaultyMemDisk::new(1);
        let mut log = three_segments(&disk, 10);
        log.close().unwrap();
        let end = log.log_end();
        cut_in_half(&disk, 16);

        // The second start shows that the loss is remembered.
        for _ in 0..2 {
            let (mut log, _) = reopen_log(&disk, is_clean, end).unwrap();
            assert!(
                log.missing_segments()
                    .eq(std::iter::once(Offset(24)..Offset(32)))
            );

            let read = log.read(Offset(24), end, 1 << 20, true);
            assert!(matches!(read, Err(ReadError::MissingSegment { .. })));

            let lookup = log.offset_for_timestamp(Timestamp(1_025));
            assert!(matches!(lookup, Err(ReadError::MissingSegment { .. })));
            assert_eq!(read_values_from(&mut log, Offset(32)).len(), 16);
        }
    }
}

#[test]
fn flush_makes_the_size_of_a_closed_segment_durable() {
    for seed in 0..20 {
        let disk = FaultyMemDisk::new(seed);
        let mut log = three_segments(&disk, 10);
        sync_log(&disk, &mut log);

        let disk = disk.crash();
        cut_in_half(&disk, 16);

        let (log, _) = reopen_log(&disk, false, log.recovery_point()).unwrap();
        assert_eq!(log.missing_segments().count(), 1, "seed {seed}");
    }
}

#[test]
fn segment_that_a_crash_has_cut_before_its_sync_ends_the_log() {
    let disk = FaultyMemDisk::new(1);
    drop(three_segments(&disk, 10));
    cut_in_half(&disk, 16);

    let (log, _) = reopen_log(&disk, false, Offset(16)).unwrap();
    assert_eq!(log.log_end(), Offset(24));
    assert_eq!(log.missing_segments().count(), 0);
}

#[test]
fn source_of_a_rebuild_is_asked_for_both_ends_of_each_segment() {
    let log = three_segments(&FaultyMemDisk::new(1), 10);

    let starts = log.segment_starts_from(Offset(16));
    let offsets = Vec::from_iter(starts.iter().map(|start| start.offset.0));
    assert_eq!(offsets, [16, 31, 32]);
}

fn assert_is_healthy(log: &mut Log, values: &[i64]) {
    assert_eq!(log.missing_segments().count(), 0);
    assert_eq!(read_values_from(log, Offset::ZERO), values);

    let mut from = Offset::ZERO;
    while let Some(mut scan) = log.start_verification(from).unwrap() {
        while scan.verify_next(1 << 20).unwrap() > 0 {}
        from = scan.offsets().end;
    }
}

/// A segment of Kafka's can end before the next one starts, in a topic that is no longer compacted. A salvage or a
/// conversion forgets the size before it replaces a file.
#[test]
fn gap_without_a_listed_size_is_no_damage() {
    let removes_list = |disk: &FaultyMemDisk| disk.remove_file(&file(SEGMENT_LIST_FILE)).unwrap();
    let forgets_size = |disk: &FaultyMemDisk| {
        crate::forget_segment_size(disk, Path::new(PARTITION_DIR), Offset(16)).unwrap();
    };

    for prepare in [removes_list as fn(&FaultyMemDisk), forgets_size] {
        let disk = FaultyMemDisk::new(1);
        three_segments(&disk, 10).close().unwrap();
        prepare(&disk);
        cut_in_half(&disk, 16);

        for is_clean in [true, true, false] {
            let (mut log, _) = reopen_log(&disk, is_clean, Offset(48)).unwrap();
            assert_is_healthy(&mut log, &Vec::from_iter((0..24).chain(32..48)));
        }
    }
}

/// A mirror, or a new replica of a topic that was once compacted, has gaps that its own configuration does not explain.
#[test]
fn copy_of_a_compacted_log_is_no_damage() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);

    let offsets = Vec::from_iter((1..40).map(|index| index * 5));
    for &offset in &offsets {
        let mut batch = build_batch(offset, 1, 200);
        batch[..8].copy_from_slice(&offset.to_be_bytes());
        batch[12..16].fill(0);
        log.append_with_gaps(Timestamp(0), &batch, WriteMode::Immediate)
            .unwrap();
    }
    log.close().unwrap();
    assert!(log.segment_count() > 2);

    for is_clean in [true, false] {
        let (mut log, _) = reopen_log(&disk, is_clean, log.log_end()).unwrap();
        assert_is_healthy(&mut log, &offsets);
    }
}

/// Reads from offset `from` as a fetch does, and checks that each record has its own offset. Returns the offset at
/// which the log refuses to continue.
fn consume(log: &mut Log, from: i64, bytes_max: usize) -> i64 {
    let mut next = Offset(from);
    let mut has_failed_to_send = false;

    while next < log.log_end() {
        let Ok(slice) = log.read(next, log.log_end(), bytes_max, true) else {
            break;
        };

        let mut bytes = vec![0; slice.len];
        let mut pieces = bytes
            .chunks_mut(3_000)
            .zip((slice.position..).step_by(3_000));
        if pieces.any(|(piece, position)| slice.file.read_at(piece, position).is_err()) {
            assert!(!has_failed_to_send, "the second read should end earlier");
            assert!(slice.file.file_if_open().is_err());
            has_failed_to_send = true;
            continue;
        }

        for batch in Batches::new(&bytes).map_while(Result::ok) {
            let header = batch.header;
            assert_eq!(header.base_offset.0, header.base_timestamp.0 - 1_000);
            assert!(header.base_offset <= next, "offset {next} was skipped");
            next = header.next_offset();
        }
    }
    next.0
}

/// Regression test: only the first batch of a read was checked, and only if it seemed to follow a gap.
#[test]
fn wrong_base_offset_is_never_served() {
    // The log checks the slices of the smallest records itself, and reads the largest ones header by header.
    for record_bytes in [10, 800, 2_000] {
        let disk = FaultyMemDisk::new(1);
        three_segments(&disk, record_bytes).close().unwrap();

        let path = segment_file(16, "log");
        let intact = disk.read(&path).unwrap().unwrap();
        let batch_bytes = intact.len() / BATCHES_PER_SEGMENT;

        for (index, base) in [16_i64, 20, 24, 28].into_iter().enumerate() {
            for error in [-8, -1, 1, 4, 1 << 20] {
                let mut bytes = intact.clone();
                bytes[index * batch_bytes..][..8].copy_from_slice(&(base + error).to_be_bytes());
                disk.overwrite(&path, &bytes);

                for bytes_max in [1, 2 * batch_bytes, 1 << 20] {
                    let open = || reopen_log(&disk, true, Offset(48)).unwrap().0;

                    // The batch before a base offset that is too low may be the wrong one instead.
                    let reached = consume(&mut open(), 0, bytes_max);
                    assert!((base - RECORDS_PER_BATCH..=base).contains(&reached));

                    for from in 16..32 {
                        consume(&mut open(), from, bytes_max);
                    }
                    assert_eq!(consume(&mut open(), 32, bytes_max), 48);
                }
            }
        }
    }
}

#[test]
fn flushed_batches_of_the_active_segment_are_checked_too() {
    let disk = FaultyMemDisk::new(1);
    let mut log = three_segments(&disk, 10);
    sync_log(&disk, &mut log);

    let path = segment_file(32, "log");
    let third_batch = disk.file_len(&path).unwrap() / 2;
    disk.flip_bit(&path, usize::try_from(third_batch).unwrap() + 6, 0);

    assert_eq!(consume(&mut log, 32, 1 << 20), 40);
}

/// Regression test: only the scrubber compared the epochs.
#[test]
fn wrong_leader_epoch_is_never_served() {
    const EPOCH_LOW_BYTE: usize = 15;

    // The log checks the slices of small records itself, and leaves the others to their reader.
    for record_bytes in [10, 2_000] {
        for (index, base) in [0, 4, 8, 12].into_iter().enumerate() {
            let disk = FaultyMemDisk::new(1);
            let mut log = new_log(&disk);
            log.reconfigure(LogConfig::default());
            for epoch in [0, 0, 1, 1] {
                let bytes = build_batch(log.log_end().0, RECORDS_PER_BATCH, record_bytes);
                let batch = ValidBatch::from_internal_batch(&bytes).unwrap();
                log.append(Timestamp(0), &batch, LeaderEpoch(epoch))
                    .unwrap();
            }
            sync_log(&disk, &mut log);
            assert_eq!(consume(&mut log, 0, 1 << 20), 16);

            // The batch gets the epoch of the other half of the log.
            let batch_bytes = usize::try_from(log.size_bytes()).unwrap() / 4;
            disk.flip_bit(
                &segment_file(0, "log"),
                index * batch_bytes + EPOCH_LOW_BYTE,
                0,
            );

            for bytes_max in [1 << 20, 1] {
                assert_eq!(consume(&mut log, 0, bytes_max), base);
            }
            assert!(log.offset_for_timestamp(Timestamp(1_000 + base)).is_err());
        }
    }
}

#[test]
fn slice_does_not_continue_with_the_batches_after_a_truncation() {
    let disk = FaultyMemDisk::new(1);
    let mut log = three_segments(&disk, 10);
    let slice = log.read(Offset(32), log.log_end(), 1 << 20, true).unwrap();

    log.truncate_to(Offset(40)).unwrap();
    append_batch(&mut log, 8, 100);

    let mut bytes = vec![0; slice.len];
    assert!(slice.file.read_at(&mut bytes, slice.position).is_err());
    assert!(slice.file.file_if_open().unwrap().is_none());
}

fn abort_transaction(log: &mut Log, producer: i64) {
    append_producer_batch(log, producer, 0, 1_000, true);
    append_abort_marker(log, producer);
}

fn all_aborted(log: &mut Log) -> Vec<TxnEntry> {
    log.aborted_transactions(Offset::ZERO, log.log_end())
        .unwrap()
}

/// Returns a log with three aborted transactions, and segments at the offsets 0 and 5. The second transaction
/// starts in the first segment and ends in the second.
fn log_with_aborted_txns(disk: &FaultyMemDisk) -> Log {
    let mut log = new_log(disk);
    abort_transaction(&mut log, 1);
    append_producer_batch(&mut log, 2, 0, 1_000, true);
    log.roll().unwrap();

    append_abort_marker(&mut log, 2);
    abort_transaction(&mut log, 3);
    log
}

/// Regression test: `read_committed` consumers received the aborted records.
#[test]
fn lost_or_shortened_txn_index_is_rebuilt() {
    for (seed, base) in (0..8).zip([0, 5].into_iter().cycle()) {
        for (is_clean, is_removed) in [(true, true), (true, false), (false, true), (false, false)] {
            let disk = FaultyMemDisk::new(seed);
            let mut log = log_with_aborted_txns(&disk);
            let expected = all_aborted(&mut log);
            if is_clean {
                log.close().unwrap();
            } else {
                sync_log(&disk, &mut log);
            }

            let disk = disk.crash();
            let path = segment_file(base, "txnindex");
            if is_removed {
                disk.remove_file(&path).unwrap();
            } else {
                let bytes = disk.read(&path).unwrap().unwrap();
                disk.overwrite(&path, &bytes[..bytes.len() - TxnEntry::SIZE]);
            }

            let (mut log, _) = reopen_log(&disk, is_clean, log.log_end()).unwrap();
            assert_eq!(all_aborted(&mut log), expected, "segment {base}");
        }
    }
}

#[test]
fn later_abort_does_not_hide_the_loss_of_an_open_txn_index() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_aborted_txns(&disk);
    sync_log(&disk, &mut log);

    disk.remove_file(&segment_file(5, "txnindex")).unwrap();
    abort_transaction(&mut log, 4);
    abort_transaction(&mut log, 5);

    let read = log.aborted_transactions(Offset::ZERO, log.log_end());
    assert!(read.unwrap_err().is_not_found());

    let reopened = log.start_reopen().unwrap().open().unwrap();
    log.finish_reopen(reopened);
    let producers = all_aborted(&mut log)
        .into_iter()
        .map(|txn| txn.producer_id.0);
    assert_eq!(Vec::from_iter(producers), [1, 2, 3, 4, 5]);
}

/// Regression test: an index of the right size was trusted, so `read_committed` consumers received aborted records.
#[test]
fn corrupt_txn_index_is_never_used_and_is_rebuilt() {
    for (base, byte) in [0, 5].into_iter().cycle().zip(0..TxnEntry::SIZE) {
        for is_open in [true, false] {
            let disk = FaultyMemDisk::new(1);
            let mut log = log_with_aborted_txns(&disk);
            let expected = all_aborted(&mut log);
            if !is_open {
                log.close().unwrap();
            }

            disk.flip_bit(&segment_file(base, "txnindex"), byte, 0);

            let mut log = if is_open {
                let read = log.aborted_transactions(Offset::ZERO, log.log_end());
                assert!(read.unwrap_err().is_not_found());
                log.start_reopen().unwrap().open().unwrap()
            } else {
                reopen_log(&disk, true, log.log_end()).unwrap().0
            };
            assert_eq!(
                all_aborted(&mut log),
                expected,
                "segment {base}, byte {byte}"
            );
        }
    }
}

#[test]
fn truncation_does_not_hide_a_corrupt_txn_index() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_aborted_txns(&disk);
    let expected = all_aborted(&mut log);
    sync_log(&disk, &mut log);

    let producer_id_byte = 9;
    disk.flip_bit(&segment_file(5, "txnindex"), producer_id_byte, 0);
    log.truncate_to(Offset(6)).unwrap();

    assert!(log.aborted_transactions(Offset::ZERO, Offset(6)).is_err());
    let mut log = log.start_reopen().unwrap().open().unwrap();
    assert_eq!(all_aborted(&mut log), expected[..2]);
}

/// Kafka and the first release remove the list when they open the log.
#[test]
fn log_without_a_txn_index_list_rebuilds_nothing_and_starts_one() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_aborted_txns(&disk);
    log.close().unwrap();
    let expected = all_aborted(&mut log);
    disk.remove_file(&file(TXN_INDEX_LIST_FILE)).unwrap();

    let (_, recovery) = reopen_log(&disk, true, log.log_end()).unwrap();
    assert_eq!(recovery, RecoveryStats::default());

    disk.remove_file(&segment_file(0, "txnindex")).unwrap();
    let (mut log, _) = reopen_log(&disk, true, log.log_end()).unwrap();
    assert_eq!(all_aborted(&mut log), expected);
}
