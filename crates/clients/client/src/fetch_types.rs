//! Types used by both `Client` and the consumers.

use std::sync::Arc;

/// The isolation level (`isolation.level`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Isolation {
    /// Read all records up to the high watermark.
    #[default]
    ReadUncommitted,
    /// Exclude records of open and aborted transactions.
    ReadCommitted,
}

pub(crate) type TopicPartitionKey = (Arc<str>, i32);
