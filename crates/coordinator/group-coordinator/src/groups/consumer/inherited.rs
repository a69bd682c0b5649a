//! Decides which partitions each member of a classic group owns when the group becomes a consumer group.
//!
//! A consumer group needs at most one owner for each partition, and must know of every member that still consumes one.
//! A classic group guarantees neither. Its assignments come from a client, and a partition that a cooperative
//! rebalance is moving is in no assignment while its old owner still consumes it.

use super::OwnedPartitions;
use metadata::MetadataImage;
use std::collections::BTreeSet;
use types::Uuid;

/// The partitions that have been given to a member so far.
pub(super) struct InheritedPartitions<'a> {
    image: &'a MetadataImage,
    /// The epoch since which the members own their partitions.
    epoch: i32,
    taken: BTreeSet<(Uuid, i32)>,
}

impl<'a> InheritedPartitions<'a> {
    pub(super) fn new(image: &'a MetadataImage, epoch: i32) -> Self {
        Self {
            image,
            epoch,
            taken: BTreeSet::new(),
        }
    }

    /// Adds to `owned` those of a topic's partitions that exist and that no member has taken. Returns whether any was
    /// taken already.
    pub(super) fn take(
        &mut self,
        topic: &str,
        partitions: &[i32],
        owned: &mut OwnedPartitions,
    ) -> bool {
        let Some(topic) = self.image.topics().by_name(topic) else {
            return false;
        };

        let mut has_conflict = false;
        for &index in partitions {
            // The topic may have been created again with fewer partitions.
            if topic.partition(index).is_none() {
                continue;
            }

            if self.taken.insert((topic.id(), index)) {
                owned
                    .entry(topic.id())
                    .or_default()
                    .insert(index, self.epoch);
            } else {
                has_conflict = true;
            }
        }

        has_conflict
    }
}
