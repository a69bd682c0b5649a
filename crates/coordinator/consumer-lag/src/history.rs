//! The lag of a group over time: by topic a day of minutes, by partition an hour of minutes, both a month of hours.
//!
//! A history is written as records of a compacted topic. Each record holds a [`Chunk`]: a few minutes or hours of all
//! topics of a group. Its key names a slot, and slots are used again when their time is over, so that compaction keeps
//! the log at its size and nothing has to be deleted.
//!
//! A chunk that is written again only gains samples: chunks of one time are merged by their highest numbers. So it does
//! no harm when a coordinator moves and two of them write, or when one begins anew in the middle of a chunk.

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

/// Milliseconds of a minute.
pub const MINUTE_MS: i64 = 60_000;
/// Minutes of the group as a whole that are kept as they were counted.
pub const RECENT_MAX: usize = 60;
/// Partitions of a group whose lag is kept one by one; of a larger group it is kept by topic.
pub const PARTITIONS_MAX: usize = 10_000;

/// A record of the topic that histories are in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Names the group and a slot.
    pub key: Vec<u8>,
    /// A chunk; `None` when the group is gone.
    pub value: Option<Vec<u8>>,
}

/// The lag of a topic, or of a whole group: what its partitions have together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sum {
    /// The records of all partitions, and the longest that one has been waiting.
    pub measure: Measure,
    /// There may be fewer records.
    pub at_most: bool,
    /// Offsets that were deleted before they were read.
    pub lost: u64,
    /// Offsets after the start of an open transaction.
    pub in_transactions: u64,
    /// Partitions of which nothing is known.
    pub unreachable: usize,
}

impl Sum {
    /// Adds a partition.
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

/// The last sample of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// When it was taken.
    pub at: Timestamp,
    /// By topic.
    pub topics: BTreeMap<Arc<str>, Sum>,
}

/// A group's history as far as its coordinator holds it: the chunks that are being filled, and the last hour of the
/// group as a whole. The rest is in the log.
#[derive(Clone, Debug, Default)]
pub struct GroupHistory {
    open: Vec<Chunk>,
    recent: VecDeque<(i64, Measure)>,
    last: Sample,
}

impl GroupHistory {
    /// The minute that a time is in, counted from 1970.
    #[must_use]
    pub fn minute(at: Timestamp) -> i64 {
        at.0.div_euclid(MINUTE_MS)
    }

    /// The last sample.
    #[must_use]
    pub fn last(&self) -> &Sample {
        &self.last
    }

    /// The last hour of the group as a whole: minutes and what was counted in them, oldest first.
    pub fn recent(&self) -> impl ExactSizeIterator<Item = &(i64, Measure)> {
        self.recent.iter()
    }

    /// Where the lag is going.
    #[must_use]
    pub fn trend(&self) -> Trend {
        Trend::of(self.recent.iter().copied())
    }

    /// The chunks that are being filled.
    #[must_use]
    pub fn open(&self) -> &[Chunk] {
        &self.open
    }

    /// Takes a sample in: the counts of each topic's partitions, by index. Returns the chunks that are due to be
    /// written.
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

    /// Begins new chunks where the time of the old ones is over. The short ones give the beat: with each of them the
    /// minutes of topics are written, too, and with each hour those the day's hours.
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
        // A clock that went back begins the hour anew.
        self.recent.retain(|(at, _)| *at < minute && *at > minute - RECENT_MAX as i64);
        self.recent.push_back((minute, measure));
    }

    /// Goes on with chunks that the log holds, of a coordinator before this one. Those whose time is over only tell of
    /// the last hour.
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

/// The records that make the log forget a group.
pub fn forget(group: &str) -> impl Iterator<Item = Record> {
    Kind::ALL
        .into_iter()
        .flat_map(move |kind| (0..kind.slots()).map(move |slot| Record { key: kind.key(slot, group), value: None }))
}

#[cfg(test)]
mod tests;
