//! Effective settings of share groups. Each setting is the group's own override, clamped to the broker's bounds, or the
//! broker's default if the group has no override.

use crate::Settings;
use metadata::MetadataImage;
use std::collections::BTreeMap;

/// The config resource types for brokers and groups, as stored in the cluster metadata.
const BROKER_RESOURCE: i8 = 4;
const GROUP_RESOURCE: i8 = 32;

/// The effective settings of one share group. Durations are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ShareGroupConfig {
    pub(super) session_timeout_ms: i32,
    pub(super) heartbeat_interval_ms: i32,
    pub(crate) assignment_interval_ms: i32,
    /// How long the group coordinator waits for the share coordinator to initialize partition state before it retries
    /// the request.
    pub(super) initialize_retry_ms: i64,
}

/// The settings of all share groups. Every heartbeat reads them, so they are extracted from the cluster metadata once
/// per metadata change.
#[derive(Debug)]
pub(crate) struct ShareGroupConfigs {
    by_group: BTreeMap<Box<str>, ShareGroupConfig>,
    defaults: ShareGroupConfig,
}

impl ShareGroupConfigs {
    pub(crate) fn from_image(image: &MetadataImage, settings: &Settings) -> Self {
        let (share, node) = (&settings.share, settings.node_id.to_string());
        // The assignment interval is the only dynamic broker config. A per-broker value takes precedence over the
        // cluster-wide default.
        let interval = |broker: &str| {
            let mut set = image.configs(BROKER_RESOURCE, broker);
            let (_, value) = set.find(|(name, _)| *name == "group.share.assignment.interval.ms")?;
            value.trim().parse().ok()
        };
        let defaults = ShareGroupConfig {
            session_timeout_ms: share.session_timeout.default_ms,
            heartbeat_interval_ms: share.heartbeat_interval.default_ms,
            assignment_interval_ms: share
                .assignment_interval
                .effective_value(interval(&node).or_else(|| interval(""))),
            initialize_retry_ms: share.initialize_retry_ms,
        };
        let by_group = image.config_resources(GROUP_RESOURCE).map(|group| {
            let mut group_config = defaults;
            for (name, value) in image.configs(GROUP_RESOURCE, group) {
                let number = value.trim().parse().ok();
                match name {
                    "share.session.timeout.ms" => {
                        group_config.session_timeout_ms =
                            share.session_timeout.effective_value(number)
                    }
                    "share.heartbeat.interval.ms" => {
                        group_config.heartbeat_interval_ms =
                            share.heartbeat_interval.effective_value(number);
                    }
                    "share.assignment.interval.ms" => {
                        group_config.assignment_interval_ms =
                            share.assignment_interval.effective_value(number);
                    }
                    _ => {}
                }
            }
            (group.into(), group_config)
        });
        Self {
            by_group: by_group.collect(),
            defaults,
        }
    }

    pub(crate) fn for_group(&self, group: &str) -> ShareGroupConfig {
        self.by_group.get(group).copied().unwrap_or(self.defaults)
    }
}
