//! Logs the settings in the node's config file that the cluster's metadata overrides.

use config::{ConfigOverrides, IneffectiveSetting, NodeConfig, TopicLayout};
use metadata::{MetadataChanges, MetadataImage};
use node_context::BROKER_CONFIGS;
use std::collections::BTreeMap;

/// Warns once about each setting that is not in effect.
#[derive(Default)]
pub(super) struct IneffectiveSettingsLog {
    /// The result of the latest check, or `None` before the first one.
    reported: Option<Vec<IneffectiveSetting>>,
}

impl IneffectiveSettingsLog {
    /// Checks the first image, and each later one in which a broker config or a topic's layout has changed.
    pub(super) fn on_metadata_update(
        &mut self,
        config: &NodeConfig,
        image: &MetadataImage,
        changes: &MetadataChanges,
    ) {
        let has_new_configs = changes
            .configs
            .iter()
            .any(|(kind, _)| *kind == BROKER_CONFIGS);
        if self.reported.is_some() && !has_new_configs && changes.topic_layouts.is_empty() {
            return;
        }

        let configs = ConfigOverrides {
            broker: &dynamic_configs(image, &config.node_id.to_string()),
            default_broker: &dynamic_configs(image, ""),
            file: &config.set,
        };
        let settings =
            config::ineffective_settings(config.node_id, configs, |name| topic_layout(image, name));

        let reported = self.reported.get_or_insert_default();
        for setting in settings
            .iter()
            .filter(|setting| !reported.contains(setting))
        {
            tracing::warn!("{}; {}", setting.cause, setting.fix);
        }
        *reported = settings;
    }
}

/// Returns the dynamic configs of one broker, or the defaults of all brokers if `broker` is empty.
fn dynamic_configs(image: &MetadataImage, broker: &str) -> BTreeMap<String, String> {
    image
        .configs(BROKER_CONFIGS, broker)
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Returns the layout of a topic. A partition that is being reassigned counts with the replicas that it will have.
fn topic_layout(image: &MetadataImage, name: &str) -> Option<TopicLayout> {
    let topic = image.topics().by_name(name)?;
    let replica_counts = (0..)
        .map_while(|index| topic.partition(index))
        .map(|partition| {
            partition
                .replicas
                .len()
                .saturating_sub(partition.removing.len())
        });

    Some(TopicLayout {
        partitions: topic.partition_count(),
        replication_factor: replica_counts.min()?,
    })
}
