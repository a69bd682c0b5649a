//! The node: one broker and controller in a process. Dispatch, one file per API, partitions, the quorum's shell,
//! background work.
//!
//! Shells own IO and decide nothing: what may be appended, seen or changed is decided by the pure crates below. A node
//! takes its clock and disk as values and owns its threads: an event loop per core, a committer per log dir, one for
//! housekeeping.

mod api;
mod authentication;
mod broker;
mod coordinators;
mod halt;
mod lag;
mod node;
mod partitions;
mod replicas;
mod request;
mod shares;
mod tiers;

pub use api::served_apis;
pub use node::{
    DisabledSafetyChecks, Environment, InTurn, Lanes, Network, Node, ServiceHost, StartError, SteppedConnection,
    SteppedNode, TiersOutside, Workers,
};
pub use partitions::PartitionView;
pub use request::schemas::{Judge, RecordSchemas};

/// How often the calling thread has taken the lock of a partition. Counted in debug builds only, for tests.
#[cfg(debug_assertions)]
#[must_use]
pub fn partition_locks() -> u64 {
    partitions::partition::LOCKED.get()
}
