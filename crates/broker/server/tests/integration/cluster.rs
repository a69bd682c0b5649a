//! Cluster tests with three in-process nodes over real sockets. An acknowledged record survives the loss of any node.

pub(crate) mod authentication;
mod backups;
mod balancing;
mod changing_topics;
mod compaction;
mod controllers;
mod damage;
mod dead_letters;
mod defaults;
mod dynamic_configs;
mod elections;
mod empty_disks;
mod feature_levels;
mod followers;
mod full_disks;
mod group_consumers;
mod hanging_sync;
mod health;
mod heartbeats;
mod impersonation;
mod internal_topics;
mod lag;
mod leaders;
mod metadata_loss;
mod metadata_publishing;
mod mirroring;
pub(crate) mod nodes;
mod peer_interception;
mod reassignment;
mod replaced_broker;
mod revoked_logins;
mod runbooks;
mod settings;
mod share_groups;
mod slow_disks;
mod stale_state;
mod startup;
mod streams;
mod tiered_health;
mod tiered_storage;
mod tokens;
mod transactions;
mod voters;
mod worker_pools;
mod wrong_clocks;

use client::{
    Admin, Client, ClientOptions, ConfigResource, Consumer, ConsumerOptions, Isolation, NewTopic,
    Producer, ProducerOptions, ProducerRecord, Start,
};
use nodes::Cluster;
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for every wait in these tests. Generous because the machine may be very busy.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

async fn connect_client(cluster: &Cluster) -> Client {
    let bootstrap = cluster.bootstrap_servers();
    let connect = Client::connect(&bootstrap, ClientOptions::default());
    tokio::time::timeout(WAIT_TIMEOUT, connect)
        .await
        .expect("the operation should not time out")
        .expect("the client should connect")
}

async fn create_topic(client: &Client, name: &str, partitions: i32) {
    let configs = BTreeMap::from([("min.insync.replicas".to_owned(), "2".to_owned())]);
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: Some(partitions),
        replication_factor: Some(3),
        configs,
        ..NewTopic::default()
    };
    Admin::new(client.clone())
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
}

/// Creates a topic with one partition and the cluster's default replication factor.
async fn create(
    client: &Client,
    name: &str,
    configs: &[(&str, &str)],
) -> Result<(), client::Error> {
    let configs = configs
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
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
        .map(drop)
}

/// Sets one config of a resource, or deletes it if `value` is `None`.
async fn set_config(
    client: &Client,
    resource: &ConfigResource,
    name: &str,
    value: Option<&str>,
) -> Result<(), client::Error> {
    let changes = BTreeMap::from([(name.to_owned(), value.map(str::to_owned))]);
    Admin::new(client.clone())
        .alter_configs(resource, &changes)
        .await
        .map(drop)
}

/// Waits for the nodes and creates topic `t` with the given number of partitions.
async fn setup_topic_and_producer(
    cluster: Cluster,
    partitions: i32,
) -> (Cluster, Client, Producer) {
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    create_topic(&client, "t", partitions).await;
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    (cluster, client, producer)
}

async fn produce(producer: &Producer, topic: &str, values: std::ops::Range<u32>) {
    for value in values {
        let value = value.to_string();
        let record = ProducerRecord {
            partition: Some(0),
            value: Some(value.as_bytes()),
            timestamp_ms: Some(0),
            ..ProducerRecord::default()
        };
        let delivery = producer
            .send(topic, &record)
            .await
            .expect("the record should be buffered");
        tokio::time::timeout(WAIT_TIMEOUT, delivery.wait())
            .await
            .expect("the operation should not time out")
            .expect("the record should be acknowledged");
    }
}

/// Returns the values of partition 0, in order.
async fn consume_values(client: &Client, topic: &str, count: usize) -> Vec<u32> {
    read_partition_values(client, Isolation::ReadUncommitted, topic, 0, count).await
}

/// Reads a partition at the given isolation level until it has at least `count` values, and returns all values read, in
/// order.
async fn read_partition_values(
    client: &Client,
    isolation: Isolation,
    topic: &str,
    partition: i32,
    count: usize,
) -> Vec<u32> {
    let mut consumer = Consumer::new(
        client.clone(),
        ConsumerOptions {
            isolation,
            ..ConsumerOptions::default()
        },
    );
    consumer
        .assign(topic, partition, Start::Earliest)
        .await
        .expect("the partition should exist");
    let mut values = Vec::new();
    while values.len() < count {
        let polled = tokio::time::timeout(WAIT_TIMEOUT, consumer.poll())
            .await
            .expect("the operation should not time out")
            .expect("the poll should succeed");
        for records in polled {
            values.extend(nodes::parse_record_values(&records));
        }
    }
    values
}

#[tokio::test]
async fn acknowledged_records_survive_loss_of_any_node() {
    let (mut cluster, client, producer) =
        setup_topic_and_producer(Cluster::start("survives", 3), 1).await;
    produce(&producer, "t", 0..20).await;
    for node in 1..=3 {
        cluster.kill(node).await;
        let topic = Admin::new(client.clone())
            .describe_topic("t")
            .await
            .expect("the remaining nodes should know the topic");
        assert!(
            topic
                .partitions
                .iter()
                .all(|partition| partition.leader != node),
            "{topic:?}"
        );
        let at = u32::try_from(node).expect("small") * 20;
        produce(&producer, "t", at..at + 20).await;
        cluster.start_node(node);
        cluster.wait_ready().await;
        cluster.wait_in_sync("t", 3).await;
    }
    assert_eq!(
        consume_values(&client, "t", 80).await,
        (0..80).collect::<Vec<_>>()
    );
}

/// Checks that a clean shutdown does not mark logs as clean if they were never recovered. This happens when a node
/// restarts after a crash and cannot reach the other nodes: it receives no metadata, so it opens no logs.
///
/// If the logs were marked as clean, the next start would trust a partially written log. It would also skip the
/// divergence check for a log that has no leader epoch checkpoint.
#[tokio::test]
async fn clean_shutdown_does_not_mark_unrecovered_logs_as_clean() {
    let (mut cluster, client, producer) =
        setup_topic_and_producer(Cluster::start("unopened", 3), 1).await;
    produce(&producer, "t", 0..20).await;
    for node in 1..=3 {
        cluster.kill(node).await;
    }
    cluster.start_node(1);
    cluster.stop(1).await;
    assert!(!cluster.is_marked_clean(1));
    (1..=3).for_each(|node| cluster.start_node(node));
    cluster.wait_ready().await;
    cluster.wait_in_sync("t", 3).await;
    assert_eq!(
        consume_values(&client, "t", 20).await,
        (0..20).collect::<Vec<_>>()
    );
    cluster.stop(1).await;
    assert!(cluster.is_marked_clean(1));
}

#[tokio::test]
async fn controlled_shutdown_moves_leadership() {
    let (mut cluster, client, producer) =
        setup_topic_and_producer(Cluster::start("hands-over", 3), 3).await;
    for node in 1..=3 {
        let at = (u32::try_from(node).expect("small") - 1) * 10;
        produce(&producer, "t", at..at + 10).await;
        cluster.stop(node).await;
        let topic = Admin::new(client.clone())
            .describe_topic("t")
            .await
            .expect("the remaining nodes should know the topic");
        assert!(
            topic
                .partitions
                .iter()
                .all(|partition| partition.leader != node && partition.leader >= 0),
            "{topic:?}"
        );
        cluster.start_node(node);
        cluster.wait_ready().await;
        cluster.wait_in_sync("t", 3).await;
    }
    assert_eq!(
        consume_values(&client, "t", 30).await,
        (0..30).collect::<Vec<_>>()
    );
}

/// Two broker-only nodes join a node that is the only voter.
#[tokio::test]
async fn broker_only_nodes_host_replicas() {
    let (mut cluster, client, producer) =
        setup_topic_and_producer(Cluster::start_with("brokers", 3, 1, &[]), 3).await;
    for node in 2..=3 {
        let at = (u32::try_from(node).expect("small") - 2) * 10;
        cluster.kill(node).await;
        produce(&producer, "t", at..at + 10).await;
        cluster.start_node(node);
        cluster.wait_ready().await;
        cluster.wait_in_sync("t", 3).await;
    }
    assert_eq!(
        consume_values(&client, "t", 20).await,
        (0..20).collect::<Vec<_>>()
    );
}

/// Regression test: when one of two dead followers returned, the leader proposed adding both to the ISR, because the
/// dead one still looked caught up. The controller rejected the whole proposal.
#[tokio::test]
async fn partition_recovers_when_one_of_two_dead_followers_returns() {
    let (mut cluster, client, producer) =
        setup_topic_and_producer(Cluster::start_with("one-back", 3, 1, &[]), 3).await;
    produce(&producer, "t", 0..10).await;
    cluster.kill(3).await;
    cluster.kill(2).await;
    cluster.wait_in_sync("t", 1).await;
    cluster.start_node(2);
    cluster.wait_in_sync("t", 2).await;
    produce(&producer, "t", 10..20).await;
    assert_eq!(
        consume_values(&client, "t", 20).await,
        (0..20).collect::<Vec<_>>()
    );
}
