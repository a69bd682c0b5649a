//! Tests of idle followers. In most, their fetches wait up to one hour for data. An `acks=all` request must complete
//! without waiting for such a fetch to time out.

use super::nodes::{Cluster, QuorumLayout, wait_until};
use super::tiered_storage::produce_range;
use crate::cluster::{connect_client, consume_values, produce, set_config};
use client::{
    Admin, Client, ClientOptions, ConfigResource, NewTopic, PoolId, Producer, ProducerOptions,
};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::Records;
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::collections::BTreeMap;
use types::{ErrorCode, ProducerEpoch, ProducerId};

const LONG_FETCH_WAIT: [(&str, &str); 2] = [
    ("replica.fetch.wait.max.ms", "3600000"),
    ("replica.lag.time.max.ms", "36000000"),
];
const LONG_SESSION_TIMEOUT_CONFIG: (&str, &str) = ("broker.session.timeout.ms", "3600000");

async fn setup(name: &str) -> (Cluster, Client, Producer) {
    let cluster = Cluster::start_with(name, 3, 3, &LONG_FETCH_WAIT);
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    (cluster, client, producer)
}

async fn create_topic(client: &Client, name: &str, replicas: [i32; 3]) {
    let assignments = BTreeMap::from([(0, replicas.to_vec())]);
    let topic = NewTopic {
        name: name.to_owned(),
        assignments,
        ..NewTopic::default()
    };
    Admin::new(client.clone())
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
}

#[tokio::test]
async fn new_and_idle_partitions_replicate_during_a_long_fetch_wait() {
    let (_cluster, client, producer) = setup("nudged").await;
    for topic in ["a", "b", "c"] {
        create_topic(&client, topic, [1, 2, 3]).await;
        produce(&producer, topic, 0..3).await;
    }
    // Topic `a` had no new data while `b` and `c` were replicated, so its partition is now idle in the fetch session.
    for topic in ["a", "b", "c"] {
        produce(&producer, topic, 3..6).await;
        assert_eq!(
            consume_values(&client, topic, 6).await,
            (0..6).collect::<Vec<_>>()
        );
    }
}

/// With `replica.fetch.max.bytes=1`, each response and each range of a stream has one batch.
#[tokio::test]
async fn followers_acknowledge_while_the_number_of_fetchers_changes() {
    let configs = [
        LONG_FETCH_WAIT[0],
        LONG_FETCH_WAIT[1],
        ("replica.fetch.max.bytes", "1"),
    ];
    let cluster = Cluster::start_with("fetcher-count", 3, 3, &configs);
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .unwrap();
    let topics = ["a", "b", "c", "d"];
    for topic in topics {
        create_topic(&client, topic, [1, 2, 3]).await;
    }
    for (round, fetchers) in (0..).zip(["2", "4", "3"]) {
        let changes =
            BTreeMap::from([("num.replica.fetchers".to_owned(), Some(fetchers.to_owned()))]);
        Admin::new(client.clone())
            .alter_configs(&ConfigResource::Broker(Some(2)), &changes)
            .await
            .unwrap();
        for topic in topics {
            produce(&producer, topic, round * 5..round * 5 + 5).await;
        }
    }
    for topic in topics {
        assert_eq!(
            consume_values(&client, topic, 15).await,
            (0..15).collect::<Vec<_>>()
        );
        assert_eq!(
            cluster.log_bytes(2, &format!("{topic}-0")),
            cluster.log_bytes(1, &format!("{topic}-0"))
        );
    }
}

#[tokio::test]
async fn follower_switches_to_new_leader_during_a_long_fetch_wait() {
    let (mut cluster, client, producer) = setup("followed").await;
    for (topic, replicas) in [("moves", [1, 2, 3]), ("stays", [2, 3, 1])] {
        create_topic(&client, topic, replicas).await;
        produce(&producer, topic, 0..3).await;
    }
    cluster.kill(1).await;
    produce(&producer, "moves", 3..6).await;
    assert_eq!(
        consume_values(&client, "moves", 6).await,
        (0..6).collect::<Vec<_>>()
    );
}

/// Checks that partitions stay available when a broker is killed, whether it was their leader or a follower, even
/// though the session timeout is one hour.
///
/// In Apache Kafka 4.4.0, the controller waits for the broker's session to expire, so every partition with that broker
/// in its ISR stalls for 10 to 17 s.
#[tokio::test]
async fn killed_broker_is_fenced_before_its_session_times_out() {
    let configs = [
        LONG_FETCH_WAIT[0],
        LONG_FETCH_WAIT[1],
        LONG_SESSION_TIMEOUT_CONFIG,
    ];
    let mut cluster = Cluster::start_with("sessions", 3, 1, &configs);
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    for (topic, replicas) in [("led", [3, 1, 2]), ("followed", [1, 2, 3])] {
        create_topic(&client, topic, replicas).await;
        produce(&producer, topic, 0..3).await;
    }
    cluster.kill(3).await;
    for topic in ["followed", "led"] {
        produce(&producer, topic, 3..6).await;
        assert_eq!(
            consume_values(&client, topic, 6).await,
            (0..6).collect::<Vec<_>>()
        );
    }
}

/// Regression test: the controller starts monitoring a newly started broker only on its next tick. If the broker had
/// already died, the controller mistook the refused connection for an Apache Kafka broker that was not listening yet.
/// The broker's partitions then had to wait for its session to time out.
#[tokio::test]
async fn broker_killed_right_after_startup_is_fenced_promptly() {
    let mut cluster = Cluster::start_with("dies-young", 3, 1, &[LONG_SESSION_TIMEOUT_CONFIG]);
    cluster.wait_ready().await;
    let admin = Admin::new(crate::cluster::connect_client(&cluster).await);
    for _ in 0..2 {
        cluster.kill(3).await;
        wait_until("the broker is fenced", async || is_fenced(&admin, 3).await).await;
        cluster.start_node(3);
        cluster.wait_ready().await;
        wait_until("the broker is unfenced", async || {
            !is_fenced(&admin, 3).await
        })
        .await;
    }
}

/// Regression test: a controller-only node did not monitor any broker for process exit, because it has no inter-broker
/// listener.
#[tokio::test]
async fn dedicated_controller_fences_killed_broker_promptly() {
    let mut cluster = Cluster::start_with_quorum(
        "watched-apart",
        3,
        QuorumLayout::DedicatedController,
        &[LONG_SESSION_TIMEOUT_CONFIG],
    );
    cluster.wait_ready().await;
    let admin = Admin::new(crate::cluster::connect_client(&cluster).await);
    wait_until("the broker is unfenced", async || {
        !is_fenced(&admin, 3).await
    })
    .await;
    cluster.kill(3).await;
    wait_until("the broker is fenced", async || is_fenced(&admin, 3).await).await;
    assert!(!is_fenced(&admin, 2).await);
}

async fn is_fenced(admin: &Admin, node: i32) -> bool {
    let brokers = admin
        .describe_cluster()
        .await
        .expect("DescribeCluster should succeed")
        .brokers;
    brokers
        .iter()
        .any(|(broker, is_fenced)| broker.id == node && *is_fenced)
}

/// If one Metadata response both changes a partition's leader and omits the old leader from the broker list, librdkafka
/// 2.16.0 may leave the partition without a broker for up to a second. A killed broker is therefore still listed in
/// responses to librdkafka.
#[tokio::test]
async fn librdkafka_sees_new_leader_while_dead_broker_is_still_listed() {
    let mut cluster = Cluster::start_with("still-listed", 4, 1, &[LONG_SESSION_TIMEOUT_CONFIG]);
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    create_topic(&client, "t", [3, 1, 2]).await;
    cluster.stop(4).await;
    cluster.kill(3).await;
    let admin = Admin::new(client);
    wait_until("both brokers are fenced", async || {
        is_fenced(&admin, 3).await && is_fenced(&admin, 4).await
    })
    .await;
    let first = cluster
        .bootstrap_servers()
        .split(',')
        .next()
        .expect("the bootstrap list should not be empty")
        .to_owned();
    let metadata_for = async |software: &str, topics: Option<&[&str]>| {
        let mut options = ClientOptions::default();
        software.clone_into(&mut options.channel.software_name);
        let client = Client::connect(&first, options)
            .await
            .expect("the client should connect to the first node");
        let metadata = match topics {
            Some(topics) => client.refresh_topics(topics).await,
            None => client.refresh_all().await,
        };
        let brokers: Vec<i32> = metadata
            .expect("metadata")
            .brokers
            .keys()
            .copied()
            .collect();
        (
            brokers,
            client
                .leader("t", 0)
                .await
                .expect("the partition should have a leader"),
        )
    };
    wait_until("the first node has the new metadata", async || {
        metadata_for("thalweg", Some(&["t"])).await == (vec![1, 2], 1)
    })
    .await;
    for software in ["librdkafka", "confluent-kafka-python"] {
        // The killed broker 3 is still listed. Broker 4 is not, because it stopped cleanly and moved its leaderships
        // first.
        assert_eq!(
            metadata_for(software, Some(&["t"])).await,
            (vec![1, 2, 3], 1),
            "{software}"
        );
        assert_eq!(
            metadata_for(software, None).await,
            (vec![1, 2], 1),
            "{software}"
        );
    }
}

/// Regression test: a follower closed the connection instead of responding to Produce requests before v10, whose
/// responses have no field for the current leader.
#[tokio::test]
async fn follower_rejects_produce_with_a_leader_hint_only_from_v10() {
    let (_cluster, client, producer) = setup("refuses").await;
    create_topic(&client, "t", [1, 2, 3]).await;
    produce(&producer, "t", 0..1).await;
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord::default());
    let data = PartitionProduceData {
        records: Records::Bytes(builder.build().into()),
        ..Default::default()
    };
    let topic = TopicProduceData {
        name: "t".into(),
        partition_data: vec![data],
        ..Default::default()
    };
    let request = ProduceRequest {
        acks: 1,
        timeout_ms: 60_000,
        topic_data: vec![topic],
        ..Default::default()
    };
    let follower = client
        .channel(PoolId::SHARED, 2)
        .await
        .expect("the connection should open");
    for version in 3..=12 {
        let frame = follower
            .send(&request, version)
            .await
            .expect("the request should get a response");
        let response = frame.decode().expect("the Produce response should decode");
        let partition = &response.responses[0].partition_responses[0];
        let leader = if version >= 10 { 1 } else { -1 };
        assert_eq!(
            (partition.error_code, partition.current_leader.leader_id),
            (6, leader),
            "version {version}"
        );
    }
}

/// Sends one record of an idempotent producer to partition 0 of `t` on `node`, and returns the result.
pub(super) async fn produce_sequence(
    client: &Client,
    node: i32,
    sequence: i32,
) -> Option<ErrorCode> {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: ProducerId(900_000),
        producer_epoch: ProducerEpoch(0),
        base_sequence: sequence,
        ..BatchOptions::default()
    });
    builder.append(&NewRecord::default());
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 60_000,
        topic_data: vec![TopicProduceData {
            name: "t".into(),
            partition_data: vec![PartitionProduceData {
                records: Records::Bytes(builder.build().into()),
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };

    let channel = client
        .channel(PoolId::SHARED, node)
        .await
        .expect("the connection should open");
    let frame = channel
        .send(&request, 11)
        .await
        .expect("the request should get a response");
    let response = frame.decode().expect("the Produce response should decode");
    ErrorCode::from_code(response.responses[0].partition_responses[0].error_code)
}

#[tokio::test]
async fn batch_that_a_follower_has_refused_does_not_hold_back_the_next_once_it_leads() {
    let (mut cluster, client, producer) = setup("refused-batch").await;
    create_topic(&client, "t", [1, 2, 3]).await;
    produce(&producer, "t", 0..1).await;

    for sequence in [0, 1] {
        let code = produce_sequence(&client, 2, sequence).await;
        assert_eq!(code, Some(ErrorCode::NotLeaderOrFollower));
    }
    assert_eq!(produce_sequence(&client, 1, 0).await, Some(ErrorCode::None));

    cluster.stop(1).await;
    produce(&producer, "t", 1..2).await;

    assert_eq!(produce_sequence(&client, 2, 1).await, Some(ErrorCode::None));
}

/// Regression test, found by the simulator. The follower of an idle partition did not tell its leader what its own
/// retention had deleted. DeleteRecords then waited for it forever, and it could not rejoin the ISR.
#[tokio::test]
async fn idle_follower_reports_a_log_start_that_its_own_retention_has_moved() {
    let configs = [
        ("log.retention.check.interval.ms", "50"),
        ("log.segment.bytes", "1048576"),
        ("log.message.timestamp.after.max.ms", "9223372036854775807"),
    ];
    let cluster = Cluster::start_with("follower-retention", 2, 1, &configs);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    let admin = Admin::new(client.clone());
    let topic = NewTopic {
        name: "t".to_owned(),
        assignments: [(0, vec![1, 2])].into(),
        ..NewTopic::default()
    };
    admin.create_topic(&topic, false).await.unwrap();
    produce_range(&client, 0..1_500).await;

    let follower = ConfigResource::Broker(Some(2));
    set_config(&client, &follower, "log.retention.bytes", Some("1"))
        .await
        .unwrap();
    wait_until("the follower has deleted its first segment", async || {
        !cluster
            .log_dir(2)
            .join("t-0/00000000000000000000.log")
            .exists()
    })
    .await;

    admin.delete_records("t", 0, 10).await.unwrap();
}
