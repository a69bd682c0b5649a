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

mod epochs;
pub mod layout;
mod murmur2;
mod orphans;
mod plan;
mod records;
mod remote_log;
mod segment;
mod topic_definition;

pub use epochs::LeaderEpochHistory;
pub use orphans::OrphanDetector;
pub use plan::{LocalLog, LocalSegment, TieringPlan, TieringPolicy, plan_tiering};
pub use records::{
    DeletionState, RemoteLogMetadataEvent, RemoteMetadataError, RemoteTopicPartition, decode,
    encode, metadata_partition,
};
pub use remote_log::{RemoteCoverage, RemoteLog, SegmentPrefix};
pub use segment::{RemoteSegment, SegmentState};
pub use topic_definition::{TopicDefinition, TopicDefinitionError};

/// The internal topic that records which segments are in remote storage.
pub const METADATA_TOPIC: &str = "__remote_log_metadata";
