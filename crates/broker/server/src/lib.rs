//! The node: a broker and controller in one process. This crate assembles the subsystems, starts and stops them, and
//! runs the background work.
//!
//! The I/O layers make no decisions: the pure crates below decide what may be appended, read or changed. A node
//! receives its clock and disk as values and owns its threads: one event loop per core, one committer per log
//! directory, and one for housekeeping.

mod node;

pub use apis::api::supported_apis;
pub use apis::request::schemas::{RecordSchemas, RecordValidator};
pub use node::{
    Environment, Network, Node, SequentialExecutor, ServiceHost, StartError, SteppedConnection, SteppedNode,
    TieredStorageDeps,
};
pub use node_context::PeerConnections;
pub use partition::{DisabledSafetyChecks, ParallelRunner, PartitionView};

/// Returns the number of partition locks the calling thread has taken. Counted only in debug builds, for tests.
#[cfg(debug_assertions)]
#[must_use]
pub fn partition_lock_count() -> u64 {
    partition::partition::LOCK_COUNT.get()
}
