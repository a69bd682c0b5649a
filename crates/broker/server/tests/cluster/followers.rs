//! Followers whose fetches would wait for an hour: no acks=all may depend on the end of such a wait.

use super::nodes::{Cluster, Quorum, until};
use crate::{consume, produce};
use client::{Admin, Client, ClientOptions, Lane, NewTopic, Producer, ProducerOptions};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::Records;
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::collections::BTreeMap;

const PATIENT: [(&str, &str); 2] = [("replica.fetch.wait.max.ms", "3600000"), ("replica.lag.time.max.ms", "36000000")];
const LONG_SESSION: (&str, &str) = ("broker.session.timeout.ms", "3600000");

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

/// Seen with Apache Kafka 4.4.0: after a kill, every partition with the dead broker in its ISR stands for 10 to 17 s,
/// also those that it did not lead, because the controller waits for its session to end. Here a session would last an
/// hour, and both kinds of partitions go on.
#[tokio::test]
async fn no_partition_waits_for_the_session_of_a_killed_broker() {
    let configs = [PATIENT[0], PATIENT[1], LONG_SESSION];
    let mut cluster = Cluster::start_with("sessions", 3, 1, &configs);
    cluster.wait_ready().await;
    let client = crate::client(&cluster).await;
    let producer = Producer::new(client.clone(), ProducerOptions::default()).await.expect("a producer");
    for (topic, replicas) in [("led", [3, 1, 2]), ("followed", [1, 2, 3])] {
        make(&client, topic, replicas).await;
        produce(&producer, topic, 0..3).await;
    }
    cluster.kill(3).await;
    for topic in ["followed", "led"] {
        produce(&producer, topic, 3..6).await;
        assert_eq!(consume(&client, topic, 6).await, (0..6).collect::<Vec<_>>());
    }
}

/// The controller begins to watch a broker at its next tick. One that had died by then was taken for a broker of
/// Apache Kafka that does not listen yet, and its partitions waited for the end of its session.
#[tokio::test]
async fn a_broker_that_dies_right_after_its_start_is_not_waited_for_either() {
    let mut cluster = Cluster::start_with("dies-young", 3, 1, &[LONG_SESSION]);
    cluster.wait_ready().await;
    let admin = Admin::new(crate::client(&cluster).await);
    for _ in 0..2 {
        cluster.kill(3).await;
        until("the broker is fenced", async || is_fenced(&admin, 3).await).await;
        cluster.run(3);
        cluster.wait_ready().await;
        until("the broker serves", async || !is_fenced(&admin, 3).await).await;
    }
}

/// A controller that is no broker has no listener for brokers, and used to watch none of them.
#[tokio::test]
async fn a_controller_of_its_own_does_not_wait_for_the_session_of_a_killed_broker() {
    let mut cluster = Cluster::of("watched-apart", 3, Quorum::Apart, &[LONG_SESSION]);
    cluster.wait_ready().await;
    let admin = Admin::new(crate::client(&cluster).await);
    until("the broker serves", async || !is_fenced(&admin, 3).await).await;
    cluster.kill(3).await;
    until("the broker is fenced", async || is_fenced(&admin, 3).await).await;
    assert!(!is_fenced(&admin, 2).await);
}

async fn is_fenced(admin: &Admin, node: i32) -> bool {
    let brokers = admin.describe_cluster().await.expect("a node answers").brokers;
    brokers.iter().any(|(broker, is_fenced)| broker.id == node && *is_fenced)
}

/// Seen with librdkafka 2.16.0: if one answer moves a partition and drops its old leader from the list of brokers, the
/// partition may be left without a broker for up to a second.
#[tokio::test]
async fn librdkafka_hears_of_the_new_leader_while_the_dead_one_is_still_listed() {
    let mut cluster = Cluster::start_with("still-listed", 4, 1, &[LONG_SESSION]);
    cluster.wait_ready().await;
    let client = crate::client(&cluster).await;
    make(&client, "t", [3, 1, 2]).await;
    cluster.stop(4).await;
    cluster.kill(3).await;
    let admin = Admin::new(client);
    until("both brokers are fenced", async || is_fenced(&admin, 3).await && is_fenced(&admin, 4).await).await;
    let first = cluster.bootstrap().split(',').next().expect("four addresses").to_owned();
    let told = async |software: &str, topics: Option<&[&str]>| {
        let mut options = ClientOptions::default();
        software.clone_into(&mut options.channel.software_name);
        let client = Client::connect(&first, options).await.expect("the first node answers");
        let metadata = match topics {
            Some(topics) => client.refresh_topics(topics).await,
            None => client.refresh_all().await,
        };
        let brokers: Vec<i32> = metadata.expect("metadata").brokers.keys().copied().collect();
        (brokers, client.leader("t", 0).await.expect("a leader"))
    };
    until("the first node knows", async || told("thalweg", Some(&["t"])).await == (vec![1, 2], 1)).await;
    for software in ["librdkafka", "confluent-kafka-python"] {
        // The broker that was stopped had handed its partitions over before it left the list.
        assert_eq!(told(software, Some(&["t"])).await, (vec![1, 2, 3], 1), "{software}");
        assert_eq!(told(software, None).await, (vec![1, 2], 1), "{software}");
    }
}

/// Versions before 10 have no field for the leader. The follower used to close the connection instead of answering.
#[tokio::test]
async fn a_follower_refuses_a_produce_of_any_version_and_names_the_leader_where_it_can() {
    let (_cluster, client, producer) = begin("refuses").await;
    make(&client, "t", [1, 2, 3]).await;
    produce(&producer, "t", 0..1).await;
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord::default());
    let data = PartitionProduceData { records: Records::Bytes(builder.build().into()), ..Default::default() };
    let topic = TopicProduceData { name: "t".into(), partition_data: vec![data], ..Default::default() };
    let request = ProduceRequest { acks: 1, timeout_ms: 60_000, topic_data: vec![topic], ..Default::default() };
    let follower = client.channel(Lane::COMMON, 2).await.expect("a connection");
    for version in 3..=12 {
        let frame = follower.send(&request, version).await.expect("an answer");
        let response = frame.decode().expect("a Produce response");
        let answer = &response.responses[0].partition_responses[0];
        let leader = if version >= 10 { 1 } else { -1 };
        assert_eq!((answer.error_code, answer.current_leader.leader_id), (6, leader), "version {version}");
    }
}
