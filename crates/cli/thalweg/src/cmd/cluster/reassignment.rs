//! Commands for replica reassignment and leader election. A reassignment command prints its plan, and executes the plan
//! only if `--execute` is given.

use crate::invalid_value::InvalidValue;
use crate::names;
use admin_tools::plan::{
    ClusterLoad, DISK_CEILING_PERCENT, ExecutionOptions, PlannedReassignment, Reason,
    ReplicaAssignment, Schedule, plan_balance, plan_drain,
};
use clap::Args;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure};
use cli_common::progress::Progress;
use cli_common::signals::ShutdownSignals;
use cli_common::units::parse_size;
use client::{Admin, PartitionFailure};
use serde_json::json;
use std::io::Write;
use std::num::NonZeroUsize;

#[derive(Args)]
pub(crate) struct ExecutionArgs {
    /// Execute the plan and wait for it to complete, instead of only showing it
    #[arg(long)]
    execute: bool,
    /// Bytes per second that each broker may send, and receive, for new replicas, such as 100MiB
    #[arg(long, value_name = "SIZE", requires = "execute")]
    #[arg(default_value_t = ExecutionOptions::default().throttle_bytes_per_second)]
    #[arg(value_parser = parse_throttle)]
    throttle: i64,
    /// Number of partitions to copy at a time
    #[arg(long, value_name = "PARTITIONS", requires = "execute")]
    #[arg(default_value_t = ExecutionOptions::default().batch_size)]
    batch_size: NonZeroUsize,
}

fn parse_throttle(text: &str) -> Result<i64, InvalidValue> {
    match parse_size(text.strip_suffix("/s").unwrap_or(text))? {
        0 => Err(InvalidValue::ZeroThrottle),
        rate => Ok(rate),
    }
}

/// Shows the plan that drains broker `drained`, or else balances the cluster, and executes it if `args` say so.
pub(super) async fn balance_or_drain(
    admin: &Admin,
    drained: Option<i32>,
    args: &ExecutionArgs,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut cluster = admin_tools::plan::cluster_load(admin).await?;

    // Allow draining an unregistered broker if it still has replicas, because a broker can be unregistered before its
    // replicas are moved.
    if let Some(node) = drained
        && !has_replicas(&cluster, node)
    {
        names::check_brokers_exist(&admin.describe_cluster().await?, &[node])?;
    }
    if args.execute {
        admin_tools::plan::check_plan_can_start(admin, drained).await?;
    }

    if args.execute
        && let Some(node) = drained
    {
        // An impossible drain must not leave a cordon behind.
        plan_drain(&cluster, node).map_err(Failure::msg)?;

        let cordon = admin_tools::plan::cordon_for_drain(admin, node).await?;
        print_status(&cordon.to_string());
        cluster = admin_tools::plan::cluster_load(admin).await?;
    }

    warn_about_brokers(&cluster, drained);
    let moves = match drained {
        Some(node) => plan_drain(&cluster, node).map_err(Failure::msg)?,
        None => plan_balance(&cluster),
    };
    print_plan(&moves, format)?;
    if moves.is_empty() || !args.execute {
        return Ok(());
    }

    let options = ExecutionOptions {
        throttle_bytes_per_second: args.throttle,
        batch_size: args.batch_size,
        drained,
    };
    execute_with_progress(admin, &cluster, &moves, &options).await
}

fn has_replicas(cluster: &ClusterLoad, broker: i32) -> bool {
    cluster
        .assignments
        .iter()
        .any(|assignment| assignment.replicas.contains(&broker))
}

/// Warns about each broker, other than `drained`, that the plan gives no replicas or fewer than the others.
fn warn_about_brokers(cluster: &ClusterLoad, drained: Option<i32>) {
    let has_racks = cluster.brokers.values().any(|broker| broker.rack.is_some());

    for (id, broker) in &cluster.brokers {
        if drained == Some(*id) {
            continue;
        }

        if !broker.is_eligible && !broker.log_dirs.is_empty() {
            eprintln!(
                "thalweg: the plan skips broker {id}: it is cordoned; to use it again, run \
                 `thalweg config set --broker {id} --unset cordoned.log.dirs`"
            );
        } else if !broker.is_eligible {
            eprintln!(
                "thalweg: the plan skips broker {id}: it is offline, or has no usable log directory"
            );
        } else if broker.is_full() {
            eprintln!(
                "thalweg: broker {id} can take no more data: its disks are over {DISK_CEILING_PERCENT}% full"
            );
        } else if has_racks && broker.rack.is_none() {
            eprintln!(
                "thalweg: broker {id} has no rack, so it may get fewer replicas than the others: set its broker.rack"
            );
        }
    }
}

/// Executes `moves` with a progress bar, until they complete or a shutdown signal arrives.
async fn execute_with_progress(
    admin: &Admin,
    cluster: &ClusterLoad,
    moves: &[PlannedReassignment],
    options: &ExecutionOptions,
) -> Result<(), Failure> {
    let mut signals = ShutdownSignals::new()?;
    let progress = Progress::bar("reassigning partitions", moves.len());
    let report = |text: &str| {
        progress.set(count_completed(admin, moves));
        progress.suspend(|| print_status(text));
    };

    let schedule = Schedule::new(cluster, moves.to_vec());
    admin_tools::plan::execute_plan(admin, schedule, options, signals.next(), &report).await?;
    Ok(())
}

/// Counts the moves whose partition has its target replicas in the client's metadata.
fn count_completed(admin: &Admin, moves: &[PlannedReassignment]) -> u64 {
    // The execution refreshes the client's metadata for each batch before it reports.
    let metadata = admin.client().metadata();
    let is_completed = |planned: &&PlannedReassignment| {
        let partition = metadata.partition(&planned.current.topic, planned.current.partition);
        partition.is_some_and(|partition| partition.replicas == planned.target_replicas)
    };

    moves.iter().filter(is_completed).count() as u64
}

/// Prints a line to standard error. A failure is ignored, because a closed terminal must not prevent the cleanup.
fn print_status(text: &str) {
    drop(writeln!(std::io::stderr(), "thalweg: {text}"));
}

fn report_errors(errors: Vec<PartitionFailure>) -> Result<(), Failure> {
    Ok(PartitionFailure::check(errors)?)
}

/// Shows the plan that assigns `to` to one partition or to a whole topic, and starts it if `execute` is set.
pub(super) async fn move_partitions(
    admin: &Admin,
    topic: &str,
    partition: Option<i32>,
    to: &[i32],
    execute: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    let assignments = admin_tools::plan::replica_assignments(admin).await?;
    names::check_brokers_exist(&admin.describe_cluster().await?, to)?;

    let moves = plan_assignment(&assignments, topic, partition, to)?;
    print_plan(&moves, format)?;
    if moves.is_empty() || !execute {
        return Ok(());
    }

    let mut targets = Vec::new();
    for planned in moves {
        let ReplicaAssignment {
            topic, partition, ..
        } = planned.current;
        targets.push((topic, partition, Some(planned.target_replicas)));
    }
    report_errors(admin.reassign(&targets).await?)
}

/// Returns a move to the brokers `to` for each selected partition that does not have those replicas already.
fn plan_assignment(
    assignments: &[ReplicaAssignment],
    topic: &str,
    partition: Option<i32>,
    to: &[i32],
) -> Result<Vec<PlannedReassignment>, Failure> {
    for (index, broker) in to.iter().enumerate() {
        if to[..index].contains(broker) {
            return Err(Failure::msg(format!(
                "--to lists broker {broker} twice: each replica must be on a different broker"
            )));
        }
    }

    let is_selected = |assignment: &&ReplicaAssignment| {
        assignment.topic == topic
            && partition.is_none_or(|partition| partition == assignment.partition)
    };
    let selected: Vec<&ReplicaAssignment> = assignments.iter().filter(is_selected).collect();
    if selected.is_empty() {
        let subject = match partition {
            Some(partition) => format!("partition {topic}-{partition}"),
            None => format!("topic {topic}"),
        };
        return Err(Failure::msg(format!("{subject} does not exist")));
    }

    // The order counts as a change too, because the first replica is the preferred leader.
    let changed = selected
        .into_iter()
        .filter(|assignment| assignment.replicas != to);
    Ok(changed
        .map(|assignment| PlannedReassignment {
            current: assignment.clone(),
            target_replicas: to.to_vec(),
            reason: Reason::Requested,
        })
        .collect())
}

fn print_plan(moves: &[PlannedReassignment], format: OutputFormat) -> Result<(), Failure> {
    if format == OutputFormat::Json {
        return moves
            .iter()
            .try_for_each(|planned| output::print_json_line(&planned_move_to_json(planned)));
    }
    if moves.is_empty() {
        return output::print_line("no reassignments are needed");
    }

    let headings = [
        "TOPIC",
        "PARTITION",
        "REPLICAS",
        "TARGET REPLICAS",
        "COST",
        "REASON",
    ];
    let rows: Vec<_> = moves.iter().map(planned_move_row).collect();
    output::print_table(&headings, &rows)
}

fn planned_move_to_json(planned: &PlannedReassignment) -> serde_json::Value {
    let current = &planned.current;
    json!({
        "topic": current.topic, "partition": current.partition, "from": current.replicas,
        "to": planned.target_replicas, "reason": planned.reason.to_string(),
    })
}

fn planned_move_row(planned: &PlannedReassignment) -> Vec<String> {
    let adds_replicas = planned.added_replicas().next().is_some();
    let cost = if adds_replicas {
        "copies"
    } else {
        "leader only"
    };

    vec![
        planned.current.topic.clone(),
        planned.current.partition.to_string(),
        format_broker_ids(&planned.current.replicas),
        format_broker_ids(&planned.target_replicas),
        cost.to_owned(),
        planned.reason.to_string(),
    ]
}

fn format_broker_ids(brokers: &[i32]) -> String {
    let ids: Vec<String> = brokers.iter().map(ToString::to_string).collect();
    ids.join(",")
}

/// Shows or cancels the reassignments in progress.
pub(super) async fn list_or_cancel(
    admin: &Admin,
    cancel: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    let moves = admin.reassignments().await?;
    if cancel {
        return cancel_reassignments(admin, &moves, format).await;
    }

    if format == OutputFormat::Json {
        return moves.iter().try_for_each(|reassignment| {
            output::print_json_line(&reassignment_to_json(reassignment))
        });
    }
    if moves.is_empty() {
        return output::print_line("no reassignments in progress");
    }

    let rows: Vec<_> = moves.iter().map(reassignment_row).collect();
    output::print_table(
        &["TOPIC", "PARTITION", "REPLICAS", "ADDING", "REMOVING"],
        &rows,
    )
}

async fn cancel_reassignments(
    admin: &Admin,
    moves: &[client::Reassignment],
    format: OutputFormat,
) -> Result<(), Failure> {
    // A reassignment without target replicas cancels the one in progress.
    let cancellations: Vec<_> = moves
        .iter()
        .map(|reassignment| (reassignment.topic.clone(), reassignment.partition, None))
        .collect();
    if !cancellations.is_empty() {
        report_errors(admin.reassign(&cancellations).await?)?;
    }

    let count = cancellations.len();
    output::print_result(
        format,
        json!({"canceled": count}),
        format_args!("canceled {count} reassignments"),
    )
}

fn reassignment_to_json(reassignment: &client::Reassignment) -> serde_json::Value {
    json!({
        "topic": reassignment.topic, "partition": reassignment.partition, "replicas": reassignment.replicas,
        "adding": reassignment.adding, "removing": reassignment.removing,
    })
}

fn reassignment_row(reassignment: &client::Reassignment) -> Vec<String> {
    vec![
        reassignment.topic.clone(),
        reassignment.partition.to_string(),
        format_broker_ids(&reassignment.replicas),
        format_broker_ids(&reassignment.adding),
        format_broker_ids(&reassignment.removing),
    ]
}

/// Returns the partitions that `--topic` and `--partition` select, or `None` for all partitions.
pub(super) async fn select_partitions(
    admin: &Admin,
    topic: Option<String>,
    partition: Option<i32>,
) -> Result<Option<Vec<(String, i32)>>, Failure> {
    let Some(topic) = topic else {
        return Ok(None);
    };
    if let Some(partition) = partition {
        return Ok(Some(vec![(topic, partition)]));
    }

    let described = names::find_topic(admin, &topic).await?;
    let partitions = described
        .partitions
        .iter()
        .map(|metadata| (topic.clone(), metadata.partition))
        .collect();
    Ok(Some(partitions))
}

/// Runs `cluster elect --unclean --dry-run`.
pub(super) async fn print_unclean_elections(
    admin: &Admin,
    partitions: Option<&[(String, i32)]>,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut lines = Vec::new();
    let mut rows = Vec::new();
    for election in admin.plan_unclean_elections(partitions).await? {
        let can_elect = election.outcome.is_ok();
        let outcome = election.outcome.unwrap_or_else(|error| error.to_string());

        lines.push(format!(
            "{}-{}: {outcome}",
            election.topic, election.partition
        ));
        rows.push(json!({
            "topic": election.topic,
            "partition": election.partition,
            "can_elect": can_elect,
            "outcome": outcome,
        }));
    }

    if lines.is_empty() {
        lines.push("every selected partition has a leader".to_owned());
    }
    lines.push("this was a dry run; nothing has changed".to_owned());
    output::print_result(format, json!({"elections": rows}), lines.join("\n"))
}

/// Runs `cluster elect`.
pub(super) async fn elect_leaders(
    admin: &Admin,
    partitions: Option<&[(String, i32)]>,
    unclean: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    report_errors(admin.elect_leaders(partitions, unclean).await?)?;
    output::print_result(
        format,
        json!({"elected": true}),
        "every eligible partition now has the leader you requested",
    )
}
