//! The settings of a controller.

use auth::TokenKey;
use std::collections::BTreeMap;
use types::NodeId;

/// The settings of a controller.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The id of this controller's node.
    pub node_id: NodeId,
    /// The cluster's id.
    pub cluster_id: String,
    /// num.partitions.
    pub num_partitions: i32,
    /// default.replication.factor.
    pub default_replication_factor: i16,
    /// delete.topic.enable.
    pub delete_topic_enable: bool,
    /// broker.session.timeout.ms.
    pub session_timeout_ms: i64,
    /// thalweg.unclean.recovery.timeout.ms.
    pub unclean_recovery_timeout_ms: i64,
    /// The maximum number of partition changes that the controller computes at a time for a failover, a registration,
    /// AlterPartition or ElectLeaders. At least 1.
    pub partition_changes_per_batch: usize,
    /// The node's static configs, which topics fall back to.
    pub node_configs: BTreeMap<String, String>,
    /// Delegation token settings, if tokens are enabled.
    pub tokens: Option<DelegationTokenConfig>,
}

/// The configs of delegation tokens.
#[derive(Clone, Debug)]
pub struct DelegationTokenConfig {
    /// delegation.token.secret.key.
    pub key: TokenKey,
    /// delegation.token.max.lifetime.ms.
    pub lifetime_ms_max: i64,
    /// `delegation.token.expiry.time.ms`: how long a token is valid without renewal.
    pub expiry_time_ms: i64,
}
