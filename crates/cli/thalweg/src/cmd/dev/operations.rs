//! Changes to a running cluster. Each returns only when every running node reports its effect, so that a test can
//! continue without retries of its own.

use crate::cmd::local_cluster::LocalCluster;
use cli_common::output::Failure;
use client::{
    Admin, Client, ClientOptions, ClusterMetadata, NewTopic, PartitionFailure, PartitionMetadata,
};
use std::net::SocketAddr;
use tokio::time::Duration;

/// The time that the nodes have to apply a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
/// The first interval between checks of a node's metadata. It grows by this much after each check.
const POLL_STEP: Duration = Duration::from_millis(1);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// Waits until every running node lists exactly the running nodes as brokers.
pub(super) async fn wait_for_brokers(cluster: &LocalCluster) -> Result<(), Failure> {
    // A single node is its own controller, so it is registered before it reports that it is ready.
    if cluster.nodes().len() == 1 {
        return Ok(());
    }
    let running = running_ids(cluster);
    wait_for(cluster, "all brokers", |metadata| {
        metadata.brokers.keys().eq(&running)
    })
    .await
}

/// Kills a node, and waits until other nodes lead its partitions, if enough remain to elect leaders.
pub(super) async fn kill_node(cluster: &mut LocalCluster, id: i32) -> Result<(), Failure> {
    cluster.kill(id)?;
    wait_until_settled(cluster).await
}

/// Restarts a killed node, and waits until its replicas are in sync, if enough nodes run to elect leaders.
pub(super) async fn restart_node(cluster: &mut LocalCluster, id: i32) -> Result<(), Failure> {
    cluster.restart(id).await?;
    wait_until_settled(cluster).await
}

pub(super) async fn create_topic(cluster: &LocalCluster, topic: &NewTopic) -> Result<(), Failure> {
    connect(cluster).await?.create_topic(topic, false).await?;
    wait_for(cluster, &format!("topic {}", topic.name), |metadata| {
        metadata.topics.contains_key(&topic.name)
    })
    .await
}

/// Returns the ID of a partition's leader, or `None` if it has none.
pub(super) async fn leader(
    cluster: &LocalCluster,
    topic: &str,
    partition: i32,
) -> Result<Option<i32>, Failure> {
    let state = describe_partition(&connect(cluster).await?, topic, partition).await?;
    Ok((state.leader >= 0).then_some(state.leader))
}

/// Makes `target`, or else the next in-sync replica, the leader of a partition. Returns the new leader's ID.
///
/// Kafka's protocol can only elect the preferred replica, so the replicas are reordered first.
pub(super) async fn move_leader(
    cluster: &LocalCluster,
    topic: &str,
    partition: i32,
    target: Option<i32>,
) -> Result<i32, Failure> {
    let admin = connect(cluster).await?;
    let state = describe_partition(&admin, topic, partition).await?;
    let target = choose_leader(&state, target).map_err(|reason| {
        Failure::msg(format!(
            "cannot move the leader of {topic}-{partition}: {reason}"
        ))
    })?;

    let mut replicas = state.replicas;
    // The preferred replica is the first one in the list.
    let position = replicas.iter().position(|id| *id == target).unwrap_or(0);
    replicas.rotate_left(position);
    let reassignment = (topic.to_owned(), partition, Some(replicas));
    PartitionFailure::check(admin.reassign(&[reassignment]).await?)?;

    let partitions = [(topic.to_owned(), partition)];
    PartitionFailure::check(admin.elect_leaders(Some(&partitions), false).await?)?;

    let has_moved = |metadata: &ClusterMetadata| {
        metadata
            .partition(topic, partition)
            .is_some_and(|state| state.leader == target)
    };
    let goal = format!("node {target} as the leader of {topic}-{partition}");
    wait_for(cluster, &goal, has_moved).await?;
    Ok(target)
}

/// The reason why the leadership of a partition cannot move.
#[derive(Debug, thiserror::Error)]
enum NoNewLeader {
    #[error("node {id} is not among its in-sync replicas {isr:?}")]
    NotInSync { id: i32, isr: Vec<i32> },
    #[error(
        "it has no other in-sync replica; use three nodes and a replication factor of at least 2"
    )]
    NoOtherReplica,
}

/// Returns `target` if it is in sync. Without a target, returns the first in-sync replica that is not the leader.
fn choose_leader(state: &PartitionMetadata, target: Option<i32>) -> Result<i32, NoNewLeader> {
    if let Some(id) = target {
        if !state.isr.contains(&id) {
            return Err(NoNewLeader::NotInSync {
                id,
                isr: state.isr.clone(),
            });
        }
        return Ok(id);
    }

    let is_candidate = |id: &i32| *id != state.leader && state.isr.contains(id);
    let candidate = state.replicas.iter().copied().find(is_candidate);
    candidate.ok_or(NoNewLeader::NoOtherReplica)
}

async fn describe_partition(
    admin: &Admin,
    topic: &str,
    partition: i32,
) -> Result<PartitionMetadata, Failure> {
    let partitions = admin.describe_topic(topic).await?.partitions;
    let state = partitions
        .into_iter()
        .find(|state| state.partition == partition);
    state.ok_or_else(|| Failure::msg(format!("topic {topic} has no partition {partition}")))
}

async fn connect(cluster: &LocalCluster) -> Result<Admin, Failure> {
    if !cluster.has_majority() {
        let running = cluster.running_nodes().count();
        let all = cluster.nodes().len();
        return Err(Failure::msg(format!(
            "the cluster has no controller, because {running} of {all} nodes are running; restart a node first"
        )));
    }

    let client = Client::connect(&cluster.bootstrap(), ClientOptions::default()).await?;
    Ok(Admin::new(client))
}

fn running_ids(cluster: &LocalCluster) -> Vec<i32> {
    cluster.running_nodes().map(|node| node.id).collect()
}

async fn wait_until_settled(cluster: &LocalCluster) -> Result<(), Failure> {
    if !cluster.has_majority() {
        return Ok(());
    }

    let running = running_ids(cluster);
    let has_settled = |metadata: &ClusterMetadata| {
        let mut partitions = metadata.topics.values().flat_map(|topic| &topic.partitions);
        metadata.brokers.keys().eq(&running)
            && partitions.all(|partition| is_settled(partition, &running))
    };
    wait_for(cluster, "the new leaders and in-sync replicas", has_settled).await
}

/// Returns whether a partition's leader and ISR are final for the `running` nodes. A partition may stay without a
/// leader while one of its replicas is down.
fn is_settled(partition: &PartitionMetadata, running: &[i32]) -> bool {
    if partition.leader < 0 {
        return !partition.replicas.iter().all(|id| running.contains(id));
    }
    partition
        .replicas
        .iter()
        .all(|id| running.contains(id) == partition.isr.contains(id))
}

/// Waits until `condition` holds for the metadata of each running node. `goal` describes it for the error message.
async fn wait_for(
    cluster: &LocalCluster,
    goal: &str,
    condition: impl Fn(&ClusterMetadata) -> bool,
) -> Result<(), Failure> {
    for node in cluster.running_nodes() {
        wait_for_node(node.id, node.address(), goal, &condition).await?;
    }
    Ok(())
}

/// Polls the metadata of node `id` until `condition` holds. After a timeout, fails with the last poll's error, if any.
async fn wait_for_node(
    id: i32,
    address: SocketAddr,
    goal: &str,
    condition: impl Fn(&ClusterMetadata) -> bool,
) -> Result<(), Failure> {
    let mut last_error = String::new();
    let mut interval = POLL_STEP;
    let poll = async {
        loop {
            match metadata_of(address).await {
                Ok(metadata) if condition(&metadata) => return,
                Ok(_) => last_error.clear(),
                Err(error) => last_error = format!(": {error}"),
            }

            tokio::time::sleep(interval).await;
            interval = POLL_INTERVAL_MAX.min(interval + POLL_STEP);
        }
    };

    if tokio::time::timeout(CHANGE_TIMEOUT, poll).await.is_err() {
        let seconds = CHANGE_TIMEOUT.as_secs();
        return Err(Failure::msg(format!(
            "node {id} did not report {goal} within {seconds} s{last_error}"
        )));
    }
    Ok(())
}

/// Returns one node's view of the cluster. It takes a new client, because an older one may ask any broker.
async fn metadata_of(
    address: SocketAddr,
) -> Result<std::sync::Arc<ClusterMetadata>, client::Error> {
    Client::connect(&address.to_string(), ClientOptions::default())
        .await?
        .refresh_all()
        .await
}
