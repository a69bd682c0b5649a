//! `thalweg cluster`.

mod controllers;
mod describe;
mod health;
mod look;
mod moves;

use clap::Subcommand;
use cli_common::examples;
use cli_common::options::{Connection, Format, feature};
use cli_common::output::{self, Failure};
use client::{Admin, FeatureLevel};
use metadata::MetadataVersion;
use moves::Aim;
use serde_json::{Value, json};

#[derive(Subcommand)]
pub(crate) enum Cluster {
    /// Show nodes, their roles, racks and lag, under-replicated partitions, and features
    #[command(visible_alias = "info", aliases = ["metadata", "status", "show"], after_help = examples!("thalweg cluster describe"))]
    Describe {
        #[command(flatten)]
        connection: Connection,
    },
    /// Say what is wrong, and why; fails when something is
    #[command(after_help = examples!("thalweg cluster health"))]
    Health {
        #[command(flatten)]
        connection: Connection,
    },
    /// Move all replicas off a broker
    #[command(after_help = examples!("thalweg cluster drain 3", "thalweg cluster drain 3 --execute"))]
    Drain {
        /// The broker's id
        broker: i32,
        /// Carry the plan out; it is only shown otherwise
        #[arg(long)]
        execute: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Give all brokers the same share of replicas and leaders
    #[command(after_help = examples!("thalweg cluster balance --execute"))]
    Balance {
        /// Carry the plan out; it is only shown otherwise
        #[arg(long)]
        execute: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Move a topic, or one of its partitions, to other brokers
    #[command(alias = "reassign", after_help = examples!("thalweg cluster move rides -p 0 --to 1 --execute"))]
    Move {
        /// The topic
        topic: String,
        /// The partition's number [default: all of the topic]
        #[arg(long, short)]
        partition: Option<i32>,
        /// Ids of the brokers, the preferred leader first
        #[arg(long, required = true, value_delimiter = ',', value_name = "BROKERS")]
        to: Vec<i32>,
        /// Carry the plan out; it is only shown otherwise
        #[arg(long)]
        execute: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show what is being moved
    #[command(after_help = examples!("thalweg cluster moves", "thalweg cluster moves --cancel"))]
    Moves {
        /// Cancel all of it: partitions keep the replicas that they had before
        #[arg(long)]
        cancel: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Give partitions back to their preferred leaders
    #[command(alias = "elect-leaders", after_help = examples!("thalweg cluster elect", "thalweg cluster elect --topic rides"))]
    Elect {
        /// Of this topic only
        #[arg(long, short)]
        topic: Option<String>,
        /// Of this partition only
        #[arg(long, short, requires = "topic")]
        partition: Option<i32>,
        /// Let any replica lead where none that is in sync can; records may be lost
        #[arg(long)]
        unclean: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show the log dirs of brokers: their sizes, free space, and those that are offline
    #[command(aliases = ["logdirs", "disks"], after_help = examples!(
        "thalweg cluster log-dirs",
        "thalweg cluster log-dirs 1 --replicas",
    ))]
    LogDirs {
        /// Ids of brokers [default: all]
        broker: Vec<i32>,
        /// Also each replica
        #[arg(long)]
        replicas: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show how far each controller and broker has the metadata
    #[command(after_help = examples!("thalweg cluster quorum"))]
    Quorum {
        #[command(flatten)]
        connection: Connection,
    },
    /// Show the features of the cluster, or change their levels
    #[command(after_help = examples!(
        "thalweg cluster features",
        "thalweg cluster features --release 4.4 --dry-run",
        "thalweg cluster features --set group.version=1",
    ))]
    Features {
        /// Raise all features to those of this release
        #[arg(long, alias = "release-version", value_parser = release)]
        release: Option<MetadataVersion>,
        /// Set the level of a feature; may be repeated
        #[arg(long, alias = "feature", value_name = "NAME=LEVEL", value_parser = feature)]
        set: Vec<(String, i16)>,
        /// Go down to lower levels
        #[arg(long)]
        downgrade: bool,
        /// Only check whether they could be changed
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show the APIs that brokers serve, and in which versions
    #[command(after_help = examples!("thalweg cluster api-versions"))]
    ApiVersions {
        #[command(flatten)]
        connection: Connection,
    },
    /// Let a controller that runs vote in the metadata quorum
    #[command(after_help = examples!("thalweg cluster add-controller 4"))]
    AddController {
        /// The controller's id
        controller: i32,
        /// Where the other controllers reach it [default: where it says]
        #[arg(long, value_name = "HOST:PORT")]
        at: Option<String>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Take a controller out of the voters of the metadata quorum
    #[command(after_help = examples!("thalweg cluster remove-controller 4"))]
    RemoveController {
        /// The controller's id
        controller: i32,
        #[command(flatten)]
        connection: Connection,
    },
    /// Take a broker that is gone for good out of the cluster
    #[command(after_help = examples!("thalweg cluster unregister 3"))]
    Unregister {
        /// The broker's id
        broker: i32,
        #[command(flatten)]
        connection: Connection,
    },
}

/// Reads a release, or a level of metadata.version by its name.
fn release(text: &str) -> Result<MetadataVersion, String> {
    MetadataVersion::from_name(text).ok_or_else(|| "expected a Kafka release from 3.3 to 4.4".to_owned())
}

impl Cluster {
    pub(crate) fn connection(&self) -> &Connection {
        match self {
            Cluster::Describe { connection }
            | Cluster::Health { connection }
            | Cluster::Drain { connection, .. }
            | Cluster::Balance { connection, .. }
            | Cluster::Move { connection, .. }
            | Cluster::Moves { connection, .. }
            | Cluster::LogDirs { connection, .. }
            | Cluster::Quorum { connection }
            | Cluster::Features { connection, .. }
            | Cluster::ApiVersions { connection }
            | Cluster::AddController { connection, .. }
            | Cluster::RemoveController { connection, .. }
            | Cluster::Unregister { connection, .. }
            | Cluster::Elect { connection, .. } => connection,
        }
    }
}

pub(crate) async fn run(command: Cluster) -> Result<(), Failure> {
    let connection = command.connection();
    let format = connection.output;
    let admin = Admin::new(connection.connect().await?);
    match command {
        Cluster::Describe { .. } => describe::run(&admin, format).await,
        Cluster::Health { .. } => health::run(&admin, format).await,
        Cluster::Drain { broker, execute, .. } => moves::plan(&admin, &Aim::Drain(broker), execute, format).await,
        Cluster::Balance { execute, .. } => moves::plan(&admin, &Aim::Balance, execute, format).await,
        Cluster::Move { topic, partition, to, execute, .. } => {
            moves::plan(&admin, &Aim::Place { topic, partition, to }, execute, format).await
        }
        Cluster::Moves { cancel, .. } => moves::progress(&admin, cancel, format).await,
        Cluster::Elect { topic, partition, unclean, .. } => moves::elect(&admin, topic, partition, unclean).await,
        Cluster::LogDirs { broker, replicas, .. } => look::log_dirs(&admin, &broker, replicas, format).await,
        Cluster::Quorum { .. } => look::quorum(&admin, format).await,
        Cluster::Features { release, set, downgrade, dry_run, .. } => {
            look::features(&admin, look::FeatureChange { release, set, downgrade, dry_run }, format).await
        }
        Cluster::ApiVersions { .. } => look::api_versions(&admin, format).await,
        Cluster::AddController { controller, at, .. } => {
            controllers::add(&admin, controller, at.as_deref(), format).await
        }
        Cluster::RemoveController { controller, .. } => controllers::remove(&admin, controller, format).await,
        Cluster::Unregister { broker, .. } => unregister(&admin, broker, format).await,
    }
}

async fn unregister(admin: &Admin, broker: i32, format: Format) -> Result<(), Failure> {
    if admin.describe_cluster().await?.brokers.iter().any(|(node, is_fenced)| node.id == broker && !is_fenced) {
        return Err(Failure::said(format!("broker {broker} is still active: drain and stop it first")));
    }
    admin.unregister_broker(broker).await?;
    match format {
        Format::Json => output::json(&json!({"broker": broker, "unregistered": true})),
        Format::Text => output::line(format_args!("broker {broker} is not part of the cluster any more")),
    }
}

const FEATURE_HEADINGS: [&str; 3] = ["FEATURE", "FINALIZED", "SUPPORTED"];

fn feature_row(feature: &FeatureLevel) -> Vec<String> {
    let supported = feature.supported.map(|(min, max)| format!("{min}-{max}")).unwrap_or_default();
    vec![feature.name.clone(), feature.finalized.map(|level| level.to_string()).unwrap_or_default(), supported]
}

fn feature_as_json(feature: &FeatureLevel) -> Value {
    json!({
        "name": feature.name, "finalized": feature.finalized,
        "supported": feature.supported.map(|(min, max)| json!([min, max])),
    })
}
