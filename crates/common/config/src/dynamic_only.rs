//! Dynamic-only broker configs, which cannot be set in a file: Kafka's replication throttles.

use crate::row::{ConfigDef, ConfigSupport, ConfigType, DynamicUpdateMode};

/// All dynamic-only configs, sorted by name.
#[rustfmt::skip] // one config per line
pub const DYNAMIC_ONLY_CONFIG_DEFS: &[ConfigDef] = &[
    ConfigDef { name: "follower.replication.throttled.rate", config_type: ConfigType::Long, default: None, valid_values_rule: "[0,...]", update: DynamicUpdateMode::ClusterWide, support: ConfigSupport::Implemented },
    ConfigDef { name: "leader.replication.throttled.rate", config_type: ConfigType::Long, default: None, valid_values_rule: "[0,...]", update: DynamicUpdateMode::ClusterWide, support: ConfigSupport::Implemented },
    ConfigDef { name: "replica.alter.log.dirs.io.max.bytes.per.second", config_type: ConfigType::Long, default: None, valid_values_rule: "[0,...]", update: DynamicUpdateMode::ClusterWide, support: ConfigSupport::Implemented },
];
