//! The share group settings that a partition leader applies. A value set on the group is clamped to the broker's
//! minimum and maximum. If the group sets no value, the broker's default applies.

use config::{Key, NodeConfig, keys};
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

    fn parse_clamped(self, value: &str) -> i32 {
        value
            .trim()
            .parse()
            .map_or(self.default, |value: i32| value.max(self.min).min(self.max))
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
        let mut dead_letter_topic = "";
        let mut copies_payload = false;

        let limits = &mut settings.limits;
        for (name, value) in image.configs(GROUP_CONFIGS, group) {
            let value = value.trim();
            let is_true = value.eq_ignore_ascii_case("true");
            match name {
                "share.record.lock.duration.ms" => {
                    limits.lock_ms = self.lock_ms.parse_clamped(value)
                }
                "share.partition.max.record.locks" => {
                    limits.max_record_locks = i64::from(self.max_record_locks.parse_clamped(value))
                }
                "share.delivery.count.limit" => {
                    let limit = self.delivery_count_limit.parse_clamped(value);
                    limits.max_deliveries = i16::try_from(limit).unwrap_or(i16::MAX);
                }
                "share.renew.acknowledge.enable" => limits.renew_enabled = is_true,
                "share.isolation.level" if value == "read_committed" => {
                    settings.isolation = Isolation::ReadCommitted;
                }
                "share.key.order.enable" => settings.preserves_key_order = is_true,
                "share.auto.offset.reset" => settings.reset = ShareAutoOffsetReset::parse(value),
                "errors.deadletterqueue.topic.name" => dead_letter_topic = value,
                "errors.deadletterqueue.copy.record.enable" => copies_payload = is_true,
                _ => {}
            }
        }

        if !dead_letter_topic.is_empty()
            && image.feature_level(metadata::SHARE_VERSION) >= DEAD_LETTER_SHARE_VERSION
        {
            settings.limits.has_dlq = true;
            settings.dead_letter_target = Some(DeadLetterTarget {
                topic: dead_letter_topic.into(),
                copies_payload,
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
