//! A node's coordinators see a metadata change before the node's published metadata includes it.

use super::nodes::{Cluster, until};
use crate::{client, read};
use client::{
    Admin, Client, Isolation, Producer, ProducerOptions, ProducerRecord, QuorumDescription, TransactionOptions,
};
use protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest};
use std::convert::Infallible;
use std::sync::{OnceLock, mpsc};
use std::time::Duration;
use thalweg_server::Environment;

const STATES: &str = "__transaction_state";
/// After opening this many partitions at once, a node releases memory just before publishing the change.
const MANY: i32 = 256;

/// Blocks the metadata publisher until dropped.
type Hold = mpsc::SyncSender<Infallible>;
static HOLDS: OnceLock<tokio::sync::mpsc::Sender<Hold>> = OnceLock::new();

/// Replaces the memory release hook: sends the test a hold and blocks until it is dropped.
fn hold(_: bool) {
    let Some(holds) = HOLDS.get() else { return };
    let (hold, ended) = mpsc::sync_channel(0);
    if holds.try_send(hold).is_ok() {
        let Err(mpsc::RecvError) = ended.recv();
    }
}

/// Creates a topic through the client's first node, whose publisher is not blocked.
async fn make(client: &Client, name: &str, partitions: i32, replicas: &[i32]) {
    let assign = |partition_index| CreatableReplicaAssignment {
        partition_index,
        broker_ids: replicas.to_vec(),
        ..CreatableReplicaAssignment::default()
    };
    let (assignments, name) = ((0..partitions).map(assign).collect(), name.to_owned().into());
    let topic = CreatableTopic { name, num_partitions: -1, replication_factor: -1, assignments, ..Default::default() };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 60_000, ..CreateTopicsRequest::default() };
    let channel = client.any_channel().await.expect("the node answers");
    let answer = client.send(&channel, &request).await.expect("an answer");
    assert_eq!(answer.decode().expect("a sound answer").topics[0].error_code, 0);
}

/// Node 2 learns of a topic and becomes the transaction's coordinator in one metadata change. It used to treat the
/// topic as deleted and complete the transaction without writing a marker to it.
#[tokio::test]
async fn i13_new_coordinator_writes_markers_to_unpublished_topic() {
    let mut cluster = Cluster::start_with("publishing", 3, 1, &[]);
    cluster.wait_ready().await;
    cluster.stop(2).await;
    cluster.run_in(2, Environment { release_memory: hold, ..Environment::real() });
    cluster.wait_ready().await;
    let client = client(&cluster).await;
    make(&client, STATES, 1, &[3, 2]).await;
    make(&client, "old", 1, &[1]).await;
    let (sender, mut holds) = tokio::sync::mpsc::channel(1);
    HOLDS.set(sender).expect("only this test has holds");
    make(&client, "first-hold", MANY, &[2]).await;
    let first_hold = holds.recv().await;

    make(&client, "new", 1, &[1]).await;
    make(&client, "second-hold", MANY, &[2]).await;
    let transactional = Some(TransactionOptions { id: "id".to_owned(), timeout: Duration::from_secs(600) });
    let producer = Producer::new(client.clone(), ProducerOptions { transactional, ..ProducerOptions::default() });
    let producer = producer.await.expect("a producer");
    producer.begin().expect("nothing is open");
    for topic in ["old", "new"] {
        let record = ProducerRecord { partition: Some(0), value: Some(b"7"), ..ProducerRecord::default() };
        producer.send(topic, &record).await.expect("it is taken");
    }
    producer.flush().await.expect("both are appended");
    cluster.kill(3).await;
    let admin = Admin::new(client.clone());
    let has_moved = async || admin.describe_topic(STATES).await.is_ok_and(|topic| topic.partitions[0].leader == 2);
    until("node 2 leads the shard", has_moved).await;
    // The records of a later change show node 2 that the election is committed.
    make(&client, "later", 1, &[1]).await;
    let has_all = |quorum: QuorumDescription| {
        quorum.observers.iter().any(|node| node.node_id == 2 && node.log_end_offset >= quorum.high_watermark)
    };
    until("node 2 has fetched it", async || admin.describe_quorum().await.is_ok_and(has_all)).await;
    drop(first_hold);
    let second_hold = holds.recv().await;

    producer.commit().await.expect("it is committed");
    assert_eq!(read(&client, Isolation::ReadCommitted, "old", 0, 1).await, [7]);
    drop(second_hold);
    assert_eq!(read(&client, Isolation::ReadCommitted, "new", 0, 1).await, [7]);
}
