//! Indexes over all topics, which let the controller find partitions without scanning the cluster.
//!
//! The indexes depend only on the current topics, not on the records that produced them, so an image loaded from a
//! snapshot has the same indexes as one that replayed the log. A healthy partition is only counted and has no entry of
//! its own.

use super::PartitionRegistration;
use imbl::{OrdMap, OrdSet};
use std::sync::Arc;
use types::{NodeId, Uuid};

/// An exceptional state of a partition, by which [`Topics::partitions_in`](super::Topics::partitions_in) finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionCondition {
    /// The partition has no leader.
    Leaderless,
    /// The first replica is not the leader. This includes leaderless partitions.
    NotLedByPreferred,
    /// A reassignment is adding or removing replicas (KIP-455).
    Reassigning,
    /// The partition has no leader in its ISR, is being reassigned, or has current or last known eligible leader
    /// replicas (KIP-966). The controller may change such a partition even if all members of its ISR are online.
    Unstable,
}

impl PartitionCondition {
    pub(super) const ALL: [Self; 4] = [
        Self::Leaderless,
        Self::NotLedByPreferred,
        Self::Reassigning,
        Self::Unstable,
    ];

    /// Returns whether a partition is in this condition.
    #[must_use]
    pub fn applies_to(self, partition: &PartitionRegistration) -> bool {
        match self {
            Self::Leaderless => partition.leader == NodeId::NONE,
            Self::NotLedByPreferred => partition.replicas.first() != Some(&partition.leader),
            Self::Reassigning => !partition.adding.is_empty() || !partition.removing.is_empty(),
            Self::Unstable => {
                Self::Leaderless.applies_to(partition)
                    || Self::Reassigning.applies_to(partition)
                    || !partition.isr.contains(&partition.leader)
                    || !partition.elr.is_empty()
                    || !partition.last_known_elr.is_empty()
            }
        }
    }
}

/// The indexes of [`Topics`](super::Topics).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Indexes {
    /// The topic name and index of the partitions in each [`PartitionCondition`].
    pub(super) by_condition: [OrdSet<(Arc<str>, i32)>; PartitionCondition::ALL.len()],
    /// The number of replicas in each log directory of each broker.
    pub(super) assigned: Counts<(NodeId, Uuid)>,
    /// The number of in-sync replicas in each log directory of each broker. Leaderless partitions are not counted.
    pub(super) in_sync: Counts<(NodeId, Uuid)>,
    /// The sorted topic names that contain a period, keyed by their [`collision_key`].
    pub(super) dotted_names: OrdMap<String, Vec<Arc<str>>>,
}

impl Indexes {
    pub(super) fn add_name(&mut self, name: &Arc<str>) {
        if name.contains('.') {
            let names = self.dotted_names.entry(collision_key(name)).or_default();
            names.push(Arc::clone(name));
            names.sort_unstable();
        }
    }

    pub(super) fn remove_name(&mut self, name: &str) {
        let key = collision_key(name);
        let Some(names) = self.dotted_names.get_mut(&key) else {
            return;
        };
        names.retain(|other| **other != *name);
        if names.is_empty() {
            self.dotted_names.remove(&key);
        }
    }

    pub(super) fn add_partition(
        &mut self,
        topic: &Arc<str>,
        index: i32,
        partition: &PartitionRegistration,
    ) {
        self.assigned
            .add(with_directories(partition, &partition.replicas));
        self.in_sync
            .add(with_directories(partition, isr_if_led(partition)));

        for condition in PartitionCondition::ALL {
            if condition.applies_to(partition) {
                self.by_condition[condition as usize].insert((Arc::clone(topic), index));
            }
        }
    }

    /// Reverts [`Indexes::add_partition`]. The partition must not have changed since that call.
    pub(super) fn remove_partition(
        &mut self,
        topic: &Arc<str>,
        index: i32,
        partition: &PartitionRegistration,
    ) {
        self.assigned
            .remove(with_directories(partition, &partition.replicas));
        self.in_sync
            .remove(with_directories(partition, isr_if_led(partition)));

        for condition in PartitionCondition::ALL {
            if !condition.applies_to(partition) {
                continue;
            }

            let partitions = &mut self.by_condition[condition as usize];
            partitions.remove(&(Arc::clone(topic), index));
            // An emptied set would retain its last node.
            if partitions.is_empty() {
                *partitions = OrdSet::new();
            }
        }
    }
}

/// Returns the form of a topic name that it shares with all names that collide with it.
pub(super) fn collision_key(name: &str) -> String {
    name.replace('.', "_")
}

fn isr_if_led(partition: &PartitionRegistration) -> &[NodeId] {
    if partition.leader == NodeId::NONE {
        &[]
    } else {
        partition.isr.as_slice()
    }
}

fn with_directories(
    partition: &PartitionRegistration,
    nodes: &[NodeId],
) -> impl Iterator<Item = (NodeId, Uuid)> {
    nodes
        .iter()
        .map(move |node| (*node, partition.directory_of(*node)))
}

/// Nonzero counts, sorted by key. The keys are brokers or log directories, so a vector is small and cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Counts<K> {
    entries: Vec<CountEntry<K>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct CountEntry<K> {
    key: K,
    count: usize,
}

impl<K> Default for Counts<K> {
    fn default() -> Self {
        Self {
            entries: Vec::new(),
        }
    }
}

impl<K: Copy + Ord + std::fmt::Debug> Counts<K> {
    pub(super) fn get(&self, key: K) -> usize {
        match self.position(key) {
            Ok(position) => self.entries[position].count,
            Err(_) => 0,
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = K> {
        self.entries.iter().map(|entry| entry.key)
    }

    pub(super) fn add(&mut self, keys: impl Iterator<Item = K>) {
        for key in keys {
            match self.position(key) {
                Ok(position) => self.entries[position].count += 1,
                Err(position) => self.entries.insert(position, CountEntry { key, count: 1 }),
            }
        }
    }

    pub(super) fn remove(&mut self, keys: impl Iterator<Item = K>) {
        for key in keys {
            let Ok(position) = self.position(key) else {
                panic!("{key:?} is removed from an index that does not count it")
            };

            self.entries[position].count -= 1;
            if self.entries[position].count == 0 {
                self.entries.remove(position);
            }
        }
    }

    fn position(&self, key: K) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&key, |entry| entry.key)
    }
}
