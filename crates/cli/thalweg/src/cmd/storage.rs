//! `thalweg storage`: log dirs on the disk of this machine, without a node.

mod dump;
mod files;
mod format;
mod info;
mod scan;
mod schema;
mod verify;

use clap::Subcommand;
use cli_common::examples;
use cli_common::options::Format;
use cli_common::output::Failure;
use cli_common::properties::{load_properties, resolve_placeholders};
use config::{NodeConfig, Properties};
pub(crate) use format::{format_empty, format_for, new_cluster_id};
use std::path::{Path, PathBuf};

#[derive(Subcommand)]
pub(crate) enum Storage {
    /// Format the log dirs of a node
    #[command(after_help = examples!(
        "thalweg storage format -t 4L6g3nShT-eMCtK--X86sw -c server.properties --standalone",
    ))]
    Format(format::FormatArgs),
    /// Show the log dirs of a node, or what is in a log dir
    #[command(after_help = examples!("thalweg storage info thalweg-data", "thalweg storage info -c server.properties"))]
    Info {
        /// The node's server.properties
        #[arg(long, short, required_unless_present = "dir")]
        config: Option<PathBuf>,
        /// A log dir
        #[arg(conflicts_with = "config")]
        dir: Option<PathBuf>,
        /// How to print results
        #[arg(long, short, value_enum, default_value_t = Format::Text)]
        output: Format,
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
        /// Also print the records of a segment (those of the metadata log are printed anyway)
        #[arg(long, short)]
        records: bool,
        /// Read the records as this [default: as the folder of the file says]
        #[arg(long, value_enum, value_name = "CONTENT")]
        decode_as: Option<files::Content>,
        /// How to print results
        #[arg(long, short, value_enum, default_value_t = Format::Text)]
        output: Format,
    },
    /// Read every byte of a log dir, a partition or a segment and check it
    #[command(after_help = examples!("thalweg storage verify thalweg-data"))]
    Verify {
        /// A log dir, a partition's folder, or a segment
        path: PathBuf,
        /// How to print results
        #[arg(long, short, value_enum, default_value_t = Format::Text)]
        output: Format,
    },
    /// Print a new random id, as for --cluster-id
    #[command(after_help = examples!("thalweg storage random-uuid"))]
    RandomUuid,
}

pub(crate) fn run(command: Storage) -> Result<(), Failure> {
    match command {
        Storage::Format(args) => {
            // The first users' credentials are in them.
            cli_common::private::make_private_files();
            format::run(&args)
        }
        Storage::Info { config, dir, output } => info::run(config.as_deref(), dir.as_deref(), output),
        Storage::Dump { file, records, decode_as, output } => dump::run(&file, records, decode_as, output),
        Storage::Verify { path, output } => verify::run(&path, output),
        Storage::RandomUuid => cli_common::output::line(types::Uuid::random(&mut format::seeded_by_the_system()?)),
    }
}

/// Reads a node's configuration, with what is `set` over it; warnings go to stderr.
pub(crate) fn load_config(path: &Path, set: &[(String, String)]) -> Result<NodeConfig, Failure> {
    let mut properties = load_properties(path)?;
    set.iter().for_each(|(name, value)| properties.set(name.as_str(), value.as_str()));
    check_config(&properties, &path.display().to_string(), |warning| eprintln!("thalweg: {warning}"))
}

/// A node's configuration from properties that come from `source`.
pub(crate) fn check_config(properties: &Properties, source: &str, warn: impl Fn(&str)) -> Result<NodeConfig, Failure> {
    let startup = NodeConfig::from_properties(&resolve_placeholders(properties, source)?);
    let startup = startup.map_err(|errors| Failure::said(format!("{source}: {}", errors.join("; "))))?;
    startup.warnings.iter().for_each(|warning| warn(&warning.0));
    Ok(startup.config)
}

/// An error about a path as a sentence.
fn on(path: &Path) -> impl Fn(std::io::Error) -> Failure {
    move |error| Failure::said(format!("{}: {error}", path.display()))
}
