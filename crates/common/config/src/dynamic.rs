//! Configs of brokers that are set while they run and stand in no file: Kafka's throttles of replication.

use crate::row::{Honoured, Kind, Row, Update};

/// Every config of this scope, in order of name.
#[rustfmt::skip] // one line a config
pub const ROWS: &[Row] = &[
    Row { name: "follower.replication.throttled.rate", kind: Kind::Long, default: None, valid: "[0,...]", update: Update::ClusterWide, honoured: Honoured::Yes },
    Row { name: "leader.replication.throttled.rate", kind: Kind::Long, default: None, valid: "[0,...]", update: Update::ClusterWide, honoured: Honoured::Yes },
    Row { name: "replica.alter.log.dirs.io.max.bytes.per.second", kind: Kind::Long, default: None, valid: "[0,...]", update: Update::ClusterWide, honoured: Honoured::Yes },
];
