//! Tests producer state across restarts.

use super::{PARTITION_DIR, new_log, reopen_log};
use crate::producers::ProducerStates;
use crate::{AppendError, AppendInfo, Disk, FaultyMemDisk, Log, commit_pending_syncs};
use record::{BatchBuilder, BatchOptions, NewRecord, ValidBatch};
use std::collections::BTreeMap;
use std::path::Path;
use types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

/// Appends a batch of two records.
fn append_producer_batch(
    log: &mut Log,
    id: i64,
    epoch: i16,
    sequence: i32,
) -> Result<AppendInfo, AppendError> {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: ProducerId(id),
        producer_epoch: ProducerEpoch(epoch),
        base_sequence: sequence,
        ..BatchOptions::default()
    });
    for _ in 0..2 {
        builder.append(&NewRecord {
            value: Some(&[1; 40]),
            ..NewRecord::default()
        });
    }
    let leader_epoch = log.last_epoch().max(LeaderEpoch(0));
    log.append(
        Timestamp(0),
        &ValidBatch::from_internal_batch(&builder.build()).unwrap(),
        leader_epoch,
    )
}

/// Restarts the log from a snapshot that has only each producer's last batch, as if Kafka had written it.
fn restart_cleanly(disk: &FaultyMemDisk, mut log: Log) -> Log {
    log.close().unwrap();
    let path = Path::new(PARTITION_DIR).join(format!("{:020}.snapshot", log.log_end().0));
    let snapshot = disk.read(&path).unwrap().unwrap();
    let last_entries: BTreeMap<&[u8], &[u8]> = snapshot[10..]
        .chunks(46)
        .map(|entry| (&entry[..8], entry))
        .collect();
    let mut body = i32::try_from(last_entries.len())
        .unwrap()
        .to_be_bytes()
        .to_vec();
    last_entries
        .values()
        .for_each(|entry| body.extend_from_slice(entry));
    disk.overwrite(
        &path,
        &[&snapshot[..2], &record::crc32c(&body).to_be_bytes(), &body].concat(),
    );
    reopen_log(disk, true, Offset::ZERO).unwrap().0
}

#[test]
fn last_five_batches_are_deduplicated_after_clean_restart() {
    for others in [0, 3, 40] {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        let mut first_offsets = Vec::new();
        for i in 0..8 {
            first_offsets.push(
                append_producer_batch(&mut log, 7, 0, i * 2)
                    .unwrap()
                    .first_offset,
            );
            for other in 0..others {
                append_producer_batch(&mut log, 100 + other, 0, i * 2).unwrap();
            }
        }
        let mut log = restart_cleanly(&disk, log);
        let end = log.log_end();
        for i in [4, 3, 7, 5, 6] {
            let again = append_producer_batch(&mut log, 7, 0, i * 2).unwrap();
            assert_eq!(
                (again.is_duplicate, again.first_offset),
                (true, first_offsets[i as usize]),
                "batch {i}"
            );
        }
        assert_eq!(log.log_end(), end, "no batch should be written twice");
        for sequence in [4, 18, 15] {
            assert!(
                matches!(
                    append_producer_batch(&mut log, 7, 0, sequence),
                    Err(AppendError::Producer(_))
                ),
                "sequence {sequence}"
            );
        }
        assert!(
            !append_producer_batch(&mut log, 7, 0, 16)
                .unwrap()
                .is_duplicate
        );
    }
}

/// Compaction, retention and tiering all remove batches from the local log, so the snapshot must hold the whole window.
#[test]
fn dedup_window_is_restored_without_the_batches() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for i in 0..7 {
        append_producer_batch(&mut log, 7, 0, i * 2).unwrap();
    }
    log.roll().unwrap();
    log.delete_records(log.log_end(), log.log_end()).unwrap();
    log.drop_deleted().unwrap().unwrap();
    let assert_has_window = |log: &mut Log| {
        let retried =
            [2, 4, 6, 8, 10, 12].map(|sequence| append_producer_batch(log, 7, 0, sequence).ok());
        assert_eq!(
            retried.map(|info| info.map(|info| info.first_offset.0)),
            [None, Some(4), Some(6), Some(8), Some(10), Some(12)]
        );
    };
    log.close().unwrap();
    let (mut log, _) = reopen_log(&disk, true, Offset::ZERO).unwrap();
    assert_has_window(&mut log);
    append_producer_batch(&mut log, 8, 0, 0).unwrap();
    append_producer_batch(&mut log, 7, 0, 14).unwrap();
    log.truncate_to(Offset(16)).unwrap();
    assert_has_window(&mut log);
    let snapshot = disk
        .read(&Path::new(PARTITION_DIR).join(format!("{:020}.snapshot", 14)))
        .unwrap()
        .unwrap();
    let mut replica = new_log(&FaultyMemDisk::new(2));
    replica
        .reset_from_remote(Offset(14), Offset::ZERO, b"0\n1\n0 0\n", &snapshot)
        .unwrap();
    assert_has_window(&mut replica);
    append_producer_batch(&mut replica, 7, 0, 14).unwrap();
    replica.truncate_to(Offset(14)).unwrap();
    assert_has_window(&mut replica);
}

#[test]
fn dedup_window_is_restored_only_from_current_producer_epoch() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for i in 0..3 {
        append_producer_batch(&mut log, 7, 0, i * 2).unwrap();
    }
    append_producer_batch(&mut log, 7, 1, 0).unwrap();
    let retried = append_producer_batch(&mut log, 7, 1, 2).unwrap();
    let mut log = restart_cleanly(&disk, log);
    assert!(
        matches!(
            append_producer_batch(&mut log, 7, 1, 4 + 2),
            Err(AppendError::Producer(_))
        ),
        "a sequence gap should still be rejected"
    );
    assert_eq!(
        append_producer_batch(&mut log, 7, 1, 0)
            .unwrap()
            .first_offset,
        Offset(6)
    );
    assert_eq!(
        append_producer_batch(&mut log, 7, 1, 2)
            .unwrap()
            .first_offset,
        retried.first_offset
    );
    assert!(
        matches!(
            append_producer_batch(&mut log, 7, 0, 6),
            Err(AppendError::Producer(_))
        ),
        "the old epoch should still be fenced"
    );
    let entry = log.producers().iter().next().unwrap().1;
    assert_eq!(entry.batches.len(), 2);
}

#[test]
fn duplicate_batches_are_detected_after_two_restarts() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for i in 0..4 {
        append_producer_batch(&mut log, 7, 0, i * 2).unwrap();
    }
    let mut log = restart_cleanly(&disk, log);
    append_producer_batch(&mut log, 7, 0, 8).unwrap();
    let mut log = restart_cleanly(&disk, log);
    append_producer_batch(&mut log, 7, 0, 10).unwrap();
    for i in 1..6 {
        assert_eq!(
            append_producer_batch(&mut log, 7, 0, i * 2)
                .unwrap()
                .first_offset,
            Offset(i64::from(i) * 2)
        );
    }
    assert_eq!(log.log_end(), Offset(12));
}

#[test]
fn producer_snapshot_is_discarded_when_its_batches_are_truncated() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for i in 0..5 {
        append_producer_batch(&mut log, 7, 0, i * 2).unwrap();
    }
    let mut log = restart_cleanly(&disk, log);
    log.truncate_to(Offset(4)).unwrap();
    assert_eq!(log.producers().iter().next().unwrap().1.last_sequence(), 3);
    for i in 0..6 {
        append_producer_batch(&mut log, 8, 0, i * 2).unwrap();
    }
    log.roll().unwrap();
    append_producer_batch(&mut log, 8, 0, 12).unwrap();
    // The first truncation must have deleted the snapshot at offset 10. Otherwise this truncation would load it,
    // although it describes batches that are no longer in the log.
    log.truncate_to(Offset(14)).unwrap();
    let known: Vec<_> = log
        .producers()
        .iter()
        .map(|(id, entry)| (id.0, entry.last_sequence()))
        .collect();
    assert_eq!(known, [(7, 3), (8, 9)]);
}

#[test]
fn full_truncation_clears_producer_state() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_producer_batch(&mut log, 7, 0, 0).unwrap();
    let mut log = restart_cleanly(&disk, log);
    log.truncate_fully(Offset(2)).unwrap();
    let (log, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
    assert_eq!(
        (log.log_end(), log.producers().iter().count()),
        (Offset(2), 0)
    );
}

#[test]
fn recovery_leaves_no_torn_snapshot() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    let snapshot = |offset: i64| Path::new(PARTITION_DIR).join(format!("{offset:020}.snapshot"));
    for i in 0..3 {
        append_producer_batch(&mut log, 7, 0, i * 2).unwrap();
        log.roll().unwrap();
    }
    drop(log);
    assert!(
        disk.read(&snapshot(2)).unwrap().is_some() && disk.read(&snapshot(4)).unwrap().is_some()
    );
    for torn in [2, 4] {
        let intact = disk.read(&snapshot(torn)).unwrap().unwrap();
        disk.overwrite(&snapshot(torn), &intact[..intact.len() - 1]);
        let (log, _) = reopen_log(&disk, false, Offset(6)).unwrap();
        assert_eq!(log.producers().iter().next().unwrap().1.last_sequence(), 5);

        // Only the snapshot that the replay passes can be written again.
        let is_rewritten = torn == 4;
        let found = disk.read(&snapshot(torn)).unwrap();
        let is_valid = found.map(|bytes| ProducerStates::from_snapshot(&bytes).is_some());
        assert_eq!(is_valid, is_rewritten.then_some(true), "{torn}");
    }
}

/// Creates an unflushed log in which producer 7 has a batch in the first of three segments.
fn log_with_old_producer_batch(disk: &FaultyMemDisk) -> Log {
    let mut log = new_log(disk);
    append_producer_batch(&mut log, 7, 0, 0).unwrap();
    for sequence in (0..).step_by(2) {
        if log.segment_count() == 3 {
            break;
        }
        append_producer_batch(&mut log, 8, 0, sequence).unwrap();
    }
    commit_pending_syncs(
        disk,
        Path::new("/d"),
        None,
        &[log.prepare_sync().unwrap().unwrap()],
    )
    .unwrap();
    log
}

/// Deletes all segments but the last, simulates a power loss, and returns whether a retry of producer 7's batch is
/// deduplicated.
fn dedups_after_segment_deletion(disk: &FaultyMemDisk, mut log: Log) -> bool {
    log.delete_records(log.log_end(), log.log_end()).unwrap();
    assert!(log.drop_deleted().unwrap().is_some());
    disk.sync_dir(Path::new(PARTITION_DIR)).unwrap();
    let (mut log, _) = reopen_log(&disk.crash(), false, Offset::ZERO).unwrap();
    assert_eq!(log.segment_count(), 1);
    append_producer_batch(&mut log, 7, 0, 0)
        .unwrap()
        .is_duplicate
}

/// Found by the simulator: the snapshot that covered the deleted segments was never synced.
#[test]
fn producer_state_of_deleted_segment_survives_power_loss() {
    for seed in 0..20 {
        let disk = FaultyMemDisk::new(seed);
        assert!(
            dedups_after_segment_deletion(&disk, log_with_old_producer_batch(&disk)),
            "seed {seed}"
        );
    }
}

/// Regression test: recovery removed untrusted producer snapshots without rewriting them, so producer state was lost
/// when the earlier segments were later deleted.
#[test]
fn producer_state_survives_segment_deletion_after_recovery() {
    for seed in 0..20 {
        let disk = FaultyMemDisk::new(seed);
        drop(log_with_old_producer_batch(&disk));
        let disk = disk.crash();
        let (log, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
        assert!(dedups_after_segment_deletion(&disk, log), "seed {seed}");
    }
}

#[test]
fn producer_ids_of_another_cluster_are_forgotten() {
    for is_clean in [true, false] {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        for (id, sequence) in [(7, 0), (7, 2), (7, 4), (8, 0)] {
            append_producer_batch(&mut log, id, 0, sequence).unwrap();
        }
        log.start_epoch(LeaderEpoch(LeaderEpoch::CLUSTER_GAP - 1));
        assert!(
            append_producer_batch(&mut log, 7, 0, 0)
                .unwrap()
                .is_duplicate
        );
        log.start_epoch(LeaderEpoch(LeaderEpoch::CLUSTER_GAP));
        assert!(
            !append_producer_batch(&mut log, 7, 0, 0)
                .unwrap()
                .is_duplicate
        );
        let mut log = if is_clean {
            restart_cleanly(&disk, log)
        } else {
            reopen_log(&disk, false, Offset::ZERO).unwrap().0
        };
        assert_eq!(
            append_producer_batch(&mut log, 7, 0, 0)
                .unwrap()
                .first_offset,
            Offset(8)
        );
        assert!(
            append_producer_batch(&mut log, 7, 0, 4).is_err(),
            "only the other cluster's producer wrote that"
        );
        assert!(
            !append_producer_batch(&mut log, 8, 0, 0)
                .unwrap()
                .is_duplicate
        );
    }
}

#[test]
fn producer_state_from_tiered_storage_survives_a_power_loss() {
    let mut source = new_log(&FaultyMemDisk::new(1));
    append_producer_batch(&mut source, 7, 0, 0).unwrap();
    let snapshot = source.producers().to_snapshot();
    for seed in 0..20 {
        let disk = FaultyMemDisk::new(seed);
        let mut log = new_log(&disk);
        append_producer_batch(&mut log, 8, 0, 0).unwrap();
        super::sync_log(&disk, &mut log);
        log.reset_from_remote(Offset(2), Offset::ZERO, b"0\n1\n0 0\n", &snapshot)
            .unwrap();
        let (log, _) = reopen_log(&disk.crash(), false, Offset::ZERO).unwrap();
        assert_eq!(log.producers().to_snapshot(), snapshot, "seed {seed}");
    }
}

#[test]
fn followers_snapshot_omits_the_producers_of_another_cluster() {
    for (epoch, expected) in [
        (LeaderEpoch::CLUSTER_GAP - 1, 1),
        (LeaderEpoch::CLUSTER_GAP, 0),
    ] {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        append_producer_batch(&mut log, 7, 0, 0).unwrap();
        let mut log = restart_cleanly(&disk, log);
        log.forget_producers_of_previous_cluster(LeaderEpoch(epoch));
        assert_eq!(
            restart_cleanly(&disk, log).producers().iter().count(),
            expected
        );
    }
}

#[test]
fn deleted_transaction_of_another_cluster_does_not_stay_open() {
    for (epoch, first_open) in [
        (LeaderEpoch::CLUSTER_GAP - 1, 0),
        (LeaderEpoch::CLUSTER_GAP, 2),
    ] {
        for deleted_before_cutover in [0, 4] {
            let mut log = new_log(&FaultyMemDisk::new(1));
            for (id, sequence) in [(7, 0), (8, 0), (8, 2)] {
                super::recovery::append_producer_batch(&mut log, id, sequence, 10, true);
            }
            log.delete_records(Offset(deleted_before_cutover), Offset(6))
                .unwrap();
            log.start_epoch(LeaderEpoch(epoch));
            if deleted_before_cutover == 0 {
                log.delete_records(Offset(4), Offset(6)).unwrap();
            }
            assert_eq!(
                log.producers().first_unstable_offset(Offset(6)),
                Some(Offset(first_open))
            );
        }
    }
}
