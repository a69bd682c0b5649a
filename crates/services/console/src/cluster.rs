//! Cluster page: brokers and their disks, controllers, health problems with their causes, and leader elections.

use crate::caller::Caller;
use crate::query::JsonBody;
use crate::response::{self, HandlerResult, HttpError, ok_json_response};
use client::{
    Admin, BrokerNode, Error, LogDirDescription, PartitionMetadata, QuorumDescription,
    QuorumReplica,
};
use serde_json::{Value, json};

/// Maximum number of health findings to list. The most serious come first.
pub(crate) const MAX_LISTED_FINDINGS: usize = 200;

pub(crate) async fn get_cluster(Caller { ctx, .. }: Caller) -> HandlerResult {
    let admin = &ctx.admin;
    let described = admin.describe_cluster().await?;
    let topics = admin.list_topics().await?;
    let partitions = || topics.iter().flat_map(|topic| &topic.partitions);
    let mut brokers = Vec::new();
    for (node, is_fenced) in &described.brokers {
        let mut broker = broker_json(admin, node, *is_fenced, described.controller_id).await;
        broker["replicas"] = json!(
            partitions()
                .filter(|one| one.replicas.contains(&node.id))
                .count()
        );
        broker["leaders"] = json!(partitions().filter(|one| one.leader == node.id).count());
        brokers.push(broker);
    }
    let features = admin.features().await.map(|features| {
        let level = |one: &client::FeatureLevel| json!({"name": one.name, "level": one.finalized});
        Value::from(
            features
                .iter()
                .filter(|one| one.finalized.is_some())
                .map(level)
                .collect::<Vec<_>>(),
        )
    });
    let problems = admin_tools::check_health_with_mirrors(admin)
        .await
        .map(|health| health_problems(&health));
    Ok(ok_json_response(&json!({
        "id": described.cluster_id,
        "brokers": brokers,
        "partitions": partitions().count(),
        "electable": partitions().filter(|one| can_elect_preferred_leader(one)).count(),
        "quorum": value_or_error_json(admin.describe_quorum().await.map(|found| quorum_json(&found))),
        "problems": value_or_error_json(problems),
        "features": value_or_error_json(features),
    })))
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
        let electable = topic
            .partitions
            .iter()
            .filter(|one| can_elect_preferred_leader(one));
        partitions.extend(electable.map(|one| (topic.name.clone(), one.partition)));
    }
    let failures = ctx.admin.elect_leaders(Some(&partitions), false).await?;
    client::PartitionFailure::check(failures).map_err(HttpError::from)?;
    Ok(ok_json_response(&json!({"elected": partitions.len()})))
}

/// Returns the JSON for one section of a response. If the section could not be loaded, for example because the user is
/// not authorized to see it, returns the error message instead.
pub(crate) fn value_or_error_json(part: Result<Value, Error>) -> Value {
    part.unwrap_or_else(|error| json!({"error_message": error.to_string()}))
}

async fn broker_json(admin: &Admin, node: &BrokerNode, is_fenced: bool, controller: i32) -> Value {
    let dirs = match is_fenced {
        true => json!({"error_message": "the broker is fenced and does not serve requests"}),
        false => {
            let dirs = admin.describe_log_dirs(node.id).await;
            value_or_error_json(dirs.map(|dirs| dirs.iter().map(log_dir).collect()))
        }
    };
    // Apache Kafka reports no version. If the request fails, `log_dirs` already shows that the broker is unreachable.
    let status = if is_fenced {
        None
    } else {
        admin.broker_status(node.id, 0).await.ok()
    };
    json!({
        "version": status.and_then(|status| status.version),
        "id": node.id, "address": node.address(), "rack": node.rack, "is_online": !is_fenced,
        "is_controller": node.id == controller, "log_dirs": dirs,
    })
}

fn log_dir(dir: &LogDirDescription) -> Value {
    let known = |bytes: i64| (bytes >= 0).then_some(bytes);
    json!({
        "path": dir.path, "error": dir.error, "replicas": dir.replicas.len(),
        "bytes": dir.replicas.iter().map(|replica| replica.size_bytes).sum::<i64>(),
        "disk": known(dir.total_bytes), "free": known(dir.usable_bytes),
    })
}

fn quorum_json(found: &QuorumDescription) -> Value {
    // The response does not include the leader's current time, so use the latest last-caught-up timestamp of any voter.
    // That is the leader's own timestamp, because the leader always reports itself as caught up at the time of its
    // response.
    let newest = found
        .voters
        .iter()
        .map(|voter| voter.last_caught_up_ms)
        .max()
        .unwrap_or(-1);
    let replica = |replica: &QuorumReplica| {
        let known = replica.last_caught_up_ms > 0 && newest > 0;
        json!({
            "node": replica.node_id, "end": response::json_integer(replica.log_end_offset),
            "behind_ms": known.then(|| (newest - replica.last_caught_up_ms).max(0)),
        })
    };
    json!({
        "leader": (found.leader_id >= 0).then_some(found.leader_id), "epoch": found.leader_epoch,
        "committed": response::json_integer(found.high_watermark),
        "voters": found.voters.iter().map(replica).collect::<Vec<_>>(),
        "observers": found.observers.iter().map(replica).collect::<Vec<_>>(),
    })
}

fn health_problems(health: &admin_tools::ClusterHealth) -> Value {
    let findings = admin_tools::HealthFinding::group(&health.problems);
    let finding = |one: &admin_tools::HealthFinding| {
        let (severity, reason) = (one.severity.label(), one.text());
        json!({"severity": severity, "subject": one.subject, "reason": reason, "fix": one.fix})
    };
    json!({
        "count": findings.len(), "listed": findings.iter().take(MAX_LISTED_FINDINGS).map(finding).collect::<Vec<_>>(),
        "brokers": health.brokers, "topics": health.topics, "partitions": health.partitions,
    })
}
