//! Tests of which aborted transactions a `read_committed` read lists.

use super::missing_segments::{append_marker, transactional_batch};
use super::*;
use crate::partition::{Isolation, ReadRequest};
use coordinator_core::TransactionOutcome;

#[test]
fn read_lists_only_the_aborts_of_its_own_batches() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = new_leader_partition(&disk, &committer, 0);

    for sequence in 0..20 {
        partition
            .append_internal(&transactional_batch(sequence), Timestamp(0))
            .unwrap();
        append_marker(&partition, TransactionOutcome::Abort);
        if sequence == 9 {
            partition.lock().log.roll().unwrap();
        }
    }
    assert!(run_group_commit(&disk, &committer));

    let listed = |offset, bytes_max| {
        let read = partition.read(&ReadRequest {
            offset: Offset(offset),
            bytes_max,
            min_one_batch: true,
            isolation: Isolation::ReadCommitted,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            follower: None,
            leader_only: true,
        });
        Vec::from_iter(
            read.unwrap()
                .aborted
                .unwrap()
                .iter()
                .map(|txn| txn.first_offset.0),
        )
    };

    assert_eq!(listed(4, 1), [4]);
    assert_eq!(listed(14, 1 << 20), [14, 16, 18], "the segment ends");
    assert_eq!(listed(34, 1 << 20), [34, 36, 38]);

    let two_transactions = 2 * (transactional_batch(0).len() + record::BATCH_OVERHEAD + 17);
    assert_eq!(listed(2, two_transactions + 10), [2, 4]);
}
