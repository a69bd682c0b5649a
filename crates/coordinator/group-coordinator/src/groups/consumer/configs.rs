//! The configs of consumer groups: per-group overrides and the broker-level defaults.

use crate::Settings;
use crate::group_configs::{GROUP_RESOURCE, dynamic_broker_config};
use config::{group_keys, keys};
use metadata::MetadataImage;
use std::collections::BTreeMap;

/// A group's timeout and interval overrides, in ms.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConfigOverrides {
    pub(super) session_timeout_ms: Option<i32>,
    pub(super) heartbeat_interval_ms: Option<i32>,
    pub(crate) assignment_interval_ms: Option<i32>,
}

/// Per-group config overrides and the broker-level defaults. Every heartbeat reads these values, so they are extracted
/// from the cluster metadata once per metadata change.
#[derive(Debug, Default)]
pub(crate) struct GroupConfigOverrides {
    by_group: BTreeMap<Box<str>, ConfigOverrides>,
    /// The broker-level defaults that are set through dynamic configs. Only the assignment interval can be set this
    /// way.
    pub(super) defaults: ConfigOverrides,
}

impl GroupConfigOverrides {
    pub(crate) fn from_image(image: &MetadataImage, node_id: i32) -> Self {
        let assignment_interval_ms =
            dynamic_broker_config(image, node_id, keys::GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS);
        let defaults = ConfigOverrides {
            assignment_interval_ms,
            ..ConfigOverrides::default()
        };

        let mut by_group = BTreeMap::new();
        for group in image.config_resources(GROUP_RESOURCE) {
            let configs = image.group_configs(group);
            let mut overrides = defaults;
            overrides.session_timeout_ms = configs.get(group_keys::CONSUMER_SESSION_TIMEOUT_MS);
            overrides.heartbeat_interval_ms =
                configs.get(group_keys::CONSUMER_HEARTBEAT_INTERVAL_MS);
            if configs.is_set(group_keys::CONSUMER_ASSIGNMENT_INTERVAL_MS) {
                overrides.assignment_interval_ms =
                    configs.get(group_keys::CONSUMER_ASSIGNMENT_INTERVAL_MS);
            }
            by_group.insert(group.into(), overrides);
        }

        Self { by_group, defaults }
    }

    pub(crate) fn for_group(&self, group: &str) -> ConfigOverrides {
        self.by_group.get(group).copied().unwrap_or(self.defaults)
    }
}

/// The settings of one consumer group.
#[derive(Clone, Copy)]
pub(crate) struct ConsumerGroupConfig<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) overrides: ConfigOverrides,
    /// The metadata log offset of the most recent topic creation. Regex subscriptions that were resolved before this
    /// offset must be resolved again.
    pub(crate) last_new_topic_offset: i64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use metadata::MetadataChanges;
    use protocol::messages::config_record::ConfigRecord;

    #[test]
    fn whitespace_around_a_value_is_ignored() {
        let record = ConfigRecord {
            resource_type: GROUP_RESOURCE,
            resource_name: "g".into(),
            name: "consumer.session.timeout.ms".into(),
            value: Some(" 50000 ".into()),
            ..ConfigRecord::default()
        };
        let mut image = MetadataImage::default();
        image.apply(&record.into(), &mut MetadataChanges::default());

        let overrides = GroupConfigOverrides::from_image(&image, 1).for_group("g");

        assert_eq!(overrides.session_timeout_ms, Some(50_000));
    }
}
