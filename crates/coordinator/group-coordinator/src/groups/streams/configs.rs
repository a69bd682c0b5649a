//! Effective settings of streams groups. Each setting is the group's own override, clamped to the broker's bounds, or
//! the broker's default if the group has no override.

use crate::Settings;
use crate::group_configs::{GROUP_RESOURCE, dynamic_broker_config};
use crate::settings::StreamsSettings;
use metadata::MetadataImage;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The effective settings of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamsGroupConfig {
    pub(super) session_timeout_ms: i32,
    pub(super) heartbeat_interval_ms: i32,
    pub(crate) assignment_interval_ms: i32,
    pub(super) initial_rebalance_delay_ms: i32,
    pub(super) standby_replicas: i32,
    /// Names of the client tags used for rack-aware assignment. Standby tasks are spread across members that have
    /// different values for these tags.
    pub(super) rack_tags: Vec<String>,
}

/// The settings of all streams groups. Every heartbeat reads them, so they are extracted from the cluster metadata once
/// per metadata change.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StreamsGroupConfigs {
    by_group: BTreeMap<Box<str>, Arc<StreamsGroupConfig>>,
    broker_defaults: Arc<StreamsGroupConfig>,
}

/// Splits a comma-separated list.
fn split_list(list: &str) -> Vec<String> {
    list.split(',')
        .map(str::trim)
        .filter(|word| !word.is_empty())
        .map(str::to_owned)
        .collect()
}

impl StreamsGroupConfigs {
    pub(crate) fn from_metadata(image: &MetadataImage, settings: &Settings) -> Self {
        let streams = &settings.streams;

        // The assignment interval is the only dynamic broker config.
        let interval_ms = dynamic_broker_config(
            image,
            settings.node_id,
            "group.streams.assignment.interval.ms",
        );
        let defaults = StreamsGroupConfig {
            session_timeout_ms: streams.session_timeout.default_ms,
            heartbeat_interval_ms: streams.heartbeat_interval.default_ms,
            assignment_interval_ms: streams.assignment_interval.effective_value(interval_ms),
            initial_rebalance_delay_ms: streams.initial_rebalance_delay_ms,
            standby_replicas: streams.standby_replicas,
            rack_tags: streams.rack_tags.clone(),
        };

        let mut by_group = BTreeMap::new();
        for group in image.config_resources(GROUP_RESOURCE) {
            let mut group_config = defaults.clone();
            for (name, value) in image.configs(GROUP_RESOURCE, group) {
                group_config.apply_override(name, value, streams);
            }
            by_group.insert(group.into(), Arc::new(group_config));
        }

        Self {
            by_group,
            broker_defaults: Arc::new(defaults),
        }
    }

    pub(crate) fn group_config(&self, group: &str) -> Arc<StreamsGroupConfig> {
        Arc::clone(self.by_group.get(group).unwrap_or(&self.broker_defaults))
    }
}

impl StreamsGroupConfig {
    /// Applies one config of the group. Ignores configs that do not concern the group coordinator.
    fn apply_override(&mut self, name: &str, value: &str, bounds: &StreamsSettings) {
        let number = value.trim().parse::<i32>().ok();

        match name {
            "streams.session.timeout.ms" => {
                self.session_timeout_ms = bounds.session_timeout.effective_value(number);
            }
            "streams.heartbeat.interval.ms" => {
                self.heartbeat_interval_ms = bounds.heartbeat_interval.effective_value(number);
            }
            "streams.assignment.interval.ms" => {
                self.assignment_interval_ms = bounds.assignment_interval.effective_value(number);
            }
            "streams.initial.rebalance.delay.ms" => {
                self.initial_rebalance_delay_ms = number.unwrap_or(self.initial_rebalance_delay_ms);
            }
            "streams.num.standby.replicas" => {
                let replicas = number.unwrap_or(self.standby_replicas);
                self.standby_replicas = replicas.clamp(0, bounds.standby_replicas_max);
            }
            "streams.rack.aware.assignment.tags" => self.rack_tags = split_list(value),
            _ => {}
        }
    }

    /// Returns the settings that affect the assignment, in the form stored in the group's record.
    pub(super) fn assignment_configs(&self) -> Vec<(&'static str, String)> {
        let mut configs = vec![("num.standby.replicas", self.standby_replicas.to_string())];
        if !self.rack_tags.is_empty() {
            configs.push(("rack.aware.assignment.tags", self.rack_tags.join(",")));
        }
        configs
    }
}
