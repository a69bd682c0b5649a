//! Share groups (KIP-932). Members consume the same partitions cooperatively. The coordinator assigns the partitions
//! that each member fetches from, and the partition leaders hand out the records.
//!
//! A partition does not need to be revoked before another member gets it, so a member reaches its target in one
//! heartbeat. A partition is not assigned until the share coordinator has initialized its state, so a new group
//! initially consumes nothing.
//!
//! The group moves from `Empty` to `Stable` when the first member joins, and back when the last member leaves or times
//! out.
//!
//! [`ShareGroup`] holds exactly the state in its records. Session timers are kept separately in [`ShareRuntimeState`]
//! and restart when a shard loads.

mod assignor;
mod configs;
mod describe;
mod errors;
mod group;
mod heartbeat;
mod initialization;
mod leave;
mod member;
mod offsets;
mod operation_context;
mod records;
mod results;
mod runtime_state;
mod states;
mod target;
mod timers;

pub(crate) use configs::ShareGroupConfigs;
pub(crate) use errors::not_consumer_group_error;
pub(crate) use group::GROUP_TYPE;
pub use group::{ShareGroup, State};
pub(crate) use heartbeat::heartbeat;
pub use member::Member;
pub(crate) use operation_context::OperationContext;
pub use results::{AlterOffsetsResult, HeartbeatOutcome, ShareStateDeletion};
pub use runtime_state::ShareRuntimeState;
pub use states::{InitializeStateRequest, PartitionsByTopicId, StatePartitionMetadata};
pub(crate) use timers::{on_loaded, on_timer};

#[cfg(test)]
mod tests;
