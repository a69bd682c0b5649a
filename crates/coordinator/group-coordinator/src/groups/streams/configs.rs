//! Effective settings of streams groups. Each setting is the group's own override, clamped to the broker's bounds, or
//! the broker's default if the group has no override.

use crate::Settings;
use crate::group_configs::{GROUP_RESOURCE, dynamic_broker_config};
use crate::settings::StreamsSettings;
use config::{GroupResource, group_keys, keys, list_items};
use metadata::{MetadataImage, ResourceConfigs};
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

impl StreamsGroupConfigs {
    pub(crate) fn from_metadata(image: &MetadataImage, settings: &Settings) -> Self {
        let streams = &settings.streams;

        // The assignment interval is the only dynamic broker config.
        let interval_ms = dynamic_broker_config(
            image,
            settings.node_id,
            keys::GROUP_STREAMS_ASSIGNMENT_INTERVAL_MS,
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
            group_config.apply_overrides(image.group_configs(group), streams);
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
    /// Applies the group's configs that concern the group coordinator.
    fn apply_overrides(
        &mut self,
        configs: ResourceConfigs<'_, GroupResource>,
        bounds: &StreamsSettings,
    ) {
        if configs.is_set(group_keys::STREAMS_SESSION_TIMEOUT_MS) {
            let value_ms = configs.get(group_keys::STREAMS_SESSION_TIMEOUT_MS);
            self.session_timeout_ms = bounds.session_timeout.effective_value(value_ms);
        }
        if configs.is_set(group_keys::STREAMS_HEARTBEAT_INTERVAL_MS) {
            let value_ms = configs.get(group_keys::STREAMS_HEARTBEAT_INTERVAL_MS);
            self.heartbeat_interval_ms = bounds.heartbeat_interval.effective_value(value_ms);
        }
        if configs.is_set(group_keys::STREAMS_ASSIGNMENT_INTERVAL_MS) {
            let value_ms = configs.get(group_keys::STREAMS_ASSIGNMENT_INTERVAL_MS);
            self.assignment_interval_ms = bounds.assignment_interval.effective_value(value_ms);
        }

        if let Some(delay_ms) = configs.get(group_keys::STREAMS_INITIAL_REBALANCE_DELAY_MS) {
            self.initial_rebalance_delay_ms = delay_ms;
        }
        if let Some(replicas) = configs.get(group_keys::STREAMS_NUM_STANDBY_REPLICAS) {
            self.standby_replicas = replicas.clamp(0, bounds.standby_replicas_max);
        }
        if let Some(tags) = configs.get(group_keys::STREAMS_RACK_AWARE_ASSIGNMENT_TAGS) {
            self.rack_tags = list_items(tags).map(str::to_owned).collect();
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
