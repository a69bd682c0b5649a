//! The consumer group protocol (KIP-848): the coordinator computes the assignment, and members reconcile toward their
//! targets using only heartbeats.
//!
//! There are three epochs. The group epoch is incremented when members, subscriptions or topics change. The target
//! epoch is the group epoch for which the target assignment was computed. A member's epoch is the target epoch that it
//! has reached.
//!
//! The group's state is derived from these epochs. It becomes:
//!
//! - `Assigning` when the group epoch is bumped past the target epoch.
//! - `Reconciling` when the target assignment is computed and some member has not reached it.
//! - `Stable` when all members have reached the target.
//! - `Empty` when the last member is removed.
//!
//! `reconcile` lists the state transitions of a member.
//!
//! Invariants:
//!
//! - The target epoch never exceeds the group epoch.
//! - A partition has one owner at a time, and is reassigned only when its owner stops reporting it or is removed.
//!
//! [`ConsumerGroup`] holds exactly the state in its records. Session timers are kept separately in
//! `ConsumerRuntimeState` and restart when a shard loads.
//!
//! A heartbeat is fully validated before anything changes (`validate`). After that, each record is applied as it is
//! created, so later steps see earlier changes.

pub(crate) mod classic;
mod configs;
mod convert;
mod describe;
mod fence;
mod group;
mod hash;
mod heartbeat;
mod inherited;
mod leave;
mod member;
mod offsets;
mod operation_context;
mod reconcile;
mod records;
pub(crate) mod regex;
mod runtime_state;
mod target;
#[cfg(test)]
pub(crate) mod test_support;
mod validate;

#[cfg(test)]
pub(crate) use configs::ConfigOverrides;
pub(crate) use configs::{ConsumerGroupConfig, GroupConfigOverrides};
pub(crate) use fence::{on_loaded, on_timer};
pub use group::{ConsumerGroup, ResolvedRegex, State};
pub(crate) use group::{LEAVE_EPOCH, STATIC_LEAVE_EPOCH};
pub(crate) use hash::TopicHashCache;
pub(crate) use heartbeat::heartbeat;
pub use member::{Member, MemberState, OwnedPartitions};
pub(crate) use operation_context::OperationContext;
pub(crate) use runtime_state::ConsumerRuntimeState;
pub use runtime_state::TopicAuthorizer;

#[cfg(test)]
mod tests;
