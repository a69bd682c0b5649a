//! A topic's typed effective configuration. Its own overrides take precedence over the node's values, and those over
//! Kafka's defaults.

use crate::list::words;
use crate::synonyms::node_synonyms;
use crate::values::scaled;
use crate::{Origin, topic_row};
use std::collections::BTreeMap;
use types::ConfigError;

/// The durability guarantee of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Acknowledged or visible records are on disk.
    Fsync,
    /// Acknowledged or visible records are in the page cache, as in Kafka.
    PageCache,
}

/// `compression.type` with its level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompressionType {
    /// Batches stay as the producer compressed them.
    Producer,
    /// Batches are stored with this codec and level.
    Codec {
        /// `uncompressed`, `gzip`, `snappy`, `lz4` or `zstd`.
        name: String,
        /// The codec's level, where it has one.
        level: Option<i32>,
    },
}

/// A topic's effective configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicConfig {
    /// cleanup.policy contains compact.
    pub compact: bool,
    /// cleanup.policy contains delete.
    pub delete: bool,
    /// compression.type.
    pub compression: CompressionType,
    /// durability.
    pub durability: Durability,
    /// max.message.bytes.
    pub message_bytes_max: usize,
    /// max.decompressed.message.bytes.
    pub decompressed_bytes_max: usize,
    /// message.timestamp.type is LogAppendTime.
    pub log_append_time: bool,
    /// message.timestamp.before.max.ms.
    pub timestamp_before_ms_max: i64,
    /// message.timestamp.after.max.ms.
    pub timestamp_after_ms_max: i64,
    /// min.insync.replicas.
    pub min_insync_replicas: i32,
    /// `retention.ms`. -1 means unlimited.
    pub retention_ms: i64,
    /// `retention.bytes`. -1 means unlimited.
    pub retention_bytes: i64,
    /// segment.bytes.
    pub segment_bytes: u64,
    /// segment.ms.
    pub segment_ms: i64,
    /// segment.index.bytes.
    pub segment_index_bytes: u64,
    /// index.interval.bytes.
    pub index_interval_bytes: u64,
    /// min.cleanable.dirty.ratio, in millionths.
    pub min_cleanable_millionths: u64,
    /// min.compaction.lag.ms.
    pub min_compaction_lag_ms: i64,
    /// max.compaction.lag.ms.
    pub max_compaction_lag_ms: i64,
    /// delete.retention.ms.
    pub delete_retention_ms: i64,
    /// file.delete.delay.ms.
    pub file_delete_delay_ms: i64,
    /// confluent.key.schema.validation.
    pub keys_have_schemas: bool,
    /// confluent.value.schema.validation.
    pub values_have_schemas: bool,
    /// The settings of tiered storage; `None` when the topic is not tiered.
    pub tiers: Option<RemoteLogConfig>,
    /// `remote.log.delete.on.disable` for a topic that is not tiered: its remaining remote segments are deleted.
    pub deletes_tiers: bool,
}

/// A tiered topic's own settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteLogConfig {
    /// `local.retention.ms`. -1 means unlimited.
    pub local_retention_ms: i64,
    /// `local.retention.bytes`. -1 means unlimited.
    pub local_retention_bytes: i64,
    /// Whether segments are uploaded: the inverse of `remote.log.copy.disable`.
    pub copies: bool,
    /// remote.copy.lag.ms; -1 for never.
    pub copy_lag_ms: i64,
    /// remote.copy.lag.bytes; -1 for never.
    pub copy_lag_bytes: i64,
    /// `thalweg.tiers.origin`: the deleted topic that this one restores.
    pub origin: Option<Origin>,
}

impl TopicConfig {
    /// Computes the effective configuration from a topic's overrides and the node's merged static and dynamic values.
    ///
    /// # Errors
    ///
    /// Fails on the first invalid value. Values that passed validation never cause an error.
    pub fn resolve(
        node: &dyn Fn(&str) -> Option<String>,
        overrides: &BTreeMap<String, String>,
    ) -> Result<TopicConfig, ConfigError> {
        let source = Source { node, overrides };
        let policy = source.text("cleanup.policy");
        let name = source.text("compression.type");
        let level = match name.as_str() {
            "gzip" => Some(source.number("compression.gzip.level")?).filter(|level| *level >= 0),
            "zstd" => Some(source.number("compression.zstd.level")?),
            "lz4" => Some(source.number("compression.lz4.level")?),
            _ => None,
        };
        let size = |name: &str| source.number(name).map(|number| u64::try_from(number).unwrap_or(0));
        Ok(TopicConfig {
            compact: words(&policy).any(|word| word == "compact"),
            delete: words(&policy).any(|word| word == "delete"),
            compression: match name.as_str() {
                "producer" => CompressionType::Producer,
                _ => CompressionType::Codec { name, level: level.map(|level| level as i32) },
            },
            durability: match source.text("durability").as_str() {
                "pagecache" => Durability::PageCache,
                _ => Durability::Fsync,
            },
            message_bytes_max: size("max.message.bytes")? as usize,
            decompressed_bytes_max: size("max.decompressed.message.bytes")? as usize,
            log_append_time: source.text("message.timestamp.type") == "LogAppendTime",
            timestamp_before_ms_max: source.number("message.timestamp.before.max.ms")?,
            timestamp_after_ms_max: source.number("message.timestamp.after.max.ms")?,
            min_insync_replicas: source.number("min.insync.replicas")? as i32,
            retention_ms: source.number("retention.ms")?,
            retention_bytes: source.number("retention.bytes")?,
            segment_bytes: size("segment.bytes")?,
            segment_ms: source.number("segment.ms")?,
            segment_index_bytes: size("segment.index.bytes")?,
            index_interval_bytes: size("index.interval.bytes")?,
            min_cleanable_millionths: (source.ratio("min.cleanable.dirty.ratio")? * 1e6) as u64,
            min_compaction_lag_ms: source.number("min.compaction.lag.ms")?,
            max_compaction_lag_ms: source.number("max.compaction.lag.ms")?,
            delete_retention_ms: source.number("delete.retention.ms")?,
            file_delete_delay_ms: source.number("file.delete.delay.ms")?,
            keys_have_schemas: source.text("confluent.key.schema.validation").eq_ignore_ascii_case("true"),
            values_have_schemas: source.text("confluent.value.schema.validation").eq_ignore_ascii_case("true"),
            tiers: if source.is_true("remote.storage.enable") { Some(source.tiers()?) } else { None },
            deletes_tiers: source.is_true("remote.log.delete.on.disable") && !source.is_true("remote.storage.enable"),
        })
    }
}

struct Source<'a> {
    node: &'a dyn Fn(&str) -> Option<String>,
    overrides: &'a BTreeMap<String, String>,
}

impl Source<'_> {
    fn text(&self, name: &str) -> String {
        if let Some(value) = self.overrides.get(name) {
            return value.trim().to_owned();
        }
        for synonym in node_synonyms(name) {
            if let Some(value) = (self.node)(synonym) {
                return scaled(synonym, &value);
            }
        }
        topic_row(name).and_then(|row| row.default).unwrap_or_default().to_owned()
    }

    fn is_true(&self, name: &str) -> bool {
        self.text(name).eq_ignore_ascii_case("true")
    }

    /// Returns a tiered topic's settings, replacing sentinel values with the configs they refer to.
    fn tiers(&self) -> Result<RemoteLogConfig, ConfigError> {
        let or = |name: &str, stands: i64, other: i64| {
            self.number(name).map(|number| if number == stands { other } else { number })
        };
        let local_retention_ms = or("local.retention.ms", -2, self.number("retention.ms")?)?;
        let local_retention_bytes = or("local.retention.bytes", -2, self.number("retention.bytes")?)?;
        let origin = self.text(Origin::CONFIG);
        Ok(RemoteLogConfig {
            local_retention_ms,
            local_retention_bytes,
            copies: !self.is_true("remote.log.copy.disable"),
            copy_lag_ms: or("remote.copy.lag.ms", -1, local_retention_ms)?,
            copy_lag_bytes: or("remote.copy.lag.bytes", -1, local_retention_bytes)?,
            origin: (!origin.is_empty()).then(|| origin.parse()).transpose()?,
        })
    }

    fn ratio(&self, name: &str) -> Result<f64, ConfigError> {
        let text = self.text(name);
        text.parse().map_err(|_| format!("Invalid value {text} for configuration {name}: Not a number").into())
    }

    fn number(&self, name: &str) -> Result<i64, ConfigError> {
        let text = self.text(name);
        text.parse().map_err(|_| format!("Invalid value {text} for configuration {name}: Not a whole number").into())
    }
}

/// Validates a topic's overrides, individually and in combination.
///
/// # Errors
///
/// Returns a message in Kafka's wording.
pub fn validate_topic(overrides: &BTreeMap<String, String>) -> Result<(), ConfigError> {
    for (name, value) in overrides {
        let row = topic_row(name).ok_or_else(|| format!("Unknown topic config name: {name}"))?;
        row.check(value)?;
    }
    let number = |name: &str| overrides.get(name).and_then(|value| value.trim().parse::<i64>().ok());
    if let (Some(min), Some(max)) = (number("min.compaction.lag.ms"), number("max.compaction.lag.ms"))
        && min > max
    {
        return Err(format!(
            "conflict topic config setting min.compaction.lag.ms ({min}) > max.compaction.lag.ms ({max})"
        )
        .into());
    }
    Ok(())
}
