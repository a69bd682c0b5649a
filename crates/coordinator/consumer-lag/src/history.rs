//! A group's lag history. It retains:
//!
//! - Per-minute samples for each topic, for one day.
//! - Per-minute samples for each partition, for one hour.
//! - Hourly samples for each topic and partition, for one month.
//!
//! The history is stored in a compacted topic. Each record holds a [`LagHistoryChunk`], which contains the samples of
//! all of a group's topics for one time period. Each group cycles through a fixed set of record keys, like a ring
//! buffer, and reuses a key once its chunk is too old to retain. Compaction therefore bounds the log size, and nothing
//! needs to be deleted.
//!
//! Chunks for the same period are merged by taking the maximum of each sample, so rewriting a chunk only adds samples.
//! It is therefore safe for both the old and the new coordinator to write during a coordinator change, or for a
//! coordinator to restart before a chunk's period has ended.

mod chunk;
mod view;

use crate::total::LagMeasurement;
pub use crate::total::TotalLag;
pub use chunk::{ChunkKind, LagHistoryChunk, LagHistoryRecord, MINUTE_MS};
pub use view::{LagSeries, build_series};

use crate::count::PartitionLag;
use crate::progress::{CommitProgress, TransactionWaits};
use crate::trend::LagTrend;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use types::Timestamp;

/// The number of recent minutes for which the group's exact total lag is kept in memory. Samples stored in the log are
/// rounded.
pub const MAX_RECENT_MINUTES: usize = 60;
/// Maximum number of partitions for which a group keeps per-partition history. Larger groups keep only per-topic
/// history.
pub const PARTITIONS_MAX: usize = 10_000;

/// A group's most recent lag sample.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupLagSample {
    /// The time when the sample was taken.
    pub sampled_at: Timestamp,
    /// Lag per topic.
    pub topics: BTreeMap<Arc<str>, TotalLag>,
    /// The longest time for which a partition had waited for an open transaction, in ms.
    pub transaction_wait_ms: i64,
}

/// The part of a group's lag history that its coordinator keeps in memory: the `LagHistoryChunk`s for the current time
/// periods, and the group's total lag over the last hour. Older history is stored only in the lag history topic.
#[derive(Clone, Debug, Default)]
pub struct GroupLagHistory {
    open: Vec<LagHistoryChunk>,
    recent_totals: VecDeque<(i64, LagMeasurement)>,
    last_sample: GroupLagSample,
    progress: CommitProgress,
    transaction_waits: TransactionWaits,
}

impl GroupLagHistory {
    /// Returns the minute that contains `at`, counted from the Unix epoch.
    #[must_use]
    pub fn epoch_minute(at: Timestamp) -> i64 {
        at.0.div_euclid(MINUTE_MS)
    }

    /// Returns the most recent sample.
    #[must_use]
    pub fn last_sample(&self) -> &GroupLagSample {
        &self.last_sample
    }

    /// Returns the group's total lag for each sampled minute of the last hour, oldest first.
    pub fn recent_totals(&self) -> impl ExactSizeIterator<Item = &(i64, LagMeasurement)> {
        self.recent_totals.iter()
    }

    /// Returns the lag trend of a group whose total lag at `now` is `current`. Pass the last sample, or a newer total.
    #[must_use]
    pub(crate) fn trend(
        &self,
        now: Timestamp,
        current: &TotalLag,
        has_members: bool,
        transaction_wait_ms: i64,
    ) -> LagTrend {
        let mut progress = self.progress;
        progress.observe(now, current, has_members);
        let activity = progress.activity(now);

        let first_minute = activity.rewound_at.map_or(i64::MIN, Self::epoch_minute);
        let samples = self.recent_totals.iter().copied();
        let samples = samples.filter(|(minute, _)| *minute >= first_minute);
        LagTrend::new(samples, current, activity, transaction_wait_ms)
    }

    /// Returns the partitions that waited for an open transaction at the last sample.
    pub(crate) fn transaction_waits(&self) -> &TransactionWaits {
        &self.transaction_waits
    }

    /// Returns the history chunks whose time period has not ended yet, and to which samples are still being added.
    #[must_use]
    pub fn open_chunks(&self) -> &[LagHistoryChunk] {
        &self.open
    }

    /// Records a lag sample. `topics` maps each topic to the lags of its partitions, indexed by partition. Returns the
    /// history chunks that must now be written to the lag history topic.
    pub fn record_sample(
        &mut self,
        now: Timestamp,
        topics: &BTreeMap<Arc<str>, Vec<PartitionLag>>,
        has_members: bool,
    ) -> Vec<LagHistoryChunk> {
        let minute = Self::epoch_minute(now);
        let due = self.roll_chunks(minute);
        let partition_count: usize = topics.values().map(Vec::len).sum();
        let keeps_partitions = partition_count <= PARTITIONS_MAX;

        let mut total = TotalLag::default();
        let mut sample = GroupLagSample {
            sampled_at: now,
            topics: BTreeMap::new(),
            transaction_wait_ms: self.transaction_waits.observe(now, topics),
        };
        for (topic, partitions) in topics {
            let mut topic_total = TotalLag::default();
            for partition in partitions {
                topic_total.add_partition(partition, now);
            }

            for chunk in &mut self.open {
                chunk.put_topic(minute, topic, topic_total.complete_lag());
            }
            if keeps_partitions {
                self.record_partitions(now, topic, partitions);
            }

            total.merge(&topic_total);
            sample.topics.insert(Arc::clone(topic), topic_total);
        }

        self.last_sample = sample;
        self.progress.observe(now, &total, has_members);
        self.push_recent(minute, total.complete_lag());
        due
    }

    /// Adds the lag of each of a topic's partitions to the open chunks.
    fn record_partitions(&mut self, now: Timestamp, topic: &Arc<str>, partitions: &[PartitionLag]) {
        let minute = Self::epoch_minute(now);

        for (partition, count) in partitions.iter().enumerate() {
            let measure = LagMeasurement {
                records: count.records,
                time_lag_ms: count.time_lag_ms(now),
            };
            for chunk in &mut self.open {
                chunk.put_partition(minute, topic, partition, measure);
            }
        }
    }

    /// Replaces each history chunk whose time period has ended with an empty one, and returns the chunks that must now
    /// be written to the log. The two chunks that hold per-minute samples are returned every ten minutes, which is the
    /// shortest chunk period. The chunk that holds hourly samples is returned once an hour.
    fn roll_chunks(&mut self, minute: i64) -> Vec<LagHistoryChunk> {
        if self.open.is_empty() {
            self.open_chunks_at(minute);
            return Vec::new();
        }

        let mut has_any_ended = false;
        let mut has_hour_ended = false;
        for chunk in &self.open {
            if !chunk.contains_minute(minute) {
                has_any_ended = true;
                // The per-partition chunk is the one that ends every ten minutes. The others end on the hour.
                has_hour_ended |= chunk.kind() != ChunkKind::PerMinuteByPartition;
            }
        }

        let mut due = Vec::new();
        for chunk in &mut self.open {
            let is_due = match chunk.kind() {
                ChunkKind::PerMinuteByPartition | ChunkKind::PerMinuteByTopic => has_any_ended,
                ChunkKind::Hourly => has_hour_ended,
            };
            if is_due {
                due.push(chunk.clone());
            }

            if !chunk.contains_minute(minute) {
                *chunk = LagHistoryChunk::for_minute(chunk.kind(), minute);
            }
        }
        due
    }

    /// Starts an empty chunk of each kind for the period that contains `minute`.
    fn open_chunks_at(&mut self, minute: i64) {
        self.open = ChunkKind::ALL
            .iter()
            .map(|kind| LagHistoryChunk::for_minute(*kind, minute))
            .collect();
    }

    fn push_recent(&mut self, minute: i64, measure: LagMeasurement) {
        // Drop samples older than an hour. Also drop samples dated in the future, which exist if the clock moved
        // backward.
        self.recent_totals
            .retain(|(at, _)| *at < minute && *at > minute - MAX_RECENT_MINUTES as i64);
        self.recent_totals.push_back((minute, measure));
    }

    /// Restores the in-memory history from the `LagHistoryChunk`s that a previous coordinator wrote to the log. Chunks
    /// for the current time period are merged into the in-memory chunks for that period. Older chunks are used only to
    /// restore the group's total lag over the past hour.
    pub fn restore_from_chunks(&mut self, chunks: &[LagHistoryChunk], now: Timestamp) {
        let minute = Self::epoch_minute(now);
        if self.open.is_empty() {
            self.open_chunks_at(minute);
        }

        for open in &mut self.open {
            for chunk in chunks {
                if chunk.has_same_period(open) {
                    open.merge(chunk);
                }
            }
        }

        let mut recent = totals_of_last_hour(chunks, minute);
        // The totals in memory are exact, so they replace the rounded ones from the log.
        recent.extend(self.recent_totals.iter().copied());
        self.recent_totals = recent.into_iter().collect();
    }
}

/// Sums the topics' samples for each minute of the hour that ends with `last_minute`.
fn totals_of_last_hour(
    chunks: &[LagHistoryChunk],
    last_minute: i64,
) -> BTreeMap<i64, LagMeasurement> {
    let last_hour = last_minute - MAX_RECENT_MINUTES as i64 + 1..=last_minute;

    let mut totals: BTreeMap<i64, TotalLag> = BTreeMap::new();
    for chunk in chunks {
        if chunk.kind() != ChunkKind::PerMinuteByTopic {
            continue;
        }
        for (minute, measure) in chunk.topic_samples() {
            if last_hour.contains(&minute) {
                totals.entry(minute).or_default().accumulate(measure);
            }
        }
    }

    totals
        .into_iter()
        .map(|(minute, total)| (minute, total.lag))
        .collect()
}

/// Returns the tombstones that delete a group's history.
pub fn history_tombstones(group: &str) -> impl Iterator<Item = LagHistoryRecord> {
    ChunkKind::ALL.into_iter().flat_map(move |kind| {
        (0..kind.retained_chunks()).map(move |slot| LagHistoryRecord {
            key: kind.record_key(slot, group),
            value: None,
        })
    })
}

#[cfg(test)]
mod tests;
