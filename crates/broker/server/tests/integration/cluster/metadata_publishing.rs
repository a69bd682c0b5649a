//! A node's coordinators see a metadata change before the node's published metadata includes it.

use super::nodes::{Cluster, wait_until};
use crate::cluster::{connect_client, read_partition_values};
use client::{
    Admin, Client, Isolation, Producer, ProducerOptions, ProducerRecord, QuorumDescription,
    TransactionOptions,
};
use protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest,
};
use std::convert::Infallible;
use std::sync::{OnceLock, mpsc};
use std::time::Duration;
use thalweg_server::NodeEnvironment;

const TRANSACTION_STATE_TOPIC: &str = "__transaction_state";
/// When one metadata change opens this many partitions, the node calls `release_memory` just before it publishes the
/// change. The test replaces that function with one that blocks, to delay publishing.
const MEMORY_RELEASE_MIN_PARTITIONS: i32 = 256;

/// Blocks the metadata publisher until dropped.
type BlockedPublisherGuard = mpsc::SyncSender<Infallible>;
static PUBLISHER_GUARD_SENDER: OnceLock<tokio::sync::mpsc::Sender<BlockedPublisherGuard>> =
    OnceLock::new();

/// A replacement for the node's `release_memory` function that blocks the metadata publisher. It sends a guard to the
/// test and returns when the test drops that guard.
fn block_publisher(releases_all: bool) {
    // The housekeeping thread calls this periodically too, but never to release all memory.
    let Some(guard_tx) = PUBLISHER_GUARD_SENDER.get().filter(|_| releases_all) else {
        return;
    };
    let (guard, ended) = mpsc::sync_channel(0);
    if guard_tx.try_send(guard).is_ok() {
        let Err(mpsc::RecvError) = ended.recv();
    }
}

/// Creates a topic through the first node that the client connects to. Metadata publishing is not blocked on that node.
async fn create_topic(client: &Client, name: &str, partitions: i32, replicas: &[i32]) {
    let assign = |partition_index| CreatableReplicaAssignment {
        partition_index,
        broker_ids: replicas.to_vec(),
        ..CreatableReplicaAssignment::default()
    };
    let (assignments, name) = (
        (0..partitions).map(assign).collect(),
        name.to_owned().into(),
    );
    let topic = CreatableTopic {
        name,
        num_partitions: -1,
        replication_factor: -1,
        assignments,
        ..Default::default()
    };
    let request = CreateTopicsRequest {
        topics: vec![topic],
        timeout_ms: 60_000,
        ..CreateTopicsRequest::default()
    };
    let channel = client
        .any_channel()
        .await
        .expect("the connection should open");
    let response = client
        .send(&channel, &request)
        .await
        .expect("the request should get a response");
    assert_eq!(
        response
            .decode()
            .expect("the response should decode")
            .topics[0]
            .error_code,
        0
    );
}

/// Node 2 learns of a new topic and becomes the transaction coordinator in the same metadata change. Regression test:
/// because that change was not published yet, the coordinator treated the topic as deleted and completed the
/// transaction without writing a marker to the topic.
#[tokio::test]
async fn txn_markers_are_written_to_a_new_topic_before_its_metadata_is_published() {
    let mut cluster = Cluster::start_with("publishing", 3, 1, &[]);
    cluster.wait_ready().await;
    cluster.stop(2).await;
    cluster.start_node_in_env(
        2,
        NodeEnvironment {
            release_memory: block_publisher,
            ..NodeEnvironment::real()
        },
    );
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    create_topic(&client, TRANSACTION_STATE_TOPIC, 1, &[3, 2]).await;
    create_topic(&client, "old", 1, &[1]).await;
    let (sender, mut guard_rx) = tokio::sync::mpsc::channel(1);
    PUBLISHER_GUARD_SENDER
        .set(sender)
        .expect("only this test should set the guard sender");
    create_topic(&client, "first-hold", MEMORY_RELEASE_MIN_PARTITIONS, &[2]).await;
    let first_guard = guard_rx.recv().await;

    create_topic(&client, "new", 1, &[1]).await;
    create_topic(&client, "second-hold", MEMORY_RELEASE_MIN_PARTITIONS, &[2]).await;
    let transactional = Some(TransactionOptions {
        id: "id".to_owned(),
        timeout: Duration::from_secs(600),
    });
    let producer = Producer::new(
        client.clone(),
        ProducerOptions {
            transactional,
            ..ProducerOptions::default()
        },
    );
    let producer = producer.await.expect("the producer should be created");
    producer
        .begin_transaction()
        .expect("no transaction should be open");
    for topic in ["old", "new"] {
        let record = ProducerRecord {
            partition: Some(0),
            value: Some(b"7"),
            ..ProducerRecord::default()
        };
        producer
            .send(topic, &record)
            .await
            .expect("the record should be buffered");
    }
    producer
        .flush()
        .await
        .expect("both records should be acknowledged");
    cluster.kill(3).await;
    let admin = Admin::new(client.clone());
    let has_moved = async || {
        admin
            .describe_topic(TRANSACTION_STATE_TOPIC)
            .await
            .is_ok_and(|topic| topic.partitions[0].leader == 2)
    };
    wait_until("node 2 leads the coordinator partition", has_moved).await;
    // Make another metadata change. Fetching its records tells node 2 that the leader election has been committed.
    create_topic(&client, "later", 1, &[1]).await;
    let has_all = |quorum: QuorumDescription| {
        quorum
            .observers
            .iter()
            .any(|node| node.node_id == 2 && node.log_end_offset >= quorum.high_watermark)
    };
    wait_until("node 2 has fetched the metadata change", async || {
        admin.describe_quorum().await.is_ok_and(has_all)
    })
    .await;
    drop(first_guard);
    let second_guard = guard_rx.recv().await;
    // A further guard would stay in the channel, and block the publisher forever.
    drop(guard_rx);

    producer
        .commit()
        .await
        .expect("the transaction should commit");
    assert_eq!(
        read_partition_values(&client, Isolation::ReadCommitted, "old", 0, 1).await,
        [7]
    );
    drop(second_guard);
    assert_eq!(
        read_partition_values(&client, Isolation::ReadCommitted, "new", 0, 1).await,
        [7]
    );
}
