//! `thalweg takeover`: migrates a running cluster node by node, from Apache Kafka to Thalweg or back, while clients
//! keep running.
//!
//! Each node keeps its ID, configuration and log directories, so it replicates only what it missed. The operator stops
//! and starts the processes. This command names the next node, and continues once all replicas are in sync again.

mod obstacles;
mod survey;

use clap::Args;
use cli_common::examples;
use cli_common::options::{Connection, Format};
use cli_common::output::{self, Failure};
use client::Admin;
use obstacles::PreflightFailure;
use serde_json::json;
use std::time::Duration;
use survey::{ClusterInventory, Member, NodeImplementation};

/// Interval between checks of whether a node has rejoined.
const LOOK: Duration = Duration::from_millis(500);

#[derive(Args)]
#[command(after_help = examples!("thalweg takeover --check", "thalweg takeover"))]
pub(crate) struct Takeover {
    /// Only run the preflight checks
    #[arg(long)]
    check: bool,
    /// Migrate back to Apache Kafka
    #[arg(long)]
    back: bool,
    /// Proceed even if topics with too few replicas, or the controllers, will be unavailable while a node is replaced
    #[arg(long)]
    with_pauses: bool,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

pub(crate) async fn run(command: Takeover) -> Result<(), Failure> {
    let (format, wanted) =
        (command.connection.output, if command.back { NodeImplementation::Kafka } else { NodeImplementation::Thalweg });
    let admin = Admin::new(command.connection.connect().await?);
    let mut survey = ClusterInventory::take(&admin).await?;
    let Some(mut next) = survey.next(wanted).cloned() else { return done(&survey, wanted, format) };
    let obstacles = obstacles::find(&survey, wanted, command.with_pauses);
    if !obstacles.is_empty() {
        return Err(refuse(&obstacles, format)?);
    }
    if command.check {
        return match format {
            Format::Json => output::json(&json!({"obstacles": []})),
            Format::Text => {
                output::line(format_args!("all preflight checks passed; run `thalweg takeover` to start the migration"))
            }
        };
    }
    loop {
        instruct(&next, wanted, format)?;
        survey = until_replaced(&admin, next.id, wanted).await;
        match format {
            Format::Json => output::json(&json!({"replaced": next.id}))?,
            Format::Text => {
                output::line(format_args!("node {} runs {wanted}, and every replica is in sync\n", next.id))?;
            }
        }
        match survey.next(wanted) {
            Some(following) => next = following.clone(),
            None => return done(&survey, wanted, format),
        }
    }
}

fn done(survey: &ClusterInventory, wanted: NodeImplementation, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => output::json(&json!({"done": true, "nodes": survey.members.len()})),
        Format::Text => output::line(format_args!("all {} nodes run {wanted}", survey.members.len())),
    }
}

/// Prints all failed preflight checks with their fixes.
fn refuse(obstacles: &[PreflightFailure], format: Format) -> Result<Failure, Failure> {
    for PreflightFailure { about, why, cure } in obstacles {
        match format {
            Format::Json => output::json(&json!({"about": about, "why": why, "cure": cure}))?,
            Format::Text => {
                output::line(format_args!("{}: {}", output::plain(about), output::plain(why)))?;
                output::line(format_args!("  {}", output::plain(cure)))?;
            }
        }
    }
    Ok(Failure::said(format!("{} preflight checks failed; nothing was changed", obstacles.len())))
}

fn instruct(next: &Member, wanted: NodeImplementation, format: Format) -> Result<(), Failure> {
    let (id, address, now) = (next.id, &next.address, wanted.other());
    if format == Format::Json {
        return output::json(&json!({"next": id, "address": address, "program": wanted.to_string()}));
    }
    output::line(format_args!("node {id} at {address} is next. On its machine:"))?;
    output::line(format_args!("  1. stop {now}, and wait until it has ended: it hands over what it leads"))?;
    output::line(match wanted {
        NodeImplementation::Thalweg => {
            "  2. thalweg server --config server.properties    # Kafka's own file, as the same user"
        }
        NodeImplementation::Kafka => {
            "  2. bin/kafka-server-start.sh server.properties    # the same file, as the same user"
        }
    })
}

/// Waits until the node runs the `wanted` implementation and the cluster is healthy. Requests may fail while the node
/// is down, and are retried.
async fn until_replaced(admin: &Admin, node: i32, wanted: NodeImplementation) -> ClusterInventory {
    loop {
        tokio::time::sleep(LOOK).await;
        match ClusterInventory::take(admin).await {
            Ok(survey) if survey.has(node, wanted) && survey.faults.is_empty() => return survey,
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "failed to inspect the cluster"),
        }
    }
}
