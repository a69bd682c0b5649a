//! Keeps the configs of the new cluster, and the time since the backup, from removing restored records.

use crate::format::{Configs, TopicBackup};
use crate::recovery::RecoveredLog;
use config::{TopicConfig, topic_keys, validate_tiered_storage};
use types::ConfigError;

/// The topic configs that limit how much of its log a topic retains.
pub const RETENTION_CONFIGS: [&str; 4] = [
    LOCAL_RETENTION_BYTES,
    LOCAL_RETENTION_MS,
    RETENTION_BYTES,
    RETENTION_MS,
];

const LOCAL_RETENTION_BYTES: &str = topic_keys::LOCAL_RETENTION_BYTES.name();
const LOCAL_RETENTION_MS: &str = topic_keys::LOCAL_RETENTION_MS.name();
const RETENTION_BYTES: &str = topic_keys::RETENTION_BYTES.name();
const RETENTION_MS: &str = topic_keys::RETENTION_MS.name();
const UNLIMITED: &str = "-1";
const SAME_AS_RETENTION: &str = "-2";

/// The broker configs that determine which records a topic keeps by default, each with its topic config.
const DEFAULTS: [(&str, &str); 5] = [
    ("log.cleanup.policy", topic_keys::CLEANUP_POLICY.name()),
    ("log.retention.bytes", RETENTION_BYTES),
    ("log.retention.ms", RETENTION_MS),
    (
        "log.cleaner.delete.retention.ms",
        topic_keys::DELETE_RETENTION_MS.name(),
    ),
    (
        "log.cleaner.min.compaction.lag.ms",
        topic_keys::MIN_COMPACTION_LAG_MS.name(),
    ),
];
/// The configs of a tiered topic that must not exceed its retention, each with a value that never does.
const WITHIN_RETENTION: [(&str, &str); 4] = [
    (LOCAL_RETENTION_MS, SAME_AS_RETENTION),
    (LOCAL_RETENTION_BYTES, SAME_AS_RETENTION),
    (topic_keys::REMOTE_COPY_LAG_MS.name(), "0"),
    (topic_keys::REMOTE_COPY_LAG_BYTES.name(), "0"),
];

/// Looks up a broker config.
type NodeConfig<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns the effective values of the broker configs that determine which records a topic keeps by default.
///
/// # Errors
/// Fails if `node_config` returns an invalid value.
pub fn retention_defaults(node_config: NodeConfig<'_>) -> Result<Configs, ConfigError> {
    let defaults = TopicConfig::resolve(node_config, &Configs::new())?;

    let policy = match (defaults.is_compacted, defaults.delete) {
        (true, true) => "compact,delete",
        (true, false) => "compact",
        (false, true) => "delete",
        (false, false) => "",
    };

    // The values are in the order of `DEFAULTS`.
    let values = [
        policy.to_owned(),
        defaults.retention_bytes.max(-1).to_string(),
        defaults.retention_ms.max(-1).to_string(),
        defaults.delete_retention_ms.to_string(),
        defaults.min_compaction_lag_ms.to_string(),
    ];

    let names = DEFAULTS.map(|(name, _)| name.to_owned());
    Ok(names.into_iter().zip(values).collect())
}

/// The restored records that a topic's retention would delete immediately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expiry {
    /// The number of offsets in all partitions.
    pub offsets: i64,
    exceeds_time: bool,
    exceeds_size: bool,
}

impl Expiry {
    /// Determines what `config` removes from `logs` at `now_ms`. Returns `None` if it removes nothing.
    #[must_use]
    pub fn of<'a>(
        logs: impl IntoIterator<Item = &'a RecoveredLog>,
        config: &TopicConfig,
        now_ms: i64,
    ) -> Option<Expiry> {
        if !config.delete {
            return None;
        }

        let mut expiry = Expiry::default();
        for log in logs {
            expiry.add_log(log, config, now_ms);
        }

        if expiry.offsets > 0 {
            Some(expiry)
        } else {
            None
        }
    }

    /// Applies the rules of retention: whole segments are deleted from the start of the log.
    fn add_log(&mut self, log: &RecoveredLog, config: &TopicConfig, now_ms: i64) {
        let segments = Segment::of(log, config);
        let total_bytes = segments
            .iter()
            .map(|segment| segment.bytes)
            .fold(0, u64::saturating_add);
        let mut surplus_bytes = match u64::try_from(config.retention_bytes) {
            Ok(limit) => total_bytes.saturating_sub(limit),
            // A negative limit means that there is none.
            Err(_) => 0,
        };

        let mut start = log.start;
        for segment in segments {
            let age_ms = now_ms.saturating_sub(segment.timestamp_ms);
            let is_old = config.retention_ms >= 0 && age_ms > config.retention_ms;
            let is_surplus = surplus_bytes > 0 && surplus_bytes >= segment.bytes;
            if !is_old && !is_surplus {
                break;
            }

            self.exceeds_time |= is_old;
            self.exceeds_size |= is_surplus;
            surplus_bytes = surplus_bytes.saturating_sub(segment.bytes);
            start = start.max(segment.end_offset);
        }

        self.offsets = self.offsets.saturating_add(start.saturating_sub(log.start));
    }
}

/// A segment of a restored log.
struct Segment {
    end_offset: i64,
    bytes: u64,
    timestamp_ms: i64,
}

impl Segment {
    /// Returns the remote segments of `log`, or an estimate of the local segments that its chunks fill.
    fn of(log: &RecoveredLog, config: &TopicConfig) -> Vec<Segment> {
        let remote = log.segments.iter().map(|segment| Segment {
            end_offset: segment.end_offset().0,
            bytes: segment.bytes.into(),
            timestamp_ms: segment.max_timestamp.0,
        });
        let mut segments: Vec<Segment> = remote.collect();

        // The time of the first chunk in the last segment.
        let mut started_at_ms = 0;
        for chunk in &log.chunks {
            let span_ms = chunk.last_timestamp_ms.saturating_sub(started_at_ms);

            if let Some(last) = segments.last_mut()
                && last.bytes.saturating_add(chunk.bytes) <= config.segment_bytes
                && span_ms <= config.segment_ms
            {
                last.end_offset = chunk.end_offset;
                last.bytes += chunk.bytes;
                last.timestamp_ms = last.timestamp_ms.max(chunk.last_timestamp_ms);
                continue;
            }

            // The log rolls, because the chunk exceeds `segment.bytes` or `segment.ms`.
            started_at_ms = chunk.last_timestamp_ms;
            segments.push(Segment {
                end_offset: chunk.end_offset,
                bytes: chunk.bytes,
                timestamp_ms: chunk.last_timestamp_ms,
            });
        }

        segments
    }
}

impl TopicBackup {
    /// Gives the topic the old cluster's `value` of the broker config `default`, which must be one of
    /// [`retention_defaults`]. Returns the name of the topic config, or `None` if the topic had its own value.
    pub fn pin_default(&mut self, default: &str, value: &str) -> Option<&'static str> {
        let (_, name) = DEFAULTS.into_iter().find(|(name, _)| *name == default)?;
        if self.configs.contains_key(name) {
            return None;
        }

        self.configs.insert(name.to_owned(), value.to_owned());
        Some(name)
    }

    /// Overrides the new cluster's defaults for tiered storage if they conflict with the topic's retention, because
    /// that cluster would reject the topic. Returns the configs that were added.
    pub fn override_conflicting_defaults(&mut self, node_config: NodeConfig<'_>) -> Configs {
        let mut configs = self.configs.clone();
        let mut added = Configs::new();
        let mut remedies = WITHIN_RETENTION.into_iter();

        while validate_tiered_storage(&Configs::new(), &configs, node_config).is_err() {
            let Some((name, value)) = remedies.next() else {
                // The topic's own configs are at fault.
                return Configs::new();
            };
            if !configs.contains_key(name) {
                configs.insert(name.to_owned(), value.to_owned());
                added.insert(name.to_owned(), value.to_owned());
            }
        }

        self.configs = configs;
        added
    }

    /// Lifts the limits that cause `expiry`. The local log of a tiered topic keeps its limits.
    ///
    /// # Errors
    /// Fails if a config is invalid.
    pub fn suspend_retention(
        &mut self,
        expiry: Expiry,
        node_config: NodeConfig<'_>,
    ) -> Result<(), ConfigError> {
        let before = TopicConfig::resolve(node_config, &self.configs)?;

        if expiry.exceeds_time {
            self.configs.insert(RETENTION_MS.into(), UNLIMITED.into());
        }
        if expiry.exceeds_size {
            self.configs
                .insert(RETENTION_BYTES.into(), UNLIMITED.into());
        }

        let after = TopicConfig::resolve(node_config, &self.configs)?;
        self.keep_local_retention(before, after);
        Ok(())
    }

    /// Sets the local limits of a tiered topic whose retention has been lifted, from config `before` to `after`.
    fn keep_local_retention(&mut self, before: TopicConfig, after: TopicConfig) {
        let (Some(before), Some(after)) = (before.remote_log, after.remote_log) else {
            return;
        };

        // Without uploads, the local log must have the same limits as the whole log.
        if !before.copy_enabled {
            self.configs
                .insert(LOCAL_RETENTION_MS.into(), SAME_AS_RETENTION.into());
            self.configs
                .insert(LOCAL_RETENTION_BYTES.into(), SAME_AS_RETENTION.into());
            return;
        }

        // A local limit can default to the limit of the whole log, so lifting that one may have lifted it too.
        if before.local_retention_ms != after.local_retention_ms {
            let limit = before.local_retention_ms.to_string();
            self.configs.insert(LOCAL_RETENTION_MS.into(), limit);
        }
        if before.local_retention_bytes != after.local_retention_bytes {
            let limit = before.local_retention_bytes.to_string();
            self.configs.insert(LOCAL_RETENTION_BYTES.into(), limit);
        }
    }
}
