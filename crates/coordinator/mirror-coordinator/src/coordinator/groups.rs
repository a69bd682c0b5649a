//! Decides which offsets the groups get on this cluster.

use super::MirrorCoordinator;
use crate::stored::{GroupOffset, GroupOffsets, Groups, PartitionName};
use metadata::Mirror;
use protocol::mirror::{CutoverKind, MirrorPartitionState, MirrorState};
use std::collections::BTreeMap;
use types::CollectMap;

impl MirrorCoordinator {
    /// Returns the source's group offsets, lowered to the records that this cluster has.
    ///
    /// A mirror with transactions uses the offsets of the recovery point, because later ones would skip input whose
    /// output a failover removes. For the same reason, a failover restarts a group that had no offset then.
    #[must_use]
    pub fn group_targets(&self, mirror: &Mirror) -> Groups {
        let is_stopping = mirror.state == MirrorState::Stopping;
        let point = self
            .stored
            .recovery_point
            .as_ref()
            .filter(|_| mirror.cutover != CutoverKind::DiscardAll);
        let rolls_back = (is_stopping || point.is_some())
            && mirror.cutover != CutoverKind::KeepAll
            && self.has_transactions();
        let target = |id: &String, name: &PartitionName, latest: &GroupOffset| {
            let leader = self.leaders.get(name)?;
            let is_ready = if is_stopping {
                leader.state == MirrorPartitionState::Stopped.name()
            } else {
                leader.is_verified
            };
            let at_point = || point?.groups.get(id)?.offsets.get(name).cloned();
            let offset = if rolls_back {
                at_point().or(is_stopping.then(|| GroupOffset::at(leader.log_start_offset)))?
            } else {
                latest.clone()
            };
            is_ready.then(|| (name.clone(), lower_to(offset, leader.mirrored_end_offset)))
        };
        let groups = self.stored.groups.iter().map(|(id, group)| {
            let offsets = group
                .offsets
                .iter()
                .filter_map(|(name, latest)| target(id, name, latest))
                .collect_map();
            (
                id.clone(),
                GroupOffsets {
                    is_share_group: group.is_share_group,
                    offsets,
                },
            )
        });
        groups
            .filter(|(_, group)| !group.offsets.is_empty())
            .collect_map()
    }

    /// Returns the offsets to commit for a group that has the `current` ones on this cluster. A group that has consumed
    /// beyond the copied offsets here keeps its progress, except for the progress that predates a failback.
    pub fn plan_group_commit(
        &mut self,
        group: &str,
        targets: &GroupOffsets,
        current: &BTreeMap<PartitionName, GroupOffset>,
        is_failback: bool,
    ) -> GroupOffsets {
        let mut offsets = BTreeMap::new();
        for (name, target) in &targets.offsets {
            let current = current.get(name);
            let highest = self
                .stored
                .highest_copied_offsets
                .entry((group.to_owned(), name.clone()));
            let highest = highest.or_insert(
                current
                    .filter(|_| is_failback)
                    .map_or(0, |current| current.offset),
            );
            *highest = target.offset.max(*highest);
            let stopped = self
                .leaders
                .get(name)
                .filter(|leader| leader.state == MirrorPartitionState::Stopped.name());
            let next = match current.filter(|current| current.offset > *highest) {
                Some(own) => lower_to(
                    own.clone(),
                    stopped.map_or(i64::MAX, |leader| leader.log_end_offset),
                ),
                None => target.clone(),
            };
            if stopped.is_some() && next != *target {
                let note = format!(
                    "group {group} keeps the later offsets that it has committed on this cluster"
                );
                self.stored.cutover_notes.insert(note);
            }
            if current != Some(&next) {
                offsets.insert(name.clone(), next);
            }
        }
        GroupOffsets {
            is_share_group: targets.is_share_group,
            offsets,
        }
    }

    /// Returns whether a group with the `current` offsets on this cluster reads a mirrored partition for which the
    /// source has no offset of that group. The mirror cannot replace such an offset.
    #[must_use]
    pub fn has_offset_unknown_to_source(
        &self,
        group: &str,
        current: &BTreeMap<PartitionName, GroupOffset>,
    ) -> bool {
        let at_source = self.stored.groups.get(group);

        current.keys().any(|name| {
            let is_mirrored = self.stored.partitions.contains_key(name);
            let is_known = at_source.is_some_and(|group| group.offsets.contains_key(name));
            is_mirrored && !is_known
        })
    }

    /// Reports a group that cannot continue from the recovery point, because a partition has skipped past it. Kafka
    /// Streams deletes repartition records soon after it has processed them, so a short lag is enough for that.
    pub(super) fn check_group_inputs(&mut self) {
        let is_skipped = |name: &&PartitionName| {
            let point = self
                .stored
                .partitions
                .get(*name)
                .and_then(|partition| partition.recovery.as_ref());
            point
                .zip(self.leaders.get(*name))
                .is_some_and(|(point, leader)| leader.log_start_offset > point.offset)
        };
        let skipped = self
            .stored
            .groups
            .iter()
            .find_map(|(id, group)| Some((id, group.offsets.keys().find(is_skipped)?)));
        let Some((id, (topic, _))) = skipped.filter(|_| self.has_transactions()) else {
            return;
        };
        self.stored
            .recovery_point
            .iter_mut()
            .for_each(|point| point.has_exact_groups = false);
        self.stored.cutover_notes.insert(format!(
            "the recovery point lacks input of group {id}: the source deleted records of topic {topic} before they \
             were mirrored, so the group's results may be incomplete after a failover"
        ));
    }

    /// Forgets the copied offsets of the groups and partitions that the source no longer has.
    pub(super) fn forget_deleted_groups(&mut self) {
        let groups = &self.stored.groups;
        let exists = |id: &String, name: &PartitionName| {
            groups
                .get(id)
                .is_some_and(|group| group.offsets.contains_key(name))
        };
        self.stored
            .highest_copied_offsets
            .retain(|(id, name), _| exists(id, name));
    }
}

fn lower_to(offset: GroupOffset, end: i64) -> GroupOffset {
    if offset.offset > end {
        GroupOffset {
            offset: end,
            leader_epoch: -1,
            ..offset
        }
    } else {
        offset
    }
}
