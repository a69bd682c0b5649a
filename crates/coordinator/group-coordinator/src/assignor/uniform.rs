//! Uniform assignor for groups whose members all have the same subscription. Members' partition counts differ by at
//! most one. Within that constraint, each member keeps as many of its current partitions as possible.

use super::{GroupAssignment, GroupSpec, TopicPartitions};
use std::collections::{BTreeMap, BTreeSet};
use types::{PartitionId, TopicIdPartition, Uuid};

/// The member index of each partition's owner, by topic ID and partition index.
type OwnersByTopic = BTreeMap<Uuid, Vec<Option<usize>>>;

/// Lets each member keep partitions up to its quota, and fills the quotas with the remaining partitions.
pub(super) fn assign(group: &GroupSpec<'_>) -> GroupAssignment {
    let owners = current_owners(group);
    if owners.is_empty() {
        return GroupAssignment::new();
    }

    let partition_count: usize = owners.values().map(Vec::len).sum();
    let mut quotas = Quotas::new(partition_count, group.members.len());

    let mut free = unowned_partitions(&owners);
    let mut retained_by_member = Vec::with_capacity(group.members.len());
    for (index, member) in group.members.values().enumerate() {
        let (retained, unfilled) =
            retain_partitions(index, member.assigned, quotas.offer(), &owners, &mut free);
        let missing = quotas.settle(unfilled);
        retained_by_member.push((retained, missing));
    }

    let mut free = free.into_iter();
    let mut assignment = GroupAssignment::new();
    for (id, (mut assigned, missing)) in group.members.keys().zip(retained_by_member) {
        for TopicIdPartition {
            topic_id,
            partition,
        } in free.by_ref().take(missing)
        {
            assigned.entry(topic_id).or_default().insert(partition.0);
        }
        assignment.insert((*id).to_owned(), assigned);
    }

    assignment
}

/// Divides partitions among members, one member at a time. If they do not divide evenly, some members get one extra.
struct Quotas {
    min_quota: usize,
    extras_left: usize,
    /// The members whose quota is not settled yet, including the current one.
    members_left: usize,
}

impl Quotas {
    fn new(partition_count: usize, member_count: usize) -> Self {
        Self {
            min_quota: partition_count / member_count,
            extras_left: partition_count % member_count,
            members_left: member_count,
        }
    }

    /// Returns the most partitions that the current member may keep.
    fn offer(&self) -> usize {
        if self.extras_left > 0 {
            self.min_quota + 1
        } else {
            self.min_quota
        }
    }

    /// Fixes the quota of the current member, which owns `unfilled` partitions fewer than it was offered, and moves on
    /// to the next member. Returns how many more partitions the member gets.
    ///
    /// An extra partition preferably goes to a member that already owns enough partitions to fill the larger quota. Any
    /// other member leaves it to a later member, provided that enough members remain to take all the extras.
    fn settle(&mut self, unfilled: usize) -> usize {
        self.members_left -= 1;
        if self.extras_left == 0 {
            return unfilled;
        }

        let later_members_can_take_extras = self.members_left >= self.extras_left;
        if unfilled > 0 && later_members_can_take_extras {
            return unfilled - 1;
        }

        self.extras_left -= 1;
        unfilled
    }
}

fn unowned_partitions(owners: &OwnersByTopic) -> Vec<TopicIdPartition> {
    let mut unowned = Vec::new();
    for (topic, topic_owners) in owners {
        for (partition, owner) in (0_i32..).zip(topic_owners) {
            if owner.is_none() {
                unowned.push(TopicIdPartition {
                    topic_id: *topic,
                    partition: PartitionId(partition),
                });
            }
        }
    }

    unowned
}

/// Returns, for each topic, the member index of each partition's current owner. If two members hold the same partition,
/// the first is the owner. This can happen after an upgrade from a classic group, whose leader may have assigned the
/// partition twice.
fn current_owners(group: &GroupSpec<'_>) -> OwnersByTopic {
    let mut owners = OwnersByTopic::new();

    // All members have the same subscription.
    if let Some(first_member) = group.members.values().next() {
        for topic in first_member.topics {
            owners.insert(*topic, vec![None; group.partition_count(*topic)]);
        }
    }

    for (index, member) in group.members.values().enumerate() {
        for (topic, partitions) in member.assigned {
            let Some(topic_owners) = owners.get_mut(topic) else {
                continue;
            };

            for partition in partitions {
                if let Ok(partition) = usize::try_from(*partition)
                    && let Some(owner) = topic_owners.get_mut(partition)
                    && owner.is_none()
                {
                    *owner = Some(index);
                }
            }
        }
    }

    owners
}

/// Lets a member keep up to `quota` of its current partitions, and adds the rest to `free`. Returns the kept partitions
/// and the number of additional partitions that the member needs to reach its quota.
fn retain_partitions(
    index: usize,
    assigned: &TopicPartitions,
    mut quota: usize,
    owners: &OwnersByTopic,
    free: &mut Vec<TopicIdPartition>,
) -> (TopicPartitions, usize) {
    let mut retained = TopicPartitions::new();
    for (topic, partitions) in assigned {
        let Some(topic_owners) = owners.get(topic) else {
            continue;
        };

        let mut kept = BTreeSet::new();
        for &partition in partitions {
            if owner_of(topic_owners, partition) != Some(index) {
                continue;
            }

            if quota > 0 {
                kept.insert(partition);
                quota -= 1;
            } else {
                free.push(TopicIdPartition {
                    topic_id: *topic,
                    partition: PartitionId(partition),
                });
            }
        }

        if !kept.is_empty() {
            retained.insert(*topic, kept);
        }
    }

    (retained, quota)
}

/// Returns the member index of a partition's owner, or `None` if the partition has none or does not exist.
fn owner_of(topic_owners: &[Option<usize>], partition: i32) -> Option<usize> {
    let partition = usize::try_from(partition).ok()?;
    *topic_owners.get(partition)?
}
