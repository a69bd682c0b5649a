//! Log directories that fail at startup or later, while the others keep serving.

use super::*;
use protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use thalweg_server::StartError;

const DIRS: [&str; 2] = ["/d1", "/d2"];
/// Number of partitions of topic `t`, spread over both log directories.
const PARTITIONS: i32 = 8;
const LEADER_NOT_AVAILABLE: i16 = 5;

/// Starts a node with two log directories and one record in each partition of `t`. Also returns which partitions are in
/// the second directory.
fn start_with_two_dirs(disk: &FaultyMemDisk) -> (SteppedNodeFixture, Vec<bool>) {
    format_storage(disk, &DIRS);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk.clone()), &DIRS);
    fixture.create_topic("t", PARTITIONS);
    assert_eq!(
        fixture.produce("t", PARTITIONS, -1),
        [0; PARTITIONS as usize]
    );
    fixture.advance_millis(1);
    let on_second: Vec<bool> = (0..PARTITIONS)
        .map(|index| has_partition_dir(disk, "/d2", "t", index))
        .collect();
    assert!(
        on_second.contains(&true) && on_second.contains(&false),
        "{on_second:?}"
    );
    (fixture, on_second)
}

fn has_partition_dir(disk: &dyn Disk, dir: &str, topic: &str, index: i32) -> bool {
    disk.list_entries(&Path::new(dir).join(format!("{topic}-{index}")))
        .is_ok()
}

pub(super) fn stop_cleanly(fixture: SteppedNodeFixture) {
    let SteppedNodeFixture {
        node, connection, ..
    } = fixture;
    drop(connection);
    node.stop().expect("the node should stop cleanly");
}

/// Returns the path and error code of each log directory, as reported by DescribeLogDirs.
fn dir_codes(fixture: &mut SteppedNodeFixture) -> Vec<(String, i16)> {
    let request = DescribeLogDirsRequest {
        topics: None,
        ..DescribeLogDirsRequest::default()
    };
    fixture.send(4, &request, |response| {
        response
            .results
            .iter()
            .map(|result| (result.log_dir.to_string(), result.error_code))
            .collect()
    })
}

/// Returns the error code, leader, ISR and offline replicas of each partition from a Metadata response.
fn partition_metadata(
    fixture: &mut SteppedNodeFixture,
    topic: &str,
) -> Vec<(i16, i32, Vec<i32>, Vec<i32>)> {
    let name = Some(topic.to_owned().into());
    let topics = Some(vec![MetadataRequestTopic {
        name,
        ..MetadataRequestTopic::default()
    }]);
    let request = MetadataRequest {
        topics,
        ..MetadataRequest::default()
    };
    fixture.send(12, &request, |response| {
        let mut partitions = response.topics[0].partitions.clone();
        partitions.sort_by_key(|partition| partition.partition_index);
        partitions
            .into_iter()
            .map(|p| (p.error_code, p.leader_id, p.isr_nodes, p.offline_replicas))
            .collect()
    })
}

/// Returns the expected metadata when some partitions are offline. As in Kafka, the last in-sync replica stays in the
/// ISR.
fn expected_metadata(lost: &[bool]) -> Vec<(i16, i32, Vec<i32>, Vec<i32>)> {
    let expected_for = |is_lost: &bool| match is_lost {
        true => (LEADER_NOT_AVAILABLE, -1, vec![1], vec![1]),
        false => (0, 1, vec![1], vec![]),
    };
    lost.iter().map(expected_for).collect()
}

/// A fault to inject into a log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogDirFault {
    MetaPropertiesUnreadable,
    MetaPropertiesMalformed,
    CheckpointMalformed,
    WriteAheadUnreadable,
}

impl LogDirFault {
    const ALL: [LogDirFault; 4] = [
        LogDirFault::MetaPropertiesUnreadable,
        LogDirFault::MetaPropertiesMalformed,
        LogDirFault::CheckpointMalformed,
        LogDirFault::WriteAheadUnreadable,
    ];

    /// Damages a log directory. Returns the faulty disk and a function that repairs the damage.
    fn inject(
        self,
        disk: &FaultyMemDisk,
        dir: &str,
    ) -> (Arc<BreakableDisk>, impl FnOnce() + use<>) {
        let breakable = breakable_disk(disk, "");
        let path = Path::new(dir).join(match self {
            LogDirFault::MetaPropertiesUnreadable | LogDirFault::MetaPropertiesMalformed => {
                "meta.properties"
            }
            LogDirFault::CheckpointMalformed => "log-start-offset-checkpoint",
            LogDirFault::WriteAheadUnreadable => WRITE_AHEAD_FILE,
        });
        let intact = disk.read(&path).expect("the read should succeed");
        match self {
            LogDirFault::MetaPropertiesUnreadable | LogDirFault::WriteAheadUnreadable => {
                *breakable
                    .unreadable_path
                    .lock()
                    .expect("the lock should not be poisoned") = Some(path.clone());
            }
            LogDirFault::MetaPropertiesMalformed | LogDirFault::CheckpointMalformed => {
                disk.replace_atomically(&path, b"\0\0\0\0")
                    .expect("the write should succeed");
            }
        }
        let disk = disk.clone();
        let repair = move || match intact {
            Some(intact) => disk
                .replace_atomically(&path, &intact)
                .expect("the write should succeed"),
            None => disk.remove_file(&path).expect("the file should be removed"),
        };
        (breakable, repair)
    }
}

/// Simulates a disk that is unmounted while the node is running. The node must not recreate the log directory, because
/// mounting the disk again would hide anything written to the mount point.
#[tokio::test]
async fn vanished_log_dir_goes_offline_and_is_not_recreated() {
    let disk = FaultyMemDisk::new(1);
    let (mut fixture, on_second) = start_with_two_dirs(&disk);
    disk.remove_file(Path::new("/d2/meta.properties"))
        .expect("the file should be removed");
    fixture.create_topic("new", PARTITIONS);
    assert!((0..PARTITIONS).all(|index| !has_partition_dir(&disk, "/d2", "new", index)));
    fixture.advance_millis(2_000);
    assert_eq!(
        dir_codes(&mut fixture),
        [("/d1".to_owned(), 0), ("/d2".to_owned(), STORAGE_ERROR)]
    );
    assert_eq!(
        partition_metadata(&mut fixture, "t"),
        expected_metadata(&on_second)
    );
    for (code, is_lost) in fixture
        .produce("t", PARTITIONS, -1)
        .into_iter()
        .zip(&on_second)
    {
        assert_eq!(
            code,
            if *is_lost { STORAGE_ERROR } else { 0 },
            "{on_second:?}"
        );
    }
}

#[tokio::test]
async fn log_dir_that_fails_at_startup_goes_offline_without_affecting_other_log_dirs() {
    for (damage, clean) in LogDirFault::ALL
        .into_iter()
        .flat_map(|damage| [(damage, false), (damage, true)])
    {
        if damage == LogDirFault::WriteAheadUnreadable && clean {
            continue;
        }
        let disk = FaultyMemDisk::new(1);
        let (fixture, on_second) = start_with_two_dirs(&disk);
        let disk = if clean {
            stop_cleanly(fixture);
            disk
        } else {
            drop(fixture);
            disk.crash()
        };
        let (breakable, repair) = damage.inject(&disk, "/d2");
        let mut fixture =
            SteppedNodeFixture::start_seeded(Arc::clone(&breakable) as Arc<dyn Disk>, &DIRS, 6);
        assert_eq!(
            fixture.node.failure_reason(),
            None,
            "{damage:?}: the node should keep running on the remaining log dir"
        );
        fixture.advance_millis(2_000);
        assert_eq!(
            dir_codes(&mut fixture),
            [("/d1".to_owned(), 0), ("/d2".to_owned(), STORAGE_ERROR)],
            "{damage:?}"
        );
        assert_eq!(
            partition_metadata(&mut fixture, "t"),
            expected_metadata(&on_second),
            "{damage:?}, clean: {clean}"
        );
        for (code, is_lost) in fixture
            .produce("t", PARTITIONS, -1)
            .into_iter()
            .zip(&on_second)
        {
            assert_eq!(
                code,
                if *is_lost { STORAGE_ERROR } else { 0 },
                "{damage:?}, clean: {clean}, {on_second:?}"
            );
        }
        let recreated = (0..PARTITIONS).filter(|index| {
            has_partition_dir(&disk, "/d1", "t", *index)
                && has_partition_dir(&disk, "/d2", "t", *index)
        });
        assert_eq!(recreated.count(), 0, "{damage:?}");
        fixture.create_topic("new", PARTITIONS);
        assert_eq!(
            fixture.produce("new", PARTITIONS, -1),
            [0; PARTITIONS as usize],
            "{damage:?}"
        );
        assert!(
            (0..PARTITIONS).all(|index| has_partition_dir(&disk, "/d1", "new", index)),
            "{damage:?}"
        );
        fixture.advance_millis(2_000);
        stop_cleanly(fixture);
        repair();
        let mut fixture = SteppedNodeFixture::start(Arc::new(disk), &DIRS);
        let expected: Vec<_> = on_second
            .iter()
            .map(|was_lost| (0, if *was_lost { 1 } else { 2 }))
            .collect();
        assert_eq!(
            fixture.offset_ranges("t"),
            expected,
            "{damage:?}, clean: {clean}"
        );
        assert_eq!(
            partition_metadata(&mut fixture, "t"),
            expected_metadata(&[false; PARTITIONS as usize]),
            "{damage:?}: the log dir should be online again"
        );
        assert_eq!(
            fixture.produce("t", PARTITIONS, -1),
            [0; PARTITIONS as usize],
            "{damage:?}: the log dir should be online again"
        );
        assert_eq!(
            fixture.produce("new", PARTITIONS, -1),
            [0; PARTITIONS as usize],
            "{damage:?}"
        );
    }
}

#[tokio::test]
async fn partitions_of_failed_log_dir_have_no_leader_until_it_returns() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &DIRS);
    let breakable = breakable_disk(&disk, "");
    breakable.fail_writes.store(true, Ordering::Relaxed);
    let mut fixture = SteppedNodeFixture::start(Arc::clone(&breakable) as Arc<dyn Disk>, &DIRS);
    fixture.create_topic("t", PARTITIONS);
    fixture.advance_millis(1);
    assert_eq!(
        partition_metadata(&mut fixture, "t"),
        expected_metadata(&[false; PARTITIONS as usize])
    );
    let on_second: Vec<bool> = (0..PARTITIONS)
        .map(|index| has_partition_dir(&disk, "/d2", "t", index))
        .collect();
    let expected: Vec<i16> = on_second
        .iter()
        .map(|second| if *second { STORAGE_ERROR } else { 0 })
        .collect();
    assert_eq!(fixture.produce("t", PARTITIONS, -1), expected);
    // The controller is notified on the next housekeeping tick, without waiting for the next heartbeat.
    fixture.advance_millis(1);
    assert_eq!(
        partition_metadata(&mut fixture, "t"),
        expected_metadata(&on_second)
    );
    assert_eq!(
        fixture.produce("t", PARTITIONS, -1),
        expected,
        "leaderless partitions should still report the storage error"
    );
    stop_cleanly(fixture);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk.crash()), &DIRS);
    assert_eq!(
        partition_metadata(&mut fixture, "t"),
        expected_metadata(&[false; PARTITIONS as usize]),
        "the log dir should be online again"
    );
    assert_eq!(
        fixture.produce("t", PARTITIONS, -1),
        [0; PARTITIONS as usize]
    );
}

fn try_start_node(disk: Arc<dyn Disk>, dirs: &[&str]) -> Result<SteppedNode, StartError> {
    SteppedNode::start(
        node_config(dirs, &[]),
        &test_environment(disk, &Arc::default()),
    )
}

#[tokio::test]
async fn node_does_not_start_without_its_metadata_dir() {
    for damage in LogDirFault::ALL {
        let disk = FaultyMemDisk::new(1);
        drop(start_with_two_dirs(&disk));
        let disk = disk.crash();
        let (breakable, repair) = damage.inject(&disk, "/d1");
        let started = try_start_node(breakable, &DIRS);
        assert!(
            matches!(started, Err(StartError::Log(_))),
            "{damage:?}: {:?}",
            started.err()
        );
        repair();
        assert!(try_start_node(Arc::new(disk), &DIRS).is_ok(), "{damage:?}");
    }
}

#[test]
fn startup_fails_if_a_log_dir_is_unformatted_locked_or_belongs_to_another_node() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &DIRS);
    let store = |cluster_id: &str, node_id: i32| {
        let log_dirs = [(Path::new("/d2"), Uuid(9))];
        format_log_dirs(&disk, cluster_id, node_id, &log_dirs, None)
            .expect("formatting should succeed");
    };
    let reason = |disk: &FaultyMemDisk| {
        try_start_node(Arc::new(disk.clone()), &DIRS)
            .err()
            .expect("the node should fail to start")
            .to_string()
    };
    store(CLUSTER_ID, 2);
    assert_eq!(reason(&disk), "/d2 belongs to node 2, but this is node 1");
    store("another", 1);
    assert_eq!(
        reason(&disk),
        "/d2 belongs to cluster another, but another log directory belongs to cluster 4L6g3nShT-eMCtK--X86sw"
    );
    store(CLUSTER_ID, 1);
    let lock = disk
        .lock(Path::new("/d2/.lock"))
        .expect("locking should succeed")
        .expect("the lock should be free");
    assert_eq!(
        reason(&disk),
        "the log dir /d2 is in use by another process"
    );
    drop(lock);
    disk.remove_file(Path::new("/d2/meta.properties"))
        .expect("the file should be removed");
    let reason = reason(&disk);
    let safe_step = "the log dir /d2 is not formatted: if it has held data, mount its disk";
    assert!(reason.starts_with(safe_step), "{reason}");
}

#[test]
fn healthz_and_metrics_report_log_dir_that_failed_at_startup() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &DIRS);
    let (breakable, _) = LogDirFault::MetaPropertiesUnreadable.inject(&disk, "/d2");
    let config = node_config(&DIRS, &[("thalweg.metrics.listen", "127.0.0.1:0")]);
    let environment = NodeEnvironment {
        disk: breakable,
        network: NetworkMode::Sockets,
        ..NodeEnvironment::real()
    };
    let node = Node::start(config, environment).expect("the node should start");
    let metrics = node
        .metrics_addr()
        .expect("the node should have a metrics listener");
    assert_eq!(
        http_get(metrics, "/healthz")
            .expect("the metrics listener should respond")
            .1,
        "offline log dirs: /d2\n"
    );

    // This single node has the default replication factors, which must not keep more nodes from being started.
    let (status, reason) =
        http_get(metrics, "/readyz").expect("the metrics listener should respond");
    assert!(
        status.contains(" 503 ") && reason.contains("__consumer_offsets needs 3 brokers"),
        "{status}: {reason}"
    );
    assert_eq!(
        http_get(metrics, "/readyz/in-sync")
            .expect("the metrics listener should respond")
            .1,
        "ready\n"
    );
    let (_, metrics) = http_get(metrics, "/metrics").expect("the metrics listener should respond");
    assert!(
        metrics.contains("\nthalweg_offline_log_dirs 1\n"),
        "{metrics}"
    );
    assert_eq!(node.failure_reason(), None);
    node.shutdown().expect("the node should stop cleanly");
    assert!(
        disk.read(Path::new("/d1/.kafka_cleanshutdown"))
            .expect("the read should succeed")
            .is_some()
    );
    assert!(
        disk.read(Path::new("/d2/.kafka_cleanshutdown"))
            .expect("the read should succeed")
            .is_none()
    );
}
