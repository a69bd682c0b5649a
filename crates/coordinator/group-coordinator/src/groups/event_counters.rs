//! Counts the group coordinator's decisions, for its metrics.

/// Event counters, as in Kafka's `group-coordinator-metrics`. They are not part of the replayed state, so loading a log
/// does not change them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventCounters {
    /// Completed classic group rebalances. A rebalance completes when the group leader sends its assignment.
    pub classic_rebalances: u64,
    /// Consumer group epoch bumps.
    pub consumer_rebalances: u64,
    /// Streams group epoch bumps.
    pub streams_rebalances: u64,
    /// Share group epoch bumps.
    pub share_rebalances: u64,
    /// Offsets that were committed.
    pub offset_commits: u64,
    /// Offsets that expired.
    pub offset_expirations: u64,
    /// The number of offsets that were deleted, either by OffsetDelete or because their group was deleted.
    pub offset_deletions: u64,
    /// Classic group assignments that were rejected because they do not fit in a record.
    pub oversized_assignments: u64,
}
