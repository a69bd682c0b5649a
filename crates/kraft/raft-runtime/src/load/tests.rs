use super::{
    align_log_with_snapshot, epoch_before_log_start, log_epochs, remove_recovery_point,
    skip_records_without_epochs,
};
use crate::METADATA_TOPIC;
use crate::settings::raft_timeouts;
use config::{NodeConfig, Properties};
use partition_log::{
    Disk, FaultyMemDisk, Log, LogConfig, LogOptions, OffsetCheckpoint, checkpoint_name,
};
use raft::{EpochEnd, SnapshotId};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use types::{LeaderEpoch, Offset, Timestamp, TopicPartition};

const DIR: &str = "/d/__cluster_metadata-0";

/// Creates a metadata log that starts at `start`, with one record for each of `epochs`.
fn log_with_epochs(disk: &FaultyMemDisk, start: i64, epochs: &[i32]) -> Log {
    disk.create_dir(Path::new("/d")).unwrap();
    let [recovery_point, log_start, first_dirty_offset] =
        [Offset::ZERO, Offset(start), Offset::ZERO];
    let (partition_dir, config) = (Path::new(DIR).into(), Arc::new(LogConfig::default()));
    let options = LogOptions {
        partition_dir,
        config,
        recovery_point,
        synced_offset: Offset::ZERO,
        log_start,
        first_dirty_offset,
        had_clean_shutdown: false,
    };
    let mut log = Log::create(Arc::new(disk.clone()), options).unwrap();
    for (at, epoch) in (start..).zip(epochs) {
        let (base_offset, leader_epoch) = (Offset(at), LeaderEpoch(*epoch));
        let mut batch = BatchBuilder::new(BatchOptions {
            base_offset,
            leader_epoch,
            ..BatchOptions::default()
        });
        batch.append(&NewRecord::default());
        log.append_as_follower(Timestamp(0), &batch.build())
            .unwrap();
    }
    log
}

/// Regression test for a bug found by the simulator. A follower lost power after it had written a snapshot fetched
/// from its leader. After the restart, it treated the uncommitted records of its old log as a continuation of the
/// snapshot, and halted when the leader told it to truncate them.
#[test]
fn log_missing_last_snapshot_record_is_fully_truncated() {
    let snapshot = SnapshotId {
        end_offset: Offset(3),
        epoch: LeaderEpoch(4),
    };
    let cases: [(&[i32], _); 6] = [
        (&[2, 2], (3, 3)),
        (&[2, 2, 2], (3, 3)),
        (&[2, 2, 2, 3, 3], (3, 3)),
        (&[2, 4, 4], (0, 3)),
        (&[2, 4, 4, 4], (0, 4)),
        (&[2, 4, 4, 6, 6], (0, 5)),
    ];
    for (epochs, expected) in cases {
        let disk = FaultyMemDisk::new(1);
        let mut log = log_with_epochs(&disk, 0, epochs);
        align_log_with_snapshot(&mut log, Some(snapshot), &disk, Path::new("/d")).unwrap();
        assert_eq!((log.log_start().0, log.log_end().0), expected, "{epochs:?}");
    }
}

/// Regression test for a bug found by the simulator. A leader assumed that the record before its log start offset
/// had the epoch of its latest snapshot. As a result, it lost the start offsets of all epochs up to that one, and
/// told a follower to truncate committed records.
#[test]
fn log_start_epoch_is_not_taken_from_a_later_snapshot() {
    let (disk, dir) = (FaultyMemDisk::new(1), Path::new(DIR));
    let log = log_with_epochs(&disk, 76, &[4, 6, 9, 12, 14]);
    let newest = SnapshotId {
        end_offset: Offset(80),
        epoch: LeaderEpoch(12),
    };
    disk.replace_atomically(&dir.join(newest.file_name()), b"")
        .unwrap();
    let floor = epoch_before_log_start(&disk, dir, &log, Some(newest)).unwrap();
    assert_eq!(
        floor,
        EpochEnd {
            epoch: LeaderEpoch(4),
            end: Offset(76)
        }
    );
    let epochs = log_epochs(&log, floor);
    assert_eq!(
        epochs.epoch_end(LeaderEpoch(6)),
        EpochEnd {
            epoch: LeaderEpoch(6),
            end: Offset(78)
        }
    );
    assert_eq!(
        epochs.epoch_end(LeaderEpoch(12)),
        EpochEnd {
            epoch: LeaderEpoch(12),
            end: Offset(80)
        }
    );
}

/// Regression test: after Kafka's retention, the records before the first epoch entry were given a wrong epoch.
#[test]
fn log_starts_at_the_snapshot_to_which_kafka_trimmed_the_epochs() {
    let disk = FaultyMemDisk::new(1);
    let dir = Path::new(DIR);
    let snapshot = SnapshotId {
        end_offset: Offset(3),
        epoch: LeaderEpoch(4),
    };

    // A batch without an epoch gets no entry, so the first entry starts at the snapshot, as it does after the trim.
    let mut log = log_with_epochs(&disk, 0, &[-1, -1, -1, 4, 6]);
    disk.replace_atomically(&dir.join(snapshot.file_name()), b"")
        .unwrap();

    skip_records_without_epochs(&mut log, &disk, dir).unwrap();

    let floor = epoch_before_log_start(&disk, dir, &log, Some(snapshot)).unwrap();
    assert_eq!(floor, EpochEnd::from(snapshot));
}

#[test]
fn removing_metadata_log_recovery_point_keeps_other_checkpoint_entries() {
    let disk = FaultyMemDisk::new(1);
    let path = Path::new("/").join(checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE);
    remove_recovery_point(&disk, Path::new("/")).unwrap();
    let (metadata, other) = (
        TopicPartition::new(METADATA_TOPIC, 0),
        TopicPartition::new("t", 0),
    );
    let points = OffsetCheckpoint([(metadata, Offset(7)), (other.clone(), Offset(3))].into());
    points.store(&disk, &path).unwrap();
    remove_recovery_point(&disk, Path::new("/")).unwrap();
    let left = OffsetCheckpoint::load(&disk, &path).unwrap();
    assert_eq!(left, OffsetCheckpoint([(other, Offset(3))].into()));
}

#[test]
fn quorum_timeouts_come_from_configs() {
    let lines = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\n\
                 controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers=localhost:9093\nlog.dirs=/d\n";
    let read = |more: &str| {
        raft_timeouts(
            &NodeConfig::from_properties(&Properties::parse(&format!("{lines}{more}")))
                .unwrap()
                .config,
        )
    };
    let (fetch_request_timeout, retry_backoff) =
        (Duration::from_secs(2), Duration::from_millis(20));
    assert_eq!(
        read(""),
        raft::QuorumTimeouts {
            fetch_request_timeout,
            retry_backoff,
            ..Default::default()
        }
    );
    let set =
        read("controller.quorum.election.timeout.ms=1500\ncontroller.quorum.fetch.timeout.ms=7000");
    assert_eq!(set.election_timeout, Duration::from_millis(1_500));
    let backoff = |ms: u64| {
        read(&format!("controller.quorum.election.backoff.max.ms={ms}")).election_backoff_max
    };
    assert_eq!(
        (backoff(30), backoff(0)),
        (Duration::from_millis(30), Duration::from_millis(1))
    );
    assert_eq!(set.fetch_timeout, Duration::from_millis(7_000));
    assert_eq!(set.fetch_wait, Duration::from_millis(500));
    assert_eq!(
        read("controller.quorum.fetch.timeout.ms=400").fetch_wait,
        Duration::from_millis(100)
    );
}
