//! Plans the configs that keep the new cluster from deleting or rejecting what is restored.

use super::RestorePlan;
use super::options::ExpiredRecords;
use crate::error::BackupError;
use backup::{Configs, Expiry, RETENTION_CONFIGS, RecoveredLog, TopicBackup};
use client::ConfigResource;
use config::TopicConfig;
use std::collections::BTreeSet;

/// The configs of one broker of the new cluster.
struct BrokerConfigs {
    id: i32,
    values: Configs,
    /// The configs that are set dynamically for this broker alone. Cluster-wide configs do not override them.
    own: BTreeSet<String>,
}

impl BrokerConfigs {
    /// Returns the value that a config has once `cluster_configs` are restored.
    fn value_with(&self, cluster_configs: &Configs, name: &str) -> Option<String> {
        match cluster_configs.get(name) {
            Some(restored) if !self.own.contains(name) => Some(restored.clone()),
            _ => self.values.get(name).cloned(),
        }
    }
}

impl RestorePlan {
    /// Changes the configs in the backup so that every recovered record is still there after the restore.
    pub(super) async fn keep_restored_records(&mut self) -> Result<(), BackupError> {
        let brokers = self.describe_brokers().await?;
        for broker in &brokers {
            self.keep_retention_defaults(broker)?;
        }

        let Some(broker) = brokers.first() else {
            return Err(BackupError::Rejected(
                "the cluster has no running broker".to_owned(),
            ));
        };

        let mut topics = std::mem::take(&mut self.backup.topics);
        let result = topics
            .iter_mut()
            .try_for_each(|topic| self.keep_records_of(topic, broker));
        self.backup.topics = topics;
        result
    }

    /// Changes the configs of one topic so that `broker` keeps its records, unless the user wants expired ones deleted.
    /// Warns about each change, and about records that are beyond the retention.
    fn keep_records_of(
        &mut self,
        topic: &mut TopicBackup,
        broker: &BrokerConfigs,
    ) -> Result<(), BackupError> {
        let node_config = |name: &str| broker.value_with(&self.backup.cluster_configs, name);

        for (name, value) in topic.override_conflicting_defaults(&node_config) {
            self.warnings.push(format!(
                    "topic {}: setting {name}={value}, because this cluster's defaults conflict with its retention",
                    topic.name
                ));
        }

        let config = TopicConfig::resolve(&node_config, &topic.configs)?;
        let Some(expiry) = Expiry::of(self.logs_of(topic), &config, self.options.time_ms) else {
            return Ok(());
        };
        let finding = format!(
            "topic {}: {} restored offsets are beyond its retention",
            topic.name, expiry.offsets
        );

        if self.options.expired_records == ExpiredRecords::Delete {
            self.warnings
                .push(format!("{finding}, and are deleted after the restore"));
            return Ok(());
        }

        let before = topic.configs.clone();
        topic.suspend_retention(expiry, &node_config)?;

        let command = command_to_reset(topic, &before);
        self.warnings.push(format!(
            "{finding}, so that limit is lifted; to set it again and delete them, run `{command}`"
        ));
        Ok(())
    }

    /// Returns the recovered logs of all partitions of `topic`.
    fn logs_of(&self, topic: &TopicBackup) -> impl Iterator<Item = &RecoveredLog> {
        let all_partitions = (topic.id, 0)..=(topic.id, i32::MAX);
        self.logs.range(all_partitions).map(|(_, log)| log)
    }

    /// Keeps the old cluster's retention defaults in effect for the restored topics where `broker` has others.
    fn keep_retention_defaults(&mut self, broker: &BrokerConfigs) -> Result<(), BackupError> {
        let node_config = |name: &str| broker.value_with(&self.backup.cluster_configs, name);
        let new_defaults = backup::retention_defaults(&node_config)?;

        for (name, old) in &self.backup.retention_defaults {
            if new_defaults.get(name) == Some(old) {
                continue;
            }

            // A cluster-wide config would also change the other topics of a running cluster.
            let can_be_cluster_wide =
                self.options.selection.is_none() && !broker.own.contains(name);
            if can_be_cluster_wide {
                self.backup
                    .cluster_configs
                    .insert(name.clone(), old.clone());
            } else {
                let pinned_count = pin_default(&mut self.backup.topics, name, old);
                if pinned_count == 0 {
                    continue;
                }
            }

            let scope = if can_be_cluster_wide {
                "a cluster-wide config"
            } else {
                "a config of the restored topics"
            };
            self.warnings.push(format!(
                "the old cluster's {name}={old} becomes {scope}, because broker {} has another value",
                broker.id
            ));
        }
        Ok(())
    }

    /// Reads the configs of every running broker of the new cluster.
    async fn describe_brokers(&self) -> Result<Vec<BrokerConfigs>, BackupError> {
        let cluster = self.admin.client().metadata();
        let mut brokers = Vec::new();

        for id in cluster.brokers.keys().copied() {
            let resource = ConfigResource::Broker(Some(id));
            let mut broker = BrokerConfigs {
                id,
                values: Configs::new(),
                own: BTreeSet::new(),
            };

            for entry in self.admin.describe_configs(&resource).await? {
                if entry.source.is_set_on(&resource) {
                    broker.own.insert(entry.name.clone());
                }
                if let Some(value) = entry.value {
                    broker.values.insert(entry.name, value);
                }
            }
            brokers.push(broker);
        }
        Ok(brokers)
    }
}

/// Gives each topic that has no value of its own the `value` of the broker config `default`. Returns how many had none.
fn pin_default(topics: &mut [TopicBackup], default: &str, value: &str) -> usize {
    let mut pinned_count = 0;
    for topic in topics {
        let pinned_config = topic.pin_default(default, value);
        if pinned_config.is_some() {
            pinned_count += 1;
        }
    }
    pinned_count
}

/// Returns the command that gives `topic` the retention configs in `before`.
fn command_to_reset(topic: &TopicBackup, before: &Configs) -> String {
    let mut words = vec![format!("thalweg config set --topic={}", topic.name)];

    for name in RETENTION_CONFIGS {
        if before.get(name) == topic.configs.get(name) {
            continue;
        }
        words.push(match before.get(name) {
            Some(value) => format!("{name}={value}"),
            None => format!("--unset {name}"),
        });
    }
    words.join(" ")
}
