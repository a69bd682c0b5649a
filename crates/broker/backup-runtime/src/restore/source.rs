//! Selects the backup to restore, and checks that its cluster has stopped before a takeover.

use super::{BackupSource, RestoreOptions, TopicSelection};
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
    let is_own = options.source == BackupSource::Own;
    if is_own && options.selection.is_none() {
        let reason = "only selected topics can be restored from the cluster's own backups";
        return Err(BackupError::Rejected(reason.to_owned()));
    }

    let mut names = store.list_backups(None).await?;
    names.retain(|name| (Some(name.instance) == target) == is_own);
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
    for older in names.into_iter().rev() {
        match store.read_backup(older).await {
            Ok(backup) if has_all_topics(&backup, selection) => {
                warnings.push(format!(
                    "the latest backup, {}, lacks a selected topic; using an earlier one",
                    name.id
                ));
                return Ok((older, backup));
            }
            Ok(_) => {}
            Err(error) if error.is_unreadable_backup() => {
                warnings.push(format!("skipped backup {}: {error}", older.id));
            }
            Err(error) => return Err(error),
        }
    }
    Ok((name, backup))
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
    let (mut latest, mut unreadable) = (Vec::new(), BTreeMap::new());
    for of_cluster in names.chunk_by(|a, b| a.instance == b.instance) {
        match store.read_latest(of_cluster, warnings).await {
            Ok(read) => latest.extend(read),
            Err(error) => drop(unreadable.insert(of_cluster[0].instance, error)),
        }
    }
    // The backups of a replaced cluster remain in the store, and may need a key pair that was retired long ago.
    unreadable.retain(|instance, _| {
        !latest
            .iter()
            .any(|(_, backup)| backup.predecessors.contains(instance))
    });
    if let Some((_, error)) = unreadable.pop_first() {
        return Err(error);
    }
    let location = format!("{}/{}", store.objects.location(), store.prefix());
    let (summary, details) = match <[_; 1]>::try_from(backup::current_backups(latest)) {
        Ok([only]) => return Ok(only),
        Err(none) if none.is_empty() => {
            let which = id.map_or("backup".to_owned(), |id| format!("backup {id}"));
            let whose = match source {
                BackupSource::Own => "this",
                BackupSource::TakeOver | BackupSource::Prefix(_) => "another",
            };
            (
                format!("found no intact {which} of {whose} cluster in {location}"),
                warnings.clone(),
            )
        }
        Err(mut several) => {
            several.sort_by_key(|(_, backup)| std::cmp::Reverse(backup.time_ms));
            let lines = several.iter().map(|(name, backup)| {
                format!(
                    "--backup={} (cluster {}, {} topics)",
                    name.id,
                    backup.cluster_id,
                    backup.topics.len()
                )
            });
            (
                format!(
                    "{location} has backups of several clusters; choose one of these, newest first:"
                ),
                lines.collect(),
            )
        }
    };
    Err(BackupError::Rejected(
        [vec![summary], details].concat().join("\n  "),
    ))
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
    let (ownership, mut owners) = (store.read_ownership(source).await?, BTreeMap::new());
    if let Some(ours) = ownership
        .as_ref()
        .filter(|ownership| Some(ownership.owner) == target)
        && store.read_ownership(ours.owner).await?.as_ref() == Some(ours)
    {
        return Ok(owners);
    }

    // A running cluster may have taken over from others before.
    let earlier = match target {
        Some(target) => store.read_ownership(target).await?,
        None => None,
    };
    let related = ownership
        .into_iter()
        .chain(earlier)
        .flat_map(|ownership| ownership.former.into_keys().chain([ownership.owner]));
    for instance in related
        .chain([source])
        .filter(|instance| Some(*instance) != target)
    {
        owners.insert(instance, store.read_heartbeat(instance).await?);
    }
    let wait_ms = owners
        .values()
        .flatten()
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
        for (instance, last) in &owners {
            if store.read_heartbeat(*instance).await? != *last {
                let reason = "another cluster is still running with this key prefix; stop it, or give the new cluster \
                              another rsm.config.key.prefix and use --from-prefix";
                return Err(BackupError::Rejected(reason.to_owned()));
            }
        }
    }
    Ok(owners)
}
