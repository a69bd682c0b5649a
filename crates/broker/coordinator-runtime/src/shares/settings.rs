//! The share group settings that a partition leader applies: the group's own, clamped to the broker's bounds, or else
//! the broker's defaults.

use super::dead_letters::Target;
use config::NodeConfig;
use metadata::MetadataImage;
use partition::partition::Isolation;
use share_coordinator::Limits;

/// The config resource type for groups.
pub(super) const GROUP_CONFIGS: i8 = 32;

/// A default, and the bounds to which a group's own value is clamped.
#[derive(Clone, Copy, Debug)]
struct Bounded {
    default: i32,
    min: i32,
    max: i32,
}

impl Bounded {
    fn new(config: &NodeConfig, what: &str) -> Self {
        let number = |name: String| i32::try_from(config.number(&name)).unwrap_or(i32::MAX);
        Self {
            default: number(format!("group.share.{what}")),
            min: number(format!("group.share.min.{what}")),
            max: number(format!("group.share.max.{what}")),
        }
    }

    fn of(self, own: &str) -> i32 {
        own.trim().parse().map_or(self.default, |own: i32| own.max(self.min).min(self.max))
    }
}

/// The start position for a group that has not consumed anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShareAutoOffsetReset {
    Latest,
    Earliest,
    /// This many milliseconds before now (`by_duration`).
    Ago(i64),
}

/// The effective settings of one group.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The limits on locks, deliveries and in-flight records.
    pub limits: Limits,
    /// `share.isolation.level`.
    pub isolation: Isolation,
    pub(crate) reset: ShareAutoOffsetReset,
    /// Whether records with the same key are delivered in order.
    pub keeps_order: bool,
    /// The group's dead-letter topic, if it has one.
    pub(crate) letters: Option<Target>,
}

/// The broker's defaults and bounds.
#[derive(Clone, Copy, Debug)]
pub struct Defaults {
    lock_ms: Bounded,
    locks: Bounded,
    deliveries: Bounded,
}

impl Defaults {
    pub(super) fn new(config: &NodeConfig) -> Self {
        Self {
            lock_ms: Bounded::new(config, "record.lock.duration.ms"),
            locks: Bounded::new(config, "partition.max.record.locks"),
            deliveries: Bounded::new(config, "delivery.count.limit"),
        }
    }

    pub(super) fn of_group(&self, image: &MetadataImage, group: &str) -> Settings {
        let mut settings = Settings {
            limits: Limits {
                lock_ms: self.lock_ms.default,
                locks_max: i64::from(self.locks.default),
                deliveries_max: i16::try_from(self.deliveries.default).unwrap_or(i16::MAX),
                may_renew: true,
                has_dead_letters: false,
            },
            isolation: Isolation::ReadUncommitted,
            reset: ShareAutoOffsetReset::Latest,
            keeps_order: false,
            letters: None,
        };
        let (mut topic, mut copies) = (None, false);
        let limits = &mut settings.limits;
        for (name, value) in image.configs(GROUP_CONFIGS, group) {
            match name {
                "share.record.lock.duration.ms" => limits.lock_ms = self.lock_ms.of(value),
                "share.partition.max.record.locks" => limits.locks_max = i64::from(self.locks.of(value)),
                "share.delivery.count.limit" => {
                    limits.deliveries_max = i16::try_from(self.deliveries.of(value)).unwrap_or(i16::MAX);
                }
                "share.renew.acknowledge.enable" => limits.may_renew = value.trim() != "false",
                "share.isolation.level" if value.trim() == "read_committed" => {
                    settings.isolation = Isolation::ReadCommitted;
                }
                "share.key.order.enable" => settings.keeps_order = value.trim() == "true",
                "errors.deadletterqueue.topic.name" => topic = Some(value.trim()).filter(|topic| !topic.is_empty()),
                "errors.deadletterqueue.copy.record.enable" => copies = value.trim() == "true",
                "share.auto.offset.reset" => {
                    let ago = value.trim().strip_prefix("by_duration:").and_then(config::duration_ms);
                    settings.reset = match (value.trim(), ago) {
                        (_, Some(ms)) => ShareAutoOffsetReset::Ago(ms),
                        ("earliest", None) => ShareAutoOffsetReset::Earliest,
                        (_, None) => ShareAutoOffsetReset::Latest,
                    };
                }
                _ => {}
            }
        }
        // Dead-letter topics require `share.version` 2.
        let topic = topic.filter(|_| image.feature(metadata::SHARE_VERSION) >= 2);
        settings.letters = topic.map(|topic| Target { topic: topic.into(), copies });
        settings.limits.has_dead_letters = settings.letters.is_some();
        settings
    }
}
