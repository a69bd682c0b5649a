//! A group's lag history: one day at minute resolution per topic, one hour at minute resolution per partition, and one
//! month at hour resolution for both.
//!
//! The history is stored in a compacted topic. Each record holds a [`Chunk`]: a few minutes or hours of samples for all
//! topics of a group. The key identifies a slot, and slots are reused when their period has passed, so compaction
//! bounds the log size and nothing needs to be deleted.
//!
//! Rewriting a chunk only adds samples: chunks for the same period are merged by taking the maximum. It is therefore
//! safe for two coordinators to write during a move, or for a coordinator to restart in the middle of a chunk.

mod chunk;
mod view;

use crate::trend::Measure;
pub use chunk::{Chunk, Kind};
pub use view::{Series, series};

use crate::count::Count;
use crate::trend::Trend;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use types::Timestamp;

/// Milliseconds per minute.
pub const MINUTE_MS: i64 = 60_000;
/// Number of recent minutes for which the group's total lag is kept unrounded.
pub const RECENT_MAX: usize = 60;
/// Maximum number of partitions for which a group keeps per-partition history. Larger groups keep only per-topic
/// history.
pub const PARTITIONS_MAX: usize = 10_000;

/// A record of the lag history topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Identifies the group and the slot.
    pub key: Vec<u8>,
    /// The encoded chunk, or `None` (a tombstone) if the group was deleted.
    pub value: Option<Vec<u8>>,
}

/// The total lag of a topic or group, summed over its partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sum {
    /// The total record lag and the maximum time lag of the partitions.
    pub measure: Measure,
    /// Whether the record lag is an upper bound.
    pub at_most: bool,
    /// Offsets that were deleted before they were read.
    pub lost: u64,
    /// Offsets after the start of an open transaction.
    pub in_transactions: u64,
    /// Number of unreachable partitions.
    pub unreachable: usize,
}

impl Sum {
    /// Adds a partition's lag.
    pub fn add(&mut self, count: &Count, now: Timestamp) {
        self.unreachable += usize::from(count.records.is_none());
        self.take(Measure { records: count.records, waiting_ms: count.waiting_ms(now) });
        self.at_most |= count.at_most;
        self.lost += count.lost;
        self.in_transactions += count.in_transactions;
    }

    /// Adds another sum.
    pub fn include(&mut self, other: &Sum) {
        self.unreachable += other.unreachable;
        self.take(other.measure);
        self.at_most |= other.at_most;
        self.lost += other.lost;
        self.in_transactions += other.in_transactions;
    }

    fn take(&mut self, measure: Measure) {
        if let Some(records) = measure.records {
            self.measure.records = Some(self.measure.records.unwrap_or(0).saturating_add(records));
        }
        self.measure.waiting_ms = self.measure.waiting_ms.max(measure.waiting_ms);
    }
}

/// A group's most recent lag sample.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// The time when the sample was taken.
    pub at: Timestamp,
    /// Lag per topic.
    pub topics: BTreeMap<Arc<str>, Sum>,
}

/// The part of a group's lag history that its coordinator keeps in memory: the open chunks and the last hour of total
/// lag. The rest is in the log.
#[derive(Clone, Debug, Default)]
pub struct GroupHistory {
    open: Vec<Chunk>,
    recent: VecDeque<(i64, Measure)>,
    last: Sample,
}

impl GroupHistory {
    /// Returns the minute that contains `at`, counted from the Unix epoch.
    #[must_use]
    pub fn minute(at: Timestamp) -> i64 {
        at.0.div_euclid(MINUTE_MS)
    }

    /// Returns the most recent sample.
    #[must_use]
    pub fn last(&self) -> &Sample {
        &self.last
    }

    /// Returns the group's total lag for each sampled minute of the last hour, oldest first.
    pub fn recent(&self) -> impl ExactSizeIterator<Item = &(i64, Measure)> {
        self.recent.iter()
    }

    /// Returns the lag trend.
    #[must_use]
    pub fn trend(&self) -> Trend {
        Trend::of(self.recent.iter().copied())
    }

    /// Returns the chunks that are still being filled.
    #[must_use]
    pub fn open(&self) -> &[Chunk] {
        &self.open
    }

    /// Records a sample, given as each topic's lag by partition index. Returns the chunks that are due to be written.
    pub fn sample(&mut self, now: Timestamp, topics: &BTreeMap<Arc<str>, Vec<Count>>) -> Vec<Chunk> {
        let minute = Self::minute(now);
        let due = self.turn(minute);
        let by_partition = topics.values().map(Vec::len).sum::<usize>() <= PARTITIONS_MAX;
        let (mut whole, mut last) = (Sum::default(), Sample { at: now, topics: BTreeMap::new() });
        for (topic, counts) in topics {
            let mut sum = Sum::default();
            counts.iter().for_each(|count| sum.add(count, now));
            for chunk in &mut self.open {
                chunk.put_topic(minute, topic, sum.measure);
                for (partition, count) in counts.iter().enumerate().filter(|_| by_partition) {
                    let measure = Measure { records: count.records, waiting_ms: count.waiting_ms(now) };
                    chunk.put_partition(minute, topic, partition, measure);
                }
            }
            whole.include(&sum);
            last.topics.insert(Arc::clone(topic), sum);
        }
        self.last = last;
        self.note(minute, whole.measure);
        due
    }

    /// Starts new chunks for those whose period has ended, and returns the chunks to write. Both minute-resolution
    /// chunks are written whenever any chunk ends; the hour-resolution chunk is written once an hour.
    fn turn(&mut self, minute: i64) -> Vec<Chunk> {
        if self.open.is_empty() {
            self.open = Kind::ALL.iter().map(|kind| Chunk::begin(*kind, minute)).collect();
            return Vec::new();
        }
        let is_over = |chunk: &Chunk| !chunk.holds(minute);
        let over: Vec<bool> = self.open.iter().map(is_over).collect();
        let (beat, hour) = (over.iter().any(|over| *over), over[1..].iter().any(|over| *over));
        let is_due = |kind: Kind| if kind == Kind::Hours { hour } else { beat };
        let due = self.open.iter().filter(|chunk| is_due(chunk.kind())).cloned().collect();
        for (chunk, _) in self.open.iter_mut().zip(over).filter(|(_, over)| *over) {
            *chunk = Chunk::begin(chunk.kind(), minute);
        }
        due
    }

    fn note(&mut self, minute: i64, measure: Measure) {
        // Also drops samples from the future, in case the clock moved backward.
        self.recent.retain(|(at, _)| *at < minute && *at > minute - RECENT_MAX as i64);
        self.recent.push_back((minute, measure));
    }

    /// Resumes from chunks that a previous coordinator wrote to the log. Chunks whose period has ended are only used to
    /// restore the last hour.
    pub fn resume(&mut self, chunks: &[Chunk], now: Timestamp) {
        let minute = Self::minute(now);
        if self.open.is_empty() {
            self.open = Kind::ALL.iter().map(|kind| Chunk::begin(*kind, minute)).collect();
        }
        for open in &mut self.open {
            for chunk in chunks {
                if chunk.is_of_time_of(open) {
                    open.merge(chunk);
                }
            }
        }
        let known: BTreeMap<i64, Measure> = self.recent.iter().copied().collect();
        let mut minutes: BTreeMap<i64, Sum> = BTreeMap::new();
        for chunk in chunks.iter().filter(|chunk| chunk.kind() == Kind::TopicMinutes) {
            for (at, measure) in
                chunk.topic_minutes().filter(|(at, _)| (minute - RECENT_MAX as i64 + 1..=minute).contains(at))
            {
                minutes.entry(at).or_default().take(measure);
            }
        }
        let mut recent: BTreeMap<i64, Measure> = minutes.into_iter().map(|(at, sum)| (at, sum.measure)).collect();
        recent.extend(known);
        self.recent = recent.into_iter().collect();
    }
}

/// Returns the tombstones that delete a group's history.
pub fn forget(group: &str) -> impl Iterator<Item = Record> {
    Kind::ALL
        .into_iter()
        .flat_map(move |kind| (0..kind.slots()).map(move |slot| Record { key: kind.key(slot, group), value: None }))
}

#[cfg(test)]
mod tests;
