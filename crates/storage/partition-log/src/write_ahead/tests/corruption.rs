//! Tests corruption of the write-ahead file: acknowledged data is either replayed or reported, and never silently
//! dropped.

use super::{
    TEST_WAL_REGION_BYTES, append_to_each_log, commit_logs, create_logs_with_wal, read_wal_file,
};
use crate::wal_block::CONTROL_SLOT_POSITIONS;
use crate::write_ahead::{
    ALIGNMENT_BYTES, FIRST_WAL_REGION_POSITION, WRITE_AHEAD_FILE, WriteAheadLog, replay,
};
use crate::{Disk, FaultyMemDisk, LogError, OpenMode, SyncMethod};
use std::path::{Path, PathBuf};

fn wal_path() -> PathBuf {
    Path::new("/d").join(WRITE_AHEAD_FILE)
}

/// Runs `count` group commits (shared disk syncs), each of which writes one block to the write-ahead file.
fn run_commits(
    disk: &FaultyMemDisk,
    write_ahead: &WriteAheadLog,
    logs: &mut [crate::Log],
    count: usize,
) {
    for _ in 0..count {
        append_to_each_log(logs, 10);
        assert_eq!(
            commit_logs(disk, write_ahead, logs).unwrap(),
            SyncMethod::WalSynced
        );
    }
}

/// Replays a file with these contents and returns the block count. Checks that the file is removed on success and kept
/// on failure.
fn replay_block_count(disk: &FaultyMemDisk, bytes: &[u8]) -> Result<u64, LogError> {
    drop(disk.open(&wal_path(), OpenMode::Write).unwrap());
    disk.overwrite(&wal_path(), bytes);
    let replayed = replay(disk, Path::new("/d")).map(|replayed| replayed.block_count);
    assert_eq!(
        disk.read(&wal_path()).unwrap().is_some(),
        replayed.is_err(),
        "the file should be kept only if replay fails"
    );
    replayed
}

/// Size in bytes of the write-ahead file's control record, excluding padding.
const CONTROL_RECORD_BYTES: usize = 36;

#[test]
fn bit_flip_in_one_control_slot_is_harmless() {
    for retired in [0, 1, 2] {
        let disk = FaultyMemDisk::new(1);
        let (write_ahead, mut logs) = create_logs_with_wal(&disk, 5);
        for _ in 0..retired {
            run_commits(&disk, &write_ahead, &mut logs, 1);
            assert!(write_ahead.sync_and_retire_region().unwrap());
        }
        run_commits(&disk, &write_ahead, &mut logs, 3);
        let intact = read_wal_file(&disk);
        for slot in CONTROL_SLOT_POSITIONS {
            for bit in 0..CONTROL_RECORD_BYTES * 8 {
                let mut bad = intact.clone();
                bad[slot as usize + bit / 8] ^= 1 << (bit % 8);
                assert_eq!(
                    replay_block_count(&disk, &bad).unwrap(),
                    3,
                    "slot at {slot}, bit {bit}, {retired} retired"
                );
            }
        }
    }
}

#[test]
fn missing_control_record_is_corruption_unless_file_has_no_blocks() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 5);
    run_commits(&disk, &write_ahead, &mut logs, 1);
    let mut bad = read_wal_file(&disk);
    CONTROL_SLOT_POSITIONS
        .iter()
        .for_each(|at| bad[*at as usize + 20] ^= 4);
    assert!(matches!(
        replay_block_count(&disk, &bad),
        Err(LogError::Corrupt { .. })
    ));
    // A control record that was only partially written while the file was being created is harmless, because nothing
    // had been acknowledged yet.
    bad[FIRST_WAL_REGION_POSITION as usize..].fill(0);
    assert_eq!(replay_block_count(&disk, &bad).unwrap(), 0);
    assert_eq!(replay_block_count(&disk, &[]).unwrap(), 0);
}

#[test]
fn corrupt_write_ahead_block_is_reported_until_its_segments_are_synced() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 5);
    run_commits(&disk, &write_ahead, &mut logs, 2);
    let before = read_wal_file(&disk);
    assert!(write_ahead.sync_and_retire_region().unwrap());
    run_commits(&disk, &write_ahead, &mut logs, 1);
    // Simulate a power loss before the control record marks the segments as synced.
    let mut left = read_wal_file(&disk);
    let (control, _) = before.split_at(FIRST_WAL_REGION_POSITION as usize);
    left[..control.len()].copy_from_slice(control);
    assert_eq!(replay_block_count(&disk, &left).unwrap(), 3);
    for block in 0..2 {
        for at in [0, 9, 20, 25, 29, 40, 100] {
            let mut bad = left.clone();
            bad[(FIRST_WAL_REGION_POSITION + block * ALIGNMENT_BYTES) as usize + at] ^= 4;
            let found = replay_block_count(&disk, &bad);
            assert!(
                matches!(found, Err(LogError::Corrupt { .. })),
                "block {block} byte {at}: {found:?}"
            );
        }
    }
    // Damage to the newest block in the file is tolerated, because a power loss can leave that block partially written.
    let mut torn = left.clone();
    torn[(FIRST_WAL_REGION_POSITION + TEST_WAL_REGION_BYTES) as usize + 40] ^= 4;
    assert_eq!(replay_block_count(&disk, &torn).unwrap(), 2);
    // Damage to a block in an already freed region is ignored, because the block's data has been synced in the
    // segments.
    let mut retired = wal_with_first_region_retired(&left);
    retired[FIRST_WAL_REGION_POSITION as usize + 40] ^= 4;
    assert_eq!(replay_block_count(&disk, &retired).unwrap(), 1);
}

/// Returns the write-ahead file contents `left`, with the control record changed to say that the first region is
/// retired (its data is synced in the segments).
fn wal_with_first_region_retired(left: &[u8]) -> Vec<u8> {
    let other = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&other, 5);
    run_commits(&other, &write_ahead, &mut logs, 2);
    assert!(write_ahead.sync_and_retire_region().unwrap());
    let mut bytes = left.to_vec();
    bytes[..FIRST_WAL_REGION_POSITION as usize]
        .copy_from_slice(&read_wal_file(&other)[..FIRST_WAL_REGION_POSITION as usize]);
    bytes
}

#[test]
fn area_with_too_many_invalid_blocks_is_reported_as_corrupt() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 5);
    run_commits(&disk, &write_ahead, &mut logs, 1);
    let mut bad = read_wal_file(&disk);
    let (from, to) = (
        FIRST_WAL_REGION_POSITION as usize,
        (FIRST_WAL_REGION_POSITION + TEST_WAL_REGION_BYTES) as usize,
    );
    bad.resize(to, 0);
    let header = bad[from..from + 32].to_vec();
    for at in (from..to).step_by(ALIGNMENT_BYTES as usize) {
        bad[at..at + 32].copy_from_slice(&header);
        let len = u32::try_from(to - at).unwrap();
        bad[at + 24..at + 28].copy_from_slice(&len.to_be_bytes());
    }
    let error = replay_block_count(&disk, &bad).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("for a power loss to be the cause"),
        "{error}"
    );
}

#[test]
fn power_loss_during_control_write_leaves_valid_slot() {
    let mut found = Vec::new();
    for operation in 0..8 {
        for seed in 0..10 {
            let disk = FaultyMemDisk::new(seed);
            let (write_ahead, mut logs) = create_logs_with_wal(&disk, 5);
            run_commits(&disk, &write_ahead, &mut logs, 2);
            disk.schedule_power_loss(operation);
            assert!(write_ahead.sync_and_retire_region().unwrap());
            let Some(after) = disk.take_crashed_disk() else {
                continue;
            };
            found.push(replay(&after, Path::new("/d")).unwrap().block_count);
        }
    }
    assert!(found.contains(&2) && found.contains(&0), "{found:?}");
    assert!(
        found.iter().all(|blocks| [0, 2].contains(blocks)),
        "{found:?}"
    );
}
