//! Share groups (KIP-932): queue semantics on topics. Members of a share group consume the same partitions, each record
//! is held by one member at a time, and members acknowledge records individually.
//!
//! This crate has three state machines. Group membership is in the group coordinator crate.
//!
//! - [`ShareStates`] is one partition of `__share_group_state`. For each group and partition, it persists the start
//!   offset and the state of the records after it.
//! - [`SharePartition`] is a partition leader's state for one group: which member holds which records, and until when.
//! - [`Sessions`] tracks the members that fetch from this node, and the partitions of each.
//!
//! Invariants:
//!
//! - A record is acquired by at most one member.
//! - An acknowledgement is confirmed only after it is persisted.
//! - An unacknowledged record is redelivered, up to the group's delivery limit.
//!
//! This crate does no I/O and uses no clocks, locks or threads. It works with offsets only and never reads records.

pub mod coordinator;
pub mod partition;
pub mod sessions;

pub use coordinator::{
    InitialState, LeaderEpochStarts, Record, ShareRewind, ShareStateSummary, ShareStates,
    StateUpdate, check_offsets,
};
pub use partition::{
    Acknowledgement, AcquireMode, AcquireRequest, AcquiredRange, DeadLetterRange, LogBatch,
    RestoreError, SharePartition, SharePartitionConfig, StateWrite,
};
pub use sessions::{Session, Sessions};

use std::fmt;
use std::sync::Arc;
use types::Uuid;

/// Identifies a share-partition: a topic-partition as consumed by one share group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SharePartitionKey {
    /// The group.
    pub group: Arc<str>,
    /// The topic's id.
    pub topic: Uuid,
    /// The partition.
    pub partition: i32,
}

impl SharePartitionKey {
    /// Parses the display form of a [`SharePartitionKey`]. The group ID may itself contain colons.
    #[must_use]
    pub fn parse(text: &str) -> Option<SharePartitionKey> {
        let mut parts = text.rsplitn(3, ':');
        let partition = parts.next()?.parse().ok()?;
        let topic = parts.next()?.parse().ok()?;
        let group = parts.next().filter(|group| !group.trim().is_empty())?;
        Some(SharePartitionKey {
            group: group.into(),
            topic,
            partition,
        })
    }
}

impl fmt::Display for SharePartitionKey {
    /// Formats the key as FindCoordinator expects it. The hash of the resulting string selects the partition of
    /// `__share_group_state` that holds the state.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.group, self.topic, self.partition)
    }
}

/// Record delivery states, with Kafka's numeric codes.
pub mod delivery_state {
    /// The records can be acquired.
    pub const AVAILABLE: i8 = 0;
    /// A member has processed the records.
    pub const ACKNOWLEDGED: i8 = 2;
    /// The records will not be redelivered and are being written to the group's dead-letter topic.
    pub const ARCHIVING: i8 = 3;
    /// The records will not be redelivered.
    pub const ARCHIVED: i8 = 4;
}

/// A range of records with the same state and delivery count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateBatch {
    /// The first offset.
    pub first_offset: i64,
    /// The last offset.
    pub last_offset: i64,
    /// One of [`delivery_state`].
    pub state: i8,
    /// The delivery count.
    pub count: i16,
}

#[cfg(test)]
mod tests {
    use super::SharePartitionKey;

    #[test]
    fn key_round_trips_through_text() {
        let key = SharePartitionKey {
            group: "a:b".into(),
            topic: types::Uuid(7),
            partition: 3,
        };
        assert_eq!(SharePartitionKey::parse(&key.to_string()), Some(key));
        for invalid in [
            "",
            "a",
            "a:3",
            ":AAAAAAAAAAAAAAAAAAAABw:3",
            "a:AAAAAAAAAAAAAAAAAAAABw:x",
            "a:-:3",
        ] {
            assert_eq!(SharePartitionKey::parse(invalid), None, "{invalid}");
        }
    }
}
