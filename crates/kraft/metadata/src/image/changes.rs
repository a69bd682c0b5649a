//! A summary of what a sequence of records changed, for components that react to metadata updates.

use crate::image::MetadataImage;
use crate::topics::TopicImage;
use std::collections::{BTreeMap, BTreeSet};
use types::{LeaderEpoch, NodeId, Uuid};

/// Identifies what changed. The new values are in the image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetadataChanges {
    /// Topics that were created, changed or deleted.
    pub topics: BTreeSet<Uuid>,
    /// The topics among `topics` whose deletion record was applied. Excludes topics that are merely absent from a
    /// snapshot.
    pub removed_topics: BTreeSet<Uuid>,
    /// The replicas (broker, topic ID and partition index) that an applied record removed while their broker was
    /// fenced, each with the last leader epoch in which it was assigned.
    pub removed_replicas: BTreeMap<(NodeId, Uuid, i32), LeaderEpoch>,
    /// Resources whose configs changed: type and name.
    pub configs: BTreeSet<(i8, String)>,
    /// Brokers that were registered, changed or removed.
    pub brokers: BTreeSet<NodeId>,
    /// Whether feature levels changed.
    pub features: bool,
    /// Whether ACLs were added or removed.
    pub acls: bool,
    /// Whether client quotas changed.
    pub quotas: bool,
}

impl MetadataChanges {
    /// Returns these changes with every topic of `image` also marked as changed.
    #[must_use]
    pub fn with_all_topics(&self, image: &MetadataImage) -> MetadataChanges {
        let all = image.topics.iter().map(TopicImage::id);
        MetadataChanges { topics: all.chain(self.topics.iter().copied()).collect(), ..self.clone() }
    }

    /// Computes the differences between two images. Used when the records between them are not available, for example
    /// after a snapshot was loaded.
    #[must_use]
    pub fn between(before: &MetadataImage, after: &MetadataImage) -> MetadataChanges {
        let mut changes = MetadataChanges {
            features: before.features != after.features,
            acls: before.acls != after.acls,
            quotas: before.quotas != after.quotas,
            ..MetadataChanges::default()
        };
        for topic in before.topics.iter().chain(after.topics.iter()) {
            if before.topics.by_id(topic.id()) != after.topics.by_id(topic.id()) {
                changes.topics.insert(topic.id());
            }
        }
        for resource in before.configs.keys().chain(after.configs.keys()) {
            if before.configs.get(resource) != after.configs.get(resource) {
                changes.configs.insert(resource.clone());
            }
        }
        for node in before.brokers.keys().chain(after.brokers.keys()) {
            if before.brokers.get(node) != after.brokers.get(node) {
                changes.brokers.insert(*node);
            }
        }
        changes
    }

    /// Merges later changes into these.
    pub fn extend(&mut self, later: MetadataChanges) {
        self.topics.extend(later.topics);
        self.removed_topics.extend(later.removed_topics);
        self.removed_replicas.extend(later.removed_replicas);
        self.configs.extend(later.configs);
        self.brokers.extend(later.brokers);
        self.features |= later.features;
        self.acls |= later.acls;
        self.quotas |= later.quotas;
    }

    /// Returns whether no tracked metadata changed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == MetadataChanges::default()
    }
}
