//! Definitions of the topic configs, as in Kafka 4.4.

use crate::row::{ConfigDef, ConfigSupport, ConfigType, DynamicUpdateMode};

/// All topic configs, sorted by name.
#[rustfmt::skip] // one config per line
pub const TOPIC_CONFIG_DEFS: &[ConfigDef] = &[
    ConfigDef { name: "cleanup.policy", config_type: ConfigType::List, default: Some("delete"), valid_values_rule: "[compact, delete]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "compression.gzip.level", config_type: ConfigType::Int, default: Some("-1"), valid_values_rule: "[1,...,9] or -1", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "compression.lz4.level", config_type: ConfigType::Int, default: Some("9"), valid_values_rule: "[1,...,17]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "compression.type", config_type: ConfigType::String, default: Some("producer"), valid_values_rule: "[uncompressed, zstd, lz4, snappy, gzip, producer]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "compression.zstd.level", config_type: ConfigType::Int, default: Some("3"), valid_values_rule: "[-131072,...,22]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "confluent.key.schema.validation", config_type: ConfigType::Boolean, default: Some("false"), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "confluent.value.schema.validation", config_type: ConfigType::Boolean, default: Some("false"), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "delete.retention.ms", config_type: ConfigType::Long, default: Some("86400000"), valid_values_rule: "[0,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "durability", config_type: ConfigType::String, default: Some("fsync"), valid_values_rule: "[fsync, pagecache]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "errors.deadletterqueue.group.enable", config_type: ConfigType::Boolean, default: Some("false"), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "file.delete.delay.ms", config_type: ConfigType::Long, default: Some("60000"), valid_values_rule: "[0,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "flush.messages", config_type: ConfigType::Long, default: Some("9223372036854775807"), valid_values_rule: "[1,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "flush.ms", config_type: ConfigType::Long, default: Some("9223372036854775807"), valid_values_rule: "[0,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "follower.replication.throttled.replicas", config_type: ConfigType::List, default: None, valid_values_rule: "[partitionId]:[brokerId],[partitionId]:[brokerId],...", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "index.interval.bytes", config_type: ConfigType::Int, default: Some("4096"), valid_values_rule: "[0,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "leader.replication.throttled.replicas", config_type: ConfigType::List, default: None, valid_values_rule: "[partitionId]:[brokerId],[partitionId]:[brokerId],...", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "local.retention.bytes", config_type: ConfigType::Long, default: Some("-2"), valid_values_rule: "[-2,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "local.retention.ms", config_type: ConfigType::Long, default: Some("-2"), valid_values_rule: "[-2,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "max.compaction.lag.ms", config_type: ConfigType::Long, default: Some("9223372036854775807"), valid_values_rule: "[1,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "max.decompressed.message.bytes", config_type: ConfigType::Int, default: Some("2147483639"), valid_values_rule: "[1,...,2147483639]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "max.message.bytes", config_type: ConfigType::Int, default: Some("1048588"), valid_values_rule: "[0,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "message.timestamp.after.max.ms", config_type: ConfigType::Long, default: Some("3600000"), valid_values_rule: "[0,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "message.timestamp.before.max.ms", config_type: ConfigType::Long, default: Some("9223372036854775807"), valid_values_rule: "[0,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "message.timestamp.type", config_type: ConfigType::String, default: Some("CreateTime"), valid_values_rule: "[CreateTime, LogAppendTime]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "min.cleanable.dirty.ratio", config_type: ConfigType::Double, default: Some("0.5"), valid_values_rule: "[0,...,1]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "min.compaction.lag.ms", config_type: ConfigType::Long, default: Some("0"), valid_values_rule: "[0,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "min.insync.replicas", config_type: ConfigType::Int, default: Some("1"), valid_values_rule: "[1,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "preallocate", config_type: ConfigType::Boolean, default: Some("false"), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Unimplemented },
    ConfigDef { name: "remote.copy.lag.bytes", config_type: ConfigType::Long, default: Some("-1"), valid_values_rule: "[-1,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "remote.copy.lag.ms", config_type: ConfigType::Long, default: Some("0"), valid_values_rule: "[-1,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "remote.log.copy.disable", config_type: ConfigType::Boolean, default: Some("false"), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "remote.log.delete.on.disable", config_type: ConfigType::Boolean, default: Some("false"), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "remote.storage.enable", config_type: ConfigType::Boolean, default: Some("false"), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "retention.bytes", config_type: ConfigType::Long, default: Some("-1"), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "retention.ms", config_type: ConfigType::Long, default: Some("604800000"), valid_values_rule: "[-1,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "segment.bytes", config_type: ConfigType::Int, default: Some("1073741824"), valid_values_rule: "[1048576,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "segment.index.bytes", config_type: ConfigType::Int, default: Some("10485760"), valid_values_rule: "[4,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "segment.jitter.ms", config_type: ConfigType::Long, default: Some("0"), valid_values_rule: "[0,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "segment.ms", config_type: ConfigType::Long, default: Some("604800000"), valid_values_rule: "[1,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    // Thalweg-specific: the topics whose ACLs also protect the records of this topic.
    ConfigDef { name: "thalweg.acl.derived.from", config_type: ConfigType::String, default: Some(""), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    // Thalweg-specific: the deleted topic or cluster backup that is being restored into this topic.
    ConfigDef { name: "thalweg.remote.log.restore.source", config_type: ConfigType::String, default: Some(""), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "unclean.leader.election.enable", config_type: ConfigType::Boolean, default: Some("false"), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
];
