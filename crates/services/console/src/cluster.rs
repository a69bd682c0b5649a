//! Cluster page: brokers and their disks, controllers, health problems with their causes, and leader elections.

use crate::caller::Caller;
use crate::query::JsonBody;
use crate::response::{HandlerResult, HttpError, JsonInteger, Section, ok_json_response};
use admin_tools::{BROKER_TIMEOUT, BrokerReport, ClusterHealth, HealthFinding, NoResponse};
use client::{
    FeatureLevel, LogDirDescription, PartitionMetadata, QuorumDescription, QuorumReplica,
};
use serde::Serialize;

/// Maximum number of health findings to list. The most serious come first.
pub(crate) const MAX_LISTED_FINDINGS: usize = 200;

#[derive(Serialize)]
struct ClusterView {
    id: String,
    brokers: Vec<BrokerView>,
    partitions: usize,
    /// The number of partitions whose preferred leader can be elected.
    electable: usize,
    quorum: Section<QuorumView>,
    problems: Section<HealthView>,
    features: Section<Vec<FeatureView>>,
}

#[derive(Serialize)]
struct BrokerView {
    version: Option<String>,
    id: i32,
    address: String,
    rack: Option<String>,
    is_online: bool,
    is_controller: bool,
    log_dirs: Section<Vec<LogDirView>>,
    replicas: usize,
    leaders: usize,
}

#[derive(Serialize)]
struct LogDirView {
    path: String,
    error: Option<String>,
    replicas: usize,
    bytes: i64,
    /// The size of the disk in bytes, if the broker reports it.
    disk: Option<i64>,
    free: Option<i64>,
}

#[derive(Serialize)]
struct QuorumView {
    leader: Option<i32>,
    epoch: i32,
    committed: JsonInteger,
    voters: Vec<QuorumReplicaView>,
    observers: Vec<QuorumReplicaView>,
}

#[derive(Serialize)]
struct QuorumReplicaView {
    node: i32,
    end: JsonInteger,
    behind_ms: Option<i64>,
}

#[derive(Serialize)]
struct HealthView {
    /// The number of findings, including those that are not listed.
    count: usize,
    listed: Vec<FindingView>,
    brokers: usize,
    topics: usize,
    partitions: usize,
}

#[derive(Serialize)]
struct FindingView {
    severity: &'static str,
    subject: String,
    reason: String,
    fix: String,
}

#[derive(Serialize)]
struct FeatureView {
    name: String,
    level: i16,
}

#[derive(Serialize)]
struct LeadersElected {
    elected: usize,
}

pub(crate) async fn get_cluster(Caller { ctx, .. }: Caller) -> HandlerResult {
    let admin = &ctx.admin;
    // The requests are sequential, because one that waits for a controller holds up the others on its connection.
    let health = admin_tools::check_health_with_mirrors(admin).await;
    if let Err(error) = &health
        && error.is_retriable()
    {
        return Err(error.clone().into());
    }

    let described = admin.describe_cluster().await?;
    let topics = admin.list_topics().await?;
    let partitions: Vec<&PartitionMetadata> =
        topics.iter().flat_map(|topic| &topic.partitions).collect();

    let features = match tokio::time::timeout(BROKER_TIMEOUT, admin.features()).await {
        Ok(features) => features.map(finalized_features).into(),
        Err(_elapsed) => Section::failed(NoResponse::TimedOut.to_string()),
    };
    let reports = admin_tools::query_brokers(admin, &described, 0).await;
    let brokers = reports
        .into_iter()
        .map(|report| broker_view(report, described.controller_id, &partitions))
        .collect();

    let electable = partitions
        .iter()
        .filter(|partition| can_elect_preferred_leader(partition));
    Ok(ok_json_response(&ClusterView {
        id: described.cluster_id,
        brokers,
        partitions: partitions.len(),
        electable: electable.count(),
        quorum: quorum_section(&health),
        problems: health.map(health_view).into(),
        features,
    }))
}

fn can_elect_preferred_leader(partition: &PartitionMetadata) -> bool {
    partition.replicas.first().is_some_and(|preferred| {
        *preferred != partition.leader && partition.isr.contains(preferred)
    })
}

/// Moves the leadership of every partition to its preferred replica, if that replica is in sync.
pub(crate) async fn elect_preferred_leaders(
    Caller { ctx, .. }: Caller,
    _: JsonBody,
) -> HandlerResult {
    let mut partitions = Vec::new();
    for topic in ctx.admin.list_topics().await? {
        for partition in &topic.partitions {
            if can_elect_preferred_leader(partition) {
                partitions.push((topic.name.clone(), partition.partition));
            }
        }
    }

    let failures = ctx.admin.elect_leaders(Some(&partitions), false).await?;
    client::PartitionFailure::check(failures).map_err(HttpError::from)?;

    Ok(ok_json_response(&LeadersElected {
        elected: partitions.len(),
    }))
}

/// Presents a broker's responses, and counts its replicas among the cluster's `partitions`.
fn broker_view(
    report: BrokerReport,
    controller_id: i32,
    partitions: &[&PartitionMetadata],
) -> BrokerView {
    let node = &report.node;
    let hosted = partitions
        .iter()
        .filter(|partition| partition.replicas.contains(&node.id));
    let led = partitions
        .iter()
        .filter(|partition| partition.leader == node.id);

    BrokerView {
        version: report.version().map(str::to_owned),
        id: node.id,
        address: node.address(),
        rack: node.rack.clone(),
        is_online: report.is_online(),
        is_controller: node.id == controller_id,
        replicas: hosted.count(),
        leaders: led.count(),
        log_dirs: match report.log_dirs {
            Ok(dirs) => Section::Loaded(dirs.into_iter().map(log_dir_view).collect()),
            Err(reason) => Section::failed(reason.to_string()),
        },
    }
}

fn log_dir_view(dir: LogDirDescription) -> LogDirView {
    let if_reported = |bytes: i64| (bytes >= 0).then_some(bytes);

    LogDirView {
        path: dir.path,
        error: dir.error,
        replicas: dir.replicas.len(),
        bytes: dir.replicas.iter().map(|replica| replica.size_bytes).sum(),
        disk: if_reported(dir.total_bytes),
        free: if_reported(dir.usable_bytes),
    }
}

fn quorum_section(health: &Result<ClusterHealth, client::Error>) -> Section<QuorumView> {
    match health.as_ref().map(|health| &health.quorum) {
        Ok(Some(quorum)) => Section::Loaded(quorum_view(quorum)),
        Ok(None) => {
            Section::failed("there is no active controller, or the cluster is older than Kafka 3.3")
        }
        Err(error) => Section::failed(error.to_string()),
    }
}

fn quorum_view(quorum: &QuorumDescription) -> QuorumView {
    // The response does not include the leader's current time, so use the latest last-caught-up timestamp of any voter.
    // That is the leader's own timestamp, because the leader always reports itself as caught up at the time of its
    // response.
    let caught_up_times = quorum.voters.iter().map(|voter| voter.last_caught_up_ms);
    let leader_time_ms = caught_up_times.max().unwrap_or(-1);
    let to_view = |replica| quorum_replica_view(replica, leader_time_ms);

    QuorumView {
        leader: (quorum.leader_id >= 0).then_some(quorum.leader_id),
        epoch: quorum.leader_epoch,
        committed: JsonInteger(quorum.high_watermark),
        voters: quorum.voters.iter().map(to_view).collect(),
        observers: quorum.observers.iter().map(to_view).collect(),
    }
}

fn quorum_replica_view(replica: &QuorumReplica, leader_time_ms: i64) -> QuorumReplicaView {
    let are_times_known = replica.last_caught_up_ms > 0 && leader_time_ms > 0;

    QuorumReplicaView {
        node: replica.node_id,
        end: JsonInteger(replica.log_end_offset),
        behind_ms: are_times_known.then(|| (leader_time_ms - replica.last_caught_up_ms).max(0)),
    }
}

fn health_view(health: ClusterHealth) -> HealthView {
    let findings = HealthFinding::group(&health.problems);
    let listed = findings.iter().take(MAX_LISTED_FINDINGS).map(finding_view);

    HealthView {
        count: findings.len(),
        listed: listed.collect(),
        brokers: health.brokers,
        topics: health.topics,
        partitions: health.partitions,
    }
}

fn finding_view(finding: &HealthFinding) -> FindingView {
    FindingView {
        severity: finding.severity.label(),
        subject: finding.subject.clone(),
        reason: finding.text(),
        fix: finding.fix.clone(),
    }
}

fn finalized_features(features: Vec<FeatureLevel>) -> Vec<FeatureView> {
    let mut finalized = Vec::new();
    for feature in features {
        if let Some(level) = feature.finalized {
            finalized.push(FeatureView {
                name: feature.name,
                level,
            });
        }
    }
    finalized
}
