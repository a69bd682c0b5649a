//! Creates the topics of a restore, and opens them to clients at its end.
//!
//! | a topic in the new cluster | the restore |
//! |---|---|
//! | is marked with the backup's ID | continues it |
//! | has the restored leader epoch, while other topics are marked | leaves it: an earlier run has opened it |
//! | has never had a record, such as a `_schemas` that the registry just created | replaces it if the backup has it |
//! | is anything else | fails |
//!
//! A restore of selected topics only continues its own marked topics, and never replaces one.

use super::target::{check_empty, name_taken};
use super::{MAX_CONCURRENCY, RestorePlan};
use crate::error::BackupError;
use backup::{RETENTION_CONFIGS, TopicBackup};
use client::{ConfigResource, CreatedTopic, NewTopic};
use config::{RestoreOrigin, RestoreSource, topic_keys};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, Uuid};

/// How often to try to replace an empty topic that a service or client keeps creating.
const MAX_CREATE_ATTEMPTS: usize = 10;
/// The number of partitions that the controller creates in one request. A user can grow a topic beyond it.
const MAX_PARTITIONS_PER_REQUEST: i32 = 10_000;
/// The configs that are never omitted, because the topic could lose records or be rejected without them.
const ESSENTIAL_CONFIGS: [&str; 7] = [
    topic_keys::CLEANUP_POLICY.name(),
    topic_keys::LOCAL_RETENTION_BYTES.name(),
    topic_keys::LOCAL_RETENTION_MS.name(),
    topic_keys::REMOTE_STORAGE_ENABLE.name(),
    topic_keys::RETENTION_BYTES.name(),
    topic_keys::RETENTION_MS.name(),
    RestoreSource::CONFIG_NAME,
];

impl RestorePlan {
    /// Checks that the cluster accepts the topics, and warns about those that are not restored as they were.
    pub(super) async fn check_topics(&mut self) -> Result<(), BackupError> {
        self.warn_about_topics();

        for topic in &self.backup.topics {
            if self.target.topics.contains_key(&topic.name) {
                continue;
            }

            let Err(error) = self.admin.create_topic(&self.new_topic(topic), true).await else {
                continue;
            };
            match error.code() {
                // The validity of a config can depend on cluster-wide defaults that are not restored yet.
                Some(ErrorCode::InvalidConfig) => {}
                Some(ErrorCode::TopicAlreadyExists) => {}
                _ => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Warns about the topics that lack records, or get fewer replicas than they had.
    fn warn_about_topics(&mut self) {
        let topics = &self.backup.topics;
        for topic in topics {
            if let Some(reason) = topic.coverage.exclusion_reason() {
                self.warnings
                    .push(format!("topic {}: {reason}", topic.name));
            }
        }

        let brokers = self.target.broker_count;
        let reduced = topics
            .iter()
            .filter(|topic| topic.replication_factor > brokers)
            .count();
        if reduced > 0 {
            self.warnings.push(format!(
                "the replication factor of {reduced} of {} topics is reduced to {brokers}, the number of brokers",
                topics.len()
            ));
        }
    }

    pub(super) fn has_opened_topics(&self) -> bool {
        self.backup
            .topics
            .iter()
            .any(|topic| self.target.is_opened(topic))
    }

    /// Creates the missing topics, and returns the new topic IDs by those in the backup.
    pub(super) async fn create_topics(&mut self) -> Result<BTreeMap<Uuid, Uuid>, BackupError> {
        let warnings = RefCell::default();
        let created = stream::iter(&self.backup.topics)
            .map(async |topic| Ok((topic.id, self.create_topic(topic, &warnings).await?)));
        let created = created
            .buffer_unordered(MAX_CONCURRENCY)
            .try_collect()
            .await;
        self.warnings.extend(warnings.into_inner());
        created
    }

    pub(super) async fn open_topics(&self) -> Result<(), BackupError> {
        let removal = BTreeMap::from([(RestoreSource::CONFIG_NAME.to_owned(), None)]);
        let opened = stream::iter(&self.backup.topics).map(async |topic| {
            self.admin
                .alter_configs(&ConfigResource::Topic(topic.name.clone()), &removal)
                .await
        });
        Ok(opened
            .buffer_unordered(MAX_CONCURRENCY)
            .try_collect()
            .await?)
    }

    /// Creates a topic, or continues one from an earlier run, and returns its ID.
    async fn create_topic(
        &self,
        topic: &TopicBackup,
        warnings: &RefCell<BTreeSet<String>>,
    ) -> Result<Uuid, BackupError> {
        let name = &topic.name;
        if self.target.marked.contains_key(name)
            && let Some(existing) = self.target.topics.get(name)
        {
            let count = existing.partitions.len().try_into().unwrap_or(i32::MAX);
            self.add_missing_partitions(topic, count).await?;
            self.update_retention(topic).await?;
            return Ok(existing.id);
        }

        for _ in 0..MAX_CREATE_ATTEMPTS {
            if let Some(created) = self.try_create_topic(topic, warnings).await? {
                let count = partition_count(topic).min(MAX_PARTITIONS_PER_REQUEST);
                self.add_missing_partitions(topic, count).await?;
                return Ok(created.id);
            }

            // A restore into a running cluster never replaces a topic. In a new cluster, an empty one can go, such as a
            // `_schemas` that the registry has just created.
            if self.options.selection.is_some() {
                return Err(name_taken(name));
            }
            self.delete_empty_topic(name).await?;
        }

        Err(BackupError::Rejected(format!(
            "a client keeps creating topic {name}; stop all clients"
        )))
    }

    /// Deletes a topic that is in the way. Fails if it has records.
    async fn delete_empty_topic(&self, name: &str) -> Result<(), BackupError> {
        match check_empty(&self.admin, name).await {
            Ok(()) => self.admin.delete_topic(name).await?,
            // The topic is so new that the broker does not know it yet.
            Err(BackupError::Cluster(error))
                if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {}
            Err(error) => return Err(error),
        }

        Ok(())
    }

    /// Creates a topic, without the configs that this cluster rejects. Returns `None` if the topic already exists.
    async fn try_create_topic(
        &self,
        topic: &TopicBackup,
        warnings: &RefCell<BTreeSet<String>>,
    ) -> Result<Option<CreatedTopic>, BackupError> {
        let mut result = self.admin.create_topic(&self.new_topic(topic), false).await;

        if let Err(error) = &result
            && error.code() == Some(ErrorCode::InvalidConfig)
        {
            let valid_topic = self.omit_invalid_configs(topic, warnings).await?;
            result = self.admin.create_topic(&valid_topic, false).await;
        }

        match result {
            Ok(created) => Ok(Some(created)),
            Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Gives a topic from an earlier run the planned retention. More of its records may have expired since, and a
    /// running source may have enabled tiered storage for it.
    async fn update_retention(&self, topic: &TopicBackup) -> Result<(), BackupError> {
        let mut changes = BTreeMap::new();
        for name in RETENTION_CONFIGS {
            changes.insert(name.to_owned(), topic.configs.get(name).cloned());
        }
        if let Some((name, value)) = topic
            .configs
            .get_key_value(topic_keys::REMOTE_STORAGE_ENABLE.name())
        {
            changes.insert(name.clone(), Some(value.clone()));
        }

        let resource = ConfigResource::Topic(topic.name.clone());
        Ok(self.admin.alter_configs(&resource, &changes).await?)
    }

    /// Grows a topic that has `count` partitions to its size in the backup.
    async fn add_missing_partitions(
        &self,
        topic: &TopicBackup,
        mut count: i32,
    ) -> Result<(), BackupError> {
        let target = partition_count(topic);

        while count < target {
            count = count.saturating_add(MAX_PARTITIONS_PER_REQUEST).min(target);
            self.admin
                .create_partitions(&topic.name, count, false)
                .await?;
        }
        Ok(())
    }

    /// Returns the topic without the configs that this cluster rejects, such as those from an older Kafka release.
    async fn omit_invalid_configs(
        &self,
        topic: &TopicBackup,
        warnings: &RefCell<BTreeSet<String>>,
    ) -> Result<NewTopic, BackupError> {
        let mut valid = self.new_topic(topic);
        valid
            .configs
            .retain(|name, _| ESSENTIAL_CONFIGS.contains(&name.as_str()));

        for (name, value) in &topic.configs {
            let mut extended = valid.clone();
            extended.configs.insert(name.clone(), value.clone());

            // This only validates the topic. Configs are added one by one to find those that are rejected.
            match self.admin.create_topic(&extended, true).await {
                Ok(_) => valid = extended,
                Err(error) if error.code() == Some(ErrorCode::InvalidConfig) => {
                    warnings.borrow_mut().insert(format!(
                        "topic {}: {name} was not restored: {error}",
                        topic.name
                    ));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(valid)
    }

    /// Returns the definition with which a topic is created, marked as being restored.
    fn new_topic(&self, topic: &TopicBackup) -> NewTopic {
        let origin = match self.options.selection {
            Some(_) => RestoreOrigin::PartOfBackup(self.name.id),
            None => RestoreOrigin::Backup(self.name.id),
        };
        let source = RestoreSource {
            origin,
            leader_epoch: topic.restored_epoch(),
        };

        let mut configs = topic.configs.clone();
        configs.insert(RestoreSource::CONFIG_NAME.to_owned(), source.to_string());

        NewTopic {
            name: topic.name.clone(),
            partitions: Some(partition_count(topic).min(MAX_PARTITIONS_PER_REQUEST)),
            replication_factor: Some(topic.replication_factor.min(self.target.broker_count)),
            configs,
            ..NewTopic::default()
        }
    }
}

fn partition_count(topic: &TopicBackup) -> i32 {
    topic.partitions.len().try_into().unwrap_or(i32::MAX)
}
