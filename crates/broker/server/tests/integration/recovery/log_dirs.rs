//! Tests that add and remove log directories, and tests in which several log directories contain a partition directory
//! with the same name.

use super::{
    CLUSTER_ID, ManualClock, STORAGE_ERROR, SteppedNodeFixture, directory_id, format_storage,
    format_storage_with, node_config, test_environment,
};
use partition_log::{Disk, DiskFile, DiskWrapper, FaultyMemDisk, OpenMode};
use protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use protocol::messages::partition_record::PartitionRecord;
use protocol::messages::register_broker_record::RegisterBrokerRecord;
use protocol::messages::topic_record::TopicRecord;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use thalweg_server::SteppedNode;
use types::Uuid;

/// Sets the metadata log directory explicitly, so that it does not depend on the order of `log.dirs`.
const METADATA_DIR: (&str, &str) = ("metadata.log.dir", "/d1");

fn start_node(disk: &FaultyMemDisk, dirs: &[&str]) -> SteppedNodeFixture {
    start_seeded(disk, dirs, 5)
}

/// Starts a node with the given random seed. Use a different seed for each start to avoid generating the same topic IDs
/// again.
fn start_seeded(disk: &FaultyMemDisk, dirs: &[&str], seed: u64) -> SteppedNodeFixture {
    SteppedNodeFixture::start_with(
        Arc::new(disk.clone()),
        node_config(dirs, &[METADATA_DIR]),
        seed,
    )
}

fn dir_exists(disk: &FaultyMemDisk, dir: &str) -> bool {
    disk.list_entries(Path::new(dir)).is_ok()
}

/// Returns which partitions of `t` are in `dir`.
fn partitions_in_dir(disk: &FaultyMemDisk, dir: &str, partitions: i32) -> Vec<bool> {
    (0..partitions)
        .map(|index| dir_exists(disk, &format!("{dir}/t-{index}")))
        .collect()
}

/// Returns the number of offline replicas that Metadata reports for each partition of `t`.
fn offline_replicas(fixture: &mut SteppedNodeFixture) -> Vec<usize> {
    let topic = MetadataRequestTopic {
        name: Some("t".into()),
        ..MetadataRequestTopic::default()
    };
    let request = MetadataRequest {
        topics: Some(vec![topic]),
        ..MetadataRequest::default()
    };
    fixture.send(12, &request, |response| {
        let mut partitions: Vec<_> = response.topics[0].partitions.iter().collect();
        partitions.sort_by_key(|partition| partition.partition_index);
        partitions
            .iter()
            .map(|partition| partition.offline_replicas.len())
            .collect()
    })
}

/// Copies a directory and its files.
fn copy_dir(disk: &FaultyMemDisk, from: &str, to: &str) {
    copy_dir_to_disk(disk, from, disk, to);
}

/// Copies a directory and its files to another disk.
fn copy_dir_to_disk(disk: &FaultyMemDisk, from: &str, other: &FaultyMemDisk, to: &str) {
    other
        .create_dir(Path::new(to))
        .expect("the directory should be created");
    for entry in disk
        .list_entries(Path::new(from))
        .expect("the directory should be listed")
    {
        let bytes = disk
            .read(&Path::new(from).join(&entry.name))
            .expect("the read should succeed")
            .expect("the file should exist");
        let file = other
            .open(&Path::new(to).join(&entry.name), OpenMode::Truncate)
            .expect("the file should exist");
        file.write_all_at(&[&bytes], 0)
            .expect("the write should succeed");
    }
    other
        .sync_filesystem(Path::new("/"))
        .expect("the sync should succeed");
}

/// Creates a topic with four partitions across two log directories, each with five acknowledged records. Also returns
/// which partitions are in the second directory.
fn start_with_four_partitions(disk: &FaultyMemDisk) -> (SteppedNodeFixture, Vec<bool>) {
    format_storage(disk, &["/d1", "/d2"]);
    let mut fixture = start_node(disk, &["/d1", "/d2"]);
    fixture.create_topic("t", 4);
    (0..5).for_each(|_| assert_eq!(fixture.produce("t", 4, -1), [0; 4]));
    let in_second = partitions_in_dir(disk, "/d2", 4);
    assert_eq!(in_second.iter().filter(|second| **second).count(), 2);
    (fixture, in_second)
}

/// An in-flight request to another node may keep a reference to this node after its threads have stopped. That
/// reference must not keep the log directories locked.
#[tokio::test]
async fn stopped_node_releases_log_dirs_while_still_referenced() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let SteppedNodeFixture {
        node,
        connection: still_held,
        ..
    } = start_node(&disk, &["/d1"]);
    drop(node);
    let mut next = start_node(&disk, &["/d1"]);
    next.create_topic("t", 1);
    drop(still_held);
    assert!(dir_exists(&disk, "/d1/t-0"));
}

#[tokio::test]
async fn partitions_of_omitted_log_dir_are_offline_until_it_returns() {
    for controller_was_notified in [true, false] {
        let disk = FaultyMemDisk::new(1);
        let (mut fixture, in_second) = start_with_four_partitions(&disk);
        if controller_was_notified {
            fixture.advance_millis(2_000);
        }
        drop(fixture);
        let mut disk = disk.crash();
        let expected: Vec<i16> = in_second
            .iter()
            .map(|second| if *second { STORAGE_ERROR } else { 0 })
            .collect();
        // Start twice without `/d2`. By the second start, only the cluster metadata still refers to that directory.
        for _ in 0..2 {
            let mut fixture = start_seeded(&disk, &["/d1"], 6);
            assert_eq!(
                fixture.produce("t", 4, -1),
                expected,
                "lost partitions should not be re-created (controller notified: {controller_was_notified})"
            );
            assert_eq!(fixture.offset_ranges("t").len(), 2);
            let offline: Vec<bool> = offline_replicas(&mut fixture)
                .iter()
                .map(|count| *count == 1)
                .collect();
            assert_eq!(offline, in_second);
            fixture.create_topic("another", 2);
            assert_eq!(
                fixture.produce("another", 2, -1),
                [0, 0],
                "new partitions should be created in the remaining log dir"
            );
            fixture.delete_topic("another");
            drop(fixture);
            disk = disk.crash();
        }
        for order in [["/d1", "/d2"], ["/d2", "/d1"]] {
            let disk = disk.crash();
            let mut fixture = start_node(&disk, &order);
            let ends: Vec<(i64, i64)> = in_second
                .iter()
                .map(|second| (0, if *second { 5 } else { 7 }))
                .collect();
            assert_eq!(fixture.offset_ranges("t"), ends, "{order:?}");
            assert_eq!(fixture.produce("t", 4, -1), [0; 4]);
            assert_eq!(offline_replicas(&mut fixture), [0; 4]);
        }
    }
}

#[tokio::test]
async fn topic_in_omitted_log_dir_can_be_deleted_and_recreated() {
    let disk = FaultyMemDisk::new(1);
    let (mut fixture, in_second) = start_with_four_partitions(&disk);
    fixture.advance_millis(2_000);
    drop(fixture);
    let disk = disk.crash();
    let mut fixture = start_seeded(&disk, &["/d1"], 6);
    fixture.delete_topic("t");
    fixture.create_topic("t", 4);
    assert_eq!(fixture.produce("t", 4, -1), [0; 4]);
    drop(fixture);
    for order in [["/d1", "/d2"], ["/d2", "/d1"]] {
        let disk = disk.crash();
        let fixture = start_node(&disk, &order);
        assert_eq!(fixture.offset_ranges("t"), [(0, 1); 4], "{order:?}");
        let strays = disk
            .list_names(Path::new("/d2"))
            .expect("the directory should be listed")
            .into_iter()
            .filter(|(name, _)| name.ends_with("-delete"));
        assert_eq!(
            strays.count(),
            2,
            "the old topic's partitions in the second log dir should be deleted"
        );
        assert!(
            partitions_in_dir(&disk, "/d1", 4)
                .iter()
                .all(|exists| *exists),
            "{in_second:?}"
        );
    }
}

/// A disk that fails to rename the directory of `t-0` while `fail_renames` is set.
#[derive(Debug)]
struct FailingRenameDisk {
    inner: FaultyMemDisk,
    fail_renames: AtomicBool,
}

impl DiskWrapper for FailingRenameDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.inner
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if self.fail_renames.load(Ordering::Relaxed) && from.ends_with("t-0") {
            return Err(io::Error::other("no space left on device"));
        }
        self.inner.rename(from, to)
    }
}

#[tokio::test]
async fn topic_id_decides_between_partition_directories_with_the_same_name() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1", "/d2"]);
    let failing_disk = Arc::new(FailingRenameDisk {
        inner: disk.clone(),
        fail_renames: AtomicBool::new(true),
    });
    let mut fixture =
        SteppedNodeFixture::start(Arc::clone(&failing_disk) as Arc<dyn Disk>, &["/d1", "/d2"]);
    fixture.create_topic("x", 1);
    fixture.create_topic("t", 1);
    assert!(dir_exists(&disk, "/d2/t-0"));
    assert_eq!(fixture.produce("t", 1, -1), [0]);
    fixture.delete_topic("t");
    fixture.delete_topic("x");
    fixture.create_topic("t", 1);
    assert!(
        dir_exists(&disk, "/d1/t-0") && dir_exists(&disk, "/d2/t-0"),
        "the old topic's directory should remain after the failed rename"
    );
    (0..3).for_each(|_| assert_eq!(fixture.produce("t", 1, -1), [0]));
    drop(fixture);
    for order in [["/d1", "/d2"], ["/d2", "/d1"]] {
        let disk = disk.crash();
        let fixture = start_node(&disk, &order);
        assert_eq!(fixture.offset_ranges("t"), [(0, 3)], "{order:?}");
        assert!(dir_exists(&disk, "/d1/t-0") && !dir_exists(&disk, "/d2/t-0"));
    }
}

#[tokio::test]
async fn duplicate_partition_directories_fail_startup_without_changes() {
    let disk = FaultyMemDisk::new(1);
    let (fixture, in_second) = start_with_four_partitions(&disk);
    let SteppedNodeFixture {
        node, connection, ..
    } = fixture;
    drop(connection);
    node.stop().expect("the node should stop cleanly");
    let index = in_second
        .iter()
        .position(|second| !second)
        .expect("a partition should be in the first log dir");
    copy_dir(&disk, &format!("/d1/t-{index}"), &format!("/d2/t-{index}"));
    let clock = Arc::new(ManualClock::default());
    let result = SteppedNode::start(
        node_config(&["/d1", "/d2"], &[]),
        &test_environment(Arc::new(disk.clone()), &clock),
    );
    let reason = result.err().expect("refused").to_string();
    assert!(
        reason.contains(&format!("/d1/t-{index} and /d2/t-{index}")),
        "{reason}"
    );
    let marker = |dir: &str| {
        disk.read(&Path::new(dir).join(".kafka_cleanshutdown"))
            .expect("the read should succeed")
    };
    assert!(
        marker("/d1").is_some() && marker("/d2").is_some(),
        "the next start should not need recovery"
    );
    disk.remove_dir_all(Path::new(&format!("/d2/t-{index}")))
        .expect("the duplicate directory should be removed");
    assert_eq!(
        start_node(&disk, &["/d1", "/d2"]).offset_ranges("t"),
        [(0, 5); 4]
    );
}

#[tokio::test]
async fn metadata_is_updated_when_a_partition_is_moved_manually_to_another_log_dir() {
    let disk = FaultyMemDisk::new(1);
    let (mut fixture, in_second) = start_with_four_partitions(&disk);
    fixture.advance_millis(2_000);
    drop(fixture);
    let disk = disk.crash();
    for (index, _) in in_second.iter().enumerate().filter(|(_, second)| **second) {
        copy_dir(&disk, &format!("/d2/t-{index}"), &format!("/d1/t-{index}"));
        disk.remove_dir_all(Path::new(&format!("/d2/t-{index}")))
            .expect("the directory should be removed");
    }
    disk.sync_filesystem(Path::new("/"))
        .expect("the sync should succeed");
    drop(start_node(&disk, &["/d1", "/d2"]));
    let disk = disk.crash();
    let mut fixture = start_node(&disk, &["/d1"]);
    assert_eq!(fixture.offset_ranges("t"), [(0, 5); 4]);
    assert_eq!(offline_replicas(&mut fixture), [0; 4]);
}

#[tokio::test]
async fn partitions_of_a_reformatted_log_dir_stay_offline_instead_of_being_recreated() {
    let disk = FaultyMemDisk::new(1);
    let (mut fixture, in_second) = start_with_four_partitions(&disk);
    fixture.advance_millis(2_000);
    drop(fixture);
    let disk = disk.crash();
    disk.remove_dir_all(Path::new("/d2"))
        .expect("the directory should be removed");
    let log_dirs = [(Path::new("/d2"), Uuid(1 << 100))];
    raft_runtime::format_log_dirs(&disk, CLUSTER_ID, 1, &log_dirs, None)
        .expect("formatting should succeed");
    let mut fixture = start_node(&disk, &["/d1", "/d2"]);
    let expected: Vec<i16> = in_second
        .iter()
        .map(|second| if *second { STORAGE_ERROR } else { 0 })
        .collect();
    assert_eq!(fixture.produce("t", 4, -1), expected);
}

#[tokio::test]
async fn failed_rename_of_deleted_partition_takes_log_dir_offline() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1", "/d2"]);
    let failing_disk = Arc::new(FailingRenameDisk {
        inner: disk.clone(),
        fail_renames: AtomicBool::new(true),
    });
    let mut fixture =
        SteppedNodeFixture::start(Arc::clone(&failing_disk) as Arc<dyn Disk>, &["/d1", "/d2"]);
    ["x", "t", "y", "z"]
        .iter()
        .for_each(|topic| fixture.create_topic(topic, 1));
    assert!(dir_exists(&disk, "/d2/t-0") && dir_exists(&disk, "/d2/z-0"));
    fixture.delete_topic("t");
    fixture.run_group_commits();
    assert_eq!(fixture.produce("z", 1, -1), [STORAGE_ERROR]);
    assert_eq!(fixture.produce("y", 1, -1), [0]);
    assert_eq!(
        fixture.node.failure_reason(),
        None,
        "the node should keep running on the remaining log dir"
    );
    fixture.create_topic("t", 1);
    assert!(dir_exists(&disk, "/d1/t-0"));
}

#[tokio::test]
async fn existing_directory_with_the_name_of_a_new_partition_is_marked_stray() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let mut fixture = start_node(&disk, &["/d1"]);
    fixture.create_topic("x", 1);
    (0..3).for_each(|_| assert_eq!(fixture.produce("x", 1, -1), [0]));
    copy_dir(&disk, "/d1/x-0", "/d1/t-0");
    fixture.create_topic("t", 1);
    assert_eq!(fixture.produce("t", 1, -1), [0]);
    assert_eq!(fixture.offset_ranges("t"), [(0, 1)]);
    let names = disk
        .list_names(Path::new("/d1"))
        .expect("the directory should be listed");
    let stray = names
        .iter()
        .find(|(name, _)| name.starts_with("t-0.") && name.ends_with("-stray"))
        .expect("the directory should be marked stray");
    let log = Path::new("/d1")
        .join(&stray.0)
        .join("00000000000000000000.log");
    assert_eq!(
        disk.file_len(&log).ok(),
        disk.file_len(Path::new("/d1/x-0/00000000000000000000.log"))
            .ok()
    );
}

/// A disk that fails to create the directories of `t-0` and `t-1`.
#[derive(Debug)]
struct FailingMkdirDisk(FaultyMemDisk);

impl DiskWrapper for FailingMkdirDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.0
    }
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let is_of_t = path.ends_with("t-0") || path.ends_with("t-1");
        if is_of_t {
            Err(io::Error::other("input/output error"))
        } else {
            self.0.create_dir(path)
        }
    }
}

#[tokio::test]
async fn failed_partition_creation_takes_log_dir_offline() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1", "/d2"]);
    let mut fixture =
        SteppedNodeFixture::start(Arc::new(FailingMkdirDisk(disk.clone())), &["/d1", "/d2"]);
    ["x", "t"]
        .iter()
        .for_each(|topic| fixture.create_topic(topic, 1));
    fixture.run_group_commits();
    assert_eq!(fixture.produce("t", 1, -1), [STORAGE_ERROR]);
    assert_eq!(fixture.produce("x", 1, -1), [0]);
    ["y", "z"]
        .iter()
        .for_each(|topic| fixture.create_topic(topic, 1));
    assert!(
        dir_exists(&disk, "/d1/y-0") && dir_exists(&disk, "/d1/z-0"),
        "the second log dir should get no new partitions"
    );
}

#[tokio::test]
async fn partition_whose_creation_failed_is_created_when_its_log_dir_returns() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1", "/d2"]);
    let mut fixture =
        SteppedNodeFixture::start(Arc::new(FailingMkdirDisk(disk.clone())), &["/d1", "/d2"]);
    ["x", "t"]
        .iter()
        .for_each(|topic| fixture.create_topic(topic, 1));
    assert!(dir_exists(&disk, "/d1/x-0") && !dir_exists(&disk, "/d2/t-0"));
    drop(fixture);
    let mut disk = disk.crash();
    for _ in 0..2 {
        let mut fixture = start_seeded(&disk, &["/d1"], 6);
        assert_eq!(
            fixture.produce("t", 1, -1),
            [STORAGE_ERROR],
            "the partition should stay assigned to the log dir chosen at creation"
        );
        drop(fixture);
        disk = disk.crash();
    }
    for order in [["/d1", "/d2"], ["/d2", "/d1"]] {
        let disk = disk.crash();
        let mut fixture = start_node(&disk, &order);
        assert_eq!(fixture.produce("t", 1, -1), [0], "{order:?}");
        assert_eq!(offline_replicas(&mut fixture), [0]);
        assert!(dir_exists(&disk, "/d2/t-0"));
    }
}

/// Regression test, found by the simulator. A clean shutdown bumps each partition's leader epoch, and the node took the
/// higher epoch as a sign that the partition had moved. As a result, it treated a partition as lost if the partition's
/// directory had not been created yet.
#[tokio::test]
async fn partition_without_a_directory_is_not_marked_lost_after_a_leader_epoch_bump() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1", "/d2"]);
    let mut fixture = start_node(&disk, &["/d1", "/d2"]);
    fixture.create_topic("t", 2);
    super::failed_dirs::stop_cleanly(fixture);
    // Remove the partition directories to simulate a topic that was created during shutdown, too late for the node to
    // create them.
    let in_second = partitions_in_dir(&disk, "/d2", 2);
    for (index, is_second) in in_second.iter().enumerate() {
        let dir = format!("/d{}/t-{index}", 1 + usize::from(*is_second));
        disk.remove_dir_all(Path::new(&dir))
            .expect("the directory should be removed");
    }
    let mut fixture = start_seeded(&disk, &["/d1"], 7);
    let expected: Vec<i16> = in_second
        .iter()
        .map(|is_second| if *is_second { STORAGE_ERROR } else { 0 })
        .collect();
    assert_eq!(fixture.produce("t", 2, -1), expected);
    drop(fixture);
    let mut fixture = start_seeded(&disk.crash(), &["/d1", "/d2"], 8);
    assert_eq!(fixture.produce("t", 2, -1), [0; 2]);
}

/// Regression test, found by the simulator: partitions created while all log directories were offline were not assigned
/// to any of them. A later start with one log directory missing then marked those partitions as lost.
#[tokio::test]
async fn partition_created_while_all_log_dirs_are_offline_works_once_they_return() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1", "/d2"]);
    let mut fixture =
        SteppedNodeFixture::start(Arc::new(FailingMkdirDisk(disk.clone())), &["/d1", "/d2"]);
    fixture.create_topic("t", 2);
    assert_eq!(fixture.produce("t", 2, -1), [STORAGE_ERROR; 2]);
    let pending = fixture.start_create_topic("x", 2);
    fixture.node.step_quorum();
    fixture.run_group_commits();
    drop((pending, fixture));
    drop(start_seeded(&disk, &["/d1"], 6));
    let mut fixture = start_seeded(&disk.crash(), &["/d1", "/d2"], 7);
    assert_eq!(fixture.produce("x", 2, -1), [0; 2]);
}

#[tokio::test]
async fn concurrently_created_partitions_are_spread_over_log_dirs() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1", "/d2"]);
    let mut fixture = start_node(&disk, &["/d1", "/d2"]);
    let pending: Vec<_> = ["t", "x"]
        .iter()
        .map(|topic| fixture.start_create_topic(topic, 1))
        .collect();
    fixture.run_group_commits();
    let in_first = ["/d1/t-0", "/d1/x-0"].map(|dir| dir_exists(&disk, dir));
    assert_ne!(
        in_first[0], in_first[1],
        "placement should count the first partition before its directory exists"
    );
    assert!(dir_exists(&disk, "/d2/t-0") != dir_exists(&disk, "/d2/x-0"));
    drop(pending);
}

/// Returns a disk with two log directories and a topic whose two partitions are not yet assigned to a log directory.
/// The controller leaves partitions unassigned until the broker reports where it has placed them (KIP-858).
fn disk_with_unassigned_partitions() -> FaultyMemDisk {
    let disk = FaultyMemDisk::new(1);
    let topic_id = Uuid(1 << 100);
    let partition = |partition_id| PartitionRecord {
        partition_id,
        topic_id,
        replicas: vec![1],
        isr: vec![1],
        leader: 1,
        directories: vec![Uuid::UNASSIGNED_DIR],
        ..PartitionRecord::default()
    };
    let log_dirs = vec![directory_id(0), directory_id(1)];
    let broker = RegisterBrokerRecord {
        broker_id: 1,
        log_dirs,
        ..RegisterBrokerRecord::default()
    };
    let topic = TopicRecord {
        name: "t".into(),
        topic_id,
        ..TopicRecord::default()
    };
    format_storage_with(
        &disk,
        &["/d1", "/d2"],
        &[
            (broker.into(), 3),
            (topic.into(), 0),
            (partition(0).into(), 1),
            (partition(1).into(), 1),
        ],
    );
    disk
}

#[tokio::test]
async fn partition_with_unknown_log_dir_is_not_created_while_a_log_dir_is_missing() {
    let disk = disk_with_unassigned_partitions();
    let mut fixture = start_node(&disk, &["/d1", "/d2"]);
    assert_eq!(
        fixture.produce("t", 2, -1),
        [0; 2],
        "with all log dirs present the partitions should be created, as in Kafka"
    );
    let filled = disk.crash();
    drop(fixture);
    let in_second = partitions_in_dir(&filled, "/d2", 2);
    let second = in_second
        .iter()
        .position(|second| *second)
        .expect("a partition should be in the second log dir");
    for has_dir in [false, true] {
        let mut disk = disk_with_unassigned_partitions();
        if has_dir {
            let dir = format!("/d2/t-{second}");
            copy_dir_to_disk(&filled, &dir, &disk, &dir);
        }
        for _ in 0..2 {
            let mut fixture = start_node(&disk, &["/d1"]);
            assert_eq!(
                fixture.produce("t", 2, -1),
                [STORAGE_ERROR; 2],
                "either partition may be in the missing log dir"
            );
            drop(fixture);
            disk = disk.crash();
        }
        let mut fixture = start_node(&disk, &["/d1", "/d2"]);
        let is_found = |at| has_dir && at == second;
        let expected: Vec<i16> = (0..2)
            .map(|at| if is_found(at) { 0 } else { STORAGE_ERROR })
            .collect();
        assert_eq!(
            fixture.produce("t", 2, -1),
            expected,
            "unassigned partitions should not be created once the original log dirs are unknown"
        );
        assert_eq!(
            fixture.offset_ranges("t"),
            if has_dir { vec![(0, 2)] } else { Vec::new() }
        );
    }
}

/// A step in the creation of a partition. Each of these steps runs after the partition's directory has been created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CreationStep {
    CreateSegment,
    WriteTopicId,
    RenameTopicId,
    SyncDirectory,
}

/// A disk on which one step fails in the creation of `t-1` in `/d2`.
#[derive(Debug)]
struct FailingCreationDisk {
    inner: FaultyMemDisk,
    failing_step: CreationStep,
}

impl FailingCreationDisk {
    fn check_step(&self, step: CreationStep, path: &Path) -> io::Result<()> {
        if step == self.failing_step && path.starts_with("/d2/t-1") {
            return Err(io::Error::other("input/output error"));
        }

        Ok(())
    }
}

impl DiskWrapper for FailingCreationDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.inner
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if path.ends_with("00000000000000000000.log") {
            self.check_step(CreationStep::CreateSegment, path)?;
        }
        if path.ends_with("partition.metadata.tmp") {
            self.check_step(CreationStep::WriteTopicId, path)?;
        }

        self.inner.open(path, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.check_step(CreationStep::RenameTopicId, from)?;
        self.inner.rename(from, to)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.check_step(CreationStep::SyncDirectory, path)?;
        self.inner.sync_dir(path)
    }
}

/// Regression test, found by the simulator. A log directory failed while a partition was being created in it. The
/// metadata did not name a log directory for the partition yet, so the node created it again in another one. The next
/// startup then failed, because it found two directories for the partition.
#[tokio::test]
async fn partially_created_partition_is_not_created_again_in_another_log_dir() {
    const DIRS: [&str; 2] = ["/d1", "/d2"];

    for failing_step in [
        CreationStep::CreateSegment,
        CreationStep::WriteTopicId,
        CreationStep::RenameTopicId,
        CreationStep::SyncDirectory,
    ] {
        let disk = disk_with_unassigned_partitions();
        let failing_disk = FailingCreationDisk {
            inner: disk.clone(),
            failing_step,
        };

        let mut fixture = SteppedNodeFixture::start(Arc::new(failing_disk), &DIRS);
        assert_eq!(
            fixture.produce("t", 2, -1),
            [0, STORAGE_ERROR],
            "{failing_step:?}"
        );
        assert!(dir_exists(&disk, "/d2/t-1"), "{failing_step:?}");

        // Any metadata change to a partition that is not open makes the node consider creating it again. A clean
        // shutdown causes such a change, because it removes the partition's leader.
        super::failed_dirs::stop_cleanly(fixture);
        assert!(
            !dir_exists(&disk, "/d1/t-1"),
            "{failing_step:?}: the partition should not get a second directory"
        );

        let mut fixture = start_seeded(&disk, &DIRS, 6);
        assert_eq!(
            fixture.produce("t", 2, -1),
            [0, 0],
            "{failing_step:?}: the partition should work once its log dir is healthy"
        );
    }
}

/// Regression test, found by the simulator. The metadata changed before the controller had learned of the attempt.
#[tokio::test]
async fn partially_created_partition_stays_in_its_log_dir_before_the_failure_is_reported() {
    let disk = disk_with_unassigned_partitions();
    let failing_disk = FailingCreationDisk {
        inner: disk.clone(),
        failing_step: CreationStep::SyncDirectory,
    };

    let fixture = SteppedNodeFixture::start(Arc::new(failing_disk), &["/d1", "/d2"]);
    super::failed_dirs::stop_cleanly(fixture);

    assert!(dir_exists(&disk, "/d2/t-1"));
    assert!(!dir_exists(&disk, "/d1/t-1"));
}

#[tokio::test]
async fn metadata_only_log_dir_gets_no_partitions() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1", "/d2"]);
    let mut fixture = start_node(&disk, &["/d2"]);
    fixture.create_topic("t", 4);
    assert_eq!(fixture.produce("t", 4, -1), [0; 4]);
    assert_eq!(
        partitions_in_dir(&disk, "/d2", 4),
        [true; 4],
        "as in Kafka, which looks for partitions in log.dirs only"
    );
}

#[tokio::test]
async fn node_refuses_to_start_with_a_legacy_message_format() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let mut fixture = start_node(&disk, &["/d1"]);
    fixture.create_topic("t", 1);
    assert_eq!(fixture.produce("t", 1, -1), [0]);
    fixture.node.stop().expect("the node should stop cleanly");

    let segment = Path::new("/d1/t-0/00000000000000000000.log");
    let contents = test_util::legacy_message(0);
    disk.overwrite(segment, &contents);

    let environment = test_environment(Arc::new(disk.clone()), &Arc::default());
    let started = SteppedNode::start(node_config(&["/d1"], &[METADATA_DIR]), &environment);

    let error = started.map(drop).expect_err("the node should not start");
    assert!(error.to_string().contains("storage convert"), "{error}");
    let found = disk.read(segment).expect("the segment should be readable");
    assert_eq!(found, Some(contents));
}
