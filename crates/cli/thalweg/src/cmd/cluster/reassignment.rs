//! Commands for replica reassignment and leader election. A reassignment command prints its plan, and executes the plan
//! only if `--execute` is given.

use crate::names;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure};
use client::plan::{PlannedReassignment, ReplicaAssignment, plan_balance, plan_drain};
use client::{Admin, PartitionFailure};
use serde_json::json;

/// The goal of a reassignment plan.
pub(super) enum ReassignmentGoal {
    /// Move all replicas off this broker.
    Drain(i32),
    /// Spread replicas and leaders evenly across brokers.
    Balance,
    /// Assign these replicas to one partition, or to all partitions of the topic if none is given.
    Assign { topic: String, partition: Option<i32>, replicas: Vec<i32> },
}

/// Shows the plan, and executes it if `execute` is set.
pub(super) async fn plan_reassignment(
    admin: &Admin,
    aim: &ReassignmentGoal,
    execute: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    let (assignments, brokers) = admin.replica_assignments().await?;
    let named = match aim {
        // Allow draining an unregistered broker if it still has replicas, because a broker can be unregistered before
        // its replicas are moved.
        ReassignmentGoal::Drain(node) if assignments.iter().any(|assignment| assignment.replicas.contains(node)) => &[],
        ReassignmentGoal::Drain(node) => std::slice::from_ref(node),
        ReassignmentGoal::Balance => &[],
        ReassignmentGoal::Assign { replicas, .. } => replicas.as_slice(),
    };
    names::check_brokers_exist(&admin.describe_cluster().await?, named)?;
    let moves = match aim {
        ReassignmentGoal::Drain(node) => plan_drain(&assignments, &brokers, *node).map_err(Failure::msg)?,
        ReassignmentGoal::Balance => plan_balance(&assignments, &brokers),
        ReassignmentGoal::Assign { topic, partition, replicas } => {
            plan_assignment(&assignments, topic, *partition, replicas)?
        }
    };
    print_plan(&moves, format)?;
    if moves.is_empty() || !execute {
        return Ok(());
    }
    let targets: Vec<_> =
        moves.into_iter().map(|one| (one.current.topic, one.current.partition, Some(one.target_replicas))).collect();
    report_errors(admin.reassign(&targets).await?)
}

fn plan_assignment(
    assignments: &[ReplicaAssignment],
    topic: &str,
    partition: Option<i32>,
    to: &[i32],
) -> Result<Vec<PlannedReassignment>, Failure> {
    if let Some((_, twice)) = to.iter().enumerate().find(|(at, broker)| to[..*at].contains(broker)) {
        return Err(Failure::msg(format!(
            "--to lists broker {twice} twice: each replica must be on a different broker"
        )));
    }
    let is_selected = |assignment: &&ReplicaAssignment| {
        assignment.topic == topic && partition.is_none_or(|partition| partition == assignment.partition)
    };
    let selected: Vec<&ReplicaAssignment> = assignments.iter().filter(is_selected).collect();
    if selected.is_empty() {
        let subject =
            partition.map_or_else(|| format!("topic {topic}"), |partition| format!("partition {topic}-{partition}"));
        return Err(Failure::msg(format!("{subject} does not exist")));
    }
    let changed = selected.into_iter().filter(|assignment| assignment.replicas != to);
    Ok(changed
        .map(|assignment| PlannedReassignment { current: assignment.clone(), target_replicas: to.to_vec() })
        .collect())
}

fn print_plan(moves: &[PlannedReassignment], format: OutputFormat) -> Result<(), Failure> {
    if format == OutputFormat::Json {
        return moves.iter().try_for_each(|one| {
            let ReplicaAssignment { topic, partition, replicas } = &one.current;
            output::print_json_line(
                &json!({"topic": topic, "partition": partition, "from": replicas, "to": one.target_replicas}),
            )
        });
    }
    if moves.is_empty() {
        return output::print_line("no reassignments are needed");
    }
    let ids = |nodes: &[i32]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let row = |one: &PlannedReassignment| {
        let is_copied = one.target_replicas.iter().any(|node| !one.current.replicas.contains(node));
        let cost = if is_copied { "copies" } else { "leader only" };
        vec![
            one.current.topic.clone(),
            one.current.partition.to_string(),
            ids(&one.current.replicas),
            ids(&one.target_replicas),
            cost.to_owned(),
        ]
    };
    output::print_table(
        &["TOPIC", "PARTITION", "REPLICAS", "TARGET REPLICAS", "COST"],
        &moves.iter().map(row).collect::<Vec<_>>(),
    )
}

/// Shows or cancels the reassignments in progress.
pub(super) async fn list_or_cancel(admin: &Admin, cancel: bool, format: OutputFormat) -> Result<(), Failure> {
    let moves = admin.reassignments().await?;
    if cancel {
        let all: Vec<_> = moves.iter().map(|one| (one.topic.clone(), one.partition, None)).collect();
        if !all.is_empty() {
            report_errors(admin.reassign(&all).await?)?;
        }
        return output::print_line(format_args!("canceled {} reassignments", all.len()));
    }
    if format == OutputFormat::Json {
        return moves.iter().try_for_each(|one| {
            output::print_json_line(&json!({
                "topic": one.topic, "partition": one.partition, "replicas": one.replicas, "adding": one.adding, "removing": one.removing,
            }))
        });
    }
    if moves.is_empty() {
        return output::print_line("no reassignments in progress");
    }
    let ids = |nodes: &[i32]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let row = |one: &client::Reassignment| {
        vec![one.topic.clone(), one.partition.to_string(), ids(&one.replicas), ids(&one.adding), ids(&one.removing)]
    };
    output::print_table(
        &["TOPIC", "PARTITION", "REPLICAS", "ADDING", "REMOVING"],
        &moves.iter().map(row).collect::<Vec<_>>(),
    )
}

/// Elects leaders for one partition, one topic or all partitions.
pub(super) async fn elect_leaders(
    admin: &Admin,
    topic: Option<String>,
    partition: Option<i32>,
    unclean: bool,
) -> Result<(), Failure> {
    let named = match (topic, partition) {
        (None, _) => None,
        (Some(topic), Some(partition)) => Some(vec![(topic, partition)]),
        (Some(topic), None) => {
            let described = names::find_topic(admin, &topic).await?;
            Some(described.partitions.iter().map(|partition| (topic.clone(), partition.partition)).collect())
        }
    };
    report_errors(admin.elect_leaders(named.as_deref(), unclean).await?)?;
    output::print_line("every eligible partition now has the leader you requested")
}

fn report_errors(errors: Vec<PartitionFailure>) -> Result<(), Failure> {
    let Some(first) = errors.first() else { return Ok(()) };
    let others = if errors.len() > 1 { format!(", and {} others", errors.len() - 1) } else { String::new() };
    Err(Failure::msg(format!("{}{others}", first.error)))
}
