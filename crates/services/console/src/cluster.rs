//! Cluster page: brokers and their disks, controllers, health problems with their causes, and reassignments.

use crate::UserContext;
use crate::query::Query;
use crate::response::{self, HandlerResult, HttpError, ok_json_response};
use client::plan::{ClusterLoad, ExecutionOptions, PlannedReassignment, Reason, Schedule, plan_balance, plan_drain};
use client::{Admin, BrokerNode, Error, LogDirDescription, QuorumDescription, QuorumReplica};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Maximum number of health findings to list. The most serious come first.
pub(crate) const MAX_LISTED_FINDINGS: usize = 200;

/// The state of a plan that the console executes in the background.
pub(crate) struct PlanExecution {
    is_running: bool,
    /// The latest progress report, or the outcome.
    status: String,
}

pub(crate) async fn get_cluster(ctx: &UserContext) -> HandlerResult {
    let admin = &ctx.admin;
    let described = admin.describe_cluster().await?;
    let mut brokers = Vec::new();
    for (node, is_fenced) in &described.brokers {
        brokers.push(broker_json(admin, node, *is_fenced, described.controller_id).await);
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
    let execution =
        ctx.plan_execution.borrow().as_ref().map(|one| json!({"is_running": one.is_running, "status": one.status}));
    Ok(ok_json_response(&json!({
        "id": described.cluster_id,
        "brokers": brokers,
        "quorum": value_or_error_json(admin.describe_quorum().await.map(|found| quorum_json(&found))),
        "problems": value_or_error_json(admin.check_health().await.map(|health| health_problems(&health))),
        "moves": value_or_error_json(moves),
        "execution": execution,
        "features": value_or_error_json(features),
    })))
}

/// Returns a partition reassignment plan. If the `drain` query parameter names a broker, the plan moves all replicas
/// off that broker. Otherwise it balances the replicas evenly.
pub(crate) async fn plan_reassignment(ctx: &UserContext, query: &Query) -> HandlerResult {
    let cluster = ctx.admin.cluster_load().await?;
    let moves = match query.get_parsed::<i32>("drain")? {
        Some(broker) => plan_drain(&cluster, broker).map_err(|reason| HttpError::new(422, reason))?,
        None => plan_balance(&cluster),
    };
    let one = |one: &PlannedReassignment| {
        json!({
            "topic": one.current.topic, "partition": one.current.partition, "from": one.current.replicas, "to": one.target_replicas,
            "new_replicas": one.added_replicas().count(), "reason": one.reason.to_string(),
        })
    };
    Ok(ok_json_response(&json!({"moves": moves.iter().map(one).collect::<Vec<_>>()})))
}

/// Starts to execute the partition reassignments listed in the request body, in throttled batches. Each entry's `to`
/// field lists the target replicas. The optional `drain` field names the broker being drained, which may be offline.
///
/// If every `to` is null, cancels the listed reassignments instead.
pub(crate) async fn execute_reassignment(ctx: &Rc<UserContext>, body: &Value) -> HandlerResult {
    let invalid =
        || HttpError::bad_request("`moves` must be a list of {\"topic\": .., \"partition\": .., \"to\": [..]}");
    let as_i32 = |value: &Value| value.as_i64().and_then(|number| i32::try_from(number).ok());
    let number = |value: &Value| as_i32(value).ok_or_else(invalid);
    let mut moves = Vec::new();
    for one in body["moves"].as_array().ok_or_else(invalid)? {
        let to = match &one["to"] {
            Value::Null => None,
            to => Some(to.as_array().ok_or_else(invalid)?.iter().map(number).collect::<Result<Vec<i32>, _>>()?),
        };
        moves.push((one["topic"].as_str().ok_or_else(invalid)?.to_owned(), number(&one["partition"])?, to));
    }
    let drained = match &body["drain"] {
        Value::Null => None,
        id => Some(as_i32(id).ok_or_else(|| HttpError::bad_request("`drain` must be a broker ID"))?),
    };
    if moves.iter().all(|(_, _, to)| to.is_none()) {
        let rejected = ctx.admin.reassign(&moves).await?;
        client::PartitionFailure::check(rejected).map_err(|error| HttpError::new(422, error.to_string()))?;
    } else {
        let cluster = ctx.admin.cluster_load().await?;
        let schedule = Schedule::new(&cluster, requested_plan(&cluster, &moves)?);
        ctx.admin.check_plan_can_start(&cluster, drained).await.map_err(|error| match error {
            Error::Invalid(reason) => HttpError::new(409, reason),
            other => HttpError::from(other),
        })?;
        start_execution(Rc::clone(ctx), schedule, drained)?;
    }
    Ok(ok_json_response(&json!({"moved": moves.len()})))
}

/// Combines the requested target replicas with the partitions' current replicas and sizes.
fn requested_plan(
    cluster: &ClusterLoad,
    moves: &[(String, i32, Option<Vec<i32>>)],
) -> Result<Vec<PlannedReassignment>, HttpError> {
    let mut assignments: BTreeMap<_, _> =
        cluster.assignments.iter().map(|one| ((one.topic.as_str(), one.partition), one)).collect();
    let mut plan = Vec::new();
    for (topic, partition, to) in moves {
        let Some(target_replicas) = to.clone() else {
            return Err(HttpError::bad_request("a request cannot both start and cancel reassignments"));
        };
        let Some(current) = assignments.remove(&(topic.as_str(), *partition)) else {
            return Err(HttpError::new(422, format!("{topic}-{partition} does not exist or is listed twice")));
        };
        plan.push(PlannedReassignment { current: current.clone(), target_replicas, reason: Reason::Requested });
    }
    Ok(plan)
}

/// Executes a plan in a background task, with the user's permissions. Fails if the user's previous plan is running.
fn start_execution(ctx: Rc<UserContext>, schedule: Schedule, drained: Option<i32>) -> Result<(), HttpError> {
    if ctx.plan_execution.borrow().as_ref().is_some_and(|execution| execution.is_running) {
        return Err(HttpError::new(409, "your previous plan is still running: wait until it completes"));
    }
    set_execution_status(&ctx, true, "started");
    tokio::task::spawn_local(async move {
        let options = ExecutionOptions { drained, ..ExecutionOptions::default() };
        let report = |status: &str| set_execution_status(&ctx, true, status);
        match ctx.admin.execute_plan(schedule, &options, std::future::pending(), &report).await {
            Ok(()) => set_execution_status(&ctx, false, "completed"),
            Err(error) => {
                tracing::warn!(%error, "failed to execute a reassignment plan");
                set_execution_status(&ctx, false, &error.to_string());
            }
        }
    });
    Ok(())
}

fn set_execution_status(ctx: &UserContext, is_running: bool, status: &str) {
    *ctx.plan_execution.borrow_mut() = Some(PlanExecution { is_running, status: status.to_owned() });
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
    json!({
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
    let newest = found.voters.iter().map(|voter| voter.last_caught_up_ms).max().unwrap_or(-1);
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

fn health_problems(health: &client::ClusterHealth) -> Value {
    let findings = client::HealthFinding::group(&health.problems);
    let finding = |one: &client::HealthFinding| json!({"severity": one.severity.label(), "subject": one.subject, "reason": one.text(), "fix": one.fix});
    json!({
        "count": findings.len(), "listed": findings.iter().take(MAX_LISTED_FINDINGS).map(finding).collect::<Vec<_>>(),
        "brokers": health.brokers, "topics": health.topics, "partitions": health.partitions,
    })
}

#[cfg(test)]
mod tests {
    use super::{ClusterLoad, requested_plan};
    use client::plan::ReplicaAssignment;

    #[test]
    fn requested_plan_has_current_replicas_and_rejects_invalid_entries() {
        let current = ReplicaAssignment { topic: "t".to_owned(), partition: 0, replicas: vec![1], size_bytes: 7 };
        let cluster = ClusterLoad { assignments: vec![current.clone()], ..ClusterLoad::default() };
        let entry = |partition: i32, to: Option<Vec<i32>>| ("t".to_owned(), partition, to);
        let plan = requested_plan(&cluster, &[entry(0, Some(vec![2]))]).unwrap();
        assert_eq!((&plan[0].current, &plan[0].target_replicas), (&current, &vec![2]));
        for (second, status) in [(entry(0, Some(vec![3])), 422), (entry(1, Some(vec![3])), 422), (entry(1, None), 400)]
        {
            let error = requested_plan(&cluster, &[entry(0, Some(vec![2])), second]).unwrap_err();
            assert_eq!(error.status(), status);
        }
    }
}
