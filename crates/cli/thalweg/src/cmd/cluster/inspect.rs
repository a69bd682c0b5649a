//! Commands that inspect a cluster: log directories, the metadata quorum, API versions and features.

use crate::cmd::cluster::feature_levels::{FEATURE_HEADINGS, feature_json, feature_row};
use crate::json::print_json;
use crate::names;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_bytes};
use cli_common::time::{format_millis, now_ms};
use client::{
    Admin, ClusterDescription, FeatureLevel, LogDirDescription, LogDirReplica, QuorumDescription,
    QuorumReplica, SupportedApi,
};
use metadata::{METADATA_VERSION, MetadataVersion};
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;

const LOG_DIR_HEADINGS: [&str; 7] = [
    "BROKER",
    "LOG DIR",
    "STATE",
    "REPLICAS",
    "REPLICA SIZE",
    "FREE",
    "TOTAL",
];
const QUORUM_HEADINGS: [&str; 6] = [
    "NODE",
    "ROLE",
    "LOG END",
    "LAG",
    "LAST FETCH",
    "LAST CAUGHT UP",
];

#[derive(Serialize)]
struct LogDirJson<'a> {
    broker: i32,
    path: &'a str,
    error: Option<&'a str>,
    total_bytes: i64,
    usable_bytes: i64,
    replicas: Vec<ReplicaJson<'a>>,
}

#[derive(Serialize)]
struct ReplicaJson<'a> {
    topic: &'a str,
    partition: i32,
    bytes: i64,
    offset_lag: i64,
    is_future: bool,
}

#[derive(Serialize)]
struct QuorumJson {
    leader: i32,
    leader_epoch: i32,
    high_watermark: i64,
    replicas: Vec<QuorumReplicaJson>,
}

#[derive(Serialize)]
struct QuorumReplicaJson {
    node: i32,
    role: &'static str,
    log_end_offset: i64,
    lag: Option<i64>,
    last_fetch_ms: i64,
    last_caught_up_ms: i64,
}

/// Runs `thalweg cluster log-dirs` for `brokers`, or for all brokers if it is empty.
pub(super) async fn log_dirs(
    admin: &Admin,
    brokers: &[i32],
    shows_replicas: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    let brokers = select_brokers(&admin.describe_cluster().await?, brokers)?;

    let mut dir_rows = Vec::new();
    let mut replicas = Vec::new();
    for &broker in &brokers {
        for dir in admin.describe_log_dirs(broker).await? {
            match format {
                OutputFormat::Json => print_json(&log_dir_json(broker, &dir))?,
                OutputFormat::Text => {
                    dir_rows.push(log_dir_row(broker, &dir));
                    replicas.extend(dir.replicas.into_iter().map(|replica| (broker, replica)));
                }
            }
        }
    }
    if format == OutputFormat::Json {
        return Ok(());
    }

    output::print_table(&LOG_DIR_HEADINGS, &dir_rows)?;
    if shows_replicas {
        output::print_line("")?;
        output::print_table(
            &["BROKER", "TOPIC", "PARTITION", "SIZE", "LAG"],
            &replica_rows(replicas),
        )?;
    }
    Ok(())
}

/// Returns the `named` brokers, or all unfenced brokers if none are named. Fails if a named broker is fenced, because
/// it cannot be queried.
fn select_brokers(cluster: &ClusterDescription, named: &[i32]) -> Result<Vec<i32>, Failure> {
    names::check_brokers_exist(cluster, named)?;

    let is_selected = |id: i32| named.is_empty() || named.contains(&id);

    let mut serving = Vec::new();
    for (node, is_fenced) in cluster
        .brokers
        .iter()
        .filter(|(node, _)| is_selected(node.id))
    {
        if !is_fenced {
            serving.push(node.id);
        } else if !named.is_empty() {
            return Err(Failure::msg(format!(
                "broker {} is fenced and does not serve requests; start the broker and try again",
                node.id
            )));
        } else {
            eprintln!(
                "thalweg: skipping broker {}: it is fenced and does not serve requests",
                node.id
            );
        }
    }

    Ok(serving)
}

fn log_dir_json(broker: i32, dir: &LogDirDescription) -> LogDirJson<'_> {
    let replicas = dir.replicas.iter().map(|replica| ReplicaJson {
        topic: &replica.topic,
        partition: replica.partition,
        bytes: replica.size_bytes,
        offset_lag: replica.offset_lag,
        is_future: replica.is_future,
    });

    LogDirJson {
        broker,
        path: &dir.path,
        error: dir.error.as_deref(),
        total_bytes: dir.total_bytes,
        usable_bytes: dir.usable_bytes,
        replicas: replicas.collect(),
    }
}

fn log_dir_row(broker: i32, dir: &LogDirDescription) -> Vec<String> {
    let bytes = |bytes: i64| u64::try_from(bytes).map_or("-".to_owned(), format_bytes);
    let total = dir.replicas.iter().map(|replica| replica.size_bytes).sum();

    vec![
        broker.to_string(),
        dir.path.clone(),
        dir.error.clone().unwrap_or_else(|| "online".to_owned()),
        dir.replicas.len().to_string(),
        bytes(total),
        bytes(dir.usable_bytes),
        bytes(dir.total_bytes),
    ]
}

/// Formats replicas, each with its broker, as rows that are sorted by broker, topic and partition.
fn replica_rows(mut replicas: Vec<(i32, LogDirReplica)>) -> Vec<Vec<String>> {
    replicas.sort_by_cached_key(|(broker, replica)| {
        (*broker, replica.topic.clone(), replica.partition)
    });

    let mut rows = Vec::new();
    for (broker, replica) in replicas {
        rows.push(vec![
            broker.to_string(),
            replica.topic,
            replica.partition.to_string(),
            format_bytes(replica.size_bytes.unsigned_abs()),
            replica.offset_lag.to_string(),
        ]);
    }
    rows
}

/// Runs `thalweg cluster quorum`.
pub(super) async fn print_quorum_status(
    admin: &Admin,
    format: OutputFormat,
) -> Result<(), Failure> {
    let quorum = admin.describe_quorum().await?;
    let voters = quorum.voters.iter().map(|replica| (replica, "voter"));
    let observers = quorum.observers.iter().map(|replica| (replica, "observer"));
    let replicas = voters.chain(observers);

    if format == OutputFormat::Json {
        let replicas: Vec<_> = replicas
            .map(|(replica, role)| quorum_replica_json(&quorum, replica, role))
            .collect();
        return print_json(&QuorumJson {
            leader: quorum.leader_id,
            leader_epoch: quorum.leader_epoch,
            high_watermark: quorum.high_watermark,
            replicas,
        });
    }

    output::print_line(format_args!(
        "leader {} in epoch {}, high watermark {}",
        quorum.leader_id, quorum.leader_epoch, quorum.high_watermark
    ))?;

    let now = now_ms();
    let rows: Vec<_> = replicas
        .map(|(replica, role)| quorum_replica_row(&quorum, replica, role, now))
        .collect();
    output::print_table(&QUORUM_HEADINGS, &rows)
}

fn quorum_replica_json(
    quorum: &QuorumDescription,
    replica: &QuorumReplica,
    role: &'static str,
) -> QuorumReplicaJson {
    QuorumReplicaJson {
        node: replica.node_id,
        role,
        log_end_offset: replica.log_end_offset,
        lag: quorum_replica_lag(quorum, replica),
        last_fetch_ms: replica.last_fetch_ms,
        last_caught_up_ms: replica.last_caught_up_ms,
    }
}

/// Formats a row of the quorum table. A negative timestamp is unknown, and shown as a dash.
fn quorum_replica_row(
    quorum: &QuorumDescription,
    replica: &QuorumReplica,
    role: &str,
    now_ms: i64,
) -> Vec<String> {
    let role = if replica.node_id == quorum.leader_id {
        "leader"
    } else {
        role
    };

    let last_fetch = if replica.last_fetch_ms < 0 {
        "-".to_owned()
    } else {
        // The timestamp is from the controller's clock, which may be ahead of this machine's.
        format!("{} ms ago", (now_ms - replica.last_fetch_ms).max(0))
    };
    let last_caught_up = if replica.last_caught_up_ms < 0 {
        "-".to_owned()
    } else {
        format_millis(replica.last_caught_up_ms)
    };

    vec![
        replica.node_id.to_string(),
        role.to_owned(),
        replica.log_end_offset.to_string(),
        quorum_replica_lag(quorum, replica).map_or("-".to_owned(), |lag| lag.to_string()),
        last_fetch,
        last_caught_up,
    ]
}

/// Returns how many offsets a quorum replica is behind the leader, if the leader knows its log end offset.
pub(super) fn quorum_replica_lag(
    quorum: &QuorumDescription,
    replica: &QuorumReplica,
) -> Option<i64> {
    let leader = quorum
        .voters
        .iter()
        .find(|voter| voter.node_id == quorum.leader_id)?;
    (replica.log_end_offset >= 0).then(|| (leader.log_end_offset - replica.log_end_offset).max(0))
}

/// Runs `thalweg cluster api-versions`. Brokers that support the same versions are grouped.
pub(super) async fn api_versions(admin: &Admin, format: OutputFormat) -> Result<(), Failure> {
    let mut brokers_by_apis: BTreeMap<Vec<SupportedApi>, Vec<i32>> = BTreeMap::new();
    for (node, is_fenced) in admin.describe_cluster().await?.brokers {
        if !is_fenced {
            let apis = admin.api_versions(node.id).await?;
            brokers_by_apis.entry(apis).or_default().push(node.id);
        }
    }

    for (apis, brokers) in &brokers_by_apis {
        match format {
            OutputFormat::Json => {
                let apis: Vec<_> = apis.iter().map(api_to_json).collect();
                output::print_json_line(&json!({"brokers": brokers, "apis": apis}))?;
            }
            OutputFormat::Text => {
                output::print_line(format_args!("broker {}", output::format_ranges(brokers)))?;
                let rows: Vec<_> = apis.iter().map(api_row).collect();
                output::print_table(&["API", "KEY", "OLDEST", "NEWEST"], &rows)?;
            }
        }
    }

    Ok(())
}

fn api_to_json(api: &SupportedApi) -> serde_json::Value {
    json!({"key": api.key, "name": api.name, "oldest": api.min_version, "newest": api.max_version})
}

fn api_row(api: &SupportedApi) -> Vec<String> {
    vec![
        api.name.to_owned(),
        api.key.to_string(),
        api.min_version.to_string(),
        api.max_version.to_string(),
    ]
}

/// A change of feature levels.
pub(super) struct FeatureChange {
    pub(super) release: Option<MetadataVersion>,
    pub(super) set: Vec<(String, i16)>,
    pub(super) downgrade: bool,
    pub(super) dry_run: bool,
}

/// Runs `thalweg cluster features`: shows the feature levels, or applies the requested change.
pub(super) async fn show_or_update_features(
    admin: &Admin,
    change: FeatureChange,
    format: OutputFormat,
) -> Result<(), Failure> {
    let features = admin.features().await?;
    if change.release.is_none() && change.set.is_empty() {
        return print_features(&features, format);
    }

    let levels = levels_to_set(&change, &features);
    if levels.is_empty() {
        return match format {
            OutputFormat::Json => output::print_json_line(&json!({"changed": {}})),
            OutputFormat::Text => {
                output::print_line("all features are already at the requested level")
            }
        };
    }

    admin
        .update_features(&levels, change.downgrade, change.dry_run)
        .await?;

    if format == OutputFormat::Json {
        return output::print_json_line(&json!({"changed": levels, "dry_run": change.dry_run}));
    }
    let verb = if change.dry_run {
        "can be set to"
    } else {
        "is"
    };
    levels
        .iter()
        .try_for_each(|(name, level)| output::print_line(format_args!("{name} {verb} {level}")))
}

fn print_features(features: &[FeatureLevel], format: OutputFormat) -> Result<(), Failure> {
    if format == OutputFormat::Json {
        return features
            .iter()
            .try_for_each(|feature| print_json(&feature_json(feature)));
    }

    let rows: Vec<_> = features.iter().map(feature_row).collect();
    output::print_table(&FEATURE_HEADINGS, &rows)
}

/// Returns the levels that `change` requests, given the cluster's `features`. `--set` overrides `--release`.
fn levels_to_set(change: &FeatureChange, features: &[FeatureLevel]) -> BTreeMap<String, i16> {
    let mut levels = BTreeMap::new();

    if let Some(release) = change.release {
        let metadata_level = std::iter::once((METADATA_VERSION, release.level()));
        for (name, level) in metadata_level.chain(release.initial_features()) {
            let feature = features.iter().find(|feature| feature.name == name);
            let finalized = feature.and_then(|feature| feature.finalized).unwrap_or(0);

            // Skip the features whose level would not change in the requested direction. `--release` only lowers
            // feature levels if `--downgrade` is given, and only raises them otherwise.
            let is_change = if change.downgrade {
                level < finalized
            } else {
                level > finalized
            };
            if is_change {
                levels.insert(name.to_owned(), level);
            }
        }
    }

    levels.extend(change.set.iter().cloned());
    levels
}

#[cfg(test)]
mod tests {
    use super::{LogDirReplica, replica_rows};

    #[test]
    fn replicas_are_sorted_by_broker_and_partition_number() {
        let replica = |partition| LogDirReplica {
            topic: "rides".to_owned(),
            partition,
            size_bytes: 0,
            offset_lag: 0,
            is_future: false,
            is_uncleanable: false,
        };
        let rows = replica_rows(vec![(10, replica(0)), (2, replica(10)), (2, replica(2))]);

        let order: Vec<String> = rows.iter().map(|row| row[..3].join(" ")).collect();
        assert_eq!(order, ["2 rides 2", "2 rides 10", "10 rides 0"]);
    }
}
