//! Partitions that do not change cost nothing when others do, and little in periodic checks. The cost is measured in
//! partition locks, which only debug builds count.

use super::*;
use protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};

const PARTITIONS: i32 = 800;

fn count_locks(work: impl FnOnce()) -> u64 {
    let before = partition::partition::testing::lock_count();
    work();
    partition::partition::testing::lock_count() - before
}

/// Adds one partition to a topic that has `count` partitions.
fn add_partition(fixture: &mut SteppedNodeFixture, topic: &'static str, count: i32) {
    let topic = CreatePartitionsTopic {
        name: topic.into(),
        count: count + 1,
        assignments: None,
        ..Default::default()
    };
    let request = CreatePartitionsRequest {
        topics: vec![topic],
        timeout_ms: 60_000,
        ..Default::default()
    };
    assert_eq!(
        fixture.send(3, &request, |response| response.results[0].error_code),
        0
    );
}

#[tokio::test]
async fn metadata_change_and_isr_check_do_not_visit_all_partitions() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let configs = [
        ("replica.lag.time.max.ms", "2000"),
        ("log.flush.offset.checkpoint.interval.ms", "60000"),
    ];
    let mut fixture =
        SteppedNodeFixture::start_with(Arc::new(disk), node_config(&["/d1"], &configs), 5);
    fixture.create_topic("small", 1);
    fixture.create_topic("large", PARTITIONS);
    let in_small = count_locks(|| add_partition(&mut fixture, "small", 1));
    assert_eq!(
        count_locks(|| add_partition(&mut fixture, "large", PARTITIONS)),
        in_small
    );
    fixture.tick();
    let in_check = count_locks(|| fixture.advance_millis(1_000));
    assert!(
        (512..600).contains(&in_check),
        "the ISR check took {in_check} partition locks"
    );
}
