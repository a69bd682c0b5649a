//! Types shared by all layers: IDs and newtypes, error codes, API errors, time and seeded randomness.
//!
//! This crate does no I/O, has no dependencies and is deliberately small: a type belongs here only if at least three
//! crates in different layers need it. It knows nothing about wire or disk formats.

mod api_error;
mod clock;
mod collect;
mod error_code;
mod ids;
mod message_error;
mod negative_control;
mod rng;
mod uuid;

pub use api_error::ApiError;
pub use clock::{Clock, ClusterTime, MonotonicTime, Timestamp};
pub use collect::CollectMap;
pub use error_code::ErrorCode;
pub use ids::{
    AwaitedOffset, BrokerEpoch, LeaderEpoch, NodeId, Offset, PartitionId, ProducerEpoch,
    ProducerId, TopicIdPartition, TopicPartition,
};
pub use message_error::ConfigError;
pub use negative_control::NegativeControl;
pub use rng::SeededRng;
pub use uuid::{ParseUuidError, Uuid};
