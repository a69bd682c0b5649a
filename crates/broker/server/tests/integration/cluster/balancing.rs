//! Automatic balancing, and the execution of a plan by a client.

use super::nodes::{Cluster, QuorumLayout, features_at, wait_until};
use admin_tools::plan::{ExecutionOptions, Schedule, plan_drain};
use client::{Admin, Client, ConfigResource, NewTopic, Producer, ProducerOptions};
use metadata::MetadataVersion;
use std::cell::RefCell;
use std::collections::BTreeMap;

const DEFAULTS: ConfigResource = ConfigResource::Broker(None);
/// Makes each fetch return one batch, so that a throttle of one byte per second stalls a move.
const SMALL_FETCHES: (&str, &str) = ("replica.fetch.max.bytes", "100");

async fn set(client: &Client, resource: &ConfigResource, name: &str, value: &str) {
    crate::cluster::set_config(client, resource, name, Some(value))
        .await
        .expect("the config should be set");
}

/// Creates topic `t` with these replicas, and returns a producer.
async fn create_topic(client: &Client, partitions: Vec<Vec<i32>>) -> Producer {
    let topic = NewTopic {
        name: "t".to_owned(),
        assignments: (0..).zip(partitions).collect(),
        ..NewTopic::default()
    };
    Admin::new(client.clone())
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
    Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created")
}

/// Returns the number of replicas of topic `t` on each broker that has any, according to a node's metadata.
fn replica_counts(cluster: &Cluster, node: usize) -> Vec<(i32, usize)> {
    let (image, mut counts) = (
        cluster.running_node(node).broker().context.image(),
        BTreeMap::new(),
    );
    for (_, partition) in image
        .topics()
        .by_name("t")
        .into_iter()
        .flat_map(|topic| topic.partitions_from(0))
    {
        for replica in &partition.replicas {
            *counts.entry(replica.0).or_insert(0_usize) += 1;
        }
    }
    counts.into_iter().collect()
}

/// Returns the throttle configs that node 1 knows, as `resource name=value`.
fn throttle_configs(cluster: &Cluster) -> Vec<String> {
    let (image, mut found) = (cluster.running_node(1).broker().context.image(), Vec::new());
    for (kind, resource) in [(2, "t"), (4, ""), (4, "1"), (4, "2"), (4, "3")] {
        let throttles = image
            .configs(kind, resource)
            .filter(|(name, _)| name.contains("replication.throttled"));
        found.extend(throttles.map(|(name, value)| format!("{resource} {name}={value}")));
    }
    found
}

/// Node 1 is only a controller, so it learns the load of the brokers only from their reports.
#[tokio::test]
async fn new_brokers_get_their_share_and_a_dead_broker_is_replaced() {
    let configs = [
        ("thalweg.balancer.interval.ms", "200"),
        ("log.durability", "pagecache"),
    ];
    let features = features_at(MetadataVersion::LATEST);
    let mut cluster = Cluster::format(
        "balancer-grows",
        7,
        QuorumLayout::DedicatedController,
        &configs,
        features,
    );
    (1..=4).for_each(|node| cluster.start_node(node));
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    let ring = (0..12)
        .map(|first| (first..first + 3).map(|at| at % 3 + 2).collect())
        .collect();
    let producer = create_topic(&client, ring).await;
    set(&client, &DEFAULTS, "thalweg.balancer.enable", "true").await;

    (5..=7).for_each(|node| cluster.start_node(node));
    let (balanced, mut produced) = (
        (2..=7).map(|node| (node, 6)).collect::<Vec<(i32, usize)>>(),
        0_u32,
    );
    wait_until("each broker has six replicas", async || {
        crate::cluster::produce(&producer, "t", produced..produced + 1).await;
        produced += 1;
        replica_counts(&cluster, 1) == balanced
    })
    .await;

    set(
        &client,
        &DEFAULTS,
        "thalweg.balancer.dead.broker.timeout.ms",
        "500",
    )
    .await;
    cluster.kill(2).await;
    wait_until("broker 2 has no replicas", async || {
        replica_counts(&cluster, 1)[0].0 != 2
    })
    .await;
    cluster.wait_in_sync("t", 3).await;
    let expected: Vec<u32> = (0..produced).collect();
    assert_eq!(
        crate::cluster::consume_values(&client, "t", expected.len()).await,
        expected
    );
    assert!(
        cluster
            .running_node(1)
            .broker()
            .context
            .metrics
            .replicas
            .balancer_moves_started
            .get()
            > 0
    );
}

#[tokio::test]
async fn throttled_move_survives_controller_failover_and_sets_no_config() {
    let configs = [("thalweg.balancer.interval.ms", "200"), SMALL_FETCHES];
    let mut cluster = Cluster::start_with("balancer-failover", 3, 3, &configs);
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    let producer = create_topic(&client, vec![vec![1]; 3]).await;
    crate::cluster::produce(&producer, "t", 0..40).await;
    set(
        &client,
        &DEFAULTS,
        "thalweg.balancer.throttle.bytes.per.second",
        "1",
    )
    .await;
    set(&client, &DEFAULTS, "thalweg.balancer.enable", "true").await;
    let copied_bytes =
        |cluster: &Cluster| cluster.log_bytes(2, "t-0") + cluster.log_bytes(3, "t-0");
    wait_until("the move of t-0 has started", async || {
        copied_bytes(&cluster) > 0
    })
    .await;

    let quorum = Admin::new(client.clone())
        .describe_quorum()
        .await
        .expect("the quorum should be described");
    cluster.stop(quorum.leader_id).await;
    cluster.start_node(quorum.leader_id);
    cluster.wait_ready().await;
    assert!(
        copied_bytes(&cluster) < cluster.log_bytes(1, "t-0"),
        "the move should still be throttled"
    );
    assert_eq!(throttle_configs(&cluster), [""; 0]);

    set(
        &client,
        &DEFAULTS,
        "thalweg.balancer.throttle.bytes.per.second",
        "1000000",
    )
    .await;
    wait_until("each broker has one replica", async || {
        replica_counts(&cluster, 1) == [(1, 1), (2, 1), (3, 1)]
    })
    .await;
    assert_eq!(
        crate::cluster::consume_values(&client, "t", 40).await,
        (0..40).collect::<Vec<_>>()
    );
}

#[tokio::test]
async fn execution_reports_an_offline_target_and_keeps_the_throttles_of_others() {
    let mut cluster = Cluster::start_with("plan-execution", 3, 1, &[SMALL_FETCHES]);
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    let admin = Admin::new(client.clone());
    let producer = create_topic(&client, vec![vec![2]]).await;
    crate::cluster::produce(&producer, "t", 0..40).await;
    let (source, rate) = (
        ConfigResource::Broker(Some(2)),
        "leader.replication.throttled.rate",
    );
    set(&client, &source, rate, "1").await;
    set(
        &client,
        &ConfigResource::Topic("t".to_owned()),
        "leader.replication.throttled.replicas",
        "7:2",
    )
    .await;
    let is_known = async || {
        admin
            .describe_configs(&source)
            .await
            .is_ok_and(|all| all.iter().any(|one| one.name == rate))
    };
    wait_until("broker 2 knows its rate", is_known).await;

    let mut load = admin_tools::plan::cluster_load(&admin)
        .await
        .expect("the load should be described");
    load.brokers.remove(&1);
    let schedule = Schedule::new(
        &load,
        plan_drain(&load, 2).expect("broker 3 should be able to take the replica"),
    );
    let (options, lines) = (ExecutionOptions::default(), RefCell::new(String::new()));
    let report = |line: &str| lines.borrow_mut().push_str(line);
    let restart_target = async {
        wait_until("the move has started", async || {
            cluster.log_bytes(3, "t-0") > 0
        })
        .await;
        cluster.kill(3).await;
        wait_until("the offline target is reported", async || {
            lines.borrow().contains("broker 3 is offline")
        })
        .await;
        cluster.start_node(3);
        cluster.wait_ready().await;
        set(&client, &source, rate, "1000000").await;
    };
    let execution = admin_tools::plan::execute_plan(
        &admin,
        schedule,
        &options,
        std::future::pending(),
        &report,
    );
    let (result, ()) = tokio::join!(execution, restart_target);
    result.expect("the plan should complete");
    let expected = [
        "t leader.replication.throttled.replicas=7:2",
        "2 leader.replication.throttled.rate=1000000",
    ];
    wait_until("only the operator's throttles are left", async || {
        throttle_configs(&cluster) == expected
    })
    .await;
}

/// Regression test: the execution tried to set a throttle rate on the unregistered broker, and failed.
#[tokio::test]
async fn unregistered_broker_can_be_drained() {
    let mut cluster = Cluster::start_with("drain-unregistered", 3, 1, &[]);
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    let admin = Admin::new(client.clone());
    let producer = create_topic(&client, vec![vec![2, 3]]).await;
    crate::cluster::produce(&producer, "t", 0..1).await;
    cluster.kill(3).await;
    admin
        .unregister_broker(3)
        .await
        .expect("the broker should be unregistered");
    let broker_count = |node: usize| {
        cluster
            .running_node(node)
            .broker()
            .context
            .image()
            .brokers()
            .count()
    };
    wait_until(
        "both nodes know that broker 3 is unregistered",
        async || [1, 2].map(broker_count) == [2, 2],
    )
    .await;

    let load = admin_tools::plan::cluster_load(&admin)
        .await
        .expect("the load should be described");
    let schedule = Schedule::new(
        &load,
        plan_drain(&load, 3).expect("broker 1 should be able to take the replica"),
    );
    let options = ExecutionOptions {
        drained: Some(3),
        ..ExecutionOptions::default()
    };
    admin_tools::plan::execute_plan(&admin, schedule, &options, std::future::pending(), &|_| ())
        .await
        .expect("the plan should complete");
    wait_until("broker 3 has no replicas", async || {
        replica_counts(&cluster, 1) == [(1, 1), (2, 1)]
    })
    .await;
}

/// Regression test: the execution set a rate on each broker, which took precedence over the operator's rate.
#[tokio::test]
async fn execution_does_not_override_a_cluster_wide_throttle_rate() {
    let cluster = Cluster::start_with("cluster-wide-throttle", 2, 1, &[]);
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    let admin = Admin::new(client.clone());
    let producer = create_topic(&client, vec![vec![2]]).await;
    crate::cluster::produce(&producer, "t", 0..1).await;
    let rate = "leader.replication.throttled.rate";
    set(&client, &DEFAULTS, rate, "1000000").await;
    let knows_rate = |node: usize| {
        cluster
            .running_node(node)
            .broker()
            .context
            .image()
            .configs(4, "")
            .any(|(name, _)| name == rate)
    };
    wait_until("both brokers know the rate", async || {
        knows_rate(1) && knows_rate(2)
    })
    .await;

    let load = admin_tools::plan::cluster_load(&admin)
        .await
        .expect("the load should be described");
    let schedule = Schedule::new(
        &load,
        plan_drain(&load, 2).expect("broker 1 should be able to take the replica"),
    );
    let (options, lines) = (ExecutionOptions::default(), RefCell::new(String::new()));
    let report = |line: &str| lines.borrow_mut().push_str(line);
    admin_tools::plan::execute_plan(&admin, schedule, &options, std::future::pending(), &report)
        .await
        .expect("the plan should complete");
    let lines = lines.take();
    for broker in [1, 2] {
        assert!(
            lines.contains(&format!("broker {broker} already has {rate}")),
            "{lines}"
        );
    }
}

/// Regression test: the replica being added raised the effective `min.insync.replicas` from 1 to 2.
#[tokio::test]
async fn single_replica_stays_writable_while_it_is_reassigned() {
    let mut cluster = Cluster::start_with("move-single", 2, 1, &[("min.insync.replicas", "2")]);
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    let admin = Admin::new(client.clone());
    let producer = create_topic(&client, vec![vec![1]]).await;

    // The reassignment cannot complete while its target is stopped.
    cluster.stop(2).await;
    let failures = admin
        .reassign(&[("t".to_owned(), 0, Some(vec![2]))])
        .await
        .expect("the request should succeed");
    assert!(failures.is_empty(), "{failures:?}");

    super::health::await_problem(&admin, "t-0", "is under-replicated: broker 2 is offline").await;
    crate::cluster::produce(&producer, "t", 0..3).await;

    cluster.start_node(2);
    wait_until("broker 2 has the only replica", async || {
        replica_counts(&cluster, 1) == [(2, 1)]
    })
    .await;
    assert_eq!(
        crate::cluster::consume_values(&client, "t", 3).await,
        [0, 1, 2]
    );
}
