//! Restores a backup into an empty cluster, or selected topics of it into a running one. Planning changes nothing, and
//! every later step can be repeated.

mod accounting;
mod inventory;
mod logs;
mod options;
mod retention;
mod schemas;
mod selection;
mod settings;
mod source;
mod target;
mod topics;
mod transactions;
mod unrestored;

pub use unrestored::UnrestoredTopic;

use crate::error::BackupError;
use crate::metadata_topic::create_metadata_topic;
use crate::store::BackupStore;
use backup::{
    Backup, BackupName, DataLoss, Heartbeat, InstanceId, Ownership, RecoveredLog, SelectedTopic,
};
use client::Admin;
pub use options::{BackupSource, ExpiredRecords, RestoreOptions, TopicSelection};
use protocol::messages::restore_metadata_request::RestoreMetadataRequest;
use remote_storage::{RemoteSegmentStore, StoreSettings};
use std::collections::BTreeMap;
use std::sync::Arc;
use target::TargetTopics;
use types::{ConfigError, Uuid};

/// The maximum number of topics, partitions or groups that are processed concurrently.
const MAX_CONCURRENCY: usize = 16;

type OpenStore<'a> = &'a dyn Fn(StoreSettings) -> Result<RemoteSegmentStore, ConfigError>;

/// A restore that has been checked against the cluster and the object store.
pub struct RestorePlan {
    /// The name of the backup.
    pub name: BackupName,
    /// The contents of the backup, as far as they are restored.
    pub backup: Backup,
    /// The recovered logs, by the topic ID in the backup and the partition index.
    pub logs: BTreeMap<(Uuid, i32), RecoveredLog>,
    /// Everything that is not restored as it was.
    pub warnings: Vec<String>,
    /// The topics that have records in the bucket, and are not restored.
    pub unrestored: Vec<UnrestoredTopic>,
    /// The partitions with a transaction that may be visible in only some of its partitions after the restore.
    pub partial_transactions: Vec<String>,
    /// The selected topics. Empty if the whole cluster is restored.
    selected: Vec<SelectedTopic>,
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
    /// Fails if the user lacks ClusterAction or Alter, the backup is missing or ambiguous, or the cluster to take over
    /// from is running. Also fails if the cluster has records or, for a selection, anything that conflicts with it.
    pub async fn new(
        admin: Admin,
        options: RestoreOptions,
        progress: &dyn Fn(&str),
    ) -> Result<RestorePlan, BackupError> {
        RestorePlan::with_store(admin, options, &RemoteSegmentStore::open, progress).await
    }

    /// Works like [`RestorePlan::new`], but calls `open` to open the object store.
    ///
    /// # Errors
    /// Fails like [`RestorePlan::new`].
    pub async fn with_store(
        admin: Admin,
        options: RestoreOptions,
        open: OpenStore<'_>,
        progress: &dyn Fn(&str),
    ) -> Result<RestorePlan, BackupError> {
        let mut plan = RestorePlan::find_backup(admin, options, open, progress).await?;
        plan.update_access().await?;

        progress("listing the topics in the object store");
        let stored = plan.list_stored_topics().await?;
        match plan.options.selection.clone() {
            Some(selection) => plan.select_topics(&selection, &stored).await?,
            None => plan.account_for_topics(&stored).await?,
        }
        plan.warnings.extend(plan.backup.extend_to_stored(&stored));
        plan.warn_about_backup();

        plan.check_topics().await?;
        plan.check_acls().await?;

        progress("checking the records in the object store");
        plan.recover_logs().await?;
        plan.partial_transactions = plan.backup.partitions_with_partial_transactions(&plan.logs);
        plan.keep_restored_records().await?;

        if plan.options.selection.is_some() {
            plan.check_segments_are_unused().await?;
            plan.check_groups().await?;
            plan.select_acls().await?;
        }
        Ok(plan)
    }

    /// Restores the cluster, and updates the logs and warnings. Passes a description of each step to `progress`.
    ///
    /// # Errors
    /// Fails if the cluster or the store fails, or if a group has members. A new plan then continues the restore.
    pub async fn execute(&mut self, progress: &dyn Fn(&str)) -> Result<(), BackupError> {
        if self.options.selection.is_some() {
            return self.restore_selection(progress).await;
        }

        // Once a topic is open, clients may have changed offsets and ACLs, and only the last step remains.
        if !self.has_opened_topics() {
            self.restore_topics(progress).await?;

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

    /// Returns a plan that has the whole backup, and no logs yet.
    async fn find_backup(
        admin: Admin,
        options: RestoreOptions,
        open: OpenStore<'_>,
        progress: &dyn Fn(&str),
    ) -> Result<RestorePlan, BackupError> {
        // An empty request checks the user's permission.
        let mut warnings = admin
            .restore_metadata(&RestoreMetadataRequest::default())
            .await?;
        let store = open_store(&admin, &options, open).await?;

        let target = TargetTopics::describe(&admin).await?;
        let backup_id = match &options.selection {
            Some(selection) => target.backup_of_selection(selection, options.backup_id)?,
            None => target.backup_of_cluster(&admin, options.backup_id).await?,
        };
        let (name, backup) =
            source::select_backup(&store, &options, backup_id, target.instance, &mut warnings)
                .await?;

        let former_owners = match options.source {
            BackupSource::TakeOver => {
                let now_ms = options.time_ms;
                source::stopped_owners(&store, name.instance, target.instance, now_ms, progress)
                    .await?
            }
            BackupSource::Prefix(_) | BackupSource::Own => BTreeMap::new(),
        };

        Ok(RestorePlan {
            name,
            backup,
            logs: BTreeMap::new(),
            warnings,
            unrestored: Vec::new(),
            partial_transactions: Vec::new(),
            selected: Vec::new(),
            admin,
            store,
            options,
            target,
            former_owners,
        })
    }

    /// Warns about everything that the backup lacks, or that may be processed twice after the restore.
    fn warn_about_backup(&mut self) {
        for problem in self.backup.problems() {
            self.warnings
                .push(format!("the backup is incomplete: {problem}"));
        }

        self.warnings
            .extend(self.backup.running_applications_warning());

        for DataLoss {
            partition,
            backup_id,
            ..
        } in &self.backup.losses
        {
            self.warnings.push(format!(
                "the old cluster had lost records, including some of {partition}; --backup={backup_id} has them"
            ));
        }

        if let Some(unread) = self.backup.unread_predecessors {
            self.warnings.push(format!(
                "the old cluster could not read its backups up to number {}, so they may have records that this one \
                 lacks; use --backup to restore one of them",
                unread.last_sequence
            ));
        }
    }

    /// Restores the selected topics. It starts no backup, because that would delete the cluster's oldest one.
    async fn restore_selection(&mut self, progress: &dyn Fn(&str)) -> Result<(), BackupError> {
        self.restore_topics(progress).await?;

        progress("restoring group offsets and ACLs");
        self.restore_groups().await?;
        self.restore_security().await?;
        self.open_topics().await
    }

    /// Creates the topics and restores their logs, but leaves them closed to clients.
    async fn restore_topics(&mut self, progress: &dyn Fn(&str)) -> Result<(), BackupError> {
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
        self.restore_logs(&topic_ids, &metadata_topic).await
    }

    async fn start_first_backup(&self) -> Result<(), client::Error> {
        let is_enabled = self.admin.cluster_backup(false).await?.interval_ms > 0;
        self.admin.cluster_backup(is_enabled).await.map(drop)
    }
}

/// Opens the store at the prefix of the backup, and checks that the brokers use the same store.
async fn open_store(
    admin: &Admin,
    options: &RestoreOptions,
    open: OpenStore<'_>,
) -> Result<BackupStore, BackupError> {
    let invalid =
        |error| BackupError::Rejected(format!("failed to open the object store: {error}"));

    let mut settings = StoreSettings::from_config(&options.tiering.store).map_err(invalid)?;
    let own_prefix = settings.prefix.clone();
    if let BackupSource::Prefix(prefix) = &options.source {
        settings.prefix.clone_from(prefix);
    }
    let store = BackupStore::new(Arc::new(open(settings).map_err(invalid)?));

    let cluster = admin.cluster_backup(false).await?;
    let location = store.objects.location();
    if cluster.store_location != location || cluster.key_prefix != own_prefix {
        return Err(BackupError::Rejected(format!(
            "the cluster uses {}/{}, but the configuration names {location}/{own_prefix}; pass the configuration of a \
             broker of the new cluster",
            cluster.store_location, cluster.key_prefix
        )));
    }

    let names_prefix = matches!(options.source, BackupSource::Prefix(_));
    if names_prefix && store.prefix() == own_prefix.trim_start_matches('/') {
        let reason = "--from-prefix names this cluster's own prefix; give this cluster another rsm.config.key.prefix, \
                      or use --take-over if the old cluster is gone";
        return Err(BackupError::Rejected(reason.to_owned()));
    }

    if options.allows_unencrypted {
        return Ok(store.allowing_unencrypted());
    }
    Ok(store)
}
