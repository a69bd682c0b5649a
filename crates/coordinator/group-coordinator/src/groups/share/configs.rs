//! Effective settings of share groups. Each setting is the group's own override, clamped to the broker's bounds, or the
//! broker's default if the group has no override.

use crate::Settings;
use crate::group_configs::{GROUP_RESOURCE, dynamic_broker_config};
use crate::settings::ShareSettings;
use config::{GroupResource, group_keys, keys};
use metadata::{MetadataImage, ResourceConfigs};
use std::collections::BTreeMap;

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

impl ShareGroupConfig {
    /// Applies the group's configs that concern the group coordinator.
    fn apply_overrides(
        &mut self,
        configs: ResourceConfigs<'_, GroupResource>,
        bounds: &ShareSettings,
    ) {
        if configs.is_set(group_keys::SHARE_SESSION_TIMEOUT_MS) {
            let value_ms = configs.get(group_keys::SHARE_SESSION_TIMEOUT_MS);
            self.session_timeout_ms = bounds.session_timeout.effective_value(value_ms);
        }
        if configs.is_set(group_keys::SHARE_HEARTBEAT_INTERVAL_MS) {
            let value_ms = configs.get(group_keys::SHARE_HEARTBEAT_INTERVAL_MS);
            self.heartbeat_interval_ms = bounds.heartbeat_interval.effective_value(value_ms);
        }
        if configs.is_set(group_keys::SHARE_ASSIGNMENT_INTERVAL_MS) {
            let value_ms = configs.get(group_keys::SHARE_ASSIGNMENT_INTERVAL_MS);
            self.assignment_interval_ms = bounds.assignment_interval.effective_value(value_ms);
        }
    }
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
        let share = &settings.share;

        // The assignment interval is the only dynamic broker config.
        let interval_ms = dynamic_broker_config(
            image,
            settings.node_id,
            keys::GROUP_SHARE_ASSIGNMENT_INTERVAL_MS,
        );
        let defaults = ShareGroupConfig {
            session_timeout_ms: share.session_timeout.default_ms,
            heartbeat_interval_ms: share.heartbeat_interval.default_ms,
            assignment_interval_ms: share.assignment_interval.effective_value(interval_ms),
            initialize_retry_ms: share.initialize_retry_ms,
        };

        let mut by_group = BTreeMap::new();
        for group in image.config_resources(GROUP_RESOURCE) {
            let mut group_config = defaults;
            group_config.apply_overrides(image.group_configs(group), share);
            by_group.insert(group.into(), group_config);
        }

        Self { by_group, defaults }
    }

    pub(crate) fn for_group(&self, group: &str) -> ShareGroupConfig {
        self.by_group.get(group).copied().unwrap_or(self.defaults)
    }
}
