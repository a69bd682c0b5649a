//! Followers whose fetches would wait for an hour: no acks=all may depend on the end of such a wait.

use super::nodes::Cluster;
use crate::{consume, produce};
use client::{Admin, Client, NewTopic, Producer, ProducerOptions};
use std::collections::BTreeMap;

const PATIENT: [(&str, &str); 2] = [("replica.fetch.wait.max.ms", "3600000"), ("replica.lag.time.max.ms", "36000000")];

async fn begin(name: &str) -> (Cluster, Client, Producer) {
    let cluster = Cluster::start_with(name, 3, 3, &PATIENT);
    cluster.wait_ready().await;
    let client = crate::client(&cluster).await;
    let producer = Producer::new(client.clone(), ProducerOptions::default()).await.expect("a producer");
    (cluster, client, producer)
}

async fn make(client: &Client, name: &str, replicas: [i32; 3]) {
    let assignments = BTreeMap::from([(0, replicas.to_vec())]);
    let topic = NewTopic { name: name.to_owned(), assignments, ..NewTopic::default() };
    Admin::new(client.clone()).create_topic(&topic, false).await.expect("the topic is made");
}

#[tokio::test]
async fn a_new_partition_is_copied_while_a_fetch_waits_and_one_that_rested_is_woken() {
    let (_cluster, client, producer) = begin("nudged").await;
    for topic in ["a", "b", "c"] {
        make(&client, topic, [1, 2, 3]).await;
        produce(&producer, topic, 0..3).await;
    }
    // The answers for the later topics had nothing for the first, so it rests by now.
    for topic in ["a", "b", "c"] {
        produce(&producer, topic, 3..6).await;
        assert_eq!(consume(&client, topic, 6).await, (0..6).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn a_new_leader_is_followed_while_a_fetch_waits_for_its_other_partitions() {
    let (mut cluster, client, producer) = begin("followed").await;
    for (topic, replicas) in [("moves", [1, 2, 3]), ("stays", [2, 3, 1])] {
        make(&client, topic, replicas).await;
        produce(&producer, topic, 0..3).await;
    }
    cluster.kill(1).await;
    produce(&producer, "moves", 3..6).await;
    assert_eq!(consume(&client, "moves", 6).await, (0..6).collect::<Vec<_>>());
}
