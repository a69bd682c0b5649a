//! The replication state of a partition, and the fetch sessions of consumers and followers.
//!
//! This crate does no I/O. Log end offsets and epochs go in; the high watermark and errors come out. It deals in
//! offsets, not logs.

mod commit_batching;
mod fetch_sessions;
mod replica;

pub use commit_batching::CommitBatchingPolicy;
pub use fetch_sessions::{
    FetchKind, FetchSessions, Fetched, PartitionKey, PartitionRequest, SessionRequest, SessionTopic,
};
pub use replica::{DisabledSafetyChecks, Follower, Isolation, IsrProposal, LeaderAndIsr, Replica};
