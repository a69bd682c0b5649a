//! Tests that a health check and the metrics report why a follower is out of sync or a broker is unusable.

use super::nodes::{Cluster, wait_until};
use super::peer_interception::{FetchDropFilter, start_intercepted};
use crate::cluster::{connect_client, produce, set_config};
use admin_tools::HealthProblem;
use client::{Admin, ConfigResource, NewTopic, Producer, ProducerOptions, ProducerRecord};

/// Waits until a health check reports a problem of `subject` whose reason ends with `reason`.
pub(super) async fn await_problem(admin: &Admin, subject: &str, reason: &str) -> HealthProblem {
    let mut found = None;
    wait_until(reason, async || {
        let problems = admin_tools::check_health(admin)
            .await
            .map(|health| health.problems)
            .unwrap_or_default();
        found = problems
            .into_iter()
            .find(|problem| problem.subject == subject && problem.reason.ends_with(reason));
        found.is_some()
    })
    .await;
    found.expect("the wait should end with a problem")
}

#[tokio::test]
async fn health_reports_the_followers_own_view() {
    let configs = [
        ("replica.lag.time.max.ms", "1000"),
        ("thalweg.metrics.listen", "127.0.0.1:0"),
    ];
    let mut cluster = Cluster::start_with("health", 3, 1, &configs);
    cluster.wait_ready().await;
    cluster.stop(3).await;
    let network = start_intercepted(&mut cluster, 3);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    let admin = Admin::new(client.clone());
    let topic = NewTopic {
        name: "t".to_owned(),
        assignments: [(0, vec![1, 2, 3])].into(),
        ..NewTopic::default()
    };
    admin.create_topic(&topic, false).await.unwrap();
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .unwrap();

    network.set_drop_filter(FetchDropFilter::Containing(b"unreachable".to_vec()));
    let record = ProducerRecord {
        partition: Some(0),
        value: Some(b"unreachable"),
        ..ProducerRecord::default()
    };
    producer
        .send("t", &record)
        .await
        .unwrap()
        .wait()
        .await
        .unwrap();
    let problem = await_problem(&admin, "t-0", "broker 3 cannot reach leader 1").await;
    assert!(
        problem
            .detail
            .is_some_and(|detail| detail.ends_with("timed out"))
    );
    let metrics = cluster.scrape_all_metrics().await;
    assert!(
        metrics.contains("thalweg_stalled_replicas{cause=\"leader_unreachable\"} 1"),
        "{metrics}"
    );
    assert!(
        metrics.contains("thalweg_build_info{version=")
            && metrics.contains("thalweg_log_dir_free_bytes{path=")
    );

    let (leader, rate) = (
        ConfigResource::Broker(Some(1)),
        "leader.replication.throttled.rate",
    );
    set_config(&client, &leader, rate, Some("1")).await.unwrap();
    let topic = ConfigResource::Topic("t".to_owned());
    set_config(
        &client,
        &topic,
        "leader.replication.throttled.replicas",
        Some("*"),
    )
    .await
    .unwrap();
    produce(&producer, "t", 0..5).await;
    let problem = await_problem(&admin, "t-0", "broker 3 is catching up under a throttle").await;
    assert_eq!(
        problem.detail.as_deref(),
        Some("leader.replication.throttled.rate is 1 on broker 1")
    );

    network.set_drop_filter(FetchDropFilter::Nothing);
    set_config(&client, &leader, rate, None).await.unwrap();
    wait_until("a healthy cluster", async || {
        admin_tools::check_health(&admin)
            .await
            .is_ok_and(|health| health.problems.is_empty())
    })
    .await;
    assert!(
        !cluster
            .scrape_all_metrics()
            .await
            .contains("\"leader_unreachable\"} 1")
    );
}

#[tokio::test]
async fn broker_that_only_other_nodes_can_reach_is_reported() {
    let configs = [
        ("inter.broker.listener.name", "INTERNAL"),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT",
        ),
    ];
    let mut cluster = Cluster::start_with("health-unreachable", 2, 1, &configs);
    cluster.wait_ready().await;
    cluster.stop(2).await;

    // Nothing listens on port 1.
    let addresses = cluster.inter_broker_addresses();
    let (_, internal) = addresses.split_once(',').unwrap();
    let advertised = format!("PLAINTEXT://127.0.0.1:1,INTERNAL://{internal}");
    cluster.add_configs(&[("advertised.listeners", advertised.leak())]);
    cluster.start_node(2);

    let admin = Admin::new(connect_client(&cluster).await);
    await_problem(&admin, "broker 2", "is not fenced, but does not respond").await;
}

#[tokio::test]
async fn cluster_without_enough_brokers_for_groups_is_unhealthy_but_may_restart() {
    let mut cluster = Cluster::start_with(
        "health-groups",
        1,
        1,
        &[("default.replication.factor", "2")],
    );
    cluster.wait_ready().await;
    let admin = Admin::new(connect_client(&cluster).await);

    let report = admin_tools::check_health_with_mirrors(&admin)
        .await
        .unwrap();
    let subjects: Vec<&str> = report
        .problems
        .iter()
        .map(|problem| problem.subject.as_str())
        .collect();
    assert_eq!(
        subjects,
        [
            "offsets.topic.replication.factor",
            "default.replication.factor"
        ]
    );
    assert!(!report.is_healthy());
    assert!(
        admin_tools::check_health(&admin)
            .await
            .unwrap()
            .is_healthy()
    );

    cluster.stop(1).await;
    cluster.remove_configs("default.replication.factor");
    cluster.add_configs(&[("offsets.topic.replication.factor", "1")]);
    cluster.start_node(1);
    cluster.wait_ready().await;

    let admin = Admin::new(connect_client(&cluster).await);
    let report = admin_tools::check_health_with_mirrors(&admin)
        .await
        .unwrap();
    assert_eq!(report.problems, []);

    let broker = ConfigResource::Broker(Some(1));
    set_config(admin.client(), &broker, "cordoned.log.dirs", Some("*"))
        .await
        .unwrap();

    wait_until("the cordoned broker no longer counts", async || {
        let report = admin_tools::check_health_with_mirrors(&admin).await;
        report.unwrap().problems.iter().any(|problem| {
            problem.subject == "offsets.topic.replication.factor"
                && problem.reason.contains("not cordoned is 0")
        })
    })
    .await;
}
