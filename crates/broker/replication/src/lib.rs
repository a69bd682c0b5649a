//! The replication state of a partition, and the fetch sessions of consumers and followers.
//!
//! This crate does no I/O. Log end offsets and epochs go in; the high watermark and errors come out. It deals in
//! offsets, not logs.

mod fetch_sessions;
mod gathering;
mod replica;

pub use fetch_sessions::{
    FetchKind, FetchSessions, Fetched, PartitionKey, PartitionRequest, SessionRequest, SessionTopic,
};
pub use gathering::CommitBatchingPolicy;
pub use replica::{Decision, DisabledSafetyChecks, Follower, Isolation, IsrProposal, Replica};
