//! Resolves config values from the node's properties file and the cluster metadata.

use crate::NodeContext;
use config::{
    ConfigEntry, ConfigOverrides, Key, NodeConfig, describe_broker, describe_client_metrics,
    describe_group, describe_topic,
};
use metadata::MetadataImage;
use quota::RateWindow;
use std::collections::BTreeMap;

/// The config resource type for topics.
pub const TOPIC_CONFIGS: i8 = 2;
/// The config resource type for brokers.
pub const BROKER_CONFIGS: i8 = 4;
/// The resource type of client metrics subscriptions.
const CLIENT_METRICS: i8 = 16;
/// The config resource type for groups.
const GROUP_CONFIGS: i8 = 32;

/// Returns the effective value of a broker config. In order of precedence: per-broker, cluster-wide, properties file,
/// default.
pub fn broker_config(config: &NodeConfig, image: &MetadataImage, name: &str) -> Option<String> {
    broker_override(image, &config.node_id.to_string(), name)
        .or_else(|| broker_override(image, "", name))
        .or_else(|| config.value(name).map(str::to_owned))
}

/// Returns the normalized value that the metadata sets for one broker, or for all of them if `broker` is empty.
fn broker_override(image: &MetadataImage, broker: &str, name: &str) -> Option<String> {
    let (_, value) = image
        .configs(BROKER_CONFIGS, broker)
        .find(|(key, _)| *key == name)?;

    match config::broker_row(name) {
        Some(row) => Some(row.normalize_value(value)),
        None => Some(value.trim().to_owned()),
    }
}

/// Returns a quota's measurement window, from the configs with its number of samples and their length in seconds.
pub fn quota_window(
    config: &NodeConfig,
    samples: Key<i64>,
    sample_seconds: Key<i64>,
) -> RateWindow {
    let seconds = u32::try_from(config.get(sample_seconds)).unwrap_or(1);
    RateWindow {
        num_samples: u32::try_from(config.get(samples)).unwrap_or(1),
        sample_ms: seconds.saturating_mul(1_000),
    }
}

impl NodeContext {
    fn resource_configs(image: &MetadataImage, kind: i8, name: &str) -> BTreeMap<String, String> {
        image
            .configs(kind, name)
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    fn with_config_overrides<R>(
        &self,
        image: &MetadataImage,
        describe: impl FnOnce(ConfigOverrides<'_>) -> R,
    ) -> R {
        let broker = Self::resource_configs(image, BROKER_CONFIGS, &self.node_id.to_string());
        let default_broker = Self::resource_configs(image, BROKER_CONFIGS, "");

        describe(ConfigOverrides {
            broker: &broker,
            default_broker: &default_broker,
            file: &self.config.set,
        })
    }

    /// Returns all configs of a topic.
    pub fn topic_config_entries(&self, image: &MetadataImage, topic: &str) -> Vec<ConfigEntry> {
        let overrides = Self::resource_configs(image, TOPIC_CONFIGS, topic);
        self.with_config_overrides(image, |node| describe_topic(&overrides, node))
    }

    /// Returns all configs of this broker.
    pub fn broker_config_entries(&self, image: &MetadataImage) -> Vec<ConfigEntry> {
        self.with_config_overrides(image, describe_broker)
    }

    /// Returns all configs of a group, whether or not the group exists.
    pub fn group_config_entries(&self, image: &MetadataImage, group: &str) -> Vec<ConfigEntry> {
        let overrides = Self::resource_configs(image, GROUP_CONFIGS, group);
        self.with_config_overrides(image, |node| describe_group(&overrides, node))
    }

    /// Returns all configs of a client metrics subscription, whether or not it exists.
    pub fn client_metrics_entries(&self, image: &MetadataImage, name: &str) -> Vec<ConfigEntry> {
        describe_client_metrics(&Self::resource_configs(image, CLIENT_METRICS, name))
    }

    /// Returns the cluster-wide default broker configs that are set.
    pub fn default_broker_config_entries(&self, image: &MetadataImage) -> Vec<ConfigEntry> {
        let empty = BTreeMap::new();
        let defaults = Self::resource_configs(image, BROKER_CONFIGS, "");
        let entries = describe_broker(ConfigOverrides {
            broker: &empty,
            default_broker: &defaults,
            file: &empty,
        });

        entries
            .into_iter()
            .filter(|entry| defaults.contains_key(&*entry.name))
            .collect()
    }
}
