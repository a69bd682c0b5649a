//! Commands that inspect a cluster: log directories, the metadata quorum, API versions and features.

use crate::names;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_bytes};
use cli_common::time::{format_millis, now_ms};
use client::{
    Admin, ClusterDescription, LogDirDescription, QuorumDescription, QuorumReplica, SupportedApi,
};
use metadata::{METADATA_VERSION, MetadataVersion};
use serde_json::json;
use std::collections::BTreeMap;

/// Runs `thalweg cluster log-dirs` for `brokers`, or for all brokers if it is empty.
pub(super) async fn log_dirs(
    admin: &Admin,
    brokers: &[i32],
    replicas: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    let brokers = select_brokers(&admin.describe_cluster().await?, brokers)?;
    let (mut dirs, mut rows) = (Vec::new(), Vec::new());
    for broker in &brokers {
        for dir in admin.describe_log_dirs(*broker).await? {
            if format == OutputFormat::Json {
                output::print_json_line(&log_dir_to_json(*broker, &dir))?;
                continue;
            }
            dirs.push(log_dir_row(*broker, &dir));
            rows.extend(dir.replicas.iter().map(|one| {
                let bytes = format_bytes(one.size_bytes.unsigned_abs());
                vec![
                    broker.to_string(),
                    one.topic.clone(),
                    one.partition.to_string(),
                    bytes,
                    one.offset_lag.to_string(),
                ]
            }));
        }
    }
    if format == OutputFormat::Json {
        return Ok(());
    }
    output::print_table(
        &[
            "BROKER",
            "LOG DIR",
            "STATE",
            "REPLICAS",
            "REPLICA SIZE",
            "FREE",
            "TOTAL",
        ],
        &dirs,
    )?;
    if replicas {
        output::print_line("")?;
        rows.sort();
        output::print_table(&["BROKER", "TOPIC", "PARTITION", "SIZE", "LAG"], &rows)?;
    }
    Ok(())
}

/// Returns the `named` brokers, or all unfenced brokers if none are named. Fails if a named broker is fenced, because
/// it cannot be queried.
fn select_brokers(cluster: &ClusterDescription, named: &[i32]) -> Result<Vec<i32>, Failure> {
    names::check_brokers_exist(cluster, named)?;
    let mut serving = Vec::new();
    for (node, is_fenced) in cluster
        .brokers
        .iter()
        .filter(|(node, _)| named.is_empty() || named.contains(&node.id))
    {
        match (is_fenced, named.is_empty()) {
            (false, _) => serving.push(node.id),
            (true, true) => eprintln!(
                "thalweg: skipping broker {}: it is fenced and does not serve requests",
                node.id
            ),
            (true, false) => {
                return Err(Failure::msg(format!(
                    "broker {} is fenced and does not serve requests; start the broker and try again",
                    node.id
                )));
            }
        }
    }
    Ok(serving)
}

fn log_dir_to_json(broker: i32, dir: &LogDirDescription) -> serde_json::Value {
    let replicas = dir.replicas.iter().map(|one| {
        json!({
            "topic": one.topic, "partition": one.partition, "bytes": one.size_bytes, "offset_lag": one.offset_lag,
            "is_future": one.is_future,
        })
    });
    json!({
        "broker": broker, "path": dir.path, "error": dir.error, "total_bytes": dir.total_bytes,
        "usable_bytes": dir.usable_bytes, "replicas": replicas.collect::<Vec<_>>(),
    })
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

/// Runs `thalweg cluster quorum`.
pub(super) async fn print_quorum_status(
    admin: &Admin,
    format: OutputFormat,
) -> Result<(), Failure> {
    let quorum = admin.describe_quorum().await?;
    let voters = quorum.voters.iter().map(|replica| (replica, "voter"));
    let observers = quorum.observers.iter().map(|replica| (replica, "observer"));
    let replicas: Vec<(&QuorumReplica, &str)> = voters.chain(observers).collect();
    if format == OutputFormat::Json {
        let replica = |(replica, role): &(&QuorumReplica, &str)| {
            json!({
                "node": replica.node_id, "role": role, "log_end_offset": replica.log_end_offset,
                "lag": quorum_replica_lag(&quorum, replica), "last_fetch_ms": replica.last_fetch_ms,
                "last_caught_up_ms": replica.last_caught_up_ms,
            })
        };
        return output::print_json_line(&json!({
            "leader": quorum.leader_id, "leader_epoch": quorum.leader_epoch, "high_watermark": quorum.high_watermark,
            "replicas": replicas.iter().map(replica).collect::<Vec<_>>(),
        }));
    }
    output::print_line(format_args!(
        "leader {} in epoch {}, high watermark {}",
        quorum.leader_id, quorum.leader_epoch, quorum.high_watermark
    ))?;
    let now = now_ms();
    let row = |(replica, role): &(&QuorumReplica, &str)| {
        let role = if replica.node_id == quorum.leader_id {
            "leader"
        } else {
            role
        };
        let ago = |at: i64| {
            if at < 0 {
                "-".to_owned()
            } else {
                format!("{} ms ago", (now - at).max(0))
            }
        };
        vec![
            replica.node_id.to_string(),
            role.to_owned(),
            replica.log_end_offset.to_string(),
            quorum_replica_lag(&quorum, replica).to_string(),
            ago(replica.last_fetch_ms),
            if replica.last_caught_up_ms < 0 {
                "-".to_owned()
            } else {
                format_millis(replica.last_caught_up_ms)
            },
        ]
    };
    let rows: Vec<_> = replicas.iter().map(row).collect();
    output::print_table(
        &[
            "NODE",
            "ROLE",
            "LOG END",
            "LAG",
            "LAST FETCH",
            "LAST CAUGHT UP",
        ],
        &rows,
    )
}

/// Returns how many offsets a quorum replica is behind the leader.
pub(super) fn quorum_replica_lag(quorum: &QuorumDescription, replica: &QuorumReplica) -> i64 {
    let leader = quorum
        .voters
        .iter()
        .find(|voter| voter.node_id == quorum.leader_id);
    leader.map_or(0, |leader| {
        (leader.log_end_offset - replica.log_end_offset).max(0)
    })
}

/// Runs `thalweg cluster api-versions`. Brokers that support the same versions are grouped.
pub(super) async fn api_versions(admin: &Admin, format: OutputFormat) -> Result<(), Failure> {
    let mut brokers_by_apis: BTreeMap<Vec<SupportedApi>, Vec<i32>> = BTreeMap::new();
    for (node, is_fenced) in admin.describe_cluster().await?.brokers {
        if !is_fenced {
            brokers_by_apis
                .entry(admin.api_versions(node.id).await?)
                .or_default()
                .push(node.id);
        }
    }
    for (apis, brokers) in &brokers_by_apis {
        if format == OutputFormat::Json {
            let api = |api: &SupportedApi| json!({"key": api.key, "name": api.name, "oldest": api.min_version, "newest": api.max_version});
            output::print_json_line(
                &json!({"brokers": brokers, "apis": apis.iter().map(api).collect::<Vec<_>>()}),
            )?;
            continue;
        }
        output::print_line(format_args!("broker {}", output::format_ranges(brokers)))?;
        let row = |api: &SupportedApi| {
            vec![
                api.name.to_owned(),
                api.key.to_string(),
                api.min_version.to_string(),
                api.max_version.to_string(),
            ]
        };
        output::print_table(
            &["API", "KEY", "OLDEST", "NEWEST"],
            &apis.iter().map(row).collect::<Vec<_>>(),
        )?;
    }
    Ok(())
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
    let known = admin.features().await?;
    if change.release.is_none() && change.set.is_empty() {
        if format == OutputFormat::Json {
            return known
                .iter()
                .try_for_each(|feature| output::print_json_line(&super::feature_to_json(feature)));
        }
        return output::print_table(
            &super::FEATURE_HEADINGS,
            &known.iter().map(super::feature_row).collect::<Vec<_>>(),
        );
    }
    let release = change.release.into_iter().flat_map(|release| {
        let metadata_level = std::iter::once((METADATA_VERSION, release.level()));
        metadata_level
            .chain(release.initial_features())
            .map(|(name, level)| (name.to_owned(), level))
    });
    let finalized = |name: &str| {
        known
            .iter()
            .find(|feature| feature.name == name)
            .and_then(|feature| feature.finalized)
    };
    // Skip the features whose level would not change in the requested direction. `--release` only lowers feature levels
    // if `--downgrade` is given, and only raises them otherwise.
    let moves = |(name, level): &(String, i16)| match change.downgrade {
        true => finalized(name).unwrap_or(0) > *level,
        false => finalized(name).unwrap_or(0) < *level,
    };
    let levels: BTreeMap<String, i16> = release
        .filter(moves)
        .chain(change.set.iter().cloned())
        .collect();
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
