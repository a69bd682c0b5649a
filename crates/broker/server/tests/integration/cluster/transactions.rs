//! Transactions across nodes. The transaction coordinator, the partition leaders and the group coordinator are on
//! different nodes, and each is killed once.

use super::nodes::{Cluster, SINGLE_NODE_CONFIGS, parse_record_values, wait_until};
use crate::cluster::{WAIT_TIMEOUT, connect_client, create_topic, produce, read_partition_values};
use authorizer::{Acl, Operation, PatternType, Permission, ResourceType};
use client::{
    Admin, Client, CommittedOffset, Consumer, ConsumerOptions, GroupMetadata, Isolation, Producer,
    ProducerOptions, ProducerRecord, Start, TransactionOptions,
};
use std::collections::BTreeMap;
use std::time::Duration;
use types::ErrorCode;

const PARTITIONS: i32 = 3;

pub(super) async fn transactional_producer(client: &Client) -> Producer {
    let transactional = TransactionOptions {
        id: "mover".to_owned(),
        timeout: Duration::from_secs(60),
    };
    let options = ProducerOptions {
        transactional: Some(transactional),
        ..ProducerOptions::default()
    };
    Producer::new(client.clone(), options)
        .await
        .expect("the producer should be created")
}

/// Writes `value` to every partition and commits the group's offset, in one transaction. The transaction is committed
/// only if `commits` is true.
pub(super) async fn write_in_transaction(producer: &Producer, value: u32, commits: bool) {
    producer
        .begin_transaction()
        .expect("no transaction should be open");
    let text = value.to_string();
    for partition in 0..PARTITIONS {
        let record = ProducerRecord {
            partition: Some(partition),
            value: Some(text.as_bytes()),
            ..ProducerRecord::default()
        };
        producer
            .send("t", &record)
            .await
            .expect("the record should be buffered");
    }
    let committed = CommittedOffset {
        offset: i64::from(value) + 1,
        leader_epoch: -1,
        metadata: String::new(),
    };
    let offsets = BTreeMap::from([(("t".to_owned(), 0), committed)]);
    producer
        .commit_offsets(&GroupMetadata::without_members("movers"), &offsets)
        .await
        .expect("the group coordinator should accept the offsets");
    if commits {
        producer
            .commit()
            .await
            .expect("the transaction should commit");
    } else {
        producer.flush().await.expect("the flush should succeed");
        producer
            .abort()
            .await
            .expect("the transaction should abort");
    }
}

async fn read_committed_values(client: &Client, partition: i32, count: usize) -> Vec<u32> {
    read_partition_values(client, Isolation::ReadCommitted, "t", partition, count).await
}

/// Whichever node dies, each transaction is visible in all of its partitions or in none.
#[tokio::test]
async fn transactions_stay_atomic_when_any_node_dies() {
    let mut cluster = Cluster::start("transactions", 3);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    create_topic(&client, "t", PARTITIONS).await;
    let producer = transactional_producer(&client).await;
    let mut expected = Vec::new();
    for node in 1..=3 {
        for step in 0..12 {
            if step == 4 {
                cluster.kill(node).await;
            }
            let value = u32::try_from(node * 100 + step).expect("small");
            write_in_transaction(&producer, value, step % 3 != 2).await;
            expected.extend((step % 3 != 2).then_some(value));
        }
        cluster.start_node(node);
        cluster.wait_ready().await;
        cluster.wait_in_sync("t", 3).await;
    }
    for partition in 0..PARTITIONS {
        assert_eq!(
            read_committed_values(&client, partition, expected.len()).await,
            expected,
            "partition {partition}"
        );
    }
    let offsets = Admin::new(client.clone())
        .group_offsets("movers", Isolation::ReadCommitted)
        .await
        .expect("the group's offsets should be fetched");
    let last = expected.last().map(|value| i64::from(*value) + 1);
    assert_eq!(
        offsets
            .get(&("t".to_owned(), 0))
            .map(|committed| committed.offset),
        last
    );
}

/// Checks that a new producer with the same transactional ID prevents the old producer from writing, whichever node is
/// the coordinator.
#[tokio::test]
async fn new_producer_with_same_transactional_id_fences_the_old_one() {
    let cluster = Cluster::start("fenced", 3);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    create_topic(&client, "t", PARTITIONS).await;
    let first = transactional_producer(&client).await;
    first
        .begin_transaction()
        .expect("no transaction should be open");
    let record = ProducerRecord {
        partition: Some(0),
        value: Some(b"1"),
        ..ProducerRecord::default()
    };
    first
        .send("t", &record)
        .await
        .expect("the record should be buffered");
    first.flush().await.expect("the flush should succeed");
    let second = transactional_producer(&client).await;
    let error = first
        .commit()
        .await
        .expect_err("the fenced producer's commit should fail");
    assert!(
        matches!(
            error.code(),
            Some(ErrorCode::ProducerFenced | ErrorCode::InvalidProducerEpoch)
        ),
        "{error}"
    );
    write_in_transaction(&second, 2, true).await;
    assert_eq!(read_committed_values(&client, 0, 1).await, [2]);
}

/// The number of times the test kills a node. The separate crash tests perform more kills, on real processes.
const KILL_COUNT: u32 = 4;
/// A node is killed every `TXNS_BETWEEN_KILLS` transactions, and restarted `RESTART_AT_TXN` transactions after the
/// kill.
const TXNS_BETWEEN_KILLS: u32 = 10;
const RESTART_AT_TXN: u32 = 6;

/// Reads from `in` at the group's offset and writes the records to `out` in one transaction.
async fn consume_and_produce(
    client: &Client,
    producer: &Producer,
    ends: TxnOutcome,
) -> Result<bool, client::Error> {
    let tp = ("in".to_owned(), 0);
    let offsets = Admin::new(client.clone())
        .group_offsets("movers", Isolation::ReadCommitted)
        .await?;
    let from = offsets.get(&tp).map_or(0, |committed| committed.offset);
    let mut consumer = Consumer::new(client.clone(), ConsumerOptions::default());
    consumer.assign("in", 0, Start::Offset(from)).await?;
    let end = client
        .offset_range("in", 0, Isolation::ReadCommitted)
        .await?
        .1;
    if from == end {
        return Ok(false);
    }
    let mut read: Vec<u32> = Vec::new();
    while read.is_empty() {
        consumer
            .poll()
            .await?
            .iter()
            .for_each(|records| read.extend(parse_record_values(records)));
    }
    read.truncate(20);
    producer.begin_transaction()?;
    for value in &read {
        let (value, partition) = (value.to_string(), Some((value % 3).cast_signed()));
        producer
            .send(
                "out",
                &ProducerRecord {
                    partition,
                    value: Some(value.as_bytes()),
                    ..ProducerRecord::default()
                },
            )
            .await?;
    }
    let offset = from + i64::try_from(read.len()).expect("the count should fit in an i64");
    let next = CommittedOffset {
        offset,
        leader_epoch: -1,
        metadata: String::new(),
    };
    producer
        .commit_offsets(
            &GroupMetadata::without_members("movers"),
            &BTreeMap::from([(tp, next)]),
        )
        .await?;
    match ends {
        TxnOutcome::Commit => producer.commit().await?,
        TxnOutcome::Abort => producer.abort().await?,
        TxnOutcome::Crash => producer.flush().await?,
    }
    Ok(true)
}

/// How a transaction ends. The producer may also die before ending it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TxnOutcome {
    Commit,
    Abort,
    Crash,
}

/// Consume-transform-produce is exactly-once while nodes, coordinators and the client are killed (invariant I13 in
/// `docs/internals/invariants.md`).
#[tokio::test]
async fn consume_transform_produce_is_exactly_once_despite_crashes() {
    let mut cluster = Cluster::start("once", 3);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    create_topic(&client, "in", 1).await;
    create_topic(&client, "out", 3).await;
    let count = KILL_COUNT * TXNS_BETWEEN_KILLS * 20;
    let source = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    for value in (0..count).map(|value| value.to_string()) {
        let record = ProducerRecord {
            partition: Some(0),
            value: Some(value.as_bytes()),
            ..ProducerRecord::default()
        };
        source
            .send("in", &record)
            .await
            .expect("the record should be buffered");
    }
    source.flush().await.expect("the flush should succeed");
    // Create both coordinators' topics while all nodes are up.
    Admin::new(client.clone())
        .group_offsets("movers", Isolation::ReadCommitted)
        .await
        .expect("the group's offsets should be fetched");
    let (mut mover, mut killed, mut step) = (transactional_producer(&client).await, None, 0);
    loop {
        if step % TXNS_BETWEEN_KILLS == 0 && step / TXNS_BETWEEN_KILLS < KILL_COUNT {
            let node = (step / TXNS_BETWEEN_KILLS % 3).cast_signed() + 1;
            cluster.kill(node).await;
            killed = Some(node);
        } else if let Some(node) = killed.take_if(|_| step % TXNS_BETWEEN_KILLS == RESTART_AT_TXN) {
            cluster.start_node(node);
            cluster.wait_ready().await;
            cluster.wait_in_sync("out", 3).await;
        }
        let ends = match step % 7 {
            3 => TxnOutcome::Abort,
            5 => TxnOutcome::Crash,
            _ => TxnOutcome::Commit,
        };
        step += 1;
        match tokio::time::timeout(WAIT_TIMEOUT, consume_and_produce(&client, &mover, ends))
            .await
            .expect("the transaction should not time out")
        {
            Ok(true) if ends != TxnOutcome::Crash => {}
            Ok(false) => break,
            // A new producer takes over the transactional ID, and with it any open transaction.
            _ => mover = transactional_producer(&client).await,
        }
    }
    let mut found = Vec::new();
    for partition in 0..3_u32 {
        let expected = (0..count).filter(|value| value % 3 == partition).count();
        let of_partition = read_partition_values(
            &client,
            Isolation::ReadCommitted,
            "out",
            partition.cast_signed(),
            expected,
        )
        .await;
        let out_of_order = of_partition.windows(2).find(|pair| pair[0] >= pair[1]);
        assert_eq!(out_of_order, None, "partition {partition}");
        found.extend(of_partition);
    }
    found.sort_unstable();
    assert_eq!(found, (0..count).collect::<Vec<_>>());
}

/// Replica placement includes fenced brokers, as in Kafka. The Apache Kafka 4.3.1 test
/// `testSendToPartitionWithFollowerShutdownShouldNotTimeout` depends on this behavior.
#[tokio::test]
async fn topics_with_three_replicas_are_created_while_a_node_is_down() {
    let mut cluster = Cluster::start("one-down", 3);
    cluster.wait_ready().await;
    cluster.stop(3).await;
    let client = connect_client(&cluster).await;
    create_topic(&client, "t", 1).await;
    Admin::new(client.clone())
        .create_partitions("t", PARTITIONS, false)
        .await
        .expect("the partitions should be added");
    write_in_transaction(&transactional_producer(&client).await, 7, true).await;
    cluster.start_node(3);
    cluster.wait_ready().await;
    for topic in ["t", "__consumer_offsets", "__transaction_state"] {
        cluster.wait_in_sync(topic, 3).await;
    }
    cluster.kill(1).await;
    for partition in 0..PARTITIONS {
        assert_eq!(read_committed_values(&client, partition, 1).await, [7]);
    }
}

#[tokio::test]
async fn metrics_report_the_age_of_a_transaction_until_it_completes() {
    let mut configs = SINGLE_NODE_CONFIGS.to_vec();
    configs.push(("thalweg.metrics.listen", "127.0.0.1:0"));
    let cluster = Cluster::start_with("transaction-age", 1, 1, &configs);
    cluster.wait_ready().await;

    let client = connect_client(&cluster).await;
    let producer = transactional_producer(&client).await;
    let has_age = async || {
        let metrics = cluster.scrape_all_metrics().await;
        !metrics.contains("\nthalweg_oldest_transaction_age_seconds 0\n")
    };
    assert!(!has_age().await);

    producer
        .begin_transaction()
        .expect("no transaction should be open");
    producer
        .send("t", &ProducerRecord::default())
        .await
        .expect("the record should be buffered");
    producer
        .flush()
        .await
        .expect("the record should be acknowledged");
    wait_until("the transaction has an age", has_age).await;

    producer
        .commit()
        .await
        .expect("the transaction should commit");
    wait_until("no transaction has an age", async || !has_age().await).await;
}

#[tokio::test]
async fn transaction_that_the_user_may_not_describe_is_not_reported_as_hanging() {
    let authorizer = [
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("allow.everyone.if.no.acl.found", "true"),
    ];
    let configs = [&SINGLE_NODE_CONFIGS[..], &authorizer].concat();
    let cluster = Cluster::start_with("hidden-transaction", 1, 1, &configs);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    let admin = Admin::new(client.clone());

    let topic = client::NewTopic {
        name: "t".to_owned(),
        ..client::NewTopic::default()
    };
    admin.create_topic(&topic, false).await.unwrap();

    let producer = transactional_producer(&client).await;
    producer.begin_transaction().unwrap();
    produce(&producer, "t", 0..1).await;

    let partitions = [("t".to_owned(), 0)];
    let hanging = admin.find_hanging_transactions(&partitions, i64::MAX).await;
    assert!(hanging.unwrap().is_empty());

    // This ACL hides the producer's ID, but leaves most others visible.
    let deny_describe = Acl {
        resource_type: ResourceType::TransactionalId,
        name: "mov".into(),
        pattern: PatternType::Prefixed,
        principal: "User:*".into(),
        host: "*".into(),
        operation: Operation::Describe,
        permission: Permission::Deny,
    };
    admin.create_acls(&[deny_describe]).await.unwrap();
    wait_until("the transaction is hidden", async || {
        admin.list_transactions(&[]).await.unwrap().is_empty()
    })
    .await;

    let denied = admin
        .find_hanging_transactions(&partitions, i64::MAX)
        .await
        .unwrap_err();
    assert_eq!(
        denied.code(),
        Some(ErrorCode::TransactionalIdAuthorizationFailed)
    );
}
