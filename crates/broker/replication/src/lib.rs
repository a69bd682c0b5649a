//! A partition as its replicas see it, and the fetch sessions of consumers and followers.
//!
//! Pure: log ends and epochs come in, the high watermark and refusals come out. It knows offsets, not logs.

mod fetch_sessions;
mod gathering;
mod replica;

pub use fetch_sessions::{
    FetchKind, FetchSessions, Fetched, PartitionKey, PartitionRequest, SessionRequest, SessionTopic,
};
pub use gathering::Gathering;
pub use replica::{Decision, DisabledSafetyChecks, Follower, Isolation, IsrWish, Replica};
