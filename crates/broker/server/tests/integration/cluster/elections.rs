//! Leader election after all in-sync replicas are lost (KIP-966).

use super::nodes::{Cluster, wait_until};
use super::share_groups::{consume_and_acknowledge, new_share_consumer, set_offset_reset_earliest};
use crate::cluster::{consume_values, produce};
use client::{Admin, ConfigResource, NewTopic, Producer, ProducerOptions};
use std::collections::BTreeMap;

/// Starts a cluster with node 1 as the controller. Topic `t` is on nodes 2 and 3 and has three records.
pub(super) async fn start_cluster_with_topic(
    name: &str,
    min_in_sync: &str,
) -> (Cluster, Admin, Producer) {
    let configs = [
        ("auto.leader.rebalance.enable", "false"),
        ("offsets.topic.num.partitions", "1"),
        ("share.coordinator.state.topic.min.isr", "1"),
        ("share.coordinator.state.topic.num.partitions", "1"),
    ];
    let cluster = Cluster::start_with(name, 3, 1, &configs);
    cluster.wait_ready().await;
    let admin = Admin::new(crate::cluster::connect_client(&cluster).await);
    let configs = BTreeMap::from([("min.insync.replicas".to_owned(), min_in_sync.to_owned())]);
    let assignments = BTreeMap::from([(0, vec![2, 3])]);
    let topic = NewTopic {
        name: "t".to_owned(),
        assignments,
        configs,
        ..NewTopic::default()
    };
    admin
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
    let producer = Producer::new(admin.client().clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    produce(&producer, "t", 0..3).await;
    (cluster, admin, producer)
}

pub(super) async fn wait_for_leader(admin: &Admin, leader: i32) {
    let leads = async || {
        admin
            .describe_topic("t")
            .await
            .is_ok_and(|topic| topic.partitions[0].leader == leader)
    };
    wait_until(&format!("the leader is {leader}"), leads).await;
}

/// Checks which replica can be elected when the ISR is empty. A broker that shut down cleanly reports its previous
/// broker epoch when it registers, so its replica can be elected. A broker that was killed reports no previous epoch,
/// so its replica cannot be elected right away.
#[tokio::test]
async fn replica_that_shut_down_cleanly_can_be_elected_when_the_isr_is_empty() {
    let (mut cluster, admin, _) = start_cluster_with_topic("clean-epoch", "2").await;
    cluster.stop(3).await;
    cluster.kill(2).await;
    wait_for_leader(&admin, -1).await;
    cluster.start_node(3);
    wait_for_leader(&admin, 3).await;
}

/// Regression test: after unclean election was enabled, the election did not run until the next automatic leader
/// rebalance, which may be disabled.
#[tokio::test]
async fn producer_resumes_on_offline_partition_once_unclean_election_is_enabled() {
    let (mut cluster, admin, producer) = start_cluster_with_topic("unclean", "1").await;
    cluster.stop(3).await;
    produce(&producer, "t", 100..103).await;
    cluster.kill(2).await;
    wait_for_leader(&admin, -1).await;
    cluster.start_node(3);
    cluster.wait_ready().await;
    wait_for_leader(&admin, -1).await;
    let allowed = BTreeMap::from([(
        "unclean.leader.election.enable".to_owned(),
        Some("true".to_owned()),
    )]);
    admin
        .alter_configs(&ConfigResource::Topic("t".to_owned()), &allowed)
        .await
        .expect("the config should be set");
    wait_for_leader(&admin, 3).await;
    produce(&producer, "t", 3..6).await;
    assert_eq!(
        consume_values(admin.client(), "t", 6).await,
        (0..6).collect::<Vec<_>>()
    );
}

/// The new leader writes more records than were lost, so the group's start offset is not beyond the log end offset.
#[tokio::test]
async fn share_group_receives_the_records_written_after_an_unclean_election() {
    let (mut cluster, admin, producer) = start_cluster_with_topic("unclean-share", "1").await;
    let consume = async |count| {
        let mut member = new_share_consumer(admin.client(), "workers");
        let received = consume_and_acknowledge(&mut member, count, false).await;
        member
            .leave()
            .await
            .expect("the member should leave the group");
        received
            .into_iter()
            .map(|(value, _)| value)
            .collect::<Vec<_>>()
    };
    set_offset_reset_earliest(admin.client(), "workers").await;
    assert_eq!(consume(3).await, [0, 1, 2]);
    cluster.stop(3).await;
    produce(&producer, "t", 100..103).await;
    assert_eq!(consume(3).await, [100, 101, 102]);
    cluster.stop(2).await;
    wait_for_leader(&admin, -1).await;
    cluster.start_node(3);
    cluster.wait_ready().await;
    let failures = admin
        .elect_leaders(Some(&[("t".to_owned(), 0)]), true)
        .await;
    assert!(failures.expect("the controller should respond").is_empty());
    produce(&producer, "t", 3..8).await;
    assert_eq!(consume(5).await, [3, 4, 5, 6, 7]);
}
