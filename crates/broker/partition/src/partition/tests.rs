mod aborted_lists;
mod background_syncs;
mod base_offsets;
mod commit_batching;
mod durability_switch;
mod fetch_watches;
mod first_batches;
mod mirrored;
mod missing_segments;
mod replica_cleanup;
mod streams;

use super::{
    Acknowledgement, AppendOutcome, CommitGroup, CommitSignal, Partition, PartitionEvent,
    WakeupSignal, log_config,
};
use crate::partition::testing::{
    drain_commits, elect_leader, new_leader_partition, new_unassigned_partition, replace_log,
    sample_batch,
};
use crate::truncation::{Truncation, TruncationTarget, truncate_with};
use config::TopicConfig;
use log_dirs::{Committer, GroupCommitMember, LAG_MS_MAX};
use partition_log::{Disk, DiskError, FaultyMemDisk, OffsetCheckpoint, commit_pending_syncs};
use record::{BatchBuilder, BatchOptions, NewRecord, ValidBatch};
use std::collections::BTreeMap;
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Waker};
use test_util::ManualClock;
use types::{
    ApiError, AwaitedOffset, Clock, ErrorCode, LeaderEpoch, MonotonicTime, NodeId, Offset,
    Timestamp,
};

/// Appends a producer's batch of one record.
fn produce(
    partition: &Arc<Partition>,
    acknowledgement: Acknowledgement<'_, '_>,
) -> Result<AppendOutcome, ApiError> {
    let bytes = sample_batch();
    let batch = ValidBatch::from_internal_batch(&bytes).unwrap();

    partition.append_produced(
        &batch,
        acknowledgement,
        None,
        Timestamp(0),
        &mut CommitGroup::default(),
    )
}

fn use_page_cache(partition: &Arc<Partition>) {
    let overrides = BTreeMap::from([("durability".to_owned(), "pagecache".to_owned())]);
    let topic = Arc::new(TopicConfig::resolve(&|_| None, &overrides).unwrap());
    partition.reconfigure(Arc::clone(&topic), log_config(&topic, 86_400_000).into());
}

#[test]
fn append_errors_are_not_reported_as_unknown_server_error() {
    use super::append::map_append_error;
    use partition_log::{AppendError, ProducerStateError};
    let damaged = || AppendError::CorruptLog(record::BatchError::InvalidLength(-1));
    let fenced = ProducerStateError::Fenced {
        id: types::ProducerId(7),
        current: types::ProducerEpoch(2),
        batch_epoch: types::ProducerEpoch(1),
    };
    let gap = ProducerStateError::OutOfOrderSequence {
        id: types::ProducerId(7),
        last_sequence: 5,
        base_sequence: 9,
    };
    for error in [
        damaged(),
        AppendError::Producer(fenced),
        AppendError::Producer(gap),
    ] {
        assert_ne!(map_append_error(error).code, ErrorCode::UnknownServerError);
    }
    assert_eq!(
        map_append_error(damaged()).code,
        ErrorCode::KafkaStorageError
    );
}

/// Returns a wait target for the records below offset `end` that were written in leader epoch 0.
fn awaited_offset(end: i64) -> AwaitedOffset {
    AwaitedOffset {
        end: Offset(end),
        epoch: LeaderEpoch(0),
    }
}

#[test]
fn batch_is_acknowledged_only_if_it_survives_leader_change() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = new_leader_partition(&disk, &committer, 0);
    partition
        .append_internal(&sample_batch(), Timestamp(0))
        .unwrap();
    assert!(run_group_commit(&disk, &committer));
    elect_leader(&partition, 1, 2, (1, 1));
    partition
        .append_internal(&sample_batch(), Timestamp(0))
        .unwrap();
    assert!(run_group_commit(&disk, &committer));
    assert_eq!(
        partition.is_committed(awaited_offset(1)),
        Ok(true),
        "the record should stay committed after the leader change"
    );
    for lost in [awaited_offset(2), awaited_offset(3)] {
        assert_eq!(
            partition.is_committed(lost).unwrap_err().code,
            ErrorCode::NotLeaderOrFollower,
            "{lost:?}"
        );
    }
}

#[test]
fn pending_delete_records_does_not_delete_records_written_after_truncation() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = new_leader_partition(&disk, &committer, 0);
    partition
        .append_internal(&sample_batch(), Timestamp(0))
        .unwrap();
    assert!(run_group_commit(&disk, &committer));
    assert_eq!(partition.delete_records(None), Ok(Offset(1)));
    replace_log(&partition);
    assert_eq!(partition.checkpoints().log_start, Offset::ZERO);
}

#[test]
fn failed_append_takes_all_partitions_in_log_dir_offline() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let all = [
        new_leader_partition(&disk, &committer, 0),
        new_leader_partition(&disk, &committer, 1),
    ];
    disk.fail_after_operations(Some(0));
    let error = all[0]
        .append_internal(&sample_batch(), Timestamp(0))
        .unwrap_err();
    assert_eq!(error.code, ErrorCode::KafkaStorageError);
    // The disk works again, but the partitions must stay offline, because it is unknown which writes the disk lost.
    disk.fail_after_operations(None);
    drain_commits(&disk, &committer, &all);
    for partition in &all {
        let error = partition
            .append_internal(&sample_batch(), Timestamp(0))
            .unwrap_err();
        assert_eq!(error.code, ErrorCode::KafkaStorageError);
        assert_eq!(partition.high_watermark(), Offset::ZERO);
    }
}

/// Regression test for a bug found by the simulator. A partly truncated log stayed online until the next group commit.
#[test]
fn failed_truncation_takes_the_log_offline_immediately() {
    for operations in 0.. {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let partition = new_leader_partition(
            &disk,
            &Arc::new(Committer::new(Arc::new(ManualClock::default()))),
            0,
        );
        partition
            .append_internal(&sample_batch(), Timestamp(0))
            .unwrap();
        elect_leader(&partition, 2, 1, (2, 2));
        disk.fail_after_operations(Some(operations));
        if partition
            .truncate_fully_and_start_at(LeaderEpoch(1), Offset(100))
            .is_ok()
        {
            return assert!(operations > 1);
        }
        assert_eq!(
            partition.fetch_position(),
            None,
            "after {operations} operations"
        );
        assert!(partition.view(types::Uuid::ZERO).is_offline);
    }
}

/// Regression test for a bug found by the simulator. The truncation failed, and took the log directory offline.
#[test]
fn truncation_waits_for_the_repair_of_a_corrupt_batch() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let partition = new_leader_partition(
        &disk,
        &Arc::new(Committer::new(Arc::new(ManualClock::default()))),
        0,
    );
    use_page_cache(&partition);
    for _ in 0..3 {
        partition
            .append_internal(&sample_batch(), Timestamp(0))
            .unwrap();
    }
    elect_leader(&partition, 2, 1, (2, 2));
    let flip_magic_byte = || disk.flip_bit(Path::new("/d/t-0/00000000000000000000.log"), 16, 1);
    flip_magic_byte();
    assert_eq!(
        partition
            .truncate_to(LeaderEpoch(1), Offset(2))
            .unwrap_err()
            .code,
        ErrorCode::CorruptMessage
    );
    assert!(
        !partition
            .dir_context
            .load()
            .verification_requests
            .is_empty()
    );
    flip_magic_byte();
    partition.truncate_to(LeaderEpoch(1), Offset(2)).unwrap();
    assert_eq!(partition.log_end(), Offset(2));
}

/// Regression test: after a refused truncation, the replica fetcher waited forever for an invalidated commit.
#[test]
fn records_become_durable_if_a_truncation_is_prepared_during_their_commit() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let (partition, epoch) = (new_leader_partition(&disk, &committer, 0), LeaderEpoch(1));
    elect_leader(&partition, 2, epoch.0, (2, 2));
    let mut builder = BatchBuilder::new(BatchOptions {
        leader_epoch: epoch,
        ..BatchOptions::default()
    });
    builder.append(&NewRecord {
        value: Some(b"v"),
        ..NewRecord::default()
    });
    partition
        .append_as_follower(
            epoch,
            &builder.build(),
            Offset::ZERO,
            Offset::ZERO,
            Timestamp(0),
        )
        .unwrap();
    let must_wait =
        || partition.watch_for_sync(Offset(1), &Arc::default(), &mut CommitGroup::default());
    assert!(must_wait());
    let mut commit = committer.start_commit().unwrap();
    // No call to `truncate_to` follows, as when the truncation is refused.
    partition
        .prepare_truncation(epoch, (LeaderEpoch(0), Offset::ZERO))
        .unwrap();
    commit.sync(&|tickets| commit_pending_syncs(&disk, Path::new("/d"), None, tickets));
    committer.finish_commit(commit, &|error| panic!("{error}"));
    assert!(!must_wait(), "no later commit would cover the record");
    assert_eq!(partition.fetch_position().unwrap().next, Offset(1));
}

#[test]
fn records_of_failed_sync_never_become_visible() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let all = [
        new_leader_partition(&disk, &committer, 0),
        new_leader_partition(&disk, &committer, 1),
    ];
    assert_eq!(
        all[0]
            .append_internal(&sample_batch(), Timestamp(0))
            .unwrap(),
        Offset(1)
    );
    disk.fail_after_operations(Some(0));
    drain_commits(&disk, &committer, &all);
    disk.fail_after_operations(None);
    committer.enqueue(Arc::clone(&all[0]) as Arc<dyn GroupCommitMember>);
    drain_commits(&disk, &committer, &all);
    assert_eq!(all[0].high_watermark(), Offset::ZERO);
    assert_eq!(
        all[0].is_committed(awaited_offset(1)).unwrap_err().code,
        ErrorCode::KafkaStorageError
    );
    assert_eq!(
        all[1]
            .append_internal(&sample_batch(), Timestamp(0))
            .unwrap_err()
            .code,
        ErrorCode::KafkaStorageError
    );
}

#[test]
fn deleted_records_remain_until_log_start_is_checkpointed() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let all = [new_leader_partition(&disk, &committer, 0)];
    all[0]
        .append_internal(&sample_batch(), Timestamp(0))
        .unwrap();
    assert_eq!(
        all[0].delete_records(Some(Offset(1))).unwrap_err().code,
        ErrorCode::OffsetOutOfRange
    );
    drain_commits(&disk, &committer, &all);
    assert_eq!(all[0].delete_records(Some(Offset(1))).unwrap(), Offset(1));
    // The new log start offset is not visible yet, because it has not been checkpointed and a crash would restore the
    // old one.
    assert_eq!(all[0].log_start_offset(), Offset::ZERO);
    assert_eq!(all[0].checkpoints().log_start, Offset(1));
    let deletion = all[0].on_log_start_checkpointed(
        0,
        &OffsetCheckpoint(BTreeMap::from([(all[0].tp.clone(), Offset(1))])),
    );
    assert!(
        deletion.is_none(),
        "a few deleted bytes should not cause a segment roll"
    );
    assert_eq!(all[0].log_start_offset(), Offset(1));
}

/// Returns a partition with four committed records, of which the second belongs to an open transaction.
fn partition_with_open_transaction() -> Arc<Partition> {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = new_leader_partition(&disk, &committer, 0);
    let (producer_id, producer_epoch) = (types::ProducerId(7), types::ProducerEpoch(0));
    let options = BatchOptions {
        producer_id,
        producer_epoch,
        base_sequence: 0,
        transactional: true,
        ..Default::default()
    };
    let mut builder = BatchBuilder::new(options);
    builder.append(&NewRecord::default());
    for batch in [
        sample_batch(),
        builder.build(),
        sample_batch(),
        sample_batch(),
    ] {
        partition.append_internal(&batch, Timestamp(0)).unwrap();
    }
    drain_commits(&disk, &committer, &[]);
    partition
}

#[test]
fn last_stable_offset_is_not_below_the_log_start_offset() {
    let partition = partition_with_open_transaction();
    partition.delete_records(Some(Offset(3))).unwrap();
    drop(partition.on_log_start_checkpointed(
        0,
        &OffsetCheckpoint([(partition.tp.clone(), Offset(3))].into()),
    ));
    assert_eq!(partition.lock().last_stable_offset(), Offset(3));
}

/// Segment rolling must not compare record timestamps with the wall clock. Records with old timestamps can be copied
/// into a topic that still retains them, and every maintenance pass would then roll a segment.
#[test]
fn maintenance_does_not_roll_segment_for_old_timestamps() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let all = [new_leader_partition(&disk, &committer, 0)];
    let overrides = BTreeMap::from([("retention.ms".to_owned(), "-1".to_owned())]);
    let topic = Arc::new(TopicConfig::resolve(&|_| None, &overrides).unwrap());
    all[0].reconfigure(Arc::clone(&topic), log_config(&topic, 86_400_000).into());
    all[0]
        .append_internal(&sample_batch(), Timestamp(0))
        .unwrap();
    drain_commits(&disk, &committer, &all);
    assert!(
        all[0]
            .run_maintenance(MonotonicTime::default(), Timestamp(1 << 50))
            .is_none()
    );
    assert_eq!(all[0].state.lock().log.segment_count(), 1);
}

#[test]
fn batch_larger_than_segment_is_rejected() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = new_leader_partition(&disk, &committer, 0);
    let small = BTreeMap::from([("segment.bytes".to_owned(), (1 << 20).to_string())]);
    let topic = Arc::new(TopicConfig::resolve(&|_| None, &small).unwrap());
    partition.reconfigure(Arc::clone(&topic), log_config(&topic, 86_400_000).into());
    // A record of this size has 11 bytes of overhead in addition to its value, and the batch header adds 61 bytes.
    for (size, outcome) in [
        ((1 << 20) - 71, Err(ErrorCode::RecordListTooLarge)),
        ((1 << 20) - 72, Ok(Offset(1))),
    ] {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(&NewRecord {
            value: Some(&vec![0; size]),
            ..NewRecord::default()
        });
        let appended = partition.append_internal(&builder.build(), Timestamp(0));
        assert_eq!(appended.map_err(|error| error.code), outcome, "{size}");
    }
}

/// Syncs the partitions that are queued in `committer` once, if there are any.
fn run_group_commit(disk: &FaultyMemDisk, committer: &Committer) -> bool {
    let Some(mut round) = committer.start_commit() else {
        return false;
    };
    round.sync(&|tickets| commit_pending_syncs(disk, Path::new("/d"), None, tickets));
    committer.finish_commit(round, &|error| panic!("{error}"));
    true
}

#[test]
fn flush_messages_and_flush_ms_sync_pagecache_topics() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let clock = Arc::new(ManualClock::default());
    let committer = Arc::new(Committer::new(Arc::clone(&clock) as Arc<dyn types::Clock>));
    let partition = new_leader_partition(&disk, &committer, 0);
    let overrides = [
        ("durability", "pagecache"),
        ("flush.messages", "3"),
        ("flush.ms", "500"),
    ];
    let overrides = overrides.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let topic = Arc::new(TopicConfig::resolve(&|_| None, &overrides.into()).unwrap());
    partition.reconfigure(Arc::clone(&topic), log_config(&topic, 86_400_000).into());
    let syncs_after = |appends: usize, ms: u64| {
        for _ in 0..appends {
            partition
                .append_internal(&sample_batch(), Timestamp(0))
                .unwrap();
        }
        clock.advance(ms);
        run_group_commit(&disk, &committer)
            && partition.take_pending_sync(&committer).unwrap().is_none()
    };
    assert!(
        !syncs_after(1, 499) && syncs_after(0, 1),
        "flush.ms should start a sync"
    );
    assert!(!syncs_after(0, 10_000), "an idle log should not be synced");
    assert!(
        !syncs_after(1, 0) && syncs_after(1, 0),
        "the third record should start a sync"
    );
    elect_leader(&partition, 2, 1, (2, 2));
    let mut batch = sample_batch();
    batch[..8].copy_from_slice(&3_i64.to_be_bytes());
    batch[12..16].copy_from_slice(&1_i32.to_be_bytes());
    assert!(syncs_after(0, 500));
    partition
        .append_as_follower(
            LeaderEpoch(1),
            &batch,
            Offset(3),
            Offset::ZERO,
            Timestamp(0),
        )
        .unwrap();
    assert!(
        !syncs_after(0, 499) && syncs_after(0, 1),
        "a follower should sync too"
    );
}

#[test]
fn acks_1_records_are_synced_on_demand_or_after_a_delay() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let clock = Arc::new(ManualClock::default());
    let committer = Arc::new(Committer::new(Arc::clone(&clock) as Arc<dyn types::Clock>));
    let partition = new_leader_partition(&disk, &committer, 0);
    let append = || produce(&partition, Acknowledgement::Written).unwrap();
    append();
    assert!(
        !run_group_commit(&disk, &committer),
        "no commit should run while no request is waiting"
    );
    clock.advance(LAG_MS_MAX.unsigned_abs());
    assert!(run_group_commit(&disk, &committer));
    assert_eq!(partition.high_watermark(), Offset(1));
    // Each of these triggers an immediate disk sync: a consumer that starts waiting after the append, a consumer that
    // was already waiting, and a producer with acks=all.
    append();
    partition.watch(&Arc::default(), PartitionEvent::RecordsVisible);
    assert!(run_group_commit(&disk, &committer));
    partition.watch(&Arc::default(), PartitionEvent::RecordsVisible);
    append();
    assert!(run_group_commit(&disk, &committer));
    append();
    let waits = partition.wait_committed(
        awaited_offset(4),
        &Arc::default(),
        &mut CommitGroup::default(),
    );
    assert_eq!(waits, Ok(false));
    produce(&partition, Acknowledgement::Committed(None)).unwrap();
    assert!(run_group_commit(&disk, &committer));
    assert_eq!(partition.high_watermark(), Offset(5));
    clock.advance(LAG_MS_MAX.unsigned_abs());
    // The partition is still queued for a deferred sync, but its records have already been synced, so this group commit
    // must not touch the disk.
    let before = disk.operation_count();
    run_group_commit(&disk, &committer);
    assert_eq!(disk.operation_count(), before);
}

#[test]
fn topic_durability_can_change_during_writes() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = new_leader_partition(&disk, &committer, 0);
    let set = |durability: &str| {
        let overrides = BTreeMap::from([("durability".to_owned(), durability.to_owned())]);
        let topic = Arc::new(TopicConfig::resolve(&|_| None, &overrides).unwrap());
        partition.reconfigure(Arc::clone(&topic), log_config(&topic, 86_400_000).into());
    };
    partition
        .append_internal(&sample_batch(), Timestamp(0))
        .unwrap();
    set("pagecache");
    assert_eq!(
        partition.high_watermark(),
        Offset(1),
        "written records should be visible with pagecache durability"
    );
    assert!(run_group_commit(&disk, &committer));
    partition
        .append_internal(&sample_batch(), Timestamp(0))
        .unwrap();
    assert_eq!(partition.high_watermark(), Offset(2));
    assert!(!run_group_commit(&disk, &committer));
    set("fsync");
    assert_eq!(
        partition.high_watermark(),
        Offset(2),
        "visible records should stay visible"
    );
    assert!(
        run_group_commit(&disk, &committer),
        "the switch to fsync should trigger a commit immediately"
    );
    partition
        .append_internal(&sample_batch(), Timestamp(0))
        .unwrap();
    assert_eq!(partition.high_watermark(), Offset(2));
    assert!(run_group_commit(&disk, &committer));
    assert_eq!(partition.high_watermark(), Offset(3));
}

#[test]
fn min_insync_replicas_is_capped_at_replication_factor() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = new_leader_partition(&disk, &committer, 0);
    let overrides = BTreeMap::from([("min.insync.replicas".to_owned(), "3".to_owned())]);
    let topic = Arc::new(TopicConfig::resolve(&|_| None, &overrides).unwrap());
    partition.reconfigure(Arc::clone(&topic), log_config(&topic, 86_400_000).into());
    let bytes = sample_batch();
    let append = |replicas, isr, acks| {
        elect_leader(&partition, 1, 0, (replicas, isr));
        let acknowledgement = match acks {
            -1 => Acknowledgement::Committed(None),
            _ => Acknowledgement::Written,
        };
        produce(&partition, acknowledgement)
            .map(drop)
            .map_err(|error| error.code)
    };
    assert_eq!(append(1, 1, -1), Ok(()));
    assert!(
        partition.append_internal(&bytes, Timestamp(0)).is_ok(),
        "an internal append should succeed too"
    );
    assert_eq!(append(2, 2, -1), Ok(()));
    assert_eq!(append(5, 3, -1), Ok(()));
    let rejected = Err(ErrorCode::NotEnoughReplicas);
    assert_eq!((append(2, 1, -1), append(5, 2, -1)), (rejected, rejected));
    assert_eq!(
        append(5, 2, 1),
        Ok(()),
        "acks=1 should be accepted under min ISR"
    );
}

#[test]
fn multi_partition_request_uses_one_commit_and_one_wakeup() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let all: Vec<_> = (0..5)
        .map(|index| new_leader_partition(&disk, &committer, index))
        .collect();
    let bytes = sample_batch();
    let batch = ValidBatch::from_internal_batch(&bytes).unwrap();
    let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
    let mut signal = CommitSignal::new(&clock, all.len());
    let mut group = CommitGroup::default();
    for partition in &all {
        let acknowledgement = Acknowledgement::Committed(Some(&mut signal));
        partition
            .append_produced(&batch, acknowledgement, None, Timestamp(0), &mut group)
            .unwrap();
    }
    let signal = signal.finish().expect("the batches should wait");
    assert!(!run_group_commit(&disk, &committer));
    drop(group);
    let mut notified = std::pin::pin!(signal.notified());
    let mut cx = Context::from_waker(Waker::noop());
    assert!(notified.as_mut().poll(&mut cx).is_pending());
    let mut group_commit = committer
        .start_commit()
        .expect("a commit should have been requested for all partitions");
    group_commit.sync(&|tickets| {
        assert_eq!(tickets.len(), all.len());
        Ok(partition_log::SyncMethod::Files)
    });
    committer.finish_commit(group_commit, &|error| panic!("{error}"));
    assert!(notified.as_mut().poll(&mut cx).is_ready());
    assert!(
        all.iter()
            .all(|partition| partition.is_committed(awaited_offset(1)) == Ok(true))
    );
}

#[test]
fn signal_marked_for_recheck_does_not_report_its_condition_as_satisfied() {
    let signal = WakeupSignal::default();
    signal.wake_after_notifications(2);
    signal.notify_one();
    assert!(!signal.is_fulfilled());
    signal.notify_one();
    assert!(signal.is_fulfilled());
    signal.mark_needs_recheck();
    assert!(!signal.is_fulfilled());
}

#[test]
fn signal_wakes_on_last_expected_notification() {
    let (signal, mut cx) = (WakeupSignal::default(), Context::from_waker(Waker::noop()));
    let mut woken = || std::pin::pin!(signal.notified()).poll(&mut cx).is_ready();
    signal.notify_one();
    assert!(
        woken(),
        "one notification should wake the signal by default"
    );
    signal.wake_after_notifications(3);
    signal.notify_one();
    signal.notify_one();
    assert!(!woken());
    signal.notify_one();
    assert!(woken() && !woken());
    signal.notify_one();
    assert!(
        woken(),
        "any later notification should wake the signal again"
    );
}

/// Returns a partition that had one committed record when its topic was deleted and its directory was renamed. This
/// simulates a request handler that still holds the partition after the deletion.
fn deleted_partition(disk: &FaultyMemDisk, committer: &Arc<Committer>) -> Arc<Partition> {
    disk.create_dir(Path::new("/d")).unwrap();
    let old = new_leader_partition(disk, committer, 0);
    old.append_internal(&sample_batch(), Timestamp(0)).unwrap();
    assert!(run_group_commit(disk, committer));
    // Close the log's files, as happens when a log is idle or when other segments need the file descriptors.
    old.release_files();
    let _files = old.mark_deleted();
    disk.rename(Path::new("/d/t-0"), Path::new("/d/t-0.x-delete"))
        .unwrap();
    old
}

#[test]
fn produce_after_topic_deletion_does_not_take_log_dir_offline() {
    let disk = FaultyMemDisk::new(1);
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let old = deleted_partition(&disk, &committer);
    let bytes = sample_batch();
    let error = produce(&old, Acknowledgement::Written).unwrap_err();
    assert_eq!(error.code, ErrorCode::UnknownTopicOrPartition);
    assert_eq!(
        old.append_internal(&bytes, Timestamp(0)).unwrap_err().code,
        ErrorCode::UnknownTopicOrPartition
    );
    assert!(
        committer.start_commit().is_none(),
        "there should be nothing to commit and no failure"
    );
}

#[test]
fn produce_to_deleted_topic_does_not_write_to_recreated_topic() {
    let disk = FaultyMemDisk::new(1);
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let old = deleted_partition(&disk, &committer);
    let new = new_leader_partition(&disk, &committer, 0);
    for _ in 0..3 {
        new.append_internal(&sample_batch(), Timestamp(0)).unwrap();
    }
    assert!(run_group_commit(&disk, &committer));
    assert_eq!(new.high_watermark(), Offset(3));
    let error = produce(&old, Acknowledgement::Written).unwrap_err();
    assert_eq!(error.code, ErrorCode::UnknownTopicOrPartition);
    let read = new.read_internal(Offset(0), 1 << 20).unwrap();
    let batches = record::Batches::new(&read).map(|batch| batch.unwrap().header);
    let found: Vec<(i64, i64)> = batches
        .map(|header| (header.base_offset.0, header.max_timestamp.0))
        .collect();
    assert_eq!(
        found.iter().map(|(offset, _)| *offset).collect::<Vec<_>>(),
        [0, 1, 2]
    );
    assert!(found.iter().all(|(_, time)| *time != 777));
}

#[test]
fn read_of_deleted_topic_does_not_return_records_of_recreated_topic() {
    let disk = FaultyMemDisk::new(1);
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let old = deleted_partition(&disk, &committer);
    let new = new_leader_partition(&disk, &committer, 0);
    new.append_internal(&sample_batch(), Timestamp(0)).unwrap();
    let (epoch, isolation) = (LeaderEpoch::NONE, super::Isolation::LogEnd);
    let errors = [
        old.read_internal(Offset(0), 1 << 20).err(),
        old.offset_for_timestamp(Timestamp(0), epoch, isolation)
            .err(),
        old.max_timestamp_offset(epoch, isolation).err(),
        old.latest_offset(epoch, isolation).err(),
        old.earliest_offset(epoch).err(),
        old.epoch_end(epoch, LeaderEpoch(0)).err(),
        old.delete_records(None).err(),
    ];
    assert_eq!(
        errors.map(|error| error.map(|error| error.code)),
        [Some(ErrorCode::UnknownTopicOrPartition); 7]
    );
}

#[test]
fn offline_log_dir_is_reported_before_missing_leader() {
    let disk = FaultyMemDisk::new(1);
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = new_leader_partition(&disk, &committer, 0);
    let error = DiskError {
        action: "sync",
        path: "/d".into(),
        source: Arc::new(std::io::Error::other("EIO")),
    };
    partition.mark_offline(&error);
    elect_leader(&partition, -1, 2, (1, 1));
    let rejected = partition.delete_records(None).unwrap_err();
    assert_eq!(rejected.code, ErrorCode::KafkaStorageError);
}

/// DeleteRecords can move the leader's log start offset into the middle of a batch. A new replica still receives that
/// whole batch, and so does a future log in another log directory.
#[test]
fn replica_accepts_first_batch_that_begins_before_its_log_start_offset() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = new_leader_partition(&disk, &committer, 0);
    elect_leader(&partition, 2, 1, (2, 2));
    let (epoch, start) = (LeaderEpoch(1), Offset(7));
    partition.truncate_fully_and_start_at(epoch, start).unwrap();
    let options = BatchOptions {
        base_offset: Offset(5),
        leader_epoch: epoch,
        ..Default::default()
    };
    let mut builder = BatchBuilder::new(options);
    for _ in 0..4 {
        builder.append(&NewRecord {
            value: Some(&[1]),
            ..NewRecord::default()
        });
    }
    let nothing = partition.read_for_future_log(None, 1 << 20).unwrap();
    assert_eq!(
        partition.append_as_follower(epoch, &builder.build(), Offset(9), start, Timestamp(0)),
        Ok(true)
    );
    assert_eq!(
        (partition.log_start_offset(), partition.log_end()),
        (start, Offset(9))
    );
    let (signal, mut group) = (Arc::new(WakeupSignal::default()), CommitGroup::default());
    assert!(partition.watch_for_sync(Offset(9), &signal, &mut group));
    drop(group);
    assert!(run_group_commit(&disk, &committer));
    assert_eq!(partition.high_watermark(), Offset(9));
    // Regression check for a move to another log directory that starts while there is nothing to copy. Appending this
    // batch to the future log used to take the destination directory offline.
    let other = self::new_leader_partition(&disk, &committer, 1);
    let copy = &mut other.lock().log;
    copy.truncate_fully(nothing.base_offset).unwrap();
    let chunk = partition
        .read_for_future_log(Some(nothing.end_offset), 1 << 20)
        .unwrap();
    super::append_chunk(copy, Timestamp(0), &chunk).unwrap();
    assert_eq!((copy.log_start(), copy.log_end()), (start, Offset(9)));
}

/// A replica fetcher requests disk syncs only while it replicates the partition. A follower that becomes leader must
/// therefore request the sync of its last replicated records itself.
#[test]
fn elected_follower_commits_just_replicated_records() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = new_leader_partition(&disk, &committer, 0);
    elect_leader(&partition, 2, 1, (2, 2));
    let mut builder = BatchBuilder::new(BatchOptions {
        leader_epoch: LeaderEpoch(1),
        ..Default::default()
    });
    builder.append(&NewRecord {
        value: Some(b"v"),
        ..NewRecord::default()
    });
    assert_eq!(
        partition.append_as_follower(
            LeaderEpoch(1),
            &builder.build(),
            Offset(0),
            Offset(0),
            Timestamp(0)
        ),
        Ok(true)
    );
    assert!(!run_group_commit(&disk, &committer));
    elect_leader(&partition, 1, 2, (1, 1));
    assert!(run_group_commit(&disk, &committer));
    assert_eq!(partition.high_watermark(), Offset(1));
}

/// Regression test: the state of every completed transaction used to be kept until a restart. This happened with a
/// single replica and `pagecache` durability, where the append itself advances the high watermark.
#[test]
fn completed_transactions_are_released_on_single_replica_with_pagecache_durability() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let partition = new_leader_partition(
        &disk,
        &Arc::new(Committer::new(Arc::new(ManualClock::default()))),
        0,
    );
    use_page_cache(&partition);
    let transaction @ (producer_id, producer_epoch) =
        (types::ProducerId(7), types::ProducerEpoch(0));
    let options = BatchOptions {
        producer_id,
        producer_epoch,
        base_sequence: 0,
        transactional: true,
        ..Default::default()
    };
    let mut builder = BatchBuilder::new(options);
    builder.append(&NewRecord::default());
    partition
        .append_internal(&builder.build(), Timestamp(0))
        .unwrap();
    let remembered = || {
        partition
            .lock()
            .log
            .producers()
            .first_unstable_offset(Offset::ZERO)
    };
    assert_eq!(remembered(), Some(Offset::ZERO));
    let end = coordinator_core::TransactionEnd {
        transaction,
        outcome: coordinator_core::TransactionOutcome::Commit,
        coordinator_epoch: 0,
    };
    partition.append_marker(end, false, Timestamp(0)).unwrap();
    assert_eq!(remembered(), None);
}

/// Regression test: the valid batches before a corrupt one were appended without advancing the fetch offset, so the
/// replica fetcher waited forever for them to be synced.
#[test]
fn follower_keeps_valid_batches_and_resumes_at_a_corrupt_one() {
    let batch_at = |offset: i64| {
        let mut batch = sample_batch();
        batch[..8].copy_from_slice(&offset.to_be_bytes());
        batch[12..16].copy_from_slice(&1_i32.to_be_bytes());
        batch
    };
    // Corrupt the base offset, the leader epoch, the magic byte and the records in turn.
    for at in [6, 14, 16, 62] {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
        let partition = new_leader_partition(&disk, &committer, 0);
        elect_leader(&partition, 2, 1, (2, 2));
        let append = |bytes: &[u8]| {
            let appended = partition.append_as_follower(
                LeaderEpoch(1),
                bytes,
                Offset(9),
                Offset::ZERO,
                Timestamp(0),
            );
            (
                appended.map_err(|error| error.code),
                partition.fetch_position().unwrap().next,
            )
        };
        let mut corrupt = batch_at(1);
        corrupt[at] ^= 1;
        let fetched = [batch_at(0), corrupt, batch_at(2)].concat();
        assert_eq!(
            append(&fetched),
            (Err(ErrorCode::CorruptMessage), Offset(1)),
            "byte {at}"
        );
        assert_eq!(append(&batch_at(1)), (Ok(true), Offset(2)), "byte {at}");
    }
}

#[test]
fn failback_discards_a_log_that_was_compacted_with_the_truncated_records() {
    let diverged = |end| TruncationTarget::Divergence(LeaderEpoch(0), Offset(end));
    for (gaps, cleaner_offset, target, expected_end) in [
        (3, 1, diverged(3), 3),
        (3, 2, diverged(3), 0),
        (3, 2, diverged(1), 0),
        (1, 2, diverged(1), 1),
        (3, 2, TruncationTarget::Rollback(Offset(1)), 1),
    ] {
        let (partition, leader_epoch) = (
            partition_with_open_transaction(),
            LeaderEpoch(gaps * LeaderEpoch::CLUSTER_GAP),
        );
        let overrides = BTreeMap::from([("cleanup.policy".to_owned(), "compact".to_owned())]);
        let topic = Arc::new(TopicConfig::resolve(&|_| None, &overrides).unwrap());
        partition.reconfigure(Arc::clone(&topic), log_config(&topic, 86_400_000).into());
        partition
            .lock()
            .log
            .set_cleaner_offset(Offset(cleaner_offset));
        elect_leader(&partition, 2, leader_epoch.0, (2, 2));
        let truncation = Truncation {
            partition: Arc::clone(&partition),
            leader_epoch,
            target,
        };
        assert_eq!(truncate_with(&[truncation], &|_, _| Ok(())), [Ok(())]);
        assert_eq!(
            partition.log_end(),
            Offset(expected_end),
            "{gaps}, {cleaner_offset}, {target:?}"
        );
    }
}

/// Regression test: after a clean shutdown, the crashed replica passed for intact and was elected with an empty log.
#[test]
fn crashed_replica_prevents_a_clean_shutdown_until_it_is_confirmed() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = new_unassigned_partition(&disk, &committer, 0, &BTreeMap::new());
    assert!(!partition.prevents_clean_shutdown());

    // Outdated metadata that names this node as the leader is not applied, so the other replicas are unknown.
    partition.mark_unconfirmed();
    assert!(partition.prevents_clean_shutdown());

    elect_leader(&partition, 1, 0, (1, 1));
    assert!(
        !partition.prevents_clean_shutdown(),
        "a single replica has nothing to be compared with"
    );

    elect_leader(&partition, 2, 1, (2, 2));
    assert!(partition.prevents_clean_shutdown());

    partition.mark_confirmed();
    assert!(!partition.prevents_clean_shutdown());
}
