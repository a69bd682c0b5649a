//! The node: a broker and controller in one process. This crate assembles the subsystems, starts and stops them, and
//! runs the background work.
//!
//! The I/O layers make no decisions: the pure crates below decide what may be appended, read or changed. A node
//! receives its clock and disk as values and owns its threads: one event loop per core, one committer per log
//! directory, and one for housekeeping.

mod node;

pub use apis::api::served_apis;
pub use apis::request::schemas::{Judge, RecordSchemas};
pub use node::{
    Environment, Network, Node, SequentialExecutor, ServiceHost, StartError, SteppedConnection, SteppedNode,
    TieredStorageDeps,
};
pub use node_context::PeerConnections;
pub use partition::{DisabledSafetyChecks, PartitionView, Workers};

/// Returns the number of partition locks the calling thread has taken. Counted only in debug builds, for tests.
#[cfg(debug_assertions)]
#[must_use]
pub fn partition_locks() -> u64 {
    partition::partition::LOCKED.get()
}
