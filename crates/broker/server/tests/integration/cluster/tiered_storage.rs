//! Topics whose older records exist only in tiered storage. This must be transparent to consumers.

use super::nodes::{Cluster, wait_until};
use crate::cluster::{WAIT_TIMEOUT, connect_client, consume_values, read_partition_values};
use client::{
    Admin, Client, ConfigResource, Isolation, NewTopic, Producer, ProducerOptions, ProducerRecord,
    TransactionOptions,
};
use parking_lot::Mutex;
use partition_log::{Disk, DiskWrapper, RealDisk};
use protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::wire::Records;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use test_util::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// Special ListOffsets timestamps.
const EARLIEST_TIMESTAMP: i64 = -2;
pub(super) const EARLIEST_LOCAL_TIMESTAMP: i64 = -4;
pub(super) const LATEST_TIERED_TIMESTAMP: i64 = -5;
/// Record value size: 1 KB, in segments of 1 MiB.
const VALUE_BYTES: usize = 1_000;
/// The first record timestamp, recent enough that retention never deletes the records.
const FIRST_TIMESTAMP_MS: i64 = 1_900_000_000_000;

/// Returns node configs for tiered storage with very short task intervals.
pub(super) fn tiered_storage_configs(store: &Path) -> Vec<(&'static str, &'static str)> {
    let store: &'static str = Box::leak(store.display().to_string().into_boxed_str());
    vec![
        ("remote.log.storage.system.enable", "true"),
        (
            "rsm.config.storage.backend.class",
            "io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage",
        ),
        ("rsm.config.storage.root", store),
        ("rsm.config.chunk.size", "100000"),
        ("rlmm.config.remote.log.metadata.topic.num.partitions", "3"),
        (
            "rlmm.config.remote.log.metadata.topic.replication.factor",
            "1",
        ),
        ("remote.log.manager.task.interval.ms", "50"),
        ("log.retention.check.interval.ms", "50"),
        ("offsets.topic.replication.factor", "1"),
        (DELETED_RETENTION_CONFIG, "0"),
    ]
}

/// The config for how long deleted topics can be restored.
const DELETED_RETENTION_CONFIG: &str = "thalweg.remote.log.deleted.topic.retention.ms";

pub(super) async fn create_tiered_topic(
    client: &Client,
    assignments: BTreeMap<i32, Vec<i32>>,
    more: &[(&str, &str)],
) {
    let configs = [
        ("remote.storage.enable", "true"),
        ("segment.bytes", "1048576"),
        ("local.retention.bytes", "1"),
        ("message.timestamp.after.max.ms", "9223372036854775807"),
    ];
    let configs = configs
        .iter()
        .chain(more)
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let topic = NewTopic {
        name: "t".to_owned(),
        assignments,
        configs: configs.collect(),
        ..NewTopic::default()
    };
    Admin::new(client.clone())
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
}

/// Produces numbers padded to 1 KB. Each timestamp is `FIRST_TIMESTAMP_MS` plus the number.
pub(super) async fn produce_range(client: &Client, values: std::ops::Range<u32>) {
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    for value in values {
        let text = format!("{value:0>VALUE_BYTES$}");
        let timestamp_ms = FIRST_TIMESTAMP_MS + i64::from(value);
        let record = ProducerRecord {
            partition: Some(0),
            value: Some(text.as_bytes()),
            timestamp_ms: Some(timestamp_ms),
            ..ProducerRecord::default()
        };
        producer
            .send("t", &record)
            .await
            .expect("the record should be buffered");
    }
    tokio::time::timeout(WAIT_TIMEOUT, producer.flush())
        .await
        .expect("the flush should not time out")
        .expect("all records should be acknowledged");
}

pub(super) async fn offset_for_timestamp(client: &Client, timestamp: i64) -> i64 {
    let found = client
        .list_offset("t", 0, timestamp, Isolation::ReadUncommitted)
        .await;
    found.expect("ListOffsets should succeed").0
}

/// Lists all objects under a directory.
pub(super) fn list_objects(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    entries
        .flat_map(|path| {
            if path.is_dir() {
                list_objects(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

#[tokio::test]
async fn locally_deleted_records_are_read_from_tiered_storage() {
    let store = TempDir::new("tiers");
    let mut cluster = Cluster::start_with("tiered", 1, 1, &tiered_storage_configs(&store));
    cluster.wait_ready().await;
    let first = connect_client(&cluster).await;
    create_tiered_topic(&first, BTreeMap::from([(0, vec![1])]), &[]).await;
    produce_range(&first, 0..6_000).await;
    wait_until("old segments are deleted locally", async || {
        offset_for_timestamp(&first, EARLIEST_LOCAL_TIMESTAMP).await > 4_000
    })
    .await;
    assert!(cluster.log_bytes(1, "t-0") < 3 << 20);
    assert_eq!(offset_for_timestamp(&first, EARLIEST_TIMESTAMP).await, 0);
    assert!(
        offset_for_timestamp(&first, LATEST_TIERED_TIMESTAMP).await
            >= offset_for_timestamp(&first, EARLIEST_LOCAL_TIMESTAMP).await - 1
    );
    let all: Vec<u32> = (0..6_000).collect();
    assert!(consume_values(&first, "t", 6_000).await == all);
    assert!(read_partition_values(&first, Isolation::ReadCommitted, "t", 0, 6_000).await == all);
    for at in [0, 1_234, 5_999] {
        assert_eq!(
            offset_for_timestamp(&first, FIRST_TIMESTAMP_MS + at).await,
            at
        );
    }
    // Delete records up to the middle of a segment that exists only in tiered storage. After such a deletion, Kafka 4.4
    // reports an offset from which it cannot serve records.
    let low_watermark = Admin::new(first.clone())
        .delete_records("t", 0, 1_500)
        .await;
    assert_eq!(low_watermark.expect("the records should be deleted"), 1_500);
    // Restart the node, so that the following requests reach it before it has loaded any remote log metadata.
    cluster.kill(1).await;
    cluster.start_node(1);
    cluster.wait_ready().await;
    let second = connect_client(&cluster).await;
    assert_eq!(
        offset_for_timestamp(&second, EARLIEST_TIMESTAMP).await,
        1_500
    );
    assert!(consume_values(&second, "t", 4_500).await == all[1_500..]);
    Admin::new(second.clone())
        .delete_topic("t")
        .await
        .expect("the topic should be deleted");
    wait_until("the remote store is empty", async || {
        list_objects(&store).is_empty()
    })
    .await;
}

/// Regression test: the corrupt segment was uploaded, and the intact replicas then deleted their copies.
#[tokio::test]
async fn corrupt_segment_is_not_uploaded() {
    let store = TempDir::new("tiers-corrupt");
    let cluster = Cluster::start_with("tiered-corrupt", 1, 1, &tiered_storage_configs(&store));
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    create_tiered_topic(&client, BTreeMap::from([(0, vec![1])]), &[]).await;
    produce_range(&client, 0..300).await;

    let path = cluster.log_dir(1).join("t-0/00000000000000000000.log");
    let segment = std::fs::OpenOptions::new().write(true).open(path).unwrap();
    wait_until("the records are in the segment file", async || {
        segment.metadata().unwrap().len() > 1_000
    })
    .await;
    segment.write_all_at(b"rot", 500).unwrap();
    produce_range(&client, 300..1_200).await;

    let replicas = &cluster.running_node(1).broker().replica_manager;
    let partition = replicas.partition_by_name("t", 0).unwrap();
    wait_until("the damage is found", async || partition.damage().is_some()).await;

    let is_segment = |object: &PathBuf| object.extension().is_some_and(|suffix| suffix == "log");
    assert!(!list_objects(&store).iter().any(is_segment));
}

#[tokio::test]
async fn a_topic_with_page_cache_durability_is_tiered() {
    let store = TempDir::new("tiers-pagecache");
    let configs = [
        tiered_storage_configs(&store),
        vec![("log.flush.offset.checkpoint.interval.ms", "3600000")],
    ]
    .concat();
    let cluster = Cluster::start_with("tiered-pagecache", 1, 1, &configs);
    let client = connect_client(&cluster).await;
    create_tiered_topic(
        &client,
        BTreeMap::from([(0, vec![1])]),
        &[("durability", "pagecache")],
    )
    .await;
    produce_range(&client, 0..4_000).await;
    wait_until("old segments are deleted locally", async || {
        offset_for_timestamp(&client, EARLIEST_LOCAL_TIMESTAMP).await > 2_000
    })
    .await;
    assert!(consume_values(&client, "t", 4_000).await == (0..4_000).collect::<Vec<u32>>());
}

/// Regression test: when the metadata of remote segments was missing, the log start offset advanced past all of their
/// records, and retention then deleted those segments.
#[tokio::test]
async fn missing_remote_log_metadata_does_not_move_the_log_start_offset() {
    let store = TempDir::new("tiers-missing");
    let mut cluster = Cluster::start_with("tiered-missing", 1, 1, &tiered_storage_configs(&store));
    let first = connect_client(&cluster).await;
    create_tiered_topic(&first, BTreeMap::from([(0, vec![1])]), &[]).await;
    produce_range(&first, 0..4_000).await;
    wait_until("old segments are deleted locally", async || {
        offset_for_timestamp(&first, EARLIEST_LOCAL_TIMESTAMP).await > 2_000
    })
    .await;
    cluster.stop(1).await;
    (0..3).for_each(|partition| {
        cluster.remove_partition_dir(1, &format!("__remote_log_metadata-{partition}"))
    });
    cluster.start_node(1);
    let second = connect_client(&cluster).await;
    produce_range(&second, 4_000..7_000).await;
    wait_until("new segments are uploaded", async || {
        offset_for_timestamp(&second, EARLIEST_LOCAL_TIMESTAMP).await > 5_000
    })
    .await;
    assert_eq!(offset_for_timestamp(&second, EARLIEST_TIMESTAMP).await, 0);
}

/// A partition that loses its local log continues at the offset after its last remote segment (see R46 in
/// `docs/internals/invariants.md`). Apache Kafka 4.4 instead deletes all remote segments, because their leader epochs
/// are older than the epoch of the new, empty log.
#[tokio::test]
async fn partition_that_lost_its_local_log_resumes_after_its_last_remote_segment() {
    let store = TempDir::new("tiers-lost");
    let mut cluster = Cluster::start_with("tiered-lost", 1, 1, &tiered_storage_configs(&store));
    cluster.wait_ready().await;
    let first = connect_client(&cluster).await;
    create_tiered_topic(&first, BTreeMap::from([(0, vec![1])]), &[]).await;
    produce_range(&first, 0..3_000).await;
    wait_until("two segments are uploaded", async || {
        offset_for_timestamp(&first, LATEST_TIERED_TIMESTAMP).await > 2_000
    })
    .await;
    let copied = u32::try_from(offset_for_timestamp(&first, LATEST_TIERED_TIMESTAMP).await)
        .expect("the offset should fit in a u32")
        + 1;
    cluster.stop(1).await;
    cluster.remove_partition_dir(1, "t-0");
    cluster.start_node(1);
    cluster.wait_ready().await;
    let second = connect_client(&cluster).await;
    produce_range(&second, copied..4_000).await;
    assert!(consume_values(&second, "t", 4_000).await == (0..4_000).collect::<Vec<u32>>());
}

/// A new replica fetches only the records in the leader's local log. Once it becomes the leader, it serves older
/// records from tiered storage.
#[tokio::test]
async fn new_replica_does_not_fetch_records_that_are_only_in_tiered_storage() {
    let store = TempDir::new("tiers-replica");
    let mut configs = tiered_storage_configs(&store);
    configs.retain(|(name, _)| !name.ends_with("replication.factor"));
    let mut cluster = Cluster::start_with("tiered-replica", 3, 3, &configs);
    cluster.wait_ready().await;
    let first = connect_client(&cluster).await;
    create_tiered_topic(&first, BTreeMap::from([(0, vec![1])]), &[]).await;
    produce_range(&first, 0..6_000).await;
    wait_until("old segments are deleted locally", async || {
        offset_for_timestamp(&first, EARLIEST_LOCAL_TIMESTAMP).await > 4_000
    })
    .await;
    let moved = Admin::new(first.clone())
        .reassign(&[("t".to_owned(), 0, Some(vec![1, 3]))])
        .await;
    assert!(moved.expect("the controller should respond").is_empty());
    cluster.wait_in_sync("t", 2).await;
    assert!(
        cluster.log_bytes(3, "t-0") < 3 << 20,
        "older records should be in remote storage only"
    );
    produce_range(&first, 6_000..6_100).await;
    cluster.kill(1).await;
    let second = connect_client(&cluster).await;
    let all: Vec<u32> = (0..6_100).collect();
    assert!(consume_values(&second, "t", 6_100).await == all);
    assert_eq!(offset_for_timestamp(&second, EARLIEST_TIMESTAMP).await, 0);
    // The new leader continues uploading.
    produce_range(&second, 6_100..9_000).await;
    wait_until("the new leader uploads segments", async || {
        offset_for_timestamp(&second, LATEST_TIERED_TIMESTAMP).await > 7_000
    })
    .await;
}

/// Acts as an S3 endpoint that never responds. Returns the connection of the first request for a segment's manifest.
async fn await_manifest_request(listener: &TcpListener) -> TcpStream {
    loop {
        let (connection, _) = listener.accept().await.expect("a node should connect");
        let mut connection = BufReader::new(connection);

        let mut request_line = String::new();
        let read = connection.read_line(&mut request_line).await;
        read.expect("the node should send a request");
        if request_line.contains(".rsm-manifest") {
            return connection.into_inner();
        }
    }
}

/// Regression test, found by the simulator: the fetcher waited for the download, and replicated nothing meanwhile.
#[tokio::test]
async fn unresponsive_store_does_not_delay_the_replication_of_other_partitions() {
    let store = TempDir::new("tiers-unresponsive");
    let configs = tiered_storage_configs(&store);
    let mut cluster = Cluster::start_with("tiered-unresponsive", 2, 1, &configs);
    cluster.wait_ready().await;
    let admin = Admin::new(connect_client(&cluster).await);

    create_tiered_topic(admin.client(), BTreeMap::from([(0, vec![1])]), &[]).await;
    produce_range(admin.client(), 0..1_500).await;
    wait_until("a segment is deleted locally", async || {
        offset_for_timestamp(admin.client(), EARLIEST_LOCAL_TIMESTAMP).await > 0
    })
    .await;

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    cluster.stop(2).await;
    cluster.remove_configs("rsm.config.storage.");
    cluster.add_configs(&[
        ("rsm.config.storage.backend.class", "S3Storage"),
        ("rsm.config.storage.s3.bucket.name", "bucket"),
        ("rsm.config.storage.s3.region", "us-east-1"),
        ("rsm.config.storage.s3.endpoint.url", endpoint.leak()),
        ("rsm.config.storage.s3.path.style.access.enabled", "true"),
        ("rsm.config.storage.aws.access.key.id", "id"),
        ("rsm.config.storage.aws.secret.access.key", "secret"),
    ]);
    cluster.start_node(2);
    cluster.wait_ready().await;

    let refused = admin
        .reassign(&[("t".to_owned(), 0, Some(vec![1, 2]))])
        .await;
    assert!(refused.unwrap().is_empty());
    let download = tokio::time::timeout(WAIT_TIMEOUT, await_manifest_request(&listener)).await;
    let mut download = download.expect("the new follower should start a download");

    let other = NewTopic {
        name: "other".to_owned(),
        assignments: BTreeMap::from([(0, vec![1])]),
        ..NewTopic::default()
    };
    admin.create_topic(&other, false).await.unwrap();
    let refused = admin
        .reassign(&[("other".to_owned(), 0, Some(vec![1, 2]))])
        .await;
    assert!(refused.unwrap().is_empty());

    let mut rest_of_request = Vec::new();
    tokio::select! {
        biased;
        _ = download.read_to_end(&mut rest_of_request) => panic!("replication waited until the download timed out"),
        () = cluster.wait_in_sync("other", 2) => {}
    }
}

/// Checks that aborted records are skipped even if the abort marker is two segments after the transaction's first
/// records.
#[tokio::test]
async fn read_committed_skips_aborted_records_in_tiered_storage() {
    let store = TempDir::new("tiers-aborted");
    let mut configs = tiered_storage_configs(&store);
    configs.extend([
        ("transaction.state.log.replication.factor", "1"),
        ("transaction.state.log.min.isr", "1"),
    ]);
    let cluster = Cluster::start_with("tiered-aborted", 1, 1, &configs);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    create_tiered_topic(&client, BTreeMap::from([(0, vec![1])]), &[]).await;
    produce_range(&client, 0..100).await;
    let transactional = Some(TransactionOptions {
        id: "t".to_owned(),
        timeout: WAIT_TIMEOUT,
    });
    let options = ProducerOptions {
        transactional,
        ..ProducerOptions::default()
    };
    let producer = Producer::new(client.clone(), options)
        .await
        .expect("the producer should be created");
    producer
        .begin_transaction()
        .expect("the transaction should begin");
    for value in 900_000..902_500 {
        let text = format!("{value:0>VALUE_BYTES$}");
        let record = ProducerRecord {
            partition: Some(0),
            value: Some(text.as_bytes()),
            timestamp_ms: Some(FIRST_TIMESTAMP_MS),
            ..ProducerRecord::default()
        };
        producer
            .send("t", &record)
            .await
            .expect("the record should be buffered");
    }
    producer.flush().await.expect("the flush should succeed");
    producer
        .abort()
        .await
        .expect("the transaction should abort");
    produce_range(&client, 100..4_000).await;
    wait_until("old segments are deleted locally", async || {
        offset_for_timestamp(&client, EARLIEST_LOCAL_TIMESTAMP).await > 4_000
    })
    .await;
    let committed = read_partition_values(&client, Isolation::ReadCommitted, "t", 0, 4_000).await;
    assert!(committed == (0..4_000).collect::<Vec<u32>>());
    assert_eq!(
        read_partition_values(&client, Isolation::ReadUncommitted, "t", 0, 6_500)
            .await
            .len(),
        6_500
    );
}

#[tokio::test]
async fn remote_segments_are_deleted_by_size_retention_or_when_tiering_is_disabled() {
    let store = TempDir::new("tiers-retention");
    let cluster = Cluster::start_with("tiered-retention", 1, 1, &tiered_storage_configs(&store));
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    create_tiered_topic(&client, BTreeMap::from([(0, vec![1])]), &[]).await;
    produce_range(&client, 0..6_000).await;
    wait_until("old segments are deleted locally", async || {
        offset_for_timestamp(&client, EARLIEST_LOCAL_TIMESTAMP).await > 4_000
    })
    .await;
    let set = async |changes: &[(&str, &str)]| {
        let changes = changes
            .iter()
            .map(|(name, value)| ((*name).to_owned(), Some((*value).to_owned())))
            .collect();
        let topic = ConfigResource::Topic("t".to_owned());
        Admin::new(client.clone())
            .alter_configs(&topic, &changes)
            .await
            .expect("the config should be changed");
    };
    // `retention.bytes` limits the combined size of local and remote data. This value keeps some of each.
    set(&[("retention.bytes", "3500000")]).await;
    wait_until("the log start offset has advanced", async || {
        offset_for_timestamp(&client, EARLIEST_TIMESTAMP).await >= 2_048
    })
    .await;
    wait_until("three segments are left", async || {
        list_objects(&store).len() <= 9
    })
    .await;
    let start = u32::try_from(offset_for_timestamp(&client, EARLIEST_TIMESTAMP).await)
        .expect("the offset should fit in a u32");
    let left = consume_values(&client, "t", 6_000 - start as usize).await;
    assert!(left == (start..6_000).collect::<Vec<u32>>());
    set(&[
        ("remote.storage.enable", "false"),
        ("remote.log.delete.on.disable", "true"),
    ])
    .await;
    wait_until("the remote store is empty", async || {
        list_objects(&store).is_empty()
    })
    .await;
    assert_eq!(
        offset_for_timestamp(&client, EARLIEST_TIMESTAMP).await,
        offset_for_timestamp(&client, EARLIEST_LOCAL_TIMESTAMP).await
    );
}

#[tokio::test]
async fn deleted_topic_is_restored_with_its_uploaded_segments() {
    delete_and_restore_topic(1).await;
}

#[tokio::test]
async fn deleted_topic_is_restored_with_three_replicas() {
    delete_and_restore_topic(3).await;
}

/// Deletes and restores a topic whose records span two leader epochs. The first leader is killed during the restore.
async fn delete_and_restore_topic(nodes: i32) {
    let store = TempDir::new("tiers-undelete");
    let mut configs = tiered_storage_configs(&store);
    configs.retain(|(name, _)| {
        *name != DELETED_RETENTION_CONFIG && (nodes == 1 || !name.ends_with("replication.factor"))
    });
    let mut cluster =
        Cluster::start_with(&format!("tiered-undelete-{nodes}"), nodes, nodes, &configs);
    cluster.wait_ready().await;
    let first = connect_client(&cluster).await;
    let replicas = BTreeMap::from([(0, (1..=nodes).collect::<Vec<i32>>())]);
    create_tiered_topic(&first, replicas.clone(), &[]).await;
    produce_range(&first, 0..2_000).await;
    cluster.stop(1).await;
    cluster.start_node(1);
    cluster.wait_ready().await;
    let second = connect_client(&cluster).await;
    produce_range(&second, 2_000..6_000).await;
    wait_until("old segments are deleted locally", async || {
        offset_for_timestamp(&second, EARLIEST_LOCAL_TIMESTAMP).await > 4_000
    })
    .await;
    let copied = u32::try_from(offset_for_timestamp(&second, LATEST_TIERED_TIMESTAMP).await)
        .expect("the offset should fit in a u32")
        + 1;
    let admin = Admin::new(second.clone());
    let old = admin
        .describe_topic("t")
        .await
        .expect("the topic should exist")
        .id;
    let object_count = list_objects(&store).len();
    admin
        .delete_topic("t")
        .await
        .expect("the topic should be deleted");
    create_tiered_topic(
        &second,
        replicas,
        &[("thalweg.remote.log.restore.source", &format!("{old}@9"))],
    )
    .await;
    cluster.kill(1).await;
    cluster.start_node(1);
    cluster.wait_ready().await;
    let third = connect_client(&cluster).await;
    wait_until("the records are restored", async || {
        offset_for_timestamp(&third, LATEST_TIERED_TIMESTAMP).await >= i64::from(copied) - 1
    })
    .await;
    // The leader may have uploaded another segment before the deletion.
    let copied = u32::try_from(offset_for_timestamp(&third, LATEST_TIERED_TIMESTAMP).await)
        .expect("the offset should fit in a u32")
        + 1;
    produce_range(&third, copied..7_000).await;
    assert!(consume_values(&third, "t", 7_000).await == (0..7_000).collect::<Vec<u32>>());
    cluster
        .wait_in_sync("t", nodes.unsigned_abs() as usize)
        .await;
    assert!(
        list_objects(&store).len() >= object_count,
        "no remote object should have been deleted"
    );
    let admin = Admin::new(third.clone());
    let at_once = BTreeMap::from([(DELETED_RETENTION_CONFIG.to_owned(), Some("0".to_owned()))]);
    admin
        .alter_configs(&ConfigResource::Broker(None), &at_once)
        .await
        .expect("the config should be changed");
    admin
        .delete_topic("t")
        .await
        .expect("the topic should be deleted");
    wait_until("the remote store is empty", async || {
        list_objects(&store).is_empty()
    })
    .await;
}

/// A disk that blocks the creation of `blocked_dir` until the sender paired with `unblock_rx` is dropped.
#[derive(Debug)]
struct BlockingMkdirDisk {
    disk: RealDisk,
    blocked_dir: &'static str,
    unblock_rx: Mutex<mpsc::Receiver<Infallible>>,
}

impl DiskWrapper for BlockingMkdirDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.disk
    }

    fn create_dir(&self, path: &Path) -> std::io::Result<()> {
        if path.ends_with(self.blocked_dir) {
            let Err(mpsc::RecvError) = self.unblock_rx.lock().recv();
        }
        self.disk.create_dir(path)
    }
}

/// Regression test for restoring a deleted topic. A node starts serving a new topic's first partitions before its
/// published metadata includes the topic. Such a partition searched the published metadata for the deleted topic to
/// restore from, found nothing, and started empty.
#[tokio::test]
async fn partition_is_restored_while_its_topic_is_still_being_created() {
    let store = TempDir::new("tiers-early");
    let mut configs = tiered_storage_configs(&store);
    configs.retain(|(name, _)| *name != DELETED_RETENTION_CONFIG);
    let mut cluster = Cluster::start_with("tiered-early", 1, 1, &configs);
    cluster.wait_ready().await;
    cluster.stop(1).await;
    let (guard, release) = mpsc::sync_channel(0);
    cluster.start_node_on_disk(
        1,
        Arc::new(BlockingMkdirDisk {
            disk: RealDisk::new(),
            blocked_dir: "t-512",
            unblock_rx: Mutex::new(release),
        }),
    );
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    create_tiered_topic(&client, BTreeMap::from([(0, vec![1])]), &[]).await;
    produce_range(&client, 0..2_000).await;
    wait_until("a segment is deleted locally", async || {
        offset_for_timestamp(&client, EARLIEST_LOCAL_TIMESTAMP).await > 0
    })
    .await;
    let admin = Admin::new(client.clone());
    let origin = format!(
        "{}@9",
        admin
            .describe_topic("t")
            .await
            .expect("the topic should exist")
            .id
    );
    admin
        .delete_topic("t")
        .await
        .expect("the topic should be deleted");
    // Partitions are opened in groups of 512. With 513 partitions, partition 0 is already being served while the
    // creation of partition 512 is blocked.
    let (replicas, origin) = (
        (0..=512).map(|index| (index, vec![1])).collect(),
        [("thalweg.remote.log.restore.source", &*origin)],
    );
    assert!(
        !cluster.has_file(1, "t-0", "snapshot"),
        "the old partition directory should be gone"
    );
    let restore = async {
        wait_until(
            "the first partition has restored its producer snapshot",
            async || cluster.has_file(1, "t-0", "snapshot"),
        )
        .await;
        drop(guard);
    };
    tokio::join!(create_tiered_topic(&client, replicas, &origin), restore);
    let copied = u32::try_from(offset_for_timestamp(&client, EARLIEST_LOCAL_TIMESTAMP).await)
        .expect("the offset should fit in a u32");
    assert!(copied > 0);
    assert!(
        consume_values(&client, "t", copied as usize).await == (0..copied).collect::<Vec<u32>>()
    );
}

/// Returns the number of record bytes that one Fetch at this offset returns.
async fn fetched_bytes(client: &Client, offset: i64) -> usize {
    let topic_id = client
        .refresh_topic("t", false)
        .await
        .expect("the topic should exist")
        .id;
    let partition = FetchPartition {
        fetch_offset: offset,
        partition_max_bytes: 100_000,
        ..FetchPartition::default()
    };
    let topics = vec![FetchTopic {
        topic_id,
        partitions: vec![partition],
        ..FetchTopic::default()
    }];
    let channel = client
        .any_channel()
        .await
        .expect("the connection should open");
    let frame = client
        .send(
            &channel,
            &FetchRequest {
                topics,
                ..FetchRequest::default()
            },
        )
        .await
        .expect("the controller should respond");
    let response = frame.decode().expect("the response should decode");
    let data = &response.responses[0].partitions[0];
    assert_eq!(data.error_code, 0);
    if let Records::Bytes(bytes) = &data.records {
        bytes.len()
    } else {
        0
    }
}

/// Tests the remote fetch quota (KIP-956).
#[tokio::test]
async fn remote_fetch_quota_does_not_throttle_local_reads() {
    const FETCH_RATE_LIMIT_CONFIG: &str = "remote.log.manager.fetch.max.bytes.per.second";
    let store = TempDir::new("tiers-limit");
    let configs = [
        tiered_storage_configs(&store),
        vec![(FETCH_RATE_LIMIT_CONFIG, "1")],
    ]
    .concat();
    let cluster = Cluster::start_with("tiered-limit", 1, 1, &configs);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    create_tiered_topic(&client, BTreeMap::from([(0, vec![1])]), &[]).await;
    produce_range(&client, 0..3_000).await;
    wait_until("a segment is deleted locally", async || {
        offset_for_timestamp(&client, EARLIEST_LOCAL_TIMESTAMP).await > 0
    })
    .await;
    wait_until(
        "a read has used up a day of the remote fetch quota",
        async || fetched_bytes(&client, 0).await == 0,
    )
    .await;
    assert!(fetched_bytes(&client, 2_999).await > 0);
    let lifted = BTreeMap::from([(
        FETCH_RATE_LIMIT_CONFIG.to_owned(),
        Some("1000000000".to_owned()),
    )]);
    Admin::new(client.clone())
        .alter_configs(&ConfigResource::Broker(None), &lifted)
        .await
        .expect("the config should be changed");
    assert!(consume_values(&client, "t", 3_000).await == (0..3_000).collect::<Vec<u32>>());
}

/// Returns the problem that broker 1 reports for its object store, or an empty string.
async fn store_error(client: &Client) -> String {
    let resource = DescribeConfigsResource {
        resource_type: 4,
        resource_name: "1".into(),
        configuration_keys: Some(vec![remote_storage::STORE_STATUS_CONFIG.into()]),
        ..DescribeConfigsResource::default()
    };
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        ..DescribeConfigsRequest::default()
    };
    let channel = client
        .any_channel()
        .await
        .expect("the connection should open");
    let frame = client
        .send(&channel, &request)
        .await
        .expect("the broker should respond");
    let response = frame.decode().expect("the response should decode");
    response.results[0].configs[0]
        .value
        .as_deref()
        .expect("the status should have a value")
        .to_owned()
}

/// Regression test: a segment that could not be deleted stopped all uploads and deletions of its partition (KIP-950).
#[tokio::test]
async fn failing_deletion_blocks_neither_uploads_nor_other_deletions() {
    let store = TempDir::new("tiers-locked");
    let cluster = Cluster::start_with("tiered-locked", 1, 1, &tiered_storage_configs(&store));
    let client = connect_client(&cluster).await;
    create_tiered_topic(&client, BTreeMap::from([(0, vec![1])]), &[]).await;
    produce_range(&client, 0..2_500).await;
    let uploaded_to = async || offset_for_timestamp(&client, LATEST_TIERED_TIMESTAMP).await;
    wait_until("two segments are uploaded", async || {
        uploaded_to().await > 1_500
    })
    .await;
    let mut logs = list_objects(&store);
    logs.retain(|path| path.extension().is_some_and(|suffix| suffix == "log"));
    logs.sort();
    // The store cannot delete an object that is a directory.
    std::fs::remove_file(&logs[0]).expect("the object should exist");
    std::fs::create_dir(&logs[0]).expect("the directory should be created");
    Admin::new(client.clone())
        .delete_records("t", 0, 2_500)
        .await
        .expect("the records should be deleted");
    wait_until("the second segment is deleted", async || !logs[1].exists()).await;
    produce_range(&client, 2_500..5_000).await;
    wait_until("new segments are uploaded", async || {
        uploaded_to().await > 3_500
    })
    .await;
    wait_until("the failure is reported", async || {
        store_error(&client).await.contains("deletion task of t-0")
    })
    .await;
}

/// Regression test: each failed upload added three records to `__remote_log_metadata`, which is retained forever.
#[tokio::test]
async fn retries_of_a_failing_upload_add_no_metadata_records() {
    let store = TempDir::new("tiers-retried");
    let cluster = Cluster::start_with("tiered-retried", 1, 1, &tiered_storage_configs(&store));
    let client = connect_client(&cluster).await;
    create_tiered_topic(&client, BTreeMap::from([(0, vec![1])]), &[]).await;
    let topic_id = client
        .refresh_topic("t", false)
        .await
        .expect("the topic should exist")
        .id;
    // A file in place of the topic's directory fails its uploads, but not the store check.
    let blocker = store.join(format!("t-{topic_id}"));
    std::fs::write(&blocker, "").expect("the file should be written");
    produce_range(&client, 0..1_500).await;
    wait_until("the failure is reported", async || {
        store_error(&client).await.contains("upload task of t-0")
    })
    .await;
    std::fs::remove_file(&blocker).expect("the file should exist");
    wait_until("the segment is deleted locally", async || {
        offset_for_timestamp(&client, EARLIEST_LOCAL_TIMESTAMP).await > 0
    })
    .await;
    let partition = remote_log::metadata_partition(topic_id, 0, 3);
    let records = client
        .offset_range(
            remote_log::METADATA_TOPIC,
            partition,
            Isolation::ReadUncommitted,
        )
        .await;
    assert_eq!(
        records.expect("ListOffsets should succeed"),
        (0, 2),
        "the upload should start once and finish once"
    );
    assert!(consume_values(&client, "t", 1_500).await == (0..1_500).collect::<Vec<u32>>());
    wait_until("the failure is no longer reported", async || {
        store_error(&client).await.is_empty()
    })
    .await;
}

#[tokio::test]
async fn local_segments_are_served_and_kept_until_the_store_check_passes() {
    let store = TempDir::new("tiers-checked");
    let mut cluster = Cluster::start_with("tiered-checked", 1, 1, &tiered_storage_configs(&store));
    let described = Admin::new(connect_client(&cluster).await)
        .describe_cluster()
        .await;
    let cluster_id = described.expect("the broker should respond").cluster_id;
    cluster.stop(1).await;
    // A file in place of the check's directory fails the check, but not the uploads.
    let blocker = store.join(format!(
        "{}{cluster_id}-1",
        remote_storage::CHECK_DIR_PREFIX
    ));
    if blocker.exists() {
        std::fs::remove_dir_all(&blocker).expect("the interrupted check should be removed");
    }
    std::fs::write(&blocker, "").expect("the file should be written");
    cluster.start_node(1);
    let client = connect_client(&cluster).await;
    create_tiered_topic(&client, BTreeMap::from([(0, vec![1])]), &[]).await;
    for values in [0..1_500, 1_500..2_500] {
        let uploaded_to = i64::from(values.end) - 1_000;
        produce_range(&client, values).await;
        wait_until("a segment is uploaded", async || {
            offset_for_timestamp(&client, LATEST_TIERED_TIMESTAMP).await > uploaded_to
        })
        .await;
    }
    assert!(consume_values(&client, "t", 2_500).await == (0..2_500).collect::<Vec<u32>>());
    assert!(
        store_error(&client)
            .await
            .starts_with("multipart upload failed")
    );
    assert_eq!(
        offset_for_timestamp(&client, EARLIEST_LOCAL_TIMESTAMP).await,
        0
    );
    std::fs::remove_file(&blocker).expect("the file should exist");
    wait_until("segments are deleted locally", async || {
        offset_for_timestamp(&client, EARLIEST_LOCAL_TIMESTAMP).await > 0
    })
    .await;
    assert_eq!(store_error(&client).await, "");
}
