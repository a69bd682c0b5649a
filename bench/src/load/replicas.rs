//! Creates, reassigns and monitors replicated topics. Uses Thalweg's client library, which sends the same requests to
//! Thalweg and to Kafka.

use super::transactions::block_on;
use crate::admin::PARTITIONS_PER_CREATE;
use client::{Admin, Client, ClientOptions, Error, NewTopic, PartitionMetadata, TopicMetadata};
use conformance::error::TestError;
use conformance::process::{CLIENT_DEADLINE, now};
use std::collections::BTreeMap;
use std::time::Duration;

/// The poll interval for topic metadata.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

fn with_admin<T>(address: &str, job: impl AsyncFnOnce(Admin) -> Result<T, Error>) -> Result<T, TestError> {
    let options = ClientOptions { api_timeout: CLIENT_DEADLINE, ..ClientOptions::default() };
    block_on(async { job(Admin::new(Client::connect(address, options).await?)).await })
}

fn new_topic(topic: &str, configs: &[(&str, &str)]) -> NewTopic {
    let configs = configs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    NewTopic { name: topic.to_owned(), configs, ..NewTopic::default() }
}

/// Creates a topic with one partition on these nodes. The first is the leader.
pub fn create_topic_on_nodes(
    address: &str,
    topic: &str,
    nodes: &[i32],
    configs: &[(&str, &str)],
) -> Result<(), TestError> {
    let new = NewTopic { assignments: BTreeMap::from([(0, nodes.to_vec())]), ..new_topic(topic, configs) };
    with_admin(address, async |admin| admin.create_topic(&new, false).await.map(drop))
}

/// Creates a topic with replication factor 3, and lets the controller choose the replica assignment.
pub fn create_replicated_topic(
    address: &str,
    topic: &str,
    partitions: i32,
    configs: &[(&str, &str)],
) -> Result<(), TestError> {
    let first = partitions.min(PARTITIONS_PER_CREATE);
    let new = NewTopic { partitions: Some(first), replication_factor: Some(3), ..new_topic(topic, configs) };
    with_admin(address, async |admin| {
        admin.create_topic(&new, false).await?;
        for batch_start in (first..partitions).step_by(PARTITIONS_PER_CREATE as usize) {
            admin.create_partitions(topic, partitions.min(batch_start + PARTITIONS_PER_CREATE), false).await?;
        }
        Ok(())
    })
}

/// Waits until a topic has `partitions` partitions and each satisfies `predicate`.
pub fn await_partitions(
    address: &str,
    topic: &str,
    partitions: i32,
    predicate: impl Fn(&PartitionMetadata) -> bool,
) -> Result<TopicMetadata, TestError> {
    with_admin(address, async |admin| poll_until(&admin, topic, partitions, predicate).await)
}

/// Returns whether a partition has a leader and all its replicas are in sync.
pub fn is_fully_replicated(partition: &PartitionMetadata) -> bool {
    partition.leader >= 0 && partition.isr.len() == partition.replicas.len()
}

/// Waits until a topic's replicas are in sync, then elects each partition's preferred leader.
pub fn elect_preferred_leaders(address: &str, topic: &str, partitions: i32) -> Result<(), TestError> {
    with_admin(address, async |admin| {
        poll_until(&admin, topic, partitions, is_fully_replicated).await?;
        let all: Vec<(String, i32)> = (0..partitions).map(|partition| (topic.to_owned(), partition)).collect();
        if let Some(error) = admin.elect_leaders(Some(&all), false).await?.first() {
            return Err(Error::Invalid(format!("failed to elect a preferred leader: {error:?}")));
        }
        let is_preferred = |partition: &PartitionMetadata| partition.replicas.first() == Some(&partition.leader);
        poll_until(&admin, topic, partitions, is_preferred).await.map(drop)
    })
}

/// Returns the ID of the active controller.
pub fn active_controller_id(address: &str) -> Result<i32, TestError> {
    with_admin(address, async |admin| Ok(admin.describe_quorum().await?.leader_id))
}

/// Measures how long a new replica takes to join the ISR. Adds a replica on node 2 to a partition hosted on node 1, and
/// removes that replica again afterward.
pub fn time_new_replica(address: &str, topic: &str) -> Result<Duration, TestError> {
    with_admin(address, async |admin| {
        let started = now();
        admin.reassign(&[(topic.to_owned(), 0, Some(vec![1, 2]))]).await?;
        poll_until(&admin, topic, 1, |partition| partition.isr.len() == 2).await?;
        let elapsed = now() - started;
        admin.reassign(&[(topic.to_owned(), 0, Some(vec![1]))]).await?;
        poll_until(&admin, topic, 1, |partition| partition.isr.len() == 1).await?;
        Ok(elapsed)
    })
}

async fn poll_until(
    admin: &Admin,
    topic: &str,
    partitions: i32,
    predicate: impl Fn(&PartitionMetadata) -> bool,
) -> Result<TopicMetadata, Error> {
    let until = now() + CLIENT_DEADLINE;
    loop {
        let started = now();
        // A broker may not know about a new topic yet.
        let found = admin.client().refresh_topic(topic, false).await;
        match found {
            Ok(found) if found.partitions.len() == partitions as usize && found.partitions.iter().all(&predicate) => {
                return Ok(found);
            }
            Err(error) if now() > until => return Err(error),
            Ok(_) if now() > until => {
                return Err(Error::Invalid(format!("timed out waiting for {topic} to reach the expected state")));
            }
            // Sleep for at least three times as long as the poll took, so that polling thousands of partitions does not
            // take a core away from the brokers.
            _ => tokio::time::sleep(POLL_INTERVAL.max((now() - started) * 3)).await,
        }
    }
}
