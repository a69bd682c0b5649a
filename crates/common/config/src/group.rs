//! Definitions of the group configs, as in Kafka 4.4.

use crate::row::{ConfigDef, ConfigSupport, ConfigType, DynamicUpdateMode};

/// The group config that stores, as `principal@host`, the user who last changed the group's dead-letter configs.
/// Clients can neither set nor describe this config.
pub const DLQ_AUTHOR_CONFIG: &str = "thalweg.deadletterqueue.author";

/// All group configs, sorted by name.
#[rustfmt::skip] // one config per line
pub const GROUP_CONFIG_DEFS: &[ConfigDef] = &[
    ConfigDef { name: "consumer.assignment.interval.ms", config_type: ConfigType::Int, default: Some("1000"), valid_values_rule: "[0,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "consumer.heartbeat.interval.ms", config_type: ConfigType::Int, default: Some("5000"), valid_values_rule: "[1,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "consumer.session.timeout.ms", config_type: ConfigType::Int, default: Some("45000"), valid_values_rule: "[1,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "errors.deadletterqueue.copy.record.enable", config_type: ConfigType::Boolean, default: Some("false"), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "errors.deadletterqueue.topic.name", config_type: ConfigType::String, default: None, valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "share.assignment.interval.ms", config_type: ConfigType::Int, default: Some("1000"), valid_values_rule: "[0,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "share.auto.offset.reset", config_type: ConfigType::String, default: Some("latest"), valid_values_rule: "[latest, earliest, by_duration:PnDTnHnMn.nS]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "share.delivery.count.limit", config_type: ConfigType::Int, default: Some("5"), valid_values_rule: "[2,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "share.heartbeat.interval.ms", config_type: ConfigType::Int, default: Some("5000"), valid_values_rule: "[1,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "share.isolation.level", config_type: ConfigType::String, default: Some("read_uncommitted"), valid_values_rule: "[read_committed, read_uncommitted]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "share.key.order.enable", config_type: ConfigType::Boolean, default: Some("false"), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "share.partition.max.record.locks", config_type: ConfigType::Int, default: Some("2000"), valid_values_rule: "[100,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "share.record.lock.duration.ms", config_type: ConfigType::Int, default: Some("30000"), valid_values_rule: "[1000,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "share.renew.acknowledge.enable", config_type: ConfigType::Boolean, default: Some("true"), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "share.session.timeout.ms", config_type: ConfigType::Int, default: Some("45000"), valid_values_rule: "[1,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "streams.assignment.interval.ms", config_type: ConfigType::Int, default: Some("1000"), valid_values_rule: "[0,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "streams.assignor.name", config_type: ConfigType::String, default: Some("sticky"), valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Unimplemented },
    ConfigDef { name: "streams.heartbeat.interval.ms", config_type: ConfigType::Int, default: Some("5000"), valid_values_rule: "[1,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "streams.initial.rebalance.delay.ms", config_type: ConfigType::Int, default: Some("3000"), valid_values_rule: "[0,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "streams.num.standby.replicas", config_type: ConfigType::Int, default: Some("0"), valid_values_rule: "[0,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "streams.rack.aware.assignment.tags", config_type: ConfigType::List, default: None, valid_values_rule: "", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
    ConfigDef { name: "streams.session.timeout.ms", config_type: ConfigType::Int, default: Some("45000"), valid_values_rule: "[1,...]", update: DynamicUpdateMode::ReadOnly, support: ConfigSupport::Implemented },
];
