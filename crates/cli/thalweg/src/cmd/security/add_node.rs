//! `thalweg security add-node`: writes the directory of another node. The running nodes need no change, because they
//! trust the CA and give all node certificates the same user.

use super::cluster_state::{ClusterState, STATE_FILE};
use super::files::{self, CONFIG_FILE};
use super::node_config::write_node_dir;
use super::nodes::{Node, NodeRole, append_node};
use super::replacement::Replacement;
use crate::cmd::storage::format_joining_node;
use clap::Args;
use cli_common::options::OutputArgs;
use cli_common::options::OutputFormat;
use cli_common::output::{Failure, print_result};
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Args)]
pub(crate) struct AddNodeArgs {
    /// The node, as clients and other nodes reach it. PORT is the client port, as for `security init`
    #[arg(value_name = "HOST[:PORT]")]
    host: String,
    /// Make the node a controller as well as a broker; it joins the quorum by itself
    #[arg(long)]
    controller: bool,
    /// The directory created by `security init`
    #[arg(long, value_name = "DIR", default_value = files::DEFAULT_OUTPUT_DIR)]
    dir: PathBuf,
    #[command(flatten)]
    format: OutputArgs,
}

/// Creates the formatted directory of one more node, records it in the state file, and prints how to start it.
pub(super) fn run(args: &AddNodeArgs) -> Result<(), Failure> {
    let dir = &args.dir;
    let mut state = ClusterState::load(dir)?;
    let authority = state.signing_ca(dir)?;

    let role = if args.controller {
        NodeRole::BrokerAndController
    } else {
        NodeRole::Broker
    };
    append_node(&mut state.nodes, &args.host, role, &state.ports).map_err(Failure::msg)?;
    let node = state.nodes.last().expect("a node was just appended");

    let node_dir = dir.join(node.name());
    check_is_new(&node_dir, node)?;

    let config = write_node_dir(dir, node, &state, &authority)?;
    format_joining_node(&config, &state.cluster_id)?;

    // Write the state file last, so that it never lists a node whose directory is incomplete.
    let mut replacement = Replacement::new(dir);
    replacement.write(STATE_FILE, &state.to_json());
    replacement.apply()?;

    print_created(node, &node_dir, args.format.output)
}

/// Fails if the directory or the key file of `node` exists already.
fn check_is_new(node_dir: &Path, node: &Node) -> Result<(), Failure> {
    for path in [node_dir, &node_dir.with_extension("pem")] {
        if path.exists() {
            return Err(Failure::msg(format!(
                "cannot create node {}: {} exists, but the node is not in {STATE_FILE}. If an interrupted \
                 `add-node` left it, delete it and try again",
                node.id,
                path.display()
            )));
        }
    }
    Ok(())
}

/// Prints where a new node's files are, and how to start it.
fn print_created(node: &Node, node_dir: &Path, format: OutputFormat) -> Result<(), Failure> {
    let config_path = node_dir.join(CONFIG_FILE);
    let start = if node.is_loopback() {
        format!(
            "Start it:\n  thalweg server --config {}",
            config_path.display()
        )
    } else {
        format!(
            "Move the directory to {}, and start the node there:\n  thalweg server --config {}/{CONFIG_FILE}",
            node.host,
            node.name()
        )
    };

    print_result(
        format,
        json!({"id": node.id, "config": config_path}),
        format!(
            "Created node {} in {}. {start}",
            node.id,
            node_dir.display()
        ),
    )
}
