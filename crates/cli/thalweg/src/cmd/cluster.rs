//! `thalweg cluster`.

mod backup;
mod controllers;
mod describe;
mod feature_levels;
mod health;
mod inspect;
mod reassignment;
mod restore;

use crate::invalid_value::InvalidValue;
use clap::Subcommand;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat, parse_feature_level};
use cli_common::output::{self, Failure};
use client::Admin;
use metadata::MetadataVersion;
use reassignment::ExecutionArgs;
use restore::RestoreArgs;
use serde_json::json;

#[derive(Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show nodes, their roles, racks and lag, under-replicated partitions, and features
    #[command(visible_alias = "info", aliases = ["metadata", "status", "show"], after_help = examples!("thalweg cluster describe"))]
    Describe {
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Report cluster problems and their causes; fails if there are any
    #[command(after_help = examples!("thalweg cluster health", "thalweg cluster health --wait --timeout 10m"))]
    Health {
        /// Wait up to --timeout for the cluster to become healthy
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Move all replicas off a broker, and keep new ones off it
    #[command(after_help = examples!("thalweg cluster drain 3", "thalweg cluster drain 3 --execute"))]
    Drain {
        /// The broker ID
        broker: i32,
        #[command(flatten)]
        execution: ExecutionArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Balance replicas, leaders and disk usage across brokers
    #[command(after_help = examples!("thalweg cluster balance --execute"))]
    Balance {
        #[command(flatten)]
        execution: ExecutionArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Move a topic, or one of its partitions, to other brokers
    #[command(alias = "reassign", after_help = examples!("thalweg cluster move rides -p 0 --to 1 --execute"))]
    Move {
        /// The topic
        topic: String,
        /// The partition [default: all partitions]
        #[arg(long, short)]
        partition: Option<i32>,
        /// Broker IDs, preferred leader first
        #[arg(long, required = true, value_delimiter = ',', value_name = "BROKERS")]
        to: Vec<i32>,
        /// Execute the plan instead of only showing it
        #[arg(long)]
        execute: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show reassignments in progress
    #[command(after_help = examples!("thalweg cluster moves", "thalweg cluster moves --cancel"))]
    Moves {
        /// Cancel all reassignments; partitions keep their original replicas
        #[arg(long)]
        cancel: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Elect preferred leaders
    #[command(alias = "elect-leaders", after_help = examples!("thalweg cluster elect", "thalweg cluster elect --topic rides", "thalweg cluster elect --topic rides --unclean --dry-run"))]
    Elect {
        /// Only this topic
        #[arg(long, short)]
        topic: Option<String>,
        /// Only this partition
        #[arg(long, short, requires = "topic")]
        partition: Option<i32>,
        /// Elect an out-of-sync replica if no in-sync one is available; may lose records
        #[arg(long)]
        unclean: bool,
        /// Show which replicas --unclean would elect and which records would be lost, and change nothing
        #[arg(long, requires = "unclean")]
        dry_run: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show brokers' log directories: size, free space and offline status
    #[command(aliases = ["logdirs", "disks"], after_help = examples!(
        "thalweg cluster log-dirs",
        "thalweg cluster log-dirs 1 --replicas",
    ))]
    LogDirs {
        /// Broker IDs [default: all]
        broker: Vec<i32>,
        /// Also show each replica
        #[arg(long)]
        replicas: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show the metadata replication status of controllers and brokers
    #[command(after_help = examples!("thalweg cluster quorum"))]
    Quorum {
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show or change the cluster's feature levels
    #[command(after_help = examples!(
        "thalweg cluster features",
        "thalweg cluster features --release 4.4 --dry-run",
        "thalweg cluster features --set group.version=1",
    ))]
    Features {
        /// Upgrade all features to the levels of this release
        #[arg(long, alias = "release-version", value_parser = parse_release)]
        release: Option<MetadataVersion>,
        /// Set the level of a feature; may be repeated
        #[arg(long, alias = "feature", value_name = "NAME=LEVEL", value_parser = parse_feature_level)]
        set: Vec<(String, i16)>,
        /// Allow feature levels to be lowered
        #[arg(long)]
        downgrade: bool,
        /// Validate the change without applying it
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show the latest backup in tiered storage and what it lacks, or take one; fails if it is missing or incomplete
    #[command(after_help = examples!("thalweg cluster backup", "thalweg cluster backup --now"))]
    Backup {
        /// Take a backup and wait for it
        #[arg(long)]
        now: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Restore a backup from tiered storage into a new, empty cluster, or selected topics into a running one
    #[command(after_help = examples!(
        "thalweg cluster restore --config server.properties --take-over",
        "thalweg cluster restore --config server.properties --from-prefix production/ --dry-run",
        "thalweg cluster restore --config server.properties --topics drivers --as drivers-restored",
    ))]
    Restore {
        #[command(flatten)]
        restore: RestoreArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show the API versions that brokers support
    #[command(after_help = examples!("thalweg cluster api-versions"))]
    ApiVersions {
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Add a running controller to the metadata quorum as a voter
    #[command(after_help = examples!("thalweg cluster add-controller 4"))]
    AddController {
        /// The controller ID
        controller: i32,
        /// Address for other controllers to connect to [default: its advertised address]
        #[arg(long, value_name = "HOST:PORT")]
        at: Option<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Remove a voter from the metadata quorum
    #[command(after_help = examples!("thalweg cluster remove-controller 4"))]
    RemoveController {
        /// The controller ID
        controller: i32,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Unregister a permanently removed broker
    #[command(after_help = examples!("thalweg cluster unregister 3"))]
    Unregister {
        /// The broker ID
        broker: i32,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

/// Parses a Kafka release number or a `metadata.version` name.
fn parse_release(text: &str) -> Result<MetadataVersion, InvalidValue> {
    MetadataVersion::from_name(text).ok_or(InvalidValue::Release)
}

impl ClusterCommand {
    pub(crate) fn connection(&self) -> &ConnectionArgs {
        match self {
            ClusterCommand::Describe { connection }
            | ClusterCommand::Health { connection, .. }
            | ClusterCommand::Drain { connection, .. }
            | ClusterCommand::Balance { connection, .. }
            | ClusterCommand::Move { connection, .. }
            | ClusterCommand::Moves { connection, .. }
            | ClusterCommand::LogDirs { connection, .. }
            | ClusterCommand::Quorum { connection }
            | ClusterCommand::Features { connection, .. }
            | ClusterCommand::Backup { connection, .. }
            | ClusterCommand::Restore { connection, .. }
            | ClusterCommand::ApiVersions { connection }
            | ClusterCommand::AddController { connection, .. }
            | ClusterCommand::RemoveController { connection, .. }
            | ClusterCommand::Unregister { connection, .. }
            | ClusterCommand::Elect { connection, .. } => connection,
        }
    }
}

pub(crate) async fn run(command: ClusterCommand) -> Result<(), Failure> {
    let connection = command.connection();
    let format = connection.output;

    // This comes before `connect`, because the cluster may not accept connections yet.
    if let ClusterCommand::Health { wait: true, .. } = command {
        return health::report(health::await_healthy(connection).await?, format);
    }

    let admin = Admin::new(connection.connect().await?);
    match command {
        ClusterCommand::Describe { .. } => describe::run(&admin, format).await,
        ClusterCommand::Health { .. } => health::report(
            admin_tools::check_health_with_mirrors(&admin).await?,
            format,
        ),
        ClusterCommand::Drain {
            broker, execution, ..
        } => reassignment::balance_or_drain(&admin, Some(broker), &execution, format).await,
        ClusterCommand::Balance { execution, .. } => {
            reassignment::balance_or_drain(&admin, None, &execution, format).await
        }
        ClusterCommand::Move {
            topic,
            partition,
            to,
            execute,
            ..
        } => reassignment::move_partitions(&admin, &topic, partition, &to, execute, format).await,
        ClusterCommand::Moves { cancel, .. } => {
            reassignment::list_or_cancel(&admin, cancel, format).await
        }
        ClusterCommand::Elect {
            topic,
            partition,
            unclean,
            dry_run,
            ..
        } => {
            let partitions = reassignment::select_partitions(&admin, topic, partition).await?;
            // The argument parser accepts `--dry-run` only together with `--unclean`.
            if dry_run {
                reassignment::print_unclean_elections(&admin, partitions.as_deref(), format).await
            } else {
                reassignment::elect_leaders(&admin, partitions.as_deref(), unclean, format).await
            }
        }
        ClusterCommand::LogDirs {
            broker, replicas, ..
        } => inspect::log_dirs(&admin, &broker, replicas, format).await,
        ClusterCommand::Quorum { .. } => inspect::print_quorum_status(&admin, format).await,
        ClusterCommand::Features {
            release,
            set,
            downgrade,
            dry_run,
            ..
        } => {
            let change = inspect::FeatureChange {
                release,
                set,
                downgrade,
                dry_run,
            };
            inspect::show_or_update_features(&admin, change, format).await
        }
        ClusterCommand::Backup { now, .. } => backup::run(&admin, now, format).await,
        ClusterCommand::Restore { restore, .. } => restore::run(&admin, restore, format).await,
        ClusterCommand::ApiVersions { .. } => inspect::api_versions(&admin, format).await,
        ClusterCommand::AddController { controller, at, .. } => {
            controllers::add_controller(&admin, controller, at.as_deref(), format).await
        }
        ClusterCommand::RemoveController { controller, .. } => {
            controllers::remove_controller(&admin, controller, format).await
        }
        ClusterCommand::Unregister { broker, .. } => {
            unregister_broker(&admin, broker, format).await
        }
    }
}

async fn unregister_broker(
    admin: &Admin,
    broker: i32,
    format: OutputFormat,
) -> Result<(), Failure> {
    let brokers = admin.describe_cluster().await?.brokers;
    let is_active = brokers
        .iter()
        .any(|(node, is_fenced)| node.id == broker && !is_fenced);
    if is_active {
        return Err(Failure::msg(format!(
            "broker {broker} is still active: drain and stop it first"
        )));
    }

    admin.unregister_broker(broker).await?;
    match format {
        OutputFormat::Json => {
            output::print_json_line(&json!({"broker": broker, "unregistered": true}))
        }
        OutputFormat::Text => output::print_line(format_args!("unregistered broker {broker}")),
    }
}
