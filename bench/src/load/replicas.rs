//! Creates, reassigns and monitors replicated topics using Thalweg's client, which treats every broker the same.

use super::transactions::on_a_loop;
use crate::admin::CREATED_AT_ONCE;
use client::{Admin, Client, ClientOptions, Error, NewTopic, PartitionMetadata, TopicMetadata};
use conformance::fault::Fault;
use conformance::process::{CLIENT_DEADLINE, now};
use std::collections::BTreeMap;
use std::time::Duration;

/// The poll interval for topic metadata.
const LOOK: Duration = Duration::from_millis(5);

fn run<T>(address: &str, job: impl AsyncFnOnce(Admin) -> Result<T, Error>) -> Result<T, Fault> {
    let options = ClientOptions { api_timeout: CLIENT_DEADLINE, ..ClientOptions::default() };
    on_a_loop(async { job(Admin::new(Client::connect(address, options).await?)).await })
}

fn new_topic(topic: &str, configs: &[(&str, &str)]) -> NewTopic {
    let configs = configs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    NewTopic { name: topic.to_owned(), configs, ..NewTopic::default() }
}

/// Creates a topic with one partition on these nodes. The first is the leader.
pub fn create_on(address: &str, topic: &str, nodes: &[i32], configs: &[(&str, &str)]) -> Result<(), Fault> {
    let new = NewTopic { assignments: BTreeMap::from([(0, nodes.to_vec())]), ..new_topic(topic, configs) };
    run(address, async |admin| admin.create_topic(&new, false).await.map(drop))
}

/// Creates a topic with replication factor 3, placed by the controller.
pub fn create_wide(address: &str, topic: &str, partitions: i32, configs: &[(&str, &str)]) -> Result<(), Fault> {
    let first = partitions.min(CREATED_AT_ONCE);
    let new = NewTopic { partitions: Some(first), replication_factor: Some(3), ..new_topic(topic, configs) };
    run(address, async |admin| {
        admin.create_topic(&new, false).await?;
        for made in (first..partitions).step_by(CREATED_AT_ONCE as usize) {
            admin.create_partitions(topic, partitions.min(made + CREATED_AT_ONCE), false).await?;
        }
        Ok(())
    })
}

/// Waits until a topic has `partitions` partitions and each satisfies `wanted`.
pub fn await_all(
    address: &str,
    topic: &str,
    partitions: i32,
    wanted: impl Fn(&PartitionMetadata) -> bool,
) -> Result<TopicMetadata, Fault> {
    run(address, async |admin| look_until(&admin, topic, partitions, wanted).await)
}

/// Returns whether a partition has a leader and all its replicas are in sync.
pub fn is_whole(partition: &PartitionMetadata) -> bool {
    partition.leader >= 0 && partition.isr.len() == partition.replicas.len()
}

/// Waits until a topic's replicas are in sync, then elects each partition's preferred leader.
pub fn await_preferred(address: &str, topic: &str, partitions: i32) -> Result<(), Fault> {
    run(address, async |admin| {
        look_until(&admin, topic, partitions, is_whole).await?;
        let all: Vec<(String, i32)> = (0..partitions).map(|partition| (topic.to_owned(), partition)).collect();
        if let Some(refused) = admin.elect_leaders(Some(&all), false).await?.first() {
            return Err(Error::Invalid(format!("a preferred leader is not elected: {refused:?}")));
        }
        let is_preferred = |partition: &PartitionMetadata| partition.replicas.first() == Some(&partition.leader);
        look_until(&admin, topic, partitions, is_preferred).await.map(drop)
    })
}

/// Returns the ID of the active controller.
pub fn controller(address: &str) -> Result<i32, Fault> {
    run(address, async |admin| Ok(admin.describe_quorum().await?.leader_id))
}

/// Adds a replica on node 2 to a partition on node 1, then removes it. Returns how long it took to join the ISR.
pub fn add_and_remove(address: &str, topic: &str) -> Result<Duration, Fault> {
    run(address, async |admin| {
        let begun = now();
        admin.reassign(&[(topic.to_owned(), 0, Some(vec![1, 2]))]).await?;
        look_until(&admin, topic, 1, |partition| partition.isr.len() == 2).await?;
        let took = now() - begun;
        admin.reassign(&[(topic.to_owned(), 0, Some(vec![1]))]).await?;
        look_until(&admin, topic, 1, |partition| partition.isr.len() == 1).await?;
        Ok(took)
    })
}

async fn look_until(
    admin: &Admin,
    topic: &str,
    partitions: i32,
    wanted: impl Fn(&PartitionMetadata) -> bool,
) -> Result<TopicMetadata, Error> {
    let until = now() + CLIENT_DEADLINE;
    loop {
        let begun = now();
        // A broker may not know about a new topic yet.
        let found = admin.client().refresh_topic(topic, false).await;
        match found {
            Ok(found) if found.partitions.len() == partitions as usize && found.partitions.iter().all(&wanted) => {
                return Ok(found);
            }
            Err(error) if now() > until => return Err(error),
            Ok(_) if now() > until => return Err(Error::Invalid(format!("{topic} never becomes what it should"))),
            // Polling thousands of partitions must not take a core away from the brokers.
            _ => tokio::time::sleep(LOOK.max((now() - begun) * 3)).await,
        }
    }
}
