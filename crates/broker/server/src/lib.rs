//! The node: a broker and controller in one process. This crate assembles the subsystems, starts and stops them, and
//! runs the background work.
//!
//! This crate performs I/O, but the decisions about what may be appended, read or changed are made by lower-level
//! crates that do no I/O. The clock and disk are injected into a node. The node owns its threads: one event loop per
//! core, at least one disk sync thread per log directory, and one thread for housekeeping.

mod node;

pub use apis::api::supported_apis;
pub use apis::request::schemas::{RecordSchemas, RecordValidator};
pub use controller::PARTITION_CHANGES_PER_BATCH;
pub use node::{
    NetworkMode, Node, NodeEnvironment, SequentialExecutor, ServiceHost, StartError,
    SteppedConnection, SteppedNode, TieredStorageDeps, check_settings, check_storage,
};
pub use node_context::PeerConnections;
pub use partition::partition::ReplicaDamage;
pub use partition::{DisabledSafetyChecks, ParallelRunner, PartitionView};
