//! Tests that compaction and retention remove nothing that another replica, or the next leader, still needs.

use super::run_group_commit;
use crate::partition::testing::{elect_leader, new_leader_partition};
use crate::partition::{CommitGroup, FollowerFetch, Isolation, Partition, ReadRequest, log_config};
use config::TopicConfig;
use coordinator_core::{TransactionEnd, TransactionOutcome};
use log_dirs::Committer;
use partition_log::{
    CleaningPlan, CompactionRun, CompactionThrottle, Disk, FaultyMemDisk, KeyMapConfig,
    OffsetCheckpoint,
};
use record::{BatchBuilder, BatchOptions, Batches, NewRecord};
use replication::{FollowerIdentity, LeaderCompactionState};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use test_util::ManualClock;
use types::{
    BrokerEpoch, LeaderEpoch, MonotonicTime, NodeId, Offset, ProducerEpoch, ProducerId, Timestamp,
};

const DAY_MS: i64 = 86_400_000;
/// The offset of the tombstone that [`Fixture::with_deletions`] writes.
const TOMBSTONE: i64 = 2;
/// The offset of the abort marker that [`Fixture::with_deletions`] writes.
const MARKER: i64 = 3;

pub(super) struct NoThrottle;

impl CompactionThrottle for NoThrottle {
    fn before_disk_io(&self) {}
    fn maybe_throttle(&self, _bytes: u64) {}
}

/// A replica on node 1, and that node's wall clock.
struct Fixture {
    disk: FaultyMemDisk,
    committer: Arc<Committer>,
    partition: Arc<Partition>,
    wall: Timestamp,
}

impl Fixture {
    fn new(configs: &[(&str, &str)]) -> Fixture {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
        let partition = new_leader_partition(&disk, &committer, 0);
        let overrides = configs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let topic = Arc::new(TopicConfig::resolve(&|_| None, &overrides).unwrap());
        partition.reconfigure(Arc::clone(&topic), log_config(&topic, 0).into());
        Fixture {
            disk,
            committer,
            partition,
            wall: Timestamp(0),
        }
    }

    /// Creates the only replica of a compacted partition. Its log has a record and an open transaction, followed by the
    /// record's tombstone and the transaction's abort marker.
    fn with_deletions() -> Fixture {
        let fixture = Fixture::new(&[("cleanup.policy", "compact")]);
        fixture.append(BatchOptions::default(), b"deleted", Some(b"v"));
        let transaction @ (producer_id, producer_epoch) = (ProducerId(7), ProducerEpoch(0));
        let options = BatchOptions {
            producer_id,
            producer_epoch,
            base_sequence: 0,
            transactional: true,
            ..Default::default()
        };
        fixture.append(options, b"aborted", Some(b"v"));
        fixture.append(BatchOptions::default(), b"deleted", None);
        let end = TransactionEnd {
            transaction,
            outcome: TransactionOutcome::Abort,
            coordinator_epoch: 0,
        };
        fixture
            .partition
            .append_marker(end, false, Timestamp(0))
            .unwrap();
        fixture.append(BatchOptions::default(), b"filler", Some(b"v"));
        fixture
            .partition
            .lock()
            .log
            .expire_producers(MonotonicTime(0));
        fixture
    }

    /// Appends a record, makes it durable and closes its segment.
    fn append(&self, options: BatchOptions, key: &[u8], value: Option<&[u8]>) {
        let mut builder = BatchBuilder::new(options);
        builder.append(&NewRecord {
            timestamp: Timestamp(1),
            key: Some(key),
            value,
            headers: &[],
        });
        if self.partition.is_leader() {
            self.partition
                .append_internal(&builder.build(), Timestamp(0))
                .unwrap();
        } else {
            let (epoch, end) = (
                self.partition.leader_and_epoch().1,
                self.partition.log_end().plus(1),
            );
            self.partition
                .append_as_follower(epoch, &builder.build(), end, Offset::ZERO, Timestamp(0))
                .unwrap();
            self.partition
                .watch_for_sync(end, &Arc::default(), &mut CommitGroup::default());
        }
        run_group_commit(&self.disk, &self.committer);
        self.partition.lock().log.roll().unwrap();
    }

    /// Appends a new value for the key `filler`.
    fn append_filler(&self) {
        let (base_offset, leader_epoch) = (
            self.partition.log_end(),
            self.partition.leader_and_epoch().1,
        );
        self.append(
            BatchOptions {
                base_offset,
                leader_epoch,
                ..Default::default()
            },
            b"filler",
            Some(b"v"),
        );
    }

    /// Lets two days pass, which is more than `delete.retention.ms`, and plans a compaction.
    fn plan(&mut self) -> CleaningPlan {
        self.wall = self.wall.plus_millis(2 * DAY_MS);
        self.append_filler();
        self.partition
            .plan_cleaning(types::ClusterTime::agreed(self.wall))
            .unwrap()
            .unwrap()
    }

    /// Executes a plan. Returns the number of blocked batches, or `None` if the partition rejected a new segment.
    fn execute(&self, plan: &CleaningPlan) -> Option<u64> {
        let limits = KeyMapConfig {
            map_bytes_max: 1 << 16,
            hash_seed: (1, 2),
        };
        let mut run = CompactionRun::start(
            Arc::new(self.disk.clone()),
            plan.clone(),
            limits,
            &NoThrottle,
        )
        .unwrap();
        // With so little disk space, each segment is measured first. That dry run must not count any blocked batches.
        while run.next_segment_bytes(16_000).unwrap().is_some() {
            let segment = run.next_segment().unwrap().unwrap();
            self.partition
                .swap_cleaned_segment(plan, segment)
                .unwrap()?
                .remove(&self.disk)
                .unwrap();
        }
        self.partition
            .set_cleaner_offset(plan, run.cleaned_end_offset());
        Some(run.stats().blocked_batches)
    }

    /// Compacts the log often enough for tombstones and markers to expire. Returns the last number of blocked batches.
    fn compact(&mut self) -> u64 {
        let mut blocked = 0;
        for _ in 0..3 {
            let plan = self.plan();
            blocked = self.execute(&plan).unwrap();
        }
        blocked
    }

    /// Returns the offsets of all batches but the last.
    fn old_offsets(&self) -> Vec<i64> {
        let (mut offsets, mut at) = (Vec::new(), Offset::ZERO);
        while at < self.partition.log_end() {
            for batch in Batches::new(&self.partition.read_internal(at, 1 << 20).unwrap())
                .map(Result::unwrap)
            {
                offsets.push(batch.header.base_offset.0);
                at = batch.header.next_offset();
            }
        }
        offsets.pop();
        offsets
    }

    /// Fetches from `offset` as node 2. Returns the reported tombstone removal offset.
    fn fetch_as_follower(&self, offset: i64) -> Option<Offset> {
        let identity = FollowerIdentity {
            node: NodeId(2),
            broker_epoch: BrokerEpoch(1),
        };
        let request = ReadRequest {
            offset: Offset(offset),
            bytes_max: 1 << 20,
            min_one_batch: true,
            isolation: Isolation::LogEnd,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            follower: Some(FollowerFetch {
                identity,
                time: MonotonicTime(0),
                log_start: Offset::ZERO,
            }),
            leader_only: true,
        };
        self.partition
            .read(&request)
            .unwrap()
            .tombstone_removal_offset
    }

    /// Applies a leader's report. Returns whether this follower may keep its log.
    fn receive_report(&self, removal_offset: i64, wall_time: Timestamp) -> bool {
        let report = LeaderCompactionState {
            removal_offset: Offset(removal_offset),
            wall_time,
        };
        assert_eq!(
            LeaderCompactionState::from_bytes(&report.to_bytes()),
            Some(report)
        );
        let epoch = self.partition.leader_and_epoch().1;
        self.partition
            .on_leader_compaction_state(epoch, Some(report), Offset(1_000))
            .unwrap()
    }
}

#[test]
fn leader_retains_tombstones_and_markers_until_every_replica_has_fetched_them() {
    let mut leader = Fixture::with_deletions();
    elect_leader(&leader.partition, 1, 1, (2, 1));
    leader.fetch_as_follower(TOMBSTONE);
    assert_eq!(leader.compact(), 2);
    assert_eq!(
        leader.old_offsets(),
        [TOMBSTONE, MARKER],
        "superseded and aborted records should still be removed"
    );
    assert_eq!(
        leader.partition.follower_blocking_tombstone_removal(),
        Some((NodeId(2), Offset(TOMBSTONE)))
    );
    assert_eq!(leader.fetch_as_follower(MARKER), Some(Offset::ZERO));
    assert_eq!((leader.compact(), leader.old_offsets()), (1, vec![MARKER]));
    assert_eq!(
        leader.fetch_as_follower(MARKER + 1),
        Some(Offset(TOMBSTONE + 1))
    );
    // Fetch offsets from an earlier epoch do not count.
    elect_leader(&leader.partition, 1, 2, (2, 1));
    assert_eq!((leader.compact(), leader.old_offsets()), (1, vec![MARKER]));
    // A reassignment removes the absent replica.
    elect_leader(&leader.partition, 1, 3, (1, 1));
    assert_eq!((leader.compact(), leader.old_offsets()), (0, vec![]));
    assert_eq!(leader.partition.follower_blocking_tombstone_removal(), None);
}

#[test]
fn replica_added_during_compaction_gets_the_tombstones() {
    let mut leader = Fixture::with_deletions();
    let first = leader.plan();
    leader.execute(&first).unwrap();
    let second = leader.plan();
    elect_leader(&leader.partition, 1, 0, (2, 1));
    assert_eq!(leader.execute(&second), None);
    assert!(leader.old_offsets().starts_with(&[TOMBSTONE, MARKER]));
}

#[test]
fn tombstones_are_retained_for_a_future_log() {
    let mut leader = Fixture::with_deletions();
    let chunk = leader.partition.read_for_future_log(None, 1).unwrap();
    assert_eq!(
        chunk.end_offset,
        Offset(1),
        "the future log should have the record but not its tombstone"
    );
    leader.compact();
    assert_eq!(leader.old_offsets(), [TOMBSTONE, MARKER]);
    leader.partition.forget_future_log();
    leader.compact();
    assert_eq!(leader.old_offsets(), [0; 0]);
    let start = leader.partition.restart_future_log();
    assert!(
        leader.partition.read_for_future_log(Some(start), 1).is_ok(),
        "a restarted move should make progress"
    );
}

#[test]
fn follower_removes_only_the_tombstones_that_its_leader_has_removed() {
    let mut follower = Fixture::with_deletions();
    elect_leader(&follower.partition, 2, 1, (2, 2));
    follower.compact();
    assert_eq!(
        follower.old_offsets(),
        [TOMBSTONE, MARKER],
        "the leader has not reported anything yet"
    );
    assert!(follower.receive_report(TOMBSTONE + 1, Timestamp(0)));
    follower.compact();
    assert_eq!(
        follower.old_offsets(),
        [TOMBSTONE, MARKER],
        "the tombstone has not expired by the leader's clock"
    );
    assert!(follower.receive_report(TOMBSTONE + 1, follower.wall));
    follower.compact();
    assert_eq!(follower.old_offsets(), [MARKER]);
}

#[test]
fn follower_of_a_kafka_leader_removes_tombstones_only_while_all_replicas_are_in_sync() {
    let mut follower = Fixture::with_deletions();
    for (isr, expected) in [(2, vec![TOMBSTONE, MARKER]), (3, vec![])] {
        elect_leader(&follower.partition, 2, 1, (3, isr));
        assert_eq!(
            follower
                .partition
                .on_leader_compaction_state(LeaderEpoch(1), None, Offset::ZERO),
            Ok(true)
        );
        follower.compact();
        assert_eq!(follower.old_offsets(), expected);
    }
}

#[test]
fn tombstones_outlive_a_compaction_whose_time_was_held_back() {
    let leader = Fixture::with_deletions();
    let compact_at = |expiry_days: i64, stamp_days: i64| {
        leader.append_filler();
        let time = types::ClusterTime {
            expiry: Timestamp(expiry_days * DAY_MS),
            stamp: Timestamp(stamp_days * DAY_MS),
        };
        leader.execute(&leader.partition.plan_cleaning(time).unwrap().unwrap());
        leader.old_offsets().contains(&TOMBSTONE)
    };

    assert!(compact_at(0, 30));
    assert!(
        compact_at(30, 30),
        "the horizon should count from the stamp"
    );
    assert!(compact_at(30, 60), "the stamp should expire nothing");
    assert!(!compact_at(32, 32));
}

#[test]
fn segment_without_timestamps_is_not_aged_by_a_slow_clock() {
    let leader = Fixture::new(&[]);
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord {
        timestamp: Timestamp::NONE,
        ..NewRecord::default()
    });
    let partition = &leader.partition;
    partition
        .append_internal(&builder.build(), Timestamp(0))
        .unwrap();
    run_group_commit(&leader.disk, &leader.committer);
    partition.lock().log.roll().unwrap();

    // The disk's clock shows day 0.
    partition.on_slow_clock((30 * DAY_MS).unsigned_abs());
    let expires_on = |day: i64| {
        let deletion = partition.run_maintenance(MonotonicTime(0), Timestamp(day * DAY_MS));
        deletion.is_some()
    };
    assert_eq!([36, 38].map(expires_on), [false, true]);
}

#[test]
fn follower_applies_the_minimum_compaction_lag_by_the_leaders_clock() {
    let follower = Fixture::new(&[
        ("cleanup.policy", "compact"),
        ("min.compaction.lag.ms", "1000"),
    ]);
    elect_leader(&follower.partition, 2, 1, (2, 2));
    follower.append_filler();
    let can_compact = || {
        follower
            .partition
            .plan_cleaning(types::ClusterTime::agreed(Timestamp(DAY_MS)))
            .unwrap()
            .is_some()
    };
    assert!(!can_compact());
    assert!(follower.receive_report(0, Timestamp(500)) && !can_compact());
    assert!(follower.receive_report(0, Timestamp(1_500)) && can_compact());
}

#[test]
fn partial_copy_starts_over_if_the_next_leader_has_removed_tombstones_beyond_it() {
    let follower = Fixture::new(&[("cleanup.policy", "compact")]);
    elect_leader(&follower.partition, 2, 1, (3, 3));
    assert!(follower.receive_report(50, Timestamp(0)));
    follower.append_filler();
    assert!(
        follower.receive_report(50, Timestamp(0)),
        "a copy from a single leader is consistent"
    );
    assert_eq!(
        follower.partition.lock().log.tombstone_removal_offset(),
        Offset(50)
    );
    elect_leader(&follower.partition, 3, 2, (3, 3));
    assert!(follower.receive_report(1, Timestamp(0)));
    assert!(!follower.receive_report(2, Timestamp(0)));
    follower
        .partition
        .truncate_fully_and_start_at(LeaderEpoch(2), Offset::ZERO)
        .unwrap();
    assert!(follower.receive_report(2, Timestamp(0)));
}

/// Regression test: a follower of a tiered topic that was once compacted started over forever.
#[test]
fn replica_that_restarts_from_tiered_storage_does_not_start_over_again() {
    let follower = Fixture::new(&[]);
    let (producer_id, producer_epoch) = (ProducerId(7), ProducerEpoch(0));
    follower.append(
        BatchOptions {
            producer_id,
            producer_epoch,
            base_sequence: 0,
            ..Default::default()
        },
        b"k",
        None,
    );
    let producers = follower.partition.lock().log.producers().to_snapshot();
    elect_leader(&follower.partition, 2, 1, (2, 2));
    assert!(!follower.receive_report(50, Timestamp(0)));
    follower
        .partition
        .truncate_to_remote_log_end(
            LeaderEpoch(1),
            (Offset(10), Offset::ZERO),
            b"0\n0\n",
            &producers,
        )
        .unwrap();
    assert!(!follower.partition.lock().log.producers().is_empty());
    assert!(follower.receive_report(50, Timestamp(0)));
}

/// Regression test: after an unclean election, every follower that fell behind had to start over.
#[test]
fn removal_offset_does_not_cover_offsets_that_are_reused() {
    let replica = Fixture::new(&[("cleanup.policy", "compact")]);
    let removal_offset = || replica.partition.lock().log.tombstone_removal_offset();
    elect_leader(&replica.partition, 2, 1, (2, 2));
    assert!(replica.receive_report(50, Timestamp(0)));
    (0..3).for_each(|_| replica.append_filler());
    elect_leader(&replica.partition, 1, 2, (2, 1));
    assert_eq!(
        replica.fetch_as_follower(0),
        Some(Offset(3)),
        "the leader has only a partial copy"
    );
    elect_leader(&replica.partition, 2, 3, (2, 2));
    replica
        .partition
        .truncate_to(LeaderEpoch(3), Offset(2))
        .unwrap();
    assert_eq!(removal_offset(), Offset(2));
    replica
        .partition
        .truncate_fully_and_start_at(LeaderEpoch(3), Offset::ZERO)
        .unwrap();
    assert_eq!(removal_offset(), Offset::ZERO);
}

#[test]
fn follower_with_a_fast_clock_deletes_only_what_its_leader_has_deleted() {
    let follower = Fixture::new(&[("retention.ms", "1000")]);
    elect_leader(&follower.partition, 2, 1, (2, 2));
    (0..3).for_each(|_| follower.append_filler());
    let expire = || {
        follower
            .partition
            .run_maintenance(MonotonicTime(0), Timestamp(DAY_MS))
    };
    assert!(expire().is_none());
    follower
        .partition
        .append_as_follower(LeaderEpoch(1), &[], Offset(3), Offset(1), Timestamp(0))
        .unwrap();
    let start = follower.partition.checkpoints().log_start;
    let checkpoint = OffsetCheckpoint(BTreeMap::from([(follower.partition.tp.clone(), start)]));
    assert!(
        follower
            .partition
            .on_log_start_checkpointed(0, &checkpoint)
            .is_some()
    );
    assert!(expire().is_none());
    assert_eq!(follower.partition.log_start_offset(), Offset(1));
    elect_leader(&follower.partition, 1, 2, (2, 2));
    assert!(
        expire().is_some(),
        "a leader should apply retention by its own clock"
    );
}
