//! The share group settings that a partition leader applies. A value set on the group is clamped to the broker's
//! minimum and maximum. If the group sets no value, the broker's default applies.

use config::{Key, NodeConfig, group_keys, keys};
use metadata::MetadataImage;
use partition::partition::Isolation;
use share_coordinator::SharePartitionConfig;
use std::sync::Arc;

/// The config resource type for groups.
pub(super) const GROUP_CONFIGS: i8 = 32;
/// The first `share.version` that supports dead-letter topics.
const DEAD_LETTER_SHARE_VERSION: i16 = 2;

/// The broker's default for a share group config, and the minimum and maximum to which a value set on the group is
/// clamped.
#[derive(Clone, Copy, Debug)]
struct BoundedConfig {
    default: i32,
    min: i32,
    max: i32,
}

impl BoundedConfig {
    fn new(config: &NodeConfig, default: Key<i64>, min: Key<i64>, max: Key<i64>) -> Self {
        let number = |key: Key<i64>| i32::try_from(config.get(key)).unwrap_or(i32::MAX);
        Self {
            default: number(default),
            min: number(min),
            max: number(max),
        }
    }

    fn clamp(self, value: i32) -> i32 {
        value.max(self.min).min(self.max)
    }
}

/// The start position for a group that has not consumed anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShareAutoOffsetReset {
    Latest,
    Earliest,
    /// This many milliseconds before now (`by_duration`).
    ByDuration(i64),
}

impl ShareAutoOffsetReset {
    /// Parses `share.auto.offset.reset`. An invalid value counts as `latest`.
    fn parse(value: &str) -> Self {
        if let Some(duration) = value.strip_prefix("by_duration:")
            && let Some(duration_ms) = config::duration_ms(duration)
        {
            Self::ByDuration(duration_ms)
        } else if value == "earliest" {
            Self::Earliest
        } else {
            Self::Latest
        }
    }
}

/// The effective settings of one group.
#[derive(Clone, Debug)]
pub struct ShareGroupSettings {
    /// The limits on locks, deliveries and in-flight records.
    pub limits: SharePartitionConfig,
    /// `share.isolation.level`.
    pub isolation: Isolation,
    pub(crate) reset: ShareAutoOffsetReset,
    /// Whether records with the same key are delivered in order.
    pub preserves_key_order: bool,
    /// The group's dead-letter topic, if it has one.
    pub(crate) dead_letter_target: Option<DeadLetterTarget>,
}

/// The broker's defaults and bounds.
#[derive(Clone, Copy, Debug)]
pub struct ShareGroupDefaults {
    lock_ms: BoundedConfig,
    max_record_locks: BoundedConfig,
    delivery_count_limit: BoundedConfig,
}

impl ShareGroupDefaults {
    pub(super) fn new(config: &NodeConfig) -> Self {
        Self {
            lock_ms: BoundedConfig::new(
                config,
                keys::GROUP_SHARE_RECORD_LOCK_DURATION_MS,
                keys::GROUP_SHARE_MIN_RECORD_LOCK_DURATION_MS,
                keys::GROUP_SHARE_MAX_RECORD_LOCK_DURATION_MS,
            ),
            max_record_locks: BoundedConfig::new(
                config,
                keys::GROUP_SHARE_PARTITION_MAX_RECORD_LOCKS,
                keys::GROUP_SHARE_MIN_PARTITION_MAX_RECORD_LOCKS,
                keys::GROUP_SHARE_MAX_PARTITION_MAX_RECORD_LOCKS,
            ),
            delivery_count_limit: BoundedConfig::new(
                config,
                keys::GROUP_SHARE_DELIVERY_COUNT_LIMIT,
                keys::GROUP_SHARE_MIN_DELIVERY_COUNT_LIMIT,
                keys::GROUP_SHARE_MAX_DELIVERY_COUNT_LIMIT,
            ),
        }
    }

    /// Returns a group's effective settings: the broker's defaults, overridden by the group's configs.
    pub(super) fn for_group(&self, image: &MetadataImage, group: &str) -> ShareGroupSettings {
        let mut settings = self.without_overrides();
        let configs = image.group_configs(group);

        let limits = &mut settings.limits;
        if let Some(lock_ms) = configs.get(group_keys::SHARE_RECORD_LOCK_DURATION_MS) {
            limits.lock_ms = self.lock_ms.clamp(lock_ms);
        }
        if let Some(locks) = configs.get(group_keys::SHARE_PARTITION_MAX_RECORD_LOCKS) {
            limits.max_record_locks = i64::from(self.max_record_locks.clamp(locks));
        }
        if let Some(limit) = configs.get(group_keys::SHARE_DELIVERY_COUNT_LIMIT) {
            let limit = self.delivery_count_limit.clamp(limit);
            limits.max_deliveries = i16::try_from(limit).unwrap_or(i16::MAX);
        }
        if let Some(is_enabled) = configs.get(group_keys::SHARE_RENEW_ACKNOWLEDGE_ENABLE) {
            limits.renew_enabled = is_enabled;
        }

        if configs.get(group_keys::SHARE_ISOLATION_LEVEL) == Some("read_committed") {
            settings.isolation = Isolation::ReadCommitted;
        }
        if let Some(reset) = configs.get(group_keys::SHARE_AUTO_OFFSET_RESET) {
            settings.reset = ShareAutoOffsetReset::parse(reset);
        }
        settings.preserves_key_order = configs.is_true(group_keys::SHARE_KEY_ORDER_ENABLE);

        if let Some(dead_letter_topic) = configs.get(group_keys::ERRORS_DEADLETTERQUEUE_TOPIC_NAME)
            && !dead_letter_topic.is_empty()
            && image.feature_level(metadata::SHARE_VERSION) >= DEAD_LETTER_SHARE_VERSION
        {
            settings.limits.has_dlq = true;
            settings.dead_letter_target = Some(DeadLetterTarget {
                topic: dead_letter_topic.into(),
                copies_payload: configs
                    .is_true(group_keys::ERRORS_DEADLETTERQUEUE_COPY_RECORD_ENABLE),
            });
        }
        settings
    }

    /// Returns the settings of a group that has no configs.
    fn without_overrides(&self) -> ShareGroupSettings {
        ShareGroupSettings {
            limits: SharePartitionConfig {
                lock_ms: self.lock_ms.default,
                max_record_locks: i64::from(self.max_record_locks.default),
                max_deliveries: i16::try_from(self.delivery_count_limit.default)
                    .unwrap_or(i16::MAX),
                renew_enabled: true,
                has_dlq: false,
            },
            isolation: Isolation::ReadUncommitted,
            reset: ShareAutoOffsetReset::Latest,
            preserves_key_order: false,
            dead_letter_target: None,
        }
    }
}

/// A group's dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterTarget {
    pub topic: Arc<str>,
    /// Whether dead-letter records include the original key and value.
    pub(crate) copies_payload: bool,
}
