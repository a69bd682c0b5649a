//! `thalweg storage`: offline tools for log directories on this machine.

mod batch_scan;
mod convert;
mod default_dir;
mod dump;
mod files;
mod format;
mod info;
mod node_files;
mod recover_metadata;
mod salvage;
mod schema;
mod verify;
mod write_ahead;

use clap::Subcommand;
use cli_common::examples;
use cli_common::options::{OutputArgs, OutputFormat};
use cli_common::output::Failure;
pub(crate) use default_dir::{LOG_DIR_CONFIGS, default_log_dir};
pub(crate) use format::at_startup::{DefaultClusterId, format_at_startup, would_format_at_startup};
pub(crate) use format::cluster::{format_cluster, format_joining_node};
pub(crate) use format::{
    format_empty, format_with_cluster_id, load_meta_properties, new_cluster_id,
};
pub(crate) use node_files::{check_config, load_config};
use std::path::PathBuf;

#[derive(Subcommand)]
pub(crate) enum StorageCommand {
    /// Format a node's log directories
    #[command(after_help = examples!(
        "thalweg storage format -t 4L6g3nShT-eMCtK--X86sw -c server.properties --standalone",
    ))]
    Format(format::FormatArgs),
    /// Show a node's log directories, or the contents of one
    #[command(after_help = examples!("thalweg storage info thalweg-data", "thalweg storage info -c server.properties"))]
    Info {
        /// The node's server.properties
        #[arg(long, short, required_unless_present = "dir")]
        config: Option<PathBuf>,
        /// A log directory
        #[arg(conflicts_with = "config")]
        dir: Option<PathBuf>,
        /// Output format
        #[arg(long, short, value_enum, default_value_t = OutputFormat::Text)]
        output: OutputFormat,
    },
    /// Print a segment, index, snapshot, checkpoint or metadata log as readable lines
    #[command(alias = "dump-log", after_help = examples!(
        "thalweg storage dump --records thalweg-data/rides-0/00000000000000000000.log",
        "thalweg storage dump thalweg-data/__cluster_metadata-0/00000000000000000000.log",
    ))]
    Dump {
        /// The files
        #[arg(required = true)]
        file: Vec<PathBuf>,
        /// Also print a segment's records (always printed for the metadata log)
        #[arg(long, short)]
        records: bool,
        /// Decode records as this type [default: inferred from the file's directory]
        #[arg(long, value_enum, value_name = "CONTENT")]
        decode_as: Option<files::RecordKind>,
        /// Output format
        #[arg(long, short, value_enum, default_value_t = OutputFormat::Text)]
        output: OutputFormat,
    },
    /// Verify every byte of a log directory, partition or segment
    #[command(after_help = examples!("thalweg storage verify thalweg-data"))]
    Verify {
        /// A log directory, partition directory or segment
        path: PathBuf,
        /// Output format
        #[arg(long, short, value_enum, default_value_t = OutputFormat::Text)]
        output: OutputFormat,
    },
    /// Write the records that only thalweg.wal has to their segments, after a node was killed or lost power
    ///
    /// A node does this itself when it starts. Run this command before Apache Kafka or another program reads the log
    /// directories of a node that did not shut down cleanly. Kafka refuses to start until you do.
    #[command(after_help = examples!("thalweg storage replay-wal thalweg-data"))]
    ReplayWal {
        /// The node's log directories. The node must be stopped
        #[arg(required = true)]
        dir: Vec<PathBuf>,
        /// Output format
        #[arg(long, short, value_enum, default_value_t = OutputFormat::Text)]
        output: OutputFormat,
    },
    /// Convert records from before Kafka 0.11 (message formats v0 and v1) to the current format, keeping their offsets
    #[command(after_help = examples!("thalweg storage convert --dry-run thalweg-data"))]
    Convert {
        /// A log directory. Its node must be stopped, except for a dry run
        dir: PathBuf,
        /// Only count the records that would be converted
        #[arg(long)]
        dry_run: bool,
        /// Output format
        #[arg(long, short, value_enum, default_value_t = OutputFormat::Text)]
        output: OutputFormat,
    },
    /// Last resort: give up the corrupt and missing records of a partition that no other replica can repair
    ///
    /// Keeps every intact batch at its offset. Empty batches take the place of the lost records, so consumers skip
    /// them and no offset is used twice. The damaged files are kept in a stray directory.
    #[command(after_help = examples!("thalweg storage salvage --dry-run -c server.properties rides-0"))]
    Salvage(salvage::SalvageArgs),
    /// Last resort: restart the metadata quorum from this controller's copy, after losing a majority or metadata
    ///
    /// Stop all nodes, and compare their copies with --dry-run. Then run this command on one controller only, and start
    /// that node first. It becomes the only voter, and metadata changes that its copy lacks are discarded on all nodes.
    /// Producer IDs and epochs move far ahead. This node keeps its old files, but all other nodes delete their metadata
    /// logs when they start, so back up their metadata directories first.
    #[command(after_help = examples!("thalweg storage recover-metadata --dry-run -c server.properties"))]
    RecoverMetadata(recover_metadata::RecoverMetadataArgs),
    /// Print a new random UUID, for example to use as --cluster-id
    #[command(after_help = examples!("thalweg storage random-uuid"))]
    RandomUuid(OutputArgs),
}

pub(crate) fn run(command: StorageCommand) -> Result<(), Failure> {
    match command {
        StorageCommand::Format(args) => {
            // Restrict the permissions of new files, because formatting writes the credentials of the initial users.
            cli_common::hardening::restrict_umask();
            format::run(&args)
        }
        StorageCommand::Info {
            config,
            dir,
            output,
        } => info::run(config.as_deref(), dir.as_deref(), output),
        StorageCommand::Dump {
            file,
            records,
            decode_as,
            output,
        } => dump::run(&file, records, decode_as, output),
        StorageCommand::Verify { path, output } => verify::run(&path, output),
        StorageCommand::ReplayWal { dir, output } => write_ahead::run(&dir, output),
        StorageCommand::Convert {
            dir,
            dry_run,
            output,
        } => {
            let mode = if dry_run {
                convert::Mode::DryRun
            } else {
                convert::Mode::Convert
            };
            convert::run(&dir, mode, output)
        }
        StorageCommand::Salvage(args) => {
            cli_common::hardening::restrict_umask();
            salvage::run(&args)
        }
        StorageCommand::RecoverMetadata(args) => {
            // The snapshot has the credentials of the users.
            cli_common::hardening::restrict_umask();
            recover_metadata::run(&args)
        }
        StorageCommand::RandomUuid(args) => {
            let uuid = types::Uuid::random(&mut format::os_seeded_rng()?).to_string();
            cli_common::output::print_result(args.output, serde_json::json!({"uuid": uuid}), &uuid)
        }
    }
}
