//! Formats empty storage when `thalweg server` starts. Storage is formatted only if every log directory is empty: a
//! single empty directory may be a disk that failed to mount.
//!
//! The first voters of a dynamic quorum depend on the configuration:
//!
//! | configuration | first voters |
//! |---|---|
//! | `KAFKA_INITIAL_CONTROLLERS` lists this node, and no controller has seen an election | the listed controllers |
//! | `KAFKA_INITIAL_CONTROLLERS` is set otherwise | none: the node joins with a new directory ID |
//! | this node is the only bootstrap server | this node |
//! | `controller.quorum.auto.join.enable=true` | none: the node joins |
//!
//! A voter that lost its disk has forgotten its votes and its log, so it must not reuse its directory ID (KIP-853).

use super::scram::{NewUser, parse_scram_arg};
use super::{
    DEFAULT_CONTROLLER_LISTENER, LogDirFormatSpec, all_dirs, check_cluster_id,
    default_feature_levels, new_cluster_id, os_seeded_rng, parse_voters, standalone_voters,
};
use crate::cmd::environment::{
    CLUSTER_ID, Environment, INITIAL_CONTROLLERS, INITIAL_SCRAM_CREDENTIALS,
};
use crate::cmd::storage::default_dir::check_default_log_dir;
use cli_common::output::Failure;
use config::{NodeConfig, keys};
use metadata::MetadataVersion;
use network::{Channel, ChannelOptions, ClientSecurity};
use partition_log::{MetaProperties, RealDisk};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use record::control::Voters;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use types::{SeededRng, Uuid};

/// How long each controller has to report its quorum epoch.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The first version of Fetch with topic IDs.
const PROBE_FETCH_VERSION: i16 = 13;

/// How to format empty storage if `CLUSTER_ID` is not set.
#[derive(Clone, Copy)]
pub(crate) enum DefaultClusterId<'a> {
    /// Do not format.
    Unset,
    /// Generate an ID, which is possible only for a single node.
    Random,
    /// Use this ID.
    Fixed(&'a str),
}

/// Formats the node's log directories if all of them are empty and a cluster ID is known.
///
/// # Errors
///
/// Fails if the storage belongs to a cluster other than `CLUSTER_ID`, if a directory is neither empty nor formatted, or
/// if the configuration does not determine the directory, the cluster ID or the first voters.
pub(crate) fn format_at_startup(
    config: &NodeConfig,
    environment: &Environment,
    default_id: DefaultClusterId<'_>,
) -> Result<(), Failure> {
    check_default_log_dir(config)?;

    let configured_id = environment.cluster_id.as_deref();
    let cluster_id = match (configured_id, default_id) {
        (Some(id), _) | (None, DefaultClusterId::Fixed(id)) => id.to_owned(),
        (None, DefaultClusterId::Random) => new_cluster_id()?.to_string(),
        (None, DefaultClusterId::Unset) => return Ok(()),
    };

    let dirs = all_dirs(config);
    if !needs_format(&dirs, configured_id)? {
        return Ok(());
    }

    let is_id_random = configured_id.is_none() && matches!(default_id, DefaultClusterId::Random);
    if is_id_random && !is_only_controller(config) {
        return Err(Failure::msg(format!(
            "cannot format {}: all nodes of a cluster need the same cluster ID. Set {CLUSTER_ID}, for example to the \
             output of `thalweg storage random-uuid`",
            config.metadata_log_dir.display()
        )));
    }
    check_cluster_id(&cluster_id)?;

    let users = first_users(environment)?;
    let mut rng = os_seeded_rng()?;
    let voters = first_voters(config, environment.initial_controllers.as_deref(), &mut rng)?;
    let spec = LogDirFormatSpec {
        config,
        cluster_id: &cluster_id,
        feature_levels: &default_feature_levels(MetadataVersion::LATEST, config),
        voters: voters.as_ref(),
        users: &users,
    };
    spec.write(&dirs, &mut rng)?;

    tracing::info!(dir = %config.metadata_log_dir.display(), cluster_id, "formatted an empty data directory");
    Ok(())
}

/// Returns whether a node with a config file would format its log directories. Changes nothing.
///
/// # Errors
///
/// Fails if `CLUSTER_ID` is invalid or not that of the storage, or if a directory is neither empty nor formatted.
pub(crate) fn would_format_at_startup(
    config: &NodeConfig,
    environment: &Environment,
) -> Result<bool, Failure> {
    check_default_log_dir(config)?;

    let Some(cluster_id) = environment.cluster_id.as_deref() else {
        return Ok(false);
    };

    check_cluster_id(cluster_id)?;
    needs_format(&all_dirs(config), Some(cluster_id))
}

/// Returns whether all `dirs` are empty. Fails if one belongs to a cluster other than `cluster_id`.
fn needs_format(dirs: &[PathBuf], cluster_id: Option<&str>) -> Result<bool, Failure> {
    let disk = RealDisk::new();
    let mut is_formatted = false;
    for dir in dirs {
        let meta = match MetaProperties::load(&disk, dir) {
            Ok(Some(meta)) => meta,
            Err(error @ partition_log::LogError::NewerFormat { .. }) => {
                return Err(Failure::msg(error));
            }
            // The node reports an unreadable directory itself, and can run without it if another one is formatted.
            Ok(None) | Err(_) => continue,
        };

        if let Some(id) = cluster_id
            && id != meta.cluster_id
        {
            return Err(Failure::msg(format!(
                "{} belongs to cluster {}, but {CLUSTER_ID} is {id}: correct {CLUSTER_ID}, or use another directory",
                dir.display(),
                meta.cluster_id
            )));
        }
        is_formatted = true;
    }

    if is_formatted {
        return Ok(false);
    }

    for dir in dirs {
        // An unreadable `meta.properties` is the better explanation of why the directory is not empty.
        super::load_meta_properties(dir)?;
        super::check_empty(dir)?;
    }
    Ok(true)
}

/// Returns the SCRAM users that the environment lists. An error names the line, but not its text.
fn first_users(environment: &Environment) -> Result<Vec<NewUser>, Failure> {
    let text = environment.initial_scram_credentials.as_deref();

    let mut users = Vec::new();
    for (number, line) in (1..).zip(text.unwrap_or_default().lines()) {
        let user = parse_scram_arg(line.trim()).map_err(|reason| {
            Failure::msg(format!(
                "{INITIAL_SCRAM_CREDENTIALS}, line {number}: {reason}"
            ))
        })?;
        users.push(user);
    }
    Ok(users)
}

fn bootstrap_servers(config: &NodeConfig) -> impl Iterator<Item = &str> {
    config::list_items(
        config
            .text(keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS)
            .unwrap_or_default(),
    )
}

/// Returns whether this node is a controller and its configuration names no other.
fn is_only_controller(config: &NodeConfig) -> bool {
    if !config.roles.controller {
        return false;
    }

    let is_static = !config.quorum_voters.is_empty();
    if is_static {
        config.quorum_voters.len() == 1
    } else {
        bootstrap_servers(config).all(|address| is_local_controller(config, address))
    }
}

/// Returns whether the `HOST:PORT` in `address` is a controller listener of this node.
fn is_local_controller(config: &NodeConfig, address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else {
        return false;
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');

    let is_controller_port = config
        .listeners
        .iter()
        .any(|listener| listener.is_controller && port.parse() == Ok(listener.bind_endpoint.port));

    // A client listener may advertise the node's name while the controller listener advertises nothing.
    let is_advertised_host = config
        .listeners
        .iter()
        .any(|listener| listener.advertised_endpoint.host == host);
    let is_loopback_host = ["localhost", "127.0.0.1", "::1"].contains(&host);

    is_controller_port && (is_advertised_host || is_loopback_host)
}

/// Returns the voters for the bootstrap snapshot, or `None` if the node gets them from its configuration or a leader.
fn first_voters(
    config: &NodeConfig,
    listed: Option<&str>,
    rng: &mut SeededRng,
) -> Result<Option<Voters>, Failure> {
    let is_static = !config.quorum_voters.is_empty();
    if is_static && listed.is_some() {
        return Err(Failure::msg(format!(
            "{INITIAL_CONTROLLERS} cannot be used with controller.quorum.voters: for a dynamic quorum, set \
             controller.quorum.bootstrap.servers instead"
        )));
    }
    if is_static || !config.roles.controller {
        return Ok(None);
    }

    if let Some(text) = listed {
        return listed_voters(config, text);
    }
    if is_only_controller(config) {
        return standalone_voters(config, rng).map(Some);
    }
    // A controller without voters discovers the running quorum and adds itself to it (KIP-853).
    if config.get(keys::CONTROLLER_QUORUM_AUTO_JOIN_ENABLE) {
        return Ok(None);
    }

    Err(Failure::msg(format!(
        "cannot format {}: the first voters of the dynamic quorum are unknown. For a new cluster, set \
         {INITIAL_CONTROLLERS}=ID@HOST:PORT:DIRECTORY-ID,... on every controller. To join a running cluster, set \
         controller.quorum.auto.join.enable=true",
        config.metadata_log_dir.display()
    )))
}

/// Returns the voters that `text` lists. Returns `None` if this node must join instead, because it is not listed or the
/// quorum already exists.
fn listed_voters(config: &NodeConfig, text: &str) -> Result<Option<Voters>, Failure> {
    let listener = config
        .controller_listener()
        .unwrap_or_else(|| DEFAULT_CONTROLLER_LISTENER.to_owned());
    let voters = parse_voters(text, &listener).map_err(|failure| match failure {
        Failure::Message(reason) => Failure::msg(format!("{INITIAL_CONTROLLERS}: {reason}")),
        other @ Failure::BrokenPipe => other,
    })?;

    let is_listed = voters.iter().any(|voter| voter.node.0 == config.node_id);
    if !is_listed {
        return Ok(None);
    }

    // A listed voter with an empty disk may have lost its log and its vote. If the quorum has run before,
    // the node must not take the listed directory ID again.
    let mut addresses: BTreeSet<&str> = text.split(',').filter_map(voter_address).collect();
    addresses.extend(bootstrap_servers(config));
    if let Some(epoch) = find_started_epoch(config, &listener, addresses)? {
        tracing::info!(
            epoch,
            "the quorum already exists; joining it with a new directory ID"
        );
        return Ok(None);
    }

    Ok(Some(Voters { voters }))
}

/// Returns the `HOST:PORT` in `ID@HOST:PORT:DIRECTORY-ID`.
fn voter_address(voter: &str) -> Option<&str> {
    let (_, rest) = voter.split_once('@')?;
    let (address, _) = rest.rsplit_once(':')?;
    Some(address)
}

/// Returns the epoch of a controller that has seen an election. Looking for a leader is not enough, because this node
/// may have been the leader. Because of pre-votes (KIP-996), the epoch is 0 until a majority of the voters has run.
fn find_started_epoch(
    config: &NodeConfig,
    listener: &str,
    addresses: BTreeSet<&str>,
) -> Result<Option<i32>, Failure> {
    let mechanism = config.listener_value(listener, "sasl.mechanism.controller.protocol");
    let settings = config.security_properties(listener, mechanism);
    let security = ClientSecurity::read(&|name| settings.get(name).cloned()).map_err(|reason| {
        Failure::msg(format!(
            "invalid configuration of listener {listener}: {reason}"
        ))
    })?;
    let options = ChannelOptions {
        security,
        ..ChannelOptions::default()
    };

    cli_common::runtime::block_on(async {
        for address in addresses {
            let probe = tokio::time::timeout(PROBE_TIMEOUT, quorum_epoch(address, options.clone()));
            let Ok(response) = probe.await else {
                tracing::debug!(address, "timed out while querying a controller");
                continue;
            };

            match response {
                Ok(Some(epoch)) if epoch > 0 => return Ok(Some(epoch)),
                Ok(_) => {}
                // Unreachable controllers are normal while a new cluster starts.
                Err(error) => tracing::debug!(address, %error, "failed to query a controller"),
            }
        }

        Ok(None)
    })
}

/// Returns the quorum epoch of the controller at `address`. A Fetch for epoch 0 changes nothing, and a controller in
/// any role responds to it with its own epoch.
async fn quorum_epoch(
    address: &str,
    options: ChannelOptions,
) -> Result<Option<i32>, network::ChannelError> {
    let channel = Channel::connect(address, options).await?;
    let partition = FetchPartition {
        current_leader_epoch: 0,
        last_fetched_epoch: 0,
        ..FetchPartition::default()
    };
    let topic = FetchTopic {
        topic_id: Uuid::METADATA_TOPIC,
        partitions: vec![partition],
        ..FetchTopic::default()
    };
    let request = FetchRequest {
        topics: vec![topic],
        ..FetchRequest::default()
    };

    let frame = channel.send(&request, PROBE_FETCH_VERSION).await?;
    let response = frame.decode()?;
    let partition = response
        .responses
        .first()
        .and_then(|topic| topic.partitions.first());
    Ok(partition.map(|partition| partition.current_leader.leader_epoch))
}
