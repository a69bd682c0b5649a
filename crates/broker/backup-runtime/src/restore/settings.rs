//! Restores everything other than topics: configs, group offsets, users, quotas and ACLs.

use super::{BackupSource, MAX_CONCURRENCY, RestorePlan};
use crate::error::BackupError;
use backup::{Configs, GroupBackup, QuotaBackup};
use client::acl::{Acl, AclFilter};
use client::{CommittedOffset, ConfigResource};
use config::{DLQ_AUTHOR_CONFIG, TOPIC_POLICY_PREFIX};
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::messages::restore_metadata_request::{
    RestoreMetadataRequest, RestoredCredential, RestoredDeadLetterAuthor,
};
use std::collections::BTreeMap;
use types::{ErrorCode, LeaderEpoch, ProducerId, Uuid};

const MAX_ITEMS_PER_REQUEST: usize = 500;

impl RestorePlan {
    /// Replaces the backup's users and ACLs with the last ones of its cluster, so that no revoked access returns.
    pub(super) async fn update_access(&mut self) -> Result<(), BackupError> {
        let Some(offset) = self.backup.metadata_offset else {
            return Ok(());
        };
        // A cluster that restores its own topics has its current ACLs.
        if self.options.source == BackupSource::Own {
            return Ok(());
        }

        let instance = self.name.instance;
        if let Some(later) = self.store.read_access_after(instance, offset).await? {
            self.warnings.extend(self.backup.update_access(later));
        }
        Ok(())
    }

    /// Fails if the backup has ACLs that the cluster cannot enforce, because it would expose the records to everyone.
    pub(super) async fn check_acls(&self) -> Result<(), BackupError> {
        if self.backup.acls.is_empty() {
            return Ok(());
        }

        match self.admin.acls(&AclFilter::MATCH_ALL).await {
            Ok(_) => Ok(()),
            Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => {
                let reason = "the backup has ACLs, but the cluster has no authorizer; set authorizer.class.name";
                Err(BackupError::Rejected(reason.to_owned()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Restores the producer IDs, and the defaults that topics depend on. The topic policy comes later, because it may
    /// be newer than some of the topics.
    pub(super) async fn restore_cluster_defaults(&mut self) -> Result<(), BackupError> {
        let next_producer_id = self
            .backup
            .next_producer_id
            .saturating_add(ProducerId::RESTORE_GAP);
        self.restore_metadata(&RestoreMetadataRequest {
            next_producer_id,
            ..Default::default()
        })
        .await?;

        let mut configs = self.backup.cluster_configs.clone();
        configs.retain(|name, _| !name.starts_with(TOPIC_POLICY_PREFIX));
        self.restore_configs(&ConfigResource::Broker(None), configs)
            .await
    }

    /// Restores the topic policy, the client metrics subscriptions and the group configs.
    pub(super) async fn restore_remaining_configs(&mut self) -> Result<(), BackupError> {
        let mut policy = self.backup.cluster_configs.clone();
        policy.retain(|name, _| name.starts_with(TOPIC_POLICY_PREFIX));
        self.restore_configs(&ConfigResource::Broker(None), policy)
            .await?;

        for (name, configs) in self.backup.client_metrics.clone() {
            self.restore_configs(&ConfigResource::ClientMetrics(name), configs)
                .await?;
        }

        for (group, configs) in self.backup.group_configs.clone() {
            self.restore_group_configs(group, configs).await?;
        }
        Ok(())
    }

    /// Restores a group's configs, including the user as whom its dead-letter records are written.
    async fn restore_group_configs(
        &mut self,
        group: String,
        mut configs: Configs,
    ) -> Result<(), BackupError> {
        let author = configs.remove(DLQ_AUTHOR_CONFIG).map(Into::into);
        self.restore_configs(&ConfigResource::Group(group.clone()), configs)
            .await?;

        // Otherwise dead-letter records would be written with the permissions of the user who runs the restore.
        let dead_letter_authors = vec![RestoredDeadLetterAuthor {
            group_id: group.into(),
            author,
            ..Default::default()
        }];
        self.restore_metadata(&RestoreMetadataRequest {
            dead_letter_authors,
            ..Default::default()
        })
        .await
    }

    pub(super) async fn restore_groups(&mut self) -> Result<(), BackupError> {
        let names = self
            .backup
            .topics
            .iter()
            .map(|topic| (topic.id, &topic.name))
            .collect();
        let restored = stream::iter(&self.backup.groups)
            .map(|(id, group)| self.restore_group(id, group, &names));
        let warnings: Vec<_> = restored
            .buffer_unordered(MAX_CONCURRENCY)
            .try_collect()
            .await?;

        self.warnings.extend(warnings.into_iter().flatten());
        Ok(())
    }

    /// Restores users, quotas and ACLs. The ACLs come last, because they may restrict the user who runs the restore.
    pub(super) async fn restore_security(&mut self) -> Result<(), BackupError> {
        self.restore_users().await?;
        self.restore_quotas().await?;
        self.restore_acls().await
    }

    /// Restores the SCRAM credentials of the backup's users.
    async fn restore_users(&mut self) -> Result<(), BackupError> {
        for users in self.backup.users.clone().chunks(MAX_ITEMS_PER_REQUEST) {
            let credentials = users.iter().map(|user| RestoredCredential {
                name: user.name.as_str().into(),
                mechanism: user.mechanism,
                iterations: user.iterations,
                salt: user.salt.as_slice().into(),
                stored_key: user.stored_key.as_slice().into(),
                server_key: user.server_key.as_slice().into(),
                ..RestoredCredential::default()
            });

            let request = RestoreMetadataRequest {
                credentials: credentials.collect(),
                ..Default::default()
            };
            self.restore_metadata(&request).await?;
        }
        Ok(())
    }

    async fn restore_quotas(&self) -> Result<(), BackupError> {
        for QuotaBackup { entity, values } in &self.backup.quotas {
            let mut changes = BTreeMap::new();
            for (name, text) in values {
                let value = text.parse().map_err(|_| invalid_backup("quota"))?;
                changes.insert(name.clone(), Some(value));
            }

            self.admin.alter_quotas(entity, &changes).await?;
        }
        Ok(())
    }

    async fn restore_acls(&self) -> Result<(), BackupError> {
        for backed_up in self.backup.acls.chunks(MAX_ITEMS_PER_REQUEST) {
            let mut acls = Vec::new();
            for acl in backed_up {
                let acl = Acl::from_codes(acl.codes, &acl.resource, &acl.principal, &acl.host);
                acls.push(acl.ok_or_else(|| invalid_backup("ACL"))?);
            }

            self.admin.create_acls(&acls).await?;
        }
        Ok(())
    }

    /// Returns a warning if this cluster rejects the group, because one user's group must not block the restore.
    async fn restore_group(
        &self,
        id: &str,
        group: &GroupBackup,
        names: &BTreeMap<Uuid, &String>,
    ) -> Result<Option<String>, BackupError> {
        let offsets = self.restored_offsets(group, names);
        if offsets.is_empty() {
            return Ok(None);
        }

        let restored = if group.is_share_group {
            let start_offsets = offsets
                .into_iter()
                .map(|(tp, committed)| (tp, committed.offset))
                .collect();
            self.admin.alter_share_offsets(id, &start_offsets).await
        } else {
            self.admin.commit_group_offsets(id, &offsets).await
        };
        let Err(error) = restored else {
            return Ok(None);
        };

        match error.code() {
            Some(ErrorCode::UnknownMemberId | ErrorCode::NonEmptyGroup) => {
                Err(BackupError::Rejected(format!(
                    "cannot restore the offsets of group {id}: stop its consumers"
                )))
            }
            Some(
                ErrorCode::OffsetMetadataTooLarge
                | ErrorCode::InvalidCommitOffsetSize
                | ErrorCode::InvalidGroupId,
            ) => Ok(Some(format!(
                "not all offsets of group {id} were restored: {error}"
            ))),
            _ => Err(error.into()),
        }
    }

    /// Returns a group's offsets in the restored partitions, by topic name and partition index. Moves each offset into
    /// the range of the recovered log.
    fn restored_offsets(
        &self,
        group: &GroupBackup,
        names: &BTreeMap<Uuid, &String>,
    ) -> BTreeMap<(String, i32), CommittedOffset> {
        let mut offsets = BTreeMap::new();

        for entry in &group.offsets {
            let Some(log) = self.logs.get(&(entry.topic_id, entry.partition)) else {
                continue;
            };

            let committed = CommittedOffset {
                offset: log.clamp(entry.offset),
                leader_epoch: LeaderEpoch::NONE.0,
                metadata: entry.metadata.clone(),
            };
            let topic = names[&entry.topic_id].clone();
            offsets.insert((topic, entry.partition), committed);
        }
        offsets
    }

    async fn restore_metadata(
        &mut self,
        request: &RestoreMetadataRequest<'_>,
    ) -> Result<(), BackupError> {
        self.warnings
            .extend(self.admin.restore_metadata(request).await?);
        Ok(())
    }

    /// Sets configs together, or else one by one, so that a value that this cluster rejects does not block the restore.
    async fn restore_configs(
        &mut self,
        resource: &ConfigResource,
        configs: Configs,
    ) -> Result<(), BackupError> {
        if configs.is_empty() {
            return Ok(());
        }

        let changes: BTreeMap<_, _> = configs
            .into_iter()
            .map(|(name, value)| (name, Some(value)))
            .collect();
        match self.admin.alter_configs(resource, &changes).await {
            Ok(()) => return Ok(()),
            Err(error) if is_rejected_config(&error) => {}
            Err(error) => return Err(error.into()),
        }

        for (name, value) in changes {
            let change = BTreeMap::from([(name.clone(), value)]);
            match self.admin.alter_configs(resource, &change).await {
                Ok(()) => {}
                Err(error) if is_rejected_config(&error) => {
                    self.warnings
                        .push(format!("{name} was not restored: {error}"));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

fn is_rejected_config(error: &client::Error) -> bool {
    matches!(
        error.code(),
        Some(ErrorCode::InvalidConfig | ErrorCode::InvalidRequest)
    )
}

fn invalid_backup(item: &str) -> BackupError {
    BackupError::Rejected(format!("the backup has an invalid {item}"))
}
