//! Inventory for a migration: which implementation each node runs, and the topic settings that matter when a node
//! restarts.

use admin_tools::HealthProblem;
use client::{Admin, ConfigEntry, ConfigResource, Error, QuorumDescription};
use protocol::ApiKey;
use protocol::mirror::MirrorState;
use std::collections::BTreeMap;
use std::fmt;

/// A config that only Thalweg has. A node that reports this config is identified as running Thalweg.
const THALWEG_ONLY_CONFIG: &str = "log.durability";
/// An API that was added in Apache Kafka 4.4. A node that does not advertise this API is identified as an older
/// release.
const KAFKA_4_4_API: ApiKey = ApiKey::StreamsGroupTopologyDescriptionUpdate;
/// Config source `STATIC_BROKER_CONFIG`: set in the node's config file.
const STATIC_BROKER_CONFIG: i8 = 4;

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
pub(super) struct NodeInfo {
    pub(super) id: i32,
    /// The node's address, for display.
    pub(super) address: String,
    /// The implementation that the node runs, or `None` if it does not respond.
    pub(super) implementation: Option<NodeImplementation>,
    /// Whether the node is a broker, and not a dedicated controller.
    pub(super) is_broker: bool,
    /// Whether the node is a voter in the metadata quorum.
    pub(super) is_voter: bool,
    /// Whether the node is the active controller.
    pub(super) is_active_controller: bool,
    /// Whether the node runs a release before 4.4.
    pub(super) is_before_4_4: bool,
    /// The configs that are set in the node's config file, excluding secrets.
    pub(super) set: BTreeMap<String, String>,
}

/// The settings of a topic that determine its availability during a node restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TopicReplication {
    pub(super) name: String,
    /// The lowest replica count of any partition.
    pub(super) replicas: usize,
    /// The topic's `min.insync.replicas`.
    pub(super) min_insync_replicas: usize,
}

/// A snapshot of the cluster's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClusterInventory {
    pub(super) members: Vec<NodeInfo>,
    pub(super) topics: Vec<TopicReplication>,
    pub(super) problems: Vec<HealthProblem>,
    /// Number of partitions being reassigned.
    pub(super) reassignment_count: usize,
    /// The mirrors that have not completed a cutover.
    pub(super) unfinished_mirrors: Vec<String>,
}

impl ClusterInventory {
    /// Queries every node.
    pub(super) async fn collect(admin: &Admin) -> Result<ClusterInventory, Error> {
        let quorum = admin.describe_quorum().await?;
        let members = collect_nodes(admin, &quorum).await?;
        let topics = collect_topics(admin).await?;
        let problems = admin_tools::check_health(admin).await?.problems;
        let reassignment_count = admin.reassignments().await?.len();
        let unfinished_mirrors = list_unfinished_mirrors(admin).await?;

        Ok(ClusterInventory {
            members,
            topics,
            problems,
            reassignment_count,
            unfinished_mirrors,
        })
    }

    /// Returns the next node to migrate to the `target` implementation. The active controller is migrated last, so that
    /// only one controller election is needed.
    pub(super) fn next_node_to_migrate(&self, target: NodeImplementation) -> Option<&NodeInfo> {
        let left = self
            .members
            .iter()
            .filter(|member| member.implementation != Some(target));
        left.min_by_key(|member| (member.is_active_controller, member.is_voter, member.id))
    }

    /// Returns whether `node` runs `implementation`.
    pub(super) fn node_runs(&self, node: i32, implementation: NodeImplementation) -> bool {
        self.members
            .iter()
            .any(|member| member.id == node && member.implementation == Some(implementation))
    }
}

/// Queries the brokers, and then the controllers that are not also brokers.
async fn collect_nodes(admin: &Admin, quorum: &QuorumDescription) -> Result<Vec<NodeInfo>, Error> {
    let mut members = Vec::new();

    for (broker, _) in admin.describe_cluster().await?.brokers {
        let configs = admin
            .describe_configs(&ConfigResource::Broker(Some(broker.id)))
            .await;
        let served = admin.api_versions(broker.id).await;
        let is_before_4_4 =
            served.is_ok_and(|apis| apis.iter().all(|api| api.key != KAFKA_4_4_API.code()));
        members.push(NodeInfo {
            is_broker: true,
            is_before_4_4,
            ..build_node_info(quorum, broker.id, broker.address(), configs)
        });
    }

    for (&id, endpoints) in &quorum.controllers {
        let is_broker = members.iter().any(|member| member.id == id);
        if !is_broker && let Some(endpoint) = endpoints.first() {
            let configs = admin.describe_controller_configs(id, endpoint).await;
            let address = format!("{}:{}", endpoint.host, endpoint.port);
            members.push(build_node_info(quorum, id, address, configs));
        }
    }

    Ok(members)
}

async fn collect_topics(admin: &Admin) -> Result<Vec<TopicReplication>, Error> {
    let mut topics = Vec::new();

    for topic in admin.list_topics().await? {
        let configs = admin
            .describe_configs(&ConfigResource::Topic(topic.name.clone()))
            .await?;
        let entry = configs
            .iter()
            .find(|entry| entry.name == "min.insync.replicas");
        let min_insync_replicas = entry
            .and_then(|entry| entry.value.as_deref()?.parse().ok())
            .unwrap_or(1);

        let replicas = admin_tools::replication_factor(&topic);
        topics.push(TopicReplication {
            name: topic.name,
            replicas,
            min_insync_replicas,
        });
    }

    Ok(topics)
}

/// Returns the names of the mirrors that have not completed a cutover. A cluster that does not support them has none.
async fn list_unfinished_mirrors(admin: &Admin) -> Result<Vec<String>, Error> {
    let mirrors = match admin.describe_mirrors(None).await {
        Err(error) if error.is_unsupported() => Vec::new(),
        mirrors => mirrors?,
    };

    let mut names = Vec::new();
    for mirror in mirrors {
        let is_finished =
            MirrorState::from_name(&mirror.state).is_some_and(MirrorState::is_finished);
        if !is_finished {
            names.push(mirror.name.into_owned());
        }
    }
    Ok(names)
}

/// Describes a node. `configs` is the result of asking it for its configs, which fails if it is down.
fn build_node_info(
    quorum: &QuorumDescription,
    id: i32,
    address: String,
    configs: Result<Vec<ConfigEntry>, Error>,
) -> NodeInfo {
    let configs = configs
        .inspect_err(|error| tracing::debug!(%error, node = id, "node did not respond"))
        .ok();

    NodeInfo {
        id,
        address,
        implementation: configs.as_deref().map(detect_implementation),
        is_broker: false,
        is_voter: quorum.voters.iter().any(|voter| voter.node_id == id),
        is_active_controller: quorum.leader_id == id,
        is_before_4_4: false,
        set: static_configs(configs.as_deref().unwrap_or_default()),
    }
}

fn detect_implementation(configs: &[ConfigEntry]) -> NodeImplementation {
    if configs
        .iter()
        .any(|entry| entry.name == THALWEG_ONLY_CONFIG)
    {
        NodeImplementation::Thalweg
    } else {
        NodeImplementation::Kafka
    }
}

/// Returns the configs that are set in a node's config file. Secrets have no value, and are left out.
fn static_configs(configs: &[ConfigEntry]) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();

    for entry in configs {
        let in_file = entry
            .synonyms
            .iter()
            .find(|synonym| synonym.source.0 == STATIC_BROKER_CONFIG);
        if let Some(synonym) = in_file
            && let Some(value) = &synonym.value
        {
            values.insert(synonym.name.clone(), value.clone());
        }
    }

    values
}
