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
        let mut members = Vec::new();
        for (broker, _) in admin.describe_cluster().await?.brokers {
            let configs = admin
                .describe_configs(&ConfigResource::Broker(Some(broker.id)))
                .await;
            let served = admin.api_versions(broker.id).await;
            let is_before_4_4 =
                served.is_ok_and(|apis| apis.iter().all(|api| api.key != KAFKA_4_4_API.code()));
            members.push(NodeInfo {
                is_before_4_4,
                ..build_node_info(&quorum, broker.id, broker.address(), configs)
            });
        }
        for (id, endpoints) in &quorum.controllers {
            if let Some(at) = endpoints
                .first()
                .filter(|_| members.iter().all(|member| member.id != *id))
            {
                let configs = admin.describe_controller_configs(*id, at).await;
                members.push(build_node_info(
                    &quorum,
                    *id,
                    format!("{}:{}", at.host, at.port),
                    configs,
                ));
            }
        }
        let mut topics = Vec::new();
        for topic in admin.list_topics().await? {
            let configs = admin
                .describe_configs(&ConfigResource::Topic(topic.name.clone()))
                .await?;
            let min_insync_replicas = configs
                .iter()
                .find(|entry| entry.name == "min.insync.replicas");
            let min_insync_replicas = min_insync_replicas
                .and_then(|entry| entry.value.as_deref()?.parse().ok())
                .unwrap_or(1);
            let replicas = topic
                .partitions
                .iter()
                .map(|partition| partition.replicas.len())
                .min()
                .unwrap_or(0);
            topics.push(TopicReplication {
                name: topic.name,
                replicas,
                min_insync_replicas,
            });
        }
        let (problems, reassignment_count) = (
            admin_tools::check_health(admin).await?.problems,
            admin.reassignments().await?.len(),
        );
        let mut mirrors = match admin.describe_mirrors(None).await {
            Err(error) if error.is_unsupported() => Vec::new(),
            mirrors => mirrors?,
        };
        mirrors.retain(|mirror| {
            !MirrorState::from_name(&mirror.state).is_some_and(MirrorState::is_finished)
        });
        let unfinished_mirrors = mirrors
            .into_iter()
            .map(|mirror| mirror.name.into_owned())
            .collect();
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

fn build_node_info(
    quorum: &QuorumDescription,
    id: i32,
    address: String,
    configs: Result<Vec<ConfigEntry>, Error>,
) -> NodeInfo {
    let configs = configs
        .inspect_err(|error| tracing::debug!(%error, node = id, "node did not respond"))
        .ok();
    let implementation = configs.as_ref().map(|configs| {
        let is_ours = configs
            .iter()
            .any(|entry| entry.name == THALWEG_ONLY_CONFIG);
        if is_ours {
            NodeImplementation::Thalweg
        } else {
            NodeImplementation::Kafka
        }
    });
    let set = configs.into_iter().flatten().filter_map(|entry| {
        let in_file = entry
            .synonyms
            .iter()
            .find(|synonym| synonym.source.0 == STATIC_BROKER_CONFIG)?;
        Some((in_file.name.clone(), in_file.value.clone()?))
    });
    NodeInfo {
        id,
        address,
        implementation,
        is_voter: quorum.voters.iter().any(|voter| voter.node_id == id),
        is_active_controller: quorum.leader_id == id,
        is_before_4_4: false,
        set: set.collect(),
    }
}
