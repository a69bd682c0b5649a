//! Describes the topics that the new cluster has before a restore, and finds the backup of an interrupted one.

use super::options::TopicSelection;
use crate::error::BackupError;
use backup::{InstanceId, TopicBackup};
use client::{Admin, Isolation, TopicMetadata};
use config::{RestoreOrigin, RestoreSource};
use std::collections::BTreeMap;
use types::Uuid;

pub(super) const MAX_TOPICS_PER_REQUEST: usize = 1_000;

/// The topics of the new cluster before this run.
pub(super) struct TargetTopics {
    pub(super) instance: Option<InstanceId>,
    pub(super) topics: BTreeMap<String, TopicMetadata>,
    /// The backup that each marked topic is being restored from.
    pub(super) marked: BTreeMap<String, RestoreOrigin>,
    pub(super) broker_count: i16,
}

impl TargetTopics {
    /// Describes the cluster's topics, and finds those that an interrupted restore has marked.
    pub(super) async fn describe(admin: &Admin) -> Result<TargetTopics, BackupError> {
        let cluster = admin.client().refresh_all().await?;
        let mut topics = cluster.topics.clone();
        topics.retain(|name, _| backup::is_backed_up(name));

        let names: Vec<&str> = topics.keys().map(String::as_str).collect();
        let marked = TargetTopics::read_origins(admin, &names).await?;

        let metadata_topic = cluster.topics.get(remote_log::METADATA_TOPIC);
        Ok(TargetTopics {
            instance: metadata_topic.map(|topic| InstanceId(topic.id)),
            topics,
            marked,
            broker_count: cluster.brokers.len().try_into().unwrap_or(i16::MAX),
        })
    }

    /// Returns the origin of each of the topics in `names` that is being restored from a backup.
    pub(super) async fn read_origins(
        admin: &Admin,
        names: &[&str],
    ) -> Result<BTreeMap<String, RestoreOrigin>, BackupError> {
        let mut marked = BTreeMap::new();

        for names in names.chunks(MAX_TOPICS_PER_REQUEST) {
            let sources = admin
                .describe_topic_config(names, RestoreSource::CONFIG_NAME)
                .await?;
            for (name, text) in sources {
                // `thalweg topic undelete` sets the same config, but its topics come from no backup.
                if let Ok(source) = text.parse::<RestoreSource>()
                    && !matches!(source.origin, RestoreOrigin::DeletedTopic(_))
                {
                    marked.insert(name, source.origin);
                }
            }
        }

        Ok(marked)
    }

    /// Returns the backup of an interrupted restore of the whole cluster, or else `requested`. Fails if the cluster has
    /// records, unless they are from that restore.
    pub(super) async fn backup_of_cluster(
        &self,
        admin: &Admin,
        requested: Option<Uuid>,
    ) -> Result<Option<Uuid>, BackupError> {
        if self.marked.is_empty() {
            for name in self.topics.keys() {
                check_empty(admin, name).await?;
            }
        }

        let mut selected = requested;
        for (topic, origin) in &self.marked {
            let RestoreOrigin::Backup(id) = *origin else {
                return Err(BackupError::Rejected(format!(
                    "topic {topic} is being restored with --topics; run that command again to finish it"
                )));
            };
            if selected.is_some_and(|selected_id| selected_id != id) {
                return Err(BackupError::Rejected(format!(
                    "topic {topic} is being restored from backup {id}; to restore another one, start with an empty \
                     cluster"
                )));
            }
            selected = Some(id);
        }
        Ok(selected)
    }

    /// Returns `requested`, or else the backup of an interrupted restore of `selection`.
    pub(super) fn backup_of_selection(
        &self,
        selection: &TopicSelection,
        requested: Option<Uuid>,
    ) -> Result<Option<Uuid>, BackupError> {
        let mut selected = requested;

        for (topic, origin) in &self.marked {
            let RestoreOrigin::PartOfBackup(id) = *origin else {
                let reason =
                    "the whole cluster is being restored; run that command again to finish it";
                return Err(BackupError::Rejected(reason.to_owned()));
            };

            let is_selected = match &selection.new_name {
                Some(new_name) => new_name == topic,
                None => selection.topics.contains(topic),
            };
            if is_selected {
                selected.get_or_insert(id);
            }
        }
        Ok(selected)
    }

    /// Fails if a selected topic cannot get the name `name`, unless an earlier run has given it that name.
    pub(super) fn check_name_is_free(
        &self,
        name: &str,
        backup_id: Uuid,
    ) -> Result<(), BackupError> {
        if !self.topics.contains_key(name) {
            return Ok(());
        }

        match self.marked.get(name) {
            Some(RestoreOrigin::PartOfBackup(id)) if *id == backup_id => Ok(()),
            Some(RestoreOrigin::PartOfBackup(id)) => Err(BackupError::Rejected(format!(
                "topic {name} is being restored from another backup; continue that with --backup={id}"
            ))),
            Some(RestoreOrigin::Backup(_) | RestoreOrigin::DeletedTopic(_)) | None => {
                Err(name_taken(name))
            }
        }
    }

    /// Returns whether an earlier run, which was interrupted while it opened the topics, has opened `topic`.
    pub(super) fn is_opened(&self, topic: &TopicBackup) -> bool {
        let Some(existing) = self.topics.get(&topic.name) else {
            return false;
        };
        let Some(first_partition) = existing.partitions.first() else {
            return false;
        };

        let is_restored = first_partition.leader_epoch >= topic.restored_epoch().0;
        is_restored && !self.marked.is_empty() && !self.marked.contains_key(&topic.name)
    }
}

pub(super) fn name_taken(topic: &str) -> BackupError {
    BackupError::Rejected(format!(
        "topic {topic} already exists, and a restore never overwrites a topic; choose another name with --as, or \
         delete the topic first"
    ))
}

pub(super) async fn check_empty(admin: &Admin, topic: &str) -> Result<(), BackupError> {
    for partition in admin.describe_topic(topic).await?.partitions {
        let (_, end_offset) = admin
            .client()
            .offset_range(topic, partition.partition, Isolation::ReadUncommitted)
            .await?;
        if end_offset > 0 {
            return Err(BackupError::Rejected(format!(
                "the cluster is not empty: topic {topic} has been written to or restored already; restore into a new \
                 cluster, or select topics with --topics"
            )));
        }
    }
    Ok(())
}
