//! Keeps group offsets from before a recovery point, for as long as some partition has not reached that point.
//!
//! A recovery point does not wait for a partition without transactions. An application may have written to that
//! partition before it committed the point's offsets, so a failover must give it older ones.

use crate::offsets::Groups;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::TopicPartition;

/// The offsets that partitions have yet to reach.
pub(crate) type MissingEnds = BTreeMap<TopicPartition, i64>;

/// The offsets of all groups in one sample.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupSnapshot {
    pub(crate) time: i64,
    pub(crate) groups: Groups,
}

/// The group offsets of replaced recovery points.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EarlierOffsets {
    reached: Option<GroupSnapshot>,
    /// The successor of `reached`. It is not replaced while it waits, or a steady lag would never reach it.
    #[serde(skip)]
    awaited: Option<(GroupSnapshot, MissingEnds)>,
}

impl EarlierOffsets {
    /// Returns the latest offsets at whose time every partition had only records that are mirrored by now.
    pub(crate) fn reached(&self) -> Option<&GroupSnapshot> {
        self.reached.as_ref()
    }

    /// Adds the offsets of a recovery point that is being replaced, and the ends that its partitions have not reached.
    pub(crate) fn add(&mut self, snapshot: GroupSnapshot, missing: MissingEnds) {
        if missing.is_empty() {
            self.reached = Some(snapshot);
            self.awaited = None;
        } else if self.awaited.is_none() {
            self.awaited = Some((snapshot, missing));
        }
    }

    /// Advances once all awaited ends are mirrored. `mirrored_end` returns `None` for a partition that has left.
    pub(crate) fn advance(&mut self, mirrored_end: impl Fn(&TopicPartition) -> Option<i64>) {
        let is_reached = |(_, missing): &mut (GroupSnapshot, MissingEnds)| {
            let mut ends = missing.iter();
            ends.all(|(name, end)| mirrored_end(name).is_none_or(|mirrored| mirrored >= *end))
        };

        if let Some((snapshot, _)) = self.awaited.take_if(is_reached) {
            self.reached = Some(snapshot);
        }
    }
}
