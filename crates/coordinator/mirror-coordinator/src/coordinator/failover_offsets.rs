//! Chooses group offsets with which no application skips input whose output a failover loses.
//!
//! An application writes its output before it commits its input, and nothing says to which partitions. Its offsets are
//! therefore safe only if every partition keeps the records that it had when they were read.

use super::MirrorCoordinator;
use super::recovery_points::STALE_AFTER_MS;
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

    fn offset(&self, group: &str, name: &TopicPartition) -> Option<&GroupOffset> {
        if let Some(at_point) = self.transactional
            && !self.plain_groups.contains(group)
        {
            return offset_in(at_point, group, name);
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
