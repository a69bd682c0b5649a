//! The operator tools that the command line and the console share. Each takes an [`Admin`](client::Admin) client, and
//! combines several of its requests.

mod acl_roles;
mod brokers;
mod cleanup;
mod count;
mod health;
pub mod lag;
mod mirror_report;
pub mod offset_reset;
pub mod plan;
pub mod remote_segments;
mod replicas;
mod replication;
mod topic_limits;

pub use acl_roles::{ACL_ROLES, AclRole};
pub use brokers::{BROKER_TIMEOUT, BrokerReport, NoResponse, query_brokers};
pub use cleanup::TopicCleanup;
pub use count::Count;
pub use health::{
    ClusterHealth, HealthFinding, HealthProblem, HealthSeverity, check_health,
    check_health_with_mirrors,
};
pub use lag::partition_owners;
pub use mirror_report::{MirrorReport, MirrorTotals};
pub use replicas::{ReplicaComparison, compare_replicas, oldest_message_format};
pub use replication::replication_factor;

/// Special ListOffsets timestamps.
const EARLIEST_TIMESTAMP: i64 = -2;
const LATEST_TIMESTAMP: i64 = -1;
