//! The procedures in `docs/book/recovery.md`.

use super::health::await_problem;
use super::nodes::{Cluster, SINGLE_NODE_CONFIGS, wait_until};
use super::share_groups::{consume_and_acknowledge, new_share_consumer, set_offset_reset_earliest};
use crate::cluster::{connect_client, consume_values, produce};
use client::{Admin, NewTopic, Producer, ProducerOptions};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

const RECORDS: u32 = 6;

/// Creates a topic with one partition on `replicas`, and writes [`RECORDS`] batches to it, each in its own segment.
async fn create_filled_topic(
    cluster: &Cluster,
    name: &str,
    replicas: &[i32],
    configs: &[(&str, &str)],
) {
    // The time index of this size has room for one batch.
    let one_batch_per_segment = [("segment.index.bytes", "12")];
    let configs = one_batch_per_segment.iter().chain(configs);
    let topic = NewTopic {
        name: name.to_owned(),
        assignments: BTreeMap::from([(0, replicas.to_vec())]),
        configs: configs
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect(),
        ..NewTopic::default()
    };

    let client = connect_client(cluster).await;
    let created = Admin::new(client.clone()).create_topic(&topic, false).await;
    created.expect("the topic should be created");

    let producer = Producer::new(client, ProducerOptions::default()).await;
    produce(
        &producer.expect("the producer should be created"),
        name,
        0..RECORDS,
    )
    .await;
}

fn segment(cluster: &Cluster, node: usize, topic: &str, base: u32) -> PathBuf {
    cluster
        .log_dir(node)
        .join(format!("{topic}-0/{base:020}.log"))
}

fn remove_segment(cluster: &Cluster, node: usize, topic: &str, base: u32) {
    std::fs::remove_file(segment(cluster, node, topic, base)).expect("the segment should exist");
}

/// Waits until the controller, which is node 1, knows the log directory of a topic's replica on `node`.
async fn wait_for_assigned_disk(cluster: &Cluster, topic: &str, node: i32) {
    let is_known = async || {
        let image = cluster.running_node(1).broker().context.image();
        let topic = image.topics().by_name(topic);
        let partition = topic.and_then(|topic| topic.partition(0));

        partition.is_some_and(|one| !one.directory_of(types::NodeId(node)).is_reserved_dir())
    };
    wait_until("the controller knows the replica's disk", is_known).await;
}

async fn assert_has_all_records(cluster: &Cluster, topic: &str) {
    let values = consume_values(&connect_client(cluster).await, topic, RECORDS as usize).await;
    assert_eq!(values, Vec::from_iter(0..RECORDS), "{topic}");
}

/// Regression test: the log start offset of the damaged replica moved, and the intact replicas later followed it.
#[tokio::test]
async fn lost_segments_are_fetched_again_and_an_only_replica_reports_them() {
    let mut cluster = Cluster::start_with("removed-segments", 2, 1, &[]);
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "oldest", &[2, 1], &[]).await;
    create_filled_topic(&cluster, "middle", &[2, 1], &[]).await;
    create_filled_topic(&cluster, "alone", &[2], &[]).await;

    cluster.stop(2).await;
    let removed = [("oldest", 0), ("oldest", 1), ("middle", 3)];
    for (topic, base) in removed {
        remove_segment(&cluster, 2, topic, base);
    }
    remove_segment(&cluster, 2, "alone", 0);
    let intact_inode = |cluster: &Cluster| {
        let metadata = std::fs::metadata(segment(cluster, 2, "middle", 2));
        metadata.expect("the intact segment should stay").ino()
    };
    let inode_before = intact_inode(&cluster);
    cluster.start_node(2);

    for (topic, base) in removed {
        let is_back = async || segment(&cluster, 2, topic, base).exists();
        wait_until("the segment is fetched again", is_back).await;
        cluster.wait_in_sync(topic, 2).await;
        assert_has_all_records(&cluster, topic).await;
    }
    assert_eq!(intact_inode(&cluster), inode_before);

    let client = connect_client(&cluster).await;
    let problem = await_problem(
        &Admin::new(client),
        "alone-0",
        "has a corrupt batch in its log",
    )
    .await;
    assert!(
        problem
            .detail
            .is_some_and(|detail| detail.contains("segment file is missing"))
    );

    let admin = Admin::new(connect_client(&cluster).await);
    admin.delete_records("alone", 0, 1).await.unwrap();
    let rest = consume_values(admin.client(), "alone", RECORDS as usize - 1).await;
    assert_eq!(rest, Vec::from_iter(1..RECORDS));
}

/// Regression test: two replicas that lacked the same segment were never repaired, and the third gave up its copy of
/// it.
#[tokio::test]
async fn replicas_that_lack_different_segments_repair_each_other() {
    let mut cluster = Cluster::start_with("different-segments", 3, 1, &[]);
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "t", &[2, 3, 1], &[]).await;
    cluster.wait_in_sync("t", 3).await;

    let removed = [(3, 3), (2, 3), (1, 1)];
    for (node, base) in removed {
        cluster.stop(node).await;
        remove_segment(&cluster, node as usize, "t", base);
    }
    for node in 1..=3 {
        cluster.start_node(node);
    }

    for (node, base) in removed {
        let is_back = async || segment(&cluster, node as usize, "t", base).exists();
        wait_until("the segment is fetched again", is_back).await;
    }
    cluster.wait_in_sync("t", 3).await;
    assert_has_all_records(&cluster, "t").await;
}

/// Regression test: the partition waited forever for the last member of its ISR.
#[tokio::test]
async fn partition_serves_after_a_power_cut_although_its_leader_never_returns() {
    let configs = [("thalweg.unclean.recovery.timeout.ms", "200")];
    let mut cluster = Cluster::start_with("never-returns", 3, 3, &configs);
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "t", &[3, 2, 1], &[("min.insync.replicas", "2")]).await;
    cluster.wait_in_sync("t", 3).await;

    // The quorum ends with the second node, so at least nodes 2 and 3 are still in the ISR.
    for node in [1, 2, 3] {
        cluster.kill(node).await;
    }
    cluster.start_node(1);
    cluster.start_node(2);

    cluster.wait_ready().await;
    assert_has_all_records(&cluster, "t").await;
}

/// Regression test: an unclean election found no replica, because the only one was assigned to the old disk.
#[tokio::test]
async fn partition_that_lost_its_only_disk_restarts_empty_after_an_unclean_election() {
    let mut cluster = Cluster::start_with("lost-only-disk", 2, 1, &[]);
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "t", &[2], &[]).await;
    wait_for_assigned_disk(&cluster, "t", 2).await;

    cluster.stop(2).await;
    let topic_id = std::fs::read(cluster.log_dir(2).join("t-0/partition.metadata")).unwrap();
    cluster.replace_disk(2);

    // The partition was being moved to this disk.
    let copy = |suffix| cluster.log_dir(2).join(format!("t-0.{:032x}-{suffix}", 7));
    let future = copy("future");
    let stray = copy("stray");
    std::fs::create_dir(&future).unwrap();
    std::fs::write(future.join("partition.metadata"), topic_id).unwrap();

    cluster.start_node(2);
    cluster.wait_ready().await;

    let client = connect_client(&cluster).await;
    let admin = Admin::new(client.clone());
    let problem = await_problem(&admin, "t-0", "the log dir on broker 2 is offline").await;
    assert!(problem.fix.contains("--unclean --dry-run"), "{problem:?}");

    let partitions = [("t".to_owned(), 0)];
    let describes_the_loss = async || {
        let planned = admin.plan_unclean_elections(Some(&partitions)).await;
        let outcomes = planned.expect("the dry run should be accepted");
        outcomes[0]
            .outcome
            .as_ref()
            .is_ok_and(|plan| plan.contains("empty log"))
    };
    wait_until("the dry run describes the loss", describes_the_loss).await;
    assert!(!segment(&cluster, 2, "t", 0).exists());

    let failures = admin.elect_leaders(Some(&partitions), true).await;
    assert!(
        failures
            .expect("the election should be accepted")
            .is_empty()
    );

    let producer = Producer::new(client.clone(), ProducerOptions::default()).await;
    produce(
        &producer.expect("the producer should be created"),
        "t",
        7..8,
    )
    .await;
    assert_eq!(consume_values(&client, "t", 1).await, [7]);
    assert!(stray.exists());
}

#[tokio::test]
async fn share_group_that_lost_its_state_continues_after_its_offsets_are_reset() {
    let mut cluster = Cluster::start_with("lost-share-state", 2, 1, &SINGLE_NODE_CONFIGS);
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "t", &[1], &[]).await;
    let client = connect_client(&cluster).await;
    let admin = Admin::new(client.clone());

    set_offset_reset_earliest(&client, "workers").await;
    let mut member = new_share_consumer(&client, "workers");
    consume_and_acknowledge(&mut member, RECORDS as usize, false).await;
    member.leave().await.unwrap();

    let state_topic = "__share_group_state";
    let moves = [
        (state_topic.to_owned(), 0, Some(vec![2])),
        ("__consumer_offsets".to_owned(), 0, Some(vec![1])),
    ];
    assert!(admin.reassign(&moves).await.unwrap().is_empty());
    let have_moved = async || admin.reassignments().await.unwrap().is_empty();
    wait_until("node 2 has only the share group state", have_moved).await;
    wait_for_assigned_disk(&cluster, state_topic, 2).await;

    cluster.stop(2).await;
    cluster.replace_disk(2);
    cluster.start_node(2);
    cluster.wait_ready().await;

    let partitions = [(state_topic.to_owned(), 0)];
    let is_elected = async || {
        let failures = admin.elect_leaders(Some(&partitions), true).await;
        failures.is_ok_and(|failures| failures.is_empty())
    };
    wait_until("the partition restarts empty", is_elected).await;

    let offsets = BTreeMap::from([(("t".to_owned(), 0), 4)]);
    admin
        .alter_share_offsets("workers", &offsets)
        .await
        .unwrap();

    let mut member = new_share_consumer(&client, "workers");
    let received = consume_and_acknowledge(&mut member, 2, false).await;
    assert_eq!(received, [(4, 1), (5, 1)]);
}

#[tokio::test]
async fn trim_can_be_repeated_after_the_start_offset_checkpoint_is_removed() {
    let mut cluster = Cluster::start_with("removed-start-offsets", 2, 1, &[]);
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "t", &[2], &[]).await;
    let client = connect_client(&cluster).await;
    let admin = Admin::new(client.clone());
    admin.delete_records("t", 0, 2).await.unwrap();

    cluster.stop(2).await;
    let checkpoint = cluster.log_dir(2).join("log-start-offset-checkpoint");
    std::fs::remove_file(checkpoint).unwrap();
    cluster.start_node(2);
    cluster.wait_ready().await;

    assert_eq!(admin.delete_records("t", 0, 2).await.unwrap(), 2);
    let values = consume_values(&client, "t", RECORDS as usize - 2).await;
    assert_eq!(values, Vec::from_iter(2..RECORDS));
}
