//! Leader and replica changes: elections, throttled reassignments, and how they appear to clients and in metrics.

use super::authentication::{PLAIN_JAAS_CONFIG, client_options, client_security};
use super::nodes::{Cluster, wait_until};
use crate::cluster::{consume_values, produce};
use client::{
    Acks, Admin, Client, ClientOptions, ConfigResource, NewTopic, PartitionMetadata, PoolId,
    Producer, ProducerOptions,
};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::Records;
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::collections::BTreeMap;
use types::{ErrorCode, Uuid};

/// A one-hour broker session timeout. On a busy machine a shorter session could expire, which would move the broker's
/// partitions to other leaders.
const LONG_SESSION_TIMEOUT_CONFIG: (&str, &str) = ("broker.session.timeout.ms", "3600000");

/// Configs for a client listener that requires SASL and a plaintext inter-broker listener. The brokers have no
/// credentials, so replication fails if a broker connects to the client listener by mistake.
const TWO_LISTENERS: [(&str, &str); 5] = [
    ("inter.broker.listener.name", "INTERNAL"),
    (
        "listener.security.protocol.map",
        "PLAINTEXT:SASL_PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT",
    ),
    ("sasl.enabled.mechanisms", "PLAIN"),
    (
        "listener.name.plaintext.plain.sasl.jaas.config",
        PLAIN_JAAS_CONFIG,
    ),
    LONG_SESSION_TIMEOUT_CONFIG,
];

/// Starts three brokers, with node 1 as the only controller.
async fn start_three_brokers(
    name: &str,
    configs: &[(&'static str, &'static str)],
) -> (Cluster, Admin, Producer) {
    let cluster = Cluster::start_with(name, 3, 1, configs);
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    (cluster, Admin::new(client), producer)
}

async fn create_topic(admin: &Admin, name: &str, replicas: &[i32], configs: &[(&str, &str)]) {
    let assignments = BTreeMap::from([(0, replicas.to_vec())]);
    let configs = configs
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    let topic = NewTopic {
        name: name.to_owned(),
        assignments,
        configs,
        ..NewTopic::default()
    };
    admin
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
}

async fn reassign(admin: &Admin, topic: &str, replicas: &[i32]) {
    let errors = admin
        .reassign(&[(topic.to_owned(), 0, Some(replicas.to_vec()))])
        .await
        .expect("the request should get a response");
    assert!(errors.is_empty(), "{errors:?}");
}

/// Requests a leader election for partition 0, and returns the error if it fails.
async fn elect_leader(admin: &Admin, topic: &str, unclean: bool) -> Option<ErrorCode> {
    let errors = admin
        .elect_leaders(Some(&[(topic.to_owned(), 0)]), unclean)
        .await
        .expect("the request should get a response");
    errors
        .first()
        .map(|errors| errors.error.code().expect("the error should have a code"))
}

/// Waits until partition 0 has this leader and this ISR, in any order.
async fn wait_for_leader_and_isr(admin: &Admin, topic: &str, leader: i32, isr: &[i32]) {
    let fits = |now: &PartitionMetadata| {
        now.leader == leader
            && now.isr.len() == isr.len()
            && isr.iter().all(|node| now.isr.contains(node))
    };
    let is_so = async || {
        admin
            .describe_topic(topic)
            .await
            .is_ok_and(|topic| fits(&topic.partitions[0]))
    };
    wait_until(
        &format!("{leader} leads {topic} with {isr:?} in sync"),
        is_so,
    )
    .await;
}

/// Returns the replicas of partition 0 in node 1's Metadata response of this `version`.
async fn replicas_in_metadata(admin: &Admin, topic: &str, version: i16) -> Vec<i32> {
    let requested = MetadataRequestTopic {
        name: Some(topic.into()),
        ..MetadataRequestTopic::default()
    };
    let request = MetadataRequest {
        topics: Some(vec![requested]),
        ..MetadataRequest::default()
    };

    let channel = admin.client().channel(PoolId::SHARED, 1).await;
    let channel = channel.expect("the connection should open");
    let frame = channel.send(&request, version).await;
    let frame = frame.expect("the request should get a response");

    let response = frame.decode().expect("the response should decode");
    response.topics[0].partitions[0].replica_nodes.clone()
}

/// Returns the sum of `thalweg_NAME` over the running nodes.
async fn sum_metric_across_nodes(cluster: &Cluster, name: &str) -> i64 {
    let (text, start) = (
        cluster.scrape_all_metrics().await,
        format!("thalweg_{name} "),
    );
    let values = text.lines().filter_map(|line| line.strip_prefix(&start));
    values
        .map(|value| {
            value
                .parse::<i64>()
                .expect("the metric value should be a number")
        })
        .reduce(|a, b| a + b)
        .expect("the metric should be exported")
}

async fn wait_for_metrics(cluster: &Cluster, expected: &[(&str, i64)]) {
    for (name, value) in expected {
        wait_until(&format!("{name} is {value}"), async || {
            sum_metric_across_nodes(cluster, name).await == *value
        })
        .await;
    }
}

#[tokio::test]
async fn replica_metrics_reflect_a_follower_stopping_and_restarting() {
    let configs = [
        ("thalweg.metrics.listen", "127.0.0.1:0"),
        LONG_SESSION_TIMEOUT_CONFIG,
    ];
    let (mut cluster, admin, producer) = start_three_brokers("replica-metrics", &configs).await;
    let (under_replicated, lag) = ("under_replicated_partitions", "replica_lag_records");
    let (shrinks, expansions) = ("isr_shrinks_total", "isr_expansions_total");
    create_topic(&admin, "t", &[2, 3], &[]).await;
    produce(&producer, "t", 0..5).await;
    wait_for_metrics(
        &cluster,
        &[
            (under_replicated, 0),
            (lag, 0),
            (shrinks, 0),
            (expansions, 0),
            ("elections_total", 1),
        ],
    )
    .await;
    cluster.stop(3).await;
    produce(&producer, "t", 5..12).await;
    wait_for_metrics(
        &cluster,
        &[
            (under_replicated, 1),
            (lag, 7),
            (shrinks, 1),
            (expansions, 0),
        ],
    )
    .await;
    assert_eq!(replicas_in_metadata(&admin, "t", 0).await, [2]);
    assert_eq!(replicas_in_metadata(&admin, "t", 1).await, [2, 3]);

    cluster.start_node(3);
    wait_for_metrics(
        &cluster,
        &[
            (under_replicated, 0),
            (lag, 0),
            (shrinks, 1),
            (expansions, 1),
            ("elections_total", 1),
        ],
    )
    .await;
}

#[tokio::test]
async fn out_of_sync_replica_leads_only_after_unclean_election() {
    let rare_checkpoints = ("replica.high.watermark.checkpoint.interval.ms", "3600000");
    let configs = [
        ("thalweg.metrics.listen", "127.0.0.1:0"),
        rare_checkpoints,
        LONG_SESSION_TIMEOUT_CONFIG,
    ];
    let (mut cluster, admin, producer) = start_three_brokers("unclean", &configs).await;
    create_topic(&admin, "t", &[2, 3], &[]).await;
    produce(&producer, "t", 0..5).await;
    cluster.stop(3).await;
    produce(&producer, "t", 5..10).await;
    assert_eq!(
        sum_metric_across_nodes(&cluster, "offline_partitions").await,
        0
    );
    cluster.stop(2).await;
    cluster.start_node(3);
    cluster.wait_ready().await;
    wait_for_metrics(
        &cluster,
        &[
            ("fenced_brokers", 1),
            ("offline_partitions", 1),
            ("elections_total", 0),
        ],
    )
    .await;
    assert_eq!(
        elect_leader(&admin, "t", false).await,
        Some(ErrorCode::PreferredLeaderNotAvailable)
    );
    assert_eq!(
        admin
            .describe_topic("t")
            .await
            .expect("the topic should exist")
            .partitions[0]
            .leader,
        -1
    );

    assert_eq!(elect_leader(&admin, "t", true).await, None);
    wait_for_leader_and_isr(&admin, "t", 3, &[3]).await;
    wait_for_metrics(
        &cluster,
        &[("offline_partitions", 0), ("elections_total", 1)],
    )
    .await;
    // The records that only node 2 had are lost, and node 2 truncates them when it returns. That leaves a gap in the
    // first producer's sequence, so continue with a new producer.
    let producer = Producer::new(admin.client().clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    produce(&producer, "t", 10..13).await;
    cluster.start_node(2);
    wait_for_leader_and_isr(&admin, "t", 3, &[2, 3]).await;
    // Node 2 must checkpoint its truncated high watermark at once. If the checkpoint still held the old value of 10,
    // node 2 would expose uncommitted records after a crash.
    let checkpoint = cluster.read_text(2, "replication-offset-checkpoint");
    assert!(checkpoint.contains("\nt 0 5\n"), "{checkpoint}");
    cluster.stop(3).await;
    wait_for_leader_and_isr(&admin, "t", 2, &[2]).await;
    assert_eq!(
        consume_values(admin.client(), "t", 8).await,
        [0, 1, 2, 3, 4, 10, 11, 12]
    );
}

/// Regression test: after an unclean election, node 2 had to truncate below its log start offset of 8. It kept that
/// offset instead, and joined the ISR without the acknowledged records at offsets 5 to 7.
#[tokio::test]
async fn follower_truncates_below_its_log_start_offset_after_unclean_election() {
    let (mut cluster, admin, producer) =
        start_three_brokers("below-start", &[LONG_SESSION_TIMEOUT_CONFIG]).await;
    create_topic(
        &admin,
        "t",
        &[2, 3],
        &[("unclean.leader.election.enable", "true")],
    )
    .await;
    produce(&producer, "t", 0..5).await;
    cluster.stop(3).await;
    produce(&producer, "t", 5..10).await;
    assert_eq!(
        admin
            .delete_records("t", 0, 8)
            .await
            .expect("the records should be deleted"),
        8
    );
    cluster.stop(2).await;
    cluster.start_node(3);
    wait_for_leader_and_isr(&admin, "t", 3, &[3]).await;
    let producer = Producer::new(admin.client().clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    produce(&producer, "t", 10..16).await;
    // Kill and restart node 2 after it has rejoined, so that it has to recover its log start offset from the checkpoint
    // file.
    cluster.start_node(2);
    wait_for_leader_and_isr(&admin, "t", 3, &[2, 3]).await;
    cluster.kill(2).await;
    wait_for_leader_and_isr(&admin, "t", 3, &[3]).await;
    cluster.start_node(2);
    wait_for_leader_and_isr(&admin, "t", 3, &[2, 3]).await;
    cluster.stop(3).await;
    wait_for_leader_and_isr(&admin, "t", 2, &[2]).await;
    assert_eq!(
        consume_values(admin.client(), "t", 1).await,
        (10..16).collect::<Vec<_>>()
    );
}

#[tokio::test]
async fn auto_leader_rebalance_restores_preferred_leader() {
    let configs = [
        ("leader.imbalance.check.interval.seconds", "1"),
        LONG_SESSION_TIMEOUT_CONFIG,
    ];
    let (mut cluster, admin, producer) = start_three_brokers("preferred", &configs).await;
    create_topic(&admin, "t", &[3, 1], &[]).await;
    produce(&producer, "t", 0..3).await;
    cluster.stop(3).await;
    wait_for_leader_and_isr(&admin, "t", 1, &[1]).await;
    produce(&producer, "t", 3..6).await;
    cluster.start_node(3);
    wait_for_leader_and_isr(&admin, "t", 3, &[1, 3]).await;
    assert_eq!(
        consume_values(admin.client(), "t", 6).await,
        (0..6).collect::<Vec<_>>()
    );
}

/// Each fetch returns one batch, and the throttle allows one batch every 11 s. Replicating all 40 batches would exceed
/// the test timeout, so the reassignment completes only if deleting the config lifts the throttle.
#[tokio::test]
async fn leader_throttle_delays_reassignment_until_throttle_config_is_deleted() {
    let (cluster, admin, producer) = start_three_brokers(
        "throttled",
        &[
            ("replica.fetch.max.bytes", "100"),
            LONG_SESSION_TIMEOUT_CONFIG,
        ],
    )
    .await;
    let set_rate = async |rate: Option<&str>| {
        let changes = BTreeMap::from([(
            "leader.replication.throttled.rate".to_owned(),
            rate.map(str::to_owned),
        )]);
        admin
            .alter_configs(&ConfigResource::Broker(Some(1)), &changes)
            .await
            .expect("the throttle rate should be changed");
    };
    set_rate(Some("1")).await;
    create_topic(
        &admin,
        "held",
        &[1],
        &[("leader.replication.throttled.replicas", "0:1")],
    )
    .await;
    create_topic(&admin, "free", &[1], &[]).await;
    produce(&producer, "held", 0..40).await;
    produce(&producer, "free", 0..40).await;
    reassign(&admin, "held", &[2]).await;
    wait_until("replication has started", async || {
        cluster.log_bytes(2, "held-0") > 0
    })
    .await;
    // Instead of sleeping, run an unthrottled reassignment of the same size between the same nodes. It starts after the
    // throttled one and must finish first.
    reassign(&admin, "free", &[2]).await;
    wait_for_leader_and_isr(&admin, "free", 2, &[2]).await;
    let moving = admin
        .reassignments()
        .await
        .expect("the request should get a response");
    assert_eq!(
        moving
            .iter()
            .map(|one| (&*one.topic, &*one.adding))
            .collect::<Vec<_>>(),
        [("held", &[2][..])]
    );
    assert!(cluster.log_bytes(2, "held-0") < cluster.log_bytes(1, "held-0") / 2);

    set_rate(None).await;
    wait_for_leader_and_isr(&admin, "held", 2, &[2]).await;
    assert_eq!(
        admin
            .reassignments()
            .await
            .expect("the request should get a response"),
        []
    );
    assert_eq!(
        consume_values(admin.client(), "held", 40).await,
        (0..40).collect::<Vec<_>>()
    );
}

/// The follower throttle allows one batch every 11 s. Regression test: a throttled follower fetched once a second
/// regardless of the configured rate, and again after each change to the partition's metadata.
#[tokio::test]
async fn follower_throttle_applies_until_config_is_deleted() {
    let configs = [
        ("replica.fetch.max.bytes", "100"),
        ("metadata.max.idle.interval.ms", "500"),
        LONG_SESSION_TIMEOUT_CONFIG,
    ];
    let (cluster, admin, producer) = start_three_brokers("throttled-follower", &configs).await;
    let set_rate = async |rate: Option<&str>| {
        let changes = BTreeMap::from([(
            "follower.replication.throttled.rate".to_owned(),
            rate.map(str::to_owned),
        )]);
        admin
            .alter_configs(&ConfigResource::Broker(Some(2)), &changes)
            .await
            .expect("the throttle rate should be changed");
    };
    set_rate(Some("1")).await;
    create_topic(
        &admin,
        "held",
        &[1],
        &[("follower.replication.throttled.replicas", "0:2")],
    )
    .await;
    produce(&producer, "held", 0..40).await;
    reassign(&admin, "held", &[2]).await;
    wait_until("replication has started", async || {
        cluster.log_bytes(2, "held-0") > 0
    })
    .await;

    // Each new target changes the partition's metadata, and keeps broker 2 as a replica that is being added.
    for target in [&[2, 1][..], &[1, 2], &[2, 1], &[2]] {
        reassign(&admin, "held", target).await;
    }

    // Measure elapsed time by counting metadata records: an idle controller writes one every 500 ms.
    let records = async || {
        admin
            .describe_quorum()
            .await
            .expect("the request should get a response")
            .high_watermark
    };
    let before = records().await;
    wait_until("ten more metadata records are written", async || {
        records().await >= before + 10
    })
    .await;
    let batches = cluster.log_bytes(2, "held-0") * 40 / cluster.log_bytes(1, "held-0");
    assert!(
        batches <= 2,
        "{batches} batches were replicated despite the throttle"
    );

    set_rate(None).await;
    wait_for_leader_and_isr(&admin, "held", 2, &[2]).await;
}

#[tokio::test]
async fn replication_and_leader_hints_use_the_correct_listener() {
    let cluster = Cluster::start_with("two-listeners", 3, 1, &TWO_LISTENERS);
    cluster.wait_ready().await;
    let alice = client_options(client_security(
        "SASL_PLAINTEXT",
        "PLAIN",
        "alice",
        "alice-secret",
    ));
    let outside = Client::connect(&cluster.bootstrap_servers(), alice)
        .await
        .expect("alice should authenticate");
    let inside = Client::connect(&cluster.inter_broker_addresses(), ClientOptions::default())
        .await
        .expect("the client should connect");
    let admin = Admin::new(outside.clone());
    create_topic(&admin, "t", &[1, 2, 3], &[("min.insync.replicas", "3")]).await;
    let confirmed_by_all = ProducerOptions {
        acks: Acks::All,
        ..ProducerOptions::default()
    };
    let producer = Producer::new(outside.clone(), confirmed_by_all)
        .await
        .expect("the producer should be created");
    produce(&producer, "t", 0..5).await;
    assert_eq!(
        consume_values(&outside, "t", 5).await,
        (0..5).collect::<Vec<_>>()
    );

    // Move the leadership to node 2, so that the initial leader epoch becomes stale. A follower normally serves
    // consumers itself (KIP-392), and redirects a consumer to the leader only if the consumer's leader epoch is stale.
    reassign(&admin, "t", &[2, 1, 3]).await;
    assert_eq!(elect_leader(&admin, "t", false).await, None);
    wait_for_leader_and_isr(&admin, "t", 2, &[1, 2, 3]).await;
    let topic = admin
        .describe_topic("t")
        .await
        .expect("the topic should exist");
    let leader = (2, topic.partitions[0].leader_epoch);
    for (client, addresses) in [
        (&outside, cluster.bootstrap_servers()),
        (&inside, cluster.inter_broker_addresses()),
    ] {
        let addresses: Vec<&str> = addresses.split(',').collect();
        wait_until("all brokers are listed", async || {
            client
                .refresh_all()
                .await
                .is_ok_and(|all| all.brokers.len() == 3)
        })
        .await;
        assert_eq!(
            client
                .metadata()
                .brokers
                .values()
                .map(|broker| broker.address())
                .collect::<Vec<_>>(),
            addresses
        );
        wait_until("node 3 knows the new leader", async || {
            produce_to_node_3(client, topic.id).await.leader == leader
        })
        .await;
        let hint = |code: ErrorCode| LeaderHint {
            code: code.code(),
            leader,
            endpoints: vec![(2, addresses[1].to_owned())],
        };
        assert_eq!(
            produce_to_node_3(client, topic.id).await,
            hint(ErrorCode::NotLeaderOrFollower)
        );
        wait_until("node 3 follows the new leader", async || {
            fetch_from_node_3(client, topic.id, 16).await.code != 0
        })
        .await;
        for version in 16..=18 {
            assert_eq!(
                fetch_from_node_3(client, topic.id, version).await,
                hint(ErrorCode::FencedLeaderEpoch),
                "v{version}"
            );
        }
        let older = LeaderHint {
            leader: (-1, -1),
            endpoints: Vec::new(),
            ..hint(ErrorCode::FencedLeaderEpoch)
        };
        assert_eq!(fetch_from_node_3(client, topic.id, 15).await, older);
    }
}

/// The leader hint in a response (KIP-951).
#[derive(Debug, PartialEq, Eq)]
struct LeaderHint {
    code: i16,
    /// The leader's ID and epoch.
    leader: (i32, i32),
    endpoints: Vec<(i32, String)>,
}

async fn produce_to_node_3(client: &Client, topic_id: Uuid) -> LeaderHint {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord::default());
    let data = PartitionProduceData {
        records: Records::Bytes(builder.build().into()),
        ..Default::default()
    };
    let topic = TopicProduceData {
        topic_id,
        partition_data: vec![data],
        ..Default::default()
    };
    let request = ProduceRequest {
        acks: 1,
        timeout_ms: 60_000,
        topic_data: vec![topic],
        ..Default::default()
    };
    let channel = client
        .channel(PoolId::SHARED, 3)
        .await
        .expect("the connection should open");
    let frame = channel
        .send(&request, 13)
        .await
        .expect("the request should get a response");
    let response = frame.decode().expect("the Produce response should decode");
    let partition = &response.responses[0].partition_responses[0];
    let endpoints = response
        .node_endpoints
        .iter()
        .map(|at| (at.node_id, format!("{}:{}", at.host, at.port)));
    let leader = (
        partition.current_leader.leader_id,
        partition.current_leader.leader_epoch,
    );
    LeaderHint {
        code: partition.error_code,
        leader,
        endpoints: endpoints.collect(),
    }
}

/// Sends a Fetch with the stale leader epoch 0 to node 3, and returns the leader hint from the response.
async fn fetch_from_node_3(client: &Client, topic_id: Uuid, version: i16) -> LeaderHint {
    let partition = FetchPartition {
        current_leader_epoch: 0,
        partition_max_bytes: 1_000,
        ..Default::default()
    };
    let topic = FetchTopic {
        topic_id,
        partitions: vec![partition],
        ..Default::default()
    };
    let request = FetchRequest {
        topics: vec![topic],
        ..Default::default()
    };
    let channel = client
        .channel(PoolId::SHARED, 3)
        .await
        .expect("the connection should open");
    let frame = channel
        .send(&request, version)
        .await
        .expect("the request should get a response");
    let response = frame.decode().expect("the Fetch response should decode");
    let partition_response = &response.responses[0].partitions[0];
    let endpoints = response
        .node_endpoints
        .iter()
        .map(|at| (at.node_id, format!("{}:{}", at.host, at.port)));
    let leader = (
        partition_response.current_leader.leader_id,
        partition_response.current_leader.leader_epoch,
    );
    LeaderHint {
        code: partition_response.error_code,
        leader,
        endpoints: endpoints.collect(),
    }
}

/// The only controller must move its partition leaderships to other brokers before it stops. Afterward no controller is
/// left to elect leaders, so those partitions would be unavailable until the node restarts.
#[tokio::test]
async fn sole_controller_moves_its_leaderships_before_stopping() {
    let (mut cluster, admin, producer) =
        start_three_brokers("only-voter-stops", &[LONG_SESSION_TIMEOUT_CONFIG]).await;
    create_topic(&admin, "led", &[1, 2, 3], &[]).await;
    create_topic(&admin, "followed", &[3, 1, 2], &[]).await;
    produce(&producer, "led", 0..3).await;
    produce(&producer, "followed", 0..3).await;
    cluster.stop(1).await;
    for (topic, leader) in [("led", 2), ("followed", 3)] {
        let partition = admin
            .describe_topic(topic)
            .await
            .expect("the remaining nodes should know the topic")
            .partitions
            .remove(0);
        assert_eq!(
            (partition.leader, partition.isr.len()),
            (leader, 2),
            "{topic}"
        );
        produce(&producer, topic, 3..6).await;
    }
    cluster.start_node(1);
    wait_for_leader_and_isr(&admin, "led", 2, &[1, 2, 3]).await;
    assert_eq!(
        consume_values(admin.client(), "led", 6).await,
        [0, 1, 2, 3, 4, 5]
    );
}
