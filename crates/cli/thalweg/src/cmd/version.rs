//! `thalweg version`: the versions of this executable and of a cluster.

use crate::broker_queries::{BrokerQueries, check_code};
use clap::Args;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure, sanitize_for_terminal};
use client::{Admin, Channel, Client, Error};
use metadata::{METADATA_VERSION, MetadataVersion};
use protocol::custom_tagged_fields::NODE_VERSION_TAG;
use protocol::messages::describe_cluster_request::DescribeClusterRequest;
use protocol::wire::UnknownTags;
use serde_json::{Value, json};
use std::time::Duration;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// How long to look for a local node if the user selected no cluster.
const LOCAL_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Args)]
#[command(after_help = examples!("thalweg version", "thalweg version --client"))]
pub(crate) struct VersionArgs {
    /// Show only the version of this executable, without connecting
    #[arg(long)]
    client: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

/// Prints the client's version even if the cluster is unreachable. That is an error only if the user selected a
/// cluster.
pub(crate) async fn run(args: VersionArgs) -> Result<(), Failure> {
    let target = platform::target_name();
    let build = if cfg!(debug_assertions) {
        "debug"
    } else {
        "release"
    };
    if args.connection.output == OutputFormat::Text {
        output::print_line(format_args!("thalweg {VERSION} ({target}, {build} build)"))?;
    }

    let cluster = if args.client {
        Ok(None)
    } else {
        describe_cluster(&args.connection).await
    };
    let description = cluster.as_ref().ok().and_then(Option::as_ref);

    if args.connection.output == OutputFormat::Json {
        output::print_json_line(
            &json!({"version": VERSION, "target": target, "build": build, "cluster": description}),
        )?;
    } else if let Some(description) = description {
        print_cluster(description)?;
    }
    cluster.map(drop)
}

async fn connect(connection: &ConnectionArgs) -> Result<Option<Client>, Failure> {
    if connection.selected_bootstrap_servers()?.is_some() {
        return connection.connect().await.map(Some);
    }
    // It is normal that no node runs on this machine, so the error is dropped.
    let timeout = connection.explicit_timeout().unwrap_or(LOCAL_PROBE_TIMEOUT);
    Ok(tokio::time::timeout(timeout, connection.connect())
        .await
        .ok()
        .and_then(Result::ok))
}

/// Returns the cluster's ID, its `metadata.version` and each broker's version as JSON, or `None` without a cluster.
async fn describe_cluster(connection: &ConnectionArgs) -> Result<Option<Value>, Failure> {
    let Some(client) = connect(connection).await? else {
        return Ok(None);
    };

    let features = Admin::new(client.clone()).features().await?;
    let level = features
        .iter()
        .find(|feature| feature.name == METADATA_VERSION)
        .and_then(|feature| feature.finalized);
    let release = level.map(|level| match MetadataVersion::from_level(level) {
        Some(version) => version.name().to_owned(),
        None => format!("level {level}"),
    });

    let metadata = client.metadata();
    let queries = BrokerQueries::new(&client, connection.explicit_timeout());
    let query = async |_: i32, channel: &Channel| thalweg_version(channel).await;
    let versions = queries
        .on_each("versions", metadata.brokers.keys().copied(), query)
        .await;
    queries.print_warnings();

    let brokers = metadata.brokers.values().map(|broker| {
        let version = versions.get(&broker.id);
        json!({"id": broker.id, "address": broker.address(), "reachable": version.is_some(), "thalweg_version": version})
    });
    Ok(Some(
        json!({"id": metadata.cluster_id, "metadata_version": release, "brokers": brokers.collect::<Vec<_>>()}),
    ))
}

/// Returns `None` for other implementations, because Kafka's protocol has no field for a broker's version.
async fn thalweg_version(channel: &Channel) -> Result<Option<String>, Error> {
    // Brokers before Kafka 2.8 do not support DescribeCluster.
    let Ok(version) = channel.negotiate_version::<DescribeClusterRequest>(0..=i16::MAX) else {
        return Ok(None);
    };

    let request = DescribeClusterRequest {
        unknown_tags: UnknownTags::single(NODE_VERSION_TAG, Vec::new()),
        ..Default::default()
    };
    let frame = channel.send(&request, version).await?;

    let response = frame.decode()?;
    check_code("cannot describe the cluster", response.error_code)?;
    Ok(response
        .unknown_tags
        .get(NODE_VERSION_TAG)
        .map(|text| String::from_utf8_lossy(text).into_owned()))
}

fn print_cluster(cluster: &Value) -> Result<(), Failure> {
    let text =
        |value: &Value| sanitize_for_terminal(value.as_str().unwrap_or("unknown")).into_owned();
    let id = text(&cluster["id"]);
    let release = text(&cluster["metadata_version"]);
    output::print_line(format_args!("cluster {id}, {METADATA_VERSION} {release}"))?;

    let mut rows = Vec::new();
    for broker in cluster["brokers"].as_array().into_iter().flatten() {
        let version = match broker["thalweg_version"].as_str() {
            Some(version) => format!("Thalweg {version}"),
            None if broker["reachable"] == true => "not Thalweg; version not reported".to_owned(),
            None => "-".to_owned(),
        };
        rows.push(vec![
            broker["id"].to_string(),
            text(&broker["address"]),
            version,
        ]);
    }
    output::print_table(&["BROKER", "ADDRESS", "VERSION"], &rows)
}
