//! Restores a backup into an empty cluster. Planning changes nothing, and every later step can be repeated.

mod inventory;
mod logs;
mod settings;
mod source;
mod topics;

use crate::error::BackupError;
use crate::metadata_topic::create_metadata_topic;
use crate::store::BackupStore;
use backup::{Backup, BackupName, DataLoss, Heartbeat, InstanceId, Ownership, RecoveredLog};
use client::Admin;
use config::TieredStorageConfig;
use protocol::messages::restore_metadata_request::RestoreMetadataRequest;
use remote_storage::{RemoteSegmentStore, StoreSettings};
use std::collections::BTreeMap;
use std::sync::Arc;
use topics::TargetTopics;
use types::Uuid;

/// The maximum number of topics, partitions or groups that are processed concurrently.
const MAX_CONCURRENCY: usize = 16;

/// Selects what to restore.
pub struct RestoreOptions {
    /// The tiered storage settings of the new cluster.
    pub tiering: TieredStorageConfig,
    /// The key prefix of the backup. `None` takes over the new cluster's own prefix from a cluster that has stopped.
    pub from_prefix: Option<String>,
    /// The ID of the backup, or `None` for the latest.
    pub backup_id: Option<Uuid>,
    /// Whether to accept a backup that is not encrypted although `tiering` enables encryption.
    pub allows_unencrypted: bool,
    /// The current time, in milliseconds since the Unix epoch.
    pub time_ms: i64,
}

/// A restore that has been checked against the cluster and the object store.
pub struct RestorePlan {
    /// The name of the backup.
    pub name: BackupName,
    /// The contents of the backup.
    pub backup: Backup,
    /// The recovered logs, by the topic ID in the backup and the partition index.
    pub logs: BTreeMap<(Uuid, i32), RecoveredLog>,
    /// Everything that is not restored as it was.
    pub warnings: Vec<String>,
    admin: Admin,
    store: BackupStore,
    options: RestoreOptions,
    target: TargetTopics,
    /// The clusters to take the prefix over from, with their last heartbeats. Empty if there is no takeover to record.
    former_owners: BTreeMap<InstanceId, Option<Heartbeat>>,
}

impl RestorePlan {
    /// Finds the backup and the records that can be restored, without changing anything. Passes a description of each
    /// slow step to `progress`.
    ///
    /// # Errors
    /// Fails if the user lacks ClusterAction or Alter, the cluster has records, the backup is missing or ambiguous, or
    /// the cluster to take over from is running.
    pub async fn new(
        admin: Admin,
        options: RestoreOptions,
        progress: &dyn Fn(&str),
    ) -> Result<RestorePlan, BackupError> {
        // An empty request checks the user's permission.
        let mut warnings = admin
            .restore_metadata(&RestoreMetadataRequest::default())
            .await?;
        let store = open_store(&admin, &options).await?;
        let target = TargetTopics::describe(&admin).await?;
        let backup_id = target.backup_to_restore(options.backup_id)?;
        let (name, backup) =
            source::select_backup(&store, backup_id, target.instance, &mut warnings).await?;
        let former_owners = match options.from_prefix {
            Some(_) => BTreeMap::new(),
            None => {
                source::stopped_owners(
                    &store,
                    name.instance,
                    target.instance,
                    options.time_ms,
                    progress,
                )
                .await?
            }
        };
        warnings.extend(
            backup
                .problems()
                .into_iter()
                .map(|problem| format!("the backup is incomplete: {problem}")),
        );
        warnings.extend(backup.losses.iter().map(|DataLoss { partition, backup_id, .. }| {
            format!("the old cluster had lost records, including some of {partition}; --backup={backup_id} has them")
        }));
        let logs = BTreeMap::new();
        let mut plan = RestorePlan {
            name,
            backup,
            logs,
            warnings,
            admin,
            store,
            options,
            target,
            former_owners,
        };
        plan.check_topics().await?;
        plan.check_acls().await?;
        plan.keep_retention_defaults().await?;
        progress("checking the records in the object store");
        plan.recover_logs().await?;
        Ok(plan)
    }

    /// Restores the cluster, and updates the logs and warnings. Passes a description of each step to `progress`.
    ///
    /// # Errors
    /// Fails if the cluster or the store fails, or if a group has members. A new plan then continues the restore.
    pub async fn execute(&mut self, progress: &dyn Fn(&str)) -> Result<(), BackupError> {
        // Once a topic is open, clients may have changed offsets and ACLs, and only the last step remains.
        if !self.has_opened_topics() {
            let metadata_topic =
                create_metadata_topic(self.admin.client(), &self.options.tiering).await?;
            progress("creating the topics");
            self.restore_cluster_defaults().await?;
            let topic_ids = self.create_topics().await?;
            if !self.former_owners.is_empty() {
                let ownership = Ownership {
                    owner: InstanceId(metadata_topic.id),
                    former: self.former_owners.clone(),
                };
                self.store.write_ownership(&ownership).await?;
            }
            progress("restoring the partitions");
            self.restore_logs(&topic_ids, &metadata_topic).await?;
            progress("restoring group offsets, users, quotas and ACLs");
            self.restore_groups().await?;
            self.restore_remaining_configs().await?;
            self.restore_security().await?;
        }
        self.open_topics().await?;
        if let Err(error) = self.start_first_backup().await {
            self.warnings.push(format!(
                "the restored cluster has no backup of its own yet: {error}"
            ));
        }
        Ok(())
    }

    async fn start_first_backup(&self) -> Result<(), client::Error> {
        let is_enabled = self.admin.cluster_backup(false).await?.interval_ms > 0;
        self.admin.cluster_backup(is_enabled).await.map(drop)
    }
}

/// Opens the store at the prefix of the backup, and checks that the brokers use the same store.
async fn open_store(admin: &Admin, options: &RestoreOptions) -> Result<BackupStore, BackupError> {
    let invalid =
        |error| BackupError::Rejected(format!("failed to open the object store: {error}"));
    let mut settings = StoreSettings::from_config(&options.tiering.store).map_err(invalid)?;
    let own_prefix = settings.prefix.clone();
    settings.prefix = options.from_prefix.clone().unwrap_or(settings.prefix);
    let store = BackupStore::new(Arc::new(
        RemoteSegmentStore::open(settings).map_err(invalid)?,
    ));
    let (cluster, location) = (admin.cluster_backup(false).await?, store.objects.location());
    if cluster.store_location != location || cluster.key_prefix != own_prefix {
        return Err(BackupError::Rejected(format!(
            "the cluster uses {}/{}, but the configuration names {location}/{own_prefix}; pass the configuration of a \
             broker of the new cluster",
            cluster.store_location, cluster.key_prefix
        )));
    }
    if options.from_prefix.is_some() && store.prefix() == own_prefix.trim_start_matches('/') {
        let reason = "--from-prefix names this cluster's own prefix; give this cluster another rsm.config.key.prefix, \
                      or use --take-over if the old cluster is gone";
        return Err(BackupError::Rejected(reason.to_owned()));
    }

    if options.allows_unencrypted {
        return Ok(store.allowing_unencrypted());
    }
    Ok(store)
}
