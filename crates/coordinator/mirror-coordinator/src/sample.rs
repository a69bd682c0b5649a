//! A sample of the source's offsets.

use crate::offsets::Groups;
use crate::timeline::Timeline;
use std::collections::{BTreeMap, BTreeSet};
use types::TopicPartition;

/// The results of these steps, each of which starts after the previous one has completed on all brokers:
///
/// ```text
/// first round and log start offsets, group offsets, inner rounds and ongoing transactions, last round, producers
/// ```
///
/// A *round* lists high watermarks. The inner rounds may overlap each other.
#[derive(Clone, Debug, Default)]
pub struct SourceSample {
    /// The time before the first request.
    pub time: i64,
    /// The partitions whose topic still exists at the source.
    pub partitions: BTreeMap<TopicPartition, SampledPartition>,
    /// The mirrored topics that were deleted at the source.
    pub deleted_topics: BTreeSet<String>,
    /// The order of all rounds, and the transactions that were ongoing meanwhile.
    pub timeline: Timeline,
    /// The topics that the source has named in the transactions of each producer, whether they are mirrored or not.
    pub transaction_topics: BTreeMap<i64, BTreeSet<String>>,
    /// For each group of which it is known, all producers that may have committed its offsets in a transaction.
    pub offset_producers: BTreeMap<String, BTreeSet<i64>>,
    /// The offsets of the mirrored groups.
    pub groups: Groups,
    /// The groups among them that have members at the source.
    pub active_groups: Vec<String>,
    /// Whether all groups were read.
    pub has_all_groups: bool,
    /// Whether no transaction had pending offsets (KIP-447).
    pub has_stable_groups: bool,
    /// Whether every round is complete, all brokers agree on the cluster's members, and no partition has appeared.
    pub is_consistent: bool,
    /// Whether the source mirrors one of the topics from a third cluster. The order of the requests then proves
    /// nothing, because the source's partitions advance independently.
    pub is_from_mirror: bool,
}

impl SourceSample {
    /// Returns whether a group is known to have committed none of its offsets in a transaction.
    pub(crate) fn is_plain_group(&self, id: &str) -> bool {
        // A mirror commits the offsets of all groups without transactions.
        if self.is_from_mirror {
            return false;
        }

        if let Some(group) = self.groups.get(id)
            && group.is_share_group
        {
            return true;
        }

        let producers = self.offset_producers.get(id);
        producers.is_some_and(BTreeSet::is_empty)
    }
}

/// The offsets of one partition in a [`SourceSample`].
#[derive(Clone, Debug, Default)]
pub struct SampledPartition {
    /// The log start offset.
    pub start: Option<i64>,
    /// The high watermark in each round. A partition without known transactions is in only the first and the last.
    pub ends: Vec<i64>,
    /// The last stable offset after the last round. Requested only for a promotion.
    pub stable_end: Option<i64>,
    /// Whether the source knew no transactional producer of this partition after the last round.
    pub has_no_transactions: bool,
}

/// The progress of a share group in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharePosition {
    /// All records below this offset are finished.
    pub start: i64,
    /// The least number of finished records from `start` on. This cluster would deliver them again.
    pub finished_after_start: i64,
}

impl SampledPartition {
    /// Returns where a share group must continue, given the `start` offset and the `lag` that the source has reported
    /// after round 0.
    ///
    /// Apache Kafka's start offset is one acknowledgement behind, and it does not say which later records are finished.
    /// Without lag, all of them are.
    #[must_use]
    pub fn share_position(&self, start: i64, lag: Option<i64>) -> SharePosition {
        let finished = match (self.ends.first(), lag) {
            (Some(end), Some(lag)) => end.saturating_sub(start).saturating_sub(lag).max(0),
            _ => 0,
        };

        match lag {
            Some(0) => SharePosition {
                start: start + finished,
                finished_after_start: 0,
            },
            _ => SharePosition {
                start,
                finished_after_start: finished,
            },
        }
    }

    pub(crate) fn end(&self) -> Option<i64> {
        self.ends.last().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::SampledPartition;

    #[test]
    fn share_group_skips_its_last_acknowledgement_only_without_lag() {
        let partition = SampledPartition {
            ends: vec![300, 400],
            ..SampledPartition::default()
        };

        for (start, lag, expected) in [
            (0, Some(0), (300, 0)),
            (350, Some(0), (350, 0)),
            (0, Some(200), (0, 100)),
            (100, Some(200), (100, 0)),
            (0, None, (0, 0)),
        ] {
            let position = partition.share_position(start, lag);
            assert_eq!((position.start, position.finished_after_start), expected);
        }
    }
}
