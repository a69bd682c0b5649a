//! Chooses group offsets with which no application skips input whose output a failover loses.
//!
//! An application writes its output before it commits its input, and nothing says to which partitions. Its offsets are
//! therefore safe only if every partition keeps the records that it had when they were read.

use super::MirrorCoordinator;
use super::recovery_points::{EXPIRATION_MS, STALE_AFTER_MS};
use crate::earlier_offsets::MissingEnds;
use crate::offsets::{GroupOffset, Groups};
use crate::stored::StoredPartition;
use protocol::mirror::is_exempt_from_rollback;
use std::collections::{BTreeMap, BTreeSet};
use types::TopicPartition;

/// The offsets from which groups can continue after a failover.
pub(super) struct FailoverOffsets<'a> {
    /// The source's offsets at the last contact.
    latest: &'a Groups,
    /// The offsets that match the transactions of the recovery point, if the mirror has both.
    transactional: Option<&'a Groups>,
    /// The latest offsets whose output survives, wherever it was written.
    settled: Option<&'a Groups>,
    /// The groups that commit in no transaction.
    plain_groups: &'a BTreeSet<String>,
}

impl FailoverOffsets<'_> {
    /// Returns the offset of each group in a partition. A group without one must read the partition again.
    pub(super) fn of_partition(&self, name: &TopicPartition) -> BTreeMap<String, GroupOffset> {
        let mut offsets = BTreeMap::new();

        for id in self.latest.keys() {
            if let Some(offset) = self.offset(id, name) {
                offsets.insert(id.clone(), offset.clone());
            }
        }
        offsets
    }

    /// Returns whether a group gets the offsets that match the transactions of the recovery point.
    fn is_transactional(&self, group: &str) -> bool {
        self.transactional.is_some() && !self.plain_groups.contains(group)
    }

    fn offset(&self, group: &str, name: &TopicPartition) -> Option<&GroupOffset> {
        if self.is_transactional(group) {
            return offset_in(self.transactional?, group, name);
        }

        let settled = offset_in(self.settled?, group, name)?;
        let latest = offset_in(self.latest, group, name)?;

        // The group may have been reset at the source since.
        Some(std::cmp::min_by_key(latest, settled, |one| one.offset))
    }
}

impl MirrorCoordinator {
    /// Returns the offsets that a failover would give the groups now.
    pub(super) fn failover_offsets(&self) -> FailoverOffsets<'_> {
        let latest = &self.stored.groups;
        let point = self.stored.recovery_point.as_ref();

        let settled = if self.keeps_all_output() {
            Some(latest)
        } else {
            self.settled_offsets().map(|(_, groups)| groups)
        };
        let has_transactions = self.has_transactions() || self.has_departing_transactions();

        FailoverOffsets {
            latest,
            transactional: point
                .filter(|_| has_transactions)
                .map(|point| &point.groups),
            settled,
            plain_groups: &self.stored.plain_groups,
        }
    }

    /// Returns whether a failover would keep every record that the source had when its groups were last read.
    pub(super) fn keeps_all_output(&self) -> bool {
        let is_complete = |(name, partition): (&TopicPartition, &StoredPartition)| {
            let is_caught_up = partition.caught_up_time == self.stored.source_contact_time;
            let is_kept = is_caught_up && !self.may_lose_transaction(name, partition);

            is_kept || is_exempt_from_rollback(&name.topic)
        };

        !self.stored.is_last_sample_inconsistent && self.stored.partitions.iter().all(is_complete)
    }

    /// Returns whether a failover may remove or abort a transaction in a partition.
    fn may_lose_transaction(&self, name: &TopicPartition, partition: &StoredPartition) -> bool {
        let leader = self.leaders.get(name);
        let mut fragments = leader.into_iter().flat_map(|leader| &leader.transactions);
        let has_open_transaction = fragments.any(|fragment| fragment.marker_offset < 0);

        has_open_transaction || self.has_later_commits(name, partition)
    }

    /// Returns the time and the group offsets of the latest recovery point that every partition has reached.
    fn settled_offsets(&self) -> Option<(i64, &Groups)> {
        let point = self.stored.recovery_point.as_ref()?;
        if self.ends_missing_at_point().is_empty() {
            return Some((point.time, &point.groups));
        }

        let earlier = point.earlier_offsets.reached()?;
        Some((earlier.time, &earlier.groups))
    }

    /// Returns the offsets of the recovery point that partitions have not reached.
    pub(super) fn ends_missing_at_point(&self) -> MissingEnds {
        let mut missing = MissingEnds::new();

        for (name, partition) in &self.stored.partitions {
            if let Some(point) = &partition.recovery
                && partition.mirrored_end < point.offset
                && !is_exempt_from_rollback(&name.topic)
            {
                missing.insert(name.clone(), point.offset);
            }
        }
        missing
    }

    /// Returns why no offset is certainly right for some group. It needs those of the recovery point if it commits in
    /// transactions, and older ones if it has written to a lagging partition without them.
    pub(super) fn ambiguous_group_reason(&self) -> Option<String> {
        let point = self.stored.recovery_point.as_ref()?;
        let (lagging, _) = self.ends_missing_at_point().pop_first()?;
        let settled = self.settled_offsets().map(|(_, groups)| groups);

        let (id, _) = point.groups.iter().find(|(id, group)| {
            let has_advanced = settled.and_then(|groups| groups.get(*id)) != Some(*group);
            has_advanced && !self.stored.plain_groups.contains(*id)
        })?;
        Some(format!(
            "{lagging} lacks records from before the recovery point, so group {id} would skip input if it has \
             written them"
        ))
    }

    /// Returns why the default failover of the included topics needs a decision about group offsets, if it does.
    pub(super) fn offsets_refusal(&self, is_included: impl Fn(&str) -> bool) -> Option<String> {
        self.stored.recovery_point.as_ref()?;
        let offsets = self.failover_offsets();

        for (id, group) in &self.stored.groups {
            for (name, latest) in &group.offsets {
                if !is_included(&name.topic) {
                    continue;
                }

                if offsets.settled.is_none() && !offsets.is_transactional(id) {
                    let (lagging, _) = self.ends_missing_at_point().pop_first()?;
                    return Some(format!(
                        "{lagging} lacks records from before the recovery point, and no earlier offsets of group {id} \
                         are known. Choose --transactions recovery-point, with which it reads all its input again, or \
                         keep-all, with which it skips the input whose output is missing"
                    ));
                }

                if is_repartition_topic_of(id, name)
                    && self.lacks_input(name, offsets.offset(id, name), latest)
                {
                    return Some(format!(
                        "group {id} would skip input, because it has deleted records of {name} whose results may not \
                         have been mirrored. Choose --transactions recovery-point or keep-all, and reset that \
                         application if you need exact results"
                    ));
                }
            }
        }
        None
    }

    /// Returns whether a partition lacks records that a group must read again to get from `offset` to `latest`.
    fn lacks_input(
        &self,
        name: &TopicPartition,
        offset: Option<&GroupOffset>,
        latest: &GroupOffset,
    ) -> bool {
        let (Some(partition), Some(leader)) =
            (self.stored.partitions.get(name), self.leaders.get(name))
        else {
            return false;
        };

        let first_needed = match (offset, &partition.recovery) {
            (Some(offset), _) => offset.offset,
            (None, Some(point)) => point.source_start.unwrap_or(0),
            (None, None) => 0,
        };
        first_needed < leader.log_start_offset.min(latest.offset)
    }

    /// Returns the offset to which an application would return in its repartition topic, if a partition has not reached
    /// the recovery point. Like that point, these offsets hold records back for at most an hour.
    pub(super) fn earlier_repartition_offset(&self, name: &TopicPartition) -> Option<i64> {
        let point = self.stored.recovery_point.as_ref()?;
        let earlier = point.earlier_offsets.reached()?;
        if point.time - earlier.time >= EXPIRATION_MS {
            return None;
        }

        let ids = earlier.groups.keys();
        ids.filter(|id| is_repartition_topic_of(id, name))
            .filter_map(|id| Some(offset_in(&earlier.groups, id, name)?.offset))
            .min()
    }

    /// Returns a warning if a failover would make groups repeat more than a few seconds of their work.
    pub(super) fn old_offsets_note(&self) -> Option<String> {
        let (time, groups) = self.settled_offsets()?;
        let age_ms = self.stored.source_contact_time? - time;
        if age_ms < STALE_AFTER_MS || *groups == self.stored.groups || self.keeps_all_output() {
            return None;
        }

        Some(format!(
            "a failover would return groups to their offsets of {} s ago, so that they skip no input whose output is \
             missing here. With --transactions keep-all, they keep their latest offsets",
            age_ms / 1_000
        ))
    }
}

fn offset_in<'a>(groups: &'a Groups, id: &str, name: &TopicPartition) -> Option<&'a GroupOffset> {
    groups.get(id)?.offsets.get(name)
}

fn is_repartition_topic_of(group: &str, name: &TopicPartition) -> bool {
    name.topic.starts_with(group) && config::is_repartition_topic(&name.topic)
}
