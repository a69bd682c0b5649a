//! Invariants that relate the cluster metadata to the replicas. A leader candidate is a member of the ISR or of the
//! eligible leader replicas (ELR). The IDs refer to docs/internals/invariants.md.
//!
//! - Every leader candidate has all acknowledged records (I1, I3).
//! - A leader waits for all candidates before it commits records (I4).
//! - Acknowledged records are on two disks (I10).
//! - All nodes replay the metadata log to the same state (I7).
//! - The ISR and the ELR of each partition are consistent (I8).

use crate::partition_keys::{key_of, partition_key};
use metadata::{MetadataImage, PartitionRegistration};
use server::PartitionView;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use types::{NodeId, Offset, TopicIdPartition, Uuid};

/// `min.insync.replicas` of every topic of a cluster.
const MIN_ISR: usize = 2;

#[derive(Debug, Default)]
pub(crate) struct ReplicationInvariants {
    /// For each offset of the metadata log, the first metadata image that any node published at that offset.
    images: BTreeMap<Offset, Arc<MetadataImage>>,
    /// The latest metadata image that each machine's node has published.
    latest_images: BTreeMap<usize, Arc<MetadataImage>>,
    /// The highest high watermark of the metadata log on any node.
    committed: Offset,
    partitions: BTreeMap<TopicIdPartition, AcknowledgedRecords>,
}

/// The acknowledged records of one partition. A record below a leader's high watermark counts as acknowledged, whether
/// or not a response has reached its producer. This includes compacted and internal topics, which have no log model.
#[derive(Debug, Default)]
struct AcknowledgedRecords {
    /// The end offset of the acknowledged records.
    end: Offset,
    /// Every replica that may become leader (a member of the ISR or ELR in the newest metadata image) must have all
    /// records before this offset.
    required_end: Offset,
    /// Acknowledged end offsets that the members of the ISR and ELR are not yet required to have reached.
    pending: VecDeque<PendingRequirement>,
    /// The highest durable end offset that each machine has reached.
    durable_end_offsets: BTreeMap<usize, Offset>,
    /// Whether the partition has ever had only one replica.
    had_single_replica: bool,
}

/// An end offset that the leader candidates must have reached, once a metadata image is recent enough. An older image
/// may still list a node that had left the ISR before the acknowledgement.
#[derive(Clone, Copy, Debug)]
struct PendingRequirement {
    /// The high watermark of the metadata log at the time of the acknowledgement.
    metadata_end: Offset,
    end: Offset,
}

impl AcknowledgedRecords {
    /// Returns whether records were acknowledged since the last durability check.
    fn has_unchecked_records(&self) -> bool {
        let checked_end = self
            .pending
            .back()
            .map_or(self.required_end, |last| last.end);
        self.end > checked_end
    }

    fn check_disk_count(&self) -> Result<(), String> {
        let required_count = if self.had_single_replica { 1 } else { MIN_ISR };
        let durable_ends = self.durable_end_offsets.values();
        let disk_count = durable_ends.filter(|durable| **durable >= self.end).count();

        if disk_count < required_count {
            return Err(format!(
                "is acknowledged up to {}, but those records are on only {disk_count} disks",
                self.end
            ));
        }
        Ok(())
    }
}

impl ReplicationInvariants {
    /// Checks the metadata image that a node has published. `committed` is the high watermark of the node's metadata
    /// log.
    pub(crate) fn check_metadata(
        &mut self,
        at: usize,
        image: &Arc<MetadataImage>,
        committed: Offset,
    ) -> Result<(), String> {
        self.committed = self.committed.max(committed);
        if self
            .latest_images
            .insert(at, Arc::clone(image))
            .is_some_and(|last| Arc::ptr_eq(&last, image))
        {
            return Ok(());
        }
        let offset = image.provenance().offset;
        let first = self
            .images
            .entry(offset)
            .or_insert_with(|| Arc::clone(image));
        if first.topics() != image.topics() || !first.brokers().eq(image.brokers()) {
            return Err(format!(
                "I7: node {} has different metadata at offset {offset} than another node",
                at + 1
            ));
        }
        for topic in image.topics().iter() {
            for (index, partition) in topic.partitions_from(0) {
                self.partitions
                    .entry(partition_key(topic.id(), index))
                    .or_default()
                    .had_single_replica |= partition.original_replication_factor() == 1;
                if !has_valid_elr(partition) || !leader_candidates_are_replicas(partition) {
                    return Err(format!(
                        "I8: the replicas, ISR and ELR of {}-{index} are inconsistent: {partition:?}",
                        topic.name()
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns whether the replica on machine `at` is in the ISR or ELR of the newest metadata image.
    pub(crate) fn is_candidate(&self, at: usize, key: TopicIdPartition) -> bool {
        let topic = self
            .images
            .last_key_value()
            .and_then(|(_, image)| image.topics().by_id(key.topic_id));
        let node = NodeId(at as i32 + 1);
        topic
            .and_then(|topic| topic.partition(key.partition.0))
            .is_some_and(|one| one.isr.contains(&node) || one.elr.contains(&node))
    }

    /// Checks a replica's state. If the disk of the replica's machine was replaced by an empty one, `new_disk` is the
    /// ID of the first log directory on the new disk. `is_damage_unknown` is set if the replica is damaged and
    /// the controller cannot know that yet.
    pub(crate) fn check_replica(
        &mut self,
        at: usize,
        view: &PartitionView,
        new_disk: Option<Uuid>,
        is_damage_unknown: bool,
    ) -> Result<(), String> {
        let key = key_of(view);
        let promised = self.partitions.entry(key).or_default();
        let durable = promised.durable_end_offsets.entry(at).or_default();
        *durable = view.durable_end_offset.max(*durable);
        let Some((_, image)) = self.images.last_key_value() else {
            return Ok(());
        };
        let Some(newest) = image
            .topics()
            .by_id(key.topic_id)
            .and_then(|topic| topic.partition(key.partition.0))
        else {
            return Ok(());
        };
        let node = NodeId(at as i32 + 1);
        // The controller only learns that a disk was replaced when the broker next registers. Until then, the empty
        // replica may still be listed in the ISR or ELR.
        let is_loss_unknown = new_disk.is_some_and(|disk| {
            image
                .broker(node)
                .is_none_or(|known| !known.record.log_dirs.contains(&disk))
        });
        let mut candidates = newest.isr.iter().chain(&newest.elr);
        let is_candidate = candidates.clone().any(|candidate| *candidate == node);
        if is_candidate
            && !is_loss_unknown
            && !is_damage_unknown
            && view.log_end < promised.required_end
        {
            let end = view.log_end;
            let confirmed = promised.required_end;
            return Err(format!(
                "I3: the log of node {} ends at {end}, but records up to {confirmed} are acknowledged and it is a leader candidate in {newest:?}",
                at + 1
            ));
        }
        let may_commit = !view.maximal_isr.is_empty() && view.leader_epoch == newest.leader_epoch;
        let is_no_older = newest.partition_epoch >= view.partition_epoch;
        if may_commit && is_no_older && !candidates.all(|node| view.maximal_isr.contains(node)) {
            return Err(format!(
                "I4: the leader waits only for {:?}, not for all leader candidates in {newest:?}",
                view.maximal_isr
            ));
        }
        Ok(())
    }

    /// Records that the records of a partition before `end` are acknowledged.
    pub(crate) fn on_acknowledged(&mut self, key: TopicIdPartition, end: Offset) {
        let records = self.partitions.entry(key).or_default();
        records.end = records.end.max(end);
    }

    /// Returns the end offset of a partition's acknowledged records.
    pub(crate) fn acknowledged_end(&self, key: TopicIdPartition) -> Offset {
        self.partitions
            .get(&key)
            .map_or(Offset::ZERO, |records| records.end)
    }

    /// Checks that the acknowledged records are on enough disks. The state of every node must have been checked since
    /// the records were acknowledged.
    pub(crate) fn check_acked_durability(&mut self) -> Result<(), String> {
        let Some((image_offset, image)) = self.images.last_key_value() else {
            return Ok(());
        };
        let published_end = image_offset.plus(1);

        for (key, records) in &mut self.partitions {
            if records.has_unchecked_records() {
                records.pending.push_back(PendingRequirement {
                    metadata_end: self.committed,
                    end: records.end,
                });

                // A sync that completes after its topic's deletion still acknowledges records, but no node reports the
                // replica anymore, so its disk would not be counted.
                if let Some(topic) = image.topics().by_id(key.topic_id) {
                    records.check_disk_count().map_err(|reason| {
                        format!("I10: {}-{} {reason}", topic.name(), key.partition.0)
                    })?;
                }
            }

            let is_due = |pending: &mut PendingRequirement| pending.metadata_end <= published_end;
            while let Some(due) = records.pending.pop_front_if(is_due) {
                records.required_end = due.end;
            }
        }
        Ok(())
    }
}

/// Returns whether ISR and ELR are disjoint, and the ELR is empty while the ISR is large enough.
fn has_valid_elr(partition: &PartitionRegistration) -> bool {
    let has_enough = partition.isr.len() >= MIN_ISR.min(partition.original_replication_factor());
    partition
        .elr
        .iter()
        .all(|node| !has_enough && !partition.isr.contains(node))
}

/// Returns whether the leader and all members of the ISR and ELR are in the partition's replica list. This is required
/// because a node deletes partitions for which it is not a replica.
fn leader_candidates_are_replicas(partition: &PartitionRegistration) -> bool {
    let leader = [partition.leader]
        .into_iter()
        .filter(|leader| *leader != NodeId::NONE);
    let candidates = partition
        .isr
        .iter()
        .chain(&partition.elr)
        .chain(&partition.last_known_elr);
    candidates
        .copied()
        .chain(leader)
        .all(|node| partition.replicas.contains(&node))
}
