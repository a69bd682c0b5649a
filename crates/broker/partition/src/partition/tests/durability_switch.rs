//! Tests a follower whose topic is switched from `pagecache` to `fsync`.

use super::{run_group_commit, use_page_cache};
use crate::partition::testing::{elect_leader, new_leader_partition, sample_batch};
use crate::partition::{Partition, log_config};
use config::TopicConfig;
use log_dirs::Committer;
use partition_log::{Disk, FaultyMemDisk};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use test_util::ManualClock;
use types::{LeaderEpoch, Offset, Timestamp};

const EPOCH: LeaderEpoch = LeaderEpoch(1);

fn fetch_offset(partition: &Partition) -> Offset {
    partition.fetch_position().unwrap().next
}

/// Appends the leader's batch at the fetch offset.
fn fetch(partition: &Arc<Partition>) {
    let mut batch = sample_batch();
    batch[..8].copy_from_slice(&fetch_offset(partition).0.to_be_bytes());
    batch[12..16].copy_from_slice(&EPOCH.0.to_be_bytes());

    partition
        .append_as_follower(EPOCH, &batch, Offset::ZERO, Offset::ZERO, Timestamp(0))
        .unwrap();
}

/// Returns a follower that has fetched two records with `pagecache`, and has not synced them since the switch.
fn switched_follower(disk: &FaultyMemDisk, committer: &Arc<Committer>) -> Arc<Partition> {
    disk.create_dir(Path::new("/d")).unwrap();
    let partition = new_leader_partition(disk, committer, 0);
    use_page_cache(&partition);
    elect_leader(&partition, 2, EPOCH.0, (2, 2));
    fetch(&partition);
    fetch(&partition);

    let topic = Arc::new(TopicConfig::resolve(&|_| None, &BTreeMap::new()).unwrap());
    partition.reconfigure(Arc::clone(&topic), log_config(&topic, 0).into());
    partition
}

/// Regression test: the follower fetched its own records again, and reported them as corrupt.
#[test]
fn follower_continues_at_its_log_end_and_acknowledges_new_records_only_once_synced() {
    let disk = FaultyMemDisk::new(1);
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = switched_follower(&disk, &committer);

    fetch(&partition);
    assert_eq!(fetch_offset(&partition), Offset(2));

    assert!(run_group_commit(&disk, &committer));
    assert_eq!(fetch_offset(&partition), Offset(3));
}

#[test]
fn records_that_replace_truncated_ones_are_acknowledged_only_once_synced() {
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = switched_follower(&FaultyMemDisk::new(1), &committer);

    partition.truncate_to(EPOCH, Offset(1)).unwrap();
    fetch(&partition);

    assert_eq!(fetch_offset(&partition), Offset(1));
}
