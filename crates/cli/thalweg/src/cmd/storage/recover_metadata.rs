//! `thalweg storage recover-metadata`: restarts the metadata quorum from one stopped controller (RFC 0007).

use super::write_ahead::lock_log_dir;
use crate::cmd::storage::node_files::load_config;
use cli_common::confirm::ConfirmArgs;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_count};
use cli_common::time::now_ms;
use config::NodeConfig;
use partition_log::{Disk, MetaProperties, RealDisk};
use raft_runtime::MetadataCopy;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::Arc;
use types::Timestamp;

#[derive(clap::Args)]
pub(crate) struct RecoverMetadataArgs {
    /// The node's server.properties. The node must be stopped, except for a dry run
    #[arg(long, short)]
    config: PathBuf,
    /// Only describe this node's copy of the metadata, so that you can compare the copies of all nodes
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    /// Output format
    #[arg(long, short, value_enum, default_value_t = OutputFormat::Text)]
    output: OutputFormat,
}

/// Describes this node's copy of the metadata. Unless this is a dry run, recovers from it after a confirmation.
pub(super) fn run(args: &RecoverMetadataArgs) -> Result<(), Failure> {
    let config = load_config(&args.config, &[])?;
    let log_dir = &config.metadata_log_dir;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::default());

    let _lock = if args.dry_run {
        None
    } else {
        Some(lock_log_dir(log_dir)?)
    };
    let Some(meta) = MetaProperties::load(disk.as_ref(), log_dir).map_err(Failure::msg)? else {
        return Err(Failure::msg(format!(
            "{} is not formatted",
            log_dir.display()
        )));
    };
    let copy = MetadataCopy::read(disk.as_ref(), &config, &meta).map_err(Failure::msg)?;

    let description = describe(&copy);
    let mut result = copy_to_json(&copy, args.dry_run);

    // A dry run describes the copy even if it cannot be recovered, and fails only afterward.
    let recoverable = check_recoverable(&config, &copy);
    if args.dry_run {
        output::print_result(args.output, result, &description)?;
        return recoverable;
    }
    recoverable?;

    eprintln!("{description}");
    args.confirm
        .ask("recover", "metadata log", &[log_dir.display().to_string()])?;
    let old_files = copy
        .recover(&disk, Timestamp(now_ms()))
        .map_err(Failure::msg)?;

    result["old_files"] = json!(old_files.display().to_string());
    let text = format!(
        "recovered the metadata, and moved the old files to {}. Start this node first, and then the others",
        old_files.display()
    );
    output::print_result(args.output, result, &text)
}

fn check_recoverable(config: &NodeConfig, copy: &MetadataCopy) -> Result<(), Failure> {
    if !config.roles.controller {
        return Err(Failure::msg(
            "this node is not a controller: to use its metadata, copy its __cluster_metadata-0 directory to a \
             controller, and run the command there",
        ));
    }

    copy.check_recoverable().map_err(Failure::msg)
}

fn copy_to_json(copy: &MetadataCopy, dry_run: bool) -> Value {
    json!({
        "dry_run": dry_run,
        "epoch": copy.position.epoch.0,
        "end_offset": copy.position.end.0,
        "is_outdated": copy.position < copy.committed_position,
        "topics": copy.image.topics().names().collect::<Vec<_>>(),
        "other_voters": copy.other_voters().iter().map(|node| node.0).collect::<Vec<_>>(),
        "set_aside_in": copy.set_aside_in.as_ref().map(|path| path.display().to_string()),
        "damage": copy.damage.iter().map(ToString::to_string).collect::<Vec<_>>(),
    })
}

fn describe(copy: &MetadataCopy) -> String {
    let mut lines = vec![format!(
        "this copy of the metadata ends at epoch {}, offset {}, and has {}",
        copy.position.epoch,
        copy.position.end,
        format_count(copy.image.topics().len(), "topic")
    )];

    for error in &copy.damage {
        lines.push(format!("left out because of damage: {error}"));
    }
    if let Some(path) = &copy.set_aside_in {
        lines.push(format!(
            "it is in {}, which was set aside as damaged but has later metadata than the current log",
            path.display()
        ));
    }
    if copy.position < copy.committed_position {
        lines.push(format!(
            "it is outdated: this node has seen committed metadata up to epoch {}, offset {}",
            copy.committed_position.epoch, copy.committed_position.end
        ));
    }

    lines.push(
        "a recovery replaces the metadata logs of all other nodes, so back up __cluster_metadata-0 on each of them first"
            .to_owned(),
    );
    lines.push(
        "if nodes exited because metadata was lost, choose among their copies only, even if others have a higher epoch"
            .to_owned(),
    );
    for voter in copy.other_voters() {
        lines.push(format!(
            "a recovery removes controller {voter} from the voters"
        ));
    }

    lines.join("\n")
}
