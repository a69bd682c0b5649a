//! A topic's effective configuration, parsed into typed values. Topic overrides take precedence over node configs,
//! which take precedence over Kafka's defaults.

use crate::list::list_items;
use crate::restore_source::RestoreSource;
use crate::synonyms::node_synonyms;
use crate::topic_row;
use crate::values::to_topic_config_unit;
use std::collections::BTreeMap;
use types::{ConfigError, Uuid};

/// The value of a retention config that means no limit.
pub(crate) const UNLIMITED_RETENTION: i64 = -1;
/// The value of `local.retention.*` that stands for the value of `retention.*`.
pub(crate) const SAME_AS_RETENTION: i64 = -2;
/// The value of `remote.copy.lag.*` that stands for the local retention.
const SAME_AS_LOCAL_RETENTION: i64 = -1;

/// Whether a topic's records are synced to disk before they are acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Records are synced to disk before they are acknowledged or become visible to consumers.
    Fsync,
    /// Records may be only in the page cache when they are acknowledged or become visible to consumers, as in Kafka.
    PageCache,
}

/// The limits on unsynced data of a topic with [`Durability::PageCache`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlushPolicy {
    /// `flush.messages`: the number of appended records that starts a sync.
    pub messages: i64,
    /// `flush.ms`: the time after an append by which a sync starts.
    pub interval_ms: i64,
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
    /// The mirror that keeps the topic read-only. It is not a config, so [`TopicConfig::resolve`] leaves it unset.
    pub mirror: Option<String>,
    /// Whether consumers are refused, because this broker cannot enforce the ACLs of the mirror's source. Like `mirror`,
    /// it is not a config.
    pub is_closed: bool,
    /// cleanup.policy contains compact.
    pub is_compacted: bool,
    /// cleanup.policy contains delete.
    pub delete: bool,
    /// compression.type.
    pub compression: CompressionType,
    /// The topic's `durability` config, which determines whether records are synced to disk before they are
    /// acknowledged. `flush.messages=1` and `flush.ms=0` also select [`Durability::Fsync`], as they do in Kafka.
    pub durability: Durability,
    /// When to sync in the background. `None` if every record is synced, or if neither limit is set.
    pub flush: Option<FlushPolicy>,
    /// max.message.bytes.
    pub message_bytes_max: usize,
    /// max.decompressed.message.bytes.
    pub max_decompressed_bytes: usize,
    /// message.timestamp.type is LogAppendTime.
    pub log_append_time: bool,
    /// message.timestamp.before.max.ms.
    pub timestamp_before_max_ms: i64,
    /// message.timestamp.after.max.ms.
    pub timestamp_after_max_ms: i64,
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
    /// segment.jitter.ms.
    pub segment_jitter_ms: i64,
    /// segment.index.bytes.
    pub segment_index_bytes: u64,
    /// index.interval.bytes.
    pub index_interval_bytes: u64,
    /// min.cleanable.dirty.ratio, in millionths.
    pub min_cleanable_ratio_ppm: u64,
    /// min.compaction.lag.ms.
    pub min_compaction_lag_ms: i64,
    /// max.compaction.lag.ms.
    pub max_compaction_lag_ms: i64,
    /// delete.retention.ms.
    pub delete_retention_ms: i64,
    /// file.delete.delay.ms.
    pub file_delete_delay_ms: i64,
    /// confluent.key.schema.validation.
    pub key_schema_validation: bool,
    /// confluent.value.schema.validation.
    pub value_schema_validation: bool,
    /// The settings of tiered storage; `None` when the topic is not tiered.
    pub remote_log: Option<RemoteLogConfig>,
    /// Whether to delete the topic's remaining remote segments. True if tiered storage is disabled for the topic and
    /// `remote.log.delete.on.disable` is set.
    pub remote_delete_on_disable: bool,
    /// Whether `thalweg.remote.log.restore.source` names a cluster backup, which closes the topic to clients.
    pub is_restoring: bool,
}

/// The settings of a topic that has tiered storage enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteLogConfig {
    /// `local.retention.ms`. -1 means unlimited.
    pub local_retention_ms: i64,
    /// `local.retention.bytes`. -1 means unlimited.
    pub local_retention_bytes: i64,
    /// Whether segments are uploaded: the inverse of `remote.log.copy.disable`.
    pub copy_enabled: bool,
    /// `remote.copy.lag.ms`: how old a segment must be before it is uploaded. If that config is -1, this is the local
    /// retention time instead. A value of -1 here means that age never triggers an upload.
    pub copy_lag_ms: i64,
    /// `remote.copy.lag.bytes`: the size threshold that triggers the upload of a segment. If that config is -1, this is
    /// the local retention size instead. A value of -1 here means that size never triggers an upload.
    pub copy_lag_bytes: i64,
    /// `thalweg.remote.log.restore.source`: the deleted topic whose data in tiered storage is restored into this topic.
    pub restore_source: Option<Uuid>,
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
        let source = TopicConfigLookup { node, overrides };
        let policy = source.get_string("cleanup.policy");
        let compression = source.compression()?;
        let (durability, flush) = source.durability_and_flush_policy()?;
        let is_tiered = source.get_bool("remote.storage.enable");
        let restore_source = source.get_string(RestoreSource::CONFIG_NAME);

        Ok(TopicConfig {
            mirror: None,
            is_closed: false,
            is_compacted: list_items(&policy).any(|word| word == "compact"),
            delete: list_items(&policy).any(|word| word == "delete"),
            compression,
            durability,
            flush,
            message_bytes_max: source.get_size("max.message.bytes")? as usize,
            max_decompressed_bytes: source.get_size("max.decompressed.message.bytes")? as usize,
            log_append_time: source.get_string("message.timestamp.type") == "LogAppendTime",
            timestamp_before_max_ms: source.get_i64("message.timestamp.before.max.ms")?,
            timestamp_after_max_ms: source.get_i64("message.timestamp.after.max.ms")?,
            min_insync_replicas: source.get_i64("min.insync.replicas")? as i32,
            retention_ms: source.get_i64("retention.ms")?,
            retention_bytes: source.get_i64("retention.bytes")?,
            segment_bytes: source.get_size("segment.bytes")?,
            segment_ms: source.get_i64("segment.ms")?,
            segment_jitter_ms: source.get_i64("segment.jitter.ms")?,
            segment_index_bytes: source.get_size("segment.index.bytes")?,
            index_interval_bytes: source.get_size("index.interval.bytes")?,
            min_cleanable_ratio_ppm: (source.get_f64("min.cleanable.dirty.ratio")? * 1e6) as u64,
            min_compaction_lag_ms: source.get_i64("min.compaction.lag.ms")?,
            max_compaction_lag_ms: source.get_i64("max.compaction.lag.ms")?,
            delete_retention_ms: source.get_i64("delete.retention.ms")?,
            file_delete_delay_ms: source.get_i64("file.delete.delay.ms")?,
            key_schema_validation: source.get_bool("confluent.key.schema.validation"),
            value_schema_validation: source.get_bool("confluent.value.schema.validation"),
            remote_log: if is_tiered {
                Some(source.remote_log()?)
            } else {
                None
            },
            remote_delete_on_disable: !is_tiered && source.get_bool("remote.log.delete.on.disable"),
            is_restoring: RestoreSource::backup_id(&restore_source).is_some(),
        })
    }
}

/// Looks up a topic config in the topic's overrides, then in the node's configs, and then in the defaults.
pub(crate) struct TopicConfigLookup<'a> {
    pub(crate) node: &'a dyn Fn(&str) -> Option<String>,
    pub(crate) overrides: &'a BTreeMap<String, String>,
}

impl TopicConfigLookup<'_> {
    pub(crate) fn get_string(&self, name: &str) -> String {
        if let Some(value) = self.overrides.get(name) {
            return value.trim().to_owned();
        }

        for synonym in node_synonyms(name) {
            if let Some(value) = (self.node)(synonym) {
                return to_topic_config_unit(synonym, &value);
            }
        }

        topic_row(name)
            .and_then(|row| row.default)
            .unwrap_or_default()
            .to_owned()
    }

    pub(crate) fn get_bool(&self, name: &str) -> bool {
        self.get_string(name).eq_ignore_ascii_case("true")
    }

    fn compression(&self) -> Result<CompressionType, ConfigError> {
        let name = self.get_string("compression.type");

        let level = match name.as_str() {
            "producer" => return Ok(CompressionType::Producer),
            // A negative level selects gzip's default.
            "gzip" => Some(self.get_i64("compression.gzip.level")?).filter(|level| *level >= 0),
            "zstd" => Some(self.get_i64("compression.zstd.level")?),
            "lz4" => Some(self.get_i64("compression.lz4.level")?),
            _ => None,
        };

        Ok(CompressionType::Codec {
            name,
            level: level.map(|level| level as i32),
        })
    }

    fn durability_and_flush_policy(
        &self,
    ) -> Result<(Durability, Option<FlushPolicy>), ConfigError> {
        let flush = FlushPolicy {
            messages: self.get_i64("flush.messages")?,
            interval_ms: self.get_i64("flush.ms")?,
        };

        let flushes_every_record = flush.messages <= 1 || flush.interval_ms <= 0;
        if self.get_string("durability") != "pagecache" || flushes_every_record {
            return Ok((Durability::Fsync, None));
        }

        let has_limit = flush.messages < i64::MAX || flush.interval_ms < i64::MAX;
        Ok((Durability::PageCache, has_limit.then_some(flush)))
    }

    /// Returns a tiered topic's settings with special values resolved. For example, a `local.retention.ms` of -2 is
    /// replaced by the value of `retention.ms`.
    fn remote_log(&self) -> Result<RemoteLogConfig, ConfigError> {
        let retention_ms = self.get_i64("retention.ms")?;
        let local_retention_ms = match self.get_i64("local.retention.ms")? {
            SAME_AS_RETENTION => retention_ms,
            ms => ms,
        };

        let retention_bytes = self.get_i64("retention.bytes")?;
        let local_retention_bytes = match self.get_i64("local.retention.bytes")? {
            SAME_AS_RETENTION => retention_bytes,
            bytes => bytes,
        };

        let copy_lag_ms = match self.get_i64("remote.copy.lag.ms")? {
            SAME_AS_LOCAL_RETENTION => local_retention_ms,
            ms => ms,
        };
        let copy_lag_bytes = match self.get_i64("remote.copy.lag.bytes")? {
            SAME_AS_LOCAL_RETENTION => local_retention_bytes,
            bytes => bytes,
        };

        let origin = self.get_string(RestoreSource::CONFIG_NAME);
        Ok(RemoteLogConfig {
            local_retention_ms,
            local_retention_bytes,
            copy_enabled: !self.get_bool("remote.log.copy.disable"),
            copy_lag_ms,
            copy_lag_bytes,
            restore_source: RestoreSource::deleted_topic_id(&origin),
        })
    }

    /// Returns a size in bytes, or 0 if it is negative.
    fn get_size(&self, name: &str) -> Result<u64, ConfigError> {
        Ok(u64::try_from(self.get_i64(name)?).unwrap_or(0))
    }

    fn get_f64(&self, name: &str) -> Result<f64, ConfigError> {
        let text = self.get_string(name);
        text.parse().map_err(|_| {
            format!("Invalid value {text} for configuration {name}: Not a number").into()
        })
    }

    pub(crate) fn get_i64(&self, name: &str) -> Result<i64, ConfigError> {
        let text = self.get_string(name);
        text.parse().map_err(|_| {
            format!("Invalid value {text} for configuration {name}: Not a whole number").into()
        })
    }
}

/// The topic config that lists the topics whose READ permission a user of the topic also needs.
pub const DERIVED_FROM_CONFIG: &str = "thalweg.acl.derived.from";
/// The maximum number of topics in [`DERIVED_FROM_CONFIG`]. Each one adds an ACL lookup to a request.
pub const MAX_DERIVED_FROM_TOPICS: usize = 100;

/// Validates a topic's overrides, individually and in combination.
///
/// # Errors
///
/// Returns a message in Kafka's wording.
pub fn validate_topic(overrides: &BTreeMap<String, String>) -> Result<(), ConfigError> {
    for (name, value) in overrides {
        let row = topic_row(name).ok_or_else(|| format!("Unknown topic config name: {name}"))?;
        row.validate_value(value)?;
    }

    if let Some(origins) = overrides.get(DERIVED_FROM_CONFIG)
        && crate::list_items(origins).count() > MAX_DERIVED_FROM_TOPICS
    {
        let reason =
            format!("{DERIVED_FROM_CONFIG} can list at most {MAX_DERIVED_FROM_TOPICS} topics");
        return Err(reason.into());
    }

    let number = |name: &str| {
        overrides
            .get(name)
            .and_then(|value| value.trim().parse::<i64>().ok())
    };
    if let Some(min) = number("min.compaction.lag.ms")
        && let Some(max) = number("max.compaction.lag.ms")
        && min > max
    {
        return Err(format!(
            "conflict topic config setting min.compaction.lag.ms ({min}) > max.compaction.lag.ms ({max})"
        )
        .into());
    }

    Ok(())
}
