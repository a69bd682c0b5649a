//! `thalweg storage format`: the equivalent of `kafka-storage format`, with the same options.

pub(super) mod at_startup;
pub(super) mod cluster;
mod scram;

use crate::cmd::storage::default_dir::check_default_log_dir;
use crate::cmd::storage::node_files::{load_config, path_error};
use clap::Args;
use cli_common::options::{OutputFormat, parse_feature_level};
use cli_common::output::{Failure, print_json_line, print_line};
use cli_common::time::now_ms;
use config::NodeConfig;
use metadata::{KRAFT_VERSION, METADATA_VERSION, MetadataVersion, SUPPORTED_FEATURES};
use partition_log::{MetaProperties, RealDisk};
use protocol::metadata_record::MetadataRecord;
use raft_runtime::{BootstrapSnapshot, format_log_dirs, initial_voter};
use record::control::{Voter, Voters};
use scram::NewUser;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use types::{CollectMap, SeededRng, Timestamp, Uuid};

const CLUSTER_ID_BYTES_MAX: usize = 255;
/// The name of the controller listener in Kafka's default configuration.
const DEFAULT_CONTROLLER_LISTENER: &str = "CONTROLLER";
/// The port of the controller listener in Kafka's default configuration.
const DEFAULT_CONTROLLER_PORT: u16 = 9093;

#[derive(Args)]
pub(crate) struct FormatArgs {
    /// The cluster ID, which is the same on every node, such as the output of `storage random-uuid`
    #[arg(long, short = 't')]
    cluster_id: String,
    /// The node's server.properties
    #[arg(long, short)]
    config: PathBuf,
    /// Set a config; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = cli_common::options::parse_name_value)]
    set: Vec<(String, String)>,
    /// Skip log directories that are already formatted instead of failing
    #[arg(long, short = 'g')]
    ignore_formatted: bool,
    /// Use the feature levels of this Kafka release as the initial levels [default: 4.4]
    #[arg(long, short)]
    release_version: Option<String>,
    /// Set a feature level; may be repeated
    #[arg(long, short, value_name = "NAME=LEVEL", value_parser = parse_feature_level)]
    feature: Vec<(String, i16)>,
    /// Make this controller the only voter of a dynamic quorum
    #[arg(long, short, group = "quorum")]
    standalone: bool,
    /// The voters of a dynamic quorum, ID@HOST:PORT:DIRECTORY-ID,...
    #[arg(long, short = 'I', group = "quorum", value_name = "VOTERS")]
    initial_controllers: Option<String>,
    /// Set no initial voters; this node joins a dynamic quorum later
    #[arg(long, short = 'N', group = "quorum")]
    no_initial_controllers: bool,
    /// An initial user, SCRAM-SHA-512=[name=NAME,password=PASSWORD]; may be repeated
    #[arg(long, short = 'S', value_name = "CREDENTIAL")]
    add_scram: Vec<String>,
    /// Output format
    #[arg(long, short, value_enum, default_value_t = OutputFormat::Text)]
    output: OutputFormat,
}

/// Validates all arguments, and then formats those of the node's log directories that are not formatted yet.
pub(super) fn run(args: &FormatArgs) -> Result<(), Failure> {
    let config = load_config(&args.config, &args.set)?;
    check_default_log_dir(&config)?;

    // Store the ID as it is spelled, as Kafka does. Several spellings decode to one UUID, but nodes compare the text.
    let cluster_id = args.cluster_id.as_str();
    check_cluster_id(cluster_id)?;

    let mut rng = os_seeded_rng()?;
    let voters = initial_voters(args, &config, &mut rng)?;
    let levels = feature_levels(args, &config)?;

    // Parse `--add-scram` here instead of in clap, because clap would include the password in its error message.
    let mut users = Vec::new();
    for text in &args.add_scram {
        let user = scram::parse_scram_arg(text)
            .map_err(|reason| Failure::msg(format!("--add-scram: {reason}")))?;
        users.push(user);
    }

    let unformatted = unformatted_dirs(&all_dirs(&config), args, &config, cluster_id)?;
    if unformatted.is_empty() {
        return print_result(args, &[], &levels);
    }

    let spec = LogDirFormatSpec {
        config: &config,
        cluster_id,
        feature_levels: &levels,
        voters: voters.as_ref(),
        users: &users,
    };
    spec.write(&unformatted, &mut rng)?;
    print_result(args, &unformatted, &levels)
}

/// Formats the node's log directories for a new cluster if they are not formatted yet. Returns true if it formatted
/// them. Fails if a directory is neither empty nor formatted.
pub(crate) fn format_empty(config: &NodeConfig) -> Result<bool, Failure> {
    format_with_cluster_id(config, new_cluster_id()?, &RealDisk::new())
}

/// Generates a random cluster ID.
pub(crate) fn new_cluster_id() -> Result<Uuid, Failure> {
    Ok(Uuid::random(&mut os_seeded_rng()?))
}

/// Formats like [`format_empty`], but with the given cluster ID, and writes through `disk`.
pub(crate) fn format_with_cluster_id(
    config: &NodeConfig,
    cluster_id: Uuid,
    disk: &RealDisk,
) -> Result<bool, Failure> {
    let dirs = all_dirs(config);
    let mut is_any_formatted = false;
    for dir in &dirs {
        match MetaProperties::load(&RealDisk::new(), dir).map_err(Failure::msg)? {
            Some(_) => is_any_formatted = true,
            None => check_empty(dir)?,
        }
    }
    if is_any_formatted {
        return Ok(false);
    }

    let mut rng = os_seeded_rng()?;
    // A static quorum takes its voters from the configuration, and not from the bootstrap snapshot.
    let voters = if config.quorum_voters.is_empty() {
        Some(standalone_voters(config, &mut rng)?)
    } else {
        None
    };

    let spec = LogDirFormatSpec {
        config,
        cluster_id: &cluster_id.to_string(),
        feature_levels: &default_feature_levels(MetadataVersion::LATEST, config),
        voters: voters.as_ref(),
        users: &[],
    };
    spec.write_to(disk, &dirs, &mut rng)?;
    Ok(true)
}

/// Checks that `meta.properties` can hold a cluster ID. Like Kafka, this does not require a UUID.
fn check_cluster_id(id: &str) -> Result<(), Failure> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.=+/".contains(&byte);
    if (1..=CLUSTER_ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(is_allowed) {
        return Ok(());
    }

    Err(Failure::msg(format!(
        "`{}` is not a valid cluster ID: use 1 to {CLUSTER_ID_BYTES_MAX} letters, digits and the characters -_.=+/, \
         such as the output of `thalweg storage random-uuid`",
        id.escape_debug()
    )))
}

/// Fails if `dir`, which is not formatted, contains files.
fn check_empty(dir: &Path) -> Result<(), Failure> {
    if partition_log::is_empty_dir(&RealDisk::new(), dir).map_err(Failure::msg)? {
        return Ok(());
    }

    let fix = "specify another directory with --data, or restore its meta.properties from a backup. If the files are \
               not a node's data, you can format it with `thalweg storage format`";
    Err(Failure::msg(format!(
        "{} is neither empty nor formatted: {fix}",
        dir.display()
    )))
}

fn all_dirs(config: &NodeConfig) -> Vec<PathBuf> {
    let mut dirs = config.log_dirs.clone();
    dirs.push(config.metadata_log_dir.clone());
    dirs.sort();
    dirs.dedup();
    dirs
}

/// The values that formatting writes to each log directory.
struct LogDirFormatSpec<'a> {
    config: &'a NodeConfig,
    cluster_id: &'a str,
    feature_levels: &'a BTreeMap<String, i16>,
    voters: Option<&'a Voters>,
    users: &'a [NewUser],
}

impl LogDirFormatSpec<'_> {
    fn write(&self, dirs: &[PathBuf], rng: &mut SeededRng) -> Result<(), Failure> {
        self.write_to(&RealDisk::new(), dirs, rng)
    }

    /// Formats each of `dirs`. A controller's metadata directory also gets the bootstrap snapshot.
    fn write_to(
        &self,
        disk: &RealDisk,
        dirs: &[PathBuf],
        rng: &mut SeededRng,
    ) -> Result<(), Failure> {
        let node_id = self.config.node_id;
        let local_voter = self
            .voters
            .and_then(|voters| voters.voters.iter().find(|voter| voter.node.0 == node_id));

        let mut log_dirs = Vec::new();
        for dir in dirs {
            let is_metadata_dir = *dir == self.config.metadata_log_dir;
            // A voter is identified by its node ID and directory ID (KIP-853), so the metadata directory must get
            // the ID that the voter set lists.
            let directory_id = match local_voter {
                Some(voter) if is_metadata_dir => voter.directory_id,
                _ => Uuid::random(rng),
            };
            log_dirs.push((dir.as_path(), directory_id));
        }

        let mut records = feature_records(self.feature_levels);
        records.extend(self.users.iter().map(NewUser::to_metadata_record));
        let snapshot = BootstrapSnapshot {
            log_dir: &self.config.metadata_log_dir,
            timestamp: Timestamp(now_ms()),
            records: &records,
            voters: self.voters,
        };
        let bootstrap = self.config.roles.controller.then_some(snapshot);

        format_log_dirs(disk, self.cluster_id, node_id, &log_dirs, bootstrap).map_err(Failure::msg)
    }
}

/// Prints which directories were formatted. `dirs` is empty if all of them were formatted already.
fn print_result(
    args: &FormatArgs,
    dirs: &[PathBuf],
    levels: &BTreeMap<String, i16>,
) -> Result<(), Failure> {
    if args.output == OutputFormat::Json {
        return print_json_line(
            &json!({"cluster_id": args.cluster_id, "formatted": dirs, "features": levels}),
        );
    }

    if dirs.is_empty() {
        return print_line("all log directories are already formatted");
    }

    let version = levels
        .get(METADATA_VERSION)
        .and_then(|level| MetadataVersion::from_level(*level));
    let name = version.map_or("?", MetadataVersion::name);
    for dir in dirs {
        print_line(format_args!(
            "formatted {} with {METADATA_VERSION} {name}",
            dir.display()
        ))?;
    }
    Ok(())
}

/// Returns the log directories that have no `meta.properties`. Fails if a directory was formatted for another cluster
/// or node, even with `--ignore-formatted`.
fn unformatted_dirs(
    dirs: &[PathBuf],
    args: &FormatArgs,
    config: &NodeConfig,
    cluster_id: &str,
) -> Result<Vec<PathBuf>, Failure> {
    let mut unformatted = Vec::new();

    for dir in dirs {
        let Some(meta) = load_meta_properties(dir)? else {
            unformatted.push(dir.clone());
            continue;
        };

        if meta.cluster_id != cluster_id {
            return Err(Failure::msg(format!(
                "{} belongs to cluster {}, not {cluster_id}",
                dir.display(),
                meta.cluster_id
            )));
        }
        if meta.node_id != config.node_id {
            return Err(Failure::msg(format!(
                "{} belongs to node {}, not {}",
                dir.display(),
                meta.node_id,
                config.node_id
            )));
        }
        if !args.ignore_formatted {
            let hint = "use --ignore-formatted to skip it and format the others";
            return Err(Failure::msg(format!(
                "{} is already formatted: {hint}",
                dir.display()
            )));
        }
    }

    Ok(unformatted)
}

/// Returns a log directory's `meta.properties`, or `None` if the directory is missing or not formatted.
pub(crate) fn load_meta_properties(dir: &Path) -> Result<Option<MetaProperties>, Failure> {
    if !dir.exists() {
        return Ok(None);
    }

    MetaProperties::load(&RealDisk::new(), dir).map_err(Failure::msg)
}

/// Returns the voters to write to the bootstrap snapshot. Returns `None` if the quorum is static, or if this node will
/// discover the voters after it starts.
fn initial_voters(
    args: &FormatArgs,
    config: &NodeConfig,
    rng: &mut SeededRng,
) -> Result<Option<Voters>, Failure> {
    let is_static = !config.quorum_voters.is_empty();
    let names_voters = args.standalone || args.initial_controllers.is_some();
    if is_static && names_voters {
        return Err(Failure::msg(
            "--standalone and --initial-controllers cannot be used with controller.quorum.voters: for a dynamic quorum, set controller.quorum.bootstrap.servers instead",
        ));
    }

    let is_dynamic_controller = !is_static && config.roles.controller;
    if is_dynamic_controller && !names_voters && !args.no_initial_controllers {
        return Err(Failure::msg(
            "controller.quorum.voters is not set on this controller: specify --standalone, --initial-controllers or --no-initial-controllers",
        ));
    }

    if let Some(text) = &args.initial_controllers {
        let listener = match first_controller_listener(config) {
            Some(listener) => listener.name.as_str(),
            None => DEFAULT_CONTROLLER_LISTENER,
        };
        let voters = parse_voters(text, listener)?;
        return Ok(Some(Voters { voters }));
    }

    if args.standalone {
        standalone_voters(config, rng).map(Some)
    } else {
        Ok(None)
    }
}

fn first_controller_listener(config: &NodeConfig) -> Option<&config::Listener> {
    config
        .listeners
        .iter()
        .find(|listener| listener.is_controller)
}

/// Returns a voter set that contains only this controller.
fn standalone_voters(config: &NodeConfig, rng: &mut SeededRng) -> Result<Voters, Failure> {
    if !config.roles.controller {
        return Err(Failure::msg(
            "--standalone requires the controller role, which this node does not have",
        ));
    }

    let directory_id = Uuid::random(rng);
    let local_voter = match first_controller_listener(config) {
        Some(listener) => {
            let endpoint = &listener.advertised_endpoint;
            let host = if endpoint.host.is_empty() {
                "localhost"
            } else {
                &endpoint.host
            };
            initial_voter(
                config.node_id,
                directory_id,
                &listener.name,
                host,
                endpoint.port,
            )
        }
        // This node has no controller listener, but a voter must have an endpoint even if no other node connects to it.
        // Use the controller endpoint from Kafka's default configuration.
        None => initial_voter(
            config.node_id,
            directory_id,
            DEFAULT_CONTROLLER_LISTENER,
            "localhost",
            DEFAULT_CONTROLLER_PORT,
        ),
    };

    Ok(Voters {
        voters: vec![local_voter],
    })
}

/// Parses a comma-separated list of voters.
fn parse_voters(text: &str, listener: &str) -> Result<Vec<Voter>, Failure> {
    text.split(',')
        .map(|entry| parse_voter(entry.trim(), listener))
        .collect()
}

/// Parses `ID@HOST:PORT:DIRECTORY-ID`.
fn parse_voter(text: &str, listener: &str) -> Result<Voter, Failure> {
    try_parse_voter(text, listener).ok_or_else(|| {
        Failure::msg(format!(
            "`{}` is not ID@HOST:PORT:DIRECTORY-ID",
            text.escape_debug()
        ))
    })
}

fn try_parse_voter(text: &str, listener: &str) -> Option<Voter> {
    let (id, rest) = text.split_once('@')?;
    let (address, directory) = rest.rsplit_once(':')?;
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');

    let node_id: i32 = id.parse().ok()?;
    if node_id < 0 {
        return None;
    }

    let directory_id = directory.parse().ok()?;
    let port = port.parse().ok()?;
    Some(initial_voter(node_id, directory_id, listener, host, port))
}

/// Returns the default feature levels of a release.
fn default_feature_levels(release: MetadataVersion, config: &NodeConfig) -> BTreeMap<String, i16> {
    let is_dynamic = config.quorum_voters.is_empty();
    let kraft_level = if is_dynamic { 1 } else { 0 };

    let fixed_levels = [
        (METADATA_VERSION, release.level()),
        (KRAFT_VERSION, kraft_level),
    ];
    fixed_levels
        .into_iter()
        .chain(release.initial_features())
        .map(|(name, level)| (name.to_owned(), level))
        .collect_map()
}

/// Returns the initial level of every feature.
fn feature_levels(
    args: &FormatArgs,
    config: &NodeConfig,
) -> Result<BTreeMap<String, i16>, Failure> {
    let requested: BTreeMap<String, i16> = args.feature.iter().cloned().collect();
    let release = initial_release(args, requested.get(METADATA_VERSION).copied())?;

    let mut levels = default_feature_levels(release, config);
    for (name, level) in requested {
        check_level_is_supported(&name, level)?;
        if name == KRAFT_VERSION {
            check_kraft_level(level, config)?;
        }
        levels.insert(name, level);
    }

    Ok(levels)
}

/// Returns the release that `--release-version` or the requested `metadata.version` level selects, or the latest.
fn initial_release(
    args: &FormatArgs,
    metadata_level: Option<i16>,
) -> Result<MetadataVersion, Failure> {
    match (&args.release_version, metadata_level) {
        (Some(_), Some(_)) => Err(Failure::msg(
            "specify either --release-version or --feature metadata.version=LEVEL, not both",
        )),
        (Some(name), None) => MetadataVersion::from_name(name)
            .ok_or_else(|| Failure::msg(format!("unknown release {name}"))),
        (None, Some(level)) => MetadataVersion::from_level(level)
            .ok_or_else(|| Failure::msg(format!("unknown {METADATA_VERSION} level {level}"))),
        (None, None) => Ok(MetadataVersion::LATEST),
    }
}

fn check_level_is_supported(name: &str, level: i16) -> Result<(), Failure> {
    let feature = SUPPORTED_FEATURES
        .iter()
        .find(|feature| feature.name == name);
    if let Some(feature) = feature
        && (feature.min..=feature.max).contains(&level)
    {
        return Ok(());
    }

    let supported: Vec<String> = SUPPORTED_FEATURES
        .iter()
        .map(|feature| format!("{} {}-{}", feature.name, feature.min, feature.max))
        .collect();
    Err(Failure::msg(format!(
        "{name}={level} is not supported; supported levels: {}",
        supported.join(", ")
    )))
}

/// Fails unless the `kraft.version` level is 0 for a static quorum, and higher for a dynamic one.
fn check_kraft_level(level: i16, config: &NodeConfig) -> Result<(), Failure> {
    let is_dynamic = config.quorum_voters.is_empty();
    let reason = if is_dynamic && level == 0 {
        "without controller.quorum.voters the quorum is dynamic, which needs level 1"
    } else if !is_dynamic && level != 0 {
        "controller.quorum.voters makes the quorum static, which needs level 0"
    } else {
        return Ok(());
    };

    Err(Failure::msg(format!(
        "{KRAFT_VERSION}={level} conflicts with the configuration: {reason}"
    )))
}

/// Returns the bootstrap records that set the feature levels.
fn feature_records(levels: &BTreeMap<String, i16>) -> Vec<(MetadataRecord<'static>, i16)> {
    let version = levels
        .get(METADATA_VERSION)
        .copied()
        .unwrap_or(MetadataVersion::LATEST.level());
    let mut records = vec![raft_runtime::feature_level(METADATA_VERSION, version)];

    for (name, level) in levels {
        // Level 0 means disabled, and needs no record. `metadata.version` is the first record already, and
        // `kraft.version` is stored in a control record instead of a feature level record.
        if *level > 0 && name != METADATA_VERSION && name != KRAFT_VERSION {
            records.push(raft_runtime::feature_level(name, *level));
        }
    }

    records
}

/// Returns an RNG seeded by the OS, for IDs that must be unique across clusters.
pub(crate) fn os_seeded_rng() -> Result<SeededRng, Failure> {
    let mut seed = [0; 8];
    let source = Path::new("/dev/urandom");
    std::fs::File::open(source)
        .and_then(|mut file| file.read_exact(&mut seed))
        .map_err(path_error(source))?;
    Ok(SeededRng::new(u64::from_le_bytes(seed)))
}

#[cfg(test)]
mod tests;
