//! Streams groups (KIP-1071). The members are threads of a Kafka Streams application, and the coordinator knows the
//! application's topology. It derives the internal topics and assigns tasks instead of partitions.
//!
//! As in a consumer group, there are three epochs. The group epoch is incremented when members, topics or settings
//! change. The target epoch is the group epoch for which the target assignment was computed. A member's epoch is the
//! target epoch that it has reached.
//!
//! The group's state is derived from its records. It becomes:
//!
//! - `NotReady` when required topics are missing or have the wrong partition count.
//! - `Assigning` when the topology is valid and the group epoch is ahead of the target epoch.
//! - `Reconciling` when the target assignment is computed and some member has not reached it.
//! - `Stable` when all members have reached the target.
//! - `Empty` when the last member is removed.
//!
//! [`StreamsGroup`] holds exactly the state in its records. Session timers, the topology's topic requirements and
//! members' reported task offsets are kept separately in [`StreamsRuntimeState`] and are rebuilt when a shard loads.
//!
//! A heartbeat is fully validated before anything changes (`validate`). After that, each record is applied as it is
//! created, so later steps see earlier changes.

mod assignor;
mod configs;
mod describe;
mod group;
mod heartbeat;
mod heartbeat_result;
mod leave;
mod member;
mod offsets;
mod operation_context;
mod reconcile;
mod records;
mod response;
mod runtime_state;
mod target;
mod tasks;
#[cfg(test)]
pub(crate) mod test_support;
mod timers;
mod topology;
mod validate;

pub(crate) use configs::StreamsGroupConfigs;
pub use describe::DescribeOptions;
pub(crate) use group::GROUP_TYPE;
pub use group::{State, StreamsGroup};
pub(crate) use heartbeat::heartbeat;
pub use heartbeat_result::StreamsHeartbeatResult;
pub use member::{Member, MemberState};
pub(crate) use operation_context::OperationContext;
pub use runtime_state::StreamsRuntimeState;
pub use tasks::{Task, TaskRole, Tasks};
pub(crate) use timers::{on_loaded, on_timer};

#[cfg(test)]
mod tests;
