//! Group configs, one row per config, as defined in Kafka 4.4.

use crate::row::{ConfigSupport, ConfigType, Row, Update};

/// All group configs, sorted by name.
#[rustfmt::skip] // one config per line
pub const ROWS: &[Row] = &[
    Row { name: "consumer.assignment.interval.ms", config_type: ConfigType::Int, default: Some("1000"), valid_values: "[0,...]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "consumer.heartbeat.interval.ms", config_type: ConfigType::Int, default: Some("5000"), valid_values: "[1,...]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "consumer.session.timeout.ms", config_type: ConfigType::Int, default: Some("45000"), valid_values: "[1,...]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "errors.deadletterqueue.copy.record.enable", config_type: ConfigType::Boolean, default: Some("false"), valid_values: "", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "errors.deadletterqueue.topic.name", config_type: ConfigType::String, default: None, valid_values: "", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "share.assignment.interval.ms", config_type: ConfigType::Int, default: Some("1000"), valid_values: "[0,...]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "share.auto.offset.reset", config_type: ConfigType::String, default: Some("latest"), valid_values: "[latest, earliest, by_duration:PnDTnHnMn.nS]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "share.delivery.count.limit", config_type: ConfigType::Int, default: Some("5"), valid_values: "[2,...]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "share.heartbeat.interval.ms", config_type: ConfigType::Int, default: Some("5000"), valid_values: "[1,...]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "share.isolation.level", config_type: ConfigType::String, default: Some("read_uncommitted"), valid_values: "[read_committed, read_uncommitted]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "share.key.order.enable", config_type: ConfigType::Boolean, default: Some("false"), valid_values: "", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "share.partition.max.record.locks", config_type: ConfigType::Int, default: Some("2000"), valid_values: "[100,...]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "share.record.lock.duration.ms", config_type: ConfigType::Int, default: Some("30000"), valid_values: "[1000,...]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "share.renew.acknowledge.enable", config_type: ConfigType::Boolean, default: Some("true"), valid_values: "", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "share.session.timeout.ms", config_type: ConfigType::Int, default: Some("45000"), valid_values: "[1,...]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "streams.assignment.interval.ms", config_type: ConfigType::Int, default: Some("1000"), valid_values: "[0,...]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "streams.assignor.name", config_type: ConfigType::String, default: Some("sticky"), valid_values: "", update: Update::ReadOnly, support: ConfigSupport::Unimplemented },
    Row { name: "streams.heartbeat.interval.ms", config_type: ConfigType::Int, default: Some("5000"), valid_values: "[1,...]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "streams.initial.rebalance.delay.ms", config_type: ConfigType::Int, default: Some("3000"), valid_values: "[0,...]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "streams.num.standby.replicas", config_type: ConfigType::Int, default: Some("0"), valid_values: "[0,...]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "streams.rack.aware.assignment.tags", config_type: ConfigType::List, default: None, valid_values: "", update: Update::ReadOnly, support: ConfigSupport::Implemented },
    Row { name: "streams.session.timeout.ms", config_type: ConfigType::Int, default: Some("45000"), valid_values: "[1,...]", update: Update::ReadOnly, support: ConfigSupport::Implemented },
];
