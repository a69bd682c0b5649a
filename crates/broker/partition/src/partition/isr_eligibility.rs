//! Predicts from the metadata which followers the controller would admit to a partition's ISR.

use metadata::{MetadataImage, PartitionRegistration, TopicImage};
use replication::FollowerIdentity;
use types::TopicPartition;

/// One partition's view of the metadata. Looks nothing up until it is asked about a follower.
pub(super) struct IsrEligibility<'a> {
    image: &'a MetadataImage,
    tp: &'a TopicPartition,
}

impl<'a> IsrEligibility<'a> {
    pub(super) fn new(image: &'a MetadataImage, tp: &'a TopicPartition) -> Self {
        Self { image, tp }
    }

    /// Returns whether `follower` is online, and not excluded from the ISR for being slow.
    pub(super) fn may_join(&self, follower: FollowerIdentity) -> bool {
        let node = follower.node;
        if !self.image.is_isr_eligible(node, follower.broker_epoch) {
            return false;
        }

        // The image may not show a new partition yet.
        let Some((topic, partition)) = self.registration() else {
            return true;
        };

        !self.image.offline_replicas(partition).contains(&node)
            && !self
                .image
                .is_excluded_from_isr(topic, partition, &partition.isr, node)
    }

    /// Returns whether `follower` is slow, but may join because the ISR is too small without it.
    pub(super) fn is_slow_and_needed(&self, follower: FollowerIdentity) -> bool {
        let Some((_, partition)) = self.registration() else {
            return false;
        };

        self.image.is_slow_replica(partition, follower.node) && self.may_join(follower)
    }

    fn registration(&self) -> Option<(&'a TopicImage, &'a PartitionRegistration)> {
        let topic = self.image.topics().by_name(&self.tp.topic)?;
        Some((topic, topic.partition(self.tp.partition.0)?))
    }
}
