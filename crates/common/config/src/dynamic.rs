//! Dynamic-only broker configs, which cannot be set in a file: Kafka's replication throttles.

use crate::row::{ConfigSupport, Kind, Row, Update};

/// All dynamic-only configs, sorted by name.
#[rustfmt::skip] // one line a config
pub const ROWS: &[Row] = &[
    Row { name: "follower.replication.throttled.rate", kind: Kind::Long, default: None, valid: "[0,...]", update: Update::ClusterWide, honoured: ConfigSupport::Yes },
    Row { name: "leader.replication.throttled.rate", kind: Kind::Long, default: None, valid: "[0,...]", update: Update::ClusterWide, honoured: ConfigSupport::Yes },
    Row { name: "replica.alter.log.dirs.io.max.bytes.per.second", kind: Kind::Long, default: None, valid: "[0,...]", update: Update::ClusterWide, honoured: ConfigSupport::Yes },
];
