//! A summary of what a sequence of records changed, for components that react to metadata updates.

use crate::image::{ConfigResource, MetadataImage, QuotaEntity};
use crate::topics::{PartitionRegistration, TopicImage};
use imbl::ordmap::DiffItem;
use std::collections::{BTreeMap, BTreeSet};
use types::{LeaderEpoch, NodeId, Uuid};

/// Identifies what changed, down to single partitions like Kafka's `TopicsDelta`. The new values are in the image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetadataChanges {
    /// Topics that were created, changed or deleted. [`MetadataChanges::partitions_of`] returns their changed
    /// partitions.
    pub topics: BTreeSet<Uuid>,
    /// The indexes of the changed partitions. If a topic in `topics` has no entry, all its partitions count as changed.
    partitions: BTreeMap<Uuid, BTreeSet<i32>>,
    /// The topics among `topics` that were created or deleted, or whose partition count or replicas changed. Changes of
    /// leaders, ISRs and log directories do not count.
    pub topic_layouts: BTreeSet<Uuid>,
    /// The topics among `topics` whose deletion record was applied. Excludes topics that are merely absent from a
    /// snapshot.
    pub removed_topics: BTreeSet<Uuid>,
    /// The topics among `topics` that were deleted together with their mirror. That request does not name them, and
    /// they may be the only copy, so brokers keep their replicas for a while.
    pub set_aside_topics: BTreeSet<Uuid>,
    /// The replicas (broker, topic ID and partition index) that an applied record removed while their broker was
    /// fenced, each with the last leader epoch in which it was assigned.
    pub removed_replicas: BTreeMap<(NodeId, Uuid, i32), LeaderEpoch>,
    /// Resources whose configs changed: type and name.
    pub configs: BTreeSet<(i8, String)>,
    /// Brokers that were registered, changed or removed.
    pub brokers: BTreeSet<NodeId>,
    /// The SCRAM users who were deleted, even if they exist again, or whose logins were revoked with a new password.
    pub revoked_users: BTreeSet<String>,
    /// Whether feature levels changed.
    pub features: bool,
    /// Whether ACLs were added or removed.
    pub acls: bool,
    /// Whether client quotas changed.
    pub quotas: bool,
}

impl MetadataChanges {
    /// Marks all partitions of a topic as changed.
    pub fn mark_topic(&mut self, id: Uuid) {
        self.topics.insert(id);
        self.partitions.remove(&id);
    }

    /// Marks one partition as changed.
    pub fn mark_partition(&mut self, id: Uuid, index: i32) {
        let is_first_change = self.topics.insert(id);
        if is_first_change {
            self.partitions.insert(id, BTreeSet::new());
        }

        // A topic without an entry has changed as a whole.
        if let Some(indexes) = self.partitions.get_mut(&id) {
            indexes.insert(index);
        }
    }

    /// Returns whether a partition was created, changed or deleted.
    #[must_use]
    pub fn has_partition(&self, id: Uuid, index: i32) -> bool {
        if !self.topics.contains(&id) {
            return false;
        }

        match self.partitions.get(&id) {
            Some(indexes) => indexes.contains(&index),
            None => true,
        }
    }

    /// Returns the new and changed partitions of `topic` in index order. Visits no other partition.
    pub fn partitions_of<'i>(
        &self,
        topic: &'i TopicImage,
    ) -> impl Iterator<Item = (i32, &'i PartitionRegistration)> {
        let indexes = self.partitions.get(&topic.id());
        let is_whole_topic = indexes.is_none() && self.topics.contains(&topic.id());
        let all = if is_whole_topic {
            Some(topic.partitions_from(0))
        } else {
            None
        };

        let listed = indexes
            .into_iter()
            .flatten()
            .filter_map(move |index| Some((*index, topic.partition(*index)?)));
        all.into_iter().flatten().chain(listed)
    }

    /// Returns these changes with every partition of `image` also marked as changed.
    #[must_use]
    pub fn with_all_topics(&self, image: &MetadataImage) -> MetadataChanges {
        let all = image.topics.iter().map(TopicImage::id);
        let topics = all.chain(self.topics.iter().copied()).collect();
        MetadataChanges {
            topics,
            partitions: BTreeMap::new(),
            ..self.clone()
        }
    }

    /// Computes the differences between two images. Used when the records between them are not available, for example
    /// after a snapshot was loaded. A topic that differs in any way is reported with its layout and all its partitions.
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
                changes.mark_topic(topic.id());
                changes.topic_layouts.insert(topic.id());
            }
        }

        for id in before.topics.iter().map(TopicImage::id) {
            // Without the records, any mirrored topic that is gone may have been deleted with its mirror.
            let was_mirrored = before
                .mirror_link(id)
                .is_some_and(|link| link.mirror.is_some());
            if was_mirrored && after.topics.by_id(id).is_none() {
                changes.set_aside_topics.insert(id);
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

        // Without the records, a user with another password may have been deleted and created again.
        for (key @ (_, user), credential) in &before.scram {
            if after.scram.get(key) != Some(credential) {
                changes.revoked_users.insert(user.clone());
            }
        }

        changes
    }

    /// Merges later changes into these.
    pub fn extend(&mut self, later: MetadataChanges) {
        for id in later.topics {
            match later.partitions.get(&id) {
                Some(indexes) => {
                    for index in indexes {
                        self.mark_partition(id, *index);
                    }
                }
                None => self.mark_topic(id),
            }
        }

        self.topic_layouts.extend(later.topic_layouts);
        self.removed_topics.extend(later.removed_topics);
        self.set_aside_topics.extend(later.set_aside_topics);
        self.removed_replicas.extend(later.removed_replicas);
        self.configs.extend(later.configs);
        self.brokers.extend(later.brokers);
        self.revoked_users.extend(later.revoked_users);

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

/// Comparisons whose time grows only with the differences, if one image descends from the other.
impl MetadataImage {
    /// Returns the resources whose configs differ from those in `earlier`.
    pub fn configs_changed_since<'a>(
        &'a self,
        earlier: &'a MetadataImage,
    ) -> impl Iterator<Item = &'a ConfigResource> {
        earlier.configs.diff(&self.configs).map(changed_key)
    }

    /// Returns the entities whose quotas differ from those in `earlier`.
    pub fn quotas_changed_since<'a>(
        &'a self,
        earlier: &'a MetadataImage,
    ) -> impl Iterator<Item = &'a QuotaEntity> {
        earlier.quotas.diff(&self.quotas).map(changed_key)
    }

    /// Returns an image with only the quotas of this one, to keep for a later comparison.
    #[must_use]
    pub fn only_quotas(&self) -> MetadataImage {
        MetadataImage {
            quotas: self.quotas.clone(),
            ..Self::default()
        }
    }
}

fn changed_key<'a, K, V>(difference: DiffItem<'a, 'a, K, V>) -> &'a K {
    match difference {
        DiffItem::Add(key, _)
        | DiffItem::Remove(key, _)
        | DiffItem::Update { new: (key, _), .. } => key,
    }
}
