//! The replication state of a partition, and the fetch sessions of consumers and followers.
//! This crate does no I/O and never reads a log. It takes log end offsets and leader epochs as input, and computes the
//! high watermark and the errors to return.

mod commit_batching;
mod fetch_mode;
mod fetch_rotation;
mod fetch_sessions;
mod read_ahead;
mod replica;
mod response_limit;
mod sessionless_fetch;

pub use commit_batching::CommitBatchingPolicy;
pub use fetch_mode::{FetchMode, FetchPurpose, LeaderSupport, ReadAheadStep};
pub use fetch_rotation::{FetchRotation, FetchTurn};
pub use fetch_sessions::{
    FetchClient, FetchContext, FetchSession, FetchSessionCache, PartitionKey, PartitionRequest,
    PartitionResponseSummary, PartitionToRead, SessionCounters, SessionRequest, SessionTopic,
};
pub use read_ahead::{READ_AHEAD_DEPTH, ReadPosition, RoundTrips};
pub use replica::{
    DisabledSafetyChecks, FollowerIdentity, Isolation, IsrProposal, LeaderAndIsr,
    LeaderCompactionState, Replica,
};
pub use response_limit::ResponseLimit;
pub use sessionless_fetch::{IdleOffsets, ListedPartition, SessionlessFetch};
