//! The classic group protocol (JoinGroup, SyncGroup, Heartbeat, LeaveGroup), in which the group leader computes the
//! assignment.
//!
//! State transitions:
//!
//! - `Empty` to `PreparingRebalance`: the first member joins.
//! - `PreparingRebalance` to `CompletingRebalance`: all members have joined, or the rebalance timeout expires. A
//!   previously empty group waits for the initial rebalance delay instead.
//! - `PreparingRebalance` to `Empty`: the join phase ends with no members.
//! - `CompletingRebalance` to `Stable`: the leader sends the assignment in SyncGroup.
//! - `CompletingRebalance` or `Stable` to `PreparingRebalance`: a member joins, leaves, times out or changes its
//!   protocols.
//! - `CompletingRebalance` to `PreparingRebalance`: a static member is replaced, or the assignment is too large to
//!   store.
//! - `Stable` to `PreparingRebalance`: the leader rejoins, a static member returns with another subscription, a
//!   subscribed partition has no owner (`coverage`), or the group is loaded with more members than allowed.
//!
//! Invariants:
//!
//! - A member has at most one pending JoinGroup and one pending SyncGroup.
//! - The generation is incremented each time the join phase completes.
//! - An assignment is in the log before SyncGroup returns it.
//! - A member's assignment changes only when the leader's next one is written.
//! - An instance ID belongs to one member at a time; the previous holder is fenced (KIP-345).
//! - A timer is always set at or before the earliest deadline.

mod convert;
mod coverage;
mod errors;
mod group;
mod join;
mod leave;
mod member;
mod offsets;
mod operation_context;
mod rebalance;
mod stored_generation;
mod sync;
mod timers;

pub(crate) use convert::assignment_bytes;
pub(crate) use coverage::rebalance_if_uncovered;
pub(crate) use errors::{MEMBER_ID_REQUIRED_MIN_VERSION, join_error, sync_error};
pub use group::{CONSUMER_PROTOCOL_TYPE, ClassicGroup, State};
pub(crate) use join::join;
pub(crate) use leave::leave;
pub use member::Member;
pub(crate) use member::copy_protocols;
pub(crate) use operation_context::OperationContext;
pub(crate) use sync::{heartbeat, sync};
pub(crate) use timers::{on_loaded, on_timer};

#[cfg(test)]
mod tests;
