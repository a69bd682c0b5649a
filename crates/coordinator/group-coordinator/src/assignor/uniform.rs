//! Uniform assignor for groups whose members all have the same subscription. Members' partition counts differ by at
//! most one. Within that constraint, each member keeps as many of its current partitions as possible.

use super::{GroupAssignment, GroupSpec, TopicPartitions};
use std::collections::{BTreeMap, BTreeSet};
use types::{CollectMap, Uuid};

/// An unassigned partition.
type UnassignedPartition = (Uuid, i32);

pub(super) fn assign(group: &GroupSpec<'_>) -> GroupAssignment {
    let holders = current_owners(group);
    if holders.is_empty() {
        return GroupAssignment::new();
    }
    let mut free: Vec<UnassignedPartition> = Vec::new();
    for (topic, holders) in &holders {
        let unheld = (0_i32..)
            .zip(holders)
            .filter(|(_, holder)| holder.is_none());
        free.extend(unheld.map(|(partition, _)| (*topic, partition)));
    }
    let count = group.members.len();
    let total: usize = holders.values().map(Vec::len).sum();
    let (least, mut extra) = (total / count, total % count);
    let mut members: Vec<TopicPartitions> = Vec::with_capacity(count);
    let mut unfilled: Vec<(usize, usize)> = Vec::new();
    for (index, member) in group.members.values().enumerate() {
        let may_have_extra = extra > 0;
        let quota = least + usize::from(may_have_extra);
        let (retained, left) =
            retain_partitions(index, member.assigned, quota, &holders, &mut free);
        members.push(retained);
        // If the partitions do not divide evenly, some members get one extra partition. Prefer to give it to members
        // that already own enough partitions to fill the larger quota. Any other member leaves the extra partition to a
        // later member, provided that enough members remain to take all the extras.
        let skips_extra = left > 0 && may_have_extra && count - index > extra;
        let left = left - usize::from(skips_extra);
        extra -= usize::from(may_have_extra && !skips_extra);
        if left > 0 {
            unfilled.push((index, left));
        }
    }
    let mut free = free.into_iter();
    for (index, left) in unfilled {
        for (topic, partition) in free.by_ref().take(left) {
            members[index].entry(topic).or_default().insert(partition);
        }
    }
    group
        .members
        .keys()
        .map(|id| (*id).to_owned())
        .zip(members)
        .collect()
}

/// Returns, for each topic, the member index of each partition's current owner. If two members hold the same partition,
/// the first is the owner. This can happen after an upgrade from a classic group, whose leader may have assigned the
/// partition twice.
fn current_owners(group: &GroupSpec<'_>) -> BTreeMap<Uuid, Vec<Option<usize>>> {
    let topics = group
        .members
        .values()
        .next()
        .into_iter()
        .flat_map(|member| member.topics);
    let mut holders: BTreeMap<Uuid, Vec<Option<usize>>> = topics
        .map(|topic| (*topic, vec![None; group.partition_count(*topic)]))
        .collect_map();
    for (index, member) in group.members.values().enumerate() {
        for (topic, partitions) in member.assigned {
            let Some(of_topic) = holders.get_mut(topic) else {
                continue;
            };
            for partition in partitions {
                let holder = usize::try_from(*partition)
                    .ok()
                    .and_then(|at| of_topic.get_mut(at));
                if let Some(holder @ None) = holder {
                    *holder = Some(index);
                }
            }
        }
    }
    holders
}

/// Lets a member keep up to `quota` of its current partitions, and adds the rest to `free`. Returns the kept partitions
/// and the number of additional partitions that the member needs to reach its quota.
fn retain_partitions(
    index: usize,
    assigned: &TopicPartitions,
    mut quota: usize,
    holders: &BTreeMap<Uuid, Vec<Option<usize>>>,
    free: &mut Vec<UnassignedPartition>,
) -> (TopicPartitions, usize) {
    let mut retained = TopicPartitions::new();
    for (topic, partitions) in assigned {
        let Some(holders) = holders.get(topic) else {
            continue;
        };
        let is_owned = |partition: &i32| {
            usize::try_from(*partition)
                .ok()
                .and_then(|at| holders.get(at))
                .is_some_and(|holder| *holder == Some(index))
        };
        let mut owned = partitions.iter().copied().filter(is_owned);
        let retained_ids: BTreeSet<i32> = owned.by_ref().take(quota).collect();
        quota -= retained_ids.len();
        free.extend(owned.map(|partition| (*topic, partition)));
        if !retained_ids.is_empty() {
            retained.insert(*topic, retained_ids);
        }
    }
    (retained, quota)
}
