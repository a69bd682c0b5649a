//! Stray replicas are deleted when the metadata proves them obsolete, or after a delay, but never if the metadata is
//! lost.

use super::*;
use partition_log::MetaProperties;

const DIRS: [&str; 2] = ["/d1", "/d2"];
const DAY_MS: u64 = 86_400_000;

/// Starts a node that keeps its metadata in `/d1` and its partitions in `log_dir`.
fn start(disk: &FaultyMemDisk, log_dir: &str, seed: u64) -> SteppedNodeFixture {
    let config = node_config(&[log_dir], &[("metadata.log.dir", "/d1")]);
    let mut fixture = SteppedNodeFixture::start_with(Arc::new(disk.clone()), config, seed);
    fixture.tick();
    fixture
}

fn disk_with_topics(topics: &[&str]) -> FaultyMemDisk {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &DIRS);
    let mut fixture = start(&disk, "/d2", 5);
    for topic in topics {
        fixture.create_topic(topic, 1);
        assert_eq!(fixture.produce(topic, 1, -1), [0]);
    }
    disk
}

/// Returns the partition directories in `/d2`, without the random part of their names.
fn partition_dirs(disk: &FaultyMemDisk) -> Vec<String> {
    let names = disk
        .list_names(Path::new("/d2"))
        .expect("the directory should be listed");
    let shorten = |name: String| {
        name.split_once('.')
            .map_or(name.clone(), |(tp, rest)| format!("{tp}{}", &rest[32..]))
    };
    names
        .into_iter()
        .filter(|(_, is_dir)| *is_dir)
        .map(|(name, _)| shorten(name))
        .collect()
}

#[tokio::test]
async fn replica_of_a_topic_deleted_while_its_log_dir_was_absent_is_deleted() {
    let disk = disk_with_topics(&["t"]);
    start(&disk, "/d1", 6).delete_topic("t");
    assert_eq!(partition_dirs(&disk), ["t-0"]);
    drop(start(&disk, "/d2", 7));
    assert_eq!(partition_dirs(&disk), [""; 0]);
}

#[tokio::test]
async fn unexplained_replica_is_reported_and_deleted_after_the_retention_time_across_restarts() {
    let disk = disk_with_topics(&["t"]);
    disk.create_dir(Path::new("/d2/u-0"))
        .expect("the directory should be created");
    let mut fixture = start(&disk, "/d2", 6);
    assert!(
        fixture
            .node
            .scrape_metrics()
            .await
            .contains("\nthalweg_stray_replicas 1\n")
    );
    fixture.advance_millis(6 * DAY_MS);
    assert_eq!(partition_dirs(&disk), ["t-0", "u-0-stray"]);
    let SteppedNodeFixture {
        node,
        connection,
        clock,
    } = fixture;
    drop((node, connection));
    clock.advance(2 * DAY_MS);
    let config = node_config(&["/d2"], &[("metadata.log.dir", "/d1")]);
    let environment = NodeEnvironment {
        seed: 7,
        ..test_environment(Arc::new(disk.clone()), &clock)
    };
    let mut node = SteppedNode::start(config, &environment).expect("the node should start");
    for (millis, expected) in [(600_000, &["t-0", "u-0-stray"][..]), (3_600_000, &["t-0"])] {
        clock.advance(millis);
        node.run_housekeeping();
        assert_eq!(
            partition_dirs(&disk),
            expected,
            "the stray should expire only after an hour of uptime"
        );
    }
    assert!(
        node.scrape_metrics()
            .await
            .contains("\nthalweg_stray_replicas 0\n")
    );
}

/// Does what `thalweg storage recover-metadata` does.
fn recover_metadata(disk: &FaultyMemDisk) {
    let config = node_config(&["/d2"], &[("metadata.log.dir", "/d1")]);
    let meta = MetaProperties::load(disk, Path::new("/d1"))
        .expect("meta.properties should be readable")
        .expect("the directory should be formatted");
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());

    raft_runtime::MetadataCopy::read(disk, &config, &meta)
        .expect("the metadata should be readable")
        .recover(&shared, Timestamp(1_790_000_000_000))
        .expect("the metadata should be recovered");
}

/// Regression test: the recovery started from the empty log that had replaced the only copy of the metadata.
#[tokio::test]
async fn recovery_uses_metadata_that_was_set_aside_as_damaged() {
    let disk = disk_with_topics(&["t"]);
    let dir = Path::new("/d1/__cluster_metadata-0");
    let segment = "00000000000000000000.log";
    disk.create_dir(&dir.join("damaged-1")).unwrap();
    disk.rename(&dir.join(segment), &dir.join("damaged-1").join(segment))
        .unwrap();

    recover_metadata(&disk);

    assert_eq!(start(&disk, "/d2", 6).produce("t", 1, -1), [0]);
    assert_eq!(partition_dirs(&disk), ["t-0"]);
}

/// Regression test: a topic that the metadata had forgotten was deleted after the retention time.
#[tokio::test]
async fn node_with_damaged_metadata_serves_only_after_a_recovery_and_keeps_forgotten_topics() {
    let disk = disk_with_topics(&["t"]);
    let mut fixture = start(&disk, "/d2", 6);
    fixture.create_topic("forgotten", 1);
    fixture.advance_millis(6_000);
    fixture.node.stop().expect("the node should stop cleanly");

    let segment = Path::new("/d1/__cluster_metadata-0/00000000000000000000.log");
    let mut bytes = disk
        .read(segment)
        .expect("the segment should be readable")
        .expect("the segment should exist");
    let name_at = bytes
        .windows(9)
        .position(|window| window == b"forgotten")
        .expect("the segment should have the topic");
    bytes[name_at] ^= 1;
    disk.replace_atomically(segment, &bytes)
        .expect("the segment should be written");

    let error = start_error(&disk);
    assert!(error.contains("storage recover-metadata"), "{error}");

    recover_metadata(&disk);
    let mut fixture = start(&disk, "/d2", 7);
    assert_eq!(fixture.produce("t", 1, -1), [0]);
    assert_eq!(fixture.offset_ranges("t"), [(0, 2)]);

    fixture.advance_millis(30 * DAY_MS);
    assert_eq!(partition_dirs(&disk), ["forgotten-0-stray", "t-0"]);
}

fn start_error(disk: &FaultyMemDisk) -> String {
    let config = node_config(&["/d2"], &[("metadata.log.dir", "/d1")]);
    let environment = test_environment(Arc::new(disk.clone()), &Arc::default());

    match SteppedNode::start(config, &environment) {
        Ok(_) => panic!("the node should refuse to start"),
        Err(error) => error.to_string(),
    }
}

#[tokio::test]
async fn replicas_are_kept_forever_after_the_metadata_was_wiped() {
    let disk = disk_with_topics(&["t", "u"]);
    start(&disk, "/d2", 9).advance_millis(6_000);
    disk.remove_dir_all(Path::new("/d1"))
        .expect("the directory should be removed");
    format_storage(&disk, &["/d1"]);

    let error = start_error(&disk);
    assert!(
        error.contains("The controllers have lost metadata"),
        "{error}"
    );
    assert_eq!(partition_dirs(&disk), ["t-0", "u-0"]);

    recover_metadata(&disk);
    start(&disk, "/d2", 6).create_topic("t", 1);
    // At this startup, the metadata knows a topic on this node again.
    let mut fixture = start(&disk, "/d2", 7);
    fixture.advance_millis(30 * DAY_MS);
    assert_eq!(partition_dirs(&disk), ["t-0", "t-0-stray", "u-0-stray"]);
}

/// Regression test: a quarantined log, or a stray that Apache Kafka left, expired although it may be the only copy.
#[tokio::test]
async fn stray_that_was_not_marked_to_expire_is_kept() {
    let disk = disk_with_topics(&["t"]);
    let stray = format!("/d2/u-0.{}-stray", "a".repeat(32));
    disk.create_dir(Path::new(&stray))
        .expect("the directory should be created");
    let mut fixture = start(&disk, "/d2", 6);
    fixture.advance_millis(30 * DAY_MS);
    assert!(
        fixture
            .node
            .scrape_metrics()
            .await
            .contains("\nthalweg_stray_replicas 1\n")
    );
    assert_eq!(partition_dirs(&disk), ["t-0", "u-0-stray"]);
}
