//! Tests of reads from a log that lacks the segment with an abort marker, or its transaction index.

use super::run_group_commit;
use crate::partition::testing::{elect_leader, new_leader_partition, sample_batch};
use crate::partition::{Isolation, Partition, ReadOutcome, ReadRequest};
use coordinator_core::{TransactionEnd, TransactionOutcome};
use log_dirs::Committer;
use partition_log::{Disk, FaultyMemDisk, Log, LogOptions};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use test_util::ManualClock;
use types::{ApiError, ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

const PRODUCER: (ProducerId, ProducerEpoch) = (ProducerId(7), ProducerEpoch(0));
const ABORTED_RECORD: Offset = Offset(1);
const ABORT_MARKER: Offset = Offset(2);
const AFTER_MARKER: Offset = Offset(3);

pub(super) fn transactional_batch(base_sequence: i32) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: PRODUCER.0,
        producer_epoch: PRODUCER.1,
        base_sequence,
        transactional: true,
        ..BatchOptions::default()
    });
    builder.append(&NewRecord::default());
    builder.build()
}

pub(super) fn append_marker(partition: &Arc<Partition>, outcome: TransactionOutcome) {
    let end = TransactionEnd {
        transaction: PRODUCER,
        outcome,
        coordinator_epoch: 0,
    };
    partition.append_marker(end, false, Timestamp(0)).unwrap();
}

/// Returns the only replica of a partition with three segments: a plain and an aborted record, the abort marker, and a
/// committed transaction of the same producer. The second segment's files with these extensions have been removed.
fn partition_without_abort_marker(removed_extensions: &[&str]) -> (Arc<Partition>, FaultyMemDisk) {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = new_leader_partition(&disk, &committer, 0);
    let append = |batch: Vec<u8>| partition.append_internal(&batch, Timestamp(0)).unwrap();

    append(sample_batch());
    append(transactional_batch(0));
    partition.lock().log.roll().unwrap();

    append_marker(&partition, TransactionOutcome::Abort);
    partition.lock().log.roll().unwrap();

    append(transactional_batch(1));
    append_marker(&partition, TransactionOutcome::Commit);
    assert!(run_group_commit(&disk, &committer));

    for extension in removed_extensions {
        disk.remove_file(&segment_file(ABORT_MARKER, extension))
            .unwrap();
    }
    (partition, disk)
}

fn segment_file(base: Offset, extension: &str) -> PathBuf {
    format!("/d/t-0/{:020}.{extension}", base.0).into()
}

fn restart(partition: &Partition, disk: &FaultyMemDisk) {
    let mut state = partition.lock();
    state.log.close().unwrap();

    let options = LogOptions {
        partition_dir: PathBuf::from("/d/t-0").into(),
        config: Arc::new(state.log.config().clone()),
        recovery_point: state.log.log_end(),
        synced_offset: Offset::ZERO,
        log_start: Offset::ZERO,
        first_dirty_offset: Offset::ZERO,
        had_clean_shutdown: true,
    };
    state.log = Log::open(Arc::new(disk.clone()), options).unwrap().0;
}

fn read_committed(partition: &Arc<Partition>, offset: Offset) -> Result<ReadOutcome, ApiError> {
    partition.read(&ReadRequest {
        offset,
        bytes_max: 1 << 20,
        min_one_batch: true,
        isolation: Isolation::ReadCommitted,
        current_leader_epoch: LeaderEpoch::NONE,
        last_fetched_epoch: LeaderEpoch::NONE,
        follower: None,
        leader_only: true,
    })
}

/// Regression test for swarm seed 135966: a consumer received the aborted record.
#[test]
fn transaction_with_a_missing_marker_is_not_served_while_a_repair_is_possible() {
    for removed in [&["log"][..], &["log", "txnindex", "snapshot"]] {
        let (partition, disk) = partition_without_abort_marker(removed);
        restart(&partition, &disk);
        elect_leader(&partition, 1, 1, (2, 2));

        let before = read_committed(&partition, Offset::ZERO).unwrap();
        assert_eq!(before.len(), sample_batch().len());

        let within = read_committed(&partition, ABORTED_RECORD).err();
        assert_eq!(within.unwrap().code, ErrorCode::CorruptMessage);

        // A read from tiered storage asks the local log for the later markers.
        let remote = partition.local_aborted(Offset::ZERO, ABORT_MARKER);
        assert_eq!(remote.unwrap_err().code, ErrorCode::CorruptMessage);
    }
}

/// Regression test: consumers continued after the gap, and coordinators loaded their state without it.
#[test]
fn only_replica_fails_the_reads_of_a_missing_segment() {
    let (partition, disk) = partition_without_abort_marker(&["log", "txnindex"]);
    restart(&partition, &disk);

    for offset in [ABORTED_RECORD, ABORT_MARKER] {
        let read = read_committed(&partition, offset).err();
        assert_eq!(read.unwrap().code, ErrorCode::CorruptMessage);
    }
    let internal = partition.read_internal(ABORT_MARKER, 1 << 20);
    assert_eq!(internal.unwrap_err().code, ErrorCode::CorruptMessage);

    let after = read_committed(&partition, AFTER_MARKER).unwrap();
    assert!(after.slice.is_some());
    assert_eq!(after.aborted, Some(Vec::new()));
}

#[test]
fn transaction_index_that_the_scrubber_has_found_wrong_is_not_used() {
    let (partition, disk) = partition_without_abort_marker(&[]);
    let start = partition.log_end();
    partition
        .append_internal(&transactional_batch(2), Timestamp(0))
        .unwrap();
    append_marker(&partition, TransactionOutcome::Abort);

    let producer_id_byte = 9;
    disk.flip_bit(&segment_file(AFTER_MARKER, "txnindex"), producer_id_byte, 0);

    // An index that Kafka has left has no checksum.
    partition.lock().log.close().unwrap();
    disk.remove_file(Path::new("/d/t-0/.thalweg-txnindex-list.deleted"))
        .unwrap();
    restart(&partition, &disk);

    let mut scan = partition.start_verification(AFTER_MARKER).unwrap().unwrap();
    let corruption = scan.verify_next(1 << 20).unwrap_err();
    assert!(corruption.offset > start);
    assert!(partition.record_corruption(&corruption));

    let read = read_committed(&partition, AFTER_MARKER).err();
    assert_eq!(read.unwrap().code, ErrorCode::CorruptMessage);
}

#[test]
fn transaction_index_that_vanishes_suspends_the_log() {
    let (partition, _disk) = partition_without_abort_marker(&["log", "txnindex"]);

    assert!(read_committed(&partition, Offset::ZERO).is_err());
    assert!(partition.is_suspended());
}

#[test]
fn log_opens_although_a_corrupt_batch_hides_the_open_transactions() {
    let (partition, disk) = partition_without_abort_marker(&["log", "txnindex", "snapshot"]);

    // Zero the length of the aborted batch.
    let first_segment = segment_file(Offset::ZERO, "log");
    let mut bytes = disk.read(&first_segment).unwrap().unwrap();
    bytes[sample_batch().len()..][8..12].fill(0);
    disk.overwrite(&first_segment, &bytes);
    restart(&partition, &disk);

    let before = read_committed(&partition, Offset::ZERO).err();
    assert_eq!(before.unwrap().code, ErrorCode::CorruptMessage);

    let after = read_committed(&partition, AFTER_MARKER).unwrap();
    assert!(after.slice.is_some());
}
