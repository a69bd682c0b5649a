//! `thalweg security add-node`: writes the directory of another node. The running nodes need no change, because they
//! trust the CA and give all node certificates the same user.

use super::cluster_state::{ClusterState, STATE_FILE};
use super::files::{self, CONFIG_FILE};
use super::node_config::{server_properties, write_node_dir};
use super::nodes::{Node, NodeRole, append_node};
use super::operator_settings::OperatorSettings;
use super::replacement::Replacement;
use crate::cmd::storage::{check_config, format_joining_node};
use clap::Args;
use cli_common::options::OutputArgs;
use cli_common::options::OutputFormat;
use cli_common::options::parse_name_value;
use cli_common::output::{Failure, print_result, print_warning};
use cli_common::properties::parse_properties;
use cli_common::shell_command::shell_quote;
use config::NodeConfig;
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
    /// The current server.properties of another node, whose settings the new node gets [default: the nodes' files
    /// in --dir]
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Set a config of the new node, such as its broker.rack; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_name_value)]
    set: Vec<(String, String)>,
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

    let (source, settings) = find_settings(args, node, &state)?;
    let config_path = node_dir.join(CONFIG_FILE);
    let generated = server_properties(node, &state);
    let text = settings.apply_to(&generated);
    let config = config_for_formatting(&text, &generated, &config_path)?;

    write_node_dir(dir, node, &state, &authority)?;
    // The operator's settings may contain passwords.
    files::write_secret(&config_path, &text)?;
    format_joining_node(&config, &state.cluster_id)?;

    // Write the state file last, so that it never lists a node whose directory is incomplete.
    let mut replacement = Replacement::new(dir);
    replacement.write(STATE_FILE, &state.to_json());
    replacement.apply()?;

    for notice in settings.notices() {
        print_warning(notice);
    }
    print_created(node, &node_dir, &source, args.format.output)
}

/// Returns the operator's settings for the new `node`, and the file that they come from.
fn find_settings(
    args: &AddNodeArgs,
    node: &Node,
    state: &ClusterState,
) -> Result<(PathBuf, OperatorSettings), Failure> {
    let sources: Vec<PathBuf> = match &args.from {
        Some(file) => vec![file.clone()],
        None => {
            let dirs = state.nodes.iter().map(|other| args.dir.join(other.name()));
            dirs.map(|dir| dir.join(CONFIG_FILE))
                .filter(|file| file.exists())
                .collect()
        }
    };
    let Some((source, others)) = sources.split_first() else {
        return Err(Failure::msg(format!(
            "cannot find the settings of the other nodes, because their directories are no longer in {}: copy the \
             {CONFIG_FILE} of one to this machine, and pass it with --from",
            args.dir.display()
        )));
    };

    let settings = OperatorSettings::load(source, node, state, &args.set)?;
    for other in others {
        let theirs = OperatorSettings::load(other, node, state, &args.set)?;
        if let Some(name) = settings.first_difference(&theirs) {
            return Err(Failure::msg(format!(
                "{} and {} differ in {name}: choose the file to copy with --from",
                source.display(),
                other.display()
            )));
        }
    }

    Ok((source.clone(), settings))
}

/// Validates the `text` that will be written to `path`, and returns the configuration with which to format the node.
/// That is the `generated` one, which keeps the data directory inside the node's directory.
fn config_for_formatting(text: &str, generated: &str, path: &Path) -> Result<NodeConfig, Failure> {
    let source = path.display().to_string();

    // Config providers read the files and variables of the node's machine, which may not be this one.
    let properties = parse_properties(text, path)?;
    if properties.get("config.providers").is_none() {
        check_config(&properties, &source, |warning| print_warning(warning))?;
    }

    check_config(&parse_properties(generated, path)?, &source, |_| {})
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

/// Prints where a new node's files are, how to start it, and the file whose settings it has.
fn print_created(
    node: &Node,
    node_dir: &Path,
    source: &Path,
    format: OutputFormat,
) -> Result<(), Failure> {
    let config_path = node_dir.join(CONFIG_FILE);
    let start = if node.is_loopback() {
        format!(
            "Start it:\n  thalweg server --config {}",
            shell_quote(&config_path.to_string_lossy())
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
        json!({"id": node.id, "config": config_path, "settings_from": source}),
        format!(
            "Created node {} in {}. {start}\nIt has the settings of {}.",
            node.id,
            node_dir.display(),
            source.display()
        ),
    )
}
