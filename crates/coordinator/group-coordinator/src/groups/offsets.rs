//! Committed offsets by group, topic and partition.
//!
//! Offsets in open transactions are kept separately until the transaction ends. If a partition has two offset commits,
//! the one that appears later in the log takes effect.

mod commit;

use crate::Record;
use crate::groups::counts::Counts;
use coordinator_core::{RecordOrigin, TransactionOutcome};
use protocol::custom_tagged_fields::MIRRORED_OFFSET_TAG;
use protocol::messages::offset_commit_key::OffsetCommitKey;
use protocol::messages::offset_commit_value::OffsetCommitValue;
use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use types::{ProducerId, Uuid};

/// An offset that a group has committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The offset of the next record to consume.
    pub offset: i64,
    /// Leader epoch of the last consumed record, or -1 if the client did not send it (KIP-320).
    pub leader_epoch: i32,
    /// Client-supplied metadata.
    pub metadata: Box<str>,
    /// Commit time in ms since the Unix epoch.
    pub commit_timestamp: i64,
    /// The explicit expiration time in ms since the Unix epoch, which commits could specify before KIP-211. If it is
    /// -1, the offset expires according to the group's retention period.
    pub expire_timestamp: i64,
    /// The topic ID, or zero if the commit did not include it.
    pub topic_id: Uuid,
    /// Whether a mirror has copied the offset from another cluster.
    pub is_mirrored: bool,
    /// A sequence number that increases with each offset commit in this `__consumer_offsets` partition. Used to decide
    /// which of two commits is later.
    sequence: u64,
}

impl CommittedOffset {
    /// Returns whether the offset applies to the topic with this ID. An offset for a deleted topic does not apply to a
    /// new topic with the same name.
    pub(crate) fn applies_to(&self, topic_id: Uuid) -> bool {
        self.topic_id == Uuid::ZERO || self.topic_id == topic_id
    }
}

/// Committed offsets by topic and partition.
pub type TopicOffsets = BTreeMap<Box<str>, BTreeMap<i32, CommittedOffset>>;

/// Group, topic and partition.
type GroupTopicPartition = (Box<str>, Box<str>, i32);

/// The offsets of all groups in one partition of `__consumer_offsets`.
#[derive(Debug, Default)]
pub struct Offsets {
    by_group: BTreeMap<Box<str>, TopicOffsets>,
    /// Offsets of open transactions, by producer.
    pending: BTreeMap<ProducerId, BTreeMap<GroupTopicPartition, CommittedOffset>>,
    /// The number of open transactions that have an offset for each partition.
    pending_keys: Counts<GroupTopicPartition>,
    applied: u64,
}

impl PartialEq for Offsets {
    /// Compares all fields except the commit sequence numbers, which are not part of the persisted state.
    fn eq(&self, other: &Self) -> bool {
        self.without_sequences() == other.without_sequences()
    }
}

impl Offsets {
    /// Returns a copy of the committed offsets with all sequence numbers set to zero.
    fn without_sequences(&self) -> BTreeMap<Box<str>, TopicOffsets> {
        let mut by_group = self.by_group.clone();
        for partitions in by_group.values_mut().flat_map(BTreeMap::values_mut) {
            for committed in partitions.values_mut() {
                committed.sequence = 0;
            }
        }

        by_group
    }

    /// Applies an offset commit record or its tombstone. A transactional offset is pending until its transaction ends.
    pub(crate) fn apply(
        &mut self,
        key: &OffsetCommitKey<'_>,
        value: Option<&OffsetCommitValue<'_>>,
        origin: RecordOrigin,
    ) {
        self.applied += 1;
        let Some(value) = value else {
            return self.remove(&key.group, &key.topic, key.partition);
        };

        let committed = CommittedOffset {
            offset: value.offset,
            leader_epoch: value.leader_epoch,
            metadata: (&*value.metadata).into(),
            commit_timestamp: value.commit_timestamp,
            expire_timestamp: value.expire_timestamp,
            topic_id: value.topic_id,
            is_mirrored: value.unknown_tags.get(MIRRORED_OFFSET_TAG).is_some(),
            sequence: self.applied,
        };

        match origin.transaction() {
            Some((producer, _)) => {
                let offset_key = ((&*key.group).into(), (&*key.topic).into(), key.partition);
                let pending = self.pending.entry(producer).or_default();
                if !pending.contains_key(&offset_key) {
                    self.pending_keys.add(&offset_key);
                }
                pending.insert(offset_key, committed);
            }
            None => self.put(&key.group, &key.topic, key.partition, committed),
        }
    }

    fn put(&mut self, group: &str, topic: &str, partition: i32, committed: CommittedOffset) {
        // Look up the existing entry first to avoid allocating new map keys, because a group commits the same
        // partitions repeatedly.
        if let Some(topics) = self.by_group.get_mut(group) {
            match topics.get_mut(topic) {
                Some(partitions) => drop(partitions.insert(partition, committed)),
                None => drop(topics.insert(topic.into(), BTreeMap::from([(partition, committed)]))),
            }
        } else {
            let topics = BTreeMap::from([(topic.into(), BTreeMap::from([(partition, committed)]))]);
            self.by_group.insert(group.into(), topics);
        }
    }

    fn remove(&mut self, group: &str, topic: &str, partition: i32) {
        if self.is_unstable(group, topic, partition) {
            let key = (group.into(), topic.into(), partition);
            self.pending.retain(|_, pending| {
                if pending.remove(&key).is_some() {
                    self.pending_keys.remove(&key);
                }
                !pending.is_empty()
            });
        }

        let Entry::Occupied(mut topics) = self.by_group.entry(group.into()) else {
            return;
        };
        if let Some(partitions) = topics.get_mut().get_mut(topic) {
            partitions.remove(&partition);
            if partitions.is_empty() {
                topics.get_mut().remove(topic);
            }
        }
        if topics.get().is_empty() {
            topics.remove();
        }
    }

    pub(crate) fn end_transaction(&mut self, producer: ProducerId, outcome: TransactionOutcome) {
        let Some(pending) = self.pending.remove(&producer) else {
            return;
        };
        for key in pending.keys() {
            self.pending_keys.remove(key);
        }
        if outcome == TransactionOutcome::Abort {
            return;
        }

        for ((group, topic, partition), committed) in pending {
            let current = self.get(&group, &topic, partition);
            let is_latest = current.is_none_or(|current| current.sequence < committed.sequence);
            if is_latest {
                self.put(&group, &topic, partition, committed);
            }
        }
    }

    /// Returns a group's committed offset for a partition.
    #[must_use]
    pub fn get(&self, group: &str, topic: &str, partition: i32) -> Option<&CommittedOffset> {
        self.by_group.get(group)?.get(topic)?.get(&partition)
    }

    /// Returns the number of committed offsets.
    pub(crate) fn count(&self) -> u64 {
        self.by_group
            .values()
            .flat_map(BTreeMap::values)
            .map(|partitions| partitions.len() as u64)
            .sum()
    }

    /// Returns all committed offsets of a group.
    #[must_use]
    pub fn for_group(&self, group: &str) -> Option<&TopicOffsets> {
        self.by_group.get(group)
    }

    /// Returns whether an open transaction has a pending offset for this partition (KIP-447).
    #[must_use]
    pub fn is_unstable(&self, group: &str, topic: &str, partition: i32) -> bool {
        !self.pending_keys.is_empty()
            && self
                .pending_keys
                .get(&(group.into(), topic.into(), partition))
                > 0
    }

    pub(crate) fn has_open_transaction(&self, group: &str) -> bool {
        self.pending_partitions(group).next().is_some()
    }

    /// Returns the partitions for which a group has offsets in open transactions.
    fn pending_partitions(&self, group: &str) -> impl Iterator<Item = (&str, i32)> {
        let keys = self
            .pending_keys
            .keys_from((group.into(), Box::default(), i32::MIN));
        keys.map_while(move |(of_group, topic, partition)| {
            (**of_group == *group).then_some((&**topic, *partition))
        })
    }

    /// Returns the partitions for which a group has offsets, including those in open transactions.
    pub(crate) fn group_partitions(&self, group: &str) -> BTreeSet<(&str, i32)> {
        let mut topic_partitions: BTreeSet<(&str, i32)> = BTreeSet::new();
        for (topic, partitions) in self.by_group.get(group).into_iter().flatten() {
            topic_partitions.extend(partitions.keys().map(|partition| (&**topic, *partition)));
        }

        topic_partitions.extend(self.pending_partitions(group));
        topic_partitions
    }

    /// Returns tombstones for all offsets of a group, including those in open transactions.
    pub(crate) fn group_tombstones(&self, group: &str) -> Vec<Record> {
        self.group_partitions(group)
            .into_iter()
            .map(|(topic, partition)| tombstone(group, topic, partition))
            .collect()
    }

    /// Returns tombstones for all committed offsets of a deleted topic. Offsets committed with a different topic ID get
    /// no tombstone, because they belong to another topic with the same name.
    pub(crate) fn topic_tombstones(&self, id: Uuid, topic: &str) -> Vec<Record> {
        self.tombstones_by_topic_id(topic, |committed| {
            committed == Uuid::ZERO || committed == id
        })
    }

    /// Returns tombstones for the offsets of earlier topics that had the name of the topic with this ID.
    pub(crate) fn predecessor_tombstones(&self, id: Uuid, topic: &str) -> Vec<Record> {
        self.tombstones_by_topic_id(topic, |committed| {
            committed != Uuid::ZERO && committed != id
        })
    }

    /// Returns the names and IDs of the topics that have offsets, including those in open transactions.
    pub(crate) fn topics(&self) -> BTreeSet<(&str, Uuid)> {
        let mut topics = BTreeSet::new();

        for (topic, partitions) in self.by_group.values().flatten() {
            for committed in partitions.values() {
                topics.insert((&**topic, committed.topic_id));
            }
        }

        for ((_, topic, _), committed) in self.pending.values().flatten() {
            topics.insert((&**topic, committed.topic_id));
        }

        topics
    }

    fn tombstones_by_topic_id(
        &self,
        topic: &str,
        is_obsolete: impl Fn(Uuid) -> bool,
    ) -> Vec<Record> {
        let mut records = Vec::new();

        for (group, topics) in &self.by_group {
            for (partition, committed) in topics.get(topic).into_iter().flatten() {
                if is_obsolete(committed.topic_id) {
                    records.push(tombstone(group, topic, *partition));
                }
            }
        }

        for ((group, pending_topic, partition), committed) in self.pending.values().flatten() {
            if **pending_topic != *topic || !is_obsolete(committed.topic_id) {
                continue;
            }

            // A tombstone deletes both the pending and the committed offset. If there is a committed one, the
            // loop above has already deleted it, or it is not obsolete and must stay.
            if self.get(group, topic, *partition).is_none() {
                records.push(tombstone(group, topic, *partition));
            }
        }

        records
    }
}

/// Returns the tombstone that deletes an offset.
pub(crate) fn tombstone(group: &str, topic: &str, partition: i32) -> Record {
    let key = OffsetCommitKey {
        group: Cow::Owned(group.to_owned()),
        topic: Cow::Owned(topic.to_owned()),
        partition,
    };
    Record::Offset(key, None)
}

#[cfg(test)]
mod tests;
