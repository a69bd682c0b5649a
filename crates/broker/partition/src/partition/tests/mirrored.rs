//! Tests of a mirrored leader, whose own leader epoch has no records.

use crate::partition::testing::{
    drain_commits, elect_leader, new_leader_with_configs, sample_batch,
};
use crate::partition::{Isolation, Partition};
use config::TopicConfig;
use log_dirs::Committer;
use partition_log::{Disk, FaultyMemDisk, ProducerStates};
use remote_log::{RemoteLog, RemoteLogMetadataEvent, RemoteSegment, SegmentState};
use std::path::Path;
use std::sync::Arc;
use test_util::ManualClock;
use types::{ErrorCode, LeaderEpoch, MonotonicTime, NodeId, Offset, Timestamp, Uuid};

const LOCAL_EPOCH: LeaderEpoch = LeaderEpoch(2 * LeaderEpoch::CLUSTER_GAP);

/// Returns a tiered partition that a failback has taken over. Its segments have offsets 0 to 1 and 2 to 5, in epoch 0.
fn mirrored_leader() -> Arc<Partition> {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d"))
        .expect("the directory should be created");
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let configs = [
        ("remote.storage.enable", "true"),
        ("local.retention.bytes", "1"),
    ];
    let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let partition = new_leader_with_configs(&disk, &committer, 0, &configs.into());

    for offset in 0..6 {
        if offset == 2 {
            partition
                .roll_below(Offset(2))
                .expect("the segment should roll");
        }
        partition
            .append_internal(&sample_batch(), Timestamp(0))
            .expect("the batch should be appended");
    }
    drain_commits(&disk, &committer, std::slice::from_ref(&partition));

    let (topic, log) = partition.configs();
    let mirrored = TopicConfig {
        mirror: Some("m".to_owned()),
        ..TopicConfig::clone(&topic)
    };
    partition.reconfigure(Arc::new(mirrored), Arc::new(log));
    elect_leader(&partition, 1, LOCAL_EPOCH.0, (1, 1));
    partition
}

/// Returns a remote segment from offset 0 to just before `end`.
fn uploaded_until(end: i64) -> RemoteSegment {
    RemoteSegment {
        id: Uuid(7),
        first_offset: Offset::ZERO,
        last_offset: Offset(end - 1),
        broker: NodeId(2),
        max_timestamp: Timestamp(0),
        updated_at: Timestamp(0),
        epochs: vec![(LeaderEpoch(0), Offset::ZERO)],
        bytes: 100,
        custom_metadata: None,
        state: SegmentState::CopyFinished,
        has_aborted: false,
    }
}

#[test]
fn local_epochs_end_at_the_log_end_but_those_of_the_source_can_diverge() {
    let partition = mirrored_leader();
    let end_of = |epoch| partition.epoch_end(LOCAL_EPOCH, epoch).unwrap();

    let previous = LeaderEpoch(LOCAL_EPOCH.0 - 1);
    assert_eq!(end_of(LOCAL_EPOCH), Some((LOCAL_EPOCH, Offset(6))));
    assert_eq!(end_of(previous), Some((previous, Offset(6))));
    assert_eq!(end_of(LeaderEpoch(3)), Some((LeaderEpoch(0), Offset(6))));
}

#[test]
fn latest_offset_has_the_epoch_of_the_records() {
    let latest = mirrored_leader()
        .latest_offset(LOCAL_EPOCH, Isolation::LogEnd)
        .unwrap();

    assert_eq!((latest.offset, latest.epoch), (6, Some(LeaderEpoch(0))));
}

#[test]
fn remote_segment_with_truncated_records_does_not_count_as_an_upload() {
    let (local, _) = mirrored_leader().tiering_snapshot().unwrap().unwrap();

    assert!(local.epoch_history.matches_segment(&uploaded_until(6)));
    assert!(!local.epoch_history.matches_segment(&uploaded_until(7)));
}

#[test]
fn log_cannot_be_truncated_inside_a_remote_segment_that_has_its_earlier_records() {
    let partition = mirrored_leader();
    let mut remote = RemoteLog::default();
    remote.apply(RemoteLogMetadataEvent::SegmentAdded(uploaded_until(4)));
    let limit = || {
        partition
            .mirrored_log(LOCAL_EPOCH)
            .unwrap()
            .truncation_limit
    };

    assert_eq!(
        partition.on_remote_log_update(&remote, Offset::ZERO, true),
        None
    );
    assert_eq!(limit(), Some(Offset::ZERO));

    let deletion = partition.run_maintenance(MonotonicTime(0), Timestamp(0));
    assert!(deletion.is_some());
    assert_eq!(limit(), Some(Offset(4)));
}

/// Regression test for a bug found by the simulator: the whole log directory went offline.
#[test]
fn deleted_partition_does_not_resume_from_tiered_storage() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let configs = [("remote.storage.enable".to_owned(), "true".to_owned())];
    let partition = new_leader_with_configs(&disk, &committer, 0, &configs.into());
    partition.block_until_remote_known();

    let _files = partition.mark_deleted();
    disk.rename(Path::new("/d/t-0"), Path::new("/d/t-0.x-delete"))
        .unwrap();

    let epochs = b"0\n1\n0 0\n";
    let producers = ProducerStates::default().to_snapshot();
    let result =
        partition.restore_from_remote(Offset(5), Offset::ZERO, epochs, &producers, Timestamp(0));
    assert_eq!(result.unwrap_err().code, ErrorCode::UnknownTopicOrPartition);
}
