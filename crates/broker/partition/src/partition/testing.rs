//! Partitions on an in-memory disk, for the tests of this crate and its dependents.

use crate::partition::{LogDirContext, Partition, log_config};
use config::TopicConfig;
use log_dirs::{Committer, DiskSpaceBudget};
use partition_log::{Disk, FaultyMemDisk, Journal, Log, LogOptions, commit_pending_syncs};
use record::{BatchBuilder, BatchOptions, NewRecord};
use replication::{LeaderAndIsr, Replica};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use telemetry::ReplicaMetrics;
use types::{LeaderEpoch, MonotonicTime, NodeId, Offset, Timestamp, TopicPartition};

thread_local! {
    static LOCK_COUNT: Cell<u64> = const { Cell::new(0) };
}

/// Returns the number of partition locks that the calling thread has taken.
pub fn lock_count() -> u64 {
    LOCK_COUNT.get()
}

pub(super) fn count_lock() {
    LOCK_COUNT.set(LOCK_COUNT.get() + 1);
}

/// Creates a partition of topic `t` that this node leads, on an in-memory disk.
pub fn new_leader_partition(
    disk: &FaultyMemDisk,
    committer: &Arc<Committer>,
    index: i32,
) -> Arc<Partition> {
    new_leader_with_configs(disk, committer, index, &BTreeMap::new())
}

pub(crate) fn new_leader_with_configs(
    disk: &(impl Disk + Clone + 'static),
    committer: &Arc<Committer>,
    index: i32,
    configs: &BTreeMap<String, String>,
) -> Arc<Partition> {
    let partition = new_unassigned_partition(disk, committer, index, configs);
    elect_leader(&partition, 1, 0, (1, 1));
    partition
}

/// Creates a partition to which no decision of the controller has been applied.
pub(crate) fn new_unassigned_partition(
    disk: &(impl Disk + Clone + 'static),
    committer: &Arc<Committer>,
    index: i32,
    configs: &BTreeMap<String, String>,
) -> Arc<Partition> {
    let topic = Arc::new(
        TopicConfig::resolve(&|_| None, configs).expect("the test fixture should be valid"),
    );
    let options = LogOptions {
        partition_dir: Path::new("/d").join(format!("t-{index}")).into(),
        config: log_config(&topic, 86_400_000).into(),
        recovery_point: Offset::ZERO,
        synced_offset: Offset::ZERO,
        log_start: Offset::ZERO,
        first_dirty_offset: Offset::ZERO,
        had_clean_shutdown: false,
    };
    let log =
        Log::create(Arc::new(disk.clone()), options).expect("the test fixture should be valid");
    let replica = Replica::new(NodeId(1), true, Offset::ZERO, Offset::ZERO);
    let dir_context = Arc::new(LogDirContext {
        dir: 0,
        committer: Arc::clone(committer),
        journal: super::JournalCommits::new(&Arc::new(Journal::new(0)), committer),
        flusher: Arc::default(),
        verification_requests: super::VerificationRequests::default(),
        disk_space: Arc::new(DiskSpaceBudget::new(0)),
        isr_check_requests: parking_lot::Mutex::default(),
        has_suspended_logs: false.into(),
    });
    let partition = Partition::new(
        TopicPartition::new("t", index),
        dir_context,
        log,
        replica,
        topic,
        Arc::default(),
    );
    Arc::new(partition)
}

/// Simulates a leader election with the given epoch, replica count and ISR size.
pub(crate) fn elect_leader(
    partition: &Arc<Partition>,
    leader: i32,
    epoch: i32,
    (replicas, isr): (i32, i32),
) {
    let decision = LeaderAndIsr {
        leader: NodeId(leader),
        leader_epoch: LeaderEpoch(epoch),
        partition_epoch: partition.lock().replica.partition_epoch() + 1,
        replicas: (1..=replicas).map(NodeId).collect(),
        isr: (1..=isr).map(NodeId).collect(),
        min_isr_cap: (1..=replicas).count(),
    };
    partition.apply_leader_and_isr(MonotonicTime(0), &decision, &ReplicaMetrics::default());
}

/// Simulates a leader change that replaces this log's records. Node 2 becomes leader with none of the records and
/// commits one record of its own. This replica then truncates its log and replicates that record.
pub fn replace_log(partition: &Arc<Partition>) {
    let epoch = LeaderEpoch(1);
    elect_leader(partition, 2, epoch.0, (2, 2));
    let to = partition
        .prepare_truncation(epoch, (LeaderEpoch(0), Offset::ZERO))
        .expect("the test fixture should be valid");
    partition
        .truncate_to(epoch, to)
        .expect("the test fixture should be valid");
    let mut copied = sample_batch();
    // Overwrite the batch's leader epoch, which follows the base offset and the length. The checksum does not cover
    // this field.
    copied[12..16].copy_from_slice(&epoch.0.to_be_bytes());
    partition
        .append_as_follower(epoch, &copied, Offset(1), Offset::ZERO, Timestamp(0))
        .expect("the test fixture should be valid");
}

/// Syncs all partitions that are queued in `committer`. If a sync fails, marks all partitions as offline, as a real log
/// directory would.
pub fn drain_commits(disk: &FaultyMemDisk, committer: &Committer, all: &[Arc<Partition>]) {
    committer.close();
    committer.run(
        &|tickets| commit_pending_syncs(disk, Path::new("/d"), None, tickets),
        &|error| {
            all.iter()
                .for_each(|partition| partition.mark_offline(error));
        },
    );
}

pub(crate) fn sample_batch() -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord {
        value: Some(b"v"),
        ..NewRecord::default()
    });
    builder.build()
}
