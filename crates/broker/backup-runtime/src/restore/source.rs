//! Selects the backup to restore, and checks that its cluster has stopped before a takeover.

use super::options::{BackupSource, RestoreOptions, TopicSelection};
use crate::error::BackupError;
use crate::store::BackupStore;
use backup::{Backup, BackupName, Heartbeat, InstanceId};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use types::Uuid;

const HEARTBEAT_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Reads the backup `id`, or else the latest intact backup of the source. If that lacks a selected topic, reads the
/// latest one that has all of them, if there is one.
pub(super) async fn select_backup(
    store: &BackupStore,
    options: &RestoreOptions,
    id: Option<Uuid>,
    target: Option<InstanceId>,
    warnings: &mut Vec<String>,
) -> Result<(BackupName, Backup), BackupError> {
    let mut names = candidate_backups(store, options, target).await?;
    if let Some(id) = id {
        names.retain(|name| name.id == id);
    }

    let (name, backup) = read_current(store, &names, &options.source, id, warnings).await?;
    let Some(selection) = &options.selection else {
        return Ok((name, backup));
    };
    if has_all_topics(&backup, selection) {
        return Ok((name, backup));
    }

    names.retain(|older| older.instance == name.instance && *older < name);
    let Some(earlier) = latest_with_all_topics(store, &names, selection, warnings).await? else {
        return Ok((name, backup));
    };

    warnings.push(format!(
        "the latest backup, {}, lacks a selected topic; using an earlier one",
        name.id
    ));
    Ok(earlier)
}

/// Lists the backups that the source of the restore can have written. `target` is the cluster that is restored into.
async fn candidate_backups(
    store: &BackupStore,
    options: &RestoreOptions,
    target: Option<InstanceId>,
) -> Result<Vec<BackupName>, BackupError> {
    let is_own = options.source == BackupSource::Own;
    if is_own && options.selection.is_none() {
        let reason = "only selected topics can be restored from the cluster's own backups";
        return Err(BackupError::Rejected(reason.to_owned()));
    }

    let mut names = store.list_backups(None).await?;
    // Any source other than `Own` is another cluster, even if this one has backups under the same prefix.
    names.retain(|name| {
        let is_of_target = Some(name.instance) == target;
        is_of_target == is_own
    });
    Ok(names)
}

/// Reads the last of `names` that has all selected topics. Skips unreadable backups with a warning.
async fn latest_with_all_topics(
    store: &BackupStore,
    names: &[BackupName],
    selection: &TopicSelection,
    warnings: &mut Vec<String>,
) -> Result<Option<(BackupName, Backup)>, BackupError> {
    for &name in names.iter().rev() {
        match store.read_backup(name).await {
            Ok(backup) if has_all_topics(&backup, selection) => return Ok(Some((name, backup))),
            Ok(_) => {}
            Err(error) if error.is_unreadable_backup() => {
                warnings.push(format!("skipped backup {}: {error}", name.id));
            }
            Err(error) => return Err(error),
        }
    }

    Ok(None)
}

fn has_all_topics(backup: &Backup, selection: &TopicSelection) -> bool {
    let mut topics = selection.topics.iter();
    topics.all(|topic| backup.topic(topic).is_some())
}

/// Reads the latest intact one of `names`, among those of the only cluster that no other one has replaced.
async fn read_current(
    store: &BackupStore,
    names: &[BackupName],
    source: &BackupSource,
    id: Option<Uuid>,
    warnings: &mut Vec<String>,
) -> Result<(BackupName, Backup), BackupError> {
    let mut latest = read_latest_of_each_cluster(store, names, warnings).await?;
    latest = backup::current_backups(latest);

    let location = format!("{}/{}", store.objects.location(), store.prefix());
    match latest.len() {
        0 => Err(no_backup_error(&location, source, id, warnings)),
        1 => Ok(latest.remove(0)),
        _ => Err(several_clusters_error(&location, latest)),
    }
}

/// Reads each cluster's latest intact backup among `names`. Fails if that cannot be read for a cluster that no other
/// one has replaced.
async fn read_latest_of_each_cluster(
    store: &BackupStore,
    names: &[BackupName],
    warnings: &mut Vec<String>,
) -> Result<Vec<(BackupName, Backup)>, BackupError> {
    let mut latest = Vec::new();
    let mut unreadable = BTreeMap::new();

    for cluster_names in names.chunk_by(|a, b| a.instance == b.instance) {
        match store.read_latest(cluster_names, warnings).await {
            Ok(Some(backup)) => latest.push(backup),
            Ok(None) => {}
            Err(error) => {
                unreadable.insert(cluster_names[0].instance, error);
            }
        }
    }

    // The backups of a replaced cluster remain in the store, and may need a key pair that was retired long ago.
    for (instance, error) in unreadable {
        let is_replaced = latest
            .iter()
            .any(|(_, backup)| backup.predecessors.contains(&instance));
        if !is_replaced {
            return Err(error);
        }
    }
    Ok(latest)
}

/// Creates the error for a store without a usable backup. It includes the `warnings` about skipped backups.
fn no_backup_error(
    location: &str,
    source: &BackupSource,
    id: Option<Uuid>,
    warnings: &[String],
) -> BackupError {
    let which = match id {
        Some(id) => format!("backup {id}"),
        None => "backup".to_owned(),
    };
    let whose = match source {
        BackupSource::Own => "this",
        BackupSource::TakeOver | BackupSource::Prefix(_) => "another",
    };

    let mut lines = vec![format!(
        "found no intact {which} of {whose} cluster in {location}"
    )];
    lines.extend_from_slice(warnings);
    BackupError::Rejected(lines.join("\n  "))
}

/// Creates the error that asks the user to choose among the `latest` backups of unrelated clusters.
fn several_clusters_error(location: &str, mut latest: Vec<(BackupName, Backup)>) -> BackupError {
    latest.sort_by_key(|(_, backup)| std::cmp::Reverse(backup.time_ms));

    let mut lines = vec![format!(
        "{location} has backups of several clusters; choose one of these, newest first:"
    )];
    for (name, backup) in latest {
        lines.push(format!(
            "--backup={} (cluster {}, {} topics)",
            name.id,
            backup.cluster_id,
            backup.topics.len()
        ));
    }
    BackupError::Rejected(lines.join("\n  "))
}

/// Returns `source` and every cluster that shares segments with it through a takeover, once their heartbeats show that
/// they have stopped. Returns none if `target` has already taken over.
pub(super) async fn stopped_owners(
    store: &BackupStore,
    source: InstanceId,
    target: Option<InstanceId>,
    now_ms: i64,
    progress: &dyn Fn(&str),
) -> Result<BTreeMap<InstanceId, Option<Heartbeat>>, BackupError> {
    let source_ownership = store.read_ownership(source).await?;

    // The owner's copy is written last, so its presence shows that the takeover is complete.
    if let Some(ownership) = &source_ownership
        && Some(ownership.owner) == target
    {
        let target_copy = store.read_ownership(ownership.owner).await?;
        if target_copy.as_ref() == Some(ownership) {
            return Ok(BTreeMap::new());
        }
    }

    // A running cluster may have taken over from others before.
    let target_ownership = match target {
        Some(target) => store.read_ownership(target).await?,
        None => None,
    };

    let mut related = Vec::new();
    for ownership in source_ownership.into_iter().chain(target_ownership) {
        related.extend(ownership.former.into_keys());
        related.push(ownership.owner);
    }
    related.push(source);

    let mut owners = BTreeMap::new();
    for instance in related {
        if Some(instance) != target {
            owners.insert(instance, store.read_heartbeat(instance).await?);
        }
    }

    check_heartbeats_have_stopped(store, &owners, now_ms, progress).await?;
    Ok(owners)
}

/// Fails if the heartbeat of one of the `owners` changes while they are observed.
async fn check_heartbeats_have_stopped(
    store: &BackupStore,
    owners: &BTreeMap<InstanceId, Option<Heartbeat>>,
    now_ms: i64,
    progress: &dyn Fn(&str),
) -> Result<(), BackupError> {
    let heartbeats = owners.values().flatten();
    let wait_ms = heartbeats
        .map(|heartbeat| heartbeat.observation_ms(now_ms))
        .max()
        .unwrap_or(0);
    if wait_ms > 0 {
        progress(&format!(
            "checking for {} s that the old cluster has stopped",
            wait_ms / 1_000
        ));
    }

    let deadline = Instant::now() + Duration::from_millis(wait_ms);
    while Instant::now() < deadline {
        tokio::time::sleep(HEARTBEAT_POLL_INTERVAL).await;

        for (instance, last_heartbeat) in owners {
            let heartbeat = store.read_heartbeat(*instance).await?;
            if heartbeat != *last_heartbeat {
                let reason = "another cluster is still running with this key prefix; stop it, or give the new cluster \
                              another rsm.config.key.prefix and use --from-prefix";
                return Err(BackupError::Rejected(reason.to_owned()));
            }
        }
    }
    Ok(())
}
