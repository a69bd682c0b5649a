//! Newtypes for values that are plain integers on the wire, so that an offset cannot be passed where an epoch is
//! expected.

use crate::Uuid;
use std::fmt;
use std::sync::Arc;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// An offset in a partition's log. A record's offset is 0 or greater. In protocol fields that allow it, -1 means
    /// "no offset".
    Offset(i64)
}
number! {
    /// The ID of a broker or controller: 0 or more, -1 for "no node".
    NodeId(i32)
}
number! {
    /// A partition index: 0 or more.
    PartitionId(i32)
}
number! {
    /// The leader epoch of a partition or the metadata quorum, incremented on each leader change: 0 or more, -1 for
    /// "unknown".
    LeaderEpoch(i32)
}
number! {
    /// The metadata offset of a broker's registration (KIP-380): 0 or more, -1 for "unknown".
    BrokerEpoch(i64)
}
number! {
    /// Identity of an idempotent producer (KIP-98): 0 or more, -1 for "not idempotent".
    ProducerId(i64)
}
number! {
    /// The epoch of a producer ID (KIP-98): 0..=32767, -1 for "none".
    ProducerEpoch(i16)
}

impl Offset {
    /// The first offset of every log.
    pub const ZERO: Offset = Offset(0);
    /// "No offset" (-1).
    pub const NONE: Offset = Offset(-1);

    /// Returns this offset plus `by`.
    ///
    /// # Panics
    ///
    /// Panics on int64 overflow. No log is that long, so the offset must be corrupt.
    #[must_use]
    pub const fn plus(self, by: i64) -> Offset {
        Offset(
            self.0
                .checked_add(by)
                .expect("offset overflow: the offset is corrupt"),
        )
    }
}

impl NodeId {
    /// "No node" (-1).
    pub const NONE: NodeId = NodeId(-1);
}

impl LeaderEpoch {
    /// "Unknown" (-1).
    pub const NONE: LeaderEpoch = LeaderEpoch(-1);
    /// The smallest jump in a log's leader epochs that marks a change of cluster, such as the promotion of a mirror.
    /// Producer IDs are unique only within a cluster, so a log forgets its producers at such a jump.
    pub const CLUSTER_GAP: i32 = 100_000;

    /// Returns whether this epoch is at least [`LeaderEpoch::CLUSTER_GAP`] above `earlier`.
    #[must_use]
    pub const fn is_past_cluster_gap(self, earlier: LeaderEpoch) -> bool {
        self.0.saturating_sub(earlier.0) >= Self::CLUSTER_GAP
    }
}

impl BrokerEpoch {
    /// "Unknown" (-1).
    pub const NONE: BrokerEpoch = BrokerEpoch(-1);
}

impl ProducerId {
    /// "Not idempotent" (-1).
    pub const NONE: ProducerId = ProducerId(-1);
    /// The number of IDs that a restored cluster skips, because the lost one may have allocated them after its backup.
    pub const RESTORE_GAP: i64 = 1 << 32;
}

impl ProducerEpoch {
    /// "None" (-1).
    pub const NONE: ProducerEpoch = ProducerEpoch(-1);
}

/// A partition identified by topic name. Displays as `topic-partition`, which is also the name of its directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TopicPartition {
    /// The topic's name, 1 to 249 characters of `[a-zA-Z0-9._-]`.
    pub topic: Arc<str>,
    /// The partition index.
    pub partition: PartitionId,
}

impl TopicPartition {
    /// Creates a topic-partition.
    #[must_use]
    pub fn new(topic: impl Into<Arc<str>>, partition: i32) -> Self {
        Self {
            topic: topic.into(),
            partition: PartitionId(partition),
        }
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// A partition identified by topic ID (KIP-516). A topic that is re-created with the same name has a different ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TopicIdPartition {
    /// The topic's id, never [`Uuid::ZERO`].
    pub topic_id: Uuid,
    /// The partition index.
    pub partition: PartitionId,
}

/// The position that a log must reach before a response may be sent. It consists of an end offset and the epoch of the
/// leader that wrote the records. The epoch is needed because the same offsets may hold different records after a
/// leader change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AwaitedOffset {
    /// The offset after the last record.
    pub end: Offset,
    /// The epoch of the leader that wrote the records.
    pub epoch: LeaderEpoch,
}
