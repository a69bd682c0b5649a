//! A topic of the source cluster, and what is known about its configs.

use config::topic_keys;
use metadata::MirrorLink;
use std::collections::BTreeMap;
use types::{LeaderEpoch, Uuid};

/// A topic of the source cluster.
#[derive(Clone, Debug)]
pub struct SourceTopic {
    /// The topic ID, or zero before Kafka 2.8.
    pub id: Uuid,
    /// The number of partitions.
    pub partition_count: usize,
    /// The replication factor.
    pub replication_factor: i16,
    /// The highest leader epoch of any partition.
    pub leader_epoch: i32,
    /// The configs by name, or the reason why they cannot be read.
    pub configs: Result<BTreeMap<String, SourceConfig>, ConfigsError>,
}

/// A config of a source topic.
#[derive(Clone, Debug)]
pub struct SourceConfig {
    /// The effective value.
    pub value: String,
    /// Whether the value is set on the topic itself.
    pub is_override: bool,
}

/// The reason why the configs of a source topic are unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigsError {
    /// The mirror lacks the DescribeConfigs permission. The topic is mirrored all the same.
    Denied,
    /// Another attempt may succeed.
    Unavailable(String),
}

impl SourceTopic {
    /// Returns whether the source denies DescribeConfigs on this topic.
    #[must_use]
    pub fn has_denied_configs(&self) -> bool {
        matches!(self.configs, Err(ConfigsError::Denied))
    }

    /// Returns whether a mirror of the source keeps this topic read-only, or may do so.
    #[must_use]
    pub fn may_be_read_only(&self) -> bool {
        match &self.configs {
            Ok(configs) => configs.contains_key(MirrorLink::MIRROR_CONFIG),
            // Only a topic that is or was mirrored has such a leader epoch.
            Err(ConfigsError::Denied) => self.leader_epoch >= LeaderEpoch::CLUSTER_GAP,
            Err(ConfigsError::Unavailable(_)) => false,
        }
    }

    /// Returns the age in milliseconds at which the source deletes records, if it is known to do so.
    #[must_use]
    pub fn retention_ms(&self) -> Option<i64> {
        let configs = self.configs.as_ref().ok()?;
        let policy = configs.get(topic_keys::CLEANUP_POLICY.name())?;
        let deletes = policy.value.contains("delete");
        let retention = configs.get(topic_keys::RETENTION_MS.name())?;
        let retention_ms = topic_keys::RETENTION_MS.parse(&retention.value)?;

        (deletes && retention_ms >= 0).then_some(retention_ms)
    }

    /// Returns whether the source has answered the request for the configs, if only with a denial.
    #[must_use]
    pub fn has_config_response(&self) -> bool {
        self.configs.is_ok() || self.has_denied_configs()
    }
}
