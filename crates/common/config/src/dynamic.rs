//! Dynamic-only broker configs, which cannot be set in a file: Kafka's replication throttles.

use crate::row::{ConfigSupport, ConfigType, Row, Update};

/// All dynamic-only configs, sorted by name.
#[rustfmt::skip] // one config per line
pub const ROWS: &[Row] = &[
    Row { name: "follower.replication.throttled.rate", config_type: ConfigType::Long, default: None, valid_values: "[0,...]", update: Update::ClusterWide, support: ConfigSupport::Implemented },
    Row { name: "leader.replication.throttled.rate", config_type: ConfigType::Long, default: None, valid_values: "[0,...]", update: Update::ClusterWide, support: ConfigSupport::Implemented },
    Row { name: "replica.alter.log.dirs.io.max.bytes.per.second", config_type: ConfigType::Long, default: None, valid_values: "[0,...]", update: Update::ClusterWide, support: ConfigSupport::Implemented },
];
