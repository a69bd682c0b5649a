//! The group coordinator's static settings, in the units of their configs.

/// The group coordinator's configs.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// `node.id`, used to look up per-broker dynamic configs.
    pub node_id: i32,
    /// group.min.session.timeout.ms.
    pub classic_session_timeout_min_ms: i32,
    /// group.max.session.timeout.ms.
    pub classic_session_timeout_max_ms: i32,
    /// group.initial.rebalance.delay.ms.
    pub classic_initial_rebalance_delay_ms: i32,
    /// group.max.size.
    pub classic_size_max: usize,
    /// `offset.metadata.max.bytes`, counted in UTF-16 code units as in Kafka.
    pub offset_metadata_max: usize,
    /// offsets.retention.minutes, in ms.
    pub offsets_retention_ms: i64,
    /// offsets.retention.check.interval.ms.
    pub offsets_retention_check_ms: i64,
    /// Consumer group settings (KIP-848).
    pub consumer: ConsumerSettings,
    /// Streams group settings (KIP-1071).
    pub streams: StreamsSettings,
    /// Share group settings (KIP-932).
    pub share: ShareSettings,
}

/// A config that groups can override: the broker's default value, and the minimum and maximum values that a group may
/// set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoundedConfig {
    /// The broker's default, in ms.
    pub default_ms: i32,
    /// The minimum that a group may set, in ms.
    pub min_ms: i32,
    /// The maximum that a group may set, in ms.
    pub max_ms: i32,
}

impl BoundedConfig {
    /// Returns the group's override clamped to the broker's bounds (KIP-1191), or the broker's default if the group has
    /// no override.
    #[must_use]
    pub fn effective_value(&self, override_ms: Option<i32>) -> i32 {
        override_ms.map_or(self.default_ms, |override_ms| {
            override_ms.max(self.min_ms).min(self.max_ms)
        })
    }
}

/// `group.consumer.migration.policy` (KIP-848): whether a group with members may be upgraded to the consumer protocol
/// or downgraded to the classic protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationPolicy {
    /// No online migration.
    Disabled,
    /// Consumer group to classic group only.
    Downgrade,
    /// Classic group to consumer group only.
    Upgrade,
    /// Both upgrade and downgrade.
    Bidirectional,
}

impl MigrationPolicy {
    /// Parses the config value, ignoring case.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "disabled" => Some(Self::Disabled),
            "downgrade" => Some(Self::Downgrade),
            "upgrade" => Some(Self::Upgrade),
            "bidirectional" => Some(Self::Bidirectional),
            _ => None,
        }
    }

    /// Returns whether a non-empty classic group may become a consumer group.
    #[must_use]
    pub fn allows_upgrade(self) -> bool {
        matches!(self, Self::Upgrade | Self::Bidirectional)
    }

    /// Returns whether a non-empty consumer group may become a classic group.
    #[must_use]
    pub fn allows_downgrade(self) -> bool {
        matches!(self, Self::Downgrade | Self::Bidirectional)
    }
}

/// The configs of consumer groups (KIP-848).
#[derive(Clone, Debug, PartialEq)]
pub struct ConsumerSettings {
    /// group.consumer.session.timeout.ms and its bounds.
    pub session_timeout: BoundedConfig,
    /// group.consumer.heartbeat.interval.ms and its bounds.
    pub heartbeat_interval: BoundedConfig,
    /// group.consumer.assignment.interval.ms and its bounds.
    pub assignment_interval: BoundedConfig,
    /// group.consumer.max.size.
    pub size_max: usize,
    /// group.consumer.assignors, by name; the first is the default.
    pub assignors: Vec<String>,
    /// group.consumer.migration.policy.
    pub migration: MigrationPolicy,
    /// group.consumer.regex.refresh.interval.ms.
    pub regex_refresh_ms: i64,
}

/// The configs of streams groups (KIP-1071).
#[derive(Clone, Debug, PartialEq)]
pub struct StreamsSettings {
    /// group.streams.session.timeout.ms and its bounds.
    pub session_timeout: BoundedConfig,
    /// group.streams.heartbeat.interval.ms and its bounds.
    pub heartbeat_interval: BoundedConfig,
    /// group.streams.assignment.interval.ms and its bounds.
    pub assignment_interval: BoundedConfig,
    /// group.streams.initial.rebalance.delay.ms.
    pub initial_rebalance_delay_ms: i32,
    /// group.streams.max.size.
    pub size_max: usize,
    /// group.streams.num.standby.replicas.
    pub standby_replicas: i32,
    /// group.streams.max.standby.replicas.
    pub standby_replicas_max: i32,
    /// group.streams.rack.aware.assignment.tags.
    pub rack_tags: Vec<String>,
}

/// The configs of share groups (KIP-932).
#[derive(Clone, Debug, PartialEq)]
pub struct ShareSettings {
    /// group.share.session.timeout.ms and its bounds.
    pub session_timeout: BoundedConfig,
    /// group.share.heartbeat.interval.ms and its bounds.
    pub heartbeat_interval: BoundedConfig,
    /// group.share.assignment.interval.ms and its bounds.
    pub assignment_interval: BoundedConfig,
    /// group.share.max.size.
    pub size_max: usize,
    /// How long, in ms, the group coordinator waits for the share coordinator to initialize a partition's state before
    /// it retries the request.
    pub initialize_retry_ms: i64,
}

impl Default for Settings {
    /// Kafka 4.4's defaults.
    fn default() -> Self {
        Self {
            node_id: 1,
            classic_session_timeout_min_ms: 6_000,
            classic_session_timeout_max_ms: 1_800_000,
            classic_initial_rebalance_delay_ms: 3_000,
            classic_size_max: usize::MAX,
            offset_metadata_max: 4_096,
            offsets_retention_ms: 10_080 * 60_000,
            offsets_retention_check_ms: 600_000,
            consumer: ConsumerSettings::default(),
            streams: StreamsSettings::default(),
            share: ShareSettings::default(),
        }
    }
}

impl Default for ConsumerSettings {
    /// Kafka 4.4's defaults.
    fn default() -> Self {
        Self {
            session_timeout: BoundedConfig {
                default_ms: 45_000,
                min_ms: 45_000,
                max_ms: 60_000,
            },
            heartbeat_interval: BoundedConfig {
                default_ms: 5_000,
                min_ms: 5_000,
                max_ms: 15_000,
            },
            assignment_interval: BoundedConfig {
                default_ms: 1_000,
                min_ms: 0,
                max_ms: 15_000,
            },
            size_max: usize::MAX,
            assignors: vec!["uniform".to_owned(), "range".to_owned()],
            migration: MigrationPolicy::Bidirectional,
            regex_refresh_ms: 600_000,
        }
    }
}

impl Default for StreamsSettings {
    /// Kafka 4.4's defaults.
    fn default() -> Self {
        let ConsumerSettings {
            session_timeout,
            heartbeat_interval,
            assignment_interval,
            ..
        } = ConsumerSettings::default();
        Self {
            session_timeout,
            heartbeat_interval,
            assignment_interval,
            initial_rebalance_delay_ms: 3_000,
            size_max: usize::MAX,
            standby_replicas: 0,
            standby_replicas_max: 2,
            rack_tags: Vec::new(),
        }
    }
}

impl Default for ShareSettings {
    /// Kafka 4.4's defaults.
    fn default() -> Self {
        let ConsumerSettings {
            session_timeout,
            heartbeat_interval,
            assignment_interval,
            ..
        } = ConsumerSettings::default();
        Self {
            session_timeout,
            heartbeat_interval,
            assignment_interval,
            size_max: 200,
            initialize_retry_ms: 30_000,
        }
    }
}
