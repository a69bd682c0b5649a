//! The quorum's metadata is damaged, goes back in time, or loses its majority (RFC 0007).

use super::nodes::{Cluster, wait_until};
use super::voters::{describe_quorum, wait_for_voters};
use crate::cluster::{connect_client, consume_values, produce, setup_topic_and_producer};
use client::{Admin, Producer, ProducerOptions};
use config::NodeConfig;
use partition_log::{Disk, MetaProperties, RealDisk};
use raft_runtime::MetadataCopy;
use std::sync::Arc;
use types::Timestamp;

const SEGMENT: &str = "__cluster_metadata-0/00000000000000000000.log";
/// A position inside the records of the metadata log's first batch.
const FIRST_RECORD_BYTE: usize = 70;

/// Does what `thalweg storage recover-metadata` does on a stopped node.
pub(super) fn recover_metadata(cluster: &Cluster, id: i32) {
    let config = NodeConfig::from_properties(&cluster.properties(id))
        .expect("the configuration should be valid")
        .config;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::default());
    let meta = MetaProperties::load(disk.as_ref(), &config.metadata_log_dir)
        .expect("meta.properties should be readable")
        .expect("the directory should be formatted");

    MetadataCopy::read(disk.as_ref(), &config, &meta)
        .expect("the metadata should be readable")
        .recover(&disk, Timestamp(1_790_000_000_000))
        .expect("the metadata should be recovered");
}

#[tokio::test]
async fn damaged_metadata_log_and_quorum_state_are_repaired() {
    let (mut cluster, client, producer) =
        setup_topic_and_producer(Cluster::start("metadata-damage", 3), 1).await;
    produce(&producer, "t", 0..5).await;

    cluster.stop(3).await;
    cluster.corrupt_byte(3, SEGMENT, FIRST_RECORD_BYTE);
    cluster.corrupt_byte(3, "__cluster_metadata-0/quorum-state", 0);

    // Whichever voter leads, it cannot serve the start of its log to node 3.
    cluster.corrupt_byte(1, SEGMENT, FIRST_RECORD_BYTE);
    cluster.corrupt_byte(2, SEGMENT, FIRST_RECORD_BYTE);
    cluster.start_node(3);
    cluster.wait_ready().await;

    assert!(cluster.log_dir_contains_file(3, "__cluster_metadata-0/damaged-1"));
    cluster.wait_in_sync("t", 3).await;
    assert_eq!(consume_values(&client, "t", 5).await, [0, 1, 2, 3, 4]);
}

#[tokio::test]
async fn quorum_restarts_from_one_voter_and_grows_again() {
    let (mut cluster, _, producer) =
        setup_topic_and_producer(Cluster::start("lost-majority", 3), 1).await;
    produce(&producer, "t", 0..5).await;
    wait_until("node 1 knows the topic", async || {
        cluster.log_bytes(1, "t-0") > 0
    })
    .await;
    for id in 1..=3 {
        cluster.kill(id).await;
    }

    // Node 2 returns with its old metadata, and node 3 with a new disk.
    cluster.replace_disk(3);
    recover_metadata(&cluster, 1);
    for id in 1..=3 {
        cluster.start_node(id);
    }
    cluster.wait_ready().await;

    // The lost disk may have had the most complete log, so the operator must accept the others.
    let client = connect_client(&cluster).await;
    let admin = Admin::new(client.clone());
    let partitions = [("t".to_owned(), 0)];
    wait_until("the partition has a leader", async || {
        let failures = admin.elect_leaders(Some(&partitions), true).await;
        failures.is_ok_and(|failures| failures.is_empty())
    })
    .await;
    cluster.wait_in_sync("t", 3).await;

    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    produce(&producer, "t", 5..7).await;
    assert_eq!(consume_values(&client, "t", 7).await, [0, 1, 2, 3, 4, 5, 6]);

    wait_for_voters(&admin, &[1]).await;
    wait_until("node 2 is a voter again", async || {
        let quorum = describe_quorum(&admin).await;
        let observer = quorum.observers.iter().find(|replica| replica.node_id == 2);
        match (observer, quorum.controllers.get(&2)) {
            (Some(observer), Some(endpoints)) => {
                admin.add_controller(observer, endpoints).await.is_ok()
            }
            _ => quorum.voters.len() == 2,
        }
    })
    .await;
}
