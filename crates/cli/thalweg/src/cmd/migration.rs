//! `thalweg migrate`: migrates a running cluster node by node, from Apache Kafka to Thalweg or back, while clients keep
//! running.
//!
//! Each node keeps its ID, configuration and log directories, so it only has to replicate the records that were written
//! while it was down. The operator stops and starts the processes. This command tells the operator which node to
//! replace next, and then waits until all replicas are in sync again.

mod inventory;
mod message_formats;
mod preflight;

use clap::Args;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use cli_common::progress::Progress;
use client::Admin;
use inventory::{ClusterInventory, NodeImplementation, NodeInfo};
use preflight::PreflightFailure;
use serde_json::json;
use std::time::Duration;

/// Interval between checks of whether a node has rejoined.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args)]
#[command(after_help = examples!("thalweg migrate --check", "thalweg migrate"))]
pub(crate) struct MigrationArgs {
    /// Only run the preflight checks
    #[arg(long)]
    check: bool,
    /// Migrate back to Apache Kafka
    #[arg(long)]
    rollback: bool,
    /// Proceed even if replacing a node will cause temporary downtime for the controllers or for topics with too few
    /// replicas
    #[arg(long)]
    allow_downtime: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

pub(crate) async fn run(command: MigrationArgs) -> Result<(), Failure> {
    let format = command.connection.output;
    let target = if command.rollback {
        NodeImplementation::Kafka
    } else {
        NodeImplementation::Thalweg
    };

    let admin = Admin::new(command.connection.connect().await?);
    let inventory = ClusterInventory::collect(&admin).await?;
    let Some(first) = inventory.next_node_to_migrate(target) else {
        return print_migration_complete(&inventory, target, format);
    };

    let mut failures = preflight::run_checks(&inventory, target, command.allow_downtime);
    // Reading from a replica that is offline would only time out.
    if target == NodeImplementation::Thalweg && inventory.problems.is_empty() {
        failures.extend(message_formats::check(&admin, &inventory).await?);
    }
    if !failures.is_empty() {
        print_preflight_failures(&failures, format)?;
        return Err(Failure::msg(format!(
            "{} preflight checks failed; nothing was changed",
            failures.len()
        )));
    }

    if command.check {
        return match format {
            OutputFormat::Json => output::print_json_line(&json!({"failed_checks": []})),
            OutputFormat::Text => output::print_line(format_args!(
                "all preflight checks passed; run `thalweg migrate` to start the migration"
            )),
        };
    }

    replace_nodes(&admin, first.clone(), target, format).await
}

/// Guides the operator through the replacement of one node after another, from `first` until all run `target`.
async fn replace_nodes(
    admin: &Admin,
    first: NodeInfo,
    target: NodeImplementation,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut next = first;

    loop {
        print_instructions(&next, target, format)?;
        let inventory = wait_until_replaced(admin, next.id, target).await;

        match format {
            OutputFormat::Json => output::print_json_line(&json!({"replaced": next.id}))?,
            OutputFormat::Text => {
                output::print_line(format_args!(
                    "node {} runs {target}, and every replica is in sync\n",
                    next.id
                ))?;
            }
        }

        match inventory.next_node_to_migrate(target) {
            Some(following) => next = following.clone(),
            None => return print_migration_complete(&inventory, target, format),
        }
    }
}

fn print_migration_complete(
    inventory: &ClusterInventory,
    target: NodeImplementation,
    format: OutputFormat,
) -> Result<(), Failure> {
    match format {
        OutputFormat::Json => {
            output::print_json_line(&json!({"done": true, "nodes": inventory.members.len()}))
        }
        OutputFormat::Text => output::print_line(format_args!(
            "all {} nodes run {target}",
            inventory.members.len()
        )),
    }
}

/// Prints all failed preflight checks with their fixes.
fn print_preflight_failures(
    failures: &[PreflightFailure],
    format: OutputFormat,
) -> Result<(), Failure> {
    for failure in failures {
        let PreflightFailure {
            subject,
            reason,
            fix,
        } = failure;

        match format {
            OutputFormat::Json => {
                output::print_json_line(&json!({"subject": subject, "reason": reason, "fix": fix}))?
            }
            OutputFormat::Text => {
                output::print_line(format_args!(
                    "{}: {}",
                    output::sanitize_for_terminal(subject),
                    output::sanitize_for_terminal(reason)
                ))?;
                output::print_line(format_args!("  {}", output::sanitize_for_terminal(fix)))?;
            }
        }
    }

    Ok(())
}

fn print_instructions(
    next: &NodeInfo,
    target: NodeImplementation,
    format: OutputFormat,
) -> Result<(), Failure> {
    let id = next.id;
    let address = &next.address;
    if format == OutputFormat::Json {
        return output::print_json_line(
            &json!({"next": id, "address": address, "program": target.to_string()}),
        );
    }

    let current = target.other();
    output::print_line(format_args!(
        "node {id} at {address} is next. On its machine:"
    ))?;
    output::print_line(format_args!(
        "  1. stop {current} and wait for it to exit; it transfers its leaderships first"
    ))?;
    output::print_line(match target {
        NodeImplementation::Thalweg => {
            "  2. thalweg server --config server.properties    # reuse Kafka's config file and OS user"
        }
        NodeImplementation::Kafka => {
            "  2. bin/kafka-server-start.sh server.properties    # reuse the config file and OS user"
        }
    })
}

/// Waits until the node runs the `target` implementation and the cluster is healthy. Requests may fail while the node
/// is down, and are retried.
async fn wait_until_replaced(
    admin: &Admin,
    node: i32,
    target: NodeImplementation,
) -> ClusterInventory {
    let _progress = Progress::spinner(format!(
        "waiting for node {node} to run {target} and catch up"
    ));
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match ClusterInventory::collect(admin).await {
            Ok(inventory) if inventory.node_runs(node, target) && inventory.problems.is_empty() => {
                return inventory;
            }
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "failed to inspect the cluster"),
        }
    }
}
