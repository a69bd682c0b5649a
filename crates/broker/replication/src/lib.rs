//! The replication state of a partition, the fetch sessions of consumers and followers, and the
//! replication stream.
//! This crate does no I/O and never reads a log. It takes log end offsets and leader epochs as input, and computes the
//! high watermark and the errors to return.

mod commit_batching;
mod fetch_rotation;
mod fetch_sessions;
mod replica;
mod response_limit;
mod sessionless_fetch;
mod stream;

pub use commit_batching::CommitBatchingPolicy;
pub use fetch_rotation::{FetchRotation, FetchTurn};
pub use fetch_sessions::{
    FetchClient, FetchContext, FetchSession, FetchSessionCache, PartitionKey, PartitionRequest,
    PartitionResponseSummary, PartitionToRead, SessionCounters, SessionRequest, SessionTopic,
};
pub use replica::{
    DisabledSafetyChecks, FollowerIdentity, Isolation, IsrProposal, LeaderAndIsr,
    LeaderCompactionState, Replica, StreamedProgress,
};
pub use response_limit::ResponseLimit;
pub use sessionless_fetch::{IdleOffsets, ListedPartition, SessionlessFetch};
pub use stream::{
    Entries, Entry, FrameStart, MalformedFrame, STREAM_DEPTH, Slot, SlotKey, StreamError,
    StreamReceiver, StreamRequest, StreamSender,
};
