//! `thalweg cluster describe`: nodes with their roles, racks and lag, under-replicated partitions, and features.
//!
//! Sections that the cluster does not support, or that the user is not authorized to see, are omitted.

use super::inspect;
use crate::cmd::cluster::feature_levels::{
    FEATURE_HEADINGS, FeatureJson, feature_json, feature_row,
};
use crate::json::print_json;
use admin_tools::{BrokerReport, ClusterHealth, HealthProblem};
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure};
use client::{Admin, ClusterDescription, FeatureLevel, QuorumDescription, QuorumReplica};
use serde::Serialize;
use std::collections::BTreeSet;
use types::ErrorCode;

/// The maximum number of offline and under-replicated partitions that are listed. The most serious come first.
const MAX_LISTED_PARTITIONS: usize = 50;

pub(super) async fn run(admin: &Admin, format: OutputFormat) -> Result<(), Failure> {
    let health = ok_if_available(admin_tools::check_health(admin).await)?;
    let cluster = admin.describe_cluster().await?;
    let features = admin.features().await?;
    let described = ClusterOverview {
        reports: admin_tools::query_brokers(admin, &cluster, 0).await,
        cluster,
        features,
        quorum: health.as_ref().and_then(|health| health.quorum.clone()),
        health,
    };
    match format {
        OutputFormat::Json => print_json(&described.to_json()),
        OutputFormat::Text => described.print(),
    }
}

/// Converts an error to `Ok(None)` if it means that the cluster does not support the request or that the user is not
/// authorized. Other results are passed through.
fn ok_if_available<T>(result: Result<T, client::Error>) -> Result<Option<T>, client::Error> {
    match result {
        Err(error) if error.is_unsupported() => Ok(None),
        Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => Ok(None),
        result => result.map(Some),
    }
}

struct ClusterOverview {
    cluster: ClusterDescription,
    reports: Vec<BrokerReport>,
    features: Vec<FeatureLevel>,
    quorum: Option<QuorumDescription>,
    health: Option<ClusterHealth>,
}

#[derive(Serialize)]
struct ClusterJson<'a> {
    cluster_id: &'a str,
    controller: i32,
    brokers: Vec<BrokerJson<'a>>,
    quorum: Option<QuorumJson>,
    features: Vec<FeatureJson<'a>>,
    nodes: Vec<NodeOverview>,
    under_replicated: Option<UnderReplicatedJson<'a>>,
}

#[derive(Serialize)]
struct BrokerJson<'a> {
    id: i32,
    host: &'a str,
    port: i32,
    rack: Option<&'a str>,
    fenced: bool,
}

#[derive(Serialize)]
struct QuorumJson {
    leader: i32,
    leader_epoch: i32,
    high_watermark: i64,
    voters: Vec<QuorumReplicaJson>,
    observers: Vec<QuorumReplicaJson>,
}

#[derive(Serialize)]
struct QuorumReplicaJson {
    node: i32,
    log_end_offset: i64,
}

#[derive(Serialize)]
struct UnderReplicatedJson<'a> {
    count: usize,
    total: usize,
    partitions: Vec<PartitionProblemJson<'a>>,
}

#[derive(Serialize)]
struct PartitionProblemJson<'a> {
    partition: &'a str,
    reason: &'a str,
    fix: &'a str,
}

/// A broker, a member of the metadata quorum, or both.
#[derive(Serialize)]
struct NodeOverview {
    id: i32,
    /// The node's roles. `controller` means a voter. An `observer` replicates the metadata log but is neither a voter
    /// nor a broker.
    roles: Vec<&'static str>,
    /// The client address, or the controller endpoint if the node is not a broker.
    address: Option<String>,
    rack: Option<String>,
    /// Metadata log lag in offsets, if the active controller knows it.
    metadata_lag: Option<i64>,
    #[serde(rename = "fenced")]
    is_fenced: bool,
    #[serde(rename = "active_controller")]
    is_active_controller: bool,
    /// Whether the broker is unfenced and has responded. `None` if the node is not a broker.
    #[serde(rename = "online")]
    is_online: Option<bool>,
}

impl ClusterOverview {
    /// Returns all nodes, sorted by ID.
    fn nodes(&self) -> Vec<NodeOverview> {
        let brokers = self.cluster.brokers.iter().map(|(node, _)| node.id);
        let ids: BTreeSet<i32> = brokers
            .chain(self.quorum_members().map(|replica| replica.node_id))
            .collect();
        ids.into_iter().map(|id| self.node(id)).collect()
    }

    /// Returns the quorum's voters followed by its observers.
    fn quorum_members(&self) -> impl Iterator<Item = &QuorumReplica> {
        self.quorum
            .iter()
            .flat_map(|quorum| quorum.voters.iter().chain(&quorum.observers))
    }

    /// Combines what the broker list and the quorum say about node `id`. A node that is neither broker nor voter is an
    /// observer.
    fn node(&self, id: i32) -> NodeOverview {
        let quorum = self.quorum.as_ref();
        let broker = self.cluster.brokers.iter().find(|(node, _)| node.id == id);
        let is_voter =
            quorum.is_some_and(|quorum| quorum.voters.iter().any(|voter| voter.node_id == id));

        let mut roles = Vec::new();
        if broker.is_some() {
            roles.push("broker");
        }
        if is_voter {
            roles.push("controller");
        }
        if roles.is_empty() {
            roles.push("observer");
        }

        let address = match broker {
            Some((node, _)) => Some(node.address()),
            None => self.controller_address(id),
        };

        NodeOverview {
            id,
            roles,
            address,
            rack: broker.and_then(|(node, _)| node.rack.clone()),
            metadata_lag: self.metadata_lag(id),
            is_fenced: broker.is_some_and(|(_, is_fenced)| *is_fenced),
            is_active_controller: quorum.is_some_and(|quorum| quorum.leader_id == id),
            is_online: self
                .reports
                .iter()
                .find(|report| report.node.id == id)
                .map(BrokerReport::is_online),
        }
    }

    fn controller_address(&self, id: i32) -> Option<String> {
        let endpoint = self.quorum.as_ref()?.controllers.get(&id)?.first()?;
        Some(format!("{}:{}", endpoint.host, endpoint.port))
    }

    /// Returns a node's metadata log lag in offsets, if the active controller knows its log end offset.
    fn metadata_lag(&self, id: i32) -> Option<i64> {
        let quorum = self.quorum.as_ref()?;
        let replica = self
            .quorum_members()
            .find(|replica| replica.node_id == id && replica.log_end_offset >= 0)?;

        inspect::quorum_replica_lag(quorum, replica)
    }

    fn to_json(&self) -> ClusterJson<'_> {
        let brokers = self
            .cluster
            .brokers
            .iter()
            .map(|(node, is_fenced)| BrokerJson {
                id: node.id,
                host: &node.host,
                port: node.port,
                rack: node.rack.as_deref(),
                fenced: *is_fenced,
            });

        ClusterJson {
            cluster_id: &self.cluster.cluster_id,
            controller: self.cluster.controller_id,
            brokers: brokers.collect(),
            quorum: self.quorum.as_ref().map(quorum_json),
            features: self.features.iter().map(feature_json).collect(),
            nodes: self.nodes(),
            under_replicated: self.health.as_ref().map(under_replicated_json),
        }
    }

    fn print(&self) -> Result<(), Failure> {
        output::print_line(format_args!(
            "cluster {}, {}",
            self.cluster.cluster_id,
            output::format_count(self.cluster.brokers.len(), "broker")
        ))?;

        let rows: Vec<_> = self
            .nodes()
            .iter()
            .map(NodeOverview::to_table_row)
            .collect();
        output::print_table(
            &["NODE", "ROLES", "ADDRESS", "RACK", "METADATA LAG", "STATE"],
            &rows,
        )?;

        output::print_line("")?;
        if let Some(quorum) = &self.quorum {
            print_quorum(quorum)?;
        }
        self.print_health()?;

        if self.features.is_empty() {
            return Ok(());
        }
        output::print_line("")?;
        output::print_table(
            &FEATURE_HEADINGS,
            &self.features.iter().map(feature_row).collect::<Vec<_>>(),
        )
    }

    fn print_health(&self) -> Result<(), Failure> {
        let Some(health) = &self.health else {
            return output::print_line(
                "controllers, lag and under-replicated partitions are not shown: the Describe permission on the \
                 cluster is required",
            );
        };

        let leaderless = HealthProblem::no_active_controller();
        if health.problems.contains(&leaderless) {
            output::print_line(format_args!("{} {}", leaderless.subject, leaderless.reason))?;
        }

        print_under_replicated(health)
    }
}

impl NodeOverview {
    fn to_table_row(&self) -> Vec<String> {
        let mut states = Vec::new();
        if self.is_active_controller {
            states.push("active controller");
        }
        if self.is_fenced {
            states.push("fenced");
        } else if self.is_online == Some(false) {
            states.push("not responding");
        }

        vec![
            self.id.to_string(),
            self.roles.join(","),
            self.address.clone().unwrap_or_default(),
            self.rack.clone().unwrap_or_default(),
            self.metadata_lag
                .map_or_else(|| "-".to_owned(), |lag| lag.to_string()),
            states.join(", "),
        ]
    }
}

fn quorum_json(quorum: &QuorumDescription) -> QuorumJson {
    let replica = |replica: &QuorumReplica| QuorumReplicaJson {
        node: replica.node_id,
        log_end_offset: replica.log_end_offset,
    };

    QuorumJson {
        leader: quorum.leader_id,
        leader_epoch: quorum.leader_epoch,
        high_watermark: quorum.high_watermark,
        voters: quorum.voters.iter().map(replica).collect(),
        observers: quorum.observers.iter().map(replica).collect(),
    }
}

fn print_quorum(quorum: &QuorumDescription) -> Result<(), Failure> {
    let observers = if quorum.observers.is_empty() {
        "none".to_owned()
    } else {
        format_node_ids(&quorum.observers)
    };

    output::print_line(format_args!(
        "metadata quorum: leader {} in epoch {}, high watermark {}, voters {}, observers {}",
        quorum.leader_id,
        quorum.leader_epoch,
        quorum.high_watermark,
        format_node_ids(&quorum.voters),
        observers
    ))
}

fn format_node_ids(replicas: &[QuorumReplica]) -> String {
    let ids: Vec<String> = replicas
        .iter()
        .map(|replica| replica.node_id.to_string())
        .collect();
    ids.join(",")
}

/// Returns the cluster's health problems that concern a partition, including partitions without a leader.
fn partition_problems(health: &ClusterHealth) -> Vec<&HealthProblem> {
    health
        .problems
        .iter()
        .filter(|problem| problem.topic.is_some())
        .collect()
}

fn under_replicated_json(health: &ClusterHealth) -> UnderReplicatedJson<'_> {
    let faults = partition_problems(health);
    let listed = faults
        .iter()
        .take(MAX_LISTED_PARTITIONS)
        .map(|problem| PartitionProblemJson {
            partition: &problem.subject,
            reason: &problem.reason,
            fix: &problem.fix,
        });

    UnderReplicatedJson {
        count: faults.len(),
        total: health.partitions,
        partitions: listed.collect(),
    }
}

/// Prints under-replicated partitions. Brokers omit topics that the user may not describe, so the summary states how
/// many partitions were visible.
fn print_under_replicated(health: &ClusterHealth) -> Result<(), Failure> {
    let faults = partition_problems(health);
    output::print_line(format_args!(
        "under-replicated: {} of {} visible partitions",
        faults.len(),
        health.partitions
    ))?;
    if faults.is_empty() {
        return Ok(());
    }

    let rows: Vec<_> = faults
        .iter()
        .take(MAX_LISTED_PARTITIONS)
        .map(|problem| vec![problem.subject.clone(), problem.reason.clone()])
        .collect();
    output::print_table(&["PARTITION", "REASON"], &rows)?;

    match faults.len() - rows.len() {
        0 => Ok(()),
        more => output::print_line(format_args!(
            "and {more} more; run `thalweg cluster health --output json` for the full list"
        )),
    }
}
