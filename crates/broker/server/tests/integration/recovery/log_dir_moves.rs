//! Replica moves between a node's log directories, with crashes at every point.

use super::deletions::produce_record;
use super::{SteppedNodeFixture, directory_id, format_storage, node_config};
use partition_log::{Disk, DiskFault, FaultyMemDisk};
use protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use std::path::Path;
use std::sync::Arc;
use types::{ErrorCode, NodeId, Uuid};

const DIRS: [&str; 2] = ["/d1", "/d2"];

fn start_node(disk: &FaultyMemDisk) -> SteppedNodeFixture {
    SteppedNodeFixture::start(Arc::new(disk.clone()), &DIRS)
}

pub(super) fn request_move(fixture: &mut SteppedNodeFixture, to: &'static str) -> i16 {
    let topic = AlterReplicaLogDirTopic {
        name: "t".into(),
        partitions: vec![0],
        ..Default::default()
    };
    let dirs = vec![AlterReplicaLogDir {
        path: to.into(),
        topics: vec![topic],
        ..Default::default()
    }];
    let request = AlterReplicaLogDirsRequest {
        dirs,
        ..AlterReplicaLogDirsRequest::default()
    };
    fixture.send(2, &request, |response| {
        response.results[0].partitions[0].error_code
    })
}

fn set_broker_config(fixture: &mut SteppedNodeFixture, name: &'static str, value: &'static str) {
    let config = AlterableConfig {
        name: name.into(),
        value: Some(value.into()),
        ..Default::default()
    };
    let broker = AlterConfigsResource {
        resource_type: 4,
        resource_name: "1".into(),
        configs: vec![config],
        ..Default::default()
    };
    let request = IncrementalAlterConfigsRequest {
        resources: vec![broker],
        ..Default::default()
    };

    let code = fixture.send(1, &request, |response| response.responses[0].error_code);
    assert_eq!(code, 0, "failed to set {name}");
}

/// Returns the partition's directories in all log directories, including those whose name has a suffix such as
/// `-delete`.
pub(super) fn partition_dirs(disk: &FaultyMemDisk) -> Vec<String> {
    let list_dir = |dir: &&str| {
        let names = disk
            .list_entries(Path::new(dir))
            .expect("the directory should be listed")
            .into_iter()
            .map(|entry| entry.name);
        names
            .filter(|name| name.starts_with("t-0"))
            .map(|name| format!("{dir}/{name}"))
            .collect::<Vec<_>>()
    };
    DIRS.iter().flat_map(list_dir).collect()
}

/// Creates a topic with some deleted records and requests a move of its partition to the other log directory.
fn start_move(disk: &FaultyMemDisk) -> (SteppedNodeFixture, &'static str) {
    format_storage(disk, &DIRS);
    let mut fixture = start_node(disk);
    fixture.create_topic("t", 1);
    (0..5).for_each(|_| assert_eq!(fixture.produce("t", 1, -1), [0]));
    if fixture.delete_records("t", 2).is_pending() {
        fixture.advance_millis(2_000);
    }
    assert_eq!(fixture.offset_ranges("t"), [(2, 5)]);
    let to = if partition_dirs(disk) == ["/d1/t-0"] {
        "/d2"
    } else {
        "/d1"
    };
    assert_eq!(request_move(&mut fixture, to), 0);
    (fixture, to)
}

/// Runs one step of the move and of all other background work.
pub(super) fn step_move(fixture: &mut SteppedNodeFixture) {
    fixture.node.move_replicas();
    fixture.advance_millis(25);
}

#[tokio::test]
async fn replica_moves_between_log_dirs_during_writes() {
    let disk = FaultyMemDisk::new(1);
    let (mut fixture, to) = start_move(&disk);
    fixture.node.move_replicas();
    let futures = fixture.send(
        4,
        &DescribeLogDirsRequest {
            topics: None,
            ..Default::default()
        },
        |response| {
            let partitions = response
                .results
                .iter()
                .flat_map(|dir| &dir.topics)
                .flat_map(|topic| &topic.partitions);
            partitions
                .filter(|partition| partition.is_future_key)
                .count()
        },
    );
    assert_eq!(futures, 1);
    let mut written = 5;
    while partition_dirs(&disk).len() != 1 || !partition_dirs(&disk)[0].starts_with(to) {
        assert_eq!(fixture.produce("t", 1, -1), [0]);
        written += 1;
        assert!(
            written < 100,
            "the replica did not move: {:?}",
            partition_dirs(&disk)
        );
        step_move(&mut fixture);
        if written > 20 {
            fixture.advance_millis(60_000);
        }
    }
    assert_eq!(fixture.produce("t", 1, -1), [0]);
    assert_eq!(
        (fixture.offset_ranges("t"), partition_dirs(&disk)),
        (vec![(2, written + 1)], vec![format!("{to}/t-0")])
    );
    // The replica stays in its new log directory after a crash.
    assert_eq!(request_move(&mut fixture, to), 0);
    drop(fixture);
    let disk = disk.crash();
    let mut fixture = start_node(&disk);
    assert_eq!(
        (fixture.produce("t", 1, -1), fixture.offset_ranges("t")),
        (vec![0], vec![(2, written + 2)])
    );
    let topic = |path: &'static str| AlterReplicaLogDir {
        path: path.into(),
        topics: vec![AlterReplicaLogDirTopic {
            name: "t".into(),
            partitions: vec![0, 9],
            ..Default::default()
        }],
        ..AlterReplicaLogDir::default()
    };
    let request = AlterReplicaLogDirsRequest {
        dirs: vec![topic("/d3"), topic("/d1")],
        ..Default::default()
    };
    let codes = fixture.send(2, &request, |response| {
        response.results[0]
            .partitions
            .iter()
            .map(|partition| partition.error_code)
            .collect::<Vec<_>>()
    });
    assert_eq!(
        codes,
        [57, 57, 0, 3],
        "LOG_DIR_NOT_FOUND, UNKNOWN_TOPIC_OR_PARTITION"
    );
}

#[tokio::test]
async fn cordoned_log_dir_is_no_destination_but_a_move_out_of_it_can_be_canceled() {
    let disk = FaultyMemDisk::new(1);
    let (mut fixture, to) = start_move(&disk);
    let from = if to == "/d1" { "/d2" } else { "/d1" };
    set_broker_config(&mut fixture, "cordoned.log.dirs", "*");

    assert_eq!(request_move(&mut fixture, from), 0);
    assert_eq!(
        request_move(&mut fixture, to),
        ErrorCode::InvalidReplicaAssignment.code()
    );

    (0..20).for_each(|_| step_move(&mut fixture));
    assert_eq!(partition_dirs(&disk), [format!("{from}/t-0")]);
}

#[tokio::test]
async fn separate_metadata_dir_is_neither_described_nor_in_the_way_of_a_cordon() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &DIRS);
    let config = node_config(&["/d2"], &[("metadata.log.dir", "/d1")]);
    let mut fixture = SteppedNodeFixture::start_with(Arc::new(disk), config, 5);

    let request = DescribeLogDirsRequest::default();
    let described: Vec<String> = fixture.send(4, &request, |response| {
        let dirs = response.results.iter();
        dirs.map(|dir| dir.log_dir.to_string()).collect()
    });
    assert_eq!(described, ["/d2"]);

    set_broker_config(&mut fixture, "cordoned.log.dirs", "/d2");
    (0..10).for_each(|_| fixture.advance_millis(500));

    let image = fixture.node.metadata();
    assert!(image.broker(NodeId(1)).unwrap().is_cordoned());
}

/// Cuts the power before disk operation number `at` of the move. Returns false if the move finished first.
fn lose_power_at_operation(at: u64) -> bool {
    let disk = FaultyMemDisk::new(at);
    let (mut fixture, to) = start_move(&disk);
    disk.schedule_power_loss(at);
    let (mut confirmed, mut steps) = (5, 0);
    let left = loop {
        if let Some(left) = disk.take_crashed_disk() {
            break left;
        }
        if partition_dirs(&disk) == [format!("{to}/t-0")] {
            return false;
        }
        let codes = fixture.produce("t", 1, -1);
        // Stop if the simulated power loss happened during this iteration. The last record is not counted as
        // acknowledged, because its response may have come after the power loss.
        if let Some(left) = disk.take_crashed_disk() {
            break left;
        }
        assert_eq!(codes, [0]);
        confirmed += 1;
        steps += 1;
        assert!(
            steps < 200,
            "the move did not finish: {:?}",
            partition_dirs(&disk)
        );
        step_move(&mut fixture);
        if steps > 20 {
            fixture.advance_millis(60_000);
        }
    };
    drop(fixture);
    // Restart with a different seed. With the original seed, the topic recreated below would get the same ID as the
    // first topic.
    let mut fixture = SteppedNodeFixture::start_seeded(Arc::new(left.clone()), &DIRS, 77);
    let ends = fixture.offset_ranges("t");
    let is_intact = matches!(ends[..], [(2, end)] if end >= confirmed);
    assert!(
        is_intact,
        "power loss at {at}: {confirmed} records were acknowledged, but found {ends:?} in {:?}",
        partition_dirs(&left)
    );
    assert_eq!(fixture.produce("t", 1, -1), [0], "power loss at {at}");
    // A leftover replica must not be mistaken for a later topic of the same name.
    fixture.delete_topic("t");
    fixture.create_topic("t", 1);
    assert_eq!(
        fixture.produce("t", 1, -1),
        [0],
        "power loss at {at}: re-created topic with directories {:?}",
        partition_dirs(&left)
    );
    true
}

#[tokio::test]
async fn power_loss_at_any_point_of_a_move_loses_nothing() {
    // Disable tokio's cooperative scheduling budget. The whole loop runs within a single poll, so it would use up the
    // budget and responses would then stall.
    let crash_points = tokio::task::unconstrained(async {
        (0..).take_while(|at| lose_power_at_operation(*at)).count()
    })
    .await;
    assert!(
        crash_points > 50,
        "a move should take more than {crash_points} disk operations"
    );
}

/// Checks that a retried batch is appended only once, even after a crash (invariant I12 in
/// `docs/internals/invariants.md`).
/// Regression test: if all records of a producer had been deleted, the future replica copied no batch from that
/// producer, so its producer snapshots omitted the producer.
#[tokio::test]
async fn replica_move_keeps_state_of_producers_whose_records_were_deleted() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &DIRS);
    let mut fixture = start_node(&disk);
    fixture.create_topic("t", 1);
    assert_eq!(
        [7, 8].map(|producer| produce_record(&mut fixture, producer, 0, 1_000)),
        [(0, 0), (0, 1)]
    );
    if fixture.delete_records("t", 1).is_pending() {
        fixture.advance_millis(2_000);
    }
    let to = if partition_dirs(&disk) == ["/d1/t-0"] {
        "/d2"
    } else {
        "/d1"
    };
    assert_eq!(request_move(&mut fixture, to), 0);
    (0..20).for_each(|_| step_move(&mut fixture));
    assert!(
        partition_dirs(&disk).contains(&format!("{to}/t-0")),
        "{:?}",
        partition_dirs(&disk)
    );
    let left = disk.crash();
    drop(fixture);
    let mut fixture = start_node(&left);
    assert_eq!(
        [7, 8].map(|producer| produce_record(&mut fixture, producer, 0, 1_000)),
        [(0, 0), (0, 1)]
    );
    assert_eq!(fixture.offset_ranges("t"), [(1, 2)]);
}

/// Creates a partition in `/d2` with many small segments. The metadata log is in `/d1`.
fn start_with_many_segments(disk: &FaultyMemDisk) -> SteppedNodeFixture {
    format_storage(disk, &DIRS);
    let small = [
        ("log.index.interval.bytes", "50"),
        ("log.index.size.max.bytes", "32"),
    ];
    let mut fixture =
        SteppedNodeFixture::start_with(Arc::new(disk.clone()), node_config(&DIRS, &small), 5);
    fixture.create_topic("t", 1);
    assert_eq!(request_move(&mut fixture, "/d2"), 0);
    (0..20).for_each(|_| step_move(&mut fixture));
    fixture.advance_millis(61_000);
    assert_eq!(partition_dirs(disk), ["/d2/t-0"]);
    (0..40).for_each(|_| assert_eq!(fixture.produce("t", 1, -1), [0]));
    fixture
}

/// Returns the log directory that the metadata assigns to the replica.
fn assigned_dir_id(fixture: &SteppedNodeFixture) -> Uuid {
    let image = fixture.node.metadata();
    image
        .topics()
        .by_name("t")
        .and_then(|topic| topic.partition(0))
        .expect("the partition should exist")
        .directory_of(NodeId(1))
}

/// Once the metadata assigns the replica to the new log directory, the controller ignores a failure of the old one. The
/// assignment must therefore change only after the copy is complete, and must be reverted if the move then fails.
#[tokio::test]
async fn replica_is_assigned_to_new_log_dir_only_after_it_is_fully_copied() {
    let disk = FaultyMemDisk::new(1);
    let mut fixture = start_with_many_segments(&disk);
    assert_eq!(request_move(&mut fixture, "/d1"), 0);
    let steps = (0..100).take_while(|_| {
        step_move(&mut fixture);
        assigned_dir_id(&fixture) == directory_id(1)
    });
    assert!(
        (5..100).contains(&steps.count()),
        "each step should copy one segment"
    );
    disk.inject_fault(DiskFault::Write, 0);
    assert_ne!(fixture.produce("t", 1, -1), [0]);
    disk.clear_faults();
    (0..10).for_each(|_| step_move(&mut fixture));
    assert_eq!(assigned_dir_id(&fixture), directory_id(1));
}

#[tokio::test]
async fn throttled_move_resumes_when_the_throttle_is_raised() {
    let disk = FaultyMemDisk::new(1);
    let mut fixture = start_with_many_segments(&disk);
    for (rate, log_dir) in [("1", 1), ("1000000000", 0)] {
        let name = "replica.alter.log.dirs.io.max.bytes.per.second";
        set_broker_config(&mut fixture, name, rate);

        assert_eq!(request_move(&mut fixture, "/d1"), 0);
        (0..100).for_each(|_| step_move(&mut fixture));
        assert_eq!(
            assigned_dir_id(&fixture),
            directory_id(log_dir),
            "at {rate} bytes per second"
        );
    }
}

/// Regression test: a corrupt batch in the source log took the destination log directory offline, and a corrupt base
/// offset made the move skip a record.
#[tokio::test]
async fn move_waits_for_the_repair_of_a_corrupt_batch() {
    // The log has five batches of the same size, with one record each.
    let last_byte = |size: usize| size - 1;
    let base_offset_of_third_batch = |size: usize| 2 * size / 5 + 7;

    for corrupt_byte in [last_byte, base_offset_of_third_batch] {
        let disk = FaultyMemDisk::new(1);
        let (mut fixture, to) = start_move(&disk);
        let target = directory_id(usize::from(to == "/d2"));

        // Let the batches expire from the tail cache, so that the move reads them from the file.
        fixture.advance_millis(1_000);
        fixture.advance_millis(1_000);

        let segment = Path::new(&partition_dirs(&disk)[0]).join("00000000000000000000.log");
        let bytes = disk.read(&segment).expect("the read should succeed");
        let position = corrupt_byte(bytes.expect("the segment exists").len());

        for is_repaired in [false, true] {
            disk.flip_bit(&segment, position, 0);
            (0..100).for_each(|_| step_move(&mut fixture));
            assert_eq!(assigned_dir_id(&fixture) == target, is_repaired);
        }
    }
}
