//! Partition reassignments: balance and drain plans, their execution in the background, and their progress.

use crate::caller::Caller;
use crate::json_fields::as_i32;
use crate::plan_execution::{
    ClusterProgress, ExecutionState, ExecutionView, PlanExecution, ReplicaSizes, RunningMove,
    bytes_to_copy,
};
use crate::query::{JsonBody, Query};
use crate::response::{HandlerResult, HttpError, Section, ok_empty_response, ok_json_response};
use crate::{UserContext, configs};
use admin_tools::plan::{
    ClusterLoad, ExecutionOptions, PlannedReassignment, Reason, Schedule, plan_balance, plan_drain,
};
use client::{ConfigEntry, Error, Reassignment, TopicMetadata};
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;
use types::CollectMap;

/// A topic, a partition, and either the target replicas or `None` to cancel the partition's reassignment.
type RequestedMove = (String, i32, Option<Vec<i32>>);

#[derive(Serialize)]
struct ReassignmentsView<'a> {
    moves: Vec<RunningMove<'a>>,
    execution: Option<ExecutionView>,
    balancer: Section<Option<BalancerView>>,
}

#[derive(Serialize)]
struct BalancerView {
    is_enabled: bool,
    configs: BTreeMap<String, String>,
}

#[derive(Serialize)]
struct PlanView<'a> {
    moves: Vec<PlannedMove<'a>>,
    brokers: Vec<BrokerLoadChange>,
}

#[derive(Serialize)]
struct PlannedMove<'a> {
    topic: &'a str,
    partition: i32,
    from: &'a [i32],
    to: &'a [i32],
    new_replicas: usize,
    bytes: u64,
    reason: String,
}

#[derive(Serialize)]
struct BrokerLoadChange {
    id: i32,
    before: BrokerLoad,
    after: BrokerLoad,
}

#[derive(Clone, Copy, Default, Serialize)]
struct BrokerLoad {
    replicas: u64,
    /// The number of partitions whose preferred leader is this broker.
    leaders: u64,
    bytes: u64,
}

#[derive(Serialize)]
struct MovesAccepted {
    moved: usize,
}

/// Returns the reassignments in progress, the user's latest plan, and the configs of the automatic balancer.
pub(crate) async fn get_reassignments(Caller { ctx, .. }: Caller) -> HandlerResult {
    // Read this before querying the cluster. The progress is final only if it was measured after the
    // plan ended.
    let had_ended = match &*ctx.plan_execution.lock() {
        Some(execution) => !execution.is_running(),
        None => false,
    };
    let cluster = load_progress(&ctx).await?;

    let broker_configs = configs::any_broker_configs(&ctx).await;
    let balancer = broker_configs.map(|entries| balancer_view(&entries));
    let execution = ctx
        .plan_execution
        .lock()
        .as_mut()
        .map(|execution| execution.describe(&cluster, had_ended));

    let moves = cluster
        .running
        .iter()
        .map(|reassignment| cluster.running_move(reassignment));
    Ok(ok_json_response(&ReassignmentsView {
        moves: moves.collect(),
        execution,
        balancer: balancer.into(),
    }))
}

/// Loads the reassignments in progress. Loads the topics only if those or the user's plan must be measured.
async fn load_progress(ctx: &UserContext) -> Result<ClusterProgress, Error> {
    let running = ctx.admin.reassignments().await?;

    let needs_topics = ctx
        .plan_execution
        .lock()
        .as_ref()
        .is_some_and(|execution| !execution.has_final_progress());
    let topics = if needs_topics || !running.is_empty() {
        ctx.admin.list_topics().await?
    } else {
        Vec::new()
    };
    let sizes = moving_replica_sizes(ctx, &running, &topics).await?;

    Ok(ClusterProgress {
        running,
        topics,
        sizes,
    })
}

/// Returns the replica sizes of the topics that are being reassigned, from the online brokers that are involved.
async fn moving_replica_sizes(
    ctx: &UserContext,
    running: &[Reassignment],
    topics: &[TopicMetadata],
) -> Result<ReplicaSizes, Error> {
    let names: BTreeSet<&str> = running
        .iter()
        .map(|reassignment| reassignment.topic.as_str())
        .collect();
    let topics: Vec<TopicMetadata> = topics
        .iter()
        .filter(|topic| names.contains(topic.name.as_str()))
        .cloned()
        .collect();

    let mut brokers: BTreeSet<i32> = running
        .iter()
        .flat_map(|reassignment| reassignment.replicas.iter().copied())
        .collect();
    let metadata = ctx.client.metadata();
    brokers.retain(|broker| metadata.brokers.contains_key(broker));

    let mut sizes = ReplicaSizes::new();
    for broker in brokers {
        let dirs = ctx.admin.describe_topic_log_dirs(broker, &topics).await?;
        for replica in dirs.into_iter().flat_map(|dir| dir.replicas) {
            // A future replica is a second copy, made while a replica moves between a broker's log dirs.
            if !replica.is_future {
                sizes.insert(
                    (replica.topic, replica.partition, broker),
                    replica.size_bytes,
                );
            }
        }
    }
    Ok(sizes)
}

/// Returns the automatic balancer's configs without their prefix, or `None` for Apache Kafka, which has no balancer.
fn balancer_view(entries: &[ConfigEntry]) -> Option<BalancerView> {
    let mut configs = BTreeMap::new();
    for entry in entries {
        if let Some(name) = entry.name.strip_prefix("thalweg.balancer.")
            && let Some(value) = &entry.value
        {
            configs.insert(name.to_owned(), value.clone());
        }
    }
    if configs.is_empty() {
        return None;
    }

    Some(BalancerView {
        is_enabled: configs::is_enabled(entries, "thalweg.balancer.enable"),
        configs,
    })
}

/// Returns a partition reassignment plan, and each broker's load before and after it. If the `drain` query parameter
/// names a broker, the plan moves all replicas off that broker. Otherwise it balances the replicas evenly.
pub(crate) async fn plan_reassignment(Caller { ctx, .. }: Caller, query: Query) -> HandlerResult {
    let cluster = admin_tools::plan::cluster_load(&ctx.admin).await?;
    let moves = match query.get_parsed::<i32>("drain")? {
        Some(broker) => {
            plan_drain(&cluster, broker).map_err(|error| HttpError::new(422, error.to_string()))?
        }
        None => plan_balance(&cluster),
    };

    let before = broker_loads(&cluster, &[]);
    let after = broker_loads(&cluster, &moves);
    let brokers = cluster.brokers.keys().map(|id| BrokerLoadChange {
        id: *id,
        before: before[id],
        after: after[id],
    });

    Ok(ok_json_response(&PlanView {
        moves: moves.iter().map(planned_move).collect(),
        brokers: brokers.collect(),
    }))
}

fn planned_move(planned: &PlannedReassignment) -> PlannedMove<'_> {
    PlannedMove {
        topic: &planned.current.topic,
        partition: planned.current.partition,
        from: &planned.current.replicas,
        to: &planned.target_replicas,
        new_replicas: planned.added_replicas().count(),
        bytes: bytes_to_copy(planned),
        reason: planned.reason.to_string(),
    }
}

/// Returns the load after `moves` of every broker in the cluster, including those without replicas.
fn broker_loads(cluster: &ClusterLoad, moves: &[PlannedReassignment]) -> BTreeMap<i32, BrokerLoad> {
    let mut targets = BTreeMap::new();
    for planned in moves {
        let partition = (&planned.current.topic, planned.current.partition);
        targets.insert(partition, &planned.target_replicas);
    }

    let mut loads = cluster
        .brokers
        .keys()
        .map(|id| (*id, BrokerLoad::default()))
        .collect_map();
    for assignment in &cluster.assignments {
        let replicas = match targets.get(&(&assignment.topic, assignment.partition)) {
            Some(target_replicas) => target_replicas,
            None => &assignment.replicas,
        };

        for (position, broker) in replicas.iter().enumerate() {
            let load = loads.entry(*broker).or_default();
            load.replicas += 1;
            load.bytes += assignment.size_bytes;
            // The first replica is the preferred leader.
            if position == 0 {
                load.leaders += 1;
            }
        }
    }
    loads
}

/// Starts to execute the partition reassignments listed in the request body, in throttled batches. Each entry's `to`
/// field lists the target replicas. The optional `drain` field names the broker being drained, which is cordoned and
/// may be offline, and `throttle` limits the copying in bytes per second and broker.
///
/// If every `to` is null, cancels the listed reassignments instead.
pub(crate) async fn execute_reassignment(
    Caller { ctx, .. }: Caller,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let moves = parse_moves(&body["moves"]).ok_or_else(|| {
        HttpError::bad_request(
            "`moves` must be a list of {\"topic\": .., \"partition\": .., \"to\": [..]}",
        )
    })?;
    let drained = match &body["drain"] {
        Value::Null => None,
        id => {
            Some(as_i32(id).ok_or_else(|| HttpError::bad_request("`drain` must be a broker ID"))?)
        }
    };

    let is_cancellation = drained.is_none() && moves.iter().all(|(_, _, to)| to.is_none());
    if is_cancellation {
        let rejected = ctx.admin.reassign(&moves).await?;
        client::PartitionFailure::check(rejected)
            .map_err(|error| HttpError::new(422, error.to_string()))?;
    } else {
        start_reassignments(&ctx, &moves, drained, &body).await?;
    }

    Ok(ok_json_response(&MovesAccepted { moved: moves.len() }))
}

/// Validates `moves` against the cluster, and starts to execute them with the options in the request's `body`.
async fn start_reassignments(
    ctx: &Arc<UserContext>,
    moves: &[RequestedMove],
    drained: Option<i32>,
    body: &Value,
) -> Result<(), HttpError> {
    let cluster = admin_tools::plan::cluster_load(&ctx.admin).await?;
    let plan = requested_plan(&cluster, moves)?;
    if !ctx.has_running_plan() {
        admin_tools::plan::check_plan_can_start(&ctx.admin, drained)
            .await
            .map_err(conflict_if_invalid)?;
    } else if drained.is_some() {
        // The running plan may still put replicas on the broker.
        let reason = "your previous plan is still running: wait until it completes, or stop it";
        return Err(HttpError::new(409, reason));
    }
    let options = execution_options(body, drained)?;

    if let Some(broker) = drained {
        cordon_drained_broker(ctx, broker, &plan).await?;
    }
    start_execution(Arc::clone(ctx), &cluster, plan, options)
}

/// Cordons the `broker` that `plan` drains. Fails if the plan would leave a replica on it, such as one of a topic that
/// was created while the user reviewed the plan.
async fn cordon_drained_broker(
    ctx: &UserContext,
    broker: i32,
    plan: &[PlannedReassignment],
) -> Result<(), HttpError> {
    let cordon = admin_tools::plan::cordon_for_drain(&ctx.admin, broker)
        .await
        .map_err(conflict_if_invalid)?;

    let moved: BTreeSet<(&str, i32)> = plan
        .iter()
        .filter(|planned| !planned.target_replicas.contains(&broker))
        .map(|planned| (planned.current.topic.as_str(), planned.current.partition))
        .collect();
    for assigned in admin_tools::plan::replica_assignments(&ctx.admin).await? {
        let (topic, partition) = (assigned.topic.as_str(), assigned.partition);
        if assigned.replicas.contains(&broker) && !moved.contains(&(topic, partition)) {
            let reason = format!(
                "the plan leaves a replica of {topic}-{partition} on the drained broker: review a new plan ({cordon})"
            );
            return Err(HttpError::new(409, reason));
        }
    }
    Ok(())
}

fn conflict_if_invalid(error: Error) -> HttpError {
    match error {
        Error::Invalid(reason) => HttpError::new(409, reason),
        other => HttpError::from(other),
    }
}

/// Parses the `moves` of a request. Returns `None` if they are malformed.
fn parse_moves(entries: &Value) -> Option<Vec<RequestedMove>> {
    let mut moves = Vec::new();
    for entry in entries.as_array()? {
        let topic = entry["topic"].as_str()?.to_owned();
        let partition = as_i32(&entry["partition"])?;
        let target_replicas = match &entry["to"] {
            Value::Null => None,
            brokers => Some(parse_broker_ids(brokers)?),
        };
        moves.push((topic, partition, target_replicas));
    }
    Some(moves)
}

fn parse_broker_ids(brokers: &Value) -> Option<Vec<i32>> {
    brokers.as_array()?.iter().map(as_i32).collect()
}

/// Combines the requested target replicas with the partitions' current replicas and sizes.
fn requested_plan(
    cluster: &ClusterLoad,
    moves: &[RequestedMove],
) -> Result<Vec<PlannedReassignment>, HttpError> {
    let mut assignments: BTreeMap<_, _> = cluster
        .assignments
        .iter()
        .map(|current| ((current.topic.as_str(), current.partition), current))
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

        let registered_brokers: BTreeSet<&i32> = target_replicas
            .iter()
            .filter(|id| cluster.brokers.contains_key(*id))
            .collect();
        let has_unknown_or_duplicate = registered_brokers.len() < target_replicas.len();
        if target_replicas.is_empty() || has_unknown_or_duplicate {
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

/// Executes a plan in a background task, with the user's permissions, after the user's running plan if there is one.
fn start_execution(
    ctx: Arc<UserContext>,
    cluster: &ClusterLoad,
    plan: Vec<PlannedReassignment>,
    options: ExecutionOptions,
) -> Result<(), HttpError> {
    let schedule = Schedule::new(cluster, plan.clone());

    let mut latest = ctx.plan_execution.lock();
    if let Some(running) = latest.as_mut().filter(|execution| execution.is_running()) {
        if let Some(PlannedReassignment { current, .. }) = running.first_repeated(&plan) {
            let reason = format!(
                "{}-{} is part of your running plan: wait until it completes, or stop it",
                current.topic, current.partition
            );
            return Err(HttpError::new(409, reason));
        }
        running.enqueue(plan, schedule, options);
        return Ok(());
    }

    let stop = Arc::new(Notify::new());
    latest
        .insert(PlanExecution::new(Arc::clone(&stop)))
        .enqueue(plan, schedule, options);
    drop(latest);

    tokio::task::spawn_local(async move { run_plan(&ctx, &stop).await });
    Ok(())
}

/// Executes the user's plan until it ends or `stop` is notified, and records its progress and outcome.
async fn run_plan(ctx: &UserContext, stop: &Notify) {
    let next_part = || ctx.plan_execution.lock().as_mut()?.next_part();

    while let Some((schedule, options)) = next_part() {
        let mut state_after_error = ExecutionState::Failed;
        let stopped = async {
            stop.notified().await;
            state_after_error = ExecutionState::Stopped;
        };
        let report = |status: &str| set_state(ctx, ExecutionState::Running, status);

        let result =
            admin_tools::plan::execute_plan(&ctx.admin, schedule, &options, stopped, &report).await;
        if let Err(error) = result {
            tracing::warn!(%error, "a reassignment plan ended early");
            set_state(ctx, state_after_error, &error.to_string());
            return;
        }
    }
}

fn set_state(ctx: &UserContext, state: ExecutionState, status: &str) {
    if let Some(execution) = ctx.plan_execution.lock().as_mut() {
        execution.record_state(state, status);
    }
}

/// Stops the user's running plan, which cancels its current batch and removes its throttles.
pub(crate) async fn stop_execution(Caller { ctx, .. }: Caller, _: JsonBody) -> HandlerResult {
    match &*ctx.plan_execution.lock() {
        Some(execution) if execution.is_running() => execution.request_stop(),
        _ => return Err(HttpError::new(409, "you have no running plan")),
    }

    Ok(ok_empty_response())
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
