//! Partition reassignments: balance and drain plans, their execution in the background, and their progress.

use crate::caller::Caller;
use crate::cluster::value_or_error_json;
use crate::query::{JsonBody, Query};
use crate::response::{HandlerResult, HttpError, ok_json_response};
use crate::{UserContext, configs};
use admin_tools::plan::{
    ClusterLoad, ExecutionOptions, PlannedReassignment, Reason, Schedule, plan_balance, plan_drain,
};
use client::{ConfigEntry, Error, Reassignment, TopicMetadata};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;
use types::CollectMap;

/// A plan that the console executes, or has executed, in the background.
pub(crate) struct PlanExecution {
    plan: Vec<PlannedReassignment>,
    /// `running`, `completed`, `stopped` or `failed`.
    state: &'static str,
    /// The latest progress report, or the error.
    status: String,
    stop: Arc<Notify>,
    /// The progress at the first request after the end of the plan, so that later reassignments do not change it.
    final_progress: Option<Value>,
}

impl PlanExecution {
    fn is_running(&self) -> bool {
        self.state == "running"
    }
}

/// Sizes in bytes, by topic, partition and broker.
type ReplicaSizes = BTreeMap<(String, i32, i32), i64>;

/// Returns the reassignments in progress, the user's latest plan, and the configs of the automatic balancer.
pub(crate) async fn get_reassignments(Caller { ctx, .. }: Caller) -> HandlerResult {
    let had_ended = ctx
        .plan_execution
        .lock()
        .as_ref()
        .is_some_and(|execution| !execution.is_running());
    let running = ctx.admin.reassignments().await?;
    let needs_topics = ctx
        .plan_execution
        .lock()
        .as_ref()
        .is_some_and(|one| one.final_progress.is_none());
    let topics = if needs_topics || !running.is_empty() {
        ctx.admin.list_topics().await?
    } else {
        Vec::new()
    };
    let sizes = moving_replica_sizes(&ctx, &running, &topics).await?;
    let to_json = |one: &Reassignment| {
        let (copied, total) = copy_progress(one, &sizes);
        json!({
            "topic": one.topic, "partition": one.partition, "replicas": one.replicas, "adding": one.adding,
            "removing": one.removing, "copied_bytes": copied, "total_bytes": total,
        })
    };
    let balancer = value_or_error_json(
        configs::any_broker_configs(&ctx)
            .await
            .map(|entries| balancer_json(&entries)),
    );
    let execution = ctx.plan_execution.lock().as_mut().map(|execution| {
        let progress = execution.final_progress.clone();
        let mut progress =
            progress.unwrap_or_else(|| plan_progress(&execution.plan, &running, &topics, &sizes));
        // A broker's metadata can trail the controller, so a completed plan does not depend on it.
        if execution.state == "completed" {
            progress["done"] = progress["partitions"].clone();
            progress["copied_bytes"] = progress["total_bytes"].clone();
        }
        if had_ended && !execution.is_running() {
            execution.final_progress = Some(progress.clone());
        }
        json!({"state": execution.state, "status": execution.status, "progress": progress})
    });
    let moves: Vec<Value> = running.iter().map(to_json).collect();
    Ok(ok_json_response(
        &json!({"moves": moves, "execution": execution, "balancer": balancer}),
    ))
}

async fn moving_replica_sizes(
    ctx: &UserContext,
    running: &[Reassignment],
    topics: &[TopicMetadata],
) -> Result<ReplicaSizes, Error> {
    let names: BTreeSet<&str> = running.iter().map(|one| one.topic.as_str()).collect();
    let topics: Vec<TopicMetadata> = topics
        .iter()
        .filter(|topic| names.contains(topic.name.as_str()))
        .cloned()
        .collect();
    let brokers: BTreeSet<i32> = running
        .iter()
        .flat_map(|one| one.replicas.iter().copied())
        .collect();
    let metadata = ctx.client.metadata();
    let mut sizes = ReplicaSizes::new();
    for broker in brokers
        .into_iter()
        .filter(|broker| metadata.brokers.contains_key(broker))
    {
        let replicas = ctx
            .admin
            .describe_topic_log_dirs(broker, &topics)
            .await?
            .into_iter()
            .flat_map(|dir| dir.replicas);
        sizes.extend(
            replicas
                .filter(|one| !one.is_future)
                .map(|one| ((one.topic, one.partition, broker), one.size_bytes)),
        );
    }
    Ok(sizes)
}

/// Returns the bytes that the new replicas have copied, and the bytes that they must copy in total.
fn copy_progress(moving: &Reassignment, sizes: &ReplicaSizes) -> (u64, u64) {
    let size = |broker: &i32| {
        sizes
            .get(&(moving.topic.clone(), moving.partition, *broker))
            .map_or(0, |size| size.unsigned_abs())
    };
    let largest = moving.replicas.iter().map(size).max().unwrap_or(0);
    (
        moving.adding.iter().map(size).sum(),
        largest * moving.adding.len() as u64,
    )
}

fn bytes_to_copy(planned: &PlannedReassignment) -> u64 {
    planned.current.size_bytes * planned.added_replicas().count() as u64
}

fn plan_progress(
    plan: &[PlannedReassignment],
    running: &[Reassignment],
    topics: &[TopicMetadata],
    sizes: &ReplicaSizes,
) -> Value {
    let running: BTreeMap<_, _> = running
        .iter()
        .map(|one| ((&one.topic, one.partition), one))
        .collect_map();
    let partitions = topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(move |one| ((&topic.name, one.partition), one))
    });
    let partitions: BTreeMap<_, _> = partitions.collect();
    let (mut done, mut copied, mut moving) = (0_usize, 0, Vec::new());
    for planned in plan {
        let key = (&planned.current.topic, planned.current.partition);
        if let Some(one) = running.get(&key) {
            copied += copy_progress(one, sizes).0.min(bytes_to_copy(planned));
            moving.push(format!("{}-{}", key.0, key.1));
        } else if partitions
            .get(&key)
            .is_some_and(|now| now.replicas == planned.target_replicas)
        {
            done += 1;
            copied += bytes_to_copy(planned);
        }
    }
    let total: u64 = plan.iter().map(bytes_to_copy).sum();
    json!({"partitions": plan.len(), "done": done, "copied_bytes": copied, "total_bytes": total, "moving": moving})
}

/// Returns the automatic balancer's configs without their prefix, or null for Apache Kafka, which has no balancer.
fn balancer_json(entries: &[ConfigEntry]) -> Value {
    let configs = entries.iter().filter_map(|entry| {
        Some((
            entry.name.strip_prefix("thalweg.balancer.")?,
            entry.value.as_ref()?,
        ))
    });
    let configs: BTreeMap<_, _> = configs.collect();
    if configs.is_empty() {
        return Value::Null;
    }
    json!({"is_enabled": configs::is_enabled(entries, "thalweg.balancer.enable"), "configs": configs})
}

/// Returns a partition reassignment plan, and each broker's load before and after it. If the `drain` query parameter
/// names a broker, the plan moves all replicas off that broker. Otherwise it balances the replicas evenly.
pub(crate) async fn plan_reassignment(Caller { ctx, .. }: Caller, query: Query) -> HandlerResult {
    let cluster = admin_tools::plan::cluster_load(&ctx.admin).await?;
    let moves = match query.get_parsed::<i32>("drain")? {
        Some(broker) => {
            plan_drain(&cluster, broker).map_err(|reason| HttpError::new(422, reason))?
        }
        None => plan_balance(&cluster),
    };
    let one = |one: &PlannedReassignment| {
        json!({
            "topic": one.current.topic, "partition": one.current.partition, "from": one.current.replicas,
            "to": one.target_replicas,
            "new_replicas": one.added_replicas().count(), "bytes": bytes_to_copy(one), "reason": one.reason.to_string(),
        })
    };
    let (before, after) = (broker_loads(&cluster, &[]), broker_loads(&cluster, &moves));
    let broker = |id: &i32| json!({"id": id, "before": before.get(id), "after": after.get(id)});
    Ok(ok_json_response(&json!({
        "moves": moves.iter().map(one).collect::<Vec<_>>(),
        "brokers": cluster.brokers.keys().map(broker).collect::<Vec<_>>(),
    })))
}

/// Returns each broker's replicas, preferred leaders and bytes after `moves`.
fn broker_loads(cluster: &ClusterLoad, moves: &[PlannedReassignment]) -> BTreeMap<i32, Value> {
    let targets: BTreeMap<_, _> = moves
        .iter()
        .map(|one| {
            (
                (&one.current.topic, one.current.partition),
                &one.target_replicas,
            )
        })
        .collect_map();
    let mut loads: BTreeMap<i32, [u64; 3]> =
        cluster.brokers.keys().map(|id| (*id, [0; 3])).collect_map();
    for one in &cluster.assignments {
        let replicas = targets
            .get(&(&one.topic, one.partition))
            .copied()
            .unwrap_or(&one.replicas);
        for (position, broker) in replicas.iter().enumerate() {
            let [replicas, leaders, bytes] = loads.entry(*broker).or_default();
            *replicas += 1;
            *leaders += u64::from(position == 0);
            *bytes += one.size_bytes;
        }
    }
    let to_json = |(id, [replicas, leaders, bytes]): (i32, [u64; 3])| {
        (
            id,
            json!({"replicas": replicas, "leaders": leaders, "bytes": bytes}),
        )
    };
    loads.into_iter().map(to_json).collect()
}

/// Starts to execute the partition reassignments listed in the request body, in throttled batches. Each entry's `to`
/// field lists the target replicas. The optional `drain` field names the broker being drained, which may be offline,
/// and `throttle` limits the copying in bytes per second and broker.
///
/// If every `to` is null, cancels the listed reassignments instead.
pub(crate) async fn execute_reassignment(
    Caller { ctx, .. }: Caller,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let invalid = || {
        HttpError::bad_request(
            "`moves` must be a list of {\"topic\": .., \"partition\": .., \"to\": [..]}",
        )
    };
    let as_i32 = |value: &Value| value.as_i64().and_then(|number| i32::try_from(number).ok());
    let number = |value: &Value| as_i32(value).ok_or_else(invalid);
    let mut moves = Vec::new();
    for one in body["moves"].as_array().ok_or_else(invalid)? {
        let to = match &one["to"] {
            Value::Null => None,
            to => Some(
                to.as_array()
                    .ok_or_else(invalid)?
                    .iter()
                    .map(number)
                    .collect::<Result<Vec<i32>, _>>()?,
            ),
        };
        moves.push((
            one["topic"].as_str().ok_or_else(invalid)?.to_owned(),
            number(&one["partition"])?,
            to,
        ));
    }
    let drained = match &body["drain"] {
        Value::Null => None,
        id => {
            Some(as_i32(id).ok_or_else(|| HttpError::bad_request("`drain` must be a broker ID"))?)
        }
    };
    if moves.iter().all(|(_, _, to)| to.is_none()) {
        let rejected = ctx.admin.reassign(&moves).await?;
        client::PartitionFailure::check(rejected)
            .map_err(|error| HttpError::new(422, error.to_string()))?;
    } else {
        let cluster = admin_tools::plan::cluster_load(&ctx.admin).await?;
        let plan = requested_plan(&cluster, &moves)?;
        admin_tools::plan::check_plan_can_start(&ctx.admin, &cluster, drained)
            .await
            .map_err(|error| match error {
                Error::Invalid(reason) => HttpError::new(409, reason),
                other => HttpError::from(other),
            })?;
        start_execution(
            Arc::clone(&ctx),
            &cluster,
            plan,
            execution_options(&body, drained)?,
        )?;
    }
    Ok(ok_json_response(&json!({"moved": moves.len()})))
}

/// Combines the requested target replicas with the partitions' current replicas and sizes.
fn requested_plan(
    cluster: &ClusterLoad,
    moves: &[(String, i32, Option<Vec<i32>>)],
) -> Result<Vec<PlannedReassignment>, HttpError> {
    let mut assignments: BTreeMap<_, _> = cluster
        .assignments
        .iter()
        .map(|one| ((one.topic.as_str(), one.partition), one))
        .collect_map();
    let mut plan = Vec::new();
    for (topic, partition, to) in moves {
        let Some(target_replicas) = to.clone() else {
            return Err(HttpError::bad_request(
                "a request cannot both start and cancel reassignments",
            ));
        };
        let Some(current) = assignments.remove(&(topic.as_str(), *partition)) else {
            return Err(HttpError::new(
                422,
                format!("{topic}-{partition} does not exist or is listed twice"),
            ));
        };
        let distinct: BTreeSet<&i32> = target_replicas
            .iter()
            .filter(|id| cluster.brokers.contains_key(*id))
            .collect();
        if distinct.is_empty() || distinct.len() < target_replicas.len() {
            let reason = format!(
                "the replicas of {topic}-{partition} must be one or more distinct, registered brokers"
            );
            return Err(HttpError::new(422, reason));
        }
        plan.push(PlannedReassignment {
            current: current.clone(),
            target_replicas,
            reason: Reason::Requested,
        });
    }
    Ok(plan)
}

fn execution_options(body: &Value, drained: Option<i32>) -> Result<ExecutionOptions, HttpError> {
    let mut options = ExecutionOptions {
        drained,
        ..ExecutionOptions::default()
    };
    if !body["throttle"].is_null() {
        let invalid =
            || HttpError::bad_request("`throttle` must be a positive number of bytes per second");
        options.throttle_bytes_per_second = body["throttle"]
            .as_i64()
            .filter(|rate| *rate > 0)
            .ok_or_else(invalid)?;
    }
    Ok(options)
}

/// Executes a plan in a background task, with the user's permissions. Fails if the user's previous plan is running.
fn start_execution(
    ctx: Arc<UserContext>,
    cluster: &ClusterLoad,
    plan: Vec<PlannedReassignment>,
    options: ExecutionOptions,
) -> Result<(), HttpError> {
    if has_running_plan(&ctx) {
        return Err(HttpError::new(
            409,
            "your previous plan is still running: wait until it completes, or stop it",
        ));
    }
    let schedule = Schedule::new(cluster, plan.clone());
    let stop = Arc::new(Notify::new());
    let execution = PlanExecution {
        plan,
        state: "running",
        status: String::new(),
        stop: Arc::clone(&stop),
        final_progress: None,
    };
    *ctx.plan_execution.lock() = Some(execution);
    tokio::task::spawn_local(async move {
        let mut failure_state = "failed";
        let stopped = async {
            stop.notified().await;
            failure_state = "stopped";
        };
        let report = |status: &str| set_state(&ctx, "running", status);
        let result =
            admin_tools::plan::execute_plan(&ctx.admin, schedule, &options, stopped, &report).await;
        match result {
            Ok(()) => set_state(&ctx, "completed", ""),
            Err(error) => {
                tracing::warn!(%error, "a reassignment plan ended early");
                set_state(&ctx, failure_state, &error.to_string());
            }
        }
    });
    Ok(())
}

pub(crate) fn has_running_plan(ctx: &UserContext) -> bool {
    ctx.plan_execution
        .lock()
        .as_ref()
        .is_some_and(PlanExecution::is_running)
}

fn set_state(ctx: &UserContext, state: &'static str, status: &str) {
    if let Some(execution) = ctx.plan_execution.lock().as_mut() {
        execution.state = state;
        status.clone_into(&mut execution.status);
    }
}

/// Stops the user's running plan, which cancels its current batch and removes its throttles.
pub(crate) async fn stop_execution(Caller { ctx, .. }: Caller, _: JsonBody) -> HandlerResult {
    let execution = ctx.plan_execution.lock();
    let running = execution
        .as_ref()
        .filter(|execution| execution.is_running());
    running
        .ok_or_else(|| HttpError::new(409, "you have no running plan"))?
        .stop
        .notify_one();
    Ok(ok_json_response(&json!({})))
}

#[cfg(test)]
mod tests {
    use super::{ClusterLoad, requested_plan};
    use admin_tools::plan::{Broker, ReplicaAssignment};

    #[test]
    fn requested_plan_has_current_replicas_and_rejects_invalid_entries() {
        let current = ReplicaAssignment {
            topic: "t".to_owned(),
            partition: 0,
            replicas: vec![1],
            size_bytes: 7,
        };
        let brokers = (1..=3)
            .map(|id| (id, Broker::from_log_dirs(None, &[])))
            .collect();
        let cluster = ClusterLoad {
            brokers,
            assignments: vec![current.clone()],
            ..ClusterLoad::default()
        };
        let entry = |partition: i32, to: Option<Vec<i32>>| ("t".to_owned(), partition, to);
        let plan = requested_plan(&cluster, &[entry(0, Some(vec![2]))]).unwrap();
        assert_eq!(
            (&plan[0].current, &plan[0].target_replicas),
            (&current, &vec![2])
        );
        for replicas in [vec![], vec![2, 2], vec![4]] {
            assert_eq!(
                requested_plan(&cluster, &[entry(0, Some(replicas))])
                    .unwrap_err()
                    .status(),
                422
            );
        }
        for (second, status) in [
            (entry(0, Some(vec![3])), 422),
            (entry(1, Some(vec![3])), 422),
            (entry(1, None), 400),
        ] {
            let error = requested_plan(&cluster, &[entry(0, Some(vec![2])), second]).unwrap_err();
            assert_eq!(error.status(), status);
        }
    }
}
