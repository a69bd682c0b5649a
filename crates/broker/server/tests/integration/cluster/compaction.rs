//! Log cleaner tests with a running node on a real disk.

use super::nodes::{Cluster, wait_until};
use crate::cluster::connect_client;
use client::{
    Admin, Client, CommittedOffset, ConfigResource, Consumer, ConsumerOptions, Isolation, NewTopic,
    Producer, ProducerOptions, ProducerRecord, Start,
};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::PathBuf;

/// The minimum segment size.
const SEGMENT_BYTES: u64 = 1 << 20;
const FILLER_VALUE: [u8; 1_000] = [b'.'; 1_000];

async fn create_topic(client: &Client, name: &str) {
    let configs = [
        ("cleanup.policy", "compact".to_owned()),
        ("min.cleanable.dirty.ratio", "0.01".to_owned()),
        ("segment.bytes", SEGMENT_BYTES.to_string()),
    ];
    let configs = configs
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect();
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: Some(1),
        configs,
        ..NewTopic::default()
    };
    Admin::new(client.clone())
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
}

/// Produces enough records to fill `segments` segments. The records cycle through ten keys, and each value starts with
/// an increasing sequence number. Returns the number of records.
pub(super) async fn fill_segments(client: &Client, topic: &str, segments: u64) -> u64 {
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    let count = segments * SEGMENT_BYTES / FILLER_VALUE.len() as u64;
    for number in 0..count {
        let mut value = FILLER_VALUE;
        value[..8].copy_from_slice(&number.to_be_bytes());
        let key = [u8::try_from(number % 10).expect("small")];
        let record = ProducerRecord {
            key: Some(&key),
            value: Some(&value),
            ..ProducerRecord::default()
        };
        producer
            .send(topic, &record)
            .await
            .expect("the record should be buffered");
    }
    producer.flush().await.expect("the flush should succeed");
    count
}

/// Returns the latest sequence number of each key.
async fn latest_per_key(client: &Client, topic: &str) -> BTreeMap<u8, u64> {
    let mut consumer = Consumer::new(client.clone(), ConsumerOptions::default());
    consumer
        .assign(topic, 0, Start::Earliest)
        .await
        .expect("the partition should exist");
    let mut last = BTreeMap::new();
    while consumer
        .end(topic, 0)
        .is_none_or(|end| end < 0 || consumer.position(topic, 0) < Some(end))
    {
        for records in consumer.poll().await.expect("the poll should succeed") {
            let read = records.for_each(&mut |record| {
                let (key, value) = (
                    record.key.expect("the record should have a key")[0],
                    record.value.expect("the record should have a value"),
                );
                last.insert(
                    key,
                    u64::from_be_bytes(
                        *value
                            .first_chunk()
                            .expect("the value should start with a sequence number"),
                    ),
                );
                ControlFlow::Continue(())
            });
            read.expect("the records should decode");
        }
    }
    last
}

/// Checks that compaction keeps the last committed value of each key while records are being produced (invariant I15 in
/// `docs/internals/invariants.md`).
#[tokio::test]
async fn compaction_shrinks_log_while_keeping_latest_value_per_key() {
    let cluster = Cluster::start_with("compacts", 1, 1, &[("log.cleaner.backoff.ms", "20")]);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    create_topic(&client, "t").await;
    let count = fill_segments(&client, "t", 12).await;
    // Allow for the active segment and one more that could not be cleaned yet.
    wait_until("the log is compacted", async || {
        cluster.log_bytes(1, "t-0") <= 3 * SEGMENT_BYTES
    })
    .await;
    let expected: BTreeMap<u8, u64> = (count - 10..count)
        .map(|number| ((number % 10) as u8, number))
        .collect();
    assert_eq!(latest_per_key(&client, "t").await, expected);
}

/// Regression test: the cleaner waited for a log to be synced to disk before compacting it. That sync happens only with
/// `durability=fsync`, so other topics were never compacted.
#[tokio::test]
async fn a_topic_with_page_cache_durability_is_compacted() {
    let configs = [
        ("log.cleaner.backoff.ms", "20"),
        ("log.durability", "pagecache"),
        ("log.flush.offset.checkpoint.interval.ms", "3600000"),
    ];
    let cluster = Cluster::start_with("compacts-pagecache", 1, 1, &configs);
    let client = connect_client(&cluster).await;
    create_topic(&client, "t").await;
    fill_segments(&client, "t", 6).await;
    wait_until("the log is compacted", async || {
        cluster.log_bytes(1, "t-0") <= 3 * SEGMENT_BYTES
    })
    .await;
}

/// `__consumer_offsets` is compacted too. Otherwise each coordinator load would take longer than the last.
#[tokio::test]
async fn consumer_offsets_topic_is_compacted() {
    let segment_bytes = [
        ("log.cleaner.backoff.ms", "20"),
        ("offsets.topic.segment.bytes", "1048576"),
    ];
    let one = [
        ("offsets.topic.num.partitions", "1"),
        ("offsets.topic.replication.factor", "1"),
    ];
    let cluster = Cluster::start_with("offsets", 1, 1, &[segment_bytes, one].concat());
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    let admin = Admin::new(client.clone());
    let topic = NewTopic {
        name: "in".to_owned(),
        partitions: Some(100),
        ..NewTopic::default()
    };
    admin
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
    let metadata = ".".repeat(500);
    let mut commits = 0;
    // Commit enough offsets to fill six segments. Compaction should soon reduce them to at most three.
    while commits < 6 * SEGMENT_BYTES / (100 * 600) + 1 {
        let committed = CommittedOffset {
            offset: commits.cast_signed(),
            leader_epoch: -1,
            metadata: metadata.clone(),
        };
        let offsets = (0..100)
            .map(|partition| (("in".to_owned(), partition), committed.clone()))
            .collect();
        admin
            .commit_group_offsets("g", &offsets)
            .await
            .expect("the offsets should be committed");
        commits += 1;
    }
    wait_until("the offsets topic is compacted", async || {
        cluster.log_bytes(1, "__consumer_offsets-0") <= 3 * SEGMENT_BYTES
    })
    .await;
    let offsets = admin
        .group_offsets("g", Isolation::ReadUncommitted)
        .await
        .expect("the group's offsets should be fetched");
    assert!(
        offsets.len() == 100
            && offsets
                .values()
                .all(|one| one.offset == commits.cast_signed() - 1)
    );
}

/// Deleting a topic removes its files while the cleaner is reading them. The resulting errors must not count as a disk
/// failure.
#[tokio::test]
async fn deleting_topic_during_compaction_keeps_log_dir_online() {
    // Throttle the cleaner so that its pause after each segment is longer than a topic deletion takes.
    let slow = [
        ("log.cleaner.backoff.ms", "20"),
        ("log.cleaner.io.max.bytes.per.second", "4000000"),
    ];
    let cluster = Cluster::start_with("deleted", 1, 1, &slow);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    create_topic(&client, "t").await;
    fill_segments(&client, "t", 5).await;
    wait_until("compaction has started", async || {
        cluster.has_file(1, "t-0", "deleted")
    })
    .await;
    Admin::new(client.clone())
        .delete_topic("t")
        .await
        .expect("the topic should be deleted");
    create_topic(&client, "next").await;
    fill_segments(&client, "next", 3).await;
    wait_until("the cleaner compacts the next topic", async || {
        cluster.has_file(1, "next-0", "deleted")
    })
    .await;
}

/// Regression test: the cleaner read its backoff and its rate limit only at startup.
#[tokio::test]
async fn cleaner_applies_config_changes_while_it_sleeps() {
    let (backoff, rate) = (
        "log.cleaner.backoff.ms",
        "log.cleaner.io.max.bytes.per.second",
    );
    let cluster = Cluster::start_with("reconfigured", 1, 1, &[(backoff, "3600000"), (rate, "1")]);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    create_topic(&client, "t").await;
    fill_segments(&client, "t", 3).await;
    for (name, value) in [(backoff, "20"), (rate, "1e12")] {
        let altered =
            crate::cluster::set_config(&client, &ConfigResource::Broker(None), name, Some(value))
                .await;
        altered.expect("the config should be set");
    }
    wait_until("the log is compacted", async || {
        cluster.has_file(1, "t-0", "deleted")
    })
    .await;
}

/// A corrupt log is not compacted, and DescribeLogDirs reports it as uncleanable.
#[tokio::test]
async fn corrupt_log_is_marked_uncleanable_and_reported() {
    let cluster = Cluster::start_with("damaged", 1, 1, &[("log.cleaner.backoff.ms", "20")]);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    let admin = Admin::new(client.clone());
    let configs = BTreeMap::from([("segment.bytes".to_owned(), SEGMENT_BYTES.to_string())]);
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(1),
        configs,
        ..NewTopic::default()
    };
    admin
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
    fill_segments(&client, "t", 3).await;
    cluster.corrupt_byte(1, "t-0/00000000000000000000.log", 5_000);
    let compact = [
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "0.01"),
    ];
    let compact = compact.map(|(name, value)| (name.to_owned(), Some(value.to_owned())));
    admin
        .alter_configs(&ConfigResource::Topic("t".to_owned()), &compact.into())
        .await
        .expect("the config should be changed");
    let is_named = async || {
        let dirs = admin
            .describe_log_dirs(1)
            .await
            .expect("DescribeLogDirs should succeed");
        dirs.iter()
            .flat_map(|dir| &dir.replicas)
            .any(|replica| replica.topic == "t" && replica.is_uncleanable)
    };
    wait_until("the log is marked uncleanable", is_named).await;
    create_topic(&client, "next").await;
    fill_segments(&client, "next", 3).await;
    wait_until("the cleaner compacts the next topic", async || {
        cluster.has_file(1, "next-0", "deleted")
    })
    .await;
}

async fn send_keyed(producer: &Producer, key: &[u8], value: Option<&[u8]>, timestamp_ms: i64) {
    let record = ProducerRecord {
        key: Some(key),
        value,
        timestamp_ms: Some(timestamp_ms),
        ..ProducerRecord::default()
    };
    let delivery = producer
        .send("t", &record)
        .await
        .expect("the record should be buffered");
    delivery
        .wait()
        .await
        .expect("the record should be acknowledged");
}

/// Returns the contents of the offset checkpoints of a node and of the files of its replica of `t`.
fn read_replica_files(cluster: &Cluster, id: usize) -> BTreeMap<PathBuf, Vec<u8>> {
    let list = |dir: PathBuf| {
        std::fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    let dir = cluster.log_dir(id);
    let checkpoints =
        list(dir.to_owned()).filter(|path| path.to_string_lossy().ends_with("-checkpoint"));
    let files = checkpoints.chain(list(dir.join("t-0")));
    files
        .filter_map(|path| Some((path.clone(), std::fs::read(path).ok()?)))
        .collect()
}

/// Returns whether a node's segments of `t` contain these bytes.
fn log_contains(cluster: &Cluster, id: usize, text: &[u8]) -> bool {
    let files = read_replica_files(cluster, id);
    let mut segments = files
        .iter()
        .filter(|(path, _)| path.extension().is_some_and(|suffix| suffix == "log"));
    segments.any(|(_, bytes)| bytes.windows(text.len()).any(|window| window == text))
}

/// Node 3 misses a tombstone twice. The first time it is offline, and the leader waits for it. The second time it
/// returns with old files after the tombstone is gone, and must replicate the partition again.
#[tokio::test]
async fn replica_that_misses_a_tombstone_does_not_keep_the_deleted_key() {
    const KEY: &[u8] = b"deleted key";
    const REMOVAL_FILE: &str = "t-0/thalweg.tombstone-removal-offset";
    let configs = [
        ("log.cleaner.backoff.ms", "20"),
        ("thalweg.metrics.listen", "127.0.0.1:0"),
    ];
    let mut cluster = Cluster::start_with("absent", 3, 1, &configs);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    let configs = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "0"),
        ("min.cleanable.dirty.ratio", "0"),
        ("segment.ms", "4"),
    ];
    let configs = configs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    let topic = NewTopic {
        name: "t".to_owned(),
        assignments: [(0, vec![2, 3])].into(),
        configs,
        ..NewTopic::default()
    };
    Admin::new(client.clone())
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
    let producer = Producer::new(client, ProducerOptions::default())
        .await
        .expect("the producer should be created");
    send_keyed(&producer, KEY, Some(b"old value"), 0).await;
    cluster.stop(3).await;
    let backup = read_replica_files(&cluster, 3);
    send_keyed(&producer, KEY, None, 0).await;
    // The rising timestamps roll a segment every few records.
    let timestamp_ms = Cell::new(0);
    let write_until = async |description: &str, is_done: &dyn Fn() -> bool| {
        wait_until(description, async || {
            send_keyed(
                &producer,
                b"filler",
                Some(b"v"),
                timestamp_ms.replace(timestamp_ms.get() + 1),
            )
            .await;
            is_done()
        })
        .await;
    };
    for _ in 0..3 {
        let cleaned = || cluster.read_text(2, "cleaner-offset-checkpoint");
        let before = cleaned();
        write_until("the leader compacts its log", &|| cleaned() != before).await;
    }
    assert!(
        !cluster.log_dir_contains_file(2, REMOVAL_FILE),
        "the leader should retain the tombstone"
    );
    assert!(
        cluster
            .scrape_all_metrics()
            .await
            .contains("thalweg_tombstone_removal_blocked_partitions 1")
    );

    cluster.start_node(3);
    let is_removed =
        |id| cluster.log_dir_contains_file(id, REMOVAL_FILE) && !log_contains(&cluster, id, KEY);
    write_until("both replicas remove the tombstone", &|| {
        is_removed(2) && is_removed(3)
    })
    .await;
    assert!(
        !cluster
            .scrape_all_metrics()
            .await
            .contains("thalweg_compacted_replica_resets_total 1")
    );

    cluster.stop(3).await;
    read_replica_files(&cluster, 3)
        .keys()
        .for_each(|path| std::fs::remove_file(path).expect("the file should exist"));
    backup.iter().for_each(|(path, bytes)| {
        std::fs::write(path, bytes).expect("the file should be writable")
    });
    cluster.start_node(3);
    cluster.wait_ready().await;
    let was_reset = async || {
        cluster
            .scrape_all_metrics()
            .await
            .contains("thalweg_compacted_replica_resets_total 1")
    };
    wait_until("the replica starts over", was_reset).await;
    cluster.wait_in_sync("t", 2).await;
    assert!(log_contains(&cluster, 3, b"filler") && !log_contains(&cluster, 3, KEY));
}
