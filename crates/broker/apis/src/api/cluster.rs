//! Node and cluster APIs.

pub(crate) mod acls;
pub(crate) mod alter_log_dirs;
pub(crate) mod api_versions;
pub(crate) mod backup;
pub(crate) mod client_metrics;
pub(crate) mod client_quotas;
pub(crate) mod describe_cluster;
pub(crate) mod describe_log_dirs;
pub(crate) mod describe_quorum;
pub(crate) mod mirrors;
pub(crate) mod raft_voters;
pub(crate) mod scram;
pub(crate) mod tokens;
pub(crate) mod unregister;
pub(crate) mod update_features;
