//! Tests the first batches of an idempotent producer at a leader that is not the partition's first.

use crate::partition::Partition;
use crate::partition::testing::{elect_leader, new_leader_partition};
use log_dirs::Committer;
use partition_log::{Disk, FaultyMemDisk};
use record::{BatchBuilder, BatchOptions, NewRecord, ValidBatch};
use std::path::Path;
use std::sync::Arc;
use test_util::ManualClock;
use types::{ErrorCode, LeaderEpoch, MonotonicTime, ProducerEpoch, ProducerId, Timestamp};

const REFUSED: Result<i64, ErrorCode> = Err(ErrorCode::NotEnoughReplicas);

fn leader_in_epoch(epoch: i32) -> Arc<Partition> {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));

    let partition = new_leader_partition(&disk, &committer, 0);
    elect_leader(&partition, 1, epoch, (1, 1));
    partition
}

/// Produces one record, and returns its offset.
fn send(partition: &Arc<Partition>, base_sequence: i32) -> Result<i64, ErrorCode> {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: ProducerId(7),
        producer_epoch: ProducerEpoch(0),
        base_sequence,
        ..BatchOptions::default()
    });
    builder.append(&NewRecord::default());
    let bytes = builder.build();
    let batch = ValidBatch::from_internal_batch(&bytes).unwrap();

    match partition.append_and_commit(&batch, Timestamp(0)) {
        Ok(outcome) => Ok(outcome.append_info.first_offset.0),
        Err(error) => Err(error.code),
    }
}

/// Regression test: the new leader accepted the second batch, and then rejected the first for good.
#[test]
fn later_batches_do_not_overtake_one_that_went_to_the_previous_leader() {
    let partition = leader_in_epoch(1);

    let results = [1, 2, 0, 1, 2].map(|sequence| send(&partition, sequence));

    assert_eq!(results, [REFUSED, REFUSED, Ok(0), Ok(1), Ok(2)]);
}

#[test]
fn forgotten_producer_continues_with_its_retry() {
    let partition = leader_in_epoch(1);

    let results = [5, 5, 6].map(|sequence| send(&partition, sequence));

    assert_eq!(results, [REFUSED, Ok(0), Ok(1)]);
}

#[test]
fn first_leader_in_a_cluster_accepts_any_sequence_at_once() {
    for epoch in [0, LeaderEpoch::CLUSTER_GAP] {
        assert_eq!(send(&leader_in_epoch(epoch), 5), Ok(0), "epoch {epoch}");
    }
}

#[test]
fn refusal_ends_with_its_leader_epoch_and_frees_its_memory() {
    let partition = leader_in_epoch(1);
    assert_eq!(send(&partition, 5), REFUSED);

    elect_leader(&partition, 1, 3, (1, 1));
    assert_eq!(send(&partition, 5), REFUSED);

    partition.run_maintenance(MonotonicTime(0).plus_millis(3_600_000), Timestamp(0));
    assert!(partition.lock().rare.is_none());
}
