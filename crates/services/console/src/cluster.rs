//! Cluster page: brokers and their disks, controllers, health problems with their causes, and reassignments.

use crate::UserContext;
use crate::query::Query;
use crate::reply::{self, Failure, HandlerResult, ok};
use client::plan::{Move, balanced, drained};
use client::{Admin, BrokerNode, Error, LogDirDescription, QuorumDescription, QuorumReplica};
use serde_json::{Value, json};

/// Maximum number of health problems to list individually.
const FAULTS_MAX: usize = 200;

pub(crate) async fn show(desk: &UserContext) -> HandlerResult {
    let admin = &desk.admin;
    let described = admin.describe_cluster().await?;
    let mut brokers = Vec::new();
    for (node, is_fenced) in &described.brokers {
        brokers.push(broker(admin, node, *is_fenced, described.controller_id).await);
    }
    let moves = admin.reassignments().await.map(|moves| {
        let one = |one: client::Reassignment| {
            json!({"topic": one.topic, "partition": one.partition, "adding": one.adding, "removing": one.removing})
        };
        Value::from(moves.into_iter().map(one).collect::<Vec<_>>())
    });
    let features = admin.features().await.map(|features| {
        let level = |one: &client::FeatureLevel| json!({"name": one.name, "level": one.finalized});
        Value::from(features.iter().filter(|one| one.finalized.is_some()).map(level).collect::<Vec<_>>())
    });
    Ok(ok(&json!({
        "id": described.cluster_id,
        "brokers": brokers,
        "quorum": or_why_not(admin.describe_quorum().await.map(|found| quorum(&found))),
        "faults": or_why_not(admin.health().await.map(|health| faults(&health))),
        "moves": or_why_not(moves),
        "features": or_why_not(features),
    })))
}

/// Returns a reassignment plan that either drains the broker `drain` or balances replicas evenly.
pub(crate) async fn plan(desk: &UserContext, query: &Query) -> HandlerResult {
    let (spots, brokers) = desk.admin.places().await?;
    let moves = match query.read::<i32>("drain")? {
        Some(broker) => drained(&spots, &brokers, broker).map_err(|why| Failure::new(422, why))?,
        None => balanced(&spots, &brokers),
    };
    let one = |one: &Move| {
        let copies = one.to.iter().filter(|broker| !one.from.replicas.contains(broker)).count();
        json!({
            "topic": one.from.topic, "partition": one.from.partition, "from": one.from.replicas, "to": one.to,
            "copies": copies,
        })
    };
    Ok(ok(&json!({"moves": moves.iter().map(one).collect::<Vec<_>>()})))
}

/// Reassigns partitions to the replicas in `to`. A null `to` cancels a reassignment in progress.
pub(crate) async fn carry_out(desk: &UserContext, body: &Value) -> HandlerResult {
    let wrong = || Failure::wrong("`moves` must be a list of {\"topic\": .., \"partition\": .., \"to\": [..]}");
    let number = |value: &Value| value.as_i64().and_then(|number| i32::try_from(number).ok()).ok_or_else(wrong);
    let mut moves = Vec::new();
    for one in body["moves"].as_array().ok_or_else(wrong)? {
        let to = match &one["to"] {
            Value::Null => None,
            to => Some(to.as_array().ok_or_else(wrong)?.iter().map(number).collect::<Result<Vec<i32>, _>>()?),
        };
        moves.push((one["topic"].as_str().ok_or_else(wrong)?.to_owned(), number(&one["partition"])?, to));
    }
    let refused = desk.admin.reassign(&moves).await?;
    if let Some(first) = refused.first() {
        return Err(Failure::new(
            422,
            format!("{} of {} reassignments were rejected: {}", refused.len(), moves.len(), first.error),
        ));
    }
    Ok(ok(&json!({"moved": moves.len()})))
}

/// Returns one section of a response, or its error message in its place, for example if the user is not authorized to
/// see it.
pub(crate) fn or_why_not(part: Result<Value, Error>) -> Value {
    part.unwrap_or_else(|error| json!({"why_not": error.to_string()}))
}

async fn broker(admin: &Admin, node: &BrokerNode, is_fenced: bool, controller: i32) -> Value {
    let dirs = match is_fenced {
        true => json!({"why_not": "the broker is fenced and does not serve requests"}),
        false => {
            let dirs = admin.describe_log_dirs(node.id).await;
            or_why_not(dirs.map(|dirs| dirs.iter().map(log_dir).collect()))
        }
    };
    json!({
        "id": node.id, "address": node.address(), "rack": node.rack, "serves": !is_fenced,
        "takes_changes": node.id == controller, "log_dirs": dirs,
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

fn quorum(found: &QuorumDescription) -> Value {
    // The leader reports the current time as its own last fetch time.
    let newest = found.voters.iter().map(|voter| voter.last_caught_up_ms).max().unwrap_or(-1);
    let replica = |replica: &QuorumReplica| {
        let known = replica.last_caught_up_ms > 0 && newest > 0;
        json!({
            "node": replica.node_id, "end": reply::integer(replica.log_end_offset),
            "behind_ms": known.then(|| (newest - replica.last_caught_up_ms).max(0)),
        })
    };
    json!({
        "leader": (found.leader_id >= 0).then_some(found.leader_id), "epoch": found.leader_epoch,
        "committed": reply::integer(found.high_watermark),
        "voters": found.voters.iter().map(replica).collect::<Vec<_>>(),
        "observers": found.observers.iter().map(replica).collect::<Vec<_>>(),
    })
}

fn faults(health: &client::Health) -> Value {
    let fault = |fault: &client::Fault| json!({"about": fault.about, "why": fault.why, "cure": fault.cure});
    json!({
        "all": health.faults.len(), "told": health.faults.iter().take(FAULTS_MAX).map(fault).collect::<Vec<_>>(),
        "brokers": health.brokers, "topics": health.topics, "partitions": health.partitions,
    })
}
