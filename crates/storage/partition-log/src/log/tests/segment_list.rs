//! Tests of missing segments, and of reopening and repairing a log.

use super::recovery::{append_abort_marker, append_producer_batch};
use super::rolling::log_with_config;
use super::*;
use crate::{DamagedSuffix, InterruptedTxn, PatchOutcome, SEGMENT_LIST_FILE};

/// Returns a log with at least five segments, and their base offsets.
fn filled_log(disk: &FaultyMemDisk) -> (Log, Vec<Offset>) {
    let mut log = new_log(disk);
    while log.segment_count() < 5 {
        append_batch(&mut log, 2, 200);
    }
    sync_log(disk, &mut log);

    let bases = log.segments.iter().map(|segment| segment.base).collect();
    (log, bases)
}

fn segment_path(base: Offset) -> std::path::PathBuf {
    Path::new(PARTITION_DIR).join(format!("{:020}.log", base.0))
}

fn list_path() -> std::path::PathBuf {
    Path::new(PARTITION_DIR).join(SEGMENT_LIST_FILE)
}

fn missing_bases(log: &Log) -> Vec<Offset> {
    log.missing_segments()
        .map(|offsets| offsets.start)
        .collect()
}

#[test]
fn removed_segment_is_missing_and_neither_moves_the_log_start_nor_truncates_the_log() {
    for is_clean in [true, false] {
        for removed in [0, 2] {
            let disk = FaultyMemDisk::new(1);
            let (mut log, bases) = filled_log(&disk);
            let end = log.log_end();
            if is_clean {
                log.close().unwrap();
            }
            let recovery_point = log.recovery_point();
            disk.remove_file(&segment_path(bases[removed])).unwrap();

            // The second start shows that the loss is remembered.
            for _ in 0..2 {
                let (mut log, _) = reopen_log(&disk, is_clean, recovery_point).unwrap();
                assert_eq!(missing_bases(&log), [bases[removed]]);
                assert_eq!((log.log_start(), log.log_end()), (Offset::ZERO, end));

                let in_gap = log.read(bases[removed], end, 1_000, true);
                let gap_end = bases[removed + 1];
                assert!(
                    matches!(in_gap, Err(ReadError::MissingSegment { end, .. }) if end == gap_end)
                );
                assert!(log.read(gap_end, end, 1_000, true).unwrap().len > 0);
            }
        }
    }
}

/// Regression test: a group coordinator loaded such a log as if compaction had removed its committed offsets.
#[test]
fn emptied_segment_of_a_compacted_log_is_missing() {
    for is_clean in [true, false] {
        let disk = FaultyMemDisk::new(1);
        let (mut log, bases) = filled_log(&disk);
        log.close().unwrap();
        disk.overwrite(&segment_path(bases[1]), &[]);

        // The second start shows that the loss is remembered.
        for _ in 0..2 {
            assert_eq!(missing_bases(&open_compacted(&disk, is_clean)), [bases[1]]);
        }
    }
}

fn open_compacted(disk: &FaultyMemDisk, is_clean: bool) -> Log {
    let mut options = log_options(is_clean);
    Arc::make_mut(&mut options.config).is_compacted = true;

    Log::open(Arc::new(disk.clone()), options).unwrap().0
}

/// Regression test: the gap passed for one that compaction had left, so the replica could lead without the records.
#[test]
fn end_of_a_compacted_segment_is_missing_until_the_file_is_restored() {
    for is_clean in [true, false] {
        let disk = FaultyMemDisk::new(1);
        let (mut log, bases) = filled_log(&disk);
        log.close().unwrap();
        let end = log.log_end();

        let path = segment_path(bases[1]);
        let intact = disk.read(&path).unwrap().unwrap();
        let first_batch = record::BatchHeader::parse(&intact).unwrap();
        disk.overwrite(&path, &intact[..first_batch.size]);

        // The second start shows that the loss is remembered.
        for _ in 0..2 {
            let mut log = open_compacted(&disk, is_clean);
            let missing = Vec::from_iter(log.missing_segments());

            assert_eq!(missing, vec![first_batch.next_offset()..bases[2]]);
            assert_eq!(
                log.read(bases[1], end, 1 << 20, true).unwrap().len,
                first_batch.size
            );
            assert_eq!(log.log_end(), end);
        }

        disk.overwrite(&path, &intact);
        let mut log = open_compacted(&disk, is_clean);
        assert_eq!(missing_bases(&log), []);
        assert_values_match_offsets(&mut log);
    }
}

/// Returns the contents of the first segment of a closed log. It has one transaction and its abort marker.
fn close_log_with_aborted_txn(disk: &FaultyMemDisk) -> Vec<u8> {
    let mut log = new_log(disk);
    append_producer_batch(&mut log, 7, 0, 1_000, true);
    append_abort_marker(&mut log, 7);

    log.roll().unwrap();
    append_batch(&mut log, 1, 20);
    log.close().unwrap();

    disk.read(&segment_path(Offset::ZERO)).unwrap().unwrap()
}

/// A stale entry would abort the records that later get the same offsets.
#[test]
fn txn_index_follows_a_segment_that_is_cut_and_restored() {
    for is_clean in [true, false] {
        let disk = FaultyMemDisk::new(1);
        let intact = close_log_with_aborted_txn(&disk);

        let path = segment_path(Offset::ZERO);
        let read_txn_index = || {
            let bytes = disk.read(&path.with_extension("txnindex")).unwrap();
            bytes.unwrap_or_default()
        };
        let original = read_txn_index();
        assert!(!original.is_empty());

        let first_batch = record::BatchHeader::parse(&intact).unwrap();
        disk.overwrite(&path, &intact[..first_batch.size]);
        open_compacted(&disk, is_clean).close().unwrap();
        assert!(read_txn_index().is_empty());

        disk.overwrite(&path, &intact);
        open_compacted(&disk, is_clean);
        assert_eq!(read_txn_index(), original);
    }
}

#[test]
fn segment_whose_size_was_forgotten_may_be_replaced_by_a_shorter_one() {
    let disk = FaultyMemDisk::new(1);
    let intact = close_log_with_aborted_txn(&disk);

    crate::forget_segment_size(&disk, Path::new(PARTITION_DIR), Offset::ZERO).unwrap();
    let first_batch = record::BatchHeader::parse(&intact).unwrap();
    disk.overwrite(&segment_path(Offset::ZERO), &intact[..first_batch.size]);

    assert_eq!(missing_bases(&open_compacted(&disk, true)), []);
}

#[test]
fn size_of_a_compacted_segment_survives_a_power_loss_right_after_the_roll() {
    for seed in 0..20 {
        let disk = FaultyMemDisk::new(seed);
        let mut log = log_with_config(&disk, |config| config.is_compacted = true);
        append_batch(&mut log, 2, 200);
        sync_log(&disk, &mut log);
        log.roll().unwrap();

        let disk = disk.crash();
        disk.overwrite(&segment_path(Offset::ZERO), &[]);
        let log = open_compacted(&disk, false);

        let hides_loss = log.log_end() > Offset::ZERO && missing_bases(&log).is_empty();
        assert!(!hides_loss, "seed {seed}");
    }
}

#[test]
fn power_loss_after_unsynced_rolls_leaves_a_compacted_log_without_gaps() {
    let mut shortened_count = 0;

    for seed in 0..60 {
        let disk = FaultyMemDisk::new(seed);
        let mut log = log_with_config(&disk, |config| config.is_compacted = true);
        for _ in 0..3 {
            log.roll().unwrap();
            append_batch(&mut log, 1, 200);
            append_batch(&mut log, 1, 200);
        }
        let offset_bytes = log.size_bytes() / log.log_end().0.unsigned_abs();

        // The second crash interrupts what the first recovery has left unsynced.
        let mut disk = disk;
        for _ in 0..2 {
            disk = disk.crash();
            let log = open_compacted(&disk, false);

            assert_eq!(missing_bases(&log), [], "seed {seed}");
            assert_eq!(
                log.size_bytes(),
                offset_bytes * log.log_end().0.unsigned_abs(),
                "seed {seed}"
            );
            shortened_count += usize::from(log.segment_count() < 3);
        }
    }
    assert!(shortened_count > 0);
}

#[test]
fn flush_removes_the_roll_markers() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_config(&disk, |config| config.is_compacted = true);
    let marker = log
        .partition_dir
        .join(&crate::log::files::roll_marker_name(Offset::ZERO));
    append_batch(&mut log, 2, 200);
    log.roll().unwrap();
    assert!(disk.file_len(&marker).is_ok());

    log.flush().unwrap();

    assert!(disk.file_len(&marker).is_err());
}

#[test]
fn list_without_sizes_still_reveals_a_missing_segment() {
    let disk = FaultyMemDisk::new(1);
    let (mut log, bases) = filled_log(&disk);
    log.close().unwrap();

    let base = format!("{:020}", 0);
    let list = format!(
        "version 1\n{base} {:08x}\n",
        record::crc32c(base.as_bytes())
    );
    disk.overwrite(&list_path(), list.as_bytes());
    disk.remove_file(&segment_path(bases[0])).unwrap();

    assert_eq!(missing_bases(&open_compacted(&disk, true)), [bases[0]]);
}

#[test]
fn log_that_kafka_has_opened_starts_a_new_list() {
    let disk = FaultyMemDisk::new(1);
    let (mut log, bases) = filled_log(&disk);
    log.close().unwrap();

    // Kafka removes the list when it opens the log, and later applies its retention.
    disk.remove_file(&list_path()).unwrap();
    disk.remove_file(&segment_path(bases[0])).unwrap();
    let (log, _) = reopen_log(&disk, true, log.log_end()).unwrap();
    assert_eq!((missing_bases(&log), log.log_start()), (vec![], bases[1]));

    disk.remove_file(&segment_path(bases[1])).unwrap();
    let (log, _) = reopen_log(&disk, true, log.log_end()).unwrap();
    assert_eq!(missing_bases(&log), [bases[1]]);
}

#[test]
fn corrupt_line_does_not_invent_a_missing_segment() {
    let disk = FaultyMemDisk::new(1);
    let (mut log, _) = filled_log(&disk);
    log.close().unwrap();

    let last_digit_of_first_line = "version 2\n".len() as u64 + 19;
    let list = disk.open(&list_path(), OpenMode::Write).unwrap();
    list.write_all_at(&[b"1"], last_digit_of_first_line)
        .unwrap();

    let (log, _) = reopen_log(&disk, true, log.log_end()).unwrap();
    assert_eq!(missing_bases(&log), []);
}

#[test]
fn missing_segment_is_forgotten_once_the_log_start_offset_passes_it() {
    let disk = FaultyMemDisk::new(1);
    let (mut log, bases) = filled_log(&disk);
    log.close().unwrap();
    disk.remove_file(&segment_path(bases[0])).unwrap();
    let (mut log, _) = reopen_log(&disk, true, log.log_end()).unwrap();
    let end = log.log_end();

    let damage = log.missing_segment_damage().remove(0);
    assert!(damage.is_missing_segment());
    let source_has_it = build_batch(0, 2, 200);
    assert_eq!(
        log.patch(&damage, &source_has_it).unwrap(),
        PatchOutcome::Mismatch
    );
    assert!(log.apply_retention(Timestamp(0), end).unwrap().is_none());

    log.delete_records(bases[1], end).unwrap();
    assert!(!log.has_corruption(&damage));

    log.drop_deleted().unwrap();
    log.close().unwrap();
    let (log, _) = reopen_log(&disk, true, end).unwrap();
    assert_eq!((missing_bases(&log), log.log_start()), (vec![], bases[1]));
}

#[test]
fn transaction_whose_marker_is_in_a_missing_segment_is_interrupted() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_producer_batch(&mut log, 7, 0, 1_000, true);
    log.roll().unwrap();
    append_batch(&mut log, 2, 10);
    log.roll().unwrap();

    let gap_start = log.log_end();
    append_abort_marker(&mut log, 7);
    log.roll().unwrap();
    log.close().unwrap();

    disk.remove_file(&segment_path(gap_start)).unwrap();
    let (log, _) = reopen_log(&disk, true, log.log_end()).unwrap();

    let expected = InterruptedTxn {
        producer_id: ProducerId(7),
        first_offset: Offset::ZERO,
        gap_start,
    };
    let interrupted = log.interrupted_transactions(Offset::ZERO..gap_start);
    assert_eq!(interrupted.unwrap(), [expected]);
}

#[test]
fn truncation_into_a_missing_segment_forgets_its_aborted_transactions() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_batch(&mut log, 2, 10);
    log.roll().unwrap();

    let base = log.log_end();
    append_producer_batch(&mut log, 7, 0, 1_000, true);
    append_abort_marker(&mut log, 7);
    log.roll().unwrap();
    log.close().unwrap();

    disk.remove_file(&segment_path(base)).unwrap();
    let (mut log, _) = reopen_log(&disk, true, log.log_end()).unwrap();
    log.truncate_to(base.plus(1)).unwrap();

    append_producer_batch(&mut log, 7, 0, 1_000, true);
    log.close().unwrap();

    let end = log.log_end();
    let (mut log, _) = reopen_log(&disk, true, end).unwrap();
    assert_eq!(log.aborted_transactions(Offset::ZERO, end).unwrap(), []);
}

#[test]
fn log_without_a_list_opens_on_a_full_disk() {
    let disk = FaultyMemDisk::new(1);
    let (mut log, _) = filled_log(&disk);
    log.close().unwrap();
    disk.remove_file(&list_path()).unwrap();
    disk.limit_free_space(Some(0));

    let (reopened, _) = reopen_log(&disk, true, log.log_end()).unwrap();
    assert_eq!(reopened.log_end(), log.log_end());
}

#[test]
fn reopened_log_keeps_its_records_and_rebuilds_a_missing_index() {
    let disk = FaultyMemDisk::new(1);
    let (mut log, bases) = filled_log(&disk);
    log.flush().unwrap();
    append_batch(&mut log, 2, 20);
    let end = log.log_end();
    let stale_sync = log.prepare_sync().unwrap().unwrap();
    let index = segment_path(bases[1]).with_extension("index");
    disk.remove_file(&index).unwrap();

    let reopened = log.start_reopen().unwrap().open().unwrap();
    log.finish_reopen(reopened);

    assert_eq!(log.log_end(), end);
    assert_eq!(log.durable_end_offset(&stale_sync), None);
    assert!(disk.file_len(&index).unwrap() > 0);
    assert_values_match_offsets(&mut log);
}

#[test]
fn log_that_has_become_shorter_is_not_reopened() {
    let disk = FaultyMemDisk::new(1);
    let (mut log, bases) = filled_log(&disk);
    disk.remove_file(&segment_path(bases[4])).unwrap();

    let reopened = log.start_reopen().unwrap().open();
    assert!(matches!(reopened, Err(LogError::Corrupt { .. })));
}

#[test]
fn segments_before_the_damage_stay_in_place() {
    let disk = FaultyMemDisk::new(1);
    let (mut log, bases) = filled_log(&disk);
    log.close().unwrap();
    let dir = Path::new(PARTITION_DIR);
    let target = Path::new("/d/aside");

    let suffix = DamagedSuffix::find(&disk, dir, bases[3]).unwrap();
    assert_eq!(suffix.last_intact_segment, Some(bases[2]));
    assert_eq!(suffix.bytes, log.segments[3].size + log.segments[4].size);

    // The cleaner can remove its file at any time, so the move must not depend on it.
    let cleaners_file = dir.join(format!("{:020}.log.cleaned", bases[3].0));
    disk.replace_atomically(&cleaners_file, b"").unwrap();
    suffix.move_to(&disk, dir, target).unwrap();
    assert!(disk.file_len(&cleaners_file).is_ok());

    let (mut log, _) = reopen_log(&disk, false, bases[2]).unwrap();
    assert_eq!((missing_bases(&log), log.log_end()), (vec![], bases[3]));
    assert_values_match_offsets(&mut log);
    assert!(
        disk.file_len(&target.join(format!("{:020}.log", bases[3].0)))
            .unwrap()
            > 0
    );
}

/// Regression test for a bug found by the simulator. Recovery moved the start of an epoch past the missing segment.
#[test]
fn recovery_keeps_the_epochs_that_start_in_a_missing_segment() {
    for removed in 0..3 {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);

        // A segment holds four batches, so most epochs start inside one.
        for index in 0..18 {
            let bytes = build_batch(log.log_end().0, 2, 200);
            let batch = ValidBatch::from_internal_batch(&bytes).unwrap();
            log.append(Timestamp(5_000), &batch, LeaderEpoch(index / 3))
                .unwrap();
        }
        sync_log(&disk, &mut log);

        let base = log.segments[removed].base;
        disk.remove_file(&segment_path(base)).unwrap();

        let (recovered, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
        assert_eq!(missing_bases(&recovered), [base]);
        assert_eq!(recovered.epochs(), log.epochs());
    }
}

#[test]
fn recovery_does_not_restore_an_abandoned_epoch_in_a_missing_segment() {
    let disk = FaultyMemDisk::new(1);
    let (log, bases) = filled_log(&disk);

    let mut outdated = log.epochs().clone();
    outdated.assign(LeaderEpoch(1), bases[2]);
    outdated.store(&disk, Path::new(PARTITION_DIR)).unwrap();
    disk.remove_file(&segment_path(bases[2])).unwrap();

    let (recovered, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
    assert_eq!(recovered.epochs(), log.epochs());
}
