//! The committed offsets of groups.

use crate::partition_keys;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::TopicPartition;

/// The offsets of groups, by group ID.
pub type Groups = BTreeMap<String, GroupOffsets>;

/// The offsets of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupOffsets {
    /// Whether these are the start offsets of a share group (KIP-932).
    pub is_share_group: bool,
    /// The offset of each partition.
    #[serde(with = "partition_keys::map")]
    pub offsets: BTreeMap<TopicPartition, GroupOffset>,
}

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupOffset {
    /// The offset of the next record to consume.
    pub offset: i64,
    /// The leader epoch of the last consumed record, or -1.
    pub leader_epoch: i32,
    /// The consumer's own data.
    pub metadata: String,
}

impl GroupOffset {
    /// Returns an offset without a leader epoch or metadata.
    #[must_use]
    pub fn at(offset: i64) -> GroupOffset {
        GroupOffset {
            offset,
            leader_epoch: -1,
            metadata: String::new(),
        }
    }
}
