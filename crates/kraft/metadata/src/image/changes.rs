//! The changes that a run of records has made, for those who act on them.

use crate::image::MetadataImage;
use crate::topics::TopicImage;
use std::collections::BTreeSet;
use types::{NodeId, Uuid};

/// Names of changed things; what became of them is in the image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Topics that were made, changed or removed.
    pub topics: BTreeSet<Uuid>,
    /// Resources whose configs changed: type and name.
    pub configs: BTreeSet<(i8, String)>,
    /// Brokers that were registered, changed or removed.
    pub brokers: BTreeSet<NodeId>,
    /// Feature levels changed.
    pub features: bool,
    /// ACLs were added or removed.
    pub acls: bool,
    /// Quotas of clients changed.
    pub quotas: bool,
}

impl Changes {
    /// These changes, and every topic of `image` as if it had changed too.
    #[must_use]
    pub fn with_all_topics(&self, image: &MetadataImage) -> Changes {
        let all = image.topics.iter().map(TopicImage::id);
        Changes { topics: all.chain(self.topics.iter().copied()).collect(), ..self.clone() }
    }

    /// Everything that two images differ in, as when a snapshot takes the place of the records between.
    #[must_use]
    pub fn between(before: &MetadataImage, after: &MetadataImage) -> Changes {
        let mut changes = Changes {
            features: before.features != after.features,
            acls: before.acls != after.acls,
            quotas: before.quotas != after.quotas,
            ..Changes::default()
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

    /// Adds what has changed since.
    pub fn extend(&mut self, later: Changes) {
        self.topics.extend(later.topics);
        self.configs.extend(later.configs);
        self.brokers.extend(later.brokers);
        self.features |= later.features;
        self.acls |= later.acls;
        self.quotas |= later.quotas;
    }

    /// Whether nothing that anyone acts on has changed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Changes::default()
    }
}
