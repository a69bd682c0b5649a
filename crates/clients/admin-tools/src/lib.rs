//! The operator tools that the command line and the console share. Each takes an [`Admin`](client::Admin) client, and
//! combines several of its requests.

mod acl_roles;
mod cleanup;
mod group_lag;
mod health;
mod mirror_json;
pub mod offset_reset;
pub mod plan;
pub mod remote_segments;
mod replicas;
mod replication;
mod topic_limits;

pub use acl_roles::{ACL_ROLES, AclRole};
pub use cleanup::TopicCleanup;
pub use group_lag::{offset_lag, partition_owners};
pub use health::{
    ClusterHealth, HealthFinding, HealthProblem, HealthSeverity, check_health,
    check_health_with_mirrors,
};
pub use mirror_json::mirror_to_json;
pub use replicas::{ReplicaComparison, compare_replicas, oldest_message_format};
pub use replication::replication_factor;
