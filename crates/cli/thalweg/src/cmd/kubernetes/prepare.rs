//! `thalweg kubernetes prepare`: the init container of a node.
//!
//! An empty volume does not show whether the cluster is new or the pod has lost its disk. A ConfigMap with the cluster
//! ID decides this, because the API server lets only one request create it:
//!
//! 1. If the ConfigMap does not exist, the first controller stores a random ID on its volume, and then creates the
//!    ConfigMap with it. The other nodes wait.
//! 2. The node whose volume has the ConfigMap's ID formats itself as the only voter, and deletes the stored ID. A crash
//!    between the steps is harmless, because the next attempt finds the stored ID.
//! 3. Any other empty volume, including a later one of the first controller, is formatted without voters and with a new
//!    directory ID. Such a node cannot elect itself, and joins the existing quorum (KIP-853).
//!
//! A formatted node recreates a missing ConfigMap from its own cluster ID.

use super::api::KubernetesApi;
use super::release::{Release, ReleaseArgs};
use crate::cmd::kubernetes::retry::RETRY_INTERVAL;
use crate::cmd::storage::{load_config, load_meta_properties, new_cluster_id};
use clap::Args;
use cli_common::output::{Failure, print_line};
use partition_log::MetaProperties;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The file in which the first controller stores the ID that it proposes. It is next to the metadata log directory.
const PROPOSAL_FILE: &str = "proposed-cluster-id";

#[derive(Args)]
pub(crate) struct PrepareArgs {
    /// The node's server.properties
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    #[command(flatten)]
    release: ReleaseArgs,
    /// Write the rack to this file
    #[arg(long, value_name = "FILE", requires_all = ["rack_label", "kubernetes_node"])]
    rack_file: Option<PathBuf>,
    /// The label of the Kubernetes node whose value is the rack
    #[arg(long, value_name = "NAME", requires = "rack_file")]
    rack_label: Option<String>,
    /// The Kubernetes node that runs this pod
    #[arg(long, value_name = "NAME", requires = "rack_file")]
    kubernetes_node: Option<String>,
}

/// Prepares a pod's volume: writes the rack file, and formats the volume with the cluster's ID unless it is formatted.
/// The first controller proposes that ID for a new cluster. Can be repeated after a crash.
pub(super) async fn run(args: &PrepareArgs) -> Result<(), Failure> {
    let release = Release::from_pod(&args.release)?;

    // Write the rack first, because the configuration refers to its file.
    if let (Some(file), Some(label), Some(node)) =
        (&args.rack_file, &args.rack_label, &args.kubernetes_node)
    {
        let rack = look_up_rack(&release.api, node, label).await?;
        std::fs::write(file, rack).map_err(file_error(file))?;
    }

    let config = load_config(&args.config, &[])?;
    let dir = &config.metadata_log_dir;
    let proposal_file = dir.with_file_name(PROPOSAL_FILE);

    if let Some(MetaProperties { cluster_id, .. }) = load_meta_properties(dir)? {
        check_or_restore_cluster_id(&release, &cluster_id).await?;
        print_line(format_args!("the volume belongs to cluster {cluster_id}"))?;
    } else {
        // Store the proposal on the volume before creating the ConfigMap, so that a retry after a crash still
        // recognizes the ID as its own.
        let is_first_controller = config.node_id == args.release.first_controller;
        if is_first_controller && release.cluster_id().await?.is_none() {
            let proposed_id = propose_cluster_id(&proposal_file)?;
            release.record_cluster_id(&proposed_id).await?;
        }

        let cluster_id = wait_for_cluster_id(&release).await?;
        // Only the volume that proposed the cluster's ID may start the quorum. Any other, even a later one of
        // the same node, must join it (KIP-853).
        let is_first_voter = read_proposal(&proposal_file)?.as_ref() == Some(&cluster_id);
        format(&args.config, &cluster_id, is_first_voter)?;
    }

    // Remove the proposal only now that the volume is formatted: until then, a retry needs it.
    match std::fs::remove_file(&proposal_file) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(file_error(&proposal_file)(error)),
        _ => Ok(()),
    }
}

/// Returns the value of a Kubernetes node's label. Returns an empty string, which means no rack, if it has no such
/// label, as in most development clusters.
async fn look_up_rack(api: &KubernetesApi, node: &str, label: &str) -> Result<String, Failure> {
    let object = api.get(&format!("/api/v1/nodes/{node}")).await?;
    let object =
        object.ok_or_else(|| Failure::msg(format!("Kubernetes node {node} does not exist")))?;

    let rack = object["metadata"]["labels"][label]
        .as_str()
        .unwrap_or_default();
    if rack.is_empty() {
        tracing::warn!(
            node,
            label,
            "the Kubernetes node lacks the label; this broker has no rack"
        );
    }
    Ok(rack.to_owned())
}

/// Waits until the ConfigMap exists, and returns its cluster ID.
async fn wait_for_cluster_id(release: &Release<'_>) -> Result<String, Failure> {
    let mut is_reported = false;
    loop {
        if let Some(cluster_id) = release.cluster_id().await? {
            return Ok(cluster_id);
        }

        if !is_reported {
            is_reported = true;
            print_line(format_args!(
                "waiting for node {} to create ConfigMap {}",
                release.args.first_controller,
                release.cluster_id_name()
            ))?;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Fails if the ConfigMap names a cluster other than `cluster_id`. Creates it if it is missing.
async fn check_or_restore_cluster_id(
    release: &Release<'_>,
    cluster_id: &str,
) -> Result<(), Failure> {
    if release.cluster_id().await?.is_none() {
        release.record_cluster_id(cluster_id).await?;
    }

    let recorded = wait_for_cluster_id(release).await?;
    if recorded == cluster_id {
        return Ok(());
    }
    Err(Failure::msg(format!(
        "the volume belongs to cluster {cluster_id}, but ConfigMap {} names cluster {recorded}. If the volume has the \
         data that you want, put its cluster ID in the ConfigMap. Deleting the volume instead destroys its records",
        release.cluster_id_name()
    )))
}

fn read_proposal(file: &Path) -> Result<Option<String>, Failure> {
    match std::fs::read_to_string(file) {
        Ok(cluster_id) => Ok(Some(cluster_id)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(file_error(file)(error)),
    }
}

/// Returns the ID in `file`, after durably storing a new one if there is none. An earlier proposal is never replaced,
/// because the request that carried it may still succeed.
fn propose_cluster_id(file: &Path) -> Result<String, Failure> {
    if let Some(earlier) = read_proposal(file)? {
        return Ok(earlier);
    }

    let cluster_id = new_cluster_id()?.to_string();
    write_durably(file, &cluster_id).map_err(file_error(file))?;
    Ok(cluster_id)
}

/// Writes `file` through a temporary file, so that it is either missing or complete after a crash.
fn write_durably(file: &Path, text: &str) -> io::Result<()> {
    let temporary = file.with_extension("tmp");
    let mut output = File::create(&temporary)?;
    output.write_all(text.as_bytes())?;
    output.sync_all()?;

    std::fs::rename(&temporary, file)?;
    if let Some(dir) = file.parent() {
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

/// Runs `thalweg storage format`, so that the pod's log shows a command that you can look up.
fn format(config: &Path, cluster_id: &str, is_first_voter: bool) -> Result<(), Failure> {
    let quorum = if is_first_voter {
        "--standalone"
    } else {
        "--no-initial-controllers"
    };
    let cluster_id = format!("--cluster-id={cluster_id}");
    let config = format!("--config={}", config.display());
    let words = [
        "storage",
        "format",
        "--ignore-formatted",
        quorum,
        &cluster_id,
        &config,
    ];

    print_line(format_args!("thalweg {}", words.join(" ")))?;
    let status = Command::new(std::env::current_exe()?)
        .args(words)
        .status()?;

    if status.success() {
        Ok(())
    } else {
        Err(Failure::msg(format!(
            "failed to format the volume: {status}"
        )))
    }
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::msg(format!("{}: {error}", path.display()))
}
