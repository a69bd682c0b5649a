//! Topics and partitions.

use imbl::OrdMap;
use std::sync::Arc;
use types::{LeaderEpoch, NodeId, Uuid};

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
        let at = self.replicas.iter().position(|replica| *replica == node);
        at.and_then(|at| self.directories.get(at)).copied().unwrap_or(Uuid::MIGRATING_DIR)
    }
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicImage {
    pub(crate) name: Arc<str>,
    pub(crate) id: Uuid,
    pub(crate) partitions: OrdMap<i32, Arc<PartitionRegistration>>,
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

    /// Returns the partitions starting at `first`, in index order.
    pub fn partitions_from(&self, first: i32) -> impl Iterator<Item = (i32, &PartitionRegistration)> {
        self.partitions.range(first..).map(|(index, partition)| (*index, partition.as_ref()))
    }
}

/// All topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topics {
    by_id: OrdMap<Uuid, Arc<TopicImage>>,
    by_name: OrdMap<Arc<str>, Uuid>,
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

    pub(crate) fn add(&mut self, name: &str, id: Uuid) {
        let name: Arc<str> = name.into();
        // Remove any existing topic with the same ID or name, so that names and IDs map one-to-one even if the log is
        // inconsistent.
        if let Some(renamed) = self.by_id.get(&id) {
            self.by_name.remove(&renamed.name);
        }
        if let Some(replaced) = self.by_name.get(&name) {
            self.by_id.remove(replaced);
        }
        self.by_name.insert(Arc::clone(&name), id);
        self.by_id.insert(id, Arc::new(TopicImage { name, id, partitions: OrdMap::new() }));
    }

    pub(crate) fn remove(&mut self, id: Uuid) -> Option<Arc<str>> {
        let topic = self.by_id.remove(&id)?;
        self.by_name.remove(&topic.name);
        Some(Arc::clone(&topic.name))
    }

    /// Returns a mutable reference to a partition. The partition is cloned first only if another image shares it.
    pub(crate) fn partition_mut(&mut self, id: Uuid, index: i32) -> Option<&mut PartitionRegistration> {
        Arc::make_mut(self.by_id.get_mut(&id)?).partitions.get_mut(&index).map(Arc::make_mut)
    }

    pub(crate) fn set_partition(&mut self, id: Uuid, index: i32, partition: PartitionRegistration) {
        if let Some(topic) = self.by_id.get_mut(&id) {
            Arc::make_mut(topic).partitions.insert(index, Arc::new(partition));
        }
    }
}
