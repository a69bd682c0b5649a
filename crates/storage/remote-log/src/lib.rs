//! The data model of tiered storage (KIP-405): a partition's remote segments as replayed from `__remote_log_metadata`,
//! the planning of uploads and deletions, and the object layout.
//!
//! Invariants:
//!
//! - A remote segment is deleted only if its records are below the log start offset or other remote segments also hold
//!   them.
//! - A remote segment is used only if its upload has finished and its leader epochs match the log's.
//!
//! This crate does no I/O: the server reads the log, and the `remote-storage` crate accesses the objects.

mod blueprint;
mod census;
mod epochs;
pub mod layout;
mod murmur2;
mod plan;
mod records;
mod remote_log;
mod segment;

pub use blueprint::TopicDefinition;
pub use census::Census;
pub use epochs::LeaderEpochHistory;
pub use plan::{LocalLog, LocalSegment, Plan, TieringPolicy, plan};
pub use records::{DeletionState, Event, Place, RemoteMetadataError, decode, encode, metadata_partition};
pub use remote_log::RemoteLog;
pub use segment::{RemoteSegment, SegmentState};

/// The internal topic that records which segments are in remote storage.
pub const METADATA_TOPIC: &str = "__remote_log_metadata";
