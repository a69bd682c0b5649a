//! Tests for `ShardRuntime`: requests during loading, log read and write failures, and metrics.

use super::ShardRuntime;
use crate::coordinators::state_machine::ReplyReceiver;
use crate::coordinators::{CoordinatorWaker, PostCommitQueue};
use coordinator_core::{CurrentTime, Effects};
use group_coordinator::{GroupShardState, Reply, RequestContext, Settings};
use log_dirs::Committer;
use metadata::MetadataImage;
use partition::partition::testing::{drain_commits, new_leader_partition, replace_log};
use partition::partition::{HighWatermarkListener, Partition};
use partition_log::{Disk, FaultyMemDisk};
use protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use protocol::replica_status::ReplicaCondition;
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::path::Path;
use std::sync::{Arc, Weak};
use telemetry::Metrics;
use test_util::ManualClock;
use types::{ApiError, Clock, ErrorCode, LeaderEpoch, MonotonicTime, SeededRng, Timestamp};

const NOW: CurrentTime = CurrentTime {
    monotonic: MonotonicTime(0),
    wall: Timestamp(1_000),
    correction: coordinator_core::ClockCorrection::NONE,
};

fn new_groups_state_machine(image: &MetadataImage) -> GroupShardState {
    GroupShardState::new(
        Arc::new(Settings::default()),
        image.clone(),
        SeededRng::new(1),
    )
}

/// A group coordinator shard whose partition is on an in-memory disk.
struct ShardFixture {
    disk: FaultyMemDisk,
    committer: Arc<Committer>,
    partition: Arc<Partition>,
    host: Arc<ShardRuntime<GroupShardState>>,
    metrics: Arc<Metrics>,
}

impl ShardFixture {
    fn new() -> Self {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
        let committer = Arc::new(Committer::new(Arc::clone(&clock)));
        let partition = new_leader_partition(&disk, &committer, 0);
        let metrics = Arc::new(Metrics::default());
        let outbox = Arc::new(PostCommitQueue::new(Arc::new(CoordinatorWaker::default())));
        let image = MetadataImage::default();
        let host = ShardRuntime::new(
            Arc::clone(&partition),
            LeaderEpoch(0),
            cluster_clock(clock),
            Arc::clone(&metrics),
            outbox,
            image,
        );
        partition.set_listener(Arc::downgrade(&host) as Weak<dyn HighWatermarkListener>);
        Self {
            disk,
            committer,
            partition,
            host,
            metrics,
        }
    }

    fn load(&self) {
        self.host.load(new_groups_state_machine, NOW);
    }

    /// Commits one offset for a group without members.
    fn commit_offset(&self) -> Result<ReplyReceiver<GroupShardState>, ApiError> {
        self.commit_offsets(1)
    }

    /// Commits an offset for each of `count` partitions.
    fn commit_offsets(&self, count: i32) -> Result<ReplyReceiver<GroupShardState>, ApiError> {
        let request = OffsetCommitRequest {
            group_id: "g".into(),
            generation_id_or_member_epoch: -1,
            retention_time_ms: -1,
            topics: vec![OffsetCommitRequestTopic {
                name: "t".into(),
                partitions: (0..count)
                    .map(|partition_index| OffsetCommitRequestPartition {
                        partition_index,
                        committed_offset: 5,
                        ..Default::default()
                    })
                    .collect(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let commit = |groups: &mut GroupShardState,
                      now,
                      request_id,
                      effects: &mut Effects<GroupShardState>,
                      ()| {
            let cx = RequestContext {
                now,
                request_id,
                version: 9,
                client_id: "",
                client_host: "",
            };
            groups.commit_offsets(cx, &request, effects);
        };
        self.host.submit(NOW, |_| Ok(()), commit, None)
    }

    /// Returns the total size of the log's batches in bytes, and asserts that it exceeds 1 MiB.
    fn partition_bytes(&self) -> usize {
        let all = self
            .partition
            .read_internal(types::Offset::ZERO, usize::MAX >> 1)
            .unwrap();
        assert!(all.len() > 1 << 20, "{}", all.len());
        all.len()
    }

    /// Returns a new shard loaded from the same log.
    fn reload_shard(&self) -> Arc<ShardRuntime<GroupShardState>> {
        let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
        let outbox = Arc::new(PostCommitQueue::new(Arc::new(CoordinatorWaker::default())));
        let (partition, metrics) = (Arc::clone(&self.partition), Arc::clone(&self.metrics));
        let host = ShardRuntime::new(
            partition,
            LeaderEpoch(1),
            cluster_clock(clock),
            metrics,
            outbox,
            MetadataImage::default(),
        );
        host.load(new_groups_state_machine, NOW);
        host
    }

    fn commit_error_code(&self) -> ErrorCode {
        self.commit_offset()
            .map_or_else(|error| error.code, |_| ErrorCode::None)
    }

    fn flush(&self) {
        drain_commits(
            &self.disk,
            &self.committer,
            std::slice::from_ref(&self.partition),
        );
    }
}

#[test]
fn requests_fail_with_load_in_progress_until_shard_is_loaded() {
    let rig = ShardFixture::new();
    assert_eq!(
        rig.commit_error_code(),
        ErrorCode::CoordinatorLoadInProgress
    );
    assert!(rig.host.take_due_load());
    assert!(
        !rig.host.take_due_load(),
        "the shard should be loaded only once"
    );
    assert_eq!(
        rig.host.next_deadline(),
        None,
        "the coordinator thread should sleep during the load"
    );
    assert_eq!(
        rig.host
            .collect_metrics(|_| panic!("the state machine should not exist yet")),
        ("loading", 0)
    );
    rig.load();
    assert!(!rig.host.take_due_load());
    assert_eq!(rig.commit_error_code(), ErrorCode::None);
    assert_eq!(rig.metrics.groups.coordinator.load_seconds.count(), 1);
}

#[test]
fn panic_in_a_request_fails_the_waiting_requests_and_reloads_the_shard() {
    let rig = ShardFixture::new();
    rig.load();
    let mut waiting = rig.commit_offset().unwrap();

    let buggy_request = || {
        rig.host
            .run_operation(NOW, |_, _, _| panic!("simulated bug"))
    };
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(buggy_request)).unwrap_err();

    let reply = waiting.try_recv().unwrap();
    assert!(reply.is_err_and(|error| error.code == ErrorCode::CoordinatorNotAvailable));
    assert_eq!(
        rig.commit_error_code(),
        ErrorCode::CoordinatorLoadInProgress
    );
    assert!(rig.host.next_deadline().is_some() && !rig.host.take_due_load());

    rig.load();
    assert_eq!(rig.commit_error_code(), ErrorCode::None);
}

#[test]
fn shard_whose_log_is_suspended_loads_again_later() {
    let rig = ShardFixture::new();
    rig.load();
    drop(rig.commit_offset().unwrap());
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        rig.partition.inject_panic()
    }))
    .unwrap_err();

    let again = rig.reload_shard();
    assert_eq!(again.collect_metrics(|_| ()), ("loading", 0));
    assert!(again.next_deadline().is_some());
}

#[test]
fn unreadable_log_closes_shard_without_reload() {
    let rig = ShardFixture::new();
    let mut builder = BatchBuilder::new(BatchOptions::default());
    // An offset commit record with a truncated value.
    let key = [0, 1, 0, 1, b'g', 0, 1, b't', 0, 0, 0, 0];
    builder.append(&NewRecord {
        key: Some(&key),
        value: Some(&[0, 3, 0]),
        ..NewRecord::default()
    });
    rig.partition
        .append_internal(&builder.build(), Timestamp(0))
        .unwrap();
    rig.flush();
    rig.load();
    assert!(
        !rig.host.take_due_load(),
        "a failed load should not be retried forever"
    );
    assert_eq!(
        rig.host.problem().unwrap().1,
        ReplicaCondition::CoordinatorFailed
    );
    assert_eq!(rig.commit_error_code(), ErrorCode::NotCoordinator);
    assert_eq!(
        rig.host
            .collect_metrics(|_| panic!("the state machine should have been dropped")),
        ("closed", 0)
    );
}

#[test]
fn shard_with_corrupt_batch_stays_loading_until_the_batch_is_repaired() {
    let rig = ShardFixture::new();
    rig.load();
    drop(rig.commit_offset().unwrap());
    rig.flush();
    let path = Path::new("/d/t-0/00000000000000000000.log");
    let (intact, file) = (
        rig.disk.read(path).unwrap().unwrap(),
        rig.disk.open(path, partition_log::OpenMode::Existing),
    );
    let file = file.unwrap();
    file.write_all_at(&[b"rot"], 62).unwrap();
    let again = rig.reload_shard();
    assert_eq!(again.collect_metrics(|_| ()), ("loading", 0));
    assert!(again.next_deadline().is_some() && !again.take_due_load());
    file.write_all_at(&[&intact], 0).unwrap();
    again.load(new_groups_state_machine, NOW);
    assert_eq!(again.collect_metrics(|_| ()), ("active", 0));
}

/// All records of one operation form a single batch. In this test, that batch is larger than the amount that the loader
/// reads from the log at a time.
#[test]
fn shard_loads_batch_larger_than_one_log_read() {
    let rig = ShardFixture::new();
    rig.load();
    let mut reply = rig.commit_offsets(40_000).unwrap();
    rig.flush();
    assert!(matches!(reply.try_recv(), Ok(Ok(Reply::OffsetCommit(_)))));
    assert_eq!(
        rig.partition
            .read_internal(types::Offset::ZERO, 1)
            .unwrap()
            .len(),
        rig.partition_bytes(),
        "the records should form one batch"
    );
    let again = rig.reload_shard();
    let mut offsets = 0;
    again.collect_metrics(|groups| {
        offsets = groups
            .offsets()
            .for_group("g")
            .map_or(0, |topics| topics["t"].len())
    });
    assert_eq!(offsets, 40_000);
}

#[test]
fn offset_commit_reply_waits_until_high_watermark_passes_its_record() {
    let rig = ShardFixture::new();
    rig.load();
    let mut reply = rig.commit_offset().unwrap();
    assert!(
        reply.try_recv().is_err(),
        "the reply should wait until its record is on disk"
    );
    assert_eq!(rig.host.collect_metrics(|_| ()), ("active", 1));
    let (groups, coordinator) = (&rig.metrics.groups, &rig.metrics.groups.coordinator);
    assert_eq!(
        (
            coordinator.append_seconds.count(),
            coordinator.commit_seconds.count()
        ),
        (1, 0)
    );
    rig.flush();
    assert!(matches!(reply.try_recv(), Ok(Ok(Reply::OffsetCommit(_)))));
    assert_eq!(coordinator.commit_seconds.count(), 1);
    let mut seen = 0;
    assert_eq!(
        rig.host
            .collect_metrics(|machine| seen = machine.group_ids().count()),
        ("active", 0)
    );
    assert_eq!((seen, groups.offset_commits.get()), (1, 1));
    assert_eq!(rig.host.collect_metrics(|_| ()), ("active", 0));
    assert_eq!(
        groups.offset_commits.get(),
        1,
        "the commit should be counted once"
    );
}

/// The commit runs on the thread that holds the shard's lock, so it would deadlock if it waited for that lock.
#[test]
fn commit_does_not_wait_for_a_busy_shard() {
    let rig = ShardFixture::new();
    rig.load();
    let mut reply = rig.commit_offset().unwrap();
    rig.host.with_state_machine(|_| {
        rig.flush();
        assert_eq!(rig.partition.high_watermark(), types::Offset(1));
        assert!(reply.try_recv().is_err());
    });
    assert!(
        matches!(reply.try_recv(), Ok(Ok(Reply::OffsetCommit(_)))),
        "unlocking should release the reply"
    );
}

#[test]
fn closing_shard_flushes_metrics_and_fails_pending_requests() {
    let rig = ShardFixture::new();
    rig.load();
    let mut waits = rig.commit_offset().unwrap();
    rig.disk.fail_after_operations(Some(0));
    rig.flush();
    assert_eq!(
        waits.try_recv().unwrap().unwrap_err().code,
        ErrorCode::NotCoordinator
    );
    assert_eq!(
        rig.host
            .collect_metrics(|_| panic!("the state machine should have been dropped")),
        ("closed", 0)
    );
    assert_eq!(rig.metrics.groups.offset_commits.get(), 1);
}

fn cluster_clock(own: Arc<dyn Clock>) -> Arc<node_context::ClusterClock> {
    let control = types::NegativeControl::default();
    Arc::new(node_context::ClusterClock::new(own, None, control))
}

/// A clock that simulates a concurrent leader change. The shard runtime reads its clock right after an append, and this
/// clock replaces the partition's log at that moment.
struct LogReplacingClock(Arc<Partition>);

impl std::fmt::Debug for LogReplacingClock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Overtaking")
    }
}

impl Clock for LogReplacingClock {
    fn wall_time(&self) -> Timestamp {
        NOW.wall
    }
    fn monotonic(&self) -> MonotonicTime {
        if self.0.is_leader() && !self.0.is_empty() {
            replace_log(&self.0);
        }
        NOW.monotonic
    }
}

#[test]
fn offset_commit_is_not_acknowledged_after_leader_change_truncates_its_record() {
    let mut rig = ShardFixture::new();
    let (clock, outbox) = (
        LogReplacingClock(Arc::clone(&rig.partition)),
        PostCommitQueue::new(Arc::default()),
    );
    let (partition, image) = (Arc::clone(&rig.partition), MetadataImage::default());
    rig.host = ShardRuntime::new(
        partition,
        LeaderEpoch(0),
        cluster_clock(Arc::new(clock)),
        Arc::default(),
        Arc::new(outbox),
        image,
    );
    rig.load();
    let mut reply = rig.commit_offset().unwrap();
    assert_eq!(rig.partition.high_watermark(), types::Offset(1));
    assert!(
        reply.try_recv().is_err(),
        "a truncated record should not be acknowledged"
    );
}
