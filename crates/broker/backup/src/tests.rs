//! Tests of the decisions of backups and restores.

mod restore;

use crate::{
    Backup, BackupName, Coverage, Heartbeat, InstanceId, LogCopy, Ownership, OwnershipStatus,
    PartitionBackup, RecordChunk, SegmentId, TopicBackup, truncated_segments, unused_chunks,
};
use remote_log::{RemoteSegment, SegmentState};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

type Epochs<'a> = &'a [(i32, i64)];

fn partition(offsets: Range<i64>, epochs: Epochs<'_>) -> PartitionBackup {
    let (log_start, high_watermark) = (offsets.start, offsets.end);
    PartitionBackup {
        log_start,
        high_watermark,
        epochs: epochs.to_vec(),
        ..PartitionBackup::default()
    }
}

/// Returns segments with these offsets and epochs, whose IDs are their indexes.
fn segments(stored: &[(Range<i64>, Epochs<'_>)]) -> Vec<RemoteSegment> {
    let segments = stored
        .iter()
        .zip(0..)
        .map(|((offsets, epochs), id)| RemoteSegment {
            id: Uuid(id),
            first_offset: Offset(offsets.start),
            last_offset: Offset(offsets.end - 1),
            broker: NodeId(1),
            max_timestamp: Timestamp(0),
            updated_at: Timestamp(0),
            epochs: epochs
                .iter()
                .map(|(epoch, start)| (LeaderEpoch(*epoch), Offset(*start)))
                .collect(),
            bytes: 1,
            custom_metadata: None,
            state: SegmentState::CopyFinished,
            has_aborted: false,
        });
    segments.collect()
}

/// Returns the recovered offsets, the indexes of the segments used, and the number of missing offsets.
fn recover(
    backup: &PartitionBackup,
    stored: &[(Range<i64>, Epochs<'_>)],
    latest_history: Epochs<'_>,
) -> (Range<i64>, Vec<u128>, i64) {
    let candidates = backup.candidate_segments(segments(stored));
    let log = backup.recover_segments(
        &candidates,
        &segments(stored),
        &partition(0..0, latest_history).epoch_history(),
    );
    (
        log.start..log.end,
        log.segments.iter().map(|segment| segment.id.0).collect(),
        backup.missing_offsets(&log),
    )
}

#[test]
fn segments_uploaded_after_the_backup_extend_or_replace_earlier_ones() {
    let (backup, later) = (partition(0..10, &[(0, 0)]), &[(0, 0), (1, 15)]);
    assert_eq!(
        recover(
            &backup,
            &[(0..10, &[(0, 0)]), (10..20, &[(0, 10)])],
            &[(0, 0)]
        ),
        (0..20, vec![0, 1], 0)
    );
    assert_eq!(
        recover(&backup, &[(0..10, &[(0, 0)]), (0..30, later)], later),
        (0..30, vec![1], 0)
    );
}

#[test]
fn deleted_records_are_not_recovered() {
    let (all, epochs): ([(_, Epochs<'_>); 3], _) = (
        [
            (0..10, &[(0, 0)]),
            (10..20, &[(0, 10)]),
            (20..30, &[(0, 20)]),
        ],
        &[(0, 0)],
    );
    assert_eq!(
        recover(&partition(15..30, epochs), &all, epochs),
        (15..30, vec![1, 2], 0)
    );
    assert_eq!(
        recover(&partition(35..35, epochs), &all, epochs),
        (35..35, vec![], 0)
    );
    // The remaining cases delete records after the backup.
    let backup = partition(0..30, epochs);
    assert_eq!(recover(&backup, &all, &[(0, 12)]), (12..30, vec![1, 2], 12));
    assert_eq!(
        recover(&backup, &[all[0].clone(), all[2].clone()], epochs),
        (20..30, vec![1], 20)
    );
    assert_eq!(recover(&backup, &[], epochs), (30..30, vec![], 30));
}

#[test]
fn divergent_segments_are_not_recovered() {
    let stored: [(_, Epochs<'_>); 3] = [
        (0..10, &[(0, 0)]),
        (10..40, &[(0, 10)]),
        (10..20, &[(1, 10)]),
    ];
    let after_election = &[(0, 0), (1, 10)];
    assert_eq!(
        recover(&partition(0..20, after_election), &stored[..2], &[(0, 0)]),
        (0..10, vec![0], 10)
    );
    assert_eq!(
        recover(&partition(0..40, &[(0, 0)]), &stored, after_election),
        (0..20, vec![0, 2], 20)
    );
}

/// Returns the backup of a mirrored log with the offsets 0 to 10 in epoch 0, whose leader knows the `stored` segments.
fn truncated_mirror(stored: &[(Range<i64>, Epochs<'_>)]) -> PartitionBackup {
    let mut backup = partition(0..10, &[(0, 0)]);
    let offsets = Offset(0)..Offset(10);
    let ids = truncated_segments(&segments(stored), &backup.epoch_history(), offsets);
    backup.truncated_segments = ids.into_iter().map(SegmentId).collect();
    backup
}

#[test]
fn records_truncated_before_the_backup_are_not_recovered() {
    // A mirrored log has no epoch of its own, so its epochs do not contradict the records that a failback has removed.
    for epoch in [0, 200_000] {
        let stored: [(_, Epochs<'_>); 2] = [(0..10, &[(0, 0)]), (10..20, &[(epoch, 10)])];
        let backup = truncated_mirror(&stored);

        let candidates = backup.candidate_segments(segments(&stored));
        assert_eq!(candidates.latest_segment().unwrap().id, Uuid(0));
        assert_eq!(recover(&backup, &stored, &[(0, 0)]), (0..10, vec![0], 0));
    }
}

#[test]
fn truncated_segment_is_recovered_only_if_a_later_one_continues_it() {
    let before: [(_, Epochs<'_>); 2] = [(0..10, &[(0, 0)]), (10..20, &[(0, 10)])];
    let backup = truncated_mirror(&before);

    let fetched_again = [&before[..], &[(20..30, &[(0, 20)])]].concat();
    assert_eq!(
        recover(&backup, &fetched_again, &[(0, 0)]),
        (0..30, vec![0, 1, 2], 0)
    );

    let replaced = [&before[..], &[(10..30, &[(1, 10)])]].concat();
    assert_eq!(
        recover(&backup, &replaced, &[(0, 0), (1, 10)]),
        (0..30, vec![0, 2], 0)
    );
}

/// Regression test for a bug found by the simulator. The replica that had offsets 10 to 14 lost its leadership before
/// it had uploaded them again.
#[test]
fn beginning_of_a_truncated_segment_fills_a_gap() {
    let epochs: Epochs<'_> = &[(0, 0), (1, 15)];
    let stored: [(_, Epochs<'_>); 3] = [
        (0..10, &[(0, 0)]),
        (10..40, &[(0, 10)]),
        (15..30, &[(1, 15)]),
    ];

    let recovered = recover(&partition(0..30, epochs), &stored, epochs);

    assert_eq!(recovered, (0..30, vec![0, 1, 2], 0));
}

#[test]
fn earlier_copy_loses_the_chunks_with_truncated_records() {
    let remaining = |offsets, epochs| {
        let mut backup = copied(offsets, epochs, &[(10, 1), (20, 1), (30, 1)]);
        backup.drop_truncated_chunks();
        backup.recover_chunks(usize::MAX).end
    };

    assert_eq!(remaining(0..40, &[(0, 0), (1, 30)]), 30);
    assert_eq!(remaining(15..40, &[(0, 15)]), 30);
    assert_eq!(remaining(0..40, &[(0, 0), (1, 15)]), 10);
    assert_eq!(remaining(0..25, &[(0, 0)]), 20);
}

fn copied(offsets: Range<i64>, epochs: Epochs<'_>, chunks: &[(i64, u64)]) -> PartitionBackup {
    let chunk = |&(end_offset, bytes): &(i64, u64)| RecordChunk {
        key: end_offset.to_string(),
        bytes,
        end_offset,
        ..RecordChunk::default()
    };
    let copy = LogCopy {
        full_copy_chunks: 1,
        chunks: chunks.iter().map(chunk).collect(),
        ..LogCopy::default()
    };
    PartitionBackup {
        copy,
        ..partition(offsets, epochs)
    }
}

#[test]
fn log_copy_is_continued_only_while_it_is_a_recent_and_small_prefix_of_the_log() {
    let resume = |offsets, epochs, chunks, now_ms| {
        copied(offsets, epochs, chunks).copy_resume_offset(now_ms, 100)
    };
    assert_eq!(resume(0..20, &[(0, 0), (1, 10)], &[(10, 1)], 99), Some(10));
    assert_eq!(
        resume(0..20, &[(0, 0)], &[(10, 1)], 100),
        None,
        "a tombstone may be gone"
    );
    assert_eq!(
        resume(0..10, &[(0, 0)], &[(10, 1)], 100),
        Some(10),
        "nothing has changed"
    );
    assert_eq!(
        resume(0..10, &[(0, 0)], &[(10, 1)], 7 * 86_400_000),
        None,
        "the copy is too old"
    );
    assert_eq!(
        resume(0..20, &[(0, 0), (1, 9)], &[(10, 1)], 0),
        None,
        "the log has diverged"
    );
    assert_eq!(
        resume(0..9, &[(0, 0)], &[(10, 1)], 0),
        None,
        "the log was truncated"
    );
    assert_eq!(
        resume(10..20, &[(0, 0)], &[(10, 1)], 0),
        None,
        "the copied records have expired"
    );
    assert_eq!(
        resume(0..20, &[(0, 0)], &[(5, 1), (10, 1 << 30)], 0),
        None,
        "the increments are too large"
    );
}

#[test]
fn chunks_are_recovered_up_to_the_first_damaged_one() {
    let backup = copied(12..30, &[(0, 0)], &[(10, 1), (20, 1), (30, 1)]);
    let log = backup.recover_chunks(2);
    assert_eq!(
        (
            log.start..log.end,
            log.chunks.len(),
            backup.missing_offsets(&log)
        ),
        (12..20, 1, 10)
    );
    assert_eq!([0, 15, 25].map(|offset| log.clamp(offset)), [12, 15, 20]);
}

fn topic(id: u128, partition: PartitionBackup) -> TopicBackup {
    TopicBackup {
        name: "t".to_owned(),
        id: Uuid(id),
        replication_factor: 1,
        leader_epoch: 0,
        configs: BTreeMap::new(),
        delete_retention_ms: 0,
        coverage: Coverage::Copied,
        partitions: vec![partition],
    }
}

#[test]
fn internal_topics_of_existing_groups_are_copied() {
    use Coverage::{Copied, NotTiered, Tiered};

    let cases = [
        ("my-app-by-user-repartition", NotTiered, Copied),
        ("my-app-by-city-repartition", Tiered, Copied),
        ("my-app-join-changelog", NotTiered, Copied),
        ("my-app-tiered-changelog", Tiered, Tiered),
        (
            "my-app-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-0000000014-topic",
            NotTiered,
            Copied,
        ),
        ("my-app-events", NotTiered, NotTiered),
        ("my-apples-changelog", NotTiered, NotTiered),
    ];

    for (name, coverage, expected) in cases {
        let topic = TopicBackup {
            name: name.to_owned(),
            coverage,
            ..topic(1, PartitionBackup::default())
        };
        let mut backup = Backup {
            topics: vec![topic],
            ..Backup::default()
        };

        backup.cover_application_topics(&["my-app".to_owned()].into());

        assert_eq!(backup.topics[0].coverage, expected, "{name}");
    }
}

#[test]
fn restore_names_the_applications_that_ran_during_the_backup() {
    let changelog = TopicBackup {
        name: "my-app-counts-changelog".to_owned(),
        ..topic(1, PartitionBackup::default())
    };
    let mut backup = Backup {
        topics: vec![changelog],
        ..Backup::default()
    };
    for id in ["my-app", "out-sql-7", "reader", "sql-CSAS_OUT_2"] {
        let group = crate::GroupBackup {
            is_share_group: false,
            offsets: Vec::new(),
            has_later_state: id == "my-app",
        };
        backup.groups.insert(id.to_owned(), group);
    }

    assert_eq!(
        Vec::from_iter(backup.application_groups()),
        ["my-app", "out-sql-7", "sql-CSAS_OUT_2"]
    );

    let warning = backup.running_applications_warning().unwrap();
    assert!(warning.contains("second time: my-app. "), "{warning}");
}

#[test]
fn restored_epochs_are_above_those_of_all_records() {
    let epochs = |of_record| {
        let mut topic = topic(1, PartitionBackup::default());
        topic.allow_for_epoch(LeaderEpoch(of_record));
        (topic.abort_marker_epoch().0, topic.restored_epoch().0)
    };
    assert_eq!(
        [0, 99_999, 100_000].map(epochs),
        [(100_000, 200_000), (100_000, 200_000), (200_000, 300_000)]
    );
}

#[test]
fn backup_inherits_only_intact_copies_of_the_same_topic() {
    let backup = |id, time_ms, partition| {
        let topic = topic(id, partition);
        Backup {
            time_ms,
            groups_complete_at_ms: time_ms,
            topics: vec![topic],
            ..Backup::default()
        }
    };
    let inherit = |id, stored: &str| {
        let mut next = backup(id, 9, PartitionBackup::default());
        next.inherit(
            Some(backup(1, 5, copied(0..10, &[], &[(10, 1)]))),
            &BTreeSet::from([stored.to_owned()]),
            9,
        );
        (next.chunks().count(), next.complete_at_ms())
    };
    assert_eq!(
        [inherit(1, "10"), inherit(1, "other"), inherit(2, "10")],
        [(1, 0), (0, 0), (0, 5)]
    );
}

#[test]
fn only_old_unused_chunks_of_the_same_cluster_are_deleted() {
    let name = |instance, sequence| BackupName {
        instance: InstanceId(Uuid(instance)),
        sequence,
        id: Uuid(u128::MAX),
    };
    assert_eq!(BackupName::parse(&name(1, 7).key()), Some(name(1, 7)));
    let keys =
        [name(1, 1), name(1, 2), name(1, 3), name(2, 1)].map(|name| name.chunk_key(Uuid(5), 0, 10));
    let used = BTreeSet::from([keys[0].clone()]);
    assert_eq!(
        unused_chunks(&keys.clone().into(), 0, name(1, 3), &used),
        [keys[1].clone()]
    );
    assert!(unused_chunks(&keys.into(), 2, name(1, 3), &used).is_empty());
}

#[test]
fn owner_deletes_only_while_former_owners_are_stopped_and_name_it() {
    let [old, new, rival] = [1, 2, 3].map(|id| InstanceId(Uuid(id)));
    let heartbeat = |time_ms| Some(Heartbeat::new(time_ms, 0));
    let ours = Ownership {
        owner: new,
        former: BTreeMap::from([(old, heartbeat(5))]),
    };
    assert_eq!(
        ours.status(old, Some(&ours), heartbeat(5), 6),
        OwnershipStatus::Exclusive
    );
    assert_eq!(
        ours.status(old, Some(&ours), heartbeat(7), 8),
        OwnershipStatus::FormerOwnerRunning
    );
    assert_eq!(
        ours.status(old, Some(&ours), heartbeat(7), 700_000),
        OwnershipStatus::Exclusive
    );
    assert_eq!(ours.status(old, None, None, 6), OwnershipStatus::Exclusive);
    let theirs = Ownership {
        owner: rival,
        ..ours.clone()
    };
    assert_eq!(
        ours.status(old, Some(&theirs), heartbeat(5), 6),
        OwnershipStatus::Superseded
    );
}
