//! Tells the group offsets that a mirror has copied from those that a group has committed on this cluster.
//!
//! The group coordinator marks each copy in the offset's own record, and refuses to replace an unmarked offset with
//! one. A share group has no such record. Its start offset is a copy if the mirror has set that value, and no leader
//! has delivered from it.

use crate::offsets::GroupOffset;
use crate::partition_keys;
use protocol::mirror::OffsetCommitMode;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::TopicPartition;

/// The number of start offsets that are remembered for each share-partition. A request that has timed out can still
/// take effect after a later one.
const MAX_SHARE_STARTS: usize = 4;
/// The number of entries above which those of groups that the source has deleted are forgotten.
const MAX_RETAINED_ENTRIES: usize = 100_000;

/// A group ID and a partition.
pub(crate) type GroupPartition = (String, TopicPartition);
/// The offsets that one group has on this cluster.
pub type LocalOffsets = BTreeMap<TopicPartition, LocalOffset>;

/// Where an offset came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetOrigin {
    /// A mirror has copied it.
    Source,
    /// A member or an operator has committed it on this cluster.
    ThisCluster,
}

/// An offset on this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalOffset {
    /// The offset.
    pub committed: GroupOffset,
    /// The origin according to the group's coordinator. For a share group, `Source` only means that no leader has
    /// delivered from this offset.
    pub origin: OffsetOrigin,
}

/// The changes to the offsets of one group.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct GroupCommit {
    /// Whether these are the start offsets of a share group.
    pub is_share_group: bool,
    /// The offsets to commit.
    pub offsets: BTreeMap<TopicPartition, (GroupOffset, OffsetCommitMode)>,
    /// The copies to delete, because the source's group no longer has an offset there.
    pub deletions: Vec<TopicPartition>,
}

/// What a mirror must know about offsets beyond their marks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OffsetOrigins {
    /// From builds that did not mark their copies: the highest offset that such a build may have committed.
    #[serde(with = "partition_keys::map")]
    pub(crate) highest_copied_offsets: BTreeMap<GroupPartition, i64>,
    /// The offsets that a failback has replaced once. Later commits on this cluster are kept.
    #[serde(default, with = "partition_keys::set")]
    failed_back_offsets: BTreeSet<GroupPartition>,
    /// The last start offsets that the mirror has requested for each share-partition, oldest first.
    #[serde(default, with = "partition_keys::map")]
    share_starts: BTreeMap<GroupPartition, Vec<i64>>,
}

impl OffsetOrigins {
    pub(crate) fn origin(
        &self,
        key: &GroupPartition,
        local: &LocalOffset,
        is_share_group: bool,
    ) -> OffsetOrigin {
        let was_requested = |starts: &Vec<i64>| starts.contains(&local.committed.offset);

        if is_share_group && !self.share_starts.get(key).is_some_and(was_requested) {
            return OffsetOrigin::ThisCluster;
        }
        local.origin
    }

    /// Returns whether the mirror may replace an offset that is not known as a copy.
    pub(crate) fn may_replace(&self, key: &GroupPartition, offset: i64, is_failback: bool) -> bool {
        match self.highest_copied_offsets.get(key) {
            Some(highest) => offset <= *highest,
            None => is_failback && !self.failed_back_offsets.contains(key),
        }
    }

    /// Records a start offset before it is requested. However many requests fail, `current_start` stays known as a copy
    /// if it is one.
    pub(crate) fn on_share_start(
        &mut self,
        key: GroupPartition,
        start: i64,
        mode: OffsetCommitMode,
        current_start: Option<i64>,
    ) {
        if mode == OffsetCommitMode::Own {
            self.share_starts.remove(&key);
            return;
        }

        let starts = self.share_starts.entry(key).or_default();
        starts.retain(|known| *known != start);
        starts.push(start);
        if starts.len() > MAX_SHARE_STARTS {
            let is_oldest_current = Some(starts[0]) == current_start;
            let oldest_unused = if is_oldest_current { 1 } else { 0 };
            starts.remove(oldest_unused);
        }
    }

    /// Records that an offset is now either a marked copy, or the group's own for good.
    pub(crate) fn on_synced(&mut self, key: GroupPartition, is_failback: bool) {
        self.highest_copied_offsets.remove(&key);
        if is_failback {
            self.failed_back_offsets.insert(key);
        }
    }

    /// Bounds the entries. Those of deleted groups stay while there is room, because a group can be created again.
    pub(crate) fn prune(&mut self, is_at_source: impl Fn(&GroupPartition) -> bool) {
        if self.failed_back_offsets.len() + self.share_starts.len() > MAX_RETAINED_ENTRIES {
            self.failed_back_offsets.retain(&is_at_source);
            self.share_starts.retain(|key, _| is_at_source(key));
        }
    }
}
