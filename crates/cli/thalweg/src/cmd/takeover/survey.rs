//! Inventory for a migration: which implementation each node runs, and the topic settings that matter when a node
//! restarts.

use client::{Admin, ConfigEntry, ConfigResource, Error, Fault, QuorumDescription};
use protocol::ApiKey;
use std::collections::BTreeMap;
use std::fmt;

/// A config that only Thalweg has.
const OURS: &str = "log.durability";
/// An API that was added in Apache Kafka 4.4.
const NEWEST: ApiKey = ApiKey::StreamsGroupTopologyDescriptionUpdate;
/// Config source `STATIC_BROKER_CONFIG`: set in the node's config file.
const OF_THE_FILE: i8 = 4;

/// The implementation that a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeImplementation {
    Kafka,
    Thalweg,
}

impl NodeImplementation {
    pub(super) fn other(self) -> NodeImplementation {
        match self {
            NodeImplementation::Kafka => NodeImplementation::Thalweg,
            NodeImplementation::Thalweg => NodeImplementation::Kafka,
        }
    }
}

impl fmt::Display for NodeImplementation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            NodeImplementation::Kafka => "Apache Kafka",
            NodeImplementation::Thalweg => "Thalweg",
        })
    }
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) id: i32,
    /// The node's address, for display.
    pub(super) address: String,
    /// The implementation that the node runs, or `None` if it does not respond.
    pub(super) program: Option<NodeImplementation>,
    /// Whether the node is a voter in the metadata quorum.
    pub(super) votes: bool,
    /// Whether the node is the active controller.
    pub(super) leads: bool,
    /// Whether the node runs a release before 4.4.
    pub(super) is_older: bool,
    /// The configs in the node's file, excluding secrets.
    pub(super) set: BTreeMap<String, String>,
}

/// The settings of a topic that determine its availability during a node restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Topic {
    pub(super) name: String,
    /// The lowest replica count of any partition.
    pub(super) replicas: usize,
    /// The topic's `min.insync.replicas`.
    pub(super) in_sync_min: usize,
}

/// A snapshot of the cluster's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClusterInventory {
    pub(super) members: Vec<Member>,
    pub(super) topics: Vec<Topic>,
    pub(super) faults: Vec<Fault>,
    /// Number of partitions being reassigned.
    pub(super) moves: usize,
}

impl ClusterInventory {
    /// Queries every node.
    pub(super) async fn take(admin: &Admin) -> Result<ClusterInventory, Error> {
        let quorum = admin.describe_quorum().await?;
        let mut members = Vec::new();
        for (broker, _) in admin.describe_cluster().await?.brokers {
            let configs = admin.describe_configs(&ConfigResource::Broker(Some(broker.id))).await;
            let served = admin.api_versions(broker.id).await;
            let is_older = served.is_ok_and(|apis| apis.iter().all(|api| api.key != NEWEST.code()));
            members.push(Member { is_older, ..member(&quorum, broker.id, broker.address(), configs) });
        }
        for (id, endpoints) in &quorum.controllers {
            if let Some(at) = endpoints.first().filter(|_| members.iter().all(|member| member.id != *id)) {
                let configs = admin.describe_controller_configs(*id, at).await;
                members.push(member(&quorum, *id, format!("{}:{}", at.host, at.port), configs));
            }
        }
        let mut topics = Vec::new();
        for topic in admin.list_topics().await? {
            let configs = admin.describe_configs(&ConfigResource::Topic(topic.name.clone())).await?;
            let in_sync_min = configs.iter().find(|entry| entry.name == "min.insync.replicas");
            let in_sync_min = in_sync_min.and_then(|entry| entry.value.as_deref()?.parse().ok()).unwrap_or(1);
            let replicas = topic.partitions.iter().map(|partition| partition.replicas.len()).min().unwrap_or(0);
            topics.push(Topic { name: topic.name, replicas, in_sync_min });
        }
        let (faults, moves) = (admin.health().await?.faults, admin.reassignments().await?.len());
        Ok(ClusterInventory { members, topics, faults, moves })
    }

    /// Returns the node to replace next. The active controller comes last, so that only one election is needed.
    pub(super) fn next(&self, wanted: NodeImplementation) -> Option<&Member> {
        let left = self.members.iter().filter(|member| member.program != Some(wanted));
        left.min_by_key(|member| (member.leads, member.votes, member.id))
    }

    /// Returns whether `node` runs `program`.
    pub(super) fn has(&self, node: i32, program: NodeImplementation) -> bool {
        self.members.iter().any(|member| member.id == node && member.program == Some(program))
    }
}

fn member(quorum: &QuorumDescription, id: i32, address: String, configs: Result<Vec<ConfigEntry>, Error>) -> Member {
    let configs = configs.inspect_err(|error| tracing::debug!(%error, node = id, "node did not respond")).ok();
    let program = configs.as_ref().map(|configs| {
        let is_ours = configs.iter().any(|entry| entry.name == OURS);
        if is_ours { NodeImplementation::Thalweg } else { NodeImplementation::Kafka }
    });
    let set = configs.into_iter().flatten().filter_map(|entry| {
        let in_file = entry.synonyms.iter().find(|synonym| synonym.source.0 == OF_THE_FILE)?;
        Some((in_file.name.clone(), in_file.value.clone()?))
    });
    Member {
        id,
        address,
        program,
        votes: quorum.voters.iter().any(|voter| voter.node_id == id),
        leads: quorum.leader_id == id,
        is_older: false,
        set: set.collect(),
    }
}
