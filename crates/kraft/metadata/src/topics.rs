//! Topics and partitions.
//!
//! Only the methods of [`Topics`] change a topic or a partition, and each of them also updates the indexes.

mod indexes;

use imbl::OrdMap;
use indexes::{Counts, Indexes, collision_key};
use std::sync::Arc;
use types::{LeaderEpoch, NodeId, TopicPartition, Uuid};

pub use indexes::PartitionCondition;

/// The state of a partition as recorded by the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRegistration {
    /// The assigned replicas, preferred leader first.
    pub replicas: Vec<NodeId>,
    /// The log directory of each replica, in the order of `replicas`. Empty below metadata.version 3.7-IV2.
    pub directories: Vec<Uuid>,
    /// The in-sync replicas.
    pub isr: Vec<NodeId>,
    /// The replicas that the ongoing reassignment is removing.
    pub removing: Vec<NodeId>,
    /// The replicas that the ongoing reassignment is adding.
    pub adding: Vec<NodeId>,
    /// Eligible leader replicas (KIP-966).
    pub elr: Vec<NodeId>,
    /// The last known eligible leader replicas.
    pub last_known_elr: Vec<NodeId>,
    /// The leader, or [`NodeId::NONE`] if there is none.
    pub leader: NodeId,
    /// The leader recovery state (KIP-704): 1 while the leader is recovering from an unclean election, and 0 otherwise.
    pub leader_recovery_state: i8,
    /// The leader epoch, incremented on every leader change.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch, incremented on every change.
    pub partition_epoch: i32,
}

impl PartitionRegistration {
    /// Returns the log directory of the replica on `node`, or [`Uuid::MIGRATING_DIR`] if there is no such replica or
    /// its directory is unknown.
    #[must_use]
    pub fn directory_of(&self, node: NodeId) -> Uuid {
        let position = self.replicas.iter().position(|replica| *replica == node);
        position
            .and_then(|position| self.directories.get(position))
            .copied()
            .unwrap_or(Uuid::MIGRATING_DIR)
    }

    /// Returns whether a reassignment in progress cannot complete without the replica on `node` in the ISR. As in
    /// Kafka, one that lowers the replication factor waits for all remaining replicas, and any other for the new ones.
    #[must_use]
    pub fn reassignment_awaits(&self, node: NodeId) -> bool {
        let awaited = if self.adding.len() < self.removing.len() {
            &self.replicas
        } else {
            &self.adding
        };

        awaited.contains(&node) && !self.removing.contains(&node)
    }

    /// Returns the number of replicas, without those that an ongoing reassignment is adding.
    #[must_use]
    pub fn original_replication_factor(&self) -> usize {
        self.replicas.len().saturating_sub(self.adding.len())
    }

    /// Returns the number at which the leader caps `min.insync.replicas`.
    ///
    /// Kafka counts the replicas that a reassignment is adding, and so rejects `acks=all` until they have caught up. We
    /// count them only while there are eligible leader replicas (KIP-966). A Kafka controller lists those by its own
    /// cap, and they are safe to elect only if the leader commits nothing meanwhile.
    #[must_use]
    pub fn min_isr_cap(&self) -> usize {
        if self.elr.is_empty() {
            self.original_replication_factor()
        } else {
            self.replicas.len()
        }
    }
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicImage {
    name: Arc<str>,
    id: Uuid,
    partitions: OrdMap<i32, Arc<PartitionRegistration>>,
    /// The number of the topic's replicas on each broker.
    replica_counts: Counts<NodeId>,
}

impl TopicImage {
    /// Returns the topic name.
    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns the topic ID.
    #[must_use]
    pub fn id(&self) -> Uuid {
        self.id
    }

    /// Returns the number of partitions.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// Returns the partition with the given index.
    #[must_use]
    pub fn partition(&self, index: i32) -> Option<&PartitionRegistration> {
        self.partitions.get(&index).map(Arc::as_ref)
    }

    /// Returns whether any partition of the topic has a replica on `node`.
    #[must_use]
    pub fn has_replica_on(&self, node: NodeId) -> bool {
        self.replica_counts.get(node) > 0
    }

    /// Returns the partitions starting at `first`, in index order.
    pub fn partitions_from(
        &self,
        first: i32,
    ) -> impl Iterator<Item = (i32, &PartitionRegistration)> {
        self.partitions
            .range(first..)
            .map(|(index, partition)| (*index, partition.as_ref()))
    }
}

/// All topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topics {
    by_id: OrdMap<Uuid, Arc<TopicImage>>,
    by_name: OrdMap<Arc<str>, Uuid>,
    indexes: Arc<Indexes>,
}

impl Topics {
    /// Returns the topic with the given name.
    #[must_use]
    pub fn by_name(&self, name: &str) -> Option<&TopicImage> {
        self.by_id(*self.by_name.get(name)?)
    }

    /// Returns the topic with the given ID.
    #[must_use]
    pub fn by_id(&self, id: Uuid) -> Option<&TopicImage> {
        self.by_id.get(&id).map(Arc::as_ref)
    }

    /// Returns all topic names in sorted order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.by_name.keys().map(AsRef::as_ref)
    }

    /// Returns all topics, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &TopicImage> {
        self.by_name.values().filter_map(|id| self.by_id(*id))
    }

    /// Returns the topics whose name is `first` or sorts after it, sorted by name.
    pub fn iter_from(&self, first: Arc<str>) -> impl Iterator<Item = &TopicImage> {
        self.by_name
            .range(first..)
            .filter_map(|(_, id)| self.by_id(*id))
    }

    /// Returns the number of topics.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns whether there are no topics.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the partitions in a condition, each with its topic and index, sorted by topic name and index. Visits no
    /// other partition.
    pub fn partitions_in(
        &self,
        condition: PartitionCondition,
    ) -> impl Iterator<Item = (&TopicImage, i32, &PartitionRegistration)> {
        self.indexes.by_condition[condition as usize]
            .iter()
            .map(move |entry| self.indexed_partition(entry))
    }

    /// Works like [`Topics::partitions_in`], but skips the partitions that sort before `first`.
    pub fn partitions_in_from(
        &self,
        condition: PartitionCondition,
        first: TopicPartition,
    ) -> impl Iterator<Item = (&TopicImage, i32, &PartitionRegistration)> {
        let first = (first.topic, first.partition.0);
        self.indexes.by_condition[condition as usize]
            .range(first..)
            .map(move |entry| self.indexed_partition(entry))
    }

    fn indexed_partition(
        &self,
        (name, index): &(Arc<str>, i32),
    ) -> (&TopicImage, i32, &PartitionRegistration) {
        let topic = self
            .by_name(name)
            .expect("a topic is removed together with its index entries");
        let partition = topic
            .partition(*index)
            .expect("a partition is removed only with its topic");

        (topic, *index, partition)
    }

    /// Returns the partitions that have a replica on any of `nodes`, each with its topic and index, sorted by topic
    /// name and index. Visits every topic, but only the partitions of topics that have such a replica.
    pub fn partitions_on<'a>(
        &'a self,
        nodes: &'a [NodeId],
    ) -> impl Iterator<Item = (&'a TopicImage, i32, &'a PartitionRegistration)> {
        let topics = self
            .iter()
            .filter(move |topic| nodes.iter().any(|node| topic.has_replica_on(*node)));
        let partitions = topics.flat_map(|topic| {
            topic
                .partitions_from(0)
                .map(move |(index, partition)| (topic, index, partition))
        });

        partitions.filter(move |(_, _, partition)| {
            nodes.iter().any(|node| partition.replicas.contains(node))
        })
    }

    /// Returns the number of replicas that are assigned to a log directory of a broker.
    #[must_use]
    pub fn replica_count(&self, node: NodeId, directory: Uuid) -> usize {
        self.indexes.assigned.get((node, directory))
    }

    /// Returns each broker and log directory that holds an in-sync replica of a partition with a leader.
    pub fn in_sync_directories(&self) -> impl Iterator<Item = (NodeId, Uuid)> {
        self.indexes.in_sync.keys()
    }

    /// Returns the first topic name in sorted order that equals or [collides](crate::has_collision) with `name`.
    #[must_use]
    pub fn colliding_name(&self, name: &str) -> Option<&str> {
        let key = collision_key(name);
        if let Some(dotted) = self.indexes.dotted_names.get(&key)
            && let Some(first) = dotted.first()
        {
            return Some(first);
        }

        // The only colliding name without a period is the key itself, which sorts after all others.
        let topic = self.by_name(&key)?;
        Some(topic.name())
    }

    pub(crate) fn add(&mut self, name: &str, id: Uuid) {
        // Remove any existing topic with the same ID or name, so that names and IDs map one-to-one even if the log is
        // inconsistent.
        self.remove(id);
        if let Some(replaced) = self.by_name.get(name).copied() {
            self.remove(replaced);
        }

        let name: Arc<str> = name.into();
        Arc::make_mut(&mut self.indexes).add_name(&name);
        self.by_name.insert(Arc::clone(&name), id);

        let topic = TopicImage {
            name,
            id,
            partitions: OrdMap::new(),
            replica_counts: Counts::default(),
        };
        self.by_id.insert(id, Arc::new(topic));
    }

    pub(crate) fn remove(&mut self, id: Uuid) -> Option<Arc<str>> {
        let topic = self.by_id.remove(&id)?;
        self.by_name.remove(&topic.name);

        let indexes = Arc::make_mut(&mut self.indexes);
        indexes.remove_name(&topic.name);
        for (index, partition) in topic.partitions_from(0) {
            indexes.remove_partition(&topic.name, index, partition);
        }
        Some(Arc::clone(&topic.name))
    }

    /// Changes a partition if it exists. The partition is cloned first only if another image shares it.
    pub(crate) fn change_partition(
        &mut self,
        id: Uuid,
        index: i32,
        change: impl FnOnce(&mut PartitionRegistration),
    ) {
        let Some(topic) = self.by_id.get_mut(&id).map(Arc::make_mut) else {
            return;
        };
        let Some(partition) = topic.partitions.get_mut(&index).map(Arc::make_mut) else {
            return;
        };

        // The indexes and counts are derived from the partition's state, so remove it before the change and add it
        // again afterward.
        let indexes = Arc::make_mut(&mut self.indexes);
        indexes.remove_partition(&topic.name, index, partition);
        topic
            .replica_counts
            .remove(partition.replicas.iter().copied());

        change(partition);

        indexes.add_partition(&topic.name, index, partition);
        topic.replica_counts.add(partition.replicas.iter().copied());
    }

    /// Adds or replaces a partition. Does nothing if the topic does not exist or `index` is negative, which happens
    /// only in an inconsistent log.
    pub(crate) fn set_partition(&mut self, id: Uuid, index: i32, partition: PartitionRegistration) {
        if index < 0 {
            return;
        }
        let Some(topic) = self.by_id.get_mut(&id).map(Arc::make_mut) else {
            return;
        };

        let indexes = Arc::make_mut(&mut self.indexes);
        if let Some(replaced) = topic.partitions.get(&index) {
            indexes.remove_partition(&topic.name, index, replaced);
            topic
                .replica_counts
                .remove(replaced.replicas.iter().copied());
        }

        indexes.add_partition(&topic.name, index, &partition);
        topic.replica_counts.add(partition.replicas.iter().copied());
        topic.partitions.insert(index, Arc::new(partition));
    }
}

#[cfg(test)]
mod tests;
