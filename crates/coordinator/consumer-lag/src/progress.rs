//! Infers what a group's consumers are doing from how its committed offsets change between samples.
//!
//! A change of the offsets is not always progress. An operator may have reset them, a member may have committed just
//! before it left, or a partition may have dropped out of the sum because its leader is unavailable.

use crate::count::PartitionLag;
use crate::total::TotalLag;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::Timestamp;

/// A group counts as stalled or blocked after this many milliseconds without committed progress. This is two sample
/// intervals, less a margin for a late sample.
pub(crate) const STALLED_AFTER_MS: i64 = 115_000;
/// The longest time between two commits of a standalone consumer, in ms: three sample intervals and a margin.
const STANDALONE_COMMIT_GAP_MAX_MS: i64 = 185_000;

/// Tracks when a group's committed offsets change.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CommitProgress {
    last: Option<Observation>,
    /// The last two times at which the offsets advanced while the group had no members, the latest first.
    advances_without_members: [Option<Timestamp>; 2],
    /// Since when the group has had lag at its current position.
    lagging_since: Option<Timestamp>,
    rewound_at: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug)]
struct Observation {
    position: u64,
    unreachable_partitions: usize,
    has_members: bool,
}

/// The activity of a group's consumers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConsumerActivity {
    /// Whether the group has members, or a standalone consumer: one that assigns itself partitions and commits.
    pub(crate) has_consumers: bool,
    /// For how long the group has had lag without committed progress, in ms.
    pub(crate) lagging_without_progress_ms: i64,
    /// When the offsets last moved backward. Earlier samples say nothing about the speed of the consumers.
    pub(crate) rewound_at: Option<Timestamp>,
}

impl CommitProgress {
    /// Records a group's position and lag.
    pub(crate) fn observe(&mut self, now: Timestamp, total: &TotalLag, has_members: bool) {
        let current = Observation {
            position: total.position,
            unreachable_partitions: total.unreachable_partitions,
            has_members,
        };
        if let Some(previous) = self.last.replace(current) {
            self.compare(now, previous, current);
        }

        if has_members {
            self.advances_without_members = [None; 2];
        }

        let has_lag = total.lag.records.is_some_and(|records| records > 0);
        self.lagging_since = has_lag.then(|| self.lagging_since.unwrap_or(now).min(now));
    }

    fn compare(&mut self, now: Timestamp, previous: Observation, current: Observation) {
        // The two positions are sums over different partitions.
        if previous.unreachable_partitions != current.unreachable_partitions {
            self.lagging_since = None;
            return;
        }

        let advance = current.position.wrapping_sub(previous.position);
        match advance.cast_signed().cmp(&0) {
            Ordering::Equal => return,
            // The member may have committed before it left.
            Ordering::Greater if previous.has_members => {}
            Ordering::Greater => {
                let [latest, _] = self.advances_without_members;
                self.advances_without_members = [Some(now), latest];
            }
            Ordering::Less => {
                self.advances_without_members = [None; 2];
                self.rewound_at = Some(now);
            }
        }
        self.lagging_since = None;
    }

    /// Returns the activity as of the last observation, which was made at `now`.
    pub(crate) fn activity(&self, now: Timestamp) -> ConsumerActivity {
        let has_members = self.last.is_some_and(|last| last.has_members);
        // A single advance may be an offset reset.
        let has_standalone_consumer = match self.advances_without_members {
            [Some(latest), Some(earlier)] => {
                now.0 - latest.0 < STALLED_AFTER_MS
                    && latest.0 - earlier.0 <= STANDALONE_COMMIT_GAP_MAX_MS
            }
            _ => false,
        };

        ConsumerActivity {
            has_consumers: has_members || has_standalone_consumer,
            lagging_without_progress_ms: self.lagging_since.map_or(0, |since| now.0 - since.0),
            rewound_at: self.rewound_at,
        }
    }
}

/// The partitions in which a group has read everything before an open transaction, and nothing after its start. Each
/// is tracked by itself, because the group may make progress in its other partitions.
#[derive(Clone, Debug, Default)]
pub(crate) struct TransactionWaits(BTreeMap<Arc<str>, BTreeMap<usize, TransactionWait>>);

#[derive(Clone, Copy, Debug)]
struct TransactionWait {
    position: u64,
    since: Timestamp,
}

impl TransactionWaits {
    /// Replaces the waits with those of a new sample. Returns the longest wait in ms.
    pub(crate) fn observe(
        &mut self,
        now: Timestamp,
        topics: &BTreeMap<Arc<str>, Vec<PartitionLag>>,
    ) -> i64 {
        let mut waits = TransactionWaits::default();
        let mut longest_ms = 0;

        for (topic, partitions) in topics {
            for (partition, count) in partitions.iter().enumerate() {
                let Some(since) = self.waiting_since(now, topic, partition, count) else {
                    continue;
                };

                let position = count.position;
                let topic_waits = waits.0.entry(Arc::clone(topic)).or_default();
                topic_waits.insert(partition, TransactionWait { position, since });
                longest_ms = longest_ms.max(now.0 - since.0);
            }
        }

        *self = waits;
        longest_ms
    }

    /// Returns since when a partition, whose lag at `now` is `count`, has been waiting for a transaction, if it is.
    pub(crate) fn waiting_since(
        &self,
        now: Timestamp,
        topic: &str,
        partition: usize,
        count: &PartitionLag,
    ) -> Option<Timestamp> {
        if count.records != Some(0) || count.unstable_offsets == 0 {
            return None;
        }

        let earlier = self.0.get(topic).and_then(|waits| waits.get(&partition));
        match earlier {
            Some(wait) if wait.position == count.position => Some(wait.since.min(now)),
            // A `read_uncommitted` consumer advances although the transaction is still open.
            _ => Some(now),
        }
    }
}

#[cfg(test)]
mod tests;
