//! A sample of the source's offsets.

use crate::stored::{Groups, PartitionName};
use std::collections::{BTreeMap, BTreeSet};

/// The results of this sequence of requests, each of which starts after the previous one has completed on all brokers:
///
/// ```text
/// log start offsets, round 0, group offsets, ongoing 0, round 1, ongoing 1, ..., last round
/// ```
///
/// A *round* lists high watermarks, and *ongoing* lists the producers that are in the middle of a transaction.
#[derive(Clone, Debug, Default)]
pub struct SourceSample {
    /// The time before the first request.
    pub time: i64,
    /// The partitions whose topic still exists at the source.
    pub partitions: BTreeMap<PartitionName, SampledPartition>,
    /// The mirrored topics that were deleted at the source.
    pub deleted_topics: BTreeSet<String>,
    /// The producer IDs in state Ongoing between each two rounds. A source may report only some of them, or none.
    pub ongoing: Vec<BTreeSet<i64>>,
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

impl SampledPartition {
    pub(crate) fn end(&self) -> Option<i64> {
        self.ends.last().copied()
    }
}
