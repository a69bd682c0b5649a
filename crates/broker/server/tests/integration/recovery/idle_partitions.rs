//! Partitions that do not change cost nothing when others do, and little in periodic checks. The cost is measured in
//! partition locks, which only debug builds count.

use super::*;
use protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};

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

/// Sends a `read_committed` Fetch without a session for pairs of partition and offset. Returns the response as text.
fn fetch_without_session(fixture: &mut SteppedNodeFixture, offsets: &[(i32, i64)]) -> String {
    let partitions = offsets.iter().map(|(partition, offset)| FetchPartition {
        partition: *partition,
        fetch_offset: *offset,
        partition_max_bytes: 1_000,
        ..FetchPartition::default()
    });
    let topic = FetchTopic {
        topic: "t".into(),
        partitions: partitions.collect(),
        ..FetchTopic::default()
    };
    let request = FetchRequest {
        replica_id: -1,
        max_bytes: 100_000,
        min_bytes: 1,
        isolation_level: 1,
        session_epoch: -1,
        topics: vec![topic],
        ..FetchRequest::default()
    };

    fixture.send(12, &request, |response| format!("{response:?}"))
}

/// Asserts that the fixture's connection, which remembers its last fetch, gets the same response as a new one.
#[track_caller]
fn assert_same_as_on_new_connection(fixture: &mut SteppedNodeFixture, offsets: &[(i32, i64)]) {
    let remembered = fetch_without_session(fixture, offsets);

    let new = fixture.node.connect(([127, 0, 0, 1], 2).into());
    let original = std::mem::replace(&mut fixture.connection, new);
    let expected = fetch_without_session(fixture, offsets);
    fixture.connection = original;

    assert_eq!(remembered, expected);
}

#[tokio::test]
async fn fetch_without_a_session_skips_idle_partitions_but_reports_every_change() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk), &["/d1"]);
    fixture.create_topic("t", 3);
    fixture.produce("t", 3, -1);

    let at_end = [(0, 1), (1, 1), (2, 1)];
    let rotated = [(2, 1), (0, 1), (1, 1)];
    assert_same_as_on_new_connection(&mut fixture, &at_end);

    let locks = count_locks(|| drop(fetch_without_session(&mut fixture, &rotated)));
    assert_eq!(locks, 0);
    assert_same_as_on_new_connection(&mut fixture, &rotated);

    // The consumer receives a record twice if it does not advance, and can seek in an idle partition.
    fixture.produce_to("t", 1..2, -1);
    assert_same_as_on_new_connection(&mut fixture, &at_end);
    assert_same_as_on_new_connection(&mut fixture, &rotated);
    assert_same_as_on_new_connection(&mut fixture, &[(0, 1), (1, 2), (2, 0)]);

    let at_end = [(0, 1), (1, 2), (2, 1)];
    assert!(fixture.delete_records("t", 1).is_ready());
    assert_same_as_on_new_connection(&mut fixture, &at_end);

    fixture.delete_topic("t");
    assert_same_as_on_new_connection(&mut fixture, &at_end);

    fixture.create_topic("t", 3);
    assert_same_as_on_new_connection(&mut fixture, &at_end);
}
