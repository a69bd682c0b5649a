//! Tests that a scan finds every corrupt byte of a segment, and that a patch restores it.

use super::recovery::{append_abort_marker, append_producer_batch};
use super::{PARTITION_DIR, append_batch, new_log, reopen_log, sync_log};
use crate::{Corruption, Disk, FaultyMemDisk, Log, LogConfig, OpenMode, PatchOutcome};
use std::path::{Path, PathBuf};
use types::Offset;

/// Returns a log with a closed segment of four batches (offsets 0 to 7) and an active one, and the closed segment's
/// path and contents.
fn sample_log(disk: &FaultyMemDisk, is_compacted: bool) -> (Log, PathBuf, Vec<u8>) {
    let mut log = new_log(disk);
    log.reconfigure(LogConfig {
        is_compacted,
        index_interval_bytes: 50,
        ..log.config().clone()
    });
    for _ in 0..4 {
        append_batch(&mut log, 2, 10);
    }
    log.roll().unwrap();
    append_batch(&mut log, 2, 10);
    let path = Path::new(PARTITION_DIR).join("00000000000000000000.log");
    let bytes = disk.read(&path).unwrap().unwrap();
    (log, path, bytes)
}

fn write(disk: &FaultyMemDisk, path: &Path, position: usize, bytes: &[u8]) {
    disk.open(path, OpenMode::Existing)
        .unwrap()
        .write_all_at(&[bytes], position as u64)
        .unwrap();
}

fn scan(log: &mut Log, from: i64) -> Option<Corruption> {
    let mut scan = log.start_verification(Offset(from)).unwrap().unwrap();
    loop {
        match scan.verify_next(1) {
            Ok(0) => return None,
            Ok(_) => {}
            Err(corruption) => return Some(corruption),
        }
    }
}

#[test]
fn scan_reports_the_size_and_crc_of_what_it_has_verified() {
    let (mut log, _, intact) = sample_log(&FaultyMemDisk::new(1), false);
    let batch_bytes = intact.len() / 4;
    let mut scan = log.start_verification(Offset::ZERO).unwrap().unwrap();

    for batch_count in 1..=4 {
        assert_eq!(scan.verify_next(1), Ok(batch_bytes as u64));

        let verified = &intact[..batch_count * batch_bytes];
        assert_eq!(scan.verified_crc(), record::crc32c(verified));
    }
    assert_eq!(scan.verify_next(1), Ok(0));
}

#[test]
fn every_flipped_bit_is_found_and_patched() {
    for is_compacted in [false, true] {
        let disk = FaultyMemDisk::new(1);
        let (mut log, path, intact) = sample_log(&disk, is_compacted);
        let batch_bytes = intact.len() / 4;
        assert_eq!(
            (scan(&mut log, 0), scan(&mut log, 5), scan(&mut log, 8)),
            (None, None, None)
        );
        for (at, mask) in (0..intact.len()).flat_map(|at| [(at, 0x01), (at, 0x80)]) {
            write(&disk, &path, at, &[intact[at] ^ mask]);
            let corruption =
                scan(&mut log, 0).unwrap_or_else(|| panic!("byte {at} ^ {mask} was not found"));
            let source = &intact[batch_bytes * usize::try_from(corruption.offset.0 / 2).unwrap()..];
            assert_eq!(
                log.patch(&corruption, source).unwrap(),
                PatchOutcome::Patched(batch_bytes),
                "byte {at}"
            );
            assert!(
                disk.read(&path).unwrap().unwrap() == intact,
                "byte {at} ^ {mask}"
            );
        }
    }
}

#[test]
fn zeroed_range_is_patched_only_if_the_layout_is_certain() {
    for is_compacted in [false, true] {
        let disk = FaultyMemDisk::new(1);
        let (mut log, path, intact) = sample_log(&disk, is_compacted);
        write(&disk, &path, intact.len() / 4, &vec![0; intact.len() / 2]);
        let corruption = scan(&mut log, 0).unwrap();
        let outcome = log.patch(&corruption, &intact[intact.len() / 4..]).unwrap();
        let expected = if is_compacted {
            PatchOutcome::Mismatch
        } else {
            PatchOutcome::Patched(intact.len() / 2)
        };
        assert_eq!((corruption.offset, outcome), (Offset(2), expected));
    }
}

#[test]
fn corrupt_or_diverged_source_is_not_used() {
    let disk = FaultyMemDisk::new(1);
    let (mut log, path, intact) = sample_log(&disk, false);
    write(&disk, &path, 70, b"rot");
    let (corruption, damaged) = (
        scan(&mut log, 0).unwrap(),
        disk.read(&path).unwrap().unwrap(),
    );
    assert_eq!(
        log.patch(&corruption, &damaged).unwrap(),
        PatchOutcome::SourceCorrupt
    );
    let mut other_epoch = intact;
    other_epoch[15] = 1;
    assert_eq!(
        log.patch(&corruption, &other_epoch).unwrap(),
        PatchOutcome::Mismatch
    );
    assert_eq!(log.patch(&corruption, &[]).unwrap(), PatchOutcome::Mismatch);
    assert!(disk.read(&path).unwrap().unwrap() == damaged);
}

#[test]
fn closed_segment_that_lost_whole_batches_is_found() {
    let disk = FaultyMemDisk::new(1);
    let (mut log, path, intact) = sample_log(&disk, false);
    log.close().unwrap();
    disk.overwrite(&path, &intact[..intact.len() / 2]);
    let (mut log, _) = reopen_log(&disk, true, Offset(10)).unwrap();
    let corruption = log.missing_segment_damage().remove(0);
    assert_eq!(corruption.offset, Offset(4));
    assert_eq!(
        log.patch(&corruption, &intact[intact.len() / 2..]).unwrap(),
        PatchOutcome::Mismatch
    );
}

#[test]
fn missing_or_damaged_transaction_index_is_found() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_producer_batch(&mut log, 7, 0, 1_000, true);
    append_producer_batch(&mut log, 8, 0, 1_000, true);
    // The second marker of producer 7 ends no transaction, so it has no entry.
    [7, 7, 8]
        .into_iter()
        .for_each(|id| append_abort_marker(&mut log, id));
    log.roll().unwrap();
    assert_eq!(scan(&mut log, 0), None);
    let path = Path::new(PARTITION_DIR).join("00000000000000000000.txnindex");
    let batches = disk.read(&path.with_extension("log")).unwrap().unwrap();
    write(&disk, &path, 40, b"rot");

    for (is_removed, marker) in [(false, Offset(6)), (true, Offset(4))] {
        if is_removed {
            disk.remove_file(&path).unwrap();
        }
        let started = log.start_verification(Offset::ZERO);
        assert!(started.is_err_and(|error| error.is_not_found()));

        // Without the transaction index list, only a scan notices the damage.
        log.close().unwrap();
        let list = Path::new(PARTITION_DIR).join(crate::log::files::TXN_INDEX_LIST_FILE);
        disk.remove_file(&list).unwrap();
        log = reopen_log(&disk, true, log.log_end()).unwrap().0;

        for is_compacted in [true, false] {
            log.reconfigure(LogConfig {
                is_compacted,
                ..log.config().clone()
            });

            let corruption = scan(&mut log, 0).unwrap();
            assert_eq!(corruption.offset, marker);
            assert_eq!(
                log.patch(&corruption, &batches).unwrap(),
                PatchOutcome::Mismatch,
                "the replica should be rebuilt"
            );
        }
    }
}

/// Regression test for a bug found by the simulator. Recovery took a raised base offset for a gap. The replica then
/// seemed to have the most complete log, and was elected.
#[test]
fn log_does_not_open_with_an_end_offset_from_a_corrupt_base_offset() {
    for (is_clean, batch) in [(false, 1), (false, 2), (true, 2)] {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        for _ in 0..3 {
            append_batch(&mut log, 2, 10);
        }
        sync_log(&disk, &mut log);
        let position = usize::try_from(log.size_bytes()).unwrap() / 3 * batch;
        drop(log);
        write(
            &disk,
            &Path::new(PARTITION_DIR).join("00000000000000000000.log"),
            position + 6,
            &[1],
        );
        match reopen_log(&disk, is_clean, Offset(if is_clean { 6 } else { 0 })) {
            Ok((log, _)) => assert_eq!(
                (is_clean, log.log_end()),
                (false, Offset(2 * i64::try_from(batch).unwrap()))
            ),
            Err(error) => assert!(
                is_clean && error.to_string().contains("invalid base offset 260"),
                "{error}"
            ),
        }
    }
}

/// Regression test for a bug found by the simulator. Recovery left the batch without an epoch to compare with.
#[test]
fn corrupt_epoch_of_the_first_batch_is_found_after_recovery() {
    for byte in [0x80, 0x01] {
        let disk = FaultyMemDisk::new(1);
        let (log, path, _) = sample_log(&disk, false);
        drop(log);
        write(&disk, &path, 12, &[byte]);
        let (mut log, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
        assert_eq!(
            scan(&mut log, 0).map(|corruption| corruption.offset),
            Some(Offset::ZERO)
        );
    }
}

/// Regression test for a bug found by the simulator. The corruption was ignored, and hid the rest of its segment from
/// the scrubber.
#[test]
fn corruption_below_the_log_start_offset_counts_until_its_segment_is_deleted() {
    let disk = FaultyMemDisk::new(1);
    let (mut log, path, _) = sample_log(&disk, false);
    write(&disk, &path, 16, &[0]);
    log.delete_records(Offset(5), Offset(10)).unwrap();
    let corruption = scan(&mut log, 0).unwrap();
    assert!(log.has_corruption(&corruption));
    log.delete_records(Offset(8), Offset(10)).unwrap();
    drop(log.drop_deleted().unwrap());
    assert!(!log.has_corruption(&corruption));
}

/// Regression test for a bug found by the simulator. The append failed, and took the log directory offline.
#[test]
fn append_succeeds_after_a_corrupt_batch_header() {
    for batch in 0..2 {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        append_batch(&mut log, 2, 10);
        let position = usize::try_from(log.size_bytes()).unwrap() * batch;
        append_batch(&mut log, 2, 10);
        sync_log(&disk, &mut log);
        drop(log);
        let (mut log, _) = reopen_log(&disk, true, Offset(4)).unwrap();
        write(
            &disk,
            &Path::new(PARTITION_DIR).join("00000000000000000000.log"),
            position + 16,
            &[3],
        );
        assert_eq!(append_batch(&mut log, 2, 10), Offset(5));
        assert!(scan(&mut log, 0).is_some());
    }
}
