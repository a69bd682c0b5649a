//! Metadata quorum voters are added and removed while records are produced (KIP-853, KIP-1186).

use super::nodes::{Cluster, QuorumLayout, wait_until};
use crate::cluster::{
    connect_client, consume_values, create_topic, produce, setup_topic_and_producer,
};
use crate::recovery::http_get;
use client::{Admin, QuorumDescription, QuorumReplica};
use std::collections::BTreeMap;

pub(crate) async fn describe_quorum(admin: &Admin) -> QuorumDescription {
    admin
        .describe_quorum()
        .await
        .expect("the quorum should have a leader")
}

pub(crate) fn replica_ids(replicas: &[QuorumReplica]) -> Vec<i32> {
    let mut ids: Vec<i32> = replicas.iter().map(|replica| replica.node_id).collect();
    ids.sort_unstable();
    ids
}

pub(crate) async fn wait_for_voters(admin: &Admin, expected: &[i32]) {
    wait_for_committed_voters(admin, &format!("the voters are {expected:?}"), |voters| {
        replica_ids(voters) == expected
    })
    .await;
}

/// Waits until the voter set is as expected and its record is committed. DescribeQuorum shows a change as soon as the
/// leader appends it, and the change is lost if the leader dies at that point.
async fn wait_for_committed_voters(
    admin: &Admin,
    description: &str,
    are_expected: impl Fn(&[QuorumReplica]) -> bool,
) {
    let is_so = |quorum: QuorumDescription| {
        let is_committed = quorum
            .voters
            .iter()
            .all(|voter| voter.log_end_offset <= quorum.high_watermark);
        is_committed && are_expected(&quorum.voters)
    };
    wait_until(description, async || {
        admin.describe_quorum().await.is_ok_and(&is_so)
    })
    .await;
}

#[tokio::test]
async fn quorum_keeps_working_after_its_original_voter_is_removed() {
    let (mut cluster, client, producer) = setup_topic_and_producer(
        Cluster::start_with_quorum("join", 3, QuorumLayout::Dynamic, &[]),
        1,
    )
    .await;
    let admin = Admin::new(client.clone());
    produce(&producer, "t", 0..10).await;
    let before = describe_quorum(&admin).await;
    assert_eq!(
        (replica_ids(&before.voters), replica_ids(&before.observers)),
        (vec![1], vec![2, 3])
    );
    for controller in &before.observers {
        let endpoints = &before.controllers[&controller.node_id];
        admin
            .add_controller(controller, endpoints)
            .await
            .expect("the controller should become a voter");
        let again = admin
            .add_controller(controller, endpoints)
            .await
            .expect_err("adding an existing voter should fail");
        assert!(again.to_string().contains("DUPLICATE_VOTER"), "{again}");
    }
    assert_eq!(
        replica_ids(&describe_quorum(&admin).await.voters),
        [1, 2, 3]
    );
    cluster.kill(1).await;
    produce(&producer, "t", 10..20).await;
    cluster.start_node(1);
    cluster.wait_ready().await;
    create_topic(&client, "made-by-another", 1).await;
    let removed = describe_quorum(&admin)
        .await
        .voters
        .into_iter()
        .find(|voter| voter.node_id == 1)
        .expect("node 1 should still be a voter");
    admin
        .remove_controller(&removed)
        .await
        .expect("the remaining voters should commit the removal");
    wait_for_voters(&admin, &[2, 3]).await;
    cluster.stop(1).await;
    produce(&producer, "t", 20..30).await;
    let last = describe_quorum(&admin).await;
    let other = last
        .voters
        .iter()
        .find(|voter| voter.node_id != last.leader_id)
        .expect("a voter other than the leader should exist");
    cluster.kill(other.node_id).await;
    cluster.start_node(other.node_id);
    cluster.start_node(1);
    cluster.wait_ready().await;
    assert_eq!(
        consume_values(&client, "t", 30).await,
        (0..30).collect::<Vec<_>>()
    );
}

/// In a quorum of two, the leader removes itself. To commit that change, the remaining voter must keep fetching from
/// the leader, even though the leader is no longer a voter.
#[tokio::test]
async fn removed_leader_commits_its_removal_before_resigning() {
    let cluster = Cluster::start_with_quorum("leader-leaves", 2, QuorumLayout::Dynamic, &[]);
    cluster.wait_ready().await;
    let admin = Admin::new(connect_client(&cluster).await);
    let before = describe_quorum(&admin).await;
    let (leader, other) = (&before.voters[0], &before.observers[0]);
    admin
        .add_controller(other, &before.controllers[&2])
        .await
        .expect("the controller should become a voter");
    admin
        .remove_controller(leader)
        .await
        .expect("the other voter should commit the removal");
    wait_until("node 2 is the leader and only voter", async || {
        admin
            .describe_quorum()
            .await
            .is_ok_and(|now| now.leader_id == 2 && replica_ids(&now.voters) == [2])
    })
    .await;
}

/// To upgrade a static quorum to a dynamic one, the leader must write a voters record that describes every voter. The
/// upgrade can succeed once each voter has reported its own details to the leader.
#[tokio::test]
async fn static_quorum_upgrades_to_dynamic() {
    let (mut cluster, client, producer) =
        setup_topic_and_producer(Cluster::start("dynamic", 3), 1).await;
    let admin = Admin::new(client.clone());
    let level = BTreeMap::from([("kraft.version".to_owned(), 1)]);
    wait_until("all voters have reported their details", async || {
        admin.update_features(&level, false, false).await.is_ok()
    })
    .await;

    // Any broker can answer, and it learns of the upgrade after the controller has committed it.
    wait_until("the upgrade is reported", async || {
        let features = admin
            .features()
            .await
            .expect("the features should be described");

        features
            .iter()
            .any(|feature| feature.name == "kraft.version" && feature.finalized == Some(1))
    })
    .await;

    let before = describe_quorum(&admin).await;
    let other = before
        .voters
        .iter()
        .find(|voter| voter.node_id != before.leader_id)
        .expect("a voter other than the leader should exist");
    admin
        .remove_controller(other)
        .await
        .expect("the voter should be removed");
    wait_for_voters(
        &admin,
        &replica_ids(&before.voters)
            .into_iter()
            .filter(|id| *id != other.node_id)
            .collect::<Vec<_>>(),
    )
    .await;
    let endpoints = &before.controllers[&other.node_id];
    admin
        .add_controller(other, endpoints)
        .await
        .expect("the voter should be added again");
    for node in 1..=3 {
        cluster.kill(node).await;
        produce(
            &producer,
            "t",
            u32::try_from(node).expect("small") * 10..u32::try_from(node).expect("small") * 10 + 10,
        )
        .await;
        cluster.start_node(node);
        cluster.wait_ready().await;
        cluster.wait_in_sync("t", 3).await;
    }
    assert_eq!(
        consume_values(&client, "t", 30).await,
        (10..40).collect::<Vec<_>>()
    );
}

/// After two voters are removed, the remaining node's `controller.quorum.voters` config still lists them. When the node
/// restarts, it must not treat them as newly added voters.
#[tokio::test]
async fn sole_remaining_voter_restarts_despite_outdated_static_voters_config() {
    let mut cluster = Cluster::start("last-voter", 3);
    cluster.wait_ready().await;
    let admin = Admin::new(connect_client(&cluster).await);
    let level = BTreeMap::from([("kraft.version".to_owned(), 1)]);
    wait_until("the quorum is dynamic", async || {
        admin.update_features(&level, false, false).await.is_ok()
    })
    .await;
    let before = describe_quorum(&admin).await;
    for other in before
        .voters
        .iter()
        .filter(|voter| voter.node_id != before.leader_id)
    {
        admin
            .remove_controller(other)
            .await
            .expect("the voter should be removed");
    }
    cluster.stop(before.leader_id).await;
    cluster.start_node(before.leader_id);
    assert_eq!(
        replica_ids(&describe_quorum(&admin).await.voters),
        [before.leader_id]
    );
}

/// With auto-join (KIP-1186), controllers update the voter set themselves, without an operator adding or removing
/// voters.
#[tokio::test]
async fn controller_with_replaced_disk_auto_joins_the_quorum_again() {
    let configs = [("controller.quorum.auto.join.enable", "true")];
    let mut cluster = Cluster::start_with_quorum("auto", 3, QuorumLayout::Dynamic, &configs);
    cluster.wait_ready().await;
    let admin = Admin::new(connect_client(&cluster).await);
    wait_for_voters(&admin, &[1, 2, 3]).await;
    cluster.kill(3).await;
    let lost = describe_quorum(&admin)
        .await
        .voters
        .into_iter()
        .find(|voter| voter.node_id == 3)
        .expect("node 1 should still be a voter");
    cluster.replace_disk(3);
    cluster.start_node(3);
    let has_new_disk =
        |voter: &QuorumReplica| voter.node_id == 3 && voter.directory_id != lost.directory_id;
    wait_for_committed_voters(&admin, "node 3 is a voter with its new disk", |voters| {
        voters.iter().any(has_new_disk)
    })
    .await;
    cluster.wait_ready().await;
    // The election now needs the vote of the node with the new disk.
    cluster.kill(1).await;
    wait_until("another leader is elected", async || {
        admin
            .describe_quorum()
            .await
            .is_ok_and(|now| now.leader_id != 1)
    })
    .await;
}

/// A controller that was removed from the voter set stays an observer, even with auto-join enabled. Apache Kafka 4.4.0
/// lets it rejoin immediately (KAFKA-19850).
#[tokio::test]
async fn removed_controller_does_not_auto_join_again() {
    let configs = [
        ("controller.quorum.auto.join.enable", "true"),
        ("thalweg.metrics.listen", "127.0.0.1:0"),
    ];
    let mut cluster = Cluster::start_with_quorum("stays-out", 3, QuorumLayout::Dynamic, &configs);
    cluster.wait_ready().await;
    let admin = Admin::new(connect_client(&cluster).await);
    wait_for_voters(&admin, &[1, 2, 3]).await;
    let before = describe_quorum(&admin).await;
    let voter = before
        .voters
        .iter()
        .find(|voter| voter.node_id == 3)
        .expect("node 3 should be a voter");
    wait_until("the previous voter change is committed", async || {
        admin.remove_controller(voter).await.is_ok()
    })
    .await;

    // Once it has a newer topic, node 3 knows of its removal. It must not hold up the restarts of the other nodes.
    create_topic(admin.client(), "newer", 1).await;
    wait_until("node 3 has the topic", async || {
        cluster.log_dir_contains_file(3, "newer-0")
    })
    .await;
    let metrics = cluster.running_node(3).metrics_addr();
    let metrics = metrics.expect("the node should have a metrics listener");
    wait_until("node 3 counts as in sync", async || {
        http_get(metrics, "/readyz/in-sync").is_some_and(|(_, body)| body == "ready\n")
    })
    .await;

    cluster.stop(3).await;
    cluster.start_node(3);
    cluster.wait_ready().await;
    // Give node 3 a chance to auto-join. It would request to join as soon as it had caught up, so once it has these new
    // topics, any such request would already have been sent.
    for topic in ["first", "second"] {
        create_topic(admin.client(), topic, 1).await;
        wait_until("node 3 has the topic", async || {
            cluster.log_dir_contains_file(3, &format!("{topic}-0"))
        })
        .await;
    }
    let after = describe_quorum(&admin).await;
    assert_eq!(
        (replica_ids(&after.voters), replica_ids(&after.observers)),
        (vec![1, 2], vec![3])
    );
    admin
        .add_controller(voter, &before.controllers[&3])
        .await
        .expect("an operator should still be able to add the voter");
}

#[tokio::test]
async fn dedicated_controller_serves_broker_only_nodes() {
    let (mut cluster, client, producer) = setup_topic_and_producer(
        Cluster::start_with_quorum("apart", 4, QuorumLayout::DedicatedController, &[]),
        1,
    )
    .await;
    let admin = Admin::new(client.clone());
    produce(&producer, "t", 0..10).await;
    let seen = describe_quorum(&admin).await;
    assert_eq!(
        (
            seen.leader_id,
            replica_ids(&seen.voters),
            replica_ids(&seen.observers)
        ),
        (1, vec![1], vec![2, 3, 4])
    );
    cluster.stop(1).await;
    produce(&producer, "t", 10..20).await;
    cluster.start_node(1);
    cluster.wait_ready().await;
    create_topic(&client, "made-after-it-was-back", 1).await;
    assert_eq!(
        consume_values(&client, "t", 20).await,
        (0..20).collect::<Vec<_>>()
    );
}
