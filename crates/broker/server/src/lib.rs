//! The node: one broker and controller in a process. Dispatch, one file per API, partitions, the quorum's shell,
//! background work.
//!
//! Shells own IO and decide nothing: what may be appended, seen or changed is decided by the pure crates below. A node
//! takes its clock and disk as values and owns its threads: an event loop per core, a committer per log dir, one for
//! housekeeping.

mod node;

pub use apis::api::served_apis;
pub use apis::request::schemas::{Judge, RecordSchemas};
pub use node::{
    Environment, Network, Node, SequentialExecutor, ServiceHost, StartError, SteppedConnection, SteppedNode,
    TiersOutside,
};
pub use node_context::PeerConnections;
pub use partition::{DisabledSafetyChecks, PartitionView, Workers};

/// How often the calling thread has taken the lock of a partition. Counted in debug builds only, for tests.
#[cfg(debug_assertions)]
#[must_use]
pub fn partition_locks() -> u64 {
    partition::partition::LOCKED.get()
}
