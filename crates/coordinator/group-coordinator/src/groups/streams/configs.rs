//! Effective settings of streams groups. Each setting is the group's own override, clamped to the broker's bounds, or
//! the broker's default if the group has no override.

use crate::Settings;
use metadata::MetadataImage;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The config resource types for brokers and groups, as stored in the cluster metadata.
const BROKER_RESOURCE: i8 = 4;
const GROUP_RESOURCE: i8 = 32;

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
        let (streams, node) = (&settings.streams, settings.node_id.to_string());
        // The assignment interval is the only dynamic broker config. A per-broker value takes precedence over the
        // cluster-wide default.
        let interval = |broker: &str| {
            let mut set = image.configs(BROKER_RESOURCE, broker);
            let (_, value) =
                set.find(|(name, _)| *name == "group.streams.assignment.interval.ms")?;
            value.trim().parse().ok()
        };
        let of_all = StreamsGroupConfig {
            session_timeout_ms: streams.session_timeout.default_ms,
            heartbeat_interval_ms: streams.heartbeat_interval.default_ms,
            assignment_interval_ms: streams
                .assignment_interval
                .effective_value(interval(&node).or_else(|| interval(""))),
            initial_rebalance_delay_ms: streams.initial_rebalance_delay_ms,
            standby_replicas: streams.standby_replicas,
            rack_tags: streams.rack_tags.clone(),
        };
        let by_group = image.config_resources(GROUP_RESOURCE).map(|group| {
            let mut group_config = of_all.clone();
            for (name, value) in image.configs(GROUP_RESOURCE, group) {
                let number = value.trim().parse::<i32>().ok();
                let bounded =
                    |bounds: &crate::settings::BoundedConfig| bounds.effective_value(number);
                match name {
                    "streams.session.timeout.ms" => {
                        group_config.session_timeout_ms = bounded(&streams.session_timeout)
                    }
                    "streams.heartbeat.interval.ms" => {
                        group_config.heartbeat_interval_ms = bounded(&streams.heartbeat_interval)
                    }
                    "streams.assignment.interval.ms" => {
                        group_config.assignment_interval_ms = bounded(&streams.assignment_interval);
                    }
                    "streams.initial.rebalance.delay.ms" => {
                        group_config.initial_rebalance_delay_ms =
                            number.unwrap_or(group_config.initial_rebalance_delay_ms);
                    }
                    "streams.num.standby.replicas" => {
                        let replicas = number.unwrap_or(group_config.standby_replicas);
                        group_config.standby_replicas =
                            replicas.clamp(0, streams.standby_replicas_max);
                    }
                    "streams.rack.aware.assignment.tags" => {
                        group_config.rack_tags = split_list(value)
                    }
                    _ => {}
                }
            }
            (group.into(), Arc::new(group_config))
        });
        Self {
            by_group: by_group.collect(),
            broker_defaults: Arc::new(of_all),
        }
    }

    pub(crate) fn group_config(&self, group: &str) -> Arc<StreamsGroupConfig> {
        Arc::clone(self.by_group.get(group).unwrap_or(&self.broker_defaults))
    }
}

impl StreamsGroupConfig {
    /// Returns the settings that affect the assignment, in the form stored in the group's record.
    pub(super) fn assignment_configs(&self) -> Vec<(&'static str, String)> {
        let mut all = vec![("num.standby.replicas", self.standby_replicas.to_string())];
        if !self.rack_tags.is_empty() {
            all.push(("rack.aware.assignment.tags", self.rack_tags.join(",")));
        }
        all
    }
}
