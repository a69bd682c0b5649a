//! What a cluster with default settings does with new topics, drained brokers, two voters and a broker that stops.

use super::damage::create_filled_topic;
use super::nodes::{Cluster, QuorumLayout, features_at, wait_until};
use crate::cluster::{connect_client, create};
use admin_tools::plan::{Cordon, cordon_for_drain};
use client::{Admin, ConfigResource, NewTopic, PoolId};
use metadata::MetadataVersion;
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use std::collections::BTreeSet;

/// Returns the brokers with a replica of a topic's first partition, and the topic's `min.insync.replicas`.
async fn replication_of(admin: &Admin, topic: &str) -> (BTreeSet<i32>, String) {
    let resource = ConfigResource::Topic(topic.to_owned());
    let mut found = None;
    wait_until("the topic is described", async || {
        let described = admin.describe_topic(topic).await.ok();
        found = described.zip(admin.describe_configs(&resource).await.ok());
        found.is_some()
    })
    .await;

    let (described, configs) = found.expect("the wait should end with a description");
    let min_isr = configs
        .into_iter()
        .find(|entry| entry.name == "min.insync.replicas");
    let replicas = described.partitions[0].replicas.iter().copied().collect();
    (
        replicas,
        min_isr.and_then(|entry| entry.value).unwrap_or_default(),
    )
}

#[tokio::test]
async fn new_topics_use_every_broker_that_is_not_drained() {
    let mut cluster = Cluster::start_with("default-factor", 3, 1, &[]);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    let admin = Admin::new(client.clone());

    create(&client, "created", &[]).await.unwrap();
    client.refresh_topic("automatic", true).await.unwrap();
    let derived = |name: &str| NewTopic {
        name: name.to_owned(),
        ..NewTopic::default()
    };
    admin
        .create_derived_topic(&derived("from-one"), Some(1))
        .await
        .unwrap();
    admin
        .create_derived_topic(&derived("from-three"), Some(3))
        .await
        .unwrap();
    for topic in ["created", "automatic", "from-one", "from-three"] {
        assert_eq!(
            replication_of(&admin, topic).await,
            ([1, 2, 3].into(), "2".into()),
            "{topic}"
        );
    }

    assert_eq!(cordon_for_drain(&admin, 3).await.unwrap(), Cordon::Set(3));
    create(&client, "two", &[]).await.unwrap();
    assert_eq!(
        replication_of(&admin, "two").await,
        ([1, 2].into(), "1".into())
    );

    // The source's factor is a lower bound.
    assert!(
        admin
            .create_derived_topic(&derived("too-few"), Some(3))
            .await
            .is_err()
    );

    cluster.stop(2).await;
    wait_until("the offline broker is cordoned", async || {
        cordon_for_drain(&admin, 2)
            .await
            .is_ok_and(|cordon| cordon == Cordon::Set(2))
    })
    .await;
    create(&client, "one", &[]).await.unwrap();
    assert_eq!(replication_of(&admin, "one").await.0, [1].into());
}

#[tokio::test]
async fn quorum_of_two_voters_is_unhealthy_but_may_be_resized() {
    let configs = [("offsets.topic.replication.factor", "2")];
    let cluster = Cluster::start_with("two-voters", 2, 2, &configs);
    cluster.wait_ready().await;
    let admin = Admin::new(connect_client(&cluster).await);

    wait_until("nothing blocks an operation", async || {
        admin_tools::check_health(&admin)
            .await
            .is_ok_and(|health| health.is_healthy())
    })
    .await;

    let report = admin_tools::check_health_with_mirrors(&admin)
        .await
        .unwrap();
    assert!(!report.is_healthy());
    assert!(
        report
            .problems
            .iter()
            .any(|problem| problem.reason.starts_with("has two voters"))
    );
}

#[tokio::test]
async fn health_checks_the_default_factor_of_a_dedicated_controller() {
    let mut cluster = Cluster::format(
        "controller-default",
        2,
        QuorumLayout::DedicatedController,
        &[("default.replication.factor", "3")],
        features_at(MetadataVersion::LATEST),
    );
    cluster.start_node(1);
    cluster.remove_configs("default.replication.factor");
    cluster.start_node(2);
    cluster.wait_ready().await;

    let admin = Admin::new(connect_client(&cluster).await);
    let report = admin_tools::check_health_with_mirrors(&admin)
        .await
        .unwrap();
    let problem = report
        .problems
        .iter()
        .find(|problem| problem.subject == "default.replication.factor");
    assert_eq!(
        problem.and_then(|problem| problem.detail.as_deref()),
        Some("the value is in the configuration of controller 1")
    );
}

/// Regression test: while the node waited for its last responses, each heartbeat made it a leader again.
#[tokio::test]
async fn broker_that_stops_without_controlled_shutdown_stays_fenced() {
    let configs = [("controlled.shutdown.enable", "false")];
    let mut cluster = Cluster::start_with("stays-fenced", 2, 1, &configs);
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "t", &[2]).await;
    create_filled_topic(&cluster, "followed", &[1, 2]).await;

    let partition_state = |cluster: &Cluster| {
        let image = cluster.running_node(1).broker().context.image();
        let partition = image.topics().by_name("t").unwrap().partition(0).unwrap();
        (partition.leader.0, partition.leader_epoch.0)
    };
    let (_, epoch) = partition_state(&cluster);

    // This fetch never has enough bytes, so it keeps the node busy after its listener has closed. A fetch from a
    // leader would end when the broker is fenced.
    let fetch = FetchRequest {
        max_wait_ms: 60_000,
        min_bytes: i32::MAX,
        topics: vec![FetchTopic {
            topic: "followed".into(),
            partitions: vec![FetchPartition {
                partition_max_bytes: 1 << 20,
                ..FetchPartition::default()
            }],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let client = connect_client(&cluster).await;
    let channel = client.channel(PoolId::SHARED, 2).await.unwrap();
    let stop = async {
        // A round trip to another broker gives the fetch time to arrive.
        Admin::new(connect_client(&cluster).await)
            .describe_quorum()
            .await
            .unwrap();
        cluster.stop(2).await;
    };
    let (_response, ()) = tokio::join!(channel.send(&fetch, 12), stop);

    wait_until("the partition has no leader", async || {
        partition_state(&cluster).0 == -1
    })
    .await;
    assert_eq!(partition_state(&cluster), (-1, epoch + 1));
}
